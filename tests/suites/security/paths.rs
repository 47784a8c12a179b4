//! No spelling of a path, a host, a verb or an id leads around a rule of the ingress.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use callboard_tests::app::App;
use callboard_tests::http::request;
use callboard_tests::ingress::{IngressNode, write_proxy};
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::{lan, ports};
use serde_json::json;
use tempfile::TempDir;

const NGINX: &str = "/usr/sbin/nginx";

/// nginx answers `secret` for all paths below `/admin`, as it reads them, and other requests with
/// their target.
async fn nginx(home: &Path, address: SocketAddr) -> Process {
    let directories = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {kind};"));
    let text = format!(
        "daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {} server {{ listen {address};
         location /admin {{ return 200 secret; }} location / {{ return 200 $request_uri; }} }} }}",
        directories.join(" ")
    );
    std::fs::write(home.join("nginx.conf"), text).expect("write the configuration");
    let mut command = Command::new(NGINX);
    let process = Process::start(
        command
            .arg("-p")
            .arg(home)
            .args(["-c", "nginx.conf", "-e", "stderr"]),
        &home.join("log"),
    );
    eventually(TIMEOUT, "nginx listens", async || {
        request(address, "GET", "/").try_send().await.ok()
    })
    .await;
    process
}

#[tokio::test(flavor = "multi_thread")]
async fn no_spelling_of_a_path_reaches_what_a_rule_closes() {
    if !Path::new(NGINX).exists() {
        return lan::skip("nginx is not installed");
    }
    let (home, directory) = (
        TempDir::new().expect("make a folder"),
        TempDir::new().expect("make a folder"),
    );
    let server: SocketAddr = ([127, 0, 0, 1], ports::free()).into();
    let _nginx = nginx(home.path(), server).await;
    for path in ["/admin%2Fusers", "/public/..%2fadmin"] {
        assert_eq!(
            request(server, "GET", path).send().await.text(),
            "secret",
            "nginx reads {path} as it is written"
        );
    }

    let route = |url: &str| format!("<RouteRule name='all'><URL>{url}</URL></RouteRule>");
    let key = (
        "Key",
        "<VerifyAPIKey name='Key'><APIKey ref='request.header.key'/></VerifyAPIKey>",
    );
    let flow = "<Flows><Flow name='admin'><Condition>proxy.pathsuffix MatchesPath \
                \"/admin/**\"</Condition><Request><Step><Name>Key</Name></Step></Request></Flow></Flows>";
    let part = "<ExtractVariables name='Part'><URIPath><Pattern>/{section}/**</Pattern></URIPath></ExtractVariables>";
    let by_part = "<PreFlow><Request><Step><Name>Part</Name></Step>\
                   <Step><Name>Key</Name><Condition>section = \"admin\"</Condition></Step></Request></PreFlow>";
    let whole = route(&format!("http://{server}"));
    for (name, endpoint, policies) in [
        ("api", format!("{flow}{whole}"), &[key][..]),
        ("parts", format!("{by_part}{whole}"), &[key, ("Part", part)]),
        ("ng", route(&format!("http://{server}/public")), &[]),
        (
            "item",
            route("callboard://app/edge/public/{request.queryparam.id}"),
            &[],
        ),
    ] {
        write_proxy(&directory.path().join(name), name, &endpoint, policies);
    }
    let environment =
        json!({ "apiKeys": [{ "key": "abc" }], "routes": { "/cart": "app:edge/cart" } });
    let edge = IngressNode::start(&environment, |setup| {
        let setup = setup.app_at(server).arg("--disable-init-endpoints=config");
        setup.arg(format!("--proxies-path={}", directory.path().display()))
    })
    .await;

    for (path, status) in [
        ("/api/admin/users", 401),
        ("/api//%61dmin/./users", 401),
        ("/api/admin/a%2Fb", 401),
        ("/api/admin%2Fusers", 400),
        ("/api/admin%2fusers", 400),
        ("/api/admin%252Fusers", 400),
        ("/api/%2Fadmin/users", 400),
        ("/api/admin%5Cusers", 400),
        ("/api/admin;v=1/users", 400),
        ("/api/x/..%2Fadmin/users", 400),
        ("/parts/admin/users", 401),
        ("/parts/admin%2Fusers/1", 400),
        ("/parts/admin%2Fusers", 400),
        ("/ng/..%2fadmin", 400),
        ("/ng/%2e%2e%2fadmin", 400),
        ("/ng/x/..%5c..%5cadmin", 400),
        ("/cart/a%0Ab", 400),
        ("/cart/a%00", 400),
        ("/cart/a%zz", 400),
        ("/cart/..;/admin", 400),
        ("/cart/..%2Fadmin", 400),
        ("/item?id=../admin", 400),
        ("/item?id=%2e%2e%2fadmin", 400),
        ("/item?id=..%252Fadmin", 400),
        ("/item?id=..;/admin", 400),
    ] {
        let response = edge.get(path).send().await;
        assert_eq!(response.status, status, "{path}: {}", response.text());
    }
    for (path, seen) in [
        ("/api/items/a%2Fb", "/items/a%2Fb"),
        ("/api/items/a%20b;v=1", "/items/a%20b;v=1"),
        ("/parts/items/a%2Fb", "/items/a%2Fb"),
        ("/ng/a%2Fb", "/public/a%2Fb"),
        ("/cart/a%2Fb", "/cart/a%2Fb"),
        ("/item?id=a..b", "/public/a..b?id=a..b"),
    ] {
        assert_eq!(
            edge.get(path).send().await.expect(200).text(),
            seen,
            "{path}"
        );
    }
    assert_eq!(
        edge.get("/api/admin/users")
            .header("key", "abc")
            .send()
            .await
            .text(),
        "secret"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_verbs_and_ids_have_one_reading() {
    let app = App::hosting(&["Cart"]).await;
    app.respond_with("/hello", 200, "");
    let routes = json!({ "/": "app:edge", "admin.example": { "to": "app:edge", "apiKey": true }, "/cart": "actor:Cart" });
    let denied = json!([{ "name": "/hello", "httpVerb": ["GET"], "action": "deny" }]);
    let policy = json!({ "appId": "ingress", "namespace": "default", "trustDomain": "public", "operations": denied });
    let access = json!({ "accessControl": { "defaultAction": "allow", "policies": [policy] } });
    let edge = IngressNode::start(&json!({ "routes": routes }), |setup| {
        setup.app(&app).configuration("edge", access)
    })
    .await;

    for (host, status) in [
        ("shop.example", 200),
        ("ADMIN.example.:80", 401),
        ("admin.example:", 401),
        ("admin.example:99999", 400),
        ("admin.example, x", 400),
        ("x@admin.example", 400),
    ] {
        assert_eq!(
            edge.post("/hello").header("host", host).send().await.status,
            status,
            "{host}"
        );
    }
    request(edge.address(), "HEAD", "/hello")
        .send()
        .await
        .expect(403);
    edge.post("/hello")
        .header("x-http-method-override", "GET")
        .send()
        .await
        .expect(403);
    for id in [
        "%2561nn@example.com",
        "ann;x",
        "ann%20",
        "x%2Fann",
        "ann%3F",
        "ann%23",
        "%252e",
        "%252e%252e",
    ] {
        assert_eq!(
            edge.post(&format!("/cart/{id}/list")).send().await.status,
            400,
            "{id}"
        );
    }
    assert_eq!(app.count("/actors/"), 0);
    edge.post("/cart/ann%40example.com/list")
        .send()
        .await
        .expect(200);
}
