//! Finds which of the broker-specific names in `table` a user has set, and parses their values.

use std::str::FromStr;
use std::time::Duration;

use callboard_types::Timestamp;
use callboard_util::parse::duration::parse_go_duration;
use chrono::DateTime;

use super::table::BrokerRule;
use crate::pubsub::broker_kind::BrokerKind;

/// A setting or metadata that the broker cannot honour. The message omits the value, because that
/// may come from a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{name} must be {expected}")]
pub struct RuleError {
    /// The name as spelled in the table.
    pub name: &'static str,
    /// A description of the accepted values.
    pub expected: &'static str,
}

/// A name of the table with the value that a user has given it.
#[derive(Clone, Copy)]
pub(super) struct RuleValue<'a> {
    pub name: &'static str,
    pub text: &'a str,
}

/// Yields the effect and the value of each rule for which `find` has a value, in the order of the
/// table.
pub(super) fn configured_rules<'a, E: Copy>(
    rules: &'static [BrokerRule<E>],
    kind: BrokerKind,
    find: impl Fn(&'static str) -> Option<&'a str>,
) -> impl Iterator<Item = (E, RuleValue<'a>)> {
    rules
        .iter()
        .filter(move |rule| rule.is_for(kind))
        .filter_map(move |rule| {
            let effect = rule.effect?;
            rule.names.iter().find_map(|&name| {
                let text = find(name)?;
                Some((effect, RuleValue { name, text }))
            })
        })
}

impl RuleValue<'_> {
    /// Returns the error that says what this value must be.
    pub fn must_be(self, expected: &'static str) -> RuleError {
        RuleError {
            name: self.name,
            expected,
        }
    }

    pub fn require(self, holds: bool, expected: &'static str) -> Result<(), RuleError> {
        if holds {
            Ok(())
        } else {
            Err(self.must_be(expected))
        }
    }

    /// Looks the value up in `choices`, ignoring case.
    pub fn choice<T: Copy>(
        self,
        choices: &[(&str, T)],
        expected: &'static str,
    ) -> Result<T, RuleError> {
        let found = choices
            .iter()
            .find(|(word, _)| word.eq_ignore_ascii_case(self.text));
        found
            .map(|(_, meaning)| *meaning)
            .ok_or(self.must_be(expected))
    }

    pub fn is_true(self) -> Result<bool, RuleError> {
        match self.text.trim().to_ascii_lowercase().as_str() {
            "true" | "t" | "yes" | "y" | "on" | "1" => Ok(true),
            "false" | "f" | "no" | "n" | "off" | "0" => Ok(false),
            _ => Err(self.must_be("true or false")),
        }
    }

    pub fn refuse_retain(self) -> Result<(), RuleError> {
        self.require(
            !self.is_true()?,
            "false: the built-in broker has no retained messages, so save the value as state",
        )
    }

    /// Parses a whole number. Returns `None` for 0, which means "the default".
    pub fn count<T: FromStr + Default + PartialEq>(self) -> Result<Option<T>, RuleError> {
        let count: T = self
            .text
            .parse()
            .map_err(|_| self.must_be("a whole number"))?;
        Ok((count != T::default()).then_some(count))
    }

    /// Parses a count for which -1 means "no limit".
    pub fn limit(self) -> Result<Option<u32>, RuleError> {
        if self.text == "-1" {
            Ok(Some(u32::MAX))
        } else {
            self.count()
        }
    }

    /// Parses whole seconds or a Go duration. Returns `None` for 0.
    pub fn duration(self) -> Result<Option<Duration>, RuleError> {
        let seconds = self
            .text
            .parse::<u32>()
            .ok()
            .map(|seconds| Duration::from_secs(seconds.into()));
        let duration = seconds.or_else(|| parse_go_duration(self.text).ok());
        let duration =
            duration.ok_or(self.must_be("a number of seconds, or a duration such as 30s"))?;
        Ok((!duration.is_zero()).then_some(duration))
    }

    /// Parses a comma-separated list of durations.
    pub fn durations(self) -> Result<Vec<Duration>, RuleError> {
        self.text
            .split(',')
            .filter_map(|text| {
                Self {
                    text: text.trim(),
                    ..self
                }
                .duration()
                .transpose()
            })
            .collect()
    }

    /// Parses RFC 3339 or an HTTP date. As in Go, the day of the week need not fit the date.
    pub fn time(self) -> Result<Timestamp, RuleError> {
        let date = self
            .text
            .split_once(", ")
            .map_or(self.text, |(_, date)| date);
        let time =
            DateTime::parse_from_rfc3339(self.text).or_else(|_| DateTime::parse_from_rfc2822(date));
        time.map(|time| Timestamp::from_micros(time.timestamp_micros()))
            .map_err(|_| {
                self.must_be("a time such as 2030-01-02T15:04:05Z or Wed, 02 Jan 2030 15:04:05 GMT")
            })
    }
}
