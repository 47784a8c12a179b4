//! The scenarios of the simulation, and the checks that end every run.
//!
//! The cluster forms, gets its load, and goes through one scenario. Then every node must serve
//! every actor with all acknowledged writes, every reminder must have fired, and the status must
//! report again that a node may fail. All published events must have arrived, and all workflows
//! must have ended.
//!
//! The scenarios with faulty disks are in `disks`, and those with blocked ports in `firewalls`.

mod disks;
mod firewalls;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::Value;

use self::disks::{empty_founder, failing_disk, hanging_disk, lost_end_of_log, lost_majority};
use self::firewalls::{closed_peer_port, closed_ports, network_partition};
use crate::cluster::{ProcessEnd, SimCluster, singleton_groups};
use crate::faults::{self, Fault, restart};
use crate::machine::network;
use crate::machine::{Host, now};
use crate::plan::Scenario;
use crate::publishers::RunningPublishers;
use crate::workflows::{WorkflowClients, workflow_crashes};
use crate::{Verdict, gateways, handovers, splits};

/// The time within which every actor must be served again after a fault has begun or ended.
pub const RECOVERY_TIMEOUT: Duration = seconds(10);
/// The time after which the status must reflect a fault.
const DETECTION_TIME: Duration = seconds(4);
/// The time within which replicas must reach their planned nodes.
const SETTLE_TIMEOUT: Duration = seconds(40);
/// The maximum number of nodes to probe. More probes would wait too long for each other at one
/// actor.
const MAX_PROBED: usize = 8;

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Runs the whole plan: forms the cluster, starts the load, runs the scenario and checks the
/// outcome.
pub fn run(cluster: &mut SimCluster) -> Verdict {
    let world = cluster.world.clone();
    let hosts: Vec<Host> = (0..world.plan.nodes).collect();
    form_cluster(cluster, &hosts)?;

    let publishers = world
        .plan
        .events
        .map(|load| RunningPublishers::start(cluster, load))
        .transpose()?;
    let workflows = world
        .workflows
        .clone()
        .map(|load| WorkflowClients::start(cluster, load));
    let mut clients: Vec<_> = (0..world.plan.clients)
        .map(|_| cluster.spawn(cluster.clients.clone().run()))
        .collect();
    if world.plan.has_long_turns {
        clients.extend(handovers::start_long_turns(cluster));
    }
    cluster.run_for(world.with_rng(|rng| rng.millis(200, 1_000)))?;

    let operator = world
        .plan
        .has_splits
        .then(|| cluster.spawn(splits::split_at_any_time(cluster)));
    run_scenario(cluster, hosts)?;
    // Wait for the operator, if there is one.
    cluster.block_on(futures_util::future::join_all(operator))?;
    tracing::info!("the faults are over");

    let running: Vec<_> = cluster.running().into_iter().take(MAX_PROBED).collect();
    cluster.expect_service(
        &singleton_groups(&running),
        RECOVERY_TIMEOUT,
        "after the faults",
    )?;
    cluster.clients.is_stopping.store(true, Ordering::Relaxed);
    cluster.block_on(futures_util::future::join_all(clients))?;

    if !world.plan.has_faults() {
        expect_no_failed_call(cluster)?;
    }
    expect_all_reminders(cluster)?;
    if let Some(publishers) = publishers {
        publishers.expect_all(cluster)?;
    }
    if let Some(workflows) = workflows {
        workflows.expect_all(cluster)?;
    }

    let has_lost_nodes = matches!(
        world.plan.scenario,
        Scenario::EmptyFounder | Scenario::LostMajority
    );
    if has_lost_nodes {
        Ok(())
    } else {
        settle(cluster)
    }
}

fn run_scenario(cluster: &mut SimCluster, hosts: Vec<Host>) -> Verdict {
    let world = cluster.world.clone();
    match world.plan.scenario {
        Scenario::PlannedMoves => planned_moves(cluster),
        Scenario::Storm => storm(cluster, hosts),
        Scenario::OneMayFail => one_may_fail(cluster, &hosts),
        Scenario::PartialPartition => network_partition(
            cluster,
            &hosts,
            world.with_rng(|rng| faults::partial_partition(rng, &hosts)),
        ),
        Scenario::ClosedPorts(closed) => {
            network_partition(cluster, &hosts, closed_ports(cluster, &hosts, closed))
        }
        Scenario::ClosedPeerPort => closed_peer_port(cluster, &hosts),
        Scenario::HangingDisk => hanging_disk(cluster, &hosts),
        Scenario::FailingDisk => failing_disk(cluster, &hosts),
        Scenario::LostEndOfLog => lost_end_of_log(cluster),
        Scenario::EmptyFounder => empty_founder(cluster),
        Scenario::LostMajority => lost_majority(cluster),
        Scenario::EventCrashes => event_crashes(cluster, &hosts),
        Scenario::WorkflowCrashes => {
            planned_moves(cluster).and_then(|()| workflow_crashes(cluster, &hosts))
        }
        Scenario::SplitCrashes => splits::split_crashes(cluster, &hosts),
        Scenario::SleepThroughSplits => splits::sleep_through_splits(cluster, &hosts),
        Scenario::RestartsDuringSplits => restarts_during_splits(cluster, &hosts),
        Scenario::HandoverCrashes => handovers::handover_crashes(cluster, &hosts),
        Scenario::Gateways => gateways::gateways(cluster, &hosts),
    }
}

/// Waits until every acknowledged reminder has fired all its occurrences.
fn expect_all_reminders(cluster: &mut SimCluster) -> Verdict {
    let missing =
        |cluster: &SimCluster| cluster.world.history(|history| history.missing_reminder());
    // Search the history only every 100 ms, not after each step of the simulation.
    cluster.run_until(seconds(20), |cluster| {
        now().subsec_millis().is_multiple_of(100) && missing(cluster).is_none()
    })?;
    match missing(cluster) {
        Some(violation) => Err(violation),
        None => Ok(()),
    }
}

/// Forms the cluster. Either the first node bootstraps it alone, or all bootstrap it together.
fn form_cluster(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let first_bootstraps = hosts.len() < 3
        || cluster.world.plan.scenario == Scenario::EmptyFounder
        || cluster.world.with_rng(|rng| rng.one_in(3));
    for host in 0..cluster.machines.len() {
        cluster.machines[host].flags = match host {
            0 if first_bootstraps => Vec::new(),
            _ if first_bootstraps || !hosts.contains(&host) => vec![cluster.join_flag()],
            _ => vec![
                cluster.join_flag(),
                format!("--bootstrap-expect={}", hosts.len()),
            ],
        };
    }

    for host in hosts {
        restart(cluster, *host);
    }
    settle(cluster)?;
    cluster.expect_service(
        &singleton_groups(hosts),
        RECOVERY_TIMEOUT,
        "after the start",
    )?;

    cluster.world.client_hosts.lock().extend(hosts);
    tracing::info!("the cluster is formed");
    Ok(())
}

fn tolerates_node_failure(status: &Value) -> bool {
    status["mayFail"].as_u64() > Some(0)
}

/// Waits until nothing moves, and one node may fail if the cluster is large enough.
pub fn settle(cluster: &mut SimCluster) -> Verdict {
    let running = cluster.running();
    let replicas = cluster.world.plan.replicas;

    cluster.await_status(
        running[0],
        SETTLE_TIMEOUT,
        "the cluster settles",
        |status| {
            let has_spare = status["nodes"]["storage"].as_u64() >= Some(3) && replicas >= 3;
            let up = status["nodes"]["up"].as_u64();
            let leaving = status["nodes"]["leaving"].as_u64();
            let alive = match (up, leaving) {
                (Some(up), Some(leaving)) => Some(up + leaving),
                _ => None,
            };

            status["nodes"]["down"] == 0
                && alive == Some(running.len() as u64)
                && status["moves"] == 0
                && splits::are_finished(status)
                && status["partitions"]["unowned"] == serde_json::json!([])
                && (tolerates_node_failure(status) || !has_spare)
        },
    )
}

/// A node joins, and nodes are drained and restarted, each when the status allows it. No call may
/// fail.
fn planned_moves(cluster: &mut SimCluster) -> Verdict {
    let world = cluster.world.clone();
    for _ in 0..world.with_rng(|rng| rng.between(2, 3)) {
        let running = cluster.running();
        let mut host = *world.with_rng(|rng| rng.pick(&running)).expect("a node");
        if running.len() == world.plan.nodes && world.with_rng(|rng| rng.one_in(2)) {
            // The spare machine, whose number follows those of the initial nodes, joins.
            host = world.plan.nodes;
        } else {
            let has_fourth_storage_node =
                running.len() > world.plan.nodes && !world.plan.joins_as_gateway;
            if has_fourth_storage_node && world.with_rng(|rng| rng.one_in(2)) {
                let drained = cluster.block_on(SimCluster::operator_request(
                    host,
                    "POST",
                    "drain?wait=14",
                ))?;
                tracing::info!("node {host} is drained: {drained:?}");
            }

            cluster.await_status(
                host,
                SETTLE_TIMEOUT,
                "a node may be stopped",
                tolerates_node_failure,
            )?;
            planned_stop(cluster, host)?;
            cluster.run_for(world.with_rng(faults::random_duration) / 2)?;
        }

        planned_start(cluster, host)?;
    }

    expect_no_failed_call(cluster)
}

/// Doubles the partitions three times, and each time restarts the node that has just committed a
/// split, while the child has no leader yet. No call may fail.
fn restarts_during_splits(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    for partitions in [2, 4, 8] {
        let host = splits::run_until_first_child(cluster, hosts, partitions)?;
        planned_stop(cluster, host)?;
        planned_start(cluster, host)?;
        settle(cluster)?;
    }

    expect_no_failed_call(cluster)
}

/// Takes a node away from the clients, and stops it gracefully.
fn planned_stop(cluster: &mut SimCluster, host: Host) -> Verdict {
    cluster.world.client_hosts.lock().remove(&host);
    cluster.run_for(Duration::from_millis(5))?;

    cluster.terminate(host);
    if !cluster.run_until(seconds(15), |cluster| !cluster.is_running(host))? {
        return Err(format!("node {host} does not stop"));
    }
    Ok(())
}

/// Starts a node, and gives it to the clients when it serves.
fn planned_start(cluster: &mut SimCluster, host: Host) -> Verdict {
    restart(cluster, host);
    cluster.expect_service(&[vec![host]], SETTLE_TIMEOUT, "after a planned start")?;
    cluster.world.client_hosts.lock().insert(host);
    Ok(())
}

fn expect_no_failed_call(cluster: &SimCluster) -> Verdict {
    let failed = cluster.clients.failures.lock().first().cloned();
    let failed = failed.or_else(|| {
        cluster
            .world
            .workflows
            .as_ref()?
            .failures()
            .first()
            .cloned()
    });
    if let Some(reason) = failed {
        return Err(format!(
            "a call has failed, although there were only planned moves: {reason}"
        ));
    }
    Ok(())
}

/// After planned moves, each node, each app and all nodes crash in turn, until the whole load of
/// events is published. Publishers crash all the time.
fn event_crashes(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    planned_moves(cluster)?;

    let single_crashes = hosts.iter().flat_map(|host| {
        [
            Fault::Crash(vec![*host], ProcessEnd::Kill),
            Fault::KillApp(*host),
        ]
    });
    let cluster_crashes = [ProcessEnd::Kill, ProcessEnd::PowerCut]
        .map(|ending| Fault::Crash(cluster.running(), ending));
    let crashes: Vec<_> = cluster_crashes.into_iter().chain(single_crashes).collect();

    let is_published = || {
        let history = world.events.lock();
        let published = (history.acknowledged, history.acknowledged_increments());
        world
            .plan
            .events
            .is_none_or(|load| published == (load.orders, load.increments))
    };

    let end = now() + seconds(400);
    for (count, crash) in crashes.iter().cycle().enumerate() {
        if is_published() {
            // The run proves too little unless every kind of crash has happened under load.
            return if count >= crashes.len() {
                Ok(())
            } else {
                Err(format!("the load lasted for {count} crashes"))
            };
        }
        if now() >= end {
            break;
        }

        crash.begin(cluster);
        cluster.run_for(world.with_rng(faults::random_duration))?;
        crash.end(cluster);
        cluster.expect_service(&singleton_groups(hosts), RECOVERY_TIMEOUT, "after a crash")?;
        cluster.run_for(seconds(3))?;
    }
    Err("the publishers do not get their events acknowledged".to_owned())
}

/// Faults of all kinds overlap, apps are slow, clients give up early, and a node may join.
fn storm(cluster: &mut SimCluster, mut hosts: Vec<Host>) -> Verdict {
    let world = cluster.world.clone();
    let set_rough = |is_rough| {
        world.is_rough.store(is_rough, Ordering::Relaxed);
        network::state().has_slow_apps = is_rough;
    };
    set_rough(true);

    let (end, mean_interval) =
        world.with_rng(|rng| (now() + rng.millis(6_000, 16_000), rng.between(400, 2_500)));
    let mut next_fault_at = now();
    // Keyed by end time, then by start time to keep the keys unique.
    let mut active_faults = BTreeMap::<_, Fault>::new();

    while now() < end || !active_faults.is_empty() {
        while let Some(expired) = active_faults
            .first_entry()
            .filter(|first: &_| first.key() <= &(now(), now()) || now() >= end)
        {
            expired.remove().end(cluster);
        }

        if now() >= next_fault_at && now() < end {
            next_fault_at = now() + world.with_rng(|rng| rng.millis(1, 2 * mean_interval));
            if hosts.len() == world.plan.nodes && world.with_rng(|rng| rng.one_in(12)) {
                let new_host = hosts.len();
                restart(cluster, new_host);
                world.client_hosts.lock().insert(new_host);
                hosts.push(new_host);
            } else {
                let fault =
                    world.with_rng(|rng| Fault::random(rng, &hosts, world.plan.has_bad_clocks));
                fault.begin(cluster);
                active_faults.insert(
                    (now() + world.with_rng(faults::random_duration), now()),
                    fault,
                );
            }
        }
        cluster.step()?;
    }

    set_rough(false);
    // Let the last slow handlers finish.
    cluster.run_for(seconds(1))
}

/// Whenever the status says that one node may fail, a random node is killed, and the others must
/// serve every actor.
///
/// The status is queried while a fault lasts, and right after its end, when replicas are still
/// catching up.
fn one_may_fail(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    let fault = world.with_rng(|rng| Fault::random_node_fault(rng, hosts));
    fault.begin(cluster);
    cluster.run_for(DETECTION_TIME + world.with_rng(|rng| rng.millis(0, 2_000)))?;

    let mut has_tested_node_loss = false;
    for host in hosts {
        if !has_tested_node_loss
            && !cluster.machines[*host].is_paused
            && tolerates_node_failure(&cluster.status(*host)?)
        {
            expect_survives_node_loss(cluster, hosts)?;
            has_tested_node_loss = true;
        }
    }

    fault.end(cluster);
    if !has_tested_node_loss {
        let observer = *world.with_rng(|rng| rng.pick(hosts)).expect("a node");
        cluster.await_status(
            observer,
            SETTLE_TIMEOUT,
            "one node may fail again",
            tolerates_node_failure,
        )?;
        expect_survives_node_loss(cluster, hosts)?;
    }
    Ok(())
}

/// Kills a random node, and checks that the others serve every actor.
fn expect_survives_node_loss(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let (victim, ending) = cluster.world.with_rng(|rng| {
        (
            *rng.pick(hosts).expect("a node"),
            if rng.one_in(2) {
                ProcessEnd::Kill
            } else {
                ProcessEnd::PowerCut
            },
        )
    });

    let was_running = cluster.is_running(victim);
    cluster.end(victim, ending);
    let others = cluster
        .running()
        .into_iter()
        .filter(|host| !cluster.machines[*host].is_paused)
        .collect();
    let when = format!("without node {victim}, although the status said that one may fail");
    cluster.expect_service(&[others], RECOVERY_TIMEOUT + DETECTION_TIME, &when)?;

    if was_running {
        restart(cluster, victim);
    }
    Ok(())
}
