//! Tests of whole pages, with a cluster API whose every text is a script tag.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use callboard_admin::{AdminRoute, BASE_PATH, OPENAPI};
use serde_json::{Value, json as value};

use super::*;
use crate::visit::{BackendResponse, percent_encode};

const HOSTILE: &str = "\"'></textarea><script>alert(1)</script>";

static DESCRIPTION: LazyLock<Value> = LazyLock::new(|| serde_json::from_str(OPENAPI).unwrap());

/// Accepts the tokens `operator` and `reader`. It checks no parameter, so only the console can
/// refuse one.
struct HostileBackend;

impl ConsoleBackend for HostileBackend {
    fn send(&self, _: IpAddr, request: Request<Body>) -> BackendResponse<'_> {
        let role = request
            .headers()
            .get(AUTHORIZATION)
            .and_then(|value| value.to_str().ok());
        let response = match role {
            None => text(StatusCode::UNAUTHORIZED, "no token"),
            Some("reader") if request.method() != Method::GET => {
                text(StatusCode::FORBIDDEN, "only a reader")
            }
            Some(role) => json(answer(&request, role).to_string()),
        };
        Box::pin(std::future::ready(response))
    }

    fn refusal(&self) -> Option<&str> {
        None
    }

    fn audit_refused_form(&self, _: IpAddr, _: &Parts, _: StatusCode) {}

    fn log_out(&self, _: &str) {}

    fn log_in(&self, _: &str) -> Option<String> {
        None
    }
}

fn answer(request: &Request<Body>, role: &str) -> Value {
    let segments: Vec<&str> = request
        .uri()
        .path()
        .strip_prefix(BASE_PATH)
        .unwrap()
        .split('/')
        .collect();
    let route = AdminRoute::find(request.method(), &segments).unwrap();
    let operation = &DESCRIPTION["paths"][format!("{BASE_PATH}{}", route.path())]
        [route.method().as_str().to_lowercase()];
    let mut response =
        example(&operation["responses"]["200"]["content"]["application/json"]["schema"]);
    if route == AdminRoute::GetConsole {
        response["role"] = role.into();
    } else if route == AdminRoute::ListTopics {
        // Only such a group has the button that removes it.
        response["topics"][0]["groups"][0]["subscribers"] = value!(0);
    } else if route == AdminRoute::ListNodes {
        // A drain needs a second node.
        let mut other = response["nodes"][0].clone();
        other["id"] = value!("other");
        response["nodes"].as_array_mut().unwrap().push(other);
    }
    response
}

/// A value with all fields of a schema, and one row in each list.
fn example(schema: &Value) -> Value {
    if let Some(reference) = schema["$ref"].as_str() {
        return example(DESCRIPTION.pointer(&reference[1..]).unwrap());
    }
    if let Some(choices) = schema["oneOf"].as_array() {
        return choices
            .iter()
            .map(example)
            .rfind(|choice| !choice.is_null())
            .unwrap();
    }
    if let Some(parts) = schema["allOf"].as_array() {
        return Value::Object(
            parts
                .iter()
                .flat_map(|part| example(part).as_object().unwrap().clone())
                .collect(),
        );
    }
    match schema["type"].as_str().or(schema["type"][0].as_str()) {
        Some("string") => schema["enum"][0].as_str().unwrap_or(HOSTILE).into(),
        Some("integer" | "number") => value!(1),
        Some("boolean") => value!(false),
        Some("array") => Value::Array(vec![example(&schema["items"])]),
        Some("object") => {
            let fields = schema["properties"].as_object().into_iter().flatten();
            Value::Object(
                fields
                    .map(|(name, field)| (name.clone(), example(field)))
                    .collect(),
            )
        }
        _ => Value::Null,
    }
}

async fn ask(
    console: &ConsoleServer,
    method: &str,
    target: &str,
    role: &str,
    form: String,
) -> (Response<()>, String) {
    let mut request = Request::builder()
        .method(method)
        .uri(target)
        .header("host", "localhost");
    if !role.is_empty() {
        request = request.header(AUTHORIZATION, role);
    }
    let (head, ()) = request.body(()).unwrap().into_parts();
    let (head, body) = console.respond(head, Body::full(form)).await.into_parts();
    let body = body.collect(u64::MAX).await.unwrap();
    (
        Response::from_parts(head, ()),
        String::from_utf8(body.to_vec()).unwrap(),
    )
}

fn console() -> ConsoleServer {
    ConsoleServer::new(Arc::new(HostileBackend), &[])
}

#[tokio::test]
async fn every_page_shows_a_script_tag_as_text() {
    let console = console();
    let details = [
        "/cluster/drain",
        "/app",
        "/actor",
        "/trace",
        "/service",
        "/item",
        "/proxy",
        "/topic",
        "/event",
        "/workflow",
    ];
    let names = [
        "id", "type", "q", "node", "name", "key", "pubsub", "topic", "group", "event",
    ];
    let query = names
        .map(|name| format!("{name}={}", percent_encode(HOSTILE)))
        .join("&");
    for path in SECTIONS.map(|link| link.path).into_iter().chain(details) {
        for target in [path.to_owned(), format!("{path}?view=dropped&{query}")] {
            let (head, page) = ask(&console, "GET", &target, "operator", String::new()).await;
            assert_eq!(head.status(), 200, "{target}");
            assert!(
                head.headers()["content-security-policy"]
                    .to_str()
                    .unwrap()
                    .contains("default-src 'none'")
            );
            assert!(
                page.contains("alert(1)") && !page.contains("<script>"),
                "{target}: {page}"
            );
            assert!(
                !page.contains("cannot be shown") && !page.contains(" style="),
                "{target}: {page}"
            );
        }
    }
}

#[tokio::test]
async fn an_unknown_status_offers_no_change_of_workflows() {
    let console = console();
    for (status, has_actions) in [("", true), ("bogus", false)] {
        let target = format!("/workflows?app=shop&status={status}");
        let (_, page) = ask(&console, "GET", &target, "operator", String::new()).await;
        assert_eq!(page.contains("/do/change-workflows"), has_actions, "{page}");
    }
}

#[tokio::test]
async fn a_stranger_gets_only_the_login_page() {
    let (head, page) = ask(&console(), "GET", "/actors", "", String::new()).await;
    assert_eq!(head.status(), 401);
    assert!(
        page.contains("data-page=\"login\"") && !page.contains("alert(1)"),
        "{page}"
    );
}

#[tokio::test]
async fn a_download_needs_a_role_and_is_never_a_page() {
    let hostile = percent_encode("../a\"\r\n<b>.html");
    let target = format!("/workflow/payload?app=shop&id={hostile}&payload=input");

    let (head, _) = ask(&console(), "GET", &target, "reader", String::new()).await;
    assert_eq!(head.status(), 200);
    for (name, value) in [
        ("content-type", "application/octet-stream"),
        ("x-content-type-options", "nosniff"),
        (
            "content-disposition",
            "attachment; filename=\"___a____b__html-input.txt\"",
        ),
    ] {
        assert_eq!(head.headers()[name], value);
    }

    let (head, _) = ask(&console(), "GET", &target, "", String::new()).await;
    assert_eq!(head.status(), 401);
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
        let (head, page) = ask(
            &console,
            method,
            "/do/call?type=a&id=b&method=c",
            role,
            form.to_owned(),
        )
        .await;
        assert_eq!(head.status(), status, "{method} {role} {form}");
        assert_eq!(page.contains("data-ok=\"true\""), status == 200, "{page}");
        assert!(!page.contains("<script>"), "{page}");
    }
    let (_, page) = ask(
        &console,
        "GET",
        "/actor?type=a&id=b",
        "reader",
        String::new(),
    )
    .await;
    assert!(!page.contains("/do/"), "{page}");
}

/// Sends a form as an operator, and returns the page with its outcome.
async fn submit(console: &ConsoleServer, target: &str, fields: &str) -> String {
    ask(
        console,
        "POST",
        target,
        "operator",
        format!("page-token={}&{fields}", console.guard.page_token()),
    )
    .await
    .1
}

#[tokio::test]
async fn each_form_of_the_pages_is_a_valid_request() {
    let console = console();
    let mut actions = BTreeSet::new();
    for path in [
        "/cluster/drain?node=*",
        "/actor?type=*&id=*",
        "/reminders?type=*&app=&namespace=",
        "/reminders?view=dropped&app=*",
        "/topic?pubsub=*&topic=*",
        "/topic?pubsub=*&topic=*&group=*",
        "/configuration",
        "/item?key=*&labels=*",
        "/service?id=*",
        "/item?key=*&labels=*&store=*",
        "/proxy?name=*",
        "/workflows?app=*",
    ] {
        let (_, page) = ask(
            &console,
            "GET",
            &path.replace('*', &percent_encode(HOSTILE)),
            "operator",
            String::new(),
        )
        .await;
        for form in page.split(" action=\"/do/").skip(1) {
            let target = form.split_once('"').unwrap().0.replace("&#38;", "&");
            let action = target.split_once('?').unwrap().0;
            let fields = match action {
                "call" => "method=add",
                "set-item" => "key=a&store=&namespace=",
                "set-kie" => "key=a&labels=&domain=&project=&type=",
                _ => "",
            };
            let outcome = submit(&console, &format!("/do/{target}"), fields).await;
            assert!(
                outcome.contains("data-ok") && !outcome.contains("That has failed"),
                "{target}: {outcome}"
            );
            assert!(!outcome.contains("<script>"), "{target}: {outcome}");
            actions.insert(action.to_owned());
        }
    }
    assert_eq!(actions.len(), 19, "{actions:?}");
}

#[tokio::test]
async fn an_empty_or_unknown_field_stops_an_action() {
    let console = console();
    for (target, field, why) in [
        ("/do/drain?wait=0", "node=", "Node is empty"),
        ("/do/delete-reminder?type=a", "id=", "Id is empty"),
        ("/do/fire?type=a&id=b", "name=", "Name is empty"),
        (
            "/do/discard-parked?pubsub=a&topic=b&group=c",
            "event=",
            "Event is empty",
        ),
        (
            "/do/delete-value?type=a&id=b&key=c",
            "etag=",
            "Etag is empty",
        ),
        (
            "/do/purge-topic?pubsub=a&topic=b",
            "group=c",
            "Group is not one of the parameters",
        ),
        ("/do/delete-actor?type=a", "id=%FF", "valid"),
    ] {
        let in_form = submit(&console, target, field).await;
        let in_query = submit(&console, &format!("{target}&{field}"), "").await;
        for page in [in_form, in_query] {
            assert!(
                page.contains(why) && !page.contains("data-ok=\"true\""),
                "{target} {field}: {page}"
            );
        }
    }
}
