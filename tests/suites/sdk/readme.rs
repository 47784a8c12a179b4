//! The first steps of a new user: the app in README.md, with the commands from there.

use callboard_tests::docs::{DocumentedRequest, readme};
use callboard_tests::node::Setup;
use callboard_tests::ports;
use callboard_tests::wait::eventually;

use super::{STARTED_WITHIN, python};

/// Checks that the app runs unchanged except for its port, and each request succeeds.
pub async fn check_quick_start() {
    let page = readme();
    let port = ports::free();
    let setup = Setup::new("shop").app_at(([127, 0, 0, 1], port).into());

    let [app] = page.blocks("python")[..] else {
        panic!("README.md has not one app")
    };
    let file = setup.home().join("app.py");
    assert!(app.contains("port=8080"), "{app}");
    std::fs::write(&file, app.replace("port=8080", &format!("port={port}")))
        .expect("write the app");

    let mut node = setup
        .command(&[&python(), &file.display().to_string()])
        .start()
        .await;
    eventually(STARTED_WITHIN, "the cart is hosted", async || {
        assert!(node.is_running(), "the node has ended: {}", node.log());
        node.metadata().await["actorRuntime"]["activeActors"]
            .to_string()
            .contains("Cart")
            .then_some(())
    })
    .await;

    let mut responses = Vec::new();
    for curl_request in page
        .command_lines()
        .iter()
        .filter_map(|args| DocumentedRequest::from_curl(args))
    {
        let response = curl_request.to_request(node.http()).send().await;
        assert!(
            (200..300).contains(&response.status),
            "{curl_request:?}: {}\n{}",
            response.text(),
            node.log()
        );
        responses.push(response.text());
    }
    assert_eq!(
        responses.first().map(String::as_str),
        Some(r#"[{"item":"tea"}]"#)
    );
    assert_eq!(responses.last().map(String::as_str), Some("3"));

    // The cart must survive a restart.
    let add_milk = node
        .post("/v1.0/actors/Cart/alice/method/add")
        .body(r#"{"item":"milk"}"#);
    node.restart().await;
    eventually(STARTED_WITHIN, "the cart is hosted again", async || {
        node.metadata().await["actorRuntime"]["activeActors"]
            .to_string()
            .contains("Cart")
            .then_some(())
    })
    .await;
    assert_eq!(
        add_milk.send().await.expect(200).text(),
        r#"[{"item":"tea"},{"item":"milk"}]"#
    );
}
