//! Measures workflows of five activities in a row, at a node that this program starts or at any
//! Dapr sidecar.
//!
//! This program is both the client and the worker. Each client starts an instance, waits for its
//! end, checks its output, and starts the next one. A run ends when all its instances have ended,
//! so the commits during the run are theirs.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use callboard_os::env::ProcessEnv;
use callboard_proto::taskhub::{CreateInstanceRequest, GetInstanceRequest, WorkflowState};
use callboard_util::parse::duration::parse_go_duration;
use clap::Parser;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::args::{BenchArgs, ReportOutput};
use crate::deployment::{BenchDeployment, resolve};
use crate::load::{ArrivalModel, LoadOutcome, RepeatMode};
use crate::report::{self, BenchReport, DerivedFigure, ScenarioRun};
use crate::scenario::{self, Scenario};
use crate::server_load::{ServerRun, table};
use crate::workflow_worker::{
    self, ACTIVITIES, HubClient, RETRY_DELAY, SidecarChannel, WORKFLOW_NAME,
};
use crate::{app, counters, measurement, usage};

/// The name of this measurement on the command line.
pub const SUBCOMMAND: &str = "workflow";

/// The number of steps per instance: its start, and the result of each activity.
const STEPS: i32 = ACTIVITIES + 1;
/// How long the sidecar may take to become ready, and to run one instance.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// How long one check of its readiness may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

const NOTES: &str = "
A request of `workflow` is one instance with five activities in a row, from its start to its checked output.
It has six steps: its start and five results.
";

/// Measure workflows of five activities in a row, at a new node or at any Dapr sidecar.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "callboard bench workflow",
    bin_name = "callboard bench workflow",
    version
)]
pub struct WorkflowBenchArgs {
    /// gRPC API of a sidecar whose app has no workflows of its own; a token comes from
    /// DAPR_API_TOKEN [default: start a node]
    #[arg(long, value_name = "http://HOST:PORT")]
    pub dapr_grpc: Option<String>,
    /// Metrics of the Callboard node that stores all partitions, for the commits of an instance
    #[arg(long, value_name = "http://HOST:PORT", requires = "dapr_grpc")]
    pub metrics: Option<String>,
    /// Processes whose time is measured, such as the sidecar, its scheduler and its database
    #[arg(
        long,
        value_name = "LIST",
        value_delimiter = ',',
        requires = "dapr_grpc"
    )]
    pub pid: Vec<u32>,
    /// Numbers of instances that run at the same time
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "1,64",
          value_parser = clap::value_parser!(u16).range(1..))]
    pub connections: Vec<u16>,
    /// Duration of each run
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_go_duration)]
    pub duration: Duration,
    /// Warm-up before each run, which is not counted
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_go_duration)]
    pub warm_up: Duration,
    #[command(flatten)]
    pub output: ReportOutput,
    /// More flags for the started node
    #[arg(last = true, value_name = "NODE FLAGS", conflicts_with = "dapr_grpc")]
    pub node_flags: Vec<String>,
}

/// Measures, prints the report, and returns the exit code.
///
/// # Errors
///
/// The sidecar does not become ready, its app has other workflows, or an instance has a wrong
/// output.
pub fn run(args: &WorkflowBenchArgs, env: &ProcessEnv) -> anyhow::Result<u8> {
    let report = measurement::with_deployments(async |deployments| {
        let (grpc, metrics) = if let Some(grpc) = &args.dapr_grpc {
            let grpc = resolve(grpc).context("--dapr-grpc")?;
            let metrics = args.metrics.as_deref().map(resolve).transpose();
            (grpc, metrics.context("--metrics")?)
        } else {
            let node_flags = args.node_flags.clone();
            let node_args = BenchArgs {
                // `--self`: start a node with the echo app.
                own: true,
                node_flags,
                ..BenchArgs::parse_from(["callboard bench"])
            };
            BenchDeployment::add(&node_args, env, deployments).await?;
            (
                deployments[0].targets[0]
                    .dapr_grpc
                    .context("the node has no gRPC port")?,
                deployments[0].metrics.first().copied(),
            )
        };

        let connect = || workflow_worker::connect(grpc, env.get("DAPR_API_TOKEN"));
        let prefix = format!("bench-{:x}", app::unix_now().as_micros());
        let bench = WorkflowBench {
            args,
            deployment: deployments.first(),
            metrics,
            channel: connect()?,
            prefix,
            instances_started: Cell::new(0),
        };

        let mut worker = JoinSet::new();
        worker.spawn(workflow_worker::serve(HubClient::new(connect()?)));
        tokio::select! {
            Some(error) = worker.join_next() => Err(error?),
            report = bench.measure() => report,
        }
    })?;
    measurement::print(report, &args.output, |report| table(report) + NOTES)
}

struct WorkflowBench<'a> {
    args: &'a WorkflowBenchArgs,
    /// The node that this program has started.
    deployment: Option<&'a BenchDeployment>,
    metrics: Option<SocketAddr>,
    channel: SidecarChannel,
    /// The prefix of all instance ids, unique to this measurement.
    prefix: String,
    instances_started: Cell<i64>,
}

impl WorkflowBench<'_> {
    async fn measure(&self) -> anyhow::Result<BenchReport> {
        let sync_us = self
            .deployment
            .and_then(|deployment| measurement::sync_cost(deployment.directory.as_deref()?));
        self.wait_until_ready().await?;

        let mut runs = Vec::new();
        let mut derived = Vec::new();
        for connections in self.args.connections.iter().copied().map(usize::from) {
            let figure = |name, value| DerivedFigure {
                name: format!("{name}, {connections} at a time"),
                value,
                unit: "",
            };

            let (workflows, commits) = self.measure_workflows(connections).await?;
            let steps = workflows.throughput * f64::from(STEPS);
            derived.push(figure("steps per second", steps));
            derived.extend(commits.map(|commits| figure("commits per instance", commits)));
            runs.push(workflows);

            if let Some(deployment) = self.deployment {
                let turns = self.measure_durable_turns(deployment, connections).await?;
                derived.push(figure(
                    "steps / durable turns of actors",
                    steps / turns.throughput,
                ));
                runs.push(turns);
            }
        }

        let version = env!("CARGO_PKG_VERSION");
        Ok(BenchReport {
            version,
            machine: report::machine(),
            sync_us,
            derived,
            runs,
            reminders: None,
        })
    }

    /// Waits until the sidecar has registered the worker, and has completed an instance.
    async fn wait_until_ready(&self) -> anyhow::Result<()> {
        let started = Instant::now();
        while let Err(status) = self.probe().await {
            let is_transient = !matches!(
                status.code(),
                Code::Unauthenticated | Code::PermissionDenied | Code::Unimplemented
            );
            ensure!(
                is_transient && started.elapsed() < MAX_WAIT,
                "the sidecar runs no workflow: {status}"
            );
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Checks once whether the sidecar is ready.
    ///
    /// Dapr may never run an instance that was started before the worker was registered. And its
    /// placement service learns of the worker a little later, so only a whole instance is proof.
    async fn probe(&self) -> Result<(), Status> {
        let probe = async {
            workflow_worker::check_registered(self.channel.clone()).await?;
            self.run_instance(self.next_number()).await.map(drop)
        };

        tokio::time::timeout(PROBE_TIMEOUT, probe)
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("the instance has not ended")))
    }

    /// Measures one run, and returns it with the number of commits per instance, if known.
    async fn measure_workflows(
        &self,
        connections: usize,
    ) -> anyhow::Result<(ScenarioRun, Option<f64>)> {
        self.closed_loop(connections, self.args.warm_up).await?;

        let processes = self
            .deployment
            .map_or(&self.args.pid, |deployment| &deployment.processes);
        let before = self.log_entries().await?;
        let (outcome, cpu_usage) =
            usage::during(processes, self.closed_loop(connections, self.args.duration)).await;
        let outcome = outcome?;

        let instances = outcome.latencies.len().max(1) as f64;
        let commits = match (before, self.log_entries().await?) {
            (Some(before), Some(after)) => Some((after - before) / instances),
            (None, _) | (_, None) => None,
        };
        let cpu_us = if processes.is_empty() {
            None
        } else {
            cpu_usage.map(|cpu_usage| cpu_usage.time.as_secs_f64() * 1e6 / instances)
        };

        let run = ScenarioRun {
            cpu_us,
            ..ScenarioRun::from_outcome(SUBCOMMAND, connections, ArrivalModel::Closed, &outcome)
        };
        eprintln!("{}", report::progress_line(&run));
        Ok((run, commits))
    }

    /// Measures actor turns that write state, as a baseline for workflow steps.
    async fn measure_durable_turns(
        &self,
        deployment: &BenchDeployment,
        connections: usize,
    ) -> anyhow::Result<ScenarioRun> {
        let target = &deployment.targets[0];
        let requests =
            scenario::requests(Scenario::ReadWrite, target).context("the node has no app")?;
        let WorkflowBenchArgs {
            warm_up, duration, ..
        } = *self.args;
        let processes = &deployment.processes;

        let run = ServerRun {
            name: "durable-turn",
            address: target.dapr,
            processes,
            connections,
            warm_up,
            duration,
        };
        let warm_up_requests = requests.to_vec();
        run.measure(warm_up_requests, requests.to_vec(), RepeatMode::Forever)
            .await
    }

    async fn log_entries(&self) -> anyhow::Result<Option<f64>> {
        let Some(metrics) = self.metrics else {
            return Ok(None);
        };
        counters::log_entries(metrics).await.map(Some)
    }

    /// Keeps `connections` instances running for `duration`, and checks the output of each.
    async fn closed_loop(
        &self,
        connections: usize,
        duration: Duration,
    ) -> anyhow::Result<LoadOutcome> {
        let started = Instant::now();
        let mut outcome = LoadOutcome::default();
        let mut running = JoinSet::new();

        loop {
            while running.len() < connections && started.elapsed() < duration {
                let number = self.next_number();
                let sent = Instant::now();
                let instance = self.run_instance(number);
                running.spawn(async move {
                    instance.await.map(|state| (number, state, sent.elapsed()))
                });
            }

            match running.join_next().await.transpose()? {
                Some(Ok((number, state, latency))) => {
                    let expected = (number + i64::from(ACTIVITIES)).to_string();
                    ensure!(
                        state.output.as_ref() == Some(&expected),
                        "the output is not {expected}: {state:?}"
                    );
                    outcome.latencies.record(latency);
                }
                Some(Err(status)) => *outcome.refused.entry(status.code() as u16).or_default() += 1,
                None => {
                    return Ok(LoadOutcome {
                        elapsed: started.elapsed(),
                        ..outcome
                    });
                }
            }
        }
    }

    fn next_number(&self) -> i64 {
        self.instances_started
            .replace(self.instances_started.get() + 1)
    }

    /// Runs the instance whose input is `number`.
    fn run_instance(
        &self,
        number: i64,
    ) -> impl Future<Output = Result<WorkflowState, Status>> + use<> {
        let mut client = HubClient::new(self.channel.clone());
        let instance_id = format!("{}-{number}", self.prefix);
        let wait = GetInstanceRequest {
            instance_id: instance_id.clone(),
            get_inputs_and_outputs: true,
            router: None,
        };
        let input = Some(number.to_string());
        let start = CreateInstanceRequest {
            instance_id,
            name: WORKFLOW_NAME.to_owned(),
            input,
            ..Default::default()
        };

        let completion = tokio::time::timeout(MAX_WAIT, async move {
            client.start_instance(start).await?;
            let response = client.wait_for_instance_completion(wait).await?;
            Ok(response.into_inner().workflow_state.unwrap_or_default())
        });
        async {
            completion
                .await
                .unwrap_or_else(|_| Err(Status::deadline_exceeded("the instance has not ended")))
        }
    }
}
