//! Timers: this node keeps the timers that were created on it, and runs each tick as an ordinary
//! turn of the actor.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::activation::REPLACEMENT_DELAY;
use callboard_actors_core::mailbox::RequestKind;
use callboard_actors_core::missed::MissedFirings;
use callboard_actors_core::timer::TimerTick;
use callboard_app::call::AppCall;
use callboard_app::path;
use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_telemetry::stats::{response_body, response_status};
use callboard_telemetry::traces::span::Span;
use callboard_types::NodeId;
use futures_util::future::OptionFuture;

use crate::error::Error;
use crate::host::ActorHost;
use crate::protocol::owner_error::Error as OwnerError;
use crate::protocol::{ActorTurn, TickRef};
use crate::router::ActorRouter;
use crate::stop_flags::StopFlags;

/// How many ticks are started at a time.
const TICK_BATCH_SIZE: usize = 256;
/// The maximum interval between two checks of the timer table, unless it is empty.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The task that runs the ticks of this node's timers.
pub(crate) struct TimerRunner {
    pub node: NodeId,
    pub router: Arc<ActorRouter>,
    pub host: ActorHost,
    pub stop: Arc<StopFlags>,
    /// The rules of `--missed-firings`.
    pub missed_firings: Arc<str>,
    pub tasks: Tasks,
}

impl TimerRunner {
    /// Starts the ticks that are due, until the node's tasks stop.
    pub async fn run(self: Arc<Self>) {
        let tasks = self.tasks.clone();
        loop {
            let now = clock::steady();
            let draining = self.stop.is_draining();
            let due = if draining {
                Vec::new()
            } else {
                self.host.timers().take_due(now, TICK_BATCH_SIZE)
            };
            let more = due.len() == TICK_BATCH_SIZE;
            for tick in due {
                tasks.spawn(TaskKind::Work, "timer", self.clone().tick(tick));
            }

            let sleep = self
                .host
                .timers()
                .next_due()
                .map(|due| match (more, draining) {
                    (true, _) => Duration::ZERO,
                    (false, true) => POLL_INTERVAL,
                    (false, false) => due.saturating_since(now).min(POLL_INTERVAL),
                });
            tokio::select! {
                biased;
                () = tasks.stopping() => return,
                () = self.host.timers().changed() => {}
                Some(()) = OptionFuture::from(sleep.map(tokio::time::sleep)) => {}
            }
        }
    }

    /// Runs one tick. A failure is only logged; the timer's schedule continues.
    async fn tick(self: Arc<Self>, mut tick: TimerTick) {
        let choice =
            MissedFirings::resolve(&self.missed_firings, &tick.actor.actor_type, &tick.name);
        if self.host.timers().skip_missed(&mut tick, choice) {
            self.deliver(&tick).await;
        }
        self.host.timers().finish_tick(&tick);
    }

    /// Runs the turn of a tick, retrying while the actor is busy, and records its outcome.
    async fn deliver(&self, tick: &TimerTick) {
        let mut call = AppCall::callback(
            path::timer(&tick.actor, &tick.name),
            tick.request.callback_body(),
        );
        let mut span = Span::root(&mut call.headers, || {
            format!("Timer/{}", tick.actor.actor_type)
        });
        // A timer has no calling app, and continues no call chain.
        let (caller, chain) = ("", None);
        let watch =
            self.host
                .stats()
                .actor_call(caller, &tick.actor, "timer", chain, &mut call.headers);

        let instance = tick.instance;
        let occurrence = tick.occurrence;
        let tick_ref = TickRef {
            node: self.node,
            name: tick.name.to_string(),
            instance,
            occurrence,
        };
        let deadline = None;
        let call = ActorTurn::call(tick.actor.clone(), call, deadline);
        let mut turn = Arc::new(ActorTurn {
            kind: RequestKind::Timer,
            tick: Some(tick_ref),
            ..call
        });

        let timers = self.host.timers();
        let exists = || timers.is_current(&tick.actor, &tick.name, instance, occurrence);
        let response = loop {
            let response = self.router.turn(&turn).await;
            // While the actor is busy, its timer waits.
            let is_busy = matches!(
                response,
                Err(Error::Owner(
                    OwnerError::NoTurn(..) | OwnerError::Quarantined
                ))
            );
            if !is_busy || !exists() || self.tasks.is_stopping() {
                break response;
            }
            turn = Arc::new(turn.for_retry());
        };

        span.set_outcome(&response);
        if matches!(response, Err(Error::Owner(OwnerError::Unwanted))) {
            watch.discard();
        } else {
            watch.end_with_body(response_status(&response), response_body(&response));
        }

        match response {
            Ok(response) if response.status().is_success() => {}
            // The actor has deleted or replaced the timer on another node, so this node's copy
            // ends, too.
            Err(Error::Owner(OwnerError::Unwanted)) if exists() => {
                timers.remove_local(&tick.actor, &tick.name)
            }
            Err(Error::Owner(OwnerError::Unwanted)) => {}
            Ok(response) => {
                timers.postpone_successor(tick, REPLACEMENT_DELAY);
                tracing::error!(
                    actor = %tick.actor, timer = &*tick.name, status = response.status().as_u16(),
                    "the app failed a timer's callback"
                );
            }
            Err(error) => {
                tracing::error!(
                    actor = %tick.actor, timer = &*tick.name, %error,
                    "a timer's callback has no answer"
                );
            }
        }
    }
}
