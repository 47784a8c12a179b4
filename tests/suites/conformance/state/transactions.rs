//! Transactions: the node applies all operations in order, or none.

use callboard_tests::grpc::client;
use callboard_tests::grpc::common::{Etag, StateItem};
use callboard_tests::grpc::runtime::{ExecuteStateTransactionRequest, TransactionalStateOperation};
use callboard_tests::http::TestResponse;
use callboard_tests::node::Node;
use serde_json::{Value, json};

use super::{STORE, etag, get, partitioned_node, path, save};
use crate::stage::{stage, unique};

async fn transact(node: &Node, operations: Value) -> TestResponse {
    let url = format!("/v1.0/state/{STORE}/transaction");
    node.post(&url)
        .json(&json!({"operations": operations}))
        .send()
        .await
}

fn upsert(key: &str, value: impl Into<Value>) -> Value {
    json!({"operation": "upsert", "request": {"key": key, "value": value.into()}})
}

#[tokio::test]
async fn operations_take_effect_in_order() {
    let node = &stage().await.node;
    let (one, two) = (unique("tx"), unique("tx"));
    let delete = json!({"operation": "delete", "request": {"key": one}});
    transact(
        node,
        json!([upsert(&one, 1), upsert(&two, 1), delete, upsert(&two, 2)]),
    )
    .await
    .expect_empty();
    get(node, &one).await.expect_empty();
    // Python writes `True`.
    let message = json!({"key": two, "value": 3, "metadata": {"outbox.projection": "True"}});
    transact(node, json!([{"operation": "upsert", "request": message}]))
        .await
        .expect_empty();
    assert_eq!(
        get(node, &two).await.expect(200).text(),
        "2",
        "a message for other apps is not stored"
    );
    transact(node, json!([{"operation": "delete", "request": message}]))
        .await
        .expect_empty();
    get(node, &two).await.expect_empty();
    transact(node, json!([])).await.expect_empty();
}

#[tokio::test]
async fn one_refused_operation_aborts_the_whole_transaction() {
    let node = partitioned_node().await;
    let (one, two) = (unique("tx"), unique("tx"));
    save(node, json!([{"key": one, "value": 1}]))
        .await
        .expect_empty();
    let first = etag(node, &one).await;
    let with = |etag: &str| json!({"operation": "upsert", "request": {"key": one, "value": 2, "etag": etag}});
    transact(node, json!([upsert(&two, 1), with(&first)]))
        .await
        .expect_empty();
    let refused = transact(node, json!([upsert(&two, 2), with(&first)])).await;
    refused.expect_error(500, "ERR_STATE_TRANSACTION", "possible etag mismatch");
    let unknown = json!({"operation": "rename", "request": {"key": one}});
    let refused = transact(node, json!([upsert(&two, 3), unknown])).await;
    refused.expect_error(
        400,
        "ERR_NOT_SUPPORTED_STATE_OPERATION",
        "operation type rename not supported",
    );
    let elsewhere =
        json!({"operation": "delete", "request": {"key": one, "metadata": {"partitionKey": "eu"}}});
    let refused = transact(node, json!([upsert(&two, 4), elsewhere])).await;
    refused.expect_error(400, "ERR_BAD_REQUEST", "partitionKey");
    assert_eq!(get(node, &two).await.expect(200).text(), "1");
}

/// The metadata of a transaction applies to all of its operations.
#[tokio::test]
async fn a_transaction_over_grpc_is_the_same() {
    let node = partitioned_node().await;
    let (one, two) = (unique("tx"), unique("tx"));
    let operation = |kind: &str, key: &str, etag: Option<&str>| TransactionalStateOperation {
        operation_type: kind.to_owned(),
        request: Some(StateItem {
            key: key.to_owned(),
            value: "1".into(),
            etag: etag.map(|etag| Etag {
                value: etag.to_owned(),
            }),
            ..StateItem::default()
        }),
    };
    let asked = |operations| ExecuteStateTransactionRequest {
        store_name: STORE.to_owned(),
        operations,
        metadata: [("partitionKey", "eu"), ("ttlInSeconds", "100")]
            .map(|(k, v)| (k.to_owned(), v.to_owned()))
            .into(),
    };
    let mut client = client(node).await;
    let both = vec![
        operation("upsert", &one, None),
        operation("upsert", &two, None),
    ];
    client
        .execute_state_transaction(asked(both))
        .await
        .expect("it takes effect");
    get(node, &one).await.expect_empty();
    let there = async |key: &str| {
        node.get(&format!("{}?metadata.partitionKey=eu", path(STORE, key)))
            .send()
            .await
    };
    let found = there(&one).await.expect(200);
    assert!(found.header("metadata.ttlExpireTime").is_some());
    let both = vec![
        operation("delete", &two, None),
        operation("delete", &one, Some("1")),
    ];
    client
        .execute_state_transaction(asked(both))
        .await
        .expect_err("another etag");
    there(&two).await.expect(200);
    let both = vec![
        operation("delete", &two, None),
        operation("delete", &one, found.header("etag")),
    ];
    client
        .execute_state_transaction(asked(both))
        .await
        .expect("it takes effect");
    there(&two).await.expect_empty();
}

/// No reader ever sees only one of the two changes.
#[tokio::test]
async fn a_read_never_sees_a_part_of_a_transaction() {
    let node = &stage().await.node;
    let (from, to) = (unique("account"), unique("account"));
    transact(node, json!([upsert(&from, 100), upsert(&to, 0)]))
        .await
        .expect_empty();
    // If two transactions change the same keys at the same time, the later one fails, and its
    // client tries again.
    let moves = async |amount: i64| {
        let mut tries = 0;
        loop {
            let (mine, yours) = (
                get(node, &from).await.expect(200),
                get(node, &to).await.expect(200),
            );
            let row = |key: &str, found: &TestResponse, change: i64| {
                let value = found.json().as_i64().expect("a number") + change;
                json!({"operation": "upsert", "request": {"key": key, "value": value, "etag": found.header("etag")}})
            };
            let response = transact(
                node,
                json!([row(&from, &mine, -amount), row(&to, &yours, amount)]),
            )
            .await;
            tries += 1;
            match response.status {
                204 => return,
                _ if tries < 100 => {
                    drop(response.expect_error(500, "ERR_STATE_TRANSACTION", "etag mismatch"))
                }
                _ => panic!("{}", response.text()),
            }
        }
    };
    futures_util::future::join_all((1..=10).map(moves)).await;
    assert_eq!(get(node, &from).await.expect(200).text(), "45");
    assert_eq!(get(node, &to).await.expect(200).text(), "55");
}
