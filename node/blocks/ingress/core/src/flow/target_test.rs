//! How flows call their targets: URLs that they read and write, and which failures count against a
//! server.

use std::sync::Arc;

use futures_util::FutureExt;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, StatusCode};

use super::{ClientRequest, CompiledProxy, run};
use crate::bundle::{BundleFiles, BundleKind};
use crate::message::{FORM, HttpMessage, MessageContent};
use crate::outside::{CallDestination, CallError, ResponseUse};
use crate::testing::{STREAMED, TestBundle, TestIngress, default_response, is_call_to};
use crate::variable::context::ClientFacts;

fn assign(name: &str, variable: &str, template: &str) -> String {
    format!(
        "<AssignMessage name='{name}'><AssignVariable><Name>{variable}</Name><Template>{template}</Template>\
         </AssignVariable></AssignMessage>"
    )
}

const SERVERS: &str = "targetServers: [{name: A, host: a, port: 1}, {name: B, host: b, port: 2}]";

fn balanced(settings: &str) -> Arc<CompiledProxy> {
    let target = format!(
        "<HTTPTargetConnection><LoadBalancer>{settings}<Server name='A'/><Server name='B'/></LoadBalancer>\
         <Path>/get</Path></HTTPTargetConnection>"
    );
    TestBundle::new(&[])
        .with_target(&target)
        .in_environment(SERVERS)
        .compile()
}

#[test]
fn the_url_of_a_local_target_chooses_a_path_below_its_own() {
    let target = "<PreFlow><Request><Step><Name>U</Name></Step></Request></PreFlow>\
        <LocalTargetConnection><Path>/mock</Path></LocalTargetConnection>";
    let policy = assign("U", "target.url", "https://any{request.header.to}");
    let proxy = TestBundle::new(&[])
        .with_policies(&[&policy])
        .with_target(target)
        .compile();
    for (to, line) in [
        ("/mock/b?r=2", "GET /mock/b?r=2"),
        ("/mock", "GET /mock"),
        ("/mocks", ""),
        ("/admin", ""),
    ] {
        let ingress = TestIngress::default();
        ingress.get(&proxy, "/p/a?q=1", &[("to", to)]);
        assert_eq!(ingress.request_lines().concat(), line);
        assert!(
            ingress
                .calls
                .lock()
                .iter()
                .all(|call| matches!(call.destination, CallDestination::Proxy(_)))
        );
    }
}

#[test]
fn a_flow_that_reads_the_url_of_its_target_changes_nothing() {
    let flow = "<PreFlow><Request><Step><Name>U</Name></Step></Request></PreFlow>";
    let called = |connection: &str, policy: &str| {
        let target = format!("{flow}<HTTPTargetConnection>{connection}</HTTPTargetConnection>");
        let bundle = TestBundle::new(&[])
            .with_policies(&[policy])
            .with_target(&target)
            .in_environment(SERVERS);
        let ingress = TestIngress::default();
        ingress.get(&bundle.compile(), "/p/a?q=1", &[]);
        (
            ingress.request_lines().concat(),
            ingress.last_call().is_trusted,
        )
    };
    let (url, balanced) = (
        "<URL>http://inner/base</URL>",
        "<LoadBalancer><Server name='A'/></LoadBalancer>",
    );
    for (connection, variable, template, line, is_trusted) in [
        (url, "seen", "{target.url}", "GET /base/a?q=1", true),
        // A URL that the flow sets gets no path of the client. It may have the host that the bundle
        // names.
        (url, "target.url", "{target.url}/x", "GET /base/x", true),
        (
            url,
            "target.url",
            "http://inner:8{request.queryparam.q}/x",
            "GET /x",
            false,
        ),
        (
            url,
            "target.url",
            "http://{request.queryparam.q}/x",
            "GET /x",
            false,
        ),
        (
            balanced,
            "target.url",
            "http://a:{request.queryparam.q}/x",
            "GET /x",
            true,
        ),
        (
            balanced,
            "target.url",
            "http://b:{request.queryparam.q}/x",
            "GET /x",
            false,
        ),
        // The bundle itself names the host.
        (
            url,
            "target.url",
            "http://other/{request.queryparam.q}",
            "GET /1",
            true,
        ),
        // The id is not escaped here, so it could choose the method.
        (
            url,
            "target.url",
            "callboard://actor/Cart/{request.queryparam.q}/x",
            "GET /x",
            false,
        ),
        (
            url,
            "target.url",
            "callboard://actor/Cart/alice/x",
            "GET /x",
            true,
        ),
    ] {
        let policy = assign("U", variable, template);
        assert_eq!(
            called(connection, &policy),
            (line.to_owned(), is_trusted),
            "{variable} {template}"
        );
    }
    let chosen = "<URL>http://{request.queryparam.q}/base</URL>";
    assert!(
        !called(chosen, &assign("U", "target.url", "{target.url}/x")).1,
        "the client has chosen the host"
    );
}

#[test]
fn a_callout_may_call_every_host_that_its_bundle_names() {
    let callout = "<ServiceCallout name='SC'><Response>r</Response><HTTPTargetConnection><URL>http://stub/</URL>\
        </HTTPTargetConnection></ServiceCallout>";
    for (url, is_trusted) in [
        ("http://orders.internal/x", true),
        ("http://{request.queryparam.h}/x", false),
    ] {
        let ingress = TestIngress::default();
        let policies = [&*assign("U", "servicecallout.SC.target.url", url), callout];
        ingress.get(
            &TestBundle::new(&policies).compile(),
            "/p?h=orders.internal",
            &[],
        );
        assert_eq!(
            (
                ingress.last_call().is_trusted,
                is_call_to(&ingress.last_call(), "orders.internal")
            ),
            (is_trusted, true),
            "{url}"
        );
    }
}

#[test]
fn a_client_does_not_see_the_url_that_it_has_made_invalid() {
    let callout = "<ServiceCallout name='SC'><Response>r</Response><HTTPTargetConnection>\
        <URL>http://{request.queryparam.h}/s3cret</URL></HTTPTargetConnection></ServiceCallout>";
    let response =
        TestIngress::default().get(&TestBundle::new(&[callout]).compile(), "/p?h=a,b", &[]);
    let text = response.text().unwrap();
    assert!(
        text.contains("it has no host") && !text.contains("s3cret"),
        "{text}"
    );
}

#[test]
fn what_policies_set_reaches_the_target_also_without_the_query_of_the_client() {
    let query = |name: &str, value: &str| {
        format!(
            "<AssignMessage name='{name}'><Set><QueryParams><QueryParam name='{name}'>{value}</QueryParam></QueryParams>\
             </Set></AssignMessage>"
        )
    };
    let flow = "<PreFlow><Request><Step><Name>U</Name></Step></Request></PreFlow>";
    let target = "<HTTPTargetConnection><URL>http://stub/base</URL></HTTPTargetConnection>";
    // The client sends the same value as the policy.
    let set = [&*query("a", "1"), &*query("b", "2")];
    for (variable, value, flow, line) in [
        ("other", "1", "", "GET /base/s?q=1&a=1&b=2"),
        (
            "target.copy.queryparams",
            "false",
            "",
            "GET /base/s?a=1&b=2",
        ),
        (
            "target.url",
            "http://stub/own?c=3",
            flow,
            "GET /own?c=3&a=1&b=2",
        ),
        // The flows of the proxy endpoint cannot set the URL.
        (
            "target.url",
            "http://stub/own",
            "",
            "GET /base/s?q=1&a=1&b=2",
        ),
    ] {
        let changed = assign("U", variable, value);
        let steps = if flow.is_empty() {
            "<PostFlow><Request><Step><Name>U</Name></Step></Request></PostFlow>"
        } else {
            ""
        };
        let bundle = TestBundle::new(&set)
            .with_policies(&[&changed])
            .with_endpoint(steps);
        let ingress = TestIngress::default();
        ingress.get(
            &bundle.with_target(&format!("{flow}{target}")).compile(),
            "/p/s?a=1&q=1",
            &[],
        );
        assert_eq!(ingress.request_lines(), [line], "{variable} {value}");
    }
}

#[test]
fn only_failures_of_a_server_count_against_it() {
    for (error, servers) in [
        (CallError::Refused(String::new()), 2),
        (CallError::TooLarge, 2),
        (CallError::Broken(String::new()), 1),
        (CallError::Timeout, 1),
    ] {
        let proxy = balanced("<MaxFailures>2</MaxFailures><RetryEnabled>false</RetryEnabled>");
        let shown = error.to_string();
        let failing = TestIngress::new(move |call| {
            if is_call_to(call, "a") {
                Err(error.clone())
            } else {
                Ok(default_response())
            }
        });
        (0..4).for_each(|_| drop(failing.get(&proxy, "/p", &[])));
        let well = TestIngress::default();
        (0..4).for_each(|_| drop(well.get(&proxy, "/p", &[])));
        let asked = ["a", "b"]
            .iter()
            .filter(|host| well.calls.lock().iter().any(|call| is_call_to(call, host)))
            .count();
        assert_eq!(asked, servers, "{shown}");
    }
}

#[test]
fn refused_calls_open_no_circuit_breaker() {
    let callout = "<ServiceCallout name='SC'><Response>r</Response><HTTPTargetConnection><URL>http://stub/</URL>\
        </HTTPTargetConnection></ServiceCallout>";
    let proxy = TestBundle::new(&[callout])
        .in_environment("callouts: {P/SC: {breakerFailures: 2}}")
        .compile();
    let ingress = TestIngress::new(|_| Err(CallError::Refused(String::new())));
    (0..5).for_each(|_| drop(ingress.get(&proxy, "/p", &[])));
    assert_eq!(ingress.request_lines().len(), 5);
}

#[test]
fn a_server_that_a_late_call_does_not_reach_keeps_its_turn() {
    let clock = Arc::<crate::testing::TestClock>::default();
    let moved = clock.clone();
    let mut ingress = TestIngress::new(move |call| match is_call_to(call, "a") {
        true => {
            moved.advance(600_000);
            Err(CallError::Timeout)
        }
        false => Ok(default_response()),
    });
    ingress.clock = clock;
    let servers = "targetServers: [{name: A, host: a, port: 1}, {name: B, host: b, port: 2}, \
                   {name: C, host: c, port: 3}]";
    let target = "<HTTPTargetConnection><LoadBalancer><Algorithm>LeastConnections</Algorithm><Server \
                  name='A'/><Server name='B'/><Server \
                  name='C'/></LoadBalancer></HTTPTargetConnection>";
    let proxy = TestBundle::new(&[])
        .with_target(target)
        .in_environment(servers)
        .compile();
    assert_eq!(
        ingress.get(&proxy, "/p", &[]).status,
        StatusCode::GATEWAY_TIMEOUT
    );
    let down = TestIngress::new(|call| match is_call_to(call, "a") {
        true => Err(CallError::Unreachable(String::new())),
        false => Ok(default_response()),
    });
    down.get(&proxy, "/p", &[]);
    assert!(is_call_to(&down.last_call(), "b"), "no call runs there");
}

#[test]
fn a_proxy_says_which_bodies_the_node_keeps() {
    let repeating = balanced("");
    assert!(
        repeating.endpoints[0].may_repeat() && !repeating.names.reads_request(&HeaderMap::new())
    );
    assert!(!balanced("<RetryEnabled>false</RetryEnabled>").endpoints[0].may_repeat());
    let mut bundle = TestBundle::new(&[]);
    bundle.properties =
        "<Properties><Property name='request.payload.parse.limit'>15M</Property><Property name='x'>1</Property>\
        </Properties>"
            .to_owned();
    let (proxy, problems) = bundle.try_compile();
    assert_eq!(
        (
            proxy.unwrap().endpoints[0].request_bytes,
            problems.warnings.len()
        ),
        (Some(15 << 20), 1)
    );
    for (change, reads) in [
        (
            "<Add><FormParams><FormParam name='b'>2</FormParam></FormParams></Add>",
            true,
        ),
        (
            "<Set><FormParams><FormParam name='b'>2</FormParam></FormParams></Set>",
            true,
        ),
        (
            "<Remove><FormParams><FormParam name='password'/></FormParams></Remove>",
            true,
        ),
        (
            "<Remove><Headers/><QueryParams/></Remove><Set><FormParams/></Set>",
            false,
        ),
    ] {
        let policy = format!("<AssignMessage name='F'>{change}</AssignMessage>");
        let names = TestBundle::new(&[&policy]).compile().names.clone();
        let form = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(FORM))]);
        assert_eq!(
            (names.reads_request(&form), names.reads_response()),
            (reads, false),
            "{change}"
        );
        assert!(!names.reads_request(&HeaderMap::new()), "{change}");
    }
}

/// Otherwise a proxy that looks into requests would hold up events of its target, and could not
/// open websockets.
#[test]
fn a_step_reads_only_the_message_of_its_own_flow() {
    let read = "<ExtractVariables name='R'><JSONPayload><Variable name='a'><JSONPath>$.a</JSONPath></Variable>\
        </JSONPayload></ExtractVariables>";
    let call = |name: &str| {
        format!(
            "<FlowCallout name='{name}'><SharedFlowBundle>shared</SharedFlowBundle></FlowCallout>"
        )
    };
    let step = |name: &str| format!("<Step><Name>{name}</Name></Step>");
    let mut shared = BundleFiles::new(BundleKind::SharedFlow);
    shared
        .files
        .insert("policies/R.xml".to_owned(), read.into());
    shared.files.insert(
        "sharedflows/default.xml".to_owned(),
        format!("<SharedFlow>{}</SharedFlow>", step("R")).into(),
    );
    let shared = Arc::new(shared);
    let flow = |request: &str, response: &str| {
        format!("<PostFlow><Request>{request}</Request><Response>{response}</Response></PostFlow>")
    };
    let condition = "<Step><Name>N</Name><Condition>message.content = null</Condition></Step>";
    let (own, none) = (step("R"), String::new());
    for (flows, expected) in [
        (flow(&own, &none), [true, false, false]),
        (flow(&none, &own), [false, true, false]),
        (flow(&own, &own), [true, true, false]),
        (flow(&step("C"), &none), [true, false, false]),
        (flow(&step("C"), &step("D")), [true, true, false]),
        (flow(&step("N"), condition), [false, true, false]),
        (
            format!("<FaultRules><FaultRule name='f'>{own}</FaultRule></FaultRules>"),
            [false, false, true],
        ),
        (
            format!("<PostClientFlow><Response>{own}</Response></PostClientFlow>"),
            [false, true, false],
        ),
    ] {
        let policies = [read, &call("C"), &call("D"), &assign("N", "n", "1")];
        let mut bundle = TestBundle::new(&[])
            .with_policies(&policies)
            .with_endpoint(&flows);
        bundle
            .shared_flows
            .insert("shared".to_owned(), shared.clone());
        let names = bundle.compile().names.clone();
        let kept = [
            names.reads_request(&HeaderMap::new()),
            names.reads_response(),
            names.reads_only_failures(),
        ];
        assert_eq!(kept, expected, "{flows}");
    }
}

#[test]
fn fault_rules_do_not_hold_up_good_answers() {
    let show = "<AssignMessage name='S'><Set><Headers><Header name='seen'>{error.content}</Header></Headers></Set>\
        </AssignMessage>";
    let target = "<FaultRules><FaultRule name='f'><Step><Name>S</Name></Step></FaultRule></FaultRules>\
        <HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection>";
    let proxy = TestBundle::new(&[])
        .with_policies(&[show])
        .with_target(target)
        .compile();
    for (status, seen) in [
        (StatusCode::OK, None),
        (StatusCode::TOO_MANY_REQUESTS, Some(STREAMED)),
    ] {
        let ingress = TestIngress::new(move |_| {
            Ok(HttpMessage {
                content: MessageContent::Streamed,
                ..HttpMessage::response(status)
            })
        });
        let response = ingress.get(&proxy, "/p", &[("accept-encoding", "br")]);
        let found = response
            .headers
            .get("seen")
            .map(|value| value.to_str().unwrap());
        assert_eq!(
            (response.status, found, response.text().as_deref()),
            (status, seen, seen)
        );
        let call = ingress.last_call();
        assert_eq!(
            (
                call.response,
                call.message.headers.contains_key("accept-encoding")
            ),
            (ResponseUse::Streamed, false)
        );
    }
}

#[test]
fn connections_that_are_risky_are_named() {
    for (connection, warning) in [
        (
            "<URL>http://api.shop.com/</URL>",
            "calls to api.shop.com are not encrypted",
        ),
        ("<URL>https://api.shop.com/</URL>", ""),
        ("<URL>http://10.0.0.1/</URL>", ""),
        ("<URL>http://stub/</URL>", ""),
        ("<URL>http://orders.prod.internal/</URL>", ""),
        (
            "<LoadBalancer><Server name='A'/><Server name='B'/></LoadBalancer>",
            "without MaxFailures",
        ),
        (
            "<LoadBalancer><MaxFailures>1</MaxFailures><Server name='A'/><Server name='B'/></LoadBalancer>",
            "",
        ),
        ("<LoadBalancer><Server name='A'/></LoadBalancer>", ""),
    ] {
        let target = format!("<HTTPTargetConnection>{connection}</HTTPTargetConnection>");
        let (_, problems) = TestBundle::new(&[])
            .with_target(&target)
            .in_environment(SERVERS)
            .try_compile();
        let warnings: Vec<_> = problems.warnings.iter().map(ToString::to_string).collect();
        assert!(
            warnings.concat().contains(warning) && warnings.is_empty() == warning.is_empty(),
            "{warnings:?}"
        );
    }
}

/// A large file over a slow line takes more than five minutes.
#[test]
fn only_the_time_of_the_whole_request_ends_a_body_that_goes_on() {
    let target = "<HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection>";
    let timeout = |content: MessageContent, properties: &str| {
        let mut bundle = TestBundle::new(&[]).with_target(target);
        properties.clone_into(&mut bundle.properties);
        let (proxy, ingress) = (bundle.compile(), TestIngress::default());
        let message = HttpMessage {
            verb: "PUT".to_owned(),
            content,
            ..HttpMessage::request()
        };
        let client = ClientFacts::default();
        let request = ClientRequest {
            message,
            client,
            path_suffix: String::new(),
            is_traced: false,
        };
        run(
            &proxy,
            0,
            request,
            ingress.clock.clone(),
            Default::default(),
            &ingress,
        )
        .now_or_never()
        .expect("nothing waits in tests");
        ingress.last_call().timeout.as_secs()
    };
    let limited = "<Properties><Property name='api.timeout'>9000</Property></Properties>";
    assert_eq!(timeout(MessageContent::Absent, ""), 300);
    assert!(timeout(MessageContent::Streamed, "") > 3_600);
    assert_eq!(timeout(MessageContent::Streamed, limited), 9);
}

fn callout_with(connection: &str) -> String {
    format!(
        "<ServiceCallout name='SC'><Response>r</Response><HTTPTargetConnection>{connection}</HTTPTargetConnection>\
         </ServiceCallout>"
    )
}

#[test]
fn a_destination_is_trusted_unless_a_variable_changes_it() {
    for (url, is_trusted) in [
        ("http://10.0.0.1:81{proxy.pathsuffix}", true),
        ("callboard://app/shop{proxy.pathsuffix}", true),
        ("callboard://app/shop?q={request.queryparam.q}", true),
        ("http://10.0.0.1{request.queryparam.q}/", false),
        ("http://10.0.0.1:8{request.queryparam.q}/", false),
        ("callboard://app/shop{request.queryparam.q}", false),
    ] {
        // Editors write these empty elements beside a URL.
        let callout = callout_with(&format!(
            "<URL>{url}</URL><LoadBalancer/><SSLInfo/><Properties/>"
        ));
        let ingress = TestIngress::default();
        ingress.get(&TestBundle::new(&[&callout]).compile(), "/p/x?q=2", &[]);
        assert_eq!(ingress.last_call().is_trusted, is_trusted, "{url}");
    }
}

#[test]
fn the_tls_settings_of_a_bundle_and_of_its_target_server_complete_each_other() {
    let secured = "{name: A, host: a, port: 1, tls: {trustStore: theirs, keyStore: ours}}";
    for (server, info, trust_store, key_store) in [
        (
            "{name: A, host: a, port: 1}",
            "<Enabled>true</Enabled><TrustStore>t</TrustStore>",
            "t",
            None,
        ),
        (secured, "", "theirs", Some("ours")),
        (secured, "<TrustStore>t</TrustStore>", "t", Some("ours")),
        (
            secured,
            "<ClientAuthEnabled>true</ClientAuthEnabled><KeyStore>k</KeyStore>",
            "theirs",
            Some("k"),
        ),
    ] {
        let callout = callout_with(&format!(
            "<SSLInfo>{info}</SSLInfo><LoadBalancer><Server name='A'/></LoadBalancer>\
             <HealthMonitor><IsEnabled>true</IsEnabled><TCPMonitor/></HealthMonitor>"
        ));
        let proxy = TestBundle::new(&[&callout])
            .in_environment(&format!("targetServers: [{server}]"))
            .compile();
        let ingress = TestIngress::default();
        ingress.get(&proxy, "/p", &[]);
        let CallDestination::Http {
            is_tls: true,
            tls: Some(tls),
            ..
        } = ingress.last_call().destination
        else {
            panic!("{info}: the call has no TLS")
        };
        assert_eq!(
            (tls.trust_store.as_deref(), tls.key_store.as_deref()),
            (Some(trust_store), key_store),
            "{info}"
        );
        assert_eq!(
            proxy.monitored[0].0.servers[0].tls,
            Some(*tls),
            "probes have the same settings"
        );
    }
}

#[test]
fn a_flow_can_read_the_name_that_a_callout_expects_in_the_certificate() {
    let callout = callout_with("<URL>https://a</URL><SSLInfo><CommonName>b</CommonName></SSLInfo>");
    let proxy = TestBundle::new(&[&callout])
        .dump(&["servicecallout.SC.expectedcn"])
        .compile();
    assert_eq!(
        TestIngress::default().get(&proxy, "/p", &[]).headers["d-0"],
        "b"
    );
}
