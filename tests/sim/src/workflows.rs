//! Workflows beside a scenario. Each app has a worker on a gRPC stream. [`WorkflowLoad`] has the
//! workflows and the rules.

use std::sync::Arc;
use std::time::Duration;

use callboard_tests::workflow_load::WorkflowLoad;
use tokio::task::JoinHandle;

use crate::Verdict;
use crate::cluster::{Ending, SimCluster, each_of};
use crate::faults::{self, Fault};
use crate::machine::Host;
use crate::request::task_hub;

const CLIENTS: usize = 3;
/// After the faults, each client gets its last answer within this time.
const ANSWERED_WITHIN: Duration = Duration::from_secs(40);

/// The clients of a run that start workflows.
pub struct WorkflowClients {
    load: Arc<WorkflowLoad>,
    running: Vec<JoinHandle<()>>,
}

impl WorkflowClients {
    pub fn start(cluster: &SimCluster, load: Arc<WorkflowLoad>) -> Self {
        let world = cluster.world.clone();
        let entrance = Arc::new(move |choice: usize| {
            let hosts: Vec<Host> = world.entrances.lock().iter().copied().collect();
            task_hub(hosts[choice % hosts.len()])
        });
        let pause = || cluster.world.dice(|dice| dice.millis(100, 400));
        let running = (0..CLIENTS)
            .map(|_| cluster.spawn(load.clone().run_client(entrance.clone(), pause())))
            .collect();
        Self { load, running }
    }

    /// Stops the clients, and waits until each instance has ended as it must.
    pub fn expect_all(self, cluster: &mut SimCluster) -> Verdict {
        let Self { load, running } = self;
        cluster.pass_until(ANSWERED_WITHIN, |_| load.has_started_each_kind())?;
        load.stop();
        if !cluster.pass_until(ANSWERED_WITHIN, |_| {
            running.iter().all(JoinHandle::is_finished)
        })? {
            return Err(format!(
                "a client of workflows gets no answer after the faults: {:?}",
                load.failures().last()
            ));
        }

        let stays_up = |host: &Host| !cluster.machines[*host].may_reset;
        let host = cluster
            .running()
            .into_iter()
            .find(stays_up)
            .expect("a node with a whole log");
        let ask = move |path: String| async move {
            SimCluster::operator(host, "GET", &path)
                .await
                .map(|answer| answer.json())
                .unwrap_or_default()
        };
        let verdict = cluster.complete(async move { load.verify(task_hub(host), ask).await })?;
        let summary = verdict.map_err(|violation| format!("{violation:#}"))?;
        tracing::info!("{summary}");
        Ok(())
    }
}

/// Workers and nodes crash. The seed chooses the last crash, because a new owner and a new worker
/// wake instances that were forgotten.
pub fn workflow_crashes(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    let all = cluster.running();
    let one = *world.dice(|dice| dice.pick(hosts)).expect("a node");
    let mut crashes = [
        vec![Fault::AppDies(one)],
        vec![Fault::Ends(vec![one], Ending::Kill)],
        vec![Fault::Ends(all.clone(), Ending::PowerCut)],
        all.iter().copied().map(Fault::AppDies).collect(),
        vec![Fault::Ends(all, Ending::Kill)],
    ];
    let first = world.dice(|dice| dice.below(crashes.len() as u64));
    crashes.rotate_left(first as usize);
    // The disks hang for a moment, so each crash meets steps that are decided and not committed.
    let hanging: Vec<_> = hosts
        .iter()
        .map(|host| Fault::SlowDisk(*host, Duration::MAX))
        .collect();
    for crash in crashes {
        cluster.pass(Duration::from_secs(2))?;
        hanging.iter().for_each(|fault| fault.begin(cluster));
        cluster.pass(world.dice(|dice| dice.millis(100, 500)))?;
        crash.iter().for_each(|fault| fault.begin(cluster));
        hanging.iter().for_each(|fault| fault.end(cluster));
        cluster.pass(world.dice(faults::duration))?;
        crash.iter().for_each(|fault| fault.end(cluster));
        cluster.expect_service(&each_of(hosts), Duration::from_secs(10), "after a crash")?;
    }
    Ok(())
}
