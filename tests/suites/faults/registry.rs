//! `kill -9` of the leader of the registry's group, while instances register and others send
//! heartbeats.
//!
//! Clients repeat a request at the next node until it is answered. So each registration is
//! acknowledged in the end, and must be there. Live instances send their heartbeats in time. If a
//! new leader gives them too little time, one of them expires. Watchers must see each change of an
//! instance, including the last one. Only a watcher whose node is killed may miss changes, until it
//! has found another node.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use callboard_tests::cluster::ids;
use callboard_tests::http::{Session, TestResponse, request};
use callboard_tests::registry::{RegistryCluster, create_service, instance, path};
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::json;
use tokio::task::JoinHandle;
use tokio_tungstenite::connect_async;

use crate::dose::{ROUNDS, dose};
use crate::load::quantile;
use crate::scene::{report, slack};

/// Requests per second in the full dose.
const REGISTRATIONS: usize = 200;
const HEARTBEATS: usize = 300;
/// The shortest interval that the registry accepts. An instance expires after four of them without
/// a heartbeat.
const INTERVAL: Duration = Duration::from_secs(5);
const LIFETIME: Duration = Duration::from_secs(20);
/// For instances without heartbeats: none expires during the test.
const LONG_INTERVAL: Duration = Duration::from_secs(900);
const CALLERS: usize = 25;
const BETWEEN_CHANGES: Duration = Duration::from_millis(50);
/// A write waits up to 4 s for a leader, and then its caller tries the next node.
const ATTEMPT: Duration = Duration::from_secs(6);

#[tokio::test(flavor = "multi_thread")]
async fn when_the_leader_of_the_registry_is_killed_no_registration_is_lost_and_no_live_instance_expires()
 {
    let rounds = dose(ROUNDS, 1).div_ceil(10);
    // A small dose is a tenth of the full rates.
    let share = if slack() == 1 { 1 } else { 10 };
    let (registrations, heartbeats) = (REGISTRATIONS / share, HEARTBEATS / share);
    let mut cluster = RegistryCluster::start(3).await;
    let service = create_service(cluster.address(0), "stock").await;
    let shared = Arc::new(Shared {
        addresses: cluster.addresses(),
        service,
        ..Shared::default()
    });
    let prices = create_service(cluster.address(0), "prices").await;
    let outages = (0..cluster.len()).map(|_| AtomicUsize::default()).collect();
    let prices = Arc::new(Shared {
        addresses: cluster.addresses(),
        service: prices,
        outages,
        ..Shared::default()
    });
    let watchers = begin_watch(&prices).await;
    let changing = tokio::spawn(change(prices.clone()));
    let live = ids("live", heartbeats * INTERVAL.as_secs() as usize);
    let beating = join_all(
        live.chunks(live.len().div_ceil(CALLERS))
            .map(|ids| begin_life(&shared, ids)),
    )
    .await;
    let registering = (0..CALLERS).map(|caller| {
        let pause = Duration::from_secs_f64(CALLERS as f64 / registrations as f64);
        tokio::spawn(register(shared.clone(), caller, pause))
    });
    let registering: Vec<_> = registering.collect();

    // A leader that takes the registration for the last heartbeat would expire every live instance
    // after this time.
    busy(LIFETIME).await;
    for round in 1..=rounds {
        let leader = cluster.leader(0).await;
        prices.outages[leader].fetch_add(1, Ordering::SeqCst);
        cluster.node_mut(leader).kill();
        shared.more_heartbeats(live.len() * 2).await;
        cluster.node_mut(leader).restart_ready().await;
        prices.outages[leader].fetch_add(1, Ordering::SeqCst);
        cluster.wait_settled().await;
        println!("round {round}/{rounds}: node {leader} led the registry's group and was killed");
    }
    let (registered, mut waits) = shared.stop(registering).await;
    join_all(beating)
        .await
        .into_iter()
        .for_each(|ended| ended.expect("an instance does not panic"));

    prices.stop.store(true, Ordering::SeqCst);
    let last = changing.await.expect("the provider does not panic");
    for (seen, watching) in watchers {
        let what = "a watcher has the last change";
        eventually(TIMEOUT, what, async || {
            (seen.load(Ordering::SeqCst) == last).then_some(())
        })
        .await;
        assert!(!watching.is_finished(), "a watcher has missed a change");
        watching.abort();
    }

    for at in 0..cluster.len() {
        let listed = shared.list(at).await;
        let lost: Vec<_> = registered
            .iter()
            .chain(&live)
            .filter(|id| !listed.contains(*id))
            .collect();
        assert!(
            lost.is_empty(),
            "node {at} lacks {} instances, {:?} among them",
            lost.len(),
            lost.first()
        );
    }
    waits.sort();
    let slowest = quantile(&waits, 1.0);
    report(
        "`kill -9` of the registry's leader",
        &format!("{rounds} times, {registrations} registrations/s and {heartbeats} heartbeats/s"),
        &format!(
            "{} registrations, all there; {} live instances, none expired; of {last} changes, \
             watchers missed none while their node ran; a registration took {slowest:.2?} at \
             most",
            registered.len(),
            live.len()
        ),
    );
}

/// Changes an instance again and again. Returns how often.
async fn change(prices: Arc<Shared>) -> u64 {
    let session = Session::default();
    let mut number = 0;
    while !prices.stop.load(Ordering::SeqCst) {
        number += 1;
        let properties = json!({"properties": {"number": number.to_string()}});
        prices
            .send(
                &session,
                number as usize,
                "PUT",
                "/one/properties",
                &properties,
            )
            .await;
        busy(BETWEEN_CHANGES).await;
    }
    number
}

/// Starts a watcher at each node. Returns them with the last change that each has seen.
async fn begin_watch(prices: &Arc<Shared>) -> Vec<(Arc<AtomicU64>, JoinHandle<()>)> {
    let session = Session::default();
    prices
        .send(
            &session,
            0,
            "POST",
            "",
            &instance("one", LONG_INTERVAL.as_secs()),
        )
        .await;
    let consumer = create_service(prices.addresses[0], "web").await;
    let find = path("instances?appId=shop&serviceName=prices&version=0%2B");
    request(prices.addresses[0], "GET", &find)
        .header("x-consumerid", &consumer)
        .send()
        .await
        .expect(200);
    let watcher = |first| {
        let seen = Arc::new(AtomicU64::new(0));
        (
            seen.clone(),
            tokio::spawn(watch(prices.clone(), consumer.clone(), first, seen)),
        )
    };
    (0..prices.addresses.len()).map(watcher).collect()
}

/// Follows the instance by websocket. When its node is killed, the watcher uses the next node.
async fn watch(prices: Arc<Shared>, consumer: String, first: usize, seen: Arc<AtomicU64>) {
    for at in first.. {
        let place = at % prices.addresses.len();
        let to = prices.addresses[place];
        let url = format!(
            "ws://{to}{}",
            path(&format!("microservices/{consumer}/watcher"))
        );
        let outages = || prices.outages[place].load(Ordering::SeqCst);
        let before = outages();
        let Ok((mut frames, _)) = connect_async(url).await else {
            busy(BETWEEN_CHANGES).await;
            continue;
        };
        let mut is_first = true;
        while let Some(Ok(frame)) = frames.next().await {
            let told: serde_json::Value =
                serde_json::from_slice(&frame.into_data()).unwrap_or_default();
            let number = told["instance"]["properties"]["number"]
                .as_str()
                .and_then(|number| number.parse().ok());
            let Some(number) = number else { continue };
            let before = seen.fetch_max(number, Ordering::SeqCst);
            assert!(
                is_first || number <= before + 1,
                "change {number} came after {before}"
            );
            is_first = false;
        }
        assert!(
            before % 2 == 1 || outages() > before,
            "node {place} has ended a watch, and was not killed"
        );
    }
}

#[derive(Default)]
struct Shared {
    addresses: Vec<SocketAddr>,
    service: String,
    stop: AtomicBool,
    heartbeats: AtomicUsize,
    /// For each node, a number that rises before it is killed and when it is ready again. Odd: the
    /// node may be down.
    outages: Vec<AtomicUsize>,
}

impl Shared {
    /// Sends a request to one node after another until one of them has executed it.
    async fn send(
        &self,
        session: &Session,
        first: usize,
        verb: &str,
        rest: &str,
        body: &serde_json::Value,
    ) -> TestResponse {
        let path = path(&format!("microservices/{}/instances{rest}", self.service));
        let (begun, mut at) = (Instant::now(), first);
        loop {
            let to = self.addresses[at % self.addresses.len()];
            let problem = match session
                .send(request(to, verb, &path).json(body).timeout(ATTEMPT))
                .await
            {
                Ok(response) if response.status == 200 => return response,
                // The node has no leader, or cannot reach it.
                Ok(response) if response.status >= 500 => response.text(),
                Ok(response) => panic!("{verb} {path}: {} {}", response.status, response.text()),
                Err(error) => error.to_string(),
            };
            assert!(
                begun.elapsed() < TIMEOUT,
                "{verb} {path} is not answered: {problem}"
            );
            busy(Duration::from_millis(20)).await;
            at += 1;
        }
    }

    async fn more_heartbeats(&self, count: usize) {
        let wanted = self.heartbeats.load(Ordering::SeqCst) + count;
        let what = "the live instances go on";
        eventually(TIMEOUT * 2, what, async || {
            (self.heartbeats.load(Ordering::SeqCst) >= wanted).then_some(())
        })
        .await;
    }

    /// Returns every registered id, and how long each registration took.
    async fn stop(
        &self,
        registering: Vec<JoinHandle<Vec<(String, Duration)>>>,
    ) -> (Vec<String>, Vec<Duration>) {
        self.stop.store(true, Ordering::SeqCst);
        let ended = join_all(registering).await;
        ended
            .into_iter()
            .flat_map(|told| told.expect("a client does not panic"))
            .unzip()
    }

    /// The instances that a node lists.
    async fn list(&self, at: usize) -> BTreeSet<String> {
        let path = path(&format!(
            "microservices/{}/instances?noCache=1",
            self.service
        ));
        let listed = request(self.addresses[at], "GET", &path)
            .send()
            .await
            .expect(200)
            .json();
        let instances = listed["instances"].as_array().expect("instances").iter();
        instances
            .map(|one| one["instanceId"].as_str().expect("an id").to_owned())
            .collect()
    }
}

/// Registers instances one after another, each at the next node.
async fn register(shared: Arc<Shared>, caller: usize, pause: Duration) -> Vec<(String, Duration)> {
    let session = Session::default();
    let mut registered = Vec::new();
    busy(pause.mul_f64(rand::random())).await;
    while !shared.stop.load(Ordering::SeqCst) {
        let (id, begun) = (format!("one-{caller}-{}", registered.len()), Instant::now());
        shared
            .send(
                &session,
                registered.len(),
                "POST",
                "",
                &instance(&id, LONG_INTERVAL.as_secs()),
            )
            .await;
        registered.push((id, begun.elapsed()));
        busy(pause.saturating_sub(begun.elapsed())).await;
    }
    registered
}

/// Registers these instances, and sends a heartbeat for each in every interval.
async fn begin_life(shared: &Arc<Shared>, ids: &[String]) -> JoinHandle<()> {
    let session = Session::default();
    for id in ids {
        shared
            .send(&session, 0, "POST", "", &instance(id, INTERVAL.as_secs()))
            .await;
    }
    let (shared, ids) = (shared.clone(), ids.to_vec());
    tokio::spawn(async move {
        let pause = INTERVAL / u32::try_from(ids.len()).expect("a few instances");
        for (n, id) in ids.iter().cycle().enumerate() {
            if shared.stop.load(Ordering::SeqCst) {
                return;
            }
            let begun = Instant::now();
            // A heartbeat of an expired instance gets 400, which fails the test.
            shared
                .send(&session, n, "PUT", &format!("/{id}/heartbeat"), &json!({}))
                .await;
            shared.heartbeats.fetch_add(1, Ordering::SeqCst);
            busy(pause.saturating_sub(begun.elapsed())).await;
        }
    })
}
