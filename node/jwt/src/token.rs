//! Signed JSON Web Tokens: their three parts, and their signatures. `ring` does the cryptography.
//!
//! Invariant: the caller names the algorithm. The header of a token never decides how a key is used.
//!
//! Sources: RFC 7515, section 7.1; RFC 7518, section 3.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use callboard_engine::policy::web_keys::WebKey;
use callboard_engine::work::parse_json;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, RsaEncoding, RsaKeyPair};
use serde_json::{Map, Value};

use super::pem;

/// The algorithms with a shared secret.
pub const WITH_SECRET: [&str; 3] = ["HS256", "HS384", "HS512"];
/// The algorithms with a pair of keys.
pub const WITH_PAIR: [&str; 9] = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"];
/// In bytes.
const MAX_TOKEN: usize = 256 << 10;

/// The header or the claims of a token.
pub type TokenFields = Map<String, Value>;

/// Why a token is not made or not accepted. The name of a variant is the vendor's name of the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    #[error("Failed to Decode Token")]
    FailedToDecode,
    #[error("Invalid JSON in the header or the payload")]
    InvalidJsonFormat,
    #[error("No algorithm found in the header")]
    NoAlgorithmFoundInHeader,
    #[error("Algorithm in header did not match the algorithm of the policy")]
    AlgorithmMismatch,
    #[error("Algorithm in header did not match any algorithm of the policy")]
    AlgorithmInTokenNotPresentInConfiguration,
    #[error("Unhandled critical header")]
    UnhandledCriticalHeader,
    #[error("Invalid token")]
    InvalidToken,
    #[error("The Token has expired")]
    TokenExpired,
    #[error("The Token is not yet valid")]
    TokenNotYetValid,
    #[error("Issuer mismatch")]
    JwtIssuerMismatch,
    #[error("Subject mismatch")]
    JwtSubjectMismatch,
    #[error("Audience mismatch")]
    JwtAudienceMismatch,
    #[error("Invalid Claim")]
    InvalidClaim,
    #[error("The token has no key id")]
    KeyIdMissing,
    #[error("Could not find a matching Public Key")]
    NoMatchingPublicKey,
    #[error("The key set is invalid, or cannot be fetched")]
    InvalidKeyConfiguration,
    #[error("Failed to parse key")]
    KeyParsingFailed,
    #[error("Insufficient key length")]
    InsufficientKeyLength,
    #[error("Wrong type of key for the algorithm")]
    WrongKeyType,
    #[error("Signing failed")]
    SigningFailed,
    #[error("A time of the policy is not valid")]
    InvalidConfiguration,
}

/// A token that is decoded. Its signature is not checked yet.
#[derive(Debug)]
pub struct SignedToken<'a> {
    pub header: TokenFields,
    pub claims: TokenFields,
    /// The first two parts, as they were sent.
    signed: &'a str,
    signature: Vec<u8>,
}

impl<'a> SignedToken<'a> {
    pub fn parse(text: &'a str) -> Result<Self, JwtError> {
        let bytes = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(part).map_err(|_| JwtError::FailedToDecode);
        let fields = |part: &str| -> Result<TokenFields, JwtError> {
            parse_json(&bytes(part)?).map_err(|_| JwtError::InvalidJsonFormat)
        };
        let parts = text.rsplit_once('.').filter(|_| text.len() <= MAX_TOKEN);
        let (signed, signature) = parts.ok_or(JwtError::FailedToDecode)?;
        let (header, claims) = signed.split_once('.').ok_or(JwtError::FailedToDecode)?;
        // A signature that is no Base64 is a wrong signature.
        let signature = bytes(signature).unwrap_or_default();
        Ok(Self { header: fields(header)?, claims: fields(claims)?, signed, signature })
    }

    /// The algorithm that the token names.
    pub fn algorithm(&self) -> Result<&str, JwtError> {
        self.header.get("alg").and_then(Value::as_str).ok_or(JwtError::NoAlgorithmFoundInHeader)
    }

    /// Checks the signature, and no claim. `key`: the secret, or the PEM text of a public key or a certificate.
    pub fn verify(&self, algorithm: &str, key: &[u8]) -> Result<(), JwtError> {
        if self.algorithm()? != algorithm {
            return Err(JwtError::AlgorithmMismatch);
        }
        let is_signed = match secret_key(algorithm, key)? {
            Some(secret) => hmac::verify(&secret, self.signed.as_bytes(), &self.signature).is_ok(),
            None => {
                let public = pem::public_key(&String::from_utf8_lossy(key)).ok_or(JwtError::KeyParsingFailed)?;
                self.is_signed_by(algorithm, &public)
            }
        };
        if is_signed { Ok(()) } else { Err(JwtError::InvalidToken) }
    }

    pub fn is_signed_by(&self, algorithm: &str, key: &WebKey) -> bool {
        key.verifies(algorithm, self.signed.as_bytes(), &self.signature)
    }
}

/// Makes a token, and adds `alg` to its header. `key`: the secret, or the PEM text of a private key.
pub fn sign(algorithm: &str, key: &[u8], mut header: TokenFields, claims: &TokenFields) -> Result<String, JwtError> {
    header.insert("alg".to_owned(), algorithm.into());
    let part = |fields: TokenFields| BASE64_URL_SAFE_NO_PAD.encode(Value::Object(fields).to_string());
    let signed = format!("{}.{}", part(header), part(claims.clone()));
    let signature = match secret_key(algorithm, key)? {
        Some(secret) => hmac::sign(&secret, signed.as_bytes()).as_ref().to_vec(),
        None => sign_with_pair(algorithm, &String::from_utf8_lossy(key), signed.as_bytes())?,
    };
    Ok(format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature)))
}

/// `None`: the algorithm has no shared secret.
fn secret_key(algorithm: &str, secret: &[u8]) -> Result<Option<hmac::Key>, JwtError> {
    let kind = match algorithm {
        "HS256" => hmac::HMAC_SHA256,
        "HS384" => hmac::HMAC_SHA384,
        "HS512" => hmac::HMAC_SHA512,
        _ => return Ok(None),
    };
    if secret.len() < kind.digest_algorithm().output_len() {
        return Err(JwtError::InsufficientKeyLength);
    }
    // Every client may know a public key, and could then sign with it.
    if pem::public_key(&String::from_utf8_lossy(secret)).is_some() {
        return Err(JwtError::WrongKeyType);
    }
    Ok(Some(hmac::Key::new(kind, secret)))
}

fn sign_with_pair(algorithm: &str, key: &str, message: &[u8]) -> Result<Vec<u8>, JwtError> {
    let (label, der) = pem::block(key).ok_or(JwtError::KeyParsingFailed)?;
    let (is_pkcs8, random) = (label == "PRIVATE KEY", SystemRandom::new());
    let rsa = |padding: &'static dyn RsaEncoding| -> Result<Vec<u8>, JwtError> {
        let pair = if is_pkcs8 { RsaKeyPair::from_pkcs8(&der) } else { RsaKeyPair::from_der(&der) };
        let pair = pair.map_err(|_| JwtError::KeyParsingFailed)?;
        let mut made = vec![0; pair.public().modulus_len()];
        pair.sign(padding, &random, message, &mut made).map_err(|_| JwtError::SigningFailed)?;
        Ok(made)
    };
    let curve = |kind: &'static EcdsaSigningAlgorithm| -> Result<Vec<u8>, JwtError> {
        let pair = match pem::curve_pair(&der).filter(|_| !is_pkcs8) {
            Some((private, public)) => EcdsaKeyPair::from_private_key_and_public_key(kind, private, public, &random),
            None => EcdsaKeyPair::from_pkcs8(kind, &der, &random),
        };
        let made = pair.map_err(|_| JwtError::KeyParsingFailed)?.sign(&random, message);
        Ok(made.map_err(|_| JwtError::SigningFailed)?.as_ref().to_vec())
    };
    match algorithm {
        "RS256" => rsa(&signature::RSA_PKCS1_SHA256),
        "RS384" => rsa(&signature::RSA_PKCS1_SHA384),
        "RS512" => rsa(&signature::RSA_PKCS1_SHA512),
        "PS256" => rsa(&signature::RSA_PSS_SHA256),
        "PS384" => rsa(&signature::RSA_PSS_SHA384),
        "PS512" => rsa(&signature::RSA_PSS_SHA512),
        "ES256" => curve(&signature::ECDSA_P256_SHA256_FIXED_SIGNING),
        "ES384" => curve(&signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        "EdDSA" => {
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der).map_err(|_| JwtError::KeyParsingFailed)?;
            Ok(pair.sign(message).as_ref().to_vec())
        }
        _ => Err(JwtError::SigningFailed),
    }
}

#[cfg(test)]
mod tests {
    use callboard_engine::work::RESERVED_MEMBER;

    use super::*;

    #[test]
    fn a_string_of_a_token_is_not_parsed_as_json() {
        let header = BASE64_URL_SAFE_NO_PAD.encode(format!(r#"{{"a":{{"{RESERVED_MEMBER}":"[]"}}}}"#));
        assert_eq!(SignedToken::parse(&format!("{header}.e30.")).err(), Some(JwtError::InvalidJsonFormat));
    }
}
