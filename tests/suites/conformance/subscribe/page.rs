//! Runs the examples of the pub/sub page. A block whose first line is `# PATH` is the file at that
//! path.

use std::process::Command;

use callboard_tests::app::App;
use callboard_tests::docs::{Page, root, split_shell_words};
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::wait::TIMEOUT;
use serde_json::json;

use super::publish;

fn page() -> Page {
    Page::read(root().join("deploy/docs/pubsub.md"))
}

/// The first block in this language that has `text`.
fn block(language: &str, text: &str) -> String {
    let page = page();
    let found = page
        .blocks(language)
        .into_iter()
        .find(|block| block.contains(text));
    found
        .unwrap_or_else(|| panic!("the page has no block with {text}"))
        .to_owned()
}

fn with_resource(setup: Setup, name: &str) -> Setup {
    setup.resource(name, &block("yaml", &format!("# resources/{name}\n")))
}

/// Sends the request of a block that is one `curl` command.
async fn curl(node: &Node, block: &str) {
    let words = split_shell_words(&block.replace("\\\n", " "));
    let value = |flag: &str| {
        words
            .iter()
            .skip_while(|word| *word != flag)
            .nth(1)
            .expect("a flag of curl")
            .clone()
    };
    let path = words
        .iter()
        .find_map(|word| word.strip_prefix("localhost:3500"))
        .expect("a URL");
    let header = value("-H");
    let (name, text) = header.split_once(": ").expect("a header");
    node.request(&value("-X"), path)
        .header(name, text)
        .body(value("-d"))
        .send()
        .await
        .expect(204);
}

#[tokio::test]
async fn the_subscriber_gets_the_events_of_the_publisher_and_of_the_outbox() {
    let setup = Setup::new("billing").app_at(([127, 0, 0, 1], ports::free()).into());
    let setup = ["orders.yaml", "outbox.yaml"]
        .into_iter()
        .fold(setup, with_resource);
    for name in ["subscriber.py", "publisher.py"] {
        std::fs::write(
            setup.home().join(name),
            block("python", &format!("# {name}\n")),
        )
        .expect("write a program");
    }
    let node = setup.command(&["python3", "subscriber.py"]).ready().await;

    let mut publisher = Command::new("python3");
    publisher.arg(node.setup().home().join("publisher.py"));
    publisher
        .env("DAPR_HTTP_PORT", node.http().port().to_string())
        .env("no_proxy", "*");
    assert!(publisher.status().expect("run Python").success());
    let promised = page()
        .spans()
        .into_iter()
        .find(|span| span.starts_with("/greetings got"))
        .expect("the output");
    node.wait_log(&promised, TIMEOUT).await;

    let lines = page().command_lines();
    let line = lines
        .iter()
        .find(|line| line.join(" ").starts_with("callboard publish"))
        .expect("the command");
    let output = node.run_command(&line.iter().skip(1).map(String::as_str).collect::<Vec<_>>());
    assert!(output.status.success(), "{output:?}");
    node.wait_log("/greetings got {'text': 'again'}", TIMEOUT)
        .await;

    curl(&node, &block("sh", "metadata.partitionKey=anna")).await;
    node.wait_log("/orders got {'amount': 7}", TIMEOUT).await;

    let transaction = block("sh", "/state/orders/transaction");
    curl(&node, &transaction).await;
    node.wait_log("/large-orders got {'amount': 2000}", TIMEOUT)
        .await;
    // Without that metadata the data is text, and the rule must not fail.
    curl(&node, &transaction.replace("contentType", "other")).await;
    node.wait_log(r#"/orders got {"amount":2000}"#, TIMEOUT)
        .await;
}

#[tokio::test]
async fn a_payment_reaches_the_actor_of_its_account() {
    let deposit = "/actors/Account/anna/method/Deposit";
    let app = App::hosting(&["Account"]).await;
    app.respond_with(deposit, 200, "");
    let node = with_resource(Setup::default().app(&app), "payments.yaml")
        .ready()
        .await;
    publish(&node, "pubsub", "payments", json!({"account": "anna"})).await;
    assert_eq!(
        app.wait_for(1, deposit, TIMEOUT).await[0].json()["data"],
        json!({"account": "anna"})
    );
}
