//! Large requests leave nothing behind in memory.

use bytes::Bytes;
use callboard_tests::node::Setup;
use callboard_tests::process::resident_memory;
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::StreamExt;
use futures_util::stream;
use serde_json::{Value, json};

use super::STORE;

/// The number of requests of each kind.
const ROUNDS: usize = 100;
const AT_A_TIME: usize = 8;
const KEYS: usize = 10;
const VALUE: usize = 100 << 10;
/// The most memory that may stay in use, by the conformance list.
const LEFT: u64 = 50 << 20;

/// daprd/state/http/memory/save.go, getbulk.go, transaction.go
#[tokio::test]
async fn hundreds_of_requests_of_a_mebibyte_leave_less_than_50_in_memory() {
    let node = Setup::default().start().await;
    let keys: Vec<String> = (0..KEYS).map(|n| format!("k{n}")).collect();
    let value = "v".repeat(VALUE);
    let item = |key: &String| json!({"key": key, "value": value});
    let operation = |key: &String| json!({"operation": "upsert", "request": item(key)});
    let body = |body: Value| Bytes::from(body.to_string());
    let saved = body(Value::from_iter(keys.iter().map(item)));
    let mut before = None;
    for (path, body, status) in [
        // After the first of these, the memory that the node keeps is allocated: buffers of the
        // store, threads and their stacks.
        ("", saved.clone(), 204),
        ("", saved, 204),
        ("/bulk", body(json!({"keys": keys})), 200),
        (
            "/transaction",
            body(json!({"operations": Value::from_iter(keys.iter().map(operation))})),
            204,
        ),
    ] {
        let send = async |_| {
            let url = format!("/v1.0/state/{STORE}{path}");
            node.post(&url)
                .body(body.clone())
                .send()
                .await
                .expect(status);
        };
        stream::iter(0..ROUNDS)
            .map(send)
            .buffer_unordered(AT_A_TIME)
            .collect::<()>()
            .await;
        let before = *before.get_or_insert_with(|| resident_memory(node.id()));
        eventually(TIMEOUT, "memory is given back", async || {
            let grown = resident_memory(node.id()).saturating_sub(before);
            println!("{path}: grown by {} MiB", grown >> 20);
            (grown < LEFT).then_some(())
        })
        .await;
    }
}
