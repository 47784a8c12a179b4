//! Escapes the targets (path and query) of HTTP/1.1 requests before hyper reads them.
//!
//! Dapr's server accepts `GET /m?q={"a":1}`. hyper responds with 400, and has no setting for that.
//!
//! To find the request lines, this module tracks the bodies on a connection. It must never mistake
//! part of a body for a request line: the body would grow, and hyper would read its end as another
//! request. So it tracks only unambiguous framing, and after anything else it leaves the rest of
//! the connection unchanged. Refusing requests is left to hyper.
//!
//! Source: RFC 9112, sections 3 (request line), 6.3 (length of a body) and 7.1 (chunks).

use callboard_util::parse::any_byte;

use crate::escaping::{escape_target, may_need_escape};

/// The maximum number of bytes buffered for an incomplete line. hyper does not accept a longer
/// target.
const MAX_LINE: usize = 64 << 10;

/// Rewrites the request targets in the bytes that the client of one connection sends.
#[derive(Default)]
pub(super) struct TargetEscaper {
    expected: ExpectedInput,
    /// The beginning of a line whose end has not arrived. If it is a request line, hyper has not
    /// seen it yet.
    partial: Vec<u8>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum ExpectedInput {
    #[default]
    RequestLine,
    /// A header line. Holds the body framing that earlier headers have declared.
    Header(Option<DeclaredBody>),
    /// The remaining bytes of a body.
    Body(usize),
    ChunkSize,
    /// The remaining bytes of a chunk.
    Chunk(usize),
    /// The line break after a chunk.
    ChunkEnd,
    /// The empty line after the last chunk.
    BodyEnd,
    /// The rest of the connection passes unchanged.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeclaredBody {
    Length(usize),
    Chunked,
}

impl TargetEscaper {
    /// Processes the next bytes from the client. Returns the bytes that hyper must read instead,
    /// which may be empty, or `None` if the input is unchanged.
    pub(super) fn rewrite(&mut self, input: &[u8]) -> Option<Vec<u8>> {
        let mut output: Option<Vec<u8>> = None;
        let mut offset = 0;
        while offset < input.len() {
            let (length, replacement) = self.take_part(&input[offset..]);
            debug_assert!(length > 0, "each part has a byte");
            if let Some(replacement) = replacement {
                output
                    .get_or_insert_with(|| input[..offset].to_vec())
                    .extend(replacement);
            } else if let Some(output) = &mut output {
                output.extend_from_slice(&input[offset..offset + length]);
            }
            offset += length;
        }
        output
    }

    /// Takes a line or the data of a body from the beginning of `input`. Returns its length and its
    /// replacement.
    fn take_part(&mut self, input: &[u8]) -> (usize, Option<Vec<u8>>) {
        use ExpectedInput::{
            Body, BodyEnd, Chunk, ChunkEnd, ChunkSize, Header, RequestLine, Unknown,
        };

        let (length, next) = match self.expected {
            Unknown => (input.len(), Unknown),
            Body(remaining) if remaining > input.len() => {
                (input.len(), Body(remaining - input.len()))
            }
            Body(remaining) => (remaining, RequestLine),
            Chunk(remaining) if remaining > input.len() => {
                (input.len(), Chunk(remaining - input.len()))
            }
            Chunk(remaining) => (remaining, ChunkEnd),
            RequestLine | Header(_) | ChunkSize | ChunkEnd | BodyEnd => {
                let length = memchr::memchr(b'\n', input).map_or(input.len(), |end| end + 1);
                return (length, self.take_line(&input[..length]));
            }
        };

        self.expected = next;
        (length, None)
    }

    /// Takes a line or a piece of one, and returns its replacement.
    fn take_line(&mut self, piece: &[u8]) -> Option<Vec<u8>> {
        let is_request_line = self.expected == ExpectedInput::RequestLine;
        // Binary data is not held back: it is a different protocol, which hyper must see at once in
        // order to refuse it.
        let is_text = || {
            piece
                .iter()
                .all(|byte| !byte.is_ascii_control() || byte.is_ascii_whitespace())
        };
        if !piece.ends_with(b"\n") && self.partial.len() + piece.len() <= MAX_LINE && is_text() {
            self.partial.extend_from_slice(piece);
            // Hold back an incomplete request line by replacing it with nothing.
            return is_request_line.then(Vec::new);
        }

        let mut joined = std::mem::take(&mut self.partial);
        let was_split = !joined.is_empty();
        let line = if was_split {
            joined.extend_from_slice(piece);
            joined.as_slice()
        } else {
            piece
        };

        let next = line
            .strip_suffix(b"\r\n")
            .and_then(|line| self.expected.after_line(line));
        self.expected = next.unwrap_or(ExpectedInput::Unknown);

        let is_replaced = is_request_line && (was_split || any_byte(line, may_need_escape));
        is_replaced.then(|| escape_request_line(line))
    }
}

impl ExpectedInput {
    /// Returns the input expected after `line`, which excludes its line break, or `None` if the
    /// framing is ambiguous.
    fn after_line(self, line: &[u8]) -> Option<Self> {
        match self {
            Self::RequestLine if line.is_empty() => Some(Self::RequestLine),
            Self::RequestLine => (!line.starts_with(b"CONNECT ")).then_some(Self::Header(None)),
            Self::Header(body) if !line.is_empty() => Self::after_header(body, line),
            Self::Header(None | Some(DeclaredBody::Length(0))) => Some(Self::RequestLine),
            Self::Header(Some(DeclaredBody::Length(length))) => Some(Self::Body(length)),
            Self::Header(Some(DeclaredBody::Chunked)) => Some(Self::ChunkSize),
            Self::ChunkSize => parse_digits(line, 16).map(|size| {
                if size == 0 {
                    Self::BodyEnd
                } else {
                    Self::Chunk(size)
                }
            }),
            Self::ChunkEnd => line.is_empty().then_some(Self::ChunkSize),
            Self::BodyEnd => line.is_empty().then_some(Self::RequestLine),
            Self::Body(_) | Self::Chunk(_) | Self::Unknown => None,
        }
    }

    fn after_header(body: Option<DeclaredBody>, line: &[u8]) -> Option<Self> {
        // The headers below begin with one of these three letters.
        let initial = line.first()?.to_ascii_lowercase();
        if initial.is_ascii_lowercase() && !matches!(initial, b'c' | b't' | b'u') {
            return Some(Self::Header(body));
        }

        let colon = memchr::memchr(b':', line)?;
        let name = &line[..colon];
        let value = line[colon + 1..].trim_ascii();

        let declared = if name.eq_ignore_ascii_case(b"content-length") {
            DeclaredBody::Length(parse_digits(value, 10)?)
        } else if name.eq_ignore_ascii_case(b"transfer-encoding") {
            if !value.eq_ignore_ascii_case(b"chunked") {
                return None;
            }
            DeclaredBody::Chunked
        } else if name.eq_ignore_ascii_case(b"upgrade") || name.trim_ascii().len() != name.len() {
            return None;
        } else {
            return Some(Self::Header(body));
        };

        // A second header that declares the body makes the framing ambiguous.
        body.is_none().then_some(Self::Header(Some(declared)))
    }
}

/// Reads a number that has only digits.
fn parse_digits(digits: &[u8], radix: u32) -> Option<usize> {
    let text = std::str::from_utf8(digits)
        .ok()
        .filter(|text| !text.starts_with('+'))?;
    usize::from_str_radix(text, radix).ok()
}

/// Escapes everything after the method, because escaping could make an invalid method valid. An
/// invalid version stays invalid.
fn escape_request_line(line: &[u8]) -> Vec<u8> {
    let method_end = line
        .iter()
        .position(|byte| *byte == b' ')
        .unwrap_or(line.len());
    let (method, rest) = line.split_at(method_end);
    [method, escape_target(rest).as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RAW: &str = "GET /\"`\u{e4}?q=\"<`> HTTP/1.1\r\n\r\n";
    const ESCAPED: &str = "GET /\"%60\u{e4}?q=%22%3C`%3E HTTP/1.1\r\n\r\n";

    /// Checks the output for reads of every size.
    fn check(input: &str, expected: &str) {
        for size in 1..=input.len() {
            let mut escaper = TargetEscaper::default();
            let reads = input.as_bytes().chunks(size);
            let output: Vec<u8> = reads
                .flat_map(|read| escaper.rewrite(read).unwrap_or(read.to_vec()))
                .collect();
            assert_eq!(
                String::from_utf8_lossy(&output),
                expected,
                "reads of {size} bytes"
            );
        }
    }

    #[test]
    fn each_target_of_a_connection_is_escaped_and_no_header_or_body() {
        let length = RAW.len();
        for rest in [
            "If-Match: \"<1>\"\r\nContent-Length: 0\r\n\r\n\r\n".to_owned(),
            format!("Content-Length: {length}\r\nHost: a\r\n\r\n{RAW}"),
            format!(
                "transfer-encoding: Chunked\r\n\r\n{length:x}\r\n{RAW}\r\n{length:X}\r\n{RAW}\r\n0\r\n\r\n"
            ),
        ] {
            check(
                &format!("{RAW}PUT / HTTP/1.1\r\n{rest}{RAW}"),
                &format!("{ESCAPED}PUT / HTTP/1.1\r\n{rest}{ESCAPED}"),
            );
        }
    }

    #[test]
    fn nothing_changes_after_framing_that_may_have_two_readings() {
        for rest in [
            "Transfer-Encoding: chunked\r\nContent-Length: 0\r\n\r\n",
            "Content-Length: 90\r\nContent-Length: 0\r\n\r\n",
            "Content-Length: +0\r\n\r\n",
            "Content-Length : 90\r\n\r\n",
            "Content-Length: 99999999999999999999999\r\n\r\n",
            "Host: a\nContent-Length: 90\r\n\r\n",
            "Transfer-Encoding: gzip, chunked\r\n\r\n",
            "Transfer-Encoding: chunked\r\n\r\n0;a\r\n\r\n",
            "Transfer-Encoding: chunked\r\n\r\n0\r\nA: b\r\n",
            "Upgrade: websocket\r\n\r\n",
        ] {
            let input = format!("PUT / HTTP/1.1\r\n{rest}{RAW}");
            check(&input, &input);
        }
    }

    #[test]
    fn another_protocol_and_a_line_without_end_are_not_held_back() {
        check("\x16\x03\x01", "\x16\x03\x01");
        let mut escaper = TargetEscaper::default();
        assert_eq!(escaper.rewrite(&vec![b'a'; MAX_LINE]), Some(Vec::new()));
        assert_eq!(escaper.rewrite(b"a"), Some(vec![b'a'; MAX_LINE + 1]));
    }

    #[test]
    fn every_byte_that_go_accepts_gives_a_valid_uri() {
        for byte in (b'!'..=u8::MAX).filter(|byte| !byte.is_ascii_control()) {
            let target = [b'/', byte, b'?', byte];
            let escaped = escape_target(&target);
            assert!(
                may_need_escape(byte) || escaped.as_bytes() == target,
                "{escaped}"
            );
            assert!(escaped.parse::<http::Uri>().is_ok(), "{escaped}");
        }
    }
}
