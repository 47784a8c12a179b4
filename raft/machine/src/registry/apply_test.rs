//! The rules of the registry's transactions.

use bytes::Bytes;
use proptest::prelude::*;

use super::{MemoryRows, RegistryCommand, RegistryResponse, RowCheck, RowWrite, apply};
use crate::limits::MAX_OUTCOMES;

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn command(id: u128, checks: Vec<RowCheck>, writes: Vec<RowWrite>) -> RegistryCommand {
    RegistryCommand {
        id,
        checks,
        writes,
        response: Bytes::from(id.to_string()),
    }
}

fn put(key: &'static str, value: &'static str) -> RowWrite {
    RowWrite::Put {
        key: bytes(key),
        value: bytes(value),
    }
}

fn run(rows: &mut MemoryRows, index: u64, command: &RegistryCommand) -> RegistryResponse {
    let Ok((response, _changed)) = apply(rows, index, command);
    response
}

fn done(revision: u64, id: u128) -> RegistryResponse {
    RegistryResponse::Done {
        revision,
        response: Bytes::from(id.to_string()),
    }
}

#[test]
fn a_command_changes_nothing_unless_every_check_holds() {
    let mut rows = MemoryRows::default();
    assert_eq!(
        run(&mut rows, 5, &command(1, vec![], vec![put("a/1", "one")])),
        done(5, 1)
    );
    let of = |check| command(2, vec![check], vec![put("b", "two")]);
    let before = rows.clone();
    for failing in [
        RowCheck::Revision {
            key: bytes("a/1"),
            revision: None,
        },
        RowCheck::Revision {
            key: bytes("a/1"),
            revision: Some(4),
        },
        RowCheck::Revision {
            key: bytes("a"),
            revision: Some(5),
        },
        RowCheck::Present { key: bytes("a/") },
        RowCheck::NoneBelow {
            prefix: bytes("a/"),
        },
    ] {
        assert_eq!(
            run(&mut rows, 6, &of(failing.clone())),
            RegistryResponse::Conflict,
            "{failing:?}"
        );
        assert_eq!(rows, before);
    }
    for holding in [
        RowCheck::Revision {
            key: bytes("a/1"),
            revision: Some(5),
        },
        RowCheck::Revision {
            key: bytes("a/2"),
            revision: None,
        },
        RowCheck::Present { key: bytes("a/1") },
        RowCheck::NoneBelow {
            prefix: bytes("a/1/"),
        },
    ] {
        assert_eq!(
            run(&mut before.clone(), 6, &of(holding.clone())),
            done(6, 2),
            "{holding:?}"
        );
    }
}

#[test]
fn a_repeated_command_gets_its_first_answer_and_changes_nothing() {
    let mut rows = MemoryRows::default();
    let remove = command(
        2,
        vec![RowCheck::Present { key: bytes("a") }],
        vec![RowWrite::Delete { key: bytes("a") }],
    );
    run(&mut rows, 1, &command(1, vec![], vec![put("a", "one")]));
    assert_eq!(run(&mut rows, 2, &remove), done(2, 2));
    run(&mut rows, 3, &command(3, vec![], vec![put("a", "new")]));
    assert_eq!(run(&mut rows, 4, &remove), done(2, 2));
    assert_eq!(rows.rows[&bytes("a")], (3, bytes("new")));
}

#[test]
fn old_outcomes_are_forgotten() {
    let mut rows = MemoryRows::default();
    run(&mut rows, 1, &command(1, vec![], vec![]));
    run(&mut rows, 1 + MAX_OUTCOMES, &command(2, vec![], vec![]));
    assert_eq!(rows.outcomes.len(), 2);
    run(&mut rows, 2 + MAX_OUTCOMES, &command(3, vec![], vec![]));
    assert_eq!(rows.outcomes.keys().collect::<Vec<_>>(), [&2, &3]);
}

#[test]
fn deleting_below_a_prefix_leaves_its_neighbours() {
    let mut rows = MemoryRows::default();
    run(
        &mut rows,
        1,
        &command(
            1,
            vec![],
            vec![put("a", ""), put("a/1", ""), put("a/2", ""), put("b", "")],
        ),
    );
    run(
        &mut rows,
        2,
        &command(
            2,
            vec![],
            vec![
                RowWrite::DeleteBelow {
                    prefix: bytes("a/"),
                },
                put("a/3", ""),
            ],
        ),
    );
    assert_eq!(
        rows.rows.keys().collect::<Vec<_>>(),
        [&bytes("a"), &bytes("a/3"), &bytes("b")]
    );
}

proptest! {
    /// If each writer reads a counter, adds one and checks its revision, no addition is lost.
    #[test]
    fn no_update_is_lost(turns in proptest::collection::vec(0..3_usize, 1..60)) {
        let (key, mut rows) = (bytes("counter"), MemoryRows::default());
        let mut seen: [Option<(u64, Bytes)>; 3] = [None, None, None];
        let (mut added, mut index) = (0, 0);
        for writer in turns {
            index += 1;
            let read = &seen[writer];
            let count: u64 = read.as_ref().map_or(0, |(_, value)| std::str::from_utf8(value).unwrap().parse().unwrap());
            let check = RowCheck::Revision { key: key.clone(), revision: read.as_ref().map(|(revision, _)| *revision) };
            let write = RowWrite::Put { key: key.clone(), value: Bytes::from((count + 1).to_string()) };
            let response = run(&mut rows, index, &command(index.into(), vec![check], vec![write]));
            added += u64::from(response != RegistryResponse::Conflict);
            seen[writer] = rows.rows.get(&key).cloned();
        }
        let last: u64 = std::str::from_utf8(&rows.rows[&key].1).unwrap().parse().unwrap();
        prop_assert_eq!(last, added);
    }
}
