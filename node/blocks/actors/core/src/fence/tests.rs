//! One test per rule of the activation fence.

use callboard_types::{Activation, ClusterId, NodeId, ReentrancyId};
use callboard_util::Instant;

use super::*;

const P: PartitionId = PartitionId(0);

fn token(epoch: u64, activation: u64) -> FencingToken {
    FencingToken {
        cluster: ClusterId(1),
        recovery_generation: 0,
        partition: P,
        epoch: Epoch(epoch),
        activation: Activation(activation),
    }
}

fn dispatch(token: FencingToken, opens: bool) -> DispatchHeader<'static> {
    DispatchHeader {
        token,
        opens,
        session: None,
        chain: None,
        idle_deadline: Instant(7),
    }
}

fn opening(epoch: u64, activation: u64) -> DispatchHeader<'static> {
    dispatch(token(epoch, activation), true)
}

fn staying(epoch: u64, activation: u64) -> DispatchHeader<'static> {
    dispatch(token(epoch, activation), false)
}

fn at_rest(from: FencingToken, to: FencingToken) -> TokenRenewal {
    TokenRenewal {
        from,
        to,
        is_in_turn: false,
    }
}

fn cat() -> ActorKey {
    ActorKey::new("default", "cat", "a")
}

fn fence() -> ActivationFence {
    ActivationFence::new(FenceLimits::default())
}

#[track_caller]
fn go(verdict: DispatchVerdict) -> TurnPass {
    match verdict {
        DispatchVerdict::Go { pass, .. } => pass,
        DispatchVerdict::NotActive
        | DispatchVerdict::Fenced
        | DispatchVerdict::Seal(_)
        | DispatchVerdict::Sealed
        | DispatchVerdict::Full => {
            panic!("not dispatched: {verdict:?}")
        }
    }
}

#[track_caller]
fn seal(verdict: DispatchVerdict) -> InstanceRemoval {
    match verdict {
        DispatchVerdict::Seal(removal) => removal,
        DispatchVerdict::NotActive
        | DispatchVerdict::Fenced
        | DispatchVerdict::Go { .. }
        | DispatchVerdict::Sealed
        | DispatchVerdict::Full => {
            panic!("not sealed: {verdict:?}")
        }
    }
}

/// A fence whose app has one instance, opened under (1, 1), with no turn in flight.
fn with_instance() -> ActivationFence {
    let mut fence = fence();
    let pass = go(fence.open(&cat(), opening(1, 1)));
    assert_eq!(fence.end_turn(&cat(), pass), RemovalProgress::Quiet);
    fence
}

#[test]
fn an_opening_dispatch_records_the_actor_and_the_next_ones_do_not() {
    let mut fence = fence();
    assert!(matches!(
        fence.open(&cat(), opening(1, 1)),
        DispatchVerdict::Go { record: true, .. }
    ));
    assert!(matches!(
        fence.open(&cat(), opening(1, 1)),
        DispatchVerdict::Go { record: false, .. }
    ));
    assert!(matches!(
        fence.open(&cat(), staying(1, 1)),
        DispatchVerdict::Go { record: false, .. }
    ));
}

#[test]
fn the_owner_of_a_half_fences_and_reports_the_tokens_from_before_the_split() {
    let parent = AncestorEpoch {
        partition: P,
        recovery_generation: 0,
        epoch: Epoch(1),
    };
    for change in [OwnershipChange::Planned, OwnershipChange::Unplanned] {
        let (mut fence, dog) = (fence(), ActorKey::new("default", "dog", "a"));
        go(fence.open(&cat(), opening(1, 1)));
        let report = fence.succeed_ancestors(&[parent], change);
        assert_eq!(
            (report.running.len(), report.activations.len()),
            (1, usize::from(change == OwnershipChange::Planned))
        );
        assert_eq!(fence.open(&dog, opening(1, 2)), DispatchVerdict::Fenced);
        // The later epochs of the parent are those of the other half.
        go(fence.open(&dog, opening(2, 1)));
        assert_eq!(fence.succeed_ancestors(&[parent], change).running.len(), 1);
    }
}

#[test]
fn instances_of_a_withdrawn_type_end_before_they_are_opened_again() {
    let mut fence = with_instance();
    assert_eq!((fence.withdraw("dog"), fence.withdraw("cat")), (0, 1));
    assert_eq!(fence.token_for_write(&cat()), WriteToken::Sealed);
    let removal = seal(fence.open(&cat(), staying(1, 1)));
    fence.finish_removal(&cat(), removal.id, DeleteResponse::Received);
    assert_eq!(
        fence.open(&cat(), staying(1, 1)),
        DispatchVerdict::NotActive,
        "its owner opens another one"
    );
}

#[test]
fn a_dispatch_that_does_not_open_needs_an_instance() {
    let mut fence = fence();
    assert_eq!(
        fence.open(&cat(), staying(1, 1)),
        DispatchVerdict::NotActive
    );
    assert!(fence.is_empty());
}

#[test]
fn a_higher_token_waits_for_the_turns_and_the_delete_of_the_lower_one() {
    for higher in [opening(1, 2), opening(2, 1)] {
        let mut fence = fence();
        let old = go(fence.open(&cat(), opening(1, 1)));
        let removal = seal(fence.open(&cat(), higher));
        assert_eq!(
            (removal.previous, removal.in_flight),
            (Some(token(1, 1)), 1)
        );
        assert_eq!(
            fence.open(&cat(), higher),
            DispatchVerdict::Sealed,
            "one removal is enough"
        );
        assert_eq!(fence.token_for_write(&cat()), WriteToken::Sealed);
        assert_eq!(fence.current_token(&cat()), None);
        assert!(!fence.may_send(&cat(), old));
        assert_eq!(fence.end_turn(&cat(), old), RemovalProgress::Quiet);
        assert!(fence.is_removing(&cat(), removal.id));
        fence.finish_removal(&cat(), removal.id, DeleteResponse::Received);
        go(fence.open(&cat(), higher));
        assert_eq!(fence.current_token(&cat()), Some(higher.token));
    }
}

#[test]
fn a_lower_token_is_fenced_while_a_higher_one_is_live_waits_or_is_expected() {
    let mut fence = with_instance();
    let removal = seal(fence.open(&cat(), opening(1, 3)));
    assert_eq!(fence.open(&cat(), staying(1, 1)), DispatchVerdict::Fenced);
    assert_eq!(fence.open(&cat(), opening(1, 2)), DispatchVerdict::Fenced);
    fence.finish_removal(&cat(), removal.id, DeleteResponse::Received);
    assert_eq!(
        fence.open(&cat(), opening(1, 2)),
        DispatchVerdict::Fenced,
        "the place is kept for the token that waited"
    );
    go(fence.open(&cat(), opening(1, 3)));
    assert_eq!(fence.open(&cat(), opening(1, 2)), DispatchVerdict::Fenced);
    assert_eq!(fence.close(&cat(), token(1, 2)), CloseVerdict::Fenced);
}

#[test]
fn an_unanswered_delete_leaves_the_instance_sealed_and_the_next_dispatch_tries_again() {
    let mut fence = with_instance();
    let first = seal(fence.open(&cat(), opening(1, 2)));
    fence.finish_removal(&cat(), first.id, DeleteResponse::Missing);
    assert_eq!(fence.token_for_write(&cat()), WriteToken::Sealed);
    assert_eq!(fence.pending_removals(10, |_| true), [cat()]);
    let second = seal(fence.open(&cat(), opening(1, 2)));
    assert_eq!(fence.pending_removals(10, |_| true), []);
    fence.finish_removal(&cat(), first.id, DeleteResponse::Received);
    assert!(
        fence.is_removing(&cat(), second.id),
        "a removal that reports late changes nothing"
    );
    fence.finish_removal(&cat(), second.id, DeleteResponse::Received);
    go(fence.open(&cat(), opening(1, 2)));
}

#[test]
fn a_dispatch_that_does_not_open_is_not_active_after_the_removal_that_it_asked_for() {
    let mut fence = with_instance();
    let removal = seal(fence.open(&cat(), staying(1, 2)));
    fence.finish_removal(&cat(), removal.id, DeleteResponse::Received);
    assert_eq!(
        fence.open(&cat(), staying(1, 2)),
        DispatchVerdict::NotActive
    );
    assert_eq!(fence.token_for_write(&cat()), WriteToken::Missing);
}

#[test]
fn the_owner_closes_its_activation_and_the_delete_handler_may_still_write() {
    let mut fence = with_instance();
    let CloseVerdict::Delete(removal) = fence.close(&cat(), token(1, 1)) else {
        panic!("it lives")
    };
    assert_eq!(removal.in_flight, 0);
    assert!(
        matches!(fence.token_for_write(&cat()), WriteToken::Token(written, _) if written == token(1, 1))
    );
    assert_eq!(fence.close(&cat(), token(1, 1)), CloseVerdict::Sealed);
    assert_eq!(fence.open(&cat(), staying(1, 1)), DispatchVerdict::Sealed);
    fence.finish_removal(&cat(), removal.id, DeleteResponse::Received);
    assert_eq!(fence.token_for_write(&cat()), WriteToken::Missing);
    assert_eq!(fence.close(&cat(), token(1, 1)), CloseVerdict::NotActive);
    assert!(fence.is_empty());
}

#[test]
fn a_higher_token_during_a_close_stops_its_writes_and_uses_its_delete() {
    for higher in [opening(1, 2), opening(2, 1)] {
        let mut fence = with_instance();
        let CloseVerdict::Delete(removal) = fence.close(&cat(), token(1, 1)) else {
            panic!("it lives")
        };
        assert_eq!(fence.open(&cat(), higher), DispatchVerdict::Sealed);
        assert_eq!(fence.token_for_write(&cat()), WriteToken::Sealed);
        fence.finish_removal(&cat(), removal.id, DeleteResponse::Received);
        go(fence.open(&cat(), higher));
    }
}

#[test]
fn closing_an_activation_that_was_never_opened_here_leaves_an_older_instance_alone() {
    let mut fence = with_instance();
    assert_eq!(fence.close(&cat(), token(1, 2)), CloseVerdict::NotActive);
    assert_eq!(fence.current_token(&cat()), Some(token(1, 1)));
}

#[test]
fn listed_actors_are_deleted_before_their_next_activation() {
    let mut fence = fence();
    fence.add_leftover(cat());
    assert_eq!(fence.token_for_write(&cat()), WriteToken::Sealed);
    let removal = seal(fence.open(&cat(), opening(1, 1)));
    assert_eq!((removal.previous, removal.in_flight), (None, 0));
    fence.finish_removal(&cat(), removal.id, DeleteResponse::Received);
    go(fence.open(&cat(), opening(1, 1)));
}

#[test]
fn proof_that_the_app_is_gone_forgets_all_without_delete() {
    let mut fence = with_instance();
    fence.add_leftover(ActorKey::new("default", "cat", "b"));
    let flight = go(fence.open(&cat(), staying(1, 1)));
    assert_eq!(fence.on_app_gone(), 2);
    assert!(!fence.may_send(&cat(), flight));
    assert_eq!(fence.end_turn(&cat(), flight), RemovalProgress::Gone);
    assert_eq!(
        fence.open(&cat(), staying(1, 1)),
        DispatchVerdict::NotActive
    );
    assert!(matches!(
        fence.open(&cat(), opening(1, 2)),
        DispatchVerdict::Go { record: true, .. }
    ));
    assert_eq!(
        fence.end_turn(&cat(), flight),
        RemovalProgress::Gone,
        "a turn of the old process is not one of the new"
    );
}

#[test]
fn an_app_that_closes_finishes_its_turns_and_keeps_nothing_else() {
    let (mut fence, idle) = (with_instance(), ActorKey::new("default", "cat", "b"));
    let flight = go(fence.open(&idle, opening(1, 2)));
    assert!(fence.may_send(&idle, flight));
    fence.end_turn(&idle, flight);
    let flight = go(fence.open(&cat(), staying(1, 1)));
    assert!(fence.may_send(&cat(), flight));
    assert_eq!(fence.on_app_closing(), 1);
    assert!(!fence.has_instance(&idle), "it gets no DELETE");
    assert!(
        matches!(fence.token_for_write(&cat()), WriteToken::Token(..)),
        "the running turn saves its state"
    );
    assert!(
        matches!(fence.open(&cat(), staying(1, 1)), DispatchVerdict::Seal(_)),
        "and is the last one"
    );
    fence.end_turn(&cat(), flight);
    assert_eq!(fence.token_for_write(&cat()), WriteToken::Sealed);
}

#[test]
fn an_instance_that_no_turn_has_reached_gets_no_delete() {
    let mut fence = fence();
    let pass = go(fence.open(&cat(), opening(1, 1)));
    assert_eq!(fence.cancel_turn(&cat(), pass), RemovalProgress::Gone);
    assert!(fence.is_empty());
    let pass = go(fence.open(&cat(), opening(1, 1)));
    let removal = seal(fence.open(&cat(), opening(1, 2)));
    assert_eq!(fence.cancel_turn(&cat(), pass), RemovalProgress::Gone);
    assert!(!fence.is_removing(&cat(), removal.id));
    go(fence.open(&cat(), opening(1, 2)));
}

#[test]
fn tokens_below_the_epoch_floor_are_fenced_for_every_actor_of_the_partition() {
    let mut fence = with_instance();
    let other = ActorKey::new("default", "cat", "other");
    fence.seal(P, 0, Epoch(3));
    assert_eq!(fence.open(&other, opening(2, 9)), DispatchVerdict::Fenced);
    assert_eq!(fence.close(&cat(), token(1, 1)), CloseVerdict::Fenced);
    assert_eq!(fence.token_for_write(&cat()), WriteToken::Sealed);
    go(fence.open(&other, opening(3, 1)));
    fence.seal(P, 0, Epoch(2));
    assert_eq!(
        fence.open(&other, opening(2, 9)),
        DispatchVerdict::Fenced,
        "a floor never sinks"
    );
    let elsewhere = FencingToken {
        partition: PartitionId(1),
        ..token(1, 1)
    };
    go(fence.open(
        &ActorKey::new("default", "cat", "p1"),
        dispatch(elsewhere, true),
    ));
}

#[test]
fn a_raised_recovery_generation_fences_all_partitions() {
    let mut fence = fence();
    let recovered = FencingToken {
        recovery_generation: 1,
        ..token(1, 1)
    };
    go(fence.open(&cat(), dispatch(recovered, true)));
    let old = FencingToken {
        partition: PartitionId(1),
        ..token(9, 9)
    };
    assert_eq!(
        fence.open(&ActorKey::new("default", "cat", "b"), dispatch(old, true)),
        DispatchVerdict::Fenced
    );
}

#[test]
fn a_new_owner_learns_the_activations_and_running_turns_of_its_predecessors() {
    let mut fence = with_instance();
    let chain = ReentrancyId::from("x");
    go(fence.open(
        &cat(),
        DispatchHeader {
            chain: Some(&chain),
            ..staying(1, 1)
        },
    ));
    let elsewhere = FencingToken {
        partition: PartitionId(1),
        ..token(1, 1)
    };
    go(fence.open(
        &ActorKey::new("default", "cat", "p1"),
        dispatch(elsewhere, true),
    ));
    let report = fence.seal(P, 0, Epoch(2));
    let activation = SealedActivation {
        actor: cat(),
        token: token(1, 1),
        idle_deadline: Instant(7),
    };
    assert_eq!(report.activations, [activation]);
    assert_eq!(
        report.running,
        [SealedTurn {
            actor: cat(),
            chain: Some(chain)
        }]
    );
}

#[test]
fn after_a_planned_move_an_instance_at_rest_lives_on_under_the_new_token() {
    let mut fence = with_instance();
    fence.seal(P, 0, Epoch(2));
    assert!(fence.renew_token(&cat(), at_rest(token(1, 1), token(2, 5)), None));
    assert_eq!(fence.current_token(&cat()), Some(token(2, 5)));
    let pass = go(fence.open(&cat(), staying(2, 5)));
    assert!(
        !fence.renew_token(&cat(), at_rest(token(2, 5), token(3, 1)), None),
        "not with a turn in flight"
    );
    fence.end_turn(&cat(), pass);
    assert!(
        !fence.renew_token(&cat(), at_rest(token(1, 1), token(3, 1)), None),
        "not from another token"
    );
    assert!(
        !fence.renew_token(&cat(), at_rest(token(2, 5), token(2, 4)), None),
        "not to a lower one"
    );
}

fn in_turn() -> TokenRenewal {
    TokenRenewal {
        from: token(1, 1),
        to: token(2, 5),
        is_in_turn: true,
    }
}

/// A fence whose app runs a turn under (1, 1) when the second epoch begins.
fn in_turn_during(change: OwnershipChange) -> (ActivationFence, TurnPass) {
    let mut fence = fence();
    let pass = go(fence.open(&cat(), opening(1, 1)));
    assert!(fence.may_send(&cat(), pass));
    fence.seal_for_new_owner(P, 0, Epoch(2), change);
    (fence, pass)
}

fn writes_under(fence: &mut ActivationFence) -> Option<FencingToken> {
    match fence.token_for_write(&cat()) {
        WriteToken::Token(token, _) => Some(token),
        WriteToken::Missing | WriteToken::Sealed => None,
    }
}

#[test]
fn a_turn_goes_on_under_the_token_of_the_owner_that_has_inherited_it() {
    let (mut fence, pass) = in_turn_during(OwnershipChange::Planned);
    assert_eq!(writes_under(&mut fence), Some(token(1, 1)));
    assert!(!fence.is_cut_off(&cat()));
    assert_eq!(fence.open(&cat(), staying(1, 1)), DispatchVerdict::Fenced);

    assert!(fence.renew_token(&cat(), in_turn(), None));
    assert_eq!(writes_under(&mut fence), Some(token(2, 5)));
    fence.end_turn(&cat(), pass);
    go(fence.open(&cat(), staying(2, 5)));
}

#[test]
fn an_instance_in_doubt_gets_a_new_token_only_for_its_turn() {
    let (mut fence, pass) = in_turn_during(OwnershipChange::Planned);
    fence.on_app_closing();
    assert!(fence.renew_token(&cat(), in_turn(), None));
    assert_eq!(writes_under(&mut fence), Some(token(2, 5)));

    fence.end_turn(&cat(), pass);
    assert_eq!(writes_under(&mut fence), None);
    seal(fence.open(&cat(), staying(2, 5)));
}

#[test]
fn a_turn_is_over_after_an_unplanned_change_or_a_cut() {
    let (mut fence, _pass) = in_turn_during(OwnershipChange::Unplanned);
    assert_eq!(writes_under(&mut fence), None);
    assert!(fence.is_cut_off(&cat()));

    let (mut fence, _pass) = in_turn_during(OwnershipChange::Planned);
    fence.cut_off(&cat());
    assert!(!fence.renew_token(&cat(), in_turn(), None));
    assert_eq!(writes_under(&mut fence), None);

    let (mut fence, _pass) = in_turn_during(OwnershipChange::Planned);
    fence.seal_for_new_owner(P, 0, Epoch(3), OwnershipChange::Unplanned);
    fence.seal_for_new_owner(P, 0, Epoch(2), OwnershipChange::Planned);
    assert_eq!(
        writes_under(&mut fence),
        None,
        "a late seal changes nothing"
    );
}

#[test]
fn after_an_unplanned_move_older_instances_are_in_doubt() {
    let mut fence = with_instance();
    assert_eq!(fence.supersede(P), 0);
    fence.seal(P, 0, Epoch(2));
    assert_eq!(fence.supersede(P), 1);
    assert_eq!(fence.pending_removals(10, |_| true), [cat()]);
    let removal = fence.begin_removal(&cat()).expect("it is in doubt");
    assert_eq!(fence.begin_removal(&cat()), None);
    fence.finish_removal(&cat(), removal.id, DeleteResponse::Received);
    assert!(fence.is_empty());
}

#[test]
fn a_host_needs_the_leases_of_its_instances_and_all_leases_while_an_outdated_turn_runs() {
    let [own, next] = [1, 2].map(|owner| SessionId {
        owner: NodeId(owner),
        number: 1,
    });
    let needs = |fence: &ActivationFence| [own, next].map(|session| fence.needs_leases(session));
    let mut fence = fence();
    let pass = go(fence.open(
        &cat(),
        DispatchHeader {
            session: Some(own),
            ..opening(1, 1)
        },
    ));
    assert!(fence.may_send(&cat(), pass));
    assert_eq!(needs(&fence), [true, false]);
    fence.seal_for_new_owner(P, 0, Epoch(2), OwnershipChange::Unplanned);
    assert_eq!(needs(&fence), [true, true]);
    fence.end_turn(&cat(), pass);
    assert_eq!(needs(&fence), [true, false]);
    let removal = fence.begin_removal(&cat()).expect("it is in doubt");
    fence.finish_removal(&cat(), removal.id, DeleteResponse::Received);
    assert_eq!(needs(&fence), [false, false]);
}

#[test]
fn a_lapsed_session_seals_its_instances_even_for_the_same_token() {
    let session = SessionId {
        owner: NodeId(1),
        number: 1,
    };
    let mut fence = fence();
    let pass = go(fence.open(
        &cat(),
        DispatchHeader {
            session: Some(session),
            ..opening(1, 1)
        },
    ));
    let local = ActorKey::new("default", "cat", "local");
    go(fence.open(&local, opening(1, 2)));
    assert_eq!(fence.mark_lapsed(session, Some(PartitionId(1))), 0);
    assert_eq!(fence.mark_lapsed(session, None), 1);
    assert_eq!(fence.token_for_write(&cat()), WriteToken::Sealed);
    assert!(!fence.may_send(&cat(), pass));
    assert!(fence.current_token(&local).is_some());
    let removal = seal(fence.open(&cat(), staying(1, 1)));
    fence.end_turn(&cat(), pass);
    fence.finish_removal(&cat(), removal.id, DeleteResponse::Received);
    assert_eq!(
        fence.open(&cat(), staying(1, 1)),
        DispatchVerdict::NotActive
    );
}

#[test]
fn a_turn_in_the_app_continues_while_its_instance_is_in_doubt_and_no_other_begins() {
    let session = SessionId {
        owner: NodeId(1),
        number: 1,
    };
    let (chain, other) = (ReentrancyId::from("outer"), ReentrancyId::from("other"));
    let of = |chain| DispatchHeader {
        session: Some(session),
        chain: Some(chain),
        ..staying(1, 1)
    };
    let in_doubt = || {
        let mut fence = fence();
        let outer = go(fence.open(
            &cat(),
            DispatchHeader {
                opens: true,
                ..of(&chain)
            },
        ));
        assert!(fence.may_send(&cat(), outer));
        fence.mark_lapsed(session, None);
        assert!(matches!(
            fence.token_for_write(&cat()),
            WriteToken::Token(..)
        ));
        (fence, outer)
    };

    let (mut fence, outer) = in_doubt();
    let nested = go(fence.open(&cat(), of(&chain)));
    assert!(fence.may_send(&cat(), nested));
    let removal = seal(fence.open(&cat(), of(&other)));
    let again = go(fence.open(&cat(), of(&chain)));
    assert!(
        fence.may_send(&cat(), again),
        "a removal waits for the whole turn"
    );
    for pass in [again, nested, outer] {
        assert!(matches!(
            fence.token_for_write(&cat()),
            WriteToken::Token(..)
        ));
        fence.end_turn(&cat(), pass);
    }
    assert_eq!(
        fence.token_for_write(&cat()),
        WriteToken::Sealed,
        "without a turn an instance in doubt may not write"
    );
    assert_eq!(fence.open(&cat(), of(&chain)), DispatchVerdict::Sealed);
    assert!(fence.is_removing(&cat(), removal.id));

    for higher in [opening(1, 2), opening(2, 1)] {
        let (mut fence, _outer) = in_doubt();
        seal(fence.open(&cat(), higher));
        assert_eq!(
            fence.token_for_write(&cat()),
            WriteToken::Sealed,
            "a higher token has come"
        );
        assert_eq!(fence.open(&cat(), of(&chain)), DispatchVerdict::Fenced);
    }
    let (mut fence, _outer) = in_doubt();
    fence.seal(P, 0, Epoch(2));
    assert_eq!(
        fence.token_for_write(&cat()),
        WriteToken::Sealed,
        "its epoch is over"
    );
    let (mut fence, _outer) = in_doubt();
    fence.cut_off(&cat());
    assert_eq!(
        fence.token_for_write(&cat()),
        WriteToken::Sealed,
        "its time is over"
    );
}

#[test]
fn write_numbers_rise_even_for_a_token_that_is_opened_twice() {
    let mut fence = with_instance();
    let number = |fence: &mut ActivationFence| match fence.token_for_write(&cat()) {
        WriteToken::Token(_, number) => number,
        refused @ (WriteToken::Missing | WriteToken::Sealed) => panic!("{refused:?}"),
    };
    let (first, second) = (number(&mut fence), number(&mut fence));
    assert!(first < second);
    fence.on_app_gone();
    go(fence.open(&cat(), opening(1, 1)));
    assert!(number(&mut fence) > second);
}

#[test]
fn an_instance_has_another_number_than_earlier_and_later_ones() {
    let mut fence = with_instance();
    let life = fence.instance_number(&cat()).expect("it lives");
    go(fence.open(&cat(), staying(1, 1)));
    assert_eq!(fence.instance_number(&cat()), Some(life));
    fence.on_app_gone();
    assert_eq!(fence.instance_number(&cat()), None);
    let pass = go(fence.open(&cat(), opening(1, 1)));
    let again = fence.instance_number(&cat()).expect("it lives again");
    assert_ne!(again, life);
    fence.end_turn(&cat(), pass);
    assert!(fence.renew_token(&cat(), at_rest(token(1, 1), token(2, 1)), None));
    assert_eq!(
        fence.instance_number(&cat()),
        Some(again),
        "it lives on under another token"
    );
}

#[test]
fn live_instances_are_counted_by_type_and_those_in_doubt_are_not() {
    let mut fence = with_instance();
    go(fence.open(&ActorKey::new("default", "dog", "a"), opening(1, 2)));
    go(fence.open(&ActorKey::new("default", "cat", "b"), opening(1, 3)));
    fence.withdraw("dog");
    assert_eq!(
        fence.live_counts().into_iter().collect::<Vec<_>>(),
        [("cat".into(), 2)]
    );
}

#[test]
fn a_full_fence_refuses_further_actors_and_forgets_none() {
    let mut fence = ActivationFence::new(FenceLimits { activations: 1 });
    go(fence.open(&cat(), opening(1, 1)));
    assert_eq!(
        fence.open(&ActorKey::new("default", "cat", "b"), opening(1, 2)),
        DispatchVerdict::Full
    );
    go(fence.open(&cat(), staying(1, 1)));
}

#[test]
fn a_removal_does_not_wait_for_a_turn_that_was_cut_off_but_the_next_instance_does() {
    let mut fence = fence();
    let (first, second) = (
        go(fence.open(&cat(), opening(1, 1))),
        go(fence.open(&cat(), staying(1, 1))),
    );
    assert!(fence.may_send(&cat(), first) && fence.may_send(&cat(), second));
    let CloseVerdict::Delete(removal) = fence.close(&cat(), token(1, 1)) else {
        panic!("it lives")
    };
    assert_eq!((removal.in_flight, fence.in_flight(&cat())), (2, 2));
    fence.cut_off(&cat());
    assert!(fence.is_quiet() && fence.in_flight(&cat()) == 0);
    assert_eq!(
        fence.token_for_write(&cat()),
        WriteToken::Sealed,
        "the DELETE must not save the state of half a turn"
    );
    assert!(
        !fence.is_removing(&cat(), removal.id),
        "a handler may be about to make the instance"
    );
    assert_eq!(
        fence.close(&cat(), token(1, 1)),
        CloseVerdict::NotActive,
        "its owner has nothing to wait for"
    );
    assert_eq!(fence.open(&cat(), opening(1, 2)), DispatchVerdict::Sealed);
    assert_eq!(fence.token_for_write(&cat()), WriteToken::Sealed);
    assert_eq!(
        (fence.has_instance(&cat()), fence.close(&cat(), token(1, 2))),
        (false, CloseVerdict::NotActive)
    );
    assert_eq!(fence.end_turn(&cat(), first), RemovalProgress::Quiet);
    assert_eq!(fence.open(&cat(), opening(1, 2)), DispatchVerdict::Sealed);
    assert_eq!(fence.end_turn(&cat(), second), RemovalProgress::Gone);
    let removal = seal(fence.open(&cat(), opening(1, 2)));
    assert!(fence.is_removing(&cat(), removal.id));
    fence.finish_removal(&cat(), removal.id, DeleteResponse::Received);
    go(fence.open(&cat(), opening(1, 2)));
}

#[test]
fn a_turn_that_is_cut_off_before_it_was_sent_is_never_sent_and_needs_no_delete() {
    let mut fence = fence();
    let pass = go(fence.open(&cat(), opening(1, 1)));
    let CloseVerdict::Delete(removal) = fence.close(&cat(), token(1, 1)) else {
        panic!("it lives")
    };
    fence.cut_off(&cat());
    assert!(!fence.is_removing(&cat(), removal.id) && !fence.may_send(&cat(), pass));
    go(fence.open(&cat(), opening(1, 2)));
    assert_eq!(fence.cancel_turn(&cat(), pass), RemovalProgress::Gone);
    assert_eq!(fence.in_flight(&cat()), 1);
}

#[test]
fn an_instance_at_rest_may_still_save_its_state_in_its_delete() {
    let mut fence = with_instance();
    assert!(matches!(
        fence.close(&cat(), token(1, 1)),
        CloseVerdict::Delete(_)
    ));
    fence.cut_off(&cat());
    assert!(matches!(
        fence.token_for_write(&cat()),
        WriteToken::Token(..)
    ));
}
