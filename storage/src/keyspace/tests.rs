//! The exact bytes of keys. Also their order, parsing and ranges, compared with the values that
//! they encode.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

fn hobbit() -> ActorKey {
    ActorKey::new("ns", "cat", "h\0")
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// "ns" END "cat" END "h" NUL END
const HOBBIT: &str = "6e73000163617400016800ff0001";

#[test]
fn the_encoding_of_log_keys_does_not_change() {
    let p1 = GroupId::Partition(callboard_types::PartitionId(1));
    assert_eq!(
        hex(&log_entry(GroupId::Meta, 258)),
        "000000000000000000000102"
    );
    assert_eq!(hex(&log_entry(p1, 1)), "000000020000000000000001");
    assert_eq!(hex(&log_slot(p1, LogSlot::Vote)), "0000000201");
    assert_eq!(hex(&log_slot(p1, LogSlot::Committed)), "0000000202");
    assert_eq!(hex(&log_slot(p1, LogSlot::Purged)), "0000000203");
    assert_eq!(hex(&log_first_index(p1)), "0000000204");
    assert_eq!(&log_pairing()[..], b"\xFF\xFF\xFF\xFFnode/pairing");
}

#[test]
fn the_encoding_of_state_keys_does_not_change() {
    let (number, actor) = (0x0102, &hobbit());
    let at = Timestamp::from_micros;
    let golden = [
        (
            actor_state(number, actor, "k"),
            format!("0000000000000102{HOBBIT}6b"),
        ),
        (
            reminder(number, actor, "k"),
            format!("000000000000010201{HOBBIT}6b"),
        ),
        (
            due(number, at(1), actor, "k"),
            format!("0000000000000102028000000000000001{HOBBIT}6b"),
        ),
        (
            due(number, at(-1), actor, "k"),
            format!("0000000000000102027fffffffffffffff{HOBBIT}6b"),
        ),
        (applied(number), "000000000000010201".into()),
        (membership(number), "000000000000010202".into()),
        (ownership(number), "000000000000010203".into()),
        (clock(number), "000000000000010204".into()),
        (snapshot(number), "000000000000010205".into()),
        (
            counter(number, RowCounter::DroppedFirings),
            "00000000000001020601".into(),
        ),
        (
            last_write(number, 0, actor),
            format!("000000000000010207{HOBBIT}"),
        ),
        (
            last_write(number, 3, actor),
            format!("00000000000001020c0000000000000003{HOBBIT}"),
        ),
        (
            dropped_firing(number, 3, 4),
            "000000000000010208000000000000000300000004".into(),
        ),
        (
            intent(number, 3, 4),
            "00000000000001020e00000000000000030000000000000004".into(),
        ),
        (
            meta_row(number, 7, b"row"),
            "00000000000001020907726f77".into(),
        ),
        (pointer(GroupId::Meta), "00000000000000000100000000".into()),
        (lineage(number), "00000000000001020f".into()),
        (last_split(number), "000000000000010210".into()),
        (
            fork(GroupId::Meta, number),
            "000000000000000006000000000000000000000102".into(),
        ),
        (
            sweep(number, 3),
            "00000000000000000700000000000001020000000000000003".into(),
        ),
        (next_row_prefix(), "000000000000000002".into()),
        (state_pairing(), "000000000000000003".into()),
        (meta_copy(), "000000000000000004".into()),
        (registry_copy(), "000000000000000005".into()),
    ];
    for (key, expected) in golden {
        assert_eq!(hex(&key), expected);
    }
}

#[test]
fn a_range_contains_all_keys_with_its_prefix() {
    assert_eq!(prefix_range(1).end, prefix_range(2).start);
    assert_eq!(hex(&prefix_range(0xFF).end), "00000000000001");
    assert!(prefix_range(0xFF).end <= prefix_range(0x100).start);
    assert_eq!(hex(&prefix_range(u64::MAX).end), "ffffffffffffffffff");
    let highest = meta_row(u64::MAX, 0xFF, &[0xFF; 20]);
    assert!(prefix_range(u64::MAX).contains(&highest));
    assert!(prefix_range(u64::MAX).contains(&actor_state(
        u64::MAX,
        &ActorKey::new("\u{10FFFF}", "", ""),
        ""
    )));
}

fn parse_last_write(key: &[u8]) -> Result<(u64, ActorKey), Error> {
    let mut key = KeyParser::new("last write key", key);
    let row_prefix = key.u64()?;
    key.tag(LAST_WRITE)?;
    let parsed = (row_prefix, key.actor()?);
    key.end().map(|()| parsed)
}

fn parse_dropped(key: &[u8]) -> Result<(u64, u64, u32), Error> {
    let mut key = KeyParser::new("dropped firing key", key);
    let row_prefix = key.u64()?;
    key.tag(DROPPED_FIRING)?;
    let parsed = (row_prefix, key.u64()?, key.u32()?);
    key.end().map(|()| parsed)
}

#[test]
fn invalid_keys_are_rejected() {
    let key = |rest: &[u8]| [&[0; 8], rest].concat();
    let cases: [&[u8]; 7] = [
        b"",
        b"a",
        b"a\0",
        b"a\0\x02",
        b"a\0\x01",
        b"a\0\x01b\0\x01c",
        b"\xC3\0\x01b\0\x01c\0\x01d",
    ];
    for broken in cases {
        assert!(parse_actor_state(&key(broken)).is_err(), "{broken:?}");
    }
    assert!(parse_actor_state(&key(b"a\0\x01b\0\x01c\0\x01\xC3")).is_err());
    assert!(parse_actor_state(&[0; 7]).is_err());
    assert!(parse_reminder(&due(1, Timestamp::MIN, &hobbit(), "n")).is_err());
    assert!(parse_due(&reminder(1, &hobbit(), "n")).is_err());
    assert!(parse_last_write(&[&last_write(1, 0, &hobbit())[..], b"x"].concat()).is_err());
    assert!(parse_pointer(&applied(1)).is_err());
    assert!(parse_log_entry(&[0; 13]).is_err());
    assert!(parse_log_meta(&[0, 0, 0, 0, 5]).is_err());
    assert_eq!(parse_log_meta(&log_pairing()).unwrap(), None);
}

/// Texts that are prefixes of each other, contain bytes of the encoding, or end with the highest
/// UTF-8 characters.
fn text() -> impl Strategy<Value = String> {
    vec(
        select(vec![
            '\0',
            '\u{1}',
            'a',
            'b',
            '|',
            '\u{7F}',
            '\u{FF}',
            '\u{10FFFF}',
        ]),
        0..4,
    )
    .prop_map(String::from_iter)
}

fn actor() -> impl Strategy<Value = ActorKey> {
    (text(), text(), text())
        .prop_map(|(namespace, actor_type, id)| ActorKey::new(namespace, actor_type, id))
}

fn row_prefix() -> impl Strategy<Value = u64> {
    select(vec![1, 2, 255, 256, u64::MAX - 1, u64::MAX])
}

fn time() -> impl Strategy<Value = Timestamp> {
    prop_oneof![any::<i64>(), -2..3i64, select(vec![i64::MIN, i64::MAX])]
        .prop_map(Timestamp::from_micros)
}

proptest! {
    #[test]
    fn state_keys_sort_like_their_parts(a in (row_prefix(), actor(), text()), b in (row_prefix(), actor(), text())) {
        let key = |(number, actor, key): &(u64, ActorKey, String)| actor_state(*number, actor, key);
        prop_assert_eq!(key(&a).cmp(&key(&b)), a.cmp(&b));
    }

    #[test]
    fn due_keys_sort_like_their_parts(
        a in (row_prefix(), time(), actor(), text()),
        b in (row_prefix(), time(), actor(), text()),
    ) {
        let key = |(number, at, actor, name): &(u64, Timestamp, ActorKey, String)| due(*number, *at, actor, name);
        prop_assert_eq!(key(&a).cmp(&key(&b)), a.cmp(&b));
    }

    #[test]
    fn dropped_firings_and_entries_sort_by_number(a: (u64, u64, u32), b: (u64, u64, u32)) {
        prop_assert_eq!(dropped_firing(a.0, a.1, a.2).cmp(&dropped_firing(b.0, b.1, b.2)), a.cmp(&b));
        let (first, second) = (GroupId::from_u32(a.2), GroupId::from_u32(b.2));
        prop_assert_eq!(log_entry(first, a.1).cmp(&log_entry(second, b.1)), (a.2, a.1).cmp(&(b.2, b.1)));
    }

    #[test]
    fn keys_are_parsed_as_they_were_built(number: u64, actor in actor(), name in text(), at in time(), index: u64, n: u32, table: u8) {
        prop_assert_eq!(parse_actor_state(&actor_state(number, &actor, &name)).unwrap(), (number, actor.clone(), name.clone()));
        prop_assert_eq!(parse_reminder(&reminder(number, &actor, &name)).unwrap(), (number, actor.clone(), name.clone()));
        prop_assert_eq!(parse_due(&due(number, at, &actor, &name)).unwrap(), (number, at, actor.clone(), name.clone()));
        prop_assert_eq!(parse_last_write(&last_write(number, 0, &actor)).unwrap(), (number, actor));
        prop_assert_eq!(parse_intent(&intent(number, index, 7)).unwrap(), (number, index, 7));
        prop_assert_eq!(parse_dropped(&dropped_firing(number, index, n)).unwrap(), (number, index, n));
        let row = meta_row(number, table, name.as_bytes());
        prop_assert_eq!(parse_meta_row(&row).unwrap(), (number, table, name.as_bytes()));
        let group = GroupId::from_u32(n);
        prop_assert_eq!(parse_log_entry(&log_entry(group, index)).unwrap(), (group, index));
        prop_assert_eq!(parse_pointer(&pointer(group)).unwrap(), group);
        for slot in [LogSlot::Vote, LogSlot::Committed, LogSlot::Purged] {
            prop_assert_eq!(parse_log_meta(&log_slot(group, slot)).unwrap(), Some(group));
        }
        let key = actor_state(1, &hobbit(), &name);
        let (_, within) = split_prefix(&key).unwrap();
        prop_assert_eq!(join_prefix(number, within), actor_state(number, &hobbit(), &name));
    }

    #[test]
    fn a_range_contains_exactly_its_keys(
        row in (row_prefix(), actor(), text()),
        of in (row_prefix(), actor(), text()),
        prefix in text(),
    ) {
        let ((number, actor, name), (of_number, of, _)) = (&row, &of);
        let namespace = number == of_number && actor.namespace == of.namespace;
        let typed = namespace && actor.actor_type == of.actor_type;
        let by_id = typed && actor.actor_id.starts_with(&prefix);
        let same = number == of_number && actor == of;

        let key = actor_state(*number, actor, name);
        prop_assert_eq!(prefix_range(*of_number).contains(&key), number == of_number);
        prop_assert_eq!(namespace_range(*of_number, &of.namespace).contains(&key), namespace);
        prop_assert_eq!(type_range(*of_number, &of.namespace, &of.actor_type, "").contains(&key), typed);
        prop_assert_eq!(type_range(*of_number, &of.namespace, &of.actor_type, &prefix).contains(&key), by_id);
        prop_assert_eq!(actor_range(*of_number, of).contains(&key), same);

        let key = reminder(*number, actor, name);
        prop_assert_eq!(reminders_range(*of_number).contains(&key), number == of_number);
        prop_assert_eq!(namespace_reminders_range(*of_number, &of.namespace).contains(&key), namespace);
        prop_assert_eq!(type_reminders_range(*of_number, &of.namespace, &of.actor_type, &prefix).contains(&key), by_id);
        prop_assert_eq!(actor_reminders_range(*of_number, of).contains(&key), same);
        prop_assert!(!due_range(*of_number).contains(&key));
    }

    #[test]
    fn the_due_index_is_in_the_order_of_its_instants(at in time(), from in time(), actor in actor(), name in text()) {
        let key = due(7, at, &actor, &name);
        prop_assert_eq!(due(7, from, &actor, "") <= key, from <= at);
        prop_assert!(due_range(7).contains(&key));
        prop_assert!(!due_range(8).contains(&key));
        prop_assert!(!reminders_range(7).contains(&key));
    }

    #[test]
    fn after_returns_the_next_possible_key(a: Vec<u8>, b: Vec<u8>) {
        prop_assert!(after(&a) > a);
        prop_assert_eq!(b > a, b.as_slice() >= &after(&a)[..]);
    }

    #[test]
    fn any_bytes_are_parsed_or_rejected(data: Vec<u8>, tag in 0u8..11, parts in vec(text(), 0..5)) {
        crate::fuzz_bodies::storage_keyspace(&data);
        let mut key = vec![0, 0, 0, 0, 0, 0, 0, 1, tag];
        for part in parts {
            key.extend(part.bytes());
            key.extend([0, 1]);
        }
        crate::fuzz_bodies::storage_keyspace(&key);
        crate::fuzz_bodies::storage_keyspace(&key[..key.len() - 1]);
    }
}
