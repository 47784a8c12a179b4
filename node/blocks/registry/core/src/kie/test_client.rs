//! Sends requests to a registry in memory.

use http::{Method, StatusCode, Uri};
use serde_json::Value;

use crate::answer::RegistryAnswer;
use crate::memory::MemoryRegistry;
use crate::request::RegistryRequest;

/// `line`: method and path, as `GET /v1/default/kie/kv`.
pub fn request(line: &str, body: &Value) -> RegistryRequest {
    let (method, path) = line.split_once(' ').unwrap();
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let (method, uri) = (
        method.parse::<Method>().unwrap(),
        path.parse::<Uri>().unwrap(),
    );
    RegistryRequest::new(
        &method,
        &uri,
        http::HeaderMap::new(),
        body.into(),
        1_700_000_000,
        7,
    )
}

pub fn send(registry: &mut MemoryRegistry, line: &str, body: &Value) -> RegistryAnswer {
    registry.run(&request(line, body)).0
}

/// The status and the JSON of the answer.
pub fn ask(registry: &mut MemoryRegistry, line: &str, body: &Value) -> (StatusCode, Value) {
    let answer = send(registry, line, body);
    (
        answer.status,
        serde_json::from_slice(&answer.body).unwrap_or(Value::Null),
    )
}

/// Creates a value and returns its id.
pub fn create(registry: &mut MemoryRegistry, body: &Value) -> String {
    let (status, created) = ask(registry, "POST /v1/default/kie/kv", body);
    assert_eq!(status, StatusCode::OK, "{created}");
    created["id"].as_str().unwrap().to_owned()
}
