//! Activities and children at another app. The node of that app is a gateway, so it stores nothing.

use callboard_proto::taskhub::OrchestrationStatus;
use callboard_tests::node::Setup;
use callboard_tests::slots::Slot;
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::workflows::{Program, Work};
use serde_json::json;

use crate::stage::{dedicated_node, expect_purged};

#[tokio::test]
async fn activities_children_terminate_and_purge_reach_another_app() {
    let _slot = Slot::for_cluster().await;
    let (node, shop) = dedicated_node(Setup::new("shop")).await;
    let (_gateway, bank) = dedicated_node(
        Setup::new("bank")
            .arg("--role=gateway")
            .arg(format!("--join={}", node.peer())),
    )
    .await;
    let program = Program::samples().workflow("notify", |flow, input| {
        flow.begin(Work::activity("echo", input).on_app("bank"));
        Ok(json!("sent"))
    });
    let shop_worker = shop.worker(&program).await;

    // An activity outlives the end of its instance, and the search for problems keeps its wake-up.
    shop.run("notify", "note", json!(7)).await;
    eventually(TIMEOUT, "a problem", async || {
        node.find_problem("workflows-without-worker").await
    })
    .await;

    // Both wait for the first worker of the other app.
    shop.start(
        "call",
        "pay",
        json!({"name": "increment", "input": 1, "app": "bank"}),
    )
    .await
    .unwrap();
    shop.start(
        "parent",
        "order",
        json!({"name": "chain", "input": 3, "app": "bank", "id": "order"}),
    )
    .await
    .unwrap();
    bank.wait_status("order", OrchestrationStatus::Pending)
        .await;
    assert_eq!(
        shop.state("pay").await.workflow_status(),
        OrchestrationStatus::Running
    );
    let bank_worker = bank.worker(&Program::samples()).await;
    bank_worker.wait_activities("note", 1).await;
    assert_eq!(shop.output("pay").await, 2);
    assert_eq!(shop.output("order").await, 3);
    assert_eq!(bank_worker.inputs("pay"), [1]);
    assert_eq!(shop_worker.activities(), []);
    assert_eq!(bank.get("pay").await.unwrap(), None);
    assert_eq!(
        shop.for_app("bank")
            .state("order")
            .await
            .parent_app_id
            .as_deref(),
        Some("shop")
    );

    bank.start(
        "call",
        "refund",
        json!({"name": "fail", "input": "too late", "app": "shop"}),
    )
    .await
    .unwrap();
    assert_eq!(bank.failure("refund").await, "too late");

    shop.start("parent", "loan", json!({"name": "wait", "app": "bank"}))
        .await
        .unwrap();
    bank.wait_status("loan:0000", OrchestrationStatus::Running)
        .await;
    shop.terminate("loan").await.unwrap();
    assert_eq!(
        bank.wait_ended("loan:0000").await.workflow_status(),
        OrchestrationStatus::Terminated
    );
    assert_eq!(shop.purge("loan").await.unwrap(), 2);
    expect_purged(&node, "loan").await;
}
