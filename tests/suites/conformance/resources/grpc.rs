//! Policies for calls over gRPC, and for calls of services that only the app implements.

use bytes::Bytes;
use callboard_tests::app::{App, Reply};
use callboard_tests::grpc::common::{HttpExtension, InvokeRequest, InvokeResponse};
use callboard_tests::grpc::runtime::InvokeServiceRequest;
use callboard_tests::grpc::{ECHO, client, frame, message, next_frame, ok_reply};
use callboard_tests::http::{TestRequest, request};
use callboard_tests::node::{Node, Setup, document};
use serde_json::json;
use tonic::Code;

const ON_INVOKE: &str = "/dapr.proto.runtime.v1.AppCallback/OnInvoke";
/// A method of the app's own service, with the messages of `OnInvoke`.
const OWN_METHOD: &str = "/shop.Orders/Invoke";

/// An app that ends each call with the code that the method names, under a policy for `codes` with
/// two retries.
async fn node(codes: &str) -> (App, Node) {
    let app = App::plain().await;
    let ends = |code: &str| {
        Reply::ok()
            .header("content-type", "application/grpc")
            .header("grpc-status", code)
    };
    for method in [ON_INVOKE, OWN_METHOD] {
        app.on(method, move |call| async move {
            let request: InvokeRequest = message(call.body);
            match request.method.as_str() {
                "0" => ok_reply(&InvokeResponse::default()),
                code => ends(code),
            }
        });
    }
    let matching = json!({"gRPCStatusCodes": codes, "httpStatusCodes": "500-599"});
    let policy =
        json!({"policy": "constant", "duration": "10ms", "maxRetries": 2, "matching": matching});
    let spec = json!({"policies": {"retries": {"DefaultRetryPolicy": policy}}});
    let yaml = document("Resiliency", "codes", spec);
    let node = Setup::default()
        .app(&app)
        .arg("--app-protocol=grpc")
        .resource("codes.yaml", &yaml)
        .ready()
        .await;
    (app, node)
}

/// A request of a client to the app's own service.
fn passed(node: &Node, path: &str) -> TestRequest {
    let call = request(node.grpc(), "POST", path)
        .h2()
        .header("content-type", "application/grpc");
    call.header("te", "trailers").header("dapr-app-id", "myapp")
}

fn asks(method: &str) -> InvokeRequest {
    InvokeRequest {
        method: method.to_owned(),
        ..InvokeRequest::default()
    }
}

/// The final status of a proxied call, and how often the app was called.
async fn outcome(app: &App, node: &Node, code: &str) -> (String, usize) {
    app.forget_calls();
    let response = passed(node, OWN_METHOD)
        .body(frame(&asks(code)))
        .send()
        .await
        .expect(200);
    // A successful call has its status after its message.
    (
        response.header("grpc-status").unwrap_or("0").to_owned(),
        app.count(OWN_METHOD),
    )
}

/// daprd/resiliency/apps/retry/grpc.go, retrymatchinggrpc.go: codes that no list can contain are
/// returned unchanged.
#[tokio::test]
async fn proxied_calls_are_retried_for_listed_codes() {
    let (app, node) = node("1-3,5,14").await;
    for code in ["1", "2", "3", "5", "14"] {
        assert_eq!(outcome(&app, &node, code).await, (code.to_owned(), 3));
    }
    for code in ["0", "4", "6", "13", "20"] {
        assert_eq!(outcome(&app, &node, code).await, (code.to_owned(), 1));
    }
}

/// The same list applies to calls of the API.
#[tokio::test]
async fn invocations_of_a_grpc_app_are_repeated_for_listed_codes() {
    let (app, node) = node("14").await;
    let mut client = client(&node).await;
    for (code, count) in [("14", 3), ("5", 1)] {
        app.forget_calls();
        let message = InvokeRequest {
            http_extension: Some(HttpExtension::default()),
            ..asks(code)
        };
        let asked = InvokeServiceRequest {
            id: "myapp".to_owned(),
            message: Some(message),
        };
        let status = client
            .invoke_service(asked)
            .await
            .expect_err("the app fails");
        assert_eq!(
            (status.code(), app.count(ON_INVOKE)),
            (Code::from_i32(code.parse().expect("a code")), count)
        );
    }
}

/// daprd/resiliency/apps/retry/proxy.go
#[tokio::test]
async fn calls_of_an_unknown_service_are_repeated_also_when_the_status_comes_last() {
    let (app, node) = node("14").await;
    app.on(ECHO, async |_| {
        Reply::ok()
            .header("content-type", "application/grpc")
            .trailer("grpc-status", "14")
            .trailer("grpc-message", "no")
    });
    let call = passed(&node, ECHO).body(frame(&asks("any")));
    let mut body = call.open().await.expect("an answer").into_body();
    assert_eq!(
        next_frame(&mut body).await.expect_err("trailers")["grpc-message"],
        "no"
    );
    assert_eq!(app.count(ECHO), 3);
    app.forget_calls();
    app.on(ECHO, async |call| {
        ok_reply(&asks("well")).header("x-length", &call.body.len().to_string())
    });
    let sent = frame(&asks("any"));
    let response = passed(&node, ECHO)
        .body(sent.clone())
        .send()
        .await
        .expect(200);
    assert_eq!(
        response.header("x-length"),
        Some(sent.len().to_string().as_str())
    );
    assert_eq!((response.body, app.count(ECHO)), (frame(&asks("well")), 1));
}

/// dapr.md 1.9: a call that cannot be sent twice must say so.
#[tokio::test]
async fn a_call_that_is_marked_as_a_stream_passes_under_a_retry_policy() {
    let (app, node) = node("14").await;
    app.on(ECHO, async |call| {
        ok_reply(&asks(&call.body.len().to_string()))
    });
    let messages = || Bytes::from([frame(&asks("one")), frame(&asks("two"))].concat());
    let refused = passed(&node, ECHO)
        .body(messages())
        .send()
        .await
        .expect(200);
    assert_eq!(
        (refused.header("grpc-status"), app.count(ECHO)),
        (Some("9"), 0)
    );
    let response = passed(&node, ECHO)
        .header("dapr-stream", "true")
        .body(messages())
        .send()
        .await
        .expect(200);
    assert_eq!(response.body, frame(&asks(&messages().len().to_string())));
}
