//! The state of actors, their reminders and idempotency keys, and jobs.

use callboard_tests::app::Reply;
use callboard_tests::http::{TestResponse, encode, request};
use callboard_tests::node::Node;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

use super::{FAR_FUTURE, Kept, Origin};
use crate::apps::upsert;
use crate::installation::Installation;
use crate::notes::Notes;

const UNUSUAL_ID: &str = "Zoë 猫";
/// The paths at which the app gets what is due in an hour.
const DUE_REMINDER: &str = "/actors/Alarm/due/method/remind/once";
const DUE_JOB: &str = "/job/once";
/// The reminder and the job that the app fails to handle while the records are written.
const FAILING_JOB: &str = "/job/failing";
const FAILING_REMINDER: &str = "/actors/Alarm/failing/method/remind/once";

pub async fn write(site: &Installation, notes: &mut Notes) {
    write_state(site).await;
    write_reminders(site).await;
    write_jobs(site).await;
    fail_atomic_turn(site).await;

    let response = add_with_key(&site.orders.node).await;
    assert_eq!(response.json(), 1);

    for (kept, path, evidence) in [
        (
            Kept::Always,
            "state?namespace=default&prefix=orders%7C%7CCart",
            "expiresAt",
        ),
        (
            Kept::Always,
            "state?namespace=default&prefix=orders%7C%7CTicket",
            "count",
        ),
        (Kept::Always, "reminders?type=Cart", r#""occurrence":2"#),
        (
            Kept::OnDisk,
            "reminders?type=Alarm&id=lost",
            r#""name":"lost""#,
        ),
        (Kept::Always, "jobs?app=billing", "@every 24h"),
        (
            Kept::OnDisk,
            "firings/dropped?app=orders&name=failing",
            "droppedAt",
        ),
        (
            Kept::OnDisk,
            "firings/dropped?type=Alarm&id=failing",
            "once",
        ),
    ] {
        let path = format!("/cluster/v1/{path}");
        notes.record(site, kept, &path, evidence).await;
    }
}

async fn write_state(site: &Installation) {
    let orders = &site.orders.node;
    let expiring = |key, seconds: &str| {
        let mut operation = upsert(key, json!(1));
        operation["request"]["metadata"] = json!({"ttlInSeconds": seconds});
        operation
    };

    let items = upsert("items", json!(["tea", {"cups": 2}]));
    let first = json!([
        items,
        upsert("deleted", json!(1)),
        expiring("lasting", "86400")
    ]);
    let second = json!([{"operation": "delete", "request": {"key": "deleted"}}]);
    for (actor_type, id, operations) in [
        ("Cart", UNUSUAL_ID, first),
        ("Cart", UNUSUAL_ID, second),
        ("Cart", "deleted", json!([items])),
        ("Alarm", "due", json!([expiring("expiring", "3600")])),
    ] {
        let path = format!("/v1.0/actors/{actor_type}/{}/method/save", encode(id));
        orders
            .post(&path)
            .json(&operations)
            .send()
            .await
            .expect(200);
    }

    let delete = site.request("DELETE", "/cluster/v1/actor?type=Cart&id=deleted");
    delete.send().await.expect_empty();
    orders.call("Ticket", "shared", "add").await.expect(200);
}

async fn write_reminders(site: &Installation) {
    let orders = &site.orders.node;
    site.orders.app.respond_with(FAILING_REMINDER, 500, "no");

    let constant = json!({"constant": {"interval": "10s", "maxRetries": 5}});
    let repeated = json!({
        "dueTime": FAR_FUTURE, "period": "R5/P1M", "ttl": "2299-01-01T00:00:00.000000Z",
        "data": {"note": "Zoë"}, "failurePolicy": constant,
    });
    for (name, reminder) in [
        (
            "plain",
            json!({"dueTime": FAR_FUTURE, "failurePolicy": {"drop": {}}}),
        ),
        ("repeated", repeated),
        ("fired", json!({"dueTime": "0s", "period": "24h"})),
        ("deleted", json!({"dueTime": "1h"})),
    ] {
        orders.remind("Cart", "tom", name, reminder).await;
    }
    let delete = orders.delete("/v1.0/actors/Cart/tom/reminders/deleted");
    delete.send().await.expect_empty();

    let due = json!({"dueTime": "1h", "data": "wake up"});
    orders.remind("Alarm", "due", "once", due).await;
    orders.remind("Alarm", "failing", "once", failing()).await;
}

/// A schedule whose firing is dropped when it fails.
fn failing() -> Value {
    json!({"dueTime": "0s", "data": "try again", "failurePolicy": {"drop": {}}})
}

async fn write_jobs(site: &Installation) {
    site.orders.app.respond_with(FAILING_JOB, 500, "no");

    let cron = json!({
        "schedule": "CRON_TZ=Europe/Berlin 0 7 * * *", "dueTime": FAR_FUTURE, "repeats": 3,
        "data": {"report": "daily"},
    });
    for (node, name, job) in [
        (&site.billing.node, "morning", cron),
        (&site.orders.node, "failing", failing()),
        (
            &site.orders.node,
            "once",
            json!({"dueTime": "1h", "data": "run"}),
        ),
    ] {
        let request = node.post(&format!("/v1.0-alpha1/jobs/{name}")).json(&job);
        request.send().await.expect_empty();
    }
}

/// Another client registers a reminder during a turn that commits at its end, and that turn fails.
async fn fail_atomic_turn(site: &Installation) {
    const FAILING: &str = "/actors/Alarm/lost/method/fail";

    let node = site.orders.node.http();
    site.orders.app.on(FAILING, move |_| async move {
        let register = request(node, "POST", "/v1.0/actors/Alarm/lost/reminders/lost");
        let register = register.json(&json!({"dueTime": FAR_FUTURE}));
        register.send().await.expect_empty();
        Reply::status(500)
    });

    let call = site.orders.node.post(&format!("/v1.0{FAILING}"));
    let call = call.header("callboard-idempotency-key", "fail");
    call.send().await.expect(500);
}

/// Begins a turn that commits at its end, and never ends it. Meanwhile another client registers a
/// reminder, which is acknowledged. The nodes are to be killed next.
pub async fn begin_atomic_turn(site: &Installation, notes: &mut Notes) {
    const HANGING: &str = "/actors/Alarm/held/method/hang";

    let orders = &site.orders;
    orders.app.on(HANGING, |_| std::future::pending::<Reply>());
    let call = orders.node.post(&format!("/v1.0{HANGING}"));
    tokio::spawn(call.header("callboard-idempotency-key", "hang").try_send());
    orders.app.wait_for(1, HANGING, TIMEOUT).await;

    let reminder = json!({"dueTime": FAR_FUTURE});
    orders.node.remind("Alarm", "held", "held", reminder).await;
    notes.set("held reminder", "held");
}

pub async fn check(site: &Installation, notes: &Notes, origin: Origin) {
    let orders = &site.orders;
    let id = encode(UNUSUAL_ID);
    let items = orders.node.get_state("Cart", &id, "items").await;
    assert_eq!(items.json(), json!(["tea", {"cups": 2}]));
    let expired = orders.node.get_state("Alarm", "due", "expiring").await;
    expired.expect_empty();

    // Only an app that hosts a type may read its state.
    for node in [&orders.node, &site.billing.node] {
        let count = node.get_state("Ticket", "shared", "count").await;
        assert_eq!(count.expect(200).json(), 1, "{}", node.app_id());
    }

    let repeated = add_with_key(&orders.node).await;
    assert_eq!(
        repeated.header("callboard-idempotency-replayed"),
        Some("true")
    );
    assert_eq!(repeated.json(), 1);

    check_schedules(site, origin).await;
    if let Some(name) = notes.find("held reminder") {
        let path = "/cluster/v1/reminders?type=Alarm&id=held";
        eventually(TIMEOUT, "the held reminder is listed", async || {
            let listing = site.request("GET", path).send().await.expect(200).json();
            (listing["givenUp"][0]["name"] == name).then_some(())
        })
        .await;
    }
}

async fn check_schedules(site: &Installation, origin: Origin) {
    let orders = &site.orders;
    let data_at = async |path| orders.app.wait_for(1, path, TIMEOUT).await[0].json();
    assert_eq!(data_at(DUE_REMINDER).await["data"], "wake up");
    assert_eq!(data_at(DUE_JOB).await, "run");

    assert_eq!(orders.app.count("/actors/Cart/tom/method/remind/"), 0);

    let reminder = get(&orders.node, "/v1.0/actors/Cart/tom/reminders/repeated").await;
    assert_eq!(reminder["data"], json!({"note": "Zoë"}));
    // No listing shows failure policies.
    let export = site.run(&["state", "export"]).await;
    let policy_of = |name: &str| {
        let mut rows = export
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        rows.find(|row| row["name"] == name)
            .expect("the export has the reminder")["failurePolicy"]
            .take()
    };
    assert_eq!(policy_of("plain"), "drop");
    assert_eq!(
        policy_of("repeated"),
        json!({"constant": {"intervalMicros": 10_000_000, "maxRetries": 5}})
    );

    let job = get(&site.billing.node, "/v1.0-alpha1/jobs/morning").await;
    assert_eq!(job["data"]["value"], json!({"report": "daily"}));

    if origin.has(Kept::OnDisk) {
        let args = [
            "reminders",
            "fire",
            "--type=Alarm",
            "--id=failing",
            "--name=once",
            "--dropped",
        ];
        site.run(&args).await;
        assert_eq!(data_at(FAILING_REMINDER).await["data"], "try again");
        site.run(&[
            "jobs",
            "fire",
            "--app=orders",
            "--name=failing",
            "--dropped",
        ])
        .await;
        assert_eq!(data_at(FAILING_JOB).await, "try again");
    }
}

async fn add_with_key(node: &Node) -> TestResponse {
    node.post("/v1.0/actors/Cart/keyed/method/add")
        .header("callboard-idempotency-key", "order-17")
        .send()
        .await
        .expect(200)
}

async fn get(node: &Node, path: &str) -> Value {
    node.get(path).send().await.expect(200).json()
}
