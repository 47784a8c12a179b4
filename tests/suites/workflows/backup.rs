//! Running workflows go on after a restore or an import.

use callboard_tests::backups::until_saved;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::TIMEOUT;
use callboard_tests::workflows::{Program, TaskHub};
use serde_json::{Value, json};

use crate::search::{OF_SHOP, found, pages_of_ids, printed};
use crate::stage::wait_outboxes_empty;

/// No actor could have this id.
const WAITS: &str = "waits/\0||é";

/// The same workflows as the samples, but no activity `increment` ever ends.
fn hanging() -> Program {
    Program::samples().activity("increment", |_| std::future::pending())
}

/// Leaves the node without a worker. Its instances wait for an event, an activity, a child, a timer
/// and their first turn.
async fn with_open_work(node: Node) -> Node {
    let hub = TaskHub::for_node(&node);
    let worker = hub.worker(&hanging()).await;
    hub.start("wait", WAITS, Value::Null)
        .await
        .expect("a start");
    hub.start(
        "parent",
        "parent",
        json!({"name": "chain", "input": 2, "id": "child"}),
    )
    .await
    .expect("a start");
    worker.wait_activities("child", 1).await;
    hub.start("sleep", "sleeps", json!(5_000))
        .await
        .expect("a start");
    drop(worker);
    hub.schedule("echo", "pending", json!(7))
        .await
        .expect("a start");
    wait_outboxes_empty(&node).await;
    node
}

async fn all_go_on(node: &Node) {
    assert_eq!(
        found(node, "status=RUNNING").await,
        ["sleeps", "child", "parent", WAITS]
    );
    assert_eq!(found(node, "status=COMPLETED").await, [""; 0]);
    let hub = TaskHub::for_node(node);
    let _worker = hub.worker(&Program::samples()).await;
    hub.raise(WAITS, "go", json!(1)).await.expect("an event");
    for (id, output) in [
        (WAITS, json!(1)),
        ("parent", json!(2)),
        ("sleeps", Value::Null),
        ("pending", json!(7)),
    ] {
        assert_eq!(hub.output(id).await, output);
    }
    assert_eq!(found(node, "status=COMPLETED").await.len(), 5);
}

/// What a command writes to its standard error.
async fn complaints(node: &Node, args: &[&str]) -> String {
    let mut command = node.client_command(args);
    let output = tokio::task::spawn_blocking(move || command.output())
        .await
        .expect("a thread")
        .expect("a process");
    String::from_utf8(output.stderr).expect("text")
}

fn original() -> Setup {
    Setup::new("shop").arg("--partitions=2")
}

async fn empty() -> Node {
    Setup::new("shop").arg("--partitions=3").ready().await
}

#[tokio::test]
async fn workflows_go_on_after_a_restore_into_other_partitions_and_over_themselves() {
    let source = with_open_work(original().ready().await).await;
    let url = source.setup().home().join("backup").display().to_string();
    printed(&source, &["backup", &url]).await;
    let node = empty().await;
    for flags in [
        &["--without-topics"][..],
        &["--overwrite"],
        &["--type", OF_SHOP],
    ] {
        printed(&node, &[&["restore", &url], flags].concat()).await;
        all_go_on(&node).await;
    }

    // A child whose result is still in its outbox is not lost.
    wait_outboxes_empty(&node).await;
    let hub = TaskHub::for_node(&node);
    let restore =
        async |id| printed(&node, &["restore", &url, "--type", OF_SHOP, "--id", id]).await;
    let is_lost = async || {
        let shown = printed(&node, &["workflows", "show", "parent"]).await;
        shown.contains("the child `child`, which has ended or is gone")
    };
    assert!(
        restore("parent")
            .await
            .contains("Warning: a child workflow is restored only if")
    );
    assert!(is_lost().await);
    hub.purge("child").await.expect("a purge");
    assert!(is_lost().await);
    restore("child").await;
    assert!(!is_lost().await);
    let worker = hub.worker(&Program::samples()).await;
    assert_eq!(hub.output("parent").await, 2);
    drop(worker);

    // The owner has another instance with this id in its memory.
    let worker = hub.worker(&hanging()).await;
    hub.start("chain", "pending", json!(1))
        .await
        .expect("a start");
    worker.wait_activities("pending", 1).await;
    restore("pending").await;
    assert_eq!(hub.output("pending").await, 7);
    assert_eq!(found(&node, "status=RUNNING").await, [""; 0]);
    for id in [WAITS, "parent", "sleeps", "pending"] {
        hub.purge(id).await.expect("a purge");
    }
    assert_eq!(pages_of_ids(&hub, "").await, [""]);
    let rows = printed(&node, &["state", "export"]).await;
    assert!(
        !rows.contains("companions"),
        "searches and firings delete outdated companions: {rows}"
    );
}

#[tokio::test]
async fn workflows_go_on_after_an_import_of_an_export_or_of_a_data_directory() {
    let mut source = with_open_work(original().ready().await).await;
    let file = source
        .setup()
        .home()
        .join("export.jsonl")
        .display()
        .to_string();
    std::fs::write(
        &file,
        printed(
            &source,
            &["state", "export", "shop||", "--namespace=default"],
        )
        .await,
    )
    .expect("a file");
    for other in ["sho||", "--namespace=a", "--without-reminders"] {
        assert_eq!(printed(&source, &["state", "export", other]).await, "");
    }
    assert!(
        complaints(&source, &["state", "export"])
            .await
            .contains("no snapshot")
    );
    assert!(
        !complaints(&source, &["state", "export", "--without-reminders"])
            .await
            .contains("no snapshot")
    );
    source.terminate();
    source.wait_exit(TIMEOUT).await;
    let node = empty().await;
    printed(&node, &["import", &file]).await;
    all_go_on(&node).await;
    printed(&node, &["import", &file]).await;
    assert_eq!(
        found(&node, "status=COMPLETED").await.len(),
        5,
        "a second import takes no instance back"
    );
    printed(
        &node,
        &[
            "import",
            &source.data().display().to_string(),
            "--overwrite",
        ],
    )
    .await;
    all_go_on(&node).await;

    // One instance gets a meta row that cannot be decoded, and one loses its history.
    let damage = |line: &str| {
        let mut row: Value = serde_json::from_str(line).expect("JSON");
        let is_meta = row["stateKey"] == "meta";
        if row["id"] == "pending" && is_meta {
            row["value"] = json!("?");
            row["valueBase64"] = json!("Pw==");
        }
        (row["id"] != "sleeps" || is_meta).then(|| format!("{row}\n"))
    };
    let rows: String = std::fs::read_to_string(&file)
        .expect("a file")
        .lines()
        .filter_map(damage)
        .collect();
    std::fs::write(&file, rows).expect("a file");
    printed(&node, &["import", &file, "--overwrite"]).await;
    for id in ["pending", "sleeps"] {
        let refusal = complaints(&node, &["workflows", "purge", id]).await;
        assert!(refusal.contains("purge it by force"), "{refusal}");
        printed(&node, &["workflows", "purge", id, "--force"]).await;
        assert_eq!(
            TaskHub::for_node(&node).get(id).await.expect("an answer"),
            None
        );
    }
    assert_eq!(found(&node, "").await, ["child", "parent", WAITS]);
}

#[tokio::test]
async fn workflows_go_on_after_a_restore_of_the_changes_behind_a_base() {
    let setup = original();
    let url = setup.home().join("backups").display().to_string();
    let source = setup
        .arg(format!("--backup-to={url}"))
        .arg("--backup-without-secrets")
        .ready()
        .await;
    until_saved(&source, TIMEOUT).await;
    let source = with_open_work(source).await;
    until_saved(&source, TIMEOUT).await;
    let node = empty().await;
    printed(&node, &["restore", &url]).await;
    all_go_on(&node).await;
}
