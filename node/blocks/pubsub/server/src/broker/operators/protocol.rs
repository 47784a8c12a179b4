//! The requests about topics that an operator's node sends to the owners of all partitions, and the
//! merging of their partial responses.

use callboard_actors::owner::Error as OwnerError;
use callboard_admin::topics::{EventContent, EventLine, EventPage, SeekCounts, TopicLine};
use callboard_types::{GatewayIdentity, covers};
use serde::{Deserialize, Serialize};

use crate::broker::delayed::DelayedAddress;
use crate::broker::seek::GroupSeek;

/// The maximum number of events in a page, and of rows in one read.
pub(super) const MAX_PAGE: usize = 1_000;

/// Which topics are listed. `None` stands for all.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TopicFilter {
    /// The namespace of their apps.
    pub namespace: Option<String>,
    /// The name of their component.
    pub pubsub: Option<String>,
    /// The stored name of the topic.
    pub topic: Option<String>,
    /// Only the topics that a subscription with this stored name [`covers`].
    pub pattern: Option<String>,
}

/// Names an event within its topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventAddress {
    pub(crate) shard: u32,
    pub(crate) position: u64,
}

/// Which events of a topic are listed.
#[derive(Debug, Clone, Copy)]
pub enum EventSelection<'a> {
    /// Those that the topic keeps.
    Kept,
    /// Those that this consumer group has parked.
    Parked(&'a str),
    /// Those that this consumer group has failed, and will try again.
    Retrying(&'a str),
}

/// A change that an operator makes to a topic.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum TopicEdit {
    /// Gives parked events to their group again, at the end of their shard.
    Redeliver {
        /// The name of the consumer group.
        group: String,
        /// The event, or `None` for all that are parked.
        event: Option<EventAddress>,
    },
    /// Gives the dead letters of this topic back to the groups that have given them up.
    SendBack {
        /// Only those of this consumer group.
        group: Option<String>,
        /// The event, or `None` for all dead letters in the topic.
        event: Option<EventAddress>,
    },
    /// Deletes parked events.
    Discard {
        /// The name of the consumer group.
        group: String,
        /// The event, or `None` for all that are parked.
        event: Option<EventAddress>,
    },
    /// Deletes all kept and delayed events. Parked ones stay.
    Purge,
    /// Forgets a group that has no subscriber, with its parked events.
    RemoveGroup {
        /// The name of the consumer group.
        group: String,
    },
}

// In these requests, a topic is its namespace, component and name.
callboard_network::declare_calls! {
    "pubsub-list" from GatewaysIf(may_list): TopicListCall => ListPart, OwnerError;
    "pubsub-delayed-page" from Members: DelayedPageCall => PagePart<DelayedAddress>, OwnerError;
    "pubsub-delayed-event" from Members: DelayedEventCall => Option<EventContent>, OwnerError;
    "pubsub-page" from Members: EventPageCall => PagePart, OwnerError;
    "pubsub-event" from Members: EventContentCall => Option<EventContent>, OwnerError;
    "pubsub-seek" from Members: GroupSeekCall => Vec<SeekCounts>, OwnerError;
    "pubsub-change" from Members: TopicEditCall => u64, OwnerError;
}

/// Whether an enrolled gateway may list these topics. A sidecar lists those of its namespace, to
/// decide whether a component may become an alias. It needs no pattern, which is costly to match.
fn may_list(TopicListCall(filter): &TopicListCall, sender: &GatewayIdentity) -> bool {
    let is_own_namespace = filter
        .namespace
        .as_ref()
        .is_some_and(|namespace| sender.is_in(namespace));
    !sender.is_ingress() && is_own_namespace && filter.pattern.is_none()
}

/// Lists topics.
#[derive(Serialize, Deserialize)]
pub(super) struct TopicListCall(pub TopicFilter);

/// Lists delayed events.
#[derive(Serialize, Deserialize)]
pub(super) struct DelayedPageCall {
    pub topic: [String; 3],
    pub after: Option<DelayedAddress>,
    pub limit: usize,
}

/// Reads one delayed event.
#[derive(Serialize, Deserialize)]
pub(super) struct DelayedEventCall {
    pub topic: [String; 3],
    pub event: DelayedAddress,
}

/// Lists kept or parked events.
#[derive(Serialize, Deserialize)]
pub(super) struct EventPageCall {
    pub topic: [String; 3],
    /// The consumer group whose parked events are listed, or `None` for the topic's own events.
    pub parked_of: Option<String>,
    /// The consumer group whose retried events are listed instead.
    #[serde(default)]
    pub retrying_of: Option<String>,
    pub after: Option<EventAddress>,
    pub limit: usize,
}

/// Reads one kept or parked event.
#[derive(Serialize, Deserialize)]
pub(super) struct EventContentCall {
    pub topic: [String; 3],
    /// The consumer group that has parked the event, or `None` for one of the topic's own events.
    pub parked_of: Option<String>,
    pub event: EventAddress,
}

/// Moves a group. The response has the counts of each shard.
#[derive(Serialize, Deserialize)]
pub(super) struct GroupSeekCall {
    pub topic: [String; 3],
    pub seek: GroupSeek,
}

/// Edits a topic. The response is the number of events.
#[derive(Serialize, Deserialize)]
pub(super) struct TopicEditCall {
    pub topic: [String; 3],
    pub edit: TopicEdit,
}

/// One partition's part of the list of topics.
#[derive(Serialize, Deserialize)]
pub(super) struct ListPart {
    /// One line for each shard, and one for each registered group.
    pub(super) lines: Vec<TopicLine>,
    /// Whether the partition may have more.
    pub(super) is_cut: bool,
}

/// One partition's part of a page.
#[derive(Serialize, Deserialize)]
pub(super) struct PagePart<A = EventAddress> {
    pub(super) events: Vec<(A, EventLine)>,
    /// Whether the partition may have more events after the last one.
    pub(super) is_cut: bool,
}

impl EventAddress {
    /// Parses [`EventLine::event`]: the shard, `-`, and the position.
    pub fn parse(text: &str) -> Option<Self> {
        let (shard, position) = text.split_once('-')?;
        Some(Self {
            shard: shard.parse().ok()?,
            position: position.parse().ok()?,
        })
    }

    pub(crate) fn format(self) -> String {
        format!("{}-{}", self.shard, self.position)
    }
}

impl TopicFilter {
    pub(in crate::broker) fn matches(&self, namespace: &str, pubsub: &str, topic: &str) -> bool {
        let parts = [
            (&self.namespace, namespace),
            (&self.pubsub, pubsub),
            (&self.topic, topic),
        ];
        let names_match = parts.into_iter().all(|(expected, actual)| {
            expected
                .as_deref()
                .is_none_or(|expected| expected == actual)
        });
        let pattern = self.pattern.as_deref();
        names_match && pattern.is_none_or(|pattern| covers(pattern, topic))
    }
}

/// Merges parts in the order of their addresses. The page ends where the first part was cut: later
/// events of other parts would leave a gap.
pub(super) fn merge_parts<A: Ord + Copy>(parts: Vec<PagePart<A>>, limit: usize) -> PagePart<A> {
    let cuts = parts
        .iter()
        .filter(|part| part.is_cut)
        .filter_map(|part| part.events.last());
    let cut = cuts.map(|(address, _)| *address).min();

    let mut events: Vec<_> = parts.into_iter().flat_map(|part| part.events).collect();
    events.retain(|(address, _)| cut.is_none_or(|cut| *address <= cut));
    events.sort_by_key(|(address, _)| *address);

    let has_more = cut.is_some() || events.len() > limit;
    events.truncate(limit);
    PagePart {
        events,
        is_cut: has_more,
    }
}

pub(super) fn merge_into_page<A: Ord + Copy>(parts: Vec<PagePart<A>>, limit: usize) -> EventPage {
    let PagePart { events, is_cut } = merge_parts(parts, limit);
    let next = if is_cut {
        events.last().map(|(_, line)| line.event.clone())
    } else {
        None
    };
    EventPage {
        events: events.into_iter().map(|(_, line)| line).collect(),
        next,
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::{GatewayRole, ProofId};

    use super::*;

    fn part(events: &[&str], is_cut: bool) -> PagePart {
        let line = |text: &str| EventLine {
            event: text.to_owned(),
            ..EventLine::default()
        };
        let events = events
            .iter()
            .map(|text| (EventAddress::parse(text).unwrap(), line(text)))
            .collect();
        PagePart { events, is_cut }
    }

    fn shown(parts: Vec<PagePart>, limit: usize) -> String {
        let page = merge_into_page(parts, limit);
        let events: Vec<_> = page.events.into_iter().map(|line| line.event).collect();
        format!("{} > {}", events.join(" "), page.next.unwrap_or_default())
    }

    #[test]
    fn topics_outside_a_pattern_take_no_room_in_its_list() {
        let filter = TopicFilter {
            pattern: Some("orders.*".to_owned()),
            ..TopicFilter::default()
        };
        assert_eq!(
            ["audit", "orders.new"].map(|topic| filter.matches("default", "pubsub", topic)),
            [false, true]
        );
    }

    #[test]
    fn a_page_is_in_order_and_leaves_no_gap_behind_a_part_that_was_cut() {
        let parts =
            |is_cut: bool| vec![part(&["1-9", "1-10"], is_cut), part(&["0-5", "2-0"], false)];
        assert_eq!(shown(parts(false), 4), "0-5 1-9 1-10 2-0 > ");
        assert_eq!(shown(parts(false), 2), "0-5 1-9 > 1-9");
        assert_eq!(shown(parts(true), 4), "0-5 1-9 1-10 > 1-10");
        assert_eq!(["3", "-1", "3-", "a-1"].map(EventAddress::parse), [None; 4]);
    }

    #[test]
    fn a_sidecar_lists_only_the_topics_of_its_namespace() {
        let allows = |role, namespace: Option<&str>, pattern: Option<&str>| {
            let filter = TopicFilter {
                namespace: namespace.map(str::to_owned),
                pattern: pattern.map(str::to_owned),
                ..TopicFilter::default()
            };
            let sender = GatewayIdentity {
                role,
                namespace: "dev".to_owned(),
                app_id: "blog".to_owned(),
                proof: ProofId(1),
            };
            may_list(&TopicListCall(filter), &sender)
        };

        assert!(allows(GatewayRole::Sidecar, Some("dev"), None));
        assert!(!allows(GatewayRole::Sidecar, Some("prod"), None));
        assert!(!allows(GatewayRole::Sidecar, None, None));
        assert!(!allows(GatewayRole::Sidecar, Some("dev"), Some("*")));
        assert!(!allows(GatewayRole::Ingress, Some("dev"), None));
    }
}
