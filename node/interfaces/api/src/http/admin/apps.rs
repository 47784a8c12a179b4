//! The handlers of the cluster API that describe apps to operators: the Components and
//! subscriptions that their instances have loaded, and the values in their state stores.
//!
//! Only the node beside an instance knows what it has loaded, so all nodes are asked. A *line* is
//! one entry of a list in the response, and `silent` names the nodes that have not responded.

use std::collections::{BTreeMap, BTreeSet};

use callboard_actors::admin::errors::read_failed;
use callboard_actors::admin::namespaces::choose_namespace;
use callboard_actors::admin::pages::{bounds, decode_position, encode_position};
use callboard_actors::admin::stored::state_line;
use callboard_actors::filtered_scan::{FilteredRows, StoreValueRows, walk};
use callboard_admin::apps::{
    AppComponentLine, AppDetails, AppRoster, AppRosterLine, AppSubscriptionLine, StoreValueLine,
    StoreValuePage,
};
use callboard_admin::requests::{GetApp, ListApps, ListStoreValues};
use callboard_http::error::{ApiCode, ApiError};
use callboard_raft::StateRow;
use callboard_types::bucket::{LAYOUT_STORE_PREFIX, RESERVED_STORE_PREFIX, StateBucket};

use crate::app_inventory::{AppInventory, AppInventoryQuery, AppNameQuery};
use crate::context::NodeContext;
use crate::operator_queries::gather;

pub async fn list(node: &NodeContext, _: ListApps) -> Result<AppRoster, ApiError> {
    let queries = &node.cluster.queries;
    let gathered = gather(node, &AppNameQuery, |_| true).await;

    let mut apps = BTreeMap::<[String; 2], Vec<String>>::new();
    for (id, names) in gathered.responses {
        // The node of a shared store runs in an app's process, but is not an instance of that app.
        if let Some(names) = names
            && queries.process_node(id) == id
        {
            apps.entry(names).or_default().push(queries.name(id));
        }
    }

    Ok(AppRoster {
        apps: apps
            .into_iter()
            .map(|([id, namespace], nodes)| AppRosterLine {
                id,
                namespace,
                nodes,
            })
            .collect(),
        silent: gathered
            .unresponsive
            .iter()
            .map(|id| queries.name(*id))
            .collect(),
    })
}

pub async fn details(node: &NodeContext, request: GetApp) -> Result<AppDetails, ApiError> {
    let queries = &node.cluster.queries;
    let query = AppInventoryQuery(request.id.clone());
    let gathered = gather(node, &query, |gateway| gateway.app_id == request.id).await;

    // A shared store is not an instance of the app in whose process it runs.
    let responses = gathered
        .responses
        .into_iter()
        .filter(|(id, _)| queries.process_node(*id) == *id);
    let mut instances: Vec<(String, AppInventory)> = responses
        .filter_map(|(id, response)| response.map(|inventory| (queries.name(id), inventory)))
        .collect();

    let namespaces: BTreeSet<String> = instances
        .iter()
        .map(|(_, instance)| instance.namespace.clone())
        .collect();
    let default_namespace = namespaces
        .get(node.blocks.actors.namespace())
        .or(namespaces.first());
    let namespace = request
        .namespace
        .as_ref()
        .or(default_namespace)
        .cloned()
        .unwrap_or_default();
    instances.retain(|(_, instance)| instance.namespace == namespace);
    if instances.is_empty() {
        return Err(ApiError::new(
            ApiCode::NotFound,
            format!("no node of the app {} answers", request.id),
        ));
    }

    instances.sort_by(|(name, _), (other_name, _)| name.cmp(other_name));
    let components =
        nodes_by_line(&instances, |instance| instance.components.as_slice()).into_iter();
    let mut components: Vec<_> = components
        .map(|(line, nodes)| AppComponentLine { nodes, ..line })
        .collect();
    // Ignored Components come first.
    components.sort_by_key(|line| line.ignored.is_none());
    let subscriptions =
        nodes_by_line(&instances, |instance| instance.subscriptions.as_slice()).into_iter();

    Ok(AppDetails {
        namespace,
        namespaces: namespaces.into_iter().collect(),
        nodes: instances.into_iter().map(|(name, _)| name).collect(),
        components,
        subscriptions: subscriptions
            .map(|(line, nodes)| AppSubscriptionLine { nodes, ..line })
            .collect(),
        silent: gathered
            .unresponsive
            .iter()
            .map(|id| queries.name(*id))
            .collect(),
    })
}

/// Maps each line to the nodes whose inventory has it. Instances may differ, as during a rollout.
fn nodes_by_line<L: Ord + Clone>(
    instances: &[(String, AppInventory)],
    lines: fn(&AppInventory) -> &[L],
) -> BTreeMap<L, Vec<String>> {
    let mut nodes = BTreeMap::<L, Vec<String>>::new();
    for (name, inventory) in instances {
        for line in lines(inventory).iter().cloned().collect::<BTreeSet<L>>() {
            nodes.entry(line).or_default().push(name.clone());
        }
    }
    nodes
}

pub async fn values(
    node: &NodeContext,
    request: ListStoreValues,
) -> Result<StoreValuePage, ApiError> {
    let ListStoreValues {
        namespace,
        store,
        prefix,
        limit,
        after,
    } = request;
    // The node's own stores have tokens and keys, which a reader must not see. The marks of
    // layouts are not secret, and imports compare them.
    if store.starts_with(RESERVED_STORE_PREFIX) && !store.starts_with(LAYOUT_STORE_PREFIX) {
        return Err(ApiError::bad_request(
            "store is not the name of a Component",
        ));
    }

    let namespace = choose_namespace(&node.blocks.actors, namespace.as_deref(), BTreeSet::new())?;
    let prefix = prefix.unwrap_or_default();
    let filter = StoreValueRows(StateBucket {
        namespace,
        store,
        prefix,
        partition_key: String::new(),
    });

    let after = decode_position(after.as_deref())?;
    let position = |row: &StateRow| (row.actor.clone(), row.key.clone());
    let read = |after, limit| node.blocks.actors.scan_state(Some(after), limit);
    let FilteredRows { rows, more } = walk(&filter, after, bounds(limit.0), position, read)
        .await
        .map_err(read_failed)?;

    let values = rows.iter().map(|row| StoreValueLine {
        line: state_line(row),
        partition_key: StateBucket::from_storage_key(&row.actor)
            .map(|bucket| bucket.partition_key)
            .unwrap_or_default(),
    });
    Ok(StoreValuePage {
        values: values.collect(),
        next: more.as_ref().map(encode_position),
    })
}
