//! The formats of Dapr that users and apps write, and what they mean.
//!
//! The resource files, the app channel and the commands must read these formats without running the
//! building block that acts on them. So the formats are here, and the state machines are in the
//! core of each block. This crate reads no clock, and does no I/O.
//!
//! | module | format |
//! |---|---|
//! | [`actor_config`] | an app's response to `GET /dapr/config` |
//! | [`reminder`] | reminders and jobs, with their schedules and failure policies |
//! | [`pubsub`] | pub/sub Components, subscriptions and CloudEvents |
//!
//! # Terms
//!
//! - In a work budget, a *step* is a unit of CPU work: about that of reading one byte.
//!
//! # Guarantees
//!
//! A second pub/sub Component for the same broker (an alias) gives no access to a protected topic,
//! and hides no stored events (`pubsub/aliases.rs`;
//! `node/blocks/pubsub/server/src/alias_resolver.rs`).

pub mod actor_config;
pub mod pubsub;
pub mod reminder;

#[cfg(test)]
extern crate self as callboard_dapr;
#[cfg(test)]
#[path = "../../../../tests/fuzz/bodies/dapr.rs"]
pub mod fuzz_bodies;
