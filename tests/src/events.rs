//! Numbered events for two consumer groups, and a ledger that checks what the groups get.
//!
//! A publisher numbers its events from 0 and assigns them to its keys round robin. It retries a
//! request until it gets a 204 response. An event may therefore be delivered twice, but never
//! before all earlier events of its key.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::app::{App, Reply};
use crate::cluster::Cluster;
use crate::http::{Session, TestRequest, request};
use crate::node::{Setup, document};
use crate::wait::{TIMEOUT, eventually};

/// The app id of each node of [`EventLedger::with_cluster`]. It is also the name of its group.
pub const APPS: [&str; 3] = ["billing", "billing", "audit"];
/// The topic of the numbered events, and their route.
pub const TOPIC: &str = "orders";
/// The number of keys per publisher.
const KEYS: u64 = 32;
/// How long a test waits without progress. It exceeds the maximum retry backoff of one minute.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

/// Adds a Subscription file for a topic of the component `pubsub`. Its route is `/TOPIC`.
pub fn subscribed(setup: Setup, topic: &str, metadata: Value) -> Setup {
    let spec = json!({
        "pubsubname": "pubsub",
        "topic": topic,
        "route": format!("/{topic}"),
        "metadata": metadata,
    });
    setup.resource(
        &format!("{topic}.yaml"),
        &document("Subscription", topic, spec),
    )
}

/// Builds a bulk request that publishes these events, each with its key and its data.
pub fn keyed_bulk(
    address: SocketAddr,
    topic: &str,
    events: impl IntoIterator<Item = (String, Value)>,
) -> TestRequest {
    let entries = events.into_iter().enumerate().map(|(index, (key, data))| {
        json!({
            "entryId": index.to_string(),
            "event": data,
            "contentType": "application/json",
            "metadata": {"partitionKey": key},
        })
    });
    request(
        address,
        "POST",
        &format!("/v1.0/publish/bulk/pubsub/{topic}"),
    )
    .json(&entries.collect::<Vec<_>>())
}

/// Waits until `count` has reached `target`. There is no overall timeout as long as the count keeps
/// rising.
pub async fn until_counted(description: &str, target: u64, mut count: impl AsyncFnMut() -> u64) {
    let mut last = count().await;
    while last < target {
        let description = format!("more than {last} of {target} {description}");
        last = eventually(STALL_TIMEOUT, &description, async || {
            Some(count().await).filter(|now| *now > last)
        })
        .await;
    }
}

/// Publishes numbered events, and checks that each group receives all of them in order per key.
#[derive(Default)]
pub struct EventLedger {
    counts: Mutex<EventCounts>,
    session: Session,
}

#[derive(Default)]
struct EventCounts {
    /// The number of events sent, by publisher.
    sent: BTreeMap<u64, u64>,
    /// The number of events acknowledged, by publisher.
    acknowledged: BTreeMap<u64, u64>,
    /// The number of distinct events delivered, by group, publisher and key.
    handled: BTreeMap<(&'static str, u64, u64), u64>,
    duplicates: u64,
    /// The first delivery that was out of order, or of an event that was never sent.
    violation: Option<String>,
}

impl EventCounts {
    fn on_delivery(&mut self, group: &'static str, publisher: u64, number: u64) {
        let sent = self.sent.get(&publisher).copied().unwrap_or(0);
        let handled = self
            .handled
            .entry((group, publisher, number % KEYS))
            .or_default();

        let position_in_key = number / KEYS;
        if number >= sent || position_in_key > *handled {
            let text = format!(
                "{group} got event {number} of {publisher} after {handled} of its key; {sent} \
                 are sent"
            );
            self.violation.get_or_insert(text);
        } else if position_in_key == *handled {
            *handled += 1;
        } else {
            self.duplicates += 1;
        }
    }
}

impl EventLedger {
    /// Starts three storage nodes with the apps [`APPS`]. Both groups are subscribed when this
    /// returns.
    pub async fn with_cluster() -> (Arc<Self>, Cluster) {
        let prepare = |index: usize, setup: Setup| {
            let setup = setup
                .with_app_id(APPS[index])
                .arg("--role=storage")
                .arg(format!("--node-name=app-{index}"));
            subscribed(setup, TOPIC, json!({}))
        };
        let cluster = Cluster::with_setup(
            &[json!({}), json!({}), json!({})],
            Ipv4Addr::LOCALHOST.into(),
            prepare,
        )
        .await;

        let ledger = Arc::new(Self::default());
        for (index, group) in APPS.into_iter().enumerate() {
            ledger.listen(cluster.app(index), group);
        }

        Self::until_subscribed(&cluster).await;
        (ledger, cluster)
    }

    /// Counts the events that this app gets as those of `group`.
    pub fn listen(self: &Arc<Self>, app: &App, group: &'static str) {
        let ledger = self.clone();
        app.on(&format!("/{TOPIC}"), move |call| {
            let data = call.json()["data"].take();
            if let Some(publisher) = data["publisher"].as_u64()
                && let Some(number) = data["number"].as_u64()
            {
                ledger.counts.lock().on_delivery(group, publisher, number);
            }
            async { Reply::ok() }
        });
    }

    /// Waits until each app gets an event, because events are kept only for the groups that exist.
    /// The ledger does not count these probe events.
    pub async fn until_subscribed(cluster: &Cluster) {
        eventually(TIMEOUT, "each app gets an event", async || {
            let probes = (0..KEYS).map(|key| (format!("probe-{key}"), json!({})));
            keyed_bulk(cluster.node(0).http(), TOPIC, probes)
                .send()
                .await
                .expect_empty();
            (0..cluster.len())
                .all(|index| cluster.app(index).count(&format!("/{TOPIC}")) > 0)
                .then_some(())
        })
        .await;
    }

    /// Publishes until `total` events of this publisher are acknowledged. After a failure it uses
    /// the next node.
    pub async fn publish(&self, publisher: u64, total: u64, batch: u64, nodes: &[SocketAddr]) {
        let mut nodes = nodes.iter().cycle().skip(publisher as usize).peekable();
        loop {
            let first = self
                .counts
                .lock()
                .acknowledged
                .get(&publisher)
                .copied()
                .unwrap_or(0);
            let end = total.min(first + batch);
            if first >= end {
                return;
            }

            self.counts.lock().sent.insert(publisher, end);
            let event = |number: u64| {
                (
                    format!("{publisher}-{}", number % KEYS),
                    json!({"publisher": publisher, "number": number}),
                )
            };
            eventually(STALL_TIMEOUT, "a node accepts events", async || {
                let address = **nodes.peek().expect("a node");
                let response = self
                    .session
                    .send(keyed_bulk(address, TOPIC, (first..end).map(event)))
                    .await;
                let is_accepted = response.is_ok_and(|response| response.status == 204);
                if !is_accepted {
                    nodes.next();
                }
                is_accepted.then_some(())
            })
            .await;

            self.counts.lock().acknowledged.insert(publisher, end);
        }
    }

    /// The number of acknowledged events, over all publishers.
    pub fn acknowledged(&self) -> u64 {
        self.counts.lock().acknowledged.values().sum()
    }

    /// The number of deliveries of events that their group had already received.
    pub fn duplicates(&self) -> u64 {
        self.counts.lock().duplicates
    }

    /// Returns the number of distinct events that a group has received. Panics if an event arrived
    /// out of order.
    pub fn handled(&self, group: &str) -> u64 {
        let counts = self.counts.lock();
        assert_eq!(counts.violation, None);
        counts
            .handled
            .iter()
            .filter(|((name, ..), _)| *name == group)
            .map(|(_, count)| count)
            .sum()
    }

    /// Waits until each group has all events, in the order of their keys. No publisher may be
    /// running.
    pub async fn expect_all(&self) {
        for group in APPS {
            until_counted(
                &format!("events at {group}"),
                self.acknowledged(),
                async || self.handled(group),
            )
            .await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_event_is_counted_and_one_that_overtakes_or_was_never_sent_is_found() {
        for (numbers, expected) in [
            (vec![0, 1, KEYS, 0, KEYS], (2, false)),
            (vec![0, 2 * KEYS], (0, true)),
            (vec![0, KEYS, 2 * KEYS, 3 * KEYS], (0, true)),
        ] {
            let mut counts = EventCounts {
                sent: [(7, 3 * KEYS)].into(),
                ..EventCounts::default()
            };
            numbers
                .iter()
                .for_each(|number| counts.on_delivery("audit", 7, *number));
            assert_eq!(
                (counts.duplicates, counts.violation.is_some()),
                expected,
                "{numbers:?}"
            );
        }
    }
}
