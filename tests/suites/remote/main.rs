//! Dapr's behaviour with several sidecars, on a cluster of real nodes that all tests here share.
//!
//! `CONFORMANCE.md` maps the lines that need several nodes to these tests. Each test names the path
//! of its line.

mod access;
mod call;
mod dotnet;
mod drain;
mod invoke;
mod jobs;
mod policies;
mod readiness;
mod reminders;
mod shutdown;
mod stage;
mod turns;
