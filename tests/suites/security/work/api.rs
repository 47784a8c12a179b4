//! Worst-case inputs that apps and registry clients can send: JSON, protobuf, CEL, contracts and
//! patterns.

use callboard_proto::dapr::common::StateItem;
use callboard_proto::dapr::runtime::SaveStateRequest;
use callboard_tests::app::App;
use callboard_tests::grpc;
use callboard_tests::node::Node;
use callboard_tests::wait::eventually;
use futures_util::future::join_all;
use serde_json::Value;
use tonic::Code;

use super::{HostileBody, WORK_TIMEOUT, json, nested};

const STATE: &str = "/v1.0/state/statestore";
const SERVICES: &str = "/v4/default/registry/microservices";

/// Returns the cases for routing rules: the topic, the rule, and the data of an event that must be
/// parked.
fn rule_rows() -> [(&'static str, String, String); 5] {
    let doubling = format!(
        "size([event.data]{}) == 0",
        ".map(a, a + a + a + a)".repeat(12)
    );
    [
        (
            "pairs",
            "event.data.all(a, event.data.all(b, a == b))".to_owned(),
            list("0", 5_000),
        ),
        ("doubling", doubling, r#""text""#.to_owned()),
        (
            "pattern",
            "event.data.matches('a[ab]{999}c')".to_owned(),
            json!("ab".repeat(1 << 20)).to_string(),
        ),
        (
            "wide",
            "size(event.data) == 0".to_owned(),
            list("[0]", 900_000),
        ),
        (
            "deep",
            "size(event.data) == 0".to_owned(),
            nested("[", "", "]", 100_000),
        ),
    ]
}

/// Starts an app with the subscriptions of [`rule_rows`], and with some that are hard to compile.
pub async fn subscribing_app() -> App {
    let expensive_rules = [
        format!("{}1", "1+".repeat(2_000)),
        format!("event{}", ".a".repeat(2_000)),
        nested("[", "", "]", 2_000),
        r"event.id.matches(r'(\pL{999}){999}')".to_owned(),
    ];
    let rules = rule_rows()
        .map(|(topic, rule, _)| (topic, rule))
        .into_iter()
        .chain(expensive_rules.map(|rule| ("refused", rule)));
    let entry = |(topic, rule)| {
        json!({
            "pubsubname": "pubsub",
            "topic": topic,
            "routes": {"rules": [{"match": rule, "path": "/"}]}
        })
    };

    let app = App::hosting(&["Cart"]).await;
    app.respond_with(
        "/dapr/subscribe",
        200,
        &rules.map(entry).collect::<Value>().to_string(),
    );
    app
}

fn list(item: &str, count: usize) -> String {
    format!("[{}{item}]", format!("{item},").repeat(count - 1))
}

fn object(members: usize) -> String {
    format!(
        "{{{}\"\":\"\"}}",
        (0..members)
            .map(|index| format!(r#""{index}":"","#))
            .collect::<String>()
    )
}

/// Returns the cases for JSON bodies: the path, the body, and the expected status.
fn json_rows() -> Vec<(&'static str, HostileBody, u16)> {
    let numbers = list("0", 1_500_000);
    let empty = json("empty items", list("{}", 1_000_000));
    let save_body = |name, member: &str, text: &str| {
        json(name, format!(r#"[{{"key":"large","{member}":{text}}}]"#))
    };
    let deletes = list(r#"{"operation":"delete","request":{"key":"a"}}"#, 10_000);
    let copies = json(
        "copied metadata",
        format!(r#"{{"operations":{deletes},"metadata":{}}}"#, object(2_000)),
    );
    let job_body = |name, data: &str| json(name, format!(r#"{{"dueTime":"1h","data":{data}}}"#));
    let members = json(
        "many members",
        format!(r#"{{{}"":0}}"#, r#""":0,"#.repeat(700_000)),
    );

    vec![
        (STATE, save_body("wide value", "value", &numbers), 204),
        (
            STATE,
            save_body("deep value", "value", &nested("[", "", "]", 100_000)),
            204,
        ),
        (
            STATE,
            save_body(
                "tree in metadata",
                "metadata",
                &format!(r#"{{"data":{numbers}}}"#),
            ),
            400,
        ),
        (STATE, empty.clone(), 413),
        (
            "/v1.0/state/statestore/bulk",
            json("large answer", r#"{"keys":["large"]}"#.to_owned()),
            200,
        ),
        (
            "/v1.0/state/statestore/bulk",
            json(
                "many keys",
                format!(r#"{{"keys":{}}}"#, list(r#""""#, 1_000_000)),
            ),
            413,
        ),
        ("/v1.0/state/statestore/transaction", copies, 413),
        ("/v1.0/actors/Cart/a/state", empty.clone(), 413),
        ("/v1.0/actors/Cart/a/reminders/r", members.clone(), 413),
        ("/v1.0/bindings/any", members, 413),
        (
            "/v1.0-alpha1/jobs/honest",
            job_body("honest", &list("0", 30_000)),
            204,
        ),
        ("/v1.0-alpha1/jobs/wide", job_body("wide", &numbers), 413),
        ("/v1.0/publish/bulk/pubsub/any", empty.clone(), 413),
        (
            "/v1.0/publish/pubsub/any",
            HostileBody::new("wide", "application/cloudevents+json", object(300_000)),
            413,
        ),
        (SERVICES, json("wide", list("{}", 600_000)), 400),
    ]
}

/// Returns hostile contracts with their names. The node stores each, and parses as much of it as it
/// can.
fn contract_rows() -> [(&'static str, String); 4] {
    let laughs: String = (1..10)
        .map(|index| {
            format!(
                "a{index}: &a{index} {}\n",
                list(&format!("*a{}", index - 1), 10)
            )
        })
        .collect();
    [
        ("aliases", format!("a0: &a0 1\n{laughs}")),
        ("anchors", nested("&a [", &list("0", 100_000), "]", 60)),
        ("wide", list("[0]", 110_000)),
        ("references", shared_references("one")),
    ]
}

/// Builds a contract that expands to more than 100,000 references.
fn shared_references(title: &str) -> String {
    let shared = json!({"get": {"parameters": vec![json!({"$ref": "#/circle"}); 250]}});
    let paths: Value = (0..60)
        .map(|index| (format!("/{index}"), json!({"$ref": "#/shared"})))
        .collect();
    json!({
        "swagger": "2.0",
        "title": title,
        "circle": {"$ref": "#/circle"},
        "shared": shared,
        "paths": paths
    })
    .to_string()
}

/// Sends all rows to the node of [`subscribing_app`].
pub async fn attack(node: &Node) {
    for (path, body, status) in json_rows() {
        let response = body.to(node.post(path)).send().await;
        assert_eq!(
            response.status,
            status,
            "{path}, {}: {:.200}",
            body.name,
            response.text()
        );
    }

    let empty = SaveStateRequest {
        store_name: "statestore".into(),
        states: vec![StateItem::default(); 500_000],
    };
    let refusal = grpc::client(node)
        .await
        .save_state(empty)
        .await
        .expect_err("too many fields");
    assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");

    // Each of these fits into the memory, but not all together.
    let large = json(
        "large metadata",
        format!(r#"[{{"key":"a","metadata":{}}}]"#, object(250_000)),
    );
    for response in join_all((0..12).map(|_| large.to(node.post(STATE)).send())).await {
        assert!([204, 503].contains(&response.status), "{}", response.text());
    }

    attack_rules(node).await;
    attack_registry(node).await;
}

async fn attack_rules(node: &Node) {
    for (topic, _, data) in rule_rows() {
        json(topic, data)
            .to(node.post(&format!("/v1.0/publish/pubsub/{topic}")))
            .send()
            .await
            .expect(204);

        let parked = format!(
            "/cluster/v1/topics/parked?pubsub=pubsub&topic={topic}&group={}",
            node.app_id()
        );
        eventually(
            WORK_TIMEOUT,
            &format!("the event of {topic} is parked"),
            async || {
                node.get(&parked)
                    .send()
                    .await
                    .text()
                    .contains("is over its budget")
                    .then_some(())
            },
        )
        .await;
    }
}

async fn attack_registry(node: &Node) {
    let service = json!({"service": {"serviceId": "stock", "serviceName": "stock"}});
    node.post(SERVICES).json(&service).send().await.expect(200);

    let upload = async |contracts: &[(String, String)]| {
        let schemas = contracts
            .iter()
            .map(|(id, text)| json!({"schemaId": id, "summary": id, "schema": text}));
        let body = json!({"schemas": schemas.collect::<Value>()});
        // The registry waits only some seconds for its leader, and other tests may take the
        // CPUs.
        eventually(
            WORK_TIMEOUT,
            "the registry reads the contracts",
            async || {
                let response = node
                    .post(&format!("{SERVICES}/stock/schemas"))
                    .json(&body)
                    .send()
                    .await;
                (response.status < 500).then_some(response)
            },
        )
        .await
    };

    for (name, text) in contract_rows() {
        upload(&[(name.to_owned(), text)]).await.expect(200);
    }

    let many: Vec<_> = (0..90)
        .map(|index| (format!("s{index}"), shared_references(&index.to_string())))
        .collect();
    upload(&many).await.expect(413);

    // Each policy grows to nearly 2 MB.
    let policy = format!("a: &x {}\nb: {}", "x".repeat(20_000), list("*x", 90));
    for index in 0..80 {
        let value = json!({"key": format!("servicecomb.retry.p{index}"), "value": policy});
        node.post("/v1/default/kie/kv")
            .json(&value)
            .send()
            .await
            .expect(200);
    }

    eventually(
        WORK_TIMEOUT,
        "the list of policies is refused",
        async || {
            let response = node
                .get("/v1/default/gov/retry")
                .timeout(WORK_TIMEOUT)
                .send()
                .await;
            assert_ne!(response.status, 200);
            (response.status == 413).then_some(())
        },
    )
    .await;
}
