//! Runs `callboard bench table`: measures its rows in rounds, and prints it.
//!
//! Each round first measures a plain proxy. Its CPU time per request, *H*, is the unit for the
//! other runs of that round, which cancels out changes in the machine's speed. A *setup* is the set
//! of nodes that some rows need (see `row`).

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use callboard_os::env::ProcessEnv;
use callboard_util::human;

use super::args::TableBenchArgs;
use super::results::{BenchFigure, RunMeasurements, TableResults};
use super::row::{self, BenchRow};
use super::servers::{BinaryNodes, ServerWorkload, SetupServers};
use super::{chart, markdown};
use crate::deployment::{self, BenchDeployment};
use crate::load::{self, ArrivalModel, LoadOutcome, LoadPlan, RepeatMode};
use crate::scenario::Scenario;
use crate::{measurement, report, usage};

const CONNECTIONS: usize = 64;
/// The warm-up before each run is the run's duration divided by this.
const WARM_UP_DIVISOR: u32 = 5;
/// How long the activation of all actors may take.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How long nodes may finish their work before they count as idle.
const QUIESCE_TIME: Duration = Duration::from_secs(1);

/// Measures, prints the table, and returns the exit code.
///
/// # Errors
///
/// A server does not start or stopped during the measurement, or the chart cannot be written.
pub fn run(args: &TableBenchArgs, env: &ProcessEnv) -> anyhow::Result<u8> {
    let first = match &args.binary {
        Some(path) => path.clone(),
        None => deployment::default_binary()?,
    };
    let binaries: Vec<_> = std::iter::once(first)
        .chain(args.compare.iter().cloned())
        .collect();
    let compared = args.compare.iter().map(|path| path.display().to_string());
    let mut results = TableResults::new(
        std::iter::once("Callboard".to_owned())
            .chain(compared)
            .collect(),
    );

    let config_dir = tempfile::TempDir::new().context("make a folder for the proxies")?;
    let outcome = measurement::with_deployments(async |deployments| {
        measure(
            args,
            env,
            &binaries,
            config_dir.path(),
            deployments,
            &mut results,
        )
        .await
    })?;
    if outcome.is_none() {
        return Ok(measurement::EXIT_INTERRUPTED);
    }

    let machine = report::machine();
    let actors = human::count(args.actors);
    let rounds = args.rounds;
    writeln!(
        std::io::stdout().lock(),
        "{}\n{machine}. {actors} actors, {CONNECTIONS} connections, medians of {rounds} × {:?}.\n\
         H: processor time per request, in units of the plain proxy's. \
         cs: context switches per request.",
        markdown::table(&results),
        args.duration
    )?;

    if let Some(file) = &args.chart {
        std::fs::write(file, chart::svg(&results))
            .with_context(|| format!("--chart {}", file.display()))?;
    }
    Ok(0)
}

/// Measures only the turns on three nodes, with one binary. Returns the median of their rate.
///
/// # Errors
///
/// A server does not start or stopped during the measurement, or a request failed.
pub async fn three_node_turn_rate(
    args: &TableBenchArgs,
    env: &ProcessEnv,
    binary: &Path,
    deployments: &mut Vec<BenchDeployment>,
) -> anyhow::Result<f64> {
    let args = TableBenchArgs {
        rows: vec![BenchRow::TurnThree],
        ..args.clone()
    };
    let mut results = TableResults::new(vec![binary.display().to_string()]);
    let config_dir = tempfile::TempDir::new().context("make a folder for the proxies")?;

    measure(
        &args,
        env,
        &[binary.to_owned()],
        config_dir.path(),
        deployments,
        &mut results,
    )
    .await?;

    let errors = results.errors(BenchRow::TurnThree, 0);
    ensure!(errors == 0.0, "{errors} requests failed");
    results
        .median(BenchRow::TurnThree, 0, BenchFigure::Rate)
        .context("no rate is known")
}

/// Starts each setup in turn, measures its rows, and stops it.
async fn measure(
    args: &TableBenchArgs,
    env: &ProcessEnv,
    binaries: &[PathBuf],
    config_dir: &Path,
    deployments: &mut Vec<BenchDeployment>,
    results: &mut TableResults,
) -> anyhow::Result<()> {
    for (setup, phases) in row::schedule(&args.rows) {
        results.rows.extend(phases.iter().flatten());
        let Some(mut servers) =
            SetupServers::start(setup, args, env, binaries, config_dir, deployments).await?
        else {
            continue;
        };

        for rows in &phases {
            match rows.as_slice() {
                [row] if row.is_idle() => {
                    run_idle_rounds(args, *row, &servers.nodes, results).await?
                }
                rows => run_load_rounds(args, rows, &mut servers, results).await?,
            }
        }

        while let Some(deployment) = deployments.pop() {
            deployment.stop().await;
        }
    }
    Ok(())
}

/// Measures the CPU and memory use of each binary's nodes while they get no requests.
async fn run_idle_rounds(
    args: &TableBenchArgs,
    row: BenchRow,
    binaries: &[BinaryNodes],
    results: &mut TableResults,
) -> anyhow::Result<()> {
    tokio::time::sleep(QUIESCE_TIME).await;

    for nodes in (0..args.rounds).flat_map(|_| binaries) {
        let started = Instant::now();
        let node_count = nodes.processes.len() as f64;
        let ((), cpu_usage) =
            usage::during(&nodes.processes, tokio::time::sleep(args.duration)).await;
        let cpu_usage = cpu_usage.context("a node has stopped")?;
        let memory = usage::resident_memory(&nodes.processes).context("a node has stopped")?;

        let share = 100.0 * cpu_usage.time.div_duration_f64(started.elapsed()) / node_count;
        eprintln!(
            "{}, {}: {share:.2} %",
            row.title(),
            results.binaries[nodes.binary]
        );
        let figures = [
            (BenchFigure::CoreShare, share),
            (BenchFigure::Megabytes, memory as f64 / 1e6 / node_count),
        ];
        results.add(row, nodes.binary, figures.into());
    }
    Ok(())
}

/// Measures `rows` under load, for all binaries and rounds.
async fn run_load_rounds(
    args: &TableBenchArgs,
    rows: &[BenchRow],
    servers: &mut SetupServers,
    results: &mut TableResults,
) -> anyhow::Result<()> {
    // A row with a prerequisite finds its actors already active.
    let calls_all_actors = |row: BenchRow| {
        matches!(
            scenario(row),
            Some(Scenario::Noop | Scenario::GrpcNoop | Scenario::ReadWrite)
        )
    };
    if rows
        .iter()
        .any(|row| row.prerequisite().is_none() && calls_all_actors(*row))
    {
        for nodes in &servers.nodes {
            activate_actors(nodes).await?;
        }
    }

    let mut runs = plan_round(rows, servers, results)?;
    for _ in 0..args.rounds {
        run_round(args, servers, &mut runs, results).await?;

        // A run may leave work for the disk, which slows the next run. So the binaries change their
        // order in each round.
        for runs_of_row in runs.chunk_by_mut(|a, b| a.row == b.row) {
            runs_of_row.rotate_left(1);
        }
    }
    Ok(())
}

/// The run of one row for one binary, which every round repeats.
struct PlannedRun {
    row: BenchRow,
    /// The index of the binary.
    binary: usize,
    arrival: ArrivalModel,
    workload: ServerWorkload,
}

/// Lists the runs of a round. nginx comes first, because the others are compared with its rate.
fn plan_round(
    rows: &[BenchRow],
    servers: &SetupServers,
    results: &TableResults,
) -> anyhow::Result<Vec<PlannedRun>> {
    let mut runs = Vec::new();
    if let Some(nginx) = &servers.nginx {
        runs.push(PlannedRun {
            row: BenchRow::Nginx,
            binary: 0,
            arrival: ArrivalModel::Closed,
            workload: nginx.clone(),
        });
    }

    for row in rows {
        let arrival = match row.prerequisite() {
            // Latencies are measured at half of the rate that the slowest binary reaches.
            Some(full_rate_row) => {
                let full_rate = results
                    .lowest_rate(full_rate_row)
                    .context("no rate is known")?;
                ArrivalModel::Open(full_rate / 2.0)
            }
            None => ArrivalModel::Closed,
        };
        for nodes in &servers.nodes {
            let workload = match scenario(*row) {
                Some(scenario) => nodes.workload(scenario),
                None => nodes.ingress.clone(),
            };
            runs.push(PlannedRun {
                row: *row,
                binary: nodes.binary,
                arrival,
                workload: workload.context("the node cannot run this row")?,
            });
        }
    }
    Ok(runs)
}

/// Measures the plain proxy to get this round's H, and then each of `runs`.
async fn run_round(
    args: &TableBenchArgs,
    servers: &mut SetupServers,
    runs: &mut [PlannedRun],
    results: &mut TableResults,
) -> anyhow::Result<()> {
    // The proxy is much faster than a node, and has enough requests in half of the time.
    let mut proxy = run_once(
        BenchRow::Proxy,
        &mut servers.proxy,
        ArrivalModel::Closed,
        args.duration / 2,
    )
    .await?;
    let proxy_micros = proxy[&BenchFigure::Micros];
    proxy.insert(BenchFigure::H, 1.0);
    results.add(BenchRow::Proxy, 0, proxy);

    let mut nginx_rate = None;
    for PlannedRun {
        row,
        binary,
        arrival,
        workload,
    } in runs
    {
        let name = if row.is_reference() {
            String::new()
        } else {
            format!(", {}", results.binaries[*binary])
        };
        let name = format!("{}{name}", row.title());

        let mut figures = run_once(*row, workload, *arrival, args.duration)
            .await
            .with_context(|| name.clone())?;
        let rate = figures[&BenchFigure::Rate];
        let micros = figures[&BenchFigure::Micros];
        eprintln!("{name}: {rate:.0}/s, {micros:.1} µs; H is {proxy_micros:.1} µs");

        if nginx_rate.is_none() && *row == BenchRow::Nginx {
            nginx_rate = Some(rate);
        }
        figures.insert(BenchFigure::H, micros / proxy_micros);
        if let Some(nginx_rate) = nginx_rate {
            figures.insert(BenchFigure::NginxRatio, rate / nginx_rate);
        }
        results.add(*row, *binary, figures);
    }
    Ok(())
}

/// Returns the scenario of a row, or `None` if the row calls no actors.
const fn scenario(row: BenchRow) -> Option<Scenario> {
    match row {
        BenchRow::Call | BenchRow::CallP99 => Some(Scenario::Noop),
        BenchRow::GrpcCall => Some(Scenario::GrpcNoop),
        BenchRow::Turn | BenchRow::TurnP99 | BenchRow::TurnThree | BenchRow::TurnThreeP50 => {
            Some(Scenario::ReadWrite)
        }
        BenchRow::Hot | BenchRow::HotTurnEnd => Some(Scenario::HotReadWrite),
        BenchRow::Proxy
        | BenchRow::Nginx
        | BenchRow::Ingress
        | BenchRow::Idle
        | BenchRow::IdleAfter => None,
    }
}

/// Calls each actor once, without state.
async fn activate_actors(nodes: &BinaryNodes) -> anyhow::Result<()> {
    let workload = nodes
        .workload(Scenario::Noop)
        .context("the node has no actors")?;
    let plan = LoadPlan {
        repeat: RepeatMode::Once,
        ..closed_loop_plan(&workload, CONNECTIONS, ACTIVATION_TIMEOUT)
    };
    let LoadOutcome {
        latencies, refused, ..
    } = load::run_on_threads(plan, 1).await?;

    let active = latencies.len();
    let all = workload.requests.len() as u64;
    ensure!(
        active == all,
        "only {active} of {all} actors were activated; refused, by status: {refused:?}"
    );
    Ok(())
}

/// Performs one run with its warm-up, and returns the figures that depend on no other run.
async fn run_once(
    row: BenchRow,
    workload: &mut ServerWorkload,
    arrival: ArrivalModel,
    duration: Duration,
) -> anyhow::Result<RunMeasurements> {
    let connections = if row == BenchRow::TurnThreeP50 {
        1
    } else {
        CONNECTIONS
    };
    let warm_up = duration / WARM_UP_DIVISOR;

    // The CPU time covers a whole plan, so the number of all its requests must be known. The closed
    // loop warms up in a plan of its own. The open loop has a fixed rate, and must keep its
    // connections: opening them would raise the p99.
    let (warm_up, warm_up_requests) = match arrival {
        ArrivalModel::Closed => {
            let outcome =
                load::run_on_threads(closed_loop_plan(workload, connections, warm_up), 1).await?;
            advance(workload, outcome.latencies.len() as usize / connections);
            (Duration::ZERO, 0.0)
        }
        ArrivalModel::Open(rate) => (warm_up, rate * warm_up.as_secs_f64()),
    };

    let plan = LoadPlan {
        arrival,
        warm_up,
        ..closed_loop_plan(workload, connections, duration)
    };
    let (outcome, cpu_usage) =
        usage::during(&workload.processes, load::run_on_threads(plan, 1)).await;
    let outcome = outcome?;
    let cpu_usage = cpu_usage.context("read the processor time: a server has stopped")?;
    ensure!(
        outcome.throughput() > 0.0,
        "no request succeeded; refused, by status: {:?}",
        outcome.refused
    );

    let requests = outcome.latencies.len() as f64 + warm_up_requests;
    let latency = outcome.latencies.summary();
    advance(workload, requests as usize / connections);
    Ok(RunMeasurements::from([
        (BenchFigure::Rate, outcome.throughput()),
        (
            BenchFigure::Micros,
            cpu_usage.time.as_secs_f64() * 1e6 / requests,
        ),
        (BenchFigure::Switches, cpu_usage.switches as f64 / requests),
        (BenchFigure::P50, latency.p50 / 1e3),
        (BenchFigure::P99, latency.p99 / 1e3),
        (BenchFigure::Errors, outcome.errors() as f64),
    ]))
}

/// Rotates the requests so that each connection resumes where it stopped. Otherwise short runs
/// would call the same few actors in each round.
fn advance(workload: &mut ServerWorkload, sent: usize) {
    let requests = Arc::make_mut(&mut workload.requests);
    requests.rotate_left(sent % requests.len());
}

/// Plans a closed loop without warm-up.
fn closed_loop_plan(workload: &ServerWorkload, connections: usize, duration: Duration) -> LoadPlan {
    LoadPlan {
        servers: Arc::clone(&workload.addresses),
        requests: Arc::clone(&workload.requests),
        connections,
        arrival: ArrivalModel::Closed,
        warm_up: Duration::ZERO,
        duration,
        repeat: RepeatMode::Forever,
    }
}
