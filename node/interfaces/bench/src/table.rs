//! The summary table of `callboard bench`: the cost of a node's main operations, compared with a
//! plain proxy and with other binaries.
//!
//! Rates vary widely between machines, and from one minute to the next on the same machine. The
//! table therefore gives CPU time in **H**, the CPU time per request of a plain hyper proxy in the
//! same round. The compared runs are interleaved, and each figure is the median of the rounds.
//!
//! `row` defines what is measured, `servers` starts the servers, `rounds` measures them, `results`
//! takes the medians, and `markdown` and `chart` render them.

mod args;
mod chart;
mod markdown;
mod results;
mod rounds;
mod row;
mod servers;

pub use args::{SUBCOMMAND, TableBenchArgs, is_implied_by};
pub use markdown::format_aligned;
pub use rounds::{run, three_node_turn_rate};
