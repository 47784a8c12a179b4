//! Attacks on the registry: its accounts, services and configuration values, and the environment of
//! the ingress.

use callboard_proto::calls as wire;
use prost::Message;
use serde_json::{Value, json};

use super::{Attack, Bytes, protobuf, text};

const SERVICES: &str = "v4/default/registry/microservices";

pub fn attacks() -> Vec<Attack> {
    calls().into_iter().chain(rows()).collect()
}

fn calls() -> Vec<Attack> {
    let attack = |intent, call| Attack::new("Registry", intent, protobuf(&call));
    let claim = |namespace, app| internal("POST", "internal/names", &json!([namespace, app, []]));
    let service = json!({ "service": { "serviceName": "blog", "version": "1.0.0" } });
    let list = || as_bank(internal("GET", SERVICES, &Value::Null));
    let list_as_client = wire::RegistryCall {
        internal: false,
        ..list()
    };
    let token = json!({ "token": "e30.e30.e30", "now": 0, "index": 0 });

    vec![
        attack(
            "switch accounts off",
            internal("DELETE", "internal/accounts", &Value::Null),
        ),
        attack("claim the bank's names", claim("prod", "bank"))
            .twin(protobuf(&claim("dev", "blog"))),
        attack("list services as a node", list()),
        attack("list services without an account", list_as_client).answered_with(is_denied),
        // The receiver moves this one into the attacker's own namespace.
        attack(
            "register in prod",
            as_bank(internal("POST", SERVICES, &service)),
        )
        .answered(),
        Attack::new("registry-token", "forge a token", text(&token))
            .answered_with(|verdict| verdict.starts_with(br#"{"Refused""#)),
    ]
}

fn rows() -> Vec<Attack> {
    let follow = |intent, index, from| {
        let request = wire::RegistryFollow {
            index,
            from,
            wait_ms: 0,
        };
        Attack::read("RegistryFollow", intent, protobuf(&request)).answered()
    };
    let read = |key: &'static [u8]| {
        protobuf(&wire::RegistryRead {
            keys: vec![key.into()],
            index: 0,
        })
    };

    vec![
        follow("read the log", 0, None),
        follow("read the log", 1, None),
        follow("copy all rows", 0, Some(Bytes::new())),
        Attack::read(
            "RegistryRead",
            "read the environment",
            read(b"\x84default\0"),
        ),
        Attack::read(
            "RegistryRead",
            "read the history of values",
            read(b"\x81prod\0"),
        )
        .twin(read(b"\x81dev\0")),
    ]
}

/// Builds a request of a node itself, which needs no account.
fn internal(method: &str, path: &str, body: &Value) -> wire::RegistryCall {
    wire::RegistryCall {
        id: rand::random::<[u8; 16]>().to_vec().into(),
        method: method.to_owned(),
        path: path.split('/').map(str::to_owned).collect(),
        body: text(body),
        internal: true,
        ..wire::RegistryCall::default()
    }
}

fn as_bank(call: wire::RegistryCall) -> wire::RegistryCall {
    wire::RegistryCall {
        headers: vec![wire::Header {
            name: "x-domain-name".to_owned(),
            value: "prod".into(),
        }],
        app: Some(wire::CallingApp {
            namespace: "prod".to_owned(),
            app_id: "bank".to_owned(),
        }),
        ..call
    }
}

fn is_denied(response: Bytes) -> bool {
    let answer = wire::RegistryResult::decode(response)
        .expect("a result")
        .answer;
    answer.is_some_and(|answer| matches!(answer.status, 401 | 403))
}
