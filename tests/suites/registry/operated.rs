//! What clients of Nacos see after the commands of an operator.

use std::io::Write;

use callboard_tests::nacos::{NacosClient, free_port};
use callboard_tests::node::{Node, Setup};
use serde_json::{Value, json};
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

async fn start(port: u16) -> Node {
    Setup::new("registry")
        .arg(format!("--nacos-port={port}"))
        .ready()
        .await
}

/// Returns the output of a command, or its error.
fn run(node: &Node, line: &str) -> Result<String, String> {
    let output = node.run_command(&line.split(' ').collect::<Vec<_>>());
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(String::from_utf8(output.stderr).unwrap())
    }
}

#[tokio::test]
async fn clients_read_imported_and_edited_configurations_with_their_types() {
    let mut zip = ZipWriter::new(tempfile::NamedTempFile::new().unwrap());
    for path in ["DEFAULT_GROUP/shop.yml", "a:b/shop.yml", "no-group"] {
        zip.start_file(path, SimpleFileOptions::default()).unwrap();
        zip.write_all(b"[1]").unwrap();
    }
    let export = zip.finish().unwrap();

    let port = free_port();
    let node = start(port).await;
    let import = |flags| run(&node, &format!("import {}{flags}", export.path().display()));
    let read = async |tenant: &str, group: &str| {
        let query = json!({"tenant": tenant, "group": group, "dataId": "shop.yml"});
        let found = NacosClient::connect(port)
            .await
            .request("ConfigQuery", query)
            .await;
        json!([found["content"], found["contentType"]])
    };

    assert!(import("").unwrap_err().contains("--skip-unreadable"));
    import(" --skip-unreadable --dry-run").unwrap();
    import(" --skip-unreadable --namespace dev").unwrap();
    assert_eq!(read("dev", "a:b").await, json!(["[1]", "yaml"]));
    assert_eq!(
        run(&node, "config get --kie --domain public --json")
            .unwrap()
            .trim(),
        "[]"
    );

    run(&node, "config set shop.yml [2] --kie --domain public").unwrap();
    let error = run(&node, "config set shop.yml [3 --kie").unwrap_err();
    assert!(error.contains("invalid YAML"), "{error}");
    run(
        &node,
        "config set shop.yml [4] --kie --domain public --project default",
    )
    .unwrap_err();
    assert!(import(" --skip-unreadable").unwrap().contains("Kept 1"));
    assert_eq!(read("public", "").await, json!(["[2]", "yaml"]));

    import(" --skip-unreadable --overwrite").unwrap();
    assert_eq!(
        run(&node, "config get shop.yml --kie --domain public").unwrap(),
        "[1]\n"
    );
}

#[tokio::test]
async fn an_instance_stays_offline_over_a_restart_of_its_node() {
    let port = free_port();
    let mut node = start(port).await;
    let register = async || {
        let instance = json!({"ip": "10.0.0.1", "port": 80});
        let body =
            json!({"serviceName": "stock", "type": "registerInstance", "instance": instance});
        let mut client = NacosClient::connect(port).await;
        client.request_ok("Instance", body).await;
        client
    };
    let hosts = |message: Value| message["serviceInfo"]["hosts"].as_array().unwrap().len();

    let _first_connection = register().await;
    run(&node, "instances offline 10.0.0.1:81").unwrap_err();
    run(&node, "instances offline 10.0.0.1:80").unwrap();
    node.restart_ready().await;

    let mut client = register().await;
    let subscription = json!({"serviceName": "stock", "subscribe": true});
    assert_eq!(
        hosts(client.request_ok("SubscribeService", subscription).await),
        0
    );
    assert!(run(&node, "instances stock").unwrap().contains("OFFLINE"));

    run(
        &node,
        "instances online 10.0.0.1:80 --service stock --domain public",
    )
    .unwrap();
    while hosts(client.next_push().await.expect("the stream is open")) == 0 {}
}
