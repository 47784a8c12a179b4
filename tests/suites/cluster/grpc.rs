//! gRPC through another node: calls of apps, streams that the nodes forward, and actors whose app
//! uses a stream.

use bytes::Bytes;
use callboard_proto::Any;
use callboard_tests::grpc::common::{InvokeRequest, InvokeResponse};
use callboard_tests::grpc::runtime::subscribe_actor_events_request_alpha1::RequestType;
use callboard_tests::grpc::runtime::subscribe_actor_events_response_alpha1::ResponseType;
use callboard_tests::grpc::runtime::{
    InvokeServiceRequest, SetMetadataRequest as Pair,
    SubscribeActorEventsRequestInitialAlpha1 as Initial,
    SubscribeActorEventsRequestInvokeResponseAlpha1 as Invoked,
};
use callboard_tests::grpc::{
    ECHO, StreamHost, call, client, frame, message, next_frame, ok_reply, refusal, start_echo_app,
};
use callboard_tests::http::request;
use callboard_tests::node::Setup;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;
use tonic::Code;

use crate::CAT;

#[tokio::test(flavor = "multi_thread")]
async fn a_grpc_app_is_reached_through_another_node_with_its_whole_answer() {
    let app = start_echo_app().await;
    app.on(
        "/dapr.proto.runtime.v1.AppCallback/OnInvoke",
        |call| async move {
            let asked: InvokeRequest = message(call.body);
            let refuses = asked.method == "fail";
            let answered = InvokeResponse {
                data: asked.data,
                content_type: asked.content_type,
            };
            if refuses {
                refusal(Code::Aborted, "no")
            } else {
                ok_reply(&answered)
            }
        },
    );
    let home = Setup::new("home")
        .app(&app)
        .args(&["--app-protocol=grpc"])
        .env("APP_API_TOKEN", "own")
        .ready()
        .await;
    let guest = Setup::new("guest")
        .arg(format!("--join={}", home.peer()))
        .env("APP_API_TOKEN", "the guest's");
    let guest = guest.ready().await;

    let asked = |method: &str| InvokeServiceRequest {
        id: "home".to_owned(),
        message: Some(InvokeRequest {
            method: method.to_owned(),
            data: Some(Any {
                type_url: "x/y.Z".to_owned(),
                value: b"in".to_vec(),
            }),
            ..InvokeRequest::default()
        }),
    };
    let mut client = client(&guest).await;
    let data = client
        .invoke_service(asked("a%2Fb"))
        .await
        .expect("an answer")
        .into_inner()
        .data
        .expect("data");
    assert_eq!(
        (data.type_url.as_str(), &data.value[..]),
        ("x/y.Z", &b"in"[..])
    );
    let parties = ["dapr-caller-app-id", "dapr-callee-app-id", "dapr-api-token"];
    let seen = app
        .calls_to("/dapr.proto.runtime.v1.AppCallback/OnInvoke")
        .pop()
        .expect("a call");
    assert_eq!(
        parties.map(|name| seen.header(name)),
        [Some("guest"), Some("home"), Some("own")]
    );
    let refused = client
        .invoke_service(asked("fail"))
        .await
        .expect_err("it refuses");
    assert_eq!((refused.code(), refused.message()), (Code::Aborted, "no"));
    guest
        .post("/v1.0/invoke/home/method/fail")
        .send()
        .await
        .expect(409);
    let head = guest
        .request("HEAD", "/v1.0/invoke/home/method/x")
        .body("in")
        .send()
        .await
        .expect(200);
    assert_eq!(head.text(), "");

    let call = request(guest.grpc(), "POST", ECHO)
        .h2()
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let (call, sender) = call.header("dapr-app-id", "home").chunked();
    let sent = |n: usize| {
        frame(&Pair {
            key: String::new(),
            value: n.to_string(),
        })
    };
    sender.send(sent(0)).await.expect("there is room");
    let mut body = call.open().await.expect("an answer").into_body();
    for n in 1..4 {
        assert_eq!(
            next_frame(&mut body).await.expect("a message"),
            sent(n - 1),
            "before the next one is sent"
        );
        sender.send(sent(n)).await.expect("there is room");
    }
    assert_eq!(next_frame(&mut body).await.expect("a message"), sent(3));
    drop(sender);
    let trailers = next_frame(&mut body).await.expect_err("trailers");
    assert_eq!(
        ["grpc-status", "x-end-bin"].map(|name| trailers[name].as_bytes()),
        [&b"10"[..], b"AAE"]
    );
    let seen = app.calls_to(ECHO).pop().expect("a call");
    assert_eq!(
        parties.map(|name| seen.header(name)),
        [Some("guest"), Some("home"), Some("own")]
    );
    assert_eq!(seen.header("callboard-proxied"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn actors_behind_a_stream_are_reached_through_every_node_and_move_with_it() {
    let home = Setup::new("home").sharing_types().ready().await;
    let guest = Setup::new("guest")
        .sharing_types()
        .arg(format!("--join={}", home.peer()))
        .ready()
        .await;
    let says = |name: &'static str| {
        move |asked: &ResponseType| match asked {
            ResponseType::InvokeRequest(_) => {
                let data = Bytes::from_static(name.as_bytes());
                Some(RequestType::InvokeResponse(Invoked {
                    data,
                    ..Invoked::default()
                }))
            }
            ResponseType::InitialResponse(_)
            | ResponseType::ReminderRequest(_)
            | ResponseType::TimerRequest(_)
            | ResponseType::DeactivateRequest(_) => None,
        }
    };
    let initial = || Initial {
        entities: vec![CAT.to_owned()],
        ..Initial::default()
    };
    let first = StreamHost::start(&home, initial(), says("home"))
        .await
        .expect("it is taken");
    for node in [&home, &guest] {
        let response = client(node)
            .await
            .invoke_actor(call(CAT, "a", "m"))
            .await
            .expect("an answer")
            .into_inner();
        assert_eq!(response.data, "home");
    }
    home.remind(CAT, "a", "r", json!({"dueTime": "0s"})).await;
    let fired =
        |asked: &ResponseType| matches!(asked, ResponseType::ReminderRequest(_)).then_some(());
    first.wait_for(TIMEOUT, "the reminder fires", fired).await;

    // The app ends, and starts again beside the other node.
    drop(first);
    let _second = StreamHost::start(&guest, initial(), says("guest"))
        .await
        .expect("it is taken");
    eventually(
        TIMEOUT,
        "the actor is served where its app is",
        async || {
            let response = client(&home).await.invoke_actor(call(CAT, "a", "m")).await;
            response
                .is_ok_and(|response| response.into_inner().data == "guest")
                .then_some(())
        },
    )
    .await;
}
