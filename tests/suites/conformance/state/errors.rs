//! One cause gives one error over HTTP and over gRPC: the same text, the same code, the same
//! details.

use std::future::Future;

use callboard_proto::rpc;
use callboard_tests::grpc::common::{Etag, StateItem};
use callboard_tests::grpc::runtime::{
    DeleteStateRequest, ExecuteStateTransactionRequest, GetBulkStateRequest, GetStateRequest,
    QueryStateRequest, SaveStateRequest, TransactionalStateOperation,
};
use callboard_tests::grpc::{client, frame, reason};
use callboard_tests::http::{TestRequest, TestResponse, request};
use callboard_tests::node::Setup;
use prost::Message;
use serde_json::{Value, json};
use tonic::{Code, Response, Status};

use super::{STORE, get, path, save};
use crate::stage::{stage, unique};

/// The details of a gRPC error, in their JSON form.
fn details(status: &Status) -> Vec<Value> {
    let found = rpc::Status::decode(status.details())
        .expect("details of a status")
        .details;
    let detail = |any: &callboard_proto::Any| {
        let bytes = &any.value[..];
        let mut detail = match any.type_url.rsplit('.').next() {
            Some("ErrorInfo") => {
                let info = rpc::ErrorInfo::decode(bytes).expect("an ErrorInfo");
                let metadata = if info.metadata.is_empty() {
                    Value::Null
                } else {
                    json!(info.metadata)
                };
                json!({"reason": info.reason, "domain": info.domain, "metadata": metadata})
            }
            Some("ResourceInfo") => {
                let info = rpc::ResourceInfo::decode(bytes).expect("a ResourceInfo");
                json!({
                    "resource_type": info.resource_type, "resource_name": info.resource_name,
                    "owner": info.owner, "description": info.description,
                })
            }
            Some("BadRequest") => {
                let request = rpc::BadRequest::decode(bytes).expect("a BadRequest");
                let field = |one: &rpc::bad_request::FieldViolation| json!({"field": one.field, "description": one.description});
                json!({"field_violations": request.field_violations.iter().map(field).collect::<Vec<_>>()})
            }
            other => panic!("a detail of kind {other:?}"),
        };
        detail["@type"] = json!(any.type_url);
        detail
    };
    found.iter().map(detail).collect()
}

/// Sends both requests, compares the errors with each other, and returns the details.
async fn same<T: std::fmt::Debug>(
    http: TestRequest,
    grpc: impl Future<Output = Result<Response<T>, Status>>,
    (status, code): (u16, Code),
    (error_code, part): (&str, &str),
) -> Vec<Value> {
    let response = http
        .send()
        .await
        .expect_error(status, error_code, part)
        .json();
    let refused = grpc.await.expect_err("an error");
    assert_eq!(
        (response["message"].as_str(), code),
        (Some(refused.message()), refused.code()),
        "{refused:?}"
    );
    match response["details"].as_array() {
        Some(shown) => {
            assert_eq!(*shown, details(&refused));
            shown.clone()
        }
        None => {
            assert_eq!(reason(&refused), error_code);
            Vec::new()
        }
    }
}

fn info(reason: &str, metadata: Value) -> Value {
    let kind = "type.googleapis.com/google.rpc.ErrorInfo";
    json!({"@type": kind, "reason": reason, "domain": "dapr.io", "metadata": metadata})
}

fn resource(store: &str) -> Value {
    let kind = "type.googleapis.com/google.rpc.ResourceInfo";
    json!({"@type": kind, "resource_type": "state", "resource_name": store, "owner": "", "description": ""})
}

fn item(key: &str) -> StateItem {
    StateItem {
        key: key.to_owned(),
        value: "1".into(),
        ..StateItem::default()
    }
}

/// daprd/state/http/errors.go, daprd/state/grpc/errors.go
#[tokio::test]
async fn a_failure_has_the_same_code_message_and_details_over_http_and_grpc() {
    let node = &stage().await.node;
    let (mut client, store) = (client(node).await, STORE.to_owned());
    let none = "none".to_owned();

    let asked = GetStateRequest {
        store_name: none.clone(),
        key: "k".to_owned(),
        ..Default::default()
    };
    let found = ("ERR_STATE_STORE_NOT_FOUND", "state store none is not found");
    let shown = same(
        node.get(&path("none", "k")),
        client.get_state(asked),
        (400, Code::InvalidArgument),
        found,
    )
    .await;
    assert_eq!(shown, [info("DAPR_STATE_NOT_FOUND", Value::Null)]);
    let asked = SaveStateRequest {
        store_name: none.clone(),
        states: vec![item("k")],
    };
    // When the store does not exist, the node does not check the body.
    let http = node.post("/v1.0/state/none").body("no JSON");
    same(
        http,
        client.save_state(asked),
        (400, Code::InvalidArgument),
        found,
    )
    .await;

    let key = "a||b";
    let why = "input key/keyPrefix 'a||b' can't contain '||'";
    let illegal = ("ERR_MALFORMED_REQUEST", why);
    let field = json!({
        "@type": "type.googleapis.com/google.rpc.BadRequest",
        "field_violations": [{"field": key, "description": why}],
    });
    let expected = [
        info("DAPR_STATE_ILLEGAL_KEY", Value::Null),
        resource(STORE),
        field,
    ];
    let http = node
        .post(&format!("/v1.0/state/{STORE}"))
        .json(&json!([{"key": key, "value": 1}]));
    let asked = SaveStateRequest {
        store_name: store.clone(),
        states: vec![item(key)],
    };
    assert_eq!(
        same(
            http,
            client.save_state(asked),
            (400, Code::InvalidArgument),
            illegal
        )
        .await,
        expected
    );
    let asked = GetStateRequest {
        store_name: store.clone(),
        key: key.to_owned(),
        ..Default::default()
    };
    let http = node.get(&path(STORE, key));
    assert_eq!(
        same(
            http,
            client.get_state(asked),
            (400, Code::InvalidArgument),
            illegal
        )
        .await,
        expected
    );
    let http = node
        .post(&format!("/v1.0/state/{STORE}/bulk"))
        .json(&json!({"keys": ["a", key]}));
    let keys = vec!["a".to_owned(), key.to_owned()];
    let asked = GetBulkStateRequest {
        store_name: store.clone(),
        keys,
        ..Default::default()
    };
    assert_eq!(
        same(
            http,
            client.get_bulk_state(asked),
            (400, Code::InvalidArgument),
            illegal
        )
        .await,
        expected
    );

    let http = node
        .post(&format!("/v1.0-alpha1/state/{STORE}/query"))
        .json(&json!({"filter": {}}));
    let asked = QueryStateRequest {
        store_name: store.clone(),
        query: "{}".to_owned(),
        ..Default::default()
    };
    let refused = (
        "ERR_STATE_STORE_NOT_SUPPORTED",
        "state store does not support querying",
    );
    let shown = same(
        http,
        client.query_state_alpha1(asked),
        (500, Code::Internal),
        refused,
    )
    .await;
    assert_eq!(
        shown,
        [
            info("DAPR_STATE_QUERYING_NOT_SUPPORTED", Value::Null),
            resource(STORE)
        ]
    );
}

/// daprd/state/http/errors.go, daprd/state/grpc/errors.go: transactions
#[tokio::test]
async fn a_transaction_is_refused_alike_over_http_and_grpc() {
    let node = &stage().await.node;
    let (mut client, url) = (
        client(node).await,
        format!("/v1.0/state/{STORE}/transaction"),
    );
    let transaction = |kind: &str, count: usize| ExecuteStateTransactionRequest {
        store_name: STORE.to_owned(),
        operations: (0..count)
            .map(|_| TransactionalStateOperation {
                operation_type: kind.to_owned(),
                request: Some(item("k")),
            })
            .collect(),
        ..Default::default()
    };
    let body = |kind: &str, count: usize| {
        let operation = json!({"operation": kind, "request": {"key": "k", "value": 1}});
        json!({"operations": vec![operation; count]})
    };
    let why = "the transaction contains 10001 operations, which is more than what the state \
               store supports: 10000";
    let shown = same(
        node.post(&url).json(&body("upsert", 10_001)),
        client.execute_state_transaction(transaction("upsert", 10_001)),
        (400, Code::InvalidArgument),
        ("ERR_STATE_STORE_TOO_MANY_TRANSACTIONS", why),
    )
    .await;
    let facts = json!({"currentOpsTransaction": "10001", "maxOpsPerTransaction": "10000"});
    assert_eq!(
        shown,
        [
            info("DAPR_STATE_TOO_MANY_TRANSACTIONS", facts),
            resource(STORE)
        ]
    );
    same(
        node.post(&url).json(&body("rename", 1)),
        client.execute_state_transaction(transaction("rename", 1)),
        (400, Code::Unimplemented),
        (
            "ERR_NOT_SUPPORTED_STATE_OPERATION",
            "operation type rename not supported",
        ),
    )
    .await;
}

#[tokio::test]
async fn an_etag_is_refused_alike_over_http_and_grpc() {
    let node = &stage().await.node;
    let (key, mut client) = (unique("errors"), client(node).await);
    save(node, json!([{"key": key, "value": 1}]))
        .await
        .expect_empty();
    for (etag, outcome, part) in [
        ("1", (409, Code::Aborted), "possible etag mismatch"),
        ("x", (400, Code::InvalidArgument), "invalid etag value"),
    ] {
        let given = Some(Etag {
            value: etag.to_owned(),
        });
        let http = node
            .post(&format!("/v1.0/state/{STORE}"))
            .json(&json!([{"key": key, "value": 2, "etag": etag}]));
        let states = vec![StateItem {
            etag: given.clone(),
            ..item(&key)
        }];
        let asked = SaveStateRequest {
            store_name: STORE.to_owned(),
            states,
        };
        same(
            http,
            client.save_state(asked),
            outcome,
            ("ERR_STATE_SAVE", part),
        )
        .await;
        let http = node.delete(&path(STORE, &key)).header("if-match", etag);
        let (store_name, key) = (STORE.to_owned(), key.clone());
        let asked = DeleteStateRequest {
            store_name,
            key,
            etag: given,
            ..Default::default()
        };
        same(
            http,
            client.delete_state(asked),
            outcome,
            ("ERR_STATE_DELETE", part),
        )
        .await;
    }
    assert_eq!(get(node, &key).await.expect(200).text(), "1");
}

#[tokio::test]
async fn without_any_store_http_and_grpc_say_so() {
    let other = json!({"kind": "Component", "metadata": {"name": "s"}, "spec": {"type": "state.redis"}, "scopes": ["b"]});
    let node = Setup::default()
        .resource("s.yaml", &other.to_string())
        .start()
        .await;
    let asked = GetStateRequest {
        store_name: "s".to_owned(),
        key: "k".to_owned(),
        ..Default::default()
    };
    let http = node.get(&path("s", "k"));
    let refused = (
        "ERR_STATE_STORE_NOT_CONFIGURED",
        "state store s is not configured",
    );
    let mut client = client(&node).await;
    let shown = same(
        http,
        client.get_state(asked),
        (500, Code::FailedPrecondition),
        refused,
    )
    .await;
    assert_eq!(shown, [info("DAPR_STATE_NOT_CONFIGURED", Value::Null)]);
}

#[tokio::test]
async fn malformed_bodies_are_refused() {
    let node = &stage().await.node;
    let key = unique("malformed");
    save(node, json!([{"key": key, "value": "kept"}]))
        .await
        .expect_empty();
    let sent = async |path: &str, body: &str| -> TestResponse {
        node.post(&format!("/v1.0/state/{STORE}{path}"))
            .body(body.replace("KEY", &key))
            .send()
            .await
    };
    for (path, body) in [
        ("", ""),
        ("", "{}"),
        ("", r#"{"key":"KEY","value":1}"#),
        ("", r#"[{"key":"KEY","value":}]"#),
        ("", r#"[{"value":1}]"#),
        ("", r#"[{"key":"","value":1}]"#),
        ("", r#"[{"key":"KEY","value":1},{"key":7}]"#),
        ("", r#"[{"key":"KEY","value":1,"etag":123}]"#),
        (
            "",
            r#"[{"key":"KEY","value":1,"options":{"concurrency":"mine"}}]"#,
        ),
        ("/bulk", "[]"),
        ("/bulk", r#"{"keys":["KEY"],"parallelism":"all"}"#),
        ("/transaction", "[]"),
        ("/transaction", r#"{"operations":{}}"#),
        ("/transaction", r#"{"operations":[{"operation":"upsert"}]}"#),
    ] {
        sent(path, body)
            .await
            .expect_error(400, "ERR_MALFORMED_REQUEST", "");
    }
    let long = format!(r#"[{{"key":"{}","value":1}}]"#, "k".repeat(5_000));
    assert_eq!(sent("", &long).await.status, 400);
    let ttl = sent(
        "",
        r#"[{"key":"KEY","value":1,"metadata":{"ttlInSeconds":"soon"}}]"#,
    )
    .await;
    ttl.expect_error(400, "ERR_STATE_SAVE", "ttl");
    node.delete(&format!("{}?concurrency=mine", path(STORE, &key)))
        .send()
        .await
        .expect(400);
    assert_eq!(get(node, &key).await.expect(200).json(), "kept");
}

/// dapr.md 12: features that this runtime does not have.
#[tokio::test]
async fn unsupported_features_are_named_alike_over_http_and_grpc() {
    let node = &stage().await.node;
    for (verb, path, method, what) in [
        (
            "POST",
            "/v1.0-alpha1/conversation/c/converse",
            "ConverseAlpha1",
            "conversation API",
        ),
        (
            "PUT",
            "/v1.0-alpha1/crypto/c/encrypt",
            "EncryptAlpha1",
            "cryptography API",
        ),
        (
            "PUT",
            "/v1.0-alpha1/binarystore/c/f",
            "SetBinaryFileAlpha1",
            "binary store API",
        ),
        (
            "GET",
            "/v1.0-alpha1/search/c/indexes",
            "ListIndexesAlpha1",
            "search API",
        ),
        (
            "POST",
            "/v1.0-alpha1/vector/c/collections/a/query",
            "QueryVectorsAlpha1",
            "vector API",
        ),
    ] {
        let response = node.request(verb, path).send().await;
        let response = response
            .expect_error(
                501,
                "ERR_API_UNIMPLEMENTED",
                &format!("this runtime has no {what}"),
            )
            .json();
        let call = request(
            node.grpc(),
            "POST",
            &format!("/dapr.proto.runtime.v1.Dapr/{method}"),
        )
        .h2();
        let refused = call
            .header("content-type", "application/grpc")
            .body(frame(&()))
            .send()
            .await
            .expect(200);
        assert_eq!(refused.header("grpc-status"), Some("12"), "{method}");
        assert_eq!(
            refused.header("grpc-message"),
            response["message"].as_str(),
            "{method}"
        );
    }
}
