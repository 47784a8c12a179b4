//! The edges of the APIs, and what tools see: errors, metadata, metrics and traces.

use callboard_proto::taskhub::purge_instances_request::Request as PurgeTarget;
use callboard_proto::taskhub::{
    GetInstanceRequest, GetWorkItemsRequest, PurgeInstanceFilter, PurgeInstancesRequest,
};
use callboard_tests::app::App;
use callboard_tests::grpc::runtime::{
    GetMetadataRequest, RaiseEventWorkflowRequest, StartWorkflowRequest,
};
use callboard_tests::grpc::{client, reason};
use callboard_tests::node::Setup;
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::workflows::{Program, TaskHub, disconnect};
use serde_json::{Value, json};
use tonic::Code;

use crate::stage::{API, HubStage, dedicated_node, expect_refusal, stage};
use crate::streams::ManualWorker;

#[tokio::test]
async fn errors_over_http_have_the_codes_and_texts_of_dapr() {
    let HubStage { node, hub, .. } = stage().await;
    hub.start("wait", "in-use", Value::Null).await.unwrap();
    let too_long = format!("echo/start?instanceID={}", "x".repeat(65));
    for (path, status, code, text) in [
        (
            "echo/start?instanceID=a.b",
            400,
            "ERR_INSTANCE_ID_INVALID",
            "workflow instance ID 'a.b' is invalid: only",
        ),
        (
            &too_long,
            400,
            "ERR_INSTANCE_ID_TOO_LONG",
            "workflow instance ID exceeds the max length of 64 characters",
        ),
        (
            "echo/start?appID=a.b",
            400,
            "ERR_WORKFLOW_APP_ID_INVALID",
            "workflow app ID 'a.b' is invalid: only",
        ),
        (
            "echo/start?appID=absent",
            503,
            "ERR_UNAVAILABLE",
            "no node of the app 'absent'",
        ),
        (
            "echo/start?instanceID=in-use",
            500,
            "ERR_START_WORKFLOW",
            "error starting workflow 'echo': ",
        ),
        (
            "dapr.internal.mcp.tools.ListTools/start",
            501,
            "ERR_API_UNIMPLEMENTED",
            "no MCP workflows",
        ),
        (
            "in-use/raiseEvent/",
            400,
            "ERR_WORKFLOW_EVENT_NAME_MISSING",
            "missing workflow event name",
        ),
        (
            "in-use/purge",
            500,
            "ERR_PURGE_WORKFLOW",
            "error purging workflow in-use: ",
        ),
        (
            "nil/raiseEvent/go",
            500,
            "ERR_RAISE_EVENT_WORKFLOW",
            "error raising event on workflow 'nil': ",
        ),
        (
            "nil/pause",
            500,
            "ERR_PAUSE_WORKFLOW",
            "error pausing workflow nil: ",
        ),
        (
            "nil/resume",
            500,
            "ERR_RESUME_WORKFLOW",
            "error resuming workflow nil: ",
        ),
        (
            "nil/terminate",
            404,
            "ERR_INSTANCE_ID_NOT_FOUND",
            "unable to find workflow with the provided instance ID: nil",
        ),
        (
            "nil/purge",
            404,
            "ERR_INSTANCE_ID_NOT_FOUND",
            "unable to find workflow with the provided instance ID: nil",
        ),
    ] {
        node.post(&format!("{API}/{path}"))
            .send()
            .await
            .expect_error(status, code, text);
    }
    node.post(&format!("{API}/in-use/pause"))
        .body("{")
        .send()
        .await
        .expect_error(400, "ERR_MALFORMED_REQUEST", "");
    node.post(&format!("{API}/echo/start"))
        .body(vec![0xff])
        .send()
        .await
        .expect_error(400, "ERR_BAD_REQUEST", "UTF-8");
}

#[tokio::test]
async fn the_runtime_service_checks_names_and_reads_a_start_time() {
    let HubStage { node, hub, .. } = stage().await;
    let mut dapr = client(node).await;
    let nameless = dapr
        .start_workflow_alpha1(StartWorkflowRequest::default())
        .await
        .unwrap_err();
    assert_eq!(
        (nameless.code(), &*reason(&nameless)),
        (Code::InvalidArgument, "ERR_WORKFLOW_NAME_MISSING")
    );
    expect_refusal(
        dapr.raise_event_workflow_beta1(RaiseEventWorkflowRequest::default())
            .await,
        "no instance ID was provided",
    );
    let at = |time: &str| StartWorkflowRequest {
        workflow_name: "echo".into(),
        options: [("dapr.workflow.start_time".to_owned(), time.to_owned())].into(),
        ..Default::default()
    };
    assert_eq!(
        expect_refusal(dapr.start_workflow_beta1(at("tomorrow")).await, "RFC3339"),
        Code::Internal
    );
    let id = dapr
        .start_workflow_beta1(at("2200-01-01T01:00:00+01:00"))
        .await
        .unwrap()
        .into_inner()
        .instance_id;
    assert_eq!(
        hub.state(&id)
            .await
            .scheduled_start_timestamp
            .unwrap()
            .to_string(),
        "2200-01-01T00:00:00Z"
    );
}

#[tokio::test]
async fn metadata_metrics_and_traces_show_workers_and_their_work() {
    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    let zipkin = App::plain().await;
    zipkin.respond_with("/spans", 200, "");
    let address = format!("http://127.0.0.1:{}/spans", zipkin.port());
    let tracing = json!({"tracing": {"samplingRate": "1", "zipkin": {"endpointAddress": address}}});
    let (node, hub) = dedicated_node(Setup::default().configuration("traced", tracing)).await;
    let worker = hub.worker(&Program::samples()).await;

    let metadata = node.metadata().await;
    assert_eq!(metadata["workflows"], json!({"connectedWorkers": 1}));
    let kinds = ["activity", "retentioner", "workflow"];
    let types = kinds.map(|kind| json!({"type": format!("dapr.internal.default.myapp.{kind}")}));
    assert_eq!(metadata["actorRuntime"]["activeActors"], json!(types));
    assert_eq!(metadata["actorRuntime"]["hostReady"], true);
    let over_grpc = client(&node)
        .await
        .get_metadata(GetMetadataRequest {})
        .await
        .unwrap()
        .into_inner();
    assert_eq!(over_grpc.workflows.unwrap().connected_workers, 1);

    let start = node
        .post(&format!("{API}/chain/start?instanceID=a"))
        .body("1");
    start
        .header("traceparent", &format!("00-{TRACE}-b7ad6b7169203331-01"))
        .send()
        .await
        .expect(202);
    assert_eq!(hub.output("a").await, 1);
    assert!(
        worker.activities()[0]
            .parent_trace_context
            .as_ref()
            .unwrap()
            .trace_parent
            .contains(TRACE)
    );
    let mut parent = json!("b7ad6b7169203331");
    for name in [
        "StartWorkflow",
        "create_orchestration||chain",
        "orchestration||chain",
        "activity||increment",
    ] {
        let span = eventually(TIMEOUT, name, async || {
            let batches = zipkin.calls_to("/spans");
            let mut spans = batches
                .iter()
                .flat_map(|call| serde_json::from_slice::<Vec<Value>>(&call.body).unwrap());
            spans.find(|span| {
                span["traceId"] == TRACE
                    && span["name"].as_str().unwrap().eq_ignore_ascii_case(name)
            })
        });
        let span = span.await;
        assert_eq!(span["parentId"], parent, "{name}");
        parent = span["id"].clone();
    }

    node.post(&format!("{API}/nil/raiseEvent/go"))
        .send()
        .await
        .expect(500);
    for metric in [
        r#"dapr_runtime_workflow_operation_count{operation="create_workflow",status="success",namespace="default"}"#,
        r#"dapr_runtime_workflow_operation_latency_count{operation="add_event",status="failed"}"#,
        r#"dapr_runtime_workflow_execution_count{app_id="myapp",workflow_name="chain",status="success"}"#,
        r#"dapr_runtime_workflow_activity_execution_count{activity_name="increment",status="success"}"#,
        r#"dapr_error_code_total{category="workflow"}"#,
    ] {
        eventually(TIMEOUT, metric, async || {
            (node.metric(metric).await == 1).then_some(())
        })
        .await;
    }

    hub.start("fail", "verbose", json!("x".repeat(100_000)))
        .await
        .unwrap();
    let batch = eventually(TIMEOUT, "the span of the failure", async || {
        let batches = zipkin.calls_to("/spans");
        let mut texts = batches
            .iter()
            .map(|call| String::from_utf8_lossy(&call.body).into_owned());
        texts.find(|text| text.contains("activity||fail"))
    });
    assert!(!batch.await.contains(&"x".repeat(2_000)), "an error is cut");

    disconnect(&node, worker).await;
    let metadata = node.metadata().await;
    assert_eq!(
        [metadata.get("workflows"), metadata.get("actors")],
        [None, None]
    );
}

#[tokio::test]
async fn a_filter_purges_only_finished_instances_of_its_time() {
    let (_node, hub) = dedicated_node(Setup::default()).await;
    let staged = hub
        .raw()
        .start_instance(TaskHub::start_request("echo", "old", Value::Null))
        .await
        .unwrap();
    assert!(staged.get_ref().staged);
    let _worker = hub.worker(&Program::samples()).await;
    hub.wait_ended("old").await;
    hub.start("wait", "running", Value::Null).await.unwrap();
    futures_util::future::join_all(
        (0..70).map(async |at| hub.run("echo", &format!("{at}"), Value::Null).await),
    )
    .await;

    let created_time_from = hub.state("running").await.created_timestamp;
    let filter = PurgeTarget::PurgeInstanceFilter(PurgeInstanceFilter {
        created_time_from,
        ..Default::default()
    });
    let request = PurgeInstancesRequest {
        request: Some(filter),
        force: Some(true),
        ..Default::default()
    };
    assert_eq!(
        hub.raw()
            .purge_instances(request)
            .await
            .unwrap()
            .get_ref()
            .deleted_instance_count,
        70
    );
    for (id, stays) in [("old", true), ("running", true), ("0", false)] {
        assert_eq!(hub.get(id).await.unwrap().is_some(), stays, "{id}");
    }
}

#[tokio::test]
async fn an_activity_runs_again_if_the_node_has_no_memory_for_its_result() {
    let (node, hub) =
        dedicated_node(Setup::default().args(&["--max-body-size=1Mi", "--max-body-memory=2Mi"]))
            .await;
    let mut manual = ManualWorker::connect(&hub).await;
    hub.schedule("chain", "a", json!(1)).await.unwrap();
    let mut response = manual.next_result().await;
    response.result = Some("1".repeat(900_000));
    let mut uploads = Vec::new();
    eventually(TIMEOUT, "unfinished requests fill the memory", async || {
        let (upload, chunks) = node.put("/v1.0/metadata/slow").chunked();
        chunks.send(vec![b' '; 300_000].into()).await.unwrap();
        uploads.push((tokio::spawn(upload.open()), chunks));
        let probe = hub.raise("nil", "go", json!(" ".repeat(300_000))).await;
        probe
            .err()
            .filter(|error| error.code() == Code::Unavailable)
    })
    .await;
    expect_refusal(
        hub.raw().complete_activity_task(response).await,
        "--max-body-memory",
    );
    let _worker = hub.worker(&Program::samples()).await;
    assert_eq!(hub.output("a").await, 1);
}

#[tokio::test]
async fn a_stop_ends_waits_with_an_error_and_the_streams_of_workers_without_one() {
    let (mut node, hub) = dedicated_node(Setup::default()).await;
    let mut items = hub
        .raw()
        .get_work_items(GetWorkItemsRequest::default())
        .await
        .unwrap()
        .into_inner();
    let request = GetInstanceRequest {
        instance_id: "never".into(),
        ..Default::default()
    };
    let waiting = tokio::spawn(async move { hub.raw().wait_for_instance_start(request).await });
    eventually(TIMEOUT, "the client waits", async || {
        (node.metric("callboard_http_requests_in_flight").await == 1).then_some(())
    })
    .await;
    node.terminate();
    assert_eq!(
        expect_refusal(waiting.await.unwrap(), "the node is stopping"),
        Code::Unavailable
    );
    assert_eq!(items.message().await.unwrap(), None);
    assert_eq!(
        node.wait_exit(TIMEOUT).await.code(),
        Some(0),
        "{}",
        node.log()
    );
}
