//! An odd name means the same thing over HTTP, over gRPC and at the app.

use callboard_http::escaping::{PlusMeaning, percent_decode};
use callboard_proto::Any;
use callboard_tests::app::{App, Reply};
use callboard_tests::grpc::runtime::{
    ExecuteActorStateTransactionRequest, GetActorReminderRequest, GetActorStateRequest,
    GetJobRequest, Job, ListActorRemindersRequest, ListJobsRequest, RegisterActorReminderRequest,
    RegisterActorTimerRequest, ScheduleJobRequest, TransactionalActorStateOperation,
};
use callboard_tests::grpc::{Client, call, client};
use callboard_tests::http::encode;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::{StreamExt, stream};
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::json;

use crate::state::random::text;

/// The number of actors. Each has its own names.
const ROUNDS: usize = 60;
const AT_A_TIME: usize = 8;
const TYPES: usize = 6;

/// The names of one round. The method, the reminder, the timer and the job have the same one.
struct RoundNames {
    kind: String,
    id: String,
    name: String,
    key: String,
}

/// A random text that can name anything but a key of state: no character in it would change the
/// meaning of a path.
fn name(rng: &mut StdRng, start: &str) -> String {
    let is_forbidden =
        |letter: char| matches!(letter, '#' | '?' | '/' | '\\') || letter.is_control();
    format!("{start}-{}z", text(rng, 20).replace(is_forbidden, "-"))
}

/// The decoded segments of a path.
fn decoded(path: &str) -> Vec<String> {
    let segment = |text: &str| {
        percent_decode(text.as_bytes(), PlusMeaning::Literal).expect("only whole escapes")
    };
    path.split('/')
        .map(|text| String::from_utf8(segment(text)).expect("UTF-8"))
        .collect()
}

#[tokio::test]
async fn an_odd_name_is_the_same_over_http_over_grpc_and_at_the_app() {
    let mut rng = StdRng::seed_from_u64(13);
    let types: Vec<String> = (0..TYPES)
        .map(|n| name(&mut rng, &format!("t{n}")))
        .collect();
    let app = App::hosting(&types.iter().map(String::as_str).collect::<Vec<_>>()).await;
    app.on("/actors/", async |call| Reply::ok().body(call.path));
    app.respond_with("/job/", 200, "");
    let node = Setup::default().app(&app).ready().await;
    let mut client = client(&node).await;
    let rounds: Vec<_> = (0..ROUNDS)
        .map(|round| {
            let names = RoundNames {
                kind: types[round % TYPES].clone(),
                id: name(&mut rng, &format!("i{round}")),
                name: name(&mut rng, &format!("n{round}")),
                key: format!("k{}", text(&mut rng, 20)),
            };
            is_the_same(&node, &app, client.clone(), names)
        })
        .collect();
    stream::iter(rounds)
        .buffer_unordered(AT_A_TIME)
        .collect::<()>()
        .await;

    // What was registered for an hour is replaced. If its name had been read as another one, it
    // would still be there.
    eventually(TIMEOUT, "no reminder, timer or job is left", async || {
        for kind in &types {
            let asked = ListActorRemindersRequest {
                actor_type: kind.clone(),
                actor_id: None,
            };
            if !client
                .list_actor_reminders(asked)
                .await
                .expect("a list")
                .into_inner()
                .reminders
                .is_empty()
            {
                return None;
            }
        }
        let jobs = client
            .list_jobs(ListJobsRequest {})
            .await
            .expect("a list")
            .into_inner()
            .jobs;
        (jobs.is_empty() && node.metric("dapr_runtime_actor_timers").await == 0).then_some(())
    })
    .await;
}

async fn is_the_same(node: &Node, app: &App, mut client: Client, names: RoundNames) {
    let RoundNames {
        kind,
        id,
        name,
        key,
    } = names;
    let [url_kind, url_id, url_name, url_key] = [&kind, &id, &name, &key].map(|text| encode(text));
    let (actor_type, actor_id) = (|| kind.clone(), || id.clone());
    let soon = || "0s".to_owned();

    let seen = node
        .call(&url_kind, &url_id, &url_name)
        .await
        .expect(200)
        .text();
    assert_eq!(
        decoded(&seen),
        [
            "",
            "actors",
            kind.as_str(),
            id.as_str(),
            "method",
            name.as_str()
        ]
    );
    let response = client
        .invoke_actor(call(&kind, &id, &name))
        .await
        .expect("an answer")
        .into_inner();
    assert_eq!(response.data, seen.as_bytes());

    node.put_state(&url_kind, &url_id, &key, json!("by http"))
        .await
        .expect_empty();
    let asked = GetActorStateRequest {
        actor_type: actor_type(),
        actor_id: actor_id(),
        key: key.clone(),
    };
    assert_eq!(
        client
            .get_actor_state(asked)
            .await
            .expect("an answer")
            .into_inner()
            .data,
        "\"by http\"",
        "{key:?}"
    );
    let operation = TransactionalActorStateOperation {
        operation_type: "upsert".to_owned(),
        key: key.clone(),
        value: Some(Any {
            type_url: String::new(),
            value: b"\"by grpc\"".to_vec(),
        }),
        ..TransactionalActorStateOperation::default()
    };
    let transaction = ExecuteActorStateTransactionRequest {
        actor_type: actor_type(),
        actor_id: actor_id(),
        operations: vec![operation],
    };
    client
        .execute_actor_state_transaction(transaction)
        .await
        .expect("it is kept");
    assert_eq!(
        node.get_state(&url_kind, &url_id, &url_key)
            .await
            .expect(200)
            .text(),
        "\"by grpc\"",
        "{key:?}"
    );

    node.remind(&url_kind, &url_id, &url_name, json!({"dueTime": "1h"}))
        .await;
    let asked = GetActorReminderRequest {
        actor_type: actor_type(),
        actor_id: actor_id(),
        name: name.clone(),
    };
    client.get_actor_reminder(asked).await.expect("a reminder");
    let reminder = RegisterActorReminderRequest {
        actor_type: actor_type(),
        actor_id: actor_id(),
        name: name.clone(),
        due_time: soon(),
        ..RegisterActorReminderRequest::default()
    };
    client
        .register_actor_reminder(reminder)
        .await
        .expect("it is kept");

    let timer = format!("/v1.0/actors/{url_kind}/{url_id}/timers/{url_name}");
    node.post(&timer)
        .json(&json!({"dueTime": "1h"}))
        .send()
        .await
        .expect_empty();
    let timer = RegisterActorTimerRequest {
        actor_type: actor_type(),
        actor_id: actor_id(),
        name: name.clone(),
        due_time: soon(),
        ..RegisterActorTimerRequest::default()
    };
    client
        .register_actor_timer(timer)
        .await
        .expect("it is kept");

    node.post(&format!("/v1.0/jobs/{url_name}"))
        .json(&json!({"dueTime": "1h"}))
        .send()
        .await
        .expect_empty();
    let job = client
        .get_job(GetJobRequest { name: name.clone() })
        .await
        .expect("a job")
        .into_inner()
        .job;
    assert_eq!(job.expect("a job").name, name);
    let job = Job {
        name: name.clone(),
        due_time: Some(soon()),
        ..Job::default()
    };
    client
        .schedule_job(ScheduleJobRequest {
            job: Some(job),
            overwrite: true,
        })
        .await
        .expect("it is kept");

    let (of_actor, of_app) = seen.split_once("/method/").expect("the path of a method");
    for callback in [
        format!("{of_actor}/method/remind/{of_app}"),
        format!("{of_actor}/method/timer/{of_app}"),
        format!("/job/{of_app}"),
    ] {
        app.wait_for(1, &callback, TIMEOUT).await;
    }
}
