//! With a certificate, other machines use the cluster API and the console only over TLS.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use callboard_tests::http::request;
use callboard_tests::lan::Lan;
use callboard_tests::node::{Node, Setup, binding};
use callboard_tests::tls::Authority;
use callboard_tests::wait::TIMEOUT;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const CA_FILE: &str = "CALLBOARD_CA_FILE";
/// The name in the certificate, beside 127.0.0.1.
const HOST: &str = "board-1";

fn certified(authority: &Authority) -> Setup {
    certified_for(authority, HOST)
}

fn certified_for(authority: &Authority, host: &str) -> Setup {
    let setup = Setup::new("shop").args(&["--api-tls-cert=cert.pem", "--api-tls-key=key.pem"]);
    let (certificate, key) = authority.issue_for(host);
    for (name, pem) in [
        ("cert.pem", certificate),
        ("key.pem", key),
        ("ca.pem", authority.pem()),
    ] {
        fs::write(setup.home().join(name), pem).expect("write a file");
    }
    setup
}

/// A command of an operator who trusts the authority of `node`.
fn command(node: &Node, words: &[&str], address: &str) -> Command {
    let mut command = node.client_command(words);
    command
        .args(["--address", address])
        .current_dir(node.setup().home())
        .env(CA_FILE, "ca.pem");
    command
}

#[track_caller]
fn printed(command: &mut Command) -> String {
    let output = command.output().expect("run the command");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[track_caller]
fn assert_fails(command: &mut Command, reason: &str) {
    let output = command.output().expect("run the command");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(reason), "{said}");
}

/// The body of the response to a request over TLS. `head`: its first line, and headers.
async fn exchange(authority: &Authority, port: u16, head: &str, body: &str) -> String {
    let mut stream = authority
        .connect(port, HOST, &[])
        .await
        .expect("a good certificate");
    let length = body.len();
    let sent = format!(
        "{head}\r\nhost: {HOST}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    stream
        .write_all(sent.as_bytes())
        .await
        .expect("the node reads");
    let mut response = String::new();
    stream
        .read_to_string(&mut response)
        .await
        .expect("a whole answer");
    response
        .split_once("\r\n\r\n")
        .expect("a head")
        .1
        .to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_work_over_tls_and_verify_the_node() {
    let authority = Authority::new("ours");
    let files = binding("all", "localstorage", &[("rootPath", "/")]);
    let (node, empty) = tokio::join!(
        certified(&authority).ready(),
        certified(&authority).resource("all.yaml", &files).ready()
    );
    let address = format!("https://{}", node.http());
    // The app and local commands need no TLS.
    node.post("/v1.0/state/statestore")
        .json(&json!([{ "key": "tea", "value": 1 }]))
        .send()
        .await
        .expect(204);
    printed(&mut node.client_command(&["status"]));

    printed(&mut command(&node, &["status"], &address));
    printed(&mut command(&node, &["backup", "backups"], &address));
    printed(&mut command(
        &node,
        &["restore", "backups"],
        &format!("https://{}", empty.http()),
    ));
    let restored = empty
        .get("/cluster/v1/state?prefix=")
        .send()
        .await
        .expect(200)
        .text();
    assert!(restored.contains("tea"), "{restored}");

    let status = |address: &str| command(&node, &["status"], address);
    assert_fails(status(&address).env_remove(CA_FILE), "unknown authority");
    assert_fails(
        status(&address).env(CA_FILE, "key.pem"),
        "no valid certificate",
    );
    assert_fails(
        &mut status(&format!("https://localhost:{}", node.http().port())),
        "for another name",
    );
    assert_fails(
        &mut status(&format!("https://{}", node.metrics())),
        "does not speak TLS",
    );

    let asked = json!({ "operation": "get", "metadata": { "fileName": empty.setup().home().join("key.pem") } });
    let response = empty
        .post("/v1.0/bindings/all")
        .json(&asked)
        .send()
        .await
        .text();
    assert!(
        response.contains("it belongs to the node itself"),
        "{response}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_link_of_the_console_logs_in_over_tls() {
    let authority = Authority::new("ours");
    let node = certified(&authority)
        .env("DAPR_API_TOKEN", "of-the-app")
        .ready()
        .await;
    let link = printed(&mut command(
        &node,
        &["console"],
        &format!("https://{}", node.http()),
    ));
    let parts = link
        .strip_prefix("https://127.0.0.1:")
        .and_then(|rest| rest.split_once("/login#"));
    let (port, ticket) = parts.expect("an https link");
    let port: u16 = port.parse().expect("a port");

    let login = authority.get(port, HOST, "/login").await;
    let (_, rest) = login
        .split_once("name=\"page-token\" content=\"")
        .expect("a page token");
    let form = format!(
        "page-token={}&secret={ticket}",
        rest.split('"').next().expect("its end")
    );
    let response = exchange(
        &authority,
        port,
        &format!("POST /login HTTP/1.1\r\norigin: https://{HOST}"),
        &form,
    )
    .await;
    let response: Value = serde_json::from_str(&response).expect("JSON");
    let session = response["session"].as_str().expect("a session");
    let page = exchange(
        &authority,
        port,
        &format!("GET / HTTP/1.1\r\nauthorization: Bearer {session}"),
        "",
    )
    .await;
    assert!(page.contains("id=\"content\""), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn another_machine_gets_only_readiness_and_the_dapr_api_in_clear_text() {
    let Some(lan) = Lan::enter().await else {
        return;
    };
    let host = Lan::address(0);
    let authority = Authority::new("ours");
    let node = lan
        .attach(0, certified_for(&authority, &host.to_string()))
        .ready()
        .await;
    let token = node.token("operator").expect("a token");
    for refused in [
        node.get("/cluster/v1/status"),
        node.get("/cluster/v1/status").h2(),
        node.get("/cluster/v1/ready/../status")
            .header("x-forwarded-proto", "https"),
        node.post("/cluster/v1/tokens"),
        node.get("/v1/o/callboard/apis")
            .header("dapr-api-token", &token),
        node.get("/v1/default/kie/kv")
            .header("authorization", &format!("Bearer {token}")),
        node.get("/v1.0/metadata").header("dapr-api-token", &token),
    ] {
        let response = refused.send().await.expect(403).text();
        assert!(response.contains("over TLS"), "{response}");
    }
    node.get("/cluster/v1/ready").send().await.expect_empty();
    node.get("/v1.0/metadata").send().await.expect(200);
    node.get("/v1/default/kie/kv").send().await.expect(200);

    let over_grpc = request(
        node.grpc(),
        "POST",
        "/dapr.proto.runtime.v1.Dapr/GetMetadata",
    )
    .h2()
    .header("content-type", "application/grpc")
    .header("dapr-api-token", &token)
    .body(vec![0; 5]);
    let refused = over_grpc.send().await;
    assert_eq!(refused.header("grpc-status"), Some("7"), "{refused:?}");

    let console = SocketAddr::new(host, 9640);
    let sent_on = request(console, "GET", "/actors").send().await.expect(302);
    assert_eq!(
        sent_on.header("location"),
        Some(format!("https://{console}/actors").as_str())
    );
    let login = request(console, "POST", "/login")
        .send()
        .await
        .expect(403)
        .text();
    assert!(login.contains("over TLS"), "{login}");

    printed(&mut command(
        &node,
        &["status"],
        &format!("https://{}", node.http()),
    ));
    assert_fails(
        &mut command(&node, &["status"], &node.http().to_string()),
        "CALLBOARD_CA_FILE is set",
    );
    let mut in_clear_text = command(&node, &["status"], &node.http().to_string());
    in_clear_text
        .env_remove(CA_FILE)
        .env("CALLBOARD_OPERATOR_TOKEN", &token);
    assert_fails(&mut in_clear_text, "token would go to");
    assert_fails(
        in_clear_text.env("CALLBOARD_CLEAR_TEXT", "true"),
        "over TLS",
    );
    assert!(node.log().contains("only over https"), "{}", node.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_certificate_stops_the_start_and_the_check() {
    let good = certified(&Authority::new("ours"));
    for (setup, reason) in [
        (
            Setup::new("shop").arg("--api-tls-cert=cert.pem"),
            "needs --api-tls-key",
        ),
        (
            Setup::new("shop").args(&["--api-tls-cert=", "--api-tls-key="]),
            "empty",
        ),
        (good.clone().arg("--api-tls-key=missing.pem"), "missing.pem"),
        (
            good.arg("--api-tls-cert=ca.pem"),
            "the certificate cannot be used",
        ),
    ] {
        assert_fails(setup.command_line().arg("--check"), reason);
        let mut node = setup.spawn();
        assert!(!node.wait_exit(TIMEOUT).await.success());
        assert!(node.log().contains(reason), "{}", node.log());
    }
}
