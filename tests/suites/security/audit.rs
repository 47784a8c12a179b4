//! The audit log has each change of an operator with its outcome, at every log level.

use std::net::SocketAddr;

use callboard_admin::AdminRoute;
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup};
use serde_json::Value;

const ENDED: &str = "a change has ended";

/// Returns the setup of a node that requires tokens, and logs as little as it can.
fn quiet_setup() -> Setup {
    Setup::new("shop")
        .env("DAPR_API_TOKEN", "of-the-app")
        .env("CALLBOARD_LOG", "off,audit=off")
}

/// Returns the lines of a JSON audit log that have this message.
fn audit_lines(node: &Node, message: &str) -> Vec<Value> {
    node.log()
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|line| line["scope"] == "audit" && line["msg"] == message)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_changing_route_is_logged_with_its_status_and_without_secrets() {
    let node = quiet_setup().arg("--log-as-json").ready().await;
    let token = node.token("operator").expect("a token");

    let changes = AdminRoute::ALL.iter().filter(|route| route.rules().audited);
    let mut requests: Vec<_> = changes
        .map(|route| {
            (
                route.method().to_string(),
                format!("/cluster/v1/{}", route.path()),
            )
        })
        .collect();
    requests.push(("DELETE".to_owned(), "/v1/o/callboard/apis/none".to_owned()));

    let mut expected = Vec::new();
    for (method, path) in &requests {
        // The unknown parameter keeps the request from changing anything.
        let response = request(node.http(), method, &format!("{path}?password=hunter2"))
            .header("dapr-api-token", &token)
            .send()
            .await;
        expected.push((
            Value::from(format!("{method} {path}")),
            Value::from(response.status),
        ));
    }

    // A line is written before its response is sent.
    let ended = audit_lines(&node, ENDED);
    let logged: Vec<_> = ended
        .iter()
        .map(|line| (line["request"].clone(), line["status"].clone()))
        .collect();
    assert_eq!(logged, expected);
    assert!(ended.iter().all(|line| line["token"] == "operator"));
    assert_eq!(
        audit_lines(&node, "an operator asks for a change").len(),
        expected.len()
    );

    let log = node.log();
    assert!(!log.contains("hunter2") && !log.contains(&token), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_forges_no_line_and_refusals_do_not_flood_the_log() {
    let node = quiet_setup().ready().await;

    for _ in 0..50 {
        request(node.http(), "POST", "/cluster/v1/drain")
            .send()
            .await
            .expect(401);
    }
    let mut rotation = node.client_command(&["token", "--operator", "--rotate"]);
    let output = rotation.env("USER", "ann\nforged\u{1b}[2J").output();
    assert!(output.expect("it runs").status.success());

    let log = node.log();
    assert!(
        !log.contains("\nforged") && !log.contains("\u{1b}[2J"),
        "{log}"
    );
    let lines = |text: &str| {
        let audit = log.lines().filter(|line| line.contains(" scope=audit "));
        audit.filter(|line| line.contains(text)).count()
    };
    assert_eq!(lines("status=204"), 1, "{log}");
    // A slow machine may pass the interval between two lines.
    assert!((1..5).contains(&lines("status=401")), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_and_a_refused_form_of_the_console_are_logged() {
    let node = quiet_setup().arg("--log-as-json").ready().await;
    let entry = node
        .get("/cluster/v1/console")
        .send()
        .await
        .expect(200)
        .json();
    let port = u16::try_from(entry["port"].as_u64().expect("a port")).expect("a port");
    let console = SocketAddr::new(node.http().ip(), port);
    let token = node.token("operator").expect("a token");

    let login_page = request(console, "GET", "/").send().await.text();
    let (_, rest) = login_page
        .split_once(r#"name="page-token" content=""#)
        .expect("a page token");
    let (page_token, _) = rest.split_once('"').expect("its end");
    let form = || {
        request(console, "POST", "/do/delete-actor?type=Cart&id=ann")
            .body(format!("page-token={page_token}"))
    };
    form().send().await.expect(401);
    form()
        .header("dapr-api-token", &token)
        .send()
        .await
        .expect(200);

    assert_eq!(audit_lines(&node, "refused a change")[0]["port"], "console");
    let ended = &audit_lines(&node, ENDED)[0];
    assert_eq!(ended["port"], "console");
    assert_eq!(
        ended["request"],
        "DELETE /cluster/v1/actor?type=Cart&id=ann"
    );
}
