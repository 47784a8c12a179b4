//! The turns that this node has dispatched and then handed to another owner.
//!
//! This node stays their *origin*: it gets the app's response, and has the connection to the
//! caller. The actor's lock and the *held* writes, which are buffered until the turn ends, are at
//! the new owner. So the two end such a turn together:
//!
//! ```text
//!   owner  -> origin   AwaitTurn     returns the outcome when the app has responded
//!   owner                            commits the held writes, frees the lock, checks its lease
//!   owner  -> origin   TurnVerdict   the origin releases the response, or reports that the outcome is not known
//! ```
//!
//! The origin keeps the outcome until it has a verdict. So if the partition moves again, the next
//! owner repeats `AwaitTurn`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::mailbox::TurnEnd;
use callboard_base::clock;
use callboard_dapr::actor_config::MAX_DRAIN;
use callboard_types::{Activation, ActorKey};
use callboard_util::Instant;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::cancel_set::CancelSet;
use crate::protocol::handover::TurnOutcome;
use crate::protocol::owner_error::Error;

/// How long a response waits for its verdict. None comes if the next owner has failed, or has not
/// got the hand-over notice.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(15);

/// Whether the response of a turn may be released.
pub(crate) type TurnVerdict = Result<(), Error>;

/// The handed turns of one node. Clones share them.
#[derive(Clone, Default)]
pub struct HandedTurns(Arc<Mutex<OriginTable>>);

#[derive(Default)]
struct OriginTable {
    by_number: BTreeMap<u64, AwaitedTurn>,
    last_number: u64,
}

/// A turn without a verdict.
struct AwaitedTurn {
    actor: ActorKey,
    handed_at: Instant,
    outcome: watch::Sender<Option<TurnOutcome>>,
    verdict: oneshot::Sender<TurnVerdict>,
    /// Cancelling this activation in this set ends the wait for the app.
    activation: Activation,
    cuts: Arc<CancelSet<Activation>>,
}

impl HandedTurns {
    /// Adds a turn. Its wait for the app can be cut off by cancelling `activation` in `cuts`.
    pub(super) fn add(
        &self,
        actor: &ActorKey,
        activation: Activation,
        cuts: &Arc<CancelSet<Activation>>,
    ) -> HandedRequest {
        let outcome = watch::Sender::new(None);
        let (send_verdict, verdict) = oneshot::channel();
        let turn = AwaitedTurn {
            actor: actor.clone(),
            handed_at: clock::monotonic(),
            outcome: outcome.clone(),
            verdict: send_verdict,
            activation,
            cuts: cuts.clone(),
        };

        // The wall clock gives a number above those of the node's previous process.
        let mut table = self.0.lock();
        let number =
            (table.last_number + 1).max(u64::try_from(clock::wall().as_micros()).unwrap_or(0));
        table.last_number = number;
        table.by_number.insert(number, turn);

        HandedRequest {
            turns: self.clone(),
            number,
            outcome,
            verdict,
        }
    }

    /// Waits until the request of the turn has ended. Returns `None` if this node has abandoned the
    /// turn, so it is cut off.
    pub(crate) async fn outcome(&self, number: u64) -> Option<(ActorKey, TurnOutcome)> {
        let (actor, mut outcome) = {
            let table = self.0.lock();
            let turn = table.by_number.get(&number)?;
            (turn.actor.clone(), turn.outcome.subscribe())
        };
        let outcome = outcome.wait_for(Option::is_some).await.ok()?.clone()?;
        Some((actor, outcome))
    }

    /// Ends a turn. If its app has not responded yet, the caller does not wait for that any more.
    pub(crate) fn conclude(&self, number: u64, verdict: TurnVerdict) {
        let Some(turn) = self.0.lock().by_number.remove(&number) else {
            return;
        };
        if turn.outcome.borrow().is_none() {
            turn.outcome
                .send_replace(Some(TurnOutcome::without_response(TurnEnd::Cut)));
            turn.cuts.cancel([turn.activation]);
        }

        // The task of the turn may have ended with the node.
        let _ = turn.verdict.send(verdict);
    }

    /// Cuts all turns off, because this node cannot wait for them any longer.
    pub(crate) fn cut_all(&self) {
        let numbers: Vec<u64> = self.0.lock().by_number.keys().copied().collect();
        for number in numbers {
            self.conclude(number, Err(Error::Cut));
        }
    }

    /// Whether no caller depends on this node for the response of a handed turn.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().by_number.is_empty()
    }

    /// How many turns a drain of this node waits for. One that hangs counts only for [`MAX_DRAIN`].
    pub fn awaited_count(&self) -> usize {
        let oldest = clock::monotonic().saturating_sub(MAX_DRAIN);
        self.0
            .lock()
            .by_number
            .values()
            .filter(|turn| turn.handed_at >= oldest)
            .count()
    }
}

/// The origin's part of one handed turn. If this is dropped before its end, the turn is cut off.
pub(super) struct HandedRequest {
    turns: HandedTurns,
    number: u64,
    outcome: watch::Sender<Option<TurnOutcome>>,
    verdict: oneshot::Receiver<TurnVerdict>,
}

impl HandedRequest {
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Gives the outcome to the owner, and waits for its verdict.
    pub async fn end(mut self, outcome: TurnOutcome) -> TurnVerdict {
        self.outcome.send_modify(|known| {
            known.get_or_insert(outcome);
        });
        if let Ok(Ok(verdict)) = tokio::time::timeout(VERDICT_TIMEOUT, &mut self.verdict).await {
            return verdict;
        }

        tracing::warn!(
            waited = ?VERDICT_TIMEOUT,
            "a turn has moved with its partition, and the next owner has not ended it: its \
             caller gets an unknown outcome"
        );
        Err(Error::Unknown(
            "the partition's next owner has not ended the turn".into(),
        ))
    }
}

impl Drop for HandedRequest {
    fn drop(&mut self) {
        self.turns.0.lock().by_number.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The app responds, and then the owner sends this verdict, or none. Returns what the origin
    /// makes of it.
    async fn end_with(verdict: Option<TurnVerdict>) -> TurnVerdict {
        let turns = HandedTurns::default();
        let request = turns.add(
            &ActorKey::new("default", "Cat", "felix"),
            Activation(1),
            &Arc::default(),
        );
        let number = request.number();
        let responded = TurnOutcome {
            has_response: true,
            ..TurnOutcome::without_response(TurnEnd::Done)
        };

        let owner = async {
            turns
                .outcome(number)
                .await
                .expect("the origin knows the turn");
            if let Some(verdict) = verdict {
                turns.conclude(number, verdict);
            }
        };
        let (ended, ()) = tokio::join!(request.end(responded), owner);

        assert!(turns.is_empty());
        ended
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_has_arrived_is_released_only_if_the_owner_agrees() {
        assert!(end_with(Some(Ok(()))).await.is_ok());
        assert!(matches!(
            end_with(Some(Err(Error::Cut))).await,
            Err(Error::Cut)
        ));
        assert!(matches!(end_with(None).await, Err(Error::Unknown(_))));
    }
}
