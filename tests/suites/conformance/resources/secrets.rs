//! The secrets API over local secret stores.

use std::collections::HashMap;

use callboard_tests::grpc::client;
use callboard_tests::grpc::runtime::{GetBulkSecretRequest, GetSecretRequest};
use callboard_tests::node::Setup;
use serde_json::json;

use crate::stage::node_without_app;

const ENV: &str = "kind: Component\nmetadata: {name: env}\nspec:\n  type: secretstores.local.env\n  version: v1\n  \
                   metadata: [{name: prefix, value: SHOP_}]\n";
const CLOUD: &str =
    "kind: Component\nmetadata: {name: cloud}\nspec: {type: secretstores.azure.keyvault}\n";

#[tokio::test]
async fn an_app_reads_its_allowed_secrets_over_http_and_grpc() {
    let directory = tempfile::tempdir().expect("make a folder");
    let file = directory.path().join("secrets.json");
    std::fs::write(
        &file,
        r#"{"redis": {"password": "p", "user": "u"}, "token": "t"}"#,
    )
    .expect("write the secrets");
    let vault = format!(
        "kind: Component\nmetadata: {{name: vault}}\nspec:\n  type: secretstores.local.file\n  version: v1\n  metadata:\n  \
         - {{name: secretsFile, value: {}}}\n  - {{name: nestedSeparator, value: '.'}}\n",
        file.display()
    );
    let scope = json!({"storeName": "vault", "defaultAccess": "allow", "deniedSecrets": ["token"]});
    let setup = Setup::default()
        .resource("env.yaml", ENV)
        .resource("vault.yaml", &vault)
        .env("SHOP_KEY", "k");
    let node = setup
        .configuration("secrets", json!({"secrets": {"scopes": [scope]}}))
        .ready()
        .await;
    for (path, secret) in [
        ("env/KEY", json!({"KEY": "k"})),
        ("env/NONE", json!({"NONE": ""})),
        ("vault/redis.password", json!({"redis.password": "p"})),
        (
            "vault/bulk",
            json!({"redis.password": {"redis.password": "p"}, "redis.user": {"redis.user": "u"}}),
        ),
        ("env/bulk", json!({"KEY": {"KEY": "k"}})),
    ] {
        assert_eq!(
            node.get(&format!("/v1.0/secrets/{path}"))
                .send()
                .await
                .expect(200)
                .json(),
            secret,
            "{path}"
        );
    }
    for (path, status, code) in [
        ("vault/token", 403, "ERR_PERMISSION_DENIED"),
        ("vault/none", 500, "ERR_SECRET_GET"),
        ("other/token", 401, "ERR_SECRET_STORE_NOT_FOUND"),
    ] {
        node.get(&format!("/v1.0/secrets/{path}"))
            .send()
            .await
            .expect_error(status, code, "");
    }
    let mut api = client(&node).await;
    let asked = GetSecretRequest {
        store_name: "env".into(),
        key: "KEY".into(),
        ..GetSecretRequest::default()
    };
    let secret = api.get_secret(asked).await.expect("a secret").into_inner();
    assert_eq!(
        secret.data,
        HashMap::from([("KEY".to_owned(), "k".to_owned())])
    );
    let asked = GetBulkSecretRequest {
        store_name: "vault".into(),
        ..GetBulkSecretRequest::default()
    };
    assert_eq!(
        api.get_bulk_secret(asked)
            .await
            .expect("secrets")
            .into_inner()
            .data
            .len(),
        2
    );
    let components = node.metadata().await["components"].clone();
    assert!(
        components.to_string().contains("secretstores.local.file"),
        "{components}"
    );
}

#[tokio::test]
async fn no_secret_of_the_node_is_in_a_store_of_its_environment() {
    let all = ENV.replace("SHOP_", "''");
    let setup = Setup::default()
        .resource("env.yaml", &all)
        .env("SHOP_KEY", "k")
        .env("APP_API_TOKEN", "hidden");
    let node = setup
        .env("CALLBOARD_REGISTRY_ROOT_PASSWORD", "hidden")
        .ready()
        .await;
    let secrets = node.get("/v1.0/secrets/env/bulk").send().await.expect(200);
    assert_eq!(secrets.json()["SHOP_KEY"], json!({"SHOP_KEY": "k"}));
    assert!(!secrets.text().contains("hidden"), "{}", secrets.text());
    for name in ["APP_API_TOKEN", "CALLBOARD_REGISTRY_ROOT_PASSWORD"] {
        let secret = node
            .get(&format!("/v1.0/secrets/env/{name}"))
            .send()
            .await
            .expect(200);
        assert_eq!(secret.json(), json!({name: ""}));
    }
}

#[tokio::test]
async fn without_a_secret_store_the_error_says_so() {
    let node = node_without_app().await;
    let response = node.get("/v1.0/secrets/vault/key").send().await;
    response.expect_error(
        500,
        "ERR_SECRET_STORES_NOT_CONFIGURED",
        "secret store is not configured",
    );
}

#[tokio::test]
async fn field_names_ignore_case_and_secret_references_may_be_empty() {
    let endpoint = "kind: HTTPEndpoint\nmetadata: {name: shop}\nspec:\n  baseURL: http://127.0.0.1:1\n  headers:\n  \
                    - {name: x, value: y, secretKeyRef: {name: '', key: ''}}\n";
    let node = Setup::default()
        .resource("shop.yaml", endpoint)
        .ready()
        .await;
    assert_eq!(
        node.metadata().await["httpEndpoints"],
        json!([{"name": "shop"}])
    );
}

#[tokio::test]
async fn a_file_or_the_environment_stands_in_for_remote_stores() {
    let directory = tempfile::tempdir().expect("make a folder");
    let file = directory.path().join("secrets.json");
    std::fs::write(&file, r#"{"token": "t", "root": "r", "db": {"user": "u"}}"#)
        .expect("write the secrets");
    let rules = json!({"secrets": {"scopes": [{"storeName": "cloud", "deniedSecrets": ["root"]}]}});
    let setup = || {
        Setup::default()
            .resource("cloud.yaml", CLOUD)
            .configuration("secrets", rules.clone())
    };
    let (without, of_file, of_env) = tokio::join!(
        setup().ready(),
        setup()
            .arg(format!("--secrets-from={}", file.display()))
            .ready(),
        setup()
            .arg("--secrets-from=env:SHOP_")
            .env("SHOP_token", "t")
            .ready(),
    );
    assert!(
        without.log().contains("--secrets-from"),
        "{}",
        without.log()
    );
    for path in [
        "/v1.0/secrets/cloud/token",
        "/v1.0/secrets/kubernetes/token",
    ] {
        without.get(path).send().await.expect_error(
            500,
            "ERR_SECRET_STORES_NOT_CONFIGURED",
            "--secrets-from",
        );
    }
    for node in [&of_file, &of_env] {
        assert_eq!(
            node.get("/v1.0/secrets/cloud/token")
                .send()
                .await
                .expect(200)
                .json(),
            json!({"token": "t"})
        );
        node.get("/v1.0/secrets/cloud/none")
            .send()
            .await
            .expect_error(500, "ERR_SECRET_GET", "not found");
        node.get("/v1.0/secrets/cloud/root")
            .send()
            .await
            .expect(403);
        // The built-in store has the same secrets, and must not be a way around the scope.
        node.get("/v1.0/secrets/kubernetes/root")
            .send()
            .await
            .expect(403);
    }
    assert_eq!(
        of_file
            .get("/v1.0/secrets/kubernetes/db")
            .send()
            .await
            .expect(200)
            .json(),
        json!({"user": "u"})
    );
}
