//! The process that holds the store stops or is paused while the other nodes need the store.

use std::sync::Arc;
use std::time::Duration;

use callboard_tests::app::{Reply, actor_path_prefix};
use callboard_tests::cluster::ids;
use callboard_tests::http::request;
use callboard_tests::node::Setup;
use callboard_tests::time_limit;
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::json;

use crate::counter::{MachineLoad, wrong};
use crate::service::{CAT, Service, add, wait_until_reachable};

#[tokio::test(flavor = "multi_thread")]
async fn no_call_fails_and_no_actor_ends_when_the_holder_of_the_store_stops_on_a_quiet_machine() {
    let home = tempfile::tempdir().expect("a folder");
    let mut cart = Service::start(home.path(), "cart").await;
    let others = [
        Service::start(home.path(), "shop").await,
        Service::start(home.path(), "till").await,
    ];
    assert!(cart.holds_store(home.path()));
    let at_rest = ids("rest", 16);
    for other in &others {
        for id in &at_rest {
            other.node.call(other.name(), id, "wake").await.expect(200);
        }
    }
    let actors: Vec<_> = ids("busy", 4)
        .iter()
        .flat_map(|id| [format!("shop/{id}"), format!("till/{id}")])
        .collect();
    let load = MachineLoad::start(&actors, &others.each_ref().map(|other| other.node.http()));
    load.more(100).await;
    cart.stop().await;
    load.more(100).await;
    let calls = load.stop().await;
    let trouble: Vec<_> = calls.iter().filter(|call| call.told.is_err()).collect();
    assert!(trouble.is_empty(), "{trouble:#?}");
    let last = MachineLoad::last(&actors, others[0].node.http()).await;
    assert_eq!(wrong(&calls, &last), Vec::<String>::new());
    for other in &others {
        let ended = other.app.count_with_method("DELETE", "/actors/");
        assert_eq!(ended, 0, "{ended} actors of {} were ended", other.name());
        assert_eq!(
            other.node.active_actors(other.name()).await,
            (at_rest.len() + 4) as u64
        );
    }
}

/// Stops the service at `stops` while a turn of four seconds runs in the service at `host`, the
/// only one that hosts the type. At its end, the turn calls another actor of the type. The service
/// at 0 holds the store.
async fn ends_its_turn(stops: usize, host: usize) {
    let home = tempfile::tempdir().expect("a folder");
    let start = |name| {
        Service::start_with(home.path(), name, |setup| {
            setup.arg("--dapr-graceful-shutdown-seconds=20")
        })
    };
    let mut services = [
        start("cart").await,
        start("shop").await,
        start("till").await,
    ];
    assert!(services[0].holds_store(home.path()));
    let kind = services[host].name().to_owned();
    let method = format!("/actors/{kind}/long/method/");
    let other = format!("/actors/{kind}/other/method/last");
    services[host]
        .app
        .on(&other, |_| async { Reply::ok().body("done") });
    let own_node = services[host].node.http();
    services[host].app.on(&method, move |_| {
        let other = format!("/v1.0{other}");
        async move {
            busy(Duration::from_secs(4)).await;
            let response = request(own_node, "POST", &other)
                .timeout(TIMEOUT)
                .send()
                .await;
            Reply::status(response.status).body(response.text())
        }
    });
    let caller = services[2].node.http();
    wait_until_reachable(caller, &kind).await;
    let call = tokio::spawn(
        request(caller, "POST", &format!("/v1.0{method}work"))
            .timeout(TIMEOUT)
            .send(),
    );
    services[host].app.wait_for(1, &method, TIMEOUT).await;
    services[stops].stop().await;
    assert_eq!(call.await.expect("sent").expect(200).text(), "done");
    assert_eq!(services[host].app.count(&method), 1, "it runs once");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_turn_ends_when_the_holder_of_the_store_stops() {
    ends_its_turn(0, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_turn_ends_when_its_only_host_stops() {
    ends_its_turn(1, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_turn_ends_when_its_only_host_stops_and_holds_the_store() {
    ends_its_turn(0, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_turn_ends_when_one_of_its_hosts_stops() {
    let home = tempfile::tempdir().expect("a folder");
    let start = |name| {
        Service::start_with(home.path(), name, |setup| {
            setup.arg("--dapr-graceful-shutdown-seconds=20")
        })
    };
    let mut services = [
        start("cart").await,
        start("shop").await,
        start("till").await,
    ];
    let path = actor_path_prefix(CAT, "long");
    let method = format!("{path}method/work");
    for service in &services {
        service.app.on(&method, |_| async {
            busy(Duration::from_secs(4)).await;
            Reply::ok().body("done")
        });
    }
    services[0].node.call(CAT, "long", "wake").await.expect(200);
    let host = services
        .iter()
        .position(|service| service.app.count(&path) > 0)
        .expect("one of the apps");
    let caller = services[(host + 1) % 3].node.http();
    let call = tokio::spawn(
        request(caller, "POST", &format!("/v1.0{method}"))
            .timeout(TIMEOUT)
            .send(),
    );
    services[host].app.wait_for(1, &method, TIMEOUT).await;
    services[host].stop().await;
    assert_eq!(call.await.expect("sent").expect(200).text(), "done");
    assert_eq!(
        services
            .iter()
            .map(|service| service.app.count(&method))
            .sum::<usize>(),
        1,
        "it runs once"
    );
}

/// The turn takes longer than its node may let it run. Its call has a key and runs again after the
/// restart, so its first run must not save.
#[tokio::test(flavor = "multi_thread")]
async fn a_turn_that_outlives_its_only_host_counts_once() {
    let home = tempfile::tempdir().expect("a folder");
    let start = |name| {
        Service::start_with(home.path(), name, |setup| {
            setup.arg("--dapr-graceful-shutdown-seconds=5")
        })
    };
    let (mut host, caller) = (start("cart").await, start("shop").await);
    let (path, own_node) = (actor_path_prefix("cart", "long"), host.node.http());
    host.app.on(&path, move |call| async move {
        if call.method != "PUT" {
            return Reply::ok();
        }
        busy(Duration::from_millis(4_900)).await;
        let actor = call.path.split("/method").next().expect("a first part");
        match add(own_node, actor).await {
            Ok(count) => Reply::ok().body(count.to_string()),
            Err(why) => Reply::status(500).body(why),
        }
    });
    wait_until_reachable(caller.node.http(), "cart").await;
    let call = caller
        .node
        .post(&format!("/v1.0{path}method/work"))
        .header("callboard-idempotency-key", "once");
    let call = tokio::spawn(call.timeout(TIMEOUT).send());
    host.app
        .wait_for(1, &format!("{path}method/"), TIMEOUT)
        .await;
    host.stop().await;
    host.node.restart_ready().await;
    assert_eq!(call.await.expect("sent").expect(200).text(), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn services_that_stop_together_end_their_actors_which_can_still_save() {
    let home = tempfile::tempdir().expect("a folder");
    let names = ["cart", "shop", "till"];
    let mut services = join_all(names.map(|name| Service::start(home.path(), name))).await;
    let saved = Arc::new(Mutex::new(Vec::new()));
    for service in &services {
        let (own, kind) = (service.node.http(), format!("/actors/{}/", service.name()));
        service
            .node
            .call(service.name(), "a", "add")
            .await
            .expect(200);
        let saved = saved.clone();
        service.app.on(&kind, move |call| {
            let saved = saved.clone();
            async move {
                let outcome = add(own, &call.path).await;
                saved
                    .lock()
                    .push((call.method.to_string(), call.path, outcome));
                Reply::ok()
            }
        });
    }
    for service in &services {
        service.node.terminate();
    }
    for service in &mut services {
        let status = service.node.wait_exit(TIMEOUT).await;
        assert_eq!(
            status.code(),
            Some(0),
            "{}: {status}\n{}",
            service.name(),
            service.node.log()
        );
    }
    let mut saved = std::mem::take(&mut *saved.lock());
    saved.sort();
    assert_eq!(
        saved,
        names.map(|name| ("DELETE".to_owned(), format!("/actors/{name}/a"), Ok(2)))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_starts_while_the_holder_of_the_store_is_paused_says_so_and_waits_for_it() {
    let home = tempfile::tempdir().expect("a folder");
    let cart = Service::start(home.path(), "cart").await;
    cart.node.pause();
    let (app, setup) = Service::prepare(home.path(), "shop").await;
    let mut shop = Service {
        app,
        node: setup.spawn(),
    };
    let why = format!("process {}", cart.node.id());
    let answered = eventually(TIMEOUT, "the node says what it waits for", async || {
        shop.node
            .get("/v1.0/healthz")
            .timeout(Duration::from_secs(1))
            .try_send()
            .await
            .ok()
    });
    let response = time_limit::measure(
        "the node says what it waits for",
        Duration::from_secs(9),
        answered,
    )
    .await;
    response
        .expect_error(503, "ERR_HEALTH_NOT_READY", &why)
        .expect_error(503, "ERR_HEALTH_NOT_READY", "kill -CONT");
    assert!(shop.node.log().contains(&why), "{}", shop.node.log());
    cart.node.resume();
    shop.node.wait_ready().await;
    wait_until_reachable(shop.node.http(), "cart").await;
}

/// The process that takes the store first needs a file for that, and the file is gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_cannot_open_the_store_leaves_it_to_another_one() {
    let home = tempfile::tempdir().expect("a folder");
    let mut cart = Service::start(home.path(), "cart").await;
    let configured =
        |setup: Setup| setup.configuration("settings", json!({"tracing": {"samplingRate": "0"}}));
    let shop = Service::start_with(home.path(), "shop", configured).await;
    let till = Service::start(home.path(), "till").await;
    assert!(cart.holds_store(home.path()));
    std::fs::remove_file(shop.node.setup().home().join("settings.yaml"))
        .expect("remove the configuration");
    till.node.pause();
    cart.node.kill();
    shop.node
        .wait_log("(--config) cannot be read", TIMEOUT)
        .await;
    till.node.resume();
    eventually(TIMEOUT, "the other process serves the store", async || {
        let response = till.node.call(CAT, "felix", "add").await;
        (response.status == 200).then_some(())
    })
    .await;
    assert!(till.holds_store(home.path()));
}
