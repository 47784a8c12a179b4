//! One node at a time uses a directory, each node finds its own again, and an unusable directory
//! gives a clear error.

use callboard_raft::held_groups;

use super::*;
use crate::checksum;

fn hold(choice: &DataDirChoice, cluster: &str) -> Result<HeldDataDir, Error> {
    super::hold(choice, cluster, held_groups)
}

fn default(directory: &Path) -> DataDirChoice {
    DataDirChoice::Default {
        directory: directory.to_owned(),
        name: "shop".into(),
    }
}

#[test]
fn a_folder_in_use_is_refused_with_the_name_of_its_process() {
    let dir = tempfile::tempdir().unwrap();
    let choice = DataDirChoice::Explicit(dir.path().join("data"));
    let held = hold(&choice, "default").unwrap();
    let error = hold(&choice, "default").unwrap_err().to_string();
    assert!(
        error.contains(&format!("process {}", std::process::id())),
        "{error}"
    );
    drop(held);
    hold(&choice, "default").unwrap();
}

#[test]
fn a_node_waits_for_a_folder_whose_process_drains() {
    let dirs: [_; 3] = std::array::from_fn(|_| tempfile::tempdir().unwrap());
    let [alone, advertised, beside] = dirs.each_ref().map(|dir| dir.path().to_owned());
    // The last node has data of its own beside a shared store. A store that cannot be read counts
    // as data.
    for file in ["shop/store/FORMAT", "@shared/data/founded"] {
        let file = beside.join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "?").unwrap();
    }
    for (choice, expected) in [
        (default(&alone), "shop"),
        (
            DataDirChoice::Advertised {
                directory: advertised,
                name: "shop".into(),
            },
            "@shared/data",
        ),
        (
            DataDirChoice::Standalone {
                directory: beside,
                name: "shop".into(),
            },
            "shop",
        ),
    ] {
        let held = hold(&choice, "default").unwrap();
        assert!(held.path().ends_with(expected), "{}", held.path().display());
        held.mark_draining();
        let next = std::thread::spawn(move || hold(&choice, "default").unwrap());
        std::thread::sleep(LOCK_TIMEOUT * 2);
        assert!(
            !next.is_finished(),
            "the node took another folder than {expected}"
        );
        let path = held.path().to_owned();
        drop(held);
        assert_eq!(next.join().unwrap().path(), path);
    }
}

#[test]
fn nodes_with_the_same_name_get_numbered_folders_and_find_them_again() {
    let dir = tempfile::tempdir().unwrap();
    let first = hold(&default(dir.path()), "default").unwrap();
    let second = hold(&default(dir.path()), "default").unwrap();
    let third = hold(&default(dir.path()), "default").unwrap();
    let names = [&first, &second, &third].map(|held| held.node_name().unwrap().to_owned());
    assert_eq!(names, ["shop", "shop-2", "shop-3"]);
    drop(second);
    assert_eq!(
        hold(&default(dir.path()), "default").unwrap().node_name(),
        Some("shop-2")
    );
}

#[test]
fn a_folder_belongs_to_one_cluster_for_good() {
    let dir = tempfile::tempdir().unwrap();
    let choice = DataDirChoice::Explicit(dir.path().to_owned());
    drop(hold(&choice, "blue").unwrap());
    drop(hold(&choice, "blue").unwrap());
    let error = hold(&choice, "green").unwrap_err();
    assert!(
        matches!(&error, Error::OtherCluster { found, .. } if found == "blue"),
        "{error}"
    );
}

#[test]
fn a_default_folder_of_another_cluster_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    drop(hold(&default(dir.path()), "blue").unwrap());
    assert!(matches!(
        hold(&default(dir.path()), "green"),
        Err(Error::OtherCluster { .. })
    ));
}

#[test]
fn an_ephemeral_folder_is_removed_when_dropped() {
    let held = hold(&DataDirChoice::Ephemeral, "default").unwrap();
    let path = held.path().to_owned();
    assert!(held.is_ephemeral() && path.join("lock").exists());
    drop(held);
    assert!(!path.exists());
}

#[test]
fn an_empty_or_damaged_cluster_file_is_written_again() {
    let dir = tempfile::tempdir().unwrap();
    let damaged = checksum::seal("blue").replace("blue", "blte");
    for text in ["", &damaged] {
        fs::write(dir.path().join("cluster"), text).unwrap();
        drop(hold(&DataDirChoice::Explicit(dir.path().to_owned()), "blue").unwrap());
        let written = fs::read_to_string(dir.path().join("cluster")).unwrap();
        assert_eq!(written, format!("{}\n", checksum::seal("blue")));
    }
}

#[test]
fn the_error_for_an_unusable_folder_is_one_line_with_path_attempt_and_reason() {
    let dir = tempfile::tempdir().unwrap();
    let (file, locked) = (dir.path().join("file"), dir.path().join("locked"));
    fs::write(&file, "").unwrap();
    fs::create_dir_all(locked.join(LOCK_FILE)).unwrap();
    for (path, tried) in [
        (
            file.clone(),
            "cannot use it, since it is not a folder: ".to_owned(),
        ),
        (
            file.join("a/b"),
            format!("cannot make it, since {} is not a folder: ", file.display()),
        ),
        (
            locked.clone(),
            format!("cannot open {}/lock: ", locked.display()),
        ),
        (
            PathBuf::from("/proc/nope/x"),
            "cannot make it in /proc: ".to_owned(),
        ),
    ] {
        let choice = DataDirChoice::Explicit(path.clone());
        let held = hold(&choice, "default").unwrap_err().to_string();
        let start = format!("data folder {}: {tried}", path.display());
        assert!(
            held.starts_with(&start),
            "{held:?} does not start with {start:?}"
        );
        assert!(held.ends_with("; give another with --data-dir"), "{held}");
        assert!(
            held.matches("os error").count() == 1 && !held.contains('\n'),
            "{held}"
        );
        // Only an attempt shows that no directory can be created in `/proc`.
        if !path.starts_with("/proc") {
            let checked = check(&choice, "default").unwrap_err().to_string();
            assert!(
                checked.starts_with(&start),
                "{checked:?} does not start with {start:?}"
            );
        }
    }
}

#[test]
fn the_reason_is_printed_only_once() {
    use std::error::Error as _;
    let why = io::Error::from(io::ErrorKind::PermissionDenied);
    let error = Error::unusable(Path::new("/d"), "make it in /", why);
    assert!(error.source().is_none());
    assert_eq!(
        error.to_string(),
        "data folder /d: cannot make it in /: permission denied; give another with --data-dir"
    );
}

#[test]
fn a_check_creates_nothing_and_accepts_a_folder_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let choice = DataDirChoice::Explicit(dir.path().join("a/b"));
    check(&choice, "default").unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    let _held = hold(&choice, "default").unwrap();
    check(&choice, "default").unwrap();
    assert!(matches!(
        check(&choice, "green"),
        Err(Error::OtherCluster { .. })
    ));
    check(&default(dir.path()), "default").unwrap();
    check(&DataDirChoice::Ephemeral, "default").unwrap();
}

#[test]
fn an_advertised_node_uses_the_shared_store_alone_if_it_is_free() {
    let dir = tempfile::tempdir().unwrap();
    let directory = dir.path().canonicalize().unwrap();
    let advertised = || DataDirChoice::Advertised {
        directory: directory.clone(),
        name: "shop".into(),
    };
    let path = |held: &HeldDataDir| held.path().strip_prefix(&directory).unwrap().to_owned();
    let held = hold(&advertised(), "default").unwrap();
    assert_eq!(path(&held), Path::new("@shared/data"));
    assert!(is_shared_store(held.path()) && held.shared().is_none());
    assert!(
        matches!(
            try_hold(&directory.join(SHARED_DIR), "default"),
            Err(Error::InUse { .. })
        ),
        "no other node can lock it"
    );
    let second = hold(&advertised(), "default").unwrap();
    assert_eq!(
        (path(&second), second.shared()),
        (
            PathBuf::from("@apps/shop"),
            Some(&*directory.join(SHARED_DIR))
        )
    );
}

#[test]
fn a_standalone_node_uses_the_shared_store_only_if_it_exists() {
    let dir = tempfile::tempdir().unwrap();
    let directory = dir.path().canonicalize().unwrap();
    let standalone = || DataDirChoice::Standalone {
        directory: directory.clone(),
        name: "shop".into(),
    };
    let path = |held: &HeldDataDir| held.path().strip_prefix(&directory).unwrap().to_owned();
    assert_eq!(
        path(&hold(&standalone(), "default").unwrap()),
        Path::new("shop")
    );
    let data = directory.join(SHARED_DIR).join(DATA);
    fs::create_dir_all(&data).unwrap();
    fs::write(data.join(BOOTSTRAPPED), "1").unwrap();
    let held = hold(&standalone(), "default").unwrap();
    assert_eq!(path(&held), Path::new("@shared/data"));
    assert_eq!(
        path(&hold(&standalone(), "default").unwrap()),
        Path::new("shop"),
        "the shared store is in use"
    );
}

#[test]
fn a_copy_of_the_shared_store_that_the_user_names_is_used_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().canonicalize().unwrap().join("copy");
    fs::create_dir_all(copy.join(DATA)).unwrap();
    fs::write(copy.join(DATA).join(BOOTSTRAPPED), "1").unwrap();
    let held = hold(&DataDirChoice::Explicit(copy.clone()), "default").unwrap();
    assert_eq!(held.path(), copy.join(DATA));
    assert!(hold(&DataDirChoice::Explicit(copy), "default").is_err());
}

#[test]
fn nodes_with_a_shared_store_have_separate_folders_for_their_apps() {
    let dir = tempfile::tempdir().unwrap();
    let shared = DataDirChoice::Shared {
        directory: dir.path().to_owned(),
        name: "shop".into(),
    };
    let both = [
        hold(&shared, "default").unwrap(),
        hold(&shared, "default").unwrap(),
    ];
    assert_eq!(
        both.each_ref().map(|held| held.node_name().unwrap()),
        ["shop", "shop-2"]
    );
    assert!(
        both.iter()
            .all(|held| held.shared() == Some(&*dir.path().join(SHARED_DIR)))
    );
}

#[test]
fn each_way_to_an_outdated_store_is_refused_before_any_lock() {
    let dir = tempfile::tempdir().unwrap();
    let directory = || dir.path().join("default");
    let name = || "shop".to_owned();
    for (data, choice) in [
        ("shop", DataDirChoice::Explicit(directory().join("shop"))),
        (
            "shop",
            DataDirChoice::Default {
                directory: directory(),
                name: name(),
            },
        ),
        (
            "shop",
            DataDirChoice::Standalone {
                directory: directory(),
                name: name(),
            },
        ),
        (
            "shop",
            DataDirChoice::Advertised {
                directory: directory(),
                name: name(),
            },
        ),
        (
            "@apps/shop",
            DataDirChoice::Shared {
                directory: directory(),
                name: name(),
            },
        ),
        (
            "@shared/data",
            DataDirChoice::Explicit(directory().join(SHARED_DIR)),
        ),
        (
            "@shared/data",
            DataDirChoice::Shared {
                directory: directory(),
                name: name(),
            },
        ),
        (
            "@shared/data",
            DataDirChoice::Standalone {
                directory: directory(),
                name: name(),
            },
        ),
        (
            "@shared/data",
            DataDirChoice::Advertised {
                directory: directory(),
                name: name(),
            },
        ),
    ] {
        let data = directory().join(data);
        let store = data.join("store");
        fs::create_dir_all(&store).unwrap();
        fs::write(store.join("FORMAT"), "1\n").unwrap();
        fs::write(data.join(BOOTSTRAPPED), "").unwrap();
        let entries = || -> usize {
            let directories = store.ancestors().take_while(|path| *path != dir.path());
            directories
                .map(|path| fs::read_dir(path).unwrap().count())
                .sum()
        };
        let before = entries();
        assert!(
            matches!(check(&choice, "default"), Err(Error::Outdated { .. })),
            "{choice:?}"
        );
        assert!(
            matches!(hold(&choice, "default"), Err(Error::Outdated { .. })),
            "{choice:?}"
        );
        assert!(has_partition_replicas(&data, held_groups).is_err());
        assert_eq!(entries(), before, "{choice:?}");
        fs::remove_dir_all(directory()).unwrap();
    }
}
