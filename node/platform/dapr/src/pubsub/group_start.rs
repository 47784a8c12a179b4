//! Decides at which event of a topic a new consumer group begins.
//!
//! The user's offset takes precedence. Without one, an ephemeral group, which lasts only as long as
//! its node, gets only future events. The first durable group of a topic gets everything, and a
//! later one begins where it would with the broker that its Component names. The log orders the
//! registrations, so all shards agree on the first group, also for a subscription with a wildcard.
//!
//! Source: Dapr's components. That of Redis creates a group at the id 0, and that of `JetStream`
//! delivers all by default. Kafka's begins at the newest offset. The others give a group a new
//! queue, which is empty.

use serde::{Deserialize, Serialize};

use super::broker_kind::BrokerKind;

/// A group whose name has this placeholder is ephemeral.
pub const UUID_PLACEHOLDER: &str = "{uuid}";

/// Which of the retained events a new group gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum GroupStart {
    /// All retained events.
    #[default]
    Oldest,
    /// Only future events.
    Now,
    /// All if it is the first durable group of the topic, and otherwise none.
    NowUnlessFirst,
    /// Those from this Unix time on, in seconds.
    At(u32),
}

impl GroupStart {
    /// Returns the start of a group for which the user has set no offset.
    pub fn default_for(broker: BrokerKind, is_ephemeral: bool) -> Self {
        if is_ephemeral {
            Self::Now
        } else if matches!(
            broker,
            BrokerKind::BuiltIn | BrokerKind::Redis | BrokerKind::JetStream
        ) {
            Self::Oldest
        } else {
            Self::NowUnlessFirst
        }
    }

    /// Parses an offset keyword of Callboard, Kafka, `JetStream`, Pulsar or `RocketMQ`.
    pub(crate) fn from_name(word: &str) -> Option<Self> {
        match word.to_ascii_lowercase().replace('_', "").as_str() {
            "oldest" | "all" | "earliest" | "consumefromfirstoffset" => Some(Self::Oldest),
            "now" | "newest" | "new" | "latest" | "consumefromlastoffset" => Some(Self::Now),
            _ => None,
        }
    }
}
