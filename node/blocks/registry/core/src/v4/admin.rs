//! The endpoints that report on the registry itself: version, health, nodes and dumps.

use std::collections::BTreeMap;
use std::env::consts::{ARCH, OS};

use http::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;

use super::center::{center_instances, registry_tenant};
use crate::call::Call;
use crate::caller::CallerAccess;
use crate::draft::{Draft, read};
use crate::error::{ErrorCode, RegistryError};
use crate::keys::{self, RegistryTable, RowKey};
use crate::model::MicroServiceInstance;
use crate::response::{Failure, Handled, HandlerResponse};

/// The maximum size of the services and instances in one response. It must also fit into a message
/// between nodes.
const MAX_DUMP: usize = 32 << 20;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct VersionInfo<'a> {
    version: &'a str,
    build_tag: &'a str,
    /// Always empty, but clients expect the field.
    go_version: &'static str,
    os: &'static str,
    arch: &'static str,
    api_version: &'static str,
}

impl<'a> VersionInfo<'a> {
    fn for_call(call: &Call<'a>) -> Self {
        let is_v4 = call.request.path.first().is_some_and(|root| root == "v4");
        let version = &*call.settings.version;
        let api_version = if is_v4 { "4.0.0" } else { "3.0.0" };
        Self {
            version,
            build_tag: version,
            go_version: "",
            os: OS,
            arch: ARCH,
            api_version,
        }
    }
}

#[derive(Serialize)]
struct CenterInstances {
    instances: Vec<MicroServiceInstance>,
}

#[derive(Serialize)]
struct ClusterList {
    clusters: BTreeMap<&'static str, Vec<String>>,
}

#[derive(Serialize)]
struct RegistryDump<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    info: Option<VersionInfo<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cache: Option<DumpedRows>,
}

/// The rows that the tool `scctl` lists.
#[derive(Serialize)]
struct DumpedRows {
    services: Vec<DumpedRow>,
    instances: Vec<DumpedRow>,
}

#[derive(Serialize)]
struct DumpedRow {
    /// The key of the row in ServiceComb's Service Center. Clients read domain and project from it.
    key: String,
    rev: u64,
    cluster: &'static str,
    value: Box<RawValue>,
}

impl DumpedRows {
    fn read(access: &CallerAccess, draft: &Draft<'_>) -> Result<Self, Failure> {
        let tables = [RegistryTable::Service, RegistryTable::Instance];
        let prefixes = tables.map(|table| RowKey::<()>::new(table, &[]));
        let size: usize = prefixes
            .iter()
            .flat_map(|rows| draft.scan_raw(rows))
            .map(<[u8]>::len)
            .sum();
        if size > MAX_DUMP {
            let detail = format!(
                "services and instances have {size} bytes, and one answer has at most {MAX_DUMP}"
            );
            return Err(RegistryError::invalid(detail).into());
        }

        let [services, instances] = &prefixes;
        Ok(Self {
            services: DumpedRow::read_all("/cse-sr/ms/files", services, access, draft)?,
            instances: DumpedRow::read_all("/cse-sr/inst/files", instances, access, draft)?,
        })
    }
}

impl DumpedRow {
    /// Reads the rows under `prefix` in all domains that the caller has. `key_root` starts each
    /// dumped key.
    fn read_all(
        key_root: &str,
        prefix: &RowKey<()>,
        access: &CallerAccess,
        draft: &Draft<'_>,
    ) -> Result<Vec<Self>, Failure> {
        let row = |(key, revision, value): (&[u8], u64, &[u8])| {
            let key = format!("{key_root}/{}", keys::decode_parts(key).join("/"));
            Ok(Self {
                key,
                rev: revision,
                cluster: "default",
                value: read(value)?,
            })
        };
        let is_visible = |key: &[u8]| {
            keys::decode_parts(key)
                .first()
                .is_some_and(|domain| access.has_domain(domain))
        };

        draft
            .scan_with_revisions(prefix)
            .filter(|(key, ..)| is_visible(key))
            .map(row)
            .collect()
    }
}

/// `GET version`
pub fn version(call: &Call<'_>, _draft: &mut Draft<'_>) -> Handled {
    Ok(HandlerResponse::json(&VersionInfo::for_call(call)))
}

/// `GET health`: the registry's nodes.
pub fn health(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let instances = center_instances(call.request.engine_port(), draft)?;
    if instances.is_empty() {
        return Err(RegistryError::new(
            ErrorCode::ServiceNotExists,
            "no node of the registry is registered",
        )
        .into());
    }
    Ok(HandlerResponse::json(&CenterInstances { instances }))
}

/// `GET health/readiness`: 503 while the node cannot store anything, because most replicas are out
/// of reach.
pub fn readiness(call: &Call<'_>, _draft: &mut Draft<'_>) -> Handled {
    if call.settings.cluster.writable {
        return Ok(HandlerResponse::empty());
    }
    Ok(HandlerResponse::text(
        StatusCode::SERVICE_UNAVAILABLE,
        "the registry has no quorum",
    ))
}

/// `GET admin/clusters`: where the registry's nodes are.
pub fn clusters(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let endpoints = center_instances(call.request.engine_port(), draft)?
        .into_iter()
        .flat_map(|instance| instance.endpoints)
        .collect();
    Ok(HandlerResponse::json(&ClusterList {
        clusters: BTreeMap::from([("default", endpoints)]),
    }))
}

/// `GET admin/alarms`: there are none. Metrics and logs report problems instead.
pub fn alarms(_call: &Call<'_>, _draft: &mut Draft<'_>) -> Handled {
    Ok(HandlerResponse::json_text("{}"))
}

/// `DELETE admin/alarms`
pub fn clear_alarms(_call: &Call<'_>, _draft: &mut Draft<'_>) -> Handled {
    Ok(HandlerResponse::empty())
}

/// `GET admin/dump?options=`: `info` for the version, `cache` for services and instances of the
/// caller's domains, or `all`.
pub fn dump(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    if call.tenant != registry_tenant() {
        return Err(RegistryError::new(ErrorCode::Forbidden, "Required admin permission").into());
    }

    let options = call.request.query("options").unwrap_or_default();
    let is_requested = |part| {
        options
            .split(',')
            .any(|option| option == part || option == "all")
    };
    let cache = if is_requested("cache") {
        Some(DumpedRows::read(&call.access, draft)?)
    } else {
        None
    };

    Ok(HandlerResponse::json(&RegistryDump {
        info: is_requested("info").then(|| VersionInfo::for_call(call)),
        cache,
    }))
}

/// `GET /v1/syncer/health`: always fails, because this registry does not synchronize with others.
pub fn syncer_health(_call: &Call<'_>, _draft: &mut Draft<'_>) -> Handled {
    Err(RegistryError::new(ErrorCode::Internal, "sync config is empty").into())
}
