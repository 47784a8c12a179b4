//! Routes the requests of clients. Reads are served from the rows of this node; the leader runs
//! everything else.
//!
//! A read may also need *large rows*, which only replicas store (`large.rs`), or a contract that
//! must be fetched from the instances of a service (`learner.rs`). An enrolled gateway has a
//! replica run the reads for which it lacks the rows (`replica_client.rs`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::held::{BodyOrigin, HeldResponse};
use callboard_registry_core::contract::ContractQuery;
use callboard_registry_core::enrolled::{EnrolledCaller, RowShare, needs_replica};
use callboard_registry_core::kie::track::is_tracked;
use callboard_registry_core::kie::{is_for_values, reads_default_values};
use callboard_registry_core::names::through_sidecar;
use callboard_registry_core::{
    Failure, HandlerResponse, RegistryRequest, RegistrySettings, RunsAt, is_for_catalogue, runs_at,
};
use http::{HeaderName, StatusCode};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::found::DependencyQueue;
use crate::large::{FetchedRows, LargeRowReader};
use crate::leader_client::LeaderClient;
use crate::learner::ContractLearner;
use crate::polls::LongPolls;
use crate::readiness::Readiness;
use crate::refusals::{failure_response, forbidden, unavailable};
use crate::replica_client::RegistryReplicaClient;
use crate::runner::HandlerRunner;
use crate::settings::SharedSettings;
use crate::wire::seed_for;

/// Marks responses of a node that cannot know whether its rows are the latest ones.
const STALE: HeaderName = HeaderName::from_static("x-callboard-stale");
/// The maximum number of times a read fetches further large rows.
const MAX_FETCHES: usize = 16;
/// The minimum interval between warnings about clients that are refused their configuration.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// Chooses where a request runs. Its fields are the parts that a request may pass through.
pub struct RequestRouter {
    pub settings: Arc<SharedSettings>,
    pub readiness: Readiness,
    pub polls: Arc<LongPolls>,
    pub runner: Arc<HandlerRunner>,
    pub large_rows: LargeRowReader,
    pub dependencies: Arc<DependencyQueue>,
    pub leader: LeaderClient,
    pub learner: Arc<ContractLearner>,
    pub replicas: RegistryReplicaClient,
    /// This node, if it is an enrolled gateway.
    pub enrolled: Option<EnrolledCaller>,
    /// Whether clients read the configuration values of the domain `default` without an account.
    pub is_configuration_open: bool,
    /// When the last warning about a refused configuration read was logged.
    pub last_warning: Mutex<Option<Instant>>,
}

impl RequestRouter {
    /// Handles a request of a client. This takes a few seconds at most, even if the registry has no
    /// leader.
    pub async fn dispatch(&self, mut request: RegistryRequest) -> HandlerResponse {
        let id = rand::random();
        request.seed = seed_for(id);
        if let Some(gateway) = &self.enrolled {
            // The leader applies the same rules, but does not tell the client its reason.
            if let Err(reason) = gateway.check(&request) {
                return forbidden(&request, reason);
            }
            if !request.is_internal {
                request = through_sidecar(request, &gateway.app);
            }
        }
        if let Err(reason) = self.readiness.wait(request.is_internal).await {
            return unavailable(&request, reason);
        }

        let origin = if request.is_internal {
            BodyOrigin::Own
        } else {
            BodyOrigin::External
        };

        // With open configuration, the read is marked as this node's own, which needs no account.
        // So it succeeds even if it runs on a leader that does not have this setting.
        if self.is_configuration_open && reads_default_values(&request) {
            request.is_internal = true;
        }
        if request.query("wait").is_some() {
            self.replicas.add_token_verdict(&mut request).await;
            request = self.polls.wait_for_change(request).await;
        }

        let may_write = runs_at(&request, &self.settings.get()) == RunsAt::Leader;
        let response = if !may_write && !is_read_for_leader(&request) {
            self.replicas.add_token_verdict(&mut request).await;
            let response = self.read_locally(&request).await;
            if self.readiness.is_stale() {
                response.header(STALE, "true")
            } else {
                response
            }
        } else if is_for_catalogue(&request) {
            // The leader would not ask instances for their contracts. So this node catches up, and
            // serves the request itself.
            if self.leader.catch_up().await {
                self.read_locally(&request).await
            } else {
                unavailable(&request, "the registry has no leader that can be reached")
            }
        } else {
            self.leader.execute(id, &request).await
        };

        if response.status == StatusCode::UNAUTHORIZED && !may_write && is_for_values(&request) {
            self.warn_of_refusal(&request);
        }

        // Writes skip the memory limit, because an error would wrongly imply that nothing changed.
        if may_write {
            response
        } else {
            reserve_memory(&request, origin, response)
        }
    }

    /// Logs a rate-limited warning, because some clients send no token to the configuration API and
    /// silently run without their configuration.
    fn warn_of_refusal(&self, request: &RegistryRequest) {
        let mut last_warning = self.last_warning.lock();
        let now = clock::runtime();
        if last_warning.is_none_or(|last_warning| now >= last_warning + WARN_INTERVAL) {
            *last_warning = Some(now);
            tracing::warn!(
                client = %request.client,
                "a client without a valid token gets no configuration from the registry (kie). \
                 If it cannot send one, as go-chassis, --registry-open-configuration lets it \
                 read"
            );
        }
    }

    /// Serves a read from the rows of this node, fetching large rows and contracts as its handler
    /// needs them.
    pub async fn read_locally(&self, request: &RegistryRequest) -> HandlerResponse {
        if self.enrolled.is_some() && needs_replica(request) {
            return Box::pin(self.replicas.read(request)).await;
        }

        let mut fetched = FetchedRows::new();
        let mut learned = None;
        for _ in 0..MAX_FETCHES {
            let contract_row = learned.clone();
            let large_rows = fetched.clone();
            let drafted =
                self.runner
                    .draft(request, move |key| match ContractQuery::from_key(key) {
                        // Instances are queried once, even if others have registered meanwhile.
                        Some(_) => contract_row.clone(),
                        None => large_rows.get(key).cloned(),
                    });
            let drafted = drafted.await;
            self.dependencies
                .enqueue(drafted.transaction.new_dependencies);

            match drafted.handled {
                Ok(response) => return response,
                Err(Failure::NeedsRows(keys)) if !self.may_fetch(&keys) => {
                    return Box::pin(self.replicas.read(request)).await;
                }
                Err(Failure::NeedsRows(keys)) => {
                    if let Some(query) = keys.first().and_then(|key| ContractQuery::from_key(key)) {
                        // Boxed, because the future is large and rare.
                        learned = Some(Box::pin(self.learner.fetch_row(&query)).await);
                        continue;
                    }

                    // If the handler asks again for a row that was already fetched, that row no
                    // longer exists: it was just replaced, and this node must catch up to learn of
                    // the new one.
                    let is_behind = keys.iter().any(|key| fetched.contains_key(key));
                    if is_behind && !self.leader.catch_up().await {
                        break;
                    }
                    if !self.large_rows.fetch(keys, &mut fetched).await {
                        break;
                    }
                }
                Err(failure @ (Failure::Response(_) | Failure::Corrupt(_))) => {
                    return failure_response(request, failure);
                }
            }
        }

        unavailable(request, "no replica of the registry can be reached")
    }

    /// Whether replicas send these rows to this node.
    fn may_fetch(&self, keys: &[Bytes]) -> bool {
        self.enrolled.as_ref().is_none_or(|gateway| {
            let share = RowShare::new(gateway.role, &gateway.app.namespace);
            keys.iter().all(|key| share.may_read(key))
        })
    }
}

/// Whether a request is a client's read that any replica can serve from its own rows.
pub fn is_read_for_any_replica(request: &RegistryRequest, settings: &RegistrySettings) -> bool {
    // For the catalogue, the asking node has caught up with the leader if that was necessary.
    !request.is_internal
        && runs_at(request, settings) == RunsAt::AnyNode
        && (is_for_catalogue(request) || !is_read_for_leader(request))
}

/// Whether a read needs the latest rows, or the leader's log of polls.
fn is_read_for_leader(request: &RegistryRequest) -> bool {
    let wants_latest = request
        .query("noCache")
        .is_some_and(|value| value == "1" || value == "true");
    wants_latest || is_tracked(request)
}

/// Counts the body of a response against the memory limit until it is sent.
///
/// The API has no paging, so lists can be very long. If the bodies of all calls would exceed the
/// limit, the response is replaced by an error that names the limit.
fn reserve_memory(
    request: &RegistryRequest,
    origin: BodyOrigin,
    response: HandlerResponse,
) -> HandlerResponse {
    match HeldResponse::try_hold(origin, response.body) {
        Ok(body) => HandlerResponse { body, ..response },
        Err(full) => unavailable(request, &full.to_string()),
    }
}
