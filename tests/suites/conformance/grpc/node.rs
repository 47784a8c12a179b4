//! The gRPC port itself: who may call, how large a message may be, and what the node reports about
//! itself.

use callboard_tests::app::App;
use callboard_tests::grpc::runtime::{
    GetMetadataRequest, InvokeActorRequest, SetMetadataRequest, ShutdownRequest,
};
use callboard_tests::grpc::{call, client, frame, metadata_value, reason};
use callboard_tests::http::request;
use callboard_tests::node::Setup;
use callboard_tests::wait::TIMEOUT;
use tonic::{Code, Request};

use crate::stage::{CAT, stage, unique};

/// daprd/metadata over gRPC; dapr.md 9.5
#[tokio::test]
async fn metadata_is_the_same_over_grpc_and_http() {
    let stage = stage().await;
    let (mut client, label) = (client(&stage.node).await, unique("label"));
    client
        .invoke_actor(call(CAT, &label, "foo"))
        .await
        .expect("an answer");
    let set = SetMetadataRequest {
        key: label.clone(),
        value: "v".to_owned(),
    };
    client.set_metadata(set).await.expect("it is set");
    let said = client
        .get_metadata(GetMetadataRequest {})
        .await
        .expect("an answer")
        .into_inner();
    let json = stage.node.metadata().await;
    assert_eq!(
        (said.id.as_str(), said.extended_metadata[&label].as_str()),
        ("myapp", "v")
    );
    assert_eq!(
        (
            json["extended"][&label].as_str(),
            json["runtimeVersion"].as_str()
        ),
        (Some("v"), Some(said.runtime_version.as_str()))
    );
    let runtime = said.actor_runtime.expect("a runtime");
    assert!(
        runtime.host_ready
            && runtime.placement == "placement: connected"
            && runtime.runtime_status == 2
    );
    for listed in [&said.active_actors_count, &runtime.active_actors] {
        assert!(
            listed.iter().any(|one| one.r#type == CAT && one.count > 0),
            "{listed:?}"
        );
    }
    assert_eq!(
        said.app_connection_properties.expect("an app").port,
        i32::from(stage.app.port())
    );
}

/// dapr.md 7.4
#[tokio::test]
async fn a_call_without_the_token_is_unauthenticated() {
    let node = Setup::default()
        .env("DAPR_API_TOKEN", "secret")
        .ready()
        .await;
    let mut client = client(&node).await;
    for token in [None, Some("wrong")] {
        let mut asked = Request::new(GetMetadataRequest {});
        if let Some(token) = token {
            asked
                .metadata_mut()
                .insert("dapr-api-token", token.parse().expect("a value"));
        }
        let refused = client
            .get_metadata(asked)
            .await
            .expect_err("it may not call");
        assert_eq!(
            (refused.code(), refused.message()),
            (Code::Unauthenticated, "Unauthorized")
        );
    }
    let mut asked = Request::new(GetMetadataRequest {});
    asked
        .metadata_mut()
        .insert("dapr-api-token", "secret".parse().expect("a value"));
    client.get_metadata(asked).await.expect("it may call");
}

/// dapr.md 0.4, 2.2
#[tokio::test]
async fn a_message_over_the_limit_is_refused_with_its_size() {
    let app = App::hosting(&[CAT]).await;
    let node = Setup::default()
        .app(&app)
        .arg("--max-body-size=1k")
        .ready()
        .await;
    let mut client = client(&node).await;
    let data = vec![b'x'; 2_048].into();
    let refused = client
        .invoke_actor(InvokeActorRequest {
            data,
            ..call(CAT, "a", "foo")
        })
        .await
        .expect_err("too large");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    let flag = "; --max-body-size sets the limit";
    assert_eq!(
        refused.message(),
        format!("grpc: received message larger than max (2064 vs. 1000){flag}")
    );
    app.respond_with("/actors/", 200, &"x".repeat(2_048));
    let refused = client
        .invoke_actor(call(CAT, "a", "foo"))
        .await
        .expect_err("too large");
    assert_eq!(
        refused.message(),
        format!("grpc: trying to send message larger than max (2051 vs. 1000){flag}")
    );
}

/// daprd/shutdown/api/gracefulgrpc.go and forcegrpc.go
#[tokio::test]
async fn a_shutdown_request_over_grpc_ends_the_node() {
    for (forced, code) in [(false, 0), (true, 1)] {
        let mut node = Setup::default().ready().await;
        let mut asked = Request::new(ShutdownRequest {});
        if forced {
            asked
                .metadata_mut()
                .insert("dapr-force-shutdown", "true".parse().expect("a value"));
        }
        client(&node)
            .await
            .shutdown(asked)
            .await
            .expect("an answer");
        assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(code));
    }
}

/// daprd/tracing/baggage/grpc.go, daprd/tracing/serviceinvocation/serviceinvocation.go
#[tokio::test]
async fn trace_and_baggage_are_forwarded_to_the_app_and_returned() {
    let stage = stage().await;
    let (mut client, id) = (client(&stage.node).await, unique("trace"));
    let mut asked = Request::new(call(CAT, &id, "foo"));
    // The trace 0af7651916cd43dd8448eb211c80319c in the binary form.
    let trace = tonic::metadata::MetadataValue::from_bytes(&[
        0, 0, 0x0a, 0xf7, 0x65, 0x19, 0x16, 0xcd, 0x43, 0xdd, 0x84, 0x48, 0xeb, 0x21, 0x1c, 0x80,
        0x31, 0x9c, 1, 0xb7, 0xad, 0x6b, 0x71, 0x69, 0x20, 0x33, 0x31, 2, 1,
    ]);
    asked.metadata_mut().insert_bin("grpc-trace-bin", trace);
    asked
        .metadata_mut()
        .insert("baggage", "k=v".parse().expect("a value"));
    let response = client.invoke_actor(asked).await.expect("an answer");
    assert_eq!(metadata_value(response.metadata(), "baggage"), Some("k=v"));
    let seen = stage
        .app
        .calls_to(&crate::stage::actor_path_prefix(CAT, &id))
        .pop()
        .expect("a call");
    assert!(
        seen.header("traceparent")
            .is_some_and(|parent| parent.contains("0af7651916cd43dd8448eb211c80319c"))
    );
    assert_eq!(seen.header("baggage"), Some("k=v"));
    let mut asked = Request::new(call(CAT, &id, "foo"));
    asked
        .metadata_mut()
        .insert("baggage", "invalid".parse().expect("a value"));
    let refused = client.invoke_actor(asked).await.expect_err("no baggage");
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.message().contains("invalid baggage header"));
}

/// dapr.md 9.1: a client that calls something the node does not offer gets an error that names it.
#[tokio::test]
async fn unsupported_methods_are_refused_by_name() {
    let stage = stage().await;
    for (method, part) in [
        ("ConverseAlpha1", "no conversation API"),
        ("Nonsense", "unknown method Nonsense"),
    ] {
        let path = format!("/dapr.proto.runtime.v1.Dapr/{method}");
        let call = request(stage.node.grpc(), "POST", &path)
            .h2()
            .header("content-type", "application/grpc+proto");
        let refused = call
            .body(frame(&GetMetadataRequest {}))
            .send()
            .await
            .expect(200);
        assert_eq!(refused.header("grpc-status"), Some("12"));
        let why = refused.header("grpc-message").unwrap_or_default();
        assert!(why.contains(part), "{why}");
    }
    request(stage.node.grpc(), "POST", "/x")
        .h2()
        .header("content-type", "application/json")
        .send()
        .await
        .expect(415);
}

/// sdk-clients 4, 5: clients that specify a format, and large metadata.
#[tokio::test]
async fn the_answer_has_the_content_type_of_the_request_and_metadata_may_be_large() {
    let stage = stage().await;
    let path = "/dapr.proto.runtime.v1.Dapr/GetMetadata";
    let call = request(stage.node.grpc(), "POST", path)
        .h2()
        .header("content-type", "application/grpc+proto");
    let response = call
        .header("x-large", &"x".repeat(60_000))
        .body(frame(&GetMetadataRequest {}))
        .send()
        .await
        .expect(200);
    assert_eq!(
        response.header("content-type"),
        Some("application/grpc+proto")
    );
    assert!(response.body.len() > 5);
}

/// dapr.md 0.4: tools can list the services by reflection.
#[tokio::test]
async fn reflection_lists_the_service() {
    let stage = stage().await;
    for version in ["v1", "v1alpha"] {
        // `list_services`, field 7, of a ServerReflectionRequest.
        let message = bytes::Bytes::from_static(b"\0\0\0\0\x03\x3a\x01*");
        let path = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
        let call = request(stage.node.grpc(), "POST", &path)
            .h2()
            .header("content-type", "application/grpc")
            .body(message);
        let response = call.send().await.expect(200);
        assert!(
            response.text().contains("dapr.proto.runtime.v1.Dapr"),
            "{version}: {:?}",
            response.headers
        );
    }
}

/// The metrics count calls over gRPC by method and status, and their errors together with those
/// over HTTP.
#[tokio::test]
async fn calls_are_counted_by_method_and_code() {
    let node = Setup::default().ready().await;
    let mut client = client(&node).await;
    client
        .get_metadata(GetMetadataRequest {})
        .await
        .expect("an answer");
    let refused = client
        .invoke_actor(call("a/b", "x", "m"))
        .await
        .expect_err("no such type");
    assert_eq!(reason(&refused), "ERR_BAD_REQUEST");
    let count = async |method: &str, status: &str| {
        let method = format!("/dapr.proto.runtime.v1.Dapr/{method}");
        let labels = format!("grpc_server_method=\"{method}\",grpc_server_status=\"{status}\"");
        node.metric(&format!("dapr_grpc_io_server_completed_rpcs{{{labels}}}"))
            .await
    };
    assert_eq!(
        (
            count("GetMetadata", "OK").await,
            count("InvokeActor", "InvalidArgument").await
        ),
        (1, 1)
    );
    assert_eq!(node.error_count("ERR_BAD_REQUEST").await, 1);
}
