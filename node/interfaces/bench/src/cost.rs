//! `callboard bench cost` counts the work that the nodes do for one request. Counts depend far less
//! on the machine than rates do, so a table of them can be kept, and shows what a change has added.
//!
//! Each row is measured twice. A plain run gives the context switches and the CPU time. A run under
//! Valgrind's `callgrind` gives the instructions, allocations and system calls; hardware counters
//! would be faster, but most virtual machines have none.
//!
//! `row` defines what is measured, `nodes` starts the nodes, `callgrind` reads their counts, and
//! `sheet` prints the table and compares it with an earlier one.

mod callgrind;
mod nodes;
mod row;
mod sheet;

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use callboard_os::env::ProcessEnv;
use callboard_util::parse::duration::parse_go_duration;
use clap::{Parser, ValueEnum};

use self::callgrind::Callgrind;
use self::nodes::CostNodes;
use self::row::CostRow;
use self::sheet::{CostFigure, CostSheet};
use crate::args::BenchArgs;
use crate::deployment::BenchDeployment;
use crate::load::{self, LoadPlan};
use crate::{measurement, report, scenario, usage};

/// The name of this measurement on the command line.
pub const SUBCOMMAND: &str = "cost";

/// The number of actors that are called. Under Valgrind, more would take minutes to activate.
const ACTORS: u32 = 1_000;
/// The connections that call each actor once before a run.
const WARM_UP_CONNECTIONS: usize = 16;

/// Count the instructions, allocations, system calls and context switches of a request.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "callboard bench cost",
    bin_name = "callboard bench cost",
    version
)]
pub struct CostBenchArgs {
    /// The callboard binary to measure; it needs its symbols [default: the one beside this program]
    #[arg(long, value_name = "PATH")]
    pub binary: Option<PathBuf>,
    /// The rows to measure [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub rows: Vec<CostRow>,
    /// Duration of each run
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_go_duration)]
    pub duration: Duration,
    /// Show the difference to the table in this file, and then write the new figures into it
    #[arg(long, value_name = "FILE.md")]
    pub record: Option<PathBuf>,
    /// Keep the profiles in this folder, for callgrind_annotate or KCachegrind
    #[arg(long, value_name = "DIR")]
    pub profiles: Option<PathBuf>,
    /// Leave out the runs under Valgrind: measure only context switches and CPU time
    #[arg(long, conflicts_with = "profiles")]
    pub no_valgrind: bool,
    /// More flags for all started nodes
    #[arg(last = true, value_name = "NODE FLAGS")]
    pub node_flags: Vec<String>,
}

/// Measures, prints the table, and returns the exit code.
///
/// # Errors
///
/// Valgrind is missing, a node does not start, a request fails, or a file cannot be read or written.
pub fn run(args: &CostBenchArgs, env: &ProcessEnv) -> anyhow::Result<u8> {
    ensure!(!args.duration.is_zero(), "--duration must be above zero");
    let mut recorded = match &args.record {
        Some(file) => read_record(file).with_context(|| format!("--record {}", file.display()))?,
        None => CostSheet::default(),
    };
    let callgrind = if args.no_valgrind {
        None
    } else {
        Some(Callgrind::new(args.profiles.clone())?)
    };

    let measured = measurement::with_deployments(async |deployments| {
        let mut sheet = CostSheet::default();
        measure(args, env, None, deployments, &mut sheet).await?;
        if let Some(callgrind) = &callgrind {
            measure(args, env, Some(callgrind), deployments, &mut sheet).await?;
        }
        Ok(sheet)
    })?;
    let Some(measured) = measured else {
        return Ok(measurement::EXIT_INTERRUPTED);
    };

    let machine = report::machine().to_string();
    write!(
        io::stdout().lock(),
        "{}",
        measured.page(&recorded, &machine)
    )?;

    if let Some(file) = &args.record {
        recorded.update(measured);
        std::fs::write(file, recorded.page(&CostSheet::default(), &machine))
            .with_context(|| format!("--record {}", file.display()))?;
    }
    Ok(0)
}

/// Reads an earlier table, and checks that the new one can replace it. Creates the file if it does
/// not exist yet.
fn read_record(file: &Path) -> anyhow::Result<CostSheet> {
    let mut page = String::new();
    File::options()
        .read(true)
        .append(true)
        .create(true)
        .open(file)?
        .read_to_string(&mut page)?;

    let sheet = CostSheet::parse(&page);
    ensure!(
        page.is_empty() || sheet != CostSheet::default(),
        "the file has no table of costs, and would be overwritten"
    );
    Ok(sheet)
}

/// Starts the nodes of each topology in turn, measures its rows, and stops them.
async fn measure(
    args: &CostBenchArgs,
    env: &ProcessEnv,
    callgrind: Option<&Callgrind>,
    deployments: &mut Vec<BenchDeployment>,
    sheet: &mut CostSheet,
) -> anyhow::Result<()> {
    let node_args = BenchArgs {
        binary: args.binary.clone(),
        wrapper: callgrind.map(Callgrind::command).unwrap_or_default(),
        actors: ACTORS,
        node_flags: args.node_flags.clone(),
        ..BenchArgs::parse_from(["callboard bench"])
    };
    let selected: Vec<_> = CostRow::value_variants()
        .iter()
        .copied()
        .filter(|row| args.rows.is_empty() || args.rows.contains(row))
        .collect();

    for rows in selected.chunk_by(|a, b| a.topology() == b.topology()) {
        let nodes = CostNodes::start(rows[0].topology(), &node_args, env, deployments).await?;

        for row in rows {
            let figures = measure_row(*row, &nodes, callgrind, args.duration)
                .await
                .context(row.title())?;
            let run = callgrind.map_or("plain run", |_| "run under Valgrind");
            eprintln!("{}: the {run} is done", row.title());
            sheet.insert(*row, figures);
        }

        while let Some(deployment) = deployments.pop() {
            deployment.stop().await;
        }
    }
    Ok(())
}

/// Returns the figures of one run, for each request or for each second of an idle node.
async fn measure_row(
    row: CostRow,
    nodes: &CostNodes,
    callgrind: Option<&Callgrind>,
    duration: Duration,
) -> anyhow::Result<Vec<(CostFigure, f64)>> {
    let plan = warm_up(row, nodes, duration).await?;
    let processes = nodes.measured_processes(row);
    let work = async {
        let started = Instant::now();
        let Some(plan) = plan else {
            tokio::time::sleep(duration).await;
            return anyhow::Ok(started.elapsed().as_secs_f64());
        };
        Ok(load::run_without_errors(plan).await?.latencies.len() as f64)
    };

    let (units, totals) = if let Some(callgrind) = callgrind {
        let (units, counts) = callgrind.during(processes, &row.name(), work).await?;
        let totals = vec![
            (CostFigure::Instructions, counts.instructions as f64),
            (CostFigure::Allocations, counts.allocations as f64),
            (CostFigure::SystemCalls, counts.system_calls as f64),
        ];
        (units?, totals)
    } else {
        let (units, usage) = usage::during(processes, work).await;
        let usage = usage.context("a node has stopped")?;
        let totals = vec![
            (CostFigure::ContextSwitches, usage.switches as f64),
            (CostFigure::CpuMicros, usage.time.as_secs_f64() * 1e6),
        ];
        (units?, totals)
    };

    let per_unit = |(figure, total)| (figure, total / units);
    Ok(totals.into_iter().map(per_unit).collect())
}

/// Calls each actor once, so that the run finds it active and with its state. Returns the plan of
/// the run, or `None` for a row without requests.
async fn warm_up(
    row: CostRow,
    nodes: &CostNodes,
    duration: Duration,
) -> anyhow::Result<Option<LoadPlan>> {
    let Some((scenario, connections)) = row.load() else {
        return Ok(None);
    };
    let addresses = nodes.addresses(scenario);
    let requests =
        scenario::requests(scenario, &nodes.targets[0]).context("the node cannot run this row")?;

    load::send_once(addresses.clone(), requests.clone(), WARM_UP_CONNECTIONS).await?;
    Ok(Some(LoadPlan {
        warm_up: Duration::ZERO,
        ..load::closed_loop(addresses, requests, connections, duration)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_file_or_a_table_of_costs_can_be_the_record() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("COST.md");
        assert!(read_record(&file).is_ok());

        std::fs::write(&file, "| actor call without state | 7 |\n").unwrap();
        assert!(read_record(&file).is_ok());

        std::fs::write(&file, "# My notes\n").unwrap();
        assert!(read_record(&file).is_err());
        assert!(read_record(&directory.path().join("missing/COST.md")).is_err());
    }
}
