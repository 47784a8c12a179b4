//! `DecodeJWT`, which exposes a token as the variables `jwt.<policy>.*` without verifying it.

use callboard_jwt::{SignedToken, TokenFields};
use chrono::DateTime;
use serde_json::Value;

use super::claims::JwtStep;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::message::authorization::strip_scheme;
use crate::variable::{FlowState, FlowValue, VariableId};

/// Registered claims and headers, and Apigee's names for their variables.
const TEXT_CLAIMS: [(&str, &str); 3] = [("sub", "subject"), ("iss", "issuer"), ("aud", "audience")];
pub(super) const TIME_CLAIMS: [(&str, &str); 3] =
    [("exp", "expiry"), ("iat", "issuedat"), ("nbf", "notbefore")];
const HEADERS: [(&str, &str); 2] = [("alg", "algorithm"), ("typ", "type")];
/// The variables below `jwt.<policy>.` that describe a token as a whole.
const TOKEN_VARIABLES: &str = "header-json payload-json payload-claim-names is_expired \
     seconds_remaining time_remaining_formatted expiry_formatted";

/// `DecodeJWT`: reads a token from a variable and decodes it, without verifying it.
#[derive(Debug, Clone)]
pub struct DecodeJwt {
    pub(super) step: JwtStep,
    source: VariableId,
}

impl DecodeJwt {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        if let Some(source) = element.child("Source").filter(|source| source.is_blank()) {
            compiler.problems.error_with_code(
                "InvalidEmptyElement",
                format!("line {}: <Source> is empty", source.line),
            );
        }

        for name in TOKEN_VARIABLES.split_whitespace() {
            compiler
                .names
                .sources
                .write(format!("jwt.{}.{name}", compiler.policy_name));
        }
        for part in ["claim", "header", "decoded.claim", "decoded.header"] {
            compiler
                .names
                .sources
                .write_family(format!("jwt.{}.{part}.", compiler.policy_name));
        }

        // Read all values of the header: if a request had two tokens, the target might read the one
        // that was not checked.
        let source = element
            .child_text("Source")
            .unwrap_or("request.header.authorization.values.string");
        Self {
            step: JwtStep::parse(element, compiler),
            source: compiler.variable(source),
        }
    }

    pub fn run(&self, state: &mut FlowState) -> Result<(), FlowFault> {
        let text = self.read_token(state)?;
        let token = SignedToken::parse(&text).map_err(|error| self.step.fault(error.into()))?;
        self.set_variables(&token, state);
        Ok(())
    }

    pub(super) fn read_token(&self, state: &FlowState) -> Result<String, FlowFault> {
        let text = self.step.secret(self.source, state)?;
        Ok(strip_scheme(&text, "Bearer")
            .unwrap_or(text.trim())
            .to_owned())
    }

    /// Exposes the claims, the headers and the expiry of `token` as flow variables.
    pub(super) fn set_variables(&self, token: &SignedToken<'_>, state: &mut FlowState) {
        let now = state.clock.now();
        let mut set = |name: &str, value: FlowValue| {
            state.set_named(&format!("jwt.{}.{name}", self.step.name), value)
        };

        let with_alias = [&TEXT_CLAIMS[..], &TIME_CLAIMS[..]].concat();
        let parts = [
            ("claim", &token.claims, with_alias.as_slice()),
            ("header", &token.header, HEADERS.as_slice()),
        ];
        for (part, fields, aliases) in parts {
            for (name, value) in fields
                .iter()
                .filter_map(|(name, value)| Some((name, flow_value(value)?)))
            {
                // A claim with the name `issuer` must not pass for `iss`.
                if aliases.iter().all(|(_, alias)| alias != name) {
                    set(&format!("{part}.{name}"), value.clone());
                }
                set(&format!("decoded.{part}.{name}"), value);
            }
            for (name, alias) in aliases {
                let value = if TIME_CLAIMS.contains(&(*name, *alias)) {
                    time_claim(fields, name).map(FlowValue::Integer)
                } else {
                    fields.get(*name).and_then(flow_value)
                };
                if let Some(value) = value {
                    set(&format!("{part}.{alias}"), value);
                }
            }
        }

        set(
            "header-json",
            Value::Object(token.header.clone()).to_string().into(),
        );
        set(
            "payload-json",
            Value::Object(token.claims.clone()).to_string().into(),
        );
        set(
            "payload-claim-names",
            token
                .claims
                .keys()
                .map(String::as_str)
                .collect::<Value>()
                .to_string()
                .into(),
        );

        let expires_at = time_claim(&token.claims, "exp");
        set(
            "is_expired",
            expires_at
                .is_some_and(|expires_at| expires_at <= now)
                .into(),
        );
        let Some(expires_at) = expires_at else { return };

        let remaining = expires_at.saturating_sub(now);
        let sign = if remaining < 0 { "-" } else { "" };
        let millis = remaining.unsigned_abs();
        let hours = millis / 3_600_000;
        let minutes = millis / 60_000 % 60;
        let seconds = millis / 1_000 % 60;
        set("seconds_remaining", (remaining / 1_000).into());
        let formatted = format!(
            "{sign}{hours:02}:{minutes:02}:{seconds:02}.{:03}",
            millis % 1_000
        );
        set("time_remaining_formatted", formatted.into());
        if let Some(date) = DateTime::from_timestamp_millis(expires_at) {
            set(
                "expiry_formatted",
                date.format("%Y-%m-%dT%H:%M:%S%.3f+0000").to_string().into(),
            );
        }
    }
}

/// Reads a claim that holds seconds since 1970, and returns it in milliseconds.
pub(super) fn time_claim(claims: &TokenFields, name: &str) -> Option<i64> {
    claims
        .get(name)?
        .as_f64()
        .map(|seconds| (seconds * 1_000.0) as i64)
}

/// Converts a claim to a flow value. An array or an object becomes JSON text, and null becomes
/// `None`.
fn flow_value(value: &Value) -> Option<FlowValue> {
    match value {
        Value::Null => None,
        Value::Bool(value) => Some((*value).into()),
        Value::Number(number) => number
            .as_i64()
            .map(FlowValue::Integer)
            .or(number.as_f64().map(FlowValue::Float)),
        Value::String(text) => Some(text.as_str().into()),
        Value::Array(_) | Value::Object(_) => Some(value.to_string().into()),
    }
}
