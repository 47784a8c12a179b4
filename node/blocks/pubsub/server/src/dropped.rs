//! Reports events that were lost for a reason other than the app's decision, an operator's, or
//! their expiry.

use callboard_base::problems::{NodeProblems, Problem};
use callboard_types::TopicKey;

use crate::problems::EVENTS_DROPPED;

/// Why events are gone.
#[derive(Clone, Copy)]
pub(crate) enum DropCause<'a> {
    /// The topic was full, and has `whenFull: dropOldest`.
    Overflow,
    /// No rule of this group's subscription matches, and it has no dead letter topic.
    NoRoute(&'a str),
    /// This group was away for too long.
    GroupRemoved(&'a str),
}

/// Adds `count` events to the problem of this topic and cause.
pub(crate) fn record(problems: &NodeProblems, topic: &TopicKey, cause: DropCause<'_>, count: u64) {
    let (subject, description, advice) = match cause {
        DropCause::Overflow => (
            "full".to_owned(),
            format!("the topic {topic} was full, and has dropped events that were still needed"),
            "start or add subscribers, raise maxEvents and maxBytes, or set `whenFull: refuse`",
        ),
        DropCause::NoRoute(group) => (
            format!("{group}/no-route"),
            format!(
                "the group {group} has dropped events of the topic {topic}, because no rule \
                 matches them"
            ),
            "to keep such events, give the subscription a deadLetterTopic; if its rules are \
             meant as a filter, add a default route that answers 200. This problem ends an hour \
             after the last such event",
        ),
        DropCause::GroupRemoved(group) => (
            format!("{group}/removed"),
            format!(
                "the group {group} was away for seven days, and has lost its events of the topic \
                 {topic}"
            ),
            "if the group still needs them, publish them again",
        ),
    };

    let subject = format!("{}/{topic}/{subject}", topic.namespace);
    if count > 0 {
        problems.record(
            Problem::new(EVENTS_DROPPED, description, advice).with_subject(subject),
            count,
        );
    }
}
