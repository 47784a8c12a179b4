//! Calls that wait for each other on several nodes, and the lists of what runs.

use std::net::SocketAddr;
use std::sync::Arc;

use callboard_tests::app::{App, Reply};
use callboard_tests::cluster::Cluster;
use callboard_tests::http::request;
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::{Value, json};

/// The body of a request to the app is a list of paths. The app calls the first one with the rest,
/// and answers with what it gets. It passes on only `header`.
fn relay(app: &App, prefix: &str, node: SocketAddr, header: &'static str, gate: &Arc<Gate>) {
    let gate = gate.clone();
    app.on(prefix, move |call| {
        let gate = gate.clone();
        async move {
            let paths: Vec<String> = serde_json::from_slice(&call.body).unwrap_or_default();
            let Some((next, rest)) = paths.split_first() else {
                return Reply::ok().body("done");
            };
            gate.enter().await;
            let context = call.header(header).expect("the node sends a context");
            let response = request(node, "POST", next)
                .header(header, context)
                .json(&rest)
                .send()
                .await;
            Reply::ok().body(response.body)
        }
    });
}

fn method(actor: &str, name: &str) -> String {
    format!("/v1.0/actors/{actor}/method/{name}")
}

/// The hooks run in the app of a gateway, so their owner is on another node.
#[tokio::test(flavor = "multi_thread")]
async fn two_deactivation_hooks_that_call_each_other_are_a_deadlock_with_or_without_context() {
    let config = json!({ "entities": ["Marked", "Plain"], "actorIdleTimeout": "100ms" });
    let owner = ["--deadlock-after=1s", "--role=storage"];
    let mut cluster = Cluster::from_members(&[(&owner, json!({}))]).await;
    let host = cluster.join_with_args(&["--role=gateway"], config).await;
    cluster.wait_settled().await;
    let node = cluster.node(host).http();

    for actor_type in ["Marked", "Plain"] {
        let gate = Arc::new(Gate::closed());
        let (responses, mut received) = tokio::sync::mpsc::unbounded_channel();
        let of_app = gate.clone();
        cluster
            .app(host)
            .on(&format!("/actors/{actor_type}/"), move |call| {
                let (gate, responses) = (of_app.clone(), responses.clone());
                async move {
                    if call.method == "DELETE" && gate.entered() < 2 {
                        gate.enter().await;
                        let other = if call.path.ends_with('a') { "b" } else { "a" };
                        let mut bye = request(
                            node,
                            "POST",
                            &method(&format!("{actor_type}/{other}"), "bye"),
                        );
                        if actor_type == "Marked" {
                            bye = bye.header(
                                "traceparent",
                                call.header("traceparent").expect("a context"),
                            );
                        }
                        let _ = responses.send(bye.send().await.text());
                    }
                    Reply::ok()
                }
            });

        for id in ["a", "b"] {
            cluster
                .node(host)
                .call(actor_type, id, "hello")
                .await
                .expect(200);
        }
        eventually(TIMEOUT, "both hooks run", async || {
            (gate.entered() == 2).then_some(())
        })
        .await;
        gate.open();

        let first = received.recv().await.expect("a response");
        assert!(
            first.contains("deadlock") && first.contains(".(deactivate)"),
            "{first}"
        );
        assert_eq!(received.recv().await.expect("a response"), "");
    }
    let log = cluster.node(0).log();
    assert!(
        !log.contains("seem to wait for each other: Marked"),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn one_call_of_a_cycle_fails_and_names_it() {
    let reentrant = json!({ "entities": ["Safe"], "reentrancy": { "enabled": true } });
    let configs = [json!({ "entities": ["Account"] }), reentrant];
    let flags = ["--deadlock-after=1s", "--slow-call-after=300ms"];
    let cluster = Cluster::with_setup(&configs, [127, 0, 0, 1].into(), move |_, setup| {
        setup.args(&flags)
    })
    .await;
    let (open, gate) = (Arc::new(Gate::closed()), Arc::new(Gate::closed()));
    open.open();
    relay(
        cluster.app(0),
        "/actors/Account/",
        cluster.node(0).http(),
        "traceparent",
        &open,
    );
    relay(
        cluster.app(1),
        "/teller",
        cluster.node(1).http(),
        "traceparent",
        &open,
    );
    relay(
        cluster.app(1),
        "/actors/Safe/",
        cluster.node(1).http(),
        "dapr-reentrancy-id",
        &gate,
    );
    let get =
        async |path: &str| -> Value { cluster.node(1).get(path).send().await.expect(200).json() };

    // By the span, through the app of another node.
    let teller = "/v1.0/invoke/app-1/method/teller".to_owned();
    let way = [
        method("Account/b", "deposit"),
        teller,
        method("Account/a", "balance"),
    ];
    let response = cluster
        .node(1)
        .post(&method("Account/a", "transfer"))
        .json(&way)
        .send()
        .await
        .expect(200)
        .text();
    assert!(
        response
            .contains("deadlock: Account/a.transfer -> Account/b.deposit -> Account/a.balance."),
        "{response}"
    );
    assert_eq!(cluster.app(0).count("/actors/Account/a/method/balance"), 0);

    // By the reentrancy id: two transfers cross.
    let transfer = |from: &str, to: &str| {
        cluster
            .node(0)
            .post(&method(from, "transfer"))
            .json(&[method(to, "deposit")])
            .send()
    };
    let watch = async {
        cluster.app(1).wait_for(2, "/actors/Safe/", TIMEOUT).await;
        let calls = get("/cluster/v1/calls?type=Safe").await;
        assert_eq!(
            (calls["turns"].as_array().map(Vec::len), &calls["cycles"]),
            (Some(2), &json!([])),
            "{calls}"
        );
        let actor = get("/cluster/v1/activation?type=Safe&id=a").await;
        assert_eq!(actor["running"][0]["method"], "transfer", "{actor}");
        eventually(TIMEOUT, "the log names the slow turn", async || {
            (0..2)
                .any(|at| {
                    cluster
                        .node(at)
                        .log()
                        .contains("a turn takes long: Safe/a.transfer")
                })
                .then_some(())
        })
        .await;
        gate.open();
    };
    let (one, other, ()) = tokio::join!(
        transfer("Safe/a", "Safe/b"),
        transfer("Safe/b", "Safe/a"),
        watch
    );
    let mut responses = [one, other].map(|response| response.expect(200).text());
    responses.sort_by_key(String::len);
    assert!(
        responses[0] == "done" && responses[1].contains("deadlock: Safe/"),
        "{responses:?}"
    );

    let first = get("/cluster/v1/activations?limit=3").await;
    let after = first["next"].as_str().expect("another page");
    let second = get(&format!("/cluster/v1/activations?limit=3&after={after}")).await;
    let listed = [&first, &second].map(|page| page["actors"].as_array().map(Vec::len));
    assert_eq!(
        (listed, &first["active"], &second["next"]),
        ([Some(3), Some(1)], &json!(4), &Value::Null)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadlock_that_lasts_is_a_problem() {
    let cluster =
        Cluster::from_members(&[(&["--deadlock-after=0s"], json!({ "entities": ["Account"] }))])
            .await;
    let open = Arc::new(Gate::closed());
    open.open();
    relay(
        cluster.app(0),
        "/actors/Account/",
        cluster.node(0).http(),
        "traceparent",
        &open,
    );
    let way = [
        method("Account/b", "deposit"),
        method("Account/a", "balance"),
    ];
    tokio::select! {
        response = cluster.node(0).post(&method("Account/a", "transfer")).json(&way).send() => panic!("{}", response.text()),
        problem = crate::problems::listed(cluster.node(0), "deadlock") => {
            assert!(problem["what"].to_string().contains("Account/b.deposit"), "{problem}");
        }
    }
}
