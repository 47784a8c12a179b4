//! When the fence serves a read from the rows of a turn: one test per rule, and a model of owner,
//! links and app.

use bytes::Bytes;
use callboard_types::{Activation, ClusterId, NodeId};
use callboard_util::Instant;
use proptest::prelude::*;

use super::*;
use crate::carried_state::{CarriedState, CarriedValue};

const P: PartitionId = PartitionId(0);
const SESSION: SessionId = SessionId {
    owner: NodeId(1),
    number: 1,
};
const LEASE_END: Instant = Instant(600);

fn token(epoch: u64, activation: u64) -> FencingToken {
    FencingToken {
        cluster: ClusterId(1),
        recovery_generation: 0,
        partition: P,
        epoch: Epoch(epoch),
        activation: Activation(activation),
    }
}

fn cat() -> ActorKey {
    ActorKey::new("default", "cat", "a")
}

fn value(revision: u64) -> CarriedValue {
    CarriedValue {
        value: Bytes::from_static(b"1"),
        expires_at: None,
        revision,
    }
}

fn rows(revision: u64) -> Box<CarriedState> {
    Box::new(CarriedState {
        rows: [("k".to_owned(), value(revision))].into(),
        until: LEASE_END,
    })
}

/// A host whose actor has one key.
struct CarryingHost {
    fence: ActivationFence,
    token: FencingToken,
}

impl CarryingHost {
    fn new() -> Self {
        Self {
            fence: ActivationFence::new(FenceLimits::default()),
            token: token(1, 5),
        }
    }

    /// The actor is active, and at rest.
    fn active() -> Self {
        let mut host = Self::new();
        assert!(host.next_turn_has_rows());
        host
    }

    fn open(&mut self) -> TurnPass {
        let token = self.token;
        let header = DispatchHeader {
            token,
            opens: true,
            session: Some(SESSION),
            chain: None,
            idle_deadline: LEASE_END,
        };
        let DispatchVerdict::Go { pass, .. } = self.fence.open(&cat(), header) else {
            panic!("not dispatched")
        };
        assert!(self.fence.may_send(&cat(), pass));
        pass
    }

    fn begin_turn(&mut self, revision: u64) -> TurnPass {
        let pass = self.open();
        self.fence.carry(&cat(), pass, rows(revision));
        pass
    }

    fn read(&mut self) -> CarriedRead {
        self.fence.read_carried(Instant::ZERO, &cat(), "k")
    }

    fn next_turn_has_rows(&mut self) -> bool {
        let pass = self.begin_turn(1);
        let read = self.read();
        self.fence.end_turn(&cat(), pass);
        read != CarriedRead::AskOwner
    }

    fn begin_write(&mut self) {
        assert!(matches!(
            self.fence.token_for_write(&cat()),
            WriteToken::Token(..)
        ));
    }

    fn end_write(&mut self, response: WriteResponse) {
        self.fence.finish_write(&cat(), self.token, response);
    }
}

#[test]
fn the_rows_answer_reads_only_during_their_turn() {
    let mut host = CarryingHost::new();
    let pass = host.begin_turn(7);
    assert_eq!(host.read(), CarriedRead::Known(Some(value(7))));
    assert_eq!(
        host.fence.read_carried(Instant::ZERO, &cat(), "other"),
        CarriedRead::Known(None)
    );
    host.fence.end_turn(&cat(), pass);
    assert_eq!(host.read(), CarriedRead::AskOwner);
    host.open();
    assert_eq!(host.read(), CarriedRead::AskOwner);
}

#[test]
fn the_rows_end_with_their_lease() {
    let mut host = CarryingHost::new();
    host.begin_turn(7);
    assert_eq!(
        host.fence
            .read_carried(Instant(LEASE_END.0 - 1), &cat(), "k"),
        CarriedRead::Known(Some(value(7)))
    );
    assert_eq!(
        host.fence.read_carried(LEASE_END, &cat(), "k"),
        CarriedRead::AskOwner
    );
}

#[test]
fn the_rows_end_when_the_activation_may_have_ended() {
    let ends: [fn(&mut ActivationFence); 5] = [
        |fence| {
            assert!(matches!(
                fence.close(&cat(), token(1, 5)),
                CloseVerdict::Delete(_)
            ))
        },
        |fence| assert_eq!(fence.seal(P, 0, Epoch(2)).running.len(), 1),
        |fence| assert_eq!(fence.mark_lapsed(SESSION, None), 1),
        |fence| assert_eq!(fence.withdraw("cat"), 1),
        |fence| assert_eq!(fence.on_app_gone(), 1),
    ];
    for (number, end) in ends.into_iter().enumerate() {
        let mut host = CarryingHost::active();
        host.begin_turn(7);
        end(&mut host.fence);
        assert_eq!(host.read(), CarriedRead::AskOwner, "end {number}");
    }
}

#[test]
fn a_first_dispatch_that_comes_after_the_end_of_its_activation_has_no_rows() {
    let mut host = CarryingHost::new();
    assert_eq!(
        host.fence.close(&cat(), host.token),
        CloseVerdict::NotActive
    );
    assert!(!host.next_turn_has_rows());

    let other = ActorKey::new("default", "cat", "b");
    let mut host = CarryingHost::new();
    host.fence.close(&other, token(1, 4));
    assert!(host.next_turn_has_rows(), "an earlier activation has ended");
    host.fence.close(&other, token(1, 6));
    assert!(
        host.next_turn_has_rows(),
        "the fence would have seen the end of this one"
    );
}

#[test]
fn a_write_ends_the_rows_of_its_turn_but_not_those_of_the_next() {
    let mut host = CarryingHost::new();
    let pass = host.begin_turn(7);
    host.begin_write();
    assert_eq!(host.read(), CarriedRead::AskOwner);
    host.end_write(WriteResponse::Final);
    assert_eq!(host.read(), CarriedRead::AskOwner);
    host.fence.end_turn(&cat(), pass);
    assert!(host.next_turn_has_rows());
}

#[test]
fn rows_that_are_given_after_a_write_are_dropped() {
    let mut host = CarryingHost::new();
    let pass = host.open();
    host.begin_write();
    host.end_write(WriteResponse::Final);
    host.fence.carry(&cat(), pass, rows(7));
    assert_eq!(host.read(), CarriedRead::AskOwner);
}

#[test]
fn a_write_between_turns_drops_the_rows_until_one_turn_after_its_answer() {
    let mut host = CarryingHost::active();
    host.begin_write();
    assert!(!host.next_turn_has_rows());
    assert!(!host.next_turn_has_rows());
    host.end_write(WriteResponse::Final);
    assert!(!host.next_turn_has_rows());
    assert!(host.next_turn_has_rows());
}

#[test]
fn an_uncertain_write_drops_all_rows_of_its_token() {
    let mut host = CarryingHost::active();
    for response in [WriteResponse::Uncertain, WriteResponse::Final] {
        host.begin_write();
        host.end_write(response);
        assert!(!host.next_turn_has_rows());
        assert!(!host.next_turn_has_rows());
    }
    let renewal = TokenRenewal {
        from: host.token,
        to: token(2, 1),
        is_in_turn: false,
    };
    assert!(host.fence.renew_token(&cat(), renewal, Some(SESSION)));
    host.token = token(2, 1);
    assert!(host.next_turn_has_rows());
}

#[test]
fn a_turn_reports_only_reads_that_rows_could_answer() {
    let mut host = CarryingHost::new();
    let pass = host.open();
    assert!(!host.fence.has_read(&cat(), pass));
    host.read();
    assert!(host.fence.has_read(&cat(), pass));
    host.fence.end_turn(&cat(), pass);

    let pass = host.open();
    host.begin_write();
    host.read();
    assert!(!host.fence.has_read(&cat(), pass));
}

/// Where the one turn of the model is.
#[derive(Clone, Copy)]
enum TurnPlace {
    Nowhere,
    /// The dispatch is on its way, with rows of this revision.
    Link(u64),
    App(TurnPass),
}

#[derive(Debug, Clone, Copy)]
enum CarryStep {
    MoveTurn,
    /// The app begins a write, the owner applies it, or its response arrives.
    MoveWrite,
    /// The host stops waiting for the response.
    GiveUpWrite,
    ApplyLostWrite,
}

fn steps() -> impl Strategy<Value = Vec<CarryStep>> {
    let step = prop_oneof![
        20 => Just(CarryStep::MoveTurn),
        20 => Just(CarryStep::MoveWrite),
        1 => Just(CarryStep::GiveUpWrite),
        2 => Just(CarryStep::ApplyLostWrite),
    ];
    proptest::collection::vec(step, 0..80)
}

proptest! {
    #[test]
    fn the_host_answers_only_what_the_owner_has_at_that_moment(steps in steps()) {
        let mut host = CarryingHost::active();
        let mut stored = 0;
        let mut turn = TurnPlace::Nowhere;
        // Whether the write that is under way has been applied.
        let mut write: Option<bool> = None;
        let mut lost = 0;
        for step in steps {
            match (step, write) {
                (CarryStep::MoveTurn, _) => {
                    turn = match turn {
                        TurnPlace::Nowhere => TurnPlace::Link(stored),
                        TurnPlace::Link(revision) => TurnPlace::App(host.begin_turn(revision)),
                        TurnPlace::App(pass) => {
                            host.fence.end_turn(&cat(), pass);
                            TurnPlace::Nowhere
                        }
                    };
                }
                (CarryStep::MoveWrite, None) => {
                    host.begin_write();
                    write = Some(false);
                }
                (CarryStep::MoveWrite, Some(false)) => {
                    stored += 1;
                    write = Some(true);
                }
                (CarryStep::MoveWrite, Some(true)) => {
                    host.end_write(WriteResponse::Final);
                    write = None;
                }
                (CarryStep::GiveUpWrite, Some(is_applied)) => {
                    host.end_write(WriteResponse::Uncertain);
                    lost += u64::from(!is_applied);
                    write = None;
                }
                (CarryStep::ApplyLostWrite, _) if lost > 0 => {
                    lost -= 1;
                    stored += 1;
                }
                (CarryStep::GiveUpWrite | CarryStep::ApplyLostWrite, _) => {}
            }
            if let CarriedRead::Known(read) = host.read() {
                prop_assert_eq!(read, Some(value(stored)));
            }
        }
    }
}
