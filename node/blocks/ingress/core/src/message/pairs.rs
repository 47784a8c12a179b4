//! Names and values joined as in a query or a form: `a=1&b=2`.
//!
//! Changes are made in the text itself, so that all other pairs keep their exact bytes.

use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};

/// The characters that are escaped in a name or a value: all but letters, digits and `-._~`.
const COMPONENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// Characters that are escaped in a value if a template inserts it into a query, or as a whole URL.
pub(crate) const QUERY_VALUE: &AsciiSet =
    &CONTROLS.add(b' ').add(b'#').add(b'"').add(b'<').add(b'>');
/// Characters that are escaped in a value if a template inserts it into a path.
pub(crate) const PATH_VALUE: &AsciiSet = &QUERY_VALUE.add(b'?').add(b'`');

/// Escapes a name or a value.
pub(crate) fn encode(text: &str) -> String {
    utf8_percent_encode(text, COMPONENT).to_string()
}

/// The pairs of a text, decoded.
pub fn pairs(text: &str) -> impl Iterator<Item = (String, String)> {
    form_urlencoded::parse(text.as_bytes()).into_owned()
}

fn parts(text: &str) -> impl Iterator<Item = &str> {
    text.split('&').filter(|part| !part.is_empty())
}

fn is_named(part: &str, name: &str) -> bool {
    let raw = part.split_once('=').map_or(part, |(name, _)| name);
    raw == name || form_urlencoded::parse(raw.as_bytes()).any(|(decoded, _)| decoded == name)
}

/// The values of a name, in their order.
pub(crate) fn values<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = String> + 'a {
    let matching = parts(text).filter(move |part| is_named(part, name));
    matching.flat_map(pairs).map(|(_, value)| value)
}

pub(crate) fn add(text: &mut String, name: &str, value: &str) {
    if !text.is_empty() {
        text.push('&');
    }
    text.push_str(&format!("{}={}", encode(name), encode(value)));
}

/// Removes all values of a name, or only the `nth` one, counted from 1.
pub(crate) fn remove(text: &mut String, name: &str, nth: Option<usize>) {
    let mut occurrence = 0;
    let mut kept: Vec<&str> = Vec::new();
    for part in parts(text) {
        if is_named(part, name) {
            occurrence += 1;
            if nth.is_none_or(|nth| nth == occurrence) {
                continue;
            }
        }
        kept.push(part);
    }
    *text = kept.join("&");
}

/// Replaces all values of a name. The new one is at the end.
pub(crate) fn set(text: &mut String, name: &str, value: &str) {
    remove(text, name, None);
    add(text, name, value);
}

/// Replaces the `nth` value of a name, counted from 1, or adds it if there are fewer.
pub(crate) fn set_nth(text: &mut String, name: &str, nth: usize, value: &str) {
    let pair = format!("{}={}", encode(name), encode(value));
    let mut all: Vec<&str> = parts(text).collect();
    match all
        .iter_mut()
        .filter(|part| is_named(part, name))
        .nth(nth - 1)
    {
        Some(old) => *old = &pair,
        None => all.push(&pair),
    }
    *text = all.join("&");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_found_by_their_decoded_names() {
        let text = "a=1&b%20c=x+y%26&a=2&d&&e=";
        assert_eq!(values(text, "a").collect::<Vec<_>>(), ["1", "2"]);
        assert_eq!(values(text, "b c").collect::<Vec<_>>(), ["x y&"]);
        assert_eq!(values(text, "d").collect::<Vec<_>>(), [""]);
        assert_eq!(values(text, "f").count(), 0);
        assert_eq!(pairs(text).count(), 5);
    }

    #[test]
    fn what_is_not_changed_stays_as_it_was() {
        let mut text = "a=%7e&b=1".to_owned();
        set(&mut text, "b", "ü &");
        assert_eq!(text, "a=%7e&b=%C3%BC%20%26");
        remove(&mut text, "a", None);
        add(&mut text, "b", "2");
        assert_eq!(values(&text, "b").collect::<Vec<_>>(), ["ü &", "2"]);
        for nth in [3, 1, 2] {
            remove(&mut text, "b", Some(nth));
        }
        assert_eq!(text, "b=2");
    }
}
