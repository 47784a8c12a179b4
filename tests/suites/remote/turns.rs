//! Turns, call chains and timers of actors, through a node that does not host them.

use std::time::Duration;

use callboard_tests::http::TestResponse;
use callboard_tests::wait::{TIMEOUT, eventually, stays};
use serde_json::json;
use tokio::task::JoinHandle;

use crate::stage::{
    CAT, DEEP, HOSTS, LOOP, MAYFLY, PLAIN, actor_path_prefix, find_actor_on, hold, method_path,
    stage, turns, unique,
};

const HEADER: &str = "dapr-reentrancy-id";

async fn arrived(count: usize, kind: &str, id: &str) {
    let cluster = stage().await;
    let what = format!("{count} turns of {kind} {id}");
    eventually(TIMEOUT, &what, async || {
        (turns(cluster, kind, id) >= count).then_some(())
    })
    .await;
}

async fn enter(
    entrance: usize,
    kind: &str,
    id: &str,
    chain: Option<&str>,
) -> JoinHandle<TestResponse> {
    let mut request = stage().await.node(entrance).post(&method_path(kind, id));
    if let Some(chain) = chain {
        request = request.header(HEADER, chain);
    }
    tokio::spawn(request.send())
}

/// actors/lock/call/remote/http.go
#[tokio::test]
async fn a_second_call_through_another_node_waits_for_the_first() {
    let cluster = stage().await;
    for host in HOSTS {
        let id = find_actor_on("turn", host).await;
        let gate = hold(cluster, CAT, &id);
        let first = enter(PLAIN, CAT, &id, None).await;
        arrived(2, CAT, &id).await;
        let second = enter((host + 1) % 3, CAT, &id, None).await;
        stays(
            Duration::from_millis(300),
            "the number of turns",
            2,
            async || turns(cluster, CAT, &id),
        )
        .await;
        gate.let_through(1);
        first.await.expect("sent").expect(200);
        arrived(3, CAT, &id).await;
        gate.let_through(1);
        second.await.expect("sent").expect(200);
    }
}

/// actors/lock/call/remote/chain/http.go
#[tokio::test]
async fn an_actor_that_waits_holds_up_no_other_whatever_nodes_they_live_at() {
    let cluster = stage().await;
    let (one, other) = (
        find_actor_on("chain", 1).await,
        find_actor_on("chain", 2).await,
    );
    let gates = [hold(cluster, CAT, &one), hold(cluster, CAT, &other)];
    let first = enter(0, CAT, &one, None).await;
    arrived(2, CAT, &one).await;
    let second = enter(0, CAT, &other, None).await;
    arrived(2, CAT, &other).await;
    let third = enter(0, CAT, &one, None).await;
    stays(
        Duration::from_millis(300),
        "the number of turns",
        2,
        async || turns(cluster, CAT, &one),
    )
    .await;
    gates.iter().for_each(|gate| gate.let_through(1));
    arrived(3, CAT, &one).await;
    gates[0].let_through(1);
    for sent in [first, second, third] {
        sent.await.expect("sent").expect(200);
    }
}

/// actors/lock/call/reentry/remote/http.go
#[tokio::test]
async fn a_chain_enters_its_actor_twenty_times_through_any_nodes_and_another_call_waits() {
    let cluster = stage().await;
    let id = unique("reenter");
    let gate = hold(cluster, LOOP, &id);
    let mut sent = vec![enter(0, LOOP, &id, None).await];
    arrived(1, LOOP, &id).await;
    let begun = HOSTS
        .iter()
        .flat_map(|host| cluster.app(*host).calls_to(&actor_path_prefix(LOOP, &id)))
        .next()
        .expect("a turn");
    let chain = begun
        .header(HEADER)
        .expect("a reentrant actor's call carries the id")
        .to_owned();
    for depth in 2..=20 {
        sent.push(enter(depth % 4, LOOP, &id, Some(&chain)).await);
        arrived(depth, LOOP, &id).await;
    }
    let stranger = enter(1, LOOP, &id, Some("another-chain")).await;
    stays(
        Duration::from_millis(300),
        "the number of turns",
        20,
        async || turns(cluster, LOOP, &id),
    )
    .await;
    gate.open();
    for sent in sent.into_iter().chain([stranger]) {
        sent.await.expect("sent").expect(200);
    }
    assert_eq!(turns(cluster, LOOP, &id), 21);
}

/// Enters `limit` times, each time after a call of the same chain to another actor; the next entry
/// is refused.
async fn depth_is(kind: &str, limit: usize) {
    let cluster = stage().await;
    let (id, hop) = (unique("depth"), unique("hop"));
    let gates = [hold(cluster, kind, &id), hold(cluster, kind, &hop)];
    let mut sent = Vec::new();
    for depth in 1..=limit {
        sent.push(enter(depth % 4, kind, &id, Some("hops")).await);
        arrived(depth, kind, &id).await;
        if depth < limit {
            sent.push(enter((depth + 1) % 4, kind, &hop, Some("hops")).await);
            arrived(depth, kind, &hop).await;
        }
    }
    let over = enter(3, kind, &id, Some("hops")).await.await.expect("sent");
    over.expect_error(500, "ERR_ACTOR_STACK_DEPTH", "maximum stack depth exceeded");
    assert_eq!(
        turns(cluster, kind, &id) + turns(cluster, kind, &hop),
        2 * limit - 1
    );
    gates.iter().for_each(|gate| gate.open());
    for sent in sent {
        sent.await.expect("sent").expect(200);
    }
}

/// actors/lock/call/reentry/max/hop/defaultmax.go
#[tokio::test]
async fn the_default_depth_counts_only_the_same_actor_over_all_nodes() {
    depth_is(LOOP, 32).await;
}

/// actors/lock/call/reentry/max/hop/custommax.go
#[tokio::test]
async fn a_custom_depth_counts_only_the_same_actor_over_all_nodes() {
    depth_is(DEEP, 23).await;
}

/// actors/lock/reminders/remote/grpc.go, over HTTP
#[tokio::test]
async fn reminders_registered_through_another_node_take_their_actors_turns() {
    let cluster = stage().await;
    let id = find_actor_on("remindturn", 1).await;
    let gate = hold(cluster, CAT, &id);
    for name in ["one", "two"] {
        cluster
            .node(2)
            .remind(CAT, &id, name, json!({"dueTime": "0s"}))
            .await;
    }
    arrived(2, CAT, &id).await;
    stays(
        Duration::from_millis(500),
        "the number of turns",
        2,
        async || turns(cluster, CAT, &id),
    )
    .await;
    gate.let_through(1);
    arrived(3, CAT, &id).await;
    gate.let_through(1);
    cluster
        .app(1)
        .wait_for_responses(3, &actor_path_prefix(CAT, &id), TIMEOUT)
        .await;
}

/// actors/lock/timers/remote.go
#[tokio::test]
async fn timers_set_through_another_node_take_their_actors_turns() {
    let cluster = stage().await;
    let id = find_actor_on("timerturn", 2).await;
    let gate = hold(cluster, CAT, &id);
    for name in ["one", "two"] {
        let path = format!("/v1.0/actors/{CAT}/{id}/timers/{name}");
        cluster
            .node(0)
            .post(&path)
            .json(&json!({"dueTime": "0s"}))
            .send()
            .await
            .expect_empty();
    }
    arrived(2, CAT, &id).await;
    stays(
        Duration::from_millis(500),
        "the number of turns",
        2,
        async || turns(cluster, CAT, &id),
    )
    .await;
    gate.let_through(1);
    arrived(3, CAT, &id).await;
    gate.let_through(1);
    cluster
        .app(2)
        .wait_for_responses(3, &actor_path_prefix(CAT, &id), TIMEOUT)
        .await;
}

/// actors/lock/call/remote/goroutines.go, actors/lock/reminders/remote/goroutines.go: the originals
/// count goroutines. This test counts active actors: none may be left.
#[tokio::test]
async fn many_calls_and_reminders_through_another_node_leave_no_actor_behind() {
    let cluster = stage().await;
    let ids: Vec<_> = (0..60).map(|_| unique("many")).collect();
    for id in &ids {
        cluster
            .node(PLAIN)
            .call(MAYFLY, id, "foo")
            .await
            .expect(200);
        cluster
            .node(1)
            .remind(MAYFLY, id, "r", json!({"dueTime": "1ms"}))
            .await;
    }
    let what = "every actor has had both its turns and its last DELETE";
    eventually(TIMEOUT, what, async || {
        let done = |id: &String| {
            let deleted = HOSTS.iter().any(|host| {
                cluster
                    .app(*host)
                    .count_with_method("DELETE", &format!("/actors/{MAYFLY}/{id}"))
                    > 0
            });
            turns(cluster, MAYFLY, id) == 2 && deleted
        };
        ids.iter().all(done).then_some(())
    })
    .await;
}
