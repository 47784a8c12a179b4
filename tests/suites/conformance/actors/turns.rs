//! Turns: calls, reminders and timers of one actor run one after another. Different actors do not
//! wait for each other.

use std::sync::Arc;
use std::time::Duration;

use callboard_tests::app::{App, Call};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{Gate, TIMEOUT, eventually, stays};
use serde_json::json;

use crate::stage::{
    BRIEF, CAT, Stage, actor_path_prefix, idle_resources, stage, unique, wait_for_release,
};

/// Makes every turn of an actor wait at a gate.
fn hold(stage: &Stage, id: &str) -> Arc<Gate> {
    let gate = Arc::new(Gate::closed());
    stage.app.hold_at(&actor_path_prefix(CAT, id), &gate);
    gate
}

/// Whether no two of these turns ran at the same time.
fn one_after_another(mut turns: Vec<Call>) -> bool {
    turns.sort_by_key(|turn| turn.started_at);
    turns.windows(2).all(|pair| {
        pair[0]
            .ended_at
            .is_some_and(|ended| ended <= pair[1].started_at)
    })
}

/// actors/lock/call/local/http.go (twin of grpc.go)
#[tokio::test]
async fn a_second_call_to_an_actor_waits_for_the_first() {
    let stage = stage().await;
    let id = unique("turn");
    let gate = hold(stage, &id);
    let url = format!("/v1.0/actors/{CAT}/{id}/method/foo");
    let first = tokio::spawn(stage.node.post(&url).send());
    stage
        .app
        .wait_for(1, &actor_path_prefix(CAT, &id), TIMEOUT)
        .await;
    let second = tokio::spawn(stage.node.post(&url).send());
    stays(
        Duration::from_secs(1),
        "the number of turns",
        1,
        async || stage.app.count(&actor_path_prefix(CAT, &id)),
    )
    .await;
    gate.let_through(1);
    first.await.expect("sent").expect(200);
    stage
        .app
        .wait_for(2, &actor_path_prefix(CAT, &id), TIMEOUT)
        .await;
    gate.let_through(1);
    second.await.expect("sent").expect(200);
    assert!(one_after_another(
        stage.app.calls_to(&actor_path_prefix(CAT, &id))
    ));
}

/// actors/lock/call/local/chain/http.go (twin of chain/grpc.go)
#[tokio::test]
async fn an_actor_that_waits_holds_up_no_other() {
    let stage = stage().await;
    let (one, other) = (unique("chain"), unique("chain"));
    let gates = [hold(stage, &one), hold(stage, &other)];
    let call = |id: &str| {
        tokio::spawn(
            stage
                .node
                .post(&format!("/v1.0/actors/{CAT}/{id}/method/foo"))
                .send(),
        )
    };
    let first = call(&one);
    stage
        .app
        .wait_for(1, &actor_path_prefix(CAT, &one), TIMEOUT)
        .await;
    let second = call(&other);
    stage
        .app
        .wait_for(1, &actor_path_prefix(CAT, &other), TIMEOUT)
        .await;
    let third = call(&one);
    stays(
        Duration::from_secs(1),
        "the number of turns",
        1,
        async || stage.app.count(&actor_path_prefix(CAT, &one)),
    )
    .await;
    gates.iter().for_each(|gate| gate.let_through(1));
    stage
        .app
        .wait_for(2, &actor_path_prefix(CAT, &one), TIMEOUT)
        .await;
    gates[0].let_through(1);
    for sent in [first, second, third] {
        sent.await.expect("sent").expect(200);
    }
}

/// dapr.md 4: strict FIFO.
#[tokio::test]
async fn waiting_calls_are_served_in_the_order_of_their_arrival() {
    // This test has its own node, because a node reports the number of waiting calls for all its
    // actors together.
    let app = App::hosting(&[CAT]).await;
    let stage = Stage::start(app).await;
    let id = unique("fifo");
    let gate = hold(&stage, &id);
    let mut sent = Vec::new();
    for n in 0..10 {
        sent.push(tokio::spawn(
            stage
                .node
                .post(&format!("/v1.0/actors/{CAT}/{id}/method/m{n}"))
                .send(),
        ));
        stage
            .app
            .wait_for(1, &actor_path_prefix(CAT, &id), TIMEOUT)
            .await;
        eventually(TIMEOUT, "it waits behind those before it", async || {
            (stage
                .node
                .metric("dapr_runtime_actor_pending_actor_calls")
                .await
                == n)
                .then_some(())
        })
        .await;
    }
    gate.open();
    for sent in sent {
        sent.await.expect("sent").expect(200);
    }
    let turns = stage.app.calls_to(&actor_path_prefix(CAT, &id));
    let order: Vec<_> = turns
        .iter()
        .map(|turn| turn.path.rsplit('m').next().expect("a number").to_owned())
        .collect();
    assert_eq!(order, (0..10).map(|n| n.to_string()).collect::<Vec<_>>());
    assert!(one_after_another(turns));
}

/// dapr.md 4: when a waiting caller leaves, the order of the others stays.
#[tokio::test]
async fn a_caller_that_leaves_the_queue_does_not_affect_the_other_calls() {
    let stage = stage().await;
    let id = unique("leaves");
    let gate = hold(stage, &id);
    let url = |n: usize| format!("/v1.0/actors/{CAT}/{id}/method/m{n}");
    let first = tokio::spawn(stage.node.post(&url(0)).send());
    stage
        .app
        .wait_for(1, &actor_path_prefix(CAT, &id), TIMEOUT)
        .await;
    let leaving = stage
        .node
        .post(&url(1))
        .timeout(Duration::from_millis(200))
        .try_send()
        .await;
    assert!(leaving.is_err(), "the actor is held");
    let rest: Vec<_> = (2..4)
        .map(|n| tokio::spawn(stage.node.post(&url(n)).send()))
        .collect();
    stays(
        Duration::from_millis(500),
        "the number of turns",
        1,
        async || stage.app.count(&actor_path_prefix(CAT, &id)),
    )
    .await;
    gate.open();
    first.await.expect("sent").expect(200);
    for sent in rest {
        sent.await.expect("sent").expect(200);
    }
    let turns = stage.app.calls_to(&actor_path_prefix(CAT, &id));
    assert!(one_after_another(turns.clone()));
    assert!(
        turns.iter().all(|turn| !turn.path.ends_with("/m1")),
        "a call whose caller left was made"
    );
}

/// DESIGN 2.4: a caller that times out gets its response, but the turn keeps the actor locked.
#[tokio::test]
async fn a_caller_that_leaves_a_running_turn_does_not_end_it() {
    let stage = stage().await;
    let id = unique("abandoned");
    let gate = hold(stage, &id);
    let url = format!("/v1.0/actors/{CAT}/{id}/method/foo");
    assert!(
        stage
            .node
            .post(&url)
            .timeout(Duration::from_millis(300))
            .try_send()
            .await
            .is_err()
    );
    assert_eq!(stage.app.count(&actor_path_prefix(CAT, &id)), 1);
    let second = tokio::spawn(stage.node.post(&url).send());
    stays(
        Duration::from_secs(1),
        "the number of turns",
        1,
        async || stage.app.count(&actor_path_prefix(CAT, &id)),
    )
    .await;
    gate.open();
    second.await.expect("sent").expect(200);
    assert!(one_after_another(
        stage.app.calls_to(&actor_path_prefix(CAT, &id))
    ));
}

/// actors/lock/reminders/local/http.go (twin of remote/grpc.go); dapr.md 5.2
#[tokio::test]
async fn a_reminder_takes_its_actors_turn_like_a_call() {
    let stage = stage().await;
    let id = unique("remindturn");
    let gate = hold(stage, &id);
    for name in ["one", "two"] {
        stage
            .node
            .remind(CAT, &id, name, json!({"dueTime": "0s"}))
            .await;
    }
    stage
        .app
        .wait_for(1, &actor_path_prefix(CAT, &id), TIMEOUT)
        .await;
    let call = tokio::spawn(
        stage
            .node
            .post(&format!("/v1.0/actors/{CAT}/{id}/method/foo"))
            .send(),
    );
    stays(
        Duration::from_secs(1),
        "the number of turns",
        1,
        async || stage.app.count(&actor_path_prefix(CAT, &id)),
    )
    .await;
    gate.open();
    call.await.expect("sent").expect(200);
    let turns = stage
        .app
        .wait_for_responses(3, &actor_path_prefix(CAT, &id), TIMEOUT)
        .await;
    assert_eq!(turns.len(), 3);
    assert!(one_after_another(turns));
}

/// actors/lock/timers/local.go (twin of remote.go); dapr.md 5.1
#[tokio::test]
async fn a_timer_takes_its_actors_turn_like_a_call() {
    let stage = stage().await;
    let id = unique("timerturn");
    let gate = hold(stage, &id);
    for name in ["one", "two"] {
        let path = format!("/v1.0/actors/{CAT}/{id}/timers/{name}");
        stage
            .node
            .post(&path)
            .json(&json!({"dueTime": "0s"}))
            .send()
            .await
            .expect_empty();
    }
    stage
        .app
        .wait_for(1, &actor_path_prefix(CAT, &id), TIMEOUT)
        .await;
    stays(
        Duration::from_secs(1),
        "the number of turns",
        1,
        async || stage.app.count(&actor_path_prefix(CAT, &id)),
    )
    .await;
    gate.let_through(1);
    stage
        .app
        .wait_for(2, &actor_path_prefix(CAT, &id), TIMEOUT)
        .await;
    gate.let_through(1);
    let turns = stage
        .app
        .wait_for_responses(2, &actor_path_prefix(CAT, &id), TIMEOUT)
        .await;
    assert!(one_after_another(turns));
}

/// dapr.md 5.1: timers of different actors run at the same time.
#[tokio::test]
async fn a_timer_that_blocks_delays_no_other_actor() {
    let stage = stage().await;
    let (held, free) = (unique("blocked"), unique("free"));
    let gate = hold(stage, &held);
    for id in [&held, &free] {
        let path = format!("/v1.0/actors/{CAT}/{id}/timers/t");
        stage
            .node
            .post(&path)
            .json(&json!({"dueTime": "0s", "period": "100ms"}))
            .send()
            .await
            .expect_empty();
    }
    stage
        .app
        .wait_for_responses(3, &actor_path_prefix(CAT, &free), TIMEOUT)
        .await;
    assert_eq!(
        stage.app.count(&actor_path_prefix(CAT, &held)),
        1,
        "ticks of one timer overlap"
    );
    for id in [&held, &free] {
        stage
            .node
            .delete(&format!("/v1.0/actors/{CAT}/{id}/timers/t"))
            .send()
            .await
            .expect_empty();
    }
    gate.open();
}

/// Calls new actors, fires a reminder for each, and waits until each actor has had its one DELETE.
async fn round(node: &Node, app: &App, name: &str, actors: usize) {
    for n in 0..actors {
        node.call(BRIEF, &format!("{name}-c{n}"), "foo")
            .await
            .expect(200);
        node.remind(
            BRIEF,
            &format!("{name}-r{n}"),
            "r",
            json!({"dueTime": "1ms"}),
        )
        .await;
    }
    for n in 0..actors {
        app.wait_for(
            1,
            &actor_path_prefix(BRIEF, &format!("{name}-r{n}")),
            TIMEOUT,
        )
        .await;
    }
    eventually(TIMEOUT, "every actor has had its DELETE", async || {
        (app.count_with_method("DELETE", &format!("/actors/{BRIEF}/{name}-")) == 2 * actors)
            .then_some(())
    })
    .await;
}

/// actors/lock/call/local/goroutines.go and actors/lock/reminders/local/goroutines.go: the
/// originals count goroutines; this test counts tasks, threads, descriptors and everything else
/// that a node lists. A first round is not measured: it creates everything that the node keeps by
/// design.
#[tokio::test]
async fn many_calls_and_reminders_leak_no_resources() {
    let app = App::configured(json!({"entities": [BRIEF], "actorIdleTimeout": "100ms"})).await;
    let node = Setup::default().app(&app).ready().await;
    round(&node, &app, "warm", 20).await;
    let before = idle_resources(&node, &app).await;
    assert_eq!(
        (
            before.requests,
            before.actors,
            before.turns,
            before.waiting,
            before.timers
        ),
        (0, 0, 0, 0, 0)
    );
    round(&node, &app, "many", 300).await;
    wait_for_release(&node, &app, &before).await;
}

/// P8: a full mailbox answers instead of hanging: 1,024 calls wait, and the node asks one more to
/// try again later.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_mailbox_answers_429_and_serves_those_that_wait() {
    const CALLS: usize = 1_200;
    let stage = stage().await;
    let id = unique("full");
    let gate = hold(stage, &id);
    let url = format!("/v1.0/actors/{CAT}/{id}/method/foo");
    let sent: Vec<_> = (0..CALLS)
        .map(|_| tokio::spawn(stage.node.post(&url).send()))
        .collect();
    let refused = eventually(TIMEOUT, "calls over the limit are answered", async || {
        let answered = sent.iter().filter(|call| call.is_finished()).count();
        (answered >= CALLS - 1_025).then_some(answered)
    })
    .await;
    assert_eq!(refused, CALLS - 1_025, "one runs, 1,024 wait");
    // Other actors are served while this mailbox is full.
    stage
        .node
        .call(CAT, &unique("beside"), "foo")
        .await
        .expect(200);
    gate.open();
    let mut served = 0;
    for call in sent {
        let response = call.await.expect("sent");
        if response.status == 200 {
            served += 1;
        } else {
            let response = response.expect(429);
            assert!(
                response
                    .header("retry-after")
                    .is_some_and(|after| after.parse::<u64>().is_ok())
            );
            assert!(response.json()["errorCode"].is_string());
        }
    }
    assert_eq!(served, 1_025);
}
