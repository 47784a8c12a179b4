//! Formats relative times, sentences and JSON for display.

use callboard_util::human;
use serde::de::IgnoredAny;

/// The maximum indentation level. Deeper JSON is not indented further, so that its text does not
/// grow with the square of its depth.
const MAX_INDENT: usize = 12;

/// Returns the milliseconds from now to an RFC 3339 timestamp, negative if it has passed.
pub fn millis_until(timestamp: &str, now_ms: i64) -> Option<i64> {
    let time = chrono::DateTime::parse_from_rfc3339(timestamp).ok()?;
    Some(time.timestamp_millis().saturating_sub(now_ms))
}

/// Formats an RFC 3339 timestamp as `in 5 s` or `3 min ago`. Other text is returned unchanged.
pub fn format_relative(timestamp: &str, now_ms: i64) -> String {
    let Some(ms) = millis_until(timestamp, now_ms) else {
        return timestamp.to_owned();
    };

    let span = human::seconds(ms.unsigned_abs() / 1_000);
    match ms {
        ..=-1_000 => format!("{span} ago"),
        1_000.. => format!("in {span}"),
        _ => "now".to_owned(),
    }
}

/// Formats a message of the cluster API with a capital letter and a full stop.
pub fn sentence(message: &str) -> String {
    let mut chars = message.trim().trim_end_matches('.').chars();
    let first = chars.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(chars).chain(['.']).collect()
}

/// Formats JSON with one member per line. Other text is returned unchanged.
///
/// This changes only the white space. A parser would also round large numbers, and an edit would
/// then store them.
pub fn pretty_json(text: &str) -> String {
    let line_break = |depth: usize| format!("\n{}", "  ".repeat(depth.min(MAX_INDENT)));
    if serde_json::from_str::<IgnoredAny>(text).is_err() {
        return text.to_owned();
    }

    let mut out = String::new();
    let mut depth = 0_usize;
    let mut follows_opening = false;
    let mut chars = text.chars();
    while let Some(character) = chars
        .by_ref()
        .find(|character| !character.is_ascii_whitespace())
    {
        let closes = matches!(character, '}' | ']');
        if closes {
            depth = depth.saturating_sub(1);
        }
        // A line breaks after an opening bracket and before a closing one, but not between the two:
        // an empty object or array stays on its line.
        if closes != follows_opening {
            out.push_str(&line_break(depth));
        }

        out.push(character);
        follows_opening = matches!(character, '{' | '[');
        if follows_opening {
            depth += 1;
        }
        match character {
            ',' => out.push_str(&line_break(depth)),
            ':' => out.push(' '),
            '"' => copy_string(&mut chars, &mut out),
            _ => {}
        }
    }

    out
}

/// Copies the rest of a JSON string, with its closing quote.
fn copy_string(chars: &mut std::str::Chars<'_>, out: &mut String) {
    while let Some(character) = chars.next() {
        out.push(character);
        match character {
            '\\' => out.extend(chars.next()),
            '"' => return,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_shown_relative_to_now() {
        let distances =
            [0, 59_500, 65_000].map(|now| format_relative("1970-01-01T00:01:00.000Z", now));
        assert_eq!(distances, ["in 60 s", "now", "5 s ago"]);
    }

    #[test]
    fn formatting_of_json_changes_only_white_space() {
        let stored = r#"{"a":[12345678901234567890123,1.10],"b \" {,":{},"c":"\\"}"#;
        let shown = "{\n  \"a\": [\n    12345678901234567890123,\n    1.10\n  ],\n  \"b \\\" {,\": {},\n  \
                     \"c\": \"\\\\\"\n}";
        assert_eq!(pretty_json(stored), shown);
        assert_eq!(pretty_json("no { JSON"), "no { JSON");
    }
}
