//! Handlers of published packages read their state, stall while their node restarts, and then save.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use callboard_tests::cluster::ids;
use callboard_tests::docs::root;
use callboard_tests::http::{TestRequest, request};
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::retries::RetryingCallers;
use callboard_tests::wait::eventually;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{APP, Kit, STARTED_WITHIN, hosts_hobbits, survival};

/// No quarantine ends by its time during a test.
const LONG_TIMEOUT: &str = "--orphan-timeout=1h";

/// A node, and an app that it has not started.
struct DiaryHost {
    node: Node,
    address: SocketAddr,
    app: Process,
}

impl DiaryHost {
    /// The app loads the module whose text is `from_page` at its start.
    async fn start(kit: Kit, setup: Setup, from_page: &str) -> Self {
        let address = SocketAddr::from(([127, 0, 0, 1], ports::free()));
        let mut node = setup.app_at(address).start().await;
        let app = diary(kit, address, &node, from_page);
        hosts_hobbits(&mut node).await;
        Self { node, address, app }
    }

    /// What has become of each slow handler.
    async fn stalled(&self) -> Vec<String> {
        let response = request(self.address, "GET", "/stalled")
            .send()
            .await
            .expect(200);
        serde_json::from_value(response.json()).expect("a list")
    }

    async fn restart_node(&mut self) {
        self.node.restart().await;
        hosts_hobbits(&mut self.node).await;
    }

    /// Lets the slow handlers save. The node must refuse each one for this reason.
    async fn release(&self, reason: &str) {
        request(self.address, "POST", "/release")
            .send()
            .await
            .expect(200);
        let have_ended = async || {
            Some(self.stalled().await).filter(|all| all.iter().all(|one| one != "waiting"))
        };
        for outcome in eventually(STARTED_WITHIN, "the slow handlers have ended", have_ended).await
        {
            assert!(outcome.contains(reason), "{outcome}");
        }
    }
}

fn diary(kit: Kit, address: SocketAddr, node: &Node, from_page: &str) -> Process {
    let words = kit.host(address.port()).into_iter();
    let words: Vec<_> = words
        .map(|word| {
            word.replace("host:app", "diary:app")
                .replace("host.js", "diary.js")
        })
        .collect();
    let mut command = survival::app_command(node, kit, address.port(), &words);
    Process::start(
        command.env("FROM_PAGE", from_page),
        &node.setup().home().join("app"),
    )
}

async fn three_python_hosts(flag: &str) -> Vec<DiaryHost> {
    let setups = [(); 3].map(|()| Setup::new(APP));
    let peers = setups
        .each_ref()
        .map(|setup| setup.peer().to_string())
        .join(",");
    let setups =
        setups.map(|setup| setup.args(&["--bootstrap-expect=3", &format!("--join={peers}"), flag]));
    join_all(setups.map(|setup| DiaryHost::start(Kit::Python, setup, ""))).await
}

fn note(node: &Node, id: &str, entry: impl Into<Value>) -> TestRequest {
    node.post(&format!("/v1.0/actors/Hobbit/{id}/method/note"))
        .json(&json!([entry.into()]))
}

/// Each actor notes 0, and then stalls in its next turn.
async fn stall(hosts: &[DiaryHost], ids: &[String]) {
    for id in ids {
        note(&hosts[0].node, id, 0).send().await.expect(200);
        tokio::spawn(note(&hosts[0].node, id, "slow").try_send());
    }
    eventually(
        STARTED_WITHIN,
        "each actor has a slow handler",
        async || {
            (join_all(hosts.iter().map(DiaryHost::stalled))
                .await
                .concat()
                .len()
                >= ids.len())
            .then_some(())
        },
    )
    .await;
}

/// Each actor notes 1 to 5. Then the slow handlers save, which must change nothing.
async fn overtake(hosts: &[DiaryHost], ids: &[String], reason: &str) {
    for entry in 1..=5 {
        let node = &hosts[entry % hosts.len()].node;
        join_all(
            ids.iter()
                .map(async |id| note(node, id, entry).send().await.expect(200)),
        )
        .await;
    }
    join_all(hosts.iter().map(|host| host.release(reason))).await;
    for id in ids {
        assert_eq!(
            hosts[0].node.stored_state("Hobbit", id, "notes").await,
            Some(json!([0, 1, 2, 3, 4, 5])),
            "{id}"
        );
    }
}

#[tokio::test]
#[ignore = "needs Python packages: run by `make sdk`"]
async fn no_acknowledged_turn_is_lost_when_three_nodes_restart_beside_slow_python_handlers() {
    let mut hosts = three_python_hosts(LONG_TIMEOUT).await;
    let ids = ids("hobbit", 8);
    stall(&hosts, &ids).await;
    hosts.iter_mut().for_each(|host| host.node.kill());
    join_all(hosts.iter_mut().map(DiaryHost::restart_node)).await;
    overtake(&hosts, &ids, "--orphan-timeout").await;
}

#[tokio::test]
#[ignore = "needs Python and Node.js packages: run by `make sdk`"]
async fn what_a_failed_method_has_set_is_forgotten() {
    let gated = || Setup::new(APP).arg("--commit-at-turn-end=Hobbit");
    for (kit, setup) in [
        (Kit::Python, Setup::new(APP)),
        (Kit::Python, gated()),
        (Kit::Js, Setup::new(APP)),
    ] {
        let host = DiaryHost::start(kit, setup, "").await;
        let node = &host.node;
        // The SDK has no instance of this actor, and its deactivation must not crash the app.
        for _ in 0..2 {
            note(node, "broken", 0).send().await.expect(500);
        }

        let malformed = note(node, "sam", 0).body("{").send().await;
        assert!(malformed.status >= 400);
        note(node, "sam", 0).send().await.expect(200);

        note(node, "frodo", "fail").send().await.expect(500);
        note(node, "frodo", 0).send().await.expect(200);
        note(node, "frodo", "fail").send().await.expect(500);
        let notes = note(node, "frodo", 1).send().await.expect(200).json();
        assert_eq!(notes, json!({"notes": [0, 1]}), "{kit:?}");
    }
}

/// `make sdk-all` makes 10,000 increments.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Python packages: run by `make sdk`"]
async fn increments_of_a_python_actor_that_are_repeated_with_their_keys_leave_their_number() {
    let total: usize =
        std::env::var("CALLBOARD_INCREMENTS").map_or(300, |total| total.parse().expect("a number"));
    let rounds = (total / 1_000).max(3);
    let share = total / rounds;
    let mut hosts = three_python_hosts("--orphan-timeout=5s").await;
    let nodes = hosts.iter().map(|host| host.node.http()).collect();
    let callers = RetryingCallers::new(nodes, "/v1.0/actors/Hobbit/frodo/method/add");
    let faults = async {
        for round in 0..rounds {
            callers.pace.let_through(share);
            callers.wait_completed(round * share + share / 4).await;
            hosts[round % 3].restart_node().await;
        }
        callers.pace.open();
    };
    tokio::join!(callers.run(total), faults);
    assert!(
        callers.failed.load(Ordering::Relaxed) > 0,
        "no fault has hit a call"
    );
    assert_eq!(
        hosts[0].node.stored_state("Hobbit", "frodo", "count").await,
        Some(json!(total))
    );
}

#[tokio::test]
#[ignore = "needs Python and Node.js packages: run by `make sdk`"]
async fn with_the_lines_of_the_page_a_handler_that_outlasts_the_timeout_is_refused() {
    for (kit, file) in [
        (Kit::Python, "deploy/examples/python/guides/turn_context.py"),
        (Kit::Js, "deploy/examples/js/guides/turn_context.cjs"),
    ] {
        let module = std::fs::read_to_string(root().join(file)).expect("read the example");
        let setup =
            Setup::new(APP).args(&["--orphan-timeout=0s", "--dapr-graceful-shutdown-seconds=1"]);
        let mut hosts = [DiaryHost::start(kit, setup, &module).await];
        let ids = ids("hobbit", 2);
        stall(&hosts, &ids).await;
        hosts[0].node.terminate();
        hosts[0].node.wait_exit(STARTED_WITHIN).await;
        hosts[0].restart_node().await;
        overtake(&hosts, &ids, "belongs to a turn that was cut off").await;
    }
}

#[tokio::test]
#[ignore = "needs Node.js packages: run by `make sdk`"]
async fn no_actor_waits_for_an_app_that_has_restarted_while_its_node_was_down() {
    let hosts = [DiaryHost::start(Kit::Js, Setup::new(APP).arg(LONG_TIMEOUT), "").await];
    stall(&hosts, &ids("hobbit", 1)).await;
    let [mut host] = hosts;
    host.node.kill();
    host.app.kill();
    host.app = diary(Kit::Js, host.address, &host.node, "");
    let listens = async || {
        request(host.address, "GET", "/stalled")
            .try_send()
            .await
            .ok()
    };
    eventually(STARTED_WITHIN, "the app listens", listens).await;
    host.restart_node().await;
    assert_eq!(
        note(&host.node, "hobbit-0", 1)
            .send()
            .await
            .expect(200)
            .json(),
        json!({"notes": [0, 1]})
    );
}
