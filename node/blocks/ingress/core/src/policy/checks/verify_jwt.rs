//! The `VerifyJWT` policy: checks a JSON Web Token against a secret, a public key or a key set.
//!
//! The token's content becomes the variables `jwt.<policy>.*` only after every check has passed, so
//! later steps never see unverified claims there.

use std::sync::Arc;

use callboard_jwt::keys::{WebKey, find_by_id};
use callboard_jwt::{SignedToken, TokenError, TokenFields, pem};
use serde_json::Value;

use super::claims::{
    AdditionalClaims, JwtSecret, duration_setting, key_element, parse_algorithms, split_list,
};
use super::decode_jwt::{DecodeJwt, TIME_CLAIMS, time_claim};
use super::elements::{optional_setting, refuse_unknown_children};
use super::jwt_error::JwtError;
use super::published_keys::{PublishedKeys, parse_jwks};
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::outside::Outside;
use crate::policy::TextOrRef;
use crate::target::TargetUrl;
use crate::variable::{FlowState, VariableId};

/// The allowed children of `VerifyJWT`. The last three belong to `GenerateJWT`, but are tolerated
/// because authors copy them and Apigee ignores them.
const ELEMENTS: &str = "Type Algorithm Source SecretKey PublicKey Subject Issuer Audience Id \
                        AdditionalClaims AdditionalHeaders RequiredClaims MaxLifespan \
                        TimeAllowance KnownHeaders IgnoreCriticalHeaders IgnoreIssuedAt \
                        IgnoreUnresolvedVariables ExpiresIn NotBefore OutputVariable";
/// How many keys with the same `kid` are tried. Each may take a millisecond.
const MAX_KEYS_TRIED: usize = 4;

#[derive(Debug, Clone)]
enum VerifyingKeys {
    Secret(JwtSecret),
    /// A public key or a certificate.
    Pem(TextOrRef),
    /// A key set as JSON.
    Set(TextOrRef),
    /// A key set at the URL in the variable, or else at `url`.
    Published {
        variable: Option<VariableId>,
        url: String,
        sets: PublishedKeys,
    },
}

impl VerifyingKeys {
    /// Parses a key element. Reports the problem and returns `None` if it is invalid.
    fn parse(key: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let line = key.line;
        if key.name == "SecretKey" {
            return JwtSecret::parse(key, compiler).map(Self::Secret);
        }

        refuse_unknown_children(key, "Value Certificate JWKS Id", "", compiler);
        for name in ["Value", "Certificate"] {
            if key
                .child_text(name)
                .is_some_and(|text| pem::public_key(text).is_none())
            {
                compiler.problems.warn(format!(
                    "line {line}: <{name}> has no public key, so it accepts no token"
                ));
            }
            if let Some(text) = optional_setting(key, name, compiler) {
                return Some(Self::Pem(text));
            }
        }

        let attribute = |name: &str| {
            key.child("JWKS")?
                .attribute(name)
                .filter(|value| !value.is_empty())
        };
        let (url, variable) = (attribute("uri"), attribute("uriRef"));
        let is_trusted = true;
        if let Some(Err(error)) = url.map(|url| TargetUrl::parse(url, is_trusted, None)) {
            compiler
                .problems
                .warn(format!("line {line}: <JWKS> accepts no token: {error}"));
        }
        if url.is_some() || variable.is_some() {
            return Some(Self::Published {
                variable: variable.map(|name| compiler.variable(name)),
                url: url.unwrap_or_default().to_owned(),
                sets: PublishedKeys::default(),
            });
        }

        if key
            .child_text("JWKS")
            .is_some_and(|text| parse_jwks(text.as_bytes()).is_none())
        {
            compiler.problems.error_with_code(
                "InvalidPublicKeyValue",
                format!("line {line}: <JWKS> has no key set"),
            );
        }
        let set = optional_setting(key, "JWKS", compiler);
        if set.is_none() {
            let text =
                format!("line {line}: <PublicKey> needs a <Value>, a <Certificate> or a <JWKS>");
            compiler
                .problems
                .error_with_code("InvalidKeyConfiguration", text);
        }
        set.map(Self::Set)
    }
}

/// `VerifyJWT`: checks the signature, the critical headers, the times and the claims of a token.
#[derive(Debug, Clone)]
pub struct VerifyJwt {
    decode: DecodeJwt,
    /// The fault for a text that is not a token.
    not_a_token_error: JwtError,
    algorithms: Vec<&'static str>,
    keys: VerifyingKeys,
    /// The registered claims to check: each name, its expected value, and the fault for a mismatch.
    expected: Vec<(&'static str, TextOrRef, JwtError)>,
    claims: AdditionalClaims,
    headers: AdditionalClaims,
    required_claims: Option<TextOrRef>,
    /// The maximum lifespan of a token, and the claim from which it is measured.
    lifespan: Option<(TextOrRef, &'static str)>,
    /// The tolerated clock skew.
    allowance: Option<TextOrRef>,
    known_headers: Option<TextOrRef>,
    ignores_critical: bool,
    ignores_issued_at: bool,
    /// The variable `jwt.<policy>.valid`.
    valid_variable: VariableId,
}

impl VerifyJwt {
    /// Compiles the policy. Reports the problem and returns `None` if it is invalid.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let algorithms = parse_algorithms(element, compiler)?;
        refuse_unknown_children(element, ELEMENTS, "", compiler);
        let key = key_element(element, algorithms.first()?, "PublicKey", compiler)?;

        let expected = [
            ("Issuer", "iss", JwtError::JwtIssuerMismatch),
            ("Subject", "sub", JwtError::JwtSubjectMismatch),
            ("Audience", "aud", JwtError::JwtAudienceMismatch),
            ("Id", "jti", JwtError::InvalidClaim),
        ];
        let expected: Vec<_> = expected
            .into_iter()
            .filter_map(|(name, claim, error)| {
                Some((claim, optional_setting(element, name, compiler)?, error))
            })
            .collect();
        let uses_issue_time = element
            .child("MaxLifespan")
            .is_some_and(|setting| setting.attribute_flag("useIssueTime", false));
        let start_claim = if uses_issue_time { "iat" } else { "nbf" };

        Some(Self {
            decode: DecodeJwt::parse(element, compiler),
            not_a_token_error: if element.child("Source").is_some() {
                JwtError::FailedToDecode
            } else {
                JwtError::InvalidToken
            },
            keys: VerifyingKeys::parse(key, compiler)?,
            algorithms,
            expected,
            claims: AdditionalClaims::parse(element, "Claim", compiler),
            headers: AdditionalClaims::parse(element, "Header", compiler),
            required_claims: optional_setting(element, "RequiredClaims", compiler),
            lifespan: duration_setting(element, "MaxLifespan", compiler)
                .map(|max_lifespan| (max_lifespan, start_claim)),
            allowance: duration_setting(element, "TimeAllowance", compiler),
            known_headers: optional_setting(element, "KnownHeaders", compiler),
            ignores_critical: element.child_flag("IgnoreCriticalHeaders", false),
            ignores_issued_at: element.child_flag("IgnoreIssuedAt", false),
            valid_variable: compiler.policy_variable("jwt", "valid"),
        })
    }

    pub async fn run(
        &self,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let step = &self.decode.step;
        state.set(self.valid_variable, false);

        let text = self.decode.read_token(state)?;
        let token = SignedToken::parse(&text);
        let token = token.map_err(|error| {
            step.fault(if text.contains('.') {
                error.into()
            } else {
                self.not_a_token_error
            })
        })?;

        self.check_signature(&token, state, outside).await?;
        self.check_critical(&token.header, state)?;
        self.check_times(&token.claims, state)?;
        self.check_claims(&token, state)?;

        self.decode.set_variables(&token, state);
        state.set(self.valid_variable, true);
        Ok(())
    }

    async fn check_signature(
        &self,
        token: &SignedToken<'_>,
        state: &FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let step = &self.decode.step;
        let fault = |error_if_unverified: JwtError| step.fault(error_if_unverified);
        let token_fault = |error_if_unverified: TokenError| step.fault(error_if_unverified.into());

        let algorithm = token.algorithm().map_err(token_fault)?;
        if !self.algorithms.contains(&algorithm) {
            return Err(fault(match self.algorithms.len() {
                1 => JwtError::AlgorithmMismatch,
                _ => JwtError::AlgorithmInTokenNotPresentInConfiguration,
            }));
        }

        let key_id = token.header.get("kid").and_then(Value::as_str);
        let keys: Option<Arc<[WebKey]>> = match &self.keys {
            VerifyingKeys::Secret(key) => {
                return token
                    .verify(algorithm, &key.read(step, state)?)
                    .map_err(token_fault);
            }
            VerifyingKeys::Pem(key) => {
                return token
                    .verify(algorithm, step.read(key, state)?.as_bytes())
                    .map_err(token_fault);
            }
            VerifyingKeys::Set(set) => parse_jwks(step.read(set, state)?.as_bytes()).map(Arc::from),
            VerifyingKeys::Published {
                variable,
                url,
                sets,
            } => match key_set_url(*variable, url, state) {
                Some(url) => sets.current(url, key_id, &*state.clock, outside).await,
                None => None,
            },
        };
        let keys = keys.ok_or_else(|| fault(JwtError::InvalidKeyConfiguration))?;

        let mut candidates = find_by_id(&keys, key_id).take(MAX_KEYS_TRIED).peekable();
        let error_if_unverified = match (candidates.peek(), key_id) {
            (Some(_), _) => JwtError::InvalidToken,
            (None, Some(_)) => JwtError::NoMatchingPublicKey,
            (None, None) => JwtError::KeyIdMissing,
        };
        if candidates.any(|key| token.is_signed_by(algorithm, key)) {
            Ok(())
        } else {
            Err(fault(error_if_unverified))
        }
    }

    /// Refuses a token whose `crit` header lists a name that is not among the `<KnownHeaders>`.
    fn check_critical(&self, header: &TokenFields, state: &FlowState) -> Result<(), FlowFault> {
        if self.ignores_critical {
            return Ok(());
        }
        let step = &self.decode.step;
        let Some(critical) = header.get("crit") else {
            return Ok(());
        };

        let known = self
            .known_headers
            .as_ref()
            .map(|known| step.read(known, state))
            .transpose()?
            .unwrap_or_default();
        let is_known = |name: &Value| split_list(&known).any(|known| name.as_str() == Some(known));
        if items(critical).iter().all(is_known) {
            Ok(())
        } else {
            Err(step.fault(JwtError::UnhandledCriticalHeader))
        }
    }

    fn check_times(&self, claims: &TokenFields, state: &FlowState) -> Result<(), FlowFault> {
        let step = &self.decode.step;
        let now = state.clock.now();
        let is_invalid_time = |name: &&str| claims.get(*name).is_some_and(|time| !time.is_number());
        if let Some(name) = TIME_CLAIMS
            .into_iter()
            .map(|(name, _)| name)
            .find(is_invalid_time)
        {
            return Err(step.invalid_claim(name));
        }

        let allowance = self
            .allowance
            .as_ref()
            .map(|setting| step.duration(setting, state))
            .transpose()?
            .unwrap_or(0);
        let expiry = time_claim(claims, "exp");
        if expiry.is_some_and(|expiry| expiry.saturating_add(allowance) <= now) {
            return Err(step.fault(JwtError::TokenExpired));
        }

        let is_in_future = |name| {
            time_claim(claims, name).is_some_and(|time| time.saturating_sub(allowance) > now)
        };
        if is_in_future("nbf") || (!self.ignores_issued_at && is_in_future("iat")) {
            return Err(step.fault(JwtError::TokenNotYetValid));
        }

        let Some((max_lifespan, start_claim)) = &self.lifespan else {
            return Ok(());
        };
        let max_lifespan = step.duration(max_lifespan, state)?;
        if let Some(expiry) = expiry
            && let Some(start) = time_claim(claims, start_claim)
            && expiry.saturating_sub(start) <= max_lifespan
        {
            Ok(())
        } else {
            Err(step.invalid_claim("exp"))
        }
    }

    fn check_claims(&self, token: &SignedToken<'_>, state: &FlowState) -> Result<(), FlowFault> {
        let step = &self.decode.step;
        for (name, expected, error) in &self.expected {
            let expected = step.read(expected, state)?;
            let found = token.claims.get(*name).unwrap_or(&Value::Null);
            let is_allowed_audience = |audience: &Value| {
                split_list(&expected).any(|allowed| audience.as_str() == Some(allowed))
            };
            let fits = found.as_str() == Some(&*expected)
                || (*name == "aud" && items(found).iter().any(is_allowed_audience));
            if !fits || expected.is_empty() {
                return Err(step.fault(*error));
            }
        }

        for (expected, found) in [
            (&self.claims, &token.claims),
            (&self.headers, &token.header),
        ] {
            for (name, value) in expected.read(step, state)? {
                if !found
                    .get(&name)
                    .is_some_and(|found| claim_matches(found, &value))
                {
                    return Err(step.invalid_claim(&name));
                }
            }
        }

        let required = self
            .required_claims
            .as_ref()
            .map(|names| step.read(names, state))
            .transpose()?
            .unwrap_or_default();
        let missing =
            split_list(&required).find(|name| token.claims.get(*name).is_none_or(Value::is_null));
        match missing {
            Some(name) => Err(step.invalid_claim(name)),
            None => Ok(()),
        }
    }
}

/// Resolves the URL of the key set. It is trusted only if it comes from the bundle or from a
/// property set, because the client may have chosen the value of any other variable.
fn key_set_url(
    variable: Option<VariableId>,
    default_url: &str,
    state: &FlowState,
) -> Option<TargetUrl> {
    let Some((variable, url)) =
        variable.and_then(|variable| Some((variable, state.text(variable)?)))
    else {
        let is_trusted = true;
        return TargetUrl::parse(default_url, is_trusted, None).ok();
    };

    let is_property = state.names().name(variable).starts_with("propertyset.")
        && state.written_text(variable).is_none();
    TargetUrl::parse(&url, is_property, None).ok()
}

/// The items of an array, or the one value.
fn items(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Whether a claim has the expected value. Arrays are compared regardless of order, and `1` equals
/// `1.0`.
fn claim_matches(found: &Value, expected: &Value) -> bool {
    match (found.as_array(), expected.as_array()) {
        (Some(found), Some(expected)) => {
            expected.iter().all(|item| found.contains(item))
                && found.iter().all(|item| expected.contains(item))
        }
        (_, _) => {
            found == expected
                || (found.is_f64() != expected.is_f64() && found.as_f64() == expected.as_f64())
        }
    }
}
