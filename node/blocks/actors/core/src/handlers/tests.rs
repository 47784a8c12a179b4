//! Which writes are refused, and when a quarantine ends.

use super::OrphanWrite::{BetweenTurns, CutOff, Quarantined};
use super::WriteOrigin::{OtherTrace, Turn, Unknown};
use super::*;

const NOW: AppMoment = AppMoment {
    time: Instant(0),
    process: 0,
};
const TIMEOUT: AppMoment = AppMoment {
    time: Instant(30),
    process: 0,
};
const NONE: TurnContext = TurnContext {
    turn: None,
    chain: None,
};

fn cat(id: &str) -> ActorKey {
    ActorKey::new("default", "Cat", id)
}

fn traced(trace: u128, mark: u32) -> TurnContext {
    TurnContext::new(Some(TurnMark { trace, mark }), None)
}

fn handler(actor: ActorDigest, context: TurnContext, state: HandlerState) -> AppHandler {
    AppHandler {
        actor,
        context,
        is_gated: true,
        is_repeated: false,
        state,
    }
}

fn begin(table: &mut HandlerTable, id: &str, context: TurnContext) -> usize {
    table.begin(
        &cat(id),
        handler(ActorDigest::new(&cat(id)), context, HandlerState::Running),
    )
}

/// A table in which felix has had the turn 1 of the trace 7.
fn after_turn(state: HandlerState) -> HandlerTable {
    let mut table = HandlerTable::default();
    let slot = begin(
        &mut table,
        "felix",
        TurnContext::new(traced(7, 1).turn, Some(b"chain")),
    );
    table.set_state(slot, state);
    table
}

/// The responses to a write of state and to one of a reminder.
fn origins(
    table: &HandlerTable,
    id: &str,
    context: TurnContext,
) -> [Result<WriteOrigin, OrphanWrite>; 2] {
    [WriteTarget::State, WriteTarget::Reminder]
        .map(|target| table.origin(&cat(id), context, target, || NOW))
}

#[test]
fn a_write_is_refused_only_if_its_context_names_a_cut_off_turn_of_its_actor() {
    let mut table = after_turn(HandlerState::CutOff);
    begin(&mut table, "felix", traced(8, 2));
    for (id, context, expected) in [
        ("felix", traced(7, 1), [Err(CutOff), Err(CutOff)]),
        ("felix", traced(7, 99), [Err(CutOff), Ok(OtherTrace)]),
        (
            "felix",
            TurnContext::new(None, Some(b"chain")),
            [Err(CutOff), Ok(Unknown)],
        ),
        ("felix", traced(8, 2), [Ok(Turn), Ok(Turn)]),
        ("felix", traced(8, 99), [Ok(Unknown), Ok(Unknown)]),
        ("felix", traced(9, 1), [Ok(OtherTrace), Ok(OtherTrace)]),
        ("felix", NONE, [Ok(Unknown), Ok(Unknown)]),
        ("tom", traced(7, 1), [Ok(OtherTrace), Ok(OtherTrace)]),
    ] {
        assert_eq!(origins(&table, id, context), expected, "{id}, {context:?}");
    }
}

#[test]
fn after_a_retry_in_the_same_trace_only_the_mark_names_the_old_turn() {
    let mut table = after_turn(HandlerState::CutOff);
    table.take_changed();
    let retry = begin(&mut table, "felix", traced(7, 2));
    assert_eq!(table.take_changed(), [0]);
    assert_eq!(origins(&table, "felix", traced(7, 99)), [Ok(Unknown); 2]);
    assert_eq!(origins(&table, "felix", traced(7, 1)), [Err(CutOff); 2]);
    table.forget(retry);
    assert_eq!(origins(&table, "felix", traced(7, 2)), [Ok(OtherTrace); 2]);
}

#[test]
fn a_quarantined_actor_takes_only_reminders_of_other_traces() {
    let table = after_turn(HandlerState::Orphan(TIMEOUT));
    assert_eq!(origins(&table, "felix", NONE), [Err(Quarantined); 2]);
    assert_eq!(
        origins(&table, "felix", traced(7, 99)),
        [Err(CutOff), Err(Quarantined)]
    );
    assert_eq!(
        origins(&table, "felix", traced(9, 1)),
        [Err(Quarantined), Ok(OtherTrace)]
    );
    assert_eq!(origins(&table, "tom", NONE), [Ok(Unknown); 2]);
}

#[test]
fn a_quarantine_ends_with_its_time_or_its_process_and_the_context_stays_refused() {
    for later in [TIMEOUT, AppMoment { process: 1, ..NOW }] {
        let mut table = after_turn(HandlerState::Orphan(TIMEOUT));
        assert_eq!(table.expire(NOW, Instant::MAX).len(), 1);
        assert!(table.is_quarantined(&cat("felix"), || NOW));
        assert!(!table.is_quarantined(&cat("felix"), || later));
        assert_eq!(table.expire(later, Instant::MAX).len(), 0);
        assert_eq!(origins(&table, "felix", traced(7, 1)), [Err(CutOff); 2]);
    }
}

#[test]
fn after_its_quarantine_an_orphan_is_a_suspect_until_its_process_ends() {
    let mut table = after_turn(HandlerState::Orphan(TIMEOUT));
    let felix = cat("felix");
    assert!(table.may_run_orphan(&felix, || TIMEOUT));
    table.expire(TIMEOUT, Instant::MAX);
    // A crash must not shorten the suspicion.
    let crashed = begin(&mut table, "felix", NONE);
    table.set_state(crashed, HandlerState::Suspect(TIMEOUT));

    let next_year = AppMoment {
        time: Instant(1 << 60),
        process: 0,
    };
    table.expire(next_year, Instant::MAX);
    let write = |table: &HandlerTable, now| table.origin(&felix, NONE, WriteTarget::State, || now);
    assert_eq!(write(&table, next_year), Err(BetweenTurns));
    assert!(!table.may_run_orphan(&cat("tom"), || next_year));

    let restarted = AppMoment { process: 1, ..NOW };
    assert_eq!(write(&table, restarted), Ok(Unknown));
    table.expire(restarted, Instant::MAX);
    assert!(table.orphans.is_empty());
}

#[test]
fn an_actor_with_a_suspect_gets_turns_and_writes_its_state_only_in_them() {
    let mut table = after_turn(HandlerState::Suspect(TIMEOUT));
    assert!(
        table.expire(NOW, Instant::MAX).is_empty() && !table.is_quarantined(&cat("felix"), || NOW)
    );
    assert_eq!(
        origins(&table, "felix", NONE),
        [Err(BetweenTurns), Ok(Unknown)]
    );
    assert_eq!(origins(&table, "tom", NONE), [Ok(Unknown); 2]);
    begin(&mut table, "felix", traced(8, 2));
    assert_eq!(origins(&table, "felix", NONE), [Ok(Unknown); 2]);
    assert_eq!(origins(&table, "felix", traced(7, 1)), [Err(CutOff); 2]);
    let is_in_doubt = |context, now| table.is_in_doubt(&cat("felix"), context, || now);
    assert_eq!(
        [NONE, traced(8, 99)].map(|context| is_in_doubt(context, NOW)),
        [true, false]
    );
    assert_eq!(
        [TIMEOUT, AppMoment { process: 1, ..NOW }].map(|later| is_in_doubt(NONE, later)),
        [false; 2]
    );
}

#[test]
fn failures_fill_no_table_and_push_out_no_turn_that_was_cut_off() {
    let mut table = after_turn(HandlerState::CutOff);
    for mark in 0..200 {
        let slot = begin(&mut table, "felix", traced(9, mark));
        table.set_state(slot, HandlerState::Suspect(TIMEOUT));
    }
    assert_eq!(
        [table.orphans.len(), table.handlers.len()],
        [1, 2 + MAX_CUT_OFF_PER_ACTOR]
    );
    assert_eq!(origins(&table, "felix", traced(7, 1)), [Err(CutOff); 2]);
}

#[test]
fn an_unknown_orphan_quarantines_all_actors() {
    let mut table = HandlerTable::default();
    table.inherit(handler(
        ActorDigest::ALL,
        NONE,
        HandlerState::Orphan(TIMEOUT),
    ));
    assert_eq!(origins(&table, "tom", traced(9, 1)), [Err(Quarantined); 2]);
    assert!(!table.is_quarantined(&cat("tom"), || TIMEOUT));
}

#[test]
fn a_mark_names_a_gated_turn_only_while_that_runs() {
    let mut table = after_turn(HandlerState::CutOff);
    let slot = begin(&mut table, "tom", traced(7, 2));
    let turn_of = |table: &HandlerTable, trace, mark| table.gated_turn(TurnMark { trace, mark });
    assert_eq!(turn_of(&table, 7, 1), Err(CutOff));
    assert_eq!(turn_of(&table, 7, 2), Ok(Some(cat("tom"))));
    assert_eq!(
        turn_of(&table, 7, 3),
        Ok(None),
        "the turn of an actor that it has called"
    );
    assert_eq!(turn_of(&table, 8, 2), Ok(None));
    table.forget(slot);
    assert_eq!(turn_of(&table, 7, 2), Ok(None));
}

#[test]
fn a_turn_without_a_gate_may_publish_until_it_is_cut_off() {
    let mut table = HandlerTable::default();
    let mut begin = |id, mark| {
        let running = handler(
            ActorDigest::new(&cat(id)),
            traced(7, mark),
            HandlerState::Running,
        );
        table.begin(
            &cat(id),
            AppHandler {
                is_gated: false,
                ..running
            },
        )
    };
    let [_cut, failed, orphan, _running] = [
        begin("felix", 1),
        begin("tom", 2),
        begin("kit", 3),
        begin("max", 4),
    ];

    table.cut_off(&cat("felix"));
    table.set_state(failed, HandlerState::Failed);
    table.set_state(orphan, HandlerState::Orphan(TIMEOUT));

    let verdicts = [1, 2, 3, 4].map(|mark| table.gated_turn(TurnMark { trace: 7, mark }));
    assert_eq!(verdicts, [Err(CutOff), Ok(None), Err(CutOff), Ok(None)]);
}

#[test]
fn the_oldest_cut_off_turns_are_forgotten_but_no_orphan() {
    let mut table = after_turn(HandlerState::Orphan(TIMEOUT));
    let mut cut_off = |id: &str, mark: usize| {
        let slot = begin(&mut table, id, traced(9, mark as u32));
        table.set_state(slot, HandlerState::CutOff);
        assert_eq!(
            origins(&table, id, traced(9, mark as u32)),
            [Err(CutOff); 2]
        );
        [
            table.handlers.len(),
            table.by_actor.len(),
            table.by_mark.len(),
        ]
    };
    assert_eq!(
        (0..200).map(|mark| cut_off("tom", mark)).max(),
        Some([1 + MAX_CUT_OFF_PER_ACTOR; 3])
    );
    assert_eq!(
        (200..20_000)
            .map(|mark| cut_off(&mark.to_string(), mark))
            .max(),
        Some([1 + MAX_CUT_OFF; 3])
    );
    assert!(table.is_quarantined(&cat("felix"), || NOW));
}
