//! The `RegularExpressionProtection` policy: refuses a message if a pattern, such as one for SQL
//! injection, matches its path, a parameter, a header, a value in its body, or a flow variable.

use callboard_util::work::WorkBudget;
use http::HeaderName;
use percent_encoding::percent_decode_str;

use super::elements::{refuse_unknown_children, source_message};
use super::strict_json;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::extract::java_regex::JavaRegex;
use crate::extract::json::{JsonDocument, JsonQuery};
use crate::extract::xml::{self, XmlDocument, XmlQuery};
use crate::extract::{DocumentError, JsonResult, XpathType};
use crate::fault::FlowFault;
use crate::message::{HttpMessage, pairs};
use crate::variable::{FlowState, VariableId};

/// The part of a fault's code after `steps.`.
const KIND: &str = "regularexpressionprotection";
/// How many characters of the input a fault shows.
const MAX_QUOTED_CHARS: usize = 100;

#[derive(Debug, Clone)]
enum SearchedPart {
    Path,
    Query(String),
    Form(String),
    Header(HeaderName),
    Variable(VariableId),
    Json(JsonQuery),
    Xml(XmlQuery),
}

#[derive(Debug, Clone)]
struct ThreatRule {
    part: SearchedPart,
    /// Each pattern as the bundle writes it, and in compiled form.
    patterns: Vec<(String, JavaRegex)>,
}

/// A message whose body is parsed once for all rules. `json` or `xml` is `None` if no rule reads
/// that format, or the message has no such body.
struct SearchedMessage<'a> {
    message: &'a HttpMessage,
    json: Option<JsonDocument<'a>>,
    xml: Option<XmlDocument<'a>>,
}

#[derive(Debug, Clone)]
pub struct ThreatPatterns {
    source: VariableId,
    rules: Vec<ThreatRule>,
    ignores_unresolved: bool,
}

impl ThreatPatterns {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let parts = "URIPath QueryParam FormParam Header Variable JSONPayload XMLPayload";
        refuse_unknown_children(element, "Source IgnoreUnresolvedVariables", parts, compiler);
        let source = compiler.variable(element.child_text("Source").unwrap_or("message"));

        let mut rules = Vec::new();
        for child in element.children.iter().filter(|child| !child.is_blank()) {
            if ["FormParam", "JSONPayload", "XMLPayload"].contains(&&*child.name) {
                compiler.names.read_body(source);
            }
            for (rule_element, part) in searched_parts(child, compiler) {
                match part {
                    Ok(part) => rules.push(ThreatRule {
                        part,
                        patterns: compile_patterns(rule_element, compiler),
                    }),
                    Err(reason) => compiler
                        .problems
                        .error(format!("line {}: {reason}", rule_element.line)),
                }
            }
        }

        if rules.is_empty() {
            compiler.problems.error_with_code(
                "NothingToEnforce",
                format!("line {}: it names no part to search", element.line),
            );
        }

        // Every pattern runs over every value without a pause, which can take long.
        compiler.names.is_costly = true;
        Self {
            source,
            rules,
            ignores_unresolved: element.child_flag("IgnoreUnresolvedVariables", false),
        }
    }

    pub fn run(&self, step: &str, state: &FlowState) -> Result<(), FlowFault> {
        let message = source_message(self.source, KIND, step, state)?;
        let has_json_rule = self
            .rules
            .iter()
            .any(|rule| matches!(rule.part, SearchedPart::Json(_)));
        let has_xml_rule = self
            .rules
            .iter()
            .any(|rule| matches!(rule.part, SearchedPart::Xml(_)));

        let json_text = if has_json_rule {
            body_text(message, "json")
        } else {
            None
        };
        let json = json_text
            .as_deref()
            .map(|json_text| strict_json::parse(json_text, &state.budget))
            .transpose();

        let xml_text = if has_xml_rule {
            body_text(message, "xml")
        } else {
            None
        };
        let xml = xml_text
            .as_deref()
            .map(|xml_text| xml::parse(xml_text, &state.budget))
            .transpose();

        let searched = SearchedMessage {
            message,
            json: json
                .map_err(|_| execution_failed(step, "the body is no JSON, or has a name twice"))?,
            xml: xml.map_err(|_| execution_failed(step, "the body is no XML"))?,
        };
        for rule in &self.rules {
            self.apply_rule(rule, &searched, step, state)?;
        }
        Ok(())
    }

    /// Applies a rule to its part of the message. If a parameter or header is repeated, every value
    /// is searched, because servers differ in which one they use.
    fn apply_rule(
        &self,
        rule: &ThreatRule,
        searched: &SearchedMessage<'_>,
        step: &str,
        state: &FlowState,
    ) -> Result<(), FlowFault> {
        let message = searched.message;
        let budget = &state.budget;
        let query_fault = |error: DocumentError| execution_failed(step, &error.to_string());

        match &rule.part {
            SearchedPart::Path => {
                let decoded = percent_decode_str(&message.path)
                    .decode_utf8_lossy()
                    .into_owned();
                rule.refuse_matches([message.path.clone(), decoded], step, budget)
            }
            SearchedPart::Query(name) => {
                rule.refuse_matches(pairs::values(&message.query, name), step, budget)
            }
            SearchedPart::Form(name) => {
                // The body is read as lossy text, so that invalid UTF-8 cannot hide the form.
                let form = body_text(message, "x-www-form-urlencoded").unwrap_or_default();
                rule.refuse_matches(pairs::values(&form, name), step, budget)
            }
            SearchedPart::Header(name) => {
                // Both the whole lines and their single values are searched.
                let lines = message.headers.get_all(name).into_iter();
                let lines = lines.map(|line| String::from_utf8_lossy(line.as_bytes()).into_owned());
                rule.refuse_matches(lines.chain(message.header_values(name)), step, budget)
            }
            SearchedPart::Variable(variable) => match state.text(*variable) {
                None if !self.ignores_unresolved => {
                    let text = format!(
                        "Failed to resolve variable {}",
                        state.names().name(*variable)
                    );
                    Err(FlowFault::for_step(KIND, "VariableResolutionFailed", text))
                }
                value => rule.refuse_matches(value, step, budget),
            },
            SearchedPart::Json(query) => {
                let Some(document) = &searched.json else {
                    return Ok(());
                };
                rule.refuse_matches(
                    query
                        .find(document, JsonResult::Each)
                        .map_err(query_fault)?,
                    step,
                    budget,
                )
            }
            SearchedPart::Xml(query) => {
                let Some(document) = &searched.xml else {
                    return Ok(());
                };
                rule.refuse_matches(
                    query
                        .find(document, XpathType::EachText)
                        .map_err(query_fault)?,
                    step,
                    budget,
                )
            }
        }
    }
}

/// Returns the body as text, or `None` if it is empty or its content type does not contain `kind`.
fn body_text(message: &HttpMessage, kind: &str) -> Option<String> {
    message
        .text()
        .filter(|text| !text.is_empty() && !message.has_other_type(kind))
}

impl ThreatRule {
    /// Fails with the fault `ThreatDetected` if a pattern matches one of `texts`.
    fn refuse_matches(
        &self,
        texts: impl IntoIterator<Item = String>,
        step: &str,
        budget: &WorkBudget,
    ) -> Result<(), FlowFault> {
        for text in texts {
            for (pattern_text, pattern) in &self.patterns {
                if pattern.is_match(&text, budget)? {
                    let input: String = text.chars().take(MAX_QUOTED_CHARS).collect();
                    let text = format!(
                        "Regular Expression Threat Detected in {step}: regex: {pattern_text} input: \
                         {input}"
                    );
                    return Err(FlowFault::for_step(KIND, "ThreatDetected", text));
                }
            }
        }
        Ok(())
    }
}

/// The parts that a child of the policy names, each with the element that has its patterns.
fn searched_parts<'a>(
    child: &'a XmlElement,
    compiler: &mut BundleCompiler<'_>,
) -> Vec<(&'a XmlElement, Result<SearchedPart, String>)> {
    let name = child
        .attribute("name")
        .filter(|name| !name.is_empty())
        .ok_or_else(|| "it needs a name".to_owned());
    let expression = |path: &'a XmlElement| {
        path.child_text("Expression")
            .ok_or("it needs an Expression".to_owned())
    };

    let part = match &*child.name {
        "URIPath" => Ok(SearchedPart::Path),
        "QueryParam" => name.map(|name| SearchedPart::Query(name.to_owned())),
        "FormParam" => name.map(|name| SearchedPart::Form(name.to_owned())),
        "Variable" => name.map(|name| SearchedPart::Variable(compiler.variable(name))),
        "Header" => name
            .and_then(|name| {
                HeaderName::from_bytes(name.as_bytes()).map_err(|error| error.to_string())
            })
            .map(SearchedPart::Header),
        "JSONPayload" => {
            refuse_unknown_children(child, "", "JSONPath", compiler);
            let query = |path: &'a XmlElement| {
                expression(path)
                    .and_then(JsonQuery::parse)
                    .map(SearchedPart::Json)
            };
            return child
                .children_named("JSONPath")
                .map(|path| (path, query(path)))
                .collect();
        }
        "XMLPayload" => {
            refuse_unknown_children(child, "Namespaces", "XPath", compiler);
            let declared = child
                .child("Namespaces")
                .into_iter()
                .flat_map(|list| list.children_named("Namespace"));
            let namespaces: Vec<(String, String)> = declared
                .map(|namespace| {
                    (
                        namespace.attribute("prefix").unwrap_or_default().to_owned(),
                        namespace.trimmed_text().to_owned(),
                    )
                })
                .collect();
            let query = |path: &'a XmlElement| {
                expression(path).and_then(|text| XmlQuery::parse(text, &namespaces))
            };
            return child
                .children_named("XPath")
                .map(|path| (path, query(path).map(SearchedPart::Xml)))
                .collect();
        }
        _ => return Vec::new(),
    };
    vec![(child, part)]
}

fn compile_patterns(
    rule_element: &XmlElement,
    compiler: &mut BundleCompiler<'_>,
) -> Vec<(String, JavaRegex)> {
    refuse_unknown_children(rule_element, "Expression Type", "Pattern", compiler);
    if !rule_element
        .children_named("Pattern")
        .any(XmlElement::has_text)
    {
        compiler.problems.error_with_code(
            "NoPatternsToEnforce",
            format!("line {}: it needs a Pattern", rule_element.line),
        );
    }

    let mut compiled = Vec::new();
    for pattern in rule_element
        .children_named("Pattern")
        .filter(|pattern| pattern.has_text())
    {
        let flags = if pattern.attribute_flag("ignoreCase", false) {
            "(?i)"
        } else {
            ""
        };
        match JavaRegex::new(&format!("{flags}{}", pattern.trimmed_text())) {
            Ok(regex) => compiled.push((pattern.trimmed_text().to_owned(), regex)),
            Err(reason) => compiler.problems.error_with_code(
                "InvalidRegularExpression",
                format!("line {}: {reason}", pattern.line),
            ),
        }
    }
    compiled
}

fn execution_failed(step: &str, reason: &str) -> FlowFault {
    let text = format!(
        "Failed to execute the RegularExpressionProtection StepDefinition {step}. Reason: {reason}"
    );
    FlowFault::for_step(KIND, "ExecutionFailed", text)
}
