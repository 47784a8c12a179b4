//! Event streams through the app channel: turns that are answered, turns that are lost, and types
//! that change their stream.

use std::time::Duration;

use callboard_base::tasks::Tasks;
use callboard_dapr::actor_config::ActorTypeConfig;
use callboard_http::client::http1::ALWAYS_OPEN;
use callboard_proto::dapr::runtime::subscribe_actor_events_request_alpha1::RequestType;
use callboard_proto::dapr::runtime::subscribe_actor_events_response_alpha1::ResponseType;
use callboard_proto::dapr::runtime::{
    SubscribeActorEventsRequestDeactivateResponseAlpha1 as Deactivated,
    SubscribeActorEventsRequestInvokeResponseAlpha1 as Invoked,
};
use http::Method;

use super::*;
use crate::metrics::AppCalls;
use crate::{AppView, ChannelLimits};

fn channel(tasks: &Tasks) -> AppChannel {
    let limits = ChannelLimits {
        head: 4_096,
        metadata: 1 << 20,
        body: 1 << 20,
        message: 4_096,
        response: Duration::from_secs(60),
    };
    AppChannel::start(None, "own", None, tasks, limits, AppCalls::default())
}

fn types(names: &[&str]) -> HostedTypes {
    HostedTypes::new(
        names
            .iter()
            .map(|name| ((*name).into(), ActorTypeConfig::default()))
            .collect(),
        Vec::new(),
    )
}

fn request(method: Method, path: &str) -> Request<Bytes> {
    Request::builder()
        .method(method)
        .uri(path)
        .body(Bytes::from_static(b"asked"))
        .unwrap()
}

fn meow() -> Request<Bytes> {
    request(Method::PUT, "/actors/cat/felix/method/meow")
}

fn hosted(view: &AppView) -> Vec<String> {
    view.hosted
        .iter()
        .flat_map(|hosted| hosted.types.keys())
        .map(ToString::to_string)
        .collect()
}

/// Receives the next request of a stream, and responds to it.
async fn answer(
    responses: &StreamResponses,
    asked: &mut mpsc::Receiver<ToApp>,
    with: &'static str,
) {
    let request_type = match asked.recv().await.and_then(|asked| asked.response_type) {
        Some(ResponseType::InvokeRequest(asked)) => {
            let data = Bytes::from_static(with.as_bytes());
            RequestType::InvokeResponse(Invoked {
                id: asked.id,
                data,
                ..Invoked::default()
            })
        }
        Some(ResponseType::DeactivateRequest(asked)) => {
            RequestType::DeactivateResponse(Deactivated { id: asked.id })
        }
        other => panic!("{other:?}"),
    };
    responses.deliver(FromApp {
        request_type: Some(request_type),
    });
}

#[tokio::test]
async fn turns_go_over_the_stream_of_their_type_and_are_lost_when_it_ends() {
    let tasks = Tasks::new();
    let app = channel(&tasks);
    assert!(!app.may_host());
    assert!(matches!(
        app.call_gated(meow(), ALWAYS_OPEN).await,
        Err(Error::NotSent(_))
    ));
    let (responses, mut asked) = app.host_over_stream(types(&["cat"])).unwrap();
    assert!(
        app.may_host() && hosted(&app.watch().borrow()) == ["cat"] && app.watch().borrow().healthy
    );
    let (answered, ()) = tokio::join!(
        app.call_gated(meow(), ALWAYS_OPEN),
        answer(&responses, &mut asked, "purr")
    );
    assert_eq!(answered.unwrap().body(), "purr");

    let cut = async {
        assert!(asked.recv().await.is_some());
        drop(responses);
    };
    let (lost, ()) = tokio::join!(app.call_gated(meow(), ALWAYS_OPEN), cut);
    assert!(
        matches!(lost, Err(Error::Lost(_))),
        "the app may have run it"
    );
    assert!(
        asked.recv().await.is_none(),
        "the app sees the end of the stream"
    );
    assert!(app.watch().borrow().hosted.is_none());
    tasks.join().await;
}

#[tokio::test]
async fn nothing_is_sent_through_a_closed_gate() {
    let tasks = Tasks::new();
    let app = channel(&tasks);
    let (_responses, mut asked) = app.host_over_stream(types(&["cat"])).unwrap();
    assert!(matches!(
        app.call_gated(meow(), &|| false).await,
        Err(Error::Forbidden)
    ));
    assert!(asked.try_recv().is_err());
    tasks.join().await;
}

#[tokio::test]
async fn a_newer_stream_serves_the_type_after_the_older_one_has_ended_its_instance() {
    let tasks = Tasks::new();
    let app = channel(&tasks);
    let (first, mut of_first) = app.host_over_stream(types(&["cat", "dog"])).unwrap();
    let (answered, ()) = tokio::join!(
        app.call_gated(meow(), ALWAYS_OPEN),
        answer(&first, &mut of_first, "first")
    );
    assert_eq!(answered.unwrap().body(), "first");
    let before = app.watch().borrow().streams.clone();

    let (second, mut of_second) = app.host_over_stream(types(&["cat"])).unwrap();
    let after = app.watch().borrow().streams.clone();
    assert!(before["cat"] != after["cat"] && before["dog"] == after["dog"]);
    let end = request(Method::DELETE, "/actors/cat/felix");
    let (ended, ()) = tokio::join!(
        app.call_ignoring_health(end),
        answer(&first, &mut of_first, "")
    );
    assert!(ended.unwrap().status().is_success());
    let (answered, ()) = tokio::join!(
        app.call_gated(meow(), ALWAYS_OPEN),
        answer(&second, &mut of_second, "second")
    );
    assert_eq!(answered.unwrap().body(), "second");

    drop(second);
    let again = app.watch().borrow().streams.clone();
    assert!(
        again["cat"] == before["cat"],
        "the host sees the change, and ends its instances of the type"
    );
    let (answered, ()) = tokio::join!(
        app.call_gated(meow(), ALWAYS_OPEN),
        answer(&first, &mut of_first, "first again")
    );
    assert_eq!(answered.unwrap().body(), "first again");
    tasks.join().await;
}

#[tokio::test]
async fn a_request_that_is_too_large_is_refused_and_the_stream_stays_open() {
    let tasks = Tasks::new();
    let app = channel(&tasks);
    let (responses, mut asked) = app.host_over_stream(types(&["cat"])).unwrap();
    let large = meow().map(|_| Bytes::from(vec![0; 1 << 20]));
    assert!(matches!(
        app.call_gated(large, ALWAYS_OPEN).await,
        Err(Error::Invalid(_))
    ));
    let (answered, ()) = tokio::join!(
        app.call_gated(meow(), ALWAYS_OPEN),
        answer(&responses, &mut asked, "purr")
    );
    assert_eq!(answered.unwrap().body(), "purr");
    tasks.join().await;
}

#[tokio::test]
async fn an_app_that_is_called_over_http_cannot_open_a_stream() {
    let tasks = Tasks::new();
    let limits = ChannelLimits {
        head: 4_096,
        metadata: 1 << 20,
        body: 1 << 20,
        message: 1 << 20,
        response: Duration::from_secs(60),
    };
    let app = AppChannel::start(
        Some(callboard_config::AppConfig::new(1)),
        "own",
        None,
        &tasks,
        limits,
        AppCalls::default(),
    );
    assert!(app.host_over_stream(types(&["cat"])).is_err());
    tasks.join().await;
}
