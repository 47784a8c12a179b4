//! What bundles rely on: the vendor's variables, the warning for those that have no source, and new
//! messages.

use crate::testing::{TestBundle, TestIngress};

const TARGET: &str = "<HTTPTargetConnection><URL>https://stub/</URL></HTTPTargetConnection>";
const DECODE: &str =
    "<DecodeJWT name='J' continueOnError='true'><Source>request.header.x</Source></DecodeJWT>";
const KEY: &str = "<VerifyAPIKey name='K' continueOnError='true'><APIKey \
                   ref='request.queryparam.a'/></VerifyAPIKey>";
const TOKEN: &str =
    "<OAuthV2 name='O' continueOnError='true'><Operation>VerifyAccessToken</Operation></OAuthV2>";
const QUOTA: &str = "<Quota name='Q'><Identifier ref='request.verb'/><Allow><Class \
                     ref='request.queryparam.a'><Allow class='1' \
                     count='5'/></Class></Allow></Quota>";

fn assign(variable: &str) -> String {
    format!(
        "<AssignMessage name='A'><AssignVariable><Name>{variable}</Name><Value>new</Value></AssignVariable></AssignMessage>"
    )
}

fn script(source: &str) -> String {
    format!("<Javascript name='S'><Source>{source}</Source></Javascript>")
}

fn warnings(bundle: &TestBundle) -> Vec<String> {
    bundle
        .try_compile()
        .1
        .warnings
        .iter()
        .map(ToString::to_string)
        .collect()
}

#[test]
fn a_variable_of_the_reference_has_its_value_and_no_warning() {
    let other_key = KEY.replace("queryparam.a", "queryparam.b");
    let basic = "<BasicAuthentication name='B' continueOnError='true'><Operation>Decode</Operation></BasicAuthentication>";
    for (policy, variable, wanted) in [
        (KEY, "apigee.client_id", "1"),
        (KEY, "apigee.developer.app.name", "shop"),
        (&other_key, "apigee.client_id", ""),
        (&other_key, "oauthV2.K.fault.name", "oauth.v2.InvalidApiKey"),
        (&other_key, "oauthV2.failed", "true"),
        (
            TOKEN,
            "oauthV2.O.fault.name",
            "keymanagement.service.invalid_access_token",
        ),
        (TOKEN, "fault.name", "invalid_access_token"),
        (DECODE, "jwt.J.error", "FailedToDecode"),
        (DECODE, "JWT.failed", "true"),
        (basic, "BasicAuthentication.B.failed", "true"),
        (
            "<LookupCache name='L'><AssignTo>found</AssignTo></LookupCache>",
            "lookupcache.L.assignto",
            "found",
        ),
        (QUOTA, "ratelimit.Q.identifier", "GET"),
        (QUOTA, "ratelimit.Q.class", "1"),
        (QUOTA, "ratelimit.Q.class.available.count", "4"),
        (
            KEY,
            "client.received.start.time",
            "Wed, 10 May 2017 04:24:26 UTC",
        ),
        (
            KEY,
            "target.received.end.time",
            "Wed, 10 May 2017 04:24:26 UTC",
        ),
        (KEY, "target.ssl.enabled", "true"),
        (KEY, "target.copy.pathsuffix", "true"),
        (KEY, "request.queryparams.names.string", "a,b"),
        (
            &assign("request.header.x.2"),
            "request.header.x.values",
            "[p, new, r]",
        ),
        (
            &assign("request.header.x.4"),
            "request.header.x.values",
            "[p, q, r, new]",
        ),
        (
            &assign("request.queryparam.a.2"),
            "request.querystring",
            "a=1&a=new&b=3",
        ),
        (
            &assign("request.queryparam.b.2"),
            "request.querystring",
            "a=1&a=2&b=3&b=new",
        ),
    ] {
        let bundle = TestBundle::new(&[policy])
            .with_target(TARGET)
            .dump(&[variable]);
        let bundle = bundle.in_environment("apiKeys: [{key: '1', app: shop}]");
        let headers = [("x", "p, q, r"), ("authorization", "Bearer none")];
        let response = TestIngress::default().get(&bundle.compile(), "/p?a=1&a=2&b=3", &headers);
        assert_eq!(response.headers["d-0"], wanted, "{variable}");
        assert_eq!(warnings(&bundle), [""; 0], "{variable}");
    }
}

#[test]
fn a_variable_of_the_vendor_without_a_source_is_a_warning() {
    let extract = "<ExtractVariables name='E'><VariablePrefix>client</VariablePrefix><URIPath><Pattern>/{id}</Pattern>\
        </URIPath></ExtractVariables>";
    let message =
        "<AssignMessage name='A'><AssignTo createNew='true'>target.call</AssignTo></AssignMessage>";
    for (policy, silent, warned) in [
        (DECODE, "mine.unset", "system.region.name"),
        (DECODE, "request.header.any", "request.grpc.rpc.name"),
        (DECODE, "jwt.J.header.kid", "jwt.Other.header.kid"),
        (DECODE, "jwt.J.payload-json", "jwt.J.valid"),
        (DECODE, "error.state", "apigee.client_id"),
        (KEY, "verifyapikey.K.tier", "verifyapikey.K.appgroup.name"),
        (TOKEN, "app.tier", "app.created_by"),
        (
            QUOTA,
            "ratelimit.Q.used.count",
            "ratelimit.Q.total.exceed.count",
        ),
        (extract, "client.id", "client.locality"),
        (message, "target.call.verb", "target.cn"),
        (
            &assign("error.code"),
            "error.code",
            "error.transport.message",
        ),
        (
            &script("context.setVariable('error.code', 1)"),
            "error.code",
            "router.uuid",
        ),
        (
            &script("context.setVariable('error.' + a, 1)"),
            "error.code",
            "router.uuid",
        ),
        (
            &script("var a = 'error.code'; context.setVariable(a, 'apigee.net')"),
            "error.code",
            "router.uuid",
        ),
    ] {
        let wanted =
            format!("policies/001.xml: it reads {warned}, which neither the node nor a step sets");
        assert_eq!(
            warnings(&TestBundle::new(&[policy]).dump(&[silent, warned])),
            [wanted]
        );
    }
    for policy in [
        script("context.getVariable('router.uuid')"),
        QUOTA.replace("request.verb", "router.uuid"),
    ] {
        assert!(
            warnings(&TestBundle::new(&[&policy]))[0]
                .starts_with("policies/000.xml: it reads router.uuid")
        );
    }
}

#[test]
fn a_shared_flow_that_is_missing_may_set_the_variables_of_any_policy() {
    let call = "<FlowCallout name='F'><SharedFlowBundle>later</SharedFlowBundle></FlowCallout>";
    let warnings =
        warnings(&TestBundle::new(&[call]).dump(&["lookupcache.L.cachehit", "router.uuid"]))
            .concat();
    assert!(
        warnings.contains("router.uuid") && !warnings.contains("cachehit"),
        "{warnings}"
    );
}

#[test]
fn the_body_of_the_latest_callout_is_a_variable() {
    let callout =
        format!("<ServiceCallout name='C'><Response>r</Response>{TARGET}</ServiceCallout>");
    let reader = script(
        "context.setVariable('a', JSON.parse(context.getVariable('ServiceCallout.response')).a)",
    );
    let bundle = TestBundle::new(&[&callout, &reader]).dump(&["a"]);
    assert_eq!(warnings(&bundle).concat(), "");
    assert_eq!(
        TestIngress::default()
            .get(&bundle.compile(), "/p", &[])
            .headers["d-0"],
        "x"
    );
}

#[test]
fn a_flow_that_replaces_its_request_runs_its_response_steps() {
    let mark = "<AssignMessage name='Mark'><Set><StatusCode>201</StatusCode></Set></AssignMessage>";
    let flows = "<Flows><Flow><Condition>request.verb = \
                 \"PUT\"</Condition></Flow><Flow><Condition>request.verb = \
                 \"POST\"</Condition><Request><Step><Name>New</Name></Step></Request><Response><Step><Name>Mark</Name></Step></Response></Flow></Flows>";
    for verb in ["", "<Verb>PUT</Verb>"] {
        let new = format!(
            "<AssignMessage name='New'><AssignTo createNew='true' type='request'/><Copy \
             source='request'><Headers><Header \
             name='kept'/></Headers></Copy><AssignVariable><Name>request.header.added</Name><Ref>request.verb</Ref></AssignVariable><Set>{verb}<Payload>{{request.queryparam.a}}</Payload></Set></AssignMessage>"
        );
        let bundle = || {
            TestBundle::new(&[])
                .with_policies(&[&new, mark])
                .with_target(TARGET)
        };
        for bundle in [bundle().with_endpoint(flows), bundle().with_target(flows)] {
            let ingress = TestIngress::default();
            let response = ingress.send(
                &bundle.compile(),
                "POST",
                "/p?a=7",
                &[("kept", "1"), ("lost", "2")],
                None,
            );
            assert_eq!(response.status, 201, "{:?}", response.text());
            let sent = ingress.last_call().message;
            let headers =
                ["kept", "added", "lost"].map(|name| sent.headers.get(name)?.to_str().ok());
            assert_eq!(
                (sent.text().as_deref(), headers),
                (Some("7"), [Some("1"), Some("POST"), None])
            );
        }
    }
}

#[test]
fn a_new_answer_is_a_response_although_its_type_is_request() {
    let new = "<AssignMessage name='New'><AssignTo createNew='true' \
               type='request'/><Set><StatusCode>202</StatusCode><Payload>{message.status.code} \
               {error.state:fine}</Payload></Set></AssignMessage>";
    let step = "<Step><Name>New</Name></Step>";
    let endpoint = format!(
        "<PostFlow><Response>{step}</Response></PostFlow><DefaultFaultRule>{step}</DefaultFaultRule>"
    );
    for (first, body) in [
        (DECODE, "200 fine"),
        ("<RaiseFault name='R'/>", "500 PROXY_REQ_FLOW"),
    ] {
        let proxy = TestBundle::new(&[first])
            .with_policies(&[new])
            .with_endpoint(&endpoint)
            .compile();
        let response = TestIngress::default().get(&proxy, "/p", &[]);
        assert_eq!(
            (response.status.as_u16(), response.text().as_deref()),
            (202, Some(body))
        );
    }
}
