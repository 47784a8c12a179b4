//! Computes when a reminder or timer fires: the first due instant, each next one, and the end.
//!
//! A [`Schedule`] is a pure function of the three texts of the request (due time, period, ttl) and
//! of the instant at which it was registered, so the owner of a reminder rebuilds it after any
//! restart from what is stored and gets the same results. A period may begin with `Rn`, such as
//! `R5`, which limits it to n firings. Reminders and timers differ in four points, all decided
//! here:
//!
//! | | reminder | timer |
//! |---|---|---|
//! | no due time | first firing one period after registration | first firing at once |
//! | neither due time nor period | refused | one firing, at once |
//! | `Rn` without an interval | n firings back to back | one firing |
//! | ttl | a firing due exactly then still happens (inclusive) | it does not (exclusive) |
//!
//! The rules for both:
//!
//! - The next due instant is the previous *scheduled* one plus the period, so lateness does not
//!   accumulate. Instants that were missed while no owner could fire are delivered one after
//!   another, unless the reminder has chosen to skip them.
//! - A due time in the past fires at once. The second firing is the first one after the
//!   registration on the *grid* (due time plus whole periods). Otherwise `1970-01-01T00:00:00Z`
//!   with a period of a second would be a billion firings in a row.
//! - Calendar periods are counted from the first firing, so a reminder on the 31st comes on the
//!   last day of short months and on the 31st again after them.
//! - A ttl duration counts from the due time when there is one, else from the registration.
//! - A period of zero or less without `Rn` means no repetition: Python's SDK writes a negative one
//!   as `-1h59m59s0ms0μs`, and several SDKs write "none" as zero.
//! - The schedule ends if the next instant is out of the calendar's range.
//!
//! *Invariants.* No due instant is earlier than the one before; a repeating interval moves strictly
//! forward; exactly n firings under `Rn` unless the ttl ends it sooner; none beyond the ttl.
//!
//! Retries after failures are decided in the parent module.

use callboard_types::{ErrorClass, Timestamp};
use callboard_util::parse::duration::{
    self, CalendarInterval, DueTime, RepeatPeriod, excerpt, parse_due_time, parse_period,
};

use super::ReminderPlan;

/// Why a request gives no schedule. The texts are Dapr's, without the "error creating ..." before
/// them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The period cannot be parsed, or is out of range. The variant has the beginning of
    /// its text.
    #[error("unsupported period format: {0}")]
    ReminderPeriod(String),
    /// The due time cannot be parsed, or is out of range.
    #[error("due time format not recognized")]
    ReminderDueTime,
    /// The due time begins with `Rn`.
    #[error("repeats not supported for due time")]
    ReminderDueTimeRepeats,
    /// The ttl cannot be parsed, or is out of range.
    #[error("ttl format not recognized")]
    ReminderTtl,
    /// The ttl expires before the first firing: the reminder would never fire.
    #[error("ttl must be greater than due time")]
    TtlBeforeDue,
    /// A reminder has neither a due time nor a period. Dapr's text calls it a job.
    #[error("job must have either a due time or a schedule")]
    NothingScheduled,
    /// A reminder that fires once has a ttl.
    #[error("job must have a schedule to have a ttl")]
    TtlWithoutPeriod,
    /// The due time of a timer is not valid.
    #[error("error parsing timer due time: {0}")]
    TimerDueTime(duration::Error),
    /// The period of a timer is not valid.
    #[error("invalid timer period: parse error: {0}")]
    TimerPeriod(duration::Error),
    /// The period of a timer begins with `R0`.
    #[error("invalid timer period: has zero repetitions")]
    TimerZeroRepetitions,
    /// The ttl of a timer is not valid.
    #[error("error parsing timer TTL: {0}")]
    TimerTtl(duration::Error),
    /// The ttl of a timer has expired, or expires no later than its first tick.
    #[error("timer {key} has already expired: dueTime: {due_time} TTL: {ttl}")]
    TimerExpired {
        /// Type, id and name of the timer, as Dapr joins them.
        key: String,
        /// The beginning of the due time as given.
        due_time: String,
        /// The beginning of the ttl as given.
        ttl: String,
    },
}

impl Error {
    /// Returns `Rejected`: repeating the request cannot succeed.
    pub fn class(&self) -> ErrorClass {
        ErrorClass::Rejected
    }

    /// Returns what to write instead, if Dapr's text for this error does not say it.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::ReminderDueTime
            | Self::ReminderTtl
            | Self::TimerDueTime(_)
            | Self::TimerTtl(_) => Some(TIME_HINT),
            Self::ReminderPeriod(_) | Self::TimerPeriod(_) => Some(
                "write a duration such as 10s, 24h or P1D, or R5/PT1M for five firings a minute \
                 apart",
            ),
            Self::NothingScheduled => Some("give the reminder a dueTime, a period, or both"),
            Self::TtlWithoutPeriod => Some("give the reminder a period, or leave out its ttl"),
            Self::ReminderDueTimeRepeats
            | Self::TtlBeforeDue
            | Self::TimerZeroRepetitions
            | Self::TimerExpired { .. } => None,
        }
    }
}

/// The forms of a due time and of a ttl.
pub(super) const TIME_HINT: &str =
    "write a duration such as 10s, 1h30m or P1D, or a time such as 2030-01-31T09:00:00Z";

/// How the firings after the first one follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScheduleRepetition {
    Once,
    /// `Rn` alone: each firing is due at the same time as the one before.
    BackToBack {
        total: u64,
    },
    /// The firing after number `k` (from 1) is due at `anchor + (k + offset) * interval`.
    Every {
        interval: CalendarInterval,
        anchor: Timestamp,
        offset: u64,
        total: Option<u64>,
    },
}

/// Whether a firing that is due exactly at the expiry still happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpiryBoundary {
    Inclusive,
    Exclusive,
}

/// The schedule of a reminder or timer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    first: Timestamp,
    repetition: ScheduleRepetition,
    expires_at: Option<Timestamp>,
    boundary: ExpiryBoundary,
}

impl Schedule {
    /// Builds the schedule of a reminder registered at `registered`.
    ///
    /// # Errors
    ///
    /// An invalid text, a combination that schedules nothing, or a ttl before the first
    /// firing.
    pub fn reminder(
        due_time: &str,
        period: &str,
        ttl: &str,
        registered: Timestamp,
    ) -> Result<Self, Error> {
        let due = parse_due_time(due_time).map_err(|error| match error {
            duration::Error::Repetitions | duration::Error::ZeroRepetitions => {
                Error::ReminderDueTimeRepeats
            }
            duration::Error::Duration(_) | duration::Error::Time(_) => Error::ReminderDueTime,
        })?;
        let unsupported = || Error::ReminderPeriod(excerpt(period));
        let parsed_period = parse_period(period).map_err(|_| unsupported())?;
        let lifetime = parse_due_time(ttl).map_err(|_| Error::ReminderTtl)?;

        if parsed_period.is_none() && due.is_none() {
            return Err(Error::NothingScheduled);
        }
        if parsed_period.is_none() && lifetime.is_some() {
            return Err(Error::TtlWithoutPeriod);
        }

        let due = resolve_time(due, registered, Error::ReminderDueTime)?;
        let expires_at = resolve_time(lifetime, due.unwrap_or(registered), Error::ReminderTtl)?;
        let repetition = ScheduleRepetition::from_period(parsed_period, due, registered, |total| {
            ScheduleRepetition::BackToBack { total }
        });
        let first = match (due, repetition) {
            (Some(due), _) => due,
            (None, ScheduleRepetition::Every { interval, .. }) => {
                interval.after(registered).ok_or_else(unsupported)?
            }
            (None, ScheduleRepetition::Once | ScheduleRepetition::BackToBack { .. }) => registered,
        };
        if expires_at.is_some_and(|end| first > end) {
            return Err(Error::TtlBeforeDue);
        }

        Ok(Self {
            first,
            repetition,
            expires_at,
            boundary: ExpiryBoundary::Inclusive,
        })
    }

    /// Builds the schedule of the timer `key` (`type||id||name`, for the error text), created at
    /// `now`.
    ///
    /// # Errors
    ///
    /// An invalid text, or a ttl that expires before the first tick.
    pub fn timer(
        key: &str,
        due_time: &str,
        period: &str,
        ttl: &str,
        now: Timestamp,
    ) -> Result<Self, Error> {
        let due = parse_due_time(due_time).map_err(Error::TimerDueTime)?;
        let parsed_period = parse_period(period).map_err(|error| match error {
            duration::Error::ZeroRepetitions => Error::TimerZeroRepetitions,
            duration::Error::Duration(_)
            | duration::Error::Time(_)
            | duration::Error::Repetitions => Error::TimerPeriod(error),
        })?;
        let lifetime = parse_due_time(ttl).map_err(Error::TimerTtl)?;

        let due = resolve_time(
            due,
            now,
            Error::TimerDueTime(duration::Error::Time(excerpt(due_time))),
        )?;
        let first = due.unwrap_or(now);
        let expires_at = resolve_time(
            lifetime,
            first,
            Error::TimerTtl(duration::Error::Time(excerpt(ttl))),
        )?;
        if expires_at.is_some_and(|end| first >= end || now >= end) {
            return Err(Error::TimerExpired {
                key: key.to_owned(),
                due_time: excerpt(due_time),
                ttl: excerpt(ttl),
            });
        }

        let repetition = ScheduleRepetition::from_period(parsed_period, Some(first), now, |_| {
            ScheduleRepetition::Once
        });
        Ok(Self {
            first,
            repetition,
            expires_at,
            boundary: ExpiryBoundary::Exclusive,
        })
    }

    /// Translates the schedule to another clock, which reads `to` when the schedule's clock reads
    /// `from`.
    pub fn shifted(mut self, from: Timestamp, to: Timestamp) -> Self {
        let offset_micros = to.as_micros().saturating_sub(from.as_micros());
        let shift =
            |at: Timestamp| Timestamp::from_micros(at.as_micros().saturating_add(offset_micros));

        self.first = shift(self.first);
        self.expires_at = self.expires_at.map(shift);
        if let ScheduleRepetition::Every { anchor, .. } = &mut self.repetition {
            *anchor = shift(*anchor);
        }
        self
    }

    /// The absolute times for the command that stores a reminder.
    pub fn plan(&self) -> ReminderPlan {
        ReminderPlan {
            due: self.first,
            repeats: self.repeats(),
            expires_at: self.expires_at,
        }
    }

    /// When the first firing is due. If that is in the past, it fires at once.
    pub fn first_due(&self) -> Timestamp {
        self.first
    }

    /// Total number of firings, including the first one; `None`: no limit.
    pub fn repeats(&self) -> Option<u64> {
        match self.repetition {
            ScheduleRepetition::Once => Some(1),
            ScheduleRepetition::BackToBack { total } => Some(total),
            ScheduleRepetition::Every { total, .. } => total,
        }
    }

    /// The instant that ends the schedule.
    pub fn expires_at(&self) -> Option<Timestamp> {
        self.expires_at
    }

    /// Whether all firings are due at the same time.
    pub fn is_back_to_back(&self) -> bool {
        matches!(self.repetition, ScheduleRepetition::BackToBack { .. })
    }

    /// Advances from the firing at `from` by at most `max_steps` periods, not beyond `end`. Returns
    /// the last firing and the number of periods.
    pub(super) fn last_up_to(
        &self,
        from: Timestamp,
        end: Timestamp,
        max_steps: u64,
    ) -> (Timestamp, u64) {
        match self.repetition {
            ScheduleRepetition::Every {
                interval, anchor, ..
            } => last_on_grid(interval, anchor, from, end, max_steps),
            ScheduleRepetition::Once | ScheduleRepetition::BackToBack { .. } => (from, 0),
        }
    }

    /// Returns the due time of the next firing, if there is one. The current firing has the number
    /// `occurrence` (from 1) and was due at `due`.
    pub fn next(&self, due: Timestamp, occurrence: u64) -> Option<Timestamp> {
        if self.repeats().is_some_and(|total| occurrence >= total) {
            return None;
        }

        let next = match self.repetition {
            ScheduleRepetition::Once => return None,
            ScheduleRepetition::BackToBack { total: _ } => due,
            ScheduleRepetition::Every {
                interval,
                anchor,
                offset,
                total: _,
            } => {
                let on_grid = occurrence
                    .checked_add(offset)
                    .and_then(|steps| interval.checked_mul(steps)?.after(anchor));
                match on_grid {
                    Some(next) if next > due => next,
                    // The caller's `due` is beyond the grid, which happens only if a clock was set
                    // back between the registration and the rebuild. The schedule must move forward
                    // all the same.
                    Some(_) | None => interval.after(due)?,
                }
            }
        };

        match (self.expires_at, self.boundary) {
            (Some(end), ExpiryBoundary::Inclusive) if next > end => None,
            (Some(end), ExpiryBoundary::Exclusive) if next >= end => None,
            (Some(_) | None, ExpiryBoundary::Inclusive | ExpiryBoundary::Exclusive) => Some(next),
        }
    }
}

impl ScheduleRepetition {
    /// Derives the repetition from a period. `due` is the first firing, if the request names it.
    /// `without_interval` gives the meaning of a bare `Rn`.
    fn from_period(
        period: Option<RepeatPeriod>,
        due: Option<Timestamp>,
        registered: Timestamp,
        without_interval: impl FnOnce(u64) -> ScheduleRepetition,
    ) -> ScheduleRepetition {
        let Some(RepeatPeriod { interval, repeats }) = period else {
            return ScheduleRepetition::Once;
        };
        if interval.is_zero() || interval.is_negative() {
            return repeats.map_or(ScheduleRepetition::Once, without_interval);
        }

        let interval = interval.round_up();
        let (anchor, offset) = match due {
            Some(due) => (due, steps_up_to(interval, due, registered)),
            None => (registered, 1),
        };
        ScheduleRepetition::Every {
            interval,
            anchor,
            offset,
            total: repeats,
        }
    }
}

/// Counts how many whole `interval`s fit after `start` up to and including `end`; 0 when `end` is
/// not later.
pub(super) fn steps_up_to(interval: CalendarInterval, start: Timestamp, end: Timestamp) -> u64 {
    let is_past_end = |steps: u64| {
        interval
            .checked_mul(steps)
            .and_then(|span| span.after(start))
            .is_none_or(|at| at > end)
    };

    if end <= start {
        return 0;
    }

    // Binary search, because months differ in length. `u64::MAX` is past the end: no interval is
    // shorter than a microsecond, and two instants are less than 2^64 of them apart.
    let (mut low, mut high) = (0, u64::MAX);
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        if is_past_end(middle) {
            high = middle;
        } else {
            low = middle;
        }
    }
    low
}

/// Goes from `from` along the grid that begins at `anchor`: up to `end`, and by at most `max_steps`
/// steps. Returns where it arrives, and the number of steps.
pub(super) fn last_on_grid(
    interval: CalendarInterval,
    anchor: Timestamp,
    from: Timestamp,
    end: Timestamp,
    max_steps: u64,
) -> (Timestamp, u64) {
    let start_step = steps_up_to(interval, anchor, from);
    let steps = steps_up_to(interval, anchor, end)
        .saturating_sub(start_step)
        .min(max_steps);

    let last = interval
        .checked_mul(start_step + steps)
        .and_then(|span| span.after(anchor));
    match last {
        Some(last) if last > from => (last, steps),
        Some(_) | None => (from, 0),
    }
}

fn resolve_time(
    when: Option<DueTime>,
    base: Timestamp,
    error: Error,
) -> Result<Option<Timestamp>, Error> {
    match when {
        None => Ok(None),
        Some(when) => when.resolve(base).map(Some).ok_or(error),
    }
}

#[cfg(test)]
mod tests;
