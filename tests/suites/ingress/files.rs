//! Bundles and environment files as people save them.

use std::fs;

use callboard_tests::app::App;
use callboard_tests::ingress::IngressNode;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

const ENDPOINT: &str = "<ProxyEndpoint name='default'>\
    <PreFlow><Response><Step><Name>Answer</Name></Step></Response></PreFlow>\
    <HTTPProxyConnection><BasePath>/cafe</BasePath></HTTPProxyConnection>\
    <RouteRule name='none'/></ProxyEndpoint>";
const LATIN_POLICY: &[u8] =
    b"<AssignMessage name='Answer'>\r\n<Set><Payload>Caf\xe9</Payload></Set></AssignMessage>";

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_is_read_in_its_declared_encoding_or_refused() {
    let directory = tempfile::tempdir().unwrap();
    let bundle = directory.path().join("cafe/apiproxy");
    for part in ["proxies", "policies"] {
        fs::create_dir_all(bundle.join(part)).unwrap();
    }
    fs::write(bundle.join("proxies/default.xml"), ENDPOINT).unwrap();
    let ingress = IngressNode::start(&json!({}), |setup| setup).await;
    let deploy = |declaration: &[u8]| {
        let policy = [declaration, LATIN_POLICY].concat();
        fs::write(bundle.join("policies/Answer.XML"), policy).unwrap();
        ingress
            .node
            .run_command(&["proxies", "deploy", bundle.to_str().unwrap()])
    };

    let refused = deploy(b"");
    let text = String::from_utf8([refused.stdout, refused.stderr].concat()).unwrap();
    assert!(!refused.status.success());
    assert!(
        text.contains("Answer.XML") && text.contains("line 2 is not valid UTF-8"),
        "{text}"
    );

    assert!(
        deploy(b"<?xml version='1.0' encoding='ISO-8859-1'?>")
            .status
            .success()
    );
    let response = eventually(TIMEOUT, "the proxy is served", async || {
        Some(ingress.get("/cafe").send().await).filter(|response| response.status == 200)
    });
    assert_eq!(response.await.text(), "Café");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_in_a_wrong_encoding_leaves_its_path_to_no_other_route() {
    let directory = tempfile::tempdir().unwrap();
    let proxies = directory.path().join("cafe/apiproxy/proxies");
    fs::create_dir_all(&proxies).unwrap();
    fs::write(
        proxies.join("default.xml"),
        [ENDPOINT.as_bytes(), b"<!-- Caf\xe9 -->"].concat(),
    )
    .unwrap();
    let app = App::plain().await;
    app.respond_with("/", 200, "open");

    let flag = format!("--proxies-path={}", directory.path().display());
    let routes = json!({"routes": {"/": "app:edge"}});
    let ingress = IngressNode::start(&routes, |setup| setup.app(&app).arg(flag)).await;

    ingress.get("/tea").send().await.expect(200);
    ingress.get("/cafe").send().await.expect(404);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_environment_file_that_is_empty_for_a_moment_keeps_its_routes() {
    let app = App::plain().await;
    app.respond_with("/", 200, "open");
    let routes = json!({"routes": {"/shop": "app:edge"}});
    let ingress = IngressNode::start(&routes, |setup| setup.app(&app)).await;
    let until_status = async |status: u16| {
        eventually(TIMEOUT, "the status of the route", async || {
            (ingress.get("/shop/a").send().await.status == status).then_some(())
        })
        .await;
    };
    until_status(200).await;

    let file = ingress.environment_file();
    fs::write(&file, "").unwrap();
    eventually(TIMEOUT, "the problem", async || {
        ingress.node.find_problem("ingress-degraded").await
    })
    .await;
    ingress.node.wait_log("the file is empty", TIMEOUT).await;
    ingress.get("/shop/a").send().await.expect(200);

    let upload = ["proxies", "environment", file.to_str().unwrap()];
    assert!(!ingress.node.run_command(&upload).status.success());

    // `{}` as PowerShell saves it.
    fs::write(file, b"\xff\xfe{\0}\0\r\0\n\0").unwrap();
    until_status(404).await;
}
