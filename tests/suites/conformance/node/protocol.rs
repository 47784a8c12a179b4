//! The HTTP listener: protocols, path cleaning, limits of headers.

use std::time::Duration;

use callboard_tests::app::App;
use callboard_tests::node::Setup;
use callboard_tests::raw::{RawConnection, RawOutcome};
use callboard_tests::wait::TIMEOUT;
use http::Version;
use tokio::net::TcpStream;

use crate::stage::{node_without_app, stage};

/// daprd/httpserver/httpserver.go
#[tokio::test]
async fn http_1_and_h2c_by_prior_knowledge_and_upgrade_are_served() {
    let node = node_without_app().await;
    let response = node.get("/v1.0/healthz").send().await.expect_empty();
    assert_eq!(response.version, Version::HTTP_11);
    let response = node.get("/v1.0/healthz").h2().send().await.expect_empty();
    assert_eq!(response.version, Version::HTTP_2);
    let mut raw = RawConnection::connect(node.http()).await;
    let upgrade = "GET /v1.0/healthz HTTP/1.1\r\nHost: a\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAARAAAAAAAIAAAAA\r\n\r\n";
    raw.write(upgrade.as_bytes()).await.expect("written");
    match raw.read_outcome(TIMEOUT).await {
        RawOutcome::Responded(101, bytes) => {
            let head = String::from_utf8_lossy(&bytes).to_lowercase();
            assert!(head.contains("upgrade: h2c"), "{head}");
        }
        other @ (RawOutcome::Responded(..) | RawOutcome::Closed | RawOutcome::TimedOut) => {
            panic!("{other:?}")
        }
    }
}

/// dapr.md 0.1
#[tokio::test]
async fn h2c_can_be_switched_off() {
    let node = Setup::default()
        .env("DAPR_HTTP_DISABLE_H2C", "true")
        .ready()
        .await;
    node.get("/v1.0/healthz").send().await.expect_empty();
    assert!(
        node.get("/v1.0/healthz")
            .h2()
            .timeout(Duration::from_secs(5))
            .try_send()
            .await
            .is_err()
    );
}

/// dapr.md 0.1; sdk-clients 5: Python asks `//v1.0/...`.
#[tokio::test]
async fn paths_are_cleaned_before_they_are_routed() {
    let node = node_without_app().await;
    for path in [
        "//v1.0/healthz",
        "/v1.0//healthz",
        "/x/../v1.0/healthz",
        "/./v1.0/./healthz",
        "/v1.0/healthz/",
    ] {
        let response = node.get(path).send().await;
        assert_eq!(response.status, 204, "{path}: {}", response.text());
    }
}

/// dapr.md 0.1
#[tokio::test]
async fn a_malformed_escape_in_a_parameter_is_400_in_text() {
    let node = &stage().await.node;
    for path in [
        "/v1.0/actors/cat/a%zz/state/k",
        "/v1.0/actors/cat/a%/state/k",
        "/v1.0/actors/cat/a/state/k%2",
    ] {
        let response = node.get(path).send().await.expect(400);
        let kind = response
            .header("content-type")
            .unwrap_or_default()
            .to_owned();
        assert!(kind.starts_with("text/plain"), "{path}: {kind}");
        assert!(
            response
                .text()
                .starts_with("failed to unescape request parameter "),
            "{path}: {}",
            response.text()
        );
    }
}

/// dapr.md 0.1, 8: the header buffer.
#[tokio::test]
async fn headers_up_to_the_buffer_pass_and_larger_ones_are_refused() {
    let app = App::plain().await;
    app.respond_with("/a", 200, "");
    let small = Setup::default().app(&app).ready().await;
    let large = Setup::default()
        .app(&app)
        .arg("--read-buffer-size=64Ki")
        .ready()
        .await;
    let url = "/v1.0/invoke/myapp/method/a";
    small
        .get(url)
        .header("x-long", &"x".repeat(7_000))
        .send()
        .await
        .expect(200);
    large
        .get(url)
        .header("x-long", &"x".repeat(60_000))
        .send()
        .await
        .expect(200);
    // The longest key, of which a URL escapes each byte.
    let key = "键".repeat(1_365);
    let item = serde_json::json!([{ "key": key, "value": 1 }]);
    small
        .post("/v1.0/state/statestore")
        .json(&item)
        .send()
        .await
        .expect_empty();
    let path = format!(
        "/v1.0/state/statestore/{}",
        callboard_tests::http::encode(&key)
    );
    assert_eq!(small.get(&path).send().await.expect(200).json(), 1);
    let refused = small.get(&path.repeat(3)).send().await.expect(414);
    assert!(refused.text().contains("32768 are allowed"));

    for h2 in [false, true] {
        let request = small.get(url).header("x-long", &"x".repeat(9_000));
        let refused = if h2 { request.h2() } else { request }
            .send()
            .await
            .expect(431);
        assert!(
            refused.text().contains("--read-buffer-size"),
            "{}",
            refused.text()
        );
    }
    for node in [&small, &large] {
        let response = node
            .get(url)
            .header("x-long", &"x".repeat(200_000))
            .try_send()
            .await;
        assert!(
            response.is_err()
                || response.is_ok_and(|response| (400..500).contains(&response.status))
        );
        node.get("/v1.0/healthz").send().await.expect_empty();
    }
}

/// ports/daprd.go and ports/internalgrpc.go, the port of peers among them; sdk-clients 5:
/// `localhost` may be IPv6.
#[tokio::test]
async fn the_ports_are_open_on_ipv4_and_ipv6() {
    let app = App::plain().await;
    let public = callboard_tests::ports::free();
    let node = Setup::default()
        .app(&app)
        .arg(format!("--dapr-public-port={public}"))
        .ready()
        .await;
    let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
    let own = [node.http(), node.grpc(), node.peer(), node.metrics()].map(|address| address.port());
    for port in own.into_iter().chain([app.port(), public]) {
        TcpStream::connect(("127.0.0.1", port))
            .await
            .unwrap_or_else(|error| panic!("port {port}: {error}"));
        if has_ipv6 && port != app.port() {
            TcpStream::connect(("::1", port))
                .await
                .unwrap_or_else(|error| panic!("port {port} on ::1: {error}"));
        }
    }
}

/// dapr.md 8: `--unix-domain-socket`; pkg/api/http/server.go
#[tokio::test]
async fn unix_sockets_serve_the_api_and_its_commands_in_place_of_ports() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let directory = tempfile::tempdir().expect("a folder");
    let node = Setup::default()
        .arg(format!(
            "--unix-domain-socket={}",
            directory.path().display()
        ))
        .spawn();
    let path = directory.path().join("dapr-myapp-http.socket");
    let mut stream = callboard_tests::wait::eventually(TIMEOUT, "the socket answers", async || {
        tokio::net::UnixStream::connect(&path).await.ok()
    })
    .await;
    stream
        .write_all(b"GET /v1.0/metadata HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await
        .expect("written");
    let mut text = String::new();
    stream.read_to_string(&mut text).await.expect("read");
    assert!(text.starts_with("HTTP/1.1 200"), "{text}");
    for address in [node.http(), node.grpc()] {
        assert!(
            TcpStream::connect(address).await.is_err(),
            "{address} is open"
        );
    }
    let status = node
        .client_command(&["status", "--app-id=myapp"])
        .output()
        .expect("run the command");
    assert!(
        status.status.success(),
        "{}",
        String::from_utf8_lossy(&status.stderr)
    );
}
