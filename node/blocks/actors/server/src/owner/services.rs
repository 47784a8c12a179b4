//! Lets other crates run work at the owner of a partition, for the length of an epoch. The pub/sub
//! broker and the workflow engine use this.
//!
//! A crate adds an [`OwnerService`] to the node. For each epoch, the service gets an [`OwnedEpoch`]
//! and makes an [`EpochService`]. That reads rows and proposes commands under the owner's lease, is
//! notified of applied entries, and handles the requests that the router brings to the partition.
//! The owner does not know what any of this means.
//!
//! A service has no task or timer of its own here: the owner's task polls it, and drops it at the
//! end of the epoch.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock::{self, OwnClock};
use callboard_machine::partition::{ActorOp, CommandRejection, HoldScope, PartitionEffect};
use callboard_network::peer::{BodyCodec, PeerRequest};
use callboard_raft::{OwnerLease, PartitionReader};
use callboard_types::{ActorKey, Epoch, GatewayIdentity, HashRange, PartitionId, Timestamp};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::RwLock;
use tokio::sync::watch;

use super::drain::RunningJob;
use super::reads::OwnerReads;
use super::scheduler::TurnScheduler;
use super::writes::{OwnerWrites, StateWrite};
use crate::protocol::ServiceRequest;
use crate::protocol::owner_error::Error;

/// How often a service that waits during a hand-over checks whether it may continue.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A service that a crate adds to all owners of a node, with
/// [`Actors::add_service`](crate::Actors::add_service).
pub trait OwnerService: Send + Sync {
    /// Creates the service's instance for one epoch of one partition.
    ///
    /// It must not wait, and should read nothing: the service is notified of applied entries only
    /// after this has returned.
    fn begin(self: Arc<Self>, epoch: OwnedEpoch) -> Arc<dyn EpochService>;
}

/// One service in one epoch of one partition.
pub trait EpochService: Send + Sync {
    /// Runs the service's background work. The future is dropped at the end of the epoch. No entry
    /// is missed between the rows that it reads and [`Self::on_applied`], but an entry may show
    /// in both.
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()>;

    /// Receives the effects of each entry that has some. The log calls this while it applies, so it
    /// must never wait.
    fn on_applied(&self, effects: &[PartitionEffect]);

    /// Registers the handlers for the service's calls.
    fn serve(self: Arc<Self>, calls: &mut EpochCalls);

    /// Handles a due reminder of a [key of a service](ActorKey::is_service_key). Returns `None` if
    /// the key does not belong to this service. Such a reminder fires once, takes no permit, and is
    /// never abandoned.
    fn fire(self: Arc<Self>, _firing: &ServiceFiring) -> Option<BoxFuture<'static, FiringOutcome>> {
        None
    }

    /// Notifies the service that a restore or an import may have written the rows of this
    /// [key of a service](ActorKey::is_service_key), so that a cached copy is stale. It must not
    /// wait.
    fn on_imported(&self, _actor: &ActorKey) {}
}

type EncodedReply = BoxFuture<'static, Result<Bytes, Error>>;
type EpochCallHandler = Arc<dyn Fn(&ServiceRequest) -> EncodedReply + Send + Sync>;

/// The calls that the services of one epoch serve.
#[derive(Default)]
pub struct EpochCalls(BTreeMap<&'static str, EpochCallHandler>);

impl EpochCalls {
    /// Registers `handle` for requests of type `R`. It is called with a clone of `state`.
    ///
    /// A request that [`PeerRequest::SENDERS`] does not allow fails with [`Error::Forbidden`], and
    /// never reaches `handle`.
    ///
    /// The handler's future is always dropped if the caller leaves. After [`Error::NotServing`] the
    /// router tries again, so that error must mean that nothing has happened.
    ///
    /// # Panics
    ///
    /// Another call has the same name.
    pub fn serve<S, R, L, W>(
        &mut self,
        state: &S,
        handle: impl Fn(S, R) -> W + Copy + Send + Sync + 'static,
    ) where
        S: Clone + Send + Sync + 'static,
        R: PeerRequest<L, Refusal = Error>,
        L: 'static,
        W: Future<Output = Result<R::Response, Error>> + Send + 'static,
    {
        self.register(state, move |state: S, request: R, _: &ServiceRequest| {
            handle(state, request)
        });
    }

    /// Registers a handler like [`Self::serve`], and also passes it the request's size in bytes.
    pub fn serve_sized<S, R, L, W>(
        &mut self,
        state: &S,
        handle: impl Fn(S, R, usize) -> W + Copy + Send + Sync + 'static,
    ) where
        S: Clone + Send + Sync + 'static,
        R: PeerRequest<L, Refusal = Error>,
        L: 'static,
        W: Future<Output = Result<R::Response, Error>> + Send + 'static,
    {
        self.register(state, move |state: S, request: R, call: &ServiceRequest| {
            handle(state, request, call.body.len())
        });
    }

    /// Registers a handler like [`Self::serve`], and also passes it the proven identity of the
    /// sender if that is an enrolled gateway. `None` stands for a full member.
    pub fn serve_from<S, R, L, W>(
        &mut self,
        state: &S,
        handle: impl Fn(S, Option<Arc<GatewayIdentity>>, R) -> W + Copy + Send + Sync + 'static,
    ) where
        S: Clone + Send + Sync + 'static,
        R: PeerRequest<L, Refusal = Error>,
        L: 'static,
        W: Future<Output = Result<R::Response, Error>> + Send + 'static,
    {
        self.register(state, move |state: S, request: R, call: &ServiceRequest| {
            let gateway = call.sender.as_ref().and_then(|peer| peer.gateway.clone());
            handle(state, gateway, request)
        });
    }

    fn register<S, R, L, W>(
        &mut self,
        state: &S,
        handle: impl Fn(S, R, &ServiceRequest) -> W + Send + Sync + 'static,
    ) where
        S: Clone + Send + Sync + 'static,
        R: PeerRequest<L, Refusal = Error>,
        L: 'static,
        W: Future<Output = Result<R::Response, Error>> + Send + 'static,
    {
        let state = state.clone();
        let handler = move |call: &ServiceRequest| -> EncodedReply {
            let work =
                decode_if_allowed::<R, L>(call).map(|request| handle(state.clone(), request, call));
            Box::pin(async move {
                let response = work?.await?;
                Ok(<R::Codec as BodyCodec<R::Response>>::encode(&response))
            })
        };

        let name = R::ID.name();
        let former = self.0.insert(name, Arc::new(handler));
        assert!(former.is_none(), "two calls have the name {name}");
    }
}

/// Decodes a request, unless [`PeerRequest::SENDERS`] forbids it to its sender.
fn decode_if_allowed<R: PeerRequest<L>, L>(call: &ServiceRequest) -> Result<R, Error> {
    let sender = call.sender.as_deref();
    if let Some(peer) = sender
        && !R::SENDERS.allows_some(peer.gateway.as_deref())
    {
        return Err(Error::forbidden(peer, R::ID.name()));
    }

    let request = <R::Codec as BodyCodec<R>>::decode(call.body.clone())
        .map_err(|_| Error::Unknown("the owner does not know the request".into()))?;
    if let Some(peer) = sender
        && !R::SENDERS.allows(&request, peer.gateway.as_deref())
    {
        return Err(Error::forbidden(peer, R::ID.name()));
    }
    Ok(request)
}

/// A due reminder of a service.
#[derive(Debug, Clone)]
pub struct ServiceFiring {
    /// The key that has the reminder.
    pub actor: ActorKey,
    /// When the reminder became due. This is never later than the owner's clock.
    pub due: Timestamp,
}

/// What a service has done with a [`ServiceFiring`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FiringOutcome {
    /// The reminder ends. That takes a commit, unless the service has deleted or replaced it.
    Done,
    /// The service has the work in memory. The reminder stays due, so the next owner fires it at
    /// once. This owner may fire it again, and does so after [`OwnedEpoch::refire`].
    Held,
    /// No reminder of this type can be handled until [`OwnedEpoch::refire`]. They take no memory
    /// meanwhile.
    NoHost,
    /// The reminder fires again after a short delay.
    Again,
}

/// The handle through which a service acts as the owner of a partition. Clones share it. Reads and
/// commits fail after the epoch.
#[derive(Clone)]
pub struct OwnedEpoch {
    pub(super) range: HashRange,
    pub(super) clock: OwnClock,
    pub(super) lease: OwnerLease,
    pub(super) scheduler: Arc<TurnScheduler>,
    pub(super) reads: OwnerReads,
    pub(super) writes: Arc<OwnerWrites>,
}

impl OwnedEpoch {
    /// The partition that this node owns in the epoch.
    pub fn partition(&self) -> PartitionId {
        self.scheduler.partition()
    }

    /// The keys that the partition has in the epoch.
    pub fn range(&self) -> HashRange {
        self.range
    }

    /// The number of the claim with which the epoch began.
    pub fn epoch(&self) -> Epoch {
        self.lease.epoch()
    }

    /// Checks the owner lease. Call it right before an effect outside the log.
    ///
    /// # Errors
    ///
    /// [`Error::NotServing`] if this node may not act as the owner at this moment. The lease may
    /// still be renewed.
    pub fn check(&self) -> Result<(), Error> {
        Ok(self.lease.check()?)
    }

    /// Returns the wall-clock time by which to decide what is due.
    ///
    /// Returns `None` if the clock was set forward a moment ago, and may be wrong.
    pub fn trusted_time(&self) -> Option<Timestamp> {
        let (now, wall) = clock::monotonic_and_wall();
        self.clock.is_trusted(now, wall).then_some(wall)
    }

    /// Reads rows on a blocking thread, between two checks of the lease.
    ///
    /// # Errors
    ///
    /// As [`Self::check`]. [`Error::Storage`] if `read` fails.
    pub async fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&PartitionReader) -> Result<R, callboard_storage::Error> + Send + 'static,
    ) -> Result<R, Error> {
        self.reads.scan(read).await
    }

    /// Returns a reader that does not check the lease.
    ///
    /// Use it for rows that never change, and on a worker thread only for lookups that do not
    /// block.
    pub fn reader(&self) -> &PartitionReader {
        self.reads.reader()
    }

    /// Proposes one command, and waits until it has been applied. It waits for no mailbox and no
    /// other command, and is accepted even if the disk is nearly full. Only a full disk refuses one
    /// that adds rows. If the caller stops waiting, it may still be applied.
    ///
    /// # Errors
    ///
    /// [`Error::Unknown`] if the command may be in the log. After any other error, nothing was
    /// written.
    pub async fn commit(&self, key: ActorKey, ops: Vec<ActorOp>) -> Result<(), Error> {
        self.commit_with(key, ops, Vec::new()).await
    }

    /// Commits like [`Self::commit`], and changes
    /// [companions](callboard_types::companion_storage_key) of `key` in the same log entry. These
    /// are keys that belong to `key`, and are stored in its partition.
    ///
    /// If `ops` are rejected, the companions stay unchanged. Their operations must have no
    /// conditions.
    ///
    /// # Errors
    ///
    /// As [`Self::commit`].
    pub async fn commit_with(
        &self,
        key: ActorKey,
        ops: Vec<ActorOp>,
        companions: Vec<(ActorKey, ActorOp)>,
    ) -> Result<(), Error> {
        self.writes.check_space_for_copies(&ops)?;

        let write = StateWrite {
            author: None,
            ops,
            now: clock::wall(),
        };
        self.writes.propose_with(key, write, companions).await
    }

    /// Checks that the disks have space for writes. Call it before a commit that accepts new work
    /// from an app.
    ///
    /// # Errors
    ///
    /// [`Error::DiskFull`] if writes of state are refused, because a disk is nearly full.
    pub fn check_disk_space(&self) -> Result<(), Error> {
        self.writes.check_disk_space()
    }

    /// Whether the topics exceed their share of a disk that has a replica of the partition.
    pub fn are_topics_over_budget(&self) -> bool {
        self.writes.are_topics_over_budget()
    }

    /// Checks that no restore holds the key. Call it before reading rows that belong together.
    ///
    /// # Errors
    ///
    /// [`Error::Rejected`] if a restore holds the key, which may have only a part of its rows.
    pub fn check_not_restoring(&self, key: &ActorKey) -> Result<(), Error> {
        if self.writes.restore_hold().covers(key) {
            Err(CommandRejection::Restoring.into())
        } else {
            Ok(())
        }
    }

    /// Ends [`FiringOutcome::Held`] for all reminders, and [`FiringOutcome::NoHost`] for the actor
    /// types that `has_host` accepts. Call it whenever the result of `has_host` changes. `has_host`
    /// runs under the lock of the owner's table.
    ///
    /// It costs a scan of the due reminders, and no commit. After a long scan, the next one waits.
    pub fn refire(&self, has_host: impl Fn(&str) -> bool) {
        self.scheduler
            .table()
            .due
            .refire(|_, actor_type| has_host(actor_type));
        self.scheduler.maintenance_wake.notify_one();
    }

    /// Begins work that a planned move and a stop wait for, up to 20 s. Turns continue meanwhile.
    ///
    /// # Errors
    ///
    /// [`Error::NotServing`] if the node stops or hands the partition over, or if a restore holds
    /// all data. [`Self::wait_until_accepting_work`] waits for the end of that.
    pub fn begin_work(&self) -> Result<RunningJob, Error> {
        if self.writes.restore_hold().scope == HoldScope::Whole {
            return Err(Error::NotServing(self.partition()));
        }
        RunningJob::begin(&self.scheduler)
    }

    /// Waits until a disk check finds that a replica of the partition needs the space that retained
    /// events occupy.
    pub async fn eviction_due(&self) {
        self.writes.eviction_due().await;
    }

    /// Waits until [`Self::begin_work`] may succeed. If the partition moves, this never returns.
    pub async fn wait_until_accepting_work(&self) {
        while self.begin_work().is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

type AddedServices = Vec<Weak<dyn OwnerService>>;

/// The services of one node. Clones share them. They are held weakly, because a service holds the
/// actor runtime.
#[derive(Clone, Default)]
pub struct OwnerServices(watch::Sender<AddedServices>);

impl OwnerServices {
    pub(crate) fn add(&self, service: Weak<dyn OwnerService>) {
        self.0.send_modify(|services| services.push(service));
    }
}

/// The services of one epoch.
pub(super) struct EpochServices {
    epoch: OwnedEpoch,
    instances: RwLock<Vec<Arc<dyn EpochService>>>,
    calls: RwLock<EpochCalls>,
}

impl EpochServices {
    pub fn new(epoch: OwnedEpoch) -> Self {
        Self {
            epoch,
            instances: RwLock::default(),
            calls: RwLock::default(),
        }
    }

    /// Runs the services of the node, also those that are added later, until this is dropped at the
    /// end of the epoch.
    pub async fn run(&self, services: &OwnerServices) {
        let mut added = services.0.subscribe();
        let mut running = FuturesUnordered::new();
        let mut seen_count = 0;

        loop {
            let new_services: AddedServices = added
                .borrow_and_update()
                .iter()
                .skip(seen_count)
                .cloned()
                .collect();
            seen_count += new_services.len();

            for service in new_services {
                if let Some(service) = service.upgrade() {
                    let instance = service.begin(self.epoch.clone());
                    self.instances.write().push(instance.clone());
                    instance.clone().serve(&mut self.calls.write());
                    running.push(instance.run());
                }
            }

            tokio::select! {
                biased;
                // `services` has a sender, so this cannot fail.
                _ = added.changed() => {}
                Some(()) = running.next() => {}
            }
        }
    }

    pub fn notify_applied(&self, effects: &[PartitionEffect]) {
        for service in self.instances.read().iter() {
            service.on_applied(effects);
        }
    }

    pub fn notify_imported(&self, actor: &ActorKey) {
        if actor.is_service_key() {
            for service in self.instances.read().iter() {
                service.on_imported(actor);
            }
        }
    }

    /// Passes a due reminder to the service to which it belongs.
    pub async fn fire(&self, firing: &ServiceFiring) -> FiringOutcome {
        let handler = self
            .instances
            .read()
            .iter()
            .find_map(|service| service.clone().fire(firing));
        match handler {
            Some(outcome) => outcome.await,
            // No service claims the key yet: the node may still be starting.
            None => FiringOutcome::Again,
        }
    }

    /// Passes a request to the handler of its call.
    ///
    /// The router retries if the service has not begun, because the node may still be starting.
    pub async fn handle_request(&self, request: &ServiceRequest) -> Result<Bytes, Error> {
        let handler = self.calls.read().0.get(&*request.service).cloned();
        let handler = handler.ok_or(Error::NotServing(self.epoch.partition()))?;
        handler(request).await
    }

    /// Drops the services, because the epoch has ended.
    pub fn end(&self) {
        let instances = std::mem::take(&mut *self.instances.write());
        let calls = std::mem::take(&mut *self.calls.write());
        drop((instances, calls));
    }
}
