//! The `OASValidation` policy: checks a request or a response against an OpenAPI 3 document of the
//! bundle. This module finds the operation, its parameters and its body; `schema` checks each
//! value.
//!
//! The document's paths are relative to the proxy's base path. Its `servers` and `security` are
//! ignored.

use std::sync::Arc;

use callboard_policy::path_readings;
use callboard_util::work::{WorkBudget, parse_json};
use http::StatusCode;
use http::header::COOKIE;
use percent_encoding::percent_decode_str;
use regex::Regex;
use serde_json::Value;

use super::elements::{refuse_unknown_children, source_message};
use super::schema::{ApiDocument, SchemaCheck, entries, has_type, items};
use super::strict_json;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::message::{HttpMessage, MessageContent, MessageKind, PathSuffix, pairs};
use crate::variable::{FlowState, VariableId};

/// The part of a fault's code after `steps.`.
const KIND: &str = "oasvalidation";
/// The name prefixes of headers that OpenAPI does not list as parameters, or that HTTP and the
/// ingress add.
const STANDARD_HEADERS: &str = "accept authorization content- cookie host transfer-encoding \
                             user-agent traceparent tracestate x-forwarded-";

/// A parameter location, such as `query`, with the names and values that a message has there.
type LocatedParameters = (&'static str, Vec<(String, String)>);

/// A key of `paths`, such as `/orders/{id}`.
#[derive(Debug)]
struct ApiPath {
    key: String,
    /// A regex with one capture group for each of `names`.
    pattern: Regex,
    names: Vec<String>,
}

impl ApiPath {
    fn parse(key: &str) -> Result<Self, String> {
        let mut pieces = key.trim_end_matches('/').split('{');
        let mut pattern = regex::escape(pieces.next().unwrap_or_default());
        let mut names = Vec::new();
        for piece in pieces {
            let (name, literal) = piece
                .split_once('}')
                .ok_or_else(|| format!("the path {key} lacks a brace"))?;
            names.push(name.to_owned());
            pattern = format!("{pattern}([^/]+){}", regex::escape(literal));
        }

        let pattern = Regex::new(&format!("^{pattern}/?$")).map_err(|error| error.to_string())?;
        Ok(Self {
            key: key.to_owned(),
            pattern,
            names,
        })
    }

    /// Returns the name and the percent-decoded value of each parameter in `path`.
    fn parameters(&self, path: &str) -> Vec<(String, String)> {
        let Some(groups) = self.pattern.captures(path) else {
            return Vec::new();
        };
        let values = groups
            .iter()
            .skip(1)
            .flatten()
            .map(|value| percent_decode_str(value.as_str()));
        self.names
            .iter()
            .cloned()
            .zip(values.map(|value| value.decode_utf8_lossy().into_owned()))
            .collect()
    }
}

#[derive(Debug, Clone)]
pub struct OpenApiCheck {
    source: VariableId,
    resource: String,
    document: Arc<ApiDocument>,
    /// The paths of the document, those with fewer parameters first.
    paths: Arc<[ApiPath]>,
    checks_body: bool,
    /// The locations in which only the parameters of the document are allowed.
    closed_locations: Vec<&'static str>,
}

impl OpenApiCheck {
    /// Compiles the policy. Reports the problem and returns `None` if it is invalid.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let (line, empty) = (element.line, XmlElement::default());
        let options = element.child("Options").unwrap_or(&empty);
        let unspecified = options
            .child("AllowUnspecifiedParameters")
            .unwrap_or(&empty);
        refuse_unknown_children(element, "OASResource Source Options", "", compiler);
        refuse_unknown_children(
            options,
            "ValidateMessageBody AllowUnspecifiedParameters",
            "",
            compiler,
        );
        refuse_unknown_children(unspecified, "Header Query Cookie", "", compiler);

        let resource = element.child_text("OASResource").unwrap_or_default();
        let file = resource
            .strip_prefix("oas://")
            .map(|name| format!("resources/oas/{name}"));
        let Some(file) = file.and_then(|path| compiler.files.files.get(&path).cloned()) else {
            compiler.problems.error_with_code(
                "ResourceDoesNotExist",
                format!("line {line}: the bundle has no {resource:?}"),
            );
            return None;
        };
        let (document, paths) = match read_document(&compiler.resource_text(resource, &file)?) {
            Ok(read) => read,
            Err(error) => {
                compiler.problems.error_with_code(
                    "ResourceCompileFailed",
                    format!("line {line}: {resource}: {error}"),
                );
                return None;
            }
        };

        // A value that is neither true nor false has the stricter meaning.
        let checks_body = options.child_text("ValidateMessageBody").is_some()
            && options.child_flag("ValidateMessageBody", true);
        let is_closed = |name: &str| {
            unspecified.child_text(name).is_some() && !unspecified.child_flag(name, false)
        };
        let locations = [
            ("Header", "header"),
            ("Query", "query"),
            ("Cookie", "cookie"),
        ];

        // Schemas that contain themselves, and patterns that backtrack, can take long for a small
        // message.
        compiler.names.is_costly = true;
        let source = element.child_text("Source").unwrap_or("request");
        Some(Self {
            source: if checks_body {
                compiler.message(source)
            } else {
                compiler.variable(source)
            },
            resource: resource.to_owned(),
            document: Arc::new(document),
            paths: paths.into(),
            checks_body,
            closed_locations: locations
                .into_iter()
                .filter(|(name, _)| is_closed(name))
                .map(|(_, location)| location)
                .collect(),
        })
    }

    pub fn run(&self, step: &str, state: &FlowState) -> Result<(), FlowFault> {
        let message = source_message(self.source, KIND, step, state)?;
        let request = match message.kind {
            MessageKind::Request => message,
            MessageKind::Response => source_message(VariableId::REQUEST, KIND, step, state)?,
        };
        let path = match &request.suffix {
            PathSuffix::OfClient(path) | PathSuffix::Own(path) => path,
            PathSuffix::None => &request.path,
        };

        let api_path = self
            .paths
            .iter()
            .find(|candidate| candidate.pattern.is_match(path));
        if let Some(api_path) = api_path {
            // Servers differ in how they normalize a path, so each possible reading must match.
            path_readings::evaluate_unambiguous(path, |reading| {
                api_path.pattern.is_match(reading)
            })?;
        }
        let api_path =
            api_path.ok_or_else(|| format!("No API path found that matches request '{path}'"));

        let check = |api_path| {
            self.check_operation(api_path, path, &request.verb, message, &state.budget)?;
            // A request can override its verb, so it must be valid for each verb a server may use.
            let override_verbs = &request.other_verbs() | &request.verbs_in_form();
            override_verbs.iter().try_for_each(|verb| {
                self.check_operation(api_path, path, verb, message, &state.budget)
            })
        };
        let Err(error) = api_path.and_then(check) else {
            return Ok(());
        };

        let resource = &self.resource;
        let reason = format!("[ERROR - {error}.: []]");
        let text = format!(
            "OASValidation {step} with resource \"{resource}\": failed with reason: \"{reason}\""
        );
        Err(FlowFault::new(
            StatusCode::BAD_REQUEST,
            "steps.oasvalidation.Failed",
            text,
        ))
    }

    /// Validates `message` against the operation for `verb` on the matched path.
    fn check_operation(
        &self,
        api_path: &ApiPath,
        path: &str,
        verb: &str,
        message: &HttpMessage,
        budget: &WorkBudget,
    ) -> Result<(), String> {
        let document = &*self.document;
        let path_item = document.resolve(&document.root["paths"][&api_path.key]);
        let operation = path_item
            .get(verb.to_ascii_lowercase())
            .filter(|operation| operation.is_object());
        let operation = operation
            .ok_or_else(|| format!("{verb} operation not allowed on path '{}'", api_path.key))?;

        let check = SchemaCheck::new(document, message.kind, budget);
        if message.kind == MessageKind::Response {
            return self.check_response(&operation["responses"], message, &check);
        }

        // The operation's parameters come first, because they override those of the path.
        let listed = items(&operation["parameters"])
            .iter()
            .chain(items(&path_item["parameters"]));
        let parameters: Vec<&Value> = listed
            .map(|parameter| document.resolve(parameter))
            .collect();
        let query: Vec<(String, String)> = pairs::pairs(&message.query).collect();
        for located in [
            ("path", api_path.parameters(path)),
            ("query", query),
            headers(message),
            cookies(message),
        ] {
            self.check_location(&parameters, &located, &check)?;
        }

        let body = document.resolve(&operation["requestBody"]);
        if has_body(message) {
            self.check_body(&body["content"], message, &check)
        } else if body["required"] == true {
            Err("A request body is required but none found".to_owned())
        } else {
            Ok(())
        }
    }

    /// Validates the parameters in one location. A closed location refuses undeclared ones.
    fn check_location(
        &self,
        parameters: &[&Value],
        located: &LocatedParameters,
        check: &SchemaCheck<'_>,
    ) -> Result<(), String> {
        let &(location, ref values) = located;
        let parameter_name = |parameter: &Value| {
            if parameter["in"] != location {
                return None;
            }
            let name = parameter["name"].as_str()?;
            Some(if location == "header" {
                name.to_ascii_lowercase()
            } else {
                name.to_owned()
            })
        };

        let mut declared: Vec<String> = Vec::new();
        for parameter in parameters {
            let Some(name) = parameter_name(parameter).filter(|name| !declared.contains(name))
            else {
                continue;
            };
            declared.extend(check_parameter(parameter, &name, located, check)?);
        }

        if !self.closed_locations.contains(&location) {
            return Ok(());
        }

        // An API key is declared as a security scheme, not as a parameter.
        let schemes = entries(&self.document.root["components"]["securitySchemes"]);
        declared.extend(schemes.filter_map(|(_, scheme)| parameter_name(scheme)));
        let is_standard = |name: &str| {
            location == "header"
                && STANDARD_HEADERS
                    .split(' ')
                    .any(|prefix| name.starts_with(prefix))
        };
        match values
            .iter()
            .find(|(name, _)| !declared.contains(name) && !is_standard(name))
        {
            Some((name, _)) => Err(format!(
                "The {location} parameter '{name:.100}' is unexpected"
            )),
            None => Ok(()),
        }
    }

    fn check_response(
        &self,
        responses: &Value,
        message: &HttpMessage,
        check: &SchemaCheck<'_>,
    ) -> Result<(), String> {
        let status = message.status.as_u16();
        let keys = [
            status.to_string(),
            format!("{}XX", status / 100),
            "default".to_owned(),
        ];
        let response = keys.iter().find_map(|key| responses.get(key));
        let response = self
            .document
            .resolve(response.ok_or_else(|| format!("Response status {status} not defined"))?);

        let located = headers(message);
        for (name, header) in entries(&response["headers"]) {
            check_parameter(
                self.document.resolve(header),
                &name.to_ascii_lowercase(),
                &located,
                check,
            )?;
        }

        if has_body(message) {
            self.check_body(&response["content"], message, check)
        } else {
            Ok(())
        }
    }

    /// Validates the content type and the body. Only JSON is checked against its schema, so a type
    /// that the document does not list is refused: a client could use it to evade the check.
    fn check_body(
        &self,
        content: &Value,
        message: &HttpMessage,
        check: &SchemaCheck<'_>,
    ) -> Result<(), String> {
        if !self.checks_body || entries(content).next().is_none() {
            return Ok(());
        }

        let without_parameters = |content_type: &str| {
            content_type
                .split(';')
                .next()
                .unwrap_or_default()
                .trim()
                .to_ascii_lowercase()
        };
        let content_type = without_parameters(if message.content_type().is_empty() {
            "application/json"
        } else {
            message.content_type()
        });

        let media_ranges = [
            content_type.clone(),
            format!("{}/*", content_type.split('/').next().unwrap_or_default()),
            "*/*".to_owned(),
        ];
        let found = media_ranges.iter().find_map(|range| {
            entries(content).find(|(media_type, _)| without_parameters(media_type) == *range)
        });
        let (_, media) = found.ok_or_else(|| {
            format!("Content-Type '{content_type}' does not match any allowed types")
        })?;
        if !content_type.ends_with("json") {
            return Ok(());
        }

        let text = message.text().unwrap_or_default();
        let body = strict_json::parse(&text, check.budget);
        let body = body.map_err(|error| format!("Unable to parse JSON - {error}"))?;
        check
            .check(&media["schema"], &body.root)
            .map_err(|error| format!("The body is not valid: {error}"))
    }
}

fn read_document(text: &str) -> Result<(ApiDocument, Vec<ApiPath>), String> {
    let document = ApiDocument::parse(text)?;
    let keys = entries(&document.root["paths"]).filter(|(key, _)| key.starts_with('/'));
    let mut paths = keys
        .map(|(key, _)| ApiPath::parse(key))
        .collect::<Result<Vec<_>, _>>()?;
    // The first match wins, so specific paths come first: `/{name}:run` before `/{name}`.
    paths.sort_by_key(|path| (path.names.len(), path.key.ends_with('}')));
    Ok((document, paths))
}

/// Checks all values of a parameter. Returns the names under which the message may have them.
fn check_parameter(
    parameter: &Value,
    name: &str,
    (location, values): &LocatedParameters,
    check: &SchemaCheck<'_>,
) -> Result<Vec<String>, String> {
    let document = check.document;
    let style = parameter["style"].as_str().unwrap_or_default();
    let content_schema = entries(&parameter["content"])
        .next()
        .map(|(_, media)| &media["schema"]);
    let schema = document.resolve(content_schema.unwrap_or(&parameter["schema"]));
    let is_exploded = parameter["explode"]
        .as_bool()
        .unwrap_or(*location == "query" && ["", "form"].contains(&style));

    let mut names = vec![name.to_owned()];
    let texts = values_named(values, name);
    let found: Vec<Value> = if content_schema.is_some() {
        texts
            .iter()
            .map(|text| parse_json(text.as_bytes()).unwrap_or_else(|_| Value::from(*text)))
            .collect()
    } else if has_type(schema, "array") && !texts.is_empty() {
        let is_split = !is_exploded || *location != "query";
        vec![array_value(&texts, style, is_split, schema, check)]
    } else if has_type(schema, "object") && *location == "query" && texts.is_empty() {
        // Each field of the object is a query parameter of its own.
        let mut fields = serde_json::Map::new();
        for (field, field_schema) in entries(&schema["properties"]) {
            let key = if style == "deepObject" {
                format!("{name}[{field}]")
            } else {
                field.clone()
            };
            if values_named(values, &key).len() > 1 {
                return Err(format!(
                    "The {location} parameter '{key}' is given more than once"
                ));
            }
            if let Some(text) = values_named(values, &key).first() {
                fields.insert(field.clone(), coerce_value(text, field_schema, check));
            }
            names.push(key);
        }
        if fields.is_empty() {
            Vec::new()
        } else {
            vec![Value::Object(fields)]
        }
    } else {
        texts
            .iter()
            .map(|text| coerce_value(text, schema, check))
            .collect()
    };

    if found.is_empty() && parameter["required"] == true && *location != "path" {
        return Err(format!(
            "The {location} parameter '{name}' is required but not found"
        ));
    }

    for value in &found {
        check
            .check(schema, value)
            .map_err(|error| format!("The {location} parameter '{name}' is not valid: {error}"))?;
    }
    Ok(names)
}

fn values_named<'a>(values: &'a [(String, String)], name: &str) -> Vec<&'a str> {
    values
        .iter()
        .filter(|(known, _)| known == name)
        .map(|(_, value)| value.as_str())
        .collect()
}

/// Builds the value of an array parameter. If `is_split`, each text may hold several items.
fn array_value(
    texts: &[&str],
    style: &str,
    is_split: bool,
    schema: &Value,
    check: &SchemaCheck<'_>,
) -> Value {
    let separator = match style {
        "spaceDelimited" => ' ',
        "pipeDelimited" => '|',
        _ => ',',
    };

    let parts = texts
        .iter()
        .flat_map(|text| text.split(move |letter: char| is_split && letter == separator));
    parts
        .map(|part| coerce_value(part.trim(), &schema["items"], check))
        .collect()
}

/// Converts the text of a parameter to JSON. It becomes a number or a boolean if the schema does
/// not accept it as a string.
fn coerce_value(text: &str, schema: &Value, check: &SchemaCheck<'_>) -> Value {
    let as_string = Value::from(text);
    let scalar = parse_json::<Value>(text.as_bytes())
        .ok()
        .filter(|value| value.is_number() || value.is_boolean());
    let Some(scalar) = scalar else {
        return as_string;
    };

    let accepts_string = check.check(schema, &as_string).is_ok();
    if accepts_string { as_string } else { scalar }
}

fn headers(message: &HttpMessage) -> LocatedParameters {
    let all = message
        .headers
        .iter()
        .map(|(name, value)| (name, String::from_utf8_lossy(value.as_bytes())));
    (
        "header",
        all.map(|(name, value)| (name.to_string(), value.into_owned()))
            .collect(),
    )
}

fn cookies(message: &HttpMessage) -> LocatedParameters {
    let mut found = Vec::new();
    for line in message.headers.get_all(COOKIE) {
        let line = String::from_utf8_lossy(line.as_bytes());
        let cookie_pairs = line.split(';').filter_map(|pair| pair.split_once('='));
        found.extend(
            cookie_pairs.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())),
        );
    }
    ("cookie", found)
}

fn has_body(message: &HttpMessage) -> bool {
    message.content == MessageContent::Streamed
        || message.bytes().is_some_and(|bytes| !bytes.is_empty())
}
