//! A *seek*: an operator moves a consumer group to a point in time, to replay or skip events. This
//! runs at the owner of each shard.
//!
//! The log decides: it moves the cursor, and ignores the outcomes of the group's open *window*, its
//! delivery state in memory. The task of the shard then lets the deliveries of that window end, and
//! opens a new one. So no two events of a key are in flight together.

use std::sync::Arc;

use callboard_actors::owner::Error;
use callboard_admin::topics::SeekCounts;
use callboard_machine::partition::topic::TopicOp;
use callboard_pubsub_core::shard::classifier::EventClassifier;
use callboard_types::Timestamp;
use callboard_util::parse::duration::{DueTime, parse_due_time, parse_go_duration};
use serde::{Deserialize, Serialize};

use super::shard_log::ShardLog;

/// The operator's clock may be this many seconds ahead.
const MAX_AHEAD_SECS: u64 = 60;

/// An operator's request to move a consumer group.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct GroupSeek {
    /// The name of the consumer group.
    pub group: String,
    /// Where it continues.
    pub to: SeekTime,
    /// Whether actors apply the events from there on again.
    pub applies_again: bool,
}

/// Where a group continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SeekTime {
    /// At the oldest kept event.
    Oldest,
    /// At the first event from this time on, in microseconds since 1970.
    At(i64),
    /// After the last event.
    Now,
}

impl SeekTime {
    /// Parses `oldest`, `now`, a time in RFC 3339, or a duration before `now` such as `90m`.
    /// `None`: the text is none of these, or is in the future.
    pub fn parse(text: &str, now: Timestamp) -> Option<Self> {
        match (text, parse_due_time(text)) {
            ("oldest", _) => Some(Self::Oldest),
            ("now", _) => Some(Self::Now),
            // In other brokers, `0` means the oldest event. As a duration it would skip all events,
            // so it is refused.
            ("0", _) => None,
            (_, Ok(Some(DueTime::At(time)))) => {
                let ahead_secs = time.saturating_since(now).as_secs();
                (ahead_secs <= MAX_AHEAD_SECS).then_some(Self::At(time.as_micros()))
            }
            (_, _) => {
                let ago = i64::try_from(parse_go_duration(text).ok()?.as_micros()).ok()?;
                Some(Self::At(now.as_micros().saturating_sub(ago)))
            }
        }
    }
}

impl GroupSeek {
    /// Moves the group in one shard. The counts are those of the moment before the commit.
    pub(super) async fn run(&self, log: &ShardLog) -> Result<SeekCounts, Error> {
        let Self {
            group,
            to,
            applies_again,
        } = self.clone();
        let mut progress = log.progress().await?;
        let head = progress.head;
        if head.events() == 0 {
            return Ok(SeekCounts::default());
        }

        let position = match to {
            SeekTime::Oldest => head.first,
            SeekTime::Now => head.next,
            SeekTime::At(micros) => {
                let shard = log.shard.clone();
                log.epoch
                    .read(move |reader| {
                        reader.position_at(&shard, head, Timestamp::from_micros(micros))
                    })
                    .await?
            }
        };

        if !progress.groups.contains_key(&group) {
            let registry = log.context.registry(&log.shard.topic).await;
            let registry = registry.map_err(|error| Error::Unknown(error.to_string().into()))?;
            let join = log.join_op(&registry, group.clone(), head).await?;
            log.commit(vec![join]).await?;
            progress = log.progress().await?;
        }

        let mut before = progress.groups.remove(&group).unwrap_or_default();
        log.commit(vec![TopicOp::Seek {
            group,
            position,
            applies_again,
        }])
        .await?;
        log.context.seeks.send_replace(());

        let waiting = before.lag(head.next);
        before.skip_to(position);
        let still_waiting = before.lag(head.next);
        let skipped = waiting.saturating_sub(still_waiting);
        let already_handled = head
            .next
            .saturating_sub(position)
            .saturating_sub(still_waiting);
        // Actors do not apply an event twice unless the operator asks for it: it is withheld.
        let replayed = if applies_again || before.history.actors.is_none() {
            already_handled
        } else {
            0
        };
        Ok(SeekCounts {
            replayed,
            skipped,
            withheld: already_handled - replayed,
        })
    }
}

/// Returns the classifiers of the open windows whose groups have been moved or renamed. If the read
/// fails, the upkeep finds them later.
pub(super) async fn find_moved(
    log: &ShardLog,
    mut opened: Vec<Arc<EventClassifier>>,
) -> Vec<Arc<EventClassifier>> {
    let Ok(progress) = log.progress().await else {
        return Vec::new();
    };

    opened.retain(|classifier| {
        progress
            .groups
            .get(&classifier.terms.group)
            .is_some_and(|current| current.history != classifier.stored.history)
    });
    opened
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_a_word_an_instant_or_a_duration_ago_and_is_not_in_the_future() {
        let parse = |text: &str| SeekTime::parse(text, Timestamp::from_secs(100));
        assert_eq!(
            ["oldest", "now"].map(parse),
            [Some(SeekTime::Oldest), Some(SeekTime::Now)]
        );
        assert_eq!(
            ["1m30s", "1970-01-01T01:00:10+01:00"].map(parse),
            [Some(SeekTime::At(10_000_000)); 2]
        );
        assert_eq!(
            ["", "0", "17", "-1h", "yesterday", "2099-01-01T00:00:00Z"].map(parse),
            [None; 6]
        );
    }
}
