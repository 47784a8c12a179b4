//! Status and body of the app, as the caller gets them.

use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use callboard_tests::app::{App, Reply, TRUNCATED_RESPONSE};
use callboard_tests::node::Setup;
use callboard_tests::raw::{read_request, send};
use callboard_tests::wait::{TIMEOUT, busy};
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::body_echo_app;
use crate::stage::{Stage, plain_stage};

/// daprd/serviceinvocation/http/contentlength.go, local part
#[tokio::test]
async fn a_response_body_comes_back_byte_for_byte() {
    let Stage { node, app } = plain_stage().await;
    for body in [
        &b"null"[..],
        b"",
        b"{\"key\":\"value\"}",
        b"hello world",
        &[b'x'; 8192],
        b"false",
        b"0",
        b"\"\"",
        &[0, 255],
    ] {
        app.on("/body", move |_| async move {
            Reply::ok().header("content-type", "x/own").body(body)
        });
        let response = node
            .get("/v1.0/invoke/myapp/method/body")
            .send()
            .await
            .expect(200);
        assert_eq!(response.body, body);
        assert!(
            response
                .header("content-length")
                .is_none_or(|length| length == body.len().to_string())
        );
    }
}

/// daprd/serviceinvocation/http/contentlength.go: a response shorter than its Content-Length. Dapr
/// forwards it.
#[tokio::test]
async fn a_truncated_answer_is_an_error() {
    let app = App::raw(json!({}), |_| TRUNCATED_RESPONSE.into()).await;
    let node = Setup::default().app(&app).ready().await;
    let response = node.get("/v1.0/invoke/myapp/method/stale").try_send().await;
    assert!(
        response
            .as_ref()
            .map_or(true, |response| response.status >= 500),
        "{response:?}"
    );
}

/// Without a length, the end of the connection is the end of such a response.
#[tokio::test]
async fn a_client_of_http_1_0_can_tell_a_truncated_answer_from_a_complete_one() {
    // The app answers once on each connection. It says so, or the node could send the second call
    // on the first one.
    const BEGUN: &str =
        "HTTP/1.1 200 OK\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n";
    let app = App::scripted(|mut stream| async move {
        let Ok(head) = read_request(&mut stream).await else {
            return;
        };
        send(&mut stream, BEGUN).await;
        // So the node has begun to pass the response on.
        busy(Duration::from_millis(100)).await;
        if !head.contains("/cut") {
            send(&mut stream, "0\r\n\r\n").await;
        }
    })
    .await;
    let node = Setup::default().app(&app).ready().await;
    for (method, error) in [("whole", None), ("cut", Some(ErrorKind::ConnectionReset))] {
        let mut stream = TcpStream::connect(node.http()).await.expect("connect");
        send(
            &mut stream,
            &format!("GET /v1.0/invoke/myapp/method/{method} HTTP/1.0\r\n\r\n"),
        )
        .await;
        let mut response = Vec::new();
        let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response))
            .await
            .expect("an end in time");
        assert_eq!(
            read.err().map(|error| error.kind()),
            error,
            "{method}: {}",
            response.escape_ascii()
        );
        assert!(
            error.is_some() || response.ends_with(b"\r\n\r\nhello"),
            "{}",
            response.escape_ascii()
        );
    }
}

/// dapr.md 1.5
#[tokio::test]
async fn every_status_of_the_app_passes_unchanged() {
    let Stage { node, app } = plain_stage().await;
    for status in [
        200, 201, 202, 204, 301, 302, 304, 307, 400, 401, 404, 409, 418, 429, 500, 502, 503, 504,
        599,
    ] {
        let body = if [204, 304].contains(&status) {
            ""
        } else {
            "the app's own"
        };
        app.on("/status", move |_| async move {
            Reply::status(status)
                .header("location", "/elsewhere")
                .header("x-own", "1")
                .body(body)
        });
        let response = node
            .get("/v1.0/invoke/myapp/method/status")
            .send()
            .await
            .expect(status);
        assert_eq!(response.text(), body);
        assert_eq!(response.header("x-own"), Some("1"));
    }
    assert_eq!(
        app.count("/elsewhere"),
        0,
        "redirects are the caller's to follow"
    );
    assert_eq!(app.count("/status"), 19, "no status of an app is retried");
}

/// daprd/serviceinvocation/http/streaming/smallerror.go
#[tokio::test]
async fn an_error_with_a_json_body_passes_through() {
    let Stage { node, app } = plain_stage().await;
    app.on("/bad", async |_| {
        Reply::status(400)
            .header("content-type", "application/json")
            .body("{\"error\":\"bad\"}")
    });
    let response = node
        .post("/v1.0/invoke/myapp/method/bad")
        .body("x")
        .send()
        .await
        .expect(400);
    assert_eq!(response.text(), "{\"error\":\"bad\"}");
    assert_eq!(response.header("content-type"), Some("application/json"));
}

/// daprd/serviceinvocation/http/streaming/fixedlengthrequest.go; bodies on verbs that seldom have
/// one
#[tokio::test]
async fn a_fixed_length_body_reaches_the_app_with_its_length() {
    let app = body_echo_app().await;
    let node = Setup::default().app(&app).ready().await;
    for verb in ["GET", "POST", "PUT", "DELETE", "PATCH"] {
        let body = Bytes::from(vec![b'f'; 100_000]);
        let response = node
            .request(verb, "/v1.0/invoke/myapp/method/fixed")
            .body(body.clone())
            .send()
            .await
            .expect(200);
        assert_eq!(response.body, body);
        assert_eq!(
            app.invocations()
                .pop()
                .expect("a call")
                .header("content-length"),
            Some("100000")
        );
    }
}

/// dapr.md 1.8, 10
#[tokio::test]
async fn a_body_over_the_limit_is_500_and_one_at_the_limit_passes() {
    let app = body_echo_app().await;
    let node = Setup::default()
        .app(&app)
        .arg("--max-body-size=10k")
        .ready()
        .await;
    let url = "/v1.0/invoke/myapp/method/big";
    node.post(url)
        .body(vec![b'x'; 10_000])
        .send()
        .await
        .expect(200);
    let response = node.post(url).body(vec![b'x'; 10_001]).send().await;
    response.expect_error(500, "ERR_DIRECT_INVOKE", "stream too large");
    let node = Setup::default().app(&app).ready().await;
    node.post(url)
        .body(vec![b'x'; 4 << 20])
        .send()
        .await
        .expect(200);
    node.post(url)
        .body(vec![b'x'; (4 << 20) + 1])
        .send()
        .await
        .expect(500);
}

/// dapr.md 1.8: responses are not limited.
#[tokio::test]
async fn a_response_may_be_larger_than_the_limit_of_requests() {
    let Stage { node, app } = plain_stage().await;
    app.on("/large", async |_| Reply::ok().body(vec![b'z'; 10 << 20]));
    assert_eq!(
        node.get("/v1.0/invoke/myapp/method/large")
            .send()
            .await
            .expect(200)
            .body
            .len(),
        10 << 20
    );
}

/// dapr.md 10: the node does not use a pooled connection that the app has closed after a short
/// keep-alive. This app closes each connection right after its first response, and the response
/// does not announce it.
#[tokio::test]
async fn a_connection_that_the_app_has_closed_is_not_used_again() {
    let app = App::raw(json!({}), |_| {
        "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok".into()
    })
    .await;
    let node = Setup::default().app(&app).ready().await;
    for n in 1..=20 {
        assert_eq!(
            node.post("/v1.0/invoke/myapp/method/a")
                .body("x")
                .send()
                .await
                .expect(200)
                .text(),
            "ok",
            "call {n}"
        );
        // The app has closed the connection by then.
        app.wait_for_responses(n, "/a", TIMEOUT).await;
    }
}
