//! Which methods follow from which Swagger 2 and OpenAPI 3 contracts.

use callboard_util::work::WorkBudget;
use serde_json::{Map, Value, json};

use crate::contract::{ServiceMethod, VERBS, derive};

/// A method on one line: `GET /a: Return Controller.name(Type parameter, ...)`.
fn line(method: &ServiceMethod) -> String {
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
}

fn lines(contract: &str) -> Vec<String> {
    let derived = derive(contract, &WorkBudget::default());
    assert_eq!(derived.warnings, [""; 0], "{contract}");
    derived.methods.iter().map(line).collect()
}

/// A contract with this operation at `GET /a`.
fn with_operation(operation: Value) -> Value {
    json!({"paths": {"/a": {"get": operation}}})
}

#[test]
fn a_contract_of_servicecomb() {
    let contract = r##"
        swagger: "2.0"
        info: {version: "1.0.0", title: "swagger definition for com.x.ProviderImpl", x-java-interface: "cse.gen.a.b.c.PIntf"}
        basePath: /springmvc/
        paths:
          /hello/{name}:
            post:
              summary: Says hello.
              description: More about it.
              operationId: hello
              parameters:
              - {name: name, in: path, required: true, type: string, description: Who is greeted.}
              - {name: person, in: body, schema: {$ref: "#/definitions/Person"}}
              - {name: times, in: header, type: integer, format: int32}
              responses:
                200: {description: response of 200, schema: {type: array, items: {type: integer, format: int64}}}
                500: {description: no, schema: {type: string}}
        definitions:
          Person: {type: object, x-java-class: com.x.Person}
    "##;
    let expected = "POST /springmvc/hello/{name}: java.util.List<Long> \
                    com.x.ProviderImpl.hello(String name, com.x.Person person, Integer times)";
    assert_eq!(lines(contract), [expected]);
    let method = &derive(contract, &WorkBudget::default()).methods[0];
    assert_eq!(
        (&*method.detail, &*method.return_detail),
        ("Says hello.", "response of 200")
    );
    let details: Vec<&str> = method
        .parameters
        .iter()
        .map(|parameter| &*parameter.detail)
        .collect();
    assert_eq!(details, ["Who is greeted.", "", ""]);
}

#[test]
fn paths_have_one_slash_at_each_joint() {
    let server = |url: &str| json!({"servers": [{"url": url}]});
    let cases = [
        (json!({}), "/a/{id}", "/a/{id}"),
        (json!({"basePath": "/"}), "/a", "/a"),
        (
            json!({"basePath": "/springmvc"}),
            "/hello",
            "/springmvc/hello",
        ),
        (json!({"basePath": "b/c/"}), "a", "/b/c/a"),
        (json!({"basePath": "/b"}), "/", "/b/"),
        (server("https://x.com:80/v1/"), "/a", "/v1/a"),
        (server("https://x.com"), "/a", "/a"),
        (server("/v1"), "/a/{id:[0-9]{3}}/{b}", "/v1/a/{id}/{b}"),
    ];
    for (mut contract, path, expected) in cases {
        contract["paths"] = json!({path: {"get": {"operationId": "m"}}});
        assert_eq!(
            lines(&contract.to_string()),
            [format!("GET {expected}: void .m()")]
        );
    }
}

#[test]
fn the_controller_is_the_first_that_is_named() {
    let operation = json!({"operationId": "m", "tags": ["tag"], "x-java-class": "com.x.Operation"});
    let generated = "cse.gen.springmvc.provider.provider.ProviderImplIntf";
    let mut contract = json!({
        "info": {"title": "swagger definition for com.x.Title", "x-java-interface": generated},
        "paths": {"/a": {"get": operation, "x-java-interface": "com.x.Path"}},
    });
    let mut expect = |controller: &str, next: &str, value: Value| {
        assert_eq!(
            lines(&contract.to_string()),
            [format!("GET /a: void {controller}.m()")]
        );
        *contract.pointer_mut(next).unwrap() = value;
    };
    expect("com.x.Operation", "/paths/~1a/get/x-java-class", json!(""));
    expect("com.x.Path", "/paths/~1a/x-java-interface", json!(null));
    expect(
        "com.x.Title",
        "/info/title",
        json!("The API of com.x.Title"),
    );
    expect(
        "ProviderImpl",
        "/info/x-java-interface",
        json!("com.x.Real"),
    );
    expect("com.x.Real", "/info", json!({}));
    expect("tag", "/paths/~1a/get/tags", json!([]));
    expect("", "/info", json!({}));
}

#[test]
fn a_method_has_the_name_of_its_function_or_none() {
    for (id, name) in [
        ("", ""),
        ("read_item_items__item_id__get", "read_item"),
        ("items_get", "items_get"),
    ] {
        let contract = json!({"paths": {"/items/{item_id}": {"get": {"operationId": id}}}});
        assert_eq!(
            lines(&contract.to_string()),
            [format!("GET /items/{{item_id}}: void .{name}()")]
        );
    }
}

#[test]
fn the_body_in_which_java_chassis_wraps_arguments_is_unwrapped() {
    let optional = json!({"anyOf": [{"type": "string"}, {"type": "null"}]});
    let wrapper = json!({"properties": {"a": {"type": "integer"}, "b": optional}});
    let schema = json!({"$ref": "#/x/addBody"});
    let content = json!({"application/json": {"schema": schema}});
    let of_version_3 = json!({"requestBody": {"x-name": "addBody", "content": content}});
    let of_version_2 = json!({"parameters": [{"name": "addBody", "in": "body", "schema": schema}]});
    for mut operation in [of_version_3, of_version_2] {
        for (name, expected) in [("add", "int a, String b"), ("put", "addBody addBody")] {
            operation["operationId"] = json!(name);
            let mut contract = with_operation(operation.clone());
            contract["x"] = json!({"addBody": wrapper});
            assert_eq!(
                lines(&contract.to_string()),
                [format!("GET /a: void .{name}({expected})")]
            );
        }
    }
}

#[test]
fn parameters_of_the_operation_replace_those_of_the_path() {
    let parameter =
        |name: &str, place: &str, kind: &str| json!({"name": name, "in": place, "type": kind});
    let contract = json!({"paths": {"/a": {
        "parameters": [parameter("p1", "query", "string"), parameter("p3", "query", "string")],
        "get": {"operationId": "m", "parameters": [
            parameter("p2", "query", "string"),
            parameter("p1", "query", "boolean"),
            parameter("p1", "header", "string"),
            {"$ref": "#/parameters/Shared"},
            null,
            {"in": "cookie", "type": "string"},
        ]},
    }}, "parameters": {"Shared": parameter("shared", "query", "number")}});
    let expected = "GET /a: void .m(Boolean p1, String p3, String p2, String p1, \
                    java.math.BigDecimal shared, String arg5)";
    assert_eq!(lines(&contract.to_string()), [expected]);
}

#[test]
fn bodies_of_openapi_3() {
    let body = |more: Value, content: Value| {
        let mut body = json!({"content": content});
        body.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        body
    };
    let text = json!({"schema": {"type": "string"}});
    let number = json!({"schema": {"type": "integer", "format": "int64"}});
    let form = json!({"schema": {"properties": {"z": {"type": "string"}, "a": {"type": "string", "format": "binary"}}}});
    let cases = [
        (
            body(
                json!({}),
                json!({"text/plain": text, "application/json": number}),
            ),
            "Long body",
        ),
        (
            body(
                json!({}),
                json!({"text/plain": text, "application/xml": number}),
            ),
            "String body",
        ),
        (
            body(
                json!({"x-name": "person"}),
                json!({"application/json": text}),
            ),
            "String person",
        ),
        (
            body(
                json!({"x-codegen-request-body-name": "b"}),
                json!({"application/json": text}),
            ),
            "String b",
        ),
        (
            body(
                json!({"x-java-class": "com.x.P"}),
                json!({"application/json": text}),
            ),
            "com.x.P body",
        ),
        (
            body(json!({}), json!({"multipart/form-data": form})),
            "String z, javax.servlet.http.Part a",
        ),
        (
            body(
                json!({}),
                json!({"application/x-www-form-urlencoded": form}),
            ),
            "String z, javax.servlet.http.Part a",
        ),
        (body(json!({}), json!({})), "Object body"),
    ];
    for (request_body, expected) in cases {
        let operation = json!({"operationId": "m", "parameters": [{"name": "q", "schema": {"type": "string"}}],
            "requestBody": request_body});
        let contract = with_operation(operation).to_string();
        assert_eq!(
            lines(&contract),
            [format!("GET /a: void .m(String q, {expected})")]
        );
    }
}

#[test]
fn the_answer_to_a_success_is_returned() {
    let returns = |kind: &str| json!({"schema": {"type": kind}});
    let content = json!({"content": {"text/plain": returns("string"), "application/json": returns("boolean")}});
    let cases = [
        (
            json!({"201": returns("string"), "200": returns("boolean"), "default": returns("string")}),
            "Boolean",
        ),
        (
            json!({"400": returns("string"), "202": returns("boolean")}),
            "Boolean",
        ),
        (
            json!({"2XX": returns("boolean"), "default": returns("string")}),
            "Boolean",
        ),
        (
            json!({"default": returns("boolean"), "500": returns("string")}),
            "Boolean",
        ),
        (json!({"200": content}), "Boolean"),
        (json!({"200": {"$ref": "#/responses/R"}}), "Boolean"),
        (json!({"200": {"description": "ok"}}), "void"),
        (json!({"204": {}}), "void"),
        (json!({"400": returns("string")}), "void"),
        (
            json!({"200": {"schema": {"$ref": "#/definitions/Node"}}}),
            "Node",
        ),
    ];
    for (responses, expected) in cases {
        let mut contract = with_operation(json!({"operationId": "m", "responses": responses}));
        contract["responses"] = json!({"R": returns("boolean")});
        let children = json!({"type": "array", "items": {"$ref": "#/definitions/Node"}});
        contract["definitions"] = json!({"Node": {"properties": {"children": children}}});
        assert_eq!(
            lines(&contract.to_string()),
            [format!("GET /a: {expected} .m()")]
        );
    }
}

#[test]
fn a_mapping_without_a_verb_is_one_method() {
    let all = |name: fn(&str) -> String| {
        let operations = VERBS
            .iter()
            .take(7)
            .map(|(field, verb)| (*field, json!({"operationId": name(verb)})));
        operations
            .map(|(field, operation)| (field.to_owned(), operation))
            .collect::<Map<_, _>>()
    };
    let contract = |item: Map<String, Value>| json!({"paths": {"/a": item}}).to_string();
    let names: [fn(&str) -> String; 2] =
        [|_| "echo".to_owned(), |verb| format!("echoUsing{verb}_1")];
    for name in names {
        assert_eq!(lines(&contract(all(name))), ["ALL /a: void .echo()"]);
    }
    let mut six = all(|_| "echo".to_owned());
    six.remove("head");
    assert_eq!(lines(&contract(six)).len(), 6);
    let mut other = all(|_| "echo".to_owned());
    other["put"]["operationId"] = json!("put");
    assert_eq!(lines(&contract(other)).len(), 7);
}
