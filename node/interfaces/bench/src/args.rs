//! The flags of `callboard-bench`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use callboard_util::parse::duration::parse_go_duration;
use clap::Parser;

use crate::app::EchoProtocol;
use crate::scenario::Scenario;

const AFTER_HELP: &str = "\
Without arguments, `callboard bench` prints a table of the main jobs of a node, like `callboard bench table`.
`callboard bench registry` measures the service registry, `callboard bench ingress` the HTTP ingress,
`callboard bench pubsub` publishes and deliveries, `callboard bench workflow` workflows, and
`callboard bench scaling` clusters on a slow network. `callboard bench cost` counts the instructions
and system calls of a request. Each of these has flags of its own.

The closed loop sends each request after the response to the last one, and shows throughput. The open
loop sends requests at a fixed rate, and shows latency, counted from the time the request was due.

To measure another sidecar, start the echo app beside it (`callboard-bench echo --port 8080`) and give
--dapr-http, --app and --app-id. `grpc-proxy` needs an app that speaks gRPC: start the echo app with
`--protocol grpc`, and give `--app-protocol grpc`.";

/// Measure a node, or any other Dapr endpoint.
#[derive(Debug, Clone, Parser)]
#[command(name = "callboard bench", version, after_help = AFTER_HELP)]
pub struct BenchArgs {
    /// Start a node with the echo app, measure it and stop it
    #[arg(long = "self", conflicts_with_all = ["dapr_http", "app"])]
    pub own: bool,
    /// The binary of the started nodes. `None`: the one beside this program.
    #[arg(skip)]
    pub binary: Option<PathBuf>,
    /// The command that runs this binary, such as a profiler. Empty: none.
    #[arg(skip)]
    pub wrapper: Vec<OsString>,
    /// With --self: also start a cluster of N nodes, and compare it with the single node
    #[arg(long, value_name = "N", requires = "own",
          value_parser = clap::value_parser!(u8).range(3..=9))]
    pub nodes: Option<u8>,
    /// HTTP API of the sidecar [default: the node of --app-id on this machine]
    #[arg(long, value_name = "http://HOST:PORT")]
    pub dapr_http: Option<String>,
    /// gRPC API of the sidecar
    #[arg(long, value_name = "http://HOST:PORT", requires = "dapr_http")]
    pub dapr_grpc: Option<String>,
    /// Protocol of the sidecar's app
    #[arg(long, value_name = "PROTOCOL", default_value = "http")]
    pub app_protocol: EchoProtocol,
    /// Address of the echo app, for `direct` and for reminders
    #[arg(long, value_name = "http://HOST:PORT")]
    pub app: Option<String>,
    /// Metrics of the node, for transactions per sync [default: those of the node on this machine]
    #[arg(long, value_name = "http://HOST:PORT")]
    pub metrics: Option<String>,
    /// Id of the app to invoke
    #[arg(long, value_name = "ID", default_value = "echo")]
    pub app_id: String,
    /// Actor type to call; it must have the methods of the echo app
    #[arg(long, value_name = "TYPE", default_value = super::app::ACTOR_TYPE)]
    pub actor_type: String,
    /// Scenarios of the closed loop
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = scenario,
          default_value = "direct,invoke,grpc-proxy,noop,grpc-noop,rw,hot-noop,hot-rw")]
    pub scenarios: Vec<Scenario>,
    /// Numbers of connections of the closed loop
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "1,16,64,256",
          value_parser = clap::value_parser!(u16).range(1..))]
    pub connections: Vec<u16>,
    /// Requests per second of the open loop; 0 = no open loop
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "1000",
          value_parser = rate)]
    pub rates: Vec<f64>,
    /// Scenarios of the open loop
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = scenario,
          default_value = "direct,invoke,noop,rw")]
    pub open_scenarios: Vec<Scenario>,
    /// Number of connections of the open loop
    #[arg(long, value_name = "N", default_value_t = 64,
          value_parser = clap::value_parser!(u16).range(1..))]
    pub open_connections: u16,
    /// Duration of each run
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_go_duration)]
    pub duration: Duration,
    /// Warm-up before each run, which is not counted
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_go_duration)]
    pub warm_up: Duration,
    /// Number of actors to call
    #[arg(long, value_name = "N", default_value_t = 1_000,
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub actors: u32,
    /// Size of each request's body in bytes
    #[arg(long, value_name = "N", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    pub body: u32,
    /// Number of reminders to register; 0 = none
    #[arg(long, value_name = "N", default_value_t = 1_000,
          value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    pub reminders: u32,
    /// Time over which the due times of the reminders are spread
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_go_duration)]
    pub reminder_window: Duration,
    /// Threads of the load generator
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u8).range(1..=64))]
    pub threads: u8,
    /// Folder on the disk whose syncs are measured [default: the node's data]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub output: ReportOutput,
    /// With --self: more flags for the node
    #[arg(last = true, value_name = "NODE FLAGS")]
    pub node_flags: Vec<String>,
}

/// Where a report goes.
#[derive(Debug, Clone, clap::Args)]
pub struct ReportOutput {
    /// Print JSON instead of the table
    #[arg(long)]
    pub json: bool,
    /// Write the JSON also to this file
    #[arg(long = "output", value_name = "FILE")]
    pub file: Option<PathBuf>,
}

fn scenario(name: &str) -> Result<Scenario, String> {
    let names = || Scenario::ALL.map(Scenario::name).join(", ");
    Scenario::parse(name).ok_or_else(|| format!("unknown scenario; the scenarios are {}", names()))
}

fn rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if rate == 0.0 || (0.1..=1e6).contains(&rate) => Ok(rate),
        Ok(_) | Err(_) => Err("give a rate from 0.1 to 1000000, or 0".to_owned()),
    }
}
