//! Policies that decide whether a message may pass, and those that make the signatures which others check.
//!
//! Invariant: a check that cannot decide fails. An element that a check does not know may be a misspelled rule, so the
//! bundle is refused.

mod addresses;
mod claims;
mod elements;
mod generate_jwt;
mod json_limits;
pub mod jwt_error;
mod keyed_hash;
mod open_api;
mod published_keys;
mod schema;
mod strict_json;
mod threat_patterns;
mod verify_jwt;

use addresses::AddressRules;
use generate_jwt::GenerateJwt;
use json_limits::JsonLimits;
use keyed_hash::HmacPolicy;
use open_api::OpenApiCheck;
use threat_patterns::ThreatPatterns;
use verify_jwt::{DecodeJwt, VerifyJwt};

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::outside::Outside;
use crate::variable::{FlowState, VariableId};

/// The types of these policies.
pub const KINDS: [&str; 8] = [
    "AccessControl",
    "DecodeJWT",
    "GenerateJWT",
    "HMAC",
    "JSONThreatProtection",
    "OASValidation",
    "RegularExpressionProtection",
    "VerifyJWT",
];

#[derive(Debug, Clone)]
enum CheckAction {
    Addresses(AddressRules),
    Decode(DecodeJwt),
    Generate(Box<GenerateJwt>),
    Hmac(Box<HmacPolicy>),
    Json(JsonLimits),
    OpenApi(OpenApiCheck),
    Patterns(ThreatPatterns),
    Verify(Box<VerifyJwt>),
}

#[derive(Debug, Clone)]
pub struct CheckPolicy {
    action: CheckAction,
    /// The vendor's variables `failed`, which do not have the name of the policy's type.
    failed: [VariableId; 2],
}

impl CheckPolicy {
    /// `None`: the policy is invalid. This is reported.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let (prefix, action) = match &*element.name {
            "AccessControl" => ("acl", CheckAction::Addresses(AddressRules::parse(element, compiler))),
            "DecodeJWT" => ("JWT", CheckAction::Decode(DecodeJwt::parse(element, compiler))),
            "GenerateJWT" => ("JWT", CheckAction::Generate(Box::new(GenerateJwt::parse(element, compiler)?))),
            "VerifyJWT" => ("JWT", CheckAction::Verify(Box::new(VerifyJwt::parse(element, compiler)?))),
            "HMAC" => ("hmac", CheckAction::Hmac(Box::new(HmacPolicy::parse(element, compiler)?))),
            "JSONThreatProtection" => ("jsonattack", CheckAction::Json(JsonLimits::parse(element, compiler))),
            "OASValidation" => ("OASValidation", CheckAction::OpenApi(OpenApiCheck::parse(element, compiler)?)),
            _ => ("regularexpressionprotection", CheckAction::Patterns(ThreatPatterns::parse(element, compiler))),
        };
        let own = compiler.own_variable(if prefix == "JWT" { "jwt" } else { prefix }, "failed");
        Some(Self { action, failed: [own, compiler.variable(&format!("{prefix}.failed"))] })
    }

    pub async fn run(&self, step: &str, state: &mut FlowState, outside: &impl Outside) -> Result<(), FlowFault> {
        let ended = match &self.action {
            CheckAction::Addresses(rules) => rules.run(state),
            CheckAction::Decode(decode) => decode.run(state),
            CheckAction::Generate(generate) => generate.run(state),
            CheckAction::Hmac(hmac) => hmac.run(step, state),
            CheckAction::Json(limits) => limits.run(step, state),
            CheckAction::OpenApi(check) => check.run(step, state),
            CheckAction::Patterns(patterns) => patterns.run(step, state),
            CheckAction::Verify(verify) => verify.run(state, outside).await,
        };
        for variable in self.failed {
            state.set(variable, ended.is_err());
        }
        ended
    }
}

#[cfg(test)]
mod jwt_test;
#[cfg(test)]
mod messages_test;
