//! Tracing: records spans, and exports them to a collector.
//!
//! Other crates use `span`. A finished span becomes a `record`, which `export` sends in an
//! `encoding`. `spec` is the user's configuration, which `settings` validates. `repeated` limits
//! the rate of a log line.

mod encoding;
pub mod export;
mod record;
pub mod repeated;
pub mod settings;
pub mod span;
pub mod spec;
