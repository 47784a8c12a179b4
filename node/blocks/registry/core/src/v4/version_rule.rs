//! Rules that select versions of a service: `1.0.0`, `latest`, `1.0.0+` or `1.0.0-2.0.0`.

use std::cmp::Reverse;

const MAX_PARTS: usize = 4;
const MAX_PART: u64 = 32_767;
/// Two versions of 64 characters, and the dash between them.
const MAX_RULE_LEN: usize = 129;

/// Packs a version into a number that sorts in version order.
///
/// Returns `None`, which sorts first, if the version is invalid.
pub fn version_number(version: &str) -> Option<u64> {
    let mut parts = version.split('.');
    let mut number = 0;
    for _ in 0..MAX_PARTS {
        let part = match parts.next() {
            Some(part) => parse_part(part)?,
            None => 0,
        };
        number = (number << 16) | part;
    }
    parts.next().is_none().then_some(number)
}

fn parse_part(part: &str) -> Option<u64> {
    let is_numeric = part.bytes().all(|byte| byte.is_ascii_digit());
    part.parse()
        .ok()
        .filter(|number| is_numeric && *number <= MAX_PART)
}

/// The versions of a service that a request selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionRule<'a> {
    /// Exactly this version, compared as text: `1.0` is not `1.0.0`.
    Exact(&'a str),
    Latest,
    From(u64),
    /// A range of versions, excluding its end.
    Between(u64, u64),
}

impl<'a> VersionRule<'a> {
    pub const ANY: Self = VersionRule::From(0);

    /// Parses a rule, or returns `None` if it is invalid.
    pub fn parse(text: &'a str) -> Option<Self> {
        if text.len() > MAX_RULE_LEN {
            return None;
        }

        // In a query, an unescaped `+` arrives as a space. The Go client escapes it twice, so it
        // arrives as `%2B`.
        if let Some(lowest) = ["+", " ", "%2B"]
            .iter()
            .find_map(|plus| text.strip_suffix(plus))
        {
            return version_number(lowest).map(VersionRule::From);
        }
        if let Some((first, second)) = text.split_once('-') {
            let (first, second) = (version_number(first)?, version_number(second)?);
            return Some(VersionRule::Between(first.min(second), first.max(second)));
        }

        match text {
            "latest" => Some(VersionRule::Latest),
            exact => version_number(exact).map(|_| VersionRule::Exact(exact)),
        }
    }

    /// Returns the values whose versions match the rule, newest first.
    pub fn select<T>(self, mut versions: Vec<(String, T)>) -> Vec<T> {
        versions.sort_by_key(|(version, _)| Reverse(version_number(version)));
        if self == VersionRule::Latest {
            versions.truncate(1);
        }

        let is_match = |version: &str| {
            let number = version_number(version).unwrap_or_default();
            match self {
                VersionRule::Exact(exact) => version == exact,
                VersionRule::Latest => true,
                VersionRule::From(lowest) => number >= lowest,
                VersionRule::Between(lowest, end) => (lowest..end).contains(&number),
            }
        };
        versions
            .into_iter()
            .filter(|(version, _)| is_match(version))
            .map(|(_, value)| value)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_sort_by_their_numbers() {
        let ascending = [
            "no version",
            "0",
            "0.0.0.1",
            "1.0",
            "1.0.1",
            "1.0.1.32767",
            "1.0.9",
            "1.0.10",
            "1.10",
            "4",
        ];
        for pair in ascending.windows(2) {
            assert!(
                version_number(pair[0]) < version_number(pair[1]),
                "{pair:?}"
            );
        }
        assert_eq!(version_number("1.0.1"), version_number("1.0.1.0"));
        assert!(
            version_number("1.4").is_some_and(|number| version_number("1.4.0.0") == Some(number))
        );
        for invalid in [
            "",
            ".",
            "1.",
            ".1",
            "+1",
            "1+",
            "1-2",
            "latest",
            "60000",
            "1.32768",
            "1.0.0.0.0",
            "1.a",
            " 1",
        ] {
            assert_eq!(version_number(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn rules_choose_versions() {
        let chosen = |rule: &str| {
            let versions = (1..=10)
                .map(|minor| (format!("1.{minor}"), minor))
                .collect();
            VersionRule::parse(rule).map(|rule| rule.select(versions))
        };
        let down_from =
            |newest: i32, oldest: i32| Some((oldest..=newest).rev().collect::<Vec<_>>());
        assert_eq!(chosen("latest"), down_from(10, 10));
        assert_eq!(chosen("1.4"), down_from(4, 4));
        assert_eq!(chosen("1.4.0"), Some(vec![]));
        assert_eq!(chosen("1.4-1.8"), down_from(7, 4));
        assert_eq!(chosen("1.8-1.4"), down_from(7, 4));
        assert_eq!(chosen("1.6+"), down_from(10, 6));
        assert_eq!(chosen("1.5.1+"), down_from(10, 6));
        assert_eq!(chosen("2+"), Some(vec![]));
        for every in ["0+", "0.0.0+", "0.0.0 ", "0%2B", "1+"] {
            assert_eq!(chosen(every), down_from(10, 1), "{every}");
        }
        for invalid in [
            "",
            " ",
            "+",
            "-",
            "1.32768.0",
            "1.0.0-1.32768.0",
            "1-2-3",
            "newest",
            &"1".repeat(130),
        ] {
            assert_eq!(chosen(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn every_version_includes_one_that_is_not_valid() {
        let versions = vec![("next".to_owned(), 0), ("0".to_owned(), 1)];
        assert_eq!(VersionRule::ANY.select(versions), [1, 0]);
        assert!(
            VersionRule::ANY
                .select(Vec::<(String, i32)>::new())
                .is_empty()
        );
    }
}
