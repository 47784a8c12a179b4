//! A body streams unless a step of its own direction reads it.

use callboard_tests::app::{App, Reply};
use callboard_tests::ingress::{IngressNode, write_proxy};
use callboard_tests::wait::TIMEOUT;
use callboard_tests::websocket;
use http_body_util::BodyExt;
use serde_json::json;
use tempfile::TempDir;

/// Two steps that copy a value of a JSON body into the header `x-found`.
const STEPS: &str = "<Step><Name>Read</Name></Step><Step><Name>Show</Name></Step>";
const READ: &str = "<ExtractVariables name='Read'><JSONPayload><Variable name='found'><JSONPath>$.a</JSONPath>\
    </Variable></JSONPayload></ExtractVariables>";
const SHOW: &str = "<AssignMessage name='Show'><Set><Headers><Header name='x-found'>{found:none}</Header></Headers>\
    </Set></AssignMessage>";
/// Copies the body of a failure into a header.
const WHY: &str = "<AssignMessage name='Why'><Set><Headers><Header name='x-why'>{error.content}</Header></Headers>\
    </Set></AssignMessage>";

#[tokio::test(flavor = "multi_thread")]
async fn a_step_holds_up_only_the_bodies_of_its_own_direction() {
    let (server, sockets) = (App::plain().await, websocket::echo_app().await);
    server.on("/events", |call| async move {
        let found = call.header("x-found").unwrap_or("?").to_owned();
        let (reply, sender) = Reply::ok().stream();
        tokio::spawn(async move {
            sender.send(found.into()).await.expect("the node reads");
            // The response does not end.
            std::future::pending::<()>().await;
        });
        reply
    });
    server.on("/length", |call| async move {
        Reply::ok().json(&json!({ "a": call.body.len() }))
    });
    server.respond_with("/busy", 429, "come back later");

    let directory = TempDir::new().expect("make a folder");
    let policies = [("Read", READ), ("Show", SHOW), ("Why", WHY)];
    let of_request = format!("<PreFlow><Request>{STEPS}</Request></PreFlow>");
    let of_response = format!("<PreFlow><Response>{STEPS}</Response></PreFlow>");
    let to = |app: &App| {
        format!(
            "<RouteRule name='r'><URL>http://{}</URL></RouteRule>",
            app.address
        )
    };
    write_proxy(
        &directory.path().join("sockets"),
        "sockets",
        &format!("{of_request}{}", to(&sockets)),
        &policies,
    );
    write_proxy(
        &directory.path().join("tells"),
        "tells",
        &format!("{of_response}{}", to(&server)),
        &policies,
    );
    let route = "<RouteRule name='r'><TargetEndpoint>t</TargetEndpoint></RouteRule>";
    write_proxy(
        &directory.path().join("asks"),
        "asks",
        &format!("{of_request}{route}"),
        &policies,
    );
    let targets = directory.path().join("asks/apiproxy/targets");
    std::fs::create_dir_all(&targets).expect("make a folder");
    let target = format!(
        "<TargetEndpoint name='t'><FaultRules><FaultRule name='f'><Step><Name>Why</Name></Step></FaultRule>\
         </FaultRules><HTTPTargetConnection><URL>http://{}</URL></HTTPTargetConnection></TargetEndpoint>",
        server.address
    );
    std::fs::write(targets.join("t.xml"), target).expect("write the target");
    let proxies = format!("--proxies-path={}", directory.path().display());
    let node = IngressNode::start(&json!({}), |setup| setup.arg(proxies)).await;

    let opened = tokio::time::timeout(
        TIMEOUT,
        node.post("/asks/events").json(&json!({ "a": 1 })).open(),
    )
    .await;
    let mut events = opened
        .expect("a head before the end")
        .expect("a head")
        .into_body();
    let first = tokio::time::timeout(TIMEOUT, events.frame())
        .await
        .expect("an event before the end");
    assert_eq!(
        first
            .expect("a frame")
            .expect("data")
            .into_data()
            .expect("data"),
        "1"
    );

    websocket::expect_echo(node.address(), "/sockets").await;

    // Policies read at most 10 MiB.
    let response = node
        .post("/tells/length")
        .body(vec![b'a'; 11 << 20])
        .send()
        .await
        .expect(200);
    assert_eq!(
        response.header("x-found"),
        Some((11 << 20).to_string().as_str())
    );

    let busy = node
        .post("/asks/busy")
        .json(&json!({ "a": 1 }))
        .send()
        .await
        .expect(429);
    assert_eq!(
        (busy.header("x-why"), &*busy.text()),
        (Some("come back later"), "come back later")
    );
}
