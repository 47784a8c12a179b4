//! The registration of a consumer group in the log, and the *cursor*, its stored position, that it
//! then gets in each shard of the topic.
//!
//! [`GroupStart`] says where the user wants the group to begin.

use std::time::Duration;

use callboard_dapr::pubsub::group_start::GroupStart;
use callboard_machine::partition::topic::{
    CursorTerms, GroupRecord, GroupTerms, NodeRun, ShardHead, TopicOp,
};
use callboard_types::Timestamp;
use serde::{Deserialize, Serialize};

/// What a node registers for one of its groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GroupSettings {
    /// Where the group begins. Ignored if the group is already registered.
    pub start: GroupStart,
    /// The component's `retention`. `None`: the default.
    pub retention: Option<Duration>,
    /// Whether the group ends with its node.
    pub is_ephemeral: bool,
    /// The fingerprint of its subscription for actors. Groups with the same fingerprint are the
    /// same subscription under different names.
    pub actor_target: Option<u64>,
}

impl GroupSettings {
    /// Builds the operation with which the node of `run` registers the group.
    pub fn register_op(self, topic: &str, group: &str, run: NodeRun, now: Timestamp) -> TopicOp {
        let since = match self.start {
            GroupStart::Oldest => None,
            GroupStart::Now | GroupStart::NowUnlessFirst => Some(now),
            GroupStart::At(seconds) => Some(Timestamp::from_secs(seconds.into())),
        };
        let terms = GroupTerms {
            retention: self.retention,
            ends_with: self.is_ephemeral.then_some(run),
            gets_all_if_first: self.start == GroupStart::NowUnlessFirst,
        };

        TopicOp::Register {
            topic: topic.to_owned(),
            group: group.to_owned(),
            since,
            terms,
        }
    }
}

/// Where a registered group gets its cursor in one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CursorStart {
    /// The earliest publish time that the group wants. With `None`, it wants all retained events.
    pub since: Option<Timestamp>,
    /// The terms that are stored with the cursor.
    pub terms: CursorTerms,
}

impl CursorStart {
    /// Computes where the cursor of `group` begins, or returns `None` if it is not registered for
    /// `topic`.
    ///
    /// `registry` has at least the groups of that topic.
    pub fn for_group(
        registry: &[GroupRecord],
        topic: &str,
        group: &str,
        head: ShardHead,
    ) -> Option<Self> {
        let covering = || registry.iter().filter(|record| record.covers(topic));
        let registration = covering()
            .filter(|record| record.group == group)
            .min_by_key(|record| record.order)?;

        let is_first = !covering()
            .any(|other| other.terms.ends_with.is_none() && other.order < registration.order);
        let gets_all = is_first && registration.terms.gets_all_if_first;
        let is_late = !is_first || head.retained.events > 0;

        let terms = CursorTerms {
            is_ephemeral: registration.terms.ends_with.is_some(),
            skips_expired_by: is_late.then_some(registration.seen_at),
        };
        Some(Self {
            since: if gets_all { None } else { registration.since },
            terms,
        })
    }
}

#[cfg(test)]
mod tests {
    use callboard_dapr::pubsub::broker_kind::BrokerKind;
    use callboard_dapr::pubsub::group_start::UUID_PLACEHOLDER;
    use callboard_types::NodeId;

    use super::*;

    /// Registers the groups in this order. Returns for each whether it gets the history of `topic`.
    fn get_history(broker: BrokerKind, groups: &[(&str, &str)], topic: &str) -> Vec<bool> {
        let mut registry = Vec::new();
        for (order, (pattern, group)) in (1..).zip(groups) {
            let is_ephemeral = *group == UUID_PLACEHOLDER;
            let settings = GroupSettings {
                start: GroupStart::default_for(broker, is_ephemeral),
                is_ephemeral,
                ..GroupSettings::default()
            };
            let op = settings.register_op(
                pattern,
                group,
                NodeRun {
                    node: NodeId(1),
                    node_start: 1,
                },
                Timestamp(5),
            );
            let TopicOp::Register {
                topic,
                group,
                since,
                terms,
            } = op
            else {
                panic!("no registration")
            };
            registry.push(GroupRecord {
                topic,
                group,
                since,
                seen_at: Timestamp(5),
                order,
                terms,
            });
        }
        let starts = groups.iter().filter_map(|(_, group)| {
            CursorStart::for_group(&registry, topic, group, ShardHead::default())
        });
        starts.map(|start| start.since.is_none()).collect()
    }

    #[test]
    fn the_first_durable_group_of_each_topic_gets_everything_and_later_ones_follow_their_broker() {
        let groups = [
            ("orders", UUID_PLACEHOLDER),
            ("orders", "shop"),
            ("orders", "billing"),
            ("*", "audit"),
        ];
        assert_eq!(
            get_history(BrokerKind::Redis, &groups, "orders"),
            [false, true, true, true]
        );
        assert_eq!(
            get_history(BrokerKind::Kafka, &groups, "orders"),
            [false, true, false, false]
        );
        assert_eq!(get_history(BrokerKind::Kafka, &groups, "stock"), [true]);
    }
}
