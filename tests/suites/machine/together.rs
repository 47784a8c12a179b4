//! The user runs other services each day. All of them share one store and reach each other.

use std::process::Command;
use std::time::Instant;

use callboard_tests::app::App;
use callboard_tests::binary::callboard;
use callboard_tests::node::{Setup, set_home};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::time_limit;
use callboard_tests::together::expect_ready_and_reachable;
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::json;

use crate::service::{
    CAT, Service, TAKEOVER_TIMEOUT, assert_seeded_data, seed_data, wait_until_reachable,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_service_alone_has_the_data_of_all_and_the_next_one_takes_over_when_it_is_killed() {
    let home = tempfile::tempdir().expect("a folder");
    let names = ["cart", "shop", "till"];
    let mut services = join_all(names.map(|name| Service::start(home.path(), name))).await;
    for service in &services {
        service.seed_data().await;
    }
    for service in &mut services {
        service.stop().await;
    }
    let [_, mut shop, mut till]: [Service; 3] = services.try_into().ok().expect("three services");
    till.node.restart_ready().await;
    assert_seeded_data(till.node.http(), &names, &[&till.app]).await;
    assert!(till.holds_store(home.path()));
    shop.node.restart_ready().await;
    wait_until_reachable(shop.node.http(), "till").await;
    wait_until_reachable(till.node.http(), "shop").await;
    // One process is one node. A service that has stopped may still be listed for a moment.
    let printed = |command: &str| {
        String::from_utf8_lossy(&shop.node.run_command(&[command]).stdout).into_owned()
    };
    eventually(
        TIMEOUT,
        "the status has three lines, and counts two nodes",
        async || {
            let status = printed("status");
            (status.lines().count() == 3 && status.contains("2 nodes run")).then_some(())
        },
    )
    .await;
    let nodes = printed("nodes");
    let is_holder = |line: &str| line.starts_with("till") && line.contains("storage");
    assert!(
        nodes.lines().any(is_holder) && !nodes.contains("shared-store"),
        "{nodes}"
    );
    let killed = Instant::now();
    till.node.kill();
    eventually(TIMEOUT, "the other service serves", async || {
        let response = shop.node.call(CAT, "cart", "add").await;
        (response.status == 200).then_some(())
    })
    .await;
    let served = killed.elapsed();
    println!("the store is served {served:?} after its holder was killed");
    time_limit::check("the takeover", served, TAKEOVER_TIMEOUT);
    assert_seeded_data(shop.node.http(), &names, &[&shop.app]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn services_that_have_never_run_together_find_each_other() {
    let home = tempfile::tempdir().expect("a folder");
    let mut monday = Service::start(home.path(), "monday").await;
    monday.seed_data().await;
    monday.stop().await;
    let tuesday = Service::start(home.path(), "tuesday").await;
    tuesday.seed_data().await;
    monday.node.restart_ready().await;
    wait_until_reachable(monday.node.http(), "tuesday").await;
    wait_until_reachable(tuesday.node.http(), "monday").await;
    for at in [&monday, &tuesday] {
        assert_seeded_data(
            at.node.http(),
            &["monday", "tuesday"],
            &[&monday.app, &tuesday.app],
        )
        .await;
        let own = at
            .node
            .get("/v1.0/state/statestore/made-by")
            .send()
            .await
            .expect(200);
        assert_eq!(own.json(), at.name());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn services_that_start_together_are_ready_soon_and_reach_each_other_at_once_on_a_quiet_machine()
 {
    let home = tempfile::tempdir().expect("a folder");
    let mut services =
        Service::spawn_together(home.path(), &["cart", "shop", "till"], |_, setup| setup).await;
    let nodes = services
        .iter_mut()
        .map(|service| &mut service.node)
        .collect();
    expect_ready_and_reachable(
        nodes,
        "serves the store that the nodes of this machine share",
    )
    .await;
}

/// Apps on one machine call each other by name, without a namespace.
#[tokio::test(flavor = "multi_thread")]
async fn services_in_different_namespaces_reach_each_other() {
    let home = tempfile::tempdir().expect("a folder");
    let start = |name: &'static str| {
        Service::start_with(home.path(), name, move |setup| setup.env("NAMESPACE", name))
    };
    let (north, south) = (start("north").await, start("south").await);
    for (from, target, name) in [(&north, "south", "south"), (&south, "north.north", "north")] {
        let path = format!("/v1.0/invoke/{target}/method/hello");
        eventually(TIMEOUT, &path, async || {
            let response = from.node.get(&path).try_send().await.ok()?;
            (response.status == 200 && response.text() == name).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_services_of_a_run_file_share_their_data_with_those_that_are_started_alone() {
    let home = tempfile::tempdir().expect("a folder");
    let names = ["cart", "shop", "till"];
    let mut apps = Vec::new();
    for name in names {
        let (app, setup) = Service::prepare(home.path(), name).await;
        apps.push((name, app, setup));
    }
    let entry = |(name, app, setup): &(&str, App, Setup)| {
        json!({
            "appID": name, "appPort": app.port(), "daprHTTPPort": setup.http_port(),
            "daprGRPCPort": ports::free(), "daprInternalGRPCPort": ports::free(), "metricsPort": ports::free(),
        })
    };
    let file = home.path().join("dapr.yaml");
    let apps_of_file: Vec<_> = apps.iter().map(entry).collect();
    std::fs::write(
        &file,
        json!({"version": 1, "apps": apps_of_file}).to_string(),
    )
    .expect("write a run file");
    let mut command = Command::new(callboard());
    command.args(["run", "-f"]).arg(&file);
    set_home(&mut command, home.path());
    command.env("CALLBOARD_NAME_OWNERS", "false");
    let mut run = Process::start(&mut command, &home.path().join("log"));
    for at in 0..names.len() {
        wait_until_reachable(apps[at].2.http(), names[(at + 1) % names.len()]).await;
    }
    for (name, _, setup) in &apps {
        seed_data(setup.http(), name).await;
    }
    run.signal(Signal::TERM);
    assert_eq!(
        run.wait_exit(TIMEOUT).await.code(),
        Some(0),
        "{}",
        run.log()
    );
    let (_, app, setup) = apps.swap_remove(1);
    let shop = setup.ready().await;
    assert_seeded_data(shop.http(), &names, &[&app]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_of_one_app_id_share_the_data_and_the_work() {
    let home = tempfile::tempdir().expect("a folder");
    let mut first = Service::start(home.path(), "shop").await;
    first.seed_data().await;
    let mut second = Service::start(home.path(), "shop").await;
    second
        .node
        .wait_log("this one is named shop-2", TIMEOUT)
        .await;
    for at in [&first, &second] {
        assert_seeded_data(at.node.http(), &["shop"], &[&first.app, &second.app]).await;
    }
    eventually(TIMEOUT, "both apps are invoked", async || {
        first
            .node
            .get("/v1.0/invoke/shop/method/hello")
            .send()
            .await
            .expect(200);
        second
            .node
            .get("/v1.0/invoke/shop/method/hello")
            .send()
            .await
            .expect(200);
        (first.app.count("/hello") > 0 && second.app.count("/hello") > 0).then_some(())
    })
    .await;
    first.stop().await;
    assert_seeded_data(second.node.http(), &["shop"], &[&second.app]).await;
    second.stop().await;
}
