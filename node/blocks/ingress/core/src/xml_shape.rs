//! Measures an XML text before the parser gets it.
//!
//! The parser limits only the depth. It compares each attribute with all others of its element,
//! searches all namespaces for each prefix, and may copy the name of a namespace into each element.
//! So a few hundred compressed bytes could take minutes, or gigabytes. This pass is linear, and
//! builds no tree. It refuses oversized documents, and estimates the parser's cost in *steps*, the
//! unit of CPU work in a request's budget. A *node* here is an XML node.

use callboard_util::work::{NODE_STEPS, OverBudget, WorkBudget, WorkMemory};

/// The maximum number of elements, attributes, comments, CDATA sections and processing
/// instructions.
const MAX_NODES: u64 = 500_000;
pub const MAX_DEPTH: u32 = 100;
/// The maximum number of attributes of one element, including namespace declarations.
const MAX_ATTRIBUTES: u64 = 256;
/// The maximum length of the name of an element, an attribute or a namespace.
const MAX_NAME_BYTES: u64 = 1_024;
/// The memory that the parser needs for a node, in a vector that has just doubled its capacity.
const NODE_BYTES: u64 = 448;
/// The number of bytes that are compared or copied in one step.
const BYTES_PER_STEP: u64 = 16;

/// The size of an XML document.
#[derive(Debug, Clone, Copy, Default)]
pub struct XmlShape<'a> {
    /// The text to pass to the parser. It ends early if the document has an error, which the parser
    /// then reports.
    pub text: &'a str,
    /// The number of nodes, counted as for [`MAX_NODES`].
    pub nodes: u64,
    /// The steps to take the text of every element.
    pub text_steps: u64,
    text_nodes: u64,
    parser_steps: u64,
    /// The longest name of a namespace that the parser cannot borrow from the text, in bytes.
    max_copied_name_bytes: u64,
}

/// An element whose end tag is still to come.
struct OpenTag<'a> {
    name: &'a str,
    /// How many namespaces it and the elements around it declare.
    namespaces: u64,
}

impl<'a> XmlShape<'a> {
    /// Measures a document, and charges the budget for the work and the memory of parsing it.
    pub fn measure_and_charge(
        text: &'a str,
        budget: &WorkBudget,
    ) -> Result<(Self, WorkMemory), OverBudget> {
        let bytes = text.len() as u64;
        budget.spend(2 * bytes)?;
        let shape = Self::measure(text).map_err(|error| budget.fail(error))?;

        let nodes = shape.nodes + shape.text_nodes;
        budget.spend(shape.reading_steps())?;
        let memory = budget
            .hold(2 * bytes + nodes * NODE_BYTES + 2 * shape.nodes * shape.max_copied_name_bytes)?;
        Ok((shape, memory))
    }

    /// Returns the steps that the parser needs to read the text.
    pub fn reading_steps(&self) -> u64 {
        self.parser_steps + (self.nodes + self.text_nodes) * NODE_STEPS
    }

    /// Measures a document without charging a budget.
    pub fn measure(text: &'a str) -> Result<Self, OverBudget> {
        let mut shape = Self::default();
        let mut open_tags: Vec<OpenTag<'a>> = Vec::new();
        let mut rest = text.strip_prefix('\u{feff}').unwrap_or(text);
        let mut is_well_formed = true;

        while is_well_formed && !rest.is_empty() {
            let token;
            (token, rest) = rest.split_at(token_length(rest).unwrap_or(rest.len()));
            shape.text_steps += open_tags.len() as u64 * (2 + token.len() as u64 / BYTES_PER_STEP);
            match token.as_bytes() {
                [b'<', b'/', ..] => {
                    is_well_formed = open_tags
                        .pop()
                        .is_some_and(|tag| tag.name == leading_name(&token[2..]))
                }
                [b'<', b'!', b'-' | b'[', ..] | [b'<', b'?', ..] => shape.nodes += 1,
                [b'<', b'!', ..] => is_well_formed = false,
                [b'<', ..] => {
                    OverBudget::check_limit(
                        open_tags.len() as u64 + 1,
                        MAX_DEPTH.into(),
                        "levels of nesting",
                    )?;
                    let tag = shape.add_element(
                        &token[1..],
                        open_tags.last().map_or(0, |parent| parent.namespaces),
                    )?;
                    if !token.ends_with("/>") {
                        open_tags.push(tag);
                    }
                }
                _ if open_tags.is_empty() => is_well_formed = token.trim_ascii().is_empty(),
                _ => shape.text_nodes += 1,
            }
            OverBudget::check_limit(shape.nodes, MAX_NODES, "XML nodes")?;
        }

        Ok(Self {
            text: &text[..text.len() - rest.len()],
            ..shape
        })
    }

    /// Counts an element and its attributes. `tag` is the start tag without its `<`.
    fn add_element(
        &mut self,
        tag: &'a str,
        mut namespaces: u64,
    ) -> Result<OpenTag<'a>, OverBudget> {
        let checked_length = |name: &str| {
            OverBudget::check_limit(name.len() as u64, MAX_NAME_BYTES, "bytes in an XML name")
                .map(|()| name.len() as u64)
        };

        let name = leading_name(tag);
        let mut name_bytes = checked_length(name)?;
        let mut attributes = 0;
        let mut rest = &tag[name.len()..];
        while let Some((before, value, after)) = next_value(rest) {
            let attribute = leading_name(before.trim_ascii_start());
            name_bytes += checked_length(attribute)?;
            attributes += 1;
            OverBudget::check_limit(attributes, MAX_ATTRIBUTES, "attributes in one element")?;
            if attribute == "xmlns" || attribute.starts_with("xmlns:") {
                namespaces += 1;
                let bytes = checked_length(value)?;
                if value.contains(['&', '\t', '\r', '\n']) {
                    self.max_copied_name_bytes = self.max_copied_name_bytes.max(bytes);
                }
            }
            rest = after;
        }

        self.nodes += 1 + attributes;
        self.parser_steps +=
            (4 * attributes + namespaces) * (1 + attributes + name_bytes / BYTES_PER_STEP);
        Ok(OpenTag { name, namespaces })
    }
}

/// Returns the length of the first tag, section or text, or `None` if it is unterminated.
fn token_length(text: &str) -> Option<usize> {
    if !text.starts_with('<') {
        return text.find('<');
    }
    for (begin, end) in [("<!--", "-->"), ("<![CDATA[", "]]>"), ("<?", "?>")] {
        if let Some(inside) = text.strip_prefix(begin) {
            return Some(begin.len() + inside.find(end)? + end.len());
        }
    }

    let mut rest = text;
    while let Some((_, _, after)) = next_value(rest) {
        rest = after;
    }
    Some(text.len() - rest.len() + rest.find('>')? + 1)
}

/// Finds the next quoted value of a tag. Returns the text before it, the value, and the text after
/// it.
fn next_value(tag: &str) -> Option<(&str, &str, &str)> {
    let (index, quote) = tag
        .bytes()
        .enumerate()
        .find(|(_, byte)| matches!(byte, b'"' | b'\'' | b'>'))?;
    if quote == b'>' {
        return None;
    }

    let inside = &tag[index + 1..];
    let (value, after) = inside.split_once(char::from(quote)).unwrap_or((inside, ""));
    Some((&tag[..index], value, after))
}

fn leading_name(text: &str) -> &str {
    let end = text
        .bytes()
        .position(|byte| byte.is_ascii_whitespace() || matches!(byte, b'/' | b'>' | b'='));
    &text[..end.unwrap_or(text.len())]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_limit_has_its_name() {
        let attributes = |count: usize| {
            (0..count)
                .map(|at| format!(" a{at}='>'"))
                .collect::<String>()
        };
        for (text, exceeded) in [
            (format!("<a>{}</a>", "<b/>".repeat(499_999)), ""),
            (format!("<a>{}</a>", "<b/>".repeat(500_000)), "XML nodes"),
            (format!("<a/>{}", "<!---->".repeat(500_000)), "XML nodes"),
            ("<a>".repeat(100), ""),
            ("<a>".repeat(101), "levels of nesting"),
            (format!("<a{}/>", attributes(256)), ""),
            (
                format!("<a{}", attributes(257)),
                "attributes in one element",
            ),
            (format!("<{}/>", "a".repeat(1_025)), "bytes in an XML name"),
            (
                format!("<a xmlns = '&amp;{}'/>", "a".repeat(1_025)),
                "bytes in an XML name",
            ),
            // The parser refuses these at once.
            (format!("no XML {}", "<a>".repeat(200)), ""),
            ("<p><br></p>".repeat(200), ""),
        ] {
            let error = XmlShape::measure(&text).err();
            let what = if let Some(OverBudget::Shape { what, .. }) = error {
                what
            } else {
                ""
            };
            assert_eq!(what, exceeded, "{text:.40}");
        }
    }

    proptest! {
        #[test]
        fn the_parser_finds_the_nodes_that_were_measured(
            inside in r#"(<b/>|<b c='>"' />|<b>ü</b >|<!--<b>-->|<!\[CDATA\[<b>\]\]>|<\?p '\?>|[x'"> ]|<b>|</b>|</r>){0,6}"#,
        ) {
            let text = format!("<r>{inside}</r>");
            let shape = XmlShape::measure(&text).unwrap();
            let parsed = uppsala::Parser::new().parse(shape.text);
            prop_assert_eq!(parsed.is_ok(), uppsala::Parser::new().parse(&text).is_ok());
            if let Ok(document) = parsed {
                let size = |node| 1 + document.element(node).map_or(0, |element| element.attributes.len() as u64);
                let nodes: u64 = document.descendants(document.root()).into_iter().map(size).sum();
                prop_assert_eq!(nodes, shape.nodes + shape.text_nodes);
            }
        }
    }
}
