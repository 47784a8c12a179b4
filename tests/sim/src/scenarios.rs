//! What happens in a run. The cluster forms, gets its load, and goes through one scenario. Then
//! every node must serve every actor with all acknowledged writes, every reminder must have fired,
//! and the status must allow a failure again. If the run has publishers, all their events must have
//! come. If it has workflows, all must have ended.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use callboard_storage::{DiskFault, StateTable, keyspace};
use serde_json::Value;

use crate::cluster::{Ending, SimCluster, each_of};
use crate::faults::{self, Fault, restart};
use crate::machine::network::{self, Firewall};
use crate::machine::{Host, disk, now};
use crate::plan::Scenario;
use crate::publishers::RunningPublishers;
use crate::workflows::{WorkflowClients, workflow_crashes};
use crate::{Verdict, gateways, handovers, splits};

/// After a fault has begun or ended, every actor is served again within this time.
pub const SERVED_WITHIN: Duration = seconds(10);
/// The status knows of a fault after this time.
const NOTICED_WITHIN: Duration = seconds(4);
/// Replicas are where they belong within this time.
const SETTLES_WITHIN: Duration = seconds(40);
/// The probes of more nodes would wait too long for each other at one actor.
const MOST_PROBED: usize = 8;

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

pub fn run(cluster: &mut SimCluster) -> Verdict {
    let world = cluster.world.clone();
    let hosts: Vec<Host> = (0..world.plan.nodes).collect();
    form(cluster, &hosts)?;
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
    cluster.pass(world.dice(|dice| dice.millis(200, 1_000)))?;
    let operator = world
        .plan
        .has_splits
        .then(|| cluster.spawn(splits::split_at_any_time(cluster)));
    match world.plan.scenario {
        Scenario::PlannedMoves => planned_moves(cluster),
        Scenario::Storm => storm(cluster, hosts),
        Scenario::OneMayFail => one_may_fail(cluster, &hosts),
        Scenario::PartialPartition => partition(
            cluster,
            &hosts,
            world.dice(|dice| faults::partial_partition(dice, &hosts)),
        ),
        Scenario::ClosedPorts(closed) => {
            partition(cluster, &hosts, closed_ports(cluster, &hosts, closed))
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
        Scenario::HandoverCrashes => handovers::handover_crashes(cluster, &hosts),
        Scenario::Gateways => gateways::gateways(cluster, &hosts),
    }?;
    cluster.complete(futures_util::future::join_all(operator))?;
    tracing::info!("the faults are over");
    let running: Vec<_> = cluster.running().into_iter().take(MOST_PROBED).collect();
    cluster.expect_service(&each_of(&running), SERVED_WITHIN, "after the faults")?;
    cluster.clients.stops.store(true, Ordering::Relaxed);
    cluster.complete(futures_util::future::join_all(clients))?;
    if !world.plan.has_faults() {
        expect_no_failed_call(cluster)?;
    }
    let missing =
        |cluster: &SimCluster| cluster.world.history(|history| history.missing_reminder());
    cluster.pass_until(seconds(20), |cluster| {
        now().subsec_millis().is_multiple_of(100) && missing(cluster).is_none()
    })?;
    missing(cluster).map_or(Ok(()), Err)?;
    publishers.map_or(Ok(()), |publishers| publishers.expect_all(cluster))?;
    workflows.map_or(Ok(()), |workflows| workflows.expect_all(cluster))?;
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

/// The first node founds the cluster, or all start together.
fn form(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let has_founder = hosts.len() < 3
        || cluster.world.plan.scenario == Scenario::EmptyFounder
        || cluster.world.dice(|dice| dice.one_in(3));
    for host in 0..cluster.machines.len() {
        cluster.machines[host].flags = match host {
            0 if has_founder => Vec::new(),
            _ if has_founder || !hosts.contains(&host) => vec![cluster.join_flag()],
            _ => vec![
                cluster.join_flag(),
                format!("--bootstrap-expect={}", hosts.len()),
            ],
        };
    }
    hosts.iter().for_each(|host| restart(cluster, *host));
    settle(cluster)?;
    cluster.expect_service(&each_of(hosts), SERVED_WITHIN, "after the start")?;
    cluster.world.entrances.lock().extend(hosts);
    tracing::info!("the cluster is formed");
    Ok(())
}

fn may_fail(status: &Value) -> bool {
    status["mayFail"].as_u64() > Some(0)
}

/// Waits until nothing moves, and one node may fail if the cluster is large enough.
pub fn settle(cluster: &mut SimCluster) -> Verdict {
    let (running, replicas) = (cluster.running(), cluster.world.plan.replicas);
    cluster.await_status(
        running[0],
        SETTLES_WITHIN,
        "the cluster settles",
        |status| {
            let has_spare = status["nodes"]["storage"].as_u64() >= Some(3) && replicas >= 3;
            status["nodes"]["down"] == 0
                && status["nodes"]["up"]
                    .as_u64()
                    .zip(status["nodes"]["leaving"].as_u64())
                    .map(|(up, leaving)| up + leaving)
                    == Some(running.len() as u64)
                && status["moves"] == 0
                && splits::have_ended(status)
                && status["partitions"]["unowned"] == serde_json::json!([])
                && (may_fail(status) || !has_spare)
        },
    )
}

/// A node joins, and nodes are drained and restarted, each when the status allows it. No call may
/// fail.
fn planned_moves(cluster: &mut SimCluster) -> Verdict {
    let world = cluster.world.clone();
    for _ in 0..world.dice(|dice| dice.between(2, 3)) {
        let running = cluster.running();
        let mut host = *world.dice(|dice| dice.pick(&running)).expect("a node");
        if running.len() == world.plan.nodes && world.dice(|dice| dice.one_in(2)) {
            host = world.plan.nodes;
        } else {
            let has_fourth = running.len() > world.plan.nodes && !world.plan.joins_as_gateway;
            if has_fourth && world.dice(|dice| dice.one_in(2)) {
                let drained =
                    cluster.complete(SimCluster::operator(host, "POST", "drain?wait=14"))?;
                tracing::info!("node {host} is drained: {drained:?}");
            }
            cluster.await_status(host, SETTLES_WITHIN, "a node may be stopped", may_fail)?;
            world.entrances.lock().remove(&host);
            cluster.pass(Duration::from_millis(5))?;
            cluster.terminate(host);
            if !cluster.pass_until(seconds(15), |cluster| !cluster.is_running(host))? {
                return Err(format!("node {host} does not stop"));
            }
            cluster.pass(world.dice(faults::duration) / 2)?;
        }
        restart(cluster, host);
        cluster.expect_service(&[vec![host]], SETTLES_WITHIN, "after a planned start")?;
        world.entrances.lock().insert(host);
    }
    expect_no_failed_call(cluster)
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
    failed.map_or(Ok(()), |why| {
        Err(format!(
            "a call has failed, although there were only planned moves: {why}"
        ))
    })
}

/// After planned moves, each node, each app and all nodes crash in turn, until the whole load of
/// events is published. Publishers crash all the time.
fn event_crashes(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    planned_moves(cluster)?;
    let of_one = hosts.iter().flat_map(|host| {
        [
            Fault::Ends(vec![*host], Ending::Kill),
            Fault::AppDies(*host),
        ]
    });
    let of_all =
        [Ending::Kill, Ending::PowerCut].map(|ending| Fault::Ends(cluster.running(), ending));
    let crashes: Vec<_> = of_all.into_iter().chain(of_one).collect();
    let is_published = || {
        let history = world.events.lock();
        let published = (history.acknowledged, history.acknowledged_ones());
        world
            .plan
            .events
            .is_none_or(|load| published == (load.orders, load.ones))
    };
    let end = now() + seconds(400);
    for (count, crash) in crashes.iter().cycle().enumerate() {
        if is_published() {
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
        cluster.pass(world.dice(faults::duration))?;
        crash.end(cluster);
        cluster.expect_service(&each_of(hosts), SERVED_WITHIN, "after a crash")?;
        cluster.pass(seconds(3))?;
    }
    Err("the publishers do not get their events acknowledged".to_owned())
}

/// Faults of all kinds overlap, apps are slow, clients leave, and a node may join.
fn storm(cluster: &mut SimCluster, mut hosts: Vec<Host>) -> Verdict {
    let world = cluster.world.clone();
    let set_rough = |is_rough| {
        world.is_rough.store(is_rough, Ordering::Relaxed);
        network::state().has_slow_apps = is_rough;
    };
    set_rough(true);
    let (end, mean_pause) =
        world.dice(|dice| (now() + dice.millis(6_000, 16_000), dice.between(400, 2_500)));
    let (mut next, mut ends) = (now(), BTreeMap::<_, Fault>::new());
    while now() < end || !ends.is_empty() {
        while let Some(over) = ends
            .first_entry()
            .filter(|first: &_| first.key() <= &(now(), now()) || now() >= end)
        {
            over.remove().end(cluster);
        }
        if now() >= next && now() < end {
            next = now() + world.dice(|dice| dice.millis(1, 2 * mean_pause));
            if hosts.len() == world.plan.nodes && world.dice(|dice| dice.one_in(12)) {
                restart(cluster, hosts.len());
                world.entrances.lock().insert(hosts.len());
                hosts.push(hosts.len());
            } else {
                let fault = world.dice(|dice| Fault::any(dice, &hosts, world.plan.has_bad_clocks));
                fault.begin(cluster);
                ends.insert((now() + world.dice(faults::duration), now()), fault);
            }
        }
        cluster.step()?;
    }
    set_rough(false);
    // The last slow handlers end.
    cluster.pass(seconds(1))
}

/// Whenever the status says that one node may fail, any node is killed, and the others must serve
/// every actor.
///
/// The status is asked while a fault lasts, and right after its end, when copies still catch up.
fn one_may_fail(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    let fault = world.dice(|dice| Fault::of_node(dice, hosts));
    fault.begin(cluster);
    cluster.pass(NOTICED_WITHIN + world.dice(|dice| dice.millis(0, 2_000)))?;
    let mut is_proven = false;
    for host in hosts {
        if !is_proven && !cluster.machines[*host].is_paused && may_fail(&cluster.status(*host)?) {
            prove_spare(cluster, hosts)?;
            is_proven = true;
        }
    }
    fault.end(cluster);
    if !is_proven {
        let asked = *world.dice(|dice| dice.pick(hosts)).expect("a node");
        cluster.await_status(asked, SETTLES_WITHIN, "one node may fail again", may_fail)?;
        prove_spare(cluster, hosts)?;
    }
    Ok(())
}

fn prove_spare(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let (victim, ending) = cluster.world.dice(|dice| {
        (
            *dice.pick(hosts).expect("a node"),
            if dice.one_in(2) {
                Ending::Kill
            } else {
                Ending::PowerCut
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
    cluster.expect_service(&[others], SERVED_WITHIN + NOTICED_WITHIN, &when)?;
    if was_running {
        restart(cluster, victim);
    }
    Ok(())
}

/// The owner of a partition accepts no connections. Its own connections work.
fn closed_peer_port(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let listed = cluster
        .complete(SimCluster::operator(0, "GET", "partitions"))?
        .map(|answer| answer.json());
    let owner = listed.unwrap_or_default()["partitions"][0]["owner"]["name"].clone();
    let closed = hosts
        .iter()
        .find(|host| owner == format!("node-{host}"))
        .unwrap_or(&hosts[0]);
    let tcp = faults::pairs(hosts)
        .filter(|(_, to)| to == closed)
        .collect();
    let rejects = cluster.world.dice(|dice| dice.one_in(3));
    partition(
        cluster,
        hosts,
        Firewall {
            tcp,
            rejects,
            ..Firewall::default()
        },
    )
}

fn closed_ports(cluster: &SimCluster, hosts: &[Host], closed: u16) -> Firewall {
    let closed_by = |bits: u16| {
        faults::pairs(hosts)
            .enumerate()
            .filter(move |(at, _)| bits >> at & 1 == 1)
    };
    let [tcp, udp] =
        [closed, closed >> 6].map(|bits| closed_by(bits).map(|(_, pair)| pair).collect());
    Firewall {
        tcp,
        udp,
        rejects: cluster.world.dice(|dice| dice.one_in(3)),
        keeps_open: false,
    }
}

/// While the firewall stands, all nodes of a connected majority serve. Two nodes are connected if
/// one can open a connection to the other, or if both are connected with a third. The status names
/// what is closed.
fn partition(cluster: &mut SimCluster, hosts: &[Host], firewall: Firewall) -> Verdict {
    let is_linked =
        |a: Host, b: Host| !firewall.tcp.contains(&(a, b)) || !firewall.tcp.contains(&(b, a));
    let connected_with = |first: &Host| {
        let mut found = vec![*first];
        while let Some(next) = hosts
            .iter()
            .find(|a| !found.contains(a) && found.iter().any(|b| is_linked(**a, *b)))
        {
            found.push(*next);
        }
        found
    };
    let served = hosts
        .iter()
        .map(connected_with)
        .find(|found| found.len() > hosts.len() / 2)
        .unwrap_or_default();

    let fault = Fault::Firewall(firewall.clone());
    fault.begin(cluster);
    // Calls that succeed before the nodes have noticed the fault would prove nothing.
    let noticed = seconds(6);
    cluster.pass(noticed)?;
    cluster.expect_service(
        &each_of(&served),
        SERVED_WITHIN - noticed,
        &format!("behind {firewall:?}"),
    )?;
    if let Some(host) = served.first() {
        let status = cluster.status(*host)?;
        let notes = status["problems"].to_string();
        let is_named = |(from, to): (Host, Host)| {
            notes.contains(&format!("node-{from} cannot connect to node-{to}"))
        };
        let is_wrong =
            faults::pairs(hosts).any(|way| is_named(way) && !firewall.tcp.contains(&way));
        let is_silent = served.len() == hosts.len()
            && match firewall.tcp.is_empty() {
                true => !firewall.udp.is_empty() && !notes.contains("UDP"),
                false => !firewall.keeps_open && !faults::pairs(hosts).any(is_named),
            };
        if status["partitions"]["withoutQuorum"] != serde_json::json!([]) || is_wrong || is_silent {
            return Err(format!("behind {firewall:?}, node {host} says {status}"));
        }
    }
    fault.end(cluster);
    Ok(())
}

/// The sync of one node never returns. The others serve, and the status does not count its copies.
fn hanging_disk(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let host = *cluster.world.dice(|dice| dice.pick(hosts)).expect("a node");
    let fault = Fault::SlowDisk(host, Duration::MAX);
    fault.begin(cluster);
    cluster.pass(NOTICED_WITHIN)?;
    cluster.expect_service(&each_of(hosts), SERVED_WITHIN, "while one disk hangs")?;
    for asked in hosts {
        let status = cluster.status(*asked)?;
        if status["mayFail"] != 0
            || !status["problems"]
                .to_string()
                .contains(&format!("the disk of node-{host} hangs"))
        {
            return Err(format!(
                "the disk of node {host} hangs, and node {asked} says {status}"
            ));
        }
        let ready = cluster.complete(SimCluster::operator(*asked, "GET", "ready"))?;
        if ready.as_ref().map(|ready| ready.status) != Some(if *asked == host { 503 } else { 204 })
        {
            return Err(format!(
                "the disk of node {host} hangs, and the probe of node {asked} answers {ready:?}"
            ));
        }
    }
    fault.end(cluster);
    Ok(())
}

/// The disk of one node fails. Calls may fail meanwhile, and the node may end, but no acknowledged
/// write is lost.
///
/// After I/O errors, an operator repairs the disk and restarts the node. A node with corrupt data
/// must replace it by itself.
fn failing_disk(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    let host = *world.dice(|dice| dice.pick(hosts)).expect("a node");
    let all_rows = keyspace::prefix_range(1).start..keyspace::prefix_range(u64::MAX).end;
    let faults = [
        DiskFault::ReadsFail,
        DiskFault::FlushesFail,
        DiskFault::CorruptRows(StateTable::State, all_rows.clone()),
        DiskFault::CorruptRows(StateTable::Reminder, all_rows),
        DiskFault::CorruptLog,
    ];
    let fault = world
        .dice(|dice| dice.pick(&faults))
        .expect("a fault")
        .clone();

    tracing::info!("the disk of node {host} fails: {fault:?}");
    cluster.machines[host].may_refuse = true;
    let failing = disk::with(host, |disk| disk.stores.clone());
    failing.set_fault(Some(fault.clone()));
    if world.dice(|dice| dice.one_in(3)) {
        // The start meets the fault, too.
        cluster.end(host, Ending::Kill);
        restart(cluster, host);
    }
    cluster.pass(world.dice(|dice| dice.millis(2_000, 8_000)))?;

    if matches!(fault, DiskFault::ReadsFail | DiskFault::FlushesFail) {
        cluster.end(host, Ending::Kill);
        failing.set_fault(None);
        restart(cluster, host);
    } else {
        let has_new_stores =
            |_: &SimCluster| disk::with(host, |disk| disk.stores.fault().is_none());
        if !cluster.pass_until(SETTLES_WITHIN, has_new_stores)? {
            return Err(format!("node {host} keeps its corrupt data: {fault:?}"));
        }
    }

    cluster.machines[host].may_refuse = false;
    settle(cluster)
}

/// A and C acknowledge writes without B. C loses them with the end of its log, and starts with B
/// before A.
fn lost_end_of_log(cluster: &mut SimCluster) -> Verdict {
    let world = cluster.world.clone();
    let first = world.dice(|dice| dice.below(3)) as Host;
    let [a, b, c] = [0, 1, 2].map(|next| (first + next) % 3);
    cluster.end(b, Ending::Kill);
    if world.dice(|dice| dice.one_in(2)) {
        cluster.expect_service(&each_of(&[a, c]), SERVED_WITHIN, "without one node")?;
    }
    let point = disk::with(c, |disk| disk.stores.checkpoint());
    cluster.expect_service(&each_of(&[a, c]), SERVED_WITHIN, "without one node")?;
    cluster.pass(world.dice(|dice| dice.millis(0, 500)))?;
    [a, c]
        .into_iter()
        .for_each(|host| cluster.end(host, Ending::Kill));
    disk::with(c, |disk| disk.stores.lose_log_since(&point));
    cluster.machines[c].may_reset = true;
    [b, c].into_iter().for_each(|host| restart(cluster, host));
    cluster.pass(world.dice(|dice| dice.millis(4_000, 8_000)))?;
    restart(cluster, a);
    Ok(())
}

/// The node that founded the cluster starts with an empty disk, and its old flags. It must answer
/// no call from a second cluster. Then its operator gives it `--join`.
fn empty_founder(cluster: &mut SimCluster) -> Verdict {
    cluster.end(0, Ending::PowerCut);
    std::fs::remove_dir_all(SimCluster::data_dir(0)).expect("remove a data directory");
    cluster.pass(cluster.world.dice(|dice| dice.millis(0, 12_000)))?;
    cluster.machines[0].may_refuse = true;
    restart(cluster, 0);
    cluster.pass_until(seconds(12), |cluster| !cluster.is_running(0))?;
    cluster.end(0, Ending::Kill);
    cluster.machines[0].may_refuse = false;
    cluster.machines[0].flags = vec![cluster.join_flag()];
    restart(cluster, 0);
    Ok(())
}

/// Two of three nodes are lost for good, and the operator recovers. One of them comes back, and
/// must answer no call from its old history.
fn lost_majority(cluster: &mut SimCluster) -> Verdict {
    let world = cluster.world.clone();
    let left = world.dice(|dice| dice.below(3)) as Host;
    let lost = [(left + 1) % 3, (left + 2) % 3];
    // A recovery may lose the last writes. Without calls, every copy gets them.
    let entrances = std::mem::take(&mut *world.entrances.lock());
    cluster.pass(seconds(1))?;
    let is_quiet = |cluster: &SimCluster| {
        cluster
            .world
            .history(|history| history.missing_reminder().is_none())
    };
    cluster.pass_until(seconds(20), is_quiet)?;
    cluster.pass(world.plan.idle_timeout + seconds(2))?;
    lost.into_iter()
        .for_each(|host| cluster.end(host, Ending::PowerCut));
    *world.entrances.lock() = entrances;
    cluster.pass(NOTICED_WITHIN)?;
    let answer = cluster.complete(SimCluster::operator(
        left,
        "POST",
        "recover?accept=data-loss",
    ))?;
    if answer.as_ref().is_none_or(|answer| answer.status >= 300) {
        return Err(format!("the recovery is refused: {answer:?}"));
    }
    cluster.expect_service(&[vec![left]], SETTLES_WITHIN, "after a recovery")?;
    cluster.machines[lost[0]].may_refuse = true;
    restart(cluster, lost[0]);
    cluster.pass_until(seconds(8), |cluster| !cluster.is_running(lost[0]))?;
    cluster.end(lost[0], Ending::Kill);
    Ok(())
}
