//! Builds the requests with which a node registers its app as a service, so that clients of the
//! registry find an app that has no registry SDK.

use std::collections::BTreeMap;

use serde_json::json;

use super::contracts::text_digest;
use super::schemas::SUMMARY_HEADER;
use super::validate::node_host_name;
use crate::model::{CALLBOARD, SIDECAR};
use crate::request::{RegistryRequest, Verb};
use crate::response::HandlerResponse;
use crate::tenant::Tenant;

/// The version under which every app is registered, because apps have none of their own.
const VERSION: &str = "1.0.0";

/// The status of an instance that a node registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegisteredStatus {
    /// Clients call the app.
    Up,
    /// The app is not healthy.
    Down,
    /// The app is healthy, but only nodes can call it.
    OutOfService,
}

impl RegisteredStatus {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Up => "UP",
            Self::Down => "DOWN",
            Self::OutOfService => "OUTOFSERVICE",
        }
    }
}

/// The app of a node, as clients of the registry see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SidecarApp {
    /// Domain and project of `--registry-scope`.
    pub tenant: Tenant,
    /// The environment of `--registry-scope`, or empty if it has none.
    pub environment: String,
    /// The application of `--registry-scope`, which ServiceComb calls `appId`.
    pub application: String,
    /// The app id of the node, which is the name of the service.
    pub name: String,
    /// The id of the instance, which is stable across restarts of the node.
    pub instance_id: String,
    /// The name of the node. The registry stores its first 64 characters.
    pub host_name: String,
    /// The app's address, such as `rest://10.0.0.1:8080`. `None` if only nodes call the app.
    pub endpoint: Option<String>,
    /// The properties from `--app-metadata`.
    pub properties: BTreeMap<String, String>,
}

impl SidecarApp {
    /// The status that the registry shows. Clients call only instances that are up.
    pub fn status(&self, is_healthy: bool) -> RegisteredStatus {
        match (is_healthy, &self.endpoint) {
            (false, _) => RegisteredStatus::Down,
            (true, None) => RegisteredStatus::OutOfService,
            (true, Some(_)) => RegisteredStatus::Up,
        }
    }

    /// Builds the request that registers the app, which also serves as its heartbeat.
    ///
    /// `now` is in seconds since the Unix epoch.
    pub fn registration(&self, status: RegisteredStatus, now: i64) -> RegistryRequest {
        let body = json!({
            "service": {
                "environment": self.environment,
                "appId": self.application,
                "serviceName": self.name,
                "version": VERSION,
                "registerBy": SIDECAR,
                "framework": { "name": CALLBOARD, "version": env!("CARGO_PKG_VERSION") },
            },
            "instances": [{
                "instanceId": self.instance_id,
                "hostName": node_host_name(&self.host_name),
                "endpoints": Vec::from_iter(&self.endpoint),
                "status": status.as_str(),
                "properties": self.properties,
                "healthCheck": { "mode": "push", "interval": 30, "times": 3 },
            }],
        });

        let path = ["v4", &self.tenant.project, "registry", "microservices"];
        RegistryRequest::internal(
            Verb::Post,
            &path,
            &self.tenant.domain,
            body.to_string(),
            now,
        )
    }
}

/// The contract of an app, an OpenAPI document. It has the name of the app.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SidecarContract {
    name: String,
    text: String,
    summary: String,
}

impl SidecarContract {
    /// Creates the contract of the app `name`. Its summary is the digest of `text`.
    pub fn new(name: &str, text: String) -> Self {
        Self {
            name: name.to_owned(),
            summary: text_digest(&text),
            text,
        }
    }

    /// Builds the request that checks whether the service has a contract of this name.
    pub fn existence_request(
        &self,
        tenant: &Tenant,
        service_id: &str,
        now: i64,
    ) -> RegistryRequest {
        let path = ["v4", &tenant.project, "registry", "existence"];
        let mut request = RegistryRequest::internal(Verb::Get, &path, &tenant.domain, "", now);

        let query = [
            ("type", "schema"),
            ("serviceId", service_id),
            ("schemaId", &self.name),
        ];
        request.query = query
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        request
    }

    /// Whether the response to [`SidecarContract::existence_request`] shows that this text is
    /// already stored.
    pub fn is_confirmed_by(&self, response: &HandlerResponse) -> bool {
        response.status.is_success()
            && response
                .headers
                .get(SUMMARY_HEADER)
                .is_some_and(|summary| summary == &*self.summary)
    }

    /// Builds the request that uploads this contract to the service.
    pub fn upload_request(&self, tenant: &Tenant, service_id: &str, now: i64) -> RegistryRequest {
        let path = [
            "v4",
            &tenant.project,
            "registry",
            "microservices",
            service_id,
            "schemas",
            &self.name,
        ];
        let body = json!({ "schema": self.text, "summary": self.summary });
        RegistryRequest::internal(Verb::Put, &path, &tenant.domain, body.to_string(), now)
    }
}

/// Builds the request that sets the status of an instance. `now` is in seconds since the Unix
/// epoch.
pub fn change_status(
    tenant: &Tenant,
    [service_id, instance_id]: [&str; 2],
    status: RegisteredStatus,
    now: i64,
) -> RegistryRequest {
    let path = [
        "v4",
        &tenant.project,
        "registry",
        "microservices",
        service_id,
        "instances",
        instance_id,
        "status",
    ];

    let mut request = RegistryRequest::internal(Verb::Put, &path, &tenant.domain, "", now);
    request
        .query
        .push(("value".to_owned(), status.as_str().to_owned()));
    request
}

/// Builds the request that removes an instance but not its service. `now` is in seconds since the
/// Unix epoch.
pub fn unregister(
    tenant: &Tenant,
    [service_id, instance_id]: [&str; 2],
    now: i64,
) -> RegistryRequest {
    let path = [
        "v4",
        &tenant.project,
        "registry",
        "microservices",
        service_id,
        "instances",
        instance_id,
    ];
    RegistryRequest::internal(Verb::Delete, &path, &tenant.domain, "", now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::draft::Draft;
    use crate::memory::MemoryRegistry;
    use crate::v4::callable::{CallableService, find_callable};
    use crate::v4::center::registry_tenant;
    use crate::v4::test_client::TestClient;

    fn app(endpoint: Option<&str>) -> SidecarApp {
        SidecarApp {
            properties: BTreeMap::new(),
            tenant: registry_tenant(),
            environment: String::new(),
            application: "default".to_owned(),
            name: "cats".to_owned(),
            instance_id: "n1-8080".to_owned(),
            host_name: "n1".to_owned(),
            endpoint: endpoint.map(str::to_owned),
        }
    }

    /// Registers the app, and returns the id of its service.
    fn register(client: &mut TestClient, app: &SidecarApp, status: RegisteredStatus) -> String {
        let (response, _) = client.registry.run(&app.registration(status, 1));
        let response: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
        response["serviceId"].as_str().unwrap().to_owned()
    }

    #[test]
    fn an_app_is_a_service_whose_instance_comes_changes_and_goes() {
        let mut client = TestClient::default();
        let app = app(Some("rest://10.0.0.1:8080"));
        let service_id = register(&mut client, &app, RegisteredStatus::Down);
        let names = [&*service_id, "n1-8080"];
        let (_, changes) = client
            .registry
            .run(&app.registration(RegisteredStatus::Down, 2));
        assert!(changes.is_empty(), "it is a heartbeat");
        let statuses = |client: &mut TestClient| {
            let found = client.expect_ok(
                "GET /v4/default/registry/instances?appId=default&serviceName=cats&version=0+",
                &json!({}),
            );
            found["instances"].as_array().map(|all| {
                all.iter()
                    .map(|one| one["status"].clone())
                    .collect::<Vec<_>>()
            })
        };
        assert_eq!(statuses(&mut client), Some(vec!["DOWN".into()]));
        for (status, shown) in [
            (app.status(true), "UP"),
            (RegisteredStatus::OutOfService, "OUTOFSERVICE"),
        ] {
            client
                .registry
                .run(&change_status(&app.tenant, names, status, 3));
            assert_eq!(statuses(&mut client), Some(vec![shown.into()]));
        }
        let contract = SidecarContract::new("cats", "openapi: 3.0.0".to_owned());
        let is_shown = |client: &mut TestClient| {
            contract.is_confirmed_by(
                &client
                    .registry
                    .run(&contract.existence_request(&app.tenant, names[0], 3))
                    .0,
            )
        };
        assert!(!is_shown(&mut client));
        client
            .registry
            .run(&contract.upload_request(&app.tenant, names[0], 3));
        assert!(is_shown(&mut client));
        let schemas = client.expect_ok(
            &format!(
                "GET /v4/default/registry/microservices/{}/schemas",
                names[0]
            ),
            &json!({}),
        );
        assert_eq!(schemas["schemas"][0]["schemaId"], "cats");
        client.registry.run(&unregister(&app.tenant, names, 4));
        assert_eq!(
            statuses(&mut client).unwrap_or_default(),
            Vec::<serde_json::Value>::new()
        );
        client.expect_ok(
            &format!("DELETE microservices/{}?force=1", names[0]),
            &json!({}),
        );
        client
            .registry
            .run(&app.registration(RegisteredStatus::Up, 5));
        assert!(
            !is_shown(&mut client),
            "the contract is gone with the former service of the same id"
        );
    }

    #[test]
    fn the_app_of_a_node_with_a_long_name_is_registered() {
        let app = SidecarApp {
            host_name: "ñ".repeat(128),
            ..app(None)
        };
        register(&mut TestClient::default(), &app, RegisteredStatus::Up);
    }

    #[test]
    fn an_app_in_production_can_get_a_new_contract() {
        let mut client = TestClient::default();
        let app = SidecarApp {
            environment: "production".to_owned(),
            ..app(None)
        };
        let service_id = register(&mut client, &app, RegisteredStatus::Up);
        for text in ["openapi: 3.0.0", "openapi: 3.1.0"] {
            let contract = SidecarContract::new("cats", text.to_owned());
            client
                .registry
                .run(&contract.upload_request(&app.tenant, &service_id, 2));
            assert!(
                contract.is_confirmed_by(
                    &client
                        .registry
                        .run(&contract.existence_request(&app.tenant, &service_id, 2))
                        .0
                )
            );
        }
    }

    #[test]
    fn an_app_that_clients_cannot_call_is_never_up() {
        let statuses = [true, false].map(|is_healthy| app(None).status(is_healthy));
        assert_eq!(
            statuses,
            [RegisteredStatus::OutOfService, RegisteredStatus::Down]
        );
    }

    #[test]
    fn no_other_service_takes_the_calls_of_an_app_that_restarts() {
        let mut client = TestClient::default();
        let app = app(None);
        let service_id = register(&mut client, &app, RegisteredStatus::Up);
        let instances = format!("microservices/{service_id}/instances");
        let other = json!({ "instance": { "instanceId": "b", "hostName": "b", "endpoints": ["rest://b:1"] } });
        let called = |client: &TestClient| {
            let draft = Draft::new(&client.registry.store, &|_| None, 0);
            find_callable(
                &app.tenant,
                ["", "default", "cats"],
                ("default", "web"),
                &draft,
            )
            .unwrap()
        };
        client.expect_ok(&format!("POST {instances}"), &other);
        client
            .registry
            .run(&unregister(&app.tenant, [&service_id, "n1-8080"], 2));
        assert_eq!(
            called(&client),
            CallableService::ProvidedByNodes,
            "only nodes serve the app"
        );
        client.expect_ok(&format!("DELETE {instances}/b"), &json!(null));
        client.expect_ok(&format!("POST {instances}"), &other);
        assert_eq!(
            called(&client),
            CallableService::ProvidedByNodes,
            "also when the app has had no instance"
        );
        let versions = ["0.9.0", "2.0.0"].map(|version| client.create("cats", version));
        for id in &versions {
            client.expect_ok(&format!("POST microservices/{id}/instances"), &other);
        }
        assert_eq!(
            called(&client),
            CallableService::ProvidedByNodes,
            "no other version takes its place"
        );
        client.expect_ok(
            &format!("DELETE microservices/{service_id}?force=true"),
            &json!(null),
        );
        assert!(
            matches!(called(&client), CallableService::Found(_)),
            "the name is free"
        );
    }

    #[test]
    fn an_app_takes_over_a_service_of_its_name_that_has_no_instance() {
        let mut client = TestClient::default();
        client.create("cats", VERSION);
        let app = app(None);
        register(&mut client, &app, RegisteredStatus::Up);
        let draft = Draft::new(&client.registry.store, &|_| None, 0);
        let called = find_callable(
            &app.tenant,
            ["", "default", "cats"],
            ("default", "web"),
            &draft,
        );
        assert_eq!(called.unwrap(), CallableService::ProvidedByNodes);
    }

    #[test]
    fn other_metadata_replaces_the_instance_and_the_same_is_a_heartbeat() {
        let mut registry = MemoryRegistry::default();
        for (path, is_written) in [("/a", true), ("/a", false), ("/b", true)] {
            let app = SidecarApp {
                properties: [("context-path".to_owned(), path.to_owned())].into(),
                ..app(None)
            };
            let (_, changes) = registry.run(&app.registration(RegisteredStatus::Up, 0));
            assert_eq!(!changes.is_empty(), is_written, "{path}");
        }
    }
}
