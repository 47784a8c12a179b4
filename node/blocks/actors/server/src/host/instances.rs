//! What the host knows of the instances in its app: the activation fence and its journal, behind
//! one lock. The *fence* keeps the app from having two instances of an actor, and has those removed
//! that are *doubtful*: their cached state may be outdated. The *journal* lists the instances in a
//! file, for a restart of the node.
//!
//! The only way to the fence is [`HostedInstances::table`], which first checks whether the app's
//! process has ended. So no decision is made about instances that no longer exist.

use std::collections::{BTreeMap, HashSet};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::fence::{
    ActivationFence, DispatchHeader, DispatchVerdict, RemovalProgress, TurnPass,
};
use callboard_app::events::streams::ServedTypes;
use callboard_app::{AppChannel, AppView};
use callboard_base::clock;
use callboard_types::{ActorKey, PartitionId};
use callboard_util::Instant;
use http::HeaderValue;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use super::activation_journal::{ActivationJournal, JournalWrite};
use super::handlers::AppHandlers;
use super::left_actors::LeftoverActors;

/// The time after a broken connection within which the node knows whether the app has ended.
pub(super) const EXIT_DETECTION_TIMEOUT: Duration = Duration::from_millis(250);

/// The instances in this node's app, and the channel to them.
pub(super) struct HostedInstances {
    pub app: AppChannel,
    pub view: watch::Receiver<AppView>,
    table: Mutex<HostTable>,
    /// Notified when an instance has been removed.
    pub removed: Notify,
    /// Notified when the last turn of an instance in `watched_for_quiet` has ended.
    pub quiet: Notify,
    /// How long the host waits for the app's response to a request of a turn.
    pub turn_limit: Duration,
    pub handlers: AppHandlers,
    /// A random number, so that no other node or process has the same activation ids.
    first_activation_id: u64,
}

/// The fence, its journal, and the state of the app that they reflect.
pub(super) struct HostTable {
    pub fence: ActivationFence,
    journal: ActivationJournal,
    /// The number of the app's process that the fence knows of.
    app_process: u64,
    /// Whether the fence knows that this process has closed its port.
    is_app_closing: bool,
    /// When a process of the app has closed its port while it ran requests. `None` once the next
    /// one has got an actor.
    closed_at: Option<Instant>,
    /// The event streams that the fence knows of.
    streams: Arc<ServedTypes>,
    /// Actors for which a task waits until no turn of them runs.
    pub watched_for_quiet: HashSet<ActorKey>,
    /// Actors whose first turn has failed in such a way that the app may have no instance.
    pub unconfirmed: HashSet<ActorKey>,
    /// Partitions that were handed over, and until when their next owner may take over activations.
    pub adoption_deadlines: BTreeMap<PartitionId, Instant>,
}

/// The table under its lock. When this is dropped, it releases the lock, and then writes the
/// journal if that has changed.
pub(super) struct LockedHostTable<'a> {
    // Fields are dropped in this order.
    table: MutexGuard<'a, HostTable>,
    _write: Option<JournalWrite>,
}

impl Drop for LockedHostTable<'_> {
    fn drop(&mut self) {
        self._write = self.table.journal.take_write();
    }
}

impl Deref for LockedHostTable<'_> {
    type Target = HostTable;

    fn deref(&self) -> &HostTable {
        &self.table
    }
}

impl DerefMut for LockedHostTable<'_> {
    fn deref_mut(&mut self) -> &mut HostTable {
        &mut self.table
    }
}

impl HostedInstances {
    pub fn new(
        app: AppChannel,
        leftovers: LeftoverActors,
        turn_limit: Duration,
        orphan_timeout: Duration,
    ) -> Self {
        let LeftoverActors {
            journal,
            fence,
            handlers,
        } = leftovers;
        let table = Mutex::new(HostTable {
            fence,
            journal,
            app_process: 0,
            is_app_closing: false,
            closed_at: None,
            streams: Arc::default(),
            watched_for_quiet: HashSet::new(),
            unconfirmed: HashSet::new(),
            adoption_deadlines: BTreeMap::new(),
        });

        let handlers = AppHandlers::new(handlers, app.clone(), orphan_timeout);
        Self {
            view: app.watch(),
            app,
            table,
            removed: Notify::new(),
            quiet: Notify::new(),
            turn_limit,
            handlers,
            first_activation_id: rand::random(),
        }
    }

    /// Returns the id by which the app can tell the instance of this turn from earlier ones.
    pub fn activation_id(&self, pass: TurnPass) -> HeaderValue {
        self.first_activation_id.wrapping_add(pass.instance).into()
    }

    /// Returns the fence's verdict on a dispatch. A new actor is in the journal's file when this
    /// returns, so before its first request goes to the app.
    pub fn open(&self, actor: &ActorKey, dispatch: DispatchHeader<'_>) -> DispatchVerdict {
        let HostTable {
            fence,
            journal,
            closed_at,
            ..
        } = &mut *self.table();
        if dispatch.chain.is_some() {
            // Calls of one chain may run together, so this one could overtake the call that has
            // added the actor. Wait until that call's line is in the file.
            journal.wait_for_others();
        }

        let verdict = fence.open(actor, dispatch);
        if let DispatchVerdict::Go { record: true, .. } = verdict {
            journal.add(actor, fence);
            *closed_at = None;
        }
        verdict
    }

    /// Locks the table, and first updates it from the app: if the app's process has ended, all
    /// instances are gone. This is done under the lock, so that a turn of the next process is never
    /// taken for one of the previous process.
    pub fn table(&self) -> LockedHostTable<'_> {
        let mut table = self.table.lock();
        let (app_process, is_closing, streams) = {
            let view = self.view.borrow();
            let changed = !Arc::ptr_eq(&view.streams, &table.streams);
            (
                view.app_process,
                view.is_ending,
                changed.then(|| view.streams.clone()),
            )
        };
        if let Some(streams) = streams {
            table.update_streams(streams);
        }

        if table.app_process != app_process {
            table.app_process = app_process;
            table.is_app_closing = false;
            let gone = table.fence.on_app_gone();
            table.watched_for_quiet.clear();
            table.unconfirmed.clear();
            table.journal.clear();
            self.quiet.notify_waiters();
            self.removed.notify_waiters();
            if gone > 0 {
                tracing::info!(
                    actors = gone,
                    "the app's process has ended, and with it its active actors"
                );
            }
        }

        if is_closing && !table.is_app_closing {
            table.is_app_closing = true;
            table.closed_at = Some(clock::monotonic());
            let gone = table.fence.on_app_closing();
            self.removed.notify_waiters();
            tracing::info!(
                actors = gone,
                "the app ends: its active actors without a turn are gone"
            );
        }

        LockedHostTable {
            table,
            _write: None,
        }
    }
}

impl HostTable {
    /// Records in the journal that the app no longer has an instance of the actor.
    pub fn record_removed(&mut self, actor: &ActorKey) {
        self.journal.remove(actor, &self.fence);
        self.unconfirmed.remove(actor);
    }

    /// Whether the app was shutting down in order before it lost a request: its port has been
    /// closed for a while. A crash closes the port, too, but at the moment of the loss.
    pub fn has_shut_down(&self) -> bool {
        self.closed_at
            .is_some_and(|at| clock::monotonic().saturating_since(at) > EXIT_DETECTION_TIMEOUT)
    }

    /// Marks instances as doubtful if their partition was handed over and the next owner has not
    /// taken them over in time.
    pub fn expire_adoptions(&mut self, now: Instant) {
        let Self {
            adoption_deadlines,
            fence,
            ..
        } = self;
        adoption_deadlines.retain(|partition, until| {
            let waits = now < *until;
            if !waits {
                fence.supersede(*partition);
            }
            waits
        });
    }

    /// Marks the instances of a type as doubtful if another event stream, or none, serves the type
    /// now.
    fn update_streams(&mut self, streams: Arc<ServedTypes>) {
        let previous = std::mem::replace(&mut self.streams, streams);
        for (actor_type, _) in previous
            .iter()
            .filter(|(name, stream)| self.streams.get(*name) != Some(*stream))
        {
            self.fence.withdraw(actor_type);
        }
    }

    /// Whether the actor's last turn has ended and a task waits for that. If so, the watch is
    /// removed.
    pub fn take_quiet_watch(&mut self, actor: &ActorKey, progress: RemovalProgress) -> bool {
        match progress {
            RemovalProgress::Running(_) => false,
            RemovalProgress::Quiet | RemovalProgress::Gone => {
                // `remove` hashes the key even if the set is empty.
                !self.watched_for_quiet.is_empty() && self.watched_for_quiet.remove(actor)
            }
        }
    }
}
