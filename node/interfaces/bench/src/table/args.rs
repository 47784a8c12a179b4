//! The flags of `callboard bench table`, the summary of what a node's main operations cost.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use callboard_util::parse::duration::parse_go_duration;
use clap::Parser;

use super::row::BenchRow;

/// The name of this measurement on the command line.
pub const SUBCOMMAND: &str = "table";
/// The flags that no other measurement has.
const TABLE_ONLY_FLAGS: [&str; 5] = ["--binary", "--compare", "--rows", "--rounds", "--chart"];

/// Measure the main jobs of a node beside a plain proxy, and print a table in Markdown.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "callboard bench table",
    bin_name = "callboard bench table",
    version
)]
pub struct TableBenchArgs {
    /// The callboard binary to measure [default: the one beside this program]
    #[arg(long, value_name = "PATH")]
    pub binary: Option<PathBuf>,
    /// Another callboard binary to measure in turns with it; can be repeated
    #[arg(long, value_name = "PATH")]
    pub compare: Vec<PathBuf>,
    /// The rows to measure, and with them the rows that they need [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub rows: Vec<BenchRow>,
    /// Number of rounds; the table shows the medians
    #[arg(long, value_name = "N", default_value_t = 3,
          value_parser = clap::value_parser!(u8).range(1..))]
    pub rounds: u8,
    /// Duration of one row of one binary in one round
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_go_duration)]
    pub duration: Duration,
    /// Number of actors to call; all are activated before the first round
    #[arg(long, value_name = "N", default_value_t = 10_000,
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub actors: u32,
    /// Draw a bar chart of the table into this file
    #[arg(long, value_name = "FILE.svg")]
    pub chart: Option<PathBuf>,
    /// The program to compare the ingress with
    #[arg(long, value_name = "PROGRAM", default_value = "nginx")]
    pub nginx: PathBuf,
    /// Folder for the data of the nodes [default: beside the data of other nodes]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// More flags for all started nodes
    #[arg(last = true, value_name = "NODE FLAGS")]
    pub node_flags: Vec<String>,
}

/// Whether arguments without a subcommand imply the table: there are none, or one is a flag that
/// only the table has.
pub fn is_implied_by(args: &[OsString]) -> bool {
    let mut flags = args
        .iter()
        .filter_map(|arg| arg.to_str()?.split('=').next())
        .take_while(|arg| *arg != "--");
    args.is_empty() || flags.any(|flag| TABLE_ONLY_FLAGS.contains(&flag))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_needs_no_subcommand() {
        let meant = |line: &str| {
            is_implied_by(
                &line
                    .split_whitespace()
                    .map(OsString::from)
                    .collect::<Vec<_>>(),
            )
        };
        assert!(meant("") && meant("--duration 1s --rows=call") && meant("--chart a.svg"));
        assert!(!meant("--self") && !meant("--help") && !meant("--self -- --rows"));
    }
}
