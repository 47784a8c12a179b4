//! Which messages pass the checks of addresses, keyed hashes, JSON, patterns and OpenAPI.

use std::sync::Arc;

use serde_json::{Value, json};

use super::schema::{ApiDocument, SchemaCheck};
use crate::bundle::ProblemList;
use crate::flow::{ProxySource, compile};
use crate::message::{HttpMessage, MessageKind};
use crate::testing::work::budget;
use crate::testing::{TestBundle, TestIngress};

const JSON: (&str, &str) = ("content-type", "application/json");

/// The status, and the name of the fault if there is one.
pub fn outcome(response: &HttpMessage) -> String {
    let body: Value =
        serde_json::from_str(&response.text().unwrap_or_default()).unwrap_or_default();
    let code = body["fault"]["detail"]["errorcode"]
        .as_str()
        .unwrap_or_default();
    format!(
        "{} {}",
        response.status.as_u16(),
        code.rsplit('.').next().unwrap()
    )
    .trim()
    .to_owned()
}

fn post(policy: &str, target: &str, headers: &[(&str, &str)], body: &str) -> HttpMessage {
    TestIngress::default().send(
        &TestBundle::new(&[policy]).compile(),
        "POST",
        target,
        headers,
        Some(body),
    )
}

#[test]
fn the_first_rule_with_the_address_decides() {
    let policy = "<AccessControl name='A'><IPRules noRuleMatchAction='DENY'>\
        <MatchRule action='DENY'><SourceAddress>10.0.0.9</SourceAddress></MatchRule>\
        <MatchRule action='ALLOW'><SourceAddress mask='24'>10.0.0.1</SourceAddress>\
        <SourceAddress mask='64'>2001:db8::</SourceAddress></MatchRule></IPRules></AccessControl>";
    // The peer is 127.0.0.1.
    for (forwarded, status) in [
        ("127.0.0.1", 403),
        ("10.0.0.8, 127.0.0.1", 200),
        ("::ffff:10.0.0.8, 127.0.0.1", 200),
        ("2001:db8::7, 127.0.0.1", 200),
        ("10.0.0.9, 127.0.0.1", 403),
        ("10.0.0.8, 192.0.2.1, 127.0.0.1", 403),
        ("unknown, 127.0.0.1", 403),
    ] {
        let headers = [
            ("x-forwarded-for", forwarded),
            ("true-client-ip", "10.0.0.8"),
        ];
        assert_eq!(
            post(policy, "/p", &headers, "").status.as_u16(),
            status,
            "{forwarded}"
        );
    }
    for (right, wrong) in [
        ("noRuleMatchAction", "noRuleMatch"),
        ("'DENY'", "'DENIED'"),
        ("'24'", "'33'"),
    ] {
        assert!(
            TestBundle::new(&[&policy.replace(right, wrong)])
                .try_compile()
                .0
                .is_none(),
            "{wrong}"
        );
    }
}

/// The numbers are those of RFC 4231, section 4.3.
#[test]
fn a_keyed_hash_must_be_the_expected_one() {
    let policy = "<HMAC name='H'><Algorithm>SHA-256</Algorithm><SecretKey encoding='hex' \
                  ref='request.header.key'/><Message>{request.content}</Message><VerificationValue \
                  encoding='base16' ref='request.header.hash'/></HMAC>";
    let right = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
    for (key, hash, expected) in [
        ("4a656665", right, "200"),
        ("4a656666", right, "401 HmacVerificationFailed"),
        ("4a656665", &right[..8], "401 HmacVerificationFailed"),
        ("4a656665", "", "401 EmptyVerificationValue"),
        ("", right, "401 EmptySecretKey"),
    ] {
        let response = post(
            policy,
            "/p",
            &[("key", key), ("hash", hash)],
            "what do ya want for nothing?",
        );
        assert_eq!(outcome(&response), expected, "{key} {hash}");
    }
}

#[test]
fn json_has_limits() {
    let policy = "<JSONThreatProtection name='J'><ArrayElementCount>2</ArrayElementCount>\
        <ContainerDepth>2</ContainerDepth><ObjectEntryCount>2</ObjectEntryCount>\
        <ObjectEntryNameLength>1</ObjectEntryNameLength><StringValueLength>3</StringValueLength>\
        </JSONThreatProtection>";
    assert_eq!(
        outcome(&post(
            policy,
            "/p",
            &[JSON],
            r#"{"a":[1.5,null],"b":"äöü"}"#
        )),
        "200"
    );
    assert_eq!(
        outcome(&post(
            policy,
            "/p",
            &[("content-type", "text/plain")],
            "[1,2,3]"
        )),
        "200"
    );
    for (body, part) in [
        ("[1,\n2,3]", "Exceeded array element count at line 2"),
        ("[[{}]]", "container depth"),
        (r#"{"a":1,"a":2,"a":3}"#, "object entry count"),
        (r#"{"ab":1}"#, "object entry name length"),
        (r#"{"a":"abcd"}"#, "string value length"),
        ("[] []", "trailing"),
    ] {
        let response = post(policy, "/p", &[JSON], body);
        assert_eq!(outcome(&response), "500 ExecutionFailed", "{body}");
        assert!(
            response.text().unwrap().contains(part),
            "{:?}",
            response.text()
        );
    }
}

#[test]
fn a_pattern_is_searched_in_every_value() {
    let policy = "<RegularExpressionProtection name='R'><URIPath>*</URIPath><QueryParam \
                  name='q'>*</QueryParam><Header name='h'>*</Header><FormParam \
                  name='f'>*</FormParam><JSONPayload><JSONPath><Expression>$.a[*]</Expression>*</JSONPath></JSONPayload><XMLPayload><XPath><Expression>//b</Expression>*</XPath></XMLPayload></RegularExpressionProtection>";
    let policy = policy.replace(">*<", r"><Pattern>(?i)drop\s+table</Pattern><");
    let (form, xml) = (
        ("content-type", "application/x-www-form-urlencoded"),
        ("content-type", "text/xml"),
    );
    for (target, header, body, expected) in [
        (
            "/p?q=drop&other=drop+table",
            JSON,
            r#"{"a":["x"],"b":"drop table"}"#,
            "200",
        ),
        ("/p/drop%20table", JSON, "", "500 ThreatDetected"),
        ("/p?q=1&q=;DROP+table", JSON, "", "500 ThreatDetected"),
        ("/p", ("h", "a, drop table"), "", "500 ThreatDetected"),
        ("/p", form, "f=1&f=drop+table", "500 ThreatDetected"),
        (
            "/p",
            JSON,
            r#"{"a":[null,"drop\ttable"]}"#,
            "500 ThreatDetected",
        ),
        ("/p", JSON, "{", "500 ExecutionFailed"),
        (
            "/p",
            JSON,
            r#"{"a":["drop table"],"\u0061":[]}"#,
            "500 ExecutionFailed",
        ),
        ("/p", JSON, r#"{"a":[{"a":-1},{"a":1.5},true]}"#, "200"),
        (
            "/p",
            xml,
            "<a><b>x</b><b>drop table</b></a>",
            "500 ThreatDetected",
        ),
    ] {
        assert_eq!(
            outcome(&post(&policy, target, &[header], body)),
            expected,
            "{target} {body}"
        );
    }
}

#[test]
fn the_values_of_one_message_share_the_limit_of_backtracking() {
    let policy = "<RegularExpressionProtection name='R'><JSONPayload><JSONPath><Expression>$[*]</Expression>\
        <Pattern>a(?!b)</Pattern></JSONPath></JSONPayload></RegularExpressionProtection>";
    let schema = json!({"items": {"pattern": "^(?!a)"}});
    let document = json!({"openapi": "3.0.3", "paths": {"/": {"schema": schema}}}).to_string();
    let document = ApiDocument::parse(&document).unwrap();
    for (count, expected) in [(2, "200"), (20, "413 OverBudget")] {
        let body = Value::from(vec!["x".repeat(4_000); count]);
        assert_eq!(
            outcome(&post(policy, "/p", &[JSON], &body.to_string())),
            expected
        );
        assert_eq!(
            SchemaCheck::new(&document, MessageKind::Request, &budget())
                .check(&schema, &body)
                .is_ok(),
            count == 2
        );
    }
}

const ORDERS: &str = "
openapi: 3.0.3
paths:
  /orders/{id}:
    parameters: [{name: id, in: path, required: true, schema: {type: integer, minimum: 1}}]
    post:
      parameters:
      - {name: tags, in: query, explode: false, schema: {type: array, items: {enum: [on, no]}}}
      - {name: page, in: query, style: deepObject, schema: {type: object, properties: {size: {type: integer}}}}
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: '#/components/schemas/Order'}}}
      responses: {200: {description: done}}
  /orders/mine:
    get: {responses: {200: {description: done}}}
components:
  schemas:
    Order: {type: object, required: [item], properties: {item: {type: string}}}
";

#[test]
fn a_request_must_be_in_the_document() {
    let policy = "<OASValidation name='O'><OASResource>oas://a.yaml</OASResource><Options>\
        <ValidateMessageBody>true</ValidateMessageBody>\
        <AllowUnspecifiedParameters><Query>false</Query></AllowUnspecifiedParameters></Options></OASValidation>";
    let bundle = TestBundle::new(&[policy]);
    let mut files = bundle.files();
    files
        .files
        .insert("resources/oas/a.yaml".to_owned(), ORDERS.into());
    let (files, mut problems) = (Arc::new(files), ProblemList::default());
    let (environment, shared_flows) = (&bundle.environment, &bundle.shared_flows);
    let source = ProxySource {
        name: "P",
        revision: 1,
        files: &files,
        shared_flows,
        environment,
        environment_name: "test",
    };
    let proxy = Arc::new(compile(source, &mut problems).unwrap_or_else(|| panic!("{problems}")));
    let order = r#"{"item":"tea"}"#;
    for (verb, target, header, body, part) in [
        ("POST", "/p/orders/7?tags=on,no", JSON, order, ""),
        ("GET", "/p/orders/mine", JSON, "", ""),
        ("GET", "/p/other", JSON, "", "No API path"),
        ("PUT", "/p/orders/7", JSON, order, "not allowed"),
        ("POST", "/p/orders/0", JSON, order, "minimum"),
        ("POST", "/p/orders/7?tags=on,off", JSON, order, "enum"),
        ("POST", "/p/orders/7?admin=1", JSON, order, "unexpected"),
        ("POST", "/p/orders/7", JSON, "", "body is required"),
        ("POST", "/p/orders/7", JSON, "{}", "item is missing"),
        (
            "POST",
            "/p/orders/7",
            JSON,
            r#"{"item":1,"item":"tea"}"#,
            "a name twice",
        ),
        ("POST", "/p/orders/7?page%5Bsize%5D=1", JSON, order, ""),
        (
            "POST",
            "/p/orders/7?page%5Bsize%5D=1&page%5Bsize%5D=x",
            JSON,
            order,
            "more than once",
        ),
        (
            "POST",
            "/p/orders/7",
            ("content-type", "text/plain"),
            "{}",
            "allowed types",
        ),
        (
            "POST",
            "/p/orders/7%2Fsecret",
            JSON,
            order,
            "different ways",
        ),
    ] {
        let response = TestIngress::default().send(&proxy, verb, target, &[header], Some(body));
        let text = response.text().unwrap_or_default();
        assert_eq!(
            response.status.as_u16(),
            if part.is_empty() { 200 } else { 400 },
            "{target}: {text}"
        );
        assert!(text.contains(part), "{target}: {text}");
    }
}

#[test]
fn a_value_must_fit_its_schema() {
    let read = |schema: &Value| {
        ApiDocument::parse(
            &json!({"openapi": "3.0.3", "paths": {"/": {"schema": schema}}}).to_string(),
        )
    };
    let itself = json!({"$ref": "#/paths/~1/schema"});
    for (schema, good, bad) in [
        (
            json!({"type": "string", "nullable": true}),
            json!(null),
            json!(1),
        ),
        (json!({"type": "integer"}), json!(1), json!(1.5)),
        (
            json!({"maximum": 2, "exclusiveMaximum": true}),
            json!(1.9),
            json!(2),
        ),
        (json!({"multipleOf": 0.1}), json!(0.3), json!(0.35)),
        (
            json!({"pattern": "^a+$", "maxLength": 2}),
            json!("aa"),
            json!("ab"),
        ),
        (
            json!({"format": "date"}),
            json!("2024-02-29"),
            json!("2023-02-29"),
        ),
        (
            json!({"uniqueItems": true}),
            json!([1, 2]),
            json!([{"a": 1, "b": 2}, {"b": 2, "a": 1}]),
        ),
        (
            json!({"properties": {"if": {}}, "additionalProperties": false}),
            json!({"if": 1}),
            json!({"b": 1}),
        ),
        (
            json!({"required": ["id", "a"], "properties": {"id": {"readOnly": true}}}),
            json!({"a": 1}),
            json!({}),
        ),
        (
            json!({"oneOf": [{"type": "number"}, {"type": "integer"}]}),
            json!(1.5),
            json!(1),
        ),
        (
            json!({"type": "array", "items": itself}),
            json!([[], [[]]]),
            json!([[1]]),
        ),
        (
            json!({"anyOf": [{"type": "string"}, {"not": itself}]}),
            json!("a"),
            json!(1),
        ),
    ] {
        let document = read(&schema).unwrap();
        let check = |value: &Value| {
            SchemaCheck::new(&document, MessageKind::Request, &budget()).check(&schema, value)
        };
        assert_eq!(
            (check(&good), check(&bad).is_err()),
            (Ok(()), true),
            "{schema}"
        );
    }
    for schema in [
        json!({"if": {}}),
        json!({"$ref": "other.yaml#/a"}),
        json!({"items": {"pattern": "("}}),
    ] {
        assert!(read(&schema).is_err(), "{schema}");
    }
}

#[test]
fn json_limits_apply_if_any_content_type_is_json() {
    let policy = "<JSONThreatProtection name='J'><ContainerDepth>1</ContainerDepth>\
        </JSONThreatProtection>";
    let response = post(
        policy,
        "/p",
        &[("content-type", "text/plain"), JSON],
        "[[]]",
    );
    assert_eq!(outcome(&response), "500 ExecutionFailed");
}
