//! The clients and workers that run workflows while a test injects faults, and the check at the
//! end.
//!
//! Workers put a *stamp*, a number from a rising counter, into each response, so that the `ledger`
//! can tell which of several responses was committed. The same counter takes the place of random
//! numbers.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, anyhow, ensure};
use callboard_proto::taskhub::workflow_action::WorkflowActionType;
use callboard_proto::taskhub::*;
use futures_util::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::kinds::{self, EVENT, FAILING_ACTIVITY, LAST, WorkflowKind};
use super::ledger::WorkflowLedger;
use crate::workflows::{Program, Sdk, TaskHub, WorkHandler, Worker, decode, encode, outline};

/// The path that searches for all instances, relative to `/cluster/v1/`.
const SEARCH_PATH: &str = "workflows?limit=100";
/// After the faults, another instance must end within this time. A turn without a response is
/// redelivered only after a minute, and no instance may depend on that.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(40);
/// The duration of a slow activity, which outlasts a fail-over.
const SLOW_ACTIVITY: Duration = Duration::from_secs(4);
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The number of events sent to one instance, not counting the final one.
const ITEMS: u64 = 3;

/// Connects to one of the nodes that clients may call. The argument selects the node.
type HubConnector = dyn Fn(usize) -> TaskHub + Send + Sync;

/// The state that the clients and workers of the load share.
pub struct WorkflowLoad {
    program: Program,
    clock_error: Duration,
    ledger: Mutex<WorkflowLedger>,
    violation: OnceLock<String>,
    is_stopping: AtomicBool,
}

impl WorkflowLoad {
    /// Creates the load. Some activities run at the app `partner`. The clock of a node may be ahead
    /// by `clock_error`.
    pub fn new(partner: &'static str, clock_error: Duration) -> Arc<Self> {
        Arc::new(Self {
            program: kinds::program(partner),
            clock_error,
            ledger: Mutex::default(),
            violation: OnceLock::new(),
            is_stopping: AtomicBool::new(false),
        })
    }

    /// Starts a worker. `number` chooses the SDK that it imitates.
    pub fn worker(self: &Arc<Self>, hub: TaskHub, number: usize) -> Worker {
        Worker::spawn(
            hub,
            [Sdk::Go, Sdk::JavaScript, Sdk::Java][number % 3],
            self.clone(),
        )
    }

    /// Runs one client until [`Self::stop`]. It starts an instance, sends what the instance needs
    /// to finish, and sleeps for `interval` before the next one.
    pub async fn run_client(self: Arc<Self>, connect: Arc<HubConnector>, interval: Duration) {
        let client = LoadClient {
            load: &self,
            connect,
        };
        while !self.is_stopping.load(Ordering::Relaxed) {
            client.run_instance().await;
            sleep(interval).await;
        }
    }

    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    pub fn started(&self) -> u64 {
        self.ledger.lock().acknowledged_events.len() as u64
    }

    pub fn has_started_each_kind(&self) -> bool {
        self.started() >= WorkflowKind::ALL.len() as u64
    }

    pub fn repeated_runs(&self) -> u64 {
        self.ledger.lock().repeated_runs
    }

    /// Returns the failed client calls, in order.
    pub fn failures(&self) -> Vec<String> {
        self.ledger.lock().failures.clone()
    }

    /// Returns the first invariant violation, if any.
    pub fn violation(&self) -> Option<String> {
        self.violation.get().cloned()
    }

    /// Waits until all instances have ended, checks them, and returns a summary. The clients must
    /// have ended. `fetch` takes a path relative to `/cluster/v1/`, and returns the response.
    pub async fn verify<F: Future<Output = Value>>(
        &self,
        hub: TaskHub,
        fetch: impl Fn(String) -> F,
    ) -> Result<String> {
        let rows = wait_all_ended(&fetch).await?;
        let mut states = Vec::new();
        for batch in rows.chunks(16) {
            let reads = batch.iter().map(|row| self.read_instance(&hub, row));
            states.extend(try_join_all(reads).await?);
        }

        self.check_search_is_complete(&hub, &states).await?;
        ensure!(
            self.has_started_each_kind(),
            "not every kind of workflow has run"
        );
        if let Some(violation) = self.violation() {
            return Err(anyhow!(violation));
        }

        let ledger = self.ledger.lock();
        for state in &states {
            // Children are skipped: the output of a parent includes theirs.
            let suffix = state.instance_id.rsplit('-').next();
            if let Some(number) = suffix.and_then(|number| number.parse().ok()) {
                ledger
                    .check_end(number, state)
                    .with_context(|| format!("{state:?}"))?;
            }
        }

        Ok(format!(
            "{} instances ended as they must; {} activities, {} runs again; {} calls without an \
             answer",
            states.len(),
            ledger.check_activities()?,
            ledger.repeated_runs,
            ledger.failures.len(),
        ))
    }

    /// Checks that the search found each instance exactly once.
    async fn check_search_is_complete(
        &self,
        hub: &TaskHub,
        states: &[WorkflowState],
    ) -> Result<()> {
        let found: BTreeSet<_> = states
            .iter()
            .map(|state| state.instance_id.clone())
            .collect();
        ensure!(
            found.len() == states.len(),
            "the search finds an instance twice"
        );

        let missed: Vec<_> = found
            .symmetric_difference(&list_instance_ids(hub).await?)
            .cloned()
            .collect();
        ensure!(
            missed.is_empty(),
            "the search and the list of ids differ in {missed:?}"
        );

        let lost = (0..self.started())
            .map(instance_id)
            .find(|id| !found.contains(id));
        ensure!(
            lost.is_none(),
            "the start of {lost:?} was acknowledged, and the search does not find it"
        );
        Ok(())
    }

    /// Compares a search result with its instance, and records the instance's history in the
    /// ledger.
    async fn read_instance(&self, hub: &TaskHub, row: &Value) -> Result<WorkflowState> {
        let id = row["id"].as_str().unwrap_or_default();
        let state = hub
            .get(id)
            .await?
            .with_context(|| format!("the search finds {id}, which does not exist"))?;
        let status = format!("{:?}", state.workflow_status()).to_uppercase();
        ensure!(
            row["status"] == status && row["name"] == state.name,
            "the search says {row} of {state:?}"
        );

        let history = hub.history(id).await;
        ensure!(
            status != "FAILED",
            "{id} has failed after {}: {:?}",
            outline(&history),
            state.failure_details
        );

        self.ledger.lock().record_history(id, &history)?;
        Ok(state)
    }

    fn next_stamp(&self) -> u64 {
        self.ledger.lock().next_stamp()
    }

    /// Stores the error of `verdict`, unless an earlier violation is stored already.
    fn record_violation(&self, verdict: Result<()>) {
        if let Err(violation) = verdict {
            self.violation.get_or_init(|| format!("{violation:#}"));
        }
    }

    /// Delays about one step in four. The quick steps can share a commit with the event that caused
    /// them, and the delayed ones are too slow for that, so both paths are tested.
    async fn simulate_work(&self) {
        let millis = self.next_stamp() % 47;
        if millis.is_multiple_of(4) {
            sleep(Duration::from_millis(millis)).await;
        }
    }
}

impl WorkHandler for WorkflowLoad {
    fn handle_turn<'a>(&'a self, turn: &'a WorkflowRequest) -> BoxFuture<'a, WorkflowResponse> {
        Box::pin(async move {
            self.record_violation(
                self.ledger
                    .lock()
                    .record_turn(turn, SystemTime::now() + self.clock_error),
            );
            self.simulate_work().await;

            let mut response = self.program.run_turn(turn);
            for action in &mut response.actions {
                if let Some(WorkflowActionType::ScheduleTask(task)) =
                    &mut action.workflow_action_type
                {
                    task.input = encode(
                        &json!({ "value": decode(&task.input), "stamp": self.next_stamp() }),
                    );
                }
            }
            response
        })
    }

    fn handle_activity<'a>(&'a self, task: &'a ActivityRequest) -> BoxFuture<'a, ActivityResponse> {
        Box::pin(async move {
            self.ledger.lock().record_activity(task);
            self.simulate_work().await;

            let instance_id = task
                .workflow_instance
                .clone()
                .unwrap_or_default()
                .instance_id;
            // A few activities outlast a fail-over.
            if self.next_stamp().is_multiple_of(53) {
                sleep(SLOW_ACTIVITY).await;
            }

            let mut response = ActivityResponse {
                instance_id,
                task_id: task.task_id,
                ..Default::default()
            };
            if task.name == FAILING_ACTIVITY {
                let error_message = self.next_stamp().to_string();
                response.failure_details = Some(TaskFailureDetails {
                    error_message,
                    ..Default::default()
                });
            } else {
                let value = decode(&task.input)["value"]
                    .as_u64()
                    .map(|number| number + 1);
                response.result = encode(&json!({ "value": value, "stamp": self.next_stamp() }));
            }
            response
        })
    }

    /// Does not panic as the default does, because misses are expected during faults.
    fn on_history_miss(&self, _: &WorkflowRequest) {}

    fn on_result_acknowledged(&self, task: &ActivityRequest) {
        self.ledger.lock().record_result_ack(task);
    }
}

struct LoadClient<'a> {
    load: &'a WorkflowLoad,
    connect: Arc<HubConnector>,
}

impl LoadClient<'_> {
    async fn run_instance(&self) {
        let number = {
            let instances = &mut self.load.ledger.lock().acknowledged_events;
            instances.push(Vec::new());
            instances.len() as u64 - 1
        };
        self.start(number).await;

        let id = instance_id(number);
        let kind = WorkflowKind::for_instance(number);
        if matches!(kind, WorkflowKind::Events | WorkflowKind::Continued) {
            // An item is sent only once, so that a second one in the output is a fault of the
            // nodes.
            for item in 1..=ITEMS {
                let result = self
                    .attempt(&id, self.hub().raise(&id, EVENT, json!(item)))
                    .await;
                if result.is_ok() {
                    self.load.ledger.lock().acknowledged_events[number as usize].push(item);
                }
            }
            while self
                .attempt(&id, self.hub().raise(&id, EVENT, json!(LAST)))
                .await
                .is_err()
            {}
        } else if kind == WorkflowKind::Terminated {
            self.load.simulate_work().await;
            while self.attempt(&id, self.hub().terminate(&id)).await.is_err() {}
        }
    }

    /// Retries the start until it succeeds or a node reports that the instance exists.
    async fn start(&self, number: u64) {
        let id = instance_id(number);
        let kind = WorkflowKind::for_instance(number);
        let later = SystemTime::now() + Duration::from_millis(500);
        let request = CreateInstanceRequest {
            enforce_unique_instance_id: true,
            scheduled_start_timestamp: (kind == WorkflowKind::Timer).then(|| later.into()),
            ..TaskHub::start_request(&kind.name(), &id, json!(number))
        };

        let mut result = self.attempt(&id, self.hub().create(request.clone())).await;
        if result == Err(Code::AlreadyExists) {
            self.load.record_violation(Err(anyhow!(
                "the first start of {id} is refused, because it exists"
            )));
        }
        while result.is_err_and(|code| code != Code::AlreadyExists) {
            result = self.attempt(&id, self.hub().create(request.clone())).await;
        }
    }

    fn hub(&self) -> TaskHub {
        (self.connect)(self.load.next_stamp() as usize)
    }

    /// Runs one call with a timeout. On failure, records it and waits for the retry delay.
    async fn attempt(
        &self,
        id: &str,
        call: impl Future<Output = Result<(), Status>>,
    ) -> Result<(), Code> {
        let result = timeout(CALL_TIMEOUT, call)
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")));
        let Err(status) = result else { return Ok(()) };

        if status.message().contains("no such instance exists") {
            self.load.record_violation(Err(anyhow!(
                "the start of {id} was acknowledged, and a node does not know it"
            )));
        }
        self.load
            .ledger
            .lock()
            .failures
            .push(format!("{id}: {status}"));
        sleep(RETRY_DELAY).await;
        Err(status.code())
    }
}

fn instance_id(number: u64) -> String {
    format!("{:?}-{number}", WorkflowKind::for_instance(number))
}

/// Polls the search until all instances have ended, and returns its results.
///
/// A request to an instance could wake it and so hide a lost wake-up, which is why only the search
/// is used. A search is not a consistent snapshot, so two in a row must agree.
async fn wait_all_ended<F: Future<Output = Value>>(
    fetch: &impl Fn(String) -> F,
) -> Result<Vec<Value>> {
    let has_ended = |row: &&Value| {
        matches!(
            row["status"].as_str(),
            Some("COMPLETED" | "TERMINATED" | "FAILED")
        )
    };

    let mut previous = Vec::new();
    let mut last_progress = Instant::now();
    loop {
        let rows = search(fetch).await?;
        let unfinished = rows.iter().find(|row| !has_ended(row));
        if unfinished.is_none() && rows == previous {
            return Ok(rows);
        }

        if rows.iter().filter(has_ended).count() > previous.iter().filter(has_ended).count() {
            last_progress = Instant::now();
        } else if last_progress.elapsed() > PROGRESS_TIMEOUT {
            let unfinished = unfinished.context("the search keeps changing")?;
            let [app, id] =
                ["app", "id"].map(|field| unfinished[field].as_str().unwrap_or_default());
            let details = fetch(format!("workflow?app={app}&id={id}")).await;
            return Err(anyhow!("{id} is left running: {details}"));
        }

        previous = rows;
        sleep(Duration::from_secs(1)).await;
    }
}

/// Fetches all pages of the search.
async fn search<F: Future<Output = Value>>(fetch: &impl Fn(String) -> F) -> Result<Vec<Value>> {
    let mut rows = Vec::new();
    let mut path = SEARCH_PATH.to_owned();
    loop {
        let page = fetch(path).await;
        rows.extend_from_slice(
            page["instances"]
                .as_array()
                .with_context(|| format!("the search answers {page}"))?,
        );

        let Some(cursor) = page["next"].as_str() else {
            return Ok(rows);
        };
        path = format!("{SEARCH_PATH}&after={cursor}");
    }
}

async fn list_instance_ids(hub: &TaskHub) -> Result<BTreeSet<String>> {
    let mut ids = BTreeSet::new();
    let mut request = ListInstanceIDsRequest::default();
    loop {
        let page = hub
            .raw()
            .list_instance_i_ds(request.clone())
            .await?
            .into_inner();
        ids.extend(page.instance_ids);

        if page.continuation_token.is_none() {
            return Ok(ids);
        }
        request.continuation_token = page.continuation_token;
    }
}
