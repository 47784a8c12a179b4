//! Registers this node in the service registry: its app as a service, its own port, and the cluster
//! as an engine (the management API's term for a registry). So clients of the registry can find
//! Dapr apps and the registry's other nodes. An app's *contract* is the document that describes its
//! methods.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use anyhow::Context;
use callboard_api::NodeContext;
use callboard_app::AppView;
use callboard_base::sockets::BoundTcp;
use callboard_base::tasks::TaskKind;
use callboard_cluster::address::AdvertisedAddress;
use callboard_cluster_core::view::{ClusterView, NodePresence, NodeReport};
use callboard_config::{AppConfig, PortPurpose, RegistryConfig};
use callboard_invoke::ServiceInvoker;
use callboard_machine::meta::MetaState;
use callboard_os::listeners::BoundPorts;
use callboard_registry_core::cluster::{EngineCluster, EngineNode};
use callboard_registry_core::contract::DocumentLocations;
use callboard_registry_core::v4::center::{RegistryNode, registry_tenant, self_registration};
use callboard_registry_core::v4::sidecar::{RegisteredStatus, SidecarApp, SidecarContract};
use callboard_registry_core::{RegistrySettings, Tenant};
use callboard_registry_server::DescribedApp;
use callboard_registry_server::presence::{OwnInstance, OwnInstanceKind};
use callboard_types::{GroupId, NodeId, PartitionId};

/// Registers this node's endpoints for as long as it runs. `app_endpoint` has the listeners at
/// which clients reach its app.
///
/// # Errors
///
/// The app's contract cannot be read.
pub fn start(
    node: &Arc<NodeContext>,
    app_endpoint: &[BoundTcp],
    invoker: &ServiceInvoker,
) -> anyhow::Result<()> {
    if node.blocks.registry.names().is_enabled()
        && !node.config.registry.scope.is_within(&node.config.namespace)
    {
        tracing::warn!(
            "the cluster has --name-owners, so the namespace replaces the domain of \
             --registry-scope"
        );
    }

    let registry_addresses = node.config.listen_addresses(PortPurpose::Registry);
    let registry_host = url_host(
        node,
        if registry_addresses.is_empty() {
            &node.config.http.listen
        } else {
            &registry_addresses
        },
    );

    let addresses: Vec<_> = app_endpoint
        .iter()
        .filter_map(|listener| listener.local_addr().ok())
        .collect();
    let app_url = addresses.first().map(|first| {
        let host = self::url_host(
            node,
            &addresses.iter().map(SocketAddr::ip).collect::<Vec<_>>(),
        );
        format!("rest://{host}:{}", first.port())
    });

    if let Some(channel) = &node.config.app {
        connect_app(node, channel, app_url, invoker)?;
    }

    if let Some(port) = node.ports.registry {
        let query = if node.config.registry.tls.is_some() {
            "?sslEnabled=true"
        } else {
            ""
        };
        register_port(node, format!("rest://{registry_host}:{port}/{query}"));
    }

    node.tasks().spawn(
        TaskKind::Service,
        "registry-engine",
        follow_cluster(node.clone(), registry_host),
    );
    Ok(())
}

/// Reads the app's contract, describes the app to the registry, and registers it as an instance.
fn connect_app(
    node: &Arc<NodeContext>,
    channel: &AppConfig,
    app_url: Option<String>,
    invoker: &ServiceInvoker,
) -> anyhow::Result<()> {
    let contract = node
        .config
        .registry
        .contract
        .as_deref()
        .map(callboard_resources::read_text)
        .transpose();
    let contract = contract.context("read the contract of the app (--app-contract)")?;
    if app_url.is_none() {
        tracing::info!(
            "programs that find this app in the service registry cannot call it: \
             --registry-app-port opens a port for them, which asks for no token"
        );
    }

    let scope = node.config.registry.scope.clone();
    node.blocks.registry.connect_app(DescribedApp {
        service: [
            scope.domain,
            scope.project,
            scope.environment,
            scope.application,
            node.config.app_id.clone(),
        ],
        configured_contract: contract.clone().map(Into::into),
        locations: document_locations(channel, &node.config.registry)
            .context("--app-channel-address is no host")?,
        call: invoker.own_app_call(),
    });
    register_app(node, app_url, contract);
    Ok(())
}

/// Returns where the app publishes the description of its methods. Only its management port is
/// called by URL, and without TLS.
fn document_locations(app: &AppConfig, registry: &RegistryConfig) -> Option<DocumentLocations> {
    let url = match app.address.parse() {
        Ok(ip) => format!("http://{}", SocketAddr::new(ip, app.port)),
        Err(_) => format!("http://{}:{}", app.address, app.port),
    };
    DocumentLocations::from_url(&url, &registry.app_metadata)
}

/// Returns the host of a URL by which clients reach a port that listens on these addresses.
fn url_host(node: &NodeContext, addresses: &[IpAddr]) -> String {
    match AdvertisedAddress::host_for(&node.config, addresses) {
        IpAddr::V4(host) => host.to_string(),
        IpAddr::V6(host) => format!("[{host}]"),
    }
}

fn register_app(node: &Arc<NodeContext>, endpoint: Option<String>, contract: Option<String>) {
    let config = &node.config;
    let scope = node.config.registry.scope.clone();
    let app = SidecarApp {
        tenant: Tenant {
            domain: scope.domain,
            project: scope.project,
        },
        environment: scope.environment,
        application: scope.application,
        name: config.app_id.clone(),
        instance_id: node.cluster.joined.node().to_string(),
        host_name: config.node_name.clone(),
        endpoint,
        properties: config.registry.app_metadata.clone(),
    };

    let tenant = app.tenant.clone();
    let instance_id = app.instance_id.clone();
    let contract = contract.map(|text| SidecarContract::new(&app.name, text));
    let registered = app.clone();
    let registration = move |status, now| registered.registration(status, now);
    let status = move |view: &AppView| app.status(view.healthy);
    let instance = OwnInstance {
        tenant,
        instance_id,
        registration,
        contract,
        kind: OwnInstanceKind::App,
    };

    let task = node
        .blocks
        .registry
        .clone()
        .keep_registered(instance, node.app().watch(), status);
    node.tasks().spawn(TaskKind::Service, "registry-app", task);
}

fn register_port(node: &Arc<NodeContext>, endpoint: String) {
    let registry_node = RegistryNode {
        instance_id: node.cluster.joined.node().to_string(),
        host_name: node.config.node_name.clone(),
        endpoints: vec![endpoint],
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let instance_id = registry_node.instance_id.clone();
    let registration = move |_status, now| self_registration(&registry_node, now);
    let kind = if node.config.is_sidecar() || node.config.enrolled_role().is_some() {
        OwnInstanceKind::SidecarPort
    } else {
        OwnInstanceKind::RegistryPort
    };
    let instance = OwnInstance {
        tenant: registry_tenant(),
        instance_id,
        registration,
        contract: None,
        kind,
    };

    let task =
        node.blocks
            .registry
            .clone()
            .keep_registered(instance, node.phase.subscribe(), |_| RegisteredStatus::Up);
    node.tasks().spawn(TaskKind::Service, "registry-port", task);
}

/// Keeps the registry's description of the cluster up to date.
async fn follow_cluster(node: Arc<NodeContext>, host: String) {
    let mut view = node.cluster.gossip.view();
    let mut meta = node.cluster.joined.meta.watch();
    let groups = node.cluster.joined.groups();
    let registry = GroupId::Partition(PartitionId::REGISTRY);
    let mut group_changes = groups.changes();
    let [registry_url, kie_url] = urls(&host, &node.ports, node.config.registry.tls.is_some());

    loop {
        group_changes.mark_unchanged();
        // Shortly after a start, the placement table may be older than the registry's Raft group,
        // so the local replica must also know a leader.
        let has_leader = groups
            .status(registry)
            .is_none_or(|status| status.leader.is_some());
        let cluster = {
            let view = view.borrow_and_update();
            EngineCluster {
                name: node.config.cluster.clone(),
                registry_url: registry_url.clone(),
                kie_url: kie_url.clone(),
                nodes: view.nodes().map(engine_node).collect(),
                writable: has_leader
                    && has_majority(&meta.borrow_and_update(), &view, node.cluster.joined.node()),
            }
        };
        node.blocks
            .registry
            .change_settings(|settings: &mut RegistrySettings| settings.cluster = cluster);

        let is_closed = tokio::select! {
            biased;
            () = node.tasks().stopping() => return,
            changed = view.changed() => changed.is_err(),
            changed = meta.changed() => changed.is_err(),
            changed = group_changes.changed() => changed.is_err(),
        };
        if is_closed {
            return node.tasks().stopping().await;
        }
    }
}

/// Returns the URLs of the registry and of its configuration API. Only the registry's own ports
/// speak TLS.
fn urls(host: &str, ports: &BoundPorts, has_certificate: bool) -> [String; 2] {
    let scheme = if has_certificate && ports.registry.is_some() {
        "https"
    } else {
        "http"
    };
    let registry = ports.registry.unwrap_or(ports.http);

    // Without a port, the registry has only a Unix socket.
    let url = |port: u16| {
        if port == 0 {
            String::new()
        } else {
            format!("{scheme}://{host}:{port}")
        }
    };
    [url(registry), url(ports.configuration.unwrap_or(registry))]
}

/// Whether this node sees that a majority of the voters in the registry's group is up.
fn has_majority(meta: &MetaState, view: &ClusterView, me: NodeId) -> bool {
    let row = meta.partitions.get(&PartitionId::REGISTRY);
    let voters: Vec<_> = row
        .into_iter()
        .flat_map(|row| &row.replicas)
        .filter(|replica| !replica.learner)
        .collect();
    let up = voters
        .iter()
        .filter(|replica| replica.node == me || view.is_up(replica.node))
        .count();
    up * 2 > voters.len()
}

fn engine_node(report: &Arc<NodeReport>) -> EngineNode {
    let host = report
        .peer
        .rsplit_once(':')
        .map_or(&*report.peer, |(host, _)| host);
    EngineNode {
        name: report.name.to_string(),
        host: host.to_owned(),
        zone: report.zone.to_string(),
        alive: report.presence != NodePresence::Down,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_ports_of_the_registry_have_urls_with_tls() {
        let http = BoundPorts {
            http: 3500,
            ..BoundPorts::default()
        };
        assert_eq!(urls("a", &http, true), ["http://a:3500", "http://a:3500"]);
        let own = BoundPorts {
            registry: Some(30100),
            configuration: Some(30110),
            ..http
        };
        assert_eq!(
            urls("a", &own, true),
            ["https://a:30100", "https://a:30110"]
        );
        assert_eq!(
            urls(
                "a",
                &BoundPorts {
                    configuration: None,
                    ..own
                },
                false
            ),
            ["http://a:30100", "http://a:30100"]
        );
        assert_eq!(urls("a", &BoundPorts::default(), true), ["", ""]);
    }
}
