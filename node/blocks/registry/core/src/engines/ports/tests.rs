//! The ports of engines: who gets which, and what a client sees there.

use http::HeaderMap;
use serde_json::{Value, json};

use super::*;
use crate::draft::encode;
use crate::memory::MemoryRegistry;
use crate::store::StoredRow;
use crate::v4::center::{RegistryNode, self_registration};

const ENGINES: &str = "/v2/p/enginemgr/engines";
const SERVICES: &str = "/v4/default/registry/microservices";

struct EngineClient {
    registry: MemoryRegistry,
    /// `None`: it asks at the port of the registry.
    port: Option<EnginePort>,
    domain: &'static str,
}

impl EngineClient {
    /// The engines `shop` and `bank` have the ports 1 and 2 of four.
    fn new() -> Self {
        let mut client = Self {
            registry: MemoryRegistry::default(),
            port: None,
            domain: "default",
        };
        client.registry.settings.engine_ports = Some(1..=4);
        assert_eq!(["shop", "bank"].map(|name| client.create(name)), [200; 2]);
        client
    }

    fn ask(&mut self, verb: &str, path: &str, body: Value) -> (u16, String) {
        let mut headers = HeaderMap::new();
        headers.insert("x-domain-name", self.domain.parse().unwrap());
        let mut request = RegistryRequest::new(
            &verb.parse().unwrap(),
            &path.parse().unwrap(),
            headers,
            encode(&body),
            1,
            0,
        );
        self.port.iter().for_each(|port| port.mark(&mut request));
        let (response, _) = self.registry.run(&request);
        (
            response.status.as_u16(),
            String::from_utf8_lossy(&response.body).into_owned(),
        )
    }

    fn get(&mut self, path: &str) -> String {
        let (status, text) = self.ask("GET", path, Value::Null);
        assert_eq!(status, 200, "{path}: {text}");
        text
    }

    fn create(&mut self, name: &str) -> u16 {
        self.ask("POST", ENGINES, json!({ "name": name })).0
    }

    fn add_node(&mut self, id: &str, endpoint: &str) {
        let endpoints = vec![endpoint.to_owned()];
        let node = RegistryNode {
            instance_id: id.into(),
            host_name: id.into(),
            endpoints,
            version: "1.0.0".into(),
        };
        assert_eq!(
            self.registry.run(&self_registration(&node, 1)).0.status,
            200
        );
    }

    fn url_of_shop(&mut self) -> Value {
        let detail: Value = serde_json::from_str(&self.get(&path_of("shop"))).unwrap();
        let urls = &detail["externalEntrypoint"]["serviceEndpoint"];
        assert_eq!(urls["kie"], urls["serviceCenter"]);
        urls["kie"]["masterEntrypoint"].clone()
    }

    fn plan(&self) -> EnginePortPlan {
        EnginePortPlan::from_store(&self.registry.store)
    }
}

fn port(engine: &str, number: u16) -> EnginePort {
    EnginePort {
        engine: engine.to_owned(),
        number,
    }
}

fn path_of(engine: &str) -> String {
    format!("{ENGINES}/{}", rows::id_for_name(engine))
}

#[test]
fn each_port_has_only_its_own_services_and_values() {
    let mut client = EngineClient::new();
    let places = [
        (None, "of-default"),
        (Some(port("shop", 1)), "of-shop"),
        (Some(port("bank", 2)), "of-bank"),
    ];
    for (port, name) in places.clone() {
        client.port = port;
        assert_eq!(
            client
                .ask("POST", SERVICES, json!({"service": {"serviceName": name}}))
                .0,
            200
        );
        assert_eq!(
            client
                .ask(
                    "POST",
                    "/v1/default/kie/kv",
                    json!({"key": name, "value": "1"})
                )
                .0,
            200
        );
    }
    for (port, own) in places.clone() {
        client.port = port;
        for path in [
            SERVICES,
            "/registry/v3/microservices",
            "/v1/default/kie/kv",
            "/pop/v1/sam/service/listAppServices?AppId=DEFAULT_GROUP&NacosNamespaceId=public",
            "/pop/v1/sam/service/listAppServices?NamespaceId=default",
        ] {
            let text = client.get(path);
            assert!(
                places
                    .iter()
                    .all(|(_, name)| text.contains(name) == (*name == own)),
                "{own}: {text}"
            );
        }
    }
    assert_eq!(client.ask("DELETE", &path_of("shop"), Value::Null).0, 403);
    for query in ["NamespaceId=shop", "AppId=default&NacosNamespaceId=shop"] {
        assert_eq!(
            client
                .ask(
                    "GET",
                    &format!("/pop/v1/sam/service/listAppServices?{query}"),
                    Value::Null
                )
                .0,
            403
        );
    }
    client.domain = "shop";
    assert_eq!(client.ask("GET", SERVICES, Value::Null).0, 403);
    client.port = None;
    assert!(client.get(SERVICES).contains("of-shop"));
}

#[test]
fn the_port_of_a_deleted_engine_leads_to_nothing_and_is_given_out_last() {
    let mut client = EngineClient::new();
    client.port = Some(port("shop", 1));
    assert_eq!(client.ask("DELETE", &path_of("shop"), Value::Null).0, 200);
    assert_eq!(client.ask("GET", SERVICES, Value::Null).0, 403);
    client.port = None;
    assert_eq!(
        ["shop", "cafe", "mill", "more"].map(|name| client.create(name)),
        [200, 200, 200, 400]
    );
    assert_eq!(
        client.plan().ports,
        [
            port("bank", 2),
            port("shop", 3),
            port("cafe", 4),
            port("mill", 1)
        ]
        .into()
    );
    client.port = Some(port("shop", 1));
    assert_eq!(client.ask("GET", SERVICES, Value::Null).0, 403);
}

#[test]
fn an_endpoint_is_at_a_node_that_has_the_port() {
    let mut client = EngineClient::new();
    assert_eq!(client.url_of_shop(), Value::Null);
    client.add_node("a", "rest://[fd00::1]:30100/?sslEnabled=true");
    client.add_node("b", "rest://127.0.0.1:30100/");
    assert_eq!(client.url_of_shop(), "http://127.0.0.1:1");
    client.registry.settings.closed_engine_ports.insert(1);
    assert_eq!(client.url_of_shop(), "https://[fd00::1]:1");
    client.add_node("c", "rest://127.0.0.1:30101/");
    assert_eq!(
        ["a", "b"].map(|id| shares_host(&client.registry.store, id)),
        [false, true]
    );
}

#[test]
fn a_client_that_discovers_the_nodes_stays_in_its_engine() {
    let mut client = EngineClient::new();
    client.add_node("a", "rest://10.0.0.1:30100/?sslEnabled=true");
    client.port = Some(port("bank", 2));
    for path in [
        "registry/health",
        "admin/clusters",
        "registry/instances?appId=default&serviceName=SERVICECENTER",
    ] {
        let text = client.get(&format!("/v4/default/{path}"));
        assert!(
            text.contains(r#"["rest://10.0.0.1:2/?sslEnabled=true"]"#),
            "{text}"
        );
    }
}

#[test]
fn restored_engines_without_a_port_to_themselves_get_one() {
    let mut client = EngineClient::new();
    client.registry.settings.engine_ports = Some(1..=5);
    for (name, more) in [("old", ""), ("twin", r#","port":1"#)] {
        let row = format!(
            r#"{{"name":"{name}","description":"","flavor":"","created":1,"last_job":1{more}}}"#
        );
        let key = rows::engine_key(&rows::id_for_name(name)).bytes().clone();
        client
            .registry
            .store
            .put(StoredRow::new(&key, 1, row.as_bytes()));
        client.registry.rows.rows.insert(key, (1, row.into()));
    }
    assert_eq!(client.plan().ports, [port("bank", 2)].into());
    client.registry.run(&repair_request(1));
    assert_eq!(
        client.plan().ports,
        [
            port("bank", 2),
            port("old", 3),
            port("shop", 4),
            port("twin", 5)
        ]
        .into()
    );
}
