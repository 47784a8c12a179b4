//! W3C trace context: the headers that say which trace a request belongs to.
//!
//! Each request gets a span: a child of the caller's `traceparent`, or the root of a new trace if
//! that header is missing or malformed. The app gets the `traceparent` of this span, and so does
//! the caller, unless the app's response has its own. `tracestate` is passed on only with a valid
//! parent. `baggage` is checked, passed on unchanged and returned; if it is malformed, the request
//! is refused. Several headers of either name are joined into one list.
//!
//! The exporter decides whether a new trace is recorded. A trace that began elsewhere keeps its
//! flag. Spans are recorded by `callboard-telemetry`.
//!
//! The upper half of a span's id is its *mark*. A span has the mark of its parent; only turns and
//! events get a new one. So a call names the turn that has caused it, even after it has passed
//! through other apps and nodes, and even if no span is recorded. Deadlock detection uses
//! that.
//!
//! Sources: W3C's "Trace Context", section 3, and W3C's "Propagation format for distributed
//! context: Baggage".

use http::HeaderMap;
use http::header::{HeaderName, HeaderValue, MaxSizeReached};

use crate::rare_headers::RareHeaders;

/// Names the trace and the caller's span: `00-<trace>-<span>-<flags>`.
pub const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
/// Data of tracing systems. The node does not read it.
pub const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
/// Keys and values of the application, which go with each request of a trace.
pub const BAGGAGE: HeaderName = HeaderName::from_static("baggage");

/// Limits of the W3C baggage specification.
const MAX_BAGGAGE_BYTES: usize = 8_192;
const MAX_BAGGAGE_MEMBERS: usize = 180;
const MAX_BAGGAGE_MEMBER_BYTES: usize = 4_096;
/// How many headers the node may add to a request, with a margin.
pub const RESERVED_HEADERS: usize = 64;
/// The length of the binary form in bytes.
const BINARY_LEN: usize = 29;
const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";

/// A span of a trace, as in the header `traceparent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpanContext {
    /// The id of the trace. Never 0.
    pub trace: u128,
    /// The id of the span. Never 0.
    pub span: u64,
    /// Whether the spans of this trace are recorded.
    pub is_sampled: bool,
}

impl SpanContext {
    /// Reads the header `traceparent`.
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        headers
            .get(&TRACEPARENT)
            .and_then(|value| parse_traceparent(value.as_bytes()))
    }

    /// Reads a value of the header `traceparent`.
    pub fn parse(traceparent: &[u8]) -> Option<Self> {
        parse_traceparent(traceparent)
    }

    /// Returns the mark, which identifies the nearest enclosing turn.
    pub const fn mark(self) -> u32 {
        (self.span >> 32) as u32
    }

    /// Creates a child span with the same mark.
    pub fn child(self, random: u64) -> Self {
        let mut span = (u64::from(self.mark()) << 32) | u64::from((random as u32).max(1));
        if span == self.span {
            // Flip one bit to differ from the parent, and set another so that the id is not 0.
            span = (span ^ 2) | 1;
        }
        Self { span, ..self }
    }

    /// Creates a child span for a turn, with a different mark.
    pub fn child_for_turn(self, random: u64) -> Self {
        let turn = Self {
            span: random | 1,
            ..self
        };
        if turn.mark() == self.mark() {
            Self {
                span: turn.span ^ (1 << 63),
                ..self
            }
        } else {
            turn
        }
    }

    /// Returns the span of a turn whose request has the span `current`. It has a mark of its own:
    /// `taken` is a span whose mark is already in use. A request without a trace gets one that is
    /// not recorded.
    pub fn for_turn(current: Option<Self>, taken: Option<Self>, random: impl Fn() -> u64) -> Self {
        match current {
            Some(recorded) if taken.is_none_or(|taken| taken.mark() != recorded.mark()) => recorded,
            Some(parent) => parent.child_for_turn(random()),
            None => Self {
                trace: ((u128::from(random()) << 64) | u128::from(random())).max(1),
                span: random() | 1,
                is_sampled: false,
            },
        }
    }

    /// Formats this span as a `traceparent` header.
    ///
    /// This runs for every call, so it avoids `std::fmt`.
    pub fn to_header(self) -> HeaderValue {
        let mut text = *b"00-00000000000000000000000000000000-0000000000000000-00";
        write_hex(&mut text[3..35], &self.trace.to_be_bytes());
        write_hex(&mut text[36..52], &self.span.to_be_bytes());
        write_hex(&mut text[53..], &[self.is_sampled.into()]);
        HeaderValue::from_bytes(&text).unwrap_or_else(|_| HeaderValue::from_static(""))
    }
}

/// Gives the request of a turn the span that [`SpanContext::for_turn`] chooses, and returns it.
pub fn mark_turn(
    headers: &mut HeaderMap,
    taken: Option<SpanContext>,
    random: impl Fn() -> u64,
) -> SpanContext {
    let span = SpanContext::for_turn(SpanContext::from_headers(headers), taken, random);
    headers.insert(TRACEPARENT, span.to_header());
    span
}

/// The trace context of a request. It goes to the app and, unless the app's response has its own,
/// back to the caller.
#[derive(Debug, Clone)]
pub struct TraceContext {
    /// The span of this request.
    pub context: SpanContext,
    /// The caller's span.
    pub parent: Option<u64>,
    /// `context` as a header.
    pub traceparent: HeaderValue,
    /// The caller's header. `None` without a valid parent.
    pub tracestate: Option<HeaderValue>,
    /// The caller's list, checked and unchanged.
    pub baggage: Option<HeaderValue>,
}

/// Why a request is refused.
#[derive(Debug, thiserror::Error)]
pub enum InvalidTraceHeaders {
    /// The header `baggage` breaks its grammar or a limit.
    #[error(transparent)]
    Baggage(#[from] InvalidBaggage),
    /// The header map has no capacity for the headers that the node adds. Adding them would
    /// panic.
    #[error("the request has too many headers")]
    Headers(#[from] MaxSizeReached),
}

/// The caller's `baggage` is malformed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid baggage header: {0}")]
pub struct InvalidBaggage(&'static str);

/// Replaces the trace headers of a request by those of its new span. `random` supplies a trace id
/// and a span id, and `should_sample` decides whether a new trace is recorded.
///
/// # Errors
///
/// The `baggage` is malformed, or the map cannot take [`RESERVED_HEADERS`] more headers.
pub fn accept(
    headers: &mut HeaderMap,
    random: impl FnOnce() -> (u128, u64),
    should_sample: impl FnOnce(u128) -> bool,
) -> Result<TraceContext, InvalidTraceHeaders> {
    // Only a map that is already large can reach the maximum size of a `HeaderMap`.
    if headers.len() > RESERVED_HEADERS {
        headers.try_reserve(RESERVED_HEADERS)?;
    }
    let baggage = joined(headers, &BAGGAGE);
    if let Some(baggage) = &baggage {
        check_baggage(baggage.as_bytes())?;
    }

    let (fresh_trace, span_id) = random();
    let parent = SpanContext::from_headers(headers);
    let context = match parent {
        Some(parent) => parent.child(span_id),
        None => SpanContext {
            trace: fresh_trace.max(1),
            span: span_id.max(1),
            is_sampled: should_sample(fresh_trace),
        },
    };
    let tracestate = parent.and_then(|_| joined(headers, &TRACESTATE));

    let traceparent = context.to_header();
    headers.insert(TRACEPARENT, traceparent.clone());
    match &tracestate {
        Some(state) => {
            headers.insert(TRACESTATE, state.clone());
        }
        None => {
            headers.remove_rare(&TRACESTATE);
        }
    }
    if let Some(baggage) = &baggage {
        headers.insert(BAGGAGE, baggage.clone());
    }

    Ok(TraceContext {
        context,
        parent: parent.map(|parent| parent.span),
        traceparent,
        tracestate,
        baggage,
    })
}

/// Returns all headers of this name as one list.
fn joined(headers: &HeaderMap, name: &HeaderName) -> Option<HeaderValue> {
    headers.get_rare(name)?;
    let values: Vec<_> = headers
        .get_all(name)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();
    HeaderValue::from_bytes(&values.join(&b',')).ok()
}

impl TraceContext {
    /// Adds the trace headers to a response. Headers that the app has set are kept.
    pub fn add_to_response(self, headers: &mut HeaderMap) {
        if !headers.has_rare(&TRACEPARENT) {
            headers.insert(TRACEPARENT, self.traceparent);
            if let Some(state) = self.tracestate {
                headers.entry(TRACESTATE).or_insert(state);
            }
        }
        if let Some(baggage) = self.baggage {
            headers.entry(BAGGAGE).or_insert(baggage);
        }
    }
}

/// Parses a `traceparent` of version 00, or of a later version that begins in the same way.
fn parse_traceparent(value: &[u8]) -> Option<SpanContext> {
    let (text, rest) = value.trim_ascii().split_first_chunk::<55>()?;
    let version = parse_hex(&text[..2])?;
    let has_valid_end = match version {
        0 => rest.is_empty(),
        0xff => false,
        _ => rest.first().is_none_or(|next| *next == b'-'),
    };
    if !has_valid_end || [text[2], text[35], text[52]] != *b"---" {
        return None;
    }

    let trace = u128::from(parse_hex(&text[3..19])?) << 64 | u128::from(parse_hex(&text[19..35])?);
    let span = parse_hex(&text[36..52])?;
    let is_sampled = parse_hex(&text[53..])? & 1 == 1;
    (trace != 0 && span != 0).then_some(SpanContext {
        trace,
        span,
        is_sampled,
    })
}

/// Writes two lowercase hexadecimal digits for each byte.
#[inline(always)]
fn write_hex(digits: &mut [u8], bytes: &[u8]) {
    static PAIRS: [[u8; 2]; 256] = {
        let mut pairs = [[0; 2]; 256];
        let mut byte = 0;
        while byte < pairs.len() {
            pairs[byte] = [HEX_DIGITS[byte >> 4], HEX_DIGITS[byte & 15]];
            byte += 1;
        }
        pairs
    };

    let (pairs, _) = digits.as_chunks_mut();
    for (pair, byte) in pairs.iter_mut().zip(bytes) {
        *pair = PAIRS[usize::from(*byte)];
    }
}

/// Parses up to 16 lowercase hexadecimal digits.
///
/// It does not branch on a digit: the digits are random, so the CPU would mispredict a third of
/// these branches. Once inlined, the loop has a known length and is unrolled.
#[inline(always)]
fn parse_hex(digits: &[u8]) -> Option<u64> {
    /// The value of each digit. All other bytes have a value above 15.
    static VALUES: [u8; 256] = {
        let mut values = [u8::MAX; 256];
        let mut value = 0;
        while value < HEX_DIGITS.len() {
            values[HEX_DIGITS[value] as usize] = value as u8;
            value += 1;
        }
        values
    };

    let values = digits
        .iter()
        .map(|digit| u64::from(VALUES[usize::from(*digit)]));
    let (number, all_bits) = values.fold((0, 0), |(number, all_bits), value| {
        (number << 4 | value, all_bits | value)
    });
    (all_bits < 16).then_some(number)
}

/// Converts a `traceparent` into the form of `grpc-trace-bin`: a version, then each field with its
/// number before it.
pub(crate) fn to_binary(parent: &HeaderValue) -> Option<[u8; BINARY_LEN]> {
    let SpanContext {
        trace,
        span,
        is_sampled,
    } = parse_traceparent(parent.as_bytes())?;

    let mut binary = [0; BINARY_LEN];
    binary[2..18].copy_from_slice(&trace.to_be_bytes());
    binary[18] = 1;
    binary[19..27].copy_from_slice(&span.to_be_bytes());
    binary[27] = 2;
    binary[28] = u8::from(is_sampled);
    Some(binary)
}

/// Converts the binary form back into a `traceparent`.
pub(crate) fn from_binary(binary: &[u8]) -> Option<HeaderValue> {
    let binary: &[u8; BINARY_LEN] = binary.try_into().ok()?;
    // Expect version 0, then the field numbers 0, 1 and 2.
    if (binary[0], binary[1], binary[18], binary[27]) != (0, 0, 1, 2) {
        return None;
    }

    let trace = u128::from_be_bytes(binary[2..18].try_into().ok()?);
    let span = u64::from_be_bytes(binary[19..27].try_into().ok()?);
    let context = SpanContext {
        trace,
        span,
        is_sampled: binary[28] & 1 == 1,
    };
    (trace != 0 && span != 0).then(|| context.to_header())
}

/// Checks a `baggage` header: a list of `key=value` with optional properties, separated by commas.
///
/// # Errors
///
/// It breaks that grammar or a limit.
pub fn check_baggage(value: &[u8]) -> Result<(), InvalidBaggage> {
    if value.len() > MAX_BAGGAGE_BYTES {
        return Err(InvalidBaggage("it is longer than 8192 bytes"));
    }
    if value.iter().all(u8::is_ascii_whitespace) {
        return Ok(());
    }

    let mut members = 0;
    for member in value.split(|byte| *byte == b',') {
        members += 1;
        if members > MAX_BAGGAGE_MEMBERS {
            return Err(InvalidBaggage("it has more than 180 members"));
        }
        if member.len() > MAX_BAGGAGE_MEMBER_BYTES {
            return Err(InvalidBaggage("a member is longer than 4096 bytes"));
        }
        check_member(member)?;
    }
    Ok(())
}

fn check_member(member: &[u8]) -> Result<(), InvalidBaggage> {
    let mut parts = member.split(|byte| *byte == b';');
    let pair = parts.next().unwrap_or_default();
    let Some((key, value)) = split_once(pair, b'=') else {
        return Err(InvalidBaggage("a member has no value"));
    };
    check_key(key)?;
    check_value(value)?;

    for property in parts {
        match split_once(property, b'=') {
            Some((key, value)) => {
                check_key(key)?;
                check_value(value)?;
            }
            None => check_key(property)?,
        }
    }
    Ok(())
}

fn split_once(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let index = bytes.iter().position(|byte| *byte == separator)?;
    Some((&bytes[..index], &bytes[index + 1..]))
}

fn check_key(key: &[u8]) -> Result<(), InvalidBaggage> {
    let key = key.trim_ascii();
    let is_token_byte =
        |byte: &u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(byte);
    if key.is_empty() || !key.iter().all(is_token_byte) {
        return Err(InvalidBaggage("a key is not a token"));
    }
    Ok(())
}

fn check_value(value: &[u8]) -> Result<(), InvalidBaggage> {
    let value = value.trim_ascii();
    let is_value_byte =
        |byte: &u8| matches!(byte, 0x21 | 0x23..=0x2b | 0x2d..=0x3a | 0x3c..=0x5b | 0x5d..=0x7e);
    if !value.iter().all(is_value_byte) {
        return Err(InvalidBaggage(
            "a value has a character that is not allowed",
        ));
    }

    let mut rest = value;
    while let Some((_, after)) = split_once(rest, b'%') {
        if after.len() < 2 || !after[..2].iter().all(u8::is_ascii_hexdigit) {
            return Err(InvalidBaggage("a value has a malformed escape"));
        }
        rest = &after[2..];
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn only_digits_and_small_letters_are_hexadecimal() {
        for byte in 0..=u8::MAX {
            let value = char::from(byte)
                .to_digit(16)
                .filter(|_| !byte.is_ascii_uppercase());
            assert_eq!(
                parse_hex(&[byte, b'f']),
                value.map(|value| u64::from(value) * 16 + 15),
                "{byte}"
            );
        }
    }

    #[test]
    fn a_request_with_the_largest_possible_number_of_headers_is_refused() {
        let mut map = HeaderMap::new();
        while map
            .try_append(
                HeaderName::try_from(format!("x-{}", map.len())).unwrap(),
                HeaderValue::from(1),
            )
            .is_ok()
        {}
        assert!(matches!(
            accept(&mut map, || (1, 2), |_trace| false),
            Err(InvalidTraceHeaders::Headers(_))
        ));
    }

    #[test]
    fn a_request_without_a_trace_begins_one() {
        let mut map = headers(&[]);
        let span = accept(&mut map, || (0xab, 0xcd), |_trace| false).unwrap();
        assert_eq!(
            span.traceparent,
            "00-000000000000000000000000000000ab-00000000000000cd-00"
        );
        assert_eq!(map[TRACEPARENT], span.traceparent);
    }

    #[test]
    fn a_valid_parent_keeps_its_trace_and_state_and_gets_a_new_span() {
        let mut map = headers(&[("traceparent", PARENT), ("tracestate", "a=1")]);
        let span = accept(&mut map, || (1, 2), |_trace| false).unwrap();
        assert_eq!(
            span.traceparent,
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7100000002-01"
        );
        assert_eq!(map[TRACESTATE], "a=1");
    }

    #[test]
    fn a_child_has_the_mark_of_its_parent_and_a_turn_has_another_one() {
        for span in [1, 2, 3, 1 << 32, u64::MAX] {
            let parent = SpanContext {
                trace: 1,
                span,
                is_sampled: false,
            };
            for random in [0, span, !span] {
                let (child, turn) = (parent.child(random), parent.child_for_turn(random));
                assert!(
                    child.mark() == parent.mark() && child.span != span && child.span != 0,
                    "{child:?}"
                );
                assert!(turn.mark() != parent.mark() && turn.span != 0, "{turn:?}");
            }
        }
    }

    #[test]
    fn a_turn_never_keeps_the_mark_that_came_with_its_call() {
        let mut map = headers(&[("traceparent", PARENT)]);
        let given = SpanContext::from_headers(&map);
        let turn = mark_turn(&mut map, given, || 7);
        assert_eq!(
            map[TRACEPARENT],
            "00-0af7651916cd43dd8448eb211c80319c-0000000000000007-01"
        );
        assert_eq!(
            mark_turn(&mut map, given, || 9),
            turn,
            "a recorded span of the turn stays"
        );
        let mut untraced = headers(&[]);
        let turn = mark_turn(&mut untraced, None, || 7);
        assert_eq!(
            SpanContext::from_headers(&untraced),
            Some(SpanContext {
                is_sampled: false,
                ..turn
            })
        );
    }

    #[test]
    fn a_malformed_parent_is_ignored_with_its_state() {
        for bad in [
            "",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331",
            "00-0AF7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            "00-00000000000000000000000000000000-b7ad6b7169203331-01",
            "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01",
            "ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-x",
        ] {
            let mut map = headers(&[("traceparent", bad), ("tracestate", "a=1")]);
            let span = accept(&mut map, || (7, 8), |_trace| false).unwrap();
            assert!(
                span.traceparent
                    .to_str()
                    .unwrap()
                    .contains("-00000000000000000000000000000007-"),
                "{bad}"
            );
            assert!(!map.contains_key(TRACESTATE), "{bad}");
        }
    }

    #[test]
    fn the_answer_keeps_what_the_app_set() {
        let mut map = headers(&[("traceparent", PARENT), ("baggage", "k=v")]);
        let span = accept(&mut map, || (1, 2), |_trace| false).unwrap();
        let mut response = headers(&[("traceparent", "app")]);
        span.clone().add_to_response(&mut response);
        assert_eq!(response[TRACEPARENT], "app");
        assert_eq!(response[BAGGAGE], "k=v");
        let mut response = headers(&[]);
        span.clone().add_to_response(&mut response);
        assert_eq!(response[TRACEPARENT], span.traceparent);
    }

    #[test]
    fn baggage_is_checked_by_the_w3c_grammar() {
        for good in [
            "",
            "k=v",
            "k = v , k2=v2;prop;p=1",
            "a=%20b",
            "key1=value1,key2=",
        ] {
            assert_eq!(check_baggage(good.as_bytes()), Ok(()), "{good}");
        }
        for bad in [
            "k",
            "=v",
            "k=a b",
            "k=v,,",
            "k=%2",
            "k=\"v\"",
            "a b=c",
            "invalid-baggage",
            "k=v;;",
        ] {
            assert!(check_baggage(bad.as_bytes()).is_err(), "{bad}");
        }
        let long = format!("k={}", "v".repeat(8_200));
        assert!(check_baggage(long.as_bytes()).is_err());
    }

    #[test]
    fn several_headers_of_a_list_are_joined_and_all_are_checked() {
        let mut map = headers(&[("traceparent", PARENT)]);
        for name in [BAGGAGE, TRACESTATE] {
            map.append(&name, HeaderValue::from_static("a=1"));
            map.append(&name, HeaderValue::from_static("b=2, c=3"));
        }
        accept(&mut map, || (1, 2), |_trace| false).unwrap();
        for name in [BAGGAGE, TRACESTATE] {
            assert_eq!(
                map.get_all(name).iter().collect::<Vec<_>>(),
                ["a=1,b=2, c=3"]
            );
        }

        map.append(BAGGAGE, HeaderValue::from_static("not valid"));
        assert!(accept(&mut map, || (1, 2), |_trace| false).is_err());
    }
}
