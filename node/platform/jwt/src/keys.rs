//! Public keys of JSON Web Tokens, and which signatures they accept. The bearer middleware and API
//! proxies use them.
//!
//! Sources: RFC 7517 (keys), RFC 7518 and RFC 8037 (algorithms).

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde::Deserialize;
use serde_json::Value;

const MAX_KEYS: usize = 256;

/// One key of a key set. The fields have the names of RFC 7517 and RFC 7518: `n` and `e` are RSA's
/// modulus and exponent, and `x` and `y` a point on the curve `crv`, all in base64url.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct WebKey {
    kid: String,
    kty: String,
    #[serde(rename = "use")]
    purpose: String,
    alg: String,
    crv: String,
    n: String,
    e: String,
    x: String,
    y: String,
}

impl WebKey {
    /// Whether this key has signed the message. Only algorithms with a public key are accepted, so
    /// never `none` or `HS256`.
    pub(crate) fn verifies(&self, algorithm: &str, message: &[u8], signature_bytes: &[u8]) -> bool {
        if !["", "sig"].contains(&self.purpose.as_str())
            || !["", algorithm].contains(&self.alg.as_str())
        {
            return false;
        }

        let decode = |text: &str| {
            BASE64_URL_SAFE_NO_PAD
                .decode(text.trim_end_matches('='))
                .unwrap_or_default()
        };
        // Strip leading zero bytes, which some issuers write and `ring` refuses.
        let decode_number = |text: &str| {
            decode(text)
                .into_iter()
                .skip_while(|byte| *byte == 0)
                .collect::<Vec<u8>>()
        };

        let verify_rsa = |parameters: &RsaParameters| {
            let key = RsaPublicKeyComponents {
                n: decode_number(&self.n),
                e: decode_number(&self.e),
            };
            key.verify(parameters, message, signature_bytes).is_ok()
        };
        let verify_curve = |parameters: &'static dyn VerificationAlgorithm, key: Vec<u8>| {
            UnparsedPublicKey::new(parameters, key)
                .verify(message, signature_bytes)
                .is_ok()
        };
        // The leading 4 marks an uncompressed point, which has both coordinates.
        let point = || [vec![4], decode(&self.x), decode(&self.y)].concat();

        match (algorithm, self.kty.as_str(), self.crv.as_str()) {
            ("RS256", "RSA", _) => verify_rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            ("RS384", "RSA", _) => verify_rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            ("RS512", "RSA", _) => verify_rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            ("PS256", "RSA", _) => verify_rsa(&signature::RSA_PSS_2048_8192_SHA256),
            ("PS384", "RSA", _) => verify_rsa(&signature::RSA_PSS_2048_8192_SHA384),
            ("PS512", "RSA", _) => verify_rsa(&signature::RSA_PSS_2048_8192_SHA512),
            ("ES256", "EC", "P-256") => verify_curve(&signature::ECDSA_P256_SHA256_FIXED, point()),
            ("ES384", "EC", "P-384") => verify_curve(&signature::ECDSA_P384_SHA384_FIXED, point()),
            ("EdDSA", "OKP", "Ed25519") => verify_curve(&signature::ED25519, decode(&self.x)),
            (_, _, _) => false,
        }
    }
}

/// Returns the keys that a token with this `kid` may use. A token needs no `kid` if there is only
/// one key.
pub fn find_by_id<'a>(keys: &'a [WebKey], id: Option<&'a str>) -> impl Iterator<Item = &'a WebKey> {
    keys.iter()
        .filter(move |key| id.map_or(keys.len() == 1, |id| key.kid == id))
}

/// Parses the first 256 readable keys of a document `{"keys": [...]}`. Returns `None` if it is not
/// a key set.
pub fn parse_key_set(document: &Value) -> Option<Vec<WebKey>> {
    let keys = document["keys"].as_array()?;
    Some(
        keys.iter()
            .filter_map(|key| WebKey::deserialize(key).ok())
            .take(MAX_KEYS)
            .collect(),
    )
}
