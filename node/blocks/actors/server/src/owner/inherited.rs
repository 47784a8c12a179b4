//! Follows the turns that this epoch has inherited to their ends.
//!
//! Such a turn is an ordinary one: it has the actor's lock, its app reads and writes through this
//! owner, and calls of its reentrancy chain join it. Only its response goes to another node, its
//! [origin](callboard_actors_core::owner::Origin). This owner asks the origin for the outcome, ends
//! the turn, and sends back the *verdict*, whether the response may be released.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::mailbox::{TurnEnd, TurnStart};
use callboard_actors_core::owner::{InheritedCall, TurnEnding, TurnOrigin};
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_network::node_client::LinkError;
use callboard_proto::calls as wire;
use callboard_raft::OwnerLease;
use callboard_types::{ActorKey, NodeId};

use super::call_tracker::TrackedCall;
use super::context::OwnerContext;
use super::handed_turns::{HandedTurns, TurnVerdict};
use super::host_client::HostClient;
use super::scheduler::{StartedTurn, TurnScheduler};
use super::turn::TurnRunner;
use super::turn_commits::GatedTurn;
use super::writes::OwnerWrites;
use crate::protocol::handover::{HandedGate, TurnOutcome};
use crate::protocol::owner_error::Error;
use crate::protocol::{convert_handover, failure};

/// How long the origin has to take a verdict.
const SEND_VERDICT_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a request to the origin is tried. If the origin has crashed, the actor waits for all
/// attempts.
const MAX_ATTEMPTS: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Continues the turns of the previous epoch.
pub(super) struct InheritedTurns {
    node: NodeId,
    lease: OwnerLease,
    scheduler: Arc<TurnScheduler>,
    turns: Arc<TurnRunner>,
    writes: Arc<OwnerWrites>,
    handed: HandedTurns,
    hosts: HostClient,
    tasks: Tasks,
}

impl InheritedTurns {
    pub fn new(
        context: &OwnerContext,
        lease: OwnerLease,
        scheduler: Arc<TurnScheduler>,
        turns: Arc<TurnRunner>,
        writes: Arc<OwnerWrites>,
    ) -> Self {
        Self {
            node: context.node,
            lease,
            scheduler,
            turns,
            writes,
            handed: context.handed_turns.clone(),
            hosts: context.hosts.clone(),
            tasks: context.tasks.clone(),
        }
    }

    /// Opens the call's output gate with its buffered writes, and follows the call in a task of its
    /// own.
    pub fn spawn(self: &Arc<Self>, call: InheritedCall<HandedGate>) {
        let InheritedCall {
            actor,
            host,
            token,
            start,
            origin,
            gate,
            description,
        } = call;
        let commits = &self.turns.commits;
        let gated = gate.map(|gate| commits.inherit(&actor, token, host, &start, gate));
        let tracked = self.scheduler.calls.inherit(&actor, &start, description);

        let follow = self.clone().follow(actor, start, origin, tracked, gated);
        self.tasks.spawn(TaskKind::Work, "inherited", follow);
    }

    /// Waits for the outcome at the origin, ends the turn, and sends the verdict back.
    async fn follow(
        self: Arc<Self>,
        actor: ActorKey,
        start: TurnStart,
        origin: TurnOrigin,
        tracked: TrackedCall,
        gated: Option<Box<GatedTurn>>,
    ) {
        let started = self.scheduler.guard_turn(start.turn);
        let outcome = tokio::select! {
            biased;
            () = self.tasks.stopping() => return,
            () = self.lease.ended() => None,
            () = self.scheduler.cut_activations.cancelled(start.activation) => {
                Some(TurnOutcome::without_response(TurnEnd::Cut))
            }
            outcome = self.outcome(&actor, origin) => Some(outcome),
        };

        let verdict = match (outcome, started.begin_end_of_inherited()) {
            (_, TurnEnding::HandedOver(())) => return,
            (Some(outcome), TurnEnding::Here(_pending)) => {
                self.finish(&actor, started, gated, outcome).await
            }
            (None, TurnEnding::Here(_)) | (_, TurnEnding::EpochOver) => Err(Error::Unknown(
                "another node may own the partition by now".into(),
            )),
        };
        drop(tracked);
        self.send_verdict(origin, verdict).await;
    }

    async fn finish(
        &self,
        actor: &ActorKey,
        started: StartedTurn,
        gated: Option<Box<GatedTurn>>,
        mut outcome: TurnOutcome,
    ) -> TurnVerdict {
        let end = outcome.end;
        let after_turn = outcome.after_turn.take();
        let finished = self.turns.finish(started, gated, outcome);
        match after_turn {
            Some(op) => self.writes.commit_after(actor, finished, *op).await?,
            None => finished.await?,
        }

        // For a lost or cut-off turn, the origin may still get a response from the app. The error
        // keeps it from releasing that.
        match end {
            TurnEnd::Done | TurnEnd::Failed | TurnEnd::NotDispatched => Ok(()),
            TurnEnd::Lost => Err(Error::Unknown(
                "the partition's owner has lost the turn".into(),
            )),
            TurnEnd::Cut => Err(Error::Cut),
        }
    }

    /// Waits until the app has responded to the origin. The turn is lost if the origin cannot be
    /// reached.
    async fn outcome(&self, actor: &ActorKey, origin: TurnOrigin) -> TurnOutcome {
        if origin.node == self.node {
            return match self.handed.outcome(origin.number).await {
                Some((_, outcome)) => outcome,
                None => TurnOutcome::without_response(TurnEnd::Cut),
            };
        }

        let message = wire::AwaitTurn {
            number: origin.number,
        };
        let limit = self.hosts.local().turn_limit();
        let response =
            send_with_retries(|| self.hosts.links().request(origin.node, &message, limit)).await;
        let outcome = response
            .ok()
            .and_then(|outcome| convert_handover::decode_outcome(actor, &outcome).ok());
        outcome.unwrap_or(TurnOutcome::without_response(TurnEnd::Lost))
    }

    async fn send_verdict(&self, origin: TurnOrigin, verdict: TurnVerdict) {
        if origin.node == self.node {
            return self.handed.conclude(origin.number, verdict);
        }

        let error = verdict.err().map(|error| failure::encode(&error, None));
        let message = wire::TurnVerdict {
            number: origin.number,
            error,
        };
        let send = || {
            self.hosts
                .links()
                .request(origin.node, &message, SEND_VERDICT_TIMEOUT)
        };
        if let Err(error) = send_with_retries(send).await {
            tracing::info!(
                origin = %origin.node,
                %error,
                "the origin of a turn has not got its verdict"
            );
        }
    }
}

/// Sends a request to the origin until it succeeds, at most [`MAX_ATTEMPTS`] times. `AwaitTurn` and
/// `TurnVerdict` are both idempotent, and a link may break although its node is alive.
async fn send_with_retries<R, F: Future<Output = Result<R, LinkError>>>(
    send: impl Fn() -> F,
) -> Result<R, LinkError> {
    for _ in 1..MAX_ATTEMPTS {
        if let Ok(response) = send().await {
            return Ok(response);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    send().await
}
