//! The nginx configuration in front of the nodes: nginx checks it, and then runs with it in front
//! of a node.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use callboard_tests::app::{App, Reply};
use callboard_tests::http::request;
use callboard_tests::node::Setup;
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};

use super::{compose, output_of, said, text};

/// This directory is not on the PATH of every user.
const NGINX: &str = "/usr/sbin/nginx";

/// The configuration for this machine: the nodes in `alive` have these `ports` in place of those of
/// the flags, and no process listens at the addresses of the others.
fn configuration(home: &Path, listen: u16, alive: Range<usize>, ports: [(&str, u16); 2]) -> String {
    let mut text = text("compose/nginx.conf");
    for (at, (name, (_, start))) in compose::nodes().iter().enumerate() {
        for (flag, port) in ports {
            let server = format!("server {name}:{} ", start.value(flag).expect("a port"));
            assert_eq!(
                text.matches(&server).count(),
                1,
                "{name} is not behind nginx"
            );
            let port = if alive.contains(&at) {
                port
            } else {
                ports::free()
            };
            text = text.replace(&server, &format!("server 127.0.0.1:{port} "));
        }
    }
    assert!(
        !text.contains("server node-"),
        "nginx leads to another port of a node"
    );
    assert_eq!(text.matches("listen 8080;").count(), 1);
    // By default nginx writes to directories that only root may write.
    let directories = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {}/{kind};", home.display()))
        .join(" ");
    let text = text.replace("listen 8080;", &format!("listen 127.0.0.1:{listen};"));
    text.replace("http {", &format!("http {{ access_log off; {directories}"))
}

fn nginx(home: &Path, file: &Path) -> Command {
    let mut command = Command::new(NGINX);
    let process = format!("daemon off; pid {}/pid;", home.display());
    command
        .arg("-p")
        .arg(home)
        .arg("-c")
        .arg(file)
        .args(["-e", "stderr", "-g", &process]);
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn the_outside_gets_what_the_compose_file_publishes_and_nothing_else() {
    let home = tempfile::tempdir().expect("a folder");
    let app = App::hosting(&["cat"]).await;
    let own = ["ingress-port", "dapr-public-port"].map(|flag| (flag, ports::free()));
    let routes = format!(
        "--ingress-route={}",
        compose::nodes()["node-1"]
            .1
            .value("ingress-route")
            .expect("routes")
    );
    let flags = own.iter().map(|(flag, port)| format!("--{flag}={port}"));
    let node = flags
        .fold(Setup::new("theatre").app(&app).arg(routes), Setup::arg)
        .ready()
        .await;
    let listen = ports::free();
    let (file, broken) = (
        home.path().join("nginx.conf"),
        home.path().join("broken.conf"),
    );
    let text = configuration(home.path(), listen, 0..1, own);
    std::fs::write(&file, &text).expect("write the configuration");
    std::fs::write(&broken, text.replace("keepalive", "keepalife")).expect("write another");
    let Some(output) = output_of(nginx(home.path(), &file).arg("-t")) else {
        return;
    };
    assert!(output.status.success(), "{}", said(&output));
    assert!(
        !output_of(nginx(home.path(), &broken).arg("-t"))
            .expect("it ran before")
            .status
            .success()
    );

    let _nginx = Process::start(&mut nginx(home.path(), &file), &home.path().join("log"));
    let door = SocketAddr::from(([127, 0, 0, 1], listen));
    eventually(TIMEOUT, "a node is found behind nginx", async || {
        let response = request(door, "GET", "/healthz").try_send().await.ok()?;
        (response.status == 204).then_some(())
    })
    .await;
    for n in 0..6 {
        // Some calls go first to a node that does not listen. They succeed, too.
        assert_eq!(post(door, &format!("/cats/tom-{n}/feed")).await, 200);
    }
    assert_eq!(post(door, "/theatre/healthz").await, 200);
    request(door, "PUT", "/cats/tom/feed?much=yes")
        .body("fish")
        .send()
        .await
        .expect(200);
    let calls = app.calls_to("/actors/cat/tom/method/feed");
    assert_eq!(
        (calls.len(), &*calls[0].body),
        (1, b"fish".as_slice()),
        "sent once, and whole"
    );
    let api = node.http();
    app.forget_calls();
    for (path, status) in [
        ("/v1.0/shutdown", 404),
        ("/cluster/v1/drain", 404),
        ("/v1.0/actors/cat/tom/state", 404),
        ("/v1.0/invoke/../shutdown", 404),
        (
            &format!("/v1.0/invoke/http://{api}/method/v1.0/shutdown"),
            404,
        ),
        ("/healthz/../v1.0/metadata", 404),
        ("/theatre/../v1.0/shutdown", 404),
        ("/theatre/..%2fv1.0/shutdown", 400),
        ("/cats/tom/..;/..;/state", 400),
        ("/cats/tom/timer/any", 403),
        ("/cats/tom/remind%2Fany", 403),
        ("/theatre/actors/cat/tom/method/feed", 403),
        ("/theatre/job/any", 403),
        ("/cats", 400),
    ] {
        // A header may name another target at the Dapr API, and not here.
        let response = request(door, "POST", path)
            .header("dapr-app-id", &format!("http://{api}"))
            .send()
            .await;
        assert_eq!(response.status, status, "{path}: {}", response.text());
    }
    assert!(app.invocations().is_empty(), "{:?}", app.invocations());
    assert_eq!(node.get("/v1.0/healthz").send().await.status, 204);
}

#[tokio::test(flavor = "multi_thread")]
async fn nginx_tries_another_node_only_if_it_has_sent_nothing() {
    // An app stands in for the nodes, because it can hang up after it has read a request.
    let node = App::plain().await;
    node.respond_with("/served", 200, "");
    node.respond_with("/refused", 502, "");
    node.on("/cut", |_| async { Reply::hang_up() });
    let own = ["ingress-port", "dapr-public-port"].map(|flag| (flag, node.port()));

    for method in ["GET", "PUT", "DELETE", "POST"] {
        for (path, alive, status, deliveries) in [
            ("/served", 2..3, 200, 1),
            ("/served", 0..0, 502, 0),
            ("/cut", 0..3, 502, 1),
            ("/cut", 1..3, 502, 1),
            ("/refused", 1..3, 502, 1),
        ] {
            // A fresh nginx begins with the first node, and does not know which ones are dead.
            let home = tempfile::tempdir().expect("a directory");
            let file = home.path().join("nginx.conf");
            let door = SocketAddr::from(([127, 0, 0, 1], ports::free()));
            std::fs::write(&file, configuration(home.path(), door.port(), alive, own))
                .expect("write it");
            if output_of(nginx(home.path(), &file).arg("-v")).is_none() {
                return;
            }
            let _nginx = Process::start(&mut nginx(home.path(), &file), &home.path().join("log"));
            eventually(TIMEOUT, "nginx listens", async || {
                tokio::net::TcpStream::connect(door).await.ok()
            })
            .await;

            node.forget_calls();
            let response = request(door, method, path).body("fish").send().await;
            assert_eq!(
                (response.status, node.count_with_method(method, path)),
                (status, deliveries),
                "{method} {path}"
            );
            assert!(node.calls_to(path).iter().all(|call| call.text() == "fish"));
        }
    }
}

async fn post(to: SocketAddr, path: &str) -> u16 {
    request(to, "POST", path).send().await.status
}
