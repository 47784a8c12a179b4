//! Builds the requests with which `registry` measures a service registry, in the v4 API of
//! ServiceComb.
//!
//! For each instance count that is measured there is one service, a *provider*, with that many
//! instances.

use std::net::SocketAddr;

use bytes::Bytes;
use clap::ValueEnum;
use serde_json::{Value, json};

use crate::http;
use crate::scenario::SidecarTarget;
use crate::wire::PreparedRequest;

/// The number of services that are registered again and that get new instances.
const EXISTING_SERVICES: usize = 100;
/// How many services or instances a run registers at most. More might exceed a registry's quota for
/// one tenant.
const MAX_REGISTRATIONS: usize = 15_000;
/// How many services one request removes.
const REMOVAL_BATCH_SIZE: usize = 100;

/// One kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RegistryCall {
    /// A new service.
    Register,
    /// A new instance.
    RegisterInstance,
    /// A service that is already registered, as after the restart of an instance.
    RegisterAgain,
    Heartbeat,
    Find,
    /// The client already has the current revision, so the response is 304.
    FindUnchanged,
}

impl RegistryCall {
    /// Returns the instance counts to measure this call with, or a single `None` if it does not
    /// depend on the count.
    pub fn instance_counts(self, instances: &[u16]) -> Vec<Option<u16>> {
        match self {
            Self::Register | Self::RegisterInstance | Self::RegisterAgain => vec![None],
            Self::Heartbeat | Self::Find | Self::FindUnchanged => {
                instances.iter().copied().map(Some).collect()
            }
        }
    }

    /// The name in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::RegisterInstance => "register-instance",
            Self::RegisterAgain => "register-again",
            Self::Heartbeat => "heartbeat",
            Self::Find => "find",
            Self::FindUnchanged => "find-unchanged",
        }
    }

    /// Whether each request registers a new service or instance. These requests must not be sent
    /// twice.
    pub const fn creates_record(self) -> bool {
        match self {
            Self::Register | Self::RegisterInstance => true,
            Self::RegisterAgain | Self::Heartbeat | Self::Find | Self::FindUnchanged => false,
        }
    }
}

/// A registry, and the tenant that only this measurement uses.
#[derive(Debug, Clone)]
pub struct RegistryTarget {
    pub address: SocketAddr,
    token: Option<String>,
    /// The tenant, which ServiceComb calls a domain.
    domain: String,
}

impl RegistryTarget {
    pub fn new(target: &SidecarTarget) -> Self {
        Self {
            address: target.dapr,
            token: target.token.clone(),
            domain: format!("bench-{}", target.run_id),
        }
    }

    /// Builds the requests that register what the measurement needs: first services, then
    /// instances.
    pub fn setup_requests(
        &self,
        instances: &[u16],
    ) -> (Vec<PreparedRequest>, Vec<PreparedRequest>) {
        let names = (0..EXISTING_SERVICES)
            .map(existing_service_name)
            .chain(instances.iter().map(|instances| provider_name(*instances)));
        let services = names
            .map(|name| self.register(&name, Some(&name)))
            .collect();

        let ids = instances
            .iter()
            .flat_map(|count| (0..*count).map(|number| (provider_name(*count), number)));
        let instances = ids
            .map(|(service, number)| self.register_instance(&service, Some(&instance_id(number))));
        (services, instances.collect())
    }

    /// Builds the requests of a run. `connections` makes the names of new services differ from
    /// those of other runs.
    pub fn requests(
        &self,
        call: RegistryCall,
        instances: u16,
        connections: u16,
    ) -> Vec<PreparedRequest> {
        match call {
            RegistryCall::Register => (0..MAX_REGISTRATIONS)
                .map(|number| self.register(&format!("new-{connections}-{number}"), None))
                .collect(),
            RegistryCall::RegisterInstance => (0..MAX_REGISTRATIONS)
                .map(|number| {
                    self.register_instance(&existing_service_name(number % EXISTING_SERVICES), None)
                })
                .collect(),
            RegistryCall::RegisterAgain => (0..EXISTING_SERVICES)
                .map(|number| self.register(&existing_service_name(number), None))
                .collect(),
            RegistryCall::Heartbeat => (0..instances)
                .map(|number| self.heartbeat(instances, number))
                .collect(),
            RegistryCall::Find | RegistryCall::FindUnchanged => {
                let no_revision = "";
                vec![self.find(instances, no_revision).into()]
            }
        }
    }

    fn register(&self, name: &str, id: Option<&str>) -> PreparedRequest {
        let service = json!({
            "serviceId": id, "appId": "bench", "serviceName": name, "version": "1.0.0",
            "level": "BACK",
            "description": "a service of callboard bench", "status": "UP", "registerBy": "SDK",
            "framework": {"name": "servicecomb-java-chassis", "version": "2.8.30"},
            "schemas": ["orders", "payments"],
            "properties": {"team": "bench", "allowCrossApp": "false"},
        });
        self.request("POST", "microservices", &json!({ "service": service }))
            .into()
    }

    /// Builds the registration of an instance of about 400 bytes. Its lease is longer than the
    /// measurement, so it needs no heartbeats.
    fn register_instance(&self, service: &str, id: Option<&str>) -> PreparedRequest {
        let instance = json!({
            "instanceId": id, "hostName": "bench-host-0001", "status": "UP",
            "endpoints": ["rest://10.0.0.1:8080?sslEnabled=false", "highway://10.0.0.1:7070"],
            "properties": {"zone": "a", "weight": "100"},
            "healthCheck": {"mode": "push", "interval": 600, "times": 3},
            "dataCenterInfo": {"name": "bench", "region": "north", "availableZone": "north-1"},
        });
        self.request(
            "POST",
            &format!("microservices/{service}/instances"),
            &json!({ "instance": instance }),
        )
        .into()
    }

    fn heartbeat(&self, instances: u16, number: u16) -> PreparedRequest {
        let path = format!(
            "microservices/{}/instances/{}/heartbeat",
            provider_name(instances),
            instance_id(number)
        );
        self.request("PUT", &path, &Value::Null).into()
    }

    /// Builds a request that finds the service that has this number of instances. `revision` is the
    /// one that the client already has.
    pub fn find(&self, instances: u16, revision: &str) -> Bytes {
        let name = provider_name(instances);
        let path =
            format!("instances?appId=bench&serviceName={name}&version=0.0.0%2B&rev={revision}");
        self.request("GET", &path, &Value::Null)
    }

    /// Builds the batch form of [`Self::find`], whose response has the revision in its body.
    pub fn revision_query(&self, instances: u16) -> Bytes {
        let service = json!({ "appId": "bench", "serviceName": provider_name(instances), "version": "0.0.0+" });
        self.request(
            "POST",
            "instances/action?type=query",
            &json!({ "services": [{ "service": service }] }),
        )
    }

    /// Builds a request that lists every service of the measurement.
    pub fn list(&self) -> Bytes {
        self.request("GET", "microservices", &Value::Null)
    }

    /// Builds the requests that remove all services in a response to [`Self::list`].
    pub fn removal_requests(&self, list: &Value) -> Vec<PreparedRequest> {
        let services = list["services"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        let ids: Vec<&Value> = services
            .iter()
            .map(|service| &service["serviceId"])
            .collect();

        let removal = |ids| {
            self.request(
                "DELETE",
                "microservices",
                &json!({ "serviceIds": ids, "force": true }),
            )
        };
        ids.chunks(REMOVAL_BATCH_SIZE)
            .map(|ids| removal(ids).into())
            .collect()
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> Bytes {
        let mut headers = vec![
            ("content-type", "application/json"),
            ("x-domain-name", &*self.domain),
        ];
        headers.extend(self.token.as_deref().map(|token| ("dapr-api-token", token)));
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };

        let path = format!("/v4/default/registry/{path}");
        http::request(
            method,
            &path,
            &self.address.to_string(),
            &headers,
            body.as_bytes(),
        )
    }
}

/// The name and id of a service that is registered again.
fn existing_service_name(number: usize) -> String {
    format!("again-{number}")
}

/// The name and id of the service with this number of instances.
fn provider_name(instances: u16) -> String {
    format!("provider-{instances}")
}

fn instance_id(number: u16) -> String {
    format!("instance-{number}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn target() -> RegistryTarget {
        RegistryTarget {
            address: "127.0.0.1:30100".parse().unwrap(),
            token: None,
            domain: "d".to_owned(),
        }
    }

    fn text(request: &PreparedRequest) -> String {
        match request {
            PreparedRequest::Http(bytes) => String::from_utf8(bytes.to_vec()).unwrap(),
            other @ (PreparedRequest::Grpc(_) | PreparedRequest::Nats(_)) => panic!("{other:?}"),
        }
    }

    #[test]
    fn every_service_is_registered_once() {
        let target = target();
        let texts =
            [1, 64].map(|connections| target.requests(RegistryCall::Register, 1, connections));
        let bodies: BTreeSet<String> = texts.iter().flatten().map(text).collect();
        assert_eq!(bodies.len(), 2 * MAX_REGISTRATIONS);
    }

    #[test]
    fn heartbeats_are_for_the_instances_that_were_prepared() {
        let target = target();
        let (_, instances) = target.setup_requests(&[3]);
        let beats = target.requests(RegistryCall::Heartbeat, 3, 64);
        assert_eq!((instances.len(), beats.len()), (3, 3));
        for (number, (instance, beat)) in instances.iter().zip(&beats).enumerate() {
            assert!(
                text(instance).contains(&format!(r#""instanceId":"instance-{number}""#)),
                "{}",
                text(instance)
            );
            let path = format!(
                "PUT /v4/default/registry/microservices/provider-3/instances/instance-{number}/heartbeat "
            );
            assert!(text(beat).starts_with(&path), "{}", text(beat));
        }
    }

    #[test]
    fn all_services_are_removed() {
        let services: Vec<_> = (0..=REMOVAL_BATCH_SIZE)
            .map(|number| json!({ "serviceId": number.to_string() }))
            .collect();
        let removals = target().removal_requests(&json!({ "services": services }));
        assert_eq!(removals.len(), 2);
        assert!(
            text(&removals[1]).contains(r#""serviceIds":["100"]"#),
            "{}",
            text(&removals[1])
        );
        assert!(target().removal_requests(&json!({})).is_empty());
    }
}
