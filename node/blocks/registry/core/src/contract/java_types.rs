//! Maps the schemas of Swagger and OpenAPI to Java types, because the catalogue shows methods with
//! Java signatures.

use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::dubbo::without_spaces;
use super::reader::{ContractReader, MAX_NAME, text};

const OBJECT: &str = "java.lang.Object";

impl<'a> ContractReader<'a> {
    /// Returns the Java type of a schema, or of a Swagger 2 parameter, which has the same fields.
    /// References are not followed recursively, so the recursion is only as deep as the document is
    /// nested.
    pub fn java_type(&mut self, schema: &'a Value) -> String {
        if let Some(class) = text(schema, "x-java-class") {
            return without_spaces(class);
        }

        let schema = without_null(schema);
        if text(schema, "$ref").is_some() {
            return self.referred_class(schema);
        }
        if let Some(parts) = schema.get("allOf").and_then(Value::as_array) {
            return if let [only] = &**parts {
                self.java_type(only)
            } else {
                OBJECT.to_owned()
            };
        }

        let format = text(schema, "format").unwrap_or_default();
        match (type_name(schema), format) {
            ("array", _) => {
                let unique = schema.get("uniqueItems") == Some(&Value::Bool(true));
                let items = schema
                    .get("items")
                    .map_or_else(|| OBJECT.to_owned(), |items| self.java_type(items));
                format!("java.util.{}<{items}>", if unique { "Set" } else { "List" })
            }
            ("object", _) => match schema.get("additionalProperties") {
                Some(Value::Bool(true)) => format!("java.util.Map<java.lang.String,{OBJECT}>"),
                Some(values @ Value::Object(_)) => {
                    format!("java.util.Map<java.lang.String,{}>", self.java_type(values))
                }
                _ => OBJECT.to_owned(),
            },
            (name, format) => simple_type(name, format).to_owned(),
        }
    }

    /// Returns the class that the referenced definition names, or else the name of the definition.
    fn referred_class(&mut self, reference: &'a Value) -> String {
        let Some(definition) = self.resolve(reference) else {
            return OBJECT.to_owned();
        };
        if let Some(class) = text(definition, "x-java-class") {
            return without_spaces(class);
        }

        // Titles are free texts; only some are names of classes.
        let is_class = |title: &&str| {
            title.len() <= MAX_NAME
                && title
                    .chars()
                    .all(|letter| letter.is_alphanumeric() || "_$.<>,".contains(letter))
        };
        if let Some(title) = text(definition, "title").filter(is_class) {
            return title.to_owned();
        }

        let last = text(reference, "$ref")
            .and_then(|path| path.rsplit(['/', '#']).next())
            .unwrap_or_default();
        // `~1` and `~0` are the escapes of JSON Pointer (RFC 6901).
        let name = percent_decode_str(last)
            .decode_utf8_lossy()
            .replace("~1", "/")
            .replace("~0", "~");
        if name.is_empty() {
            OBJECT.to_owned()
        } else {
            name
        }
    }
}

/// The primitive type that this class boxes.
pub fn primitive(class: &str) -> Option<&'static str> {
    Some(match class.strip_prefix("java.lang.")? {
        "Boolean" => "boolean",
        "Double" => "double",
        "Float" => "float",
        "Integer" => "int",
        "Long" => "long",
        _ => return None,
    })
}

/// Unwraps the schema of an optional value, which OpenAPI 3.1 writes as `anyOf` that schema and
/// `null`.
pub fn without_null(schema: &Value) -> &Value {
    match schema
        .get("anyOf")
        .and_then(Value::as_array)
        .map(Vec::as_slice)
    {
        Some([value, null]) if type_name(null) == "null" => value,
        Some(_) | None => schema,
    }
}

/// The `type` of a schema. In OpenAPI 3.1 it may be a list, in which `null` says that the value may
/// be absent.
pub fn type_name(schema: &Value) -> &str {
    match schema.get("type") {
        Some(Value::String(name)) => name,
        Some(Value::Array(names)) => {
            let mut names = names
                .iter()
                .filter_map(Value::as_str)
                .filter(|name| *name != "null");
            match (names.next(), names.next()) {
                (Some(only), None) => only,
                _ => "",
            }
        }
        _ if schema.get("additionalProperties").is_some() => "object",
        _ => "",
    }
}

fn simple_type(name: &str, format: &str) -> &'static str {
    match (name, format) {
        ("boolean", _) => "java.lang.Boolean",
        ("integer", "int64") => "java.lang.Long",
        ("integer", "int16") => "java.lang.Short",
        ("integer", "int8") => "java.lang.Byte",
        ("integer", _) => "java.lang.Integer",
        ("number", "float") => "java.lang.Float",
        ("number", "double") => "java.lang.Double",
        ("number", _) => "java.math.BigDecimal",
        ("string", "date") => "java.time.LocalDate",
        ("string", "date-time") => "java.util.Date",
        ("string", "byte") => "byte[]",
        ("string", "binary") | ("file", _) => "javax.servlet.http.Part",
        ("string", _) => "java.lang.String",
        _ => OBJECT,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_schema_has_a_type() {
        let root = json!({"definitions": {
            "Person": {"x-java-class": "com.x.Page<com.x.Person, java.lang.Long>"},
            "Titled": {"title": "com.x.Titled"},
            "Described": {"title": "All about it"},
            "Node": {"properties": {"children": {"type": "array", "items": {"$ref": "#/definitions/Node"}}}},
            "a/b c": {},
            "Alias": {"$ref": "#/definitions/Person"},
            "Circle": {"$ref": "#/definitions/Circle"},
        }});
        let long = "java.lang.Long";
        let cases: [(Value, &str); 44] = [
            (json!({"type": "boolean"}), "java.lang.Boolean"),
            (json!({"type": "integer"}), "java.lang.Integer"),
            (
                json!({"type": "integer", "format": "int32"}),
                "java.lang.Integer",
            ),
            (json!({"type": "integer", "format": "int64"}), long),
            (
                json!({"type": "integer", "format": "int8"}),
                "java.lang.Byte",
            ),
            (
                json!({"type": "integer", "format": "int16"}),
                "java.lang.Short",
            ),
            (json!({"type": "number"}), "java.math.BigDecimal"),
            (
                json!({"type": "number", "format": "float"}),
                "java.lang.Float",
            ),
            (
                json!({"type": "number", "format": "double"}),
                "java.lang.Double",
            ),
            (json!({"type": "string"}), "java.lang.String"),
            (
                json!({"type": "string", "format": "password"}),
                "java.lang.String",
            ),
            (json!({"type": "string", "enum": ["a"]}), "java.lang.String"),
            (
                json!({"type": "string", "format": "date"}),
                "java.time.LocalDate",
            ),
            (
                json!({"type": "string", "format": "date-time"}),
                "java.util.Date",
            ),
            (json!({"type": "string", "format": "byte"}), "byte[]"),
            (
                json!({"type": "string", "format": "binary"}),
                "javax.servlet.http.Part",
            ),
            (json!({"type": "file"}), "javax.servlet.http.Part"),
            (json!({"type": ["string", "null"]}), "java.lang.String"),
            (
                json!({"type": ["null", "integer"], "format": "int64"}),
                long,
            ),
            (json!({"type": ["string", "integer"]}), OBJECT),
            (
                json!({"type": "array", "items": {"type": "string"}}),
                "java.util.List<java.lang.String>",
            ),
            (
                json!({"type": "array", "uniqueItems": true, "items": {"type": "string"}}),
                "java.util.Set<java.lang.String>",
            ),
            (json!({"type": "array"}), "java.util.List<java.lang.Object>"),
            (json!({"type": "object"}), OBJECT),
            (json!({"type": "object", "properties": {"a": {}}}), OBJECT),
            (
                json!({"type": "object", "additionalProperties": false}),
                OBJECT,
            ),
            (
                json!({"type": "object", "additionalProperties": true}),
                "java.util.Map<java.lang.String,java.lang.Object>",
            ),
            (
                json!({"additionalProperties": {"type": "array", "items": {"$ref": "#/definitions/Node"}}}),
                "java.util.Map<java.lang.String,java.util.List<Node>>",
            ),
            (
                json!({"$ref": "#/definitions/Person"}),
                "com.x.Page<com.x.Person,java.lang.Long>",
            ),
            (
                json!({"$ref": "#/definitions/Alias"}),
                "com.x.Page<com.x.Person,java.lang.Long>",
            ),
            (json!({"$ref": "#/definitions/Titled"}), "com.x.Titled"),
            (json!({"$ref": "#/definitions/Described"}), "Described"),
            (json!({"$ref": "#/definitions/Node"}), "Node"),
            (json!({"$ref": "#/definitions/a~1b%20c"}), "a/b c"),
            (json!({"allOf": [{"$ref": "#/definitions/Node"}]}), "Node"),
            (
                json!({"allOf": [{"$ref": "#/definitions/Node"}, {"$ref": "#/definitions/Titled"}]}),
                OBJECT,
            ),
            (json!({"oneOf": [{"type": "string"}]}), OBJECT),
            (json!({"anyOf": [{"type": "string"}]}), OBJECT),
            (
                json!({"type": "string", "x-java-class": "com.x.Color"}),
                "com.x.Color",
            ),
            (json!({"type": 1, "format": []}), OBJECT),
            (json!(null), OBJECT),
            (json!({"$ref": "#/definitions/Missing"}), OBJECT),
            (json!({"$ref": "https://x.com/other.json#/Person"}), OBJECT),
            (json!({"$ref": "#/definitions/Circle"}), OBJECT),
        ];
        let mut reader = ContractReader::new(&root, 0);
        for (schema, expected) in &cases {
            assert_eq!(reader.java_type(schema), *expected, "{schema}");
        }
        let warnings: Vec<&str> = reader.warnings.iter().map(String::as_str).collect();
        let expected = [
            "#/definitions/Circle",
            "#/definitions/Missing",
            "https://x.com/other.json#/Person",
        ];
        assert_eq!(
            warnings,
            expected
                .map(|name| format!("the reference '{name}' leads to nothing in this contract"))
        );
    }
}
