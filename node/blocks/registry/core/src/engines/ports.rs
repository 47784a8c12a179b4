//! Gives each engine (a tenant space of the registry) a TCP port, at which the domain `default`
//! means the engine's own domain.
//!
//! Nothing else in a URL can name an engine: Go's clients keep only its host and its port. The port
//! is the same at every node, so a load balancer can forward it, and clients can change nodes.
//! Ports are allocated round robin, so the clients of a deleted engine reach nothing until all
//! other ports have been used.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use http::Uri;

use super::error::{EngineError, EngineErrorCode};
use super::rows::{self, DEFAULT_ENGINE, EngineRow};
use crate::call::{Call, Route, RunsAt};
use crate::caller::CallerAccess;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::keys::{RegistryTable, RowKey};
use crate::request::{DOMAIN_HEADERS, ENGINE_PORT, RegistryRequest, Verb};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::store::{RowStore, StoredRow};
use crate::v4::center::center_instances;

/// The default port range, twice as large as the default engine quota.
const DEFAULT_PORTS: RangeInclusive<u16> = 30200..=30399;

pub(crate) const ROUTES: &[Route] = &[(Verb::Put, RunsAt::Leader, repair)];

/// An engine and its port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EnginePort {
    /// The name of the engine, which is also its domain.
    pub engine: String,
    /// The port number, which is the same on every node.
    pub number: u16,
}

impl EnginePort {
    /// Marks a request that has arrived at this port.
    pub fn mark(&self, request: &mut RegistryRequest) {
        request.replace_default_domain(&self.engine);
        request.headers.insert(ENGINE_PORT, self.number.into());
    }
}

/// The assignment of ports to engines, according to the stored rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnginePortPlan {
    /// The ports that nodes open.
    pub ports: BTreeSet<EnginePort>,
    /// Engines that have no port to themselves, as after a restore. They need a [`repair_request`].
    pub unassigned: Vec<String>,
}

impl EnginePortPlan {
    /// Computes the plan. It is empty if the row of an engine cannot be read.
    pub fn from_store(stored: &RowStore) -> Self {
        let engines = rows::existing(&Draft::new(stored, &|_| None, 0)).unwrap_or_default();
        let is_unique = |port: &u16| {
            engines
                .iter()
                .filter(|engine| engine.port == Some(*port))
                .count()
                == 1
        };

        let mut plan = Self::default();
        for engine in engines
            .iter()
            .filter(|engine| engine.name != DEFAULT_ENGINE)
        {
            if let Some(number) = engine.port.filter(is_unique) {
                plan.ports.insert(EnginePort {
                    engine: engine.name.clone(),
                    number,
                });
            } else {
                plan.unassigned.push(engine.name.clone());
            }
        }
        plan
    }

    /// Returns a revision that changes whenever the plan does, and is much cheaper to read.
    pub fn revision(stored: &RowStore) -> Option<u64> {
        stored
            .scan(rows::all_engines().bytes())
            .map(StoredRow::revision)
            .max()
    }
}

/// Builds the request that assigns a port to each engine without one. `now` is in seconds since the
/// Unix epoch.
pub fn repair_request(now: i64) -> RegistryRequest {
    RegistryRequest::internal(Verb::Put, &["internal", "engine-ports"], "", "", now)
}

/// Assigns a port to each engine without its own. If two engines share a port, both get a new one;
/// otherwise the clients of one would reach the other.
fn repair(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let mut taken = taken_ports(draft)?;
    for name in EnginePortPlan::from_store(draft.stored()).unassigned {
        let key = rows::engine_key(&rows::id_for_name(&name));
        let Some(engine) = draft.get(&key)? else {
            continue;
        };
        let port = allocate_excluding(&taken, call, draft)?;
        taken.insert(port);
        draft.put(
            &key,
            &EngineRow {
                port: Some(port),
                ..engine
            },
        );
    }
    Ok(HandlerResponse::empty())
}

/// Allocates the port for a new engine.
pub(super) fn allocate(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<u16, Failure> {
    allocate_excluding(&taken_ports(draft)?, call, draft)
}

fn taken_ports(draft: &Draft<'_>) -> Result<BTreeSet<u16>, Failure> {
    Ok(rows::existing(draft)?
        .iter()
        .filter_map(|engine| engine.port)
        .collect())
}

/// Allocates the next port that is not `taken`. Concurrent requests write the same row, so they get
/// different ports.
fn allocate_excluding(
    taken: &BTreeSet<u16>,
    call: &Call<'_>,
    draft: &mut Draft<'_>,
) -> Result<u16, Failure> {
    let last_key = RowKey::<u16>::new(RegistryTable::EnginePort, &["last"]);
    let range = call.settings.engine_ports.clone().unwrap_or(DEFAULT_PORTS);
    let free: Vec<u16> = range.filter(|port| !taken.contains(port)).collect();
    if free.is_empty() {
        let reason = "all ports of --registry-engine-ports belong to engines";
        return Err(EngineError::new(EngineErrorCode::NotEnoughQuota, reason).into());
    }

    // The first port is random, because two clusters may share a machine.
    let next = match draft.get(&last_key)? {
        Some(last) => free.partition_point(|port| *port <= last),
        None => call.request.seed as usize,
    };
    let port = free[next % free.len()];
    draft.put(&last_key, &port);
    Ok(port)
}

/// Limits a request at the port of an engine to that engine. The engine is looked up for each
/// request, because a connection may outlive it.
pub(crate) fn restrict_to_engine(
    request: &RegistryRequest,
    access: CallerAccess,
    draft: &Draft<'_>,
) -> Result<CallerAccess, Failure> {
    let Some(port) = request.engine_port() else {
        return Ok(access);
    };

    let [domain, v3_domain] =
        DOMAIN_HEADERS.map(|header| request.header(header).unwrap_or_default());
    let engine = draft.peek(&rows::engine_key(&rows::id_for_name(domain)))?;
    let engine_has_port =
        engine.is_some_and(|engine| engine.deleted.is_none() && engine.port == Some(port));
    if domain != v3_domain || !engine_has_port {
        let reason =
            "the engine of this port is deleted, or the request names another domain than default";
        return Err(RegistryError::new(ErrorCode::Forbidden, reason).into());
    }

    Ok(CallerAccess {
        namespace: Some(domain.to_owned()),
        ..access
    })
}

/// Returns the URL of `port` on a node with `--registry-port`, preferably one on this node's host.
pub(super) fn url_for_port(port: u16, call: &Call<'_>, draft: &Draft<'_>) -> Option<String> {
    let local: Uri = call
        .settings
        .cluster
        .registry_url
        .parse()
        .unwrap_or_default();

    let is_open = |node: &Uri| {
        node.host() != local.host() || !call.settings.closed_engine_ports.contains(&port)
    };
    let nodes = serving_nodes(draft).map(|(_, node)| node);
    let node = nodes
        .filter(is_open)
        .min_by_key(|node| node.host() != local.host())?;

    let scheme = if node.query() == Some("sslEnabled=true") {
        "https"
    } else {
        "http"
    };
    Some(format!("{scheme}://{}:{port}", node.host()?))
}

/// Whether another node serves the registry on the host of this one. Only one of them can have the
/// port of an engine.
pub fn shares_host(stored: &RowStore, local_instance_id: &str) -> bool {
    let (local, others): (Vec<_>, Vec<_>) = serving_nodes(&Draft::new(stored, &|_| None, 0))
        .partition(|(id, _)| id == local_instance_id);
    local
        .iter()
        .any(|(_, local)| others.iter().any(|(_, other)| other.host() == local.host()))
}

/// The instance id and the endpoint of each node with `--registry-port`.
fn serving_nodes(draft: &Draft<'_>) -> impl Iterator<Item = (String, Uri)> + use<> {
    let nodes = center_instances(None, draft).unwrap_or_default();
    nodes
        .into_iter()
        .filter_map(|node| Some((node.instance_id, node.endpoints.first()?.parse().ok()?)))
}

#[cfg(test)]
mod tests;
