//! The variables that tell later steps whether a policy has failed, and why.
//!
//! Source: "Fault variables" in Apigee's reference of each policy.

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::variable::{FlowState, VariableId};

/// The part of a fault that a variable holds.
#[derive(Debug, Clone, Copy)]
enum FaultDetail {
    /// The constant `true`. A later policy that succeeds does not reset it.
    Occurred,
    Name,
    /// The whole code, as in `keymanagement.service.access_token_expired`.
    QualifiedName,
    Cause,
}

/// The fault variables of one policy.
#[derive(Debug, Clone)]
pub struct FailureVariables {
    /// The variables that every run sets to `true` or `false`.
    failed: Vec<VariableId>,
    /// The variables that are set only on a fault.
    details: Vec<(VariableId, FaultDetail)>,
}

impl FailureVariables {
    pub fn for_policy(policy: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        use FaultDetail::{Cause, Name, Occurred, QualifiedName};

        let kind = policy.name.to_ascii_lowercase();
        let prefix = vendor_prefix(&policy.name).unwrap_or(&kind);
        let mut failed = vec![
            compiler.policy_variable(&kind, "failed"),
            compiler.policy_variable(prefix, "failed"),
        ];
        failed.dedup();

        let verifies = policy
            .child_text("Operation")
            .unwrap_or(&policy.name)
            .starts_with("Verify");
        let detail_names: &[_] = match prefix {
            "oauthV2" if verifies => &[("fault.name", QualifiedName), ("fault.cause", Cause)],
            "oauthV2" | "OASValidation" => &[("fault.name", Name), ("fault.cause", Cause)],
            "jwt" => &[("error", Name)],
            _ => &[],
        };
        let mut details: Vec<_> = detail_names
            .iter()
            .map(|(name, detail)| (compiler.policy_variable(prefix, name), *detail))
            .collect();

        // All policies of a type share this variable. Only the types in `checks` reset it on
        // success.
        let type_failed = compiler.output(&format!(
            "{}.failed",
            if prefix == "jwt" { "JWT" } else { prefix }
        ));
        if super::checks::KINDS.contains(&policy.name.as_str()) {
            failed.push(type_failed);
        } else {
            details.push((type_failed, Occurred));
        }

        Self { failed, details }
    }

    /// Records the outcome of a run. `fault` is `None` if the policy succeeded.
    pub fn set(&self, fault: Option<&FlowFault>, state: &mut FlowState) {
        for variable in &self.failed {
            state.set(*variable, fault.is_some());
        }

        let Some(fault) = fault else { return };
        for (variable, detail) in &self.details {
            match detail {
                FaultDetail::Occurred => state.set(*variable, true),
                FaultDetail::Name => state.set(*variable, fault.name()),
                FaultDetail::QualifiedName => {
                    state.set(*variable, fault.code.trim_start_matches("steps."))
                }
                FaultDetail::Cause => state.set(*variable, fault.text.as_str()),
            }
        }
    }
}

/// Returns the variable prefix of this policy type, or `None` if it is the type's name in lower
/// case.
fn vendor_prefix(kind: &str) -> Option<&str> {
    Some(match kind {
        "AccessControl" => "acl",
        "BasicAuthentication" | "OASValidation" => kind,
        "DecodeJWT" | "GenerateJWT" | "VerifyJWT" => "jwt",
        "JSONThreatProtection" => "jsonattack",
        "XMLThreatProtection" => "xmlattack",
        "Quota" | "SpikeArrest" => "ratelimit",
        _ if kind == "VerifyAPIKey" || kind.contains("OAuthV2") => "oauthV2",
        _ => return None,
    })
}
