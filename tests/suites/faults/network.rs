//! Bad networks between nodes: slow, lossy, or interrupted again and again. All traffic goes
//! through relays.

use std::sync::Arc;
use std::time::Duration;

use callboard_bench::relay::{LinkConditions, RelayNetwork};
use callboard_tests::cluster::Cluster;
use callboard_tests::wait::{TIMEOUT, busy, stays};
use serde_json::json;

use crate::dose::{ROUNDS, dose};
use crate::register::KIND;
use crate::scene::{Owners, Scene, report};

async fn cluster() -> (Cluster, Arc<RelayNetwork>) {
    let relays = Arc::new(RelayNetwork::start().expect("start the relays"));
    let network = Arc::clone(&relays);
    let configs = vec![json!({"entities": [KIND]}); 3];
    let loopback = std::net::Ipv4Addr::LOCALHOST.into();
    let cluster = Cluster::with_setup(&configs, loopback, move |_, setup| {
        let relay = network.add(setup.peer()).expect("open a relay");
        setup.advertise(relay.address().ip())
    })
    .await;
    (cluster, relays)
}

/// How long each state of the network lasts.
fn span() -> Duration {
    Duration::from_millis(500) * u32::try_from(dose(ROUNDS, 10)).expect("a number of rounds")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_slow_and_lossy_network_only_delays_calls() {
    let (mut cluster, relays) = cluster().await;
    let slow = LinkConditions {
        delay: Duration::from_millis(100),
        ..LinkConditions::PERFECT
    };
    let slower = LinkConditions {
        delay: Duration::from_millis(200),
        ..LinkConditions::PERFECT
    };
    let lossy = LinkConditions {
        loss: 0.1,
        ..LinkConditions::PERFECT
    };
    for (n, (text, conditions)) in [
        ("200 ms there and back", slow),
        ("400 ms there and back", slower),
        ("10 % lost", lossy),
    ]
    .into_iter()
    .enumerate()
    {
        let scene = Scene::begin(&mut cluster, &format!("weather-{n}"), &[0, 1, 2], 100.0).await;
        relays.set_all(conditions);
        let before = scene.load.success_count();
        busy(span()).await;
        let during = scene.load.success_count() - before;
        relays.set_all(LinkConditions::PERFECT);
        let outcome = scene.end(&cluster, &[0, 1, 2]).await;
        report(
            "connections between all nodes",
            &format!("{text}, {:?}", span()),
            &format!("{during} calls answered meanwhile; {}", outcome.summary()),
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_node_gets_its_partitions_back_only_when_it_is_prompt_again() {
    let (mut cluster, relays) = cluster().await;
    cluster.node(2).terminate();
    cluster.node_mut(2).wait_exit(TIMEOUT).await;
    Owners::fetch(&cluster, 0).await;
    let ended_epochs = |cluster: &Cluster| {
        [0, 1].map(|at| cluster.node(at).log().matches("no longer owns").count())
    };
    let before = ended_epochs(&cluster);

    relays.set(
        2,
        LinkConditions::with_round_trip(Duration::from_millis(500)),
    );
    cluster.node_mut(2).restart_ready().await;
    stays(
        Duration::from_secs(12),
        "the number of ended epochs",
        before,
        async || ended_epochs(&cluster),
    )
    .await;

    relays.set(2, LinkConditions::PERFECT);
    cluster.wait_settled().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_flapping_link_breaks_no_guarantee() {
    let (mut cluster, relays) = cluster().await;
    let blocked = LinkConditions {
        blocked: true,
        ..LinkConditions::PERFECT
    };
    let scene = Scene::begin(&mut cluster, "flapping", &[0, 1], 200.0).await;
    let rounds = dose(ROUNDS, 10);
    for _ in 0..rounds {
        // Some interruptions are shorter than the leases, and some are longer.
        relays.set(2, blocked);
        busy(Duration::from_millis(rand::random_range(100..1_200))).await;
        relays.set(2, LinkConditions::PERFECT);
        busy(Duration::from_millis(rand::random_range(100..1_200))).await;
    }
    let outcome = scene.end(&cluster, &[0, 1, 2]).await;
    report(
        "the connection to one node comes and goes",
        &format!("{rounds} times 0.1 to 1.2 s"),
        &outcome.summary(),
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_crash_on_a_degraded_network_breaks_no_guarantee() {
    let (mut cluster, relays) = cluster().await;
    let scene = Scene::begin(&mut cluster, "both", &[0, 1], 100.0).await;
    relays.set_all(LinkConditions {
        delay: Duration::from_millis(25),
        loss: 0.05,
        ..LinkConditions::PERFECT
    });
    cluster.kill(2);
    busy(span()).await;
    relays.set_all(LinkConditions::PERFECT);
    cluster.node_mut(2).restart_ready().await;
    let outcome = scene.end(&cluster, &[0, 1, 2]).await;
    report(
        "two at once: a node dies, connections are bad",
        "50 ms there and back, 5 % lost",
        &outcome.summary(),
    );
}
