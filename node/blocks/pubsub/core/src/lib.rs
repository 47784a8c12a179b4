//! What pub/sub decides, without clock, task or I/O. The crate `callboard-pubsub-server` gives it rows, apps and time.
//!
//! ```text
//!   component      a Component `pubsub.*`: its settings, and which app may use which topic
//!   aliases        which names of one broker share their topics
//!   sharing        the protected topics that those names tell each other
//!   server_identity  whether two Components name the same server
//!   broker_kind    the broker that the type of a Component names
//!   broker_rules   the settings and metadata of other brokers: obeyed or refused
//!   group_start    where a new consumer group begins
//!   envelope       makes the event that is stored out of what an app publishes
//!   bulk           reads the entries of a bulk publish
//!   received       reads a stored event for a subscriber
//!   expression     CEL over an event, within a budget
//!   pattern        the regular expressions of CEL
//!   subscription   subscriptions of all kinds, which of them count, and where an event goes
//!   delivery       what an app gets with an event, and what its answer means
//!   dead_letter    the metadata that says where and why a dead letter has failed
//!   shard          which event of a shard goes out next, and what its outcome changes
//! ```

pub mod aliases;
pub mod broker_kind;
pub mod broker_rules;
pub mod bulk;
pub mod component;
pub mod dead_letter;
pub mod delivery;
pub mod envelope;
pub mod expression;
pub mod group_start;
mod pattern;
pub mod received;
pub mod server_identity;
pub mod shard;
pub mod sharing;
pub mod subscription;
