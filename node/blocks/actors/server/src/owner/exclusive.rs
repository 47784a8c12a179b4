//! Runs a write that comes from outside the app, such as a delete or an import, as a turn of its own.
//!
//! The app's instance may have the old state in its memory, so the turn removes it first.

use std::sync::Arc;

use bytes::Bytes;
use callboard_actors_core::mailbox::{RequestKind, TurnEnd, TurnKind};
use callboard_app::call::AppCall;
use callboard_base::clock;
use callboard_base::tasks::TaskKind;
use callboard_types::ActorKey;
use callboard_util::Instant;
use http::{HeaderMap, Uri};
use tokio::sync::oneshot;

use super::scheduler::StartedTurn;
use super::turn::TurnRunner;
use super::writes::StateWrite;
use crate::host::OngoingTurns;
use crate::protocol::ActorTurn;
use crate::protocol::owner_error::Error;

impl TurnRunner {
    /// Commits a write that comes from outside the app in a turn of its own, after the actor's
    /// instance has been removed from the app. `write` is called in that turn. The write continues
    /// if the caller leaves.
    pub async fn write_exclusively(
        &self,
        actor: &ActorKey,
        deadline: Instant,
        write: impl FnOnce() -> StateWrite + Send + 'static,
    ) -> Result<(), Error> {
        let writes = self.writes.clone();
        let target = actor.clone();
        let commit = async move { writes.commit(&target, write()).await };
        self.run_exclusive_turn(RequestKind::Exclusive, actor, deadline, commit)
            .await
    }

    /// Starts a turn for a write from outside the app, if the actor has no activation and gets the
    /// turn at once. No activation begins until the turn is finished or dropped.
    pub async fn try_turn_if_inactive(&self, actor: &ActorKey) -> Option<StartedTurn> {
        if self.scheduler.has_activation(actor) {
            return None;
        }

        let turn = turn_without_call(RequestKind::Exclusive, actor, clock::monotonic());
        let config = self.hosts.catalog().type_config(actor).unwrap_or_default();
        let (_call, start) = self.scheduler.wait_for_turn(&turn, config).await.ok()?;
        let started = self.scheduler.guard_turn(start.turn);
        if !start.opens {
            // A call has activated the actor since the first check.
            started.finish(TurnEnd::NotDispatched);
            return None;
        }
        Some(started)
    }

    /// Runs `commit` in a turn of its own, after the actor's instance has been removed from the
    /// app. `kind` says whether the write waits for a running turn.
    pub async fn run_exclusive_turn(
        &self,
        kind: RequestKind,
        actor: &ActorKey,
        deadline: Instant,
        commit: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> Result<(), Error> {
        let turn = turn_without_call(kind, actor, deadline);
        let config = self.hosts.catalog().type_config(actor).unwrap_or_default();
        let (_call, start) = self.scheduler.wait_for_turn(&turn, config).await?;

        let (reply, response) = oneshot::channel();
        let scheduler = self.scheduler.clone();
        let writes = self.writes.clone();
        let actor = actor.clone();
        self.tasks.spawn(TaskKind::Work, "exclusive", async move {
            let started = scheduler.guard_turn(start.turn);
            let tracked = scheduler.calls.track(
                &actor,
                TurnKind::Exclusive,
                None,
                clock::monotonic_and_wall(),
            );
            let span = tracked.mark_running(start.host);

            if !start.opens
                && let Some(host) = start.host
            {
                let token = scheduler.table().owner.mailboxes.token(start.activation);
                scheduler
                    .deactivate_at_host(host, &actor, token, OngoingTurns::Finish, span)
                    .await;
                writes.end_writes(&actor, start.activation).await;
            }

            let result = commit.await;
            started.finish(TurnEnd::Done);
            let _ = reply.send(result);
        });

        response
            .await
            .unwrap_or(Err(Error::Unknown("the turn's task has ended".into())))
    }
}

/// Creates a turn that sends nothing to the app.
fn turn_without_call(kind: RequestKind, actor: &ActorKey, deadline: Instant) -> Arc<ActorTurn> {
    let call = AppCall {
        uri: Uri::default(),
        headers: HeaderMap::new(),
        body: Bytes::new(),
    };
    Arc::new(ActorTurn::new(kind, actor.clone(), call, deadline))
}
