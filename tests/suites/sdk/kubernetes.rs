//! The Helm chart, with a real `helm`, `kube-apiserver` and `etcd`.
//!
//! No kubelet, scheduler or controller runs. The test makes the pods from their templates, and
//! starts their command lines as processes. It fills in variables and volumes, and moves paths,
//! names and ports to this machine.

mod enrolment;
mod gitops;
mod values;

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use callboard_tests::app::App;
use callboard_tests::binary::callboard;
use callboard_tests::docs::root;
use callboard_tests::grpc::client;
use callboard_tests::grpc::runtime::GetSecretRequest;
use callboard_tests::http::request;
use callboard_tests::node::{Setup, document, set_home};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};
use rustix::process::Signal;
use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::TempDir;

/// A directory with `helm`, `kubectl`, `kube-apiserver` and `etcd`.
const TOOLS: &str = "CALLBOARD_KUBERNETES";
/// The start of the API server, or of a cluster, on a busy machine.
const STARTS_WITHIN: Duration = Duration::from_secs(120);
/// The provisioner logs this after a complete pass.
const PROVISIONED: &str = "all secrets are in place";
/// The one value that the chart requires.
const SHOP: &str = "--set injector.namespaces={shop}";
/// The chart with all its parts.
const EVERYTHING: &str = "injector.namespaces={shop},storage.namespace=shop,storage.partitions=4,zones.enabled=true,\
    ingress.enabled=true,ingress.host=shop.example,ingress.routes={/carts=actor:Cart},\
    backup.url=/backups,backup.keySecret=backup-key,\
    storage.extraVolumeMounts[0].name=backups,storage.extraVolumeMounts[0].mountPath=/backups,\
    storage.extraVolumes[0].name=backups,storage.extraVolumes[0].persistentVolumeClaim.claimName=backups";

/// Runs a line whose words have no spaces. The word `CHART` stands for the chart's directory.
fn tool(home: &Path, line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command =
        Command::new(super::directory(TOOLS, "Kubernetes").join(words.next().expect("a program")));
    let chart = root().join("deploy/helm/callboard");
    command.args(words.map(|word| {
        if word == "CHART" {
            chart.clone()
        } else {
            PathBuf::from(word)
        }
    }));
    command
        .current_dir(home)
        .env_clear()
        .env("HOME", home)
        .env("KUBECONFIG", home.join("kubeconfig"));
    command
}

/// The standard output of a command that succeeds, or else its errors.
fn outcome(command: &mut Command) -> Result<String, String> {
    let Output {
        status,
        stdout,
        stderr,
    } = command.output().expect("run the command");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if status.success() {
        Ok(text(&stdout))
    } else {
        Err(text(&stderr))
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value
        .as_str()
        .unwrap_or_else(|| panic!("not a string: {value}"))
}

fn named<'a>(entries: &'a Value, name: &Value) -> &'a Value {
    list(entries)
        .iter()
        .find(|entry| entry["name"] == *name)
        .unwrap_or_else(|| panic!("no {name} in {entries}"))
}

fn local(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// An API server with its etcd.
struct ControlPlane {
    api_server: Process,
    _etcd: Process,
    port: u16,
    home: TempDir,
}

impl ControlPlane {
    async fn start() -> Self {
        let home = tempfile::tempdir().expect("a folder");
        let [clients, peers, port] = [ports::free(), ports::free(), ports::free()];
        let key = rcgen::KeyPair::generate().expect("a key");
        let server = json!({ "server": format!("https://127.0.0.1:{port}"), "certificate-authority": "apiserver.crt" });
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{ "name": "test", "cluster": server }],
            "users": [{ "name": "test", "user": { "token": "admin" } }],
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "test" } }],
        });
        for (name, content) in [
            ("accounts.key", key.serialize_pem()),
            ("accounts.pub", key.public_key_pem()),
            ("tokens.csv", "admin,admin,1,system:masters\n".to_owned()),
            ("kubeconfig", config.to_string()),
        ] {
            fs::write(home.path().join(name), content).expect("write a file");
        }
        let store = format!("http://127.0.0.1:{clients}");
        let etcd = format!(
            "etcd --data-dir=etcd --listen-client-urls={store} --advertise-client-urls={store} \
             --listen-peer-urls=http://127.0.0.1:{peers}"
        );
        let api = format!(
            "kube-apiserver --etcd-servers={store} --bind-address=127.0.0.1 \
             --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --secure-port={port} \
             --cert-dir=. --token-auth-file=tokens.csv --authorization-mode=RBAC \
             --service-account-issuer=https://kubernetes.default.svc \
             --service-account-key-file=accounts.pub \
             --service-account-signing-key-file=accounts.key \
             --service-cluster-ip-range=10.0.0.0/24"
        );
        let [etcd, api_server] = [(etcd, "etcd.log"), (api, "api.log")].map(|(line, log)| {
            Process::start(&mut tool(home.path(), &line), &home.path().join(log))
        });
        let plane = Self {
            api_server,
            _etcd: etcd,
            port,
            home,
        };
        eventually(STARTS_WITHIN, "the API server is ready", async || {
            plane.attempt("kubectl get --raw /readyz").ok()
        })
        .await;
        plane
    }

    fn attempt(&self, line: &str) -> Result<String, String> {
        outcome(&mut tool(self.home.path(), line))
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        self.attempt(line)
            .unwrap_or_else(|why| panic!("{line}: {why}"))
    }

    /// `what`: kind and name.
    fn get(&self, namespace: &str, what: &str) -> Value {
        serde_json::from_str(&self.run(&format!("kubectl -n {namespace} get {what} -o json")))
            .expect("JSON")
    }

    /// The object as the API server has stored it, or why it is refused.
    fn create(&self, namespace: &str, object: &Value) -> Result<Value, String> {
        fs::write(self.home.path().join("object.json"), object.to_string())
            .expect("write the object");
        let created = self.attempt(&format!(
            "kubectl -n {namespace} create -o json -f object.json"
        ))?;
        Ok(serde_json::from_str(&created).expect("JSON"))
    }

    /// The files of a Secret or a ConfigMap.
    fn files(&self, namespace: &str, kind: &str, name: &Value) -> BTreeMap<String, String> {
        let object = self.get(namespace, &format!("{kind} {}", text(name)));
        let content = |value: &Value| match kind {
            "secret" => String::from_utf8(BASE64_STANDARD.decode(text(value)).expect("base64"))
                .expect("text"),
            _ => text(value).to_owned(),
        };
        object["data"]
            .as_object()
            .expect("data")
            .iter()
            .map(|(key, value)| (key.clone(), content(value)))
            .collect()
    }

    /// Makes a pod as the controller of `owner` would, on a machine of the same name.
    fn pod_of(&self, owner: &str, name: &str) -> Value {
        let mut pod = self.get("board", owner)["spec"]["template"].clone();
        (pod["apiVersion"], pod["kind"]) = (json!("v1"), json!("Pod"));
        pod["metadata"]["name"] = json!(name);
        pod["spec"]["nodeName"] = json!(name);
        if let Some(volumes) = pod["spec"]["volumes"].as_array_mut() {
            volumes.push(json!({ "name": "data", "emptyDir": {} }));
        }
        self.create("board", &pod).expect("the pod is admitted")
    }

    /// The variables of a container.
    fn variables(&self, pod: &Value, container: &Value) -> BTreeMap<String, String> {
        let value = |variable: &Value| {
            let secret = &variable["valueFrom"]["secretKeyRef"];
            match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("status.podIP") => "127.0.0.1".to_owned(),
                Some(field) => {
                    text(field.split('.').fold(pod, |object, name| &object[name])).to_owned()
                }
                None if secret.is_null() => text(&variable["value"]).to_owned(),
                None => self.files(
                    text(&pod["metadata"]["namespace"]),
                    "secret",
                    &secret["name"],
                )[text(&secret["key"])]
                .clone(),
            }
        };
        let mut variables = BTreeMap::<String, String>::new();
        for variable in list(&container["env"]) {
            let expand = |value: String, (name, earlier): (&String, &String)| {
                value.replace(&format!("$({name})"), earlier)
            };
            let value = variables.iter().fold(value(variable), expand);
            variables.insert(text(&variable["name"]).to_owned(), value);
        }
        variables
    }

    /// Requests a token that is bound to a pod, as its kubelet does.
    fn pod_token(&self, pod: &Value, audience: &str) -> String {
        let namespace = text(&pod["metadata"]["namespace"]);
        let name = text(&pod["metadata"]["name"]);
        let account = text(&pod["spec"]["serviceAccountName"]);
        self.run(&format!(
            "kubectl -n {namespace} create token {account} --audience={audience} \
             --bound-object-kind=Pod --bound-object-name={name}"
        ))
    }

    /// Makes the directory of a volume. Pods share the directory of a claim.
    fn volume(&self, pod: &Value, volume: &Value) -> PathBuf {
        let namespace = text(&pod["metadata"]["namespace"]);
        let owner = if volume["persistentVolumeClaim"].is_object() {
            "claims"
        } else {
            text(&pod["metadata"]["name"])
        };
        let directory = self.home.path().join(owner).join(text(&volume["name"]));
        fs::create_dir_all(&directory).expect("make a folder");
        let projection = &volume["projected"]["sources"][0]["serviceAccountToken"];
        let mut files = BTreeMap::new();
        if let Some(name) = volume["secret"].get("secretName") {
            files = self.files(namespace, "secret", name);
        } else if let Some(name) = volume["configMap"].get("name") {
            files = self.files(namespace, "configmap", name);
        } else if let Some(audience) = projection["audience"].as_str() {
            let token = self.pod_token(pod, audience);
            files.insert(text(&projection["path"]).to_owned(), token);
        } else if volume["projected"].is_object() {
            let account = text(&pod["spec"]["serviceAccountName"]);
            files.insert(
                "token".to_owned(),
                self.run(&format!("kubectl -n {namespace} create token {account}")),
            );
            let authority = fs::read_to_string(self.home.path().join("apiserver.crt"))
                .expect("the certificate");
            files.insert("ca.crt".to_owned(), authority);
        }
        if let Some(items) = volume["configMap"]["items"].as_array() {
            files = items
                .iter()
                .map(|item| {
                    (
                        text(&item["path"]).to_owned(),
                        files[text(&item["key"])].clone(),
                    )
                })
                .collect();
        }
        for (name, content) in files {
            fs::write(directory.join(name), content).expect("write a file");
        }
        directory
    }

    /// The command of a container. `moves`: texts in its arguments, and what stands for them on
    /// this machine.
    fn command(&self, pod: &Value, container: &Value, moves: &[(&str, String)]) -> Command {
        let variables = self.variables(pod, container);
        let mut moves: Vec<(String, String)> = moves
            .iter()
            .map(|(from, to)| ((*from).to_owned(), to.clone()))
            .collect();
        moves.extend(
            variables
                .iter()
                .map(|(name, value)| (format!("$({name})"), value.clone())),
        );
        moves.push(("0.0.0.0,[::]".to_owned(), "127.0.0.1".to_owned()));
        let mount = |mount: &Value| {
            let directory = self.volume(pod, named(&pod["spec"]["volumes"], &mount["name"]));
            (
                text(&mount["mountPath"]).to_owned(),
                directory.display().to_string(),
            )
        };
        let mounts: Vec<(String, String)> =
            list(&container["volumeMounts"]).iter().map(mount).collect();
        let path = |value: &str| {
            let moved = mounts.iter().find_map(|(at, directory)| {
                Some(format!("{directory}{}", value.strip_prefix(at.as_str())?))
            });
            moved.unwrap_or_else(|| value.to_owned())
        };
        let mut command = Command::new(callboard());
        set_home(
            command.env_clear(),
            &self.home.path().join(text(&pod["metadata"]["name"])),
        );
        command.envs(
            variables
                .iter()
                .map(|(name, value)| (name.clone(), path(value))),
        );
        command
            .env("KUBERNETES_SERVICE_HOST", "127.0.0.1")
            .env("KUBERNETES_SERVICE_PORT", self.port.to_string());
        for word in list(&container["args"]) {
            let word = moves
                .iter()
                .fold(text(word).to_owned(), |word, (from, to)| {
                    word.replace(from.as_str(), to)
                });
            assert!(!word.contains("$("), "{word}");
            command.arg(word.split_once('=').map_or_else(
                || word.clone(),
                |(flag, value)| format!("{flag}={}", path(value)),
            ));
            if ["--role=storage", "--mode=kubernetes", "provisioner"].contains(&word.as_str()) {
                command.arg(format!(
                    "--kubernetes-credentials={}",
                    path("/var/run/secrets/kubernetes.io/serviceaccount")
                ));
            }
        }
        command
    }

    fn spawn(&self, name: &str, command: &mut Command) -> Process {
        Process::start(command, &self.home.path().join(format!("{name}.log")))
    }

    /// Two namespaces that admit only hardened pods, and the kinds of the Prometheus Operator
    /// without their schemas.
    fn prepare(&self) {
        for namespace in ["board", "shop"] {
            self.run(&format!("kubectl create namespace {namespace}"));
            self.run(&format!(
                "kubectl label namespace {namespace} pod-security.kubernetes.io/enforce=restricted"
            ));
            self.run(&format!(
                "kubectl -n {namespace} create serviceaccount default"
            ));
        }
        for (kind, plural) in [
            ("PodMonitor", "podmonitors"),
            ("PrometheusRule", "prometheusrules"),
        ] {
            let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
            let definition = json!({
                "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
                "metadata": { "name": format!("{plural}.monitoring.coreos.com") },
                "spec": {
                    "group": "monitoring.coreos.com", "scope": "Namespaced",
                    "names": { "kind": kind, "plural": plural },
                    "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
                },
            });
            self.create("board", &definition)
                .expect("the kind is known");
        }
        self.run("kubectl wait --for=condition=Established crd --all");
        self.run(&format!(
            "kubectl -n board create secret generic backup-key --from-literal=key={}",
            "5a".repeat(32)
        ));
    }

    /// Lets a service account, `NAMESPACE:NAME`, read all Secrets of a namespace.
    async fn grant_secrets(&self, namespace: &str, account: &str) {
        self.run(&format!(
            "kubectl -n {namespace} create role reader --verb=get,list --resource=secrets"
        ));
        self.run(&format!(
            "kubectl -n {namespace} create rolebinding reader --role=reader \
             --serviceaccount={account}"
        ));
        let query = format!(
            "kubectl -n {namespace} auth can-i list secrets --as=system:serviceaccount:{account}"
        );
        eventually(TIMEOUT, "the role counts", async || {
            self.attempt(&query).ok()
        })
        .await;
    }

    /// The command of the provisioner, with the rights that the chart gives it.
    fn provisioner(&self) -> Command {
        let pod = self.pod_of("deployment callboard-provisioner", "provisioner");
        self.command(&pod, &pod["spec"]["containers"][0], &[])
    }

    /// The tokens of both namespaces, and the injector's certificate.
    fn secrets(&self) -> [BTreeMap<String, String>; 3] {
        [
            ("board", "callboard"),
            ("shop", "callboard"),
            ("board", "callboard-injector"),
        ]
        .map(|(namespace, name)| self.files(namespace, "secret", &json!(name)))
    }

    /// Starts the injector, and leads its service to this machine. The certificates stay those of
    /// the chart.
    fn start_injector(&self) -> Process {
        let (pod, port) = (
            self.pod_of("deployment callboard-injector", "injector"),
            ports::free(),
        );
        let mut command = self.command(
            &pod,
            &pod["spec"]["containers"][0],
            &[("8443", port.to_string())],
        );
        self.run("kubectl -n board delete service callboard-injector");
        self.run(
            "kubectl -n board create service externalname callboard-injector \
             --external-name localhost",
        );
        let patch = json!([{ "op": "add", "path": "/webhooks/0/clientConfig/service/port", "value": port }]);
        self.run(&format!(
            "kubectl patch mutatingwebhookconfiguration callboard.board --type=json -p {patch}"
        ));
        self.spawn("injector", command.arg("--listen-address=127.0.0.1"))
    }
}

async fn wait_for_log(process: &Process, line: &str) {
    eventually(STARTS_WITHIN, line, async || {
        process.log().contains(line).then_some(())
    })
    .await;
}

/// The objects of the chart with these further arguments.
fn render(arguments: &str) -> Vec<Value> {
    let home = tempfile::tempdir().expect("a folder");
    let line = format!("helm template callboard CHART {SHOP} {arguments}");
    let rendered = outcome(&mut tool(home.path(), &line)).expect("the chart renders");
    serde_yaml_ng::Deserializer::from_str(&rendered)
        .map(|one| Value::deserialize(one).expect("YAML"))
        .collect()
}

/// A pod of an app, as its user writes it.
fn app_pod(name: &str, annotations: &Value) -> Value {
    let security = json!({
        "runAsNonRoot": true, "allowPrivilegeEscalation": false,
        "capabilities": { "drop": ["ALL"] }, "seccompProfile": { "type": "RuntimeDefault" },
    });
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "annotations": annotations },
        "spec": { "containers": [{ "name": "app", "image": "shop", "securityContext": security }] },
    })
}

async fn wait_for_probe(container: &Value, probe: &str, port: u16) {
    let path = text(&container[probe]["httpGet"]["path"]);
    let passes = async || {
        request(local(port), "GET", path)
            .try_send()
            .await
            .ok()
            .filter(|response| response.status == 204)
    };
    eventually(STARTS_WITHIN, &format!("{probe} {path} passes"), passes).await;
}

/// Moves the ports that the command line of a node leaves at their defaults.
fn use_free_ports(command: &mut Command, peer: u16) {
    command
        .arg(format!("--dapr-internal-grpc-port={peer}"))
        .arg("--dapr-public-listen-address=127.0.0.1");
    command.args(
        ["dapr-http", "dapr-grpc", "metrics", "console"]
            .map(|api| format!("--{api}-port={}", ports::free())),
    );
}

/// Runs `callboard` in the container of a node, as `kubectl exec` does.
fn exec(node: &Command, words: &[&str]) -> Result<String, String> {
    let mut inside = Command::new(callboard());
    inside.env_clear().envs(
        node.get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    outcome(inside.args(words))
}

/// The rest of the first container's argument that begins with `name`.
fn flag<'a>(pod: &'a Value, name: &str) -> Option<&'a str> {
    list(&pod["spec"]["containers"][0]["args"])
        .iter()
        .find_map(|word| text(word).strip_prefix(name))
}

/// Whether a pod has all labels of a selector.
fn selects(labels: &Value, pod: &Value) -> bool {
    labels
        .as_object()
        .expect("labels")
        .iter()
        .all(|(name, value)| pod["metadata"]["labels"][name] == *value)
}

#[test]
#[ignore = "needs Helm: `make sdk-all`"]
fn helm_accepts_the_chart_and_refuses_values_that_would_have_no_effect() {
    let home = tempfile::tempdir().expect("a folder");
    let helm = |line: &str| outcome(&mut tool(home.path(), &format!("helm {line} {SHOP}")));
    let bare = outcome(&mut tool(home.path(), "helm template CHART"));
    assert!(bare.unwrap_err().contains("set injector.namespaces"));
    for values in [
        "storage.nodes=1",
        EVERYTHING,
        "injector.issuerRef.name=own,existingSecret=own,monitoring.enabled=true",
    ] {
        helm(&format!("lint --strict CHART --set {values}")).expect("the chart passes");
        helm(&format!("template CHART --set {values}")).expect("the chart renders");
    }
    for (values, reason) in [
        ("backup.ulr=/b", "ulr"),
        ("backup.keySecret=k", "backup.url"),
        ("backup.url=s3://backups", "backup.withoutSecrets"),
        ("ingress.host=a", "enabled"),
        (
            "ingress.enabled=true,storage.extraArgs={--ingress-environment=/e}",
            "ingress.extraArgs",
        ),
        (
            "clusterApi.from[0].podSelector.matchLabels.role=operator",
            "clusterApi.tlsSecret",
        ),
        ("storage.copies=2", "copies"),
        ("storage.extraArgs={--tls-cert=/c}", "own keys"),
        ("sidecar.extraArgs={--enable-mtls=false}", "needs mTLS"),
    ] {
        let why = helm(&format!("template CHART --set {values}")).expect_err(values);
        assert!(why.contains(reason), "{why}");
    }
    let alone = helm("template CHART --set storage.nodes=1").expect("the chart renders");
    assert!(
        !alone.contains("--join="),
        "a single node would wait for others for ever"
    );
    for (nodes, expect) in [(2, 2), (3, 3), (4, 3), (7, 4)] {
        let rendered = helm(&format!("template CHART --set storage.nodes={nodes}"))
            .expect("the chart renders");
        assert!(
            rendered.contains(&format!("--bootstrap-expect={expect}\n")),
            "{nodes} nodes"
        );
    }
}

#[test]
#[ignore = "needs Helm: `make sdk-all`"]
fn storage_nodes_find_each_other_before_they_are_ready_and_stop_one_at_a_time() {
    let objects = render(&format!("--set {EVERYTHING}"));
    let spec = |kind: &str, name: &str| {
        let found = objects
            .iter()
            .find(|one| one["kind"] == kind && one["metadata"]["name"] == name);
        found.unwrap_or_else(|| panic!("no {kind} {name}"))["spec"].clone()
    };
    let set = spec("StatefulSet", "callboard");
    let (pod, headless) = (&set["template"], spec("Service", text(&set["serviceName"])));
    assert_eq!(
        (
            &headless["clusterIP"],
            &headless["publishNotReadyAddresses"]
        ),
        (&json!("None"), &json!(true))
    );
    assert_eq!(
        set["podManagementPolicy"], "Parallel",
        "the first one would wait for the second for ever"
    );
    let budget = spec("PodDisruptionBudget", "callboard");
    assert_eq!(budget["maxUnavailable"], 1);
    let service = spec("Service", "callboard");
    for labels in [&headless["selector"], &budget["selector"]["matchLabels"]] {
        assert!(
            selects(labels, pod)
                && !selects(
                    labels,
                    &spec("Deployment", "callboard-injector")["template"]
                )
        );
    }
    let gateway = &spec("Deployment", "callboard-ingress")["template"];
    for pod in [pod, gateway] {
        let seconds = |name| {
            flag(pod, name)
                .expect("a time")
                .trim_end_matches('s')
                .parse::<u64>()
                .expect("seconds")
        };
        let needed = seconds("--dapr-block-shutdown-duration=")
            + seconds("--dapr-graceful-shutdown-seconds=")
            + 10;
        assert!(pod["spec"]["terminationGracePeriodSeconds"].as_u64() >= Some(needed));
        assert_eq!(flag(pod, "--dapr-listen-addresses"), None);
        let policy = spec("NetworkPolicy", "callboard");
        for selector in [
            &policy["podSelector"],
            &policy["ingress"][0]["from"][0]["podSelector"],
        ] {
            let rule = &selector["matchExpressions"][0];
            assert!(selects(&selector["matchLabels"], pod));
            assert!(list(&rule["values"]).contains(&pod["metadata"]["labels"][text(&rule["key"])]));
        }
    }
    // The way from outside ends at the ingress of a gateway, and never at an API or a storage node.
    for labels in [
        &service["selector"],
        &spec("NetworkPolicy", "callboard-ingress")["podSelector"]["matchLabels"],
    ] {
        assert!(selects(labels, gateway) && !selects(labels, pod));
    }
    let backend =
        &spec("Ingress", "callboard")["rules"][0]["http"]["paths"][0]["backend"]["service"];
    let target = &named(&service["ports"], &backend["port"]["name"])["targetPort"];
    let port =
        named(&gateway["spec"]["containers"][0]["ports"], target)["containerPort"].to_string();
    assert_eq!(flag(gateway, "--ingress-port="), Some(port.as_str()));
    assert_eq!(flag(gateway, "--role="), Some("gateway"));
    assert_eq!(flag(pod, "--ingress-"), None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Helm and the API server of Kubernetes: `make sdk-all`"]
async fn the_api_server_injects_a_sidecar_and_the_command_lines_form_a_cluster() {
    let plane = ControlPlane::start().await;
    plane.prepare();
    plane.run(&format!(
        "helm install callboard CHART -n board --set {EVERYTHING}"
    ));
    wait_for_log(
        &plane.spawn("provisioner", &mut plane.provisioner()),
        PROVISIONED,
    )
    .await;
    let installed = plane.secrets();
    plane.run(&format!(
        "helm upgrade callboard CHART -n board --set {EVERYTHING}"
    ));
    assert!(
        plane.secrets() == installed,
        "an upgrade keeps tokens and certificates"
    );
    let alarms = plane.get("board", "prometheusrule callboard").to_string();
    assert!(
        alarms.contains("CallboardNoNodeMayFail") && alarms.contains("CallboardBackupIsOld"),
        "{alarms}"
    );

    // While the injector is down, only the pods that need it are refused.
    let [app_port, http, health, metrics] =
        [ports::free(), ports::free(), ports::free(), ports::free()];
    let mut annotations = json!({
        "dapr.io/enabled": "true", "dapr.io/app-id": "shop", "dapr.io/app-port": app_port.to_string(),
        "dapr.io/config": "rules", "dapr.io/port": http.to_string(), "dapr.io/public-port": health.to_string(),
        "dapr.io/metrics-port": metrics.to_string(), "dapr.io/grpc-port": ports::free().to_string(),
        "dapr.io/internal-grpc-port": ports::free().to_string(), "callboard/drain-seconds": "5",
    });
    let why = plane
        .create("shop", &app_pod("early", &annotations))
        .expect_err("no injector runs");
    assert!(why.contains("failed calling webhook"), "{why}");
    plane
        .create("shop", &app_pod("plain", &json!({})))
        .expect("a pod without the annotation");
    let stranger = plane
        .create("board", &app_pod("stranger", &annotations))
        .expect("a pod of another namespace");
    assert!(stranger["spec"]["initContainers"].is_null(), "{stranger}");

    let mut injector = plane.start_injector();
    let mut probed = app_pod("shop-1", &annotations);
    probed["spec"]["containers"][0]["readinessProbe"] = json!({ "exec": { "command": ["true"] } });
    let admitted = async || match plane.create("shop", &probed) {
        Err(why) if why.contains("failed calling webhook") => None,
        response => Some(response.expect("the pod is admitted")),
    };
    let pod = eventually(TIMEOUT, "the injector answers", admitted).await;
    let sidecar = &pod["spec"]["initContainers"][0];
    assert_eq!(
        (&sidecar["name"], &sidecar["restartPolicy"]),
        (&json!("daprd"), &json!("Always"))
    );
    let monitor = plane.get("board", "podmonitor callboard-sidecars");
    assert_eq!(
        monitor["spec"]["podMetricsEndpoints"][0]["honorLabels"],
        true
    );
    assert!(selects(&monitor["spec"]["selector"]["matchLabels"], &pod));
    assert_eq!(
        named(
            &sidecar["ports"],
            &monitor["spec"]["podMetricsEndpoints"][0]["port"]
        )["containerPort"],
        metrics
    );
    let policy = plane.get("board", "networkpolicy callboard");
    assert!(selects(
        &policy["spec"]["ingress"][0]["from"][1]["podSelector"]["matchLabels"],
        &pod
    ));
    annotations["dapr.io/app-id"] = json!("till");
    let other = plane
        .create("shop", &app_pod("till-1", &annotations))
        .expect("a pod of another app");
    let app_token =
        |pod: &Value| plane.variables(pod, &pod["spec"]["containers"][0])["APP_API_TOKEN"].clone();
    assert_ne!(app_token(&pod), app_token(&other));
    assert!(
        !pod.to_string().contains(&app_token(&pod)),
        "a look at the pod does not give its token"
    );
    annotations["dapr.io/app-protocol"] = json!("smtp");
    let why = plane
        .create("shop", &app_pod("wrong", &annotations))
        .expect_err("a wrong annotation");
    assert!(why.contains("app-protocol"), "{why}");
    injector.signal(Signal::TERM);
    assert!(injector.wait_exit(TIMEOUT).await.success());

    // Three storage nodes, each on a machine in a zone of its own.
    let peers = [ports::free(), ports::free(), ports::free()];
    let join = (
        "callboard-nodes.board.svc:50002",
        peers.map(|port| local(port).to_string()).join(","),
    );
    let mut storage = Vec::new();
    for (at, peer) in peers.into_iter().enumerate() {
        let name = format!("callboard-{at}");
        let pod = plane.pod_of("statefulset callboard", &name);
        let health = ports::free();
        let container = pod["spec"]["containers"][0].clone();
        let moves = [
            ("port=3501", format!("port={health}")),
            (
                "$(POD_NAME).callboard-nodes.board.svc",
                "127.0.0.1".to_owned(),
            ),
            join.clone(),
        ];
        let mut command = plane.command(&pod, &container, &moves);
        use_free_ports(&mut command, peer);
        let machine = json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name } });
        plane.create("board", &machine).expect("a machine");
        let mut without_zone = plane.spawn(&format!("{name}-without-zone"), &mut command);
        assert!(!without_zone.wait_exit(TIMEOUT).await.success());
        assert!(
            without_zone.log().contains("has no label"),
            "{}",
            without_zone.log()
        );
        plane.run(&format!(
            "kubectl label node {name} topology.kubernetes.io/zone=zone-{at}"
        ));
        storage.push((plane.spawn(&name, &mut command), container, health, command));
    }
    for (_, container, health, _) in &storage {
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            wait_for_probe(container, probe, *health).await;
        }
    }

    // A gateway serves the ingress.
    let [ingress, gateway_health] = [ports::free(), ports::free()];
    let gateway = plane.pod_of("deployment callboard-ingress", "callboard-ingress-1");
    let container = &gateway["spec"]["containers"][0];
    let moves = [
        ("port=3501", format!("port={gateway_health}")),
        ("port=8080", format!("port={ingress}")),
        join.clone(),
    ];
    let mut of_gateway = plane.command(&gateway, container, &moves);
    use_free_ports(&mut of_gateway, ports::free());
    let _gateway = plane.spawn("callboard-ingress-1", &mut of_gateway);
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        wait_for_probe(container, probe, gateway_health).await;
    }

    // The sidecar starts before its app, with the files of its namespace.
    let store = document(
        "Component",
        "orders",
        json!({ "type": "state.redis", "version": "v1" }),
    );
    let rules = document(
        "Configuration",
        "rules",
        json!({ "api": { "denied": [{ "name": "metadata", "version": "v1.0", "protocol": "http" }] } }),
    );
    for (name, data) in [
        ("resources", json!({ "orders.yaml": store })),
        ("configurations", json!({ "rules.yaml": rules })),
    ] {
        let metadata = json!({ "name": format!("callboard-{name}") });
        let files =
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data });
        plane.create("shop", &files).expect("a ConfigMap");
    }
    let mut command = plane.command(&pod, sidecar, &[join]);
    let mut node = plane.spawn(
        "shop-1",
        command.arg("--dapr-public-listen-address=127.0.0.1"),
    );
    wait_for_probe(sidecar, "startupProbe", health).await;
    let app = App::listening(json!({ "entities": ["Cart"] }), app_port).await;
    app.respond_with("/actors/Cart/tom/method/add", 200, "added");
    wait_for_probe(sidecar, "readinessProbe", health).await;
    wait_for_probe(sidecar, "livenessProbe", health).await;

    let of_app = plane.variables(&pod, &pod["spec"]["containers"][0]);
    let api = local(of_app["DAPR_HTTP_PORT"].parse().expect("a port"));
    let ask = |method: &str, path: &str| {
        request(api, method, path).header("dapr-api-token", &of_app["DAPR_API_TOKEN"])
    };
    ask("POST", "/v1.0/state/orders")
        .json(&json!([{ "key": "tea", "value": 3 }]))
        .send()
        .await
        .expect(204);
    assert_eq!(
        ask("GET", "/v1.0/state/orders/tea").send().await.text(),
        "3"
    );
    request(api, "GET", "/v1.0/state/orders/tea")
        .send()
        .await
        .expect(401);
    assert_ne!(
        ask("GET", "/v1.0/metadata").send().await.status,
        200,
        "the Configuration denies it"
    );
    let through_ingress = async || {
        let response = request(local(ingress), "POST", "/carts/tom/add")
            .send()
            .await;
        (response.status == 200).then(|| response.text())
    };
    assert_eq!(
        eventually(TIMEOUT, "the ingress reaches the actor", through_ingress).await,
        "added"
    );
    let calls = app.calls_to("/actors/Cart/tom/method/add");
    assert_eq!(
        calls[0].header("dapr-api-token"),
        Some(of_app["APP_API_TOKEN"].as_str())
    );
    assert!(
        request(local(metrics), "GET", "/metrics")
            .send()
            .await
            .text()
            .contains("dapr_http_server_")
    );

    // The pod has not been ready so far. Its sidecar learns the result of the exec probe without a
    // right of its own.
    assert!(
        plane
            .attempt("kubectl -n shop get pod shop-1 --as=system:serviceaccount:shop:default")
            .is_err()
    );
    for (status, line) in [
        ("True", "the app is ready for invocations"),
        ("False", "the app is not ready: invocations"),
    ] {
        assert!(!node.log().contains(line), "{}", node.log());
        let patch = json!({ "status": { "conditions": [{ "type": "Ready", "status": status }] } });
        plane.run(&format!(
            "kubectl -n shop patch pod shop-1 --subresource=status -p {patch}"
        ));
        wait_for_log(&node, line).await;
    }

    // The chart grants no Secret. With a role for all of them, the store still leaves out those of
    // the cluster.
    plane.run("kubectl -n shop create secret generic db --from-literal=password=tea");
    ask("GET", "/v1.0/secrets/kubernetes/db")
        .send()
        .await
        .expect_error(500, "ERR_SECRET_GET", "403");
    for (namespace, names) in [("shop", ["db"]), ("board", ["backup-key"])] {
        plane.grant_secrets(namespace, "shop:default").await;
        let path = format!("/v1.0/secrets/kubernetes/bulk?metadata.namespace={namespace}");
        let all = ask("GET", &path).send().await.expect(200).json();
        assert_eq!(
            all.as_object()
                .expect("secrets")
                .keys()
                .map(String::as_str)
                .collect::<Vec<_>>(),
            names
        );
    }
    ask("GET", "/v1.0/secrets/kubernetes/callboard")
        .send()
        .await
        .expect_error(500, "ERR_SECRET_GET", "no store reads");

    // `kubectl exec` needs no flag and no token at a storage node. The other pods have enrolled, so
    // they have no token of the cluster.
    for gateway in [&command, &of_gateway] {
        for words in [&["nodes"][..], &["token"], &["token", "--operator"]] {
            exec(gateway, words).expect_err("a gateway has no token");
        }
    }
    let nodes =
        exec(&storage[0].3, &["nodes", "--json"]).expect("the command works in the container");
    let nodes: Value = serde_json::from_str(&nodes).expect("JSON");
    for at in 0..3 {
        let listed = named(&nodes["nodes"], &json!(format!("callboard-{at}")));
        assert_eq!(
            (text(&listed["role"]), text(&listed["zone"])),
            ("storage", format!("zone-{at}").as_str())
        );
    }
    let backups = plane.home.path().join("claims/backups");
    eventually(STARTS_WITHIN, "the cluster writes a backup", async || {
        fs::read_dir(&backups).ok()?.next().map(drop)
    })
    .await;
    let hook: Vec<&str> = list(&sidecar["lifecycle"]["preStop"]["exec"]["command"])
        .iter()
        .map(text)
        .collect();
    exec(&command, &hook[1..]).expect("the hook works without a token");
    assert!(node.wait_exit(TIMEOUT).await.success());
    assert!(
        app.count_with_method("DELETE", "/actors/Cart/tom") > 0,
        "the actor ends while its app runs"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the API server of Kubernetes: `make sdk-all`"]
async fn apps_and_resources_read_secrets_with_the_rights_of_their_pod() {
    let plane = ControlPlane::start().await;
    plane.prepare();
    plane.run("kubectl -n shop create secret generic db --from-literal=password=tea");
    plane.run("kubectl -n shop create secret generic root --from-literal=password=milk");
    plane.grant_secrets("shop", "shop:default").await;
    let pod = json!({ "metadata": { "name": "shop-1", "namespace": "shop" }, "spec": { "serviceAccountName": "default" } });
    let credentials = plane.volume(&pod, &json!({ "name": "account", "projected": {} }));

    let server = App::plain().await;
    server.respond_with("/feed", 200, "");
    let endpoint = |secret: &str| {
        let header =
            json!({ "name": "x-key", "secretKeyRef": { "name": secret, "key": "password" } });
        document(
            "HTTPEndpoint",
            secret,
            json!({ "baseUrl": format!("http://{}", server.address), "headers": [header] }),
        )
    };
    let scope = json!({ "storeName": "vault", "deniedSecrets": ["root"] });
    let node = Setup::default()
        .args(&["--mode=kubernetes", "--disable-builtin-k8s-secret-store"])
        .arg(format!(
            "--kubernetes-credentials={}",
            credentials.display()
        ))
        .env("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        .env("KUBERNETES_SERVICE_PORT", plane.port.to_string())
        .env("NAMESPACE", "shop")
        .resource(
            "vault.yaml",
            &document(
                "Component",
                "vault",
                json!({ "type": "secretstores.kubernetes" }),
            ),
        )
        .resource("db.yaml", &endpoint("db"))
        .resource("late.yaml", &endpoint("late"))
        .configuration("rules", json!({ "secrets": { "scopes": [scope] } }))
        .ready()
        .await;

    let get = |path: &str| node.get(&format!("/v1.0/secrets/{path}")).send();
    assert_eq!(
        get("vault/db").await.expect(200).json(),
        json!({ "password": "tea" })
    );
    assert_eq!(
        get("vault/bulk").await.expect(200).json(),
        json!({ "db": { "password": "tea" } })
    );
    get("vault/root")
        .await
        .expect_error(403, "ERR_PERMISSION_DENIED", "");
    get("vault/root%3F")
        .await
        .expect_error(500, "ERR_SECRET_GET", "a name in Kubernetes");
    get("vault/none")
        .await
        .expect_error(500, "ERR_SECRET_GET", "not found");
    get("vault/backup-key?metadata.namespace=board")
        .await
        .expect_error(500, "ERR_SECRET_GET", "403");
    get("kubernetes/db")
        .await
        .expect_error(401, "ERR_SECRET_STORE_NOT_FOUND", "");
    let mut api = client(&node).await;
    let mut asked = GetSecretRequest {
        store_name: "vault".into(),
        key: "db".into(),
        ..GetSecretRequest::default()
    };
    assert_eq!(
        api.get_secret(asked.clone())
            .await
            .expect("a secret")
            .into_inner()
            .data["password"],
        "tea"
    );
    asked.metadata.insert("namespace".into(), "board".into());
    assert!(
        api.get_secret(asked)
            .await
            .expect_err("no role there")
            .message()
            .contains("403")
    );

    // A reference needs no `auth.secretStore`, and its Secret may come after the start.
    node.get("/v1.0/invoke/db/method/feed")
        .send()
        .await
        .expect(200);
    plane.run("kubectl -n shop create secret generic late --from-literal=password=honey");
    eventually(STARTS_WITHIN, "the node finds the new Secret", async || {
        (node
            .get("/v1.0/invoke/late/method/feed")
            .send()
            .await
            .status
            == 200)
            .then_some(())
    })
    .await;
    let calls = server.calls_to("/feed");
    assert_eq!(
        calls
            .iter()
            .map(|call| call.header("x-key"))
            .collect::<Vec<_>>(),
        [Some("tea"), Some("honey")]
    );

    // Each request uses the token and the authority that the directory has at that moment.
    fs::write(
        credentials.join("token"),
        plane.run("kubectl -n board create token default"),
    )
    .expect("write the token");
    get("vault/db")
        .await
        .expect_error(500, "ERR_SECRET_GET", "403");
    let stranger =
        rcgen::generate_simple_self_signed(["stranger".to_owned()]).expect("a certificate");
    fs::write(credentials.join("ca.crt"), stranger.cert.pem()).expect("write the authority");
    get("vault/db")
        .await
        .expect_error(500, "ERR_SECRET_GET", "certificate");
}
