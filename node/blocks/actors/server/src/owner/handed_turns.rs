//! Drives the node's [`Origin`]: connects the task of each handed turn with the owner that has
//! inherited it.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::mailbox::TurnEnd;
use callboard_actors_core::owner::Origin;
use callboard_base::clock;
use callboard_dapr::actor_config::MAX_DRAIN;
use callboard_types::{Activation, ActorKey, FencingToken, HashRange};
use callboard_util::Instant;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::cancel_set::CancelSet;
use crate::protocol::handover::{EpochSeal, TurnOutcome};
use crate::protocol::owner_error::Error;

/// How long a response waits for its verdict if this node hears neither from the next owner nor of
/// a fail-over.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(15);

/// Whether the response of a turn may be released.
pub(crate) type TurnVerdict = Result<(), Error>;

/// The handed turns of one node. Clones share them.
#[derive(Clone, Default)]
pub struct HandedTurns(Arc<Mutex<Origin<Waiter>>>);

/// The way to the task of a turn.
struct Waiter {
    handed_at: Instant,
    outcome: watch::Sender<Option<TurnOutcome>>,
    verdict: oneshot::Sender<TurnVerdict>,
    /// Cancelling this activation in this set ends the wait for the app.
    activation: Activation,
    cuts: Arc<CancelSet<Activation>>,
}

impl Waiter {
    /// Ends the turn. If its app has not responded yet, the caller does not wait for that any more.
    fn conclude(self, verdict: TurnVerdict) {
        if self.outcome.borrow().is_none() {
            self.outcome
                .send_replace(Some(TurnOutcome::without_response(TurnEnd::Cut)));
            self.cuts.cancel([self.activation]);
        }

        // The task of the turn may have ended with the node.
        let _ = self.verdict.send(verdict);
    }
}

impl HandedTurns {
    /// Adds a turn, as [`Origin::add`] does. Its wait for the app can be cut off by cancelling its
    /// activation in `cuts`.
    pub(super) fn add(
        &self,
        actor: &ActorKey,
        token: FencingToken,
        cuts: &Arc<CancelSet<Activation>>,
    ) -> Option<HandedRequest> {
        let outcome = watch::Sender::new(None);
        let (send_verdict, verdict) = oneshot::channel();
        let waiter = Waiter {
            handed_at: clock::monotonic(),
            outcome: outcome.clone(),
            verdict: send_verdict,
            activation: token.activation,
            cuts: cuts.clone(),
        };

        // The wall clock gives a number above those of the node's previous process.
        let min_number = u64::try_from(clock::wall().as_micros()).unwrap_or(0);
        let number = self
            .0
            .lock()
            .add(actor.clone(), token, min_number, waiter)?;
        Some(HandedRequest {
            turns: self.clone(),
            number,
            outcome,
            verdict,
        })
    }

    /// Waits until the request of the turn has ended. Returns `None` if this node has abandoned the
    /// turn, so it is cut off.
    pub(crate) async fn outcome(&self, number: u64) -> Option<(ActorKey, TurnOutcome)> {
        let (actor, mut outcome) = {
            let mut origin = self.0.lock();
            let (actor, waiter) = origin.get_mut(number)?;
            (actor.clone(), waiter.outcome.subscribe())
        };
        let outcome = outcome.wait_for(Option::is_some).await.ok()?.clone()?;
        Some((actor, outcome))
    }

    /// Gives a turn its verdict.
    pub(crate) fn conclude(&self, number: u64, verdict: TurnVerdict) {
        let waiter = self.0.lock().remove(number);
        if let Some(waiter) = waiter {
            waiter.conclude(verdict);
        }
    }

    /// Handles the seal of a new owner of `range`: ends the turns that it has not inherited.
    pub(crate) fn on_seal(&self, range: HashRange, seal: &EpochSeal) {
        let orphans = self.0.lock().on_new_epoch(range, seal.epoch, seal.change);
        for waiter in orphans {
            let reason = "the turn has moved with its partition, whose next owner has failed";
            waiter.conclude(Err(Error::Unknown(reason.into())));
        }
    }

    /// Cuts all turns off, because this node cannot wait for them any longer.
    pub(crate) fn cut_all(&self) {
        let numbers: Vec<u64> = self.0.lock().iter().map(|(number, _)| number).collect();
        for number in numbers {
            self.conclude(number, Err(Error::Cut));
        }
    }

    /// Whether no caller depends on this node for the response of a handed turn.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().iter().next().is_none()
    }

    /// How many turns a drain of this node waits for. One that hangs counts only for [`MAX_DRAIN`].
    pub fn awaited_count(&self) -> usize {
        let oldest = clock::monotonic().saturating_sub(MAX_DRAIN);
        let origin = self.0.lock();
        origin
            .iter()
            .filter(|(_, waiter)| waiter.handed_at >= oldest)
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
        self.turns.0.lock().remove(self.number);
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::{ClusterId, Epoch, PartitionId};

    use super::*;

    /// The app responds, and then the owner sends this verdict, or none. Returns what the origin
    /// makes of it.
    async fn end_with(verdict: Option<TurnVerdict>) -> TurnVerdict {
        let turns = HandedTurns::default();
        let request = turns.add(
            &ActorKey::new("default", "Cat", "felix"),
            FencingToken {
                cluster: ClusterId(1),
                recovery_generation: 0,
                partition: PartitionId(0),
                epoch: Epoch(1),
                activation: Activation(1),
            },
            &Arc::default(),
        );
        let request = request.expect("there was no fail-over");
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
