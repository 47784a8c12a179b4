//! A node needs no more memory for a million delayed or kept events than for a part of them.

use std::ops::Range;
use std::sync::Arc;

use callboard_tests::app::App;
use callboard_tests::events::until_counted;
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::process::{peak_memory, reset_peak_memory};
use callboard_tests::wait::{TIMEOUT, eventually};
use chrono::{SecondsFormat, TimeDelta, Utc};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{BATCH, BacklogReadings, GROWTH, with_large_limits};

const MILLION: usize = 1_000_000;
/// These fill the buffers and caches of the store. The payloads of the others have more than twice
/// [`GROWTH`].
const WARM_UP: usize = 400_000;
const EVENT_BYTES: usize = 512;
/// Shorter than the time for which [`until_counted`] waits without progress.
const DELAY: TimeDelta = TimeDelta::seconds(75);

/// A node whose app reads the topic `readings`.
struct ReadingNode {
    node: Node,
    app: App,
    readings: Arc<Mutex<BacklogReadings>>,
}

impl ReadingNode {
    async fn start(events: usize) -> Self {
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
        let setup = with_large_limits(Setup::new("reader").app(&app), "24h");
        let node = setup
            .resource("readings.yaml", &document("Subscription", "readings", spec))
            .ready()
            .await;
        Self {
            node,
            app,
            readings,
        }
    }

    async fn publish(&self, numbers: Range<usize>, delay: Option<TimeDelta>) {
        let mut path = "/v1.0/publish/bulk/pubsub/readings?metadata.rawPayload=true".to_owned();
        if let Some(delay) = delay {
            path += "&metadata.ScheduledEnqueueTimeUtc=";
            path += &(Utc::now() + delay).to_rfc3339_opts(SecondsFormat::Secs, true);
        }
        let entry = |number: usize| {
            let event = format!("{number:016x}").repeat(EVENT_BYTES / 16);
            json!({"entryId": number.to_string(), "contentType": "text/plain", "event": event})
        };
        for first in numbers.step_by(BATCH) {
            let entries: Value = (first..first + BATCH).map(entry).collect();
            self.node
                .post(&path)
                .json(&entries)
                .send()
                .await
                .expect_empty();
            self.app.forget_calls();
        }
    }

    async fn until_read(&self, events: usize) {
        until_counted("events", events as u64, async || {
            self.app.forget_calls();
            self.readings.lock().count
        })
        .await;
    }

    /// Delivers the first events, and returns the most memory that the node has needed for them.
    async fn warm_up(&self) -> u64 {
        self.publish(0..WARM_UP, None).await;
        self.until_read(WARM_UP).await;
        let warm = peak_memory(self.node.id());
        reset_peak_memory(self.node.id());
        warm
    }

    async fn topic(&self) -> Value {
        self.node
            .get("/cluster/v1/topics?topic=readings")
            .send()
            .await
            .expect(200)
            .json()["topics"][0]
            .take()
    }

    fn expect_flat(&self, phase: &str, warm: u64) {
        let most = peak_memory(self.node.id());
        println!(
            "{phase}: {} MiB, and {} MiB in the warm-up",
            most >> 20,
            warm >> 20
        );
        assert!(most <= warm + GROWTH, "{phase}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make soak"]
async fn a_million_delayed_events_take_no_memory_while_they_wait_or_are_released() {
    let due = WARM_UP + MILLION;
    let mut reader = ReadingNode::start(due + MILLION).await;
    let warm = reader.warm_up().await;
    // These wait to the end, however slow the machine is.
    reader
        .publish(due..due + MILLION, Some(TimeDelta::days(1)))
        .await;
    reader.publish(WARM_UP..due, Some(DELAY)).await;
    reader.expect_flat("delayed events wait", warm);
    reader.node.kill();
    reader.node.restart_ready().await;
    reader.until_read(due).await;
    reader.expect_flat("a million are released after a restart", warm);
    assert_eq!(reader.topic().await["delayed"], MILLION);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make soak"]
async fn a_million_delivered_events_are_kept_and_take_no_memory() {
    let reader = ReadingNode::start(MILLION).await;
    let warm = reader.warm_up().await;
    reader.publish(WARM_UP..MILLION, None).await;
    reader.until_read(MILLION).await;
    let is_done =
        async || Some(reader.topic().await).filter(|topic| topic["groups"][0]["lag"] == 0);
    assert_eq!(
        eventually(TIMEOUT, "all events are acknowledged", is_done).await["events"],
        MILLION
    );
    reader.expect_flat("a million are kept", warm);
}
