//! Pub/sub with published packages. Each program publishes and subscribes in every way that its
//! package offers, on the component that exists without a file. It prints `got: HANDLER NAME` for
//! each delivery.
//!
//! A handler asks once for a retry of the event `again`, and `letters` drops `spam`.

use std::time::Duration;

use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::wait::{eventually, stays};

use super::{GO, JAVA, Kit, STARTED_WITHIN, class_path, node, program, python};

/// Handlers, each with the names of the events that it gets.
type Deliveries = &'static [(&'static str, &'static str)];

const OF_ALL: Deliveries = &[
    (
        "letters",
        "plain again again spam keyed text own bulk-1 bulk-2",
    ),
    ("lost", "spam"),
    ("raw", "bytes"),
];
const RULES: Deliveries = &[("urgent", "typed")];
const NO_RULES: Deliveries = &[("letters", "typed")];
const BULK: Deliveries = &[("parcels", "plain again again")];
const STREAM: Deliveries = &[("stream", "again again")];
const LISTENER: Deliveries = &[("listener", "again again")];
const ASYNC: Deliveries = &[("async", "again again plain bulk-1")];
const FLUX: Deliveries = &[("flux", "plain")];
/// With the count in the actor's state. The first turn fails after it has saved.
const ACTOR: Deliveries = &[("postbox", "first=1 first=1 second=2")];

/// Longer than the pause before the first retry, so a response that the node has not understood
/// shows.
const QUIET: Duration = Duration::from_millis(2_500);

fn printed_deliveries(node: &Node) -> Vec<String> {
    let log = node.log();
    let mut lines: Vec<_> = log
        .lines()
        .filter_map(|line| Some(line.split_once("got: ")?.1.to_owned()))
        .collect();
    lines.sort();
    lines
}

async fn delivers(kit: Kit, protocol: &str, ways: &[Deliveries]) {
    let command: &[&str] = match kit {
        Kit::Python => &[&python(), &Kit::source("python", "events.py"), protocol],
        Kit::Js => &[node(), &Kit::source("js", "events.js"), protocol],
        Kit::Go => &[
            &program(GO, "the Go package github.com/dapr/go-sdk"),
            "events",
            protocol,
        ],
        Kit::Java => &["java", "-cp", &class_path(JAVA, "io.dapr"), "topics.Events"],
        Kit::PythonGrpc | Kit::JsGrpc | Kit::Rust | Kit::Curl => {
            panic!("there is no such program for {kit:?}")
        }
    };
    let mut expected = Vec::new();
    for (handler, names) in [OF_ALL, ways.concat().as_slice()].concat() {
        expected.extend(names.split(' ').map(|name| format!("{handler} {name}")));
    }
    expected.sort();

    let setup = Setup::default()
        .arg(format!("--app-port={}", ports::free()))
        .arg(format!("--app-protocol={protocol}"));
    let setup = kit
        .environment()
        .into_iter()
        .fold(setup, |setup, (name, value)| setup.env(name, value));
    let mut node = setup.command(command).start().await;
    eventually(
        STARTED_WITHIN,
        &format!("the app gets {expected:?}"),
        async || {
            assert!(node.is_running(), "the node has ended: {}", node.log());
            (printed_deliveries(&node).len() >= expected.len()).then_some(())
        },
    )
    .await;
    stays(QUIET, "what the app has got", expected, async || {
        printed_deliveries(&node)
    })
    .await;
    assert!(!node.log().contains("panicked"));
}

/// `make sdk` runs these.
mod of_python {
    use super::{ACTOR, ASYNC, Kit, LISTENER, NO_RULES, RULES, STREAM, delivers};

    #[tokio::test]
    #[ignore = "needs the Python package: make sdk"]
    async fn an_http_app_gets_events_at_routes_streams_and_an_actor() {
        delivers(
            Kit::Python,
            "http",
            &[NO_RULES, STREAM, LISTENER, ASYNC, ACTOR],
        )
        .await;
    }

    #[tokio::test]
    #[ignore = "needs the Python package: make sdk"]
    async fn a_grpc_app_gets_events_by_rules_and_at_streams() {
        delivers(Kit::Python, "grpc", &[RULES, STREAM, LISTENER, ASYNC]).await;
    }
}

#[tokio::test]
#[ignore = "needs the Node.js package: make sdk-all"]
async fn a_js_app_gets_events_by_rules_and_in_bulk_over_http() {
    delivers(Kit::Js, "http", &[RULES, BULK]).await;
}

#[tokio::test]
#[ignore = "needs the Node.js package: make sdk-all"]
async fn a_js_app_gets_events_by_rules_and_in_bulk_over_grpc() {
    delivers(Kit::Js, "grpc", &[RULES, BULK]).await;
}

#[tokio::test]
#[ignore = "needs the Go package: make sdk-all"]
async fn a_go_http_app_gets_events_by_rules_and_at_streams() {
    delivers(Kit::Go, "http", &[RULES, STREAM, LISTENER]).await;
}

#[tokio::test]
#[ignore = "needs the Go package: make sdk-all"]
async fn a_go_grpc_app_gets_events_by_rules_and_at_streams() {
    delivers(Kit::Go, "grpc", &[RULES, STREAM, LISTENER]).await;
}

#[tokio::test]
#[ignore = "needs the Java packages: make sdk-all"]
async fn a_java_app_gets_events_by_rules_in_bulk_and_at_streams() {
    delivers(Kit::Java, "http", &[RULES, BULK, LISTENER, FLUX]).await;
}
