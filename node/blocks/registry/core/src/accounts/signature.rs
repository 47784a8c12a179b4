//! Verifies the request signatures of Alibaba Cloud's SDKs: "Request syntax and signature method
//! V3", and V2 for ROA APIs.
//!
//! Nonces are not remembered, so a request can be replayed until its date is too old. Signed
//! requests only read, and have no body.

use base64::prelude::{BASE64_STANDARD, Engine};
use chrono::DateTime;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::hmac;
use sha2::{Digest, Sha256};

use crate::error::{ErrorCode, RegistryError};
use crate::request::{RegistryRequest, Verb};

/// How far the date of a request may be from the node's clock, in seconds.
const MAX_SKEW: u64 = 15 * 60;
const V3_ALGORITHM: &str = "ACS3-HMAC-SHA256";
const V3_DATE: &str = "x-acs-date";
/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// The signature in the header `Authorization`. It is not verified yet.
pub struct RequestSignature<'r> {
    pub key_id: &'r str,
    request: &'r RegistryRequest,
    version: SignatureVersion<'r>,
    /// The HMAC that the client has sent.
    tag: Vec<u8>,
}

enum SignatureVersion<'r> {
    V2,
    /// Version 3, with the names of the signed headers.
    V3(Vec<&'r str>),
}

impl<'r> RequestSignature<'r> {
    /// Parses the request's signature. Returns `None` if it has none.
    pub fn from_request(request: &'r RegistryRequest) -> Result<Option<Self>, RegistryError> {
        let authorization = request
            .header("authorization")
            .and_then(|header| header.split_once(' '));
        let signature = match authorization {
            Some(("acs", credentials)) => Self::parse_v2(request, credentials),
            Some((V3_ALGORITHM, credentials)) => Self::parse_v3(request, credentials),
            // An unsupported algorithm of the same family is a wrong signature, not a token.
            Some((algorithm, _)) if algorithm.starts_with("ACS") => None,
            Some(_) | None => return Ok(None),
        };

        signature
            .map(Some)
            .ok_or_else(|| RegistryError::new(ErrorCode::WrongSignature, ""))
    }

    fn parse_v2(request: &'r RegistryRequest, credentials: &'r str) -> Option<Self> {
        let (key_id, tag) = credentials.split_once(':')?;
        Some(Self {
            key_id,
            request,
            version: SignatureVersion::V2,
            tag: BASE64_STANDARD.decode(tag).ok()?,
        })
    }

    fn parse_v3(request: &'r RegistryRequest, credentials: &'r str) -> Option<Self> {
        let field = |prefix: &str| {
            credentials
                .split(',')
                .find_map(|field| field.trim().strip_prefix(prefix))
        };
        let names = field("SignedHeaders=")?;
        let signed_headers: Vec<&str> = names.split(';').collect();
        // Strictly sorted names rule out repeated headers, which could make the text to sign much
        // longer than the request.
        let is_canonical = !names.contains(char::is_uppercase)
            && signed_headers.is_sorted_by(|name, next| name < next);
        if !is_canonical || !signed_headers.contains(&V3_DATE) {
            return None;
        }

        let tag = hex::decode(field("Signature=")?).ok()?;
        Some(Self {
            key_id: field("Credential=")?,
            request,
            version: SignatureVersion::V3(signed_headers),
            tag,
        })
    }

    /// Checks that this secret has made the signature, and that the request is recent.
    pub fn verify(&self, secret: &str) -> Result<(), RegistryError> {
        let (algorithm, texts) = match &self.version {
            // The SDKs write an empty parameter in two ways.
            SignatureVersion::V2 => (
                hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
                vec![self.v2_string_to_sign(""), self.v2_string_to_sign("=")],
            ),
            SignatureVersion::V3(signed_headers) => (
                hmac::HMAC_SHA256,
                vec![self.v3_string_to_sign(signed_headers)],
            ),
        };

        let key = hmac::Key::new(algorithm, secret.as_bytes());
        let is_signed = texts
            .iter()
            .any(|text| hmac::verify(&key, text.as_bytes(), &self.tag).is_ok());
        if !is_signed || !self.request.body.is_empty() {
            return Err(RegistryError::new(ErrorCode::WrongSignature, ""));
        }

        let date = match self.version {
            SignatureVersion::V2 => DateTime::parse_from_rfc2822(self.header("date")),
            SignatureVersion::V3(_) => DateTime::parse_from_rfc3339(self.header(V3_DATE)),
        };
        let is_recent =
            date.is_ok_and(|date| date.timestamp().abs_diff(self.request.now) <= MAX_SKEW);
        if is_recent {
            Ok(())
        } else {
            Err(RegistryError::new(ErrorCode::SignatureExpired, ""))
        }
    }

    /// Builds the V2 string to sign. `empty_suffix` follows the name of a parameter that has no
    /// value.
    fn v2_string_to_sign(&self, empty_suffix: &str) -> String {
        let standard = ["accept", "content-md5", "content-type", "date"]
            .map(|name| self.header(name))
            .join("\n");
        let names = self.request.headers.keys().map(|name| name.as_str());
        let mut signed_headers: Vec<&str> =
            names.filter(|name| name.starts_with("x-acs-")).collect();
        signed_headers.sort_unstable();

        let query = self.canonical_query(|name, value| {
            [
                name,
                if value.is_empty() { empty_suffix } else { "=" },
                value,
            ]
            .concat()
        });
        let question_mark = if query.is_empty() { "" } else { "?" };

        format!(
            "{}\n{standard}\n{}{}{question_mark}{query}",
            self.verb(),
            self.header_lines(&signed_headers),
            self.path()
        )
    }

    fn v3_string_to_sign(&self, signed_headers: &[&str]) -> String {
        let escaped = |text: &str| utf8_percent_encode(text, ESCAPED).to_string();
        let digest = |text: &str| hex::encode(Sha256::digest(text));
        let query =
            self.canonical_query(|name, value| format!("{}={}", escaped(name), escaped(value)));

        let canonical = [
            self.verb(),
            &self.path(),
            &query,
            &self.header_lines(signed_headers),
            &signed_headers.join(";"),
            &digest(""),
        ];
        format!("{V3_ALGORITHM}\n{}", digest(&canonical.join("\n")))
    }

    fn verb(&self) -> &str {
        self.request.verb.map_or("", Verb::name)
    }

    fn path(&self) -> String {
        format!("/{}", self.request.path.join("/"))
    }

    /// Formats the query with its parameters sorted by name. Values of one name keep their order,
    /// because handlers read the first.
    fn canonical_query(&self, format_pair: impl Fn(&str, &str) -> String) -> String {
        let mut pairs: Vec<&(String, String)> = self.request.query.iter().collect();
        pairs.sort_by(|(left, _), (right, _)| left.cmp(right));
        pairs
            .iter()
            .map(|(name, value)| format_pair(name, value))
            .collect::<Vec<_>>()
            .join("&")
    }

    fn header(&self, name: &str) -> &str {
        self.request.header(name).unwrap_or_default().trim()
    }

    fn header_lines(&self, names: &[&str]) -> String {
        names
            .iter()
            .flat_map(|name| [*name, ":", self.header(name), "\n"])
            .collect()
    }
}
