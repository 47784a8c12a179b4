//! Which activations end when other actors need capacity.

use callboard_types::{ActorKey, ClusterId, Epoch, NodeId, PartitionId};

use super::*;

const HERE: NodeId = NodeId(1);
const ELSEWHERE: NodeId = NodeId(2);

fn cat(number: u64) -> ActorKey {
    ActorKey::new("default", "cat", number.to_string())
}

#[test]
fn the_longest_idle_activation_of_a_host_is_evicted_for_another() {
    let base = EpochToken {
        cluster: ClusterId(1),
        recovery_generation: 0,
        partition: PartitionId(0),
        epoch: Epoch(1),
    };
    let mut table = Mailboxes::new(
        base,
        MailboxLimits {
            activations: 4,
            ..MailboxLimits::default()
        },
    );
    let mut turns = Vec::new();
    // The later ones have rested longer.
    for (number, host) in [(0, HERE), (1, ELSEWHERE), (2, HERE), (3, HERE)] {
        let (config, kind) = (MailboxTypeConfig::default(), RequestKind::Call);
        let request = TurnRequest {
            actor: &cat(number),
            call: CallId(number),
            kind,
            chain: None,
            config,
        };
        let admission = table.admit(Instant(100 - number), request, || {
            unreachable!("no reentrancy")
        });
        let TurnAdmission::Start(start) = admission else {
            panic!("not started: {admission:?}")
        };
        table.assign_host(start.turn, host);
        turns.push(start.turn);
    }
    assert!(table.is_crowded());
    for turn in turns.drain(1..) {
        table.finish(Instant(200), turn, TurnEnd::Done);
    }
    let mut next = || {
        table
            .evict_one(Instant(200), HERE)
            .map(|begun| (begun.actor, begun.reason))
    };
    assert_eq!(next(), Some((cat(3), EndReason::Crowded)));
    assert_eq!(next(), Some((cat(2), EndReason::Crowded)));
    assert_eq!(
        next(),
        None,
        "the others have a running turn, or live elsewhere"
    );
}

#[test]
fn a_pinned_activation_is_not_offered_for_rebalancing() {
    let base = EpochToken {
        cluster: ClusterId(1),
        recovery_generation: 0,
        partition: PartitionId(0),
        epoch: Epoch(1),
    };
    let mut table = Mailboxes::new(base, MailboxLimits::default());
    for number in 0..2 {
        let request = TurnRequest {
            actor: &cat(number),
            call: CallId(number),
            kind: RequestKind::Call,
            chain: None,
            config: MailboxTypeConfig::default(),
        };
        let admission = table.admit(Instant(0), request, || unreachable!("no reentrancy"));
        let TurnAdmission::Start(start) = admission else {
            panic!("not started: {admission:?}")
        };

        table.assign_host(start.turn, HERE);
        if number == 0 {
            table.pin_to_host(start.turn);
        }
        table.finish(Instant(1), start.turn, TurnEnd::Done);
    }
    assert_eq!(table.find_at_rest(0, 10), (vec![(cat(1), HERE)], None));
}

#[test]
fn idle_actors_of_a_type_without_permits_do_not_hold_up_other_types() {
    let base = EpochToken {
        cluster: ClusterId(1),
        recovery_generation: 0,
        partition: PartitionId(0),
        epoch: Epoch(1),
    };
    let (mut table, config) = (
        Mailboxes::new(base, MailboxLimits::default()),
        MailboxTypeConfig::default(),
    );
    let (dog, now) = (ActorKey::new("default", "dog", "0"), Instant(100));
    for (idle_at, actor) in [(1, cat(0)), (2, cat(1)), (3, dog.clone())] {
        table
            .adopt(&actor, HERE, config, Instant(idle_at))
            .expect("the table has room");
    }
    let late = now.saturating_add(config.idle_timeout);
    let begun = table.expire_permitted(late, 1, |actor_type| (actor_type == "dog").then_some(()));
    assert_eq!(
        begun
            .into_iter()
            .map(|(turn, ())| turn.actor)
            .collect::<Vec<_>>(),
        [dog]
    );
    assert!(table.has_passed_over());
    let request = TurnRequest {
        actor: &cat(0),
        call: CallId(1),
        kind: RequestKind::Call,
        chain: None,
        config,
    };
    let admission = table.admit(late, request, || unreachable!("no reentrancy"));
    assert!(
        matches!(admission, TurnAdmission::Start(_)),
        "an actor that was passed over takes calls"
    );
    assert_eq!(
        table
            .expire(late, 10)
            .into_iter()
            .map(|turn| turn.actor)
            .collect::<Vec<_>>(),
        [cat(1)]
    );
    assert!(!table.has_passed_over());
}
