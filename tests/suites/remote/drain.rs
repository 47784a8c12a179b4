//! What happens to running turns when their host gives up their types: they get the drain time that
//! their app has sent, and are cut off after it. Unlike Dapr, Callboard has no default of two
//! seconds, and does not run the call again.
//!
//! All tests use the same steps: an app with a turn of each type fails its health check, and
//! another app hosts the same types. Dapr limits drain times that are longer than a round of its
//! placement service. There is no such round here: an app gets the drain time that it asks for.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use callboard_tests::app::{App, Call, Reply, unique};
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup};
use callboard_tests::time_limit;
use callboard_tests::wait::{Gate, TIMEOUT, busy, eventually};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use crate::stage::{guest, stage};

/// The call of this type has an idempotency key.
const KEYED: &str = "drain-keyed";
/// Each type with its drain time, as the app's configuration has it.
const TYPES: [(&str, Option<&str>); 6] = [
    (KEYED, Some("1s")),
    ("drain-default", None),
    ("drain-1s", Some("1s")),
    ("drain-2s", Some("2s")),
    ("drain-5s", Some("5s")),
    ("drain-1m", Some("1m")),
];
/// The test lets the handlers that still run finish after this time.
const LET_THROUGH: Duration = Duration::from_secs(4);
/// Time for gossip on a busy machine.
const NOTICED: Duration = Duration::from_secs(2);

/// What happened to one turn.
#[derive(Debug, Clone, Default)]
struct Fate {
    /// When its caller got a response, counted from the failure of the health check.
    answered: Duration,
    /// The body of that answer, or the code of its error.
    response: String,
    /// How many calls the first app received, and how many the second one.
    runs: (usize, usize),
    /// The status that the first handler got when it wrote state at its end.
    write: u16,
    /// The same for its publish.
    publish: u16,
}

/// The statuses that a handler has got for its write and its publish.
type Effects = Arc<Mutex<Option<(u16, u16)>>>;

/// Waits at the gate, then writes state and publishes through its own node.
async fn handler(
    gate: Arc<Gate>,
    node: SocketAddr,
    kind: &str,
    call: Call,
    effects: Effects,
) -> Reply {
    gate.enter().await;
    let words = json!([{"operation": "upsert", "request": {"key": "last", "value": 1}}]);
    let write = request(node, "PUT", &format!("/v1.0/actors/{kind}/a/state"))
        .json(&words)
        .send()
        .await;
    let publish = request(node, "POST", "/v1.0/publish/pubsub/drained").json(&1);
    let publish = publish
        .header(
            "traceparent",
            call.header("traceparent").unwrap_or_default(),
        )
        .send()
        .await;
    *effects.lock() = Some((write.status, publish.status));
    Reply::ok().body("first")
}

/// Repeats the test until no lease expires in it. On a very busy machine, the first host may get no
/// message of an owner for a whole lease. Then its app loses the actors for that reason, and the
/// result says nothing about drain times.
async fn scene(name: &str, types: &[&str], config: Value) -> BTreeMap<String, Fate> {
    for _ in 0..5 {
        if let Some(fates) = played(name, types, config.clone()).await {
            return fates;
        }
        println!("an owner was silent for a whole lease: once more");
    }
    panic!("no lease holds for as long as the scene lasts");
}

/// An app fails its health check while a turn of each type runs. `None` if a lease has expired
/// meanwhile.
async fn played(name: &str, types: &[&str], config: Value) -> Option<BTreeMap<String, Fate>> {
    let checked = [
        "--enable-app-health-check",
        "--app-health-probe-interval=1",
        "--app-health-threshold=1",
    ];
    let (first, second) = (
        App::configured(config.clone()).await,
        App::configured(config).await,
    );
    let setup = Setup::new(&format!("{name}-first"))
        .app(&first)
        .args(&checked);
    let node = SocketAddr::from(([127, 0, 0, 1], setup.http_port()));
    let leaves = guest(setup).await;
    let gate = Arc::new(Gate::closed());
    let mut calls = Vec::new();
    let caller: &Node = stage().await.node(0);
    for kind in types {
        let effects = Effects::default();
        let (gate, seen, name) = (gate.clone(), effects.clone(), (*kind).to_owned());
        first.on(&format!("/actors/{kind}/a/"), move |call| {
            let (gate, effects, name) = (gate.clone(), seen.clone(), name.clone());
            async move { handler(gate, node, &name, call, effects).await }
        });
        second.respond_with(&format!("/actors/{kind}/"), 200, "second");
        let call = caller
            .post(&format!("/v1.0/actors/{kind}/a/method/foo"))
            .timeout(Duration::from_secs(60));
        let call = if *kind == KEYED {
            call.header("callboard-idempotency-key", &unique("key"))
        } else {
            call
        };
        calls.push((
            *kind,
            effects,
            tokio::spawn(async { (call.send().await, Instant::now()) }),
        ));
        first
            .wait_for(1, &format!("/actors/{kind}/a/"), TIMEOUT)
            .await;
    }
    let _stays = guest(Setup::new(&format!("{name}-second")).app(&second)).await;
    let failed: Arc<Mutex<Option<Instant>>> = Arc::default();
    let noted = failed.clone();
    first.on("/healthz", move |_| {
        noted.lock().get_or_insert_with(Instant::now);
        async { Reply::status(500) }
    });
    let failed = eventually(TIMEOUT, "the health check fails", async || *failed.lock()).await;
    busy(LET_THROUGH.saturating_sub(failed.elapsed())).await;
    gate.open();
    let mut fates = BTreeMap::new();
    for (kind, effects, call) in calls {
        let (response, answered) = call.await.expect("sent");
        let answered = answered.saturating_duration_since(failed);
        let code = || {
            response.json()["errorCode"]
                .as_str()
                .unwrap_or_default()
                .to_owned()
        };
        let response = if response.status == 200 {
            response.text()
        } else {
            code()
        };
        let (write, publish) =
            eventually(TIMEOUT, "the first handler ends", async || *effects.lock()).await;
        let runs = (
            first.count(&format!("/actors/{kind}/a/")),
            second.count(&format!("/actors/{kind}/a/")),
        );
        fates.insert(
            kind.to_owned(),
            Fate {
                answered,
                response,
                runs,
                write,
                publish,
            },
        );
    }
    println!("{fates:#?}");
    (!leaves.log().contains("the owner does not answer")).then_some(fates)
}

async fn fate(kind: &str) -> Fate {
    static SCENE: OnceCell<BTreeMap<String, Fate>> = OnceCell::const_new();
    let fates = SCENE
        .get_or_init(async || {
            let blocks: Vec<_> = TYPES
                .iter()
                .map(|(kind, drain)| match drain {
                    Some(drain) => json!({"entities": [kind], "drainOngoingCallTimeout": drain}),
                    None => json!({"entities": [kind]}),
                })
                .collect();
            let types = TYPES.map(|(kind, _)| kind);
            scene(
                "drain",
                &types,
                json!({"entities": types, "entitiesConfig": blocks}),
            )
            .await
        })
        .await;
    fates[kind].clone()
}

#[track_caller]
fn was_cut(fate: &Fate, after: Duration) {
    assert!(fate.answered >= after, "{fate:?}");
    time_limit::check("the turn is cut", fate.answered, after + NOTICED);
    assert_eq!(
        (fate.response.as_str(), fate.runs),
        ("ERR_OUTCOME_UNKNOWN", (1, 0)),
        "the call does not run again"
    );
    assert!(
        fate.write != 204 && fate.publish != 204,
        "a handler that was cut off has no effect: {fate:?}"
    );
}

#[track_caller]
fn has_ended(fate: &Fate) {
    assert_eq!(
        (fate.response.as_str(), fate.runs, fate.write, fate.publish),
        ("first", (1, 0), 204, 204)
    );
}

/// actors/dissemination/drain/default.go, where the turn is cut after two seconds.
#[tokio::test]
async fn by_default_a_turn_is_not_cut() {
    has_ended(&fate("drain-default").await);
}

/// actors/dissemination/drain/timeout.go
#[tokio::test]
async fn a_call_with_an_idempotency_key_runs_again_at_the_next_host() {
    let fate = fate(KEYED).await;
    assert_eq!((fate.response.as_str(), fate.runs), ("second", (1, 1)));
    assert!(fate.write != 204 && fate.publish != 204, "{fate:?}");
}

#[tokio::test]
async fn a_cut_turn_is_a_listed_problem() {
    assert_eq!(fate("drain-1s").await.response, "ERR_OUTCOME_UNKNOWN");
    let node = stage().await.node(0);
    eventually(TIMEOUT, "the status lists it", async || {
        node.find_problem("turns-cut").await
    })
    .await;
}

#[tokio::test]
async fn a_turn_shorter_than_its_drain_time_is_not_cut() {
    has_ended(&fate("drain-5s").await);
}

/// actors/dissemination/drain/expire.go
#[tokio::test]
async fn a_turn_that_outlives_a_drain_time_of_a_second_is_cut_after_it() {
    was_cut(&fate("drain-1s").await, Duration::from_secs(1));
}

/// actors/dissemination/drain/clamp/timeout.go
#[tokio::test]
async fn the_drain_time_of_a_type_applies() {
    was_cut(&fate("drain-2s").await, Duration::from_secs(2));
}

/// actors/dissemination/drain/clamp/clamp.go, clampentity.go: a long drain time delays no placement
/// round here.
#[tokio::test]
async fn a_drain_time_of_a_minute_is_not_clamped() {
    has_ended(&fate("drain-1m").await);
}

/// actors/dissemination/drain/nodrain.go
#[tokio::test]
async fn a_turn_of_an_app_that_does_not_drain_is_cut_at_once() {
    let kind = "drain-never";
    let config = json!({"entities": [kind], "drainOngoingCallTimeout": "60s", "drainRebalancedActors": false});
    was_cut(&scene("never", &[kind], config).await[kind], Duration::ZERO);
}

/// The handler does not know that its turn is over. If the next turn ran in the same app, the node
/// could not tell the writes of the two apart. And the SDK could create another instance of the
/// actor before the old handler ends.
#[tokio::test]
async fn an_actor_comes_back_to_an_app_when_the_handler_that_was_cut_off_there_has_ended() {
    let (kind, method) = ("comes-back", "/actors/comes-back/a/method/");
    let config = json!({"entities": [kind], "drainRebalancedActors": false});
    let checked = [
        "--enable-app-health-check",
        "--app-health-probe-interval=1",
        "--app-health-threshold=1",
    ];
    let (first, second) = (
        App::configured(config.clone()).await,
        App::configured(config).await,
    );
    let setup = Setup::new("comes-back-first").app(&first).args(&checked);
    let node = SocketAddr::from(([127, 0, 0, 1], setup.http_port()));
    let _host = guest(setup).await;
    let (gate, wrote) = (Arc::new(Gate::closed()), Effects::default());
    let (door, seen) = (gate.clone(), wrote.clone());
    first.on(&format!("{method}stuck"), move |call| {
        let (door, seen) = (door.clone(), seen.clone());
        async move { handler(door, node, kind, call, seen).await }
    });
    first.respond_with(&format!("{method}next"), 200, "back");
    second.respond_with(method, 200, "second");
    first.respond_with(&format!("/actors/{kind}/other/"), 200, "hosted again");
    let caller = stage().await.node(0);
    let call = |actor_and_method: &str| {
        let path = format!(
            "/v1.0/actors/{kind}/{}",
            actor_and_method.replace('/', "/method/")
        );
        caller.post(&path).timeout(Duration::from_secs(60)).send()
    };
    let stuck = tokio::spawn(call("a/stuck"));
    first.wait_for(1, method, TIMEOUT).await;
    let mut other = guest(Setup::new("comes-back-second").app(&second)).await;
    first.respond_with("/healthz", 500, "");
    stuck
        .await
        .expect("sent")
        .expect_error(500, "ERR_OUTCOME_UNKNOWN", "cut off");
    assert_eq!(call("a/next").await.expect(200).text(), "second");
    first.respond_with("/healthz", 200, "");
    other.terminate();
    other.wait_exit(TIMEOUT).await;
    assert_eq!(call("other/next").await.expect(200).text(), "hosted again");
    let mut next = Box::pin(call("a/next"));
    let early = tokio::time::timeout(Duration::from_secs(1), &mut next).await;
    assert!(
        early.is_err() && wrote.lock().is_none(),
        "the old handler is still at work"
    );
    let instance = format!("/actors/{kind}/a");
    assert_eq!(
        first.count_with_method("DELETE", &instance),
        0,
        "the old handler may be about to make the instance"
    );
    gate.open();
    assert_eq!(next.await.expect(200).text(), "back");
    assert_eq!(
        first.count_with_method("DELETE", &instance),
        1,
        "what it has left is gone before the next turn"
    );
    assert!(
        wrote.lock().is_some_and(|(write, _)| write != 204),
        "{wrote:?}"
    );
}
