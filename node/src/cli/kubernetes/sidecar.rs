//! Decides what the injector adds to a pod. Pure: the pod and the chart's settings go in, and a
//! JSON Patch comes out.
//!
//! The node is a native sidecar: an init container that restarts. So it serves before the app
//! starts, ends after the app, and lets a Job complete. It comes after the pod's own init
//! containers, which may prepare its volumes. It is a gateway, because its folder ends with the
//! pod.
//!
//! The node's own code checks the flags that annotations stand for. So a wrong value refuses the
//! pod with the reason, and does not end in a container that restarts for ever. The patch names
//! Secrets, and never has their content.
//!
//! `APP_API_TOKEN` has two parts: the Secret of the namespace, and a random text in the pod. Other
//! apps lack the second part, and users who may only look at pods lack the first.
//!
//! Sources: "Sidecar Containers" in the documentation of Kubernetes, and RFC 6902 (JSON Patch).

use std::collections::BTreeMap;

use callboard_config::readiness::ReadinessProbe;
use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::annotations::{AS_FLAGS, PodAnnotations, secret_variable};
use crate::cli::flags::GivenFlags;
use crate::cli::resolve;
use crate::cli::usage_errors::UsageErrors;

/// As in Dapr, so that `kubectl logs -c daprd` works, and no pod gets both sidecars.
const CONTAINER: &str = "daprd";
/// Has the node's data directory and its temporary files. A node that crashes comes back as itself.
const DATA: &str = "/var/lib/callboard";
const RESOURCES: &str = "/etc/callboard/resources";
const CONFIGURATION: &str = "/etc/callboard/configuration";
/// The volume, and the default ConfigMap, with the resource files of a namespace.
const RESOURCE_FILES: &str = "callboard-resources";
/// The volume and the ConfigMap with the Configurations of a namespace. Each has the key
/// `NAME.yaml`.
const CONFIGURATION_FILES: &str = "callboard-configurations";
/// The variable with the first part of `APP_API_TOKEN`. Its name closes it to secret stores.
const APP_TOKEN_PREFIX: &str = "CALLBOARD_APP_TOKEN_PREFIX";
/// The ports of a node that must not move to a free one, with the numbers that Dapr's sidecar has.
const PORTS: [(&str, &str); 5] = [
    ("dapr-http-port", "3500"),
    ("dapr-grpc-port", "50001"),
    ("dapr-internal-grpc-port", "50002"),
    ("dapr-public-port", "3501"),
    ("metrics-port", "9090"),
];

/// What the chart says about all sidecars.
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
    /// The Secret in each namespace with the keys `join-token`, `api-token` and `app-token`.
    secret: String,
    /// Whether a pod that names no token of its own gets `api-token`.
    api_token: bool,
    /// Whether the storage nodes may read pods, and so can tell the results of `exec` probes.
    read_pod_status: bool,
    /// `requests` and `limits`, each by resource.
    resources: BTreeMap<String, Map<String, Value>>,
    security_context: Map<String, Value>,
    extra_args: Vec<String>,
}

/// The parts of a pod that the injector reads or changes.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct AdmittedPod {
    metadata: PodMetadata,
    spec: PodParts,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PodMetadata {
    /// Empty if the API server has yet to generate it.
    name: String,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodParts {
    containers: Vec<AppContainer>,
    init_containers: Vec<Value>,
    volumes: Vec<Value>,
    image_pull_secrets: Vec<Value>,
    security_context: Value,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct AppContainer {
    name: String,
    env: Vec<Value>,
    volume_mounts: Vec<Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    lifecycle: Map<String, Value>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

/// The change of a pod that is admitted.
#[derive(Debug, Default, PartialEq)]
pub struct PodChange {
    /// The operations of a JSON Patch. Empty: the pod stays as it is.
    pub patch: Vec<Value>,
    /// `kubectl` prints them.
    pub warnings: Vec<String>,
}

/// Adds a node to a pod that asks for one. `nonce`: a random text of letters, digits, `-` and `_`,
/// for this pod alone.
///
/// # Errors
///
/// All mistakes in its annotations. The pod must be refused.
pub fn inject(
    mut pod: AdmittedPod,
    settings: &SidecarSettings,
    nonce: &str,
) -> Result<PodChange, UsageErrors> {
    let mut asked = PodAnnotations::new(&pod.metadata.annotations);
    if asked.switch("dapr.io/enabled") != Some(true) {
        return asked.finish().map(|_| PodChange::default());
    }
    let PodParts {
        containers,
        init_containers,
        ..
    } = &pod.spec;
    if containers.iter().any(|app| app.name == CONTAINER)
        || has_named(init_containers, &json!(CONTAINER))
    {
        let warning =
            format!("the pod already has a container {CONTAINER}, so Callboard adds none");
        return Ok(PodChange {
            patch: Vec::new(),
            warnings: vec![warning],
        });
    }
    let mut flags = flags(&mut asked, &pod.metadata.name);
    let mut warnings = Vec::new();
    if flags.contains_key("app-port") {
        flags.extend(readiness_flag(&pod.spec, settings, &mut warnings));
    }
    let (launch, mistakes) = resolve::attempt(
        given(&flags),
        &ProcessEnv::default(),
        ProgramName::Callboard,
        None,
    );
    asked.mistakes.extend(mistakes);
    let mounts = add_volumes(&mut pod.spec, &mut asked, &mut flags);
    let env = add_variables(
        &mut pod.spec.containers,
        &mut asked,
        &flags,
        settings,
        nonce,
    );
    let number = |flag: &str| {
        flags
            .get(flag)
            .and_then(|port| port.parse::<u16>().ok())
            .unwrap_or_default()
    };
    for (flag, _) in PORTS.iter().filter(|(flag, _)| number(flag) == 0) {
        asked
            .mistakes
            .add(format!("--{flag}"), "a pod needs a fixed port");
    }
    let metrics = launch
        .config
        .ports
        .metrics
        .is_some()
        .then(|| number("metrics-port"));
    let peer = number("dapr-internal-grpc-port");
    let mut ports = vec![
        json!({ "name": "dapr-internal", "containerPort": peer }),
        json!({ "name": "dapr-gossip", "containerPort": peer, "protocol": "UDP" }),
    ];
    ports.extend(metrics.map(|port| json!({ "name": "dapr-metrics", "containerPort": port })));
    let health = number("dapr-public-port");
    let mut security = settings.security_context.clone();
    if let Some(kind) = asked.text("dapr.io/sidecar-seccomp-profile-type") {
        security.insert("seccompProfile".to_owned(), json!({ "type": kind }));
    }
    // Only the owner of a socket may connect to it.
    if let Some(user) = app_user(&pod.spec).filter(|_| flags.contains_key("unix-domain-socket")) {
        security.insert("runAsUser".to_owned(), json!(user));
    }
    let lifecycle = asked
        .number("callboard/drain-seconds")
        .map(|seconds| drain_first(&mut pod.spec.containers, seconds, &launch.config.app_id));
    pod.spec.init_containers.push(json!({
        "name": CONTAINER,
        "restartPolicy": "Always",
        "image": settings.image,
        "imagePullPolicy": settings.image_pull_policy,
        "args": arguments(&flags, &mut asked, settings),
        "env": env,
        "ports": ports,
        "volumeMounts": mounts,
        // The app starts after this probe, so the probe must not wait for the app.
        "startupProbe": {
            "httpGet": { "path": "/v1.0/healthz/outbound", "port": health },
            "periodSeconds": 1,
            "failureThreshold": 600,
        },
        "livenessProbe": probe(&mut asked, "liveness", "/v1.0/healthz/outbound", health),
        "readinessProbe": probe(&mut asked, "readiness", "/v1.0/healthz", health),
        "lifecycle": lifecycle,
        "resources": resources(&mut asked, settings),
        "securityContext": security,
    }));
    let pull_secrets = settings
        .image_pull_secrets
        .iter()
        .map(|name| json!({ "name": name }));
    add_missing(&mut pod.spec.image_pull_secrets, pull_secrets);
    mark(&mut pod.metadata, &launch.config.app_id, metrics, settings);
    warnings.extend(asked.finish()?);
    Ok(PodChange {
        warnings,
        patch: patch(&pod),
    })
}

/// The user of the first container. `None`: only its image knows it, or it is root, which the node
/// must not be.
fn app_user(pod: &PodParts) -> Option<u64> {
    let own = pod
        .containers
        .first()?
        .other
        .get("securityContext")
        .and_then(|context| context["runAsUser"].as_u64());
    own.or_else(|| pod.security_context["runAsUser"].as_u64())
        .filter(|user| *user != 0)
}

/// The flags that annotations stand for, by name.
fn flags(asked: &mut PodAnnotations, pod_name: &str) -> BTreeMap<&'static str, String> {
    let mut flags = BTreeMap::from(PORTS.map(|(flag, port)| (flag, port.to_owned())));
    flags.insert("data-dir", format!("{DATA}/node"));
    for (name, flag) in AS_FLAGS {
        flags.extend(
            asked
                .text(&format!("dapr.io/{name}"))
                .map(|value| (flag, value)),
        );
    }
    if flags
        .entry("app-id")
        .or_insert_with(|| pod_name.to_owned())
        .is_empty()
    {
        asked.mistakes.add(
            "dapr.io/app-id",
            "missing, and the pod has no name that could stand for it",
        );
    }
    flags
}

/// The flag by which the node follows the startup and readiness probes of all containers. `None` if
/// it can follow none.
fn readiness_flag(
    pod: &PodParts,
    settings: &SidecarSettings,
    warnings: &mut Vec<String>,
) -> Option<(&'static str, String)> {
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
        if settings.read_pod_status {
            return Some(("app-readiness-of-pod", "$(POD_NAME)".to_owned()));
        }
        warnings.push(
            "invocations follow only the network probes of this pod: storage.readPodStatus \
             is false"
                .to_owned(),
        );
    }
    if probes.is_empty() {
        return None;
    }

    // The kubelet expands `$(NAME)` in arguments, but not in probes.
    Some((
        "app-readiness-probes",
        Value::Array(probes).to_string().replace('$', r"\u0024"),
    ))
}

/// The `startupProbe` of a container, as a readiness probe that must pass only once.
fn startup_probe(container: &Map<String, Value>) -> Option<Value> {
    let mut probe = container_probe(container, "startupProbe")?;
    probe
        .as_object_mut()?
        .insert("failureThreshold".to_owned(), json!(u32::MAX));
    Some(probe)
}

/// The probe in `field` of a container, with a number in place of a named port.
fn container_probe(container: &Map<String, Value>, field: &str) -> Option<Value> {
    let mut probe = container.get(field)?.clone();
    let declared = container.get("ports").and_then(Value::as_array);

    for port in probe
        .as_object_mut()?
        .values_mut()
        .filter_map(|action| action.get_mut("port"))
    {
        if let Some(named) = declared
            .into_iter()
            .flatten()
            .find(|one| one["name"] == *port)
        {
            *port = named["containerPort"].clone();
        }
    }
    Some(probe)
}

fn given(flags: &BTreeMap<&'static str, String>) -> GivenFlags {
    let mut given = GivenFlags::default();
    for (&flag, value) in flags {
        given.set(flag, value.as_str());
    }
    given
}

/// The command line of the node. The injector does not check further flags, because these can name
/// files.
fn arguments(
    flags: &BTreeMap<&str, String>,
    asked: &mut PodAnnotations,
    settings: &SidecarSettings,
) -> Vec<String> {
    let fixed = [
        "run",
        "--role=gateway",
        "--mode=kubernetes",
        "--node-name=$(POD_NAME)",
        "--advertise=$(POD_IP)",
        "--enable-mtls",
        "--metrics-listen-address=0.0.0.0,[::]",
        // The storage nodes have the console, and the app may need the port.
        "--enable-console=false",
    ];
    let mut words = Vec::from(fixed.map(str::to_owned));
    words.push(format!("--join={}", settings.join));
    words.extend(
        flags
            .iter()
            .map(|(flag, value)| format!("--{flag}={value}")),
    );
    words.extend(settings.extra_args.iter().cloned());
    words.extend(
        asked
            .text("callboard/args")
            .unwrap_or_default()
            .split_whitespace()
            .map(str::to_owned),
    );
    words
}

/// Adds the node's volumes to the pod, and their paths to the flags. Returns the mounts of the
/// node.
fn add_volumes(
    pod: &mut PodParts,
    asked: &mut PodAnnotations,
    flags: &mut BTreeMap<&'static str, String>,
) -> Vec<Value> {
    let mut mounts = asked.mounts();
    let mut add = |name: &str, kind: &str, source: Value, path: &str| {
        pod.volumes.push(json!({ "name": name, kind: source }));
        mounts.push(json!({ "name": name, "mountPath": path }));
    };
    add("callboard-data", "emptyDir", json!({}), DATA);
    // A pod waits for files that it has named: they may have the rules that guard its app.
    let named = asked.text("callboard/resources");
    let files =
        json!({ "name": named.as_deref().unwrap_or(RESOURCE_FILES), "optional": named.is_none() });
    add(RESOURCE_FILES, "configMap", files, RESOURCES);
    flags.insert("resources-path", RESOURCES.to_owned());
    if let Some(name) = asked.text("dapr.io/config") {
        let items = json!([{ "key": format!("{name}.yaml"), "path": "config.yaml" }]);
        add(
            CONFIGURATION_FILES,
            "configMap",
            json!({ "name": CONFIGURATION_FILES, "items": items }),
            CONFIGURATION,
        );
        flags.insert("config", format!("{CONFIGURATION}/config.yaml"));
    }
    if let Some(path) = flags.get("unix-domain-socket") {
        add(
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

/// Tells the app's containers the ports and the tokens. Returns the variables of the node.
fn add_variables(
    apps: &mut [AppContainer],
    asked: &mut PodAnnotations,
    flags: &BTreeMap<&str, String>,
    settings: &SidecarSettings,
    nonce: &str,
) -> Vec<Value> {
    let field = |name: &str, path: &str| json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } });
    let mut env = vec![
        field("POD_NAME", "metadata.name"),
        field("POD_IP", "status.podIP"),
        field("NAMESPACE", "metadata.namespace"),
        json!({ "name": "TMPDIR", "value": DATA }),
        secret_variable("CALLBOARD_JOIN_TOKEN", &settings.secret, "join-token"),
    ];
    for variable in asked.variables() {
        match has_named(&env, &variable["name"]) {
            true => asked.mistakes.add(
                variable["name"].to_string(),
                "the node already has this variable",
            ),
            false => env.push(variable),
        }
    }
    let of_flags = [
        ("APP_ID", "app-id"),
        ("APP_PROTOCOL", "app-protocol"),
        ("DAPR_HTTP_PORT", "dapr-http-port"),
        ("DAPR_GRPC_PORT", "dapr-grpc-port"),
    ];
    let mut for_apps: Vec<Value> = of_flags
        .into_iter()
        .filter_map(|(name, flag)| {
            flags
                .get(flag)
                .map(|value| json!({ "name": name, "value": value }))
        })
        .collect();
    let wants_api_token = asked
        .switch("callboard/api-token")
        .unwrap_or(settings.api_token);
    let api_token =
        wants_api_token.then(|| secret_variable("DAPR_API_TOKEN", &settings.secret, "api-token"));
    // The kubelet replaces `$(NAME)` by an earlier variable.
    let app_token = vec![
        secret_variable(APP_TOKEN_PREFIX, &settings.secret, "app-token"),
        json!({ "name": "APP_API_TOKEN", "value": format!("$({APP_TOKEN_PREFIX})-{nonce}") }),
    ];
    for (name, key, of_chart) in [
        ("DAPR_API_TOKEN", "api-token", Vec::from_iter(api_token)),
        ("APP_API_TOKEN", "app-token", app_token),
    ] {
        let named = asked
            .text(&format!("dapr.io/{key}-secret"))
            .map(|secret| secret_variable(name, &secret, "token"));
        // Both sides need the same token, so one that either side already has counts more than the
        // chart's.
        let mut known = env.iter().chain(apps.iter().flat_map(|app| &app.env));
        let known = known.find(|variable| variable["name"] == name).cloned();
        let token = named.or(known).map_or(of_chart, |own| vec![own]);
        env.retain(|variable| variable["name"] != name);
        env.extend(token.clone());
        for_apps.extend(token);
    }
    for app in apps {
        // First, so that the app's own variables can refer to them.
        let missing: Vec<Value> = for_apps
            .iter()
            .filter(|ours| !has_named(&app.env, &ours["name"]))
            .cloned()
            .collect();
        app.env = missing
            .into_iter()
            .chain(std::mem::take(&mut app.env))
            .collect();
    }
    env
}

/// Lets the node hand its actors over while the app still runs. Returns the `lifecycle` of the
/// node. The kubelet starts the `preStop` hooks of all containers at once, but sends a sidecar its
/// signal only after the app has ended.
fn drain_first(apps: &mut [AppContainer], seconds: u32, app_id: &str) -> Value {
    for app in apps {
        app.lifecycle
            .entry("preStop")
            .or_insert_with(|| json!({ "sleep": { "seconds": seconds } }));
    }
    // This command sends a signal, so it needs no token.
    json!({ "preStop": { "exec": { "command": ["callboard", "stop", app_id] } } })
}

/// `kind`: `liveness` or `readiness`.
fn probe(asked: &mut PodAnnotations, kind: &str, path: &str, port: u16) -> Value {
    let mut number = |name: &str, usual: u32| {
        asked
            .number(&format!("dapr.io/sidecar-{kind}-probe-{name}"))
            .unwrap_or(usual)
    };
    json!({
        "httpGet": { "path": path, "port": port },
        "initialDelaySeconds": number("delay-seconds", 0),
        "timeoutSeconds": number("timeout-seconds", 3),
        "periodSeconds": number("period-seconds", 6),
        "failureThreshold": number("threshold", 3),
    })
}

/// If a pod says anything about a resource, the chart's values for it do not count: a request must
/// not exceed a limit.
fn resources(
    asked: &mut PodAnnotations,
    settings: &SidecarSettings,
) -> BTreeMap<String, Map<String, Value>> {
    let mut all = settings.resources.clone();
    for resource in ["cpu", "memory"] {
        let given = ["request", "limit"].map(|kind| {
            (
                kind,
                asked.text(&format!("dapr.io/sidecar-{resource}-{kind}")),
            )
        });
        if given.iter().all(|(_, amount)| amount.is_none()) {
            continue;
        }
        for (kind, amount) in given {
            let amounts = all.entry(format!("{kind}s")).or_default();
            amounts.remove(resource);
            amounts.extend(amount.map(|amount| (resource.to_owned(), Value::String(amount))));
        }
    }
    all
}

/// Adds the labels by which policies and monitors find the pod. A pod that tells Prometheus of its
/// own port keeps that.
fn mark(pod: &mut PodMetadata, app_id: &str, metrics: Option<u16>, settings: &SidecarSettings) {
    let labels = [
        ("callboard/sidecar-of", settings.release.clone()),
        ("dapr.io/app-id", app_id.to_owned()),
        ("dapr.io/sidecar-injected", "true".to_owned()),
        ("dapr.io/metrics-enabled", metrics.is_some().to_string()),
    ];
    pod.labels
        .extend(labels.map(|(name, value)| (name.to_owned(), value)));
    if let Some(port) = metrics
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

/// `add` replaces a member that exists, so the patch is the same for a pod with and without it.
fn patch(pod: &AdmittedPod) -> Vec<Value> {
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

fn has_named(list: &[Value], name: &Value) -> bool {
    list.iter().any(|entry| entry["name"] == *name)
}

fn add_missing(list: &mut Vec<Value>, entries: impl Iterator<Item = Value>) {
    for entry in entries {
        if !has_named(list, &entry["name"]) {
            list.push(entry);
        }
    }
}

#[cfg(test)]
mod tests;
