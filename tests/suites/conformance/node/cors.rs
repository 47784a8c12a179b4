//! CORS.

use callboard_tests::app::App;
use callboard_tests::http::request;
use callboard_tests::node::Setup;
use callboard_tests::ports;

use crate::stage::plain_stage;

const ORIGIN: &str = "https://page.example";

/// daprd/httpserver/corsdefault.go
#[tokio::test]
async fn without_origins_there_is_no_cors() {
    let node = &plain_stage().await.node;
    let preflight = node
        .request("OPTIONS", "/v1.0/metadata")
        .header("origin", ORIGIN);
    let response = preflight
        .header("access-control-request-method", "GET")
        .send()
        .await
        .expect(404);
    assert_eq!(response.header("access-control-allow-origin"), None);
    assert_eq!(response.header("vary"), None);
    // Dapr executes the request, and only the browser hides the response from the page.
    let response = node
        .get("/v1.0/metadata")
        .header("origin", ORIGIN)
        .send()
        .await
        .expect(403);
    assert_eq!(response.header("access-control-allow-origin"), None);
    assert!(
        response.text().contains("--allowed-origins"),
        "{}",
        response.text()
    );
    node.get("/v1.0/metadata")
        .header("origin", "http://localhost:8080")
        .send()
        .await
        .expect(200);
    node.get("/v1.0/metadata")
        .header("host", "evil.example")
        .send()
        .await
        .expect(403);
}

/// daprd/httpserver/corsallowall.go
#[tokio::test]
async fn a_star_allows_every_origin() {
    let node = Setup::default().arg("--allowed-origins=*").ready().await;
    let preflight = node
        .request("OPTIONS", "/v1.0/metadata")
        .header("origin", ORIGIN);
    let response = preflight
        .header("access-control-request-method", "PUT")
        .send()
        .await
        .expect(200);
    let allowed = response
        .header("access-control-allow-origin")
        .expect("the origin is allowed");
    assert!([ORIGIN, "*"].contains(&allowed));
    assert!(response.header("vary").is_some());
    assert!(
        response
            .header("access-control-allow-methods")
            .is_some_and(|methods| methods.contains("PUT"))
    );
    let response = node
        .get("/v1.0/metadata")
        .header("origin", ORIGIN)
        .send()
        .await
        .expect(200);
    assert!(response.header("access-control-allow-origin").is_some());
}

/// dapr.md 0.1
#[tokio::test]
async fn a_list_allows_exactly_its_origins() {
    let node = Setup::default()
        .arg(format!("--allowed-origins={ORIGIN},https://other.example"))
        .ready()
        .await;
    for (origin, allowed) in [
        (ORIGIN, true),
        ("https://other.example", true),
        ("https://evil.example", false),
    ] {
        for method in ["HEAD", "GET", "POST", "PUT", "PATCH", "DELETE"] {
            let request = node
                .request("OPTIONS", "/v1.0/metadata")
                .header("origin", origin);
            let request = request
                .header("access-control-request-method", method)
                .header("access-control-request-headers", "x-any");
            let response = request.send().await.expect(200);
            assert_eq!(
                response.header("access-control-allow-origin"),
                allowed.then_some(origin),
                "{origin} {method}"
            );
            assert!(response.header("vary").is_some());
        }
    }
}

/// daprd/httpserver/corsdefaultapitoken.go; dapr.md 0.1
#[tokio::test]
async fn a_preflight_needs_no_token_with_cors_and_is_401_without() {
    let preflight = |node: &callboard_tests::node::Node| {
        let request = node
            .request("OPTIONS", "/v1.0/metadata")
            .header("origin", ORIGIN);
        request
            .header("access-control-request-method", "GET")
            .send()
    };
    let without = Setup::default()
        .env("DAPR_API_TOKEN", "secret")
        .ready()
        .await;
    preflight(&without).await.expect(401);
    let with = Setup::default()
        .env("DAPR_API_TOKEN", "secret")
        .arg("--allowed-origins=*")
        .ready()
        .await;
    preflight(&with).await.expect(200);
    with.get("/v1.0/metadata")
        .header("origin", ORIGIN)
        .send()
        .await
        .expect(401);
}

/// If the name of a page's site resolves to this machine, the browser lets the page read the
/// answers.
#[tokio::test]
async fn a_foreign_page_reads_no_metrics_and_no_metadata_of_other_ports_but_monitoring_does() {
    let public = ports::free();
    let node = Setup::default()
        .arg(format!("--dapr-public-port={public}"))
        .ready()
        .await;
    for (to, path) in [
        (node.metrics(), "/metrics"),
        (([127, 0, 0, 1], public).into(), "/v1.0/metadata"),
    ] {
        let ask = |host: &str| request(to, "GET", path).header("host", host);
        ask("node.monitoring.svc:9090").send().await.expect(200);
        ask("10.0.0.7:9090")
            .header("accept-language", "en")
            .send()
            .await
            .expect(200);
        ask("localhost:9090")
            .header("accept-language", "en")
            .send()
            .await
            .expect(200);
        let refused = ask("evil.example:9090")
            .header("accept-language", "en")
            .send()
            .await
            .expect(403);
        assert!(
            refused.text().contains("--allowed-hosts"),
            "{}",
            refused.text()
        );
    }
}

/// A user clicks a link on another web site, and the browser sends a GET to the node. The node
/// answers requests that only read its own data, and refuses those that would run a method of an
/// app or an actor.
#[tokio::test]
async fn a_link_of_another_site_runs_no_method() {
    let app = App::hosting(&["cat"]).await;
    app.respond_with("/pay", 200, "");
    let node = Setup::default().app(&app).ready().await;
    let follow = |path: &str| {
        let request = node
            .get(path)
            .header("sec-fetch-site", "cross-site")
            .header("sec-fetch-user", "?1");
        request.header("sec-fetch-dest", "document").send()
    };
    follow("/v1.0/metadata").await.expect(200);
    for path in [
        "/v1.0/invoke/myapp/method/pay",
        "/v1.0/actors/cat/felix/method/pay",
    ] {
        follow(path).await.expect(403);
    }
    assert_eq!(app.count("/pay") + app.count("/actors/"), 0);
}
