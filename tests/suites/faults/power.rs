//! Power cuts. `kill -9` cannot show them, because the kernel still has pages that were never
//! synced.
//!
//! A preloaded library (`shim/power.c`) records for the node how many bytes of each file a
//! completed sync covers, and which directory entries a completed sync of the directory covers.
//! After `kill -9` the test removes everything else. The node must find every acknowledged
//! transaction in the rest.
//!
//! The model is the strictest one that the standard allows for files that only grow:
//! - Bytes after the length at the last completed `fsync`/`fdatasync` of their file are lost.
//!   `sync_file_range` does not count. A file that was never synced is empty.
//! - Creations, renames and removals after the last completed sync of their directory are undone in
//!   reverse order. So removed and replaced files come back.
//! - Folders stay once they are created.
//!
//! The model does not cover overwriting in the middle of a file, with one exception: records of the
//! write-ahead log replace preallocated zeros. Those that were not synced become zeros again.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use callboard_tests::app::App;
use callboard_tests::docs::root;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::TIMEOUT;

use crate::dose::{ROUNDS, dose};
use crate::ledger::{
    KIND, Ledger, LedgerCheck, NodeLoad, acknowledged, check, fresh, work_for_a_while,
};
use crate::scene::report;
use crate::wal::{end_of_records, log_file};

const WRITERS: usize = 16;

/// The preloaded library and the directory of its record.
pub struct Shim {
    library: PathBuf,
    directory: PathBuf,
    /// File -> length that was durable before this round.
    durable: HashMap<u64, u64>,
}

impl Shim {
    pub fn build(home: &Path) -> Self {
        let source = root().join("tests/shim/power.c");
        let library = home.join("power.so");
        let built = Command::new("cc")
            .args(["-shared", "-fPIC", "-O1", "-o"])
            .args([&library, &source])
            .output()
            .expect("a C compiler named `cc` is needed for the power cut");
        assert!(
            built.status.success(),
            "{}",
            String::from_utf8_lossy(&built.stderr)
        );
        Self {
            library,
            directory: home.join("power"),
            durable: HashMap::new(),
        }
    }

    /// Starts a new record. Everything that is on disk counts as durable.
    pub fn begin(&mut self, data: &Path) {
        let _ = fs::remove_dir_all(&self.directory);
        fs::create_dir_all(self.directory.join("kept")).expect("make the record's folder");
        self.durable = files(data)
            .into_iter()
            .map(|path| fs::metadata(path).expect("a file"))
            .map(|found| (found.ino(), found.len()))
            .collect();
    }

    pub fn preload(&self, setup: Setup) -> Setup {
        let data = setup.data();
        setup
            .env("LD_PRELOAD", self.library.to_string_lossy())
            .env("POWER_LOG", self.directory.join("log").to_string_lossy())
            .env("POWER_KEEP", self.directory.join("kept").to_string_lossy())
            .env("POWER_ROOT", data.to_string_lossy())
            .env("POWER_FAIL", self.failing().to_string_lossy())
            .env("POWER_HANG", self.hanging().to_string_lossy())
            .env("POWER_SLOW", self.slow().to_string_lossy())
    }

    /// While this file exists, no sync of the node ends.
    pub fn hanging(&self) -> PathBuf {
        self.library.with_extension("hangs")
    }

    /// While this file exists, each sync of the node takes more than a second.
    pub fn slow(&self) -> PathBuf {
        self.library.with_extension("slow")
    }

    /// While this file exists, the node's disk cannot sync.
    pub fn failing(&self) -> PathBuf {
        self.library.with_extension("fails")
    }

    /// Removes what a power cut may remove. Returns the number of bytes and of directory entries.
    pub fn cut(&self, data: &Path) -> (u64, usize) {
        let record = fs::read_to_string(self.directory.join("log"))
            .expect("the library has written a record");
        let events: Vec<Vec<&str>> = record
            .lines()
            .map(|line| line.split('\t').collect())
            .collect();
        let mut synced = self.durable.clone();
        let mut directories: HashMap<u64, u64> = HashMap::new();
        for event in &events {
            let number = |at: usize| event[at].parse::<u64>().expect("a number");
            match event[0] {
                "C" => {
                    // The inode may have belonged to a deleted file.
                    synced.insert(number(3), 0);
                }
                "T" => {
                    let length = synced.entry(number(1)).or_default();
                    *length = (*length).min(number(2));
                }
                "S" => {
                    let length = synced.entry(number(1)).or_default();
                    *length = (*length).max(number(2));
                }
                "D" => {
                    let covered = directories.entry(number(1)).or_default();
                    *covered = (*covered).max(number(2));
                }
                "R" | "U" => {}
                other => panic!("{other:?} in the record"),
            }
        }
        let mut entries = events
            .iter()
            .filter(|event| ["C", "R", "U"].contains(&event[0]))
            .collect::<Vec<_>>();
        entries.sort_by_key(|event| event[1].parse::<u64>().expect("a number"));
        let mut undone = 0;
        for event in entries.into_iter().rev() {
            let (seq, directory) = (
                event[1].parse::<u64>().expect("a number"),
                event[2].parse::<u64>().expect("a number"),
            );
            if directories
                .get(&directory)
                .is_some_and(|covered| *covered >= seq)
            {
                continue;
            }
            undone += 1;
            undo(event);
        }
        let mut bytes = 0;
        for path in files(data) {
            let found = fs::metadata(&path).expect("a file");
            let keep = synced.get(&found.ino()).copied().unwrap_or(0);
            if found.len() > keep {
                bytes += lose_end(&path, keep);
            }
        }
        (bytes, undone)
    }
}

/// Removes what a file has after `keep` bytes, and returns how much that was. A preallocated log
/// gets its zeros back.
fn lose_end(path: &Path, keep: u64) -> u64 {
    let file = fs::File::options()
        .write(true)
        .open(path)
        .expect("open a file");
    let length = file.metadata().expect("a file").len();
    let is_log = path.extension().is_some_and(|end| end == "log");
    let written = if is_log {
        end_of_records(path).clamp(keep, length)
    } else {
        length
    };
    file.set_len(keep).expect("cut a file");
    if written < length {
        file.set_len(length).expect("add zeros");
    }
    written - keep
}

/// Undoes one change of a directory. A file that a later change has removed stays removed.
fn undo(event: &[&str]) {
    let restore = |backup: &str, to: &str| {
        if backup != "-" {
            let _ = fs::remove_file(to);
            // The node may have removed the directory after the file.
            fs::create_dir_all(Path::new(to).parent().expect("a file is in a folder"))
                .expect("bring a folder back");
            fs::hard_link(backup, to).expect("bring a file back");
        }
    };
    match event[0] {
        "C" => {
            let _ = fs::remove_file(event[4]);
        }
        "R" => {
            if Path::new(event[4]).exists() {
                fs::rename(event[4], event[3]).expect("rename back");
            }
            restore(event[5], event[4]);
        }
        _ => restore(event[4], event[3]),
    }
}

/// The files that have data.
fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let Ok(entries) = fs::read_dir(directory) else {
        return found;
    };
    for entry in entries {
        let path = entry.expect("an entry").path();
        let kind = fs::symlink_metadata(&path).expect("a file").file_type();
        if kind.is_dir() {
            found.extend(files(&path));
        } else if kind.is_file() && !path.ends_with("emergency-ballast") {
            found.push(path);
        }
    }
    found
}

struct Round {
    told: u64,
    /// The preallocated bytes after the last record of the write-ahead log, before the cut.
    zeros: u64,
    bytes: u64,
    undone: usize,
    verdict: LedgerCheck,
}

/// One round: load, the kill, the power cut, and the check.
async fn round(node: &mut Node, shim: &mut Shim, ledgers: &mut Vec<Ledger>) -> Round {
    let before = acknowledged(ledgers);
    let load = NodeLoad::start(node, std::mem::take(ledgers));
    work_for_a_while().await;
    node.kill();
    *ledgers = load.stop().await;
    let told = acknowledged(ledgers) - before;
    let log = log_file(&node.data());
    let zeros = fs::metadata(&log)
        .expect("a file")
        .len()
        .saturating_sub(end_of_records(&log));
    let (bytes, undone) = shim.cut(&node.data());
    shim.begin(&node.data());
    node.restart_ready().await;
    let verdict = check(node, ledgers).await;
    Round {
        told,
        zeros,
        bytes,
        undone,
        verdict,
    }
}

async fn start(setup: Setup, app: &App) -> (Node, Shim) {
    let mut shim = Shim::build(setup.home());
    shim.begin(&setup.data());
    let node = shim.preload(setup.app(app)).ready().await;
    (node, shim)
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_power_cut_every_acknowledged_transaction_is_there_whole() {
    let rounds = dose(ROUNDS, 2).div_ceil(5);
    let app = App::hosting(&[KIND]).await;
    let (mut node, mut shim) = start(Setup::default(), &app).await;
    let mut ledgers = fresh(WRITERS);
    for n in 1..=rounds {
        if n % 3 == 2 {
            // An orderly stop flushes the state and purges the log, so the power cut affects files
            // of both kinds.
            node.terminate();
            assert!(node.wait_exit(TIMEOUT).await.success());
            node.restart_ready().await;
        }
        let round = round(&mut node, &mut shim, &mut ledgers).await;
        assert!(
            round.told > 0,
            "no transaction was acknowledged in round {n}"
        );
        assert!(
            round.verdict.is_clean(),
            "round {n}, with {} zeros in the log: {:#?}",
            round.zeros,
            round.verdict
        );
        let (told, bytes, undone) = (round.told, round.bytes, round.undone);
        println!(
            "round {n}/{rounds}: {told} transactions acknowledged; {bytes} bytes and {undone} \
             entries cut; all there"
        );
    }
    let told = acknowledged(&ledgers);
    report(
        "the power of a single node is cut",
        &format!("{rounds} times"),
        &format!("{told} transactions, all there and whole"),
    );
}

/// Checks that the same procedure finds a real loss. The node is prepared in order, stopped, and
/// only then runs without syncs. So it starts again, and lacks only what was acknowledged since
/// then. Such a log has no zeros.
#[tokio::test(flavor = "multi_thread")]
async fn without_syncing_a_power_cut_loses_acknowledged_transactions() {
    let app = App::hosting(&[KIND]).await;
    let (mut node, mut shim) = start(Setup::default(), &app).await;
    node.terminate();
    assert!(node.wait_exit(TIMEOUT).await.success());
    node.reconfigure(|setup| setup.arg("--unsafe-no-sync"));
    node.restart_ready().await;
    let mut ledgers = fresh(WRITERS);
    let round = round(&mut node, &mut shim, &mut ledgers).await;
    println!(
        "{} transactions acknowledged; {} bytes and {} entries cut",
        round.told, round.bytes, round.undone
    );
    println!(
        "lost: {:#?}",
        round.verdict.lost.iter().take(3).collect::<Vec<_>>()
    );
    assert!(
        !round.verdict.lost.is_empty(),
        "nothing is lost without syncing: this procedure could not find loss"
    );
}

/// The first start creates the store under the node's name. The name must not be lost if the store
/// stays.
#[tokio::test(flavor = "multi_thread")]
async fn after_a_power_cut_in_its_first_run_the_node_is_the_same_one() {
    let app = App::hosting(&[KIND]).await;
    let (mut node, mut shim) = start(Setup::default(), &app).await;
    let identity = |node: &Node| {
        ["node", "cluster"].map(|file| fs::read_to_string(node.data().join(file)).ok())
    };
    let before = identity(&node);
    node.kill();
    shim.cut(&node.data());
    shim.begin(&node.data());
    assert!(before.iter().all(Option::is_some));
    assert_eq!(identity(&node), before);
    node.restart_ready().await;
}

/// The log loses everything, including the votes of its groups, but the stored state stays. The
/// node starts with that state, and logs what is lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_log_was_never_synced_comes_back_with_its_state() {
    let app = App::hosting(&[KIND]).await;
    for _ in 0..dose(ROUNDS, 2).div_ceil(5) {
        let (mut node, mut shim) = start(Setup::default().arg("--unsafe-no-sync"), &app).await;
        let load = NodeLoad::start(&node, fresh(WRITERS));
        work_for_a_while().await;
        node.kill();
        load.stop().await;
        let (bytes, _) = shim.cut(&node.data());
        assert!(bytes > 0, "nothing was cut");
        shim.begin(&node.data());
        node.restart_ready().await;
        node.wait_log("a log has lost its end", TIMEOUT).await;
        assert!(node.find_problem("writes-lost").await.is_some());
        node.call(KIND, "anybody", "anything").await.expect(200);
    }
}
