//! What a follower gets, and which updates it accepts.

use callboard_machine::meta::{ClusterSettings, NodeRecord, StoredRole};
use callboard_types::{ClusterId, NodeId, Timestamp};

use super::*;
use crate::convert::follow::{MetaLogPosition, MetaUpdate};

fn bootstrap() -> Arc<MetaCommand> {
    let settings = ClusterSettings {
        name: "default".to_owned(),
        partitions: 1,
        replicas: 1,
        target_partitions: 0,
        auto_split: true,
        hash_version: 1,
        ring_version: 1,
        host_lease_ms: 600,
        max_clock_offset_ms: 1_000,
        ephemeral: false,
    };
    Arc::new(MetaCommand::Bootstrap {
        cluster: ClusterId(9),
        settings,
        now: Timestamp(0),
    })
}

fn put(node: u64, name: &str) -> Arc<MetaCommand> {
    let (name, zone, address) = (name.to_owned(), String::new(), String::new());
    let record = NodeRecord {
        name,
        role: StoredRole::Storage,
        zone,
        node_start: 1,
        address,
        leaving: false,
        weight: 1,
        protocol: 0,
        operator_secret: None,
        wants_name_owners: false,
        is_storage_by_choice: false,
        gateway: None,
    };
    Arc::new(MetaCommand::PutNode {
        node: NodeId(node),
        record,
    })
}

fn raise(generation: u64) -> Arc<MetaCommand> {
    Arc::new(MetaCommand::RaiseGeneration { generation })
}

/// A node with a replica of the group, which reports what it applies to its publisher.
#[derive(Default)]
struct Source {
    publisher: MetaPublisher,
    state: MetaState,
}

impl Source {
    fn apply(&mut self, upto: u64, commands: &[(u64, Arc<MetaCommand>)]) {
        for (_, command) in commands {
            self.state.apply(command);
        }
        self.publisher
            .on_applied(upto, commands.to_vec(), || Arc::new(self.state.clone()));
    }

    fn update(&self, after: MetaLogPosition) -> Option<MetaUpdate> {
        self.publisher.current.lock().update_after(after)
    }
}

fn source() -> Source {
    let mut source = Source::default();
    source.apply(2, &[(1, bootstrap()), (2, put(1, "a"))]);
    source
}

fn at(generation: u64, index: u64) -> MetaLogPosition {
    MetaLogPosition {
        recovery_generation: generation,
        index,
    }
}

#[test]
fn a_follower_catches_up_with_its_source_by_entries() {
    let mut source = source();
    let follower = MetaPublisher::default();
    let update = source.update(follower.position()).unwrap();
    assert!(
        matches!(&update, MetaUpdate::Entries { entries, upto: 2, .. } if entries.len() == 2),
        "{update:?}"
    );
    let fed = follower.apply_update(update.clone()).unwrap().unwrap();
    assert_eq!((fed.before, fed.position), (at(0, 0), at(0, 2)));
    assert_eq!(*follower.state(), source.state);
    // The same update again changes nothing, and the source has nothing more.
    assert!(follower.apply_update(update).unwrap().is_none());
    assert_eq!(source.update(follower.position()), None);
    // An entry without a command only changes the position.
    let watch = follower.watch();
    source.apply(5, &[]);
    follower
        .apply_update(source.update(follower.position()).unwrap())
        .unwrap();
    assert_eq!(
        (follower.position(), watch.has_changed().unwrap()),
        (at(0, 5), false)
    );
    source.apply(6, &[(6, put(2, "b"))]);
    follower
        .apply_update(source.update(follower.position()).unwrap())
        .unwrap();
    assert_eq!(
        (
            *follower.state() == source.state,
            watch.has_changed().unwrap()
        ),
        (true, true)
    );
    // The follower passes on the entries that it has received.
    let next = MetaPublisher::default();
    next.apply_update(
        follower
            .current
            .lock()
            .update_after(next.position())
            .unwrap(),
    )
    .unwrap();
    assert_eq!((next.position(), &*next.state()), (at(0, 6), &source.state));
}

#[test]
fn a_follower_that_is_far_behind_is_sent_the_whole_state() {
    let mut source = source();
    for index in 3..=(TAIL_COMMANDS as u64 + 10) {
        source.apply(index, &[(index, put(1, &format!("name-{index}")))]);
    }
    let follower = MetaPublisher::default();
    let update = source.update(at(0, 2)).unwrap();
    assert!(matches!(update, MetaUpdate::Snapshot { .. }));
    let fed = follower.apply_update(update).unwrap().unwrap();
    assert!(fed.dirty.is_none());
    assert_eq!(
        (follower.position(), &*follower.state()),
        (source.publisher.position(), &source.state)
    );
    // While the source still keeps the entries, it sends entries.
    let reach = source.publisher.current.lock().tail_after;
    assert!(matches!(
        source.update(at(0, reach)),
        Some(MetaUpdate::Entries { .. })
    ));
    assert!(matches!(
        source.update(at(0, reach - 1)),
        Some(MetaUpdate::Snapshot { .. })
    ));
}

#[test]
fn an_update_that_leaves_a_gap_is_refused() {
    let follower = MetaPublisher::default();
    let gap = MetaUpdate::Entries {
        after: 4,
        entries: vec![(5, bootstrap())],
        upto: 5,
    };
    assert!(matches!(
        follower.apply_update(gap),
        Err(FeedError::Gap { has: 0, needs: 4 })
    ));
    assert_eq!(
        (follower.position(), &*follower.state()),
        (at(0, 0), &MetaState::default())
    );
    // From an update that overlaps, only the later entries are taken.
    follower
        .apply_update(source().update(at(0, 0)).unwrap())
        .unwrap();
    let overlap = MetaUpdate::Entries {
        after: 1,
        entries: vec![(2, put(7, "x")), (3, put(3, "c"))],
        upto: 3,
    };
    follower.apply_update(overlap).unwrap();
    assert_eq!(
        follower
            .state()
            .nodes
            .keys()
            .map(|node| node.0)
            .collect::<Vec<_>>(),
        [1, 3]
    );
}

#[test]
fn after_a_recovery_a_follower_takes_the_state_of_the_recovered_cluster_and_refuses_the_former() {
    let mut source = source();
    let follower = MetaPublisher::default();
    follower
        .apply_update(source.update(at(0, 0)).unwrap())
        .unwrap();
    // The follower has seen entries that the recovery has lost.
    let lost = MetaUpdate::Entries {
        after: 2,
        entries: vec![(3, put(9, "lost")), (8, put(8, "lost"))],
        upto: 8,
    };
    follower.apply_update(lost).unwrap();
    source.apply(4, &[(4, raise(1))]);
    let update = source.update(follower.position()).unwrap();
    assert!(matches!(update, MetaUpdate::Snapshot { index: 4, .. }));
    follower.apply_update(update).unwrap();
    assert_eq!(
        (follower.position(), &*follower.state()),
        (at(1, 4), &source.state)
    );
    // A node that missed the recovery has nothing to send, and its state is refused.
    let stale = MetaPublisher::default();
    stale.load(99, Arc::new(self::source().state));
    assert_eq!(stale.current.lock().update_after(follower.position()), None);
    let snapshot = stale.current.lock().update_after(at(0, 0)).unwrap();
    assert!(matches!(
        follower.apply_update(snapshot),
        Err(FeedError::Generation { given: 0, seen: 1 })
    ));
    assert_eq!(*follower.state(), source.state);
}

#[test]
fn a_replica_behind_the_publisher_changes_nothing_until_it_has_caught_up() {
    let mut ahead = source();
    ahead.apply(6, &[(5, put(2, "b")), (6, put(3, "c"))]);
    let publisher = MetaPublisher::default();
    publisher
        .apply_update(ahead.update(at(0, 0)).unwrap())
        .unwrap();
    // A replica that was created here replays the log from its beginning.
    let mut replica = Source {
        publisher,
        state: MetaState::default(),
    };
    replica.apply(2, &[(1, bootstrap()), (2, put(1, "a"))]);
    assert_eq!(
        (replica.publisher.position(), &*replica.publisher.state()),
        (at(0, 6), &ahead.state)
    );
    replica.apply(7, &[(5, put(2, "b")), (6, put(3, "c")), (7, put(4, "d"))]);
    assert_eq!(replica.publisher.position(), at(0, 7));
    assert_eq!(*replica.publisher.state(), replica.state);
    // The publisher keeps each command once.
    let Some(MetaUpdate::Entries { entries, .. }) = replica.update(at(0, 0)) else {
        panic!("entries")
    };
    assert_eq!(
        entries.iter().map(|(index, _)| *index).collect::<Vec<_>>(),
        [1, 2, 5, 6, 7]
    );
}

#[test]
fn the_commands_kept_for_followers_are_limited_in_bytes_too() {
    let mut source = source();
    let types = |n: u64| {
        (0..40)
            .map(|of| format!("{n}-{of}-{}", "t".repeat(900)))
            .collect()
    };
    for index in 3..100 {
        let (namespace, app_id) = ("n".to_owned(), "a".to_owned());
        let register = MetaCommand::RegisterTypes {
            namespace,
            app_id,
            types: types(index),
        };
        source.apply(index, &[(index, Arc::new(register))]);
    }
    let known = source.publisher.current.lock();
    assert!(known.tail_bytes <= TAIL_BYTES && known.tail.len() < 40 && !known.tail.is_empty());
    assert_eq!(
        known.tail_bytes,
        known.tail.iter().map(|(_, _, bytes)| bytes).sum::<usize>()
    );
}

#[tokio::test]
async fn a_follower_gets_an_update_when_there_is_one_and_an_empty_one_after_its_wait() {
    let here = at(0, 2);
    let publisher = Arc::new(MetaPublisher::default());
    publisher.load(here.index, Arc::new(source().state));
    assert!(
        publisher
            .wait_for_update(here, Duration::from_millis(20))
            .await
            .is_empty()
    );
    let waiting = {
        let publisher = publisher.clone();
        tokio::spawn(async move {
            publisher
                .wait_for_update(here, Duration::from_secs(60))
                .await
        })
    };
    tokio::task::yield_now().await;
    publisher
        .apply_update(MetaUpdate::Entries {
            after: here.index,
            entries: vec![(3, put(2, "b"))],
            upto: 3,
        })
        .unwrap();
    let update = waiting.await.unwrap();
    assert!(
        matches!(&update, MetaUpdate::Entries { after: 2, upto: 3, entries } if entries.len() == 1),
        "{update:?}"
    );
}
