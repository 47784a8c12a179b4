//! Copies, removes and writes single parts of an HTTP message, for the elements `Copy`, `Remove`,
//! `Add` and `Set` of Apigee's policies.

use http::StatusCode;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderName, HeaderValue};

use crate::message::{HttpMessage, InvalidHeader, MessageKind, PathSuffix, header_value, pairs};

/// A part of a message that a change names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangedPart {
    /// The header with this name, or all headers if it is `None`. The number selects one of several
    /// values, from 1.
    Header(Option<HeaderName>, Option<usize>),
    Query(Option<String>, Option<usize>),
    Form(Option<String>, Option<usize>),
    Payload,
    Verb,
    Version,
    Path,
    Status,
    Reason,
}

/// Copies a message. Between a request and a response, only the headers and the body are copied.
pub fn copy_whole(from: HttpMessage, to: &mut HttpMessage) {
    if from.kind == to.kind {
        *to = from;
    } else {
        (to.headers, to.content) = (from.headers, from.content);
    }
}

/// Copies one part. Parts that only requests or only responses have are not copied between the two.
pub fn copy_part(from: &HttpMessage, to: &mut HttpMessage, part: &ChangedPart) {
    let both_are = |kind| from.kind == kind && to.kind == kind;
    let are_requests = both_are(MessageKind::Request);
    let are_responses = both_are(MessageKind::Response);
    let pick = |values: Vec<String>, nth: Option<usize>| match nth {
        Some(nth) => values.into_iter().nth(nth - 1).into_iter().collect(),
        None => values,
    };

    match part {
        ChangedPart::Header(None, _) => to.headers = from.headers.clone(),
        ChangedPart::Header(Some(name), nth) => {
            let values: Vec<HeaderValue> = match nth {
                // Values are copied whole: commas in dates and cookies do not separate values.
                None => from.headers.get_all(name).iter().cloned().collect(),
                Some(nth) => from
                    .header_values(name)
                    .nth(nth - 1)
                    .and_then(|value| header_value(&value).ok())
                    .into_iter()
                    .collect(),
            };
            if !values.is_empty() {
                to.headers.remove(name);
            }
            to.headers
                .extend(values.into_iter().map(|value| (name.clone(), value)));
        }
        ChangedPart::Query(None, _) => {
            (to.query, to.own_query) = (from.query.clone(), from.own_query.clone())
        }
        ChangedPart::Query(Some(name), nth) => {
            for value in pick(pairs::values(&from.query, name).collect(), *nth) {
                to.change_query(|query| pairs::add(query, name, &value));
            }
        }
        ChangedPart::Form(None, _) => {
            if let Some(form) = from.form() {
                to.change_form(|new| form.clone_into(new));
            }
        }
        ChangedPart::Form(Some(name), nth) => {
            let values = pick(
                pairs::values(from.form().unwrap_or_default(), name).collect(),
                *nth,
            );
            // All values are added in one change, because each change copies the form.
            if !values.is_empty() {
                to.change_form(|form| {
                    for value in &values {
                        pairs::add(form, name, value);
                    }
                });
            }
        }
        ChangedPart::Payload => {
            to.clear_content();
            to.content = from.content.clone();
            for name in [CONTENT_TYPE, CONTENT_ENCODING] {
                if let Some(value) = from.headers.get(&name) {
                    to.headers.insert(name, value.clone());
                }
            }
        }
        ChangedPart::Version => from.version.clone_into(&mut to.version),
        ChangedPart::Verb if are_requests => from.verb.clone_into(&mut to.verb),
        ChangedPart::Path if are_requests => {
            (to.path, to.suffix) = (from.path.clone(), from.suffix.clone())
        }
        ChangedPart::Status if are_responses => to.status = from.status,
        ChangedPart::Reason if are_responses => from.reason.clone_into(&mut to.reason),
        ChangedPart::Verb | ChangedPart::Path | ChangedPart::Status | ChangedPart::Reason => {}
    }
}

/// Removes `parts` from a message. `None` resets everything except its kind and status.
pub fn remove(message: &mut HttpMessage, parts: Option<&[ChangedPart]>) {
    let Some(parts) = parts else {
        let HttpMessage { kind, status, .. } = *message;
        *message = HttpMessage {
            status,
            ..HttpMessage::new(kind)
        };
        return;
    };

    for part in parts {
        match part {
            ChangedPart::Header(None, _) => message.headers.clear(),
            ChangedPart::Header(Some(name), None) => {
                message.headers.remove(name);
            }
            ChangedPart::Header(Some(name), Some(nth)) => {
                let remaining = message
                    .header_values(name)
                    .enumerate()
                    .filter(|(index, _)| index + 1 != *nth);
                let remaining: Vec<String> = remaining.map(|(_, value)| value).collect();
                message.headers.remove(name);
                message.headers.extend(
                    remaining
                        .iter()
                        .filter_map(|value| Some((name.clone(), header_value(value).ok()?))),
                );
            }
            ChangedPart::Query(None, _) => message.change_query(String::clear),
            ChangedPart::Query(Some(name), nth) => {
                message.change_query(|query| pairs::remove(query, name, *nth))
            }
            // A body that is not a form has no parameters.
            ChangedPart::Form(..) if message.form().is_none() => {}
            ChangedPart::Form(None, _) => message.clear_content(),
            ChangedPart::Form(Some(name), nth) => {
                message.change_form(|form| pairs::remove(form, name, *nth))
            }
            ChangedPart::Payload => message.clear_content(),
            ChangedPart::Verb => message.verb.clear(),
            ChangedPart::Version => "1.1".clone_into(&mut message.version),
            ChangedPart::Path => {
                message.path.clear();
                message.suffix = PathSuffix::None;
            }
            ChangedPart::Status => message.status = StatusCode::OK,
            ChangedPart::Reason => message.reason.clear(),
        }
    }
}

/// Sets one part, or appends a value if `adds` is true. A part that this kind of message does not
/// have is ignored.
pub fn write(
    message: &mut HttpMessage,
    part: &ChangedPart,
    text: String,
    adds: bool,
) -> Result<(), InvalidHeader> {
    let is_request = message.kind == MessageKind::Request;
    let write_pair =
        |list: &mut String, name: &str, nth: Option<usize>, value: &str| match (adds, nth) {
            (true, _) => pairs::add(list, name, value),
            (false, Some(nth)) => pairs::set_nth(list, name, nth, value),
            (false, None) => pairs::set(list, name, value),
        };

    match part {
        ChangedPart::Header(Some(name), _) if adds => {
            message.headers.append(name.clone(), header_value(&text)?);
        }
        ChangedPart::Header(Some(name), Some(nth)) => message.set_nth_header(name, *nth, &text)?,
        ChangedPart::Header(Some(name), None) => {
            message.headers.insert(name.clone(), header_value(&text)?);
        }
        ChangedPart::Query(Some(name), nth) => {
            message.change_query(|query| write_pair(query, name, *nth, &text))
        }
        ChangedPart::Form(Some(name), nth) => {
            message.change_form(|form| write_pair(form, name, *nth, &text))
        }
        ChangedPart::Header(None, _) | ChangedPart::Query(None, _) | ChangedPart::Form(None, _) => {
        }
        ChangedPart::Payload => message.set_content(text),
        ChangedPart::Verb if is_request => message.verb = text,
        ChangedPart::Path if is_request => message.set_path(text),
        ChangedPart::Version => message.version = text,
        ChangedPart::Status if !is_request => {
            message.status = text
                .trim()
                .parse()
                .ok()
                .and_then(|code| StatusCode::from_u16(code).ok())
                .unwrap_or(message.status);
        }
        ChangedPart::Reason if !is_request => message.reason = text,
        ChangedPart::Verb | ChangedPart::Path | ChangedPart::Status | ChangedPart::Reason => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_an_indexed_value_keeps_the_others() {
        let name = HeaderName::from_static("a");
        let mut message = HttpMessage::new(MessageKind::Request);
        for part in [
            ChangedPart::Header(Some(name.clone()), Some(2)),
            ChangedPart::Query(Some("a".to_owned()), Some(2)),
            ChangedPart::Form(Some("a".to_owned()), Some(2)),
        ] {
            for (value, adds) in [("1", true), ("2", true), ("x", false)] {
                assert!(write(&mut message, &part, value.to_owned(), adds).is_ok());
            }
        }

        assert_eq!(message.header_values(&name).collect::<Vec<_>>(), ["1", "x"]);
        assert_eq!(message.query, "a=1&a=x");
        assert_eq!(message.form(), Some("a=1&a=x"));
    }
}
