//! Apigee's policies: what the steps of a flow do.
//!
//! This module compiles and runs a policy by its type, and handles what all types share: `enabled`,
//! `continueOnError`, and the variables of a failure (`failure`). Most other modules implement one
//! type or family. `changes` has the edits of messages that several of them use, and
//! `callout_options` what the environment file adds to a `ServiceCallout`.

mod access_entity;
mod assign_message;
mod caches;
#[cfg(test)]
mod caches_test;
mod callout_options;
pub mod changes;
pub mod checks;
mod convert;
pub mod cors;
mod credentials;
mod extract_variables;
mod failure;
mod javascript;
mod key_values;
mod limits;
mod message_logging;
mod oauth;
mod raise_fault;
mod response_cache;
pub mod service_callout;
mod xsl;

use access_entity::AccessEntity;
use assign_message::AssignMessage;
use caches::CachePolicy;
pub use caches::TextOrRef;
use checks::CheckPolicy;
use convert::ConvertPolicy;
use cors::CorsStep;
use credentials::{BasicAuthentication, VerifyApiKey};
use extract_variables::ExtractVariables;
use failure::FailureVariables;
use javascript::JavascriptPolicy;
use key_values::KeyValueMapPolicy;
use limits::{QuotaPolicy, SpikeArrest};
use message_logging::MessageLogging;
use oauth::OAuthPolicy;
use raise_fault::RaiseFault;
use response_cache::ResponseCache;
use service_callout::ServiceCallout;
use xsl::XslPolicy;

use crate::bundle::unread::warn_of_properties;
use crate::bundle::{ProblemList, XmlElement};
use crate::compile::BundleCompiler;
use crate::condition::FlowCondition;
use crate::fault::FlowFault;
use crate::outside::Outside;
use crate::variable::{FlowState, VariableId, VariableNames, VariableUse};

/// The supported types of policies. `tests/suites/security/work.rs` gives each one its worst
/// inputs.
pub const POLICY_TYPES: [&str; 36] = [
    "AccessControl",
    "AccessEntity",
    "AssertCondition",
    "AssignMessage",
    "BasicAuthentication",
    "CORS",
    "DecodeJWT",
    "DeleteOAuthV2Info",
    "ExtractVariables",
    "GenerateJWT",
    "GetOAuthV2Info",
    "HMAC",
    "HTTPModifier",
    "InvalidateCache",
    "JSONThreatProtection",
    "JSONToXML",
    "Javascript",
    "KeyValueMapOperations",
    "LookupCache",
    "MessageLogging",
    "OASValidation",
    "OAuthV2",
    "PopulateCache",
    "Quota",
    "RaiseFault",
    "RegularExpressionProtection",
    "ResponseCache",
    "RevokeOAuthV2",
    "ServiceCallout",
    "SetOAuthV2Info",
    "SpikeArrest",
    "VerifyAPIKey",
    "VerifyJWT",
    "XMLThreatProtection",
    "XMLToJSON",
    "XSL",
];
/// Policies that only report. Callboard has its own metrics and logs, so they do nothing.
const REPORTING_POLICIES: [&str; 3] = ["DataCapture", "StatisticsCollector", "TraceCapture"];

/// The type-specific part of a compiled policy.
#[derive(Debug, Clone)]
pub enum PolicyAction {
    AssignMessage(AssignMessage),
    RaiseFault(RaiseFault),
    ServiceCallout(Box<ServiceCallout>),
    ExtractVariables(ExtractVariables),
    Cache(CachePolicy),
    ResponseCache(Box<ResponseCache>),
    Cors(Box<CorsStep>),
    Log(MessageLogging),
    KeyValueMap(KeyValueMapPolicy),
    VerifyApiKey(VerifyApiKey),
    AccessEntity(AccessEntity),
    BasicAuthentication(BasicAuthentication),
    OAuth(Box<OAuthPolicy>),
    Quota(QuotaPolicy),
    SpikeArrest(SpikeArrest),
    Convert(ConvertPolicy),
    Xsl(XslPolicy),
    Javascript(JavascriptPolicy),
    Check(Box<CheckPolicy>),
    Assert {
        condition: FlowCondition,
        truth: VariableId,
        expression: VariableId,
        text: String,
    },
    Nothing,
}

/// A policy of a bundle.
#[derive(Debug, Clone)]
pub struct CompiledPolicy {
    pub name: String,
    pub is_enabled: bool,
    pub continues_on_error: bool,
    /// The name of the proxy and a slash.
    proxy_prefix: String,
    failure: FailureVariables,
    pub action: PolicyAction,
}

/// Returns how a policy uses the variables that it names.
fn use_of_variables(policy: &XmlElement) -> VariableUse {
    match &*policy.name {
        "AssignMessage" | "ExtractVariables" | "MessageLogging" | "RaiseFault" => {
            VariableUse::Copied
        }
        _ => VariableUse::Checked,
    }
}

impl CompiledPolicy {
    /// Compiles a policy. Reports the problem and returns `None` if it is invalid.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let is_enabled = element.attribute_flag("enabled", true);
        warn_of_unknown(element, compiler);

        let action = if is_enabled {
            let outer =
                std::mem::replace(&mut compiler.names.current_use, use_of_variables(element));
            let parsed = parse_action(element, compiler);
            compiler.names.current_use = outer;
            parsed?
        } else {
            Self::warn_of_errors(element, compiler);
            PolicyAction::Nothing
        };

        compiler.names.checks_copies |= matches!(
            action,
            PolicyAction::Javascript(_) | PolicyAction::Check(_) | PolicyAction::ServiceCallout(_)
        );
        let fails_open =
            matches!(&action, PolicyAction::ServiceCallout(callout) if callout.fails_open());
        Some(Self {
            name: compiler.policy_name.clone(),
            is_enabled,
            continues_on_error: fails_open || element.attribute_flag("continueOnError", false),
            proxy_prefix: compiler.proxy_prefix.clone(),
            failure: FailureVariables::for_policy(element, compiler),
            action,
        })
    }

    /// Reports the errors of a policy that does not run. They are warnings, because the proxy works
    /// without it.
    pub fn warn_of_errors(element: &XmlElement, compiler: &mut BundleCompiler<'_>) {
        let mut problems = ProblemList::default();
        let mut scratch = BundleCompiler {
            names: VariableNames::default(),
            problems: &mut problems,
            environment: compiler.environment,
            files: compiler.files.clone(),
            policy_name: element.attribute("name").unwrap_or_default().to_owned(),
            proxy_prefix: compiler.proxy_prefix.clone(),
        };
        parse_action(element, &mut scratch);

        for error in problems.errors {
            compiler
                .problems
                .warn(format!("it cannot be used as it is: {}", error.message));
        }
    }

    /// Runs the policy. Callouts that are sent concurrently as a group do not come here: see
    /// `flow/steps.rs`.
    pub async fn run(
        &self,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let result = self.run_action(state, outside).await;
        self.end(result, state)
    }

    /// Sets the variables of a failure. The fault ends the flow, unless `continueOnError` is set.
    pub fn end(
        &self,
        result: Result<(), FlowFault>,
        state: &mut FlowState,
    ) -> Result<(), FlowFault> {
        self.failure.set(result.as_ref().err(), state);
        let continues =
            self.continues_on_error && !matches!(self.action, PolicyAction::RaiseFault(_));
        match result {
            Err(fault) if continues && !fault.is_ambiguous => {
                state.set_named("fault.name", fault.name());
                Ok(())
            }
            result => result,
        }
    }

    async fn run_action(
        &self,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let step = &*self.name;
        match &self.action {
            PolicyAction::AssignMessage(assign) => assign.run(step, state),
            PolicyAction::RaiseFault(raise) => Err(raise.run(step, state)),
            PolicyAction::ServiceCallout(callout) => {
                let call = callout.prepare(step, state)?;
                let clock = state.clock.clone();
                let outcome = callout.send(&call, &*clock, outside).await;
                callout.finish(step, outcome, state)
            }
            PolicyAction::ExtractVariables(extract) => extract.run(step, state),
            PolicyAction::Cache(cache) => Box::pin(cache.run(state, outside)).await,
            PolicyAction::ResponseCache(cache) => cache.run(step, state, outside),
            PolicyAction::Cors(cors) => cors.run(step, state),
            PolicyAction::Log(log) => {
                log.run(step, state, outside);
                Ok(())
            }
            PolicyAction::KeyValueMap(map) => map.run(step, state, outside).await,
            PolicyAction::VerifyApiKey(verify) => verify.run(step, state, outside.directory()),
            PolicyAction::AccessEntity(access) => {
                access.run(step, state, outside.directory());
                Ok(())
            }
            PolicyAction::BasicAuthentication(basic) => basic.run(step, state),
            PolicyAction::OAuth(oauth) => oauth.run(step, state, outside).await,
            PolicyAction::Quota(quota) => quota.run(&self.proxy_prefix, state, outside).await,
            PolicyAction::SpikeArrest(arrest) => arrest.run(state),
            PolicyAction::Convert(convert) => convert.run(step, state),
            PolicyAction::Xsl(xsl) => xsl.run(step, state),
            PolicyAction::Javascript(script) => Box::pin(script.run(step, state, outside)).await,
            PolicyAction::Check(check) => Box::pin(check.run(step, state, outside)).await,
            PolicyAction::Assert {
                condition,
                truth,
                expression,
                text,
            } => {
                let holds = condition.holds(state)?;
                state.set(*truth, holds);
                state.set(*expression, text.as_str());
                Ok(())
            }
            PolicyAction::Nothing => Ok(()),
        }
    }
}

/// The valid elements of the most used policies. Others cause a warning, because they have no
/// effect.
const ELEMENTS: [(&str, &[&str]); 2] = [
    (
        "AssignMessage",
        &[
            "AssignTo",
            "Add",
            "Copy",
            "Remove",
            "Set",
            "AssignVariable",
            "IgnoreUnresolvedVariables",
            "DisplayName",
            "Properties",
            "FaultRules",
        ],
    ),
    (
        "ServiceCallout",
        &[
            "Request",
            "Response",
            "Timeout",
            "HTTPTargetConnection",
            "LocalTargetConnection",
            "DisplayName",
            "Properties",
            "FaultRules",
        ],
    ),
];

fn warn_of_unknown(element: &XmlElement, compiler: &mut BundleCompiler<'_>) {
    if element.name != "Javascript" && POLICY_TYPES.contains(&&*element.name) {
        warn_of_properties(element, compiler.problems);
    }

    let Some((_, valid_names)) = ELEMENTS.iter().find(|(kind, _)| *kind == element.name) else {
        return;
    };
    for child in element
        .children
        .iter()
        .filter(|child| !valid_names.contains(&&*child.name))
    {
        compiler.problems.warn(format!(
            "line {}: {} has no element <{}>",
            child.line, element.name, child.name
        ));
    }
}

/// Compiles a policy according to its type.
fn parse_action(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<PolicyAction> {
    let name = &*element.name;
    let policy_type = POLICY_TYPES
        .into_iter()
        .find(|kind| *kind == name)
        .unwrap_or_default();

    Some(match policy_type {
        "AssignMessage" | "HTTPModifier" => {
            PolicyAction::AssignMessage(AssignMessage::parse(element, compiler))
        }
        "RaiseFault" => PolicyAction::RaiseFault(RaiseFault::parse(element, compiler)),
        "ServiceCallout" => {
            PolicyAction::ServiceCallout(Box::new(ServiceCallout::parse(element, compiler)?))
        }
        "ExtractVariables" => {
            PolicyAction::ExtractVariables(ExtractVariables::parse(element, compiler))
        }
        "LookupCache" | "PopulateCache" | "InvalidateCache" => {
            PolicyAction::Cache(CachePolicy::parse(element, compiler)?)
        }
        "ResponseCache" => {
            PolicyAction::ResponseCache(Box::new(ResponseCache::parse(element, compiler)))
        }
        "CORS" => PolicyAction::Cors(Box::new(CorsStep::parse(element, compiler))),
        "MessageLogging" => PolicyAction::Log(MessageLogging::parse(element, compiler)),
        "KeyValueMapOperations" => {
            PolicyAction::KeyValueMap(KeyValueMapPolicy::parse(element, compiler))
        }
        "VerifyAPIKey" => PolicyAction::VerifyApiKey(VerifyApiKey::parse(element, compiler)),
        "AccessEntity" => PolicyAction::AccessEntity(AccessEntity::parse(element, compiler)?),
        "BasicAuthentication" => {
            PolicyAction::BasicAuthentication(BasicAuthentication::parse(element, compiler))
        }
        "Quota" => PolicyAction::Quota(QuotaPolicy::parse(element, compiler)),
        "SpikeArrest" => PolicyAction::SpikeArrest(SpikeArrest::parse(element, compiler)),
        "JSONToXML" | "XMLToJSON" => PolicyAction::Convert(ConvertPolicy::parse(element, compiler)),
        "XSL" => PolicyAction::Xsl(XslPolicy::parse(element, compiler)?),
        "Javascript" => PolicyAction::Javascript(JavascriptPolicy::parse(element, compiler)?),
        "AssertCondition" => parse_assertion(element, compiler)?,
        _ if REPORTING_POLICIES.contains(&name) => {
            compiler.problems.warn(format!(
                "line {}: <{name}> records nothing here",
                element.line
            ));
            PolicyAction::Nothing
        }
        _ if compiler
            .environment
            .skipped_policies
            .iter()
            .any(|kind| kind == name) =>
        {
            compiler
                .problems
                .warn(format!("{name} does nothing: the environment skips it"));
            PolicyAction::Nothing
        }
        kind if checks::KINDS.contains(&kind) => {
            PolicyAction::Check(Box::new(CheckPolicy::parse(element, compiler)?))
        }
        "OAuthV2" | "GetOAuthV2Info" | "SetOAuthV2Info" | "DeleteOAuthV2Info" | "RevokeOAuthV2" => {
            PolicyAction::OAuth(Box::new(OAuthPolicy::parse(element, compiler)?))
        }
        _ => {
            let text = format!(
                "policies of the type {name} do not run here; skippedPolicies can leave them \
                 out"
            );
            compiler.problems.error(text);
            return None;
        }
    })
}

fn parse_assertion(
    element: &XmlElement,
    compiler: &mut BundleCompiler<'_>,
) -> Option<PolicyAction> {
    let Some(condition) = compiler.condition(element) else {
        compiler
            .problems
            .error(format!("line {}: it needs a Condition", element.line));
        return None;
    };

    Some(PolicyAction::Assert {
        condition,
        truth: compiler.policy_variable("assertcondition", "truthValue"),
        expression: compiler.policy_variable("assertcondition", "expression"),
        text: element
            .child_text("Condition")
            .unwrap_or_default()
            .to_owned(),
    })
}
