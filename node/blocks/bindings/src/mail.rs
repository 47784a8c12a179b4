//! Composes the mail for a request to `bindings.smtp`.
//!
//! The data is the HTML of the mail, or a JSON object with `body` and `attachments`. The metadata
//! of the request names sender, recipients and subject, and the settings of the binding fill in
//! what it leaves out.
//!
//! Source: Dapr's reference page "SMTP binding spec".

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lettre::Message;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::message::{Attachment, Mailbox, MultiPart, SinglePart};
use serde::Deserialize;
use uuid::Uuid;

use crate::call::{BindingFailure, BindingRequest};

/// How many addresses each of the three lists of recipients may have.
const MAX_RECIPIENTS: usize = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
struct MailContent {
    body: String,
    attachments: Vec<MailAttachment>,
}

#[derive(Deserialize)]
struct MailAttachment {
    filename: String,
    #[serde(default, rename = "content-type")]
    content_type: String,
    /// The content, in base64.
    data: String,
}

/// Composes the mail, with a new message id. `defaults` holds the settings of the binding.
pub(crate) fn compose(
    defaults: &[(&str, String)],
    request: &BindingRequest,
) -> Result<Message, BindingFailure> {
    build_message(defaults, request)
        .map_err(|error| BindingFailure::refused(format!("smtp binding error: {error}")))
}

fn build_message(defaults: &[(&str, String)], request: &BindingRequest) -> Result<Message, String> {
    let setting = |key: &str| {
        request.metadata_value(key).or_else(|| {
            defaults
                .iter()
                .find(|(name, _)| *name == key)
                .map(|(_, text)| text.as_str())
        })
    };
    let required = |key: &str| {
        setting(key).ok_or_else(|| {
            format!("{key} property not supplied in configuration- or request-metadata")
        })
    };

    let from = parse_mailbox("emailFrom", required("emailFrom")?)?;
    let to = parse_mailboxes("emailTo", required("emailTo")?)?;
    let cc = parse_mailboxes("emailCC", setting("emailCC").unwrap_or_default())?;
    let bcc = parse_mailboxes("emailBCC", setting("emailBCC").unwrap_or_default())?;
    let priority = setting("priority").unwrap_or("3").trim();
    if !["1", "2", "3", "4", "5"].contains(&priority) {
        return Err("priority must be a number from 1 to 5".to_owned());
    }

    let mut builder = Message::builder()
        .message_id(Some(format!(
            "<{}@{}>",
            Uuid::new_v4(),
            from.email.domain()
        )))
        .from(from)
        .subject(validate_header("subject", required("subject")?)?)
        .raw_header(HeaderValue::new(
            HeaderName::new_from_ascii_str("X-Priority"),
            priority.to_owned(),
        ));
    for address in to {
        builder = builder.to(address);
    }
    for address in cc {
        builder = builder.cc(address);
    }
    for address in bcc {
        builder = builder.bcc(address);
    }

    let MailContent { body, attachments } = parse_content(&request.unquoted_data());
    let message = if attachments.is_empty() {
        builder.singlepart(SinglePart::html(body))
    } else {
        let mut parts = MultiPart::mixed().singlepart(SinglePart::html(body));
        for attachment in attachments {
            parts = parts.singlepart(attachment_part(attachment)?);
        }
        builder.multipart(parts)
    };
    message.map_err(|error| error.to_string())
}

/// Parses a JSON object with a body or attachments. Any other data becomes the body.
fn parse_content(data: &[u8]) -> MailContent {
    // serde would also read a JSON array as a struct.
    let is_object = data.trim_ascii().starts_with(b"{");
    if is_object
        && let Ok(content) = serde_json::from_slice::<MailContent>(data)
        && (!content.body.is_empty() || !content.attachments.is_empty())
    {
        return content;
    }

    MailContent {
        body: String::from_utf8_lossy(data).into_owned(),
        attachments: Vec::new(),
    }
}

fn attachment_part(
    MailAttachment {
        filename,
        content_type,
        data,
    }: MailAttachment,
) -> Result<SinglePart, String> {
    let name = validate_header("filename", &filename)?;
    let data = STANDARD
        .decode(data)
        .map_err(|error| format!("the attachment {name} is not base64: {error}"))?;
    let kind = if content_type.is_empty() {
        "application/octet-stream"
    } else {
        &content_type
    };
    let kind = ContentType::parse(validate_header("content-type", kind)?)
        .map_err(|error| format!("content-type: {error}"))?;
    Ok(Attachment::new(name.to_owned()).body(data, kind))
}

/// Parses a semicolon-separated list of addresses.
fn parse_mailboxes(key: &str, list: &str) -> Result<Vec<Mailbox>, String> {
    let addresses = list.split(';').filter(|address| !address.trim().is_empty());
    if addresses.clone().count() > MAX_RECIPIENTS {
        return Err(format!("{key} has more than {MAX_RECIPIENTS} addresses"));
    }
    addresses
        .map(|address| parse_mailbox(key, address))
        .collect()
}

fn parse_mailbox(key: &str, text: &str) -> Result<Mailbox, String> {
    validate_header(key, text)?
        .parse::<Mailbox>()
        .map_err(|error| format!("{key} has no valid address: {error}"))
}

/// Trims and validates a header value.
///
/// A line break in a header would begin another header (CWE-93). RFC 5322 allows 998 characters in
/// a line.
fn validate_header<'a>(key: &str, text: &'a str) -> Result<&'a str, String> {
    let text = text.trim();
    if text.len() > 998 || text.contains(|letter: char| letter.is_control() && letter != '\t') {
        return Err(format!(
            "{key} has a line break or another control character, or more than 998 bytes"
        ));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mail(data: &'static str, metadata: &[(&str, &str)]) -> Result<Message, String> {
        let defaults = [
            ("emailFrom", "Shop <shop@example.com>"),
            ("emailTo", "a@example.com"),
            ("subject", "Usual"),
        ];
        let metadata = metadata
            .iter()
            .map(|(key, text)| ((*key).to_owned(), (*text).to_owned()))
            .collect();
        let request = BindingRequest {
            data: data.into(),
            metadata,
            ..BindingRequest::default()
        };
        build_message(
            &defaults.map(|(key, text)| (key, text.to_owned())),
            &request,
        )
    }

    fn text(message: &Message) -> String {
        String::from_utf8(message.formatted()).unwrap()
    }

    #[test]
    fn a_request_replaces_the_settings_and_blind_copies_stay_hidden() {
        let metadata = [
            ("emailTo", "b@example.com; c@example.com;"),
            ("emailBCC", "boss@example.com"),
        ];
        let message = mail(r#""<b>Paid</b>""#, &metadata).unwrap();
        let recipients: Vec<_> = message
            .envelope()
            .to()
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(
            recipients,
            ["b@example.com", "c@example.com", "boss@example.com"]
        );
        let text = text(&message);
        for part in [
            "Subject: Usual\r\n",
            "X-Priority: 3\r\n",
            "Content-Type: text/html",
            "\r\n\r\n<b>Paid</b>\r\n",
        ] {
            assert!(text.contains(part), "{part:?}: {text}");
        }
        assert!(!text.contains("boss"), "{text}");
    }

    #[test]
    fn only_an_object_with_a_body_or_attachments_is_taken_apart() {
        let data =
            r#"{"body":"See the bill","attachments":[{"filename":"bill.txt","data":"c2V2ZW4="}]}"#;
        let with_bill = text(&mail(data, &[]).unwrap());
        assert!(
            with_bill.contains("multipart/mixed") && with_bill.contains("filename=\"bill.txt\""),
            "{with_bill}"
        );
        for plain in [r#"{"order":7}"#, r#"["a"]"#] {
            assert!(text(&mail(plain, &[]).unwrap()).contains(plain), "{plain}");
        }
    }

    #[test]
    fn no_value_of_a_request_adds_a_header_to_a_mail() {
        for key in [
            "subject",
            "emailFrom",
            "emailTo",
            "emailCC",
            "emailBCC",
            "priority",
        ] {
            let why = mail("", &[(key, "a@example.com\r\nBcc: thief@example.com")]).unwrap_err();
            assert!(why.starts_with(key), "{why}");
        }
    }
}
