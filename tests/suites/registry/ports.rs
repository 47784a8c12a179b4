//! What the registry's own ports have in common with the HTTP port, and what they have not.

use callboard_tests::http::request;
use callboard_tests::node::Setup;
use callboard_tests::ports;
use callboard_tests::registry::path;
use callboard_tests::tls::Authority;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

const ORIGIN: &str = "https://page.example";

#[tokio::test]
async fn both_ports_refuse_dns_rebinding() {
    let ports = [ports::free(), ports::free()];
    let _node = Setup::new("registry")
        .arg(format!("--registry-port={},{}", ports[0], ports[1]))
        .ready()
        .await;
    for port in ports {
        let asked = || request(([127, 0, 0, 1], port).into(), "GET", &path("microservices"));
        asked().send().await.expect(200);
        let host = format!("evil.example:{port}");
        asked()
            .header("host", &host)
            .header("x-forwarded-for", "1.2.3.4")
            .send()
            .await
            .expect(403);
    }
}

#[tokio::test]
async fn the_own_ports_compress_long_answers_and_know_the_allowed_origins() {
    let port = ports::free();
    let setup = Setup::new("registry").arg(format!("--registry-port={port}"));
    let node = setup
        .arg(format!("--allowed-origins={ORIGIN}"))
        .ready()
        .await;
    let own = ([127, 0, 0, 1], port).into();
    let service = json!({"service": {"serviceName": "stock", "description": "a".repeat(250)}});
    for version in 0..10 {
        let mut service = service.clone();
        service["service"]["version"] = format!("1.0.{version}").into();
        request(own, "POST", &path("microservices"))
            .json(&service)
            .send()
            .await
            .expect(200);
    }
    for address in [own, node.http()] {
        let asked = request(address, "GET", &path("microservices")).header("origin", ORIGIN);
        let packed = asked
            .header("accept-encoding", "gzip, deflate")
            .send()
            .await
            .expect(200);
        let plain = request(address, "GET", &path("microservices"))
            .send()
            .await
            .expect(200);
        assert_eq!(
            (
                packed.header("content-encoding"),
                plain.header("content-encoding")
            ),
            (Some("gzip"), None)
        );
        assert!(
            packed.body.len() < plain.body.len() / 2,
            "{} of {} bytes",
            packed.body.len(),
            plain.body.len()
        );
        assert_eq!(packed.header("access-control-allow-origin"), Some(ORIGIN));
        let preflight =
            request(address, "OPTIONS", &path("microservices")).header("origin", ORIGIN);
        let response = preflight
            .header("access-control-request-method", "PUT")
            .send()
            .await
            .expect(200);
        assert_eq!(response.header("access-control-allow-methods"), Some("PUT"));
    }
}

#[tokio::test]
async fn a_list_that_needs_too_much_memory_is_refused_and_names_the_limit() {
    let node = Setup::new("registry")
        .arg("--max-body-memory=8Mi")
        .ready()
        .await;
    let mut service =
        json!({"serviceName": "stock", "properties": {"text": "a".repeat(1_900_000)}});
    let mut last = String::new();
    for version in 0..5 {
        service["version"] = format!("1.0.{version}").into();
        let created = node
            .post(&path("microservices"))
            .json(&json!({"service": service}))
            .send()
            .await
            .expect(200);
        last = created.json()["serviceId"]
            .as_str()
            .expect("an id")
            .to_owned();
    }
    let refused = node.get(&path("microservices")).send().await.expect(500);
    assert!(
        refused.json()["errorCode"] == "500011" && refused.text().contains("--max-body-memory"),
        "{refused:?}"
    );
    node.get(&path(&format!("microservices/{last}")))
        .send()
        .await
        .expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_own_port_has_health_and_metrics_and_only_the_http_port_asks_for_the_api_token() {
    let port = ports::free();
    let setup = Setup::new("registry").arg(format!("--registry-port={port}"));
    let node = setup.env("DAPR_API_TOKEN", "secret").start().await;
    let (own, services) = (([127, 0, 0, 1], port).into(), path("microservices"));
    for page in ["/health", "/version", "/metrics", "/v1/health"] {
        let is_there =
            async || (request(own, "GET", page).send().await.status == 200).then_some(());
        eventually(TIMEOUT, page, is_there).await;
        let elsewhere = node
            .get(page)
            .header("dapr-api-token", "secret")
            .send()
            .await;
        assert_ne!(elsewhere.status, 200, "{page}");
    }
    request(own, "GET", &services).send().await.expect(200);
    node.get(&services)
        .header("dapr-api-token", "secret")
        .send()
        .await
        .expect(200);
    node.get(&services).send().await.expect(401);
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_certificate_both_ports_speak_tls_and_the_registry_says_so() {
    let (authority, ports) = (Authority::new("ours"), [ports::free(), ports::free()]);
    let setup = Setup::new("registry").arg(format!("--registry-port={},{}", ports[0], ports[1]));
    let (certificate, key) = authority.issue();
    let setup =
        [("cert", certificate), ("key", key)]
            .into_iter()
            .fold(setup, |setup, (name, text)| {
                let file = setup.home().join(name);
                std::fs::write(&file, text).expect("write a file");
                setup.arg(format!("--registry-tls-{name}={}", file.display()))
            });
    let _node = setup.ready().await;
    for port in ports {
        eventually(
            TIMEOUT,
            "the node is registered with an endpoint for TLS",
            async || {
                let health = authority.get(port, "localhost", "/health").await;
                health
                    .contains(&format!(":{}/?sslEnabled=true", ports[0]))
                    .then_some(())
            },
        )
        .await;
    }
}
