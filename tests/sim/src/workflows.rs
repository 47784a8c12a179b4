//! Runs workflows in parallel with a scenario, to check that they survive its faults. Each app has
//! a worker, which executes workflow code for its node over a gRPC stream. [`WorkflowLoad`] defines
//! the workflows and checks their outcomes.

use std::sync::Arc;
use std::time::Duration;

use callboard_tests::workflow_load::WorkflowLoad;
use tokio::task::JoinHandle;

use crate::Verdict;
use crate::cluster::{ProcessEnd, SimCluster, singleton_groups};
use crate::faults::{self, Fault};
use crate::machine::Host;
use crate::request::task_hub;

const CLIENTS: usize = 3;
/// After the faults, each client gets its last response within this time.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(40);

/// The clients of a run that start workflows.
pub struct WorkflowClients {
    load: Arc<WorkflowLoad>,
    running: Vec<JoinHandle<()>>,
}

impl WorkflowClients {
    pub fn start(cluster: &SimCluster, load: Arc<WorkflowLoad>) -> Self {
        let world = cluster.world.clone();
        let connect = Arc::new(move |choice: usize| {
            let hosts: Vec<Host> = world.client_hosts.lock().iter().copied().collect();
            task_hub(hosts[choice % hosts.len()])
        });

        let interval = || cluster.world.with_rng(|rng| rng.millis(100, 400));
        let running = (0..CLIENTS)
            .map(|_| cluster.spawn(load.clone().run_client(connect.clone(), interval())))
            .collect();
        Self { load, running }
    }

    /// Stops the clients, and waits until each instance has ended as it must.
    pub fn expect_all(self, cluster: &mut SimCluster) -> Verdict {
        let Self { load, running } = self;
        cluster.run_until(CLIENT_TIMEOUT, |_| load.has_started_each_kind())?;
        load.stop();
        if !cluster.run_until(CLIENT_TIMEOUT, |_| {
            running.iter().all(JoinHandle::is_finished)
        })? {
            return Err(format!(
                "a client of workflows gets no answer after the faults: {:?}",
                load.failures().last()
            ));
        }

        // A node whose log has lost its tail may still restart by itself, so ask a different one.
        let stays_up = |host: &Host| !cluster.machines[*host].may_reset;
        let host = cluster
            .running()
            .into_iter()
            .find(stays_up)
            .expect("a node with a whole log");
        let fetch = move |path: String| async move {
            SimCluster::operator_request(host, "GET", &path)
                .await
                .map(|response| response.json())
                .unwrap_or_default()
        };

        let verdict = cluster.block_on(async move { load.verify(task_hub(host), fetch).await })?;
        let summary = verdict.map_err(|violation| format!("{violation:#}"))?;
        tracing::info!("{summary}");
        Ok(())
    }
}

/// Workers and nodes crash in five ways.
///
/// A new owner or a new worker wakes instances that were forgotten, so a later crash can hide a bug
/// that an earlier one has triggered. Therefore the seed chooses which crash comes last.
pub fn workflow_crashes(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    let running_hosts = cluster.running();
    let victim = *world.with_rng(|rng| rng.pick(hosts)).expect("a node");
    let mut crashes = [
        vec![Fault::KillApp(victim)],
        vec![Fault::Crash(vec![victim], ProcessEnd::Kill)],
        vec![Fault::Crash(running_hosts.clone(), ProcessEnd::PowerCut)],
        running_hosts.iter().copied().map(Fault::KillApp).collect(),
        vec![Fault::Crash(running_hosts, ProcessEnd::Kill)],
    ];
    let first = world.with_rng(|rng| rng.below(crashes.len() as u64));
    crashes.rotate_left(first as usize);

    // The disks hang for a moment, so each crash meets steps that are decided and not committed.
    let hanging_disks: Vec<_> = hosts
        .iter()
        .map(|host| Fault::SlowDisk(*host, Duration::MAX))
        .collect();
    for crash in crashes {
        cluster.run_for(Duration::from_secs(2))?;
        for fault in &hanging_disks {
            fault.begin(cluster);
        }
        cluster.run_for(world.with_rng(|rng| rng.millis(100, 500)))?;

        for fault in &crash {
            fault.begin(cluster);
        }
        for fault in &hanging_disks {
            fault.end(cluster);
        }
        cluster.run_for(world.with_rng(faults::random_duration))?;

        for fault in &crash {
            fault.end(cluster);
        }
        cluster.expect_service(
            &singleton_groups(hosts),
            Duration::from_secs(10),
            "after a crash",
        )?;
    }
    Ok(())
}
