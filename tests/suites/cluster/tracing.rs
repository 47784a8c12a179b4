//! A call through several nodes is a single trace at the collector.

use callboard_proto::otlp::{ExportTraceServiceRequest, Span};
use callboard_tests::app::App;
use callboard_tests::cluster::Cluster;
use callboard_tests::wait::{TIMEOUT, eventually};
use prost::Message;
use serde_json::json;

use crate::CAT;

/// Spans that a collector has received, each with the service that sent it.
fn spans(collector: &App) -> Vec<(String, Span)> {
    let of_node = |call: callboard_tests::app::Call| {
        let request = ExportTraceServiceRequest::decode(call.body).expect("spans");
        request.resource_spans.into_iter().flat_map(|one| {
            let attributes = one.resource.expect("a resource").attributes;
            let service = attributes
                .iter()
                .find(|attribute| attribute.key == "service.name")
                .expect("a name")
                .clone();
            let service = format!(
                "{:?}",
                service.value.expect("a value").value.expect("a text")
            );
            one.scope_spans
                .into_iter()
                .flat_map(|scope| scope.spans)
                .map(move |span| (service.clone(), span))
        })
    };
    collector
        .calls_to("/v1/traces")
        .into_iter()
        .flat_map(of_node)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_call_over_two_nodes_is_one_trace() {
    let collector = App::plain().await;
    collector.respond_with("/v1/traces", 200, "");
    let tracing = format!(
        "kind: Configuration\nmetadata:\n  name: c\nspec:\n  tracing:\n    samplingRate: \"1\"\n    otel:\n      \
         endpointAddress: 127.0.0.1:{}\n      protocol: http\n      isSecure: false\n",
        collector.port()
    );
    let configs = [json!({ "entities": [CAT] }), json!({})];
    let cluster = Cluster::with_setup(&configs, [127, 0, 0, 1].into(), move |_, setup| {
        let file = setup.home().join("configuration.yaml");
        std::fs::write(&file, &tracing).expect("write a configuration");
        setup.arg(format!("--config={}", file.display()))
    })
    .await;
    cluster
        .node(1)
        .call(CAT, "felix", "stroke")
        .await
        .expect(200);
    let seen = cluster
        .app(0)
        .calls_to("/actors/cat/felix/method/stroke")
        .pop()
        .expect("a call");
    let parent = seen.header("traceparent").expect("a trace").to_owned();
    let trace = parent.split('-').nth(1).expect("a trace id").to_owned();
    let hex = |id: &[u8]| {
        id.iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    };
    let mut trace_spans = eventually(TIMEOUT, "the spans of both nodes", async || {
        let trace_spans: Vec<_> = spans(&collector)
            .into_iter()
            .filter(|(_, span)| hex(&span.trace_id) == trace)
            .collect();
        (trace_spans.len() >= 3).then_some(trace_spans)
    })
    .await;
    trace_spans.sort_by_key(|(_, span)| span.start_time_unix_nano);
    let names: Vec<_> = trace_spans
        .iter()
        .map(|(service, span)| (service.as_str(), span.name.as_str()))
        .collect();
    let (first, second) = ("StringValue(\"app-1\")", "StringValue(\"app-0\")");
    assert_eq!(
        names,
        [
            (first, "CallActor/cat/stroke"),
            (second, "Turn/cat"),
            (second, "CallActor/cat/stroke")
        ]
    );
    assert!(
        trace_spans[0].1.parent_span_id.is_empty(),
        "the trace begins where the call came in"
    );
    for pair in trace_spans.windows(2) {
        assert_eq!(pair[1].1.parent_span_id, pair[0].1.span_id);
        assert!(pair[0].1.end_time_unix_nano >= pair[1].1.start_time_unix_nano);
    }
    assert_eq!(
        parent.split('-').nth(2),
        Some(hex(&trace_spans[2].1.span_id).as_str()),
        "the app goes on from there"
    );
}
