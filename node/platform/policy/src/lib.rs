//! Evaluates the policies that users configure: access control and resiliency.
//!
//! `callboard-resources` reads the policies from their files. This crate reads no clock, and does
//! no I/O.
//!
//! | module | decides |
//! |---|---|
//! | [`access`] | which callers may call which operations of an app |
//! | [`path_readings`], [`verb_readings`] | how a server may interpret a request, so that no spelling evades a rule |
//! | [`resiliency`] | timeouts, retries, circuit breakers and outlier ejection |
//! | [`workflow`] | the limits and the retention of workflows, and the operations that access rules name |
//! | [`fingerprint`] | whether two requests or two settings are the same |
//!
//! # Guarantees
//!
//! - An app of another node calls only what the access list allows (`access.rs`, checked in
//!   `node/blocks/invoke/src/local.rs`).
//! - A rule about a path holds for every way in which a server may read that path. An actor id from
//!   an untrusted source must have only one such reading (`path_readings.rs`).

pub mod access;
pub mod fingerprint;
pub mod path_readings;
pub mod resiliency;
pub mod verb_readings;
pub mod workflow;
