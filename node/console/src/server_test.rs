//! Tests of whole pages, with a cluster API whose every text is a script tag.

use serde_json::{Value, json as value};

use super::*;
use crate::visit::{BackendAnswer, escaped};

const HOSTILE: &str = "\"'></textarea><script>alert(1)</script>";

/// Accepts the tokens `operator` and `reader`.
struct HostileBackend;

impl ConsoleBackend for HostileBackend {
    fn send(&self, _: IpAddr, request: Request<Body>) -> BackendAnswer<'_> {
        let role = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let response = match role {
            None => text(StatusCode::UNAUTHORIZED, "no token"),
            Some("reader") if request.method() != Method::GET => text(StatusCode::FORBIDDEN, "only a reader"),
            Some(role) => json(answer(request.uri().path(), role).to_string()),
        };
        Box::pin(std::future::ready(response))
    }

    fn log_in(&self, _: &str) -> Option<String> {
        None
    }
}

/// One row has the fields of all kinds of rows.
fn answer(path: &str, role: &str) -> Value {
    let mut row = value!({
        "figures": { "calls": 1 }, "types": [HOSTILE], "paths": [HOSTILE], "partition": 0, "version": HOSTILE,
        "ageMs": 1, "waits": false, "waiting": 0, "waiters": [], "lastTurnMs": 1,
    });
    let texts = "id name node namespace type actorType actorId method owner host key value from to trace reason error \
                 serviceId store period pubsub topic group event";
    for field in texts.split_whitespace() {
        row[field] = HOSTILE.into();
    }
    row["groups"] = value!([{ "group": HOSTILE, "parked": 1 }]);
    let rows = value!([row]);
    let none = value!([]);
    match path.trim_start_matches("/cluster/v1/") {
        "console" => value!({ "role": role, "node": HOSTILE, "cluster": HOSTILE }),
        "status" => value!({ "problems": [{ "what": HOSTILE, "advice": HOSTILE, "since": HOSTILE }] }),
        "nodes" => value!({ "nodes": [{ "id": HOSTILE, "name": HOSTILE, "app": { "id": HOSTILE } }] }),
        "calls" => value!({ "turns": rows, "cycles": none, "running": 1, "waiting": 0, "silent": [HOSTILE] }),
        "activations" => value!({ "actors": rows, "active": 1, "silent": none }),
        "activation" => value!({ "partition": 0, "running": rows, "waiting": none, "timers": rows, "silent": none }),
        _ => value!({
            "actors": rows, "state": rows, "reminders": rows, "rows": rows, "types": rows, "methods": rows,
            "edges": rows, "turns": rows, "calls": rows, "steps": rows, "services": rows, "items": rows,
            "versions": rows, "proxies": rows, "stores": rows, "body": HOSTILE, "topics": rows, "events": rows,
            "content": HOSTILE,
        }),
    }
}

async fn ask(console: &ConsoleServer, method: &str, target: &str, role: &str, form: String) -> (Response<()>, String) {
    let mut request = Request::builder().method(method).uri(target).header("host", "localhost");
    if !role.is_empty() {
        request = request.header(AUTHORIZATION, role);
    }
    let (head, ()) = request.body(()).unwrap().into_parts();
    let (head, body) = console.answer(head, Body::full(form)).await.into_parts();
    let body = body.collect(u64::MAX).await.unwrap();
    (Response::from_parts(head, ()), String::from_utf8(body.to_vec()).unwrap())
}

fn console() -> ConsoleServer {
    ConsoleServer::new(Arc::new(HostileBackend), &[])
}

#[tokio::test]
async fn every_page_shows_a_script_tag_as_text() {
    let console = console();
    let details = ["/cluster/drain", "/actor", "/trace", "/service", "/item", "/proxy", "/topic", "/event"];
    let names = ["id", "type", "q", "node", "name", "key", "pubsub", "topic", "group", "event"];
    let query = names.map(|name| format!("{name}={}", escaped(HOSTILE))).join("&");
    for path in SECTIONS.map(|link| link.path).into_iter().chain(details) {
        for target in [path.to_owned(), format!("{path}?view=dropped&{query}")] {
            let (head, page) = ask(&console, "GET", &target, "operator", String::new()).await;
            assert_eq!(head.status(), 200, "{target}");
            assert!(head.headers()["content-security-policy"].to_str().unwrap().contains("default-src 'none'"));
            assert!(page.contains("alert(1)") && !page.contains("<script>"), "{target}: {page}");
            assert!(!page.contains("cannot be shown") && !page.contains(" style="), "{target}: {page}");
        }
    }
}

#[tokio::test]
async fn a_stranger_gets_only_the_login_page() {
    let (head, page) = ask(&console(), "GET", "/actors", "", String::new()).await;
    assert_eq!(head.status(), 401);
    assert!(page.contains("data-page=\"login\"") && !page.contains("alert(1)"), "{page}");
}

#[tokio::test]
async fn a_change_needs_a_post_the_page_token_and_the_right() {
    let console = console();
    let form = format!("page-token={}", console.guard.page_token());
    for (method, role, form, status) in [
        ("POST", "operator", form.as_str(), 200),
        ("GET", "operator", form.as_str(), 404),
        ("POST", "operator", "", 403),
        ("POST", "reader", form.as_str(), 403),
        ("POST", "", form.as_str(), 401),
    ] {
        let (head, page) = ask(&console, method, "/do/call?type=a&id=b&method=c", role, form.to_owned()).await;
        assert_eq!(head.status(), status, "{method} {role} {form}");
        assert_eq!(page.contains("data-ok=\"true\""), status == 200, "{page}");
        assert!(!page.contains("<script>"), "{page}");
    }
    let (_, page) = ask(&console, "GET", "/actor?type=a&id=b", "reader", String::new()).await;
    assert!(!page.contains("/do/"), "{page}");
}
