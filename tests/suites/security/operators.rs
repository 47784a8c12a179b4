//! Operators have rights of their own, and an app has only what is its own.

use std::path::Path;
use std::process::Output;

use callboard_admin::AdminRoute;
use callboard_tests::app::App;
use callboard_tests::cluster::Cluster;
use callboard_tests::docs::root;
use callboard_tests::http::{TestResponse, request};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::{lan, ports};
use serde_json::json;

const APP_TOKEN: &str = "of-the-app";

// Who may: a stranger, an app, a reader, an operator.
const ANYONE: [bool; 4] = [true, true, true, true];
const MEMBERS: [bool; 4] = [false, true, true, true];
const APPS: [bool; 4] = [false, true, false, true];
const READERS: [bool; 4] = [false, false, true, true];
const OPERATORS: [bool; 4] = [false, false, false, true];

/// Every route of the HTTP API.
const RIGHTS: &[(&str, &str, [bool; 4])] = &[
    ("GET", "/v1.0/healthz", ANYONE),
    ("GET", "/v1.0/healthz/outbound", ANYONE),
    ("GET", "/cluster/v1/ready", MEMBERS),
    ("POST", "/v1.0/actors/Cart/a/method/add", APPS),
    ("POST", "/v1.0/actors/Cart/a/state", APPS),
    ("GET", "/v1.0/actors/Cart/a/state/items", APPS),
    ("PUT", "/v1.0/actors/Cart/a/reminders/nag", APPS),
    ("GET", "/v1.0/actors/Cart/a/reminders/nag", APPS),
    ("DELETE", "/v1.0/actors/Cart/a/reminders/nag", APPS),
    ("GET", "/v1.0/actors/Cart/a/reminders", APPS),
    ("PUT", "/v1.0/actors/Cart/a/timers/tick", APPS),
    ("GET", "/v1.0/actors/Cart/a/timers/tick", APPS),
    ("GET", "/v1.0/actors/Cart/a/timers", APPS),
    ("DELETE", "/v1.0/actors/Cart/a/timers/tick", APPS),
    ("DELETE", "/v1.0/actors/Cart/a", APPS),
    ("GET", "/v1.0/state/statestore/tea", APPS),
    ("POST", "/v1.0/state/statestore", APPS),
    ("DELETE", "/v1.0/state/statestore/tea", APPS),
    ("POST", "/v1.0/state/statestore/bulk", APPS),
    ("POST", "/v1.0/state/statestore/transaction", APPS),
    ("POST", "/v1.0-alpha1/state/statestore/query", APPS),
    ("GET", "/v1.0/secrets/vault/key", APPS),
    ("GET", "/v1.0/configuration/items", APPS),
    ("GET", "/v1.0/configuration/items/subscribe", APPS),
    ("GET", "/v1.0/configuration/items/1/unsubscribe", APPS),
    ("POST", "/v1.0-alpha1/lock/locks", APPS),
    ("POST", "/v1.0-alpha1/prolong/locks", APPS),
    ("POST", "/v1.0-alpha1/unlock/locks", APPS),
    ("POST", "/v1.0/jobs/backup", APPS),
    ("GET", "/v1.0/jobs/backup", APPS),
    ("DELETE", "/v1.0/jobs/backup", APPS),
    ("POST", "/v1.0/bindings/mail", APPS),
    ("POST", "/v1.0/workflows/dapr/order/start", APPS),
    ("GET", "/v1.0/workflows/dapr/7", APPS),
    ("POST", "/v1.0-beta1/workflows/dapr/7/raiseEvent/paid", APPS),
    ("POST", "/v1.0-alpha1/workflows/dapr/7/purge", APPS),
    ("PUT", "/v1.0-alpha1/crypto/vault/encrypt", APPS),
    ("POST", "/v1.0/publish/bus/topic", APPS),
    ("POST", "/v1.0/publish/bulk/bus/topic", APPS),
    ("POST", "/v1.0-alpha1/publish/bulk/bus/topic", APPS),
    ("GET", "/v1.0/metadata", APPS),
    ("PUT", "/v1.0/metadata/colour", APPS),
    ("GET", "/v1.0/invoke/shop/method/checkout", APPS),
    ("GET", "/v4/default/registry/microservices", APPS),
    ("POST", "/v4/default/registry/microservices", APPS),
    ("GET", "/cluster/v1/actors", READERS),
    ("GET", "/cluster/v1/state?prefix=", READERS),
    ("GET", "//cluster/./v1/%73tate?prefix=", READERS),
    ("GET", "/cluster/v1/ready/../state?prefix=", READERS),
    ("GET", "/cluster/v1/reminders", READERS),
    ("GET", "/cluster/v1/actor", READERS),
    ("GET", "/cluster/v1/firings", READERS),
    ("GET", "/cluster/v1/firings/dropped", READERS),
    ("GET", "/cluster/v1/jobs", READERS),
    ("GET", "/cluster/v1/topics", READERS),
    ("GET", "/cluster/v1/topics/events", READERS),
    ("GET", "/cluster/v1/topics/parked", READERS),
    ("GET", "/cluster/v1/topics/event", READERS),
    ("POST", "/cluster/v1/topics/redeliver", OPERATORS),
    ("POST", "/cluster/v1/topics/send-back", OPERATORS),
    ("POST", "/cluster/v1/topics/seek", OPERATORS),
    ("DELETE", "/cluster/v1/topics/events", OPERATORS),
    ("DELETE", "/cluster/v1/topics/parked", OPERATORS),
    ("DELETE", "/cluster/v1/topics/group", OPERATORS),
    ("GET", "/cluster/v1/workflows", READERS),
    ("GET", "/cluster/v1/workflows/counts", READERS),
    ("GET", "/cluster/v1/workflows/workers", READERS),
    ("GET", "/cluster/v1/workflow", READERS),
    ("GET", "/cluster/v1/workflow/payload", READERS),
    ("POST", "/cluster/v1/workflows", OPERATORS),
    ("POST", "/cluster/v1/workflows/change", OPERATORS),
    ("DELETE", "/cluster/v1/workflow", OPERATORS),
    ("POST", "/cluster/v1/workflow/raise", OPERATORS),
    ("POST", "/cluster/v1/workflow/suspend", OPERATORS),
    ("POST", "/cluster/v1/workflow/resume", OPERATORS),
    ("POST", "/cluster/v1/workflow/terminate", OPERATORS),
    ("POST", "/cluster/v1/workflow/rerun", OPERATORS),
    ("GET", "/cluster/v1/configuration/stores", READERS),
    ("GET", "/cluster/v1/configuration/items", READERS),
    ("GET", "/cluster/v1/configuration/history", READERS),
    ("DELETE", "/cluster/v1/actor", OPERATORS),
    ("POST", "/cluster/v1/actor/call", OPERATORS),
    ("PUT", "/cluster/v1/actor/state", OPERATORS),
    ("DELETE", "/cluster/v1/actor/state", OPERATORS),
    ("POST", "/cluster/v1/reminders/fire", OPERATORS),
    ("DELETE", "/cluster/v1/reminders", OPERATORS),
    ("PUT", "/cluster/v1/configuration/items", OPERATORS),
    ("DELETE", "/cluster/v1/configuration/items", OPERATORS),
    ("GET", "/cluster/v1/kie/items", OPERATORS),
    ("GET", "/cluster/v1/kie/history", OPERATORS),
    ("PUT", "/cluster/v1/kie/items", OPERATORS),
    ("DELETE", "/cluster/v1/kie/items", OPERATORS),
    ("GET", "/cluster/v1/names", READERS),
    ("POST", "/cluster/v1/names/share", OPERATORS),
    ("POST", "/cluster/v1/names/move", OPERATORS),
    ("POST", "/cluster/v1/names/free", OPERATORS),
    ("GET", "/cluster/v1/services", READERS),
    ("GET", "/cluster/v1/instances", READERS),
    ("GET", "/cluster/v1/schemas", READERS),
    ("GET", "/cluster/v1/methods", READERS),
    ("GET", "/cluster/v1/console?login=true", READERS),
    ("GET", "/cluster/v1/proxies", READERS),
    ("GET", "/cluster/v1/proxies/name/trace", READERS),
    ("GET", "/cluster/v1/openapi.json", READERS),
    ("GET", "/cluster/v1/unknown", READERS),
    ("POST", "/cluster/v1/unknown", OPERATORS),
    ("GET", "/cluster/v1/status", READERS),
    ("GET", "/cluster/v1/nodes", READERS),
    ("GET", "/cluster/v1/partitions", READERS),
    ("PUT", "/cluster/v1/partitions", OPERATORS),
    ("GET", "/cluster/v1/moves", READERS),
    ("GET", "/cluster/v1/stats", READERS),
    ("GET", "/cluster/v1/turns", READERS),
    ("GET", "/cluster/v1/traces", READERS),
    ("GET", "/cluster/v1/traces/trace", READERS),
    ("GET", "/cluster/v1/apps", READERS),
    ("GET", "/cluster/v1/app?id=shop", READERS),
    ("GET", "/cluster/v1/store/values?store=statestore", READERS),
    ("GET", "/cluster/v1/calls", READERS),
    ("GET", "/cluster/v1/activations", READERS),
    ("GET", "/cluster/v1/activation?type=cat&id=felix", READERS),
    ("GET", "/v1/o/callboard/apis", READERS),
    (
        "GET",
        "/v1/organizations/callboard/apis/name/revisions/1?format=bundle",
        READERS,
    ),
    ("PUT", "/cluster/v1/environment", OPERATORS),
    ("PUT", "/cluster/v1/instances/mark", OPERATORS),
    ("PUT", "/cluster/v1/registry/root-password", OPERATORS),
    ("POST", "/cluster/v1/ready", OPERATORS),
    ("POST", "/cluster/v1/problems/acknowledge", OPERATORS),
    ("POST", "/cluster/v1/drain", OPERATORS),
    ("POST", "/cluster/v1/leave", OPERATORS),
    ("POST", "/cluster/v1/remove", OPERATORS),
    ("GET", "/cluster/v1/replicas", READERS),
    ("PUT", "/cluster/v1/replicas", OPERATORS),
    ("POST", "/cluster/v1/recover", OPERATORS),
    ("GET", "/cluster/v1/upgrade", READERS),
    ("POST", "/cluster/v1/upgrade", OPERATORS),
    ("POST", "/cluster/v1/clock/advance", OPERATORS),
    ("POST", "/cluster/v1/keys", OPERATORS),
    ("POST", "/cluster/v1/tokens", OPERATORS),
    ("GET", "/cluster/v1/enrolment", READERS),
    ("POST", "/cluster/v1/enrolment/tokens", OPERATORS),
    ("POST", "/cluster/v1/enrolment/revoke", OPERATORS),
    ("POST", "/cluster/v1/import", OPERATORS),
    ("POST", "/cluster/v1/import/batch", OPERATORS),
    ("POST", "/cluster/v1/import/type", OPERATORS),
    ("POST", "/cluster/v1/restore/target", OPERATORS),
    ("PUT", "/cluster/v1/import/floor", OPERATORS),
    ("PUT", "/cluster/v1/restore/registry", OPERATORS),
    ("POST", "/cluster/v1/restore/begin", OPERATORS),
    ("PUT", "/cluster/v1/restore/progress", OPERATORS),
    ("POST", "/cluster/v1/restore/complete", OPERATORS),
    ("POST", "/cluster/v1/restore/abandon", OPERATORS),
    ("POST", "/cluster/v1/backup/cut", OPERATORS),
    ("POST", "/cluster/v1/backup/rows", OPERATORS),
    ("POST", "/cluster/v1/backup/changes", OPERATORS),
    (
        "POST",
        "/v1/o/callboard/apis?action=import&name=name",
        OPERATORS,
    ),
    (
        "POST",
        "/v1/o/callboard/e/default/apis/name/revisions/1/deployments",
        OPERATORS,
    ),
    ("DELETE", "/v1/o/callboard/apis/name", OPERATORS),
    ("GET", "/v1/o/callboard/apps?expand=true", OPERATORS),
    ("GET", "/v1/o/callboard/%64evelopers", OPERATORS),
    ("GET", "/v1/o/callboard/apiproducts", OPERATORS),
    ("GET", "/v1/o/callboard/apis/name/keyvaluemaps", OPERATORS),
    ("GET", "/v1/o/callboard/e/default/targetservers", OPERATORS),
    ("GET", "/v1/o/callboard/e/default/flowhooks", OPERATORS),
    ("POST", "/v1.0/shutdown", APPS),
];

fn source(file: &str) -> String {
    std::fs::read_to_string(root().join("node/interfaces/api/src").join(file))
        .expect("read a source file")
}

/// Returns the variant that each line in the table of Dapr APIs defines.
fn api_variants() -> Vec<String> {
    let apis = source("apis.rs");
    let (_, table) = apis.split_once("\ndapr_apis! {\n").expect("the table");
    table
        .lines()
        .take_while(|line| *line != "}")
        .filter_map(|line| Some(line.split_once(" => ")?.0.trim().to_owned()))
        .collect()
}

/// Returns the text of every file in which a block defines the routes and methods of a Dapr API.
fn block_routes() -> Vec<String> {
    fn collect(directory: &Path, found: &mut Vec<String>) {
        for entry in std::fs::read_dir(directory).expect("read a directory") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                collect(&path, found);
            } else if path.ends_with("route.rs") {
                found.push(std::fs::read_to_string(path).expect("read a source file"));
            }
        }
    }

    let mut found = Vec::new();
    collect(&root().join("node/blocks"), &mut found);
    found.retain(|text| text.contains("impl DaprMethod for"));
    assert_eq!(found.len(), api_variants().len(), "each API has a route.rs");
    found
}

/// Returns the string literals in the method whose signature begins with `signature`.
fn literals<'a>(source: &'a str, signature: &str) -> Vec<&'a str> {
    let (_, rest) = source.rsplit_once(signature).expect("the method");
    let (body, _) = rest.split_once("\n    }\n").expect("its end");

    let literals: Vec<_> = body.split('"').skip(1).step_by(2).collect();
    assert!(!literals.is_empty(), "no names are found in {body}");
    literals
}

/// The names of the variants of an enum.
fn variants<'a>(source: &'a str, name: &str) -> Vec<&'a str> {
    let (_, body) = source
        .split_once(&format!("pub enum {name} {{\n"))
        .expect("the enum");
    let lines = body
        .lines()
        .take_while(|line| *line != "}")
        .filter_map(|line| line.strip_prefix("    "));
    let names = lines.filter_map(|line| {
        line.split(|letter: char| !letter.is_ascii_alphanumeric())
            .next()
    });
    names.filter(|name| !name.is_empty()).collect()
}

#[test]
fn every_route_has_a_row_in_the_table_of_rights() {
    let without_query = |path: &'static str| path.split('?').next().unwrap_or(path);
    let route = |(method, path, _): &(&str, &'static str, _)| {
        format!(
            "{:?}",
            callboard_api::fuzzing::route(&method.parse().expect("a method"), without_query(path))
        )
    };
    let routed: Vec<String> = RIGHTS.iter().map(route).collect();
    let has_word = |text: &str, word| {
        text.split(|letter: char| !letter.is_ascii_alphanumeric())
            .any(|one| one == word)
    };
    for api in api_variants() {
        let prefix = format!("Ok(Block({api}(");
        let has_row = routed.iter().any(|route| route.starts_with(&prefix));
        assert!(has_row, "the API {api} has no row");
    }
    let routes = [source("http/route.rs"), block_routes().concat()].concat();
    for (name, outer) in [
        ("ApiRoute", "Ok"),
        ("ActorRoute", "Actor"),
        ("StateCall", "State"),
        ("ConfigurationCall", "Configuration"),
        ("LockRoute", "Lock"),
        ("JobCall", "Job"),
        ("WorkflowEndpoint", "Workflow"),
    ] {
        // Only a Configuration makes `NotFound`, and it has no handler.
        for variant in variants(&routes, name)
            .into_iter()
            .filter(|variant| *variant != "NotFound")
        {
            let has_row = routed
                .iter()
                .any(|route| has_word(route, outer) && has_word(route, variant));
            assert!(has_row, "{name}::{variant} has no row");
        }
    }
    for route in AdminRoute::ALL {
        let method = route.method();
        let path = format!("/cluster/v1/{}", route.path().replace(['{', '}'], ""));
        let has_row = RIGHTS
            .iter()
            .any(|row| row.0 == method.as_str() && without_query(row.1) == path);
        assert!(has_row, "{method} {path} has no row");
    }
}

fn is_refused(response: &TestResponse) -> bool {
    matches!(response.status, 401 | 403) && response.text().contains("token")
}

#[tokio::test(flavor = "multi_thread")]
async fn each_route_is_open_to_the_callers_that_the_table_names() {
    let app = App::hosting(&["Cart"]).await;
    // The APIs go on after the request to shut down.
    let setup = Setup::new("shop")
        .app(&app)
        .env("DAPR_API_TOKEN", APP_TOKEN)
        .arg("--dapr-block-shutdown-duration=1h");
    let node = setup.ready().await;
    // The tokens are read for each request, because one route replaces them.
    let with_token = |caller: usize, request: callboard_tests::http::TestRequest| match caller {
        0 => request,
        1 => request.header("dapr-api-token", APP_TOKEN),
        2 => request.header(
            "authorization",
            &format!("Bearer {}", node.token("reader").expect("a token")),
        ),
        _ => request.header(
            "authorization",
            &format!("Bearer {}", node.token("operator").expect("a token")),
        ),
    };
    let mut sources = block_routes();
    sources.push(source("grpc/method.rs"));
    let names = sources
        .iter()
        .flat_map(|text| literals(text, "fn find(name:"));
    let mut paths: Vec<String> = names
        .map(|name| format!("/dapr.proto.runtime.v1.Dapr/{name}"))
        .collect();
    assert!(paths.len() > 30, "only {} methods are found", paths.len());
    paths.extend(
        [
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
            "/of.App/Method",
        ]
        .map(str::to_owned),
    );
    paths.push("/callboard.v1.Locks/Prolong".to_owned());
    let workflows = sources
        .iter()
        .find(|text| text.contains("impl TaskHubMethod"));
    for name in literals(workflows.expect("the task hub"), "fn from_name(") {
        paths.push(format!("/TaskHubSidecarService/{name}"));
    }
    assert!(paths.iter().any(|path| path.ends_with("/GetWorkItems")));
    for path in &paths {
        for (caller, may) in APPS.into_iter().enumerate() {
            let call = request(node.grpc(), "POST", path)
                .h2()
                .header("content-type", "application/grpc");
            let response = with_token(caller, call).open().await.expect("an answer");
            let is_unauthenticated = response
                .headers()
                .get("grpc-status")
                .is_some_and(|status| status == "16");
            assert_eq!(!is_unauthenticated, may, "{path} for caller {caller}");
        }
    }
    for (method, path, rights) in RIGHTS {
        for (caller, may) in rights.iter().enumerate() {
            let response = with_token(caller, request(node.http(), method, path))
                .send()
                .await;
            assert_eq!(
                !is_refused(&response),
                *may,
                "{method} {path} for caller {caller}: {}",
                response.text()
            );
        }
    }
    let has_token = |call: &callboard_tests::app::Call| {
        call.header("authorization")
            .or(call.header("dapr-api-token"))
            .is_some()
    };
    assert!(
        !app.calls().iter().any(has_token),
        "the app has got the token of a caller"
    );
}

fn printed(output: &Output) -> String {
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

async fn status_with(node: &Node, token: &str) -> u16 {
    request(node.http(), "GET", "/cluster/v1/nodes")
        .header("dapr-api-token", token)
        .send()
        .await
        .status
}

async fn all_response(nodes: &[&Node], token: &str, status: u16) {
    for node in nodes {
        let has_status = async || (status_with(node, token).await == status).then_some(());
        eventually(TIMEOUT, "every node follows the cluster", has_status).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_ask_for_the_same_tokens_as_long_as_one_node_is_guarded() {
    let open = Setup::new("open").ready().await;
    assert_eq!(
        (status_with(&open, "").await, open.token("operator")),
        (200, None),
        "a laptop needs no token"
    );
    assert!(!open.run_command(&["token", "--operator"]).status.success());

    let join = format!("--join={}", open.peer());
    let mut guarded = Setup::new("guarded")
        .env("DAPR_API_TOKEN", APP_TOKEN)
        .arg(join)
        .ready()
        .await;
    all_response(&[&open, &guarded], "", 401).await;
    let first = printed(&open.run_command(&["token", "--operator"]));
    let reader = printed(&open.run_command(&["token", "--reader"]));
    assert!(
        !guarded
            .run_command(&["token", "--operator"])
            .status
            .success(),
        "a gateway on another machine has none"
    );
    all_response(&[&open, &guarded], &first, 200).await;
    all_response(&[&open, &guarded], &reader, 200).await;
    // Commands of the node's user find the token, and name their user.
    printed(&open.run_command(&["status"]));
    let second = printed(
        &open
            .client_command(&["token", "--operator", "--rotate"])
            .env("USER", "alice")
            .output()
            .unwrap(),
    );
    let log = open.log();
    let line = log
        .lines()
        .find(|line| line.contains("POST /cluster/v1/tokens"))
        .expect("a line in the log");
    assert!(
        line.contains("alice") && line.contains("token=operator") && line.contains("127.0.0.1"),
        "{line}"
    );
    assert!(
        ![&first, &second].iter().any(|token| log.contains(*token)),
        "{log}"
    );
    all_response(&[&open, &guarded], &first, 401).await;
    all_response(&[&open, &guarded], &reader, 401).await;
    guarded.kill();
    guarded.restart_ready().await;
    all_response(&[&open, &guarded], &second, 200).await;

    guarded.terminate();
    guarded.wait_exit(TIMEOUT).await;
    let mut open = open;
    open.kill();
    open.restart_ready().await;
    all_response(&[&open], "", 200).await;
    eventually(TIMEOUT, "the file is removed", async || {
        open.token("operator").is_none().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_app_that_hosts_a_type_reads_or_deletes_the_state_of_its_actors() {
    let members = [
        json!({ "entities": ["Cart"] }),
        json!({ "entities": ["Other"] }),
        json!({ "entities": ["Cart"] }),
    ];
    let elsewhere = |at, setup: Setup| {
        if at == 2 {
            setup.env("NAMESPACE", "other")
        } else {
            setup
        }
    };
    let cluster = Cluster::with_setup(&members, [127, 0, 0, 1].into(), elsewhere).await;
    let (host, other, abroad) = (cluster.node(0), cluster.node(1), cluster.node(2));
    other.call("Cart", "a", "who").await.expect(200);
    host.put_state("Cart", "a", "items", json!("tea"))
        .await
        .expect_empty();

    other
        .get_state("Cart", "a", "items")
        .await
        .expect_error(403, "ERR_PERMISSION_DENIED", "hosts");
    other
        .delete("/v1.0/actors/Cart/a")
        .send()
        .await
        .expect_error(403, "ERR_PERMISSION_DENIED", "hosts");
    // The body of a timer names the method that the app runs.
    for callback in ["timer%2Fx", "remind%2Fx", "Timer%2fx"] {
        other
            .call("Cart", "a", callback)
            .await
            .expect_error(403, "ERR_PERMISSION_DENIED", "hosts");
    }
    let asked = callboard_proto::dapr::runtime::GetActorStateRequest {
        actor_type: "Cart".into(),
        actor_id: "a".into(),
        key: "items".into(),
    };
    let refused = callboard_tests::grpc::client(other)
        .await
        .get_actor_state(asked)
        .await
        .unwrap_err();
    assert_eq!(refused.code(), tonic::Code::PermissionDenied);
    // In another namespace, the same names are another actor.
    abroad.get_state("Cart", "a", "items").await.expect_empty();
    abroad
        .delete("/v1.0/actors/Cart/a")
        .send()
        .await
        .expect_empty();
    assert_eq!(host.get_state("Cart", "a", "items").await.json(), "tea");
}

#[tokio::test(flavor = "multi_thread")]
async fn with_an_api_token_another_user_of_the_machine_cannot_join() {
    if let Some(why) = lan::missing_root().or_else(|| lan::missing_programs(&["setpriv"])) {
        return lan::skip(&why);
    }
    let node = Setup::new("shop")
        .env("DAPR_API_TOKEN", APP_TOKEN)
        .ready()
        .await;
    // The other user may open the files of the test. That changes nothing for the network.
    let user = [
        "setpriv",
        "--reuid=65534",
        "--inh-caps=+dac_override",
        "--ambient-caps=+dac_override",
    ];
    let stranger = Setup::new("shop")
        .wrapped_by(&user)
        .arg(format!("--join={}", node.peer()))
        .spawn();
    stranger
        .wait_log("another user of this machine", TIMEOUT)
        .await;
    node.wait_log("another user of this machine", TIMEOUT).await;
    assert_eq!(
        node.get("/cluster/v1/nodes").send().await.json()["nodes"]
            .as_array()
            .map(Vec::len),
        Some(1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_registry_has_addresses_of_its_own_and_the_node_says_what_is_open() {
    let port = ports::free();
    let setup = Setup::new("registry")
        .arg(format!("--registry-port={port}"))
        .arg("--registry-listen-addresses=127.0.0.2");
    let node = setup.clone().ready().await;
    let path = "/v4/default/registry/microservices";
    request(([127, 0, 0, 2], port).into(), "GET", path)
        .send()
        .await
        .expect(200);
    assert!(
        request(([127, 0, 0, 2], node.http().port()).into(), "GET", path)
            .try_send()
            .await
            .is_err()
    );
    eventually(TIMEOUT, "the registry names its own address", async || {
        let health = node.get("/v4/default/registry/health").send().await.text();
        health
            .contains(&format!("rest://127.0.0.2:{port}"))
            .then_some(())
    })
    .await;
    assert!(
        node.log().contains("other machines can reach no port"),
        "{}",
        node.log()
    );

    let public = Setup::new("registry")
        .arg("--registry-port")
        .arg("--registry-listen-addresses=0.0.0.0")
        .arg("--registry-accounts=false")
        .arg("--check");
    let output = public.command_line().output().expect("run the check");
    let list = String::from_utf8_lossy(&output.stderr);
    assert_eq!(printed(&output), "ok");
    assert!(
        list.contains("open  the registry asks for accounts"),
        "{list}"
    );
    assert!(
        list.contains("open  no app can take the names of another: give --name-owners"),
        "{list}"
    );
    assert!(
        list.contains("ok    only this machine reaches the Dapr API"),
        "{list}"
    );
    assert!(
        list.contains("open  only this machine reads the metrics"),
        "{list}"
    );
    assert!(
        list.contains("ok    acknowledged writes are on disk"),
        "{list}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_resets_a_lost_root_password() {
    const VARIABLE: &str = "CALLBOARD_REGISTRY_ROOT_PASSWORD";
    let node = Setup::new("registry")
        .arg("--registry-accounts")
        .env(VARIABLE, "Lost-password-1")
        .ready()
        .await;
    let log_in = async |password: &str| {
        node.post("/v4/token")
            .json(&json!({ "name": "root", "password": password }))
            .send()
            .await
            .status
    };
    eventually(TIMEOUT, "root exists", async || {
        (log_in("Lost-password-1").await == 200).then_some(())
    })
    .await;
    let reset = |password| {
        node.client_command(&["reset-root-password"])
            .env(VARIABLE, password)
            .output()
            .unwrap()
    };
    assert!(!reset("weak").status.success());
    printed(&reset("Found-password-2"));
    assert_eq!(
        (
            log_in("Found-password-2").await,
            log_in("Lost-password-1").await
        ),
        (200, 401)
    );
}
