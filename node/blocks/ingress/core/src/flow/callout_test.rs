//! The cases A to D of the conformance list that need no network.

use std::sync::Arc;

use http::StatusCode;
use serde_json::{Value, json};

use super::CompiledProxy;
use crate::message::HttpMessage;
use crate::outside::{CallDestination, CallError, ProxyChoice};
use crate::testing::{TestBundle, TestIngress, default_response, is_call_to};
use crate::variable::context::FlowClock;

/// A ServiceCallout with the name `SC`, as in the conformance cases.
fn callout(request: &str) -> String {
    callout_to("http://stub/", request)
}

fn callout_to(url: &str, request: &str) -> String {
    format!(
        "<ServiceCallout name='SC'>{request}<Response>r</Response><HTTPTargetConnection><URL>{url}</URL>\
         </HTTPTargetConnection></ServiceCallout>"
    )
}

fn assign(name: &str, variable: &str, value: &str) -> String {
    format!(
        "<AssignMessage name='{name}'><AssignVariable><Name>{variable}</Name><Value>{value}</Value></AssignVariable>\
         </AssignMessage>"
    )
}

/// The request line that the stub sees when these policies run for a request.
fn line(policies: &[&str], target: &str) -> String {
    let (proxy, ingress) = (TestBundle::new(policies).compile(), TestIngress::default());
    let response = ingress.get(
        &proxy,
        target,
        &[("x-in", "one"), ("authorization", "secret")],
    );
    assert_eq!(response.status, StatusCode::OK, "{:?}", response.text());
    ingress.request_lines().join(", ")
}

fn fault(response: &HttpMessage) -> (u16, String, String) {
    let body: Value =
        serde_json::from_str(&response.text().unwrap_or_default()).unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    (
        response.status.as_u16(),
        text(&body["fault"]["faultstring"]),
        text(&body["fault"]["detail"]["errorcode"]),
    )
}

fn run(bundle: &TestBundle, ingress: &TestIngress) -> HttpMessage {
    ingress.get(&bundle.compile(), "/p/s?q=1", &[])
}

fn header(response: &HttpMessage, name: &str) -> String {
    response
        .headers
        .get(name)
        .map(|value| value.to_str().unwrap().to_owned())
        .unwrap_or_default()
}

#[test]
fn a_callout_builds_its_request_line_from_the_url_and_the_request_element() {
    let search = "<Request><Set><Verb>GET</Verb><QueryParams><QueryParam name='q'>{request.queryparam.near}</QueryParam>\
        </QueryParams></Set></Request>";
    assert_eq!(
        line(
            &[&callout_to("http://stub/search", search)],
            "/p/t?near=New%20York"
        ),
        "GET /search?q=New%20York"
    );
    let two = "<Request><Set><QueryParams><QueryParam name='x'>2</QueryParam><QueryParam name='y'>3</QueryParam>\
        </QueryParams></Set></Request>";
    assert_eq!(
        line(&[&callout_to("http://stub/a?fixed=1", two)], "/p"),
        "GET /a?fixed=1&x=2&y=3"
    );
    let made = "<AssignMessage name='M'><AssignTo createNew='true' \
                type='request'>m</AssignTo><Set><Path>/json</Path></Set><AssignVariable><Name>target.copy.pathsuffix</Name><Value>false</Value></AssignVariable></AssignMessage>";
    assert_eq!(
        line(
            &[made, &callout_to("http://stub", "<Request variable='m'/>")],
            "/p"
        ),
        "GET /json"
    );
    let headers = "<Request><Set><Headers><Header name='h'>1</Header></Headers></Set></Request>";
    assert_eq!(line(&[&callout(headers)], "/p"), "GET /");
    let payload = r#"<Request><Set><Payload contentType="application/json">{"k":1}</Payload></Set></Request>"#;
    assert_eq!(line(&[&callout(payload)], "/p"), "POST /");
}

#[test]
fn a_callout_sends_the_payload_form_and_headers_that_it_sets() {
    let ingress = TestIngress::default();
    let body = |request: &str, target: &str, form: Option<&str>| {
        let proxy = TestBundle::new(&[&callout(request)]).compile();
        let headers = [
            ("content-type", "application/x-www-form-urlencoded"),
            ("x-in", "one"),
            ("authorization", "s"),
        ];
        ingress.send(&proxy, "POST", target, &headers, form);
        ingress.last_call().message
    };
    let nested = r#"<Request><Set><Payload>{"user":"{request.queryparam.u}","o":{"p":"{request.queryparam.u}"},"list":[{"z":{request.queryparam.q}}]}</Payload></Set></Request>"#;
    let sent = body(nested, "/p?u=bob&q=1", None);
    assert_eq!(
        sent.text().unwrap(),
        r#"{"user":"bob","o":{"p":"bob"},"list":[{"z":1}]}"#
    );
    let marked = r##"<Request><Set><Payload variablePrefix="@" variableSuffix="#">{"username" : "@request.formparam.username#", "x":"{request.verb}"}</Payload></Set></Request>"##;
    let sent = body(marked, "/p", Some("username=ann"));
    assert_eq!(
        sent.text().unwrap(),
        r#"{"username" : "ann", "x":"{request.verb}"}"#
    );
    let form = "<Request><Set><FormParams><FormParam name='a'>1 2</FormParam><FormParam \
                name='b'>&amp;</FormParam></FormParams></Set></Request>";
    let sent = body(form, "/p", None);
    assert_eq!(
        (&*sent.verb, &*sent.text().unwrap()),
        ("POST", "a=1%202&b=%26")
    );
    assert_eq!(sent.content_type(), "application/x-www-form-urlencoded");
    let order = "<Request><Copy source='request'><Headers><Header name='X-In'/></Headers></Copy>\
        <Add><Headers><Header name='X-In'>two</Header></Headers></Add>\
        <Set><Headers><Header name='X-New'>n</Header></Headers></Set></Request>";
    let sent = body(order, "/p", None);
    let values: Vec<_> = sent
        .headers
        .get_all("x-in")
        .iter()
        .map(|value| value.to_str().unwrap())
        .collect();
    assert_eq!(
        (
            values,
            header(&sent, "x-new"),
            header(&sent, "authorization")
        ),
        (vec!["one", "two"], "n".into(), String::new())
    );
}

#[test]
fn a_callout_takes_its_message_and_its_url_from_variables() {
    let first = "<Request><Set><Headers><Header name='h1'>1</Header></Headers><Path>/one</Path></Set></Request>";
    let second = callout("").replace("'SC'", "'SC2'");
    let (proxy, ingress) = (
        TestBundle::new(&[&callout(first), &second]).compile(),
        TestIngress::default(),
    );
    ingress.get(&proxy, "/p", &[]);
    assert_eq!(ingress.request_lines(), ["GET /one", "GET /"]);
    assert!(!ingress.last_call().message.headers.contains_key("h1"));

    let made = "<AssignMessage name='M'><AssignTo createNew='true'>m</AssignTo><Set><Payload>body</Payload></Set></AssignMessage>";
    for (clears, kept) in [("", ""), ("clearPayload='false'", "body")] {
        let bundle =
            TestBundle::new(&[made, &callout(&format!("<Request {clears} variable='m'/>"))])
                .dump(&["m.content"]);
        let response = run(&bundle, &ingress);
        assert_eq!(
            (
                ingress.last_call().message.text().unwrap(),
                header(&response, "d-0")
            ),
            ("body".to_owned(), kept.to_owned())
        );
    }
    let target = assign("T", "tgt", "stub");
    assert_eq!(
        line(
            &[
                &target,
                &callout_to("http://{tgt}/x/{request.queryparam.q}", "")
            ],
            "/p?q=1"
        ),
        "GET /x/1"
    );
    let replaced = assign("U", "servicecallout.SC.target.url", "http://stub2/z");
    let path = "<Request><Set><Path>/delay</Path></Set></Request>";
    assert_eq!(
        line(
            &[&replaced, &callout_to("http://will-be-replaced", path)],
            "/p"
        ),
        "GET /z/delay"
    );
    let disabled = callout("").replace("name='SC'", "name='SC' enabled='false'");
    assert_eq!(line(&[&disabled], "/p"), "");
    // The callout runs twice. The second run must not take its own URL for one that the flow has
    // set.
    let text = callout_to("http://stub/{request.queryparam.q}", "");
    let bundle = TestBundle::new(&[&text])
        .with_endpoint("<PostFlow><Request><Step><Name>SC</Name></Step></Request></PostFlow>");
    run(&bundle, &ingress);
    assert!(
        ingress
            .calls
            .lock()
            .iter()
            .rev()
            .take(2)
            .all(|call| call.message.path == "/1")
    );
}

#[test]
fn an_unresolved_variable_fails_a_callout_unless_it_is_ignored() {
    let request = |ignores: &str| {
        callout(&format!(
            "<Request>{ignores}<Set><Headers><Header name='h'>[{{nope}}]</Header></Headers></Set></Request>"
        ))
    };
    let ingress = TestIngress::default();
    run(
        &TestBundle::new(&[&request(
            "<IgnoreUnresolvedVariables>true</IgnoreUnresolvedVariables>",
        )]),
        &ingress,
    );
    assert_eq!(header(&ingress.last_call().message, "h"), "[]");
    let rule = "<FaultRules><FaultRule name='F'><Condition>servicecallout.SC.failed = \
                true</Condition><Step><Name>N</Name></Step></FaultRule></FaultRules>";
    let named = "<AssignMessage name='N'><Set><Headers><Header name='n'>{fault.name}</Header></Headers></Set></AssignMessage>";
    let bundle = TestBundle::new(&[&request("")])
        .with_endpoint(rule)
        .with_policies(&[named]);
    let response = run(&bundle, &TestIngress::new(|_| panic!("no call")));
    assert_eq!(
        (fault(&response).2, header(&response, "n")),
        (
            "steps.servicecallout.UnresolvedVariable".into(),
            "UnresolvedVariable".into()
        )
    );
    let split = "<Request><Set><Headers><Header name='h'>{request.queryparam.t}</Header></Headers></Set></Request>";
    ingress.get(
        &TestBundle::new(&[&callout(split)]).compile(),
        "/p?t=%7Brequest.verb%7D",
        &[],
    );
    assert_eq!(
        header(&ingress.last_call().message, "h"),
        "{request.verb}",
        "a value is no template"
    );
    let response = ingress.get(
        &TestBundle::new(&[&callout(split)]).compile(),
        "/p?t=x%0d%0aEvil:1",
        &[],
    );
    assert_eq!(fault(&response).2, "steps.servicecallout.ExecutionFailed");
}

#[test]
fn the_answer_of_a_callout_can_be_read_as_variables() {
    let names = [
        "r.status.code",
        "r.reason.phrase",
        "r.header.X-S",
        "r.content",
        "servicecallout.SC.failed",
        "servicecallout.requesturi",
    ];
    let response = run(
        &TestBundle::new(&[&callout("")]).dump(&names),
        &TestIngress::default(),
    );
    let shown: Vec<_> = (0..names.len())
        .map(|at| header(&response, &format!("d-{at}")))
        .collect();
    assert_eq!(
        shown,
        ["200", "OK", "one", r#"{"a":"x","n":[1,2]}"#, "false", "/"]
    );
    let lists = TestIngress::new(|_| {
        let mut response = default_response();
        for value in ["a, b", "c"] {
            response
                .headers
                .append("x-l", crate::message::header_value(value).unwrap());
        }
        Ok(response)
    });
    let names = [
        "r.header.X-L",
        "r.header.X-L.2",
        "r.header.X-L.values.count",
        "r.header.X-L.values.string",
    ];
    let response = run(&TestBundle::new(&[&callout("")]).dump(&names), &lists);
    assert_eq!(
        [0, 1, 2, 3].map(|at| header(&response, &format!("d-{at}"))),
        ["a", "b", "3", "a,b,c"]
    );
}

#[test]
fn a_callout_fails_without_an_answer_or_with_a_status_that_is_no_success() {
    let with = |status: u16| {
        TestIngress::new(move |_| {
            Ok(HttpMessage {
                status: StatusCode::from_u16(status).unwrap(),
                ..default_response()
            })
        })
    };
    let text = |why: &str| format!("Execution of ServiceCallout SC failed. Reason: {why}");
    let code = "steps.servicecallout.ExecutionFailed".to_owned();
    let after = assign("A", "reached", "yes");
    let response = run(
        &TestBundle::new(&[&callout(""), &after]).dump(&["reached"]),
        &with(404),
    );
    assert_eq!(
        fault(&response),
        (
            500,
            text("ResponseCode 404 is treated as error"),
            code.clone()
        )
    );
    let codes = callout("").replace(
        "</HTTPTarget",
        "<Properties><Property name='success.codes'>2xx, 4xx</Property></Properties></HTTPTarget",
    );
    let response = run(
        &TestBundle::new(&[&codes]).dump(&["r.status.code"]),
        &with(404),
    );
    assert_eq!(
        (response.status.as_u16(), header(&response, "d-0")),
        (200, "404".to_owned())
    );
    assert_eq!(fault(&run(&TestBundle::new(&[&codes]), &with(302))).0, 500);
    let goes_on = callout("").replace("name='SC'", "name='SC' continueOnError='true'");
    let response = run(
        &TestBundle::new(&[&goes_on]).dump(&["r.status.code", "servicecallout.SC.failed"]),
        &with(404),
    );
    assert_eq!(
        (header(&response, "d-0"), header(&response, "d-1")),
        ("404".to_owned(), "true".to_owned())
    );
    for (error, why) in [
        (
            CallError::Unreachable("refused".to_owned()),
            "Host not reachable",
        ),
        (CallError::Timeout, "timeout occurred in SC"),
        (
            CallError::Broken("unexpected EOF".to_owned()),
            "unexpected EOF",
        ),
    ] {
        let response = run(
            &TestBundle::new(&[&callout("")]).dump(&["r.content"]),
            &TestIngress::new(move |_| Err(error.clone())),
        );
        assert_eq!(fault(&response), (500, text(why), code.clone()));
    }
}

#[test]
fn a_request_variable_that_is_no_request_fails_the_callout() {
    let ingress = TestIngress::default();
    let scalar = [assign("M", "m", "text"), callout("<Request variable='m'/>")];
    let response = run(&TestBundle::new(&[&scalar[0], &scalar[1]]), &ingress);
    let text = "ServiceCallout[SC]: request variable m value is not of type Message".to_owned();
    assert_eq!(
        fault(&response),
        (
            500,
            text,
            "steps.servicecallout.RequestVariableNotMessageType".to_owned()
        )
    );
    assert!(ingress.request_lines().is_empty());
    let second = callout("<Request variable='r'/>").replace("'SC'", "'SC2'");
    let response = run(&TestBundle::new(&[&callout(""), &second]), &ingress);
    let text =
        "ServiceCallout[SC2]: request variable r value is not of type Request Message".to_owned();
    assert_eq!(
        fault(&response),
        (
            500,
            text,
            "steps.servicecallout.RequestVariableNotRequestMessageType".to_owned()
        )
    );
    let into_request = callout("").replace("<Response>r", "<Response>request");
    let (_, problems) = TestBundle::new(&[&into_request]).try_compile();
    assert_eq!(
        (problems.errors.len(), problems.warnings.len()),
        (0, 1),
        "{problems:?}"
    );
    let response = run(
        &TestBundle::new(&[&into_request]).dump(&["request.content"]),
        &ingress,
    );
    assert_eq!(header(&response, "d-0"), r#"{"a":"x","n":[1,2]}"#);
}

#[test]
fn another_proxy_is_called_without_a_network() {
    let local = |connection: &str, request: &str| {
        format!(
            "<ServiceCallout name='SC'><Request>{request}</Request><Response>r</Response>\
            <LocalTargetConnection>{connection}</LocalTargetConnection></ServiceCallout>"
        )
    };
    let ingress = TestIngress::default();
    let named = local(
        "<APIProxy>dm</APIProxy><ProxyEndpoint>default</ProxyEndpoint>",
        "<Set><Path>/authenticate</Path><Verb>POST</Verb><Payload>B</Payload></Set>",
    );
    run(&TestBundle::new(&[&named]), &ingress);
    let choice = ProxyChoice::Named {
        proxy: "dm".to_owned(),
        endpoint: "default".to_owned(),
    };
    assert_eq!(
        ingress.last_call().destination,
        CallDestination::Proxy(choice)
    );
    run(
        &TestBundle::new(&[&local("<Path>/data-manager/x</Path>", "")]),
        &ingress,
    );
    assert_eq!(
        ingress.last_call().destination,
        CallDestination::Proxy(ProxyChoice::ByPath)
    );
    assert_eq!(
        ingress.request_lines(),
        ["POST /authenticate", "GET /data-manager/x"]
    );
}

const SERVERS: &str = "targetServers: [{name: A, host: a, port: 1}, {name: B, host: b, port: 2}]";

fn balanced(settings: &str) -> Arc<CompiledProxy> {
    let text = format!(
        "<ServiceCallout \
         name='SC'><Response>r</Response><HTTPTargetConnection><LoadBalancer>{settings}<Server \
         name='A'/><Server \
         name='B'/></LoadBalancer><Path>/get</Path></HTTPTargetConnection></ServiceCallout>"
    );
    TestBundle::new(&[&text])
        .dump(&["loadbalancing.targetserver"])
        .in_environment(SERVERS)
        .compile()
}

#[test]
fn a_load_balancer_takes_turns_retries_and_ejects_a_failing_server() {
    let (proxy, ingress) = (balanced(""), TestIngress::default());
    let chosen: Vec<_> = (0..4)
        .map(|_| header(&ingress.get(&proxy, "/p", &[]), "d-0"))
        .collect();
    assert_eq!(
        (chosen, ingress.request_lines()),
        (
            ["A", "B", "A", "B"].map(str::to_owned).to_vec(),
            vec!["GET /get".to_owned(); 4]
        )
    );
    let down = || {
        TestIngress::new(|call| {
            if is_call_to(call, "a") {
                Err(CallError::Unreachable(String::new()))
            } else {
                Ok(default_response())
            }
        })
    };
    let statuses = |proxy: &Arc<CompiledProxy>, ingress: &TestIngress, count: usize| -> Vec<u16> {
        (0..count)
            .map(|_| ingress.get(proxy, "/p", &[]).status.as_u16())
            .collect()
    };
    assert_eq!(statuses(&balanced(""), &down(), 4), [200; 4]);
    assert_eq!(
        statuses(&balanced("<RetryEnabled>false</RetryEnabled>"), &down(), 4),
        [500, 200, 500, 200]
    );
    let settings = "<MaxFailures>2</MaxFailures><RetryEnabled>false</RetryEnabled>\
        <ServerUnhealthyResponse><ResponseCode>503</ResponseCode></ServerUnhealthyResponse>";
    let (proxy, ingress) = (
        balanced(settings),
        TestIngress::new(|call| {
            let status = if is_call_to(call, "a") {
                StatusCode::SERVICE_UNAVAILABLE
            } else {
                StatusCode::OK
            };
            Ok(HttpMessage {
                status,
                ..default_response()
            })
        }),
    );
    assert_eq!(
        statuses(&proxy, &ingress, 6),
        [500, 200, 500, 200, 200, 200]
    );
    ingress.clock.advance(300_000);
    assert!(
        statuses(&proxy, &ingress, 2).contains(&500),
        "A is tried again"
    );
}

/// Users log this variable. If the second run took it for a URL of the flow, it would always call
/// the same server.
#[test]
fn the_url_of_a_callout_is_that_of_the_chosen_server() {
    let text = "<ServiceCallout \
                name='SC'><Response>r</Response><HTTPTargetConnection><LoadBalancer><Server \
                name='A'/><Server \
                name='B'/></LoadBalancer><Path>/get</Path></HTTPTargetConnection></ServiceCallout>";
    let twice = "<PostFlow><Request><Step><Name>SC</Name></Step></Request></PostFlow>";
    let show = ["servicecallout.SC.target.url"];
    let (once, ingress) = (
        TestBundle::new(&[text]).dump(&show).in_environment(SERVERS),
        TestIngress::default(),
    );
    assert_eq!(header(&run(&once, &ingress), "d-0"), "http://a:1/get");
    let proxy = TestBundle::new(&[text])
        .with_endpoint(twice)
        .in_environment(SERVERS)
        .compile();
    let traced = ingress.trace(&proxy, "/p", &[]);
    let written = traced
        .steps
        .iter()
        .flat_map(|step| &step.written)
        .filter(|variable| variable.name == show[0]);
    let urls: Vec<_> = written
        .filter_map(|variable| variable.value.as_deref())
        .collect();
    assert_eq!(urls, ["http://a:1/get", "http://b:2/get"]);
}

#[test]
fn the_retry_budget_limits_the_retries_to_a_busy_server() {
    let busy = TestIngress::new(|_| {
        Ok(HttpMessage {
            status: StatusCode::SERVICE_UNAVAILABLE,
            ..default_response()
        })
    });
    let proxy = TestBundle::new(&[&callout("")])
        .in_environment("callouts: {P/SC: {retries: 3}}")
        .compile();
    let sent = |calls: usize| {
        let before = busy.request_lines().len();
        (0..calls).for_each(|_| drop(busy.get(&proxy, "/p", &[])));
        busy.request_lines().len() - before
    };
    assert_eq!(sent(1), 4);
    let many = sent(200);
    assert!((210..250).contains(&many), "{many}");
    busy.clock.advance(60_000);
    assert_eq!(sent(1), 4, "it may have recovered");
}

#[test]
fn options_of_the_environment_retry_cache_and_group_callouts() {
    let busy_once = || {
        let calls = std::sync::atomic::AtomicUsize::new(0);
        TestIngress::new(move |_| {
            let is_first = calls.fetch_add(1, std::sync::atomic::Ordering::SeqCst) == 0;
            let status = if is_first {
                StatusCode::SERVICE_UNAVAILABLE
            } else {
                StatusCode::OK
            };
            Ok(HttpMessage {
                status,
                ..default_response()
            })
        })
    };
    let bundle = |verb: &str, options: &str| {
        let request = format!("<Request><Set><Verb>{verb}</Verb></Set></Request>");
        TestBundle::new(&[&callout(&request)])
            .in_environment(&format!("callouts: {{P/SC: {{{options}}}}}"))
    };
    let ingress = busy_once();
    assert_eq!(
        (
            run(&bundle("GET", "retries: 1"), &ingress).status.as_u16(),
            ingress.request_lines().len()
        ),
        (200, 2)
    );
    let ingress = busy_once();
    assert_eq!(
        (
            run(&bundle("POST", "retries: 1"), &ingress).status.as_u16(),
            ingress.request_lines().len()
        ),
        (500, 1)
    );
    let open = run(
        &bundle("POST", "failOpen: true").dump(&["servicecallout.SC.failed"]),
        &busy_once(),
    );
    assert_eq!(
        (open.status.as_u16(), header(&open, "d-0")),
        (200, "true".to_owned())
    );
    let ingress = TestIngress::default();
    let cached = bundle("GET", "cacheSeconds: 9");
    for _ in 0..3 {
        assert_eq!(run(&cached, &ingress).status.as_u16(), 200);
    }
    assert_eq!(ingress.request_lines().len(), 1);
    let not_cacheable = TestIngress::new(|_| {
        let mut response = default_response();
        response.headers.insert(
            "cache-control",
            crate::message::header_value("private, no-store").unwrap(),
        );
        Ok(response)
    });
    (0..2).for_each(|_| drop(run(&cached, &not_cacheable)));
    assert_eq!(not_cacheable.request_lines().len(), 2);
    for (after, calls) in [
        ("2", 2),
        ("60", 1),
        ("Wed, 10 May 2017 04:24:28 GMT", 2),
        ("Wed, 10 May 2017 05:00:00 GMT", 1),
    ] {
        let busy = TestIngress::new(move |_| {
            let mut response = HttpMessage {
                status: StatusCode::SERVICE_UNAVAILABLE,
                ..default_response()
            };
            response
                .headers
                .insert("retry-after", crate::message::header_value(after).unwrap());
            Ok(response)
        });
        let begun = busy.clock.now();
        run(&bundle("GET", "retries: 1"), &busy);
        assert_eq!(
            (
                busy.request_lines().len(),
                busy.clock.now() - begun >= 2_000
            ),
            (calls, calls == 2),
            "{after}"
        );
    }
    let broken = TestIngress::new(|_| Err(CallError::Unreachable(String::new())));
    let proxy = bundle("GET", "breakerFailures: 2, breakerSeconds: 5").compile();
    (0..4).for_each(|_| drop(broken.get(&proxy, "/p", &[])));
    assert_eq!(broken.request_lines().len(), 2);
    broken.clock.advance(5_000);
    broken.get(&proxy, "/p", &[]);
    assert_eq!(broken.request_lines().len(), 3);
    let other = callout("").replace("'SC'", "'SC2'").replace(">r<", ">r2<");
    let group = TestBundle::new(&[&callout(""), &other, &assign("A", "x", "1")])
        .dump(&["r.status.code", "r2.status.code", "x"])
        .in_environment("callouts: {P/SC: {group: g}, P/SC2: {group: g}}");
    let response = run(&group, &TestIngress::default());
    assert_eq!(
        [0, 1, 2].map(|at| header(&response, &format!("d-{at}"))),
        ["200", "200", "1"]
    );
    assert_eq!(json!(response.status.as_u16()), 200);
}

#[test]
fn only_what_a_callout_really_sends_decides_if_it_is_repeated_or_kept() {
    let sent = |callout: &str, options: &str, targets: [&str; 2]| {
        let proxy = TestBundle::new(&[callout])
            .in_environment(&format!("callouts: {{P/SC: {{{options}}}}}"))
            .compile();
        let ingress = TestIngress::new(|call| match &*call.message.path {
            "/lost" => Err(CallError::Broken(String::new())),
            _ => Ok(default_response()),
        });
        targets
            .iter()
            .for_each(|target| drop(ingress.get(&proxy, target, &[])));
        ingress.request_lines().join(", ")
    };
    let body = |verb: &str| {
        format!("<Request><Set>{verb}<Payload>{{request.queryparam.q}}</Payload></Set></Request>")
    };
    // Without a verb, the payload makes it a POST.
    let lost = callout_to("http://stub/lost", &body(""));
    assert_eq!(
        sent(&lost, "retries: 3", ["/p?q=1", "/p?q=2"]),
        "POST /lost, POST /lost"
    );
    assert_eq!(
        sent(&callout(&body("")), "cacheSeconds: 9", ["/p?q=1", "/p?q=2"]),
        "POST /, POST /"
    );
    assert_eq!(
        sent(
            &callout(&body("<Verb>GET</Verb>")),
            "cacheSeconds: 9",
            ["/p?q=1", "/p?q=2"]
        ),
        "GET /, GET /"
    );
    let local = "<ServiceCallout name='SC'><Response>r</Response><LocalTargetConnection>\
        <APIProxy>{request.queryparam.q}</APIProxy></LocalTargetConnection></ServiceCallout>";
    assert_eq!(
        sent(local, "cacheSeconds: 9", ["/p?q=a", "/p?q=b"]),
        "GET /, GET /"
    );
    assert_eq!(
        sent(local, "cacheSeconds: 9", ["/p?q=a", "/p?q=a"]),
        "GET /"
    );
}

#[test]
fn the_errors_of_policies_that_do_not_run_are_warnings() {
    let disabled =
        "<ServiceCallout name='SC' enabled='false'><Timeout>0</Timeout></ServiceCallout>";
    let (proxy, problems) = TestBundle::new(&[disabled])
        .with_policies(&["<JavaCallout name='JS'/>"])
        .try_compile();
    assert!(proxy.is_some(), "{problems}");
    for text in ["Invalid timeout value in Step SC", "the type JavaCallout"] {
        assert!(
            problems
                .warnings
                .iter()
                .any(|warning| warning.message.contains(text)),
            "{:?}",
            problems.warnings
        );
    }
}
