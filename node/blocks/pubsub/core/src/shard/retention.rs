//! Decides which events of a shard may be deleted, and which consumer groups are forgotten.
//!
//! A group's *cursor* is the first position that it still needs. An event waits until every group
//! has passed it. Then it is retained, until it is older than the retention time or its disk space
//! is needed. In a topic without a group all new events wait, up to its limit. An expired event
//! goes earlier if only absent groups still need it; a group that runs gets it, for its dead
//! letters.
//!
//! The caller reads the cursors first and the registry of groups afterwards. So every group that
//! was registered before the others had passed an event is known here, and gets a cursor in the
//! same command as the *trim*, which deletes old events.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_machine::limits::MAX_GROUPS;
use callboard_machine::partition::topic::{
    GroupProgress, GroupRecord, MARK_TTL, ShardHead, ShardProgress, StoredEvent, TopicOp,
};
use callboard_types::Timestamp;

use super::publish::{MAX_BYTES, MAX_EVENTS};

/// A group that has not registered for this long is forgotten when its space is needed.
pub const GROUP_TTL: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The owner forgets no group before it has watched the shard for this long. After a long stop of
/// the cluster or a restore, the subscribers need time to register again.
pub const MIN_WATCH_TIME: Duration = Duration::from_secs(3_600);
/// An expired event stays this much longer, so that a subscriber that restarts still makes its dead
/// letter.
const EXPIRY_GRACE: Duration = Duration::from_secs(60);
/// The retention time, unless the component sets `retention`.
const DEFAULT_RETENTION: Duration = Duration::from_secs(24 * 3_600);
/// The longest time that an old event waits for later ones, to share their trim.
const MAX_TRIM_DELAY: Duration = Duration::from_secs(60);

/// The state of a shard from which its owner plans retention.
#[derive(Debug)]
pub struct RetentionFacts<'a> {
    /// The stored name of the topic.
    pub topic: &'a str,
    /// The head and the cursors of the shard. They must be read before `registry`.
    pub progress: &'a ShardProgress,
    /// All groups of the component.
    pub registry: &'a [GroupRecord],
    /// How many groups the component has. `registry` may lack those of other topics.
    pub component_groups: usize,
    /// The groups that have a subscriber of the topic, or events in flight.
    pub running: &'a BTreeSet<String>,
    /// All kept events before this position have [expired](expired_before).
    pub expired_before: u64,
    /// All kept events before this position are older than the [retention time](retention_time).
    pub aged_before: u64,
    /// For how long this owner has had the shard in memory, while no group lost its subscribers.
    pub watched_for: Duration,
    /// Whether the topics exceed their share of a disk.
    pub is_over_budget: bool,
    /// The wall clock.
    pub now: Timestamp,
}

/// The changes that the owner has to commit to enforce retention.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RetentionPlan {
    /// The groups that must get a cursor first, in the command of `ops`.
    pub joining: Vec<String>,
    /// One command for the shard.
    pub ops: Vec<TopicOp>,
    /// Groups to remove from the registry. Each shard then removes their cursors.
    pub forgotten: Vec<GroupRecord>,
    /// The number of waiting and parked events of each durable group whose cursor `ops` removes.
    pub lost: Vec<(String, u64)>,
}

/// Returns the position after the expired events at the start of `events`, if there are any.
pub fn expired_before(events: &[StoredEvent], now: Timestamp) -> Option<u64> {
    let has_expired = |end: Timestamp| end.saturating_add(EXPIRY_GRACE) <= now;
    let expired = events
        .iter()
        .take_while(|stored| stored.event.expires_at.is_some_and(has_expired));
    expired
        .last()
        .map(|stored| stored.position.saturating_add(1))
}

/// Returns the longest retention time among the groups of a topic. Without a group, it is the one
/// that the shard last recorded.
pub fn retention_time(registry: &[GroupRecord], topic: &str, head: ShardHead) -> Duration {
    let covering = registry.iter().filter(|record| record.covers(topic));
    let longest = covering
        .map(|record| record.terms.retention.unwrap_or(DEFAULT_RETENTION))
        .max();
    longest.or(head.retained.time).unwrap_or(DEFAULT_RETENTION)
}

/// Returns when a shard needs its next trim, if this is its oldest event and no group needs it.
pub fn trim_due(oldest: &StoredEvent, retention: Duration) -> Timestamp {
    let aged = oldest
        .published_at
        .saturating_add(retention)
        .saturating_add(MAX_TRIM_DELAY.min(retention / 16));
    oldest
        .event
        .expires_at
        .map_or(aged, |end| aged.min(end.saturating_add(EXPIRY_GRACE)))
}

/// Returns the operation that frees disk space by deleting the oldest quarter of the retained
/// events, if there are any.
pub fn eviction_op(head: ShardHead) -> Option<TopicOp> {
    let count = head.retained.events.div_ceil(4);
    (count > 0).then_some(TopicOp::Trim {
        before: head.first.saturating_add(count),
    })
}

/// Whether the event is so old that an actor's record of having handled it (its mark) may have
/// expired. A margin of one day covers differences between clocks.
pub fn outlives_marks(stored: &StoredEvent, now: Timestamp) -> bool {
    now.saturating_since(stored.published_at) >= MARK_TTL - Duration::from_secs(24 * 3_600)
}

impl RetentionFacts<'_> {
    /// Plans the changes to the shard and the registry. The plan is empty if nothing has to change.
    pub fn plan(&self) -> RetentionPlan {
        let ShardProgress { head, groups } = self.progress;
        let covering: Vec<&GroupRecord> = self
            .registry
            .iter()
            .filter(|record| record.covers(self.topic))
            .collect();
        let may_forget =
            |group: &String| self.watched_for >= MIN_WATCH_TIME && !self.running.contains(group);
        let live_groups: BTreeSet<&String> = covering
            .iter()
            .map(|record| &record.group)
            .chain(self.running)
            .collect();

        let joining = live_groups
            .iter()
            .copied()
            .filter(|group| !groups.contains_key(*group));
        let joining = joining.cloned().collect();

        let mut ops = self.trim_ops();

        // Cursors are removed after the trim, because a shard without a cursor does not know which
        // events were delivered.
        let mut lost = Vec::new();
        let may_leave = |group: &String, progress: &GroupProgress| {
            progress.terms.is_ephemeral || may_forget(group)
        };
        for (group, progress) in groups
            .iter()
            .filter(|(group, progress)| !live_groups.contains(group) && may_leave(group, progress))
        {
            debug_assert!(
                !self.running.contains(group),
                "a running group keeps its cursor"
            );
            ops.push(TopicOp::Leave {
                group: group.clone(),
            });
            if !progress.terms.is_ephemeral {
                lost.push((
                    group.clone(),
                    progress.lost_by_leaving(head.next) + progress.parked,
                ));
            }
        }

        let is_old = |record: &&GroupRecord| self.now.saturating_since(record.seen_at) >= GROUP_TTL;
        let forgotten = covering
            .iter()
            .copied()
            .filter(|record| is_old(record) && self.needs_space())
            .filter(|record| may_forget(&record.group));
        RetentionPlan {
            joining,
            ops,
            forgotten: forgotten.cloned().collect(),
            lost,
        }
    }

    /// Whether absent groups will soon make the broker refuse events or new groups.
    fn needs_space(&self) -> bool {
        let head = self.progress.head;
        self.is_over_budget
            || head.waiting() >= MAX_EVENTS / 2
            || head.waiting_bytes() >= MAX_BYTES / 2
            || self.component_groups >= MAX_GROUPS / 4 * 3
    }

    /// Returns the operations that trim old events, retain delivered ones, and purge expired ones.
    fn trim_ops(&self) -> Vec<TopicOp> {
        let ShardProgress { head, groups } = self.progress;
        let mut ops = Vec::new();

        let slowest_cursor = groups
            .values()
            .map(|progress| progress.cursor)
            .min()
            .unwrap_or(head.first_waiting());
        let trimmed = slowest_cursor
            .min(self.aged_before.max(self.expired_before))
            .max(head.first);
        if trimmed > head.first {
            ops.push(TopicOp::Trim { before: trimmed });
        }

        let time = retention_time(self.registry, self.topic, *head);
        if slowest_cursor > trimmed
            && (slowest_cursor > head.first_waiting() || head.retained.time != Some(time))
        {
            ops.push(TopicOp::Retain {
                before: slowest_cursor,
                time,
            });
        }

        let cursors = self.running.iter().map(|group| {
            groups
                .get(group)
                .map_or(head.first, |progress| progress.cursor)
        });
        let before = cursors.fold(self.expired_before, u64::min);
        if before > slowest_cursor {
            ops.push(TopicOp::Purge { before });
        }

        ops
    }
}

#[cfg(test)]
mod tests {
    use callboard_machine::partition::topic::{CursorTerms, EventRecord};

    use super::*;

    /// The groups of `registered` were last seen long ago.
    fn plan(
        cursors: &[(&str, u64)],
        registered: &[&str],
        running: &[&str],
        expired: u64,
        hours: u64,
    ) -> RetentionPlan {
        plan_with_budget(cursors, registered, running, expired, hours, true)
    }

    fn plan_with_budget(
        cursors: &[(&str, u64)],
        registered: &[&str],
        running: &[&str],
        expired: u64,
        hours: u64,
        is_over_budget: bool,
    ) -> RetentionPlan {
        let at = |group: &str, cursor: u64| {
            let terms = CursorTerms {
                is_ephemeral: group == "uuid",
                ..CursorTerms::default()
            };
            GroupProgress {
                cursor,
                terms,
                ..GroupProgress::default()
            }
        };
        let groups = cursors
            .iter()
            .map(|(group, cursor)| (group.to_string(), at(group, *cursor)))
            .collect();
        let progress = ShardProgress {
            head: ShardHead {
                first: 2,
                next: 20,
                ..ShardHead::default()
            },
            groups,
        };
        let registry: Vec<_> = registered.iter().map(|group| record(group)).collect();
        let facts = RetentionFacts {
            topic: "orders",
            progress: &progress,
            registry: &registry,
            component_groups: registry.len(),
            running: &running.iter().map(|group| group.to_string()).collect(),
            expired_before: expired,
            aged_before: 10,
            is_over_budget,
            watched_for: Duration::from_secs(hours * 3_600),
            now: Timestamp(0).saturating_add(GROUP_TTL),
        };
        facts.plan()
    }

    fn record(group: &str) -> GroupRecord {
        GroupRecord {
            topic: "ord*".into(),
            group: group.into(),
            ..GroupRecord::default()
        }
    }

    #[test]
    fn a_registered_group_gets_its_cursor_before_the_trim() {
        assert_eq!(plan(&[], &[], &[], 0, 0), RetentionPlan::default());
        assert_eq!(
            plan(&[("a", 9), ("b", 5)], &["a", "b"], &[], 0, 0).ops,
            [TopicOp::Trim { before: 5 }]
        );
        let RetentionPlan { joining, ops, .. } = plan(&[("a", 9)], &["a", "late"], &["a"], 0, 0);
        assert_eq!(joining, ["late"]);
        assert_eq!(ops, [TopicOp::Trim { before: 9 }]);
    }

    #[test]
    fn delivered_events_are_retained_until_they_are_old_or_have_expired() {
        for (expired, before) in [(0, 10), (12, 12)] {
            let ops = plan(&[("a", 15)], &["a"], &["a"], expired, 0).ops;
            assert_eq!(
                ops,
                [
                    TopicOp::Trim { before },
                    TopicOp::Retain {
                        before: 15,
                        time: DEFAULT_RETENTION
                    }
                ]
            );
        }
    }

    #[test]
    fn an_ephemeral_cursor_ends_with_its_registration_and_loses_nothing() {
        assert_eq!(
            plan(&[("uuid", 2)], &["uuid"], &[], 0, 0),
            RetentionPlan::default()
        );
        assert_eq!(
            plan(&[("uuid", 2)], &[], &["uuid"], 0, 0),
            RetentionPlan::default()
        );
        let ops = vec![TopicOp::Leave {
            group: "uuid".into(),
        }];
        assert_eq!(
            plan(&[("uuid", 2)], &[], &[], 0, 0),
            RetentionPlan {
                ops,
                ..RetentionPlan::default()
            }
        );
    }

    #[test]
    fn an_absent_group_keeps_its_events_while_there_is_space() {
        let plan =
            |is_over_budget| plan_with_budget(&[("away", 2)], &["away"], &[], 0, 2, is_over_budget);
        assert_eq!(plan(false), RetentionPlan::default());
        assert_eq!(plan(true).forgotten, [record("away")]);
    }

    #[test]
    fn expired_events_stay_for_a_group_that_runs() {
        let cursors = [("away", 2), ("here", 7)];
        assert_eq!(
            plan(&cursors, &[], &["here"], 10, 0).ops,
            [TopicOp::Purge { before: 7 }]
        );
        assert_eq!(
            plan(&cursors, &[], &[], 10, 0).ops,
            [TopicOp::Purge { before: 10 }]
        );
        assert!(plan(&cursors, &[], &["away"], 10, 0).ops.is_empty());

        let stored = |position: u64, end: Option<i64>| {
            let event = EventRecord {
                expires_at: end.map(Timestamp::from_secs),
                ..EventRecord::default()
            };
            StoredEvent {
                position,
                event,
                ..StoredEvent::default()
            }
        };
        let events = [
            stored(3, Some(0)),
            stored(4, Some(10)),
            stored(5, None),
            stored(6, Some(0)),
        ];
        let found = [59, 60, 1_000].map(|now| expired_before(&events, Timestamp::from_secs(now)));
        assert_eq!(found, [None, Some(4), Some(5)]);
    }

    #[test]
    fn a_group_is_forgotten_only_if_it_stays_away_while_the_owner_watches() {
        let cursors = [("old", 2), ("unknown", 2)];
        assert_eq!(
            plan(&cursors, &["old"], &[], 0, 0),
            RetentionPlan::default()
        );
        assert_eq!(
            plan(&cursors, &["old"], &["old", "unknown"], 0, 1),
            RetentionPlan::default()
        );
        let ops = vec![TopicOp::Leave {
            group: "unknown".into(),
        }];
        assert_eq!(
            plan(&cursors, &["old"], &[], 0, 1),
            RetentionPlan {
                joining: Vec::new(),
                ops,
                forgotten: vec![record("old")],
                lost: vec![("unknown".into(), 18)]
            }
        );
    }
}
