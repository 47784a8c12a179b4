//! A flood does not end a node, and no actor type or client takes all of a limit that others need.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use callboard_tests::app::{App, Reply};
use callboard_tests::http::request;
use callboard_tests::ingress::IngressNode;
use callboard_tests::nacos::{self, NacosClient};
use callboard_tests::node::Setup;
use callboard_tests::raw::{RawConnection, RawOutcome};
use callboard_tests::registry;
use callboard_tests::slots::Slot;
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use http::Method;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

/// The usual limit of open files, which the node cannot raise.
const FEW_FILES: [&str; 2] = ["prlimit", "--nofile=1024:1024"];
/// More connections than such a node has descriptors.
const FLOOD: usize = 1_100;
const ROOT_PASSWORD: &str = "Root_pwd_2026";

/// Lets this process open the connections of a flood.
pub fn raise_own_limit() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            ..limit
        },
    )
    .expect("raise the soft limit");
}

/// Opens connections that send nothing, or half a head.
async fn flood(port: SocketAddr) -> Vec<RawConnection> {
    let mut open = Vec::new();
    for number in 0..FLOOD {
        let mut connection = RawConnection::connect(port).await;
        if number % 2 == 0 {
            // The node may have closed it already.
            let _ = connection.write(b"GET /shop/cart HTTP/1.1\r\nhost").await;
        }
        open.push(connection);
    }
    open
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_take_neither_the_descriptors_of_the_store_nor_the_places_of_honest_clients()
 {
    raise_own_limit();
    let app = App::hosting(&["Cat"]).await;
    app.respond_with("/cart", 200, "empty");
    let change = |setup: Setup| {
        setup
            .app(&app)
            .wrapped_by(&FEW_FILES)
            .arg("--ingress-route=/shop=app:edge")
    };
    let mut edge = IngressNode::start(&json!({}), change).await;
    let mut open = Vec::new();
    for port in [edge.address(), edge.node.http()] {
        open.push(flood(port).await);
        assert_eq!(
            edge.get("/shop/cart").send().await.expect(200).text(),
            "empty"
        );
        edge.node.call("Cat", "felix", "stroke").await.expect(200);
        edge.node
            .put_state("Cat", "felix", "mood", json!("calm"))
            .await
            .expect_empty();
        let held = edge.node.resource_counts().await;
        assert!(held.sockets < 512, "{held:?}");
    }
    assert!(edge.node.is_running(), "{}", edge.node.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_callers_of_a_type_that_hangs_leave_room_for_other_types_and_for_invocations() {
    /// More than one type may have in progress, and more than the node has connections to its app.
    const CALLERS: usize = 380;
    raise_own_limit();
    let (app, gate) = (
        App::hosting(&["Hangs", "Works"]).await,
        Arc::new(Gate::closed()),
    );
    app.hold_at("/actors/Hangs/", &gate);
    app.respond_with("/cart", 200, "empty");
    let node = Setup::new("shop")
        .app(&app)
        .wrapped_by(&FEW_FILES)
        .ready()
        .await;
    let call = |id: usize| {
        tokio::spawn(
            node.post(&format!("/v1.0/actors/Hangs/{id}/method/nap"))
                .try_send(),
        )
    };
    let callers: Vec<_> = (0..CALLERS).map(call).collect();
    eventually(
        TIMEOUT,
        "the callers above the share of the type are refused",
        async || {
            (callers.iter().filter(|caller| caller.is_finished()).count() >= CALLERS / 2)
                .then_some(())
        },
    )
    .await;
    app.wait_for(100, "/actors/Hangs/", TIMEOUT).await;
    node.call("Works", "felix", "stroke").await.expect(200);
    node.get("/v1.0/invoke/shop/method/cart")
        .send()
        .await
        .expect(200);
    gate.open();
}

#[tokio::test(flavor = "multi_thread")]
async fn deactivations_that_hang_do_not_delay_those_of_another_type_on_a_quiet_machine() {
    /// More than the node deactivates at a time.
    const HANGING: usize = 600;
    raise_own_limit();
    let app =
        App::configured(json!({"entities": ["Hangs", "Works"], "actorIdleTimeout": "100ms"})).await;
    let gate = Arc::new(Gate::closed());
    app.on("/actors/Hangs/", {
        let gate = gate.clone();
        move |call| {
            let gate = gate.clone();
            async move {
                if call.method == Method::DELETE {
                    gate.enter().await;
                }
                Reply::ok()
            }
        }
    });
    let node = Setup::default().app(&app).ready().await;
    for id in 0..HANGING {
        node.call("Hangs", &id.to_string(), "nap").await.expect(200);
    }
    let deleted =
        |actor_type: &str| app.count_with_method("DELETE", &format!("/actors/{actor_type}/"));
    eventually(TIMEOUT, "the common permits are in use", async || {
        (deleted("Hangs") >= 256).then_some(())
    })
    .await;
    node.call("Works", "felix", "stroke").await.expect(200);
    eventually(TIMEOUT, "the other type is deactivated", async || {
        (deleted("Works") == 1).then_some(())
    })
    .await;
    assert!(
        !node
            .log()
            .contains("did not answer an actor's deactivation"),
        "it has waited for a time limit"
    );
    gate.open();
    eventually(TIMEOUT, "no actor is forgotten", async || {
        (deleted("Hangs") >= HANGING).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_node_raises_its_limit_of_open_files_and_its_app_keeps_the_old_one() {
    let setup = Setup::default().wrapped_by(&["prlimit", "--nofile=1000:4096"]);
    let node = setup
        .command(&[
            "sh",
            "-c",
            "echo \"the app may open $(ulimit -Sn) files\"; exec sleep 600",
        ])
        .spawn();
    node.wait_log("the app may open 1000 files", TIMEOUT).await;
    let limits =
        std::fs::read_to_string(format!("/proc/{}/limits", node.id())).expect("read the limits");
    let files = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))
        .expect("it lists open files");
    assert_eq!(files.split_whitespace().next(), Some("4096"));
}

/// A node with accounts and 32 MiB for bodies, and the ports at which a client needs no login.
struct ExposedNode {
    edge: IngressNode,
    nacos: SocketAddr,
    console: SocketAddr,
}

impl ExposedNode {
    async fn start(app: &App) -> Self {
        let nacos_port = nacos::free_port();
        let routes = json!({ "routes": { "/cats": "actor:Cat" } });
        let edge = IngressNode::start(&routes, |setup| {
            setup
                .app(app)
                .arg(format!("--nacos-port={nacos_port}"))
                .args(&["--max-body-memory=32Mi", "--registry-accounts"])
                .env("CALLBOARD_REGISTRY_ROOT_PASSWORD", ROOT_PASSWORD)
                .env("DAPR_API_TOKEN", "of-the-app")
        })
        .await;

        let entry = edge.node.get("/cluster/v1/console").send().await;
        let console_port = entry.expect(200).json()["port"].as_u64().expect("a port");
        Self {
            edge,
            nacos: (Ipv4Addr::LOCALHOST, nacos_port).into(),
            console: (Ipv4Addr::LOCALHOST, console_port as u16).into(),
        }
    }

    /// Writes state and calls an actor as the app, with bodies of 1 MB.
    async fn work_as_app(&self) {
        let node = &self.edge.node;
        let value = "x".repeat(1_000_000);
        node.post("/v1.0/state/statestore")
            .header("dapr-api-token", "of-the-app")
            .json(&json!([{ "key": "large", "value": value }]))
            .send()
            .await
            .expect(204);
        node.post("/v1.0/actors/Cat/felix/method/feed")
            .header("dapr-api-token", "of-the-app")
            .body(value)
            .send()
            .await
            .expect(200);
    }

    /// Returns the status of an actor call with a body of 1 MB through the ingress.
    async fn call_through_ingress(&self) -> u16 {
        let call = self.edge.post("/cats/tom/feed").body(vec![b'x'; 1_000_000]);
        call.send().await.status
    }

    async fn log_in(&self) -> String {
        let login = request(self.nacos, "POST", "/nacos/v1/auth/login")
            .body(format!("username=root&password={ROOT_PASSWORD}"));
        let response = login.send().await.expect(200).json();
        response["accessToken"]
            .as_str()
            .expect("a token")
            .to_owned()
    }
}

/// Opens a connection that declares a body, and sends only its first bytes.
async fn begin_upload(port: SocketAddr, path: &str, declared: usize, sent: usize) -> RawConnection {
    let mut connection = RawConnection::connect(port).await;
    let head =
        format!("POST {path} HTTP/1.1\r\nhost: {port}\r\ncontent-length: {declared}\r\n\r\n");
    // The node may have refused the request already.
    let _ = connection
        .write(&[head.as_bytes(), &vec![b'x'; sent]].concat())
        .await;
    connection
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_that_are_declared_and_never_sent_take_no_memory() {
    raise_own_limit();
    let app = App::hosting(&["Cat"]).await;
    let exposed = ExposedNode::start(&app).await;

    let mut uploads = Vec::new();
    for (port, path) in [
        (exposed.nacos, "/nacos/v1/cs/configs"),
        (exposed.console, "/login"),
        (exposed.edge.address(), "/cats/tom/feed"),
    ] {
        for number in 0..40 {
            // The small ones would fill what the large ones leave.
            let declared = if number < 20 { 4 << 20 } else { 1 << 19 };
            uploads.push(begin_upload(port, path, declared, 1).await);
        }
    }

    exposed.work_as_app().await;
    assert_eq!(exposed.call_through_ingress().await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn external_clients_that_fill_their_memory_leave_the_app_its_share_and_can_log_in() {
    let app = App::hosting(&["Cat"]).await;
    let exposed = ExposedNode::start(&app).await;

    let publication = format!(
        "/nacos/v1/cs/configs?accessToken={}",
        exposed.log_in().await
    );
    let mut uploads = Vec::new();
    for _ in 0..60 {
        for (port, path) in [
            (exposed.nacos, publication.as_str()),
            (exposed.edge.address(), "/cats/tom/feed"),
        ] {
            uploads.push(begin_upload(port, path, 500_001, 500_000).await);
        }
    }
    eventually(TIMEOUT, "the external share is full", async || {
        (exposed.call_through_ingress().await == 503).then_some(())
    })
    .await;

    exposed.work_as_app().await;
    exposed.log_in().await;

    drop(uploads);
    eventually(TIMEOUT, "the memory is free again", async || {
        (exposed.call_through_ingress().await == 200).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forms_of_nacos_without_a_login_fill_only_their_own_pool() {
    const PATH: &str = "/nacos/v1/cs/configs";
    raise_own_limit();
    let app = App::hosting(&["Cat"]).await;
    let exposed = ExposedNode::start(&app).await;
    let token = exposed.log_in().await;
    let form = format!(
        "dataId=a&content={}&accessToken={token}",
        "x".repeat(100_000)
    );
    let publish = async |path: &str| {
        let publication = request(exposed.nacos, "POST", path).body(form.clone());
        publication.send().await
    };

    let upload = async || begin_upload(exposed.nacos, PATH, 90_001, 90_000).await;
    let mut uploads = Vec::new();
    for _ in 0..320 {
        uploads.push(upload().await);
    }
    eventually(TIMEOUT, "the pool of the forms is full", async || {
        // A probe holds memory too. The node may refuse uploads for its sake, which leaves enough
        // for every later probe. So each attempt fills the pool further.
        uploads.push(upload().await);
        let response = publish(PATH).await;
        response.text().contains("too much memory").then_some(())
    })
    .await;

    assert_eq!(exposed.call_through_ingress().await, 200);
    publish(&format!("{PATH}?accessToken={token}"))
        .await
        .expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_call_from_another_ingress_reaches_an_owner_whose_external_share_is_full() {
    let _slot = Slot::for_cluster().await;
    let app = App::hosting(&["Cat"]).await;
    let routes = json!({ "routes": { "/cats": "actor:Cat" } });
    let owner = IngressNode::start(&routes, |setup| {
        setup
            .app(&app)
            .args(&["--max-body-size=1Mi", "--max-body-memory=2Mi"])
    })
    .await;
    let join = format!("--join={}", owner.node.peer());
    let gateway = IngressNode::start(&routes, |setup| setup.arg(join)).await;
    let call = async |edge: &IngressNode, bytes| {
        let request = edge.post("/cats/tom/feed").body(vec![b'x'; bytes]);
        request.send().await.status
    };
    eventually(TIMEOUT, "the gateway reaches the actor", async || {
        (call(&gateway, 20_000).await == 200).then_some(())
    })
    .await;

    // These are small, so they take a little more than the share of 1.5 MiB.
    let mut uploads = Vec::new();
    for _ in 0..110 {
        uploads.push(begin_upload(owner.address(), "/cats/tom/feed", 16_001, 16_000).await);
    }
    eventually(TIMEOUT, "the external share is full", async || {
        (call(&owner, 20_000).await == 503).then_some(())
    })
    .await;

    assert_ne!(call(&gateway, 20_000).await, 200);
    assert_eq!(call(&gateway, 10).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_body_is_read_only_after_a_login() {
    let app = App::hosting(&["Cat"]).await;
    let exposed = ExposedNode::start(&app).await;

    // These bodies never end, so only a refusal by the head can respond to them.
    let services = registry::path("microservices");
    for (port, path, status) in [
        (exposed.console, "/login", 401),
        (exposed.console, "/do/call", 401),
        (exposed.nacos, "/nacos/v1/auth/login", 401),
        (exposed.nacos, "/nacos/v1/ns/instance", 403),
        (exposed.nacos, "/nacos/v2/cs/config", 403),
        (exposed.nacos, services.as_str(), 401),
    ] {
        let mut upload = begin_upload(port, path, 100_000, 1).await;
        let outcome = upload.read_outcome(TIMEOUT).await;
        assert!(
            matches!(outcome, RawOutcome::Responded(found, _) if found == status),
            "{path}: {outcome:?}"
        );
    }

    let text = "x".repeat(100_000);
    let token = exposed.log_in().await;
    request(exposed.nacos, "POST", &services)
        .header("authorization", &format!("Bearer {token}"))
        .json(&json!({ "service": { "serviceName": "stock", "properties": { "text": text } } }))
        .send()
        .await
        .expect(200);
    // The clients of Nacos 1 put the token into the form.
    request(exposed.nacos, "POST", "/nacos/v1/cs/configs")
        .body(format!("dataId=a&content={text}&accessToken={token}"))
        .send()
        .await
        .expect(200);

    // Without a token, the node does not read far enough to find that the message has no name.
    let mut client = NacosClient::connect(exposed.nacos.port()).await;
    let refused = client
        .request("ConfigPublish", json!({ "content": text }))
        .await;
    assert_eq!(refused["errorCode"], 403, "{refused}");
    client.token = token;
    let config = json!({ "dataId": "b", "group": "DEFAULT_GROUP", "content": text });
    client.request_ok("ConfigPublish", config).await;
}
