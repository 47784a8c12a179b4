//! The customers of the shop, and the audit of its books. No customer repeats a call.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use callboard_tests::http::{TestRequest, request};
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::task::JoinSet;

/// The duration of a slow order's turn.
const SLOW_ORDER: Duration = Duration::from_secs(8);
/// The number of concurrent slow orders. It is high enough that most partitions always run one.
const SLOW_CUSTOMERS: u32 = 48;
const QUICK_CUSTOMERS: u32 = 2;
const ACCOUNTS: usize = 16;
/// The number of shelves. Each has its own actor, which is idle whenever it is called.
const SHELVES: usize = 16;
/// How long a customer waits between two short calls, and between two quick orders.
const THINK_TIME: Duration = Duration::from_millis(400);
/// The timeout of a call, which is the same as in the SDKs.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const WORKFLOW_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy)]
pub struct WorkflowSizes {
    /// The number of sequential activities of `restock`.
    pub steps: u64,
    /// The number of concurrent children of `stocktaking`.
    pub children: u64,
}

/// The running workload of the shop: orders, short calls and workflows.
pub struct ShopLoad {
    customers: Arc<Customers>,
    tasks: JoinSet<()>,
}

/// The state that all customer tasks share.
#[derive(Default)]
struct Customers {
    endpoints: Vec<SocketAddr>,
    is_stopping: AtomicBool,
    /// The number of orders that have begun. Order n pays n + 1 into the account n modulo
    /// [`ACCOUNTS`].
    orders: AtomicUsize,
    slow_orders_placed: AtomicUsize,
    /// The number of calls to each shelf.
    shelf_calls: Mutex<BTreeMap<usize, u64>>,
    workflows: AtomicUsize,
    latencies: Mutex<Vec<Duration>>,
    failures: Mutex<Vec<String>>,
}

impl ShopLoad {
    pub fn start(endpoints: Vec<SocketAddr>, sizes: WorkflowSizes) -> Self {
        let customers = Arc::new(Customers {
            endpoints,
            ..Customers::default()
        });

        let mut tasks = JoinSet::new();
        for number in 0..SLOW_CUSTOMERS {
            tasks.spawn(
                customers
                    .clone()
                    .place_orders(SLOW_ORDER * number / SLOW_CUSTOMERS, SLOW_ORDER),
            );
        }
        for number in 0..QUICK_CUSTOMERS {
            tasks.spawn(
                customers
                    .clone()
                    .place_orders(THINK_TIME * number / QUICK_CUSTOMERS, Duration::ZERO),
            );
        }
        for shelf in 0..SHELVES {
            tasks.spawn(customers.clone().poll_shelf(shelf));
        }

        tasks.spawn(customers.clone().run_workflows("restock", sizes.steps));
        tasks.spawn(
            customers
                .clone()
                .run_workflows("stocktaking", sizes.children),
        );

        Self { customers, tasks }
    }

    /// Waits until some more slow orders have ended.
    pub async fn advance(&self) {
        let placed = || self.customers.slow_orders_placed.load(Ordering::Relaxed);
        let target = placed() + 4;
        eventually(CALL_TIMEOUT, "slow orders end", async || {
            (placed() >= target).then_some(())
        })
        .await;
    }

    /// Takes the latencies of the short calls made since the previous take.
    pub fn take_latencies(&self) -> Vec<Duration> {
        std::mem::take(&mut *self.customers.latencies.lock())
    }

    pub fn expect_no_failure(&self, phase: &str) {
        let failures = self.customers.failures.lock();
        assert!(
            failures.is_empty(),
            "{phase}: {} calls have failed: {failures:#?}",
            failures.len()
        );
    }

    /// Waits for the running calls and workflows, and compares the books with what the customers
    /// have done. `auditor` is a sidecar of the app, because no other may read its actors.
    pub async fn stop_and_audit(mut self, auditor: SocketAddr) -> String {
        self.customers.is_stopping.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.expect("no customer panics");
        }
        self.expect_no_failure("at the end");

        let customers = &self.customers;
        let books = Books(auditor);
        let orders = customers.orders.load(Ordering::Relaxed);
        let (reminders, events) = books.audit_orders(orders).await;
        books.audit_accounts(orders).await;
        let shelf_calls = customers.shelf_calls.lock().clone();
        for (shelf, count) in &shelf_calls {
            assert_eq!(
                books.read_number("Shelf", *shelf, "total").await,
                *count,
                "calls of shelf {shelf}"
            );
        }

        let shelf_calls: u64 = shelf_calls.values().sum();
        let workflows = customers.workflows.load(Ordering::Relaxed);
        format!(
            "{orders} orders, {shelf_calls} short calls and {workflows} workflows, each once. \
             Of what comes at least once, {reminders} reminders and {events} events came again"
        )
    }
}

impl Customers {
    fn is_running(&self) -> bool {
        !self.is_stopping.load(Ordering::Relaxed)
    }

    fn request(&self, number: usize, method: &str, path: &str) -> TestRequest {
        request(self.endpoints[number % self.endpoints.len()], method, path).timeout(CALL_TIMEOUT)
    }

    /// Sends the request once, and records any failure.
    async fn send(&self, label: &str, request: TestRequest) {
        match request.try_send().await {
            Ok(response) if (200..300).contains(&response.status) => {}
            Ok(response) => self.failures.lock().push(format!(
                "{label}: {} {}",
                response.status,
                response.text()
            )),
            Err(error) => self.failures.lock().push(format!("{label}: {error}")),
        }
    }

    async fn place_orders(self: Arc<Self>, initial_delay: Duration, duration: Duration) {
        busy(initial_delay).await;
        while self.is_running() {
            let number = self.orders.fetch_add(1, Ordering::Relaxed);
            let order = json!({
                "account": (number % ACCOUNTS).to_string(),
                "amount": number + 1,
                "seconds": duration.as_secs()
            });
            let path = format!("/v1.0/actors/Order/{number}/method/place");
            self.send(&path, self.request(number, "POST", &path).json(&order))
                .await;

            if duration.is_zero() {
                busy(THINK_TIME).await;
            } else {
                self.slow_orders_placed.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    async fn poll_shelf(self: Arc<Self>, shelf: usize) {
        let path = format!("/v1.0/actors/Shelf/{shelf}/method/look");
        busy(THINK_TIME * shelf as u32 / SHELVES as u32).await;
        while self.is_running() {
            let began = Instant::now();
            self.send(&path, self.request(shelf, "POST", &path)).await;
            self.latencies.lock().push(began.elapsed());
            *self.shelf_calls.lock().entry(shelf).or_default() += 1;
            busy(THINK_TIME).await;
        }
    }

    /// Runs one instance after the other. Each returns its input.
    async fn run_workflows(self: Arc<Self>, name: &'static str, size: u64) {
        while self.is_running() {
            let number = self.workflows.fetch_add(1, Ordering::Relaxed);
            let start = format!("/v1.0/workflows/dapr/{name}/start?instanceID={name}-{number}");
            self.send(&start, self.request(number, "POST", &start).json(&size))
                .await;

            let output =
                tokio::time::timeout(WORKFLOW_TIMEOUT, self.wait_for_output(name, number)).await;
            assert_eq!(
                output,
                Ok(json!(size.to_string())),
                "the output of {name}-{number}"
            );
        }
    }

    /// Waits for a workflow to complete, and returns its output.
    async fn wait_for_output(&self, name: &str, number: usize) -> Value {
        let path = format!("/v1.0/workflows/dapr/{name}-{number}");
        loop {
            busy(SLOW_ORDER / 4).await;
            let state = self
                .request(number, "GET", &path)
                .send()
                .await
                .expect(200)
                .json();

            assert!(state["runtimeStatus"] != "FAILED", "{state}");
            if state["runtimeStatus"] == "COMPLETED" {
                return state["properties"]["dapr.workflow.output"].clone();
            }
        }
    }
}

/// The state of the actors, as this sidecar reads it.
struct Books(SocketAddr);

impl Books {
    /// Asserts that each order ran once, and received its reminder and its event. Returns the
    /// numbers of duplicate reminders and duplicate events.
    async fn audit_orders(&self, orders: usize) -> (u64, u64) {
        let mut repeated = (0, 0);
        for order in 0..orders {
            let runs = [
                self.read_number("Order", order, "begun").await,
                self.read_number("Order", order, "placed").await,
            ];
            assert_eq!(runs, [1, 1], "how often order {order} has begun and ended");

            let (shipped, mailed) = eventually(
                TIMEOUT,
                &format!("order {order} is shipped and mailed"),
                async || {
                    let counts = (
                        self.read_number("Order", order, "shipped").await,
                        self.read_number("Order", order, "mailed").await,
                    );
                    (counts.0 > 0 && counts.1 > 0).then_some(counts)
                },
            )
            .await;
            repeated = (repeated.0 + shipped - 1, repeated.1 + mailed - 1);
        }
        repeated
    }

    /// Asserts that each payment is in its account once, by a call, and in its ledger once, by an
    /// event.
    async fn audit_accounts(&self, orders: usize) {
        for account in 0..ACCOUNTS {
            let paid: u64 = (account..orders)
                .step_by(ACCOUNTS)
                .map(|order| order as u64 + 1)
                .sum();
            assert_eq!(
                self.read_number("Account", account, "total").await,
                paid,
                "account {account}"
            );

            let booked = async || {
                Some(self.read_number("Ledger", account, "total").await)
                    .filter(|booked| *booked >= paid)
            };
            assert_eq!(
                eventually(TIMEOUT, "the ledger has all payments", booked).await,
                paid,
                "ledger {account}"
            );
        }
    }

    /// Reads a number from the state of an actor. Returns 0 if the key is missing.
    async fn read_number(&self, kind: &str, id: usize, key: &str) -> u64 {
        let response = request(
            self.0,
            "GET",
            &format!("/v1.0/actors/{kind}/{id}/state/{key}"),
        )
        .send()
        .await;
        if response.status == 204 {
            0
        } else {
            response.expect(200).json().as_u64().expect("a number")
        }
    }
}
