//! The general state API: keys that belong to no actor, over HTTP and over gRPC.

mod errors;
mod items;
mod memory;
mod outbox;
pub mod random;
mod stores;
mod transactions;

use callboard_tests::http::{TestResponse, encode};
use callboard_tests::node::{Node, Setup};
use serde_json::Value;
use tokio::sync::OnceCell;

/// The store that exists without any file.
pub const STORE: &str = "statestore";

/// Returns a shared node whose [`STORE`] has the type that keeps partition keys apart.
pub async fn partitioned_node() -> &'static Node {
    static NODE: OnceCell<Node> = OnceCell::const_new();
    NODE.get_or_init(|| Setup::default().with_partition_keys().ready())
        .await
}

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
