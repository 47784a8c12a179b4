//! Millions of events wait for a subscriber that is away, wait for their time, or are kept.
//! `make soak` runs this.

mod flat_memory;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use callboard_tests::app::{App, Call, Reply};
use callboard_tests::cluster::{Cluster, relay_body};
use callboard_tests::events::until_counted;
use callboard_tests::http::{Session, request};
use callboard_tests::node::{Setup, document};
use callboard_tests::process::{peak_memory, reset_peak_memory};
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;

use crate::CAT;
use crate::growth::MOVED;

/// The number of events, if it is not five million.
const EVENTS: &str = "CALLBOARD_SOAK_EVENTS";
/// Events in one request, in both directions.
const BATCH: usize = 1_000;
const PUBLISHERS: usize = 2;
/// The length of each quiet phase whose latency is measured.
const PHASE: Duration = Duration::from_secs(8);
/// No node may have more memory than the first one had with a fifth of the backlog, plus this. The
/// payloads of the other four fifths alone have twice as much.
const GROWTH: u64 = 128 << 20;
/// A node flushes its state and purges its logs once a minute.
const FREED_WITHIN: Duration = Duration::from_secs(150);
/// What logs and write-ahead logs keep in any case.
const KEPT_LOGS: u64 = 128 << 20;

/// Publishes the events with these numbers. Each has 64 hexadecimal digits, and begins with its
/// number.
async fn publish(node: SocketAddr, from: usize, to: usize) {
    let session = Session::default();
    let entry = |number: usize| {
        let [a, b, c] = rand::random::<[u64; 3]>();
        let event = format!("{number:016x}{a:016x}{b:016x}{c:016x}");
        format!(r#"{{"entryId":"{number}","contentType":"text/plain","event":"{event}"}}"#)
    };
    let publisher = async |publisher: usize| {
        for first in (from..to)
            .step_by(BATCH)
            .skip(publisher)
            .step_by(PUBLISHERS)
        {
            let entries: Vec<_> = (first..to.min(first + BATCH)).map(entry).collect();
            let asked = request(
                node,
                "POST",
                "/v1.0/publish/bulk/pubsub/readings?metadata.rawPayload=true",
            );
            let asked = asked
                .header("content-type", "application/json")
                .body(format!("[{}]", entries.join(",")));
            session.send(asked).await.expect("an answer").expect_empty();
        }
    };
    join_all((0..PUBLISHERS).map(publisher)).await;
}

/// Which events the subscriber has got, and how many different ones.
struct BacklogReadings {
    has: Vec<bool>,
    count: u64,
}

impl BacklogReadings {
    fn take(&mut self, call: &Call) -> Reply {
        #[derive(Deserialize)]
        struct RawBulk<'a> {
            #[serde(borrow)]
            entries: Vec<RawEntry<'a>>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct RawEntry<'a> {
            entry_id: &'a str,
            event: &'a str,
        }
        let bulk: RawBulk<'_> = serde_json::from_slice(&call.body).expect("a bulk of raw events");
        let mut statuses = Vec::new();
        for RawEntry { entry_id, event } in bulk.entries {
            let digits =
                String::from_utf8(STANDARD.decode(&event[..24]).expect("base64")).expect("digits");
            let number = usize::from_str_radix(&digits[..16], 16).expect("a number");
            self.count += u64::from(!std::mem::replace(&mut self.has[number], true));
            statuses.push(format!(r#"{{"entryId":"{entry_id}","status":"SUCCESS"}}"#));
        }
        let body = format!(r#"{{"statuses":[{}]}}"#, statuses.join(","));
        Reply::ok()
            .header("content-type", "application/json")
            .body(body)
    }
}

/// Calls actors that write, for as long as `work` runs. No call may fail. Prints and returns their
/// p99.
async fn with_actor_calls(
    phase: &str,
    node: SocketAddr,
    work: impl Future<Output = ()>,
) -> Duration {
    let (session, begun, mut latencies) = (Session::default(), Instant::now(), Vec::new());
    let calls = async {
        for number in (0..64).cycle() {
            let actor = format!("/v1.0/actors/{CAT}/cat-{number}");
            let operations =
                json!([{"operation": "upsert", "request": {"key": "k", "value": number}}]);
            let write = relay_body("PUT", &format!("{actor}/state"), operations);
            let sent = Instant::now();
            let response = session
                .send(request(node, "POST", &format!("{actor}/method/relay")).json(&write))
                .await;
            latencies.push(sent.elapsed());
            assert_eq!(
                response.expect("an answer").expect(200).json()["status"],
                204,
                "{phase}"
            );
            busy(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = work => {}
        () = calls => {}
    }
    latencies.sort();
    let p99 = latencies
        .get(latencies.len() * 99 / 100)
        .copied()
        .unwrap_or_default();
    println!(
        "{phase}: {:.1?}; p99 of {} actor calls {p99:.1?}",
        begun.elapsed(),
        latencies.len()
    );
    p99
}

/// The bytes of all files below a directory. A file may be deleted meanwhile.
fn bytes_below(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory)
        .expect("read a folder")
        .flatten();
    let sizes = entries.filter_map(|entry| {
        let about = entry.metadata().ok()?;
        Some(if about.is_dir() {
            bytes_below(&entry.path())
        } else {
            about.len()
        })
    });
    sizes.sum()
}

fn with_large_limits(setup: Setup, retention: &str) -> Setup {
    let settings = json!([
        {"name": "maxEvents", "value": "100000000"},
        {"name": "maxBytes", "value": "16Gi"},
        {"name": "retention", "value": retention},
    ]);
    let spec = json!({"type": "pubsub.callboard", "version": "v1", "metadata": settings});
    setup.resource("pubsub.yaml", &document("Component", "pubsub", spec))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make soak"]
async fn a_backlog_of_five_million_events_takes_no_memory_fills_new_replicas_and_gives_the_disk_back()
 {
    let events: usize =
        std::env::var(EVENTS).map_or(5_000_000, |given| given.parse().expect("a number"));
    let hosting = json!({"entities": [CAT]});
    let prepare = |_: usize, setup: Setup| with_large_limits(setup, "0s");
    let mut cluster = Cluster::with_setup(
        std::slice::from_ref(&hosting),
        Ipv4Addr::LOCALHOST.into(),
        prepare,
    )
    .await;
    let (first, first_id) = (cluster.node(0).http(), cluster.node(0).id());

    let app = App::plain().await;
    let readings = Arc::new(Mutex::new(BacklogReadings {
        has: vec![false; events],
        count: 0,
    }));
    let of_app = readings.clone();
    app.on("/readings", move |call| {
        std::future::ready(of_app.lock().take(&call))
    });
    let spec = json!({
        "pubsubname": "pubsub", "topic": "readings", "route": "/readings", "metadata": {"rawPayload": "true"},
        "bulkSubscribe": {"enabled": true, "maxMessagesCount": BATCH, "maxAwaitDurationMs": 50},
    });
    let setup = with_large_limits(Setup::new("reader").app(&app), "0s").arg("--role=gateway");
    let setup = setup.resource("readings.yaml", &document("Subscription", "readings", spec));
    let mut subscriber = setup
        .arg(format!("--join={}", cluster.node(0).peer()))
        .ready()
        .await;
    publish(first, 0, 1).await;
    app.wait_for_responses(1, "/readings", TIMEOUT).await;
    subscriber.terminate();
    subscriber.wait_exit(TIMEOUT).await;

    let normal = with_actor_calls("without a backlog", first, busy(PHASE)).await;
    with_actor_calls(
        "the first fifth is published",
        first,
        publish(first, 1, events / 5),
    )
    .await;
    let with_fifth = peak_memory(first_id);
    reset_peak_memory(first_id);
    with_actor_calls(
        "the rest is published",
        first,
        publish(first, events / 5, events),
    )
    .await;
    let with_backlog = with_actor_calls("with the whole backlog", first, busy(PHASE)).await;
    println!(
        "with {events} waiting events, p99 is {:.2} times the normal one",
        with_backlog.div_duration_f64(normal)
    );
    let stores = |cluster: &Cluster, at: usize| {
        ["store/state", "store/log"]
            .map(|directory| bytes_below(&cluster.node(at).data().join(directory)))
    };
    let [full, full_log] = stores(&cluster, 0);
    println!(
        "the state has {} MiB on disk, and the log {} MiB",
        full >> 20,
        full_log >> 20
    );

    let grow = async {
        cluster.join(hosting.clone()).await;
        cluster.join(hosting.clone()).await;
        cluster.node(0).wait_at_rest(3, 1, MOVED).await;
    };
    with_actor_calls("two new replicas are filled", first, grow).await;
    let of_first = peak_memory(first_id);
    // The new replicas alone must have the backlog.
    cluster.kill(0);
    let begun = Instant::now();
    subscriber.reconfigure(|setup| setup.arg(format!("--join={}", cluster.node(1).peer())));
    subscriber.restart_ready().await;
    until_counted("events", events as u64, async || {
        app.forget_calls();
        readings.lock().count
    })
    .await;
    println!(
        "the subscriber has got all events in {:.1?}",
        begun.elapsed()
    );
    let peaks = [
        of_first,
        peak_memory(cluster.node(1).id()),
        peak_memory(cluster.node(2).id()),
        peak_memory(subscriber.id()),
    ];
    println!(
        "memory: {} MiB with a fifth; peaks of the nodes {:?} MiB",
        with_fifth >> 20,
        peaks.map(|of| of >> 20)
    );

    let begun = Instant::now();
    for at in [1, 2] {
        let is_freed =
            |[state, log]: &[u64; 2]| *state <= full / 4 + (4 << 20) && *log <= KEPT_LOGS;
        let probe = async || Some(stores(&cluster, at)).filter(is_freed);
        let [state, log] = eventually(FREED_WITHIN, "the disk is given back", probe).await;
        println!(
            "node {at} after {:.1?}: state {} MiB, log {} MiB",
            begun.elapsed(),
            state >> 20,
            log >> 20
        );
    }
    assert!(peaks.iter().all(|of| *of <= with_fifth + GROWTH));
}
