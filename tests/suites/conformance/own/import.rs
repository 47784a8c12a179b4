//! `callboard import`: it copies the data of nodes with separate directories into a running
//! cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;

use callboard_tests::app::App;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::stage::{CAT, actor_path_prefix};

/// All stored rows, without the values that each store counts itself, and without the reminder that
/// fires meanwhile.
async fn rows(node: &Node) -> BTreeSet<String> {
    let state = node
        .get("/cluster/v1/state?prefix=&limit=1000")
        .send()
        .await
        .expect(200)
        .text();
    let state = state
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).expect("a row"));
    let state = state.map(|row| {
        json!([
            row["type"],
            row["id"],
            row["store"],
            row["stateKey"],
            row["value"],
            row["expiresAt"]
        ])
    });
    let reminders = node
        .get("/cluster/v1/reminders?limit=1000")
        .send()
        .await
        .expect(200)
        .json();
    let reminders = reminders["reminders"]
        .as_array()
        .expect("reminders")
        .clone()
        .into_iter();
    let reminders = reminders.filter(|row| row["name"] != "soon").map(|row| {
        json!([
            row["type"],
            row["id"],
            row["name"],
            row["period"],
            row["due"]
        ])
    });
    state.chain(reminders).map(|row| row.to_string()).collect()
}

/// Every file with its content, except the mark that an import leaves.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(directory).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if !path.ends_with("imported") {
            found.insert(path.clone(), std::fs::read(&path).expect("a file"));
        }
    }
    found
}

async fn save(node: &Node, id: &str, key: &str, value: &str) {
    node.call(CAT, id, "foo").await.expect(200);
    let request = json!({"key": key, "value": value, "metadata": {"ttlInSeconds": "3600"}});
    let operations = json!([{"operation": "upsert", "request": request}]);
    node.post(&format!("/v1.0/actors/{CAT}/{id}/state"))
        .json(&operations)
        .send()
        .await
        .expect_empty();
}

fn printed(output: &Output) -> String {
    let text = [&output.stdout, &output.stderr]
        .map(|text| String::from_utf8_lossy(text).into_owned())
        .concat();
    assert!(output.status.success(), "{text}");
    text
}

fn refused(output: &Output, why: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains(why), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_data_directories_are_imported_into_a_running_cluster_and_stay_unchanged() {
    let app = App::hosting(&[CAT]).await;
    let (mut shop, mut till) = (
        Setup::new("shop").app(&app).ready().await,
        Setup::new("till").app(&app).ready().await,
    );
    let mut expected = BTreeSet::new();
    for node in [&shop, &till] {
        for n in 0..40 {
            save(node, &format!("{}-{n}", node.app_id()), "food", "ants").await;
        }
        node.remind(
            CAT,
            &format!("{}-1", node.app_id()),
            "far",
            json!({"dueTime": "1h", "period": "R3/PT2H"}),
        )
        .await;
        let items: Vec<_> = (0..30)
            .map(|n| json!({"key": format!("k{n}"), "value": n}))
            .collect();
        node.post("/v1.0/state/statestore")
            .json(&Value::from(items))
            .send()
            .await
            .expect_empty();
        expected.extend(rows(node).await);
    }
    shop.remind(
        CAT,
        "shop-2",
        "soon",
        json!({"dueTime": "3s", "data": "kept"}),
    )
    .await;
    let [of_shop, of_till] = [&shop, &till].map(|node| node.data().display().to_string());
    // One of the nodes has its last writes only in its log.
    shop.kill();

    let own_app = App::hosting(&[CAT]).await;
    let node = Setup::default().app(&own_app).ready().await;
    refused(
        &node.run_command(&["import", &of_till]),
        "in use by process",
    );
    till.terminate();
    till.wait_exit(TIMEOUT).await;
    let before = [shop.data(), till.data()].map(|path| files(&path));

    let text = printed(&node.run_command(&["import", &of_shop, &of_till]));
    assert!(text.contains("Read 80 actors and 60 keys"), "{text}");
    own_app
        .wait_for(
            1,
            &format!("/actors/{CAT}/shop-2/method/remind/soon"),
            TIMEOUT,
        )
        .await;
    let found = rows(&node).await;
    assert_eq!(
        found.difference(&expected).collect::<Vec<_>>(),
        [] as [&String; 0]
    );
    assert_eq!(
        expected.difference(&found).collect::<Vec<_>>(),
        [] as [&String; 0]
    );
    assert_eq!(before, [shop.data(), till.data()].map(|path| files(&path)));

    let text = printed(&node.run_command(&["import", &of_till]));
    assert!(text.contains("has all of it already"), "{text}");
    assert_eq!(rows(&node).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_rows_are_kept_unless_the_import_replaces_them() {
    let app = App::hosting(&[CAT]).await;
    let mut old = Setup::default().app(&app).ready().await;
    for key in ["food", "mood"] {
        save(&old, "felix", key, "old").await;
        save(&old, "tom", key, "old").await;
    }
    old.terminate();
    old.wait_exit(TIMEOUT).await;
    let (dir, mark) = (
        old.data().display().to_string(),
        old.data().join("imported"),
    );

    let app = App::hosting(&[CAT]).await;
    let node = Setup::default().app(&app).ready().await;
    save(&node, "felix", "food", "own").await;
    let deleted = || app.count_with_method("DELETE", &format!("/actors/{CAT}/felix"));
    let value = async |key| node.get_state(CAT, "felix", key).await.expect(200).json();

    printed(&node.run_command(&["import", &dir]));
    assert_eq!(
        (value("food").await, value("mood").await),
        (json!("own"), json!("old"))
    );
    assert_eq!(
        deleted(),
        1,
        "the app would go on with the state that it has read"
    );

    // This is the state after an import that was interrupted.
    std::fs::remove_file(&mark).expect("the directory is marked");
    let before = rows(&node).await;
    node.call(CAT, "felix", "foo").await.expect(200);
    printed(&node.run_command(&["import", &dir]));
    assert_eq!(
        (rows(&node).await, deleted()),
        (before, 1),
        "nothing is new, and no actor is disturbed"
    );

    printed(&node.run_command(&["import", "--overwrite", &dir]));
    assert_eq!((value("food").await, deleted()), (json!("old"), 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_in_a_turn_gets_its_rows_after_it() {
    let app = App::hosting(&[CAT]).await;
    let mut old = Setup::default().app(&app).ready().await;
    save(&old, "felix", "food", "old").await;
    old.terminate();
    old.wait_exit(TIMEOUT).await;

    let node = Arc::new(Setup::default().app(&app).ready().await);
    let gate = Arc::new(Gate::closed());
    app.hold_at(&actor_path_prefix(CAT, "felix"), &gate);
    let call = tokio::spawn(
        node.post(&format!("/v1.0/actors/{CAT}/felix/method/slow"))
            .send(),
    );
    app.wait_for(
        1,
        &format!("{}method/slow", actor_path_prefix(CAT, "felix")),
        TIMEOUT,
    )
    .await;
    let (asked, dir) = (node.clone(), old.data().display().to_string());
    let import = tokio::task::spawn_blocking(move || asked.run_command(&["import", &dir]));
    let refused = "callboard_mailbox_rejections_total{reason=\"turn_running\"}";
    eventually(TIMEOUT, "the turn is in the way", async || {
        (node.metric(refused).await > 0).then_some(())
    })
    .await;
    gate.open();
    printed(&import.await.expect("the command has run"));
    call.await.expect("sent").expect(200);
    assert_eq!(
        node.get_state(CAT, "felix", "food")
            .await
            .expect(200)
            .json(),
        json!("old")
    );
}

/// The reminder of tom fires after the first attempt. While felix is in a turn, his rows cannot be
/// imported.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_import_resumes_and_skips_finished_rows() {
    let app = App::hosting(&[CAT]).await;
    let mut old = Setup::default().app(&app).ready().await;
    save(&old, "felix", "food", "old").await;
    old.remind(CAT, "tom", "soon", json!({"dueTime": "3s"}))
        .await;
    old.kill();
    let (dir, list) = (
        old.data().display().to_string(),
        old.data().join("importing"),
    );

    let app = App::hosting(&[CAT]).await;
    let node = Setup::default().app(&app).ready().await;
    let gate = Arc::new(Gate::closed());
    app.hold_at(&actor_path_prefix(CAT, "felix"), &gate);
    let call = tokio::spawn(
        node.post(&format!("/v1.0/actors/{CAT}/felix/method/slow"))
            .send(),
    );
    app.wait_for(
        1,
        &format!("{}method/slow", actor_path_prefix(CAT, "felix")),
        TIMEOUT,
    )
    .await;
    let mut import = node
        .client_command(&["import", &dir])
        .spawn()
        .expect("run the command");
    app.wait_for_responses(
        1,
        &format!("{}method/remind/soon", actor_path_prefix(CAT, "tom")),
        TIMEOUT,
    )
    .await;
    eventually(TIMEOUT, "the answer for tom is noted", async || {
        std::fs::read_to_string(&list)
            .is_ok_and(|text| text.lines().count() == 2)
            .then_some(())
    })
    .await;
    import.kill().expect("it runs");
    import.wait().expect("it ends");
    gate.open();
    call.await.expect("sent").expect(200);

    let text = printed(&node.run_command(&["import", &dir]));
    assert!(
        text.contains("Continuing the import") && text.contains("Read 1 actors"),
        "{text}"
    );
    assert_eq!(
        node.get_state(CAT, "felix", "food")
            .await
            .expect(200)
            .json(),
        json!("old")
    );
    assert!(!list.exists(), "the next import would continue this one");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_that_cannot_be_imported_is_refused_with_the_reason() {
    let mut old = Setup::default().ready().await;
    old.terminate();
    old.wait_exit(TIMEOUT).await;
    let dir = old.data().display().to_string();
    refused(&old.run_command(&["import", &dir]), "does a node run there");
    let node = Setup::default().start().await;
    refused(
        &node.run_command(&["import", &old.setup().home().display().to_string()]),
        "no data directory",
    );
    let format = old.data().join("store/FORMAT");
    std::fs::write(format, "99\n").expect("write");
    refused(
        &node.run_command(&["import", &dir]),
        &format!("{dir}/store/FORMAT names format 99"),
    );
}
