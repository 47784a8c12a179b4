//! Apps that serve TLS. Like Dapr, the node does not verify their certificates.

use callboard_proto::Any;
use callboard_tests::app::App;
use callboard_tests::grpc::common::{InvokeRequest, InvokeResponse};
use callboard_tests::grpc::{message, ok_reply};
use callboard_tests::node::Setup;
use callboard_tests::tls::self_signed;
use serde_json::json;

#[tokio::test]
async fn an_app_of_protocol_https_hosts_actors_and_is_invoked() {
    let app = App::with_tls(json!({"entities": ["cat"]}), self_signed()).await;
    app.respond_with("/hello", 200, "from behind the door");
    let node = Setup::default()
        .app(&app)
        .arg("--app-protocol=https")
        .ready()
        .await;
    node.call("cat", "felix", "stroke").await.expect(200);
    assert_eq!(
        node.get("/v1.0/invoke/myapp/method/hello")
            .send()
            .await
            .expect(200)
            .text(),
        "from behind the door"
    );
}

#[tokio::test]
async fn an_app_of_protocol_grpcs_is_invoked() {
    let app = App::with_tls(json!({}), self_signed()).await;
    app.on(
        "/dapr.proto.runtime.v1.AppCallback/OnInvoke",
        |call| async move {
            let asked: InvokeRequest = message(call.body);
            let value = format!("{} behind the door", asked.method).into_bytes();
            let data = Some(Any {
                type_url: String::new(),
                value,
            });
            ok_reply(&InvokeResponse {
                data,
                content_type: "text/plain".to_owned(),
            })
        },
    );
    let node = Setup::default()
        .app(&app)
        .arg("--app-protocol=grpcs")
        .ready()
        .await;
    assert_eq!(
        node.get("/v1.0/invoke/myapp/method/hello")
            .send()
            .await
            .expect(200)
            .text(),
        "hello behind the door"
    );
}
