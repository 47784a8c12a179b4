//! A write belongs to its turn: handlers that outlive their node, and other clients that write
//! during a turn.
//!
//! The app holds the request of a slow turn, and the test sends that handler's writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use callboard_tests::app::{App, Reply};
use callboard_tests::cluster::Cluster;
use callboard_tests::events::subscribed;
use callboard_tests::grpc::{self, runtime};
use callboard_tests::http::{TestRequest, TestResponse, request};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{Gate, TIMEOUT, busy, eventually, stays};
use serde_json::{Value, json};

use super::CAT;

const FELIX: &str = "/actors/cat/felix";
const SLOW: &str = "/actors/cat/felix/method/slow";
const OTHER_TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";
/// No quarantine ends by its time during a test.
const LONG_TIMEOUT: &str = "--orphan-timeout=1h";
const ACTIVATION_ID: &str = "dapr-actor-activation-id";
const QUARANTINED: &str = "--orphan-timeout";
const CUT_OFF: &str = "belongs to a turn that was cut off";

/// Begins a turn of felix that never ends, and returns its `traceparent`.
async fn stall(node: &Node, app: &App) -> String {
    app.hold_at(SLOW, &Arc::default());
    tokio::spawn(node.post(&format!("/v1.0{SLOW}")).try_send());
    let turn = app.wait_for(1, SLOW, TIMEOUT).await.remove(0);
    app.forget_calls();
    turn.header("traceparent")
        .expect("each turn has one")
        .to_owned()
}

async fn send(request: TestRequest, context: Option<&str>) -> TestResponse {
    context
        .into_iter()
        .fold(request, |request, context| {
            request.header("traceparent", context)
        })
        .send()
        .await
}

async fn save(node: &Node, id: &str, value: &str, context: Option<&str>) -> TestResponse {
    let operations = json!([{"operation": "upsert", "request": {"key": "food", "value": value}}]);
    send(
        node.post(&format!("/v1.0/actors/cat/{id}/state"))
            .json(&operations),
        context,
    )
    .await
}

async fn remind(node: &Node, name: &str, context: Option<&str>) -> TestResponse {
    send(
        node.post(&format!("/v1.0{FELIX}/reminders/{name}"))
            .json(&json!({"dueTime": "1h"})),
        context,
    )
    .await
}

async fn expect_refused(node: &Node, context: Option<&str>, why: &str) {
    save(node, "felix", "slow", context)
        .await
        .expect_error(400, "ERR_ACTOR_INSTANCE_MISSING", why);
    remind(node, "slow", context)
        .await
        .expect_error(500, "ERR_ACTOR_REMINDER_CREATE", why);
    send(node.delete(&format!("/v1.0{FELIX}/timers/slow")), context)
        .await
        .expect_error(409, "ERR_CONFLICT", why);
}

async fn problem(node: &Node, kind: &str) -> Value {
    eventually(TIMEOUT, &format!("the status lists {kind}"), async || {
        node.find_problem(kind).await
    })
    .await
}

/// Waits until the list has an entry, and returns the names.
async fn dropped_reminders(node: &Node) -> Vec<Value> {
    let dropped = eventually(TIMEOUT, "a reminder is listed as dropped", async || {
        let listed = node
            .get("/cluster/v1/firings/dropped")
            .send()
            .await
            .expect(200)
            .json();
        listed["rows"]
            .as_array()
            .filter(|dropped| !dropped.is_empty())
            .cloned()
    });
    dropped
        .await
        .iter()
        .map(|row| row["name"].clone())
        .collect()
}

/// Each event of `meals` is a turn of felix.
fn with_meals(setup: Setup) -> Setup {
    subscribed(
        setup,
        "meals",
        json!({"actorType": CAT, "actorMethod": "eat", "actorId": "event.data.cat"}),
    )
}

fn meal(node: &Node) -> TestRequest {
    node.post("/v1.0/publish/pubsub/meals")
        .json(&json!({"cat": "felix"}))
}

#[tokio::test]
async fn an_actor_with_an_orphan_stays_away_from_its_app_until_that_has_ended() {
    let mut app = App::hosting(&[CAT]).await;
    let setup = Setup::default()
        .app(&app)
        .args(&[LONG_TIMEOUT, "--dapr-graceful-shutdown-seconds=1"]);
    let mut node = with_meals(setup).ready().await;
    node.call(CAT, "tom", "stroke").await.expect(200);
    stall(&node, &app).await;
    // One failed attempt would drop it.
    node.remind(
        CAT,
        "felix",
        "nap",
        json!({"dueTime": "0s", "failurePolicy": {"drop": {}}}),
    )
    .await;
    meal(&node).send().await.expect_empty();
    node.terminate();
    node.wait_exit(TIMEOUT).await;
    for _restart in ["after SIGTERM", "after kill -9"] {
        node.restart_ready().await;
        node.call(CAT, "tom", "stroke").await.expect(200);
        expect_refused(&node, None, QUARANTINED).await;
    }
    remind(&node, "of-a-client", Some(OTHER_TRACE))
        .await
        .expect_empty();
    problem(&node, "actors-quarantined").await;
    let call = tokio::spawn(node.post(&format!("/v1.0{FELIX}/method/stroke")).send());
    let seen = async || (app.count(FELIX), call.is_finished());
    stays(
        Duration::from_secs(2),
        "what felix has got, and whether its call has ended",
        (0, false),
        seen,
    )
    .await;

    app.die().await;
    node.wait_log("the app's port is closed", TIMEOUT).await;
    app.start_again().await;
    call.await.expect("no panic").expect(200);
    app.wait_for(1, &format!("{FELIX}/method/remind/nap"), TIMEOUT)
        .await;
    app.wait_for(1, &format!("{FELIX}/method/eat"), TIMEOUT)
        .await;
}

#[tokio::test]
async fn the_context_of_a_cut_off_turn_is_refused_after_the_timeout_and_after_later_restarts() {
    let app = App::hosting(&[CAT]).await;
    let mut node = Setup::default()
        .app(&app)
        .args(&["--orphan-timeout=1s", "--commit-at-turn-end=cat"])
        .ready()
        .await;
    node.call(CAT, "felix", "stroke").await.expect(200);
    save(&node, "felix", "fish", None).await.expect_empty();
    let turn = stall(&node, &app).await;
    for _restart in 0..2 {
        node.restart_ready().await;
        node.call(CAT, "felix", "stroke").await.expect(200);
        let other = save(&node, "felix", "milk", Some(OTHER_TRACE)).await;
        other.expect_error(400, "ERR_ACTOR_INSTANCE_MISSING", "outside of any turn");
        expect_refused(&node, Some(&turn), CUT_OFF).await;
    }
    assert!(app.count_with_method("DELETE", FELIX) > 0);
    for request in [meal(&node), node.delete(&format!("/v1.0{FELIX}"))] {
        let response = send(request, Some(&turn)).await;
        assert!(response.text().contains(CUT_OFF), "{response:?}");
    }
    let delete = runtime::TransactionalActorStateOperation {
        operation_type: "delete".into(),
        key: "food".into(),
        ..Default::default()
    };
    let mut over_grpc = tonic::Request::new(runtime::ExecuteActorStateTransactionRequest {
        actor_type: CAT.into(),
        actor_id: "felix".into(),
        operations: vec![delete],
    });
    over_grpc
        .metadata_mut()
        .insert("traceparent", turn.parse().expect("ASCII"));
    let refused = grpc::client(&node)
        .await
        .execute_actor_state_transaction(over_grpc)
        .await
        .expect_err("a refusal");
    assert!(refused.message().contains(CUT_OFF), "{refused}");
    assert_eq!(
        node.stored_state(CAT, "felix", "food").await,
        Some(json!("fish"))
    );

    node.call(CAT, "tom", "stroke").await.expect(200);
    save(&node, "tom", "milk", Some(&turn)).await.expect_empty();
}

#[tokio::test]
async fn all_actors_are_quarantined_if_the_list_of_handlers_is_lost() {
    let app = App::hosting(&[CAT]).await;
    let mut node = Setup::default().app(&app).arg(LONG_TIMEOUT).ready().await;
    node.kill();
    std::fs::remove_file(node.data().join("handlers")).expect("the node has made it");
    for _restart in 0..2 {
        node.restart_ready().await;
        expect_refused(&node, None, QUARANTINED).await;
    }
}

#[tokio::test]
async fn without_a_data_dir_the_list_follows_the_app_and_its_loss_is_noticed() {
    let home = tempfile::tempdir().expect("a folder");
    let app = App::hosting(&[CAT]).await;
    let mut node = Setup::default()
        .app(&app)
        .user_home(home.path())
        .arg(LONG_TIMEOUT)
        .ready()
        .await;
    stall(&node, &app).await;
    node.reconfigure(|setup| setup.arg("--app-channel-address=localhost"));
    node.restart_ready().await;
    expect_refused(&node, None, QUARANTINED).await;
    node.call(CAT, "tom", "stroke").await.expect(200);
    node.kill();
    std::fs::remove_dir_all(home.path().join("share/callboard/default/@hosts"))
        .expect("the node has made it");
    node.restart_ready().await;
    expect_refused(&node, None, QUARANTINED).await;
}

/// The host is ephemeral, so it has another data directory and another id after its restart.
#[tokio::test]
async fn a_quarantined_actor_runs_at_another_host_and_waits_when_that_has_left() {
    let cats = json!({"entities": [CAT]});
    let mut cluster = Cluster::from_members(&[(&["--role=storage"], json!({}))]).await;
    let first = cluster
        .join_with_args(
            &["--ephemeral", "--role=gateway", LONG_TIMEOUT],
            cats.clone(),
        )
        .await;
    stall(cluster.node(first), cluster.app(first)).await;
    cluster.node_mut(first).restart_ready().await;
    let second = cluster.join_with_args(&["--role=gateway"], cats).await;
    assert_eq!(
        cluster
            .node(first)
            .call(CAT, "felix", "who")
            .await
            .expect(200)
            .text(),
        second.to_string()
    );
    save(cluster.node(second), "felix", "fish", None)
        .await
        .expect_empty();

    cluster.node(second).terminate();
    cluster.node_mut(second).wait_exit(TIMEOUT).await;
    let call = tokio::spawn(
        cluster
            .node(first)
            .post(&format!("/v1.0{FELIX}/method/who"))
            .send(),
    );
    cluster
        .node(first)
        .call(CAT, "tom", "who")
        .await
        .expect(200);
    expect_refused(cluster.node(first), None, QUARANTINED).await;
    cluster.node_mut(second).restart_ready().await;
    assert_eq!(
        call.await.expect("no panic").expect(200).text(),
        second.to_string()
    );
    assert_eq!(cluster.app(first).count(FELIX), 0);
}

/// The server of the only app responds in place of a handler, at once or after a time.
#[tokio::test]
async fn a_handler_that_its_server_has_given_up_is_an_orphan() {
    let mut app = App::hosting(&[CAT]).await;
    let node = Setup::default().app(&app).arg(LONG_TIMEOUT).ready().await;
    app.on(&format!("{FELIX}/method/time-out"), async |_| {
        Reply::status(504)
    });
    app.on("/actors/cat/tom/method/time-out", async |_| {
        busy(Duration::from_millis(1_100)).await;
        Reply::hang_up()
    });
    app.on("/actors/cat/luna/method/time-out", async |_| {
        Reply::status(500)
    });
    for id in ["felix", "tom", "luna"] {
        node.call(CAT, id, "time-out").await.expect(500);
    }

    for id in ["felix", "tom"] {
        let late = save(&node, id, "slow", None).await;
        late.expect_error(400, "ERR_ACTOR_INSTANCE_MISSING", QUARANTINED);
    }
    node.call(CAT, "luna", "stroke").await.expect(200);
    save(&node, "luna", "fish", None).await.expect_empty();

    let waiting = tokio::spawn(node.post(&format!("/v1.0{FELIX}/method/stroke")).send());
    problem(&node, "actors-quarantined").await;
    assert_eq!(app.count(&format!("{FELIX}/method/stroke")), 0);
    app.die().await;
    node.wait_log("the app's process has ended", TIMEOUT).await;
    app.start_again().await;
    waiting.await.expect("no panic").expect(200);
}

#[tokio::test]
async fn after_its_quarantine_an_actor_avoids_the_app_of_its_orphan_while_that_lives() {
    let cats = json!({"entities": [CAT]});
    let mut cluster = Cluster::from_members(&[(&["--orphan-timeout=0s"], cats.clone())]).await;
    stall(cluster.node(0), cluster.app(0)).await;
    cluster.node_mut(0).restart_ready().await;

    // The only host takes the actor, but accepts its writes only during turns.
    let (node, app) = (cluster.node(0), cluster.app(0));
    node.call(CAT, "felix", "who").await.expect(200);
    let late = save(node, "felix", "slow", None).await;
    late.expect_error(400, "ERR_ACTOR_INSTANCE_MISSING", "outside of any turn");
    let gate = Arc::new(Gate::closed());
    app.hold_at(SLOW, &gate);
    let turn = tokio::spawn(node.post(&format!("/v1.0{SLOW}")).send());
    app.wait_for(1, SLOW, TIMEOUT).await;
    save(node, "felix", "milk", None).await.expect_empty();
    assert_eq!(problem(node, "writes-in-doubt").await["count"], 1);
    gate.open();
    turn.await.expect("no panic").expect(200);

    // Each failed turn ends the activation, so the owner chooses a host again.
    let second = cluster.join_with_args(&["--role=gateway"], cats).await;
    for index in [0, second] {
        let failing = format!("{FELIX}/method/fail");
        cluster.app(index).respond_with(&failing, 500, "");
    }
    cluster.node_mut(0).restart_ready().await;
    cluster.wait_settled().await;
    for _ in 0..10 {
        let node = cluster.node(0);
        node.call(CAT, "felix", "fail").await.expect(500);
        let host = node.call(CAT, "felix", "who").await.expect(200).text();
        assert_eq!(host, second.to_string());
    }
}

/// Each failure deactivates the actor, and each activation sets the schedule again.
#[tokio::test]
async fn a_failing_schedule_that_the_activation_sets_again_does_not_fire_in_a_loop() {
    let app = App::hosting(&[CAT]).await;
    let node = Setup::default().app(&app).ready().await;
    let endpoint = node.http();
    for (id, kind, callback) in [("felix", "reminders", "remind"), ("tom", "timers", "timer")] {
        let set = move || {
            let path = format!("/v1.0/actors/cat/{id}/{kind}/feed");
            request(endpoint, "POST", &path).json(&json!({"dueTime": "0s", "period": "1h"}))
        };
        let callback = format!("/actors/cat/{id}/method/{callback}/feed");
        app.on(&callback, move |_| async move {
            set().send().await.expect_empty();
            Reply::status(500)
        });

        node.call(CAT, id, "stroke").await.expect(200);
        let begun = std::time::Instant::now();
        set().send().await.expect_empty();
        app.wait_for(3, &callback, TIMEOUT).await;
        assert!(begun.elapsed() >= Duration::from_secs(1), "{kind}");
    }
}

#[tokio::test]
async fn after_a_failed_turn_the_app_gets_the_actor_again_only_once_it_has_dropped_the_object() {
    let app = App::hosting(&[CAT]).await;
    let node = Setup::default().app(&app).ready().await;
    let deletions = Arc::new(AtomicUsize::new(0));
    let of_app = deletions.clone();
    app.on(FELIX, move |call| {
        let status = match (call.method.as_str(), call.path.ends_with("/fail")) {
            ("DELETE", _) => [429, 500, 200][of_app.fetch_add(1, Ordering::SeqCst).min(2)],
            (_, true) => 500,
            (_, false) => 200,
        };
        let deletions = of_app.load(Ordering::SeqCst);
        async move { Reply::status(status).body(deletions.to_string()) }
    });

    let forged = node.post(&format!("/v1.0{FELIX}/method/purr"));
    let forged = forged.header(ACTIVATION_ID, "forged").send().await;
    assert_eq!(forged.expect(200).text(), "0");
    node.call(CAT, "felix", "fail").await.expect(500);
    assert_eq!(
        node.call(CAT, "felix", "purr").await.expect(200).text(),
        "3"
    );
    node.remind(CAT, "felix", "r", json!({"dueTime": "0s"}))
        .await;
    let methods = format!("{FELIX}/method/");
    let turns = app.wait_for(4, &methods, TIMEOUT).await;

    let ids = turns
        .iter()
        .map(|turn| turn.header(ACTIVATION_ID).expect("an id"));
    let [first, failed, next, reminder] = Vec::from_iter(ids)[..] else {
        panic!("four turns");
    };
    assert!(first != "forged" && first == failed && failed != next && next == reminder);
}

#[tokio::test]
async fn changes_of_reminders_without_a_context_are_reported_after_the_node_has_ended_in_their_turn()
 {
    for is_killed in [true, false] {
        let app = App::hosting(&[CAT]).await;
        let flags = [
            LONG_TIMEOUT,
            "--commit-at-turn-end=cat",
            "--dapr-graceful-shutdown-seconds=1",
        ];
        let mut node = Setup::default().app(&app).args(&flags).ready().await;
        remind(&node, "old", None).await.expect_empty();
        let turn = stall(&node, &app).await;
        remind(&node, "its-own", Some(&turn)).await.expect_empty();
        remind(&node, "plain", None).await.expect_empty();
        node.delete(&format!("/v1.0{FELIX}/reminders/old"))
            .send()
            .await
            .expect_empty();
        if !is_killed {
            node.terminate();
            node.wait_exit(TIMEOUT).await;
        }
        node.restart_ready().await;
        assert_eq!(dropped_reminders(&node).await, ["plain"]);
        for kind in ["reminders-dropped", "writes-discarded"] {
            problem(&node, kind).await;
        }
    }
}

/// The owner is on another node than the app.
#[tokio::test]
async fn a_failed_turn_of_an_event_loses_only_the_reminder_that_has_its_context() {
    let cluster = Cluster::from_members(&[(&["--role=storage"], json!({}))]).await;
    let app = App::hosting(&[CAT]).await;
    let join = format!("--join={}", cluster.node(0).peer());
    let node = with_meals(Setup::default().app(&app).args(&["--role=gateway", &join]))
        .ready()
        .await;
    let eat = format!("{FELIX}/method/eat");
    let gate = Arc::new(Gate::closed());
    let of_app = gate.clone();
    app.on(&eat, move |_| {
        let gate = of_app.clone();
        async move {
            gate.enter().await;
            Reply::status(500)
        }
    });
    meal(&node).send().await.expect_empty();
    let turn = app.wait_for(1, &eat, TIMEOUT).await.remove(0);
    let reminders = [
        ("its-own", turn.header("traceparent"), 404),
        ("other", Some(OTHER_TRACE), 200),
        ("plain", None, 200),
    ];
    for (name, context, _) in reminders {
        remind(&node, name, context).await.expect_empty();
    }
    save(&node, "felix", "fish", Some(OTHER_TRACE))
        .await
        .expect_empty();
    gate.let_through(1);

    assert_eq!(problem(&node, "writes-discarded").await["count"], 1);
    for (name, _, status) in reminders {
        node.get(&format!("/v1.0{FELIX}/reminders/{name}"))
            .send()
            .await
            .expect(status);
    }
    assert_eq!(node.stored_state(CAT, "felix", "food").await, None);
}

#[tokio::test]
async fn a_host_with_the_flag_commits_whole_turns_although_the_owner_lacks_it_and_the_status_says_so()
 {
    let cats = json!({"entities": [CAT]});
    let with_flag = ["--role=gateway", "--commit-at-turn-end=cat"];
    let cluster = Cluster::from_members(&[(&[], cats.clone()), (&with_flag, cats)]).await;
    assert_eq!(
        problem(cluster.node(1), "commit-modes-differ").await["subject"],
        CAT
    );
    let mut ids = (0..).map(|number| format!("cat-{number}"));
    let id = eventually(TIMEOUT, "a cat is at the host with the flag", async || {
        let id = ids.next()?;
        (cluster
            .node(0)
            .call(CAT, &id, "who")
            .await
            .expect(200)
            .text()
            == "1")
            .then_some(id)
    })
    .await;
    let slow = format!("/actors/cat/{id}/method/slow");
    cluster.app(1).hold_at(&slow, &Arc::default());
    tokio::spawn(cluster.node(0).post(&format!("/v1.0{slow}")).try_send());
    cluster.app(1).wait_for(1, &slow, TIMEOUT).await;
    save(cluster.node(1), &id, "fish", None)
        .await
        .expect_empty();
    assert_eq!(
        cluster.node(0).stored_state(CAT, &id, "food").await,
        None,
        "the write is held"
    );
}
