//! The tests of the original registry, as requests to this one. A test's name begins with the
//! numbers of its lines in `tests/REGISTRY.md`.

use serde_json::{Value, json};

use super::test_client::TestClient;

mod finds;
mod govern;
mod instances;
mod parts;
mod services;

const NONE: Value = Value::Null;

/// Returns a string of this length.
fn filler(count: usize) -> String {
    "x".repeat(count)
}

/// Returns `object` extended with `fields`.
fn with_fields(mut object: Value, fields: Value) -> Value {
    let (Value::Object(all), Value::Object(fields)) = (&mut object, fields) else {
        panic!("both are objects")
    };
    all.extend(fields);
    object
}

impl TestClient {
    /// Sends requests and compares their error codes. An empty code means that the request must
    /// succeed.
    fn check<'c>(&mut self, cases: impl IntoIterator<Item = (&'c str, Value, &'c str)>) {
        for (line, body, code) in cases {
            let (status, response) = self.send(line, &body);
            let actual_code = response["errorCode"].as_str().unwrap_or_default();
            assert_eq!(
                (actual_code, status),
                (code, if code.is_empty() { 200 } else { 400 }),
                "{line} {body}: {response}"
            );
        }
    }

    /// Registers an instance with this id.
    fn register(&mut self, service_id: &str, instance_id: &str) {
        let instance = json!({
            "instanceId": instance_id,
            "hostName": "host",
            "endpoints": ["rest://10.0.0.1:8080"]
        });
        self.expect_ok(
            &format!("POST microservices/{service_id}/instances"),
            &json!({ "instance": instance }),
        );
    }
}
