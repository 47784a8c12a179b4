//! Reads the times that operators type: RFC 3339, a date or a time in UTC, or a duration from now.

use callboard_http::error::ApiError;
use callboard_types::Timestamp;
use callboard_util::parse::duration::parse_go_duration;
use chrono::DateTime;

/// Parses a time, where a duration counts back from `now`.
pub fn parse_past(parameter: &str, text: &str, now: Timestamp) -> Result<Timestamp, ApiError> {
    parse_time(parameter, text, |micros| {
        now.as_micros().saturating_sub(micros)
    })
}

/// Parses a time, where a duration counts forward from `now`.
pub fn parse_future(parameter: &str, text: &str, now: Timestamp) -> Result<Timestamp, ApiError> {
    parse_time(parameter, text, |micros| {
        now.as_micros().saturating_add(micros)
    })
}

fn parse_time(
    parameter: &str,
    text: &str,
    from_now: impl FnOnce(i64) -> i64,
) -> Result<Timestamp, ApiError> {
    let parse_with_suffix = |suffix| DateTime::parse_from_rfc3339(&format!("{text}{suffix}")).ok();
    // The suffixes complete a time without a zone, or a bare date, to RFC 3339.
    let instant = ["", "Z", "T00:00:00Z"]
        .into_iter()
        .find_map(parse_with_suffix)
        .map(|time| time.timestamp_micros());
    let duration = parse_go_duration(text)
        .ok()
        .and_then(|span| i64::try_from(span.as_micros()).ok());

    let expected = "a time such as 2025-01-31T08:00:00Z, a date, or a duration such as 90m or 720h";
    let time = instant
        .or(duration.map(from_now))
        .map(Timestamp::from_micros);
    time.ok_or_else(|| ApiError::bad_request(format!("{parameter} must be {expected}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_an_instant_a_date_or_a_duration() {
        let now = Timestamp::from_secs(10_000);
        for (text, seconds) in [
            ("1970-01-01T01:00:05+01:00", Some(5)),
            ("1970-01-01T00:00:05", Some(5)),
            ("1970-01-02", Some(86_400)),
            ("1.5h", Some(4_600)),
            ("-1h", None),
            ("30", None),
            ("yesterday", None),
        ] {
            assert_eq!(
                parse_past("before", text, now).ok().map(Timestamp::as_secs),
                seconds,
                "{text}"
            );
        }
        assert_eq!(
            parse_future("at", "1m", now).ok(),
            Some(Timestamp::from_secs(10_060))
        );
    }
}
