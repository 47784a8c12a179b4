//! Asks instances, and the app of this node, for their contracts when the catalogue or a consumer
//! wants one.
//!
//! Nothing is asked before, and nothing is stored. An answer stays in memory for a short time, also
//! the answer that an instance has no contract. So clients cannot make a node flood an app with
//! requests.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::compute::ComputePool;
use callboard_http::body::Body;
use callboard_registry_core::contract::{
    ContractDocument, ContractQuestion, ContractSource, DocumentPlaces, LearnedContract,
    MAX_LEARNED,
};
use callboard_registry_core::draft::LargeRow;
use callboard_registry_core::{RegistryAnswer, RegistryRequest, Verb};
use callboard_types::NodeId;
use callboard_util::work::{REQUEST_STEPS, WorkBudget};
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::context::RegistryContext;
use crate::instances::{fetch, json_request};
use crate::wire::{decode_answer, encode_request};

/// How long the instances of one question may take together. Clients of the catalogue wait for ten
/// seconds.
const ASKED_WITHIN: Duration = Duration::from_secs(8);
/// How long an answer is used.
const KEPT_FOR: Duration = Duration::from_secs(30);
/// The same if the instance has not answered every request.
const KEPT_AFTER_FAILURE: Duration = Duration::from_secs(2);
/// How many instances are asked at a time. Each may send some megabytes.
const MAX_ASKING: usize = 4;
/// With more answers, or more bytes in them, all are forgotten.
const MAX_KEPT: usize = 1_024;
const MAX_KEPT_BYTES: usize = 32 << 20;
/// A node asks another one for the methods of its app at this path, followed by the names of the
/// service.
const PATH: [&str; 2] = ["internal", "learned-contract"];

/// Sends a request to the app of this node. `None`: the app does not answer.
pub type OwnAppCall =
    Box<dyn Fn(Request<Body>) -> BoxFuture<'static, Option<Response<Body>>> + Send + Sync>;

/// The app of this node, as a source of its contract.
pub struct DescribedApp {
    /// Domain, project, environment, application and name of its service.
    pub service: [String; 5],
    /// The text of `--app-contract`. Consumers get it in place of what the app tells.
    pub given: Option<Bytes>,
    /// From `--app-metadata`.
    pub places: DocumentPlaces,
    /// The way to the app.
    pub call: OwnAppCall,
}

impl DescribedApp {
    /// A client can register an instance with the id of any node. It must not get the contract of
    /// another tenant. `domain` replaces the one of the app's settings.
    fn provides(&self, service: &[String], domain: Option<&str>) -> bool {
        let [own, rest @ ..] = &self.service;
        matches!(service, [first, others @ ..] if first == domain.unwrap_or(own) && others == rest)
    }
}

/// Where documents come from.
#[derive(Clone, Copy)]
enum DocumentOrigin<'a> {
    /// With the start of the instance, as in [`ContractSource::Instance`].
    Url(&'a DocumentPlaces, &'a str),
    App(&'a DescribedApp),
    Given(&'a DescribedApp),
}

impl<'a> DocumentOrigin<'a> {
    fn places(self) -> &'a DocumentPlaces {
        match self {
            Self::Url(places, _) => places,
            Self::App(app) | Self::Given(app) => &app.places,
        }
    }

    fn key(self) -> String {
        match self {
            Self::Url(places, start) => format!("{places:?} {start}"),
            Self::App(_) => "app".to_owned(),
            Self::Given(_) => "given".to_owned(),
        }
    }

    /// The document, or no bytes if there is no such document. `None`: there is no answer.
    async fn document(self, kind: ContractDocument) -> Option<Bytes> {
        let (method, _) = kind.request();
        let (status, body) = match self {
            Self::Url(places, _) => fetch(method, &places.url(kind), MAX_LEARNED as u64).await?,
            Self::App(app) if app.places.is_at_management_port(kind) => {
                fetch(method, &app.places.url(kind), MAX_LEARNED as u64).await?
            }
            Self::App(app) => {
                let request = json_request(method, &app.places.path(kind))?;
                let (head, body) = (app.call)(request).await?.into_parts();
                (
                    head.status,
                    body.collect(MAX_LEARNED as u64).await.unwrap_or_default(),
                )
            }
            Self::Given(app) => (
                StatusCode::OK,
                app.given
                    .clone()
                    .filter(|_| kind == ContractDocument::OpenApi)
                    .unwrap_or_default(),
            ),
        };
        Some(if status.is_success() {
            body
        } else {
            Bytes::new()
        })
    }
}

/// What an origin has told.
#[derive(Clone, Default)]
struct ToldContract {
    row: Option<Bytes>,
    /// Only of this node's app.
    for_chassis: Option<Bytes>,
}

/// Learns contracts, and remembers them.
pub struct ContractLearner {
    context: Arc<RegistryContext>,
    app: OnceLock<DescribedApp>,
    places: Semaphore,
    /// By the key of the origin, with the time until which each is used.
    kept: Mutex<BTreeMap<String, (Instant, ToldContract)>>,
}

impl ContractLearner {
    pub fn new(context: Arc<RegistryContext>) -> Self {
        Self {
            context,
            app: OnceLock::new(),
            places: Semaphore::new(MAX_ASKING),
            kept: Mutex::default(),
        }
    }

    /// Only the first call counts.
    pub fn connect(&self, app: DescribedApp) {
        let _ = self.app.set(app);
    }

    /// The row that answers a question of the catalogue.
    pub async fn row(&self, question: &ContractQuestion) -> LargeRow {
        let until = clock::runtime() + ASKED_WITHIN;
        for source in &question.sources {
            let row = match source {
                ContractSource::Node(node) => self.of_node(node, &question.service, until).await,
                ContractSource::Instance { places, start } if self.context.calls_instances => {
                    self.told(DocumentOrigin::Url(places, start), until)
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

    /// The contracts of this node's app, as Java Chassis 3 asks for them. `None`: the app has none.
    pub async fn for_chassis(&self) -> Option<Bytes> {
        let app = self.app.get()?;
        let origin = if app.given.is_some() {
            DocumentOrigin::Given(app)
        } else {
            DocumentOrigin::App(app)
        };
        self.told(origin, clock::runtime() + ASKED_WITHIN)
            .await
            .for_chassis
    }

    /// Answers a node that asks for the methods of this node's app. `None`: the request is another
    /// one.
    pub async fn answer_node(&self, request: &RegistryRequest) -> Option<RegistryAnswer> {
        let (path, service) = request.path.split_at_checked(PATH.len())?;
        if !request.is_internal || !path.iter().map(String::as_str).eq(PATH) {
            return None;
        }
        Some(
            match Box::pin(self.of_own_app(service, clock::runtime() + ASKED_WITHIN)).await {
                Some(row) => RegistryAnswer::text(StatusCode::OK, row),
                None => RegistryAnswer::text(
                    StatusCode::NOT_FOUND,
                    "the app of this node tells no contract",
                ),
            },
        )
    }

    async fn of_own_app(&self, service: &[String], until: Instant) -> Option<Bytes> {
        let app = self
            .app
            .get()
            .filter(|app| app.provides(service, self.context.own_domain()))?;
        self.told(DocumentOrigin::App(app), until).await.row
    }

    async fn of_node(&self, node: &str, service: &[String], until: Instant) -> Option<Bytes> {
        let node = NodeId(u64::from_str_radix(node, 16).ok()?);
        if node == self.context.node {
            return self.of_own_app(service, until).await;
        }
        let mut request = RegistryRequest::internal(Verb::Get, &PATH, "", "", 0);
        request.path.extend_from_slice(service);
        let call = encode_request(rand::random(), &request, false);
        let limit = until.saturating_duration_since(clock::runtime());
        let answer = decode_answer(
            self.context
                .links
                .ask(node, &call, limit)
                .await
                .ok()?
                .answer?,
        );
        answer.status.is_success().then_some(answer.body)
    }

    async fn told(&self, origin: DocumentOrigin<'_>, until: Instant) -> ToldContract {
        let key = origin.key();
        if let Some(told) = self.known(&key) {
            return told;
        }
        let Ok(Ok(_place)) = timeout_at(until, self.places.acquire()).await else {
            return ToldContract::default();
        };
        // Another request may have asked meanwhile.
        if let Some(told) = self.known(&key) {
            return told;
        }
        let asked = ask(origin, self.context.tasks.compute(), until).await;
        let (told, kept_for) = asked.unwrap_or((ToldContract::default(), KEPT_AFTER_FAILURE));
        self.keep(key, told.clone(), kept_for);
        told
    }

    fn known(&self, key: &str) -> Option<ToldContract> {
        self.kept
            .lock()
            .get(key)
            .filter(|(until, _)| *until > clock::runtime())
            .map(|(_, told)| told.clone())
    }

    fn keep(&self, key: String, told: ToldContract, kept_for: Duration) {
        let (mut kept, now) = (self.kept.lock(), clock::runtime());
        kept.retain(|_, (until, _)| *until > now);
        let texts = kept
            .values()
            .flat_map(|(_, told)| told.row.iter().chain(&told.for_chassis));
        let bytes: usize = texts
            .map(Bytes::len)
            .chain(kept.keys().map(String::len))
            .sum();
        if kept.len() >= MAX_KEPT || bytes > MAX_KEPT_BYTES {
            kept.clear();
        }
        kept.insert(key, (now + kept_for, told));
    }
}

/// Asks for one document after another, and returns how long the result may be used. Documents are
/// read in the compute pool. `None`: one is over its budget.
async fn ask(
    origin: DocumentOrigin<'_>,
    pool: &ComputePool,
    until: Instant,
) -> Option<(ToldContract, Duration)> {
    let mut learned = LearnedContract::default();
    let mut kept_for = KEPT_FOR;
    for kind in ContractDocument::ALL {
        let Ok(Some(body)) = timeout_at(until, origin.document(kind)).await else {
            kept_for = KEPT_AFTER_FAILURE;
            // A firewall may close only the management port.
            if origin.places().is_at_management_port(kind) {
                continue;
            }
            break;
        };
        if body.is_empty() {
            continue;
        }
        learned = in_pool(pool, move |budget| {
            learned.read(kind, body, budget);
            learned
        })
        .await?;
        if learned.is_complete() {
            break;
        }
    }
    let name = match origin {
        DocumentOrigin::App(app) | DocumentOrigin::Given(app) => app.service.last().cloned(),
        DocumentOrigin::Url(..) => None,
    };
    let finish = move |budget: &WorkBudget| {
        let for_chassis = name.and_then(|name| learned.for_chassis(&name, budget));
        ToldContract {
            for_chassis,
            row: learned.into_row(),
        }
    };
    Some((in_pool(pool, finish).await?, kept_for))
}

async fn in_pool<T: Send + 'static>(
    pool: &ComputePool,
    work: impl FnOnce(&WorkBudget) -> T + Send + 'static,
) -> Option<T> {
    let done = pool.run("learned contracts", REQUEST_STEPS, |budget| {
        let result = work(budget);
        budget.check().map(|()| result)
    });
    done.await
        .flatten()
        .inspect_err(|over| tracing::warn!("cannot read the contract of an instance: {over}"))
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
            given: None,
            places: DocumentPlaces::default(),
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
