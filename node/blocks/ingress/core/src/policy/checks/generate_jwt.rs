//! The `GenerateJWT` policy: builds a JSON Web Token from the configured claims, signs it, and
//! stores it in a flow variable.

use callboard_jwt::TokenFields;
use chrono::{DateTime, NaiveDateTime};
use serde_json::Value;

use super::claims::{
    AdditionalClaims, JwtSecret, JwtStep, duration_setting, key_element, parse_algorithms,
    parse_millis, split_list,
};
use super::elements::{optional_setting, refuse_unknown_children};
use super::jwt_error::JwtError;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::policy::TextOrRef;
use crate::variable::context::uuid;
use crate::variable::{FlowState, VariableId};

/// The allowed children of `GenerateJWT`.
const ELEMENTS: &str = "Type Algorithm SecretKey PrivateKey Subject Issuer Audience Id ExpiresIn \
                        NotBefore AdditionalClaims AdditionalHeaders CriticalHeaders \
                        OutputVariable IgnoreUnresolvedVariables";

#[derive(Debug, Clone)]
pub struct GenerateJwt {
    step: JwtStep,
    algorithm: &'static str,
    key: JwtSecret,
    key_id: Option<TextOrRef>,
    subject: Option<TextOrRef>,
    issuer: Option<TextOrRef>,
    audience: Option<TextOrRef>,
    /// The `jti` claim. If the element has no value, the id is random.
    id: Option<TextOrRef>,
    expires_in: Option<TextOrRef>,
    not_before: Option<TextOrRef>,
    claims: AdditionalClaims,
    headers: AdditionalClaims,
    critical_headers: Option<TextOrRef>,
    output: VariableId,
}

impl GenerateJwt {
    /// Compiles the policy. Reports the problem and returns `None` if it is invalid.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let algorithms = parse_algorithms(element, compiler)?;
        let &[algorithm] = algorithms.as_slice() else {
            let text = format!("line {}: a token has only one algorithm", element.line);
            compiler
                .problems
                .error_with_code("InvalidValueForElement", text);
            return None;
        };

        refuse_unknown_children(element, ELEMENTS, "", compiler);
        let key = key_element(element, algorithm, "PrivateKey", compiler)?;
        if let Some(text) = element
            .child_text("NotBefore")
            .filter(|text| parse_time(text, 0).is_none())
        {
            let text = format!("line {}: <NotBefore> cannot be {text:?}", element.line);
            compiler.problems.error_with_code("InvalidTimeFormat", text);
        }

        Some(Self {
            step: JwtStep::parse(element, compiler),
            algorithm,
            key: JwtSecret::parse(key, compiler)?,
            key_id: optional_setting(key, "Id", compiler),
            subject: optional_setting(element, "Subject", compiler),
            issuer: optional_setting(element, "Issuer", compiler),
            audience: optional_setting(element, "Audience", compiler),
            id: TextOrRef::from_child(element, "Id", compiler),
            expires_in: duration_setting(element, "ExpiresIn", compiler),
            not_before: optional_setting(element, "NotBefore", compiler),
            claims: AdditionalClaims::parse(element, "Claim", compiler),
            headers: AdditionalClaims::parse(element, "Header", compiler),
            critical_headers: optional_setting(element, "CriticalHeaders", compiler),
            output: match element.child_text("OutputVariable") {
                Some(name) => compiler.output(name),
                None => compiler.policy_variable("jwt", "generated_jwt"),
            },
        })
    }

    pub fn run(&self, state: &mut FlowState) -> Result<(), FlowFault> {
        let key = self.key.read(&self.step, state)?;
        let token = callboard_jwt::sign(
            self.algorithm,
            &key,
            self.header(state)?,
            &self.payload(state)?,
        );
        let token = token.map_err(|error| self.step.fault(error.into()))?;

        state.mask_in_trace(&token);
        state.set(self.output, token);
        Ok(())
    }

    fn header(&self, state: &FlowState) -> Result<TokenFields, FlowFault> {
        let mut header = TokenFields::new();
        header.insert("typ".to_owned(), "JWT".into());
        header.extend(self.headers.read(&self.step, state)?);
        if let Some(id) = self.read_setting(self.key_id.as_ref(), state)? {
            header.insert("kid".to_owned(), id.into());
        }
        if let Some(names) = self.read_setting(self.critical_headers.as_ref(), state)? {
            header.insert("crit".to_owned(), split_list(&names).collect());
        }
        Ok(header)
    }

    fn payload(&self, state: &FlowState) -> Result<TokenFields, FlowFault> {
        let step = &self.step;
        let now = state.clock.now();
        let audience_claim = |text: String| {
            if text.contains(',') {
                split_list(&text).collect()
            } else {
                Value::from(text)
            }
        };
        let to_seconds = |millis: i64| Value::from(millis.div_euclid(1_000));

        let lifetime = self
            .expires_in
            .as_ref()
            .map(|setting| step.duration(setting, state))
            .transpose()?;
        let not_before = self.read_setting(self.not_before.as_ref(), state)?;
        let not_before = not_before
            .map(|text| parse_time(&text, now).ok_or(JwtError::InvalidConfiguration))
            .transpose();
        let mut id = self.read_setting(self.id.as_ref(), state)?;
        if id.is_none() && self.id.is_some() {
            id = Some(uuid(&*state.clock));
        }

        // The registered claims of RFC 7519. They replace additional claims of the same name.
        let registered = [
            (
                "sub",
                self.read_setting(self.subject.as_ref(), state)?
                    .map(Value::from),
            ),
            (
                "iss",
                self.read_setting(self.issuer.as_ref(), state)?
                    .map(Value::from),
            ),
            (
                "aud",
                self.read_setting(self.audience.as_ref(), state)?
                    .map(audience_claim),
            ),
            ("iat", Some(to_seconds(now))),
            (
                "nbf",
                not_before
                    .map_err(|error| step.fault(error))?
                    .map(to_seconds),
            ),
            (
                "exp",
                lifetime.map(|lifetime| to_seconds(now.saturating_add(lifetime))),
            ),
            ("jti", id.map(Value::from)),
        ];

        let mut claims = self.claims.read(step, state)?;
        claims.extend(
            registered
                .into_iter()
                .filter_map(|(name, value)| Some((name.to_owned(), value?))),
        );
        Ok(claims)
    }

    /// Reads a setting. Returns `None` if it is missing or empty.
    fn read_setting(
        &self,
        setting: Option<&TextOrRef>,
        state: &FlowState,
    ) -> Result<Option<String>, FlowFault> {
        Ok(setting
            .map(|setting| self.step.read(setting, state))
            .transpose()?
            .filter(|text| !text.is_empty()))
    }
}

/// Parses a date in one of Apigee's formats, or a duration that counts from `now`. `now` and the
/// result are in milliseconds since 1970.
fn parse_time(text: &str, now: i64) -> Option<i64> {
    let text = text.trim();
    let with_zone = DateTime::parse_from_str(text, "%Y-%m-%dT%H:%M:%S%.f%z")
        .or_else(|_| DateTime::parse_from_rfc3339(text))
        .or_else(|_| DateTime::parse_from_rfc2822(text))
        // RFC 850 differs from RFC 2822 by its long weekday and its hyphens.
        .or_else(|_| {
            DateTime::parse_from_rfc2822(
                &text
                    .rsplit(", ")
                    .next()
                    .unwrap_or(text)
                    .replacen('-', " ", 2),
            )
        });
    let parse_asctime = || NaiveDateTime::parse_from_str(text, "%a %b %e %H:%M:%S %Y").ok();

    let date = with_zone.ok().map(|date| date.timestamp_millis());
    date.or_else(|| Some(parse_asctime()?.and_utc().timestamp_millis()))
        .or_else(|| now.checked_add(parse_millis(text)?))
}
