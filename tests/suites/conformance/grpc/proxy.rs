//! gRPC calls of services that only the app implements.

use callboard_tests::grpc::runtime::SetMetadataRequest as Pair;
use callboard_tests::grpc::{ECHO, frame, next_frame, start_echo_app};
use callboard_tests::http::request;
use callboard_tests::node::Setup;

use crate::stage::{node_without_app, plain_stage};

fn pair(value: &str) -> Pair {
    Pair {
        key: String::new(),
        value: value.to_owned(),
    }
}

/// daprd/serviceinvocation/grpc: proxied calls; dapr.md 1.9
#[tokio::test]
async fn a_stream_passes_message_by_message_both_ways_with_its_trailers() {
    let app = start_echo_app().await;
    let setup = Setup::default()
        .app(&app)
        .arg("--app-protocol=grpc")
        .env("APP_API_TOKEN", "of the app");
    let node = setup.ready().await;
    for name in ["dapr-app-id", "dapr-callee-app-id"] {
        let call = request(node.grpc(), "POST", ECHO)
            .h2()
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let (call, sender) = call
            .header(name, "myapp")
            .header("x-mine-bin", "AAI")
            .chunked();
        sender.send(frame(&pair("0"))).await.expect("there is room");
        let response = call.open().await.expect("an answer");
        assert_eq!(
            (
                response.headers()["x-own"].as_bytes(),
                response.status().as_u16()
            ),
            (&b"1"[..], 200)
        );
        let mut body = response.into_body();
        assert_eq!(
            next_frame(&mut body).await.expect("a message"),
            frame(&pair("0"))
        );
        for n in 1..5 {
            let message = frame(&pair(&n.to_string()));
            sender.send(message.clone()).await.expect("there is room");
            assert_eq!(
                next_frame(&mut body).await.expect("a message"),
                message,
                "before the next one is sent"
            );
        }
        drop(sender);
        let trailers = next_frame(&mut body).await.expect_err("trailers");
        let ends =
            ["grpc-status", "grpc-message", "x-end-bin"].map(|name| trailers[name].as_bytes());
        assert_eq!(ends, [&b"10"[..], b"done", b"AAE"]);
        let seen = app.calls_to(ECHO).pop().expect("a call");
        assert_eq!(
            (seen.header("x-mine-bin"), seen.header("dapr-api-token")),
            (Some("AAI"), Some("of the app"))
        );
        assert_eq!(
            (seen.header(name), seen.header("te")),
            (None, Some("trailers"))
        );
    }
}

/// dapr.md 1.9
#[tokio::test]
async fn a_call_without_an_app_id_fails_and_names_the_missing_metadata() {
    let node = node_without_app().await;
    let call = |app: Option<&str>| {
        let call = request(node.grpc(), "POST", ECHO)
            .h2()
            .header("content-type", "application/grpc")
            .body(frame(&pair("")));
        app.into_iter()
            .fold(call, |call, app| call.header("dapr-app-id", app))
    };
    let refused = call(None).send().await.expect(200);
    assert_eq!(refused.header("grpc-status"), Some("2"));
    assert!(
        refused
            .header("grpc-message")
            .is_some_and(|why| why.contains("required metadata dapr-callee-app-id"))
    );
    let refused = call(Some("myapp")).send().await.expect(200);
    assert_eq!(
        refused.header("grpc-status"),
        Some("14"),
        "{:?}",
        refused.headers
    );
}

/// An app with HTTP/1.1 cannot be called in this way, and the error says what to do.
#[tokio::test]
async fn a_call_to_an_http_app_fails_and_names_the_protocol_flag() {
    let node = &plain_stage().await.node;
    let call = request(node.grpc(), "POST", ECHO)
        .h2()
        .header("content-type", "application/grpc");
    let refused = call
        .header("dapr-app-id", "myapp")
        .body(frame(&pair("")))
        .send()
        .await
        .expect(200);
    assert_eq!(refused.header("grpc-status"), Some("9"));
    assert!(
        refused
            .header("grpc-message")
            .is_some_and(|why| why.contains("--app-protocol grpc")),
        "{:?}",
        refused.headers
    );
}
