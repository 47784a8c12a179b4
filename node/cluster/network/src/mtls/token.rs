//! Encodes join tokens, the secrets with which new nodes are admitted to an encrypted cluster. The
//! text has a prefix that says what it is, the secret, and a checksum that detects missing
//! characters.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use callboard_config::JOIN_TOKEN_PREFIX;
use callboard_machine::meta::ClusterSecret;
use ring::digest::{SHA256, digest};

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

/// Encodes a secret as a token. It contains the secret itself, so it must not be logged.
pub fn encode(secret: &ClusterSecret) -> String {
    let checksum = digest(&SHA256, &secret.0);
    format!(
        "{JOIN_TOKEN_PREFIX}{}",
        URL_SAFE_NO_PAD.encode([&secret.0, &checksum.as_ref()[..CHECKSUM_LEN]].concat())
    )
}

/// Decodes the secret from a token. Ignores white space around it.
///
/// # Errors
///
/// If the text is not a complete token.
pub fn decode(text: &str) -> Result<ClusterSecret, MalformedJoinToken> {
    let body = text
        .trim()
        .strip_prefix(JOIN_TOKEN_PREFIX)
        .ok_or(MalformedJoinToken)?;
    let bytes = URL_SAFE_NO_PAD
        .decode(body)
        .map_err(|_| MalformedJoinToken)?;
    let (secret, checksum) = bytes
        .split_last_chunk::<CHECKSUM_LEN>()
        .ok_or(MalformedJoinToken)?;
    let secret = ClusterSecret(secret.try_into().map_err(|_| MalformedJoinToken)?);

    if digest(&SHA256, &secret.0).as_ref().starts_with(checksum) {
        Ok(secret)
    } else {
        Err(MalformedJoinToken)
    }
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
