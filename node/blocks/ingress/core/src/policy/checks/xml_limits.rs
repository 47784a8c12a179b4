//! The `XMLThreatProtection` policy: limits the depth, counts and lengths in an XML body, so that a
//! hostile body cannot exhaust a server's parser. No tree is built.
//!
//! A body also fails if it is malformed, has a DTD, exceeds the node's own limits for XML, or names
//! an encoding in which a server could find markup that this check does not see.

use http::header::CONTENT_TYPE;
use uppsala::{PullEvent, PullParser, QName, XmlError};

use super::elements::{parse_limit, refuse_unknown_children, source_message};
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::variable::{FlowState, VariableId};
use crate::xml_shape::{MAX_DEPTH, XmlShape};

/// The part of a fault's code after `steps.`.
const KIND: &str = "xmlthreatprotection";
/// The groups of limits, each with its elements.
const GROUPS: [(&str, &str); 3] = [
    (
        "NameLimits",
        "Element Attribute NamespacePrefix ProcessingInstructionTarget",
    ),
    (
        "StructureLimits",
        "NodeDepth AttributeCountPerElement NamespaceCountPerElement ChildCount",
    ),
    (
        "ValueLimits",
        "Text Attribute NamespaceURI Comment ProcessingInstructionData",
    ),
];
/// The name prefixes of encodings that encode markup as ASCII does.
const ASCII_COMPATIBLE_ENCODINGS: [&str; 5] =
    ["utf-8", "utf8", "us-ascii", "iso-8859-", "windows-125"];

#[derive(Debug, Clone)]
pub struct XmlLimits {
    source: VariableId,
    fails_on_empty: bool,
    element_name: XmlLimit,
    attribute_name: XmlLimit,
    prefix: XmlLimit,
    instruction_target: XmlLimit,
    depth: XmlLimit,
    attributes: XmlLimit,
    namespaces: XmlLimit,
    children: XmlLimit,
    child_weights: CountedChildren,
    text: XmlLimit,
    attribute_value: XmlLimit,
    namespace_uri: XmlLimit,
    comment: XmlLimit,
    instruction_data: XmlLimit,
}

/// What a child of each kind adds to the count of its parent: 1 or 0.
#[derive(Debug, Clone)]
struct CountedChildren {
    element: usize,
    text: usize,
    comment: usize,
    instruction: usize,
}

#[derive(Debug, Clone, Copy)]
struct XmlLimit {
    max: usize,
    /// The name of the limit in a fault.
    label: &'static str,
}

#[derive(Debug, thiserror::Error)]
enum XmlThreat {
    #[error("{} exceeded {}", .0.label, .0.max)]
    Exceeded(XmlLimit),
    #[error("Unsupported encoding")]
    Encoding,
    #[error(transparent)]
    Malformed(#[from] XmlError),
}

impl XmlLimits {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        refuse_unknown_children(
            element,
            "Source FailOnEmptyXml NameLimits StructureLimits ValueLimits",
            "",
            compiler,
        );
        let empty = XmlElement::default();
        let [names, structure, values] = GROUPS.map(|(name, known)| {
            let group = element.child(name).unwrap_or(&empty);
            refuse_unknown_children(group, known, "", compiler);
            group
        });

        let source = compiler.message(element.child_text("Source").unwrap_or("request"));
        let weight = |name| {
            usize::from(
                structure
                    .child("ChildCount")
                    .is_some_and(|count| count.attribute_flag(name, true)),
            )
        };
        let mut limit = |group, name, label| XmlLimit {
            max: parse_limit(group, name, compiler),
            label,
        };

        Self {
            source,
            fails_on_empty: element.child_flag("FailOnEmptyXml", false),
            element_name: limit(names, "Element", "Element name length"),
            attribute_name: limit(names, "Attribute", "Attribute name length"),
            prefix: limit(names, "NamespacePrefix", "Namespace prefix length"),
            instruction_target: limit(
                names,
                "ProcessingInstructionTarget",
                "Processing Instruction target length",
            ),
            depth: limit(structure, "NodeDepth", "Node depth"),
            attributes: limit(structure, "AttributeCountPerElement", "Attribute count"),
            namespaces: limit(structure, "NamespaceCountPerElement", "Namespace count"),
            children: limit(structure, "ChildCount", "Children count"),
            child_weights: CountedChildren {
                element: weight("includeElement"),
                text: weight("includeText"),
                comment: weight("includeComment"),
                instruction: weight("includeProcessingInstruction"),
            },
            text: limit(values, "Text", "Text length"),
            attribute_value: limit(values, "Attribute", "Attribute value length"),
            namespace_uri: limit(values, "NamespaceURI", "Namespace uri length"),
            comment: limit(values, "Comment", "Comment length"),
            instruction_data: limit(
                values,
                "ProcessingInstructionData",
                "Processing Instruction data length",
            ),
        }
    }

    /// Checks the body against the limits. As in Apigee, a body of a different content type
    /// passes.
    pub fn run(&self, step: &str, state: &FlowState) -> Result<(), FlowFault> {
        let message = source_message(self.source, KIND, step, state)?;
        // A server may use any of several content types, so one XML type is enough.
        let types = message
            .headers
            .get_all(CONTENT_TYPE)
            .iter()
            .map(|value| String::from_utf8_lossy(value.as_bytes()));
        let types = types.collect::<Vec<_>>().join(",").to_ascii_lowercase();
        let is_xml = |content_type: &str| {
            content_type
                .trim()
                .split([';', ' ', '\t'])
                .next()
                .is_some_and(|name| name.ends_with("xml"))
        };
        let is_empty = message.bytes().is_none_or(|body| body.is_empty());
        if !types.split(',').any(is_xml) || (is_empty && !self.fails_on_empty) {
            return Ok(());
        }

        let title = format!("XMLThreatProtection stepDefinition {step}");
        let failed = |reason: String| {
            FlowFault::for_step(
                KIND,
                "ExecutionFailed",
                format!("{title}: Execution failed. reason: {reason}"),
            )
        };

        let charsets = types
            .split([';', ','])
            .filter_map(|part| part.trim().strip_prefix("charset"));
        for charset in charsets {
            check_encoding(charset).map_err(|threat| failed(threat.to_string()))?;
        }

        // Each pass over the text is paid in advance from the request's work budget.
        let text = message.text().unwrap_or_default();
        state.budget.spend(2 * text.len() as u64)?;
        let shape = XmlShape::measure(&text).map_err(|error| failed(error.to_string()))?;
        state.budget.spend(shape.reading_steps())?;

        let mut scan = XmlScan {
            limits: self,
            child_counts: Vec::new(),
            text: TextRun::default(),
            position: 0,
        };
        scan.read(shape.text).map_err(|threat| match threat {
            XmlThreat::Exceeded(_) => {
                let line = 1 + text
                    .bytes()
                    .take(scan.position)
                    .filter(|byte| *byte == b'\n')
                    .count();
                failed(format!(
                    "{title}: {threat} at line {line}(possibly around char {})",
                    scan.position
                ))
            }
            XmlThreat::Encoding | XmlThreat::Malformed(_) => failed(threat.to_string()),
        })
    }

    fn check_name(&self, name: &QName<'_>, limit: XmlLimit) -> Result<(), XmlThreat> {
        let whole = name.prefixed_name();
        let (prefix, local) = whole.split_once(':').unwrap_or(("", &whole));
        self.prefix.check_length(prefix)?;
        limit.check_length(local)
    }
}

impl XmlLimit {
    fn check(self, count: usize) -> Result<(), XmlThreat> {
        if count <= self.max {
            Ok(())
        } else {
            Err(XmlThreat::Exceeded(self))
        }
    }

    fn check_length(self, text: &str) -> Result<(), XmlThreat> {
        self.check(text.chars().count())
    }
}

/// Refuses an encoding that is not ASCII-compatible. `encoding` may begin with the `=` and the
/// quote of a parameter.
fn check_encoding(encoding: &str) -> Result<(), XmlThreat> {
    let name = encoding
        .trim_start_matches([' ', '=', '"'])
        .to_ascii_lowercase();
    if ASCII_COMPATIBLE_ENCODINGS
        .iter()
        .any(|known| name.starts_with(known))
    {
        Ok(())
    } else {
        Err(XmlThreat::Encoding)
    }
}

/// One pass through a document.
struct XmlScan<'a> {
    limits: &'a XmlLimits,
    /// How many children each open element has so far.
    child_counts: Vec<usize>,
    text: TextRun,
    /// The byte offset just after the latest node.
    position: usize,
}

/// The text and CDATA since the last tag. A server reads them as one value, even with comments
/// between them.
#[derive(Default)]
struct TextRun {
    length: usize,
    /// Whether it has more than white space. As in Apigee, indentation does not count as a
    /// child, and has no limit.
    has_content: bool,
}

impl XmlScan<'_> {
    fn read(&mut self, text: &str) -> Result<(), XmlThreat> {
        let mut events = PullParser::with_namespace_aware(text, false)
            .with_max_depth(MAX_DEPTH)
            .with_forbid_dtd(true);
        events.try_for_each(|event| self.on_event(event?))
    }

    fn on_event(&mut self, event: PullEvent<'_>) -> Result<(), XmlThreat> {
        let limits = self.limits;
        match event {
            PullEvent::StartElement {
                name,
                attributes,
                namespace_declarations,
                byte_end,
                ..
            } => {
                self.add_child(limits.child_weights.element, byte_end)?;
                self.text = TextRun::default();
                self.child_counts.push(0);

                limits.depth.check(self.child_counts.len())?;
                limits.check_name(&name, limits.element_name)?;
                limits.attributes.check(attributes.len())?;
                for attribute in &attributes {
                    limits.check_name(&attribute.name, limits.attribute_name)?;
                    limits.attribute_value.check_length(&attribute.value)?;
                }
                limits.namespaces.check(namespace_declarations.len())?;
                for (prefix, uri) in &namespace_declarations {
                    limits.prefix.check_length(prefix)?;
                    limits.namespace_uri.check_length(uri)?;
                }
            }
            PullEvent::EndElement { .. } => {
                self.text = TextRun::default();
                self.child_counts.pop();
            }
            PullEvent::Text {
                content, byte_end, ..
            }
            | PullEvent::CData {
                content, byte_end, ..
            } => {
                // A run of text counts as one child, at its first piece that is not white space.
                let starts_content = !self.text.has_content && !content.trim_ascii().is_empty();
                self.add_child(
                    if starts_content {
                        limits.child_weights.text
                    } else {
                        0
                    },
                    byte_end,
                )?;
                self.text.has_content |= starts_content;
                self.text.length += content.chars().count();
                if self.text.has_content {
                    limits.text.check(self.text.length)?;
                }
            }
            PullEvent::Comment {
                content, byte_end, ..
            } => {
                self.add_child(limits.child_weights.comment, byte_end)?;
                limits.comment.check_length(&content)?;
            }
            PullEvent::ProcessingInstruction { pi, byte_end, .. } => {
                self.add_child(limits.child_weights.instruction, byte_end)?;
                limits.instruction_target.check_length(&pi.target)?;
                limits
                    .instruction_data
                    .check_length(&pi.data.unwrap_or_default())?;
            }
            PullEvent::XmlDeclaration(declared) => {
                check_encoding(declared.encoding.as_deref().unwrap_or("utf-8"))?
            }
            // The parser refuses a DTD, and namespaces are checked at `StartElement`.
            PullEvent::Doctype(_) | PullEvent::StartNamespace { .. } | PullEvent::EndNamespace => {}
        }
        Ok(())
    }

    /// Moves the position to `byte_end`, and adds `weight` to the open element's child count.
    fn add_child(&mut self, weight: usize, byte_end: usize) -> Result<(), XmlThreat> {
        self.position = byte_end;
        let Some(children) = self.child_counts.last_mut() else {
            return Ok(());
        };
        *children += weight;
        self.limits.children.check(*children)
    }
}
