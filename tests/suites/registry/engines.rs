//! The port of an engine, from its creation to its deletion.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use callboard_tests::http::request;
use callboard_tests::node::Setup;
use callboard_tests::ports;
use callboard_tests::registry::{create_service, path};
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::StreamExt;
use serde_json::json;
use tokio::net::TcpStream;

const ENGINES: &str = "/v2/p/enginemgr/engines";
const PROBLEM: &str = "engine-port-closed";

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_has_its_port_from_when_that_is_free_until_its_deletion() {
    let port = ports::free();
    let endpoint = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let setup = Setup::new("registry")
        .arg("--registry-port=0")
        .arg(format!("--registry-engine-ports={port}-{port}"));
    let mut node = setup.ready().await;
    create_service(node.http(), "of-default").await;
    let stranger = TcpListener::bind(endpoint).expect("a free port");
    let created = node
        .post(ENGINES)
        .json(&json!({"name": "shop"}))
        .send()
        .await
        .expect(200)
        .json();
    let engine = format!("{ENGINES}/{}", created["id"].as_str().expect("an id"));
    eventually(TIMEOUT, "the problem is listed", async || {
        node.find_problem(PROBLEM).await
    })
    .await;
    drop(stranger);
    eventually(TIMEOUT, "the problem ends", async || {
        node.find_problem(PROBLEM).await.is_none().then_some(())
    })
    .await;
    let shown = node.get(&engine).send().await.expect(200).json();
    let urls = &shown["externalEntrypoint"]["serviceEndpoint"];
    assert_eq!(
        urls["serviceCenter"]["masterEntrypoint"],
        format!("http://{endpoint}")
    );
    let own = create_service(endpoint, "of-shop").await;
    let login = json!({"auth": {"identity": {"password": {"user": {"name": "shop"}}}}});
    request(endpoint, "POST", "/v3/auth/tokens")
        .json(&login)
        .send()
        .await
        .expect(201);

    node.kill();
    node.restart_ready().await;
    let services = eventually(TIMEOUT, "the engine has its service again", async || {
        let list =
            request(endpoint, "GET", &path("microservices")).header("x-domain-name", "default");
        list.try_send()
            .await
            .ok()
            .filter(|response| response.text().contains("of-shop"))
    });
    assert!(!services.await.text().contains("of-default"));

    let url = format!(
        "ws://{endpoint}{}",
        path(&format!("microservices/{own}/watcher"))
    );
    let (watch, _) = tokio_tungstenite::connect_async(url)
        .await
        .expect("a websocket");
    node.delete(&engine).send().await.expect(200);
    tokio::time::timeout(TIMEOUT, watch.count())
        .await
        .expect("the watch ends");
    eventually(TIMEOUT, "the port closes", async || {
        TcpStream::connect(endpoint).await.err()
    })
    .await;
}
