//! Translates the probes of the app's containers for the node, and builds the sidecar's own probes.
//!
//! Service invocations bypass Kubernetes' Services, so the node itself must know whether its app is
//! ready. It can repeat network probes. The results of `exec` probes are only in the pod's status.

use callboard_config::readiness::ReadinessProbe;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::pod::PodSpec;
use crate::cli::kubernetes::annotations::PodAnnotations;

/// Returns the flag by which the node follows the startup and readiness probes of all containers.
/// `None` if they have none.
pub(super) fn readiness_flag(pod: &PodSpec) -> Option<(&'static str, String)> {
    let apps = pod.containers.iter().map(|app| &app.other);
    let containers = apps.chain(pod.init_containers.iter().filter_map(Value::as_object));
    let (probes, kubelet_only): (Vec<Value>, Vec<Value>) = containers
        .flat_map(|container| {
            [
                startup_probe(container),
                container_probe(container, "readinessProbe"),
            ]
        })
        .flatten()
        .partition(|probe| ReadinessProbe::deserialize(probe).is_ok());

    if !kubelet_only.is_empty() {
        return Some(("app-readiness-of-pod", "$(POD_NAME)".to_owned()));
    }
    if probes.is_empty() {
        return None;
    }

    // The kubelet expands `$(NAME)` in arguments, but not in probes. The probes become an argument
    // here, so each `$` is hidden in a JSON escape.
    Some((
        "app-readiness-probes",
        Value::Array(probes).to_string().replace('$', r"\u0024"),
    ))
}

/// Returns the `startupProbe` of a container, as a readiness probe that must pass only once.
fn startup_probe(container: &Map<String, Value>) -> Option<Value> {
    let mut probe = container_probe(container, "startupProbe")?;
    probe
        .as_object_mut()?
        .insert("failureThreshold".to_owned(), json!(u32::MAX));
    Some(probe)
}

/// Returns the probe in `field` of a container, with a number in place of a named port.
fn container_probe(container: &Map<String, Value>, field: &str) -> Option<Value> {
    let mut probe = container.get(field)?.clone();
    let declared_ports = container.get("ports").and_then(Value::as_array);

    for port in probe
        .as_object_mut()?
        .values_mut()
        .filter_map(|action| action.get_mut("port"))
    {
        if let Some(named_port) = declared_ports
            .into_iter()
            .flatten()
            .find(|entry| entry["name"] == *port)
        {
            *port = named_port["containerPort"].clone();
        }
    }
    Some(probe)
}

/// Builds a probe of the sidecar. `kind` is `liveness` or `readiness`.
pub(super) fn probe(annotations: &mut PodAnnotations, kind: &str, path: &str, port: u16) -> Value {
    let mut number = |name: &str, default: u32| {
        annotations
            .number(&format!("dapr.io/sidecar-{kind}-probe-{name}"))
            .unwrap_or(default)
    };
    json!({
        "httpGet": { "path": path, "port": port },
        "initialDelaySeconds": number("delay-seconds", 0),
        "timeoutSeconds": number("timeout-seconds", 3),
        "periodSeconds": number("period-seconds", 6),
        "failureThreshold": number("threshold", 3),
    })
}
