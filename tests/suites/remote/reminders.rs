//! Reminders and timers of actors on all nodes of the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_tests::app::App;
use callboard_tests::node::Setup;
use callboard_tests::wait::{TIMEOUT, eventually, stays};
use serde_json::json;

use crate::stage::{CAT, HOSTS, MAYFLY, find_actor_on, find_actor_on_each, guest, stage, unique};

fn callback(id: &str, name: &str) -> String {
    format!("/actors/{CAT}/{id}/method/remind/{name}")
}

/// How many firings each of the apps received.
async fn reached(path: &str) -> [usize; 3] {
    let cluster = stage().await;
    HOSTS.map(|host| cluster.app(host).count(path))
}

/// actors/reminders/period.go
#[tokio::test]
async fn five_repetitions_registered_through_another_node_fire_exactly_five_times() {
    let cluster = stage().await;
    let id = find_actor_on("period", 0).await;
    cluster
        .node(1)
        .remind(CAT, &id, "r", json!({"dueTime": "1s", "period": "R5/PT1S"}))
        .await;
    cluster
        .app(0)
        .wait_for(5, &callback(&id, "r"), TIMEOUT)
        .await;
    stays(
        Duration::from_secs(3),
        "the number of firings",
        [5, 0, 0],
        async || reached(&callback(&id, "r")).await,
    )
    .await;
}

/// actors/reminders/scheduler/hop.go
#[tokio::test]
async fn a_hundred_reminders_of_one_actor_all_reach_the_same_host() {
    let cluster = stage().await;
    let id = unique("hop");
    for n in 0..100 {
        cluster
            .node(n % 3)
            .remind(CAT, &id, &format!("r{n}"), json!({"dueTime": "0s"}))
            .await;
    }
    let path = format!("/actors/{CAT}/{id}/method/remind/");
    eventually(TIMEOUT, "all have fired", async || {
        (reached(&path).await.iter().sum::<usize>() == 100).then_some(())
    })
    .await;
    assert!(
        reached(&path).await.contains(&100),
        "{:?}",
        reached(&path).await
    );
}

/// actors/reminders/scheduler/idtypes.go, actors/reminders/scheduler/remote.go
#[tokio::test]
async fn each_reminder_of_actors_all_over_the_cluster_fires_once_and_where_its_actor_lives() {
    let cluster = stage().await;
    let mut homes = Vec::new();
    for n in 0..30 {
        let id = unique("id");
        homes.push((
            cluster
                .node(n % 3)
                .call(CAT, &id, "who")
                .await
                .expect(200)
                .text(),
            id,
        ));
    }
    assert_eq!(
        homes
            .iter()
            .map(|(home, _)| home)
            .collect::<BTreeSet<_>>()
            .len(),
        3,
        "{homes:?}"
    );
    for (n, (_, id)) in homes.iter().enumerate() {
        cluster
            .node((n + 1) % 3)
            .remind(CAT, id, "r", json!({"dueTime": "1s"}))
            .await;
    }
    let expected = |home: &str| HOSTS.map(|host| usize::from(host.to_string() == home));
    for (home, id) in &homes {
        let fired = eventually(TIMEOUT, "it fires", async || {
            let reached = reached(&callback(id, "r")).await;
            (reached != [0; 3]).then_some(reached)
        });
        assert_eq!(fired.await, expected(home), "{id}");
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    for (home, id) in &homes {
        assert_eq!(
            reached(&callback(id, "r")).await,
            expected(home),
            "{id} once"
        );
    }
}

/// actors/reminders/scheduler/staging.go
#[tokio::test]
async fn a_reminder_of_a_type_that_is_gone_waits_for_an_app_that_hosts_it() {
    let (first, other) = (
        App::hosting(&["staged"]).await,
        App::hosting(&["another"]).await,
    );
    let mut node = guest(Setup::new("staged").app(&first)).await;
    let _other = guest(Setup::new("another").app(&other)).await;
    let path = "/actors/staged/a/method/remind/r";
    node.remind("staged", "a", "r", json!({"dueTime": "3s"}))
        .await;
    node.terminate();
    node.wait_exit(TIMEOUT).await;
    stays(
        Duration::from_secs(4),
        "the number of firings",
        0,
        async || first.count(path),
    )
    .await;
    let second = App::hosting(&["staged"]).await;
    let _node = guest(Setup::new("staged-again").app(&second)).await;
    second.wait_for(1, path, TIMEOUT).await;
    stays(
        Duration::from_secs(1),
        "the number of firings",
        1,
        async || second.count(path),
    )
    .await;
    assert_eq!((first.count(path), other.count("/actors/")), (0, 0));
}

/// actors/deactivation/idle/panic.go
#[tokio::test]
async fn actors_that_are_idle_after_a_nanosecond_lose_no_firing_at_several_hosts() {
    let cluster = stage().await;
    let ids: Vec<_> = (0..40).map(|_| unique("mayfly")).collect();
    for (n, id) in ids.iter().enumerate() {
        cluster
            .node(n % 3)
            .remind(
                MAYFLY,
                id,
                "r",
                json!({"dueTime": "0s", "period": "R2/PT1S"}),
            )
            .await;
    }
    for id in &ids {
        let path = format!("/actors/{MAYFLY}/{id}/method/remind/r");
        eventually(TIMEOUT, "both firings", async || {
            (reached(&path).await.iter().sum::<usize>() == 2).then_some(())
        })
        .await;
    }
}

/// actors/timers/remote/http.go
#[tokio::test]
async fn timers_set_through_one_node_tick_where_their_actors_live() {
    let cluster = stage().await;
    let ids = find_actor_on_each("timer", [0, 1]).await;
    let body = r#"{"callback":"mycallback","dueTime":"0s","period":"500ms","data":"x"}"#;
    for id in &ids {
        cluster
            .node(0)
            .post(&format!("/v1.0/actors/{CAT}/{id}/timers/t"))
            .body(body)
            .send()
            .await
            .expect_empty();
    }
    for (host, id) in ids.iter().enumerate() {
        let path = format!("/actors/{CAT}/{id}/method/timer/t");
        let ticks = cluster.app(host).wait_for(2, &path, TIMEOUT).await;
        assert!(ticks.iter().all(|tick| tick.method == "PUT"));
        assert_eq!(
            ticks[0].text(),
            r#"{"data":"x","callback":"mycallback","dueTime":"0s","period":"500ms"}"#
        );
        assert_eq!(
            reached(&path)
                .await
                .iter()
                .filter(|count| **count > 0)
                .count(),
            1
        );
        cluster
            .node(0)
            .delete(&format!("/v1.0/actors/{CAT}/{id}/timers/t"))
            .send()
            .await
            .expect_empty();
    }
}
