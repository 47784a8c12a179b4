//! Finds out which Components that name a server on another host need no choice of the user, because
//! the built-in store or broker already has their data. The others fail their calls
//! ([`callboard_resources::remote`]), and are listed as a problem.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use callboard_actors::Error;
use callboard_api::NodeContext;
use callboard_base::clock;
use callboard_base::problems::kinds::COMPONENT_UNCHOSEN;
use callboard_base::tasks::TaskKind;
use callboard_cluster::import_mark;
use callboard_config::Config;
use callboard_machine::partition::ActorOp;
use callboard_resources::StateComponent;
use callboard_resources::remote::RemoteComponent;
use callboard_types::ActorKey;
use callboard_types::bucket::StateBucket;

/// How long the start waits for the first check, so that no call fails for lack of it.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the cluster is asked again, since an import may bring the data.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The source in the import mark of a Component whose data was written through the built-in store.
const BUILT_IN_SOURCE: &str = "the built-in store";

/// Checks the Components once, and then follows them in a task. `directory` is the node's data
/// directory, which remembers the results.
pub async fn start(node: &Arc<NodeContext>, directory: &Path) {
    for name in import_mark::settled_components(directory) {
        node.resources.settle(&name);
    }
    if !node.resources.unchosen().is_empty() {
        let first_check = async {
            node.blocks
                .actors
                .wait_for_owners(FIRST_CHECK_TIMEOUT)
                .await;
            check(node, directory).await;
        };
        let _elapsed = tokio::time::timeout(FIRST_CHECK_TIMEOUT, Box::pin(first_check)).await;
    }

    let following = Box::pin(follow(node.clone(), directory.to_owned()));
    let following = node
        .tasks()
        .stop_token()
        .run_until_cancelled_owned(following);
    node.tasks()
        .spawn(TaskKind::Work, "remote-components", async {
            following.await;
        });
}

async fn follow(node: Arc<NodeContext>, directory: PathBuf) {
    let mut changes = node.resources.changes();
    let mut logged = Vec::new();
    loop {
        check(&node, &directory).await;
        let unchosen = node.resources.unchosen();
        for component in unchosen.iter().filter(|new| !logged.contains(*new)) {
            tracing::warn!("{component}");
        }
        let problems = unchosen.iter().map(RemoteComponent::problem);
        node.tasks().problems().set(COMPONENT_UNCHOSEN, problems);
        logged = unchosen;

        tokio::select! {
            biased;
            // The node has the sender, so this does not fail.
            _ = changes.changed() => {}
            () = tokio::time::sleep(CHECK_INTERVAL), if !logged.is_empty() => {}
        }
    }
}

async fn check(node: &NodeContext, directory: &Path) {
    for component in node.resources.unchosen() {
        if let Ok(true) = Box::pin(is_settled(node, &component)).await {
            node.resources.settle(&component.name);
            import_mark::record_settled(directory, &component.name, true);
        }
    }
}

/// Whether the Component was imported, or this app has data in it. In the second case it gets a
/// mark, so that it stays usable if its last value is deleted, also for other apps with that server.
async fn is_settled(node: &NodeContext, component: &RemoteComponent) -> Result<bool, Error> {
    let actors = &node.blocks.actors;
    let resources = node.resources.current();
    let mut locks = resources.locks.iter();
    let lock_store = locks.find(|store| store.name == component.name);
    let store = resources.store(&component.name).or(lock_store);
    let server = store.and_then(|store| store.server.as_ref());
    let built_in_marks = import_mark::key(&component.name, BUILT_IN_SOURCE);
    let own_mark = format!("{built_in_marks} {}", serde_json::json!(server));

    let marks = import_mark::bucket(actors.namespace()).storage_key();
    let prefix = import_mark::key(&component.name, "");
    let (rows, _) = actors.state_page(&marks, Some(prefix.as_str())).await?;
    let mut keys = rows.iter().map(|row| &row.key);
    let is_import = |key: &str| key.starts_with(&prefix) && !key.starts_with(&built_in_marks);
    if keys.any(|key| is_import(key) || *key == own_mark) {
        return Ok(true);
    }

    if let Some(broker) = resources.pubsub(&component.name) {
        let pubsub = &node.blocks.pubsub;
        return pubsub.has_groups(actors.namespace(), broker).await;
    }
    let Some(store) = store else {
        return Ok(false);
    };
    let has_data =
        has_values(node, store).await? || (component.is_actor_store && has_actors(node).await?);
    if has_data {
        let mark = ActorOp::Upsert {
            key: own_mark,
            value: "true".into(),
            expires_at: None,
        };
        // Reads must also work while the disks are full, and at enrolled gateways.
        let _ = actors.write(&marks, vec![mark], clock::wall()).await;
    }
    Ok(has_data)
}

/// Whether the store has a value with this app's prefix.
async fn has_values(node: &NodeContext, store: &StateComponent) -> Result<bool, Error> {
    let start = StateBucket {
        namespace: node.blocks.actors.namespace().to_owned(),
        store: store.name.clone(),
        prefix: store.prefix.clone(),
        partition_key: String::new(),
    };
    has_rows(node, start.storage_key()).await
}

/// Whether an actor has state whose type this app was the first to host.
async fn has_actors(node: &NodeContext) -> Result<bool, Error> {
    let Config {
        namespace, app_id, ..
    } = &*node.config;
    let state = node.cluster.joined.meta.state();
    for ((of_type, actor_type), first_host) in &state.types {
        if **of_type == **namespace
            && first_host == app_id
            && has_rows(node, ActorKey::new(&**namespace, &**actor_type, "")).await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether there is state under a key that differs from `start` only by a longer id.
async fn has_rows(node: &NodeContext, start: ActorKey) -> Result<bool, Error> {
    let position = (start.clone(), String::new());
    let page = node.blocks.actors.scan_state(Some(position), 1).await?;
    Ok(page.rows.first().is_some_and(|row| {
        let actor = &row.actor;
        (&actor.namespace, &actor.actor_type) == (&start.namespace, &start.actor_type)
            && actor.actor_id.starts_with(&*start.actor_id)
    }))
}
