//! Hostile requests. Each must soon get the response that the API's table of errors gives.

use std::time::{Duration, Instant};

use http::HeaderValue;
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::fuzz_bodies::{registry_accounts, registry_requests};
use crate::v4::test_client::TestClient;

/// Far more than any request takes, also without optimization on a busy machine.
const SOON: Duration = Duration::from_secs(20);

/// A service `stock` with one instance, and its consumer `web`.
fn shop() -> TestClient {
    let mut client = TestClient::default();
    for name in ["stock", "web"] {
        let instance = json!({"instanceId": "i", "hostName": "h", "endpoints": ["rest://a:1"]});
        let service = json!({"serviceId": name, "serviceName": name, "version": "1.0.0"});
        client.expect_ok(
            "POST microservices",
            &json!({"service": service, "instances": [instance]}),
        );
    }
    client
}

/// Sends requests, each with the error code of its response. Empty: it succeeds.
fn check(client: &mut TestClient, cases: impl IntoIterator<Item = (String, Value, &'static str)>) {
    for (line, body, code) in cases {
        let begun = Instant::now();
        let (status, response) = client.send(&line, &body);
        let took = begun.elapsed();
        let line: String = line.chars().take(100).collect();
        let found = ["errorCode", "error_code", "Code"]
            .into_iter()
            .find_map(|name| response[name].as_str());
        assert_eq!(
            found.filter(|found| *found != "200").unwrap_or_default(),
            code,
            "{line}: {status}"
        );
        assert_eq!(status < 300, code.is_empty(), "{line}: {status}");
        assert!(took < SOON, "{line} takes {took:?}");
    }
}

/// As many copies of the text as a URI can have besides a path.
fn all(text: &str) -> String {
    text.repeat(65_000 / text.len())
}

fn nested(depth: usize) -> Value {
    (0..depth).fold(json!(1), |inner, _| json!([inner]))
}

#[test]
fn bodies_of_wrong_types_are_refused_and_null_is_absent() {
    let service =
        |field: &str, value: Value| json!({"service": {"serviceName": "a", field: value}});
    let refused = [
        json!([]),
        json!("service"),
        json!({"service": null}),
        json!({"service": ["a", "a", "a", "1.0.0"]}),
        json!({"service": {"serviceName": "a"}, "instances": {}}),
        json!({"service": {"serviceName": "a"}, "instances": [null]}),
        json!({"service": {"serviceName": "a"}, "tags": {"a": 1}}),
        json!({"service": {"serviceName": "a"}, "x": nested(100)}),
        service("serviceName", json!(1)),
        service("serviceName", json!("a\u{0}b")),
        service("serviceName", json!("a\nb")),
        service("serviceName", json!("\u{202e}a")),
        service("appId", json!("\u{7f}")),
        service("serviceId", json!("a\tb")),
        service("properties", json!({"a": {"b": "c"}})),
        service("properties", json!("a")),
        service("schemas", json!([null])),
        service("schemas", json!("a")),
        service("framework", json!([])),
        service("version", json!(1.0)),
        service("version", json!("1.0.0%2B")),
    ];
    let mut client = shop();
    let post = || "POST microservices".to_owned();
    check(
        &mut client,
        refused.into_iter().map(|body| (post(), body, "400001")),
    );
    let fields = [
        "appId",
        "version",
        "level",
        "schemas",
        "paths",
        "properties",
        "framework",
        "alias",
        "environment",
    ];
    let mut nulls: Value = fields
        .into_iter()
        .map(|field| (field.to_owned(), Value::Null))
        .collect();
    nulls["serviceName"] = json!("nulls");
    let instance =
        json!({"hostName": "h", "endpoints": null, "properties": {"a": null}, "healthCheck": null});
    let body = json!({"service": nulls, "rules": null, "tags": null, "instances": [instance]});
    check(&mut client, [(post(), body, "")]);
    for text in [
        "",
        "{",
        "{\"service\":{\"serviceName\":\"a\"}}x",
        "\u{0}",
        &"[".repeat(2 << 20),
        &"{\"a\":".repeat(1 << 18),
    ] {
        assert_eq!(client.send_text(&post(), text).0, 400, "{:.20}", text);
    }
}

#[test]
fn hostile_queries_get_the_documented_answer() {
    let find = |rest: &str| format!("GET instances?appId=default&serviceName=stock&version={rest}");
    let many = all("&x");
    let mut client = shop();
    client
        .headers
        .insert("x-consumerid", HeaderValue::from_static("web"));
    let cases = [
        (find("0.0.0%2B&env"), ""),
        (find("0.0.0%2B&env=&rev="), ""),
        (find("0.0.0%252B"), ""),
        (find("0.0.0%25252B"), ""),
        (find(&format!("latest{many}")), ""),
        (find(&format!("latest&tags={}", "a,".repeat(101))), "400001"),
        (find("latest&tags=%00"), "400001"),
        (
            "GET instances?appId=default&serviceName=a%00b".to_owned(),
            "400001",
        ),
        (
            "GET instances?appId=default&serviceName=a%0Ab".to_owned(),
            "400001",
        ),
        ("GET microservices/%00".to_owned(), "400012"),
        ("GET microservices/a%0A".to_owned(), "400001"),
        (format!("GET microservices/{}", all("%2F")), "400001"),
        (
            format!(
                "GET /v4/default/govern/microservices?{}",
                all("property=a:b&")
            ),
            "",
        ),
        (
            format!("GET /v4/default/govern/microservices?options={}", all(",")),
            "",
        ),
        (format!("GET /v1/default/kie/kv?{}", all("label=a:b&")), ""),
        (
            format!("DELETE microservices/stock/rules/{}", all("a,")),
            "400022",
        ),
    ];
    check(
        &mut client,
        cases
            .into_iter()
            .map(|(line, code)| (line, Value::Null, code)),
    );
    client.expect_ok(&find("latest&rev="), &Value::Null);
    assert_eq!(client.find_instance_ids(&find("0.0.0%252B")), ["i"]);
}

#[test]
fn long_lists_are_refused() {
    let list = |count: usize, item: fn(usize) -> Value| (0..count).map(item).collect::<Value>();
    let instance = |at: usize| json!({"instanceId": at.to_string(), "hostName": "h"});
    let rule =
        |at: usize| json!({"ruleType": "BLACK", "attribute": "Version", "pattern": at.to_string()});
    let schema = |at: usize| json!({"schemaId": at.to_string(), "schema": "a", "summary": "a"});
    let tags: Value = (0..101).map(|at| (format!("a{at}"), json!("a"))).collect();
    let service = json!({"serviceName": "a"});
    let cases = [
        (
            "POST microservices",
            json!({"service": service, "instances": list(10_001, instance)}),
            "400001",
        ),
        (
            "POST microservices",
            json!({"service": service, "rules": list(101, rule)}),
            "400001",
        ),
        (
            "POST microservices",
            json!({"service": service, "tags": tags}),
            "400001",
        ),
        (
            "POST microservices/stock/schemas",
            json!({"schemas": list(101, schema)}),
            "400001",
        ),
        (
            "DELETE microservices",
            json!({"serviceIds": list(1_001, |at| at.to_string().into())}),
            "400001",
        ),
        (
            "POST instances/action?type=query",
            json!({"services": list(1_001, |_| json!({}))}),
            "400001",
        ),
        (
            "POST dependencies",
            json!({"dependencies": list(101, |_| json!({}))}),
            "400001",
        ),
        (
            "PUT heartbeats",
            json!({"instances": list(30_000, |at| json!({"instanceId": at.to_string()}))}),
            "",
        ),
        (
            "DELETE /v1/default/kie/kv",
            json!({"ids": list(10_001, |at| at.to_string().into())}),
            "400001",
        ),
        (
            "POST /v1/default/kie/file?override=force",
            json!({"data": list(10_001, |_| json!({"key": "a"}))}),
            "400001",
        ),
    ];
    check(
        &mut shop(),
        cases.map(|(line, body, code)| (line.to_owned(), body, code)),
    );
}

#[test]
fn contracts_are_stored_whatever_they_say() {
    let circle =
        json!({"paths": {"/": {"get": {"parameters": [{"$ref": "#/a"}]}}}, "a": {"$ref": "#/a"}});
    let bombs = [
        circle.to_string(),
        "[".repeat(1 << 20),
        json!({"paths": {"/": {"get": {"responses": {"200": {"schema": nested(60)}}}}}})
            .to_string(),
        format!(
            "a: &a [{}]\nb: [{}]",
            "1,".repeat(10_000),
            "*a,".repeat(10_000)
        ),
        format!(
            "{{\"paths\":{{{}\"/\":{{}}}}}}",
            "\"/a\":{\"get\":{}},".repeat(60_000)
        ),
        "\u{0}".repeat(300_000),
    ];
    let mut client = shop();
    for (at, text) in bombs.iter().enumerate() {
        let put = format!("PUT microservices/stock/schemas/s{at}");
        check(&mut client, [(put, json!({"schema": text}), "")]);
    }
    let too_long = json!({"schema": "x".repeat(2 << 20)});
    check(
        &mut client,
        [(
            "PUT microservices/stock/schemas/a".to_owned(),
            too_long,
            "400001",
        )],
    );
    let detail = "GET /pop/v1/sam/service/describeAppServiceDetail?AppId=default&ServiceName=stock";
    check(&mut client, [(detail.to_owned(), Value::Null, "")]);
    let (_, response) = client.send(detail, &Value::Null);
    assert!(
        response["Data"]["Warnings"]
            .as_array()
            .is_some_and(|warnings| warnings.len() >= 4),
        "{response:.1000}"
    );
}

/// Each limit alone is harmless, but one request can ask for everything that the limits allow.
#[test]
fn requests_for_much_work_end_soon() {
    let mut client = shop();
    let slow = |at: usize| format!("(a*)*{at}(.*){{9}}$");
    let rules: Value = (0..100)
        .map(|at| json!({"ruleType": "BLACK", "attribute": "Description", "pattern": slow(at)}))
        .collect();
    client.expect_ok("POST microservices/stock/rules", &json!({"rules": rules}));
    let caller =
        json!({"serviceId": "caller", "serviceName": "caller", "description": "a".repeat(256)});
    client.expect_ok("POST microservices", &json!({"service": caller}));
    let values: Value = (0..2_000)
        .map(|at| json!({"key": format!("{}{at}", "a".repeat(900))}))
        .collect();
    client.expect_ok(
        "POST /v1/default/kie/file?override=force",
        &json!({"data": values}),
    );
    client
        .headers
        .insert("x-consumerid", HeaderValue::from_static("caller"));
    let items: Value = (0..1_000)
        .map(|_| json!({"service": {"appId": "default", "serviceName": "stock"}}))
        .collect();
    let wildcard = format!(
        "GET /v1/default/kie/kv?key=wildcard({}z*)",
        "a*".repeat(800)
    );
    check(
        &mut client,
        [
            (
                "GET instances?appId=default&serviceName=stock".to_owned(),
                Value::Null,
                "",
            ),
            (
                "POST instances/action?type=query".to_owned(),
                json!({"services": items}),
                "",
            ),
            (wildcard, Value::Null, ""),
        ],
    );
}

/// Requests to endpoints that exist, with values of every kind at every place.
fn request() -> impl Strategy<Value = String> {
    let words = [
        "microservices",
        "instances",
        "schemas",
        "tags",
        "rules",
        "heartbeat",
        "heartbeats",
        "status",
        "properties",
        "existence",
        "dependencies",
        "action",
        "providers",
        "consumers",
        "stock",
        "web",
        "i1",
        "s",
        "",
        "%00",
        "a,b",
    ];
    let roots = [
        "/v4/default/registry",
        "/v4/default/govern",
        "/v4",
        "/v1/default/kie",
        "/v1/default/gov",
        "/registry/v3",
    ];
    let path = proptest::collection::vec(proptest::sample::select(words.to_vec()), 1..5);
    let query = "((type|value|appId|serviceName|version|env|rev|tags|force|key|label|options)=(query|microservice|shop|stock|latest|0%2B|1-2|a:b|all|1|DOWN|)&){0,4}";
    let body = value();
    (
        proptest::sample::select(vec!["GET", "POST", "PUT", "DELETE"]),
        proptest::sample::select(roots.to_vec()),
        path,
        query,
        body,
    )
        .prop_map(|(method, root, path, query, body)| {
            format!(
                "{method} {root}/{}?{query}\nx-consumerid: web\n\n{body}",
                path.join("/")
            )
        })
}

/// JSON with the names of the API's fields.
fn value() -> impl Strategy<Value = Value> {
    let names = [
        "service",
        "services",
        "instance",
        "instances",
        "serviceId",
        "serviceIds",
        "instanceId",
        "serviceName",
        "appId",
        "version",
        "alias",
        "environment",
        "schemas",
        "schemaId",
        "schema",
        "summary",
        "properties",
        "tags",
        "rules",
        "ruleType",
        "attribute",
        "pattern",
        "hostName",
        "endpoints",
        "healthCheck",
        "mode",
        "interval",
        "times",
        "status",
        "matches",
        "dependencies",
        "consumer",
        "providers",
        "key",
        "value",
        "labels",
        "data",
        "ids",
        "spec",
        "name",
        "selector",
        "framework",
        "paths",
        "path",
    ];
    let texts = [
        "",
        "stock",
        "web",
        "shop",
        "i1",
        "s",
        "a",
        "UP",
        "BLACK",
        "ServiceName",
        "push",
        "1.0.0",
        "\u{0}",
        "rest://a:1",
        "(",
        "production",
    ];
    let leaf = prop_oneof![
        6 => proptest::sample::select(texts.to_vec()).prop_map(Value::from),
        1 => Just(Value::Null),
        1 => any::<i64>().prop_map(Value::from),
    ];
    leaf.prop_recursive(5, 60, 6, move |inner| {
        prop_oneof![
            1 => proptest::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            4 => proptest::collection::vec((proptest::sample::select(names.to_vec()), inner), 0..6)
                .prop_map(|fields| fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()),
        ]
    })
}

proptest! {
    #[test]
    fn every_request_has_an_answer(requests in proptest::collection::vec(request(), 1..8)) {
        let input = requests.join("\u{1e}");
        registry_requests(input.as_bytes());
        registry_accounts(input.as_bytes());
    }
}
