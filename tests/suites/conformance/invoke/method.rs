//! Normalisation of the method, and random methods that must arrive unchanged.

use std::sync::Arc;
use std::time::Duration;

use callboard_tests::app::App;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{Gate, TIMEOUT, stays};
use rand::prelude::*;

use super::{body_echo_app, echo_stage, path_echo_app};

async fn invoke(node: &Node, method: &str) -> (u16, String) {
    let response = node
        .get(&format!("/v1.0/invoke/myapp/method/{method}"))
        .send()
        .await;
    (response.status, response.text())
}

/// daprd/serviceinvocation/http/reservedchars/pathcorrectness.go. Unlike Dapr, the node forwards
/// what a URL can carry.
#[tokio::test]
async fn methods_that_apps_read_in_different_ways_are_400_and_never_reach_them() {
    let app = path_echo_app().await;
    let node = Setup::default().app(&app).ready().await;
    for method in [
        "test%00stream",
        "test%0Dstream",
        "test%7Fstream",
        "admin%2F..%2Fpublic",
        "%2E%2E%2Fsecret",
    ] {
        let response = node
            .get(&format!("/v1.0/invoke/myapp/method/{method}"))
            .send()
            .await;
        response.expect_error(
            400,
            "ERR_DIRECT_INVOKE",
            "failed to invoke, id: myapp, err: rpc error: code = InvalidArgument desc = invalid \
             method: method ",
        );
        node.get(&format!("/{method}"))
            .header("dapr-app-id", "myapp")
            .send()
            .await
            .expect(400);
    }
    assert_eq!(
        app.count("/test") + app.count("/admin") + app.count("/public") + app.count("/secret"),
        0
    );
}

/// daprd/serviceinvocation/http/reservedchars/pathcorrectness.go
#[tokio::test]
async fn a_path_arrives_unchanged_except_for_dot_segments() {
    let node = &echo_stage().await.node;
    for (method, seen) in [
        ("test%22stream", "/test%22stream|"),
        ("test%2Astream", "/test%2Astream|"),
        ("test*stream", "/test*stream|"),
        ("test;stream", "/test;stream|"),
        ("test%23a%3Fb%25c", "/test%23a%3Fb%25c|"),
        ("x%2Fy", "/x%2Fy|"),
        ("items/", "/items/|"),
        ("a//b", "/a//b|"),
        ("a/../b", "/b|"),
        ("./a", "/a|"),
        ("", "/|"),
        ("test?stream", "/test|stream"),
    ] {
        assert_eq!(
            invoke(node, method).await,
            (200, seen.to_owned()),
            "{method}"
        );
    }
    for (path, seen) in [
        ("/mymethod/", "/mymethod/|"),
        ("/admin/../public", "/public|"),
        ("/x%2Fy", "/x%2Fy|"),
    ] {
        let response = node
            .get(path)
            .header("dapr-app-id", "myapp")
            .send()
            .await
            .expect(200);
        assert_eq!(response.text(), seen, "{path}");
    }
}

/// Decodes each `%XX` once.
fn percent_decoded(text: &[u8]) -> Vec<u8> {
    let mut bytes = text.iter();
    let mut decoded = Vec::new();
    while let Some(byte) = bytes.next() {
        if *byte == b'%' {
            let mut digit = || {
                bytes
                    .next()
                    .and_then(|digit| char::from(*digit).to_digit(16))
                    .expect("an escape")
            };
            decoded.push((digit() * 16 + digit()) as u8);
        } else {
            decoded.push(*byte);
        }
    }
    decoded
}

/// The path without `.` and `..`. It is cleaned from its end: each `..` removes the name before it,
/// and a `..` without such a name is dropped.
fn cleaned(path: &str) -> String {
    let (mut names, mut climbs) = (Vec::new(), 0);
    for name in path.split('/').rev() {
        match name {
            "." => {}
            ".." => climbs += 1,
            _ if climbs > 0 => climbs -= 1,
            name => names.push(name),
        }
    }
    names.reverse();
    names.join("/").trim_start_matches('/').to_owned()
}

/// The path that the app must see. `None` if the method must not reach an app.
fn expected_path(method: &str) -> Option<String> {
    let has_dots = method.split('/').any(|name| name == "." || name == "..");
    let path = if has_dots {
        cleaned(method)
    } else {
        method.to_owned()
    };
    let decoded = percent_decoded(path.as_bytes());
    // Some apps decode a path twice.
    let twice = String::from_utf8_lossy(&decoded)
        .to_lowercase()
        .replace("%2e", ".")
        .replace("%2f", "/");
    let hides_dots = twice
        .replace("%5c", "/")
        .as_bytes()
        .split(|byte| b"/\\".contains(byte))
        .any(|name| name == b"..");
    (!hides_dots && !decoded.iter().any(u8::is_ascii_control)).then(|| format!("/{path}"))
}

#[test]
fn the_expected_path_is_what_was_sent() {
    for (method, path) in [
        ("a/../b", Some("/b")),
        ("a//b", Some("/a//b")),
        ("a/b/../../../c", Some("/c")),
        ("a//b/./c", Some("/a//b/c")),
        ("a%2Fb/../c%3a", Some("/c%3a")),
        ("a%25%23", Some("/a%25%23")),
        ("a%252e%252e", Some("/a%252e%252e")),
        ("a%2F%2e%2E", None),
        ("a/..%5Cb", None),
        ("a/%252e%252e/b", None),
        ("a%00", None),
        ("a%7f", None),
    ] {
        assert_eq!(expected_path(method).as_deref(), path, "{method}");
    }
}

/// daprd/serviceinvocation/http/fuzz.go, also with escapes and dots: path, query, header and body
/// arrive unchanged.
#[tokio::test]
async fn random_requests_come_back_as_they_were_in_both_forms() {
    const ROUNDS: usize = 300;
    const PATH: &[u8] =
        b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._~:/[]@!$'()+,=";
    const NAME: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789-._~";
    const VALUE: &[u8] = b"abcABC0189_ :;.,\\/\"'?!(){}[]@<>=-+*#$&`|~^%";
    const QUERY: &[u8] = b"abcABC0189-._~:/[]@!$'()*+,=&";
    // The last two are encoded twice. If an app decodes them twice, it sees a `..`.
    const HARMLESS: [&str; 14] = [
        "%2F",
        "%2f",
        "%2e",
        "%23",
        "%3F",
        "%25",
        "%3A",
        "%22",
        "%5C",
        "%20",
        "%C3%A9",
        "%ff",
        "%252F",
        "%252e%252e%252F",
    ];
    const REFUSED: [&str; 4] = ["%00", "%0a", "%7F", "/%2E%2E%2F"];
    let app = body_echo_app().await;
    let node = Setup::default().app(&app).ready().await;
    let seed = rand::random::<u64>();
    let mut random = StdRng::seed_from_u64(seed);
    let text = |random: &mut StdRng, from: &[u8], upto: usize| -> String {
        let length = random.random_range(1..upto);
        (0..length)
            .map(|_| char::from(*from.choose(random).expect("not empty")))
            .collect()
    };
    let mut refused = 0;
    for round in 0..ROUNDS {
        // The first and the last character are not slashes, because this test is not about where
        // the method begins. An unescaped `..` follows a name; otherwise it would remove the part
        // of the URL that names the target.
        let mut method = String::from("a");
        for _ in 0..random.random_range(0..6) {
            match random.random_range(0..10) {
                0 => method.push_str("//"),
                1 => method.push_str("/./"),
                2 => method.push_str("/b/../"),
                3..=5 => method.push_str(HARMLESS.choose(&mut random).expect("not empty")),
                6 if random.random_bool(0.4) => {
                    method.push_str(REFUSED.choose(&mut random).expect("not empty"))
                }
                _ => method.push_str(&text(&mut random, PATH, 20)),
            }
        }
        method.push('z');
        let expected = expected_path(&method);
        refused += usize::from(expected.is_none());
        let query = text(&mut random, QUERY, 40);
        let mut body = vec![0; random.random_range(0..100)];
        random.fill_bytes(&mut body);
        let (name, value) = (
            format!("x-{}", text(&mut random, NAME, 40)),
            text(&mut random, VALUE, 60),
        );
        for (url, by_header) in [
            (format!("/v1.0/invoke/myapp/method/{method}?{query}"), false),
            (format!("/{method}?{query}"), true),
        ] {
            let what = format!("seed {seed} round {round}: {url}");
            let mut request = node
                .post(&url)
                .header("content-type", "application/octet-stream")
                .header(&name, &value)
                .body(body.clone());
            if by_header {
                request = request.header("dapr-app-id", "myapp");
            }
            app.forget_calls();
            let response = request.send().await;
            let calls = app.invocations();
            let Some(expected) = &expected else {
                assert_eq!((response.status, calls.len()), (400, 0), "{what}");
                assert_eq!(response.json()["errorCode"], "ERR_DIRECT_INVOKE", "{what}");
                continue;
            };
            // Some servers read a name such as `%20..` as `..`. The path could then lead to a
            // callback of the app.
            if callboard_policy::path_readings::has_traversal(expected) {
                assert_eq!((response.status, calls.len()), (403, 0), "{what}");
                continue;
            }
            assert_eq!(response.status, 200, "{what}: {}", response.text());
            assert_eq!(response.body, body, "{what}");
            let [seen] = calls.as_slice() else {
                panic!("{what}: {} calls", calls.len())
            };
            assert_eq!(&seen.path, expected, "{what}");
            assert_eq!(seen.query.as_deref(), Some(query.as_str()), "{what}");
            assert_eq!(
                seen.header(&name).map(str::trim),
                Some(value.trim()),
                "{what}"
            );
        }
    }
    assert!(
        refused > 0 && refused < ROUNDS / 2,
        "seed {seed}: {refused} of {ROUNDS} methods are refused"
    );
}

/// An invocation would run at the same time as a turn of the actor.
#[tokio::test]
async fn callbacks_of_actors_cannot_be_invoked() {
    let app = App::hosting(&["Cart"]).await;
    let node = Setup::default().app(&app).ready().await;
    for path in [
        "actors/Cart/alice/method/pay",
        "%61ctors/Cart/alice",
        "%2561ctors/Cart/alice",
        "x/../actors/Cart/alice",
        "dapr/config",
    ] {
        let asked = app.count("/dapr/config");
        node.put(&format!("/v1.0/invoke/myapp/method/{path}"))
            .send()
            .await
            .expect(403);
        assert_eq!(
            (app.count("/actors/Cart"), app.count("/dapr/config")),
            (0, asked),
            "{path}"
        );
    }
    // A path of the app's own.
    app.respond_with("/actors/42", 200, "an actor of a film");
    node.get("/v1.0/invoke/myapp/method/actors/42")
        .send()
        .await
        .expect(200);
}

/// Until an app has answered `/dapr/config`, its node does not know whether it hosts actors.
#[tokio::test]
async fn a_path_like_a_callback_waits_until_the_app_has_named_its_types() {
    let (app, gate) = (App::plain().await, Arc::new(Gate::closed()));
    app.hold_at("/dapr/config", &gate);
    app.respond_with("/actors/42", 200, "an actor of a film");
    let node = Setup::default().app(&app).start().await;
    app.wait_for(1, "/dapr/config", TIMEOUT).await;
    let call = tokio::spawn(node.get("/v1.0/invoke/myapp/method/actors/42").send());
    stays(
        Duration::from_millis(300),
        "that the call is answered",
        false,
        async || call.is_finished(),
    )
    .await;
    gate.open();
    call.await.expect("sent").expect(200);
}
