//! The flags of `callboard bench scaling`.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use callboard_util::parse::duration::parse_go_duration;
use callboard_util::parse::quantity;
use clap::Parser;

use super::row::ScalingRow;

/// The name of this measurement on the command line.
pub const SUBCOMMAND: &str = "scaling";

/// Measure clusters with a slow network between their nodes, and print a table in Markdown.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "callboard bench scaling",
    bin_name = "callboard bench scaling",
    version
)]
pub struct ScalingBenchArgs {
    /// The callboard binary to measure [default: the one beside this program]
    #[arg(long, value_name = "PATH")]
    pub binary: Option<PathBuf>,
    /// Another callboard binary to measure after it; can be repeated
    #[arg(long, value_name = "PATH")]
    pub compare: Vec<PathBuf>,
    /// The rows to measure [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub rows: Vec<ScalingRow>,
    /// Round trip between two nodes, in the rows that count round trips
    #[arg(long, value_name = "TIME", default_value = "150ms", value_parser = round_trip)]
    pub round_trip: Duration,
    /// Bytes per second that each node can send, and receive, in the row `bandwidth`
    #[arg(long, value_name = "SIZE", default_value = "500k", value_parser = bandwidth)]
    pub bandwidth: NonZeroU64,
    /// Duration of each run under load, and of each count of idle traffic
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_go_duration)]
    pub duration: Duration,
    /// Rows of 64 bytes that a joining node must copy
    #[arg(long, value_name = "N", default_value_t = 64_000)]
    pub join_rows: u32,
    /// Number of gateways to compare with 10; each needs about 100 MB of memory
    #[arg(long, value_name = "N", default_value_t = 100,
          value_parser = clap::value_parser!(u16).range(11..=1_000))]
    pub gateways: u16,
    /// Wait before idle traffic is counted; the links of a gateway's start stay open for a minute
    #[arg(long, value_name = "TIME", default_value = "70s", value_parser = parse_go_duration)]
    pub idle_after: Duration,
    /// Folder for the data of the nodes [default: beside the data of other nodes]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// More flags for all started nodes
    #[arg(last = true, value_name = "NODE FLAGS")]
    pub node_flags: Vec<String>,
}

impl ScalingBenchArgs {
    /// Converts a duration to a number of round trips.
    pub fn in_round_trips(&self, time: Duration) -> f64 {
        time.div_duration_f64(self.round_trip)
    }
}

fn round_trip(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_millis(2)..=Duration::from_secs(1);
    parse_go_duration(text)
        .ok()
        .filter(|time| allowed.contains(time))
        .ok_or("give a time from 2ms to 1s")
}

fn bandwidth(text: &str) -> Result<NonZeroU64, &'static str> {
    quantity::parse(text)
        .ok()
        .and_then(NonZeroU64::new)
        .ok_or("give a size above 0, such as 500k or 2M")
}
