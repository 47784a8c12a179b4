//! Idempotency keys: a command that uses a key takes effect at most once while the key lasts.
//!
//! Each used key is a row under the `idempotency_storage_key` of the command's actor or shard, and
//! expires at the end of its window. One more row counts the keys.
//!
//! # Invariants
//!
//! - A key is written together with the other operations of its command, or not at all.
//! - No limit removes a key before its window ends. A limit refuses further keys.
//! - `DeleteActor` leaves the keys, because the events and calls of their turns stay, too.
//!
//! Sources: Lee, Park, Kejriwal, Matsushita and Ousterhout, "Implementing Linearizability at Large
//! Scale and Low Latency", 2015 (completion records); the IETF draft "The Idempotency-Key HTTP
//! Header Field" (fingerprints).

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard_types::Timestamp;

use super::row::StateValue;
use super::topic::TopicRow;

/// The key of the row that stores the [`KeyUsage`]. No [`IdempotencyKey::id`] has this character.
pub const USAGE_KEY: &str = "#";
/// [`KeyUsage`] divides a window into at most this many periods.
const PERIODS: u64 = 16;

/// The key of one request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// A digest of the caller and the key that it has sent. It names the row.
    pub id: String,
    /// A digest of the request. A repetition has the same one.
    pub fingerprint: String,
    /// How long the key lasts after its commit, in microseconds.
    pub window_micros: u64,
}

/// A change of the keys of a command's actor or shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyOp {
    /// Stores the key. Rejects the command if the key is in use, or if `max_keys` others are.
    Use {
        /// The key of the request.
        key: Box<IdempotencyKey>,
        /// The response to store in the [`UsedKey`] row.
        response: Option<Bytes>,
        /// The maximum number of keys. The proposer sets it, so that all replicas apply the same
        /// one.
        max_keys: u64,
    },
    /// Deletes all keys. A restore does that when it reverts the effects of their requests.
    ForgetAll,
}

/// Why a request with a key has no effect. The numbers are part of the disk and wire formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyRefusal {
    /// The same request has taken effect before.
    #[error(
        "the request with this idempotency key has already taken effect, and its answer was too \
         large to keep"
    )]
    Repeated = 1,
    /// A different request has used the key.
    #[error("this idempotency key was used for another request, or with other credentials")]
    Reused = 2,
    /// The actor or shard is at its limit.
    #[error(
        "the actor or topic keeps as many idempotency keys and answers as it may, until older \
         ones expire; a shorter --idempotency-window allows more requests"
    )]
    Full = 3,
    /// The actor type is reentrant. Only the owner reports this: it cannot buffer the writes of
    /// overlapping turns.
    #[error("a reentrant actor type takes no idempotency key")]
    Reentrant = 4,
}

impl KeyRefusal {
    /// The inverse of `refusal as u64`.
    pub fn from_number(number: u64) -> Option<Self> {
        [Self::Repeated, Self::Reused, Self::Full, Self::Reentrant]
            .into_iter()
            .find(|refusal| *refusal as u64 == number)
    }
}

/// The stored record of an idempotency key that is in use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UsedKey {
    /// The fingerprint of the request that used the key.
    pub fingerprint: String,
    /// The response to replay for a repeated request, opaque to the state machine. `None` if there
    /// was no response, or if it was too large.
    pub response: Option<Bytes>,
}

impl UsedKey {
    /// Decodes the row. A corrupt row matches no request, so its key stays in use.
    pub fn decode(row: &StateValue) -> Self {
        TopicRow::from_row(&row.value)
            .map(|(fingerprint, response)| Self {
                fingerprint,
                response,
            })
            .unwrap_or_default()
    }

    /// Whether the request of `key` repeats the one that has used this row.
    pub fn is_repeated_by(&self, key: &IdempotencyKey) -> bool {
        self.fingerprint == key.fingerprint
    }
}

/// The number of stored keys and response bytes, grouped by the end of the period in which they
/// expire.
///
/// Grouping saves commands from scanning for expired keys. In return, a key is counted for up to an
/// eighth of its window after it expires.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyUsage(BTreeMap<Timestamp, (u64, u64)>);

impl KeyUsage {
    /// Decodes the row [`USAGE_KEY`], without the periods that have ended by `now`.
    pub fn decode(row: Option<&StateValue>, now: Timestamp) -> Self {
        let periods = row.and_then(|row| Vec::<(Timestamp, (u64, u64))>::from_row(&row.value));
        Self(
            periods
                .into_iter()
                .flatten()
                .filter(|(end, _)| *end > now)
                .collect(),
        )
    }

    /// The number of keys.
    pub fn keys(&self) -> u64 {
        self.0
            .values()
            .fold(0, |sum, (keys, _)| sum.saturating_add(*keys))
    }

    /// The total size of the stored responses, in bytes.
    pub fn bytes(&self) -> u64 {
        self.0
            .values()
            .fold(0, |sum, (_, bytes)| sum.saturating_add(*bytes))
    }

    /// Counts one key and its response in the period that contains `expires_at`.
    pub(super) fn add(&mut self, expires_at: Timestamp, window_micros: u64, response_bytes: u64) {
        // Round up to the last microsecond of the period. Its length is a power of two, so that
        // nodes with different windows share most ends of periods.
        let period = (window_micros / PERIODS).next_power_of_two();
        let end = Timestamp::from_micros(expires_at.as_micros() | (period - 1).cast_signed());

        let (keys, bytes) = self.0.entry(end).or_default();
        *keys = keys.saturating_add(1);
        *bytes = bytes.saturating_add(response_bytes);
    }

    /// Encodes the usage as a row that expires with its last period.
    pub(super) fn into_row(self) -> StateValue {
        let expires_at = self.0.keys().next_back().copied();
        StateValue {
            value: Vec::from_iter(self.0).to_row(),
            expires_at,
            revision: 0,
        }
    }
}
