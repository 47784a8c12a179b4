//! Access rules: black and white lists that decide which consumers may use a service.
//!
//! All rules of a service have the same type. Every change to them reads and writes
//! [`Tenant::instance_change`], which makes concurrent changes conflict and invalidates cached
//! discovery responses.
//!
//! [`Tenant::instance_change`]: crate::Tenant::instance_change

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::access::compile_pattern;
use super::input::{self, MAX_BODY};
use super::lookup::require_service;
use super::validate;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::model::AccessRule;
use crate::response::{Failure, Handled, HandlerResponse};

/// The attributes that a rule can check besides tags. They are case-insensitive.
const ATTRIBUTES: [&str; 7] = [
    "ServiceId",
    "AppId",
    "ServiceName",
    "Version",
    "Description",
    "Level",
    "Status",
];

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct RuleList {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    rules: Vec<AccessRule>,
}

#[derive(Serialize)]
struct AddedRules {
    #[serde(rename = "RuleIds", skip_serializing_if = "Vec::is_empty")]
    rule_ids: Vec<String>,
}

/// `GET microservices/{id}/rules`
pub fn list(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let service = require_service(call, draft)?;
    Ok(HandlerResponse::json(&RuleList {
        rules: draft.scan(&call.tenant.rules(&service.service_id))?,
    }))
}

/// `POST microservices/{id}/rules`
pub fn post(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let RuleList { rules } = input::parse_body(call, MAX_BODY)?;
    if rules.is_empty() {
        return Err(RegistryError::invalid("the body has no rules").into());
    }

    validate::service_id(call.parameter(1))?;
    if draft
        .get(&call.tenant.service(call.parameter(1)))?
        .is_none()
    {
        // For a missing service, this endpoint responds with error 400001, and all others
        // with 400012.
        return Err(RegistryError::invalid("Service does not exist.").into());
    }

    Ok(HandlerResponse::json(&AddedRules {
        rule_ids: add(call, call.parameter(1), rules, draft)?,
    }))
}

/// Adds rules to a service, and returns the ids of those that it did not have.
pub fn add(
    call: &Call<'_>,
    service_id: &str,
    rules: Vec<AccessRule>,
    draft: &mut Draft<'_>,
) -> Result<Vec<String>, Failure> {
    let quota = call.settings.quotas.rules;
    if rules.len() > quota {
        return Err(RegistryError::invalid(format!("a service has at most {quota} rules")).into());
    }
    rules.iter().try_for_each(validate_rule)?;

    let mut stored_rules = draft.scan(&call.tenant.rules(service_id))?;
    let mut added_ids = Vec::new();
    for mut rule in rules {
        if stored_rules
            .iter()
            .any(|other| other.rule_type != rule.rule_type)
        {
            let detail = "all rules of a service have one type";
            return Err(RegistryError::new(ErrorCode::BlackAndWhite, detail).into());
        }
        if stored_rules.iter().any(|other| is_duplicate(other, &rule)) {
            continue;
        }
        if stored_rules.len() >= quota {
            let detail = format!("a service has at most {quota} rules");
            return Err(RegistryError::new(ErrorCode::NotEnoughQuota, detail).into());
        }

        rule.rule_id = draft.new_id();
        rule.timestamp = call.request.now.to_string();
        rule.mod_timestamp = rule.timestamp.clone();
        draft.put(&call.tenant.rule(service_id, &rule.rule_id), &rule);
        added_ids.push(rule.rule_id.clone());
        stored_rules.push(rule);
    }

    if !added_ids.is_empty() {
        record_change(call, service_id, draft)?;
    }
    Ok(added_ids)
}

/// `PUT microservices/{id}/rules/{ruleId}`
pub fn put(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let rule: AccessRule = input::parse_body(call, MAX_BODY)?;
    validate_rule(&rule)?;

    let service_id = require_service(call, draft)?.service_id;
    let stored_rules = draft.scan(&call.tenant.rules(&service_id))?;
    let (mut stored, others): (Vec<_>, Vec<_>) = stored_rules
        .into_iter()
        .partition(|other| other.rule_id == call.parameter(3));
    let Some(stored) = stored.pop() else {
        return Err(rule_not_found(call.parameter(3)).into());
    };

    if stored.rule_type != rule.rule_type {
        let detail = format!("the rule's type is {}", stored.rule_type);
        return Err(RegistryError::new(ErrorCode::RuleTypeFixed, detail).into());
    }
    if others.iter().any(|other| is_duplicate(other, &rule)) {
        let detail = "another rule of the service has this attribute and pattern";
        return Err(RegistryError::new(ErrorCode::RuleExists, detail).into());
    }

    let AccessRule {
        rule_id, timestamp, ..
    } = stored;
    let rule = AccessRule {
        rule_id,
        timestamp,
        mod_timestamp: call.request.now.to_string(),
        ..rule
    };
    draft.put(&call.tenant.rule(&service_id, &rule.rule_id), &rule);
    record_change(call, &service_id, draft)?;
    Ok(HandlerResponse::empty())
}

/// `DELETE microservices/{id}/rules/{ruleId},{ruleId}`: deletes all of them, or none if one is
/// missing.
pub fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let rule_ids: BTreeSet<&str> = call.parameter(3).split(',').collect();
    let quota = call.settings.quotas.rules;
    if rule_ids.len() > quota {
        return Err(RegistryError::invalid(format!("a service has at most {quota} rules")).into());
    }

    let service_id = require_service(call, draft)?.service_id;
    for rule_id in rule_ids {
        let key = call.tenant.rule(&service_id, rule_id);
        draft.get(&key)?.ok_or_else(|| rule_not_found(rule_id))?;
        draft.delete(&key);
    }

    record_change(call, &service_id, draft)?;
    Ok(HandlerResponse::empty())
}

/// Invalidates cached discovery responses, and makes the commit fail if another request changes the
/// rules concurrently.
fn record_change(call: &Call<'_>, service_id: &str, draft: &mut Draft<'_>) -> Result<(), Failure> {
    let change_key = call.tenant.instance_change(service_id);
    draft.get(&change_key)?;
    draft.put(&change_key, &());
    Ok(())
}

fn rule_not_found(rule_id: &str) -> RegistryError {
    RegistryError::new(
        ErrorCode::RuleNotExists,
        format!("the service has no rule '{rule_id}'"),
    )
}

/// Whether two rules have the same attribute and pattern.
fn is_duplicate(rule: &AccessRule, other: &AccessRule) -> bool {
    rule.attribute.eq_ignore_ascii_case(&other.attribute) && rule.pattern == other.pattern
}

fn validate_rule(rule: &AccessRule) -> Result<(), RegistryError> {
    let AccessRule {
        rule_type,
        attribute,
        pattern,
        description,
        ..
    } = rule;

    validate::one_of("ruleType", rule_type, &["WHITE", "BLACK"])?;
    if let Some(tag) = attribute.strip_prefix("tag_") {
        validate::non_empty("attribute", tag, 64)?;
        validate::charset("attribute", tag, "_-.", 64)?;
    } else if !ATTRIBUTES
        .iter()
        .any(|name| name.eq_ignore_ascii_case(attribute))
    {
        // The attribute is unknown, so this fails, with an error that lists the valid ones.
        validate::one_of("attribute", attribute, &ATTRIBUTES)?;
    }

    validate::non_empty("pattern", pattern, 64)?;
    if let Err(error) = compile_pattern(pattern) {
        return Err(RegistryError::invalid(format!(
            "pattern '{pattern}' is no regular expression: {error}"
        )));
    }
    validate::max_length("description", description, 256)
}

#[cfg(test)]
mod tests;
