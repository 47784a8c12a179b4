//! One test per rule of the mailbox.

use std::time::Duration;

use callboard_types::{Activation, ActorKey, ClusterId, Epoch, ErrorClass, NodeId, PartitionId};

use super::*;

const T: Instant = Instant(1_000);
const IDLE: Duration = Duration::from_micros(500);

const PLAIN: MailboxTypeConfig = MailboxTypeConfig {
    idle_timeout: IDLE,
    reentrancy: ReentrancyPolicy {
        enabled: false,
        max_depth: 32,
    },
};
const REENTRANT: MailboxTypeConfig = MailboxTypeConfig {
    idle_timeout: IDLE,
    reentrancy: ReentrancyPolicy {
        enabled: true,
        max_depth: 3,
    },
};

fn table() -> Mailboxes {
    limited(MailboxLimits::default())
}

fn limited(limits: MailboxLimits) -> Mailboxes {
    let base = EpochToken {
        cluster: ClusterId(1),
        recovery_generation: 2,
        partition: PartitionId(3),
        epoch: Epoch(4),
    };
    Mailboxes::new(base, limits)
}

fn cat(id: &str) -> ActorKey {
    ActorKey::new("default", "cat", id)
}

fn ask(
    table: &mut Mailboxes,
    cat: &ActorKey,
    id: u64,
    kind: RequestKind,
    config: MailboxTypeConfig,
) -> TurnAdmission {
    let request = TurnRequest {
        actor: cat,
        call: CallId(id),
        kind,
        chain: None,
        config,
    };
    table.admit(T, request, || ReentrancyId::from(format!("fresh-{id}")))
}

fn call(table: &mut Mailboxes, actor: &ActorKey, call: u64) -> TurnAdmission {
    ask(table, actor, call, RequestKind::Call, PLAIN)
}

fn call_in(table: &mut Mailboxes, actor: &ActorKey, call: u64, chain: &str) -> TurnAdmission {
    let chain = ReentrancyId::from(chain);
    let request = TurnRequest {
        actor,
        call: CallId(call),
        kind: RequestKind::Call,
        chain: Some(&chain),
        config: REENTRANT,
    };
    table.admit(T, request, || {
        unreachable!("a call with an id needs no fresh one")
    })
}

#[track_caller]
fn started(admission: TurnAdmission) -> TurnStart {
    match admission {
        TurnAdmission::Start(start) => start,
        TurnAdmission::Queued { .. } | TurnAdmission::Refused(_) => {
            panic!("not started: {admission:?}")
        }
    }
}

#[track_caller]
fn queued(admission: TurnAdmission) -> usize {
    match admission {
        TurnAdmission::Queued { position } => position,
        TurnAdmission::Start(_) | TurnAdmission::Refused(_) => panic!("not queued: {admission:?}"),
    }
}

#[track_caller]
fn refused(admission: TurnAdmission) -> TurnRefusal {
    match admission {
        TurnAdmission::Refused(refusal) => refusal,
        TurnAdmission::Start(_) | TurnAdmission::Queued { .. } => {
            panic!("not refused: {admission:?}")
        }
    }
}

/// The calls that effects start, with their starts.
fn starts(effects: impl IntoIterator<Item = MailboxEffect>) -> Vec<(u64, TurnStart)> {
    let start_of = |effect| match effect {
        MailboxEffect::Start { call, start } => Some((call.0, start)),
        MailboxEffect::Deactivate(_) | MailboxEffect::Drained => None,
    };
    effects.into_iter().filter_map(start_of).collect()
}

#[track_caller]
fn one_start(effects: MailboxEffects) -> (u64, TurnStart) {
    assert_eq!(effects.len(), 1, "{effects:?}");
    starts(effects).remove(0)
}

#[track_caller]
fn one_deactivation(effects: MailboxEffects) -> DeactivationTurn {
    match effects.into_iter().next() {
        Some(MailboxEffect::Deactivate(deactivation)) => deactivation,
        other @ (Some(MailboxEffect::Start { .. } | MailboxEffect::Drained) | None) => {
            panic!("no deactivation: {other:?}")
        }
    }
}

#[test]
fn the_first_turn_opens_an_activation_and_the_next_one_does_not() {
    let mut table = table();
    let first = started(call(&mut table, &cat("a"), 1));
    assert!(first.opens);
    assert_eq!(
        (first.activation, first.host, first.chain.clone()),
        (Activation(1), None, None)
    );
    assert_eq!(first.idle_deadline, T.saturating_add(IDLE));
    table.assign_host(first.turn, NodeId(9));
    assert!(table.finish(T, first.turn, TurnEnd::Done).is_empty());
    let second = started(call(&mut table, &cat("a"), 2));
    assert!(!second.opens);
    assert_eq!(
        (second.activation, second.host),
        (Activation(1), Some(NodeId(9)))
    );
    assert_eq!(
        started(call(&mut table, &cat("b"), 3)).activation,
        Activation(2)
    );
    assert_eq!(
        table.token(second.activation).rank(),
        (2, Epoch(4), Activation(1))
    );
}

#[test]
fn calls_reminders_and_timers_of_one_actor_share_one_queue() {
    let mut table = table();
    let a = cat("a");
    let first = started(call(&mut table, &a, 1));
    for (at, kind) in [RequestKind::Reminder, RequestKind::Timer, RequestKind::Call]
        .into_iter()
        .enumerate()
    {
        assert_eq!(queued(ask(&mut table, &a, 2 + at as u64, kind, PLAIN)), at);
    }
    assert_eq!(table.queue_depth(&a), 3);
    let (second, start) = one_start(table.finish(T, first.turn, TurnEnd::Done));
    assert_eq!((second, start.kind), (2, TurnKind::Reminder));
    let (third, start) = one_start(table.finish(T, start.turn, TurnEnd::Done));
    assert_eq!((third, start.kind), (3, TurnKind::Timer));
    let (fourth, start) = one_start(table.finish(T, start.turn, TurnEnd::Done));
    assert_eq!((fourth, start.kind), (4, TurnKind::Call));
    assert!(table.finish(T, start.turn, TurnEnd::Done).is_empty());
}

#[test]
fn different_actors_are_independent() {
    let mut table = table();
    started(call(&mut table, &cat("a"), 1));
    started(call(&mut table, &cat("b"), 2));
    started(call(&mut table, &ActorKey::new("default", "dog", "a"), 3));
    started(call(&mut table, &ActorKey::new("other", "cat", "a"), 4));
    assert_eq!(table.counts().running, 4);
}

#[test]
fn ending_a_turn_twice_has_no_effect() {
    let mut table = table();
    let a = cat("a");
    let first = started(call(&mut table, &a, 1));
    queued(call(&mut table, &a, 2));
    queued(call(&mut table, &a, 3));
    one_start(table.finish(T, first.turn, TurnEnd::Done));
    assert!(table.finish(T, first.turn, TurnEnd::Done).is_empty());
    assert_eq!(table.queue_depth(&a), 1);
}

#[test]
fn a_call_that_is_cancelled_leaves_the_order_of_the_others() {
    for leaver in 2..=4_u64 {
        let mut table = table();
        let a = cat("a");
        let first = started(call(&mut table, &a, 1));
        for waiter in 2..=4 {
            queued(call(&mut table, &a, waiter));
        }
        assert!(table.cancel(T, &a, CallId(leaver)).is_empty());
        assert_eq!(table.counts().running, 1, "the running turn keeps the lock");
        let mut order = Vec::new();
        let mut effects = table.finish(T, first.turn, TurnEnd::Done);
        while !effects.is_empty() {
            let (next, start) = one_start(effects);
            order.push(next);
            effects = table.finish(T, start.turn, TurnEnd::Done);
        }
        let expected: Vec<u64> = (2..=4).filter(|&waiter| waiter != leaver).collect();
        assert_eq!(order, expected);
    }
}

#[test]
fn a_call_that_is_cancelled_before_its_dispatch_gives_its_turn_to_the_next() {
    let mut table = table();
    let a = cat("a");
    let first = started(call(&mut table, &a, 1));
    queued(call(&mut table, &a, 2));
    queued(call(&mut table, &a, 3));
    let (granted, _) = one_start(table.finish(T, first.turn, TurnEnd::Done));
    assert_eq!(granted, 2);
    let (next, _) = one_start(table.cancel(T, &a, CallId(2)));
    assert_eq!(next, 3);
    assert!(table.cancel(T, &a, CallId(2)).is_empty());
}

#[test]
fn without_reentrancy_an_id_is_neither_made_nor_used() {
    let mut table = table();
    let a = cat("a");
    let id = ReentrancyId::from("chain");
    let with_id = |call| TurnRequest {
        actor: &a,
        call: CallId(call),
        kind: RequestKind::Call,
        chain: Some(&id),
        config: PLAIN,
    };
    let never = || unreachable!("reentrancy is off");
    assert_eq!(started(table.admit(T, with_id(1), never)).chain, None);
    assert_eq!(queued(table.admit(T, with_id(2), never)), 0);
}

#[test]
fn a_top_level_call_gets_a_fresh_id_and_an_empty_one_counts_as_none() {
    let mut table = table();
    let start = started(ask(&mut table, &cat("a"), 1, RequestKind::Call, REENTRANT));
    assert_eq!(start.chain, Some(ReentrancyId::from("fresh-1")));
    let empty = ReentrancyId::from("");
    let b = cat("b");
    let request = TurnRequest {
        actor: &b,
        call: CallId(2),
        kind: RequestKind::Call,
        chain: Some(&empty),
        config: REENTRANT,
    };
    assert_eq!(
        started(table.admit(T, request, || "made".into())).chain,
        Some("made".into())
    );
}

#[test]
fn a_call_with_the_id_that_holds_the_lock_enters_before_all_waiting_calls() {
    let mut table = table();
    let a = cat("a");
    let outer = started(call_in(&mut table, &a, 1, "x"));
    queued(call_in(&mut table, &a, 2, "y"));
    let inner = started(call_in(&mut table, &a, 3, "x"));
    assert_eq!(inner.activation, outer.activation);
    assert!(
        table.finish(T, outer.turn, TurnEnd::Done).is_empty(),
        "the turn lasts as long as any entry"
    );
    let (next, _) = one_start(table.finish(T, inner.turn, TurnEnd::Done));
    assert_eq!(next, 2);
}

#[test]
fn calls_of_a_waiting_chain_share_its_place_and_enter_together() {
    let mut table = table();
    let a = cat("a");
    let first = started(call_in(&mut table, &a, 1, "x"));
    assert_eq!(queued(call_in(&mut table, &a, 2, "y")), 0);
    assert_eq!(queued(call_in(&mut table, &a, 3, "z")), 1);
    assert_eq!(queued(call_in(&mut table, &a, 4, "y")), 1);
    let together = starts(table.finish(T, first.turn, TurnEnd::Done));
    assert_eq!(
        together.iter().map(|(call, _)| *call).collect::<Vec<_>>(),
        [2, 4]
    );
    assert!(
        table
            .finish(T, together[0].1.turn, TurnEnd::Done)
            .is_empty()
    );
    assert_eq!(
        one_start(table.finish(T, together[1].1.turn, TurnEnd::Done)).0,
        3
    );
}

#[test]
fn entries_that_start_together_in_a_fresh_activation_all_open_it() {
    let mut table = table();
    let a = cat("a");
    let first = started(call_in(&mut table, &a, 1, "x"));
    queued(call_in(&mut table, &a, 2, "y"));
    queued(call_in(&mut table, &a, 3, "y"));
    let together = starts(table.finish(T, first.turn, TurnEnd::NotDispatched));
    assert!(
        together
            .iter()
            .all(|(_, start)| start.opens && start.activation == Activation(2)),
        "{together:?}"
    );
    table.finish(T, together[0].1.turn, TurnEnd::Done);
    assert!(
        !started(call_in(&mut table, &a, 4, "y")).opens,
        "an answer shows that it is open"
    );
}

#[test]
fn the_entry_beyond_the_depth_is_refused_and_does_not_count() {
    let mut table = table();
    let a = cat("a");
    let entries: Vec<TurnStart> = (1..=3)
        .map(|n| started(call_in(&mut table, &a, n, "x")))
        .collect();
    for n in 4..10 {
        assert_eq!(
            refused(call_in(&mut table, &a, n, "x")),
            TurnRefusal::StackDepth
        );
    }
    assert_eq!(
        TurnRefusal::StackDepth.to_string(),
        "maximum stack depth exceeded"
    );
    table.finish(T, entries[2].turn, TurnEnd::Done);
    let again = started(call_in(&mut table, &a, 11, "x"));
    queued(call_in(&mut table, &a, 12, "y"));
    assert!(table.finish(T, again.turn, TurnEnd::Done).is_empty());
    assert!(table.finish(T, entries[0].turn, TurnEnd::Done).is_empty());
    assert_eq!(
        one_start(table.finish(T, entries[1].turn, TurnEnd::Done)).0,
        12,
        "the turn is released"
    );
}

#[test]
fn the_depth_is_counted_for_waiting_chains_and_per_actor() {
    let mut table = table();
    let a = cat("a");
    started(call_in(&mut table, &a, 1, "x"));
    for n in 2..=4 {
        queued(call_in(&mut table, &a, n, "y"));
    }
    assert_eq!(
        refused(call_in(&mut table, &a, 5, "y")),
        TurnRefusal::StackDepth
    );
    started(call_in(&mut table, &cat("b"), 6, "y"));
}

#[test]
fn a_depth_of_zero_still_lets_turns_run() {
    assert!(
        ReentrancyPolicy {
            enabled: true,
            max_depth: 0
        }
        .allows_another(0)
    );
    assert!(
        !ReentrancyPolicy {
            enabled: true,
            max_depth: 0
        }
        .allows_another(1)
    );
    assert!(
        ReentrancyPolicy {
            enabled: true,
            max_depth: 23
        }
        .allows_another(22)
    );
    assert!(
        !ReentrancyPolicy {
            enabled: true,
            max_depth: 23
        }
        .allows_another(23)
    );
}

#[test]
fn a_reminder_or_timer_begins_a_chain_that_can_return() {
    for kind in [RequestKind::Reminder, RequestKind::Timer] {
        let mut table = table();
        let a = cat("a");
        let request = TurnRequest {
            actor: &a,
            call: CallId(1),
            kind,
            chain: None,
            config: REENTRANT,
        };
        let start = started(table.admit(T, request, || ReentrancyId::from("x")));
        assert_eq!(start.chain, Some(ReentrancyId::from("x")));
        started(call_in(&mut table, &a, 2, "x"));
        queued(call_in(&mut table, &a, 3, "y"));
    }
}

#[test]
fn full_mailboxes_and_tables_refuse_and_leave_nothing_behind() {
    let mut table = limited(MailboxLimits {
        activations: 2,
        mailbox: 2,
        waiting: 3,
    });
    let (a, b) = (cat("a"), cat("b"));
    started(call(&mut table, &a, 1));
    let turn_b = started(call(&mut table, &b, 2)).turn;
    assert_eq!(
        refused(call(&mut table, &cat("c"), 3)),
        TurnRefusal::TooManyActivations
    );
    queued(call(&mut table, &a, 4));
    queued(call(&mut table, &a, 5));
    assert_eq!(refused(call(&mut table, &a, 6)), TurnRefusal::MailboxFull);
    queued(call(&mut table, &b, 7));
    assert_eq!(
        refused(call(&mut table, &b, 8)),
        TurnRefusal::TooManyWaiting
    );
    for refusal in [
        TurnRefusal::TooManyActivations,
        TurnRefusal::MailboxFull,
        TurnRefusal::TooManyWaiting,
    ] {
        assert_eq!(refusal.class(), ErrorClass::Busy);
    }
    table.cancel(T, &b, CallId(7));
    table.finish(T, turn_b, TurnEnd::NotDispatched);
    started(call(&mut table, &cat("c"), 9));
}

#[test]
fn an_activation_becomes_idle_one_timeout_after_the_start_of_its_last_turn() {
    let mut table = table();
    let a = cat("a");
    let turn = started(call(&mut table, &a, 1)).turn;
    table.finish(Instant(1_400), turn, TurnEnd::Done);
    let due = T.saturating_add(IDLE);
    assert_eq!(table.next_idle_deadline(), Some(due));
    assert_eq!(table.expire(Instant(due.0 - 1), 10), []);
    let begun = table.expire(due, 10);
    assert_eq!(begun.len(), 1);
    assert_eq!(
        (&begun[0].actor, begun[0].activation, begun[0].reason),
        (&a, Activation(1), EndReason::Idle)
    );
    assert_eq!(
        queued(call(&mut table, &a, 2)),
        0,
        "a call during the deactivation waits for it"
    );
    let (_, next) = one_start(table.finish(due, begun[0].turn, TurnEnd::Done));
    assert!(next.opens);
    assert_eq!(next.activation, Activation(2));
}

#[test]
fn a_turn_may_take_longer_than_the_idle_timeout() {
    let mut table = table();
    let a = cat("a");
    let turn = started(call(&mut table, &a, 1)).turn;
    let late = Instant(1_000_000);
    assert_eq!(table.expire(late, 10), []);
    table.finish(late, turn, TurnEnd::Done);
    assert_eq!(
        table.expire(late, 10).len(),
        1,
        "and the activation is idle when it ends"
    );
}

#[test]
fn every_turn_postpones_the_idle_deadline() {
    let mut table = table();
    let a = cat("a");
    for start in [1_000_u64, 1_400, 1_800] {
        let request = TurnRequest {
            actor: &a,
            call: CallId(start),
            kind: RequestKind::Timer,
            chain: None,
            config: PLAIN,
        };
        let turn =
            started(table.admit(Instant(start), request, || unreachable!("not a call"))).turn;
        table.finish(Instant(start), turn, TurnEnd::Done);
    }
    assert!(table.next_idle_deadline() <= Some(Instant(2_300)));
    assert_eq!(table.expire(Instant(2_299), 10), []);
    assert_eq!(table.next_idle_deadline(), Some(Instant(2_300)));
    assert_eq!(table.expire(Instant(2_300), 10).len(), 1);
}

#[test]
fn at_most_the_asked_number_of_activations_expires_at_once() {
    let mut table = table();
    for n in 0..5 {
        let turn = started(call(&mut table, &cat(&n.to_string()), n)).turn;
        table.finish(T, turn, TurnEnd::Done);
    }
    assert_eq!(table.expire(Instant(9_000), 3).len(), 3);
    assert_eq!(table.expire(Instant(9_000), 3).len(), 2);
    assert_eq!(table.next_idle_deadline(), None);
}

#[test]
fn a_deactivation_on_demand_waits_for_the_turn_and_goes_before_the_waiters() {
    let mut table = table();
    let a = cat("a");
    let turn = started(call(&mut table, &a, 1)).turn;
    queued(call(&mut table, &a, 2));
    assert!(table.deactivate(T, &a, EndReason::Withdrawn).is_empty());
    let deactivation = one_deactivation(table.finish(T, turn, TurnEnd::Done));
    assert_eq!(
        (deactivation.activation, deactivation.reason),
        (Activation(1), EndReason::Withdrawn)
    );
    assert!(
        table.deactivate(T, &a, EndReason::Requested).is_empty(),
        "it ends already"
    );
    let (next, start) = one_start(table.finish(T, deactivation.turn, TurnEnd::Lost));
    assert_eq!(
        (next, start.opens, start.activation),
        (2, true, Activation(2))
    );
}

#[test]
fn deactivating_all_takes_those_at_rest_and_marks_those_in_a_turn() {
    let mut table = table();
    let busy = started(call(&mut table, &cat("busy"), 1)).turn;
    for (n, actor) in [cat("rest"), ActorKey::new("default", "dog", "d")]
        .iter()
        .enumerate()
    {
        let turn = started(call(&mut table, actor, 10 + n as u64)).turn;
        table.finish(T, turn, TurnEnd::Done);
    }
    let is_cat = |actor: &ActorKey, _| &*actor.actor_type == "cat";
    let (begun, next) = table.end_next(T, EndReason::AppGone, (0, 10), is_cat);
    assert_eq!(
        begun.map(|deactivation| deactivation.actor),
        Some(cat("rest"))
    );
    let next = next.expect("the table has other slots");
    assert_eq!(
        table.end_next(T, EndReason::AppGone, (next, 10), is_cat),
        (None, None)
    );
    assert_eq!(
        one_deactivation(table.finish(T, busy, TurnEnd::Lost)).reason,
        EndReason::AppGone
    );
    assert_eq!(table.counts().activations, 3, "of two cats and a dog");
}

#[test]
fn an_activation_that_never_reached_an_app_ends_without_a_deactivation() {
    let mut table = table();
    let a = cat("a");
    let turn = started(call(&mut table, &a, 1)).turn;
    assert!(table.finish(T, turn, TurnEnd::NotDispatched).is_empty());
    assert_eq!(table.activation_number(&a), None);
    assert_eq!(table.counts(), MailboxCounts::default());
    assert_eq!(started(call(&mut table, &a, 2)).activation, Activation(2));
}

#[test]
fn a_turn_whose_host_was_lost_ends_its_activation() {
    let mut table = table();
    let a = cat("a");
    let start = started(call(&mut table, &a, 1));
    table.assign_host(start.turn, NodeId(5));
    let deactivation = one_deactivation(table.finish(T, start.turn, TurnEnd::Lost));
    assert_eq!(
        (deactivation.host, deactivation.reason),
        (Some(NodeId(5)), EndReason::HostLost)
    );
}

#[test]
fn an_unresolved_write_keeps_the_next_turn_waiting_but_not_a_nested_entry() {
    let mut table = table();
    let a = cat("a");
    let outer = started(call_in(&mut table, &a, 1, "x"));
    table.begin_write(&a).unwrap();
    let inner = started(call_in(&mut table, &a, 2, "x"));
    queued(call_in(&mut table, &a, 3, "y"));
    assert!(table.finish(T, inner.turn, TurnEnd::Done).is_empty());
    assert!(table.finish(T, outer.turn, TurnEnd::Done).is_empty());
    assert_eq!(
        one_start(table.resolve_write(T, &a, WriteOutcome::Definite)).0,
        3
    );
}

#[test]
fn a_write_without_a_known_outcome_ends_the_activation_after_its_turn() {
    for (outcome, reason) in [
        (WriteOutcome::Unknown, EndReason::WriteUnknown),
        (WriteOutcome::Fenced, EndReason::WriteFenced),
    ] {
        let mut table = table();
        let a = cat("a");
        let turn = started(call(&mut table, &a, 1)).turn;
        table.begin_write(&a).unwrap();
        assert!(table.resolve_write(T, &a, outcome).is_empty());
        assert_eq!(
            one_deactivation(table.finish(T, turn, TurnEnd::Done)).reason,
            reason
        );
    }
}

#[test]
fn a_doubtful_write_ends_the_activation_but_only_when_the_log_has_answered() {
    let mut table = table();
    let a = cat("a");
    let turn = started(call(&mut table, &a, 1)).turn;
    table.begin_write(&a).unwrap();
    table.begin_write(&a).unwrap();
    assert!(table.resolve_write(T, &a, WriteOutcome::Unknown).is_empty());
    assert!(table.finish(T, turn, TurnEnd::Done).is_empty());
    assert_eq!(
        table.expire(Instant(1_000_000), 1),
        [],
        "a deactivation is a turn and waits too"
    );
    let deactivation = one_deactivation(table.resolve_write(T, &a, WriteOutcome::Definite));
    assert_eq!(deactivation.reason, EndReason::WriteUnknown);
}

#[test]
fn a_nested_call_of_a_fenced_activation_is_refused() {
    let mut table = table();
    let a = cat("a");
    started(call_in(&mut table, &a, 1, "x"));
    table.begin_write(&a).unwrap();
    table.resolve_write(T, &a, WriteOutcome::Fenced);
    assert_eq!(
        refused(call_in(&mut table, &a, 2, "x")),
        TurnRefusal::Superseded
    );
    assert_eq!(TurnRefusal::Superseded.class(), ErrorClass::Fenced);
}

#[test]
fn a_write_of_an_actor_that_is_not_active_keeps_its_first_turn_waiting() {
    let mut table = table();
    let a = cat("a");
    table.begin_write(&a).unwrap();
    queued(call(&mut table, &a, 1));
    let (_, start) = one_start(table.resolve_write(T, &a, WriteOutcome::Unknown));
    assert!(start.opens);
    assert!(
        table
            .resolve_write(T, &a, WriteOutcome::Definite)
            .is_empty(),
        "one report too many is ignored"
    );
    table.begin_write(&cat("b")).unwrap();
    table.resolve_write(T, &cat("b"), WriteOutcome::Definite);
    assert_eq!(table.slots.len(), 1, "nothing is left of it");
}

#[test]
fn an_instance_that_is_gone_begins_no_write_and_its_last_write_is_still_waited_for() {
    let mut table = table();
    let a = cat("a");
    let turn = started(call(&mut table, &a, 1)).turn;
    table.finish(T, turn, TurnEnd::Done);
    let exclusive = started(ask(&mut table, &a, 2, RequestKind::Exclusive, PLAIN));
    table.begin_write(&a).unwrap();
    assert!(table.may_write(&a, Activation(1)) && table.has_unresolved_write(&a));
    table.close_writes(&a, Activation(1));
    assert!(!table.may_write(&a, Activation(1)) && table.is_current(&a, Activation(1)));
    table.resolve_write(T, &a, WriteOutcome::Definite);
    assert!(!table.has_unresolved_write(&a));
    table.finish(T, exclusive.turn, TurnEnd::Done);
    started(call(&mut table, &a, 3));
    assert!(
        table.may_write(&a, Activation(2)),
        "the next activation may write"
    );
}

#[test]
fn an_exclusive_request_needs_the_actor_at_rest_and_ends_its_activation() {
    let mut table = table();
    let a = cat("a");
    let turn = started(call(&mut table, &a, 1)).turn;
    assert_eq!(
        refused(ask(&mut table, &a, 2, RequestKind::Exclusive, PLAIN)),
        TurnRefusal::TurnRunning
    );
    table.finish(T, turn, TurnEnd::Done);
    let exclusive = started(ask(&mut table, &a, 3, RequestKind::Exclusive, PLAIN));
    assert_eq!(
        (exclusive.opens, exclusive.activation),
        (false, Activation(1))
    );
    queued(call(&mut table, &a, 4));
    let (_, next) = one_start(table.finish(T, exclusive.turn, TurnEnd::Done));
    assert_eq!((next.opens, next.activation), (true, Activation(2)));
}

#[test]
fn an_exclusive_request_waits_only_for_a_deactivation() {
    let mut table = table();
    let a = cat("a");
    let turn = started(call(&mut table, &a, 1)).turn;
    table.finish(T, turn, TurnEnd::Done);
    let deactivation = one_deactivation(table.deactivate(T, &a, EndReason::Requested));
    assert_eq!(
        queued(ask(&mut table, &a, 2, RequestKind::Exclusive, PLAIN)),
        0
    );
    assert_eq!(
        refused(ask(&mut table, &a, 3, RequestKind::Exclusive, PLAIN)),
        TurnRefusal::TurnRunning
    );
    let (_, exclusive) = one_start(table.finish(T, deactivation.turn, TurnEnd::Done));
    assert!(exclusive.opens, "there is nothing to delete from the app");
    assert!(table.finish(T, exclusive.turn, TurnEnd::Done).is_empty());
    assert_eq!(table.slots.len(), 0);
}

#[test]
fn an_exclusive_turn_that_could_not_reach_the_app_leaves_the_activation() {
    let mut table = table();
    let a = cat("a");
    let turn = started(call(&mut table, &a, 1)).turn;
    table.finish(T, turn, TurnEnd::Done);
    let exclusive = started(ask(&mut table, &a, 2, RequestKind::Exclusive, PLAIN)).turn;
    assert!(
        table
            .finish(T, exclusive, TurnEnd::NotDispatched)
            .is_empty()
    );
    assert_eq!(table.activation_number(&a), Some(Activation(1)));
    let exclusive = started(ask(&mut table, &a, 3, RequestKind::Exclusive, PLAIN)).turn;
    assert_eq!(
        one_deactivation(table.finish(T, exclusive, TurnEnd::Lost)).reason,
        EndReason::HostLost
    );
}

#[test]
fn a_call_that_the_host_refused_runs_again_at_the_front_under_another_activation() {
    let mut table = table();
    let a = cat("a");
    let first = started(call(&mut table, &a, 1));
    queued(call(&mut table, &a, 2));
    let (admission, effects) = table.reopen(T, first.turn);
    let again = started(admission);
    assert!(effects.is_empty());
    assert_eq!(
        (again.opens, again.activation, again.host),
        (true, Activation(2), None)
    );
    assert!(table.finish(T, first.turn, TurnEnd::Done).is_empty());
    assert_eq!(one_start(table.finish(T, again.turn, TurnEnd::Done)).0, 2);
}

#[test]
fn a_cut_turn_may_not_write_and_the_next_call_runs_after_the_delete_of_its_activation() {
    let mut table = table();
    let a = cat("a");
    let first = started(call(&mut table, &a, 1));
    queued(call(&mut table, &a, 2));
    table.deactivate(T, &a, EndReason::AppGone);

    let deactivation = one_deactivation(table.finish(T, first.turn, TurnEnd::Cut));
    assert_eq!(
        (deactivation.activation, deactivation.reason),
        (Activation(1), EndReason::Moved)
    );
    assert!(!table.may_write(&a, Activation(1)));

    let (next, start) = one_start(table.finish(T, deactivation.turn, TurnEnd::Done));
    assert_eq!(
        (next, start.opens, start.activation),
        (2, true, Activation(2))
    );
}

#[test]
fn a_nested_entry_that_the_host_refused_is_not_run_again() {
    let mut table = table();
    let a = cat("a");
    let outer = started(call_in(&mut table, &a, 1, "x"));
    let inner = started(call_in(&mut table, &a, 2, "x"));
    let (admission, effects) = table.reopen(T, inner.turn);
    assert_eq!(refused(admission), TurnRefusal::Superseded);
    assert!(effects.is_empty());
    let deactivation = one_deactivation(table.finish(T, outer.turn, TurnEnd::Done));
    assert_eq!(deactivation.activation, Activation(1));
}

/// Ends the epoch of `former`, and gives its running entries to the table of the next one.
fn handed_over(former: &mut Mailboxes) -> (Mailboxes, Vec<TurnStart>) {
    let mut next = table();
    let mut starts = Vec::new();
    for RunningEntry {
        actor,
        call,
        kind,
        chain,
        status,
        ..
    } in former.end_all().running
    {
        let chain = chain.as_ref();
        let entry = InheritedEntry {
            actor: &actor,
            call,
            kind,
            chain,
            host: NodeId(8),
            status,
            config: REENTRANT,
        };
        starts.push(next.inherit(T, entry).expect("the table is empty"));
    }
    (next, starts)
}

#[test]
fn an_inherited_turn_keeps_its_lock_and_takes_the_calls_of_its_chain() {
    let mut former = table();
    let a = cat("a");
    started(call_in(&mut former, &a, 1, "x"));
    started(call_in(&mut former, &a, 2, "x"));

    let (mut table, inherited) = handed_over(&mut former);
    queued(call_in(&mut table, &a, 3, "y"));
    let nested = started(call_in(&mut table, &a, 4, "x"));
    assert_eq!(
        (nested.activation, nested.host),
        (inherited[0].activation, Some(NodeId(8)))
    );
    assert_eq!(
        refused(call_in(&mut table, &a, 5, "x")),
        TurnRefusal::StackDepth
    );
    assert!(table.may_write(&a, nested.activation));

    assert!(table.finish(T, nested.turn, TurnEnd::Done).is_empty());
    assert!(table.finish(T, inherited[1].turn, TurnEnd::Done).is_empty());
    let (next, start) = one_start(table.finish(T, inherited[0].turn, TurnEnd::Done));
    assert_eq!(
        (next, start.opens, start.activation),
        (3, false, nested.activation)
    );
}

#[test]
fn an_inherited_activation_that_was_to_end_ends_after_its_turn() {
    let mut former = table();
    let a = cat("a");
    let activation = started(call(&mut former, &a, 1)).activation;
    former.close_writes(&a, activation);
    former.deactivate(T, &a, EndReason::WriteUnknown);

    let (mut table, inherited) = handed_over(&mut former);
    assert!(!table.may_write(&a, inherited[0].activation));
    one_deactivation(table.finish(T, inherited[0].turn, TurnEnd::Done));
}

#[test]
fn an_entry_is_either_dispatched_before_the_end_of_the_epoch_or_never() {
    let mut table = table();
    let early = started(call(&mut table, &cat("a"), 1));
    let late = started(call(&mut table, &cat("b"), 2));
    assert_eq!(
        table.dispatch(early.turn),
        Some(table.token(early.activation))
    );

    let dispatched: Vec<_> = table
        .end_all()
        .running
        .iter()
        .map(|entry| entry.is_dispatched)
        .collect();
    assert_eq!(dispatched, [true, false]);
    assert_eq!(table.dispatch(late.turn), None);
}

#[test]
fn a_quiesced_table_lets_turns_end_and_keeps_other_calls_waiting_in_order() {
    let mut table = table();
    let (a, b) = (cat("a"), cat("b"));
    let outer = started(call_in(&mut table, &a, 1, "x"));
    queued(call_in(&mut table, &a, 2, "y"));
    assert_eq!(
        table.quiesce(),
        DrainProgress::Running {
            turns: 1,
            writes: 0
        }
    );
    queued(call(&mut table, &b, 3));
    let inner = started(call_in(&mut table, &a, 4, "x"));
    queued(call_in(&mut table, &a, 5, "z"));
    assert!(table.finish(T, inner.turn, TurnEnd::Done).is_empty());
    assert_eq!(
        table.finish(T, outer.turn, TurnEnd::Done).as_slice(),
        [MailboxEffect::Drained]
    );
    assert_eq!(table.quiesce(), DrainProgress::Drained);
    let parked: Vec<u64> = table
        .take_parked(T)
        .into_iter()
        .map(|waiting| waiting.call.0)
        .collect();
    assert_eq!(parked, [2, 3, 5]);
    assert_eq!(table.counts().waiting, 0);
    assert_eq!(
        table.slots.len(),
        1,
        "the activation stays, for the hand-over"
    );
}

#[test]
fn a_resumed_table_starts_the_waiting_calls() {
    let mut table = table();
    assert_eq!(table.quiesce(), DrainProgress::Drained);
    queued(call(&mut table, &cat("a"), 1));
    queued(call(&mut table, &cat("a"), 2));
    queued(call(&mut table, &cat("b"), 3));
    let begun = starts(table.resume(T));
    assert_eq!(
        begun.iter().map(|(call, _)| *call).collect::<Vec<_>>(),
        [1, 3]
    );
    started(call(&mut table, &cat("c"), 4));
}

#[test]
fn a_drain_waits_for_writes_under_way() {
    let mut table = table();
    let a = cat("a");
    table.begin_write(&a).unwrap();
    assert_eq!(
        table.quiesce(),
        DrainProgress::Running {
            turns: 0,
            writes: 1
        }
    );
    assert_eq!(
        table
            .resolve_write(T, &a, WriteOutcome::Definite)
            .as_slice(),
        [MailboxEffect::Drained]
    );
}

#[test]
fn when_the_epoch_is_over_waiting_calls_are_returned_and_running_turns_no_longer_count() {
    let mut table = table();
    let a = cat("a");
    let first = started(call(&mut table, &a, 1));
    queued(call(&mut table, &a, 2));
    queued(call(&mut table, &a, 3));
    let end = table.end_all();
    assert_eq!(
        end.waiting
            .iter()
            .map(|waiting| waiting.call.0)
            .collect::<Vec<_>>(),
        [2, 3]
    );
    assert_eq!(
        end.running
            .iter()
            .map(|running| running.call)
            .collect::<Vec<_>>(),
        [Some(CallId(1))]
    );
    assert!(table.finish(T, first.turn, TurnEnd::Done).is_empty());
    assert_eq!(
        refused(table.reopen(T, first.turn).0),
        TurnRefusal::EpochOver
    );
    assert_eq!(refused(call(&mut table, &a, 4)), TurnRefusal::EpochOver);
    assert_eq!(table.begin_write(&a), Err(TurnRefusal::EpochOver));
    assert_eq!(table.resume(T), []);
    assert_eq!(refused(call(&mut table, &a, 5)), TurnRefusal::EpochOver);
}

#[test]
fn an_actor_that_still_runs_under_an_older_epoch_is_held_and_its_nested_calls_are_refused() {
    let mut table = table();
    let a = cat("a");
    table.block(&a, Some("old".into()));
    assert_eq!(
        refused(call_in(&mut table, &a, 1, "old")),
        TurnRefusal::Superseded
    );
    queued(call_in(&mut table, &a, 2, "x"));
    assert_eq!(one_start(table.unblock(T, &a)).0, 2);
    assert!(table.unblock(T, &a).is_empty());
    table.block(&cat("b"), None);
    table.unblock(T, &cat("b"));
    assert_eq!(
        table.slots.len(),
        1,
        "a released hold without a call leaves no slot"
    );
}

#[test]
fn an_adopted_activation_lives_on_at_its_host_under_a_number_of_this_epoch() {
    let mut table = table();
    let a = cat("a");
    let number = table.adopt(&a, NodeId(8), PLAIN, Instant(5_000)).unwrap();
    assert_eq!(
        table.adopt(&a, NodeId(8), PLAIN, Instant(5_000)),
        Err(TurnRefusal::TurnRunning)
    );
    assert_eq!(table.next_idle_deadline(), Some(Instant(5_000)));
    let start = started(call(&mut table, &a, 1));
    assert_eq!(
        (start.opens, start.activation, start.host),
        (false, number, Some(NodeId(8)))
    );
    let active: Vec<ActivationSummary> = table.activations().collect();
    assert_eq!(
        (active.len(), active[0].state),
        (1, ActiveState::InTurn(TurnKind::Call))
    );
}

#[test]
fn only_activations_at_rest_can_be_moved_at_once_and_the_table_is_searched_part_by_part() {
    let mut table = table();
    let (here, there) = (NodeId(1), NodeId(2));
    for number in 0..10 {
        let start = started(call(&mut table, &cat(&format!("cat-{number}")), number));
        table.assign_host(start.turn, if number % 2 == 0 { here } else { there });
        if number != 4 {
            table.finish(T, start.turn, TurnEnd::Done);
        }
    }
    let (mut found, mut next) = (Vec::new(), Some(0));
    while let Some(from) = next {
        let (part, rest) = table.find_at_rest(from, 3);
        assert!(part.len() <= 3);
        found.extend(part);
        next = rest;
    }
    assert_eq!(found.len(), 9, "all but the one in a turn: {found:?}");
    assert!(
        found.contains(&(cat("cat-3"), there))
            && !found.iter().any(|(actor, _)| *actor == cat("cat-4"))
    );
    assert_eq!(
        table.deactivate_at_rest(T, &cat("cat-4"), EndReason::Moved),
        None
    );
    assert_eq!(
        table.deactivate_at_rest(T, &cat("nobody"), EndReason::Moved),
        None
    );
    let moved = table
        .deactivate_at_rest(T, &cat("cat-3"), EndReason::Moved)
        .expect("it is at rest");
    assert_eq!((moved.host, moved.reason), (Some(there), EndReason::Moved));
    // A call that comes meanwhile opens the next activation, on whichever host is chosen for it.
    queued(call(&mut table, &cat("cat-3"), 20));
    let (number, start) = one_start(table.finish(T, moved.turn, TurnEnd::Done));
    assert_eq!((number, start.opens, start.host), (20, true, None));
}

#[test]
fn a_quiesced_table_starts_a_chosen_call_ahead_of_the_others_but_never_beside_a_turn() {
    let mut table = table();
    let felix = cat("felix");
    let first = started(call(&mut table, &felix, 1));
    table.quiesce();
    queued(call(&mut table, &felix, 2));
    queued(call(&mut table, &felix, 3));
    assert!(table.start_waiting(T, &felix, CallId(3)).is_empty());

    table.finish(T, first.turn, TurnEnd::Done);
    let effects = table.start_waiting(T, &felix, CallId(3));
    let [
        MailboxEffect::Start {
            call: CallId(3),
            start,
        },
    ] = effects.as_slice()
    else {
        panic!("{effects:?}")
    };

    let effects = table.finish(T, start.turn, TurnEnd::Done);
    assert!(
        matches!(effects.as_slice(), [MailboxEffect::Drained]),
        "{effects:?}"
    );
    assert_eq!(table.counts().waiting, 1);
}
