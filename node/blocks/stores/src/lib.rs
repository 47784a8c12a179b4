//! Dapr's APIs for stores: state, distributed locks, secrets and configuration.
//!
//! This crate has no storage of its own. Values, locks and configuration items are rows of the
//! built-in store, which it reads and writes through the actor runtime. Secrets come from the
//! stores of `callboard-resources`. Each request looks up its Component there, so a changed file
//! takes effect at once.
//!
//! ```text
//!   state          keys and values, transactions, and the outbox
//!   locks          locks that expire, with fencing tokens
//!   secrets        reads of secret stores, as the Configuration allows
//!   configuration  items that apps read and watch, on top of `state`
//!     admin          the cluster API for items and their history
//!     inventory      the query for the configuration stores of all nodes
//!   item_history   writes the items of a configuration store, and keeps their earlier values
//!   bucket         maps a store to its buckets
//!   store_call     tags the span of a gRPC call with its store
//!   metrics        counts and times operations, by component
//! ```
//!
//! Each of the four APIs implements [`DaprApi`](callboard_handler::DaprApi), and has the same
//! files. `route` names its routes and methods, and `context` holds what its handlers use. `http`
//! and `grpc` decode requests and encode responses. `operations` does the work for both, so that
//! one cause gives the same error over both protocols.
//!
//! # Terms
//!
//! - A *bucket* is the set of keys with the same store, key prefix and partition key. It is stored
//!   like the state of one actor, so it is stored in one partition.
//!
//! # Guarantees
//!
//! - The changes of a request in one bucket commit together or not at all
//!   (`state/operations.rs`, `write`).
//! - `partitionBy` does not change on a store with values (`state/operations/layout.rs`; for
//!   imports and restores `node/interfaces/commands/src/store_layout.rs`).
//! - All nodes agree on whether a store ignores `partitionKey`, and that never changes
//!   (`state/operations/partition_keys.rs`).
//! - A lock that has expired is not granted (`locks/operations.rs`, `may_grant`).

// The future of a handler contains those of the actors. Its type is deeper than the default limit.
#![recursion_limit = "256"]

mod bucket;
pub mod configuration;
mod item_history;
pub mod locks;
mod metrics;
pub mod problems;
pub mod secrets;
pub mod state;
mod store_call;

pub use metrics::ComponentCalls;
