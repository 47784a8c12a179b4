//! Services that every tenant finds. The registry itself is one: `SERVICECENTER`, here called the
//! *center*. So clients find the registry's nodes as they find other instances.

use http::Uri;
use serde_json::json;

use super::lookup::find_versions;
use super::validate::node_host_name;
use crate::draft::Draft;
use crate::model::{ENVIRONMENTS, MicroService, MicroServiceInstance};
use crate::request::{RegistryRequest, Verb};
use crate::response::Failure;
use crate::settings::RegistrySettings;
use crate::tenant::Tenant;

const APP: &str = "default";
pub(crate) const NAME: &str = "SERVICECENTER";
const ENVIRONMENT: &str = "production";

/// A node that serves requests to the registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryNode {
    /// The instance id, which stays the same across restarts.
    pub instance_id: String,
    /// The name of the node. The registry stores its first 64 characters.
    pub host_name: String,
    /// The addresses at which clients reach the node: `rest://10.0.0.1:30100/`, with
    /// `?sslEnabled=true` for TLS.
    pub endpoints: Vec<String>,
    /// One to four numbers with dots between them.
    pub version: String,
}

/// Builds the request by which a node registers itself. The node repeats it within two minutes, as
/// its heartbeat.
pub fn self_registration(node: &RegistryNode, now: i64) -> RegistryRequest {
    let RegistryNode {
        instance_id,
        host_name,
        endpoints,
        version,
    } = node;
    let body = json!({
        "service": {
            "appId": APP,
            "serviceName": NAME,
            "alias": NAME,
            "version": version,
            "environment": ENVIRONMENT,
            "level": "BACK",
            "properties": { "allowCrossApp": "true" },
        },
        "instances": [{
            "instanceId": instance_id,
            "hostName": node_host_name(host_name),
            "endpoints": endpoints,
            "healthCheck": { "mode": "push", "interval": 30, "times": 3 },
        }],
    });

    let path = ["v4", "default", "registry", "microservices"];
    RegistryRequest {
        client: host_name.clone(),
        ..RegistryRequest::internal(Verb::Post, &path, "", body.to_string(), now)
    }
}

/// The tenant to which the registry's own service belongs.
pub fn registry_tenant() -> Tenant {
    Tenant {
        domain: "default".to_owned(),
        project: "default".to_owned(),
    }
}

/// Whether this is the registry's own service. It has no quota, and cannot be deleted.
pub(crate) fn is_center(tenant: &Tenant, service: &MicroService) -> bool {
    (&*service.app_id, &*service.service_name) == (APP, NAME) && *tenant == registry_tenant()
}

/// Whether every consumer of every tenant may use the service: the registry's own, and those of the
/// settings. Lists of services leave it out.
pub(crate) fn is_shared(
    settings: &RegistrySettings,
    tenant: &Tenant,
    service: &MicroService,
) -> bool {
    let MicroService {
        app_id,
        service_name,
        alias,
        ..
    } = service;
    let is_shared_name = |name: &String| name == NAME || settings.shared_services.contains(name);
    app_id == APP
        && (is_shared_name(service_name) || is_shared_name(alias))
        && *tenant == registry_tenant()
}

/// Returns the version and id of each shared service with this name or alias, or `None` if the name
/// is not shared.
///
/// An enrolled gateway does not have their rows, and fails with [`Failure::NeedsRows`].
pub(crate) fn shared_versions(
    settings: &RegistrySettings,
    [app_id, name]: [&str; 2],
    draft: &Draft<'_>,
) -> Result<Option<Vec<(String, String)>>, Failure> {
    if app_id != APP || (name != NAME && !settings.shared_services.contains(name)) {
        return Ok(None);
    }
    if settings.is_enrolled {
        let versions = registry_tenant().versions_of_name(ENVIRONMENT, APP, name);
        return Err(Failure::NeedsRows(vec![versions.bytes().clone()]));
    }
    if name == NAME {
        return versions_anywhere(NAME, draft).map(Some);
    }

    // ServiceComb's own server looks only in production. But most services name no environment, so
    // try the others next.
    for environment in [ENVIRONMENT].into_iter().chain(ENVIRONMENTS) {
        let versions = find_versions(&registry_tenant(), [environment, APP, name], draft)?;
        if !versions.is_empty() {
            return Ok(Some(versions));
        }
    }
    Ok(Some(Vec::new()))
}

/// The rows of all shared services, if they belong to this tenant.
pub(crate) fn shared_rows(
    settings: &RegistrySettings,
    tenant: &Tenant,
    draft: &Draft<'_>,
) -> Result<Vec<Vec<u8>>, Failure> {
    if *tenant != registry_tenant() {
        return Ok(Vec::new());
    }

    let mut rows = Vec::new();
    let names = settings.shared_services.iter().map(String::as_str);
    for name in names.chain([NAME]) {
        for (_, service_id) in versions_anywhere(name, draft)? {
            rows.extend(
                draft
                    .scan_raw(&tenant.service(&service_id))
                    .map(<[u8]>::to_vec),
            );
        }
    }
    Ok(rows)
}

/// Returns the version and id of the services with this name or alias, in every environment.
fn versions_anywhere(name: &str, draft: &Draft<'_>) -> Result<Vec<(String, String)>, Failure> {
    let mut versions = Vec::new();
    for environment in ENVIRONMENTS {
        versions.extend(find_versions(
            &registry_tenant(),
            [environment, APP, name],
            draft,
        )?);
    }
    Ok(versions)
}

/// Returns the registry's nodes, of every version. With `engine_port`, their endpoints are
/// rewritten by [`at_port`].
pub(crate) fn center_instances(
    engine_port: Option<u16>,
    draft: &Draft<'_>,
) -> Result<Vec<MicroServiceInstance>, Failure> {
    let tenant = registry_tenant();
    let mut instances = Vec::new();
    for (_, service_id) in versions_anywhere(NAME, draft)? {
        instances.extend(draft.scan(&tenant.instances(&service_id))?);
    }

    let Some(port) = engine_port else {
        return Ok(instances);
    };
    Ok(instances
        .into_iter()
        .map(|node| at_port(node, port))
        .collect())
}

/// Rewrites a node's endpoints to the port of an engine (a tenant space). Clients may switch to the
/// addresses that they discover, and must stay in their engine.
pub(crate) fn at_port(node: MicroServiceInstance, port: u16) -> MicroServiceInstance {
    let with_port = |endpoint: &String| {
        let url: Uri = endpoint.parse().ok()?;
        Some(format!(
            "{}://{}:{port}{}",
            url.scheme()?,
            url.host()?,
            url.path_and_query()?
        ))
    };

    MicroServiceInstance {
        endpoints: node.endpoints.iter().filter_map(with_port).collect(),
        ..node
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::{Value, json};

    use super::*;
    use crate::v4::test_client::TestClient;

    #[test]
    fn a_shared_service_is_found_if_it_names_no_environment() {
        let mut client = TestClient::default();
        client.registry.settings.shared_services = BTreeSet::from(["config".to_owned()]);
        let finds = ["default", "other"].map(|project| {
            format!("GET /v4/{project}/registry/instances?appId=default&serviceName=config")
        });
        assert_eq!(client.expect_refusal(&finds[0], &Value::Null), "400012");
        client.create("config", "1.0.0");
        finds
            .iter()
            .for_each(|find| assert_eq!(client.expect_ok(find, &Value::Null), json!({})));
    }

    #[test]
    fn a_node_that_registers_itself_is_no_service_of_the_tenant() {
        let mut client = TestClient::default();
        let node = RegistryNode {
            instance_id: "node-1".to_owned(),
            // Longer than host names of the API.
            host_name: "h".repeat(128),
            endpoints: vec!["rest://10.0.0.1:30100/".to_owned()],
            version: "0.1.0".to_owned(),
        };
        let (response, changes) = client.registry.run(&self_registration(&node, 1));
        assert_eq!(response.status, 200);
        assert!(!changes.is_empty());
        assert_eq!(
            client.expect_ok("GET /v4/default/govern/microservices", &Value::Null),
            json!({})
        );
        let shared = client.expect_ok(
            "GET /v4/default/govern/microservices?withShared=true",
            &Value::Null,
        );
        assert_eq!(
            shared["allServicesDetail"][0]["microService"]["alias"],
            NAME
        );
    }
}
