//! `ExtractVariables`: takes values out of a message or a text.

use callboard_policy::path_readings::{self, AmbiguousPath};
use http::header::HeaderName;

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::condition::RequestName;
use crate::extract::java_regex::pay_for_pattern;
use crate::extract::json::{JsonDocument, JsonQuery};
use crate::extract::pattern::TextPattern;
use crate::extract::xml::{self, XmlQuery};
use crate::extract::{JsonResult, XpathType};
use crate::fault::FlowFault;
use crate::message::{HttpMessage, pairs};
use crate::template::MessageTemplate;
use crate::variable::state::HeldKind;
use crate::variable::{FlowState, FlowValue, VariableId, VariableUse};

const KIND: &str = "extractvariables";

#[derive(Debug, Clone)]
enum TextSource {
    /// The client's path behind the base path.
    Path,
    Header(HeaderName, Option<usize>),
    /// `X.values`: all values of the header, with commas between them.
    HeaderValues(HeaderName),
    Query(String, Option<usize>),
    Form(String, Option<usize>),
    Variable(VariableId),
}

/// The patterns of one element, which are all tried.
#[derive(Debug, Clone)]
struct TextPatterns {
    source: TextSource,
    patterns: Vec<TextPattern>,
}

#[derive(Debug, Clone, Copy)]
enum ValueType {
    Text,
    Boolean,
    Integer,
    Float,
}

/// Why the values of a document cannot be taken.
enum ExtractError {
    Document(String),
    Cast(String),
}

impl From<String> for ExtractError {
    fn from(why: String) -> Self {
        Self::Document(why)
    }
}

#[derive(Debug, Clone)]
enum JsonSource {
    Query(JsonQuery),
    /// The path has variables in it.
    Template(MessageTemplate),
}

#[derive(Debug, Clone)]
pub struct ExtractVariables {
    source: VariableId,
    clears_payload: bool,
    ignores_unresolved: bool,
    texts: Vec<TextPatterns>,
    json: Vec<(VariableId, JsonSource, ValueType)>,
    xml: Vec<(VariableId, XmlQuery, XpathType, ValueType)>,
    /// `stopPayloadProcessing`: the extraction from XML ends with the first value.
    takes_first_xml: bool,
}

impl ExtractVariables {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let prefix = element
            .text_of("VariablePrefix")
            .map(|prefix| format!("{prefix}."))
            .unwrap_or_default();
        let source = element.text_of("Source").unwrap_or("message");
        let reads_body = ["JSONPayload", "XMLPayload", "FormParam"]
            .iter()
            .any(|name| element.child(name).is_some());
        let source = if reads_body {
            compiler.message(source)
        } else {
            compiler.variable(source)
        };
        let mut extract = Self {
            source,
            clears_payload: element
                .child("Source")
                .is_some_and(|source| source.flag("clearPayload", false)),
            ignores_unresolved: element.flag_of("IgnoreUnresolvedVariables", false),
            texts: Vec::new(),
            json: Vec::new(),
            xml: Vec::new(),
            takes_first_xml: element
                .child("XMLPayload")
                .is_some_and(|xml| xml.flag("stopPayloadProcessing", false)),
        };
        for child in &element.children {
            match &*child.name {
                // Editors write these.
                "JSONPayload" | "XMLPayload" if child.is_blank() => {}
                "JSONPayload" => extract.json.extend(json_values(child, &prefix, compiler)),
                "XMLPayload" => extract.xml.extend(xml_values(child, &prefix, compiler)),
                _ => extract.texts.extend(patterns(child, &prefix, compiler)),
            }
        }
        if extract.texts.is_empty() && extract.json.is_empty() && extract.xml.is_empty() {
            let step = compiler.step.clone();
            compiler
                .problems
                .named("NothingToExtract", format!("{step} extracts nothing"));
        }
        extract
    }

    pub fn run(&self, step: &str, state: &mut FlowState) -> Result<(), FlowFault> {
        let fault = |code: &str, text: String| Err(FlowFault::of_step(KIND, code, text));
        if state.held(self.source) == HeldKind::Nothing {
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
        let found = self.extract(step, state);
        if self.clears_payload
            && let Some(message) = state.message_mut(self.source)
        {
            message.clear_content();
        }
        found
    }

    fn extract(&self, step: &str, state: &mut FlowState) -> Result<(), FlowFault> {
        let fault = |code: &str, text: String| Err(FlowFault::of_step(KIND, code, text));
        for texts in &self.texts {
            for (variable, value) in texts.find(self.source, state)? {
                state.set(variable, value);
            }
        }
        if self.json.is_empty() && self.xml.is_empty() {
            return Ok(());
        }
        let body = state.text(self.source).unwrap_or_default();
        match self
            .json_found(&body, state)
            .and_then(|()| self.xml_found(&body, state))
        {
            Ok(()) => Ok(()),
            Err(ExtractError::Document(why)) => fault(
                "ExecutionFailed",
                format!("Failed to execute the ExtractVariables: {step}: {why}"),
            ),
            Err(ExtractError::Cast(why)) => fault("UnableToCast", why),
        }
    }

    /// A body that cannot be read is an error only if its content type promises the format.
    fn document<T, E>(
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

    fn json_found(&self, body: &str, state: &mut FlowState) -> Result<(), ExtractError> {
        if self.json.is_empty() {
            return Ok(());
        }
        let parsed = JsonDocument::parse(body, &state.budget).map_err(|error| error.to_string());
        let Some(document) = self.document(parsed, "json", state)? else {
            return Ok(());
        };
        for (variable, source, kind) in &self.json {
            let found = match source {
                JsonSource::Query(query) => query.text_in(&document, JsonResult::All),
                JsonSource::Template(path) => {
                    let path = path
                        .render(state, true)
                        .map_err(|error| error.to_string())?;
                    pay_for_pattern(&path, &state.budget).map_err(|error| error.to_string())?;
                    JsonQuery::parse(&path)?.text_in(&document, JsonResult::All)
                }
            };
            if let Some(found) = found {
                state.set(*variable, kind.of(found)?);
            }
        }
        Ok(())
    }

    fn xml_found(&self, body: &str, state: &mut FlowState) -> Result<(), ExtractError> {
        if self.xml.is_empty() {
            return Ok(());
        }
        let parsed = xml::parse(body, &state.budget).map_err(|error| error.to_string());
        let Some(document) = self.document(parsed, "xml", state)? else {
            return Ok(());
        };
        for (variable, query, wanted, kind) in &self.xml {
            if let Some(found) = query.text_in(&document, *wanted) {
                state.set(*variable, kind.of(found)?);
                if self.takes_first_xml {
                    break;
                }
            }
        }
        Ok(())
    }
}

impl TextPatterns {
    /// Fails if a server may read the client's path so that a variable gets another value. A value
    /// that has several readings itself is checked where it is used.
    fn find(
        &self,
        message: VariableId,
        state: &FlowState,
    ) -> Result<Vec<(VariableId, String)>, AmbiguousPath> {
        let Some(text) = self.source.text(message, state) else {
            return Ok(Vec::new());
        };
        let found = self.captures(&text);
        if let Some(path) = &state.facts.unclear_path {
            let is_known = |(variable, value): &(VariableId, String)| {
                found.iter().any(|(known, sent)| {
                    known == variable && (sent == value || !path_readings::is_plain(sent))
                })
            };
            path.check(&text, |reading| self.captures(reading).iter().all(is_known))?;
        }
        if self.source.is_path(&text, state) && !state.facts.is_error {
            if self.misses_variable(&text, &found, state) {
                return Err(AmbiguousPath);
            }
            if let Some(path) = &state.facts.unclear_path {
                path.check(&text, |reading| {
                    self.misses_variable(reading, &found, state)
                })?;
            }
        }
        Ok(found)
    }

    /// Whether only the case of the path or its final slash keeps a variable from being set, and a
    /// check may depend on it.
    fn misses_variable(
        &self,
        path: &str,
        found: &[(VariableId, String)],
        state: &FlowState,
    ) -> bool {
        let missed = self
            .patterns
            .iter()
            .filter(|pattern| pattern.captures(path).is_none());
        let mut loose = missed
            .filter_map(|pattern| pattern.loose_captures(path))
            .flatten();
        loose.any(|(variable, _)| {
            state.names().may_check(variable) && found.iter().all(|(known, _)| *known != variable)
        })
    }

    /// Of several patterns for a path, the one with most segments is used.
    fn captures(&self, text: &str) -> Vec<(VariableId, String)> {
        let found = self
            .patterns
            .iter()
            .filter_map(|pattern| Some((pattern.segments(), pattern.captures(text)?)));
        match self.source {
            TextSource::Path => {
                // Of patterns with equally many segments, the first one is used.
                let best = found.reduce(|best, next| if next.0 > best.0 { next } else { best });
                best.map(|(_, captures)| captures).unwrap_or_default()
            }
            TextSource::Header(..)
            | TextSource::HeaderValues(_)
            | TextSource::Query(..)
            | TextSource::Form(..)
            | TextSource::Variable(_) => found.flat_map(|(_, captures)| captures).collect(),
        }
    }
}

impl TextSource {
    fn is_path(&self, text: &str, state: &FlowState) -> bool {
        match self {
            Self::Path => true,
            Self::Variable(variable) => RequestName::Path.is(*variable, text, state),
            Self::Header(..) | Self::HeaderValues(_) | Self::Query(..) | Self::Form(..) => false,
        }
    }

    fn text(&self, message: VariableId, state: &FlowState) -> Option<String> {
        let message = || state.message(message);
        let nth = |nth: &Option<usize>| nth.unwrap_or(1) - 1;
        match self {
            Self::Path => Some(state.facts.path_suffix.clone()),
            // The whole header, because patterns may contain commas.
            Self::Header(name, None) => message()?
                .headers
                .get(name)
                .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()),
            Self::Header(name, at) => message()?.header_values(name).nth(nth(at)),
            Self::HeaderValues(name) => {
                Some(message()?.header_values(name).collect::<Vec<_>>().join(","))
            }
            Self::Query(name, at) => pairs::values(&message()?.query, name).nth(nth(at)),
            Self::Form(name, at) => message()
                .and_then(HttpMessage::form)
                .and_then(|form| pairs::values(form, name).nth(nth(at))),
            Self::Variable(variable) => state.text(*variable),
        }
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

    fn of(self, text: String) -> Result<FlowValue, ExtractError> {
        let (value, name) = match self {
            Self::Text => return Ok(FlowValue::Text(text)),
            Self::Boolean => (text.parse().ok().map(FlowValue::Boolean), "boolean"),
            Self::Integer => (text.parse().ok().map(FlowValue::Integer), "integer"),
            Self::Float => (text.parse().ok().map(FlowValue::Float), "double"),
        };
        value.ok_or_else(|| ExtractError::Cast(format!("Unable to cast value {text} as {name}")))
    }
}

fn patterns(
    element: &XmlElement,
    prefix: &str,
    compiler: &mut BundleCompiler<'_>,
) -> Option<TextPatterns> {
    let name = element.attribute("name").unwrap_or_default();
    let numbered = name
        .rsplit_once('.')
        .and_then(|(name, nth)| Some((name, nth.parse().ok().filter(|nth| *nth > 0)?)));
    let (name, nth) = numbered.map_or((name, None), |(name, nth)| (name, Some(nth)));
    let source = match &*element.name {
        "URIPath" => TextSource::Path,
        "Header" => {
            match HeaderName::from_bytes(name.strip_suffix(".values").unwrap_or(name).as_bytes()) {
                Ok(header) if name.ends_with(".values") => TextSource::HeaderValues(header),
                Ok(header) => TextSource::Header(header, nth),
                Err(_) => {
                    compiler.problems.named(
                        "MissingName",
                        format!("line {}: {name:?} is no header", element.line),
                    );
                    return None;
                }
            }
        }
        "QueryParam" => TextSource::Query(name.to_owned(), nth),
        "FormParam" => TextSource::Form(name.to_owned(), nth),
        "Variable" => {
            TextSource::Variable(compiler.variable(element.attribute("name").unwrap_or_default()))
        }
        _ => return None,
    };
    let mut patterns = Vec::new();
    for pattern in element.all("Pattern") {
        let (is_path, ignores_case) = (
            matches!(source, TextSource::Path),
            pattern.flag("ignoreCase", false),
        );
        let mut variable = |name: &str| {
            let name = format!("{prefix}{name}");
            compiler.names.sources.write(&name);
            compiler.names.id_for(&name, VariableUse::Unread)
        };
        match TextPattern::parse(pattern.trimmed(), is_path, ignores_case, &mut variable) {
            Ok(parsed) => patterns.push(parsed),
            Err(why) => compiler
                .problems
                .named("InvalidPattern", format!("line {}: {why}", pattern.line)),
        }
    }
    if !patterns.is_empty() && !patterns.iter().any(TextPattern::has_capture) {
        let text = format!("line {}: no pattern has a variable", element.line);
        compiler.problems.named("PatternWithoutVariable", text);
    }
    Some(TextPatterns { source, patterns })
}

fn json_values(
    element: &XmlElement,
    prefix: &str,
    compiler: &mut BundleCompiler<'_>,
) -> Vec<(VariableId, JsonSource, ValueType)> {
    let mut values = Vec::new();
    for variable in element.all("Variable") {
        let Some(name) = variable.attribute("name").filter(|name| !name.is_empty()) else {
            compiler.problems.named(
                "MissingName",
                format!("line {}: the variable has no name", variable.line),
            );
            continue;
        };
        let Some(path) = variable.text_of("JSONPath") else {
            compiler.problems.named(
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
                Err(why) => {
                    let text = format!("line {}: {why}", variable.line);
                    compiler.problems.named("JSONPathCompilationFailed", text);
                    continue;
                }
            },
        };
        let id = compiler.names.output(&format!("{prefix}{name}"));
        compiler.names.is_costly |=
            !matches!(&source, JsonSource::Query(query) if !query.is_costly);
        values.push((id, source, ValueType::parse(variable.attribute("type"))));
    }
    if element.child("Variable").is_none() {
        compiler.problems.named(
            "NoJSONPathsToEvaluate",
            format!("line {}: it names no variable", element.line),
        );
    }
    values
}

fn xml_values(
    element: &XmlElement,
    prefix: &str,
    compiler: &mut BundleCompiler<'_>,
) -> Vec<(VariableId, XmlQuery, XpathType, ValueType)> {
    let namespaces = namespaces(element, compiler);
    let mut values = Vec::new();
    for variable in element.all("Variable") {
        let name = variable.attribute("name").unwrap_or_default();
        let Some(path) = variable.text_of("XPath") else {
            compiler.problems.named(
                "EmptyXPathExpression",
                format!("line {}: {name} has no path", variable.line),
            );
            continue;
        };
        let kind = variable.attribute("type");
        match XmlQuery::parse(path, &namespaces) {
            Ok(query) if kind == Some("nodeset") && !query.finds_nodes => {
                let text = format!("line {}: {path} finds no nodes", variable.line);
                compiler.problems.named("CannotBeConvertedToNodeset", text);
            }
            Ok(query) => {
                let wanted = if kind == Some("nodeset") {
                    XpathType::Nodes
                } else {
                    XpathType::Text
                };
                let id = compiler.names.output(&format!("{prefix}{name}"));
                compiler.names.is_costly |= query.is_costly;
                values.push((id, query, wanted, ValueType::parse(kind)));
            }
            Err(why) => compiler.problems.named(
                "XPathCompilationFailed",
                format!("line {}: {why}", variable.line),
            ),
        }
    }
    if element.child("Variable").is_none() {
        compiler.problems.named(
            "NoXPathsToEvaluate",
            format!("line {}: it names no variable", element.line),
        );
    }
    values
}

/// Prefixes with their URIs.
fn namespaces(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Vec<(String, String)> {
    let mut known: Vec<(String, String)> = Vec::new();
    for namespace in element
        .child("Namespaces")
        .into_iter()
        .flat_map(|all| all.all("Namespace"))
    {
        let (prefix, uri) = (
            namespace.attribute("prefix").unwrap_or_default(),
            namespace.trimmed(),
        );
        let at = format!("line {}: the prefix {prefix:?}", namespace.line);
        if known.iter().any(|(other, _)| other == prefix) {
            compiler
                .problems
                .named("DuplicatePrefix", format!("{at} is there twice"));
        } else if uri.is_empty() && !prefix.is_empty() {
            compiler
                .problems
                .named("NONEmptyPrefixMappedToEmptyURI", format!("{at} has no URI"));
        }
        known.push((prefix.to_owned(), uri.to_owned()));
    }
    known
}
