//! Spans and metrics of instances. Names and labels are those of Dapr.
//!
//! A node of the instance's app records them, because it has the app's collector and labels. An
//! owner of another app sends them there in batches. They are lost if the app has no node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::tasks::{TaskKind, Tasks};
use callboard_config::metrics::MetricsSpec;
use callboard_http::trace_context::SpanContext;
use callboard_network::questions::{NodeQuestion, NodeQuestions, QuestionHandlers};
use callboard_proto::taskhub::OrchestrationStatus as Status;
use callboard_telemetry::metrics::calls::{latencies, milliseconds, register_counts};
use callboard_telemetry::metrics::{BoundedLabel, LabelEvidence, Metrics};
use callboard_telemetry::traces::span::{Span, SpanKind};
use callboard_types::Timestamp;
use callboard_workflow_core::events::status_name;
use callboard_workflow_core::keys::WorkflowApp;
use callboard_workflow_core::notes::{ExecutionNote, NoteSubject};
use parking_lot::Mutex;
use prometheus::HistogramVec;
use serde::{Deserialize, Serialize};

/// How long the notes for another node are gathered.
const GATHERED_FOR: Duration = Duration::from_millis(20);
/// Further notes of an app in that time are dropped.
const MAX_BATCH: usize = 1_024;
/// The label `status` of an execution. A continue-as-new does not count.
const OUTCOMES: [(Status, &str); 3] = [
    (Status::Completed, "success"),
    (Status::Failed, "failed"),
    (Status::Terminated, "terminated"),
];

/// Records the instances of this node's app.
pub struct InstanceTelemetry {
    app: WorkflowApp,
    executions: HistogramVec,
    scheduling: HistogramVec,
    names: BoundedLabel,
}

/// The answer says whether the node belongs to the app.
#[derive(Serialize, Deserialize)]
struct NoteBatch {
    namespace: String,
    app: String,
    notes: Vec<ExecutionNote>,
}

impl NodeQuestion for NoteBatch {
    const NAME: &'static str = "workflow-notes";
    type Answer = bool;
}

impl InstanceTelemetry {
    /// Empty metrics, with the buckets of `spec`. `app` is that of this node.
    pub fn new(app: WorkflowApp, spec: &MetricsSpec) -> Arc<Self> {
        Arc::new(Self {
            app,
            executions: latencies(
                spec,
                "dapr_runtime_workflow_execution_latency",
                &["namespace", "workflow_name", "status"],
            ),
            scheduling: latencies(
                spec,
                "dapr_runtime_workflow_scheduling_latency",
                &["namespace", "workflow_name"],
            ),
            names: BoundedLabel::new(spec, "dapr_runtime_workflow", "workflow_name"),
        })
    }

    /// Adds the metrics to the page.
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

    /// Lets this node take the notes of other owners.
    pub fn answer(self: &Arc<Self>, handlers: QuestionHandlers) -> QuestionHandlers {
        let telemetry = self.clone();
        handlers.on(move |batch: NoteBatch| {
            telemetry.record_own(&WorkflowApp::new(batch.namespace, batch.app), &batch.notes)
        })
    }

    pub(crate) fn app(&self) -> &WorkflowApp {
        &self.app
    }

    fn record_own(&self, app: &WorkflowApp, notes: &[ExecutionNote]) -> bool {
        let is_own = *app == self.app;
        for note in notes.iter().filter(|_| is_own) {
            self.count(note);
            export_span(note);
        }
        is_own
    }

    fn count(&self, note: &ExecutionNote) {
        let took = milliseconds(Timestamp(note.ended).saturating_since(Timestamp(note.begun)));
        let name = |evidence| self.names.bound(note.name.as_str().into(), evidence);
        let namespace = &*self.app.namespace;
        match note.subject {
            NoteSubject::Scheduling => self
                .scheduling
                .with_label_values(&[namespace, &name(LabelEvidence::Unconfirmed)])
                .observe(took),
            NoteSubject::Timer(_) => {}
            NoteSubject::Execution { status, .. } => {
                let Some((end, label)) = OUTCOMES
                    .into_iter()
                    .find(|(end, _)| i32::from(*end) == status)
                else {
                    return;
                };
                let name = name(LabelEvidence::of_success(end == Status::Completed));
                self.executions
                    .with_label_values(&[namespace, &name, label])
                    .observe(took);
            }
        }
    }
}

fn export_span(note: &ExecutionNote) {
    let Some(ids) = note.span else { return };
    let context = SpanContext {
        trace: ids.trace,
        span: ids.span,
        is_sampled: true,
    };
    let begun = Timestamp(note.begun);
    let mut span = match &note.subject {
        NoteSubject::Scheduling => return,
        NoteSubject::Timer(id) => {
            let mut span = Span::past(
                context.child(rand::random()),
                Some(ids.span),
                SpanKind::Internal,
                begun,
                || "timer".into(),
            );
            span.set_attribute("durabletask.type", "timer");
            span.set_attribute("durabletask.task.task_id", id);
            span
        }
        NoteSubject::Execution { status, error } => {
            let mut span = Span::past(context, ids.parent, SpanKind::Server, begun, || {
                format!("orchestration||{}", note.name)
            });
            span.set_attribute("durabletask.type", "orchestration");
            span.set_attribute("durabletask.task.name", &note.name);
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
    span.set_attribute("durabletask.task.instance_id", &note.id);
}

/// Brings the notes of this node's owners to a node of their app.
pub(crate) struct NoteForwarder {
    telemetry: Arc<InstanceTelemetry>,
    questions: NodeQuestions,
    tasks: Tasks,
    batches: Mutex<BTreeMap<WorkflowApp, Vec<ExecutionNote>>>,
}

impl NoteForwarder {
    pub fn new(
        telemetry: Arc<InstanceTelemetry>,
        questions: NodeQuestions,
        tasks: Tasks,
    ) -> Arc<Self> {
        Arc::new(Self {
            telemetry,
            questions,
            tasks,
            batches: Mutex::default(),
        })
    }

    pub fn report(self: &Arc<Self>, app: WorkflowApp, notes: Vec<ExecutionNote>) {
        if notes.is_empty() || self.telemetry.record_own(&app, &notes) {
            return;
        }
        let mut batches = self.batches.lock();
        let batch = batches.entry(app.clone()).or_default();
        if batch.is_empty() {
            self.tasks.spawn(
                TaskKind::Work,
                "workflow notes",
                self.clone().send_soon(app),
            );
        }
        batch.extend(notes);
        batch.truncate(MAX_BATCH);
    }

    async fn send_soon(self: Arc<Self>, app: WorkflowApp) {
        tokio::time::sleep(GATHERED_FOR).await;
        let notes = self.batches.lock().remove(&app).unwrap_or_default();
        let batch = NoteBatch {
            namespace: app.namespace.to_string(),
            app: app.app.to_string(),
            notes,
        };
        for node in self.questions.nodes_of(&app.namespace, &app.app) {
            if self.questions.ask(node, &batch).await == Some(true) {
                return;
            }
        }
    }
}
