//! The HTTP methods (verbs) that a server may read in a request. Every rule that decides by a verb
//! checks all of them, or a `POST` with `_method=DELETE` could evade a rule against `DELETE`.
//!
//! | a server may | examples |
//! |---|---|
//! | take `post` for `POST` | Flask, Django, ASP.NET |
//! | take the verb from a header such as `X-HTTP-Method-Override` | Rails, Symfony, grpc-gateway |
//! | take it from `_method` in the query or in a form | Rails, Laravel, Express with `method-override` |
//!
//! Nearly all servers also run the handler of `GET` for `HEAD` (RFC 9110, section 9.3.2). Honest
//! clients rely on that, so rules treat it separately, and do not refuse it.
//!
//! `_method` in multipart and JSON bodies is deliberately not covered, because uploads stream
//! through the node and no rule sees them.

use std::collections::BTreeSet;

use super::path_readings::decode_fully;

/// The maximum number of other verbs in a request. A rule refuses more, so that a client cannot
/// multiply the work of checking.
pub const MAX_OTHER_VERBS: usize = 2;

/// The maximum number of verbs read from one parameter. A form may be megabytes long.
const MAX_VERBS_PER_PARAMETER: usize = 16;
const MAX_VERB_CHARS: usize = 64;

const OVERRIDE_HEADERS: [&str; 3] = [
    "x-http-method-override",
    "x-http-method",
    "x-method-override",
];

/// Returns the verbs besides `verb` that a server may read, in upper case. Usually there are none.
///
/// The names of `headers` must be in lower case, and `query` must not include the `?`.
pub fn other_verbs<N: AsRef<str>, V: AsRef<[u8]>>(
    verb: &str,
    headers: impl IntoIterator<Item = (N, V)>,
    query: &str,
) -> BTreeSet<String> {
    let mut verbs = BTreeSet::new();
    let mut add = |list: &str| {
        verbs.extend(
            list.split(',')
                .map(|candidate| candidate.trim().to_uppercase()),
        )
    };

    if verb.bytes().any(|byte| byte.is_ascii_lowercase()) {
        add(verb);
    }
    for (_, value) in headers
        .into_iter()
        .filter(|(name, _)| is_override(name.as_ref()))
    {
        add(&String::from_utf8_lossy(value.as_ref()));
    }
    verbs.extend(method_parameters(query.as_bytes()));

    normalize_others(verb, verbs)
}

/// Returns the other verbs in a URL-encoded body, like [`other_verbs`]. It stops when it has more
/// than [`MAX_OTHER_VERBS`].
pub fn verbs_in_form(verb: &str, form: &[u8]) -> BTreeSet<String> {
    let mut verbs = BTreeSet::new();
    for candidate in
        method_parameters(form).filter(|candidate| !candidate.is_empty() && candidate != verb)
    {
        verbs.insert(candidate);
        if verbs.len() > MAX_OTHER_VERBS {
            break;
        }
    }
    normalize_others(verb, verbs)
}

/// The values of `_method` in URL-encoded pairs, in capital letters.
fn method_parameters(pairs: &[u8]) -> impl Iterator<Item = String> {
    let lists = pairs.split(|byte| b"&;".contains(byte)).filter_map(|pair| {
        let pair = String::from_utf8_lossy(pair);
        let (name, value) = pair.split_once('=')?;
        // PHP drops blanks in front of a name, and takes a dot in it for `_`.
        let is_method = matches!(
            decode_fully(name).trim_start_matches([' ', '+']),
            "_method" | ".method"
        );
        is_method.then(|| decode_fully(value).to_uppercase())
    });

    lists.flat_map(|list| {
        list.splitn(MAX_VERBS_PER_PARAMETER, ',')
            .map(|candidate| candidate.trim().chars().take(MAX_VERB_CHARS).collect())
            .collect::<Vec<String>>()
    })
}

/// Removes `verb` itself and empty entries, and adds `GET` where `HEAD` implies it.
fn normalize_others(verb: &str, mut verbs: BTreeSet<String>) -> BTreeSet<String> {
    verbs.retain(|other| !other.is_empty() && other != verb);
    if verbs.contains("HEAD") && verb != "GET" {
        verbs.insert("GET".to_owned());
    }
    verbs
}

/// Whether the header overrides the verb. CGI and WSGI servers read `_` in a header name as `-`.
fn is_override(header: &str) -> bool {
    let normalized = || {
        header
            .bytes()
            .map(|byte| if byte == b'_' { b'-' } else { byte })
    };
    OVERRIDE_HEADERS
        .iter()
        .any(|name| normalized().eq(name.bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_the_verbs_of_all_servers() {
        let plain = ("accept", "PUT");
        for (verb, header, query, expected) in [
            ("POST", plain, "method=PUT", &[][..]),
            ("HEAD", plain, "", &[]),
            ("POST", ("x-http-method", "POST"), "_method=", &[]),
            ("post", plain, "", &["POST"]),
            ("head", plain, "", &["GET", "HEAD"]),
            (
                "POST",
                ("x-http-method-override", "delete, PUT"),
                "",
                &["DELETE", "PUT"],
            ),
            ("GET", ("x_method_override", "POST"), "", &["POST"]),
            ("POST", plain, "a=1&%5Fmethod=%50ut", &["PUT"]),
        ] {
            assert_eq!(
                Vec::from_iter(other_verbs(verb, [header], query)),
                expected,
                "{verb} {header:?} {query}"
            );
        }
    }
}
