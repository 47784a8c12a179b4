//! State stores: which ones exist, what their components set, and which keys the cluster API shows.

use callboard_tests::http::encode;
use callboard_tests::node::{Node, Setup};
use serde_json::{Value, json};

use super::path;

fn component(name: &str, kind: &str, settings: &[(&str, &str)]) -> String {
    let settings = settings
        .iter()
        .map(|(name, value)| json!({"name": name, "value": value}));
    let spec = json!({"type": kind, "version": "v1", "metadata": Value::from_iter(settings)});
    format!(
        "{}\n",
        json!({"kind": "Component", "metadata": {"name": name}, "spec": spec})
    )
}

/// The rows of a prefix, from `/cluster/v1/state`.
async fn rows(node: &Node, prefix: &str) -> Vec<Value> {
    let response = node
        .get(&format!("/cluster/v1/state?prefix={}", encode(prefix)))
        .send()
        .await
        .expect(200);
    response
        .text()
        .lines()
        .map(|line| serde_json::from_str(line).expect("a JSON line"))
        .collect()
}

#[tokio::test]
async fn without_a_file_there_is_the_store_that_dapr_init_makes() {
    let node = Setup::default().start().await;
    let listed = json!([{
        "name": "statestore", "type": "state.callboard", "version": "v1",
        "capabilities": ["ETAG", "TRANSACTIONAL", "TTL", "ACTOR"],
    }]);
    assert_eq!(node.metadata().await["components"], listed);
}

#[tokio::test]
async fn a_component_of_any_database_uses_the_built_in_store_and_ignored_settings_are_logged() {
    let redis = [
        ("redisHost", "localhost:6379"),
        ("redisPassword", ""),
        ("actorStateStore", "true"),
    ];
    let node = Setup::default()
        .resource("orders.yaml", &component("orders", "state.redis", &redis))
        .resource("carts.yaml", &component("carts", "state.in-memory", &[]))
        .start()
        .await;
    node.wait_log("redisHost, redisPassword", std::time::Duration::ZERO)
        .await;
    let warning = "carts (state.in-memory) keeps its values over a restart";
    node.wait_log(warning, std::time::Duration::ZERO).await;
    let components = node.metadata().await["components"].clone();
    let listed: Vec<_> = components
        .as_array()
        .expect("a list")
        .iter()
        .map(|one| (&one["name"], &one["type"]))
        .collect();
    assert_eq!(
        listed,
        [
            (&json!("carts"), &json!("state.in-memory")),
            (&json!("orders"), &json!("state.redis"))
        ]
    );
    for (n, store) in ["orders", "carts"].into_iter().enumerate() {
        node.post(&format!("/v1.0/state/{store}"))
            .json(&json!([{"key": "k", "value": n}]))
            .send()
            .await
            .expect_empty();
    }
    assert_eq!(
        node.get(&path("orders", "k"))
            .send()
            .await
            .expect(200)
            .text(),
        "0"
    );
    assert_eq!(
        node.get(&path("carts", "k"))
            .send()
            .await
            .expect(200)
            .text(),
        "1"
    );
    let other = node.get(&path("statestore", "k")).send().await;
    other.expect_error(
        400,
        "ERR_STATE_STORE_NOT_FOUND",
        "state store statestore is not found",
    );
}

#[tokio::test]
async fn a_store_that_is_scoped_to_other_apps_is_not_visible() {
    let scoped = component("orders", "state.redis", &[])
        .replace("{\"kind\"", "{\"scopes\":[\"other\"],\"kind\"");
    let node = Setup::default()
        .resource("orders.yaml", &scoped)
        .start()
        .await;
    let refused = node.get(&path("orders", "k")).send().await;
    refused.expect_error(
        500,
        "ERR_STATE_STORE_NOT_CONFIGURED",
        "state store orders is not configured",
    );
}

#[tokio::test]
async fn keys_are_stored_with_the_key_prefix_of_their_store() {
    let strategies = ["appid", "name", "namespace", "none", "shop"];
    let mut setup = Setup::default().env("NAMESPACE", "prod");
    for strategy in strategies {
        let settings = [("keyPrefix", strategy)];
        let store = component(&format!("by-{strategy}"), "state.azure.cosmosdb", &settings);
        setup = setup.resource(&format!("{strategy}.yaml"), &store);
    }
    let node = setup.start().await;
    for strategy in strategies {
        let url = format!("/v1.0/state/by-{strategy}");
        let metadata = json!({"partitionKey": if strategy == "shop" { "eu" } else { "" }});
        let item = json!([{"key": strategy, "value": {"by": strategy}, "metadata": metadata}]);
        node.post(&url).json(&item).send().await.expect_empty();
    }
    for (strategy, key) in [
        ("appid", "myapp||appid"),
        ("name", "by-name||name"),
        ("namespace", "prod.myapp||namespace"),
        ("none", "none"),
        ("shop", "shop||shop"),
    ] {
        for prefix in [key, &key[..key.len() - 1]] {
            let found = rows(&node, prefix).await;
            let [row] = &found[..] else {
                panic!("{prefix}: {found:?}")
            };
            assert_eq!(
                (&row["key"], &row["value"]),
                (&json!(key), &json!({"by": strategy}))
            );
            assert_eq!(
                (&row["store"], &row["stateKey"]),
                (&json!(format!("by-{strategy}")), &json!(strategy))
            );
            assert_eq!(
                row.get("partitionKey"),
                (strategy == "shop").then_some(&json!("eu"))
            );
        }
    }

    let all = rows(&node, "").await;
    let (mark, values) = all.split_first().expect("rows");
    assert_eq!(values.len(), strategies.len());
    assert_eq!(
        [&mark["store"], &mark["key"], &mark["value"]],
        ["@layout/by-shop", "shop||||partitionKey", "used"]
    );
}

/// daprd/state/http/encryption.go
#[tokio::test]
async fn a_store_with_an_encryption_key_encrypts_its_values() {
    let secrets = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(
        secrets.path(),
        json!({"state": {"key": "0f".repeat(32)}}).to_string(),
    )
    .expect("written");
    let file = secrets.path().display().to_string();
    let store = json!({
        "kind": "Component", "metadata": {"name": "vault"}, "auth": {"secretStore": "file"},
        "spec": {"type": "state.redis", "version": "v1", "metadata": [
            {"name": "primaryEncryptionKey", "secretKeyRef": {"name": "state:key", "key": "state:key"}},
        ]},
    });
    let mut node = Setup::default()
        .resource(
            "file.yaml",
            &component("file", "secretstores.local.file", &[("secretsFile", &file)]),
        )
        .resource("vault.yaml", &store.to_string())
        .start()
        .await;
    let item = json!([{"key": "k", "value": "nobody may read it"}]);
    node.post("/v1.0/state/vault")
        .json(&item)
        .send()
        .await
        .expect_empty();
    assert_eq!(
        node.get(&path("vault", "k"))
            .send()
            .await
            .expect(200)
            .json(),
        "nobody may read it"
    );
    let shown = rows(&node, "").await;
    assert_eq!(shown[0]["key"], "myapp||k");
    assert!(!shown[0].to_string().contains("nobody"), "{shown:?}");
    // A running node may delete a file after the test has listed it.
    node.kill();
    let mut directories = vec![node.data()];
    let mut files = 0;
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                directories.push(path);
            } else {
                let bytes = std::fs::read(&path).expect("a file");
                assert!(
                    !bytes.windows(6).any(|part| part == b"nobody"),
                    "{}",
                    path.display()
                );
                files += 1;
            }
        }
    }
    assert!(files > 0);
}
