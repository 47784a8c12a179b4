//! Pub/sub Components, subscriptions and CloudEvents. `callboard-pubsub-core` decides how events
//! are delivered.
//!
//! | module | subject |
//! |---|---|
//! | [`component`] | a Component `pubsub.*`: its settings, and which app may use which topic |
//! | [`broker_kind`] | the broker that the type of a Component names |
//! | [`broker_rules`] | the settings and metadata of other brokers, each obeyed or refused |
//! | [`group_start`] | where a new consumer group begins |
//! | [`server_identity`] | whether two Components name the same server |
//! | [`aliases`], [`sharing`] | the topics and the protections that such Components share |
//! | [`subscription`] | subscriptions of all kinds, which of them count, and their routing rules |
//! | [`expression`] | CEL over an event, within a budget |
//! | [`envelope`], [`bulk`] | turn what an app publishes into the events that are stored |
//! | [`received`] | reads a stored event for a subscriber |

pub mod aliases;
pub mod broker_kind;
pub mod broker_rules;
pub mod bulk;
pub mod component;
pub mod envelope;
pub mod expression;
pub mod group_start;
mod pattern;
pub mod received;
pub mod server_identity;
pub mod sharing;
pub mod subscription;
