//! Access control: which callers may call which operations of an app.
//!
//! A list has one policy per calling app (its id, namespace and trust domain), and each policy has
//! operations. An operation is a path pattern: `/orders` covers itself and everything below it,
//! `/orders/*` one more segment, `/orders/**` any number of segments, and a `*` inside a segment
//! any characters.
//!
//! The path of a call is compared segment by segment. Where several segments match, the one written
//! first wins. The first operation found on that path decides, so a shorter one overrides those
//! below it. If no operation matches, the policy's default action applies. Callers without a policy
//! get the default action of the whole list.
//!
//! For an app that speaks HTTP, letter case does not matter and an operation counts for the verbs
//! that it lists; for one that speaks gRPC, names are exact and there are no verbs.
//!
//! Unlike in Dapr, an operation that denies counts for all verbs if it lists none, and for its
//! verbs in any letter case. One that denies `GET` denies `HEAD`, too, unless `HEAD` has an action
//! of its own.
//!
//! The format is that of Dapr's manual, "How-To: Apply access control list configuration for
//! service invocation".

use std::collections::BTreeMap;
use std::fmt::Display;

use callboard_util::wildcard::matches_wildcard;
use serde::Deserialize;

/// The trust domain of nodes whose configuration names none.
pub const DEFAULT_TRUST_DOMAIN: &str = "public";

/// `spec.accessControl` of a Configuration resource, as it is written. [`AccessList::from_spec`]
/// checks it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct AccessSpec {
    default_action: String,
    trust_domain: String,
    policies: Option<Vec<PolicySpec>>,
}

impl AccessSpec {
    /// Describes the first rule that would have no effect, if there is one.
    pub fn find_ineffective_rule(&self) -> Option<String> {
        let mut seen = BTreeMap::new();
        self.policies.iter().flatten().find_map(|policy| {
            let app = &policy.app_id;
            let previous = seen.insert((app, &policy.namespace), policy);
            if previous.is_some_and(|other| other != policy) {
                return Some(format!("the app {app:?} has two policies"));
            }

            let operations = policy.operations.iter().flatten();
            let denying = operations
                .filter(|operation| AccessAction::parse(&operation.action) == AccessAction::Deny);
            let mut verbs = denying.flat_map(|operation| operation.http_verb.iter().flatten());
            let unknown = verbs.find(|verb| {
                !VERBS
                    .split(' ')
                    .any(|known| known.eq_ignore_ascii_case(verb))
            })?;
            Some(format!(
                "the policy for {app:?} denies {unknown:?}, which is not an HTTP verb"
            ))
        })
    }
}

/// The verbs of HTTP and WebDAV, and Dapr's `*` and `NONE`.
const VERBS: &str = "* NONE GET HEAD POST PUT DELETE CONNECT OPTIONS TRACE PATCH QUERY PURGE \
                     SEARCH REPORT PROPFIND PROPPATCH MKCOL COPY MOVE LOCK UNLOCK";

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct PolicySpec {
    app_id: String,
    namespace: String,
    trust_domain: String,
    default_action: String,
    operations: Option<Vec<OperationSpec>>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct OperationSpec {
    name: String,
    http_verb: Option<Vec<String>>,
    action: String,
}

/// An access policy is missing its app id, namespace or trust domain. The message is Dapr's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid access control spec. missing trustdomain for apps: [{}], missing namespace for \
     apps: [{}], missing app name on at least one of the app policies: {no_name}",
    no_trust_domain.join(" "),
    no_namespace.join(" ")
)]
pub struct IncompleteIdentity {
    no_trust_domain: Vec<String>,
    no_namespace: Vec<String>,
    no_name: bool,
}

/// The app that calls, as other nodes identify it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallerIdentity {
    /// The caller's trust domain. A policy applies only to callers of its own trust domain; see
    /// [`DEFAULT_TRUST_DOMAIN`].
    pub trust_domain: String,
    /// The namespace of the caller's node.
    pub namespace: String,
    /// The `--app-id` of the caller's node, or `ingress` for its ingress.
    pub app_id: String,
}

impl Display for CallerIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "spiffe://{}/ns/{}/{}",
            self.trust_domain, self.namespace, self.app_id
        )
    }
}

/// The called operation as the app sees it, without empty segments in the path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CalledOperation<'a> {
    /// The app speaks HTTP.
    Http {
        /// The decoded path, without the leading slash.
        path: &'a str,
        /// The HTTP method, such as `GET`.
        verb: &'a str,
    },
    /// The app speaks gRPC.
    Grpc {
        /// The invoked method, or `service/method` for a call that is passed on.
        method: &'a str,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AccessAction {
    Allow,
    Deny,
}

impl AccessAction {
    /// Parses an action. Any text other than `allow` denies.
    fn parse(text: &str) -> Self {
        if text.eq_ignore_ascii_case("allow") {
            AccessAction::Allow
        } else {
            AccessAction::Deny
        }
    }

    fn parse_optional(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self::parse(text))
    }
}

/// Which callers may call which operations.
#[derive(Debug, Clone, PartialEq)]
pub struct AccessList {
    default: AccessAction,
    /// The policies by namespace, then by app id.
    policies: BTreeMap<String, BTreeMap<String, AppPolicy>>,
}

#[derive(Debug, Clone, PartialEq)]
struct AppPolicy {
    trust_domain: String,
    default: Option<AccessAction>,
    operations: Vec<OperationNode>,
}

/// One path segment in the tree of a policy's operations.
#[derive(Debug, Clone, PartialEq)]
struct OperationNode {
    name: OperationSegment,
    /// The rule of the operation that ends here.
    rule: Option<AccessRule>,
    children: Vec<OperationNode>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum OperationSegment {
    /// `*`
    AnySegment,
    /// `**`
    AnySegments,
    /// A name, with or without a `*` in it; `folded` is the same in lower case.
    Pattern { exact: String, folded: String },
}

#[derive(Debug, Clone, PartialEq)]
struct AccessRule {
    action: AccessAction,
    verbs: BTreeMap<String, AccessAction>,
}

impl AccessList {
    /// A list that denies every call.
    pub fn deny_all() -> Self {
        Self {
            default: AccessAction::Deny,
            policies: BTreeMap::new(),
        }
    }

    /// Builds the list from its specification. Returns `None` if the specification is empty, which
    /// allows every call.
    ///
    /// # Errors
    ///
    /// A policy is missing its app id, namespace or trust domain.
    pub fn from_spec(spec: &AccessSpec) -> Result<Option<Self>, IncompleteIdentity> {
        let policy_specs = spec.policies.as_deref().unwrap_or_default();
        if spec.trust_domain.is_empty() && spec.default_action.is_empty() && policy_specs.is_empty()
        {
            return Ok(None);
        }

        let apps_where = |predicate: fn(&PolicySpec) -> bool| {
            policy_specs
                .iter()
                .filter(|policy| predicate(policy))
                .map(|policy| policy.app_id.clone())
                .collect::<Vec<_>>()
        };
        let incomplete = IncompleteIdentity {
            no_trust_domain: apps_where(|policy| policy.trust_domain.is_empty()),
            no_namespace: apps_where(|policy| policy.namespace.is_empty()),
            no_name: policy_specs.iter().any(|policy| policy.app_id.is_empty()),
        };
        if incomplete.no_name
            || !incomplete.no_namespace.is_empty()
            || !incomplete.no_trust_domain.is_empty()
        {
            return Err(incomplete);
        }

        // Without a default action, a list denies, unless it says explicitly that it has no
        // policies.
        let is_empty = spec.policies.as_ref().is_some_and(Vec::is_empty);
        let implicit_default = if is_empty {
            AccessAction::Allow
        } else {
            AccessAction::Deny
        };

        let mut policies: BTreeMap<String, BTreeMap<String, AppPolicy>> = BTreeMap::new();
        for policy in policy_specs {
            let app_policy = AppPolicy::from_spec(policy);
            policies
                .entry(policy.namespace.clone())
                .or_default()
                .insert(policy.app_id.clone(), app_policy);
        }

        Ok(Some(Self {
            default: AccessAction::parse_optional(&spec.default_action).unwrap_or(implicit_default),
            policies,
        }))
    }

    /// Whether the caller may perform the operation. `caller` is `None` if it is not identified.
    pub fn allows(&self, caller: Option<&CallerIdentity>, operation: CalledOperation<'_>) -> bool {
        let action = match self.policy(caller) {
            Some(policy) => policy
                .action(operation)
                .or(policy.default)
                .unwrap_or(self.default),
            None => self.default,
        };
        action == AccessAction::Allow
    }

    /// Whether the caller has a policy of its own. The default action decides for all others.
    pub fn has_policy_for(&self, caller: Option<&CallerIdentity>) -> bool {
        self.policy(caller).is_some()
    }

    fn policy(&self, caller: Option<&CallerIdentity>) -> Option<&AppPolicy> {
        let caller = caller?;
        let policy = self.policies.get(&caller.namespace)?.get(&caller.app_id)?;
        (policy.trust_domain == caller.trust_domain).then_some(policy)
    }
}

impl AppPolicy {
    fn from_spec(spec: &PolicySpec) -> Self {
        let mut operations = Vec::new();
        for operation in spec.operations.iter().flatten() {
            let segments: Vec<&str> = operation.name.trim_matches('/').split('/').collect();
            let rule = rule_entry(&mut operations, &segments);
            let action = AccessAction::parse(&operation.action);

            // If an operation is written twice, the stricter action counts.
            let stricter = |existing: AccessAction| {
                if existing == AccessAction::Deny {
                    existing
                } else {
                    action
                }
            };
            let rule = rule.get_or_insert_with(|| AccessRule {
                action,
                verbs: BTreeMap::new(),
            });
            rule.action = stricter(rule.action);

            let mut verbs = operation.http_verb.clone().unwrap_or_default();
            if action == AccessAction::Deny {
                for verb in &mut verbs {
                    verb.make_ascii_uppercase();
                }
                if verbs.is_empty() {
                    verbs.push("*".to_owned());
                }
            }
            for verb in verbs {
                let existing = rule.verbs.entry(verb).or_insert(action);
                *existing = stricter(*existing);
            }
        }

        Self {
            trust_domain: spec.trust_domain.clone(),
            default: AccessAction::parse_optional(&spec.default_action),
            operations,
        }
    }

    /// Returns the action of the matching operation, if there is one.
    fn action(&self, operation: CalledOperation<'_>) -> Option<AccessAction> {
        match operation {
            CalledOperation::Http { path, verb } => {
                let path = path.to_lowercase();
                let segments: Vec<&str> = path.split('/').collect();
                let verbs = &find_rule(&self.operations, &segments, LetterCase::Folded)?.verbs;

                // A denial applies in any letter case, because some apps read `post` as `POST`.
                let denied = verbs
                    .get(&verb.to_ascii_uppercase())
                    .filter(|action| **action == AccessAction::Deny);
                // A denial of `GET` extends to `HEAD`, because apps run the same handler for both.
                let denied_as_get = verbs
                    .get("GET")
                    .filter(|action| verb == "HEAD" && **action == AccessAction::Deny);

                denied
                    .or_else(|| verbs.get(verb))
                    .or(denied_as_get)
                    .or_else(|| verbs.get("*"))
                    .copied()
            }
            CalledOperation::Grpc { method } => {
                let segments: Vec<&str> = method.split('/').collect();
                find_rule(&self.operations, &segments, LetterCase::Exact).map(|rule| rule.action)
            }
        }
    }
}

/// How letters are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LetterCase {
    Exact,
    /// The name to find is in lower case.
    Folded,
}

/// Returns the slot for the rule of an operation, inserting missing segments into the tree.
fn rule_entry<'a>(
    nodes: &'a mut Vec<OperationNode>,
    segments: &[&str],
) -> &'a mut Option<AccessRule> {
    let (name, rest) = segments
        .split_first()
        .map_or(("", segments), |(name, rest)| (*name, rest));
    let name = OperationSegment::parse(name);

    let index = nodes
        .iter()
        .position(|node| node.name == name)
        .unwrap_or_else(|| {
            nodes.push(OperationNode {
                name,
                rule: None,
                children: Vec::new(),
            });
            nodes.len() - 1
        });

    let node = &mut nodes[index];
    if rest.is_empty() {
        &mut node.rule
    } else {
        rule_entry(&mut node.children, rest)
    }
}

/// Finds the rule of the first operation that matches the path `segments`.
fn find_rule<'a>(
    nodes: &'a [OperationNode],
    segments: &[&str],
    case: LetterCase,
) -> Option<&'a AccessRule> {
    let (name, rest) = segments.split_first()?;
    let is_last = rest.is_empty();
    // Try every matching node, because the first may lead to no rule: `/orders/new` may stand
    // beside `/orders/*/items`.
    nodes
        .iter()
        .filter(|node| node.matches(name, is_last, case))
        .find_map(|node| {
            // A single `*` covers one more segment, not several.
            if let Some(rule) = &node.rule
                && (is_last || node.name != OperationSegment::AnySegment)
            {
                return Some(rule);
            }

            if is_last {
                // `/orders/*` also covers `/orders`, unless another operation does.
                let wildcard = node.children.iter().find(|node| {
                    matches!(
                        node.name,
                        OperationSegment::AnySegment | OperationSegment::AnySegments
                    )
                })?;
                return wildcard.rule.as_ref();
            }
            find_rule(&node.children, rest, case)
        })
}

impl OperationNode {
    fn matches(&self, name: &str, is_last: bool, case: LetterCase) -> bool {
        match &self.name {
            OperationSegment::AnySegment => is_last || !self.children.is_empty(),
            OperationSegment::AnySegments => true,
            OperationSegment::Pattern { exact, folded } => {
                let pattern = if case == LetterCase::Exact {
                    exact
                } else {
                    folded
                };
                matches_wildcard(pattern, name)
            }
        }
    }
}

impl OperationSegment {
    fn parse(text: &str) -> Self {
        match text {
            "*" => OperationSegment::AnySegment,
            "**" => OperationSegment::AnySegments,
            text => OperationSegment::Pattern {
                exact: text.to_owned(),
                folded: text.to_lowercase(),
            },
        }
    }
}

#[cfg(test)]
mod tests;
