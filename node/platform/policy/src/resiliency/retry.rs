//! Which failed calls are tried again, and after which delays.
//!
//! A policy lists status codes of HTTP and of gRPC. Without a list for a protocol, all of its
//! failures are tried again. A call without any response is always tried again. Even without
//! another limit, a call is abandoned after [`MAX_ELAPSED_TIME`], because it holds a connection and
//! memory of the node while it waits.
//!
//! Each retry loop uses [`RetryAttempts`]; the loop itself only sends and
//! sleeps. Delays are randomised so that callers do not retry together (Marc Brooker, "Exponential
//! Backoff And Jitter", AWS Architecture Blog, 2015). A [`RetryBudget`] limits the retries of many
//! calls together.

use std::ops::RangeInclusive;
use std::time::Duration;

use callboard_types::Backoff;
use callboard_util::Instant;

/// The time after its first attempt beyond which a call is not retried.
pub const MAX_ELAPSED_TIME: Duration = Duration::from_secs(15 * 60);

/// The first delay of an exponential backoff. It grows by `MULTIPLIER`, and varies randomly by up
/// to `JITTER` of itself.
const INITIAL_DELAY: Duration = Duration::from_millis(500);
const MULTIPLIER: f64 = 1.5;
const JITTER: f64 = 0.5;

/// A policy for failed calls.
#[derive(Debug, Clone, PartialEq)]
pub struct RetryPolicy {
    /// The time between two attempts.
    pub backoff: RetryBackoff,
    /// The maximum number of attempts after the first. If `None`, only [`MAX_ELAPSED_TIME`] limits
    /// them.
    pub max_retries: Option<u32>,
    /// Which failures are tried again.
    pub matching: RetryMatcher,
}

/// The backoff: how long a call waits before its next attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryBackoff {
    /// A fixed delay.
    Constant(Duration),
    /// Dapr's `exponential`: half a second at first, then 1.5 times the one before. Each varies by
    /// up to a half.
    Exponential {
        /// The maximum delay, before jitter is applied.
        max_delay: Duration,
    },
    /// A random time between zero and a limit that doubles with each retry.
    FullJitter {
        /// The limit before the first retry.
        initial_delay: Duration,
        /// The maximum value of the limit.
        max_delay: Duration,
    },
}

impl RetryPolicy {
    /// Creates a policy that retries any failure up to `max_retries` times, `delay` apart.
    pub const fn constant(max_retries: u32, delay: Duration) -> Self {
        Self {
            backoff: RetryBackoff::Constant(delay),
            max_retries: Some(max_retries),
            matching: RetryMatcher {
                http: None,
                grpc: None,
            },
        }
    }

    /// Returns the delay after a failure that follows `retries` retries, or `None` if the call must
    /// not be retried.
    ///
    /// The delay is at most `remaining`. `random` is between 0 and 1. [`MAX_ELAPSED_TIME`] is not
    /// checked here.
    pub fn delay_after(
        &self,
        retries: u32,
        failure: FailureKind,
        remaining: Duration,
        random: f64,
    ) -> Option<Duration> {
        if self
            .max_retries
            .is_some_and(|max_retries| retries >= max_retries)
            || !self.matching.should_retry(failure)
        {
            return None;
        }

        let delay = match self.backoff {
            RetryBackoff::Constant(delay) => delay,
            RetryBackoff::Exponential { max_delay } => {
                // Beyond this many retries, the delay is at its maximum in any case.
                let grown =
                    INITIAL_DELAY.as_secs_f64() * MULTIPLIER.powi(retries.min(1_000) as i32);
                let delay = grown.min(max_delay.as_secs_f64());
                Duration::from_secs_f64(
                    delay * (1.0 - JITTER + 2.0 * JITTER * random.clamp(0.0, 1.0)),
                )
            }
            RetryBackoff::FullJitter {
                initial_delay,
                max_delay,
            } => {
                let limit = Backoff::new(initial_delay.min(max_delay), max_delay)
                    .nth_delay(retries)
                    .min(remaining);
                limit.mul_f64(random.clamp(0.0, 1.0))
            }
        };
        Some(delay.min(remaining))
    }
}

/// How a call has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The status of the response.
    Http(u16),
    /// The code as received, known or not.
    Grpc(i32),
    /// There was no response.
    NoResponse,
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
    /// Parses lists of codes such as `500-599,429`. An empty list matches all codes.
    ///
    /// # Errors
    ///
    /// A part is not a code or range, or is outside 100 to 599 for HTTP, or 0 to 16 for gRPC.
    pub fn parse(http: &str, grpc: &str) -> Result<Self, InvalidCode> {
        Ok(Self {
            http: parse_codes(http, 100..=599)?,
            grpc: parse_codes(grpc, 0..=16)?,
        })
    }

    /// Whether another attempt should follow this failure.
    pub fn should_retry(&self, failure: FailureKind) -> bool {
        let (codes, code) = match failure {
            FailureKind::Http(code) => (&self.http, i32::from(code)),
            FailureKind::Grpc(code) => (&self.grpc, code),
            FailureKind::NoResponse => return true,
        };
        codes
            .as_ref()
            .is_none_or(|codes| codes.iter().any(|range| range.contains(&code)))
    }
}

fn parse_codes(list: &str, valid: RangeInclusive<i32>) -> Result<Option<StatusCodes>, InvalidCode> {
    let ranges = list
        .split(',')
        .filter(|part| !part.trim().is_empty())
        .map(|part| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let range = match (first.trim().parse::<i32>(), last.trim().parse::<i32>()) {
                (Ok(first), Ok(last)) => Some(first..=last),
                (Err(_), _) | (_, Err(_)) => None,
            };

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
    policy: &'a RetryPolicy,
    began: Instant,
    /// Attempts after the first one.
    retries: u32,
}

impl<'a> RetryAttempts<'a> {
    /// Starts counting for a call whose first attempt begins at `now`.
    pub fn new(policy: &'a RetryPolicy, now: Instant) -> Self {
        Self {
            policy,
            began: now,
            retries: 0,
        }
    }

    /// How many attempts there were after the first.
    pub fn retries(&self) -> u32 {
        self.retries
    }

    /// Records a failed attempt and returns the delay before the next one, or `None` to give up.
    /// `random` is between 0 and 1.
    pub fn next(&mut self, failure: FailureKind, now: Instant, random: f64) -> Option<Duration> {
        self.next_within(Duration::MAX, failure, now, random)
    }

    /// Returns the next delay like [`next`](Self::next), but at most `remaining`, the time until
    /// the call times out.
    pub fn next_within(
        &mut self,
        remaining: Duration,
        failure: FailureKind,
        now: Instant,
        random: f64,
    ) -> Option<Duration> {
        let delay = self
            .policy
            .delay_after(self.retries, failure, remaining, random)?;
        self.retries += 1;
        (now.saturating_since(self.began).saturating_add(delay) <= MAX_ELAPSED_TIME)
            .then_some(delay)
    }
}

/// Limits retries to a tenth of all calls, so that a server that is too busy does not get several
/// times the load (Beyer et al., *Site Reliability Engineering*, 2016, chapter 21, "Handling
/// Overload"). One more retry is allowed each second, for callers with few calls. A budget begins
/// full, with ten retries.
#[derive(Debug)]
pub struct RetryBudget {
    /// The available retries, counted as time, because time that passes adds to it.
    balance: Duration,
    /// The instant up to which elapsed time has been added to the balance.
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

    /// Takes one retry from the budget. Returns `false` if none is left.
    pub fn withdraw(&mut self, now: Instant) -> bool {
        self.add(now.saturating_since(self.counted_at));
        self.counted_at = now;

        let Some(balance) = self.balance.checked_sub(Self::RETRY_COST) else {
            return false;
        };
        self.balance = balance;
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
            ("500", FailureKind::NoResponse, true),
        ] {
            assert_eq!(
                RetryMatcher::parse(http, "").unwrap().should_retry(failure),
                wanted,
                "{http:?} {failure:?}"
            );
        }
        let grpc = RetryMatcher::parse("500-599", "1,2,5-7").unwrap();
        for (code, wanted) in [(1, true), (6, true), (14, false), (20, false), (-1, false)] {
            assert_eq!(grpc.should_retry(FailureKind::Grpc(code)), wanted, "{code}");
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
        let next =
            |attempts: &mut RetryAttempts<'_>| attempts.next(FailureKind::NoResponse, T, 0.5);
        assert_eq!(
            [(); 3].map(|()| next(&mut attempts)),
            [Some(secs(1.0)), Some(secs(1.0)), None]
        );
        assert_eq!(attempts.retries(), 2);
    }

    #[test]
    fn exponential_pauses_grow_to_their_longest() {
        let retry = RetryPolicy {
            backoff: RetryBackoff::Exponential {
                max_delay: secs(1.0),
            },
            max_retries: None,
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
        let pause = RetryBackoff::FullJitter {
            initial_delay: secs(1.0),
            max_delay: secs(6.0),
        };
        let retry = RetryPolicy {
            backoff: pause,
            max_retries: None,
            matching: RetryMatcher::default(),
        };
        let mut attempts = RetryAttempts::new(&retry, T);
        for expected in [0.5, 1.0, 2.0, 3.0, 3.0] {
            assert_eq!(
                attempts.next(FailureKind::NoResponse, T, 0.5),
                Some(secs(expected))
            );
        }
        assert_eq!(
            attempts.next_within(secs(2.0), FailureKind::NoResponse, T, 0.5),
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
            let pause = if exponential { RetryBackoff::Exponential { max_delay: pause } } else { RetryBackoff::Constant(pause) };
            let retry = RetryPolicy { backoff: pause, max_retries: None, matching: RetryMatcher::default() };
            let (mut attempts, mut now) = (RetryAttempts::new(&retry, T), Instant(took));
            while let Some(pause) = attempts.next(FailureKind::NoResponse, now, random) {
                now = now.saturating_add(pause);
                prop_assert!(now.saturating_since(T) <= MAX_ELAPSED_TIME);
                now = now.saturating_add(Duration::from_micros(took));
            }
        }
    }
}
