//! The last firing of a reminder or job is retried for longer than others, and then parked.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use callboard_tests::app::{App, Reply};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

use super::CAT;

const FEED: &str = "/actors/cat/felix/method/remind/feed";

fn parked(node: &Node) -> Vec<Value> {
    let listing = node.printed(&["reminders", "--parked", "--json"]);
    let mut listing: Value = serde_json::from_str(&listing).expect("JSON");
    serde_json::from_value(listing["reminders"].take()).expect("a list")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_one_time_job_outlasts_more_failures_than_dapr_allows_unless_its_policy_says_so() {
    let app = App::plain().await;
    let attempts = Arc::new(AtomicUsize::new(0));
    app.on("/job/bill", move |_| {
        let has_failed_enough = attempts.fetch_add(1, Ordering::SeqCst) >= 4;
        async move { Reply::status(if has_failed_enough { 200 } else { 500 }) }
    });
    app.respond_with("/job/chosen", 500, "");
    let node = Setup::default().app(&app).ready().await;

    let as_dapr = json!({"constant": {"interval": "1s", "maxRetries": 3}});
    for (name, policy) in [("bill", Value::Null), ("chosen", as_dapr)] {
        let job = json!({"dueTime": "0s", "failurePolicy": policy});
        let path = format!("/v1.0-alpha1/jobs/{name}");
        node.post(&path).json(&job).send().await.expect_empty();
    }

    app.wait_for(5, "/job/bill", 2 * TIMEOUT).await;
    eventually(TIMEOUT, "both jobs have ended", async || {
        let jobs = node.get("/cluster/v1/jobs").send().await.expect(200).json();
        (jobs["rows"] == json!([])).then_some(())
    })
    .await;
    assert_eq!(app.count("/job/chosen"), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parked_reminder_stays_whole_in_a_backup_until_an_operator_fires_it() {
    let app = App::hosting(&[CAT]).await;
    // This header ends the retries at once.
    app.on(FEED, async |_| {
        Reply::status(404).header("callboard-permanent", "true")
    });
    let node = Setup::default().app(&app).ready().await;
    let data = "fish".repeat(100_000);
    node.remind(CAT, "felix", "feed", json!({"dueTime": "0s", "data": data}))
        .await;
    node.remind(CAT, "felix", "later", json!({"dueTime": "1h"}))
        .await;
    let problem = async || node.find_problem("reminders-parked").await;
    eventually(TIMEOUT, "the status lists the reminder", problem).await;

    let backups = tempfile::tempdir().expect("a folder");
    let backups = backups.path().to_str().expect("text");
    node.printed(&["backup", backups]);
    drop(node);

    let app = App::hosting(&[CAT]).await;
    let node = Setup::default().app(&app).ready().await;
    node.printed(&["restore", backups]);
    assert_eq!(parked(&node).len(), 1);
    assert_eq!(app.count("/actors/"), 0);

    let fire = ["reminders", "fire", "--parked", "--type", CAT];
    assert_eq!(node.printed(&fire), "Fired 1.\n");
    assert_eq!(app.calls_to(FEED)[0].json()["data"], data);
    assert_eq!(parked(&node).len(), 0);
    assert_eq!(node.printed(&fire), "Fired 0.\n");
}
