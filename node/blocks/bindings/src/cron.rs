//! `bindings.cron`: each tick reaches one instance of the app.
//!
//! A schedule is a job of the app. Each node whose app wants the binding makes that job unless it
//! exists, so a restart or a further instance does not move the ticks. The owner of the job chooses
//! a healthy instance for each tick, and leaves missed ticks out. The node of that instance gives
//! the tick to its app, under the binding's inbound policy.
//!
//! The name of the job depends on the schedule, so a job never changes. If no instance has its
//! binding and schedule any more, it is deleted at its next tick (`strays`). A node without a cron
//! binding runs no timer here.
//!
//! Source: Dapr's reference page "Cron binding spec".

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use callboard_actors::owner::Error as OwnerError;
use callboard_actors::{Actors, Error as ActorsError, WriteSource};
use callboard_app::bindings::{InputAnswer, InputEvent, TickReceiver};
use callboard_app::call::PERMANENT;
use callboard_app::{AppChannel, Error as AppError};
use callboard_base::clock;
use callboard_base::tasks::{ShutdownSignal, TaskKind, Tasks};
use callboard_config::Config;
use callboard_dapr::reminder::ReminderRequest;
use callboard_dapr::reminder::job::{self, JobSchedule};
use callboard_machine::partition::CommandRejection;
use callboard_resources::{CronBinding, Resources};
use callboard_telemetry::traces::span::Span;
use callboard_types::{ActorKey, ErrorClass, FailurePolicy};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use parking_lot::Mutex;

use crate::attempts;
use crate::call::{BindingAnswer, BindingFailure, BindingRequest, BindingResult};
use crate::output::OutputBindings;
use crate::strays::RefusedTicks;

/// How often a node checks that the jobs of its bindings exist. An operator or a restore may have
/// removed one.
const CHECK_EVERY: Duration = Duration::from_secs(30);
/// The pause after a check that has failed.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// How long the app has for the question whether it wants a binding.
const QUESTION_TIME: Duration = Duration::from_secs(10);
/// The owner tries again only if an instance has refused a tick. A tick that the app has failed is
/// dropped.
const TRY_OTHER_INSTANCES: FailurePolicy = FailurePolicy::Constant {
    interval_micros: 100_000,
    max_retries: Some(3_000),
};
/// The header with the number of a tick.
const TICK_NUMBER: &str = "callboard-job-occurrence";

/// Keeps the jobs of the cron bindings of this node's app, and brings their ticks to the app, until
/// the node stops. An app that speaks gRPC may answer a tick with data for `outputs`.
pub fn start_ticks(
    config: &Config,
    app: &AppChannel,
    actors: &Actors,
    tasks: &Tasks,
    shutdown: &ShutdownSignal,
    outputs: Arc<OutputBindings>,
) {
    if !app.is_initialized() {
        return;
    }
    let ticks = Arc::new(CronTicks {
        app: app.clone(),
        app_id: config.app_id.clone(),
        actors: actors.clone(),
        shutdown: shutdown.clone(),
        outputs,
        tick_time: config.limits.turn / 10 * 9,
        wishes: Mutex::default(),
        refused: Mutex::default(),
    });
    let receiver: Weak<CronTicks> = Arc::downgrade(&ticks);
    app.send_ticks_to(receiver);
    let stop = tasks.stop_token();
    tasks.spawn(TaskKind::Service, "cron", async move {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = ticks.keep_jobs() => {}
        }
    });
}

struct CronTicks {
    app: AppChannel,
    app_id: String,
    actors: Actors,
    shutdown: ShutdownSignal,
    outputs: Arc<OutputBindings>,
    /// The time for all attempts of a tick. It is shorter than the limit of a job, after which the
    /// owner tries again.
    tick_time: Duration,
    /// Whether the app's current process wants a binding, by its job. Cleared when the resources
    /// change.
    wishes: Mutex<BTreeMap<String, bool>>,
    refused: Mutex<RefusedTicks>,
}

impl CronTicks {
    /// Checks the jobs whenever the resources or the app change. Never returns.
    async fn keep_jobs(&self) {
        let (mut changes, mut views) = (self.outputs.resources.changes(), self.app.watch());
        let (mut asked_process, mut last_failure) = (0, None);
        loop {
            let view = views.borrow_and_update().clone();
            if std::mem::replace(&mut asked_process, view.app_process) != view.app_process {
                self.wishes.lock().clear();
            }
            let resources = self.outputs.resources.now();
            let is_in_use = view.healthy
                && resources
                    .bindings
                    .iter()
                    .any(|binding| binding.cron().is_some());
            let failure = if is_in_use {
                self.check(&resources).await
            } else {
                None
            };
            if let Some(why) = failure.as_ref().filter(|_| failure != last_failure) {
                tracing::warn!("{why}; trying again");
            }
            let pause = if failure.is_some() {
                AGAIN_AFTER
            } else {
                CHECK_EVERY
            };
            last_failure = failure;
            tokio::select! {
                biased;
                Ok(()) = changes.changed() => self.wishes.lock().clear(),
                Ok(()) = views.changed() => {}
                () = tokio::time::sleep(pause), if is_in_use => {}
                // Never taken: `self` holds the senders of both channels.
                else => return,
            }
        }
    }

    /// Checks the job of each binding. Returns the last failure.
    async fn check(&self, resources: &Resources) -> Option<String> {
        let mut failure = None;
        for binding in &resources.bindings {
            let Some(cron) = binding.cron() else { continue };
            if let Err(why) = self.keep_job(&binding.name, cron).await {
                failure = Some(format!(
                    "the cron binding {} may have no ticks: {why}",
                    binding.name
                ));
            }
        }
        failure
    }

    async fn keep_job(&self, name: &str, cron: &CronBinding) -> Result<(), String> {
        if !self.ask_app(name, cron).await? {
            return Ok(());
        }
        let key = self.key(&cron.job);
        match self.actors.reminder(&key, &cron.job).await {
            Err(ActorsError::ReminderNotFound(_)) => {}
            found => return found.map(drop).map_err(|why| why.to_string()),
        }
        let now = clock::wall();
        let plan = JobSchedule::new("", &cron.schedule, None, "", now)
            .map_err(|why| why.to_string())?
            .plan();
        let request = ReminderRequest {
            data: None,
            due_time: String::new(),
            period: cron.schedule.clone(),
            ttl: String::new(),
            overwrite: false,
            policy: TRY_OTHER_INSTANCES,
        };
        match self
            .actors
            .put_reminder(&key, WriteSource::Node, &cron.job, request, plan, now)
            .await
        {
            // Another instance was faster.
            Err(ActorsError::Owner(OwnerError::Rejected(CommandRejection::ReminderExists {
                ..
            }))) => Ok(()),
            made => made.map_err(|why| why.to_string()),
        }
    }

    /// Whether the app wants the binding. `None`: it has not said so yet.
    fn wish(&self, cron: &CronBinding) -> Option<bool> {
        if cron.is_declared {
            Some(true)
        } else {
            self.wishes.lock().get(&cron.job).copied()
        }
    }

    async fn ask_app(&self, name: &str, cron: &CronBinding) -> Result<bool, String> {
        if let Some(wish) = self.wish(cron) {
            return Ok(wish);
        }
        let asked =
            tokio::time::timeout(QUESTION_TIME, self.app.wants_binding(name, &cron.route)).await;
        let wish = asked.map_err(|_| "the app does not say whether it wants it".to_owned())?;
        let wish = wish.map_err(|why| why.to_string())?;
        if !wish {
            tracing::info!(name, route = %cron.route, "the app has no handler for the cron binding, and gets no ticks");
        }
        self.wishes.lock().insert(cron.job.clone(), wish);
        Ok(wish)
    }

    fn key(&self, job: &str) -> ActorKey {
        job::key_of(self.actors.namespace(), &self.app_id, job)
    }

    async fn on_tick(
        &self,
        job: &str,
        mut headers: HeaderMap,
    ) -> Result<Response<Bytes>, AppError> {
        // During a blocked shutdown the app is still healthy, so the owner still chooses it.
        if self.shutdown.graceful.is_cancelled() || self.app.is_draining() {
            return Ok(refusal("this instance of the app is stopping"));
        }
        let resources = self.outputs.resources.now();
        let found = resources.bindings.iter().find_map(|binding| {
            binding
                .cron()
                .filter(|cron| cron.job == job)
                .map(|cron| (binding.name.as_str(), cron, self.wish(cron)))
        });
        let (name, cron) = match found {
            Some((name, cron, Some(true))) => (name, cron),
            Some((_, _, None)) => {
                return Ok(refusal(
                    "the app has not said yet whether it wants this cron binding",
                ));
            }
            Some((_, _, Some(false))) | None => return Ok(self.refuse(job, &headers).await),
        };
        let mut span = Span::root(&mut headers, || format!("bindings/{name}"));
        let event = InputEvent {
            binding: name,
            route: &cron.route,
            metadata: metadata_of(&cron.schedule),
            headers,
        };
        let policy = resources
            .executors
            .as_ref()
            .and_then(|executors| executors.inbound.of_binding(name));
        let begun = clock::monotonic();
        let begin = || self.deliver(&event).boxed();
        let result = attempts::within(self.tick_time, attempts::run(policy, name, &begin)).await;
        if let Some(failure) = result.as_ref().err().filter(|failure| failure.is_unsent) {
            return Err(AppError::NotSent(failure.to_string()));
        }
        self.outputs.metrics.record_input(name, begun, &result);
        let Err(failure) = result else {
            return Ok(Response::default());
        };
        span.set_error(&failure);
        let mut answer = Response::new(Bytes::from(failure.to_string()));
        *answer.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        answer
            .headers_mut()
            .insert(PERMANENT, HeaderValue::from_static("true"));
        Ok(answer)
    }

    /// One attempt. It includes the calls of the output bindings that the app names in its answer.
    async fn deliver(&self, event: &InputEvent<'_>) -> BindingResult {
        let handled = match self.app.send_binding_event(event.clone()).await {
            Ok(InputAnswer::Handled(handled)) => handled,
            Ok(InputAnswer::Failed(kind, why)) => return Err(BindingFailure::failed(kind, why)),
            Err(error) if error.class() == ErrorClass::Busy => {
                return Err(BindingFailure::unanswered(error).unsent());
            }
            Err(error) => return Err(BindingFailure::unanswered(error)),
        };
        let (operation, headers) = ("create".to_owned(), event.headers.clone());
        let request = BindingRequest {
            operation,
            data: handled.data,
            metadata: BTreeMap::new(),
            headers,
        };
        for output in &handled.to {
            // The app has handled the tick, so it does not get it again.
            let failed = |why: BindingFailure| {
                BindingFailure::refused(format!("output binding {output}: {why}"))
            };
            self.outputs
                .invoke(output, &request)
                .await
                .map_err(failed)?;
        }
        Ok(BindingAnswer::default())
    }

    /// Refuses a tick that this instance does not want, and deletes a job that no instance wants.
    async fn refuse(&self, job: &str, headers: &HeaderMap) -> Response<Bytes> {
        let tick = headers
            .get(TICK_NUMBER)
            .and_then(|number| number.to_str().ok()?.parse::<u64>().ok());
        let is_stray = tick.is_some_and(|tick| self.refused.lock().refuse(job, tick));
        if is_stray
            && self
                .actors
                .delete_reminder(&self.key(job), WriteSource::Node, job)
                .await
                .is_ok()
        {
            tracing::info!(
                job,
                "the job of a cron binding is deleted: no instance of the app has this schedule"
            );
            return Response::default();
        }
        refusal("this instance of the app does not have the cron binding with this schedule")
    }
}

impl TickReceiver for CronTicks {
    fn receive<'a>(
        &'a self,
        job: &'a str,
        headers: HeaderMap,
    ) -> BoxFuture<'a, Result<Response<Bytes>, AppError>> {
        self.on_tick(job, headers).boxed()
    }
}

/// The answer after which the owner tries an instance again.
fn refusal(why: &'static str) -> Response<Bytes> {
    let mut answer = Response::new(Bytes::from_static(why.as_bytes()));
    *answer.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    answer
}

/// What Dapr says about a tick: the time zone of the schedule, and the time as Go prints it.
fn metadata_of(schedule: &str) -> Vec<(&'static str, String)> {
    let zone = schedule
        .split_once("TZ=")
        .and_then(|(_, rest)| rest.split(' ').next())
        .unwrap_or("UTC");
    let now =
        chrono::DateTime::from_timestamp_micros(clock::wall().as_micros()).unwrap_or_default();
    vec![
        ("timeZone", zone.to_owned()),
        (
            "readTimeUTC",
            now.format("%Y-%m-%d %H:%M:%S%.f +0000 UTC").to_string(),
        ),
    ]
}
