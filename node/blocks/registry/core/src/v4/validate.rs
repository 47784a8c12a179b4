//! Validates the fields of requests. The rules are those of the original registry, ServiceComb's
//! Service Center.

use crate::error::{ErrorCode, RegistryError};
use crate::model::ENVIRONMENTS;

type ValidationResult = Result<(), RegistryError>;

fn invalid_field(field: &str, value: &str, rule: &str) -> RegistryError {
    let excerpt: String = value.chars().take(64).collect();
    RegistryError::invalid(format!("{field} '{excerpt}' is not valid: {rule}"))
}

fn ensure(valid: bool, field: &str, value: &str, rule: &str) -> ValidationResult {
    if valid {
        Ok(())
    } else {
        Err(invalid_field(field, value, rule))
    }
}

/// Checks that `value` has at most `max` characters.
pub(crate) fn max_length(field: &str, value: &str, max: usize) -> ValidationResult {
    ensure(
        value.chars().count() <= max,
        field,
        value,
        &format!("at most {max} characters"),
    )
}

/// Checks that `value` has 1 to `max` characters.
pub(crate) fn non_empty(field: &str, value: &str, max: usize) -> ValidationResult {
    ensure(!value.is_empty(), field, value, "it is empty")?;
    max_length(field, value, max)
}

pub(crate) fn one_of(field: &str, value: &str, values: &[&str]) -> ValidationResult {
    ensure(
        values.contains(&value),
        field,
        value,
        &format!("one of {}", values.join(", ")),
    )
}

/// Whether `value` consists of letters, digits and `punctuation`, and begins and ends with a letter
/// or digit. An empty string is valid.
fn is_name(value: &str, punctuation: &str) -> bool {
    let is_alphanumeric = |letter: char| letter.is_ascii_alphanumeric();
    value
        .chars()
        .all(|letter| is_alphanumeric(letter) || punctuation.contains(letter))
        && value.chars().next().is_none_or(is_alphanumeric)
        && value.chars().next_back().is_none_or(is_alphanumeric)
}

/// Checks the name of an application, service or framework. It may be empty.
pub(crate) fn name(field: &str, value: &str, max: usize) -> ValidationResult {
    ensure(
        is_name(value, "_-."),
        field,
        value,
        "letters, digits and '_-.' between them",
    )?;
    max_length(field, value, max)
}

/// Checks a service name or alias in a query.
pub(crate) fn name_or_alias(field: &str, value: &str, max: usize) -> ValidationResult {
    ensure(
        is_name(value, "_-.:"),
        field,
        value,
        "letters, digits and '_-.:' between them",
    )?;
    non_empty(field, value, max)
}

/// Checks that `value` has no whitespace and at most `max` characters. It may be empty.
pub(crate) fn no_whitespace(field: &str, value: &str, max: usize) -> ValidationResult {
    ensure(
        !value.contains(char::is_whitespace),
        field,
        value,
        "no white space",
    )?;
    max_length(field, value, max)
}

/// Checks that `value` has only letters, digits and `punctuation`, at most `max` in all.
pub(crate) fn charset(field: &str, value: &str, punctuation: &str, max: usize) -> ValidationResult {
    let valid = value
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || punctuation.contains(letter));
    ensure(
        valid,
        field,
        value,
        &format!("letters, digits and '{punctuation}'"),
    )?;
    max_length(field, value, max)
}

/// Checks that `value` is one to four dot-separated numbers, each at most 32767.
pub(crate) fn version(field: &str, value: &str) -> ValidationResult {
    let part = |part: &str| {
        part.bytes().all(|byte| byte.is_ascii_digit())
            && part.parse().is_ok_and(|n: u32| n <= 32_767)
    };
    let valid = (1..=4).contains(&value.split('.').count()) && value.split('.').all(part);
    ensure(
        valid && value.len() <= 64,
        field,
        value,
        "one to four numbers up to 32767, with dots between them",
    )
}

/// Checks the id of a service in a path.
pub(crate) fn service_id(value: &str) -> ValidationResult {
    non_empty("serviceId", value, 64)?;
    no_whitespace("serviceId", value, 64)
}

/// Checks the id of an instance in a path.
pub(crate) fn instance_id(value: &str) -> ValidationResult {
    non_empty("instanceId", value, 64)?;
    charset("instanceId", value, "_.-", 64)
}

/// Checks that `value` has 1 to `max` characters and is not all whitespace.
pub(crate) fn not_blank(field: &str, value: &str, max: usize) -> ValidationResult {
    ensure(!value.trim().is_empty(), field, value, "it is blank")?;
    max_length(field, value, max)
}

/// Checks that `value` is in `min..=max`.
pub(crate) fn number(field: &str, value: i64, min: i64, max: i64) -> ValidationResult {
    ensure(
        (min..=max).contains(&value),
        field,
        &value.to_string(),
        &format!("{min} to {max}"),
    )
}

/// Checks that `count` existing and `additional` new rows do not exceed the quota `max`.
pub(crate) fn quota(kind: &str, max: usize, count: usize, additional: usize) -> ValidationResult {
    if count.saturating_add(additional) <= max {
        return Ok(());
    }
    let detail = format!(
        "no quota to create {kind}, max num is {max}, curNum is {count}, apply num is {additional}"
    );
    Err(RegistryError::new(ErrorCode::NotEnoughQuota, detail))
}

/// Checks the key or the value of a tag.
pub(crate) fn tag(value: &str) -> ValidationResult {
    non_empty("tag", value, 64)?;
    let starts_with_letter = value.starts_with(|letter: char| letter.is_ascii_alphabetic());
    ensure(starts_with_letter, "tag", value, "it begins with a letter")?;
    charset("tag", value, "_-.", 64)
}

/// Checks the environment of a service.
///
/// # Errors
///
/// Error 400001: it is not empty, `development`, `testing`, `acceptance` or `production`.
pub fn environment(value: &str) -> ValidationResult {
    one_of("environment", value, &ENVIRONMENTS)
}

/// The maximum length of a host name (RFC 1035, section 2.3.4). The original registry allows 64.
pub(crate) const MAX_HOST_NAME: usize = 255;
/// The maximum length of a host name that a node registers, as in the original registry.
const MAX_NODE_HOST_NAME: usize = 64;

/// Truncates the name of a node to the host name that it registers.
pub(crate) fn node_host_name(node_name: &str) -> String {
    node_name.chars().take(MAX_NODE_HOST_NAME).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_pass_and_others_are_refused() {
        for valid in ["", "a", "a.b-c_d", "1"] {
            assert!(name("f", valid, 10).is_ok(), "{valid}");
        }
        for invalid in [".a", "a.", "-", "a b", "a:b", "é", "12345678901"] {
            assert!(name("f", invalid, 10).is_err(), "{invalid}");
        }
        assert!(name_or_alias("f", "a:b", 10).is_ok());
        assert!(name_or_alias("f", "", 10).is_err());
    }

    #[test]
    fn valid_versions_pass_and_others_are_refused() {
        for valid in ["1", "1.4", "1.4.0.0", "1.32767", "0.0.1"] {
            assert!(version("f", valid).is_ok(), "{valid}");
        }
        for invalid in [
            "",
            "latest",
            "1-2",
            "1+",
            "a",
            "60000",
            ".",
            "1.",
            ".1",
            "1.1.1.1.1",
            "1.32768.0",
            "1.a.0",
        ] {
            assert!(version("f", invalid).is_err(), "{invalid}");
        }
    }
}
