//! The table of `callboard bench`: what the main jobs of a node cost, beside a plain proxy and
//! other binaries.
//!
//! Rates differ much between machines, and between two minutes on one machine. So the table gives
//! CPU time in **H**, the CPU time per request of a plain hyper proxy in the same
//! round. The compared runs take turns, and each figure is the median of the rounds.
//!
//! `row` says what is measured, `rounds` measures it with the servers of `servers`, `results` takes
//! the medians, and `markdown` and `chart` show them.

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
