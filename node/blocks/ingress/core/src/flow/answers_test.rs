//! What the vendor returns where real bundles rely on it.

use http::StatusCode;

use crate::message::{HttpMessage, MessageContent};
use crate::outside::{CallDestination, ProxyChoice};
use crate::testing::{TestBundle, TestIngress, default_response};

const TARGET: &str = "<HTTPTargetConnection><URL>http://stub:81/t</URL></HTTPTargetConnection>";

fn header<'a>(response: &'a HttpMessage, name: &str) -> &'a str {
    response
        .headers
        .get(name)
        .map_or("", |value| value.to_str().unwrap())
}

#[test]
fn an_empty_payload_and_status_204_mean_no_body() {
    for set in [
        "<Payload contentType='text/plain'/>",
        "<StatusCode>204</StatusCode>",
    ] {
        let raise = format!(
            "<RaiseFault name='R'><FaultResponse><Set>{set}</Set></FaultResponse></RaiseFault>"
        );
        let response = TestIngress::default().get(&TestBundle::new(&[&raise]).compile(), "/p", &[]);
        assert_eq!(response.content, MessageContent::Absent, "{set}");
    }
    for kind in ["AssignMessage", "HTTPModifier"] {
        let (empties, ingress) = (
            format!("<{kind} name='A'><Set><Payload/></Set></{kind}>"),
            TestIngress::default(),
        );
        ingress.send(
            &TestBundle::new(&[&empties]).with_target(TARGET).compile(),
            "POST",
            "/p",
            &[],
            Some("old"),
        );
        assert_eq!(ingress.last_call().message.content, MessageContent::Absent);
    }
}

#[test]
fn the_fault_rules_of_a_target_read_its_response() {
    let shows = "<AssignMessage name='A'><Set><Headers><Header name='x'>{response.header.x-s} \
                 {fault.cause}</Header></Headers></Set></AssignMessage>";
    let rules = "<FaultRules><FaultRule name='f'><Condition>response.status.code = 404</Condition>\
        <Step><Name>A</Name></Step></FaultRule></FaultRules>";
    let proxy = TestBundle::new(&[])
        .with_policies(&[shows])
        .with_target(TARGET)
        .with_target(rules)
        .compile();
    let ingress = TestIngress::new(|_| {
        Ok(HttpMessage {
            status: StatusCode::NOT_FOUND,
            ..default_response()
        })
    });
    assert_eq!(
        header(&ingress.get(&proxy, "/p", &[]), "x"),
        "one The target has answered 404"
    );
}

#[test]
fn a_route_without_a_target_echoes_all_headers_but_credentials() {
    let sent = [
        ("x-a", "1"),
        ("authorization", "Bearer t"),
        ("cookie", "s=1"),
    ];
    let response = TestIngress::default().get(&TestBundle::new(&[]).compile(), "/p", &sent);
    assert_eq!(sent.map(|(name, _)| header(&response, name)), ["1", "", ""]);
}

#[test]
fn a_route_without_a_target_echoes_only_a_body_that_is_meant_as_the_answer() {
    for (kind, wanted) in [("response", Some("mock")), ("request", None)] {
        let assign = format!(
            "<AssignMessage name='A'><Set><Payload>mock</Payload></Set>\
             <AssignTo createNew='false' type='{kind}'/></AssignMessage>"
        );
        let response =
            TestIngress::default().get(&TestBundle::new(&[&assign]).compile(), "/p", &[]);
        assert_eq!(response.text().as_deref(), wanted, "{kind}");
    }
}

#[test]
fn a_route_without_a_target_echoes_what_a_script_writes_into_the_message() {
    for (name, wanted) in [("message", Some("mock")), ("request", None)] {
        let source = format!("context.setVariable('{name}.content', 'mock')");
        let script = format!("<Javascript name='J'><Source>{source}</Source></Javascript>");
        let response =
            TestIngress::default().get(&TestBundle::new(&[&script]).compile(), "/p", &[]);
        assert_eq!(response.text().as_deref(), wanted, "{name}");
    }
}

#[test]
fn the_length_of_an_answer_the_url_and_the_virtual_host_are_variables() {
    let callout =
        format!("<ServiceCallout name='S'><Response>r</Response>{TARGET}</ServiceCallout>");
    let names = ["r.header.Content-Length", "request.url", "virtualhost.name"];
    let proxy = TestBundle::new(&[&callout])
        .with_target(TARGET)
        .dump(&names)
        .compile();
    let response = TestIngress::default().get(&proxy, "/p/s?q=1", &[]);
    assert_eq!(
        ["d-0", "d-1", "d-2"].map(|name| header(&response, name)),
        ["19", "http://stub/t/s?q=1", "default"]
    );
}

#[test]
fn a_local_connection_may_have_a_proxy_and_a_path() {
    let target =
        "<LocalTargetConnection><APIProxy>data</APIProxy><Path>/x</Path></LocalTargetConnection>";
    let ingress = TestIngress::default();
    ingress.get(
        &TestBundle::new(&[]).with_target(target).compile(),
        "/p/s",
        &[],
    );
    let choice = ProxyChoice::Within {
        proxy: "data".to_owned(),
        endpoint: String::new(),
    };
    assert_eq!(
        ingress.last_call().destination,
        CallDestination::Proxy(choice)
    );
    assert_eq!(ingress.request_lines(), ["GET /x/s"]);
}

#[test]
fn a_step_may_name_the_file_of_its_policy() {
    for name in ["000", "000.xml"] {
        let flow =
            format!("<PostFlow><Request><Step><Name>{name}</Name></Step></Request></PostFlow>");
        let proxy = TestBundle::new(&[])
            .with_policies(&["<RaiseFault name='R'/>"])
            .with_endpoint(&flow)
            .compile();
        assert_eq!(
            TestIngress::default().get(&proxy, "/p", &[]).status,
            StatusCode::INTERNAL_SERVER_ERROR
        );
    }
}

#[test]
fn a_condition_that_needs_too_many_steps_fails_the_request() {
    let flow = "<PostFlow><Request><Step><Name>R</Name><Condition>request.header.x ~~ \"(?!ok).*\"</Condition></Step>\
        </Request></PostFlow>";
    let raise = "<RaiseFault name='R'><FaultResponse><Set><StatusCode>403</StatusCode></Set>\
        </FaultResponse></RaiseFault>";
    let proxy = TestBundle::new(&[])
        .with_policies(&[raise])
        .with_endpoint(flow)
        .compile();
    let status = |value: &str| {
        TestIngress::default()
            .get(&proxy, "/p", &[("x", value)])
            .status
            .as_u16()
    };
    assert_eq!(
        [status("ok"), status("no"), status(&"n".repeat(20_000))],
        [200, 403, 413]
    );
}
