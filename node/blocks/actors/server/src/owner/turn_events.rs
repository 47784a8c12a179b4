//! The output gate's checks on the event that a turn handles, and on the events that it publishes.
//!
//! The *gate* buffers the writes of turns until they commit. The log checks both, too. But there a
//! refusal fails all turns that share the commit.
//!
//! To detect repeated events, an actor keeps a *mark* for each topic shard and subscription: the
//! *stamp*, or place in the shard's order, of the last event that it has handled.

use callboard_base::problems::{NodeProblems, Problem};
use callboard_machine::partition::topic::{
    BacklogLimit, BacklogOverflow, EventRecord, EventStamp, ShardProgress, TopicOp, TopicRejection,
};
use callboard_machine::partition::{ActorOp, CommandRejection};
use callboard_types::{ActorKey, ShardKey};

use super::gates::{ActivationGate, HeldRow};
use super::reads::OwnerReads;
use crate::problems::EVENTS_REPEATED;
use crate::protocol::EventMark;
use crate::protocol::owner_error::Error;

/// Whether an earlier turn of the actor has handled the event. The commit of that turn may still be
/// in flight, so the gate is read before the store.
///
/// A new or changed subscription begins without marks. If the actor may have had the event under a
/// similar one, this is listed as a problem. The turn runs all the same, because the older mark
/// does not prove it.
pub(super) async fn has_seen(
    gate: &ActivationGate,
    reads: &OwnerReads,
    mark: &EventMark,
    problems: &NodeProblems,
) -> Result<bool, Error> {
    let stamp = EventStamp {
        revision: mark.revision,
        position: mark.position,
    };
    if let Some(highest) = gate
        .held()
        .get(&seen_row(mark))
        .and_then(|held| seen_stamp(&held.op))
    {
        return Ok(stamp <= highest);
    }

    let mut other_marks = held_marks(gate, &mark.shard);
    let actor = gate.actor.clone();
    let EventMark { shard, group, .. } = mark.clone();
    let read = reads.scan(move |reader| {
        let own_mark = reader.last_seen_stamp(&actor, &shard, &group)?;
        let stored_marks = if own_mark.is_none() {
            reader.marks(&actor, &shard)?
        } else {
            Vec::new()
        };
        Ok((own_mark, stored_marks))
    });
    let (highest, stored) = read.await?;
    other_marks.extend(stored);

    if other_marks
        .iter()
        .any(|(name, highest)| stamp <= *highest && is_similar(name, &mark.group))
    {
        problems.record(repeated_events_problem(&gate.actor, &mark.shard), 1);
    }
    Ok(highest.is_some_and(|highest| stamp <= highest))
}

/// Returns the marks of a shard that wait in the gate, by name.
fn held_marks(gate: &ActivationGate, target_shard: &ShardKey) -> Vec<(String, EventStamp)> {
    let to_mark = |op: &ActorOp| {
        let ActorOp::Topic {
            shard,
            op: TopicOp::Seen { group, .. },
        } = op
        else {
            return None;
        };
        if shard != target_shard {
            return None;
        }
        Some((group.clone(), seen_stamp(op)?))
    };

    gate.held()
        .values()
        .filter_map(|held| to_mark(&held.op))
        .collect()
}

/// Whether two marks have the same group or the same `actorId` expression. The name of a mark is
/// its group, a NUL, and the hash of the subscription's `actorId`. A further NUL in `other` says
/// that the broker has begun new marks on purpose.
fn is_similar(name: &str, other: &str) -> bool {
    let Some((group, hash)) = name.rsplit_once('\0') else {
        return false;
    };
    let Some((other_group, other_hash)) = other.rsplit_once('\0') else {
        return false;
    };

    !other_group.contains('\0') && (group == other_group || hash == other_hash)
}

fn repeated_events_problem(actor: &ActorKey, ShardKey { topic, .. }: &ShardKey) -> Problem {
    let actor_type = &actor.actor_type;
    let summary = format!(
        "actors of the type {actor_type} have got events of the topic {topic} under two subscriptions"
    );
    let advice = "if both call the same method, check the state of the actors, and keep one \
                  consumerID and one actorId";
    Problem::new(EVENTS_REPEATED, summary, advice)
        .with_subject(format!("{}/{topic}/{actor_type}", topic.namespace))
}

/// Returns the gate's row for a mark. A later mark of the same shard and group replaces an earlier
/// one.
fn seen_row(mark: &EventMark) -> HeldRow {
    HeldRow::Seen(Box::new((mark.shard.clone(), mark.group.clone())))
}

/// Returns the operation that commits the mark.
pub(super) fn seen_op(mark: &EventMark) -> ActorOp {
    let op = TopicOp::Seen {
        group: mark.group.clone(),
        position: mark.position,
        revision: mark.revision,
    };
    ActorOp::Topic {
        shard: mark.shard.clone(),
        op,
    }
}

fn seen_stamp(op: &ActorOp) -> Option<EventStamp> {
    let ActorOp::Topic {
        op: TopicOp::Seen {
            position, revision, ..
        },
        ..
    } = op
    else {
        return None;
    };
    Some(EventStamp {
        revision: *revision,
        position: *position,
    })
}

/// Refuses events for which the shard has no capacity now. Otherwise it changes `limit` from
/// refusing to admitting, so that the later commit cannot fail on it. The shard may then exceed its
/// limit by the events that gates hold at this moment.
pub(super) async fn admit_events(
    reads: &OwnerReads,
    shard: &ShardKey,
    events: &[EventRecord],
    limit: &mut BacklogLimit,
) -> Result<(), Error> {
    let shard_key = shard.clone();
    let backlog_limit = *limit;
    let count = events.len() as u64;
    let bytes: u64 = events.iter().map(|event| event.size() as u64).sum();

    let has_capacity = reads.scan(move |reader| {
        let ShardProgress { head, groups } = reader.shard(&shard_key)?;
        let fits_beside = |kept_events: u64, kept_bytes: u64| {
            kept_events + head.pinned() + count <= backlog_limit.events
                && kept_bytes + head.pinned_bytes() + bytes <= backlog_limit.bytes
        };
        if backlog_limit.overflow == BacklogOverflow::DropOldest {
            return Ok(fits_beside(0, 0));
        }
        if fits_beside(head.waiting(), head.waiting_bytes()) {
            return Ok(true);
        }

        // The counts in the shard's head lag behind the latest deliveries, so count again from the
        // cursor of the slowest group.
        let Some(slowest) = groups.values().map(|group| group.cursor).min() else {
            return Ok(false);
        };
        let offset = reader
            .events(&shard_key, slowest, 1)?
            .first()
            .map_or(head.next_offset, |stored| stored.offset);
        Ok(fits_beside(
            head.next.saturating_sub(slowest),
            head.next_offset.saturating_sub(offset),
        ))
    });

    if !has_capacity.await? {
        let topic = shard.topic.name.to_string();
        return Err(CommandRejection::Topic(TopicRejection::BacklogFull { topic }).into());
    }

    if limit.overflow == BacklogOverflow::Refuse {
        limit.overflow = BacklogOverflow::Admit;
    }
    Ok(())
}
