//! Configuration values and governance policies: the API of servicecomb-kie, below
//! `/v1/{project}/kie`, and `/v1/{project}/gov`.
//!
//! A value has a key, labels and a text of up to 128 KiB. Its domain counts its changes: clients
//! send the count that they know as `revision`, and get 304 as long as it is the same. A governance
//! policy is a value, too, because clients read their policies from there.
//!
//! `values`, `policies` and `files` have the handlers, which check with `input`, filter with
//! `query`, and write through `edit`. `poll` serves long polls, `track` records who has polled, and
//! `overview` lists values for operators. `upsert` sets one for them, and checks its `syntax`.
//!
//! # Storage layout
//!
//! | row | on | holds |
//! |---|---|---|
//! | `Configuration` | every node, in memory | a value with its labels, and its text if that is short |
//! | `ConfigurationHistory` | replicas, on disk | a value as it was at one revision, with its text |
//! | `ConfigurationChange` | every node, in memory | how often the domain has changed, and how many values it has |
//!
//! A text is short if it has at most `edit::SHORT_TEXT` bytes. So a node serves every poll that
//! changes nothing, and most others, from its own memory. A full domain has 10,000 values. They
//! take about 5 MB on each node if keys and texts are of usual length, and 120 MB in the worst
//! case: keys of 2 KiB, all labels of full length, a full history, texts of control characters.
//!
//! On the disk of a replica, the history of a value has at most `edit::HISTORY_BYTES` of texts: 5
//! GB for a full domain.

mod address;
pub(crate) mod edit;
pub(crate) mod error;
mod files;
pub(crate) mod input;
pub(crate) mod model;
pub mod overview;
mod policies;
mod policy_kind;
pub mod poll;
mod query;
mod routes;
mod rows;
pub mod syntax;
pub(crate) mod texts;
pub mod track;
pub mod upsert;
mod values;

#[cfg(test)]
mod test_client;

pub(crate) use address::request_tenant;
pub use address::{is_for_values, reads_default_values};
pub(crate) use routes::{HEALTH, routes};
