//! What a cluster stores about itself: its partitions and their past, its nodes, tokens and names.

use std::fs;

use base64::prelude::{BASE64_STANDARD, Engine};
use callboard_tests::enrolment::{ENROLMENT_TOKEN, sidecar_token};
use callboard_tests::http::request;
use callboard_tests::wait::TIMEOUT;
use futures_util::future::join_all;
use serde_json::json;

use super::{Kept, Origin};
use crate::apps::{self, BILLING, ORDERS};
use crate::installation::{Installation, JOIN_TOKEN, stop};
use crate::notes::Notes;

/// The number of actors that are older than the last split. Each partition gets some.
const OLD_CARTS: usize = 64;

/// A log keeps 32 MiB, and the nodes of tests purge it after every 16.
const FILLER_MEBIBYTES: usize = 52;

/// Gives the partitions a past: a purged log, a restore of one actor, imports, and a split.
pub async fn write_history(site: &Installation) {
    let orders = &site.orders.node;
    let filler = json!([{"key": "filler", "value": " ".repeat(1 << 20)}]).to_string();
    for _ in 0..FILLER_MEBIBYTES {
        let save = orders.post("/v1.0/state/ledger").body(filler.clone());
        save.send().await.expect_empty();
    }

    add_to_old_carts(site, 1).await;

    let backup = site.back_up("rollback").await;
    let key = format!("--key-file={}", site.file("backup.key"));
    let undone = orders.post("/v1.0/actors/Cart/old-0/method/add");
    let undone = undone.header("callboard-idempotency-key", "undone");
    undone.send().await.expect(200);
    site.run(&["restore", &backup, &key, "--type=Cart", "--id=old-0"])
        .await;

    import(site).await;
    site.run(&["partitions", "split"]).await;
    site.run(&["status", "--wait"]).await;
}

async fn import(site: &Installation) {
    let mut former = site.launcher.setup(BILLING).ready().await;
    let items = json!([{"key": "imported", "value": "from a data directory"}]);
    let save = former.post("/v1.0/state/statestore").json(&items);
    save.send().await.expect_empty();
    stop(&mut former).await;
    site.run(&["import", &former.data().display().to_string()])
        .await;

    let setup = site.launcher.setup(ORDERS).env("NAMESPACE", "staging");
    let (_app, setup) = apps::start(ORDERS, setup).await;
    let mut staging = setup.ready().await;
    staging.call("Cart", "tom", "add").await.expect(200);
    let save = staging.post("/v1.0/state/customers").json(&items);
    save.send().await.expect_empty();
    stop(&mut staging).await;
    site.run(&["import", &staging.data().display().to_string()])
        .await;

    let file = site.file("values.jsonl");
    let row = json!({"key": "billing||listed", "value": "from a file"});
    fs::write(&file, row.to_string()).expect("write a file");
    site.run(&["import", &file, "--store=statestore"]).await;
}

pub async fn write(site: &Installation, notes: &mut Notes) {
    notes.set("partitions", partition_count(site).await);
    notes.set("nodes", node_ids(site));
    let staging = "/cluster/v1/store/values?namespace=staging&store=customers&prefix=orders";
    notes.record(site, Kept::Always, staging, "imported").await;
    if site.storage.is_empty() {
        return;
    }

    site.run(&["replicas", "5"]).await;
    notes
        .record(
            site,
            Kept::OnDisk,
            "/cluster/v1/replicas",
            r#""replicas":5"#,
        )
        .await;

    let operator_token = site.run(&["token", "--operator", "--rotate"]).await;
    notes.set("operator token", operator_token);
    notes.set("reader token", site.run(&["token", "--reader"]).await);
    notes.set("gateway key", gateway_key(site));

    for (name, app) in [("unused token", "till"), ("revoked token", "thief")] {
        notes.set(name, sidecar_token(site.admin(), "default", app).await);
    }
    site.run(&["revoke", "--app", "thief", "--namespace", "default"])
        .await;
    notes
        .record(site, Kept::OnDisk, "/cluster/v1/enrolment", "revokedAt")
        .await;

    site.run(&["names", "move", "service", "reserved", "--to", "till"])
        .await;
    notes
        .record(site, Kept::Always, "/cluster/v1/names", "reserved")
        .await;
}

pub async fn check(site: &Installation, notes: &Notes, origin: Origin) {
    add_to_old_carts(site, 2).await;
    for (key, value) in [
        ("imported", "from a data directory"),
        ("listed", "from a file"),
    ] {
        let imported = site
            .billing
            .node
            .get(&format!("/v1.0/state/statestore/{key}"));
        assert_eq!(imported.send().await.json(), value);
    }

    let staging = "/cluster/v1/state?namespace=staging&type=Cart&id=tom&key=count";
    assert_eq!(site.request("GET", staging).send().await.json()["value"], 1);

    if origin == Origin::Disk {
        assert_eq!(partition_count(site).await, notes.get("partitions"));
        assert_eq!(node_ids(site), notes.get("nodes"));
    }
    if !site.storage.is_empty() {
        check_tokens(site, notes).await;
    }
}

/// Each token opens what it opened, at whichever storage node it is presented.
async fn check_tokens(site: &Installation, notes: &Notes) {
    let enrolment = site.request("GET", "/cluster/v1/enrolment").send().await;
    let enrolment = enrolment.expect(200).json();
    for node in &site.storage {
        for role in ["operator", "reader"] {
            let token = format!("Bearer {}", notes.get(&format!("{role} token")));
            let status = request(node.http(), "GET", "/cluster/v1/status");
            status
                .header("authorization", &token)
                .send()
                .await
                .expect(200);
        }
        let own = node.get("/cluster/v1/enrolment").send().await;
        let own = own.expect(200).json();
        for list in ["tokens", "revoked"] {
            assert_eq!(own[list], enrolment[list]);
        }
    }

    assert_eq!(gateway_key(site), notes.get("gateway key"));

    let gateway = |app_id, variable, token| {
        site.gateway_setup(app_id)
            .env(variable, notes.get(token))
            .spawn()
    };
    gateway("member", JOIN_TOKEN, "join token")
        .wait_ready()
        .await;
    gateway("till", ENROLMENT_TOKEN, "unused token")
        .wait_ready()
        .await;

    let mut thief = gateway("thief", ENROLMENT_TOKEN, "revoked token");
    assert!(!thief.wait_exit(TIMEOUT).await.success());
    assert!(thief.log().contains("revoked"), "{}", thief.log());
}

async fn add_to_old_carts(site: &Installation, expected_count: u64) {
    join_all((0..OLD_CARTS).map(async |n| {
        let response = site
            .orders
            .node
            .call("Cart", &format!("old-{n}"), "add")
            .await;
        assert_eq!(response.expect(200).json(), expected_count, "old-{n}");
    }))
    .await;
}

/// The key of the enrolled gateway, which it would replace if it enrolled again.
fn gateway_key(site: &Installation) -> String {
    let key = fs::read(site.billing.node.data().join("gateway-key"));
    BASE64_STANDARD.encode(key.expect("read the key of a gateway"))
}

async fn partition_count(site: &Installation) -> String {
    let listing = site.request("GET", "/cluster/v1/partitions").send().await;
    let listing = listing.expect(200).json();
    let partitions = listing["partitions"].as_array().expect("a list");
    partitions.len().to_string()
}

/// The ids of the storage nodes. A node that gives up its store would get a new one, and fetch the
/// data from the others.
fn node_ids(site: &Installation) -> String {
    site.storage
        .iter()
        .map(|node| fs::read_to_string(node.data().join("node")).expect("read the id of a node"))
        .collect()
}
