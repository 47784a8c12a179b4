//! The console has the rights of its user's token, and no other page gets in.

use std::net::SocketAddr;

use callboard_tests::app::App;
use callboard_tests::http::{TestResponse, request};
use callboard_tests::node::Setup;

async fn post(console: SocketAddr, path: &str, session: &str, form: String) -> TestResponse {
    request(console, "POST", path)
        .header("authorization", &format!("Bearer {session}"))
        .body(form)
        .send()
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_logs_in_once_and_its_session_works_only_in_the_console() {
    let app = App::hosting(&["Cart"]).await;
    let node = Setup::new("shop")
        .app(&app)
        .env("DAPR_API_TOKEN", "of-the-app")
        .ready()
        .await;
    let entry = node
        .get("/cluster/v1/console?login=true")
        .send()
        .await
        .expect(200)
        .json();
    let port = u16::try_from(entry["port"].as_u64().expect("a port")).expect("a port");
    let console = SocketAddr::new(node.http().ip(), port);
    let sent_on = node
        .get("/")
        .header("accept", "text/html")
        .send()
        .await
        .expect(302);
    assert_eq!(
        sent_on.header("location"),
        Some(format!("http://{console}/").as_str())
    );

    request(console, "GET", "/")
        .header("host", "evil.example")
        .send()
        .await
        .expect(403);
    request(console, "GET", "/")
        .header("dapr-api-token", "of-the-app")
        .send()
        .await
        .expect(403);
    let login = request(console, "GET", "/actors")
        .send()
        .await
        .expect(401)
        .text();
    let (_, rest) = login
        .split_once("name=\"page-token\" content=\"")
        .expect("a page token");
    let form = format!("page-token={}", rest.split('"').next().expect("its end"));
    let log_in =
        async |secret: &str| post(console, "/login", "", format!("{form}&secret={secret}")).await;
    let session_of = |response: TestResponse| {
        assert_eq!(response.header("set-cookie"), None);
        response.expect(200).json()["session"]
            .as_str()
            .expect("a session")
            .to_owned()
    };
    let ticket = entry["ticket"].as_str().expect("a ticket");
    let operator = session_of(log_in(ticket).await);
    log_in(ticket).await.expect(401);
    log_in(&operator).await.expect(401);
    let reader = session_of(log_in(&node.token("reader").expect("a token")).await);

    let pages = "/ /cluster /apps /actors /actor?type=Cart&id=a /calls /traces /reminders \
                 /services /configuration /proxies /workflows";
    for path in pages.split(' ') {
        let page = request(console, "GET", path)
            .header("authorization", &format!("Bearer {reader}"))
            .send()
            .await;
        let page = page.expect(200).text();
        assert!(
            page.contains("id=\"content\"") && !page.contains("the answer is not valid"),
            "{path}: {page}"
        );
    }
    let call = "/do/call?type=Cart&id=a&method=add";
    post(console, call, &reader, form.clone()).await.expect(403);
    post(console, call, &operator, String::new())
        .await
        .expect(403);
    let called = post(console, call, &operator, form.clone())
        .await
        .expect(200)
        .text();
    assert!(called.contains("data-ok=\"true\""), "{called}");

    let at_api = request(node.http(), "GET", "/cluster/v1/nodes");
    at_api
        .header("authorization", &format!("Bearer {operator}"))
        .send()
        .await
        .expect(401);
    let ended = session_of(log_in(&node.token("operator").expect("a token")).await);
    post(console, call, &ended, form.clone()).await.expect(200);
    post(console, "/logout", "", format!("session={ended}"))
        .await
        .expect(200);
    post(console, call, &ended, form.clone()).await.expect(401);
    post(console, call, &operator, form.clone())
        .await
        .expect(200);

    node.post("/cluster/v1/tokens").send().await.expect(204);
    post(console, call, &operator, form.clone())
        .await
        .expect(401);
}
