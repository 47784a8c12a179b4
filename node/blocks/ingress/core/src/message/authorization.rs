//! Values of the header `Authorization`.

/// Returns the credentials after a scheme such as `Bearer`. The whole value may be quoted, as
/// Apigee allows.
pub(crate) fn strip_scheme<'a>(value: &'a str, scheme: &str) -> Option<&'a str> {
    let value = value.trim();
    let value = value
        .strip_prefix('"')
        .and_then(|inner| inner.strip_suffix('"'))
        .unwrap_or(value);
    let (word, rest) = value.split_once(' ')?;
    word.eq_ignore_ascii_case(scheme).then(|| rest.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_quotes_around_the_whole_value_are_dropped() {
        for (value, wanted) in [
            ("bearer  t", Some("t")),
            (r#""Bearer t""#, Some("t")),
            (r#"Bearer "t""#, Some(r#""t""#)),
            (r#""Bearer t"#, None),
            ("Basic t", None),
        ] {
            assert_eq!(strip_scheme(value, "Bearer"), wanted, "{value}");
        }
    }
}
