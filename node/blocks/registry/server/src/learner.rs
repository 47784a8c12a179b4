//! Learns contracts (API descriptions, such as OpenAPI documents) that were never uploaded, by
//! fetching them from instances and from this node's app. This happens when a consumer or the
//! catalogue, the API that lists services and their methods, requests one.
//!
//! Nothing is prefetched or stored. Results are cached briefly, including the absence of a
//! contract, so that clients cannot make a node flood an app with requests.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::compute::ComputePool;
use callboard_http::body::Body;
use callboard_registry_core::contract::{
    ContractDocument, ContractQuery, ContractSource, DocumentLocations, LearnedContract,
    MAX_LEARNED_BYTES,
};
use callboard_registry_core::draft::LargeRow;
use callboard_registry_core::{HandlerResponse, RegistryRequest, Verb};
use callboard_types::NodeId;
use callboard_util::work::{REQUEST_STEPS, WorkBudget};
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::context::RegistryContext;
use crate::instances::{fetch, json_request};
use crate::wire::{decode_response, encode_request};

/// The total time for all instances of one query. Clients of the catalogue wait for ten seconds.
const FETCH_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a result is cached.
const CACHE_TTL: Duration = Duration::from_secs(30);
/// How long a result is cached if the instance did not respond to every request.
const FAILURE_CACHE_TTL: Duration = Duration::from_secs(2);
/// The maximum number of instances queried concurrently. Each may send several megabytes.
const MAX_CONCURRENT_FETCHES: usize = 4;
/// The limits of the cache, which is cleared when it exceeds either.
const MAX_CACHE_ENTRIES: usize = 1_024;
const MAX_CACHE_BYTES: usize = 32 << 20;
/// The path at which a node requests the methods of another node's app. The parts of the service's
/// name follow it.
const PEER_REQUEST_PATH: [&str; 2] = ["internal", "learned-contract"];

/// Sends a request to the app of this node. Resolves to `None` if the app does not respond.
pub type OwnAppCall =
    Box<dyn Fn(Request<Body>) -> BoxFuture<'static, Option<Response<Body>>> + Send + Sync>;

/// The app of this node, as a source of its contract.
pub struct DescribedApp {
    /// Domain, project, environment, application and name of its service.
    pub service: [String; 5],
    /// The text of `--app-contract`. Consumers get it in place of what the app serves.
    pub configured_contract: Option<Bytes>,
    /// The locations of the app's documents, from `--app-metadata`.
    pub locations: DocumentLocations,
    /// Sends requests to the app.
    pub call: OwnAppCall,
}

impl DescribedApp {
    /// Whether `service` is this app's service. `domain` overrides the one in the app's settings.
    ///
    /// A client can register an instance with the id of any node, and must not get another tenant's
    /// contract that way.
    fn provides(&self, service: &[String], domain: Option<&str>) -> bool {
        let [own_domain, rest @ ..] = &self.service;
        matches!(service, [first, others @ ..] if first == domain.unwrap_or(own_domain) && others == rest)
    }
}

/// Where documents come from.
#[derive(Clone, Copy)]
enum DocumentOrigin<'a> {
    /// A registered instance, with the fields of [`ContractSource::Instance`]. The second
    /// identifies its start, so that a restart bypasses the cache.
    Instance(&'a DocumentLocations, &'a str),
    App(&'a DescribedApp),
    /// The text of `--app-contract`.
    Configured(&'a DescribedApp),
}

impl<'a> DocumentOrigin<'a> {
    fn locations(self) -> &'a DocumentLocations {
        match self {
            Self::Instance(locations, _) => locations,
            Self::App(app) | Self::Configured(app) => &app.locations,
        }
    }

    fn cache_key(self) -> String {
        match self {
            Self::Instance(locations, start) => format!("{locations:?} {start}"),
            Self::App(_) => "app".to_owned(),
            Self::Configured(_) => "given".to_owned(),
        }
    }

    /// Fetches a document. Returns empty bytes if it does not exist, and `None` if there is no
    /// response.
    async fn fetch_document(self, kind: ContractDocument) -> Option<Bytes> {
        let (method, _) = kind.request();
        let (status, body) = match self {
            Self::Instance(locations, _) => {
                fetch(method, &locations.url(kind), MAX_LEARNED_BYTES as u64).await?
            }
            Self::App(app) if app.locations.is_at_management_port(kind) => {
                fetch(method, &app.locations.url(kind), MAX_LEARNED_BYTES as u64).await?
            }
            Self::App(app) => {
                let request = json_request(method, &app.locations.path(kind))?;
                let (head, body) = (app.call)(request).await?.into_parts();
                let body = body.collect(MAX_LEARNED_BYTES as u64).await;
                (head.status, body.unwrap_or_default())
            }
            Self::Configured(app) if kind == ContractDocument::OpenApi => (
                StatusCode::OK,
                app.configured_contract.clone().unwrap_or_default(),
            ),
            Self::Configured(_) => (StatusCode::OK, Bytes::new()),
        };

        Some(if status.is_success() {
            body
        } else {
            Bytes::new()
        })
    }
}

/// The contract fetched from an origin.
#[derive(Clone, Default)]
struct FetchedContract {
    /// The contract as the row that the catalogue reads, or `None` if the origin has none.
    row: Option<Bytes>,
    /// The contract in the format of Java Chassis, ServiceComb's framework. Set only for this
    /// node's app.
    for_chassis: Option<Bytes>,
}

/// Fetches and caches contracts.
pub struct ContractLearner {
    context: Arc<RegistryContext>,
    app: OnceLock<DescribedApp>,
    fetch_permits: Semaphore,
    /// Contracts and their expiry times, by the key of their origin.
    cache: Mutex<BTreeMap<String, (Instant, FetchedContract)>>,
}

impl ContractLearner {
    pub fn new(context: Arc<RegistryContext>) -> Self {
        Self {
            context,
            app: OnceLock::new(),
            fetch_permits: Semaphore::new(MAX_CONCURRENT_FETCHES),
            cache: Mutex::default(),
        }
    }

    /// Sets the app of this node. Only the first call has an effect.
    pub fn set_app(&self, app: DescribedApp) {
        let _ = self.app.set(app);
    }

    /// Returns the row for a query of the catalogue, from the first source that has a contract.
    pub async fn fetch_row(&self, query: &ContractQuery) -> LargeRow {
        let deadline = clock::runtime() + FETCH_TIMEOUT;
        for source in &query.sources {
            let row = match source {
                ContractSource::Node(node) => {
                    self.fetch_from_node(node, &query.service, deadline).await
                }
                ContractSource::Instance { places, start } if self.context.calls_instances => {
                    self.get_or_fetch(DocumentOrigin::Instance(places, start), deadline)
                        .await
                        .row
                }
                ContractSource::Instance { .. } => None,
            };
            if let Some(value) = row {
                return LargeRow::Found { revision: 0, value };
            }
        }
        LargeRow::Absent
    }

    /// Returns the contracts of this node's app in the format of Java Chassis 3, if it has any.
    pub async fn for_chassis(&self) -> Option<Bytes> {
        let app = self.app.get()?;
        let origin = if app.configured_contract.is_some() {
            DocumentOrigin::Configured(app)
        } else {
            DocumentOrigin::App(app)
        };
        self.get_or_fetch(origin, clock::runtime() + FETCH_TIMEOUT)
            .await
            .for_chassis
    }

    /// Handles another node's request for the methods of this node's app. Returns `None` for any
    /// other request.
    pub async fn handle_peer_request(&self, request: &RegistryRequest) -> Option<HandlerResponse> {
        let (path, service) = request.path.split_at_checked(PEER_REQUEST_PATH.len())?;
        if !request.is_internal || !path.iter().map(String::as_str).eq(PEER_REQUEST_PATH) {
            return None;
        }

        let deadline = clock::runtime() + FETCH_TIMEOUT;
        let row = Box::pin(self.fetch_from_own_app(service, deadline)).await;
        Some(match row {
            Some(row) => HandlerResponse::text(StatusCode::OK, row),
            None => HandlerResponse::text(
                StatusCode::NOT_FOUND,
                "the app of this node tells no contract",
            ),
        })
    }

    async fn fetch_from_own_app(&self, service: &[String], deadline: Instant) -> Option<Bytes> {
        let app = self
            .app
            .get()
            .filter(|app| app.provides(service, self.context.confined_domain()))?;
        self.get_or_fetch(DocumentOrigin::App(app), deadline)
            .await
            .row
    }

    async fn fetch_from_node(
        &self,
        node: &str,
        service: &[String],
        deadline: Instant,
    ) -> Option<Bytes> {
        let node = node.parse::<NodeId>().ok()?;
        if node == self.context.node {
            return self.fetch_from_own_app(service, deadline).await;
        }

        // An enrolled gateway neither learns of nor describes a service of another namespace.
        let domain = service.first()?;
        let meta = self.context.meta.state();
        if meta.gateway(node).is_some_and(|other| !other.is_in(domain)) {
            return None;
        }

        let mut request = RegistryRequest::internal(Verb::Get, &PEER_REQUEST_PATH, "", "", 0);
        request.path.extend_from_slice(service);
        let sent_before = false;
        let call = encode_request(rand::random(), &request, sent_before);

        let timeout = deadline.saturating_duration_since(clock::runtime());
        let result = self
            .context
            .links
            .request(node, &call, timeout)
            .await
            .ok()?;
        let response = decode_response(result.answer?);
        response.status.is_success().then_some(response.body)
    }

    async fn get_or_fetch(&self, origin: DocumentOrigin<'_>, deadline: Instant) -> FetchedContract {
        let key = origin.cache_key();
        if let Some(contract) = self.cached(&key) {
            return contract;
        }

        let Ok(Ok(_permit)) = timeout_at(deadline, self.fetch_permits.acquire()).await else {
            return FetchedContract::default();
        };
        // Another request may have fetched it meanwhile.
        if let Some(contract) = self.cached(&key) {
            return contract;
        }

        let fetched = fetch_contract(origin, self.context.tasks.external_compute(), deadline).await;
        let (contract, ttl) = fetched.unwrap_or((FetchedContract::default(), FAILURE_CACHE_TTL));
        self.insert_cached(key, contract.clone(), ttl);
        contract
    }

    fn cached(&self, key: &str) -> Option<FetchedContract> {
        self.cache
            .lock()
            .get(key)
            .filter(|(expires_at, _)| *expires_at > clock::runtime())
            .map(|(_, contract)| contract.clone())
    }

    fn insert_cached(&self, key: String, contract: FetchedContract, ttl: Duration) {
        let mut cache = self.cache.lock();
        let now = clock::runtime();
        cache.retain(|_, (expires_at, _)| *expires_at > now);

        let texts = cache
            .values()
            .flat_map(|(_, contract)| contract.row.iter().chain(&contract.for_chassis));
        let bytes: usize = texts
            .map(Bytes::len)
            .chain(cache.keys().map(String::len))
            .sum();
        if cache.len() >= MAX_CACHE_ENTRIES || bytes > MAX_CACHE_BYTES {
            cache.clear();
        }

        cache.insert(key, (now + ttl, contract));
    }
}

/// Fetches documents until the contract is complete, and returns it with its time to live.
///
/// Documents are parsed in the compute pool. Returns `None` if one exceeds its budget.
async fn fetch_contract(
    origin: DocumentOrigin<'_>,
    pool: &ComputePool,
    deadline: Instant,
) -> Option<(FetchedContract, Duration)> {
    let mut learned = LearnedContract::default();
    let mut ttl = CACHE_TTL;
    for kind in ContractDocument::ALL {
        let Ok(Some(body)) = timeout_at(deadline, origin.fetch_document(kind)).await else {
            ttl = FAILURE_CACHE_TTL;
            // A firewall may close only the management port, so the other documents may still be
            // reachable.
            if origin.locations().is_at_management_port(kind) {
                continue;
            }
            break;
        };
        if body.is_empty() {
            continue;
        }

        learned = run_in_pool(pool, move |budget| {
            learned.read(kind, body, budget);
            learned
        })
        .await?;
        if learned.is_complete() {
            break;
        }
    }

    let service_name = match origin {
        DocumentOrigin::App(app) | DocumentOrigin::Configured(app) => app.service.last().cloned(),
        DocumentOrigin::Instance(..) => None,
    };
    let finish = move |budget: &WorkBudget| {
        let for_chassis =
            service_name.and_then(|service_name| learned.for_chassis(&service_name, budget));
        FetchedContract {
            for_chassis,
            row: learned.into_row(),
        }
    };
    Some((run_in_pool(pool, finish).await?, ttl))
}

async fn run_in_pool<T: Send + 'static>(
    pool: &ComputePool,
    work: impl FnOnce(&WorkBudget) -> T + Send + 'static,
) -> Option<T> {
    let job = pool.run("learned contracts", REQUEST_STEPS, |budget| {
        let result = work(budget);
        budget.check().map(|()| result)
    });
    job.await
        .flatten()
        .inspect_err(|error| tracing::warn!("cannot read the contract of an instance: {error}"))
        .ok()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_node_tells_the_contract_of_its_app_only_for_its_own_service() {
        let service = |domain: &str| [domain, "default", "", "shop", "stock"].map(str::to_owned);
        let call: OwnAppCall = Box::new(|_| std::future::ready(None).boxed());
        let app = DescribedApp {
            service: service("bank"),
            configured_contract: None,
            locations: DocumentLocations::default(),
            call,
        };
        assert!(app.provides(&service("bank"), None) && !app.provides(&service("stranger"), None));
        assert!(
            app.provides(&service("prod"), Some("prod"))
                && !app.provides(&service("bank"), Some("prod"))
        );
        assert!(!app.provides(&[], None));
    }
}
