//! Receives a snapshot chunk by chunk, and *stages* it: writes its rows under a new key prefix that
//! no replica uses yet. Raft gets it only when it is complete.
//!
//! One thread takes the chunks of a transfer out of a short queue and stages them. A chunk is
//! acknowledged when it is in the queue, so the sender goes as fast as the disk. A chunk that has
//! overtaken another one waits for it, and one that comes twice is only acknowledged. A group takes
//! one snapshot at a time: a later transfer ends the former, whose sender has given up. A transfer
//! without new chunks ends after a while. A transfer that does not finish leaves no rows.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use callboard_storage::{Error, StateDb};
use callboard_types::GroupId;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinHandle;

use super::replica::GroupReplica;
use crate::convert::corrupt;
use crate::convert::peer::SnapshotReceipt;
use crate::network::ReceiveError;
use crate::state::row_prefixes::RowPrefixes;
use crate::state::snapshot::{self, GroupSnapshot, SnapshotChunks, StagedRows};
use crate::type_config::{LogId, SnapshotMeta, Vote};

/// The number of chunks that may wait for the staging thread.
const QUEUE_CAPACITY: usize = 2;
/// The limits on what a transfer buffers in memory before its staging thread starts.
const MAX_BUFFERED_CHUNKS: usize = 64;
const MAX_BUFFERED_BYTES: usize = 1 << 20;
/// The time without a chunk after which a transfer is abandoned.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of snapshots that a node receives concurrently, over all its groups.
pub const MAX_CONCURRENT_SNAPSHOTS: usize = 4;

/// The node-wide resources for staging received snapshots.
#[derive(Clone)]
pub struct SnapshotStaging {
    pub db: Arc<dyn StateDb>,
    pub row_prefixes: Arc<RowPrefixes>,
    pub permits: Arc<Semaphore>,
}

/// Receives the snapshots of one replica.
pub struct IncomingSnapshot {
    group: GroupId,
    staging: SnapshotStaging,
    transfer: tokio::sync::Mutex<Option<SnapshotTransfer>>,
    /// The id of the last installed transfer, and the response to its end. The sender repeats the
    /// request if that response was lost.
    installed: Mutex<Option<(u64, Vote)>>,
    /// Whether the replica has received a snapshot or a part of one, and has not caught up since.
    /// A new leader cannot know that, so `begin` reports it.
    is_catching_up: AtomicBool,
}

/// A snapshot that is being received.
struct SnapshotTransfer {
    id: u64,
    vote: Vote,
    meta: SnapshotMeta,
    /// The number of the chunk that is to be staged next.
    next_sequence: watch::Sender<u64>,
    chunks: mpsc::Sender<Bytes>,
    staging_task: JoinHandle<Result<StagedRows, Error>>,
}

impl SnapshotTransfer {
    /// Ends the transfer early, and waits until its rows are deleted.
    async fn abort(self) {
        drop(self.chunks);
        // The task's error is expected, since the snapshot is not complete.
        drop(self.staging_task.await);
    }
}

impl IncomingSnapshot {
    pub fn new(group: GroupId, staging: SnapshotStaging) -> Self {
        Self {
            group,
            staging,
            transfer: tokio::sync::Mutex::new(None),
            installed: Mutex::default(),
            is_catching_up: AtomicBool::new(false),
        }
    }

    /// Records that the replica has all entries that its leader has committed.
    pub fn mark_caught_up(&self) {
        self.is_catching_up.store(false, Ordering::Relaxed);
    }

    fn busy(&self, reason: &str) -> ReceiveError {
        ReceiveError::Busy(format!("a snapshot of {}: {reason}", self.group))
    }

    /// Starts transfer `id`, aborting any earlier one. `current` is the vote of this replica.
    pub async fn begin(
        &self,
        id: u64,
        vote: Vote,
        meta: SnapshotMeta,
        current: Vote,
    ) -> Result<SnapshotReceipt, ReceiveError> {
        let mut slot = self.transfer.lock().await;
        // A leader with a lower vote has been replaced. Raft itself checks the vote again when all
        // rows are here.
        if current > vote {
            return Ok(SnapshotReceipt::Vote(current));
        }

        if let Some(former) = slot.take() {
            former.abort().await;
        }
        let permit = self.staging.permits.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| self.busy("this node receives as many as it takes at once"))?;

        let (chunks, queue) = mpsc::channel(QUEUE_CAPACITY);
        let staging_task =
            tokio::spawn(stage(self.staging.clone(), meta.last_log_id, queue, permit));
        *slot = Some(SnapshotTransfer {
            id,
            vote,
            meta,
            next_sequence: watch::Sender::new(0),
            chunks,
            staging_task,
        });

        Ok(if self.is_catching_up.load(Ordering::Relaxed) {
            SnapshotReceipt::Replaces
        } else {
            SnapshotReceipt::Continue
        })
    }

    /// Queues a chunk for staging, after waiting for all earlier chunks. A duplicate is only
    /// acknowledged.
    pub async fn receive_chunk(
        &self,
        id: u64,
        sequence: u64,
        chunk: Bytes,
    ) -> Result<SnapshotReceipt, ReceiveError> {
        let unknown = || self.busy("no such transfer");
        let has_id = |transfer: &&SnapshotTransfer| transfer.id == id;
        let mut next = self
            .transfer
            .lock()
            .await
            .as_ref()
            .filter(has_id)
            .ok_or_else(unknown)?
            .next_sequence
            .subscribe();
        let is_due = async { next.wait_for(|next| *next >= sequence).await.is_ok() };
        if tokio::time::timeout(IDLE_TIMEOUT, is_due).await != Ok(true) {
            return Err(self.busy("an earlier chunk has not come"));
        }

        let mut slot = self.transfer.lock().await;
        let transfer = slot.as_ref().filter(has_id).ok_or_else(unknown)?;
        if *transfer.next_sequence.borrow() > sequence {
            return Ok(SnapshotReceipt::Continue);
        }

        if transfer.chunks.send(chunk).await.is_ok() {
            transfer.next_sequence.send_modify(|next| *next += 1);
            self.is_catching_up.store(true, Ordering::Relaxed);
            return Ok(SnapshotReceipt::Continue);
        }
        // The queue is closed, so the staging task has ended. Report why.
        Err(self.staging_error(slot.take().ok_or_else(unknown)?.staging_task.await))
    }

    /// Completes a transfer. Raft installs the staged rows, or refuses them because of a later
    /// vote.
    pub async fn end(
        &self,
        id: u64,
        chunks: u64,
        replica: &GroupReplica,
    ) -> Result<SnapshotReceipt, ReceiveError> {
        let mut slot = self.transfer.lock().await;
        if let Some((_, vote)) = self
            .installed
            .lock()
            .filter(|(installed, _)| *installed == id)
        {
            return Ok(SnapshotReceipt::Vote(vote));
        }

        if slot
            .as_ref()
            .is_none_or(|transfer| transfer.id != id || *transfer.next_sequence.borrow() != chunks)
        {
            return Err(self.busy("no such transfer"));
        }
        let Some(transfer) = slot.take() else {
            return Err(self.busy("no such transfer"));
        };

        drop(transfer.chunks);
        let staged = match transfer.staging_task.await {
            Ok(Ok(staged)) => staged,
            failure => return Err(self.staging_error(failure)),
        };

        let last_split = staged
            .last_split()
            .map_err(|error| ReceiveError::Malformed(error.to_string()))?;
        if let Some(split) = last_split {
            apply_split_first(replica, transfer.vote, split).await?;
        }

        let snapshot = GroupSnapshot {
            meta: transfer.meta,
            snapshot: SnapshotChunks::Staged(staged),
        };
        let installed = replica
            .call_core(replica.raft.install_full_snapshot(transfer.vote, snapshot))
            .await;
        let vote = installed.map_err(ReceiveError::Stopped)?.vote;
        *self.installed.lock() = Some((id, vote));
        Ok(SnapshotReceipt::Vote(vote))
    }

    /// Aborts a running transfer, and deletes its rows.
    pub async fn close(&self) {
        if let Some(transfer) = self.transfer.lock().await.take() {
            transfer.abort().await;
        }
    }

    fn staging_error<T>(
        &self,
        staged: Result<Result<T, Error>, tokio::task::JoinError>,
    ) -> ReceiveError {
        match staged {
            Ok(Ok(_)) => self.busy("it has ended already"),
            Ok(Err(error)) => ReceiveError::Malformed(error.to_string()),
            Err(error) => ReceiveError::Stopped(error.to_string()),
        }
    }
}

/// Applies a stored split before a snapshot is installed, so that this replica creates the child.
///
/// The snapshot has only the parent's half, and this replica may be one of the majority on which
/// the other half relies. The snapshot proves that the entry `split` is committed, so this tells
/// Raft what a heartbeat of the leader would. A replica without that entry responds with a
/// conflict.
async fn apply_split_first(
    replica: &GroupReplica,
    vote: Vote,
    split: LogId,
) -> Result<(), ReceiveError> {
    if replica.state.last_applied() >= Some(split) || replica.log.last() < Some(split) {
        return Ok(());
    }

    let commit = AppendEntriesRequest {
        vote,
        prev_log_id: Some(split),
        entries: Vec::new(),
        leader_commit: Some(split),
    };
    if replica
        .call_core(replica.raft.append_entries(commit))
        .await
        .map_err(ReceiveError::Stopped)?
        .is_ok()
    {
        let wait = replica.raft.wait(Some(IDLE_TIMEOUT));
        let applied = wait
            .applied_index_at_least(Some(split.index), "the split is applied")
            .await;
        applied.map_err(|error| ReceiveError::Busy(error.to_string()))?;
    }
    Ok(())
}

/// Writes the rows of a snapshot into the store while its chunks arrive. The thread for that begins
/// only after the first chunks: it never waits for the network if the snapshot is small.
async fn stage(
    staging: SnapshotStaging,
    expected: Option<LogId>,
    mut queue: mpsc::Receiver<Bytes>,
    _permit: OwnedSemaphorePermit,
) -> Result<StagedRows, Error> {
    let mut buffered: Vec<Bytes> = Vec::new();
    while buffered.len() < MAX_BUFFERED_CHUNKS
        && buffered.iter().map(Bytes::len).sum::<usize>() < MAX_BUFFERED_BYTES
        && let Some(chunk) = next_chunk(&mut queue).await
    {
        buffered.push(chunk?);
    }

    let runtime = tokio::runtime::Handle::current();
    let staged = tokio::task::spawn_blocking(move || {
        let rest = std::iter::from_fn(|| runtime.block_on(next_chunk(&mut queue)));
        snapshot::stage(
            staging.db,
            &staging.row_prefixes,
            expected,
            buffered.into_iter().map(Ok).chain(rest),
        )
    });
    staged.await.map_err(|_| Error::Stopped)?
}

async fn next_chunk(queue: &mut mpsc::Receiver<Bytes>) -> Option<Result<Bytes, Error>> {
    match tokio::time::timeout(IDLE_TIMEOUT, queue.recv()).await {
        Ok(chunk) => chunk.map(Ok),
        Err(_) => Some(Err(corrupt("snapshot", "its sender has stopped"))),
    }
}
