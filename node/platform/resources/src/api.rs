//! Decides which parts of the Dapr API the app may use, from `spec.api` of a Configuration.
//!
//! The endpoints are in groups (`invoke`, `actors`, `metadata`...), each with a version. A denied
//! group is not available. If any group is allowed for a protocol, all other groups are not
//! available over it.
//!
//! A rule without a protocol or a version counts for all of them. A rule that would have no effect
//! is an error.
//!
//! Source: Dapr's page "How-To: Selectively enable Dapr APIs on the Dapr sidecar".

use serde::Deserialize;

/// Dapr's groups, with their versions.
const GROUPS: [(&str, &[&str]); 21] = [
    ("actors", &["v1", "v1alpha1"]),
    ("binarystore", &["v1alpha1"]),
    ("bindings", &["v1"]),
    ("configuration", &["v1", "v1alpha1"]),
    ("conversation", &["v1alpha1", "v1alpha2"]),
    ("crypto", &["v1alpha1"]),
    ("healthz", &["v1"]),
    ("invoke", &["v1"]),
    ("jobs", &["v1", "v1alpha1"]),
    ("lock", &["v1alpha1"]),
    ("metadata", &["v1"]),
    ("publish", &["v1", "v1alpha1"]),
    ("search", &["v1alpha1"]),
    ("secrets", &["v1"]),
    ("shutdown", &["v1"]),
    ("state", &["v1", "v1alpha1"]),
    ("subscribe", &["v1alpha1"]),
    ("subtlecrypto", &["v1alpha1"]),
    ("unlock", &["v1alpha1"]),
    ("vector", &["v1alpha1"]),
    ("workflows", &["v1", "v1alpha1", "v1beta1"]),
];

/// The groups whose versions are equivalent, so that a rule for one version applies to all.
const SAME_IN_ALL_VERSIONS: [&str; 4] = ["configuration", "jobs", "publish", "workflows"];

/// `spec.api` of a Configuration. The default offers everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ApiRules {
    allowed: Option<Vec<ApiRule>>,
    denied: Option<Vec<ApiRule>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ApiRule {
    name: String,
    version: String,
    protocol: String,
}

/// The protocol of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiProtocol {
    /// Rules with `protocol: http` apply.
    Http,
    /// Rules with `protocol: grpc` apply.
    Grpc,
}

/// Endpoints that are allowed or denied together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndpointGroup {
    /// The name that rules use, such as `invoke` or `state`.
    pub name: &'static str,
    /// The API version, such as `v1` or `v1alpha1`.
    pub version: &'static str,
}

impl ApiRule {
    fn matches_protocol(&self, protocol: ApiProtocol) -> bool {
        let name = match protocol {
            ApiProtocol::Http => "http",
            ApiProtocol::Grpc => "grpc",
        };
        self.protocol.is_empty() || self.protocol.eq_ignore_ascii_case(name)
    }

    /// Whether the rule applies to `version`. A rule may also write it as in a path: `v1.0`,
    /// `v1.0-alpha1`.
    fn has_version(&self, version: &str) -> bool {
        let configured = self.version.to_ascii_lowercase();
        let short = configured
            .strip_prefix("v1.0")
            .map(|rest| format!("v1{}", rest.trim_start_matches('-')));
        configured.is_empty() || short.unwrap_or(configured) == version
    }

    fn matches_group(&self, group: EndpointGroup) -> bool {
        let covers_all_versions =
            SAME_IN_ALL_VERSIONS.contains(&group.name) && self.is_known_group();
        self.name.eq_ignore_ascii_case(group.name)
            && (covers_all_versions || self.has_version(group.version))
    }

    fn is_known_group(&self) -> bool {
        let group = GROUPS
            .iter()
            .find(|(name, _)| self.name.eq_ignore_ascii_case(name));
        group.is_some_and(|(_, versions)| versions.iter().any(|version| self.has_version(version)))
    }
}

impl ApiRules {
    /// Rules that offer no group over any protocol.
    pub fn deny_all() -> Self {
        // Allowing any group denies all others, and no group has the empty name that these rules
        // allow.
        let allow_nothing = |protocol: &str| ApiRule {
            protocol: protocol.to_owned(),
            ..ApiRule::default()
        };
        Self {
            allowed: Some(vec![allow_nothing("http"), allow_nothing("grpc")]),
            denied: None,
        }
    }

    /// Describes the first rule that would fail to restrict what it is meant to, if there is one.
    pub(super) fn find_ineffective_rule(&self) -> Option<String> {
        let mut all = self.allowed.iter().chain(&self.denied).flatten();
        if let Some(rule) = all.find(|rule| {
            !rule.matches_protocol(ApiProtocol::Http) && !rule.matches_protocol(ApiProtocol::Grpc)
        }) {
            return Some(format!(
                "the protocol {:?} is neither http nor grpc",
                rule.protocol
            ));
        }

        let ApiRule { name, version, .. } = self
            .denied
            .iter()
            .flatten()
            .find(|rule| !rule.is_known_group())?;
        Some(format!(
            "Dapr has no API {name:?} with the version {version:?}, so the rule denies nothing"
        ))
    }

    /// Whether there is no rule, so that everything is offered.
    pub fn is_empty(&self) -> bool {
        self.allowed.iter().chain(&self.denied).all(Vec::is_empty)
    }

    /// Whether clients may use the group over this protocol.
    pub fn offers(&self, protocol: ApiProtocol, group: EndpointGroup) -> bool {
        let applies = |rule: &ApiRule| rule.matches_protocol(protocol);
        let covers_group = |rule: &ApiRule| applies(rule) && rule.matches_group(group);

        let is_limited = self.allowed.iter().flatten().any(applies);
        let is_allowed = self.allowed.iter().flatten().any(covers_group);
        let is_denied = self.denied.iter().flatten().any(covers_group);
        !is_denied && (is_allowed || !is_limited)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ACTORS: EndpointGroup = EndpointGroup {
        name: "actors",
        version: "v1",
    };
    const INVOKE: EndpointGroup = EndpointGroup {
        name: "invoke",
        version: "v1",
    };
    const EVENTS: EndpointGroup = EndpointGroup {
        name: "actors",
        version: "v1alpha1",
    };

    #[test]
    fn a_denied_group_is_not_offered_and_an_allowed_one_excludes_all_others_of_its_protocol() {
        let rule = |name: &str, version: &str, protocol: &str| json!({"name": name, "version": version, "protocol": protocol});
        for (rules, http, grpc) in [
            (json!({}), [true; 3], [true; 3]),
            (
                json!({"denied": [rule("actors", "v1", "http")]}),
                [false, true, true],
                [true; 3],
            ),
            (
                json!({"denied": [rule("actors", "v1.0", "http")]}),
                [false, true, true],
                [true; 3],
            ),
            (
                json!({"denied": [rule("actors", "v1.0-alpha1", "grpc")]}),
                [true; 3],
                [true, true, false],
            ),
            (
                json!({"allowed": [rule("invoke", "v1", "http")]}),
                [false, true, false],
                [true; 3],
            ),
            (
                json!({"allowed": [rule("invoke", "V1", "")]}),
                [false, true, false],
                [false, true, false],
            ),
            (
                json!({"denied": [rule("actors", "", "")]}),
                [false, true, false],
                [false, true, false],
            ),
            (
                json!({"allowed": [rule("invoke", "v1", "grpc"), rule("actors", "v1", "grpc")], "denied": [rule("actors", "v1", "grpc")]}),
                [true; 3],
                [false, true, false],
            ),
        ] {
            let read: ApiRules = serde_json::from_value(rules.clone()).unwrap();
            let offered =
                |protocol| [ACTORS, INVOKE, EVENTS].map(|group| read.offers(protocol, group));
            assert_eq!(
                (offered(ApiProtocol::Http), offered(ApiProtocol::Grpc)),
                (http, grpc),
                "{rules}"
            );
        }
    }

    #[test]
    fn jobs_are_denied_by_either_of_their_versions() {
        let rules: ApiRules =
            serde_json::from_value(json!({"denied": [{"name": "jobs", "version": "v1"}]})).unwrap();
        assert!(!rules.offers(
            ApiProtocol::Http,
            EndpointGroup {
                name: "jobs",
                version: "v1alpha1"
            }
        ));
    }
}
