//! Writes the contract of an app as Java Chassis 3, the client framework of ServiceComb, needs it
//! to call the app.
//!
//! The chassis (version 3.3.0) refuses a whole contract for one operation that it cannot read. It
//! needs OpenAPI 3.0, a unique `operationId`, an `x-name` on each body, numbers as status codes,
//! and parameters without references. It has no types for composed schemas and for most formats. So
//! this writes only what decides how a request is sent.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::java_types::{type_name, without_null};
use super::operations::{VERBS, base_path, method_name, response_content, without_patterns};
use super::parameters::{FORM_MEDIA_TYPES, MAX_PARAMETERS, UNNAMED_BODY, main_content};
use super::reader::{ContractReader, MAX_NAME, text};

const JSON: &str = "application/json";
const TEXT: &str = "text/plain";
/// The maximum nesting of lists. Deeper lists become objects.
const MAX_LIST_DEPTH: usize = 3;

impl<'a> ContractReader<'a> {
    /// Rewrites a Swagger 2 or OpenAPI 3 contract for the chassis.
    pub fn chassis_contract(&mut self, title: &str) -> Value {
        let root = self.root;
        let mut paths = Map::new();
        let mut ids = BTreeSet::new();

        let path_items = root["paths"].as_object().into_iter().flatten();
        'paths: for (path, item) in path_items.filter(|(path, _)| path.starts_with('/')) {
            let item = self.resolve(item).unwrap_or(item);
            for (verb, _) in VERBS {
                let Some(operation) = item.get(verb).filter(|operation| operation.is_object())
                else {
                    continue;
                };

                let name = method_name(operation, path);
                let mut id = if name.is_empty() || name.starts_with('/') {
                    verb
                } else {
                    name
                }
                .to_owned();
                while ids.contains(&id) {
                    id = format!("{id}_{}", ids.len());
                }
                ids.insert(id.clone());

                let mut converted = self.chassis_operation(item, operation);
                converted["operationId"] = id.into();
                if self.spend(&converted).is_err() {
                    break 'paths;
                }
                paths
                    .entry(without_patterns(path))
                    .or_insert_with(|| json!({}))[verb] = converted;
            }
        }

        let base = base_path(root);
        let base = if base.is_empty() { "/" } else { base.as_str() };
        json!({
            "openapi": "3.0.1",
            "info": {"title": title, "version": "1.0.0"},
            "servers": [{"url": base}],
            "paths": paths,
            "components": {"schemas": {}},
        })
    }

    fn chassis_operation(&mut self, item: &'a Value, operation: &'a Value) -> Value {
        let mut converted = json!({});
        let mut parameters = Vec::new();
        let mut form = Map::new();

        for parameter in self.declared_parameters(item, operation) {
            let Some(name) = short_text(parameter, "name") else {
                continue;
            };
            // In Swagger 2 the type is in the parameter itself, except for the body.
            let schema = parameter.get("schema").unwrap_or(parameter);
            match text(parameter, "in").unwrap_or_default() {
                "body" if converted.get("requestBody").is_none() => {
                    converted["requestBody"] = self.chassis_body(name, JSON, schema);
                }
                "formData" => {
                    form.insert(name.to_owned(), self.plain_schema(schema, MAX_LIST_DEPTH));
                }
                location @ ("path" | "query" | "header" | "cookie") => {
                    let schema = self.plain_schema(schema, MAX_LIST_DEPTH);
                    let mut plain = json!({
                        "name": name,
                        "in": location,
                        "required": location == "path",
                        "schema": schema,
                    });
                    if location == "query" && is_comma_separated(parameter) {
                        plain["style"] = json!("form");
                        plain["explode"] = json!(false);
                    }
                    parameters.push(plain);
                }
                _ => {}
            }
        }

        if !form.is_empty() {
            let [with_files, without_files] = FORM_MEDIA_TYPES;
            let media = if form.values().any(|field| field["format"] == "binary") {
                with_files
            } else {
                without_files
            };
            converted["requestBody"] =
                json!({"content": {media: {"schema": {"type": "object", "properties": form}}}});
        }

        if let Some(body) = operation
            .get("requestBody")
            .and_then(|body| self.resolve(body))
        {
            let (media, schema) = body
                .get("content")
                .and_then(main_content)
                .unwrap_or((JSON, &Value::Null));
            let media = if media == TEXT || FORM_MEDIA_TYPES.contains(&media) {
                media
            } else {
                JSON
            };
            let name = short_text(body, "x-name").unwrap_or(UNNAMED_BODY);
            converted["requestBody"] = self.chassis_body(name, media, schema);
        }

        converted["parameters"] = parameters.into();
        converted["responses"] = json!({"200": self.chassis_response(operation)});
        converted
    }

    /// Builds a request body. It lists the fields of a form or an object, where the chassis looks
    /// for the arguments of a call.
    fn chassis_body(&mut self, name: &str, media: &str, schema: &'a Value) -> Value {
        let mut plain = self.plain_schema(schema, MAX_LIST_DEPTH);
        if plain["type"] == "object" || FORM_MEDIA_TYPES.contains(&media) {
            let fields = self
                .fields(without_null(schema))
                .into_iter()
                .flatten()
                .take(MAX_PARAMETERS);
            let fields = fields
                .map(|(name, field)| (name.clone(), self.plain_schema(field, MAX_LIST_DEPTH)));
            plain["properties"] = Value::Object(fields.collect());
        }
        json!({"x-name": name, "content": {media: {"schema": plain}}})
    }

    /// Builds the 200 response, which the chassis uses for every success.
    fn chassis_response(&mut self, operation: &'a Value) -> Value {
        let mut response = json!({"description": "success"});
        if let Some((media, schema)) = self.success_response(operation).and_then(response_content) {
            let schema = self.plain_schema(schema, MAX_LIST_DEPTH);
            // Spring sends a string without quotes, so it must be read as text and not as JSON.
            let media = if media == TEXT || (media == "*/*" && schema["type"] == "string") {
                TEXT
            } else {
                JSON
            };
            response["content"] = json!({media: {"schema": schema}});
        }
        response
    }

    /// Reduces a schema to one for which the chassis has a Java type.
    fn plain_schema(&mut self, schema: &'a Value, max_depth: usize) -> Value {
        let schema = self.resolve(without_null(schema)).unwrap_or(&Value::Null);
        match (
            type_name(schema),
            text(schema, "format").unwrap_or_default(),
        ) {
            ("array", _) if max_depth > 0 => {
                let items = self.plain_schema(&schema["items"], max_depth - 1);
                json!({"type": "array", "items": items})
            }
            ("file", _) => json!({"type": "string", "format": "binary"}),
            (name @ "integer", format @ ("int32" | "int64"))
            | (name @ "number", format @ ("float" | "double"))
            | (name @ "string", format @ ("byte" | "binary")) => {
                json!({"type": name, "format": format})
            }
            (name @ ("integer" | "number" | "string" | "boolean"), _) => json!({"type": name}),
            _ => match short_text(schema, "x-java-class") {
                Some(class) => json!({"type": "object", "x-java-class": class}),
                None => json!({"type": "object"}),
            },
        }
    }
}

/// Returns a string field unless it is too long. The limit matters because many operations can
/// refer to the same text.
fn short_text<'v>(value: &'v Value, field: &str) -> Option<&'v str> {
    text(value, field).filter(|text| text.len() <= MAX_NAME)
}

/// Whether a list in the query is written as `a=1,2`. This is the default of Swagger 2, but not of
/// OpenAPI 3.
fn is_comma_separated(parameter: &Value) -> bool {
    let in_swagger =
        type_name(parameter) == "array" && text(parameter, "collectionFormat") != Some("multi");
    in_swagger || parameter["explode"].as_bool() == Some(false)
}
