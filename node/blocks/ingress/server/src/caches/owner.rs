//! The shared cache of API proxies, at the owner of its partition.
//!
//! All nodes send their changes here, and one writer applies them, so that it can enforce the size
//! budgets. The owner also lists recent removals, by which nodes invalidate the responses in their
//! own memory.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors::Actors;
use callboard_actors::owner::{EpochCalls, EpochService, Error, OwnedEpoch, OwnerService};
use callboard_base::clock;
use callboard_ingress_core::cache::CacheError;
use callboard_machine::partition::PartitionEffect;
use callboard_types::bucket::{CACHES_STORE, StateBucket};
use callboard_types::{ActorKey, GatewayIdentity};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::removals::{AgedRemovals, RecentRemovals};
use super::writer::{CacheChange, CacheWriter, QueuedCacheChange};

/// The maximum number of changes that wait for the writer. All of them fit into one command.
const MAX_QUEUED_CHANGES: usize = 1_024;
/// The maximum total size of the waiting changes.
const MAX_QUEUED_BYTES: u32 = 8 << 20;

/// Identifies the cache of one environment.
#[derive(Serialize, Deserialize)]
pub struct CacheBucket {
    pub namespace: String,
    pub environment: String,
}

/// Changes a cache.
#[derive(Serialize, Deserialize)]
pub struct ChangeCache(pub CacheBucket, pub CacheChange);

/// Lists the recent removals.
#[derive(Serialize, Deserialize)]
pub struct ListCacheRemovals {
    pub max_age: Duration,
}

callboard_network::declare_calls! {
    "ingress-cache" from GatewaysIf(changes_own_cache):
        ChangeCache => Result<(), CacheError>, Error;
    "ingress-cache-removals" from Ingress: ListCacheRemovals => AgedRemovals, Error;
}

/// Whether a gateway is an ingress, and the cache is one of its namespace.
fn changes_own_cache(ChangeCache(bucket, _): &ChangeCache, gateway: &GatewayIdentity) -> bool {
    gateway.is_ingress() && gateway.is_in(&bucket.namespace)
}

/// Starts a `CacheOwner` for each epoch in which this node owns a partition.
pub struct CacheService {
    actors: Actors,
}

impl CacheService {
    /// Adds the service to the node's partition owners, which hold it only weakly. Each node that may
    /// own a partition needs it, even one without an ingress.
    pub fn register(actors: &Actors) -> Arc<Self> {
        let service = Arc::new(Self {
            actors: actors.clone(),
        });
        actors.add_service(&service);
        service
    }
}

/// Serves the caches of one partition for one epoch.
struct CacheOwner {
    epoch: OwnedEpoch,
    queue: mpsc::Sender<QueuedCacheChange>,
    queue_bytes: Arc<Semaphore>,
    /// The writer, until `run` takes it.
    writer: Mutex<Option<CacheWriter>>,
    /// The removals of all environments in this partition. One from another environment only costs
    /// a node a cache miss.
    removals: Mutex<RecentRemovals>,
}

impl CacheBucket {
    pub fn actor_key(&self) -> ActorKey {
        let bucket = StateBucket {
            namespace: self.namespace.clone(),
            store: CACHES_STORE.to_owned(),
            prefix: self.environment.replace('\0', ""),
            partition_key: String::new(),
        };
        bucket.storage_key()
    }
}

impl OwnerService for CacheService {
    fn begin(self: Arc<Self>, epoch: OwnedEpoch) -> Arc<dyn EpochService> {
        let (queue, changes) = mpsc::channel(MAX_QUEUED_CHANGES);
        Arc::new(CacheOwner {
            writer: Mutex::new(Some(CacheWriter::new(
                self.actors.clone(),
                epoch.clone(),
                changes,
            ))),
            epoch,
            queue,
            queue_bytes: Arc::new(Semaphore::new(MAX_QUEUED_BYTES as usize)),
            removals: Mutex::new(RecentRemovals::new(clock::monotonic())),
        })
    }
}

impl EpochService for CacheOwner {
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        let writer = self.writer.lock().take();
        Box::pin(async {
            if let Some(writer) = writer {
                writer.run().await;
            }
        })
    }

    fn on_applied(&self, _: &[PartitionEffect]) {}

    fn serve(self: Arc<Self>, calls: &mut EpochCalls) {
        calls.serve_sized(&self, Self::change);
        calls.serve(&self, Self::list_removals);
    }
}

impl CacheOwner {
    async fn list_removals(
        self: Arc<Self>,
        ListCacheRemovals { max_age }: ListCacheRemovals,
    ) -> Result<AgedRemovals, Error> {
        self.epoch.check()?;
        Ok(self.removals.lock().latest(max_age, clock::monotonic()))
    }

    /// Queues a change for the writer, and waits for its outcome.
    async fn change(
        self: Arc<Self>,
        ChangeCache(bucket, change): ChangeCache,
        bytes: usize,
    ) -> Result<Result<(), CacheError>, Error> {
        self.epoch.check()?;
        let Ok(bytes @ ..=MAX_QUEUED_BYTES) = u32::try_from(bytes) else {
            return Ok(Err(CacheError::TooLarge));
        };

        if let CacheChange::Remove(removal) = &change {
            self.removals
                .lock()
                .push(removal.clone(), clock::monotonic());
        }

        let not_serving = || Error::NotServing(self.epoch.partition());
        let permit = self
            .queue_bytes
            .clone()
            .acquire_many_owned(bytes)
            .await
            .map_err(|_| not_serving())?;

        let (caller, response) = oneshot::channel();
        let queued = QueuedCacheChange {
            bucket: bucket.actor_key(),
            change,
            caller,
            _permit: permit,
        };
        self.queue.send(queued).await.map_err(|_| not_serving())?;

        response
            .await
            .map_err(|_| Error::Unknown("the cache has moved to another node".into()))
    }
}

#[cfg(test)]
mod tests {
    use callboard_ingress_core::cache::{CacheEntryId, CacheRemoval};
    use callboard_types::{GatewayRole, ProofId};

    use super::*;

    #[test]
    fn only_an_ingress_changes_a_cache_and_only_one_of_its_namespace() {
        let bucket = CacheBucket {
            namespace: "edge".to_owned(),
            environment: "default".to_owned(),
        };
        let removal = CacheRemoval::WithChildren(CacheEntryId::ROOT);
        let change = ChangeCache(bucket, CacheChange::Remove(removal));

        for (role, namespace, is_allowed) in [
            (GatewayRole::Ingress, "edge", true),
            (GatewayRole::Ingress, "dev", false),
            (GatewayRole::Sidecar, "edge", false),
        ] {
            let gateway = GatewayIdentity {
                role,
                namespace: namespace.to_owned(),
                app_id: "app".to_owned(),
                proof: ProofId(1),
            };
            assert_eq!(
                changes_own_cache(&change, &gateway),
                is_allowed,
                "{gateway:?}"
            );
        }
    }
}
