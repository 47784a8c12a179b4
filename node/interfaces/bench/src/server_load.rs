//! Measures one server: rates, latencies, and its processor time per request. The load generator
//! shares the processor with the server, so the processor time says more than the rate.

use std::net::SocketAddr;
use std::time::Duration;

use crate::load::{self, ArrivalModel, LoadOutcome, LoadPlan, RepeatMode};
use crate::report::{BenchReport, ScenarioRun, ms};
use crate::wire::PreparedRequest;
use crate::{report, usage};

const HEADER: &str =
    "request            instances  conn      req/s    p50 ms    p99 ms  server CPU us  errors";
/// The column that only the service registry has.
const INSTANCES: std::ops::Range<usize> = 18..28;

/// One run against a server.
pub struct ServerRun<'a> {
    pub name: &'static str,
    pub address: SocketAddr,
    /// The processes whose time is measured. Empty: unknown.
    pub processes: &'a [u32],
    pub connections: usize,
    pub warm_up: Duration,
    pub duration: Duration,
}

impl ServerRun<'_> {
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
        let (outcome, used) = usage::during(self.processes, sending).await;
        let (outcome, used) = (outcome?, used.map(|used| used.time.as_secs_f64()));
        let sent = outcome.latencies.len() + outcome.errors();
        let run = ScenarioRun {
            cpu_us: used
                .filter(|_| !self.processes.is_empty() && sent > 0)
                .map(|used| used * 1e6 / sent as f64),
            ..ScenarioRun::of(self.name, self.connections, ArrivalModel::Closed, &outcome)
        };
        eprintln!("{}", report::progress(&run));
        Ok(run)
    }
}

pub async fn send(
    to: SocketAddr,
    requests: Vec<PreparedRequest>,
    connections: usize,
    duration: Duration,
    repeat: RepeatMode,
) -> anyhow::Result<LoadOutcome> {
    let plan = LoadPlan {
        to: [to].into(),
        requests: requests.into(),
        connections,
        arrival: ArrivalModel::Closed,
        warm_up: Duration::ZERO,
        duration,
        repeat,
    };
    load::run_on_threads(plan, 1).await
}

pub fn table(report: &BenchReport) -> String {
    let mut out = String::new();
    // Writing to a string cannot fail.
    let _ = report.write_head(&mut out);
    let has_instances = report.runs.iter().any(|run| run.instances.is_some());
    for mut line in [HEADER.to_owned()]
        .into_iter()
        .chain(report.runs.iter().map(row))
    {
        if !has_instances {
            line.replace_range(INSTANCES, "");
        }
        out += &(line + "\n");
    }
    for figure in &report.derived {
        out += &format!("{:.2} {:<2}  {}\n", figure.value, figure.unit, figure.name);
    }
    out
}

fn row(run: &ScenarioRun) -> String {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let instances = or_dash(run.instances.map(|instances| instances.to_string()));
    let cpu = or_dash(run.cpu_us.map(|cpu| format!("{cpu:.0}")));
    let [p50, p99] = [run.latency_us.p50, run.latency_us.p99].map(ms);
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
        let run = ScenarioRun::of(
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
        assert_eq!([row(&run).len(), row(&measured).len()], [HEADER.len(); 2]);
        assert!(
            row(&run).ends_with(" -       0") && row(&measured).ends_with(" 75       0"),
            "{}",
            row(&measured)
        );
        assert_eq!(HEADER[INSTANCES].trim(), "instances");
    }
}
