//! Gateways get certificates of their own: who enrols, and how certificates are renewed and
//! revoked. `callboard_tests::enrolment` starts such gateways.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use callboard_tests::app::App;
use callboard_tests::enrolment::{self, ENROLMENT_TOKEN};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::json;

const ACCOUNT: &str = "Account";
const RENEWALS: &str = "dapr_runtime_mtls_workload_cert_rotated_total";

/// A storage node, `prod/bank` with the actors of `ACCOUNT`, and `prod/shop`, which calls them.
struct Production {
    storage: Node,
    bank: Node,
    bank_app: App,
    shop: Node,
    shop_token: String,
}

impl Production {
    async fn start(storage_args: &[&str]) -> Self {
        Self::join(enrolment::storage_setup().args(storage_args).ready().await).await
    }

    /// Starts the two apps in the cluster of `storage`.
    async fn join(storage: Node) -> Self {
        let bank_app = App::hosting(&[ACCOUNT]).await;
        bank_app.respond_with("/balance", 200, "7");
        let bank = enrolment::sidecar(&storage, "prod", "bank").await;
        let shop_token = enrolment::sidecar_token(&storage, "prod", "shop").await;
        let shop = enrolment::with_token(&storage, "prod", "shop", &shop_token);

        let (bank, shop) = tokio::join!(bank.app(&bank_app).ready(), shop.ready());
        let production = Self {
            storage,
            bank,
            bank_app,
            shop,
            shop_token,
        };
        production.wait_until_served().await;
        production
    }

    /// Returns the statuses of an actor call and of an invocation, both from the shop to the bank.
    async fn call_bank(&self) -> [u16; 2] {
        let turn = self.shop.call(ACCOUNT, "ann", "deposit").await;
        [turn.status, self.invoke_bank().await]
    }

    /// Returns the status of an invocation from the shop to the bank.
    async fn invoke_bank(&self) -> u16 {
        let invocation = self.shop.get("/v1.0/invoke/bank/method/balance");
        invocation.send().await.status
    }

    async fn wait_until_served(&self) {
        eventually(TIMEOUT, "the shop reaches the bank", async || {
            (self.call_bank().await == [200, 200]).then_some(())
        })
        .await;
    }

    fn operate(&self, args: &[&str]) {
        let output = self.storage.run_command(args);
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

/// Starts a node that must end by itself, and returns its log.
async fn log_of_refused(setup: Setup) -> String {
    let mut node = setup.spawn();
    assert!(!node.wait_exit(TIMEOUT).await.success());
    node.log()
}

#[tokio::test(flavor = "multi_thread")]
async fn enrolled_sidecars_serve_their_apps_without_the_keys_of_the_cluster() {
    let production = Production::start(&[]).await;
    let Production {
        storage,
        bank,
        shop,
        ..
    } = &production;

    let saved = json!([{ "key": "basket", "value": 3 }]);
    shop.post("/v1.0/state/statestore")
        .json(&saved)
        .send()
        .await
        .expect(204);
    let read = shop.get("/v1.0/state/statestore/basket").send().await;
    assert_eq!(read.expect(200).json(), json!(3));

    let nodes = storage
        .get("/cluster/v1/nodes")
        .send()
        .await
        .expect(200)
        .text();
    assert_eq!(
        nodes.matches("\"storage\"").count(),
        2,
        "its name and its role: {nodes}"
    );
    assert!(!bank.data().join("join-token").exists());
    for node in [storage, bank, shop] {
        let log = node.log();
        assert!(!log.contains("refused a message"), "{log}");
    }
    assert_eq!(storage.log().matches("enrolled a gateway").count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_enrols_only_its_own_app_in_its_own_cluster() {
    let (storage, other_cluster) = tokio::join!(
        enrolment::storage_setup().ready(),
        enrolment::storage_setup().ready()
    );
    let token = enrolment::sidecar_token(&storage, "dev", "blog").await;
    enrolment::sidecar_token(&other_cluster, "dev", "blog").await;

    let (namespace, app, cluster) = tokio::join!(
        log_of_refused(enrolment::with_token(&storage, "prod", "blog", &token)),
        log_of_refused(enrolment::with_token(&storage, "dev", "bank", &token)),
        log_of_refused(enrolment::with_token(&other_cluster, "dev", "blog", &token)),
    );

    for log in [&namespace, &app] {
        assert!(
            log.contains("the enrolment token is for the sidecar of dev/blog"),
            "{log}"
        );
    }
    assert!(cluster.contains("It is in another cluster"), "{cluster}");
    assert!(storage.log().contains("refused to enrol a gateway"));
    assert!(
        !other_cluster.log().contains("refused to enrol"),
        "the token is shown only to its own cluster"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_renewed_under_load_and_no_call_fails() {
    let production = Production::start(&["--gateway-certificate-lifetime=10s"]).await;
    let gate = Arc::new(Gate::closed());
    production.bank_app.hold_at("/actors/Account/slow", &gate);
    production.bank_app.hold_at("/slow", &gate);
    let is_over = AtomicBool::new(false);

    // These two calls outlast the certificates with which they begin.
    let slow_turn = production
        .shop
        .put("/v1.0/actors/Account/slow/method/audit");
    let slow_invocation = production.shop.get("/v1.0/invoke/bank/method/slow");
    let load = async {
        while !is_over.load(Ordering::Relaxed) {
            assert_eq!(production.call_bank().await, [200, 200]);
        }
    };
    let renewals = async {
        let before = production.bank.metric(RENEWALS).await;
        eventually(
            2 * TIMEOUT,
            "the certificate is renewed four times",
            async || (production.bank.metric(RENEWALS).await >= before + 4).then_some(()),
        )
        .await;
        gate.open();
        is_over.store(true, Ordering::Relaxed);
    };

    let (slow_turn, slow_invocation, (), ()) = tokio::join!(
        slow_turn.timeout(3 * TIMEOUT).send(),
        slow_invocation.timeout(3 * TIMEOUT).send(),
        load,
        renewals
    );
    slow_turn.expect(200);
    slow_invocation.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_renewed_while_the_cluster_has_no_majority() {
    let storage_setup = || enrolment::storage_setup().arg("--gateway-certificate-lifetime=10s");
    let first = storage_setup().ready().await;
    let join_token = enrolment::print_token(&first, &[]).await;
    let mut others = join_all(["second", "third"].map(|name| {
        storage_setup()
            .arg(format!("--node-name={name}"))
            .arg(format!("--join={}", first.peer()))
            .env("CALLBOARD_JOIN_TOKEN", &join_token)
            .ready()
    }))
    .await;
    first.wait_at_rest(3, 1, 2 * TIMEOUT).await;
    let production = Production::join(first).await;

    for node in &mut others {
        node.kill();
    }

    // Four renewals take longer than the lifetime of the certificates from before the outage.
    let before = production.bank.metric(RENEWALS).await;
    eventually(
        2 * TIMEOUT,
        "the certificate is renewed four times",
        async || {
            assert_eq!(production.invoke_bank().await, 200);
            (production.bank.metric(RENEWALS).await >= before + 4).then_some(())
        },
    )
    .await;

    others[0].restart_ready().await;
    production.wait_until_served().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_restarts_with_its_stored_certificate_and_follows_new_keys() {
    let mut production = Production::start(&[]).await;

    production.bank.kill();
    production.bank.restart_ready().await;
    production.wait_until_served().await;
    assert_eq!(
        production
            .storage
            .log()
            .matches("enrolled a gateway")
            .count(),
        2
    );

    // After the second rotation, no node accepts the first certificates.
    for _ in 0..2 {
        eventually(TIMEOUT, "all nodes have the last keys", async || {
            let rotated = production.storage.post("/cluster/v1/keys").send().await;
            (rotated.status == 200).then_some(())
        })
        .await;
    }
    production.wait_until_served().await;
    production.shop.restart_ready().await;
    production.wait_until_served().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_sidecar_loses_its_links_and_does_not_come_back() {
    let mut production = Production::start(&[]).await;

    production.operate(&["revoke", "shop"]);
    // The link to the storage node and the connection to the bank were both open.
    eventually(TIMEOUT, "the shop is cut off", async || {
        (production.invoke_bank().await != 200).then_some(())
    })
    .await;
    production
        .storage
        .wait_peer_down(&production.shop, TIMEOUT)
        .await;
    production
        .shop
        .wait_log("its certificate is revoked", TIMEOUT)
        .await;
    production
        .bank
        .call(ACCOUNT, "ann", "deposit")
        .await
        .expect(200);

    // The revocation outlasts a restart, and covers a new node with the same token.
    production.storage.restart_ready().await;
    let again = enrolment::with_token(&production.storage, "prod", "shop", &production.shop_token);
    let log = log_of_refused(again).await;
    assert!(log.contains("unknown, revoked or has expired"), "{log}");

    // A new token brings the app back, also with the old data directory.
    let token = enrolment::sidecar_token(&production.storage, "prod", "shop").await;
    production.shop.kill();
    production
        .shop
        .reconfigure(|setup| setup.env(ENROLMENT_TOKEN, token));
    production.shop.restart_ready().await;
    production.wait_until_served().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_stays_that_of_a_full_member_or_of_an_enrolled_gateway() {
    let storage = enrolment::storage_setup().ready().await;
    let token = enrolment::sidecar_token(&storage, "default", "blog").await;
    let join_token = enrolment::print_token(&storage, &[]).await;
    let start = |name, value: &str| {
        let join = format!("--join={}", storage.peer());
        Setup::new("blog")
            .args(&["--role=gateway", &join])
            .env(name, value)
    };

    for ((first, first_token), (then, then_token), expected) in [
        (
            ("CALLBOARD_JOIN_TOKEN", &join_token),
            (ENROLMENT_TOKEN, &token),
            "of a full member",
        ),
        (
            (ENROLMENT_TOKEN, &token),
            ("CALLBOARD_JOIN_TOKEN", &join_token),
            "of an enrolled gateway",
        ),
    ] {
        let mut node = start(first, first_token).ready().await;
        node.kill();

        let directory = format!("--data-dir={}", node.data().display());
        let log = log_of_refused(start(then, then_token).arg(directory)).await;
        assert!(log.contains(expected), "{log}");
    }
}
