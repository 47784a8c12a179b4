//! Reads the idempotency key of a request. A retry with the same key gets the stored outcome
//! instead of running again, so this module decides what counts as the same caller and the same
//! request.
//!
//! Keys are scoped to their caller: the app, plus the client and the user that the app or the
//! ingress names in headers. An actor may also check credentials by itself, and a stored response
//! would bypass that check. So credentials are part of the request's fingerprint: a retry with
//! different credentials is refused. If they were part of the caller's identity, the retry would
//! run again.

use std::time::Duration;

use callboard_dapr::pubsub::envelope::EventMetadata;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::internal_headers::IDEMPOTENCY_KEY;
use callboard_http::rare_headers::RareHeaders;
use callboard_machine::partition::idempotency::{IdempotencyKey, KeyRefusal};
use callboard_policy::fingerprint::fingerprint;
use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue};

/// The client for which the caller sends the request.
const CLIENT: HeaderName = HeaderName::from_static("callboard-idempotency-client");
/// The user whom the caller has authenticated. The credentials may then change between two
/// attempts.
const USER: HeaderName = HeaderName::from_static("callboard-idempotency-user");
/// The headers that name a key and its caller.
pub const KEY_HEADERS: [HeaderName; 3] = [IDEMPOTENCY_KEY, CLIENT, USER];
const MAX_KEY_BYTES: usize = 255;

/// A valid key, as the caller has sent it.
pub struct CallerKey<'a> {
    text: Vec<u8>,
    client: Vec<u8>,
    user: Vec<u8>,
    headers: &'a HeaderMap,
}

impl<'a> CallerKey<'a> {
    /// Reads the key of an actor call, if it has one.
    ///
    /// # Errors
    ///
    /// The key is empty or too long, or the request has conflicting keys, clients or users.
    pub fn from_call(headers: &'a HeaderMap) -> Result<Option<Self>, ApiError> {
        if headers.has_rare(&IDEMPOTENCY_KEY) {
            Self::parse(headers, &[])
        } else {
            Ok(None)
        }
    }

    /// Reads the key of a publish request, if it has one.
    ///
    /// Most SDKs can only send metadata, so the key, the client and the user may be there. They are
    /// removed, because subscribers get the metadata.
    ///
    /// # Errors
    ///
    /// The key is empty or too long, or the request has conflicting keys, clients or users.
    pub fn from_publish(
        headers: &'a HeaderMap,
        metadata: &mut EventMetadata,
    ) -> Result<Option<Self>, ApiError> {
        let names: Vec<String> = metadata
            .keys()
            .filter(|name| is_idempotency_entry(name))
            .cloned()
            .collect();
        let entries: Vec<_> = names
            .iter()
            .filter_map(|name| metadata.remove_entry(name))
            .collect();
        Self::parse(headers, &entries)
    }

    fn parse(
        headers: &'a HeaderMap,
        metadata: &[(String, String)],
    ) -> Result<Option<Self>, ApiError> {
        let single_value = |name: HeaderName| -> Result<Option<Vec<u8>>, ApiError> {
            let entries = metadata
                .iter()
                .filter(|(entry, _)| entry.eq_ignore_ascii_case(name.as_str()));
            let mut candidates = header_values(headers, name.clone())
                .chain(entries.map(|(_, value)| value.as_bytes()));
            let first = candidates.next();
            if candidates.any(|other| Some(other) != first) {
                return Err(ApiError::bad_request(format!(
                    "a request may have one idempotency key, but the values of {name} differ"
                )));
            }
            Ok(first.map(<[u8]>::to_vec))
        };

        let Some(text) = single_value(IDEMPOTENCY_KEY)? else {
            return Ok(None);
        };
        if text.is_empty() || text.len() > MAX_KEY_BYTES {
            return Err(invalid_key());
        }

        let client = single_value(CLIENT)?.unwrap_or_default();
        let user = single_value(USER)?.unwrap_or_default();
        Ok(Some(Self {
            text,
            client,
            user,
            headers,
        }))
    }

    /// Derives the stored key for an actor call by the app `caller`. `request` holds the call's
    /// method, query and body.
    pub fn for_call(&self, caller: &str, request: [&[u8]; 3], window: Duration) -> IdempotencyKey {
        if !self.user.is_empty() {
            // The caller has authenticated the user, whose credentials may change between attempts.
            return self.for_request(caller, request.into_iter(), window);
        }

        let credentials =
            header_values(self.headers, AUTHORIZATION).chain(header_values(self.headers, COOKIE));
        self.for_request(caller, request.into_iter().chain(credentials), window)
    }

    /// Derives the stored key for a request of the app `caller`. A retry must have the same
    /// `parts`, and is recognised for the length of `window`.
    pub fn for_request<'p>(
        &'p self,
        caller: &str,
        parts: impl Iterator<Item = &'p [u8]>,
        window: Duration,
    ) -> IdempotencyKey {
        let client = self.client.as_slice();
        let user = self.user.as_slice();
        IdempotencyKey {
            id: fingerprint([caller.as_bytes(), client, user, &self.text]),
            // The key salts the digest of the credentials.
            fingerprint: fingerprint(parts.chain([&self.text[..]])),
            window_micros: u64::try_from(window.as_micros()).unwrap_or(u64::MAX),
        }
    }
}

/// Whether an entry of metadata with this name is an idempotency key, its client or its user.
pub fn is_idempotency_entry(name: &str) -> bool {
    KEY_HEADERS
        .into_iter()
        .any(|header| name.eq_ignore_ascii_case(header.as_str()))
}

/// Returns the 400 error for a malformed idempotency key.
pub fn invalid_key() -> ApiError {
    ApiError::bad_request(format!(
        "a request may have one idempotency key, of 1 to {MAX_KEY_BYTES} visible characters"
    ))
}

/// Returns the error code for a request that is refused because of its key.
pub fn refusal_code(refusal: KeyRefusal) -> ApiCode {
    match refusal {
        KeyRefusal::Repeated => ApiCode::ResponseNotKept,
        KeyRefusal::Reused => ApiCode::IdempotencyKeyReused,
        KeyRefusal::Full => ApiCode::TooManyRequests,
        KeyRefusal::Reentrant => ApiCode::BadRequest,
    }
}

fn header_values(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    headers.get_all(name).into_iter().map(HeaderValue::as_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(caller: &str, body: &str, more: &[(HeaderName, &'static str)]) -> IdempotencyKey {
        let all = more.iter().cloned().chain([(IDEMPOTENCY_KEY, "k")]);
        let headers: HeaderMap = all
            .map(|(name, value)| (name, HeaderValue::from_static(value)))
            .collect();
        let given = CallerKey::from_call(&headers)
            .expect("it is valid")
            .expect("a key");
        given.for_call(
            caller,
            ["add", "", body].map(str::as_bytes),
            Duration::from_secs(1),
        )
    }

    #[test]
    fn another_caller_has_another_key_and_other_credentials_make_another_request() {
        let first = key("shop", "1", &[]);
        for (other, is_same_key, is_same_request) in [
            (key("shop", "1", &[(http::header::ACCEPT, "a")]), true, true),
            (key("shop", "2", &[]), true, false),
            (key("shop", "1", &[(AUTHORIZATION, "a")]), true, false),
            (key("shop", "1", &[(COOKIE, "a"), (USER, "")]), true, false),
            (key("audit", "1", &[]), false, true),
            (key("shop", "1", &[(CLIENT, "a")]), false, true),
            (
                key("shop", "1", &[(USER, "a"), (AUTHORIZATION, "a")]),
                false,
                true,
            ),
        ] {
            assert_eq!(
                (other.id == first.id, other.fingerprint == first.fingerprint),
                (is_same_key, is_same_request)
            );
        }
    }

    #[test]
    fn the_metadata_of_a_publish_names_client_and_user_as_headers_do() {
        for name in [CLIENT, USER] {
            let headers: HeaderMap = [(IDEMPOTENCY_KEY, HeaderValue::from_static("k"))]
                .into_iter()
                .collect();
            let mut metadata =
                EventMetadata::from([(name.as_str().to_uppercase(), "a".to_owned())]);
            let given = CallerKey::from_publish(&headers, &mut metadata)
                .expect("it is valid")
                .expect("a key");
            let found = given.for_request("shop", std::iter::empty(), Duration::ZERO);
            assert_eq!(found.id, key("shop", "1", &[(name, "a")]).id);
            assert!(metadata.is_empty(), "subscribers would get {metadata:?}");
        }
    }
}
