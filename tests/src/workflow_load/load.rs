//! The clients and workers of the load, and the check at its end.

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

use super::kinds::{self, EVENT, LAST, REFUSE, WorkflowKind};
use super::ledger::WorkflowLedger;
use crate::workflows::{Program, Sdk, TaskHub, WorkHandler, Worker, decode, encode, outline};

/// The search for all instances, below `/cluster/v1/`.
const SEARCH: &str = "workflows?limit=100";
/// After the faults, another instance must end within this time. A turn without an answer is given
/// out again only after a minute, and no instance may depend on that.
const STUCK_AFTER: Duration = Duration::from_secs(40);
/// It outlasts a fail-over.
const SLOW_ACTIVITY: Duration = Duration::from_secs(4);
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// The events for one instance, without the last one.
const ITEMS: u64 = 3;

/// Connects to one of the nodes that clients may call. The argument is a number to choose by.
type Entrance = dyn Fn(usize) -> TaskHub + Send + Sync;

pub struct WorkflowLoad {
    program: Program,
    clock_error: Duration,
    ledger: Mutex<WorkflowLedger>,
    violation: OnceLock<String>,
    stops: AtomicBool,
}

impl WorkflowLoad {
    /// Some activities run at the app `partner`. The clock of a node may be ahead by `clock_error`.
    pub fn new(partner: &'static str, clock_error: Duration) -> Arc<Self> {
        Arc::new(Self {
            program: kinds::program(partner),
            clock_error,
            ledger: Mutex::default(),
            violation: OnceLock::new(),
            stops: AtomicBool::new(false),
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

    /// One client. It starts an instance after each `pause` until [`Self::stop`], and sends each
    /// what it needs to end.
    pub async fn run_client(self: Arc<Self>, entrance: Arc<Entrance>, pause: Duration) {
        let client = LoadClient {
            load: &self,
            entrance,
        };
        while !self.stops.load(Ordering::Relaxed) {
            client.run_instance().await;
            sleep(pause).await;
        }
    }

    pub fn stop(&self) {
        self.stops.store(true, Ordering::Relaxed);
    }

    pub fn started(&self) -> u64 {
        self.ledger.lock().instances.len() as u64
    }

    pub fn has_started_each_kind(&self) -> bool {
        self.started() >= WorkflowKind::ALL.len() as u64
    }

    pub fn repeated_runs(&self) -> u64 {
        self.ledger.lock().repeated_runs
    }

    /// The calls of clients that have failed, in their order.
    pub fn failures(&self) -> Vec<String> {
        self.ledger.lock().failures.clone()
    }

    /// The first rule that was broken so far.
    pub fn violation(&self) -> Option<String> {
        self.violation.get().cloned()
    }

    /// Waits until all instances have ended, checks them, and returns a summary. The clients must
    /// have ended. `ask` gets a path below `/cluster/v1/`, and returns the answer.
    pub async fn verify<F: Future<Output = Value>>(
        &self,
        hub: TaskHub,
        ask: impl Fn(String) -> F,
    ) -> Result<String> {
        let lines = until_all_ended(&ask).await?;
        let mut states = Vec::new();
        for lines in lines.chunks(16) {
            states.extend(
                try_join_all(lines.iter().map(|line| self.read_instance(&hub, line))).await?,
            );
        }
        let found: BTreeSet<_> = states
            .iter()
            .map(|state| state.instance_id.clone())
            .collect();
        ensure!(
            found.len() == states.len(),
            "the search finds an instance twice"
        );
        let missed: Vec<_> = found
            .symmetric_difference(&listed_ids(&hub).await?)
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
        ensure!(
            self.has_started_each_kind(),
            "not every kind of workflow has run"
        );
        self.violation()
            .map_or(Ok(()), |violation| Err(anyhow!(violation)))?;

        let ledger = self.ledger.lock();
        for state in &states {
            // The output of a parent shows those of its children.
            if let Some(number) = state
                .instance_id
                .rsplit('-')
                .next()
                .and_then(|number| number.parse().ok())
            {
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

    /// Compares a line of the search with its instance, and gives the history to the ledger.
    async fn read_instance(&self, hub: &TaskHub, line: &Value) -> Result<WorkflowState> {
        let id = line["id"].as_str().unwrap_or_default();
        let state = hub
            .get(id)
            .await?
            .with_context(|| format!("the search finds {id}, which does not exist"))?;
        let status = format!("{:?}", state.workflow_status()).to_uppercase();
        ensure!(
            line["status"] == status && line["name"] == state.name,
            "the search says {line} of {state:?}"
        );
        let history = hub.history(id).await;
        ensure!(
            status != "FAILED",
            "{id} has failed after {}: {:?}",
            outline(&history),
            state.failure_details
        );
        self.ledger.lock().sees_history(id, &history)?;
        Ok(state)
    }

    fn stamp(&self) -> u64 {
        self.ledger.lock().stamp()
    }

    fn note(&self, verdict: Result<()>) {
        if let Err(violation) = verdict {
            self.violation.get_or_init(|| format!("{violation:#}"));
        }
    }

    /// Most steps are quick. Some are too slow to share a commit with their cause.
    async fn spend_time(&self) {
        let millis = self.stamp() % 47;
        if millis.is_multiple_of(4) {
            sleep(Duration::from_millis(millis)).await;
        }
    }
}

impl WorkHandler for WorkflowLoad {
    fn handle_turn<'a>(&'a self, turn: &'a WorkflowRequest) -> BoxFuture<'a, WorkflowResponse> {
        Box::pin(async move {
            self.note(
                self.ledger
                    .lock()
                    .sees_turn(turn, SystemTime::now() + self.clock_error),
            );
            self.spend_time().await;
            let mut answer = self.program.turn(turn);
            for action in &mut answer.actions {
                if let Some(WorkflowActionType::ScheduleTask(task)) =
                    &mut action.workflow_action_type
                {
                    task.input =
                        encode(&json!({ "value": decode(&task.input), "stamp": self.stamp() }));
                }
            }
            answer
        })
    }

    fn handle_activity<'a>(&'a self, task: &'a ActivityRequest) -> BoxFuture<'a, ActivityResponse> {
        Box::pin(async move {
            self.note(self.ledger.lock().sees_activity(task));
            self.spend_time().await;
            let instance_id = task
                .workflow_instance
                .clone()
                .unwrap_or_default()
                .instance_id;
            // After the restart of a node, an answer without a token would fit the same task of the
            // next execution.
            if self.stamp().is_multiple_of(53)
                && !instance_id.starts_with(&WorkflowKind::Continued.name())
            {
                sleep(SLOW_ACTIVITY).await;
            }
            let mut answer = ActivityResponse {
                instance_id,
                task_id: task.task_id,
                ..Default::default()
            };
            if task.name == REFUSE {
                let error_message = self.stamp().to_string();
                answer.failure_details = Some(TaskFailureDetails {
                    error_message,
                    ..Default::default()
                });
            } else {
                let value = decode(&task.input)["value"]
                    .as_u64()
                    .map(|number| number + 1);
                answer.result = encode(&json!({ "value": value, "stamp": self.stamp() }));
            }
            answer
        })
    }

    fn missed_history(&self, _: &WorkflowRequest) {}

    fn acknowledged(&self, task: &ActivityRequest) {
        self.ledger.lock().acknowledges_result(task);
    }
}

struct LoadClient<'a> {
    load: &'a WorkflowLoad,
    entrance: Arc<Entrance>,
}

impl LoadClient<'_> {
    async fn run_instance(&self) {
        let number = {
            let instances = &mut self.load.ledger.lock().instances;
            instances.push(Vec::new());
            instances.len() as u64 - 1
        };
        self.start(number).await;
        let id = instance_id(number);
        let kind = WorkflowKind::of(number);
        if matches!(kind, WorkflowKind::Events | WorkflowKind::Continued) {
            // An item is sent only once, so that a second one in the output is a fault of the
            // nodes.
            for item in 1..=ITEMS {
                if self
                    .attempt(&id, self.hub().raise(&id, EVENT, json!(item)))
                    .await
                    .is_ok()
                {
                    self.load.ledger.lock().instances[number as usize].push(item);
                }
            }
            while self
                .attempt(&id, self.hub().raise(&id, EVENT, json!(LAST)))
                .await
                .is_err()
            {}
        } else if kind == WorkflowKind::Terminated {
            self.load.spend_time().await;
            while self.attempt(&id, self.hub().terminate(&id)).await.is_err() {}
        }
    }

    /// Repeats the start until a node says that the instance exists.
    async fn start(&self, number: u64) {
        let id = instance_id(number);
        let kind = WorkflowKind::of(number);
        let later = SystemTime::now() + Duration::from_millis(500);
        let request = CreateInstanceRequest {
            enforce_unique_instance_id: true,
            scheduled_start_timestamp: (kind == WorkflowKind::Timer).then(|| later.into()),
            ..TaskHub::creation(&kind.name(), &id, json!(number))
        };
        let mut answer = self.attempt(&id, self.hub().create(request.clone())).await;
        if answer == Err(Code::AlreadyExists) {
            self.load.note(Err(anyhow!(
                "the first start of {id} is refused, because it exists"
            )));
        }
        while answer.is_err_and(|code| code != Code::AlreadyExists) {
            answer = self.attempt(&id, self.hub().create(request.clone())).await;
        }
    }

    fn hub(&self) -> TaskHub {
        (self.entrance)(self.load.stamp() as usize)
    }

    async fn attempt(
        &self,
        id: &str,
        call: impl Future<Output = Result<(), Status>>,
    ) -> Result<(), Code> {
        let answer = timeout(CALL_TIMEOUT, call)
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")));
        let Err(status) = answer else { return Ok(()) };
        if status.message().contains("no such instance exists") {
            self.load.note(Err(anyhow!(
                "the start of {id} was acknowledged, and a node does not know it"
            )));
        }
        self.load
            .ledger
            .lock()
            .failures
            .push(format!("{id}: {status}"));
        sleep(RETRY_AFTER).await;
        Err(status.code())
    }
}

fn instance_id(number: u64) -> String {
    format!("{:?}-{number}", WorkflowKind::of(number))
}

/// Asks only the search, because a request to an instance could wake it, and so hide a lost
/// wake-up. A search shows no single moment, so two in a row must agree.
async fn until_all_ended<F: Future<Output = Value>>(
    ask: &impl Fn(String) -> F,
) -> Result<Vec<Value>> {
    let has_ended = |line: &&Value| {
        matches!(
            line["status"].as_str(),
            Some("COMPLETED" | "TERMINATED" | "FAILED")
        )
    };
    let mut before = Vec::new();
    let mut progressed = Instant::now();
    loop {
        let lines = search(ask).await?;
        let open = lines.iter().find(|line| !has_ended(line));
        if open.is_none() && lines == before {
            return Ok(lines);
        }
        if lines.iter().filter(has_ended).count() > before.iter().filter(has_ended).count() {
            progressed = Instant::now();
        } else if progressed.elapsed() > STUCK_AFTER {
            let open = open.context("the search keeps changing")?;
            let [app, id] = ["app", "id"].map(|field| open[field].as_str().unwrap_or_default());
            let details = ask(format!("workflow?app={app}&id={id}")).await;
            return Err(anyhow!("{id} is left running: {details}"));
        }
        before = lines;
        sleep(Duration::from_secs(1)).await;
    }
}

async fn search<F: Future<Output = Value>>(ask: &impl Fn(String) -> F) -> Result<Vec<Value>> {
    let mut lines = Vec::new();
    let mut path = SEARCH.to_owned();
    loop {
        let page = ask(path).await;
        lines.extend_from_slice(
            page["instances"]
                .as_array()
                .with_context(|| format!("the search answers {page}"))?,
        );
        let Some(cursor) = page["next"].as_str() else {
            return Ok(lines);
        };
        path = format!("{SEARCH}&after={cursor}");
    }
}

async fn listed_ids(hub: &TaskHub) -> Result<BTreeSet<String>> {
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
