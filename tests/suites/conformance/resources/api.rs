//! Parts of the API that a Configuration switches off.

use callboard_tests::app::App;
use callboard_tests::grpc::runtime::GetMetadataRequest;
use callboard_tests::grpc::{call, client};
use callboard_tests::node::Setup;
use serde_json::{Value, json};
use tonic::Code;

fn rule(name: &str, version: &str, protocol: &str) -> Value {
    json!({"name": name, "version": version, "protocol": protocol})
}

/// dapr.md 7.5
#[tokio::test]
async fn an_allow_list_disables_all_other_apis_of_its_protocol() {
    let app = App::hosting(&["cat"]).await;
    let allowed = [
        rule("actors", "v1.0", "http"),
        rule("metadata", "v1", "grpc"),
    ];
    let node = Setup::default()
        .app(&app)
        .configuration("api", json!({"api": {"allowed": allowed}}))
        .ready()
        .await;
    node.call("cat", "a", "foo").await.expect(200);
    for path in ["/v1.0/metadata", "/v1.0/invoke/myapp/method/healthz"] {
        node.get(path).send().await.expect(404);
    }
    node.get("/healthz")
        .header("dapr-app-id", "myapp")
        .send()
        .await
        .expect(404);
    node.get("/v1.0/healthz").send().await.expect_empty();
    let mut client = client(&node).await;
    client
        .get_metadata(GetMetadataRequest::default())
        .await
        .expect("it is allowed");
    let status = client
        .invoke_actor(call("cat", "a", "foo"))
        .await
        .expect_err("it is not");
    assert_eq!(status.code(), Code::Unimplemented);
}

/// dapr.md 7.5
#[tokio::test]
async fn a_deny_list_disables_only_the_listed_apis() {
    let app = App::hosting(&["cat"]).await;
    let denied = [rule("actors", "v1", "http"), rule("shutdown", "v1", "http")];
    let node = Setup::default()
        .app(&app)
        .configuration("api", json!({"api": {"denied": denied}}))
        .ready()
        .await;
    node.call("cat", "a", "foo").await.expect(404);
    node.post("/v1.0/shutdown").send().await.expect(404);
    node.metadata().await;
    node.get("/v1.0/invoke/myapp/method/healthz")
        .send()
        .await
        .expect(200);
    client(&node)
        .await
        .invoke_actor(call("cat", "a", "foo"))
        .await
        .expect("only HTTP is meant");
}
