//! Apigee's `ExtractVariables` policy, which copies values from a message or a string into flow
//! variables, so that later steps and conditions can use them.
//!
//! This file evaluates JSONPath and XPath on bodies. `patterns` matches paths, headers, parameters
//! and variables.

mod patterns;

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::extract::java_regex::pay_for_pattern;
use crate::extract::json::{JsonDocument, JsonQuery};
use crate::extract::xml::{self, XmlQuery};
use crate::extract::{JsonResult, XpathType};
use crate::fault::FlowFault;
use crate::template::MessageTemplate;
use crate::variable::state::HeldKind;
use crate::variable::{FlowState, FlowValue, VariableId};
use patterns::{TextPatterns, parse_patterns};

/// The policy's name in fault codes.
const KIND: &str = "extractvariables";

/// The type that an extracted value is cast to.
#[derive(Debug, Clone, Copy)]
enum ValueType {
    Text,
    Boolean,
    Integer,
    Float,
}

/// An error while extracting values from a JSON or XML document.
enum ExtractError {
    /// The document or a query on it is invalid.
    Document(String),
    /// A value does not have the type that its variable declares.
    Cast(String),
}

impl From<String> for ExtractError {
    fn from(reason: String) -> Self {
        Self::Document(reason)
    }
}

/// A JSONPath expression.
#[derive(Debug, Clone)]
enum JsonSource {
    Query(JsonQuery),
    /// A path that contains variables, so it is parsed for each request.
    Template(MessageTemplate),
}

/// A compiled `ExtractVariables` policy.
#[derive(Debug, Clone)]
pub struct ExtractVariables {
    source: VariableId,
    clears_payload: bool,
    ignores_unresolved: bool,
    text_patterns: Vec<TextPatterns>,
    json_variables: Vec<(VariableId, JsonSource, ValueType)>,
    xml_variables: Vec<(VariableId, XmlQuery, XpathType, ValueType)>,
    /// `stopPayloadProcessing`: the extraction from XML ends with the first value.
    stops_at_first_xml_value: bool,
}

impl ExtractVariables {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let prefix = element
            .child_text("VariablePrefix")
            .map(|prefix| format!("{prefix}."))
            .unwrap_or_default();

        let source = element.child_text("Source").unwrap_or("message");
        let reads_body = ["JSONPayload", "XMLPayload", "FormParam"]
            .iter()
            .any(|name| element.child(name).is_some());
        let source = if reads_body {
            compiler.message(source)
        } else {
            compiler.variable(source)
        };

        let mut policy = Self {
            source,
            clears_payload: element
                .child("Source")
                .is_some_and(|source| source.attribute_flag("clearPayload", false)),
            ignores_unresolved: element.child_flag("IgnoreUnresolvedVariables", false),
            text_patterns: Vec::new(),
            json_variables: Vec::new(),
            xml_variables: Vec::new(),
            stops_at_first_xml_value: element
                .child("XMLPayload")
                .is_some_and(|xml| xml.attribute_flag("stopPayloadProcessing", false)),
        };

        for child in &element.children {
            match &*child.name {
                // Proxy editors leave empty payload elements behind, so these are not errors.
                "JSONPayload" | "XMLPayload" if child.is_blank() => {}
                "JSONPayload" => policy
                    .json_variables
                    .extend(parse_json_variables(child, &prefix, compiler)),
                "XMLPayload" => policy
                    .xml_variables
                    .extend(parse_xml_variables(child, &prefix, compiler)),
                _ => policy
                    .text_patterns
                    .extend(parse_patterns(child, &prefix, compiler)),
            }
        }

        if policy.text_patterns.is_empty()
            && policy.json_variables.is_empty()
            && policy.xml_variables.is_empty()
        {
            let step = compiler.policy_name.clone();
            compiler
                .problems
                .error_with_code("NothingToExtract", format!("{step} extracts nothing"));
        }
        policy
    }

    /// Sets the extracted variables, and then clears the source's body if the policy says so.
    pub fn run(&self, step: &str, state: &mut FlowState) -> Result<(), FlowFault> {
        let fault = |code: &str, text: String| Err(FlowFault::for_step(KIND, code, text));
        if state.held_kind(self.source) == HeldKind::Nothing {
            let name = state.names().name(self.source);
            return match self.ignores_unresolved {
                true => Ok(()),
                false => {
                    let text =
                        format!("{name} message is not available for ExtractVariable: {step}");
                    fault("SourceMessageNotAvailable", text)
                }
            };
        }

        let result = self.extract(step, state);
        if self.clears_payload
            && let Some(message) = state.message_mut(self.source)
        {
            message.clear_content();
        }
        result
    }

    fn extract(&self, step: &str, state: &mut FlowState) -> Result<(), FlowFault> {
        let fault = |code: &str, text: String| Err(FlowFault::for_step(KIND, code, text));
        for patterns in &self.text_patterns {
            for (variable, value) in patterns.find(self.source, state)? {
                state.set(variable, value);
            }
        }

        if self.json_variables.is_empty() && self.xml_variables.is_empty() {
            return Ok(());
        }

        let body = state.text(self.source).unwrap_or_default();
        let result = self
            .extract_json(&body, state)
            .and_then(|()| self.extract_xml(&body, state));
        match result {
            Ok(()) => Ok(()),
            Err(ExtractError::Document(reason)) => fault(
                "ExecutionFailed",
                format!("Failed to execute the ExtractVariables: {step}: {reason}"),
            ),
            Err(ExtractError::Cast(reason)) => fault("UnableToCast", reason),
        }
    }

    /// Returns the parsed document, or `None` if the body should be skipped.
    ///
    /// A parse error is ignored if the content type names a format other than `format`.
    fn document_or_skip<T, E>(
        &self,
        parsed: Result<T, E>,
        format: &str,
        state: &FlowState,
    ) -> Result<Option<T>, E> {
        let has_other_type = state
            .message(self.source)
            .is_some_and(|message| message.has_other_type(format));
        if has_other_type {
            Ok(parsed.ok())
        } else {
            parsed.map(Some)
        }
    }

    fn extract_json(&self, body: &str, state: &mut FlowState) -> Result<(), ExtractError> {
        if self.json_variables.is_empty() {
            return Ok(());
        }

        let parsed = JsonDocument::parse(body, &state.budget).map_err(|error| error.to_string());
        let Some(document) = self.document_or_skip(parsed, "json", state)? else {
            return Ok(());
        };

        for (variable, source, value_type) in &self.json_variables {
            let text = match source {
                JsonSource::Query(query) => query.find_text(&document, JsonResult::All),
                JsonSource::Template(path) => {
                    let ignores_unresolved = true;
                    let path = path
                        .render(state, ignores_unresolved)
                        .map_err(|error| error.to_string())?;
                    pay_for_pattern(&path, &state.budget).map_err(|error| error.to_string())?;
                    JsonQuery::parse(&path)?.find_text(&document, JsonResult::All)
                }
            };
            if let Some(text) = text {
                state.set(*variable, value_type.cast(text)?);
            }
        }
        Ok(())
    }

    fn extract_xml(&self, body: &str, state: &mut FlowState) -> Result<(), ExtractError> {
        if self.xml_variables.is_empty() {
            return Ok(());
        }

        let parsed = xml::parse(body, &state.budget).map_err(|error| error.to_string());
        let Some(document) = self.document_or_skip(parsed, "xml", state)? else {
            return Ok(());
        };

        for (variable, query, xpath_type, value_type) in &self.xml_variables {
            if let Some(text) = query.find_text(&document, *xpath_type) {
                state.set(*variable, value_type.cast(text)?);
                if self.stops_at_first_xml_value {
                    break;
                }
            }
        }
        Ok(())
    }
}

impl ValueType {
    fn parse(name: Option<&str>) -> Self {
        match name.unwrap_or_default().to_ascii_lowercase().as_str() {
            "boolean" => Self::Boolean,
            "integer" | "long" => Self::Integer,
            "float" | "double" => Self::Float,
            _ => Self::Text,
        }
    }

    fn cast(self, text: String) -> Result<FlowValue, ExtractError> {
        let (value, name) = match self {
            Self::Text => return Ok(FlowValue::Text(text)),
            Self::Boolean => (text.parse().ok().map(FlowValue::Boolean), "boolean"),
            Self::Integer => (text.parse().ok().map(FlowValue::Integer), "integer"),
            Self::Float => (text.parse().ok().map(FlowValue::Float), "double"),
        };
        value.ok_or_else(|| ExtractError::Cast(format!("Unable to cast value {text} as {name}")))
    }
}

fn parse_json_variables(
    element: &XmlElement,
    prefix: &str,
    compiler: &mut BundleCompiler<'_>,
) -> Vec<(VariableId, JsonSource, ValueType)> {
    let mut values = Vec::new();
    for variable in element.children_named("Variable") {
        let Some(name) = variable.attribute("name").filter(|name| !name.is_empty()) else {
            compiler.problems.error_with_code(
                "MissingName",
                format!("line {}: the variable has no name", variable.line),
            );
            continue;
        };
        let Some(path) = variable.child_text("JSONPath") else {
            compiler.problems.error_with_code(
                "EmptyJSONPathExpression",
                format!("line {}: {name} has no path", variable.line),
            );
            continue;
        };

        let template = compiler.template(path);
        let source = match template.as_plain() {
            None => JsonSource::Template(template),
            Some(path) => match JsonQuery::parse(path) {
                Ok(query) => JsonSource::Query(query),
                Err(reason) => {
                    let text = format!("line {}: {reason}", variable.line);
                    compiler
                        .problems
                        .error_with_code("JSONPathCompilationFailed", text);
                    continue;
                }
            },
        };

        let id = compiler.names.output(&format!("{prefix}{name}"));
        compiler.names.is_costly |= match &source {
            JsonSource::Query(query) => query.is_costly,
            // The query is not known until a request arrives.
            JsonSource::Template(_) => true,
        };
        values.push((id, source, ValueType::parse(variable.attribute("type"))));
    }

    if element.child("Variable").is_none() {
        compiler.problems.error_with_code(
            "NoJSONPathsToEvaluate",
            format!("line {}: it names no variable", element.line),
        );
    }
    values
}

fn parse_xml_variables(
    element: &XmlElement,
    prefix: &str,
    compiler: &mut BundleCompiler<'_>,
) -> Vec<(VariableId, XmlQuery, XpathType, ValueType)> {
    let namespaces = parse_namespaces(element, compiler);
    let mut values = Vec::new();
    for variable in element.children_named("Variable") {
        let name = variable.attribute("name").unwrap_or_default();
        let Some(path) = variable.child_text("XPath") else {
            compiler.problems.error_with_code(
                "EmptyXPathExpression",
                format!("line {}: {name} has no path", variable.line),
            );
            continue;
        };

        let type_name = variable.attribute("type");
        match XmlQuery::parse(path, &namespaces) {
            Ok(query) if type_name == Some("nodeset") && !query.finds_nodes => {
                let text = format!("line {}: {path} finds no nodes", variable.line);
                compiler
                    .problems
                    .error_with_code("CannotBeConvertedToNodeset", text);
            }
            Ok(query) => {
                let xpath_type = if type_name == Some("nodeset") {
                    XpathType::Nodes
                } else {
                    XpathType::Text
                };
                let id = compiler.names.output(&format!("{prefix}{name}"));
                compiler.names.is_costly |= query.is_costly;
                values.push((id, query, xpath_type, ValueType::parse(type_name)));
            }
            Err(reason) => compiler.problems.error_with_code(
                "XPathCompilationFailed",
                format!("line {}: {reason}", variable.line),
            ),
        }
    }

    if element.child("Variable").is_none() {
        compiler.problems.error_with_code(
            "NoXPathsToEvaluate",
            format!("line {}: it names no variable", element.line),
        );
    }
    values
}

/// Parses `<Namespaces>` into pairs of prefix and URI.
fn parse_namespaces(
    element: &XmlElement,
    compiler: &mut BundleCompiler<'_>,
) -> Vec<(String, String)> {
    let mut namespaces: Vec<(String, String)> = Vec::new();
    for namespace in element
        .child("Namespaces")
        .into_iter()
        .flat_map(|list| list.children_named("Namespace"))
    {
        let prefix = namespace.attribute("prefix").unwrap_or_default();
        let uri = namespace.trimmed_text();

        let subject = format!("line {}: the prefix {prefix:?}", namespace.line);
        if namespaces.iter().any(|(other, _)| other == prefix) {
            compiler
                .problems
                .error_with_code("DuplicatePrefix", format!("{subject} is there twice"));
        } else if uri.is_empty() && !prefix.is_empty() {
            compiler.problems.error_with_code(
                "NONEmptyPrefixMappedToEmptyURI",
                format!("{subject} has no URI"),
            );
        }
        namespaces.push((prefix.to_owned(), uri.to_owned()));
    }
    namespaces
}
