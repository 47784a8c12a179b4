//! Rules of the owner that the model does not reach: those of time, of limits, and of late messages.

use std::time::Duration;

use callboard_types::{Activation, ClusterId, HashRange, PartitionId};

use super::*;
use crate::deadlock::LiveCall;
use crate::fence::{ExpiredHosts, SealReport, SealedTurn, SessionConfig};
use crate::mailbox::{MailboxTypeConfig, RequestKind, RunningEntry, TurnKind, WriteOutcome};

const NODE: NodeId = NodeId(1);
const HOST: NodeId = NodeId(2);
const NOW: Instant = Instant::ZERO;
pub const WHOLE_RANGE: HashRange = HashRange {
    partition: PartitionId(0),
    modulus: 1,
};

pub fn cat(id: &str) -> ActorKey {
    ActorKey::new("default", "Cat", id)
}

pub fn new_owner(node: NodeId, epoch: u64, activations: usize) -> Owner<u64> {
    let token = EpochToken {
        cluster: ClusterId(1),
        recovery_generation: 0,
        partition: WHOLE_RANGE.partition,
        epoch: Epoch(epoch),
    };
    let limits = MailboxLimits {
        activations,
        ..MailboxLimits::default()
    };
    let leases = HostLeases::new(SessionConfig::default(), NOW);
    Owner::new(node, token, limits, leases)
}

pub fn admit(owner: &mut Owner<u64>, id: &str, kind: RequestKind) -> (CallId, TurnAdmission) {
    let request = TurnRequest {
        actor: &cat(id),
        call: owner.next_call(),
        kind,
        chain: None,
        config: MailboxTypeConfig::default(),
    };
    let admission = owner.admit(NOW, request, usize::MAX, || unreachable!());
    (request.call, admission)
}

fn start(owner: &mut Owner<u64>, id: &str, kind: RequestKind) -> TurnId {
    let (_, TurnAdmission::Start(start)) = admit(owner, id, kind) else {
        panic!("{id} is free");
    };
    owner.mailboxes.assign_host(start.turn, HOST);
    owner.mailboxes.dispatch(start.turn);
    start.turn
}

fn waits(owner: &mut Owner<u64>, id: &str) -> bool {
    let (_, admission) = admit(owner, id, RequestKind::Call);
    matches!(admission, TurnAdmission::Queued { .. })
}

fn millis(count: u64) -> Instant {
    NOW.saturating_add(Duration::from_millis(count))
}

/// Each turn has buffered this many bytes, of 100 that fit into a notice.
struct Buffered(usize);

impl HandoverDriver for Buffered {
    type Gate = usize;
    type Request = u64;
    const MAX_NOTICE_BYTES: usize = 100;

    fn copy_gate(&self, _: &ActorKey, _: FencingToken) -> Option<usize> {
        Some(self.0)
    }

    fn describe(&self, _: &RunningEntry) -> Option<Box<LiveCall>> {
        None
    }

    fn encoded_size(turn: &HandedTurn<usize>) -> usize {
        turn.gate.unwrap_or(0)
    }

    fn add_to_origin(&mut self, turn: &HandedTurn<usize>) -> Option<(u64, u64)> {
        Some((turn.token.activation.0, turn.token.activation.0))
    }

    fn other_nodes(&self) -> impl Iterator<Item = NodeId> {
        [HOST].into_iter()
    }
}

/// Polls a hand-over at each of its timeouts. Returns when it has ended, and its notice.
fn hand_over(owner: &mut Owner<u64>, bytes: usize) -> (Instant, Option<HandoverNotice<usize>>) {
    let mut handover = Handover::new(millis(1_000));
    let mut now = NOW;
    loop {
        match handover.poll(now, owner, &mut Buffered(bytes)) {
            HandoverProgress::Wait { until, .. } => now = until,
            HandoverProgress::Ended(notice) => return (now, Some(notice)),
            HandoverProgress::Failed => return (now, None),
        }
    }
}

fn begin_takeover(owner: &Owner<u64>, notice: Option<HandoverNotice<usize>>) -> Takeover<usize> {
    let hosts = PossibleHosts {
        others: [HOST].into(),
        is_only_node: false,
    };
    Takeover::begin(NOW, owner, WHOLE_RANGE, notice, hosts).0
}

fn handle(
    takeover: &mut Takeover<usize>,
    owner: &mut Owner<u64>,
    now: Instant,
    event: TakeoverEvent,
) -> Vec<TakeoverEffect<usize>> {
    takeover.handle(now, event, owner, |_| Some(MailboxTypeConfig::default()))
}

fn sealed(host: NodeId, running: &[&str]) -> TakeoverEvent {
    let running = running.iter().map(|id| SealedTurn {
        actor: cat(id),
        chain: None,
    });
    let report = SealReport {
        activations: Vec::new(),
        running: running.collect(),
    };
    TakeoverEvent::Sealed(host, report)
}

#[test]
fn a_hand_over_ends_with_the_last_write_and_takes_no_other_meanwhile() {
    let mut owner = new_owner(NODE, 1, 9);
    start(&mut owner, "felix", RequestKind::Call);
    let token = owner.mailboxes.token(Activation(1));
    owner.begin_write(&cat("felix"), token).unwrap();

    let mut handover = Handover::new(Instant::MAX);
    let progress = handover.poll(NOW, &mut owner, &mut Buffered(0));
    assert!(matches!(progress, HandoverProgress::Wait { .. }));
    let refused = owner.begin_write(&cat("felix"), token);
    assert_eq!(refused, Err(WriteRefusal::Moving));
    assert!(waits(&mut owner, "tom"));

    let outcome = WriteOutcome::Definite;
    owner.mailboxes.resolve_write(NOW, &cat("felix"), outcome);
    let progress = handover.poll(NOW, &mut owner, &mut Buffered(0));
    assert!(matches!(progress, HandoverProgress::Ended(notice) if notice.turns.len() == 1));
    assert_eq!(owner.end(), OwnershipChange::Planned);
}

#[test]
fn a_commit_that_outlasts_the_deadline_makes_the_hand_over_a_fail_over() {
    let mut owner = new_owner(NODE, 1, 9);
    owner.begin_commit().unwrap();
    assert_eq!(hand_over(&mut owner, 0), (millis(1_100), None));
    assert_eq!(owner.end(), OwnershipChange::Unplanned);
}

#[test]
fn writes_that_do_not_fit_into_the_notice_are_given_up_only_at_the_deadline() {
    let mut owner = new_owner(NODE, 1, 9);
    start(&mut owner, "felix", RequestKind::Call);
    start(&mut owner, "tom", RequestKind::Call);

    let (ended, notice) = hand_over(&mut owner, 60);
    assert_eq!(ended, millis(1_000));
    let turns = notice.unwrap().turns;
    let gates: Vec<_> = turns
        .iter()
        .map(|it| (it.gate, it.status.is_closed))
        .collect();
    assert_eq!(gates, [(Some(60), false), (None, true)]);
}

#[test]
fn calls_are_served_between_the_attempts_of_a_hand_over() {
    let mut owner = new_owner(NODE, 1, 9);
    start(&mut owner, "felix", RequestKind::Exclusive);
    owner.mailboxes.quiesce();
    assert!(waits(&mut owner, "tom"));

    let progress = Handover::new(Instant::MAX).poll(NOW, &mut owner, &mut Buffered(0));
    let HandoverProgress::Wait { effects, .. } = progress else {
        panic!("{progress:?}");
    };
    assert!(
        matches!(&effects[..], [MailboxEffect::Start { start, .. }] if start.kind == TurnKind::Call)
    );
}

#[test]
fn a_fail_over_waits_for_the_leases_although_all_hosts_have_responded() {
    let mut owner = new_owner(NODE, 2, 9);
    let mut takeover = begin_takeover(&owner, None);
    assert_eq!(takeover.timeout(), None, "its own host has no lease");
    for host in [NODE, HOST] {
        assert!(handle(&mut takeover, &mut owner, NOW, sealed(host, &[])).is_empty());
    }

    let timeout = takeover.timeout().unwrap();
    assert!(timeout > millis(600));
    assert!(
        handle(
            &mut takeover,
            &mut owner,
            millis(600),
            TakeoverEvent::Timeout
        )
        .is_empty()
    );
    let effects = handle(&mut takeover, &mut owner, timeout, TakeoverEvent::Timeout);
    assert!(matches!(effects[..], [TakeoverEffect::Serve]));
}

#[test]
fn turns_of_the_former_epoch_keep_their_actors_busy_even_if_the_mailboxes_are_full() {
    let mut former = new_owner(HOST, 1, 9);
    start(&mut former, "felix", RequestKind::Call);
    start(&mut former, "tom", RequestKind::Call);
    let (_, notice) = hand_over(&mut former, 0);

    let mut owner = new_owner(NODE, 2, 1);
    let mut takeover = begin_takeover(&owner, notice);
    let renewed = TakeoverEvent::Renewed {
        host: HOST,
        is_confirmed: true,
    };
    let running = ["felix", "tom", "kitty"];
    for event in [sealed(NODE, &[]), sealed(HOST, &running), renewed] {
        handle(&mut takeover, &mut owner, NOW, event);
    }

    assert!(running.iter().all(|id| waits(&mut owner, id)));
}

#[test]
fn a_turn_whose_host_lacks_its_token_moves_on_only_at_the_deadline() {
    let mut former = new_owner(HOST, 1, 9);
    start(&mut former, "felix", RequestKind::Call);
    let mut owner = new_owner(NODE, 2, 9);
    let mut takeover = begin_takeover(&owner, hand_over(&mut former, 0).1);
    for event in [sealed(NODE, &[]), TakeoverEvent::Timeout] {
        handle(&mut takeover, &mut owner, millis(700), event);
    }

    let old_token = former.mailboxes.token(Activation(1));
    let refused = owner.begin_write(&cat("felix"), old_token);
    assert_eq!(refused, Err(WriteRefusal::Moving));
    assert_eq!(hand_over(&mut owner, 0).0, millis(1_000));
}

#[test]
fn a_late_notice_does_not_replace_a_newer_one() {
    let notice = |epoch| HandoverNotice::<()> {
        epoch: Epoch(epoch),
        expired: ExpiredHosts::default(),
        turns: Vec::new(),
    };
    let mut inbox = NoticeInbox::new(None);
    for epoch in [3, 5, 4] {
        inbox.receive(notice(epoch));
    }
    assert_eq!(inbox.take(), Some(notice(5)));
}

#[test]
fn an_origin_gives_up_only_the_turns_that_a_later_fail_over_has_orphaned() {
    let [first, second] = WHOLE_RANGE.halves();
    let (own, other) = if first.contains(&cat("felix")) {
        (first, second)
    } else {
        (second, first)
    };
    let mut origin = Origin::default();
    let token = FencingToken {
        partition: own.partition,
        ..new_owner(NODE, 3, 1).mailboxes.token(Activation(1))
    };
    origin.add(cat("felix"), token, 0, "felix");

    for (range, epoch, change) in [
        (own, 4, OwnershipChange::Planned),
        (own, 3, OwnershipChange::Unplanned),
        (other, 5, OwnershipChange::Unplanned),
    ] {
        assert!(origin.on_new_epoch(range, Epoch(epoch), change).is_empty());
    }
    let orphans = origin.on_new_epoch(own, Epoch(4), OwnershipChange::Unplanned);
    assert_eq!(orphans, ["felix"]);
    assert_eq!(origin.add(cat("felix"), token, 0, "too late"), None);
}
