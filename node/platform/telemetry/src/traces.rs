//! Tracing: records spans, and exports them to a collector.

mod encoding;
pub mod export;
mod record;
pub mod repeated;
pub mod settings;
pub mod span;
pub mod spec;
