//! What this node writes into the meta group: its row in the list of nodes, and the settings of a
//! cluster that it bootstraps.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use callboard_base::clock;
use callboard_cluster_core::placement::ring::RING_VERSION;
use callboard_config::{Config, DataDir, NodeRole};
use callboard_machine::meta::{ClusterSettings, MetaState, NodeRecord, OperatorSecret, StoredRole};
use callboard_network::meta::MetaClient;
use callboard_network::mtls::token;
use callboard_network::protocol::latest_protocol;
use callboard_raft::Groups;
use callboard_types::{HASH_VERSION, NodeId};
use tokio::time::error::Elapsed;

/// An owner's lease at a host ends when the host has had no response from the owner for this long
/// (milliseconds).
pub const HOST_LEASE_MS: u64 = 600;
/// How far a node's wall clock may be from the others' (milliseconds).
pub const MAX_CLOCK_OFFSET_MS: u64 = 1_000;
/// How long to wait for a committed row to arrive before its node registers again.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Builds this node's row. Its `node_start` rises at every start, even if the wall clock was set
/// back. A role that the cluster has given to the node stays.
pub fn node_record(config: &Config, groups: &Groups, node: NodeId, address: String) -> NodeRecord {
    let state = groups.meta().state();
    let existing = state.nodes.get(&node);
    let role = match (config.role, existing) {
        (Some(NodeRole::Storage), _) => StoredRole::Storage,
        (Some(NodeRole::Gateway), _) => StoredRole::Gateway,
        (None, existing) => existing.map_or(StoredRole::Gateway, |existing| existing.role),
    };

    NodeRecord {
        name: config.node_name.clone(),
        role,
        zone: config.zone.clone(),
        node_start: u64::try_from(clock::wall().as_micros())
            .unwrap_or(0)
            .max(existing.map_or(0, |node| node.node_start) + 1),
        address,
        leaving: false,
        weight: config.weight,
        protocol: latest_protocol(),
        wants_name_owners: config.wants_name_owners,
        is_storage_by_choice: config.role == Some(NodeRole::Storage),
        // The receiver reads it from the certificate.
        gateway: None,
        operator_secret: (config.wants_operator_token() || state.keys.is_some()).then(|| {
            state.operator_secret.unwrap_or_else(|| OperatorSecret {
                version: 0,
                secret: token::generate(),
            })
        }),
    }
}

/// Waits until this node's copy of the meta state has the row of this start of `node`. It then has
/// all earlier commands, too.
///
/// # Errors
///
/// The copy is far behind, or the placement planner has removed the row at once, by an earlier
/// decision.
pub async fn wait_for_row(meta: &MetaClient, node: NodeId, node_start: u64) -> Result<(), Elapsed> {
    let has_row = |state: &Arc<MetaState>| {
        state
            .nodes
            .get(&node)
            .is_some_and(|existing| existing.node_start >= node_start)
    };
    tokio::time::timeout(APPLY_TIMEOUT, meta.watch().wait_for(has_row))
        .await
        .map(drop)
}

/// Generates the operator secret that replaces the one of `version`.
pub fn secret_after(version: u64) -> OperatorSecret {
    let now = u64::try_from(clock::wall().as_micros()).unwrap_or(0);
    OperatorSecret {
        version: now.max(version.saturating_add(1)),
        secret: token::generate(),
    }
}

/// Refuses data of a different cluster. Flags do not change what was fixed when the cluster was
/// made.
pub fn check_settings(state: &MetaState, config: &Config) -> anyhow::Result<()> {
    let settings = state
        .settings
        .as_ref()
        .context("the cluster's settings are missing from the data directory")?;
    anyhow::ensure!(
        settings.name == config.cluster,
        "the data directory belongs to cluster {:?}; give --cluster {} or another --data-dir",
        settings.name,
        settings.name
    );
    anyhow::ensure!(
        state.protocol <= latest_protocol(),
        "the cluster uses protocol {}, and this program speaks only up to {}: use a later \
         version. See `callboard help upgrades`",
        state.protocol,
        latest_protocol()
    );

    if settings.partitions != config.bootstrap.partitions {
        let has = settings.partitions;
        let asked = config.bootstrap.partitions;
        tracing::info!(
            has,
            asked,
            "the cluster was made with another number; --partitions has no effect. See \
             `callboard partitions split`"
        );
    }
    if settings.auto_split && !config.bootstrap.auto_split {
        tracing::warn!(
            "the cluster was made to split its partitions by itself; --auto-split=false has no \
             effect"
        );
    } else if !settings.auto_split && config.bootstrap.auto_split {
        tracing::info!(
            "the cluster was made with --auto-split=false, so only `callboard partitions split` \
             adds partitions"
        );
    }
    Ok(())
}

/// Returns the settings of a cluster that this node bootstraps.
pub fn cluster_settings(config: &Config) -> ClusterSettings {
    ClusterSettings {
        name: config.cluster.clone(),
        partitions: config.bootstrap.partitions,
        target_partitions: 0,
        auto_split: config.bootstrap.auto_split,
        replicas: config.bootstrap.replicas,
        hash_version: HASH_VERSION,
        ring_version: RING_VERSION,
        host_lease_ms: HOST_LEASE_MS,
        max_clock_offset_ms: MAX_CLOCK_OFFSET_MS,
        ephemeral: config.data == DataDir::Ephemeral,
    }
}

/// Whether `node` has a successor: a live node that started later with the same role, name and
/// address.
///
/// The successor began with an empty data directory, because the data was lost or corrupt. So
/// `node` does not come back, and no group waits for it, even if gossip has not noticed its end
/// yet.
///
/// A node that shares a group with `node` is not a successor. Both have their data: they were
/// restarted in a different order, and one got the port or address that the other had before.
pub fn is_replaced(state: &MetaState, node: NodeId, is_live: impl Fn(NodeId) -> bool) -> bool {
    let Some(record) = state
        .nodes
        .get(&node)
        .filter(|record| !record.address.is_empty())
    else {
        return false;
    };

    // No group waits for a gateway. This also saves a search through all nodes for each of a
    // thousand gateways.
    if record.role == StoredRole::Gateway && is_live(node) {
        return false;
    }

    let is_successor = |other: &NodeRecord| {
        (&other.name, &other.address, other.role) == (&record.name, &record.address, record.role)
            && other.node_start > record.node_start
            // An enrolled gateway chooses its name and address, so it replaces only its own app.
            && other.gateway.as_ref().is_none_or(|successor| {
                record.gateway.as_ref().is_some_and(|gateway| successor.is_app(&gateway.namespace, &gateway.app_id))
            })
    };
    let shares_group = |other: NodeId| {
        state
            .placement_rows()
            .any(|(_, row)| row.replica_on(node).is_some() && row.replica_on(other).is_some())
    };
    let replaces = |(other, candidate): (&NodeId, &NodeRecord)| {
        is_successor(candidate) && is_live(*other) && !shares_group(*other)
    };
    state.nodes.iter().any(replaces)
}
