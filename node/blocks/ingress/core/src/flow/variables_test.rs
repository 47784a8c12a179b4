//! Values of variables that are parts of messages, before and after the message exists; templates
//! in variables.

use std::sync::Arc;

use http::StatusCode;

use crate::bundle::ProblemList;
use crate::flow::{ProxySource, compile};
use crate::message::{HttpMessage, MessageContent};
use crate::testing::{TestBundle, TestIngress, default_response};

const CALLOUT: &str = "<ServiceCallout name='SC'><Response>r</Response><HTTPTargetConnection><URL>http://stub/</URL>\
    </HTTPTargetConnection></ServiceCallout>";

fn assign(name: &str, variable: &str, value: &str) -> String {
    format!(
        "<AssignMessage name='{name}'><IgnoreUnresolvedVariables>true</IgnoreUnresolvedVariables><AssignVariable>\
         <Name>{variable}</Name>{value}</AssignVariable></AssignMessage>"
    )
}

fn header(response: &HttpMessage, name: &str) -> String {
    response
        .headers
        .get(name)
        .map(|value| value.to_str().unwrap().to_owned())
        .unwrap_or_default()
}

/// The value of a variable after these policies.
fn value(policies: &[&str], variable: &str, ingress: &TestIngress) -> String {
    let bundle = TestBundle::new(policies)
        .dump(&[variable])
        .in_environment("propertySets: {s: {k: own}}");
    let response = ingress.send(
        &bundle.compile(),
        "POST",
        "/p/s?q=1",
        &[("x-in", "one")],
        Some("body"),
    );
    assert_eq!(response.status, StatusCode::OK, "{:?}", response.text());
    header(&response, "d-0")
}

#[test]
fn a_text_that_a_variable_holds_may_name_what_the_bundle_does_not() {
    for (template, rendered) in [
        ("{request.header.x-in} {request.queryparam.q}", "one 1"),
        (
            "{proxy.pathsuffix} {toUpperCase(request.header.x-in)}",
            "/s ONE",
        ),
        ("{request.content} {propertyset.s.k}", "body own"),
        ("[{nobody}{r.status.code}{nobody:else}]", "[else]"),
    ] {
        let text = assign("A", "text", &format!("<Value>{template}</Value>"));
        let rendering = assign("B", "seen", "<Template ref='text'/>");
        assert_eq!(
            value(&[&text, &rendering], "seen", &TestIngress::default()),
            rendered,
            "{template}"
        );
    }
}

#[test]
fn a_resource_is_assigned_as_it_is() {
    let bundle = TestBundle::new(&[&assign(
        "A",
        "seen",
        "<ResourceURL>oas://a.json</ResourceURL>",
    )])
    .dump(&["seen"]);
    let mut files = bundle.files();
    files
        .files
        .insert("resources/oas/a.json".to_owned(), "/pets/{id}".into());
    let (files, environment, shared_flows) =
        (&Arc::new(files), &bundle.environment, &bundle.shared_flows);
    let source = ProxySource {
        name: "P",
        revision: 1,
        files,
        shared_flows,
        environment,
        environment_name: "test",
    };
    let proxy = Arc::new(compile(source, &mut ProblemList::default()).unwrap());
    assert_eq!(
        header(&TestIngress::default().get(&proxy, "/p", &[]), "d-0"),
        "/pets/{id}"
    );
}

#[test]
fn a_property_also_has_a_private_name() {
    let copy = assign("A", "seen", "<Ref>private.propertyset.s.k</Ref>");
    assert_eq!(value(&[&copy], "seen", &TestIngress::default()), "own");
}

#[test]
fn a_value_that_was_set_before_a_callout_does_not_hide_its_answer() {
    for (variable, before, after) in [
        ("r.status.code", "0", "200"),
        ("r.header.x-s", "none", "one"),
    ] {
        let default = assign("A", variable, &format!("<Value>{before}</Value>"));
        assert_eq!(
            value(&[&default], variable, &TestIngress::default()),
            before
        );
        assert_eq!(
            value(&[&default, CALLOUT], variable, &TestIngress::default()),
            after
        );
    }
}

#[test]
fn an_answer_without_a_body_is_not_null() {
    let note = assign("A", "seen", "<Value>yes</Value>");
    for (condition, seen) in [
        ("r = null", ""),
        ("r != null", "yes"),
        ("r.content = null", "yes"),
        ("other = null", "yes"),
    ] {
        let flow = format!(
            "<Flows><Flow name='f'><Request><Step><Name>A</Name><Condition>{condition}</Condition></Step></Request></Flow></Flows>"
        );
        let bundle = TestBundle::new(&[CALLOUT])
            .with_policies(&[&note])
            .with_endpoint(&flow)
            .dump(&["seen"]);
        let empty = TestIngress::new(|_| {
            Ok(HttpMessage {
                content: MessageContent::Absent,
                ..default_response()
            })
        });
        assert_eq!(
            header(&empty.get(&bundle.compile(), "/p", &[]), "d-0"),
            seen,
            "{condition}"
        );
    }
}

#[test]
fn a_url_that_a_flow_has_written_counts_for_every_run_of_a_callout() {
    let url = assign(
        "A",
        "servicecallout.SC.target.url",
        "<Value>http://stub/own</Value>",
    );
    let again = "<PostFlow><Request><Step><Name>SC</Name></Step><Step><Name>SC</Name></Step></Request></PostFlow>";
    let ingress = TestIngress::default();
    ingress.get(
        &TestBundle::new(&[&url, CALLOUT])
            .with_endpoint(again)
            .compile(),
        "/p",
        &[],
    );
    assert_eq!(ingress.request_lines(), ["GET /own"; 3]);
}

#[test]
fn a_rate_may_be_higher_than_the_clock_can_show() {
    for (rate, expected) in [("5000ps", 500), ("500ps", 50), ("100ps", 10), ("20ps", 2)] {
        let arrest = format!("<SpikeArrest name='S'><Rate>{rate}</Rate></SpikeArrest>");
        let (proxy, ingress) = (
            TestBundle::new(&[&arrest]).compile(),
            TestIngress::default(),
        );
        let mut passed = 0;
        for _ in 0..100 {
            passed += (0..8)
                .filter(|_| ingress.get(&proxy, "/p", &[]).status == StatusCode::OK)
                .count();
            ingress.clock.advance(1);
        }
        assert_eq!(passed, expected, "{rate} in 100 ms");
    }
}

#[test]
fn mistakes_in_the_extraction_from_xml_are_named() {
    let namespace =
        |prefix: &str, uri: &str| format!("<Namespace prefix='{prefix}'>{uri}</Namespace>");
    for (namespaces, path, code) in [
        (
            namespace("a", "urn:a") + &namespace("b", "urn:b"),
            "/a:x",
            None,
        ),
        (
            namespace("a", "urn:a") + &namespace("a", "urn:b"),
            "/a:x",
            Some("DuplicatePrefix"),
        ),
        (
            namespace("a", ""),
            "/x",
            Some("NONEmptyPrefixMappedToEmptyURI"),
        ),
        (
            String::new(),
            "count(/x)",
            Some("CannotBeConvertedToNodeset"),
        ),
    ] {
        let policy = format!(
            "<ExtractVariables \
             name='E'><XMLPayload><Namespaces>{namespaces}</Namespaces><Variable name='v' \
             type='nodeset'><XPath>{path}</XPath></Variable></XMLPayload></ExtractVariables>"
        );
        let (_, problems) = TestBundle::new(&[&policy]).try_compile();
        assert_eq!(
            problems.errors.first().and_then(|problem| problem.code),
            code,
            "{problems}"
        );
    }
}

#[test]
fn a_reference_without_a_value_unsets_the_variable_that_it_is_assigned_to() {
    let copy = |to| {
        format!(
            "<AssignVariable><Name>{to}</Name><Ref>request.header.absent</Ref></AssignVariable>"
        )
    };
    let assign = format!(
        "<AssignMessage name='AM'>{}{}</AssignMessage>",
        copy("a"),
        copy("request.header.x")
    );
    let target = "<HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection>";
    let ingress = TestIngress::default();
    let response = ingress.get(
        &TestBundle::new(&[&assign]).with_target(target).compile(),
        "/p",
        &[("x", "1")],
    );
    assert_eq!(
        (
            response.status,
            ingress.last_call().message.headers.get("x")
        ),
        (StatusCode::OK, None)
    );
}

#[test]
fn a_payload_of_another_type_is_read_if_it_can_be() {
    let extract = "<ExtractVariables name='EV'><JSONPayload><Variable \
                   name='a'><JSONPath>$.a</JSONPath></Variable></JSONPayload><XMLPayload><Variable \
                   name='b'><XPath>/b</XPath></Variable></XMLPayload></ExtractVariables>";
    let proxy = TestBundle::new(&[extract]).dump(&["a", "b"]).compile();
    for (kind, body, found) in [
        ("application/json", r#"{"a": 1}"#, ["1", ""]),
        ("text/xml", "<b>2</b>", ["", "2"]),
        ("text/plain", r#"{"a": 1}"#, ["1", ""]),
        ("text/plain", "a", ["", ""]),
    ] {
        let response = TestIngress::default().send(
            &proxy,
            "POST",
            "/p",
            &[("content-type", kind)],
            Some(body),
        );
        assert_eq!(
            [0, 1].map(|at| header(&response, &format!("d-{at}"))),
            found,
            "{kind}"
        );
    }
    assert_eq!(
        TestIngress::default().get(&proxy, "/p", &[]).status,
        StatusCode::OK,
        "there is no payload"
    );
}
