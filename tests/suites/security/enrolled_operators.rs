//! An operator lists, watches and revokes enrolled gateways, and never works through one.

use std::net::SocketAddr;

use callboard_admin::AdminRoute;
use callboard_tests::app::App;
use callboard_tests::enrolment;
use callboard_tests::http::request;
use callboard_tests::ingress::write_proxy;
use callboard_tests::node::Node;
use callboard_tests::ports;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::Value;

/// Runs a command that must succeed, and returns its output.
fn output_of(node: &Node, args: &[&str]) -> String {
    let output = node.run_command(args);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs a command that must fail, and returns its error.
fn error_of(node: &Node, args: &[&str]) -> String {
    let output = node.run_command(args);
    assert!(!output.status.success(), "{args:?} has succeeded");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

async fn read(storage: &Node, route: &str) -> Value {
    let response = storage.get(&format!("/cluster/v1/{route}")).send().await;
    response.expect(200).json()
}

async fn wait_for_gateways(storage: &Node, count: usize) {
    eventually(TIMEOUT, "the gateways are registered", async || {
        let list = read(storage, "enrolment").await;
        (list["gateways"].as_array()?.len() == count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_printed_once_and_is_listed_and_revoked_by_its_id() {
    let storage = enrolment::storage_setup().ready().await;
    let make = [
        "token",
        "--app=edge",
        "--namespace=prod",
        "--ingress",
        "--valid-for=2d",
    ];

    let output = storage.run_command(&make);
    let token = String::from_utf8_lossy(&output.stdout);
    assert!(token.starts_with("callboard-gateway-") && token.lines().count() == 1);
    let list = read(&storage, "enrolment").await;
    let identity = &list["tokens"][0]["identity"];
    let proof = identity["proof"].as_str().expect("an id");
    assert_eq!(identity["role"], "ingress");
    assert!(String::from_utf8_lossy(&output.stderr).contains(proof));

    let listed = output_of(&storage, &["enrolments"]);
    assert!(listed.contains(proof), "{listed}");
    for text in [listed, storage.log()] {
        assert!(!text.contains(token.trim()), "{text}");
    }

    assert!(error_of(&storage, &["revoke", "--proof", &proof[..8]]).contains("16 hexadecimal"));
    output_of(&storage, &["revoke", "--proof", proof]);
    let list = read(&storage, "enrolment").await;
    assert_eq!(list["revoked"][0]["proof"], proof);
    assert!(list["tokens"][0].is_null(), "{list}");

    for args in [
        &["token", "--app=edge"][..],
        &["token", "--ingress", "--rotate"],
        &["token", "--app=edge", "--namespace=prod", "--valid-for=0s"],
        &["revoke"],
        &["revoke", "--app=edge"],
    ] {
        error_of(&storage, args);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_takes_all_gateways_of_a_proof_and_never_a_namesake() {
    let storage = enrolment::storage_setup().ready().await;
    let token = enrolment::sidecar_token(&storage, "dev", "blog").await;
    let blog = |name: &str| {
        enrolment::with_token(&storage, "dev", "blog", &token).arg(format!("--node-name={name}"))
    };
    let bank = enrolment::sidecar(&storage, "prod", "bank").await;
    let _gateways = tokio::join!(
        bank.arg("--node-name=bank").ready(),
        blog("bank").ready(),
        blog("blog-2").ready()
    );
    wait_for_gateways(&storage, 3).await;

    let ambiguous = error_of(&storage, &["revoke", "bank"]);
    assert!(ambiguous.contains("sidecar of prod/bank"), "{ambiguous}");
    assert!(ambiguous.contains("sidecar of dev/blog"), "{ambiguous}");
    let status = read(&storage, "status").await;
    let storage_id = status["node"]["id"].as_str().expect("an id");
    assert!(error_of(&storage, &["revoke", storage_id]).contains("callboard help mtls"));
    assert_eq!(read(&storage, "status").await["nodes"]["revoked"], 0);

    let revoked = output_of(&storage, &["revoke", "blog-2"]);
    assert!(
        revoked.contains("blog-2") && revoked.contains("bank@"),
        "{revoked}"
    );
    assert!(!revoked.contains("prod"), "{revoked}");
    let nodes = output_of(&storage, &["nodes"]);
    assert_eq!(nodes.matches("revoked sidecar").count(), 2, "{nodes}");
    assert_eq!(nodes.matches("enrolled sidecar").count(), 1, "{nodes}");

    error_of(&storage, &["revoke", "--app=bank", "--namespace=dev"]);
    let revoked = output_of(&storage, &["revoke", "--app=bank", "--namespace=prod"]);
    assert!(revoked.contains("prod"), "{revoked}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_enrolled_gateway_serves_no_operator_and_the_commands_avoid_it() {
    let storage = enrolment::storage_setup().ready().await;
    let console_port = ports::free();
    let blog = enrolment::sidecar(&storage, "dev", "blog").await;
    let blog = blog
        .arg(format!("--console-port={console_port}"))
        .ready()
        .await;

    let routes = AdminRoute::ALL
        .iter()
        .filter(|route| **route != AdminRoute::CheckReady)
        .map(|route| {
            let path = route.path().replace(['{', '}'], "");
            (
                blog.http(),
                route.method().to_string(),
                format!("/cluster/v1/{path}"),
            )
        });
    let others = [
        (blog.http(), "/v1/o/callboard/apis"),
        (SocketAddr::new(blog.http().ip(), console_port), "/"),
    ];
    let others = others.map(|(address, path)| (address, "GET".to_owned(), path.to_owned()));
    for (address, method, path) in routes.chain(others) {
        let refusal = request(address, &method, &path)
            .send()
            .await
            .expect(403)
            .text();
        assert!(refusal.contains("use a storage node"), "{path}: {refusal}");
    }

    eventually(TIMEOUT, "the gateway is ready", async || {
        let ready = request(blog.http(), "GET", "/cluster/v1/ready")
            .send()
            .await;
        (ready.status == 204).then_some(())
    })
    .await;

    // The command refuses by itself. It has not got this from the node, with a status.
    let error = error_of(&blog, &["status"]);
    assert!(
        error.contains("is an enrolled gateway") && !error.contains("403"),
        "{error}"
    );
    assert!(output_of(&blog, &["list"]).contains("blog"));
    assert!(!storage.log().contains("refused a message"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_sees_the_apps_calls_and_traces_of_enrolled_sidecars() {
    let storage = enrolment::storage_setup().ready().await;
    let app = App::hosting(&["Account"]).await;
    app.respond_with("/actors/Account/ann/method/fail", 500, "");
    let bank = enrolment::sidecar(&storage, "prod", "bank").await;
    let bank = bank.app(&app).ready().await;
    wait_for_gateways(&storage, 1).await;
    bank.call("Account", "ann", "deposit").await.expect(200);
    bank.call("Account", "ann", "fail").await;

    let apps = read(&storage, "apps").await.to_string();
    assert!(apps.contains(r#""id":"bank""#), "{apps}");
    assert_eq!(read(&storage, "app?id=bank").await["namespace"], "prod");
    for route in ["stats?namespace=prod", "stats?type=Account"] {
        assert_eq!(
            read(&storage, route).await["types"][0]["app"],
            "bank",
            "{route}"
        );
    }

    let failed = read(&storage, "traces?only=failed&type=Account").await;
    let trace = failed["calls"][0]["trace"].as_str().expect("a failed call");
    let steps = read(&storage, &format!("traces/{trace}")).await.to_string();
    for kind in ["call", "mailbox", "turn"] {
        assert!(steps.contains(&format!(r#""kind":"{kind}""#)), "{steps}");
    }

    for node in [&storage, &bank] {
        let log = node.log();
        assert!(!log.contains("refused a message"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storage_node_lists_and_traces_the_proxies_of_an_enrolled_ingress() {
    let directory = tempfile::TempDir::new().expect("make a folder");
    let assign = "<AssignMessage name='AM'><AssignVariable><Name>colour</Name>\
                  <Value>ultramarine</Value></AssignVariable></AssignMessage>";
    let endpoint = "<PreFlow><Request><Step><Name>AM</Name></Step></Request></PreFlow>\
                    <RouteRule name='r'/>";
    write_proxy(directory.path(), "paint", endpoint, &[("AM", assign)]);

    let storage = enrolment::storage_setup().ready().await;
    let port = ports::free();
    let edge = enrolment::ingress(&storage, "edge").await;
    let edge = edge
        .arg("--node-name=edge")
        .arg(format!("--ingress-port={port}"))
        .arg(format!("--proxies-path={}", directory.path().display()))
        .ready()
        .await;

    eventually(TIMEOUT, "the storage node lists the proxy", async || {
        let list = read(&storage, "proxies").await;
        (list["ingress"] == "edge" && list["proxies"][0]["name"] == "paint").then_some(())
    })
    .await;
    let unknown = error_of(&storage, &["proxies", "trace", "other"]);
    assert!(
        unknown.contains("serves no proxy or route other"),
        "{unknown}"
    );
    // This wait is longer than that for the response to an ordinary query.
    let idle = error_of(&storage, &["proxies", "trace", "paint", "--wait=2"]);
    assert!(idle.contains("no request came"), "{idle}");

    let address = SocketAddr::new(edge.http().ip(), port);
    let requests = eventually(TIMEOUT, "a request is traced", async || {
        request(address, "GET", "/paint").send().await.expect(200);
        None::<()>
    });
    let trace = tokio::select! {
        trace = read(&storage, "proxies/paint/trace") => trace,
        () = requests => unreachable!("the requests go on until the trace arrives"),
    };
    assert_eq!(trace["steps"][0]["step"], "AM", "{trace}");
    assert!(trace.to_string().contains("ultramarine"), "{trace}");

    for node in [&storage, &edge] {
        let log = node.log();
        assert!(!log.contains("refused a message"), "{log}");
    }
}
