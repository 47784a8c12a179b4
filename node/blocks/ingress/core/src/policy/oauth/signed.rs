//! Access tokens that are JWTs (RFC 9068). Any server with the key can check them.

use callboard_jwt::SignedToken;
use http::StatusCode;
use serde_json::{Map, Value};

use super::records::TokenRecord;
use super::refusal::oauth_fault;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::policy::TextOrRef;
use crate::policy::checks::jwt_error::JwtError;
use crate::variable::FlowState;
use crate::variable::context::uuid;

/// The supported algorithms. With these, a token has only one valid signature, so its holder cannot
/// evade a revocation by changing the token's text.
const ALGORITHMS: [&str; 6] = ["HS256", "HS384", "HS512", "RS256", "RS384", "RS512"];
const TOKEN_TYPE: &str = "at+JWT";

/// The algorithm and the key that sign or verify JWT access tokens.
#[derive(Debug, Clone)]
pub struct AccessTokenKey {
    algorithm: String,
    /// A secret, or a key in PEM.
    key: TextOrRef,
}

impl AccessTokenKey {
    /// Parses the algorithm and the key. Reports a problem and returns `None` if either is invalid
    /// for `operation`.
    pub fn parse(
        element: &XmlElement,
        operation: &str,
        compiler: &mut BundleCompiler<'_>,
    ) -> Option<Self> {
        let line = element.line;
        let Some(algorithm) = element
            .child_text("Algorithm")
            .filter(|name| ALGORITHMS.contains(name))
        else {
            let text = format!(
                "line {line}: <Algorithm> must be one of {}",
                ALGORITHMS.join(", ")
            );
            compiler
                .problems
                .error_with_code("InvalidValueForJWTAlgorithm", text);
            return None;
        };

        let key_element = match (algorithm.starts_with("HS"), operation.starts_with("Verify")) {
            (true, _) => "SecretKey",
            (false, true) => "PublicKey",
            (false, false) => "PrivateKey",
        };
        let Some(value) = element
            .child(key_element)
            .and_then(|key_element| key_element.child("Value"))
        else {
            let text = format!("line {line}: {algorithm} needs <{key_element}> with a <Value>");
            compiler
                .problems
                .error_with_code("MissingKeyConfiguration", text);
            return None;
        };

        // Traces mask only `private.` variables, so a secret key in any other one would leak.
        if key_element != "PublicKey"
            && !value
                .attribute("ref")
                .is_some_and(|name| name.starts_with("private."))
        {
            let text = format!(
                "line {}: the key must be in a variable whose name begins with private.",
                value.line
            );
            compiler
                .problems
                .error_with_code("InvalidVariableNameForKey", text);
            return None;
        }

        Some(Self {
            algorithm: algorithm.to_owned(),
            key: TextOrRef::parse(value, compiler),
        })
    }

    pub fn sign(&self, record: &TokenRecord, state: &FlowState) -> Result<String, FlowFault> {
        let client = &state.facts.client;
        let proxy = &state.facts.proxy;
        let subject = if record.end_user.is_empty() {
            &record.client_id
        } else {
            &record.end_user
        };

        let claims = [
            (
                "iss",
                Value::from(format!(
                    "{}://{}{}",
                    client.scheme, client.host, proxy.base_path
                )),
            ),
            ("sub", Value::from(subject.as_str())),
            ("jti", Value::from(uuid(&*state.clock))),
            ("iat", Value::from(record.issued_at / 1_000)),
            ("exp", Value::from(record.expires_at / 1_000)),
            ("client_id", Value::from(record.client_id.as_str())),
            ("scope", Value::from(record.scope.as_str())),
        ];
        let claims: Map<String, Value> = claims
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect();

        let header = Map::from_iter([("typ".to_owned(), Value::from(TOKEN_TYPE))]);
        callboard_jwt::sign(
            &self.algorithm,
            self.key.read(state).as_bytes(),
            header,
            &claims,
        )
        .map_err(jwt_fault)
    }

    /// Verifies the signature, and returns a record built from the claims. The caller checks the
    /// expiry.
    pub fn verify(&self, token: &str, state: &FlowState) -> Result<TokenRecord, FlowFault> {
        let token = SignedToken::parse(token).map_err(jwt_fault)?;
        token
            .verify(&self.algorithm, self.key.read(state).as_bytes())
            .map_err(jwt_fault)?;

        // The same key may sign other JWTs, such as ID tokens, which must not pass as access
        // tokens.
        let token_type = token
            .header
            .get("typ")
            .and_then(Value::as_str)
            .unwrap_or_default();
        if !token_type
            .trim_start_matches("application/")
            .eq_ignore_ascii_case(TOKEN_TYPE)
        {
            return Err(oauth_fault(
                StatusCode::UNAUTHORIZED,
                "InvalidTypeInJWTHeader",
                "The type must be at+JWT",
            ));
        }

        let text = |name: &str| {
            token
                .claims
                .get(name)
                .and_then(Value::as_str)
                .map(str::to_owned)
        };
        let time_claim_ms = |name: &str| {
            token
                .claims
                .get(name)
                .and_then(Value::as_f64)
                .map(|seconds| (seconds * 1_000.0) as i64)
        };

        if time_claim_ms("nbf").is_some_and(|not_before| not_before > state.clock.now()) {
            return Err(jwt_fault(JwtError::TokenNotYetValid));
        }
        let (Some(client_id), Some(issued_at), Some(expires_at)) = (
            text("client_id"),
            time_claim_ms("iat"),
            time_claim_ms("exp"),
        ) else {
            let text = "The token needs the claims client_id, iat and exp";
            return Err(oauth_fault(
                StatusCode::UNAUTHORIZED,
                "MissingMandatoryClaimsInJWT",
                text,
            ));
        };

        let scope = text("scope").unwrap_or_default();
        Ok(TokenRecord {
            client_id,
            issued_at,
            expires_at,
            scope,
            ..TokenRecord::default()
        })
    }
}

fn jwt_fault(error: impl Into<JwtError>) -> FlowFault {
    let error: JwtError = error.into();
    let names = [
        (JwtError::FailedToDecode, "JWTDecodingFailed"),
        (JwtError::InvalidJsonFormat, "JWTDecodingFailed"),
        (JwtError::NoAlgorithmFoundInHeader, "JWTAlgorithmMismatch"),
        (JwtError::AlgorithmMismatch, "JWTAlgorithmMismatch"),
        (JwtError::InvalidToken, "InvalidJWTSignature"),
        (JwtError::InsufficientKeyLength, "InsufficientKeyLength"),
        (JwtError::KeyParsingFailed, "KeyParsingFailed"),
        (JwtError::WrongKeyType, "KeyParsingFailed"),
        (JwtError::SigningFailed, "JWTSigningFailed"),
    ];
    let name = names
        .iter()
        .find(|(known, _)| *known == error)
        .map_or("InvalidAccessToken", |(_, name)| *name);

    FlowFault::new(
        StatusCode::UNAUTHORIZED,
        format!("oauth.v2.{name}"),
        error.to_string(),
    )
}
