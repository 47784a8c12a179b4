//! Which failed calls are tried again, and after which pauses.
//!
//! A policy lists status codes of HTTP and of gRPC. Without a list for a protocol, all of its
//! failures are tried again. A call without any answer is always tried again. Even without another
//! limit, a call is given up after [`LONGEST`], because its caller uses a connection and memory of
//! the node all the time.
//!
//! Each loop that pauses between attempts asks [`RetryAttempts`]; the loop itself only sends and
//! sleeps. Pauses are random so that callers do not return together (Marc Brooker, "Exponential
//! Backoff And Jitter", AWS Architecture Blog, 2015). A [`RetryBudget`] limits the retries of many
//! calls together.

use std::ops::RangeInclusive;
use std::time::Duration;

use callboard_util::Instant;

/// A call whose first attempt began longer ago is not tried again.
pub const LONGEST: Duration = Duration::from_secs(15 * 60);

/// An exponential pause begins with `FIRST`, grows by `GROWTH`, and is randomly changed by up to
/// `SPREAD` of itself.
const FIRST: Duration = Duration::from_millis(500);
const GROWTH: f64 = 1.5;
const SPREAD: f64 = 0.5;

/// A policy for failed calls.
#[derive(Debug, Clone, PartialEq)]
pub struct RetryPolicy {
    /// The time between two attempts.
    pub pause: RetryPause,
    /// Attempts after the first one; `None`: no limit but [`LONGEST`].
    pub most: Option<u32>,
    /// Which failures are tried again.
    pub matching: RetryMatcher,
}

/// The backoff: how long a call waits before its next attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryPause {
    /// Always this long.
    Constant(Duration),
    /// Dapr's `exponential`: half a second at first, then 1.5 times the one before. Each varies by
    /// up to a half.
    Exponential {
        /// The pause grows no further. The random part comes on top.
        longest: Duration,
    },
    /// A random time between zero and a limit that doubles with each retry.
    FullJitter {
        /// The limit before the first retry.
        first: Duration,
        /// The limit grows no further.
        longest: Duration,
    },
}

impl RetryPolicy {
    /// `most` more attempts, `pause` apart, after any failure.
    pub const fn constant(most: u32, pause: Duration) -> Self {
        Self {
            pause: RetryPause::Constant(pause),
            most: Some(most),
            matching: RetryMatcher {
                http: None,
                grpc: None,
            },
        }
    }

    /// The pause after a failure that follows `made` retries, at most `left`; `None`: no attempt
    /// follows. `random`: from 0 to 1. [`LONGEST`] does not count here.
    pub fn pause_after(
        &self,
        made: u32,
        failure: FailureKind,
        left: Duration,
        random: f64,
    ) -> Option<Duration> {
        if self.most.is_some_and(|most| made >= most) || !self.matching.wants(failure) {
            return None;
        }
        let pause = match self.pause {
            RetryPause::Constant(pause) => pause,
            RetryPause::Exponential { longest } => {
                // With more attempts than this it is the longest pause in any case.
                let grown = FIRST.as_secs_f64() * GROWTH.powi(made.min(1_000) as i32);
                let pause = grown.min(longest.as_secs_f64());
                Duration::from_secs_f64(
                    pause * (1.0 - SPREAD + 2.0 * SPREAD * random.clamp(0.0, 1.0)),
                )
            }
            RetryPause::FullJitter { first, longest } => {
                let limit = first
                    .saturating_mul(2_u32.saturating_pow(made))
                    .min(longest)
                    .min(left);
                limit.mul_f64(random.clamp(0.0, 1.0))
            }
        };
        Some(pause.min(left))
    }
}

/// How a call has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The status of the answer.
    Http(u16),
    /// The code as received, known or not.
    Grpc(i32),
    /// There was no answer.
    NoAnswer,
}

type StatusCodes = Vec<RangeInclusive<i32>>;

/// Failures after which another attempt is made.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RetryMatcher {
    http: Option<StatusCodes>,
    grpc: Option<StatusCodes>,
}

/// A part of a list of status codes cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code:?} is not a code or a range of codes from {first} to {last}")]
pub struct InvalidCode {
    code: String,
    first: i32,
    last: i32,
}

impl RetryMatcher {
    /// Lists such as `500-599,429`; an empty one means all.
    ///
    /// # Errors
    ///
    /// A part is no code or range, or is outside 100 to 599 for HTTP, or 0 to 16 for gRPC.
    pub fn parse(http: &str, grpc: &str) -> Result<Self, InvalidCode> {
        Ok(Self {
            http: codes(http, 100..=599)?,
            grpc: codes(grpc, 0..=16)?,
        })
    }

    /// Whether another attempt should follow this failure.
    pub fn wants(&self, failure: FailureKind) -> bool {
        let (codes, code) = match failure {
            FailureKind::Http(code) => (&self.http, i32::from(code)),
            FailureKind::Grpc(code) => (&self.grpc, code),
            FailureKind::NoAnswer => return true,
        };
        codes
            .as_ref()
            .is_none_or(|codes| codes.iter().any(|range| range.contains(&code)))
    }
}

fn codes(list: &str, valid: RangeInclusive<i32>) -> Result<Option<StatusCodes>, InvalidCode> {
    let ranges = list
        .split(',')
        .filter(|part| !part.trim().is_empty())
        .map(|part| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let range = first
                .trim()
                .parse()
                .ok()
                .zip(last.trim().parse().ok())
                .map(|(first, last)| first..=last);
            let is_valid = |range: &RangeInclusive<i32>| {
                !range.is_empty() && valid.contains(range.start()) && valid.contains(range.end())
            };
            range.filter(is_valid).ok_or_else(|| InvalidCode {
                code: part.trim().chars().take(40).collect(),
                first: *valid.start(),
                last: *valid.end(),
            })
        });
    let ranges = ranges.collect::<Result<StatusCodes, _>>()?;
    Ok(Some(ranges).filter(|ranges| !ranges.is_empty()))
}

/// The attempts of one call.
#[derive(Debug, Clone)]
pub struct RetryAttempts<'a> {
    retry: &'a RetryPolicy,
    began: Instant,
    /// Attempts after the first one.
    made: u32,
}

impl<'a> RetryAttempts<'a> {
    /// `now`: when the first attempt begins.
    pub fn new(retry: &'a RetryPolicy, now: Instant) -> Self {
        Self {
            retry,
            began: now,
            made: 0,
        }
    }

    /// How many attempts there were after the first.
    pub fn made(&self) -> u32 {
        self.made
    }

    /// The pause before the next attempt, after one that failed; `None`: there is none. `random`:
    /// from 0 to 1.
    pub fn next(&mut self, failure: FailureKind, now: Instant, random: f64) -> Option<Duration> {
        self.next_within(Duration::MAX, failure, now, random)
    }

    /// Like [`next`](Self::next), for a call that times out after `left`. The pause is not longer
    /// than that.
    pub fn next_within(
        &mut self,
        left: Duration,
        failure: FailureKind,
        now: Instant,
        random: f64,
    ) -> Option<Duration> {
        let pause = self.retry.pause_after(self.made, failure, left, random)?;
        self.made += 1;
        (now.saturating_since(self.began).saturating_add(pause) <= LONGEST).then_some(pause)
    }
}

/// Limits retries to a tenth of all calls, so that a server that is too busy does not get several
/// times the load (Beyer et al., *Site Reliability Engineering*, 2016, chapter 21, "Handling
/// Overload"). One more retry is allowed each second, for callers with few calls. A budget begins
/// full, with ten retries.
#[derive(Debug)]
pub struct RetryBudget {
    /// Counted as time, because time that passes adds to it.
    balance: Duration,
    /// Until when the time is part of the balance.
    counted_at: Instant,
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self {
            balance: Self::FULL,
            counted_at: Instant::ZERO,
        }
    }
}

impl RetryBudget {
    const RETRY_COST: Duration = Duration::from_secs(1);
    const CALL_CREDIT: Duration = Duration::from_millis(100);
    const FULL: Duration = Duration::from_secs(10);

    /// Counts a call, before its first attempt.
    pub fn deposit(&mut self) {
        self.add(Self::CALL_CREDIT);
    }

    /// Takes one retry out. `false`: none is left.
    pub fn withdraw(&mut self, now: Instant) -> bool {
        self.add(now.saturating_since(self.counted_at));
        self.counted_at = now;
        let Some(rest) = self.balance.checked_sub(Self::RETRY_COST) else {
            return false;
        };
        self.balance = rest;
        true
    }

    fn add(&mut self, credit: Duration) {
        self.balance = self.balance.saturating_add(credit).min(Self::FULL);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const T: Instant = Instant(0);

    fn secs(secs: f64) -> Duration {
        Duration::from_secs_f64(secs)
    }

    #[test]
    fn lists_name_codes_and_ranges() {
        for (http, failure, wanted) in [
            ("", FailureKind::Http(404), true),
            ("500", FailureKind::Http(500), true),
            ("500", FailureKind::Http(501), false),
            ("200, 400-500,501", FailureKind::Http(420), true),
            ("200,400-500,501", FailureKind::Http(502), false),
            (",,", FailureKind::Http(502), true),
            ("500", FailureKind::Grpc(14), true),
            ("500", FailureKind::NoAnswer, true),
        ] {
            assert_eq!(
                RetryMatcher::parse(http, "").unwrap().wants(failure),
                wanted,
                "{http:?} {failure:?}"
            );
        }
        let grpc = RetryMatcher::parse("500-599", "1,2,5-7").unwrap();
        for (code, wanted) in [(1, true), (6, true), (14, false), (20, false), (-1, false)] {
            assert_eq!(grpc.wants(FailureKind::Grpc(code)), wanted, "{code}");
        }
    }

    #[test]
    fn an_invalid_code_is_refused() {
        for (http, grpc) in [
            ("11", ""),
            ("99-200", ""),
            ("500-400", ""),
            ("5xx", ""),
            ("1-2-3", ""),
            ("", "17"),
            ("", "-1"),
        ] {
            RetryMatcher::parse(http, grpc).expect_err(&format!("{http} {grpc}"));
        }
        let error = RetryMatcher::parse("11", "").unwrap_err().to_string();
        assert_eq!(
            error,
            "\"11\" is not a code or a range of codes from 100 to 599"
        );
    }

    #[test]
    fn constant_pauses_end_with_the_last_attempt() {
        let retry = RetryPolicy::constant(2, secs(1.0));
        let mut attempts = RetryAttempts::new(&retry, T);
        let next = |attempts: &mut RetryAttempts<'_>| attempts.next(FailureKind::NoAnswer, T, 0.5);
        assert_eq!(
            [(); 3].map(|()| next(&mut attempts)),
            [Some(secs(1.0)), Some(secs(1.0)), None]
        );
        assert_eq!(attempts.made(), 2);
    }

    #[test]
    fn exponential_pauses_grow_to_their_longest() {
        let retry = RetryPolicy {
            pause: RetryPause::Exponential { longest: secs(1.0) },
            most: None,
            matching: RetryMatcher::default(),
        };
        let mut attempts = RetryAttempts::new(&retry, T);
        for expected in [0.5, 0.75, 1.0, 1.0] {
            assert_eq!(
                attempts.next(FailureKind::Http(500), T, 0.5),
                Some(secs(expected))
            );
        }
        assert_eq!(
            attempts.next(FailureKind::Http(500), T, 0.0),
            Some(secs(0.5))
        );
        assert_eq!(
            attempts.next(FailureKind::Http(500), T, 1.0),
            Some(secs(1.5))
        );
    }

    #[test]
    fn the_limit_of_full_jitter_doubles_up_to_its_longest_and_to_the_time_that_is_left() {
        let pause = RetryPause::FullJitter {
            first: secs(1.0),
            longest: secs(6.0),
        };
        let retry = RetryPolicy {
            pause,
            most: None,
            matching: RetryMatcher::default(),
        };
        let mut attempts = RetryAttempts::new(&retry, T);
        for expected in [0.5, 1.0, 2.0, 3.0, 3.0] {
            assert_eq!(
                attempts.next(FailureKind::NoAnswer, T, 0.5),
                Some(secs(expected))
            );
        }
        assert_eq!(
            attempts.next_within(secs(2.0), FailureKind::NoAnswer, T, 0.5),
            Some(secs(1.0))
        );
    }

    #[test]
    fn a_budget_gains_a_retry_with_ten_calls_or_with_a_second() {
        let mut budget = RetryBudget::default();
        let retries =
            |budget: &mut RetryBudget, now| (0..100).take_while(|_| budget.withdraw(now)).count();
        assert_eq!(retries(&mut budget, T), 10);
        (0..20).for_each(|_| budget.deposit());
        assert_eq!(retries(&mut budget, T), 2);
        assert_eq!(retries(&mut budget, T.saturating_add(secs(3.0))), 3);
        assert_eq!(retries(&mut budget, T.saturating_add(secs(60.0))), 10);
    }

    proptest! {
        /// Even a policy without a limit gives up.
        #[test]
        fn every_policy_gives_up(
            pause in 0..20_000_u64, exponential: bool, random in 0.0..1.0, took in 1_000_000..60_000_000_u64,
        ) {
            let pause = Duration::from_millis(pause);
            let pause = if exponential { RetryPause::Exponential { longest: pause } } else { RetryPause::Constant(pause) };
            let retry = RetryPolicy { pause, most: None, matching: RetryMatcher::default() };
            let (mut attempts, mut now) = (RetryAttempts::new(&retry, T), Instant(took));
            while let Some(pause) = attempts.next(FailureKind::NoAnswer, now, random) {
                now = now.saturating_add(pause);
                prop_assert!(now.saturating_since(T) <= LONGEST);
                now = now.saturating_add(Duration::from_micros(took));
            }
        }
    }
}
