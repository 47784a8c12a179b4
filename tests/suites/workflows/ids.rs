//! When the id of an instance may be used again.

use callboard_proto::taskhub::{CreateInstanceRequest, OrchestrationStatus};
use callboard_tests::workflows::{Program, TaskHub, Work, outline};
use serde_json::{Value, json};
use tonic::Code;

use crate::stage::{expect_refusal, stage, stage_with};

#[tokio::test]
async fn an_id_is_free_again_when_its_instance_has_ended() {
    let hub = &stage().await.hub;
    let start = async || hub.start("wait", "reused", Value::Null).await;
    let (one, other) = tokio::join!(start(), start());
    assert_ne!(one.is_ok(), other.is_ok(), "{one:?}");
    assert_eq!(
        expect_refusal(
            one.and(other),
            "an active workflow with ID 'reused' already exists"
        ),
        Code::AlreadyExists
    );
    hub.raise("reused", "go", json!(1)).await.unwrap();
    assert_eq!(hub.output("reused").await, 1);

    let unique = CreateInstanceRequest {
        enforce_unique_instance_id: true,
        ..TaskHub::start_request("echo", "reused", json!(2))
    };
    assert_eq!(
        expect_refusal(hub.create(unique).await, "reused"),
        Code::AlreadyExists
    );
    assert_eq!(hub.run("echo", "reused", json!(3)).await, 3);
    assert_eq!(outline(&hub.history("reused").await), "WS ES EC");
}

#[tokio::test]
async fn an_id_may_have_any_characters() {
    let hub = &stage().await.hub;
    for id in ["a/b c||d::é\0?", &"long".repeat(100)] {
        assert_eq!(
            hub.run("parent", id, json!({"name": "chain", "input": 1}))
                .await,
            1
        );
        assert_eq!(hub.purge(id).await.unwrap(), 2);
    }
}

#[tokio::test]
async fn a_child_cannot_take_the_id_of_another_instance() {
    let hub = &stage().await.hub;
    hub.start("wait", "occupied", Value::Null).await.unwrap();
    hub.start(
        "parent",
        "intruder",
        json!({"name": "echo", "id": "occupied"}),
    )
    .await
    .unwrap();
    assert!(hub.failure("intruder").await.contains("already exists"));
    assert_eq!(hub.purge("intruder").await.unwrap(), 1);
    hub.raise("occupied", "go", json!("unharmed"))
        .await
        .unwrap();
    assert_eq!(hub.output("occupied").await, "unharmed");
}

#[tokio::test]
async fn a_running_child_keeps_the_id_of_its_parent_and_a_purged_one_does_not() {
    let program = Program::default().workflow("abandon", |flow, _| {
        flow.begin(Work::child("wait", Value::Null).id("abandoned"));
        flow.event("go")
    });
    let hub = &stage_with(program).await.hub;
    hub.start("abandon", "leaver", Value::Null).await.unwrap();
    hub.wait_status("abandoned", OrchestrationStatus::Running)
        .await;
    hub.raise("leaver", "go", Value::Null).await.unwrap();
    hub.output("leaver").await;
    let again = hub.start("echo", "leaver", Value::Null).await;
    expect_refusal(again.clone(), "cannot recreate workflow with ID 'leaver'");
    assert_eq!(
        expect_refusal(again, "child workflow 'abandoned'"),
        Code::AlreadyExists
    );

    hub.terminate("abandoned").await.unwrap();
    assert_eq!(hub.purge("abandoned").await.unwrap(), 1);
    assert_eq!(hub.run("echo", "leaver", json!(2)).await, 2);
}
