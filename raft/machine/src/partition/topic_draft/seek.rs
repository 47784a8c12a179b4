//! Moves a consumer group to a different position (a *seek*), and rejects the outcomes of
//! deliveries from before that move.
//!
//! A subscription for actors may have several groups as its *names*, which move together (see
//! `bindings`).

use super::ShardEdit;
use crate::partition::table::PartitionRows;
use crate::partition::topic::{GroupReplay, ParkedRecord, parked_key};

impl<T: PartitionRows> ShardEdit<'_, T> {
    /// Moves all names of the group's subscription to `position`.
    ///
    /// Actors get no event again unless the operator sets `applies_again`. The actors' marks of
    /// handled events would not ensure this alone: a subscription may have none, or may have chosen
    /// its actors by a different expression.
    pub(super) fn seek(
        &mut self,
        group: &str,
        position: u64,
        applies_again: bool,
    ) -> Result<(), T::Error> {
        let head = self.writes.head;
        let revision = self.revision;
        let from = position.max(head.first).min(head.next);
        let replay = GroupReplay {
            from,
            end: head.next,
            began_at: self.now,
            marks: applies_again.then_some(revision),
        };

        let mut skipped = 0;
        for name in self.subscription_names(group)? {
            let Some(progress) = self.progress_mut(&name)? else {
                continue;
            };

            let waiting = progress.lag(head.next);
            progress.skip_to(from);
            skipped = waiting.saturating_sub(progress.lag(head.next));

            if applies_again || progress.history.actors.is_none() {
                if from < progress.cursor {
                    // An event that has expired after its delivery makes no dead letter.
                    progress.terms.skips_expired_by = Some(replay.began_at);
                }
                progress.cursor = from;
                progress.acknowledged.clear();
                progress.attempts.clear();
                progress.history.replay = Some(replay);
            } else if skipped == 0 {
                continue;
            }

            progress.history.generation = revision;
            self.writes.groups_changed = true;
        }

        self.count_dropped(skipped);
        Ok(())
    }

    /// Whether the group is still at `generation` and has not acknowledged `position`. This keeps
    /// an outcome from before a seek from undoing it.
    pub(super) fn is_current(
        &mut self,
        group: &str,
        generation: u64,
        position: Option<u64>,
    ) -> Result<bool, T::Error> {
        let Some(progress) = self.progress_mut(group)? else {
            return Ok(false);
        };
        let is_done = position.is_some_and(|position| progress.is_acknowledged(position));
        Ok(progress.history.generation == generation && !is_done)
    }

    /// Whether the group still has to handle the event.
    pub(super) fn is_waiting(&mut self, group: &str, position: u64) -> Result<bool, T::Error> {
        let next = self.writes.head.next;
        Ok(self
            .progress_mut(group)?
            .is_some_and(|progress| position < next && !progress.is_acknowledged(position)))
    }

    /// Prepares for the group to acknowledge these events: acknowledges them for its other names,
    /// and unparks those that a replay has delivered.
    pub(super) fn prepare_outcomes(
        &mut self,
        group: &str,
        positions: &[u64],
    ) -> Result<(), T::Error> {
        for name in self.subscription_names(group)? {
            let may_be_parked = self.progress_mut(&name)?.is_some_and(|progress| {
                progress.parked > 0
                    && progress
                        .history
                        .replay
                        .is_some_and(|replay| progress.cursor < replay.end)
            });
            if name == group && !may_be_parked {
                continue;
            }

            for &position in positions {
                if !self.is_waiting(&name, position)? {
                    continue;
                }
                if may_be_parked {
                    self.unpark_replayed(&name, position)?;
                }
                if let Some(progress) = self.progress_mut(&name)?.filter(|_| name != group) {
                    progress.acknowledge(position);
                }
            }
        }
        Ok(())
    }

    /// Unparks a replayed event. An expired event stays parked, because the replay has not
    /// delivered it.
    fn unpark_replayed(&mut self, group: &str, position: u64) -> Result<(), T::Error> {
        let parked = self.get::<ParkedRecord>(&parked_key(group, position))?;
        let was_delivered = parked.is_some_and(|parked| {
            parked
                .stored
                .event
                .expires_at
                .is_none_or(|end| self.now < end)
        });
        if was_delivered {
            self.unpark(group, position)?;
        }
        Ok(())
    }
}
