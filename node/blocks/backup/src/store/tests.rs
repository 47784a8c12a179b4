//! Whole backups in memory and in a directory: written, continued, corrupted, removed and read
//! again.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use callboard_types::Timestamp;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::object::OBJECT_BYTES;
use crate::{
    BackupChoice, BackupCut, BackupOrigin, BackupRecord, BackupWriter, ClusterChoice,
    CommandChanges, RecordChange, RecordName,
};

fn key(letter: &str) -> Option<BackupKey> {
    BackupKey::from_text(&letter.repeat(32)).ok()
}

fn origin(cluster: &str) -> BackupOrigin {
    let (cluster, cluster_name, version) = (cluster.to_owned(), "shop".to_owned(), "0".to_owned());
    BackupOrigin {
        cluster,
        cluster_name,
        version,
        is_continuous: true,
        has_secrets: false,
        forwarded: [].into(),
        max_partitions: Some(128),
    }
}

fn second(second: i64) -> Timestamp {
    Timestamp::from_secs(second)
}

fn row(key: &str) -> BackupRecord {
    BackupRecord::Registry {
        key: Bytes::from(key.to_owned()),
        value: Bytes::from_static(b"1"),
        revision: 4,
    }
}

fn cut(at: i64) -> BackupCut {
    BackupCut {
        at: second(at),
        highest: 0,
        resume: at.into(),
    }
}

/// Adds the row `key` at the second `at`, and cuts one second later.
async fn add(writer: &mut BackupWriter, key: &str, at: i64) {
    let command = CommandChanges {
        log: 0,
        clock: second(at),
        changes: vec![RecordChange::Put(row(key))],
    };
    writer.add_changes(&[command]).await.unwrap();
    writer.commit(cut(at + 1)).await.unwrap();
}

/// Its base has the row `a`. The row `b` follows one second after `began`, and the first cut after
/// two.
async fn backup(store: &BackupStore, origin: BackupOrigin, began: i64) -> BackupWriter {
    let mut writer = store.begin(origin, second(began)).unwrap();
    writer.add_rows(&[row("a")]).await.unwrap();
    add(&mut writer, "b", began + 1).await;
    writer
}

async fn restored(store: &BackupStore, at: Option<i64>) -> Result<Vec<BackupRecord>, Error> {
    let point = store
        .choose(BackupChoice {
            at: at.map(second),
            cluster: ClusterChoice::Any,
        })
        .await?;
    store
        .fold(&point, &std::env::temp_dir(), |_: &RecordName| true, |_| {})
        .await?
        .collect()
}

fn in_directory(directory: &std::path::Path, key: Option<BackupKey>) -> BackupStore {
    BackupStore::open(&BackupUrl::parse(directory.to_str().unwrap()).unwrap(), key).unwrap()
}

fn files(directory: PathBuf) -> Vec<PathBuf> {
    match std::fs::read_dir(&directory) {
        Ok(entries) => entries
            .flat_map(|entry| files(entry.unwrap().path()))
            .collect(),
        Err(_) => vec![directory],
    }
}

#[tokio::test]
async fn each_moment_after_the_first_cut_is_restored() {
    let store = BackupStore::in_memory(key("k"));
    let mut writer = backup(&store, origin("1"), 0).await;
    add(&mut writer, "c", 5).await;
    add(&mut writer, "d", 9).await;
    assert_eq!(writer.add_rows(&[row("e")]).await, Err(Error::BaseHasEnded));
    assert!(matches!(
        restored(&store, Some(1)).await,
        Err(Error::NoChoice(_))
    ));
    let all = ["a", "b", "c", "d"].map(row);
    for (at, rows) in [
        (Some(2), 2_usize),
        (Some(4), 2),
        (Some(5), 3),
        (Some(8), 3),
        (Some(99), 4),
        (None, 4),
    ] {
        assert_eq!(
            restored(&store, at).await.unwrap(),
            all[..rows].to_vec(),
            "{at:?}"
        );
    }
}

#[tokio::test]
async fn a_backup_that_was_cut_off_is_never_restored() {
    let store = BackupStore::in_memory(None);
    let mut writer = store.begin(origin("1"), second(10)).unwrap();
    let large = BackupRecord::Registry {
        key: Bytes::new(),
        value: Bytes::from(vec![0; OBJECT_BYTES]),
        revision: 1,
    };
    writer.add_rows(&[large]).await.unwrap();
    writer.add_rows(&[row("z")]).await.unwrap();
    assert_eq!(store.list().await.unwrap()[0].summary, Ok(None));
    assert!(matches!(
        restored(&store, None).await,
        Err(Error::NoChoice(_))
    ));
    assert!(store.resume(&origin("1")).await.unwrap().is_none());
    backup(&store, origin("1"), 0).await;
    assert_eq!(restored(&store, None).await.unwrap(), ["a", "b"].map(row));
    assert!(
        store.choose(BackupChoice::default()).await.unwrap().notes[0]
            .contains(writer.id().as_str())
    );
}

#[tokio::test]
async fn a_change_counts_more_than_a_row_of_the_base_that_was_stored_later() {
    let store = BackupStore::in_memory(None);
    let mut writer = store.begin(origin("1"), second(0)).unwrap();
    let large = BackupRecord::Registry {
        key: Bytes::new(),
        value: Bytes::from(vec![0; OBJECT_BYTES]),
        revision: 1,
    };
    let changes = vec![
        RecordChange::Put(large),
        RecordChange::DeleteRegistryBelow(Bytes::new()),
    ];
    writer
        .add_changes(&[CommandChanges {
            log: 0,
            clock: second(1),
            changes,
        }])
        .await
        .unwrap();
    writer.add_rows(&[row("a")]).await.unwrap();
    writer.commit(cut(2)).await.unwrap();
    assert!(restored(&store, None).await.unwrap().is_empty());
}

#[tokio::test]
async fn two_writers_of_one_backup_leave_two_whole_branches() {
    let store = BackupStore::in_memory(None);
    let mut old = backup(&store, origin("1"), 0).await;
    assert!(store.resume(&origin("2")).await.unwrap().is_none());
    let (mut new, summary) = store.resume(&origin("1")).await.unwrap().unwrap();
    assert_eq!((summary.resume.as_i64(), summary.highest), (Some(2), 4));
    add(&mut new, "new", 5).await;
    add(&mut old, "old", 3).await;
    assert_eq!(
        restored(&store, None).await.unwrap(),
        ["a", "b", "new"].map(row)
    );
    add(&mut old, "older", 7).await;
    assert_eq!(
        restored(&store, None).await.unwrap(),
        ["a", "b", "old", "older"].map(row)
    );
}

#[tokio::test]
async fn a_flipped_bit_or_a_missing_object_is_named() {
    for key in [None, key("k")] {
        let directory = tempfile::tempdir().unwrap();
        let store = in_directory(directory.path(), key);
        let mut writer = backup(&store, origin("1"), 0).await;
        add(&mut writer, "c", 5).await;
        let files = files(directory.path().to_owned());
        assert_eq!(files.len(), 5);
        for file in files {
            let object = file
                .strip_prefix(directory.path())
                .unwrap()
                .to_str()
                .unwrap()
                .to_owned();
            let bytes = std::fs::read(&file).unwrap();
            // In gzip, this byte is a time that no checksum of its own covers.
            let mut flipped = bytes.clone();
            flipped[5] ^= 1;
            std::fs::write(&file, flipped).unwrap();
            assert_eq!(
                restored(&store, None).await,
                Err(Error::corrupt(&object, "its checksum is wrong"))
            );
            std::fs::remove_file(&file).unwrap();
            let problems = match store.choose(BackupChoice::default()).await {
                Ok(point) => store.verify(&point, |_| {}).await.unwrap(),
                Err(error) => crate::VerifyReport {
                    problems: vec![error],
                    ..Default::default()
                },
            };
            if object.contains("manifests/0000000002") {
                assert!(
                    problems.notes[0].contains("manifests/0000000002"),
                    "{problems:?}"
                );
            } else {
                assert_eq!(problems.problems, [Error::Missing { object }]);
            }
            std::fs::write(&file, bytes).unwrap();
        }
        assert_eq!(
            restored(&store, None).await.unwrap(),
            ["a", "b", "c"].map(row)
        );
    }
}

#[tokio::test]
async fn with_a_key_only_what_was_written_with_it_is_read() {
    let store = BackupStore::in_memory(key("k"));
    let with = |key| BackupStore {
        key,
        ..store.clone()
    };
    let id = backup(&store, origin("1"), 0).await.id().clone();
    assert_eq!(
        restored(&with(None), None).await,
        Err(Error::KeyNeeded(id.to_string()))
    );
    assert_eq!(
        restored(&with(key("x")), None).await,
        Err(Error::WrongKey(id.to_string()))
    );
    assert!(with(key("x")).resume(&origin("1")).await.unwrap().is_none());
    assert!(matches!(
        with(None).list().await.unwrap()[0].summary,
        Ok(Some(_))
    ));

    // An attacker changes the manifest, and gives it the name that fits.
    let path = store.choose(BackupChoice::default()).await.unwrap().name;
    let text = String::from_utf8(store.get(&path).await.unwrap().to_vec()).unwrap();
    let forged = text
        .replace(
            r#""lastCut":"1970-01-01T00:00:02"#,
            r#""lastCut":"1970-01-01T00:00:03"#,
        )
        .into_bytes();
    let name = ManifestName::new(1, second(3), &forged);
    store
        .put(&id, &format!("manifests/{name}"), forged)
        .await
        .unwrap();
    assert_eq!(
        restored(&store, None).await,
        Err(Error::corrupt(
            &name.path(&id),
            "it was changed without the key"
        ))
    );

    let plain = backup(&with(None), origin("1"), 10).await;
    assert_eq!(
        restored(&store, None).await,
        Err(Error::NotEncrypted(plain.id().to_string()))
    );
}

#[tokio::test]
async fn retention_removes_only_the_old_continuous_backups_of_its_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().join("not/there yet");
    let store = in_directory(&place, None);
    assert!(store.list().await.unwrap().is_empty());
    let mut old = backup(&store, origin("1"), 0).await;
    let of_command = backup(
        &store,
        BackupOrigin {
            is_continuous: false,
            ..origin("1")
        },
        1,
    )
    .await;
    let of_other = backup(&store, origin("2"), 2).await;
    let mut newest = backup(&store, origin("1"), 10).await;
    assert_eq!(
        std::fs::metadata(&place).unwrap().permissions().mode() & 0o777,
        0o700
    );
    assert_eq!(
        store
            .find_old("1", Duration::from_secs(90), second(100))
            .await,
        Ok(Vec::new())
    );
    assert_eq!(
        store.find_old("1", Duration::ZERO, second(100)).await,
        Ok(vec![old.id().clone()])
    );
    store.remove(old.id()).await.unwrap();
    assert_eq!(
        (old.check().await.is_ok(), newest.check().await),
        (false, Ok(()))
    );
    assert_eq!(
        store.ids().await.unwrap(),
        [&of_command, &of_other, &newest].map(|writer| writer.id().clone())
    );

    assert!(matches!(
        restored(&store, None).await,
        Err(Error::NoChoice(_))
    ));
    let named = in_directory(&place.join(of_other.id().as_str()), None);
    assert_eq!(restored(&named, None).await.unwrap(), ["a", "b"].map(row));
    assert!(matches!(
        named.begin(origin("1"), second(0)),
        Err(Error::Url(_))
    ));
}

#[tokio::test]
async fn a_commit_that_has_failed_is_repeated_and_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let store = in_directory(directory.path(), None);
    let mut writer = store.begin(origin("1"), second(0)).unwrap();
    writer.add_rows(&[row("a")]).await.unwrap();
    let obstacle = directory.path().join(writer.id().as_str());
    std::fs::write(&obstacle, "").unwrap();
    assert!(writer.commit(cut(1)).await.unwrap_err().is_transient());
    assert!(writer.has_uncommitted());
    std::fs::remove_file(&obstacle).unwrap();
    assert_eq!(writer.commit(cut(1)).await.unwrap().rows, 1);
    assert!(!writer.has_uncommitted());
    assert_eq!(restored(&store, None).await.unwrap(), [row("a")]);
}

#[tokio::test]
async fn a_long_chain_is_listed_in_ranges_and_no_name_is_lost() {
    let store = BackupStore::in_memory(None);
    let id = BackupId::new(second(0), "1", 0);
    // The second range is empty, and the last number is in the range without an end.
    let numbers = (1..MANIFESTS_PER_RANGE)
        .chain(2 * MANIFESTS_PER_RANGE..=2 * MANIFESTS_PER_RANGE + 1)
        .chain([9_999_999_999]);
    let names: Vec<_> = numbers
        .map(|number| ManifestName::new(number, second(1), b""))
        .collect();
    for name in names
        .iter()
        .map(ToString::to_string)
        .chain(["notes.txt".to_owned()])
    {
        store
            .put(&id, &format!("manifests/{name}"), Vec::new())
            .await
            .unwrap();
    }
    assert_eq!(store.manifest_names(&id).await.unwrap(), names);
}

#[tokio::test]
async fn the_checks_of_a_long_chain_reach_each_object_also_after_a_change_of_the_writer() {
    let store = BackupStore::in_memory(None);
    let mut first = backup(&store, origin("1"), 0).await;
    for at in (5..).take(crate::inventory::WINDOW as usize + 9) {
        add(&mut first, "c", at).await;
    }
    let (mut next, _) = store.resume(&origin("1")).await.unwrap().unwrap();
    assert_eq!([next.check().await, next.check().await], [Ok(()), Ok(())]);
    let (name, _) = store
        .objects_in(first.id(), "changes", 3..4)
        .await
        .unwrap()
        .remove(0);
    store
        .put(first.id(), &format!("changes/{name}"), vec![0])
        .await
        .unwrap();
    for mut writer in [first, next] {
        assert_eq!(
            [writer.check().await.is_ok(), writer.check().await.is_ok()],
            [true, false]
        );
    }
}

#[tokio::test]
async fn the_branch_with_more_entries_is_the_later_one() {
    let store = BackupStore::in_memory(None);
    let with_entries = |at, end: u64| BackupCut {
        resume: serde_json::json!({"history": "1-0", "ends": {"0": end}}),
        ..cut(at)
    };
    let mut old = backup(&store, origin("1"), 0).await;
    let (mut new, _) = store.resume(&origin("1")).await.unwrap().unwrap();
    old.commit(with_entries(900, 1)).await.unwrap();
    old.commit(with_entries(901, 2)).await.unwrap();
    new.commit(with_entries(5, 3)).await.unwrap();
    assert_eq!(
        store.choose(BackupChoice::default()).await.unwrap().time,
        second(5)
    );
}

#[tokio::test]
async fn the_newest_backup_with_a_manifest_is_continued() {
    let store = BackupStore::in_memory(None);
    backup(&store, origin("1"), 0).await;
    let newest = backup(&store, origin("1"), 10).await;
    for began in [10, 20] {
        store
            .put(
                &BackupId::new(second(began), "1", u32::MAX).into_continuous(),
                "rows/x",
                Vec::new(),
            )
            .await
            .unwrap();
    }
    assert_eq!(
        store.resume(&origin("1")).await.unwrap().unwrap().0.id(),
        newest.id()
    );
}

#[tokio::test]
async fn a_request_to_s3_is_signed_and_repeated_and_its_refusal_shows_no_secret() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let bucket = AmazonS3Builder::new()
        .with_bucket_name("b")
        .with_endpoint(format!("http://{address}"));
    let bucket = bucket
        .with_access_key_id("id")
        .with_secret_access_key("SECRET");
    let objects = Arc::new(
        bucket
            .with_http_connector(BucketTransport::default())
            .build()
            .unwrap(),
    );
    let store = BackupStore {
        objects,
        ..BackupStore::in_memory(None)
    };
    let serve = async {
        let (mut head, mut streams) = (Vec::<u8>::new(), Vec::new());
        // S3 reports a timeout with 400, which `object_store` does not repeat.
        for (status, code) in [
            ("400 Bad Request", "RequestTimeout"),
            ("403 Forbidden", "AccessDenied"),
        ] {
            let (mut stream, _) = listener.accept().await.unwrap();
            head.clear();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            let body = format!(
                "<Error><Code>{code}</Code><CanonicalRequest>token:SECRET</CanonicalRequest></Error>"
            );
            let length = body.len();
            let response = format!(
                "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
            );
            stream.write_all(response.as_bytes()).await.unwrap();
            streams.push(stream);
        }
        (String::from_utf8(head).unwrap().to_lowercase(), streams)
    };
    let both = async { tokio::join!(store.get("x"), serve) };
    let (read, (head, _streams)) = tokio::time::timeout(Duration::from_secs(60), both)
        .await
        .unwrap();
    assert!(
        head.starts_with("get /b/x http/1.1\r\n") && head.contains(&format!("host: {address}\r\n")),
        "{head}"
    );
    assert!(
        head.contains("authorization: aws4-hmac-sha256 credential=id/"),
        "{head}"
    );
    let Err(Error::Denied(text)) = &read else {
        panic!("{read:?}")
    };
    assert!(
        text.ends_with("AccessDenied") && !text.contains("SECRET"),
        "{text}"
    );
    assert_eq!(
        without_secrets("PUT https://a/b?sig=SECRET in\n1s"),
        "PUT https://a/b in 1s"
    );
}
