//! Runs the turns that the former owner has handed over ([`EpochHandover`](super::handover)).
//!
//! Such a turn is an ordinary one: it holds the actor's lock, its app reads and writes through this
//! owner, and calls of its reentrancy chain join it. Only its response goes to another node, its
//! *origin*, which has dispatched it and has its caller. This owner queries the origin for the
//! outcome, ends the turn, and sends back the *verdict*, whether the response may be released
//! ([`HandedTurns`]).
//!
//! | who fails | what becomes of the turn |
//! |---|---|
//! | the origin | it is lost: its buffered writes are discarded, and its activation ends when the app has responded |
//! | this owner | it is fenced like all turns of the epoch. The origin gets no verdict, and releases no response |
//! | the host | the origin reports it as lost |

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::fence::TokenRenewal;
use callboard_actors_core::mailbox::{
    DeactivationTurn, InheritedEntry, TurnEnd, TurnId, TurnStart,
};
use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_network::node_client::LinkError;
use callboard_proto::calls as wire;
use callboard_raft::OwnerLease;
use callboard_types::{ActorKey, NodeId};

use super::call_tracker::TrackedCall;
use super::context::OwnerContext;
use super::handed_turns::{HandedTurns, TurnVerdict};
use super::host_client::HostClient;
use super::scheduler::{StartedTurn, TurnEnding, TurnScheduler};
use super::table::mailbox_config;
use super::turn::TurnRunner;
use super::turn_commits::GatedTurn;
use super::writes::OwnerWrites;
use crate::protocol::handover::{HandedTurn, TurnOrigin, TurnOutcome};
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

/// A turn that has its lock in this epoch, and waits for [`InheritedTurns::resume`].
pub(super) struct InheritedTurn {
    pub actor: ActorKey,
    pub host: NodeId,
    /// The new token, which the host must get before the turn can write.
    pub renewal: TokenRenewal,
    start: TurnStart,
    purpose: InheritedPurpose,
    gated: Option<Box<GatedTurn>>,
}

enum InheritedPurpose {
    Request(TurnOrigin, TrackedCall),
    Deactivation(DeactivationTurn),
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

    /// Gives the turn the actor's lock, and an output gate with its buffered writes.
    ///
    /// Returns `None` if another turn from the same hand-over has the lock already. Nothing is lost
    /// by that: if this turn would end the activation, so does the other one.
    pub fn inherit(&self, turn: HandedTurn) -> Option<InheritedTurn> {
        let HandedTurn {
            actor,
            kind,
            chain,
            host,
            token,
            status,
            origin,
            gate,
            description,
        } = turn;
        let config = mailbox_config(self.hosts.catalog().last_config(&actor).unwrap_or_default());

        let mut table = self.scheduler.table();
        // Only a deactivation has no origin, and it is not a call.
        let call = origin.map(|_| table.next_call());
        let entry = InheritedEntry {
            actor: &actor,
            call,
            kind,
            chain: chain.as_ref(),
            host,
            status,
            config,
        };
        let start = table.mailboxes.inherit(clock::monotonic(), entry).ok()?;
        if let Some(origin) = origin {
            table.inherited.insert(start.turn, origin);
        }
        let renewal = TokenRenewal {
            from: token,
            to: table.mailboxes.token(start.activation),
            is_in_turn: true,
        };
        drop(table);

        let gated = gate.map(|gate| {
            self.turns
                .commits
                .inherit(&actor, renewal.to, host, &start, gate)
        });
        let purpose = match origin {
            Some(origin) => InheritedPurpose::Request(
                origin,
                self.scheduler.calls.inherit(&actor, &start, description),
            ),
            None => InheritedPurpose::Deactivation(DeactivationTurn {
                actor: actor.clone(),
                turn: start.turn,
                activation: start.activation,
                host: Some(host),
                reason: status.end_reason(),
            }),
        };
        Some(InheritedTurn {
            actor,
            host,
            renewal,
            start,
            purpose,
            gated,
        })
    }

    /// Follows the turn to its end, in a task of its own.
    pub fn resume(self: &Arc<Self>, turn: InheritedTurn) {
        let InheritedTurn {
            actor,
            start,
            purpose,
            gated,
            ..
        } = turn;
        match purpose {
            InheritedPurpose::Deactivation(deactivation) => {
                self.scheduler.spawn_deactivation(deactivation, None)
            }
            InheritedPurpose::Request(origin, tracked) => {
                let follow = self.clone().follow(actor, start, origin, tracked, gated);
                self.tasks.spawn(TaskKind::Work, "inherited", follow);
            }
        }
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

        let ending = started.begin_end();
        if !self.claim_verdict(start.turn) {
            return;
        }

        let verdict = match (outcome, ending) {
            (Some(outcome), TurnEnding::Here(_pending)) => {
                self.finish(&actor, started, gated, outcome).await
            }
            (None, _) | (_, TurnEnding::HandedOver(_) | TurnEnding::EpochOver) => Err(
                Error::Unknown("another node may own the partition by now".into()),
            ),
        };
        drop(tracked);
        self.send_verdict(origin, verdict).await;
    }

    /// Takes the turn out of the inherited ones, so that this owner gives its verdict. Returns
    /// `false` if it has been handed over again.
    fn claim_verdict(&self, turn: TurnId) -> bool {
        self.scheduler.table().inherited.remove(&turn).is_some()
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
