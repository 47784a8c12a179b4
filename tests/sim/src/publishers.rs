//! The pub/sub load of a run: publishers at all nodes, and the final wait for their events.
//!
//! *Orders* are numbered events that each consumer group must handle in sequence per key.
//! *Increments* (the topic `ones`) each add 1 to a count in the tally actor, which shows whether
//! they are applied exactly once. [`crate::event_history`] has the rules.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use callboard_util::human::rfc3339;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::app::{ACTOR_TYPE, TALLY, stored_value};
use crate::clients::{self, Clients};
use crate::cluster::SimCluster;
use crate::event_history::{GROUPS, IncrementBatch, NumberedOrder};
use crate::machine::{Host, now, wall_at};
use crate::plan::{EventLoad, Scenario};
use crate::world::World;
use crate::{Verdict, request};

const ORDER_PUBLISHERS: u64 = 4;
const INCREMENT_PUBLISHERS: u64 = 2;
/// The delays that batches of increments cycle through, in milliseconds. The longest outlasts a
/// change of the owner.
const DELAYS: [Option<u64>; 6] = [None, Some(5), None, Some(900), None, Some(8_000)];
/// The metadata that delays an event.
const DUE_AT_METADATA_KEY: &str = "ScheduledEnqueueTimeUtc";
/// How long to wait for progress. It exceeds the maximum retry backoff, which is a minute.
const STALL_TIMEOUT: Duration = Duration::from_secs(70);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time between the two checks of the counts. A failed turn is retried within it.
const RECHECK_DELAY: Duration = Duration::from_secs(2);

/// The publishers of a run. They end when their load is sent, or when the clients stop.
pub struct RunningPublishers(Vec<JoinHandle<()>>);

impl RunningPublishers {
    /// Starts the publishers once both consumer groups run, because events are kept only for the
    /// groups that exist.
    pub fn start(cluster: &mut SimCluster, load: EventLoad) -> Verdict<Self> {
        let publisher = SimPublisher {
            world: cluster.world.clone(),
            clients: cluster.clients.clone(),
            load,
        };

        let deadline = now() + STALL_TIMEOUT;
        while cluster.world.events.lock().started_groups.len() < GROUPS.len() {
            if now() >= deadline {
                return Err("a group gets no event after the start".to_owned());
            }
            let prober = publisher.clone();
            cluster
                .block_on(async move { prober.send("orders", vec![(None, json!({}))]).await })?;
        }

        let orders = (0..ORDER_PUBLISHERS)
            .map(|number| cluster.spawn(publisher.clone().publish_orders(number)));
        let increments = (0..INCREMENT_PUBLISHERS)
            .map(|number| cluster.spawn(publisher.clone().publish_increments(number)));
        Ok(Self(orders.chain(increments).collect()))
    }

    /// Waits until each group has every order, and until the actor has applied each increment
    /// exactly once.
    pub fn expect_all(self, cluster: &mut SimCluster) -> Verdict {
        let have_finished = |_: &SimCluster| self.0.iter().all(JoinHandle::is_finished);
        if !cluster.run_until(STALL_TIMEOUT, have_finished)? {
            return Err("a publisher gets no 204 after the faults".to_owned());
        }

        let world = cluster.world.clone();
        let missing = || world.events.lock().missing();
        let mut last_missing = missing();
        let mut last_progress_at = now();
        while last_missing != (0, 0) {
            cluster.run_for(POLL_INTERVAL)?;
            if missing() != last_missing {
                last_missing = missing();
                last_progress_at = now();
            } else if now() - last_progress_at >= STALL_TIMEOUT {
                let (orders, increments) = last_missing;
                return Err(format!(
                    "{orders} deliveries of orders and {increments} ones do not come"
                ));
            }
        }

        expect_counts(cluster)?;
        cluster.run_for(RECHECK_DELAY)?;
        expect_counts(cluster)?;

        let duplicates = world.events.lock().duplicates;
        if world.plan.scenario == Scenario::PlannedMoves && duplicates > 0 {
            return Err(format!(
                "{duplicates} events have come twice, although there were only planned moves"
            ));
        }
        expect_retention(cluster)
    }
}

/// Checks that the topic retains all delivered orders, or none if the retention time is short, and
/// that it has dropped none.
fn expect_retention(cluster: &mut SimCluster) -> Verdict {
    let host = cluster.running()[0];
    let deadline = now() + STALL_TIMEOUT + cluster.world.plan.clock_error();
    let published = cluster.world.events.lock().acknowledged;
    let expected = if cluster.world.plan.retention.is_some() {
        0..=0
    } else {
        published..=u64::MAX
    };

    loop {
        let response = cluster.block_on(SimCluster::operator_request(
            host,
            "GET",
            "topics?pubsub=pubsub&topic=orders",
        ))?;
        let list: Value = response.map(|response| response.json()).unwrap_or_default();
        let topic = &list["topics"][0];
        let is_expected = topic["retained"]
            .as_u64()
            .is_some_and(|retained| expected.contains(&retained));
        if is_expected && topic["events"] == topic["retained"] && topic["dropped"] == 0 {
            return Ok(());
        }

        if now() >= deadline {
            return Err(format!(
                "the topic must retain {expected:?} of {published} orders: {topic}"
            ));
        }
        cluster.run_for(POLL_INTERVAL)?;
    }
}

/// Waits until the tally actor has stored the final count of each batch of increments.
fn expect_counts(cluster: &mut SimCluster) -> Verdict {
    let host = cluster.running()[0];
    let deadline = now() + STALL_TIMEOUT;
    let requests = cluster.world.events.lock().increments.clone();

    cluster.block_on(async move {
        for (number, request) in requests.into_iter().enumerate() {
            let request_line = format!("GET /v1.0/actors/{ACTOR_TYPE}/{TALLY}/state/{number}");
            loop {
                let response = request::send(host, &request_line, None, Value::Null).await;
                let count = response.as_ref().and_then(stored_value);
                if let Some(count) = count
                    && request.is_final_count(count)?
                {
                    break;
                }
                if now() >= deadline {
                    return Err(format!(
                        "the actor has counted {count:?} of request {number}: {request:?}"
                    ));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Verdict::Ok(())
    })?
}

#[derive(Clone)]
struct SimPublisher {
    world: Arc<World>,
    clients: Arc<Clients>,
    load: EventLoad,
}

impl SimPublisher {
    /// Publishes this publisher's share of the orders, and retries each request until it succeeds.
    async fn publish_orders(self, publisher: u64) {
        let mut first = 0;
        while let Some(size) = self.next_size(
            self.load.orders / ORDER_PUBLISHERS - first,
            self.load.max_orders,
        ) {
            self.world
                .events
                .lock()
                .sent
                .insert(publisher, first + size);

            let event = |number: u64| {
                (
                    Some(NumberedOrder { publisher, number }.key()),
                    json!({ "publisher": publisher, "number": number }),
                )
            };
            let events: Vec<_> = (first..first + size).map(event).collect();

            while !self.send("orders", events.clone()).await {}
            self.world.events.lock().acknowledged += size;
            first += size;
        }
    }

    /// Publishes batches of increments, without retries. The first publisher sets no key. The
    /// others vary theirs, so the events of the actor are in many shards.
    async fn publish_increments(self, publisher: u64) {
        let mut remaining = self.load.increments / INCREMENT_PUBLISHERS;
        while let Some(size) = self.next_size(remaining, self.load.max_increments) {
            let number = {
                let mut history = self.world.events.lock();
                history.increments.push(IncrementBatch {
                    size,
                    is_acknowledged: false,
                    written: 0,
                });
                history.increments.len() - 1
            };

            let key = (publisher > 0).then(|| format!("key-{}", number % 5));
            let delay = DELAYS[number % DELAYS.len()];
            let event = (
                key,
                json!({ "actor": TALLY, "request": number, "delayMillis": delay }),
            );
            if self.send("ones", vec![event; size as usize]).await {
                self.world.events.lock().increments[number].is_acknowledged = true;
                remaining -= size;
            }
        }
    }

    /// Picks the number of events in the next request. Returns `None` when the publisher is done.
    fn next_size(&self, remaining: u64, max: u64) -> Option<u64> {
        let has_more = remaining > 0 && !self.clients.is_stopping.load(Ordering::Relaxed);
        has_more.then(|| {
            self.world
                .with_rng(|rng| rng.between(1, max.min(remaining)))
        })
    }

    /// Publishes pairs of key and data in one request, after a random delay. Returns whether the
    /// response was 204.
    async fn send(&self, topic: &str, events: Vec<(Option<String>, Value)>) -> bool {
        let world = &self.world;
        sleep(world.with_rng(|rng| rng.millis(1, 400))).await;
        let hosts: Vec<Host> = world.client_hosts.lock().iter().copied().collect();
        let Some(host) = world.with_rng(|rng| rng.pick(&hosts).copied()) else {
            return false;
        };

        let (request_line, body) = publish_request(topic, events);
        // A publisher "crashes" by dropping its request after a few milliseconds.
        let may_crash = world.is_rough() || world.plan.scenario == Scenario::EventCrashes;
        let crashes = may_crash && world.with_rng(|rng| rng.one_in(10));
        let time_limit = if crashes {
            world.with_rng(|rng| rng.millis(1, 15))
        } else {
            clients::TIMEOUT
        };

        let response = timeout(time_limit, request::send(host, &request_line, None, body)).await;
        tracing::debug!("{request_line} at {host}: {response:?}");
        let is_acknowledged = matches!(&response, Ok(Some(response)) if response.status == 204);
        if !is_acknowledged && !crashes {
            self.clients
                .failures
                .lock()
                .push(format!("{request_line} at node {host}: {response:?}"));
        }
        is_acknowledged
    }
}

/// Returns the metadata and the data of an event. Data with `delayMillis` gets `dueMillis`, which
/// the subscriber checks.
fn with_metadata(key: Option<String>, mut data: Value) -> (BTreeMap<&'static str, String>, Value) {
    let mut metadata = BTreeMap::new();
    if let Some(key) = key {
        metadata.insert("partitionKey", key);
    }
    if let Some(delay) = data["delayMillis"].as_u64() {
        let due = now() + Duration::from_millis(delay);
        metadata.insert(DUE_AT_METADATA_KEY, rfc3339(wall_at(due)));
        data["dueMillis"] = json!(due.as_millis() as u64);
    }
    (metadata, data)
}

/// Builds the request line and the body. Several events use the bulk API.
fn publish_request(topic: &str, events: Vec<(Option<String>, Value)>) -> (String, Value) {
    let events: Vec<_> = events
        .into_iter()
        .map(|(key, data)| with_metadata(key, data))
        .collect();

    if let [(metadata, data)] = events.as_slice() {
        let pairs: Vec<_> = metadata
            .iter()
            .map(|(name, value)| format!("metadata.{name}={value}"))
            .collect();
        let query = if pairs.is_empty() {
            String::new()
        } else {
            format!("?{}", pairs.join("&"))
        };
        return (
            format!("POST /v1.0/publish/pubsub/{topic}{query}"),
            data.clone(),
        );
    }

    let entries = events
        .into_iter()
        .enumerate()
        .map(|(index, (metadata, data))| {
            json!({
                "entryId": index.to_string(),
                "event": data,
                "contentType": "application/json",
                "metadata": metadata,
            })
        });
    (
        format!("POST /v1.0/publish/bulk/pubsub/{topic}"),
        entries.collect(),
    )
}
