//! The output gate: single rules, and any order of turns, commits and failures against a plain map.

use proptest::prelude::*;

use super::*;

const LIMITS: GateLimits = GateLimits { keys: 3, bytes: 20 };

type NumberGate = OutputGate<u8, usize>;

/// Each value is also its own size.
fn batch(values: &[(u8, usize)]) -> GateBatch<u8, usize> {
    let mut batch = GateBatch::default();
    for (key, value) in values {
        batch.put(*key, *value, *value);
    }
    batch
}

fn turn(gate: &mut NumberGate, values: &[(u8, usize)]) -> CommitNumber {
    assert_eq!(gate.begin_turn(), Ok(()));
    assert_eq!(gate.hold(None, batch(values)), Ok(HeldWrite::InTurn));
    gate.keep_turn()
}

fn begin_commit(gate: &mut NumberGate) -> Option<Vec<(u8, usize)>> {
    Some(
        gate.begin_commit()?
            .values
            .iter()
            .map(|(key, (value, _))| (*key, *value))
            .collect(),
    )
}

#[test]
fn turns_that_end_during_a_commit_share_the_next_one() {
    let mut gate = NumberGate::new(LIMITS);
    let first = turn(&mut gate, &[(1, 1)]);
    assert_eq!(begin_commit(&mut gate), Some(vec![(1, 1)]));
    assert_eq!(
        turn(&mut gate, &[]),
        first,
        "a turn without writes waits for what it could read"
    );
    let second = turn(&mut gate, &[(1, 2), (2, 2)]);
    assert_eq!(turn(&mut gate, &[(1, 3)]), second);
    assert_eq!(
        (begin_commit(&mut gate), gate.get(&1), gate.outcome(first)),
        (None, Some(&3), None)
    );
    gate.finish_commit();
    assert_eq!(
        (gate.outcome(first), gate.outcome(second)),
        (Some(CommitFate::Durable), None)
    );
    assert_eq!(begin_commit(&mut gate), Some(vec![(1, 3), (2, 2)]));
}

#[test]
fn a_turn_may_write_what_fits_into_one_commit() {
    let (fits, too_large) = (Ok(HeldWrite::InTurn), Err(GateRefusal::TooLarge));
    let table = [
        (vec![(2, 10)], fits),
        (vec![(2, 11)], too_large),
        (vec![(1, 20)], fits),
        (vec![(1, 0), (2, 0), (3, 0)], fits),
        (vec![(2, 0), (3, 0), (4, 0)], too_large),
    ];
    for (second, response) in table {
        let mut gate = NumberGate::new(LIMITS);
        assert_eq!(
            (gate.begin_turn(), gate.hold(None, batch(&[(1, 10)]))),
            (Ok(()), fits)
        );
        assert_eq!(gate.hold(None, batch(&second)), response, "{second:?}");
        assert!(
            response.is_ok() || gate.values().count() == 1,
            "a refused write leaves nothing"
        );
    }
}

#[test]
fn a_full_gate_takes_nothing_until_a_commit_has_ended() {
    let mut gate = NumberGate::new(LIMITS);
    for key in 0..3 {
        turn(&mut gate, &[(key, 20)]);
    }
    assert_eq!(gate.begin_turn(), Err(GateRefusal::Full));
    assert_eq!(gate.hold(None, batch(&[(9, 1)])), Err(GateRefusal::Full));
    assert_eq!(begin_commit(&mut gate), Some(vec![(0, 20)]));
    gate.finish_commit();
    assert_eq!(
        (gate.begin_turn(), gate.begin_turn()),
        (Ok(()), Err(GateRefusal::Closed))
    );
}

#[test]
fn a_write_that_is_sent_twice_is_held_once() {
    let mut gate = NumberGate::new(LIMITS);
    let number = |number| Some(WriteNumber(number));
    assert_eq!(
        (gate.begin_turn(), gate.hold(number(5), batch(&[(1, 1)]))),
        (Ok(()), Ok(HeldWrite::InTurn))
    );
    gate.keep_turn();
    assert!(begin_commit(&mut gate).is_some());
    gate.finish_commit();
    assert_eq!(
        gate.hold(number(5), batch(&[(1, 1)])),
        Ok(HeldWrite::InTurn)
    );
    assert_eq!(
        gate.hold(number(4), batch(&[(1, 1)])),
        Err(GateRefusal::Stale(WriteNumber(5)))
    );
    assert!(gate.is_settled());
    for _ in 0..2 {
        assert_eq!(
            gate.hold(number(6), batch(&[(1, 2)])),
            Ok(HeldWrite::Until(CommitNumber(2)))
        );
        begin_commit(&mut gate);
    }
}

#[test]
fn a_failed_commit_fails_the_running_turn() {
    let mut gate = NumberGate::new(LIMITS);
    let first = turn(&mut gate, &[(1, 1)]);
    assert!(begin_commit(&mut gate).is_some() && gate.begin_turn().is_ok());
    gate.fail();
    assert_eq!(gate.hold(None, batch(&[(1, 2)])), Err(GateRefusal::Closed));
    let running = gate.keep_turn();
    assert_eq!(
        [gate.outcome(first), gate.outcome(running)],
        [Some(CommitFate::Failed); 2]
    );
    assert!(gate.retire());
    assert_eq!(gate.begin_turn(), Err(GateRefusal::Closed));
}

#[test]
fn a_gate_retires_only_after_its_commits() {
    let mut gate = NumberGate::new(LIMITS);
    turn(&mut gate, &[(1, 1)]);
    assert!(!gate.retire() && begin_commit(&mut gate).is_some() && !gate.retire());
    gate.finish_commit();
    assert!(gate.retire());
    assert_eq!(gate.hold(None, batch(&[(1, 2)])), Err(GateRefusal::Retired));
}

proptest! {
    /// `states` has the state after each ended turn. The disk always has one of them, and a
    /// response is released only when the disk has the state of its turn or a later one.
    #[test]
    fn the_disk_has_whole_turns_and_all_that_was_answered(
        steps in prop::collection::vec((0..40_u8, 0..5_u8, 0..12_usize), 0..120),
    ) {
        let mut gate = NumberGate::new(LIMITS);
        let (mut disk, mut seen) = (BTreeMap::<u8, usize>::new(), BTreeMap::<u8, usize>::new());
        let (mut states, mut responses) = (vec![disk.clone()], Vec::new());
        let (mut in_flight, mut is_closed) = (None, false);
        for (step, key, value) in steps {
            let mut ended = None;
            match step {
                0..8 => prop_assert!(gate.begin_turn().is_err() || !is_closed),
                8..20 => {
                    if let Ok(held) = gate.hold(None, batch(&[(key, value)])) {
                        prop_assert!(!is_closed);
                        seen.insert(key, value);
                        ended = (held != HeldWrite::InTurn).then(|| gate.latest_commit());
                    }
                }
                20..27 => ended = gate.is_in_turn().then(|| gate.keep_turn()),
                27..33 => {
                    if let Some(commit) = begin_commit(&mut gate) {
                        let bytes: usize = commit.iter().map(|(_, value)| value).sum();
                        prop_assert!(in_flight.is_none() && commit.len() <= LIMITS.keys && bytes <= LIMITS.bytes);
                        in_flight = Some(commit);
                    }
                }
                33..38 => {
                    disk.extend(in_flight.take().unwrap_or_default());
                    gate.finish_commit();
                }
                38 => {
                    gate.discard_turn();
                    is_closed = true;
                }
                _ => {
                    gate.fail();
                    (in_flight, is_closed) = (None, true);
                }
            }
            if let Some(commit) = ended {
                responses.push((commit, states.len()));
                states.push(seen.clone());
            }
            prop_assert!(states.contains(&disk) && gate.ended.len() <= MAX_BATCHES);
            prop_assert!(is_closed || gate.get(&key).or(disk.get(&key)) == seen.get(&key));
            for (commit, state) in &responses {
                prop_assert!(gate.outcome(*commit) != Some(CommitFate::Durable) || states[*state..].contains(&disk));
            }
        }
    }
}
