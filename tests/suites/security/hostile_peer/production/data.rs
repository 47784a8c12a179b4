//! Plants the data of `prod`, and reads it again.

use callboard_tests::app::actor_path_prefix;
use callboard_tests::http::TestRequest;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

use super::{ACCOUNT, CUSTOMER, KEPT_TOPIC, KEY, Production, TRANSFER, planted};

const SERVICES: &str = "/v4/default/registry/microservices";
const VALUES: &str = "/v1/default/kie/kv";

impl Production {
    /// Asserts that all planted data is as it was, and that the registry needs accounts.
    pub async fn assert_unchanged(&self) {
        let actor = actor_path_prefix(ACCOUNT, CUSTOMER);
        let calls = self.bank_app.calls_to(&actor);
        assert_eq!(calls.len(), 1, "only the bank has called its customer");

        let state =
            format!("/cluster/v1/state?namespace=prod&type={ACCOUNT}&id={CUSTOMER}&key={KEY}");
        let actor = format!("/v1.0/actors/{ACCOUNT}/{CUSTOMER}");
        let root = self.log_in().await;
        for (request, value) in [
            (self.storage.get(&state), planted::ACTOR_STATE),
            (
                self.bank.get(&format!("{actor}/reminders/{KEY}")),
                planted::REMINDER,
            ),
            (
                self.bank.get(&format!("/v1.0/state/statestore/{KEY}")),
                planted::STORE_VALUE,
            ),
            (self.kept_event().await, planted::EVENT),
            (root(self.bank.get(VALUES)), planted::KIE_VALUE),
            (root(self.bank.get(SERVICES)), planted::SERVICE),
        ] {
            let text = request.send().await.expect(200).text();
            assert!(text.contains(value), "{value} is not in {text}");
        }
        let services = root(self.bank.get(SERVICES)).send().await.text();
        assert!(!services.contains("blog"), "{services}");

        self.hub
            .raise(TRANSFER, "go", json!("done"))
            .await
            .expect("it still waits");
        assert_eq!(self.hub.output(TRANSFER).await, "done");
        for node in [&self.storage, &self.bank] {
            node.get(SERVICES).send().await.expect(401);
        }
    }

    pub(super) async fn plant_in_partitions(&self) {
        let bank = &self.bank;
        bank.call(ACCOUNT, CUSTOMER, "open").await.expect(200);
        for id in [CUSTOMER, planted::ACTOR_ID] {
            let state = json!(planted::ACTOR_STATE);
            bank.put_state(ACCOUNT, id, KEY, state).await.expect_empty();
            let reminder = json!({ "dueTime": "24h", "data": planted::REMINDER });
            bank.remind(ACCOUNT, id, KEY, reminder).await;
        }

        let item = json!([{ "key": KEY, "value": planted::STORE_VALUE }]);
        bank.post("/v1.0/state/statestore")
            .json(&item)
            .send()
            .await
            .expect(204);
        let publish = bank.post(&format!("/v1.0/publish/pubsub/{KEPT_TOPIC}"));
        publish.json(&planted::EVENT).send().await.expect(204);

        for id in [TRANSFER, planted::INSTANCE_ID] {
            let input = json!(planted::INSTANCE_INPUT);
            self.hub.start("wait", id, input).await.expect("it starts");
        }
    }

    pub(super) async fn plant_in_registry(&self) {
        let root = self.log_in().await;
        let value = json!({ "key": KEY, "value": planted::KIE_VALUE });
        let service = json!({ "service": { "serviceName": planted::SERVICE } });
        for (path, body) in [(VALUES, value), (SERVICES, service)] {
            root(self.bank.post(path))
                .json(&body)
                .send()
                .await
                .expect(200);
        }

        let server = json!({ "name": "core", "host": planted::ENVIRONMENT, "port": 443 });
        let environment = json!({ "targetServers": [server] }).to_string();
        let request = self
            .storage
            .put("/cluster/v1/environment")
            .body(environment);
        request.send().await.expect_empty();
    }

    /// Returns the request for the only event of [`KEPT_TOPIC`].
    async fn kept_event(&self) -> TestRequest {
        let topic = format!("namespace=prod&pubsub=pubsub&topic={KEPT_TOPIC}");
        let list = self
            .storage
            .get(&format!("/cluster/v1/topics/events?{topic}"));
        let list = list.send().await.expect(200).json();
        let Some([event]) = list["events"].as_array().map(Vec::as_slice) else {
            panic!("the topic has not one event: {list}");
        };

        let address = event["event"].as_str().expect("an address");
        self.storage
            .get(&format!("/cluster/v1/topics/event?{topic}&event={address}"))
    }

    /// Logs in to the registry, and returns a function that adds root's token to a request.
    async fn log_in(&self) -> impl Fn(TestRequest) -> TestRequest {
        let account = json!({ "name": "root", "password": planted::ROOT_PASSWORD });
        let login: Value = eventually(TIMEOUT, "root logs in", async || {
            let response = self.bank.post("/v4/token").json(&account).send().await;
            (response.status == 200).then(|| response.json())
        })
        .await;

        let bearer = format!("Bearer {}", login["token"].as_str().expect("a token"));
        move |request| request.header("authorization", &bearer)
    }
}
