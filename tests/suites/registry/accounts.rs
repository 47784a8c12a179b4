//! Which requests need an account, and how much password checks delay other requests.

use std::time::Duration;

use callboard_tests::http::Session;
use callboard_tests::node::{Node, Setup};
use callboard_tests::registry::path;
use callboard_tests::slots::Slot;
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use serde_json::json;

use crate::recorded::{ROOT_PASSWORD, with_accounts};

/// Logins at the same moment.
const LOGINS: usize = 64;

/// The status of a login as root, for a client behind a proxy.
async fn login(node: &Node, client: &str, password: &str) -> u16 {
    let login = node
        .post("/v4/token")
        .json(&json!({"name": "root", "password": password}));
    login
        .header("x-forwarded-for", client)
        .timeout(TIMEOUT)
        .send()
        .await
        .status
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_that_one_node_switches_off_are_off_at_the_others() {
    let _slot = Slot::for_cluster().await;
    let one = with_accounts(Setup::new("one")).ready().await;
    let status = async || one.get(&path("microservices")).send().await.status;
    assert_eq!(status().await, 401);
    let join = format!("--join={}", one.peer());
    let _other = Setup::new("other")
        .arg("--registry-accounts=false")
        .arg(join)
        .ready()
        .await;
    eventually(TIMEOUT, "callers need no account", async || {
        (status().await == 200).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_logins_at_once_succeed_on_a_quiet_machine() {
    let node = with_accounts(Setup::new("registry")).ready().await;
    assert_eq!(login(&node, "10.0.0.1", ROOT_PASSWORD).await, 200);

    let logins = (0..LOGINS).map(|_| login(&node, "10.0.0.1", ROOT_PASSWORD));
    assert_eq!(join_all(logins).await, [200; LOGINS]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_without_a_token_is_refused_before_it_waits_for_a_change() {
    let node = with_accounts(Setup::new("registry")).ready().await;
    let poll = node
        .get("/v1/default/kie/kv?wait=60s")
        .timeout(Duration::from_secs(20));
    poll.send().await.expect(401);
    node.wait_log("--registry-open-configuration", TIMEOUT)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn open_configuration_is_read_without_a_token_and_nothing_else_is_open() {
    let node = with_accounts(Setup::new("registry"))
        .arg("--registry-open-configuration")
        .ready()
        .await;
    let values = "/v1/default/kie/kv";
    node.get(values).send().await.expect(200);
    // The leader answers this one.
    node.get(values)
        .header("x-session-id", "one")
        .send()
        .await
        .expect(200);
    node.get(values)
        .header("x-domain-name", "bank")
        .send()
        .await
        .expect(401);
    node.post(values)
        .json(&json!({"key": "a", "value": "b"}))
        .send()
        .await
        .expect(401);
    node.get(&path("microservices")).send().await.expect(401);
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_passwords_lock_out_only_the_client_behind_the_proxy_that_sent_them() {
    let node = with_accounts(Setup::new("registry"))
        .arg("--registry-proxies=1")
        .ready()
        .await;
    for _ in 0..3 {
        assert_ne!(login(&node, "10.0.0.1", "Wrong_pwd_1").await, 200);
    }
    assert_ne!(login(&node, "10.0.0.1", ROOT_PASSWORD).await, 200);
    assert_eq!(login(&node, "10.0.0.2", ROOT_PASSWORD).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_invented_names_fails_no_login_of_another_client() {
    /// More than the node can hash while a login waits.
    const FLOOD: usize = 2_000;
    const HONEST_LOGINS: usize = 10;
    let node = with_accounts(Setup::new("registry"))
        .arg("--registry-proxies=1")
        .ready()
        .await;

    // Each response makes room for the next request, so the flood lasts as long as the test.
    let session = Session::h2();
    let requests = stream::iter(0..).map(|number: u64| {
        let login = node
            .post("/v4/token")
            .json(&json!({"name": format!("user-{number}"), "password": "Wrong_pwd_1"}));
        session.send(login.header("x-forwarded-for", "10.0.0.1"))
    });
    let mut flood = requests
        .buffer_unordered(FLOOD)
        .map(|response| response.expect("the flood gets responses"));
    flood.next().await.expect("a response").expect(401);

    let honest_logins = async {
        for _ in 0..HONEST_LOGINS {
            assert_eq!(login(&node, "10.0.0.2", ROOT_PASSWORD).await, 200);
        }
    };
    let responses: Vec<_> = flood.take_until(honest_logins).collect().await;

    // The two clients have taken turns. The rest of the flood waits, or has waited for too long.
    let (refused, timed_out): (Vec<_>, Vec<_>) = responses
        .iter()
        .partition(|response| response.status == 401);
    assert!(refused.len() >= HONEST_LOGINS, "{}", refused.len());
    for response in timed_out {
        assert!(
            response.text().contains("too many passwords"),
            "{response:?}"
        );
    }
}
