//! Statistics of shards and topics, in the types of the cluster API. A *line* is the entry of one
//! topic or consumer group in its lists.

use std::collections::{BTreeMap, BTreeSet};

use callboard_admin::topics::{ConsumerGroupLine, TopicLine, TopicList};
use callboard_base::problems::Problem;
use callboard_machine::partition::topic::{GroupRecord, ShardProgress};
use callboard_pubsub_core::shard::directory::SubscriberDirectory;
use callboard_raft::PartitionReader;
use callboard_types::{ShardKey, Timestamp, TopicKey};
use callboard_util::human::rfc3339;

use crate::problems::GROUP_ABSENT;

/// A group without a subscriber is a problem when an event has waited this long.
const ABSENT_AFTER_SECS: i64 = 3_600;
/// The limit for a group that calls actors. Other consumers may run only now and then, but actors
/// are always expected.
const ACTORS_ABSENT_AFTER_SECS: i64 = 15;

/// The statistics of a shard, as its owner last read them.
#[derive(Clone)]
pub(super) struct ShardStats {
    pub line: TopicLine,
    /// Whether any group has waiting or parked events.
    pub has_backlog: bool,
    /// The groups whose subscriptions call actors.
    actor_groups: Vec<String>,
}

impl ShardStats {
    pub fn new(line: TopicLine, progress: &ShardProgress) -> Self {
        let bound = progress
            .groups
            .iter()
            .filter(|(_, group)| group.history.actors.is_some());
        Self {
            has_backlog: line
                .groups
                .iter()
                .any(|group| group.lag > 0 || group.parked > 0),
            line,
            actor_groups: bound.map(|(name, _)| name.clone()).collect(),
        }
    }
}

/// Returns the line of a topic without events or groups.
pub(super) fn topic_line(topic: &TopicKey) -> TopicLine {
    let [namespace, pubsub, topic] =
        [&topic.namespace, &topic.pubsub, &topic.name].map(|text| text.to_string());
    TopicLine {
        namespace,
        pubsub,
        topic,
        ..TopicLine::default()
    }
}

/// Returns the line of a registered group that may have no cursor yet.
pub(super) fn registered_line(component: &TopicKey, record: GroupRecord) -> TopicLine {
    let groups = vec![ConsumerGroupLine {
        group: record.group,
        ..ConsumerGroupLine::default()
    }];
    TopicLine {
        topic: record.topic,
        groups,
        ..topic_line(component)
    }
}

/// Returns the statistics of one shard. This reads the oldest waiting event of each group.
pub(super) fn shard_line(
    reader: &PartitionReader,
    shard: &ShardKey,
    ShardProgress { head, groups }: &ShardProgress,
) -> Result<TopicLine, callboard_storage::Error> {
    let mut line = TopicLine {
        events: head.events(),
        bytes: head.bytes(),
        dropped: head.dropped,
        retained: head.retained.events,
        retained_bytes: head.retained.bytes,
        delayed: head.delayed.events,
        next_due_at: head.delayed.first.map(|first| rfc3339(first.due_at)),
        ..topic_line(&shard.topic)
    };

    for (group, progress) in groups {
        let lag = progress.lag(head.next);
        let oldest = if lag > 0 {
            reader.events(shard, progress.cursor, 1)?.pop()
        } else {
            None
        };
        line.groups.push(ConsumerGroupLine {
            group: group.clone(),
            subscribers: 0,
            lag,
            oldest_at: oldest.map(|stored| rfc3339(stored.published_at)),
            retrying: progress.attempts.len() as u64,
            parked: progress.parked,
        });
    }
    Ok(line)
}

/// Adds up the lines of each topic, and counts the subscribers of its groups.
pub(super) fn sum_by_topic(
    lines: impl IntoIterator<Item = TopicLine>,
    directory: &SubscriberDirectory,
) -> TopicList {
    let mut topics: BTreeMap<TopicKey, Vec<TopicLine>> = BTreeMap::new();
    for line in lines {
        topics
            .entry(TopicKey::new(&*line.namespace, &*line.pubsub, &*line.topic))
            .or_default()
            .push(line);
    }

    let topics = topics
        .into_iter()
        .map(|(topic, lines)| sum_lines(&topic, lines, directory))
        .collect();
    TopicList {
        topics,
        is_partial: false,
    }
}

/// Adds up the lines of each topic for metrics, with a bounded number of names.
///
/// Publishers choose the names of topics. So only `limit` topics keep their name, and those with
/// groups come first. The others are added up as the topic `_` of their component.
pub(super) fn sum_for_metrics(
    lines: Vec<TopicLine>,
    directory: &SubscriberDirectory,
    limit: usize,
) -> TopicList {
    let TopicList { mut topics, .. } = sum_by_topic(lines, directory);
    topics.sort_by_key(|line| line.groups.is_empty());
    for line in topics.iter_mut().skip(limit) {
        "_".clone_into(&mut line.topic);
    }
    sum_by_topic(topics, directory)
}

/// Returns a problem for each group that will lose events unless a subscriber comes back.
pub(super) fn absent_groups(
    shards: &[ShardStats],
    directory: &SubscriberDirectory,
    now: Timestamp,
) -> Vec<Problem> {
    let mut problems = BTreeMap::new();
    for ShardStats {
        line, actor_groups, ..
    } in shards
    {
        let TopicLine {
            namespace,
            pubsub,
            topic,
            groups,
            ..
        } = line;
        for ConsumerGroupLine {
            group, oldest_at, ..
        } in groups
        {
            let limit = if actor_groups.contains(group) {
                ACTORS_ABSENT_AFTER_SECS
            } else {
                ABSENT_AFTER_SECS
            };
            // These RFC 3339 texts have one format, so they compare like the times.
            if oldest_at
                .as_ref()
                .is_none_or(|oldest| *oldest > rfc3339(Timestamp::from_secs(now.as_secs() - limit)))
            {
                continue;
            }

            let running = directory.groups_for(&TopicKey::new(&**namespace, &**pubsub, &**topic));
            if running.get(group).is_some_and(|offers| !offers.is_empty()) {
                continue;
            }

            let description = format!(
                "events of the topic {topic} wait for the group {group}, which has no subscriber"
            );
            let advice = "start its app, or run `callboard topics remove-group`; after seven \
                          days it loses its events if space gets short";
            let subject = format!("{namespace}/{pubsub}/{topic}/{group}");
            problems.insert(
                subject.clone(),
                Problem::new(GROUP_ABSENT, description, advice).with_subject(subject),
            );
        }
    }
    problems.into_values().collect()
}

fn sum_lines(
    topic: &TopicKey,
    lines: Vec<TopicLine>,
    directory: &SubscriberDirectory,
) -> TopicLine {
    let mut sum = topic_line(topic);
    let running = directory.groups_for(topic);
    sum.unassigned = count_unassigned(&lines, running.keys());

    let mut groups: BTreeMap<String, ConsumerGroupLine> = BTreeMap::new();
    for line in lines {
        sum.delayed += line.delayed;
        sum.next_due_at = sum
            .next_due_at
            .take()
            .into_iter()
            .chain(line.next_due_at)
            .min();
        sum.events += line.events;
        sum.bytes += line.bytes;
        sum.retained += line.retained;
        sum.retained_bytes += line.retained_bytes;
        sum.dropped += line.dropped;

        for part in line.groups {
            let group = groups.entry(part.group.clone()).or_default();
            group.subscribers = running
                .get(&part.group)
                .map_or(0, |offers| offers.len() as u64);
            group.group = part.group;
            group.lag += part.lag;
            group.oldest_at = group
                .oldest_at
                .take()
                .into_iter()
                .chain(part.oldest_at)
                .min();
            group.retrying += part.retrying;
            group.parked += part.parked;
        }
    }

    TopicLine {
        groups: groups.into_values().collect(),
        ..sum
    }
}

/// Counts the events of the shards in which a group has no cursor. A group may be registered, and
/// so have a line, before the directory has its subscribers.
fn count_unassigned<'a>(lines: &'a [TopicLine], running: impl Iterator<Item = &'a String>) -> u64 {
    let listed = lines.iter().flat_map(|line| &line.groups);
    let groups: BTreeSet<_> = listed.map(|part| &part.group).chain(running).collect();

    let incomplete = lines.iter().filter(|line| line.groups.len() < groups.len());
    incomplete.map(|line| line.events).sum()
}

#[cfg(test)]
mod tests {
    use callboard_pubsub_core::shard::directory::SubscriberOffer;
    use callboard_types::NodeId;

    use super::*;

    #[test]
    fn events_are_unassigned_in_the_shards_where_a_running_or_registered_group_has_no_cursor() {
        let offer = SubscriberOffer {
            namespace: "prod".into(),
            pubsub: "p".into(),
            topic: "a".into(),
            group: "g".into(),
            ..SubscriberOffer::default()
        };
        let directory = SubscriberDirectory::new([(NodeId(1), offer)]);
        let line = |events, groups: &[&str]| TopicLine {
            events,
            groups: Vec::from_iter(groups.iter().map(|group| ConsumerGroupLine {
                group: (*group).to_owned(),
                ..ConsumerGroupLine::default()
            })),
            ..topic_line(&TopicKey::new("prod", "p", "a"))
        };
        let unassigned =
            |lines: [TopicLine; 2]| sum_by_topic(lines, &directory).topics[0].unassigned;

        assert_eq!(unassigned([line(1, &["g"]), line(2, &["g"])]), 0);
        assert_eq!(unassigned([line(1, &[]), line(2, &[])]), 3);
        assert_eq!(unassigned([line(1, &["g"]), line(0, &["registered"])]), 1);
    }

    #[test]
    fn topics_beyond_the_limit_share_one_name_and_those_with_groups_keep_theirs() {
        let line = |name: &str, events: u64| TopicLine {
            events,
            ..topic_line(&TopicKey::new("prod", "p", name))
        };
        let used = TopicLine {
            groups: vec![ConsumerGroupLine::default()],
            ..line("z", 8)
        };
        let lines = vec![line("a", 1), line("b", 2), line("c", 4), used.clone()];
        assert_eq!(
            sum_for_metrics(lines, &SubscriberDirectory::default(), 2).topics,
            [line("_", 6), line("a", 1), used]
        );
    }

    #[test]
    fn the_shards_of_a_topic_are_added_up_and_the_oldest_time_counts() {
        let line = |name: &str, lag: u64, oldest: Option<i64>| {
            let oldest_at = oldest.map(|seconds| rfc3339(Timestamp::from_secs(seconds)));
            let groups = vec![ConsumerGroupLine {
                group: "g".into(),
                lag,
                oldest_at,
                ..ConsumerGroupLine::default()
            }];
            TopicLine {
                events: lag,
                groups,
                ..topic_line(&TopicKey::new("prod", "p", name))
            }
        };
        let lines = [
            line("b", 1, Some(10)),
            line("a", 0, None),
            line("b", 2, Some(9)),
            line("b", 0, None),
        ];
        assert_eq!(
            sum_by_topic(lines, &SubscriberDirectory::default()).topics,
            [line("a", 0, None), line("b", 3, Some(9))]
        );
    }
}
