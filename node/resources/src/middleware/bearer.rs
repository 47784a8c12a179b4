//! `middleware.http.bearer`: a request needs a JSON Web Token that the issuer has signed for the audience.
//!
//! `jwt-compact` reads the token, and `ring` checks its signature. As in Dapr, clocks may differ by five minutes, and a
//! token without `exp` does not expire. The token stays in the request.
//!
//! Sources: RFC 6750, section 2.1; RFC 7519, section 7.2; and Dapr's reference page "Bearer".

use std::borrow::Cow;
use std::convert::Infallible;

use callboard_base::clock;
use callboard_engine::policy::web_keys::{self, WebKey};
use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use jwt_compact::{Algorithm, AlgorithmExt, AlgorithmSignature, Claims, UntrustedToken};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::component::MiddlewareSettings;
use super::issuer_keys::IssuerKeys;

/// By how many seconds the issuer's clock may differ.
const SKEW: i64 = 5 * 60;

#[derive(Debug)]
pub(super) struct BearerCheck {
    audience: String,
    keys: IssuerKeys,
}

type BearerToken<'a> = UntrustedToken<'a, BearerHeader>;

#[derive(Clone, Deserialize)]
struct BearerHeader {
    /// Extensions that a reader must understand. This one knows none.
    crit: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct BearerClaims {
    iss: String,
    aud: BearerAudience,
}

/// The library reads the claims before it checks the signature, so they must not become a `serde_json::Value`.
#[derive(Deserialize)]
#[serde(untagged)]
enum BearerAudience {
    One(String),
    Several(Vec<String>),
}

impl BearerCheck {
    pub fn new(settings: &MiddlewareSettings) -> Result<Self, String> {
        let given = |name: &str| settings.get(name).filter(|value| !value.is_empty());
        let issuer = given("issuer").or(given("issuerURL")).ok_or("metadata property 'issuer' is required")?;
        let audience = given("audience").or(given("clientID")).ok_or("metadata property 'audience' is required")?;
        Ok(Self { audience: audience.to_owned(), keys: IssuerKeys::new(issuer, given("jwksURL"))? })
    }

    /// The error is the status of the answer.
    pub async fn check(&self, headers: &HeaderMap) -> Result<(), StatusCode> {
        let token = token_in(headers).ok_or(StatusCode::UNAUTHORIZED)?;
        let keys = self.keys.current(token.header().key_id.as_deref(), clock::monotonic()).await;
        let keys = keys.ok_or(StatusCode::INTERNAL_SERVER_ERROR)?;
        if self.accepts(&token, &keys, clock::wall().as_secs()) { Ok(()) } else { Err(StatusCode::UNAUTHORIZED) }
    }

    /// `now`: in seconds since the Unix epoch.
    fn accepts(&self, token: &BearerToken<'_>, keys: &[WebKey], now: i64) -> bool {
        let algorithm = RingAlgorithm(token.algorithm().to_owned());
        let mut keys = web_keys::named(keys, token.header().key_id.as_deref());
        let verified = keys.find_map(|key| algorithm.validator::<BearerClaims>(key).validate(token).ok());
        token.header().other_fields.crit.is_none() && verified.is_some_and(|token| self.fits(token.claims(), now))
    }

    fn fits(&self, claims: &Claims<BearerClaims>, now: i64) -> bool {
        let BearerClaims { iss, aud } = &claims.custom;
        let audiences = match aud {
            BearerAudience::One(one) => std::slice::from_ref(one),
            BearerAudience::Several(all) => all.as_slice(),
        };
        *iss == self.keys.issuer
            && audiences.contains(&self.audience)
            && claims.expiration.is_none_or(|end| now - SKEW < end.timestamp())
            && [claims.not_before, claims.issued_at].into_iter().flatten().all(|begin| begin.timestamp() <= now + SKEW)
    }
}

/// A request with two such headers has no token: the app might read the one that was not checked.
fn token_in(headers: &HeaderMap) -> Option<BearerToken<'_>> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let (scheme, token) = values.next()?.to_str().ok()?.split_once(' ')?;
    if values.next().is_some() || !scheme.eq_ignore_ascii_case("bearer") {
        return None;
    }
    UntrustedToken::try_from(token.trim()).ok()
}

/// The algorithm that a token names. The key decides whether it may be used ([`WebKey::verifies`]).
struct RingAlgorithm(String);

struct SignatureBytes(Vec<u8>);

impl Algorithm for RingAlgorithm {
    /// A node signs no such tokens.
    type SigningKey = Infallible;
    type VerifyingKey = WebKey;
    type Signature = SignatureBytes;

    fn name(&self) -> Cow<'static, str> {
        Cow::Owned(self.0.clone())
    }

    fn sign(&self, key: &Infallible, _message: &[u8]) -> SignatureBytes {
        match *key {}
    }

    fn verify_signature(&self, signature: &SignatureBytes, key: &WebKey, message: &[u8]) -> bool {
        key.verifies(&self.0, message, &signature.0)
    }
}

impl AlgorithmSignature for SignatureBytes {
    fn try_from_slice(slice: &[u8]) -> anyhow::Result<Self> {
        Ok(Self(slice.to_vec()))
    }

    fn as_bytes(&self) -> Cow<'_, [u8]> {
        Cow::Borrowed(&self.0)
    }
}

#[cfg(test)]
#[path = "bearer_test.rs"]
mod tests;
