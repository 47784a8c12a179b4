//! Join tokens as text: a prefix that says what it is, the secret, and a checksum that detects
//! missing characters.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use callboard_config::JOIN_TOKEN_PREFIX;
use callboard_machine::meta::ClusterSecret;
use ring::digest::{SHA256, digest};

/// Length of the checksum in bytes.
const SUM: usize = 4;

/// The text has the wrong prefix, length or checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a join token, or only a part of one: `callboard token` prints the whole token")]
pub struct NoToken;

/// A secret of 256 random bits.
pub fn generate() -> ClusterSecret {
    ClusterSecret(rand::random())
}

/// The token for a secret. It contains the secret itself, so it must not be logged.
pub fn write(secret: &ClusterSecret) -> String {
    let sum = digest(&SHA256, &secret.0);
    format!(
        "{JOIN_TOKEN_PREFIX}{}",
        URL_SAFE_NO_PAD.encode([&secret.0, &sum.as_ref()[..SUM]].concat())
    )
}

/// The secret in a token. Ignores white space around it.
///
/// # Errors
///
/// If the text is not a complete token.
pub fn read(text: &str) -> Result<ClusterSecret, NoToken> {
    let body = text.trim().strip_prefix(JOIN_TOKEN_PREFIX).ok_or(NoToken)?;
    let bytes = URL_SAFE_NO_PAD.decode(body).map_err(|_| NoToken)?;
    let (secret, sum) = bytes.split_last_chunk::<SUM>().ok_or(NoToken)?;
    let secret = ClusterSecret(secret.try_into().map_err(|_| NoToken)?);
    if digest(&SHA256, &secret.0).as_ref().starts_with(sum) {
        Ok(secret)
    } else {
        Err(NoToken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_token_is_accepted() {
        let secret = generate();
        let text = write(&secret);
        assert_eq!(read(&format!(" {text}\n")), Ok(secret));
        assert_ne!(write(&generate()), text);
        for at in 0..text.len() {
            assert_eq!(read(&text[..at]), Err(NoToken), "{at}");
            let mut other = text.clone().into_bytes();
            other[at] = if other[at] == b'A' { b'B' } else { b'A' };
            assert_eq!(
                read(&String::from_utf8(other).unwrap()),
                Err(NoToken),
                "{at}"
            );
        }
        assert_eq!(read("swordfish"), Err(NoToken));
    }
}
