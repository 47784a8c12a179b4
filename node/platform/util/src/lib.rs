//! Small utilities that every layer uses. They read no clock, and do no I/O.
//!
//! | item | purpose |
//! |---|---|
//! | [`Instant`] | a reading of the monotonic clock, which pure code takes as an argument |
//! | [`wall_clock`] | detects steps of the wall clock |
//! | [`parse`] | reads names, JSON, sizes and durations |
//! | [`text`] | decodes the files of users |
//! | [`wildcard`] | matches patterns with `*` |
//! | [`human`] | writes numbers, sizes and times for people |
//! | [`work`] | limits the steps and the memory that one input may cost |
//!
//! An edit here rebuilds nearly every crate, so code with a single user belongs to that user.
//!
//! # Terms
//!
//! - In a work budget, a *step* is a unit of CPU work: about that of reading one byte.

pub mod human;
mod instant;
pub mod parse;
pub mod text;
pub mod wall_clock;
pub mod wildcard;
pub mod work;

pub use instant::Instant;

#[cfg(test)]
extern crate self as callboard_util;
#[cfg(test)]
#[path = "../../../../tests/fuzz/bodies/util.rs"]
pub mod fuzz_bodies;
