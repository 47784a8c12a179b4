//! The cases E to G of the conformance list that need no network.

use http::StatusCode;

use crate::bundle::{BundleFiles, BundleKind};
use crate::message::{HttpMessage, MessageContent, header_value};
use crate::testing::{TestBundle, TestIngress, default_response};

fn append(name: &str) -> String {
    format!(
        "<AssignMessage name='{name}'><IgnoreUnresolvedVariables>true</IgnoreUnresolvedVariables><AssignVariable>\
         <Name>t</Name><Template>{{t}}{name}</Template></AssignVariable></AssignMessage>"
    )
}

fn header(response: &HttpMessage, name: &str) -> String {
    response
        .headers
        .get(name)
        .map(|value| value.to_str().unwrap().to_owned())
        .unwrap_or_default()
}

fn step(name: &str) -> String {
    format!("<Step><Name>{name}</Name></Step>")
}

const STUB: &str = "<HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection>";

#[test]
fn flows_run_in_the_documented_order() {
    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
    let texts: Vec<String> = names.iter().map(|name| append(name)).collect();
    let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
    let flow = |condition: &str, request: &str, response: &str| {
        format!(
            "<Flow><Condition>{condition}</Condition><Request>{}</Request><Response>{}</Response></Flow>",
            step(request),
            step(response)
        )
    };
    // The order in the document does not matter.
    let proxy = format!(
        "<PostFlow><Request>{}</Request></PostFlow><Flows>{}{}{}</Flows>",
        step("d"),
        flow("request.verb = \"POST\"", "i", "i"),
        flow("request.verb = \"GET\"", "c", "h"),
        flow("true = true", "i", "i"),
    );
    let target = format!(
        "<PreFlow><Request>{}</Request><Response>{}</Response></PreFlow><PostFlow><Request>{}</Request></PostFlow>{STUB}",
        step("e"),
        step("g"),
        step("f")
    );
    let shown = "<AssignMessage name='SHOW'><Set><Headers><Header name='t'>{t}</Header></Headers></Set></AssignMessage>";
    let bundle = TestBundle::new(&[&append("b").replace("name='b'", "name='first'")])
        .with_policies(&texts)
        .with_policies(&[shown])
        .with_endpoint(&proxy.replace(
            "</PostFlow>",
            &format!(
                "<Response><Step><Name>a</Name><Condition>false = true</Condition></Step>{}</Response></PostFlow>",
                step("SHOW")
            ),
        ))
        .with_target(&target);
    let response = TestIngress::default().get(&bundle.compile(), "/p/s", &[]);
    assert_eq!(header(&response, "t"), "bcdefgh", "{:?}", response.text());
}

#[test]
fn only_one_matching_fault_rule_acts() {
    let raise = "<RaiseFault name='R'><FaultResponse><Set><StatusCode>418</StatusCode></Set></FaultResponse></RaiseFault>";
    let mark = |name: &str| {
        format!(
            "<AssignMessage name='{name}'><Set><Headers><Header name='by'>{name}</Header></Headers></Set></AssignMessage>"
        )
    };
    let rules = "<FaultRules><FaultRule name='1'><Step><Name>F1</Name></Step></FaultRule>\
        <FaultRule name='2'><Step><Name>F2</Name></Step></FaultRule></FaultRules>";
    let policies = [mark("F1"), mark("F2"), mark("D")];
    let policies: Vec<&str> = policies.iter().map(String::as_str).collect();
    let proxy = TestBundle::new(&[raise])
        .with_policies(&policies)
        .with_endpoint(rules);
    let response = TestIngress::default().get(&proxy.compile(), "/p", &[]);
    assert_eq!(
        (response.status.as_u16(), header(&response, "by")),
        (418, "F2".to_owned())
    );
    let in_target =
        format!("<PreFlow><Request><Step><Name>R</Name></Step></Request></PreFlow>{rules}{STUB}");
    let mut loose = policies.clone();
    loose.push(raise);
    let target = TestBundle::new(&[])
        .with_policies(&loose)
        .with_target(&in_target);
    assert_eq!(
        header(
            &TestIngress::default().get(&target.compile(), "/p", &[]),
            "by"
        ),
        "F1"
    );
    let default = "<DefaultFaultRule name='d'><AlwaysEnforce>false</AlwaysEnforce><Step><Name>D</Name></Step></DefaultFaultRule>";
    let only_default = TestBundle::new(&[raise])
        .with_policies(&policies)
        .with_endpoint(default);
    assert_eq!(
        header(
            &TestIngress::default().get(&only_default.compile(), "/p", &[]),
            "by"
        ),
        "D"
    );
}

#[test]
fn a_fault_rule_of_a_target_may_take_another_answer() {
    let callout = "<ServiceCallout name='SC'><Response>r</Response><HTTPTargetConnection><URL>http://second/</URL>\
        </HTTPTargetConnection></ServiceCallout>";
    let copy = "<AssignMessage name='C'><AssignTo createNew='false' \
                type='response'>error</AssignTo><Copy source='r'/></AssignMessage>";
    let rules = format!(
        "<FaultRules><FaultRule><Condition>error.status.code = 429 Or error.status.code \
         GreaterThan \
         399</Condition><Step><Name>SC</Name></Step><Step><Name>C</Name></Step></FaultRule></FaultRules>{STUB}"
    );
    let bundle = TestBundle::new(&[])
        .with_policies(&[callout, copy])
        .with_target(&rules);
    let ingress = TestIngress::new(|call| {
        let is_first = crate::testing::is_call_to(call, "stub");
        let status = if is_first {
            StatusCode::TOO_MANY_REQUESTS
        } else {
            StatusCode::CREATED
        };
        Ok(HttpMessage {
            status,
            ..default_response()
        })
    });
    let response = ingress.get(&bundle.compile(), "/p", &[]);
    assert_eq!(
        (response.status.as_u16(), header(&response, "x-s")),
        (201, "one".to_owned())
    );
    // Without a rule the client gets the target's own response.
    let plain = ingress.get(&TestBundle::new(&[]).with_target(STUB).compile(), "/p", &[]);
    assert_eq!(
        (plain.status.as_u16(), plain.text()),
        (429, default_response().text())
    );
}

#[test]
fn a_proxy_without_a_target_answers_by_itself() {
    let early = r#"<RaiseFault name='R'><FaultResponse><Set><StatusCode>200</StatusCode><Payload contentType="application/json">{"ok":true}</Payload></Set></FaultResponse></RaiseFault>"#;
    let ingress = TestIngress::new(|_| panic!("no call"));
    let response = ingress.get(
        &TestBundle::new(&[early]).with_target(STUB).compile(),
        "/p",
        &[],
    );
    assert_eq!(
        (response.status.as_u16(), response.text().unwrap()),
        (200, r#"{"ok":true}"#.to_owned())
    );
    let nowhere = TestBundle::new(&[]).with_endpoint(
        "<RouteRule name='r'><Condition>request.verb = \"PUT\"</Condition></RouteRule>",
    );
    let response = ingress.get(&nowhere.compile(), "/p", &[]);
    assert!(
        response
            .text()
            .unwrap()
            .contains("messaging.runtime.RouteFailed")
    );
    assert_eq!(response.status.as_u16(), 500);
}

#[test]
fn a_target_gets_the_clients_path_query_and_body() {
    let ingress = TestIngress::default();
    let target = STUB.replace("stub/", "stub/base?x=0");
    let proxy = TestBundle::new(&[]).with_target(&target).compile();
    ingress.send(
        &proxy,
        "PUT",
        "/p/a%20b/c?q=%7e",
        &[("x-in", "1"), ("connection", "close")],
        Some("body"),
    );
    let sent = ingress.last_call().message;
    assert_eq!(ingress.request_lines(), ["PUT /base/a%20b/c?x=0&q=%7e"]);
    assert_eq!(
        (
            sent.text().as_deref(),
            header(&sent, "x-in"),
            header(&sent, "connection")
        ),
        (Some("body"), "1".to_owned(), String::new())
    );
}

#[test]
fn extract_variables_finds_values_in_the_parts_of_a_message() {
    let extract = |inner: &str| format!("<ExtractVariables name='EV'>{inner}</ExtractVariables>");
    let patterns = extract(
        "<URIPath><Pattern>/a/{x}</Pattern><Pattern>/a/{x}/{y}</Pattern></URIPath><QueryParam \
         name='q'><Pattern>v{z}</Pattern></QueryParam><Header \
         name='Authorization'><Pattern>Bearer {token}</Pattern></Header>",
    );
    let proxy = TestBundle::new(&[&patterns])
        .dump(&["x", "y", "z", "token"])
        .compile();
    let response =
        TestIngress::default().get(&proxy, "/p/a/1/2?q=v7", &[("authorization", "Bearer abc")]);
    assert_eq!(
        [0, 1, 2, 3].map(|at| header(&response, &format!("d-{at}"))),
        ["1", "2", "7", "abc"]
    );
    let callout = "<ServiceCallout name='SC'><Response>r</Response><HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection></ServiceCallout>";
    let json = extract(
        "<Source>r</Source><VariablePrefix>geo</VariablePrefix><JSONPayload><Variable name='a'><JSONPath>$.a</JSONPath></Variable>\
        <Variable name='n'><JSONPath>$.n[*]</JSONPath></Variable></JSONPayload>",
    );
    let response = TestIngress::default().get(
        &TestBundle::new(&[callout, &json])
            .dump(&["geo.a", "geo.n"])
            .compile(),
        "/p",
        &[],
    );
    assert_eq!(
        [0, 1].map(|at| header(&response, &format!("d-{at}"))),
        ["x", "[1,2]"]
    );
    let empty = TestIngress::new(|_| {
        Ok(HttpMessage {
            content: MessageContent::Absent,
            ..default_response()
        })
    });
    let ignoring = json.replace(
        "<Source>",
        "<IgnoreUnresolvedVariables>true</IgnoreUnresolvedVariables><Source>",
    );
    let response = empty.get(&TestBundle::new(&[callout, &ignoring]).compile(), "/p", &[]);
    assert!(
        response
            .text()
            .unwrap()
            .contains("steps.extractvariables.ExecutionFailed")
    );
    let missing = json.replace(">r<", ">nosuch<");
    let response = empty.get(&TestBundle::new(&[&missing]).compile(), "/p", &[]);
    assert!(
        response
            .text()
            .unwrap()
            .contains("nosuch message is not available for ExtractVariable: EV")
    );
}

#[test]
fn every_problem_of_a_bundle_is_named() {
    let callout =
        |connection: &str| format!("<ServiceCallout name='SC'>{connection}</ServiceCallout>");
    for (text, code) in [
        (callout(""), "ConnectionInfoMissing"),
        (
            callout("<HTTPTargetConnection><URL/></HTTPTargetConnection>"),
            "URLMissing",
        ),
        (
            callout(
                "<Timeout>0</Timeout><HTTPTargetConnection><URL>http://a</URL></HTTPTargetConnection>",
            ),
            "InvalidTimeoutValue",
        ),
        (
            callout(
                "<Timeout>abc</Timeout><HTTPTargetConnection><URL>http://a</URL></HTTPTargetConnection>",
            ),
            "InvalidTimeoutValue",
        ),
    ] {
        let (proxy, problems) = TestBundle::new(&[&text]).try_compile();
        assert!(proxy.is_none());
        let [problem] = &*problems.errors else {
            panic!("{problems:?}")
        };
        assert_eq!(
            (problem.code, &*problem.file),
            (Some(code), "policies/000.xml")
        );
        assert!(problem.message.contains("SC"));
    }
    let path = "<ExtractVariables name='EV'><JSONPayload><Variable name='a'><JSONPath>$[</JSONPath></Variable></JSONPayload></ExtractVariables>";
    let endpoint = "<PostFlow><Request><Step><Name>nobody</Name></Step><Step><Name>EV</Name><Condition>a \
                    = (</Condition></Step></Request></PostFlow><RouteRule \
                    name='r'><TargetEndpoint>nowhere</TargetEndpoint></RouteRule>";
    let (_, problems) = TestBundle::new(&[path, "<Magic name='M'/>"])
        .with_endpoint(endpoint)
        .try_compile();
    for part in [
        "\"nobody\"",
        "\"nowhere\"",
        "a = (",
        "JSONPathCompilationFailed",
        "policies of the type Magic",
    ] {
        assert!(problems.to_string().contains(part), "{part}: {problems}");
    }
}

#[test]
fn the_policies_around_a_callout_work_together_in_one_proxy() {
    let verify = "<VerifyAPIKey name='V'><APIKey ref='request.queryparam.key'/></VerifyAPIKey>";
    let quota = "<Quota name='Q'><Allow \
                 count='2'/><Interval>1</Interval><TimeUnit>minute</TimeUnit><Identifier \
                 ref='verifyapikey.V.client_id'/></Quota>";
    let put = "<KeyValueMapOperations name='K' \
               mapIdentifier='m'><Put><Key><Parameter>k</Parameter></Key><Value>v1,v2</Value></Put><Get \
               assignTo='second' \
               index='2'><Key><Parameter>k</Parameter></Key></Get></KeyValueMapOperations>";
    let basic = "<BasicAuthentication name='B'><Operation>Encode</Operation><User \
                 ref='second'/><Password \
                 ref='second'/><AssignTo>auth</AssignTo></BasicAuthentication>";
    let look = "<LookupCache name='L'><CacheKey><KeyFragment ref='second'/></CacheKey><AssignTo>kept</AssignTo></LookupCache>";
    let fill = "<PopulateCache name='F'><CacheKey><KeyFragment ref='second'/></CacheKey><Source>second</Source></PopulateCache>";
    let fill = fill.replace("<CacheKey>", "<Scope>Exclusive</Scope><CacheKey>");
    let proxy = TestBundle::new(&[verify, quota, put, basic, look, &fill])
        .dump(&[
            "second",
            "auth",
            "lookupcache.L.cachehit",
            "kept",
            "ratelimit.Q.used.count",
        ])
        .in_environment("apiKeys: [{key: abc, app: shop}]")
        .compile();
    let ingress = TestIngress::default();
    let shown =
        |response: &HttpMessage| [0, 1, 2, 3, 4].map(|at| header(response, &format!("d-{at}")));
    assert_eq!(
        shown(&ingress.get(&proxy, "/p?key=abc", &[])),
        ["v2", "Basic djI6djI=", "false", "", "1"]
    );
    assert_eq!(
        shown(&ingress.get(&proxy, "/p?key=abc", &[])),
        ["v2", "Basic djI6djI=", "true", "v2", "2"]
    );
    assert_eq!(ingress.get(&proxy, "/p?key=abc", &[]).status.as_u16(), 429);
    assert_eq!(ingress.get(&proxy, "/p?key=no", &[]).status.as_u16(), 401);
    assert_eq!(ingress.get(&proxy, "/p", &[]).status.as_u16(), 401);
}

#[test]
fn a_shared_flow_runs_on_the_same_variables() {
    let mut shared = BundleFiles::new(BundleKind::SharedFlow);
    let flow = "<SharedFlow name='default'><Step><Name>A</Name></Step></SharedFlow>";
    shared
        .files
        .insert("sharedflows/default.xml".to_owned(), flow.into());
    shared
        .files
        .insert("policies/A.xml".to_owned(), append("A").into());
    let call = |bundle: &str| {
        format!(
            "<FlowCallout name='C'><Parameters><Parameter name='t'>begin-</Parameter></Parameters><SharedFlowBundle>{bundle}</SharedFlowBundle></FlowCallout>"
        )
    };
    let mut bundle = TestBundle::new(&[&call("common")]).dump(&["t"]);
    bundle
        .shared_flows
        .insert("common".to_owned(), shared.into());
    assert_eq!(
        header(
            &TestIngress::default().get(&bundle.compile(), "/p", &[]),
            "d-0"
        ),
        "begin-A"
    );
    let missing = TestBundle::new(&[&call("nobody")]);
    let response = TestIngress::default().get(&missing.compile(), "/p", &[]);
    assert!(response.text().unwrap().contains("flow.SharedFlowNotFound"));
}

#[test]
fn json_and_xml_become_each_other() {
    let to_xml =
        "<JSONToXML name='X'><Source>r</Source><OutputVariable>xml</OutputVariable></JSONToXML>";
    let to_json = "<XMLToJSON name='J'><Options><RecognizeNumber>true</RecognizeNumber></Options><Source>xml</Source><OutputVariable>json</OutputVariable></XMLToJSON>";
    let callout = "<ServiceCallout name='SC'><Response>r</Response><HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection></ServiceCallout>";
    let bundle = TestBundle::new(&[callout, to_xml, to_json]).dump(&["xml", "json"]);
    let ingress = TestIngress::new(|_| {
        let mut response = default_response();
        response.headers.insert("x", header_value("y").unwrap());
        Ok(response)
    });
    let proxy = bundle.compile();
    let response = ingress.get(&proxy, "/p", &[]);
    let declaration = r#"<?xml version="1.0" encoding="UTF-8"?>"#;
    assert_eq!(
        header(&response, "d-0"),
        format!("{declaration}<Root><a>x</a><n>1</n><n>2</n></Root>")
    );
    assert_eq!(header(&response, "d-1"), r#"{"Root":{"a":"x","n":[1,2]}}"#);
    let untyped = TestIngress::new(|_| {
        let mut response = default_response();
        response.headers.remove("content-type");
        Ok(response)
    });
    assert_eq!(
        header(&untyped.get(&proxy, "/p", &[]), "d-1"),
        r#"{"Root":{"a":"x","n":[1,2]}}"#
    );
}
