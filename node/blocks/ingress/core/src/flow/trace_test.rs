//! Traces show no secrets, wherever the values of secret variables are.

use crate::message::HttpMessage;
use crate::testing::{TestBundle, TestIngress};

/// URLs and JSON spell it in other ways.
const SECRET: &str = r#"s3cr3t/+= "?"#;

fn callout(name: &str, request: &str) -> String {
    format!(
        "<ServiceCallout name='{name}'>{request}<Response>r</Response><HTTPTargetConnection>\
         <URL>http://stub/{{private.key:}}</URL></HTTPTargetConnection></ServiceCallout>"
    )
}

fn extract(name: &str, variable: &str, path: &str) -> String {
    format!(
        "<ExtractVariables name='{name}'><Source>r</Source><JSONPayload><Variable name='{variable}'>\
         <JSONPath>{path}</JSONPath></Variable></JSONPayload></ExtractVariables>"
    )
}

fn assign(name: &str, variable: &str, template: &str) -> String {
    format!(
        "<AssignMessage name='{name}'><AssignVariable><Name>{variable}</Name><Template>{template}</Template>\
         </AssignVariable></AssignMessage>"
    )
}

/// The trace of a request with these headers, as users get it.
fn trace(policies: &[String], target: &str, headers: &[(&str, &str)]) -> String {
    let ingress = TestIngress::new(|_| {
        let mut response = HttpMessage::response(http::StatusCode::OK);
        response.set_content(serde_json::json!({ "scope": "all", "key": SECRET }).to_string());
        Ok(response)
    });
    let policies: Vec<&str> = policies.iter().map(String::as_str).collect();
    let traced = ingress.trace(&TestBundle::new(&policies).compile(), target, headers);
    assert!(
        traced.steps.iter().all(|step| step.fault.is_none()),
        "{traced:?}"
    );
    serde_json::to_string(&traced.steps).unwrap()
}

#[test]
fn a_secret_is_hidden_also_where_it_was_read_before() {
    let query = "<Request><Set><QueryParams><QueryParam name='k'>{private.key}</QueryParam></QueryParams></Set></Request>";
    let policies = [
        callout("Login", ""),
        // The first of these steps reads the whole response, and only the second one shows that it
        // has a secret.
        extract("Scope", "scope", "$.scope"),
        extract("Key", "private.key", "$.key"),
        assign(
            "Copy",
            "copied",
            "({private.key}) {escapeJSON(private.key)}",
        ),
        callout("Use", query),
    ];
    let traced = trace(&policies, "/p", &[]);
    assert!(!traced.contains("s3cr3t"), "{traced}");
    assert!(
        traced.contains("scope") && traced.contains("/*****?k=*****"),
        "{traced}"
    );
}

#[test]
fn credentials_of_a_client_are_hidden_under_every_name() {
    let policies = [
        assign("All", "seen", "{request.header.authorization}"),
        "<ExtractVariables name='Take'><Header name='Authorization'><Pattern>{scheme} \
         {given}</Pattern></Header></ExtractVariables>"
            .to_owned(),
        assign("Query", "query", "{request.querystring}"),
    ];
    for credentials in ["Bearer s3cr3t", "Basic czNjcjN0OnMzY3IzdA=="] {
        let traced = trace(
            &policies,
            "/p?apikey=s3cr3t&a=open",
            &[("authorization", credentials)],
        );
        let is_shown = ["s3cr3t", "czNjcjN0"]
            .iter()
            .any(|secret| traced.contains(secret));
        assert!(!is_shown && traced.contains("a=open"), "{traced}");
    }
}
