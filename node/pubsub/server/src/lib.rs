//! Pub/sub on a node. The log of the partitions is the broker: there is no second store.
//!
//! ```text
//!   subscriber_sync  which nodes serve which subscriptions
//!   group_claims   which consumer groups the app may use, and how many subscriptions
//!   group_problems lists groups that are absent, or have given up events
//!   broker         publishes, and delivers the events of the partitions that this node owns
//!   subscriber     the subscriptions of this node's app, and the deliveries to it
//!   actor_turns    turns an event into a call of an actor
//!   dropped        lists lost events among the problems of the node
//! ```

// The future of a publish nests router, owner and log, which is deeper than the default allows.
#![recursion_limit = "256"]

pub mod actor_turns;
pub mod broker;
mod dropped;
pub mod group_claims;
pub mod group_problems;
pub mod subscriber;
pub mod subscriber_sync;
