//! The state of a small actor, as it travels with a turn to a host on another node.
//!
//! The host serves the app's reads from these rows, which saves a round trip to the owner. The
//! result must be the one that the owner would return at that moment. Three things can change it:
//!
//! | what changes it | why the host does not serve the read then |
//! |---|---|
//! | a write of the activation | It passes through the host, whose fence then drops the rows. |
//! | any other write | It needs the end of the activation. The host sees that end, or the owner waits until the host's lease is over. The rows are valid only during that lease. |
//! | the expiry of a value | The owner sends no rows if a value may expire while they are valid. |
//!
//! When in doubt, the host reads from the owner. It never changes the rows, and never reads its
//! wall clock for them. It keeps them in its fence, the table that checks every turn and write of
//! an activation: see `fence/carried.rs`.
//!
//! The rows are a cache under a lease: Gray and Cheriton, "Leases: An Efficient Fault-Tolerant
//! Mechanism for Distributed File Cache Consistency", 1989.

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard_types::Timestamp;
use callboard_util::Instant;

/// The maximum number of keys in state that is carried with a turn.
pub const MAX_CARRIED_KEYS: usize = 16;
/// The maximum total size of carried keys and values, in bytes.
pub const MAX_CARRIED_BYTES: usize = 8 << 10;

/// The number of turns that carry the rows after a turn has read the state.
const TURNS_AFTER_READ: u8 = 4;
/// The number of turns for which the owner skips reading the rows after finding them unfit to
/// carry.
const TURNS_AFTER_UNFIT: u8 = 64;

/// One value, with all that a read at the owner returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CarriedValue {
    /// The value as the app wrote it.
    pub value: Bytes,
    /// When the value expires. It is only reported to the app: the carried rows become invalid
    /// earlier.
    pub expires_at: Option<Timestamp>,
    /// The ETag, or 0 if the value is still buffered at the owner and has not been committed.
    pub revision: u64,
}

/// All visible rows of one actor. A key that is not among them has no value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CarriedState {
    /// The values, by key.
    pub rows: BTreeMap<String, CarriedValue>,
    /// The end of a lease that the owner has given to the host, on the host's clock.
    pub until: Instant,
}

impl CarriedState {
    /// Whether the rows may travel: they are small, and no value expires until `horizon`. The
    /// caller must choose `horizon` so that, despite clock skew, no node's wall clock reaches it
    /// while the rows are valid.
    pub fn can_carry(&self, horizon: Timestamp) -> bool {
        let bytes: usize = self
            .rows
            .iter()
            .map(|(key, row)| key.len() + row.value.len())
            .sum();
        let is_small = self.rows.len() <= MAX_CARRIED_KEYS && bytes <= MAX_CARRIED_BYTES;

        let may_expire = self
            .rows
            .values()
            .any(|row| row.expires_at.is_some_and(|end| end <= horizon));

        is_small && !may_expire
    }
}

/// Decides for which turns of one activation the owner reads the rows. Only speed depends on it.
///
/// The first turn gets them, because SDKs load the state then. Later turns get them while the app
/// keeps reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CarryPlan {
    /// How many more turns get the rows, unless one reads.
    turns_to_carry: u8,
    /// How many more turns get no rows, whatever they do.
    turns_to_skip: u8,
}

impl CarryPlan {
    /// The plan of an activation that has had no turn.
    pub const FIRST: Self = Self {
        turns_to_carry: 1,
        turns_to_skip: 0,
    };

    /// Counts the start of a turn, and returns whether the owner reads the rows for it.
    pub const fn begin_turn(&mut self) -> bool {
        let carries = self.turns_to_carry > 0 && self.turns_to_skip == 0;
        self.turns_to_carry = self.turns_to_carry.saturating_sub(1);
        self.turns_to_skip = self.turns_to_skip.saturating_sub(1);
        carries
    }

    /// Records that the app has read the state in a turn, with or without the rows.
    pub const fn record_read(&mut self) {
        self.turns_to_carry = TURNS_AFTER_READ;
    }

    /// Records that the rows were too large or too close to expiry, which suspends carrying for a
    /// while.
    pub const fn record_unfit(&mut self) {
        self.turns_to_skip = TURNS_AFTER_UNFIT;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HORIZON: Timestamp = Timestamp::from_secs(100);

    /// Each key has two bytes.
    fn state(keys: usize, bytes: usize, expires_at: Option<Timestamp>) -> CarriedState {
        let value = CarriedValue {
            value: vec![0; bytes].into(),
            expires_at,
            revision: 1,
        };
        CarriedState {
            rows: (0..keys)
                .map(|key| (format!("{key:02}"), value.clone()))
                .collect(),
            until: Instant::MAX,
        }
    }

    #[test]
    fn only_the_rows_of_a_small_actor_travel() {
        for (keys, bytes, is_fit) in [
            (0, 0, true),
            (MAX_CARRIED_KEYS, 1, true),
            (MAX_CARRIED_KEYS + 1, 1, false),
            (2, MAX_CARRIED_BYTES / 2 - 2, true),
            (2, MAX_CARRIED_BYTES / 2 - 1, false),
        ] {
            assert_eq!(
                state(keys, bytes, None).can_carry(HORIZON),
                is_fit,
                "{keys} keys of {bytes} bytes"
            );
        }
    }

    #[test]
    fn rows_do_not_travel_if_a_value_may_expire_before_they_end() {
        for (seconds, is_fit) in [(99, false), (100, false), (101, true)] {
            assert_eq!(
                state(1, 1, Some(Timestamp::from_secs(seconds))).can_carry(HORIZON),
                is_fit,
                "{seconds}"
            );
        }
    }

    /// The turns, of the first 100, for which the owner reads the rows.
    fn turns_with_rows(reads: impl Fn(u8) -> bool, is_fit: impl Fn(u8) -> bool) -> Vec<u8> {
        let mut plan = CarryPlan::FIRST;
        let mut turns = Vec::new();
        for turn in 0..100 {
            if plan.begin_turn() {
                turns.push(turn);
                if !is_fit(turn) {
                    plan.record_unfit();
                }
            }
            if reads(turn) {
                plan.record_read();
            }
        }
        turns
    }

    #[test]
    fn the_owner_reads_the_rows_only_while_they_help() {
        assert_eq!(turns_with_rows(|_| true, |_| true).len(), 100);
        assert_eq!(
            turns_with_rows(|_| false, |_| true),
            [0],
            "the app never reads"
        );
        assert_eq!(
            turns_with_rows(|turn| turn == 0, |_| true),
            [0, 1, 2, 3, 4],
            "the SDK keeps the state in memory"
        );
        assert_eq!(
            turns_with_rows(|turn| turn == 97, |_| true),
            [0, 98, 99],
            "the app begins to read"
        );
        assert_eq!(
            turns_with_rows(|_| true, |_| false),
            [0, 65],
            "the actor is large"
        );
    }
}
