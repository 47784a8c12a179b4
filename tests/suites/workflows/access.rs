//! Who reaches the workflows of an app: policies, namespaces, the token, and the rules of the API.

use callboard_proto::taskhub::{
    CreateInstanceRequest, GetInstanceRequest, ListInstanceIDsRequest, OrchestrationStatus,
    RerunWorkflowFromEventRequest, TaskRouter,
};
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::slots::Slot;
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::workflows::{Program, TaskHub, Work};
use serde_json::{Value, json};
use tonic::Code;

use crate::stage::{API, HOUR, dedicated_node, expect_refusal};

const DENIED: &str = "access denied by workflow access policy";

/// Lets `shop` run `echo`, and do these operations with `wait`.
fn policy(operations: &[&str]) -> String {
    let workflows = json!([{"name": "echo", "operations": ["schedule"]}, {"name": "wa*", "operations": operations}]);
    let rule = json!({"callers": [{"appID": "shop"}], "workflows": workflows, "activities": [{"name": "echo"}]});
    document("WorkflowAccessPolicy", "guard", json!({"rules": [rule]}))
}

/// `queued-parent` starts a child at `bank` in the place of an ended instance, after an event for
/// that instance.
///
/// A terminated parent gives up a start that finds no node of its app. This start is not tried
/// before the event has left.
fn shop_program() -> Program {
    Program::samples().workflow("queued-parent", |flow, id| {
        let id = id.as_str().expect("the id of the child");
        flow.begin(Work::event(id, "first").on_app("bank"));
        flow.run(Work::child("wait", Value::Null).id(id).on_app("bank"))
    })
}

/// It claims to come from `bank` itself.
fn forged_router(namespace: &str) -> Option<TaskRouter> {
    let target_app_namespace = Some(namespace.to_owned());
    Some(TaskRouter {
        source_app_id: "bank".into(),
        target_app_id: Some("bank".into()),
        target_app_namespace,
    })
}

/// The caller's node owns all instances, and has no policy.
#[tokio::test]
async fn an_app_reaches_only_what_the_policy_of_another_allows_and_no_other_namespace() {
    let _slot = Slot::for_cluster().await;
    let (node, shop) = dedicated_node(Setup::new("shop")).await;
    let gateway = || {
        Setup::new("bank")
            .arg("--role=gateway")
            .arg(format!("--join={}", node.peer()))
    };
    let ((mut guarded, bank), (_open, foreign)) = tokio::join!(
        dedicated_node(gateway().resource("policy.yaml", &policy(&["schedule", "get", "raise"]))),
        dedicated_node(gateway().env("NAMESPACE", "other")),
    );
    assert_eq!(
        guarded.metadata().await["workflowAccessPolicies"],
        json!([{"name": "guard"}])
    );
    let _shop_worker = shop.worker(&shop_program()).await;
    let _bank_worker = bank.worker(&Program::samples()).await;
    bank.start("sleep", "secret", json!(HOUR)).await.unwrap();

    workflows_obey_the_policy(&shop, &bank).await;
    guarded.wait_log("Terminate", TIMEOUT).await;
    bank.raise("ended:0000", "go", json!(1)).await.unwrap();
    assert_eq!(bank.output("ended:0000").await, 1);
    shop.start("parent", "stopped", json!({"name": "wait", "app": "bank"}))
        .await
        .unwrap();
    bank.wait_status("stopped:0000", OrchestrationStatus::Running)
        .await;
    node.post("/cluster/v1/workflow/terminate?app=shop&id=stopped")
        .send()
        .await;
    bank.wait_status("stopped:0000", OrchestrationStatus::Terminated)
        .await;
    clients_obey_the_policy(&node, &shop.for_app("bank")).await;
    another_namespace_is_closed(&foreign).await;

    guarded.write_resource("policy.yaml", &policy(&["pause"]));
    eventually(TIMEOUT, "the new policy counts", async || {
        shop.for_app("bank").suspend("loan").await.ok()
    })
    .await;
    guarded.write_resource("policy.yaml", &policy(&["pause", "reed"]));
    guarded
        .wait_log("WorkflowAccessPolicy cannot be used", TIMEOUT)
        .await;
    expect_refusal(shop.for_app("bank").get("loan").await, DENIED);

    guarded.kill();
    guarded.respawn();
    assert!(
        !guarded.wait_exit(TIMEOUT).await.success(),
        "a broken policy stops the start"
    );
    // Otherwise gossip could report the crash after the next start, when the event has left and the
    // child has not.
    node.wait_peer_down(&guarded, TIMEOUT).await;
    assert_eq!(
        expect_refusal(
            shop.for_app("bank").get("secret").await,
            "no node of the app 'bank'"
        ),
        Code::Unavailable
    );
    shop.start("parent", "early", json!({"name": "chain", "app": "bank"}))
        .await
        .unwrap();
    // The start of this child leaves together with its termination, and the policy allows only the
    // start.
    shop.start("queued-parent", "both", json!("ended:0000"))
        .await
        .unwrap();
    shop.terminate("both").await.unwrap();
    guarded.write_resource("policy.yaml", &policy(&["schedule"]));
    guarded.respawn();
    assert!(
        shop.failure("early").await.contains(DENIED),
        "the child has waited for the policy"
    );
    bank.wait_status("ended:0000", OrchestrationStatus::Running)
        .await;
}

async fn workflows_obey_the_policy(shop: &TaskHub, bank: &TaskHub) {
    for (workflow, denied) in [("call", "increment"), ("parent", "chain")] {
        assert_eq!(
            shop.run(
                workflow,
                workflow,
                json!({"name": "echo", "input": 7, "app": "bank"})
            )
            .await,
            7
        );
        shop.start(workflow, denied, json!({"name": denied, "app": "bank"}))
            .await
            .unwrap();
        assert!(shop.failure(denied).await.contains(DENIED));
    }
    assert_eq!(bank.get("chain:0000").await.unwrap(), None);
    assert_eq!(bank.run("chain", "own", json!(1)).await, 1);

    // The right to start a child is no right to delete it or to end it.
    assert_eq!(shop.purge("parent").await.unwrap(), 1);
    assert_eq!(bank.output("parent:0000").await, 7);
    shop.start("parent", "ended", json!({"name": "wait", "app": "bank"}))
        .await
        .unwrap();
    bank.wait_status("ended:0000", OrchestrationStatus::Running)
        .await;
    shop.terminate("ended").await.unwrap();
}

async fn clients_obey_the_policy(node: &Node, at_bank: &TaskHub) {
    at_bank.start("wait", "loan", Value::Null).await.unwrap();
    at_bank.raise("loan", "other", Value::Null).await.unwrap();
    let router = || forged_router("default");
    let start = CreateInstanceRequest {
        router: router(),
        ..TaskHub::start_request("chain", "forged", Value::Null)
    };
    let wait = GetInstanceRequest {
        instance_id: "secret".into(),
        router: router(),
        ..Default::default()
    };
    let rerun = RerunWorkflowFromEventRequest {
        source_instance_id: "own".into(),
        router: router(),
        ..Default::default()
    };
    for response in [
        at_bank.create(start).await,
        at_bank.get("secret").await.map(drop),
        at_bank.get("missing").await.map(drop),
        at_bank
            .raw()
            .wait_for_instance_completion(wait)
            .await
            .map(drop),
        at_bank
            .raw()
            .rerun_workflow_from_event(rerun)
            .await
            .map(drop),
        at_bank.raise("secret", "go", Value::Null).await,
        at_bank.suspend("loan").await,
        at_bank.resume("loan").await,
        at_bank.terminate("loan").await,
        at_bank.purge("own").await.map(drop),
    ] {
        assert_eq!(expect_refusal(response, DENIED), Code::PermissionDenied);
    }
    node.get(&format!("{API}/loan?appID=bank"))
        .send()
        .await
        .expect(200);
    let terminated = node
        .post(&format!("{API}/loan/terminate?appID=bank"))
        .send()
        .await;
    terminated.expect_error(500, "ERR_TERMINATE_WORKFLOW", DENIED);
    at_bank
        .wait_status("loan", OrchestrationStatus::Running)
        .await;
}

async fn another_namespace_is_closed(foreign: &TaskHub) {
    assert_eq!(foreign.get("secret").await.unwrap(), None);
    let listed = foreign
        .raw()
        .list_instance_i_ds(ListInstanceIDsRequest::default())
        .await
        .unwrap();
    assert!(listed.get_ref().instance_ids.is_empty());
    expect_refusal(
        foreign.for_app("shop").get("call").await,
        "no node of the app 'shop'",
    );
    let get = GetInstanceRequest {
        instance_id: "secret".into(),
        router: forged_router("default"),
        ..Default::default()
    };
    assert_eq!(
        expect_refusal(foreign.raw().get_instance(get).await, "its namespace"),
        Code::PermissionDenied
    );
}

#[tokio::test]
async fn workers_and_clients_need_the_token_and_a_rule_of_the_api_closes_their_service() {
    let setup = Setup::default()
        .env("DAPR_API_TOKEN", "sesame")
        .configuration("rules", json!({}));
    let (mut node, stranger) = dedicated_node(setup).await;
    let hub = stranger.with_token("sesame");
    let _worker = hub.worker(&Program::samples()).await;
    assert_eq!(hub.run("chain", "a", json!(1)).await, 1);
    assert_eq!(
        stranger.get("a").await.unwrap_err().code(),
        Code::Unauthenticated
    );

    let denied = json!([{"name": "workflows", "version": "v1beta1"}]);
    node.reconfigure(|setup| setup.configuration("rules", json!({"api": {"denied": denied}})));
    let closed = eventually(TIMEOUT, "the rule counts", async || {
        hub.get("a").await.err()
    })
    .await;
    assert_eq!(closed.code(), Code::Unimplemented);
    node.get(&format!("{API}/a"))
        .header("dapr-api-token", "sesame")
        .send()
        .await
        .expect(404);
}
