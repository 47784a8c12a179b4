//! Translates Nacos operations into registry requests, and handler responses into Nacos response
//! fields.

use bytes::Bytes;
use callboard_types::Timestamp;
use http::HeaderValue;
use serde_json::json;

use super::name::NacosName;
use crate::request::{NACOS_CALL, RegistryRequest, Verb};

/// How long a gRPC client may use a list of instances without asking again, in milliseconds.
const CACHE_MILLIS: u64 = 10_000;

/// The credentials that came with a message.
#[derive(Clone, Default)]
pub struct NacosLogin {
    /// The header `accessToken`.
    pub token: Option<HeaderValue>,
    /// When the message came, in seconds since the Unix epoch. The token must have been valid then.
    pub received_at: i64,
}

/// One request to the registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NacosOperation {
    /// Replaces the instances that the connection has in a service.
    Register,
    /// Removes the instances that the connection has in a service.
    Deregister,
    /// Registers, reads, changes or deregisters one instance, which is named by its address.
    Instance(Verb),
    /// Renews the lease of such an instance.
    Heartbeat,
    /// Creates, reads, changes or deletes a service itself.
    Service(Verb),
    /// Lists the instances of a service.
    Find {
        /// The clusters to include, separated by commas. Empty means all.
        clusters: String,
        /// Leaves out the instances that are not healthy.
        healthy_only: bool,
    },
    /// Lists the services of a group.
    List {
        /// The page number, starting at 1.
        page: i64,
        /// How many names a page has.
        size: i64,
    },
    /// Reads a configuration.
    Get,
    /// Creates or replaces a configuration.
    Publish,
    /// Deletes a configuration.
    Remove,
    /// Compares the digests that a client has of some configurations.
    Compare,
}

impl NacosOperation {
    /// Builds the registry request, without a body. Its handler expects the body of the client's
    /// message.
    pub fn request(
        &self,
        name: &NacosName,
        connection: &str,
        login: &NacosLogin,
    ) -> RegistryRequest {
        let service = [
            NACOS_CALL,
            "services",
            name.application(),
            &name.name,
            connection,
        ];
        let [instance, heartbeat, definition] = ["instances", "heartbeats", "definitions"]
            .map(|root| [NACOS_CALL, root, name.application(), &name.name]);
        let config = [NACOS_CALL, "configs", &name.group, &name.name];

        // Operations that need fewer parts use a prefix of these paths (see `routes`).
        let (verb, path, query) = match self {
            Self::Register => (Verb::Post, &service[..], vec![]),
            Self::Deregister => (Verb::Delete, &service[..], vec![]),
            Self::Instance(verb) => (*verb, &instance[..], vec![]),
            Self::Heartbeat => (Verb::Post, &heartbeat[..], vec![]),
            Self::Service(verb) => (*verb, &definition[..], vec![]),
            Self::Find {
                clusters,
                healthy_only,
            } => (
                Verb::Get,
                &service[..4],
                vec![
                    ("clusters", clusters.clone()),
                    ("healthyOnly", healthy_only.to_string()),
                ],
            ),
            Self::List { page, size } => (
                Verb::Get,
                &service[..3],
                vec![("page", page.to_string()), ("size", size.to_string())],
            ),
            Self::Get => (Verb::Get, &config[..], vec![]),
            Self::Publish => (Verb::Post, &config[..], vec![]),
            Self::Remove => (Verb::Delete, &config[..], vec![]),
            Self::Compare => (Verb::Get, &config[..2], vec![]),
        };

        let mut request =
            RegistryRequest::internal(verb, path, name.domain(), "", login.received_at);
        if let Some(token) = &login.token {
            request.headers.insert("x-auth-token", token.clone());
        }
        let query = query
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
        // The request is a client's, so its permissions must be checked.
        RegistryRequest {
            query,
            is_internal: false,
            ..request
        }
    }

    /// Converts the handler's `response` to the fields of the Nacos response, as a JSON object.
    ///
    /// A list of instances is stamped with `now`. A client ignores a list that is older than its
    /// own.
    pub fn response_fields(&self, name: &NacosName, response: Bytes, now: Timestamp) -> Bytes {
        match self {
            Self::Register | Self::Instance(Verb::Post) => r#"{"type":"registerInstance"}"#.into(),
            Self::Deregister | Self::Instance(Verb::Delete) => {
                r#"{"type":"deregisterInstance"}"#.into()
            }
            Self::Find { clusters, .. } => {
                let info = service_info(name, clusters, &response, CACHE_MILLIS, now);
                [br#"{"serviceInfo":"#, &info[..], b"}"].concat().into()
            }
            Self::Instance(_)
            | Self::Heartbeat
            | Self::Service(_)
            | Self::List { .. }
            | Self::Get
            | Self::Publish
            | Self::Remove
            | Self::Compare => response,
        }
    }
}

/// Builds the JSON of the class `ServiceInfo`. `hosts` is a JSON list, which is not parsed again.
pub(super) fn service_info(
    name: &NacosName,
    clusters: &str,
    hosts: &[u8],
    cache_millis: u64,
    now: Timestamp,
) -> Vec<u8> {
    let fields = json!({
        "name": name.name,
        "groupName": name.group,
        "clusters": clusters,
        "lastRefTime": now.as_micros() / 1_000,
        "cacheMillis": cache_millis,
        "checksum": "",
        // Nacos 3 has renamed this field.
        "allIPs": false,
        "allIps": false,
        "reachProtectionThreshold": false,
        "valid": true,
    });
    let fields = fields.to_string();

    [br#"{"hosts":"#, hosts, b",", &fields.as_bytes()[1..]].concat()
}
