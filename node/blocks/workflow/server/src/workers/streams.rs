//! The gRPC streams over which this node's workflow workers receive items: turns and activities.
//! [`WorkTable`] has the rules for their items.
//!
//! A stream always ends with the status OK, because the JavaScript SDK does not reconnect after any
//! other. The HTTP server detects a half-open connection with pings, and drops its streams.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use callboard_base::clock;
use callboard_proto::calls::WorkOutcome;
use callboard_proto::taskhub::work_item::Request;
use callboard_proto::taskhub::{HealthPing, WorkItem};
use callboard_util::Instant;
use callboard_workflow_core::workers::{
    FoundItem, MAX_STREAMS, ResponseKey, ResponseMatch, WaitingItems, WaitingKey, WorkDemand,
    WorkKind, WorkTable, WorkerOffer, WorkerTraits,
};
use futures_util::stream::{self, BoxStream};
use futures_util::task::AtomicWaker;
use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{sleep, timeout_at};

use super::claims::ActivityClaim;
use super::context::WorkersContext;
use super::first_stream::FirstStreams;
use super::limits::LimitPermit;
use super::metrics::ActivityMeter;

/// The size of the unread backlog at which a stream receives no further items.
const MAX_UNREAD_BYTES: usize = 1 << 20;
/// A stream ends if its worker reads none of the waiting items for this long.
const SLOW_READER_TIMEOUT: Duration = Duration::from_secs(10);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The lifetime of a stream opened during shutdown. It slows down the Java SDK, which reconnects
/// without a delay.
const SHUTDOWN_STREAM_LIFETIME: Duration = Duration::from_millis(250);
/// The default message size limit of gRPC clients. A larger message makes them cancel the stream.
const DEFAULT_CLIENT_MESSAGE_LIMIT: usize = 4 << 20;

/// The stream of items for one worker. Dropping it causes all outstanding items to be dispatched
/// again.
pub type WorkItems = BoxStream<'static, WorkItem>;

/// The node has reached its maximum number of streams.
#[derive(Debug, thiserror::Error)]
#[error("a node takes at most {MAX_STREAMS} workers")]
pub struct TooManyWorkers;

/// The state that the node holds for an item until the worker responds.
pub struct OpenWork {
    pub permits: Vec<LimitPermit>,
    pub bytes: usize,
    pub waiter: ResponseWaiter,
}

/// The recipient of a turn's response, or the bookkeeping of a running activity.
pub enum ResponseWaiter {
    Turn(oneshot::Sender<WorkOutcome>),
    Activity(ActivityClaim, ActivityMeter),
}

/// Creates an item at the moment when a stream takes it.
type BeginWork = Box<dyn FnOnce() -> (Request, OpenWork) + Send>;

/// The open worker streams of this node, and the items assigned to them.
pub struct WorkerStreams {
    context: WorkersContext,
    state: Mutex<WorkerStreamsState>,
    /// Notified when an item has left its slot.
    slot_freed: Notify,
    /// What this node announces to owners about its workers, without the settings. It has the
    /// default value until the first stream opens.
    offer: watch::Sender<WorkerOffer>,
}

#[derive(Default)]
struct WorkerStreamsState {
    table: WorkTable<OpenWork>,
    queues: BTreeMap<u64, UnreadItems>,
    /// The items that no stream can take now, each with the sender that reports its assignment.
    waiting: WaitingItems<(BeginWork, oneshot::Sender<()>)>,
    first_streams: FirstStreams,
    last_stream_id: u64,
    is_draining: bool,
    is_closed: bool,
}

/// The queue of items that a worker has not read yet.
#[derive(Default)]
struct UnreadItems {
    /// Each item with its size in bytes.
    items: VecDeque<(WorkItem, usize)>,
    bytes: usize,
    /// When the worker last read an item, or the queue last became non-empty.
    last_progress: Instant,
    takes_pings: bool,
    reader: AtomicWaker,
}

impl WorkerStreams {
    pub fn new(context: WorkersContext) -> Arc<Self> {
        Arc::new(Self {
            context,
            state: Mutex::default(),
            slot_freed: Notify::new(),
            offer: watch::Sender::default(),
        })
    }

    /// Opens a stream for a worker, and offers it to owners unless the node is draining.
    pub fn open(self: &Arc<Self>, traits: WorkerTraits) -> Result<WorkItems, TooManyWorkers> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Ok(stream::pending()
                .take_until(sleep(SHUTDOWN_STREAM_LIFETIME))
                .boxed());
        }
        if state.queues.len() >= MAX_STREAMS {
            return Err(TooManyWorkers);
        }
        if traits.is_javascript && state.first_streams.should_end(traits.client) {
            return Ok(stream::empty().boxed());
        }

        state.last_stream_id += 1;
        let stream = state.last_stream_id;
        let queue = UnreadItems {
            last_progress: clock::monotonic(),
            takes_pings: traits.takes_pings,
            ..Default::default()
        };
        state.queues.insert(stream, queue);
        state.table.open(stream, traits);

        if !state.is_draining {
            self.offer.send_modify(|offer| {
                offer.streams.insert(stream, traits.keeps_histories);
                offer.last_connected = clock::wall().as_micros();
            });
        }
        self.serve_waiting(&mut state);

        tracing::info!(stream, "a worker of workflows has connected");
        Ok(ItemReader {
            streams: self.clone(),
            stream,
        }
        .boxed())
    }

    pub fn count(&self) -> usize {
        self.state.lock().queues.len()
    }

    pub fn offer(&self) -> watch::Receiver<WorkerOffer> {
        self.offer.subscribe()
    }

    /// Queues the item that `begin` creates on a stream that `demand` allows.
    ///
    /// Returns `None` if the node is draining, has no such stream, or has no capacity by the
    /// deadline.
    pub async fn assign(
        &self,
        demand: WorkDemand,
        deadline: tokio::time::Instant,
        begin: impl FnOnce() -> (Request, OpenWork) + Send + 'static,
    ) -> Option<()> {
        let (sender, mut assigned) = oneshot::channel();
        let waiting = {
            let state = &mut *self.state.lock();
            if state.is_draining || !state.queues.keys().any(|stream| demand.allows(*stream)) {
                return None;
            }

            // Waiting items get capacity as soon as it is free, so this overtakes none of them.
            let now = clock::monotonic();
            if let Some(stream) = state.table.choose(&demand, keeping_up(&state.queues), now) {
                self.hand_out(state, stream, demand, begin());
                return Some(());
            }
            if deadline <= clock::runtime() {
                return None;
            }

            state.table.reserve(&demand, now);
            let key = state.waiting.push(demand, (Box::new(begin), sender));
            WaitingGuard { streams: self, key }
        };

        if let Ok(outcome) = timeout_at(deadline, &mut assigned).await {
            return outcome.ok();
        }
        // The item may be assigned until the moment at which it is withdrawn.
        drop(waiting);
        assigned.try_recv().ok()
    }

    /// Returns the item to which a response without a token would belong.
    pub fn find(&self, key: &ResponseKey) -> Option<FoundItem> {
        self.state.lock().table.find(key)
    }

    /// Whether the connection of `client` has a stream.
    pub fn has_client(&self, client: Option<SocketAddr>) -> bool {
        !self.state.lock().table.streams_for(client).is_empty()
    }

    /// Matches a response to its item, and removes the item. If it was open, the caller must
    /// [`release`](Self::release) its slot.
    pub fn match_response(
        &self,
        mut key: ResponseKey,
        token: &str,
        client: Option<SocketAddr>,
    ) -> ResponseMatch<OpenWork> {
        let mut state = self.state.lock();
        // Older JavaScript SDKs name no instance when an activity fails.
        if key.instance.is_empty()
            && let Some(task) = key.task
        {
            match state.table.only_instance(task, client) {
                Some(instance) => key.instance = instance,
                None => self.context.report_worker_failure(
                    "has answered for an activity without naming its instance, which still waits",
                    "update the SDK and restart the app",
                ),
            }
        }

        let matched = state
            .table
            .match_response(key, token, client, clock::monotonic());
        self.serve_waiting(&mut state);
        matched
    }

    pub fn release(&self, stream: u64, kind: WorkKind) {
        let mut state = self.state.lock();
        state.table.release(stream, kind);
        self.serve_waiting(&mut state);
        self.slot_freed.notify_waiters();
    }

    /// Prompts owners to check which of their activities still run. The claims of the lost ones
    /// must already be dropped.
    pub fn announce_loss(&self) {
        self.offer.send_modify(|offer| offer.losses += 1);
    }

    /// Stops accepting items, and waits until the outstanding ones are completed and stored.
    pub async fn drain(&self) {
        {
            let mut state = self.state.lock();
            state.is_draining = true;
            state.waiting.clear();
        }
        self.offer.send_modify(|offer| offer.streams.clear());

        loop {
            let slot_freed = self.slot_freed.notified();
            if self.state.lock().table.is_idle() {
                return;
            }
            slot_freed.await;
        }
    }

    pub fn disconnect(&self, client: Option<SocketAddr>) {
        let mut state = self.state.lock();
        for stream in state.table.streams_for(client) {
            tracing::warn!(
                stream,
                "a result of a worker could not be read, so its activities run again"
            );
            self.close(&mut state, stream);
        }
    }

    pub fn close_all(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        while let Some(&stream) = state.queues.keys().next() {
            self.close(&mut state, stream);
        }
    }

    /// Sweeps streams and items for timeouts, forever. No timer runs while there are none.
    pub async fn run_sweeper(&self) {
        let mut offer = self.offer();
        loop {
            if self.state.lock().table.is_empty() {
                // A new stream changes the offer. `self` has the sender, so this cannot fail.
                let _ = offer.changed().await;
            } else {
                self.sweep(clock::monotonic());
                let ping_interval = self.context.config.worker_ping_interval;
                clock::next_beat(SWEEP_INTERVAL.min(ping_interval)).await;
            }
        }
    }

    /// Expires overdue turns, pings idle streams, and closes the streams of slow readers.
    pub(super) fn sweep(&self, now: Instant) {
        let mut state = self.state.lock();
        let has_overdue_turns = !state.table.expire(now).is_empty();
        if has_overdue_turns {
            let advice = "see the log of the app, and move code that waits from the workflow \
                          into an activity";
            self.context
                .report_worker_failure("has not answered a turn within a minute", advice);
        }

        let mut slow = Vec::new();
        for (stream, queue) in &mut state.queues {
            let idle_time = now.saturating_since(queue.last_progress);
            if !queue.items.is_empty() && idle_time >= SLOW_READER_TIMEOUT {
                slow.push(*stream);
            } else if queue.takes_pings && idle_time >= self.context.config.worker_ping_interval {
                let ping = WorkItem {
                    request: Some(Request::HealthPing(HealthPing {})),
                    ..WorkItem::default()
                };
                let bytes = ping.encoded_len();
                queue.push(ping, bytes);
            }
        }

        for stream in slow {
            self.context.report_worker_failure(
                "has stopped reading, so its stream was ended",
                "see whether the app hangs",
            );
            self.close(&mut state, stream);
        }
        self.serve_waiting(&mut state);
        self.slot_freed.notify_waiters();
    }

    /// Gives the free capacity to the waiting items. Call it whenever capacity may have grown.
    fn serve_waiting(&self, state: &mut WorkerStreamsState) {
        for kind in WorkKind::ALL {
            while let Some((stream, demand, (begin, assigned))) =
                state.waiting.pop(kind, |demand| {
                    state
                        .table
                        .choose(demand, keeping_up(&state.queues), clock::monotonic())
                })
            {
                self.hand_out(state, stream, demand, begin());
                let _ = assigned.send(());
            }
        }
    }

    fn hand_out(
        &self,
        state: &mut WorkerStreamsState,
        stream: u64,
        demand: WorkDemand,
        (mut request, work): (Request, OpenWork),
    ) {
        let key = state.table.key_for(stream, &demand.id);
        if let (Request::ActivityRequest(activity), Some(task)) = (&mut request, key.task) {
            activity.task_id = task;
        }
        let token = demand.id.token(&key, self.context.node, rand::random());
        let item = WorkItem {
            request: Some(request),
            completion_token: token.clone(),
        };

        if let Some(queue) = state.queues.get_mut(&stream) {
            queue.push(item, work.bytes);
        }
        state
            .table
            .hand_out(stream, demand, token, work, clock::monotonic());
    }

    /// Ends a stream, and announces the loss of its outstanding items.
    fn close(&self, state: &mut WorkerStreamsState, stream: u64) {
        let Some(queue) = state.queues.remove(&stream) else {
            return;
        };
        queue.reader.wake();

        let unanswered = state.table.close(stream, clock::monotonic());
        tracing::info!(
            stream,
            unanswered = unanswered.len(),
            "the stream of a worker has ended"
        );
        if unanswered
            .iter()
            .any(|work| work.bytes > DEFAULT_CLIENT_MESSAGE_LIMIT)
        {
            let advice = "let the gRPC client of the SDK receive messages of --max-body-size";
            self.context.report_worker_failure(
                "has left without answering an item of more than 4 MiB",
                advice,
            );
        }

        // Release the claims before the loss is announced.
        drop(unanswered);
        self.offer.send_modify(|offer| {
            offer.streams.remove(&stream);
            offer.losses += 1;
        });
        self.slot_freed.notify_waiters();
    }
}

/// Returns the streams whose workers read their items.
fn keeping_up(queues: &BTreeMap<u64, UnreadItems>) -> impl Iterator<Item = u64> {
    let reading = queues
        .iter()
        .filter(|(_, queue)| queue.bytes < MAX_UNREAD_BYTES);
    reading.map(|(stream, _)| *stream)
}

/// Withdraws a waiting item when its owner's call ends.
struct WaitingGuard<'a> {
    streams: &'a WorkerStreams,
    key: WaitingKey,
}

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        self.streams.state.lock().waiting.remove(&self.key);
    }
}

impl UnreadItems {
    fn push(&mut self, item: WorkItem, bytes: usize) {
        if self.items.is_empty() {
            self.last_progress = clock::monotonic();
        }
        self.items.push_back((item, bytes));
        self.bytes += bytes;
        self.reader.wake();
    }
}

/// The reading end of a worker's queue. Dropping it closes the stream.
struct ItemReader {
    streams: Arc<WorkerStreams>,
    stream: u64,
}

impl Stream for ItemReader {
    type Item = WorkItem;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<WorkItem>> {
        let mut state = self.streams.state.lock();
        let Some(queue) = state.queues.get_mut(&self.stream) else {
            return Poll::Ready(None);
        };
        let Some((item, bytes)) = queue.items.pop_front() else {
            queue.reader.register(context.waker());
            return Poll::Pending;
        };

        let was_behind = queue.bytes >= MAX_UNREAD_BYTES;
        queue.bytes -= bytes;
        queue.last_progress = clock::monotonic();

        if was_behind {
            self.streams.serve_waiting(&mut state);
        }
        Poll::Ready(Some(item))
    }
}

impl Drop for ItemReader {
    fn drop(&mut self) {
        self.streams
            .close(&mut self.streams.state.lock(), self.stream);
    }
}
