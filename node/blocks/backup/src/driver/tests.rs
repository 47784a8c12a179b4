//! The driver between a cluster in memory and a store in memory.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use proptest::prelude::*;

use super::*;
use crate::source::{BasePage, BaseScan, ChangePage, ChangeRange};
use crate::{
    BackupChoice, BackupKey, BackupRecord, BackupUrl, ClusterChoice, CommandChanges, RecordChange,
    RecordName,
};

const LOGS: u8 = 3;
const HOUR: Duration = Duration::from_secs(3_600);

/// Key `k` belongs to log `k % LOGS`. A page has one row or one command.
#[derive(Default)]
struct CountingCluster(Mutex<CountingRows>);

#[derive(Default)]
struct CountingRows {
    rows: BTreeMap<u8, u64>,
    /// The last one is the child of the first.
    logs: [Vec<CommandChanges>; LOGS as usize + 1],
    /// The index at which the first log has split.
    forked_at: Option<u64>,
    /// By log: the changes up to this index are dropped.
    dropped: [u64; LOGS as usize + 1],
    generation: u32,
    seconds: i64,
    /// The request with this number fails, counted from the next one.
    fails_in: Option<usize>,
    scans: usize,
    has_given_secrets: bool,
}

fn row(key: u8, value: u64) -> BackupRecord {
    BackupRecord::Registry {
        key: Bytes::from(vec![key]),
        value: value.to_string().into(),
        revision: value,
    }
}

impl CountingRows {
    fn tick(&mut self) -> Timestamp {
        self.seconds += 1;
        Timestamp::from_secs(1_700_000_000 + self.seconds)
    }

    fn log_of(&self, key: u8) -> u8 {
        if self.forked_at.is_some() && key % (2 * LOGS) == LOGS {
            LOGS
        } else {
            key % LOGS
        }
    }

    fn answers(&mut self) -> Result<(), SourceError> {
        let fails = self.fails_in == Some(0);
        self.fails_in = self.fails_in.and_then(|count| count.checked_sub(1));
        if fails {
            Err(SourceError::Unavailable("no leader".to_owned()))
        } else {
            Ok(())
        }
    }
}

impl CountingCluster {
    fn with(keys: u8) -> Self {
        let cluster = Self::default();
        (0..keys).for_each(|key| cluster.write(key, Some(1)));
        cluster
    }

    fn write(&self, key: u8, value: Option<u64>) {
        let mut state = self.0.lock();
        let change = match value {
            Some(value) => {
                state.rows.insert(key, value);
                RecordChange::Put(row(key, value))
            }
            None => {
                state.rows.remove(&key);
                RecordChange::Delete(RecordName::Registry {
                    key: Bytes::from(vec![key]),
                })
            }
        };
        let (log, clock) = (state.log_of(key), state.tick());
        state.logs[usize::from(log)].push(CommandChanges {
            log: u32::from(log),
            clock,
            changes: vec![change],
        });
    }

    /// The child continues at the index of its parent, and has no changes from before that.
    fn split(&self) {
        let state = &mut *self.0.lock();
        if state.forked_at.is_none() {
            let index = state.logs[0].len() as u64;
            state.logs[usize::from(LOGS)] = state.logs[0].clone();
            (state.forked_at, state.dropped[usize::from(LOGS)]) = (Some(index), index);
        }
    }

    fn drop_changes(&self) {
        let state = &mut *self.0.lock();
        state.dropped = state.logs.each_ref().map(|log| log.len() as u64);
    }

    fn rows(&self) -> Vec<BackupRecord> {
        self.0
            .lock()
            .rows
            .iter()
            .map(|(key, value)| row(*key, *value))
            .collect()
    }
}

#[async_trait]
impl BackupSource for CountingCluster {
    async fn cut(&self) -> Result<ClusterCut, SourceError> {
        let mut state = self.0.lock();
        state.answers()?;
        let at_micros = state.tick().as_micros();
        let logs = u32::from(LOGS) + u32::from(state.forked_at.is_some());
        Ok(ClusterCut {
            cluster: "c1".to_owned(),
            cluster_name: "default".to_owned(),
            history: format!("c1-{}", state.generation),
            at_micros,
            ends: (0..logs)
                .zip(state.logs.iter().map(|log| log.len() as u64))
                .collect(),
            forks: state
                .forked_at
                .map(|index| (u32::from(LOGS), index))
                .into_iter()
                .collect(),
            max_partitions: 128,
            forwarded: [].into(),
            highest: 0,
        })
    }

    async fn scan(&self, request: &BaseScan) -> Result<BasePage, SourceError> {
        let mut state = self.0.lock();
        state.answers()?;
        state.scans += 1;
        state.has_given_secrets |= request.has_secrets;
        let after = request
            .cursor
            .as_ref()
            .map(|cursor| cursor.parse::<u8>().unwrap());
        let found = state
            .rows
            .iter()
            .find(|(key, _)| u32::from(state.log_of(**key)) == request.log && Some(**key) > after);
        let records = found
            .map(|(key, value)| row(*key, *value))
            .into_iter()
            .collect();
        Ok(BasePage {
            omits_secrets: false,
            records,
            next: found.map(|(key, _)| key.to_string()),
        })
    }

    async fn changes(&self, request: &ChangeRange) -> Result<ChangePage, SourceError> {
        let mut state = self.0.lock();
        state.answers()?;
        state.has_given_secrets |= request.has_secrets;
        if request.after < state.dropped[request.log as usize] {
            return Err(SourceError::ChangesLost);
        }
        let command = state.logs[request.log as usize][request.after as usize].clone();
        Ok(ChangePage {
            commands: vec![command],
            reached: request.after + 1,
        })
    }
}

/// The rows of the newest backup. `None`: the store has no whole one.
async fn restored(store: &BackupStore) -> Option<Vec<BackupRecord>> {
    let point = store
        .choose(BackupChoice {
            at: None,
            cluster: ClusterChoice::Any,
        })
        .await
        .ok()?;
    let directory = tempfile::tempdir().unwrap();
    let rows = store
        .fold(&point, directory.path(), |_: &RecordName| true, |_| ())
        .await
        .unwrap();
    Some(rows.map(Result::unwrap).collect())
}

/// Makes a cut, and finishes the base that is being made then.
async fn settle(driver: &mut BackupDriver<'_>) {
    driver.take_cut().await.unwrap();
    while driver.has_rows_to_read() {
        driver.read_rows().await.unwrap();
    }
    driver.take_cut().await.unwrap();
}

#[tokio::test]
async fn a_backup_is_whole_only_when_it_has_all_rows() {
    let (cluster, store) = (CountingCluster::with(9), BackupStore::in_memory(None));
    let mut driver = BackupDriver::new(&cluster, &store, Some(HOUR));
    driver.take_cut().await.unwrap();
    driver.read_rows().await.unwrap();
    cluster.write(0, Some(2));
    driver.take_cut().await.unwrap();
    assert_eq!((restored(&store).await, driver.saved_until), (None, None));
    settle(&mut driver).await;
    assert_eq!(restored(&store).await, Some(cluster.rows()));
    assert!(driver.saved_until.is_some());
}

#[tokio::test]
async fn a_single_backup_has_secrets_only_if_it_is_encrypted() {
    for key in [None, Some(BackupKey::from_text(&"5a".repeat(32)).unwrap())] {
        let (cluster, has_key) = (CountingCluster::with(9), key.is_some());
        let store = BackupStore::in_memory(key);
        let mut fractions = Vec::new();
        let show =
            |progress: &DriverProgress| fractions.extend(progress.base.map(|base| base.fraction));
        let summary = back_up_once(&cluster, &store, show).await.unwrap();
        assert_eq!(
            (
                summary.rows,
                summary.origin.has_secrets,
                summary.origin.is_continuous
            ),
            (9, has_key, false)
        );
        assert_eq!(cluster.0.lock().has_given_secrets, has_key);
        assert!(
            fractions.is_sorted() && fractions.last() == Some(&1.0),
            "{fractions:?}"
        );
        assert_eq!(restored(&store).await, Some(cluster.rows()));
    }
}

#[tokio::test]
async fn the_next_driver_goes_on_without_a_new_base() {
    let (cluster, store) = (CountingCluster::with(9), BackupStore::in_memory(None));
    settle(&mut BackupDriver::new(&cluster, &store, Some(HOUR))).await;
    let scans = cluster.0.lock().scans;
    cluster.write(4, None);
    settle(&mut BackupDriver::new(&cluster, &store, Some(HOUR))).await;
    assert_eq!(restored(&store).await, Some(cluster.rows()));
    assert_eq!(cluster.0.lock().scans, scans);
}

#[tokio::test]
async fn a_backup_goes_on_through_a_split_without_a_new_base() {
    let (cluster, store) = (CountingCluster::with(9), BackupStore::in_memory(None));
    let mut driver = BackupDriver::new(&cluster, &store, Some(HOUR));
    settle(&mut driver).await;
    let scans = cluster.0.lock().scans;
    cluster.write(LOGS, Some(2));
    cluster.split();
    cluster.write(LOGS, Some(3));
    settle(&mut driver).await;
    assert_eq!(restored(&store).await, Some(cluster.rows()));
    assert_eq!(
        (cluster.0.lock().scans, driver.progress().gap_since),
        (scans, None)
    );
}

#[tokio::test]
async fn lost_changes_are_a_gap_until_the_next_base_is_whole() {
    let (cluster, store) = (CountingCluster::with(9), BackupStore::in_memory(None));
    let mut driver = BackupDriver::new(&cluster, &store, Some(HOUR));
    settle(&mut driver).await;
    cluster.write(0, Some(2));
    cluster.drop_changes();
    driver.take_cut().await.unwrap();
    assert!(driver.progress().gap_since.is_some());
    settle(&mut driver).await;
    assert_eq!(
        (restored(&store).await, driver.progress().gap_since),
        (Some(cluster.rows()), None)
    );
}

#[tokio::test]
async fn changes_reach_the_last_backup_while_a_new_base_is_made() {
    let (cluster, store) = (CountingCluster::with(9), BackupStore::in_memory(None));
    let mut driver = BackupDriver::new(&cluster, &store, Some(HOUR));
    settle(&mut driver).await;
    cluster.0.lock().seconds += 3_600;
    driver.take_cut().await.unwrap();
    driver.read_rows().await.unwrap();
    cluster.write(0, Some(2));
    driver.take_cut().await.unwrap();
    assert!(driver.has_rows_to_read());
    assert_eq!(restored(&store).await, Some(cluster.rows()));
}

#[tokio::test]
async fn a_cut_without_changes_writes_nothing() {
    let (cluster, store) = (CountingCluster::with(2), BackupStore::in_memory(None));
    let mut driver = BackupDriver::new(&cluster, &store, Some(HOUR));
    let last_cut = |driver: &BackupDriver<'_>| {
        driver
            .complete
            .as_ref()
            .unwrap()
            .summary()
            .unwrap()
            .last_cut
    };
    settle(&mut driver).await;
    let before = last_cut(&driver);
    driver.saved_until = None;
    driver.take_cut().await.unwrap();
    assert_eq!(
        (last_cut(&driver), driver.saved_until.is_some()),
        (before, true)
    );
}

#[tokio::test]
async fn a_backup_does_not_go_on_in_another_history() {
    let (cluster, store) = (CountingCluster::with(9), BackupStore::in_memory(None));
    let mut driver = BackupDriver::new(&cluster, &store, Some(HOUR));
    settle(&mut driver).await;
    // After a recovery, the same indexes stand for other rows.
    cluster.0.lock().generation += 1;
    cluster.0.lock().rows.remove(&4);
    settle(&mut driver).await;
    assert_eq!(restored(&store).await, Some(cluster.rows()));
}

#[tokio::test]
async fn a_backup_that_has_lost_any_object_gets_a_new_base() {
    for lost in [
        "rows/0000000001",
        "changes/0000000002",
        "manifests/0000000002",
        "manifests/0000000003",
    ] {
        let cluster = CountingCluster::with(9);
        let directory = tempfile::tempdir().unwrap();
        let store = BackupStore::open(
            &BackupUrl::parse(directory.path().to_str().unwrap()).unwrap(),
            None,
        )
        .unwrap();
        let mut driver = BackupDriver::new(&cluster, &store, Some(HOUR));
        for value in 2..5 {
            cluster.write(0, Some(value));
            settle(&mut driver).await;
        }
        let whole = driver.complete.as_mut().unwrap();
        whole.check_due = clock::runtime();
        let beside = directory
            .path()
            .join(whole.summary().unwrap().id.as_str())
            .join(lost);
        let mut files = std::fs::read_dir(beside.parent().unwrap())
            .unwrap()
            .map(|file| file.unwrap().path());
        std::fs::remove_file(
            files
                .find(|path| path.to_str().unwrap().contains(lost))
                .unwrap(),
        )
        .unwrap();
        driver.take_cut().await.unwrap();
        assert!(
            driver.saved_until.is_none() && driver.progress().broken_reason.is_some(),
            "{lost}"
        );
        settle(&mut driver).await;
        assert_eq!(
            (restored(&store).await, driver.progress().broken_reason),
            (Some(cluster.rows()), None)
        );
    }
}

#[tokio::test]
async fn the_backup_of_an_older_copy_of_the_data_is_the_latest_one() {
    let store = BackupStore::in_memory(None);
    for keys in [9, 4, 5] {
        let cluster = CountingCluster::with(keys);
        back_up_once(&cluster, &store, |_| ()).await.unwrap();
        assert_eq!(restored(&store).await, Some(cluster.rows()));
    }
}

#[tokio::test]
async fn a_failure_of_the_store_is_told_at_once_and_one_of_the_cluster_is_not() {
    let (cluster, directory) = (CountingCluster::with(2), tempfile::tempdir().unwrap());
    let path = directory.path().join("backups");
    let store =
        BackupStore::open(&BackupUrl::parse(path.to_str().unwrap()).unwrap(), None).unwrap();
    store.try_write().await.unwrap();
    assert_eq!(std::fs::read_dir(&path).unwrap().count(), 0);
    let mut driver = BackupDriver::new(&cluster, &store, None);
    cluster.0.lock().fails_in = Some(0);
    assert!(driver.step().await.is_err());
    assert_eq!(driver.progress(), DriverProgress::default());

    std::fs::remove_dir(&path).unwrap();
    std::fs::write(&path, "no folder").unwrap();
    assert!(store.prepare_directory().is_err() && store.try_write().await.is_err());
    while driver.step().await.is_ok() {
        assert!(driver.complete.is_none());
        driver.sleep_until_due().await;
    }
    let progress = driver.progress();
    assert!(
        progress.is_store_failing && progress.failure.is_some(),
        "{progress:?}"
    );
}

#[derive(Debug, Clone)]
enum BackupEvent {
    Write(u8, Option<u64>),
    ReadRows,
    Cut,
    /// A later request to the cluster fails.
    Fail(usize),
    DropChanges,
    Split,
    FailOver,
    HourPasses,
    ClockGoesBack,
}

fn event() -> impl Strategy<Value = BackupEvent> {
    prop_oneof![
        8 => (0..6_u8, proptest::option::of(1..100_u64)).prop_map(|(key, value)| BackupEvent::Write(key, value)),
        10 => Just(BackupEvent::ReadRows),
        6 => Just(BackupEvent::Cut),
        2 => (0..4_usize).prop_map(BackupEvent::Fail),
        1 => Just(BackupEvent::DropChanges),
        1 => Just(BackupEvent::Split),
        1 => Just(BackupEvent::FailOver),
        1 => Just(BackupEvent::HourPasses),
        1 => Just(BackupEvent::ClockGoesBack),
    ]
}

async fn play(events: Vec<BackupEvent>) {
    let (cluster, store) = (CountingCluster::with(4), BackupStore::in_memory(None));
    let mut driver = BackupDriver::new(&cluster, &store, Some(HOUR));
    let mut at_cuts = Vec::new();
    for event in events {
        match event {
            BackupEvent::Write(key, value) => cluster.write(key, value),
            BackupEvent::ReadRows if driver.has_rows_to_read() => drop(driver.read_rows().await),
            BackupEvent::ReadRows => {}
            BackupEvent::Cut => {
                let is_saved = driver.take_cut().await.is_ok() && driver.complete.is_some();
                at_cuts.push(cluster.rows());
                let rows = restored(&store).await;
                assert!(
                    rows.as_ref().is_none_or(|rows| at_cuts.contains(rows)),
                    "{rows:?} is of no cut"
                );
                assert!(
                    !is_saved || rows == Some(cluster.rows()),
                    "{rows:?} is not of the last cut"
                );
            }
            BackupEvent::Fail(later) => cluster.0.lock().fails_in = Some(later),
            BackupEvent::DropChanges => cluster.drop_changes(),
            BackupEvent::Split => cluster.split(),
            BackupEvent::FailOver => driver = BackupDriver::new(&cluster, &store, Some(HOUR)),
            BackupEvent::HourPasses => cluster.0.lock().seconds += 3_600,
            BackupEvent::ClockGoesBack => cluster.0.lock().seconds -= 8 * 3_600,
        }
    }
    cluster.0.lock().fails_in = None;
    settle(&mut BackupDriver::new(&cluster, &store, Some(HOUR))).await;
    assert_eq!(restored(&store).await, Some(cluster.rows()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn the_newest_backup_always_has_the_rows_of_one_cut(events in proptest::collection::vec(event(), 0..80)) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(play(events));
    }
}
