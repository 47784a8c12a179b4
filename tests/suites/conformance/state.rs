//! The general state API: keys that belong to no actor, over HTTP and over gRPC.

mod errors;
mod items;
mod memory;
mod outbox;
pub mod random;
mod stores;
mod transactions;

use callboard_tests::http::{TestResponse, encode};
use callboard_tests::node::Node;
use serde_json::Value;

/// The store that exists without any file.
pub const STORE: &str = "statestore";

pub fn path(store: &str, key: &str) -> String {
    format!("/v1.0/state/{}/{}", encode(store), encode(key))
}

pub async fn get(node: &Node, key: &str) -> TestResponse {
    node.get(&path(STORE, key)).send().await
}

pub async fn save(node: &Node, items: Value) -> TestResponse {
    node.post(&format!("/v1.0/state/{STORE}"))
        .json(&items)
        .send()
        .await
}

/// Fetches the etag of an existing key.
pub async fn etag(node: &Node, key: &str) -> String {
    get(node, key)
        .await
        .expect(200)
        .header("etag")
        .expect("an etag")
        .to_owned()
}
