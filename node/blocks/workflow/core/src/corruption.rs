//! The mark of a corrupt workflow instance: one row in a *companion*, a separate storage key in the
//! instance's partition.
//!
//! Corruption shows only when the rows of an instance are read. The mark keeps that finding, so the
//! problem that operators see outlives a restart and follows its partition. A mark is only a hint:
//! no request is refused because of it.
//!
//! The string constants below are part of the disk format: a golden vector checks them.

use callboard_machine::partition::ActorOp;
use callboard_types::{ActorKey, Timestamp, companion_storage_key};
use prost::Message;

use crate::keys::InstanceKey;

/// The group of all companions that have a mark.
pub const CORRUPTION_MARKS: &str = "damaged\0";
/// The key of the one row of such a companion.
pub const MARK_KEY: &str = "mark";

/// Records that an instance could not be loaded.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct CorruptionMark {
    /// When the corruption was found, in microseconds since 1970.
    #[prost(int64, tag = "1")]
    pub found_at: i64,
}

impl CorruptionMark {
    /// Returns the mark for corruption that is found at this time.
    pub fn new(now: Timestamp) -> Self {
        Self {
            found_at: now.as_micros(),
        }
    }

    /// Returns the companion that has the mark of this instance.
    pub fn companion_key(key: &InstanceKey) -> ActorKey {
        companion_storage_key(&key.actor(), CORRUPTION_MARKS, "")
    }

    /// Returns the operation that stores this mark.
    pub fn put(&self, key: &InstanceKey) -> (ActorKey, ActorOp) {
        let value = self.encode_to_vec().into();
        (
            Self::companion_key(key),
            ActorOp::Upsert {
                key: MARK_KEY.to_owned(),
                value,
                expires_at: None,
            },
        )
    }

    /// Returns the operation that deletes the mark of this instance.
    pub fn delete(key: &InstanceKey) -> (ActorKey, ActorOp) {
        (
            Self::companion_key(key),
            ActorOp::Delete {
                key: MARK_KEY.to_owned(),
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_matches_its_golden_vector_and_leads_back_to_its_instance() {
        let key = InstanceKey::new("prod", "shop", "7");
        let (place, op) = CorruptionMark::new(Timestamp(5)).put(&key);

        assert_eq!(place, companion_storage_key(&key.actor(), "damaged\0", ""));
        assert_eq!(
            op,
            ActorOp::Upsert {
                key: "mark".into(),
                value: vec![8, 5].into(),
                expires_at: None
            }
        );
        assert_eq!(InstanceKey::from_actor(&place), Some(key));
    }
}
