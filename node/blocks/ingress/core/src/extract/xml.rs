//! Evaluates XPath 1.0 (W3C, 1999) on message bodies. Documents with a DTD are refused.
//!
//! A client chooses the body, so the work is charged to its request's budget. An expression whose
//! cost is not known in advance runs in a child process, which the node can kill (`isolated.rs`).

use std::sync::{Arc, LazyLock};

use callboard_util::work::{WorkBudget, WorkMemory};
use regex::Regex;
use uppsala::{Document, Parser, XPathEvaluator, XPathValue};

use super::error::DocumentError;
use super::isolated::{IsolatedEvaluation, XpathType};
use super::limited;
use crate::xml_shape::{MAX_DEPTH, XmlShape};

/// The maximum length of an expression, in bytes. The evaluator recurses for each operator, and a
/// request may choose a part of the expression.
const MAX_EXPRESSION: usize = 4 << 10;

/// Matches a path that only descends. Its predicates are positions, or compare a child or a name
/// with a literal. The cost of such a path is known in advance.
static PLAIN_PATH: LazyLock<Regex> = LazyLock::new(|| {
    let name = r"(@?([A-Za-z_][\w.-]*:)?([A-Za-z_][\w.-]*|\*)|(text|name|local-name|last)\(\)|\.)";
    let step = format!(r#"{name}(\[(\d+|{name}( *= *((?u:'[^']*'|"[^"]*")|\d+))?)\])*"#);
    Regex::new(&format!("(?-u)^/?/?{step}(//?{step})*$")).expect("a constant pattern")
});

/// A parsed message. Its tree counts against the node's memory limit for bodies.
pub struct XmlDocument<'a> {
    pub(super) tree: Document<'a>,
    shape: XmlShape<'a>,
    budget: WorkBudget,
    _memory: WorkMemory,
}

/// An XPath expression with its namespaces. Clones share the compiled expression.
#[derive(Clone)]
pub(crate) struct XmlQuery {
    expression: String,
    namespaces: Vec<(String, String)>,
    evaluator: Arc<XPathEvaluator>,
    /// Whether the result is a node set, rather than a number, a text or a boolean.
    pub finds_nodes: bool,
    /// Whether its cost is unknown in advance, so that it must run in a child process.
    pub is_costly: bool,
}

impl std::fmt::Debug for XmlQuery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("XmlQuery").field(&self.expression).finish()
    }
}

impl XmlQuery {
    /// Compiles an expression.
    ///
    /// # Errors
    ///
    /// The text is not a valid XPath.
    pub fn parse(expression: &str, namespaces: &[(String, String)]) -> Result<Self, String> {
        let expression = expression.trim();
        if expression.len() > MAX_EXPRESSION {
            return Err(format!(
                "{expression:.40}: an XPath has at most {MAX_EXPRESSION} bytes"
            ));
        }

        let mut evaluator = XPathEvaluator::new();
        for (prefix, uri) in namespaces {
            evaluator.add_namespace(prefix, uri);
        }

        // The library checks an expression only when it evaluates it, so it is tried on a minimal
        // document.
        let probe = parse("<a/>", &WorkBudget::default())
            .map_err(|error| error.to_string())?
            .tree;
        let found = evaluator.evaluate(&probe, probe.root(), expression);
        let found = found.map_err(|error| format!("{expression}: {error}"))?;

        Ok(Self {
            expression: expression.to_owned(),
            namespaces: namespaces.to_vec(),
            // The budget replaces the library's limit, whose error looks like that of a wrong
            // expression.
            evaluator: Arc::new(evaluator.with_max_node_visits(usize::MAX)),
            finds_nodes: matches!(found, XPathValue::NodeSet(_)),
            is_costly: expression.matches("//").count() > 1 || !PLAIN_PATH.is_match(expression),
        })
    }

    /// Returns the single result, or `None` if the query finds nothing or fails.
    pub fn find_text(&self, document: &XmlDocument<'_>, result_type: XpathType) -> Option<String> {
        self.find(document, result_type).ok()?.pop()
    }

    /// Evaluates the query, in a child process if it is costly.
    pub fn find(
        &self,
        document: &XmlDocument<'_>,
        result_type: XpathType,
    ) -> Result<Vec<String>, DocumentError> {
        if self.is_costly {
            let Self {
                expression,
                namespaces,
                ..
            } = self.clone();
            let evaluation = IsolatedEvaluation::XPath {
                expression,
                namespaces,
                wanted: result_type,
            };
            return evaluation.run(document.shape.text, &document.budget);
        }

        // The path itself, each predicate and each `.` step may read the whole document once.
        let passes =
            1 + self.expression.matches('[').count() + self.expression.matches("/.").count();
        document
            .budget
            .spend(passes as u64 * (document.shape.text_steps + 8 * document.shape.nodes))?;
        self.find_in_process(document, result_type)
    }

    pub(super) fn find_in_process(
        &self,
        document: &XmlDocument<'_>,
        result_type: XpathType,
    ) -> Result<Vec<String>, DocumentError> {
        let tree = &document.tree;
        let found = self
            .evaluator
            .evaluate(tree, tree.root(), &self.expression)
            .map_err(DocumentError::invalid)?;

        if let XPathValue::NodeSet(nodes) = &found {
            if result_type == XpathType::EachText || nodes.is_empty() {
                let texts = nodes
                    .iter()
                    .map(|node| XPathValue::NodeSet(vec![*node]).to_string_value(tree));
                return Ok(limited::collect(texts, &document.budget)?);
            }
            if result_type == XpathType::Nodes && tree.element(nodes[0]).is_some() {
                return Ok(limited::collect(
                    [tree.node_to_xml(nodes[0])],
                    &document.budget,
                )?);
            }
        }

        Ok(vec![match result_type {
            XpathType::Text | XpathType::EachText | XpathType::Nodes => found.to_string_value(tree),
            XpathType::Boolean => found.to_boolean().to_string(),
            XpathType::Number => XPathValue::Number(found.to_number(tree)).to_string_value(tree),
        }])
    }
}

/// Parses a document. Its queries use the same budget.
///
/// # Errors
///
/// The text is not an XML document, has a DTD, or is over the budget.
pub fn parse<'a>(text: &'a str, budget: &WorkBudget) -> Result<XmlDocument<'a>, DocumentError> {
    let (shape, memory) = XmlShape::measure_and_charge(text.trim_start(), budget)?;
    let parser = Parser::new()
        .with_max_depth(MAX_DEPTH)
        .with_forbid_dtd(true);
    let mut tree = parser.parse(shape.text).map_err(DocumentError::invalid)?;
    tree.prepare_xpath();

    Ok(XmlDocument {
        tree,
        shape,
        budget: budget.clone(),
        _memory: memory,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::work::budget;

    #[test]
    fn only_a_path_that_goes_down_has_a_known_cost() {
        let is_costly = |expression: &str| XmlQuery::parse(expression, &[]).unwrap().is_costly;
        for plain in [
            "/s:a/b[@id='ü']/text()",
            "//b[2]/@c",
            "/*[local-name() = \"a\"]//b[last()]",
        ] {
            assert!(!is_costly(plain), "{plain}");
        }
        for costly in [
            "//a//a",
            "//a[b=c]",
            "//a[..='x']",
            "//a[/r='x']",
            "//a/following::a",
            "concat(/a,/a)",
            "//a/..",
        ] {
            assert!(is_costly(costly), "{costly}");
        }
    }

    #[test]
    fn expressions_find_texts_numbers_and_elements() {
        let document = parse(
            "<s:a xmlns:s='urn:s'><b id='1'>x</b><b id='2'>3</b></s:a>",
            &budget(),
        )
        .unwrap();
        let namespaces = [("p".to_owned(), "urn:s".to_owned())];
        for (expression, wanted, found) in [
            ("/p:a/b[@id='2']/text()", XpathType::Text, Some("3")),
            ("/p:a/b/@id", XpathType::Text, Some("1")),
            ("count(//b)", XpathType::Number, Some("2")),
            ("//b[2] > 2", XpathType::Boolean, Some("true")),
            ("//b[1]", XpathType::Nodes, Some("<b id=\"1\">x</b>")),
            ("//c", XpathType::Text, None),
        ] {
            let query = XmlQuery::parse(expression, &namespaces).unwrap();
            assert_eq!(
                query.find_text(&document, wanted).as_deref(),
                found,
                "{expression}"
            );
        }
        for broken in ["", "//b[", "/a/b("] {
            assert!(XmlQuery::parse(broken, &[]).is_err(), "{broken}");
        }
    }
}
