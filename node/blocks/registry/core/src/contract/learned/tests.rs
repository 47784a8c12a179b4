//! What a node learns from the documents of an instance, and what it tells Java Chassis.

use serde_json::{Value, json};

use super::*;

fn learned(documents: &[(ContractDocument, Value)]) -> LearnedContract {
    let mut learned = LearnedContract::default();
    for (kind, document) in documents {
        learned.read(*kind, document.to_string().into(), &WorkBudget::default());
    }
    learned
}

/// Each method on one line.
fn lines(learned: LearnedContract) -> Vec<String> {
    let row: LearnedMethods = crate::draft::read(&learned.into_row().unwrap()).unwrap();
    let line = |method: &ServiceMethod| {
        let ServiceMethod {
            controller,
            name,
            return_type,
            ..
        } = method;
        let parameters: Vec<String> = method
            .parameters
            .iter()
            .map(|p| format!("{} {}", p.java_type, p.name))
            .collect();
        let (verbs, paths, parameters) = (
            method.verbs.join(","),
            method.paths.join(","),
            parameters.join(", "),
        );
        format!("{verbs} {paths}: {return_type} {controller}.{name}({parameters})")
            .replace("java.lang.", "")
    };
    row.handlers
        .iter()
        .chain(&row.described)
        .map(line)
        .collect()
}

fn mappings() -> Value {
    let mapping = |class: &str, name: &str, descriptor: &str, verbs: Value, path: &str| {
        json!({"details": {
            "handlerMethod": {"className": class, "name": name, "descriptor": descriptor},
            "requestMappingConditions": {"methods": verbs, "patterns": [path]},
        }})
    };
    let handlers = [
        mapping(
            "x.Stock",
            "put",
            "(Lx/Item;JLjava/lang/String;)[[B",
            json!(["PUT"]),
            "/items/{id:[0-9]+}",
        ),
        mapping("x.Stock", "ping", "()V", json!([]), "/ping"),
        mapping("x.Stock", "damaged", "(Lx/Item)V", json!([]), "/damaged"),
        mapping(
            "org.springframework.boot.BasicErrorController",
            "error",
            "()V",
            json!([]),
            "/error",
        ),
        json!({"handler": "ResourceHttpRequestHandler", "details": null}),
    ];
    json!({"contexts": {"app": {"mappings": {"dispatcherServlets": {"dispatcherServlet": handlers}}}}})
}

fn spring_doc() -> Value {
    let put = json!({
        "tags": ["stock"], "operationId": "put_1",
        "parameters": [
            {"name": "id", "in": "path", "schema": {"type": "integer", "format": "int64"}},
            {"name": "note", "in": "query", "schema": {"type": "string", "format": "uuid"}},
        ],
        "requestBody": {"content": {"application/json": {"schema": {"$ref": "#/components/schemas/Item"}}}},
        "responses": {"2XX": {"content": {"*/*": {"schema": {"type": "string"}}}}},
    });
    let item = json!({"type": "object", "properties": {"size": {"oneOf": [{}, {}]}}});
    json!({"paths": {"/items/{id}": {"put": put}}, "components": {"schemas": {"Item": item}}})
}

#[test]
fn spring_tells_classes_and_types_and_springdoc_the_names_of_parameters() {
    let both = [
        (ContractDocument::SpringMappings, mappings()),
        (ContractDocument::SpringDoc, spring_doc()),
    ];
    let ping = "ALL /ping: void x.Stock.ping()";
    let put = "PUT /items/{id}: byte[][] x.Stock.put(x.Item arg0, long arg1, String arg2)";
    assert_eq!(lines(learned(&both[..1])), [put, ping]);
    assert_eq!(
        lines(learned(&both)),
        [&*put.replace("arg1", "id").replace("arg2", "note"), ping]
    );
    assert_eq!(
        lines(learned(&both[1..])),
        ["PUT /items/{id}: String .put(Long id, String note, Item body)"]
    );
}

#[test]
fn springdoc_names_parameters_also_below_a_context_path() {
    let mut described = spring_doc();
    described["servers"] = json!([{"url": "http://h:1/api/shop"}]);
    let both = [
        (ContractDocument::SpringMappings, mappings()),
        (ContractDocument::SpringDoc, described),
    ];
    assert_eq!(
        lines(learned(&both))[0],
        "PUT /items/{id}: byte[][] x.Stock.put(x.Item arg0, long id, String note)"
    );
}

#[test]
fn the_contracts_of_the_chassis_itself_and_other_answers_have_no_methods() {
    let contract = |name: &str| {
        let paths = json!({"/a": {"post": {"operationId": name}}});
        json!({"info": {"title": "swagger definition for x.Sums"}, "paths": paths}).to_string()
    };
    let contents = json!({"scb-management": contract("health"), "sums": contract("add")});
    assert_eq!(
        lines(learned(&[(ContractDocument::ChassisSchemas, contents)])),
        ["POST /a: void x.Sums.add()"]
    );
    for response in [
        json!("<html>"),
        json!({"contexts": [1], "paths": 1}),
        json!([]),
    ] {
        let nothing = learned(&ContractDocument::ALL.map(|kind| (kind, response.clone())));
        assert!(
            !nothing.is_complete()
                && nothing.for_chassis("a", &WorkBudget::default()).is_none()
                && nothing.into_row().is_none()
        );
    }
}

fn paths_for_chassis(contract: Value) -> Value {
    let contents = learned(&[(ContractDocument::OpenApi, contract)])
        .for_chassis("app", &WorkBudget::default())
        .unwrap();
    let contents: BTreeMap<String, String> = serde_json::from_slice(&contents).unwrap();
    serde_json::from_str::<Value>(&contents["app"]).unwrap()["paths"].take()
}

#[test]
fn the_chassis_gets_named_bodies_and_only_types_that_it_knows() {
    let body = json!({"type": "object", "properties": {"size": {"type": "object"}}});
    let expected = json!({
        "operationId": "put_1",
        "parameters": [
            {"name": "id", "in": "path", "required": true, "schema": {"type": "integer", "format": "int64"}},
            {"name": "note", "in": "query", "required": false, "schema": {"type": "string"}},
        ],
        "requestBody": {"x-name": "body", "content": {"application/json": {"schema": body}}},
        "responses": {"200": {"description": "success", "content": {"text/plain": {"schema": {"type": "string"}}}}},
    });
    assert_eq!(
        paths_for_chassis(spring_doc())["/items/{id}"]["put"],
        expected
    );
}

#[test]
fn the_chassis_gets_swagger_2_as_openapi_3_with_unique_ids() {
    let post =
        json!({"parameters": [{"name": "text", "in": "body", "schema": {"type": "string"}}]});
    let upload = json!({"parameters": [{"name": "photo", "in": "formData", "type": "file"}]});
    let paths = paths_for_chassis(
        json!({"swagger": "2.0", "paths": {"/a": {"post": post}, "/b": {"post": upload}}}),
    );
    let (one, other) = (&paths["/a"]["post"], &paths["/b"]["post"]);
    assert_eq!(
        (&one["operationId"], &other["operationId"]),
        (&json!("post"), &json!("post_1"))
    );
    assert_eq!(one["requestBody"]["x-name"], "text");
    let form = &other["requestBody"]["content"]["multipart/form-data"]["schema"];
    assert_eq!(
        form["properties"]["photo"],
        json!({"type": "string", "format": "binary"})
    );
}
