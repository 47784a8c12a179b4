//! The log is kept while a transfer makes progress and the disk has space. Each restart is counted.

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const TWO: TransferKey = TransferKey {
    term: 1,
    replica: 2,
};
const THREE: TransferKey = TransferKey {
    term: 1,
    replica: 3,
};

fn with_snapshot(index: u64, now: Instant) -> StateTransfers {
    let transfers = StateTransfers::default();
    transfers.snapshot_offered(TWO, index, now);
    assert_eq!(transfers.snapshot_began(TWO, 1_000, None, now), None);
    transfers
}

#[test]
fn the_log_is_kept_for_the_slowest_replica() {
    let now = Instant::now();
    let transfers = with_snapshot(70, now);
    transfers.log_advanced(THREE, 50, 99, now).unwrap();
    assert_eq!(
        [40, 99].map(|wanted| transfers.limit_purge(wanted, None, now)),
        [40, 50]
    );
    transfers.entries_refused(THREE);
    transfers.entries_refused(TWO);
    assert_eq!(transfers.limit_purge(99, None, now), 70);
}

#[test]
fn the_log_is_kept_for_as_long_as_the_transfer_makes_progress() {
    let mut now = Instant::now();
    let transfers = with_snapshot(70, now);
    for _ in 0..100 {
        now += STALL_TIMEOUT / 2;
        assert_eq!(transfers.limit_purge(999, None, now), 70);
        transfers.snapshot_advanced(TWO, 1, now).unwrap();
    }
    for index in 70..170 {
        transfers.log_advanced(TWO, index, 999, now).unwrap();
        now += STALL_TIMEOUT / 2;
        assert_eq!(transfers.limit_purge(999, None, now), index);
    }
    assert_eq!(transfers.limit_purge(999, None, now + STALL_TIMEOUT), 999);
}

#[test]
fn a_replica_that_has_caught_up_keeps_no_log_and_has_no_restarts() {
    let now = Instant::now();
    let transfers = with_snapshot(70, now);
    transfers.snapshot_began(TWO, 1_000, None, now);
    transfers.log_advanced(TWO, 80, 80, now).unwrap();
    assert_eq!(
        (
            transfers.limit_purge(99, None, now),
            transfers.progress(TWO, now)
        ),
        (99, None)
    );
    assert_eq!(transfers.snapshot_began(TWO, 1_000, None, now), None);
}

#[test]
fn a_transfer_ends_when_its_log_outgrows_the_disk() {
    let now = Instant::now();
    let transfers = with_snapshot(70, now);
    assert_eq!(transfers.limit_purge(99, Some(70), now), 70);
    assert_eq!(
        transfers.limit_purge(60, Some(71), now),
        60,
        "this purge takes nothing that the replica needs"
    );
    transfers.snapshot_advanced(TWO, 1, now).unwrap();
    assert_eq!(transfers.limit_purge(99, Some(71), now), 99);
    assert_eq!(transfers.snapshot_advanced(TWO, 1, now), Err(LogOutgrown));
    assert_eq!(
        transfers.snapshot_began(TWO, 1_000, None, now),
        Some((1, RestartCause::LogPurged))
    );

    transfers.log_advanced(THREE, 50, 99, now).unwrap();
    assert_eq!(transfers.limit_purge(99, Some(71), now), 99);
    assert_eq!(transfers.log_advanced(THREE, 51, 99, now), Err(LogOutgrown));
}

#[test]
fn each_further_snapshot_is_a_restart_with_its_cause() {
    let now = Instant::now();
    let transfers = with_snapshot(70, now);
    transfers.release(TWO);
    transfers.snapshot_offered(TWO, 75, now);
    assert_eq!(
        transfers.progress(TWO, now).unwrap().restarts,
        None,
        "the replica has not accepted the offer"
    );
    assert_eq!(
        transfers.snapshot_began(TWO, 1_000, None, now),
        Some((1, RestartCause::Interrupted))
    );
    transfers.log_advanced(TWO, 75, 99, now).unwrap();
    assert_eq!(
        transfers.snapshot_began(TWO, 1_000, None, now),
        Some((2, RestartCause::LogPurged))
    );
    let next_leader = TransferKey { term: 2, ..TWO };
    let replaced = Some(RestartCause::Interrupted);
    assert_eq!(
        transfers.snapshot_began(next_leader, 1_000, replaced, now),
        Some((1, RestartCause::Interrupted))
    );
}

#[test]
fn the_time_left_follows_from_how_fast_the_distance_shrinks() {
    let start = Instant::now();
    let transfers = with_snapshot(70, start);
    let shown = |seconds: u32| {
        let progress = transfers.progress(TWO, start + SECOND * seconds).unwrap();
        (
            progress.stage,
            progress.done,
            progress.total,
            progress.time_left.map(|left| left.as_secs()),
        )
    };
    assert_eq!(shown(0), (TransferStage::Snapshot, 0, 1_000, None));
    transfers
        .snapshot_advanced(TWO, 250, start + SECOND * 10)
        .unwrap();
    assert_eq!(shown(10), (TransferStage::Snapshot, 250, 1_000, Some(30)));
    transfers
        .snapshot_advanced(TWO, 950, start + SECOND * 20)
        .unwrap();
    assert_eq!(
        shown(20),
        (TransferStage::Snapshot, 1_200, 1_200, Some(0)),
        "the estimate was too low"
    );
    transfers
        .log_advanced(TWO, 70, 170, start + SECOND * 20)
        .unwrap();
    transfers
        .log_advanced(TWO, 120, 230, start + SECOND * 25)
        .unwrap();
    assert_eq!(
        shown(25),
        (TransferStage::Log, 50, 160, None),
        "writes come faster"
    );
    transfers
        .log_advanced(TWO, 190, 240, start + SECOND * 30)
        .unwrap();
    assert_eq!(shown(30), (TransferStage::Log, 120, 170, Some(10)));
}

#[test]
fn a_short_backlog_is_not_reported() {
    let now = Instant::now();
    let transfers = StateTransfers::default();
    transfers.log_advanced(TWO, 10, 99, now).unwrap();
    assert_eq!(transfers.progress(TWO, now + STALL_TIMEOUT), None);
    transfers
        .log_advanced(TWO, 20, 99, now + MIN_REPORTED_DURATION)
        .unwrap();
    assert!(
        transfers
            .progress(TWO, now + MIN_REPORTED_DURATION)
            .is_some()
    );
}
