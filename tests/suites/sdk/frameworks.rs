//! Plain apps of real frameworks appear in the catalogue with their true names. They upload no
//! contract, and their nodes have no flag for one. Only `make sdk-all` runs these tests.

use std::process::Command;

use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::wait::eventually;

use super::registry::{PYTHON, ends_with};
use super::{Kit, SPOKEN_WITHIN, class_path, python, python_of};

/// A directory with the classes of `tests/sdk/registry/spring` and, in `lib`, everything they need.
const SPRING: &str = "CALLBOARD_SDK_SPRING";

#[tokio::test]
#[ignore = "needs Java and Python packages: run by `make sdk-all`"]
async fn a_spring_boot_app_is_shown_with_its_classes_methods_and_types() {
    shows_stock("", &[], Setup::new("stock")).await;
}

#[tokio::test]
#[ignore = "needs Java and Python packages: run by `make sdk-all`"]
async fn a_spring_boot_app_may_have_a_context_path_and_a_management_port() {
    let context = "--server.servlet.context-path=/shop";
    let setup = || Setup::new("stock").arg("--app-metadata=context-path=/shop");
    shows_stock("/shop", &[context], setup()).await;
    let port = ports::free();
    let settings = [
        context,
        "--management.server.address=127.0.0.1",
        &format!("--management.server.port={port}"),
    ];
    shows_stock(
        "/shop",
        &settings,
        setup().arg(format!("--app-metadata=management.port={port}")),
    )
    .await;
}

/// Runs the Spring Boot app with these settings, and checks its methods.
async fn shows_stock(context_path: &str, settings: &[&str], setup: Setup) {
    let port = ports::free();
    let classes = class_path(SPRING, "org.springframework.boot");
    let listen = format!("--server.port={port}");
    let expose = "--management.endpoints.web.exposure.include=mappings";
    let java: &[&str] = &[
        "java",
        "-cp",
        &classes,
        "shop.StockController",
        "--server.address=127.0.0.1",
        &listen,
        expose,
    ];
    let node = setup
        .app_at(([127, 0, 0, 1], port).into())
        .command(&[java, settings].concat())
        .start()
        .await;
    let expected = [
        "GET /stock/items: java.util.List shop.StockController.search(String name, int limit)",
        "GET /stock/items/{id}: shop.StockController$Item shop.StockController.find(long id)",
        "PUT /stock/items/{id}: boolean shop.StockController.rename(long id, String name)",
        "DELETE /stock/items/{id}: void shop.StockController.remove(long id)",
        "ALL /stock/ping: String shop.StockController.ping()",
    ];
    assert_eq!(
        methods(&node, node.app_id()).await,
        expected.map(|line| line.replace(" /", &format!(" {context_path}/")))
    );
}

#[tokio::test]
#[ignore = "needs Python packages: run by `make sdk-all`"]
async fn a_fastapi_app_is_shown_with_the_names_of_its_functions() {
    let (port, directory) = (ports::free(), Kit::source("registry/python", ""));
    let command: &[&str] = &[
        &python(),
        "-B",
        "-m",
        "uvicorn",
        "--app-dir",
        &directory,
        "--port",
        &port.to_string(),
        "orders:app",
    ];
    let node = Setup::new("orders")
        .app_at(([127, 0, 0, 1], port).into())
        .command(command)
        .start()
        .await;
    let expected = [
        "GET /orders: java.util.List<Order> .list_orders()",
        "GET /orders/{order_id}: Order .read_order(Integer order_id, String note)",
        "DELETE /orders/{order_id}: Boolean .cancel_order(Integer order_id)",
    ];
    assert_eq!(methods(&node, node.app_id()).await, expected);
}

/// As [`read_methods`], when the node knows all names.
pub async fn methods(node: &Node, service: &str) -> Vec<String> {
    let detail =
        format!("/pop/v1/sam/service/describeAppServiceDetail?AppId=default&ServiceName={service}");
    // On a busy machine, springdoc needs longer for its first response than the node waits.
    eventually(
        SPOKEN_WITHIN,
        "the app has told the names of its parameters",
        async || {
            let response = node.get(&detail).try_send().await.ok()?;
            (response.status == 200
                && !["arg0", "Warnings"]
                    .iter()
                    .any(|lack| response.text().contains(lack)))
            .then_some(())
        },
    )
    .await;
    read_methods(node, service).await
}

/// The methods of a service, one on each line, as the package of Alibaba Cloud reads them.
pub async fn read_methods(node: &Node, service: &str) -> Vec<String> {
    let home = tempfile::tempdir().expect("make a folder");
    let mut command = Command::new(python_of(PYTHON, "alibabacloud_sae20190506"));
    command
        .arg("-B")
        .arg(Kit::source("registry/python", "service_methods.py"));
    command
        .arg(node.http().to_string())
        .args(["default", service]);
    let mut reader = Process::start(&mut command, &home.path().join("log"));
    ends_with(&mut reader, "the client is content").await;
    reader
        .log()
        .lines()
        .filter_map(|line| line.strip_prefix("method "))
        .map(str::to_owned)
        .collect()
}
