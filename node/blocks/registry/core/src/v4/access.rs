//! Decides whether a consumer may use a provider: by environment, by application, and by the
//! provider's blacklist or whitelist rules.
//!
//! The rules are regular expressions from clients, so their cost is charged to the request's work
//! budget.

use std::collections::BTreeMap;

use callboard_util::work::{OverBudget, WorkBudget};
use regex_lite::{Regex, RegexBuilder};

use super::validate;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::model::{AccessRule, MicroService};
use crate::response::Failure;
use crate::tenant::Tenant;

/// The maximum size of a compiled pattern, in bytes. This limits the time of a match.
const MAX_PATTERN: usize = 32 * 1024;
/// The minimum size of one state of a compiled pattern.
const STATE_BYTES: usize = 32;
/// The fixed budget cost of compiling a pattern.
const PATTERN_STEPS: usize = 512;
/// The budget cost of compiling one state. A match costs another two steps per state and byte.
const STATE_STEPS: usize = 16;

/// Loads the calling service. Returns `None` if the request names none, in which case it may use
/// every service of its tenant.
pub fn calling_service(
    call: &Call<'_>,
    draft: &Draft<'_>,
) -> Result<Option<MicroService>, Failure> {
    let Some(consumer_id) = call.consumer() else {
        return Ok(None);
    };
    validate::service_id(consumer_id)?;

    let unknown = || {
        RegistryError::new(
            ErrorCode::ServiceNotExists,
            format!("Consumer[{consumer_id}] does not exist."),
        )
    };
    let consumer = draft
        .peek(&call.tenant.service(consumer_id))?
        .ok_or_else(unknown)?;
    Ok(Some(consumer))
}

/// Whether the consumer may use a provider of its tenant.
pub fn is_admitted(
    tenant: &Tenant,
    consumer: &MicroService,
    provider: &MicroService,
    draft: &Draft<'_>,
) -> Result<bool, Failure> {
    let allows_cross_app = || {
        provider
            .properties
            .get("allowCrossApp")
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    };
    if consumer.environment != provider.environment
        || (consumer.app_id != provider.app_id && !allows_cross_app())
    {
        return Ok(false);
    }

    let prefix = tenant.rules(&provider.service_id);
    if !draft.has_prefix(&prefix) {
        return Ok(true);
    }

    draft.budget().check()?;
    let rules = draft.scan(&prefix)?;
    let tags = draft
        .peek(&tenant.tags(&consumer.service_id))?
        .unwrap_or_default();
    Ok(rules_admit(&rules, consumer, &tags, draft.budget())?)
}

/// Evaluates a service's rules, which are all of one type. In a whitelist one must match; in a
/// blacklist none may.
fn rules_admit(
    rules: &[AccessRule],
    consumer: &MicroService,
    tags: &BTreeMap<String, String>,
    budget: &WorkBudget,
) -> Result<bool, OverBudget> {
    let is_whitelist = rules.iter().any(|rule| rule.rule_type == "WHITE");
    budget.spend((rules.len() * PATTERN_STEPS) as u64)?;

    for rule in rules {
        let Some(value) = attribute(consumer, tags, &rule.attribute) else {
            continue;
        };
        budget.spend((max_states(&rule.pattern) * (STATE_STEPS + 2 * value.len())) as u64)?;
        if is_match(&rule.pattern, value) {
            return Ok(is_whitelist);
        }
    }
    Ok(!is_whitelist)
}

/// Estimates the maximum number of states of a compiled pattern. Only a counted repetition makes a
/// pattern much larger than its text.
fn max_states(pattern: &str) -> usize {
    if pattern.contains('{') {
        MAX_PATTERN / STATE_BYTES
    } else {
        2 * pattern.len()
    }
}

fn attribute<'a>(
    consumer: &'a MicroService,
    tags: &'a BTreeMap<String, String>,
    name: &str,
) -> Option<&'a str> {
    if let Some(tag) = name.strip_prefix("tag_") {
        return tags.get(tag).map(String::as_str);
    }

    let values = [
        ("ServiceId", &consumer.service_id),
        ("AppId", &consumer.app_id),
        ("ServiceName", &consumer.service_name),
        ("Version", &consumer.version),
        ("Description", &consumer.description),
        ("Level", &consumer.level),
        ("Status", &consumer.status),
    ];
    values
        .iter()
        .find(|(key, _)| key.eq_ignore_ascii_case(name))
        .map(|(_, value)| value.as_str())
}

/// Whether a part of the value matches. A pattern that does not compile matches nothing.
fn is_match(pattern: &str, value: &str) -> bool {
    compile_pattern(pattern).is_ok_and(|pattern| pattern.is_match(value))
}

pub fn compile_pattern(pattern: &str) -> Result<Regex, regex_lite::Error> {
    RegexBuilder::new(pattern).size_limit(MAX_PATTERN).build()
}

#[cfg(test)]
mod tests;
