//! Which calls form a cycle, how certain it is, and when its victim may fail.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// A turn of `Account/{actor}.{method}` that began `number` seconds after the first one, and is 6
/// seconds old. Its mark is its number, and it came without a context.
fn turn(number: u32, actor: &str, method: &str) -> LiveCall {
    let (arrived, trace) = (i64::from(number) * 1_000_000, u128::from(number));
    LiveCall {
        id: LiveCallId {
            arrived,
            serial: number.into(),
            ..LiveCallId::default()
        },
        actor_type: "Account".to_owned(),
        actor_id: actor.to_owned(),
        method: method.to_owned(),
        age_ms: 6_000,
        since: arrived,
        host_app: Some("bank".to_owned()),
        caller: Some("bank".to_owned()),
        cause: Some(TurnMark { trace, mark: 0 }),
        mark: Some(TurnMark {
            trace,
            mark: number,
        }),
        ..LiveCall::default()
    }
}

fn waiter(number: u32, actor: &str, method: &str) -> LiveCall {
    LiveCall {
        waits: true,
        mark: None,
        ..turn(number, actor, method)
    }
}

/// The call carries the span of the turn.
fn sent_by(turn: &LiveCall, call: LiveCall) -> LiveCall {
    let mark = call.mark.zip(turn.mark).map(|(own, cause)| TurnMark {
        trace: cause.trace,
        ..own
    });
    LiveCall {
        cause: turn.mark,
        mark,
        ..call
    }
}

fn in_chain(chain: &str, call: LiveCall) -> LiveCall {
    LiveCall {
        chain: Some(chain.to_owned()),
        ..call
    }
}

fn begins(chain: &str, call: LiveCall) -> LiveCall {
    LiveCall {
        begins_chain: true,
        ..in_chain(chain, call)
    }
}

/// The texts of the cycles, with `?` before the suspected ones. The order of the list must not
/// matter.
fn found(calls: &[LiveCall]) -> Vec<String> {
    let texts = |calls: &[LiveCall]| -> Vec<String> {
        let text = |cycle: &WaitCycle| {
            format!(
                "{}{}",
                if cycle.is_certain { "" } else { "?" },
                cycle.describe(calls)
            )
        };
        find_cycles(calls)
            .iter()
            .map(|cycle| text(cycle).replace("Account/", ""))
            .collect()
    };
    let reversed: Vec<LiveCall> = calls.iter().rev().cloned().collect();
    assert_eq!(texts(calls), texts(&reversed));
    texts(calls)
}

fn is_none_certain(calls: &[LiveCall]) -> bool {
    find_cycles(calls).iter().all(|cycle| !cycle.is_certain)
}

fn there_and_back() -> [LiveCall; 3] {
    let first = turn(1, "a", "transfer");
    let second = sent_by(&first, turn(2, "b", "deposit"));
    let third = sent_by(&second, waiter(3, "a", "balance"));
    [first, second, third]
}

#[test]
fn a_call_that_comes_back_to_its_actor_closes_a_cycle() {
    let calls = there_and_back();
    let cycle = find_cycles(&calls).pop().expect("a cycle");
    assert_eq!(
        cycle.describe(&calls),
        "Account/a.transfer -> Account/b.deposit -> Account/a.balance"
    );
    assert_eq!((cycle.is_certain, cycle.victim), (true, 2));
    assert_eq!(
        found(&[calls[0].clone(), sent_by(&calls[0], waiter(2, "a", "own"))]),
        ["a.transfer -> a.own"]
    );
}

#[test]
fn of_two_transfers_that_cross_only_the_later_call_is_the_victim() {
    let (a, b) = (turn(1, "a", "transfer"), turn(2, "b", "transfer"));
    let (to_b, to_a) = (
        sent_by(&a, waiter(3, "b", "deposit")),
        sent_by(&b, waiter(4, "a", "deposit")),
    );
    let by_span = [to_b, to_a, a.clone(), b.clone()];
    let waiters = [
        in_chain("x", waiter(3, "b", "deposit")),
        in_chain("y", waiter(4, "a", "deposit")),
    ];
    let by_chain = [[begins("x", a), begins("y", b)], waiters].concat();
    for calls in [&by_span[..], &by_chain[..]] {
        assert_eq!(
            found(calls),
            ["a.transfer -> b.deposit -> b.transfer -> a.deposit"]
        );
    }
}

#[test]
fn cycles_that_share_their_victim_lose_no_other_call() {
    let (a, b) = (turn(1, "a", "t"), turn(2, "b", "t"));
    let waiters = [(&b, 3, "a"), (&a, 4, "b"), (&b, 5, "a")]
        .map(|(by, at, to)| sent_by(by, waiter(at, to, "w")));
    let calls = [&waiters[..], &[a, b][..]].concat();
    assert_eq!(
        find_cycles(&calls)
            .iter()
            .map(|cycle| cycle.victim)
            .collect::<Vec<_>>(),
        [1]
    );
}

#[test]
fn two_calls_of_one_turn_to_one_actor_are_no_cycle() {
    let bank = begins("x", turn(1, "bank", "audit"));
    let (first, second) = (
        in_chain("x", turn(2, "a", "slow")),
        in_chain("x", waiter(3, "a", "slow")),
    );
    assert!(
        found(&[
            sent_by(&bank, first.clone()),
            sent_by(&bank, second.clone()),
            bank.clone()
        ])
        .is_empty()
    );
    assert!(found(&[bank, first, second]).is_empty());
}

#[test]
fn a_context_that_a_client_has_chosen_proves_nothing() {
    let first = turn(1, "a", "slow");
    let same_span = LiveCall {
        cause: first.cause,
        ..waiter(2, "a", "slow")
    };
    assert!(found(&[first.clone(), same_span]).is_empty());
    assert!(is_none_certain(&[
        in_chain("x", first),
        in_chain("x", waiter(2, "a", "slow"))
    ]));
}

#[test]
fn a_mark_that_two_turns_have_proves_nothing() {
    let [first, second, third] = there_and_back();
    let twin = LiveCall {
        mark: second.mark,
        ..turn(4, "c", "other")
    };
    assert!(is_none_certain(&[first, second, third, twin]));
}

#[test]
fn a_turn_does_not_wait_for_a_call_that_it_has_left() {
    let [first, second, third] = there_and_back();
    assert!(
        found(&[
            first,
            LiveCall {
                is_abandoned: true,
                ..second
            },
            third
        ])
        .is_empty()
    );

    let left = LiveCall {
        is_abandoned: true,
        ..in_chain("x", turn(3, "c", "relay"))
    };
    let waiters = [
        in_chain("x", waiter(4, "b", "deposit")),
        in_chain("y", waiter(5, "a", "deposit")),
    ];
    let turns = [
        begins("x", turn(1, "a", "transfer")),
        begins("y", turn(2, "b", "transfer")),
        left,
    ];
    assert!(is_none_certain(&[&turns[..], &waiters[..]].concat()));
}

#[test]
fn a_call_does_not_wait_for_the_turn_of_another_owner_or_namespace() {
    let [first, second, third] = there_and_back();
    let moved = LiveCall {
        id: LiveCallId {
            epoch: 1,
            ..third.id
        },
        ..third.clone()
    };
    for third in [
        moved,
        LiveCall {
            namespace: "other".to_owned(),
            ..third
        },
    ] {
        assert!(found(&[first.clone(), second.clone(), third]).is_empty());
    }
}

#[test]
fn a_victim_fails_only_when_all_calls_of_its_cycle_are_old_enough() {
    for young in 0..3 {
        let mut calls = there_and_back();
        let breaks_in =
            |calls: &[LiveCall], after, survey| find_cycles(calls)[0].breaks_in(after, survey);
        assert_eq!(breaks_in(&calls, 5 * SECOND, SECOND), Some(Duration::ZERO));
        assert_eq!(
            breaks_in(&calls, 5 * SECOND, 3 * SECOND),
            Some(2 * SECOND),
            "the reports were far apart"
        );
        assert_eq!(
            breaks_in(&calls, Duration::ZERO, SECOND),
            None,
            "it is switched off"
        );
        calls[young].age_ms = 1_000;
        assert_eq!(
            breaks_in(&calls, 5 * SECOND, Duration::ZERO),
            Some(4 * SECOND)
        );
    }
}

#[test]
fn calls_without_a_context_are_suspected_and_never_fail() {
    let ring = [
        turn(1, "a", "x"),
        turn(2, "b", "x"),
        turn(3, "c", "x"),
        waiter(4, "a", "y"),
        waiter(5, "a", "z"),
    ];
    assert_eq!(found(&ring), ["?a.x -> b.x -> c.x -> a.y"]);
    assert_eq!(
        find_cycles(&ring)[0].breaks_in(SECOND, Duration::ZERO),
        None
    );
    let crossing = [
        turn(1, "a", "x"),
        turn(2, "b", "x"),
        waiter(3, "b", "y"),
        waiter(4, "a", "y"),
    ];
    assert_eq!(found(&crossing), ["?a.x -> b.y -> b.x -> a.y"]);
}

#[test]
fn a_busy_actor_is_not_suspected() {
    let (a, b, back) = (
        turn(1, "a", "slow"),
        turn(2, "b", "slow"),
        waiter(3, "a", "next"),
    );
    assert!(found(&[a.clone(), back.clone()]).is_empty());
    let of_other_app = LiveCall {
        caller: Some("shop".to_owned()),
        ..back.clone()
    };
    for back in [
        of_other_app,
        LiveCall {
            age_ms: 2_000,
            ..back.clone()
        },
    ] {
        assert!(found(&[a.clone(), b.clone(), back]).is_empty());
    }
    assert!(found(&[a, turn(9, "b", "later"), back]).is_empty());
}

#[test]
fn the_text_of_a_long_cycle_is_short() {
    let mut calls = vec![turn(1, &"a".repeat(999), "x")];
    for number in 2..100 {
        calls.push(sent_by(
            &calls[calls.len() - 1],
            turn(number, &number.to_string(), "x"),
        ));
    }
    calls.push(sent_by(&calls[98], waiter(100, &"a".repeat(999), "y")));
    let text = found(&calls).remove(0);
    assert!(
        text.len() < 400 && text.contains("11.x -> (88 more) -> aaa") && text.ends_with("a.y"),
        "{text}"
    );
}
