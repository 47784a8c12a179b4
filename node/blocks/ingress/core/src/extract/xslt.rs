//! Checks and runs the stylesheets of bundles (XSLT 1.0, W3C, 1999). A transformation can take any
//! time, so it always runs in a child process, which the node can kill (`isolated.rs`).

use std::sync::Arc;

use callboard_util::work::WorkBudget;
use parking_lot::Mutex;
use uppsala::xslt::ParameterValue;
use uppsala::{Document, NodeId, Stylesheet, XSLT_NAMESPACE};

use super::error::DocumentError;
use super::isolated::IsolatedEvaluation;
use super::xml;
use crate::xml_shape::XmlShape;

const MAX_INPUT_BYTES: u64 = 1 << 20;
/// The maximum number of nodes that the engine visits in one expression.
const MAX_INPUT_NODES: u64 = 100_000;
const MAX_OUTPUT_BYTES: usize = 4 << 20;
/// The limit for all nodes that one transformation makes, also for temporary ones.
const MAX_TREE_BYTES: usize = 16 << 20;
/// The deepest nesting of templates. It is enough to copy the deepest document.
const MAX_DEPTH: u32 = 104;
/// The elements that the engine runs. It would skip some others without an error.
const ELEMENTS: &str = "stylesheet transform output strip-space template param variable \
                        with-param apply-templates call-template value-of text if choose when \
                        otherwise for-each copy copy-of element attribute comment \
                        processing-instruction";
/// The functions that the engine has, and the other words that may stand before a parenthesis.
const FUNCTIONS: &str = "last position current lang count local-name namespace-uri name string \
                         concat starts-with contains substring substring-before substring-after \
                         string-length normalize-space translate not true false boolean number \
                         sum floor ceiling round id text comment processing-instruction node and \
                         or div mod";

/// The text of a stylesheet that the engine can run.
#[derive(Debug, Clone)]
pub struct XsltSheet(Arc<str>);

impl XsltSheet {
    pub fn parse(text: &str) -> Result<Self, DocumentError> {
        compile(text).map(|_| Self(text.into()))
    }

    /// Transforms `input` in a child process. `parameters` holds the names and values for
    /// `xsl:param`.
    pub fn transform(
        &self,
        input: &str,
        parameters: Vec<(String, String)>,
        budget: &WorkBudget,
    ) -> Result<String, DocumentError> {
        budget.check_limit(input.len() as u64, MAX_INPUT_BYTES, "bytes for XSL")?;
        let (shape, _) = XmlShape::measure_and_charge(input.trim_start(), budget)?;
        budget.check_limit(shape.nodes, MAX_INPUT_NODES, "XML nodes for XSL")?;

        let evaluation = IsolatedEvaluation::Xslt {
            sheet: self.0.to_string(),
            parameters,
        };
        Ok(evaluation.run(input, budget)?.pop().unwrap_or_default())
    }
}

pub(super) fn transform_in_process(
    sheet: &str,
    input: &str,
    parameters: Vec<(String, String)>,
) -> Result<String, DocumentError> {
    // A process mostly gets the same sheet again, so the last one stays compiled.
    static LAST: Mutex<Option<(String, Stylesheet)>> = Mutex::new(None);
    let mut last = LAST.lock();
    let (_, compiled) = match last.take().filter(|(text, _)| text == sheet) {
        Some(entry) => last.insert(entry),
        None => last.insert((sheet.to_owned(), compile(sheet)?)),
    };

    let values: Vec<_> = parameters
        .into_iter()
        .map(|(name, value)| (name, ParameterValue::String(value)))
        .collect();
    let document = xml::parse(input, &WorkBudget::default())?;
    compiled
        .transform_with_params(&document.tree, &values)
        .map_err(DocumentError::invalid)
}

fn compile(text: &str) -> Result<Stylesheet, DocumentError> {
    let document = xml::parse(text.trim_start_matches('\u{feff}'), &WorkBudget::default())?.tree;
    for node in document.descendants(document.root()) {
        if let Some(part) = find_unsupported(&document, node) {
            return Err(DocumentError::Invalid(format!("{part} does not run here")));
        }
    }

    let sheet = Stylesheet::compile(&document).map_err(DocumentError::invalid)?;
    Ok(sheet
        .set_max_depth(MAX_DEPTH)
        .set_max_output_bytes(MAX_OUTPUT_BYTES)
        .set_max_result_tree_bytes(MAX_TREE_BYTES))
}

/// Names a part of this node that the engine would skip, or would refuse only during a request.
fn find_unsupported(document: &Document<'_>, node: NodeId) -> Option<String> {
    let element = document
        .element(node)
        .filter(|it| it.name.namespace_uri.as_deref() == Some(XSLT_NAMESPACE))?;
    let name: &str = &element.name.local_name;
    if !list_contains(ELEMENTS, name) {
        return Some(format!("xsl:{name}"));
    }

    element.attributes.iter().find_map(|attribute| {
        let (key, value): (&str, &str) = (&attribute.name.local_name, &attribute.value);
        match (name, key) {
            (
                _,
                "mode"
                | "use-attribute-sets"
                | "separator"
                | "xpath-default-namespace"
                | "use-when"
                | "tunnel",
            )
            | ("element", "namespace")
            | ("attribute" | "comment" | "processing-instruction" | "copy", "select") => {
                Some(format!("{key} of xsl:{name}"))
            }
            ("strip-space", "elements") if value != "*" => {
                Some("xsl:strip-space with names".to_owned())
            }
            (_, "select" | "test" | "match") => {
                unknown_function(value).map(|name| format!("the function {name}"))
            }
            (_, _) => None,
        }
    })
}

/// Finds the first function in an expression that the engine does not support.
fn unknown_function(expression: &str) -> Option<&str> {
    let mut quote = None;
    for (index, letter) in expression.char_indices() {
        if quote == Some(letter) {
            quote = None;
        } else if quote.is_none() && matches!(letter, '"' | '\'') {
            quote = Some(letter);
        } else if quote.is_none() && letter == '(' {
            let before = expression[..index].trim_end();
            let word = before
                .rsplit(|it: char| !it.is_alphanumeric() && it != '-')
                .next()
                .unwrap_or_default();
            // The word may begin with a subtraction, as in `1-count(a)`.
            let name = word.trim_start_matches(|it: char| !it.is_alphabetic());
            if !name.is_empty() && !name.ends_with('-') && !list_contains(FUNCTIONS, name) {
                return Some(name);
            }
        }
    }
    None
}

fn list_contains(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|entry| entry == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_and_literals_are_no_functions() {
        assert_eq!(unknown_function("1-count(a) > 0 and (b = 'key(')"), None);
    }
}
