//! Reads and writes the parts of an HTTP message that flow variables name, as in
//! `request.header.accept` or `answer.status.code`.

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};
use http::StatusCode;
use http::header::{CONTENT_LENGTH, HeaderName};
use indexmap::IndexSet;

use super::FlowValue;
use crate::message::{
    HttpMessage, InvalidHeader, MessageContent, MessageKind, header_value, pairs,
};

/// The number of headers beyond which a script cannot add more. `HeaderMap` panics at 24,576.
pub(crate) const MAX_HEADERS: usize = 1_000;

/// Selects among the values of a repeated header or parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValuePick {
    First,
    /// The value at this index, counting from 1.
    Nth(usize),
    All,
    Count,
    /// All values, joined by commas.
    Joined,
}

/// A part of a message that a variable name can refer to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MessagePart {
    Content,
    ContentBase64 { url_safe: bool },
    Verb,
    Path,
    Version,
    Uri,
    QueryString,
    Query(String, ValuePick),
    QueryNames(ValuePick),
    QueryCount,
    FormString,
    Form(String, ValuePick),
    FormNames(ValuePick),
    FormCount,
    Header(HeaderName, ValuePick),
    HeaderNames(ValuePick),
    HeaderCount,
    Status,
    Reason,
}

impl MessagePart {
    /// Splits the name of a variable into the name of a message and its part. Returns `None` if it
    /// names no part.
    pub(crate) fn split(name: &str) -> Option<(&str, Self)> {
        let mut dots = name.match_indices('.').filter(|(index, _)| *index > 0);
        dots.find_map(|(dot, _)| Some((&name[..dot], Self::parse(&name[dot + 1..])?)))
    }

    fn parse(rest: &str) -> Option<Self> {
        let simple = match rest {
            "content" => Self::Content,
            "content.as.base64" => Self::ContentBase64 { url_safe: false },
            "content.as.url.safe.base64" => Self::ContentBase64 { url_safe: true },
            "verb" => Self::Verb,
            "path" => Self::Path,
            "version" => Self::Version,
            "uri" => Self::Uri,
            "querystring" => Self::QueryString,
            "queryparams.names" => Self::QueryNames(ValuePick::All),
            "queryparams.names.string" => Self::QueryNames(ValuePick::Joined),
            "queryparams.count" => Self::QueryCount,
            "formstring" => Self::FormString,
            "formparams.names" => Self::FormNames(ValuePick::All),
            "formparams.names.string" => Self::FormNames(ValuePick::Joined),
            "formparams.count" => Self::FormCount,
            "headers.names" => Self::HeaderNames(ValuePick::All),
            "headers.names.string" => Self::HeaderNames(ValuePick::Joined),
            "headers.count" => Self::HeaderCount,
            "status.code" => Self::Status,
            "reason.phrase" => Self::Reason,
            named => return Self::parse_named(named),
        };
        Some(simple)
    }

    fn parse_named(rest: &str) -> Option<Self> {
        let (kind, name) = rest.split_once('.').filter(|(_, name)| !name.is_empty())?;
        let (name, pick) = split_pick(name);
        match kind {
            "queryparam" => Some(Self::Query(name.to_owned(), pick)),
            "formparam" => Some(Self::Form(name.to_owned(), pick)),
            "header" => Some(Self::Header(
                HeaderName::from_bytes(name.as_bytes()).ok()?,
                pick,
            )),
            _ => None,
        }
    }

    /// Whether this part needs the body.
    pub(crate) fn needs_body(&self) -> bool {
        match self {
            Self::Content
            | Self::ContentBase64 { .. }
            | Self::FormString
            | Self::Form(..)
            | Self::FormNames(_)
            | Self::FormCount => true,
            Self::Verb
            | Self::Path
            | Self::Version
            | Self::Uri
            | Self::QueryString
            | Self::Query(..)
            | Self::QueryNames(_)
            | Self::QueryCount
            | Self::Header(..)
            | Self::HeaderNames(_)
            | Self::HeaderCount
            | Self::Status
            | Self::Reason => false,
        }
    }
}

/// Splits the selector off a header or parameter name, as in `X-A.2` or `X-A.values.count`.
fn split_pick(name: &str) -> (&str, ValuePick) {
    let endings = [
        (".values.count", ValuePick::Count),
        (".values.string", ValuePick::Joined),
        (".values", ValuePick::All),
    ];
    for (ending, pick) in endings {
        if let Some(name) = name.strip_suffix(ending).filter(|name| !name.is_empty()) {
            return (name, pick);
        }
    }

    let numbered = name.rsplit_once('.').filter(|(name, _)| !name.is_empty());
    match numbered.and_then(|(name, nth)| Some((name, nth.parse().ok().filter(|nth| *nth > 0)?))) {
        Some((name, nth)) => (name, ValuePick::Nth(nth)),
        None => (name, ValuePick::First),
    }
}

fn pick_values(mut values: impl Iterator<Item = String>, pick: ValuePick) -> Option<FlowValue> {
    let join = |values: Vec<String>, separator: &str| {
        if values.is_empty() {
            None
        } else {
            Some(values.join(separator))
        }
    };
    match pick {
        ValuePick::First => values.next().map(FlowValue::Text),
        ValuePick::Nth(nth) => values.nth(nth - 1).map(FlowValue::Text),
        ValuePick::All => {
            join(values.collect(), ", ").map(|list| FlowValue::Text(format!("[{list}]")))
        }
        ValuePick::Count => Some(FlowValue::Integer(values.count() as i64)),
        ValuePick::Joined => join(values.collect(), ",").map(FlowValue::Text),
    }
}

fn distinct_names(pick: ValuePick, all: impl Iterator<Item = String>) -> FlowValue {
    let none = if pick == ValuePick::All { "[]" } else { "" };
    pick_values(all.collect::<IndexSet<_>>().into_iter(), pick).unwrap_or_else(|| none.into())
}

fn non_empty_text(text: &str) -> Option<FlowValue> {
    (!text.is_empty()).then(|| FlowValue::Text(text.to_owned()))
}

impl HttpMessage {
    /// Returns the value of a part, or `None` if the message does not have it.
    pub(crate) fn read(&self, part: &MessagePart) -> Option<FlowValue> {
        let is_request = self.kind == MessageKind::Request;
        match part {
            MessagePart::Content => self.text().map(FlowValue::Text),
            MessagePart::ContentBase64 { url_safe } => {
                let engine = if *url_safe {
                    BASE64_URL_SAFE
                } else {
                    BASE64_STANDARD
                };
                self.bytes()
                    .map(|bytes| FlowValue::Text(engine.encode(bytes)))
            }
            MessagePart::Verb | MessagePart::Path if !is_request => None,
            MessagePart::Verb => non_empty_text(&self.verb),
            MessagePart::Path => non_empty_text(&self.path),
            MessagePart::Version => non_empty_text(&self.version),
            MessagePart::Uri if self.query.is_empty() => non_empty_text(&self.path),
            MessagePart::Uri => Some(FlowValue::Text(format!("{}?{}", self.path, self.query))),
            MessagePart::QueryString => Some(FlowValue::Text(self.query.clone())),
            MessagePart::Query(name, pick) => pick_values(pairs::values(&self.query, name), *pick),
            MessagePart::QueryNames(pick) => Some(distinct_names(
                *pick,
                pairs::pairs(&self.query).map(|(name, _)| name),
            )),
            MessagePart::QueryCount => {
                Some(FlowValue::Integer(pairs::pairs(&self.query).count() as i64))
            }
            MessagePart::FormString => self.form().map(|form| FlowValue::Text(form.to_owned())),
            MessagePart::Form(name, pick) => pick_values(pairs::values(self.form()?, name), *pick),
            MessagePart::FormNames(pick) => Some(distinct_names(
                *pick,
                pairs::pairs(self.form()?).map(|(name, _)| name),
            )),
            MessagePart::FormCount => {
                Some(FlowValue::Integer(pairs::pairs(self.form()?).count() as i64))
            }
            // The node removes this header from responses, because policies may change the body. So
            // its value is computed here.
            MessagePart::Header(name, pick) if *name == CONTENT_LENGTH && !is_request => {
                let length = match &self.content {
                    MessageContent::Whole(bytes) => Some(bytes.len().to_string()),
                    MessageContent::Absent => Some(
                        self.header_values(name)
                            .next()
                            .unwrap_or_else(|| "0".to_owned()),
                    ),
                    MessageContent::Streamed => None,
                };
                pick_values(length.into_iter(), *pick)
            }
            MessagePart::Header(name, pick) => pick_values(self.header_values(name), *pick),
            MessagePart::HeaderNames(pick) => Some(distinct_names(
                *pick,
                self.headers.keys().map(ToString::to_string),
            )),
            MessagePart::HeaderCount => Some(FlowValue::Integer(self.headers.keys_len() as i64)),
            MessagePart::Status | MessagePart::Reason if is_request => None,
            MessagePart::Status => Some(FlowValue::Integer(self.status.as_u16().into())),
            MessagePart::Reason => non_empty_text(self.reason_phrase()),
        }
    }

    /// Changes a part. Writing a read-only part or an invalid status has no effect.
    pub(crate) fn write(&mut self, part: &MessagePart, value: &str) -> Result<(), InvalidHeader> {
        match part {
            MessagePart::Content => self.set_content(value.to_owned()),
            MessagePart::Verb => value.clone_into(&mut self.verb),
            MessagePart::Path => self.set_path(value.to_owned()),
            MessagePart::Version => value.clone_into(&mut self.version),
            MessagePart::Uri => {
                let (path, query) = value.split_once('?').unwrap_or((value, ""));
                self.set_path(path.to_owned());
                self.change_query(|current| query.clone_into(current));
            }
            MessagePart::QueryString => self.change_query(|query| value.clone_into(query)),
            MessagePart::Query(name, ValuePick::Nth(nth)) => {
                self.change_query(|query| pairs::set_nth(query, name, *nth, value))
            }
            MessagePart::Form(name, ValuePick::Nth(nth)) => {
                self.change_form(|form| pairs::set_nth(form, name, *nth, value))
            }
            MessagePart::Header(name, ValuePick::Nth(nth)) => {
                self.set_nth_header(name, *nth, value)?
            }
            MessagePart::Query(name, _) => {
                self.change_query(|query| pairs::set(query, name, value))
            }
            MessagePart::Form(name, _) => self.change_form(|form| pairs::set(form, name, value)),
            MessagePart::Header(name, _) => {
                self.headers.insert(name.clone(), header_value(value)?);
            }
            MessagePart::Status => {
                let code = value.trim().parse::<u16>().ok();
                if let Some(status) = code.and_then(|code| StatusCode::from_u16(code).ok()) {
                    self.status = status;
                }
            }
            MessagePart::Reason => value.clone_into(&mut self.reason),
            MessagePart::ContentBase64 { .. }
            | MessagePart::QueryNames(_)
            | MessagePart::QueryCount
            | MessagePart::FormString
            | MessagePart::FormNames(_)
            | MessagePart::FormCount
            | MessagePart::HeaderNames(_)
            | MessagePart::HeaderCount => {}
        }
        Ok(())
    }

    /// Replaces the `nth` value of a header, counting from 1, or adds it if there are fewer. The
    /// other values stay in their lines.
    pub(crate) fn set_nth_header(
        &mut self,
        name: &HeaderName,
        mut nth: usize,
        value: &str,
    ) -> Result<(), InvalidHeader> {
        for (_, line) in self
            .headers
            .iter_mut()
            .filter(|(header, _)| *header == name)
        {
            let text = String::from_utf8_lossy(line.as_bytes());
            let mut values: Vec<&str> = text.split(',').collect();
            if let Some(old) = values.get_mut(nth - 1) {
                *old = value;
                *line = header_value(&values.join(","))?;
                return Ok(());
            }
            nth -= values.len();
        }

        if self.headers.len() >= MAX_HEADERS {
            return Err(InvalidHeader);
        }
        self.headers.append(name.clone(), header_value(value)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(message: &HttpMessage, rest: &str) -> Option<String> {
        let (_, part) = MessagePart::split(&format!("m.{rest}"))?;
        message.read(&part).map(|value| value.to_text())
    }

    #[test]
    fn names_of_variables_are_split_where_the_part_begins() {
        for (name, message) in [
            ("request.header.accept", "request"),
            ("my.auth.status.code", "my.auth"),
            ("request.queryparam.a.b", "request"),
            ("answer.header.x.values.count", "answer"),
        ] {
            assert_eq!(
                MessagePart::split(name).map(|(message, _)| message),
                Some(message),
                "{name}"
            );
        }
        for name in [
            "request",
            "system.time",
            "request.header.",
            "a.headers",
            "proxy.pathsuffix",
            ".content",
        ] {
            assert_eq!(MessagePart::split(name), None, "{name}");
        }
    }

    #[test]
    fn a_list_with_commas_has_several_values() {
        let mut response = HttpMessage::response(StatusCode::NOT_FOUND);
        response
            .headers
            .append("x-l", header_value("a, b").unwrap());
        response.headers.append("x-l", header_value("c").unwrap());
        for (rest, value) in [
            ("header.X-L", "a"),
            ("header.X-L.2", "b"),
            ("header.X-L.values.count", "3"),
            ("header.X-L.values.string", "a,b,c"),
            ("header.X-L.values", "[a, b, c]"),
            ("status.code", "404"),
            ("reason.phrase", "Not Found"),
        ] {
            assert_eq!(read(&response, rest).as_deref(), Some(value), "{rest}");
        }
        assert_eq!(read(&response, "header.X-L.4"), None);
        assert_eq!(read(&response, "verb"), None);
        assert_eq!(read(&response, "content"), None);
    }

    #[test]
    fn a_form_is_read_and_changed_in_the_body() {
        let mut request = HttpMessage::request();
        let write = |request: &mut HttpMessage, rest: &str, value: &str| {
            let (_, part) = MessagePart::split(&format!("m.{rest}")).unwrap();
            request.write(&part, value)
        };
        write(&mut request, "formparam.a", "1 2").unwrap();
        write(&mut request, "formparam.b", "&").unwrap();
        assert_eq!(read(&request, "content").as_deref(), Some("a=1%202&b=%26"));
        assert_eq!(read(&request, "formparam.b").as_deref(), Some("&"));
        assert_eq!(
            read(&request, "formparams.names").as_deref(),
            Some("[a, b]")
        );
        assert_eq!(
            write(&mut request, "header.x", "a\r\nEvil: 1"),
            Err(InvalidHeader)
        );
        write(&mut request, "uri", "/x?y=1").unwrap();
        assert_eq!(read(&request, "queryparam.y").as_deref(), Some("1"));
        // A body can have a million names.
        let many: Vec<String> = (0..100_000).map(|name| format!("{name}&{name}")).collect();
        write(&mut request, "content", &many.join("&")).unwrap();
        assert!(
            read(&request, "formparams.names")
                .unwrap()
                .starts_with("[0, 1, 2, ")
        );
    }
}
