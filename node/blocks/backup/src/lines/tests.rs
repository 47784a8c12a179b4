//! The lines keep their form, and lose nothing.

use callboard_types::Timestamp;
use proptest::prelude::*;

use super::*;

fn line_of(record: &BackupRecord) -> String {
    let mut line = Vec::new();
    record.write_line(&mut line);
    String::from_utf8(line).unwrap()
}

fn state(actor: ActorKey, key: &str, value: &[u8], expires_at: Option<i64>) -> BackupRecord {
    let value = StateValue {
        value: Bytes::copy_from_slice(value),
        expires_at: expires_at.map(Timestamp),
        revision: 7,
    };
    BackupRecord::State {
        actor,
        key: key.to_owned(),
        value,
    }
}

fn reminder(
    actor: ActorKey,
    data: Option<Bytes>,
    time: i64,
    count: u64,
    policy: FailurePolicy,
) -> BackupRecord {
    let (due, period) = (Timestamp(time), "1h".to_owned());
    let (due_time, ttl) = ("5s".to_owned(), "9h".to_owned());
    let spec = ReminderSpec {
        data,
        due_time,
        period,
        ttl,
        repeats: Some(count),
        expires_at: Some(due),
        policy,
    };
    let (dropped, skipped, registered) = (count / 2, count / 3, Timestamp(time / 2));
    let reminder = StoredReminder {
        spec,
        reminder_version: 9,
        occurrence: count,
        due,
        registered,
        dropped,
        skipped,
    };
    BackupRecord::Reminder {
        actor,
        name: "nap".to_owned(),
        reminder,
    }
}

#[test]
fn rows_keep_their_lines() {
    let cat = || ActorKey::new("default", "Cat", "tom");
    let bucket = ActorKey::new("prod\0", "kv", "shop\0p");
    for (record, line) in [
        (
            state(cat(), "age", b"null", None),
            r#"{"namespace":"default","type":"Cat","id":"tom","stateKey":"age","etag":"7","value":null}"#,
        ),
        (
            state(bucket, "k", b" 1", Some(1)),
            concat!(
                r#"{"namespace":"prod","store":"kv","key":"shop||k","partitionKey":"p","stateKey":"k","etag":"7","#,
                r#""valueBase64":"IDE=","expiresAt":"1970-01-01T00:00:00.000001Z"}"#
            ),
        ),
        (
            reminder(
                cat(),
                Some(Bytes::from_static(b"{}")),
                0,
                1,
                FailurePolicy::default(),
            ),
            concat!(
                r#"{"kind":"reminder","namespace":"default","type":"Cat","id":"tom","name":"nap","#,
                r#""due":"1970-01-01T00:00:00.000000Z","dueTime":"5s","period":"1h","ttl":"9h","repeats":1,"#,
                r#""expiresAt":"1970-01-01T00:00:00.000000Z","data":{},"#,
                r#""failurePolicy":{"constant":{"intervalMicros":1000000,"maxRetries":3}},"occurrence":1,"#,
                r#""registered":"1970-01-01T00:00:00.000000Z","version":9}"#
            ),
        ),
        (
            BackupRecord::Registry {
                key: Bytes::from_static(b"\x01a"),
                value: Bytes::new(),
                revision: 3,
            },
            r#"{"kind":"registry","keyBase64":"AWE=","revision":3,"valueBase64":""}"#,
        ),
        (
            BackupRecord::ActorType {
                namespace: "default".into(),
                actor_type: "Cat".into(),
                app: "zoo".into(),
            },
            r#"{"kind":"actorType","namespace":"default","type":"Cat","app":"zoo"}"#,
        ),
    ] {
        assert_eq!(line_of(&record), format!("{line}\n"));
        assert_eq!(BackupRecord::from_line(line.as_bytes()).unwrap(), record);
    }
}

#[test]
fn a_line_of_an_old_export_is_a_row() {
    let line = concat!(
        r#"{"key":"zoo||Cat||tom||age","type":"Cat","id":"tom","namespace":"default","etag":"7","stateKey":"age","#,
        r#""value":{"a": 1},"expiresAt":"1970-01-01T00:00:01.000Z","cursor":"x"}"#
    );
    let expected = state(
        ActorKey::new("default", "Cat", "tom"),
        "age",
        br#"{"a": 1}"#,
        Some(1_000_000),
    );
    assert_eq!(BackupRecord::from_line(line.as_bytes()).unwrap(), expected);
}

#[test]
fn a_line_that_is_not_understood_is_refused() {
    for line in [
        r#"{"kind":"message","type":"Cat","id":"tom","stateKey":"a","value":1}"#,
        r#"{"op":"delete","type":"Cat","id":"tom","stateKey":"a"}"#,
        r#"{"type":"Cat","id":"tom","stateKey":"a"}"#,
        r#"{"type":"Cat","id":"tom","stateKey":"a","valueBase64":"?"}"#,
        r#"{"store":"kv","key":"xa","stateKey":"a","value":1}"#,
        r#"{"kind":"reminder","type":"Cat","id":"tom","name":"nap","due":"soon"}"#,
    ] {
        assert!(BackupRecord::from_line(line.as_bytes()).is_err(), "{line}");
    }
}

proptest! {
    #[test]
    fn every_change_comes_back_from_one_line(
        names in prop::array::uniform4("[a|\\x00\\n\"é]{0,4}"),
        value in prop_oneof![
            prop::collection::vec(any::<u8>(), 0..8),
            "[ \\n]?(null|1\\.0|\"a\"|\\[1,[ \\n]2\\])[ \\n]?".prop_map(String::into_bytes),
        ],
        time in prop_oneof![any::<i64>(), 0..4_000_000_000_000_000_i64],
        count in any::<u64>(),
        max_retries in any::<Option<u32>>(),
    ) {
        let [namespace, actor_type, id, key] = names;
        let (actor, bytes) = (ActorKey::new(namespace, actor_type, id), Bytes::from(value.clone()));
        let policy = FailurePolicy::Constant { interval_micros: count, max_retries };
        let rows = [
            state(actor.clone(), &key, &value, Some(time)),
            reminder(actor.clone(), Some(bytes.clone()), time, count, policy),
            reminder(actor.clone(), None, time, count, FailurePolicy::Drop),
            BackupRecord::Registry { key: bytes.clone(), value: bytes.clone(), revision: count },
        ];
        let range = RecordChange::DeleteStateRange(actor.clone(), key.clone()..format!("{key}z"));
        let mut changes = vec![range, RecordChange::DeleteAllState(actor), RecordChange::DeleteRegistryBelow(bytes)];
        changes.extend(rows.into_iter().flat_map(|row| [RecordChange::Delete(row.name()), RecordChange::Put(row)]));
        let command = CommandChanges { log: 1, clock: Timestamp(time), changes };
        let mut line = Vec::new();
        command.write_line(&mut line);
        prop_assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1));
        prop_assert_eq!(CommandChanges::from_line(&line).unwrap(), command);
    }
}
