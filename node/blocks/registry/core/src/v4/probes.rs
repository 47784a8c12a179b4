//! Builds the URLs at which the registry calls an instance, to check its health or fetch its
//! contract.
//!
//! The client that registers an instance chooses these addresses. So a check goes only to the host
//! of the instance, and a request for a contract only to the path of a known document.

use bytes::Bytes;
use http::Uri;

use super::callable::endpoint_url;
use crate::draft::read;
use crate::model::MicroServiceInstance;
use crate::store::RowStore;

/// How the leader checks an instance with the health mode `pull`, or a persistent one of Nacos.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InstanceProbe {
    /// The host and port of this URL accept a connection.
    Connect(String),
    /// `GET` of this URL has a status from 200 to 399.
    Get(String),
}

impl InstanceProbe {
    /// Returns the probe for the instance with this row key, or `None` if it is gone or has no
    /// address.
    pub fn for_row(store: &RowStore, key: &Bytes) -> Option<Self> {
        Self::for_instance(&read::<MicroServiceInstance>(store.get(key)?.value()).ok()?)
    }

    /// Builds the probe for an instance.
    ///
    /// The host is that of the first `rest` endpoint, or else of any endpoint, or else the host
    /// name. Only the path and query of `healthCheck.url` are used.
    fn for_instance(instance: &MicroServiceInstance) -> Option<Self> {
        let check = instance.health_check.as_ref()?;

        let as_rest_url = |endpoint: &String| {
            let (_scheme, address) = endpoint.split_once(':')?;
            endpoint_url(&format!("rest:{address}"))
        };
        let endpoints = || instance.endpoints.iter();
        let url = endpoints()
            .find_map(|endpoint| endpoint_url(endpoint))
            .or_else(|| endpoints().find_map(as_rest_url));
        let url: Uri = url
            .unwrap_or_else(|| format!("http://{}", instance.host_name))
            .parse()
            .ok()?;

        let port = u16::try_from(check.port)
            .ok()
            .filter(|port| *port > 0)
            .or(url.port_u16())?;
        // Nacos only opens a TCP connection, so a private certificate must not fail the check.
        let scheme = if instance.is_persistent() {
            "http"
        } else {
            url.scheme_str()?
        };
        let origin = format!("{scheme}://{}:{port}", url.host()?);

        let path = match check.url.split_once("://") {
            Some((_, rest)) => rest.split_once('/').map_or("", |(_, path)| path),
            None if check.url.is_empty() => return Some(Self::Connect(origin)),
            None => check.url.trim_start_matches('/'),
        };
        Some(Self::Get(format!("{origin}/{path}")))
    }
}

/// Returns the URL to which a document's path is appended. A URL with `?`, `#` or `;` is rejected,
/// because it would cut that path off.
pub(crate) fn base_url(instance: &MicroServiceInstance) -> Option<String> {
    let url = instance
        .endpoints
        .iter()
        .find_map(|endpoint| endpoint_url(endpoint));
    url.filter(|url| !url.contains(['?', '#', ';']))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::v4::test_client::TestClient;

    #[test]
    fn an_instance_in_pull_mode_is_checked_at_its_own_host() {
        let get = |url: &str| Some(InstanceProbe::Get(url.to_owned()));
        let connect = |url: &str| Some(InstanceProbe::Connect(url.to_owned()));
        for (endpoints, port, url, expected) in [
            (
                json!(["highway://a:1", "rest://b:2"]),
                0,
                "/health?all",
                get("http://b:2/health?all"),
            ),
            (
                json!(["rest://b:2?sslEnabled=true"]),
                9,
                "http://other:7/up",
                get("https://b:9/up"),
            ),
            (
                json!(["rest://[::1]:2"]),
                0,
                "@other",
                get("http://[::1]:2/@other"),
            ),
            (json!(["mysql://a:3306"]), 0, "", connect("http://a:3306")),
            (json!([]), 9, "", connect("http://host:9")),
            (json!([]), 0, "/health", None),
        ] {
            let mut client = TestClient::default();
            let instances = format!("microservices/{}/instances", client.create("a", "1.0.0"));
            for mode in ["push", "pull"] {
                let check =
                    json!({"mode": mode, "port": port, "url": url, "interval": 30, "times": 3});
                let instance = json!({"instanceId": mode, "hostName": "host", "endpoints": endpoints, "healthCheck": check});
                client.expect_ok(&format!("POST {instances}"), &json!({"instance": instance}));
            }
            let pulled = client.registry.leases.pulled();
            assert_eq!(pulled.len(), 1);
            assert_eq!(
                InstanceProbe::for_row(&client.registry.store, &pulled[0]),
                expected,
                "{endpoints} {url}"
            );
            client.expect_ok(&format!("DELETE {instances}/pull"), &Value::Null);
            assert!(client.registry.leases.pulled().is_empty());
        }
    }

    #[test]
    fn an_endpoint_cannot_replace_the_path_of_a_document() {
        let url = |prefix: &str| {
            let endpoints = vec![format!("rest://a:1?urlPrefix={prefix}")];
            base_url(&MicroServiceInstance {
                endpoints,
                ..MicroServiceInstance::default()
            })
        };
        assert_eq!(url("/api").as_deref(), Some("http://a:1/api"));
        assert_eq!(
            [url("/shutdown%3F"), url("/shutdown%23"), url("/shutdown;")],
            [None, None, None]
        );
    }
}
