//! Turns of an actor: what the owner sends to the app, which responses it releases, and callers
//! that leave.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_app::Error as AppError;
use callboard_app::call::AppCall;
use callboard_base::clock;
use callboard_cluster_core::view::{ClusterView, NodePresence, NodeReport, ViewRole};
use callboard_network::peer::Kind;
use callboard_os::checksum;
use callboard_proto::calls as wire;
use callboard_types::{Activation, NodeId};
use callboard_util::Instant;
use http::HeaderMap;
use tokio::sync::mpsc;

use super::host_client::{HostDirectory, ReportingNodes};
use super::stage_test::{
    Call, NODE, PendingNodeRequest, Stage, TIMEOUT, cat, upsert, with_timeout,
};
use super::{Error, OwnerState};
use crate::host::TurnDispatch;
use crate::protocol::host_error::Error as HostError;
use crate::protocol::{ActorRequest, TURN_WAIT, convert};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edit_is_written_only_after_the_app_has_dropped_its_instance() {
    let mut stage = Stage::open().await;
    let mut call = stage.call("felix");
    stage.next_app_request(&mut call).await.respond();
    with_timeout(call).await.expect("an answer");
    let (owner, begins_by) = (
        stage.owner.clone(),
        clock::monotonic().saturating_add(TIMEOUT),
    );
    let request = ActorRequest::Edit {
        ops: vec![upsert("food", "1")],
        begins_by,
    };
    let mut edit = Box::pin(async move { owner.requests.handle(&cat("felix"), &request).await });
    let asked = stage.next_app_request(&mut edit).await;
    assert_eq!(asked.line, "DELETE /actors/Cat/felix");
    assert!(stage.stored("felix", "food").is_none());
    asked.respond();
    with_timeout(edit).await.expect("it is written");
    assert!(stage.stored("felix", "food").is_some());
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_dispatched_after_the_owner_lease_has_ended() {
    let mut stage = Stage::open().await;
    stage.owner.lease.resign();
    let call = stage.call("felix");
    let response = stage.complete_without_app(call).await;
    assert!(
        matches!(response, Err(Error::NotServing(_))),
        "{response:?}"
    );
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_turn_that_waits_for_the_app_is_not_sent_after_the_owner_lease_has_ended() {
    let mut stage = Stage::open_with_serial_app().await;
    let mut first = stage.call("felix");
    let asked = stage.next_app_request(&mut first).await;
    let mut second = stage.call("tom");
    stage.assert_blocked(&mut second).await;
    stage.owner.lease.resign();
    asked.respond();
    with_timeout(first).await.expect_err("the lease has ended");
    let response = stage.complete_without_app(second).await;
    assert!(
        matches!(response, Err(Error::NotServing(_))),
        "{response:?}"
    );
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_is_not_released_after_the_owner_lease_has_ended() {
    let mut stage = Stage::open().await;
    let mut call = stage.call("felix");
    let asked = stage.next_app_request(&mut call).await;
    stage.owner.lease.resign();
    asked.respond();
    let response = with_timeout(call).await;
    assert!(matches!(response, Err(Error::Unknown(_))), "{response:?}");
    stage.end().await;
}

/// Otherwise the store would stay open until the app has responded, and no other process could open
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_does_not_wait_for_a_turn_when_the_node_closes_its_store() {
    let mut stage = Stage::open().await;
    let mut call = stage.call("felix");
    let asked = stage.next_app_request(&mut call).await;
    stage.context.tasks.stop();
    let response = with_timeout(call).await;
    assert!(matches!(response, Err(Error::Cut)), "{response:?}");
    asked.respond();
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_turn_lasts_until_the_app_has_answered_even_if_its_caller_has_left() {
    let mut stage = Stage::open().await;
    let mut left = stage.call("felix");
    let running = stage.next_app_request(&mut left).await;
    drop(left);
    let mut next = stage.call("felix");
    stage.assert_blocked(&mut next).await;
    running.respond();
    let asked = stage.next_app_request(&mut next).await;
    assert_eq!(asked.line, "PUT /actors/Cat/felix/method/stroke");
    asked.respond();
    assert_eq!(with_timeout(next).await.expect("an answer").body(), "purr");
    stage.end().await;
}

/// The first request of an activation of felix.
fn opening(stage: &Stage, activation: u64) -> TurnDispatch {
    let uri = "/actors/Cat/felix/method/stroke".parse().expect("a path");
    TurnDispatch {
        token: stage
            .owner
            .scheduler
            .table()
            .owner
            .mailboxes
            .token(Activation(activation)),
        opens: true,
        chain: None,
        idle_deadline: Instant::MAX,
        session: None,
        tick: None,
        is_gated: false,
        has_other_host: false,
        state: None,
        span: None,
        call: AppCall {
            uri,
            headers: HeaderMap::new(),
            body: Bytes::new(),
        },
    }
}

/// The old handler may wait for the new request.
#[tokio::test]
async fn a_request_waits_only_for_a_limited_time_for_the_handler_of_a_previous_instance() {
    let mut stage = Stage::open().await;
    let (host, felix) = (stage.context.hosts.local().clone(), cat("felix"));
    let mut old = Box::pin(host.dispatch(&felix, opening(&stage, 1), || true));
    let running = stage.next_app_request(&mut old).await;
    let mut new = Box::pin(host.dispatch(&felix, opening(&stage, 2), || true));
    stage.assert_blocked(&mut new).await;
    tokio::time::pause();
    tokio::time::advance(TURN_WAIT).await;
    tokio::time::resume();
    let response = stage.complete_without_app(new).await;
    assert!(
        matches!(response, Err(HostError::App(AppError::NotSent(_)))),
        "{response:?}"
    );
    running.respond();
    drop(old);
    stage.end().await;
}

/// The caller of a host may be an owner on another node, whose link breaks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_follows_a_request_to_its_end_even_if_the_owner_has_left() {
    let mut stage = Stage::open().await;
    let (host, felix) = (stage.context.hosts.local().clone(), cat("felix"));
    let mut left = Box::pin(host.dispatch(&felix, opening(&stage, 1), || true));
    let running = stage.next_app_request(&mut left).await;
    drop(left);
    assert!(
        host.is_in_turn_or_removal(&felix),
        "the app still runs the handler"
    );
    running.respond();
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn turns_of_one_actor_wait_for_each_other_and_turns_of_two_actors_do_not() {
    let mut stage = Stage::open().await;
    let mut first = stage.call("felix");
    let running = stage.next_app_request(&mut first).await;
    let mut second = stage.call("felix");
    stage.assert_blocked(&mut second).await;
    let mut other = stage.call("tom");
    let asked = stage.next_app_request(&mut other).await;
    assert_eq!(asked.line, "PUT /actors/Cat/tom/method/stroke");
    asked.respond();
    with_timeout(other).await.expect("an answer");
    running.respond();
    with_timeout(first).await.expect("an answer");
    stage.next_app_request(&mut second).await.respond();
    with_timeout(second).await.expect("an answer");
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_from_before_a_restart_is_deleted_before_the_actors_first_turn() {
    let journal = checksum::seal("+[\"default\",\"Cat\",\"felix\"]") + "\n";
    let mut stage = Stage::open_with_journal(&journal).await;
    let mut call = stage.call("felix");
    let asked = stage.next_app_request(&mut call).await;
    assert_eq!(asked.line, "DELETE /actors/Cat/felix");
    stage.assert_blocked(&mut call).await;
    asked.respond();
    let asked = stage.next_app_request(&mut call).await;
    assert_eq!(asked.line, "PUT /actors/Cat/felix/method/stroke");
    asked.respond();
    with_timeout(call).await.expect("an answer");
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_actor_is_in_the_journal_before_the_app_gets_its_first_request() {
    let mut stage = Stage::open().await;
    let mut call = stage.call("felix");
    let asked = stage.next_app_request(&mut call).await;
    assert!(
        stage
            .journal()
            .starts_with("+[\"default\",\"Cat\",\"felix\"] "),
        "{}",
        stage.journal()
    );
    asked.respond();
    with_timeout(call).await.expect("an answer");
    stage.end().await;
}

/// The long turn might need the response to the other call.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_successor_waits_for_a_long_turn_and_other_calls_begin_meanwhile() {
    let mut stage = Stage::open().await;
    let mut long = stage.call("felix");
    let running = stage.next_app_request(&mut long).await;
    let partitions = [stage.owner.clone()];
    let mut drained = Box::pin(OwnerState::quiesce(
        &partitions,
        super::NextOwner::StartsAtOnce,
        clock::monotonic().saturating_add(TIMEOUT),
    ));
    assert!(
        futures_util::poll!(&mut drained).is_pending(),
        "a turn runs"
    );
    let mut other = stage.call("tom");
    stage.assert_blocked(&mut other).await;
    let asked = tokio::select! {
        biased;
        asked = stage.next_app_request(&mut other) => asked,
        outcome = &mut drained => panic!("{outcome:?} while a turn runs"),
    };
    assert_eq!(asked.line, "PUT /actors/Cat/tom/method/stroke");
    asked.respond();
    with_timeout(other).await.expect("an answer");
    running.respond();
    assert_eq!(with_timeout(long).await.expect("an answer").body(), "purr");
    assert!(with_timeout(&mut drained).await);
    drop(drained);
    stage.end().await;
}

/// No task that looks for such activations runs in this test. In a node it may come late.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_turn_starts_on_a_host_that_has_given_the_type_up() {
    let mut stage = Stage::open_with_health_checks().await;
    let mut call = stage.call("felix");
    stage.next_app_request(&mut call).await.respond();
    with_timeout(call).await.expect("an answer");
    stage.host_elsewhere().await;
    let mut again = stage.call("felix");
    let asked = stage.next_app_request(&mut again).await;
    assert_eq!(asked.line, "DELETE /actors/Cat/felix");
    asked.respond();
    let response = stage.complete_without_app(again).await;
    assert!(
        matches!(response, Err(Error::App(AppError::NotSent(_)))),
        "the other host is not there: {response:?}"
    );
    stage.end().await;
}

/// A lost turn counts as cut off only if its host has stopped in order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_crashes_while_another_one_restarts_has_not_stopped_in_order() {
    use NodePresence::{Down, Leaving, Up};
    let stage = Stage::open().await;
    let (hosts, restarts, crashes) = (&stage.context.hosts, NodeId(20), NodeId(21));
    let restarting = [("default".into(), "Cat".into())].into();
    hosts.set_directory(HostDirectory {
        reported: ReportingNodes::All,
        restarting,
        ..HostDirectory::default()
    });
    for (presences, stopped, crashed) in [
        ([Up, Up], [false, false], [false, false]),
        ([Leaving, Up], [true, false], [false, false]),
        ([Down, Down], [true, false], [false, true]),
        ([Up, Down], [false, false], [false, true]),
        ([Down, Down], [false, false], [true, true]),
    ] {
        let reports = [
            report(restarts, presences[0]),
            report(crashes, presences[1]),
        ];
        hosts.set_view(Arc::new(ClusterView::new(0, 1, reports)));
        let moves = &stage.owner.moves;
        assert_eq!(
            [restarts, crashes].map(|host| moves.has_stopped(host, &cat("felix"))),
            stopped,
            "{presences:?}"
        );
        assert_eq!(
            [restarts, crashes].map(|host| moves.has_crashed(host)),
            crashed,
            "{presences:?}"
        );
    }
    stage.end().await;
}

/// Gossip may report a crash before the link does. That is not a planned change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_crashes_keeps_its_running_turn_after_the_drain_time() {
    let mut stage = Stage::open_with_health_checks().await;
    let mut call = stage.call("felix");
    let asked = stage.next_app_request(&mut call).await;
    stage.context.hosts.set_view(Arc::new(ClusterView::new(
        0,
        1,
        [report(NODE, NodePresence::Down)],
    )));
    stage.host_elsewhere().await;
    let moves = stage.owner.moves.clone();
    tokio::select! {
        () = moves.leave_withdrawn_hosts() => panic!("the hosts are not watched any more"),
        () = stage.assert_blocked(&mut call) => {}
    }
    asked.respond();
    with_timeout(call)
        .await
        .expect("the answer of the first attempt");
    stage.respond_until_idle().await;
    stage.end().await;
}

/// A turn that runs on another node, of which gossip says that it has withdrawn the type.
struct WithdrawnTurn {
    stage: Stage,
    call: Call,
    requests: mpsc::UnboundedReceiver<PendingNodeRequest>,
    dispatch: PendingNodeRequest,
    /// The response of a host that hosts the type.
    cats: wire::Hosted,
}

impl WithdrawnTurn {
    async fn start() -> Self {
        let stage = Stage::open_with_health_checks().await;
        let hosts = &stage.context.hosts;
        let cats = convert::encode_hosted(&hosts.local().hosted().expect("the app hosts cats"));
        stage.host_elsewhere().await;

        let mut requests = stage.connect_other_node();
        let mut call = stage.call("felix");
        let dispatch = next_node_request(&mut call, &mut requests, Kind::Dispatch).await;

        hosts.set_directory(HostDirectory {
            reported: ReportingNodes::All,
            ..HostDirectory::default()
        });
        // The first poll begins the drain time of each running turn.
        let mut watcher = Box::pin(stage.owner.moves.leave_withdrawn_hosts());
        assert!(futures_util::poll!(&mut watcher).is_pending());
        drop(watcher);

        Self {
            stage,
            call,
            requests,
            dispatch,
            cats,
        }
    }

    async fn next_query(&mut self) -> PendingNodeRequest {
        next_node_request(&mut self.call, &mut self.requests, Kind::Hosted).await
    }

    async fn end(self) {
        drop((self.call, self.dispatch, self.requests));
        self.stage.end().await;
    }
}

/// Polls the call until the other node receives its next request, which must be of this kind.
async fn next_node_request(
    call: &mut Call,
    requests: &mut mpsc::UnboundedReceiver<PendingNodeRequest>,
    kind: Kind,
) -> PendingNodeRequest {
    let request = tokio::select! {
        biased;
        response = call => panic!("{response:?} instead of a request of kind {kind:?}"),
        request = with_timeout(requests.recv()) => request.expect("the owner runs"),
    };
    assert_eq!(request.kind, kind);
    request
}

/// The app has restarted, and the gossip of its exit arrives during a turn in the new process.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_turn_is_cut_off_only_when_its_host_confirms_the_withdrawal() {
    let mut turn = WithdrawnTurn::start().await;
    turn.next_query().await.respond(&turn.cats);
    turn.next_query().await.refuse();

    // The app withdraws again, and the directory stays as it is.
    turn.next_query().await.respond(&wire::Hosted::default());
    let response = with_timeout(&mut turn.call).await;
    assert!(matches!(response, Err(Error::Cut)), "{response:?}");
    turn.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_turn_is_cut_off_if_its_withdrawn_host_cannot_be_reached() {
    let mut turn = WithdrawnTurn::start().await;
    drop(turn.next_query().await);

    let response = with_timeout(&mut turn.call).await;
    assert!(matches!(response, Err(Error::Cut)), "{response:?}");
    turn.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_turn_is_not_cut_off_if_gossip_catches_up_during_the_query() {
    let mut turn = WithdrawnTurn::start().await;
    let query = turn.next_query().await;
    turn.stage.host_elsewhere().await;
    drop(query);

    turn.stage.assert_blocked(&mut turn.call).await;
    turn.end().await;
}

fn report(node: NodeId, presence: NodePresence) -> Arc<NodeReport> {
    Arc::new(NodeReport {
        node,
        node_start: 1,
        presence,
        name: "".into(),
        zone: "".into(),
        role: ViewRole::Gateway,
        peer: "".into(),
        gossip: None,
        namespace: "default".into(),
        app: None,
        types: BTreeMap::new(),
        recovery: 0,
        owns: BTreeMap::new(),
        topics_over_budget: false,
        topics_at_limit: false,
        evicts_events: false,
        disk_short: false,
        disk_slow: false,
        data_corrupt: false,
        has_problems: false,
        enrolled: None,
        missed_firings: "".into(),
        subscriptions: 0,
        app_id: "".into(),
        workers: 0,
    })
}

/// The app of the stage has capacity for 100 actors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn actors_at_rest_make_room_for_others() {
    let (mut stage, mut lines) = (Stage::open().await, Vec::new());
    for number in 0..130 {
        let mut call = stage.call(&number.to_string());
        loop {
            let asked = stage.next_app_request(&mut call).await;
            lines.push(asked.line.clone());
            asked.respond();
            if lines
                .last()
                .is_some_and(|line| line.ends_with("/method/stroke"))
            {
                break;
            }
        }
        with_timeout(call).await.expect("an answer");
        lines.extend(stage.respond_until_idle().await);
    }
    let ended = lines
        .iter()
        .filter(|line| line.starts_with("DELETE"))
        .count();
    assert!((30..70).contains(&ended), "{ended} of 130 have made room");
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_call_that_waits_fails_as_the_victim_of_a_cycle_and_the_app_never_gets_it() {
    let mut stage = Stage::open().await;
    let (mut running, mut victim, mut next) = (
        stage.call("felix"),
        stage.call("felix"),
        stage.call("felix"),
    );
    let asked = stage.next_app_request(&mut running).await;
    stage.assert_blocked(&mut victim).await;
    stage.assert_blocked(&mut next).await;
    let tracker = stage.owner.scheduler.calls.clone();
    let calls = tracker.calls_for(&cat("felix"));
    let seen: Vec<_> = calls
        .iter()
        .map(|call| (call.method.as_str(), call.waits, call.mark.is_some()))
        .collect();
    assert_eq!(
        seen,
        [
            ("stroke", false, true),
            ("stroke", true, false),
            ("stroke", true, false)
        ]
    );

    let mut of_another_epoch = calls[2].clone();
    of_another_epoch.id.epoch += 1;
    for call in [&calls[0], &calls[1], &of_another_epoch] {
        tracker.refuse(call, "the cycle");
    }
    let response = stage.complete_without_app(victim).await;
    assert!(
        matches!(&response, Err(Error::Deadlock(cycle)) if cycle == "the cycle"),
        "{response:?}"
    );
    stage.assert_blocked(&mut next).await;
    asked.respond();
    with_timeout(running).await.expect("the turn goes on");
    stage.next_app_request(&mut next).await.respond();
    with_timeout(next)
        .await
        .expect("the next call has its turn");
    assert!(
        tracker.ages().is_empty(),
        "calls that have ended are forgotten"
    );
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_turn_is_stuck_from_the_first_call_that_it_blocks_until_its_end() {
    let mut stage = Stage::open().await;
    let calls = stage.owner.scheduler.calls.clone();
    let mut long = stage.call("felix");
    let running = stage.next_app_request(&mut long).await;
    assert_eq!(calls.stuck_turns(Duration::ZERO), []);

    let mut blocked = stage.call("felix");
    stage.assert_blocked(&mut blocked).await;
    assert_eq!(calls.stuck_turns(TIMEOUT), []);
    drop(blocked);
    assert_eq!(calls.stuck_turns(Duration::ZERO).len(), 1);

    running.respond();
    with_timeout(long).await.expect("an answer");
    assert_eq!(calls.stuck_turns(Duration::ZERO), []);
    stage.end().await;
}
