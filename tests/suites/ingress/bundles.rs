//! Bundles that were written from the descriptions of public ones run unchanged.

use std::process::Command;

use callboard_tests::app::{App, Reply};
use callboard_tests::binary;
use callboard_tests::docs::root;
use callboard_tests::ingress::{IngressNode, bundles, hosts};
use callboard_tests::node::set_home;
use callboard_tests::process::Process;
use callboard_tests::raw::RawConnection;
use callboard_tests::wait::TIMEOUT;
use serde_json::json;

const HOSTS: [&str; 8] = [
    "geocode.maps.co",
    "api.open-meteo.com",
    "people.example",
    "target.example",
    "mirror.example",
    "first.example",
    "second.example",
    "unused.example",
];

async fn start(server: &App) -> IngressNode {
    let environment = json!({
        "hosts": hosts(&HOSTS, server.address),
        "apiKeys": [{ "key": "good", "app": "tests" }],
    });
    let directory = format!("--proxies-path={}", bundles().display());
    IngressNode::start(&environment, |setup| setup.arg(directory)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn sample_bundles_pass_the_results_of_callouts_to_their_targets() {
    let server = App::plain().await;
    server.on("/search", |_| async {
        Reply::ok().json(&json!([{ "lat": "41.8", "lon": "-87.6" }]))
    });
    server.respond_with("/v1/forecast", 200, "warm");
    server.on("/person", |_| async {
        Reply::ok().json(&json!({ "firstName": "Ada", "lastName": "L" }))
    });
    server.respond_with("/make-error", 404, "nothing");
    let node = start(&server).await;

    let response = node
        .get("/v1/samples/composite-api/temperature?near=Chicago")
        .send()
        .await
        .expect(200);
    assert_eq!(response.text(), "warm");
    let asked = |path: &str| {
        server
            .calls_to(path)
            .last()
            .and_then(|call| call.query.clone())
            .unwrap_or_default()
    };
    assert_eq!(asked("/search"), "q=Chicago");
    assert_eq!(
        asked("/v1/forecast"),
        "latitude=41.8&longitude=-87.6&current=temperature"
    );
    assert_eq!(server.calls_to("/v1/forecast")[0].path, "/v1/forecast");
    let lacking = node
        .get("/v1/samples/composite-api/temperature")
        .send()
        .await
        .expect(500)
        .json();
    assert_eq!(
        lacking["fault"]["detail"]["errorcode"],
        "steps.servicecallout.UnresolvedVariable"
    );
    node.get("/v1/samples/composite-api/other")
        .send()
        .await
        .expect(404);

    let response = node
        .get("/people/person?apikey=good")
        .send()
        .await
        .expect(200);
    assert_eq!(
        (
            response.header("x-firstname"),
            response.header("x-lastname")
        ),
        (Some("Ada"), Some("L"))
    );
    let wrong = node
        .get("/people/person?apikey=bad")
        .send()
        .await
        .expect(400)
        .json();
    assert_eq!(wrong["error"]["message"], "InvalidApiKey");
    let missing = node
        .get("/people/make-error?apikey=good")
        .send()
        .await
        .expect(404)
        .json();
    assert_eq!(missing["error"]["message"], "Page Not Found");
    let mut client = RawConnection::connect(node.address()).await;
    let request =
        b"GET /people/make-error?apikey=good HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    client.write(request).await.expect("the node reads");
    let response = client.read_to_end(TIMEOUT).await;
    assert!(
        response.starts_with(b"HTTP/1.1 404 Page not found.\r\n"),
        "{}",
        String::from_utf8_lossy(&response)
    );
}

#[tokio::test]
async fn a_script_runs_a_folder_of_bundles() {
    let home = tempfile::TempDir::new().expect("make a folder");
    let mut command = Command::new("python3");
    command
        .arg(root().join("tests/ingress/try.py"))
        .arg(bundles())
        .arg("--callboard")
        .arg(binary::callboard());
    set_home(&mut command, home.path());
    let mut script = Process::start(&mut command, &home.path().join("log"));
    let ended = script.wait_exit(TIMEOUT * 3).await;
    let printed = script.log();
    assert!(
        ended.success() && printed.contains("7 of 7 bundles load"),
        "{ended}: {printed}"
    );
    for response in [
        "two-backends: deployed. /two-backends: 200",
        "mirrored: deployed. /mirrored: 200",
    ] {
        assert!(printed.contains(response), "{response}: {printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn proxies_call_each_other_and_steps_after_the_answer_delay_no_client() {
    let server = App::plain().await;
    server.respond_with("/", 429, "busy");
    server.respond_with("/get", 200, "target");
    server.respond_with("/answer", 201, "second");
    server.on("/delay", |_| async {
        tokio::time::sleep(TIMEOUT).await;
        Reply::ok()
    });
    let node = start(&server).await;

    let response = node
        .post("/sign-in")
        .header("content-type", "application/x-www-form-urlencoded")
        .body("username=ann");
    assert_eq!(
        response.send().await.expect(200).text(),
        r#"POST /authenticate {"user":"ann"} 127.0.0.1"#
    );
    assert_eq!(
        node.get("/two-backends").send().await.expect(201).text(),
        "second"
    );
    assert_eq!(
        node.get("/mirrored")
            .header("x-a", "1")
            .send()
            .await
            .expect(200)
            .text(),
        "target"
    );
    let mirrored = server.wait_for(1, "/delay/2", TIMEOUT).await;
    assert_eq!(
        (mirrored[0].header("x-a"), mirrored[0].header("host")),
        (Some("1"), Some("mirror.example"))
    );
}
