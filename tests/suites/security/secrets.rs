//! The secrets of the environment file lie only on the nodes that need them. A reader sees no value
//! of a map.

use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use callboard_tests::http::request;
use callboard_tests::ingress::write_proxy;
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::slots::Slot;
use callboard_tests::tls::Authority;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A text that compression leaves as it is.
fn random_secret() -> String {
    format!("{:024x}", rand::random::<u128>() >> 32)
}

/// The files below a directory that contain the text. A running node may remove files meanwhile.
pub fn files_with(directory: &Path, text: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in std::fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
    {
        if path.is_dir() {
            found.extend(files_with(&path, text));
        } else if std::fs::read(&path)
            .is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text))
        {
            found.push(path);
        }
    }
    found
}

fn run(node: &Node, words: &[&str]) {
    let output = node.run_command(words);
    assert!(
        output.status.success(),
        "{words:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}

fn set_environment(node: &Node, environment: &Value) {
    let directory = TempDir::new().expect("make a folder");
    let file = directory.path().join("environment.yaml");
    std::fs::write(&file, environment.to_string()).expect("write the environment");
    run(
        node,
        &["proxies", "environment", &file.display().to_string()],
    );
}

/// Deploys `/vault`: it checks the API key, and answers with the value `password` of the map
/// `backend`.
fn deploy_vault(node: &Node) {
    let get = "<KeyValueMapOperations name='G' mapIdentifier='backend'><Get assignTo='found'>\
        <Key><Parameter>password</Parameter></Key></Get></KeyValueMapOperations>";
    let show = "<AssignMessage name='A'><Set><Payload>{found}</Payload></Set></AssignMessage>";
    let flow = "<PreFlow><Request><Step><Name>V</Name></Step><Step><Name>G</Name></Step></Request>\
        <Response><Step><Name>A</Name></Step></Response></PreFlow><RouteRule name='none'/>";
    let directory = TempDir::new().expect("make a folder");
    write_proxy(
        directory.path(),
        "vault",
        flow,
        &[("V", "<VerifyAPIKey name='V'/>"), ("G", get), ("A", show)],
    );
    run(
        node,
        &["proxies", "deploy", &directory.path().display().to_string()],
    );
}

/// Waits until the ingress answers a request with this key with this status, and returns the body.
async fn wait_status(port: u16, key: &str, status: u16) -> String {
    eventually(
        TIMEOUT,
        &format!("the ingress answers {status}"),
        async || {
            let asked = request(
                (Ipv4Addr::LOCALHOST, port).into(),
                "GET",
                &format!("/vault?apikey={key}"),
            );
            let response = asked.try_send().await.ok()?;
            (response.status == status).then(|| response.text())
        },
    )
    .await
}

fn gateway(name: &str, storage: &Node) -> Setup {
    Setup::new(name)
        .arg("--role=gateway")
        .arg(format!("--join={}", storage.peer()))
}

#[tokio::test(flavor = "multi_thread")]
async fn only_replicas_and_nodes_with_an_ingress_store_the_environment() {
    let _slot = Slot::for_cluster().await;
    let (port, tls_port, authority) = (ports::free(), ports::free(), Authority::new("ours"));
    let mut storage = Setup::new("storage").arg("--role=storage").ready().await;
    let mut plain = gateway("plain", &storage).ready().await;
    let mut edge = gateway("edge", &storage)
        .arg(format!("--ingress-port={port},{tls_port}"))
        .ready()
        .await;
    let ((certificate, key), password) = (authority.issue(), random_secret());
    let environment = |api_key: &str| {
        json!({
            "certificates": { "localhost": { "certificate": certificate, "key": key } },
            "keyValueMaps": { "backend": { "password": password } },
            "apiKeys": [{ "key": api_key }],
        })
    };
    // The gateway without an ingress takes the file, and reads it again to check the deployment.
    let (former_key, api_key) = (random_secret(), random_secret());
    set_environment(&plain, &environment(&former_key));
    deploy_vault(&plain);
    assert_eq!(wait_status(port, &former_key, 200).await, password);
    set_environment(&plain, &environment(&api_key));
    assert_eq!(wait_status(port, &api_key, 200).await, password);

    let line_of_key = key.lines().nth(2).expect("a key has several lines");
    let secrets = [
        line_of_key,
        password.as_str(),
        former_key.as_str(),
        api_key.as_str(),
    ];
    let assert_clean = |node: &Node| {
        for secret in secrets {
            assert_eq!(files_with(&node.data(), secret), Vec::<PathBuf>::new());
            assert!(!node.log().contains(secret));
        }
    };
    assert_clean(&plain);
    for node in [&mut plain, &mut edge] {
        node.terminate();
        node.wait_exit(TIMEOUT).await;
    }
    assert_clean(&plain);
    assert_eq!(
        files_with(&edge.data(), &former_key),
        Vec::<PathBuf>::new(),
        "the former copy is removed"
    );
    let copies = files_with(&edge.data(), &api_key);
    assert_eq!(copies.len(), 1, "{copies:?}");
    assert_eq!(
        copies[0]
            .metadata()
            .expect("the copy exists")
            .permissions()
            .mode()
            & 0o777,
        0o600
    );

    storage.kill();
    edge.restart().await;
    assert_eq!(wait_status(port, &api_key, 200).await, password);
    assert_eq!(
        authority
            .get(tls_port, "localhost", &format!("/vault?apikey={api_key}"))
            .await,
        password
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_named_secret_stays_on_its_node_and_a_missing_one_opens_nothing() {
    let _slot = Slot::for_cluster().await;
    let (port, tls_port, authority) = (ports::free(), ports::free(), Authority::new("ours"));
    let ((certificate, key), password, api_key) =
        (authority.issue(), random_secret(), random_secret());
    let storage = Setup::new("storage").arg("--role=storage").ready().await;
    let edge = gateway("edge", &storage).arg(format!("--ingress-port={port},{tls_port}"));
    let edge = edge.env("SHOP_KEY", key.as_str()).ready().await;
    let directory = TempDir::new().expect("make a folder");
    let (key_file, password_file) = (
        directory.path().join("api-key"),
        directory.path().join("password"),
    );
    std::fs::write(&key_file, format!("{api_key}\n")).expect("write the API key");
    std::fs::write(&password_file, &password).expect("write the password");
    let environment = |password_file: &Path| {
        json!({
            "certificates": { "localhost": { "certificate": certificate, "key": { "env": "SHOP_KEY" } } },
            "keyValueMaps": { "backend": { "password": { "file": password_file } } },
            "apiKeys": [{ "key": { "file": key_file } }],
        })
    };
    // The storage node checks both, although it lacks the variable.
    set_environment(&storage, &environment(&password_file));
    deploy_vault(&storage);
    assert_eq!(wait_status(port, &api_key, 200).await, password);
    assert_eq!(
        authority
            .get(tls_port, "localhost", &format!("/vault?apikey={api_key}"))
            .await,
        password
    );
    for secret in [
        key.lines().nth(2).expect("a key has several lines"),
        password.as_str(),
        api_key.as_str(),
    ] {
        for node in [&storage, &edge] {
            assert_eq!(files_with(&node.data(), secret), Vec::<PathBuf>::new());
            assert!(!node.log().contains(secret));
        }
    }

    std::fs::write(&key_file, "next-key").expect("change the API key");
    wait_status(port, "next-key", 200).await;
    wait_status(port, &api_key, 401).await;

    // The node does not read its own files for a proxy.
    set_environment(&storage, &environment(&edge.data().join("node")));
    let fault = wait_status(port, "next-key", 500).await;
    assert!(fault.contains("GetVariableFailed"), "{fault}");
    edge.wait_log("it belongs to the node itself", TIMEOUT)
        .await;

    std::fs::remove_file(&key_file).expect("remove the API key");
    for key in ["next-key", ""] {
        wait_status(port, key, 401).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_operator_sees_what_flows_have_written_into_a_map() {
    let port = ports::free();
    let node = Setup::new("edge")
        .arg("--enable-mtls")
        .arg(format!("--ingress-port={port}"))
        .ready()
        .await;
    let keep = "<KeyValueMapOperations name='K' \
                mapIdentifier='backend'><Put><Key><Parameter>login</Parameter></Key><Value \
                ref='request.header.given'/></Put><Get \
                assignTo='found'><Key><Parameter>login</Parameter></Key></Get></KeyValueMapOperations>";
    let flow =
        "<PreFlow><Request><Step><Name>K</Name></Step></Request></PreFlow><RouteRule name='none'/>";
    let directory = TempDir::new().expect("make a folder");
    write_proxy(directory.path(), "vault", flow, &[("K", keep)]);
    run(
        &node,
        &["proxies", "deploy", &directory.path().display().to_string()],
    );
    wait_status(port, "", 200).await;
    let secret = random_secret();
    let write = async || {
        request((Ipv4Addr::LOCALHOST, port).into(), "GET", "/vault")
            .header("given", &secret)
            .send()
            .await
            .expect(200);
        None::<()>
    };
    write().await;
    for (path, name) in [("state?prefix=", "login"), ("proxies/vault/trace", "found")] {
        for role in ["operator", "reader"] {
            let asked = request(node.http(), "GET", &format!("/cluster/v1/{path}"));
            let asked = asked.header("dapr-api-token", &node.token(role).expect("a token"));
            let shown = tokio::select! {
                response = asked.send() => response.text(),
                () = eventually(TIMEOUT, "a request is traced", &write) => unreachable!(),
            };
            assert!(shown.contains(name), "{role} {path}: {shown}");
            assert_eq!(
                shown.contains(&secret),
                role == "operator",
                "{role} {path}: {shown}"
            );
        }
    }
}
