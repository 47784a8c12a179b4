//! The steps of the demo. Each prints its commands and requests as a user would type them.
//!
//! The actors are cats, which store their meals. The steps follow one cat, tom, while the
//! `Audience` feeds others in the background and measures what callers notice.

use std::env;
use std::io::IsTerminal;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context;
use callboard_tests::binary;
use callboard_tests::http::request;
use callboard_tests::wait::eventually;
use serde_json::{Value, json};

use crate::audience::{Audience, CATS, CallSummary};
use crate::stage::{APP_ID, DemoNode, DemoStage};

/// Tom's dinner is due after this time: his node is dead by then, and no other node has taken over
/// yet.
const DINNER_DELAY: Duration = Duration::from_secs(1);
/// The demo observes the callers for this long after a change.
const OBSERVATION_TIME: Duration = Duration::from_secs(1);

/// Runs all steps, and checks that no meal was lost or stored twice.
pub async fn run() -> anyhow::Result<()> {
    let stage = DemoStage::new()?;
    let mut nodes = start_cluster(&stage).await;
    let (mut audience, toms_node) = introduce_cats(&nodes).await;

    let victim = nodes
        .iter()
        .position(|node| node.name == toms_node)
        .context("tom lives nowhere")?;
    let witness = (victim + 1) % nodes.len();
    kill_node(&mut nodes, victim, witness, &audience).await?;
    restart_node(&mut nodes, victim, witness, &audience).await;

    nodes.push(join_fourth_node(&stage, &audience).await);
    split_partitions(&nodes, &audience).await?;
    drain_first_node(&nodes, &audience).await?;
    call_through_ingress(&nodes).await?;

    audience.stop().await?;
    let verdict = audience.check(nodes[0].http).await?;
    print_title(&format!(
        "All in all {} meals were acknowledged: {} lost, {} double.",
        verdict.acknowledged, verdict.lost, verdict.duplicated
    ));
    anyhow::ensure!(
        verdict.lost + verdict.duplicated == 0,
        "that is not as promised; the logs are in {}",
        stage.directory.display()
    );

    if env::var_os("KEEP").is_some_and(|keep| keep == "0") {
        for node in &nodes {
            node.stop();
        }
        for node in &mut nodes {
            node.wait_exit().await;
        }
        std::fs::remove_dir_all(&stage.directory)?;
        println!("The nodes are stopped, and their data is removed.");
    } else {
        leave_running(&stage, nodes);
    }
    Ok(())
}

async fn start_cluster(stage: &DemoStage) -> Vec<DemoNode> {
    let begun = Instant::now();
    let mut nodes: Vec<_> = (1..=3).map(|number| stage.start_node(number)).collect();
    println!("Watch it in the console: {}", nodes[0].console_url());
    println!(
        "One node will be killed. The others show the same: {} and {}",
        nodes[1].console_url(),
        nodes[2].console_url()
    );

    print_title(
        "1. Three nodes, each with an actor app as its child. They find each other by the \
         cluster's name.",
    );
    for node in &nodes {
        println!("   $ {}", node.command_line());
    }

    let mut time_to_serve = Duration::ZERO;
    for node in &mut nodes {
        time_to_serve = time_to_serve.max(node.wait_ready(begun).await);
    }
    nodes[0].wait_settled().await;
    println!(
        "   All serve after {}; after {} everything is there three times.",
        format_seconds(time_to_serve),
        format_seconds(begun.elapsed())
    );
    nodes
}

/// Feeds tom and starts the background callers. Returns them and the name of tom's node.
async fn introduce_cats(nodes: &[DemoNode]) -> (Audience, String) {
    print_title(
        "2. Cats are actors: each lives in one place, has its own turns, and durable state. Any \
         node takes any call.",
    );
    feed_tom(&nodes[0], "fish").await;
    let toms_node = feed_tom(&nodes[2], "milk").await;

    let audience = Audience::start(&nodes.iter().map(|node| node.http).collect::<Vec<_>>());
    let started = Instant::now();
    audience.wait_all_served(started).await;
    tokio::time::sleep(OBSERVATION_TIME).await;

    let summary = audience.summary_since(started);
    let rate = summary.succeeded as f64 / summary.duration.as_secs_f64();
    println!(
        "   {CATS} more cats are fed from here on, through all nodes: {rate:.0} durable calls a \
         second."
    );
    (audience, toms_node)
}

/// Kills tom's node, `victim`, just before his reminder is due. Requests go through `witness`.
async fn kill_node(
    nodes: &mut [DemoNode],
    victim: usize,
    witness: usize,
    audience: &Audience,
) -> anyhow::Result<()> {
    print_title(&format!(
        "3. tom's dinner is due in a second. His node, {}, does not live to see it.",
        nodes[victim].name
    ));
    let dinner = json!({"dueTime": format!("{}s", DINNER_DELAY.as_secs())});
    send_and_print(
        &nodes[witness],
        "PUT",
        "/v1.0/actors/cat/tom/reminders/dinner",
        &dinner,
        204,
    )
    .await;
    let due = Instant::now() + DINNER_DELAY;

    println!("   $ kill -9 {}", nodes[victim].pid());
    nodes[victim].kill();
    let killed = Instant::now();
    audience.wait_all_served(killed).await;

    let summary = audience.summary_since(killed);
    let verdict = audience.check(nodes[witness].http).await?;
    println!(
        "   {} lost, {} double, served again after {:.0} ms. {} of {CATS} callers noticed \
         nothing; {} calls failed.",
        verdict.lost,
        verdict.duplicated,
        summary.max_wait.as_secs_f64() * 1e3,
        CATS - summary.delayed,
        summary.failed
    );

    let (host, lateness) = wait_for_dinner(nodes, due).await;
    println!(
        "   tom had his dinner on {host}, {} after it was due.",
        format_seconds(lateness)
    );
    Ok(())
}

async fn restart_node(nodes: &mut [DemoNode], victim: usize, witness: usize, audience: &Audience) {
    print_title("4. It comes back, with its data.");
    println!("   $ {}", nodes[victim].command_line());
    let begun = Instant::now();
    nodes[victim].respawn();
    let time_to_serve = nodes[victim].wait_ready(begun).await;
    nodes[witness].wait_settled().await;

    println!(
        "   Serving after {}, and everything is there three times again after {}.",
        format_seconds(time_to_serve),
        format_seconds(begun.elapsed())
    );
    print_call_summary(audience, begun);
}

async fn join_fourth_node(stage: &DemoStage, audience: &Audience) -> DemoNode {
    print_title("5. A fourth node joins.");
    let begun = Instant::now();
    let mut fourth = stage.start_node(4);
    println!("   $ {}", fourth.command_line());
    fourth.wait_ready(begun).await;
    let owned = fourth.wait_owned_partitions().await;

    println!(
        "   After {} it owns {owned} of the {} partitions.",
        format_seconds(begun.elapsed()),
        fourth.partition_count().await
    );
    print_call_summary(audience, begun);
    fourth
}

async fn split_partitions(nodes: &[DemoNode], audience: &Audience) -> anyhow::Result<()> {
    print_title(
        "6. The partitions split while they serve. The cluster began with one, and has doubled \
         them as nodes came.",
    );
    let begun = Instant::now();
    run_cli(&format!(
        "partitions split --address localhost:{}",
        nodes[0].http.port()
    ))
    .await?;

    println!("   It took {}.", format_seconds(begun.elapsed()));
    print_call_summary(audience, begun);
    Ok(())
}

async fn drain_first_node(nodes: &[DemoNode], audience: &Audience) -> anyhow::Result<()> {
    print_title("7. The first one is drained, as for repairs. It stays a way in.");
    let begun = Instant::now();
    run_cli(&format!(
        "drain --address localhost:{}",
        nodes[0].http.port()
    ))
    .await?;

    println!("   It took {}.", format_seconds(begun.elapsed()));
    print_call_summary(audience, begun);
    Ok(())
}

async fn call_through_ingress(nodes: &[DemoNode]) -> anyhow::Result<()> {
    print_title(
        "8. The ingress: a request from outside, a look at the menu on its way, and an actor \
         that answers.",
    );
    let dinner = concat!(env!("CARGO_MANIFEST_DIR"), "/demo/dinner");
    run_cli(&format!(
        "proxies deploy {dinner} --address localhost:{}",
        nodes[1].http.port()
    ))
    .await?;

    let ingress = nodes[2].ingress;
    println!("   $ curl localhost:{ingress}/dinner/tom");
    let served = eventually(
        Duration::from_secs(30),
        "every node serves the proxy",
        async || {
            let response = request(([127, 0, 0, 1], ingress).into(), "GET", "/dinner/tom")
                .try_send()
                .await
                .ok()?;
            (response.status == 200).then(|| response.text())
        },
    );
    println!("     {}", served.await.trim());
    Ok(())
}

/// Leaves the nodes running, and prints what the user can do with them.
fn leave_running(stage: &DemoStage, nodes: Vec<DemoNode>) {
    let port = nodes[0].http.port();
    let other = &nodes[2];
    let directory = binary::callboard()
        .parent()
        .map(|directory| directory.display().to_string())
        .unwrap_or_default();

    println!("The nodes run on. What to try next:\n");
    println!("   export PATH={directory}:$PATH");
    println!("   xdg-open {}      # the console", nodes[0].console_url());
    println!("   callboard top --address localhost:{port}");
    println!("   callboard nodes --address localhost:{port}");
    println!("   curl -XPOST localhost:{port}/v1.0/actors/cat/tom/method/feed -d '\"cheese\"'");
    println!(
        "   curl 'localhost:{port}/cluster/v1/state?key={APP_ID}%7C%7Ccat%7C%7Ctom%7C%7Cmeals'"
    );
    println!(
        "   kill -9 {}      # {}; its line above starts it again",
        other.pid(),
        other.name
    );
    println!(
        "   callboard stop --app-id {APP_ID} && rm -r {}      # the end",
        stage.directory.display()
    );

    for node in nodes {
        node.detach();
    }
}

/// Prints what the callers noticed since `begun`.
fn print_call_summary(audience: &Audience, begun: Instant) {
    let CallSummary {
        succeeded,
        failed,
        max_wait,
        ..
    } = audience.summary_since(begun);
    let max_wait = max_wait.as_secs_f64() * 1e3;
    println!(
        "   Meanwhile {succeeded} calls were answered and {failed} failed; the longest wait was \
         {max_wait:.0} ms."
    );
}

/// Feeds tom, and returns the node where he lives.
async fn feed_tom(node: &DemoNode, meal: &str) -> String {
    let response = send_and_print(
        node,
        "POST",
        "/v1.0/actors/cat/tom/method/feed",
        &json!(meal),
        200,
    )
    .await;
    let response: Value = serde_json::from_str(&response).unwrap_or_default();
    response["served by"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

/// Sends a request, and prints it as a `curl` command with its response.
async fn send_and_print(
    node: &DemoNode,
    method: &str,
    path: &str,
    body: &Value,
    expected: u16,
) -> String {
    println!(
        "   $ curl -X{method} localhost:{}{path} -d '{body}'",
        node.http.port()
    );

    let response = request(node.http, method, path)
        .json(body)
        .send()
        .await
        .expect(expected)
        .text();
    if !response.is_empty() {
        println!("     {}", response.trim());
    }
    response
}

/// Waits for tom's reminder. Returns the node that delivered it, and the time since `due`.
async fn wait_for_dinner(nodes: &[DemoNode], due: Instant) -> (String, Duration) {
    let find_host = async || {
        nodes
            .iter()
            .find(|node| node.log().contains("dinner time for tom"))
    };
    let host = eventually(Duration::from_secs(30), "tom has his dinner", find_host).await;
    (host.name.clone(), due.elapsed())
}

/// Runs the binary as a user does, and prints its output.
async fn run_cli(args: &str) -> anyhow::Result<()> {
    println!("   $ callboard {args}");
    let mut command = Command::new(binary::callboard());
    command.args(args.split(' '));
    let output = tokio::task::spawn_blocking(move || command.output()).await??;

    for line in String::from_utf8_lossy(&output.stdout).lines() {
        println!("     {line}");
    }
    anyhow::ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

fn print_title(text: &str) {
    if std::io::stdout().is_terminal() {
        println!("\n\x1b[1m{text}\x1b[0m")
    } else {
        println!("\n{text}")
    }
}

fn format_seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}
