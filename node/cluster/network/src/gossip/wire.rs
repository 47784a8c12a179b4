//! The format of a gossip datagram, and how a longer message is sent in several datagrams.
//!
//! ```text
//! datagram = 0xCB · form · message u32 · part u8 · parts u8 · payload · time u64 · tag
//! ```
//!
//! Every datagram ends with a *seal*: the time at which it was written, and a tag, the HMAC-SHA256
//! of all bytes before it. A datagram whose tag does not match any of the keys is dropped without a
//! response. So unauthenticated senders cannot add nodes, and cannot make a node send gossip.
//! Datagrams are not encrypted. Only a node that is alone reacts: if a dropped datagram names its
//! cluster, it queries the sender over a link ([`crate::foreign`]).
//!
//! A cluster with encrypted links has secret keys. In any other one, the key is made of the
//! cluster's id, which a node learns over a connection when it joins. Every program that can open a
//! connection to a node of such a cluster can ask that node for the id. A program that can only
//! send datagrams, perhaps with a spoofed source address, cannot learn it.
//!
//! An attacker can replay an old datagram. This is harmless while the nodes in it are remembered,
//! because their heartbeats and versions only rise. After that it could make a dead node look
//! alive. By then the datagram is older than [`MAX_DATAGRAM_AGE`], and a cluster with secret keys
//! drops it.
//!
//! Each part is smaller than the packet size of ordinary networks, so no network has to fragment
//! it. Splitting also leaves space for the seal when the gossip library fills a whole UDP datagram.
//! A message is complete when all its parts have arrived. If a part is lost, the next round sends
//! the state again. Incomplete messages are kept up to a number and a size. The oldest are dropped
//! first.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use callboard_types::{ClusterId, Timestamp};
use parking_lot::RwLock;
use ring::hmac;

/// The first byte. It separates other traffic from gossip with a wrong tag.
const MAGIC: u8 = 0xCB;
/// The second byte, `form`: the datagram ends with a seal.
const SEALED: u8 = 2;
const HEADER_LEN: usize = 8;
const TIME_LEN: usize = 8;
const TAG_LEN: usize = 32;
const SEAL_LEN: usize = TIME_LEN + TAG_LEN;
/// A sealed datagram is dropped if its time differs from this node's clock by more than this.
/// Shorter than the time for which dead nodes are remembered, and longer than the error of most
/// clocks.
pub const MAX_DATAGRAM_AGE: Duration = Duration::from_secs(5 * 60);

/// The maximum size of a datagram that is sent. It fits into an Ethernet frame with IPv6 inside a
/// tunnel.
pub const MAX_DATAGRAM_LEN: usize = 1_300;
/// The maximum size of a message: the size that the gossip library assumes for a datagram.
pub const MAX_MESSAGE: usize = 65_507;
/// The number of parts of the longest message.
const MAX_PARTS: usize = MAX_MESSAGE.div_ceil(MAX_DATAGRAM_LEN - HEADER_LEN - SEAL_LEN);
/// The maximum number of incomplete messages.
const MAX_PENDING: usize = 64;
/// The maximum payload bytes of all incomplete messages.
const MAX_PENDING_BYTES: usize = 2 << 20;

/// The keys of a cluster. The first key signs, and a tag of any of them is accepted. Clones share
/// the keys.
#[derive(Clone)]
pub struct ClusterKeys {
    keys: Arc<RwLock<Vec<hmac::Key>>>,
    is_secret: bool,
}

impl ClusterKeys {
    /// Creates a set of secret keys, best first. Without any key, no datagram is sent or accepted.
    pub fn new(secrets: impl IntoIterator<Item = [u8; 32]>) -> Self {
        let keys = Self {
            keys: Arc::default(),
            is_secret: true,
        };
        keys.replace(secrets);
        keys
    }

    /// Creates the key of a cluster that has no secret ones, from its id.
    pub fn from_cluster_id(cluster: ClusterId) -> Self {
        Self {
            is_secret: false,
            ..Self::new([Self::non_secret_key(cluster)])
        }
    }

    /// Returns the bytes of a cluster's non-secret key, which is its id. HMAC pads a short key with
    /// zeros (RFC 2104), so the padding here does not change any tag.
    pub fn non_secret_key(cluster: ClusterId) -> [u8; 32] {
        let mut key = [0; 32];
        key[..16].copy_from_slice(&cluster.0.to_be_bytes());
        key
    }

    /// Replaces all keys, also in the clones.
    pub fn replace(&self, secrets: impl IntoIterator<Item = [u8; 32]>) {
        *self.keys.write() = secrets
            .into_iter()
            .map(|secret| hmac::Key::new(hmac::HMAC_SHA256, &secret))
            .collect();
    }

    /// Signs `content` with the first key. Returns `None` if there is no key yet.
    fn sign(&self, content: &[u8]) -> Option<hmac::Tag> {
        self.keys.read().first().map(|key| hmac::sign(key, content))
    }

    fn verify(&self, content: &[u8], tag: &[u8]) -> bool {
        self.keys
            .read()
            .iter()
            .any(|key| hmac::verify(key, content, tag).is_ok())
    }
}

impl std::fmt::Debug for ClusterKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClusterKeys(..)")
    }
}

/// Whether a datagram is the last part of a request of the gossip library to a node of the cluster
/// `name`. The tag is not checked.
pub fn names_cluster(datagram: &[u8], name: &str) -> bool {
    let Some([MAGIC, SEALED, _, _, _, _, part, parts]) =
        datagram.first_chunk::<HEADER_LEN>().copied()
    else {
        return false;
    };
    let payload = datagram
        .get(HEADER_LEN..datagram.len().saturating_sub(SEAL_LEN))
        .unwrap_or_default();

    // The request ends with the name, after its length.
    let length = u16::try_from(name.len()).unwrap_or(u16::MAX).to_le_bytes();
    part.checked_add(1) == Some(parts)
        && payload
            .strip_suffix(name.as_bytes())
            .is_some_and(|before| before.ends_with(&length))
}

/// Why a datagram was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatagramRefusal {
    /// The datagram does not have this format. It comes from another program.
    Malformed,
    /// The tag is wrong: the sender does not have this cluster's keys.
    Forged,
    /// The time in the datagram is too far from now. It was replayed by an attacker, or the
    /// sender's clock is wrong.
    Stale,
}

/// Splits messages into datagrams.
#[derive(Debug)]
pub struct MessageSplitter {
    keys: ClusterKeys,
    next_number: u32,
}

impl MessageSplitter {
    /// Creates a splitter that numbers its messages from `first`, which must be random. Otherwise
    /// parts from before and after a restart could be joined into one message.
    pub fn new(keys: ClusterKeys, first: u32) -> Self {
        Self {
            keys,
            next_number: first,
        }
    }

    /// Splits `message` into signed datagrams with the time `now`. Returns `None` if the message is
    /// empty or too long, or if there is no key yet.
    pub fn split(&mut self, message: &[u8], now: Timestamp) -> Option<Vec<Vec<u8>>> {
        if message.is_empty() || message.len() > MAX_MESSAGE {
            return None;
        }

        let number = self.next_number;
        self.next_number = number.wrapping_add(1);
        let chunks = message.chunks(MAX_DATAGRAM_LEN - HEADER_LEN - SEAL_LEN);
        let parts = u8::try_from(chunks.len()).ok()?;

        let datagrams = chunks.zip(0u8..).map(|(payload, part)| {
            let mut datagram = Vec::with_capacity(HEADER_LEN + payload.len() + SEAL_LEN);
            datagram.extend_from_slice(&[MAGIC, SEALED]);
            datagram.extend_from_slice(&number.to_le_bytes());
            datagram.extend_from_slice(&[part, parts]);
            datagram.extend_from_slice(payload);
            datagram.extend_from_slice(&now.as_micros().to_le_bytes());
            let tag = self.keys.sign(&datagram)?;
            datagram.extend_from_slice(tag.as_ref());
            Some(datagram)
        });
        datagrams.collect()
    }
}

/// Assembles messages from datagrams.
#[derive(Debug)]
pub struct MessageAssembler {
    keys: ClusterKeys,
    pending: BTreeMap<(SocketAddr, u32), PendingMessage>,
    /// The keys of `pending`, oldest first.
    order: VecDeque<(SocketAddr, u32)>,
    /// Payload bytes in `pending`.
    bytes: usize,
}

#[derive(Debug)]
struct PendingMessage {
    parts: Vec<Option<Vec<u8>>>,
    missing: usize,
    bytes: usize,
}

impl MessageAssembler {
    pub fn new(keys: ClusterKeys) -> Self {
        Self {
            keys,
            pending: BTreeMap::new(),
            order: VecDeque::new(),
            bytes: 0,
        }
    }

    /// Verifies one datagram. Returns the message that it completes, if any.
    ///
    /// # Errors
    ///
    /// If the datagram is dropped; see [`DatagramRefusal`].
    pub fn receive(
        &mut self,
        from: SocketAddr,
        datagram: &[u8],
        now: Timestamp,
    ) -> Result<Option<Vec<u8>>, DatagramRefusal> {
        let content = self.verify_seal(datagram, now)?;
        let Some((head, payload)) = content.split_first_chunk::<HEADER_LEN>() else {
            return Err(DatagramRefusal::Malformed);
        };
        let [_, _, n0, n1, n2, n3, part, parts] = *head;
        let part = usize::from(part);
        let parts = usize::from(parts);
        if part >= parts
            || parts > MAX_PARTS
            || payload.is_empty()
            || payload.len() > MAX_DATAGRAM_LEN
        {
            return Err(DatagramRefusal::Malformed);
        }

        if parts == 1 {
            return Ok(Some(payload.to_vec()));
        }
        let number = u32::from_le_bytes([n0, n1, n2, n3]);
        Ok(self.add_part((from, number), part, parts, payload))
    }

    /// Checks the seal and returns the datagram without it.
    fn verify_seal<'a>(
        &self,
        datagram: &'a [u8],
        now: Timestamp,
    ) -> Result<&'a [u8], DatagramRefusal> {
        if !datagram.starts_with(&[MAGIC, SEALED]) {
            return Err(DatagramRefusal::Malformed);
        }

        let (sealed, tag) = datagram
            .split_last_chunk::<TAG_LEN>()
            .ok_or(DatagramRefusal::Malformed)?;
        if !self.keys.verify(sealed, tag) {
            return Err(DatagramRefusal::Forged);
        }

        let (content, written) = sealed
            .split_last_chunk::<TIME_LEN>()
            .ok_or(DatagramRefusal::Malformed)?;
        let written = Timestamp::from_micros(i64::from_le_bytes(*written));
        let skew = now
            .saturating_since(written)
            .max(written.saturating_since(now));
        if self.keys.is_secret && skew > MAX_DATAGRAM_AGE {
            Err(DatagramRefusal::Stale)
        } else {
            Ok(content)
        }
    }

    /// Stores one part of a message. Returns the message if it is complete.
    fn add_part(
        &mut self,
        id: (SocketAddr, u32),
        part: usize,
        parts: usize,
        payload: &[u8],
    ) -> Option<Vec<u8>> {
        if self
            .pending
            .get(&id)
            .is_some_and(|pending| pending.parts.len() != parts)
        {
            // The sender uses this number again. The missing parts of the older message will not
            // come.
            self.remove_pending(id);
        }

        let pending = self.pending.entry(id).or_insert_with(|| {
            self.order.push_back(id);
            PendingMessage {
                parts: vec![None; parts],
                missing: parts,
                bytes: 0,
            }
        });

        let slot = pending.parts.get_mut(part)?;
        if slot.is_some() {
            return None;
        }
        *slot = Some(payload.to_vec());
        pending.missing -= 1;
        pending.bytes += payload.len();
        self.bytes += payload.len();

        if pending.missing > 0 {
            self.evict_over_limit();
            return None;
        }
        self.remove_pending(id)
            .map(|whole| whole.parts.into_iter().flatten().flatten().collect())
    }

    fn remove_pending(&mut self, id: (SocketAddr, u32)) -> Option<PendingMessage> {
        let pending = self.pending.remove(&id)?;
        self.order.retain(|other| *other != id);
        self.bytes -= pending.bytes;
        Some(pending)
    }

    fn evict_over_limit(&mut self) {
        while self.pending.len() > MAX_PENDING || self.bytes > MAX_PENDING_BYTES {
            let Some(oldest) = self.order.front().copied() else {
                return;
            };
            self.remove_pending(oldest);
        }
    }
}

#[cfg(test)]
mod tests;
