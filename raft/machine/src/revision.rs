//! Keeps revisions monotonic, even when a log loses entries.
//!
//! ETags, the fencing tokens of locks and the stamps of events are revisions. Those of kie
//! (ServiceComb's configuration API) follow the same rule. A *claim* is the entry by which a leader
//! becomes a partition's owner; each new leader of the registry counts as one.
//!
//! A revision rises by one with each entry of a log. A log may lose its end: by a recovery, a
//! restore, or an older copy of a data directory. Clients and other partitions then know revisions
//! that the log does not. A node cannot always tell that this has happened. So each claim of a
//! partition, each restore and each import skips all revisions that may have been given out. The
//! clock bounds them, because no log appends more than one entry per microsecond.
//!
//! Source: Kulkarni and others, "Logical Physical Clocks", 2014. TCP chooses its first sequence
//! number for the same reason from a clock (RFC 793, section 3.3).

use callboard_types::Timestamp;

/// The highest revision floor.
///
/// Revisions stay below 2^53, because clients in JavaScript read them as numbers. This allows
/// another 2^48 writes, and the clock reaches it in the year 2246.
pub const MAX_FLOOR: u64 = (1 << 53) - (1 << 48);
/// The maximum number of revisions that are skipped beyond the clock: those of 12 days. A clock
/// that jumps must not use them up.
const MAX_SKIPPED: u64 = 1 << 40;

/// Returns an upper bound on the revisions that can have been issued by `now`, if `last` was the
/// highest one at `last_at`.
///
/// That is the clock in microseconds. If a wrong clock has left the revisions ahead of it, they
/// rise by the distance of the two times instead.
pub fn revision_floor(last: u64, last_at: Timestamp, now: Timestamp) -> u64 {
    let clock = u64::try_from(now.as_micros())
        .ok()
        .filter(|clock| *clock <= MAX_FLOOR)
        .unwrap_or_default();
    let skipped = now
        .as_micros()
        .abs_diff(last_at.as_micros())
        .min(MAX_SKIPPED);

    clock
        .max(last.saturating_add(skipped))
        .min(MAX_FLOOR)
        .max(last)
}

/// Returns the [`revision_floor`] for a revision whose time is not known. The revision itself is
/// then read as that time.
pub fn floor_after(last: u64, now: Timestamp) -> u64 {
    revision_floor(
        last,
        Timestamp::from_micros(i64::try_from(last).unwrap_or(i64::MAX)),
        now,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: u64 = 1_700_000_000_000_000;
    const HOUR: u64 = 3_600_000_000;

    #[test]
    fn the_floor_is_above_all_revisions_that_may_have_been_given_out() {
        let time = |micros: u64| Timestamp::from_micros(micros.try_into().unwrap());
        for (case, last, last_at, now, floor) in [
            ("a new partition", 1, 0, NOON, NOON),
            (
                "a partition that is behind the clock",
                NOON - HOUR,
                NOON - 5,
                NOON,
                NOON,
            ),
            (
                "a clock was ahead once",
                NOON + HOUR,
                NOON - 5,
                NOON,
                NOON + HOUR + 5,
            ),
            ("this clock is behind", NOON, NOON, NOON - HOUR, NOON + HOUR),
            (
                "this clock was never set",
                NOON,
                NOON,
                0,
                NOON + MAX_SKIPPED,
            ),
            (
                "this clock is centuries ahead",
                NOON,
                NOON,
                1 << 60,
                NOON + MAX_SKIPPED,
            ),
            (
                "the end of the numbers",
                MAX_FLOOR + 7,
                0,
                NOON,
                MAX_FLOOR + 7,
            ),
        ] {
            assert_eq!(
                revision_floor(last, time(last_at), time(now)),
                floor,
                "{case}"
            );
        }
        assert_eq!(
            [7, NOON - 5, NOON + 5].map(|last| floor_after(last, time(NOON))),
            [NOON, NOON, NOON + 10]
        );
    }
}
