//! Sessions of clients of Nacos. `suites/sdk/nacos.rs` has the real clients.

use callboard_registry_core::accounts::ROOT;
use callboard_tests::http::request;
use callboard_tests::nacos::{NacosClient, free_port};
use callboard_tests::node::Setup;
use callboard_tests::registry::{RegistryCluster, path};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

const PASSWORD: &str = "Root_pwd_2026";

fn registration(port: u16) -> Value {
    json!({"serviceName": "stock", "type": "registerInstance", "instance": {"ip": "10.0.0.1", "port": port}})
}

fn subscription() -> Value {
    json!({"serviceName": "stock", "subscribe": true})
}

async fn provider(node: u16, port: u16) -> NacosClient {
    let mut client = NacosClient::connect(node).await;
    client.request_ok("Instance", registration(port)).await;
    client
}

/// Waits for a push with exactly these ports. No push before it may lack one of them.
async fn shrinks_to(subscriber: &mut NacosClient, ports: &[u16]) {
    loop {
        let push = subscriber.next_push().await.expect("the stream is open");
        let hosts = push["serviceInfo"]["hosts"].as_array().expect("instances");
        assert!(
            ports
                .iter()
                .all(|port| hosts.iter().any(|host| host["port"] == *port)),
            "{ports:?}: {push}"
        );
        if hosts.len() == ports.len() {
            return;
        }
    }
}

#[tokio::test]
async fn an_instance_ends_with_its_connection_or_its_node_unless_its_client_connects_again() {
    let ports = [free_port(), free_port(), free_port()];
    let mut cluster = RegistryCluster::start_with(3, |at, setup| {
        setup.arg(format!("--nacos-port={}", ports[at]))
    })
    .await;
    let leader = cluster.leader(0).await;
    let [lost, other] = [1, 2].map(|step| (leader + step) % 3);
    let leaving = provider(ports[leader], 1).await;
    let _silent = provider(ports[leader], 2).await;
    let _of_lost_node = [
        provider(ports[lost], 3).await,
        provider(ports[lost], 4).await,
    ];
    let mut subscriber = provider(ports[other], 5).await;
    subscriber
        .request_ok("SubscribeService", subscription())
        .await;
    shrinks_to(&mut subscriber, &[1, 2, 3, 4, 5]).await;
    drop(leaving);
    shrinks_to(&mut subscriber, &[2, 3, 4, 5]).await;

    cluster.node_mut(lost).kill();
    let mut moved = provider(ports[leader], 4).await;
    tokio::select! {
        () = shrinks_to(&mut subscriber, &[4, 5]) => {}
        push = moved.next_push() => panic!("the session of a client that answers has ended: {push:?}"),
    }

    // The last node has no leader. It sends its clients away, and still answers their reads.
    cluster.node_mut(leader).kill();
    while subscriber.next_push().await.is_some() {}
    let found = NacosClient::connect(ports[other])
        .await
        .request_ok("ServiceQuery", subscription())
        .await;
    assert_eq!(
        found["serviceInfo"]["hosts"].as_array().map(Vec::len),
        Some(2)
    );

    let listener = "/nacos/v1/cs/configs/listener?Listening-Configs=k%02g%02%01";
    eventually(TIMEOUT * 2, "a long poll is sent away, too", async || {
        let poll = request(([127, 0, 0, 1], ports[other]).into(), "POST", listener);
        (poll
            .header("Long-Pulling-Timeout", "600")
            .send()
            .await
            .status
            == 503)
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_session_gets_changes_until_its_instance_or_its_right_is_gone() {
    let port = free_port();
    let setup = Setup::new("registry")
        .arg(format!("--nacos-port={port}"))
        .arg("--registry-accounts");
    let _node = setup
        .env("CALLBOARD_REGISTRY_ROOT_PASSWORD", PASSWORD)
        .ready()
        .await;
    let http = |method, path: &str| request(([127, 0, 0, 1], port).into(), method, path);
    let log_in = async |password: &str| {
        let path = format!("/nacos/v1/auth/users/login?username=root&password={password}");
        let ask = async || {
            http("POST", &path).send().await.json()["accessToken"]
                .as_str()
                .map(str::to_owned)
        };
        let token = eventually(TIMEOUT, "the registry has its accounts", ask).await;
        let mut client = NacosClient::connect(port).await;
        assert_eq!(
            client.request("SubscribeService", subscription()).await["errorCode"],
            403
        );
        client.token = token;
        client
    };
    let mut listener = log_in(PASSWORD).await;
    let token = listener.token.clone();
    let as_root = |method, path: &str| http(method, path).header("x-auth-token", &token);
    listener
        .request_ok(
            "ConfigBatchListen",
            json!({"listen": true, "configListenContexts": [{"dataId": "k"}]}),
        )
        .await;
    let value = json!({"key": "k", "value": "a", "status": "enabled"});
    as_root("POST", "/v1/default/kie/kv")
        .json(&value)
        .send()
        .await
        .expect(200);
    assert_eq!(listener.next_push().await.expect("a push")["dataId"], "k");
    assert_eq!(
        listener
            .request_ok("ConfigQuery", json!({"dataId": "k"}))
            .await["content"],
        "a"
    );

    let mut provider = log_in(PASSWORD).await;
    provider.request_ok("Instance", registration(1)).await;
    let found = as_root(
        "GET",
        &path("instances?appId=default&serviceName=stock&version=0%2B"),
    )
    .send()
    .await
    .json();
    let service = format!(
        "microservices/{}?force=true",
        found["instances"][0]["serviceId"].as_str().expect("an id")
    );
    as_root("DELETE", &path(&service)).send().await.expect(200);
    assert_eq!(provider.next_push().await, None);
    assert_eq!(
        provider.request("HealthCheck", json!({})).await["errorCode"],
        301
    );

    listener.request_ok("HealthCheck", json!({})).await;
    let mut provider = log_in(PASSWORD).await;
    provider.request_ok("Instance", registration(1)).await;
    let change = json!({"currentPassword": PASSWORD, "password": "Other_pwd_2026"});
    as_root("POST", &format!("/v4/accounts/{ROOT}/password"))
        .json(&change)
        .send()
        .await
        .expect(200);
    assert_eq!(provider.next_push().await, None);
    log_in("Other_pwd_2026")
        .await
        .request_ok("ConfigPublish", json!({"dataId": "k", "content": "b"}))
        .await;
    assert_eq!(
        listener.next_push().await,
        None,
        "the old token hears of no change"
    );
}

#[tokio::test]
async fn a_client_with_only_http_and_a_password_gets_changes_until_the_password_changes() {
    let port = free_port();
    let setup = Setup::new("registry")
        .arg(format!("--nacos-port={port}"))
        .arg("--registry-accounts")
        .env("CALLBOARD_REGISTRY_ROOT_PASSWORD", PASSWORD);
    let _node = setup.ready().await;
    let http = |method, path: &str| request(([127, 0, 0, 1], port).into(), method, path);
    let as_root = |method, path: &str| {
        http(
            method,
            &format!("/nacos/v1/{path}&username=root&password={PASSWORD}"),
        )
    };
    eventually(TIMEOUT, "the registry is ready", async || {
        let response = http("GET", "/nacos/v1/console/health/readiness")
            .send()
            .await;
        (response.text() == "OK").then_some(())
    })
    .await;

    let listen = |millis| {
        as_root("POST", "cs/configs/listener?Listening-Configs=k%02g%02%01")
            .header("Long-Pulling-Timeout", millis)
            .send()
    };
    let (woken, _) = tokio::join!(listen("120000"), async {
        assert_eq!(listen("600").await.expect(200).text(), "");
        as_root("POST", "cs/configs?dataId=k&group=g&content=1&type=json")
            .send()
            .await
            .expect(200)
    });
    assert_eq!(woken.text(), "k%02g%01");
    let config = "cs/configs?dataId=k&group=g";
    assert_eq!(
        as_root("GET", config).send().await.header("config-type"),
        Some("json")
    );

    let instance = "ns/instance?serviceName=stock&ip=127.0.0.1&port=1&ephemeral=false";
    as_root("POST", instance).send().await.expect(200);
    eventually(TIMEOUT * 2, "the instance fails its check", async || {
        (as_root("GET", instance).send().await.json()["healthy"] == false).then_some(())
    })
    .await;

    let login = as_root("POST", "auth/login?").send().await.json();
    http("POST", &format!("/v4/accounts/{ROOT}/password"))
        .header(
            "x-auth-token",
            login["accessToken"].as_str().expect("a token"),
        )
        .json(&json!({"currentPassword": PASSWORD, "password": "Other_pwd_2026"}))
        .send()
        .await
        .expect(200);
    as_root("GET", config).send().await.expect(403);
}
