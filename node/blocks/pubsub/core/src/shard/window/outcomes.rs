//! The outcomes of a group's deliveries, and the operations that record them in the log.

use callboard_machine::partition::topic::{BacklogLimit, TopicOp};
use callboard_types::Timestamp;

/// The outcomes that the log has to record for one group. `GroupWindow::mark_recorded` gets them
/// back when all are committed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct GroupOutcomes {
    /// The generation of the group when its window was opened. The log ignores the outcomes after a
    /// later seek.
    pub generation: u64,
    /// The positions that the group is done with.
    pub acknowledged: Vec<u64>,
    /// The positions that the group has not handled, and does not want.
    pub dropped: Vec<u64>,
    /// The events that have failed.
    pub failures: Vec<EventFailure>,
}

/// A failed attempt.
#[derive(Debug, PartialEq, Eq)]
pub struct EventFailure {
    /// The position of the event.
    pub position: u64,
    /// How many attempts have failed, including this one.
    pub attempts: u32,
    /// The cause, for operators.
    pub reason: String,
    /// What happens to the event next.
    pub fate: EventFate,
}

/// What follows a failed attempt.
#[derive(Debug, PartialEq, Eq)]
pub enum EventFate {
    /// Another attempt at this time.
    Retry(Timestamp),
    /// The event waits for an operator.
    Park,
    /// The event goes to the topic with this stored name. If that is at this limit, the event is
    /// parked.
    DeadLetter(String, BacklogLimit),
}

impl GroupOutcomes {
    /// The number of events with an outcome.
    pub fn count(&self) -> usize {
        self.acknowledged.len() + self.dropped.len() + self.failures.len()
    }

    /// Returns the idempotent operations for everything but dead letters, which need commands of
    /// their own.
    pub fn ops(&self, group: &str) -> Vec<TopicOp> {
        let acknowledged = (!self.acknowledged.is_empty()).then(|| TopicOp::Acknowledge {
            group: group.to_owned(),
            positions: self.acknowledged.clone(),
        });
        let failures = self
            .failures
            .iter()
            .filter_map(|failure| match failure.fate {
                EventFate::Retry(next_at) => Some(TopicOp::Attempt {
                    group: group.to_owned(),
                    position: failure.position,
                    attempts: failure.attempts,
                    next_at,
                }),
                EventFate::Park => Some(failure.park(group)),
                EventFate::DeadLetter(..) => None,
            });
        let dropped = (!self.dropped.is_empty()).then(|| TopicOp::Drop {
            group: group.to_owned(),
            positions: self.dropped.clone(),
        });

        acknowledged
            .into_iter()
            .chain(dropped)
            .chain(failures)
            .collect()
    }
}

impl EventFailure {
    /// Returns the operation that parks the event.
    pub fn park(&self, group: &str) -> TopicOp {
        TopicOp::Park {
            group: group.to_owned(),
            position: self.position,
            attempts: self.attempts,
            reason: self.reason.clone(),
        }
    }
}
