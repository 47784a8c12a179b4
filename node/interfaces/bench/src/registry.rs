//! Measures the service registry of a node, or any other server with the v4 API of ServiceComb.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use callboard_os::env::ProcessEnv;
use callboard_util::parse::duration::parse_go_duration;
use clap::Parser;

use crate::args::{BenchArgs, ReportOutput};
use crate::deployment::BenchDeployment;
use crate::load::RepeatMode;
use crate::registry_calls::{RegistryCall, RegistryTarget};
use crate::report::{self, BenchReport, ScenarioRun};
use crate::server_load::{ServerRun, send, table};
use crate::wire::PreparedRequest;
use crate::{http, measurement};

/// The name of this measurement on the command line.
pub const SUBCOMMAND: &str = "registry";

/// How long setup and cleanup may take.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of connections used for setup and cleanup.
const SETUP_CONNECTIONS: usize = 16;

/// Measure the service registry of a node, or any other server with its API.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "callboard bench registry",
    bin_name = "callboard bench registry",
    version
)]
pub struct RegistryBenchArgs {
    /// The registry [default: start a node, measure it and stop it]. What is registered there is
    /// removed at the end
    #[arg(long, value_name = "http://HOST:PORT")]
    pub url: Option<String>,
    /// Process ids of the registry at --url, to measure its processor time
    #[arg(long, value_name = "LIST", value_delimiter = ',', requires = "url")]
    pub pid: Vec<u32>,
    /// Kinds of requests
    #[arg(
        long,
        value_name = "LIST",
        value_delimiter = ',',
        hide_possible_values = true,
        default_value = "register,register-instance,register-again,heartbeat,find,find-unchanged"
    )]
    pub scenarios: Vec<RegistryCall>,
    /// Numbers of instances of the service that is looked for
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "1,100,1000",
          value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub instances: Vec<u16>,
    /// Numbers of connections
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "1,64",
          value_parser = clap::value_parser!(u16).range(1..))]
    pub connections: Vec<u16>,
    /// Duration of each run
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = parse_go_duration)]
    pub duration: Duration,
    /// Warm-up before each run, which is not counted
    #[arg(long, value_name = "TIME", default_value = "500ms", value_parser = parse_go_duration)]
    pub warm_up: Duration,
    /// Folder for the data of the started node [default: the folder of nodes]
    #[arg(long, value_name = "FOLDER")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub output: ReportOutput,
    /// More flags for the started node
    #[arg(last = true, value_name = "NODE FLAGS", conflicts_with = "url")]
    pub node_flags: Vec<String>,
}

/// Measures, prints the report, and returns the exit code.
///
/// # Errors
///
/// There is no registry, or it stopped during the measurement.
pub fn run(args: &RegistryBenchArgs, env: &ProcessEnv) -> anyhow::Result<u8> {
    let deployment_args = BenchArgs {
        // `--self`: start a node.
        own: args.url.is_none(),
        dapr_http: args.url.clone(),
        data_dir: args.data_dir.clone(),
        node_flags: args.node_flags.clone(),
        ..BenchArgs::parse_from(["callboard bench"])
    };

    let report = measurement::run_until_interrupted(&deployment_args, env, async |deployments| {
        measure(args, &deployments[0]).await
    })?;
    measurement::print(report, &args.output, table)
}

async fn measure(
    args: &RegistryBenchArgs,
    deployment: &BenchDeployment,
) -> anyhow::Result<BenchReport> {
    let processes = if args.url.is_some() {
        &args.pid
    } else {
        &deployment.processes
    };
    let target = RegistryTarget::new(&deployment.targets[0]);
    let runs = measure_calls(args, &target, processes).await;

    if args.url.is_some()
        && let Err(error) = remove_services(&target).await
    {
        eprintln!("callboard: the services of this measurement stay in the registry: {error:#}");
    }

    Ok(BenchReport {
        version: env!("CARGO_PKG_VERSION"),
        machine: report::machine(),
        sync_us: deployment
            .directory
            .as_deref()
            .and_then(measurement::sync_cost),
        runs: runs?,
        reminders: None,
        derived: Vec::new(),
    })
}

async fn measure_calls(
    args: &RegistryBenchArgs,
    target: &RegistryTarget,
    processes: &[u32],
) -> anyhow::Result<Vec<ScenarioRun>> {
    prepare(target, &args.instances).await?;

    let mut runs = Vec::new();
    for connections in &args.connections {
        for call in &args.scenarios {
            for instances in call.instance_counts(&args.instances) {
                runs.push(
                    measure_call(args, target, processes, *call, instances, *connections).await?,
                );
            }
        }
    }
    Ok(runs)
}

/// Registers the services and instances that the measured requests need.
async fn prepare(target: &RegistryTarget, instance_counts: &[u16]) -> anyhow::Result<()> {
    let (services, instances) = target.setup_requests(instance_counts);
    for requests in [services, instances] {
        let outcome = send(
            target.address,
            requests,
            SETUP_CONNECTIONS,
            SETUP_TIMEOUT,
            RepeatMode::Once,
        )
        .await?;
        ensure!(
            outcome.errors() == 0,
            "the registry refuses services or instances: {:?}",
            outcome.refused
        );
    }
    Ok(())
}

/// Removes every service of the measurement, with its instances.
async fn remove_services(target: &RegistryTarget) -> anyhow::Result<()> {
    let (status, body) = http::fetch_once(target.address, &target.list()).await?;
    ensure!(status == 200, "the list of services has status {status}");

    let requests = target.removal_requests(&serde_json::from_slice(&body)?);
    if !requests.is_empty() {
        let outcome = send(
            target.address,
            requests,
            SETUP_CONNECTIONS,
            SETUP_TIMEOUT,
            RepeatMode::Once,
        )
        .await?;
        ensure!(outcome.errors() == 0, "statuses {:?}", outcome.refused);
    }
    Ok(())
}

async fn measure_call(
    args: &RegistryBenchArgs,
    target: &RegistryTarget,
    processes: &[u32],
    call: RegistryCall,
    instances: Option<u16>,
    connections: u16,
) -> anyhow::Result<ScenarioRun> {
    let mut requests = target.requests(call, instances.unwrap_or(1), connections);
    if call == RegistryCall::FindUnchanged {
        requests = vec![prepare_find_unchanged(target, instances.unwrap_or(1)).await?];
    }

    // A new registration cannot be repeated, so a tenth of them is set aside for the warm-up.
    let (repeat, warm_up) = if call.creates_record() {
        let measured_count = requests.len() - requests.len() / 10;
        (RepeatMode::Once, requests.split_off(measured_count))
    } else {
        (RepeatMode::Forever, requests.clone())
    };

    let run = ServerRun {
        name: call.name(),
        address: target.address,
        processes,
        connections: usize::from(connections),
        warm_up: args.warm_up,
        duration: args.duration,
    };
    Ok(ScenarioRun {
        instances,
        ..run.measure(warm_up, requests, repeat).await?
    })
}

/// Builds a find request with the registry's current revision, and checks that it gets a 304.
async fn prepare_find_unchanged(
    target: &RegistryTarget,
    instances: u16,
) -> anyhow::Result<PreparedRequest> {
    let (status, body) =
        http::fetch_once(target.address, &target.revision_query(instances)).await?;
    let response: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let revision = response["services"]["updated"][0]["rev"].as_str();
    let revision =
        revision.with_context(|| format!("a query without a revision, status {status}"))?;

    let request = target.find(instances, revision);
    let (status, _) = http::fetch_once(target.address, &request).await?;
    ensure!(
        status == 304,
        "a find with the revision that the registry has told has status {status}"
    );
    Ok(request.into())
}
