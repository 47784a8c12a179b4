//! An owner and its workers on one node, without a cluster.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_config::Config;
use callboard_network::node_client::{LinkError, NodeClient};
use callboard_network::peer::Kind;
use callboard_proto::taskhub::work_item::Request;
use callboard_proto::taskhub::*;
use callboard_resources::{LiveResources, Resources};
use callboard_types::{NodeId, Timestamp};
use callboard_util::work::LARGE_BODY;
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::stall::StallKind;
use callboard_workflow_core::worker_response::ResponseFit;
use callboard_workflow_core::workers::{ResponseKey, WorkId};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use prost::Message;
use tokio::time::timeout;

use super::claims::ActivityPresence;
use super::*;
use crate::lines::{Place, WorkLine};
use crate::problems::WORKER_FAILING;

struct WithoutLinks;

impl NodeClient for WithoutLinks {
    fn send(
        &self,
        _: NodeId,
        _: Kind,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'_, Result<Bytes, LinkError>> {
        panic!("a worker of the owner's node needs no link")
    }
}

fn node() -> Workers {
    Workers::new(WorkersContext {
        node: NodeId(1),
        config: Arc::new(Config::new("shop")),
        resources: LiveResources::new(Resources::default()),
        links: Arc::new(WithoutLinks),
        queries: Arc::default(),
        tasks: Tasks::new(),
    })
}

fn connect(workers: &Workers, capability: WorkerCapability) -> WorkItems {
    let items = workers
        .open(
            &GetWorkItemsRequest {
                capabilities: vec![capability.into()],
            },
            "",
            None,
        )
        .unwrap();
    let offers = [(
        NodeId(1),
        (0, offers::local_offer(&workers.intake).unwrap()),
    )];
    workers.dispatcher.directory.send_replace(Arc::new(
        WorkerDirectory::default().next(offers.into(), clock::wall()),
    ));
    items
}

fn key() -> InstanceKey {
    InstanceKey::new("default", "shop", "order")
}

fn place() -> Place {
    Arc::new(WorkLine::new(1)).join(Timestamp(0))
}

/// Returns the custom status of the response. The statuses `old` and `unknown` do not fit.
fn turn(workers: &Workers) -> BoxFuture<'_, String> {
    Box::pin(async {
        let request = WorkflowRequest {
            instance_id: "order".into(),
            ..Default::default()
        };
        let check = |response: &WorkflowResponse| match response.custom_status.as_deref() {
            Some("old") => ResponseFit::Conflicts(StallKind::PatchMismatch.because("old")),
            Some("unknown") => ResponseFit::NotRegistered,
            _ => ResponseFit::Fits,
        };

        let turn = workers
            .run_turn(&key(), "buy", &request, place(), check)
            .await;
        turn.unwrap().response.custom_status.unwrap()
    })
}

fn complete_turn(workers: &Workers, response: Vec<u8>) {
    let head = TurnResponseHead::decode(&*response).unwrap();
    workers.complete_turn(head, response.into(), None);
}

fn answer(
    workers: &Workers,
    WorkItem {
        completion_token, ..
    }: WorkItem,
    status: &str,
) {
    let custom_status = Some(status.to_owned());
    let response = WorkflowResponse {
        instance_id: "order".into(),
        completion_token,
        custom_status,
        ..Default::default()
    };
    complete_turn(workers, response.encode_to_vec());
}

/// Lets the owner work until the stream has an item.
async fn next_item(owner: impl Future, items: &mut WorkItems) -> WorkItem {
    tokio::select! {
        biased;
        _ = owner => panic!("the owner has an answer already"),
        item = timeout(Duration::from_secs(5), items.next()) => item.unwrap().unwrap(),
    }
}

/// Looks at the streams as if this time had passed. Returns whether a problem is listed.
fn fails_after(workers: &Workers, seconds: u64) -> bool {
    workers
        .intake
        .streams
        .sweep(clock::monotonic().saturating_add(Duration::from_secs(seconds)));
    workers
        .intake
        .context
        .tasks
        .problems()
        .list()
        .iter()
        .any(|problem| problem.kind == WORKER_FAILING)
}

#[tokio::test(start_paused = true)]
async fn a_turn_without_an_answer_is_listed_and_given_out_again() {
    let workers = node();
    let mut items = connect(&workers, WorkerCapability::Unspecified);
    let mut turn = turn(&workers);
    let first = next_item(&mut turn, &mut items).await;
    assert!(!fails_after(&workers, 30) && fails_after(&workers, 60));
    let second = next_item(&mut turn, &mut items).await;
    answer(&workers, first, "late");
    answer(&workers, second, "in time");
    assert_eq!(turn.await, "in time");
}

/// Otherwise it would absorb the response to a later turn, which belongs to another node.
#[tokio::test]
async fn an_abandoned_turn_is_forgotten_at_a_node_without_streams() {
    let workers = node();
    let mut items = connect(&workers, WorkerCapability::Unspecified);
    next_item(turn(&workers), &mut items).await;
    drop(items);

    let streams = &workers.intake.streams;
    let key = ResponseKey {
        task: None,
        instance: "order".into(),
    };
    assert!(streams.find(&key).is_some_and(|item| !item.is_open));

    let mut sweeper = pin!(streams.run_sweeper());
    let forgotten = async {
        while streams.find(&key).is_some() {
            let _ = timeout(Duration::from_millis(100), &mut sweeper).await;
        }
    };
    timeout(Duration::from_secs(60), forgotten).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_does_not_read_loses_its_stream_and_its_turn() {
    let workers = node();
    let mut slow = connect(&workers, WorkerCapability::Unspecified);
    let mut turn = turn(&workers);
    assert_eq!((&mut turn).now_or_never(), None);
    assert!(fails_after(&workers, 10));
    assert_eq!(slow.next().await, None);
    let mut items = connect(&workers, WorkerCapability::Unspecified);
    answer(&workers, next_item(&mut turn, &mut items).await, "done");
    assert_eq!(turn.await, "done");
}

#[tokio::test(start_paused = true)]
async fn a_large_answer_needs_a_thread_of_its_app_or_the_turn_is_given_out_again() {
    let workers = node();
    let mut running = Vec::new();
    while let Ok(permit) = workers
        .intake
        .context
        .tasks
        .compute()
        .admit("workflows/default/shop")
        .await
    {
        running.push(permit);
    }
    let mut items = connect(&workers, WorkerCapability::Unspecified);
    let mut turn = turn(&workers);
    answer(
        &workers,
        next_item(&mut turn, &mut items).await,
        &"x".repeat(LARGE_BODY),
    );
    assert!(timeout(Duration::from_secs(10), &mut turn).await.is_err());
    answer(&workers, next_item(&mut turn, &mut items).await, "small");
    assert_eq!(turn.await, "small");
}

#[tokio::test(start_paused = true)]
async fn only_a_worker_that_asks_for_pings_gets_them() {
    let workers = node();
    let mut plain = connect(&workers, WorkerCapability::StatefulHistory);
    let mut pinged = connect(&workers, WorkerCapability::HealthPing);
    assert!(!fails_after(&workers, 29));
    assert_eq!(pinged.next().now_or_never(), None);
    assert!(!fails_after(&workers, 30));
    assert_eq!(plain.next().now_or_never(), None);
    assert_eq!(
        pinged.next().now_or_never().flatten().unwrap().request,
        Some(Request::HealthPing(HealthPing {}))
    );
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_stalls_counts_only_when_each_worker_has_given_one() {
    let workers = node();
    let streams = [(); 2].map(|()| connect(&workers, WorkerCapability::Unspecified));
    let mut items = futures_util::stream::select_all(streams).boxed();
    for second in ["new", "old"] {
        let mut turn = turn(&workers);
        answer(&workers, next_item(&mut turn, &mut items).await, "old");
        answer(&workers, next_item(&mut turn, &mut items).await, second);
        assert_eq!(turn.await, second);
    }
}

#[tokio::test(start_paused = true)]
async fn a_workflow_counts_as_unknown_only_if_no_worker_knows_it() {
    let workers = node();
    let streams = [(); 2].map(|()| connect(&workers, WorkerCapability::Unspecified));
    let mut items = futures_util::stream::select_all(streams).boxed();

    for responses in [
        &["unknown", "new"][..],
        &["unknown", "unknown"],
        &["unknown", "old"],
        &["old", "unknown", "old"],
    ] {
        let mut turn = turn(&workers);
        for response in responses {
            answer(&workers, next_item(&mut turn, &mut items).await, response);
        }
        assert_eq!(Some(&&*turn.await), responses.last());
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_malformed_answer_another_worker_gets_the_turn() {
    let workers = node();
    let streams = [(); 2].map(|()| connect(&workers, WorkerCapability::Unspecified));
    let mut items = futures_util::stream::select_all(streams).boxed();
    let mut turn = turn(&workers);
    let WorkItem {
        completion_token, ..
    } = next_item(&mut turn, &mut items).await;
    let head = WorkflowResponse {
        instance_id: "order".into(),
        completion_token,
        ..Default::default()
    };
    let cut_action = vec![0x12, 1, 0xff];
    complete_turn(&workers, [head.encode_to_vec(), cut_action].concat());
    answer(&workers, next_item(&mut turn, &mut items).await, "done");
    assert_eq!(turn.await, "done");
}

#[tokio::test(start_paused = true)]
async fn an_activity_runs_until_its_result_is_stored_and_the_owners_learn_if_that_fails() {
    let workers = node();
    let mut items = connect(&workers, WorkerCapability::Unspecified);
    let instance = WorkflowInstance {
        instance_id: "order".into(),
        execution_id: Some("first".into()),
    };
    let request = ActivityRequest {
        workflow_instance: Some(instance),
        ..Default::default()
    };
    let presence = || {
        workers
            .intake
            .claims
            .find(&WorkId::for_activity("shop", &request))
    };
    let masked = WorkId::for_activity("shop", &request).masked_key();
    for (stored, losses) in [(Ok(()), 0), (Err(()), 1)] {
        next_item(
            workers.run_activity(
                &key(),
                "shop",
                &request,
                place(),
                ActivityAttempt::default(),
            ),
            &mut items,
        )
        .await;
        let store = |result: ActivityResult| {
            assert_eq!((result.key, &*result.execution_id), (key(), "first"));
            assert!(matches!(presence(), ActivityPresence::Running));
            std::future::ready(stored)
        };
        let response = ActivityResponse {
            instance_id: "order".into(),
            task_id: masked.task.unwrap(),
            ..Default::default()
        };
        assert_eq!(
            workers.complete_activity(response, None, store).await,
            stored
        );
        assert!(matches!(presence(), ActivityPresence::Absent));
        assert_eq!(workers.intake.streams.offer().borrow().losses, losses);
    }
}

#[tokio::test]
async fn a_node_shows_its_offer_only_to_a_query_for_its_namespace() {
    let workers = node();
    let _items = connect(&workers, WorkerCapability::HealthPing);

    let has_offer = |namespace: &str| {
        let namespace = namespace.to_owned();
        offers::offer_for(&workers.intake, &offers::WorkersQuery { namespace }).is_some()
    };
    assert_eq!(["default", "dev"].map(has_offer), [true, false]);
}
