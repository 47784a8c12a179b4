//! Encrypted links: which nodes may join, what error the others get, and how keys change while the
//! cluster serves.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use callboard_tests::app::App;
use callboard_tests::binary::callboard;
use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::lan::Lan;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, SanType};
use serde_json::json;

use crate::CAT;
use crate::rolling::LoadedCluster;

const TOKEN: &str = "CALLBOARD_JOIN_TOKEN";

/// `callboard token`, as the user of `node`.
async fn token(node: Option<&Node>, flags: &[&str]) -> Output {
    let mut command = Command::new(callboard());
    command
        .arg("token")
        .args(flags)
        .env_remove("DAPR_HTTP_PORT")
        .env_remove("DAPR_API_TOKEN");
    if let Some(node) = node {
        command
            .args(["--address", &node.http().to_string()])
            .env("XDG_RUNTIME_DIR", node.setup().home());
    }
    let ran = tokio::task::spawn_blocking(move || command.output());
    ran.await
        .expect("it does not panic")
        .expect("run the command")
}

async fn printed(node: Option<&Node>, flags: &[&str]) -> String {
    let output = token(node, flags).await;
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Configuration of daprd/serviceinvocation/accesscontrol/trustdomain.go.
const DOMAIN: &str = "kind: Configuration\nmetadata:\n  name: c\nspec:\n  accessControl:\n    trustDomain: helloworld\n    \
                      defaultAction: allow\n";

/// A cluster whose nodes start with a token that was created before.
async fn cluster(count: usize) -> (Cluster, String) {
    let token = printed(None, &["--generate"]).await;
    let given = token.clone();
    let configs = vec![json!({ "entities": [CAT] }); count];
    let host = std::net::IpAddr::from([127, 0, 0, 1]);
    let prepare = move |_, setup: Setup| {
        let file = setup.home().join("configuration.yaml");
        std::fs::write(&file, DOMAIN).expect("write a configuration");
        setup
            .arg(format!("--config={}", file.display()))
            .env(TOKEN, given.clone())
    };
    (Cluster::with_setup(&configs, host, prepare).await, token)
}

async fn serves(cluster: &Cluster, from: &[usize], word: &str) {
    for (n, id) in ids(word, 12).iter().enumerate() {
        cluster
            .node(from[n % from.len()])
            .call(CAT, id, "who")
            .await
            .expect(200);
    }
    for (at, other) in from.iter().zip(from.iter().rev()) {
        cluster.app(*other).respond_with("/greet", 200, "");
        let path = format!("/v1.0/invoke/app-{other}/method/greet");
        eventually(TIMEOUT, "an app of another node is invoked", async || {
            (cluster.node(*at).post(&path).send().await.status == 200).then_some(())
        })
        .await;
    }
}

/// Only the node's own user can read the directory of its store and the file of its token.
fn is_private(data: &Path) {
    let mode = |name: &str| {
        std::fs::metadata(data.join(name))
            .expect("it is there")
            .permissions()
            .mode()
            & 0o077
    };
    assert_eq!((mode("store"), mode("join-token")), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_admits_nodes_and_keys_rotate_while_one_is_down() {
    let (mut cluster, given) = cluster(3).await;
    let all = [0, 1, 2];
    serves(&cluster, &all, "first").await;
    let status = cluster
        .node(1)
        .get("/cluster/v1/status")
        .send()
        .await
        .expect(200)
        .json();
    assert_eq!(status["mtls"], true);
    is_private(&cluster.node(2).data());
    assert_eq!(printed(Some(cluster.node(0)), &[]).await, given);

    // No other node can join, and both sides log the reason.
    let join = format!("--join={}", cluster.node(0).peer());
    let open = Setup::new("open").arg(&join).spawn();
    open.wait_log(
        "the node does not encrypt: give it the cluster's join token",
        TIMEOUT,
    )
    .await;
    cluster
        .node(0)
        .wait_log("the node does not encrypt", TIMEOUT)
        .await;
    let strange = Setup::new("strange")
        .arg(&join)
        .env(TOKEN, printed(None, &["--generate"]).await)
        .spawn();
    strange
        .wait_log("of an authority that is not known here", TIMEOUT)
        .await;
    cluster
        .node(0)
        .wait_log("it does not accept the certificate of this node", TIMEOUT)
        .await;
    drop((open, strange));

    // A node that was away during one change of keys still accepts the others, and gets the new
    // keys from them.
    cluster.kill(2);
    let changed = eventually(TIMEOUT, "the keys are changed", async || {
        let output = token(Some(cluster.node(0)), &["--rotate"]).await;
        output
            .status
            .success()
            .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    })
    .await;
    assert_ne!(changed, given);
    serves(&cluster, &[0, 1], "second").await;
    let late = Setup::new("late").arg(&join).env(TOKEN, &given).spawn();
    late.wait_log("of an authority that is not known here", TIMEOUT)
        .await;
    drop(late);
    cluster.node_mut(2).restart_ready().await;
    cluster.wait_settled().await;
    serves(&cluster, &all, "third").await;
    eventually(TIMEOUT, "the node that was away has the keys", async || {
        (printed(Some(cluster.node(2)), &[]).await == changed).then_some(())
    })
    .await;
    cluster
        .node(2)
        .wait_log(
            "CALLBOARD_JOIN_TOKEN (or --join-token) is out of date",
            TIMEOUT,
        )
        .await;

    // A node that was away during two changes is refused; it needs the new token to come back.
    cluster.kill(2);
    for _ in 0..2 {
        eventually(TIMEOUT, "the keys are changed again", async || {
            token(Some(cluster.node(1)), &["--rotate"])
                .await
                .status
                .success()
                .then_some(())
        })
        .await;
    }
    let now = printed(Some(cluster.node(0)), &[]).await;
    let away = cluster.node(2).setup().clone().spawn();
    away.wait_log("of an authority that is not known here", TIMEOUT)
        .await;
    drop(away);
    cluster
        .node_mut(2)
        .reconfigure(|setup| setup.env(TOKEN, &now));
    cluster.node_mut(2).restart_ready().await;
    cluster.wait_settled().await;
    serves(&cluster, &all, "fourth").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_flag_encrypts_and_nodes_of_one_user_on_one_machine_still_find_each_other() {
    let app = App::hosting(&[CAT]).await;
    let shared = tempfile::tempdir().expect("a folder");
    let runtime = shared.path().to_string_lossy().into_owned();
    let local = |name: &str| {
        Setup::new(name)
            .sharing_types()
            .app(&app)
            .arg("--standalone=false")
            .env("XDG_RUNTIME_DIR", &runtime)
    };
    let mut first = local("first").arg("--enable-mtls").ready().await;
    let mut second = local("second").ready().await;
    assert!(
        second.log().contains("joined the cluster"),
        "{}",
        second.log()
    );
    // The cluster keeps the setting of its first start, whatever later flags say.
    second.restart_ready().await;
    first.reconfigure(|setup| setup.arg("--enable-mtls=false"));
    first.restart_ready().await;
    for node in [&first, &second] {
        assert_eq!(
            node.get("/cluster/v1/status")
                .send()
                .await
                .expect(200)
                .json()["mtls"],
            true
        );
        let is_ready = async || {
            (node
                .get("/cluster/v1/ready")
                .timeout(TIMEOUT)
                .send()
                .await
                .status
                == 204)
                .then_some(())
        };
        eventually(TIMEOUT, "the copies of the node have caught up", is_ready).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_start_together_need_a_token_in_common() {
    let mut alone = Setup::new("a")
        .args(&["--bootstrap-expect=2", "--enable-mtls"])
        .spawn();
    assert!(!alone.wait_exit(TIMEOUT).await.success());
    assert!(
        alone.log().contains("callboard token --generate"),
        "{}",
        alone.log()
    );
    let token = printed(None, &["--generate"]).await;
    let setups = ["a", "b", "c"].map(|name| {
        Setup::new(name)
            .sharing_types()
            .arg("--bootstrap-expect=3")
            .env(TOKEN, &token)
    });
    let join = setups
        .iter()
        .map(|setup| setup.peer().to_string())
        .collect::<Vec<_>>()
        .join(",");
    let mut nodes = setups.map(|setup| setup.arg(format!("--join={join}")).spawn());
    for node in &mut nodes {
        node.wait_outbound().await;
        assert_eq!(
            node.get("/cluster/v1/status")
                .send()
                .await
                .expect(200)
                .json()["mtls"],
            true
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plaintext_cluster_is_encrypted_when_all_nodes_restart_with_a_token() {
    let mut cluster = Cluster::start(3, &[CAT]).await;
    let no_token = token(Some(cluster.node(0)), &[]).await;
    assert!(String::from_utf8_lossy(&no_token.stderr).contains("links of this cluster are open"));
    let token = printed(None, &["--generate"]).await;
    cluster.kill_all();
    for at in 0..3 {
        cluster
            .node_mut(at)
            .reconfigure(|setup| setup.env(TOKEN, &token));
    }
    cluster.restart_all().await;
    cluster.wait_settled().await;
    serves(&cluster, &[0, 1, 2], "encrypted").await;
    let file = cluster.node(2).data().join("join-token");
    eventually(TIMEOUT, "the cluster has accepted the token", async || {
        file.exists().then_some(())
    })
    .await;
    assert_eq!(printed(Some(cluster.node(2)), &[]).await, token);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_that_was_started_with_mtls_by_mistake_returns_without_it() {
    // The first of two nodes is the only voter of the meta group, so it could commit keys by
    // itself.
    let mut cluster = Cluster::start(2, &[CAT]).await;
    let open = cluster.node(0).setup().clone();
    let with_token = open
        .clone()
        .env(TOKEN, printed(None, &["--generate"]).await);
    let issued = Issued::new();
    for (before, mistaken) in [with_token, issued.given(open.clone())]
        .into_iter()
        .enumerate()
    {
        cluster.node_mut(0).reconfigure(|_| mistaken);
        cluster.node_mut(0).respawn();
        eventually(
            TIMEOUT,
            "the node says that the others do not encrypt",
            async || {
                (cluster
                    .node(0)
                    .log()
                    .matches("The cluster has no keys yet")
                    .count()
                    > before)
                    .then_some(())
            },
        )
        .await;
    }
    cluster.node_mut(0).reconfigure(|_| open);
    cluster.node_mut(0).restart_ready().await;
    cluster.wait_settled().await;
    serves(&cluster, &[0, 1], "open").await;
    assert_eq!(
        cluster
            .node(0)
            .get("/cluster/v1/status")
            .send()
            .await
            .expect(200)
            .json()["mtls"],
        false
    );
}

/// Certificates that come from an authority of the user.
struct Issued {
    directory: tempfile::TempDir,
}

impl Issued {
    fn new() -> Self {
        let issued = Self {
            directory: tempfile::tempdir().expect("a folder"),
        };
        issued.renew(Some("spiffe://public/ns/default/app-0"));
        issued
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Another authority, and a certificate of it with this name; the nodes still trust the old
    /// authority.
    fn renew(&self, name: Option<&str>) {
        let key = KeyPair::generate().expect("a key");
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root = authority.self_signed(&key).expect("an authority").pem();
        let own = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params
            .subject_alt_names
            .extend(name.map(|name| SanType::URI(name.try_into().expect("a name"))));
        let certificate = params
            .signed_by(&own, &Issuer::from_params(&authority, &key))
            .expect("a certificate")
            .pem();
        let before = std::fs::read_to_string(self.file("ca.pem")).unwrap_or_default();
        std::fs::write(self.file("ca.pem"), before + &root).expect("write");
        std::fs::write(self.file("key.pem"), own.serialize_pem()).expect("write");
        std::fs::write(self.file("cert.pem"), certificate).expect("write");
    }

    fn given(&self, setup: Setup) -> Setup {
        let flag = |flag: &str, name: &str| format!("--{flag}={}", self.file(name).display());
        setup
            .arg(flag("tls-cert", "cert.pem"))
            .arg(flag("tls-key", "key.pem"))
            .arg(flag("tls-ca", "ca.pem"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_from_files_are_read_again_when_they_change() {
    let issued = std::sync::Arc::new(Issued::new());
    let configs = vec![json!({ "entities": [CAT] }); 2];
    let (host, given) = (std::net::IpAddr::from([127, 0, 0, 1]), issued.clone());
    let cluster = Cluster::with_setup(&configs, host, move |_, setup| given.given(setup)).await;
    serves(&cluster, &[0, 1], "before").await;
    let join = format!("--join={}", cluster.node(0).peer());
    let others = Issued::new();
    let other = others.given(Setup::new("other").arg(&join)).spawn();
    other
        .wait_log("of an authority that is not known here", TIMEOUT)
        .await;
    drop(other);
    issued.renew(None);
    for at in [0, 1] {
        cluster
            .node(at)
            .wait_log("the certificate of this node was read anew", TIMEOUT)
            .await;
    }
    serves(&cluster, &[0, 1], "after").await;
    std::fs::write(issued.file("cert.pem"), "nothing").expect("write");
    cluster
        .node(0)
        .wait_log("holds no certificate", TIMEOUT)
        .await;
    serves(&cluster, &[0, 1], "broken").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_access_list_trusts_certificates_and_not_request_headers() {
    let issued = std::sync::Arc::new(Issued::new());
    let configs = vec![json!({ "entities": [CAT] }); 2];
    let (host, given) = (std::net::IpAddr::from([127, 0, 0, 1]), issued.clone());
    let first = json!({"appId": "app-0", "namespace": "default", "trustDomain": "public", "defaultAction": "allow"});
    let access = json!({"accessControl": {"defaultAction": "deny", "trustDomain": "public", "policies": [first]}});
    let prepare = move |_, setup: Setup| given.given(setup.configuration("access", access.clone()));
    let mut cluster = Cluster::with_setup(&configs, host, prepare).await;
    cluster.app(1).respond_with("/greet", 200, "");
    let responses = async |cluster: &Cluster, status: u16| {
        eventually(TIMEOUT, "the other app is called, or denied", async || {
            let response = cluster
                .node(0)
                .post("/v1.0/invoke/app-1/method/greet")
                .send()
                .await;
            (response.status == status).then_some(())
        })
        .await;
    };
    responses(&cluster, 200).await;
    // The node still claims to belong to app-0, but its new certificate does not name that app.
    issued.renew(None);
    cluster.restart_all().await;
    responses(&cluster, 403).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mtls_is_switched_on_node_by_node_and_no_call_fails() {
    let given = printed(None, &["--generate"]).await;
    let is_encrypted = async |node: &Node| {
        let response = node.get("/cluster/v1/status").send().await;
        response.status == 200 && response.json()["mtls"] == true
    };
    let mut loaded = LoadedCluster::start(|setup| setup).await;
    for node in 0..3 {
        // Two of three nodes are a majority, but keys would shut the third one out.
        assert!(
            !loaded.cluster.node(0).data().join("join-token").exists(),
            "the cluster has keys too early"
        );
        assert!(!is_encrypted(loaded.cluster.node(0)).await);
        loaded
            .restart(node, |setup| {
                setup.arg("--mtls-permissive").env(TOKEN, given.clone())
            })
            .await;
    }
    for node in 0..3 {
        let node = loaded.cluster.node(node);
        eventually(TIMEOUT, "the node demands mTLS", async || {
            is_encrypted(node).await.then_some(())
        })
        .await;
    }
    let cluster = loaded.end().await;
    let stranger = Setup::new("stranger")
        .arg(format!("--join={}", cluster.node(0).peer()))
        .spawn();
    stranger
        .wait_log("this cluster encrypts its links", TIMEOUT)
        .await;
    assert_eq!(printed(Some(cluster.node(0)), &[]).await, given);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reachable_node_has_mtls_by_default_unless_its_cluster_has_been_open() {
    const OPEN: &str = "--enable-mtls=false";
    let Some(lan) = Lan::enter().await else {
        return;
    };
    let closed = lan.attach(0, Setup::new("shop")).without_arg(OPEN);
    let mut closed = closed.ready().await;
    closed.restart_ready().await;
    let join = format!("--join={}", closed.peer());
    let tokenless = lan.attach(1, Setup::new("tokenless").arg(join)).spawn();
    for node in [&closed, &tokenless] {
        node.wait_log("the node does not encrypt", TIMEOUT).await;
    }

    let mut open = lan.attach(2, Setup::new("till")).ready().await;
    open.kill();
    open.reconfigure(|setup| setup.without_arg(OPEN));
    open.respawn();
    assert!(!open.wait_exit(TIMEOUT).await.success());
    assert!(open.log().contains("To go on like that"), "{}", open.log());
}
