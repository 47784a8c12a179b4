//! Finds fields of resource files that are misspelled or in the wrong place. A typo in a security
//! rule would otherwise silently remove the protection.
//!
//! Dapr ignores fields that it does not know, and real files have many: from Kubernetes, from newer
//! versions, and as holders of YAML anchors. So an unknown field is an error only if it looks like
//! a rule that the user relies on.

use serde_yaml_ng::Value;

/// The parts of a Configuration's `spec` that protect something.
pub(super) const RULE_PARTS: [&str; 7] = [
    "accessControl",
    "api",
    "secrets",
    "httpPipeline",
    "appHttpPipeline",
    "components",
    "mtls",
];

/// Fields that only such parts have.
const RULE_FIELDS: [&str; 13] = [
    "accessControl",
    "defaultAction",
    "operations",
    "allowed",
    "denied",
    "storeName",
    "defaultAccess",
    "allowedSecrets",
    "deniedSecrets",
    "httpPipeline",
    "appHttpPipeline",
    "handlers",
    "deny",
];

/// The fields of `spec.workflow`.
const WORKFLOW_FIELDS: [&str; 7] = [
    "maxConcurrentWorkflowInvocations",
    "maxConcurrentActivityInvocations",
    "globalMaxConcurrentWorkflowInvocations",
    "globalMaxConcurrentActivityInvocations",
    "workflowConcurrencyLimits",
    "activityConcurrencyLimits",
    "stateRetentionPolicy",
];

/// The fields that restrict a Component or an HTTPEndpoint, each with the parent that it must have.
/// `Some("")` is the top level, and `None` allows any parent.
const RESTRICTING_FIELDS: [(&str, Option<&str>); 4] = [
    ("scopes", Some("")),
    ("clientTLS", Some("spec")),
    ("rootCA", Some("clientTLS")),
    ("namespace", None),
];

/// The fields under which users or tools choose the names.
const FREE_FORM_FIELDS: [&str; 5] = [
    "labels",
    "annotations",
    "managedFields",
    "nameResolution",
    "value",
];

/// Whether `candidate` is `name`, or differs from it by case, separators and a few typing errors.
pub fn resembles(candidate: &str, name: &str) -> bool {
    let normalize = |text: &str| {
        text.chars()
            .filter(char::is_ascii_alphanumeric)
            .collect::<String>()
            .to_ascii_lowercase()
    };
    let max_distance = if name.len() < 8 { 1 } else { 2 };
    candidate.len() <= 2 * name.len()
        && strsim::osa_distance(&normalize(candidate), &normalize(name)) <= max_distance
}

/// Whether a text, which may not be valid YAML, has a word of a Configuration's rules.
pub fn may_have_rules(text: &str) -> bool {
    let is_rule = |word: &str| {
        RULE_FIELDS
            .iter()
            .chain(&[
                "secrets",
                "mtls",
                "workflow",
                "callers",
                "WorkflowHistorySigning",
            ])
            .any(|field| field.eq_ignore_ascii_case(word))
            || resembles(word, "accessControl")
    };

    text.split(|letter: char| !letter.is_ascii_alphanumeric())
        .any(is_rule)
}

/// Returns the document without the top-level fields that only hold anchors. `text` is its YAML.
pub(super) fn without_anchors(document: &Value, text: &str) -> Value {
    const MAIN: [&str; 3] = ["metadata", "spec", "scopes"];
    let holds_anchors = |name: &str| {
        let is_unknown = !MAIN
            .iter()
            .chain(&RULE_PARTS)
            .chain(&["clientTLS"])
            .any(|field| resembles(name, field));
        !MAIN.contains(&name)
            && (text.contains(&format!("{name}: &")) || (is_unknown && text.contains('&')))
    };

    let mut document = document.clone();
    if let Some(fields) = document.as_mapping_mut() {
        fields.retain(|name, _| !holds_anchors(name.as_str().unwrap_or_default()));
    }
    document
}

/// Describes the first rule of a Configuration that is not in one of the [`RULE_PARTS`].
pub(super) fn find_misplaced_rule(document: &Value) -> Option<String> {
    let rule_field = |_parent: &str, name: &str| {
        let is_rule = RULE_FIELDS
            .iter()
            .any(|field| field.eq_ignore_ascii_case(name));
        is_rule.then(|| {
            format!(
                "{name} has no effect in its place: check the indentation and the names above it"
            )
        })
    };

    let check_field = |name: &str, value: &Value| {
        let part = RULE_PARTS.iter().find(|part| resembles(name, part));
        let misspelled =
            part.map(|part| format!("{name} has no effect: write {part}, directly below spec"));
        misspelled
            .or_else(|| rule_field("", name))
            .or_else(|| find_nested(name, value, &rule_field))
    };

    fields(document).find_map(|(name, value)| match name {
        "spec" => fields(value)
            .filter(|(part, _)| !RULE_PARTS.contains(part))
            .find_map(|(part, inner)| check_field(part, inner)),
        "metadata" => fields(value).find_map(|(field, inner)| check_field(field, inner)),
        _ => check_field(name, value),
    })
}

/// Describes the first workflow setting that a Configuration has outside `spec.workflow`.
pub(super) fn find_misplaced_workflow_setting(document: &Value) -> Option<String> {
    find_nested("", document, &|_, name| {
        let is_setting = WORKFLOW_FIELDS.iter().any(|field| resembles(name, field));
        let is_misplaced = is_setting && document["spec"]["workflow"].get(name).is_none();
        is_misplaced
            .then(|| format!("{name} has no effect in its place: put it below spec.workflow"))
    })
}

/// Describes the first of the [`RESTRICTING_FIELDS`] that a Component or an HTTPEndpoint has under
/// a wrong name or in a wrong place.
pub(super) fn find_misplaced_restriction(document: &Value) -> Option<String> {
    let check_field = |parent: &str, name: &str| {
        let (field, expected_parent) = RESTRICTING_FIELDS
            .into_iter()
            .find(|(field, _)| resembles(name, field))?;
        match expected_parent {
            _ if name != field => Some(format!("{name} has no effect: write {field}")),
            Some("") if !parent.is_empty() => Some(format!(
                "{name} has no effect below {parent}: put it beside spec"
            )),
            Some(expected_parent) if expected_parent != parent => Some(format!(
                "{name} has no effect in its place: put it below {expected_parent}"
            )),
            Some(_) | None => None,
        }
    };

    find_nested("", document, &check_field)
}

/// Whether a field or a text anywhere in the value resembles `word`.
pub(super) fn mentions(value: &Value, word: &str) -> bool {
    value.as_str().is_some_and(|text| resembles(text, word))
        || value
            .as_sequence()
            .is_some_and(|items| items.iter().any(|item| mentions(item, word)))
        || fields(value).any(|(name, inner)| resembles(name, word) || mentions(inner, word))
}

/// Returns the first error that `check` finds in a field nested under `parent`. `check` gets the
/// names of the field's parent and of the field.
fn find_nested(
    parent: &str,
    value: &Value,
    check: &impl Fn(&str, &str) -> Option<String>,
) -> Option<String> {
    if FREE_FORM_FIELDS
        .iter()
        .any(|free| free.eq_ignore_ascii_case(parent))
    {
        return None;
    }

    if let Some(items) = value.as_sequence() {
        return items
            .iter()
            .find_map(|item| find_nested(parent, item, check));
    }
    fields(value)
        .find_map(|(name, inner)| check(parent, name).or_else(|| find_nested(name, inner, check)))
}

fn fields(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value
        .as_mapping()
        .into_iter()
        .flatten()
        .filter_map(|(name, inner)| Some((name.as_str()?, inner)))
}
