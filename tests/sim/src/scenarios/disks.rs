//! Scenarios in which disks hang, fail or lose their data.

use std::time::Duration;

use callboard_storage::{DiskFault, StateTable, keyspace};

use super::{DETECTION_TIME, RECOVERY_TIMEOUT, SETTLE_TIMEOUT, seconds, settle};
use crate::Verdict;
use crate::cluster::{ProcessEnd, SimCluster, singleton_groups};
use crate::faults::{Fault, restart};
use crate::machine::{Host, disk};

/// The fsync of one node never returns. The others serve, and the status does not count its
/// replicas.
pub(super) fn hanging_disk(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let host = *cluster
        .world
        .with_rng(|rng| rng.pick(hosts))
        .expect("a node");
    let fault = Fault::SlowDisk(host, Duration::MAX);
    fault.begin(cluster);
    cluster.run_for(DETECTION_TIME)?;
    cluster.expect_service(
        &singleton_groups(hosts),
        RECOVERY_TIMEOUT,
        "while one disk hangs",
    )?;

    for observer in hosts {
        let status = cluster.status(*observer)?;
        let problem = format!("the disk of node-{host} hangs");
        if status["mayFail"] != 0 || !status["problems"].to_string().contains(&problem) {
            return Err(format!(
                "the disk of node {host} hangs, and node {observer} says {status}"
            ));
        }

        let ready = cluster.block_on(SimCluster::operator_request(*observer, "GET", "ready"))?;
        let expected = if *observer == host { 503 } else { 204 };
        if ready.as_ref().map(|ready| ready.status) != Some(expected) {
            return Err(format!(
                "the disk of node {host} hangs, and the probe of node {observer} answers {ready:?}"
            ));
        }
    }

    fault.end(cluster);
    Ok(())
}

/// The disk of one node fails. Calls may fail meanwhile, and the node may exit, but no acknowledged
/// write is lost.
///
/// After I/O errors, an operator repairs the disk and restarts the node. A node with corrupt data
/// must replace it by itself.
pub(super) fn failing_disk(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    let host = *world.with_rng(|rng| rng.pick(hosts)).expect("a node");
    let all_rows = keyspace::prefix_range(1).start..keyspace::prefix_range(u64::MAX).end;
    let faults = [
        DiskFault::ReadsFail,
        DiskFault::FlushesFail,
        DiskFault::CorruptRows(StateTable::State, all_rows.clone()),
        DiskFault::CorruptRows(StateTable::Reminder, all_rows),
        DiskFault::CorruptLog,
    ];
    let fault = world
        .with_rng(|rng| rng.pick(&faults))
        .expect("a fault")
        .clone();

    tracing::info!("the disk of node {host} fails: {fault:?}");
    cluster.machines[host].may_exit_with_error = true;
    let failing = disk::with(host, |disk| disk.stores.clone());
    failing.set_fault(Some(fault.clone()));
    if world.with_rng(|rng| rng.one_in(3)) {
        // Make the node start on the failing disk, too.
        cluster.end(host, ProcessEnd::Kill);
        restart(cluster, host);
    }
    cluster.run_for(world.with_rng(|rng| rng.millis(2_000, 8_000)))?;

    if matches!(fault, DiskFault::ReadsFail | DiskFault::FlushesFail) {
        cluster.end(host, ProcessEnd::Kill);
        failing.set_fault(None);
        restart(cluster, host);
    } else {
        let has_new_stores =
            |_: &SimCluster| disk::with(host, |disk| disk.stores.fault().is_none());
        if !cluster.run_until(SETTLE_TIMEOUT, has_new_stores)? {
            return Err(format!("node {host} keeps its corrupt data: {fault:?}"));
        }
    }

    cluster.machines[host].may_exit_with_error = false;
    settle(cluster)
}

/// A and C acknowledge writes without B. C loses them with the end of its log, and starts with B
/// before A. B and C then are a majority that lacks those writes, which must survive nevertheless.
pub(super) fn lost_end_of_log(cluster: &mut SimCluster) -> Verdict {
    let world = cluster.world.clone();
    let first = world.with_rng(|rng| rng.below(3)) as Host;
    let [a, b, c] = [0, 1, 2].map(|next| (first + next) % 3);

    cluster.end(b, ProcessEnd::Kill);
    if world.with_rng(|rng| rng.one_in(2)) {
        cluster.expect_service(
            &singleton_groups(&[a, c]),
            RECOVERY_TIMEOUT,
            "without one node",
        )?;
    }

    let checkpoint = disk::with(c, |disk| disk.stores.checkpoint());
    cluster.expect_service(
        &singleton_groups(&[a, c]),
        RECOVERY_TIMEOUT,
        "without one node",
    )?;
    cluster.run_for(world.with_rng(|rng| rng.millis(0, 500)))?;
    for host in [a, c] {
        cluster.end(host, ProcessEnd::Kill);
    }
    disk::with(c, |disk| disk.stores.lose_log_since(&checkpoint));

    cluster.machines[c].may_reset = true;
    for host in [b, c] {
        restart(cluster, host);
    }
    cluster.run_for(world.with_rng(|rng| rng.millis(4_000, 8_000)))?;
    restart(cluster, a);
    Ok(())
}

/// The node that bootstrapped the cluster starts with an empty disk, and its old flags. It must
/// not found a second cluster and serve calls from it. Then its operator gives it `--join`.
pub(super) fn empty_founder(cluster: &mut SimCluster) -> Verdict {
    cluster.end(0, ProcessEnd::PowerCut);
    std::fs::remove_dir_all(SimCluster::data_dir(0)).expect("remove a data directory");
    cluster.run_for(cluster.world.with_rng(|rng| rng.millis(0, 12_000)))?;

    cluster.machines[0].may_exit_with_error = true;
    restart(cluster, 0);
    cluster.run_until(seconds(12), |cluster| !cluster.is_running(0))?;
    cluster.end(0, ProcessEnd::Kill);

    cluster.machines[0].may_exit_with_error = false;
    cluster.machines[0].flags = vec![cluster.join_flag()];
    restart(cluster, 0);
    Ok(())
}

/// Two of three nodes are lost for good, and the operator recovers. One of them comes back, and
/// must serve no call from its old history.
pub(super) fn lost_majority(cluster: &mut SimCluster) -> Verdict {
    let world = cluster.world.clone();
    let survivor = world.with_rng(|rng| rng.below(3)) as Host;
    let lost = [(survivor + 1) % 3, (survivor + 2) % 3];

    // A recovery may lose the last writes, which the checks would report. So pause the clients and
    // wait until the actors are idle: then every replica has every write.
    let client_hosts = std::mem::take(&mut *world.client_hosts.lock());
    cluster.run_for(seconds(1))?;
    let is_quiet = |cluster: &SimCluster| {
        cluster
            .world
            .history(|history| history.missing_reminder().is_none())
    };
    cluster.run_until(seconds(20), is_quiet)?;
    cluster.run_for(world.plan.idle_timeout + seconds(2))?;

    for host in lost {
        cluster.end(host, ProcessEnd::PowerCut);
    }
    *world.client_hosts.lock() = client_hosts;
    cluster.run_for(DETECTION_TIME)?;

    let response = cluster.block_on(SimCluster::operator_request(
        survivor,
        "POST",
        "recover?accept=data-loss",
    ))?;
    if response
        .as_ref()
        .is_none_or(|response| response.status >= 300)
    {
        return Err(format!("the recovery is refused: {response:?}"));
    }
    cluster.expect_service(&[vec![survivor]], SETTLE_TIMEOUT, "after a recovery")?;

    cluster.machines[lost[0]].may_exit_with_error = true;
    restart(cluster, lost[0]);
    cluster.run_until(seconds(8), |cluster| !cluster.is_running(lost[0]))?;
    cluster.end(lost[0], ProcessEnd::Kill);
    Ok(())
}
