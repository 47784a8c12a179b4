//! Data of the builds before the first release: a data directory is refused untouched, and a backup
//! restores.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use callboard_tests::app::App;
use callboard_tests::docs::root;
use callboard_tests::events::subscribed;
use callboard_tests::node::Setup;
use callboard_tests::wait::TIMEOUT;
use serde_json::json;

use crate::stage::CAT;

/// A build of commit 4729c71b has written this backup. Its event has no revision, its ETags are log
/// indexes, and its manifest has no timeline.
const BACKUP: &str = "tests/suites/conformance/own/early_backup";

/// All files and directories below `directory`, with the bytes of each file.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).expect("list a folder") {
        let path = entry.expect("read an entry").path();
        if path.is_dir() {
            found.extend(contents(&path));
        }
        let bytes = fs::read(&path).ok();
        found.insert(path, bytes);
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn an_early_data_directory_is_refused_untouched_with_the_way_by_backup() {
    let mut early = Setup::default().start().await;
    early.terminate();
    early.wait_exit(TIMEOUT).await;
    let data = early.data();
    // The ballast is too large to compare.
    fs::write(data.join("emergency-ballast"), "").expect("empty the ballast");
    fs::write(data.join("store/FORMAT"), "1\n").expect("write the format");
    let before = contents(&data);

    early.respawn();
    assert!(!early.wait_exit(TIMEOUT).await.success());
    let node = Setup::default().start().await;
    let import = node.run_command(&["import", &data.display().to_string()]);
    assert!(!import.status.success());
    for said in [
        early.log(),
        String::from_utf8_lossy(&import.stderr).into_owned(),
    ] {
        assert!(
            said.contains("callboard backup FOLDER") && said.contains("callboard restore FOLDER"),
            "{said}"
        );
    }
    assert!(contents(&data) == before, "the directory has changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_early_backup_restores() {
    let app = App::hosting(&[CAT]).await;
    let node = subscribed(Setup::new("shop").app(&app), "orders", json!({}))
        .ready()
        .await;
    let output = node.run_command(&["restore", &root().join(BACKUP).display().to_string()]);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(
        said.contains("new events can overtake their restored ones"),
        "{said}"
    );

    assert_eq!(
        node.stored_state(CAT, "felix", "food").await,
        Some(json!("fish"))
    );
    assert_eq!(
        node.get("/v1.0/state/statestore/k")
            .send()
            .await
            .expect(200)
            .json(),
        7
    );
    node.get("/v1.0/actors/cat/felix/reminders/far")
        .send()
        .await
        .expect(200);
    let delivered = app.wait_for(1, "/orders", TIMEOUT).await;
    assert_eq!(delivered[0].json()["data"], "waiting");
}
