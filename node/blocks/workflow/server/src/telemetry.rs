//! Spans and metrics of workflow instances. Names and labels are those of Dapr.
//!
//! A node of the instance's app emits them, because it has the app's collector and labels. If the
//! owner is a node of a different app, it sends its records (`ExecutionNote`) there in batches.
//! They are lost if the app has no node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::tasks::{TaskKind, Tasks};
use callboard_config::metrics::MetricsSpec;
use callboard_http::trace_context::SpanContext;
use callboard_network::peer::PeerHandlers;
use callboard_network::queries::NodeQueryClient;
use callboard_proto::taskhub::OrchestrationStatus as Status;
use callboard_telemetry::metrics::calls::{latency_histogram, milliseconds, register_counts};
use callboard_telemetry::metrics::{BoundedLabel, LabelEvidence, Metrics};
use callboard_telemetry::traces::span::{Span, SpanKind};
use callboard_types::Timestamp;
use callboard_workflow_core::events::status_name;
use callboard_workflow_core::keys::WorkflowApp;
use callboard_workflow_core::notes::{ExecutionNote, NoteSubject};
use parking_lot::Mutex;
use prometheus::HistogramVec;
use serde::{Deserialize, Serialize};

/// How long records for another node are batched before they are sent.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// The maximum number of records in an app's batch. Further records are dropped.
const MAX_BATCH: usize = 1_024;
/// The label `status` of an execution. A continue-as-new does not count.
const OUTCOMES: [(Status, &str); 3] = [
    (Status::Completed, "success"),
    (Status::Failed, "failed"),
    (Status::Terminated, "terminated"),
];

/// Records the spans and metrics of the instances of this node's app.
pub struct InstanceTelemetry {
    app: WorkflowApp,
    executions: HistogramVec,
    scheduling: HistogramVec,
    names: BoundedLabel,
}

/// Execution records sent to a node of their app. The response says whether the receiver belongs to
/// that app.
#[derive(Serialize, Deserialize)]
struct TelemetryBatch {
    namespace: String,
    app: String,
    notes: Vec<ExecutionNote>,
}

callboard_network::declare_calls! { "workflow-notes" from Members: TelemetryBatch => bool; }

impl InstanceTelemetry {
    /// Creates empty metrics with the buckets of `spec`. `app` is this node's app.
    pub fn new(app: WorkflowApp, spec: &MetricsSpec) -> Arc<Self> {
        Arc::new(Self {
            app,
            executions: latency_histogram(
                spec,
                "dapr_runtime_workflow_execution_latency",
                &["namespace", "workflow_name", "status"],
            ),
            scheduling: latency_histogram(
                spec,
                "dapr_runtime_workflow_scheduling_latency",
                &["namespace", "workflow_name"],
            ),
            names: BoundedLabel::new(spec, "dapr_runtime_workflow", "workflow_name"),
        })
    }

    /// Registers the instance metrics.
    pub fn register(&self, metrics: &Metrics) {
        metrics.register(Ok(self.executions.clone()));
        metrics.register(Ok(self.scheduling.clone()));
        register_counts(
            metrics,
            &self.executions,
            &[(
                "dapr_runtime_workflow_execution_count",
                "Workflows that have ended.",
            )],
        );
    }

    /// Adds the handler for records that other owners forward.
    pub fn serve_peers(self: &Arc<Self>, handlers: PeerHandlers) -> PeerHandlers {
        let telemetry = self.clone();
        handlers.serve_query(move |batch: TelemetryBatch| {
            telemetry.record_if_local(&WorkflowApp::new(batch.namespace, batch.app), &batch.notes)
        })
    }

    pub(crate) fn app(&self) -> &WorkflowApp {
        &self.app
    }

    /// Emits metrics and spans if `app` is this node's app, and returns whether it is.
    fn record_if_local(&self, app: &WorkflowApp, records: &[ExecutionNote]) -> bool {
        if *app != self.app {
            return false;
        }

        for record in records {
            self.observe_latency(record);
            export_span(record);
        }
        true
    }

    fn observe_latency(&self, record: &ExecutionNote) {
        let latency_ms =
            milliseconds(Timestamp(record.ended).saturating_since(Timestamp(record.begun)));
        let name = |evidence| self.names.bound(record.name.as_str().into(), evidence);
        let namespace = &*self.app.namespace;

        match record.subject {
            NoteSubject::Scheduling => self
                .scheduling
                .with_label_values(&[namespace, &name(LabelEvidence::Unconfirmed)])
                .observe(latency_ms),
            NoteSubject::Timer(_) => {}
            NoteSubject::Execution { status, .. } => {
                let Some((end, label)) = OUTCOMES
                    .into_iter()
                    .find(|(end, _)| i32::from(*end) == status)
                else {
                    return;
                };

                let name = name(LabelEvidence::from_success(end == Status::Completed));
                self.executions
                    .with_label_values(&[namespace, &name, label])
                    .observe(latency_ms);
            }
        }
    }
}

fn export_span(record: &ExecutionNote) {
    let Some(ids) = record.span else { return };
    let context = SpanContext {
        trace: ids.trace,
        span: ids.span,
        is_sampled: true,
    };
    let started_at = Timestamp(record.begun);

    let mut span = match &record.subject {
        NoteSubject::Scheduling => return,
        NoteSubject::Timer(id) => {
            let mut span = Span::resume(
                context.child(rand::random()),
                Some(ids.span),
                SpanKind::Internal,
                started_at,
                || "timer".into(),
            );
            span.set_attribute("durabletask.type", "timer");
            span.set_attribute("durabletask.task.task_id", id);
            span
        }
        NoteSubject::Execution { status, error } => {
            let mut span = Span::resume(context, ids.parent, SpanKind::Server, started_at, || {
                format!("orchestration||{}", record.name)
            });
            span.set_attribute("durabletask.type", "orchestration");
            span.set_attribute("durabletask.task.name", &record.name);
            span.set_attribute(
                "durabletask.runtime_status",
                status_name(Status::try_from(*status).unwrap_or_default()),
            );
            if let Some(error) = error {
                span.set_error(error);
            }
            span
        }
    };

    span.set_attribute("durabletask.task.instance_id", &record.id);
}

/// Forwards the execution records of this node's owners to a node of their app.
pub(crate) struct TelemetryForwarder {
    telemetry: Arc<InstanceTelemetry>,
    queries: NodeQueryClient,
    tasks: Tasks,
    batches: Mutex<BTreeMap<WorkflowApp, Vec<ExecutionNote>>>,
}

impl TelemetryForwarder {
    pub fn new(
        telemetry: Arc<InstanceTelemetry>,
        queries: NodeQueryClient,
        tasks: Tasks,
    ) -> Arc<Self> {
        Arc::new(Self {
            telemetry,
            queries,
            tasks,
            batches: Mutex::default(),
        })
    }

    /// Emits the records locally if `app` is this node's app, and otherwise adds them to its batch.
    pub fn report(self: &Arc<Self>, app: WorkflowApp, records: Vec<ExecutionNote>) {
        if records.is_empty() {
            return;
        }
        let is_recorded = self.telemetry.record_if_local(&app, &records);
        if is_recorded {
            return;
        }

        let mut batches = self.batches.lock();
        let batch = batches.entry(app.clone()).or_default();
        if batch.is_empty() {
            self.tasks.spawn(
                TaskKind::Work,
                "workflow notes",
                self.clone().flush_after_delay(app),
            );
        }
        batch.extend(records);
        batch.truncate(MAX_BATCH);
    }

    /// Waits for the app's batch to fill, then sends it to the first node that accepts it.
    async fn flush_after_delay(self: Arc<Self>, app: WorkflowApp) {
        tokio::time::sleep(BATCH_DELAY).await;

        let records = self.batches.lock().remove(&app).unwrap_or_default();
        let batch = TelemetryBatch {
            namespace: app.namespace.to_string(),
            app: app.app.to_string(),
            notes: records,
        };

        for node in self.queries.nodes_for_app(&app.namespace, &app.app) {
            if self.queries.query(node, &batch).await == Some(true) {
                return;
            }
        }
    }
}
