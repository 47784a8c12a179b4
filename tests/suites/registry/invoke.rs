//! Apps beside nodes and services of the registry call each other by name, without anything in
//! between.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use callboard_tests::app::{App, Reply};
use callboard_tests::grpc::client;
use callboard_tests::grpc::common::InvokeRequest;
use callboard_tests::grpc::runtime::InvokeServiceRequest;
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::ports;
use callboard_tests::registry::path;
use callboard_tests::time_limit;
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// How long a call may take if one of two hosts is dead. The node needs 2 s to notice that.
const DELAY: Duration = Duration::from_secs(10);

/// An instance of a service, which listens here.
fn instance(id: &str, address: SocketAddr) -> Value {
    json!({"instanceId": id, "hostName": id, "endpoints": [format!("rest:{address}")]})
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_and_a_registered_service_call_each_other_by_name() {
    let (app, stock) = (App::plain().await, App::plain().await);
    app.respond_with("/order", 200, "of the app");
    stock.respond_with("/price", 200, "of the service");
    let port = ports::free();
    let node = Setup::new("web")
        .app(&app)
        .arg(format!("--registry-port={port}"))
        .ready()
        .await;
    let registry = SocketAddr::from((Ipv4Addr::LOCALHOST, port));

    let service = json!({
        "service": { "serviceName": "stock", "appId": "default", "version": "1.0.0" },
        "instances": [{ "instanceId": "one", "hostName": "a", "endpoints": [format!("rest:{}", stock.address)] }],
    });
    let created = request(registry, "POST", &path("microservices"))
        .json(&service)
        .send()
        .await
        .expect(200)
        .json();
    let service_id = created["serviceId"].as_str().expect("an id");
    let price = || node.get("/v1.0/invoke/stock/method/price").send();
    assert_eq!(price().await.expect(200).text(), "of the service");

    let find = path("instances?appId=default&serviceName=web&version=0%2B");
    let endpoint = eventually(TIMEOUT, "the app is found in the registry", async || {
        let found = request(registry, "GET", &find)
            .header("x-consumerid", service_id)
            .try_send()
            .await
            .ok()?;
        let found = (found.status == 200).then(|| found.json())?;
        found["instances"][0]["endpoints"][0]
            .as_str()?
            .strip_prefix("rest://")?
            .parse::<SocketAddr>()
            .ok()
    })
    .await;
    assert_eq!(
        request(endpoint, "GET", "/order")
            .send()
            .await
            .expect(200)
            .text(),
        "of the app"
    );
    // A web page of another site, and a page whose host name resolves to this machine.
    let foreign = [
        ("origin", "https://evil.example".to_owned()),
        ("host", format!("evil.example:{}", endpoint.port())),
    ];
    for (name, value) in foreign {
        request(endpoint, "GET", "/order")
            .header(name, &value)
            .send()
            .await
            .expect(403);
    }
    assert_eq!(app.count("/order"), 1);
    assert_eq!(
        node.get("/v1.0/invoke/default:web/method/order")
            .send()
            .await
            .expect(200)
            .text(),
        "of the app"
    );

    let status = path(&format!(
        "microservices/{service_id}/instances/one/status?value=DOWN"
    ));
    request(registry, "PUT", &status).send().await.expect(200);
    price()
        .await
        .expect_error(500, "ERR_DIRECT_INVOKE", "stock");
    assert_eq!(stock.count("/price"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_host_of_a_service_delays_its_calls_only_for_a_moment() {
    let stock = App::plain().await;
    stock.respond_with("/price", 200, "of the service");
    let (dead, _kept) = dead_host().await;
    let node = Setup::new("web").ready().await;
    let service = json!({
        "service": {"serviceName": "stock", "appId": "default", "version": "1.0.0"},
        "instances": [instance("dead", dead), instance("alive", stock.address)],
    });
    node.post(&path("microservices"))
        .json(&service)
        .send()
        .await
        .expect(200);
    let price = |_| node.get("/v1.0/invoke/stock/method/price").send();
    let calls = join_all((0..20).map(price));
    for response in time_limit::measure("the slowest call", DELAY, calls).await {
        assert_eq!(response.expect(200).text(), "of the service");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn instances_that_cannot_serve_or_do_not_answer_get_few_calls() {
    const CALLS: usize = 60;
    static GATE: Gate = Gate::closed();
    let [healthy, failing, hanging] = [App::plain().await, App::plain().await, App::plain().await];
    healthy.respond_with("/price", 200, "of the service");
    failing.respond_with("/price", 503, "");
    hanging.on("/price", async |_| {
        GATE.enter().await;
        Reply::ok()
    });
    let targets = json!({"apps": {"stock": {"timeout": "short"}}});
    let policies = json!({"policies": {"timeouts": {"short": "1s"}}, "targets": targets});
    let node = Setup::new("web")
        .resource("r.yaml", &document("Resiliency", "r", policies))
        .ready()
        .await;
    let service = json!({
        "service": {"serviceName": "stock", "appId": "default", "version": "1.0.0"},
        "instances": [instance("a", healthy.address), instance("b", failing.address), instance("c", hanging.address)],
    });
    node.post(&path("microservices"))
        .json(&service)
        .send()
        .await
        .expect(200);
    for _ in 0..CALLS {
        node.get("/v1.0/invoke/stock/method/price").send().await;
    }
    // Each gets three calls, and then one in five seconds.
    for app in [&failing, &hanging] {
        assert!(
            app.count("/price") < CALLS / 6,
            "{} of {CALLS} calls",
            app.count("/price")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn services_are_called_by_their_whole_names_over_http_and_grpc() {
    let stock = App::plain().await;
    stock.respond_with("/price", 200, "of the service");
    let node = Setup::new("web").ready().await;
    for (application, name) in [
        ("default", "edas.service.provider"),
        ("default", "a.b"),
        ("shop", "stock"),
    ] {
        let properties = json!({"allowCrossApp": "true"});
        let service = json!({
            "service": {"serviceName": name, "appId": application, "version": "1.0.0", "properties": properties},
            "instances": [instance("one", stock.address)],
        });
        node.post(&path("microservices"))
            .json(&service)
            .send()
            .await
            .expect(200);
    }
    let mut client = client(&node).await;
    for target in ["edas.service.provider", "a.b", "shop:stock"] {
        let response = node
            .get(&format!("/v1.0/invoke/{target}/method/price"))
            .send()
            .await;
        assert_eq!(response.expect(200).text(), "of the service", "{target}");
        let message = InvokeRequest {
            method: "price".to_owned(),
            ..InvokeRequest::default()
        };
        let asked = InvokeServiceRequest {
            id: target.to_owned(),
            message: Some(message),
        };
        let response = client
            .invoke_service(asked)
            .await
            .expect("an answer")
            .into_inner();
        assert_eq!(
            &response.data.expect("data").value[..],
            b"of the service",
            "{target}"
        );
    }
}

/// Clients of the endpoint have no name, so the default action of the list applies to them.
#[tokio::test(flavor = "multi_thread")]
async fn an_access_list_closes_the_endpoint_of_an_app_also_to_clients_that_claim_a_name() {
    let (app, port) = (App::plain().await, ports::free());
    app.respond_with("/order", 200, "of the app");
    let friend = json!({"appId": "friend", "namespace": "default", "trustDomain": "public", "defaultAction": "allow"});
    let access = json!({"accessControl": {"defaultAction": "deny", "trustDomain": "public", "policies": [friend]}});
    let setup = Setup::new("web").app(&app).configuration("access", access);
    let node = setup
        .arg(format!("--registry-app-port={port}"))
        .ready()
        .await;
    for name in ["", "friend", "web"] {
        let order = request((Ipv4Addr::LOCALHOST, port).into(), "GET", "/order");
        let named = order
            .header("dapr-caller-app-id", name)
            .header("dapr-caller-namespace", "default");
        named
            .send()
            .await
            .expect_error(403, "ERR_DIRECT_INVOKE", "access control");
    }
    assert_eq!(app.count("/order"), 0);
    shows(&node, json!("UP")).await;
    let detail = node
        .get("/pop/v1/sam/service/describeAppServiceDetail?AppId=default&ServiceName=web")
        .send()
        .await;
    assert_eq!(detail.expect(200).json()["Data"]["Methods"], json!([]));
    assert_eq!(
        app.count("/actuator"),
        0,
        "the catalogue has no name either"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_registry_shows_the_health_of_an_app_until_its_node_stops() {
    let app = App::plain().await;
    let checked = [
        "--enable-app-health-check",
        "--app-health-probe-interval=1",
        "--app-health-threshold=1",
    ];
    let mut node = Setup::new("web").app(&app).args(&checked).ready().await;
    shows(&node, json!("UP")).await;
    for (health, status) in [(500, "DOWN"), (200, "UP")] {
        app.respond_with("/healthz", health, "");
        shows(&node, json!(status)).await;
    }
    node.terminate();
    node.wait_exit(TIMEOUT).await;
    // Under another name, the node does not register the same instance again. Without heartbeats,
    // that would last for two minutes.
    node.reconfigure(|setup| setup.with_app_id("other"));
    node.restart().await;
    shows(&node, Value::Null).await;
}

/// Waits until the instance of the app `web` has this status. Null: there is none.
async fn shows(node: &Node, status: Value) {
    let find = path("instances?appId=default&serviceName=web&version=0%2B");
    eventually(
        TIMEOUT,
        &format!("the status of the app is {status}"),
        async || {
            let found = node
                .get(&find)
                .try_send()
                .await
                .ok()
                .filter(|found| found.status == 200)?;
            (found.json()["instances"][0]["status"] == status).then_some(())
        },
    )
    .await;
}

/// An address that accepts no connection, like that of a host without power: its queue of
/// connections is full.
async fn dead_host() -> (SocketAddr, (TcpListener, Vec<TcpStream>)) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket
        .bind((Ipv4Addr::LOCALHOST, 0).into())
        .expect("a free port");
    let listener = socket.listen(0).expect("it listens");
    let (address, mut queue) = (listener.local_addr().expect("an address"), Vec::new());
    while let Ok(connected) =
        tokio::time::timeout(Duration::from_millis(300), TcpStream::connect(address)).await
    {
        queue.push(connected.expect("a place in the queue"));
    }
    (address, (listener, queue))
}
