//! Measures the Dapr API: service invocation, actor calls and reminders, on one node and on a
//! cluster.

use anyhow::Context;
use callboard_os::env::ProcessEnv;

use crate::args::BenchArgs;
use crate::deployment::BenchDeployment;
use crate::load::{self, ArrivalModel, LoadPlan, RepeatMode};
use crate::measurement::{print, run_until_interrupted, sync_cost};
use crate::report::{self, BenchReport, ScenarioRun};
use crate::scenario::{self, Scenario};
use crate::{counters, reminders};

/// Measures, prints the report, and returns the exit code.
///
/// # Errors
///
/// There is nothing to measure, or it stopped during the measurement.
pub fn run(args: BenchArgs, env: &ProcessEnv) -> anyhow::Result<u8> {
    let report = run_until_interrupted(&args, env, async |deployments| {
        BenchDeployment::add_grpc(&args, env, deployments).await?;
        BenchDeployment::add_cluster(&args, env, deployments).await?;
        measure(&args, deployments).await
    })?;
    print(report, &args.output, BenchReport::table)
}

/// Runs all scenarios against each deployment.
async fn measure(args: &BenchArgs, deployments: &[BenchDeployment]) -> anyhow::Result<BenchReport> {
    let first = deployments.first().context("there is nothing to measure")?;
    let sync_us = first.directory.as_deref().and_then(sync_cost);

    let mut runs = Vec::new();
    // Runs that are compared follow each other directly, so that a change in the machine's speed
    // affects both.
    for connections in &args.connections {
        for scenario in &args.scenarios {
            let connections = usize::from(*connections);
            for deployment in deployments {
                let run = run_scenario(
                    args,
                    deployment,
                    *scenario,
                    connections,
                    ArrivalModel::Closed,
                )
                .await?;
                runs.extend(run);
            }
        }
    }

    for rate in args.rates.iter().filter(|rate| **rate > 0.0) {
        for scenario in &args.open_scenarios {
            let connections = usize::from(args.open_connections);
            for deployment in deployments {
                let arrival = ArrivalModel::Open(*rate);
                let run = run_scenario(args, deployment, *scenario, connections, arrival).await?;
                runs.extend(run);
            }
        }
    }

    let reminders = match args.reminders {
        0 => None,
        count => {
            // A failure is only printed, because the other results are still worth reporting.
            let result =
                reminders::measure(&first.targets[0], count, args.reminder_window, args.threads)
                    .await;
            result
                .inspect_err(|error| eprintln!("callboard: cannot measure reminders: {error:#}"))
                .ok()
        }
    };

    let derived = report::derive(&runs);
    Ok(BenchReport {
        version: env!("CARGO_PKG_VERSION"),
        machine: report::machine(),
        sync_us,
        runs,
        reminders,
        derived,
    })
}

/// Runs one scenario. Returns `None` if it cannot run against this deployment.
async fn run_scenario(
    args: &BenchArgs,
    deployment: &BenchDeployment,
    scenario: Scenario,
    connections: usize,
    arrival: ArrivalModel,
) -> anyhow::Result<Option<ScenarioRun>> {
    let nodes = deployment.targets.len();
    if scenario == Scenario::Direct && nodes > 1 {
        // Without the sidecars, a cluster is the same as a single node.
        return Ok(None);
    }
    let Some(requests) = scenario::requests(scenario, &deployment.targets[0]) else {
        // With `--self`, a different deployment runs the scenario, so no warning is needed.
        if !args.own {
            eprintln!(
                "callboard: cannot run {}: {}",
                scenario.name(),
                scenario.requirement()
            );
        }
        return Ok(None);
    };

    let servers = deployment
        .targets
        .iter()
        .filter_map(|target| scenario.address(target))
        .collect();

    let before = read_counters(deployment, scenario).await;
    let plan = LoadPlan {
        servers,
        requests,
        connections,
        arrival,
        warm_up: args.warm_up,
        duration: args.duration,
        repeat: RepeatMode::Forever,
    };
    let outcome = load::run_on_threads(plan, args.threads).await?;
    let after = read_counters(deployment, scenario).await;

    let mut run = ScenarioRun {
        nodes,
        ..ScenarioRun::from_outcome(scenario.name(), connections, arrival, &outcome)
    };
    if let (Some(before), Some(after)) = (before, after) {
        add_counters(&mut run, scenario, &before, &after);
    }
    eprintln!("{}", report::progress_line(&run));
    Ok(Some(run))
}

/// The counters of the nodes and the app at one moment.
struct CounterReadings {
    counters: counters::SummedCounters,
    /// State transactions, as counted by the app.
    transactions: Option<u64>,
}

/// Adds the differences of the counters to the run. They include the warm-up.
fn add_counters(
    run: &mut ScenarioRun,
    scenario: Scenario,
    before: &CounterReadings,
    after: &CounterReadings,
) {
    let delta = after.counters.since(before.counters);
    run.forwarded = (run.nodes > 1 && delta.turns > 0.0).then(|| delta.forwarded / delta.turns);

    if scenario.is_write() {
        run.log_syncs = Some(delta.syncs);
        run.log_writes = Some(delta.writes);
        let transactions = match (before.transactions, after.transactions) {
            (Some(before), Some(after)) => after.saturating_sub(before) as f64,
            (_, None) | (None, _) => delta.writes,
        };
        run.transactions_per_sync = (delta.syncs > 0.0).then(|| transactions / delta.syncs);
    }
}

/// Sums the counters of all nodes and apps. Returns `None` if the scenario calls no actors, or a
/// node's metrics cannot be read.
async fn read_counters(
    deployment: &BenchDeployment,
    scenario: Scenario,
) -> Option<CounterReadings> {
    if deployment.metrics.is_empty() || !scenario.is_turn() {
        return None;
    }

    let mut counters = counters::SummedCounters::default();
    for metrics in &deployment.metrics {
        counters = counters.plus(counters::read(*metrics).await.ok()??);
    }

    let mut transactions = Some(0);
    for target in &deployment.targets {
        let app_stats = reminders::app_stats(target).await.ok();
        transactions = match (transactions, app_stats) {
            (Some(sum), Some(stats)) => Some(sum + stats.rw),
            (_, None) | (None, _) => None,
        };
    }

    Some(CounterReadings {
        counters,
        transactions,
    })
}
