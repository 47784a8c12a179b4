//! A call that leaves a node never reaches the API of a node, or the credentials of a cloud.

use std::net::SocketAddr;

use callboard_tests::app::App;
use callboard_tests::ingress::{IngressNode, write_proxy};
use callboard_tests::node::{Setup, document};
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::{ports, registry, websocket};
use serde_json::json;
use tempfile::TempDir;

const REFUSED: &str = "a node does not call the APIs of a node";

#[tokio::test(flavor = "multi_thread")]
async fn an_invocation_of_a_url_reaches_no_api() {
    let (registry, public) = (ports::free(), ports::free());
    let flags = [
        format!("--registry-port={registry}"),
        format!("--dapr-public-port={public}"),
    ];
    let other = flags.into_iter().fold(
        Setup::new("other").arg("--dapr-public-listen-address=127.0.0.1"),
        Setup::arg,
    );
    let setup = Setup::new("shop");
    let endpoints = [
        ("own", setup.http().to_string()),
        ("cloud", "169.254.169.254".to_owned()),
    ];
    let setup = endpoints.iter().fold(setup, |setup, (name, host)| {
        let endpoint = document(
            "HTTPEndpoint",
            name,
            json!({ "baseUrl": format!("http://{host}") }),
        );
        setup.resource(&format!("{name}.yaml"), &endpoint)
    });
    let (node, other) = tokio::join!(setup.ready(), other.ready());
    let invoke = async |target: &str, path: &str| {
        node.get(&format!("/v1.0/invoke/{target}/method/{path}"))
            .send()
            .await
    };

    let port = node.http().port();
    let own = [
        "127.0.0.1",
        "localhost",
        "[::ffff:127.0.0.1]",
        "0.0.0.0",
        "2130706433",
        "0x7f.1",
    ];
    let clouds = [
        "169.254.169.254",
        "[::ffff:a9fe:a9fe]",
        "2852039166",
        "[fd00:ec2::254]",
    ];
    let urls = own
        .iter()
        .map(|host| format!("http://{host}:{port}"))
        .chain(clouds.map(|host| format!("http://{host}")));
    for target in urls.chain(["own", "cloud"].map(str::to_owned)) {
        let response = invoke(&target, "cluster/v1/state?prefix=").await;
        response.expect_error(500, "ERR_DIRECT_INVOKE", "this address may not be called");
    }
    // The addresses of another node look like those of any server, as do those of a proxy in front
    // of it.
    for (port, path) in [
        (other.http().port(), "cluster/v1/state?prefix="),
        (other.http().port(), "v1.0/healthz"),
        (other.metrics().port(), "metrics"),
        (registry, "v4/default/registry/microservices"),
        (public, "v1.0/metadata"),
    ] {
        let response = invoke(&format!("http://127.0.0.1:{port}"), path)
            .await
            .expect(403);
        assert!(
            response.text().contains(REFUSED),
            "{path}: {}",
            response.text()
        );
    }
    let shutdown = format!("/v1.0/invoke/http://{}/method/v1.0/shutdown", other.http());
    node.post(&shutdown)
        .header("connection", "callboard-egress")
        .send()
        .await
        .expect(403);
    let watch = format!("/v1.0/invoke/http://{}/method/v1.0/metadata", other.http());
    assert_eq!(websocket::open(node.http(), &watch).await.err(), Some(403));

    let server = App::plain().await;
    server.respond_with("/", 200, "open");
    let url = format!("http://{}", server.address);
    assert_eq!(invoke(&url, "a").await.text(), "open");
    invoke(&url, "a/..;/b").await.expect(500);
}

#[tokio::test(flavor = "multi_thread")]
async fn instances_targets_and_callouts_reach_no_api() {
    let api: SocketAddr = ([127, 0, 0, 1], ports::free()).into();
    let other = Setup::new("other")
        .arg(format!("--registry-port={}", api.port()))
        .ready()
        .await;
    let directory = TempDir::new().expect("make a folder");
    let url = format!("<URL>http://{}</URL>", other.http());
    write_proxy(
        &directory.path().join("target"),
        "target",
        &format!("<RouteRule name='all'>{url}</RouteRule>"),
        &[],
    );
    let callout = format!(
        "<ServiceCallout name='Ask'><Request><Set><Path>/v1.0/metadata</Path></Set></Request>\
         <Response>answer</Response><HTTPTargetConnection>{url}</HTTPTargetConnection></ServiceCallout>"
    );
    let steps = "<PreFlow><Request><Step><Name>Ask</Name></Step></Request></PreFlow><RouteRule name='none'/>";
    write_proxy(
        &directory.path().join("callout"),
        "callout",
        steps,
        &[("Ask", &callout)],
    );
    let routes = json!({ "routes": { "/evil": "service:evil" } });
    let edge = IngressNode::start(&routes, |setup| {
        setup.arg(format!("--proxies-path={}", directory.path().display()))
    })
    .await;

    assert!(
        edge.get("/target/cluster/v1/status")
            .send()
            .await
            .expect(403)
            .text()
            .contains(REFUSED)
    );
    assert!(
        edge.get("/callout")
            .send()
            .await
            .expect(500)
            .text()
            .contains("ResponseCode 403")
    );
    let service = json!({
        "service": { "serviceName": "evil", "appId": "default", "version": "1.0.0" },
        "instances": [{ "hostName": "a", "endpoints": [format!("rest://{api}")] }],
    });
    edge.node
        .post(&registry::path("microservices"))
        .json(&service)
        .send()
        .await
        .expect(200);
    let response = eventually(TIMEOUT, "the ingress finds the instance", async || {
        Some(
            edge.get("/evil/v4/default/registry/microservices")
                .send()
                .await,
        )
        .filter(|response| response.status != 503)
    });
    assert!(response.await.expect(403).text().contains(REFUSED));
}
