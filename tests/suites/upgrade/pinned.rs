//! The data in `data/COMMIT`, which the binary of that commit has written, opens whole.

use std::path::Path;
use std::{env, fs};

use callboard_tests::app::App;
use callboard_tests::backups::until_saved;
use callboard_tests::docs::root;
use callboard_tests::lan::skip;
use callboard_tests::wait::TIMEOUT;
use callboard_tests::{binary, faketime};
use chrono::Utc;

use crate::archive::Archive;
use crate::installation::{BACKUP, BACKUP_KEY, Installation, Launcher, stop};
use crate::notes::Notes;
use crate::records::{self, Origin};

/// The name of a file in the directory of a release, and what it holds.
type PinnedArchive = (&'static str, Origin);

const DATA: &str = "tests/suites/upgrade/data";
const SHARED_STORE: PinnedArchive = ("shared-store.zip", Origin::Disk);
const THREE_NODES: PinnedArchive = ("three-nodes.zip", Origin::Disk);
const FULL_BACKUP: PinnedArchive = ("full-backup.zip", Origin::BackupWithKey);
const CONTINUOUS_BACKUP: PinnedArchive = ("continuous-backup.zip", Origin::BackupWithoutKey);
const ARCHIVES: [PinnedArchive; 4] = [SHARED_STORE, THREE_NODES, FULL_BACKUP, CONTINUOUS_BACKUP];

/// Opened nodes dial the addresses that their data names. These ports are below those that tests get.
const FIRST_PEER_PORT: u16 = 9_701;

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_store_that_was_stopped_opens_whole() {
    check_each(SHARED_STORE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_with_mtls_that_were_killed_open_whole() {
    check_each(THREE_NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_backup_with_a_key_restores_whole() {
    check_each(FULL_BACKUP).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_continuous_backup_without_a_key_restores_all_but_secrets() {
    check_each(CONTINUOUS_BACKUP).await;
}

/// The data of this commit has no owners of actor types.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_app_does_not_get_an_actor_type_from_before_types_had_owners() {
    let archive = Archive::read(&root().join(DATA).join("58c269eb").join(SHARED_STORE.0));
    let site = Installation::open(Launcher::new(&binary::callboard()).await, &archive).await;

    let app = App::hosting(&["Cart", "Ticket"]).await;
    let bookshop = site.shared_setup("bookshop").app(&app).ready().await;
    for actor_type in ["Cart", "Ticket"] {
        let advice = format!("--with bookshop actor-type {actor_type}");
        bookshop.wait_log(&advice, TIMEOUT).await;
    }
    let count = bookshop.get_state("Ticket", "shared", "count").await;
    count.expect(403);

    let count = site.billing.node.get_state("Ticket", "shared", "count");
    assert_eq!(count.await.expect(200).json(), 1);
}

async fn check_each((name, origin): PinnedArchive) {
    let releases: Vec<_> = fs::read_dir(root().join(DATA))
        .expect("list the pinned releases")
        .map(|entry| entry.expect("read an entry").path())
        .collect();
    assert!(!releases.is_empty(), "no release is pinned");

    for release in releases {
        println!("the data of {}", release.display());
        check(&binary::callboard(), &release.join(name), origin).await;
    }
}

/// Opens or restores an archive with this binary, and checks every record. The clocks of all nodes
/// show the same time on any day, so that nothing depends on how old the archive has become.
pub async fn check(binary: &Path, file: &Path, origin: Origin) {
    let Some(library) = faketime::library() else {
        return skip("libfaketime is missing: install the package faketime");
    };
    let launcher = Launcher::new(binary).await;
    let archive = Archive::read(file);

    let time_of_check = archive.notes.written_at + records::AGE.as_secs().cast_signed();
    let mut variables = faketime::shifted(&library, time_of_check - Utc::now().timestamp());
    if origin == Origin::BackupWithKey {
        variables.push(("CALLBOARD_BACKUP_KEY", BACKUP_KEY.to_owned()));
    }
    let launcher = launcher.with_variables(variables);

    let mut site = match origin {
        Origin::Disk => Installation::open(launcher, &archive).await,
        Origin::BackupWithKey | Origin::BackupWithoutKey => {
            Installation::restore(launcher, &archive).await
        }
    };
    records::check(&site, &archive.notes, origin).await;

    // A node that cannot read a replica fetches it from the others, which the records do not show.
    for node in site.nodes_mut() {
        let log = node.log();
        assert!(node.is_running() && !log.contains(" ERROR "), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make pin"]
async fn write_the_data_of_a_release() {
    let commit = env::var("CALLBOARD_PIN").expect("run this with `make pin FROM=commit`");
    let release = root().join(DATA).join(&commit);
    assert!(
        !release.exists(),
        "{commit} is pinned, and its data must not change"
    );

    // The repository gets only whole data that its own binary opens.
    let directory = tempfile::tempdir().expect("make a directory");
    write_shared_store(directory.path()).await;
    write_three_nodes(directory.path()).await;
    for (name, origin) in ARCHIVES {
        check(
            &crate::earlier_binary(),
            &directory.path().join(name),
            origin,
        )
        .await;
    }

    fs::create_dir_all(&release).expect("make a directory");
    for (name, _) in ARCHIVES {
        fs::copy(directory.path().join(name), release.join(name)).expect("copy an archive");
    }
}

/// After a clean stop, the records are rows in table files. The backup has begun before the first
/// write, so it has them as changes.
async fn write_shared_store(directory: &Path) {
    let backup = tempfile::tempdir().expect("make a directory");
    let flag = format!("--backup-to={}", backup.path().display());
    let mut site = Installation::create_shared(earlier_launcher().await, &[&flag]).await;
    until_saved(site.admin(), TIMEOUT).await;

    let mut notes = Notes::default();
    records::write(&site, &mut notes).await;
    until_saved(site.admin(), TIMEOUT).await;
    stop(&mut site.billing.node).await;
    stop(&mut site.orders.node).await;

    site.pack(&directory.join(SHARED_STORE.0), &notes);
    pack_backup(&directory.join(CONTINUOUS_BACKUP.0), &notes, backup.path());
}

/// After a kill, the records are mostly commands in logs. The backup has them as rows.
async fn write_three_nodes(directory: &Path) {
    let mut notes = Notes::default();
    let (mut site, _app) =
        Installation::create_recovered_cluster(earlier_launcher().await, &mut notes).await;
    records::write(&site, &mut notes).await;

    let backup = site.back_up("backup").await;
    pack_backup(&directory.join(FULL_BACKUP.0), &notes, Path::new(&backup));

    // One node has flushed its rows, among them those of the meta group.
    stop(&mut site.storage[2]).await;
    site.storage[2].restart_ready().await;
    site.run(&["status", "--wait"]).await;

    records::begin_atomic_turn(&site, &mut notes).await;
    site.kill();
    site.pack(&directory.join(THREE_NODES.0), &notes);
}

async fn earlier_launcher() -> Launcher {
    Launcher::for_writing(&crate::earlier_binary())
        .await
        .with_peer_ports_from(FIRST_PEER_PORT)
}

fn pack_backup(file: &Path, notes: &Notes, backup: &Path) {
    Archive::write(file, notes, &[(BACKUP.to_owned(), backup.to_owned())]);
}
