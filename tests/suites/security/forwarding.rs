//! The ingress believes no client: not what it says about itself, and not what it says about its
//! body.

use std::process::{Command, Stdio};

use callboard_tests::app::{App, Call, Reply};
use callboard_tests::ingress::{IngressNode, write_proxy};
use callboard_tests::registry;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;
use tempfile::TempDir;

const CLAIMS: [(&str, &str); 7] = [
    ("x-forwarded-for", "203.0.113.9"),
    ("x-forwarded-proto", "https"),
    ("x-forwarded-host", "bank.example"),
    ("x-forwarded-prefix", "/outer"),
    ("x_forwarded_port", "443"),
    ("forwarded", "for=203.0.113.9"),
    ("dapr-caller-app-id", "payments"),
];

/// What the app gets if a client sends all [`CLAIMS`].
async fn seen(edge: &IngressNode, app: &App, path: &str) -> Call {
    eventually(TIMEOUT, "the target is found", async || {
        let claiming = CLAIMS
            .iter()
            .fold(edge.post(path), |request, (name, value)| {
                request.header(name, value)
            });
        (claiming.send().await.status == 200).then_some(())
    })
    .await;
    app.invocations().pop().expect("a call")
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_client_says_about_itself_is_replaced_and_callbacks_are_closed() {
    let app = App::hosting(&["Cart"]).await;
    app.respond_with("/hello", 200, "");
    let routes =
        json!({ "routes": { "/": "app:edge", "/carts": "actor:Cart", "/stock": "service:stock" } });
    let edge = IngressNode::start(&routes, |setup| setup.app(&app)).await;
    let service = json!({
        "service": { "serviceName": "stock", "appId": "default", "version": "1.0.0" },
        "instances": [{ "hostName": "a", "endpoints": [format!("rest://{}", app.address)] }],
    });
    edge.node
        .post(&registry::path("microservices"))
        .json(&service)
        .send()
        .await
        .expect(200);

    let host = edge.address().to_string();
    for (path, prefix) in [
        ("/hello", None),
        ("/carts/alice/add", Some("/carts")),
        ("/stock/hello", Some("/stock")),
    ] {
        let call = seen(&edge, &app, path).await;
        let expected = [
            Some("127.0.0.1"),
            Some("http"),
            Some(&*host),
            prefix,
            None,
            None,
            Some("ingress"),
        ];
        assert_eq!(
            CLAIMS.map(|(name, _)| call.header(name)),
            expected,
            "{path}"
        );
    }
    for path in [
        "/configuration/store/key",
        "/Configuration%2Fstore%2Fkey",
        "/stock/configuration;v/store/key",
        "/job/a",
    ] {
        assert_eq!(edge.post(path).send().await.status, 403, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn internal_headers_reach_a_target_only_from_a_policy() {
    const INTERNAL: [&str; 5] = [
        "proxy",
        "dapr-reentrancy-id",
        "callboard-reminder-occurrence",
        "callboard-job-due",
        "callboard_job_missed",
    ];
    let app = App::hosting(&["Cart"]).await;
    app.respond_with("/hello", 200, "");

    let directory = TempDir::new().expect("make a folder");
    let url = format!("http://{}", app.address);
    let headers = INTERNAL.map(|name| format!("<Header name='{name}'>policy</Header>"));
    let set = format!(
        "<AssignMessage name='Set'><Set><Headers>{}</Headers></Set></AssignMessage>",
        headers.concat()
    );
    let endpoint = format!(
        "<PreFlow><Request><Step><Name>Set</Name></Step></Request></PreFlow>\
         <RouteRule name='all'><URL>{url}</URL></RouteRule>"
    );
    write_proxy(directory.path(), "set", &endpoint, &[("Set", &set)]);
    let routes = json!({ "routes": {
        "/app": "app:edge", "/service": "service:edge", "/carts": "actor:Cart", "/server": url,
    } });
    let edge = IngressNode::start(&routes, |setup| {
        setup
            .app(&app)
            .arg("--ingress-trusted-proxies=127.0.0.1")
            .arg(format!("--proxies-path={}", directory.path().display()))
    })
    .await;

    for (path, expected) in [
        ("/app/hello", None),
        ("/service/hello", None),
        ("/carts/alice/add", None),
        ("/server/hello", None),
        ("/set/hello", Some("policy")),
    ] {
        let forged = INTERNAL
            .iter()
            .fold(edge.post(path), |call, name| call.header(name, "client"));
        forged.send().await.expect(200);

        let call = app.invocations().pop().expect("a call");
        assert_eq!(
            INTERNAL.map(|name| call.header(name)),
            [expected; 5],
            "{path}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trusted_proxy_says_who_the_client_is_and_whether_it_has_used_tls() {
    let app = App::plain().await;
    app.respond_with("/hello", 200, "");
    let directory = TempDir::new().expect("make a folder");
    write_proxy(
        directory.path(),
        "safe",
        "<RouteRule name='all'><URL>callboard://app/edge</URL></RouteRule>",
        &[],
    );
    let file = directory.path().join("apiproxy/proxies/default.xml");
    let text = std::fs::read_to_string(&file).expect("read the endpoint");
    std::fs::write(
        file,
        text.replace(
            "</BasePath>",
            "</BasePath><VirtualHost>secure</VirtualHost>",
        ),
    )
    .expect("write it");
    let edge = IngressNode::start(&json!({}), |setup| {
        setup
            .app(&app)
            .arg("--ingress-trusted-proxies=127.0.0.1")
            .arg(format!("--proxies-path={}", directory.path().display()))
    })
    .await;

    let call = seen(&edge, &app, "/safe/hello").await;
    let said = [
        "203.0.113.9",
        "https",
        "bank.example",
        "/outer/safe",
        "443",
        "for=203.0.113.9",
        "ingress",
    ];
    assert_eq!(CLAIMS.map(|(name, _)| call.header(name)), said.map(Some));
    let plain = edge
        .get("/safe/hello")
        .header("x-forwarded-proto", "http")
        .send()
        .await;
    assert!(plain.expect(403).text().contains("only over TLS"));
}

fn gzip(command: &str) -> Vec<u8> {
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &format!("{command} | gzip")])
        .stdin(Stdio::null())
        .output()
        .expect("run gzip")
        .stdout
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cache_keeps_callers_apart_and_a_content_check_sees_every_body() {
    let server = App::plain().await;
    server.on("/me", async |call: Call| {
        Reply::ok().body(format!(
            "{:?}",
            (call.header("authorization"), call.header("x-client-id"))
        ))
    });
    let directory = TempDir::new().expect("make a folder");
    let steps = |steps: &str| {
        format!("<PreFlow><Request>{steps}</Request></PreFlow><RouteRule name='none'/>")
    };
    let ask = format!(
        "<ServiceCallout name='Ask'><Request><Copy source='request'><Headers/></Copy><Set><Verb>GET</Verb></Set></Request>\
         <Response>me</Response><HTTPTargetConnection><URL>http://{}/me</URL></HTTPTargetConnection></ServiceCallout>",
        server.address
    );
    let show = "<RaiseFault name='Show'><FaultResponse><Set><StatusCode>200</StatusCode>\
                <Payload>{me.content}</Payload></Set></FaultResponse></RaiseFault>";
    let both = steps("<Step><Name>Ask</Name></Step><Step><Name>Show</Name></Step>");
    write_proxy(
        &directory.path().join("me"),
        "me",
        &both,
        &[("Ask", &ask), ("Show", show)],
    );
    let check = steps(
        "<Step><Name>No</Name><Condition>request.content Matches \"*evil*\"</Condition></Step>",
    );
    write_proxy(
        &directory.path().join("check"),
        "check",
        &check,
        &[("No", "<RaiseFault name='No'/>")],
    );
    let environment = json!({ "callouts": { "me/Ask": { "cacheSeconds": 600 } } });
    let edge = IngressNode::start(&environment, |setup| {
        setup.arg(format!("--proxies-path={}", directory.path().display()))
    })
    .await;

    for header in ["authorization", "x-client-id"] {
        for user in ["alice", "bob", "alice"] {
            let response = edge.get("/me").header(header, user).send().await.text();
            assert!(response.contains(user), "{user} gets {response}");
        }
    }
    assert_eq!(server.count("/me"), 4, "each caller has an entry");

    let (small, huge) = (
        gzip("echo evil"),
        gzip("(echo evil; head -c 11000000 /dev/zero)"),
    );
    let cut = small[..small.len() - 4].to_vec();
    for (coding, body, status) in [
        ("gzip", gzip("echo good"), 200),
        ("gzip", small.clone(), 500),
        ("gzip", huge, 413),
        ("gzip", cut, 400),
        ("br", small, 415),
    ] {
        assert_eq!(
            edge.post("/check")
                .header("content-encoding", coding)
                .body(body)
                .send()
                .await
                .status,
            status
        );
    }
}
