//! Policies that decide whether a message may pass, and those that make the signatures which others
//! check.
//!
//! Invariant: a check that cannot decide fails. An element that a check does not know may be a
//! misspelled rule, so the bundle is refused.
//!
//! `CheckPolicy::parse` shows which module implements each type. The others are shared: `elements`
//! reads settings, `claims`, `published_keys` and `jwt_error` serve the JWT policies, and `schema`
//! and `strict_json` validate JSON.

mod addresses;
mod claims;
mod decode_jwt;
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
mod xml_limits;

use addresses::AddressRules;
use decode_jwt::DecodeJwt;
use generate_jwt::GenerateJwt;
use json_limits::JsonLimits;
use keyed_hash::HmacPolicy;
use open_api::OpenApiCheck;
use threat_patterns::ThreatPatterns;
use verify_jwt::VerifyJwt;
use xml_limits::XmlLimits;

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::outside::Outside;
use crate::variable::FlowState;

/// The types of these policies.
pub const KINDS: [&str; 9] = [
    "AccessControl",
    "DecodeJWT",
    "GenerateJWT",
    "HMAC",
    "JSONThreatProtection",
    "OASValidation",
    "RegularExpressionProtection",
    "VerifyJWT",
    "XMLThreatProtection",
];

#[derive(Debug, Clone)]
pub enum CheckPolicy {
    Addresses(AddressRules),
    Decode(DecodeJwt),
    Generate(Box<GenerateJwt>),
    Hmac(Box<HmacPolicy>),
    Json(JsonLimits),
    OpenApi(OpenApiCheck),
    Patterns(ThreatPatterns),
    Verify(Box<VerifyJwt>),
    Xml(Box<XmlLimits>),
}

impl CheckPolicy {
    /// Compiles the policy. Reports the problem and returns `None` if it is invalid.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        Some(match &*element.name {
            "AccessControl" => Self::Addresses(AddressRules::parse(element, compiler)),
            "DecodeJWT" => Self::Decode(DecodeJwt::parse(element, compiler)),
            "GenerateJWT" => Self::Generate(Box::new(GenerateJwt::parse(element, compiler)?)),
            "VerifyJWT" => Self::Verify(Box::new(VerifyJwt::parse(element, compiler)?)),
            "HMAC" => Self::Hmac(Box::new(HmacPolicy::parse(element, compiler)?)),
            "JSONThreatProtection" => Self::Json(JsonLimits::parse(element, compiler)),
            "XMLThreatProtection" => Self::Xml(Box::new(XmlLimits::parse(element, compiler))),
            "OASValidation" => Self::OpenApi(OpenApiCheck::parse(element, compiler)?),
            _ => Self::Patterns(ThreatPatterns::parse(element, compiler)),
        })
    }

    pub async fn run(
        &self,
        step: &str,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        match self {
            Self::Addresses(rules) => rules.run(state),
            Self::Decode(decode) => decode.run(state),
            Self::Generate(generate) => generate.run(state),
            Self::Hmac(hmac) => hmac.run(step, state),
            Self::Json(limits) => limits.run(step, state),
            Self::Xml(limits) => limits.run(step, state),
            Self::OpenApi(check) => check.run(step, state),
            Self::Patterns(patterns) => patterns.run(step, state),
            Self::Verify(verify) => verify.run(state, outside).await,
        }
    }
}

#[cfg(test)]
mod jwt_test;
#[cfg(test)]
mod messages_test;
#[cfg(test)]
mod xml_limits_test;
