//! Converts HTTP headers into gRPC metadata, for calls between an HTTP peer and a gRPC peer.
//!
//! Most headers stay unchanged. Those with a meaning in HTTP itself are renamed to `dapr-<name>`,
//! because they would otherwise apply to the gRPC call. The trace is also sent in its binary form.

use std::time::Duration;

use base64::Engine;
use http::HeaderMap;
use http::header::{HeaderName, HeaderValue, MaxSizeReached};

use super::status::METADATA_BASE64;
use crate::rare_headers::RareHeaders;
use crate::trace_context;
use crate::trace_context::TRACEPARENT;

pub(crate) const TRACE_BIN: HeaderName = HeaderName::from_static("grpc-trace-bin");
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// Whether the content type is `application/grpc`, with or without a suffix for the format.
pub fn is_grpc(content_type: &HeaderValue) -> bool {
    let rest = content_type.as_bytes().strip_prefix(b"application/grpc");
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

/// Parses the caller's `grpc-timeout` header, which consists of at most eight digits and a unit.
pub fn timeout(metadata: &HeaderMap) -> Option<Duration> {
    let text = metadata.get_rare(&GRPC_TIMEOUT)?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let is_number =
        (1..=8).contains(&digits.len()) && digits.bytes().all(|digit| digit.is_ascii_digit());
    if !is_number {
        return None;
    }
    let number: u64 = digits.parse().ok()?;

    match unit {
        "H" => Some(Duration::from_secs(number * 3_600)),
        "M" => Some(Duration::from_secs(number * 60)),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _other => None,
    }
}

/// Converts the headers of an HTTP request or response into metadata.
pub fn into_metadata(headers: HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::with_capacity(headers.len() + 1);
    let mut previous_name = None;
    for (name, value) in headers {
        // The iterator returns a name only with the first of its values.
        let name = name.map(to_metadata_name).or(previous_name);
        if let Some(name) = &name {
            metadata.append(name.clone(), value);
        }
        previous_name = name;
    }

    add_binary_trace(&mut metadata);
    metadata
}

/// Adds the prefix `dapr-` to a name that has a meaning in HTTP or gRPC itself.
fn to_metadata_name(name: HeaderName) -> HeaderName {
    let is_reserved = is_permanent_header(name.as_str()) || name.as_str().starts_with("grpc-");
    if !is_reserved {
        return name;
    }
    HeaderName::try_from(format!("dapr-{name}")).unwrap_or(name)
}

/// Whether the header is in Dapr's list of HTTP's permanent headers.
fn is_permanent_header(name: &str) -> bool {
    matches!(
        name,
        "accept"
            | "accept-charset"
            | "accept-language"
            | "accept-ranges"
            | "connection"
            | "keep-alive"
            | "proxy-connection"
            | "transfer-encoding"
            | "upgrade"
            | "cache-control"
            | "content-type"
            | "content-length"
            | "cookie"
            | "date"
            | "expect"
            | "from"
            | "host"
            | "if-match"
            | "if-modified-since"
            | "if-none-match"
            | "if-schedule-tag-match"
            | "if-unmodified-since"
            | "max-forwards"
            | "origin"
            | "pragma"
            | "referer"
            | "via"
            | "warning"
    )
}

/// Writes `traceparent` if the caller has sent its trace only in the binary form.
///
/// # Errors
///
/// The header map is full.
pub fn add_traceparent_from_binary(headers: &mut HeaderMap) -> Result<(), MaxSizeReached> {
    if headers.has_rare(&TRACEPARENT) {
        return Ok(());
    }

    let binary_trace = headers
        .get_rare(&TRACE_BIN)
        .and_then(|binary| METADATA_BASE64.decode(binary.as_bytes()).ok());
    if let Some(parent) = binary_trace.and_then(|binary| trace_context::from_binary(&binary)) {
        headers.try_insert(TRACEPARENT, parent)?;
    }
    Ok(())
}

/// Adds the binary form of `traceparent`.
pub fn add_binary_trace(headers: &mut HeaderMap) {
    if let Some(binary) = headers.get(TRACEPARENT).and_then(trace_bin) {
        headers.insert(TRACE_BIN, binary);
    }
}

fn trace_bin(parent: &HeaderValue) -> Option<HeaderValue> {
    HeaderValue::try_from(METADATA_BASE64.encode(trace_context::to_binary(parent)?)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_at_most_eight_digits_and_a_unit() {
        let read = |text: &'static str| {
            timeout(&HeaderMap::from_iter([(
                GRPC_TIMEOUT,
                HeaderValue::from_static(text),
            )]))
        };
        for (text, millis) in [
            ("2H", 7_200_000),
            ("3M", 180_000),
            ("99S", 99_000),
            ("1500m", 1_500),
            ("7000u", 7),
        ] {
            assert_eq!(read(text), Some(Duration::from_millis(millis)), "{text}");
        }
        assert_eq!(read("99999999n"), Some(Duration::from_nanos(99_999_999)));
        for text in ["", "S", "5", "123456789S", "+5S", "-5S", "5s", "1.5S"] {
            assert_eq!(read(text), None, "{text:?}");
        }
        assert_eq!(timeout(&HeaderMap::new()), None);
    }

    #[test]
    fn only_headers_with_a_meaning_in_http_are_renamed() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("content-type", "a/b"),
            ("x-mine", "1"),
            ("x-mine", "2"),
            ("grpc-timeout", "1S"),
            ("cookie", "c"),
        ] {
            headers.append(
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            );
        }
        let metadata = into_metadata(headers);
        let names: Vec<_> = metadata
            .iter()
            .map(|(name, value)| format!("{name}={}", value.to_str().unwrap()))
            .collect();
        for expected in [
            "dapr-content-type=a/b",
            "x-mine=1",
            "x-mine=2",
            "dapr-grpc-timeout=1S",
            "dapr-cookie=c",
        ] {
            assert!(
                names.iter().any(|name| name == expected),
                "{expected}: {names:?}"
            );
        }
        assert_eq!(names.len(), 5);
    }

    #[test]
    fn the_trace_is_written_and_read_in_its_binary_form() {
        const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let mut headers = HeaderMap::new();
        headers.insert(TRACEPARENT, HeaderValue::from_static(PARENT));
        let mut metadata = into_metadata(headers);
        assert_eq!(
            metadata[TRACE_BIN],
            "AAAK92UZFs1D3YRI6yEcgDGcAbeta3FpIDMxAgE"
        );
        metadata.remove(TRACEPARENT);
        add_traceparent_from_binary(&mut metadata).unwrap();
        assert_eq!(metadata[TRACEPARENT], PARENT);
        let mut wrong = HeaderMap::new();
        wrong.insert(TRACE_BIN, HeaderValue::from_static("AAAK"));
        add_traceparent_from_binary(&mut wrong).unwrap();
        assert!(!wrong.contains_key(TRACEPARENT));
    }

    #[test]
    fn only_content_types_of_grpc_are_accepted() {
        for kind in [
            "application/grpc",
            "application/grpc+proto",
            "application/grpc;charset=x",
        ] {
            assert!(is_grpc(&HeaderValue::from_static(kind)), "{kind}");
        }
        for kind in ["application/grpc-web", "application/json", ""] {
            assert!(!is_grpc(&HeaderValue::from_static(kind)), "{kind}");
        }
    }
}
