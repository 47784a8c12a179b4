//! Trace headers.

use callboard_proto::otlp::span::SpanKind;
use callboard_proto::otlp::{ExportTraceServiceRequest, Span};
use callboard_tests::app::{App, Reply};
use callboard_tests::grpc::common::InvokeRequest;
use callboard_tests::grpc::runtime::{GetStateRequest, InvokeServiceRequest};
use callboard_tests::grpc::{client, frame, refusal};
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use prost::Message;
use serde_json::{Value, json};
use tonic::Code;

use crate::stage::{Stage, plain_stage};

/// The trace id of a valid `traceparent`.
fn trace_id(header: Option<&str>) -> String {
    let header = header.expect("a traceparent");
    let parts: Vec<_> = header.split('-').collect();
    assert!(
        parts.len() == 4 && parts[0] == "00" && parts[1].len() == 32 && parts[2].len() == 16,
        "{header}"
    );
    assert!(
        parts[1].bytes().any(|byte| byte != b'0') && parts[2].bytes().any(|byte| byte != b'0'),
        "{header}"
    );
    parts[1].to_owned()
}

/// daprd/tracing/serviceinvocation/serviceinvocation.go, HTTP part
#[tokio::test]
async fn the_app_gets_a_traceparent_with_and_without_an_incoming_one() {
    const INCOMING: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let app = App::hosting(&["cat"]).await;
    app.respond_with("/trace", 200, "");
    let node = Setup::default().app(&app).ready().await;
    for (url, seen) in [
        ("/v1.0/invoke/myapp/method/trace", "/trace"),
        ("/v1.0/actors/cat/a/method/foo", "/actors/cat/a/"),
    ] {
        let response = node.post(url).send().await.expect(200);
        let own = trace_id(
            app.calls_to(seen)
                .pop()
                .expect("a call")
                .header("traceparent"),
        );
        assert_eq!(
            trace_id(response.header("traceparent")),
            own,
            "the answer names the trace"
        );
        let request = node
            .post(url)
            .header("traceparent", INCOMING)
            .header("tracestate", "vendor=1");
        let response = request.send().await.expect(200);
        let call = app.calls_to(seen).pop().expect("a call");
        assert_eq!(
            trace_id(call.header("traceparent")),
            "0af7651916cd43dd8448eb211c80319c"
        );
        assert_eq!(call.header("tracestate"), Some("vendor=1"));
        assert_eq!(
            trace_id(response.header("traceparent")),
            "0af7651916cd43dd8448eb211c80319c"
        );
    }
    assert!(
        node.get("/v1.0/healthz")
            .send()
            .await
            .header("traceparent")
            .is_none(),
        "health is not traced"
    );
    trace_id(
        node.get("/v1.0/metadata")
            .send()
            .await
            .header("traceparent"),
    );
}

/// daprd/tracing/baggage/{http,serviceinvocation}.go
#[tokio::test]
async fn baggage_is_forwarded_and_echoed_unchanged_and_refused_when_invalid() {
    let Stage { node, app } = plain_stage().await;
    app.respond_with("/trace", 200, "");
    let url = "/v1.0/invoke/myapp/method/trace";
    for baggage in [
        "key1=value1,key2=value2",
        "userId=am%C3%A9lie;prop=1, serverNode=DF%2028",
    ] {
        let response = node
            .get(url)
            .header("baggage", baggage)
            .send()
            .await
            .expect(200);
        assert_eq!(response.header("baggage"), Some(baggage));
        assert_eq!(
            app.calls_to("/trace")
                .pop()
                .expect("a call")
                .header("baggage"),
            Some(baggage)
        );
    }
    let before = app.count("/trace");
    for baggage in ["invalid-baggage", "=value", "key", "a=b,,=c"] {
        let response = node
            .get(url)
            .header("baggage", baggage)
            .send()
            .await
            .expect(400);
        assert!(
            response.text().contains("invalid baggage header"),
            "{baggage}: {}",
            response.text()
        );
        assert!(
            response
                .header("content-type")
                .is_some_and(|kind| kind.starts_with("text/plain"))
        );
    }
    assert_eq!(app.count("/trace"), before);
}

const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// The spans of actors of the type `cat`, in the order in which they ended.
fn spans(collector: &App) -> Vec<Span> {
    let spans = collector.calls_to(EXPORT).into_iter().flat_map(|call| {
        // Each gRPC message has a prefix of five bytes.
        let request = ExportTraceServiceRequest::decode(&call.body[5..]).expect("spans");
        request
            .resource_spans
            .into_iter()
            .flat_map(|one| one.scope_spans)
            .flat_map(|scope| scope.spans)
    });
    spans.filter(|span| span.name.contains("/cat")).collect()
}

/// An app that hosts `cat`, its node with these arguments, and the collector of its spans.
async fn observed(args: &[&str]) -> (App, Node, App) {
    let (app, collector) = (App::hosting(&["cat"]).await, App::plain().await);
    collector.on(EXPORT, |_| async {
        Reply::ok()
            .header("content-type", "application/grpc")
            .header("grpc-status", "0")
    });
    let endpoint = format!("http://127.0.0.1:{}", collector.port());
    let setup = Setup::default()
        .app(&app)
        .args(args)
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint);
    (app, setup.ready().await, collector)
}

/// daprd/tracing/actors/actors.go: the name of a span contains the actor's type, but not its id or
/// the name of the reminder.
#[tokio::test]
async fn spans_reach_the_collector_of_the_variables_and_are_named_without_ids() {
    let (_app, node, collector) = observed(&[]).await;
    node.remind("cat", "felix", "feed", json!({"dueTime": "1h"}))
        .await;
    let path = "/v1.0/actors/cat/felix/reminders/feed";
    node.get(path).send().await.expect(200);
    node.delete(path).send().await.expect_empty();
    let names = eventually(TIMEOUT, "three spans", async || {
        let names: Vec<_> = spans(&collector)
            .into_iter()
            .map(|span| span.name)
            .collect();
        (names.len() == 3).then_some(names)
    })
    .await;
    assert_eq!(
        names,
        [
            "RegisterActorReminder/cat",
            "GetActorReminder/cat",
            "UnregisterActorReminder/cat"
        ]
    );
    eventually(TIMEOUT, "they are counted", async || {
        (node.metric("callboard_spans_sent_total").await >= 3).then_some(())
    })
    .await;
}

/// Tutorials find a service invocation over gRPC by this name.
#[tokio::test]
async fn an_invocation_over_grpc_is_named_after_the_app_and_its_method() {
    let (app, node, collector) = observed(&[]).await;
    app.respond_with("/cats", 200, "");
    let message = InvokeRequest {
        method: "cats".to_owned(),
        ..InvokeRequest::default()
    };
    let asked = InvokeServiceRequest {
        id: "myapp".to_owned(),
        message: Some(message),
    };
    client(&node)
        .await
        .invoke_service(asked)
        .await
        .expect("an answer");
    eventually(TIMEOUT, "its span", async || {
        spans(&collector)
            .iter()
            .any(|span| span.name == "CallLocal/myapp/cats")
            .then_some(())
    })
    .await;
}

/// As in Dapr, both sides have the name of the method.
#[tokio::test]
async fn a_forwarded_grpc_call_has_two_spans_with_the_error_of_the_app() {
    const STROKE: &str = "/cats.Cats/Stroke";
    let (app, node, collector) = observed(&["--app-protocol=grpc"]).await;
    app.on(STROKE, |_| async { refusal(Code::Aborted, "no") });
    let call = request(node.grpc(), "POST", STROKE)
        .h2()
        .header("content-type", "application/grpc");
    call.header("dapr-app-id", "myapp")
        .body(frame(&InvokeRequest::default()))
        .send()
        .await
        .expect(200);
    let spans = eventually(TIMEOUT, "the spans of both sides", async || {
        Some(spans(&collector)).filter(|spans| spans.len() == 2)
    })
    .await;
    let sides: Vec<_> = spans
        .iter()
        .map(|span| (&*span.name, span.kind()))
        .collect();
    assert_eq!(
        sides,
        [(STROKE, SpanKind::Server), (STROKE, SpanKind::Client)]
    );
    for span in &spans {
        assert_eq!(
            span.status.as_ref().map(|status| &*status.message),
            Some("Aborted")
        );
    }
    let method = spans[0]
        .attributes
        .iter()
        .find(|attribute| attribute.key == "dapr.invoke_method")
        .expect("the tag");
    assert!(
        format!("{:?}", method.value).contains("\"cats.Cats/Stroke\""),
        "{method:?}"
    );
}

#[tokio::test]
async fn a_collector_gets_the_headers_of_the_configuration() {
    let (app, collector) = (App::hosting(&["cat"]).await, App::plain().await);
    let setup = Setup::default().app(&app);
    for (name, headers) in [
        ("list", json!(["x-api-key=list"])),
        ("text", json!("x-api-key=text")),
    ] {
        let address = format!("127.0.0.1:{}", collector.port());
        let otel = json!({"endpointAddress": address, "isSecure": false, "protocol": "grpc", "headers": headers});
        let tracing = json!({"tracing": {"samplingRate": "1", "otel": otel}});
        let node = setup.clone().configuration("traced", tracing).ready().await;
        node.call("cat", "felix", "stroke").await.expect(200);
        let call = collector
            .wait_for(1, EXPORT, TIMEOUT)
            .await
            .pop()
            .expect("an export");
        assert_eq!(call.header("x-api-key"), Some(name));
        collector.forget_calls();
    }
}

/// A variable of the address that is not set leaves such names.
#[tokio::test]
async fn a_collector_with_an_invalid_name_disables_only_tracing() {
    let app = App::hosting(&["cat"]).await;
    let tracing =
        json!({"samplingRate": "1", "otel": {"endpointAddress": "otel-:4317", "protocol": "grpc"}});
    let node = Setup::default()
        .app(&app)
        .configuration("traced", json!({"tracing": tracing}))
        .ready()
        .await;
    node.call("cat", "felix", "stroke").await.expect(200);
    assert!(
        node.log().contains("traces are not exported"),
        "{}",
        node.log()
    );
}

#[tokio::test]
async fn two_collectors_of_a_configuration_both_get_the_spans() {
    let (app, collector) = (App::hosting(&["cat"]).await, App::plain().await);
    let paths = ["/v1/traces", "/api/v2/spans"];
    let [otel, zipkin] = paths.map(|path| {
        collector.respond_with(path, 200, "");
        format!("http://127.0.0.1:{}{path}", collector.port())
    });
    let otel = json!({"endpointAddress": otel, "protocol": "http"});
    let tracing = json!({"samplingRate": "1", "otel": otel, "zipkin": {"endpointAddress": zipkin}});
    let node = Setup::default()
        .app(&app)
        .configuration("traced", json!({"tracing": tracing}))
        .ready()
        .await;
    node.call("cat", "felix", "stroke").await.expect(200);
    for path in paths {
        collector.wait_for(1, path, TIMEOUT).await;
    }
}

/// A firing has no caller: its trace begins at the owner, and the app continues it.
#[tokio::test]
async fn a_reminder_and_a_timer_that_fire_have_a_trace_of_their_own() {
    let (app, node, collector) = observed(&[]).await;
    node.call("cat", "felix", "stroke").await.expect(200);
    node.remind("cat", "felix", "feed", json!({"dueTime": "0s"}))
        .await;
    let timer = json!({"dueTime": "0s", "callback": "scratch"});
    node.post("/v1.0/actors/cat/felix/timers/itch")
        .json(&timer)
        .send()
        .await
        .expect_empty();
    let cases: [(&[&str], _); 2] = [
        (
            &["CallActor/cat/remind", "Reminder/cat"],
            "method/remind/feed",
        ),
        (
            &["CallActor/cat/timer", "Turn/cat", "Timer/cat"],
            "method/timer/itch",
        ),
    ];
    // Inner spans end first.
    for (expected, path) in cases {
        let first = expected[expected.len() - 1];
        let trace_spans = eventually(TIMEOUT, "the spans of a firing", async || {
            let spans = spans(&collector);
            let trace = spans
                .iter()
                .find(|span| span.name == first)?
                .trace_id
                .clone();
            let trace_spans: Vec<_> = spans
                .into_iter()
                .filter(|span| span.trace_id == trace)
                .collect();
            (trace_spans.len() == expected.len()).then_some(trace_spans)
        })
        .await;
        let names: Vec<_> = trace_spans.iter().map(|span| &*span.name).collect();
        assert_eq!(names, expected);
        assert!(trace_spans[trace_spans.len() - 1].parent_span_id.is_empty());
        let call = app
            .calls_to(&format!("/actors/cat/felix/{path}"))
            .pop()
            .expect("a callback");
        let id = trace_spans[0]
            .trace_id
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>();
        assert_eq!(trace_id(call.header("traceparent")), id);
    }
}

/// Users search for spans by these tags.
async fn spans_have_daprs_tags(app: &App, node: &Node, zipkin: &App) {
    const INVOKE: &str = "/v1.0/invoke/myapp/method/cats";
    const GET_STATE: &str = "/dapr.proto.runtime.v1.Dapr/GetState";
    app.respond_with("/cats", 200, "");
    node.get(INVOKE).send().await.expect(200);
    let asked = GetStateRequest {
        store_name: "statestore".into(),
        key: "k".into(),
        ..GetStateRequest::default()
    };
    client(node)
        .await
        .get_state(asked)
        .await
        .expect("an answer");
    for (name, kind, tags) in [
        (
            "CallLocal/myapp/cats",
            "SERVER",
            json!({"dapr.invoke_method": "cats", "rpc.service": "ServiceInvocation"}),
        ),
        (
            "CallLocal/myapp/cats",
            "CLIENT",
            json!({
                "dapr.protocol": "http", "dapr.api": format!("GET {INVOKE}"), "dapr.status_code": "200",
                "rpc.service": "ServiceInvocation", "net.peer.name": "myapp",
            }),
        ),
        (
            GET_STATE,
            "CLIENT",
            json!({
                "dapr.protocol": "grpc", "dapr.api": GET_STATE, "rpc.service": "Dapr", "db.statement": GET_STATE,
                "db.system": "state", "db.connection_string": "state", "db.name": "statestore",
            }),
        ),
    ] {
        let span = eventually(TIMEOUT, name, async || {
            zipkin_spans(zipkin)
                .into_iter()
                .find(|span| span["name"] == name && span["kind"] == kind)
        })
        .await;
        for (tag, text) in tags.as_object().expect("tags") {
            assert_eq!(&span["tags"][tag], text, "{tag} of {span:#}");
        }
    }
}

/// The spans that Zipkin got.
fn zipkin_spans(zipkin: &App) -> Vec<Value> {
    let calls = zipkin.calls_to("/api/v2/spans");
    calls
        .iter()
        .flat_map(|call| call.json().as_array().cloned())
        .flatten()
        .collect()
}

/// The configuration that `dapr init` writes.
#[tokio::test]
async fn zipkin_gets_spans_too_and_an_unreachable_collector_fails_no_call() {
    let (app, collector) = (App::hosting(&["cat"]).await, App::plain().await);
    collector.respond_with("/api/v2/spans", 202, "");
    let port = collector.port();
    let setup = Setup::default().app(&app);
    let file = setup.home().join("config.yaml");
    let spec = format!(
        "    samplingRate: \"1\"\n    zipkin:\n      endpointAddress: http://localhost:{port}/api/v2/spans\n"
    );
    let head = "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata:\n  name: daprConfig\nspec:\n  tracing:\n";
    std::fs::write(&file, format!("{head}{spec}")).expect("write a configuration");
    let node = setup
        .arg(format!("--config={}", file.display()))
        .ready()
        .await;
    node.call("cat", "felix", "stroke").await.expect(200);
    let spans = eventually(TIMEOUT, "the spans", async || {
        let spans = zipkin_spans(&collector);
        (spans.len() >= 3).then_some(spans)
    })
    .await;
    assert!(
        spans
            .iter()
            .all(|span| span["traceId"] == spans[0]["traceId"]),
        "{spans:#?}"
    );
    spans_have_daprs_tags(&app, &node, &collector).await;
    collector.stop().await;
    node.call("cat", "felix", "stroke").await.expect(200);
    eventually(TIMEOUT, "they are given up", async || {
        (node.metric("callboard_spans_refused_total").await > 0).then_some(())
    })
    .await;
    node.call("cat", "felix", "stroke").await.expect(200);
}
