//! Which rows the owner sends with a turn.

use callboard_actors_core::carried_state::{MAX_CARRIED_BYTES, MAX_CARRIED_KEYS};
use callboard_actors_core::handlers::WriteOrigin;
use callboard_actors_core::mailbox::{TurnEnd, TurnStart};
use callboard_app::call::AppCall;
use callboard_app::path;
use callboard_base::clock;
use callboard_config::ReadMode;
use callboard_dapr::actor_config::{ActorTypeConfig, ReentrancyConfig};
use callboard_machine::partition::ActorOp;
use callboard_types::{NodeId, Timestamp};
use callboard_util::Instant;

use super::OwnerContext;
use super::gates::GateScope;
use super::host_client::DispatchRows;
use super::stage_test::{Stage, TIMEOUT, cat, upsert, with_timeout};
use super::state_carrier::StateCarrier;
use crate::protocol::{ActorRequest, ActorTurn, HostLeaseEnd, WriteAuthor};

const HOST: NodeId = NodeId(8);
const LEASE_END: HostLeaseEnd = HostLeaseEnd {
    session: 3,
    at: Instant(600),
};

/// A stage whose owner has responded to a ping of [`HOST`].
async fn pinged() -> Stage {
    let stage = Stage::open().await;
    assert!(stage.partition.renew_host_lease(HOST, LEASE_END));
    stage
}

async fn write(stage: &Stage, id: &str, author: Option<WriteAuthor>, ops: Vec<ActorOp>) {
    let request = ActorRequest::Commit {
        author,
        ops,
        now: clock::wall(),
    };
    with_timeout(stage.owner.requests.handle(&cat(id), &request))
        .await
        .expect("it is written");
}

fn expiring(key: &str, expires_at: Timestamp) -> ActorOp {
    ActorOp::Upsert {
        key: key.to_owned(),
        value: "mouse".into(),
        expires_at: Some(expires_at),
    }
}

fn call(id: &str) -> ActorTurn {
    ActorTurn::call(
        cat(id),
        AppCall::callback(path::timer(&cat(id), "nap"), Vec::new()),
        None,
    )
}

async fn begin(stage: &Stage, turn: &ActorTurn, config: ActorTypeConfig) -> TurnStart {
    with_timeout(
        stage
            .owner
            .scheduler
            .wait_for_turn(&std::sync::Arc::new(turn.clone()), config),
    )
    .await
    .expect("a turn")
    .1
}

fn carrier(stage: &Stage) -> StateCarrier {
    StateCarrier::new(
        &stage.context,
        stage.owner.scheduler.clone(),
        stage.owner.reads.clone(),
    )
}

/// The rows for the first turn of an activation.
async fn first_rows(stage: &Stage, carrier: &StateCarrier, id: &str) -> Option<DispatchRows> {
    let turn = call(id);
    let start = begin(stage, &turn, ActorTypeConfig::default()).await;
    let rows = carrier.rows_for(&turn, &start, HOST).await;
    stage
        .owner
        .scheduler
        .guard_turn(start.turn)
        .finish(TurnEnd::NotDispatched);
    rows
}

fn listed(rows: &DispatchRows) -> Vec<String> {
    rows.state
        .rows
        .iter()
        .map(|(key, row)| format!("{key}={}", String::from_utf8_lossy(&row.value)))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rows_are_what_reads_return_and_end_with_a_lease_of_the_host() {
    let stage = pinged().await;
    let later = clock::wall().saturating_add(100 * TIMEOUT);
    let ops = vec![
        upsert("food", "fish"),
        expiring("old", Timestamp(1)),
        expiring("toy", later),
    ];
    write(&stage, "felix", None, ops).await;
    write(&stage, "felix2", None, vec![upsert("bed", "box")]).await;
    let rows = first_rows(&stage, &carrier(&stage), "felix")
        .await
        .expect("rows");
    assert_eq!(listed(&rows), ["food=fish", "toy=mouse"]);
    let stored = stage.stored("felix", "toy").expect("a value");
    assert_eq!(rows.state.rows["toy"].revision, stored.revision);
    assert_eq!(rows.state.rows["toy"].expires_at, stored.expires_at);
    assert_eq!(rows.state.until, LEASE_END.at);
    assert!(rows.for_session(LEASE_END.session).is_some());
    let rows = first_rows(&stage, &carrier(&stage), "felix")
        .await
        .expect("rows");
    assert!(rows.for_session(LEASE_END.session + 1).is_none());
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_rows_travel_for_a_large_actor_or_with_a_value_that_expires_soon() {
    let stage = pinged().await;
    let keys = |count: usize| {
        (0..count)
            .map(|key| upsert(&key.to_string(), "1"))
            .collect::<Vec<_>>()
    };
    let long = ActorOp::Upsert {
        key: "k".into(),
        value: vec![0; MAX_CARRIED_BYTES].into(),
        expires_at: None,
    };
    for (id, ops, travels) in [
        ("full", keys(MAX_CARRIED_KEYS), true),
        ("many", keys(MAX_CARRIED_KEYS + 1), false),
        ("long", vec![long], false),
    ] {
        write(&stage, id, None, ops).await;
        assert_eq!(
            first_rows(&stage, &carrier(&stage), id).await.is_some(),
            travels,
            "{id}"
        );
    }
    // Another node's write may set the clock of the log ahead by the allowed offset.
    let context = OwnerContext {
        max_clock_offset: 10 * TIMEOUT,
        ..stage.context.clone()
    };
    let carrier = StateCarrier::new(
        &context,
        stage.owner.scheduler.clone(),
        stage.owner.reads.clone(),
    );
    write(
        &stage,
        "soon",
        None,
        vec![expiring("toy", clock::wall().saturating_add(10 * TIMEOUT))],
    )
    .await;
    assert!(first_rows(&stage, &carrier, "soon").await.is_none());
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_rows_travel_without_leases_or_with_index_reads() {
    let stage = Stage::open().await;
    assert!(
        first_rows(&stage, &carrier(&stage), "felix")
            .await
            .is_none(),
        "the host has no lease"
    );
    assert!(stage.partition.renew_host_lease(HOST, LEASE_END));
    assert!(
        first_rows(&stage, &carrier(&stage), "felix")
            .await
            .is_some()
    );
    let context = OwnerContext {
        reads: ReadMode::Index,
        ..stage.context.clone()
    };
    let by_index = StateCarrier::new(
        &context,
        stage.owner.scheduler.clone(),
        stage.owner.reads.clone(),
    );
    assert!(first_rows(&stage, &by_index, "felix").await.is_none());
    stage.owner.lease.resign();
    assert!(
        first_rows(&stage, &carrier(&stage), "felix")
            .await
            .is_none(),
        "the owner has no lease"
    );
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_call_that_begins_a_chain_gets_rows() {
    let stage = pinged().await;
    let reentrancy = ReentrancyConfig {
        enabled: true,
        max_stack_depth: 8,
    };
    let config = ActorTypeConfig {
        reentrancy,
        ..ActorTypeConfig::default()
    };
    let outer = call("felix");
    let outer_start = begin(&stage, &outer, config).await;
    let mut nested = call("felix");
    nested.chain = outer_start.chain.clone();
    let nested_start = begin(&stage, &nested, config).await;
    assert!(
        carrier(&stage)
            .rows_for(&nested, &nested_start, HOST)
            .await
            .is_none()
    );
    assert!(
        carrier(&stage)
            .rows_for(&outer, &outer_start, HOST)
            .await
            .is_some()
    );
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rows_include_what_the_gate_holds_of_earlier_turns() {
    let stage = pinged().await;
    write(
        &stage,
        "felix",
        None,
        vec![
            upsert("bed", "box"),
            upsert("food", "fish"),
            upsert("toy", "ball"),
        ],
    )
    .await;
    let turn = call("felix");
    let start = begin(&stage, &turn, ActorTypeConfig::default()).await;
    let token = stage
        .owner
        .scheduler
        .table()
        .owner
        .mailboxes
        .token(start.activation);
    let gate = stage
        .owner
        .scheduler
        .gates
        .open(&cat("felix"), token, HOST, GateScope::AllTurns);
    gate.held().begin_turn().expect("the gate is open");
    let author = WriteAuthor {
        token,
        number: None,
        origin: WriteOrigin::Turn,
    };
    write(
        &stage,
        "felix",
        Some(author),
        vec![
            upsert("food", "milk"),
            ActorOp::Delete { key: "toy".into() },
        ],
    )
    .await;
    gate.held().keep_turn();
    gate.held().begin_turn().expect("the gate has room");
    let rows = carrier(&stage)
        .rows_for(&turn, &start, HOST)
        .await
        .expect("rows");
    assert_eq!(listed(&rows), ["bed=box", "food=milk"]);
    assert!(stage.stored("felix", "toy").is_some());
    stage.end().await;
}
