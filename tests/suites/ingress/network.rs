//! Callouts to servers that are dead or slow, that do not speak HTTP, or that have private
//! addresses.

use std::time::{Duration, Instant};

use callboard_tests::app::{App, Reply, TRUNCATED_RESPONSE};
use callboard_tests::ingress::{IngressNode, hosts, write_proxy};
use callboard_tests::time_limit;
use callboard_tests::tls::Authority;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

/// An endpoint that only runs the policy `SC`.
const ONE_STEP: &str =
    "<PreFlow><Request><Step><Name>SC</Name></Step></Request></PreFlow><RouteRule name='none'/>";

/// A proxy whose callout goes to the address in the request.
fn bundle(directory: &TempDir) {
    let top = directory.path().join("net/apiproxy");
    for (path, text) in [
        ("net.xml", "<APIProxy name='net'/>"),
        (
            "proxies/default.xml",
            "<ProxyEndpoint \
             name='default'><PreFlow><Request><Step><Name>SC-Fixed</Name><Condition>request.queryparam.to \
             = null</Condition></Step><Step><Name>SC-Free</Name><Condition>request.queryparam.to \
             != \
             null</Condition></Step></Request></PreFlow><HTTPProxyConnection><BasePath>/net</BasePath></HTTPProxyConnection><RouteRule \
             name='none'/><DefaultFaultRule \
             name='d'><Step><Name>Show</Name></Step></DefaultFaultRule></ProxyEndpoint>",
        ),
        (
            "proxies/loop.xml",
            "<ProxyEndpoint name='loop'><HTTPProxyConnection><BasePath>/loop</BasePath></HTTPProxyConnection>\
             <RouteRule name='self'><URL>http://self.example/loop</URL></RouteRule></ProxyEndpoint>",
        ),
        (
            "policies/1.xml",
            "<ServiceCallout name='SC-Fixed'><Request><Set><Path>{proxy.pathsuffix}</Path></Set></Request><Response>r</Response>\
             <Timeout>300</Timeout><HTTPTargetConnection><URL>http://stub.example</URL></HTTPTargetConnection></ServiceCallout>",
        ),
        (
            "policies/2.xml",
            "<ServiceCallout name='SC-Free'><Response>r</Response><HTTPTargetConnection><URL>http://{request.queryparam.to}/</URL>\
             </HTTPTargetConnection></ServiceCallout>",
        ),
        (
            "policies/3.xml",
            "<AssignMessage \
             name='Show'><IgnoreUnresolvedVariables>true</IgnoreUnresolvedVariables><Set><Headers><Header \
             name='x-left'>{servicecallout.SC-Fixed.failed}{servicecallout.SC-Free.failed} \
             [{r.status.code}]</Header></Headers></Set></AssignMessage>",
        ),
    ] {
        let file = top.join(path);
        std::fs::create_dir_all(file.parent().expect("a folder")).expect("make folders");
        std::fs::write(file, text).expect("write a file");
    }
}

async fn start(server: &App, directory: &TempDir) -> IngressNode {
    start_with(hosts(&["stub.example"], server.address), directory).await
}

async fn start_with(hosts: Value, directory: &TempDir) -> IngressNode {
    bundle(directory);
    let environment = json!({ "hosts": hosts });
    let proxies = format!("--proxies-path={}", directory.path().display());
    IngressNode::start(&environment, |setup| setup.arg(proxies)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_callout_never_takes_longer_than_its_timeout() {
    let (server, directory) = (App::plain().await, TempDir::new().expect("make a folder"));
    server.on("/slow", |_| async {
        tokio::time::sleep(TIMEOUT).await;
        Reply::ok()
    });
    server.on("/trickles", |_| async {
        let (reply, sender) = Reply::ok().stream();
        tokio::spawn(async move {
            while sender.send("x".into()).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        reply
    });
    server.on("/cut", |_| async { Reply::hang_up() });
    let mail = App::raw(json!({}), |_| b"220 mail.example ready\r\n".to_vec()).await;
    let short = App::raw(json!({}), |_| TRUNCATED_RESPONSE.into()).await;
    let mut known = hosts(&["stub.example"], server.address);
    for (name, app) in [("mail.example", &mail), ("short.example", &short)] {
        known[name] = format!("http://{}", app.address).into();
    }
    let node = start_with(known, &directory).await;
    let reason = async |path: &str| {
        let begun = Instant::now();
        let response = node.get(path).send().await.expect(500);
        // The variables that the callout leaves: it has failed, and its response has no status.
        assert_eq!(response.header("x-left"), Some("true []"), "{path}");
        let response = response.json();
        let text = response["fault"]["faultstring"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        (
            text.rsplit("Reason: ")
                .next()
                .unwrap_or_default()
                .to_owned(),
            begun.elapsed(),
        )
    };
    for path in ["/net/slow", "/net/trickles"] {
        let (why, took) = reason(path).await;
        assert_eq!(why, "timeout occurred in SC-Fixed");
        assert!(took >= Duration::from_millis(300), "{path}: {took:?}");
        time_limit::check(path, took, Duration::from_secs(3));
    }
    for path in ["/net/cut", "/net?to=mail.example", "/net?to=short.example"] {
        assert!(!reason(path).await.0.is_empty());
    }
    eventually(TIMEOUT, "the callouts have left the server", async || {
        (server.connections() <= 1).then_some(())
    })
    .await;
    server.stop().await;
    assert_eq!(reason("/net/any").await.0, "Host not reachable");
}

#[tokio::test(flavor = "multi_thread")]
async fn private_addresses_and_loops_are_refused() {
    let (server, directory) = (App::plain().await, TempDir::new().expect("make a folder"));
    let node = start(&server, &directory).await;
    let port = server.port();
    for host in [
        "127.0.0.1",
        "[::1]",
        "169.254.169.254",
        "10.0.0.1",
        "[::ffff:127.0.0.1]",
        "2130706433",
        "0177.0.0.1",
        "localhost",
    ] {
        let response = node
            .get(&format!("/net?to={host}:{port}"))
            .send()
            .await
            .expect(500)
            .text();
        assert!(response.contains("may not be called"), "{host}: {response}");
    }
    assert_eq!(server.connections(), 0);
    let choices = json!({ "allowsPrivateHosts": true });
    node.set_environment(
        &json!({ "hosts": hosts(&["self.example"], node.address()), "choices": choices }),
    );
    eventually(
        TIMEOUT,
        "the proxy that calls itself is stopped",
        async || {
            let response = node.get("/loop").send().await;
            (response.status == 500 && response.text().contains("CircularRefCountLimit"))
                .then_some(())
        },
    )
    .await;
    let passed = async || node.node.metric("callboard_ingress_requests_total").await;
    let before = passed().await;
    node.get("/loop").send().await.expect(500);
    assert_eq!(
        passed().await - before,
        9,
        "the request of the client, and eight that follow it"
    );
    // The environment now allows private addresses, except those at which clouds return
    // credentials.
    server.respond_with("/", 200, "");
    node.get(&format!("/net?to=127.0.0.1:{port}"))
        .send()
        .await
        .expect(200);
    let response = node
        .get("/net?to=169.254.169.254")
        .send()
        .await
        .expect(500)
        .text();
    assert!(response.contains("may not be called"), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_disconnects_cancels_its_callout() {
    let (server, directory) = (App::plain().await, TempDir::new().expect("make a folder"));
    server.on("/hangs", |_| async {
        tokio::time::sleep(TIMEOUT).await;
        Reply::ok()
    });
    let node = start(&server, &directory).await;
    let asked = node.get("/net/hangs").send();
    let left = tokio::time::timeout(Duration::from_millis(100), asked).await;
    assert!(left.is_err());
    eventually(TIMEOUT, "nothing is open to the server", async || {
        (server.connections() == 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_fails_its_probes_gets_no_calls_until_it_passes_one() {
    let (one, two) = (App::plain().await, App::plain().await);
    let directory = TempDir::new().expect("make a folder");
    let callout = "<ServiceCallout \
                   name='SC'><Response>r</Response><HTTPTargetConnection><LoadBalancer><Server \
                   name='one'/><Server \
                   name='two'/><MaxFailures>1</MaxFailures></LoadBalancer><Path>/get</Path><HealthMonitor><IsEnabled>true</IsEnabled><IntervalInSec>1</IntervalInSec><HTTPMonitor><Request><Verb>GET</Verb><Path>/health</Path></Request><SuccessResponse><ResponseCode>200</ResponseCode><Header \
                   name='x-state'>well</Header></SuccessResponse></HTTPMonitor></HealthMonitor></HTTPTargetConnection></ServiceCallout>";
    write_proxy(
        &directory.path().join("balanced"),
        "balanced",
        ONE_STEP,
        &[("SC", callout)],
    );
    let well = |app: &App, state: &'static str| {
        app.on("/health", move |_| async move {
            Reply::ok().header("x-state", state)
        });
    };
    for app in [&one, &two] {
        app.respond_with("/get", 200, "");
    }
    well(&one, "well");
    well(&two, "ill");
    let server =
        |name: &str, app: &App| json!({ "name": name, "host": "127.0.0.1", "port": app.port() });
    let environment = json!({ "targetServers": [server("one", &one), server("two", &two)] });
    let proxies = format!("--proxies-path={}", directory.path().display());
    let node = IngressNode::start(&environment, |setup| setup.arg(proxies)).await;
    let calls_of_two = async |count: usize| {
        let before = two.count("/get");
        for _ in 0..count {
            node.get("/balanced").send().await.expect(200);
        }
        two.count("/get") - before
    };
    eventually(TIMEOUT, "the ill server gets no calls", async || {
        (calls_of_two(4).await == 0).then_some(())
    })
    .await;
    well(&two, "well");
    eventually(TIMEOUT, "it gets its half again", async || {
        (calls_of_two(4).await == 2).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_show_the_certificate_that_a_server_demands() {
    let authority = Authority::new("partners");
    let (certificate, key) = authority.issue();
    let server = App::with_tls(json!({}), authority.server_config()).await;
    server.respond_with("/", 200, "ok");
    let directory = TempDir::new().expect("make a folder");
    let callout = "<ServiceCallout name='SC'><Response>r</Response><HTTPTargetConnection><LoadBalancer><Server name='s'/>\
        <MaxFailures>1</MaxFailures></LoadBalancer><Path>/get</Path><HealthMonitor><IsEnabled>true</IsEnabled>\
        <IntervalInSec>1</IntervalInSec><HTTPMonitor><Request><UseTargetServerSSLInfo>true</UseTargetServerSSLInfo>\
        <Verb>GET</Verb><Path>/health</Path></Request></HTTPMonitor></HealthMonitor></HTTPTargetConnection></ServiceCallout>";
    write_proxy(directory.path(), "secured", ONE_STEP, &[("SC", callout)]);
    let stores = json!({ "keyStore": "ours", "keyAlias": "k1", "trustStore": "partners" });
    let environment = json!({
        "targetServers": [{ "name": "s", "host": "localhost", "port": server.port(), "tls": stores }],
        "keyStores": { "ours": { "k1": { "certificate": certificate, "key": key } } },
        "trustStores": { "partners": authority.pem() },
    });
    let proxies = format!("--proxies-path={}", directory.path().display());
    let node = IngressNode::start(&environment, |setup| setup.arg(proxies)).await;
    server.wait_for(2, "/health", TIMEOUT).await;
    node.get("/secured").send().await.expect(200);
}

/// A node with the proxy `/one`, whose only step is this callout.
async fn with_callout(elements: &str, environment: &Value, directory: &TempDir) -> IngressNode {
    let callout = format!("<ServiceCallout name='SC'>{elements}</ServiceCallout>");
    write_proxy(directory.path(), "one", ONE_STEP, &[("SC", &callout)]);
    IngressNode::start(environment, |setup| {
        setup.arg(format!("--proxies-path={}", directory.path().display()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_callout_without_a_response_waits_for_its_server_no_longer_than_its_timeout() {
    // The system accepts the connection, and the handshake of TLS gets no response.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let callout = format!(
        "<Timeout>300</Timeout><HTTPTargetConnection><URL>https://{}</URL><Properties>\
         <Property name='connect.timeout.millis'>600000</Property></Properties></HTTPTargetConnection>",
        silent.local_addr().expect("an address")
    );
    let directory = TempDir::new().expect("make a folder");
    let node = with_callout(&callout, &json!({}), &directory).await;
    time_limit::measure(
        "the callout fails",
        Duration::from_secs(3),
        node.get("/one").send(),
    )
    .await
    .expect(500);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_callout_that_does_not_verify_its_server_still_shows_its_own_certificate() {
    let authority = Authority::new("partners");
    let (certificate, key) = authority.issue();
    let server = App::with_tls(json!({}), authority.server_config()).await;
    server.respond_with("/", 200, "ok");
    let callout = format!(
        "<Response>r</Response><HTTPTargetConnection><URL>https://localhost:{}/</URL><SSLInfo>\
         <IgnoreValidationErrors>true</IgnoreValidationErrors><ClientAuthEnabled>true</ClientAuthEnabled>\
         <KeyStore>ours</KeyStore></SSLInfo></HTTPTargetConnection>",
        server.port()
    );
    let keys = json!({ "ours": { "k1": { "certificate": certificate, "key": key } } });
    let directory = TempDir::new().expect("make a folder");
    let node = with_callout(
        &callout,
        &json!({ "allowsUnverifiedTls": true, "keyStores": keys }),
        &directory,
    )
    .await;
    node.get("/one").send().await.expect(200);
}
