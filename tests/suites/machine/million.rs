//! A node with a million active actors that have state, and reminders for many of them. And a node
//! whose actors have very many types and methods. `make soak` runs both.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use callboard_bench::ACTOR_TYPE;
use callboard_bench::http::{self, BenchConnection};
use callboard_tests::app::App;
use callboard_tests::binary::callboard;
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::process::{Process, resident_memory};
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;

use crate::soak::given;

const ACTORS: &str = "CALLBOARD_SOAK_ACTORS";
const CALLERS: usize = 64;
/// One of so many actors has a reminder.
const PER_REMINDER: usize = 8;
/// Reminders that are due when the killed node runs again.
const DUE: usize = 100;
/// A killed node must answer within this time after its new start.
const BACK: Duration = Duration::from_secs(3);
/// A node that stops waits up to 5 s for running calls by default. Here there are none.
const STOPPED: Duration = Duration::from_secs(10);
/// Warnings that repeat are one line with a count.
const LINES: usize = 200;
/// No page of the console may take longer. The aim is 300 ms.
const PAGE: Duration = Duration::from_secs(1);
/// One app can host this many types.
const TYPES: usize = 1_000;
/// Each call of each round has a method of its own.
const ROUNDS: usize = 8;
const CALLS_OF_ROUND: usize = 50_000;
/// How much a node may grow after the first round. Without a limit, the statistics would take ten
/// times as much.
const GROWTH: u64 = 32 << 20;
/// How many pairs of a type and a method the metrics may have.
const SERIES: usize = 1_100;

/// Sends these requests, which are numbered from 0. Returns how many did not succeed.
async fn send_all(node: SocketAddr, count: usize, request: impl Fn(usize) -> Bytes) -> usize {
    let callers = (0..CALLERS).map(async |caller| {
        let mut connection = BenchConnection::open(node).await.expect("the node listens");
        let mut failed = 0;
        for number in (caller..count).step_by(CALLERS) {
            failed += usize::from(!matches!(
                connection.exchange(&request(number)).await,
                Ok(200 | 204)
            ));
        }
        failed
    });
    join_all(callers).await.into_iter().sum()
}

fn post(actor: usize, rest: &str, body: &str) -> Bytes {
    let path = format!("/v1.0/actors/{ACTOR_TYPE}/{actor}/{rest}");
    http::request("POST", &path, "localhost", &[], body.as_bytes())
}

/// Each actor reads its state and writes it back. Returns how many calls did not succeed.
async fn call_each(node: SocketAddr, actors: usize) -> usize {
    send_all(node, actors, |actor| post(actor, "method/rw", "")).await
}

/// Loads each page of the console, and prints how long it took.
async fn each_page_is_in_time(node: &Node, actors: usize) {
    let ask = async |path: &str| {
        node.get(&format!("/cluster/v1/{path}"))
            .send()
            .await
            .expect(200)
            .json()
    };
    let port =
        u16::try_from(ask("console").await["port"].as_u64().expect("a port")).expect("a port");
    let console = SocketAddr::new(node.http().ip(), port);
    node.put("/cluster/v1/configuration/items?store=settings&key=limit")
        .body("1")
        .send()
        .await
        .expect_empty();
    node.call(ACTOR_TYPE, "0", "unknown").await.expect(500);
    let (failed, nodes) = (ask("traces?only=failed").await, ask("nodes").await);
    let trace = failed["calls"][0]["trace"].as_str().expect("a failed call");
    let id = nodes["nodes"][0]["id"].as_str().expect("a node");
    // This actor has a reminder.
    let last = (actors - 1) / PER_REMINDER * PER_REMINDER;
    let pages = format!(
        "/ /cluster /cluster/drain?node={id} /apps /actors /actors?type={ACTOR_TYPE} \
         /actors?type=unknown /actors?q={last} /actors?q=unknown /actors?type={ACTOR_TYPE}&q=9 \
         /actor?type={ACTOR_TYPE}&id={last} /calls /traces /trace?id={trace} /reminders \
         /reminders?type={ACTOR_TYPE} /reminders?type=unknown /reminders?view=jobs \
         /reminders?view=dropped /services /service?id=unknown /configuration \
         /item?store=settings&key=limit /proxies /proxy?name=unknown"
    );
    let mut late = Vec::new();
    for path in pages.split(' ') {
        let mut asked = request(console, "GET", path);
        if let Some(token) = node.token("operator") {
            asked = asked.header("authorization", &format!("Bearer {token}"));
        }
        let begun = Instant::now();
        let page = asked.send().await.expect(200).text();
        let took = begun.elapsed();
        println!("{took:>8.0?} {path}");
        late.extend((took > PAGE).then_some((path, took)));
        // A page that has given up is fast, too.
        let is_whole =
            !page.contains("This part cannot be shown") && !page.contains("No answer from");
        assert!(is_whole || path == "/service?id=unknown", "{path}: {page}");
        assert_eq!(
            page.contains("No stored actor has such an id"),
            path == "/actors?q=unknown",
            "{path}: {page}"
        );
    }
    assert!(late.is_empty(), "{late:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make soak"]
async fn the_statistics_of_very_many_types_and_methods_need_limited_memory() {
    let types: Vec<String> = (0..TYPES).map(|number| format!("type-{number}")).collect();
    let app = App::hosting(&types.iter().map(String::as_str).collect::<Vec<_>>()).await;
    app.respond_with("/actors/", 200, "");
    let node = Setup::new("varied").app(&app).ready().await;
    let mut sizes = Vec::new();
    for round in 0..ROUNDS {
        let call = |number: usize| {
            let path = format!(
                "/v1.0/actors/{}/one/method/method-{round}-{number}",
                types[number % TYPES]
            );
            http::request("POST", &path, "localhost", &[], b"")
        };
        assert_eq!(send_all(node.http(), CALLS_OF_ROUND, call).await, 0);
        app.forget_calls();
        sizes.push(resident_memory(node.id()));
        println!(
            "after {} methods the node has {} MiB",
            (round + 1) * CALLS_OF_ROUND,
            sizes[round] >> 20
        );
    }
    assert!(sizes[ROUNDS - 1] <= sizes[0] + GROWTH, "{sizes:?}");
    let metrics = node.metrics_text().await;
    let series = metrics
        .lines()
        .filter(|line| line.starts_with("callboard_turn_seconds_count"))
        .count();
    assert!((1..=SERIES).contains(&series), "{series}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make soak"]
async fn a_node_with_a_million_actors_is_back_in_seconds_and_stops_in_time() {
    let actors = given(ACTORS).unwrap_or(1_000_000);
    let (setup, port) = (Setup::new("many"), ports::free());
    let mut app = Command::new(callboard().with_file_name("callboard-bench"));
    app.args([
        "echo",
        "--port",
        &port.to_string(),
        "--dapr-http-port",
        &setup.http_port().to_string(),
    ]);
    let _app = Process::start(&mut app, &setup.home().join("app"));
    let mut node = setup.app_at(([127, 0, 0, 1], port).into()).ready().await;

    let (idle, begun) = (resident_memory(node.id()), Instant::now());
    assert_eq!(call_each(node.http(), actors).await, 0);
    assert_eq!(node.active_actors(ACTOR_TYPE).await, actors as u64);
    let each = resident_memory(node.id()).saturating_sub(idle) / actors as u64;
    println!(
        "{actors} actors were called in {:.0?}; the node has {each} more bytes for each",
        begun.elapsed()
    );

    let begun = Instant::now();
    let late = |number| {
        post(
            number * PER_REMINDER,
            "reminders/late",
            r#"{"dueTime":"10h"}"#,
        )
    };
    assert_eq!(send_all(node.http(), actors / PER_REMINDER, late).await, 0);
    println!(
        "{} reminders were registered in {:.0?}",
        actors / PER_REMINDER,
        begun.elapsed()
    );
    each_page_is_in_time(&node, actors).await;
    let soon = |actor| post(actor, "reminders/soon", r#"{"dueTime":"10s"}"#);
    assert_eq!(send_all(node.http(), DUE, soon).await, 0);

    node.kill();
    node.respawn();
    let begun = Instant::now();
    let path = format!("/v1.0/actors/{ACTOR_TYPE}/0/method/rw");
    eventually(TIMEOUT, "an actor answers", async || {
        let response = node.post(&path).timeout(TIMEOUT).try_send().await.ok()?;
        (response.status == 200).then_some(())
    })
    .await;
    let back = begun.elapsed();
    println!("after `kill -9` the first answer came after {back:.1?}");
    assert!(back <= BACK, "{back:?}");
    let begun = Instant::now();
    assert_eq!(call_each(node.http(), actors / 10).await, 0);
    println!(
        "every tenth actor answered in {:.0?}; the node has {} MiB",
        begun.elapsed(),
        resident_memory(node.id()) >> 20
    );
    eventually(
        TIMEOUT,
        "the reminders that are due have fired",
        async || {
            let fired = node
                .metric("dapr_runtime_actor_reminders_fired_total{success=\"true\"}")
                .await;
            (fired >= DUE as u64).then_some(())
        },
    )
    .await;
    each_page_is_in_time(&node, actors).await;

    let begun = Instant::now();
    node.terminate();
    assert!(node.wait_exit(TIMEOUT).await.success(), "{}", node.log());
    println!("it stopped in {:.1?}", begun.elapsed());
    assert!(begun.elapsed() <= STOPPED, "{:?}", begun.elapsed());
    let lines = node.log().lines().count();
    assert!(lines < LINES, "{lines} lines in the log:\n{}", node.log());
}
