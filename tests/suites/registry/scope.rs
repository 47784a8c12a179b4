//! Where the registry has a node's app: the settings for its scope, its port and its contract.

use callboard_tests::app::App;
use callboard_tests::http::request;
use callboard_tests::node::Setup;
use callboard_tests::ports;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn an_app_is_registered_and_finds_services_in_its_scope_with_its_port_and_its_contract() {
    let (app, stock, port) = (App::plain().await, App::plain().await, ports::free());
    app.respond_with("/order", 200, "of the app");
    stock.respond_with("/price", 200, "of the service");
    let setup = Setup::new("web")
        .app(&app)
        .arg("--registry-scope=mine/blue/shop/testing");
    let contract = setup.home().join("contract.json");
    let text = json!({"openapi": "3.0.0", "paths": {"/order": {"get": {"operationId": "order"}}}});
    std::fs::write(&contract, text.to_string()).expect("write the contract");
    let setup = setup
        .arg(format!("--registry-app-port={port}"))
        .arg(format!("--app-contract={}", contract.display()));
    let node = setup.ready().await;

    let service = json!({
        "service": {"serviceName": "stock", "appId": "shop", "version": "1.0.0", "environment": "testing"},
        "instances": [{"hostName": "a", "endpoints": [format!("rest:{}", stock.address)]}],
    });
    let create = node
        .post("/v4/blue/registry/microservices")
        .header("x-domain-name", "mine");
    create.json(&service).send().await.expect(200);
    let price = node.get("/v1.0/invoke/stock/method/price").send().await;
    assert_eq!(price.expect(200).text(), "of the service");

    let find = "/v4/blue/registry/instances?appId=shop&serviceName=web&env=testing&version=0%2B";
    let endpoint = eventually(TIMEOUT, "the app is found in its scope", async || {
        let found = node.get(find).header("x-domain-name", "mine").send().await;
        let found = (found.status == 200).then(|| found.json())?;
        found["instances"][0]["endpoints"][0]
            .as_str()
            .map(str::to_owned)
    })
    .await;
    assert!(endpoint.ends_with(&format!(":{port}")), "{endpoint}");
    let order = request(([127, 0, 0, 1], port).into(), "GET", "/order")
        .send()
        .await;
    assert_eq!(order.expect(200).text(), "of the app");

    let services = node
        .get("/cluster/v1/services?domain=mine&service=web")
        .send()
        .await
        .expect(200)
        .json();
    let app_id = services["services"][0]["catalogueAppId"]
        .as_str()
        .expect("an id")
        .to_owned();
    let detail =
        format!("/pop/v1/sam/service/describeAppServiceDetail?AppId={app_id}&ServiceName=web");
    let paths = eventually(
        TIMEOUT,
        "the catalogue shows the app's methods",
        async || {
            let detail = node.get(&detail).send().await;
            let shown = (detail.status == 200).then(|| detail.json())?;
            Some(shown["Data"]["Methods"][0]["Paths"].clone()).filter(|paths| !paths.is_null())
        },
    )
    .await;
    assert_eq!(paths, json!(["/order"]));
}
