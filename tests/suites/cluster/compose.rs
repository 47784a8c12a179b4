//! Runs the command lines of a Compose project, each in namespaces of its own, as containers are.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use callboard_tests::app::App;
use callboard_tests::binary::callboard;
use callboard_tests::http::{TestRequest, request};
use callboard_tests::lan::{BRIDGE, Lan};
use callboard_tests::node::{Setup, set_home};
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

const PROJECT: &str = "
services:
  redis: {image: redis}
  mail: {image: mail}
  shop: {image: shop}
  shop-dapr:
    image: daprio/daprd
    command: [./daprd, -app-id, shop, -resources-path, ./components]
    volumes: ['./components:/components']
    network_mode: service:shop
  mail-dapr:
    image: daprio/daprd
    command: [./daprd, -app-id, mail, -resources-path, ./components, -dapr-grpc-port, '50002',
              -app-channel-address, mail, -app-port, '8080']
    volumes: ['./components:/components']
";
const COMPONENTS: &str = "
kind: Component
metadata: {name: events}
spec: {type: pubsub.redis, metadata: [{name: redisHost, value: 'redis:6379'}]}
---
kind: Component
metadata: {name: shared}
spec:
  type: state.redis
  metadata: [{name: redisHost, value: 'redis:6379'}, {name: keyPrefix, value: none}]
";
/// The services that run nodes, each with its host name, in the order of their namespaces.
const SERVICES: [(&str, &str); 3] = [
    ("shop-dapr", "shop"),
    ("mail-dapr", "mail-dapr"),
    ("callboard", "callboard"),
];
const SHOP: usize = 0;
const MAIL: usize = 1;
const STORAGE: usize = 2;

struct ComposeStage {
    lan: Lan,
    directory: TempDir,
    /// Each has a home directory, which is also the container's `/var/lib`.
    containers: Vec<Setup>,
    mail: App,
}

impl ComposeStage {
    async fn enter() -> Option<Self> {
        let lan = Lan::enter().await?;
        let directory = tempfile::tempdir().unwrap();
        let mut hosts = format!("127.0.0.1 localhost\n{BRIDGE} mail\n");
        let mut containers = Vec::new();
        for (index, (_, host)) in SERVICES.iter().enumerate() {
            containers.push(lan.attach(index, Setup::default()));
            hosts += &format!("{} {host}\n", Lan::address(index));
        }

        fs::create_dir(directory.path().join("components")).unwrap();
        for (name, text) in [
            ("compose.yaml", PROJECT),
            ("components/all.yaml", COMPONENTS),
            ("hosts", &hosts),
        ] {
            fs::write(directory.path().join(name), text).unwrap();
        }

        let mail = App::bind(json!({}), SocketAddr::new(BRIDGE, 8080)).await;
        let subscriptions =
            json!([{"pubsubname": "events", "topic": "orders", "route": "/orders"}]);
        mail.respond_with("/dapr/subscribe", 200, &subscriptions.to_string());
        mail.respond_with("/orders", 200, "");
        mail.respond_with("/greet", 200, "hello");
        Some(Self {
            lan,
            directory,
            containers,
            mail,
        })
    }

    /// Returns the image's entrypoint in a container, where the names of services resolve.
    fn entrypoint(&self, index: usize) -> Command {
        let home = self.containers[index].home();
        let mut command = Command::new("nsenter");
        command
            .arg(self.lan.nsenter_flag(index))
            .args(["unshare", "--mount", "sh", "-c"])
            .arg(r#"mount --bind hosts /etc/hosts && mount --bind ~ /var/lib && exec "$0" "$@""#)
            .arg(callboard())
            .current_dir(&self.directory)
            .env("CALLBOARD_DATA_DIR", "/var/lib/callboard");
        set_home(&mut command, home);
        command
    }

    /// Runs a command as `docker compose exec` does, and returns its output.
    fn exec(&self, index: usize, args: &[&str]) -> String {
        let output = self.entrypoint(index).args(args).output().unwrap();
        assert!(!output.stdout.is_empty(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Starts a service of the project with the fields of an override.
    fn up(&self, index: usize, fields: &Value) -> Process {
        let project: Value = serde_yaml_ng::from_str(PROJECT).unwrap();
        let (name, _) = SERVICES[index];
        let words = fields
            .get("command")
            .unwrap_or(&project["services"][name]["command"]);
        let variables = fields["environment"].as_object().unwrap();

        let mut command = self.entrypoint(index);
        command.args(words.as_array().unwrap().iter().filter_map(Value::as_str));
        for (name, value) in variables {
            let value = value.as_str().unwrap_or_else(|| from_user(name));
            let default = value
                .strip_suffix('}')
                .and_then(|rest| rest.split_once(":-"));
            command.env(name, default.map_or(value, |(_, default)| default));
        }
        Process::start(&mut command, &self.containers[index].home().join("log"))
    }

    async fn expect_calls_events_and_state_to_cross(&self) {
        assert_eq!(
            until_served(SHOP, "invoke/mail/method/greet").await,
            "hello"
        );

        for order in 0..5 {
            api(SHOP, "POST", "publish/events/orders")
                .json(&order)
                .send()
                .await
                .expect(204);
        }
        self.mail.wait_for(5, "/orders", TIMEOUT).await;

        api(SHOP, "POST", "state/shared")
            .json(&json!([{"key": "tea", "value": 3}]))
            .send()
            .await
            .expect(204);
        assert_eq!(until_served(MAIL, "state/shared/tea").await, "3");
    }
}

/// The value of a variable that Compose takes from the user's environment.
fn from_user(name: &str) -> &'static str {
    assert_eq!(name, "CALLBOARD_BUILT_IN");
    "true"
}

fn api(index: usize, method: &str, path: &str) -> TestRequest {
    request(
        SocketAddr::new(Lan::address(index), 3500),
        method,
        &format!("/v1.0/{path}"),
    )
}

/// Waits until a sidecar responds with success, and returns the body.
async fn until_served(index: usize, path: &str) -> String {
    eventually(TIMEOUT, path, async || {
        let response = api(index, "GET", path).try_send().await.ok()?;
        (response.status == 200 || response.status == 204).then(|| response.text())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_override_calls_events_and_state_cross_and_the_volume_keeps_the_data() {
    let Some(stage) = ComposeStage::enter().await else {
        return;
    };
    let file: Value = serde_yaml_ng::from_str(&stage.exec(STORAGE, &["compose"])).unwrap();
    assert_eq!(
        file["services"]["callboard"]["image"],
        concat!("callboard:", env!("CARGO_PKG_VERSION"))
    );
    let up =
        || [STORAGE, SHOP, MAIL].map(|index| stage.up(index, &file["services"][SERVICES[index].0]));

    let nodes = up();
    stage.expect_calls_events_and_state_to_cross().await;
    for mut node in nodes {
        assert!(!node.log().contains("is alone"), "{}", node.log());
        node.kill();
    }

    // New containers have only the named volume.
    assert_eq!(
        file["services"]["callboard"]["volumes"],
        json!(["callboard-data:/var/lib/callboard"])
    );
    for index in [SHOP, MAIL] {
        fs::remove_dir_all(stage.containers[index].home().join("callboard")).unwrap();
    }
    let _nodes = up();
    assert_eq!(until_served(MAIL, "state/shared/tea").await, "3");
    assert_eq!(
        until_served(SHOP, "invoke/mail/method/greet").await,
        "hello"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_says_that_it_is_alone_until_another_joins_its_host() {
    let Some(stage) = ComposeStage::enter().await else {
        return;
    };
    let is_listed = || stage.exec(SHOP, &["status"]).contains("sidecar-alone");

    let token = stage.exec(SHOP, &["token", "--generate"]);
    let service = |host: &str, join: &str| {
        json!({"environment": {
            "CALLBOARD_ADVERTISE": host, "CALLBOARD_JOIN": join,
            "CALLBOARD_JOIN_TOKEN": token.trim(), "CALLBOARD_BUILT_IN": "true",
        }})
    };
    let shop = stage.up(SHOP, &service("shop", ""));
    until_served(SHOP, "healthz").await;
    eventually(TIMEOUT, "the problem", async || is_listed().then_some(())).await;
    assert!(
        shop.log().contains("another host (events, shared)"),
        "{}",
        shop.log()
    );

    let _mail = stage.up(MAIL, &service("mail-dapr", "shop"));
    stage.expect_calls_events_and_state_to_cross().await;
    eventually(TIMEOUT, "its end", async || (!is_listed()).then_some(())).await;
}
