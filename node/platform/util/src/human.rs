//! Human-readable numbers, sizes and times, for commands, the web console and messages.
//!
//! A format that another program defines, such as a duration of Go, belongs to the code of that
//! interface.

use std::fmt::Display;

use callboard_types::Timestamp;
use chrono::{DateTime, SecondsFormat};

/// Whether a character may control a terminal, break a line, or change the order in which a text is
/// shown (the Unicode property `Bidi_Control`).
pub fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

/// Writes each [unprintable](is_unprintable) character as in JSON: `\u001b`.
pub fn escape_unprintable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_unprintable(character) {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Formats a whole number with commas between its thousands: `1,234,567`.
pub fn count(number: impl Display) -> String {
    let mut text = number.to_string();
    let first_digit = if text.starts_with('-') { "-".len() } else { 0 };
    for index in (first_digit + 1..text.len()).rev().skip(2).step_by(3) {
        text.insert(index, ',');
    }
    text
}

/// Formats a whole number with its singular or plural: `1 node runs`, `2 nodes run`.
pub fn pluralize(number: impl Display, singular: &str, plural: &str) -> String {
    let number = count(number);
    format!("{number} {}", if number == "1" { singular } else { plural })
}

/// Formats a measured value: `0.42`, `7.3`, `1,250`. A negative one is `0`.
pub fn rounded(value: f64) -> String {
    match value {
        ..=0.0 => "0".to_owned(),
        ..0.995 => format!("{value:.2}"),
        ..9.95 => format!("{value:.1}"),
        _ => count(format_args!("{value:.0}")),
    }
}

/// Formats a duration that was measured in milliseconds: `0.42 ms`, `1.5 s`, `10 min`.
pub fn millis(millis: f64) -> String {
    match millis {
        ..999.5 => format!("{} ms", rounded(millis)),
        ..90_000.0 => format!("{} s", rounded(millis / 1e3)),
        ..5_400_000.0 => format!("{:.0} min", millis / 6e4),
        ..172_800_000.0 => format!("{:.0} h", millis / 3.6e6),
        _ => format!("{} days", count(format_args!("{:.0}", millis / 8.64e7))),
    }
}

/// Formats a duration that is known only in whole seconds, such as an age: `2 s`, `10 min`.
pub fn seconds(seconds: u64) -> String {
    if seconds < 10 {
        format!("{seconds} s")
    } else {
        millis(seconds as f64 * 1e3)
    }
}

/// Formats the period of a reminder. The Python SDK writes `0h0m5s0ms0μs`, which becomes `5s`.
/// Other texts do not change.
pub fn period(period: &str) -> String {
    if !period.ends_with("μs") {
        return period.to_owned();
    }

    let mut rest = period;
    let mut stripped = String::new();
    while let Some(unit_start) = rest.find(|c: char| !c.is_ascii_digit()) {
        let end = rest[unit_start..]
            .find(|c: char| c.is_ascii_digit())
            .map_or(rest.len(), |next| unit_start + next);
        if &rest[..unit_start] != "0" {
            stripped.push_str(&rest[..end]);
        }
        rest = &rest[end..];
    }

    if stripped.is_empty() {
        period.to_owned()
    } else {
        stripped
    }
}

/// Formats a number of bytes: `12 B`, `3.0 MiB`, `40 GiB`.
pub fn size(bytes: u64) -> String {
    let units = [("GiB", 1_u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units.into_iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{} {name}", rounded(bytes as f64 / unit as f64)),
        None => format!("{bytes} B"),
    }
}

/// Formats a time in UTC with milliseconds: `2026-03-01T12:00:00.000Z`. Up to the year 9999, the
/// texts sort like their times.
pub fn rfc3339(at: Timestamp) -> String {
    DateTime::from_timestamp_micros(at.as_micros()).map_or_else(
        || "beyond the calendar".to_owned(),
        |at| at.to_rfc3339_opts(SecondsFormat::Millis, true),
    )
}

/// Describes an app's failed response by its status and the start of its body, in one line.
pub fn failed_response(status: impl Display, body: &[u8]) -> String {
    const MAX_QUOTED_BYTES: usize = 300;

    let start = String::from_utf8_lossy(&body[..body.len().min(MAX_QUOTED_BYTES)]);
    let words: Vec<&str> = start.split_whitespace().collect();
    match escape_unprintable(&words.join(" ")).as_str() {
        "" => format!("the app has answered {status}"),
        text => format!("the app has answered {status}: {text}"),
    }
}

/// Truncates a text to `limit` characters, and appends an ellipsis if it was longer.
pub fn ellipsize(text: &str, limit: usize) -> String {
    match text.char_indices().nth(limit) {
        Some((end, _)) => format!("{}\u{2026}", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_separated() {
        assert_eq!(
            [0, 999, 1_000, 1_234_567].map(count),
            ["0", "999", "1,000", "1,234,567"]
        );
        assert_eq!([-999, -1_000].map(count), ["-999", "-1,000"]);
        assert_eq!(
            [999.4, 999.6, 123_456.0, 1e6].map(rounded),
            ["999", "1,000", "123,456", "1,000,000"]
        );
    }

    #[test]
    fn only_one_has_the_singular() {
        assert_eq!(
            [0, 1, 1_001].map(|number| pluralize(number, "node", "nodes")),
            ["0 nodes", "1 node", "1,001 nodes"]
        );
    }

    #[test]
    fn a_duration_has_few_digits_and_a_unit() {
        let table = [
            (-1.0, "0 ms"),
            (0.0, "0 ms"),
            (0.42, "0.42 ms"),
            (7.26, "7.3 ms"),
            (9.96, "10 ms"),
            (250.0, "250 ms"),
            (999.6, "1.0 s"),
            (1_500.0, "1.5 s"),
            (55_000.0, "55 s"),
            (600_000.0, "10 min"),
            (7_200_000.0, "2 h"),
            (172_800_000.0, "2 days"),
        ];
        for (value, expected) in table {
            assert_eq!(millis(value), expected, "{value}");
        }
        assert_eq!(
            [0, 9, 10, 89, 300].map(seconds),
            ["0 s", "9 s", "10 s", "89 s", "5 min"]
        );
    }

    #[test]
    fn a_size_has_the_largest_unit_that_fits() {
        assert_eq!(
            [12, 1_024, 3 << 20, 40 << 30].map(size),
            ["12 B", "1.0 KiB", "3.0 MiB", "40 GiB"]
        );
    }

    #[test]
    fn every_time_has_a_text() {
        let texts = [1_500_999, i64::MAX]
            .map(Timestamp::from_micros)
            .map(rfc3339);
        assert_eq!(texts, ["1970-01-01T00:00:01.500Z", "beyond the calendar"]);
    }

    #[test]
    fn a_text_is_cut_between_characters() {
        assert_eq!(
            ["", "äö", "äöü"].map(|text| ellipsize(text, 2)),
            ["", "äö", "äö\u{2026}"]
        );
    }

    #[test]
    fn a_period_is_shown_without_its_zeros() {
        for (text, shown) in [
            ("0h0m5s0ms0μs", "5s"),
            ("1h30m0s0ms0μs", "1h30m"),
            ("0h0m0s0ms0μs", "0h0m0s0ms0μs"),
            ("0 0 * * *", "0 0 * * *"),
        ] {
            assert_eq!(period(text), shown);
        }
    }
}
