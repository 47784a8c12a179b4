//! Runs `callboard bench scaling`: measures each row of its table on a new cluster, once per
//! compared binary, and prints the table.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Context;
use callboard_os::env::ProcessEnv;
use callboard_util::human;
use clap::{Parser, ValueEnum};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::args::ScalingBenchArgs;
use super::cluster::RelayedCluster;
use super::row::{ScalingCell, ScalingRow};
use super::{growth, join, round_trips};
use crate::deployment::{self, BenchDeployment};
use crate::relay::RelayNetwork;
use crate::table::{self, TableBenchArgs};
use crate::{measurement, report};

/// The cell of a measurement that has failed. Its error goes to stderr, and the other rows are
/// still measured.
const FAILED: &str = "failed";

/// Measures, prints the table, and returns the exit code: 1 if a row has failed.
///
/// # Errors
///
/// The measurement cannot begin, or the table cannot be printed.
pub fn run(args: &ScalingBenchArgs, env: &ProcessEnv) -> anyhow::Result<u8> {
    // The relays need two descriptors for each link of the cluster, so raise the soft limit as far
    // as possible.
    let hard_limit = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: hard_limit,
            maximum: hard_limit,
        },
    )
    .context("raise the limit of open files")?;

    let first = match &args.binary {
        Some(path) => path.clone(),
        None => deployment::default_binary()?,
    };
    let binaries: Vec<_> = std::iter::once(first)
        .chain(args.compare.iter().cloned())
        .collect();
    let result = measurement::with_deployments(async |deployments| {
        Ok(measure_rows(args, env, &binaries, deployments).await)
    })?;
    let Some(rows) = result else {
        return Ok(measurement::EXIT_INTERRUPTED);
    };

    let has_failed = rows.iter().flatten().any(|cell| cell == FAILED);
    let compared = args.compare.iter().map(|path| path.display().to_string());
    let header = [String::new(), "Callboard".to_owned()]
        .into_iter()
        .chain(compared)
        .collect();
    let table = table::format_aligned(std::iter::once(header).chain(rows).collect());

    writeln!(
        std::io::stdout().lock(),
        "{table}\n{}. A round trip takes {:?}.",
        report::machine(),
        args.round_trip
    )?;
    Ok(u8::from(has_failed))
}

/// Measures the selected rows, and returns the cells of each: its title, and one per binary.
async fn measure_rows(
    args: &ScalingBenchArgs,
    env: &ProcessEnv,
    binaries: &[PathBuf],
    deployments: &mut Vec<BenchDeployment>,
) -> Vec<Vec<String>> {
    let selected_rows = ScalingRow::value_variants()
        .iter()
        .filter(|row| args.rows.is_empty() || args.rows.contains(row));

    let mut lines = Vec::new();
    for row in selected_rows {
        let title = title(*row, args);
        let mut line = vec![title.clone()];
        for binary in binaries {
            let result = measure_cell(*row, args, env, binary, deployments).await;
            let text = match &result {
                Ok(cell) => cell.to_string(),
                Err(error) => format!("{FAILED}: {error:#}"),
            };
            eprintln!("{title}, {}: {text}", binary.display());
            line.push(if result.is_ok() {
                text
            } else {
                FAILED.to_owned()
            });
        }
        lines.push(line);
    }
    lines
}

/// Starts the nodes of one row, measures them and stops them.
async fn measure_cell(
    row: ScalingRow,
    args: &ScalingBenchArgs,
    env: &ProcessEnv,
    binary: &Path,
    deployments: &mut Vec<BenchDeployment>,
) -> anyhow::Result<ScalingCell> {
    // The network outlives the nodes. Otherwise they would warn about each other while they stop.
    let network = RelayNetwork::start().context("start the relays")?;
    let new_cluster = |deployments| RelayedCluster::new(args, env, binary, &network, deployments);

    let result = match row {
        ScalingRow::Join => join::measure(args, new_cluster(&mut *deployments)?).await,
        ScalingRow::Commit => round_trips::commit(args, new_cluster(&mut *deployments)?).await,
        ScalingRow::Rested => {
            round_trips::turn_after_idle(args, new_cluster(&mut *deployments)?).await
        }
        ScalingRow::GatewayTurn => {
            round_trips::gateway_turn(args, new_cluster(&mut *deployments)?).await
        }
        ScalingRow::GatewayTurnEnd => {
            round_trips::gateway_turn_end(args, new_cluster(&mut *deployments)?).await
        }
        ScalingRow::Share => growth::busiest_share(new_cluster(&mut *deployments)?).await,
        ScalingRow::Split => growth::split_wait(args, new_cluster(&mut *deployments)?).await,
        ScalingRow::Bandwidth => {
            growth::bandwidth_limited_turns(args, new_cluster(&mut *deployments)?).await
        }
        ScalingRow::IdleGateway => {
            growth::idle_traffic(args, new_cluster(&mut *deployments)?).await
        }
        ScalingRow::Loopback => loopback_turns(args, env, binary, deployments).await,
    };

    while let Some(deployment) = deployments.pop() {
        deployment.stop().await;
    }
    result
}

async fn loopback_turns(
    args: &ScalingBenchArgs,
    env: &ProcessEnv,
    binary: &Path,
    deployments: &mut Vec<BenchDeployment>,
) -> anyhow::Result<ScalingCell> {
    let defaults = TableBenchArgs::parse_from([table::SUBCOMMAND]);
    let table_args = TableBenchArgs {
        duration: args.duration / u32::from(defaults.rounds),
        data_dir: args.data_dir.clone(),
        node_flags: args.node_flags.clone(),
        ..defaults
    };

    let rate = table::three_node_turn_rate(&table_args, env, binary, deployments).await?;
    Ok(ScalingCell {
        figure: human::rounded(rate),
        details: format!("median of {} rounds", table_args.rounds),
    })
}

/// Returns the text of the row's first column.
fn title(row: ScalingRow, args: &ScalingBenchArgs) -> String {
    match row {
        ScalingRow::Join => {
            let megabytes = f64::from(args.join_rows) * join::ROW_BYTES as f64 / 1e6;
            format!(
                "round trips of a join with {} MB of small rows",
                human::rounded(megabytes)
            )
        }
        ScalingRow::Commit => format!(
            "round trips of a commit, {} connections",
            round_trips::CONNECTIONS
        ),
        ScalingRow::Rested => format!(
            "round trips of a turn's write after {} s of rest",
            round_trips::IDLE_TIME.as_secs()
        ),
        ScalingRow::GatewayTurn => {
            "round trips of a turn with a read and a write, beside gateways".to_owned()
        }
        ScalingRow::GatewayTurnEnd => "the same with --commit-at-turn-end".to_owned(),
        ScalingRow::Share => format!(
            "the busiest node's share of all writes, {} storage nodes",
            growth::MANY_NODES
        ),
        ScalingRow::Split => "the longest wait of a short turn during splits, in ms".to_owned(),
        ScalingRow::Bandwidth => format!(
            "durable turns of {} storage nodes to those of {}, {} kB/s each",
            growth::MANY_NODES,
            growth::FEW_NODES,
            human::rounded(args.bandwidth.get() as f64 / 1e3)
        ),
        ScalingRow::IdleGateway => {
            format!(
                "idle traffic of a gateway among {}, to that among {}",
                args.gateways,
                growth::FEW_GATEWAYS
            )
        }
        ScalingRow::Loopback => "durable turns per second on three nodes, loopback".to_owned(),
    }
}
