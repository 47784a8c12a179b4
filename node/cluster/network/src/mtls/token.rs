//! The texts with which a node is admitted to an encrypted cluster. Each has a prefix that says
//! what it is, its bytes in Base64, and a checksum that detects missing characters.
//!
//! | prefix | bytes | for |
//! |---|---|---|
//! | `callboard-join-` | a secret of the cluster | a full member |
//! | `callboard-gateway-` | a role, an authority's key, and a secret of one app | an enrolled gateway |
//! | `callboard-authority-` | an authority's key, which is not secret | a pod that enrols |

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use callboard_config::{ENROLMENT_TOKEN_PREFIX, EnrolmentConfig, JOIN_TOKEN_PREFIX, ProofSource};
use callboard_machine::meta::ClusterSecret;
use callboard_types::GatewayRole;
use ring::digest::{SHA256, digest};

use super::AuthorityKey;

const AUTHORITY_PREFIX: &str = "callboard-authority-";
/// Length of the checksum in bytes.
const CHECKSUM_LEN: usize = 4;

/// The text has the wrong prefix, length or checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a join token, or only a part of one: `callboard token` prints the whole token")]
pub struct MalformedJoinToken;

/// Generates a secret of 256 random bits.
pub fn generate() -> ClusterSecret {
    ClusterSecret(rand::random())
}

/// Encodes a secret as a join token. It contains the secret itself, so it must not be logged.
pub fn encode(secret: &ClusterSecret) -> String {
    to_text(JOIN_TOKEN_PREFIX, &secret.0)
}

/// Decodes the secret from a join token. Ignores white space around it.
///
/// # Errors
///
/// If the text is not a complete token.
pub fn decode(text: &str) -> Result<ClusterSecret, MalformedJoinToken> {
    from_text(JOIN_TOKEN_PREFIX, text)
        .map(ClusterSecret)
        .ok_or(MalformedJoinToken)
}

/// Encodes the value of `--cluster-authority`.
pub fn encode_authority(key: &AuthorityKey) -> String {
    to_text(AUTHORITY_PREFIX, &key.0)
}

/// Decodes the value of `--cluster-authority`. Returns `None` if it is not complete.
pub fn decode_authority(text: &str) -> Option<AuthorityKey> {
    from_text(AUTHORITY_PREFIX, text).map(AuthorityKey)
}

/// Encodes an enrolment token. It contains the secret itself, so it must not be logged.
pub fn encode_enrolment(
    role: GatewayRole,
    authority: &AuthorityKey,
    secret: &ClusterSecret,
) -> String {
    let role = [u8::from(role == GatewayRole::Ingress)];
    to_text(
        ENROLMENT_TOKEN_PREFIX,
        &[&role[..], &authority.0, &secret.0].concat(),
    )
}

/// Decodes an enrolment token. Returns `None` if it is not complete.
pub fn decode_enrolment(text: &str) -> Option<EnrolmentConfig> {
    let [role, keys @ ..]: [u8; 65] = from_text(ENROLMENT_TOKEN_PREFIX, text)?;
    let role = match role {
        0 => GatewayRole::Sidecar,
        1 => GatewayRole::Ingress,
        _ => return None,
    };

    Some(EnrolmentConfig {
        role,
        authority: *keys.first_chunk()?,
        proof: ProofSource::Token(ClusterSecret(*keys.last_chunk()?)),
    })
}

fn to_text(prefix: &str, bytes: &[u8]) -> String {
    let checksum = digest(&SHA256, bytes);
    let body = URL_SAFE_NO_PAD.encode([bytes, &checksum.as_ref()[..CHECKSUM_LEN]].concat());
    format!("{prefix}{body}")
}

fn from_text<const LEN: usize>(prefix: &str, text: &str) -> Option<[u8; LEN]> {
    let body = URL_SAFE_NO_PAD
        .decode(text.trim().strip_prefix(prefix)?)
        .ok()?;
    let (bytes, checksum) = body.split_last_chunk::<CHECKSUM_LEN>()?;

    let is_intact = digest(&SHA256, bytes).as_ref().starts_with(checksum);
    bytes.try_into().ok().filter(|_| is_intact)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_token_is_accepted() {
        let secret = generate();
        let text = encode(&secret);
        assert_eq!(decode(&format!(" {text}\n")), Ok(secret));
        assert_ne!(encode(&generate()), text);
        for at in 0..text.len() {
            assert_eq!(decode(&text[..at]), Err(MalformedJoinToken), "{at}");
            let mut other = text.clone().into_bytes();
            other[at] = if other[at] == b'A' { b'B' } else { b'A' };
            assert_eq!(
                decode(&String::from_utf8(other).unwrap()),
                Err(MalformedJoinToken),
                "{at}"
            );
        }
        assert_eq!(decode("swordfish"), Err(MalformedJoinToken));
    }
}
