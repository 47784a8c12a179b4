//! Writes the catalogue's responses as XML: a field is an element, and a list repeats the element
//! of its field.

use serde_json::Value;
use uppsala::XmlWriter;

/// Renders `value` as an XML document with this root element.
pub fn document(root: &str, value: &Value) -> Vec<u8> {
    let mut writer = XmlWriter::new();
    writer.write_declaration();
    write(&mut writer, root, value);
    writer.into_bytes()
}

/// Writes `value` as elements called `name`. Responses have bounded nesting, which bounds the
/// recursion.
fn write(writer: &mut XmlWriter, name: &str, value: &Value) {
    match value {
        Value::Array(values) => {
            for value in values {
                write(writer, name, value);
            }
        }
        Value::Object(fields) => {
            element(writer, name, |writer| {
                for (name, value) in fields {
                    write(writer, name, value);
                }
            });
        }
        Value::String(text) => element(writer, name, |writer| writer.raw(&escape(text))),
        Value::Null | Value::Bool(_) | Value::Number(_) => {
            element(writer, name, |writer| writer.text(&value.to_string()))
        }
    }
}

fn element(writer: &mut XmlWriter, name: &str, content: impl FnOnce(&mut XmlWriter)) {
    let name = element_name(name);
    writer.start_element(&name, &[]);
    content(writer);
    writer.end_element(&name);
}

/// Turns a property name into a valid element name by replacing invalid characters with `_`.
fn element_name(name: &str) -> String {
    let sanitize = |letter: char| {
        if letter.is_ascii_alphanumeric() || "_.-".contains(letter) {
            letter
        } else {
            '_'
        }
    };
    let has_valid_start =
        name.starts_with(|letter: char| letter.is_ascii_alphabetic() || letter == '_');
    let prefix = if has_valid_start { "" } else { "_" };
    prefix.chars().chain(name.chars().map(sanitize)).collect()
}

/// Escapes text with all five predefined entities (XML 1.0, section 4.6), as this API has always
/// sent it. [`XmlWriter::text`] would leave quotes as they are. U+FFFD replaces characters that XML
/// cannot hold (section 2.2).
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '&' => escaped.push_str("&amp;"),
            '\'' => escaped.push_str("&apos;"),
            '"' => escaped.push_str("&quot;"),
            '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'.. => escaped.push(letter),
            _ => escaped.push('\u{fffd}'),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_repeat_their_element_and_nothing_breaks_out() {
        let value = json!({
            "Code": "200", "Success": true, "Methods": [{"Name": "a"}, {"Name": "b"}], "Paths": [], "Empty": "",
            "Metadata": {"a b><": "<x>&\u{0}\u{ffff}", "1": "y", "": "é"},
        });
        let expected = "<?xml version=\"1.0\" encoding=\"UTF-8\"?><R><Code>200</Code><Success>true</Success>\
            <Methods><Name>a</Name></Methods><Methods><Name>b</Name></Methods><Empty></Empty>\
            <Metadata><a_b__>&lt;x&gt;&amp;\u{fffd}\u{fffd}</a_b__><_1>y</_1><_>é</_></Metadata></R>";
        assert_eq!(String::from_utf8(document("R", &value)).unwrap(), expected);
    }

    #[test]
    fn quotes_are_escaped_and_line_ends_are_not() {
        let written = String::from_utf8(document("a.b-c", &json!("'\"\r\n"))).unwrap();
        assert!(
            written.ends_with("?><a.b-c>&apos;&quot;\r\n</a.b-c>"),
            "{written}"
        );
    }
}
