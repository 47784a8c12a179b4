//! Commands that use an idempotency key.

use callboard_types::{Timestamp, idempotency_storage_key};

use super::idempotency::{IdempotencyKey, KeyOp, KeyRefusal, KeyUsage, USAGE_KEY};
use super::samples::{SamplePartition, cat, expect, owner_command, upsert, with_time};
use super::{
    ActorOp, CommandRejection, PartitionCommand, PartitionResponse, PartitionRows, StateValue,
};

const WINDOW: i64 = 1_000;

fn use_key(id: &str, fingerprint: &str, max_keys: u64) -> ActorOp {
    let key = IdempotencyKey {
        id: id.to_owned(),
        fingerprint: fingerprint.to_owned(),
        window_micros: WINDOW as u64,
    };
    ActorOp::Key(KeyOp::Use {
        key: Box::new(key),
        response: Some("purr".into()),
        max_keys,
    })
}

/// A write with a key, for an actor that may have two keys.
fn keyed(now: i64, id: &str, fingerprint: &str) -> PartitionCommand {
    with_time(
        now,
        owner_command(1, vec![upsert("food", "fish"), use_key(id, fingerprint, 2)]),
    )
}

fn refused(refusal: KeyRefusal) -> PartitionResponse {
    PartitionResponse::Rejected(CommandRejection::Key(refusal))
}

fn row(partition: &SamplePartition, key: &str) -> StateValue {
    let Ok(row) = partition
        .tables
        .state(&idempotency_storage_key(&cat()), key);
    row.expect("a row")
}

#[test]
fn a_key_is_used_once_within_its_window_and_a_limit_forgets_none() {
    let mut partition = SamplePartition::claimed(1);
    for (now, id, fingerprint, refusal) in [
        (0, "a", "x", None),
        (1, "a", "x", Some(KeyRefusal::Repeated)),
        (1, "a", "y", Some(KeyRefusal::Reused)),
        (500, "b", "x", None),
        (WINDOW - 1, "c", "x", Some(KeyRefusal::Full)),
        (WINDOW - 1, "a", "x", Some(KeyRefusal::Repeated)),
        (WINDOW + WINDOW / 8, "a", "y", None),
        (WINDOW + WINDOW / 8, "b", "x", Some(KeyRefusal::Repeated)),
        (WINDOW + WINDOW / 8, "c", "x", Some(KeyRefusal::Full)),
    ] {
        let command = keyed(now, id, fingerprint);
        match refusal {
            None => assert_eq!(
                partition.apply(&command).response,
                PartitionResponse::Done,
                "{id} at {now}"
            ),
            Some(refusal) => assert_eq!(
                partition.apply_expecting_no_change(&command).response,
                refused(refusal),
                "{id} at {now}"
            ),
        }
    }
}

#[test]
fn a_rejected_command_uses_no_key() {
    let mut partition = SamplePartition::claimed(1);
    partition.apply_expecting_no_change(&owner_command(
        1,
        vec![use_key("a", "x", 2), expect("food", Some(7))],
    ));
    let twice = owner_command(1, vec![use_key("a", "x", 2), use_key("a", "x", 2)]);
    assert_eq!(
        partition.apply_expecting_no_change(&twice).response,
        refused(KeyRefusal::Repeated)
    );
}

#[test]
fn the_state_of_an_actor_does_not_reach_its_keys_and_only_a_restore_forgets_them() {
    let mut partition = SamplePartition::claimed(1);
    partition.apply(&keyed(0, "a", "x"));
    assert_eq!(partition.value("a"), None);
    partition.run(vec![ActorOp::DeleteActor, upsert("a", "forged")]);
    assert_eq!(
        partition
            .apply_expecting_no_change(&keyed(0, "a", "x"))
            .response,
        refused(KeyRefusal::Repeated)
    );
    partition.run(vec![ActorOp::Key(KeyOp::ForgetAll)]);
    assert_eq!(
        partition.apply(&keyed(0, "a", "x")).response,
        PartitionResponse::Done
    );
}

#[test]
fn the_usage_stays_small_and_counts_every_key_that_lasts() {
    let mut partition = SamplePartition::claimed(1);
    for now in 0..3 * WINDOW {
        partition.apply(&with_time(
            now,
            owner_command(1, vec![use_key(&now.to_string(), "x", u64::MAX)]),
        ));
        let row = row(&partition, USAGE_KEY);
        let usage = KeyUsage::decode(Some(&row), Timestamp(now));
        let lasting = (now + 1).min(WINDOW) as u64;
        assert!(
            (lasting..=lasting + lasting / 8).contains(&usage.keys()),
            "{usage:?} at {now}"
        );
        assert_eq!(usage.bytes(), 4 * usage.keys());
        assert!(row.value.len() < 512);
    }
}

#[test]
fn the_rows_keep_their_bytes() {
    let mut partition = SamplePartition::claimed(1);
    partition.apply(&keyed(0, "a", "x"));
    assert_eq!(
        row(&partition, "a").value,
        b"\x01\0\0\0\x01x\x01\0\0\0\x04purr"[..]
    );
    let usage = b"\x01\0\0\0\x01\0\0\0\0\0\0\x03\xff\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x04";
    assert_eq!(row(&partition, USAGE_KEY).value, usage[..]);
}
