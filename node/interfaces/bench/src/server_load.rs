//! Measures one server: rates, latencies, and its CPU time per request. The load generator
//! shares the CPU with the server, so the CPU time is more meaningful than the rate.

use std::net::SocketAddr;
use std::time::Duration;

use crate::load::{self, ArrivalModel, LoadOutcome, LoadPlan, RepeatMode};
use crate::report::{BenchReport, ScenarioRun, format_millis};
use crate::wire::PreparedRequest;
use crate::{report, usage};

const HEADER: &str =
    "request            instances  conn      req/s    p50 ms    p99 ms  server CPU us  errors";
/// The byte range of the `instances` column, which only the registry benchmark shows.
const INSTANCES_COLUMN: std::ops::Range<usize> = 18..28;

/// One run against a server.
pub struct ServerRun<'a> {
    pub name: &'static str,
    pub address: SocketAddr,
    /// The processes whose CPU time is measured. Empty if they are unknown.
    pub processes: &'a [u32],
    pub connections: usize,
    pub warm_up: Duration,
    pub duration: Duration,
}

impl ServerRun<'_> {
    /// Sends the `warm_up` requests, then measures `requests` and prints a progress line.
    pub async fn measure(
        &self,
        warm_up: Vec<PreparedRequest>,
        requests: Vec<PreparedRequest>,
        repeat: RepeatMode,
    ) -> anyhow::Result<ScenarioRun> {
        send(
            self.address,
            warm_up,
            self.connections,
            self.warm_up,
            repeat,
        )
        .await?;

        let sending = send(
            self.address,
            requests,
            self.connections,
            self.duration,
            repeat,
        );
        let (outcome, cpu_usage) = usage::during(self.processes, sending).await;
        let outcome = outcome?;

        let sent = outcome.latencies.len() + outcome.errors();
        let cpu_us = match cpu_usage {
            Some(cpu_usage) if !self.processes.is_empty() && sent > 0 => {
                Some(cpu_usage.time.as_secs_f64() * 1e6 / sent as f64)
            }
            Some(_) | None => None,
        };
        let run = ScenarioRun {
            cpu_us,
            ..ScenarioRun::from_outcome(self.name, self.connections, ArrivalModel::Closed, &outcome)
        };
        eprintln!("{}", report::progress_line(&run));
        Ok(run)
    }
}

/// Sends `requests` in a closed loop, without a warm-up.
pub async fn send(
    address: SocketAddr,
    requests: Vec<PreparedRequest>,
    connections: usize,
    duration: Duration,
    repeat: RepeatMode,
) -> anyhow::Result<LoadOutcome> {
    let plan = LoadPlan {
        servers: [address].into(),
        requests: requests.into(),
        connections,
        arrival: ArrivalModel::Closed,
        warm_up: Duration::ZERO,
        duration,
        repeat,
    };
    load::run_on_threads(plan, 1).await
}

/// Formats a report as a text table that includes the server's CPU time.
pub fn table(report: &BenchReport) -> String {
    let mut out = String::new();
    // Writing to a string cannot fail.
    let _ = report.write_head(&mut out);

    let has_instances = report.runs.iter().any(|run| run.instances.is_some());
    for mut line in [HEADER.to_owned()]
        .into_iter()
        .chain(report.runs.iter().map(format_row))
    {
        if !has_instances {
            line.replace_range(INSTANCES_COLUMN, "");
        }
        out += &(line + "\n");
    }

    for figure in &report.derived {
        out += &format!("{:.2} {:<2}  {}\n", figure.value, figure.unit, figure.name);
    }
    out
}

fn format_row(run: &ScenarioRun) -> String {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let instances = or_dash(run.instances.map(|instances| instances.to_string()));
    let cpu = or_dash(run.cpu_us.map(|cpu| format!("{cpu:.0}")));
    let [p50, p99] = [run.latency_us.p50, run.latency_us.p99].map(format_millis);
    let ScenarioRun {
        scenario,
        connections,
        throughput,
        errors,
        ..
    } = run;

    format!(
        "{scenario:<18} {instances:>9} {connections:>5} {throughput:>10.0} {p50:>9} {p99:>9} \
         {cpu:>14} {errors:>7}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_as_wide_as_the_header() {
        let run = ScenarioRun::from_outcome(
            "find-unchanged",
            64,
            ArrivalModel::Closed,
            &LoadOutcome::default(),
        );
        let measured = ScenarioRun {
            instances: Some(1_000),
            cpu_us: Some(75.2),
            ..run.clone()
        };
        assert_eq!(
            [format_row(&run).len(), format_row(&measured).len()],
            [HEADER.len(); 2]
        );
        assert!(
            format_row(&run).ends_with(" -       0")
                && format_row(&measured).ends_with(" 75       0"),
            "{}",
            format_row(&measured)
        );
        assert_eq!(HEADER[INSTANCES_COLUMN].trim(), "instances");
    }
}
