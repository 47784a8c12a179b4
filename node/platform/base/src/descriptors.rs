//! Divides the file descriptors of the process among the parts of the node.
//!
//! A store that cannot open a file ends the node. So every port, and every kind of connection that
//! a client can make the node open, has a fixed share of the process's limit. A port may borrow
//! what other ports do not use, until they need it. So a flood takes no share away from another
//! part.
//!
//! An eighth of the limit is for the store, up to a maximum. So are three sixteenths for what no
//! client controls or what lasts only for a moment: listeners, logs, links to other nodes, name
//! look-ups, refusals, and the nearly empty store of a node beside a shared one. The few connections
//! of the console and those to script processes are there, too. The [`SPARE`] connections come next,
//! and the rest is divided by weights among the parts that the node has.

use std::sync::{Arc, LazyLock, OnceLock};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::shares::FairShares;

/// The highest soft limit that the node sets. Above it, no share would grow.
const MAX_SOFT_LIMIT: u64 = 1 << 20;
/// Below this limit the node warns.
const LOW_LIMIT_THRESHOLD: usize = 4_096;
/// The maximum number of connections of a port, or to all servers together. They need memory, too.
pub const MAX_CONNECTIONS: usize = 20_000;
/// With a share of this many descriptors, the store gets no limit and keeps all its files open. So
/// many files hold more than 100 GiB.
const UNLIMITED_STORE_FILES: usize = 2_048;

/// The maximum of the descriptors that no part has.
const MAX_UNASSIGNED: usize = 1_536;
/// Only the descriptors above this number give spare connections beyond the minimum.
const SPARE_THRESHOLD: usize = 2_048;

static BUDGET: OnceLock<DescriptorBudget> = OnceLock::new();
static INHERITED_LIMIT: OnceLock<u64> = OnceLock::new();

/// The connections to instances of services, HTTP endpoints and URLs.
pub static TO_SERVICES: LazyLock<Arc<FairShares>> =
    LazyLock::new(|| FairShares::new(budget().to_services));
/// The connections to the backends of the ingress's API proxies, and to the services that their
/// policies call.
pub static TO_TARGETS: LazyLock<Arc<FairShares>> =
    LazyLock::new(|| FairShares::new(budget().to_targets));

/// The connections of websockets and event streams to their servers, and those of calls that find
/// all others to the app in use.
pub static SPARE: LazyLock<Arc<FairShares>> = LazyLock::new(|| FairShares::new(budget().spare));

/// Which optional parts a node has. The descriptors of absent parts go to the others.
#[derive(Debug, Clone, Copy, Default)]
pub struct OptionalParts {
    /// The node calls an app.
    pub app: bool,
    /// The node has ports for the ingress.
    pub ingress: bool,
    /// The registry has ports of its own.
    pub registry: bool,
}

/// How many descriptors each part of the node may have open.
#[derive(Debug, Clone, Copy)]
pub struct DescriptorBudget {
    /// Connections to the HTTP API.
    pub api: usize,
    /// Connections to the gRPC API.
    pub grpc: usize,
    /// Connections to the metrics port, and as many to the public port.
    pub monitoring: usize,
    /// Connections to the console.
    pub console: usize,
    /// Connections to the port of the app for clients of the registry.
    pub app_endpoint: usize,
    /// Connections to the registry's own ports.
    pub registry: usize,
    /// Websockets of the registry. They count among the connections of their port, too.
    pub registry_sockets: usize,
    /// Connections to the ingress, with TLS or without.
    pub ingress: usize,
    /// Connections to the port for other nodes.
    pub peers: usize,
    /// Connections to the app over HTTP/1.
    pub to_app: usize,
    /// Connections in [`TO_SERVICES`].
    pub to_services: usize,
    /// Connections in [`TO_TARGETS`].
    pub to_targets: usize,
    /// Connections in [`SPARE`].
    pub spare: usize,
    /// Connections to all ports that lend each other their shares.
    pub ports: usize,
    /// Connections to the processes that run scripts.
    pub scripts: usize,
    /// Files of the store. `None`: it needs no limit.
    pub store: Option<usize>,
}

impl DescriptorBudget {
    /// Divides `limit` descriptors among the parts.
    pub fn new(limit: usize, parts: OptionalParts) -> Self {
        // The sums of the weights below: `app_endpoint` and `to_app`; `ingress` and `to_targets`;
        // `registry`.
        let optional = [
            (parts.app, 1 + 6),
            (parts.ingress, 8 + 6),
            (parts.registry, 8),
        ];
        let optional_weight: usize = optional
            .into_iter()
            .map(|(is_present, weight)| if is_present { weight } else { 0 })
            .sum();
        // `api`, `grpc`, the two ports of `monitoring`, `peers`, `to_services` and the minimum of
        // `spare`.
        let fixed_weight = 14 + 2 + 2 + 3 + 2 + 2;

        let store = (limit / 8).min(UNLIMITED_STORE_FILES);
        let unassigned = (limit / 16 * 3).min(MAX_UNASSIGNED);
        let more_spare = if parts.app || parts.ingress {
            (limit.saturating_sub(SPARE_THRESHOLD) / 20 * 7).min(2 * MAX_CONNECTIONS)
        } else {
            0
        };
        let divided = limit - store - unassigned - more_spare;
        let unit = (divided / (fixed_weight + optional_weight)).max(2);
        let share = |weight: usize| unit.saturating_mul(weight).min(MAX_CONNECTIONS);
        let port_weight =
            14 + 2 + 2 + 8 * (usize::from(parts.ingress) + usize::from(parts.registry));

        Self {
            api: share(14),
            grpc: share(2),
            monitoring: share(1),
            console: (limit / 64).clamp(4, 256),
            app_endpoint: share(1),
            registry: share(8),
            registry_sockets: share(6).min(15_000),
            ingress: share(8),
            peers: share(3).min(4_096),
            to_app: share(6).min(1_024),
            to_services: share(2),
            to_targets: share(6),
            spare: share(2) + more_spare,
            ports: share(port_weight),
            scripts: (limit / 32).min(512),
            store: Some(store).filter(|files| *files < UNLIMITED_STORE_FILES),
        }
    }
}

/// Returns the shares of this process. Before [`init_budget`], they are those of a process without
/// a limit.
pub fn budget() -> DescriptorBudget {
    BUDGET
        .get()
        .copied()
        .unwrap_or_else(|| DescriptorBudget::new(usize::MAX, OptionalParts::default()))
}

/// Raises the soft limit of open files to the hard one, and divides it. A node calls this once,
/// before it opens its store and its ports.
pub fn init_budget(parts: OptionalParts) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let target = [maximum, callboard_sys::max_open_files()]
        .into_iter()
        .flatten()
        .fold(MAX_SOFT_LIMIT, u64::min);
    if let Some(inherited) = current.filter(|inherited| *inherited < target) {
        INHERITED_LIMIT.get_or_init(|| inherited);
        set_soft_limit(target);
    }

    let limit = getrlimit(Resource::Nofile)
        .current
        .and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.unwrap_or(usize::MAX);
    let budget = BUDGET.get_or_init(|| DescriptorBudget::new(limit, parts));
    if limit < LOW_LIMIT_THRESHOLD {
        tracing::warn!(
            "this process may open only {limit} files, so its HTTP API takes {} connections: \
             raise the hard limit (`ulimit -Hn`, or LimitNOFILE of systemd)",
            budget.api
        );
    }
}

/// Returns the soft limit that [`init_budget`] has found, if it has raised it. Programs that the
/// node starts must get this one: those that use select(2) fail with descriptors above 1,023.
pub fn inherited_limit() -> Option<u64> {
    INHERITED_LIMIT.get().copied()
}

/// Sets the soft limit of open files, if the system allows it. Otherwise the limit stays.
pub fn set_soft_limit(files: u64) {
    let limit = Rlimit {
        current: Some(files),
        ..getrlimit(Resource::Nofile)
    };
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::debug!(%error, files, "cannot set the limit of open files");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_connections_together_leave_descriptors_for_the_store_and_the_node() {
        for limit in [256, 1_024, 4_096, 20_000, 524_288] {
            for has in 0..8 {
                let parts = OptionalParts {
                    app: has & 1 != 0,
                    ingress: has & 2 != 0,
                    registry: has & 4 != 0,
                };
                let budget = DescriptorBudget::new(limit, parts);
                let always = budget.api + budget.grpc + 2 * budget.monitoring + budget.peers;
                let connections = always
                    + budget.to_services
                    + budget.spare
                    + usize::from(parts.app) * (budget.to_app + budget.app_endpoint)
                    + usize::from(parts.ingress) * (budget.ingress + budget.to_targets)
                    + usize::from(parts.registry) * budget.registry;
                let store = budget.store.unwrap_or(UNLIMITED_STORE_FILES);
                let unassigned = (limit / 16 * 3).min(MAX_UNASSIGNED);
                assert!(
                    connections + store + unassigned <= limit,
                    "{limit}: {budget:?}"
                );
                assert_eq!(budget.store, (limit < 16_384).then_some(limit / 8));
            }
        }
    }
}
