//! Renders engines (the registry's tenant spaces) with all fields of Huawei's API. Fields that only
//! apply to its cloud are `null` or empty.

use std::collections::BTreeSet;

use http::Uri;
use serde_json::{Value, json};

use super::offers::SPEC_TYPE;
use super::ports;
use super::rows::{self, DEFAULT_ENGINE, EngineRow};
use crate::call::Call;
use crate::cluster::EngineNode;
use crate::draft::Draft;
use crate::error::RegistryError;
use crate::response::{Handled, HandlerResponse};

/// `GET engines?offset=&limit=&type=`
pub fn list(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let offset = query_number(call, "offset", 0)?;
    let limit = query_number(call, "limit", usize::MAX)?;
    let type_filter = call.request.query("type").unwrap_or_default();

    let mut engines = rows::existing(draft)?;
    engines.retain(|engine| call.access.has_domain(&engine.name));
    let includes_our_type = ["", "ALL", "CSE"]
        .iter()
        .any(|kind| kind.eq_ignore_ascii_case(type_filter));
    if !includes_our_type {
        engines.clear();
    }

    let page: Vec<Value> = engines
        .iter()
        .skip(offset)
        .take(limit)
        .map(|engine| list_item(engine, call, draft))
        .collect();
    Ok(HandlerResponse::json(
        &json!({"total": engines.len(), "data": page}),
    ))
}

fn query_number(call: &Call<'_>, name: &str, default: usize) -> Result<usize, RegistryError> {
    match call.request.query(name) {
        None | Some("") => Ok(default),
        Some(text) => text
            .parse()
            .map_err(|_| RegistryError::invalid(format!("{name} is not a number from 0"))),
    }
}

fn list_item(engine: &EngineRow, call: &Call<'_>, draft: &Draft<'_>) -> Value {
    let limit = call.settings.quotas.instances;
    let used = draft.scan_raw(&engine.instances_prefix()).count();

    let mut item = common_fields(engine, call);
    extend(&mut item, entrypoint(engine, call, draft));
    extend(
        &mut item,
        json!({
            "totalInstance": limit,
            "usedInstance": used,
            "availableInstance": limit.saturating_sub(used),
            "dueTo": null,
        }),
    );
    item
}

/// `GET engines/{id}`
pub fn detail(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let engine = rows::required(call, draft)?;
    let cluster = &call.settings.cluster;
    let cluster_id = &call.settings.history;
    let nodes: Vec<Value> = cluster.nodes.iter().map(render_node).collect();

    let mut detail = common_fields(&engine, call);
    extend(
        &mut detail,
        json!({
            "beDefault": engine.name == DEFAULT_ENGINE,
            "createUser": engine.creator,
            "cceSpec": {
                "id": null,
                "engineId": engine.id(),
                "specType": SPEC_TYPE,
                "cluster": cluster.name,
                "clusterId": cluster_id,
                "clusterNodes": {"clusterNodes": nodes},
                "flavor": engine.flavor,
                "region": null,
                "version": call.settings.version,
                "extendParam": null,
            },
            "externalEntrypoint": entrypoint(&engine, call, draft),
            "projectId": call.tenant.project,
            "vmIds": [],
        }),
    );
    Ok(HandlerResponse::json(&detail))
}

/// Renders the fields that the list and the details share.
fn common_fields(engine: &EngineRow, call: &Call<'_>) -> Value {
    let settings = call.settings;
    let zones: BTreeSet<&str> = settings
        .cluster
        .nodes
        .iter()
        .map(|node| &*node.zone)
        .collect();

    json!({
        "id": engine.id(),
        "name": engine.name,
        "description": engine.description,
        "type": "CSE",
        "specType": SPEC_TYPE,
        "flavor": engine.flavor,
        "payment": "0",
        "authType": auth_type(call),
        "status": status(settings.cluster.writable),
        "version": settings.version,
        "latestVersion": settings.version,
        "createTime": engine.created.map(|created| created * 1000),
        "latestJobId": Some(engine.last_job).filter(|job| *job > 0),
        "engineAdditionalActions": [],
        "enterpriseProjectId": "0",
        "enterpriseProjectName": "default",
        "reference": {
            "vpc": null,
            "vpcId": null,
            "azList": zones.iter().filter(|zone| !zone.is_empty()).collect::<Vec<_>>(),
            "networkId": null,
            "subnetCidr": null,
            "subnetCidrV6": null,
            "subnetGateway": null,
            "publicIpId": null,
            "serviceLimit": settings.quotas.services,
            "instanceLimit": settings.quotas.instances,
            "inputs": {},
        },
    })
}

/// Renders the addresses at which clients reach the engine. Its port serves both the registry and
/// the configuration API (`kie`). The URLs are `null` if no node has that port.
fn entrypoint(engine: &EngineRow, call: &Call<'_>, draft: &Draft<'_>) -> Value {
    let cluster = &call.settings.cluster;
    let engine_url = engine
        .port
        .and_then(|port| ports::url_for_port(port, call, draft));
    let [registry_url, kie_url] = [&cluster.registry_url, &cluster.kie_url].map(|default_url| {
        if engine.name == DEFAULT_ENGINE {
            Some(default_url.as_str())
        } else {
            engine_url.as_deref()
        }
    });
    let address =
        registry_url.and_then(|url| Some(bare_host(url.parse::<Uri>().ok()?.host()?).to_owned()));

    let entry = |url: Option<&str>| {
        json!({
            "masterEntrypoint": url,
            "masterEntrypointIpv6": null,
            "slaveEntrypoint": null,
            "slaveEntrypointIpv6": null,
            "type": "REGISTRY",
        })
    };
    json!({
        "externalAddress": address,
        "publicAddress": null,
        "serviceEndpoint": {
            "kie": entry(kie_url),
            "serviceCenter": entry(registry_url),
        },
        "publicServiceEndpoint": {"kie": entry(None), "serviceCenter": entry(None)},
    })
}

fn render_node(node: &EngineNode) -> Value {
    let ip = bare_host(&node.host);
    let status = status(node.alive);
    json!({"id": node.name, "az": node.zone, "ip": ip, "label": null, "status": status})
}

/// Strips the brackets that an IPv6 address has in a URL. Clients expect none elsewhere.
fn bare_host(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

const fn status(available: bool) -> &'static str {
    if available {
        "Available"
    } else {
        "Unavailable"
    }
}

/// Whether clients need an account: `RBAC` or `NONE`.
pub fn auth_type(call: &Call<'_>) -> &'static str {
    if call.settings.accounts.is_some() {
        "RBAC"
    } else {
        "NONE"
    }
}

fn extend(object: &mut Value, more: Value) {
    if let (Value::Object(object), Value::Object(more)) = (object, more) {
        object.extend(more);
    }
}
