//! The simulation's clients. They call actors through all nodes, and report each value that they
//! get to the `history`, which checks it. A failed call is not retried, because it may or may not
//! have had an effect.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::app::{ACTOR_TYPE, stored_value};
use crate::machine::{Host, now};
use crate::request;
use crate::world::World;

/// The timeout of a client that does not give up early.
pub const TIMEOUT: Duration = Duration::from_secs(12);
/// The timeout of a long turn.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// A method of the app.
    Call(&'static str),
    /// A method that takes seconds, and calls other actors.
    LongTurn,
    /// Reads the stored value without a turn.
    Read,
}

/// The state that all clients of a run share.
pub struct Clients {
    world: Arc<World>,
    calls: AtomicU64,
    pub succeeded: AtomicU64,
    /// Descriptions of the failed calls.
    pub failures: Mutex<Vec<String>>,
    pub is_stopping: AtomicBool,
}

impl Clients {
    pub fn new(world: Arc<World>) -> Arc<Self> {
        Arc::new(Self {
            world,
            calls: AtomicU64::new(0),
            succeeded: AtomicU64::new(0),
            failures: Mutex::default(),
            is_stopping: AtomicBool::new(false),
        })
    }

    /// Runs one client until `is_stopping` is set.
    pub async fn run(self: Arc<Self>) {
        let (world, plan) = (&self.world, &self.world.plan);
        while !self.is_stopping.load(Ordering::Relaxed) {
            let hosts: Vec<Host> = world.client_hosts.lock().iter().copied().collect();
            let operation = match world.with_rng(|rng| rng.below(100)) {
                0..10 if plan.is_reentrant => Operation::Call("reenter"),
                0..45 => Operation::Call("append"),
                45..75 => Operation::Call("get"),
                75..95 => Operation::Read,
                _ => Operation::Call("plan"),
            };
            let gives_up_early = world.is_rough() && !world.with_rng(|rng| rng.one_in(6));
            let limit = if gives_up_early {
                world.with_rng(|rng| rng.millis(5, 500))
            } else {
                TIMEOUT
            };

            let (host, actor) = world.with_rng(|rng| (rng.pick(&hosts), rng.pick(&plan.actors)));
            if let (Some(host), Some(actor)) = (host, actor) {
                self.record_result(self.perform(*host, actor, operation, limit).await);
            }
            sleep(world.with_rng(|rng| rng.millis(1, 2 * plan.pause_millis))).await;
        }
    }

    /// Runs one long turn after another on `actor` until `is_stopping` is set. Each turn calls two
    /// of the other actors.
    pub async fn run_long_turns(self: Arc<Self>, actor: String) {
        let world = &self.world;
        while !self.is_stopping.load(Ordering::Relaxed) {
            let hosts: Vec<Host> = world.client_hosts.lock().iter().copied().collect();
            if let Some(host) = world.with_rng(|rng| rng.pick(&hosts)) {
                self.record_result(
                    self.perform(*host, &actor, Operation::LongTurn, LONG_TIMEOUT)
                        .await,
                );
            }
            sleep(world.with_rng(|rng| rng.millis(1, 20))).await;
        }
    }

    fn record_result(&self, result: Result<(), String>) {
        match result {
            Ok(()) => {
                self.succeeded.fetch_add(1, Ordering::Relaxed);
            }
            Err(reason) => self.failures.lock().push(reason),
        }
    }

    fn next_call(&self) -> u64 {
        self.calls.fetch_add(1, Ordering::Relaxed)
    }

    /// Performs one operation through the node of `host`, and checks the response against the
    /// history.
    pub async fn perform(
        &self,
        host: Host,
        actor: &str,
        operation: Operation,
        limit: Duration,
    ) -> Result<(), String> {
        let began = now();
        let min_depth = self.world.history(|history| history.confirmed_count(actor));
        let call = self.next_call();
        let path = format!("/v1.0/actors/{ACTOR_TYPE}/{actor}");
        let (request_line, body) = match operation {
            Operation::Read => (format!("GET {path}/state/v"), Value::Null),
            Operation::Call(method) => (
                format!("POST {path}/method/{method}"),
                json!({ "call": call }),
            ),
            Operation::LongTurn => {
                let callees = self
                    .world
                    .with_rng(|rng| [(); 2].map(|()| rng.pick(&self.world.plan.actors)));
                let nested =
                    callees.map(|callee| json!({ "actor": callee, "call": self.next_call() }));
                (
                    format!("POST {path}/method/pay"),
                    json!({ "call": call, "nested": nested }),
                )
            }
        };

        let response = timeout(limit, request::send(host, &request_line, None, body)).await;
        tracing::debug!("call {call} at {host} since {began:?}: {request_line}: {response:?}");

        match response {
            Ok(Some(response)) if matches!(response.status, 200 | 204) => {
                let commits_at_turn_end = self.world.plan.commits_at_turn_end;
                if commits_at_turn_end && operation == Operation::Call("plan") {
                    self.world
                        .history(|history| history.confirm_reminder(&format!("r{call}")));
                }

                // During a turn, a read at the node of the actor's app counts as one of that turn.
                // So it may see a value that is not committed yet, which proves nothing.
                let may_be_uncommitted = commits_at_turn_end && operation == Operation::Read;
                if let Some(value) = stored_value(&response)
                    && !may_be_uncommitted
                {
                    self.world
                        .check(|history| history.observe(actor, min_depth, value));
                }
                Ok(())
            }
            failed => Err(format!(
                "{request_line} at node {host} since {began:?}: {failed:?}"
            )),
        }
    }
}
