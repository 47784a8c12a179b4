//! For which HTTP statuses a policy repeats a call.

use callboard_tests::app::{App, Reply};
use callboard_tests::node::{Node, Setup, document};
use serde_json::{Value, json};

use super::node_with_resiliency;

fn matching(codes: &str, most: i64) -> Value {
    let matching = json!({"httpStatusCodes": codes});
    let policy =
        json!({"policy": "constant", "duration": "10ms", "maxRetries": most, "matching": matching});
    json!({"policies": {"retries": {"listed": policy}}, "targets": {"apps": {"myapp": {"retry": "listed"}}}})
}

/// An app that answers `/status/<code>` with that code, under a policy for `codes`.
async fn node(codes: &str, most: i64) -> (App, Node) {
    let app = App::plain().await;
    app.on("/status/", async |call| {
        let code = call
            .path
            .rsplit('/')
            .next()
            .and_then(|code| code.parse().ok());
        Reply::status(code.expect("a code"))
    });
    let node = node_with_resiliency(&app, matching(codes, most)).await;
    (app, node)
}

/// The returned status, and how often the app was called.
async fn outcome(app: &App, node: &Node, code: u16) -> (u16, usize) {
    app.forget_calls();
    let response = node
        .get(&format!("/v1.0/invoke/myapp/method/status/{code}"))
        .send()
        .await;
    (response.status, app.count("/status/"))
}

const LISTED: &str = "100,101,102,200,304,403,505,501-503,509,546,547";

/// daprd/resiliency/apps/retrymatchinghttp.go
#[tokio::test]
async fn failures_with_a_listed_code_are_repeated_and_no_success_is() {
    let (app, node) = node(LISTED, 3).await;
    for code in [403, 501, 502, 503, 505, 509, 546, 547] {
        assert_eq!(outcome(&app, &node, code).await, (code, 4));
    }
    for code in [200, 204, 304, 404, 504, 548] {
        assert_eq!(outcome(&app, &node, code).await, (code, 1));
    }
}

/// daprd/resiliency/apps/retrymatchinghttp.go: one server sends only the status 101, another one
/// sends an interim status and then a response.
#[tokio::test]
async fn an_answer_of_101_is_a_failure_and_interim_ones_are_none() {
    let app = App::raw(json!({}), |path| {
        let response = match path {
            "/status/101" => "HTTP/1.1 101 Switching Protocols\r\n\r\n",
            "/status/102" => {
                "HTTP/1.1 102 Processing\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
            }
            _ => "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
        };
        response.into()
    })
    .await;
    let yaml = document("Resiliency", "codes", matching(LISTED, 3));
    let node = Setup::default()
        .app(&app)
        .resource("codes.yaml", &yaml)
        .ready()
        .await;
    for (code, status, count) in [(100, 200, 1), (102, 200, 1), (101, 101, 4)] {
        let path = format!("/status/{code}");
        let response = node
            .get(&format!("/v1.0/invoke/myapp/method{path}"))
            .send()
            .await;
        assert_eq!(
            (response.status, app.count(&path)),
            (status, count),
            "{code}"
        );
    }
}

/// daprd/resiliency/apps/retry/http.go
#[tokio::test]
async fn codes_are_listed_one_by_one_and_in_ranges() {
    for (codes, repeated, left) in [
        ("500", &[500][..], &[501, 404][..]),
        ("400-404,500", &[400, 402, 404, 500], &[405, 501]),
        (" 500 - 502 , 404", &[404, 500, 502], &[503]),
        ("", &[400, 404, 500, 599], &[200, 302]),
    ] {
        let (app, node) = node(codes, 2).await;
        for code in repeated {
            assert_eq!(outcome(&app, &node, *code).await, (*code, 3), "{codes:?}");
        }
        for code in left {
            assert_eq!(outcome(&app, &node, *code).await, (*code, 1), "{codes:?}");
        }
    }
}
