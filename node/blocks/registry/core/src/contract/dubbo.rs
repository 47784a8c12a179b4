//! Methods of one Dubbo interface. A provider reports it as a definition in JSON, or as its URL.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::methods::{ContractMethods, DubboService, MethodParameter, ServiceMethod};
use super::parameters::MAX_PARAMETERS;
use super::reader::{ContractReader, MethodsTooLarge, text, text_or_empty};

/// The maximum length of a label (interface, application, group or version), in bytes. Every node
/// keeps the labels of a service in memory, so longer ones are left out.
const MAX_LABEL: usize = 256;

/// Reads the service of a Dubbo definition. Returns `None` for any other document.
pub fn parse_service(root: &Value) -> Option<DubboService> {
    let interface = text(root, "canonicalName")?;
    let parameters = root.get("parameters").unwrap_or(&Value::Null);
    let parameter = |name| {
        text(parameters, name)
            .filter(|value| value.len() <= MAX_LABEL)
            .map(str::to_owned)
    };

    Some(DubboService {
        interface: (interface.len() <= MAX_LABEL).then(|| interface.to_owned()),
        application: parameter("application"),
        group: parameter("group"),
        version: parameter("version"),
    })
}

/// Reads the URL of a provider, such as
/// `dubbo://host:8082/demo.Price?group=g&version=1.0&methods=price,items`. The scheme is its
/// protocol. Returns `None` if the text is not such a URL.
pub fn parse_url(url: &str) -> Option<ContractMethods> {
    let (scheme, rest) = url.trim().split_once("://")?;
    if !scheme.bytes().all(|letter| letter.is_ascii_alphanumeric()) || rest.contains('\n') {
        return None;
    }

    let (address, query) = rest.split_once('?')?;
    let parameter = |name: &str| {
        let (_, value) = query
            .split('&')
            .filter_map(|pair| pair.split_once('='))
            .find(|(key, _)| *key == name)?;
        Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
    };
    from_parameters(parameter, address, url.len())
}

/// Reads the metadata of an instance in Nacos, which has the parameters of the provider's URL.
pub fn parse_dubbo_metadata(metadata: &BTreeMap<String, String>) -> Option<ContractMethods> {
    let no_address = "";
    let length = metadata.values().map(String::len).sum();
    from_parameters(|name| metadata.get(name).cloned(), no_address, length)
}

/// Derives methods from the parameters of a provider's URL, which is `length` bytes long.
fn from_parameters(
    parameter: impl Fn(&str) -> Option<String>,
    address: &str,
    length: usize,
) -> Option<ContractMethods> {
    let is_label = |value: &String| (1..=MAX_LABEL).contains(&value.len());
    let label = |name: &str| parameter(name).filter(is_label);
    let from_path = || {
        address
            .rsplit_once('/')
            .map(|(_, last)| last.to_owned())
            .filter(is_label)
    };
    let interface = label("interface").or_else(from_path)?;
    // With neither of these parameters, the URL is not that of a Dubbo provider.
    let names = parameter("methods").or_else(|| parameter("interface").map(|_| String::new()))?;

    let no_document = Value::Null;
    let mut reader = ContractReader::new(&no_document, length);
    reader.warn("the URL of a Dubbo provider names no parameters and no types".to_owned());
    let method = |name: &str| ServiceMethod {
        controller: interface.clone(),
        name: name.to_owned(),
        ..ServiceMethod::default()
    };
    // A generic service has the method `*`.
    let candidates = names
        .split(',')
        .filter(|name| !["", "*"].contains(name))
        .map(method);
    let mut methods: Vec<ServiceMethod> = Vec::new();
    for candidate in candidates {
        if reader.spend(&candidate).is_err() {
            break;
        }
        methods.push(candidate);
    }
    methods.sort_by(|left, right| left.name.cmp(&right.name));

    let [application, group, version] = ["application", "group", "version"].map(label);
    let service = DubboService {
        interface: Some(interface),
        application,
        group,
        version,
    };
    Some(reader.finish(methods, Some(service)))
}

impl ContractReader<'_> {
    pub fn dubbo_methods(&mut self) -> Vec<ServiceMethod> {
        let definitions = self
            .root
            .get("methods")
            .and_then(Value::as_array)
            .into_iter()
            .flatten();

        let mut methods = Vec::new();
        for definition in definitions.filter(|definition| definition.is_object()) {
            let Ok(method) = self.dubbo_method(definition) else {
                break;
            };
            methods.push(method);
        }
        methods
    }

    fn dubbo_method(&mut self, definition: &Value) -> Result<ServiceMethod, MethodsTooLarge> {
        let types = definition
            .get("parameterTypes")
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        let types = types.map(|name| name.as_str().unwrap_or("java.lang.Object"));
        let parameters =
            types
                .take(MAX_PARAMETERS)
                .enumerate()
                .map(|(index, name)| MethodParameter {
                    name: format!("arg{index}"),
                    java_type: without_spaces(name),
                    detail: String::new(),
                });

        let method = ServiceMethod {
            controller: text_or_empty(self.root, "canonicalName"),
            name: text_or_empty(definition, "name"),
            return_type: without_spaces(text(definition, "returnType").unwrap_or("void")),
            parameters: parameters.collect(),
            ..ServiceMethod::default()
        };

        self.spend(&method)?;
        Ok(method)
    }
}

/// Normalizes a generic type name. Some versions write `Map<String, Long>`, others
/// `Map<String,Long>`.
pub fn without_spaces(java_type: &str) -> String {
    java_type.replace(", ", ",")
}

#[cfg(test)]
mod tests {
    use callboard_util::work::WorkBudget;
    use serde_json::json;

    use crate::contract::{DubboService, derive};

    #[test]
    fn overloads_are_methods_of_their_own() {
        let definition = json!({
            "canonicalName": "com.x.HelloService",
            "codeSource": "file:/x.jar",
            "parameters": {"application": "hello", "version": "1.0.0", "group": "blue", "side": "provider"},
            "methods": [
                {"name": "sayHello", "parameterTypes": ["java.lang.String"], "returnType": "java.lang.String"},
                {"name": "sayHello", "parameterTypes": ["java.lang.String", "int"], "returnType": "void"},
                {"name": "count", "parameterTypes": [], "returnType": "java.util.Map<java.lang.String, java.lang.Long>"},
                null,
            ],
            "types": [{"type": "int"}],
        });
        let derived = derive(&definition.to_string(), &WorkBudget::default());
        let named = |name: &str| Some(name.to_owned());
        let [interface, application, group, version] =
            ["com.x.HelloService", "hello", "blue", "1.0.0"].map(named);
        let dubbo = DubboService {
            interface,
            application,
            group,
            version,
        };
        assert_eq!(derived.dubbo, Some(dubbo));
        let long =
            json!({"canonicalName": "a", "parameters": {"group": "x".repeat(257), "version": 1}});
        let without_labels = DubboService {
            interface: named("a"),
            ..DubboService::default()
        };
        assert_eq!(
            derive(&long.to_string(), &WorkBudget::default()).dubbo,
            Some(without_labels)
        );
        let shown = derived.methods.iter().map(|method| {
            let parameters = method
                .parameters
                .iter()
                .map(|p| format!("{} {}", p.java_type, p.name));
            let parameters = parameters.collect::<Vec<_>>().join(", ");
            assert!(method.paths.is_empty() && method.verbs.is_empty());
            format!(
                "{} {}.{}({parameters})",
                method.return_type, method.controller, method.name
            )
        });
        let expected = [
            "java.lang.String com.x.HelloService.sayHello(java.lang.String arg0)",
            "void com.x.HelloService.sayHello(java.lang.String arg0, int arg1)",
            "java.util.Map<java.lang.String,java.lang.Long> com.x.HelloService.count()",
        ];
        assert_eq!(shown.collect::<Vec<_>>(), expected);
    }
}
