//! Scripts in flows: their objects, their faults, and what they tell the proxy.

use http::HeaderMap;

use crate::outside::CallError;
use crate::testing::{TestBundle, TestIngress, default_response, is_call_to};

const TARGET: &str = "<HTTPTargetConnection><URL>http://stub/a</URL></HTTPTargetConnection>";

fn script(source: &str) -> String {
    let properties = "<Properties><Property name='size'>7</Property></Properties>";
    format!(
        "<Javascript name='JS' timeLimit='200'>{properties}<Source><![CDATA[{source}]]></Source></Javascript>"
    )
}

/// The value of an expression after `before`, or the body of the fault.
fn value_in(ingress: &TestIngress, before: &str, expression: &str) -> String {
    let policy = script(&format!(
        "{before}; context.setVariable('out', String({expression}));"
    ));
    let proxy = TestBundle::new(&[&policy]).dump(&["out"]).compile();
    let headers = [("accept", "a/b, c/d"), ("x-to", "http://10.0.0.1/x")];
    let response = ingress.send(
        &proxy,
        "POST",
        "/p/x?city=Rome&city=Oslo",
        &headers,
        Some(r#"{"n":1}"#),
    );
    match response.headers.get("d-0") {
        Some(value) => value.to_str().unwrap().to_owned(),
        None => response.text().unwrap_or_default(),
    }
}

#[test]
fn a_script_has_the_objects_of_the_reference() {
    for (before, expression, wanted) in [
        (
            "",
            "[context.flow, request.method, properties.size]",
            "PROXY_REQ_FLOW,POST,7",
        ),
        ("", "context.getVariable('missing') === null", "true"),
        (
            "request.headers.h = {a: 'b', c: 1}",
            "request.headers.h",
            r#"{"a":"b","c":1}"#,
        ),
        (
            "request.queryParams.q = [{a: 1}, {a: 2}]",
            "request.queryParams.q",
            r#"[{"a":1},{"a":2}]"#,
        ),
        (
            "request.headers.h = request.headers.accept",
            "request.headers.h",
            "a/b, c/d",
        ),
        (
            "request.headers['Accept'][0] = 'x'",
            "request.headers.accept",
            "x, c/d",
        ),
        (
            "var a = request.headers.accept; a[2] = 'y'; a[0] = 'x'",
            "a[2] + request.headers.accept",
            "yx, c/d, y",
        ),
        (
            "request.queryParams.city[1] = 'Bern'",
            "context.getVariable('request.querystring')",
            "city=Rome&city=Bern",
        ),
        ("", "request.queryParams.city.length > 1", "true"),
        (
            "'use strict'; (function () { this.a = 1; b = 2 })()",
            "[a, b, 'use strict']",
            "1,2,use strict",
        ),
        ("(function () { \"use strict\"; this.a = 1 })()", "a", "1"),
        (
            "var name = 'accept'",
            "context.getVariable('request.header.' + name)",
            "a/b",
        ),
        (
            "var name = 'own' + 1; context.setVariable(name, 2)",
            "context.getVariable(name) + 1",
            "3",
        ),
        (
            "context.setVariable('a', true); context.removeVariable('a')",
            "context.getVariable('a')",
            "null",
        ),
        (
            "",
            "[request.headers.Accept[1], request.headers.accept.length(), request.headers.no]",
            "c/d,2,",
        ),
        (
            "",
            "[request.queryParams.city == 'Rome', request.queryParams['city'][1]]",
            "true,Oslo",
        ),
        (
            "delete request.headers['X-To']; request.headers.B = 1",
            "Object.keys(request.headers)",
            "accept,b",
        ),
        (
            "request.queryParams.city = ['a b', 'c']",
            "context.getVariable('request.querystring')",
            "city=a%20b&city=c",
        ),
        (
            "context.removeVariable('request.queryparam.city')",
            "context.getVariable('request.uri')",
            "/p/x",
        ),
        (
            "",
            "context.getVariable('request.headers.names').toArray().length",
            "2",
        ),
        (
            "",
            "JSON.parse(request.content).n + context.getVariable('request').body.asJSON.n",
            "2",
        ),
        (
            "request.content.asJSON.m = 2",
            "context.getVariable('request.content')",
            r#"{"n":1,"m":2}"#,
        ),
        (
            "request.content.asForm.a = 'b'",
            "[request.content, request.content.asForm.a[0]]",
            "a=b,b",
        ),
        (
            "var response = 'own'; /(b)/.test('abc')",
            "[response.equalsIgnoreCase('OWN'), RegExp.$1]",
            "true,b",
        ),
        (
            "var hash = crypto.getMD5(); hash.update('abc')",
            "hash.digest()",
            "900150983cd24fb0d6963f7d28e17f72",
        ),
        (
            "var hash = crypto.getSHA1(); hash.update('abc')",
            "hash.digest64()",
            "qZk+NkcGgWq6PiVxeFDCbJzQ2J0=",
        ),
        (
            "",
            "crypto.dateFormat('yyyy-MM-dd HH:mm', 'PST', 0)",
            "1969-12-31 16:00",
        ),
    ] {
        assert_eq!(
            value_in(&TestIngress::default(), before, expression),
            wanted,
            "{before}; {expression}"
        );
    }
}

#[test]
fn a_script_changes_the_target_and_its_answer() {
    let route = script(
        "context.setVariable('target.url', context.getVariable('target.url') + '/' + context.flow)",
    );
    let change = script(
        "response.content.asJSON.flow = context.flow; response.status.code = response.status + 1",
    )
    .replace("'JS'", "'Change'");
    let proxy = TestBundle::new(&[])
        .with_policies(&[&route, &change])
        .with_endpoint("<PostFlow><Response><Step><Name>Change</Name></Step></Response></PostFlow>")
        .with_target(&format!(
            "<PreFlow><Request><Step><Name>JS</Name></Step></Request></PreFlow>{TARGET}"
        ))
        .compile();
    let ingress = TestIngress::default();
    let response = ingress.get(&proxy, "/p", &[]);
    assert_eq!(ingress.request_lines(), ["GET /a/TARGET_REQ_FLOW"]);
    assert_eq!(response.status.as_u16(), 201);
    assert_eq!(
        response.text().unwrap(),
        r#"{"a":"x","n":[1,2],"flow":"PROXY_RESP_FLOW"}"#
    );
}

#[test]
fn a_script_waits_for_a_call_or_has_a_callback() {
    let ingress = TestIngress::new(|call| {
        if is_call_to(call, "stub") {
            Ok(default_response())
        } else {
            Err(CallError::Timeout)
        }
    });
    let put = "var call = httpClient.send(new Request('http://stub/a b?c=1', 'put', { 'X-A': {b: \
               1} }, 'text'));call.waitForComplete(); var answer = call.getResponse()";
    let read =
        "[call.isSuccess(), answer.status == 200, answer.headers['X-S'], answer.content.asJSON.a]";
    assert_eq!(value_in(&ingress, put, read), "true,true,one,x");
    assert_eq!(ingress.request_lines(), ["PUT /a%20b?c=1"]);
    assert_eq!(ingress.last_call().message.headers["x-a"], r#"{"b":1}"#);
    assert_eq!(ingress.last_call().message.text().unwrap(), "text");
    let failing = "var call = httpClient.get('http://other'); call.waitForComplete(100)";
    assert_eq!(
        value_in(&ingress, failing, "[call.isError(), call.getError()]"),
        "true,timeout"
    );
    let callback =
        "httpClient.get('http://stub', (answer) => context.setVariable('out', answer.status.code))";
    assert_eq!(value_in(&ingress, callback, "'too early'"), "200");
}

#[test]
fn only_a_host_that_the_bundle_names_is_trusted() {
    for (url, is_trusted) in [
        ("'http://10.0.0.2/' + request.queryParams.city", true),
        (
            "'callboard://actor/Cart/' + request.queryParams.city + '/add'",
            true,
        ),
        ("request.headers['x-to']", false),
        (
            "request.headers['x-to'] == 'http://10.0.0.1/secret' ? '' : request.headers['x-to']",
            false,
        ),
        ("'http://10.0.0.2' + '@10.0.0.1/'", false),
        ("'callboard://app/' + request.queryParams.city", false),
    ] {
        let ingress = TestIngress::default();
        assert_eq!(
            value_in(&ingress, &format!("httpClient.get({url})"), "1"),
            "1",
            "{url}"
        );
        assert_eq!(ingress.last_call().is_trusted, is_trusted, "{url}");
    }
}

#[test]
fn a_script_that_fails_is_a_fault() {
    let flood = "var text = 'x'.repeat(1 << 20); for (var at = 0; at < 100; at++) \
                 context.setVariable('v' + at, text)";
    for (source, wanted) in [
        (
            "throw new Error('no')",
            "JS failed with error: Exception thrown from JavaScript : Error: no",
        ),
        ("for (;;) {}", "Javascript runtime exceeded limit of 200ms"),
        (
            "request.headers.a = 'b\\r\\nEvil: 1'",
            "a header cannot have this value",
        ),
        (
            "request.headers.a = Array(2000).fill('b')",
            "at most 1000 headers",
        ),
        (
            "httpClient.get('http://stub/a/../../b')",
            "ScriptExecutionFailed",
        ),
        (
            "request.queryParams.a = Array(10001).fill('b'); request.queryParams.a",
            "more than 10000 parameters",
        ),
        (flood, "has written more than 64 MiB"),
    ] {
        let fault = value_in(&TestIngress::default(), source, "1");
        assert!(
            fault.contains(wanted) && fault.contains("steps.javascript.ScriptExecutionFailed"),
            "{fault}"
        );
    }
}

#[test]
fn a_trace_shows_what_a_script_prints_without_secrets() {
    let policy =
        script("context.setVariable('private.key', 'k3y-value'); print('it is', 'k3y-value')");
    let trace = TestIngress::default().trace(&TestBundle::new(&[&policy]).compile(), "/p", &[]);
    let printed = trace.steps[0]
        .written
        .iter()
        .find(|variable| variable.name == "(print)")
        .unwrap();
    assert_eq!(printed.value.as_deref(), Some("it is *****"));
}

#[test]
fn a_body_is_read_only_if_a_script_may_use_it() {
    for (source, is_read) in [
        (
            "context.setVariable('request.header.' + a, request.headers.b)",
            false,
        ),
        ("context.getVariable('request.formparam.a')", true),
        ("context.getVariable(properties.name)", true),
        ("print(request.content)", true),
    ] {
        let proxy = TestBundle::new(&[&script(source)]).compile();
        assert_eq!(
            proxy.names.reads_request(&HeaderMap::new()),
            is_read,
            "{source}"
        );
    }
}

#[test]
fn a_policy_with_a_mistake_is_refused() {
    for (inner, wanted) in [
        ("", "InvalidResourceUrlFormat"),
        ("<ResourceURL>py://a.py</ResourceURL>", "WrongResourceType"),
        (
            "<IncludeURL>jsc://a.js</IncludeURL><Source>1</Source>",
            "InvalidResourceUrlReference",
        ),
        ("<Source>var = 1</Source>", "SyntaxError"),
        ("<Source>response.content.asXML</Source>", "E4X"),
        (
            "<Source>1</Source><SSLInfo><TrustStore>ours</TrustStore></SSLInfo>",
            "SSLInfo",
        ),
    ] {
        let (proxy, problems) =
            TestBundle::new(&[&format!("<Javascript name='JS'>{inner}</Javascript>")])
                .try_compile();
        assert!(
            proxy.is_none() && problems.to_string().contains(wanted),
            "{inner}: {problems}"
        );
    }
}
