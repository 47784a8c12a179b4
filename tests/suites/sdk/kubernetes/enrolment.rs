//! Pods prove their identity with tokens of a real API server, to a storage node that has only the
//! rights that the chart gives it.

use std::fs;
use std::process::Command;

use callboard_tests::app::App;
use callboard_tests::http::{TestRequest, request};
use callboard_tests::node::document;
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    ControlPlane, PROVISIONED, STARTS_WITHIN, app_pod, exec, flag, local, text, use_free_ports,
    wait_for_log, wait_for_probe,
};

/// The line of the audit log for each certificate.
const ENROLLED: &str = "enrolled a gateway";

/// A release with one storage node. It serves the namespaces `shop` and `dev`.
struct RunningRelease {
    storage: Process,
    storage_command: Command,
    storage_pod: Value,
    peer_port: u16,
    health_port: u16,
    _injector: Process,
    plane: ControlPlane,
}

/// A pod that the injector has given a sidecar.
struct InjectedPod {
    object: Value,
    http_port: u16,
    health_port: u16,
    api_token: String,
}

impl RunningRelease {
    /// Installs the chart with these further arguments of Helm, and starts its pods.
    async fn install(arguments: &str) -> Self {
        let plane = ControlPlane::start().await;
        plane.prepare();
        plane.run("kubectl create namespace dev");
        plane.run("kubectl -n dev create serviceaccount default");
        add_state_store(&plane, "shop");

        plane.run(&format!(
            "helm install callboard CHART -n board \
             --set storage.nodes=1,injector.namespaces={{shop,dev}} {arguments}"
        ));
        let provisioner = plane.spawn("provisioner", &mut plane.provisioner());
        wait_for_log(&provisioner, PROVISIONED).await;

        let [peer_port, health_port] = [ports::free(), ports::free()];
        let storage_pod = plane.pod_of("statefulset callboard", "callboard-0");
        let moves = [
            ("port=3501", format!("port={health_port}")),
            (
                "$(POD_NAME).callboard-nodes.board.svc",
                "127.0.0.1".to_owned(),
            ),
        ];
        let container = &storage_pod["spec"]["containers"][0];
        let mut storage_command = plane.command(&storage_pod, container, &moves);
        use_free_ports(&mut storage_command, peer_port);

        let release = Self {
            storage: plane.spawn("callboard-0", &mut storage_command),
            storage_command,
            storage_pod,
            peer_port,
            health_port,
            _injector: plane.start_injector(),
            plane,
        };
        release.wait_for_storage().await;
        release
    }

    async fn wait_for_storage(&self) {
        let container = &self.storage_pod["spec"]["containers"][0];
        wait_for_probe(container, "readinessProbe", self.health_port).await;
    }

    fn audience(&self) -> &str {
        flag(&self.storage_pod, "--enrol-audience=").expect("an audience")
    }

    /// Creates a pod in `shop`. Its app id is its name.
    async fn admit(&self, name: &str, app: Option<&App>) -> InjectedPod {
        let [http_port, health_port] = [ports::free(), ports::free()];
        let mut annotations = json!({
            "dapr.io/enabled": "true",
            "dapr.io/port": http_port.to_string(),
            "dapr.io/public-port": health_port.to_string(),
        });
        for port in ["grpc-port", "internal-grpc-port", "metrics-port"] {
            annotations[format!("dapr.io/{port}")] = json!(ports::free().to_string());
        }
        if let Some(app) = app {
            annotations["dapr.io/app-port"] = json!(app.port().to_string());
        }

        let pod = app_pod(name, &annotations);
        let object = eventually(TIMEOUT, "the injector adds a sidecar", async || match self
            .plane
            .create("shop", &pod)
        {
            Err(why) if why.contains("failed calling webhook") => None,
            response => Some(response.expect("the pod is admitted")),
        })
        .await;

        let variables = self
            .plane
            .variables(&object, &object["spec"]["containers"][0]);
        InjectedPod {
            object,
            http_port,
            health_port,
            api_token: variables["DAPR_API_TOKEN"].clone(),
        }
    }

    /// Fills the volumes of a pod, and returns the command of its sidecar.
    fn sidecar_command(&self, pod: &InjectedPod) -> Command {
        let join = (
            "callboard-nodes.board.svc:50002",
            local(self.peer_port).to_string(),
        );
        let mut command = self.plane.command(&pod.object, pod.sidecar(), &[join]);
        command.arg("--dapr-public-listen-address=127.0.0.1");
        command
    }

    /// Starts the sidecar of a pod, and waits until it is ready.
    async fn start(&self, pod: &InjectedPod, command: &mut Command) -> Process {
        let sidecar = self.plane.spawn(pod.name(), command);
        pod.wait_ready().await;
        sidecar
    }

    /// Starts a sidecar that must end with this reason. `case` names its log and data directory.
    async fn expect_refusal(&self, case: &str, command: &mut Command, reason: &str) {
        let data = self.plane.home.path().join(format!("{case}-data"));
        command.arg(format!("--data-dir={}", data.display()));

        let mut sidecar = self.plane.spawn(case, command);
        assert!(!sidecar.wait_exit(TIMEOUT).await.success(), "{case}");
        assert!(sidecar.log().contains(reason), "{case}: {}", sidecar.log());
    }

    fn certificates_issued(&self) -> usize {
        self.storage.log().matches(ENROLLED).count()
    }
}

impl InjectedPod {
    fn name(&self) -> &str {
        text(&self.object["metadata"]["name"])
    }

    fn sidecar(&self) -> &Value {
        &self.object["spec"]["initContainers"][0]
    }

    async fn wait_ready(&self) {
        wait_for_probe(self.sidecar(), "readinessProbe", self.health_port).await;
    }

    /// Builds a request from the app to its sidecar.
    fn request(&self, method: &str, path: &str) -> TestRequest {
        request(local(self.http_port), method, path).header("dapr-api-token", &self.api_token)
    }

    /// Writes state, and returns the status.
    async fn save(&self) -> u16 {
        let items = json!([{ "key": "tea", "value": 3 }]);
        let saving = self.request("POST", "/v1.0/state/orders").json(&items);
        saving.send().await.status
    }

    async fn wait_until_saved(&self) {
        eventually(STARTS_WITHIN, "the sidecar saves state", async || {
            (self.save().await == 204).then_some(())
        })
        .await;
    }
}

/// Gives the sidecars of a namespace the state store `orders`.
fn add_state_store(plane: &ControlPlane, namespace: &str) {
    let spec = json!({ "type": "state.redis", "version": "v1" });
    let files = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "callboard-resources" },
        "data": { "orders.yaml": document("Component", "orders", spec) },
    });
    plane.create(namespace, &files).expect("a ConfigMap");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Helm and the API server of Kubernetes: `make sdk-all`"]
async fn a_pod_enrols_only_as_itself_and_never_after_it_is_revoked() {
    let release = RunningRelease::install("").await;
    let pod = release.admit("cart", None).await;

    expect_foreign_tokens_refused(&release, &pod).await;
    expect_false_claims_refused(&release, &pod).await;
    assert_eq!(release.certificates_issued(), 0);

    let mut sidecar = release
        .start(&pod, &mut release.sidecar_command(&pod))
        .await;
    pod.wait_until_saved().await;
    assert_eq!(release.certificates_issued(), 1);
    let token = release
        .plane
        .home
        .path()
        .join("cart/callboard-enrolment/token");
    let token = fs::read_to_string(token).expect("the projected token");
    for log in [release.storage.log(), sidecar.log()] {
        assert!(!log.contains(token.trim()), "a log has the token");
    }

    // Neither a new token nor a new key brings the pod back. Another pod is not affected.
    exec(&release.storage_command, &["revoke", "cart"]).expect("the pod is revoked");
    wait_for_log(&sidecar, "revoked").await;
    sidecar.kill();
    let mut again = release.sidecar_command(&pod);
    release
        .expect_refusal("revoked", &mut again, "the pod shop/cart is revoked")
        .await;

    let other = release.admit("till", None).await;
    let _sidecar = release
        .start(&other, &mut release.sidecar_command(&other))
        .await;
    other.wait_until_saved().await;
}

/// Starts the sidecar of `pod` with tokens that are not its own.
async fn expect_foreign_tokens_refused(release: &RunningRelease, pod: &InjectedPod) {
    let (plane, audience) = (&release.plane, release.audience());
    let token_of_new_pod = |namespace: &str, annotations: &Value| {
        let mut object = app_pod("cart", annotations);
        // The injector leaves a pod alone that has a container with this name.
        object["spec"]["containers"][0]["name"] = json!("daprd");
        let object = plane.create(namespace, &object).expect("a pod");
        plane.pod_token(&object, audience)
    };
    let enabled = json!({ "dapr.io/enabled": "true" });
    let unbound = format!("kubectl -n shop create token default --audience={audience}");

    for (case, token, reason) in [
        (
            "other-namespace",
            token_of_new_pod("dev", &enabled),
            "the pod dev/cart cannot be the sidecar of shop/cart",
        ),
        (
            "unlisted-namespace",
            token_of_new_pod("board", &enabled),
            "the namespace board is not in --enrol-namespaces",
        ),
        (
            "other-cluster",
            plane.pod_token(&pod.object, "callboard/other.board"),
            "its audience is not",
        ),
        (
            "api-server",
            plane.pod_token(&pod.object, "https://kubernetes.default.svc"),
            "its audience is not",
        ),
        ("unbound", plane.run(&unbound), "not bound to a pod"),
    ] {
        let file = plane.home.path().join(format!("{case}.token"));
        fs::write(&file, token).expect("write the token");

        let mut command = release.sidecar_command(pod);
        command.arg(format!("--service-account-token={}", file.display()));
        release.expect_refusal(case, &mut command, reason).await;
    }
}

/// Starts the sidecar of `pod` with its own token, and with what the pod's author can add.
async fn expect_false_claims_refused(release: &RunningRelease, pod: &InjectedPod) {
    for (case, argument, reason) in [
        ("app", "--app-id=bank", "cannot be the sidecar of shop/bank"),
        ("ingress", "--enrol-as=ingress", "cannot be the ingress"),
        ("storage", "--role=storage", "stores no data"),
    ] {
        let mut command = release.sidecar_command(pod);
        release
            .expect_refusal(case, command.arg(argument), reason)
            .await;
    }

    let mut command = release.sidecar_command(pod);
    command.env("NAMESPACE", "dev");
    release
        .expect_refusal(
            "namespace",
            &mut command,
            "cannot be the sidecar of dev/cart",
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Helm and the API server of Kubernetes: `make sdk-all`"]
async fn certificates_of_pods_are_renewed_under_load_and_no_call_fails() {
    let lifetime = "--set storage.extraArgs={--gateway-certificate-lifetime=10s}";
    let release = RunningRelease::install(lifetime).await;
    let app = App::hosting(&["Cart"]).await;
    app.respond_with("/actors/Cart/tom/method/add", 200, "added");
    app.respond_with("/total", 200, "3");

    let cart = release.admit("cart", Some(&app)).await;
    let till = release.admit("till", None).await;
    let _cart = release
        .start(&cart, &mut release.sidecar_command(&cart))
        .await;
    let _till = release
        .start(&till, &mut release.sidecar_command(&till))
        .await;

    let statuses = async || {
        let (state, turn, invocation) = tokio::join!(
            till.save(),
            till.request("POST", "/v1.0/actors/Cart/tom/method/add")
                .send(),
            till.request("GET", "/v1.0/invoke/cart/method/total").send(),
        );
        [state, turn.status, invocation.status]
    };
    eventually(STARTS_WITHIN, "the till reaches the cart", async || {
        (statuses().await == [204, 200, 200]).then_some(())
    })
    .await;

    // Two sidecars renew every five seconds, so this load outlasts two whole lifetimes.
    let target = release.certificates_issued() + 10;
    eventually(STARTS_WITHIN, "ten more certificates", async || {
        assert_eq!(statuses().await, [204, 200, 200]);
        (release.certificates_issued() >= target).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Helm and the API server of Kubernetes: `make sdk-all`"]
async fn a_valid_certificate_outlasts_an_outage_of_the_api_server() {
    let mut release = RunningRelease::install("").await;
    let early = release.admit("early", None).await;
    let late = release.admit("late", None).await;
    let mut early_command = release.sidecar_command(&early);
    let mut late_command = release.sidecar_command(&late);
    let mut sidecar = release.start(&early, &mut early_command).await;
    early.wait_until_saved().await;

    // A pod without a certificate waits, and is not refused.
    release.plane.api_server.pause();
    let waiting = release.plane.spawn(late.name(), &mut late_command);
    wait_for_log(&waiting, "has no certificate yet").await;
    assert_eq!(early.save().await, 204);

    sidecar.kill();
    let _sidecar = release.start(&early, &mut early_command).await;
    early.wait_until_saved().await;

    release.storage.kill();
    release.storage = release
        .plane
        .spawn("callboard-0", &mut release.storage_command);
    release.wait_for_storage().await;
    early.wait_until_saved().await;
    assert_eq!(release.certificates_issued(), 1);

    release.plane.api_server.signal(Signal::CONT);
    late.wait_ready().await;
    late.wait_until_saved().await;
}
