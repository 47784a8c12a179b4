//! Parses XML into a simple owned tree: the files of Apigee bundles, and the bodies of messages.
//!
//! Documents with a DTD are refused, since a DTD can define entities that grow without limit or
//! read other files.

use callboard_util::work::{NODE_STEPS, WorkBudget, WorkMemory};
use uppsala::{Document, NodeId, NodeKind, Parser};

use super::file_text;
use crate::extract::DocumentError;
use crate::xml_shape::{MAX_DEPTH, XmlShape};

/// The estimated memory for one element, in this tree and in a JSON tree that is made from it.
const ELEMENT_BYTES: u64 = 512;
/// The element whose content is kept as text even if it is XML.
const LITERAL_ELEMENT: &str = "Payload";

/// An XML element with its descendants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct XmlElement {
    pub(crate) name: String,
    pub(crate) attributes: Vec<(String, String)>,
    /// The namespaces that the element declares: prefix and URI. The default namespace has an empty
    /// prefix.
    pub(crate) namespaces: Vec<(String, String)>,
    pub(crate) children: Vec<XmlElement>,
    /// The text directly in the element.
    pub(crate) text: String,
    /// The line on which the element begins, from 1.
    pub(crate) line: usize,
}

impl XmlElement {
    /// Parses a file of a bundle.
    ///
    /// # Errors
    ///
    /// The file is not in its declared encoding, is not an XML document, or has a DTD.
    pub fn parse_bundle_file(content: &[u8]) -> Result<Self, DocumentError> {
        let text = file_text(content).map_err(DocumentError::invalid)?;
        let (root, _memory) =
            Self::parse_with(&text, Some(LITERAL_ELEMENT), &WorkBudget::default())?;
        Ok(root)
    }

    /// Parses a document that is not part of a bundle.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (root, _memory) = Self::parse_with_budget(text, &WorkBudget::default())?;
        Ok(root)
    }

    /// Parses a message body within a budget. Hold the returned memory reservations as long as the
    /// tree.
    pub(crate) fn parse_with_budget(
        text: &str,
        budget: &WorkBudget,
    ) -> Result<(Self, [WorkMemory; 2]), String> {
        Self::parse_with(text, None, budget).map_err(|error| error.to_string())
    }

    fn parse_with(
        text: &str,
        literal: Option<&str>,
        budget: &WorkBudget,
    ) -> Result<(Self, [WorkMemory; 2]), DocumentError> {
        let text = without_late_prolog(text);
        let (shape, parser_memory) = XmlShape::measure_and_charge(&text, budget)?;
        budget.spend(4 * NODE_STEPS * shape.nodes)?;
        let tree_memory = budget.hold(2 * text.len() as u64 + ELEMENT_BYTES * shape.nodes)?;
        let memory = [parser_memory, tree_memory];

        let parser = Parser::with_namespace_aware(false)
            .with_max_depth(MAX_DEPTH)
            .with_forbid_dtd(true);
        let document = parser.parse(shape.text).map_err(DocumentError::invalid)?;
        let root = document
            .document_element()
            .ok_or_else(|| DocumentError::invalid("the document has no element"))?;
        Ok((
            convert_element(&document, root, literal, &mut LineCounter::default()),
            memory,
        ))
    }

    /// The first child with this name.
    pub fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.name == name)
    }

    pub(crate) fn children_named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// Returns the trimmed value of an attribute.
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.trim())
    }

    /// The text without white space around it.
    pub(crate) fn trimmed_text(&self) -> &str {
        self.text.trim()
    }

    /// Returns the trimmed text of a child, or `None` if the child is missing or empty.
    pub fn child_text(&self, name: &str) -> Option<&str> {
        self.child(name)
            .map(Self::trimmed_text)
            .filter(|text| !text.is_empty())
    }

    /// The value of a child that is `true` or `false`.
    pub(crate) fn child_flag(&self, name: &str, default: bool) -> bool {
        self.child_text(name)
            .and_then(parse_bool)
            .unwrap_or(default)
    }

    /// The value of an attribute that is `true` or `false`.
    pub(crate) fn attribute_flag(&self, name: &str, default: bool) -> bool {
        self.attribute(name).and_then(parse_bool).unwrap_or(default)
    }

    /// Whether it has neither text nor children.
    pub(crate) fn is_blank(&self) -> bool {
        self.children.is_empty() && self.trimmed_text().is_empty()
    }

    /// Whether it or an element below it has text.
    pub(crate) fn has_text(&self) -> bool {
        !self.trimmed_text().is_empty() || self.children.iter().any(Self::has_text)
    }
}

/// Parses `true`, `false`, `1` or `0`, ignoring case.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match &*text.to_ascii_lowercase() {
        "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        _ => None,
    }
}

/// Removes an `<?xml ...?>` declaration that follows a comment. XML does not allow that order, but
/// some tools write it.
fn without_late_prolog(text: &str) -> String {
    let text = text.trim_start_matches('\u{feff}').trim_start();
    let mut rest = text;
    while let Some(comment) = rest.strip_prefix("<!--") {
        rest = comment
            .split_once("-->")
            .map_or("", |(_, after)| after.trim_start());
    }

    let begin = text.len() - rest.len();
    if begin == 0 || !rest.starts_with("<?xml ") {
        return text.to_owned();
    }

    let end = rest
        .find("?>")
        .map_or(text.len(), |length| begin + length + 2);
    // Empty lines keep the line numbers of what follows.
    let lines = text[begin..end].matches('\n').count();
    format!("{}{}{}", &text[..begin], "\n".repeat(lines), &text[end..])
}

/// Finds the lines of elements in the order of the document. The library would count from the start
/// for each one, which takes quadratic time.
#[derive(Default)]
struct LineCounter {
    position: usize,
    breaks: usize,
}

impl LineCounter {
    fn line_number(&mut self, document: &Document<'_>, id: NodeId) -> usize {
        let start = document
            .node_range(id)
            .map_or(self.position, |range| range.start);
        self.breaks += document
            .input_text()
            .get(self.position..start)
            .unwrap_or_default()
            .matches('\n')
            .count();
        self.position = start;
        self.breaks + 1
    }
}

/// Converts a parsed element and its descendants. An element named `literal` keeps its content as
/// text.
fn convert_element(
    document: &Document<'_>,
    id: NodeId,
    literal: Option<&str>,
    lines: &mut LineCounter,
) -> XmlElement {
    let Some(element) = document.element(id) else {
        return XmlElement::default();
    };

    let mut parsed = XmlElement {
        name: element.name.prefixed_name().into_owned(),
        attributes: element
            .attributes
            .iter()
            .map(|attribute| {
                (
                    attribute.name.prefixed_name().into_owned(),
                    attribute.value.clone().into_owned(),
                )
            })
            .collect(),
        namespaces: element
            .namespace_declarations
            .iter()
            .map(|(prefix, uri)| (prefix.clone().into_owned(), uri.clone().into_owned()))
            .collect(),
        line: lines.line_number(document, id),
        ..XmlElement::default()
    };

    let children = document.children(id);
    let is_element = |child: &NodeId| document.element(*child).is_some();
    if Some(&*parsed.name) == literal && children.iter().any(is_element) {
        parsed.text = children
            .iter()
            .map(|child| document.node_to_xml(*child))
            .collect();
        return parsed;
    }

    parsed
        .children
        .reserve_exact(children.iter().copied().filter(is_element).count());
    for child in children {
        match document.node_kind(child) {
            Some(NodeKind::Element(_)) => parsed
                .children
                .push(convert_element(document, child, literal, lines)),
            Some(NodeKind::Text(text) | NodeKind::CData(text)) => parsed.text.push_str(text),
            Some(
                NodeKind::Document
                | NodeKind::Comment(_)
                | NodeKind::ProcessingInstruction(_)
                | NodeKind::Attribute(..),
            )
            | None => {}
        }
    }
    parsed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_become_trees() {
        let text = "<!-- licence -->\n<?xml version=\"1.0\"?>\n<A x=\"1\"> a <B>b &amp;&amp; c</B> z<C><![CDATA[<d>]]></C></A>";
        let root = XmlElement::parse(text).unwrap();
        assert_eq!(
            (&*root.name, root.attribute("x"), root.child_text("B")),
            ("A", Some("1"), Some("b && c"))
        );
        assert_eq!(
            (root.child_text("C"), root.trimmed_text()),
            (Some("<d>"), "a  z")
        );
    }

    #[test]
    fn elements_know_their_lines() {
        let root = XmlElement::parse("<a>\n<b\n><c/></b>\n\n<d/></a>").unwrap();
        let [b, d] = &*root.children else {
            panic!("{root:?}")
        };
        assert_eq!(
            [root.line, b.line, b.children[0].line, d.line],
            [1, 2, 3, 5]
        );
    }

    #[test]
    fn no_line_is_counted_twice() {
        let text = "\n\n<a>\n<b/></a>";
        let document = Parser::new().parse(text).unwrap();
        // A count from the start would find the first two breaks, and cost the square of a
        // document's size.
        let mut lines = LineCounter {
            position: 2,
            breaks: 0,
        };
        let root = convert_element(
            &document,
            document.document_element().unwrap(),
            None,
            &mut lines,
        );
        assert_eq!([root.line, root.children[0].line], [1, 2]);
        assert_eq!(&text[lines.position..], "<b/></a>");
    }

    #[test]
    fn a_file_is_read_in_the_encoding_that_it_declares() {
        let read = |file: &[u8]| {
            let root = XmlElement::parse_bundle_file(file);
            root.map_or_else(|error| error.to_string(), |root| root.text)
        };
        assert_eq!(
            read(b"<?xml version='1.0' encoding='ISO-8859-1'?><a>Caf\xe9</a>"),
            "Café"
        );
        assert_eq!(
            read(b"<!-- a -->\n<?xml version=\"1.0\" encoding=\"GBK\"?><a>\xd6\xd0</a>"),
            "中"
        );
        assert_eq!(read(b"\xff\xfe<\0a\0>\0\xe9\0<\0/\0a\0>\0"), "é");
        // The declaration of a payload says nothing about the file.
        assert!(read("<a><![CDATA[<?xml encoding='GBK'?>é]]></a>".as_bytes()).ends_with('é'));

        assert!(read(b"<a>\nCaf\xe9</a>").contains("line 2 is not valid UTF-8"));
        assert!(read(b"<?xml version='1.0' encoding='IBM037'?><a/>").contains("IBM037"));
    }

    #[test]
    fn a_payload_may_be_xml() {
        let root = XmlElement::parse_bundle_file(
            b"<Set><Payload contentType='text/xml'>\n<a b=\"1\">{x}</a></Payload></Set>",
        )
        .unwrap();
        assert_eq!(root.child_text("Payload"), Some("<a b=\"1\">{x}</a>"));
        let soap = "<?xml version=\"1.0\"?><a/>";
        for before in [
            "",
            "<!-- <?xml ?> -->\n",
            "<?xml version='1.0'?>",
            "<!-- a --><?xml version='1.0'?>",
        ] {
            let file = format!("{before}<Set><Payload><![CDATA[{soap}]]></Payload></Set>");
            let root = XmlElement::parse_bundle_file(file.as_bytes()).unwrap();
            assert_eq!(root.child_text("Payload"), Some(soap), "{before}");
        }
    }

    #[test]
    fn documents_that_could_grow_or_read_files_are_refused() {
        for text in [
            "<!DOCTYPE a [<!ENTITY b \"c\">]><a>&b;</a>",
            "<!DOCTYPE a SYSTEM \"file:///etc/passwd\"><a/>",
            "<a>&unknown;</a>",
            "<a>",
            "",
            "no xml",
            &"<a>".repeat(100_000),
        ] {
            assert!(
                XmlElement::parse(text).is_err(),
                "{}",
                &text[..text.len().min(60)]
            );
        }
    }
}
