//! Helpers that set up services and instances for tests of instance discovery.

use http::HeaderValue;
use serde_json::{Value, json};

use super::test_client::TestClient;
use crate::model::MicroServiceInstance;
use crate::tenant::Tenant;

pub fn tenant() -> Tenant {
    Tenant {
        domain: "default".to_owned(),
        project: "default".to_owned(),
    }
}

impl TestClient {
    /// Creates a service with these fields, and returns its id.
    pub fn create_with(&mut self, service: Value) -> String {
        let response = self.expect_ok("POST microservices", &json!({ "service": service }));
        response["serviceId"].as_str().unwrap().to_owned()
    }

    /// Writes an instance whose host has this name.
    pub fn put_instance(&mut self, service_id: &str, instance_id: &str, host_name: &str) {
        let [service_id, instance_id, host_name] =
            [service_id, instance_id, host_name].map(str::to_owned);
        let instance = MicroServiceInstance {
            service_id,
            instance_id,
            host_name,
            ..MicroServiceInstance::default()
        };

        self.changes = self.registry.write(|draft| {
            draft.put(
                &tenant().instance(&instance.service_id, &instance.instance_id),
                &instance,
            );
            draft.put(&tenant().instance_change(&instance.service_id), &());
        });
    }

    pub fn delete_instance(&mut self, service_id: &str, instance_id: &str) {
        self.changes = self.registry.write(|draft| {
            draft.delete(&tenant().instance(service_id, instance_id));
            draft.put(&tenant().instance_change(service_id), &());
        });
    }

    /// Sends the next requests on behalf of this service, or anonymously if the id is empty.
    pub fn call_as(&mut self, consumer_id: &str) {
        self.headers
            .insert("x-consumerid", HeaderValue::from_str(consumer_id).unwrap());
    }

    /// Sends a request, and returns the ids of the instances in the response, in order.
    pub fn find_instance_ids(&mut self, line: &str) -> Vec<String> {
        instance_ids(&self.expect_ok(line, &Value::Null))
    }

    /// The revision of the last response.
    pub fn revision(&self) -> String {
        self.last_response.as_ref().unwrap().headers["x-resource-revision"]
            .to_str()
            .unwrap()
            .to_owned()
    }
}

pub fn instance_ids(response: &Value) -> Vec<String> {
    let instances = response["instances"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    instances
        .iter()
        .map(|instance| instance["instanceId"].as_str().unwrap().to_owned())
        .collect()
}
