//! The configuration API: items of configuration stores, and their changes.

use std::time::Duration;

use callboard_tests::app::App;
use callboard_tests::grpc::client;
use callboard_tests::grpc::runtime::{
    GetConfigurationRequest, SubscribeConfigurationRequest, UnsubscribeConfigurationRequest,
};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};
use tonic::Code;

use crate::stage::node_without_app;

/// The store of Dapr's tutorials.
const STORE: &str = "kind: Component\nmetadata: {name: configstore}\nspec: {type: configuration.redis, version: v1}\n";

async fn write(node: &Node, key: &str, value: &str) {
    let items = json!([{"key": key, "value": value}]);
    node.post("/v1.0/state/configstore")
        .json(&items)
        .send()
        .await
        .expect_empty();
}

async fn get(node: &Node, query: &str) -> Value {
    node.get(&format!("/v1.0/configuration/configstore{query}"))
        .send()
        .await
        .expect(200)
        .json()
}

#[tokio::test]
async fn all_apps_read_what_was_written_over_the_state_api() {
    let node = Setup::default().resource("store.yaml", STORE).ready().await;
    node.get("/v1.0/configuration/configstore")
        .send()
        .await
        .expect(204);
    for (key, value) in [("orderId1", "101||2"), ("order id/2", "102")] {
        write(&node, key, value).await;
    }
    let all = get(&node, "").await;
    assert_eq!(
        (&all["orderId1"]["value"], &all["order id/2"]["value"]),
        (&json!("101"), &json!("102"))
    );
    assert_eq!(
        get(&node, "?key=order+id%2F2&key=missing").await,
        json!({"order id/2": all["order id/2"]})
    );
    let asked = GetConfigurationRequest {
        store_name: "configstore".into(),
        ..GetConfigurationRequest::default()
    };
    let items = client(&node)
        .await
        .get_configuration(asked)
        .await
        .expect("an answer")
        .into_inner()
        .items;
    assert_eq!((items.len(), items["orderId1"].value.as_str()), (2, "101"));
    assert_eq!(
        (
            items["orderId1"].version.as_str(),
            &all["orderId1"]["version"]
        ),
        ("2", &json!("2"))
    );
    let components = node.metadata().await["components"].to_string();
    assert!(components.contains("configuration.redis"), "{components}");
}

/// daprd/configuration/{http,grpc}/errors.go
#[tokio::test]
async fn a_store_that_does_not_exist_is_named() {
    let bare = node_without_app().await;
    let response = bare
        .get("/v1.0/configuration/mystore?key=key1")
        .send()
        .await;
    let error = response.expect_error(
        500,
        "ERR_CONFIGURATION_STORE_NOT_CONFIGURED",
        "configuration stores not configured",
    );
    assert_eq!(
        error.json()["details"][0]["reason"],
        "DAPR_CONFIGURATION_STORE_NOT_CONFIGURED"
    );
    let asked = GetConfigurationRequest {
        store_name: "mystore".into(),
        ..GetConfigurationRequest::default()
    };
    let refused = client(bare)
        .await
        .get_configuration(asked)
        .await
        .expect_err("there is no store");
    assert_eq!(
        (refused.code(), refused.message()),
        (
            Code::FailedPrecondition,
            "configuration stores not configured"
        )
    );
    let node = Setup::default().resource("store.yaml", STORE).ready().await;
    let other = node.get("/v1.0/configuration/others").send().await;
    other.expect_error(400, "ERR_CONFIGURATION_STORE_NOT_FOUND", "others");
    let without_app = node
        .get("/v1.0/configuration/configstore/subscribe")
        .send()
        .await;
    without_app.expect_error(500, "ERR_APP_CHANNEL_NIL", "cannot subscribe");
}

#[tokio::test]
async fn an_http_app_is_notified_of_changes_until_it_unsubscribes() {
    let app = App::plain().await;
    app.respond_with("/configuration", 200, "");
    let node = Setup::default()
        .app(&app)
        .resource("store.yaml", STORE)
        .ready()
        .await;
    write(&node, "watched", "1").await;
    let id = get(&node, "/subscribe?key=watched").await["id"]
        .as_str()
        .expect("an id")
        .to_owned();
    for value in ["2", "3"] {
        write(&node, "watched", value).await;
        write(&node, "other", value).await;
        let seen = app.wait_for(
            value.parse::<usize>().expect("a number") - 1,
            "/configuration/configstore/watched",
            TIMEOUT,
        );
        let event = seen.await.pop().expect("a change").json();
        assert_eq!(
            (event["id"].as_str(), &event["items"]["watched"]["value"]),
            (Some(&*id), &json!(value))
        );
    }
    assert_eq!(app.count("/configuration/configstore/other"), 0);
    app.respond_with("/configuration", 500, "");
    write(&node, "watched", "refused").await;
    let again = app
        .wait_for(4, "/configuration/configstore/watched", TIMEOUT)
        .await
        .remove(3)
        .json();
    assert_eq!(again["items"]["watched"]["value"], "refused");
    write(&node, "watched", "newer").await;
    eventually(
        TIMEOUT,
        "the newer change replaces the refused one",
        async || {
            let last = app.calls_to("/configuration").pop()?.json();
            (last["items"]["watched"]["value"] == "newer").then_some(())
        },
    )
    .await;
    let end = format!("/{id}/unsubscribe");
    assert_eq!(get(&node, &end).await, json!({"ok": true}));
    let again = node
        .get(&format!("/v1.0/configuration/configstore{end}"))
        .send()
        .await
        .expect(500)
        .json();
    assert_eq!(again["ok"], false);
}

#[tokio::test]
async fn a_stream_reports_changes_and_deletions_and_ends_with_the_subscription() {
    let node = Setup::default().resource("store.yaml", STORE).ready().await;
    let mut api = client(&node).await;
    let store_name = "configstore".to_owned();
    let asked = SubscribeConfigurationRequest {
        store_name: store_name.clone(),
        ..SubscribeConfigurationRequest::default()
    };
    let mut changes = api
        .subscribe_configuration(asked)
        .await
        .expect("a stream")
        .into_inner();
    let first = changes
        .message()
        .await
        .expect("a message")
        .expect("the first one");
    assert!(!first.id.is_empty() && first.items.is_empty());
    write(&node, "k", "v").await;
    let change = changes
        .message()
        .await
        .expect("a message")
        .expect("a change");
    assert_eq!(
        (&change.id, change.items["k"].value.as_str()),
        (&first.id, "v")
    );
    node.delete("/v1.0/state/configstore/k")
        .send()
        .await
        .expect_empty();
    let change = changes
        .message()
        .await
        .expect("a message")
        .expect("a deletion");
    assert_eq!(
        (
            change.items["k"].value.as_str(),
            change.items["k"].version.as_str()
        ),
        ("", "")
    );
    let ended = UnsubscribeConfigurationRequest {
        store_name,
        id: first.id,
    };
    assert!(
        api.unsubscribe_configuration(ended.clone())
            .await
            .expect("an answer")
            .into_inner()
            .ok
    );
    assert_eq!(changes.message().await.expect("a regular end"), None);
    assert!(
        !api.unsubscribe_configuration(ended)
            .await
            .expect("an answer")
            .into_inner()
            .ok
    );
}

#[tokio::test]
async fn all_items_of_a_large_store_are_read_and_watched() {
    const ITEMS: usize = 2_500;
    let node = Setup::default().resource("store.yaml", STORE).ready().await;
    let items: Vec<_> = (0..ITEMS)
        .map(|n| json!({"key": format!("k{n:04}"), "value": "1"}))
        .collect();
    node.post("/v1.0/state/configstore")
        .json(&json!(items))
        .send()
        .await
        .expect_empty();
    assert_eq!(
        get(&node, "").await.as_object().map(serde_json::Map::len),
        Some(ITEMS)
    );
    let asked = SubscribeConfigurationRequest {
        store_name: "configstore".into(),
        ..SubscribeConfigurationRequest::default()
    };
    let mut changes = client(&node)
        .await
        .subscribe_configuration(asked)
        .await
        .expect("a stream")
        .into_inner();
    changes
        .message()
        .await
        .expect("a message")
        .expect("the first one");
    for key in ["k0000", "k1500", "k2499", "k2500"] {
        write(&node, key, "2").await;
        let change = changes
            .message()
            .await
            .expect("a message")
            .expect("a change");
        assert_eq!(change.items[key].value, "2");
    }
}

/// The configuration provider of the SDK for .NET does this.
#[tokio::test]
async fn an_app_that_subscribes_again_at_once_does_not_delay_the_stop() {
    let app = App::hosting(&["cat"]).await;
    let setup = Setup::default().app(&app).resource("store.yaml", STORE);
    let mut node = setup
        .arg("--dapr-graceful-shutdown-seconds=60")
        .ready()
        .await;
    let mut api = client(&node).await;
    let asked = SubscribeConfigurationRequest {
        store_name: "configstore".into(),
        ..SubscribeConfigurationRequest::default()
    };
    let mut changes = api
        .subscribe_configuration(asked.clone())
        .await
        .expect("a stream")
        .into_inner();
    changes
        .message()
        .await
        .expect("a message")
        .expect("the first one");
    let subscriber = tokio::spawn(async move {
        loop {
            while let Ok(Some(_)) = changes.message().await {}
            let Ok(next) = api.subscribe_configuration(asked.clone()).await else {
                return;
            };
            changes = next.into_inner();
        }
    });
    node.terminate();
    assert_eq!(
        node.wait_exit(Duration::from_secs(20)).await.code(),
        Some(0)
    );
    subscriber.abort();
}

/// Some SDKs crash their app if the stream ends with an error.
#[tokio::test]
async fn a_stream_ends_without_an_error_when_the_node_stops() {
    let node = Setup::default().resource("store.yaml", STORE).ready().await;
    let asked = SubscribeConfigurationRequest {
        store_name: "configstore".into(),
        ..SubscribeConfigurationRequest::default()
    };
    let mut changes = client(&node)
        .await
        .subscribe_configuration(asked)
        .await
        .expect("a stream")
        .into_inner();
    changes
        .message()
        .await
        .expect("a message")
        .expect("the first one");
    node.terminate();
    assert_eq!(changes.message().await.expect("a regular end"), None);
}
