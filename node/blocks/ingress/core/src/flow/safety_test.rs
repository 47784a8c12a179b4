//! A setting that protects a proxy has its effect, or the bundle is refused.

use std::sync::Arc;

use crate::bundle::{BundleFiles, BundleKind, ProblemList};
use crate::outside::CallDestination;
use crate::target::connection::parse_limit;
use crate::testing::{TestBundle, TestIngress};

const VERIFY: &str = "<VerifyAPIKey name='V'><APIKey ref='request.queryparam.key'/></VerifyAPIKey>";
const STEP: &str = "<Step><Name>V</Name></Step>";
const SERVERS: &str = "{targetServers: [{name: A, host: a, port: 1}], allowsUnverifiedTls: true}";
const BALANCER: &str = "<LoadBalancer><Server name='A'/></LoadBalancer>";

fn with_endpoint(elements: &str) -> TestBundle {
    TestBundle::new(&[])
        .with_policies(&[VERIFY])
        .with_endpoint(elements)
}

fn with_connection(elements: &str) -> TestBundle {
    let target = format!("<HTTPTargetConnection>{elements}</HTTPTargetConnection>");
    TestBundle::new(&[])
        .with_target(&target)
        .in_environment(SERVERS)
}

fn assert_refused(bundle: &TestBundle, part: &str) {
    let (proxy, problems) = bundle.try_compile();
    assert!(
        proxy.is_none() && problems.to_string().contains(part),
        "{part}: {problems:?}"
    );
}

fn assert_warned(bundle: &TestBundle, part: &str) {
    let (proxy, problems) = bundle.try_compile();
    let is_named = problems
        .warnings
        .iter()
        .any(|warning| warning.message.contains(part));
    assert!(proxy.is_some() && is_named, "{part}: {problems:?}");
}

fn status(bundle: &TestBundle, target: &str) -> u16 {
    TestIngress::default()
        .get(&bundle.compile(), target, &[])
        .status
        .as_u16()
}

#[test]
fn a_step_that_would_never_run_is_refused() {
    for (elements, part) in [
        (
            "\n<EventFlow><Response>#</Response></EventFlow>",
            "proxies/default.xml: line 2: <EventFlow>",
        ),
        ("<PostFlw><Request>#</Request></PostFlw>", "<PostFlw>"),
        (
            "<PreFlow><Request>#</Request></PreFlow><Preflow><Request>#</Request></Preflow>",
            "a second <PreFlow>",
        ),
        (
            "<DefaultFaultRule>#</DefaultFaultRule><Flows><DefaultFaultRule>#</DefaultFaultRule></Flows>",
            "a second",
        ),
        (
            "<PostFlow>#</PostFlow>",
            "<Step> has no effect in <PostFlow>",
        ),
        (
            "<PostFlow><Request>#</Request><Request>#</Request></PostFlow>",
            "a second <Request>",
        ),
        (
            "<PostFlow><Request><Stp name='V'/></Request><Request>#</Request></PostFlow>",
            "a second <Request>",
        ),
        (
            "<PostFlow><Request><Steps>#</Steps></Request></PostFlow>",
            "<Steps>",
        ),
        (
            "<PostFlow><Request><Stp><Name>V</Name></Stp></Request></PostFlow>",
            "<Stp>",
        ),
        (
            "<PostFlow><Request><Step name='V'/></Request></PostFlow>",
            "names no policy",
        ),
        (
            "<PostFlow><Request><Step><Name>V</Name>#</Step></Request></PostFlow>",
            "<Step> has no effect in <Step>",
        ),
        (
            "<Flows><Flow><Request>#</Request></Flow></Flows><Flows><Flow>#</Flow></Flows>",
            "a second <Flows>",
        ),
        (
            "<Flows><Flow><Request>#</Request></Flow></Flows><Flow><Request>#</Request></Flow>",
            "<Flow>",
        ),
        (
            "<FaultRules><faultrule>#</faultrule></FaultRules>",
            "<faultrule>",
        ),
        (
            "<PostClientFlow><Request>#</Request><Response/></PostClientFlow>",
            "<Request>",
        ),
    ] {
        assert_refused(&with_endpoint(&elements.replace('#', STEP)), part);
    }
    let events = format!("<EventFlow><Response>{STEP}</Response></EventFlow>");
    assert_refused(
        &with_connection("<URL>http://a</URL>").with_target(&events),
        "targets/default.xml: line 1: <Event",
    );
}

#[test]
fn a_misplaced_element_with_one_meaning_has_its_effect_and_a_warning() {
    for (elements, part) in [
        (
            "<Postflow><request>#</request></Postflow>",
            "<Postflow> is read as <PostFlow>",
        ),
        (
            "<PreFlow><Request>#</Request></PreFlow>",
            "this <PreFlow> is empty",
        ),
        (
            "<PostFlow><Request/><Request>#</Request></PostFlow>",
            "this <Request> is empty",
        ),
        (
            "<Flows><PostFlow><Request>#</Request></PostFlow></Flows>",
            "<PostFlow> belongs directly in <ProxyEndpoint>",
        ),
        (
            "<Flows/><Flow><Request>#</Request></Flow>",
            "<Flow> belongs directly in <Flows>",
        ),
        ("<PostFlow><Request>#></Request></PostFlow>", "the text `>`"),
        (
            "<PostFlow><Request>// keys first#</Request></PostFlow>",
            "the text `// keys first`",
        ),
    ] {
        let bundle = with_endpoint(&elements.replace('#', STEP));
        assert_warned(&bundle, part);
        assert_eq!(status(&bundle, "/p"), 401, "{elements}");
    }
    let teapot = "<AssignMessage name='T'><Set><StatusCode>418</StatusCode></Set></AssignMessage>";
    for rule in [
        "<FaultRules><DefaultFaultRule>#</DefaultFaultRule></FaultRules>",
        "<FaultRule>#</FaultRule>",
    ] {
        let rule = rule.replace('#', "<Step><Name>T</Name></Step>");
        let bundle = TestBundle::new(&[VERIFY])
            .with_policies(&[teapot])
            .with_endpoint(&rule);
        assert_warned(&bundle, "FaultRule> belongs");
        assert_eq!(status(&bundle, "/p"), 418, "{rule}");
    }
    let change = "<AssignMessage name='A'><Remove><QueryParam name='key'/></Remove>\
        <Set><QueryParam name='user'>guest</QueryParam></Set></AssignMessage>";
    let bundle =
        TestBundle::new(&[change]).with_endpoint("<RouteRule><URL>http://a</URL></RouteRule>");
    assert_warned(&bundle, "<QueryParam> belongs directly in <QueryParams>");
    let ingress = TestIngress::default();
    ingress.get(&bundle.compile(), "/p?a=1&key=2&user=root", &[]);
    assert_eq!(ingress.request_lines(), ["GET /?a=1&user=guest"]);
}

#[test]
fn an_unfilled_template_is_refused() {
    for elements in [
        "<PostFlow><Request>#steps#</Request></PostFlow>",
        "<PostFlow><Request><Step><Name>V</Name>${condition}</Step></Request></PostFlow>",
        "<Flows>{{ flows }}</Flows>",
        "<Flows># flows #</Flows>",
        "<Flows>%s</Flows>",
        "<Flows>{0}</Flows>",
        "FAULT_RULES",
        "<RouteRule><Condition>@Condition@</Condition></RouteRule>",
        "<RouteRule><URL>https://a/${STAGE}</URL></RouteRule>",
    ] {
        assert_refused(&with_endpoint(elements), "unfilled");
    }
    for policy in [
        "<AccessControl name='A'><IPRules noRuleMatchAction='ALLOW'>#rules#</IPRules></AccessControl>",
        "<OAuthV2 name='A'><Operation>VerifyAccessToken</Operation>@scope@</OAuthV2>",
    ] {
        assert_refused(&TestBundle::new(&[policy]), "unfilled");
    }
    let value = "<AssignMessage name='A'><Set><Payload>#a#</Payload></Set></AssignMessage>";
    assert_eq!(status(&TestBundle::new(&[value]), "/p"), 200);
    let filled =
        "<PostFlow><Request><Step>V<Condition>a != \"#b#\"</Condition></Step></Request></PostFlow>";
    assert_eq!(status(&with_endpoint(filled), "/p"), 401);
}

#[test]
fn a_shared_flow_has_exactly_one_file_with_steps() {
    let flow = format!("<SharedFlow>{STEP}</SharedFlow>");
    for (files, part) in [
        (
            vec!["sharedflow/default.xml"],
            "no XML file with a <SharedFlow>",
        ),
        (
            vec!["sharedflows/a.xml", "sharedflows/b.xml"],
            "sharedflows/b.xml: line 1",
        ),
    ] {
        let mut shared = BundleFiles::new(BundleKind::SharedFlow);
        shared
            .files
            .insert("policies/V.xml".to_owned(), VERIFY.into());
        for file in files {
            shared.files.insert(file.to_owned(), flow.clone().into());
        }
        let call = "<FlowCallout name='C'><SharedFlowBundle>s</SharedFlowBundle></FlowCallout>";
        let mut bundle = TestBundle::new(&[call]);
        bundle.shared_flows.insert("s".to_owned(), Arc::new(shared));
        assert_refused(&bundle, part);
    }
}

#[test]
fn a_condition_that_would_not_count_is_refused() {
    for (elements, part) in [
        (
            "<RouteRule><Conditon>a = 1</Conditon></RouteRule>",
            "<Conditon>",
        ),
        (
            "<RouteRule condition='a = 1'/>",
            "must be an element <Condition>",
        ),
        (
            "<RouteRule><Condition/><Condition>a = 1</Condition></RouteRule>",
            "a second <Condition>",
        ),
        (
            "<Flows><Flow><Request><Condition>a = 1</Condition></Request></Flow></Flows>",
            "<Condition>",
        ),
        (
            "<DefaultFaultRule><Step><Name>V</Name><condition>a</condition></Step></DefaultFaultRule>",
            "<condition>",
        ),
        (
            "<RouteRule><Condition>client.cn != \"mallory\"</Condition></RouteRule>",
            "client.cn",
        ),
    ] {
        assert_refused(&with_endpoint(elements), part);
    }
}

#[test]
fn what_does_no_harm_is_a_warning() {
    for (elements, part) in [
        ("<EventFlow><Response/></EventFlow>", "<EventFlow>"),
        (
            "<Flows><PostFlow><Request/><Response/></PostFlow></Flows>",
            "<PostFlow>",
        ),
        (
            "<FaultRules><faultrule name='Old'/></FaultRules>",
            "<faultrule>",
        ),
        (
            "<RouteRule><Condition>virtualhost.aliases.values = null</Condition></RouteRule>",
            "virtualhost.aliases",
        ),
    ] {
        assert_warned(&with_endpoint(elements), part);
    }
    assert_warned(
        &TestBundle::new(&["<MessageLogging name='L'/>"]),
        "<MessageLogging>",
    );
    let add =
        "<AssignMessage name='A'><Add><Headers/><Header name='a'>1</Header></Add></AssignMessage>";
    assert_warned(&TestBundle::new(&[add]), "<Header>");
}

#[test]
fn only_false_disables_a_policy() {
    let verify = |value: &str| {
        TestBundle::new(&[&VERIFY.replace("name=", &format!("enabled='{value}' name="))])
    };
    for (value, expected) in [
        ("1", 401),
        ("", 401),
        ("True", 401),
        ("false", 200),
        ("0", 200),
    ] {
        assert_eq!(status(&verify(value), "/p"), expected, "{value}");
    }
    assert_refused(&verify("ture"), "line 1: enabled must be true or false");
    let rule = "<DefaultFaultRule><AlwaysEnforce>yes</AlwaysEnforce></DefaultFaultRule>";
    assert_refused(&with_endpoint(rule), "AlwaysEnforce must be true or false");
}

#[test]
fn a_removal_that_would_remove_nothing_is_refused() {
    for (change, part) in [
        (
            "<Remove><Header>Authorization</Header></Remove>",
            "<Header>",
        ),
        ("<Remove><headers/></Remove>", "<headers>"),
        (
            "<Remove><Headers><Header>Authorization</Header></Headers></Remove>",
            "<Header>",
        ),
        ("<Remove><Payload>ture</Payload></Remove>", "<Payload>"),
        ("<remove><Headers/></remove>", "<remove>"),
        ("<Set><QueryParam>guest</QueryParam></Set>", "<QueryParam>"),
    ] {
        assert_refused(
            &TestBundle::new(&[&format!("<AssignMessage name='A'>{change}</AssignMessage>")]),
            part,
        );
    }
}

#[test]
fn a_target_does_not_get_the_credentials_that_its_connection_withholds() {
    let retain = |value: &str| {
        format!(
            "<Properties><Property name='request.retain.headers.enabled'>{value}</Property></Properties>"
        )
    };
    let bundle = |settings: &str| with_connection(&format!("<URL>https://a</URL>{settings}"));
    for (settings, passed) in [
        (retain("True"), "Bearer mine"),
        (retain("False"), ""),
        (
            "<Authentication><GoogleIDToken/></Authentication>".to_owned(),
            "Bearer ours",
        ),
        (
            "<Authentication><HeaderName>X-Token</HeaderName><GoogleIDToken/></Authentication>"
                .to_owned(),
            "Bearer mine",
        ),
    ] {
        let proxy = bundle(&settings)
            .in_environment("tokens: {a: ours}")
            .compile();
        let ingress = TestIngress::default();
        ingress.get(&proxy, "/p", &[("authorization", "Bearer mine")]);
        let headers = ingress.last_call().message.headers;
        let values: Vec<&str> = headers
            .get_all("authorization")
            .iter()
            .map(|value| value.to_str().unwrap())
            .collect();
        assert_eq!(values.concat(), passed, "{settings}");
    }
    assert_refused(
        &bundle(&retain("no")),
        "request.retain.headers.enabled cannot be",
    );
}

#[test]
fn a_retain_list_without_its_switch_removes_nothing_and_gets_a_warning() {
    let bundle = TestBundle::new(&["<ServiceCallout name='S'><Request><Set><Headers>\
        <Header name='Authorization'>Bearer ours</Header></Headers></Set></Request>\
        <HTTPTargetConnection><URL>http://a</URL><Properties>\
        <Property name='request.retain.headers'>User-Agent</Property>\
        </Properties></HTTPTargetConnection></ServiceCallout>"]);
    let ingress = TestIngress::default();
    ingress.get(&bundle.compile(), "/p", &[]);

    assert_eq!(
        ingress.last_call().message.headers["authorization"],
        "Bearer ours"
    );
    assert_warned(&bundle, "unless request.retain.headers.enabled is false");
}

#[test]
fn a_property_of_a_callout_has_its_effect_or_a_warning() {
    let properties = "<Properties><Property name='request.retain.headers'>X-Kept</Property>\
        <Property name='request.retain.headers.enabled'>false</Property>\
        <Property name='retain.queryparams.enabled'>false</Property>\
        <Property name='retain.queryparams'>$top</Property>\
        <Property name='target.copy.pathsuffix'>false</Property></Properties>";
    let callout = |elements: &str| {
        let elements = elements.replace('#', properties);
        TestBundle::new(&[&format!(
            "<ServiceCallout name='S'><Request variable='request'/>{elements}</ServiceCallout>"
        )])
    };
    let filtering = callout("<HTTPTargetConnection><URL>http://a</URL>#</HTTPTargetConnection>");
    let ingress = TestIngress::default();
    ingress.get(
        &filtering.compile(),
        "/p/x?key=1&%24top=2",
        &[("x-kept", "1"), ("cookie", "a=1")],
    );
    assert_eq!(ingress.request_lines(), ["GET /?%24top=2"]);
    assert_eq!(
        ingress
            .last_call()
            .message
            .headers
            .keys()
            .collect::<Vec<_>>(),
        ["x-kept"]
    );
    for elements in [
        "#<HTTPTargetConnection><URL>http://a</URL></HTTPTargetConnection>",
        "<LocalTargetConnection><Path>/a</Path>#</LocalTargetConnection>",
    ] {
        assert_warned(&callout(elements), "request.retain.headers has no effect");
    }
}

#[test]
fn a_handshake_uses_only_what_the_bundle_and_the_target_server_allow() {
    let bundle = |protocols: &str| {
        with_connection(&format!(
            "{BALANCER}<SSLInfo><Protocols>{protocols}</Protocols></SSLInfo>"
        ))
        .in_environment("targetServers: [{name: A, host: a, port: 1, tls: {protocols: [TLSv1.2]}}]")
    };
    let ingress = TestIngress::default();
    ingress.get(&bundle("TLSv1.2, TLSv1.3").compile(), "/p", &[]);
    let CallDestination::Http { tls: Some(tls), .. } = ingress.last_call().destination else {
        panic!("no TLS")
    };
    assert_eq!(tls.excluded.numbers(), [0x1301, 0x1302, 0x1303]);
    assert_warned(&bundle("TLSv1, TLSv1.2"), "TLSv1 is never used");
    assert_refused(&bundle("TLSv1.3"), "<Server> A");
}

#[test]
fn a_token_goes_only_to_its_hosts() {
    let bundle = || {
        with_connection(
            "<URL>{request.header.to}</URL><Authentication><GoogleIDToken/></Authentication>",
        )
    };
    let proxy = bundle()
        .in_environment("tokens: {a.example: one, '*.b.example': two, '*': three}")
        .compile();
    for (url, token) in [
        ("https://a.example", Some("Bearer one")),
        ("https://eu.b.example", Some("Bearer two")),
        ("http://a.example", None),
        ("https://evilb.example", None),
    ] {
        let ingress = TestIngress::default();
        let status = ingress.get(&proxy, "/p", &[("to", url)]).status.as_u16();
        let sent = ingress
            .calls
            .lock()
            .pop()
            .map(|call| call.message.headers["authorization"].clone());
        assert_eq!(
            sent.as_ref().map(|value| value.to_str().unwrap()),
            token,
            "{url}"
        );
        assert_eq!(status, if token.is_some() { 200 } else { 503 }, "{url}");
    }
    let named = || {
        with_connection("<URL>http://a</URL><Authentication><GoogleAccessToken/></Authentication>")
    };
    assert_eq!(
        status(&named().in_environment("tokens: {'*': three}"), "/p"),
        200
    );
    assert_eq!(
        status(
            &named().in_environment("tokens: {'*': three, a: {env: MISSING}}"),
            "/p"
        ),
        503
    );
    assert_warned(&named(), "tokens");
}

#[test]
fn tls_settings_that_would_have_no_effect_are_refused() {
    for (address, info, part) in [
        (
            "<URL>http://a</URL>",
            "<Enabled>true</Enabled>",
            "plain text",
        ),
        (
            "<URL>http://a</URL>",
            "<Enforce>true</Enforce>",
            "plain text",
        ),
        (
            "<URL>HTTP://{host}/</URL>",
            "<TrustStore>t</TrustStore>",
            "plain text",
        ),
        (
            BALANCER,
            "<ClientAuthEnabled>true</ClientAuthEnabled><KeyStore>k</KeyStore>",
            "plain text",
        ),
        (
            BALANCER,
            "<Enabled>ture</Enabled>",
            "<Enabled> must be true or false",
        ),
        (
            "<URL>https://a</URL>",
            "<Truststore>t</Truststore>",
            "<Truststore>",
        ),
        (
            "<URL>https://a</URL>",
            "<CRLStore>c</CRLStore>",
            "<CRLStore>",
        ),
        (
            "<URL>https://a</URL>",
            "<Protocols><Protocol>TLSv1.1</Protocol></Protocols>",
            "<Protocols>",
        ),
        (
            "<URL>https://a</URL>",
            "<Protocols>TLSv1.2</Protocols><Ciphers>TLS_AES_128_GCM_SHA256</Ciphers>",
            "no call",
        ),
        (
            "<URL>https://a.other.example</URL>",
            "<CommonName>*.shop.example</CommonName>",
            "<CommonName>",
        ),
    ] {
        assert_refused(
            &with_connection(&format!("{address}<SSLInfo>{info}</SSLInfo>")),
            part,
        );
    }
}

#[test]
fn a_connection_that_asks_for_tls_makes_only_verified_calls() {
    for (address, info) in [
        (BALANCER, "<Enabled>{tls.enabled}</Enabled>"),
        (
            BALANCER,
            "<Enforce>true</Enforce><IgnoreValidationErrors>true</IgnoreValidationErrors>",
        ),
        (
            "<URL>https://a</URL>",
            "<Protocols><Protocol>TLSv1.2</Protocol><Protocol>TLSv1.3</Protocol></Protocols>",
        ),
        (
            "<URL>https://a.shop.example</URL>",
            "<CommonName>*.Shop.example</CommonName>",
        ),
    ] {
        let ingress = TestIngress::default();
        ingress.get(
            &with_connection(&format!("{address}<SSLInfo>{info}</SSLInfo>")).compile(),
            "/p",
            &[],
        );
        let called = ingress.last_call().destination;
        let CallDestination::Http {
            is_tls: true,
            tls: Some(tls),
            ..
        } = called
        else {
            panic!("{info}: no TLS")
        };
        assert!(!tls.ignores_errors, "{info}");
    }
    let info = "<SSLInfo><Enabled>true</Enabled><CommonName>*.shop.example</CommonName></SSLInfo>";
    let chosen = with_connection(&format!(
        "<URL>{{request.queryparam.s}}://{{request.queryparam.h}}/</URL>{info}"
    ));
    for (query, expected) in [
        ("s=https&h=a.shop.example", 200),
        ("s=http&h=a.shop.example", 500),
        ("s=https&h=a", 500),
    ] {
        assert_eq!(status(&chosen, &format!("/p?{query}")), expected, "{query}");
    }
}

#[test]
fn a_key_with_a_list_of_proxies_opens_only_those() {
    let keys = "apiKeys: [{key: all}, {key: own, proxies: [O, P]}, {key: other, proxies: [O]}, \
                {key: x, proxies: []}]";
    let bundle = TestBundle::new(&[VERIFY]).in_environment(keys);
    for (key, expected) in [("all", 200), ("own", 200), ("other", 401), ("x", 401)] {
        assert_eq!(status(&bundle, &format!("/p?key={key}")), expected, "{key}");
    }
}

#[test]
fn a_limit_for_bodies_is_read_or_refused() {
    for (text, limit) in [
        ("512K", Some(512 << 10)),
        ("2 MB", Some(2 << 20)),
        ("99", Some(30 << 20)),
        ("0.5M", None),
    ] {
        assert_eq!(parse_limit(text), limit, "{text}");
    }
    let mut bundle = TestBundle::new(&[]);
    bundle.properties =
        "<Properties><Property name='request.payload.parse.limit'>x</Property></Properties>"
            .to_owned();
    assert_refused(&bundle, "request.payload.parse.limit cannot be");
}

#[test]
fn two_targets_cannot_have_the_same_name() {
    let bundle = with_connection("<URL>http://a</URL>");
    let (mut files, mut problems) = (bundle.files(), ProblemList::default());
    let copy = files.files["targets/default.xml"].clone();
    files.files.insert("targets/old.xml".to_owned(), copy);
    let (files, shared_flows, environment) =
        (Arc::new(files), &bundle.shared_flows, &bundle.environment);
    let source = super::ProxySource {
        name: "P",
        revision: 1,
        files: &files,
        shared_flows,
        environment,
        environment_name: "test",
    };
    assert!(super::compile(source, &mut problems).is_none());
    assert!(
        problems
            .to_string()
            .contains("targets/old.xml: line 1: another <TargetEndpoint>"),
        "{problems}"
    );
}
