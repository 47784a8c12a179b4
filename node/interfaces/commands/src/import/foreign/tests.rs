//! Each of Dapr's keys becomes the row that its app reads, and a reminder keeps only the firings
//! that remain.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use callboard_types::bucket::StateBucket;
use callboard_types::{FailurePolicy, Timestamp};
use prost::encoding::encode_varint;
use serde_json::{Value, json};

use super::dapr_keys::{ActorKeyPart, ImportRow, SkippedRow};
use super::line::DaprRow;
use super::*;

/// 1970-01-01T01:00:00Z.
const NOW: Timestamp = Timestamp::from_secs(3_600);

fn row(key: &str, value: impl AsRef<[u8]>) -> Vec<u8> {
    let value = Bytes::copy_from_slice(value.as_ref());
    ImportLine::Dapr(DaprRow {
        key: key.to_owned(),
        value,
        expires_at: None,
    })
    .to_bytes()
}

fn rows_with(options: DaprKeyOptions, lines: &[Vec<u8>]) -> Vec<ImportRow> {
    let mut keys = DaprKeys::new(options).unwrap();
    for line in lines {
        if let Ok(Some(ImportLine::Dapr(row))) = ImportLine::parse(line) {
            keys.index_row(&row).unwrap();
        }
    }
    lines
        .iter()
        .flat_map(|line| keys.convert_line(line, NOW))
        .collect()
}

fn shown_with(options: DaprKeyOptions, lines: &[Vec<u8>]) -> Vec<String> {
    let show = |row: ImportRow| match row {
        Ok(BackupRecord::State { actor, key, value }) => {
            let place = StateBucket::from_storage_key(&actor)
                .map(|bucket| format!("{}:{}", bucket.store, bucket.prefix));
            format!(
                "{} {key} = {}",
                place.unwrap_or_else(|| actor.to_string()),
                String::from_utf8_lossy(&value.value)
            )
        }
        Ok(BackupRecord::Reminder {
            actor,
            name,
            reminder,
        }) => {
            let (due, spec) = (reminder.due.as_secs(), reminder.spec);
            format!(
                "{actor} {name} at {due} {:?} {:?}",
                spec.period, spec.repeats
            )
        }
        Ok(other) => panic!("{other:?}"),
        Err(SkippedRow::Ignored(_) | SkippedRow::OpenWorkflow(_)) => "needless".to_owned(),
        Err(SkippedRow::Invalid(_)) => "mistake".to_owned(),
    };
    rows_with(options, lines).into_iter().map(show).collect()
}

fn shown(lines: &[Vec<u8>]) -> Vec<String> {
    shown_with(DaprKeyOptions::default(), lines)
}

/// A field of protobuf with a length.
fn field(number: u64, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint((number << 3) | 2, &mut bytes);
    encode_varint(content.as_ref().len() as u64, &mut bytes);
    [bytes.as_slice(), content.as_ref()].concat()
}

fn integer(number: u64, value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint(number << 3, &mut bytes);
    encode_varint(value, &mut bytes);
    bytes
}

fn time(number: u64, seconds: u64) -> Vec<u8> {
    field(number, integer(1, seconds))
}

#[test]
fn a_key_names_its_actor_or_its_bucket() {
    for (key, expected) in [
        ("tea", "statestore: tea = 3"),
        ("shop||tea", "statestore:shop tea = 3"),
        ("actors||tea", "statestore:actors tea = 3"),
        ("shop||Cart||tom||tea", "Cart/tom tea = 3"),
        ("shop||Cart||t/m||tea", "mistake"),
        ("shop||Cart||||tea", "mistake"),
        ("shop||Cart||a||b||tea", "mistake"),
        ("a||b||c", "needless"),
        (
            "shop||dapr.internal.default.shop.workflow||1||history-0",
            "needless",
        ),
    ] {
        assert_eq!(shown(&[row(key, "3")]), [expected], "{key}");
    }
    for (part, expected) in [
        (ActorKeyPart::Id, "Cart/a||b tea = 3"),
        (ActorKeyPart::Key, "Cart/a b||tea = 3"),
    ] {
        let options = DaprKeyOptions {
            separator_in: Some(part),
            ..DaprKeyOptions::default()
        };
        assert_eq!(
            shown_with(options, &[row("shop||Cart||a||b||tea", "3")]),
            [expected]
        );
    }
}

#[test]
fn the_actors_of_two_apps_are_not_mixed() {
    let lines = [
        row("old||Cart||tom||tea", "1"),
        row("shop||Cart||tom||milk", "2"),
    ];
    assert_eq!(shown(&lines), ["Cart/tom tea = 1", "mistake"]);
    let options = DaprKeyOptions {
        skip_app: vec!["old".to_owned()],
        ..DaprKeyOptions::default()
    };
    assert_eq!(
        shown_with(options, &lines),
        ["needless", "Cart/tom milk = 2"]
    );
}

#[test]
fn a_line_has_a_value_and_only_known_fields() {
    for (line, expected) in [
        (r#"{"key":"a||k","value":null}"#, "statestore:a k = null"),
        (
            r#"{"key" : "a||k", "value" : {"n": 1.0}, "expiresAt" : null}"#,
            r#"statestore:a k = {"n": 1.0}"#,
        ),
        (
            r#"{"key":"a||k","valueBase64":"dG\nVh","expiresAt":"1970-01-01T01:00:01+00:00"}"#,
            "statestore:a k = tea",
        ),
        (
            r#"{"key":"a||k","value":1,"expiresAt":"1970-01-01T01:00:00Z"}"#,
            "needless",
        ),
        (
            r#"{"key":"a||k","value":1,"expires":"2031-01-01T00:00:00Z"}"#,
            "mistake",
        ),
        (r#"{"key":"a||k"}"#, "mistake"),
        (r#"{"key":"a||k","val"#, "mistake"),
        (
            r#"{"key":"a||Cart||t||k","type":"Cart","id":"t","etag":"7","stateKey":"k","value":1}"#,
            "Cart/t k = 1",
        ),
    ] {
        assert_eq!(shown(&[line.as_bytes().to_vec()]), [expected], "{line}");
    }
    assert!(shown(&[b" \r\n".to_vec()]).is_empty());
}

#[test]
fn a_reminder_that_no_owner_could_fire_is_a_mistake() {
    for (more, expected) in [
        (
            r#""period":"R3/PT1M""#,
            r#"Cart/t r at 60 "R3/PT1M" Some(3)"#,
        ),
        (r#""period":"often""#, "mistake"),
        (r#""period":"1m","repeats":3"#, "mistake"),
        (r#""period":"1m","ttl":"1h""#, "mistake"),
    ] {
        let line =
            r#"{"kind":"reminder","type":"Cart","id":"t","name":"r","due":"1970-01-01T00:01:00Z","#;
        assert_eq!(
            shown(&[format!("{line}{more}}}").into_bytes()]),
            [expected],
            "{more}"
        );
    }
}

#[test]
fn a_value_that_looks_encrypted_needs_a_flag() {
    let sealed = "s".repeat(30);
    let stored = format!("{}||mykey", STANDARD.encode(&sealed));
    let with = |encrypted: Option<bool>, value: &str| {
        shown_with(
            DaprKeyOptions {
                encrypted,
                ..DaprKeyOptions::default()
            },
            &[row("a||k", value)],
        )
    };
    assert_eq!(with(None, &stored), ["mistake"]);
    assert_eq!(
        with(Some(true), &stored),
        [format!("statestore:a k = {sealed}")]
    );
    assert_eq!(
        with(Some(false), &stored),
        [format!("statestore:a k = {stored}")]
    );
    assert_eq!(with(Some(true), "3"), ["mistake"]);
}

/// A reminder of the older kind that is first due at second 600.
fn listed(period: &str) -> Value {
    let time = "1970-01-01T00:10:00Z";
    json!([{"actorID": "t", "actorType": "Cart", "name": "r", "period": period, "registeredTime": time}])
}

#[test]
fn a_firing_that_dapr_has_made_is_not_made_again() {
    for (period, track, expected) in [
        ("", None, r#"Cart/t r at 600 "" Some(1)"#),
        ("", Some((10, -1)), "needless"),
        ("0h0m0s0ms0μs", None, r#"Cart/t r at 600 "" Some(1)"#),
        ("1m", Some((12, -1)), r#"Cart/t r at 780 "1m" None"#),
        ("R5/PT1M", None, r#"Cart/t r at 600 "R5/PT1M" Some(5)"#),
        (
            "R5/PT1M",
            Some((11, 3)),
            r#"Cart/t r at 720 "R3/PT1M" Some(3)"#,
        ),
        ("R5/PT1M", Some((14, 0)), "needless"),
        // The track is older than the reminder.
        (
            "R5/PT1M",
            Some((9, 0)),
            r#"Cart/t r at 600 "R5/PT1M" Some(5)"#,
        ),
        ("often", None, "mistake"),
    ] {
        let mut lines = vec![row("actors||Cart", listed(period).to_string())];
        if let Some((minute, left)) = track {
            let track = json!({"lastFiredTime": format!("1970-01-01T00:{minute:02}:00Z"), "repetitionLeft": left});
            lines.push(row("Cart||t||r", track.to_string()));
        }
        assert_eq!(shown(&lines), [expected], "{period} {track:?}");
    }
}

#[test]
fn only_the_lists_that_the_metadata_names_count() {
    let one = [
        field(1, "t"),
        field(2, "Cart"),
        field(3, "new"),
        field(4, "7"),
        field(5, "1h"),
        time(6, 60),
    ]
    .concat();
    let protobuf = [b"\0pb".to_vec(), field(1, one)].concat();
    let choice = json!({"id": "b", "actorRemindersMetadata": {"partitionCount": 2}});
    let lines = [
        row("actors||Cart", listed("").to_string()),
        row("actors||Cart||a||reminders||1", listed("").to_string()),
        row("actors||Cart||b||reminders||1", protobuf),
        row("actors||Cart||b||reminders||2", "null"),
        row("actors||Cart||metadata", choice.to_string()),
    ];
    assert_eq!(
        shown(&lines),
        ["needless", "needless", r#"Cart/t new at 60 "1h" None"#]
    );
    let options = DaprKeyOptions {
        without_reminders: true,
        ..DaprKeyOptions::default()
    };
    assert_eq!(shown_with(options, &lines), ["needless"; 3]);
}

const OF_ACTOR: &str = "actorreminder||prod||Cart||t||r";

/// A job of the scheduler with the id 7. `target` is a field of `JobTargetMetadata`.
fn scheduled(name: &str, target: Vec<u8>, times: Vec<u8>, request: Vec<u8>) -> Vec<u8> {
    let owner = [field(1, "shop"), field(2, "prod"), field(3, target)].concat();
    let request = [request, field(5, field(2, owner))].concat();
    row(
        &format!("dapr/jobs/{name}"),
        [integer(1, 7), times, field(5, request)].concat(),
    )
}

fn of_cart(times: Vec<u8>, request: Vec<u8>) -> Vec<u8> {
    scheduled(
        OF_ACTOR,
        field(2, [field(1, "t"), field(2, "Cart")].concat()),
        times,
        request,
    )
}

#[test]
fn a_reminder_of_the_scheduler_goes_on_after_its_counter() {
    let (every, five) = (
        field(1, "@every 1m0s"),
        [field(1, "@every 1m0s"), integer(4, 5)].concat(),
    );
    let ending = [time(3, 600), time(4, 700)].concat();
    for (times, request, counter, expected) in [
        (time(3, 600), vec![], None, r#"Cart/t r at 600 "" Some(1)"#),
        (time(3, 600), vec![], Some((7, 1, 600)), "needless"),
        (
            time(2, 600),
            every.clone(),
            None,
            r#"Cart/t r at 660 "1m0s" None"#,
        ),
        (
            time(3, 600),
            five.clone(),
            Some((7, 2, 660)),
            r#"Cart/t r at 720 "R3/PT60S" Some(3)"#,
        ),
        (time(3, 600), five.clone(), Some((7, 5, 840)), "needless"),
        // The counter is that of an earlier job.
        (
            time(3, 600),
            five,
            Some((6, 5, 840)),
            r#"Cart/t r at 600 "R5/PT60S" Some(5)"#,
        ),
        (ending, every, Some((7, 2, 660)), "needless"),
    ] {
        let mut lines = vec![of_cart(times, request)];
        if let Some((job, count, last)) = counter {
            let counter = [integer(1, job), integer(2, count), time(3, last)].concat();
            lines.push(row(&format!("dapr/counters/{OF_ACTOR}"), counter));
        }
        assert_eq!(shown(&lines), [expected], "{counter:?}");
    }
    let job = scheduled(
        "app||prod||shop||nightly",
        field(1, ""),
        time(2, 600),
        field(1, "0 0 2 * * *"),
    );
    assert_eq!(
        shown(&[job]),
        [r#"dapr.internal.job.shop/nightly nightly at 7200 "0 0 2 * * *" None"#]
    );
    assert_eq!(
        shown(&[row(&format!("dapr/jobs/{OF_ACTOR}"), "junk")]),
        ["mistake"]
    );
}

#[test]
fn a_reminder_of_the_scheduler_keeps_namespace_data_and_policy() {
    let data = [
        field(1, "type.googleapis.com/google.protobuf.BytesValue"),
        field(2, field(1, "[1]")),
    ]
    .concat();
    let retries = field(2, [time(1, 2), integer(2, 9)].concat());
    let constant = FailurePolicy::Constant {
        interval_micros: 2_000_000,
        max_retries: Some(9),
    };
    for (policy, expected) in [(field(1, ""), FailurePolicy::Drop), (retries, constant)] {
        let line = of_cart(time(3, 600), [field(6, &data), field(7, policy)].concat());
        let rows = rows_with(DaprKeyOptions::default(), &[line]);
        let [
            Ok(BackupRecord::Reminder {
                actor, reminder, ..
            }),
        ] = rows.as_slice()
        else {
            panic!("{rows:?}")
        };
        assert_eq!(
            (&*actor.namespace, reminder.spec.data.as_deref()),
            ("prod", Some(&b"[1]"[..]))
        );
        assert_eq!(reminder.spec.policy, expected);
    }
}

#[test]
fn each_master_with_slots_is_scanned() {
    let nodes = "a 10.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-99\n\
                 b 10.0.0.2:7000@17000 slave a 0 0 1 connected\n\
                 c 10.0.0.3:7001@17001,cache-3 master - 0 0 2 connected 100-199 300\n\
                 d ::1:7002@17002,,tls-port=0 master,fail - 0 0 3 disconnected 200-299\n";
    let expected = [("10.0.0.1", 7000), ("cache-3", 7001), ("::1", 7002)]
        .map(|(host, port)| (host.to_owned(), port));
    assert_eq!(redis_scan::parse_masters(nodes).unwrap(), expected);
}

#[test]
fn no_name_and_no_error_shows_a_password() {
    assert_eq!(
        RedisSource::new("redis://me:secret@cache/2", None)
            .unwrap()
            .name(),
        "redis://cache:6379/2"
    );
    for url in [
        "postgres://me:secret@db/shop",
        "redis://me:secret@cache:port",
        "redis://me:secret@cache/secret",
    ] {
        let named = ForeignSource::from_args(&[PathBuf::from(url)], &ForeignArgs::default(), None);
        let Err(error) = named else { panic!("{url}") };
        assert!(!format!("{error:#}").contains("secret"), "{error:#}");
    }
}

#[test]
fn a_dry_run_never_imports_a_directory() {
    let directory = tempfile::tempdir().unwrap();
    let words = [directory.path().to_owned()];
    assert!(matches!(
        ForeignSource::from_args(&words, &ForeignArgs::default(), None),
        Ok(None)
    ));
    assert!(
        ForeignSource::from_args(
            &words,
            &ForeignArgs {
                dry_run: true,
                ..ForeignArgs::default()
            },
            None
        )
        .is_err()
    );
}

#[test]
fn the_export_of_a_reader_deletes_no_value_of_a_map() {
    let mut line = json!({"key": "default/m||k", "store": "@keyValueMaps", "namespace": "default", "stateKey": "k", "value": null});
    assert_eq!(
        shown(&[line.to_string().into_bytes()]),
        ["@keyValueMaps:default/m k = null"]
    );
    line["hidden"] = json!(true);
    assert_eq!(shown(&[line.to_string().into_bytes()]), ["needless"]);
}

#[test]
fn the_survey_names_the_workflows_that_have_not_ended() {
    let of = |rest: &str, value: Vec<u8>| {
        row(
            &format!("shop||dapr.internal.default.shop.workflow||{rest}"),
            value,
        )
    };
    let event = |kind: u64, content: Vec<u8>| {
        [integer(1, u64::MAX), time(2, 60), field(kind, content)].concat()
    };
    let mut lines = vec![
        of("ended||metadata", integer(2, 2)),
        of("ended||history-000001", event(4, integer(1, 1))),
        of("a||b\x1b||history-000000", event(3, field(1, "order"))),
        of("a||b\x1b||metadata", integer(2, 1)),
        row(
            "shop||dapr.internal.default.shop.activity||a::0||metadata",
            "1",
        ),
    ];
    lines.extend((0..30).map(|id| of(&format!("pending-{id}||metadata"), integer(1, 1))));
    let mut survey = ImportSurvey::default();
    rows_with(DaprKeyOptions::default(), &lines)
        .into_iter()
        .for_each(|row| survey.add(1, row));
    let mut out = Vec::new();
    survey.print(&mut out).unwrap();
    let out = String::from_utf8(out).unwrap();
    assert!(out.contains("rows of workflows: 35\n"), "{out}");
    assert!(
        out.contains(
            "have not ended: 31. Let them end under Dapr first.\n  shop: a||b \n  shop: pending-0\n"
        ),
        "{out}"
    );
    assert!(out.contains("  shop: pending-18\n  and 11 more\n"), "{out}");
}
