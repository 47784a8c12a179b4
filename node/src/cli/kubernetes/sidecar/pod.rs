//! The parts of a pod that the injector reads, and the JSON Patch that writes them back.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The parts of a pod that the injector reads or changes.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct AdmittedPod {
    pub(super) metadata: PodMetadata,
    pub(super) spec: PodSpec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct PodMetadata {
    /// The pod's name, which is empty if the API server has yet to generate it.
    pub(super) name: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) annotations: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PodSpec {
    pub(super) containers: Vec<AppContainer>,
    pub(super) init_containers: Vec<Value>,
    pub(super) volumes: Vec<Value>,
    pub(super) image_pull_secrets: Vec<Value>,
    pub(super) security_context: Value,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct AppContainer {
    pub(super) name: String,
    pub(super) env: Vec<Value>,
    pub(super) volume_mounts: Vec<Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub(super) lifecycle: Map<String, Value>,
    #[serde(flatten)]
    pub(super) other: Map<String, Value>,
}

/// Returns the user of the first container, or `None` if only its image defines it. Also returns
/// `None` for root, which the node must not be.
pub(super) fn app_user(pod: &PodSpec) -> Option<u64> {
    let container_user = pod
        .containers
        .first()?
        .other
        .get("securityContext")
        .and_then(|context| context["runAsUser"].as_u64());
    container_user
        .or_else(|| pod.security_context["runAsUser"].as_u64())
        .filter(|user| *user != 0)
}

/// Builds the JSON Patch. `add` replaces a member that exists, so the patch is the same for a pod
/// with and without it.
pub(super) fn patch(pod: &AdmittedPod) -> Vec<Value> {
    let parts = [
        ("/metadata/labels", json!(pod.metadata.labels)),
        ("/metadata/annotations", json!(pod.metadata.annotations)),
        ("/spec/containers", json!(pod.spec.containers)),
        ("/spec/initContainers", json!(pod.spec.init_containers)),
        ("/spec/volumes", json!(pod.spec.volumes)),
        ("/spec/imagePullSecrets", json!(pod.spec.image_pull_secrets)),
    ];
    parts
        .into_iter()
        .map(|(path, value)| json!({ "op": "add", "path": path, "value": value }))
        .collect()
}

/// Whether `list` has an object whose field `name` has this value.
pub(super) fn has_named(list: &[Value], name: &Value) -> bool {
    list.iter().any(|entry| entry["name"] == *name)
}

/// Appends the entries whose names are not in `list` yet.
pub(super) fn add_missing(list: &mut Vec<Value>, entries: impl Iterator<Item = Value>) {
    for entry in entries {
        if !has_named(list, &entry["name"]) {
            list.push(entry);
        }
    }
}
