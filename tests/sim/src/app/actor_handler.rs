//! The methods of the simulated app's actors, and their calls back to the node. They report each
//! value that they read or write to the `history`, which checks that no write is lost or forked.
//!
//! A handler is an *orphan* once the node that called it has restarted. Its *context* is the header
//! that tells the node to which turn a call belongs; only some SDKs pass it on.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::HeaderMap;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{ACTOR_TYPE, CachedCounts, CachedValue, ORPHAN_TIMEOUT, SimApp, TALLY, stored_value};
use crate::history::{Schedule, WriteId};
use crate::machine::now;
use crate::request::{self, Response};

/// How long an orphan with a context keeps retrying after the restart of its node.
const MAX_ORPHAN_LIFETIME: Duration = Duration::from_secs(12);
/// A long turn works for up to this time before each of its nested calls.
const MAX_STEP_MILLIS: u64 = 3_000;
const TRACEPARENT: &str = "traceparent";
const REENTRANCY_ID: &str = "dapr-reentrancy-id";

/// The handler of one request from the node to an actor.
pub(super) struct ActorHandler {
    pub(super) app: Arc<SimApp>,
    /// How many times the node had been started when it called this handler.
    pub(super) incarnation: usize,
    pub(super) actor: String,
    pub(super) headers: HeaderMap,
    pub(super) body: Value,
}

impl ActorHandler {
    /// Runs the handler, and checks that no other handler of the actor runs for the same node
    /// process, unless the actor is reentrant.
    pub(super) async fn run_exclusive(self, method: String) -> Option<Value> {
        let app = self.app.clone();
        let key = (self.actor.clone(), self.incarnation);
        let is_alone = app.busy.lock().insert(key.clone());
        if !is_alone && !app.world.plan.is_reentrant {
            app.world.fail(format!(
                "app {} gets {}/{method} while another handler runs",
                app.host, self.actor
            ));
        }

        let response = self.run(method).await;
        app.busy.lock().remove(&key);
        response
    }

    /// Runs `method`; an empty one stands for a `DELETE`. Returns `None` if the handler fails,
    /// which may be after a write.
    async fn run(self, method: String) -> Option<Value> {
        let (app, world) = (&self.app, &self.app.world);
        // Simulates the time that the request may wait before the app reads it.
        app.simulate_work().await;
        tracing::debug!(
            "app {} begins {}/{method} {}",
            app.host,
            self.actor,
            self.body
        );
        if method.is_empty() {
            return self.deactivate().await;
        }

        let instance = app
            .instances
            .lock()
            .entry(self.actor.clone())
            .or_default()
            .clone();
        match method.split_once('/').unwrap_or((&method, "")) {
            ("get", _) => self.load(&instance).await.map(Value::from),
            ("append", _) => {
                self.record_begin()?;
                let old = self.load(&instance).await?;
                app.simulate_work().await;
                let new = self.write(old).await?;
                *instance.lock() = Some(new);
                Some(new.into())
            }
            ("pay", _) => self.pay(&instance).await.map(Value::from),
            ("reenter", _) => {
                let chain = self.header(REENTRANCY_ID).map(|id| (REENTRANCY_ID, id));
                let response = self
                    .call_node("POST", "method/append", chain, self.body.clone())
                    .await?;
                (response.status == 200).then(|| response.json())
            }
            ("count", _) => self.count().await,
            ("plan", _) => self.register_reminder().await,
            ("remind", name) => {
                let occurrence = self.header("callboard-reminder-occurrence")?.parse().ok()?;
                world.check(|history| history.record_firing(name, occurrence, now()));
                let fails = world.with_rng(|rng| rng.one_in(12));
                (!fails).then_some(Value::Null)
            }
            _ => None,
        }
    }

    fn record_begin(&self) -> Option<()> {
        let call = self.body["call"].as_u64()?;
        self.app.world.check(|history| history.record_call(call));
        Some(())
    }

    /// Runs a long turn that writes at its beginning and at its end, and calls other actors in
    /// between.
    async fn pay(&self, instance: &CachedValue) -> Option<WriteId> {
        self.record_begin()?;
        let world = &self.app.world;
        let mut value = self.load(instance).await?;
        // Until the last write has its response, the instance does not know what is stored.
        *instance.lock() = None;
        value = self.write(value).await?;

        for nested in self.body["nested"].as_array()? {
            sleep(world.with_rng(|rng| rng.millis(0, MAX_STEP_MILLIS))).await;
            self.call_nested(nested["actor"].as_str()?, nested).await?;
        }

        let read = stored_value(&self.call_node("GET", "state/v", None, Value::Null).await?)?;
        if read != value && !world.plan.has_faults() {
            world.fail(format!(
                "{} has written {value} in its turn, and reads {read}",
                self.actor
            ));
        }
        value = self.write(value).await?;
        *instance.lock() = Some(value);
        world.long_turns.fetch_add(1, Ordering::Relaxed);
        Some(value)
    }

    async fn call_nested(&self, actor: &str, body: &Value) -> Option<()> {
        let min_depth = self
            .app
            .world
            .history(|history| history.confirmed_count(actor));
        let request_line = format!("POST /v1.0/actors/{ACTOR_TYPE}/{actor}/method/append");
        let response =
            request::send(self.app.host, &request_line, self.context(), body.clone()).await;
        tracing::debug!(
            "app {}: {} calls {actor}: {response:?}",
            self.app.host,
            self.actor
        );

        let value = response
            .filter(|response| response.status == 200)?
            .json()
            .as_u64()?;
        self.app
            .world
            .check(|history| history.observe(actor, min_depth, value));
        Some(())
    }

    /// Handles a `DELETE`: drops the instance, and sometimes writes its state once more.
    async fn deactivate(&self) -> Option<Value> {
        let instance = self.app.instances.lock().remove(&self.actor);
        if self.actor == TALLY {
            *self.app.tally.lock() = CachedCounts::default();
        }
        self.app.simulate_work().await;
        let old = instance.and_then(|instance| *instance.lock());
        if let Some(old) = old
            && self.app.world.with_rng(|rng| rng.one_in(4))
        {
            self.write(old).await;
        }
        Some(Value::Null)
    }

    /// Adds 1 to the count of the event's request. It may fail after its write, and then still has
    /// the new count.
    async fn count(&self) -> Option<Value> {
        let world = &self.app.world;
        let instance = self.app.tally.lock().clone();
        let request = self.body["data"]["request"].as_u64()? as usize;
        let due = Duration::from_millis(self.body["data"]["dueMillis"].as_u64().unwrap_or(0));
        if now() + world.plan.clock_error() < due {
            world.fail(format!(
                "an event of request {request} comes at {:?}, but is due at {due:?}",
                now()
            ));
        }

        let cached = instance.lock().get(&request).copied();
        let old = match cached {
            Some(old) => old,
            None => {
                let path = format!("state/{request}");
                stored_value(&self.call_node("GET", &path, None, Value::Null).await?)?
            }
        };

        let new = old + 1;
        let operations = json!([{
            "operation": "upsert",
            "request": { "key": request.to_string(), "value": new },
        }]);
        let response = self.save(operations).await?;
        if response.status != 204 {
            return None;
        }
        instance.lock().insert(request, new);
        if let Some(batch) = world.events.lock().increments.get_mut(request) {
            batch.written = batch.written.max(new);
        }

        self.app.simulate_work().await;
        let fails = world.is_rough() && world.with_rng(|rng| rng.one_in(30));
        (!fails).then_some(Value::Null)
    }

    async fn load(&self, instance: &CachedValue) -> Option<WriteId> {
        if let Some(value) = *instance.lock() {
            return Some(value);
        }

        let min_depth = self
            .app
            .world
            .history(|history| history.confirmed_count(&self.actor));
        let value = stored_value(&self.call_node("GET", "state/v", None, Value::Null).await?)?;
        self.observe(min_depth, value);
        *instance.lock() = Some(value);
        Some(value)
    }

    async fn write(&self, old: WriteId) -> Option<WriteId> {
        let world = &self.app.world;
        let new = world.history(|history| history.begin_write(old));
        let operations =
            json!([{ "operation": "upsert", "request": { "key": "v", "value": new } }]);
        let response = self.save(operations).await;
        tracing::debug!(
            "app {}: {} becomes {new} after {old}: {response:?}",
            self.app.host,
            self.actor
        );

        if response?.status != 204 {
            return None;
        }
        self.observe(0, new);
        Some(new)
    }

    /// Records an observed value in the history, unless turns commit at their end. Such a turn sees
    /// values that a crash may roll back.
    fn observe(&self, min_depth: usize, value: WriteId) {
        if !self.app.world.plan.commits_at_turn_end {
            self.app
                .world
                .check(|history| history.observe(&self.actor, min_depth, value));
        }
    }

    async fn register_reminder(&self) -> Option<Value> {
        let world = &self.app.world;
        let name = format!("r{}", self.body["call"]);
        let number = self.body["call"].as_u64()?;
        // The schedule varies with the number of the call.
        let due_millis = number * 37 % 1_500;
        let period = 1 + number % 2;
        let repeats = 1 + number % 3;

        let first_due = now() + Duration::from_millis(due_millis);
        let fired = BTreeSet::new();
        let schedule = Schedule {
            first_due,
            period: Duration::from_secs(period),
            repeats,
            is_acknowledged: false,
            fired,
        };
        world.history(|history| history.plan_reminder(&name, schedule));

        let reminder = json!({ "dueTime": format!("{due_millis}ms"), "period": format!("R{repeats}/PT{period}S") });
        let response = self
            .call_node("POST", &format!("reminders/{name}"), None, reminder)
            .await?;
        if response.status != 204 {
            return None;
        }
        if !world.plan.commits_at_turn_end {
            world.history(|history| history.confirm_reminder(&name));
        }
        Some(Value::Null)
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The header that names this turn, if the SDK passes it on.
    fn context(&self) -> Option<(&str, &str)> {
        if !self.app.world.plan.passes_context {
            return None;
        }
        let context = self.header(TRACEPARENT)?;
        Some((TRACEPARENT, context))
    }

    /// Sends a state transaction, and keeps retrying it if the node has ended.
    async fn save(&self, operations: Value) -> Option<Response> {
        loop {
            let response = self
                .call_node("POST", "state", None, operations.clone())
                .await;
            let is_final = response
                .as_ref()
                .is_some_and(|response| response.status == 204 || self.orphaned_at().is_none());
            if is_final || self.has_given_up() {
                return response;
            }
            sleep(Duration::from_millis(250)).await;
        }
    }

    /// Returns the time of the node's first restart since it called this handler, if any.
    fn orphaned_at(&self) -> Option<Duration> {
        self.app
            .world
            .starts
            .lock()
            .get(&self.app.host)?
            .get(self.incarnation)
            .copied()
    }

    fn has_given_up(&self) -> bool {
        // Without a context, an orphan must stop before the node's orphan timeout. A quarter of it
        // is left as a margin, because the node's clock may be fast.
        let max_lifetime = if self.app.world.plan.passes_context {
            MAX_ORPHAN_LIFETIME
        } else {
            ORPHAN_TIMEOUT * 3 / 4
        };
        self.orphaned_at()
            .is_some_and(|since| now() >= since + max_lifetime)
    }

    /// Sends a request about this actor to the app's node, unless the handler has given up.
    async fn call_node(
        &self,
        method: &str,
        path: &str,
        header: Option<(&str, &str)>,
        body: Value,
    ) -> Option<Response> {
        if self.has_given_up() {
            return None;
        }
        let header = header.or(self.context());
        let request_line = format!("{method} /v1.0/actors/{ACTOR_TYPE}/{}/{path}", self.actor);
        request::send(self.app.host, &request_line, header, body).await
    }
}
