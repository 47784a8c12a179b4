//! Nodes ask apps and instances for their contracts, and only when a client wants them.

use std::net::{Ipv4Addr, SocketAddr};

use callboard_tests::app::App;
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::registry::path;
use callboard_tests::slots::Slot;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

const CONTENTS: &str = "/scb/management/schema/contents";

/// The name of the first method that the catalogue shows of a service.
async fn first_method(node: &Node, service: &str) -> Value {
    let detail =
        format!("/pop/v1/sam/service/describeAppServiceDetail?AppId=default&ServiceName={service}");
    eventually(TIMEOUT, "the catalogue shows the service", async || {
        let response = node
            .get(&detail)
            .try_send()
            .await
            .ok()
            .filter(|response| response.status == 200)?;
        Some(response.json()["Data"]["Methods"][0]["Name"].take()).filter(|name| !name.is_null())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_catalogue_and_java_chassis_get_contracts_that_were_never_uploaded() {
    let _slot = Slot::for_cluster().await;
    let (app, chassis, port) = (App::plain().await, App::plain().await, ports::free());
    let contract = |id: &str| {
        json!({"openapi": "3.1.0", "paths": {"/a": {"get": {"operationId": id}}}}).to_string()
    };
    app.respond_with("/openapi.json", 200, &contract("order_a_get"));
    chassis.respond_with(CONTENTS, 200, &json!({"sums": contract("add")}).to_string());
    let node = Setup::new("web")
        .app(&app)
        .arg(format!("--registry-app-port={port}"))
        .ready()
        .await;
    let other = Setup::new("other")
        .arg(format!("--join={}", node.peer()))
        .ready()
        .await;
    let instance =
        json!({"hostName": "h".repeat(253), "endpoints": [format!("rest://{}", chassis.address)]});
    let service = json!({"service": {"serviceName": "sums"}, "instances": [instance]});
    node.post(&path("microservices"))
        .json(&service)
        .send()
        .await
        .expect(200);
    let find = path("instances?appId=default&serviceName=web&version=0%2B");
    let instance_id = eventually(TIMEOUT, "the app is up in the registry", async || {
        let found = node
            .get(&find)
            .try_send()
            .await
            .ok()
            .filter(|found| found.status == 200)?
            .json();
        let instance =
            Some(&found["instances"][0]).filter(|instance| instance["status"] == "UP")?;
        instance["instanceId"].as_str().map(str::to_owned)
    })
    .await;
    assert_eq!(
        (
            app.count("/actuator"),
            app.count("/openapi.json"),
            chassis.calls().len()
        ),
        (0, 0, 0)
    );

    assert_eq!(first_method(&other, "web").await, "order");
    assert_eq!(first_method(&node, "sums").await, "add");

    // The methods of one service are at its management port. That port of the other one is closed.
    let handler = json!({"details": {"handlerMethod": {"className": "x.Stock", "name": "ping", "descriptor": "()V"}}});
    let mappings =
        json!({"contexts": {"app": {"mappings": {"dispatcherServlets": {"servlet": [handler]}}}}});
    let management = App::plain().await;
    management.respond_with("/actuator/mappings", 200, &mappings.to_string());
    chassis.respond_with("/described/v3/api-docs", 200, &contract("list"));
    for (name, port, method) in [
        ("managed", management.address.port(), "ping"),
        ("described", ports::free(), "list"),
    ] {
        let mut instance = instance.clone();
        instance["properties"] = json!({"context-path": name, "management.port": port.to_string()});
        let service = json!({"service": {"serviceName": name}, "instances": [instance]});
        node.post(&path("microservices"))
            .json(&service)
            .send()
            .await
            .expect(200);
        assert_eq!(first_method(&node, name).await, method);
    }

    let endpoint = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let contents = request(endpoint, "POST", CONTENTS)
        .send()
        .await
        .expect(200)
        .json();
    let told: Value =
        serde_json::from_str(contents["web"].as_str().expect("a contract")).expect("JSON");
    assert_eq!(told["paths"]["/a"]["get"]["operationId"], "order");
    for (id, is_healthy) in [(instance_id.as_str(), "true"), ("another", "false")] {
        let health = format!("/scb/management/health?instanceId={id}&registryName=sc-registry");
        assert_eq!(
            request(endpoint, "GET", &health)
                .send()
                .await
                .expect(200)
                .text(),
            is_healthy
        );
    }
}
