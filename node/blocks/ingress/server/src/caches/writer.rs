//! Commits the changes to the shared cache of API proxies, in their order. Changes that arrive
//! during a commit share the next one.
//!
//! A *ledger* tracks how much of its size budget each proxy uses in a bucket (the cache of one
//! environment). A bucket has one writer, so its ledger needs no lock and is not stored. It is
//! rebuilt from the store when it is first needed, and after a commit has failed. A restore or an
//! import bypasses it, so an old ledger is also rebuilt after it has refused an entry. All changes
//! wait for a rebuild.
//!
//! Only budgets depend on the ledger: a purge reads the store.

use std::collections::HashMap;
use std::time::Duration;

use callboard_actors::owner::OwnedEpoch;
use callboard_actors::{Actors, Error};
use callboard_base::clock;
use callboard_ingress_core::cache::{
    CacheCharge, CacheEntryId, CacheError, CacheLedger, CacheRemoval, CacheRow, CacheWrite,
};
use callboard_machine::partition::ActorOp;
use callboard_types::{ActorKey, Timestamp};
use callboard_util::Instant;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

/// How long the refusals of a ledger are trusted.
const RECOUNT_AFTER: Duration = Duration::from_secs(600);
/// The delay after a failure. Without it, a store that refuses all writes would be scanned for a
/// new ledger all the time.
const FAILURE_BACKOFF: Duration = Duration::from_millis(500);
/// How many rows are read at a time.
const PAGE_ROWS: usize = 1_000;

#[derive(Serialize, Deserialize)]
pub enum CacheChange {
    Write(CacheWrite),
    Remove(CacheRemoval),
}

pub struct QueuedCacheChange {
    pub bucket: ActorKey,
    pub change: CacheChange,
    pub caller: oneshot::Sender<Result<(), CacheError>>,
    pub _permit: OwnedSemaphorePermit,
}

pub struct CacheWriter {
    actors: Actors,
    epoch: OwnedEpoch,
    queue: mpsc::Receiver<QueuedCacheChange>,
    /// The ledger of each bucket, with the time at which it was counted.
    ledgers: HashMap<ActorKey, (CacheLedger, Instant)>,
}

impl CacheWriter {
    pub fn new(
        actors: Actors,
        epoch: OwnedEpoch,
        queue: mpsc::Receiver<QueuedCacheChange>,
    ) -> Self {
        Self {
            actors,
            epoch,
            queue,
            ledgers: HashMap::new(),
        }
    }

    pub async fn run(mut self) {
        let mut waiting = Vec::new();
        let limit = self.queue.max_capacity();
        while self.queue.recv_many(&mut waiting, limit).await > 0 {
            while let Some(bucket) = waiting.first().map(|queued| queued.bucket.clone()) {
                let batch = waiting
                    .extract_if(.., |queued| queued.bucket == bucket)
                    .collect();
                // Boxed, because most partitions never have a change, and should not pay for the
                // size of this future.
                Box::pin(self.apply_and_respond(&bucket, batch)).await;
            }
        }
    }

    async fn apply_and_respond(&mut self, bucket: &ActorKey, batch: Vec<QueuedCacheChange>) {
        let outcomes = match self.apply(bucket, &batch).await {
            Ok(outcomes) => outcomes,
            Err(error) => {
                tracing::warn!(%error, "the cache of proxies cannot be changed");
                tokio::time::sleep(FAILURE_BACKOFF).await;
                vec![Err(CacheError::Unavailable); batch.len()]
            }
        };

        for (queued, outcome) in batch.into_iter().zip(outcomes) {
            // The caller may have left.
            let _ = queued.caller.send(outcome);
        }
    }

    /// Commits a batch of changes, and returns the outcome of each. On an error, the ledger is
    /// dropped.
    async fn apply(
        &mut self,
        bucket: &ActorKey,
        batch: &[QueuedCacheChange],
    ) -> Result<Vec<Result<(), CacheError>>, Error> {
        let (mut ledger, counted_at) = match self.ledgers.remove(bucket) {
            Some(cached) => cached,
            None => (self.rebuild_ledger(bucket).await?, clock::monotonic()),
        };

        let mut ops = Vec::new();
        let mut outcomes = vec![Ok(()); batch.len()];
        for (queued, outcome) in batch.iter().zip(&mut outcomes) {
            match &queued.change {
                CacheChange::Write(write) => match upsert(&mut ledger, write) {
                    Ok(op) => ops.push(op),
                    Err(error) => *outcome = Err(error),
                },
                CacheChange::Remove(CacheRemoval::Entry(id)) => ops.push(delete(&mut ledger, id)),
                CacheChange::Remove(CacheRemoval::WithChildren(parent)) => {
                    ops.push(delete(&mut ledger, parent));
                    self.commit(bucket, std::mem::take(&mut ops)).await?;
                    self.purge(bucket, parent, &mut ledger).await?;
                }
            }
        }
        self.commit(bucket, ops).await?;

        let is_recent = clock::monotonic().saturating_since(counted_at) < RECOUNT_AFTER;
        if is_recent || !outcomes.contains(&Err(CacheError::Full)) {
            self.ledgers.insert(bucket.clone(), (ledger, counted_at));
        }
        Ok(outcomes)
    }

    async fn rebuild_ledger(&self, bucket: &ActorKey) -> Result<CacheLedger, Error> {
        let mut ledger = CacheLedger::default();
        let mut after = CacheEntryId::ROOT;
        loop {
            let page = self
                .scan_children(bucket, CacheEntryId::ROOT, after)
                .await?;
            let Some((last, _)) = page.last() else {
                return Ok(ledger);
            };

            after = last.clone();
            for (id, charge) in page {
                if let Some(charge) = charge {
                    ledger.record(id, charge);
                }
            }
        }
    }

    /// Deletes all entries below `parent`, one page per commit.
    async fn purge(
        &self,
        bucket: &ActorKey,
        parent: &CacheEntryId,
        ledger: &mut CacheLedger,
    ) -> Result<(), Error> {
        let mut after = parent.clone();
        loop {
            let page = self.scan_children(bucket, parent.clone(), after).await?;
            let Some((last, _)) = page.last() else {
                return Ok(());
            };

            after = last.clone();
            let ops = page.iter().map(|(id, _)| delete(ledger, id)).collect();
            self.commit(bucket, ops).await?;
        }
    }

    /// Reads one page of the entries below `parent`. A row that cannot be decoded has no charge.
    async fn scan_children(
        &self,
        bucket: &ActorKey,
        parent: CacheEntryId,
        after: CacheEntryId,
    ) -> Result<Vec<(CacheEntryId, Option<CacheCharge>)>, Error> {
        let CacheEntryId(prefix) = parent;
        let CacheEntryId(after_key) = after;
        let cursor = (bucket.clone(), after_key);
        let page = self.epoch.read(move |reader| {
            let (bucket, _) = &cursor;
            let rows = reader.scan_state(Some(bucket), Some(&cursor), PAGE_ROWS, clock::wall())?;
            let entries = rows
                .into_iter()
                .take_while(|row| row.key.starts_with(&prefix))
                .map(|row| {
                    let expires_at = row.value.expires_at.map_or(i64::MAX, millis);
                    (
                        CacheEntryId(row.key),
                        CacheRow::decode(&row.value.value).map(|row| row.charge(expires_at)),
                    )
                });
            Ok(entries.collect())
        });
        Ok(page.await?)
    }

    /// Commits through the regular state write path, which checks the disk and the clock.
    async fn commit(&self, bucket: &ActorKey, ops: Vec<ActorOp>) -> Result<(), Error> {
        if ops.is_empty() {
            return Ok(());
        }
        Box::pin(self.actors.write(bucket, ops, clock::wall())).await
    }
}

fn upsert(ledger: &mut CacheLedger, write: &CacheWrite) -> Result<ActorOp, CacheError> {
    let now = clock::wall();
    let expires_at = now.saturating_add(write.time_to_live);
    let value = serde_json::to_vec(&write.row).map_err(|_| CacheError::Unavailable)?;

    ledger.admit(
        write.id.clone(),
        write.row.charge(millis(expires_at)),
        write.budget,
        millis(now),
    )?;

    Ok(ActorOp::Upsert {
        key: write.id.0.clone(),
        value: value.into(),
        expires_at: Some(expires_at),
    })
}

fn delete(ledger: &mut CacheLedger, id: &CacheEntryId) -> ActorOp {
    ledger.release(id);
    ActorOp::Delete { key: id.0.clone() }
}

fn millis(time: Timestamp) -> i64 {
    time.as_micros() / 1_000
}
