//! Starts instances, and reads their state and history.

use std::time::{Duration, SystemTime};

use callboard_proto::taskhub::{
    CreateInstanceRequest, GetInstanceHistoryRequest, GetInstanceRequest, ListInstanceIDsRequest,
    ListInstanceIDsResponse, OrchestrationStatus,
};
use callboard_tests::grpc::{self, runtime};
use callboard_tests::time_limit;
use callboard_tests::wait::Gate;
use callboard_tests::workflows::{Halt, Program, TaskHub, Work, decode, outline};
use serde_json::{Value, json};
use tonic::Code;

use crate::stage::{API, HOUR, HubStage, events_of, stage, stage_with, to_system_time};

#[tokio::test]
async fn the_result_of_an_activity_becomes_the_output() {
    let HubStage { hub, worker, .. } = stage().await;
    for (id, payload) in [
        ("greeting", json!("Hello, Dapr!")),
        ("no-payload", Value::Null),
    ] {
        assert_eq!(
            hub.run("call", id, json!({"name": "echo", "input": payload}))
                .await,
            payload
        );
        assert_eq!(worker.inputs(id), [payload]);
    }
}

/// It has more activities than one stream takes at a time.
#[tokio::test]
async fn each_activity_of_a_fan_out_runs_once() {
    let HubStage { hub, worker, .. } = stage().await;
    let numbers: Value = (0..120).collect();
    assert_eq!(
        hub.run("fan", "fan-out", json!({"name": "echo", "count": 120}))
            .await,
        numbers
    );
    let mut inputs = worker.inputs("fan-out");
    inputs.sort_by_key(Value::as_u64);
    assert_eq!(json!(inputs), numbers);
}

#[tokio::test]
async fn activities_run_at_the_same_time() {
    static GATE: Gate = Gate::closed();
    let HubStage { hub, worker, .. } = stage_with(Program::default().gated("meet", &GATE)).await;
    hub.start("fan", "parallel", json!({"name": "meet", "count": 5}))
        .await
        .unwrap();
    worker.wait_activities("parallel", 5).await;
    GATE.open();
    assert_eq!(hub.output("parallel").await, json!([0, 1, 2, 3, 4]));
}

#[tokio::test]
async fn a_parent_gets_the_result_or_the_error_of_its_child() {
    let HubStage { node, hub, .. } = stage().await;
    let started = node
        .post(&format!("{API}/parent/start?instanceID=root"))
        .json(&json!({"name": "chain", "input": 2}));
    assert_eq!(
        started.send().await.expect(202).json(),
        json!({"instanceID": "root"})
    );
    assert_eq!(hub.output("root").await, 2);
    assert_eq!(outline(&hub.history("root").await), "WS ES CC0 WS CD0 EC");
    assert_eq!(
        hub.state("root:0000").await.parent_instance_id.as_deref(),
        Some("root")
    );

    hub.start(
        "parent",
        "failing-root",
        json!({"name": "fail", "input": "no luck"}),
    )
    .await
    .unwrap();
    assert_eq!(hub.failure("failing-root").await, "no luck");
    assert_eq!(
        outline(&hub.history("failing-root").await),
        "WS ES CC0 WS CF0 EC"
    );
}

#[tokio::test]
async fn the_state_has_input_output_and_custom_status() {
    let program = Program::default().workflow("report", |flow, _| {
        flow.set_status(json!("waits"));
        let status = flow.event("go")?;
        flow.set_status(status);
        Ok(json!("out"))
    });
    let HubStage { node, hub, .. } = stage_with(program).await;
    for (id, status) in [
        ("status-kept", json!("done")),
        ("status-cleared", Value::Null),
    ] {
        hub.start("report", id, json!("in")).await.unwrap();
        assert_eq!(decode(&hub.state(id).await.custom_status), "waits");
        hub.raise(id, "go", status.clone()).await.unwrap();
        let state = hub.wait_ended(id).await;
        assert_eq!(
            [&state.input, &state.output, &state.custom_status].map(decode),
            [json!("in"), json!("out"), status]
        );
        assert_eq!((&*state.name, state.version), ("report", None));
        assert!(
            [
                state.created_timestamp,
                state.started_at,
                state.last_updated_timestamp
            ]
            .map(to_system_time)
            .is_sorted()
        );
    }
    let shown = node
        .get(&format!("{API}/status-kept"))
        .send()
        .await
        .expect(200)
        .json();
    let properties = json!({
        "dapr.workflow.input": "\"in\"", "dapr.workflow.output": "\"out\"", "dapr.workflow.custom_status": "\"done\"",
    });
    assert_eq!(shown["properties"], properties);
    assert_eq!(
        [&shown["workflowName"], &shown["runtimeStatus"]],
        ["report", "COMPLETED"]
    );

    let brief = GetInstanceRequest {
        instance_id: "status-kept".into(),
        ..Default::default()
    };
    let state = hub
        .raw()
        .get_instance(brief)
        .await
        .unwrap()
        .into_inner()
        .workflow_state
        .unwrap();
    assert_eq!([state.input, state.output], [None, None]);
}

#[tokio::test]
async fn an_error_fails_the_instance_unless_the_workflow_catches_it() {
    let program =
        Program::default().workflow("compensate", |flow, input| match flow.call("fail", input) {
            Err(Halt::Failed(details)) => flow.call("echo", json!(details.error_message)),
            other => other,
        });
    let HubStage { node, hub, .. } = stage_with(program).await;
    hub.start("fail", "escaped", json!("sold out"))
        .await
        .unwrap();
    assert_eq!(hub.failure("escaped").await, "sold out");
    let shown = node
        .get(&format!("{API}/escaped"))
        .send()
        .await
        .expect(200)
        .json();
    assert_eq!(shown["runtimeStatus"], "FAILED");
    assert_eq!(
        shown["properties"]["dapr.workflow.failure.error_message"],
        "sold out"
    );
    assert_eq!(shown["properties"].get("dapr.workflow.output"), None);
    assert_eq!(
        hub.run("compensate", "caught", json!("sold out")).await,
        "sold out"
    );
}

#[tokio::test]
async fn each_api_has_its_own_answer_for_an_unknown_id() {
    let HubStage { node, hub, .. } = stage().await;
    assert_eq!(hub.get("unknown").await.unwrap(), None);
    let history = hub
        .raw()
        .get_instance_history(GetInstanceHistoryRequest {
            instance_id: "unknown".into(),
        })
        .await;
    assert_eq!(history.unwrap_err().code(), Code::NotFound);
    let asked = runtime::GetWorkflowRequest {
        instance_id: "unknown".into(),
        ..Default::default()
    };
    let response = grpc::client(node)
        .await
        .get_workflow_beta1(asked)
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        response,
        runtime::GetWorkflowResponse {
            instance_id: "unknown".into(),
            ..Default::default()
        }
    );
    let message = "unable to find workflow with the provided instance ID: unknown";
    let response = node
        .get(&format!("{API}/unknown"))
        .send()
        .await
        .expect(404)
        .json();
    assert_eq!(
        response,
        json!({"errorCode": "ERR_INSTANCE_ID_NOT_FOUND", "message": message})
    );
}

#[tokio::test]
async fn a_wait_may_begin_before_its_instance_exists() {
    let hub = &stage().await.hub;
    let late_start = async {
        hub.run("chain", "before-awaited", json!(1)).await;
        hub.start("echo", "awaited", json!(7)).await.unwrap();
    };
    assert_eq!(tokio::join!(hub.output("awaited"), late_start).0, 7);
}

#[tokio::test]
async fn three_activities_make_twelve_events() {
    let hub = &stage().await.hub;
    assert_eq!(hub.run("chain", "twelve", json!(3)).await, 3);
    let history = hub.history("twelve").await;
    assert_eq!(
        outline(&history),
        "WS ES TS0 WS TC0 TS1 WS TC1 TS2 WS TC2 EC"
    );
    assert_eq!(
        Vec::from_iter(history.iter().map(|event| event.event_id)),
        [-1, -1, 0, -1, -1, 1, -1, -1, 2, -1, -1, 3]
    );
    assert_eq!(
        Vec::from_iter(
            events_of!(history, TaskCompleted)
                .iter()
                .map(|task| decode(&task.result))
        ),
        [1, 2, 3]
    );
    for event in [2, 4, 5, 7, 8, 10, 11].map(|at| &history[at]) {
        assert_eq!(
            event.router.as_ref().map(|router| &*router.source_app_id),
            Some("myapp"),
            "{event:?}"
        );
    }
}

#[tokio::test]
async fn a_name_that_the_worker_does_not_know_fails_the_instance() {
    let hub = &stage().await.hub;
    hub.start("missing", "no-workflow", Value::Null)
        .await
        .unwrap();
    assert_eq!(
        hub.failure("no-workflow").await,
        "workflow named 'missing' is not registered"
    );
    hub.start("call", "no-activity", json!({"name": "missing"}))
        .await
        .unwrap();
    assert_eq!(
        hub.failure("no-activity").await,
        "no task activity named 'missing' was registered"
    );
}

#[tokio::test]
async fn the_pages_of_a_list_have_each_id_once_and_the_last_has_no_token() {
    let hub = &stage().await.hub;
    let page = async |continuation_token| {
        let instance_id_prefix = Some("listed-".to_owned());
        let asked = ListInstanceIDsRequest {
            continuation_token,
            page_size: Some(2),
            instance_id_prefix,
        };
        hub.raw()
            .list_instance_i_ds(asked)
            .await
            .unwrap()
            .into_inner()
    };
    assert_eq!(page(None).await, ListInstanceIDsResponse::default());
    hub.run("chain", "listed-0", json!(1)).await;
    assert_eq!(
        page(None).await,
        ListInstanceIDsResponse {
            instance_ids: vec!["listed-0".into()],
            continuation_token: None
        }
    );
    for id in ["listed-1", "listed-2", "listed-3"] {
        hub.start("wait", id, Value::Null).await.unwrap();
    }
    let first = page(None).await;
    let last = page(first.continuation_token).await;
    assert_eq!(last.continuation_token, None);
    let mut ids = [first.instance_ids, last.instance_ids].concat();
    ids.sort();
    assert_eq!(ids, ["listed-0", "listed-1", "listed-2", "listed-3"]);
}

#[tokio::test]
async fn a_start_with_a_time_returns_at_once_and_an_event_does_not_bring_it_forward() {
    let hub = &stage().await.hub;
    let soon = SystemTime::now() + Duration::from_secs(1);
    for (id, at) in [
        ("next-hour", soon + Duration::from_millis(HOUR)),
        ("next-second", soon),
    ] {
        start_at(hub, "wait", id, at).await;
        hub.raise(id, "go", json!("early")).await.unwrap();
    }
    assert_eq!(hub.output("next-second").await, "early");
    assert!(to_system_time(hub.history("next-second").await[0].timestamp) >= soon);
    let state = hub.state("next-hour").await;
    assert_eq!(
        (state.workflow_status(), &*state.name),
        (OrchestrationStatus::Pending, "wait")
    );
}

#[tokio::test]
async fn an_instance_runs_within_a_second_of_its_start_time_on_a_quiet_machine() {
    let hub = &stage().await.hub;
    for (id, delay) in [("punctual-now", 0), ("punctual-later", 300)] {
        let at = SystemTime::now() + Duration::from_millis(delay);
        start_at(hub, "echo", id, at).await;
        hub.output(id).await;
        time_limit::check(
            id,
            at.elapsed().expect("it is not early"),
            Duration::from_secs(1),
        );
    }
}

async fn start_at(hub: &TaskHub, name: &str, id: &str, at: SystemTime) {
    let scheduled_start_timestamp = Some(at.into());
    let request = CreateInstanceRequest {
        scheduled_start_timestamp,
        ..TaskHub::start_request(name, id, Value::Null)
    };
    hub.create(request).await.unwrap();
}

#[tokio::test]
async fn the_children_of_the_first_step_exist_when_a_start_returns() {
    const CHILDREN: usize = 100;
    let child_id = |parent: &str, number: usize| format!("{parent}-{number}");
    let program = Program::default().workflow("many-children", move |flow, _| {
        let parent = flow.id().to_owned();
        let child = |number| Work::child("sleep", json!(HOUR)).id(&child_id(&parent, number));
        flow.all((0..CHILDREN).map(child))
    });
    let hub = &stage_with(program).await.hub;

    hub.start("many-children", "brood", Value::Null)
        .await
        .unwrap();

    // Children are started in the order of their ids, so the last one is the most likely to lack.
    for number in (0..CHILDREN).rev() {
        assert!(
            hub.get(&child_id("brood", number)).await.unwrap().is_some(),
            "{number}"
        );
    }
}
