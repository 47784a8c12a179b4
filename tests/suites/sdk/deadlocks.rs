//! Two actors of a published package call each other at the same time.
//!
//! The Python package passes the reentrancy id on, which a turn has only if reentrancy is switched
//! on. The JavaScript package passes nothing on. Neither passes `traceparent` on.

use callboard_tests::http::TestRequest;
use callboard_tests::node::Node;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

use crate::{Kit, start};

fn visit(node: &Node, guest: &str, host: &str) -> TestRequest {
    node.post(&format!("/v1.0/actors/Hobbit/{guest}/method/visit"))
        .json(&json!([host]))
}

#[tokio::test]
#[ignore = "needs Python packages: run by `make sdk`"]
async fn one_call_of_a_deadlock_of_reentrant_python_actors_fails() {
    let node = start(Kit::Python, "python-deadlock").await;
    let (one, other) = tokio::join!(
        visit(&node, "merry", "pippin").send(),
        visit(&node, "pippin", "merry").send()
    );
    let (answered, failed) = if one.status == 200 {
        (one, other)
    } else {
        (other, one)
    };
    assert_eq!(
        (answered.status, failed.status),
        (200, 500),
        "{}",
        answered.text()
    );
    assert!(
        failed.text().contains("deadlock: Hobbit/"),
        "{}",
        failed.text()
    );
}

#[tokio::test]
#[ignore = "needs Node.js packages: run by `make sdk`"]
async fn a_deadlock_of_js_actors_is_suspected_and_no_call_fails() {
    let node = start(Kit::Js, "js-deadlock").await;
    let outlasts_the_flag = eventually(
        TIMEOUT,
        "a suspected cycle that is older than 7 seconds",
        async || {
            let calls = node
                .get("/cluster/v1/calls?namespace=js-deadlock")
                .send()
                .await
                .expect(200)
                .json();
            let cycle = calls["cycles"][0].clone();
            (cycle["ageMs"].as_u64() > Some(7_000)).then_some(cycle)
        },
    );
    let cycle = tokio::select! {
        response = visit(&node, "merry", "pippin").try_send() => panic!("{:?}", response.map(|response| response.text()).ok()),
        response = visit(&node, "pippin", "merry").try_send() => panic!("{:?}", response.map(|response| response.text()).ok()),
        cycle = outlasts_the_flag => cycle,
    };
    assert_eq!(cycle["certainty"], "suspected");
    let text = cycle["text"].as_str().expect("a text");
    assert!(
        text.contains("Hobbit/merry.visit -> Hobbit/pippin.eaten"),
        "{text}"
    );
}
