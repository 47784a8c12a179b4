//! The registry's websockets: pings in both directions, large changes, and how each websocket ends.

use std::time::Duration;

use callboard_tests::node::{Node, Setup};
use callboard_tests::registry::{create_service, instance, path};
use callboard_tests::wait::TIMEOUT;
use futures_util::{SinkExt, StreamExt};
use serde_json::json;
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async};

use crate::recorded::{ROOT_PASSWORD, with_accounts};

/// A node pings an idle client every 30 seconds.
const PINGED_WITHIN: Duration = Duration::from_secs(60);
/// The close code when the instance no longer exists.
const GONE: u16 = 4001;

type RegistrySocket = WebSocketStream<MaybeTlsStream<TcpStream>>;

async fn open(node: &Node, rest: &str) -> RegistrySocket {
    let url = format!("ws://{}{}", node.http(), path(rest));
    connect_async(url).await.expect("a websocket").0
}

/// The next frame. `None` if the connection has ended.
async fn next(socket: &mut RegistrySocket) -> Option<Result<Message, Error>> {
    tokio::time::timeout(PINGED_WITHIN, socket.next())
        .await
        .expect("a frame or an end in time")
}

async fn expect(socket: &mut RegistrySocket, message: Message) {
    let received = next(socket)
        .await
        .expect("the websocket is open")
        .expect("a valid frame");
    assert_eq!(received, message);
}

async fn expect_pong(socket: &mut RegistrySocket) {
    socket
        .send(Message::Ping("hi".into()))
        .await
        .expect("the node reads");
    expect(socket, Message::Pong("hi".into())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_watch_has_pings_in_both_directions_and_ends_with_its_node() {
    let mut node = Setup::new("registry").ready().await;
    let web = create_service(node.http(), "web").await;
    let mut watch = open(&node, &format!("microservices/{web}/watcher")).await;
    expect_pong(&mut watch).await;
    expect(&mut watch, Message::Ping("".into())).await;
    node.terminate();
    // The Java client connects again only after an invalid frame.
    let end = next(&mut watch).await;
    let Some(Err(Error::Protocol(why))) = &end else {
        panic!("{end:?}")
    };
    assert_ne!(*why, ProtocolError::ResetWithoutClosingHandshake);
    node.wait_exit(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_gets_all_frames_of_a_write_that_changes_many_instances() {
    const MANY: usize = 1_500;
    let node = Setup::new("registry").ready().await;
    let instances: Vec<_> = (0..MANY)
        .map(|at| instance(&at.to_string(), 900)["instance"].take())
        .collect();
    let service = json!({"serviceName": "stock", "appId": "shop", "version": "1.0.0"});
    let body = json!({"service": service, "instances": instances});
    node.post(&path("microservices"))
        .json(&body)
        .send()
        .await
        .expect(200);
    let (stock, web) = (
        create_service(node.http(), "stock").await,
        create_service(node.http(), "web").await,
    );
    let consumer = json!({"serviceName": "web", "appId": "shop", "version": "1.0.0"});
    let dependencies = json!({"dependencies": [{"consumer": consumer, "providers": [service]}]});
    node.post(&path("dependencies"))
        .json(&dependencies)
        .send()
        .await
        .expect(200);
    let mut watch = open(&node, &format!("microservices/{web}/watcher")).await;
    let mut expect_many = async |action: &str| {
        for at in 0..MANY {
            let frame = next(&mut watch)
                .await
                .expect("the websocket is open")
                .expect("a valid frame");
            assert!(
                frame.to_text().is_ok_and(|text| text.contains(action)),
                "frame {at}: {frame}"
            );
        }
    };
    expect_many("UPDATE").await;
    node.delete(&path(&format!("microservices/{stock}?force=true")))
        .send()
        .await
        .expect(200);
    expect_many("DELETE").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_websocket_for_heartbeats_says_that_its_instance_is_gone() {
    let node = Setup::new("registry").ready().await;
    let stock = create_service(node.http(), "stock").await;
    let instances = format!("microservices/{stock}/instances");
    node.post(&path(&instances))
        .json(&instance("one", 30))
        .send()
        .await
        .expect(200);
    let mut heartbeats = open(&node, &format!("{instances}/one/heartbeat")).await;
    expect(&mut heartbeats, Message::Ping("".into())).await;
    heartbeats.flush().await.expect("the node reads the pong");
    expect_pong(&mut heartbeats).await;
    node.delete(&path(&format!("{instances}/one")))
        .send()
        .await
        .expect(200);
    // A pong is a heartbeat, also without a ping.
    heartbeats
        .send(Message::Pong("".into()))
        .await
        .expect("the node reads");
    let end = next(&mut heartbeats).await;
    let Some(Ok(Message::Close(Some(frame)))) = &end else {
        panic!("{end:?}")
    };
    assert_eq!(u16::from(frame.code), GONE);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_password_ends_the_websockets_of_its_account_and_another_account_does_not() {
    let node = with_accounts(Setup::new("registry")).ready().await;
    let login = node
        .post("/v4/token")
        .json(&json!({"name": "root", "password": ROOT_PASSWORD}));
    let login = login.timeout(TIMEOUT).send().await.expect(200).json();
    let token = format!("Bearer {}", login["token"].as_str().expect("a token"));
    let post = async |path: &str, body: serde_json::Value| {
        node.post(path)
            .header("authorization", &token)
            .json(&body)
            .timeout(TIMEOUT)
            .send()
            .await
            .expect(200)
    };
    let service = json!({"serviceId": "web", "serviceName": "web"});
    post(
        &path("microservices"),
        json!({"service": service, "instances": [instance("one", 900)["instance"]]}),
    )
    .await;
    let open_as_root = async |rest: &str| {
        let mut request = format!("ws://{}{}", node.http(), path(rest))
            .into_client_request()
            .expect("a URL");
        request
            .headers_mut()
            .insert("authorization", token.parse().expect("a header"));
        connect_async(request).await.expect("a websocket").0
    };
    let mut watch = open_as_root("microservices/web/watcher").await;
    let mut heartbeats = open_as_root("microservices/web/instances/one/heartbeat").await;
    expect(&mut heartbeats, Message::Ping("".into())).await;

    post(
        "/v4/accounts",
        json!({"name": "other", "password": "Other_pwd_1", "roles": ["developer"]}),
    )
    .await;
    expect_pong(&mut watch).await;
    expect_pong(&mut heartbeats).await;

    post(
        &format!("/v4/accounts/{}/password", "root"),
        json!({"currentPassword": ROOT_PASSWORD, "password": "Other_pwd_2"}),
    )
    .await;
    for mut socket in [watch, heartbeats] {
        let end = next(&mut socket).await;
        assert!(matches!(end, Some(Err(_))), "{end:?}");
    }
}
