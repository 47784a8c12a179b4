//! The story. It shows its commands and requests as a user would type them.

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
const DINNER: Duration = Duration::from_secs(1);
/// The demo observes the callers for this long after a change.
const A_WHILE: Duration = Duration::from_secs(1);

pub async fn tell() -> anyhow::Result<()> {
    let stage = DemoStage::new()?;
    let begun = Instant::now();
    let mut nodes: Vec<_> = (1..=3).map(|number| stage.start(number)).collect();
    println!("Watch it in the console: {}", nodes[0].console());
    println!(
        "One node will be killed. The others show the same: {} and {}",
        nodes[1].console(),
        nodes[2].console()
    );
    title(
        "1. Three nodes, each with an actor app as its child. They find each other by the \
         cluster's name.",
    );
    for node in &nodes {
        println!("   $ {}", node.line());
    }
    let mut serving = Duration::ZERO;
    for node in &mut nodes {
        serving = serving.max(node.ready(begun).await);
    }
    nodes[0].sees_rest().await;
    println!(
        "   All serve after {}; after {} everything is there three times.",
        s(serving),
        s(begun.elapsed())
    );

    title(
        "2. Cats are actors: each lives in one place, has its own turns, and durable state. Any \
         node takes any call.",
    );
    feed(&nodes[0], "fish").await;
    let home = feed(&nodes[2], "milk").await;
    let mut audience = Audience::enter(&nodes.iter().map(|node| node.http).collect::<Vec<_>>());
    let entered = Instant::now();
    audience.all_served(entered).await;
    tokio::time::sleep(A_WHILE).await;
    let seen = audience.since(entered);
    let rate = seen.answered as f64 / seen.during.as_secs_f64();
    println!(
        "   {CATS} more cats are fed from here on, through all nodes: {rate:.0} durable calls a \
         second."
    );

    let at = nodes
        .iter()
        .position(|node| node.name == home)
        .context("tom lives nowhere")?;
    title(&format!(
        "3. tom's dinner is due in a second. His node, {}, does not live to see it.",
        nodes[at].name
    ));
    let witness = (at + 1) % nodes.len();
    let dinner = json!({"dueTime": format!("{}s", DINNER.as_secs())});
    show(
        &nodes[witness],
        "PUT",
        "/v1.0/actors/cat/tom/reminders/dinner",
        &dinner,
        204,
    )
    .await;
    let due = Instant::now() + DINNER;
    println!("   $ kill -9 {}", nodes[at].id());
    nodes[at].kill();
    let killed = Instant::now();
    audience.all_served(killed).await;
    let seen = audience.since(killed);
    let verdict = audience.check(nodes[witness].http).await?;
    println!(
        "   {} lost, {} double, served again after {:.0} ms. {} of {CATS} callers noticed \
         nothing; {} calls failed.",
        verdict.lost,
        verdict.twice,
        seen.longest.as_secs_f64() * 1e3,
        CATS - seen.waited,
        seen.failed
    );
    let (host, late) = dinner_time(&nodes, due).await;
    println!(
        "   tom had his dinner on {host}, {} after it was due.",
        s(late)
    );

    title("4. It comes back, with its data.");
    println!("   $ {}", nodes[at].line());
    let begun = Instant::now();
    nodes[at].start_again();
    let ready = nodes[at].ready(begun).await;
    nodes[witness].sees_rest().await;
    println!(
        "   Serving after {}, and everything is there three times again after {}.",
        s(ready),
        s(begun.elapsed())
    );
    meanwhile(&audience, begun);

    title("5. A fourth node joins.");
    let begun = Instant::now();
    let mut fourth = stage.start(4);
    println!("   $ {}", fourth.line());
    fourth.ready(begun).await;
    let owned = fourth.owns().await;
    println!(
        "   After {} it owns {owned} of the {} partitions.",
        s(begun.elapsed()),
        fourth.partitions().await
    );
    meanwhile(&audience, begun);
    nodes.push(fourth);

    title(
        "6. The partitions split while they serve. The cluster began with one, and has doubled \
         them as nodes came.",
    );
    let begun = Instant::now();
    callboard(&format!(
        "partitions split --address localhost:{}",
        nodes[0].http.port()
    ))
    .await?;
    println!("   It took {}.", s(begun.elapsed()));
    meanwhile(&audience, begun);

    title("7. The first one is drained, as for repairs. It stays a way in.");
    let begun = Instant::now();
    callboard(&format!(
        "drain --address localhost:{}",
        nodes[0].http.port()
    ))
    .await?;
    println!("   It took {}.", s(begun.elapsed()));
    meanwhile(&audience, begun);

    title(
        "8. The ingress: a request from outside, a look at the menu on its way, and an actor \
         that answers.",
    );
    let dinner = concat!(env!("CARGO_MANIFEST_DIR"), "/demo/dinner");
    callboard(&format!(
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
            let answer = request(([127, 0, 0, 1], ingress).into(), "GET", "/dinner/tom")
                .try_send()
                .await
                .ok()?;
            (answer.status == 200).then(|| answer.text())
        },
    );
    println!("     {}", served.await.trim());

    audience.leave().await?;
    let verdict = audience.check(nodes[0].http).await?;
    title(&format!(
        "All in all {} meals were acknowledged: {} lost, {} double.",
        verdict.acknowledged, verdict.lost, verdict.twice
    ));
    anyhow::ensure!(
        verdict.lost + verdict.twice == 0,
        "that is not as promised; the logs are in {}",
        stage.folder.display()
    );

    if env::var_os("KEEP").is_some_and(|keep| keep == "0") {
        for node in &nodes {
            node.stop();
        }
        for node in &mut nodes {
            node.ended().await;
        }
        std::fs::remove_dir_all(&stage.folder)?;
        println!("The nodes are stopped, and their data is removed.");
    } else {
        leave(&stage, nodes);
    }
    Ok(())
}

/// Leaves the nodes running, and prints what the user can do with them.
fn leave(stage: &DemoStage, nodes: Vec<DemoNode>) {
    let (one, other) = (nodes[0].http.port(), &nodes[2]);
    let folder = binary::callboard()
        .parent()
        .map(|folder| folder.display().to_string())
        .unwrap_or_default();
    println!("The nodes run on. What to try next:\n");
    println!("   export PATH={folder}:$PATH");
    println!("   xdg-open {}      # the console", nodes[0].console());
    println!("   callboard top --address localhost:{one}");
    println!("   callboard nodes --address localhost:{one}");
    println!("   curl -XPOST localhost:{one}/v1.0/actors/cat/tom/method/feed -d '\"cheese\"'");
    println!(
        "   curl 'localhost:{one}/cluster/v1/state?key={APP_ID}%7C%7Ccat%7C%7Ctom%7C%7Cmeals'"
    );
    println!(
        "   kill -9 {}      # {}; its line above starts it again",
        other.id(),
        other.name
    );
    println!(
        "   callboard stop --app-id {APP_ID} && rm -r {}      # the end",
        stage.folder.display()
    );
    nodes.into_iter().for_each(DemoNode::leave);
}

/// Prints what the callers noticed since `begun`.
fn meanwhile(audience: &Audience, begun: Instant) {
    let CallSummary {
        answered,
        failed,
        longest,
        ..
    } = audience.since(begun);
    let longest = longest.as_secs_f64() * 1e3;
    println!(
        "   Meanwhile {answered} calls were answered and {failed} failed; the longest wait was \
         {longest:.0} ms."
    );
}

/// Feeds tom, and returns the node where he lives.
async fn feed(node: &DemoNode, meal: &str) -> String {
    let answer = show(
        node,
        "POST",
        "/v1.0/actors/cat/tom/method/feed",
        &json!(meal),
        200,
    )
    .await;
    let answer: Value = serde_json::from_str(&answer).unwrap_or_default();
    answer["served by"].as_str().unwrap_or_default().to_owned()
}

/// Makes a request, and shows it with its answer.
async fn show(node: &DemoNode, method: &str, path: &str, body: &Value, expected: u16) -> String {
    println!(
        "   $ curl -X{method} localhost:{}{path} -d '{body}'",
        node.http.port()
    );
    let answer = request(node.http, method, path)
        .json(body)
        .send()
        .await
        .expect(expected)
        .text();
    if !answer.is_empty() {
        println!("     {}", answer.trim());
    }
    answer
}

/// The node that delivered tom's reminder, and how long after `due`.
async fn dinner_time(nodes: &[DemoNode], due: Instant) -> (String, Duration) {
    let told = async || {
        nodes
            .iter()
            .find(|node| node.log().contains("dinner time for tom"))
    };
    let host = eventually(Duration::from_secs(30), "tom has his dinner", told).await;
    (host.name.clone(), due.elapsed())
}

/// Runs the binary as a user does, and shows what it says.
async fn callboard(words: &str) -> anyhow::Result<()> {
    println!("   $ callboard {words}");
    let mut command = Command::new(binary::callboard());
    command.args(words.split(' '));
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

fn title(text: &str) {
    if std::io::stdout().is_terminal() {
        println!("\n\x1b[1m{text}\x1b[0m")
    } else {
        println!("\n{text}")
    }
}

fn s(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}
