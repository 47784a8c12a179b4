//! Jobs of an app, over HTTP and gRPC.

use std::time::Duration;

use callboard_proto::{Any, Value as ProtoValue};
use callboard_tests::app::{App, Reply};
use callboard_tests::grpc::common::http_extension::Verb;
use callboard_tests::grpc::runtime::{
    DeleteJobsByPrefixRequest, GetJobRequest, Job, JobEventRequest, JobEventResponse,
    ListJobsRequest, ScheduleJobRequest,
};
use callboard_tests::grpc::{client, message, ok_reply, refusal};
use callboard_tests::http::TestResponse;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use prost::Message;
use serde_json::{Value, json};
use tonic::Code;

use crate::stage::node_without_app;

const ON_JOB: &str = "/dapr.proto.runtime.v1.AppCallback/OnJobEvent";
/// The method of older packages.
const ON_JOB_ALPHA: &str = "/dapr.proto.runtime.v1.AppCallbackAlpha/OnJobEventAlpha1";

async fn schedule(node: &Node, name: &str, job: Value) -> TestResponse {
    node.post(&format!("/v1.0-alpha1/jobs/{name}"))
        .json(&job)
        .send()
        .await
}

/// daprd/jobs/http/api.go, daprd/jobs/http/nodata.go, daprd/jobs/grpc/http.go
#[tokio::test]
async fn the_data_of_a_job_reaches_an_http_app_as_json_text_or_bytes() {
    let app = App::plain().await;
    let node = Setup::default().app(&app).ready().await;
    let run = async |name: &str, expected: &str| {
        let call = app
            .wait_for(1, &format!("/job/{name}"), TIMEOUT)
            .await
            .remove(0);
        assert_eq!(
            (call.method.as_str(), call.text().as_str()),
            ("POST", expected),
            "{name}"
        );
    };
    for (name, data) in [
        ("text", r#""a\"b""#),
        ("number", "123"),
        ("object", r#"{"a":[1,null]}"#),
    ] {
        let job = format!(r#"{{"dueTime":"0s","data": {data} }}"#);
        node.post(&format!("/v1.0/jobs/{name}"))
            .body(job)
            .send()
            .await
            .expect_empty();
        run(name, data).await;
    }
    schedule(&node, "nothing", json!({"dueTime": "0s"}))
        .await
        .expect_empty();
    run("nothing", "").await;
    let mut api = client(&node).await;
    let kind = |name: &str| format!("type.googleapis.com/google.protobuf.{name}");
    for (name, data, expected) in [
        (
            "wrapped",
            Any {
                type_url: kind("StringValue"),
                value: "hello".to_owned().encode_to_vec(),
            },
            "hello",
        ),
        (
            "plain",
            Any {
                type_url: "x/y".to_owned(),
                value: b"{ }".to_vec(),
            },
            "{ }",
        ),
    ] {
        let (name, due_time, data) = (name.to_owned(), Some("0s".to_owned()), Some(data));
        let job = Job {
            name: name.clone(),
            due_time,
            data,
            ..Job::default()
        };
        api.schedule_job_alpha1(ScheduleJobRequest {
            job: Some(job),
            overwrite: false,
        })
        .await
        .expect("scheduled");
        run(&name, expected).await;
    }
}

/// daprd/jobs/http/grpc.go
#[tokio::test]
async fn a_grpc_app_gets_a_job_as_an_event() {
    let app = App::plain().await;
    app.on(ON_JOB, async |call| {
        let event: JobEventRequest = message(call.body);
        if event.name == "old" {
            refusal(Code::Unimplemented, "")
        } else {
            ok_reply(&JobEventResponse {})
        }
    });
    app.on(ON_JOB_ALPHA, async |_| ok_reply(&JobEventResponse {}));
    let node = Setup::default()
        .app(&app)
        .arg("--app-protocol=grpc")
        .ready()
        .await;
    schedule(&node, "backup", json!({"dueTime": "0s", "data": "all"}))
        .await
        .expect_empty();
    let seen: JobEventRequest = message(app.wait_for(1, ON_JOB, TIMEOUT).await.remove(0).body);
    let data = seen.data.expect("data");
    assert_eq!(
        (seen.name.as_str(), seen.method.as_str()),
        ("backup", "job/backup")
    );
    assert_eq!(
        (&seen.content_type, &*data.type_url),
        (&data.type_url, "type.googleapis.com/google.protobuf.Value")
    );
    assert_eq!(
        seen.http_extension.map(|extension| extension.verb()),
        Some(Verb::Post)
    );
    let value = ProtoValue::decode(&*data.value).expect("a value");
    assert_eq!(
        value.kind,
        Some(callboard_proto::value::Kind::StringValue("all".to_owned()))
    );
    assert_eq!(
        app.calls_to(ON_JOB)[0].header("callboard-job-occurrence"),
        Some("1")
    );
    assert_eq!(app.count(ON_JOB_ALPHA), 0);
    schedule(&node, "old", json!({"dueTime": "0s"}))
        .await
        .expect_empty();
    app.wait_for(1, ON_JOB_ALPHA, TIMEOUT).await;
}

/// daprd/jobs/http/fields.go, daprd/jobs/get.go, daprd/jobs/list.go, daprd/jobs/delete.go,
/// daprd/jobs/http/overwrite.go
#[tokio::test]
async fn jobs_are_shown_listed_replaced_and_deleted() {
    let node = Setup::default().ready().await;
    let job = json!({
        "schedule": "@every 1m", "repeats": 123, "dueTime": "1000s", "ttl": "1230s", "data": "hello",
        "failure_policy": {"constant": {"interval": "3s", "max_retries": 5}},
    });
    schedule(&node, "test", job.clone()).await.expect_empty();
    let shown = json!({
        "name": "test", "schedule": "@every 1m", "repeats": 123, "dueTime": "1000s", "ttl": "1230s",
        "data": {"@type": "type.googleapis.com/google.protobuf.Value", "value": "hello"},
        "failurePolicy": {"constant": {"interval": "3s", "maxRetries": 5}},
    });
    assert_eq!(
        node.get("/v1.0-alpha1/jobs/test")
            .send()
            .await
            .expect(200)
            .json(),
        shown
    );
    schedule(&node, "test", job).await.expect_error(
        409,
        "DAPR_SCHEDULER_SCHEDULE_JOB",
        "already exists",
    );
    schedule(
        &node,
        "test",
        json!({"schedule": "@daily", "overwrite": true}),
    )
    .await
    .expect_empty();
    let mut api = client(&node).await;
    let found = api
        .get_job(GetJobRequest {
            name: "test".to_owned(),
        })
        .await
        .expect("a job")
        .into_inner()
        .job;
    let found = found.expect("a job");
    assert_eq!(
        (found.schedule.as_deref(), found.repeats, found.data),
        (Some("@daily"), None, None)
    );
    for name in ["a-1", "a-2", "b"] {
        schedule(&node, name, json!({"schedule": "@daily"}))
            .await
            .expect_empty();
    }
    let mut names = async || {
        let listed = api
            .list_jobs(ListJobsRequest {})
            .await
            .expect("jobs")
            .into_inner();
        listed
            .jobs
            .into_iter()
            .map(|job| job.name)
            .collect::<Vec<_>>()
    };
    assert_eq!(names().await, ["a-1", "a-2", "b", "test"]);
    node.delete("/v1.0-alpha1/jobs/test")
        .send()
        .await
        .expect_empty();
    node.delete("/v1.0-alpha1/jobs/test")
        .send()
        .await
        .expect_empty();
    client(&node)
        .await
        .delete_jobs_by_prefix(DeleteJobsByPrefixRequest {
            name_prefix: Some("a-".to_owned()),
        })
        .await
        .expect("deleted");
    assert_eq!(names().await, ["b"]);
    node.get("/v1.0-alpha1/jobs/test")
        .send()
        .await
        .expect_error(500, "DAPR_SCHEDULER_GET_JOB", "failed to get job");
}

/// daprd/jobs/http/errors.go, daprd/jobs/http/basic.go, daprd/jobs/invalidnames.go
#[tokio::test]
async fn an_incomplete_or_invalid_job_is_refused() {
    let node = node_without_app().await;
    for (name, job, code, text) in [
        (
            "test",
            json!({}),
            "DAPR_SCHEDULER_SCHEDULE_EMPTY",
            "Schedule is empty",
        ),
        (
            "%20",
            json!({"schedule": "@daily"}),
            "DAPR_SCHEDULER_JOB_NAME_EMPTY",
            "Name is empty",
        ),
        (
            "test",
            json!({"name": "x", "schedule": "@daily"}),
            "DAPR_SCHEDULER_JOB_NAME",
            "Set the job name in the url only",
        ),
        (
            "test",
            json!({"schedule": "soon"}),
            "DAPR_SCHEDULER_SCHEDULE_JOB",
            "soon",
        ),
        (
            "test",
            json!({"schedule": "@daily", "repeats": -1}),
            "ERR_MALFORMED_REQUEST",
            "repeats",
        ),
        (
            &"n".repeat(501),
            json!({"schedule": "@daily"}),
            "ERR_BAD_REQUEST",
            "name",
        ),
    ] {
        schedule(node, name, job)
            .await
            .expect_error(400, code, text);
    }
}

/// daprd/jobs/repeats.go, daprd/jobs/failurepolicy/notfound.go,
/// daprd/jobs/failurepolicy/constant/maxretries.go
#[tokio::test]
async fn a_job_runs_as_often_as_it_says_and_again_only_if_it_failed() {
    let app = App::plain().await;
    app.respond_with("/job/twice", 200, "");
    app.respond_with("/job/failing", 500, "");
    app.respond_with("/job/unknown", 404, "");
    app.on("/job/silent", async |_| Reply::hang_up());
    let node = Setup::default().app(&app).ready().await;
    schedule(
        &node,
        "twice",
        json!({"schedule": "@every 1s", "repeats": 2}),
    )
    .await
    .expect_empty();
    let policy = json!({"constant": {"interval": "0s", "maxRetries": 2}});
    for name in ["failing", "unknown", "silent"] {
        schedule(
            &node,
            name,
            json!({"dueTime": "0s", "failurePolicy": policy}),
        )
        .await
        .expect_empty();
    }
    app.wait_for(2, "/job/twice", TIMEOUT).await;
    app.wait_for(3, "/job/failing", TIMEOUT).await;
    app.wait_for(3, "/job/silent", TIMEOUT).await;
    // Long enough for one more run of each.
    busy(Duration::from_millis(1_500)).await;
    let names = ["twice", "failing", "unknown", "silent"];
    assert_eq!(
        names.map(|name| app.count(&format!("/job/{name}"))),
        [2, 3, 1, 3]
    );
    let told = |name: &str, header: &str| -> Vec<String> {
        let calls = app.calls_to(&format!("/job/{name}"));
        calls
            .iter()
            .map(|call| call.header(header).expect("a header of the run").to_owned())
            .collect()
    };
    assert_eq!(told("twice", "callboard-job-occurrence"), ["1", "2"]);
    assert_eq!(
        told("failing", "callboard-job-occurrence"),
        ["1", "1", "1"],
        "a repeated run has the same number"
    );
    let (twice, failing) = (
        told("twice", "callboard-job-due"),
        told("failing", "callboard-job-due"),
    );
    assert!(
        twice[0] < twice[1] && failing[0] == failing[2],
        "{twice:?} {failing:?}"
    );
    let count = async |what: &str| {
        node.metric(&format!(
            "dapr_component_job_{what}_count{{operation=\"job_trigger_op\"}}"
        ))
        .await
    };
    assert_eq!((count("success").await, count("failure").await), (2, 7));
}

/// daprd/jobs/durable.go, daprd/jobs/noapp.go
#[tokio::test]
async fn a_job_outlives_a_crash_and_waits_for_its_app() {
    let mut app = App::plain().await;
    app.on("/job/", async |_| Reply::ok());
    let mut node = Setup::default().app(&app).ready().await;
    app.die().await;
    schedule(&node, "late", json!({"dueTime": "0s"}))
        .await
        .expect_empty();
    node.kill();
    node.restart().await;
    app.start_again().await;
    app.wait_for(1, "/job/late", TIMEOUT).await;
    eventually(TIMEOUT, "the job has ended", async || {
        (node.get("/v1.0-alpha1/jobs/late").send().await.status == 500).then_some(())
    })
    .await;
    assert_eq!(app.count("/job/late"), 1);
}
