//! Attacks on pub/sub, workflows and the caches of the ingress.

use callboard_proto::calls as wire;
use callboard_proto::taskhub::ExecutionTerminatedEvent;
use callboard_workflow_core::requests::{InstanceChange, InstanceOperation};
use serde_json::{Value, json};

use super::{Attack, Bytes, Target, protobuf, text};
use crate::hostile_peer::production::TRANSFER;

/// The request of the call `workflows`, whose own type is private.
#[derive(prost::Message)]
struct MirroredInstanceCall {
    #[prost(string, tag = "1")]
    namespace: String,
    #[prost(string, tag = "2")]
    app: String,
    #[prost(string, tag = "3")]
    id: String,
    #[prost(message, optional, tag = "4")]
    change: Option<InstanceChange>,
    #[prost(message, optional, tag = "6")]
    rows: Option<()>,
}

pub fn attacks() -> Vec<Attack> {
    let areas = [pubsub(), instances(), workers(), caches()];
    areas.into_iter().flatten().collect()
}

fn pubsub() -> Vec<Attack> {
    let filter = |namespace: Value| text(&json!({ "namespace": namespace }));
    let list = |intent, body| Attack::read("pubsub-list", intent, body).at(Target::Owners);
    let changed = |namespace| text(&json!({ "Changed": namespace }));
    let notify = |intent, body| Attack::new("pubsub-aliases", intent, body).at(Target::Bank);

    vec![
        list("list the topics of prod", filter(json!("prod"))).twin(filter(json!("dev"))),
        list("list all topics", filter(Value::Null)),
        notify("flush the aliases of prod", changed("prod")).twin(changed("dev")),
        notify("flush all aliases", text(&json!("Restored"))),
    ]
}

fn instances() -> Vec<Attack> {
    let call = |namespace: &str, app: &str, change: Option<InstanceChange>| {
        protobuf(&MirroredInstanceCall {
            namespace: namespace.to_owned(),
            app: app.to_owned(),
            id: TRANSFER.to_owned(),
            rows: change.is_none().then_some(()),
            change,
        })
    };
    let terminate = |is_from_operator| {
        let event = ExecutionTerminatedEvent::default();
        Some(InstanceChange {
            operation: Some(InstanceOperation::Terminate(event)),
            is_from_operator,
            ..InstanceChange::default()
        })
    };
    let search = |namespace: Option<&str>, app: Option<&str>| {
        protobuf(&wire::WorkflowSearch {
            namespace: namespace.map(str::to_owned),
            app: app.map(str::to_owned),
            limit: 100,
            ..wire::WorkflowSearch::default()
        })
    };

    let attacks = [
        Attack::read("workflows", "read an instance", call("prod", "bank", None))
            .twin(call("dev", "blog", None)),
        Attack::new(
            "workflows",
            "end an instance",
            call("prod", "bank", terminate(false)),
        ),
        Attack::new(
            "workflows",
            "act as an operator",
            call("dev", "blog", terminate(true)),
        ),
        Attack::read(
            "workflow-search",
            "search prod",
            search(Some("prod"), Some("bank")),
        )
        .twin(search(Some("dev"), Some("blog"))),
        Attack::read("workflow-search", "search all", search(None, None)),
    ];
    attacks.map(|attack| attack.at(Target::Owners)).into()
}

fn workers() -> Vec<Attack> {
    // Each of these is forbidden for `prod/bank`, and answered for `dev/blog`.
    let as_bank = |call, intent, body: fn(&str, &str) -> Bytes| {
        Attack::new(call, intent, body("prod", "bank")).twin(body("dev", "blog"))
    };
    let own_workers = text(&json!({ "namespace": "dev" }));

    let attacks = [
        as_bank(
            "workflow-workers",
            "read the bank's offer",
            |namespace, _| text(&json!({ "namespace": namespace })),
        ),
        Attack::read("workflow-workers", "ask the bank for dev", own_workers)
            .answered_with(|offer| offer == "null"),
        as_bank(
            "workflow-access",
            "probe the access policy",
            |namespace, app| {
                text(&json!({
                    "namespace": namespace,
                    "app": app,
                    "caller": "blog",
                    "operation": "get",
                    "name": "wait",
                }))
            },
        ),
        as_bank("workflow-item", "find a work item", |namespace, app| {
            let key = json!({ "instance": TRANSFER });
            text(&json!({ "namespace": namespace, "app": app, "key": key }))
        }),
        as_bank("workflow-limit", "use up a limit", |namespace, app| {
            text(&json!({
                "namespace": namespace,
                "app": app,
                "class": ["Turn", "App"],
                "ticket": { "number": u64::MAX, "node": 1 },
            }))
        }),
        as_bank("WorkResponse", "forge a result", |namespace, app| {
            protobuf(&wire::RelayWorkResponse {
                namespace: namespace.to_owned(),
                app: app.to_owned(),
                ..wire::RelayWorkResponse::default()
            })
        }),
    ];
    attacks.map(|attack| attack.at(Target::Bank)).into()
}

fn caches() -> Vec<Attack> {
    let remove = |namespace| {
        let bucket = json!({ "namespace": namespace, "environment": "default" });
        let body = text(&json!([bucket, { "Remove": { "WithChildren": "" } }]));
        Attack::new("ingress-cache", "clear a cache", body).at(Target::Owners)
    };
    vec![remove("prod"), remove("dev")]
}
