//! Safety settings of Dapr's files have their effect, or the node refuses them: middleware, the
//! outbox, API rules.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use callboard_tests::app::App;
use callboard_tests::grpc::client;
use callboard_tests::grpc::runtime::{ExecuteStateTransactionRequest, UnlockRequest};
use callboard_tests::node::{Setup, component};
use callboard_tests::wait::{TIMEOUT, eventually};
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};

/// Each handler has the name of its type.
fn pipeline(names: &[&str]) -> Value {
    let handler = |name: &&str| json!({"name": name, "type": format!("middleware.http.{name}")});
    json!({"handlers": names.iter().map(handler).collect::<Vec<_>>()})
}

fn with_middleware(setup: Setup, name: &str, settings: &[(&str, &str)]) -> Setup {
    setup.resource(
        &format!("{name}.yaml"),
        &component(name, &format!("middleware.http.{name}"), settings),
    )
}

/// Starts an issuer, and gives the node its Component. Also returns an `Authorization` header that
/// it accepts.
async fn with_issuer(setup: Setup) -> (Setup, App, String) {
    let encoded = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
    let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("a key");
    let key = json!({"kid": "k", "kty": "OKP", "crv": "Ed25519", "x": encoded(pair.public_key().as_ref())});
    let server = App::plain().await;
    let issuer = format!("http://{}", server.address);
    let discovery = json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys")});
    server.respond_with(
        "/.well-known/openid-configuration",
        200,
        &discovery.to_string(),
    );
    server.respond_with("/keys", 200, &json!({"keys": [key]}).to_string());
    let parts = [
        json!({"alg": "EdDSA", "kid": "k"}),
        json!({"iss": issuer, "aud": "shop", "exp": 9_999_999_999_u64}),
    ];
    let message = parts
        .map(|part| encoded(part.to_string().as_bytes()))
        .join(".");
    let header = format!(
        "Bearer {message}.{}",
        encoded(pair.sign(message.as_bytes()).as_ref())
    );
    (
        with_middleware(
            setup,
            "bearer",
            &[("issuer", issuer.as_str()), ("audience", "shop")],
        ),
        server,
        header,
    )
}

#[tokio::test]
async fn the_http_api_asks_for_a_bearer_token_also_after_its_file_is_deleted() {
    let (setup, _issuer, token) = with_issuer(Setup::default()).await;
    let node = setup
        .configuration("c", json!({"httpPipeline": pipeline(&["bearer"])}))
        .spawn();
    eventually(TIMEOUT, "the node is ready", async || {
        let response = node
            .get("/v1.0/healthz")
            .header("authorization", &token)
            .try_send()
            .await
            .ok()?;
        (response.status == 204).then_some(())
    })
    .await;
    let write = || {
        node.post("/v1.0/state/statestore")
            .json(&json!([{"key": "k", "value": 1}]))
    };
    write().send().await.expect(401);
    write()
        .header("authorization", &token.replace(".eyJ", ".eyK"))
        .send()
        .await
        .expect(401);
    write()
        .header("authorization", &token)
        .send()
        .await
        .expect(204);
    node.get("/cluster/v1/ready")
        .header("dapr-app-id", "myapp")
        .send()
        .await
        .expect(401);
    assert_ne!(node.get("/cluster/v1/ready").send().await.status, 401);
    node.remove_resource("bearer.yaml");
    node.wait_log("the old ones stay in use", TIMEOUT).await;
    write().send().await.expect(401);
    assert_eq!(
        node.log().matches("does not guard the gRPC API").count(),
        1,
        "{}",
        node.log()
    );
}

#[tokio::test]
async fn token_and_api_rules_count_for_the_path_that_an_alias_gives() {
    let routes = json!({"/v1.0/healthz/x": "/v1.0/state/statestore/k", "/about": "/v1.0/metadata"})
        .to_string();
    let setup = with_middleware(
        Setup::default().env("DAPR_API_TOKEN", "t"),
        "routeralias",
        &[("routes", &*routes)],
    );
    let setup = with_middleware(setup, "ratelimit", &[("maxRequestsPerSecond", "0.0001")]);
    let denied = json!([{"name": "metadata", "version": "v1", "protocol": "http"}]);
    let spec =
        json!({"httpPipeline": pipeline(&["routeralias", "ratelimit"]), "api": {"denied": denied}});
    let node = setup.configuration("c", spec).spawn();
    let get = |path: &str| node.get(path).header("dapr-api-token", "t");
    // Each try has a path of its own, and so its own limit.
    let mut tries = 0;
    eventually(TIMEOUT, "the node is ready", async || {
        tries += 1;
        (get(&format!("/v1.0/state/statestore/{tries}"))
            .try_send()
            .await
            .ok()?
            .status
            == 204)
            .then_some(())
    })
    .await;
    node.get("/v1.0/healthz/x").send().await.expect(401);
    get("/v1.0/healthz/x").send().await.expect(204);
    let refused = get("/v1.0/state/statestore/k").send().await.expect(429);
    assert_eq!(refused.text(), "You have reached maximum request limit.");
    get("/about").send().await.expect(404);
}

#[tokio::test]
async fn callers_of_the_app_and_of_its_actors_need_the_token_but_the_node_does_not() {
    let app = App::hosting(&["cat"]).await;
    app.respond_with("/orders", 200, "");
    let (setup, _issuer, token) = with_issuer(Setup::default().app(&app)).await;
    let node = setup
        .configuration("c", json!({"appHttpPipeline": pipeline(&["bearer"])}))
        .ready()
        .await;
    for path in [
        "invoke/myapp/method/orders",
        "actors/cat/a/method/stroke",
        "actors/cat/a/method/remind/x",
    ] {
        assert!(
            node.post(&format!("/v1.0/{path}")).send().await.status >= 400,
            "{path}"
        );
    }
    assert_eq!(app.count("/orders") + app.count("/actors/cat/a/method"), 0);
    for path in ["invoke/myapp/method/orders", "actors/cat/a/method/stroke"] {
        node.post(&format!("/v1.0/{path}"))
            .header("authorization", &token)
            .send()
            .await
            .expect(200);
    }
    node.remind("cat", "a", "feed", json!({"dueTime": "0s"}))
        .await;
    app.wait_for(1, "/actors/cat/a/method/remind/feed", TIMEOUT)
        .await;
}

#[tokio::test]
async fn other_middleware_stops_the_start_unless_a_flag_names_it() {
    let setup = with_middleware(Setup::default(), "oauth2", &[]);
    let setup = setup.configuration("c", json!({"httpPipeline": pipeline(&["oauth2"])}));
    for (setup, code) in [(setup.clone(), 1), (setup.clone().arg("--check"), 2)] {
        let mut node = setup.spawn();
        assert_eq!(
            node.wait_exit(TIMEOUT).await.code(),
            Some(code),
            "{}",
            node.log()
        );
        assert!(
            node.log().contains("--ignore-middleware oauth2"),
            "{}",
            node.log()
        );
    }
    let mut node = setup
        .args(&["--check", "--ignore-middleware=oauth2"])
        .spawn();
    assert!(node.wait_exit(TIMEOUT).await.success(), "{}", node.log());
}

#[tokio::test]
async fn transactions_with_an_incomplete_outbox_and_a_denied_unlock_are_refused_over_both_protocols()
 {
    let store = component(
        "orders",
        "state.redis",
        &[("OutboxPublishPubSub", "broker")],
    );
    let setup = Setup::default()
        .resource("orders.yaml", &store)
        .resource("l.yaml", &component("l", "lock.redis", &[]));
    let node = setup
        .configuration("c", json!({"api": {"denied": [{"name": "unlock"}]}}))
        .ready()
        .await;
    let operations =
        json!({"operations": [{"operation": "upsert", "request": {"key": "k", "value": 1}}]});
    let refused = node
        .post("/v1.0/state/orders/transaction")
        .json(&operations)
        .send()
        .await;
    refused.expect_error(500, "ERR_STATE_STORE_NOT_SUPPORTED", "outboxPublishPubsub");
    node.get("/v1.0/state/orders/k").send().await.expect(204);
    node.post("/v1.0/state/orders")
        .json(&json!([{"key": "k", "value": 1}]))
        .send()
        .await
        .expect(204);
    let lock = json!({"resourceId": "r", "lockOwner": "o", "expiryInSeconds": 60});
    node.post("/v1.0-alpha1/lock/l")
        .json(&lock)
        .send()
        .await
        .expect(200);
    node.post("/v1.0-alpha1/unlock/l")
        .json(&lock)
        .send()
        .await
        .expect(404);
    let mut api = client(&node).await;
    let asked = ExecuteStateTransactionRequest {
        store_name: "orders".into(),
        ..Default::default()
    };
    let status = api
        .execute_state_transaction(asked)
        .await
        .expect_err("the outbox has no topic");
    assert!(status.message().contains("outboxPublishPubsub"), "{status}");
    let status = api
        .unlock_alpha1(UnlockRequest::default())
        .await
        .expect_err("it is denied");
    assert_eq!(status.code(), tonic::Code::Unimplemented);
}
