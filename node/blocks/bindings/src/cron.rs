//! `bindings.cron`: calls the app on a schedule. Each tick reaches one instance of the app.
//!
//! A schedule is a job of the app, as in Dapr's jobs API, and is stored like a reminder. Each node
//! whose app wants the binding creates that job unless it exists, so a restart or a further
//! instance does not move the ticks. The owner of the job chooses a healthy instance for each tick,
//! and skips missed ticks. The node of that instance gives the tick to its app, under the binding's
//! inbound policy.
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
use callboard_app::bindings::{InputEvent, InputResponse, TickReceiver};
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
use tokio::sync::watch;

use crate::attempts;
use crate::call::{BindingFailure, BindingRequest, BindingResponse, BindingResult};
use crate::output::OutputBindings;
use crate::strays::RefusedTicks;

/// How often a node checks that the jobs of its bindings exist. An operator or a restore may have
/// removed one.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The delay before a failed check is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The timeout for querying whether the app subscribes to a binding.
const SUBSCRIPTION_QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The failure policy of cron jobs. The owner retries only if an instance has refused a tick. A
/// tick whose handler has failed in the app is dropped.
const TRY_OTHER_INSTANCES: FailurePolicy = FailurePolicy::Constant {
    interval_micros: 100_000,
    max_retries: Some(3_000),
};
/// The header with the number of a tick.
const TICK_NUMBER: &str = "callboard-job-occurrence";

/// Starts the task that maintains the jobs of the app's cron bindings, and delivers their ticks to
/// the app until the node stops. A gRPC app may respond to a tick with data for `outputs`.
///
/// The result becomes true when the jobs have been checked once for a healthy app. It is closed if
/// there is no app.
pub fn start_ticks(
    config: &Config,
    app: &AppChannel,
    actors: &Actors,
    tasks: &Tasks,
    shutdown: &ShutdownSignal,
    outputs: Arc<OutputBindings>,
) -> watch::Receiver<bool> {
    let (checked, are_jobs_checked) = watch::channel(false);
    if !app.is_initialized() {
        return are_jobs_checked;
    }

    let ticks = Arc::new(CronTicks {
        app: app.clone(),
        app_id: config.app_id.clone(),
        actors: actors.clone(),
        shutdown: shutdown.clone(),
        outputs,
        tick_timeout: config.limits.turn / 10 * 9,
        subscriptions: Mutex::default(),
        refused_ticks: Mutex::default(),
    });
    let receiver: Weak<CronTicks> = Arc::downgrade(&ticks);
    app.set_tick_receiver(receiver);

    let stop = tasks.stop_token();
    tasks.spawn(TaskKind::Service, "cron", async move {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = ticks.maintain_jobs(checked) => {}
        }
    });
    are_jobs_checked
}

/// Maintains the jobs of the app's cron bindings and receives their ticks.
struct CronTicks {
    app: AppChannel,
    app_id: String,
    actors: Actors,
    shutdown: ShutdownSignal,
    outputs: Arc<OutputBindings>,
    /// The time for all attempts of a tick. It is shorter than the limit of a job, after which the
    /// owner tries again.
    tick_timeout: Duration,
    /// Whether the app's current process subscribes to a binding, by job name. Cleared when the
    /// resources change.
    subscriptions: Mutex<BTreeMap<String, bool>>,
    refused_ticks: Mutex<RefusedTicks>,
}

impl CronTicks {
    /// Checks the jobs whenever the resources or the app change. Never returns.
    async fn maintain_jobs(&self, checked: watch::Sender<bool>) {
        let mut changes = self.outputs.resources.changes();
        let mut views = self.app.watch();
        let mut queried_process = 0;
        let mut last_failure = None;

        loop {
            let view = views.borrow_and_update().clone();
            if view.app_process != queried_process {
                // The app has restarted, and may now have different handlers.
                queried_process = view.app_process;
                self.subscriptions.lock().clear();
            }

            let resources = self.outputs.resources.current();
            let is_in_use = view.healthy
                && resources
                    .bindings
                    .iter()
                    .any(|binding| binding.cron().is_some());
            let failure = if is_in_use {
                self.ensure_jobs(&resources).await
            } else {
                None
            };

            if view.healthy {
                checked.send_replace(true);
            }

            if let Some(reason) = &failure
                && failure != last_failure
            {
                tracing::warn!("{reason}; trying again");
            }
            let delay = if failure.is_some() {
                RETRY_DELAY
            } else {
                CHECK_INTERVAL
            };
            last_failure = failure;

            tokio::select! {
                biased;
                Ok(()) = changes.changed() => self.subscriptions.lock().clear(),
                Ok(()) = views.changed() => {}
                () = tokio::time::sleep(delay), if is_in_use => {}
                // Never taken: `self` holds the senders of both channels.
                else => return,
            }
        }
    }

    /// Checks the job of each binding. Returns the last failure.
    async fn ensure_jobs(&self, resources: &Resources) -> Option<String> {
        let mut failure = None;
        for binding in &resources.bindings {
            let Some(cron) = binding.cron() else { continue };
            if let Err(reason) = self.ensure_job(&binding.name, cron).await {
                failure = Some(format!(
                    "the cron binding {} may have no ticks: {reason}",
                    binding.name
                ));
            }
        }
        failure
    }

    /// Creates the job of a binding if the app subscribes to the binding and the job is missing.
    async fn ensure_job(&self, name: &str, cron: &CronBinding) -> Result<(), String> {
        if !self.query_subscription(name, cron).await? {
            return Ok(());
        }

        let key = self.job_key(&cron.job);
        match self.actors.reminder(&key, &cron.job).await {
            Err(ActorsError::ReminderNotFound(_)) => {}
            found => return found.map(drop).map_err(|error| error.to_string()),
        }

        let now = clock::wall();
        let plan = JobSchedule::new("", &cron.schedule, None, "", now)
            .map_err(|error| error.to_string())?
            .plan();
        let request = ReminderRequest {
            data: None,
            due_time: String::new(),
            period: cron.schedule.clone(),
            ttl: String::new(),
            overwrite: false,
            policy: TRY_OTHER_INSTANCES,
        };

        let result = self
            .actors
            .put_reminder(&key, WriteSource::Node, &cron.job, request, plan, now)
            .await;
        match result {
            // Another instance was faster.
            Err(ActorsError::Owner(OwnerError::Rejected(CommandRejection::ReminderExists {
                ..
            }))) => Ok(()),
            result => result.map_err(|error| error.to_string()),
        }
    }

    /// Returns whether the app subscribes to the binding, or `None` if that is not known yet.
    fn known_subscription(&self, cron: &CronBinding) -> Option<bool> {
        if cron.is_declared {
            Some(true)
        } else {
            self.subscriptions.lock().get(&cron.job).copied()
        }
    }

    /// Returns whether the app subscribes to the binding, querying the app if that is not known
    /// yet.
    async fn query_subscription(&self, name: &str, cron: &CronBinding) -> Result<bool, String> {
        if let Some(is_subscribed) = self.known_subscription(cron) {
            return Ok(is_subscribed);
        }

        let result = tokio::time::timeout(
            SUBSCRIPTION_QUERY_TIMEOUT,
            self.app.wants_binding(name, &cron.route),
        )
        .await;
        let is_subscribed =
            result.map_err(|_| "the app does not say whether it wants it".to_owned())?;
        let is_subscribed = is_subscribed.map_err(|error| error.to_string())?;

        if !is_subscribed {
            tracing::info!(
                name,
                route = %cron.route,
                "the app has no handler for the cron binding, and gets no ticks"
            );
        }
        self.subscriptions
            .lock()
            .insert(cron.job.clone(), is_subscribed);
        Ok(is_subscribed)
    }

    fn job_key(&self, job: &str) -> ActorKey {
        job::key_for(self.actors.namespace(), &self.app_id, job)
    }

    /// Delivers a tick to the app, or refuses it. Returns the response for the owner of the job.
    async fn on_tick(
        &self,
        job: &str,
        mut headers: HeaderMap,
    ) -> Result<Response<Bytes>, AppError> {
        // While the node delays its shutdown, the app is still healthy, so the owner still chooses
        // it. The refusal sends the tick to a different instance.
        if self.shutdown.graceful.is_cancelled() || self.app.is_draining() {
            return Ok(refusal("this instance of the app is stopping"));
        }

        let resources = self.outputs.resources.current();
        let found = resources.bindings.iter().find_map(|binding| {
            let cron = binding.cron().filter(|cron| cron.job == job)?;
            Some((binding.name.as_str(), cron))
        });
        let Some((name, cron)) = found else {
            return Ok(self.refuse(job, &headers).await);
        };
        match self.known_subscription(cron) {
            Some(true) => {}
            Some(false) => return Ok(self.refuse(job, &headers).await),
            None => {
                return Ok(refusal(
                    "the app has not said yet whether it wants this cron binding",
                ));
            }
        }

        let mut span = Span::root(&mut headers, || format!("bindings/{name}"));
        let event = InputEvent {
            binding: name,
            route: &cron.route,
            metadata: tick_metadata(&cron.schedule),
            headers,
        };
        let policy = resources
            .executors
            .as_ref()
            .and_then(|executors| executors.inbound.for_binding(name));

        let started_at = clock::monotonic();
        let begin = || self.deliver(&event).boxed();
        let result =
            attempts::with_timeout(self.tick_timeout, attempts::run(policy, name, &begin)).await;
        if let Err(failure) = &result
            && failure.is_unsent
        {
            return Err(AppError::NotSent(failure.to_string()));
        }

        self.outputs.metrics.record_input(name, started_at, &result);
        let Err(failure) = result else {
            return Ok(Response::default());
        };

        span.set_error(&failure);
        // The failure is marked as permanent, so that the owner does not retry the tick.
        let mut response = Response::new(Bytes::from(failure.to_string()));
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        response
            .headers_mut()
            .insert(PERMANENT, HeaderValue::from_static("true"));
        Ok(response)
    }

    /// Makes one delivery attempt, which includes calling the output bindings that the app names in
    /// its response.
    async fn deliver(&self, event: &InputEvent<'_>) -> BindingResult {
        let handled = match self.app.send_binding_event(event.clone()).await {
            Ok(InputResponse::Handled(handled)) => handled,
            Ok(InputResponse::Failed(kind, reason)) => {
                return Err(BindingFailure::failed(kind, reason));
            }
            Err(error) if error.class() == ErrorClass::Busy => {
                return Err(BindingFailure::no_response(error).unsent());
            }
            Err(error) => return Err(BindingFailure::no_response(error)),
        };

        let request = BindingRequest {
            operation: "create".to_owned(),
            data: handled.data,
            metadata: BTreeMap::new(),
            headers: event.headers.clone(),
        };
        for output in &handled.to {
            // The app has handled the tick and must not get it again, so this failure is not
            // retried.
            let failed = |reason: BindingFailure| {
                BindingFailure::refused(format!("output binding {output}: {reason}"))
            };
            self.outputs
                .invoke(output, &request)
                .await
                .map_err(failed)?;
        }
        Ok(BindingResponse::default())
    }

    /// Refuses a tick that this instance does not want, and deletes a job that no instance wants.
    async fn refuse(&self, job: &str, headers: &HeaderMap) -> Response<Bytes> {
        let tick = headers
            .get(TICK_NUMBER)
            .and_then(|number| number.to_str().ok()?.parse::<u64>().ok());
        let is_stray = match tick {
            Some(tick) => self.refused_ticks.lock().record_refusal(job, tick),
            None => false,
        };
        if is_stray
            && self
                .actors
                .delete_reminder(&self.job_key(job), WriteSource::Node, job)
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

/// Builds a 503 response, after which the owner retries the tick.
fn refusal(reason: &'static str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from_static(reason.as_bytes()));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response
}

/// Returns the metadata that Dapr sends with a tick: the time zone of the schedule, and the time as
/// Go prints it.
fn tick_metadata(schedule: &str) -> Vec<(&'static str, String)> {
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
