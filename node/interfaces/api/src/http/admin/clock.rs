//! Moves the clock of a test cluster forward.
//!
//! The clock moves in steps, from one due time to the next, and stays at each until the work that
//! is due has finished. So a workflow that sleeps for a day 30 times ends within 30 days, and the
//! test can check the results as soon as it has the response. Temporal's test server skips time in
//! the same way.
//!
//! Between the steps, the clock runs at its normal speed.

mod due_work;

use std::time::Duration;

use callboard_admin::clock::AdvancedClock;
use callboard_admin::requests::{AdvanceClock, ListTopics};
use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_base::movable_clock::MovableClock;
use callboard_http::error::{ApiCode, ApiError};
use callboard_pubsub_server::admin as topics;
use callboard_util::Instant;
use callboard_util::human::rfc3339;
use callboard_util::parse::duration;
use callboard_workflow_server::busy::busy_instances;
use due_work::{WorkSurvey, WorkWatch};
use tokio::sync::Mutex;

use crate::apis::DaprApis;
use crate::context::NodeContext;

/// The largest offset of the clock. ETags follow the clock, and must stay below 2^53.
const MAX_OFFSET: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);
/// The real time after which a request gives up.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How many reminders and workflows a survey reads, besides those whose wait is over.
const SURVEY_ROWS: usize = 256;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Held while the clock moves.
static ADVANCING: Mutex<()> = Mutex::const_new(());

pub async fn advance(
    node: &NodeContext,
    apis: &DaprApis,
    request: AdvanceClock,
) -> Result<AdvancedClock, ApiError> {
    let movable = movable_clock(node)?;
    let Ok(_advancing) = ADVANCING.try_lock() else {
        return Err(conflict("another request is moving the clock"));
    };
    let by = parse_distance(&request.by, movable.offset())?;

    let wait = Duration::from_secs(request.wait.0);
    let unfinished = if wait.is_zero() {
        movable.advance(by).map_err(unavailable)?;
        Vec::new()
    } else {
        let stepper = ClockStepper {
            node,
            apis,
            movable,
            watch: WorkWatch::new(wait),
            deadline: clock::monotonic().saturating_add(TIMEOUT),
        };
        stepper.advance(by).await?
    };

    if !unfinished.is_empty() {
        tracing::warn!(
            "the clock has moved on, although this has not finished within {wait:?}: {}",
            unfinished.join("; ")
        );
    }
    Ok(AdvancedClock {
        now: rfc3339(clock::wall()),
        unfinished,
    })
}

/// Returns the clock, if this node may move it.
fn movable_clock(node: &NodeContext) -> Result<&'static MovableClock, ApiError> {
    let Some(movable) = MovableClock::installed() else {
        return Err(conflict(
            "only the clock of a test cluster moves: see `callboard help testing`",
        ));
    };
    if node.cluster.joined.groups().partitions().is_empty() {
        return Err(conflict(
            "only the node of the first app moves the clock: tests find it in DAPR_HTTP_PORT",
        ));
    }
    Ok(movable)
}

fn parse_distance(text: &str, offset: Duration) -> Result<Duration, ApiError> {
    duration::parse_go_with_days(text)
        .ok()
        .and_then(|by| by.to_duration())
        .filter(|by| offset.saturating_add(*by) <= MAX_OFFSET)
        .ok_or_else(|| {
            ApiError::bad_request(
                "by: write a duration such as 90m or 30d. The clock moves only forward, and by at \
                 most 100 years in total",
            )
        })
}

/// One request that moves the clock in steps.
struct ClockStepper<'a> {
    node: &'a NodeContext,
    apis: &'a DaprApis,
    movable: &'static MovableClock,
    watch: WorkWatch,
    deadline: Instant,
}

impl ClockStepper<'_> {
    /// Moves the clock, and returns the names of the work that it has not waited for.
    async fn advance(mut self, by: Duration) -> Result<Vec<String>, ApiError> {
        let mut remaining = by;
        loop {
            let work = self.settle().await?;
            if remaining.is_zero() {
                return Ok(self.watch.unfinished());
            }

            let step = work.next_due.map_or(remaining, |due| {
                due.saturating_since(clock::wall()).min(remaining)
            });
            self.movable.advance(step).map_err(unavailable)?;
            remaining -= step;
        }
    }

    /// Waits until all work that is due has finished or has used up its wait.
    ///
    /// A survey reads reminders, workflows and topics one after the other, so it can miss work that
    /// passes between them: an event that starts a workflow, for example. The next survey then
    /// differs. So the cluster has settled only after two equal ones.
    async fn settle(&mut self) -> Result<WorkSurvey, ApiError> {
        let mut previous = None;
        loop {
            let work = self.survey().await?;
            let now = clock::monotonic();
            if now >= self.deadline {
                return Err(self.timed_out());
            }

            if self.watch.is_waiting(&work, now) {
                previous = None;
                tokio::time::sleep(POLL_INTERVAL).await;
            } else if previous.as_ref() == Some(&work) {
                return Ok(work);
            } else {
                previous = Some(work);
            }
        }
    }

    async fn survey(&self) -> Result<WorkSurvey, ApiError> {
        let mut work = WorkSurvey::default();

        let limit = self.watch.given_up() + SURVEY_ROWS;
        for partition in self.node.cluster.joined.groups().partitions() {
            let reader = partition.reader();
            let (reminders, workflows) = spawn_blocking(move || {
                let reminders = reader.scan_due(None, limit);
                (reminders, busy_instances(&reader, limit, clock::wall()))
            })
            .await
            .map_err(unavailable)?;

            work.add_reminders(&reminders.map_err(unavailable)?, clock::wall());
            work.add_workflows(&workflows.map_err(unavailable)?);
        }

        let list = topics::list(&self.apis.pubsub, ListTopics::default()).await?;
        work.add_topics(&list.topics, clock::wall());
        Ok(work)
    }

    fn timed_out(&self) -> ApiError {
        conflict(format!(
            "after {TIMEOUT:?} the clock has only reached {}, and last waited for {}. With wait=0 \
             it moves in one step",
            rfc3339(clock::wall()),
            self.watch.latest()
        ))
    }
}

fn conflict(message: impl Into<String>) -> ApiError {
    ApiError::new(ApiCode::Conflict, message.into())
}

fn unavailable(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(
        ApiCode::Unavailable,
        format!("cannot move the clock: {error}"),
    )
}
