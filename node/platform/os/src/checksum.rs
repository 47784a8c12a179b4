//! Appends and verifies CRC-32C checksums on lines of text and on bytes, so that a node notices
//! damage to its small files outside the store. A *sealed* value is one with its checksum.

use std::io;

/// A small file has changed since it was written.
#[derive(Debug, thiserror::Error)]
#[error("the file is damaged: {0}")]
pub struct CorruptFile(pub &'static str);

impl CorruptFile {
    /// The error of a file whose checksum is wrong.
    pub fn checksum_mismatch() -> io::Error {
        io::Error::new(
            io::ErrorKind::InvalidData,
            CorruptFile("its checksum does not match"),
        )
    }
}

/// Returns the line with its checksum appended.
pub fn seal(line: &str) -> String {
    format!("{line} {}", checksum(line))
}

/// Appends a checksum like [`seal`], but in place. The line is `text[start..]`.
pub fn seal_from(text: &mut Vec<u8>, start: usize) {
    let checksum = crc32c::crc32c(text.get(start..).unwrap_or_default());
    let mut digits = [0; 8];
    hex::encode_to_slice(checksum.to_be_bytes(), &mut digits)
        .expect("four bytes have eight digits");
    text.push(b' ');
    text.extend(digits);
}

fn checksum(line: &str) -> String {
    format!("{:08x}", crc32c::crc32c(line.as_bytes()))
}

/// Verifies a sealed line and returns it without its checksum.
///
/// # Errors
///
/// The line has changed since it was written.
pub fn unseal(sealed: &str) -> io::Result<&str> {
    match sealed.rsplit_once(' ') {
        Some((line, end)) if checksum(line) == end => Ok(line),
        Some(_) | None => Err(CorruptFile::checksum_mismatch()),
    }
}

/// Appends a checksum to the bytes.
pub fn seal_bytes(mut bytes: Vec<u8>) -> Vec<u8> {
    let checksum = crc32c::crc32c(&bytes);
    bytes.extend(checksum.to_be_bytes());
    bytes
}

/// Verifies sealed bytes and returns them without their checksum, or `None` if they are corrupt.
pub fn unseal_bytes(sealed: &[u8]) -> Option<&[u8]> {
    let (bytes, checksum) = sealed.split_last_chunk()?;
    (crc32c::crc32c(bytes).to_be_bytes() == *checksum).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_bytes_are_noticed() {
        let sealed = seal_bytes(b"handed".to_vec());
        assert_eq!(unseal_bytes(&sealed), Some(&b"handed"[..]));
        assert_eq!(
            (unseal_bytes(&sealed[1..]), unseal_bytes(b"")),
            (None, None)
        );
    }

    #[test]
    fn a_line_that_is_sealed_in_place_has_the_same_checksum() {
        let mut text = b"first\nmaking 12".to_vec();
        seal_from(&mut text, 6);
        assert_eq!(text, format!("first\n{}", seal("making 12")).into_bytes());
    }

    #[test]
    fn a_changed_line_is_noticed() {
        let sealed = seal("making 12");
        assert_eq!(unseal(&sealed).unwrap(), "making 12");
        assert!(unseal("making 12").is_err(), "the checksum is missing");
        for (at, bit) in (0..sealed.len()).flat_map(|at| (0..7).map(move |bit| (at, bit))) {
            let mut changed = sealed.clone().into_bytes();
            changed[at] ^= 1 << bit;
            assert!(
                unseal(std::str::from_utf8(&changed).unwrap()).is_err(),
                "bit {bit} of byte {at}"
            );
        }
    }
}
