//! The app beside a node, as an SDK runs it: one instance for each actor, which caches what it
//! has read and written.
//!
//! When its node is killed, the app keeps its instances and handlers, and a handler whose caller is
//! gone runs to its end. Fences, tokens and epochs exist for these cases.
//!
//! Such an orphan retries its write until the node's next process accepts it. Without a context it
//! gives up before `--orphan-timeout` is over: `callboard help turns` names this limit.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::simulated::SimulatedListener;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::event_history::{GROUPS, NumberedOrder};
use crate::history::{Schedule, WriteId};
use crate::machine::{Host, network, now};
use crate::request::{self, Response};
use crate::world::World;

pub const APP_PORT: u16 = 3000;
pub const ACTOR_TYPE: &str = "cat";
/// The id of the actor that gets events.
pub const TALLY: &str = "tally";
/// The value of `--orphan-timeout`.
pub const ORPHAN_TIMEOUT: Duration = Duration::from_secs(4);
/// How long an orphan with a context keeps retrying after the restart of its node.
const MAX_ORPHAN_LIFETIME: Duration = Duration::from_secs(12);
/// A long turn works for up to this time before each of its nested calls.
const MAX_STEP_MILLIS: u64 = 3_000;
const TRACEPARENT: &str = "traceparent";
const REENTRANCY_ID: &str = "dapr-reentrancy-id";

/// An actor instance's cache of its stored value.
type CachedValue = Arc<Mutex<Option<WriteId>>>;
/// The [`TALLY`] instance's cache of its stored counts, keyed by request number.
type CachedCounts = Arc<Mutex<BTreeMap<usize, u64>>>;

/// The simulated app on one machine.
pub struct SimApp {
    world: Arc<World>,
    host: Host,
    instances: Mutex<BTreeMap<String, CachedValue>>,
    tally: Mutex<CachedCounts>,
    /// The actors with a running handler, each with the incarnation of the node that called it.
    busy: Mutex<BTreeSet<(String, usize)>>,
    pub paused_until: Mutex<Duration>,
    /// Cancelled to kill the app.
    pub killed: CancellationToken,
}

impl SimApp {
    /// Starts the app on the current runtime.
    pub fn start(world: Arc<World>, host: Host) -> Arc<Self> {
        let (instances, tally, busy, paused_until, killed) = Default::default();
        let app = Arc::new(Self {
            world,
            host,
            instances,
            tally,
            busy,
            paused_until,
            killed,
        });
        app.spawn(app.clone().listen());

        if let Some(load) = &app.world.workflows {
            let worker = load.worker(
                request::task_hub(host),
                app.world.with_rng(|rng| rng.next()) as usize,
            );
            app.spawn(async move {
                let _until_killed = worker;
                std::future::pending::<()>().await;
            });
        }
        app
    }

    /// Spawns a task that is cancelled when the app is killed.
    fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<Option<T>> {
        let killed = self.killed.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = killed.cancelled() => None,
                done = work => Some(done),
            }
        })
    }

    async fn listen(self: Arc<Self>) {
        let listener = network::listen(self.host, (Ipv4Addr::LOCALHOST, APP_PORT).into())
            .expect("the port is free");
        loop {
            let (stream, _) = poll_fn(|cx| listener.poll_accept(cx)).await;
            let app = self.clone();
            let incarnation = self.node_incarnation();
            let service =
                service_fn(move |request| app.clone().handle_request(request, incarnation));
            let mut server = hyper::server::conn::http1::Builder::new();
            server.keep_alive(self.world.plan.keeps_alive);
            self.spawn(server.serve_connection(TokioIo::new(stream), service));
        }
    }

    /// Returns how many times the app's node has been started.
    fn node_incarnation(&self) -> usize {
        self.world.starts.lock().get(&self.host).map_or(0, Vec::len)
    }

    /// Routes one request from the node. An error breaks the connection.
    async fn handle_request(
        self: Arc<Self>,
        request: Request<Incoming>,
        incarnation: usize,
    ) -> Result<http::Response<Full<Bytes>>, &'static str> {
        let (head, body) = request.into_parts();
        let body = body
            .collect()
            .await
            .map(|body| body.to_bytes())
            .unwrap_or_default();
        let body = serde_json::from_slice(&body).unwrap_or_default();

        let actor_prefix = format!("/actors/{ACTOR_TYPE}/");
        let reply = match head.uri.path().strip_prefix(&actor_prefix) {
            Some(rest) => {
                let (actor, method) = rest.split_once("/method/").unwrap_or((rest, ""));
                let handler = ActorHandler {
                    app: self.clone(),
                    incarnation,
                    actor: actor.to_owned(),
                    headers: head.headers,
                    body,
                };
                let task = self.spawn(handler.run_exclusive(method.to_owned()));
                let reply = task.await.ok().flatten().flatten();
                if matches!(method, "append" | "count") {
                    self.maybe_break_connection()?;
                }
                reply
            }
            None if head.uri.path().starts_with("/orders/") => {
                let group = head.uri.path().trim_start_matches("/orders/").to_owned();
                let task = self.spawn(self.clone().handle_order(group, body));
                let reply = task.await.ok().flatten().flatten();
                self.maybe_break_connection()?;
                reply
            }
            None if head.uri.path() == "/dapr/subscribe" && self.world.plan.events.is_some() => {
                Some(subscriptions())
            }
            None if head.uri.path() == "/dapr/config" => Some(self.config()),
            None => Some(json!([])),
        };

        let mut response =
            http::Response::new(Full::from(reply.as_ref().unwrap_or_default().to_string()));
        if reply.is_none() {
            *response.status_mut() = http::StatusCode::INTERNAL_SERVER_ERROR;
        }
        Ok(response)
    }

    fn maybe_break_connection(&self) -> Result<(), &'static str> {
        let breaks = self.world.is_rough() && self.world.with_rng(|rng| rng.one_in(60));
        if breaks {
            Err("the connection breaks before the answer")
        } else {
            Ok(())
        }
    }

    /// Handles an order for a consumer group. Returns `None` if the handler fails.
    async fn handle_order(self: Arc<Self>, group: String, event: Value) -> Option<Value> {
        let (world, data) = (&self.world, &event["data"]);
        let Some((publisher, number)) = data["publisher"].as_u64().zip(data["number"].as_u64())
        else {
            world.events.lock().running.insert(group);
            return Some(json!({}));
        };

        let order = NumberedOrder { publisher, number };
        tracing::debug!("app {} begins {order:?} for {group}", self.host);
        let verdict = world.events.lock().check_delivery(&group, order);
        verdict.unwrap_or_else(|violation| world.fail(violation));

        self.simulate_work().await;
        let fails_one_in = world.plan.events?.fails_one_in;
        if world.with_rng(|rng| rng.one_in(fails_one_in)) {
            return None;
        }

        world.events.lock().record_handled(&group, order);
        Some(json!({}))
    }

    fn config(&self) -> Value {
        let plan = &self.world.plan;
        let millis = |time: Duration| format!("{}ms", time.as_millis());
        json!({
            "entities": [ACTOR_TYPE],
            "actorIdleTimeout": millis(plan.idle_timeout),
            "drainOngoingCallTimeout": millis(plan.drain_timeout),
            "drainRebalancedActors": true,
            "reentrancy": { "enabled": plan.is_reentrant },
        })
    }

    /// Sleeps for one step of a handler: mostly short, sometimes longer than any lease.
    async fn simulate_work(&self) {
        let max_millis = self.world.with_rng(|rng| match rng.below(400) {
            0 if self.world.is_rough() => 4_000,
            0..6 => 100,
            _ => 1,
        });
        sleep(self.world.with_rng(|rng| rng.millis(0, max_millis))).await;

        let paused = self.paused_until.lock().saturating_sub(now());
        if !paused.is_zero() {
            sleep(paused).await;
        }
    }
}

/// Returns the app's subscriptions: `orders` in both consumer groups, and `ones`, whose events go
/// to the actor that they name.
fn subscriptions() -> Value {
    let for_group = |group: &str| {
        let route = format!("/orders/{group}");
        let metadata = json!({ "consumerID": group });
        json!({ "pubsubname": "pubsub", "topic": "orders", "route": route, "metadata": metadata })
    };
    let to_actor =
        json!({ "actorType": ACTOR_TYPE, "actorMethod": "count", "actorId": "event.data.actor" });
    let ones = json!({ "pubsubname": "pubsub", "topic": "ones", "metadata": to_actor });
    GROUPS.into_iter().map(for_group).chain([ones]).collect()
}

/// The handler of one request from the node to an actor.
struct ActorHandler {
    app: Arc<SimApp>,
    incarnation: usize,
    actor: String,
    headers: HeaderMap,
    body: Value,
}

impl ActorHandler {
    /// Runs the handler, and checks that no other handler of the actor runs for the same node
    /// process, unless the actor is reentrant.
    async fn run_exclusive(self, method: String) -> Option<Value> {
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
        // The request may wait before the app reads it.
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
                (!world.with_rng(|rng| rng.one_in(12))).then_some(Value::Null)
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
        if let Some(old) = old.filter(|_| self.app.world.with_rng(|rng| rng.one_in(4))) {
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
        self.save(operations)
            .await
            .filter(|response| response.status == 204)?;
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

        response.filter(|response| response.status == 204)?;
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
        let due = number * 37 % 1_500;
        let period = 1 + number % 2;
        let repeats = 1 + number % 3;

        let first_due = now() + Duration::from_millis(due);
        let fired = BTreeSet::new();
        let schedule = Schedule {
            first_due,
            period: Duration::from_secs(period),
            repeats,
            is_acknowledged: false,
            fired,
        };
        world.history(|history| history.plan_reminder(&name, schedule));

        let reminder =
            json!({ "dueTime": format!("{due}ms"), "period": format!("R{repeats}/PT{period}S") });
        self.call_node("POST", &format!("reminders/{name}"), None, reminder)
            .await
            .filter(|response| response.status == 204)?;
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
        let context = self
            .header(TRACEPARENT)
            .filter(|_| self.app.world.plan.passes_context)?;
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
        // The node's clock may be fast.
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

/// Parses the response to a state read. A missing key counts as 0.
pub fn stored_value(response: &Response) -> Option<WriteId> {
    match response.status {
        200 => response.json().as_u64(),
        204 => Some(0),
        _ => None,
    }
}
