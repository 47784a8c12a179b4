//! Describes dead letters for operators, and sends them back to their original topic.

use std::ops::Range;

use callboard_actors::owner::Error;
use callboard_admin::topics::{DeadLetterLine, EventLine};
use callboard_machine::partition::topic::{DeadLetterRecord, StoredOrigin, TopicOp};
use callboard_util::human::rfc3339;

use super::shard_log::ShardLog;

/// The maximum number of events in one read, and so in one command.
const BATCH_SIZE: u64 = 256;

/// Returns a line with only the dead-letter fields. They are empty for other events.
pub(super) fn origin_line(origin: Option<&StoredOrigin>) -> EventLine {
    let Some(StoredOrigin {
        letter: Some(letter),
        sent_back_at,
        ..
    }) = origin
    else {
        return EventLine::default();
    };

    let DeadLetterRecord {
        topic,
        group,
        attempts,
        reason,
        ..
    } = letter.clone();
    let dead_letter = Some(DeadLetterLine {
        topic,
        group,
        sent_back_at: sent_back_at.map(rfc3339),
    });
    EventLine {
        attempts,
        reason,
        dead_letter,
        ..EventLine::default()
    }
}

/// Sends the dead letters at these positions back, and returns how many were sent. With `group`,
/// only the letters of that group are sent.
pub(super) async fn send_back(
    log: &ShardLog,
    mut positions: Range<u64>,
    group: Option<&str>,
) -> Result<u64, Error> {
    let mut sent = 0;
    while !positions.is_empty() {
        let (letters, end) = find_unsent(log, positions.clone(), group).await?;
        let count = letters.len();
        if count > 0 {
            let ops: Vec<TopicOp> = letters
                .into_iter()
                .map(|position| TopicOp::SendBack { position })
                .collect();
            log.commit(ops).await?;
            // Count by reading again, because the log does not send back the letters of a removed
            // group.
            let (remaining, _) = find_unsent(log, positions.start..end, group).await?;
            sent += count.saturating_sub(remaining.len()) as u64;
        }
        positions.start = end;
    }
    Ok(sent)
}

/// Reads the first batch of these events. Returns the positions of the letters that can be sent
/// back, and the position where the read ended.
async fn find_unsent(
    log: &ShardLog,
    positions: Range<u64>,
    group: Option<&str>,
) -> Result<(Vec<u64>, u64), Error> {
    let Range { start, end } = positions;
    let shard = log.shard.clone();
    let limit = end.saturating_sub(start).min(BATCH_SIZE) as usize;
    let mut events = log
        .epoch
        .read(move |reader| reader.events(&shard, start, limit))
        .await?;

    events.retain(|stored| stored.position < end);
    let read_to = events.last().map_or(end, |last| last.position + 1);
    events.retain(|stored| {
        stored
            .unsent_letter()
            .is_some_and(|letter| group.is_none_or(|name| name == letter.group))
    });
    Ok((
        events.iter().map(|stored| stored.position).collect(),
        read_to,
    ))
}
