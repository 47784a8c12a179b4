//! Sends a snapshot to one replica: an offer, the chunks, and an end. `group/snapshot_transfer.rs`
//! receives it.
//!
//! As many chunks are in flight as the [`SendWindow`] allows, and all snapshots of the node share
//! one rate. The receiver puts the chunks in order and ignores duplicates. So a chunk is
//! simply sent again if its connection is lost, and so is the end. A long transfer survives that.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use callboard_proto::raft::message::Body;
use callboard_proto::raft::{SnapshotChunk, SnapshotEnd};
use futures_util::stream::{self, FusedStream, FuturesOrdered, Stream, StreamExt};
use openraft::errors::{ErrorSource, StreamingError, Unreachable};
use openraft::impls::BoxedErrorSource;
use openraft::{RPCTypes, StorageError};
use tokio::time::Instant;

use super::link::{ReplicaLink, transmission_time};
use super::transfers::{LogOutgrown, RestartCause, TransferKey};
use super::window::SendWindow;
use super::{RaftLane, TransportError};
use crate::convert::peer::{ReplicaResponse, SnapshotReceipt, snapshot_begin_to_proto};
use crate::state::snapshot::{GroupSnapshot, SnapshotChunks};
use crate::type_config::{TypeConfig, Vote};

/// How long the receiver may take for one step, beside the time for its bytes. A step is also
/// repeated for this long.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the receiver may take to install the rows.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before a step is retried.
const RETRY_DELAY: Duration = Duration::from_millis(200);

type SnapshotError = StreamingError<TypeConfig>;

/// Sends one snapshot. When it is dropped before the snapshot has arrived, the leader stops keeping
/// log entries for the replica.
pub struct SnapshotSender<'l> {
    link: &'l ReplicaLink,
    vote: Vote,
    key: TransferKey,
    /// The id that identifies the snapshot in its messages.
    id: u64,
    has_arrived: bool,
}

impl<'l> SnapshotSender<'l> {
    pub fn new(link: &'l ReplicaLink, vote: Vote) -> Self {
        Self {
            link,
            vote,
            key: link.transfer_key(&vote),
            id: rand::random(),
            has_arrived: false,
        }
    }

    /// Sends the snapshot, and returns the vote of the receiver. If that is higher than the
    /// sender's, it has not installed the snapshot.
    pub async fn send(mut self, snapshot: GroupSnapshot) -> Result<Vote, SnapshotError> {
        let network = &self.link.network;
        let index = snapshot.meta.last_log_id.map_or(0, |last| last.index);

        network
            .transfers
            .snapshot_offered(self.key, index, Instant::now());
        let offer = self
            .link
            .encode(Body::SnapshotBegin(snapshot_begin_to_proto(
                self.id,
                &self.vote,
                &snapshot.meta,
            )));
        let replaced = match self
            .send_step(offer, STEP_TIMEOUT)
            .await
            .map_err(|error| self.to_snapshot_error(error))?
        {
            SnapshotReceipt::Vote(vote) => return Ok(vote),
            SnapshotReceipt::Replaces => Some(RestartCause::Interrupted),
            SnapshotReceipt::Continue => None,
        };

        let (bytes, chunks) =
            read_blocking(snapshot.snapshot, |chunks| chunks.estimate_bytes()).await?;
        let restarts = network
            .transfers
            .snapshot_began(self.key, bytes, replaced, Instant::now());
        self.log_start(bytes, restarts);
        let chunk_count = self.send_chunks(chunks).await?;

        let end = self.link.encode(Body::SnapshotEnd(SnapshotEnd {
            transfer: self.id,
            chunks: chunk_count,
        }));
        let receipt = self
            .send_step_with_retry(end, INSTALL_TIMEOUT)
            .await
            .map_err(|error| self.to_snapshot_error(error))?;
        let SnapshotReceipt::Vote(vote) = receipt else {
            return Err(self.to_snapshot_error(
                self.link
                    .unexpected_response(&ReplicaResponse::Received(receipt)),
            ));
        };

        self.has_arrived = true;
        let log_end = network.log_end.borrow().map_or(0, |last| last.index);
        // The error needs no handling: if the entries after the snapshot were purged meanwhile,
        // openraft sends another snapshot.
        let _ = network
            .transfers
            .log_advanced(self.key, index, log_end, Instant::now());
        Ok(vote)
    }

    /// Sends all chunks within the window, and returns how many there were.
    async fn send_chunks(&self, chunks: SnapshotChunks) -> Result<u64, SnapshotError> {
        let mut chunks = pin!(self.paced_chunks(chunks).fuse());
        let mut window = SendWindow::new(Instant::now());
        let mut in_flight = FuturesOrdered::new();
        let mut sequence = 0;

        loop {
            tokio::select! {
                biased;
                Some(response) = in_flight.next() => self.on_response(response, &mut window)?,
                chunk = chunks.next(), if window.is_open() && !chunks.is_terminated() => {
                    if let Some(chunk) = chunk {
                        let chunk: Bytes = chunk?;
                        window.on_sent(chunk.len());
                        in_flight.push_back(self.send_chunk(sequence, chunk, window.bytes()));
                        sequence += 1;
                    }
                }
                else => return Ok(sequence),
            }
        }
    }

    fn on_response(
        &self,
        response: Result<(usize, Instant), TransportError>,
        window: &mut SendWindow,
    ) -> Result<(), SnapshotError> {
        let (bytes, sent_at) = response.map_err(|error| self.to_snapshot_error(error))?;
        let now = Instant::now();
        window.on_response(bytes, sent_at, now);

        let advanced = self
            .link
            .network
            .transfers
            .snapshot_advanced(self.key, bytes as u64, now);
        advanced.map_err(|outgrown: LogOutgrown| Unreachable::from_string(outgrown).into())
    }

    /// Streams the chunks as fast as the node's rate limit allows.
    fn paced_chunks(
        &self,
        chunks: SnapshotChunks,
    ) -> impl Stream<Item = Result<Bytes, SnapshotError>> {
        stream::try_unfold(chunks, move |chunks| async move {
            let (Some(chunk), rest) =
                read_blocking(chunks, |chunks| chunks.next().transpose()).await?
            else {
                return Ok(None);
            };

            let wait = self.link.network.rate.charge(chunk.len(), Instant::now());
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
            Ok(Some((chunk, rest)))
        })
    }

    /// Sends one chunk, and returns its size and send time. `in_flight` counts its bytes and those
    /// of earlier chunks without a response.
    async fn send_chunk(
        &self,
        sequence: u64,
        chunk: Bytes,
        in_flight: usize,
    ) -> Result<(usize, Instant), TransportError> {
        let bytes = chunk.len();
        let message = self.link.encode(Body::SnapshotChunk(SnapshotChunk {
            transfer: self.id,
            sequence,
            chunk,
        }));

        let sent_at = Instant::now();
        match self
            .send_step_with_retry(message, STEP_TIMEOUT + transmission_time(in_flight))
            .await?
        {
            SnapshotReceipt::Continue => Ok((bytes, sent_at)),
            other @ (SnapshotReceipt::Replaces | SnapshotReceipt::Vote(_)) => Err(self
                .link
                .unexpected_response(&ReplicaResponse::Received(other))),
        }
    }

    /// Sends one step, and retries for up to `STEP_TIMEOUT` while the connection is lost.
    async fn send_step_with_retry(
        &self,
        message: Bytes,
        timeout: Duration,
    ) -> Result<SnapshotReceipt, TransportError> {
        let mut lost_since = None;
        loop {
            let response = self.send_step(message.clone(), timeout).await;
            let is_lost = matches!(
                response,
                Err(TransportError::Unreachable(_) | TransportError::Lost(_))
            );
            if !is_lost || lost_since.get_or_insert_with(Instant::now).elapsed() >= STEP_TIMEOUT {
                return response;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn send_step(
        &self,
        message: Bytes,
        timeout: Duration,
    ) -> Result<SnapshotReceipt, TransportError> {
        match self.link.call(RaftLane::Bulk, message, timeout).await? {
            ReplicaResponse::Received(receipt) => Ok(receipt),
            other @ (ReplicaResponse::Appended(_)
            | ReplicaResponse::Voted(_)
            | ReplicaResponse::Transferred(_)) => Err(self.link.unexpected_response(&other)),
        }
    }

    fn to_snapshot_error(&self, error: TransportError) -> SnapshotError {
        tracing::debug!(
            group = %self.link.network.group,
            node = %self.link.member.node,
            %error,
            "a snapshot has failed"
        );
        self.link
            .to_rpc_error(RPCTypes::InstallSnapshot, STEP_TIMEOUT, error)
            .into()
    }

    fn log_start(&self, bytes: u64, restarts: Option<(u32, RestartCause)>) {
        let group = self.link.network.group;
        let node = self.link.member.node;
        match restarts {
            None => tracing::info!(%group, %node, bytes, "this node sends a snapshot"),
            // Log ever more rarely, because a node with a full disk refuses several snapshots in a
            // second.
            Some((restarts, cause)) if restarts.is_power_of_two() => {
                tracing::warn!(
                    %group, %node, bytes, restarts, ?cause,
                    "a transfer starts again with another snapshot"
                );
            }
            Some(_) => {}
        }
    }
}

impl Drop for SnapshotSender<'_> {
    fn drop(&mut self) {
        if !self.has_arrived {
            self.link.network.transfers.release(self.key);
        }
    }
}

/// Reads from the snapshot on a blocking thread.
///
/// Corruption fails only this transfer. Reporting it as a storage error would stop the node, which
/// may have the only replica, or a vote that its groups need.
async fn read_blocking<T: Send + 'static>(
    mut chunks: SnapshotChunks,
    step: fn(&mut SnapshotChunks) -> Result<T, callboard_storage::Error>,
) -> Result<(T, SnapshotChunks), SnapshotError> {
    let read = tokio::task::spawn_blocking(move || step(&mut chunks).map(|value| (value, chunks)));
    let storage_error = |error: &dyn std::fmt::Display| {
        StreamingError::StorageError(StorageError::read_snapshot(
            None,
            BoxedErrorSource::from_string(error),
        ))
    };

    match read.await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) if error.is_corruption() => {
            Err(StreamingError::Unreachable(Unreachable::from_string(error)))
        }
        Ok(Err(error)) => Err(storage_error(&error)),
        Err(error) => Err(storage_error(&error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn damaged_rows_fail_a_snapshot_and_do_not_end_its_sender() {
        let chunks = SnapshotChunks::new(std::iter::once(Err(crate::convert::corrupt(
            "row",
            "a bit has changed",
        ))));
        let read = read_blocking(chunks, |chunks| chunks.next().transpose()).await;
        assert!(matches!(read, Err(StreamingError::Unreachable(_))));
    }
}
