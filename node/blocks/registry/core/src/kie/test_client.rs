//! Sends requests to a registry in memory.

use http::{Method, StatusCode, Uri};
use serde_json::Value;

use crate::memory::MemoryRegistry;
use crate::request::RegistryRequest;
use crate::response::HandlerResponse;

/// Builds a request. `line` has the method and the path, such as `GET /v1/default/kie/kv`.
pub fn request(line: &str, body: &Value) -> RegistryRequest {
    let (method, path) = line.split_once(' ').unwrap();
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let method = method.parse::<Method>().unwrap();
    let uri = path.parse::<Uri>().unwrap();

    RegistryRequest::new(
        &method,
        &uri,
        http::HeaderMap::new(),
        body.into(),
        1_700_000_000,
        7,
    )
}

pub fn send(registry: &mut MemoryRegistry, line: &str, body: &Value) -> HandlerResponse {
    registry.run(&request(line, body)).0
}

/// Sends a request, and returns the status and the JSON body of the response.
pub fn send_json(registry: &mut MemoryRegistry, line: &str, body: &Value) -> (StatusCode, Value) {
    let response = send(registry, line, body);
    (
        response.status,
        serde_json::from_slice(&response.body).unwrap_or(Value::Null),
    )
}

/// Creates a value and returns its id.
pub fn create(registry: &mut MemoryRegistry, body: &Value) -> String {
    let (status, created) = send_json(registry, "POST /v1/default/kie/kv", body);
    assert_eq!(status, StatusCode::OK, "{created}");
    created["id"].as_str().unwrap().to_owned()
}
