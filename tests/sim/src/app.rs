//! The simulated app beside a node. Like an SDK, it has one instance for each actor, which caches
//! what it has read and written.
//!
//! When its node is killed, the app keeps its instances and handlers, and a handler whose caller is
//! gone (an *orphan*) runs to its end. The product's fencing must keep these from doing harm.
//!
//! An orphan retries its write until the node's next process accepts it. If it does not pass on the
//! headers that identify its turn, it gives up before `--orphan-timeout` is over, as
//! `callboard help turns` requires.

mod actor_handler;

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::simulated::SimulatedListener;
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::actor_handler::ActorHandler;
use crate::event_history::{GROUPS, NumberedOrder};
use crate::history::WriteId;
use crate::machine::{Host, network, now};
use crate::request::{self, Response};
use crate::world::World;

pub const APP_PORT: u16 = 3000;
pub const ACTOR_TYPE: &str = "cat";
/// The id of the actor that gets events.
pub const TALLY: &str = "tally";
/// The value of `--orphan-timeout`.
pub const ORPHAN_TIMEOUT: Duration = Duration::from_secs(4);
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
        let app = Arc::new(Self {
            world,
            host,
            instances: Mutex::default(),
            tally: Mutex::default(),
            busy: Mutex::default(),
            paused_until: Mutex::default(),
            killed: CancellationToken::new(),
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
                // `None` if the task panicked, the app was killed, or the handler failed.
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
        let (Some(publisher), Some(number)) = (data["publisher"].as_u64(), data["number"].as_u64())
        else {
            // An event without a number is a probe, which only shows that the group gets events.
            world.events.lock().started_groups.insert(group);
            return Some(json!({}));
        };

        let order = NumberedOrder { publisher, number };
        tracing::debug!("app {} begins {order:?} for {group}", self.host);
        let verdict = world.events.lock().check_delivery(&group, order);
        if let Err(violation) = verdict {
            world.fail(violation);
        }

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

/// Parses the response to a state read. A missing key counts as 0.
pub fn stored_value(response: &Response) -> Option<WriteId> {
    match response.status {
        200 => response.json().as_u64(),
        204 => Some(0),
        _ => None,
    }
}
