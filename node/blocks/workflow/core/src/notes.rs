//! Notes: records of the finished phases of a workflow. The owner of an instance sends them to a
//! node of the instance's app, which turns them into spans and metrics.

use callboard_proto::taskhub::{ExecutionStartedEvent, TraceContext};
use serde::{Deserialize, Serialize};

/// A timed phase of an execution that has ended with a commit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ExecutionNote {
    /// The name of the workflow.
    pub name: String,
    /// The id of the instance.
    pub id: String,
    /// The span of the execution. `None`: its trace is not recorded.
    pub span: Option<ExecutionSpan>,
    /// The start, in microseconds since 1970.
    pub begun: i64,
    /// The end, in microseconds since 1970.
    pub ended: i64,
    /// The kind of phase.
    pub subject: NoteSubject,
}

/// The kinds of an [`ExecutionNote`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum NoteSubject {
    /// The wait for the first turn.
    Scheduling,
    /// The timer with this id.
    Timer(i32),
    /// The whole execution.
    Execution {
        /// The number of its last status.
        status: i32,
        /// The message of its failure, truncated.
        error: Option<String>,
    },
}

/// The ids of the one span of an execution. They are in its history, so each owner uses the same
/// ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutionSpan {
    /// The id of the trace.
    pub trace: u128,
    /// The id of the span.
    pub span: u64,
    /// The id of the parent span, or `None` for the root of a trace.
    pub parent: Option<u64>,
}

impl ExecutionSpan {
    /// Reads the span from an execution's start event. Returns `None` unless its trace is sampled.
    pub(crate) fn from_start(start: &ExecutionStartedEvent) -> Option<Self> {
        // A W3C `traceparent` is `version-trace-parent-flags`.
        let mut parts = start
            .parent_trace_context
            .as_ref()?
            .trace_parent
            .split('-')
            .skip(1);
        let trace = u128::from_str_radix(parts.next()?, 16)
            .ok()
            .filter(|trace| *trace != 0)?;
        let parent = u64::from_str_radix(parts.next()?, 16).ok()?;
        let is_sampled = u8::from_str_radix(parts.next()?, 16).ok()? & 1 == 1;

        let span = u64::from_str_radix(start.workflow_span_id.as_ref()?, 16).ok()?;
        is_sampled.then_some(Self {
            trace,
            span,
            parent: (parent != span).then_some(parent),
        })
    }

    /// The context that the tasks of an execution get.
    pub(crate) fn child_context(start: &ExecutionStartedEvent) -> Option<TraceContext> {
        let Self { trace, span, .. } = Self::from_start(start)?;
        let trace_state = start.parent_trace_context.as_ref()?.trace_state.clone();
        Some(TraceContext {
            trace_parent: traceparent(trace, span),
            trace_state,
            ..TraceContext::default()
        })
    }

    /// Makes the execution the first span of a new trace. Otherwise an endless workflow would have
    /// an endless trace.
    pub(crate) fn begin_trace(start: &mut ExecutionStartedEvent, trace: u128) {
        // A span that is its own parent marks the root of a trace.
        let span = trace as u64;
        start.parent_trace_context = Some(TraceContext {
            trace_parent: traceparent(trace, span),
            ..TraceContext::default()
        });
        start.workflow_span_id = Some(format!("{span:016x}"));
    }
}

fn traceparent(trace: u128, span: u64) -> String {
    format!("00-{trace:032x}-{span:016x}-01")
}
