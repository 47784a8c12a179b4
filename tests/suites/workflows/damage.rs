//! Instances whose rows are really damaged: each is a listed problem, until it is restored or
//! purged by force.

use callboard_proto::taskhub::OrchestrationStatus;
use callboard_storage::{OpenOptions, StateBatch, StateDb, StateTable, keyspace};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::workflows::{Program, TaskHub, disconnect};
use callboard_types::ActorKey;
use serde_json::{Value, json};
use tonic::Code;

use crate::search::{OF_SHOP, found, printed};
use crate::stage::{HOUR, dedicated_node, expect_refusal, wait_outboxes_empty};

const FIRST_HISTORY_ROW: &str = "history-000000000000";

/// Waits until the status lists exactly these instances of `shop` as damaged. Returns since when it
/// does so for each.
async fn until_listed(node: &Node, ids: &[&str]) -> Vec<Value> {
    let subjects: Vec<_> = ids
        .iter()
        .map(|id| json!(format!("default/shop/{id}")))
        .collect();
    eventually(
        TIMEOUT,
        &format!("the damaged instances are {ids:?}"),
        async || {
            let status = node
                .get("/cluster/v1/status")
                .send()
                .await
                .expect(200)
                .json();
            let listed = status["problems"]
                .as_array()?
                .iter()
                .filter(|problem| problem["kind"] == "workflow-damaged");
            let (listed, since): (Vec<_>, Vec<_>) = listed
                .map(|problem| (problem["subject"].clone(), problem["since"].clone()))
                .unzip();
            (listed == subjects).then_some(since)
        },
    )
    .await
}

/// Returns all rows and reminders of the node.
async fn export(node: &Node) -> Vec<Value> {
    let lines = printed(node, &["state", "export"]).await;
    lines
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect()
}

/// Replaces the instances that these rows belong to.
async fn import(node: &Node, rows: impl IntoIterator<Item = &Value>) {
    let file = node.setup().home().join("rows.jsonl");
    std::fs::write(
        &file,
        String::from_iter(rows.into_iter().map(|row| format!("{row}\n"))),
    )
    .expect("a file");
    printed(
        node,
        &["import", &file.display().to_string(), "--overwrite"],
    )
    .await;
}

/// Stops the node, and changes its state store behind its back.
async fn change_store<T>(
    node: &mut Node,
    change: impl FnOnce(&dyn StateDb, &mut StateBatch) -> T,
) -> T {
    node.terminate();
    node.wait_exit(TIMEOUT).await;

    let state = callboard_storage::open(&node.data().join("store"), &OpenOptions::default())
        .expect("the store")
        .state;
    let mut batch = StateBatch::default();
    let outcome = change(&*state, &mut batch);
    state
        .write(batch)
        .and_then(|()| state.flush())
        .expect("a write");
    outcome
}

fn is_row(row: &Value, id: &str, key: &str) -> bool {
    row["id"] == id && row["stateKey"] == key
}

#[tokio::test]
async fn imported_damage_is_listed_without_a_request_until_a_forced_purge() {
    let mut node = Setup::new("shop").arg("--partitions=3").ready().await;
    let hub = TaskHub::for_node(&node);
    let worker = hub.worker(&Program::samples()).await;
    for id in ["garbled", "headless", "sound"] {
        hub.start("wait", id, Value::Null).await.unwrap();
    }
    hub.run("chain", "cut", json!(3)).await;
    hub.start(
        "parent",
        "parent",
        json!({"name": "sleep", "input": HOUR, "id": "child"}),
    )
    .await
    .unwrap();
    hub.wait_status("child", OrchestrationStatus::Running).await;
    disconnect(&node, worker).await;

    // A start that is sent again would bring the child back after its purge.
    wait_outboxes_empty(&node).await;
    let mut rows = export(&node).await;
    rows.retain(|row| {
        !is_row(row, "headless", "meta")
            && !is_row(row, "cut", "history-000000000001")
            && !is_row(row, "child", FIRST_HISTORY_ROW)
    });
    let garbled = rows
        .iter_mut()
        .find(|row| is_row(row, "garbled", "meta"))
        .unwrap();
    garbled["value"] = json!("?");
    garbled["valueBase64"] = json!("Pw==");
    import(&node, &rows).await;

    let damaged = ["child", "cut", "garbled", "headless"];
    let since = until_listed(&node, &damaged).await;
    node.kill();
    node.restart_ready().await;
    assert_eq!(until_listed(&node, &damaged).await, since);

    let hub = TaskHub::for_node(&node);
    for id in damaged {
        assert_eq!(
            expect_refusal(hub.raise(id, "go", Value::Null).await, "purge it by force"),
            Code::DataLoss
        );
        assert_eq!(
            expect_refusal(hub.purge(id).await, "purge it by force"),
            Code::DataLoss
        );
    }

    assert_eq!(
        expect_refusal(hub.get("headless").await, "purge it by force"),
        Code::DataLoss
    );

    // A damaged instance cannot show that it is the child, so it stays.
    printed(&node, &["workflows", "purge", "parent", "cut", "--force"]).await;
    until_listed(&node, &["child", "garbled", "headless"]).await;
    printed(
        &node,
        &[
            "workflows",
            "purge",
            "child",
            "garbled",
            "headless",
            "--force",
        ],
    )
    .await;
    until_listed(&node, &[]).await;

    assert_eq!(found(&node, "").await, ["sound"]);

    // The parent's termination of its child may still be in its outbox.
    let is_of_sound = |row: &Value| row["id"].as_str().is_some_and(|id| id.ends_with("sound"));
    let is_clean = async || export(&node).await.iter().all(is_of_sound).then_some(());
    eventually(TIMEOUT, "only the sound instance has rows", is_clean).await;
}

#[tokio::test]
async fn a_request_finds_damage_on_the_disk() {
    let (mut node, hub) = dedicated_node(Setup::new("shop")).await;
    let worker = hub.worker(&Program::samples()).await;
    hub.start("wait", "rotten", Value::Null).await.unwrap();
    drop(worker);

    let (key, row) = change_store(&mut node, |state, batch| {
        let actor = ActorKey::new("default", OF_SHOP, "rotten");
        let prefixes = keyspace::row_prefixes(state).unwrap().into_iter();
        let mut keys =
            prefixes.map(|prefix| keyspace::actor_state(prefix, &actor, FIRST_HISTORY_ROW));
        let (key, row) = keys
            .find_map(|key| Some((key.clone(), state.get(StateTable::State, &key).unwrap()?)))
            .unwrap();
        batch.delete(StateTable::State, key.clone());
        (key, row)
    })
    .await;
    node.restart_ready().await;
    let refusal = TaskHub::for_node(&node).get("rotten").await;
    assert_eq!(
        expect_refusal(refusal, "'rotten' of the app shop"),
        Code::DataLoss
    );
    until_listed(&node, &["rotten"]).await;

    // The row comes back, as with another replica. The mark does not outlast that.
    change_store(&mut node, |_, batch| batch.put(StateTable::State, key, row)).await;
    node.restart_ready().await;
    let has_no_mark = async || {
        export(&node)
            .await
            .iter()
            .all(|row| row["stateKey"] != "mark")
            .then_some(())
    };
    eventually(TIMEOUT, "the mark is deleted", has_no_mark).await;
    until_listed(&node, &[]).await;
}

#[tokio::test]
async fn a_restored_instance_goes_on_with_its_open_work_and_the_messages_that_it_has_missed() {
    let (node, hub) = dedicated_node(Setup::new("shop")).await;
    let worker = hub.worker(&Program::samples()).await;
    hub.start("parent", "parent", json!({"name": "wait", "id": "child"}))
        .await
        .unwrap();
    hub.wait_status("child", OrchestrationStatus::Running).await;
    hub.start("wait", "due", Value::Null).await.unwrap();
    disconnect(&node, worker).await;
    hub.raise("due", "go", json!(1)).await.unwrap();

    let mut sound = export(&node).await;
    sound.retain(|row| row["id"] == "parent" || row["id"] == "due");
    import(
        &node,
        sound
            .iter()
            .filter(|row| row["stateKey"] != FIRST_HISTORY_ROW),
    )
    .await;

    // The wake-up of one fires in vain, and the other refuses the result of its child.
    let _worker = hub.worker(&Program::samples()).await;
    hub.raise("child", "go", json!(2)).await.unwrap();
    assert_eq!(hub.output("child").await, 2);
    until_listed(&node, &["due", "parent"]).await;

    import(&node, &sound).await;
    assert_eq!(hub.output("due").await, 1);
    assert_eq!(hub.output("parent").await, 2);
    until_listed(&node, &[]).await;
}
