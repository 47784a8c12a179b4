//! Reports the writes that are discarded with a failed turn although they may come from another client.
//!
//! That client has got its 204, and does not learn that the turn has failed. So the owner logs the write, reports a
//! problem, and lists a reminder with the dropped ones. The epoch may be over by then, so the entry for that list waits
//! in a queue of the node, and the router takes it to the present owner.

use std::collections::VecDeque;
use std::sync::Arc;

use callboard_base::problems::{NodeProblems, Problem, ProblemKind};
use callboard_base::telemetry::repeated::RepeatedLine;
use callboard_engine::actor::handlers::WriteOrigin;
use callboard_engine::reminder::job;
use callboard_machine::limits::MAX_DROP_DATA_BYTES;
use callboard_machine::partition::ActorOp;
use callboard_types::ActorKey;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// More reminders are only logged and counted. Each has at most [`MAX_DROP_DATA_BYTES`] of data.
const MAX_WAITING: usize = 1_024;

static STATE_DISCARDED: RepeatedLine = RepeatedLine::new();

/// Handle of the node's queue; clones share it.
#[derive(Clone)]
pub struct DiscardedWrites {
    waiting: Arc<Mutex<VecDeque<(ActorKey, ActorOp)>>>,
    added: Arc<Notify>,
    problems: NodeProblems,
}

impl DiscardedWrites {
    /// An empty queue, which reports to these problems.
    pub fn new(problems: NodeProblems) -> Self {
        Self { waiting: Arc::default(), added: Arc::default(), problems }
    }

    /// Reports one held operation of a turn that has failed, or whose commit has no known outcome.
    pub(super) fn report(&self, actor: &ActorKey, op: &ActorOp, origin: WriteOrigin) {
        if origin == WriteOrigin::Turn {
            return;
        }
        if let ActorOp::PutReminder { name, spec, due, .. } = op {
            tracing::warn!(%actor, name, "a reminder is dropped: it was registered during a turn that has failed");
            self.problems.record(reminders_dropped(actor), 1);
            let data = Some(spec.data.as_deref().unwrap_or_default()).filter(|data| data.len() <= MAX_DROP_DATA_BYTES);
            // A copy, so that the queue does not keep the whole request.
            let data = data.map(|data| data.to_vec().into());
            self.push(actor, ActorOp::ReminderDiscarded { name: name.clone(), due: *due, data });
        } else if let ActorOp::DeleteReminder { name } = op {
            tracing::warn!(%actor, name, "a reminder stays: it was deleted during a turn that has failed");
            self.problems.record(writes_discarded(actor), 1);
        } else if origin == WriteOrigin::OtherTrace {
            if let Some(left_out) = STATE_DISCARDED.note() {
                tracing::warn!(%actor, left_out, "a write of another trace is discarded with a turn that has failed");
            }
            self.problems.record(writes_discarded(actor), 1);
        }
    }

    /// Waits for the next operation that lists a reminder. Only one task may call this.
    pub(crate) async fn next(&self) -> (ActorKey, ActorOp) {
        loop {
            let next = self.waiting.lock().pop_front();
            match next {
                Some(next) => return next,
                None => self.added.notified().await,
            }
        }
    }

    fn push(&self, actor: &ActorKey, op: ActorOp) {
        let mut waiting = self.waiting.lock();
        if waiting.len() < MAX_WAITING {
            waiting.push_back((actor.clone(), op));
            self.added.notify_one();
        }
    }
}

/// The problem of a type that has a new entry in the list of dropped reminders.
pub(super) fn reminders_dropped(actor: &ActorKey) -> Problem {
    let (what, advice) = match job::app_of(&actor.actor_type) {
        Some(app_id) => (format!("runs of jobs of {app_id} were dropped"), "see why with `callboard jobs`"),
        None => (format!("reminders of {} were dropped", actor.actor_type), "see why with `callboard reminders`"),
    };
    Problem::new(ProblemKind::RemindersDropped, what, advice).about(&*actor.actor_type)
}

fn writes_discarded(actor: &ActorKey) -> Problem {
    let what = format!("failed turns of {} have discarded writes that may come from other clients", actor.actor_type);
    let advice = "let other clients call a method of the actor, and let its turns pass their traceparent on";
    Problem::new(ProblemKind::WritesDiscarded, what, advice).about(&*actor.actor_type)
}
