//! What all measurements share: they start nodes, stop them again even after Ctrl-C, print the
//! report and return an exit code.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use callboard_os::env::ProcessEnv;
use tokio::signal::unix::{SignalKind, signal};

use crate::args::{BenchArgs, ReportOutput};
use crate::deployment::BenchDeployment;
use crate::disk;
use crate::report::BenchReport;
use crate::stats::LatencySummary;

/// How long the disk is measured.
const DISK_MEASUREMENT_TIME: Duration = Duration::from_secs(1);
/// The exit code after Ctrl-C or SIGTERM.
pub const EXIT_INTERRUPTED: u8 = 130;

/// Runs a measurement like [`with_deployments`], after adding the deployment that `args` describes.
pub fn run_until_interrupted(
    args: &BenchArgs,
    env: &ProcessEnv,
    measure: impl AsyncFnOnce(&mut Vec<BenchDeployment>) -> anyhow::Result<BenchReport>,
) -> anyhow::Result<Option<BenchReport>> {
    with_deployments(async |deployments| {
        BenchDeployment::add(args, env, deployments).await?;
        measure(deployments).await
    })
}

/// Runs a measurement, and stops the nodes that it has started. Returns `None` after Ctrl-C or
/// SIGTERM, which may also come while the nodes start.
pub fn with_deployments<T>(
    measure: impl AsyncFnOnce(&mut Vec<BenchDeployment>) -> anyhow::Result<T>,
) -> anyhow::Result<Option<T>> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;

    let report = runtime.block_on(async {
        let interrupted = interruption()?;
        let mut deployments = Vec::new();
        let result = tokio::select! {
            report = measure(&mut deployments) => report.map(Some),
            () = interrupted => Ok(None),
        };
        for deployment in deployments {
            deployment.stop().await;
        }
        result
    });

    runtime.shutdown_background();
    report
}

/// Returns a future that resolves after Ctrl-C or SIGTERM. The handlers are installed at once, so
/// these signals no longer end the process before it has stopped its nodes.
fn interruption() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;

    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

/// Prints the report, which is `None` after an interruption. Returns the exit code: 1 if no run had
/// a successful request.
pub fn print(
    report: Option<BenchReport>,
    output: &ReportOutput,
    table: impl FnOnce(&BenchReport) -> String,
) -> anyhow::Result<u8> {
    let Some(report) = report else {
        return Ok(EXIT_INTERRUPTED);
    };

    let json = serde_json::to_string_pretty(&report)?;
    if let Some(file) = &output.file {
        std::fs::write(file, &json).with_context(|| format!("--output {}", file.display()))?;
    }

    let mut out = std::io::stdout().lock();
    if output.json {
        writeln!(out, "{json}")?
    } else {
        write!(out, "{}", table(&report))?
    }

    let failed = report.runs.iter().all(|run| run.throughput == 0.0);
    Ok(u8::from(failed))
}

/// Measures the cost of a sync in `directory`. If it cannot be measured, the report is made without
/// it.
pub fn sync_cost(directory: &Path) -> Option<LatencySummary> {
    let cost = disk::sync_cost(directory, DISK_MEASUREMENT_TIME);
    cost.inspect_err(|error| {
        eprintln!(
            "callboard: cannot measure the disk of {}: {error}",
            directory.display()
        )
    })
    .ok()
}
