//! Single keys and several keys: saving, reading, deleting, and conditions for them.

use std::time::Duration;

use callboard_tests::grpc::client;
use callboard_tests::grpc::common::state_options::StateConcurrency;
use callboard_tests::grpc::common::{Etag, StateItem, StateOptions};
use callboard_tests::grpc::runtime::{
    DeleteBulkStateRequest, DeleteStateRequest, GetBulkStateRequest, GetStateRequest,
    SaveStateRequest,
};
use callboard_tests::time_limit;
use callboard_tests::wait::{TIMEOUT, eventually};
use chrono::{DateTime, Utc};
use serde_json::{Value, json};
use tonic::Code;

use super::{STORE, etag, get, path, save};
use crate::stage::{stage, unique};

const TTL_EXPIRES: &str = "metadata.ttlExpireTime";

fn of(key: &str) -> GetStateRequest {
    GetStateRequest {
        store_name: STORE.to_owned(),
        key: key.to_owned(),
        ..GetStateRequest::default()
    }
}

#[tokio::test]
async fn a_value_is_read_back_as_it_was_saved() {
    let node = &stage().await.node;
    let key = unique("value");
    get(node, &key).await.expect_empty();
    for value in [
        json!("text"),
        json!(0),
        json!(null),
        json!([1, {"a": "<b> ü \u{1F408}"}]),
        json!(""),
        json!(1.5e300),
    ] {
        save(node, json!([{"key": key, "value": value}]))
            .await
            .expect_empty();
        let response = get(node, &key).await.expect(200);
        assert_eq!(
            (response.json(), response.header("content-type")),
            (value, Some("application/json"))
        );
        assert_eq!(response.header(TTL_EXPIRES), None);
    }
    // Without a value, with PUT, and with names as the .NET SDK writes them.
    node.put(&format!("/v1.0/state/{STORE}"))
        .json(&json!([{"Key": key}]))
        .send()
        .await
        .expect_empty();
    assert_eq!(get(node, &key).await.expect(200).text(), "null");
    let body = format!(r#"[ {{ "key" : "{key}", "value" : {{ "a" : [ 1.50, 2 ] }} }} ]"#);
    node.post(&format!("/v1.0/state/{STORE}"))
        .body(body)
        .send()
        .await
        .expect_empty();
    assert_eq!(
        get(node, &key).await.expect(200).text(),
        r#"{"a":[1.50,2]}"#
    );
    node.delete(&path(STORE, &key)).send().await.expect_empty();
    get(node, &key).await.expect_empty();
    node.delete(&path(STORE, &key)).send().await.expect_empty();
}

#[tokio::test]
async fn http_and_grpc_see_the_same_keys() {
    let node = &stage().await.node;
    let (key, mut client) = (unique("doors"), client(node).await);
    let response = client
        .get_state(of(&key))
        .await
        .expect("an answer")
        .into_inner();
    assert_eq!(
        (response.data.as_ref(), response.etag.as_str()),
        (&b""[..], "")
    );
    // Over gRPC a value is bytes; where the node puts bytes into JSON, they are base64 text.
    let item = StateItem {
        key: key.clone(),
        value: vec![0, 255, 7].into(),
        ..StateItem::default()
    };
    let saved = SaveStateRequest {
        store_name: STORE.to_owned(),
        states: vec![item],
    };
    client.save_state(saved).await.expect("saved");
    let found = get(node, &key).await.expect(200);
    assert_eq!(found.body.as_ref(), [0, 255, 7]);
    let response = client
        .get_state(of(&key))
        .await
        .expect("an answer")
        .into_inner();
    assert_eq!(
        (response.data.as_ref(), Some(response.etag.as_str())),
        (&[0, 255, 7][..], found.header("etag"))
    );
    let bulk = node
        .post(&format!("/v1.0/state/{STORE}/bulk"))
        .json(&json!({"keys": [key]}))
        .send()
        .await
        .expect(200);
    assert_eq!(
        bulk.json(),
        json!([{"key": key, "data": "AP8H", "etag": response.etag}])
    );

    save(node, json!([{"key": key, "value": {"a": 1}}]))
        .await
        .expect_empty();
    assert_eq!(
        client
            .get_state(of(&key))
            .await
            .expect("an answer")
            .into_inner()
            .data,
        r#"{"a":1}"#
    );
    let (store_name, key) = (STORE.to_owned(), key.clone());
    client
        .delete_state(DeleteStateRequest {
            store_name,
            key: key.clone(),
            ..Default::default()
        })
        .await
        .expect("gone");
    get(node, &key).await.expect_empty();
}

#[tokio::test]
async fn a_write_with_an_etag_needs_the_last_one() {
    let node = &stage().await.node;
    let key = unique("etag");
    save(node, json!([{"key": key, "value": 1}]))
        .await
        .expect_empty();
    let first = etag(node, &key).await;
    save(node, json!([{"key": key, "value": 2, "etag": first}]))
        .await
        .expect_empty();
    let second = etag(node, &key).await;
    assert_ne!(first, second);

    let refused = save(node, json!([{"key": key, "value": 3, "etag": first}])).await;
    refused.expect_error(409, "ERR_STATE_SAVE", "possible etag mismatch");
    let refused = node
        .delete(&path(STORE, &key))
        .header("if-match", &first)
        .send()
        .await;
    refused.expect_error(409, "ERR_STATE_DELETE", "possible etag mismatch");
    let other = unique("etag");
    let refused = save(
        node,
        json!([{"key": other, "value": 1}, {"key": key, "value": 3, "etag": first}]),
    )
    .await;
    refused.expect_error(409, "ERR_STATE_SAVE", "possible etag mismatch");
    get(node, &other).await.expect_empty();
    assert_eq!(get(node, &key).await.expect(200).text(), "2");

    node.delete(&path(STORE, &key))
        .header("if-match", &second)
        .send()
        .await
        .expect_empty();
    let refused = save(node, json!([{"key": key, "value": 3, "etag": second}])).await;
    refused.expect_error(409, "ERR_STATE_SAVE", "possible etag mismatch");
    // A key that is deleted and written again gets an etag that it never had before.
    save(node, json!([{"key": key, "value": 1}]))
        .await
        .expect_empty();
    assert!(![first, second].contains(&etag(node, &key).await));
}

#[tokio::test]
async fn one_of_several_first_writes_wins() {
    let node = &stage().await.node;
    let key = unique("first");
    let write = |n: u32| {
        let item = json!([{"key": key, "value": n, "options": {"concurrency": "first-write", "consistency": "strong"}}]);
        node.post(&format!("/v1.0/state/{STORE}"))
            .json(&item)
            .send()
    };
    let statuses: Vec<u16> = futures_util::future::join_all((0..10).map(write))
        .await
        .iter()
        .map(|response| response.status)
        .collect();
    assert_eq!(
        statuses.iter().filter(|status| **status == 204).count(),
        1,
        "{statuses:?}"
    );
    assert_eq!(
        statuses.iter().filter(|status| **status == 409).count(),
        9,
        "{statuses:?}"
    );
    let winner = statuses
        .iter()
        .position(|status| *status == 204)
        .expect("one");
    assert_eq!(get(node, &key).await.expect(200).text(), winner.to_string());

    let options = StateOptions {
        concurrency: StateConcurrency::ConcurrencyFirstWrite.into(),
        consistency: 0,
    };
    let item = StateItem {
        key: key.clone(),
        value: "7".into(),
        options: Some(options),
        ..StateItem::default()
    };
    let saved = SaveStateRequest {
        store_name: STORE.to_owned(),
        states: vec![item],
    };
    let refused = client(node)
        .await
        .save_state(saved)
        .await
        .expect_err("it is there");
    assert_eq!(refused.code(), Code::Aborted);
    node.delete(&format!("{}?concurrency=first-write", path(STORE, &key)))
        .send()
        .await
        .expect_empty();
}

/// daprd/state/grpc/ttl.go
#[tokio::test]
async fn a_key_with_a_ttl_shows_its_expiry_and_expires() {
    let node = &stage().await.node;
    let (key, mut client) = (unique("ttl"), client(node).await);
    let item = |ttl: &str| StateItem {
        key: key.clone(),
        value: "1".into(),
        metadata: [("ttlInSeconds".to_owned(), ttl.to_owned())].into(),
        ..StateItem::default()
    };
    let saved = |ttl: &str| SaveStateRequest {
        store_name: STORE.to_owned(),
        states: vec![item(ttl)],
    };
    client.save_state(saved("3")).await.expect("saved");
    let response = client
        .get_state(of(&key))
        .await
        .expect("an answer")
        .into_inner();
    let expires: DateTime<Utc> = response.metadata["ttlExpireTime"]
        .parse()
        .expect("RFC 3339");
    let left = expires - Utc::now();
    assert!(
        left.num_milliseconds() > 0 && left.num_seconds() <= 4,
        "{left}"
    );
    let found = get(node, &key).await.expect(200);
    assert_eq!(
        found.header(TTL_EXPIRES),
        Some(response.metadata["ttlExpireTime"].as_str())
    );
    let gone = eventually(TIMEOUT, "the key is gone", async || {
        let response = client
            .get_state(of(&key))
            .await
            .expect("an answer")
            .into_inner();
        response.data.is_empty().then_some(())
    });
    time_limit::measure("the key is gone", Duration::from_secs(10), gone).await;
    get(node, &key).await.expect_empty();
    // After its expiry, the key counts as one that never existed.
    let options = json!({"concurrency": "first-write"});
    save(node, json!([{"key": key, "value": 2, "options": options}]))
        .await
        .expect_empty();

    // The query can also have the TTL, which then applies to all keys. A TTL of -1 removes one.
    let url = format!("/v1.0/state/{STORE}?metadata.ttlInSeconds=100");
    node.post(&url)
        .json(&json!([{"key": key, "value": 3}]))
        .send()
        .await
        .expect_empty();
    assert!(
        get(node, &key)
            .await
            .expect(200)
            .header(TTL_EXPIRES)
            .is_some()
    );
    client.save_state(saved("-1")).await.expect("saved");
    assert_eq!(get(node, &key).await.expect(200).header(TTL_EXPIRES), None);
    for wrong in ["soon", "1.5"] {
        let refused = client
            .save_state(saved(wrong))
            .await
            .expect_err("no number");
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused:?}");
    }
}

#[tokio::test]
async fn many_keys_are_read_and_deleted_at_once() {
    let node = &stage().await.node;
    let (prefix, mut client) = (unique("bulk"), client(node).await);
    let keys: Vec<String> = (0..30).map(|n| format!("{prefix}-{n}")).collect();
    let item = |(n, key): (usize, &String)| json!({"key": key, "value": {"n": n}});
    // The last key is not saved.
    let items: Vec<Value> = keys[..29].iter().enumerate().map(item).collect();
    save(node, json!(items)).await.expect_empty();
    let url = format!("/v1.0/state/{STORE}/bulk");
    let rows = node
        .post(&url)
        .json(&json!({"keys": keys, "parallelism": 3}))
        .send()
        .await
        .expect(200)
        .json();
    let rows = rows.as_array().expect("a list");
    assert!(
        rows.iter()
            .map(|row| row["key"].as_str())
            .eq(keys.iter().map(|key| Some(key.as_str())))
    );
    assert!(
        rows[..29]
            .iter()
            .enumerate()
            .all(|(n, row)| row["data"] == json!({"n": n}) && row["etag"].is_string())
    );
    assert_eq!(rows[29], json!({"key": keys[29]}));

    let asked = GetBulkStateRequest {
        store_name: STORE.to_owned(),
        keys: keys.clone(),
        ..Default::default()
    };
    let found = client
        .get_bulk_state(asked)
        .await
        .expect("an answer")
        .into_inner()
        .items;
    assert_eq!(found.len(), 30);
    assert_eq!(
        (found[3].data.as_ref(), found[29].data.as_ref()),
        (&br#"{"n":3}"#[..], &b""[..])
    );
    assert_eq!(Some(found[3].etag.as_str()), rows[3]["etag"].as_str());

    // One wrong etag prevents the deletion of all keys.
    let states = |etag: &str| {
        let etag = Some(Etag {
            value: etag.to_owned(),
        });
        let mut states: Vec<_> = keys
            .iter()
            .map(|key| StateItem {
                key: key.clone(),
                ..Default::default()
            })
            .collect();
        states[3].etag = etag;
        DeleteBulkStateRequest {
            store_name: STORE.to_owned(),
            states,
        }
    };
    let refused = client
        .delete_bulk_state(states("1"))
        .await
        .expect_err("another etag");
    assert_eq!(refused.code(), Code::Aborted, "{refused:?}");
    get(node, &keys[0]).await.expect(200);
    client
        .delete_bulk_state(states(&found[3].etag))
        .await
        .expect("deleted");
    get(node, &keys[0]).await.expect_empty();
    assert_eq!(
        node.post(&url)
            .json(&json!({"keys": []}))
            .send()
            .await
            .expect(200)
            .json(),
        json!([])
    );
}

#[tokio::test]
async fn a_partition_key_keeps_keys_apart() {
    let node = super::partitioned_node().await;
    let key = unique("apart");
    let item =
        |value: u32, metadata: Value| json!([{"key": key, "value": value, "metadata": metadata}]);
    save(node, item(1, json!({}))).await.expect_empty();
    save(node, item(2, json!({"partitionKey": "eu"})))
        .await
        .expect_empty();
    let there = format!("{}?metadata.partitionKey=eu", path(STORE, &key));
    assert_eq!(get(node, &key).await.expect(200).text(), "1");
    assert_eq!(node.get(&there).send().await.expect(200).text(), "2");
    let asked = GetStateRequest {
        metadata: [("partitionKey".to_owned(), "eu".to_owned())].into(),
        ..of(&key)
    };
    assert_eq!(
        client(node)
            .await
            .get_state(asked)
            .await
            .expect("an answer")
            .into_inner()
            .data,
        "2"
    );
    node.delete(&there).send().await.expect_empty();
    node.get(&there).send().await.expect_empty();
    assert_eq!(get(node, &key).await.expect(200).text(), "1");
}

#[tokio::test]
async fn what_was_saved_survives_kill_9() {
    let mut node = callboard_tests::node::Setup::default().start().await;
    let items: Vec<Value> = (0..20)
        .map(|n| json!({"key": format!("k{n}"), "value": n}))
        .collect();
    save(&node, json!(items)).await.expect_empty();
    let before = etag(&node, "k7").await;
    node.kill();
    node.restart().await;
    let found = eventually(TIMEOUT, "the store answers", async || {
        let response = get(&node, "k7").await;
        (response.status == 200).then_some(response)
    })
    .await;
    assert_eq!(
        (found.text().as_str(), found.header("etag")),
        ("7", Some(before.as_str()))
    );
    save(&node, json!([{"key": "k7", "value": 8, "etag": before}]))
        .await
        .expect_empty();
    let refused = save(&node, json!([{"key": "k7", "value": 9, "etag": before}])).await;
    refused.expect_error(409, "ERR_STATE_SAVE", "possible etag mismatch");
}
