//! Calls of actors that are hosted beside another node.

use std::time::Duration;

use callboard_tests::app::{App, Reply, TRUNCATED_RESPONSE};
use callboard_tests::node::Setup;
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use serde_json::json;

use crate::stage::{CAT, HOSTS, PLAIN, find_actor_on, guest, stage, unique};

fn bodies() -> Vec<Vec<u8>> {
    let texts = ["null", "", "{\"a\": 1}", "some text", "false", "0", "\"\""]
        .map(|text| text.as_bytes().to_vec());
    texts.into_iter().chain([vec![b'x'; 8_192]]).collect()
}

/// actors/call/http.go
#[tokio::test]
async fn calls_through_either_of_two_nodes_reach_the_apps_of_all_nodes() {
    let cluster = stage().await;
    for entrance in [0, 1] {
        let mut reached = [false; 3];
        while reached.contains(&false) {
            let host = cluster
                .node(entrance)
                .call(CAT, &unique("spread"), "who")
                .await
                .expect(200)
                .text();
            reached[host.parse::<usize>().expect("the place of an app")] = true;
        }
    }
}

/// actors/call/nostate.go, actors/healthz/endpoint/noappentities.go
#[tokio::test]
async fn a_node_without_types_calls_an_actor_of_another_and_never_asks_its_apps_health() {
    let cluster = stage().await;
    for host in HOSTS {
        let id = find_actor_on("elsewhere", host).await;
        assert_eq!(
            cluster
                .node(PLAIN)
                .call(CAT, &id, "who")
                .await
                .expect(200)
                .text(),
            host.to_string()
        );
    }
    assert_eq!(cluster.app(PLAIN).count("/healthz"), 0);
    assert_eq!(cluster.app(PLAIN).count("/actors/"), 0);
}

/// actors/healthz/endpoint/noentities.go
#[tokio::test]
async fn a_node_without_types_whose_apps_health_is_checked_calls_an_actor_of_another() {
    let app = App::plain().await;
    let checked = [
        "--enable-app-health-check",
        "--app-health-probe-interval=1",
        "--app-health-threshold=1",
    ];
    let node = guest(Setup::new("checked").app(&app).args(&checked)).await;
    app.wait_for(1, "/healthz", TIMEOUT).await;
    node.call(CAT, &unique("checked"), "who").await.expect(200);
}

/// actors/call/responsebody.go
#[tokio::test]
async fn a_response_body_comes_back_byte_for_byte_from_another_node() {
    let cluster = stage().await;
    let id = find_actor_on("body", 0).await;
    for body in bodies() {
        let sent = body.clone();
        cluster
            .app(0)
            .on(&format!("/actors/{CAT}/{id}/"), move |_| {
                let reply = Reply::ok().body(sent.clone());
                async { reply }
            });
        let response = cluster.node(1).call(CAT, &id, "foo").await.expect(200);
        assert!(
            response
                .header("content-length")
                .is_none_or(|length| length == body.len().to_string())
        );
        assert_eq!(response.body, body);
    }
}

/// actors/call/responsebody.go: a response that is shorter than its Content-Length. Dapr forwards
/// the incomplete body.
#[tokio::test]
async fn a_truncated_answer_is_an_error_also_through_another_node() {
    let app = App::raw(json!({"entities": ["stale"]}), |_| {
        TRUNCATED_RESPONSE.into()
    })
    .await;
    let _node = guest(Setup::new("stale").app(&app)).await;
    let response = stage().await.node(1).call("stale", "a", "foo").await;
    assert_eq!(response.status, 500, "{}", response.text());
}

/// actors/call/h2c/responsebody.go, actors/call/h2c/resiliency.go, without the timeout policy
#[tokio::test]
async fn bodies_of_an_h2c_app_are_intact_from_another_node_also_when_the_head_is_flushed_first() {
    let app = App::hosting(&["multiplexed"]).await;
    let _node = guest(
        Setup::new("multiplexed")
            .app(&app)
            .arg("--app-protocol=h2c"),
    )
    .await;
    let caller = stage().await.node(2);
    for body in bodies() {
        let sent = body.clone();
        app.on("/actors/", move |_| {
            let (reply, sender) = Reply::ok().stream();
            let sent = sent.clone();
            async move {
                tokio::spawn(async move { sender.send(sent.into()).await });
                reply
            }
        });
        for _ in 0..5 {
            assert_eq!(
                caller
                    .call("multiplexed", "a", "foo")
                    .await
                    .expect(200)
                    .body,
                body
            );
        }
    }
}

/// actors/dissemination/call/down.go
#[tokio::test]
async fn calls_continue_when_one_of_three_hosts_stops() {
    let apps = [
        App::hosting(&["downed"]).await,
        App::hosting(&["downed"]).await,
        App::hosting(&["downed"]).await,
    ];
    let mut nodes = Vec::new();
    for (n, app) in apps.iter().enumerate() {
        nodes.push(guest(Setup::new(&format!("downed-{n}")).app(app)).await);
    }
    let caller = stage().await.node(1);
    let seen = || {
        apps.iter()
            .map(|app| app.count("/actors/downed/"))
            .sum::<usize>()
    };
    for n in 0..10 {
        caller
            .call("downed", &n.to_string(), "foo")
            .await
            .expect(200);
    }
    // The host that stops has some of the actors.
    let busy = apps
        .iter()
        .position(|app| app.count("/actors/downed/") > 0)
        .expect("a host of ten actors");
    nodes[busy].terminate();
    for n in 0..10 {
        caller
            .call("downed", &n.to_string(), "foo")
            .await
            .expect(200);
    }
    assert!(nodes[busy].wait_exit(TIMEOUT).await.success());
    for n in 0..10 {
        caller
            .call("downed", &n.to_string(), "foo")
            .await
            .expect(200);
    }
    assert!(seen() >= 30);
}

/// DESIGN 2.5: an app that starts again with other types gives up the actors of the types that it
/// has lost.
#[tokio::test]
async fn a_type_that_an_app_no_longer_hosts_is_served_by_those_that_do() {
    let mut leaver = App::hosting(&["given", "kept"]).await;
    let first = guest(Setup::new("leaver").app(&leaver)).await;
    let caller = stage().await.node(0);
    for kind in ["given", "kept"] {
        caller.call(kind, "a", "foo").await.expect(200);
    }
    let taker = App::hosting(&["given"]).await;
    let _second = guest(Setup::new("taker").app(&taker)).await;
    leaver.die().await;
    first.wait_log("the app's port is closed", TIMEOUT).await;
    leaver.set_config(json!({"entities": ["kept"]}));
    leaver.start_again().await;
    eventually(TIMEOUT, "the node knows its app's types", async || {
        (first.metadata().await["actorRuntime"]["activeActors"] == json!([{"type": "kept"}]))
            .then_some(())
    })
    .await;
    // This is long enough for the cluster to use a host again that has come back.
    busy(Duration::from_secs(3)).await;
    let given = leaver.count_with_method("PUT", "/actors/given/");
    for n in 0..12 {
        caller
            .call("given", &n.to_string(), "foo")
            .await
            .expect(200);
    }
    caller.call("given", "a", "foo").await.expect(200);
    assert_eq!(
        leaver.count_with_method("PUT", "/actors/given/"),
        given,
        "it has no such actors any more"
    );
    assert!(taker.count_with_method("PUT", "/actors/given/") >= 13);
    caller.call("kept", "a", "foo").await.expect(200);
    assert!(leaver.count_with_method("PUT", "/actors/kept/a/") >= 2);
}
