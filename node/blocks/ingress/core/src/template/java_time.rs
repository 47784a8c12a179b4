//! Formats times for Apigee bundles, which use the patterns of Java's `SimpleDateFormat`, such as
//! `yyyy-MM-dd'T'HH:mm:ss.SSSZ`.

use chrono::{DateTime, Datelike, Timelike, Utc};

/// Formats a Unix time in UTC. Returns `None` if it is out of range or the pattern has an
/// unsupported letter.
pub fn format(pattern: &str, milliseconds: i64) -> Option<String> {
    let time = DateTime::from_timestamp_millis(milliseconds)?;

    let mut text = String::new();
    let mut letters = pattern.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '\'' => {
                if letters.next_if_eq(&'\'').is_some() {
                    // Two quotes stand for one.
                    text.push('\'');
                } else {
                    text.extend(letters.by_ref().take_while(|letter| *letter != '\''));
                }
            }
            letter if letter.is_ascii_alphabetic() => {
                let mut count = 1;
                while letters.next_if_eq(&letter).is_some() {
                    count += 1;
                }
                text.push_str(&format_field(letter, count, time)?);
            }
            letter => text.push(letter),
        }
    }
    Some(text)
}

/// Formats the field that `count` repetitions of `letter` stand for.
fn format_field(letter: char, count: usize, time: DateTime<Utc>) -> Option<String> {
    let number = |value: u32| format!("{value:0count$}", count = count.min(20));
    let name = |short: &str, long: &str| {
        time.format(if count < 4 { short } else { long })
            .to_string()
    };

    Some(match letter {
        'y' | 'Y' if count == 2 => format!("{:02}", time.year() % 100),
        'y' | 'Y' => format!("{:0count$}", time.year(), count = count.min(20)),
        'M' | 'L' if count > 2 => name("%b", "%B"),
        'M' | 'L' => number(time.month()),
        'd' => number(time.day()),
        'D' => number(time.ordinal()),
        'E' => name("%a", "%A"),
        'u' => number(time.weekday().number_from_monday()),
        'w' => number(time.iso_week().week()),
        'a' => time.format("%p").to_string(),
        'H' => number(time.hour()),
        'k' => number(if time.hour() == 0 { 24 } else { time.hour() }),
        'K' => number(time.hour() % 12),
        'h' => {
            let (_is_pm, hour) = time.hour12();
            number(hour)
        }
        'm' => number(time.minute()),
        's' => number(time.second()),
        'S' => number(time.timestamp_subsec_millis()),
        'G' => "AD".to_owned(),
        'z' => "UTC".to_owned(),
        'Z' => "+0000".to_owned(),
        'X' => "Z".to_owned(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_those_of_java() {
        for (pattern, text) in [
            ("yyyy-MM-dd", "2017-05-10"),
            ("yyyy-MM-dd'T'HH:mm:ss.SSSZ", "2017-05-10T04:24:26.007+0000"),
            ("EEE, d MMM yy h:mm a", "Wed, 10 May 17 4:24 AM"),
            ("EEEE MMMM ''X", "Wednesday May 'Z"),
        ] {
            assert_eq!(
                format(pattern, 1_494_390_266_007).as_deref(),
                Some(text),
                "{pattern}"
            );
        }
        assert_eq!(format("b", 0), None);
    }
}
