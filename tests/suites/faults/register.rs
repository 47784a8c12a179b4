//! An actor that exposes overlapping turns. It swaps a value as the SDKs do, and the test
//! records its turns.
//!
//! Like the state managers of the SDKs, an instance reads the value once and remembers it until its
//! `DELETE`. If an instance stayed active while another one runs turns, it would respond with an
//! old value, and the responses would contradict each other ([`history`](crate::history)). Each app
//! has its own instances. The test records for each turn when it began, when its write was
//! acknowledged, and when it was answered.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use callboard_tests::app::{App, Call, Reply};
use callboard_tests::cluster::Cluster;
use callboard_tests::http::request;
use callboard_tests::wait::busy;
use parking_lot::Mutex;
use serde_json::json;

pub const KIND: &str = "register";
const KEY: &str = "value";
/// A caller that gets no response for this long gives up.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
/// A turn waits up to this long between its read and its write, so that two turns at the same time
/// would overlap.
const MAX_THINK_TIME: Duration = Duration::from_millis(4);

/// One turn in one app.
#[derive(Debug, Clone)]
pub struct Turn {
    pub actor: String,
    pub app: usize,
    pub begun: Instant,
    /// The value that it read, and the value that it wrote.
    former: Option<u64>,
    value: u64,
    /// When its write was answered with 204.
    pub acknowledged: Option<Instant>,
}

/// All turns of all apps, on one clock.
#[derive(Clone, Default)]
pub struct Turns(Arc<Mutex<Vec<Turn>>>);

impl Turns {
    /// Installs the actor in every app of the cluster, and in those that join later.
    pub fn install(cluster: &mut Cluster) -> Self {
        let turns = Self::default();
        let recorder = turns.clone();
        cluster.install_actors(move |app_index, app, sidecar| {
            recorder.install_in_app(app_index, app, sidecar)
        });
        turns
    }

    /// Installs the actor in one app, which has no instances yet.
    pub fn install_in_app(&self, app_index: usize, app: &App, sidecar: SocketAddr) {
        let (turns, instances) = (self.clone(), Instances::default());
        app.on(&format!("/actors/{KIND}/"), move |call| {
            let (turns, instances) = (turns.clone(), instances.clone());
            async move {
                turns
                    .handle_call(app_index, sidecar, &instances, call)
                    .await
            }
        });
    }

    /// Handles a request to the actor. `DELETE` drops the instance, and `swap` runs a recorded
    /// turn.
    async fn handle_call(
        &self,
        app: usize,
        sidecar: SocketAddr,
        instances: &Instances,
        call: Call,
    ) -> Reply {
        let path = call.path[format!("/actors/{KIND}/").len()..].to_owned();
        let (actor, rest) = path.split_once('/').unwrap_or((&path, ""));
        if call.method == "DELETE" {
            instances.0.lock().remove(actor);
            return Reply::ok();
        }
        if rest != "method/swap" {
            return Reply::ok();
        }

        let value = call.json().as_u64().expect("a number");
        let instance = instances
            .0
            .lock()
            .entry(actor.to_owned())
            .or_default()
            .clone();

        let turn_index = {
            let (actor, begun) = (actor.to_owned(), call.started_at);
            let mut turns = self.0.lock();
            turns.push(Turn {
                actor,
                app,
                begun,
                former: None,
                value,
                acknowledged: None,
            });
            turns.len() - 1
        };

        let swapped = async {
            let former = cached_value(sidecar, &instance, actor).await?;
            self.0.lock()[turn_index].former = Some(former);
            busy(MAX_THINK_TIME.mul_f64(rand::random())).await;
            write(sidecar, &instance, actor, value).await?;
            self.0.lock()[turn_index].acknowledged = Some(Instant::now());
            Ok::<_, String>(former)
        };
        match swapped.await {
            Ok(former) => Reply::ok().json(&former),
            Err(reason) => Reply::status(500).body(reason),
        }
    }

    /// Describes the turns of one actor that ran at the same time, in any apps, and whose writes
    /// were acknowledged.
    ///
    /// A write may be acknowledged long after it took effect, if its node could not reach the
    /// others meanwhile. If another turn begins in this time and has read that write, it came later
    /// and does not overlap.
    pub fn overlaps(&self) -> Vec<String> {
        let mut by_actor: BTreeMap<String, Vec<Turn>> = BTreeMap::new();
        for turn in self.0.lock().iter() {
            by_actor
                .entry(turn.actor.clone())
                .or_default()
                .push(turn.clone());
        }

        let mut overlaps = Vec::new();
        for turns in by_actor.values_mut() {
            let predecessors: BTreeMap<u64, u64> = turns
                .iter()
                .filter_map(|turn| Some((turn.value, turn.former?)))
                .collect();

            turns.retain(|turn| turn.acknowledged.is_some());
            turns.sort_by_key(|turn| turn.begun);
            for (index, earlier) in turns.iter().enumerate() {
                let until = earlier
                    .acknowledged
                    .expect("only acknowledged turns are left");
                let concurrent = turns[index + 1..]
                    .iter()
                    .take_while(|later| later.begun < until)
                    .filter(|later| !has_seen(&predecessors, later.former, earlier.value));

                overlaps.extend(concurrent.map(|later| {
                    let overlap = until - later.begun;
                    let Turn { actor, app, .. } = later;
                    format!(
                        "{actor}: a turn of app {app} began {overlap:?} before that of app {} \
                         wrote",
                        earlier.app
                    )
                }));
            }
        }
        overlaps
    }
}

/// Whether a turn that read `found` came after the turn that wrote `value`. The turns in between
/// form a chain.
fn has_seen(predecessors: &BTreeMap<u64, u64>, mut found: Option<u64>, value: u64) -> bool {
    for _ in 0..=predecessors.len() {
        match found {
            Some(found) if found == value => return true,
            Some(earlier) => found = predecessors.get(&earlier).copied(),
            None => return false,
        }
    }
    false
}

/// The values that the active instances of one app remember.
#[derive(Clone, Default)]
struct Instances(Arc<Mutex<BTreeMap<String, Instance>>>);

/// The value that one instance remembers. A handler keeps the instance on which it was called, even
/// if that instance has ended.
type Instance = Arc<Mutex<Option<u64>>>;

/// Returns the remembered value. A new instance reads it from the store.
async fn cached_value(
    sidecar: SocketAddr,
    instance: &Instance,
    actor: &str,
) -> Result<u64, String> {
    let remembered = *instance.lock();
    if let Some(value) = remembered {
        return Ok(value);
    }

    let path = format!("/v1.0/actors/{KIND}/{actor}/state/{KEY}");
    let read = request(sidecar, "GET", &path)
        .try_send()
        .await
        .map_err(|error| format!("read: {error}"))?;
    let value = match read.status {
        200 => read.json().as_u64().expect("a number"),
        204 => 0,
        other => return Err(format!("read: {other} {}", read.text())),
    };

    *instance.lock() = Some(value);
    Ok(value)
}

async fn write(
    sidecar: SocketAddr,
    instance: &Instance,
    actor: &str,
    value: u64,
) -> Result<(), String> {
    let operations = json!([{"operation": "upsert", "request": {"key": KEY, "value": value}}]);
    let written = request(
        sidecar,
        "PUT",
        &format!("/v1.0/actors/{KIND}/{actor}/state"),
    )
    .json(&operations)
    .try_send()
    .await;
    let written = written.map_err(|error| format!("write: {error}"))?;
    if written.status != 204 {
        return Err(format!("write: {} {}", written.status, written.text()));
    }

    *instance.lock() = Some(value);
    Ok(())
}

/// Reads the value of an actor through a node, without a turn.
pub async fn read(
    session: &callboard_tests::http::Session,
    endpoint: SocketAddr,
    actor: &str,
) -> Option<u64> {
    let path = format!("/v1.0/actors/{KIND}/{actor}/state/{KEY}");
    let response = session
        .send(request(endpoint, "GET", &path).timeout(ATTEMPT_TIMEOUT))
        .await
        .ok()?;

    match response.status {
        200 => response.json().as_u64(),
        204 => Some(0),
        // The app of this node does not host the type, so the test reads as an operator.
        403 => {
            let path = format!("/cluster/v1/state?type={KIND}&id={actor}&key={KEY}");
            let response = session
                .send(request(endpoint, "GET", &path).timeout(ATTEMPT_TIMEOUT))
                .await
                .ok()?;
            if response.status == 404 {
                Some(0)
            } else {
                response.json()["value"].as_u64()
            }
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_turn_is_compared_with_all_turns_that_begin_before_its_acknowledgement() {
        let start = Instant::now();
        // Each app runs one turn, and writes its own number.
        let turn = |app: usize, former: u64, millis: std::ops::Range<u64>| Turn {
            actor: "felix".to_owned(),
            app,
            begun: start + Duration::from_millis(millis.start),
            former: Some(former),
            value: app as u64,
            acknowledged: Some(start + Duration::from_millis(millis.end)),
        };
        let overlaps_with = |third: Turn| {
            let turns = vec![turn(1, 0, 0..100), turn(2, 1, 10..20), third];
            Turns(Arc::new(Mutex::new(turns))).overlaps()
        };

        assert!(overlaps_with(turn(3, 2, 30..40)).is_empty());
        assert_eq!(
            overlaps_with(turn(3, 0, 30..40)),
            ["felix: a turn of app 3 began 70ms before that of app 1 wrote"]
        );
    }
}
