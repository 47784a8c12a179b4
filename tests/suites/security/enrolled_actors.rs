//! Actors, stores, jobs and invocations through enrolled gateways: all that an honest app does is
//! allowed, and its lists end at its namespace.

use std::net::Ipv4Addr;

use callboard_tests::app::App;
use callboard_tests::http::request;
use callboard_tests::ingress::write_proxy;
use callboard_tests::node::{Node, component};
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::{enrolment, ports};
use serde_json::json;

const CAT: &str = "Cat";

async fn start_sidecar(storage: &Node, namespace: &str, app: &App) -> Node {
    let by_key = [("partitionBy", "key")];
    enrolment::sidecar(storage, namespace, "zoo")
        .await
        .app(app)
        .resource("values.yaml", &component("values", "state.callboard", &[]))
        .resource("wide.yaml", &component("wide", "state.callboard", &by_key))
        .resource("locks.yaml", &component("locks", "lock.redis", &[]))
        .ready()
        .await
}

fn assert_nothing_refused(nodes: &[&Node]) {
    for node in nodes {
        let log = node.log();
        assert!(!log.contains("refused a message"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_actors_of_an_enrolled_sidecar_have_state_reminders_and_timers() {
    let storage = enrolment::storage_setup().ready().await;
    let (dev_app, prod_app) = (App::hosting(&[CAT]).await, App::hosting(&[CAT]).await);
    let (dev, prod) = tokio::join!(
        start_sidecar(&storage, "dev", &dev_app),
        start_sidecar(&storage, "prod", &prod_app)
    );

    for (node, food) in [(&dev, "fish"), (&prod, "mice")] {
        node.call(CAT, "felix", "stroke").await.expect(200);
        node.put_state(CAT, "felix", "food", json!(food))
            .await
            .expect_empty();
    }
    assert_eq!(
        dev.get_state(CAT, "felix", "food").await.json(),
        json!("fish")
    );
    assert_eq!(prod_app.count("/actors/Cat/felix/method/stroke"), 1);

    let soon = json!({ "dueTime": "10ms" });
    dev.remind(CAT, "felix", "feed", soon.clone()).await;
    let timer = dev.post("/v1.0/actors/Cat/felix/timers/nap").json(&soon);
    timer.send().await.expect_empty();
    for callback in ["remind/feed", "timer/nap"] {
        let path = format!("/actors/Cat/felix/method/{callback}");
        dev_app.wait_for(1, &path, TIMEOUT).await;
        assert_eq!(prod_app.count(&path), 0);
    }

    dev.remind(CAT, "felix", "vet", json!({ "dueTime": "1h" }))
        .await;
    let reminder = "/v1.0/actors/Cat/felix/reminders/vet";
    dev.get(reminder).send().await.expect(200);
    prod.get(reminder).send().await.expect(404);
    dev.delete(reminder).send().await.expect_empty();

    assert_nothing_refused(&[&storage, &dev, &prod]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_enrolled_sidecar_has_state_locks_and_jobs_of_its_namespace() {
    let storage = enrolment::storage_setup().ready().await;
    let (dev_app, prod_app) = (App::plain().await, App::plain().await);
    let (dev, prod) = tokio::join!(
        start_sidecar(&storage, "dev", &dev_app),
        start_sidecar(&storage, "prod", &prod_app)
    );

    for store in ["values", "wide"] {
        let path = format!("/v1.0/state/{store}");
        let items = json!([{ "key": "k", "value": 1, "metadata": { "ttlInSeconds": "60" } }]);
        prod.post(&path).json(&items).send().await.expect(204);
        prod.get(&format!("{path}/k")).send().await.expect(200);
        dev.get(&format!("{path}/k")).send().await.expect(204);
    }

    // This scans all partitions for values of the store, and must end before those of `prod`.
    let mark = "/v1.0/state/wide/%7C%7CpartitionBy";
    dev.delete(mark).send().await.expect(204);
    prod.delete(mark).send().await.expect(400);

    let lock = json!({ "resourceId": "cage", "lockOwner": "keeper", "expiryInSeconds": 60 });
    for node in [&dev, &prod] {
        let locked = node.post("/v1.0-alpha1/lock/locks").json(&lock).send();
        assert_eq!(locked.await.expect(200).json()["success"], true);
    }

    let job = dev.post("/v1.0-alpha1/jobs/clean");
    job.json(&json!({ "dueTime": "10ms" }))
        .send()
        .await
        .expect(204);
    dev_app.wait_for(1, "/job/clean", TIMEOUT).await;
    assert_eq!(prod_app.count("/job/clean"), 0);

    assert_nothing_refused(&[&storage, &dev, &prod]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_enrolled_ingress_calls_actors_and_apps_under_its_own_name() {
    let storage = enrolment::storage_setup().ready().await;
    let app = App::hosting(&[CAT]).await;
    app.respond_with("/tickets", 200, "");
    let zoo = start_sidecar(&storage, "default", &app).await;

    let proxies = tempfile::tempdir().expect("make a directory");
    for (name, url) in [
        ("cat", "callboard://actor/Cat/felix/stroke"),
        ("zoo", "callboard://app/zoo/tickets"),
    ] {
        let endpoint = format!("<RouteRule name='to'><URL>{url}</URL></RouteRule>");
        write_proxy(&proxies.path().join(name), name, &endpoint, &[]);
    }
    let port = ports::free();
    let edge = enrolment::ingress(&storage, "edge")
        .await
        .arg(format!("--ingress-port={port}"))
        .arg(format!("--proxies-path={}", proxies.path().display()))
        .ready()
        .await;

    for (route, target) in [
        ("/cat", "/actors/Cat/felix/method/stroke"),
        ("/zoo", "/tickets"),
    ] {
        eventually(TIMEOUT, "the ingress reaches its target", async || {
            let response = request((Ipv4Addr::LOCALHOST, port).into(), "POST", route).send();
            (response.await.status == 200).then_some(())
        })
        .await;
        assert_eq!(
            app.calls_to(target)[0].header("dapr-caller-app-id"),
            Some("ingress")
        );
    }

    assert_nothing_refused(&[&storage, &zoo, &edge]);
}
