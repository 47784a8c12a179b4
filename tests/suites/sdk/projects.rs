//! The projects that `callboard new` writes, used by the commands of their README.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use callboard_tests::binary;
use callboard_tests::docs::{Page, root};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};
use rustix::process::Signal;
use tempfile::TempDir;

/// Fetching and compiling the packages on a busy machine.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

/// A directory with the project `shop`.
struct NewProject(TempDir);

impl NewProject {
    fn path(&self) -> PathBuf {
        self.0.path().join("shop")
    }

    fn shell(&self, script: &str) -> Process {
        let root = self.0.path();
        let path = env::var("PATH").expect("a PATH");
        let mut command = Command::new("sh");
        // `HOME` stays: the package managers have their settings and caches there.
        command
            .args(["-ec", script])
            .current_dir(self.path())
            .env("PATH", format!("{}:{path}", root.display()))
            .env("XDG_RUNTIME_DIR", root.join("run"))
            .env("XDG_DATA_HOME", root.join("share"));
        Process::start(
            &mut command,
            &root.join(callboard_tests::app::unique("log")),
        )
    }

    /// Runs a script that must succeed, and returns its output.
    async fn run(&self, script: &str) -> String {
        let mut process = self.shell(script);
        let status = process.wait_exit(INSTALL_TIMEOUT).await;
        assert!(status.success(), "{script}: {}", process.log());
        process.log()
    }
}

/// Creates a project and follows its README. `passed` is what its test runner prints.
async fn follow_readme(language: &str, passed: &str) -> NewProject {
    let project = NewProject(tempfile::tempdir().expect("a temporary folder"));
    symlink(binary::callboard(), project.0.path().join("callboard")).expect("link callboard");
    for directory in ["shop", "run"] {
        fs::create_dir(project.0.path().join(directory)).expect("make a folder");
    }
    project
        .run(&format!("callboard new . --language {language}"))
        .await;

    // The app and its node get free ports, because other tests run beside them.
    let api_port = ports::free();
    let run_file = project.path().join("dapr.yaml");
    let ports = format!("appPort: {}\n    daprHTTPPort: {api_port}", ports::free());
    let text = fs::read_to_string(&run_file).expect("a run file");
    fs::write(run_file, text.replace("appPort: 8080", &ports)).expect("write the run file");

    let readme = Page::read(project.path().join("README.md"));
    let [start, call] = readme.blocks("sh")[..] else {
        panic!("the README has other commands")
    };
    let mut app = project.shell(&start.replace("callboard run", "exec callboard run"));
    eventually(INSTALL_TIMEOUT, "the app runs", async || {
        assert!(app.is_running(), "{}", app.log());
        app.log().contains("Started Dapr").then_some(())
    })
    .await;
    assert!(app.log().contains(passed), "{}", app.log());

    let (call, expected) = call.split_once("\n# ").expect("a response");
    let call = call.replace("localhost:3500", &format!("--silent localhost:{api_port}"));
    assert_eq!(project.run(&call).await, expected.trim());

    app.signal(Signal::INT);
    assert!(app.wait_exit(TIMEOUT).await.success(), "{}", app.log());
    assert!(
        project
            .run("callboard reset --yes")
            .await
            .contains("apps: shop")
    );
    project
}

#[tokio::test]
#[ignore = "installs Python packages: run by `make sdk`"]
async fn of_python_passes_its_test_and_those_of_the_fixture() {
    let project = follow_readme("python", "1 passed").await;

    let tests = root().join("tests/sdk/python/fixture_tests.py");
    fs::copy(tests, project.path().join("test_fixture.py")).expect("copy the tests");
    assert!(project.run(".venv/bin/pytest").await.contains("5 passed"));

    let shared = ". .venv/bin/activate; callboard test -- pytest test_app.py";
    assert!(project.run(shared).await.contains("1 passed"));
}

#[tokio::test]
#[ignore = "installs Node.js packages: run by `make sdk-all`"]
async fn of_js_passes_its_test() {
    follow_readme("js", "pass 1").await;
}

#[tokio::test]
#[ignore = "installs Go packages: run by `make sdk-all`"]
async fn of_go_passes_its_test() {
    follow_readme("go", "PASS").await;
}
