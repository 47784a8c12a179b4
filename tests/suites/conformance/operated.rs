//! What an operator does with stored data over the cluster API, and what becomes of missed firings.

use std::time::Duration;

use callboard_admin::{AdminRoute, OPENAPI};
use callboard_tests::app::{App, Call};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use serde_json::{Value, json};

const STORE: &str = "kind: Component\nmetadata: {name: configstore}\nspec: {type: configuration.redis, version: v1}\n";

async fn ask(node: &Node, method: &str, path: &str) -> Value {
    node.request(method, &format!("/cluster/v1/{path}"))
        .send()
        .await
        .expect(200)
        .json()
}

async fn put(node: &Node, path: &str, body: &'static str) -> u16 {
    node.put(&format!("/cluster/v1/{path}"))
        .body(body)
        .send()
        .await
        .status
}

/// One field of each row of a list.
fn column(rows: &Value, field: &str) -> Value {
    rows.as_array()
        .expect("a list")
        .iter()
        .map(|row| row[field].clone())
        .collect()
}

#[tokio::test]
async fn an_operator_changes_state_reminders_and_configuration() {
    let app = App::hosting(&["Cat"]).await;
    let node = Setup::new("shop")
        .app(&app)
        .resource("store.yaml", STORE)
        .ready()
        .await;
    state_is_changed_behind_no_instance(&node, &app).await;
    reminders_are_listed_fired_and_deleted(&node, &app).await;
    configuration_has_a_history(&node).await;
}

#[tokio::test]
async fn the_cluster_api_serves_its_description_and_refuses_what_is_not_in_it() {
    let app = App::hosting(&["Cat"]).await;
    app.respond_with("/actors/Cat/felix/method/bark", 404, "no such method");
    let node = Setup::new("shop").app(&app).ready().await;
    assert!(
        node.get("/cluster/v1/openapi.json")
            .send()
            .await
            .expect(200)
            .text()
            == OPENAPI
    );
    for route in AdminRoute::ALL {
        let path = format!(
            "/cluster/v1/{}?colour=",
            route.path().replace(['{', '}'], "")
        );
        let response = node.request(route.method().as_str(), &path).send().await;
        response.expect_error(
            400,
            "ERR_BAD_REQUEST",
            "colour is not one of the parameters",
        );
    }
    for way in ["drain", "leave", "remove"] {
        let response = node.post(&format!("/cluster/v1/{way}?node=")).send().await;
        response.expect_error(400, "ERR_BAD_REQUEST", "node is empty");
        let response = node
            .post(&format!("/cluster/v1/{way}"))
            .body(r#"{"node":"other"}"#)
            .send()
            .await;
        response.expect_error(400, "ERR_BAD_REQUEST", "takes no body");
    }
    assert_eq!(
        node.post("/cluster/v1/replicas")
            .send()
            .await
            .expect(405)
            .header("allow"),
        Some("GET, PUT")
    );
    node.get("/cluster/v1/unknown")
        .send()
        .await
        .expect_error(404, "ERR_NOT_FOUND", "openapi.json");
    node.post("/cluster/v1/actor/call?type=Dog&id=rex&method=bark")
        .send()
        .await
        .expect(404);
    node.post("/cluster/v1/actor/call?type=Cat&id=felix&method=bark")
        .send()
        .await
        .expect(502);
}

async fn state_is_changed_behind_no_instance(node: &Node, app: &App) {
    app.respond_with("/actors/Cat/felix/method/stroke", 200, "purr");
    assert_eq!(
        ask(node, "POST", "actor/call?type=Cat&id=felix&method=stroke").await["body"],
        "purr"
    );
    for (prefix, found) in [("fel", json!(["felix"])), ("elix", json!([]))] {
        let active = ask(node, "GET", &format!("activations?prefix={prefix}")).await;
        assert_eq!(column(&active["actors"], "actorId"), found);
    }
    node.put_state("Cat", "felix", "food", json!("fish"))
        .await
        .expect_empty();
    let shown = ask(node, "GET", "actor?type=Cat&id=felix").await;
    assert_eq!(
        (&shown["state"][0]["value"], &shown["state"][0]["size"]),
        (&json!("\"fish\""), &json!(6))
    );
    let path = format!(
        "actor/state?type=Cat&id=felix&key=food&etag={}",
        shown["state"][0]["etag"].as_str().unwrap()
    );
    assert_eq!(put(node, &path, "no JSON").await, 400);
    assert_eq!(
        (put(node, &path, "1").await, put(node, &path, "2").await),
        (204, 409)
    );
    assert_eq!(app.count_with_method("DELETE", "/actors/Cat/felix"), 1);
    assert_eq!(
        node.stored_state("Cat", "felix", "food").await,
        Some(json!(1))
    );
    node.delete("/cluster/v1/actor/state?type=Cat&id=felix&key=food")
        .send()
        .await
        .expect_empty();
    assert_eq!(node.stored_state("Cat", "felix", "food").await, None);
}

async fn reminders_are_listed_fired_and_deleted(node: &Node, app: &App) {
    node.remind("Cat", "a", "late", json!({"dueTime": "3h"}))
        .await;
    node.remind("Cat", "b", "soon", json!({"dueTime": "1h"}))
        .await;
    node.post("/v1.0/jobs/backup")
        .json(&json!({"dueTime": "2h"}))
        .send()
        .await
        .expect_empty();
    let first = ask(node, "GET", "firings?limit=2").await;
    assert_eq!(column(&first["rows"], "name"), json!(["soon", "backup"]));
    let rest = ask(
        node,
        "GET",
        &format!(
            "firings?after={}",
            first["next"].as_str().expect("a cursor")
        ),
    )
    .await;
    assert_eq!(column(&rest["rows"], "name"), json!(["late"]));
    assert_eq!(
        column(&ask(node, "GET", "jobs").await["rows"], "app"),
        json!(["shop"])
    );
    app.respond_with("/job/backup", 200, "");
    assert_eq!(
        ask(node, "POST", "reminders/fire?app=shop&name=backup").await["done"],
        1
    );

    let once = "/actors/Cat/c/method/remind/once";
    app.respond_with(once, 500, "not now");
    node.remind(
        "Cat",
        "c",
        "once",
        json!({"dueTime": "0s", "data": 7, "failurePolicy": {"drop": {}}}),
    )
    .await;
    let is_dropped = async || {
        ask(node, "GET", "firings/dropped").await["rows"]
            .get(0)
            .map(|_| ())
    };
    eventually(TIMEOUT, "the firing is dropped", is_dropped).await;
    let again = ask(node, "POST", "reminders/fire?type=Cat&dropped=true").await;
    assert!(
        again["failed"][0]
            .as_str()
            .is_some_and(|why| why.contains("not now")),
        "{again}"
    );
    assert_eq!(app.calls_to(once)[1].json()["data"], 7);

    node.delete("/cluster/v1/reminders?type=Cat&actorId=a")
        .send()
        .await
        .expect(400);
    node.post("/cluster/v1/reminders/fire?type=Cat&id=")
        .send()
        .await
        .expect(400);
    assert_eq!(ask(node, "DELETE", "reminders?type=Cat").await["done"], 2);
    assert_eq!(
        column(&ask(node, "GET", "firings").await["rows"], "name"),
        json!(["backup"])
    );
}

async fn configuration_has_a_history(node: &Node) {
    node.get("/v1.0/configuration/configstore?key=limit")
        .send()
        .await
        .expect(204);
    node.wait_log("callboard config set", TIMEOUT).await;
    for kind in ["configuration", "kie"] {
        let path = format!("{kind}/items?key=limit");
        assert_eq!(
            (put(node, &path, "1").await, put(node, &path, "2").await),
            (204, 204)
        );
        assert_eq!(
            column(
                &ask(node, "GET", &format!("{kind}/items")).await["items"],
                "value"
            ),
            json!(["2"])
        );
        let history = ask(node, "GET", &format!("{kind}/history?key=limit")).await;
        assert_eq!(
            column(&history["versions"], "value"),
            json!(["2", "1"]),
            "{kind}"
        );
    }
    assert_eq!(
        node.get("/v1.0/configuration/configstore")
            .send()
            .await
            .json(),
        json!({"limit": {"value": "2"}})
    );
}

#[tokio::test]
async fn with_latest_each_firing_says_how_many_were_missed() {
    let app = App::hosting(&["Cat"]).await;
    let node = Setup::new("shop")
        .app(&app)
        .args(&["--missed-firings", "Cat=latest"])
        .ready()
        .await;
    // No firing is as short as this period.
    node.remind(
        "Cat",
        "a",
        "tick",
        json!({"dueTime": "0s", "period": "10us"}),
    )
    .await;
    let mut last = 0;
    for call in app
        .wait_for(3, "/actors/Cat/a/method/remind/tick", TIMEOUT)
        .await
    {
        let number = |name: &str| {
            call.header(name)
                .expect("a header")
                .parse::<u64>()
                .expect("a number")
        };
        let occurrence = number("callboard-reminder-occurrence");
        assert_eq!(occurrence, last + number("callboard-reminder-missed") + 1);
        last = occurrence;
    }
}

/// The number of a firing of a reminder or job, and how many were missed before it.
fn numbers(call: &Call) -> (u64, u64) {
    let number = |name: &str| {
        let header = ["reminder", "job"]
            .into_iter()
            .find_map(|kind| call.header(&format!("callboard-{kind}-{name}")));
        header.map_or(0, |text| text.parse().expect("a number"))
    };
    (number("occurrence"), number("missed"))
}

#[tokio::test]
async fn after_a_stop_each_reminder_and_job_gets_the_firings_that_it_has_chosen() {
    let app = App::hosting(&["Cat"]).await;
    app.respond_with("/job/", 200, "");
    let rules = ["--missed-firings", "Cat=latest,Cat/each=all,@jobs=latest"];
    let mut node = Setup::new("shop").app(&app).args(&rules).ready().await;
    let paths = [
        "/actors/Cat/all/method/",
        "/actors/Cat/latest/method/",
        "/actors/Cat/none/method/",
        "/job/backup",
    ];
    for (id, name) in [
        ("all", "each"),
        ("latest", "tick"),
        ("none", "tick.missed-none"),
    ] {
        node.remind("Cat", id, name, json!({"dueTime": "0s", "period": "1s"}))
            .await;
    }
    let job = json!({"dueTime": "0s", "schedule": "@every 1s"});
    node.post("/v1.0/jobs/backup")
        .json(&job)
        .send()
        .await
        .expect_empty();
    for path in paths {
        app.wait_for(1, path, TIMEOUT).await;
    }
    node.kill();
    busy(Duration::from_secs(3)).await;
    let [all, latest, none, job] =
        paths.map(|path| numbers(app.calls_to(path).last().expect("a firing")).0);
    app.forget_calls();
    node.restart_ready().await;

    // The last firing before the stop may come again.
    let firings: Vec<_> = app
        .wait_for(3, paths[0], TIMEOUT)
        .await
        .iter()
        .map(numbers)
        .collect();
    let first = firings[0].0;
    assert!(first == all || first == all + 1, "{all} {firings:?}");
    assert_eq!(firings[..3], [(first, 0), (first + 1, 0), (first + 2, 0)]);
    for (path, before) in [(paths[1], latest), (paths[3], job)] {
        let (number, missed) = numbers(&app.wait_for(1, path, TIMEOUT).await[0]);
        assert!(
            number >= before + 3 && number - missed <= before + 1,
            "{path}: {before} {number} {missed}"
        );
    }
    let (number, missed) = numbers(&app.wait_for(1, paths[2], TIMEOUT).await[0]);
    assert!(number > none + 3 && missed == 0, "{none} {number} {missed}");
    assert_eq!(
        ask(&node, "GET", "firings/dropped").await["rows"][0]["id"],
        "none"
    );
}
