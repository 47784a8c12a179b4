//! What needs a terminal: a debugger in the app, and the question of `callboard reset`.

use std::process::Command;

use callboard_tests::binary;
use callboard_tests::node::set_home;
use serde_json::json;

use super::{UserProject, assert_contains};

/// Stops at a breakpoint, and then waits for the signal of its node.
const APP: &str = "
import signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit(print('stopped by the node')))
answer = 6
breakpoint()
print('continued', flush=True)
time.sleep(600)
";
/// Keeps the nodes of parallel tests off the default ports.
const FREE_PORTS: [&str; 5] = [
    "--dapr-http-port=0",
    "--dapr-grpc-port=0",
    "--dapr-internal-grpc-port=0",
    "--metrics-port=0",
    "--console-port=0",
];
const CTRL_C: &str = "\u{3}";

/// Runs `callboard` in a terminal. Each step of `dialogue` waits for a text, and types one.
async fn in_terminal(project: &UserProject, args: &[&str], dialogue: &[(&str, &str)]) -> String {
    let mut command = Command::new("python3");
    set_home(&mut command, project.path());
    command
        .args(["-c", include_str!("terminal.py")])
        .arg(json!(dialogue).to_string())
        .arg(binary::callboard())
        .args(args)
        .current_dir(project.path());
    project.finish(&mut command, 0).await
}

#[tokio::test]
async fn a_debugger_reads_from_the_terminal_and_ctrl_c_reaches_only_the_node() {
    let project = UserProject::new();
    project.write("app.py", APP);
    let app = json!({
        "appID": "a",
        "daprHTTPPort": 0,
        "daprGRPCPort": 0,
        "command": ["python3", "app.py"],
    });
    project.write("dapr.yaml", &json!({ "apps": [app] }).to_string());
    let alone = [
        &["run", "--ephemeral"],
        &FREE_PORTS[..],
        &["--", "python3", "app.py"],
    ]
    .concat();

    for args in [&alone[..], &["run", "-f", ".", "--ephemeral"]] {
        let dialogue = [
            ("(Pdb) ", "p f'is {answer * 7}'\n"),
            ("is 42", "c\n"),
            ("continued", CTRL_C),
        ];
        let output = in_terminal(&project, args, &dialogue).await;
        assert_contains(&output, "stopped by the node");
        assert_contains(&output, "code=0 echo=True");
    }
}

#[tokio::test]
async fn the_terminal_echoes_again_after_an_app_that_was_killed() {
    let project = UserProject::new();
    let app = "trap '' TERM; stty -echo; echo prompt; exec sleep 600";
    let flags = ["run", "--ephemeral", "--dapr-graceful-shutdown-seconds=1"];
    let args = [&flags, &FREE_PORTS[..], &["--", "sh", "-c", app]].concat();

    let output = in_terminal(&project, &args, &[("prompt\r\n", CTRL_C)]).await;
    assert_contains(&output, "code=1 echo=True");
}

#[tokio::test]
async fn reset_deletes_only_after_a_yes() {
    let project = UserProject::new();
    let run = [&["run", "--app-id=shop"], &FREE_PORTS[..], &["--", "true"]].concat();
    project.run(&run, 0).await;
    let data = project.path().join("share/callboard/default");

    let output = in_terminal(&project, &["reset"], &[("[y/N] ", "\n")]).await;
    assert_contains(&output, "All projects without a --cluster name");
    assert_contains(&output, "code=1");
    assert!(data.exists());

    in_terminal(&project, &["reset"], &[("[y/N] ", "y\n")]).await;
    assert!(!data.exists());
}
