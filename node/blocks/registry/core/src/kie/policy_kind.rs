//! The kinds of governance policies (how ServiceComb clients retry, limit and balance their calls),
//! and what the specification of each must have.

use serde_json::{Map, Value};

use super::error::KieError;

pub struct PolicyKind {
    /// The name in paths.
    pub name: &'static str,
    /// The name in keys of configuration values, from which clients read their policies.
    pub key: &'static str,
    /// The field that every specification of this kind must have.
    required_field: &'static str,
    /// The forms that these fields must have if they are present.
    forms: &'static [(&'static str, FieldForm)],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FieldForm {
    /// A whole number, not below 0.
    NonNegativeInteger,
    /// A number, not below 0.
    NonNegativeNumber,
    /// A text that is not empty.
    Text,
    /// Which requests belong to a match group.
    Matches,
}

/// A group of requests. Policies with the same name apply to it.
pub const MATCH_GROUP: &str = "match-group";

pub const POLICY_KINDS: [PolicyKind; 8] = [
    kind(
        MATCH_GROUP,
        "matchGroup",
        "matches",
        &[("alias", FieldForm::Text), ("matches", FieldForm::Matches)],
    ),
    kind(
        "retry",
        "retry",
        "maxAttempts",
        &[("retryOnSame", FieldForm::NonNegativeInteger)],
    ),
    kind("rate-limiting", "rateLimiting", "rate", &[]),
    kind(
        "loadbalance",
        "loadbalance",
        "rule",
        &[("rule", FieldForm::Text)],
    ),
    kind(
        "circuit-breaker",
        "circuitBreaker",
        "minimumNumberOfCalls",
        &[("minimumNumberOfCalls", FieldForm::NonNegativeInteger)],
    ),
    kind(
        "instance-isolation",
        "instanceIsolation",
        "minimumNumberOfCalls",
        &[],
    ),
    kind(
        "fault-injection",
        "faultInjection",
        "percentage",
        &[("percentage", FieldForm::NonNegativeNumber)],
    ),
    kind("bulkhead", "bulkhead", "maxConcurrentCalls", &[]),
];

const fn kind(
    name: &'static str,
    key: &'static str,
    required_field: &'static str,
    forms: &'static [(&'static str, FieldForm)],
) -> PolicyKind {
    PolicyKind {
        name,
        key,
        required_field,
        forms,
    }
}

impl PolicyKind {
    pub fn from_name(name: &str) -> Result<&'static Self, KieError> {
        let found = POLICY_KINDS.iter().find(|kind| kind.name == name);
        found.ok_or_else(|| {
            let names = POLICY_KINDS.map(|kind| kind.name).join(", ");
            KieError::invalid(format!("there is no such kind of policy, only {names}"))
        })
    }

    /// The key of the value that holds the policy.
    pub fn value_key(&self, policy: &str) -> String {
        format!("servicecomb.{}.{policy}", self.key)
    }

    /// The name of the policy that a value with this key holds, if it is of this kind.
    pub fn policy_name<'k>(&self, key: &'k str) -> Option<&'k str> {
        key.strip_prefix("servicecomb.")?
            .strip_prefix(self.key)?
            .strip_prefix('.')
    }

    pub fn check(&self, spec: &Map<String, Value>) -> Result<(), KieError> {
        let refuse = |field: &str, rule: &str| {
            let kind = self.name;
            Err(KieError::invalid(format!(
                "illegal policy[{kind}] spec, msg: {kind}.{field} in body {rule}"
            )))
        };

        if !spec.contains_key(self.required_field) {
            return refuse(self.required_field, "is required");
        }
        for (field, form) in self.forms {
            if let Some(rule) = spec.get(*field).and_then(|value| form.violation(value)) {
                return refuse(field, rule);
            }
        }
        Ok(())
    }
}

impl FieldForm {
    /// Returns the rule that `value` breaks, if any.
    fn violation(self, value: &Value) -> Option<&'static str> {
        let (valid, rule) = match self {
            FieldForm::NonNegativeInteger => {
                (value.is_u64(), "must be a whole number, not below 0")
            }
            FieldForm::NonNegativeNumber => (
                value.as_f64().is_some_and(|number| number >= 0.0),
                "must be a number, not below 0",
            ),
            FieldForm::Text => (is_text(value), "must be a text that is not empty"),
            FieldForm::Matches => (
                is_list_of(value, is_request_match),
                "must be a list, each with a name, and if they are there: apiPath, headers, a \
                 list of HTTP methods",
            ),
        };
        (!valid).then_some(rule)
    }
}

fn is_text(value: &Value) -> bool {
    value.as_str().is_some_and(|text| !text.is_empty())
}

fn is_list_of(value: &Value, valid: fn(&Value) -> bool) -> bool {
    value
        .as_array()
        .is_some_and(|list| !list.is_empty() && list.iter().all(valid))
}

fn is_request_match(value: &Value) -> bool {
    let is_method = |value: &Value| {
        matches!(
            value.as_str(),
            Some("GET" | "POST" | "DELETE" | "PUT" | "PATCH")
        )
    };
    value.get("name").is_some_and(is_text)
        && value
            .get("apiPath")
            .is_none_or(|path| path.as_object().is_some_and(|path| !path.is_empty()))
        && value.get("headers").is_none_or(Value::is_object)
        && value
            .get("method")
            .is_none_or(|methods| is_list_of(methods, is_method))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_kind_checks_its_specification() {
        let matches = |one: Value| json!({"matches": [one]});
        for (kind, spec, valid) in [
            ("retry", json!({"maxAttempts": 3, "retryOnSame": 0}), true),
            ("retry", json!({"maxAttempts": 3, "retryOnSame": -1}), false),
            ("retry", json!({"retryOnSame": 1}), false),
            ("loadbalance", json!({"rule": "Random"}), true),
            ("loadbalance", json!({"rule": ""}), false),
            (
                "circuit-breaker",
                json!({"minimumNumberOfCalls": 1.5}),
                false,
            ),
            ("fault-injection", json!({"percentage": 1.5}), true),
            ("fault-injection", json!({"percentage": "1"}), false),
            (
                "match-group",
                matches(json!({"name": "a", "apiPath": {"exact": "/a"}, "method": ["GET"]})),
                true,
            ),
            (
                "match-group",
                matches(json!({"name": "a", "apiPath": {}})),
                false,
            ),
            (
                "match-group",
                matches(json!({"name": "a", "method": ["HEAD"]})),
                false,
            ),
            (
                "match-group",
                matches(json!({"apiPath": {"exact": "/a"}})),
                false,
            ),
            ("match-group", json!({"matches": []}), false),
        ] {
            let checked = PolicyKind::from_name(kind)
                .unwrap()
                .check(spec.as_object().unwrap());
            assert_eq!(checked.is_ok(), valid, "{kind} {spec}");
        }
        assert!(PolicyKind::from_name("display").is_err());
    }

    #[test]
    fn a_key_names_kind_and_policy() {
        let kind = PolicyKind::from_name("rate-limiting").unwrap();
        assert_eq!(kind.value_key("a.b"), "servicecomb.rateLimiting.a.b");
        assert_eq!(
            kind.policy_name("servicecomb.rateLimiting.a.b"),
            Some("a.b")
        );
        assert_eq!(kind.policy_name("servicecomb.retry.a"), None);
        assert_eq!(kind.policy_name("servicecomb.rateLimiting"), None);
    }
}
