//! Extracts the components of a key from PEM text. `ring` validates them.
//!
//! Sources: RFC 7468 (PEM), RFC 5280, section 4.1 (certificates), RFC 8017, appendix A (RSA), RFC
//! 5480 and RFC 5915 (curves), RFC 8410 (Ed25519).

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use crate::keys::WebKey;

const RSA_OID: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01];
const P256_OID: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
const P384_OID: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x22];
const ED25519_OID: &[u8] = &[0x2b, 0x65, 0x70];
/// The tags of the optional fields `[0]` and `[1]`.
const FIELD_0: u8 = 0xa0;
const FIELD_1: u8 = 0xa1;

/// Returns the label and the DER bytes of the first key. Lines may be indented, and their ends may
/// be spelled `\n` as in JSON.
pub fn decode_block(text: &str) -> Option<(String, Vec<u8>)> {
    let text = text.replace("\\n", "\n");
    let section = text
        .split("-----BEGIN ")
        .skip(1)
        .find(|section| !section.starts_with("EC PARAMETERS"))?;
    let (label, rest) = section.split_once("-----")?;
    let (body, _) = rest.split_once("-----END")?;
    let encoded: String = body.split_whitespace().collect();
    Some((label.to_owned(), BASE64_STANDARD.decode(encoded).ok()?))
}

/// Parses a public key, or extracts it from a certificate. The certificate's dates and issuer are
/// ignored.
pub fn public_key(text: &str) -> Option<WebKey> {
    let (label, der) = decode_block(text)?;
    let key = match &*label {
        "RSA PUBLIC KEY" => rsa_to_jwk(&der)?,
        "PUBLIC KEY" => key_info_to_jwk(first_content(&der)?)?,
        "CERTIFICATE" => {
            let signed_part = first_content(first_content(&der)?)?;
            // Skip the optional version, then serial, algorithm, issuer, validity and subject.
            let mut fields = der_values(signed_part).filter(|(tag, _)| *tag != FIELD_0);
            let (_, key_info) = fields.nth(5)?;
            key_info_to_jwk(key_info)?
        }
        _ => return None,
    };
    serde_json::from_value(key).ok()
}

/// Returns the private scalar and the public point of an `EC PRIVATE KEY`.
pub fn parse_ec_key_pair(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let fields = first_content(der)?;
    let (_, public) = der_values(fields).find(|(tag, _)| *tag == FIELD_1)?;
    let (_, private) = der_values(fields).nth(1)?;
    let (_unused_bits, point) = first_content(public)?.split_first()?;
    Some((private, point))
}

/// Converts the content of a `SubjectPublicKeyInfo` into a JSON Web Key.
fn key_info_to_jwk(info: &[u8]) -> Option<Value> {
    let (_, bit_string) = der_values(info).nth(1)?;
    let (_unused_bits, key) = bit_string.split_first()?;
    let curve_to_jwk = |name: &str| {
        // The leading 4 marks an uncompressed point.
        let point = key.strip_prefix(&[4])?;
        let (x, y) = point.split_at(point.len() / 2);
        Some(json!({"kty": "EC", "crv": name, "x": base64url(x), "y": base64url(y)}))
    };

    der_values(first_content(info)?).find_map(|(_, id)| match id {
        RSA_OID => rsa_to_jwk(key),
        P256_OID => curve_to_jwk("P-256"),
        P384_OID => curve_to_jwk("P-384"),
        ED25519_OID => Some(json!({"kty": "OKP", "crv": "Ed25519", "x": base64url(key)})),
        _ => None,
    })
}

fn rsa_to_jwk(der: &[u8]) -> Option<Value> {
    let mut numbers = der_values(first_content(der)?).map(|(_, number)| base64url(number));
    let modulus = numbers.next()?;
    let exponent = numbers.next()?;
    Some(json!({"kty": "RSA", "n": modulus, "e": exponent}))
}

fn base64url(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

fn first_content(der: &[u8]) -> Option<&[u8]> {
    der_values(der).next().map(|(_, content)| content)
}

/// Iterates over the tags and contents of consecutive DER values, up to the first malformed one.
fn der_values(mut der: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        // 0x81 and 0x82 announce a length of one and of two bytes.
        let (tag, length, rest) = match der {
            [tag, length @ 0..=0x7f, rest @ ..] | [tag, 0x81, length, rest @ ..] => {
                (*tag, usize::from(*length), rest)
            }
            [tag, 0x82, high, low, rest @ ..] => {
                (*tag, usize::from(u16::from_be_bytes([*high, *low])), rest)
            }
            _ => return None,
        };

        let (content, remaining) = rest.split_at_checked(length)?;
        der = remaining;
        Some((tag, content))
    })
}
