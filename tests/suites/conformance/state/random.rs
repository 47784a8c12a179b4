//! Random keys and values come back unchanged.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use callboard_tests::grpc::common::StateItem;
use callboard_tests::grpc::runtime::{GetStateRequest, SaveStateRequest};
use callboard_tests::grpc::{Client, client};
use callboard_tests::node::Setup;
use futures_util::StreamExt;
use futures_util::stream;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::{STORE, get, path, save};
use crate::stage::{stage, unique};

/// The number of rounds, each with its own key and value.
const ROUNDS: usize = 300;
const AT_A_TIME: usize = 16;
/// Names of stores.
const NAMES: usize = 100;
const ODD: &[char] = &[
    'a',
    'Z',
    '0',
    ' ',
    '/',
    '%',
    '?',
    '#',
    '&',
    '=',
    '+',
    ':',
    ';',
    ',',
    '.',
    '-',
    '_',
    '~',
    '!',
    '*',
    '\'',
    '"',
    '(',
    '[',
    '{',
    '<',
    '\\',
    '^',
    '`',
    '|',
    '@',
    '$',
    'é',
    'ß',
    '漢',
    '\u{1F408}',
    '\u{1}',
    '\n',
];

/// A random text without `||`, which separates the parts of a key.
pub fn text(rng: &mut StdRng, longest: usize) -> String {
    let length = rng.random_range(1..=longest);
    let text: String = (0..length)
        .map(|_| *ODD.choose(rng).expect("some"))
        .collect();
    text.replace("||", "|-")
}

/// daprd/state/http/fuzz.go, daprd/state/grpc/fuzz.go
#[tokio::test]
async fn random_keys_and_values_are_read_back_over_http_and_grpc() {
    let client = client(&stage().await.node).await;
    let (mut rng, prefix) = (StdRng::seed_from_u64(11), unique("random"));
    let rounds: Vec<_> = (0..ROUNDS)
        .map(|round| {
            let key = format!("{prefix}{round}{}", text(&mut rng, 20));
            let bytes: Vec<u8> = (0..rng.random_range(0..200))
                .map(|_| rng.random())
                .collect();
            // Bytes that are saved over HTTP are base64 text, and stay so.
            let json = if round % 2 == 0 {
                text(&mut rng, 100)
            } else {
                STANDARD.encode(&bytes)
            };
            comes_back(client.clone(), key, json, bytes)
        })
        .collect();
    stream::iter(rounds)
        .buffer_unordered(AT_A_TIME)
        .collect::<()>()
        .await;
}

async fn comes_back(mut client: Client, key: String, json: String, bytes: Vec<u8>) {
    let node = &stage().await.node;
    let of = GetStateRequest {
        store_name: STORE.to_owned(),
        key: key.clone(),
        ..GetStateRequest::default()
    };
    get(node, &key).await.expect_empty();

    save(node, json!([{"key": key, "value": json}]))
        .await
        .expect_empty();
    assert_eq!(get(node, &key).await.expect(200).json(), json, "{key:?}");
    let response = client
        .get_state(of.clone())
        .await
        .expect("an answer")
        .into_inner();
    assert_eq!(
        serde_json::from_slice::<String>(&response.data).expect("a text"),
        json,
        "{key:?}"
    );

    let item = StateItem {
        key: key.clone(),
        value: bytes.clone().into(),
        ..StateItem::default()
    };
    client
        .save_state(SaveStateRequest {
            store_name: STORE.to_owned(),
            states: vec![item],
        })
        .await
        .expect("saved");
    assert_eq!(
        client
            .get_state(of)
            .await
            .expect("an answer")
            .into_inner()
            .data,
        bytes,
        "{key:?}"
    );
    assert_eq!(get(node, &key).await.expect(200).body, bytes, "{key:?}");
}

/// daprd/state/http/compname.go, daprd/state/grpc/compname.go
#[tokio::test]
async fn odd_names_of_stores_work_over_http_and_grpc() {
    let mut rng = StdRng::seed_from_u64(12);
    let names: Vec<String> = (0..NAMES)
        .map(|n| format!("{n}{}", text(&mut rng, 20)))
        .collect();
    let document = |name: &String| {
        let name = Value::from(name.as_str());
        format!(
            "kind: Component\nmetadata: {{name: {name}}}\nspec: {{type: state.in-memory, version: v1}}\n"
        )
    };
    let documents: Vec<String> = names.iter().map(document).collect();
    let node = Setup::default()
        .resource("stores.yaml", &documents.join("---\n"))
        .start()
        .await;
    let mut client = client(&node).await;
    for (n, name) in names.iter().enumerate() {
        let url = path(name, "k");
        let directory = url.strip_suffix("/k").expect("a key");
        node.post(directory)
            .json(&json!([{"key": "k", "value": n}]))
            .send()
            .await
            .expect_empty();
        assert_eq!(
            node.get(&url).send().await.expect(200).text(),
            n.to_string(),
            "{name:?}"
        );
        let asked = GetStateRequest {
            store_name: name.clone(),
            key: "k".to_owned(),
            ..GetStateRequest::default()
        };
        assert_eq!(
            client
                .get_state(asked)
                .await
                .expect("an answer")
                .into_inner()
                .data,
            n.to_string(),
            "{name:?}"
        );
    }
}
