//! The digest by which a repeated request is recognised. It is stored, so it is part of the disk
//! format.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::digest::{Context, SHA256};

/// Computes SHA-256 over the length (u64, big-endian) and the bytes of each part, in base64url: 43
/// characters. An untrusted client may choose the parts, so the hash must resist collisions.
pub fn fingerprint<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> String {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    BASE64_URL_SAFE_NO_PAD.encode(context.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ends_of_the_parts_count_and_the_digest_matches_its_golden_vector() {
        let of = |parts: [&str; 2]| fingerprint(parts.map(str::as_bytes));
        assert_eq!(
            of(["a", "bc"]),
            "P6-hzy8Zp8ESm-sgzwmD9zpImiIfwN0vFtG-KS0IkgU"
        );
        assert_ne!(of(["a", "bc"]), of(["ab", "c"]));
    }
}
