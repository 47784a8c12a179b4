//! Decides what the injector, the admission webhook, adds to a pod. The pod and the chart's
//! settings go in, and a JSON Patch comes out.
//!
//! The node is a native sidecar: an init container that restarts. So it serves before the app
//! starts, ends after the app, and lets a Job complete. It comes after the pod's own init
//! containers, which may prepare its volumes. It has the gateway role and holds no replicas,
//! because its directory is deleted with the pod.
//!
//! The node's own code checks the flags that annotations stand for. So a wrong value refuses the
//! pod with the reason, and does not end in a container that restarts for ever. The patch names
//! Secrets, and never has their content.
//!
//! The node gets no secret of the cluster. It enrols with a service account token of its pod, from
//! which the storage nodes learn its namespace and app id. So nothing here is a security boundary:
//! the author of a pod may give the node any flag, variable or mount, and read all that it has.
//!
//! `APP_API_TOKEN` has two parts: the Secret of the namespace, and a random text in the pod. Other
//! apps lack the second part, and users who may only look at pods lack the first.
//!
//! `pod` has the pod's types and builds the patch, and `probes` handles health probes.
//!
//! Sources: "Sidecar Containers" in the documentation of Kubernetes, and RFC 6902 (JSON Patch).

mod pod;
mod probes;

use std::collections::BTreeMap;

use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;
use callboard_resources::pod_review::requested_app_id;
use pod::{AppContainer, PodMetadata, PodSpec, add_missing, app_user, has_named, patch};
use probes::{probe, readiness_flag};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::annotations::{FLAG_ANNOTATIONS, PodAnnotations, secret_variable};
use crate::cli::flags::FlagValues;
use crate::cli::resolve;
use crate::cli::usage_errors::UsageErrors;

pub use pod::AdmittedPod;

/// The name of the sidecar container. It is the same as in Dapr, so that `kubectl logs -c daprd`
/// works, and no pod gets both sidecars.
const CONTAINER: &str = "daprd";
/// The mount for the node's data directory and temporary files, so that a node keeps its identity
/// after a crash.
const DATA_PATH: &str = "/var/lib/callboard";
const RESOURCES_PATH: &str = "/etc/callboard/resources";
const CONFIGURATION_PATH: &str = "/etc/callboard/configuration";
/// The volume, and the default ConfigMap, with the resource files of a namespace.
const RESOURCE_FILES: &str = "callboard-resources";
/// The volume and the ConfigMap with the Configurations of a namespace. Each has the key
/// `NAME.yaml`.
const CONFIGURATION_FILES: &str = "callboard-configurations";
/// The mount for the service account token with which the node enrols.
const ENROLMENT_PATH: &str = "/var/run/secrets/callboard";
/// The lifetime of that token in seconds. The kubelet replaces the token before it expires.
const ENROLMENT_TOKEN_SECONDS: u32 = 3_600;
/// The variable with the first part of `APP_API_TOKEN`. Its name hides it from secret stores.
const APP_TOKEN_PREFIX: &str = "CALLBOARD_APP_TOKEN_PREFIX";
/// The ports of a node that must not move to a free one, with the numbers that Dapr's sidecar has.
const FIXED_PORTS: [(&str, &str); 5] = [
    ("dapr-http-port", "3500"),
    ("dapr-grpc-port", "50001"),
    ("dapr-internal-grpc-port", "50002"),
    ("dapr-public-port", "3501"),
    ("metrics-port", "9090"),
];

/// The chart's settings for all sidecars.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SidecarSettings {
    image: String,
    image_pull_policy: String,
    image_pull_secrets: Vec<String>,
    /// The value of the label by which the network policy and the monitor find these pods.
    release: String,
    /// `host:port` of the storage nodes.
    join: String,
    /// The `--enrol-audience` of the storage nodes.
    audience: String,
    /// The Secret in each namespace with the keys `cluster-authority`, `api-token` and `app-token`.
    secret: String,
    /// Whether a pod that names no token of its own gets `api-token`.
    api_token: bool,
    /// `requests` and `limits`, each by resource.
    resources: BTreeMap<String, Map<String, Value>>,
    security_context: Map<String, Value>,
    extra_args: Vec<String>,
}

/// The change of a pod that is admitted.
#[derive(Debug, Default, PartialEq)]
pub struct PodChange {
    /// The operations of a JSON Patch. If there are none, the pod stays as it is.
    pub patch: Vec<Value>,
    /// Warnings for the user, which `kubectl` prints.
    pub warnings: Vec<String>,
}

/// Adds a node to a pod that requests one. `nonce` is a random text of letters, digits, `-` and
/// `_`, for this pod alone.
///
/// # Errors
///
/// All errors in its annotations. The pod must be refused.
pub fn inject(
    mut pod: AdmittedPod,
    settings: &SidecarSettings,
    nonce: &str,
) -> Result<PodChange, UsageErrors> {
    let mut annotations = PodAnnotations::new(&pod.metadata.annotations);
    // This refuses a value that is neither true nor false.
    annotations.switch("dapr.io/enabled");
    let Some(app_id) = requested_app_id(&pod.metadata.annotations, &pod.metadata.name) else {
        return annotations.finish().map(|_| PodChange::default());
    };
    if has_sidecar(&pod.spec) {
        let warning =
            format!("the pod already has a container {CONTAINER}, so Callboard adds none");
        return Ok(PodChange {
            patch: Vec::new(),
            warnings: vec![warning],
        });
    }

    let mut flags = flags_from_annotations(&mut annotations, app_id);
    if flags.contains_key("app-port") {
        flags.extend(readiness_flag(&pod.spec));
    }
    let launch = validate_flags(&flags, &mut annotations);
    let mut mounts = add_volumes(&mut pod.spec, &mut annotations, &mut flags);
    mounts.push(add_enrolment_volume(&mut pod.spec, settings));
    let env = add_variables(
        &mut pod.spec.containers,
        &mut annotations,
        &flags,
        settings,
        nonce,
    );

    check_fixed_ports(&flags, &mut annotations);

    let has_metrics = launch.config.ports.metrics.is_some();
    let metrics_port = has_metrics.then(|| port_for(&flags, "metrics-port"));
    let ports = container_ports(port_for(&flags, "dapr-internal-grpc-port"), metrics_port);
    let health_port = port_for(&flags, "dapr-public-port");
    let security = security_context(&pod.spec, &mut annotations, &flags, settings);
    let lifecycle = annotations
        .number("callboard/drain-seconds")
        .map(|seconds| add_drain_hooks(&mut pod.spec.containers, seconds, &launch.config.app_id));

    pod.spec.init_containers.push(json!({
        "name": CONTAINER,
        "restartPolicy": "Always",
        "image": settings.image,
        "imagePullPolicy": settings.image_pull_policy,
        "args": arguments(&flags, &mut annotations, settings),
        "env": env,
        "ports": ports,
        "volumeMounts": mounts,
        // The app starts after this probe, so the probe must not wait for the app.
        "startupProbe": {
            "httpGet": { "path": "/v1.0/healthz/outbound", "port": health_port },
            "periodSeconds": 1,
            "failureThreshold": 600,
        },
        "livenessProbe": probe(&mut annotations, "liveness", "/v1.0/healthz/outbound", health_port),
        "readinessProbe": probe(&mut annotations, "readiness", "/v1.0/healthz", health_port),
        "lifecycle": lifecycle,
        "resources": resources(&mut annotations, settings),
        "securityContext": security,
    }));

    let pull_secrets = settings
        .image_pull_secrets
        .iter()
        .map(|name| json!({ "name": name }));
    add_missing(&mut pod.spec.image_pull_secrets, pull_secrets);
    add_labels(
        &mut pod.metadata,
        &launch.config.app_id,
        metrics_port,
        settings,
    );

    Ok(PodChange {
        warnings: annotations.finish()?,
        patch: patch(&pod),
    })
}

/// Validates the flags with the same code as the node, and returns the settings that they give.
fn validate_flags(
    flags: &BTreeMap<&'static str, String>,
    annotations: &mut PodAnnotations,
) -> resolve::NodeLaunch {
    let (launch, errors) = resolve::resolve_lenient(
        to_flag_values(flags),
        &ProcessEnv::default(),
        ProgramName::Callboard,
        None,
    );
    annotations.errors.extend(errors);
    launch
}

/// Returns the port that a flag names, or 0 if it names none.
fn port_for(flags: &BTreeMap<&str, String>, flag: &str) -> u16 {
    flags
        .get(flag)
        .and_then(|port| port.parse::<u16>().ok())
        .unwrap_or_default()
}

/// Records an error for each of [`FIXED_PORTS`] that has no fixed number.
fn check_fixed_ports(flags: &BTreeMap<&'static str, String>, annotations: &mut PodAnnotations) {
    for (flag, _) in FIXED_PORTS
        .iter()
        .filter(|(flag, _)| port_for(flags, flag) == 0)
    {
        annotations
            .errors
            .add(format!("--{flag}"), "a pod needs a fixed port");
    }
}

/// Whether the pod already has a container with the sidecar's name.
fn has_sidecar(pod: &PodSpec) -> bool {
    pod.containers.iter().any(|app| app.name == CONTAINER)
        || has_named(&pod.init_containers, &json!(CONTAINER))
}

/// Builds the `ports` of the sidecar container.
fn container_ports(peer_port: u16, metrics_port: Option<u16>) -> Vec<Value> {
    let mut ports = vec![
        json!({ "name": "dapr-internal", "containerPort": peer_port }),
        json!({ "name": "dapr-gossip", "containerPort": peer_port, "protocol": "UDP" }),
    ];
    ports.extend(metrics_port.map(|port| json!({ "name": "dapr-metrics", "containerPort": port })));
    ports
}

/// Builds the `securityContext` of the sidecar container.
fn security_context(
    pod: &PodSpec,
    annotations: &mut PodAnnotations,
    flags: &BTreeMap<&str, String>,
    settings: &SidecarSettings,
) -> Map<String, Value> {
    let mut security = settings.security_context.clone();
    if let Some(kind) = annotations.text("dapr.io/sidecar-seccomp-profile-type") {
        security.insert("seccompProfile".to_owned(), json!({ "type": kind }));
    }

    // Only the owner of a Unix socket may connect to it, so the node must run as the app's user.
    if flags.contains_key("unix-domain-socket")
        && let Some(user) = app_user(pod)
    {
        security.insert("runAsUser".to_owned(), json!(user));
    }
    security
}

/// Returns the flags that annotations stand for, by name.
fn flags_from_annotations(
    annotations: &mut PodAnnotations,
    app_id: String,
) -> BTreeMap<&'static str, String> {
    let mut flags = BTreeMap::from(FIXED_PORTS.map(|(flag, port)| (flag, port.to_owned())));
    flags.insert("data-dir", format!("{DATA_PATH}/node"));
    for (name, flag) in FLAG_ANNOTATIONS {
        if let Some(value) = annotations.text(&format!("dapr.io/{name}")) {
            flags.insert(flag, value);
        }
    }

    if app_id.is_empty() {
        annotations.errors.add(
            "dapr.io/app-id",
            "missing, and the pod has no name that could stand for it",
        );
    }
    flags.insert("app-id", app_id);
    flags
}

fn to_flag_values(flags: &BTreeMap<&'static str, String>) -> FlagValues {
    let mut values = FlagValues::default();
    for (&flag, value) in flags {
        values.set(flag, value.as_str());
    }
    values
}

/// Builds the command line of the node. The extra arguments of the chart and of `callboard/args`
/// are not validated, because they can name files that only the pod has.
fn arguments(
    flags: &BTreeMap<&str, String>,
    annotations: &mut PodAnnotations,
    settings: &SidecarSettings,
) -> Vec<String> {
    let fixed = [
        "run",
        "--role=gateway",
        "--mode=kubernetes",
        "--node-name=$(POD_NAME)",
        "--advertise=$(POD_IP)",
        "--cluster-authority=$(CLUSTER_AUTHORITY)",
        "--metrics-listen-address=0.0.0.0,[::]",
        // The storage nodes have the console, and the app may need the port.
        "--enable-console=false",
    ];

    let mut args = Vec::from(fixed.map(str::to_owned));
    args.push(format!("--join={}", settings.join));
    args.push(format!("--service-account-token={ENROLMENT_PATH}/token"));
    args.extend(
        flags
            .iter()
            .map(|(flag, value)| format!("--{flag}={value}")),
    );
    args.extend(settings.extra_args.iter().cloned());
    args.extend(
        annotations
            .text("callboard/args")
            .unwrap_or_default()
            .split_whitespace()
            .map(str::to_owned),
    );
    args
}

/// Adds the node's volumes to the pod, and their paths to the flags. Returns the mounts of the
/// node.
fn add_volumes(
    pod: &mut PodSpec,
    annotations: &mut PodAnnotations,
    flags: &mut BTreeMap<&'static str, String>,
) -> Vec<Value> {
    let mut mounts = annotations.mounts();
    let mut add_volume = |name: &str, kind: &str, source: Value, path: &str| {
        pod.volumes.push(json!({ "name": name, kind: source }));
        mounts.push(json!({ "name": name, "mountPath": path }));
    };
    add_volume("callboard-data", "emptyDir", json!({}), DATA_PATH);

    // A ConfigMap that the pod names is not optional, so the pod waits for it: it may have the
    // rules that guard the app.
    let config_map = annotations.text("callboard/resources");
    let files = json!({ "name": config_map.as_deref().unwrap_or(RESOURCE_FILES), "optional": config_map.is_none() });
    add_volume(RESOURCE_FILES, "configMap", files, RESOURCES_PATH);
    flags.insert("resources-path", RESOURCES_PATH.to_owned());

    if let Some(name) = annotations.text("dapr.io/config") {
        let items = json!([{ "key": format!("{name}.yaml"), "path": "config.yaml" }]);
        add_volume(
            CONFIGURATION_FILES,
            "configMap",
            json!({ "name": CONFIGURATION_FILES, "items": items }),
            CONFIGURATION_PATH,
        );
        flags.insert("config", format!("{CONFIGURATION_PATH}/config.yaml"));
    }

    if let Some(path) = flags.get("unix-domain-socket") {
        add_volume(
            "callboard-sockets",
            "emptyDir",
            json!({ "medium": "Memory" }),
            path,
        );
        for app in &mut pod.containers {
            app.volume_mounts
                .push(json!({ "name": "callboard-sockets", "mountPath": path }));
        }
    }
    mounts
}

/// Adds the volume with the token by which the node enrols. Returns the mount of the node.
///
/// The token has the audience of this cluster, so it gives no access to the API server. The kubelet
/// provides it even if the pod has `automountServiceAccountToken: false`.
fn add_enrolment_volume(pod: &mut PodSpec, settings: &SidecarSettings) -> Value {
    let name = "callboard-enrolment";
    let token = json!({
        "path": "token",
        "audience": settings.audience,
        "expirationSeconds": ENROLMENT_TOKEN_SECONDS,
    });
    pod.volumes.push(json!({
        "name": name,
        "projected": { "sources": [{ "serviceAccountToken": token }] },
    }));

    json!({ "name": name, "mountPath": ENROLMENT_PATH, "readOnly": true })
}

/// Adds the ports and the tokens to the environment of the app's containers. Returns the variables
/// of the node.
fn add_variables(
    apps: &mut [AppContainer],
    annotations: &mut PodAnnotations,
    flags: &BTreeMap<&str, String>,
    settings: &SidecarSettings,
    nonce: &str,
) -> Vec<Value> {
    let mut node_env = node_variables(annotations, settings);

    let flag_variables = [
        ("APP_ID", "app-id"),
        ("APP_PROTOCOL", "app-protocol"),
        ("DAPR_HTTP_PORT", "dapr-http-port"),
        ("DAPR_GRPC_PORT", "dapr-grpc-port"),
    ];
    let mut app_env: Vec<Value> = flag_variables
        .into_iter()
        .filter_map(|(name, flag)| {
            flags
                .get(flag)
                .map(|value| json!({ "name": name, "value": value }))
        })
        .collect();

    let wants_api_token = annotations
        .switch("callboard/api-token")
        .unwrap_or(settings.api_token);
    let api_token =
        wants_api_token.then(|| secret_variable("DAPR_API_TOKEN", &settings.secret, "api-token"));
    // The kubelet replaces `$(NAME)` by an earlier variable.
    let app_token = vec![
        secret_variable(APP_TOKEN_PREFIX, &settings.secret, "app-token"),
        json!({ "name": "APP_API_TOKEN", "value": format!("$({APP_TOKEN_PREFIX})-{nonce}") }),
    ];
    for (name, key, from_chart) in [
        ("DAPR_API_TOKEN", "api-token", Vec::from_iter(api_token)),
        ("APP_API_TOKEN", "app-token", app_token),
    ] {
        let from_annotation = annotations
            .text(&format!("dapr.io/{key}-secret"))
            .map(|secret| secret_variable(name, &secret, "token"));
        // The node and the app need the same token, so one that either of them already has takes
        // precedence over the chart's.
        let mut existing = node_env.iter().chain(apps.iter().flat_map(|app| &app.env));
        let existing = existing.find(|variable| variable["name"] == name).cloned();
        let token = from_annotation
            .or(existing)
            .map_or(from_chart, |custom| vec![custom]);
        node_env.retain(|variable| variable["name"] != name);
        node_env.extend(token.clone());
        app_env.extend(token);
    }

    for app in apps {
        // The added variables come first, so that the app's own variables can refer to them.
        let missing: Vec<Value> = app_env
            .iter()
            .filter(|ours| !has_named(&app.env, &ours["name"]))
            .cloned()
            .collect();
        app.env = missing
            .into_iter()
            .chain(std::mem::take(&mut app.env))
            .collect();
    }
    node_env
}

/// Returns the node's fixed variables, followed by those from the annotations.
fn node_variables(annotations: &mut PodAnnotations, settings: &SidecarSettings) -> Vec<Value> {
    let field = |name: &str, path: &str| {
        json!({
            "name": name,
            "valueFrom": { "fieldRef": { "fieldPath": path } }
        })
    };
    let mut env = vec![
        field("POD_NAME", "metadata.name"),
        field("POD_IP", "status.podIP"),
        field("NAMESPACE", "metadata.namespace"),
        json!({ "name": "TMPDIR", "value": DATA_PATH }),
        secret_variable("CLUSTER_AUTHORITY", &settings.secret, "cluster-authority"),
    ];

    for variable in annotations.variables() {
        if has_named(&env, &variable["name"]) {
            annotations.errors.add(
                variable["name"].to_string(),
                "the node already has this variable",
            );
        } else {
            env.push(variable);
        }
    }
    env
}

/// Lets the node hand its actors over while the app still runs. Returns the `lifecycle` of the
/// node.
///
/// The kubelet sends a sidecar its signal only after the app has ended, but starts the `preStop`
/// hooks of all containers at once. So the node's hook stops the node, while the app's hook sleeps
/// for `seconds`.
fn add_drain_hooks(apps: &mut [AppContainer], seconds: u32, app_id: &str) -> Value {
    for app in apps {
        app.lifecycle
            .entry("preStop")
            .or_insert_with(|| json!({ "sleep": { "seconds": seconds } }));
    }
    // This command sends a signal, so it needs no token.
    json!({ "preStop": { "exec": { "command": ["callboard", "stop", app_id] } } })
}

/// Builds the `resources` of the sidecar.
///
/// If a pod sets any value for a resource, all of the chart's values for it are dropped, because a
/// request must not exceed a limit.
fn resources(
    annotations: &mut PodAnnotations,
    settings: &SidecarSettings,
) -> BTreeMap<String, Map<String, Value>> {
    let mut resources = settings.resources.clone();
    for resource in ["cpu", "memory"] {
        let overrides = ["request", "limit"].map(|kind| {
            (
                kind,
                annotations.text(&format!("dapr.io/sidecar-{resource}-{kind}")),
            )
        });
        if overrides.iter().all(|(_, amount)| amount.is_none()) {
            continue;
        }

        for (kind, amount) in overrides {
            let amounts = resources.entry(format!("{kind}s")).or_default();
            amounts.remove(resource);
            if let Some(amount) = amount {
                amounts.insert(resource.to_owned(), Value::String(amount));
            }
        }
    }
    resources
}

/// Adds the labels by which policies and monitors find the pod. A pod with its own Prometheus
/// annotations keeps them.
fn add_labels(
    pod: &mut PodMetadata,
    app_id: &str,
    metrics_port: Option<u16>,
    settings: &SidecarSettings,
) {
    let labels = [
        ("callboard/sidecar-of", settings.release.clone()),
        ("dapr.io/app-id", app_id.to_owned()),
        ("dapr.io/sidecar-injected", "true".to_owned()),
        (
            "dapr.io/metrics-enabled",
            metrics_port.is_some().to_string(),
        ),
    ];
    pod.labels
        .extend(labels.map(|(name, value)| (name.to_owned(), value)));

    if let Some(port) = metrics_port
        && !pod
            .annotations
            .keys()
            .any(|name| name.starts_with("prometheus.io/"))
    {
        pod.annotations
            .insert("prometheus.io/scrape".to_owned(), "true".to_owned());
        pod.annotations
            .insert("prometheus.io/port".to_owned(), port.to_string());
    }
}

#[cfg(test)]
mod tests;
