//! Tests of the files and rules by which a node with corrupt data resets.

use std::collections::BTreeMap;
use std::path::Path;

use callboard_raft::{ReplicaRole, StartError};
use callboard_storage::Error;
use callboard_types::{ClusterId, GroupId, NodeId, ReplicaId};

use super::redundancy::have_applied;
use super::reset_files::{
    CORRUPT_STORE_DIR, RESET_GRANTED_FILE, kept_stores, may_reset, read_membership,
    write_membership,
};
use super::*;
use crate::disk::STORE;
use crate::status_report::{GroupReport, StatusReport};

#[test]
fn the_type_of_an_error_says_whether_data_is_damaged() {
    let is_damage = |error: anyhow::Error| is_corruption(&error.context("open /srv/damaged goods"));
    let corrupt = || Error::Corrupt {
        what: "state row",
        why: "this program reads up to: table ".to_owned(),
    };
    let newer = || Error::Newer {
        what: "state row",
        why: "damaged".to_owned(),
    };
    let words = "Corruption: damaged, unreadable, quarantined";
    let group = GroupId::Meta;
    assert!(is_damage(corrupt().into()) && is_damage(StartError::Storage(corrupt()).into()));
    assert!(is_damage(StartError::LostEnd { group, had: 7 }.into()));
    assert!(is_damage(StartError::Quarantined(String::new()).into()));
    assert!(!is_damage(newer().into()) && !is_damage(StartError::Storage(newer()).into()));
    assert!(
        !is_damage(anyhow::anyhow!(words))
            && !is_damage(StartError::Mismatch(words.to_owned()).into())
    );
    assert!(!is_damage(
        StartError::Raft {
            group,
            why: words.to_owned()
        }
        .into()
    ));
    assert!(!is_damage(
        Error::Io {
            action: "read",
            source: words.into()
        }
        .into()
    ));
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(RESET_GRANTED_FILE);
    for content in [&b"a line 00000000"[..], &b"\xff"[..]] {
        std::fs::write(&file, content).unwrap();
        assert!(is_damage(read_membership(&file).unwrap_err()));
    }
    assert!(
        !is_damage(read_membership(dir.path()).unwrap_err()),
        "it cannot be read"
    );
}

#[test]
fn a_store_with_dropped_writes_is_kept_where_no_check_removes_it() {
    let dir = tempfile::tempdir().unwrap();
    let old = r#"{"node":"1","cluster":"2","recovery_generation":0,"stored":true,"others":[],"applied":{}}"#;
    let place = FormerMembership {
        has_dropped_writes: true,
        ..serde_json::from_str::<FormerMembership>(old).unwrap()
    };
    write_membership(&dir.path().join(RESET_GRANTED_FILE), &place).unwrap();
    let store = dir.path().join(STORE);
    // The second time, the node has ended before it has joined. Its new store stays.
    for stays in [false, true] {
        std::fs::create_dir(&store).unwrap();
        set_aside(dir.path()).unwrap();
        assert_eq!(store.exists(), stays);
    }
    let kept = kept_stores(dir.path());
    assert!(
        kept.len() == 1
            && Path::new(&kept[0]).join(STORE).exists()
            && !dir.path().join(CORRUPT_STORE_DIR).exists()
    );
}

#[test]
fn an_older_copy_does_not_have_everything() {
    let with = |applied| {
        let group = GroupReport {
            group: GroupId::Meta,
            replica: ReplicaId(1),
            role: ReplicaRole::Follower,
            term: 1,
            last_log: applied,
            last_term: 1,
            applied,
            epoch: None,
            quorum_ack: None,
            members: Vec::new(),
            is_joint: false,
            expected_index: None,
            restricted: false,
            modulus: None,
        };
        BTreeMap::from([(
            NodeId(2),
            StatusReport {
                groups: vec![group],
                ..StatusReport::default()
            },
        )])
    };
    let applied = BTreeMap::from([("meta".to_owned(), 7)]);
    assert!(have_applied(&applied, &with(7)) && have_applied(&BTreeMap::new(), &with(0)));
    assert!(!have_applied(&applied, &with(6)) && !have_applied(&applied, &BTreeMap::new()));
}

#[test]
fn a_store_is_set_aside_once() {
    let dir = tempfile::tempdir().unwrap();
    let place = FormerMembership {
        node: "1".to_owned(),
        cluster: ClusterId(1).to_string(),
        recovery_generation: 0,
        stored: true,
        others: Vec::new(),
        applied: BTreeMap::new(),
        has_dropped_writes: false,
    };
    let (store, aside) = (dir.path().join(STORE), dir.path().join(CORRUPT_STORE_DIR));
    std::fs::create_dir(&store).unwrap();
    assert_eq!(
        (set_aside(dir.path()).unwrap(), store.exists()),
        (None, true)
    );
    write_membership(&dir.path().join(RESET_GRANTED_FILE), &place).unwrap();
    assert_eq!(set_aside(dir.path()).unwrap().as_ref(), Some(&place));
    assert!(aside.exists() && !store.exists());
    // The node ends before it has joined, and starts again.
    std::fs::create_dir(&store).unwrap();
    set_aside(dir.path()).unwrap();
    assert!(store.exists());
    record_rejoined(dir.path(), &place, ClusterId(1)).unwrap();
    assert!(
        aside.exists()
            && read_membership(&dir.path().join(RESET_GRANTED_FILE))
                .unwrap()
                .is_none()
    );
    record_rejoined(dir.path(), &place, ClusterId(2)).unwrap();
    assert!(
        !aside.exists()
            && dir
                .path()
                .join(format!("damaged-{}", ClusterId(1)))
                .exists()
    );
}

#[test]
fn a_node_does_not_reset_again_while_it_has_its_last_damaged_store() {
    let dir = tempfile::tempdir().unwrap();
    assert!(may_reset(dir.path()));
    std::fs::create_dir(dir.path().join(CORRUPT_STORE_DIR)).unwrap();
    assert!(!may_reset(dir.path()));
}
