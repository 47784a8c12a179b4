//! Faults of the HTTP ingress: a node dies while proxies are deployed or quotas count, or a backend
//! does not answer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use callboard_tests::app::{App, Reply};
use callboard_tests::http::{Session, request};
use callboard_tests::ingress::{IngressCluster, write_proxy};
use callboard_tests::process::resident_memory;
use callboard_tests::time_limit;
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use futures_util::future::join_all;

use crate::dose::{ROUNDS, dose};
use crate::load::quantile;
use crate::scene::{report, slack};

const CALLERS: usize = 24;
/// How long the callout takes that separates the two halves of a request.
const CALLOUT: Duration = Duration::from_millis(30);
/// Clients that wait for the backend that never answers.
const HANGING: usize = 1_000;
/// The memory that a waiting client may cost the node, in bytes.
const PER_CLIENT: u64 = 200_000;

/// A proxy whose response contains its revision twice: read before and after a callout.
fn write_revision(directory: &std::path::Path, revision: usize) {
    let assign =
        |name: &str, set: String| format!("<AssignMessage name='{name}'>{set}</AssignMessage>");
    let variable =
        format!("<AssignVariable><Name>first</Name><Value>{revision}</Value></AssignVariable>");
    let callout = "<ServiceCallout name='Wait'><Response>r</Response><HTTPTargetConnection>\
        <URL>http://stub.example/wait</URL></HTTPTargetConnection></ServiceCallout>";
    let payload = format!("<Set><Payload>{{first}} {revision}</Payload></Set>");
    let endpoint = "<PreFlow><Request><Step><Name>First</Name></Step><Step><Name>Wait</Name></Step></Request>\
        <Response><Step><Name>Second</Name></Step></Response></PreFlow><RouteRule name='none'/>";
    let policies = [
        ("First", assign("First", variable)),
        ("Wait", callout.to_owned()),
        ("Second", assign("Second", payload)),
    ];
    write_proxy(
        directory,
        "whole",
        endpoint,
        &policies.each_ref().map(|(name, text)| (*name, &**text)),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn proxies_are_served_and_deployed_as_a_whole_while_nodes_are_killed() {
    let server = App::plain().await;
    server.on("/wait", |_| async {
        busy(CALLOUT).await;
        Reply::ok()
    });
    let mut cluster = IngressCluster::start(3, &["stub.example"], server.address).await;
    let directory = tempfile::TempDir::new().expect("make a folder");
    write_revision(directory.path(), 1);
    cluster
        .deploy(0, directory.path())
        .await
        .expect("the first revision");
    cluster
        .wait_all_respond("/whole", &(200, "1 1".to_owned()))
        .await;

    let (stop, answered) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicUsize::new(0)),
    );
    let addresses: Vec<_> = (0..3).map(|at| cluster.address(at)).collect();
    let callers = (0..CALLERS).map(|caller| {
        let (stop, answered, addresses) = (stop.clone(), answered.clone(), addresses.clone());
        tokio::spawn(async move {
            let session = Session::default();
            let mut failed = 0;
            for at in caller.. {
                if stop.load(Ordering::SeqCst) {
                    break;
                }
                match session
                    .send(request(addresses[at % 3], "GET", "/whole"))
                    .await
                {
                    Ok(response) if response.status == 200 => {
                        let text = response.text();
                        let (first, second) = text.split_once(' ').expect("two revisions");
                        assert_eq!(first, second, "a request used two revisions");
                        answered.fetch_add(1, Ordering::SeqCst);
                    }
                    // While a node starts, it does not know the proxies yet.
                    Ok(response) => assert_eq!(response.status, 503, "{}", response.text()),
                    // The node is down.
                    Err(_) => {
                        failed += 1;
                        busy(Duration::from_millis(20)).await;
                    }
                }
            }
            failed
        })
    });
    let callers: Vec<_> = callers.collect();
    let rounds = dose(ROUNDS, 1).div_ceil(10);
    let (mut deployed, mut revision) = (0, 1);
    for round in 1..=rounds {
        let killed = round % 3;
        let next = round + 1;
        write_revision(directory.path(), next);
        let deploying = cluster.deploy((killed + 1) % 3, directory.path());
        // The deployment takes several steps. The node dies during one of them.
        busy(Duration::from_millis(rand::random_range(0..300))).await;
        cluster.nodes[killed].kill();
        let result = deploying.await;
        if let Err(why) = &result {
            println!("round {round}: the deployment was refused: {why}");
        } else {
            (deployed, revision) = (deployed + 1, next);
        }
        cluster.nodes[killed].restart_ready().await;
        cluster
            .wait_all_respond("/whole", &(200, format!("{revision} {revision}")))
            .await;
        let wanted = answered.load(Ordering::SeqCst) + 100;
        eventually(TIMEOUT, "requests go on", async || {
            (answered.load(Ordering::SeqCst) >= wanted).then_some(())
        })
        .await;
    }
    stop.store(true, Ordering::SeqCst);
    let failed: usize = join_all(callers)
        .await
        .into_iter()
        .map(|caller| caller.expect("no wrong answer"))
        .sum();
    report(
        "`kill -9` of an ingress node during a deployment",
        &format!("{rounds} times, {CALLERS} callers"),
        &format!(
            "{} answers, each from one revision; {failed} requests met a dead node; {deployed} \
             deployments, the same on every node",
            answered.load(Ordering::SeqCst)
        ),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_that_loses_its_counting_node_lets_at_most_one_more_allowance_pass() {
    let server = App::plain().await;
    let mut cluster = IngressCluster::start(3, &["stub.example"], server.address).await;
    let directory = tempfile::TempDir::new().expect("make a folder");
    let quota = "<Quota name='Q' type='flexi'><Identifier ref='request.queryparam.of'/><Allow \
                 count='100'/><Interval>5</Interval><TimeUnit>minute</TimeUnit><Distributed>true</Distributed></Quota>";
    let endpoint =
        "<PreFlow><Request><Step><Name>Q</Name></Step></Request></PreFlow><RouteRule name='none'/>";
    write_proxy(directory.path(), "limited", endpoint, &[("Q", quota)]);
    cluster
        .deploy(0, directory.path())
        .await
        .expect("the proxy");
    for at in 0..3 {
        eventually(TIMEOUT, "every node serves the proxy", async || {
            (cluster.get(at, "/limited").await.0 != 404).then_some(())
        })
        .await;
    }
    // Each node is killed once, with a separate quota, so one of them is the node that counts.
    let mut most = 0;
    for killed in 0..3 {
        let (path, mut passed) = (format!("/limited?of={killed}"), 0);
        for n in 0..500 {
            passed += usize::from(cluster.get(n % 3, &path).await.0 == 200);
        }
        cluster.nodes[killed].kill();
        for n in 0..500 {
            passed += usize::from(cluster.get((killed + 1 + n % 2) % 3, &path).await.0 == 200);
        }
        cluster.nodes[killed].restart_ready().await;
        assert!(
            (100..=200).contains(&passed),
            "{passed} of 1,000 requests passed"
        );
        most = most.max(passed);
    }
    let uses = format!("at most {most} of 1,000 requests passed");
    report(
        "`kill -9` of the node that counts for a quota of 100",
        "each of 3 nodes once",
        &uses,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backend_that_hangs_holds_up_only_its_own_clients() {
    let server = App::plain().await;
    server.respond_with("/", 200, "here");
    // The last handler has priority.
    server.on("/hang", |_| async {
        busy(TIMEOUT * 10).await;
        Reply::ok()
    });
    let cluster = IngressCluster::start(1, &["stub.example"], server.address).await;
    let target = |path: &str| {
        format!("<RouteRule name='r'><URL>http://stub.example{path}</URL></RouteRule>")
    };
    let asks = "<PreFlow><Request><Step><Name>SC</Name></Step></Request></PreFlow><RouteRule name='none'/>".to_owned();
    let callout = "<ServiceCallout name='SC'><Response>r</Response><HTTPTargetConnection>\
        <URL>http://stub.example/hang</URL></HTTPTargetConnection></ServiceCallout>";
    for (name, endpoint) in [
        ("hangs", target("/hang")),
        ("asks", asks),
        ("lives", target("/")),
    ] {
        let directory = tempfile::TempDir::new().expect("make a folder");
        let policies = [("SC", callout)];
        let used = if name == "asks" { &policies[..] } else { &[] };
        write_proxy(directory.path(), name, &endpoint, used);
        cluster
            .deploy(0, directory.path())
            .await
            .expect("the proxy");
    }
    cluster
        .wait_all_respond("/lives", &(200, "here".to_owned()))
        .await;
    let (address, node) = (cluster.address(0), cluster.nodes[0].id());
    let rounds = dose(ROUNDS, 1).div_ceil(10);
    let measured = async || {
        let session = Session::default();
        let mut times = Vec::new();
        for _ in 0..1_000 * rounds {
            let begun = Instant::now();
            session
                .send(request(address, "GET", "/lives"))
                .await
                .expect("an answer")
                .expect(200);
            times.push(begun.elapsed());
        }
        times.sort();
        quantile(&times, 0.99)
    };
    measured().await;
    let (mut without, mut beside, mut grown, memory) =
        (Vec::new(), Vec::new(), 0_u64, resident_memory(node));
    // Both are measured in turn, so that a slow moment of the machine does not decide.
    for _ in 0..rounds {
        without.push(measured().await);
        server.forget_calls();
        let mut clients = Vec::new();
        while clients.len() < HANGING {
            // Few at a time, so that the server accepts each connection soon.
            for path in ["/hangs", "/asks"].repeat(50) {
                clients.push(tokio::spawn(
                    request(address, "GET", path)
                        .timeout(TIMEOUT * 10)
                        .try_send(),
                ));
            }
            let reached = async || (server.count("/hang") >= clients.len()).then_some(());
            eventually(TIMEOUT, "all clients wait for the backend", reached).await;
        }
        beside.push(measured().await);
        grown = grown.max(resident_memory(node).saturating_sub(memory));
        assert!(
            clients.iter().all(|client| !client.is_finished()),
            "the backend has answered"
        );
        clients.iter().for_each(tokio::task::JoinHandle::abort);
        let left = async || (server.connections() < 10).then_some(());
        eventually(TIMEOUT, "the node has left the backend", left).await;
    }
    let [before, during] = [without, beside].map(|mut times| {
        times.sort();
        quantile(&times, 0.5)
    });
    report(
        "a backend that never answers",
        &format!("{HANGING} clients, {rounds} times"),
        &format!(
            "p99 of another proxy {before:.1?} without them, {during:.1?} beside them; {} KiB \
             per client",
            grown / 1024 / HANGING as u64
        ),
    );
    // The times of a binary that is not optimised vary, and other tests run beside this one.
    let shortest = if slack() == 1 {
        Duration::ZERO
    } else {
        Duration::from_millis(5)
    };
    let limit = (before * 2).max(shortest) * slack();
    time_limit::check("p99 beside a hanging backend", during, limit);
    assert!(grown <= PER_CLIENT * HANGING as u64, "{grown} bytes more");
}
