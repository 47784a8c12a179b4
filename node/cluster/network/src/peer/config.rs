//! The limits and timeouts of the links between nodes, each with its default.

use std::time::Duration;

use callboard_base::descriptors;
use callboard_machine::limits::MAX_COMMAND_BYTES;
use callboard_proto::peer as wire;

/// The largest body of a request to another node, and of its response, in bytes.
pub const MAX_BODY: usize = 64 << 20;

/// Which stream a call takes. Each lane has its own connection, so a call on one lane never waits
/// for one on another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum PeerLane {
    /// Small and urgent: the messages of the Raft groups.
    Raft,
    /// Calls of actors, and the requests that belong to them.
    Calls,
    /// Snapshots and other large bodies that are not urgent.
    Bulk,
}

impl PeerLane {
    /// Every lane, the most urgent one first.
    pub const ALL: [PeerLane; 3] = [PeerLane::Raft, PeerLane::Calls, PeerLane::Bulk];

    /// The name in logs.
    pub const fn name(self) -> &'static str {
        match self {
            PeerLane::Raft => "raft",
            PeerLane::Calls => "calls",
            PeerLane::Bulk => "bulk",
        }
    }

    pub(super) const fn to_wire(self) -> wire::Lane {
        match self {
            PeerLane::Raft => wire::Lane::Raft,
            PeerLane::Calls => wire::Lane::Calls,
            PeerLane::Bulk => wire::Lane::Bulk,
        }
    }

    pub(super) const fn from_wire(lane: wire::Lane) -> Option<Self> {
        match lane {
            wire::Lane::Raft => Some(PeerLane::Raft),
            wire::Lane::Calls => Some(PeerLane::Calls),
            wire::Lane::Bulk => Some(PeerLane::Bulk),
            wire::Lane::Unspecified => None,
        }
    }
}

/// Limits of one link of a lane. They hold on both sides.
#[derive(Debug, Clone)]
pub struct LaneLimits {
    /// The maximum number of calls that wait to be sent.
    pub queued_calls: usize,
    /// The maximum bytes of bodies that wait to be sent. An empty queue takes one body of any size.
    pub queued_bytes: usize,
    /// The maximum number of calls without a response, including those that wait to be sent.
    pub pending_calls: usize,
    /// The maximum body size of a request or a response.
    pub max_body: usize,
    /// The maximum sum of the announced lengths of bodies whose parts are still arriving. At least
    /// `max_body`.
    pub assembling_bytes: usize,
    /// The maximum number of calls that are being handled, or whose responses wait to be sent.
    /// Further calls are refused immediately.
    pub handlers: usize,
    /// How long the peer may take to respond to a ping before the link ends. It is pinged after
    /// `keep_alive` without traffic.
    pub keep_alive_timeout: Duration,
}

/// The settings of all links of a node.
#[derive(Debug, Clone)]
pub struct PeerConfig {
    /// The limits of [`PeerLane::Raft`].
    pub raft: LaneLimits,
    /// The limits of [`PeerLane::Calls`].
    pub calls: LaneLimits,
    /// The limits of [`PeerLane::Bulk`].
    pub bulk: LaneLimits,
    /// Time without traffic after which the peer gets a ping.
    pub keep_alive: Duration,
    /// The maximum time to open a connection to one address.
    pub connect_timeout: Duration,
    /// The maximum time between opening a connection and the peer's hello. Also how long a
    /// connection may stay open without a link.
    pub hello_timeout: Duration,
    /// How long a call waits for a link that is down.
    pub connect_wait: Duration,
    /// How long a call that could also go to another node waits for a link that is down.
    pub try_wait: Duration,
    /// The initial delay between two attempts to connect.
    pub min_backoff: Duration,
    /// The maximum delay between two attempts. The delay doubles with each failure.
    pub max_backoff: Duration,
    /// How long a link must last to reset the backoff.
    pub stable_after: Duration,
    /// How long a lost link is dialled again, counted from the loss or from the last call that
    /// needed the link.
    pub redial_for: Duration,
    /// A link closes when it was not used for between this time and twice this time. Raft lanes
    /// stay open.
    pub idle_timeout: Duration,
    /// How often this node measures the offset of the peer's clock, on Raft lanes.
    pub clock_probe_interval: Duration,
    /// The maximum number of concurrent accepted links, over all peers.
    pub accepted_links: usize,
    /// The maximum number of concurrent accepted connections, over all peers. Those without a
    /// request are evicted for new ones.
    pub accepted_connections: usize,
}

impl PeerConfig {
    /// The limits of one lane.
    pub const fn lane(&self, lane: PeerLane) -> &LaneLimits {
        match lane {
            PeerLane::Raft => &self.raft,
            PeerLane::Calls => &self.calls,
            PeerLane::Bulk => &self.bulk,
        }
    }
}

const MIB: usize = 1 << 20;

/// The maximum body of the bulk lane: large enough for the largest command, and for a piece of a
/// snapshot that ends with the row of such a command.
const MAX_BULK_BODY: usize = 32 * MIB;
const _: () = assert!(MAX_BULK_BODY > MAX_COMMAND_BYTES + 2 * MIB);

impl Default for PeerConfig {
    fn default() -> Self {
        let calls = LaneLimits {
            queued_calls: 16_384,
            queued_bytes: 64 * MIB,
            pending_calls: 32_768,
            max_body: MAX_BODY,
            assembling_bytes: 256 * MIB,
            handlers: 16_384,
            // When a process ends, its links close immediately. This timeout detects machines that
            // have failed, after 2.5 s of silence in all. A busy one responds late, so a shorter
            // time would end its calls with an unknown outcome.
            keep_alive_timeout: Duration::from_millis(1_700),
        };

        let raft = LaneLimits {
            pending_calls: 8_192,
            handlers: 4_096,
            ..calls.clone()
        };

        let bulk = LaneLimits {
            // A group has up to 64 chunks or appends in flight to one node.
            queued_calls: 1_024,
            queued_bytes: 64 * MIB,
            pending_calls: 1_024,
            max_body: MAX_BULK_BODY,
            assembling_bytes: 64 * MIB,
            handlers: 1_024,
            // Longer than on the other lanes, because the ping waits behind the part of a large
            // body that is already in the kernel's send buffer.
            keep_alive_timeout: Duration::from_secs(5),
        };

        Self {
            raft,
            calls,
            bulk,
            // The timer then expires right after a heartbeat, when the node is awake anyway.
            keep_alive: 2 * super::tunnels::ROUND_INTERVAL,
            connect_timeout: Duration::from_secs(1),
            hello_timeout: Duration::from_secs(2),
            connect_wait: Duration::from_secs(1),
            try_wait: Duration::from_millis(50),
            min_backoff: Duration::from_millis(50),
            max_backoff: Duration::from_secs(1),
            stable_after: Duration::from_secs(1),
            redial_for: Duration::from_secs(60),
            // A node follows the five voters of the meta group in turn, and comes back to each
            // within 20 seconds. Those links must stay open in between.
            idle_timeout: Duration::from_secs(25),
            clock_probe_interval: Duration::from_secs(1),
            accepted_links: 4_096,
            accepted_connections: descriptors::budget().peers,
        }
    }
}
