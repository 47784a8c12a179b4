//! The shops of `deploy/examples`, started and used by the commands of their README.
//!
//! Each test has a copy of the examples without any package, so the command must install what it
//! needs.

use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use callboard_tests::docs::{Page, root};
use callboard_tests::http::{TestResponse, request};
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::{binary, ports};
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

/// Fetching and compiling the packages on a busy machine.
const INSTALLED_WITHIN: Duration = Duration::from_secs(600);

/// A copy of the examples, and the addresses of the shop that runs in it.
struct ExampleShop {
    directory: TempDir,
    app: SocketAddr,
    api: SocketAddr,
    ingress: SocketAddr,
}

impl ExampleShop {
    fn copy() -> Self {
        let directory = tempfile::tempdir().expect("a temporary folder");
        let list = [
            "ls-files",
            "--cached",
            "--others",
            "--exclude-standard",
            "deploy/examples",
        ];
        let files = output_of(Command::new("git").args(list).current_dir(root()));
        output_of(
            Command::new("cp")
                .arg("--parents")
                .args(files.lines())
                .arg(directory.path())
                .current_dir(root()),
        );
        fs::create_dir(directory.path().join("bin")).expect("make a folder");
        symlink(binary::callboard(), directory.path().join("bin/callboard"))
            .expect("link callboard");
        let free = || SocketAddr::from(([127, 0, 0, 1], ports::free()));
        Self {
            directory,
            app: free(),
            api: free(),
            ingress: free(),
        }
    }

    async fn start(&self, script: &str, log: &str) -> Process {
        let directory = self.directory.path();
        let mut command = Command::new(directory.join(script));
        for (flag, port) in [
            ("--app-port", self.app.port()),
            ("--ingress-port", self.ingress.port()),
            ("--dapr-http-port", self.api.port()),
            ("--dapr-grpc-port", ports::free()),
            ("--dapr-internal-grpc-port", ports::free()),
            ("--metrics-port", ports::free()),
            ("--console-port", ports::free()),
        ] {
            command.arg(flag).arg(port.to_string());
        }
        // `HOME` stays: the package managers have their settings and caches there.
        let path = format!(
            "{}/bin:{}",
            directory.display(),
            env::var("PATH").expect("a PATH")
        );
        command
            .current_dir(directory)
            .env("PATH", path)
            .env("XDG_RUNTIME_DIR", directory)
            .env("XDG_DATA_HOME", directory);
        let mut process = Process::start(&mut command, &directory.join(log));
        prints(&mut process, "You're up and running!", INSTALLED_WITHIN).await;
        process
    }

    async fn stop(&self, mut process: Process) {
        process.signal(Signal::INT);
        let status = process.wait_exit(TIMEOUT).await;
        assert!(status.success(), "the shop ended with {status}");
        assert!(
            TcpStream::connect(self.app).is_err(),
            "the app has outlived its node"
        );
    }

    /// Runs a block of the README. Each command must print the comment below it.
    fn run_block(&self, block: &str) {
        let mut lines = block.lines();
        while let Some(line) = lines.next() {
            let expected = lines
                .next()
                .and_then(|comment| comment.strip_prefix("# "))
                .expect("an answer");
            let command =
                line.replace("localhost:8000", &format!("--max-time 30 {}", self.ingress));
            let command = command.replace("localhost:3500", &format!("--max-time 30 {}", self.api));
            assert_eq!(
                output_of(Command::new("sh").arg("-c").arg(command)),
                expected,
                "{line}"
            );
        }
    }

    /// What the node has stored for the cart of the README.
    async fn stored(&self, path: &str) -> TestResponse {
        request(self.api, "GET", &format!("/v1.0/actors/Cart/alice/{path}"))
            .send()
            .await
    }
}

fn output_of(command: &mut Command) -> String {
    let output = command.output().expect("run a command");
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

async fn prints(process: &mut Process, line: &str, within: Duration) {
    eventually(within, line, async || {
        assert!(process.is_running(), "the shop has ended");
        process.log().contains(line).then_some(())
    })
    .await;
}

async fn follows_the_readme(script: &str) {
    let readme = Page::read(root().join("deploy/examples/README.md"));
    let [start, fill, checkout, pay] = readme.blocks("sh")[..] else {
        panic!("the README has other commands")
    };
    let [reminded, reserved, shipped] = readme.blocks("text")[..] else {
        panic!("the README shows other output")
    };
    assert!(start.contains(script), "the README does not name {script}");
    let shop = ExampleShop::copy();

    let mut process = shop.start(script, "first.log").await;
    shop.run_block(fill);
    prints(&mut process, reminded, TIMEOUT).await;
    request(shop.ingress, "POST", "/cart/alice/Add")
        .json(&json!({}))
        .send()
        .await
        .expect(500);
    // The JavaScript package would run any method of the class, so the route must refuse this one.
    request(shop.ingress, "POST", "/cart/alice/receiveReminder")
        .send()
        .await
        .expect(404);
    shop.stop(process).await;

    let mut process = shop.start(script, "second.log").await;
    assert_eq!(
        shop.stored("state/items").await.expect(200).json(),
        json!(["tea", "milk"])
    );
    shop.stored("reminders/forgotten").await.expect(200);
    shop.run_block(checkout);
    prints(&mut process, reserved, TIMEOUT).await;
    assert_eq!(
        shop.stored("state/items").await.expect(200).json(),
        json!([])
    );
    shop.stored("reminders/forgotten").await.expect(404);
    assert!(
        !process.log().contains(shipped),
        "the shop ships before the payment"
    );
    shop.stop(process).await;

    let mut process = shop.start(script, "third.log").await;
    shop.run_block(pay);
    prints(&mut process, shipped, TIMEOUT).await;
    shop.stop(process).await;
}

#[tokio::test]
#[ignore = "installs Python packages: run by `make sdk-all`"]
async fn the_python_shop_does_what_its_readme_says() {
    follows_the_readme("deploy/examples/python/run").await;
}

#[tokio::test]
#[ignore = "installs Node.js packages: run by `make sdk-all`"]
async fn the_js_shop_does_what_its_readme_says() {
    follows_the_readme("deploy/examples/js/run").await;
}

#[tokio::test]
#[ignore = "installs Go packages: run by `make sdk-all`"]
async fn the_go_shop_does_what_its_readme_says() {
    follows_the_readme("deploy/examples/go/run").await;
}
