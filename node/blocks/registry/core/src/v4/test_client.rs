//! Sends requests to a registry in memory, for the tests of this API.

use http::header::HeaderMap;
use serde_json::Value;

use crate::memory::MemoryRegistry;
use crate::names::through_sidecar;
use crate::store::RowChange;
use crate::{HandlerResponse, RegistryRequest, SidecarCaller};

/// An in-memory registry with a client that remembers the last response.
#[derive(Default)]
pub struct TestClient {
    pub registry: MemoryRegistry,
    /// The time of the next request, in seconds.
    pub now: i64,
    /// The headers sent with every request.
    pub headers: HeaderMap,
    /// The app whose sidecar receives the requests.
    pub app: Option<SidecarCaller>,
    pub last_response: Option<HandlerResponse>,
    /// The rows that the last request changed.
    pub changes: Vec<RowChange>,
    request_count: u64,
}

impl TestClient {
    /// Sends a request such as `GET microservices`, and returns status and body. A null `body` is
    /// sent as an empty one.
    pub fn send(&mut self, line: &str, body: &Value) -> (u16, Value) {
        let text = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        self.send_text(line, &text)
    }

    /// Sends a request like [`TestClient::send`], but with any text as its body.
    pub fn send_text(&mut self, line: &str, body: &str) -> (u16, Value) {
        let (method, path) = line.split_once(' ').unwrap();
        let path = if path.starts_with('/') {
            path.to_owned()
        } else {
            format!("/v4/default/registry/{path}")
        };

        self.request_count += 1;
        let (method, uri) = (method.parse().unwrap(), path.parse().unwrap());
        let body = body.to_owned().into();
        let request = RegistryRequest::new(
            &method,
            &uri,
            self.headers.clone(),
            body,
            self.now,
            self.request_count,
        );
        let request = self.app.iter().fold(request, through_sidecar);

        let (response, changes) = self.registry.run(&request);
        self.changes = changes;
        let body = serde_json::from_slice(&response.body).unwrap_or(Value::Null);
        let status = response.status.as_u16();
        self.last_response = Some(response);
        (status, body)
    }

    /// Sends a request that must succeed, and returns the response body.
    pub fn expect_ok(&mut self, line: &str, body: &Value) -> Value {
        let (status, response) = self.send(line, body);
        assert_eq!(status, 200, "{line}: {response}");
        response
    }

    /// Sends a request that must be refused, and returns the error code.
    pub fn expect_refusal(&mut self, line: &str, body: &Value) -> String {
        let (_, response) = self.send(line, body);
        response["errorCode"]
            .as_str()
            .unwrap_or_else(|| panic!("{line} succeeds: {response}"))
            .to_owned()
    }

    /// Creates a service with this name and version, and returns its id.
    pub fn create(&mut self, name: &str, version: &str) -> String {
        let body = serde_json::json!({ "service": { "serviceName": name, "version": version } });
        self.expect_ok("POST microservices", &body)["serviceId"]
            .as_str()
            .unwrap()
            .to_owned()
    }
}
