//! Derives Java methods from the operations of a Swagger 2 or OpenAPI 3 contract, for the
//! catalogue.
//!
//! Frameworks generate these contracts from code, so this recovers the names of classes and methods
//! from each generator's conventions.

use serde_json::Value;

use super::methods::ServiceMethod;
use super::parameters::main_content;
use super::reader::{ContractReader, MethodsTooLarge, text, text_or_empty};

/// Each HTTP verb as a field of a path item and as a method name, in the order in which methods are
/// listed.
pub const VERBS: [(&str, &str); 8] = [
    ("get", "GET"),
    ("post", "POST"),
    ("put", "PUT"),
    ("delete", "DELETE"),
    ("patch", "PATCH"),
    ("head", "HEAD"),
    ("options", "OPTIONS"),
    ("trace", "TRACE"),
];
/// The verb of a method that accepts all verbs.
pub const ANY_VERB: &str = "ALL";
/// The maximum number of responses read for one operation.
const MAX_RESPONSES: usize = 100;

impl<'a> ContractReader<'a> {
    pub fn operation_methods(&mut self) -> Vec<ServiceMethod> {
        let Some(paths) = self.root.get("paths").and_then(Value::as_object) else {
            self.warn(
                "the contract has no paths: it is no Swagger, OpenAPI or Dubbo definition"
                    .to_owned(),
            );
            return Vec::new();
        };

        let base = base_path(self.root);
        let mut methods = Vec::new();
        for (path, item) in paths.iter().filter(|(path, _)| !path.starts_with("x-")) {
            let Ok(path_methods) = self.path_methods(&base, path, item) else {
                break;
            };
            methods.extend(path_methods);
        }
        methods
    }

    fn path_methods(
        &mut self,
        base: &str,
        path: &str,
        item: &'a Value,
    ) -> Result<Vec<ServiceMethod>, MethodsTooLarge> {
        let item = self.resolve(item).unwrap_or(item);
        let mut methods = Vec::new();
        for (field, verb) in VERBS {
            let Some(operation) = item.get(field).filter(|operation| operation.is_object()) else {
                continue;
            };
            let (return_type, return_detail) = self.return_value(operation);
            let mut method = ServiceMethod {
                controller: controller(self.root, item, operation).to_owned(),
                name: method_name(operation, path).to_owned(),
                detail: text(operation, "summary")
                    .map_or_else(|| text_or_empty(operation, "description"), str::to_owned),
                parameters: Vec::new(),
                return_type,
                return_detail,
                paths: vec![format!(
                    "{base}/{}",
                    without_patterns(path.trim_start_matches('/'))
                )],
                verbs: vec![verb.to_owned()],
            };
            self.spend(&method)?;
            method.parameters = self.parameters(item, operation)?;
            methods.push(method);
        }

        Ok(merge_any_verb_operations(methods))
    }

    /// Returns the Java type and the description of an operation's success response.
    fn return_value(&mut self, operation: &'a Value) -> (String, String) {
        let response = self.success_response(operation);
        let schema = response
            .and_then(response_content)
            .map(|(_, schema)| schema);
        let java_type = schema.map(|schema| self.java_type(schema));
        let detail = response.map(|response| text_or_empty(response, "description"));
        (
            java_type.unwrap_or_else(|| "void".to_owned()),
            detail.unwrap_or_default(),
        )
    }

    /// Finds an operation's success response: the lowest 2xx code, then `2XX`, then `default`.
    pub fn success_response(&mut self, operation: &'a Value) -> Option<&'a Value> {
        let responses = operation
            .get("responses")
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
            .take(MAX_RESPONSES);
        let rank = |code: &str| match code.as_bytes() {
            [b'2', b'0'..=b'9', b'0'..=b'9'] => code.parse().ok(),
            [b'2', b'X' | b'x', b'X' | b'x'] => Some(300),
            b"default" => Some(301),
            _ => None,
        };

        let best = responses
            .filter_map(|(code, response)| Some((rank(code)?, response)))
            .min_by_key(|(rank, _)| *rank);
        best.and_then(|(_, response)| self.resolve(response))
    }
}

/// Returns the media type and the schema of a response. In Swagger 2, the media type is empty.
pub fn response_content(response: &Value) -> Option<(&str, &Value)> {
    let content = match response.get("content") {
        Some(content) => main_content(content),
        None => response.get("schema").map(|schema| ("", schema)),
    };
    content.filter(|(_, schema)| schema.is_object())
}

/// Returns the prefix of every path, without a trailing slash.
pub fn base_path(root: &Value) -> String {
    let server = || text(root.get("servers")?.get(0)?, "url");
    let url = text(root, "basePath").or_else(server).unwrap_or_default();
    let base = match url.split("://").nth(1) {
        Some(after_scheme) => after_scheme
            .split_once('/')
            .map_or("", |(_host, path)| path),
        None => url,
    };

    let base = base.trim_matches('/');
    if base.is_empty() {
        String::new()
    } else {
        format!("/{base}")
    }
}

/// Returns the class that declares the method, or an empty string if the contract does not say.
fn controller<'v>(root: &'v Value, item: &'v Value, operation: &'v Value) -> &'v str {
    let declared = [operation, item]
        .into_iter()
        .find_map(|owner| text(owner, "x-java-class").or_else(|| text(owner, "x-java-interface")));
    let info = root.get("info").unwrap_or(&Value::Null);
    let title = || {
        text(info, "title")?
            .strip_prefix("swagger definition for ")
            .filter(|class| !class.is_empty())
    };
    let tag = || operation.get("tags")?.get(0)?.as_str();

    let class_name = declared
        .or_else(title)
        .or_else(|| text(info, "x-java-interface").map(plain_class))
        .or_else(tag);
    class_name.unwrap_or_default()
}

/// Extracts the class name from a generated interface name.
///
/// The registry client of ServiceComb generates interfaces
/// `cse.gen.<app>.<service>.<schema>.<Class>Intf`, which exist nowhere else.
fn plain_class(interface: &str) -> &str {
    let generated = interface
        .strip_prefix("cse.gen.")
        .and_then(|name| name.strip_suffix("Intf"));
    generated
        .and_then(|name| name.rsplit('.').next())
        .unwrap_or(interface)
}

/// Returns the method name, which is empty if the operation has none.
///
/// FastAPI appends path and verb to the name of the function: `read_items__id__get` is `read` at
/// `GET /items/{id}`.
pub fn method_name<'v>(operation: &'v Value, path: &str) -> &'v str {
    let id = text(operation, "operationId").unwrap_or_default();
    let function = || {
        let (rest, _) = id
            .rsplit_once('_')
            .filter(|(_, verb)| VERBS.iter().any(|(field, _)| field == verb))?;
        rest.strip_suffix(&*path.replace(|letter: char| !letter.is_alphanumeric(), "_"))
    };
    function().filter(|name| !name.is_empty()).unwrap_or(id)
}

/// Strips the patterns from path variables: `/a/{id:[0-9]{3}}` becomes `/a/{id}`.
pub fn without_patterns(path: &str) -> String {
    let mut plain = String::with_capacity(path.len());
    let mut depth = 0_usize;
    let mut in_pattern = false;

    for letter in path.chars() {
        match letter {
            '{' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            ':' if depth == 1 => in_pattern = true,
            _ => {}
        }
        in_pattern &= depth > 0;
        if !in_pattern {
            plain.push(letter);
        }
    }
    plain
}

/// Merges the operations of a mapping without a verb into one method. Frameworks describe such a
/// mapping as one operation per verb.
fn merge_any_verb_operations(mut methods: Vec<ServiceMethod>) -> Vec<ServiceMethod> {
    // The mappings of the frameworks do not include TRACE.
    let verb_count = VERBS.len() - 1;
    if methods.len() < verb_count {
        return methods;
    }
    let Some(first) = methods.first().cloned() else {
        return methods;
    };

    let stem = name_stem(&first.name);
    let types = |method: &ServiceMethod| {
        method
            .parameters
            .iter()
            .map(|parameter| parameter.java_type.clone())
            .collect::<Vec<_>>()
    };
    let is_same_handler = |method: &ServiceMethod| {
        name_stem(&method.name) == stem
            && method.controller == first.controller
            && method.return_type == first.return_type
            && types(method) == types(&first)
    };

    let matching = methods
        .iter()
        .filter(|method| is_same_handler(method) && method.verbs != ["TRACE"])
        .count();
    if matching == verb_count {
        methods.retain(|method| !is_same_handler(method));
        methods.insert(
            0,
            ServiceMethod {
                name: stem.to_owned(),
                verbs: vec![ANY_VERB.to_owned()],
                ..first.clone()
            },
        );
    }
    methods
}

/// Strips the suffix that generators add to keep operation names unique: `echo_1`, `echoUsingGET`
/// and `echoUsingPOST_1` all become `echo`.
pub fn name_stem(name: &str) -> &str {
    let without_digits = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let has_number = without_digits.len() < name.len();
    let name = if has_number {
        without_digits.strip_suffix('_').unwrap_or(name)
    } else {
        name
    };

    let using = name
        .rsplit_once("Using")
        .filter(|(_, end)| VERBS.iter().any(|(_, verb)| verb == end));
    using.map_or(name, |(stem, _)| stem)
}

#[cfg(test)]
mod tests;
