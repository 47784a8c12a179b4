//! The handlers in this node's app: the [`HandlerTable`] behind a lock, and its copy in a file.
//!
//! A *handler* is the app's work on one request. It is an *orphan* if it may still run after the
//! node has abandoned the request. Its actor is then *quarantined*: the app gets no requests for
//! it, and may not write its state.
//!
//! A handler is in the file before its request goes to the app. So after a restart, every actor that
//! was not idle is quarantined. It leaves the file before its response goes to the caller, unless
//! another handler has completed just before it: then up to [`CLEAR_DELAY`] later.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use callboard_actors_core::deadlock::TurnMark;
use callboard_actors_core::handlers::{
    ActorDigest, AppHandler, AppMoment, HandlerState, HandlerTable, OrphanWrite, TurnContext,
    WriteOrigin, WriteTarget,
};
use callboard_app::call::REENTRANCY_ID;
use callboard_app::{AppChannel, AppView, Error as AppError};
use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_http::rare_headers::RareHeaders;
use callboard_http::trace_context::SpanContext;
use callboard_types::ActorKey;
use callboard_util::Instant;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::handler_file::HandlerFile;
use super::left_actors::LeftoverHandlers;
use super::stale_slots::{CLEAR_DELAY, StaleSlots};

/// No server is set to abandon its handlers sooner than this.
const MIN_SERVER_TIMEOUT: Duration = Duration::from_secs(1);

/// The handlers that run in the app, or may still run there.
pub(crate) struct AppHandlers {
    list: Mutex<HandlerList>,
    file: HandlerFile,
    /// Wakes the task that clears the stale slots.
    has_stale: Notify,
    app: AppChannel,
    view: watch::Receiver<AppView>,
    /// How long the actor of an orphan is quarantined (`--orphan-timeout`).
    pub orphan_timeout: Duration,
    /// Whether the app has a port. Without one, nothing shows when its process has ended.
    app_has_port: bool,
}

struct HandlerList {
    table: HandlerTable,
    /// How many slots the file has.
    slots: usize,
    stale: StaleSlots,
}

/// When the writes of a handler are committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandlerCommits {
    EachWrite,
    AtTurnEnd,
}

impl AppHandlers {
    pub(super) fn new(
        leftovers: LeftoverHandlers,
        app: AppChannel,
        orphan_timeout: Duration,
    ) -> Self {
        // Leftover handlers belong to the app's first process, which has the number 0. The current
        // number would be wrong if that process has ended already.
        let until = AppMoment {
            time: clock::monotonic().saturating_add(orphan_timeout),
            process: 0,
        };
        let mut table = HandlerTable::default();
        for mut handler in leftovers.listed {
            if handler.state == HandlerState::Running {
                handler.state = HandlerState::Orphan(until);
            }
            table.inherit(handler);
        }

        let list = Mutex::new(HandlerList {
            table,
            slots: leftovers.slots,
            stale: StaleSlots::default(),
        });
        Self {
            list,
            file: leftovers.file,
            has_stale: Notify::new(),
            view: app.watch(),
            app,
            orphan_timeout,
            app_has_port: leftovers.app_has_port,
        }
    }

    /// Registers the handler of a request with this context. It is in the file when this returns.
    pub(super) fn begin(
        &self,
        actor: &ActorKey,
        context: TurnContext,
        commits: HandlerCommits,
    ) -> RunningHandler<'_> {
        let handler = AppHandler {
            actor: ActorDigest::new(actor),
            context,
            is_gated: commits == HandlerCommits::AtTurnEnd,
            is_repeated: false,
            state: HandlerState::Running,
        };

        let slot = self.change(|list| {
            let slot = list.table.begin(actor, handler);
            if slot >= list.slots {
                list.slots = self.file.grow(list.slots);
            }
            list.stale.reuse(slot);
            slot
        });
        self.file.write(slot, Some(&handler));

        RunningHandler {
            handlers: self,
            slot,
            began: self.now(),
            end: HandlerEnd::Abandoned,
        }
    }

    /// Whether the app must get no request for the actor, because it may still run an orphan of it.
    pub fn is_quarantined(&self, actor: &ActorKey) -> bool {
        self.list.lock().table.is_quarantined(actor, || self.now())
    }

    /// Whether the app may still run an orphan of the actor, even after its quarantine.
    pub fn may_run_orphan(&self, actor: &ActorKey) -> bool {
        self.list.lock().table.may_run_orphan(actor, || self.now())
    }

    /// Determines where a write of the app comes from. See [`HandlerTable::origin`].
    pub fn origin(
        &self,
        actor: &ActorKey,
        context: TurnContext,
        target: WriteTarget,
    ) -> Result<WriteOrigin, OrphanWrite> {
        self.list
            .lock()
            .table
            .origin(actor, context, target, || self.now())
    }

    /// Checks a state write of the app under one lock. See [`HandlerTable::origin`] and
    /// [`HandlerTable::is_in_doubt`].
    pub fn check_state_write(
        &self,
        actor: &ActorKey,
        context: TurnContext,
    ) -> Result<CheckedStateWrite, OrphanWrite> {
        let list = self.list.lock();
        let now = || self.now();
        Ok(CheckedStateWrite {
            origin: list.table.origin(actor, context, WriteTarget::State, now)?,
            is_in_doubt: list.table.is_in_doubt(actor, context, now),
        })
    }

    /// Returns the actor whose running turn this span belongs to, if that turn commits at its end.
    /// See [`HandlerTable::gated_turn`].
    pub fn gated_turn(&self, span: SpanContext) -> Result<Option<ActorKey>, OrphanWrite> {
        self.list.lock().table.gated_turn(turn_mark(span))
    }

    /// Cuts off the actor's running turns. See [`HandlerTable::cut_off`].
    pub(super) fn cut_off(&self, actor: &ActorKey) {
        self.list.lock().table.cut_off(actor);
    }

    /// Records in the file which quarantines are over. Returns the actors that are still
    /// quarantined.
    pub fn expire(&self) -> BTreeSet<ActorDigest> {
        let now = self.now();
        let suspect_until = if self.app_has_port {
            Instant::MAX
        } else {
            now.time.saturating_add(self.orphan_timeout)
        };
        self.change(|list| list.table.expire(now, suspect_until))
    }

    /// Clears the stale slots in the file after [`CLEAR_DELAY`], until the tasks stop.
    pub(super) async fn clear_stale_slots(&self, tasks: &Tasks) {
        let clearing = async {
            loop {
                self.has_stale.notified().await;
                tokio::time::sleep(CLEAR_DELAY).await;
                self.clear_stale();
            }
        };
        tokio::select! {
            biased;
            () = clearing => {}
            () = tasks.stopping() => {}
        }

        self.list.lock().stale.close();
        self.clear_stale();
    }

    /// Clears the stale slots in the file. The lock keeps new handlers from taking them meanwhile.
    fn clear_stale(&self) {
        let mut list = self.list.lock();
        for slot in list.stale.drain() {
            self.file.write(slot, None);
        }
    }

    /// Forgets a handler that has completed.
    fn complete(&self, slot: usize) {
        let mut list = self.list.lock();
        list.table.forget(slot);

        if list.stale.try_defer(slot, clock::monotonic()) {
            self.has_stale.notify_one();
        } else {
            self.file.write(slot, None);
        }
    }

    /// Changes the list, and writes the slots that no [`RunningHandler`] owns. Most turns change
    /// none of those.
    fn change<R>(&self, change: impl FnOnce(&mut HandlerList) -> R) -> R {
        let mut list = self.list.lock();
        let result = change(&mut list);
        for slot in list.table.take_changed() {
            self.file.write(slot, list.table.get(slot));
        }
        result
    }

    fn now(&self) -> AppMoment {
        AppMoment {
            time: clock::monotonic(),
            process: self.view.borrow().app_process,
        }
    }
}

/// Builds the context of a request with this span and these headers.
pub(crate) fn turn_context(span: Option<SpanContext>, headers: &HeaderMap) -> TurnContext {
    TurnContext::new(
        span.map(turn_mark),
        headers.get_rare(&REENTRANCY_ID).map(HeaderValue::as_bytes),
    )
}

fn turn_mark(span: SpanContext) -> TurnMark {
    TurnMark {
        trace: span.trace,
        mark: span.mark(),
    }
}

/// How the host's wait for a handler has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HandlerEnd {
    /// The app has responded, or never received the request.
    Complete,
    CutOff,
    Failed,
    /// The app's server has responded in place of the handler, or has closed the connection. The
    /// handler has crashed, has never begun, or was too slow and runs on.
    Disconnected,
    /// The node or the app's server has stopped waiting for the handler.
    Abandoned,
}

impl HandlerEnd {
    /// Classifies a response. A timeout middleware or a proxy responds in place of a slow handler,
    /// which then keeps running.
    fn from_status(status: StatusCode) -> Self {
        match status.as_u16() {
            408 | 504 => Self::Abandoned,
            502 | 503 => Self::Disconnected,
            // Some middleware responds with 500, but so does every handler that has thrown an
            // exception, so the handler is taken to have ended.
            500.. => Self::Failed,
            _ => Self::Complete,
        }
    }
}

/// What the handler table knows about a state write that it accepts.
pub(crate) struct CheckedStateWrite {
    pub origin: WriteOrigin,
    /// Whether the write may come from an orphan.
    pub is_in_doubt: bool,
}

/// A handler whose response the host waits for. If this is dropped before its end, the handler is
/// an orphan.
pub(super) struct RunningHandler<'a> {
    handlers: &'a AppHandlers,
    slot: usize,
    /// When the request was sent, and to which process of the app.
    began: AppMoment,
    end: HandlerEnd,
}

impl RunningHandler<'_> {
    /// Records the response or error with which the request has ended.
    pub fn end(mut self, response: &Result<Response<Bytes>, AppError>) {
        self.end = match response {
            Ok(response) => HandlerEnd::from_status(response.status()),
            Err(AppError::TimedOut(_)) => HandlerEnd::Abandoned,
            // A node that stops closes streams and connections itself, so the handler may well
            // still run.
            Err(AppError::Lost(_)) if self.handlers.app.is_draining() => HandlerEnd::Abandoned,
            Err(AppError::Lost(_) | AppError::Unresponsive(_)) => HandlerEnd::Disconnected,
            Err(
                AppError::TooLarge { .. }
                | AppError::NotInitialized
                | AppError::Unhealthy
                | AppError::NotSent(_)
                | AppError::Overloaded
                | AppError::Forbidden
                | AppError::Invalid(_),
            ) => HandlerEnd::Complete,
        };
    }

    /// Records that the app has responded after a move cut the turn off.
    pub fn end_too_late(mut self) {
        self.end = HandlerEnd::CutOff;
    }
}

impl Drop for RunningHandler<'_> {
    fn drop(&mut self) {
        let handlers = self.handlers;
        let orphan_deadline = || AppMoment {
            time: clock::monotonic().saturating_add(handlers.orphan_timeout),
            ..self.began
        };
        let may_have_timed_out = || {
            handlers.app_has_port
                && clock::monotonic().saturating_since(self.began.time) >= MIN_SERVER_TIMEOUT
        };

        let state = match self.end {
            HandlerEnd::Complete => return handlers.complete(self.slot),
            HandlerEnd::CutOff => HandlerState::CutOff,
            HandlerEnd::Failed => HandlerState::Failed,
            // A quarantine would turn each crash of a handler into an outage.
            HandlerEnd::Disconnected if !may_have_timed_out() => {
                HandlerState::Suspect(orphan_deadline())
            }
            HandlerEnd::Disconnected | HandlerEnd::Abandoned => {
                HandlerState::Orphan(orphan_deadline())
            }
        };
        handlers.change(|list| list.table.set_state(self.slot, state));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use callboard_actors_core::fence::FenceLimits;
    use callboard_app::ChannelLimits;
    use callboard_app::metrics::AppCalls;
    use callboard_os::app_dir::DirectoryAge;

    use super::*;
    use crate::host::LeftoverActors;
    use crate::host::handler_file::RecordedHandlers;

    fn start(directory: &Path, tasks: &Tasks) -> AppHandlers {
        let fence = FenceLimits { activations: 1 };
        let leftovers = LeftoverActors::read(directory, DirectoryAge::New, None, fence);
        let limits = ChannelLimits {
            head: 1,
            metadata: 1,
            body: 1,
            message: 1,
            response: Duration::ZERO,
        };
        let app = AppChannel::start(None, "own", None, tasks, limits, AppCalls::default());
        AppHandlers::new(leftovers.unwrap().handlers, app, Duration::ZERO)
    }

    /// Completes a hundred handlers at once, and begins another one in a slot of theirs.
    fn begin_after_burst(handlers: &AppHandlers) -> RunningHandler<'_> {
        let felix = ActorKey::new("default", "Cat", "felix");
        let begin = || handlers.begin(&felix, TurnContext::default(), HandlerCommits::EachWrite);

        let burst: Vec<_> = (0..100).map(|_| begin()).collect();
        for handler in burst {
            handler.end(&Ok(Response::default()));
        }
        begin()
    }

    fn count_recorded(directory: &Path) -> usize {
        let recorded = HandlerFile::read(&directory.join("handlers"));
        let RecordedHandlers::Listed { handlers, .. } = recorded else {
            panic!("{recorded:?}");
        };
        handlers.len()
    }

    #[tokio::test(start_paused = true)]
    async fn shortly_after_a_burst_the_file_has_only_the_running_handler() {
        let directory = tempfile::tempdir().unwrap();
        let tasks = Tasks::new();
        let handlers = start(directory.path(), &tasks);
        let _running = begin_after_burst(&handlers);

        let clearing = handlers.clear_stale_slots(&tasks);
        let ended = tokio::time::timeout(CLEAR_DELAY * 2, clearing).await;

        assert!(ended.is_err(), "the task runs until the node stops");
        assert_eq!(count_recorded(directory.path()), 1);
    }

    #[tokio::test]
    async fn after_a_stop_the_file_has_only_the_running_handler() {
        let directory = tempfile::tempdir().unwrap();
        let tasks = Tasks::new();
        let handlers = start(directory.path(), &tasks);
        let _running = begin_after_burst(&handlers);

        tasks.join().await;
        handlers.clear_stale_slots(&tasks).await;

        assert_eq!(count_recorded(directory.path()), 1);
    }
}
