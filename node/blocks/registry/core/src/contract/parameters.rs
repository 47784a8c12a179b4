//! Derives the parameters of a Java method from a Swagger 2 or OpenAPI 3 operation.
//!
//! Java Chassis sends several arguments as the fields of one body, a *wrapper*. These are unpacked
//! again, and so are the fields of a form.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::java_types::primitive;
use super::methods::MethodParameter;
use super::reader::{ContractReader, MethodsTooLarge, text, text_or_empty};

/// The maximum number of parameters of a Java method.
pub const MAX_PARAMETERS: usize = 255;
/// The name of a body for which the contract has none.
pub const UNNAMED_BODY: &str = "body";
pub const FORM_MEDIA_TYPES: [&str; 2] =
    ["multipart/form-data", "application/x-www-form-urlencoded"];

impl<'a> ContractReader<'a> {
    /// Derives the parameters of a method. The body of OpenAPI 3 comes last.
    pub fn parameters(
        &mut self,
        path_item: &'a Value,
        operation: &'a Value,
    ) -> Result<Vec<MethodParameter>, MethodsTooLarge> {
        let mut parameters = Vec::new();
        for parameter in self.declared_parameters(path_item, operation) {
            let name = text(parameter, "name").unwrap_or_default();
            if let Some(schema) = parameter
                .get("schema")
                .filter(|schema| is_wrapper(operation, name, schema))
                && let Some(fields) = self.fields(schema)
            {
                self.add_fields(fields, Self::argument_type, &mut parameters)?;
                continue;
            }
            let java_type = self.parameter_type(parameter);
            self.add_parameter(name, java_type, parameter, &mut parameters)?;
        }

        if let Some(body) = operation.get("requestBody").filter(|body| body.is_object()) {
            self.add_body(operation, body, &mut parameters)?;
        }
        Ok(parameters)
    }

    /// Returns the parameters of the path, then those of the operation. The latter override any
    /// with the same name and location.
    pub fn declared_parameters(
        &mut self,
        path_item: &'a Value,
        operation: &'a Value,
    ) -> Vec<&'a Value> {
        let declared_in = |owner: &'a Value| {
            owner
                .get("parameters")
                .and_then(Value::as_array)
                .into_iter()
                .flatten()
        };

        let mut merged: Vec<&'a Value> = Vec::new();
        let mut positions = BTreeMap::new();
        for parameter in declared_in(path_item)
            .take(MAX_PARAMETERS)
            .chain(declared_in(operation).take(MAX_PARAMETERS))
        {
            // A broken reference is a parameter, too: of unknown name and type.
            let parameter = self.resolve(parameter).unwrap_or(parameter);
            if !parameter.is_object() {
                continue;
            }

            let next = merged.len();
            let key = text(parameter, "name").map(|name| (name, text(parameter, "in")));
            let index = match key {
                Some(key) => *positions.entry(key).or_insert(next),
                None => next,
            };
            match merged.get_mut(index) {
                Some(replaced) => *replaced = parameter,
                None => merged.push(parameter),
            }
        }
        merged
    }

    /// The properties of an object, by name.
    pub fn fields(&mut self, schema: &'a Value) -> Option<&'a Map<String, Value>> {
        self.resolve(schema)?.get("properties")?.as_object()
    }

    fn add_fields(
        &mut self,
        fields: &'a Map<String, Value>,
        field_type: impl Fn(&mut Self, &'a Value) -> String,
        parameters: &mut Vec<MethodParameter>,
    ) -> Result<(), MethodsTooLarge> {
        for (name, field) in fields.iter().take(MAX_PARAMETERS) {
            let java_type = field_type(self, field);
            self.add_parameter(name, java_type, field, parameters)?;
        }
        Ok(())
    }

    /// Returns the type of a wrapper's field. The chassis describes `int` and `Integer` alike, so
    /// this prefers the more common primitive.
    fn argument_type(&mut self, field: &'a Value) -> String {
        let class = self.java_type(field);
        let is_class = field["nullable"] == true
            || !field["type"].is_string()
            || field.get("x-java-class").is_some();
        if !is_class && let Some(primitive_type) = primitive(&class) {
            primitive_type.to_owned()
        } else {
            class
        }
    }

    fn add_parameter(
        &mut self,
        name: &str,
        java_type: String,
        definition: &Value,
        parameters: &mut Vec<MethodParameter>,
    ) -> Result<(), MethodsTooLarge> {
        if parameters.len() == MAX_PARAMETERS {
            self.warn(format!(
                "a method has more than {MAX_PARAMETERS} parameters: the others are left out"
            ));
            return Ok(());
        }

        let name = if name.is_empty() {
            format!("arg{}", parameters.len())
        } else {
            name.to_owned()
        };
        let parameter = MethodParameter {
            name,
            java_type,
            detail: text_or_empty(definition, "description"),
        };

        self.spend(&parameter)?;
        parameters.push(parameter);
        Ok(())
    }

    /// Returns the Java type of a parameter. In Swagger 2 the type is in the parameter itself,
    /// except for the body.
    fn parameter_type(&mut self, parameter: &'a Value) -> String {
        if text(parameter, "x-java-class").is_some() {
            return self.java_type(parameter);
        }

        let content = parameter
            .get("content")
            .and_then(main_content)
            .map(|(_, schema)| schema);
        let schema = parameter
            .get("schema")
            .or(content)
            .filter(|schema| schema.is_object());
        self.java_type(schema.unwrap_or(parameter))
    }

    /// Adds the request body as a parameter. A form or a wrapper adds one for each of its fields.
    fn add_body(
        &mut self,
        operation: &'a Value,
        body: &'a Value,
        parameters: &mut Vec<MethodParameter>,
    ) -> Result<(), MethodsTooLarge> {
        let body = self.resolve(body).unwrap_or(body);
        let (media, schema) = body
            .get("content")
            .and_then(main_content)
            .unwrap_or(("", &Value::Null));
        let codegen_key = "x-codegen-request-body-name";
        let name = text(body, "x-name")
            .or_else(|| text(body, codegen_key))
            .or_else(|| text(operation, codegen_key));

        let is_form = FORM_MEDIA_TYPES.contains(&media);
        if (is_form || is_wrapper(operation, name.unwrap_or_default(), schema))
            && let Some(fields) = self.fields(schema)
        {
            return if is_form {
                self.add_fields(fields, Self::java_type, parameters)
            } else {
                self.add_fields(fields, Self::argument_type, parameters)
            };
        }

        let java_type = if text(body, "x-java-class").is_some() {
            self.java_type(body)
        } else {
            self.java_type(schema)
        };
        self.add_parameter(name.unwrap_or(UNNAMED_BODY), java_type, body, parameters)
    }
}

/// Returns whether a body only wraps the method's arguments. Java Chassis sends those of
/// `add(a, b)` as one body, and names both it and its schema `addBody`.
fn is_wrapper(operation: &Value, name: &str, schema: &Value) -> bool {
    let definition = || text(schema, "$ref").and_then(|reference| reference.rsplit('/').next());
    name.strip_suffix("Body")
        .is_some_and(|method| text(operation, "operationId") == Some(method))
        && definition() == Some(name)
}

/// Picks the media type and the schema from an OpenAPI 3 `content`: JSON if present, otherwise the
/// first.
pub fn main_content(content: &Value) -> Option<(&str, &Value)> {
    let content = content.as_object()?;
    let (media, described) = content
        .get_key_value("application/json")
        .or_else(|| content.iter().next())?;
    Some((media, described.get("schema")?))
}
