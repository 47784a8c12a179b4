//! `callboard bench workflow`.

use std::process::{Command, Output};

use callboard_tests::binary::callboard;
use callboard_tests::node::{Setup, set_home};
use callboard_tests::workflows::Program;
use serde_json::{Value, json};

use crate::stage::dedicated_node;

fn bench(token: &str, flags: &[&str]) -> Output {
    let home = tempfile::tempdir().unwrap();
    let mut command = Command::new(callboard());
    set_home(&mut command, home.path());
    command.args([
        "bench",
        "workflow",
        "--connections=2",
        "--warm-up=50ms",
        "--json",
    ]);
    command
        .args(flags)
        .env("DAPR_API_TOKEN", token)
        .output()
        .unwrap()
}

#[track_caller]
fn report(output: &Output, scenarios: &[&str]) -> Value {
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let runs = report["runs"].as_array().unwrap();
    assert_eq!(
        Vec::from_iter(runs.iter().filter_map(|run| run["scenario"].as_str())),
        scenarios
    );
    assert!(
        runs.iter()
            .all(|run| run["errors"] == 0 && run["throughput"] != 0.0),
        "{report}"
    );
    report
}

#[test]
fn the_bench_counts_the_commits_of_its_own_node() {
    let commits = &report(
        &bench("secret", &["--duration=300ms"]),
        &["workflow", "durable-turn"],
    )["derived"][1];
    assert_eq!(commits["name"], "commits per instance, 2 at a time");
    assert!(commits["value"].as_f64() >= Some(6.0), "{commits}");
}

#[tokio::test]
async fn the_bench_measures_any_sidecar_and_leaves_other_workflows_alone() {
    let (node, hub) = dedicated_node(Setup::default().env("DAPR_API_TOKEN", "secret")).await;
    let endpoint = format!("--dapr-grpc=http://{}", node.grpc());
    report(
        &bench("secret", &[&endpoint, "--duration=300ms"]),
        &["workflow"],
    );

    let hub = hub.with_token("secret");
    hub.schedule("chain", "real", json!(1)).await.unwrap();
    for (token, text) in [
        ("wrong", "the sidecar runs no workflow"),
        ("secret", "has other workflows"),
    ] {
        let output = bench(token, &[&endpoint, "--duration=30s"]);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(text),
            "{output:?}"
        );
    }
    let _worker = hub.worker(&Program::samples()).await;
    assert_eq!(hub.output("real").await, 1);
}
