//! Users write contracts. For any text, the derivation must end soon, and its result must be small.

use callboard_util::work::WorkBudget;
use proptest::prelude::*;
use serde_json::{Map, Value, json};

use super::*;
use crate::document::MAX_DOCUMENT;

/// A contract in which many paths share one long list of parameters.
fn shared_parameters() -> String {
    let parameters: Vec<Value> = (0..300)
        .map(|at| json!({"name": format!("p{at}"), "in": "query"}))
        .collect();
    let item = json!({"parameters": parameters, "get": {}, "put": {}, "post": {}, "delete": {}, "patch": {}});
    let paths: Map<String, Value> = (0..20_000)
        .map(|at| (format!("/{at}"), json!({"$ref": "#/x"})))
        .collect();
    json!({"x": item, "paths": paths}).to_string()
}

/// As [`shared_parameters`], but the parameters are references, which lead to references.
fn shared_references() -> String {
    let parameters: Vec<Value> = (0..255).map(|_| json!({"$ref": "#/a"})).collect();
    let item = json!({"parameters": parameters, "get": {}, "put": {}, "post": {}, "delete": {}, "patch": {}});
    let paths: Map<String, Value> = (0..20_000)
        .map(|at| (format!("/{at}"), json!({"$ref": "#/x"})))
        .collect();
    json!({"x": item, "a": {"$ref": "#/b"}, "b": {"$ref": "#/c"}, "c": {"name": "c"}, "paths": paths}).to_string()
}

/// Every method returns a type with a name of 300 kB.
fn shared_name(field: &str) -> String {
    let operation = json!({"responses": {"200": {"schema": {"$ref": "#/x"}}}});
    let paths: Map<String, Value> = (0..8_000)
        .map(|at| (format!("/{at}"), json!({"get": operation})))
        .collect();
    json!({"x": {field: "x".repeat(300_000)}, "paths": paths}).to_string()
}

#[test]
fn hostile_contracts_have_few_methods_and_a_warning() {
    let operation = |schema: Value| json!({"paths": {"/": {"get": {"responses": {"200": {"schema": schema}}}}}});
    let nested = |times| {
        (0..times).fold(
            json!({}),
            |inner, _| json!({"type": "array", "items": inner}),
        )
    };
    let cases = [
        (
            "too long",
            format!("{{\"paths\":{{}},\"x\":\"{}\"}}", "x".repeat(2 << 20)),
            0,
            "the limit is 1048576",
        ),
        (
            "too deep",
            operation(nested(100)).to_string(),
            0,
            "nested more than 64 times",
        ),
        (
            "deep JSON",
            "[".repeat(MAX_DOCUMENT),
            0,
            "cannot be read as YAML",
        ),
        ("no contract", "null".to_owned(), 0, "no paths"),
        (
            "paths of null",
            "{\"paths\": null}".to_owned(),
            0,
            "no paths",
        ),
        (
            "circle of schemas",
            operation(json!({"$ref": "#/paths/~1/get/responses/200/schema"})).to_string(),
            1,
            "leads to",
        ),
        (
            "circle of paths",
            json!({"paths": {"/": {"$ref": "#/paths/~1"}}}).to_string(),
            0,
            "leads to nothing",
        ),
        (
            "shared parameters",
            shared_parameters(),
            400,
            "methods are left out",
        ),
        (
            "shared references",
            shared_references(),
            300,
            "references are not followed",
        ),
        (
            "long class",
            shared_name("x-java-class"),
            10,
            "methods are left out",
        ),
    ];
    for (name, text, max_methods, warning) in cases {
        let derived = derive(&text, &WorkBudget::default());
        assert!(
            derived.methods.len() <= max_methods,
            "{name}: {} methods",
            derived.methods.len()
        );
        assert!(
            derived.warnings.iter().any(|found| found.contains(warning)),
            "{name}: {:?}",
            derived.warnings
        );
        assert!(
            serde_json::to_vec(&derived).unwrap().len() <= 64 * 1024 + 4 * text.len(),
            "{name}"
        );
    }
    assert_eq!(
        derive(&shared_name("title"), &WorkBudget::default()).methods[0].return_type,
        "x",
        "a long title is no name of a class"
    );
}

/// Values of every type, in the fields that contracts have.
fn any_value() -> impl Strategy<Value = Value> {
    let names = [
        "paths",
        "/a/{b}",
        "get",
        "parameters",
        "schema",
        "items",
        "type",
        "$ref",
        "responses",
        "200",
        "default",
        "content",
        "application/json",
        "multipart/form-data",
        "requestBody",
        "properties",
        "allOf",
        "additionalProperties",
        "name",
        "in",
        "info",
        "title",
        "tags",
        "servers",
        "url",
        "canonicalName",
        "methods",
        "parameterTypes",
        "x-java-class",
    ];
    let texts = [
        "",
        "array",
        "object",
        "string",
        "#",
        "#/",
        "#/paths",
        "#/paths/~1a~1{b}/get",
        "%",
        "://",
        "{",
        "a:}",
    ];
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        proptest::sample::select(texts.to_vec()).prop_map(Value::from),
    ];
    leaf.prop_recursive(12, 200, 6, move |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            proptest::collection::vec((proptest::sample::select(names.to_vec()), inner), 0..6)
                .prop_map(|fields| fields
                    .into_iter()
                    .map(|(name, value)| (name.to_owned(), value))
                    .collect()),
        ]
    })
}

proptest! {
    #[test]
    fn values_of_wrong_types_are_no_panic(paths in any_value(), item in any_value(), operation in any_value(), root in any_value()) {
        for contract in [
            json!({"paths": paths}),
            json!({"paths": {"/": item}, "info": root}),
            json!({"paths": {"/": {"get": operation, "parameters": item}}, "servers": root}),
            json!({"canonicalName": "a", "methods": [operation], "parameters": root}),
            root.clone(),
        ] {
            let derived = derive(&contract.to_string(), &WorkBudget::default());
            prop_assert_eq!(derive(&contract.to_string(), &WorkBudget::default()), derived);
        }
    }

    #[test]
    fn texts_that_are_no_contracts_are_no_panic(text in "(\\PC|[\\[\\]{}:,&*!|>'\"%@`#\n -]){0,200}") {
        derive(&text, &WorkBudget::default());
    }
}
