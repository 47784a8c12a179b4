//! Apps that host actors over a stream they open: `SubscribeActorEventsAlpha1`.

use std::collections::HashMap;

use bytes::Bytes;
use callboard_proto::Duration as Span;
use callboard_tests::app::App;
use callboard_tests::grpc::runtime::subscribe_actor_events_request_alpha1::RequestType;
use callboard_tests::grpc::runtime::subscribe_actor_events_response_alpha1::ResponseType;
use callboard_tests::grpc::runtime::{
    ActorReentrancyConfig, InvokeActorRequest, RegisterActorReminderRequest,
    RegisterActorTimerRequest, SubscribeActorEventsRequestFailedAlpha1 as Failed,
    SubscribeActorEventsRequestInitialAlpha1 as Initial,
    SubscribeActorEventsRequestInvokeResponseAlpha1 as Invoked,
    SubscribeActorEventsRequestReminderResponseAlpha1 as Reminded,
};
use callboard_tests::grpc::{StreamHost, call, client};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use prost::Message;
use serde_json::json;
use tonic::Code;

use crate::stage::{CAT, DOG, stage};

fn initial() -> Initial {
    Initial {
        entities: vec![CAT.to_owned()],
        ..Initial::default()
    }
}

fn says(data: &str) -> Option<RequestType> {
    let data = Bytes::copy_from_slice(data.as_bytes());
    Some(RequestType::InvokeResponse(Invoked {
        data,
        ..Invoked::default()
    }))
}

async fn hosted(node: &Node, types: usize) {
    eventually(TIMEOUT, "the types are listed", async || {
        let listed = node.metadata().await["actorRuntime"]["activeActors"]
            .as_array()
            .map_or(0, Vec::len);
        (listed == types).then_some(())
    })
    .await;
}

fn deactivated(request: &ResponseType) -> Option<(String, String)> {
    if let ResponseType::DeactivateRequest(asked) = request {
        return Some((asked.actor_type.clone(), asked.actor_id.clone()));
    }
    None
}

/// actors/grpc/content_roundtrip.go, actors/metadata/host_grpc.go
#[tokio::test]
async fn the_types_of_a_stream_are_listed_and_called_with_data_and_content_type() {
    let node = Setup::default().ready().await;
    hosted(&node, 0).await;
    assert_eq!(
        node.metadata().await["actorRuntime"]["runtimeStatus"],
        "RUNNING"
    );
    let host = StreamHost::start(&node, initial(), |asked| match asked {
        ResponseType::InvokeRequest(asked) => {
            let metadata = HashMap::from([("content-type".to_owned(), "c/d".to_owned())]);
            let (data, error) = (asked.data.clone(), asked.method == "fail");
            Some(RequestType::InvokeResponse(Invoked {
                data,
                metadata,
                error,
                ..Invoked::default()
            }))
        }
        ResponseType::InitialResponse(_)
        | ResponseType::ReminderRequest(_)
        | ResponseType::TimerRequest(_)
        | ResponseType::DeactivateRequest(_) => None,
    });
    let host = host.await.expect("the stream is taken");
    hosted(&node, 1).await;
    let response = node
        .post("/v1.0/actors/cat/a/method/foo")
        .header("content-type", "a/b")
        .body("in")
        .send()
        .await;
    let response = response.expect(200);
    assert_eq!(
        (response.text().as_str(), response.header("content-type")),
        ("in", Some("c/d"))
    );
    let asked = host.requests();
    let [ResponseType::InvokeRequest(asked)] = &asked[..] else {
        panic!("{asked:?}")
    };
    assert_eq!(
        (
            asked.actor_type.as_str(),
            asked.actor_id.as_str(),
            asked.method.as_str()
        ),
        (CAT, "a", "foo")
    );
    assert_eq!(asked.metadata["content-type"], "a/b");
    assert!(
        !asked
            .metadata
            .keys()
            .any(|name| name.eq_ignore_ascii_case("dapr-reentrancy-id")),
        "it is off"
    );
    assert_eq!(
        node.metadata().await["actorRuntime"]["activeActors"],
        json!([{"type": CAT, "count": 1}])
    );
    // An error of the actor itself is a normal answer.
    let data = Bytes::from_static(b"why");
    let failed = client(&node)
        .await
        .invoke_actor(InvokeActorRequest {
            data,
            ..call(CAT, "a", "fail")
        })
        .await;
    assert_eq!(failed.expect("an answer").into_inner().data, "why");
}

/// actors/grpc/reentrancy.go
#[tokio::test]
async fn a_reentrant_type_gets_a_chain_of_its_own_with_each_call() {
    let node = Setup::default().ready().await;
    let reentrancy = Some(ActorReentrancyConfig {
        enabled: true,
        max_stack_depth: None,
    });
    let host = StreamHost::start(
        &node,
        Initial {
            reentrancy,
            ..initial()
        },
        |_| None,
    )
    .await
    .expect("it is taken");
    for _ in 0..2 {
        node.call(CAT, "a", "foo").await.expect(200);
    }
    let chains: Vec<_> = host
        .requests()
        .into_iter()
        .map(|asked| match asked {
            ResponseType::InvokeRequest(asked) => asked.metadata["Dapr-Reentrancy-Id"].clone(),
            other @ (ResponseType::InitialResponse(_)
            | ResponseType::ReminderRequest(_)
            | ResponseType::TimerRequest(_)
            | ResponseType::DeactivateRequest(_)) => panic!("{other:?}"),
        })
        .collect();
    assert!(
        chains.len() == 2 && !chains[0].is_empty() && chains[0] != chains[1],
        "{chains:?}"
    );
}

/// actors/grpc/deactivation.go
#[tokio::test]
async fn an_idle_actor_is_deactivated_over_the_stream() {
    let node = Setup::default().ready().await;
    let actor_idle_timeout = Some(Span {
        seconds: 1,
        nanos: 0,
    });
    let host = StreamHost::start(
        &node,
        Initial {
            actor_idle_timeout,
            ..initial()
        },
        |_| None,
    )
    .await;
    let host = host.expect("it is taken");
    node.call(CAT, "a", "foo").await.expect(200);
    let ended = host
        .wait_for(TIMEOUT, "the actor is ended", deactivated)
        .await;
    assert_eq!(ended, (CAT.to_owned(), "a".to_owned()));
}

/// actors/grpc/reminder_delivery.go, actors/grpc/timer.go
#[tokio::test]
async fn reminders_and_timers_come_over_the_stream() {
    let node = Setup::default().ready().await;
    let cancel = |asked: &ResponseType| {
        let wanted = matches!(asked, ResponseType::ReminderRequest(_));
        wanted.then(|| {
            RequestType::ReminderResponse(Reminded {
                cancel: true,
                ..Reminded::default()
            })
        })
    };
    let host = StreamHost::start(&node, initial(), cancel)
        .await
        .expect("it is taken");
    let mut client = client(&node).await;
    let (actor_type, actor_id, data) = (
        CAT.to_owned(),
        "a".to_owned(),
        Bytes::from_static(b"mydata"),
    );
    let reminder = RegisterActorReminderRequest {
        actor_type: actor_type.clone(),
        actor_id: actor_id.clone(),
        name: "r/1".replace('/', " "),
        due_time: "0s".to_owned(),
        period: "1s".to_owned(),
        data: data.clone(),
        ..RegisterActorReminderRequest::default()
    };
    client
        .register_actor_reminder(reminder)
        .await
        .expect("it is kept");
    let fired = |asked: &ResponseType| match asked {
        ResponseType::ReminderRequest(asked) => Some(asked.clone()),
        ResponseType::InitialResponse(_)
        | ResponseType::InvokeRequest(_)
        | ResponseType::TimerRequest(_)
        | ResponseType::DeactivateRequest(_) => None,
    };
    let fired = host.wait_for(TIMEOUT, "the reminder fires", fired).await;
    assert_eq!(
        (
            fired.name.as_str(),
            fired.due_time.as_str(),
            fired.period.as_str()
        ),
        ("r 1", "", "")
    );
    let json =
        <Vec<u8> as Message>::decode(&fired.data.expect("data").value[..]).expect("a BytesValue");
    assert_eq!(json, b"\"bXlkYXRh\"");
    // As over HTTP, a response that asks to cancel the reminder counts as a success and stops
    // nothing.
    eventually(TIMEOUT, "it fires again", async || {
        let firings = host
            .requests()
            .iter()
            .filter(|asked| matches!(asked, ResponseType::ReminderRequest(_)))
            .count();
        (firings > 1).then_some(())
    })
    .await;
    let timer = RegisterActorTimerRequest {
        actor_type,
        actor_id,
        name: "t".to_owned(),
        due_time: "0s".to_owned(),
        period: "10s".to_owned(),
        callback: "onTick".to_owned(),
        data,
        ttl: String::new(),
    };
    client
        .register_actor_timer(timer)
        .await
        .expect("it is kept");
    let ticked = |asked: &ResponseType| match asked {
        ResponseType::TimerRequest(asked) => Some(asked.clone()),
        ResponseType::InitialResponse(_)
        | ResponseType::InvokeRequest(_)
        | ResponseType::ReminderRequest(_)
        | ResponseType::DeactivateRequest(_) => None,
    };
    let ticked = host.wait_for(TIMEOUT, "the timer ticks", ticked).await;
    assert_eq!(
        (
            ticked.name.as_str(),
            ticked.callback.as_str(),
            ticked.period.as_str()
        ),
        ("t", "onTick", "10s")
    );
    assert!(ticked.data.is_some());
}

/// dapr.md 3.4: a firing that is answered with "not found" is not tried again; after any other
/// failure it is.
#[tokio::test]
async fn a_firing_that_is_answered_with_not_found_is_not_retried() {
    let node = Setup::default().ready().await;
    let fail = |asked: &ResponseType| match asked {
        ResponseType::ReminderRequest(asked) => {
            let code = if asked.actor_id == "nobody" {
                Code::NotFound
            } else {
                Code::Unknown
            } as u32;
            Some(RequestType::RequestFailed(Failed {
                code,
                message: "why".to_owned(),
                ..Failed::default()
            }))
        }
        ResponseType::InitialResponse(_)
        | ResponseType::InvokeRequest(_)
        | ResponseType::TimerRequest(_)
        | ResponseType::DeactivateRequest(_) => None,
    };
    let host = StreamHost::start(&node, initial(), fail)
        .await
        .expect("it is taken");
    for id in ["nobody", "busy"] {
        node.remind(CAT, id, "r", json!({"dueTime": "0s"})).await;
    }
    let firings = |id: &str| {
        let of = |asked: &&ResponseType| matches!(asked, ResponseType::ReminderRequest(asked) if asked.actor_id == id);
        host.requests().iter().filter(of).count()
    };
    eventually(TIMEOUT, "the other one is tried again", async || {
        (firings("busy") > 1).then_some(())
    })
    .await;
    assert_eq!(firings("nobody"), 1);
    let refused = node.call(CAT, "x", "m").await;
    refused.expect(200);
}

/// actors/metadata/host_grpc_noactors.go
#[tokio::test]
async fn a_stream_without_types_is_accepted() {
    let node = Setup::default().ready().await;
    let _host = StreamHost::start(&node, Initial::default(), |_| None)
        .await
        .expect("it is taken");
    let runtime = node.metadata().await["actorRuntime"].clone();
    assert_eq!(
        (
            runtime["runtimeStatus"].as_str(),
            runtime["hostReady"].as_bool()
        ),
        (Some("RUNNING"), Some(true))
    );
    assert!(runtime["activeActors"].as_array().is_none_or(Vec::is_empty));
}

/// actors/metadata/host_grpc_stream_rejected_on_http.go
#[tokio::test]
async fn an_app_that_speaks_http_opens_no_stream() {
    let stage = stage().await;
    let refused = StreamHost::start(&stage.node, initial(), |_| None)
        .await
        .err()
        .expect("it is refused");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    stage
        .node
        .call(CAT, "after-a-stream", "foo")
        .await
        .expect(200);
}

/// dapr.md 3.4: after the end of a stream, the app's process may still have its actors.
#[tokio::test]
async fn an_app_that_reconnects_deactivates_an_old_actor_before_its_next_call() {
    let node = Setup::default().ready().await;
    let first = StreamHost::start(&node, initial(), |_| says("first"))
        .await
        .expect("it is taken");
    assert_eq!(node.call(CAT, "a", "foo").await.expect(200).text(), "first");
    drop(first);
    hosted(&node, 0).await;
    let second = StreamHost::start(&node, initial(), |asked| match asked {
        ResponseType::InvokeRequest(_) => says("second"),
        ResponseType::InitialResponse(_)
        | ResponseType::ReminderRequest(_)
        | ResponseType::TimerRequest(_)
        | ResponseType::DeactivateRequest(_) => None,
    });
    let second = second.await.expect("it is taken");
    assert_eq!(
        node.call(CAT, "a", "foo").await.expect(200).text(),
        "second"
    );
    let asked = second.requests();
    assert!(
        matches!(
            &asked[..],
            [
                ResponseType::DeactivateRequest(_),
                ResponseType::InvokeRequest(_)
            ]
        ),
        "{asked:?}"
    );
}

/// dapr.md 3.4: with several streams, the newest one gets the new calls. The older one ends its
/// actors, and gets calls again when the newer one ends.
#[tokio::test]
async fn a_newer_stream_takes_a_type_and_leaves_it_to_the_older_one() {
    let node = Setup::default().ready().await;
    let older = StreamHost::start(&node, initial(), |asked| match asked {
        ResponseType::InvokeRequest(_) => says("older"),
        ResponseType::InitialResponse(_)
        | ResponseType::ReminderRequest(_)
        | ResponseType::TimerRequest(_)
        | ResponseType::DeactivateRequest(_) => None,
    });
    let older = older.await.expect("it is taken");
    assert_eq!(node.call(CAT, "a", "foo").await.expect(200).text(), "older");
    let newer = StreamHost::start(&node, initial(), |_| says("newer"))
        .await
        .expect("it is taken");
    assert_eq!(node.call(CAT, "a", "foo").await.expect(200).text(), "newer");
    assert_eq!(
        older.requests().iter().find_map(deactivated),
        Some((CAT.to_owned(), "a".to_owned()))
    );
    drop(newer);
    eventually(TIMEOUT, "the older one is asked again", async || {
        let response = node.call(CAT, "a", "foo").await;
        // A call that was being sent to the newer stream when that one ended has an unknown
        // outcome.
        if response.status == 500 && response.text().contains("the app's event stream has ended") {
            return None;
        }
        (response.expect(200).text() == "older").then_some(())
    })
    .await;
}

/// sdk-clients 1.5: the newer package for .NET opens a stream for each type.
#[tokio::test]
async fn types_with_a_stream_each_do_not_notice_each_other() {
    let node = Setup::default().ready().await;
    let (cats, dogs) = (
        StreamHost::hosting(&node, &[CAT]).await,
        StreamHost::hosting(&node, &[DOG]).await,
    );
    hosted(&node, 2).await;
    for kind in [CAT, DOG] {
        node.call(kind, "a", "foo").await.expect(200);
    }
    assert_eq!((cats.requests().len(), dogs.requests().len()), (1, 1));
    drop(cats);
    hosted(&node, 1).await;
    node.call(DOG, "a", "foo").await.expect(200);
    let asked = dogs.requests();
    assert!(
        asked.len() == 2
            && asked
                .iter()
                .all(|asked| matches!(asked, ResponseType::InvokeRequest(_))),
        "{asked:?}"
    );
}

/// When a stream breaks during a turn, the node cannot know whether the turn has run. It reports
/// that to the caller, and does not repeat the turn.
#[tokio::test]
async fn a_turn_whose_stream_breaks_has_an_unknown_outcome() {
    let node = Setup::default().ready().await;
    let host = StreamHost::start(&node, initial(), |_| {
        // This message answers no request, so the turn never gets a response.
        Some(RequestType::InitialRequest(Initial::default()))
    });
    let host = host.await.expect("it is taken");
    let call = {
        let request = node.post("/v1.0/actors/cat/a/method/foo");
        tokio::spawn(request.send())
    };
    eventually(TIMEOUT, "the app is asked", async || {
        (host.requests().len() == 1).then_some(())
    })
    .await;
    drop(host);
    let response = call.await.expect("sent").expect(500);
    assert!(
        response.text().contains("event stream has ended"),
        "{}",
        response.text()
    );
}

/// dapr.md 3.4, 7.3: a node that stops ends the actors, then the stream; the app may come again.
#[tokio::test]
async fn a_node_that_stops_ends_actors_and_stream() {
    let app = App::plain().await;
    let mut node = Setup::default()
        .app(&app)
        .arg("--app-protocol=grpc")
        .ready()
        .await;
    let host = StreamHost::start(&node, initial(), |_| None)
        .await
        .expect("it is taken");
    node.call(CAT, "a", "foo").await.expect(200);
    node.terminate();
    host.wait_for(TIMEOUT, "the actor is ended", deactivated)
        .await;
    let ended = host.wait_ended().await.expect("a status");
    assert_eq!(ended.code(), Code::Unavailable, "{ended:?}");
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
}
