//! How the environment file names secrets, and what flows do with and without them.

use std::sync::Arc;

use super::{EnvironmentValue, SecretSource};
use crate::environment::IngressEnvironment;
use crate::flow::CompiledProxy;
use crate::message::HttpMessage;
use crate::testing::{TestBundle, TestIngress};

fn value(yaml: &str) -> Result<EnvironmentValue, String> {
    let environment =
        IngressEnvironment::parse(&format!("propertySets:\n  set:\n    key: {yaml}\n"))
            .map_err(|error| error.to_string())?;
    Ok(environment.property_sets["set"]["key"].clone())
}

/// A proxy on a node that has `secret` for every name.
fn proxy(policy: &str, environment: &str, secret: Option<&str>) -> Arc<CompiledProxy> {
    let mut bundle = TestBundle::new(&[policy]).in_environment(environment);
    bundle
        .environment
        .named_secrets()
        .for_each(|(_, text)| *text = secret.map(str::to_owned));
    bundle.compile()
}

fn ingress() -> TestIngress {
    TestIngress::new(|_| Ok(HttpMessage::response(http::StatusCode::OK)))
}

#[test]
fn a_written_value_keeps_its_spelling() {
    for written in [
        "007", "1.10", "12e45678", "0x1F", "yes", "file", "env", "a b",
    ] {
        assert_eq!(
            value(written),
            Ok(EnvironmentValue::Text(written.to_owned()))
        );
    }
    for quoted in ["", "null", "{file: /x}"] {
        assert_eq!(
            value(&format!("'{quoted}'")),
            Ok(EnvironmentValue::Text(quoted.to_owned()))
        );
    }
}

#[test]
fn a_secret_has_one_file_or_one_variable() {
    let named = |source: SecretSource| EnvironmentValue::Named { source, text: None };
    assert_eq!(
        value("{file: /run/x}").unwrap(),
        named(SecretSource::File("/run/x".to_owned()))
    );
    assert_eq!(
        value(r#"{"env": "KEY"}"#).unwrap(),
        named(SecretSource::Env("KEY".to_owned()))
    );
    for wrong in [
        "",
        "~",
        "{}",
        "{file: ~}",
        "{file: /a, env: B}",
        "{s3cret: a}",
        "[s3cret]",
        "{env: [s3cret]}",
    ] {
        let error = value(wrong).unwrap_err();
        assert!(!error.contains("s3cret"), "{wrong}: {error}");
    }
}

#[test]
fn a_secret_that_was_read_is_serialized_as_its_name() {
    let file =
        "apiKeys: [{key: {env: KEY}}, {key: written}]\nkeyValueMaps: {map: {key: {file: /run/x}}}";
    let mut environment = IngressEnvironment::parse(file).unwrap();
    environment
        .named_secrets()
        .for_each(|(_, text)| *text = Some("s3cret".to_owned()));
    let sent = serde_json::to_string(&environment).unwrap();
    assert!(!sent.contains("s3cret"), "{sent}");
    assert_eq!(
        IngressEnvironment::parse(&sent),
        IngressEnvironment::parse(file)
    );
}

#[test]
fn an_api_key_that_the_node_lacks_never_matches() {
    let status = |secret: Option<&str>, given: &str| {
        let proxy = proxy(
            "<VerifyAPIKey name='V'/>",
            "apiKeys: [{key: {env: KEY}}]",
            secret,
        );
        ingress()
            .get(&proxy, &format!("/p?apikey={given}"), &[])
            .status
            .as_u16()
    };
    assert_eq!(status(Some("s3cret"), "s3cret"), 200);
    for (secret, given) in [
        (None, ""),
        (None, "KEY"),
        (Some(""), ""),
        (Some("s3cret"), "KEY"),
    ] {
        assert_eq!(status(secret, given), 401, "{secret:?}, {given:?}");
    }
}

const PROPERTIES: &str = "propertySets: {set: {named: {env: KEY}, written: open}}";

fn copy(property: &str) -> String {
    format!(
        "<AssignMessage name='A'><IgnoreUnresolvedVariables>true</IgnoreUnresolvedVariables><AssignVariable>\
         <Name>copy</Name><Template>({{propertyset.set.{property}}})</Template></AssignVariable></AssignMessage>"
    )
}

#[test]
fn only_a_proxy_that_uses_a_missing_property_refuses_requests() {
    for (property, secret, status) in [
        ("named", Some("s3cret"), 200),
        ("named", None, 503),
        ("written", None, 200),
    ] {
        let response = ingress().get(&proxy(&copy(property), PROPERTIES, secret), "/p", &[]);
        assert_eq!(response.status.as_u16(), status, "{property}, {secret:?}");
    }
}

#[test]
fn a_trace_hides_a_named_secret_in_a_variable_of_any_name() {
    let traced = ingress().trace(
        &proxy(&copy("named"), PROPERTIES, Some("s3cret")),
        "/p",
        &[],
    );
    let shown = serde_json::to_string(&traced.steps).unwrap();
    assert!(
        !shown.contains("s3cret") && shown.contains("(*****)"),
        "{shown}"
    );
}
