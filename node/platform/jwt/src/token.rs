//! Signed JSON Web Tokens: their three parts, and their signatures. `ring` does the cryptography.
//!
//! Invariant: the caller names the algorithm. The header of a token never decides how a key is
//! used, or an attacker could have a public key treated as an HMAC secret.
//!
//! Sources: RFC 7515, section 7.1; RFC 7518, section 3.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use callboard_util::work::parse_json;
use ring::digest::SHA512_OUTPUT_LEN;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, RsaEncoding, RsaKeyPair,
};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Map, Value, json};

use crate::keys::WebKey;
use crate::pem;

/// The algorithms with a shared secret.
pub const SYMMETRIC_ALGORITHMS: [&str; 3] = ["HS256", "HS384", "HS512"];
/// The algorithms with a pair of keys.
pub const ASYMMETRIC_ALGORITHMS: [&str; 9] = [
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA",
];
/// The maximum length of a token, in bytes.
const MAX_TOKEN_BYTES: usize = 256 << 10;

/// The header or the claims of a token.
pub type TokenFields = Map<String, Value>;

/// Why a token cannot be created or is refused. Clients of the registry get these texts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text does not have three parts, or is longer than 256 KiB.
    #[error("invalid token structure")]
    Structure,
    /// A part is not base64url without padding.
    #[error("invalid base64 decoding")]
    Encoding,
    /// The header is not the expected JSON.
    #[error("malformed token header: {0}")]
    Header(String),
    /// The claims are not the expected JSON.
    #[error("cannot deserialize claims: {0}")]
    Claims(String),
    /// `cty` says that the claims are not JSON.
    #[error("unsupported content type: {0}")]
    ContentType(String),
    /// `alg` is missing, or is not a string.
    #[error("the header names no algorithm")]
    NoAlgorithm,
    /// The token is not for this kind of key.
    #[error("token algorithm ({actual}) differs from expected ({expected})")]
    WrongAlgorithm {
        /// The algorithm that the caller expects.
        expected: String,
        /// The algorithm in the token's header.
        actual: String,
    },
    /// The signature has the wrong length for HS512.
    #[error("invalid signature length: expected 64 bytes, got {0} bytes")]
    SignatureLength(usize),
    /// This key has not signed this token.
    #[error("signature has failed verification")]
    Signature,
    /// The PEM text has no key for the algorithm.
    #[error("the key cannot be read")]
    UnreadableKey,
    /// A secret needs as many bytes as the hash of its algorithm.
    #[error("the secret is too short")]
    ShortSecret,
    /// The algorithm needs a secret, and the key is public.
    #[error("a public key is no secret")]
    PublicSecret,
    /// The algorithm is unknown, or `ring` has failed.
    #[error("the token cannot be signed")]
    SigningFailed,
}

/// The registered fields of a header that decide how a token is checked.
#[derive(Debug, Deserialize)]
pub struct TokenHeader {
    /// The algorithm that the token names.
    pub alg: String,
    /// The id of its key in a key set.
    pub kid: Option<String>,
    /// Extensions that a reader must understand.
    pub crit: Option<IgnoredAny>,
    cty: Option<String>,
}

/// A decoded token whose signature has not been verified yet.
#[derive(Debug)]
pub struct SignedToken<'a, H = TokenFields, C = TokenFields> {
    /// The first part.
    pub header: H,
    /// The second part. Do not trust it before the signature is checked.
    pub claims: C,
    /// The first two parts, as they were sent.
    signing_input: &'a [u8],
    /// The decoded signature, or `None` if it is not valid Base64.
    signature: Option<Vec<u8>>,
}

impl<'a, H: DeserializeOwned, C: DeserializeOwned> SignedToken<'a, H, C> {
    fn decode(text: &'a str) -> Result<Self, TokenError> {
        let decode_part = |part: &str| {
            BASE64_URL_SAFE_NO_PAD
                .decode(part)
                .map_err(|_| TokenError::Encoding)
        };
        if text.len() > MAX_TOKEN_BYTES {
            return Err(TokenError::Structure);
        }
        let (signed, signature) = text.rsplit_once('.').ok_or(TokenError::Structure)?;
        let (header, claims) = signed.split_once('.').ok_or(TokenError::Structure)?;

        Ok(Self {
            header: parse_json(&decode_part(header)?)
                .map_err(|error| TokenError::Header(error.to_string()))?,
            claims: parse_json(&decode_part(claims)?)
                .map_err(|error| TokenError::Claims(error.to_string()))?,
            signing_input: signed.as_bytes(),
            signature: decode_part(signature).ok(),
        })
    }

    /// Checks the signature, but not the claims. The key must fit the algorithm, so `none` and
    /// `HS256` never pass.
    pub fn is_signed_by(&self, algorithm: &str, key: &WebKey) -> bool {
        key.verifies(algorithm, self.signing_input, self.signature())
    }

    fn signature(&self) -> &[u8] {
        self.signature.as_deref().unwrap_or_default()
    }
}

impl<'a, C: DeserializeOwned> SignedToken<'a, TokenHeader, C> {
    /// Parses a token, keeping only the claims that `C` has. Other fields take no memory.
    ///
    /// # Errors
    ///
    /// The text is not a token, or its claims do not fit `C`.
    pub fn parse_typed(text: &'a str) -> Result<Self, TokenError> {
        if text.split('.').count() != 3 {
            return Err(TokenError::Structure);
        }

        let token = Self::decode(text)?;
        if token.signature.is_none() {
            return Err(TokenError::Encoding);
        }

        if let Some(content_type) = &token.header.cty
            && !content_type.eq_ignore_ascii_case("json")
        {
            return Err(TokenError::ContentType(content_type.clone()));
        }
        Ok(token)
    }
}

impl<'a> SignedToken<'a> {
    /// Parses a token with all its fields, as API proxies need. A signature that is not Base64 only
    /// fails verification later.
    ///
    /// # Errors
    ///
    /// The text is not a token.
    pub fn parse(text: &'a str) -> Result<Self, TokenError> {
        Self::decode(text)
    }

    /// The algorithm that the token names.
    ///
    /// # Errors
    ///
    /// [`TokenError::NoAlgorithm`].
    pub fn algorithm(&self) -> Result<&str, TokenError> {
        self.header
            .get("alg")
            .and_then(Value::as_str)
            .ok_or(TokenError::NoAlgorithm)
    }

    /// Verifies the signature, but not the claims. `key` is the secret, or the PEM text of a public
    /// key or a certificate.
    ///
    /// # Errors
    ///
    /// The token names a different algorithm, the key does not fit the algorithm, or the signature
    /// is wrong.
    pub fn verify(&self, algorithm: &str, key: &[u8]) -> Result<(), TokenError> {
        check_algorithm(algorithm, self.algorithm()?)?;

        let is_signed = match secret_key(algorithm, key)? {
            Some(secret) => hmac::verify(&secret, self.signing_input, self.signature()).is_ok(),
            None => {
                let public = pem::public_key(&String::from_utf8_lossy(key))
                    .ok_or(TokenError::UnreadableKey)?;
                self.is_signed_by(algorithm, &public)
            }
        };
        if is_signed {
            Ok(())
        } else {
            Err(TokenError::Signature)
        }
    }
}

/// A secret that a cluster has made for its own tokens. It skips the checks that a user's secret
/// must pass, such as the minimum length.
#[derive(Debug, Clone)]
pub struct Hs512Secret(hmac::Key);

impl Hs512Secret {
    /// Creates a key from `secret`, which must be at least 32 random bytes.
    pub fn new(secret: &[u8]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA512, secret))
    }

    /// Creates a signed token. `claims` must be a JSON object.
    pub fn sign(&self, claims: &Value) -> String {
        let signed = signing_input(&json!({"alg": "HS512", "typ": "JWT"}), claims);
        format!(
            "{signed}.{}",
            BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&self.0, signed.as_bytes()))
        )
    }

    /// Verifies a token's signature and returns its claims, which the caller must check.
    ///
    /// # Errors
    ///
    /// The text is not a token with such claims, or this secret has not signed it.
    pub fn verify<C: DeserializeOwned>(&self, text: &str) -> Result<C, TokenError> {
        let token = SignedToken::<TokenHeader, C>::parse_typed(text)?;
        check_algorithm("HS512", &token.header.alg)?;

        if token.signature().len() != SHA512_OUTPUT_LEN {
            return Err(TokenError::SignatureLength(token.signature().len()));
        }
        hmac::verify(&self.0, token.signing_input, token.signature())
            .map_err(|_| TokenError::Signature)?;
        Ok(token.claims)
    }
}

/// Creates a signed token, and adds `alg` to its header. `key` is the secret, or the PEM text of a
/// private key.
///
/// # Errors
///
/// The algorithm is unknown, or the key does not fit it.
pub fn sign(
    algorithm: &str,
    key: &[u8],
    mut header: TokenFields,
    claims: &TokenFields,
) -> Result<String, TokenError> {
    header.insert("alg".to_owned(), algorithm.into());
    let signed = signing_input(&Value::Object(header), &Value::Object(claims.clone()));
    let signature = match secret_key(algorithm, key)? {
        Some(secret) => hmac::sign(&secret, signed.as_bytes()).as_ref().to_vec(),
        None => sign_with_pair(algorithm, &String::from_utf8_lossy(key), signed.as_bytes())?,
    };

    Ok(format!(
        "{signed}.{}",
        BASE64_URL_SAFE_NO_PAD.encode(signature)
    ))
}

fn signing_input(header: &Value, claims: &Value) -> String {
    [header, claims]
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".")
}

fn check_algorithm(expected: &str, actual: &str) -> Result<(), TokenError> {
    if actual != expected {
        return Err(TokenError::WrongAlgorithm {
            expected: expected.to_owned(),
            actual: actual.to_owned(),
        });
    }
    Ok(())
}

/// Validates `secret` and returns its HMAC key, or `None` if the algorithm does not use a shared
/// secret.
fn secret_key(algorithm: &str, secret: &[u8]) -> Result<Option<hmac::Key>, TokenError> {
    let kind = match algorithm {
        "HS256" => hmac::HMAC_SHA256,
        "HS384" => hmac::HMAC_SHA384,
        "HS512" => hmac::HMAC_SHA512,
        _ => return Ok(None),
    };

    if secret.len() < kind.digest_algorithm().output_len() {
        return Err(TokenError::ShortSecret);
    }
    // Refuse a public key as the secret, because any client may know it and could sign with it.
    if pem::public_key(&String::from_utf8_lossy(secret)).is_some() {
        return Err(TokenError::PublicSecret);
    }
    Ok(Some(hmac::Key::new(kind, secret)))
}

/// Signs `message` with the private key in the PEM text `key`.
fn sign_with_pair(algorithm: &str, key: &str, message: &[u8]) -> Result<Vec<u8>, TokenError> {
    let (label, der) = pem::decode_block(key).ok_or(TokenError::UnreadableKey)?;
    let is_pkcs8 = label == "PRIVATE KEY";
    let random = SystemRandom::new();

    let sign_rsa = |padding: &'static dyn RsaEncoding| -> Result<Vec<u8>, TokenError> {
        let pair = if is_pkcs8 {
            RsaKeyPair::from_pkcs8(&der)
        } else {
            RsaKeyPair::from_der(&der)
        };
        let pair = pair.map_err(|_| TokenError::UnreadableKey)?;
        let mut output = vec![0; pair.public().modulus_len()];
        pair.sign(padding, &random, message, &mut output)
            .map_err(|_| TokenError::SigningFailed)?;
        Ok(output)
    };

    let sign_ecdsa = |kind: &'static EcdsaSigningAlgorithm| -> Result<Vec<u8>, TokenError> {
        let pair = if !is_pkcs8 && let Some((private, public)) = pem::parse_ec_key_pair(&der) {
            EcdsaKeyPair::from_private_key_and_public_key(kind, private, public, &random)
        } else {
            EcdsaKeyPair::from_pkcs8(kind, &der, &random)
        };
        let pair = pair.map_err(|_| TokenError::UnreadableKey)?;
        let output = pair
            .sign(&random, message)
            .map_err(|_| TokenError::SigningFailed)?;
        Ok(output.as_ref().to_vec())
    };

    match algorithm {
        "RS256" => sign_rsa(&signature::RSA_PKCS1_SHA256),
        "RS384" => sign_rsa(&signature::RSA_PKCS1_SHA384),
        "RS512" => sign_rsa(&signature::RSA_PKCS1_SHA512),
        "PS256" => sign_rsa(&signature::RSA_PSS_SHA256),
        "PS384" => sign_rsa(&signature::RSA_PSS_SHA384),
        "PS512" => sign_rsa(&signature::RSA_PSS_SHA512),
        "ES256" => sign_ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING),
        "ES384" => sign_ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        "EdDSA" => {
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der)
                .map_err(|_| TokenError::UnreadableKey)?;
            Ok(pair.sign(message).as_ref().to_vec())
        }
        _ => Err(TokenError::SigningFailed),
    }
}

#[cfg(test)]
mod tests {
    use callboard_util::work::RESERVED_MEMBER;

    use super::*;

    #[test]
    fn a_string_of_a_token_is_not_parsed_as_json() {
        let header =
            BASE64_URL_SAFE_NO_PAD.encode(format!(r#"{{"a":{{"{RESERVED_MEMBER}":"[]"}}}}"#));
        assert!(matches!(
            SignedToken::parse(&format!("{header}.e30.")),
            Err(TokenError::Header(_))
        ));
    }

    #[test]
    fn the_secret_of_a_cluster_says_why_it_refuses_a_token() {
        let secret = Hs512Secret::new(&[1; 32]);
        let unsigned = |header: Value| format!("{}.", signing_input(&header, &json!({})));
        for (token, why) in [
            ("a.b.c.d".to_owned(), "invalid token structure"),
            (secret.sign(&json!({})) + "=", "invalid base64 decoding"),
            (
                unsigned(json!({"alg": "HS512", "cty": "JWT"})),
                "unsupported content type: JWT",
            ),
            (
                unsigned(json!({"alg": "none"})),
                "token algorithm (none) differs from expected (HS512)",
            ),
            (
                unsigned(json!({"alg": "HS512"})),
                "invalid signature length: expected 64 bytes, got 0 bytes",
            ),
            (
                Hs512Secret::new(&[2; 32]).sign(&json!({})),
                "signature has failed verification",
            ),
        ] {
            assert_eq!(secret.verify::<Value>(&token).unwrap_err().to_string(), why);
        }
    }
}
