//! The rules by which the built-in broker delivers events, without a clock, a task or I/O.
//!
//! `callboard-pubsub-server` gives them rows, apps and the time. The formats of Components,
//! subscriptions and events are in [`callboard_dapr::pubsub`].
//!
//! | module | decides |
//! |---|---|
//! | [`registration`] | how a consumer group is registered, and where its cursors begin |
//! | [`shard`] | which event of a shard goes out next, and what its outcome changes |
//! | [`delivery`] | what an app gets with an event, and what its response means |
//! | [`dead_letter`] | the metadata that says where and why a dead letter has failed |
//!
//! # Terms
//!
//! - A *parked* event is one that a consumer group has given up on, kept for an operator to
//!   redeliver or discard.
//! - A *shard* is one ordered part of a topic, stored in one partition.
//! - A *cursor* is the stored progress of one consumer group in one shard.
//!
//! # Guarantees
//!
//! - An event is acknowledged only after its outcome, and overtakes no earlier one of its key or
//!   actor (`shard/window.rs`).
//! - A node subscribes only in the name of its own app, so it gets no event of another namespace
//!   (`shard/directory.rs`, `valid_offers`).

pub mod dead_letter;
pub mod delivery;
pub mod registration;
pub mod shard;
pub mod topic_index;
