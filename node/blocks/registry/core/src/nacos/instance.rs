//! Converts between Nacos instances and the registry's instance rows, so that clients of Nacos and
//! of ServiceComb find each other. What only Nacos has, such as cluster and weight, is kept in
//! reserved properties.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

use http::Uri;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha1::{Digest, Sha1};

use crate::error::RegistryError;
use crate::model::{
    CONNECTION, HealthCheck, MicroServiceInstance, PERSISTENT, RESERVED_PROPERTY_PREFIX,
};
use crate::v4::callable::endpoint_url;
use crate::v4::validate;

const CLUSTER: &str = "callboard.cluster";
const WEIGHT: &str = "callboard.weight";
/// The property with the last `enabled` that an update has set.
pub const UPDATED_ENABLED: &str = "callboard.enabled";
const DEFAULT_CLUSTER: &str = "DEFAULT";
/// The maximum size of an instance's metadata, in bytes. Dubbo lists all methods of an interface
/// there.
const MAX_METADATA: usize = 32 << 10;
const MAX_WEIGHT: f64 = 10_000.0;
/// The value of [`CONNECTION`] for an instance that sends heartbeats over HTTP.
pub const WITH_HEARTBEATS: &str = "heartbeats";
/// The interval of those heartbeats.
pub const HEARTBEAT_MILLIS: u32 = 5_000;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NacosInstance {
    instance_id: String,
    service_name: String,
    ip: String,
    port: u16,
    weight: f64,
    pub healthy: bool,
    pub enabled: bool,
    pub ephemeral: bool,
    pub cluster_name: String,
    /// The metadata. Some clients send numbers and booleans as well as strings.
    metadata: BTreeMap<String, Value>,
    #[serde(flatten, skip_deserializing)]
    preserved: PreservedSettings,
}

/// The fields that Nacos derives from the metadata `preserved.*`. Times are in milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct PreservedSettings {
    instance_heart_beat_interval: u32,
    instance_heart_beat_time_out: u32,
    ip_delete_timeout: u32,
    instance_id_generator: &'static str,
}

impl PreservedSettings {
    fn from_metadata(metadata: &BTreeMap<String, String>) -> Self {
        let millis = |name: &str, default| {
            let value = metadata.get(name).and_then(|text| text.parse().ok());
            value.unwrap_or(default)
        };
        Self {
            instance_heart_beat_interval: millis("preserved.heart.beat.interval", HEARTBEAT_MILLIS),
            instance_heart_beat_time_out: millis("preserved.heart.beat.timeout", 15_000),
            ip_delete_timeout: millis("preserved.ip.delete.timeout", 30_000),
            instance_id_generator: "simple",
        }
    }
}

/// A change of an instance. Its metadata are added to those of the instance, as in Nacos 2.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct NacosInstanceUpdate {
    weight: Option<f64>,
    pub enabled: Option<bool>,
    metadata: BTreeMap<String, Value>,
}

impl Default for NacosInstance {
    fn default() -> Self {
        Self {
            instance_id: String::new(),
            service_name: String::new(),
            ip: String::new(),
            port: 0,
            weight: 1.0,
            healthy: true,
            enabled: true,
            ephemeral: true,
            cluster_name: String::new(),
            metadata: BTreeMap::new(),
            preserved: PreservedSettings::default(),
        }
    }
}

impl NacosInstance {
    /// Validates the instance and converts it to a row.
    ///
    /// The id is derived from the address, so a client that reconnects takes over its row, and
    /// subscribers see no gap.
    pub fn into_row(self, connection: &str) -> Result<MicroServiceInstance, RegistryError> {
        if !self.ephemeral && connection != PERSISTENT {
            return Err(RegistryError::invalid(
                "a persistent instance needs a PersistentInstanceRequest, or the HTTP API",
            ));
        }
        if !(0.0..=MAX_WEIGHT).contains(&self.weight) {
            return Err(RegistryError::invalid(format!(
                "a weight is a number from 0 to {MAX_WEIGHT}"
            )));
        }
        validate::charset("clusterName", &self.cluster_name, "_-.", 64)?;

        let mut properties = metadata_to_properties(&self.metadata)?;
        let endpoint = self.endpoint(&properties)?;
        let reserved = [
            (CONNECTION, connection),
            (CLUSTER, self.cluster()),
            (WEIGHT, &self.weight.to_string()),
        ];
        properties.extend(reserved.map(|(name, value)| (name.to_owned(), value.to_owned())));

        Ok(MicroServiceInstance {
            instance_id: self.row_id(),
            endpoints: vec![endpoint],
            status: self.status().to_owned(),
            host_name: self.ip,
            health_check: Some(health_check(connection, &properties)),
            properties,
            ..MicroServiceInstance::default()
        })
    }

    /// Converts a row of `service`, which has the form `group@@name`.
    ///
    /// Returns `None` for a ServiceComb instance without an HTTP endpoint.
    pub fn from_row(row: MicroServiceInstance, service: &str) -> Option<Self> {
        let ephemeral = !row.is_persistent();
        let MicroServiceInstance {
            endpoints,
            host_name,
            status,
            mut properties,
            ..
        } = row;

        let is_from_nacos = properties.contains_key(CONNECTION);
        let (ip, port) = if is_from_nacos {
            (
                host_name,
                endpoints.first()?.parse::<Uri>().ok()?.port_u16()?,
            )
        } else {
            let url: Uri = endpoints
                .iter()
                .find_map(|endpoint| endpoint_url(endpoint))?
                .parse()
                .ok()?;
            let is_secure = url.scheme_str() == Some("https");
            if is_secure {
                properties.insert("secure".to_owned(), "true".to_owned());
            }
            (
                url.host()?.to_owned(),
                url.port_u16().unwrap_or(if is_secure { 443 } else { 80 }),
            )
        };

        let cluster_name = properties
            .remove(CLUSTER)
            .unwrap_or_else(|| DEFAULT_CLUSTER.to_owned());
        let weight = properties
            .get(WEIGHT)
            .and_then(|weight| weight.parse().ok());
        let weight = weight
            .filter(|weight| (0.0..=MAX_WEIGHT).contains(weight))
            .unwrap_or(1.0);
        properties.retain(|name, _| !name.starts_with(RESERVED_PROPERTY_PREFIX));

        let enabled = status != "OUTOFSERVICE";
        Some(Self {
            instance_id: format!("{ip}#{port}#{cluster_name}#{service}"),
            service_name: service.to_owned(),
            ip,
            port,
            weight,
            enabled,
            ephemeral,
            preserved: PreservedSettings::from_metadata(&properties),
            // The row of a disabled instance does not record its health.
            healthy: !enabled || status == "UP" || (status == "TESTING" && weight == 0.0),
            cluster_name,
            metadata: properties
                .into_iter()
                .map(|(name, value)| (name, value.into()))
                .collect(),
        })
    }

    pub fn updated(mut self, update: NacosInstanceUpdate) -> Self {
        self.weight = update.weight.unwrap_or(self.weight);
        self.enabled = update.enabled.unwrap_or(self.enabled);
        self.metadata.extend(update.metadata);
        if let Some(enabled) = update.enabled {
            self.metadata
                .insert(UPDATED_ENABLED.to_owned(), enabled.into());
        }
        self
    }

    pub fn row_id(&self) -> String {
        let address = format!("{}#{}#{}", self.ip, self.port, self.cluster());
        hex::encode(Sha1::digest(address))
    }

    fn cluster(&self) -> &str {
        if self.cluster_name.is_empty() {
            DEFAULT_CLUSTER
        } else {
            &self.cluster_name
        }
    }

    pub fn status(&self) -> &'static str {
        match (self.enabled, self.healthy) {
            (false, _) => "OUTOFSERVICE",
            (true, false) => "DOWN",
            // A weight of 0 means no calls. Callers outside Nacos ignore weights, so the status
            // must say it.
            (true, true) if self.weight == 0.0 => "TESTING",
            (true, true) => "UP",
        }
    }

    fn endpoint(&self, metadata: &BTreeMap<String, String>) -> Result<String, RegistryError> {
        let host = match self.ip.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
            Ok(address) => format!("[{address}]"),
            Err(_) => {
                validate::non_empty("ip", &self.ip, validate::MAX_HOST_NAME)?;
                validate::charset("ip", &self.ip, "_-.", validate::MAX_HOST_NAME)?;
                self.ip.clone()
            }
        };

        let protocol = protocol_at(self.port, metadata).unwrap_or_else(|| "rest".to_owned());
        let is_secure = protocol == "https"
            || metadata
                .get("secure")
                .is_some_and(|secure| secure == "true");
        let scheme = if matches!(&*protocol, "http" | "https") {
            "rest"
        } else {
            &protocol
        };

        Ok(format!(
            "{scheme}://{host}:{}{}",
            self.port,
            if is_secure { "?sslEnabled=true" } else { "" }
        ))
    }
}

/// Converts the metadata of an instance or a service, and checks their size.
pub fn metadata_to_properties(
    metadata: &BTreeMap<String, Value>,
) -> Result<BTreeMap<String, String>, RegistryError> {
    let properties: BTreeMap<_, _> = metadata
        .iter()
        .map(|(name, value)| (name.clone(), value_to_text(value)))
        .collect();

    let bytes: usize = properties
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    if bytes > MAX_METADATA {
        return Err(RegistryError::invalid(format!(
            "metadata have {MAX_METADATA} bytes at most"
        )));
    }
    Ok(properties)
}

pub fn value_to_text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

/// Chooses the lease of an ephemeral instance, which lasts `interval * (times + 1)` seconds.
fn health_check(connection: &str, metadata: &BTreeMap<String, String>) -> HealthCheck {
    let (interval, times) = if connection == WITH_HEARTBEATS {
        let timeout = PreservedSettings::from_metadata(metadata).instance_heart_beat_time_out;
        (HEARTBEAT_MILLIS / 1_000, timeout.div_ceil(HEARTBEAT_MILLIS))
    } else {
        // The Python client takes up to 30 seconds to register at its next node.
        (10, 3)
    };

    HealthCheck {
        mode: "push".to_owned(),
        interval: interval.into(),
        times: times.into(),
        ..HealthCheck::default()
    }
}

/// Returns the protocol served at `port`. Dubbo names it in `protocol` if it registers an
/// interface, and in `dubbo.endpoints` for an application.
fn protocol_at(port: u16, metadata: &BTreeMap<String, String>) -> Option<String> {
    #[derive(Deserialize)]
    struct DubboPort {
        port: i64,
        protocol: String,
    }

    let from_endpoints = || {
        let ports: Vec<DubboPort> = serde_json::from_str(metadata.get("dubbo.endpoints")?).ok()?;
        ports
            .into_iter()
            .find(|endpoint| endpoint.port == i64::from(port))
            .map(|endpoint| endpoint.protocol)
    };
    let protocol = metadata
        .get("protocol")
        .cloned()
        .or_else(from_endpoints)?
        .to_ascii_lowercase();

    let is_valid = (1..=32).contains(&protocol.len())
        && protocol.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_valid.then_some(protocol)
}
