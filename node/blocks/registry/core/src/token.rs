//! Tokens of accounts: JSON Web Tokens (RFC 7519), signed with HS512 (RFC 7518, section 3.2). Every
//! node but an enrolled gateway can check one by itself.

use callboard_jwt::Hs512Secret;
use chrono::Duration;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::error::{ErrorCode, RegistryError};

/// Signs and checks the tokens of a cluster.
#[derive(Debug, Clone)]
pub struct TokenSigner(Hs512Secret);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenClaims {
    pub account: String,
    /// The roles at login, for clients only. The registry checks the account's current roles.
    pub roles: Vec<String>,
    /// The account's id. A later account with the same name has a different id, so this token is
    /// not valid for it.
    pub id: String,
    /// The account's token stamp at the login. A change of the password replaces that stamp, and so
    /// revokes the token.
    #[serde(default)]
    pub stamp: String,
}

#[derive(Serialize, Deserialize)]
struct ExpiringClaims {
    /// The last second in which the token is valid, since the Unix epoch.
    exp: i64,
    #[serde(flatten)]
    claims: TokenClaims,
}

impl TokenSigner {
    /// Creates a signer. `secret` must be at least 32 random bytes, and the same on every node.
    pub fn new(secret: &[u8]) -> Self {
        Self(Hs512Secret::new(secret))
    }

    /// Issues a token that is valid for `lifetime` from `now`, which is in seconds since the Unix
    /// epoch.
    pub fn sign(&self, claims: TokenClaims, lifetime: Duration, now: i64) -> String {
        self.0.sign(&json!(ExpiringClaims {
            exp: now.saturating_add(lifetime.num_seconds()),
            claims
        }))
    }

    /// Derives a secret for this id, which only the nodes of the cluster can compute.
    pub fn derive_secret(&self, id: &str) -> String {
        hex::encode(Sha256::digest(self.0.sign(&json!({"secretOf": id}))))
    }

    /// Verifies a token's signature and expiry, and returns its claims.
    pub fn check(&self, token: &str, now: i64) -> Result<TokenClaims, RegistryError> {
        self.check_with_expiry(token, now).map(|(claims, _)| claims)
    }

    /// Verifies a token like [`Self::check`], and also returns its last valid second.
    pub fn check_with_expiry(
        &self,
        token: &str,
        now: i64,
    ) -> Result<(TokenClaims, i64), RegistryError> {
        let token = self.0.verify::<ExpiringClaims>(token);
        let token = token
            .map_err(|error| RegistryError::new(ErrorCode::Unauthorized, error.to_string()))?;

        if now <= token.exp {
            Ok((token.claims, token.exp))
        } else {
            Err(RegistryError::new(ErrorCode::TokenExpired, ""))
        }
    }
}

/// Parses a token lifetime from `15m` to `24h`, in Go's format. An empty text means 12 hours.
pub fn parse_lifetime(text: &str) -> Result<Duration, RegistryError> {
    if text.is_empty() {
        return Ok(Duration::hours(12));
    }

    let valid = parse_seconds(text).filter(|seconds| (15 * 60..=24 * 3600).contains(seconds));
    let invalid = || RegistryError::invalid("tokenExpirationTime is a duration from 15m to 24h");
    valid.map(Duration::seconds).ok_or_else(invalid)
}

/// Reads whole hours, minutes and seconds: `1h30m`.
fn parse_seconds(text: &str) -> Option<i64> {
    let parts = text.split_inclusive(|letter: char| !letter.is_ascii_digit());
    parts
        .map(|part| {
            let (number, unit) = part.split_at_checked(part.len().checked_sub(1)?)?;
            let unit = match unit {
                "h" => 3600,
                "m" => 60,
                "s" => 1,
                _ => return None,
            };
            Some(i64::from(number.parse::<u32>().ok()?) * unit)
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_good_until_its_end_and_for_its_cluster() {
        let claims = TokenClaims {
            account: "a".to_owned(),
            roles: Vec::new(),
            id: "1".to_owned(),
            stamp: String::new(),
        };
        let signer = TokenSigner::new(&[1; 32]);
        let token = signer.sign(claims, Duration::minutes(15), 1_000);
        let code = |signer: &TokenSigner, token: &str, now| {
            signer.check(token, now).map_err(|error| error.code)
        };
        assert_eq!(signer.check(&token, 1_900).unwrap().account, "a");
        assert_eq!(code(&signer, &token, 1_901), Err(ErrorCode::TokenExpired));
        assert_eq!(
            code(&TokenSigner::new(&[2; 32]), &token, 1_000),
            Err(ErrorCode::Unauthorized)
        );
        for bad in ["", "nonsense", "a.b.c", &format!("{token}x")] {
            assert_eq!(
                code(&signer, bad, 1_000),
                Err(ErrorCode::Unauthorized),
                "{bad}"
            );
        }
    }

    #[test]
    fn a_token_lives_from_15_minutes_to_24_hours() {
        for (text, minutes) in [
            ("", 720),
            ("15m", 15),
            ("24h", 1440),
            ("1h30m", 90),
            ("3600s", 60),
        ] {
            assert_eq!(
                parse_lifetime(text).unwrap(),
                Duration::minutes(minutes),
                "{text}"
            );
        }
        for text in [
            "10s",
            "25h",
            "14m59s",
            "1",
            "h",
            "1d",
            "-1h",
            "é",
            "15m1",
            "99999999999h",
        ] {
            assert!(parse_lifetime(text).is_err(), "{text}");
        }
    }
}
