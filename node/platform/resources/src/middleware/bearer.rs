//! `middleware.http.bearer`: a request needs a JSON Web Token that the issuer has signed for the
//! audience.
//!
//! As in Dapr, clocks may differ by five minutes, and a token without `exp` does not expire. The
//! token stays in the request.
//!
//! Sources: RFC 6750, section 2.1; RFC 7519, section 7.2; and Dapr's reference page "Bearer".

use callboard_base::clock;
use callboard_jwt::keys::{WebKey, find_by_id};
use callboard_jwt::{SignedToken, TokenHeader};
use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;

use super::component::MiddlewareSettings;
use super::issuer_keys::IssuerKeys;

/// By how many seconds the issuer's clock may differ.
const MAX_CLOCK_SKEW: i64 = 5 * 60;
/// The latest `exp`, in the year 262142. A larger number is not a time in seconds.
const LAST_SECOND: f64 = 8_210_266_876_799.0;

#[derive(Debug)]
pub(super) struct BearerCheck {
    audience: String,
    keys: IssuerKeys,
}

type BearerToken<'a> = SignedToken<'a, TokenHeader, BearerClaims>;

/// The claims that the middleware checks. Times are in seconds since the Unix epoch.
#[derive(Deserialize)]
struct BearerClaims {
    iss: String,
    aud: BearerAudience,
    #[serde(default = "never")]
    exp: f64,
    #[serde(default)]
    nbf: f64,
    #[serde(default)]
    iat: f64,
}

fn never() -> f64 {
    LAST_SECOND
}

/// The `aud` claim. Claims are read before the signature is checked, so they must not become a
/// `serde_json::Value`, whose memory any client could inflate.
#[derive(Deserialize)]
#[serde(untagged)]
enum BearerAudience {
    One(String),
    Several(Vec<String>),
}

impl BearerCheck {
    pub(crate) fn new(settings: &MiddlewareSettings) -> Result<Self, String> {
        let setting = |name: &str| settings.get(name).filter(|value| !value.is_empty());
        let issuer = setting("issuer")
            .or(setting("issuerURL"))
            .ok_or("metadata property 'issuer' is required")?;
        let audience = setting("audience")
            .or(setting("clientID"))
            .ok_or("metadata property 'audience' is required")?;

        Ok(Self {
            audience: audience.to_owned(),
            keys: IssuerKeys::new(issuer, setting("jwksURL"))?,
        })
    }

    /// Validates the request's bearer token. The error is the status to respond with.
    pub async fn check(&self, headers: &HeaderMap) -> Result<(), StatusCode> {
        let token = parse_bearer_token(headers).ok_or(StatusCode::UNAUTHORIZED)?;
        let keys = self
            .keys
            .current(token.header.kid.as_deref(), clock::monotonic)
            .await;
        let keys = keys.ok_or(StatusCode::INTERNAL_SERVER_ERROR)?;

        if self.accepts(&token, &keys, clock::system().as_secs()) {
            Ok(())
        } else {
            Err(StatusCode::UNAUTHORIZED)
        }
    }

    /// Whether the token's signature and claims are valid at `now`, in seconds since the Unix
    /// epoch.
    fn accepts(&self, token: &BearerToken<'_>, keys: &[WebKey], now: i64) -> bool {
        let TokenHeader { alg, kid, crit, .. } = &token.header;
        let is_signed = find_by_id(keys, kid.as_deref()).any(|key| token.is_signed_by(alg, key));
        // `crit` lists extensions that a reader must understand, and none is supported here.
        is_signed && crit.is_none() && self.accepts_claims(&token.claims, now)
    }

    fn accepts_claims(&self, claims: &BearerClaims, now: i64) -> bool {
        let audiences = match &claims.aud {
            BearerAudience::One(audience) => std::slice::from_ref(audience),
            BearerAudience::Several(all) => all.as_slice(),
        };
        claims.iss == self.keys.issuer
            && audiences.contains(&self.audience)
            && claims.exp <= LAST_SECOND
            && now - MAX_CLOCK_SKEW < claims.exp as i64
            && claims.nbf.max(claims.iat) as i64 <= now + MAX_CLOCK_SKEW
    }
}

/// Parses the bearer token in `Authorization`. A request with two such headers has no token,
/// because the app might read the one that was not checked.
fn parse_bearer_token(headers: &HeaderMap) -> Option<BearerToken<'_>> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let (scheme, token) = values.next()?.to_str().ok()?.split_once(' ')?;
    if values.next().is_some() || !scheme.eq_ignore_ascii_case("bearer") {
        return None;
    }
    BearerToken::parse_typed(token.trim()).ok()
}

#[cfg(test)]
mod tests;
