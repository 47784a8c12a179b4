//! The router: sends a request about an actor to the actor's owner, on this node or with one
//! forward to another node.
//!
//! [`ActorRouter::call_owner`] retries a request that certainly had no effect until its time is up.
//! It never retries a request that may have had an effect, unless the request is idempotent or has
//! an idempotency key. The rule itself is in `node/blocks/actors/core/src/router.rs`.
//!
//! The router looks up owners in the [`OwnerCache`], which may be out of date. A wrong entry does
//! no harm: the called node refuses, and names the owner that it knows of.

mod attempts;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::mailbox::TurnRefusal;
use callboard_actors_core::router::{RetryDecision, RouteLimits, RoutedCall};
use callboard_app::caller::body_origin;
use callboard_base::clock;
use callboard_base::held::HeldMemory;
use callboard_base::tasks::Tasks;
use callboard_config::NodeLimits;
use callboard_machine::partition::ActorOp;
use callboard_network::meta::MetaClient;
use callboard_network::node_client::{LinkError, MAX_BODY, NodeClient};
use callboard_network::peer::{PeerId, PeerRefusal, PeerRequest};
use callboard_proto::calls as wire;
use callboard_types::{ActorKey, ClusterId, Epoch, HashRange, NodeId, PartitionId, PartitionMap};
use callboard_util::Instant;
use futures_util::future::join_all;
use prost::Message;

use self::attempts::{after_cut, after_lost_response, classify_failure};
use crate::counters::ActorCounters;
use crate::error::Error;
use crate::known_partitions::KnownPartitions;
use crate::owner::host_catalog::HostCatalog;
use crate::owner::{OwnerState, PartitionOwner, cap_write_time};
use crate::owner_cache::OwnerCache;
use crate::partition_owners::PartitionOwners;
use crate::protocol::gateway_rights::{GatewayRights, check_command_size};
use crate::protocol::owner_error::Error as OwnerError;
use crate::protocol::{
    ActorRequest, ActorResponse, ActorTurn, BoxedResponse, MAX_WAIT, TURN_WAIT, convert, failure,
    is_colocated,
};
use crate::stop_flags::StopFlags;

/// The delay before a retry, unless the ownership changes earlier.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The additional retry delay for a quarantined actor, whose app may still run an abandoned handler
/// of it. That lasts for many seconds.
const QUARANTINE_BACKOFF: Duration = Duration::from_millis(200);
/// How many hosted types the error names if no app hosts the requested one.
const MAX_TYPES_IN_ERROR: usize = 8;
/// How long the router waits for the response of another node, in addition to the time that the
/// request may wait for its turn.
const RESPONSE_MARGIN: Duration = Duration::from_secs(30 * 60);
/// How long to wait for one response of another node before the owner is looked up again.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Finds owners, and sends requests to them.
pub struct ActorRouter {
    pub(crate) node: NodeId,
    pub(crate) cluster: ClusterId,
    /// The namespace of this node's app.
    pub(crate) namespace: Arc<str>,
    pub(crate) partitions: KnownPartitions,
    pub(crate) owners: PartitionOwners,
    pub(crate) owner_cache: OwnerCache,
    pub(crate) counters: ActorCounters,
    pub(crate) node_client: Arc<dyn NodeClient>,
    pub(crate) catalog: Arc<HostCatalog>,
    pub(crate) meta: MetaClient,
    pub(crate) limits: Arc<NodeLimits>,
    pub(crate) stop: Arc<StopFlags>,
    pub(crate) tasks: Tasks,
}

/// Where the router sends a request next.
#[derive(Clone)]
pub(crate) enum RouteTarget {
    Local(Arc<PartitionOwner>),
    Remote(NodeId),
    /// No node is known that may own the partition.
    Unknown,
}

impl ActorRouter {
    /// Runs a turn at the actor's owner, and returns the app's response. A response with an error
    /// status is `Ok`, too.
    ///
    /// # Errors
    ///
    /// [`Error::NoHost`] if no app hosts the type in time, [`Error::Closed`] if this node stops.
    /// [`Error::Owner`] if the call gets no turn, or the app does not respond.
    pub async fn turn(&self, turn: &Arc<ActorTurn>) -> Result<BoxedResponse, Error> {
        let request = ActorRequest::Turn(turn.clone());
        if self.catalog.type_config(&turn.actor).is_none() {
            self.check_not_closed(&turn.actor, &request)?;
            Box::pin(self.wait_for_host(&turn.actor, turn.begins_by)).await?;
        }
        self.call_owner(&turn.actor, request).await
    }

    /// Refuses a request for a turn if the node stops and the turn would run in its app or at one
    /// of its owners. Turns on other nodes, reads and writes are still allowed, because the app may
    /// need them to finish.
    fn check_not_closed(&self, actor: &ActorKey, request: &ActorRequest) -> Result<(), Error> {
        let needs_host = match request {
            ActorRequest::Turn(_) => true,
            ActorRequest::Delete { .. }
            | ActorRequest::Edit { .. }
            | ActorRequest::Import { .. } => false,
            ActorRequest::Commit { .. }
            | ActorRequest::LastSave { .. }
            | ActorRequest::State { .. }
            | ActorRequest::Reminder { .. }
            | ActorRequest::Reminders { .. }
            | ActorRequest::Service(_) => return Ok(()),
        };
        if !self.stop.is_closed() {
            return Ok(());
        }

        let owns = self
            .owners
            .get(self.partition_for_actor(actor))
            .is_some_and(|owner| owner.is_serving());
        let is_hosted = !needs_host || self.catalog.is_hosted_elsewhere(actor);
        if !owns && is_hosted {
            Ok(())
        } else {
            Err(Error::Closed)
        }
    }

    /// How long a call waits for a host of the actor's type, by what is known now.
    ///
    /// A host that stops may first finish its turns, so calls wait until it is known whether it
    /// restarts. If this node stops as well, they wait for a shorter time: the other host may wait
    /// for a turn that needs this call.
    fn host_wait(&self, actor: &ActorKey) -> Duration {
        let wait = self.limits.host_wait;
        let may_restart = self.catalog.may_restart(actor);
        let is_draining = self.catalog.local().is_draining();
        match (may_restart, is_draining) {
            (true, false) => MAX_WAIT,
            (true, true) => wait * 2,
            (false, _) => wait,
        }
    }

    /// Whether this node stops, no app but its own hosts the actor's type, and that app still gets
    /// the call.
    fn is_last_host(&self, turn: &ActorTurn) -> bool {
        let hosts = &self.catalog;
        hosts.local().is_draining()
            && hosts.hosts(self.node, &turn.actor)
            && !hosts.is_hosted_elsewhere(&turn.actor)
            && self.stop.serves_as_last_host(turn)
    }

    /// Waits until an app hosts the actor's type: it may still start, or restart.
    async fn wait_for_host(&self, actor: &ActorKey, deadline: Instant) -> Result<(), Error> {
        let hosts = &self.catalog;
        let mut app = self.catalog.local().app();
        let mut directory = hosts.directory();
        let began = clock::monotonic();

        while hosts.type_config(actor).is_none() {
            self.catalog.local().report_missing_type();
            let until = began.saturating_add(self.host_wait(actor)).min(deadline);
            let remaining = until.saturating_since(clock::monotonic());
            if remaining.is_zero() {
                return Err(self.no_host_error(actor));
            }

            let changed = async {
                tokio::select! {
                    changed = app.changed() => changed,
                    changed = directory.changed() => changed,
                }
            };
            if let Ok(Err(_node_ends)) = tokio::time::timeout(remaining, changed).await {
                return Err(self.no_host_error(actor));
            }
        }
        Ok(())
    }

    /// Builds the error for when no app hosts the type. If this node's own app might host it but
    /// cannot be reached, the error says why. Otherwise it names types that apps host: the name may
    /// be misspelt.
    fn no_host_error(&self, actor: &ActorKey) -> Error {
        let detail = match self.catalog.local().unavailable_reason() {
            Some(why) => format!(": {why}"),
            None => self.describe_hosted_types(actor),
        };
        Error::NoHost(actor.clone(), detail)
    }

    /// Lists some hosted types of the actor's namespace, as the end of an error message.
    fn describe_hosted_types(&self, actor: &ActorKey) -> String {
        let directory = self.catalog.directory().borrow().clone();
        let is_local_namespace = actor.namespace == self.namespace;
        let local_types = if is_local_namespace {
            self.catalog.local().hosted()
        } else {
            None
        };
        let others = directory
            .types
            .keys()
            .filter(|(namespace, _)| *namespace == actor.namespace);
        let types = local_types
            .iter()
            .flat_map(|hosted| hosted.types.keys())
            .chain(others.map(|(_, name)| name));
        let types: BTreeSet<_> = types.map(|name| &**name).take(MAX_TYPES_IN_ERROR).collect();

        if types.is_empty() {
            "; no running app hosts actors. Does the node of the app have --app-port, and does \
             `callboard status` list a problem?"
                .into()
        } else {
            format!(
                "; apps host {}",
                types.into_iter().collect::<Vec<_>>().join(", ")
            )
        }
    }

    /// Sends the request to the actor's owner, and retries it as the module's documentation says.
    pub(crate) async fn call_owner<R>(
        &self,
        actor: &ActorKey,
        mut request: ActorRequest,
    ) -> Result<R, Error>
    where
        R: TryFrom<ActorResponse, Error = OwnerError>,
    {
        self.route(actor, &mut request).await
    }

    /// Sends the request like [`call_owner`](Self::call_owner), for a caller that needs the request
    /// afterwards.
    pub(crate) async fn route<R>(
        &self,
        actor: &ActorKey,
        request: &mut ActorRequest,
    ) -> Result<R, Error>
    where
        R: TryFrom<ActorResponse, Error = OwnerError>,
    {
        self.validate(actor, request)?;

        let limits = RouteLimits {
            retry_for: self.limits.retry_for,
            host_wait: self.limits.host_wait,
            max_age: MAX_WAIT,
        };
        let mut began = clock::monotonic();
        let mut route = RoutedCall::new(
            limits,
            request.turn().and_then(|turn| turn.caller_deadline),
            began,
        );
        let mut attempts = 0;
        let mut may_be_written = false;
        let mut was_cut = false;

        loop {
            self.check_not_closed(actor, request)?;
            self.update_last_host(request);
            let partition = self.partition_for_request(actor, request);
            if let ActorRequest::Service(service) = &*request
                && self.partitions.has_split(service.range)
            {
                return Err(OwnerError::NotServing(partition).into());
            }

            let target = self.next_target(partition, attempts);
            attempts += 1;
            let response = match &target {
                RouteTarget::Local(owner) => match owner.wait_until_serving().await {
                    Ok(state) => state.requests.handle(actor, request).await,
                    Err(error) => Err(error),
                },
                RouteTarget::Remote(node) => self.forward(*node, partition, actor, request).await,
                RouteTarget::Unknown => Err(OwnerError::NotServing(partition)),
            };
            let error = match response {
                Ok(response) => return Ok(response.try_into()?),
                Err(error) => error,
            };

            self.counters.record_failure(&error);
            // The turn had begun before it was cut off, so a call that may run again has its whole
            // time to wait for the next one.
            if let (OwnerError::Cut, ActorRequest::Turn(turn)) = (&error, &mut *request) {
                *turn = Arc::new(turn.for_retry());
                was_cut = true;
            }

            route.set_host_wait(self.host_wait(actor));
            let decision =
                route.on_failure(classify_failure(&error, request), began, clock::monotonic());
            may_be_written |= request.is_write() && matches!(error, OwnerError::Unknown(_));
            let is_quarantined = matches!(error, OwnerError::Quarantined);
            let error = if may_be_written {
                after_lost_response(error)
            } else {
                error
            };
            let error = if was_cut { after_cut(error) } else { error };

            match decision {
                RetryDecision::Final => return Err(error.into()),
                RetryDecision::TimeUp => return Err(self.final_error(actor, error)),
                RetryDecision::Retry if self.tasks.is_stopping() => {
                    return Err(self.final_error(actor, error));
                }
                RetryDecision::Retry => {}
            }

            if is_quarantined {
                Box::pin(tokio::time::sleep(QUARANTINE_BACKOFF)).await;
            }
            self.wait_before_retry(&target).await;
            began = clock::monotonic();
        }
    }

    /// Refuses a request for a reserved actor type, or for a topic shard of another partition.
    fn validate(&self, actor: &ActorKey, request: &ActorRequest) -> Result<(), Error> {
        if actor.is_service_key()
            && !matches!(
                request,
                ActorRequest::Service(_) | ActorRequest::Import { .. }
            )
        {
            return Err(Error::Invalid(format!(
                "the actor type {:?} is reserved for workflows",
                actor.actor_type
            )));
        }
        if has_foreign_shard(actor, request, self.partitions.map()) {
            return Err(Error::Invalid(
                "a write names a shard of another partition".to_owned(),
            ));
        }
        Ok(())
    }

    /// Records in a turn whether this node is the last host of its actor type.
    fn update_last_host(&self, request: &mut ActorRequest) {
        if let ActorRequest::Turn(turn) = request {
            let last_host = self.is_last_host(turn).then_some(self.node);
            if turn.last_host != last_host {
                Arc::make_mut(turn).last_host = last_host;
            }
        }
    }

    fn final_error(&self, actor: &ActorKey, error: OwnerError) -> Error {
        if matches!(error, OwnerError::NoHost) {
            self.no_host_error(actor)
        } else {
            error.into()
        }
    }

    pub(crate) fn partition_for_actor(&self, actor: &ActorKey) -> PartitionId {
        self.partitions.map().partition_for(actor)
    }

    /// The partition whose owner handles the request. A request for a service names it.
    fn partition_for_request(&self, actor: &ActorKey, request: &ActorRequest) -> PartitionId {
        if let ActorRequest::Service(request) = request {
            request.range.partition
        } else {
            self.partition_for_actor(actor)
        }
    }

    /// Chooses the local owner if it serves, else the last known owner, else the partition's
    /// replicas in turn.
    fn next_target(&self, partition: PartitionId, attempts: usize) -> RouteTarget {
        let local_owner = self.owners.get(partition);
        if let Some(owner) = &local_owner
            && owner.is_serving()
        {
            return RouteTarget::Local(owner.clone());
        }

        let local_node = self.node;
        if let Some(owner) = self
            .owner_cache
            .owner(partition)
            .filter(|owner| *owner != local_node)
        {
            return RouteTarget::Remote(owner);
        }

        let meta = self.meta.watch().borrow().clone();
        let replicas: Vec<NodeId> = meta
            .partitions
            .get(&partition)
            .into_iter()
            .flat_map(|record| &record.replicas)
            .map(|placed| placed.node)
            .filter(|node| *node != local_node)
            .collect();

        match (replicas.get(attempts % replicas.len().max(1)), local_owner) {
            // Every second attempt goes to the replica on this node, which may be about to own the
            // partition.
            (Some(node), None) => RouteTarget::Remote(*node),
            (Some(node), Some(_)) if attempts % 2 == 1 => RouteTarget::Remote(*node),
            (_, Some(owner)) => RouteTarget::Local(owner),
            (None, None) => RouteTarget::Unknown,
        }
    }

    /// Waits until this node knows an owner for every partition. After `timeout`, one partition
    /// with an owner is enough.
    pub(crate) async fn wait_for_owners(&self, timeout: Duration) {
        let all = async {
            for HashRange { partition, .. } in self.partitions.map().ranges() {
                while !self.knows_owner(partition) {
                    let target = self
                        .owners
                        .get(partition)
                        .map_or(RouteTarget::Unknown, RouteTarget::Local);
                    self.wait_before_retry(&target).await;
                }
            }
        };

        if tokio::time::timeout(timeout, all).await.is_err() {
            while !self
                .partitions
                .map()
                .ranges()
                .any(|range| self.knows_owner(range.partition))
            {
                self.wait_before_retry(&RouteTarget::Unknown).await;
            }
        }
    }

    /// Whether this node owns the partition, or has heard of its owner.
    pub(crate) fn knows_owner(&self, partition: PartitionId) -> bool {
        let is_local_owner = self
            .owners
            .get(partition)
            .is_some_and(|owner| owner.is_serving());
        is_local_owner || self.owner_cache.owner(partition).is_some()
    }

    /// Waits before the next attempt. Ends early if the local owner begins to serve, or the owner
    /// cache changes.
    async fn wait_before_retry(&self, target: &RouteTarget) {
        match target {
            RouteTarget::Local(owner) if !owner.is_serving() => {
                let _ = tokio::time::timeout(RETRY_DELAY, owner.wait_for_epoch()).await;
            }
            RouteTarget::Local(_) => tokio::time::sleep(RETRY_DELAY).await,
            RouteTarget::Remote(_) | RouteTarget::Unknown => {
                let _ = tokio::time::timeout(RETRY_DELAY, self.owner_cache.changed()).await;
            }
        }
    }

    /// Sends the request to the owner on another node. If the response is lost, the request may
    /// have had an effect.
    async fn forward(
        &self,
        to: NodeId,
        partition: PartitionId,
        actor: &ActorKey,
        request: &ActorRequest,
    ) -> Result<ActorResponse, OwnerError> {
        let timeout = request
            .timeout()
            .unwrap_or(TURN_WAIT)
            .saturating_add(RESPONSE_MARGIN);
        // In a block, so that the message is not part of the future of each call.
        let pending_response = {
            let message = convert::encode_actor_request(actor, request);
            if message.encoded_len() > MAX_BODY {
                let text = format!(
                    "the actor belongs to another node, which takes calls of at most {MAX_BODY} \
                     bytes"
                );
                return Err(OwnerError::TooLarge(text));
            }
            self.node_client.request(to, &message, timeout)
        };

        self.counters.record_forwarded();
        match pending_response.await {
            Ok(response) => convert::decode_actor_response(response)
                .map_err(|error| OwnerError::Unknown(error.to_string().into())),
            Err(error) => Err(self.handle_forward_error(to, partition, error)),
        }
    }

    /// Turns the failure of a forwarded request into an owner's error, and corrects the owner
    /// cache.
    fn handle_forward_error(
        &self,
        to: NodeId,
        partition: PartitionId,
        error: LinkError,
    ) -> OwnerError {
        match error {
            LinkError::NotSent(_) => {
                self.owner_cache.invalidate(partition, to);
                OwnerError::NotServing(partition)
            }
            LinkError::Lost(text) => {
                self.owner_cache.invalidate(partition, to);
                OwnerError::Unknown(text.into())
            }
            LinkError::Refused {
                error: Some(error), ..
            } => {
                let (error, owner) = failure::decode(error);
                if matches!(error, OwnerError::NotServing(_)) {
                    self.owner_cache.invalidate(partition, to);
                    if let Some(owner) = owner.filter(|owner| *owner != to) {
                        self.owner_cache.update(partition, Epoch::NONE, owner);
                    }
                }
                error
            }
            // The other node has no capacity for the request, or does not know this kind of
            // request. It did nothing.
            LinkError::Refused { text, error: None } => {
                tracing::debug!(%to, text, "another node refused a forwarded request");
                OwnerError::NotServing(partition)
            }
        }
    }

    /// Runs `query` concurrently for all ranges that `is_wanted` accepts. A range that has split
    /// meanwhile is queried again, as its two halves.
    pub(crate) async fn query_ranges<R, F>(
        &self,
        is_wanted: impl Fn(HashRange) -> bool,
        query: impl Fn(HashRange) -> F,
    ) -> Result<Vec<R>, Error>
    where
        F: Future<Output = Result<R, Error>>,
    {
        let mut pending = Vec::from_iter(self.partitions.map().ranges());
        let mut responses = Vec::new();

        while !pending.is_empty() {
            pending.retain(|range| is_wanted(*range));
            let results = join_all(Vec::from_iter(pending.iter().copied().map(&query))).await;
            for (range, response) in std::mem::take(&mut pending).into_iter().zip(results) {
                match response {
                    Err(Error::Owner(OwnerError::NotServing(_)))
                        if self.partitions.has_split(range) =>
                    {
                        pending.extend(range.halves());
                    }
                    response => responses.push(response),
                }
            }
        }

        responses.into_iter().collect()
    }

    /// Runs a read-only request about a whole partition at its owner.
    ///
    /// Tries one target after the other until the owner has responded, the partition has split, or
    /// `deadline` has passed.
    pub(crate) async fn query_owner<R, F>(
        &self,
        range: HashRange,
        deadline: Instant,
        query: impl Fn(RouteTarget) -> F,
    ) -> Result<R, OwnerError>
    where
        F: Future<Output = Result<R, OwnerError>>,
    {
        let partition = range.partition;
        let mut attempts = 0;

        loop {
            let target = self.next_target(partition, attempts);
            attempts += 1;
            let remaining = deadline.saturating_since(clock::monotonic());
            let result = tokio::time::timeout(remaining, query(target.clone())).await;
            match result.unwrap_or(Err(OwnerError::NotServing(partition))) {
                Ok(response) => return Ok(response),
                // Try again: the request changes nothing, so it may be repeated.
                Err(OwnerError::NotServing(_) | OwnerError::Unknown(_)) => {}
                Err(error) => return Err(error),
            }

            if clock::monotonic() >= deadline
                || self.tasks.is_stopping()
                || self.partitions.has_split(range)
            {
                return Err(OwnerError::NotServing(partition));
            }
            self.wait_before_retry(&target).await;
        }
    }

    /// Sends a request about a whole partition to another node, without retries.
    pub(crate) async fn send_to_owner<R: PeerRequest<L>, L>(
        &self,
        node: NodeId,
        partition: PartitionId,
        request: &R,
    ) -> Result<R::Response, OwnerError> {
        let response = self
            .node_client
            .request(node, request, RESPONSE_TIMEOUT)
            .await;
        response.map_err(|error| self.handle_forward_error(node, partition, error))
    }

    /// Whether the node stops and therefore refuses to begin this turn. A call from inside a
    /// running turn is still allowed, because the running turn needs it in order to end.
    fn refuses_to_begin(&self, request: &ActorRequest) -> bool {
        let needs_turn = request.timeout().is_some();
        let is_nested = request.turn().is_some_and(|turn| turn.chain.is_some());
        needs_turn && !is_nested && self.stop.is_closed()
    }

    /// Handles a request that another node has forwarded, or refuses it and names the owner, if
    /// known. The request is never forwarded a second time: two nodes with outdated caches could
    /// forward it to each other without end.
    pub(crate) async fn handle_forwarded(
        self: Arc<Self>,
        from: Arc<PeerId>,
        message: wire::ActorRequest,
    ) -> Result<wire::ActorResponse, wire::ActorError> {
        self.counters.record_received();
        if from.gateway.is_some() {
            check_command_size(&message)
                .map_err(|part| failure::encode(&OwnerError::forbidden(&from, part), None))?;
        }

        let length = message.encoded_len() as u64;
        let (actor, mut request) = convert::decode_actor_request(self.cluster, message)
            .map_err(wire::ActorError::malformed)?;
        self.authorize(from, &actor, &mut request)
            .map_err(|error| failure::encode(&error, None))?;

        // A turn may wait for long, so its body counts against this node's memory limit.
        let memory = if let ActorRequest::Turn(turn) = &request {
            HeldMemory::for_received_body(body_origin(&turn.call.headers), length).map(Some)
        } else {
            Ok(None)
        };
        let _memory = memory.map_err(|_| {
            failure::encode(&OwnerError::Refused(TurnRefusal::TooManyWaiting), None)
        })?;

        let partition = self.partition_for_request(&actor, &request);
        let state = match self.owners.get(partition) {
            // The turn would never begin here. The node that forwarded it retries until another
            // owner takes the partition.
            Some(_) if self.refuses_to_begin(&request) => Err(OwnerError::NotServing(partition)),
            Some(owner) => owner.wait_until_serving().await,
            None => Err(OwnerError::NotServing(partition)),
        };

        let response = match state {
            Ok(state) => state.requests.handle(&actor, &request).await,
            Err(error) => Err(error),
        };
        response
            .map(convert::encode_actor_response)
            .map_err(|error| self.encode_refusal(partition, &error))
    }

    /// Refuses what an enrolled gateway may not send, and caps the time of its writes. A request
    /// for a service gets its sender, because the service has rules of its own.
    fn authorize(
        &self,
        from: Arc<PeerId>,
        actor: &ActorKey,
        request: &mut ActorRequest,
    ) -> Result<(), OwnerError> {
        if let Some(rights) = GatewayRights::for_peer(&from) {
            rights
                .check_request(actor, request, self.partitions.map())
                .map_err(|part| OwnerError::forbidden(&from, part))?;
            cap_write_time(actor, request, clock::wall());
        }

        if let ActorRequest::Service(request) = request {
            request.sender = Some(from);
        }
        Ok(())
    }

    /// The state of the partition's epoch, if this node owns it.
    pub(crate) fn serving_state(
        &self,
        partition: PartitionId,
    ) -> Result<Arc<OwnerState>, OwnerError> {
        self.owners
            .get(partition)
            .ok_or(OwnerError::NotServing(partition))?
            .serving_state()
    }

    /// The state of the partition's epoch, if this node owns it and it has exactly this range.
    pub(crate) fn serving_state_for_range(
        &self,
        range: HashRange,
    ) -> Result<Arc<OwnerState>, OwnerError> {
        self.owners
            .get(range.partition)
            .ok_or(OwnerError::NotServing(range.partition))?
            .serving_state_for_range(range)
    }

    /// Encodes a refusal for another node. It names the partition's owner, if known.
    pub(crate) fn encode_refusal(
        &self,
        partition: PartitionId,
        error: &OwnerError,
    ) -> wire::ActorError {
        let hint = self
            .owner_cache
            .owner(partition)
            .filter(|owner| *owner != self.node);
        failure::encode(error, hint)
    }
}

/// Whether a write names a topic shard that does not belong to the actor's partition.
///
/// The log would store such events, and a second owner would deliver other events with the same
/// positions. The shard must stay with the actor through all splits, because this node may not know
/// of the latest one.
fn has_foreign_shard(actor: &ActorKey, request: &ActorRequest, map: PartitionMap) -> bool {
    let (ActorRequest::Commit { ops, .. } | ActorRequest::LastSave { ops, .. }) = request else {
        return false;
    };
    ops.iter().any(|op| {
        matches!(op, ActorOp::Topic { shard, .. }
            if !is_colocated(shard, actor, map))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_changes_only_shards_of_its_own_partition() {
        let topic = callboard_types::TopicKey::new("prod", "p", "t");
        let shard = topic.shard(7);
        let op = callboard_machine::partition::topic::TopicOp::Trim { before: 0 };
        let write = ActorRequest::Commit {
            author: None,
            ops: vec![ActorOp::Topic { shard, op }],
            now: clock::wall(),
        };
        let is_foreign = |number| {
            has_foreign_shard(
                &topic.shard(number).storage_key(),
                &write,
                PartitionMap::new(4),
            )
        };
        assert_eq!(
            [7, 3, 2].map(is_foreign),
            [false, true, true],
            "3 is with 7 only until the next split"
        );
    }
}
