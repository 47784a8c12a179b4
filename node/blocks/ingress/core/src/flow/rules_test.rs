//! Rules of the format that the conformance list does not name, and the forms in which public
//! bundles use them.

use http::StatusCode;
use serde_json::Value;

use crate::message::{HttpMessage, header_value};
use crate::outside::{CallDestination, CallError, ProxyChoice, ResponseUse};
use crate::testing::{TestBundle, TestIngress, UNRESPONSIVE_MAP, default_response, is_call_to};

const STUB: &str = "<HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection>";

fn header(response: &HttpMessage, name: &str) -> String {
    response
        .headers
        .get(name)
        .map(|value| value.to_str().unwrap().to_owned())
        .unwrap_or_default()
}

/// The values of variables after these policies.
fn values(policies: &[&str], names: &[&str], ingress: &TestIngress) -> Vec<String> {
    let proxy = TestBundle::new(policies).dump(names).compile();
    let response = ingress.get(
        &proxy,
        "/p/s?q=1&list=a&list=b",
        &[("x-two", "a, b"), ("x-two", "c")],
    );
    assert_eq!(response.status, StatusCode::OK, "{:?}", response.text());
    (0..names.len())
        .map(|at| header(&response, &format!("d-{at}")))
        .collect()
}

fn code(response: &HttpMessage) -> (u16, String) {
    let body: Value =
        serde_json::from_str(&response.text().unwrap_or_default()).unwrap_or_default();
    (
        response.status.as_u16(),
        body["fault"]["detail"]["errorcode"]
            .as_str()
            .unwrap_or_default()
            .to_owned(),
    )
}

fn assign(children: &str) -> String {
    format!("<AssignMessage name='AM'>{children}</AssignMessage>")
}

#[test]
fn the_parts_of_a_message_can_be_read_as_variables() {
    let ingress = TestIngress::default();
    for (name, value) in [
        ("request.header.x-two", "a"),
        ("request.header.x-two.2", "b"),
        ("request.header.x-two.values.count", "3"),
        ("request.header.x-two.values.string", "a,b,c"),
        ("request.queryparam.list.2", "b"),
        ("request.queryparam.list.values.count", "2"),
        ("request.querystring", "q=1&list=a&list=b"),
        ("request.uri", "/p/s?q=1&list=a&list=b"),
        ("request.path", "/p/s"),
        ("message.status.code", "200"),
        ("proxy.basepath", "/p"),
        ("proxy.pathsuffix", "/s"),
        ("apiproxy.name", "P"),
        ("client.ip", "127.0.0.1"),
        ("nobody:nothing", "nothing"),
        ("request.verb:nothing", "GET"),
    ] {
        assert_eq!(values(&[], &[name], &ingress), [value], "{name}");
    }
}

#[test]
fn assign_message_works_in_the_order_of_the_document() {
    let ingress = TestIngress::default();
    let made = "<AssignTo createNew='true' type='request'>m</AssignTo>";
    for (children, name, value) in [
        (
            "<Set><Headers><Header name='a'>1</Header></Headers></Set><Remove><Headers/></Remove>",
            "m.header.a",
            "",
        ),
        (
            "<Add><Headers><Header name='a'>1</Header></Headers></Add><Add><Headers><Header name='a'>2</Header></Headers></Add>",
            "m.header.a.values.string",
            "1,2",
        ),
        (
            "<Copy source='request'><Headers><Header name='x-two.2'/></Headers></Copy>",
            "m.header.x-two.values.string",
            "b",
        ),
        (
            "<Copy source='request'><QueryParams/></Copy>",
            "m.querystring",
            "q=1&list=a&list=b",
        ),
        (
            "<Copy source='request'><Verb>true</Verb><Path>false</Path></Copy>",
            "m.verb",
            "GET",
        ),
        (
            "<Copy source='nothing'/><Set><Verb>PUT</Verb></Set>",
            "m.verb",
            "PUT",
        ),
        ("<Copy source='request'>  </Copy>", "m.header.x-two", "a"),
        (
            "<Set><QueryParams><QueryParam name='a'>1</QueryParam></QueryParams></Set><Remove><QueryParams><QueryParam name='a'/></QueryParams></Remove>",
            "m.querystring",
            "",
        ),
        (
            "<Copy source='request'><QueryParams/></Copy><Remove><QueryParams><QueryParam \
             name='list.2'/><QueryParam name='q.2'/></QueryParams></Remove>",
            "m.querystring",
            "q=1&list=a",
        ),
        (
            "<Add><FormParams><FormParam name='a'>1</FormParam><FormParam \
             name='a'>2</FormParam></FormParams></Add><Remove><FormParams><FormParam \
             name='a.1'/></FormParams></Remove>",
            "m.content",
            "a=2",
        ),
        (
            "<AssignVariable><Name>v</Name><Value>{x}</Value></AssignVariable>",
            "v",
            "{x}",
        ),
        (
            "<AssignVariable><Name>v</Name><Value>else</Value><Ref>nobody</Ref></AssignVariable>",
            "v",
            "else",
        ),
        (
            "<AssignVariable><Name>v</Name><Ref>request.queryparam.q</Ref></AssignVariable>",
            "v",
            "1",
        ),
        (
            "<AssignVariable><Name>v</Name><Template>{firstnonnull(nobody,request.verb)}</Template></AssignVariable>",
            "v",
            "GET",
        ),
        (
            r"<AssignVariable><Name>w</Name><Value>[0.93]</Value></AssignVariable><AssignVariable><Name>v</Name><Template>{replaceAll(w,'\[|\]','')}</Template></AssignVariable>",
            "v",
            "0.93",
        ),
    ] {
        assert_eq!(
            values(&[&assign(&format!("{made}{children}"))], &[name], &ingress),
            [value],
            "{children}"
        );
    }
    let scalar = assign("<AssignVariable><Name>s</Name><Value>1</Value></AssignVariable>");
    let onto = assign("<AssignTo createNew='false'>s</AssignTo><Set><Verb>GET</Verb></Set>")
        .replace("'AM'", "'B'");
    let response = ingress.get(&TestBundle::new(&[&scalar, &onto]).compile(), "/p", &[]);
    assert_eq!(
        code(&response),
        (500, "steps.assignmessage.VariableOfNonMsgType".to_owned())
    );
}

#[test]
fn a_callout_copies_from_the_client_only_what_its_bundle_says() {
    let callout = |request: &str| {
        format!(
            "<ServiceCallout name='SC'>{request}<Response>r</Response>{}</ServiceCallout>",
            STUB.replace("stub/", "stub/all")
        )
    };
    let sent = |policies: &[&str]| {
        let ingress = TestIngress::default();
        let headers = [
            ("host", "edge"),
            ("connection", "close"),
            ("accept-encoding", "gzip"),
            ("cookie", "c"),
        ];
        ingress.get(&TestBundle::new(policies).compile(), "/p/s?q=1", &headers);
        (
            ingress.request_lines()[0].clone(),
            ingress.last_call().message,
        )
    };
    let whole = callout("<Request><Copy source='request'/></Request>");
    let (line, message) = sent(&[&whole]);
    assert_eq!(line, "GET /all/s?q=1");
    let kept =
        ["host", "connection", "accept-encoding", "cookie"].map(|name| header(&message, name));
    assert_eq!(kept, ["", "", "", "c"]);
    for (name, line) in [
        ("pathsuffix", "GET /all?q=1"),
        ("queryparams", "GET /all/s"),
    ] {
        let switch = format!(
            "<AssignVariable><Name>target.copy.{name}</Name><Value>false</Value></AssignVariable>"
        );
        assert_eq!(sent(&[&assign(&switch), &whole]).0, line);
    }
    assert_eq!(
        sent(&[&callout("<Request variable='request'/>")]).0,
        "GET /all/s?q=1"
    );
    // Without a `Response`, the flow does not wait for the response.
    let ingress = TestIngress::default();
    let detached = callout("").replace("<Response>r</Response>", "");
    ingress.get(&TestBundle::new(&[&detached]).compile(), "/p", &[]);
    assert_eq!(ingress.last_call().response, ResponseUse::Detached);
}

#[test]
fn an_answer_of_an_earlier_callout_does_not_stay_after_a_failure() {
    let callout = "<ServiceCallout name='SC' continueOnError='true'><Response>r</Response><HTTPTargetConnection>\
        <URL>http://{h}/</URL></HTTPTargetConnection></ServiceCallout>";
    let host = |name: &str, host: &str| {
        let variable =
            format!("<AssignVariable><Name>h</Name><Value>{host}</Value></AssignVariable>");
        assign(&variable).replace("'AM'", &format!("'{name}'"))
    };
    let again = callout.replace("'SC'", "'SC2'");
    let ingress = TestIngress::new(|call| match is_call_to(call, "down") {
        true => Err(CallError::Unreachable(String::new())),
        false => Ok(default_response()),
    });
    let policies = [&host("A", "stub"), callout, &host("B", "down"), &again];
    let shown = [
        "r.status.code",
        "servicecallout.SC.failed",
        "servicecallout.SC2.failed",
    ];
    assert_eq!(values(&policies, &shown, &ingress), ["", "false", "true"]);
}

#[test]
fn a_default_fault_rule_runs_if_no_other_does_or_if_it_is_always_enforced() {
    let raise = "<RaiseFault name='R'><FaultResponse><Set><StatusCode>418</StatusCode></Set></FaultResponse></RaiseFault>";
    let again = raise.replace("'R'", "'R2'").replace("418", "409");
    let mark = |name: &str| {
        format!(
            "<AssignMessage name='{name}'><Add><Headers><Header name='by'>{name}</Header></Headers></Add></AssignMessage>"
        )
    };
    let default = |always: bool| {
        format!(
            "<DefaultFaultRule name='d'><Step><Name>D</Name></Step><AlwaysEnforce>{always}</AlwaysEnforce></DefaultFaultRule>"
        )
    };
    let rule = |step: &str| {
        format!("<FaultRules><FaultRule name='f'><Step>{step}</Step></FaultRule></FaultRules>")
    };
    let ran = |rules: &str| {
        let fails =
            "<AssignMessage name='X'><Set><Verb>{nobody}</Verb></Set></AssignMessage>".to_owned();
        let policies = [mark("F"), mark("D"), again.clone(), fails];
        let policies: Vec<&str> = policies.iter().map(String::as_str).collect();
        let bundle = TestBundle::new(&[raise])
            .with_policies(&policies)
            .with_endpoint(rules);
        let response = TestIngress::default().get(&bundle.compile(), "/p", &[]);
        let by: Vec<_> = response
            .headers
            .get_all("by")
            .iter()
            .map(|by| by.to_str().unwrap().to_owned())
            .collect();
        (response.status.as_u16(), by.concat())
    };
    let (f, skipped) = (
        "<Name>F</Name>",
        "<Condition>fault.name = \"x\"</Condition><Name>F</Name>",
    );
    for (rules, result) in [
        (rule(f), (418, "F")),
        (rule(f) + &default(false), (418, "F")),
        (rule(f) + &default(true), (418, "FD")),
        (rule(skipped) + &default(false), (418, "")),
        (rule(skipped) + &default(true), (418, "D")),
        (default(false), (418, "D")),
        (rule("<Name>R2</Name>") + &default(true), (409, "")),
        (rule("<Name>X</Name>") + &default(true), (418, "D")),
    ] {
        assert_eq!(ran(&rules), (result.0, result.1.to_owned()), "{rules}");
    }
}

#[test]
fn failures_of_a_target_have_their_own_answers() {
    for (error, expected) in [
        (
            CallError::Unreachable(String::new()),
            (503, "messaging.adaptors.http.flow.ServiceUnavailable"),
        ),
        (
            CallError::Timeout,
            (504, "messaging.adaptors.http.flow.GatewayTimeout"),
        ),
        (
            CallError::Broken(String::new()),
            (502, "messaging.adaptors.http.flow.UnexpectedEOFAtTarget"),
        ),
    ] {
        let ingress = TestIngress::new(move |_| Err(error.clone()));
        let response = ingress.get(&TestBundle::new(&[]).with_target(STUB).compile(), "/p", &[]);
        assert_eq!(code(&response), (expected.0, expected.1.to_owned()));
    }
}

#[test]
fn target_servers_get_calls_by_weight_and_the_fallback_only_when_all_fail() {
    let environment = "targetServers: [{name: A, host: a, port: 1}, {name: B, host: b, port: 2}, \
                       {name: C, host: c, port: 3}]";
    let proxy = |settings: &str| {
        let target = format!(
            "<HTTPTargetConnection><LoadBalancer>{settings}</LoadBalancer><Path>/get</Path></HTTPTargetConnection>"
        );
        TestBundle::new(&[])
            .with_target(&target)
            .in_environment(environment)
            .compile()
    };
    let weighted = "<Algorithm>Weighted</Algorithm><Server name='A'><Weight>1</Weight></Server><Server name='B'><Weight>2</Weight></Server>";
    let (weighted, ingress) = (proxy(weighted), TestIngress::default());
    (0..6).for_each(|_| drop(ingress.get(&weighted, "/p", &[])));
    assert_eq!(
        ingress
            .calls
            .lock()
            .iter()
            .filter(|call| is_call_to(call, "a"))
            .count(),
        2
    );

    let servers = "<MaxFailures>1</MaxFailures><Server name='A'/><Server name='B'/><Server \
                   name='C'><IsFallback>true</IsFallback></Server>";
    let (with_fallback, down) = (
        proxy(servers),
        TestIngress::new(|call| match is_call_to(call, "c") {
            true => Ok(default_response()),
            false => Err(CallError::Unreachable(String::new())),
        }),
    );
    (0..3).for_each(|_| drop(down.get(&with_fallback, "/p", &[])));
    assert_eq!(down.get(&with_fallback, "/p", &[]).status, StatusCode::OK);
    assert!(is_call_to(&down.last_call(), "c"));
    let without =
        proxy("<MaxFailures>1</MaxFailures><RetryEnabled>false</RetryEnabled><Server name='A'/>");
    let responses = [0, 1].map(|_| code(&down.get(&without, "/p", &[])));
    assert_eq!(
        responses[1],
        (
            503,
            "messaging.adaptors.http.flow.NoActiveTargets".to_owned()
        )
    );
}

/// A second model responds when the first one is busy, and gets all requests for a time after two
/// such failures.
#[test]
fn a_quota_that_counts_failures_is_a_circuit_breaker() {
    let quota = |name: &str, mode: &str| {
        format!(
            "<Quota name='{name}' type='flexi' \
             continueOnError='true'><{mode}>true</{mode}><SharedName>busy</SharedName><Allow \
             count='2'/><Interval>2</Interval><TimeUnit>minute</TimeUnit><Distributed>true</Distributed></Quota>"
        )
    };
    let second = "<ServiceCallout name='SC'><Request><Copy source='request'/></Request><Response>r</Response>\
        <HTTPTargetConnection><Authentication><GoogleAccessToken><Scopes><Scope>x</Scope></Scopes></GoogleAccessToken></Authentication>\
        <URL>https://{propertyset.models.region}-second.example/v1</URL></HTTPTargetConnection></ServiceCallout>";
    let copy = "<AssignMessage name='C'><AssignTo createNew='false' transport='http' \
                type='response'>error</AssignTo><Copy source='r'/></AssignMessage>";
    let routes = "<RouteRule name='second'><Condition>ratelimit.Enforce.failed=true</Condition><URL>http://second/</URL></RouteRule>\
        <RouteRule name='first'><TargetEndpoint>default</TargetEndpoint></RouteRule>";
    let target = format!(
        "{STUB}<FaultRules><FaultRule name='busy'><Condition>error.status.code = \
         429</Condition><Step><Name>Count</Name></Step><Step><Name>SC</Name></Step><Step><Name>C</Name></Step></FaultRule></FaultRules>"
    );
    let proxy = TestBundle::new(&[&quota("Enforce", "EnforceOnly")])
        .with_policies(&[&quota("Count", "CountOnly"), second, copy])
        .with_endpoint(routes)
        .with_target(&target)
        .in_environment("{propertySets: {models: {region: eu}}, tokens: {eu-second.example: abc}}")
        .compile();
    let ingress = TestIngress::new(|call| {
        let status = if is_call_to(call, "stub") {
            StatusCode::TOO_MANY_REQUESTS
        } else {
            StatusCode::OK
        };
        Ok(HttpMessage {
            status,
            ..default_response()
        })
    });
    for asked in [2, 4, 5, 6] {
        let response = ingress.get(&proxy, "/p", &[]);
        assert_eq!(
            (response.status, ingress.calls.lock().len()),
            (StatusCode::OK, asked),
            "{:?}",
            response.text()
        );
    }
    assert!(
        ingress
            .calls
            .lock()
            .iter()
            .any(|call| is_call_to(call, "eu-second.example"))
    );
}

/// A prompt is checked by a service before it reaches the model.
#[test]
fn texts_of_users_stay_valid_json() {
    let extract = "<ExtractVariables name='E'><Source>request</Source><JSONPayload><Variable name='prompt'><JSONPath>$.messages[0].text</JSONPath></Variable></JSONPayload></ExtractVariables>";
    let map = "<KeyValueMapOperations name='K' \
               mapIdentifier='guard'><Scope>environment</Scope><ExpiryTimeInSecs>300</ExpiryTimeInSecs><Get \
               assignTo='guardUrl'><Key><Parameter>url</Parameter></Key></Get></KeyValueMapOperations>";
    let callout = r#"<ServiceCallout name="SC"><Request><Set><Payload contentType="application/json">
        { "user_prompt": { "text": "{escapeJSON(prompt)}" } }</Payload></Set></Request><Response>verdict</Response>
        <HTTPTargetConnection><Verb>POST</Verb><Properties/>.stray.text<URL>{guardUrl}/main:check</URL></HTTPTargetConnection></ServiceCallout>"#;
    let read = "<ExtractVariables name='V'><Source>verdict</Source><JSONPayload><Variable name='state'><JSONPath>$.a</JSONPath></Variable></JSONPayload></ExtractVariables>";
    let bundle = TestBundle::new(&[extract, map, callout, read]).dump(&["state"]);
    let bundle = bundle.in_environment("keyValueMaps: {guard: {url: 'https://guard.example/v1'}}");
    let ingress = TestIngress::default();
    ingress.set_map("guard", "url", "https://guard.example/v1");
    let text = "say \"hi\"\nnow";
    let body = serde_json::json!({ "messages": [{ "text": text }] }).to_string();
    let json = [("content-type", "application/json")];
    let response = ingress.send(&bundle.compile(), "POST", "/p", &json, Some(&body));
    assert_eq!(
        (response.status, header(&response, "d-0")),
        (StatusCode::OK, "x".to_owned()),
        "{:?}",
        response.text()
    );
    assert_eq!(ingress.request_lines(), ["POST /v1/main:check"]);
    let sent: Value = serde_json::from_str(&ingress.last_call().message.text().unwrap()).unwrap();
    assert_eq!(sent["user_prompt"]["text"], text);
}

/// A semantic cache: it reuses a response of a model if an earlier question was similar enough.
#[test]
fn lists_of_one_value_and_assertions_work_in_a_flow() {
    let callout = "<ServiceCallout name='SC'><Request><Set><Payload>{}</Payload></Set></Request><Response>r</Response><HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection></ServiceCallout>";
    let extract = "<ExtractVariables name='E'><Source>r</Source><JSONPayload><Variable \
                   name='distance' \
                   type='string'><JSONPath>$.near[*].distance</JSONPath></Variable></JSONPayload></ExtractVariables>";
    let strip = assign(
        r"<AssignVariable><Name>distance</Name><Template>{replaceAll(distance,'[\[\]]','')}</Template></AssignVariable>",
    );
    let check = "<AssertCondition name='A'><Condition>distance GreaterThan \
                 0.9</Condition></AssertCondition>";
    let ingress = TestIngress::new(|_| {
        let mut response = default_response();
        response.headers.insert(
            "content-type",
            header_value("application/json; charset=UTF-8").unwrap(),
        );
        response.set_content(r#"{"near":[{"distance":0.93}]}"#);
        Ok(response)
    });
    let shown = values(
        &[callout, extract, &strip, check],
        &["distance", "assertcondition.A.truthValue"],
        &ingress,
    );
    assert_eq!(
        (shown, ingress.request_lines()),
        (
            vec!["0.93".to_owned(), "true".to_owned()],
            vec!["POST /".to_owned()]
        )
    );
}

#[test]
fn the_remove_element_that_editors_generate_keeps_the_body() {
    let usual = assign(
        "<Remove><Headers><Header name='h1'/></Headers><QueryParams><QueryParam \
         name='q1'/></QueryParams><FormParams><FormParam \
         name='f1'/></FormParams><Payload/></Remove>",
    );
    let ingress = TestIngress::default();
    let proxy = TestBundle::new(&[&usual]).with_target(STUB).compile();
    ingress.send(
        &proxy,
        "POST",
        "/p?q=1",
        &[("content-type", "application/json")],
        Some("{}"),
    );
    let sent = ingress.last_call().message;
    assert_eq!(
        (sent.text().as_deref(), sent.content_type()),
        (Some("{}"), "application/json")
    );
    ingress.get(&proxy, "/p", &[]);
    assert_eq!(ingress.last_call().message.content_type(), "");
}

#[test]
fn a_new_body_is_not_compressed() {
    let replace = assign("<Set><Payload contentType='text/plain'>mine</Payload></Set>");
    let steps = "<PostFlow><Response><Step><Name>AM</Name></Step></Response></PostFlow>";
    let proxy = TestBundle::new(&[])
        .with_policies(&[&replace])
        .with_endpoint(steps)
        .with_target(STUB)
        .compile();
    let ingress = TestIngress::new(|_| {
        let mut response = default_response();
        response
            .headers
            .insert("content-encoding", header_value("gzip").unwrap());
        Ok(response)
    });
    assert_eq!(
        header(&ingress.get(&proxy, "/p", &[]), "content-encoding"),
        ""
    );
}

#[test]
fn a_flow_for_the_base_path_gets_its_requests() {
    let flow = "<Flows><Flow name='list'><Condition>(proxy.pathsuffix MatchesPath \"/\") and \
                (request.verb = \
                \"GET\")</Condition><Request><Step><Name>AM</Name></Step></Request></Flow></Flows>";
    let found = assign("<AssignVariable><Name>found</Name><Value>yes</Value></AssignVariable>");
    let proxy = TestBundle::new(&[])
        .with_policies(&[&found])
        .dump(&["found"])
        .with_endpoint(flow)
        .compile();
    for path in ["/p", "/p/"] {
        assert_eq!(
            header(&TestIngress::default().get(&proxy, path, &[]), "d-0"),
            "yes",
            "{path}"
        );
    }
}

#[test]
fn a_retry_does_not_advance_the_round_robin_and_has_its_own_idle_timeout() {
    let environment = "targetServers: [{name: A, host: a, port: 1}, {name: B, host: b, port: 2}]";
    let target = "<HTTPTargetConnection><LoadBalancer><Server name='A'/><Server \
                  name='B'/></LoadBalancer><Properties><Property \
                  name='io.timeout.millis'>300</Property></Properties></HTTPTargetConnection>";
    let proxy = TestBundle::new(&[])
        .with_target(target)
        .in_environment(environment)
        .compile();
    let ingress = TestIngress::new(|call| match is_call_to(call, "a") {
        true => Err(CallError::Timeout),
        false => Ok(default_response()),
    });
    for _ in 0..4 {
        assert_eq!(
            ingress.send(&proxy, "POST", "/p", &[], Some("x")).status,
            StatusCode::OK
        );
    }
    // Only every second request tries A first, and a retry may take as long as the first call.
    assert_eq!(ingress.calls.lock().len(), 6);
    assert!(
        ingress
            .calls
            .lock()
            .iter()
            .all(|call| call.idle_timeout.as_millis() == 300)
    );
    assert_eq!(ingress.last_call().message.text().as_deref(), Some("x"));
}

#[test]
fn quotas_take_their_numbers_from_variables_and_classes() {
    let passed = |allow: &str, target: &str| {
        let quota = format!(
            "<Quota name='Q'>{allow}<Interval>1</Interval><TimeUnit>hour</TimeUnit></Quota>"
        );
        let (proxy, ingress) = (TestBundle::new(&[&quota]).compile(), TestIngress::default());
        (0..5)
            .filter(|_| ingress.get(&proxy, target, &[]).status == StatusCode::OK)
            .count()
    };
    let classes =
        "<Allow><Class ref='request.queryparam.c'><Allow class='gold' count='3'/></Class></Allow>";
    assert_eq!(
        [passed(classes, "/p?c=gold"), passed(classes, "/p?c=tin")],
        [3, 0]
    );
    assert_eq!(
        passed("<Allow countRef='request.queryparam.c'/>", "/p?c=2"),
        2
    );
    assert_eq!(passed("<Allow countRef='request.queryparam.c'/>", "/p"), 5);
    assert_eq!(
        passed("<Allow count='4' countRef='request.queryparam.c'/>", "/p"),
        4
    );
    let of_product = "<UseQuotaConfigInAPIProduct stepName='V'><DefaultConfig><Allow>1</Allow></DefaultConfig></UseQuotaConfigInAPIProduct>";
    assert_eq!(passed(of_product, "/p"), 1);
    // A product without a quota has no limit.
    assert_eq!(
        passed("<UseQuotaConfigInAPIProduct stepName='V'/>", "/p"),
        5
    );
}

#[test]
fn a_spike_arrest_may_count_in_place_of_spreading() {
    let passed = |effective: bool| {
        let arrest = format!(
            "<SpikeArrest name='S'><Rate>3pm</Rate><UseEffectiveCount>{effective}</UseEffectiveCount></SpikeArrest>"
        );
        let (proxy, ingress) = (
            TestBundle::new(&[&arrest]).compile(),
            TestIngress::default(),
        );
        (0..5)
            .filter(|_| ingress.get(&proxy, "/p", &[]).status == StatusCode::OK)
            .count()
    };
    assert_eq!([passed(true), passed(false)], [3, 1]);
}

#[test]
fn the_extraction_from_xml_may_end_with_the_first_value() {
    for (stops, found) in [("false", ["", "2", "3"]), ("true", ["", "2", ""])] {
        let values = ["a", "b", "c"]
            .map(|name| format!("<Variable name='{name}'><XPath>/x/{name}</XPath></Variable>"));
        let extract = format!(
            "<ExtractVariables name='EV'><XMLPayload stopPayloadProcessing='{stops}'>{}</XMLPayload></ExtractVariables>",
            values.concat()
        );
        let proxy = TestBundle::new(&[&extract])
            .dump(&["a", "b", "c"])
            .compile();
        let response =
            TestIngress::default().send(&proxy, "POST", "/p", &[], Some("<x><b>2</b><c>3</c></x>"));
        assert_eq!(
            [0, 1, 2].map(|at| header(&response, &format!("d-{at}"))),
            found,
            "{stops}"
        );
    }
}

#[test]
fn the_time_of_the_whole_request_ends_a_callout() {
    let callout = "<ServiceCallout name='SC'><Response>r</Response><HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection></ServiceCallout>";
    let mut bundle = TestBundle::new(&[callout]).with_target(STUB);
    bundle.properties =
        "<Properties><Property name='api.timeout'>500</Property></Properties>".to_owned();
    let proxy = bundle.compile();
    let clock = std::sync::Arc::<crate::testing::TestClock>::default();
    let moved = clock.clone();
    let mut ingress = TestIngress::new(move |call| {
        assert!(call.timeout.as_millis() <= 500, "{:?}", call.timeout);
        moved.advance(600);
        Err(CallError::Timeout)
    });
    ingress.clock = clock;
    assert_eq!(
        code(&ingress.get(&proxy, "/p", &[])),
        (504, "flow.APITimedOut".to_owned())
    );
    assert_eq!(ingress.request_lines().len(), 1, "the target is not called");
}

#[test]
fn the_time_of_the_whole_request_ends_the_wait_for_a_map() {
    let map = format!(
        "<KeyValueMapOperations name='K' mapIdentifier='{UNRESPONSIVE_MAP}'><Get \
         assignTo='v'><Key><Parameter>a</Parameter></Key></Get></KeyValueMapOperations>"
    );
    let mut bundle = TestBundle::new(&[&map]);
    bundle.properties =
        "<Properties><Property name='api.timeout'>500</Property></Properties>".to_owned();
    let response = TestIngress::default().get(&bundle.compile(), "/p", &[]);
    assert_eq!(code(&response), (504, "flow.APITimedOut".to_owned()));
}

#[test]
fn a_new_request_goes_to_the_clients_path() {
    let ingress = TestIngress::default();
    let new = |to: &str| {
        assign(&format!(
            "<AssignTo createNew='true' {to}</AssignTo><Set><Verb>PUT</Verb></Set>"
        ))
    };
    for (to, line) in [
        ("type='request'>request", "PUT /s"),
        ("type='response'>", "GET /s"),
    ] {
        ingress.get(
            &TestBundle::new(&[&new(to)]).with_target(STUB).compile(),
            "/p/s",
            &[],
        );
        assert_eq!(ingress.request_lines().last().unwrap(), line);
    }
}

#[test]
fn maps_have_entries_from_the_start_and_disabled_policies_may_be_of_any_kind() {
    let map = "<KeyValueMapOperations name='K'><InitialEntries><Entry><Key><Parameter>a</Parameter></Key><Value>1</Value></Entry></InitialEntries>\
        <Get assignTo='v'><Key><Parameter>a</Parameter></Key></Get></KeyValueMapOperations>";
    let disabled = "<JavaCallout name='J' enabled='false'/>";
    assert_eq!(
        values(&[map, disabled], &["v"], &TestIngress::default()),
        ["1"]
    );
}

#[test]
fn a_client_chooses_an_actor_and_nothing_else_of_the_cluster() {
    let called = |url: &str, target: &str| {
        let target_endpoint =
            format!("<HTTPTargetConnection><URL>{url}</URL></HTTPTargetConnection>");
        let ingress = TestIngress::default();
        ingress.get(
            &TestBundle::new(&[]).with_target(&target_endpoint).compile(),
            target,
            &[],
        );
        let call = ingress.last_call();
        (call.destination, call.is_trusted, call.message.path)
    };
    let actor = "callboard://actor/Cart/{request.queryparam.id}/add";
    let cart = |id: &str| CallDestination::Actor {
        kind: "Cart".to_owned(),
        id: id.to_owned(),
    };
    assert_eq!(
        called(actor, "/p?id=alice"),
        (cart("alice"), true, "/add".to_owned())
    );
    assert_eq!(
        called(actor, "/p?id=a%2Fremove%3F%25"),
        (cart("a/remove?%"), true, "/add".to_owned())
    );
    let app = called("callboard://app/{request.queryparam.id}/x", "/p?id=shop");
    assert_eq!(
        (app.0, app.1),
        (CallDestination::App("shop".to_owned()), false)
    );
}

#[test]
fn the_value_of_a_parameter_adds_no_other_parameter() {
    for (query, sent) in [
        (
            "role=user&amp;id={request.header.q}",
            "GET /q?role=user&id=1%26role=admin",
        ),
        (
            "role=user&amp;{request.header.q}",
            "GET /q?role=user&1&role=admin",
        ),
    ] {
        let callout = format!(
            "<ServiceCallout name='SC'><Response>r</Response><HTTPTargetConnection><URL>http://stub/q?{query}</URL>\
             </HTTPTargetConnection></ServiceCallout>"
        );
        let ingress = TestIngress::default();
        ingress.get(
            &TestBundle::new(&[&callout]).compile(),
            "/p",
            &[("q", "1&role=admin")],
        );
        assert_eq!(ingress.request_lines().concat(), sent);
    }
}

/// The environment can switch each choice that the format leaves open.
#[test]
fn choices_of_the_environment_change_how_a_callout_behaves() {
    let callout = |inner: &str, response: &str| {
        format!("<ServiceCallout name='SC'>{inner}{response}{STUB}</ServiceCallout>")
    };
    let kept = "<Response>r</Response>";
    let payload = callout("<Request><Set><Payload>x</Payload></Set></Request>", kept);
    let path = callout("<Request><Set><Path>/own</Path></Set></Request>", kept);
    let no_suffix = assign(
        "<AssignVariable><Name>target.copy.pathsuffix</Name><Value>false</Value></AssignVariable>",
    );
    let copies = callout(
        "<Request><Copy source='request'><Verb/></Copy></Request>",
        kept,
    );
    let unresolved = callout("<Request><Set><Verb>{nobody}</Verb></Set></Request>", kept);
    let run = |policies: &[&str], choice: &str, status: u16| {
        let environment = format!("choices: {{{choice}}}");
        let continues = "<FaultRules><FaultRule name='f'><Step><Name>DUMP</Name></Step></FaultRule></FaultRules>";
        let bundle = TestBundle::new(policies)
            .dump(&["r.status.code"])
            .with_endpoint(continues)
            .in_environment(&environment);
        let ingress = TestIngress::new(move |_| match status {
            0 => Err(CallError::Unreachable(String::new())),
            status => Ok(HttpMessage {
                status: StatusCode::from_u16(status).unwrap(),
                ..default_response()
            }),
        });
        let response = ingress.send(&bundle.compile(), "DELETE", "/p", &[("x-in", "1")], None);
        let shown = [header(&response, "d-0"), header(&response, "x-in")].concat();
        (ingress.request_lines().concat(), code(&response), shown)
    };
    let line = |policies: &[&str], choice: &str| run(policies, choice, 200).0;
    assert_eq!(
        [
            line(&[&payload], ""),
            line(&[&payload], "payloadMeansPost: false")
        ],
        ["POST /", "GET /"]
    );
    assert_eq!(
        [
            line(&[&no_suffix, &path], ""),
            line(&[&no_suffix, &path], "setPathAlwaysCounts: false")
        ],
        ["GET /own", "GET /"]
    );
    assert_eq!(
        [
            line(&[&copies], ""),
            line(&[&copies], "emptyCopyCounts: false")
        ],
        ["DELETE /", "GET /"]
    );
    let detached = callout("", "");
    assert_eq!(
        [
            run(&[&detached], "", 0).1.0,
            run(&[&detached], "unreachableIsFault: false", 0).1.0
        ],
        [500, 200]
    );
    let failed = callout("", kept);
    assert_eq!(
        [
            run(&[&failed], "", 404).2,
            run(&[&failed], "keepsFailedAnswer: false", 404).2
        ],
        ["404", ""]
    );
    let code_of = |choice: &str| run(&[&unresolved], choice, 200).1.1;
    assert_eq!(code_of(""), "steps.servicecallout.UnresolvedVariable");
    assert_eq!(
        code_of("unresolvedCode: ExecutionFailed"),
        "steps.servicecallout.ExecutionFailed"
    );
    assert_eq!(
        [
            run(&[], "", 200).2,
            run(&[], "nullRouteEchoes: false", 200).2
        ],
        ["1", ""]
    );
    let limited = callout("", "<Response>r</Response><Timeout>300</Timeout>");
    let limits = |choice: &str| {
        let ingress = TestIngress::default();
        ingress.get(
            &TestBundle::new(&[&limited])
                .in_environment(choice)
                .compile(),
            "/p",
            &[],
        );
        let call = ingress.last_call();
        [call.timeout, call.idle_timeout].map(|limit| limit.as_millis() == 300)
    };
    assert_eq!(
        [limits(""), limits("choices: {timeoutIsTotal: false}")],
        [[true, false], [false, true]]
    );
}

#[test]
fn a_target_can_be_another_proxy_that_a_variable_names() {
    let target = |connection: &str| {
        let target = format!("<LocalTargetConnection>{connection}</LocalTargetConnection>");
        let ingress = TestIngress::default();
        ingress.get(
            &TestBundle::new(&[]).with_target(&target).compile(),
            "/p/s?to=data",
            &[],
        );
        let call = ingress.last_call();
        (call.destination, call.message.path)
    };
    let named =
        target("<APIProxy>{request.queryparam.to}</APIProxy><ProxyEndpoint>main</ProxyEndpoint>");
    let choice = ProxyChoice::Named {
        proxy: "data".to_owned(),
        endpoint: "main".to_owned(),
    };
    assert_eq!(named, (CallDestination::Proxy(choice), "/s".to_owned()));
    let by_path = target("<Path>/{request.queryparam.to}</Path>");
    assert_eq!(
        by_path,
        (
            CallDestination::Proxy(ProxyChoice::ByPath),
            "/data/s".to_owned()
        )
    );
    let neither = TestBundle::new(&[])
        .with_target("<LocalTargetConnection/>")
        .try_compile();
    assert!(
        neither
            .1
            .to_string()
            .contains("needs either an APIProxy or a Path")
    );
}

#[test]
fn a_target_gets_only_the_headers_and_parameters_that_are_retained() {
    let property = |name: &str, value: &str| format!("<Property name='{name}'>{value}</Property>");
    let called = |properties: &[String]| {
        let properties = properties.concat();
        let target = format!(
            "<HTTPTargetConnection><URL>http://stub/</URL><Properties>{properties}</Properties></HTTPTargetConnection>"
        );
        let ingress = TestIngress::new(|_| {
            let mut response = default_response();
            response
                .headers
                .insert("x-secret", header_value("1").unwrap());
            response
                .headers
                .insert("x-open", header_value("2").unwrap());
            Ok(response)
        });
        let proxy = TestBundle::new(&[]).with_target(&target).compile();
        let response = ingress.get(
            &proxy,
            "/p?a=1&b=2",
            &[
                ("x-one", "1"),
                ("x-two", "2"),
                ("content-type", "text/plain"),
            ],
        );
        let call = ingress.last_call().message;
        let sent = ["x-one", "x-two", "content-type"]
            .map(|name| header(&call, name))
            .join(" ");
        (
            sent,
            call.query,
            ["x-secret", "x-open"]
                .map(|name| header(&response, name))
                .join(" "),
        )
    };
    let all = (
        "1 2 text/plain".to_owned(),
        "a=1&b=2".to_owned(),
        "1 2".to_owned(),
    );
    assert_eq!(called(&[]), all);
    let lists = [
        ("request.retain.headers", "X-Two, other"),
        ("retain.queryparams", "b"),
        ("response.retain.headers", "x-open"),
    ];
    let lists = lists.map(|(name, value)| property(name, value));
    assert_eq!(called(&lists), all);
    assert_eq!(called(&[property("request.retain.headers", "")]), all);
    let switches = [
        "request.retain.headers",
        "retain.queryparams",
        "response.retain.headers",
    ];
    let switches = switches.map(|name| property(&format!("{name}.enabled"), "false"));
    assert_eq!(
        called(&switches),
        ("  text/plain".to_owned(), String::new(), " ".to_owned())
    );
    let both = [lists, switches].concat();
    assert_eq!(
        called(&both),
        (
            " 2 text/plain".to_owned(),
            "b=2".to_owned(),
            " 2".to_owned()
        )
    );
}

#[test]
fn xml_becomes_json_with_fewer_levels_and_with_arrays() {
    let school = "<school><teachers><teacher><name>A</name><students><s>one</s></students></teacher></teachers></school>";
    let converted = |options: &str| {
        let xml = format!(
            "<AssignMessage name='X'><AssignVariable><Name>xml</Name><Template><![CDATA[{school}]]></Template></AssignVariable></AssignMessage>"
        );
        let json = format!(
            "<XMLToJSON name='J'><Options>{options}</Options><Source>xml</Source><OutputVariable>json</OutputVariable></XMLToJSON>"
        );
        values(&[&xml, &json], &["json"], &TestIngress::default()).concat()
    };
    let yahoo = "<XMLToJSON name='J'><Format>google</Format><Source>xml</Source><OutputVariable>json</OutputVariable></XMLToJSON>";
    let xml = "<AssignMessage name='X'><AssignVariable><Name>xml</Name><Template><![CDATA[<a b='1'>x</a>]]></Template></AssignVariable></AssignMessage>";
    assert_eq!(
        values(&[xml, yahoo], &["json"], &TestIngress::default()),
        [r#"{"a":{"b":"1","$t":"x"}}"#]
    );
    let path = |path: &str, attribute: &str| {
        format!("<TreatAsArray><Path{attribute}>{path}</Path></TreatAsArray>")
    };
    assert_eq!(
        converted(""),
        r#"{"school":{"teachers":{"teacher":{"name":"A","students":{"s":"one"}}}}}"#
    );
    assert_eq!(
        converted("<StripLevels>3</StripLevels>"),
        r#"{"name":"A","students":{"s":"one"}}"#
    );
    let of_teachers = path("school/teachers/teacher", "");
    assert_eq!(
        converted(&of_teachers),
        r#"{"school":{"teachers":{"teacher":[{"name":"A","students":{"s":"one"}}]}}}"#
    );
    let students = path("school/teachers/teacher/students/s", " unwrap='true'");
    let stripped = format!("<StripLevels>3</StripLevels>{students}");
    assert_eq!(converted(&stripped), r#"{"name":"A","students":["one"]}"#);
}

#[test]
fn a_target_flow_reads_its_url_before_the_call_and_may_change_it() {
    let keyed = "<AssignMessage name='K'><AssignVariable><Name>target.url</Name>\
        <Template>{target.url}?key={target.port}</Template></AssignVariable></AssignMessage>";
    let flow = "<PreFlow><Request><Step><Name>K</Name></Step></Request></PreFlow>";
    let run = |target: &str, flow: &str| {
        let ingress = TestIngress::default();
        let bundle = TestBundle::new(&[])
            .with_policies(&[keyed])
            .dump(&["target.url"])
            .with_target(target);
        let servers = "targetServers: [{name: A, host: a, port: 1, tls: {trustStore: own}}]";
        let bundle = bundle.with_target(flow).in_environment(servers);
        let response = ingress.get(&bundle.compile(), "/p", &[]);
        (ingress.last_call(), header(&response, "d-0"))
    };
    let (call, _) = run(
        "<HTTPTargetConnection><URL>http://stub:8080/x</URL></HTTPTargetConnection>",
        flow,
    );
    assert_eq!(
        (&*call.message.path, &*call.message.query),
        ("/x", "key=8080")
    );
    let balanced = "<HTTPTargetConnection><LoadBalancer><Server name='A'/></LoadBalancer><Path>/y</Path></HTTPTargetConnection>";
    let (call, url) = run(balanced, "");
    assert_eq!(url, "https://a:1/y");
    let CallDestination::Http { tls: Some(tls), .. } = call.destination else {
        panic!("{:?}", call.destination)
    };
    assert_eq!(tls.trust_store.as_deref(), Some("own"));
}

#[test]
fn maps_keep_lists_and_extraction_may_take_the_body_away() {
    let map = "<KeyValueMapOperations \
               name='K'><Put><Key><Parameter>a</Parameter></Key><Value>1</Value><Value>2</Value></Put><Get \
               assignTo='v' \
               index='2'><Key><Parameter>a</Parameter></Key></Get></KeyValueMapOperations>";
    assert_eq!(values(&[map], &["v"], &TestIngress::default()), ["2"]);
    let taken = "<ExtractVariables name='E'><Source \
                 clearPayload='true'>request</Source><JSONPayload><Variable \
                 name='a'><JSONPath>$.a</JSONPath></Variable></JSONPayload></ExtractVariables>";
    let bundle = TestBundle::new(&[taken])
        .dump(&["a", "request.content"])
        .compile();
    let response = TestIngress::default().send(&bundle, "POST", "/p", &[], Some(r#"{"a":7}"#));
    assert_eq!(
        [header(&response, "d-0"), header(&response, "d-1")],
        ["7", ""]
    );
}

/// Editors create every RaiseFault with this response. It copies the status of a request, which has
/// none.
#[test]
fn a_raised_fault_keeps_its_status_with_what_editors_write() {
    let raise = "<RaiseFault name='RF'><FaultResponse><AssignVariable><Name/><Value/></AssignVariable>\
        <Copy source='request'><Headers/><StatusCode/></Copy><Set><Headers/><Payload/></Set></FaultResponse></RaiseFault>";
    let (proxy, problems) = TestBundle::new(&[raise]).try_compile();
    assert_eq!(problems.warnings.len(), 1, "{problems}");
    let response = TestIngress::default().get(&proxy.unwrap(), "/p", &[("x-in", "1")]);
    assert_eq!(
        (code(&response).0, header(&response, "x-in")),
        (500, "1".to_owned())
    );
    let unnamed = assign("<AssignVariable><Name/><Value/></AssignVariable>");
    assert!(
        TestBundle::new(&[&unnamed])
            .try_compile()
            .1
            .to_string()
            .contains("InvalidVariableName")
    );
}

#[test]
fn a_new_message_of_a_fault_rule_is_an_answer() {
    let new = assign(
        "<AssignTo createNew='true'/><Set><StatusCode>404</StatusCode><Payload>none</Payload></Set>",
    );
    let rule = "<DefaultFaultRule name='d'><Step><Name>AM</Name></Step></DefaultFaultRule>";
    let bundle = TestBundle::new(&["<RaiseFault name='RF'/>"])
        .with_policies(&[&new])
        .with_endpoint(rule);
    let response = TestIngress::default().get(&bundle.compile(), "/p", &[]);
    assert_eq!(
        (response.status.as_u16(), response.text().as_deref()),
        (404, Some("none"))
    );
    let note = assign(
        "<AssignTo createNew='true'>note</AssignTo><Set><Verb>PUT</Verb><Path>/log</Path></Set>",
    );
    let log = "<ServiceCallout name='SC'><Request variable='note'/><Response>r</Response><HTTPTargetConnection><URL>http://log/</URL></HTTPTargetConnection></ServiceCallout>";
    let rule = rule.replace(
        "</DefaultFaultRule>",
        "<Step><Name>SC</Name></Step></DefaultFaultRule>",
    );
    let bundle = TestBundle::new(&["<RaiseFault name='RF'/>"])
        .with_policies(&[&note, log])
        .with_endpoint(&rule);
    let ingress = TestIngress::default();
    ingress.get(&bundle.compile(), "/p", &[]);
    assert_eq!(
        ingress.request_lines(),
        ["PUT /log"],
        "one with a name is a request"
    );
}

#[test]
fn a_raised_fault_can_have_a_short_reason() {
    for (short, reason) in [("true", "RF"), ("false", "Raising fault. Fault name : RF")] {
        let raise = format!(
            "<RaiseFault name='RF'><ShortFaultReason>{short}</ShortFaultReason></RaiseFault>"
        );
        let response = TestIngress::default().get(&TestBundle::new(&[&raise]).compile(), "/p", &[]);
        let body: Value = serde_json::from_str(&response.text().unwrap()).unwrap();
        assert_eq!(body["fault"]["faultstring"], reason);
    }
}

#[test]
fn a_conditional_flow_shows_its_name_and_its_description() {
    let note = "<AssignMessage name='N'><AssignVariable><Name>seen</Name>\
        <Template>{current.flow.name}: {current.flow.description}</Template></AssignVariable></AssignMessage>";
    let flow = "<Flows><Flow name='F'><Description>Orders</Description><Request><Step><Name>N</Name></Step></Request></Flow></Flows>";
    let bundle = TestBundle::new(&[])
        .with_endpoint(flow)
        .with_policies(&[note])
        .dump(&["seen"]);
    let response = TestIngress::default().get(&bundle.compile(), "/p", &[]);
    assert_eq!(header(&response, "d-0"), "F: Orders");
}
