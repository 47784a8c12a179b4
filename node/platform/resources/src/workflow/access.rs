//! WorkflowAccessPolicy: what other apps may do with the workflows and activities of this app.
//!
//! Without a policy, all apps of the namespace may do everything. With policies, they may do only
//! what a rule of one of them allows. The app itself may always do everything.

use callboard_policy::workflow::WorkflowOperation;
use regex::Regex;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::document::{ResourceDocument, WORKFLOW_POLICY};
use crate::misspelling::{mentions, resembles};

/// All policies of an app together.
#[derive(Debug, Default)]
pub struct WorkflowAccessList {
    /// The names of the resources.
    pub names: Vec<String>,
    own_app: String,
    /// The grants of all policies, or `None` if everything is allowed.
    grants: Option<Vec<WorkflowGrant>>,
}

#[derive(Debug)]
struct WorkflowGrant {
    callers: Vec<String>,
    operations: Vec<WorkflowOperation>,
    names: Regex,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct WorkflowPolicySpec {
    rules: Vec<WorkflowRuleSpec>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct WorkflowRuleSpec {
    callers: Vec<WorkflowCallerSpec>,
    workflows: Vec<WorkflowGrantSpec>,
    activities: Vec<WorkflowGrantSpec>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct WorkflowCallerSpec {
    app_id: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct WorkflowGrantSpec {
    name: String,
    operations: Vec<WorkflowOperation>,
    requires: Vec<IgnoredAny>,
}

impl WorkflowAccessList {
    /// Whether the app `caller` may do this with a workflow or an activity of this name.
    pub fn allows(&self, caller: &str, operation: WorkflowOperation, name: &str) -> bool {
        let covers = |grant: &WorkflowGrant| {
            grant.callers.iter().any(|app| app == caller)
                && grant.operations.contains(&operation)
                && grant.names.is_match(name)
        };

        caller == self.own_app
            || self
                .grants
                .as_ref()
                .is_none_or(|grants| grants.iter().any(covers))
    }

    pub(crate) fn for_app(app_id: &str) -> Self {
        Self {
            own_app: app_id.to_owned(),
            ..Self::default()
        }
    }

    /// Denies everything that no rule grants, as a policy without rules does.
    pub(crate) fn deny_by_default(&mut self) {
        self.grants.get_or_insert_default();
    }

    /// Adds a policy.
    pub(crate) fn add_policy(&mut self, document: ResourceDocument) -> Result<(), String> {
        self.names.push(document.metadata.name.clone());
        let has_spec = document.whole.get("spec").is_some();
        if !has_spec && mentions(&document.whole, "callers") {
            return Err("its rules must be below spec".to_owned());
        }

        let grants = self.grants.get_or_insert_default();
        for rule in document.spec::<WorkflowPolicySpec>()?.rules {
            let callers: Vec<String> = rule
                .callers
                .into_iter()
                .map(|caller| caller.app_id)
                .collect();
            if callers.is_empty() || (rule.workflows.is_empty() && rule.activities.is_empty()) {
                return Err("each rule needs callers, and workflows or activities".to_owned());
            }

            for workflow in rule.workflows {
                if workflow.operations.is_empty()
                    || workflow.operations.contains(&WorkflowOperation::Activity)
                {
                    return Err(format!(
                        "the workflow {:?} needs operations such as schedule or get",
                        workflow.name
                    ));
                }
                grants.push(workflow.into_grant(&callers)?);
            }

            for mut activity in rule.activities {
                if activity
                    .operations
                    .iter()
                    .any(|operation| *operation != WorkflowOperation::Schedule)
                {
                    return Err(format!(
                        "the activity {:?} can only be scheduled",
                        activity.name
                    ));
                }
                activity.operations = vec![WorkflowOperation::Activity];
                grants.push(activity.into_grant(&callers)?);
            }
        }
        Ok(())
    }
}

impl WorkflowGrantSpec {
    fn into_grant(self, callers: &[String]) -> Result<WorkflowGrant, String> {
        if !self.requires.is_empty() {
            return Err(
                "`requires` needs WorkflowHistorySigning, which is not supported".to_owned(),
            );
        }

        let names = compile_glob(&self.name)
            .ok_or_else(|| format!("{:?} is neither a name nor a pattern", self.name))?;
        Ok(WorkflowGrant {
            callers: callers.to_vec(),
            operations: self.operations,
            names,
        })
    }
}

/// Whether a text, which may not be valid YAML, looks like a policy.
pub(crate) fn is_mentioned_in(text: &str) -> bool {
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let words = lines.flat_map(|line| line.split(|letter: char| !letter.is_ascii_alphanumeric()));
    let words = words.filter(|word| !word.is_empty());
    words.clone().zip(words.skip(1)).any(|(word, next)| {
        (resembles(word, "kind") && resembles(next, WORKFLOW_POLICY))
            || (word == "callers" && resembles(next, "appID"))
    })
}

/// Compiles a pattern of Go's `path.Match`: `*` and `?` match no slash, `[a-c]` and `[^a]` are
/// classes, `\` escapes.
fn compile_glob(pattern: &str) -> Option<Regex> {
    if pattern.is_empty() {
        return None;
    }

    let literal = |character: char| regex::escape(&character.to_string());
    let mut regex = String::new();
    let mut is_in_class = false;
    let mut chars = pattern.chars().peekable();

    while let Some(character) = chars.next() {
        match (character, is_in_class) {
            ('\\', _) => regex += &literal(chars.next()?),
            ('*', false) => regex += "[^/]*",
            ('?', false) => regex += "[^/]",
            ('[', false) => {
                is_in_class = true;
                regex.push('[');
                regex.extend(chars.next_if_eq(&'^'));
                if matches!(chars.peek(), None | Some(']' | '-')) {
                    return None;
                }
            }
            ('-', true) => {
                regex.push('-');
                if matches!(chars.peek(), None | Some(']' | '-')) {
                    return None;
                }
            }
            (']', true) => {
                is_in_class = false;
                regex.push(']');
            }
            (_, _) => regex += &literal(character),
        }
    }

    Regex::new(&format!("^{regex}$")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names_as_in_go() {
        for (pattern, matching, others) in [
            ("a.b", "a.b", "axb A.b a.bc xa.b a.b\n"),
            ("*", " a a.b", "a/b"),
            ("v?|x", "v1|x vä|x", "v1 x v/|x"),
            ("[a-c&&*][^0-9]", "ax &x *x", "dx a1"),
            (r"\*\[", "*[", "a["),
        ] {
            let regex = compile_glob(pattern).unwrap();
            assert!(
                matching.split(' ').all(|name| regex.is_match(name)),
                "{pattern}"
            );
            assert!(
                !others.split(' ').any(|name| regex.is_match(name)),
                "{pattern}"
            );
        }
        for broken in ["", "[", "[a", "[]*", "[^]*", "[a-]", "a\\"] {
            assert!(compile_glob(broken).is_none(), "{broken}");
        }
    }
}
