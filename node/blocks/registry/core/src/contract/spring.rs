//! Methods of a Spring Boot app, from its response to `GET /actuator/mappings` (Spring Boot
//! Actuator REST API, "Mappings"). It has the true classes, methods and types, without type
//! arguments and without names of parameters.

use serde_json::Value;

use super::methods::{MethodParameter, ServiceMethod};
use super::operations::{ANY_VERB, without_patterns};
use super::parameters::MAX_PARAMETERS;
use super::reader::{ContractReader, text};

/// The class name prefixes of the controllers that libraries add to an app.
const LIBRARIES: [&str; 6] = [
    "org.springframework.boot.",
    "org.springframework.cloud.",
    "org.springframework.web.",
    "org.springdoc.",
    "springfox.",
    "io.dapr.springboot.DaprController",
];

impl ContractReader<'_> {
    pub fn spring_methods(&mut self) -> Vec<ServiceMethod> {
        let root = self.root;
        let dispatchers = values(&root["contexts"]).flat_map(|context| {
            // Spring MVC has `dispatcherServlets`, and WebFlux has `dispatcherHandlers`.
            let mappings = &context["mappings"];
            values(&mappings["dispatcherServlets"]).chain(values(&mappings["dispatcherHandlers"]))
        });
        let mappings = dispatchers.filter_map(Value::as_array).flatten();

        let mut methods = Vec::new();
        for method in mappings.filter_map(parse_mapping) {
            if self.spend(&method).is_err() {
                break;
            }
            methods.push(method);
        }
        methods
    }
}

fn values(object: &Value) -> impl Iterator<Item = &Value> {
    object
        .as_object()
        .into_iter()
        .flat_map(|fields| fields.values())
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
}

/// Converts a mapping to a method. Returns `None` unless one of the app's own controllers handles
/// it.
fn parse_mapping(mapping: &Value) -> Option<ServiceMethod> {
    let method = &mapping["details"]["handlerMethod"];
    let conditions = &mapping["details"]["requestMappingConditions"];
    let class = text(method, "className")
        .filter(|class| !LIBRARIES.iter().any(|name| class.starts_with(name)))?;

    let (mut arguments, mut result) = text(method, "descriptor")?
        .strip_prefix('(')?
        .split_once(')')?;
    let mut parameters = Vec::new();
    while !arguments.is_empty() && parameters.len() < MAX_PARAMETERS {
        let name = format!("arg{}", parameters.len());
        let java_type = take_type(&mut arguments)?;
        parameters.push(MethodParameter {
            name,
            java_type,
            detail: String::new(),
        });
    }

    let verbs: Vec<String> = texts(&conditions["methods"]).map(str::to_owned).collect();
    Some(ServiceMethod {
        controller: class.to_owned(),
        name: text(method, "name")?.to_owned(),
        parameters,
        return_type: take_type(&mut result)?,
        paths: texts(&conditions["patterns"])
            .map(without_patterns)
            .collect(),
        verbs: if verbs.is_empty() {
            vec![ANY_VERB.to_owned()]
        } else {
            verbs
        },
        ..ServiceMethod::default()
    })
}

/// Takes the first type from a descriptor (The Java Virtual Machine Specification, section 4.3).
fn take_type(descriptor: &mut &str) -> Option<String> {
    let whole = *descriptor;
    let element = whole.trim_start_matches('[');
    let (letter, rest) = element.split_at_checked(1)?;
    let (name, rest) = match letter {
        "L" => rest.split_once(';')?,
        "B" => ("byte", rest),
        "C" => ("char", rest),
        "D" => ("double", rest),
        "F" => ("float", rest),
        "I" => ("int", rest),
        "J" => ("long", rest),
        "S" => ("short", rest),
        "Z" => ("boolean", rest),
        "V" => ("void", rest),
        _ => return None,
    };

    *descriptor = rest;
    let dimensions = whole.len() - element.len();
    Some(name.replace('/', ".") + &"[]".repeat(dimensions))
}
