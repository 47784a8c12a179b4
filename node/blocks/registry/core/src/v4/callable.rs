//! Finds the instances of a service that a caller can reach over HTTP, for calls by name.

use http::Uri;
use percent_encoding::percent_decode_str;
use xxhash_rust::xxh3::Xxh3;

use super::access::is_admitted;
use super::lookup::find_versions;
use crate::draft::Draft;
use crate::model::{MicroService, MicroServiceInstance};
use crate::response::Failure;
use crate::tenant::Tenant;

/// Environment, application and name of a service.
pub type ServiceName<'a> = [&'a str; 3];

/// An instance that is up, and has an endpoint for HTTP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallableInstance {
    /// The id, which is unique within its version of the service.
    pub instance_id: String,
    /// `http://host:port` or `https://host:port`, with the path prefix of the instance if it has
    /// one.
    pub url: String,
}

/// The result of resolving a service name for a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallableService {
    /// There is no such service.
    Unknown,
    /// The service is an app that runs beside nodes. No other version or instance gets its calls,
    /// even while no node runs.
    ProvidedByNodes,
    /// The service's access rules do not admit the caller.
    Refused,
    /// The instances that are up, across all versions.
    Found(Vec<CallableInstance>),
}

/// Resolves a service name to the instances that the caller may call.
///
/// `caller_app` and `caller` are the application and the name of the calling app, in the same
/// environment.
///
/// # Errors
///
/// [`Failure::Corrupt`]: a stored row cannot be read.
pub fn find_callable(
    tenant: &Tenant,
    [environment, app_id, name]: ServiceName<'_>,
    (caller_app, caller): (&str, &str),
    draft: &Draft<'_>,
) -> Result<CallableService, Failure> {
    let mut instances = Vec::new();
    let mut is_known = false;
    let mut is_admitted_to_any = false;
    let caller = service_for_app(tenant, [environment, caller_app, caller], draft)?;

    for (_, service_id) in find_versions(tenant, [environment, app_id, name], draft)? {
        let Some(service) = draft.peek(&tenant.service(&service_id))? else {
            continue;
        };
        if service.is_provided_by_nodes() {
            return Ok(CallableService::ProvidedByNodes);
        }

        is_known = true;
        if is_admitted(tenant, &caller, &service, draft)? {
            is_admitted_to_any = true;
            let rows = draft.scan(&tenant.instances(&service_id))?;
            instances.extend(rows.into_iter().filter_map(to_callable));
        }
    }

    Ok(match (is_known, is_admitted_to_any) {
        (false, _) => CallableService::Unknown,
        (true, false) => CallableService::Refused,
        (true, true) => CallableService::Found(instances),
    })
}

/// Returns a number that changes whenever the result of [`find_callable`] may change. It is
/// computed without reading instances, because there may be thousands.
///
/// # Errors
///
/// [`Failure::Corrupt`]: a stored row cannot be read.
pub fn callable_revision(
    tenant: &Tenant,
    service: ServiceName<'_>,
    (caller_app, caller): (&str, &str),
    draft: &Draft<'_>,
) -> Result<u64, Failure> {
    let [environment, ..] = service;
    let callers = find_versions(tenant, [environment, caller_app, caller], draft)?;

    let mut hash = Xxh3::new();
    // The caller's service counts too, because access rules depend on it.
    for (_, service_id) in callers
        .iter()
        .take(1)
        .chain(&find_versions(tenant, service, draft)?)
    {
        hash.update(service_id.as_bytes());
        // The instance change marker is also written when rules or tags change.
        let revisions = [
            draft.revision(&tenant.service(service_id)),
            draft.revision(&tenant.instance_change(service_id)),
        ];
        for revision in revisions {
            hash.update(&revision.unwrap_or_default().to_be_bytes());
        }
    }
    Ok(hash.digest())
}

/// Returns the service that an app is registered as, or a placeholder with its names if it is not
/// registered.
fn service_for_app(
    tenant: &Tenant,
    [environment, app_id, name]: ServiceName<'_>,
    draft: &Draft<'_>,
) -> Result<MicroService, Failure> {
    let versions = find_versions(tenant, [environment, app_id, name], draft)?;
    let registered = versions
        .first()
        .map(|(_, service_id)| draft.peek(&tenant.service(service_id)))
        .transpose()?;

    Ok(registered.flatten().unwrap_or_else(|| MicroService {
        environment: environment.to_owned(),
        app_id: app_id.to_owned(),
        service_name: name.to_owned(),
        ..MicroService::default()
    }))
}

/// Converts an instance. Returns `None` if it is not up, or has no `rest` endpoint.
fn to_callable(instance: MicroServiceInstance) -> Option<CallableInstance> {
    let url = instance
        .endpoints
        .iter()
        .find_map(|endpoint| endpoint_url(endpoint))?;
    (instance.status == "UP").then_some(CallableInstance {
        instance_id: instance.instance_id,
        url,
    })
}

/// Returns the HTTP URL of an endpoint such as
/// `rest://10.0.0.1:8080?sslEnabled=true&urlPrefix=/api`. The slashes may be missing.
pub(crate) fn endpoint_url(endpoint: &str) -> Option<String> {
    let rest = endpoint.strip_prefix("rest:")?;
    let uri: Uri = format!("rest://{}", rest.trim_start_matches('/'))
        .parse()
        .ok()?;
    let authority = uri.authority()?;

    let parameter = |name| {
        let pairs = uri
            .query()
            .unwrap_or_default()
            .split('&')
            .filter_map(|pair| pair.split_once('='));
        pairs
            .into_iter()
            .find(|(key, _)| *key == name)
            .map(|(_, value)| value)
    };

    let scheme = if parameter("sslEnabled") == Some("true") {
        "https"
    } else {
        "http"
    };
    let prefix = percent_decode_str(parameter("urlPrefix").unwrap_or_default())
        .decode_utf8()
        .ok()?;
    let prefix = prefix.trim_matches('/');
    let slash = if prefix.is_empty() { "" } else { "/" };
    Some(format!("{scheme}://{authority}{slash}{prefix}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::v4::center::registry_tenant;
    use crate::v4::test_client::TestClient;

    #[test]
    fn endpoints_become_urls() {
        for (endpoint, url) in [
            ("rest://10.0.0.1:8080", Some("http://10.0.0.1:8080")),
            ("rest:127.0.0.1:8080", Some("http://127.0.0.1:8080")),
            (
                "rest://10.0.0.1:8080?urlPrefix=%2Fapi%2Fv1",
                Some("http://10.0.0.1:8080/api/v1"),
            ),
            ("rest://[::1]:8080/", Some("http://[::1]:8080")),
            (
                "rest://a:1?sslEnabled=true&urlPrefix=/api/",
                Some("https://a:1/api"),
            ),
            ("highway://10.0.0.1:7070", None),
            ("10.0.0.1", None),
        ] {
            assert_eq!(endpoint_url(endpoint).as_deref(), url, "{endpoint}");
        }
    }

    #[test]
    fn instances_that_are_up_can_be_called_by_those_whom_the_rules_admit() {
        let mut client = TestClient::default();
        let body = json!({
            "service": { "appId": "shop", "serviceName": "stock", "version": "1.0.0" },
            "instances": [
                { "hostName": "a", "instanceId": "a", "endpoints": ["rest://a:1"] },
                { "hostName": "b", "instanceId": "b", "endpoints": ["rest://b:1"], "status": "DOWN" },
            ],
        });
        let service_id =
            client.expect_ok("POST /v4/default/registry/microservices", &body)["serviceId"].clone();
        let find = |client: &TestClient, name, caller| {
            let draft = Draft::new(&client.registry.store, &|_| None, 0);
            find_callable(
                &registry_tenant(),
                ["", "shop", name],
                ("shop", caller),
                &draft,
            )
            .unwrap()
        };
        let a = CallableInstance {
            instance_id: "a".to_owned(),
            url: "http://a:1".to_owned(),
        };
        assert_eq!(
            find(&client, "stock", "web"),
            CallableService::Found(vec![a])
        );
        assert_eq!(find(&client, "unknown", "web"), CallableService::Unknown);
        let rule = json!({ "rules": [{ "ruleType": "BLACK", "attribute": "ServiceName", "pattern": "web" }] });
        let rules = format!(
            "POST /v4/default/registry/microservices/{}/rules",
            service_id.as_str().unwrap()
        );
        assert_ne!(client.expect_ok(&rules, &rule), Value::Null);
        assert_eq!(find(&client, "stock", "web"), CallableService::Refused);
        assert!(matches!(
            find(&client, "stock", "other"),
            CallableService::Found(_)
        ));
    }

    #[test]
    fn the_revision_of_a_service_changes_with_what_its_caller_can_call_and_with_no_other_service() {
        let mut client = TestClient::default();
        let ids = ["stock", "web", "other"].map(|name| client.create(name, "1.0.0"));
        let [stock, web, other] = ids.each_ref().map(|id| format!("microservices/{id}"));
        let instance = json!({ "instance": { "hostName": "a", "instanceId": "a", "endpoints": ["rest://a:1"] } });
        let rule =
            json!({ "rules": [{ "ruleType": "BLACK", "attribute": "tag_zone", "pattern": "x" }] });
        let tags = json!({ "tags": { "zone": "x" } });
        let mut last = 0;
        for (line, body, matters) in [
            (format!("POST {stock}/instances"), &instance, true),
            (
                format!("PUT {stock}/instances/a/status?value=DOWN"),
                &Value::Null,
                true,
            ),
            (format!("POST {stock}/rules"), &rule, true),
            (format!("POST {web}/tags"), &tags, true),
            (
                format!("PUT {stock}/properties"),
                &json!({ "properties": { "allowCrossApp": "true" } }),
                true,
            ),
            (format!("POST {other}/instances"), &instance, false),
            (format!("POST {other}/tags"), &tags, false),
            (format!("DELETE {stock}?force=true"), &Value::Null, true),
        ] {
            client.expect_ok(&line, body);
            let draft = Draft::new(&client.registry.store, &|_| None, 0);
            let now = callable_revision(
                &registry_tenant(),
                ["", "default", "stock"],
                ("default", "web"),
                &draft,
            );
            let now = now.unwrap();
            assert_eq!(now != last, matters, "{line}");
            last = now;
        }
    }
}
