//! Encryption of state values. If a state store has a key, the node that receives a value encrypts
//! it before it sends it on.
//!
//! The cipher is AES-GCM. `primaryEncryptionKey` has 128 or 256 bits, as hexadecimal digits.
//! `secondaryEncryptionKey` is only used to decrypt older values, so that the key can be changed.
//! State keys, expiry times and etags are not encrypted. As in Dapr, neither is the state of
//! actors.
//!
//! Sources: NIST SP 800-38D (GCM), and Dapr's page "How-To: Encrypt application state".

use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use super::document::{ComponentSpec, EnvVars};
use super::error::IgnoreReason;
use super::secrets::SecretStores;

pub const PRIMARY: &str = "primaryEncryptionKey";
pub const SECONDARY: &str = "secondaryEncryptionKey";

/// The encryption keys of one state store.
#[derive(Debug)]
pub struct StateEncryption {
    primary: LessSafeKey,
    secondary: Option<LessSafeKey>,
}

/// The value was not encrypted with one of the store's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the value cannot be decrypted with the keys of the store")]
pub struct DecryptionError;

impl StateEncryption {
    /// Reads the keys from a component's settings. Returns `None` if it has no key.
    pub(super) fn from_spec(
        spec: &ComponentSpec,
        secret_store: Option<&str>,
        env: EnvVars,
        secrets: &SecretStores,
    ) -> Result<Option<Self>, IgnoreReason> {
        let read_key = |name: &str| -> Result<Option<LessSafeKey>, IgnoreReason> {
            let Some(item) = spec
                .settings()
                .find(|item| item.name.eq_ignore_ascii_case(name))
            else {
                return Ok(None);
            };
            let text = match item.value.secret() {
                Some(reference) => Some(secrets.require(secret_store, reference, env)?),
                None => item.value.text(env)?,
            };
            parse_key(&text.unwrap_or_default())
                .map(Some)
                .ok_or_else(|| format!("{name} is not a key of 32 or 64 hexadecimal digits").into())
        };

        match (read_key(PRIMARY)?, read_key(SECONDARY)?) {
            (Some(primary), secondary) => Ok(Some(Self { primary, secondary })),
            (None, Some(_)) => Err(format!("there is a {SECONDARY} but no {PRIMARY}").into()),
            (None, None) => Ok(None),
        }
    }

    /// Encrypts a value with the primary key. The result is the nonce, the ciphertext and the tag.
    pub fn seal(&self, value: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let mut sealed = value.to_vec();
        self.primary
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::empty(),
                &mut sealed,
            )
            .expect("values are smaller than the cipher's limit of 64 GiB");
        [&nonce[..], &sealed].concat()
    }

    /// Decrypts a value with the primary key, or else with the secondary one.
    ///
    /// # Errors
    ///
    /// Neither key fits, or the value is damaged.
    pub fn open(&self, sealed: &[u8]) -> Result<Vec<u8>, DecryptionError> {
        let (nonce, value) = sealed
            .split_first_chunk::<NONCE_LEN>()
            .ok_or(DecryptionError)?;

        for key in std::iter::once(&self.primary).chain(&self.secondary) {
            let mut buffer = value.to_vec();
            let nonce = Nonce::assume_unique_for_key(*nonce);
            if let Ok(plaintext) = key.open_in_place(nonce, Aad::empty(), &mut buffer) {
                let length = plaintext.len();
                buffer.truncate(length);
                return Ok(buffer);
            }
        }
        Err(DecryptionError)
    }
}

/// Whether a text mentions encryption, in any spelling. No other setting of Dapr's state stores
/// does, so such a name is probably a misspelled key setting.
pub(super) fn is_mentioned_in(text: &str) -> bool {
    text.to_ascii_lowercase().contains("crypt")
}

fn parse_key(text: &str) -> Option<LessSafeKey> {
    let text = text.trim();
    if !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    let algorithm = match text.len() {
        32 => &AES_128_GCM,
        64 => &AES_256_GCM,
        _ => return None,
    };

    let bytes: Option<Vec<u8>> = (0..text.len())
        .step_by(2)
        .map(|index| u8::from_str_radix(&text[index..index + 2], 16).ok())
        .collect();
    UnboundKey::new(algorithm, &bytes?)
        .ok()
        .map(LessSafeKey::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encryption(primary: &str, secondary: Option<&str>) -> StateEncryption {
        let key = |digit: &str| parse_key(&digit.repeat(32)).expect("a key");
        StateEncryption {
            primary: key(primary),
            secondary: secondary.map(key),
        }
    }

    #[test]
    fn a_value_is_decrypted_with_either_key_and_with_no_other() {
        let old = encryption("a", None);
        let sealed = old.seal(b"secret");
        assert!(!sealed.windows(6).any(|part| part == b"secret"));
        assert_ne!(sealed, old.seal(b"secret"), "each value has its own nonce");
        assert_eq!(old.open(&sealed).unwrap(), b"secret");
        assert_eq!(encryption("b", Some("a")).open(&sealed).unwrap(), b"secret");
        assert_eq!(encryption("b", None).open(&sealed), Err(DecryptionError));
        for broken in [&sealed[..sealed.len() - 1], &sealed[1..], b"plain", b""] {
            assert_eq!(old.open(broken), Err(DecryptionError));
        }
        assert_eq!(old.open(&old.seal(b"")).unwrap(), b"");
    }

    #[test]
    fn a_key_has_128_or_256_bits() {
        for (text, good) in [
            ("0f".repeat(16), true),
            ("0F".repeat(32), true),
            ("0f".repeat(24), false),
        ] {
            assert_eq!(parse_key(&text).is_some(), good, "{text}");
        }
        for text in ["", "+f", &"+1".repeat(16), &"é".repeat(16), &"0".repeat(31)] {
            assert!(parse_key(text).is_none(), "{text}");
        }
    }
}
