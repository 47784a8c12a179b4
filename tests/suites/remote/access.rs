//! The Configuration of an app's node decides which callers may call which methods of the app.

use callboard_tests::app::{App, Reply};
use callboard_tests::grpc::common::http_extension::Verb;
use callboard_tests::grpc::common::{HttpExtension, InvokeRequest, InvokeResponse};
use callboard_tests::grpc::runtime::InvokeServiceRequest;
use callboard_tests::grpc::{ECHO, client, frame, message, ok_reply};
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};
use tokio::sync::OnceCell;
use tonic::{Code, Status};

use crate::stage::guest;

const ON_INVOKE: &str = "/dapr.proto.runtime.v1.AppCallback/OnInvoke";
const CALLER: &str = "access-caller";
/// The apps that are called, named after their protocol.
const HTTP: &str = "access-http";
const GRPC: &str = "access-grpc";

/// Two apps that [`CALLER`] may call for a few methods, and that no other app may call at all.
struct AccessScene {
    caller: Node,
    http: App,
    grpc: App,
    callees: [Node; 2],
}

fn access(operations: Value) -> Value {
    let policy = json!({
        "appId": CALLER, "namespace": "default", "trustDomain": "public", "defaultAction": "deny", "operations": operations
    });
    json!({"accessControl": {"defaultAction": "deny", "trustDomain": "public", "policies": [policy]}})
}

async fn scene() -> &'static AccessScene {
    static SCENE: OnceCell<AccessScene> = OnceCell::const_new();
    SCENE
        .get_or_init(async || {
            let (http, grpc) = (App::plain().await, App::plain().await);
            http.on("/", async |call| Reply::ok().body(call.path));
            grpc.on(ON_INVOKE, async |call| {
                let asked: InvokeRequest = message(call.body);
                let data = callboard_proto::Any {
                    type_url: String::new(),
                    value: asked.method.into_bytes(),
                };
                ok_reply(&InvokeResponse {
                    data: Some(data),
                    content_type: String::new(),
                })
            });
            grpc.on("/my.own.Service/", async |_| {
                ok_reply(&InvokeRequest::default())
            });
            let access = access(json!([
                {"name": "/public", "httpVerb": ["*"], "action": "allow"},
                {"name": "/orders/*", "httpVerb": ["GET"], "action": "allow"},
                {"name": ECHO, "action": "allow"}
            ]));
            let callee = |name, app| {
                Setup::new(name)
                    .app(app)
                    .configuration("access", access.clone())
            };
            let callees = [
                guest(callee(HTTP, &http)).await,
                guest(callee(GRPC, &grpc).arg("--app-protocol=grpc")).await,
            ];
            let caller = guest(Setup::new(CALLER)).await;
            for name in [HTTP, GRPC] {
                known(&caller, name).await;
            }
            AccessScene {
                caller,
                http,
                grpc,
                callees,
            }
        })
        .await
}

/// Waits until the node can reach the app, with any status of the response.
async fn known(node: &Node, app_id: &str) {
    eventually(TIMEOUT, "the app is known", async || {
        let response = node
            .get(&format!("/v1.0/invoke/{app_id}/method/public"))
            .send()
            .await;
        (response.status != 500).then_some(())
    })
    .await;
}

async fn get(node: &Node, app_id: &str, method: &str) -> (u16, String) {
    let response = node
        .get(&format!("/v1.0/invoke/{app_id}/method/{method}"))
        .send()
        .await;
    (response.status, response.text())
}

/// Invokes the app over gRPC.
async fn invoke(node: &Node, app_id: &str, method: &str) -> Result<String, Status> {
    let http_extension = Some(HttpExtension {
        verb: Verb::Get.into(),
        querystring: String::new(),
    });
    let message = InvokeRequest {
        method: method.to_owned(),
        http_extension,
        ..InvokeRequest::default()
    };
    let asked = InvokeServiceRequest {
        id: app_id.to_owned(),
        message: Some(message),
    };
    let response = client(node).await.invoke_service(asked).await?.into_inner();
    Ok(String::from_utf8_lossy(&response.data.unwrap_or_default().value).into_owned())
}

/// Whether any request to the app contains this name.
fn has_seen(app: &App, name: &str) -> bool {
    app.calls()
        .iter()
        .any(|call| call.path.contains(name) || call.text().contains(name))
}

/// dapr.md 7.6
#[tokio::test]
async fn only_allowed_paths_reach_an_http_app_in_any_spelling() {
    let AccessScene {
        caller,
        http,
        callees,
        ..
    } = scene().await;
    for (method, seen) in [
        ("public", "/public"),
        ("PUBLIC", "/PUBLIC"),
        ("public///extra", "/public///extra"),
        ("admin/../public/", "/public/"),
        ("orders/7", "/orders/7"),
    ] {
        assert_eq!(
            get(caller, HTTP, method).await,
            (200, seen.to_owned()),
            "{method}"
        );
    }
    for (method, status) in [
        ("admin", 403),
        ("orders/7/items", 403),
        ("public%2F..%2Fadmin", 400),
        ("public%2Fadmin", 403),
        ("//admin", 403),
        ("public%23/../admin", 403),
        ("admin%5C..%5Cpublic", 400),
        ("admin%22x", 403),
        ("admin%2Ax", 403),
        ("public;/../admin", 403),
        ("public%252F..%252Fadmin", 400),
        ("public%252Fadmin", 403),
        ("admin%3Fx", 403),
        ("admin%00public", 400),
    ] {
        let (answered, text) = get(caller, HTTP, method).await;
        assert_eq!(answered, status, "{method}: {text}");
        assert!(text.contains("ERR_DIRECT_INVOKE"), "{method}: {text}");
    }
    let denied = caller
        .post(&format!("/v1.0/invoke/{HTTP}/method/orders/7"))
        .send()
        .await;
    let who = format!("spiffe://public/ns/default/{CALLER} operation: orders/7 verb: POST");
    denied.expect_error(
        403,
        "ERR_DIRECT_INVOKE",
        &format!("access control policy has denied access to id: {who}"),
    );
    assert!(!has_seen(http, "admin"));
    for outcome in ["allowed", "blocked"] {
        let of = "{trustDomain=\"public\",namespace=\"default\"}";
        let counted = format!("dapr_runtime_acl_app_policy_action_{outcome}_total{of}");
        assert!(callees[0].metric(&counted).await > 0, "{outcome}");
    }
}

/// An app that calls itself may reach another instance of itself.
#[tokio::test]
async fn an_app_that_denies_all_callers_can_call_its_own_instances() {
    const OWN: &str = "access-own";
    let apps = [App::plain().await, App::plain().await];
    apps.iter().for_each(|app| app.respond_with("/m", 200, ""));
    let instance = |app| {
        guest(
            Setup::new(OWN)
                .app(app)
                .configuration("access", access(json!([]))),
        )
    };
    let nodes = [instance(&apps[0]).await, instance(&apps[1]).await];
    eventually(TIMEOUT, "both are called", async || {
        for key in 0..16 {
            let call = nodes[0]
                .get(&format!("/v1.0/invoke/{OWN}/method/m"))
                .header("callboard-hash-key", &key.to_string());
            call.send().await.expect(200);
        }
        apps.iter().all(|app| app.count("/m") > 0).then_some(())
    })
    .await;
    let stranger = scene().await;
    known(&stranger.caller, OWN).await;
    assert_eq!(get(&stranger.caller, OWN, "m").await.0, 403);
}

/// daprd/serviceinvocation/http/reservedchars/aclbypass.go
#[tokio::test]
async fn no_spelling_of_a_path_reaches_a_denied_method_of_a_grpc_app() {
    let AccessScene { caller, grpc, .. } = scene().await;
    for (method, seen) in [
        ("public", "public"),
        ("admin/../public/", "public/"),
        ("admin/../../public", "public"),
    ] {
        assert_eq!(
            get(caller, GRPC, method).await,
            (200, seen.to_owned()),
            "{method}"
        );
    }
    for method in [
        "unauthorized",
        "public%23/../unauthorized",
        "public%3F/../unauthorized",
        "public%23/../../unauthorized",
        "public/sub%23/../../unauthorized",
        "unauthorized/",
        "public%0D/../unauthorized",
        "public%25/../unauthorized",
    ] {
        assert_eq!(get(caller, GRPC, method).await.0, 403, "{method}");
    }
    assert!(!has_seen(grpc, "unauthorized"));
}

/// daprd/serviceinvocation/grpc/reservedchars/acl.go
#[tokio::test]
async fn over_grpc_a_method_is_taken_as_it_is_written() {
    let AccessScene { caller, grpc, .. } = scene().await;
    for method in [
        "public",
        "admin/../public",
        "admin/../../public",
        "/admin%09/../public",
        "/admin%0A/../public",
    ] {
        assert_eq!(
            invoke(caller, GRPC, method).await.expect(method),
            "public",
            "{method}"
        );
    }
    for method in [
        "admin",
        "Public",
        "admin#stream",
        "admin?stream",
        "admin%stream",
        "public/../admin",
        "public#/../admin",
        "public%/../admin",
        "admin\0public",
        "admin%2F..%2Fpublic",
        "admin%2Fpublic",
        "admin\\..\\public",
        "/public;../../admin",
        "/admin\t/../public",
        "/admin\u{ff0f}..\u{ff0f}public",
        "/admin%C0%AF..%C0%AFpublic",
    ] {
        assert_eq!(
            invoke(caller, GRPC, method).await.expect_err(method).code(),
            Code::Internal,
            "{method:?}"
        );
    }
    assert!(!has_seen(grpc, "admin"));
}

/// daprd/serviceinvocation/grpc/reservedchars/aclbypass.go
#[tokio::test]
async fn a_grpc_caller_cannot_reach_a_denied_path_of_an_http_app() {
    let AccessScene { caller, http, .. } = scene().await;
    assert_eq!(
        invoke(caller, HTTP, "/public")
            .await
            .expect("it is allowed"),
        "/public"
    );
    for method in [
        "/unauthorized",
        "/public%23/../unauthorized",
        "/public%3F/../unauthorized",
        "/public%23/../../unauthorized",
        "/public/sub%23/../../unauthorized",
        "/public\r/../unauthorized",
        "/public/../unauthorized",
        "/public%2F..%2Funauthorized",
        "admin%2F..%2Fpublic",
        "admin%2Fsecret%2F..%2F..%2Fpublic",
    ] {
        assert_eq!(
            invoke(caller, HTTP, method).await.expect_err(method).code(),
            Code::Internal,
            "{method:?}"
        );
    }
    assert!(!has_seen(http, "unauthorized"));
}

/// dapr.md 1.9
#[tokio::test]
async fn a_proxied_call_of_a_denied_method_ends_with_permission_denied() {
    let AccessScene { caller, grpc, .. } = scene().await;
    for (path, status) in [
        (ECHO, None),
        ("/my.own.Service/Other", Some("7")),
        (ON_INVOKE, Some("7")),
    ] {
        let call = request(caller.grpc(), "POST", path)
            .h2()
            .header("content-type", "application/grpc");
        // Only nodes may set this header: it has no effect in a client's request.
        let call = call.header("callboard-method", ECHO);
        let response = call
            .header("dapr-app-id", GRPC)
            .body(frame(&InvokeRequest::default()))
            .send()
            .await
            .expect(200);
        assert_eq!(
            response.header("grpc-status"),
            status,
            "{path}: {:?}",
            response.headers
        );
    }
    assert!(!has_seen(grpc, "Other"));
}

/// An app that names another app in its headers still has only its own rights.
#[tokio::test]
async fn callers_without_a_policy_get_the_lists_default_and_cannot_forge_an_app_id() {
    scene().await;
    let stranger = guest(Setup::new("access-stranger")).await;
    known(&stranger, HTTP).await;
    let call = stranger.get(&format!("/v1.0/invoke/{HTTP}/method/public"));
    let call = call
        .header("dapr-caller-app-id", CALLER)
        .header("dapr-caller-namespace", "default");
    call.send()
        .await
        .expect_error(403, "ERR_DIRECT_INVOKE", "access-stranger");
}

/// daprd/serviceinvocation/accesscontrol/trustdomain.go
#[tokio::test]
async fn nodes_of_one_trust_domain_know_each_other_by_it() {
    let app = App::plain().await;
    app.respond_with("/hello", 200, "hello");
    let of = |domain: &str, policies: Value| json!({"accessControl": {"trustDomain": domain, "policies": policies}});
    let member = json!({
        "appId": "domain-member", "namespace": "default", "trustDomain": "helloworld", "defaultAction": "allow"
    });
    let setup = Setup::new("domain-callee")
        .app(&app)
        .configuration("access", of("helloworld", json!([member])));
    let _callee = guest(setup).await;
    for (domain, response) in [("helloworld", Ok("hello")), ("public", Err(Code::Internal))] {
        let caller =
            guest(Setup::new("domain-member").configuration("access", of(domain, json!([])))).await;
        known(&caller, "domain-callee").await;
        let answered = invoke(&caller, "domain-callee", "hello")
            .await
            .map_err(|status| status.code());
        assert_eq!(
            answered.as_deref().map_err(|code| *code),
            response,
            "{domain}"
        );
        // Only nodes may set this header: it has no effect in an app's request.
        let call = caller
            .get("/v1.0/invoke/domain-callee/method/hello")
            .header("callboard-trust-domain", "helloworld");
        assert_eq!(
            call.send().await.status,
            if response.is_ok() { 200 } else { 403 },
            "{domain}"
        );
    }
}

/// dapr.md 7.6: the list does not apply to an app's calls of itself. A changed list applies from
/// then on.
#[tokio::test]
async fn a_list_applies_only_to_other_apps_and_changes_with_its_file() {
    let app = App::plain().await;
    app.respond_with("/foo", 200, "well");
    let setup = Setup::new("access-moody")
        .app(&app)
        .configuration("access", access(json!([])));
    let callee = guest(setup.clone()).await;
    let caller = &scene().await.caller;
    known(caller, "access-moody").await;
    assert_eq!(get(caller, "access-moody", "foo").await.0, 403);
    assert_eq!(get(&callee, "access-moody", "foo").await.0, 200);
    let operations = json!([{"name": "/foo", "httpVerb": ["*"], "action": "allow"}]);
    // Capital letters in field names make no difference.
    let none = json!({"accesscontrol": {"defaultaction": "deny"}});
    for (list, status) in [(access(operations), 200), (none, 403)] {
        drop(setup.clone().configuration("access", list));
        eventually(
            TIMEOUT,
            &format!("the call is answered with {status}"),
            async || (get(caller, "access-moody", "foo").await.0 == status).then_some(()),
        )
        .await;
    }
}
