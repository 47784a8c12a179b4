//! An app gets nothing of its node: no token of operators, no file and no variable.

use std::fs;
use std::path::Path;
use std::process::Command;

use callboard_tests::binary::callboard;
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup, binding, document, set_home};
use callboard_tests::ports;
use callboard_tests::wait::TIMEOUT;
use serde_json::json;
use tempfile::TempDir;

use crate::secrets::files_with;

/// What a command prints for the user with this home directory. It gets no token from the test.
fn printed(home: &Path, words: &[&str]) -> String {
    let mut command = Command::new(callboard());
    set_home(command.env_clear(), home);
    let output = command.args(words).output().expect("run the command");
    assert!(
        output.status.success(),
        "{words:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

fn secret_store(name: &str, kind: &str, setting: &str, value: &str) -> String {
    let metadata = json!([{ "name": setting, "value": value }]);
    document(
        "Component",
        name,
        json!({ "type": format!("secretstores.local.{kind}"), "metadata": metadata }),
    )
}

async fn use_file(node: &Node, binding: &str, operation: &str, path: &Path) -> String {
    let asked = json!({ "operation": operation, "data": "!", "metadata": { "fileName": path } });
    node.post(&format!("/v1.0/bindings/{binding}"))
        .json(&asked)
        .send()
        .await
        .text()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_binding_or_secret_store_reaches_what_belongs_to_a_node() {
    let storage = Setup::new("storage")
        .args(&["--role=storage", "--enable-mtls"])
        .ready()
        .await;
    let join_token = printed(storage.setup().home(), &["token"]);
    let setup = Setup::new("shop")
        .arg("--role=gateway")
        .arg(format!("--join={}", storage.peer()));
    let home = setup.home().to_owned();
    fs::create_dir(setup.data()).expect("make the data directory");
    for (name, text) in [
        (
            "data/operator-token",
            storage.token("operator").expect("a token"),
        ),
        ("data/own.json", json!({ "key": join_token }).to_string()),
        ("backup-key", "5a".repeat(32)),
        ("free", "of the app".to_owned()),
    ] {
        fs::write(home.join(name), text).expect("write a file");
    }
    let mut sidecar = setup
        .args(&["--backup-to=backups", "--backup-key-file=backup-key"])
        .env("CALLBOARD_JOIN_TOKEN", &join_token)
        .resource(
            "all.yaml",
            &binding("all", "localstorage", &[("rootPath", "/")]),
        )
        .resource(
            "data.yaml",
            &binding("data", "localstorage", &[("rootPath", "data")]),
        )
        .resource(
            "file.yaml",
            &secret_store("file", "file", "secretsFile", "data/own.json"),
        )
        .resource("env.yaml", &secret_store("env", "env", "prefix", "CALL"))
        .configuration(
            "rules",
            json!({ "features": [{ "name": "is-${CALLBOARD_JOIN_TOKEN}", "enabled": true }] }),
        )
        .ready()
        .await;

    for role in ["operator", "reader"] {
        let token = storage.token(role).expect("a token");
        assert!(
            files_with(&home, &token).is_empty(),
            "the sidecar has the token of the {role}"
        );
        request(sidecar.http(), "GET", "/cluster/v1/nodes")
            .header("dapr-api-token", &token)
            .send()
            .await
            .expect(200);
    }
    assert_eq!(
        use_file(&sidecar, "all", "get", &home.join("free")).await,
        "of the app"
    );
    let own = [
        "data/join-token",
        "backup-key",
        "backups/file",
        "resources/next.yaml",
        "rules.yaml",
    ];
    let others = [
        storage.data().join("operator-token"),
        format!("/proc/{}/environ", sidecar.id()).into(),
    ];
    for path in own.map(|name| home.join(name)).iter().chain(&others) {
        for operation in ["get", "create", "delete"] {
            let response = use_file(&sidecar, "all", operation, path).await;
            assert!(
                response.contains("it belongs to the node itself"),
                "{operation} {}: {response}",
                path.display()
            );
        }
    }
    let response = use_file(&sidecar, "data", "get", Path::new("join-token")).await;
    assert!(response.contains("find output binding"), "{response}");
    for (path, status) in [
        ("secrets/file/key", 401),
        ("secrets/env/BOARD_JOIN_TOKEN", 200),
        ("secrets/env/bulk", 200),
        ("metadata", 200),
    ] {
        let response = sidecar.get(&format!("/v1.0/{path}")).send().await;
        assert!(
            response.status == status && !response.text().contains(&join_token),
            "{path}: {}",
            response.text()
        );
    }

    // The `preStop` hook of a pod needs no token.
    printed(&home, &["stop", "shop"]);
    assert!(sidecar.wait_exit(TIMEOUT).await.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_gets_no_credentials_of_the_bucket_of_its_node() {
    let setup = Setup::new("shop");
    let token_file = setup.home().join("identity");
    fs::write(&token_file, "hidden").expect("write a file");
    let node = setup
        .arg(format!(
            "--backup-to=s3://shop/b?endpoint=http://127.0.0.1:{}&region=us-east-1",
            ports::free()
        ))
        .arg("--backup-without-secrets")
        .env("AWS_ACCESS_KEY_ID", "tester")
        .env("AWS_SECRET_ACCESS_KEY", "hidden")
        .env(
            "AWS_WEB_IDENTITY_TOKEN_FILE",
            token_file.display().to_string(),
        )
        .env("AWS_QUEUE", "orders")
        .resource(
            "all.yaml",
            &binding("all", "localstorage", &[("rootPath", "/")]),
        )
        .resource("env.yaml", &secret_store("env", "env", "prefix", "AWS_"))
        .configuration(
            "rules",
            json!({ "features": [{ "name": "is-${AWS_SECRET_ACCESS_KEY}", "enabled": true }] }),
        )
        .ready()
        .await;
    for path in [
        "secrets/env/SECRET_ACCESS_KEY",
        "secrets/env/bulk",
        "metadata",
    ] {
        let response = node.get(&format!("/v1.0/{path}")).send().await.expect(200);
        assert!(
            !response.text().contains("hidden"),
            "{path}: {}",
            response.text()
        );
    }
    assert_eq!(
        node.get("/v1.0/secrets/env/QUEUE")
            .send()
            .await
            .expect(200)
            .json(),
        json!({ "QUEUE": "orders" })
    );
    assert!(
        use_file(&node, "all", "get", &token_file)
            .await
            .contains("it belongs to the node itself")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_for_a_gateway_find_the_token_at_the_storage_node_of_their_machine() {
    // With the shared store, and with a store of its own.
    for flags in [&[][..], &["--standalone"]] {
        let home = TempDir::new().expect("make a folder");
        let home = home.path();
        let first = Setup::new("first")
            .user_home(home)
            .args(flags)
            .ready()
            .await;
        let mut gateway = Setup::new("second")
            .user_home(home)
            .env("DAPR_API_TOKEN", "of-the-app");
        if !flags.is_empty() {
            gateway = gateway.arg(format!("--join={}", first.peer()));
        }
        let _gateway = gateway.ready().await;
        printed(home, &["status", "--app-id=second"]);
        let former = printed(home, &["token", "--operator", "--app-id=second"]);
        let token = printed(
            home,
            &["token", "--operator", "--rotate", "--app-id=second"],
        );
        assert_ne!(token, former);
        assert_eq!(files_with(home, &token).len(), 1, "{flags:?}");
    }
}
