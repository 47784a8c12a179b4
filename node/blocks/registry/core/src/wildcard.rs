//! Matches wildcard patterns sent by clients. They are compared part by part and not compiled: a
//! regular expression with hundreds of `.*` takes seconds for each text.

/// Whether the whole text matches. `*` in the pattern stands for any text.
pub fn matches_wildcard(pattern: &str, text: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(mut text) = text
        .strip_prefix(prefix)
        .and_then(|text| text.strip_suffix(suffix))
    else {
        return false;
    };

    middle.split('*').all(|part| {
        let found = text.find(part);
        text = found.map_or(text, |index| &text[index + part.len()..]);
        found.is_some()
    })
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
