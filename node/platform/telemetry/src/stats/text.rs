//! Names of a limited length, which need no allocation.

/// An inline string that is truncated to at most `N` bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct ShortText<const N: usize> {
    bytes: [u8; N],
    length: usize,
}

impl<const N: usize> ShortText<N> {
    /// Concatenates the parts, as far as they fit.
    pub fn from_parts(parts: &[&str]) -> Self {
        let mut text = Self {
            bytes: [0; N],
            length: 0,
        };

        for part in parts {
            let fitting = truncate(part, N - text.length);
            text.bytes[text.length..][..fitting.len()].copy_from_slice(fitting.as_bytes());
            text.length += fitting.len();
            if fitting.len() < part.len() {
                break;
            }
        }

        text
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.bytes[..self.length]).unwrap_or_default()
    }
}

/// Returns the longest prefix of the text that has at most `max_bytes` bytes.
pub(super) fn truncate(text: &str, max_bytes: usize) -> &str {
    if text.len() <= max_bytes {
        return text;
    }
    (0..=max_bytes)
        .rev()
        .find_map(|end| text.get(..end))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_cut_between_two_characters() {
        for (parts, expected) in [
            (["ab", "c"], "abc"),
            (["ab", "cde"], "abcd"),
            (["abcä", "d"], "abc"),
        ] {
            assert_eq!(ShortText::<4>::from_parts(&parts).as_str(), expected);
        }
    }
}
