//! The tests that all engines share, on real files, and tests of the data directory.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use callboard_types::{ActorKey, GroupId, HashRange, PartitionId, Timestamp};
use tempfile::TempDir;

use super::*;
use crate::conformance::{self, ConformanceEngine};
use crate::{CacheLookup, LogDb, LogEntry, LogSlot, LogWrite, ReplicaClock, ScanReach, codec};

/// Simulates a crash: copies the files while the stores are open, and continues with the copy. As
/// after `kill -9`, data that the process had not written to the system is lost, and nothing is
/// flushed at the end.
struct OnDisk {
    dirs: Vec<TempDir>,
}

impl OnDisk {
    fn new() -> Self {
        Self {
            dirs: vec![tempfile::tempdir().unwrap()],
        }
    }

    fn dir(&self) -> &Path {
        self.dirs.last().expect("there is one").path()
    }
}

impl ConformanceEngine for OnDisk {
    fn open(&mut self) -> StorePair {
        open(self.dir(), &OpenOptions::default()).unwrap()
    }

    fn crash(&mut self, stores: StorePair) {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(self.dir(), copy.path());
        drop(stores);
        self.dirs.push(copy);
    }
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[test]
fn the_disk_of_trimmed_events_is_given_back_without_further_writes() {
    let dir = tempfile::tempdir().unwrap();
    let state = reopen(dir.path()).unwrap().state;
    let place = callboard_types::TopicKey::new("default", "pubsub", "orders")
        .shard(0)
        .storage_key();
    let key = |position: u64| crate::keyspace::actor_state(1, &place, &format!("e{position:016x}"));
    // Compression cannot shrink these bytes.
    let mut noise = 1_u64;
    let mut value = Vec::new();
    while value.len() < 100 << 10 {
        noise = noise
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        value.extend_from_slice(&noise.to_be_bytes()[..4]);
    }
    let value = codec::StoredValue {
        expires_at: None,
        revision: 1,
        value: value.into(),
    }
    .encode();
    let (mut events, mut trim) = (crate::StateBatch::default(), crate::StateBatch::default());
    (0..401)
        .for_each(|position| events.put(crate::StateTable::State, key(position), value.clone()));
    trim.delete_range(crate::StateTable::State, key(0)..key(400));
    for batch in [events, trim] {
        state.write(batch).unwrap();
        state.flush().unwrap();
    }
    assert!(
        (39..44).contains(&(state.next_compaction_bytes() >> 20)),
        "both files are in level 0"
    );
    let on_disk = || -> u64 {
        let files = fs::read_dir(dir.path().join("state")).unwrap();
        files
            .filter_map(|file| file.ok()?.metadata().ok())
            .map(|file| file.len())
            .sum()
    };
    assert!(on_disk() > 32 << 20);
    state.reclaim();
    assert_eq!(
        state.get(crate::StateTable::State, &key(400)).unwrap(),
        Some(value)
    );
    // The store removes the replaced files on another thread, and waits for that when it closes.
    drop(state);
    assert!(on_disk() < 4 << 20, "{} bytes", on_disk());
}

fn reopen(dir: &Path) -> Result<StorePair, Error> {
    open(dir, &OpenOptions::default())
}

fn refusal(dir: &Path) -> Error {
    match reopen(dir) {
        Ok(_) => panic!("opened"),
        Err(error) => error,
    }
}

const GROUP: GroupId = GroupId::Meta;

fn append(log: &dyn LogDb, index: u64) {
    let entry = LogEntry {
        index,
        bytes: Bytes::from_static(b"an entry"),
    };
    log.commit(&[(
        GROUP,
        LogWrite::Append {
            entries: vec![entry],
        },
    )])
    .unwrap();
}

fn write_row(state: &dyn StateDb, key: Bytes, value: Bytes) {
    let mut batch = StateBatch::default();
    batch.put(StateTable::State, key, value);
    state.write(batch).unwrap();
}

#[test]
fn the_rocksdb_engine_passes_the_conformance_tests() {
    for case in conformance::CASES {
        println!("{}", case.name);
        (case.run)(&mut OnDisk::new());
    }
}

#[test]
fn the_error_for_a_directory_in_use_names_the_process() {
    let dir = tempfile::tempdir().unwrap();
    let held = reopen(dir.path()).unwrap();
    let view = held.state.view().unwrap();
    let error = refusal(dir.path());
    let pid = std::process::id();
    let path = dir.path().canonicalize().unwrap();
    assert_eq!(
        error.to_string(),
        format!(
            "{} is in use by another process (pid {pid})",
            path.display()
        )
    );
    drop(held);
    assert!(
        matches!(refusal(dir.path()), Error::Locked { .. }),
        "an open view also keeps the lock"
    );
    drop(view);
    reopen(dir.path()).unwrap();
}

#[test]
fn another_format_is_rejected_and_nothing_is_changed() {
    let dir = tempfile::tempdir().unwrap();
    drop(reopen(dir.path()).unwrap());
    assert_eq!(
        fs::read_to_string(dir.path().join("FORMAT")).unwrap(),
        "4\n"
    );
    for outdated in ["1\n", "2\n"] {
        fs::write(dir.path().join("FORMAT"), outdated).unwrap();
        assert!(
            !refusal(dir.path()).is_corruption(),
            "a node replaces damaged data"
        );
    }
    fs::write(dir.path().join("FORMAT"), "7\n").unwrap();
    let error = refusal(dir.path()).to_string();
    assert!(
        error.ends_with("names format 7; this program reads up to 4: use a newer one"),
        "{error}"
    );
    assert!(!refusal(dir.path()).is_corruption());
    fs::write(dir.path().join("FORMAT"), "x").unwrap();
    assert!(
        refusal(dir.path())
            .to_string()
            .ends_with("holds no format number")
    );
    fs::remove_file(dir.path().join("FORMAT")).unwrap();
    assert!(
        refusal(dir.path())
            .to_string()
            .ends_with("holds stores but no FORMAT file")
    );
    fs::write(dir.path().join("FORMAT"), "4\n").unwrap();
    assert!(reopen(dir.path()).unwrap().paired);
}

#[test]
fn a_store_that_is_only_busy_is_not_damaged_whatever_its_path_says() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir
        .path()
        .join("No such file CURRENT MANIFEST Corruption: damaged");
    drop(reopen(&path).unwrap());
    // RocksDB cannot open its lock file.
    fs::remove_file(path.join("log/LOCK")).unwrap();
    fs::create_dir(path.join("log/LOCK")).unwrap();
    let error = refusal(&path);
    assert!(!error.is_corruption(), "{error}");
}

#[test]
fn a_replaced_store_is_detected() {
    for replaced in ["log", "state"] {
        let dir = tempfile::tempdir().unwrap();
        let stores = reopen(dir.path()).unwrap();
        append(&*stores.log, 1);
        write_row(&*stores.state, keyspace::applied(1), Bytes::new());
        stores.state.flush().unwrap();
        drop(stores);
        assert!(reopen(dir.path()).unwrap().paired);
        fs::remove_dir_all(dir.path().join(replaced)).unwrap();
        assert!(!reopen(dir.path()).unwrap().paired, "{replaced} lost");

        let other = tempfile::tempdir().unwrap();
        drop(reopen(other.path()).unwrap());
        fs::remove_dir_all(dir.path().join(replaced)).unwrap();
        copy_dir(&other.path().join(replaced), &dir.path().join(replaced));
        assert!(
            !reopen(dir.path()).unwrap().paired,
            "{replaced} of another directory"
        );
    }
}

#[test]
fn an_interrupted_creation_is_completed() {
    for missing in ["log", "state"] {
        let dir = tempfile::tempdir().unwrap();
        drop(reopen(dir.path()).unwrap());
        fs::remove_dir_all(dir.path().join(missing)).unwrap();
        assert!(reopen(dir.path()).unwrap().paired, "{missing}");
        assert!(reopen(dir.path()).unwrap().paired, "{missing}");
    }
}

#[test]
fn a_log_store_without_a_write_ahead_log_is_made_again_only_if_it_was_never_opened() {
    let opens_without = |lost: &[&str]| {
        let dir = tempfile::tempdir().unwrap();
        drop(reopen(dir.path()).unwrap());
        for file in fs::read_dir(dir.path().join("log"))
            .unwrap()
            .map(|entry| entry.unwrap())
        {
            if lost
                .iter()
                .any(|part| file.file_name().to_string_lossy().contains(part))
            {
                fs::remove_file(file.path()).unwrap();
            }
        }
        if lost.contains(&"state") {
            fs::remove_dir_all(dir.path().join("state")).unwrap();
        }
        reopen(dir.path()).is_ok_and(|stores| stores.paired)
    };
    assert!(opens_without(&[".log", "OPTIONS-", "state"]));
    assert!(!opens_without(&[".log", "state"]), "it was opened before");
    assert!(
        !opens_without(&[".log", "OPTIONS-"]),
        "the state store comes after it"
    );
}

#[test]
fn an_incomplete_last_record_of_the_log_is_dropped() {
    for zeros in [0, 9_000] {
        let mut disk = OnDisk::new();
        let stores = disk.open();
        (1..=10).for_each(|index| append(&*stores.log, index));
        disk.crash(stores);
        let wal = newest_wal(&disk.dir().join("log"));
        end_with_zeros(&wal, end_of_records(&wal) - 3, zeros);
        let stores = disk.open();
        assert_eq!(
            stores.log.last(GROUP).unwrap().map(|entry| entry.index),
            Some(9)
        );
        append(&*stores.log, 10);
        disk.crash(stores);
        assert_eq!(
            disk.open()
                .log
                .entries(GROUP, 0..99, usize::MAX)
                .unwrap()
                .len(),
            10
        );
    }
}

#[test]
fn small_commits_replace_zeros_and_all_survive_a_crash() {
    let mut disk = OnDisk::new();
    let stores = disk.open();
    let wal = newest_wal(&disk.dir().join("log"));
    let length = || fs::metadata(&wal).unwrap().len() as usize;
    let entry = |index| LogEntry {
        index,
        bytes: vec![7; if index == 100 { 1 << 20 } else { 4_000 }].into(),
    };
    let mut grown = 0;
    for index in 0..200 {
        let before = length();
        stores
            .log
            .commit(&[(
                GROUP,
                LogWrite::Append {
                    entries: vec![entry(index)],
                },
            )])
            .unwrap();
        grown += usize::from(length() > before);
        assert!(length() - end_of_records(&wal) <= preallocation::STEP_BYTES);
    }
    assert_eq!(
        grown, 5,
        "the large entry, and two steps on each side of it"
    );
    disk.crash(stores);
    assert_eq!(
        length(),
        end_of_records(&wal),
        "a store that was closed has no zeros"
    );
    assert!(
        disk.open()
            .log
            .entries(GROUP, 0..200, usize::MAX)
            .unwrap()
            .into_iter()
            .eq((0..200).map(entry))
    );
}

#[test]
fn a_damaged_log_is_not_opened_without_its_later_records() {
    let mut disk = OnDisk::new();
    let stores = disk.open();
    (1..=10).for_each(|index| append(&*stores.log, index));
    disk.crash(stores);
    let wal = newest_wal(&disk.dir().join("log"));
    let mut bytes = fs::read(&wal).unwrap();
    bytes[end_of_records(&wal) / 2] ^= 1;
    fs::write(&wal, bytes).unwrap();
    let error = refusal(disk.dir()).to_string();
    assert!(
        error.contains(&*wal.to_string_lossy()) && error.contains("is damaged at byte"),
        "{error}"
    );
}

#[test]
fn a_store_that_does_not_open_names_the_damaged_file() {
    let mut disk = OnDisk::new();
    let stores = disk.open();
    append(&*stores.log, 1);
    disk.crash(stores);
    for name in ["FORMAT", "log/CURRENT", "state/CURRENT"] {
        for (byte, bit) in (0..fs::read(disk.dir().join(name)).unwrap().len())
            .flat_map(|byte| [(byte, 1), (byte, 128)])
        {
            let copy = tempfile::tempdir().unwrap();
            copy_dir(disk.dir(), copy.path());
            let file = copy.path().join(name);
            let mut bytes = fs::read(&file).unwrap();
            bytes[byte] ^= bit;
            fs::write(&file, bytes).unwrap();
            if let Err(error) = reopen(copy.path()) {
                assert!(
                    error.to_string().contains(&*file.to_string_lossy()),
                    "byte {byte}: {error}"
                );
                assert!(error.is_corruption(), "byte {byte}: {error}");
            }
        }
    }
}

/// RocksDB takes a length beyond the end of the file for a write that a crash has interrupted.
#[test]
fn a_manifest_with_a_wrong_length_is_named_and_no_file_is_deleted() {
    let mut disk = OnDisk::new();
    let stores = disk.open();
    for key in ["a", "b"] {
        write_row(
            &*stores.state,
            keyspace::actor_state(1, &ActorKey::new("default", "cat", "x"), key),
            Bytes::new(),
        );
        stores.state.flush().unwrap();
    }
    disk.crash(stores);
    for store in ["log", "state"] {
        let name = fs::read_to_string(disk.dir().join(store).join("CURRENT")).unwrap();
        let manifest = fs::read(disk.dir().join(store).join(name.trim())).unwrap();
        let mut record = 0;
        while record < manifest.len() {
            let copy = tempfile::tempdir().unwrap();
            copy_dir(disk.dir(), copy.path());
            let (file, mut bytes) = (copy.path().join(store).join(name.trim()), manifest.clone());
            bytes[record + 5] ^= 0x20;
            fs::write(&file, bytes).unwrap();
            let error = refusal(copy.path());
            let named = format!("{} is damaged at byte {record}", file.display());
            assert!(
                error.to_string().contains(&named) && error.is_corruption(),
                "{error}"
            );
            let count = |dir: &Path| fs::read_dir(dir.join(store)).unwrap().count();
            assert_eq!(count(copy.path()), count(disk.dir()));
            record += 7 + usize::from(u16::from_le_bytes([
                manifest[record + 4],
                manifest[record + 5],
            ]));
        }
    }
}

#[test]
fn a_table_with_a_damaged_description_is_named() {
    const NAME: &[u8] = b"data.block.restart.interval";
    let mut disk = OnDisk::new();
    let stores = disk.open();
    disk.crash(stores);
    let files = fs::read_dir(disk.dir().join("state"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let table = files
        .into_iter()
        .find(|file| file.extension().is_some_and(|kind| kind == "sst"))
        .unwrap();
    let mut bytes = fs::read(&table).unwrap();
    let at = bytes
        .windows(NAME.len())
        .position(|part| part == NAME)
        .unwrap();
    // The names of the properties are sorted, so this one is now at the wrong place.
    bytes[at] ^= 8;
    fs::write(&table, bytes).unwrap();
    let error = refusal(disk.dir());
    assert!(
        error.to_string().contains(&*table.to_string_lossy()) && error.is_corruption(),
        "{error}"
    );
}

#[test]
fn a_log_without_one_of_its_files_or_the_end_of_an_older_one_is_not_opened() {
    let dir = tempfile::tempdir().unwrap();
    let options = OpenOptions::default();
    let memory = StoreMemory::new(options.memory_bytes, options.disk);
    let directory = Arc::new(LockedDirectory::lock(dir.path()).unwrap());
    let log = RocksLog::open(directory, &memory, &options).unwrap();
    let mut without_vote = Vec::new();
    for index in 1..=3 {
        append(&log, index);
        without_vote.push(end_of_records(&newest_wal(&dir.path().join("log"))));
        let slot = LogWrite::SetSlot {
            slot: LogSlot::Vote,
            bytes: Bytes::from_static(b"a vote"),
        };
        log.commit(&[(GROUP, slot)]).unwrap();
        log.begin_next_file();
    }
    let copy = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), copy.path());
    drop(log);
    let files = wal::list_files(&copy.path().join("log")).unwrap();
    assert!(files.len() > 2, "{files:?}");
    let opens = |change: &dyn Fn(&Path)| {
        let tried = tempfile::tempdir().unwrap();
        copy_dir(copy.path(), tried.path());
        change(&tried.path().join("log").join(files[1].file_name().unwrap()));
        reopen(tried.path())
            .inspect_err(|error| assert!(error.is_corruption(), "{error}"))
            .is_ok()
    };
    assert!(opens(&|_| {}));
    assert!(
        opens(&|file| end_with_zeros(file, end_of_records(file), 9_000)),
        "it was not closed before the crash"
    );
    assert!(
        !opens(&|file| end_with_zeros(file, without_vote[1], 9_000)),
        "zeros have replaced its last batch"
    );
    assert!(
        !opens(&|file| end_with_zeros(file, 0, 9_000)),
        "zeros have replaced all its batches"
    );
    assert!(
        !opens(&|file| fs::remove_file(file).unwrap()),
        "a file in the middle is missing"
    );
}

fn newest_wal(dir: &Path) -> PathBuf {
    wal::list_files(dir).unwrap().pop().unwrap()
}

/// No record of these tests ends with a zero.
fn end_of_records(wal: &Path) -> usize {
    fs::read(wal)
        .unwrap()
        .iter()
        .rposition(|byte| *byte != 0)
        .unwrap()
        + 1
}

fn end_with_zeros(file: &Path, kept: usize, zeros: usize) {
    fs::write(
        file,
        [&fs::read(file).unwrap()[..kept], &vec![0; zeros]].concat(),
    )
    .unwrap();
}

#[test]
fn a_compaction_removes_rows_that_expired_over_an_hour_ago_by_both_clocks() {
    let dir = tempfile::tempdir().unwrap();
    let options = OpenOptions::default();
    let memory = StoreMemory::new(options.memory_bytes, options.disk);
    let directory = Arc::new(LockedDirectory::lock(dir.path()).unwrap());
    let state = RocksState::open(directory, &memory, &options).unwrap();
    let actor = ActorKey::new("default", "cat", "hobbit");
    let hour = 3_600;
    let rows = [
        ("lasts", None),
        ("at", Some(hour)),
        ("before", Some(hour - 1)),
        ("broken", None),
    ];
    for (key, expiry) in rows {
        let expires_at = expiry.map(Timestamp::from_secs);
        let value = codec::StoredValue {
            expires_at,
            revision: 1,
            value: Bytes::from_static(b"v"),
        };
        write_row(
            &state,
            keyspace::actor_state(1, &actor, key),
            value.encode(),
        );
    }
    write_row(
        &state,
        keyspace::actor_state(1, &actor, "broken"),
        Bytes::from_static(b"\xFFnot a row"),
    );
    state.flush().unwrap();
    let left = || {
        state.filter_all();
        let rows = state
            .scan(StateTable::State, keyspace::actor_range(1, &actor), 9)
            .unwrap();
        rows.iter()
            .map(|(key, _)| keyspace::parse_actor_state(key).unwrap().2)
            .collect::<Vec<_>>()
    };
    let all = ["at", "before", "broken", "lasts"];
    let set_log_clock = |row_prefix, at| {
        state.set_clocks(vec![ReplicaClock {
            row_prefix,
            range: None,
            at,
        }])
    };
    let late = Timestamp::from_secs(9 * hour);
    assert_eq!(left(), all, "no clock has been set");
    set_log_clock(1, late);
    assert_eq!(left(), all, "the wall clock has not been set");
    options
        .wall_clock
        .store(late.as_micros(), Ordering::Relaxed);
    set_log_clock(2, late);
    assert_eq!(
        left(),
        all,
        "only the log of another replica has this clock"
    );
    set_log_clock(1, Timestamp::from_secs(2 * hour));
    assert_eq!(left(), ["at", "broken", "lasts"]);
    let set_halves = |own, other| {
        let clock = |half: HashRange| ReplicaClock {
            row_prefix: 1,
            range: Some(half),
            at: if half.contains(&actor) { own } else { other },
        };
        state.set_clocks(
            HashRange {
                partition: PartitionId(0),
                modulus: 1,
            }
            .halves()
            .map(clock)
            .into(),
        );
    };
    set_halves(Timestamp::default(), late);
    assert_eq!(
        left(),
        ["at", "broken", "lasts"],
        "only the other half of a split has this clock"
    );
    set_halves(
        Timestamp::from_micros(2 * hour * 1_000_000 + 1),
        Timestamp::default(),
    );
    assert_eq!(left(), ["broken", "lasts"]);
}

#[test]
fn a_store_with_known_damage_takes_no_step_of_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let state = open(dir.path(), &OpenOptions::default()).unwrap().state;
    for is_damaged in [true, false] {
        state.mark_corrupt(is_damaged);
        let has_begun = std::cell::Cell::new(false);
        state.compact(
            crate::CompactionSpace {
                plan: crate::DiskPlan::default(),
                free: u64::MAX,
            },
            &|| {
                has_begun.set(true);
                true
            },
        );
        assert_eq!(has_begun.get(), !is_damaged);
    }
}

#[test]
fn a_row_that_is_only_on_disk_is_a_miss_until_it_was_read() {
    let dir = tempfile::tempdir().unwrap();
    let state = open(dir.path(), &OpenOptions::default()).unwrap().state;
    let key = keyspace::actor_state(1, &ActorKey::new("default", "Cat", "felix"), "food");
    let value = Bytes::from_static(b"fish");
    let cached = || state.get_cached(StateTable::State, &key).unwrap();
    assert_eq!(cached(), CacheLookup::Hit(None));
    let mut batch = StateBatch::default();
    batch.put(StateTable::State, key.clone(), value.clone());
    state.write(batch).unwrap();
    assert_eq!(cached(), CacheLookup::Hit(Some(value.clone())));
    state.flush().unwrap();
    assert_eq!(cached(), CacheLookup::Miss);
    assert_eq!(
        state.get(StateTable::State, &key).unwrap(),
        Some(value.clone())
    );
    assert_eq!(cached(), CacheLookup::Hit(Some(value)));
}

#[test]
fn a_short_scan_gives_up_at_the_disk_and_at_many_deleted_rows() {
    let dir = tempfile::tempdir().unwrap();
    let state = open(dir.path(), &OpenOptions::default()).unwrap().state;
    let actor = ActorKey::new("default", "Cat", "felix");
    let count = |reach| {
        let mut rows = 0;
        let ended = state.visit_short(
            StateTable::State,
            keyspace::actor_range(1, &actor),
            reach,
            &mut |_, _| {
                rows += 1;
                true
            },
        );
        ended.unwrap().try_map(|()| Ok(rows)).unwrap()
    };
    for _version in 0..1_000 {
        let mut batch = StateBatch::default();
        batch.put(
            StateTable::State,
            keyspace::actor_state(1, &actor, "food"),
            Bytes::from_static(b"fish"),
        );
        state.write(batch).unwrap();
    }
    assert_eq!(
        count(ScanReach::Memory),
        CacheLookup::Hit(1),
        "old versions of a row do not end the scan"
    );
    state.flush().unwrap();
    assert_eq!(count(ScanReach::Memory), CacheLookup::Miss);
    assert_eq!(count(ScanReach::Disk), CacheLookup::Hit(1));
    assert_eq!(count(ScanReach::Memory), CacheLookup::Hit(1));
    let mut batch = StateBatch::default();
    for number in 0..1_000 {
        batch.delete(
            StateTable::State,
            keyspace::actor_state(1, &actor, &format!("mouse-{number}")),
        );
    }
    state.write(batch).unwrap();
    assert_eq!(count(ScanReach::Disk), CacheLookup::Miss);
}

#[test]
fn files_of_an_interrupted_ingest_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    drop(reopen(dir.path()).unwrap());
    let leftover = dir.path().join("ingest/0");
    fs::create_dir_all(&leftover).unwrap();
    fs::write(leftover.join("0.sst"), b"half a file").unwrap();
    let stores = reopen(dir.path()).unwrap();
    assert!(!leftover.exists());
    let key = keyspace::applied(1);
    let pair = (key.clone(), Bytes::from_static(b"v"));
    stores
        .state
        .ingest(StateTable::System, &mut [Ok(pair)].into_iter())
        .unwrap();
    assert_eq!(
        stores.state.get(StateTable::System, &key).unwrap(),
        Some(Bytes::from_static(b"v"))
    );
    assert_eq!(fs::read_dir(dir.path().join("ingest")).unwrap().count(), 0);
}

#[test]
fn purged_entries_stay_hidden_after_a_restart() {
    let mut disk = OnDisk::new();
    let stores = disk.open();
    (1..=20).for_each(|index| append(&*stores.log, index));
    let purge = LogWrite::Purge {
        up_to: 15,
        marker: Bytes::from_static(b"m"),
    };
    stores.log.commit(&[(GROUP, purge)]).unwrap();
    disk.crash(stores);
    let stores = disk.open();
    let found = stores.log.entries(GROUP, 0..99, usize::MAX).unwrap();
    assert_eq!(
        found.iter().map(|entry| entry.index).collect::<Vec<_>>(),
        [16, 17, 18, 19, 20]
    );
    assert_eq!(
        stores.log.slot(GROUP, LogSlot::Purged).unwrap(),
        Some(Bytes::from_static(b"m"))
    );
}

/// Large entries are purged a few at a time.
#[test]
fn a_purged_log_frees_its_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let options = OpenOptions {
        sync: false,
        memory_bytes: 8 << 20,
        ..OpenOptions::default()
    };
    let stores = open(dir.path(), &options).unwrap();
    for index in 1..=1_200 {
        let entry = LogEntry {
            index,
            bytes: vec![index as u8; 256 << 10].into(),
        };
        stores
            .log
            .commit(&[(
                GROUP,
                LogWrite::Append {
                    entries: vec![entry],
                },
            )])
            .unwrap();
        if index % 16 == 0 {
            let purge = LogWrite::Purge {
                up_to: index - 16,
                marker: Bytes::from_static(b"m"),
            };
            stores.log.commit(&[(GROUP, purge)]).unwrap();
        }
    }
    let size = size_of(dir.path()) >> 20;
    assert!(
        size < 150,
        "300 MiB were written, 8 MiB are needed, and {size} MiB are on disk"
    );
}

fn size_of(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
    entries
        .map(|entry| {
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => size_of(&entry.path()),
                Ok(metadata) => metadata.len(),
                // RocksDB deletes files in the background.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => 0,
                Err(error) => panic!("{}: {error}", entry.path().display()),
            }
        })
        .sum()
}

/// RocksDB writes its options into a file of each store.
#[test]
fn the_text_logs_of_a_store_take_a_few_mebibytes() {
    let dir = tempfile::tempdir().unwrap();
    let _stores = reopen(dir.path()).unwrap();
    for store in ["log", "state"] {
        let files = fs::read_dir(dir.path().join(store))
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let options = files.filter(|path| {
            path.file_name()
                .unwrap()
                .to_string_lossy()
                .starts_with("OPTIONS-")
        });
        let options = fs::read_to_string(options.max().unwrap()).unwrap();
        for option in ["max_log_file_size=1048576", "keep_log_file_num=4"] {
            assert!(
                options.lines().any(|line| line.trim() == option),
                "{option} is not in {options}"
            );
        }
    }
}

#[test]
fn an_unsynced_log_is_still_written() {
    let dir = tempfile::tempdir().unwrap();
    let options = OpenOptions {
        sync: false,
        ..OpenOptions::default()
    };
    let stores = open(dir.path(), &options).unwrap();
    append(&*stores.log, 1);
    drop(stores);
    assert_eq!(
        reopen(dir.path())
            .unwrap()
            .log
            .last(GROUP)
            .unwrap()
            .map(|entry| entry.index),
        Some(1)
    );
}

#[test]
fn reading_everything_finds_a_changed_byte() {
    let dir = tempfile::tempdir().unwrap();
    let stores = reopen(dir.path()).unwrap();
    for row in 0..100_u8 {
        let value: Vec<u8> = (0..1_000).map(|_| rand::random()).collect();
        write_row(&*stores.state, Bytes::from(vec![row]), value.into());
    }
    stores.state.flush().unwrap();
    let mut read = 0;
    let mut count = |bytes| {
        read += bytes;
        true
    };
    stores.state.verify(&mut count).unwrap();
    stores.log.verify(&mut count).unwrap();
    drop(stores);

    let files = fs::read_dir(dir.path().join("state"))
        .unwrap()
        .map(|file| file.unwrap().path());
    let largest = files
        .max_by_key(|file| file.metadata().unwrap().len())
        .unwrap();
    let mut bytes = fs::read(&largest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&largest, bytes).unwrap();
    let stores = reopen(dir.path()).unwrap();
    let error = stores.state.verify(&mut |_| true).unwrap_err().to_string();
    assert!(
        error.contains(&*largest.file_name().unwrap().to_string_lossy()),
        "{error}"
    );
    assert!(crate::corruption_count() > 0);
}

#[test]
fn a_stalled_write_holds_up_no_other_task_of_its_thread() {
    let (dir, options) = (tempfile::tempdir().unwrap(), OpenOptions::default());
    let directory = Arc::new(LockedDirectory::lock(dir.path()).unwrap());
    let memory = StoreMemory::new(options.memory_bytes, options.disk);
    let state = Arc::new(RocksState::open(directory, &memory, &options).unwrap());
    let put = |value: &'static str| {
        let mut batch = StateBatch::default();
        batch.put(StateTable::State, Bytes::from("key"), Bytes::from(value));
        batch
    };
    for value in ["first", "second"] {
        state
            .write(put(value))
            .and_then(|()| state.flush())
            .unwrap();
    }
    state.stall_writes(true);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .build()
        .unwrap();
    let ((beat, beats), writer) = (std::sync::mpsc::channel(), state.clone());
    let write = runtime.spawn(async move {
        // The only worker can run this task only when the write lets go of it.
        tokio::spawn(async move { beat.send(()) });
        writer.write(put("third"))
    });
    let heartbeat = beats.recv_timeout(std::time::Duration::from_secs(30));
    let before = state.get(StateTable::State, b"key").unwrap();
    state.stall_writes(false);
    runtime.block_on(write).unwrap().unwrap();
    assert_eq!((heartbeat, before), (Ok(()), Some("second".into())));
    assert_eq!(
        state.get(StateTable::State, b"key").unwrap(),
        Some("third".into())
    );
}

#[test]
fn the_jobs_of_the_state_store_follow_the_option_and_the_room_on_the_disk() {
    for (background_jobs, gib, flushes, compactions) in [
        (0, 500, 1, 1),
        (2, 500, 1, 1),
        (16, 500, 4, 12),
        (16, 8, 4, 1),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let options = OpenOptions {
            background_jobs,
            disk: DiskPlan::new(gib << 30),
            ..OpenOptions::default()
        };
        drop(open(dir.path(), &options).unwrap());
        let log = fs::read_to_string(dir.path().join("state/LOG")).unwrap();
        for line in [
            format!("max_background_flushes: {flushes}\n"),
            format!("max_background_compactions: {compactions}\n"),
        ] {
            assert!(
                log.contains(&line),
                "{background_jobs} jobs, {gib} GiB: {line}"
            );
        }
    }
}
