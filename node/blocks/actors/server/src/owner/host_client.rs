//! The owner's client for hosts: it sends dispatches and other requests to them.
//!
//! A host is this node's own app or the app of another node; both have the same functions here.
//! Requests to another node can get lost. If the response to a dispatch is lost, the turn may have
//! run. If a host does not respond to a deactivation, the activation has ended only when the host's
//! lease has expired.
//!
//! A host gets its leases by pinging the owner within a numbered *session*. A *seal* tells a host
//! of a new epoch, so that it refuses older tokens.
//!
//! An enrolled gateway gets no request about an actor that it may not host, and its reports about
//! such actors are ignored.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::carried_state::CarriedState;
use callboard_actors_core::fence::{DeleteResponse, SealReport, TokenRenewal};
use callboard_app::Error as AppError;
use callboard_base::clock;
use callboard_cluster_core::view::ClusterView;
use callboard_dapr::actor_config::{ActorTypeConfig, HostedTypes};
use callboard_http::trace_context::SpanContext;
use callboard_network::node_client::{LinkError, MAX_BODY, NodeClient};
use callboard_network::peer::{FieldLimitedBodies, Kind};
use callboard_proto::{Any, calls as wire};
use callboard_raft::MetaHandle;
use callboard_types::{ActorKey, ClusterId, FencingToken, NodeId};
use http::HeaderMap;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;

use super::host_catalog::HostCatalog;
pub use super::host_catalog::{HostDirectory, ReportingNodes, TypeHosts};
use crate::host::{ActorHost, OngoingTurns, TurnDispatch};
use crate::protocol::handover::EpochSeal;
pub use crate::protocol::handover::TypeKey;
use crate::protocol::host_error::Error as HostError;
use crate::protocol::{BoxedResponse, convert, failure, gateway_rights};

/// How long to wait for a host that ends an activation: longer than it waits for the app's response
/// to the `DELETE`.
const DEACTIVATE_TIMEOUT: Duration = Duration::from_secs(35);
/// The delay before an unresponsive host is asked again whether the turns of an actor have ended.
const HOST_RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long to wait for the first ping of a host. A host that is reachable pings sooner.
const FIRST_PING_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for the response to a seal or to new tokens. Hosts respond to these
/// immediately.
const SEAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a query for the actor types that a node's app hosts.
const TYPES_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Handle of the client; clones share it.
#[derive(Clone)]
pub struct HostClient {
    inner: Arc<HostClientInner>,
}

struct HostClientInner {
    node: NodeId,
    cluster: ClusterId,
    catalog: Arc<HostCatalog>,
    node_client: Arc<dyn NodeClient>,
    /// The nodes that are registered with the cluster.
    meta: MetaHandle,
    /// The latest session of each host with this node.
    sessions: Mutex<BTreeMap<NodeId, u64>>,
    /// Notified at the first ping of a host.
    pinged: Notify,
}

/// The result of a request to end an activation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseOutcome {
    /// The host has ended the activation, or will do so before it opens another one of the actor.
    Closed,
    /// The host does not respond.
    Unresponsive,
}

/// The state that travels with one dispatch.
pub(crate) struct DispatchRows {
    /// The host's session whose lease limits how long the rows are valid. That time is on the
    /// host's clock.
    pub session: u64,
    pub state: CarriedState,
}

impl DispatchRows {
    /// Returns the state, or `None` if the host has begun another session. It may have restarted,
    /// with a different clock.
    pub fn for_session(self, session: u64) -> Option<CarriedState> {
        (self.session == session).then_some(self.state)
    }
}

impl HostClient {
    /// Creates a client that knows no other host yet. `namespace` is that of this node's app.
    /// `configured` has the types that the last process with this store knew, if it left a
    /// [`StoreHandover`](crate::owner::StoreHandover).
    pub fn new(
        node: NodeId,
        cluster: ClusterId,
        namespace: &str,
        local: ActorHost,
        node_client: Arc<dyn NodeClient>,
        meta: MetaHandle,
        configured: HashMap<TypeKey, ActorTypeConfig>,
    ) -> Self {
        let catalog = Arc::new(HostCatalog::new(node, namespace, local, configured));
        Self {
            inner: Arc::new(HostClientInner {
                node,
                cluster,
                catalog,
                node_client,
                meta,
                sessions: Mutex::default(),
                pinged: Notify::new(),
            }),
        }
    }

    /// The host on this node.
    pub fn local(&self) -> &ActorHost {
        self.inner.catalog.local()
    }

    pub(crate) fn catalog(&self) -> &Arc<HostCatalog> {
        &self.inner.catalog
    }

    /// The links to other nodes.
    pub(crate) fn links(&self) -> &Arc<dyn NodeClient> {
        &self.inner.node_client
    }

    /// Replaces what this node knows of the hosts on other nodes.
    pub fn set_directory(&self, directory: HostDirectory) {
        self.inner.catalog.set_directory(directory);
    }

    /// Replaces what this node knows of all nodes and their apps.
    pub fn set_view(&self, view: Arc<ClusterView>) {
        self.inner.catalog.set_view(view);
    }

    /// Records the session that a host has named in a ping or a seal. The latest one counts, not
    /// the highest number: the host may have restarted with its clock set back.
    pub fn record_session(&self, host: NodeId, session: u64) {
        if self.inner.sessions.lock().insert(host, session).is_none() {
            self.inner.pinged.notify_waiters();
        }
    }

    /// The host's session with this node. After a start, this waits for the host's first ping.
    async fn session(&self, host: NodeId) -> Option<u64> {
        let pinged = async {
            loop {
                let next = self.inner.pinged.notified();
                if let Some(session) = self.inner.sessions.lock().get(&host).copied() {
                    return session;
                }
                next.await;
            }
        };
        tokio::time::timeout(FIRST_PING_TIMEOUT, pinged).await.ok()
    }

    /// Whether the node may get requests about the actor. Hosts are chosen by their namespace
    /// already; this check also holds if a node's id has come back with another identity.
    fn may_host(&self, host: NodeId, actor: &ActorKey) -> bool {
        let state = self.inner.meta.state();
        state
            .gateway(host)
            .is_none_or(|gateway| gateway_rights::may_host(gateway, actor))
    }

    /// Runs one request of a turn at a host on another node. That host checks its own lease.
    pub(crate) async fn dispatch(
        &self,
        host: NodeId,
        actor: &ActorKey,
        turn: TurnDispatch,
        rows: Option<DispatchRows>,
    ) -> Result<BoxedResponse, HostError> {
        if !self.may_host(host, actor) {
            let reason = "the actor's host is not a sidecar of its namespace";
            return Err(HostError::App(AppError::NotSent(reason.to_owned())));
        }

        // A host whose session is idle may not have pinged this node yet. The host then refuses the
        // request, and pings.
        let session = self.inner.sessions.lock().get(&host).copied().unwrap_or(0);
        let mut message = wire::Dispatch {
            actor: Some(convert::encode_actor(actor)),
            token: Some(convert::encode_token(&turn.token)),
            opens: turn.opens,
            has_other_host: turn.has_other_host,
            chain: convert::encode_chain(turn.chain.as_ref()),
            idle_ms: convert::encode_instant(turn.idle_deadline, clock::monotonic()),
            session,
            request: Some(convert::encode_request(&turn.call)),
            tick: turn.tick.as_ref().map(convert::encode_tick),
            gated: turn.is_gated,
            state: rows
                .and_then(|rows| rows.for_session(session))
                .map(convert::encode_carried),
        };
        // The state only saves reads, so leave it out if the message would be too large.
        if message.state.is_some() && message.encoded_len() > MAX_BODY {
            message.state = None;
        }

        let timeout = self.local().turn_limit();
        let result = self
            .inner
            .node_client
            .request(host, &message, timeout)
            .await;
        decode_host_result(result)
    }

    /// Runs a job at the node of an instance of its app.
    pub(crate) async fn run_job(
        &self,
        host: NodeId,
        app_id: &str,
        name: &str,
        data: Any,
        headers: HeaderMap,
    ) -> Result<BoxedResponse, HostError> {
        if self.catalog().is_local(host) {
            return self
                .local()
                .run_job(app_id, name, data, headers)
                .await
                .map(Box::new)
                .map_err(HostError::App);
        }

        let Any { type_url, value } = data;
        let message = wire::RunJob {
            app_id: app_id.to_owned(),
            name: name.to_owned(),
            type_url,
            data: value.into(),
            headers: convert::encode_headers(&headers),
        };

        let timeout = self.local().turn_limit();
        let result = self
            .inner
            .node_client
            .request(host, &message, timeout)
            .await;
        decode_host_result(result)
    }

    /// Ends an activation at its host, with a `DELETE` to the app.
    pub(crate) async fn deactivate(
        &self,
        host: NodeId,
        actor: &ActorKey,
        token: FencingToken,
        ongoing: OngoingTurns,
        span: SpanContext,
    ) -> CloseOutcome {
        if self.catalog().is_local(host) {
            // If the app does not respond, the instance takes no more turns, and the host removes
            // it before the next dispatch.
            let (DeleteResponse::Received | DeleteResponse::Refused | DeleteResponse::Missing) =
                self.local()
                    .remover()
                    .deactivate(actor, token, ongoing, Some(span))
                    .await;
            return CloseOutcome::Closed;
        }

        // The process that had the instance has ended, and another one has its node's id.
        if !self.may_host(host, actor) {
            return CloseOutcome::Closed;
        }

        let message = wire::Deactivate {
            actor: Some(convert::encode_actor(actor)),
            token: Some(convert::encode_token(&token)),
            cut: ongoing == OngoingTurns::Cut,
            traceparent: span.to_header().to_str().unwrap_or_default().to_owned(),
        };
        match self
            .inner
            .node_client
            .request(host, &message, DEACTIVATE_TIMEOUT)
            .await
        {
            Ok(_deleted_or_sealed) => CloseOutcome::Closed,
            Err(LinkError::NotSent(_) | LinkError::Lost(_) | LinkError::Refused { .. }) => {
                CloseOutcome::Unresponsive
            }
        }
    }

    /// Asks another node which actor types its app hosts at this moment.
    pub(crate) async fn query_types(&self, host: NodeId) -> Result<HostedTypes, LinkError> {
        let response = self
            .links()
            .request(host, &wire::HostedQuery {}, TYPES_QUERY_TIMEOUT)
            .await;
        response.map(convert::decode_hosted)
    }

    /// All registered nodes except this one. Nodes that cannot be reached may still have an app
    /// that runs turns.
    pub(crate) fn other_nodes(&self) -> BTreeSet<NodeId> {
        self.inner
            .meta
            .state()
            .nodes
            .keys()
            .copied()
            .filter(|node| *node != self.inner.node)
            .collect()
    }

    /// Whether the host is registered with the cluster. The next owner of a partition queries only
    /// registered nodes.
    pub fn is_registered(&self, host: NodeId) -> bool {
        self.inner.meta.state().nodes.contains_key(&host)
    }

    /// Whether this is certainly the cluster's only node. The stored list alone does not prove it:
    /// it may date from before other nodes joined.
    pub(crate) fn is_only_node(&self) -> bool {
        self.other_nodes().is_empty() && self.inner.meta.is_latest()
    }

    /// Notifies a host that this node has claimed the partition. Returns `None` if the host does
    /// not respond.
    pub(crate) async fn seal(&self, host: NodeId, seal: &EpochSeal) -> Option<SealReport> {
        if self.catalog().is_local(host) {
            return Some(self.local().seal(seal));
        }

        // Read the identity first: a gateway that is removed meanwhile must not pass for a full
        // member.
        let gateway = self.inner.meta.state().nodes.get(&host)?.gateway.clone();
        let request = convert::encode_seal(seal).encode_to_vec().into();
        let response = self.links().send(host, Kind::Seal, request, SEAL_TIMEOUT);
        let response = response.await.ok()?;

        // The report of a full member may list millions of activations.
        if gateway.is_some() {
            FieldLimitedBodies::check::<wire::SealReport>(&response).ok()?;
        }
        let report = wire::SealReport::decode(response).ok()?;
        if report.session != 0 {
            self.record_session(host, report.session);
        }

        let mut report =
            convert::decode_seal_report(self.inner.cluster, report, clock::monotonic()).ok()?;
        if let Some(gateway) = &gateway {
            gateway_rights::retain_hosted(gateway, &mut report);
        }
        Some(report)
    }

    /// Gives activations new tokens of this owner's epoch. Returns false if the host does not
    /// respond. If it no longer has one of them, the actor's next turn opens a new activation.
    pub(crate) async fn renew_tokens(
        &self,
        host: NodeId,
        renewals: &[(ActorKey, TokenRenewal)],
    ) -> bool {
        if self.catalog().is_local(host) {
            for (actor, renewal) in renewals {
                self.local().renew_token(actor, *renewal, None);
            }
            return true;
        }

        let Some(session) = self.session(host).await else {
            return false;
        };
        let hosted = renewals
            .iter()
            .filter(|(actor, _)| self.may_host(host, actor));
        let tokens = hosted.map(|(actor, renewal)| wire::NewToken {
            actor: Some(convert::encode_actor(actor)),
            from: Some(convert::encode_token(&renewal.from)),
            to: Some(convert::encode_token(&renewal.to)),
            in_turn: renewal.is_in_turn,
        });
        let message = wire::Retoken {
            tokens: tokens.collect(),
            session,
        };

        self.inner
            .node_client
            .request(host, &message, SEAL_TIMEOUT)
            .await
            .is_ok()
    }

    /// Waits until no turn of the actor's old instance runs at the host, for `limit` at most.
    pub(crate) async fn settle(
        &self,
        host: NodeId,
        actor: &ActorKey,
        limit: Duration,
        ongoing: OngoingTurns,
    ) {
        if self.catalog().is_local(host) {
            return self.local().remover().settle(actor, limit, ongoing).await;
        }
        if !self.may_host(host, actor) {
            return;
        }

        retry_within(limit, |remaining| async move {
            let message = wire::Quiet {
                actor: Some(convert::encode_actor(actor)),
                limit_ms: convert::encode_duration(remaining),
                cut: ongoing == OngoingTurns::Cut,
            };
            // The host itself enforces the limit, and may then cut the turns off.
            self.inner
                .node_client
                .request(host, &message, remaining.saturating_add(DEACTIVATE_TIMEOUT))
                .await
                .is_ok()
        })
        .await;
    }
}

/// Repeats `send` with the time that is left of `limit`, until it returns true or no time is left.
/// So a host that is back after a restart or a broken link ends the wait.
async fn retry_within<F: Future<Output = bool>>(
    limit: Duration,
    mut send: impl FnMut(Duration) -> F,
) {
    let began = clock::monotonic();
    let remaining = || limit.saturating_sub(clock::monotonic().saturating_since(began));
    while !send(remaining()).await {
        tokio::time::sleep(HOST_RETRY_DELAY.min(remaining())).await;
        if remaining().is_zero() {
            return;
        }
    }
}

/// Decodes the result of a request to a host on another node.
fn decode_host_result(
    result: Result<wire::AppResponse, LinkError>,
) -> Result<BoxedResponse, HostError> {
    let lost = |text: String| HostError::App(AppError::Lost(text));
    match result {
        Ok(response) => convert::decode_response(response).map_err(|error| lost(error.to_string())),
        Err(LinkError::Lost(text)) => Err(lost(text)),
        Err(LinkError::Refused {
            error: Some(error), ..
        }) => Err(failure::decode_host_error(error)),
        Err(LinkError::NotSent(text) | LinkError::Refused { text, error: None }) => {
            Err(HostError::App(AppError::NotSent(text)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_wait_for_a_silent_host_ends_when_it_is_back_or_at_the_limit() {
        let mut limits = Vec::new();
        retry_within(Duration::from_secs(30), |left| {
            limits.push(left);
            std::future::ready(limits.len() > 1)
        })
        .await;
        assert!(
            matches!(limits[..], [first, second] if second < first),
            "{limits:?}"
        );

        let limit = Duration::from_millis(20);
        let began = clock::monotonic();
        retry_within(limit, |_| std::future::ready(false)).await;
        assert!(clock::monotonic().saturating_since(began) >= limit);
    }
}
