//! Callers at all nodes. A call that fails is not repeated: it may have had an effect or not.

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

/// How long a client waits that does not leave early.
pub const TIMEOUT: Duration = Duration::from_secs(12);
/// The same for a long turn.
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

pub struct Clients {
    world: Arc<World>,
    calls: AtomicU64,
    pub answered: AtomicU64,
    /// What has gone wrong with the calls that failed.
    pub failures: Mutex<Vec<String>>,
    pub stops: AtomicBool,
}

impl Clients {
    pub fn new(world: Arc<World>) -> Arc<Self> {
        let (calls, answered, failures, stops) = Default::default();
        Arc::new(Self {
            world,
            calls,
            answered,
            failures,
            stops,
        })
    }

    /// One client, until all have to stop.
    pub async fn run(self: Arc<Self>) {
        let (world, plan) = (&self.world, &self.world.plan);
        while !self.stops.load(Ordering::Relaxed) {
            let entrances: Vec<Host> = world.entrances.lock().iter().copied().collect();
            let operation = match world.dice(|dice| dice.below(100)) {
                0..10 if plan.is_reentrant => Operation::Call("reenter"),
                0..45 => Operation::Call("append"),
                45..75 => Operation::Call("get"),
                75..95 => Operation::Read,
                _ => Operation::Call("plan"),
            };
            let leaves = world.is_rough() && !world.dice(|dice| dice.one_in(6));
            let limit = if leaves {
                world.dice(|dice| dice.millis(5, 500))
            } else {
                TIMEOUT
            };
            let (host, actor) = world.dice(|dice| (dice.pick(&entrances), dice.pick(&plan.actors)));
            if let Some((host, actor)) = host.zip(actor) {
                self.note(self.ask(*host, actor, operation, limit).await);
            }
            sleep(world.dice(|dice| dice.millis(1, 2 * plan.pause_millis))).await;
        }
    }

    /// A client whose actor always has a long turn, until all have to stop. That turn calls two of
    /// the other actors.
    pub async fn run_long_turns(self: Arc<Self>, actor: String) {
        let world = &self.world;
        while !self.stops.load(Ordering::Relaxed) {
            let entrances: Vec<Host> = world.entrances.lock().iter().copied().collect();
            if let Some(host) = world.dice(|dice| dice.pick(&entrances)) {
                self.note(
                    self.ask(*host, &actor, Operation::LongTurn, LONG_TIMEOUT)
                        .await,
                );
            }
            sleep(world.dice(|dice| dice.millis(1, 20))).await;
        }
    }

    fn note(&self, result: Result<(), String>) {
        match result {
            Ok(()) => drop(self.answered.fetch_add(1, Ordering::Relaxed)),
            Err(why) => self.failures.lock().push(why),
        }
    }

    fn next_call(&self) -> u64 {
        self.calls.fetch_add(1, Ordering::Relaxed)
    }

    /// One operation through the node of `host`. The history checks its answer.
    pub async fn ask(
        &self,
        host: Host,
        actor: &str,
        operation: Operation,
        limit: Duration,
    ) -> Result<(), String> {
        let (began, known) = (now(), self.world.history(|history| history.known(actor)));
        let call = self.next_call();
        let path = format!("/v1.0/actors/{ACTOR_TYPE}/{actor}");
        let (line, body) = match operation {
            Operation::Read => (format!("GET {path}/state/v"), Value::Null),
            Operation::Call(method) => (
                format!("POST {path}/method/{method}"),
                json!({ "call": call }),
            ),
            Operation::LongTurn => {
                let callees = self
                    .world
                    .dice(|dice| [(); 2].map(|()| dice.pick(&self.world.plan.actors)));
                let nested =
                    callees.map(|callee| json!({ "actor": callee, "call": self.next_call() }));
                (
                    format!("POST {path}/method/pay"),
                    json!({ "call": call, "nested": nested }),
                )
            }
        };
        let answer = timeout(limit, request::send(host, &line, None, body)).await;
        tracing::debug!("call {call} at {host} since {began:?}: {line}: {answer:?}");
        match answer {
            Ok(Some(answer)) if matches!(answer.status, 200 | 204) => {
                let holds = self.world.plan.commits_at_turn_end;
                if holds && operation == Operation::Call("plan") {
                    self.world
                        .history(|history| history.is_registered(&format!("r{call}")));
                }
                // During a turn, a read at the node of the actor's app counts as one of that turn.
                let value =
                    stored_value(&answer).filter(|_| !holds || operation != Operation::Read);
                value.into_iter().for_each(|value| {
                    self.world
                        .check(|history| history.sees(actor, known, value))
                });
                Ok(())
            }
            failed => Err(format!("{line} at node {host} since {began:?}: {failed:?}")),
        }
    }
}
