//! `callboard bench scaling`: measures how a cluster behaves on a realistic network and as it
//! grows.
//!
//! Each row of the printed table starts a cluster of its own, whose nodes reach each other only
//! through relays, which add delay and limit bandwidth. Most figures are counts or ratios, such as
//! a time in round trips of a slow network. They depend little on the machine and on the build.
//!
//! `row` says what is measured, `run` measures the rows and prints them, and `cluster` starts the
//! nodes. `join`, `round_trips` and `growth` have the measurements.

mod args;
mod cluster;
mod growth;
mod join;
mod round_trips;
mod row;
mod run;

pub use args::{SUBCOMMAND, ScalingBenchArgs};
pub use run::run;
