//! Runs one script step on the thread that supervises its process, and limits its time, CPU, memory
//! and calls.
//!
//! A *step* is one run of a `Javascript` policy, and a *realm* is the JavaScript engine that the
//! steps of one request share. A script computes only while it holds a *permit* of the node's
//! compute pool, and gives it up while it waits.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::compute::ComputePermit;
use callboard_base::compute::child::CHECK_INTERVAL;
use callboard_base::held::{BodyOrigin, HeldMemory};
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_ingress_core::message::HttpMessage;
use callboard_ingress_core::outside::scripts::{ScriptRunner, ScriptWork};
use callboard_ingress_core::outside::{CallError, OutboundCall};
use callboard_ingress_script::{ScriptEngine, ScriptFailure};
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::process::ScriptProcess;

/// The maximum number of calls that the scripts in one realm may make.
const MAX_CALLS: u32 = 100;
/// The time after which a script yields its permit to waiting work. A script's time limit can be
/// minutes.
const TIME_SLICE: Duration = Duration::from_millis(250);

/// The number of a call and its result.
type EndedScriptCall = (u32, Result<HttpMessage, CallError>);

/// The services that scripts need from the request in which they run.
pub trait ScriptedRequest: Send + Sync {
    /// Returns the spawner for the scripts' calls, which also provides the compute pool.
    fn tasks(&self) -> &Tasks;

    /// Admits a call, which the future then sends. Returns `None` if too many calls to its server
    /// are in progress.
    fn begin_call(
        self: Arc<Self>,
        call: OutboundCall,
    ) -> Option<BoxFuture<'static, Result<HttpMessage, CallError>>>;
}

/// A step that has its permit.
pub struct AdmittedScript {
    /// The share of the compute pool that the step uses.
    pub user: String,
    pub work: ScriptWork,
    pub time_limit: Duration,
    pub cpu: ComputePermit,
    pub client_left: CancellationToken,
    /// Counts what the script writes into its flow.
    pub written: Arc<HeldMemory>,
}

/// The state that the script steps of one request share. Their calls continue even if no script
/// waits for them.
pub struct RequestRealm {
    process: Rc<ScriptProcess>,
    memory: HeldMemory,
    /// The compute permit, or `None` while the realm waits for a call or for its next step.
    cpu: RefCell<Option<ComputePermit>>,
    /// Sends the calls, and accounts for the memory of their responses.
    outside: Arc<dyn ScriptedRequest>,
    runtime: Handle,
    calls: Cell<u32>,
    /// Delivers the results of calls. The channel has capacity for every call.
    sender: mpsc::Sender<EndedScriptCall>,
    responses: RefCell<mpsc::Receiver<EndedScriptCall>>,
}

impl RequestRealm {
    pub(super) fn new(
        process: Rc<ScriptProcess>,
        outside: Arc<dyn ScriptedRequest>,
        runtime: Handle,
    ) -> Rc<Self> {
        let (sender, responses) = mpsc::channel(MAX_CALLS as usize);
        Rc::new(Self {
            process,
            memory: HeldMemory::new(BodyOrigin::External),
            cpu: RefCell::default(),
            outside,
            runtime,
            calls: Cell::new(0),
            sender,
            responses: RefCell::new(responses),
        })
    }

    /// Runs a step, and returns its result and whether the realm waits for further steps.
    ///
    /// Kills the process if the script does not run to completion.
    pub fn run(self: &Rc<Self>, step: AdmittedScript) -> (Result<(), ScriptFailure>, bool) {
        let AdmittedScript {
            user,
            work,
            time_limit,
            cpu,
            client_left,
            written,
        } = step;
        self.cpu.replace(Some(cpu));

        let started_at = clock::runtime();
        let running = Rc::new(RunningScript {
            realm: self.clone(),
            user,
            time_limit,
            deadline: started_at + time_limit,
            client_left,
            written,
            measured_at: Cell::new(started_at),
            admitted_at: Cell::new(started_at),
            failure: OnceCell::new(),
        });

        let must_end = || running.must_end();
        let mut engine = self.process.realm(&must_end);
        let result = work(&mut engine, running.clone());
        if result == Err(ScriptFailure::Interrupted) {
            running.failure.get_or_init(|| ScriptFailure::Interrupted);
        } else if engine.keeps_objects() {
            running.ok_or_abort(running.release_cpu());
        }

        if let Some(failure) = running.failure.get() {
            self.process.child.kill();
            return (Err(failure.clone()), false);
        }
        (result, engine.keeps_objects())
    }

    /// Measures the memory of the process, and charges it to the node's body memory.
    fn count_memory(&self) -> Result<(), ScriptFailure> {
        let bytes = self
            .process
            .memory()
            .map_err(|_ended| ScriptFailure::Interrupted)?;
        self.memory
            .resize(bytes)
            .map_err(|_full| ScriptFailure::NoMemory)
    }
}

/// The limits and the supervision state of a step while it runs.
struct RunningScript {
    realm: Rc<RequestRealm>,
    user: String,
    time_limit: Duration,
    deadline: Instant,
    client_left: CancellationToken,
    written: Arc<HeldMemory>,
    /// When the memory was last counted.
    measured_at: Cell<Instant>,
    /// When the script got its current permit.
    admitted_at: Cell<Instant>,
    /// Why the script must end.
    failure: OnceCell<ScriptFailure>,
}

impl RunningScript {
    /// Ends the script if `result` is an error.
    fn ok_or_abort<T>(&self, result: Result<T, ScriptFailure>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(failure) => {
                self.failure.get_or_init(|| failure);
                None
            }
        }
    }

    /// Checks the limits of the script, and yields its permit at the end of a time slice.
    fn supervise(&self) -> Result<(), ScriptFailure> {
        let now = clock::runtime();
        if self.client_left.is_cancelled() {
            return Err(ScriptFailure::Interrupted);
        }
        if now >= self.deadline {
            return Err(ScriptFailure::TimeLimit(self.time_limit));
        }

        if now >= self.admitted_at.get() + TIME_SLICE {
            // Waiting for an event that is already complete just queues again for a permit.
            return self
                .realm
                .process
                .child
                .pause_during(|| self.wait_for(std::future::ready(())));
        }
        if now >= self.measured_at.get() + CHECK_INTERVAL {
            self.measured_at.set(now);
            self.realm.count_memory()?;
        }
        Ok(())
    }

    /// Measures the realm, and then releases its compute permit.
    ///
    /// Memory that is not measured yet is bounded only by the number of permits, so the measurement
    /// must come first.
    fn release_cpu(&self) -> Result<(), ScriptFailure> {
        self.realm.count_memory()?;
        drop(self.realm.cpu.take());
        Ok(())
    }

    /// Waits for `event` without a permit, and then for the next permit.
    fn wait_for<T>(&self, event: impl Future<Output = T>) -> Result<T, ScriptFailure> {
        self.release_cpu()?;

        let pool = self.realm.outside.tasks().compute();
        let waiting = async { (event.await, pool.admit(&self.user).await) };
        let with_deadline = async { tokio::time::timeout_at(self.deadline, waiting).await };
        let outcome = self
            .realm
            .runtime
            .block_on(self.client_left.run_until_cancelled(with_deadline));
        let (output, permit) = outcome
            .ok_or(ScriptFailure::Interrupted)?
            .map_err(|_late| ScriptFailure::TimeLimit(self.time_limit))?;

        self.realm
            .cpu
            .replace(Some(permit.map_err(|_busy| ScriptFailure::Busy)?));
        self.admitted_at.set(clock::runtime());
        Ok(output)
    }
}

impl ScriptRunner for RunningScript {
    fn must_end(&self) -> bool {
        self.failure.get().is_some() || self.ok_or_abort(self.supervise()).is_none()
    }

    fn begin_call(&self, call: OutboundCall) -> Option<u32> {
        let RequestRealm {
            outside,
            runtime,
            calls,
            sender,
            ..
        } = &*self.realm;

        let number = calls.get();
        if number >= MAX_CALLS {
            return None;
        }
        calls.set(number + 1);

        let Some(response) = outside.clone().begin_call(call) else {
            let refusal =
                CallError::Refused("too many calls to this server are in progress".to_owned());
            sender.try_send((number, Err(refusal))).ok()?;
            return Some(number);
        };

        let sender = sender.clone();
        let task = async move {
            let response = response.await;
            // The request may have ended.
            let _ = sender.try_send((number, response));
        };

        let _entered = runtime.enter();
        outside.tasks().spawn(TaskKind::Work, "script-call", task);
        Some(number)
    }

    fn hold_written(&self, bytes: u64) -> Result<(), ScriptFailure> {
        self.written
            .grow_to(bytes)
            .map_err(|_full| self.failure.get_or_init(|| ScriptFailure::NoMemory).clone())
    }

    fn next_response(&self, max_wait: Duration) -> Option<EndedScriptCall> {
        let mut responses = self.realm.responses.borrow_mut();
        let ready = responses.try_recv().ok();
        if ready.is_some() || max_wait.is_zero() {
            return ready;
        }

        let next = async {
            tokio::time::timeout(max_wait, responses.recv())
                .await
                .ok()
                .flatten()
        };
        self.ok_or_abort(self.wait_for(next)).flatten()
    }
}
