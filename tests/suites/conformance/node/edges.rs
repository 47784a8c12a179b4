//! Unusual requests, files and stops that real programs cause.

use std::process::Command;

use callboard_tests::app::App;
use callboard_tests::grpc::common::{HttpExtension, InvokeRequest, InvokeResponse};
use callboard_tests::grpc::runtime::InvokeServiceRequest;
use callboard_tests::grpc::{ECHO, client, frame, ok_reply, start_echo_app};
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup};
use callboard_tests::raw::RawConnection;
use callboard_tests::wait::{TIMEOUT, eventually};
use rustix::fs::{Mode, OFlags};

#[tokio::test]
async fn a_grpc_app_gets_no_header_that_it_could_not_pass_on() {
    const ON_INVOKE: &str = "/dapr.proto.runtime.v1.AppCallback/OnInvoke";
    let app = start_echo_app().await;
    app.on(ON_INVOKE, |_| async {
        ok_reply(&InvokeResponse::default())
    });
    let node = Setup::default()
        .app(&app)
        .arg("--app-protocol=grpc")
        .ready()
        .await;
    node.post("/v1.0/invoke/myapp/method/m")
        .header("keep-alive", "timeout=5")
        .body("data")
        .send()
        .await
        .expect(200);
    let proxied = request(node.grpc(), "POST", ECHO)
        .h2()
        .header("content-type", "application/grpc");
    proxied
        .header("dapr-app-id", "myapp")
        .body(frame(&()))
        .send()
        .await
        .expect(200);
    for method in [ON_INVOKE, ECHO] {
        let call = app.calls_to(method).pop().expect("a call");
        for name in ["content-length", "keep-alive", "host"] {
            assert_eq!(call.header(name), None, "{name} in {method}");
        }
    }
}

#[tokio::test]
async fn json_in_a_query_reaches_the_app() {
    let app = App::plain().await;
    app.respond_with("/find", 200, "found");
    let node = Setup::default().app(&app).ready().await;
    let query = r#"q={"a":1}"#;
    let head = format!(
        "GET /v1.0/invoke/myapp/method/find?{query} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"
    );
    let found = RawConnection::connect(node.http())
        .await
        .exchange(head.as_bytes(), TIMEOUT)
        .await
        .expect("an answer");
    assert_eq!(found.status, 200);
    let http_extension = Some(HttpExtension {
        querystring: query.to_owned(),
        ..HttpExtension::default()
    });
    let message = Some(InvokeRequest {
        method: "find".to_owned(),
        http_extension,
        ..InvokeRequest::default()
    });
    let call = InvokeServiceRequest {
        id: "myapp".to_owned(),
        message,
    };
    client(&node)
        .await
        .invoke_service(call)
        .await
        .expect("an answer over gRPC");
    let queries: Vec<_> = app
        .calls_to("/find")
        .into_iter()
        .filter_map(|call| call.query)
        .collect();
    assert_eq!(queries, ["q={%22a%22:1}"; 2]);
}

#[tokio::test]
async fn the_log_goes_to_each_named_place_once() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("node.log");
    let node = Setup::default()
        .arg(format!("--log-file={}", file.display()))
        .arg(format!("--log-outputs=stderr,{}", file.display()))
        .args(&[
            "--log-file-max-size=1",
            "--actors-placement-startup-timeout=5s",
        ])
        .ready()
        .await;

    for log in [node.log(), std::fs::read_to_string(file).unwrap()] {
        assert_eq!(log.matches("does not rotate its log").count(), 1, "{log}");
    }
}

#[tokio::test]
async fn a_component_may_have_a_number_as_its_name_and_its_scope() {
    let store = "kind: Component\nmetadata: {name: 123}\nspec: {type: state.redis, version: v1}\nscopes: [7]\n";
    let node = Setup::new("7").resource("store.yaml", store).ready().await;
    node.get("/v1.0/state/123/key").send().await.expect(204);
}

#[tokio::test]
async fn with_few_files_the_grpc_port_keeps_many_silent_streams_and_they_do_not_fail_the_stop() {
    const STREAMS: usize = 100;
    let mut node = Setup::default()
        .wrapped_by(&["prlimit", "--nofile=1024:1024"])
        .ready()
        .await;
    let methods = [
        "/dapr.proto.runtime.v1.Dapr/SubscribeTopicEventsAlpha1",
        "/dapr.proto.runtime.v1.Dapr/SubscribeActorEventsAlpha1",
        "/dapr.proto.runtime.v1.Dapr/SubscribeConfiguration",
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    ];
    let mut open = Vec::new();
    for method in methods.into_iter().cycle().take(STREAMS) {
        let call = request(node.grpc(), "POST", method)
            .h2()
            .header("content-type", "application/grpc");
        let (call, sender) = call.chunked();
        open.push((tokio::spawn(call.open()), sender));
    }
    eventually(TIMEOUT, "all streams are open", async || {
        (node.metric("callboard_http_requests_in_flight").await >= STREAMS as u64).then_some(())
    })
    .await;
    node.terminate();
    assert_eq!(
        node.wait_exit(TIMEOUT).await.code(),
        Some(0),
        "{}",
        node.log()
    );
}

#[tokio::test]
async fn a_signal_while_the_node_reads_its_settings_is_an_orderly_stop() {
    for signal in [Node::interrupt, Node::terminate] {
        let directory = tempfile::tempdir().expect("a folder");
        let pipe = directory.path().join("config.yaml");
        assert!(
            Command::new("mkfifo")
                .arg(&pipe)
                .status()
                .expect("run mkfifo")
                .success()
        );
        let mut node = Setup::default()
            .arg(format!("--config={}", pipe.display()))
            .spawn();
        let _writer = eventually(
            TIMEOUT,
            "the node waits for its Configuration",
            async || {
                rustix::fs::open(
                    &pipe,
                    OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC,
                    Mode::empty(),
                )
                .ok()
            },
        )
        .await;
        signal(&node);
        assert_eq!(
            node.wait_exit(TIMEOUT).await.code(),
            Some(0),
            "{}",
            node.log()
        );
    }
}
