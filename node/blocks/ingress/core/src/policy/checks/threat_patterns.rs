//! `RegularExpressionProtection`: refuses a message in whose parts a pattern is found.

use callboard_util::work::WorkBudget;
use http::HeaderName;
use percent_encoding::percent_decode_str;

use super::elements::{refuse_others, source_message};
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

const KIND: &str = "regularexpressionprotection";
/// How many characters of the input a fault shows.
const SHOWN: usize = 100;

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
    /// As the bundle writes them, and compiled.
    patterns: Vec<(String, JavaRegex)>,
}

/// A message whose body is parsed once for all rules. `None`: no rule reads the body in this
/// format.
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
        refuse_others(element, "Source IgnoreUnresolvedVariables", parts, compiler);
        let source = compiler.variable(element.text_of("Source").unwrap_or("message"));
        let mut rules = Vec::new();
        for child in element.children.iter().filter(|child| !child.is_blank()) {
            if ["FormParam", "JSONPayload", "XMLPayload"].contains(&&*child.name) {
                compiler.names.read_body(source);
            }
            for (holder, part) in searched_parts(child, compiler) {
                match part {
                    Ok(part) => rules.push(ThreatRule {
                        part,
                        patterns: patterns(holder, compiler),
                    }),
                    Err(why) => compiler
                        .problems
                        .error(format!("line {}: {why}", holder.line)),
                }
            }
        }
        if rules.is_empty() {
            compiler.problems.named(
                "NothingToEnforce",
                format!("line {}: it names no part to search", element.line),
            );
        }
        // Each pattern searches each value, all in one step.
        compiler.names.is_costly = true;
        Self {
            source,
            rules,
            ignores_unresolved: element.flag_of("IgnoreUnresolvedVariables", false),
        }
    }

    pub fn run(&self, step: &str, state: &FlowState) -> Result<(), FlowFault> {
        let message = source_message(self.source, KIND, step, state)?;
        let has_json = self
            .rules
            .iter()
            .any(|rule| matches!(rule.part, SearchedPart::Json(_)));
        let has_xml = self
            .rules
            .iter()
            .any(|rule| matches!(rule.part, SearchedPart::Xml(_)));
        let json = if has_json {
            body_of(message, "json")
        } else {
            None
        };
        let json = json
            .as_deref()
            .map(|text| strict_json::parse(text, &state.budget))
            .transpose();
        let text = if has_xml {
            body_of(message, "xml")
        } else {
            None
        };
        let xml = text
            .as_deref()
            .map(|text| xml::parse(text, &state.budget))
            .transpose();
        let searched = SearchedMessage {
            message,
            json: json.map_err(|_| failed(step, "the body is no JSON, or has a name twice"))?,
            xml: xml.map_err(|_| failed(step, "the body is no XML"))?,
        };
        self.rules
            .iter()
            .try_for_each(|rule| self.search(rule, &searched, step, state))
    }

    /// Searches every value of a name, because servers differ in which one they use.
    fn search(
        &self,
        rule: &ThreatRule,
        searched: &SearchedMessage<'_>,
        step: &str,
        state: &FlowState,
    ) -> Result<(), FlowFault> {
        let message = searched.message;
        let budget = &state.budget;
        let unread = |error: DocumentError| failed(step, &error.to_string());
        match &rule.part {
            SearchedPart::Path => {
                let decoded = percent_decode_str(&message.path)
                    .decode_utf8_lossy()
                    .into_owned();
                rule.search([message.path.clone(), decoded], step, budget)
            }
            SearchedPart::Query(name) => {
                rule.search(pairs::values(&message.query, name), step, budget)
            }
            SearchedPart::Form(name) => {
                // One byte that is no UTF-8 must not hide the form.
                let form = body_of(message, "x-www-form-urlencoded").unwrap_or_default();
                rule.search(pairs::values(&form, name), step, budget)
            }
            SearchedPart::Header(name) => {
                let lines = message.headers.get_all(name).into_iter();
                let lines = lines.map(|line| String::from_utf8_lossy(line.as_bytes()).into_owned());
                rule.search(lines.chain(message.header_values(name)), step, budget)
            }
            SearchedPart::Variable(variable) => match state.text(*variable) {
                None if !self.ignores_unresolved => {
                    let text = format!(
                        "Failed to resolve variable {}",
                        state.names().name(*variable)
                    );
                    Err(FlowFault::of_step(KIND, "VariableResolutionFailed", text))
                }
                value => rule.search(value, step, budget),
            },
            SearchedPart::Json(query) => {
                let Some(document) = &searched.json else {
                    return Ok(());
                };
                rule.search(
                    query.find(document, JsonResult::Each).map_err(unread)?,
                    step,
                    budget,
                )
            }
            SearchedPart::Xml(query) => {
                let Some(document) = &searched.xml else {
                    return Ok(());
                };
                rule.search(
                    query.find(document, XpathType::EachText).map_err(unread)?,
                    step,
                    budget,
                )
            }
        }
    }
}

/// `None`: the body is empty, or its content type does not have `kind`.
fn body_of(message: &HttpMessage, kind: &str) -> Option<String> {
    message
        .text()
        .filter(|text| !text.is_empty() && !message.has_other_type(kind))
}

impl ThreatRule {
    fn search(
        &self,
        texts: impl IntoIterator<Item = String>,
        step: &str,
        budget: &WorkBudget,
    ) -> Result<(), FlowFault> {
        for text in texts {
            for (written, pattern) in &self.patterns {
                if pattern.is_match(&text, budget)? {
                    let input: String = text.chars().take(SHOWN).collect();
                    let text = format!(
                        "Regular Expression Threat Detected in {step}: regex: {written} input: \
                         {input}"
                    );
                    return Err(FlowFault::of_step(KIND, "ThreatDetected", text));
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
        path.text_of("Expression")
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
            refuse_others(child, "", "JSONPath", compiler);
            let query = |path: &'a XmlElement| {
                expression(path)
                    .and_then(JsonQuery::parse)
                    .map(SearchedPart::Json)
            };
            return child
                .all("JSONPath")
                .map(|path| (path, query(path)))
                .collect();
        }
        "XMLPayload" => {
            refuse_others(child, "Namespaces", "XPath", compiler);
            let declared = child
                .child("Namespaces")
                .into_iter()
                .flat_map(|all| all.all("Namespace"));
            let namespaces: Vec<(String, String)> = declared
                .map(|one| {
                    (
                        one.attribute("prefix").unwrap_or_default().to_owned(),
                        one.trimmed().to_owned(),
                    )
                })
                .collect();
            let query = |path: &'a XmlElement| {
                expression(path).and_then(|text| XmlQuery::parse(text, &namespaces))
            };
            return child
                .all("XPath")
                .map(|path| (path, query(path).map(SearchedPart::Xml)))
                .collect();
        }
        _ => return Vec::new(),
    };
    vec![(child, part)]
}

fn patterns(holder: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Vec<(String, JavaRegex)> {
    refuse_others(holder, "Expression Type", "Pattern", compiler);
    if !holder.all("Pattern").any(XmlElement::has_text) {
        compiler.problems.named(
            "NoPatternsToEnforce",
            format!("line {}: it needs a Pattern", holder.line),
        );
    }
    let mut compiled = Vec::new();
    for pattern in holder.all("Pattern").filter(|pattern| pattern.has_text()) {
        let flags = if pattern.flag("ignoreCase", false) {
            "(?i)"
        } else {
            ""
        };
        match JavaRegex::new(&format!("{flags}{}", pattern.trimmed())) {
            Ok(regex) => compiled.push((pattern.trimmed().to_owned(), regex)),
            Err(why) => compiler.problems.named(
                "InvalidRegularExpression",
                format!("line {}: {why}", pattern.line),
            ),
        }
    }
    compiled
}

fn failed(step: &str, why: &str) -> FlowFault {
    let text = format!(
        "Failed to execute the RegularExpressionProtection StepDefinition {step}. Reason: {why}"
    );
    FlowFault::of_step(KIND, "ExecutionFailed", text)
}
