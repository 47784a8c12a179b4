//! Governance policies: how clients retry, limit and balance their calls. A policy applies to the
//! requests that the *match group* of the same name selects.
//!
//! Each is a configuration value, because clients read them from there. So a policy that was
//! written as a value is shown here, too. The text of the value is YAML. This API writes it as
//! JSON, which is YAML that all clients read alike: without quotes, a text such as `yes` is a
//! boolean to some of them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::edit::edit;
use super::error::KieError;
use super::input::read_with_field_names;
use super::model::{ConfigRow, ConfigValue, NewConfigValue};
use super::policy_kind::{MATCH_GROUP, POLICY_KINDS, PolicyKind};
use super::query::list_order;
use super::texts::with_texts;
use super::values::{change_value, create_value, required};
use crate::call::Call;
use crate::document;
use crate::draft::{Draft, encode};
use crate::response::{Failure, Handled, HandlerResponse};

/// A policy as the API shows it. The misspelled name `creatTime` is the API's.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct GovernancePolicy {
    name: String,
    id: String,
    status: String,
    creat_time: i64,
    update_time: i64,
    /// The labels of the value: application and environment.
    selector: BTreeMap<String, String>,
    kind: String,
    spec: Map<String, Value>,
}

impl GovernancePolicy {
    /// Parses a value as a policy. Returns `None` if it is not of this kind, or its text is not a
    /// YAML object.
    fn from_value(value: ConfigValue, kind: &PolicyKind, draft: &mut Draft<'_>) -> Option<Self> {
        Some(Self {
            name: kind.policy_name(&value.key)?.to_owned(),
            spec: parse_spec(&value.value, draft)?,
            id: value.id,
            status: value.status,
            creat_time: value.create_time,
            update_time: value.update_time,
            selector: value.labels,
            kind: kind.name.to_owned(),
        })
    }
}

fn parse_spec(text: &str, draft: &mut Draft<'_>) -> Option<Map<String, Value>> {
    let tree = document::read(text, draft.budget()).ok()?;
    let Value::Object(specification) = tree.root else {
        return None;
    };
    draft.hold_memory(tree.memory);
    Some(specification)
}

fn policy_body(call: &Call<'_>) -> Result<(&'static PolicyKind, GovernancePolicy), KieError> {
    let kind = PolicyKind::from_name(call.parameter(1))?;
    let policy: GovernancePolicy = read_with_field_names(&call.request.body, &[])?;
    kind.check(&policy.spec)?;
    Ok((kind, policy))
}

/// Renders the text of a policy's value. A match group's alias defaults to its name.
fn policy_text(kind: &PolicyKind, name: &str, mut spec: Map<String, Value>) -> String {
    if kind.name == MATCH_GROUP {
        spec.entry("alias").or_insert_with(|| json!(name));
    }
    format!("{:#}", Value::Object(spec))
}

/// `POST {kind}`
pub fn create(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let (kind, policy) = policy_body(call)?;
    let GovernancePolicy {
        mut name,
        spec,
        selector,
        status,
        ..
    } = policy;

    if name.is_empty() && kind.name == MATCH_GROUP {
        name = format!("scene-{}", &draft.new_id()[..8]);
    }
    if name.is_empty() {
        return Err(KieError::invalid("a policy has a name").into());
    }

    let new = NewConfigValue {
        key: kind.value_key(&name),
        value: policy_text(kind, &name, spec),
        status: if status.is_empty() {
            "enabled".to_owned()
        } else {
            status
        },
        labels: selector,
        ..NewConfigValue::default()
    };
    let created = create_value(call, new, draft)?;
    Ok(HandlerResponse::json(&json!({ "id": created.id })))
}

/// `GET {kind}/{id}`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    Ok(HandlerResponse::json(&required_policy(call, draft)?))
}

fn required_policy(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<GovernancePolicy, Failure> {
    let kind = PolicyKind::from_name(call.parameter(1))?;
    let value = required(call, draft)?;
    Ok(GovernancePolicy::from_value(value, kind, draft).ok_or_else(KieError::not_found)?)
}

/// `PUT {kind}/{id}`: updates the specification and status. Name and selector stay, because the id
/// depends on them.
pub fn change(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let (kind, GovernancePolicy { spec, status, .. }) = policy_body(call)?;
    let name = required_policy(call, draft)?.name;
    change_value(call, policy_text(kind, &name, spec), status, draft)?;
    Ok(HandlerResponse::empty())
}

/// `DELETE {kind}/{id}`. With a match group, all policies with its name and selector are deleted.
pub fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let policy = required_policy(call, draft)?;
    let mut ids = BTreeSet::from([policy.id.clone()]);
    if policy.kind == MATCH_GROUP {
        let stored = draft.scan(&call.tenant.config_values())?;
        let others = stored
            .into_iter()
            .map(|stored| stored.shown)
            .filter(|value| {
                let mut names = POLICY_KINDS
                    .iter()
                    .filter_map(|kind| kind.policy_name(&value.key));
                value.labels == policy.selector && names.any(|name| name == policy.name)
            });
        ids.extend(others.map(|value| value.id));
    }

    edit(call, draft, |editor| editor.delete(&ids))?;
    Ok(HandlerResponse::empty())
}

/// Returns the policies of one kind that match the application and the environment in the query.
fn find_policies(
    call: &Call<'_>,
    kind: &PolicyKind,
    draft: &mut Draft<'_>,
) -> Result<Vec<GovernancePolicy>, Failure> {
    let query = |name: &str| call.request.query(name).filter(|value| !value.is_empty());
    let environment = query("environment").filter(|value| *value != "all");
    let filters = [("app", query("app")), ("environment", environment)];

    let mut rows = draft.scan(&call.tenant.config_values())?;
    rows.retain(|ConfigRow { shown, .. }| {
        let has_label = |(name, value): &(&str, Option<&str>)| {
            value.is_none_or(|value| shown.labels.get(*name).is_some_and(|label| label == value))
        };
        kind.policy_name(&shown.key).is_some() && filters.iter().all(has_label)
    });
    rows.sort_by_key(|stored| list_order(&stored.shown));

    let values = with_texts(rows, &call.tenant, draft)?;
    let mut policies = Vec::new();
    for value in values {
        let Some(policy) = GovernancePolicy::from_value(value, kind, draft) else {
            continue;
        };
        // YAML aliases can make a policy much larger in the response than its text. The factor of 2
        // covers the response buffer, which doubles as it grows.
        let response_bytes = 2 * encode(&policy).len() as u64;
        draft.budget().spend(response_bytes)?;
        draft.hold_memory([draft.budget().hold(response_bytes)?]);
        policies.push(policy);
    }

    draft.budget().check()?;
    Ok(policies)
}

/// `GET {kind}?app=&environment=`
pub fn list(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let kind = PolicyKind::from_name(call.parameter(1))?;
    Ok(HandlerResponse::json(&find_policies(call, kind, draft)?))
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct GroupPolicies {
    policies: Vec<GovernancePolicy>,
    match_group: GovernancePolicy,
}

/// `GET display?app=&environment=`: each match group with the policies of its name and selector.
pub fn display(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let mut groups = Vec::new();
    let mut others = Vec::new();
    for kind in &POLICY_KINDS {
        let kind_policies = find_policies(call, kind, draft)?;
        if kind.name == MATCH_GROUP {
            groups.extend(kind_policies)
        } else {
            others.extend(kind_policies)
        }
    }

    // Each group is compared with each policy.
    draft.budget().spend((groups.len() * others.len()) as u64)?;
    let grouped = groups.into_iter().map(|group| {
        let in_group = |policy: &&GovernancePolicy| {
            policy.name == group.name && policy.selector == group.selector
        };
        GroupPolicies {
            policies: others.iter().filter(in_group).cloned().collect(),
            match_group: group,
        }
    });
    Ok(HandlerResponse::json(&grouped.collect::<Vec<_>>()))
}

#[cfg(test)]
mod tests;
