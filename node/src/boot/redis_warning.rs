//! Warns about a Redis of this machine, as after `dapr init`, that was never imported. Its app would
//! start with an empty store, while its data is still in Redis, because the built-in store serves
//! all state Components. An import leaves an *import mark* in the cluster, which this module looks
//! for.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use callboard_api::NodeContext;
use callboard_base::tasks::TaskKind;
use callboard_cluster::import_mark;

/// How often the import marks are requested, because their partition may have no owner yet.
const MAX_ATTEMPTS: usize = 10;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Starts a task that queries the cluster once for each such store, including those that a reload
/// adds. It records the results in the node's data directory.
pub fn start(node: &Arc<NodeContext>, directory: &Path) {
    node.tasks().spawn(
        TaskKind::Work,
        "redis-warning",
        follow(node.clone(), directory.to_owned()),
    );
}

/// Warns from the recorded results alone. This is for `--check`, which contacts no cluster.
pub fn check(stores: &[String], namespace: &str, imported: &[String]) {
    for store in stores.iter().filter(|store| !imported.contains(store)) {
        warn(store, namespace, "this node has seen no import of its data");
    }
}

async fn follow(node: Arc<NodeContext>, directory: PathBuf) {
    let mut changes = node.resources.changes();
    let mut checked_stores: Vec<String> = Vec::new();
    loop {
        let stores = node.resources.current().redis_stores();
        let added: Vec<String> = stores
            .iter()
            .filter(|store| !checked_stores.contains(store))
            .cloned()
            .collect();
        checked_stores = stores;
        check_imports(&node, &added, &directory).await;

        tokio::select! {
            biased;
            () = node.tasks().stopping() => return,
            // The node has the sender, so this does not fail.
            _ = changes.changed() => {}
        }
    }
}

async fn check_imports(node: &NodeContext, stores: &[String], directory: &Path) {
    for store in stores {
        let response = tokio::select! {
            biased;
            () = node.tasks().stopping() => return,
            response = is_imported(node, store) => response,
        };

        if let Some(is_imported) = response {
            import_mark::record_settled(directory, store, is_imported);
        }
        if response == Some(false) {
            warn(
                store,
                node.blocks.actors.namespace(),
                "its data was never imported",
            );
        }
    }
}

/// Returns whether the store has an import mark, or `None` if the cluster does not respond.
async fn is_imported(node: &NodeContext, store: &str) -> Option<bool> {
    let bucket = import_mark::bucket(node.blocks.actors.namespace()).storage_key();
    let prefix = import_mark::key(store, import_mark::REDIS_PREFIX);

    for _ in 0..MAX_ATTEMPTS {
        node.blocks.actors.wait_for_owners(RETRY_DELAY).await;
        if let Ok((rows, _)) = Box::pin(
            node.blocks
                .actors
                .state_page(&bucket, Some(prefix.as_str())),
        )
        .await
        {
            return Some(rows.first().is_some_and(|row| row.key.starts_with(&prefix)));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    None
}

fn warn(store: &str, namespace: &str, fact: &str) {
    tracing::warn!(
        "the Component {store} has the type state.redis, and {fact}. Apps do not see the data in \
         Redis. Import it with `callboard import redis://HOST:PORT --store {store} --namespace \
         {namespace}`, or change the type to state.callboard if there is nothing to bring"
    );
}
