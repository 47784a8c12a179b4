//! Invocation of targets outside the cluster: a URL in place of the target, and HTTPEndpoint
//! resources.

use std::time::Duration;

use bytes::Bytes;
use callboard_tests::app::{App, Reply};
use callboard_tests::node::Setup;
use callboard_tests::time_limit;
use callboard_tests::tls::Authority;

use crate::stage::node_without_app;

fn endpoint(name: &str, spec: &str) -> String {
    format!(
        "apiVersion: dapr.io/v1alpha1\nkind: HTTPEndpoint\nmetadata:\n  name: {name}\nspec:\n{spec}"
    )
}

async fn outside() -> App {
    let outside = App::plain().await;
    outside.on("/", async |call| {
        Reply::ok().body(format!("{}|{}", call.path, call.query.unwrap_or_default()))
    });
    outside
}

/// daprd/serviceinvocation/http/httpendpoints.go: the URL form; dapr.md 1.1, 1.11
#[tokio::test]
async fn a_url_in_the_targets_place_is_called_directly() {
    let outside = outside().await;
    let node = node_without_app().await;
    let port = outside.port();
    for target in [
        format!("http://localhost:{port}"),
        format!("http://127.0.0.1:{port}"),
        format!("http:%2F%2F127.0.0.1:{port}"),
        format!("http%3A%2F%2F127.0.0.1%3A{port}"),
    ] {
        let response = node
            .get(&format!("/v1.0/invoke/{target}/method/hello/x?a=1"))
            .send()
            .await;
        assert_eq!(response.status, 200, "{target}: {}", response.text());
        assert_eq!(response.text(), "/hello/x|a=1", "{target}");
    }
    let response = node
        .get("/hello")
        .header("dapr-app-id", &format!("http://127.0.0.1:{port}"))
        .send()
        .await
        .expect(200);
    assert_eq!(response.text(), "/hello|");
    for call in outside.calls() {
        for name in [
            "dapr-caller-app-id",
            "dapr-callee-app-id",
            "x-forwarded-for",
            "x-forwarded-host",
            "forwarded",
            "dapr-app-id",
        ] {
            assert_eq!(call.header(name), None, "{name} went outside");
        }
    }
}

/// dapr.md 1.5: the URL form does not follow redirects. daprd/serviceinvocation/http/redirect.go: a
/// client that follows them reaches the target.
#[tokio::test]
async fn a_redirect_of_a_url_target_is_the_callers_to_follow() {
    let outside = App::plain().await;
    let goal = format!("http://127.0.0.1:{}/goal", outside.port());
    let to = goal.clone();
    outside.on("/start", move |_| {
        let reply = Reply::status(301).header("location", &to);
        async { reply }
    });
    outside.respond_with("/goal", 200, "arrived");
    let node = node_without_app().await;
    let response = node
        .get(&format!(
            "/v1.0/invoke/http://127.0.0.1:{}/method/start",
            outside.port()
        ))
        .send()
        .await
        .expect(301);
    assert_eq!(response.header("location"), Some(goal.as_str()));
    assert_eq!(outside.count("/goal"), 0);
    let followed = callboard_tests::http::request(outside.address, "GET", "/goal")
        .send()
        .await
        .expect(200);
    assert_eq!(followed.text(), "arrived");
}

/// daprd/serviceinvocation/http/httpendpoints.go: the named form; dapr.md 1.11
#[tokio::test]
async fn a_named_endpoint_is_called_with_its_headers_and_listed_in_metadata() {
    let outside = outside().await;
    outside.on("/base/moved", async |_| {
        Reply::status(302).header("location", "/base/goal")
    });
    let spec = format!(
        "  baseUrl: http://127.0.0.1:{}/base\n  headers:\n  - name: x-own\n    value: set\n  - name: X-Kept\n    value: over\n",
        outside.port()
    );
    let node = Setup::default()
        .resource("one.yaml", &endpoint("shop", &spec))
        .resource(
            "two.yaml",
            &endpoint("bank", "  baseUrl: http://127.0.0.1:1\n"),
        )
        .ready()
        .await;
    let metadata = node.metadata().await;
    let mut names: Vec<_> = metadata["httpEndpoints"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|one| one["name"].as_str().expect("a name"))
        .collect();
    names.sort_unstable();
    assert_eq!(names, ["bank", "shop"]);
    let response = node
        .post("/v1.0/invoke/shop/method/hello?a=1")
        .header("x-kept", "mine")
        .body("b")
        .send()
        .await
        .expect(200);
    assert_eq!(response.text(), "/base/hello|a=1");
    let call = outside.calls_to("/base/hello").pop().expect("a call");
    assert_eq!(call.header("x-own"), Some("set"));
    assert_eq!(call.header("x-kept"), Some("over"));
    assert_eq!(call.header("dapr-caller-app-id"), None);
    // Its own client follows redirects.
    assert_eq!(
        node.get("/v1.0/invoke/shop/method/moved")
            .send()
            .await
            .expect(200)
            .text(),
        "/base/goal|"
    );
    let begun = std::time::Instant::now();
    node.get("/v1.0/invoke/bank/method/hello")
        .send()
        .await
        .expect_error(
            500,
            "ERR_DIRECT_INVOKE",
            "failed to invoke, id: bank, err: ",
        );
    time_limit::check(
        "a refused connection is not retried",
        begun.elapsed(),
        Duration::from_secs(3),
    );
}

#[tokio::test]
async fn the_headers_of_an_endpoint_follow_a_redirect_only_within_its_origin() {
    let (shop, other) = (outside().await, outside().await);
    let away = format!("http://127.0.0.1:{}/goal", other.port());
    for (path, location) in [("/start", "/next".to_owned()), ("/next", away)] {
        shop.on(path, move |_| {
            let reply = Reply::status(302).header("location", &location);
            async { reply }
        });
    }
    let spec = format!(
        "  baseUrl: http://127.0.0.1:{}\n  headers:\n  - name: X-Api-Key\n    value: secret\n",
        shop.port()
    );
    let setup = Setup::default().resource("shop.yaml", &endpoint("shop", &spec));
    let node = setup.ready().await;

    let path = "/v1.0/invoke/shop/method/start";
    node.get(path).send().await.expect(200);
    assert_eq!(shop.calls()[1].header("x-api-key"), Some("secret"));
    assert_eq!(other.calls()[0].header("x-api-key"), None);
}

/// pkg/runtime/channels/channels.go: the client of an endpoint reads the variables that Go's does.
#[tokio::test]
async fn an_endpoint_is_called_through_the_proxy_of_the_environment() {
    let (proxy, here) = (App::plain().await, outside().await);
    proxy.respond_with("/", 200, "through");
    let node = Setup::default()
        .env(
            "HTTP_PROXY",
            format!("http://me:pw@127.0.0.1:{}", proxy.port()),
        )
        .resource(
            "far.yaml",
            &endpoint("far", "  baseUrl: http://far.invalid/base\n"),
        )
        .resource(
            "here.yaml",
            &endpoint(
                "here",
                &format!("  baseUrl: http://localhost:{}\n", here.port()),
            ),
        )
        .ready()
        .await;
    assert_eq!(
        node.get("/v1.0/invoke/far/method/hello?a=1")
            .send()
            .await
            .expect(200)
            .text(),
        "through"
    );
    let call = proxy.calls_to("/base/hello").pop().expect("a call");
    assert_eq!(
        (call.header("host"), call.query.as_deref()),
        (Some("far.invalid"), Some("a=1"))
    );
    assert_eq!(call.header("proxy-authorization"), Some("Basic bWU6cHc="));
    assert_eq!(
        node.get("/v1.0/invoke/here/method/hello")
            .send()
            .await
            .expect(200)
            .text(),
        "/hello|"
    );
}

/// dapr.md 12: scopes and namespaces select the apps that see a resource.
#[tokio::test]
async fn a_resource_that_is_scoped_to_other_apps_is_not_loaded() {
    let scoped = format!(
        "{}scopes:\n- other\n",
        endpoint("theirs", "  baseUrl: http://127.0.0.1:1\n")
    );
    let own = format!(
        "{}scopes:\n- myapp\n",
        endpoint("ours", "  baseUrl: http://127.0.0.1:1\n")
    );
    let unknown = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata:\n  name: redis\nspec:\n  type: crypto.jwks\n  version: v1\n";
    let both = format!("{own}---\n{unknown}");
    let node = Setup::default()
        .resource("one.yaml", &scoped)
        .resource("two.yaml", &both)
        .ready()
        .await;
    assert_eq!(
        node.metadata().await["httpEndpoints"],
        serde_json::json!([{"name": "ours"}])
    );
}

/// daprd/serviceinvocation/http/sse.go: through an endpoint
#[tokio::test]
async fn ten_events_of_an_endpoint_arrive() {
    let outside = App::plain().await;
    outside.on("/events", async |_| {
        let (reply, sender) = Reply::ok()
            .header("content-type", "text/event-stream")
            .stream();
        tokio::spawn(async move {
            for n in 0..10 {
                sender
                    .send(Bytes::from(format!("data: {n}\n\n")))
                    .await
                    .expect("the node reads on");
            }
        });
        reply
    });
    let spec = format!("  baseUrl: http://127.0.0.1:{}\n", outside.port());
    let node = Setup::default()
        .resource("one.yaml", &endpoint("feed", &spec))
        .ready()
        .await;
    let response = node
        .get("/v1.0/invoke/feed/method/events")
        .header("accept", "text/event-stream")
        .send()
        .await
        .expect(200);
    assert_eq!(response.text().matches("data: ").count(), 10);
}

fn tls_spec(port: u16, root: Option<&str>, pair: Option<&(String, String)>) -> String {
    let value = |name: &str, pem: &str| {
        let lines: Vec<_> = pem.lines().map(|line| format!("        {line}")).collect();
        format!("    {name}:\n      value: |\n{}\n", lines.join("\n"))
    };
    let mut spec = format!("  baseUrl: https://localhost:{port}\n");
    if root.is_some() || pair.is_some() {
        spec += "  clientTLS:\n";
    }
    if let Some(root) = root {
        spec += &value("rootCA", root);
    }
    if let Some((certificate, key)) = pair {
        spec += &value("certificate", certificate);
        spec += &value("privateKey", key);
    }
    spec
}

/// daprd/serviceinvocation/http/httpendpoints.go and daprd/httpendpoints/{rootca,pki}.go: TLS with
/// client certificates, which are given inline and in a secret store
#[tokio::test]
async fn an_endpoint_with_client_pki_is_reached_and_one_with_an_untrusted_certificate_is_500() {
    let (authority, stranger) = (
        Authority::new("callboard test root"),
        Authority::new("somebody else"),
    );
    let app = App::with_tls(serde_json::json!({}), authority.server_config()).await;
    app.respond_with("/", 200, "ok-TLS");
    let (port, root, right, wrong) = (
        app.port(),
        authority.pem(),
        authority.issue(),
        stranger.issue(),
    );
    let secrets =
        serde_json::json!({"root": root, "pair": {"certificate": right.0, "key": right.1}});
    let setup = Setup::default();
    let file = setup.home().join("secrets.json");
    std::fs::write(&file, secrets.to_string()).expect("write the secrets");
    let settings = format!(
        "[{{name: secretsFile, value: {}}}, {{name: multiValued, value: true}}]",
        file.display()
    );
    let by_name = format!(
        "  baseUrl: https://localhost:{port}\n  clientTLS:\n    rootCA:\n      secretKeyRef: {{name: root}}\n    certificate:\n      secretKeyRef: {{name: pair, key: certificate}}\n    privateKey:\n      secretKeyRef: {{name: pair, key: key}}\nauth: {{secretStore: file}}\n"
    );
    let node = setup
        .resource("file.yaml", &secret_store("file", "local.file", &settings))
        .resource("secret.yaml", &endpoint("secret", &by_name))
        .resource(
            "good.yaml",
            &endpoint("good", &tls_spec(port, Some(&root), Some(&right))),
        )
        .resource(
            "wrong.yaml",
            &endpoint("wrong", &tls_spec(port, Some(&root), Some(&wrong))),
        )
        .resource(
            "distrust.yaml",
            &endpoint("distrust", &tls_spec(port, None, Some(&right))),
        )
        .ready()
        .await;
    for name in ["good", "secret"] {
        let response = node
            .get(&format!("/v1.0/invoke/{name}/method/a"))
            .send()
            .await
            .expect(200);
        assert_eq!(response.text(), "ok-TLS", "{name}");
    }
    let response = node.get("/v1.0/invoke/wrong/method/a").send().await;
    response.expect_error(
        500,
        "ERR_DIRECT_INVOKE",
        "failed to invoke, id: wrong, err: ",
    );
    assert_eq!(node.error_count("ERR_DIRECT_INVOKE").await, 1);
    let response = node.get("/v1.0/invoke/distrust/method/a").send().await;
    response.expect_error(500, "ERR_DIRECT_INVOKE", "failed to verify certificate");
}

fn secret_store(name: &str, kind: &str, metadata: &str) -> String {
    format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata:\n  name: {name}\nspec:\n  type: secretstores.{kind}\n  version: v1\n  metadata: {metadata}\n"
    )
}

/// dapr.md 12: headers by `secretKeyRef`, from local secret stores.
#[tokio::test]
async fn headers_of_an_endpoint_come_from_a_secret_store() {
    let outside = outside().await;
    let headers = |name: &str, store: &str, headers: &str| {
        let spec = format!(
            "  baseUrl: http://127.0.0.1:{}\n  headers:\n{headers}",
            outside.port()
        );
        format!("{}auth:\n  secretStore: {store}\n", endpoint(name, &spec))
    };
    let by_env = "  - name: authorization\n    secretKeyRef:\n      name: SHOP_TOKEN\n      key: SHOP_TOKEN\n";
    let by_file = "  - name: x-user\n    secretKeyRef:\n      name: shop:user\n      key: shop:user\n  - name: x-own\n    value: set\n";
    let setup = Setup::default();
    let file = setup.home().join("secrets.json");
    std::fs::write(&file, r#"{"shop": {"user": "hobbit"}}"#).expect("write the secrets");
    let settings = format!("[{{name: secretsFile, value: {}}}]", file.display());
    let node = setup
        .env("SHOP_TOKEN", "Bearer of the environment")
        // A secret store may be in a later file than the endpoints that use it.
        .resource("1.yaml", &headers("by-env", "env", by_env))
        .resource("2.yaml", &headers("by-file", "file", by_file))
        .resource("3.yaml", &secret_store("env", "local.env", "[]"))
        .resource("4.yaml", &secret_store("file", "local.file", &settings))
        .ready()
        .await;
    node.get("/v1.0/invoke/by-env/method/a")
        .header("authorization", "mine")
        .send()
        .await
        .expect(200);
    assert_eq!(
        outside.calls_to("/a")[0].header("authorization"),
        Some("Bearer of the environment")
    );
    node.get("/v1.0/invoke/by-file/method/b")
        .send()
        .await
        .expect(200);
    let call = &outside.calls_to("/b")[0];
    assert_eq!(
        (call.header("x-user"), call.header("x-own")),
        (Some("hobbit"), Some("set"))
    );
}

/// An endpoint that lacks its secret is still listed. It refuses every call at once, and the error
/// names what is missing.
#[tokio::test]
async fn an_endpoint_that_lacks_a_secret_is_listed_and_refuses_calls() {
    let outside = outside().await;
    let reference =
        "  headers:\n  - name: authorization\n    secretKeyRef:\n      name: SHOP_TOKEN\n";
    let spec = format!(
        "  baseUrl: http://127.0.0.1:{}\n{reference}",
        outside.port()
    );
    let node = Setup::default()
        .resource("one.yaml", &endpoint("storeless", &spec))
        .resource(
            "two.yaml",
            &format!("{}auth:\n  secretStore: env\n", endpoint("unset", &spec)),
        )
        .resource("env.yaml", &secret_store("env", "local.env", "[]"))
        .ready()
        .await;
    let names = serde_json::json!([{"name": "storeless"}, {"name": "unset"}]);
    assert_eq!(node.metadata().await["httpEndpoints"], names);
    for (name, why) in [
        ("storeless", "names no auth.secretStore"),
        ("unset", "store \"env\" has no text"),
    ] {
        let begun = std::time::Instant::now();
        let response = node
            .get(&format!("/v1.0/invoke/{name}/method/a"))
            .header("authorization", "mine")
            .send()
            .await;
        let response = response.expect_error(500, "ERR_DIRECT_INVOKE", why);
        let message = response.json()["message"]
            .as_str()
            .expect("a message")
            .to_owned();
        let start = format!(
            "failed to invoke, id: {name}, err: the endpoint lacks a secret: header \
             \"authorization\""
        );
        assert!(message.starts_with(&start), "{message}");
        time_limit::check(
            "what is missing is not looked for again",
            begun.elapsed(),
            Duration::from_secs(3),
        );
    }
    assert_eq!(outside.calls().len(), 0);
}
