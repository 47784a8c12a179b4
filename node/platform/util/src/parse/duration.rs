//! Parses and formats due times, periods, TTLs and duration flags.
//!
//! The grammar is the union of what Dapr accepts on timers and on reminders and of what its SDKs
//! send:
//!
//! | form | dueTime, ttl | period |
//! |---|---|---|
//! | Go duration: `1h2m3s4ms`, `1.5h`, `24h0m1s250ms0µs` (U+00B5 or U+03BC), `-1m`, `0` | yes | yes |
//! | ISO 8601 duration: `P1Y2M3W4DT5H6M7.5S`, lower case too, units in any order, `P` and `PT` are zero | yes | yes |
//! | `Rn/` before an ISO 8601 duration; `Rn` or `Rn/` alone (no interval) | no | yes, n > 0 |
//! | RFC 3339 instant, with or without a fraction of a second | yes | no |
//! | empty | none | none |
//!
//! Years and months are calendar lengths; days and weeks are 24 and 168 hours, which in UTC is
//! always right. A fraction of a year must be whole months, and a month has no fraction.
//!
//! *Invariants.* No text makes a function here panic or loop beyond its length; no result is
//! earlier than the text says (remainders below a microsecond are rounded up, since instants are
//! whole microseconds).
//!
//! Unlike Dapr, the parser does not skip unknown characters inside an ISO duration, which would
//! turn a typo into a period of zero. Cron expressions are not parsed here.
//!
//! Sources: `ParseDuration` and `Duration.String` of Go's package `time`; ISO 8601 for durations
//! and recurring intervals; RFC 3339, section 5.6.

use std::time::Duration;

use callboard_types::Timestamp;
use chrono::{DateTime, Months};

/// The maximum length of the input, in bytes. Longer texts are refused.
pub const MAX_TIME_TEXT: usize = 256;

/// The maximum number of characters that an error quotes from the input.
const MAX_EXCERPT_CHARS: usize = 64;

const NANOS_PER_MICRO: i128 = 1_000;
const NANOS_PER_MILLI: i128 = 1_000_000;
const NANOS_PER_SEC: i128 = 1_000_000_000;
const NANOS_PER_MINUTE: i128 = 60 * NANOS_PER_SEC;
const NANOS_PER_HOUR: i128 = 60 * NANOS_PER_MINUTE;
const NANOS_PER_DAY: i128 = 24 * NANOS_PER_HOUR;
const NANOS_PER_WEEK: i128 = 7 * NANOS_PER_DAY;

/// An error from parsing a time or a duration. The messages are Dapr's; callers prefix their
/// context.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A period, a flag or a configuration field is not a duration.
    #[error("unsupported duration format: {0}")]
    Duration(String),
    /// A due time or TTL is neither an instant nor a duration.
    #[error("unsupported time/duration format: {0}")]
    Time(String),
    /// The text has `Rn` where only one instant is allowed.
    #[error("repetitions are not allowed")]
    Repetitions,
    /// The text has `R0`.
    #[error("has zero repetitions")]
    ZeroRepetitions,
}

impl Error {
    fn duration(text: &str) -> Self {
        Error::Duration(excerpt(text))
    }

    fn time(text: &str) -> Self {
        Error::Time(excerpt(text))
    }
}

/// A Go duration: nanoseconds, possibly negative.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SignedNanos(pub i64);

impl SignedNanos {
    /// Converts to a `Duration`, or returns `None` if the value is negative.
    pub fn to_duration(self) -> Option<Duration> {
        u64::try_from(self.0).ok().map(Duration::from_nanos)
    }
}

/// A length of time: calendar months, then an exact part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CalendarInterval {
    months: u32,
    /// The exact part. Negative only when it comes from a Go duration; then `months` is 0.
    nanos: i128,
}

impl CalendarInterval {
    /// The empty interval. As a period it means "does not repeat".
    pub const ZERO: CalendarInterval = CalendarInterval {
        months: 0,
        nanos: 0,
    };

    /// Whether both the months and the exact part are zero.
    pub fn is_zero(self) -> bool {
        self == Self::ZERO
    }

    /// Whether the interval is negative, which only a Go duration can be.
    pub fn is_negative(self) -> bool {
        self.nanos < 0
    }

    /// Whether its length depends on the date at which it begins.
    pub fn is_calendar(self) -> bool {
        self.months != 0
    }

    /// Rounds up to whole microseconds, so that repeated addition never falls short of the parsed
    /// length.
    pub fn round_up(self) -> Self {
        Self {
            months: self.months,
            nanos: ceil_micros(self.nanos).saturating_mul(NANOS_PER_MICRO),
        }
    }

    /// Multiplies the interval by `count`. Returns `None` on overflow.
    pub fn checked_mul(self, count: u64) -> Option<Self> {
        let months = u64::from(self.months)
            .checked_mul(count)
            .and_then(|m| u32::try_from(m).ok())?;
        Some(Self {
            months,
            nanos: self.nanos.checked_mul(i128::from(count))?,
        })
    }

    /// Adds this interval to `base`: months first (the day is kept, or becomes the last of a
    /// shorter month), then the exact part. Returns `None` when the result is not a representable
    /// instant.
    pub fn after(self, base: Timestamp) -> Option<Timestamp> {
        let after_months = if self.months == 0 {
            base.as_micros()
        } else {
            let date = DateTime::from_timestamp_micros(base.as_micros())?;
            date.checked_add_months(Months::new(self.months))?
                .timestamp_micros()
        };

        let micros = i64::try_from(ceil_micros(self.nanos)).ok()?;
        after_months.checked_add(micros).map(Timestamp)
    }

    /// Formats the interval as Go does. Returns `None` if it has months or is negative.
    pub fn to_go_string(self) -> Option<String> {
        if self.is_calendar() {
            return None;
        }
        u128::try_from(self.nanos).ok().map(format_nanos)
    }
}

/// A parsed due time or TTL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DueTime {
    /// An RFC 3339 instant.
    At(Timestamp),
    /// A length of time after a base that the caller chooses.
    In(CalendarInterval),
}

impl DueTime {
    /// Resolves the due time against `base`. Returns `None` if the instant is not representable.
    pub fn resolve(self, base: Timestamp) -> Option<Timestamp> {
        match self {
            DueTime::At(instant) => Some(instant),
            DueTime::In(interval) => interval.after(base),
        }
    }
}

/// A parsed period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepeatPeriod {
    /// The time between two firings; zero for `Rn` alone.
    pub interval: CalendarInterval,
    /// The total number of firings, at least 1, or `None` for no limit.
    pub repeats: Option<u64>,
}

/// Parses a due time or a ttl. Empty is `None`.
///
/// # Errors
///
/// `Repetitions` for a text with `Rn`; `Time` for any other text outside the grammar.
pub fn parse_due_time(text: &str) -> Result<Option<DueTime>, Error> {
    if text.is_empty() {
        return Ok(None);
    }
    if text.len() > MAX_TIME_TEXT {
        return Err(Error::time(text));
    }

    if let Some(instant) = parse_instant(text) {
        return Ok(Some(DueTime::At(instant)));
    }
    match parse_period(text) {
        Ok(Some(RepeatPeriod {
            interval,
            repeats: None,
        })) => Ok(Some(DueTime::In(interval))),
        Ok(Some(RepeatPeriod {
            interval: _,
            repeats: Some(_),
        }))
        | Err(Error::ZeroRepetitions | Error::Repetitions) => Err(Error::Repetitions),
        Ok(None) | Err(Error::Duration(_) | Error::Time(_)) => Err(Error::time(text)),
    }
}

/// Parses a period. Empty is `None`; `Rn` without a duration is an interval of zero. A leading
/// `@every` is ignored: the API shows periods with it, and what it shows can be registered again.
///
/// # Errors
///
/// `ZeroRepetitions` for `R0`; `Duration` for a text outside the grammar.
pub fn parse_period(text: &str) -> Result<Option<RepeatPeriod>, Error> {
    let text = text.strip_prefix("@every ").map_or(text, str::trim);
    if text.is_empty() {
        return Ok(None);
    }
    if text.len() > MAX_TIME_TEXT || !text.starts_with(['R', 'r']) {
        return parse_interval(text).map(|interval| {
            Some(RepeatPeriod {
                interval,
                repeats: None,
            })
        });
    }

    let (count, rest) = text[1..].split_once('/').unwrap_or((&text[1..], ""));
    if count.is_empty() || !count.bytes().all(|b| b.is_ascii_digit()) {
        return Err(Error::duration(text));
    }
    let repeats: u64 = count.parse().map_err(|_| Error::duration(text))?;
    let interval = if rest.is_empty() {
        CalendarInterval::ZERO
    } else {
        parse_iso(rest).ok_or_else(|| Error::duration(text))?
    };
    if repeats == 0 {
        return Err(Error::ZeroRepetitions);
    }

    Ok(Some(RepeatPeriod {
        interval,
        repeats: Some(repeats),
    }))
}

/// Parses an ISO 8601 or a Go duration, without repetitions.
///
/// # Errors
///
/// `Duration`: the text is neither, is longer than 256 bytes, or its value overflows.
pub fn parse_interval(text: &str) -> Result<CalendarInterval, Error> {
    if text.len() > MAX_TIME_TEXT {
        return Err(Error::duration(text));
    }

    if text.starts_with(['P', 'p']) {
        return parse_iso(text).ok_or_else(|| Error::duration(text));
    }
    parse_go(text).map(|SignedNanos(nanos)| CalendarInterval {
        months: 0,
        nanos: i128::from(nanos),
    })
}

/// Parses a Go duration: one or more decimal numbers with a unit (`ns us µs ms s m h`), an optional
/// sign, or `0`.
///
/// # Errors
///
/// `Duration`: the text is not a Go duration, is longer than 256 bytes, or means more than about
/// 292 years.
pub fn parse_go(text: &str) -> Result<SignedNanos, Error> {
    parse_go_nanos(text, NANOS_PER_HOUR)
        .map(SignedNanos)
        .ok_or_else(|| Error::duration(text))
}

/// Parses a duration like [`parse_go`], with the additional unit `d` for 24 hours.
///
/// # Errors
///
/// The text is not such a duration.
pub fn parse_go_with_days(text: &str) -> Result<SignedNanos, Error> {
    parse_go_nanos(text, NANOS_PER_DAY)
        .map(SignedNanos)
        .ok_or_else(|| Error::duration(text))
}

/// Parses a non-negative Go duration, for flags and configuration.
///
/// # Errors
///
/// `Duration`: [`parse_go`] refuses the text, or it is negative.
pub fn parse_go_duration(text: &str) -> Result<Duration, Error> {
    parse_go(text)?
        .to_duration()
        .ok_or_else(|| Error::duration(text))
}

/// Formats a duration exactly as Go prints it: `1h0m0s`, `1m30s`, `1.5s`, `500ms`, `100µs`, `1ns`,
/// `0s`.
pub fn format_go(span: Duration) -> String {
    format_nanos(span.as_nanos())
}

fn format_nanos(nanos: u128) -> String {
    const SEC: u128 = 1_000_000_000;
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}µs", format_decimal(nanos, 1_000)),
        1_000_000..SEC => format!("{}ms", format_decimal(nanos, 1_000_000)),
        _ => {
            let minutes = nanos / SEC / 60;
            let seconds = format_decimal(nanos % (60 * SEC), SEC);
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{seconds}s"),
                (0, m) => format!("{m}m{seconds}s"),
                (h, m) => format!("{h}h{m}m{seconds}s"),
            }
        }
    }
}

/// Formats `value / unit` without trailing zeros; `unit` is a power of ten.
fn format_decimal(value: u128, unit: u128) -> String {
    let whole = value / unit;
    let fraction = value % unit;
    if fraction == 0 {
        return whole.to_string();
    }

    let width = unit.ilog10() as usize;
    format!(
        "{whole}.{}",
        format!("{fraction:0width$}").trim_end_matches('0')
    )
}

/// Parses an RFC 3339 instant, rounding up to whole microseconds.
fn parse_instant(text: &str) -> Option<Timestamp> {
    let date = DateTime::parse_from_rfc3339(text).ok()?;
    let micros = date.timestamp().checked_mul(1_000_000)?;
    micros
        .checked_add(i64::from(date.timestamp_subsec_nanos().div_ceil(1_000)))
        .map(Timestamp)
}

/// Parses a Go duration into nanoseconds. Accepts `d` only if `largest_unit` is at least a day.
fn parse_go_nanos(text: &str, largest_unit: i128) -> Option<i64> {
    if text.len() > MAX_TIME_TEXT {
        return None;
    }

    let (negative, mut rest) = match text.as_bytes().first()? {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    if rest == "0" {
        return Some(0);
    }
    if rest.is_empty() {
        return None;
    }

    let mut total: i128 = 0;
    while !rest.is_empty() {
        let (number, after) = DecimalNumber::split(rest, &['.'])?;
        let end = after
            .find(|c: char| c == '.' || c.is_ascii_digit())
            .unwrap_or(after.len());
        let unit = match &after[..end] {
            "ns" => 1,
            "us" | "\u{b5}s" | "\u{3bc}s" => NANOS_PER_MICRO,
            "ms" => NANOS_PER_MILLI,
            "s" => NANOS_PER_SEC,
            "m" => NANOS_PER_MINUTE,
            "h" => NANOS_PER_HOUR,
            "d" if largest_unit >= NANOS_PER_DAY => NANOS_PER_DAY,
            _ => return None,
        };
        total = total.checked_add(number.scaled(unit)?)?;
        rest = &after[end..];
    }

    let signed = if negative {
        total.checked_neg()?
    } else {
        total
    };
    i64::try_from(signed).ok()
}

/// Parses an ISO 8601 duration (`P…`) without repetitions.
fn parse_iso(text: &str) -> Option<CalendarInterval> {
    let mut rest = text.strip_prefix(['P', 'p'])?;
    let mut in_time_part = false;
    let mut months: i128 = 0;
    let mut nanos: i128 = 0;

    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix(['T', 't']) {
            if in_time_part {
                return None;
            }
            in_time_part = true;
            rest = after;
            continue;
        }

        let (number, after) = DecimalNumber::split(rest, &['.', ','])?;
        let unit = after.chars().next()?.to_ascii_uppercase();
        match (in_time_part, unit) {
            (false, 'Y') => months = months.checked_add(number.scaled_exactly(12)?)?,
            (false, 'M') => months = months.checked_add(number.scaled_exactly(1)?)?,
            (false, 'W') => nanos = nanos.checked_add(number.scaled(NANOS_PER_WEEK)?)?,
            (false, 'D') => nanos = nanos.checked_add(number.scaled(NANOS_PER_DAY)?)?,
            (true, 'H') => nanos = nanos.checked_add(number.scaled(NANOS_PER_HOUR)?)?,
            (true, 'M') => nanos = nanos.checked_add(number.scaled(NANOS_PER_MINUTE)?)?,
            (true, 'S') => nanos = nanos.checked_add(number.scaled(NANOS_PER_SEC)?)?,
            _ => return None,
        }
        rest = &after[1..];
    }

    Some(CalendarInterval {
        months: u32::try_from(months).ok()?,
        nanos,
    })
}

/// A decimal number: `whole + fraction / 10^digits`.
struct DecimalNumber {
    whole: i128,
    fraction: i128,
    digits: u32,
}

impl DecimalNumber {
    /// Digits of a fraction that can matter for a result in nanoseconds.
    const FRACTION_DIGITS: usize = 18;

    /// Takes a number from the front; `None` when there is none. One of its parts may be empty
    /// (`.5s`, `5.s`).
    fn split<'a>(text: &'a str, decimal_points: &[char]) -> Option<(DecimalNumber, &'a str)> {
        let end = digits_end(text);
        let whole_text = &text[..end];
        let mut rest = &text[end..];
        let mut fraction_text = "";
        if let Some(after) = rest.strip_prefix(decimal_points) {
            let end = digits_end(after);
            fraction_text = &after[..end];
            rest = &after[end..];
        }
        if whole_text.is_empty() && fraction_text.is_empty() {
            return None;
        }

        let whole = if whole_text.is_empty() {
            0
        } else {
            i128::from(whole_text.parse::<u64>().ok()?)
        };
        let significant = &fraction_text[..fraction_text.len().min(Self::FRACTION_DIGITS)];
        let fraction = if significant.is_empty() {
            0
        } else {
            significant.parse().ok()?
        };

        Some((
            DecimalNumber {
                whole,
                fraction,
                digits: u32::try_from(significant.len()).ok()?,
            },
            rest,
        ))
    }

    /// Multiplies the number by `unit`, rounding down.
    fn scaled(&self, unit: i128) -> Option<i128> {
        let fraction = self.fraction.checked_mul(unit)? / 10_i128.pow(self.digits);
        self.whole.checked_mul(unit)?.checked_add(fraction)
    }

    /// Multiplies the number by `unit`. Returns `None` if the product is not whole.
    fn scaled_exactly(&self, unit: i128) -> Option<i128> {
        let product = self.fraction.checked_mul(unit)?;
        if product % 10_i128.pow(self.digits) != 0 {
            return None;
        }
        self.scaled(unit)
    }
}

fn digits_end(text: &str) -> usize {
    text.bytes()
        .position(|b| !b.is_ascii_digit())
        .unwrap_or(text.len())
}

fn ceil_micros(nanos: i128) -> i128 {
    let micros = nanos.div_euclid(NANOS_PER_MICRO);
    if nanos.rem_euclid(NANOS_PER_MICRO) == 0 {
        micros
    } else {
        micros + 1
    }
}

/// Truncates a refused text to a length that fits into a log line.
pub fn excerpt(text: &str) -> String {
    match text.char_indices().nth(MAX_EXCERPT_CHARS) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}...", &text[..end]),
    }
}

#[cfg(test)]
mod tests;
