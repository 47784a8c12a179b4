//! The victims: a storage node, and the enrolled sidecars of `prod/bank` and `prod/shop`.

mod data;
pub mod planted;

use std::sync::Arc;

use callboard_tests::app::{App, unique};
use callboard_tests::enrolment;
use callboard_tests::events::subscribed;
use callboard_tests::http::TestResponse;
use callboard_tests::node::Node;
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use callboard_tests::workflows::{Program, TaskHub, Worker};
use serde_json::json;
use tokio::task::JoinHandle;

/// The number of partitions that the harness gives a cluster.
pub const PARTITIONS: u32 = 16;

// The names that the attacker knows.
pub const ACCOUNT: &str = "Account";
pub const CUSTOMER: &str = "ann";
/// The name of the state key, and of the reminder.
pub const KEY: &str = "balance";
/// The topic to which the bank subscribes.
pub const TOPIC: &str = "orders";
/// A topic whose event waits for a subscriber.
pub const KEPT_TOPIC: &str = "ledger";
/// A workflow instance that waits for an event.
pub const TRANSFER: &str = "transfer";

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// Returns the ids of the actors that `prod` calls during the attack.
pub fn customers() -> impl Iterator<Item = String> {
    (0..20).map(|number| format!("customer-{number}"))
}

pub struct Production {
    pub storage: Node,
    pub bank: Node,
    pub bank_app: App,
    shop: Node,
    hub: TaskHub,
    _worker: Worker,
}

/// A turn of the actor with the planted id, which the bank's app holds back.
pub struct HeldTurn {
    gate: Arc<Gate>,
    response: JoinHandle<TestResponse>,
}

impl HeldTurn {
    pub async fn finish(self) {
        self.gate.open();
        self.response.await.expect("it does not panic").expect(200);
    }
}

impl Production {
    pub async fn start() -> Self {
        let storage = enrolment::storage_setup()
            .arg("--registry-accounts")
            .env("CALLBOARD_REGISTRY_ROOT_PASSWORD", planted::ROOT_PASSWORD);
        let storage = storage.ready().await;

        let bank_app = App::hosting(&[ACCOUNT]).await;
        for path in ["/rates", "/balance", "/orders"] {
            bank_app.respond_with(path, 200, "");
        }
        let bank = enrolment::sidecar(&storage, "prod", "bank").await;
        let bank = subscribed(bank.app(&bank_app), TOPIC, json!({}));
        let shop = enrolment::sidecar(&storage, "prod", "shop").await;
        let (bank, shop) = tokio::join!(bank.ready(), shop.ready());

        let hub = TaskHub::for_node(&bank);
        let production = Self {
            _worker: hub.worker(&Program::samples()).await,
            storage,
            bank,
            bank_app,
            shop,
            hub,
        };
        production.wait_until_served().await;
        production.plant_in_partitions().await;
        production.plant_in_registry().await;
        production
    }

    pub async fn begin_turn(&self) -> HeldTurn {
        let gate = Arc::new(Gate::closed());
        let path = format!("/actors/{ACCOUNT}/{}/method/audit", planted::ACTOR_ID);
        self.bank_app.hold_at(&path, &gate);

        let request = self.shop.put(&format!("/v1.0{path}"));
        let request = request.header("traceparent", &format!("00-{TRACE}-00f067aa0ba902b7-01"));
        let response = tokio::spawn(request.timeout(4 * TIMEOUT).send());
        self.bank_app.wait_for(1, &path, TIMEOUT).await;
        HeldTurn { gate, response }
    }

    /// Looks at `prod` as an operator does. Many of these views query other nodes.
    pub async fn use_operator_views(&self) {
        let actor = format!("namespace=prod&type={ACCOUNT}&id={}", planted::ACTOR_ID);
        let instance = format!("namespace=prod&app=bank&id={}", planted::INSTANCE_ID);
        let of_actor = ["actor", "activation", "turns", "reminders", "firings"];
        let of_prod = [
            "actors",
            "activations",
            "calls",
            "stats",
            "traces",
            "topics",
            "workflows",
        ];
        let others = [
            format!("activations?namespace=prod&prefix={}", planted::ACTOR_ID),
            format!("traces/{TRACE}"),
            format!("workflow?{instance}&steps=true"),
            "app?namespace=prod&id=bank".to_owned(),
            "configuration/stores?namespace=prod".to_owned(),
        ];
        let of_cluster = [
            "status",
            "nodes",
            "apps",
            "calls",
            "stats",
            "workflows/workers",
        ];

        let views = (of_actor.map(|view| format!("{view}?{actor}")).into_iter())
            .chain(of_prod.map(|view| format!("{view}?namespace=prod")))
            .chain(others)
            .chain(of_cluster.map(str::to_owned));
        let mut failed = Vec::new();
        for view in views {
            let response = self
                .storage
                .get(&format!("/cluster/v1/{view}"))
                .send()
                .await;
            // A trace is not kept unless it is slow or has failed.
            if response.status != 200 && !(response.status == 404 && view.contains(TRACE)) {
                failed.push((view, response.text()));
            }
        }
        assert!(failed.is_empty(), "{failed:#?}");
    }

    /// Replaces the operator's token, and the keys of the links.
    pub async fn rotate_keys(&self) {
        let tokens = self.storage.post("/cluster/v1/tokens").send().await;
        assert!(tokens.status < 300, "{}", tokens.text());

        eventually(TIMEOUT, "the keys are rotated", async || {
            let rotated = self.storage.post("/cluster/v1/keys").send().await;
            (rotated.status == 200).then_some(())
        })
        .await;
    }

    /// Crashes the storage node. Its owners then seal all hosts, and read their reports.
    pub async fn restart_storage(&mut self) {
        self.assert_running();
        self.storage.kill();
        self.storage.restart_ready().await;
        self.wait_until_served().await;
    }

    /// Asserts that all actor calls, invocations, events and workflows reach the bank.
    pub async fn assert_served(&self) {
        let body = json!(planted::IN_TRANSIT);
        let post = async |path: String| self.shop.post(&path).json(&body).send().await;
        // After a restart of the owner, the app also gets deactivations under these paths.
        let count_turns = || {
            self.bank_app
                .count_with_method("PUT", "/actors/Account/customer-")
        };
        let turns = count_turns();
        let [invocations, events] = ["/balance", "/orders"].map(|path| self.bank_app.count(path));

        for id in customers() {
            post(format!("/v1.0/actors/{ACCOUNT}/{id}/method/pay"))
                .await
                .expect(200);
            post("/v1.0/invoke/bank/method/balance".to_owned())
                .await
                .expect(200);
            post(format!("/v1.0/publish/pubsub/{TOPIC}"))
                .await
                .expect(204);

            let instance = unique(&id);
            assert_eq!(self.hub.run("echo", &instance, body.clone()).await, body);
        }

        let count = customers().count();
        assert_eq!(count_turns(), turns + count);
        assert_eq!(self.bank_app.count("/balance"), invocations + count);
        self.bank_app
            .wait_for(events + count, "/orders", TIMEOUT)
            .await;
    }

    pub fn assert_running(&mut self) {
        for node in [&mut self.storage, &mut self.bank, &mut self.shop] {
            assert!(node.is_running(), "{} has stopped", node.app_id());
            assert!(!node.log().contains("panicked"), "{}", node.log());
        }
    }

    /// Waits until both sidecars reach the owners, and the shop reaches the bank.
    async fn wait_until_served(&self) {
        eventually(TIMEOUT, "the shop reaches the bank", async || {
            let turn = self.shop.call(ACCOUNT, planted::ACTOR_ID, "open").await;
            let invocation = self
                .shop
                .get("/v1.0/invoke/bank/method/balance")
                .send()
                .await;
            (turn.status == 200 && invocation.status == 200).then_some(())
        })
        .await;
    }
}
