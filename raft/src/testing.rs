//! An in-process transport with fault injection, for the multi-node tests of this crate.
//!
//! [`TestMesh`] delivers messages directly to [`Groups::receive`]. A fault has one direction:
//! messages in the other direction still arrive. As on a real network, a sender notices a lost
//! message only by its timeout, but notices at once that a node is not there.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use callboard_types::NodeId;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{Groups, MessageTarget, RaftLane, RaftTransport, TransportError};

type MeshLink = (NodeId, NodeId);

/// The network between the nodes of a test. Clones share it.
#[derive(Clone, Default)]
pub struct TestMesh {
    net: Arc<MeshState>,
}

#[derive(Default)]
struct MeshState {
    nodes: Mutex<HashMap<NodeId, Groups>>,
    faults: Mutex<LinkFaults>,
    healed: Notify,
    counts: Mutex<HashMap<(MeshLink, RaftLane), LinkCount>>,
}

#[derive(Default)]
struct LinkFaults {
    cut: HashSet<MeshLink>,
    dropping_responses: HashSet<MeshLink>,
    responses_to_drop: HashMap<MeshLink, usize>,
    delay: HashMap<MeshLink, Duration>,
    response_delay: HashMap<MeshLink, Duration>,
    jitter: HashMap<MeshLink, Duration>,
    failing: HashMap<(MeshLink, RaftLane), Vec<TransportError>>,
    stalled: HashSet<(MeshLink, RaftLane)>,
}

/// Counters of the traffic over a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LinkCount {
    pub messages: usize,
    pub largest: usize,
    pub bytes: usize,
    /// The highest number of messages that were delayed at the same time.
    pub max_concurrent: usize,
    delayed: usize,
}

/// A node's end of the mesh. After it is unplugged, no message of tasks that still run reaches
/// other nodes.
pub struct MeshPlug {
    net: Arc<MeshState>,
    node: NodeId,
    unplugged: AtomicBool,
}

impl TestMesh {
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the transport of a node, to be given to [`Groups::open`].
    pub fn plug(&self, node: NodeId) -> Arc<MeshPlug> {
        Arc::new(MeshPlug {
            net: self.net.clone(),
            node,
            unplugged: AtomicBool::new(false),
        })
    }

    /// Routes the messages for `node` to `groups`.
    pub fn attach(&self, node: NodeId, groups: Groups) {
        self.net.nodes.lock().insert(node, groups);
    }

    /// Makes the node unreachable.
    pub fn detach(&self, node: NodeId) {
        self.net.nodes.lock().remove(&node);
    }

    /// Drops all messages from `from` to `to`.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.net.faults.lock().cut.insert((from, to));
    }

    /// Drops all messages between `node` and `others`, in both directions.
    pub fn isolate(&self, node: NodeId, others: impl IntoIterator<Item = NodeId>) {
        for other in others.into_iter().filter(|other| *other != node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// Drops the responses to requests from `from` to `to`. The requests still take effect.
    pub fn drop_responses(&self, from: NodeId, to: NodeId) {
        self.net.faults.lock().dropping_responses.insert((from, to));
    }

    /// Drops the next `count` responses that `to` sends to `from`.
    pub fn drop_next_responses(&self, from: NodeId, to: NodeId, count: usize) {
        self.net
            .faults
            .lock()
            .responses_to_drop
            .insert((from, to), count);
    }

    /// Delays each message from `from` to `to`.
    pub fn delay(&self, from: NodeId, to: NodeId, delay: Duration) {
        self.net.faults.lock().delay.insert((from, to), delay);
    }

    /// Delays the responses to requests from `from` to `to`.
    pub fn delay_responses(&self, from: NodeId, to: NodeId, delay: Duration) {
        self.net
            .faults
            .lock()
            .response_delay
            .insert((from, to), delay);
    }

    /// Delays each message from `from` to `to` by a random time up to `max_delay`, which may
    /// reorder them.
    pub fn jitter(&self, from: NodeId, to: NodeId, max_delay: Duration) {
        self.net.faults.lock().jitter.insert((from, to), max_delay);
    }

    /// Returns `error` to the sender of the next `count` requests over one lane. The requests still
    /// take effect.
    pub fn fail_responses(
        &self,
        from: NodeId,
        to: NodeId,
        lane: RaftLane,
        count: usize,
        error: TransportError,
    ) {
        self.net
            .faults
            .lock()
            .failing
            .insert(((from, to), lane), vec![error; count]);
    }

    /// Holds the messages from `from` to `to` over one lane until [`TestMesh::heal`].
    pub fn stall(&self, from: NodeId, to: NodeId, lane: RaftLane) {
        self.net.faults.lock().stalled.insert(((from, to), lane));
    }

    /// Ends every fault.
    pub fn heal(&self) {
        *self.net.faults.lock() = LinkFaults::default();
        self.net.healed.notify_waiters();
    }

    /// Returns the counters of what `from` has sent to `to` so far.
    pub fn count(&self, from: NodeId, to: NodeId, lane: RaftLane) -> LinkCount {
        self.net
            .counts
            .lock()
            .get(&((from, to), lane))
            .copied()
            .unwrap_or_default()
    }
}

impl MeshPlug {
    /// Disconnects the node as if it had stopped, even if some of its tasks still run.
    pub fn unplug(&self) {
        self.unplugged.store(true, Ordering::Release);
    }

    fn is_unplugged(&self) -> bool {
        self.unplugged.load(Ordering::Acquire)
    }

    /// Delivers a request, subject to the link's faults. Never returns if a message is lost.
    async fn deliver(
        &self,
        to: NodeId,
        lane: RaftLane,
        body: Bytes,
    ) -> Result<Bytes, TransportError> {
        let link = (self.node, to);
        let lost = std::future::pending();
        {
            let mut counts = self.net.counts.lock();
            let count = counts.entry((link, lane)).or_default();
            count.messages += 1;
            count.largest = count.largest.max(body.len());
            count.bytes += body.len();
            count.delayed += 1;
            count.max_concurrent = count.max_concurrent.max(count.delayed);
        }

        let (cut, delay) = {
            let faults = self.net.faults.lock();
            let jitter = faults
                .jitter
                .get(&link)
                .map(|max_delay| max_delay.mul_f64(rand::random()));
            (
                faults.cut.contains(&link),
                faults.delay.get(&link).copied().or(jitter),
            )
        };
        if let Some(delay) = delay {
            tokio::time::sleep(delay).await;
        }
        self.net
            .counts
            .lock()
            .entry((link, lane))
            .or_default()
            .delayed -= 1;

        if cut {
            return lost.await;
        }
        loop {
            let healed = self.net.healed.notified();
            if !self.net.faults.lock().stalled.contains(&(link, lane)) {
                break;
            }
            healed.await;
        }

        let groups = self.net.nodes.lock().get(&to).cloned();
        let Some(groups) = groups else {
            return Err(TransportError::Unreachable(format!(
                "node {to} is not there"
            )));
        };
        let response = groups.receive(body).await;

        let delay = self.net.faults.lock().response_delay.get(&link).copied();
        if let Some(delay) = delay {
            tokio::time::sleep(delay).await;
        }

        let is_response_lost = {
            let mut faults = self.net.faults.lock();
            if let Some(error) = faults.failing.get_mut(&(link, lane)).and_then(Vec::pop) {
                return Err(error);
            }
            let swallowed = faults
                .responses_to_drop
                .get_mut(&link)
                .is_some_and(|remaining| {
                    let swallow = *remaining > 0;
                    *remaining = remaining.saturating_sub(1);
                    swallow
                });
            swallowed
                || faults.dropping_responses.contains(&link)
                || faults.cut.contains(&(to, self.node))
        };
        if is_response_lost || self.is_unplugged() {
            return lost.await;
        }
        response.map_err(|error| TransportError::Refused(error.to_string()))
    }
}

impl RaftTransport for MeshPlug {
    fn send<'a>(
        &'a self,
        to: MessageTarget<'a>,
        lane: RaftLane,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        Box::pin(async move {
            if self.is_unplugged() {
                return Err(TransportError::Unreachable(
                    "this node has ended".to_owned(),
                ));
            }

            let delivery = self.deliver(to.node, lane, body);
            tokio::time::timeout(timeout, delivery)
                .await
                .unwrap_or(Err(TransportError::TimedOut))
        })
    }
}
