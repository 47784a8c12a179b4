//! What the actor runtime does before the node stops: running turns finish, other nodes take over,
//! and the app gets a `DELETE` for each of its actors.
//!
//! Where no other node can take over, new calls are *held* back, except those that a running turn
//! may need (`FinalDrain`). Turns that outlast their deadline are *cut off*: the node stops waiting
//! for them.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::final_drain::{FinalDrain, NeededCalls};
use callboard_actors_core::mailbox::MailboxCounts;
use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem};
use callboard_network::queries::NodeQueryClient;
use callboard_types::{NodeId, PartitionMap};
use callboard_util::Instant;

use crate::host::ActorHost;
use crate::live_calls::fetch_hosted_turns;
use crate::owner::{NextOwner, OwnerState, PartitionOwner};
use crate::owner_cache::OwnerCache;
use crate::partition_owners::PartitionOwners;
use crate::problems::TURNS_CUT;
use crate::stop_flags::StopFlags;

/// How often a node that stops checks what still runs.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a node that stops waits for the next owners of its partitions. After that they wait for
/// its leases to expire.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(2);
/// The interval between two requests for the turns that run in this node's app.
const SURVEY_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the deadline for the running turns of this node's partitions, if its stop begins now.
/// The rest of its grace time is for the moves of the partitions, and for the `DELETE` of the
/// actors in its app.
pub fn turn_deadline(grace: Duration) -> Instant {
    clock::monotonic().saturating_add(grace / 10 * 9)
}

/// The drain of all owners of this node, and of its host.
pub(crate) struct ActorDrain<'a> {
    pub owners: &'a PartitionOwners,
    pub owner_cache: &'a OwnerCache,
    pub host: &'a ActorHost,
    pub stop: &'a StopFlags,
    pub queries: &'a NodeQueryClient,
    pub problems: &'a NodeProblems,
    pub node: NodeId,
    pub partitions: PartitionMap,
}

impl ActorDrain<'_> {
    /// Waits for running turns until `turn_deadline`: those in this node's app, those that it has
    /// handed over, and those of partitions that no other node has taken. Then starts no more
    /// turns, and ends every activation with a `DELETE` to the app within the rest of `grace`.
    /// Returns false if the time was not enough.
    pub async fn run(&self, grace: Duration, turn_deadline: Instant) -> bool {
        let grace_end = clock::monotonic().saturating_add(grace);
        for state in self.owners.serving() {
            state.stop_firing();
        }
        self.stop.begin_drain();

        let has_other_owners = self.owners.serving().len() < self.partitions.count() as usize;
        if has_other_owners {
            self.finish_hosted_turns(turn_deadline).await;
        }
        let handed_turns_finished = self.finish_handed_turns(turn_deadline).await;

        let now = clock::monotonic();
        let successor_wait = SUCCESSOR_WAIT.min(grace_end.saturating_since(now) / 2);
        self.wait_for_successors(now.saturating_add(successor_wait))
            .await;
        OwnerState::quiesce(
            &self.owners.serving(),
            NextOwner::AfterRestart,
            turn_deadline,
        )
        .await;

        // Closing, below, refuses the held calls. A turn that waits for one of them gets an error,
        // and may then end in time with its work half done, so report that.
        let is_blocked = clock::monotonic() >= turn_deadline && self.has_blocked_turns();
        if is_blocked {
            let example = self
                .running_actor()
                .map(|actor| format!("; one was of {}/{}", actor.actor_type, actor.actor_id));
            let summary = format!(
                "a stop has refused calls that running turns may have needed, so those may have \
                 ended only in part{}",
                example.unwrap_or_default()
            );
            let advice = "run two storage nodes and two instances of the app: see \
                          `callboard help operations`";
            self.problems
                .record(Problem::new(TURNS_CUT, summary, advice), 1);
        }

        self.stop.close();
        for state in self.owners.serving() {
            state.drain.close();
        }

        // Owners on other nodes also run turns in this node's app, so the host must be quiet, too.
        let quiet = |host: &ActorHost, counts: MailboxCounts| {
            host.is_quiet() && counts.activations == 0 && counts.running == 0
        };
        let finished = self.wait_until(grace_end, quiet).await;

        let actors = self
            .host
            .remover()
            .clear(grace_end.saturating_since(clock::monotonic()))
            .await;
        if actors > 0 {
            tracing::info!(
                actors,
                "the app has not been told in time that these actors end"
            );
        }

        // Actors whose `DELETE` takes long are not a reason to report a failure.
        handed_turns_finished
            && !is_blocked
            && (finished || (self.host.is_quiet() && !self.runs_calls()))
    }

    /// Whether turns still run while calls are held back.
    fn has_blocked_turns(&self) -> bool {
        let has_waiting = self
            .owners
            .all()
            .iter()
            .filter_map(|owner| owner.counts())
            .any(|counts| counts.waiting > 0);
        (has_waiting && self.runs_calls()) || (self.stop.has_held_call() && !self.host.is_quiet())
    }

    fn runs_calls(&self) -> bool {
        self.running_actor().is_some()
    }

    /// Returns an actor of this node's owners whose call, reminder or timer has a turn.
    fn running_actor(&self) -> Option<callboard_types::ActorKey> {
        self.owners
            .serving()
            .iter()
            .find_map(|state| state.scheduler.running_actor())
    }

    /// Waits until this node's app has no turn, until `deadline` at most.
    async fn finish_hosted_turns(&self, deadline: Instant) {
        self.stop.serve_only(NeededCalls::default());
        tokio::select! {
            biased;
            _in_time = self.wait_until(deadline, |host, _counts| host.is_quiet()) => {}
            () = self.serve_nested_calls(deadline) => {}
        }
        self.stop.serve_only(NeededCalls::default());
    }

    /// Lets the turns in this node's app call actors that no other app hosts. Runs until it is
    /// dropped.
    async fn serve_nested_calls(&self, deadline: Instant) {
        let mut final_drain = FinalDrain::new(clock::monotonic(), deadline);
        // Query the owners only once a call is held back. In a rollout none is, because other apps
        // take all calls.
        while !self.stop.has_held_call() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        loop {
            let owners = self
                .partitions
                .ranges()
                .filter_map(|range| self.owner_cache.owner(range.partition));
            let owners = owners.chain([self.node]).collect();
            let turns = fetch_hosted_turns(self.queries, owners, self.node).await;
            self.stop
                .serve_only(final_drain.observe(clock::monotonic(), &turns));
            tokio::time::sleep(SURVEY_INTERVAL).await;
        }
    }

    /// Waits for the turns that other owners have inherited, because their responses pass through
    /// this node. Cuts off those that still run at `deadline`, and returns false then.
    async fn finish_handed_turns(&self, deadline: Instant) -> bool {
        let handed = self.owners.handed_turns();
        while !handed.is_empty() && clock::monotonic() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let have_ended = handed.is_empty();
        handed.cut_all();
        have_ended
    }

    /// Waits until this node knows the next owner of each partition that it has handed over, and
    /// until the owners have moved their activations away from its app. If the node closed earlier,
    /// they would have to wait for its leases to expire.
    async fn wait_for_successors(&self, deadline: Instant) {
        let owners = self.owners.all();
        let is_taken = |owner: &Arc<PartitionOwner>| {
            owner
                .handed_over_epoch()
                .is_none_or(|epoch| self.owner_cache.has_later_epoch(owner.id(), epoch))
        };

        loop {
            let owned_activations: usize = owners
                .iter()
                .filter_map(|owner| owner.counts())
                .map(|counts| counts.activations)
                .sum();
            let activations: usize = self.host.active_counts().values().sum();
            let untaken = owners.iter().filter(|owner| !is_taken(owner)).count();

            if activations <= owned_activations && untaken == 0 {
                return;
            }
            if clock::monotonic() >= deadline {
                tracing::info!(
                    partitions = untaken,
                    activations,
                    "the node stops before other nodes have taken over all its partitions and \
                     activations"
                );
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until `done` holds for each owner of this node. Returns false if the deadline came
    /// first.
    async fn wait_until(
        &self,
        deadline: Instant,
        done: fn(&ActorHost, MailboxCounts) -> bool,
    ) -> bool {
        loop {
            // Even if this node has no owners, `done` must check the host.
            let empty_counts = std::iter::once(MailboxCounts::default());
            let counts: Vec<_> = self
                .owners
                .all()
                .iter()
                .filter_map(|owner| owner.counts())
                .collect();
            if counts
                .into_iter()
                .chain(empty_counts)
                .all(|counts| done(self.host, counts))
            {
                return true;
            }

            if clock::monotonic() >= deadline {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
