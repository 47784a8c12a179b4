//! Calls that are repeated with their idempotency keys while nodes are killed.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use callboard_tests::app::Reply;
use callboard_tests::cluster::Cluster;
use callboard_tests::http::Session;
use callboard_tests::node::Setup;
use callboard_tests::retries::RetryingCallers;
use serde_json::json;

use crate::dose::{INCREMENTS, dose};
use crate::events::{COUNTER, add_one, expect_no_panic};
use crate::scene::report;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn increments_that_are_repeated_with_their_keys_while_nodes_are_killed_leave_their_number() {
    let total = dose(INCREMENTS, 600);
    let rounds = (total / 1_000).max(3);
    let share = total / rounds;
    // A key belongs to its app, so all nodes have the same app id.
    let prepare = |at: usize, setup: Setup| {
        setup
            .with_app_id("counters")
            .arg(format!("--node-name=app-{at}"))
    };
    let configs = vec![json!({"entities": ["counter"]}); 3];
    let mut cluster = Cluster::with_setup(&configs, Ipv4Addr::LOCALHOST.into(), prepare).await;
    cluster.install_actors(|_at, app, node| {
        let session = Arc::new(Session::default());
        app.on("/actors/counter/one/method/add", move |_call| {
            let session = session.clone();
            async move {
                let count = add_one(&session, node).await;
                count.map_or_else(
                    || Reply::status(500),
                    |count| Reply::ok().body(count.to_string()),
                )
            }
        });
    });
    let nodes = (0..3).map(|at| cluster.node(at).http()).collect();
    let callers = RetryingCallers::new(nodes, &format!("{COUNTER}/method/add"));
    let faults = async {
        for round in 0..rounds {
            callers.pace.let_through(share);
            callers.wait_completed(round * share + share / 4).await;
            if round % 5 == 4 {
                cluster.kill_all();
                cluster.restart_all().await;
            } else {
                cluster.kill(round % 3);
                callers.wait_completed(round * share + share / 2).await;
                cluster.node_mut(round % 3).restart_ready().await;
            }
            cluster.wait_settled().await;
        }
        callers.pace.open();
    };
    let (responses, ()) = tokio::join!(callers.run(total), faults);
    let failed = callers.failed.load(Ordering::Relaxed);
    let replayed = callers.replayed.load(Ordering::Relaxed);
    assert!(failed > 0, "no fault has hit a call");

    assert!(
        callers.run(total).await == responses,
        "a repetition has got another answer"
    );
    assert_eq!(
        cluster
            .node(0)
            .stored_state("counter", "one", "count")
            .await,
        Some(json!(total))
    );
    expect_no_panic(&cluster);
    report(
        "calls that add 1 are repeated with their idempotency keys while nodes die",
        &format!("{total} calls, {rounds} times"),
        &format!(
            "the actor has exactly {total}; {failed} attempts failed, and {replayed} got a \
             stored answer"
        ),
    );
}
