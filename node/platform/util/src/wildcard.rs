//! Matches patterns in which `*` stands for any text.
//!
//! Patterns may come from clients. They are compared part by part and not compiled: a regular
//! expression with hundreds of `.*` takes seconds for each text.

/// Whether the whole text matches. `*` in the pattern stands for any text.
pub fn matches_wildcard(pattern: &str, text: &str) -> bool {
    matches_parts(pattern.split('*'), text)
}

/// Whether the whole text matches a pattern that is given as the literal parts between its stars.
///
/// A caller whose syntax can escape a star splits the pattern itself.
pub fn matches_parts<'a>(mut parts: impl DoubleEndedIterator<Item = &'a str>, text: &str) -> bool {
    let Some(rest) = parts.next().and_then(|first| text.strip_prefix(first)) else {
        return false;
    };
    let Some(last) = parts.next_back() else {
        return rest.is_empty();
    };
    let Some(mut rest) = rest.strip_suffix(last) else {
        return false;
    };

    // The earliest match of each part leaves the most text for the later parts.
    for part in parts {
        let Some(index) = rest.find(part) else {
            return false;
        };
        rest = &rest[index + part.len()..];
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_text_and_other_signs_for_themselves() {
        for (pattern, text) in [
            ("Test", "Test"),
            ("Test*", "Test"),
            ("*estA", "TestA"),
            ("Tes*A", "TestA"),
            ("*", ""),
        ] {
            assert!(matches_wildcard(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in [("a*b*c", "a-b-c"), ("a**c", "ac"), ("*b*b*", "bb")] {
            assert!(matches_wildcard(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in [
            ("Test", "TestA"),
            ("Test*", "DevA"),
            ("T.st", "Test"),
            ("ab*ba", "aba"),
            ("*b*b*", "b"),
        ] {
            assert!(!matches_wildcard(pattern, text), "{pattern} {text}");
        }
    }
}
