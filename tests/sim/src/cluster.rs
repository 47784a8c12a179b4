//! The machines of a simulation run (a `Host` is the number of one), the processes on them, and the
//! passing of time.
//!
//! Time passes in steps of a millisecond. In each step the network delivers what is due, and every
//! process runs until all its tasks wait.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use callboard_base::tasks::ShutdownSignal;
use futures_util::FutureExt;
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::Verdict;
use crate::app::{APP_PORT, ORPHAN_TIMEOUT, SimApp};
use crate::clients::{Clients, Operation};
use crate::machine::process::Process;
use crate::machine::{self, ClockError, Host, OUTSIDE, disk, network, now};
use crate::plan::Scenario;
use crate::request::{self, API_PORT, Response};
use crate::world::World;

const PEER_PORT: u16 = 50_002;
/// The timeout of one attempt of a probe, without network delays.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(15);

/// The simulated machines of one run, and the clients that use them.
pub struct SimCluster {
    pub world: Arc<World>,
    pub clients: Arc<Clients>,
    /// The machines of the [`Plan::nodes`](crate::plan::Plan::nodes) initial nodes, then a spare
    /// one, then those of the gateways.
    pub machines: Vec<Machine>,
    /// Runs apps, clients and operators.
    outside: Process<()>,
}

/// A simulated machine with at most one node and one app.
#[derive(Default)]
pub struct Machine {
    /// Flags for the node in addition to the default ones.
    pub flags: Vec<String>,
    pub clock: ClockError,
    pub app: Option<Arc<SimApp>>,
    /// Whether the node is suspended, as by SIGSTOP.
    pub is_paused: bool,
    /// Whether the node may exit by itself without failing the run.
    pub may_exit_with_error: bool,
    /// Whether the node's log has lost its tail. The node may then restart by itself, also after
    /// the faults, to replace its data.
    pub may_reset: bool,
    node: Option<NodeProcess>,
}

struct NodeProcess {
    process: Process<Result<u8, String>>,
    shutdown: ShutdownSignal,
}

/// How a node's process has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessEnd {
    Exit,
    Kill,
    PowerCut,
}

/// Writes a pub/sub Component with this retention time, and returns the flag that names its
/// directory.
fn resources_flag(retention: Duration) -> String {
    let settings =
        serde_json::json!([{ "name": "retention", "value": format!("{}s", retention.as_secs()) }]);
    let component = serde_json::json!({
        "apiVersion": "dapr.io/v1alpha1", "kind": "Component", "metadata": { "name": "pubsub" },
        "spec": { "type": "pubsub.callboard", "version": "v1", "metadata": settings },
    });

    if std::fs::create_dir("resources").is_ok() {
        std::fs::write("resources/pubsub.yaml", component.to_string()).expect("write a file");
    }
    "--resources-path=resources".to_owned()
}

impl SimCluster {
    pub fn new(world: Arc<World>) -> Self {
        disk::KEPT_ENTRIES.store(world.plan.kept_entries, Ordering::Relaxed);
        disk::STORE_CHANCES.get_or_init(|| world.plan.store);

        let drift = || {
            // Up to 20 thousandths in either direction.
            let drift = world.with_rng(|rng| rng.below(41) as i64 - 20);
            if world.plan.has_bad_clocks { drift } else { 0 }
        };
        let machine = |_| Machine {
            clock: ClockError {
                drift: drift(),
                offset: 0,
            },
            ..Machine::default()
        };
        let machines = (0..=world.plan.nodes + world.plan.gateways)
            .map(machine)
            .collect();

        let outside = Process::start(std::future::pending());
        Self {
            clients: Clients::new(world.clone()),
            world,
            machines,
            outside,
        }
    }

    /// Returns a `--join` flag with the addresses of the initial nodes.
    pub fn join_flag(&self) -> String {
        let addresses =
            (0..self.world.plan.nodes).map(|host| format!("{}:{PEER_PORT}", network::ip(host)));
        format!("--join={}", addresses.collect::<Vec<_>>().join(","))
    }

    pub fn data_dir(host: Host) -> PathBuf {
        format!("node-{host}").into()
    }

    /// Starts the node of a machine, unless it is already running.
    pub fn start(&mut self, host: Host) {
        if self.is_running(host) {
            return;
        }

        tracing::info!("node {host} starts");
        let argv = self.node_argv(host);
        self.world
            .starts
            .lock()
            .entry(host)
            .or_default()
            .push(now());
        network::state().powered_off.remove(&host);

        let shutdown = ShutdownSignal::default();
        let node = callboard::run_node(argv, shutdown.clone())
            .map(|end| end.map_err(|error| format!("{error:#}")));
        machine::enter(host, self.machines[host].clock);
        self.machines[host].node = Some(NodeProcess {
            process: Process::start(node),
            shutdown,
        });
        machine::enter(OUTSIDE, ClockError::default());
    }

    /// Builds the command line of a machine's node.
    fn node_argv(&self, host: Host) -> Vec<OsString> {
        let plan = &self.world.plan;
        let ip = network::ip(host);
        let is_spare = host == plan.nodes;
        let role = if host > plan.nodes || (is_spare && plan.joins_as_gateway) {
            "gateway"
        } else {
            "storage"
        };
        let base_args = format!(
            "daprd --app-id=app --app-port={APP_PORT} --node-name=node-{host} --data-dir={} \
             --standalone --role={role} --dapr-http-port={API_PORT} \
             --dapr-listen-addresses=127.0.0.1 --enable-metrics=false --store-memory=64Mi \
             --dapr-internal-grpc-port={PEER_PORT} --dapr-internal-grpc-listen-address={ip} \
             --enable-mtls=false \
             --partitions={} --auto-split={} --replicas={} --reads={} \
             --orphan-timeout={ORPHAN_TIMEOUT:?}",
            Self::data_dir(host).display(),
            plan.partitions,
            plan.auto_split,
            plan.replicas,
            plan.reads,
        );

        let flags = self.machines[host].flags.iter().map(String::as_str);
        let commits = plan
            .commits_at_turn_end
            .then(|| format!("--commit-at-turn-end={}", crate::app::ACTOR_TYPE));
        let resources = plan.retention.map(resources_flag);
        // Corrupt data that no request reads is found only by this check.
        let data_check =
            (plan.scenario == Scenario::FailingDisk).then_some("--data-check-interval=10s");
        // The grace period of the Helm chart.
        let grace = plan
            .has_long_turns
            .then_some("--dapr-graceful-shutdown-seconds=30");

        base_args
            .split(' ')
            .chain(commits.as_deref())
            .chain(resources.as_deref())
            .chain(data_check)
            .chain(grace)
            .chain(flags)
            .map(OsString::from)
            .collect()
    }

    /// Starts the app of a machine, unless it is already running.
    pub fn start_app(&mut self, host: Host) {
        if self.machines[host].app.is_none() {
            // Let the previous app close its port.
            self.outside.run();
            let _entered = self.outside.handle().enter();
            self.machines[host].app = Some(SimApp::start(self.world.clone(), host));
        }
    }

    pub fn kill_app(&mut self, host: Host) {
        if let Some(app) = self.machines[host].app.take() {
            tracing::info!("app {host} is killed");
            app.killed.cancel();
        }
    }

    /// Requests a graceful stop of a node, as SIGTERM does.
    pub fn terminate(&mut self, host: Host) {
        tracing::info!("node {host} gets SIGTERM");
        if let Some(node) = &self.machines[host].node {
            node.shutdown.graceful.cancel();
        }
    }

    /// Ends a node's process, and leaves its connections and disk as `ending` would.
    pub fn end(&mut self, host: Host, ending: ProcessEnd) {
        let Some(node) = self.machines[host].node.take() else {
            return;
        };

        tracing::info!("node {host} ends: {ending:?}");
        self.machines[host].is_paused = false;
        if ending == ProcessEnd::PowerCut {
            network::state().powered_off.insert(host);
            self.kill_app(host);
        }

        machine::enter(host, self.machines[host].clock);
        network::state().close_all(host);
        drop(node);

        disk::with(host, |disk| {
            match ending {
                ProcessEnd::Exit => {
                    disk.begin_sync();
                    while disk.commit() {
                        disk.begin_sync();
                    }
                }
                ProcessEnd::Kill | ProcessEnd::PowerCut => {
                    // The sync that was running may or may not have completed.
                    if self.world.with_rng(|rng| rng.one_in(2)) {
                        disk.commit();
                    }
                }
            }

            disk.release();
            match ending {
                ProcessEnd::Exit | ProcessEnd::Kill => disk.stores.kill(),
                ProcessEnd::PowerCut => disk.stores.crash(),
            }
        });
        machine::enter(OUTSIDE, ClockError::default());
    }

    pub fn is_running(&self, host: Host) -> bool {
        self.machines[host].node.is_some()
    }

    pub fn is_stopping(&self, host: Host) -> bool {
        self.machines[host]
            .node
            .as_ref()
            .is_some_and(|node| node.shutdown.graceful.is_cancelled())
    }

    pub fn running(&self) -> Vec<Host> {
        (0..self.machines.len())
            .filter(|host| self.is_running(*host))
            .collect()
    }

    /// Advances the simulation by one millisecond.
    pub fn step(&mut self) -> Verdict {
        machine::advance();
        network::state().deliver();

        for host in 0..self.machines.len() {
            let Machine {
                node: Some(node),
                clock,
                is_paused: false,
                ..
            } = &mut self.machines[host]
            else {
                continue;
            };

            machine::enter(host, *clock);
            disk::with(host, disk::Disk::end_sync_if_due);
            let ended = node.process.run();
            disk::with(host, disk::Disk::begin_sync);
            if let Some(result) = ended {
                let restarts = node.shutdown.is_restart();
                self.on_exit(host, result, restarts)?;
            }
        }

        machine::enter(OUTSIDE, ClockError::default());
        self.outside.run();
        self.world.verdict()
    }

    fn on_exit(&mut self, host: Host, result: Result<u8, String>, restarts: bool) -> Verdict {
        tracing::info!("node {host} exits with {result:?}");
        let is_expected = restarts
            || self.machines[host].may_exit_with_error
            || self.is_stopping(host) && result.is_ok();
        self.end(host, ProcessEnd::Exit);
        if restarts {
            self.start(host);
        }

        if is_expected {
            Ok(())
        } else {
            Err(format!("node {host} has ended by itself: {result:?}"))
        }
    }

    pub fn run_for(&mut self, time: Duration) -> Verdict {
        self.run_until(time, |_| false).map(drop)
    }

    /// Advances time until `condition` holds, for at most `limit`. Returns whether it holds.
    pub fn run_until(
        &mut self,
        limit: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> Verdict<bool> {
        let end = now() + limit;
        while !condition(self) {
            if now() >= end {
                return Ok(false);
            }
            self.step()?;
        }
        Ok(true)
    }

    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.outside.handle().spawn(work)
    }

    /// Advances time until `work` is done, and returns its output.
    pub fn block_on<T: Send + 'static>(
        &mut self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Verdict<T> {
        let work = self.spawn(work);
        while !work.is_finished() {
            self.step()?;
        }
        work.now_or_never()
            .and_then(Result::ok)
            .ok_or_else(|| "a task of the simulation has panicked".to_owned())
    }

    /// Sends a request with the operator's token. `path` is relative to `/cluster/v1/`.
    pub fn operator_request(
        host: Host,
        method: &str,
        path: &str,
    ) -> impl Future<Output = Option<Response>> + use<> {
        // A gateway has no token file. Its machine number is above those of the storage nodes, so
        // the search goes downwards until it finds one.
        let read_token =
            |host| std::fs::read_to_string(Self::data_dir(host).join("operator-token")).ok();
        let token = (0..=host).rev().find_map(read_token).unwrap_or_default();
        let line = format!("{method} /cluster/v1/{path}");
        let bearer = format!("Bearer {}", token.trim());

        async move {
            let call = request::send(host, &line, Some(("authorization", &bearer)), Value::Null);
            let response = timeout(OPERATOR_TIMEOUT, call).await.ok().flatten();
            tracing::debug!("{line} at {host}: {response:?}");
            response
        }
    }

    /// Fetches the cluster status from the node of `host`. Returns `Null` if it does not respond.
    pub fn status(&mut self, host: Host) -> Verdict<Value> {
        Ok(self
            .block_on(Self::operator_request(host, "GET", "status"))?
            .map(|response| response.json())
            .unwrap_or_default())
    }

    /// Polls the status until it satisfies `condition`, and fails after `limit`.
    pub fn await_status(
        &mut self,
        host: Host,
        limit: Duration,
        description: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Verdict {
        let end = now() + limit;
        loop {
            let status = self.status(host)?;
            if condition(&status) {
                return Ok(());
            }
            if now() >= end {
                return Err(format!(
                    "not within {limit:?}: {description}. Node {host} says {status}"
                ));
            }
            self.run_for(Duration::from_millis(200))?;
        }
    }

    /// Checks that each actor accepts a write within `limit` through each of `host_groups`. Any
    /// node of a group may serve it.
    pub fn expect_service(
        &mut self,
        host_groups: &[Vec<Host>],
        limit: Duration,
        when: &str,
    ) -> Verdict {
        // A turn takes up to five round trips, and each takes twice as long through a relay. The
        // turns of all clients may come before that of the probe.
        let transit_time = 20 * self.world.plan.delay * (self.world.plan.clients as u32 + 1);
        let end = now() + limit + 2 * transit_time;

        let actors = &self.world.plan.actors;
        let probes = host_groups.iter().flat_map(|group| {
            actors
                .iter()
                .map(move |actor| (group.clone(), actor.clone()))
        });
        let probes = probes.map(|(group, actor)| {
            let clients = self.clients.clone();
            async move {
                let mut last = Ok(());
                for host in group.into_iter().cycle().take_while(|_| now() < end) {
                    let attempt = (ATTEMPT_TIMEOUT + transit_time).min(end - now());
                    last = clients
                        .perform(host, &actor, Operation::Call("append"), attempt)
                        .await;
                    if last.is_ok() {
                        break;
                    }
                    sleep(Duration::from_millis(100)).await;
                }
                last
            }
        });

        let all = futures_util::future::try_join_all(probes.collect::<Vec<_>>());
        self.block_on(all)?
            .map(drop)
            .map_err(|reason| format!("no service {when}: {reason}"))
    }
}

/// Puts each host into a group of its own, so that `expect_service` probes all of them.
pub fn singleton_groups(hosts: &[Host]) -> Vec<Vec<Host>> {
    hosts.iter().map(|host| vec![*host]).collect()
}
