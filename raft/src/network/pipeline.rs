//! Sends the appends of a leader to one replica, several at a time. A write then waits one round
//! trip, and not for the append before it.
//!
//! # When an append is sent
//!
//! With nothing in flight, it is sent at once. Otherwise the [`SendWindow`] must have capacity, and
//! a small append must be some time after the last one ([`AppendProgress::spacing`]): many small
//! appends cost more than one batch. The next append is taken from openraft only then, so it has
//! all entries up to that moment, and only if the log has grown.
//!
//! # Order
//!
//! The links may reorder appends. So an append says that it is *pipelined*, and the replica then
//! waits for the entries before it (`group/server.rs`). If those do not come, the replica responds
//! with a conflict. That says nothing about its log, so the pipeline only starts again. openraft
//! gets the responses in the order of its requests.
//!
//! # The commit index
//!
//! Followers of a partition of actors learn up to [`COMMIT_DELAY`] later what is committed, so they
//! apply many entries in one batch. No call reads their state.
//!
//! Source: Ongaro's thesis, section 10.2.2.

use std::collections::VecDeque;
use std::time::Duration;

use callboard_proto::raft::Append;
use callboard_proto::raft::message::Body;
use callboard_types::GroupId;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, Fuse, FuturesOrdered, Stream, StreamExt};
use openraft::RPCTypes;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, ConflictHint};
use tokio::sync::watch;
use tokio::time::Instant;

use super::link::{ReplicaLink, RpcError, transmission_time};
use super::window::SendWindow;
use super::{RaftLane, TransportError};
use crate::convert::Storable;
use crate::convert::peer::{AppendResponse, ReplicaResponse, append_to_proto};
use crate::type_config::{LogId, TypeConfig, Vote};

/// The bytes in flight above which appends go over [`RaftLane::Bulk`], so that heartbeats do
/// not wait for them.
const BULK_THRESHOLD_BYTES: usize = 256 << 10;
/// The size at or above which an append counts as a full batch, so that the next one need not wait.
/// It also counts for the rate of transfers.
const BATCH_BYTES: usize = 32 << 10;
/// How long a replica may take for an append, beside the time for its bytes. TCP loses nothing, and
/// a link notices by itself that it is dead. A shorter time would only send the entries twice when
/// the link is full. A heartbeat has a shorter limit (`client.rs`).
const APPEND_TIMEOUT: Duration = Duration::from_secs(3);
/// The round-trip time below which a replica counts as near. A round trip to it costs a write less
/// than a smaller batch would.
const NEAR_ROUND_TRIP: Duration = Duration::from_millis(3);
/// The time between two small appends in flight to a near replica.
const NEAR_SPACING: Duration = Duration::from_millis(20);
/// The approximate number of small appends sent per round trip to a distant replica.
const APPENDS_PER_ROUND_TRIP: u32 = 16;
/// How much later than the leader a follower of a partition may learn what is committed.
const COMMIT_DELAY: Duration = Duration::from_millis(50);

/// An append, as openraft asks for it.
pub type AppendRequest = AppendEntriesRequest<TypeConfig>;
/// The result of an append, as reported to openraft.
pub type AppendOutcome = Result<AppendResult<TypeConfig>, RpcError>;

/// The leader's replication state for one replica, kept from one pipeline to the next.
pub struct AppendProgress {
    window: SendWindow,
    /// The vote of the leader that sends the appends.
    leader: Option<Vote>,
    /// The last entry that the replica has confirmed to this leader.
    acknowledged: Option<LogId>,
    /// Whether the last append had no response, or was refused. The next one then goes alone and
    /// has only one entry, so that little is wasted if the replica refuses again because its disk
    /// is full.
    has_failed: bool,
}

impl AppendProgress {
    pub fn new() -> Self {
        Self {
            window: SendWindow::new(Instant::now()),
            leader: None,
            acknowledged: None,
            has_failed: false,
        }
    }

    /// Returns the minimum delay between a small append that is still in flight and the next
    /// append.
    fn spacing(&self) -> Duration {
        match self.window.round_trip() {
            Some(round_trip) if round_trip >= NEAR_ROUND_TRIP => {
                round_trip / APPENDS_PER_ROUND_TRIP
            }
            Some(_) | None => NEAR_SPACING,
        }
    }
}

/// One stream of appends. It ends with the first response that is not a success.
pub struct AppendPipeline<'c, S> {
    link: &'c ReplicaLink,
    progress: &'c mut AppendProgress,
    source: AppendSource<S>,
    /// The appends in flight, and their responses, in the same order.
    sent: VecDeque<SentAppend>,
    responses: FuturesOrdered<BoxFuture<'c, Result<ReplicaResponse, TransportError>>>,
    /// The earliest time of the next append while another one is in flight.
    spaced_until: Option<Instant>,
    /// The earliest time of the next append under the transfer rate limit.
    throttled_until: Option<Instant>,
    /// The commit index when the pipeline began. Only entries up to it count against the transfer
    /// rate.
    backlog_end: Option<Option<LogId>>,
    accepts_appends: bool,
}

/// An append in flight.
struct SentAppend {
    vote: Vote,
    previous: Option<LogId>,
    /// The last entry of the append, or `previous` if it has none.
    last: Option<LogId>,
    /// The leader's commit index when it made the append.
    committed: Option<LogId>,
    is_pipelined: bool,
    bytes: usize,
    sent_at: Instant,
    timeout: Duration,
}

impl SentAppend {
    fn is_empty(&self) -> bool {
        self.last == self.previous
    }
}

impl<'c, S: Stream<Item = AppendRequest> + Unpin + Send + 'c> AppendPipeline<'c, S> {
    /// Sends `appends`, and returns the outcomes of those that have left, in order.
    pub fn run(
        link: &'c ReplicaLink,
        progress: &'c mut AppendProgress,
        appends: S,
    ) -> impl Stream<Item = AppendOutcome> + Send + 'c {
        progress.window.abandon();
        let pipeline = Box::new(Self {
            link,
            progress,
            source: AppendSource::new(link, appends),
            sent: VecDeque::new(),
            responses: FuturesOrdered::new(),
            spaced_until: None,
            throttled_until: None,
            backlog_end: None,
            accepts_appends: true,
        });

        stream::unfold(pipeline, |mut pipeline| async move {
            Some((pipeline.next_outcome().await?, pipeline))
        })
    }

    /// Sends appends and handles responses until there is an outcome for openraft, or the pipeline
    /// has ended.
    async fn next_outcome(&mut self) -> Option<AppendOutcome> {
        loop {
            let last_in_flight = self.sent.back().map(|sent| sent.last);
            let has_capacity = last_in_flight.is_none()
                || (self.progress.window.is_open() && !self.progress.has_failed);
            let can_send = self.accepts_appends && has_capacity;
            let not_before = last_in_flight
                .and(self.spaced_until)
                .max(self.throttled_until);

            tokio::select! {
                biased;
                Some(response) = self.responses.next() => {
                    if let Some(outcome) = self.on_response(response) {
                        return Some(outcome);
                    }
                }
                append = self.source.next(not_before, last_in_flight), if can_send => match append {
                    Some(append) => self.send(append),
                    None => self.accepts_appends = false,
                },
                else => return None,
            }
        }
    }

    /// Encodes an append, and adds it to those in flight.
    fn send(&mut self, mut request: AppendRequest) {
        let now = Instant::now();
        let previous_leader = self.progress.leader.replace(request.vote);
        if previous_leader != Some(request.vote) {
            // Another leader may have replaced the acknowledged entries since.
            self.progress.acknowledged = None;
        }
        if self.progress.has_failed && request.entries.len() > 1 {
            request.entries.truncate(1);
            // End the pipeline after this append: openraft's next one would follow the entries that
            // were just cut off, and leave a gap.
            self.accepts_appends = false;
        }

        let committed = request.leader_commit;
        request.leader_commit = self.source.commit_to_announce(&request, now);
        let is_pipelined = self.sent.iter().any(|sent| !sent.is_empty());
        let message = self.link.encode(Body::Append(Append {
            acknowledged: self.progress.acknowledged.map_or(0, |last| last.index),
            pipelined: is_pipelined,
            ..append_to_proto(
                &request,
                request.entries.iter().map(Storable::encode).collect(),
            )
        }));

        let bytes = message.len();
        self.progress.window.on_sent(bytes);
        let bytes_in_flight = self.progress.window.bytes();
        let timeout = APPEND_TIMEOUT + transmission_time(bytes_in_flight);
        let lane = if bytes_in_flight > BULK_THRESHOLD_BYTES {
            RaftLane::Bulk
        } else {
            RaftLane::Raft
        };
        self.responses
            .push_back(Box::pin(self.link.call(lane, message, timeout)));

        let previous = request.prev_log_id;
        let last = request
            .entries
            .last()
            .map(|entry| entry.log_id)
            .or(previous);
        let sent = SentAppend {
            vote: request.vote,
            previous,
            last,
            committed,
            is_pipelined,
            bytes,
            sent_at: now,
            timeout,
        };
        self.pace_after(&sent);
        self.sent.push_back(sent);
    }

    /// Sets the earliest time of the next append.
    fn pace_after(&mut self, sent: &SentAppend) {
        let is_batch = sent.bytes >= BATCH_BYTES;
        let is_backlog = sent.last <= *self.backlog_end.get_or_insert(sent.committed);
        self.spaced_until =
            (!is_batch && !sent.is_empty()).then(|| sent.sent_at + self.progress.spacing());
        self.throttled_until = (is_batch && is_backlog)
            .then(|| sent.sent_at + self.link.network.rate.charge(sent.bytes, sent.sent_at));
    }

    /// Handles the response to the oldest append in flight. Returns `None` if openraft gets no
    /// outcome for it.
    fn on_response(
        &mut self,
        response: Result<ReplicaResponse, TransportError>,
    ) -> Option<AppendOutcome> {
        let sent = self.sent.pop_front()?;
        let response = match response {
            Ok(ReplicaResponse::Appended(response)) => response,
            Ok(
                other @ (ReplicaResponse::Voted(_)
                | ReplicaResponse::Transferred(_)
                | ReplicaResponse::Received(_)),
            ) => {
                return Some(self.on_failure(&sent, self.link.unexpected_response(&other)));
            }
            Err(error) => return Some(self.on_failure(&sent, error)),
        };

        self.progress.has_failed = false;
        self.progress
            .window
            .on_response(sent.bytes, sent.sent_at, Instant::now());

        match response {
            AppendResponse::Success => Some(self.on_success(&sent)),
            AppendResponse::Conflict(hint) => self.on_conflict(&sent, hint),
            AppendResponse::HigherVote(vote) => {
                self.end();
                Some(Ok(Err(AppendError::HigherVote(vote))))
            }
        }
    }

    /// Records an acknowledged append.
    fn on_success(&mut self, sent: &SentAppend) -> AppendOutcome {
        self.progress.acknowledged = self.progress.acknowledged.max(sent.last);
        if let Some(last) = sent.last.filter(|_| !sent.is_empty()) {
            let key = self.link.transfer_key(&sent.vote);
            let committed = sent.committed.map_or(0, |committed| committed.index);
            if let Err(outgrown) =
                self.link
                    .network
                    .transfers
                    .log_advanced(key, last.index, committed, Instant::now())
            {
                // The log kept for this replica has grown too large. End the pipeline, because
                // openraft purges no entries while it may still send them.
                return self.on_failure(sent, TransportError::Refused(outgrown.to_string()));
            }
        }

        Ok(Ok(sent.last))
    }

    /// Handles a conflict: the replica is missing the entry before the append. Without the `hint`,
    /// openraft would search for the end of its log, one round trip after another.
    fn on_conflict(
        &mut self,
        sent: &SentAppend,
        hint: ConflictHint<TypeConfig>,
    ) -> Option<AppendOutcome> {
        self.end();
        // A pipelined append may only have overtaken its predecessor, so its conflict is not
        // reported.
        let previous = sent.previous.filter(|_| !sent.is_pipelined)?;

        if Some(previous) <= self.progress.acknowledged {
            tracing::error!(
                group = %self.link.network.group, node = %self.link.member.node,
                "a node has lost entries that it had on disk: it runs with an older copy of its \
                 data, or a file was cut. It gets them again"
            );
            self.progress.acknowledged = None;
        }

        Some(Ok(Err(AppendError::Conflict {
            log_id: previous,
            hint: Some(hint),
        })))
    }

    fn on_failure(&mut self, sent: &SentAppend, error: TransportError) -> AppendOutcome {
        self.end();
        self.progress.has_failed = true;
        if matches!(error, TransportError::Refused(_)) && !sent.is_empty() {
            self.link
                .network
                .transfers
                .entries_refused(self.link.transfer_key(&sent.vote));
        }

        Err(self
            .link
            .to_rpc_error(RPCTypes::AppendEntries, sent.timeout, error))
    }

    /// Gives up the appends in flight. openraft begins the next pipeline after the last entry that
    /// it knows as acknowledged.
    fn end(&mut self) {
        self.accepts_appends = false;
        self.sent.clear();
        self.responses = FuturesOrdered::new();
    }
}

/// The stream of appends from openraft, which creates each one on demand.
struct AppendSource<S> {
    appends: Fuse<S>,
    log_end: watch::Receiver<Option<LogId>>,
    /// How long a new commit index may be withheld. Zero for groups whose followers serve reads.
    commit_delay: Duration,
    /// The commit index last announced to the replica, and since when.
    announced_commit: Option<(Instant, Option<LogId>)>,
}

impl<S: Stream<Item = AppendRequest> + Unpin> AppendSource<S> {
    fn new(link: &ReplicaLink, appends: S) -> Self {
        let commit_delay = match link.network.group {
            GroupId::Partition(partition) if partition.holds_actors() => COMMIT_DELAY,
            GroupId::Partition(_) | GroupId::Meta => Duration::ZERO,
        };
        Self {
            appends: appends.fuse(),
            log_end: link.network.log_end.clone(),
            commit_delay,
            announced_commit: None,
        }
    }

    /// Waits for the next append to send.
    ///
    /// `in_flight` is the last entry of the latest append in flight. The future is cancel safe only
    /// if it is set.
    async fn next(
        &mut self,
        not_before: Option<Instant>,
        in_flight: Option<Option<LogId>>,
    ) -> Option<AppendRequest> {
        if let Some(not_before) = not_before.filter(|at| *at > Instant::now()) {
            tokio::time::sleep_until(not_before).await;
        }

        let Some(last_sent) = in_flight else {
            return self.next_when_idle().await;
        };
        self.log_end.wait_for(|end| *end > last_sent).await.ok()?;
        self.appends.next().await
    }

    /// Waits for the next append while none is in flight.
    ///
    /// An append without entries only announces the commit index. It waits for the delay, and the
    /// next append replaces it. A heartbeat is the only append of its stream, so it does not wait.
    async fn next_when_idle(&mut self) -> Option<AppendRequest> {
        let mut append = self.appends.next().await?;
        let until = Instant::now() + self.commit_delay;
        while append.entries.is_empty()
            && Instant::now() < until
            && let Ok(Some(next)) = tokio::time::timeout_at(until, self.appends.next()).await
        {
            append = next;
        }
        Some(append)
    }

    /// Returns the commit index to send with `append`. In appends with entries, it rises at most
    /// once per `commit_delay`.
    fn commit_to_announce(&mut self, append: &AppendRequest, now: Instant) -> Option<LogId> {
        let announced = match self.announced_commit {
            Some((since, commit))
                if now < since + self.commit_delay && !append.entries.is_empty() =>
            {
                (since, commit)
            }
            Some(_) | None => (now, append.leader_commit),
        };
        self.announced_commit = Some(announced);
        let (_, commit) = announced;
        commit
    }
}

#[cfg(test)]
mod tests;
