//! One cause gives one error, over HTTP and over gRPC: the same code and the same text.

use std::future::Future;

use callboard_tests::app::Reply;
use callboard_tests::grpc::common::InvokeRequest;
use callboard_tests::grpc::runtime::{
    ExecuteActorStateTransactionRequest, GetActorReminderRequest, InvokeServiceRequest,
    RegisterActorReminderRequest, RegisterActorTimerRequest, TransactionalActorStateOperation,
};
use callboard_tests::grpc::{Client, call, client, reason};
use callboard_tests::http::TestRequest;
use serde_json::json;
use tonic::{Code, Response, Status};

use crate::stage::{CAT, LOW, actor_path_prefix, stage, unique};

/// Sends both requests and compares the errors.
async fn same<T: std::fmt::Debug>(
    http: TestRequest,
    grpc: impl Future<Output = Result<Response<T>, Status>>,
    code: Code,
    error_code: &str,
) {
    let response = http.send().await;
    let refused = grpc.await.expect_err("an error");
    let json = response.json();
    assert_eq!(
        (json["errorCode"].as_str(), reason(&refused).as_str()),
        (Some(error_code), error_code),
        "{refused:?}"
    );
    assert_eq!(json["message"].as_str(), Some(refused.message()));
    assert_eq!(refused.code(), code, "{refused:?}");
}

fn reminder(kind: &str, id: &str, name: &str, due_time: &str) -> RegisterActorReminderRequest {
    let (actor_type, actor_id, name) = (kind.to_owned(), id.to_owned(), name.to_owned());
    let overwrite = Some(false);
    let due_time = due_time.to_owned();
    RegisterActorReminderRequest {
        actor_type,
        actor_id,
        name,
        due_time,
        overwrite,
        ..Default::default()
    }
}

async fn remind(
    client: &mut Client,
    request: RegisterActorReminderRequest,
) -> Result<Response<()>, Status> {
    client.register_actor_reminder(request).await
}

/// dapr.md 2, 11
#[tokio::test]
async fn a_failure_has_the_same_code_and_message_over_http_and_grpc() {
    let stage = stage().await;
    let (node, id) = (&stage.node, unique("errors"));
    let client = &mut client(node).await;
    stage
        .app
        .on(&actor_path_prefix(CAT, &id), |call| async move {
            Reply::status(if call.path.ends_with("/unknown") {
                404
            } else {
                500
            })
            .body("why")
        });
    let path = |kind: &str, rest: &str| format!("/v1.0/actors/{kind}/{id}/{rest}");

    for method in ["unknown", "broken"] {
        let http = node.post(&path(CAT, &format!("method/{method}")));
        same(
            http,
            client.invoke_actor(call(CAT, &id, method)),
            Code::Internal,
            "ERR_ACTOR_INVOKE_METHOD",
        )
        .await;
    }
    let http = node.post("/v1.0/actors/a%3Fb/x/method/m");
    same(
        http,
        client.invoke_actor(call("a?b", "x", "m")),
        Code::InvalidArgument,
        "ERR_BAD_REQUEST",
    )
    .await;
    let reserved = "dapr.internal.default.shop.workflow";
    let http = node.post(&format!("/v1.0/actors/{reserved}/x/method/m"));
    same(
        http,
        client.invoke_actor(call(reserved, "x", "m")),
        Code::PermissionDenied,
        "ERR_ACTOR_TYPE_RESERVED",
    )
    .await;

    let inactive = unique("inactive");
    let operation = TransactionalActorStateOperation {
        operation_type: "delete".to_owned(),
        key: "k".to_owned(),
        ..TransactionalActorStateOperation::default()
    };
    let transaction = |kind: &str| ExecuteActorStateTransactionRequest {
        actor_type: kind.to_owned(),
        actor_id: inactive.clone(),
        operations: vec![operation.clone()],
    };
    let body = json!([{"operation": "delete", "request": {"key": "k"}}]);
    for (kind, code, error_code) in [
        (CAT, Code::Internal, "ERR_ACTOR_INSTANCE_MISSING"),
        (
            "dapr.internal.x",
            Code::PermissionDenied,
            "ERR_ACTOR_TYPE_RESERVED",
        ),
    ] {
        let http = node
            .put(&format!("/v1.0/actors/{kind}/{inactive}/state"))
            .json(&body);
        same(
            http,
            client.execute_actor_state_transaction(transaction(kind)),
            code,
            error_code,
        )
        .await;
    }

    remind(client, reminder(CAT, &id, "there", "1h"))
        .await
        .expect("it is kept");
    for (kind, name, due, code, error_code) in [
        (
            CAT,
            "there",
            "1h",
            Code::AlreadyExists,
            "ERR_ACTOR_REMINDER_ALREADY_EXISTS",
        ),
        (
            CAT,
            "r",
            "soon",
            Code::Internal,
            "ERR_ACTOR_REMINDER_CREATE",
        ),
        (
            "nobody",
            "r",
            "1h",
            Code::PermissionDenied,
            "ERR_ACTOR_REMINDER_NON_HOSTED",
        ),
    ] {
        let http = node
            .put(&path(kind, &format!("reminders/{name}")))
            .json(&json!({"dueTime": due, "overwrite": false}));
        same(
            http,
            remind(client, reminder(kind, &id, name, due)),
            code,
            error_code,
        )
        .await;
    }
    let asked = GetActorReminderRequest {
        actor_type: CAT.to_owned(),
        actor_id: id.clone(),
        name: "none".to_owned(),
    };
    let http = node.get(&path(CAT, "reminders/none"));
    same(
        http,
        client.get_actor_reminder(asked),
        Code::NotFound,
        "ERR_ACTOR_REMINDER_NOT_FOUND",
    )
    .await;

    let timer = |kind: &str, period: &str| RegisterActorTimerRequest {
        actor_type: kind.to_owned(),
        actor_id: id.clone(),
        name: "t".to_owned(),
        period: period.to_owned(),
        ..RegisterActorTimerRequest::default()
    };
    for (kind, period) in [("nobody", "1s"), (CAT, "R0/PT1S")] {
        let http = node
            .put(&path(kind, "timers/t"))
            .json(&json!({"period": period}));
        same(
            http,
            client.register_actor_timer(timer(kind, period)),
            Code::Internal,
            "ERR_ACTOR_TIMER_CREATE",
        )
        .await;
    }
}

/// dapr.md 1, 11
#[tokio::test]
async fn an_invocation_that_reaches_no_app_fails_alike_over_http_and_grpc() {
    let node = &stage().await.node;
    let client = &mut client(node).await;
    for target in ["nowhere", "a.b.c"] {
        let message = Some(InvokeRequest {
            method: "m".to_owned(),
            ..InvokeRequest::default()
        });
        let asked = InvokeServiceRequest {
            id: target.to_owned(),
            message,
        };
        let http = node.post(&format!("/v1.0/invoke/{target}/method/m"));
        same(
            http,
            client.invoke_service(asked),
            Code::Internal,
            "ERR_DIRECT_INVOKE",
        )
        .await;
    }
}

/// actors/lock/call/reentry/pertype/grpc.go; dapr.md 4
#[tokio::test]
async fn a_chain_that_is_too_deep_is_refused_alike_over_http_and_grpc() {
    let stage = stage().await;
    let id = unique("deep");
    let (nested, own) = (client(&stage.node).await, id.clone());
    // Each entry makes the next call, and answers with the result of that call.
    stage.app.on(&actor_path_prefix(LOW, &id), move |outer| {
        let (mut nested, own) = (nested.clone(), own.clone());
        async move {
            let chain = outer
                .header("dapr-reentrancy-id")
                .expect("a chain")
                .to_owned();
            let mut asked = call(LOW, &own, "foo");
            asked
                .metadata
                .insert("dapr-reentrancy-id".to_owned(), chain);
            match Box::pin(nested.invoke_actor(asked)).await {
                Ok(response) => Reply::ok().body(response.into_inner().data),
                Err(status) => {
                    Reply::ok().body(format!("{:?}: {}", status.code(), status.message()))
                }
            }
        }
    });
    let response = client(&stage.node)
        .await
        .invoke_actor(call(LOW, &id, "foo"))
        .await
        .expect("an answer")
        .into_inner();
    assert_eq!(
        response.data,
        "ResourceExhausted: maximum stack depth exceeded"
    );
    assert_eq!(stage.app.count(&actor_path_prefix(LOW, &id)), 12);
}

/// dapr.md 2.2, 2.3: errors that have another text over gRPC.
#[tokio::test]
async fn some_errors_have_their_own_message_over_grpc() {
    let stage = stage().await;
    let (client, id) = (&mut client(&stage.node).await, unique("words"));
    let refused = client
        .invoke_actor(call(CAT, &id, "a?b"))
        .await
        .expect_err("a method like no other");
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(
        refused
            .message()
            .starts_with("invalid actor method: method contains forbidden character"),
        "{refused:?}"
    );
    for operation in ["", "merge"] {
        let operations = vec![TransactionalActorStateOperation {
            operation_type: operation.to_owned(),
            ..TransactionalActorStateOperation::default()
        }];
        let (actor_type, actor_id) = (CAT.to_owned(), id.clone());
        let asked = ExecuteActorStateTransactionRequest {
            actor_type,
            actor_id,
            operations,
        };
        let refused = client
            .execute_actor_state_transaction(asked)
            .await
            .expect_err("no such operation");
        assert_eq!(refused.code(), Code::Unimplemented);
        assert_eq!(
            refused.message(),
            format!("operation type {operation} not supported")
        );
    }
    let refused = client
        .invoke_actor(call("hosted-nowhere", &id, "m"))
        .await
        .expect_err("no app hosts it");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(
        refused.message().contains("did not find address for actor"),
        "{refused:?}"
    );
}
