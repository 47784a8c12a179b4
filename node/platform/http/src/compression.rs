//! Compresses and decompresses bodies. Ingress policies read them decompressed, and clients of the
//! registry may request compression.

use std::io::Read;

use bytes::Bytes;
use callboard_util::work::OverBudget;
use flate2::Compression;
use flate2::read::{GzEncoder, MultiGzDecoder, ZlibDecoder};
use http::HeaderMap;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderValue, VARY};

/// The smallest body that is compressed. Smaller ones fit into one packet anyway.
const MIN_GZIP_BYTES: usize = 1_400;
/// The number of bytes that are decompressed at a time.
const CHUNK_BYTES: u64 = 64 << 10;

/// Whether a client accepts responses in gzip.
pub fn accepts_gzip(headers: &HeaderMap) -> bool {
    let codings = headers
        .get_all(ACCEPT_ENCODING)
        .iter()
        .filter_map(|value| value.to_str().ok());
    codings
        .flat_map(|codings| codings.split(','))
        .any(|coding| {
            let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
            let is_refused = weight
                .trim()
                .strip_prefix("q=")
                .is_some_and(|weight| weight.parse() == Ok(0.0));
            name.trim().eq_ignore_ascii_case("gzip") && !is_refused
        })
}

/// Compresses the body with gzip and sets the headers, if it is large enough to be worth it.
pub fn gzip(headers: &mut HeaderMap, body: Bytes) -> Bytes {
    headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    if body.len() < MIN_GZIP_BYTES {
        return body;
    }

    let mut compressed = Vec::with_capacity(body.len() / 4);
    match GzEncoder::new(&*body, Compression::fast()).read_to_end(&mut compressed) {
        Ok(_) => {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            compressed.into()
        }
        // Reading from memory cannot fail.
        Err(_) => body,
    }
}

/// Why a body cannot be decompressed. There is no fallback to the compressed bytes, because a
/// policy that checked those would prove nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The decompressed body exceeds the limit.
    #[error("the unpacked body is too large")]
    TooLarge,
    /// The body does not have the format that its header names.
    #[error("the body cannot be unpacked")]
    Corrupt,
    /// The body's coding is neither gzip nor deflate, or it has several.
    #[error("the body has a Content-Encoding other than gzip or deflate")]
    Unsupported,
    /// The node has no memory for it, or its client has disconnected.
    #[error(transparent)]
    Budget(#[from] OverBudget),
}

/// Decompresses a body to at most `limit` bytes, and removes `Content-Encoding`.
///
/// `reserve_memory` is called with the size of each decompressed chunk before it is appended to the
/// result.
///
/// # Errors
///
/// See [`DecodeError`].
pub fn decode(
    headers: &mut HeaderMap,
    body: Bytes,
    limit: u64,
    reserve_memory: impl FnMut(u64) -> Result<(), OverBudget>,
) -> Result<Bytes, DecodeError> {
    let values = headers
        .get_all(CONTENT_ENCODING)
        .iter()
        .map(|value| value.as_bytes().to_ascii_lowercase());
    let joined = values.collect::<Vec<_>>().join(&b',');
    let codings = joined.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    // Ignore `utf-8`, because some clients wrongly put the character set into this header.
    let codings: Vec<_> = codings
        .filter(|coding| !matches!(*coding, b"" | b"identity" | b"utf-8" | b"utf8"))
        .collect();

    let decoded = match codings[..] {
        _ if body.is_empty() => return Ok(body),
        [] => return Ok(body),
        [b"gzip" | b"x-gzip"] => read_limited(MultiGzDecoder::new(&*body), limit, reserve_memory)?,
        [b"deflate"] => read_limited(ZlibDecoder::new(&*body), limit, reserve_memory)?,
        _ => return Err(DecodeError::Unsupported),
    };
    headers.remove(CONTENT_ENCODING);
    Ok(decoded.into())
}

fn read_limited(
    mut decoder: impl Read,
    limit: u64,
    mut reserve_memory: impl FnMut(u64) -> Result<(), OverBudget>,
) -> Result<Vec<u8>, DecodeError> {
    let mut decoded = Vec::new();
    let mut chunk = Vec::new();
    loop {
        let read = decoder
            .by_ref()
            .take(CHUNK_BYTES)
            .read_to_end(&mut chunk)
            .map_err(|_| DecodeError::Corrupt)?;
        if read == 0 {
            return Ok(decoded);
        }
        if (decoded.len() + chunk.len()) as u64 > limit {
            return Err(DecodeError::TooLarge);
        }

        reserve_memory(chunk.len() as u64)?;
        decoded.append(&mut chunk);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::write::GzEncoder;

    use super::*;

    fn decode(headers: &mut HeaderMap, body: Bytes, limit: u64) -> Result<Bytes, DecodeError> {
        super::decode(headers, body, limit, |_| Ok(()))
    }

    #[test]
    fn large_bodies_are_compressed_for_clients_that_ask() {
        for (accepted, response) in [
            ("gzip, deflate", true),
            ("deflate;q=1, GZIP ; q=0.5", true),
            ("gzip;q=0", false),
            ("identity", false),
            ("", false),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT_ENCODING, accepted.parse().unwrap())]);
            assert_eq!(accepts_gzip(&headers), response, "{accepted}");
        }
        for (length, is_compressed) in [(MIN_GZIP_BYTES - 1, false), (MIN_GZIP_BYTES, true)] {
            let (mut headers, plain) = (HeaderMap::new(), Bytes::from(vec![b'a'; length]));
            let sent = gzip(&mut headers, plain.clone());
            assert_eq!(
                (sent != plain, headers.contains_key(CONTENT_ENCODING)),
                (is_compressed, is_compressed)
            );
            assert_eq!(decode(&mut headers, sent, 1 << 20), Ok(plain));
        }
    }

    #[test]
    fn a_small_body_that_would_be_huge_is_refused() {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&[b'a'; 10_000]).unwrap();
        let packed = Bytes::from(encoder.finish().unwrap());
        let headers =
            || HeaderMap::from_iter([(CONTENT_ENCODING, HeaderValue::from_static("gzip"))]);
        let (mut plain, mut huge) = (headers(), headers());
        assert_eq!(
            decode(&mut plain, packed.clone(), 10_000).unwrap().len(),
            10_000
        );
        assert_eq!(
            decode(&mut huge, packed.clone(), 9_999),
            Err(DecodeError::TooLarge)
        );
        assert_eq!([plain.len(), huge.len()], [0, 1]);
        // RFC 1952: a body may consist of several parts, each compressed by itself.
        assert_eq!(
            decode(
                &mut headers(),
                [packed.clone(), packed].concat().into(),
                20_000
            )
            .unwrap()
            .len(),
            20_000
        );
        assert_eq!(
            decode(&mut huge, Bytes::from("no gzip"), 100),
            Err(DecodeError::Corrupt)
        );
    }

    #[test]
    fn a_body_in_another_coding_is_refused() {
        for codings in [
            &["br"][..],
            &["gzip, gzip"],
            &["gzip", "deflate"],
            &["identity", "zstd"],
        ] {
            let mut headers = codings
                .iter()
                .map(|name| (CONTENT_ENCODING, name.parse().unwrap()))
                .collect();
            assert_eq!(
                decode(&mut headers, Bytes::from("x"), 100),
                Err(DecodeError::Unsupported),
                "{codings:?}"
            );
        }
    }

    #[test]
    fn unpacking_ends_with_the_first_piece_that_gets_no_memory() {
        let mut headers = HeaderMap::new();
        let packed = gzip(&mut headers, Bytes::from(vec![b'a'; 1 << 20]));
        let mut asked = 0;
        // A decoder that reads on would find that the end is missing.
        let unpacked = super::decode(
            &mut headers,
            packed.slice(..packed.len() - 1),
            u64::MAX,
            |bytes| {
                asked += bytes;
                if asked > CHUNK_BYTES {
                    Err(OverBudget::NoMemory)
                } else {
                    Ok(())
                }
            },
        );
        assert_eq!(unpacked, Err(DecodeError::Budget(OverBudget::NoMemory)));
        assert_eq!(asked, 2 * CHUNK_BYTES);
    }
}
