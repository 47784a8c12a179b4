//! The calls of this node's app to one workflow instance. All APIs go through here, so that none
//! can skip the access policy, the metrics or the trace.
//!
//! The namespace and the calling app are always those of the node. A request chooses only the
//! target app and the id.

use std::time::Duration;

use callboard_base::clock;
use callboard_handler::NodePhase;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::trace_context::{SpanContext, TRACEPARENT, TRACESTATE};
use callboard_policy::workflow::WorkflowOperation;
use callboard_proto::taskhub::{
    CreateInstanceRequest, HistoryEvent, RerunWorkflowFromEventRequest, TaskRouter, TraceContext,
    WorkflowState,
};
use callboard_telemetry::traces::span::{Span, SpanKind};
use callboard_workflow_core::events::uuid;
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::requests::{
    AwaitedStatus, Insistence, InstancePrecondition, Payloads, TreeReach,
};
use futures_util::TryFutureExt;
use http::HeaderMap;

use super::errors::WorkflowCallError;
use crate::api::context::WorkflowApi;
use crate::client::AwaitedState;
use crate::error::Error;
use crate::handle::Workflows;
use crate::search::FoundInstance;

/// The name prefix of the workflows that Dapr's sidecar runs by itself.
const BUILT_IN_PREFIX: &str = "dapr.internal.";
/// How often a start that waits for the first turn checks that the turn can still come.
const START_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum length of a `tracestate`. W3C Trace Context allows dropping a longer one.
const MAX_TRACE_STATE: usize = 512;

/// An instance that a call names. It may not exist.
pub struct CalledWorkflow<'a> {
    api: &'a WorkflowApi,
    key: InstanceKey,
    precondition: Option<InstancePrecondition>,
}

impl<'a> CalledWorkflow<'a> {
    /// Addresses the instance `id` of `app`, which defaults to the node's app.
    pub fn new(api: &'a WorkflowApi, app: Option<&str>, id: &str) -> Result<Self, ApiError> {
        let node_app = api.node.config.app_id.as_str();
        let app = app.filter(|app| !app.is_empty()).unwrap_or(node_app);
        if id.is_empty() {
            return Err(ApiError::new(
                ApiCode::InstanceIdMissing,
                "no instance ID was provided",
            ));
        }

        let key = InstanceKey::new(api.node.config.namespace.as_str(), app, id);
        key.check().map_err(ApiError::bad_request)?;
        if app != node_app && !is_plain_name(app) {
            let rule = "only alphanumeric, dash and underscore characters are allowed";
            let message = format!("workflow app ID '{app}' is invalid: {rule}");
            return Err(ApiError::new(ApiCode::WorkflowAppIdInvalid, message));
        }

        Ok(Self {
            api,
            key,
            precondition: None,
        })
    }

    /// Addresses the execution that a search among the instances of the node's app has found.
    pub fn from_search(api: &'a WorkflowApi, found: FoundInstance) -> Self {
        Self {
            api,
            precondition: Some(found.precondition()),
            key: found.key,
        }
    }

    /// Addresses the instance that a request of an SDK names.
    pub fn from_router(
        api: &'a WorkflowApi,
        router: Option<&TaskRouter>,
        id: &str,
    ) -> Result<Self, ApiError> {
        Self::new(api, other_app(api, router)?, id)
    }

    /// Whether the instance's app has no worker, so that a request waits for one to connect. The
    /// SDKs call such a request *staged*.
    pub fn is_staged(&self) -> bool {
        !self
            .api
            .workflows
            .workers()
            .has_workers(&self.key.namespace, &self.key.app)
    }

    /// Starts the instance, and returns when the start is durable. `headers` name the span of the
    /// call.
    pub async fn start(
        &self,
        mut request: CreateInstanceRequest,
        headers: &HeaderMap,
    ) -> Result<(), WorkflowCallError> {
        check_name(&request.name).map_err(WorkflowCallError::Common)?;
        self.authorize(WorkflowOperation::Schedule, &request.name)
            .await?;

        let mut span = begin_trace(&mut request, headers).unwrap_or_else(Span::none);
        span.set_attribute("durabletask.type", "orchestration");
        span.set_attribute("durabletask.task.name", &request.name);
        span.set_attribute("durabletask.task.instance_id", &self.key.id);

        // Permission to start one workflow does not allow replacing an ended instance of another.
        let is_at_other_app = *self.key.app != *self.api.node.config.app_id;
        let precondition =
            is_at_other_app.then(|| InstancePrecondition::for_workflow(request.name.clone()));
        self.with_metrics(
            "create_workflow",
            self.api
                .workflows
                .with_precondition(precondition)
                .start(&self.key, request),
        )
        .await
    }

    /// Waits for the first turn of an instance that the app has just started. The start is durable,
    /// so this never fails: it returns early if there is no worker, if the instance is purged, or
    /// if the node stops.
    pub async fn wait_for_first_turn(&self) {
        let mut first_turn = Box::pin(self.api.workflows.wait_for_first_turn(&self.key));
        while !self.is_staged() && *self.api.node.phase.borrow() != NodePhase::Draining {
            if tokio::time::timeout(START_CHECK_INTERVAL, &mut first_turn)
                .await
                .is_ok()
            {
                return;
            }
        }
    }

    pub async fn get(
        &self,
        payloads: Payloads,
    ) -> Result<Option<WorkflowState>, WorkflowCallError> {
        let state = self
            .with_metrics("get_workflow", self.api.workflows.get(&self.key, payloads))
            .await?;
        self.authorize(
            WorkflowOperation::Get,
            state.as_ref().map_or("", |state| &state.name),
        )
        .await?;
        Ok(state)
    }

    pub async fn wait(
        &self,
        status: AwaitedStatus,
        payloads: Payloads,
    ) -> Result<AwaitedState, WorkflowCallError> {
        self.authorize_stored(WorkflowOperation::Get).await?;
        let found = self.api.workflows.wait(&self.key, status, payloads).await?;

        // Meanwhile the policy may have changed, and another workflow may have taken the id.
        self.authorize(WorkflowOperation::Get, &found.state.name)
            .await?;
        Ok(found)
    }

    pub fn key(&self) -> &InstanceKey {
        &self.key
    }

    pub async fn history(&self) -> Result<Vec<HistoryEvent>, WorkflowCallError> {
        self.authorize_stored(WorkflowOperation::Get).await?;
        Ok(self.api.workflows.history(&self.key).await?)
    }

    pub async fn raise(
        &self,
        name: String,
        input: Option<String>,
    ) -> Result<(), WorkflowCallError> {
        let workflows = self.authorize_stored(WorkflowOperation::Raise).await?;
        self.with_metrics("add_event", workflows.raise(&self.key, name, input))
            .await
    }

    pub async fn suspend(&self, reason: Option<String>) -> Result<(), WorkflowCallError> {
        let workflows = self.authorize_stored(WorkflowOperation::Pause).await?;
        self.with_metrics("add_event", workflows.suspend(&self.key, reason))
            .await
    }

    pub async fn resume(&self, reason: Option<String>) -> Result<(), WorkflowCallError> {
        let workflows = self.authorize_stored(WorkflowOperation::Resume).await?;
        self.with_metrics("add_event", workflows.resume(&self.key, reason))
            .await
    }

    pub async fn terminate(
        &self,
        output: Option<String>,
        reach: TreeReach,
    ) -> Result<(), WorkflowCallError> {
        let workflows = self.authorize_stored(WorkflowOperation::Terminate).await?;
        self.with_metrics(
            "add_event",
            workflows.terminate(&self.key, output, reach, Insistence::Normal),
        )
        .await
    }

    /// Purges the instance, and returns the number of deleted instances.
    pub async fn purge(
        &self,
        reach: TreeReach,
        insistence: Insistence,
    ) -> Result<u32, WorkflowCallError> {
        let workflows = self.authorize_stored(WorkflowOperation::Purge).await?;
        self.with_metrics(
            "purge_workflow",
            workflows.purge(&self.key, reach, insistence),
        )
        .await
    }

    /// Reruns the workflow from an event, and returns the id of the new instance.
    pub async fn rerun(
        &self,
        request: RerunWorkflowFromEventRequest,
    ) -> Result<String, WorkflowCallError> {
        let workflows = self.authorize_stored(WorkflowOperation::Rerun).await?;
        Ok(workflows.rerun(&self.key, request).await?)
    }

    /// Authorizes an operation against the workflow name of the stored instance.
    ///
    /// As in Dapr, a missing instance has an empty name, so a caller without rights does not learn
    /// which ids exist. The returned handle cannot affect another workflow that takes over the id.
    async fn authorize_stored(
        &self,
        operation: WorkflowOperation,
    ) -> Result<Workflows, WorkflowCallError> {
        if *self.key.app == *self.api.node.config.app_id {
            return Ok(self
                .api
                .workflows
                .with_precondition(self.precondition.clone()));
        }

        let state = Box::pin(self.api.workflows.get(&self.key, Payloads::Without)).await?;
        let name = state.unwrap_or_default().name;
        self.authorize(operation, &name).await?;
        Ok(self
            .api
            .workflows
            .with_precondition(Some(InstancePrecondition::for_workflow(name))))
    }

    async fn authorize(
        &self,
        operation: WorkflowOperation,
        name: &str,
    ) -> Result<(), WorkflowCallError> {
        Ok(self
            .api
            .workflows
            .access()
            .check(&self.api.node.config.app_id, &self.key, operation, name)
            .await?)
    }

    /// Runs `work` and records it in the metrics. The future is boxed, because each calling layer
    /// would hold another copy of it.
    fn with_metrics<T>(
        &self,
        operation: &'static str,
        work: impl Future<Output = Result<T, Error>>,
    ) -> impl Future<Output = Result<T, WorkflowCallError>> {
        self.api
            .operation_counts
            .measure(operation, Box::pin(work))
            .err_into()
    }
}

/// Returns the app that a request of an SDK names, unless it is the node's own.
pub fn other_app<'a>(
    api: &WorkflowApi,
    router: Option<&'a TaskRouter>,
) -> Result<Option<&'a str>, ApiError> {
    let Some(router) = router else {
        return Ok(None);
    };
    let namespace = router.target_app_namespace();
    if !namespace.is_empty() && namespace != api.node.config.namespace {
        return Err(ApiError::new(
            ApiCode::PermissionDenied,
            "an app reaches only the workflows of its namespace",
        ));
    }

    let app = router.target_app_id();
    let is_other = !app.is_empty() && app != api.node.config.app_id;
    Ok(is_other.then_some(app))
}

/// Returns `id`, or a random instance id if it is empty.
pub fn id_or_random(id: &str) -> String {
    if id.is_empty() {
        uuid(rand::random())
    } else {
        id.to_owned()
    }
}

/// Whether `name` satisfies Dapr's rule for the ids of apps, and of instances that its runtime API
/// starts.
pub fn is_plain_name(name: &str) -> bool {
    name.chars()
        .all(|letter| letter.is_alphanumeric() || letter == '_' || letter == '-')
}

/// Checks the name of a workflow that is to start.
pub fn check_name(name: &str) -> Result<(), ApiError> {
    if name.is_empty() {
        return Err(ApiError::new(
            ApiCode::WorkflowNameMissing,
            "workflow name is not configured",
        ));
    }
    if name.starts_with(BUILT_IN_PREFIX) {
        let message = format!(
            "this API is not implemented: this runtime has no MCP workflows ({BUILT_IN_PREFIX}*)"
        );
        return Err(ApiError::new(ApiCode::ApiUnimplemented, message));
    }
    Ok(())
}

/// Begins the span of a start as a child of the span that the request names, or else its headers.
/// The request then names the new span. As in Dapr, it names none if the trace is not sampled.
fn begin_trace(request: &mut CreateInstanceRequest, headers: &HeaderMap) -> Option<Span> {
    let from_request = request.parent_trace_context.take().and_then(|incoming| {
        // The Go SDK sends the two ids in separate fields, without flags. Dapr takes such a trace
        // as sampled.
        let trace_parent = if incoming.trace_parent.contains('-') {
            incoming.trace_parent
        } else {
            format!("00-{}-{}-01", incoming.trace_parent, incoming.span_id)
        };

        let header = HeaderMap::from_iter([(TRACEPARENT, trace_parent.parse().ok()?)]);
        let state = incoming.trace_state.filter(|state| !state.is_empty());
        Some((SpanContext::from_headers(&header)?, state))
    });
    let (parent, state) = from_request.or_else(|| {
        let state = headers
            .get(TRACESTATE)
            .and_then(|state| state.to_str().ok());
        Some((
            SpanContext::from_headers(headers)?,
            state.map(str::to_owned),
        ))
    })?;

    if !parent.is_sampled {
        return None;
    }

    // Do not inherit the mark that ties a span to the calling actor's turn: an actor that starts an
    // instance does not wait for its activities.
    let context = parent.child_for_turn(rand::random());
    request.parent_trace_context = Some(TraceContext {
        trace_parent: context.to_header().to_str().ok()?.to_owned(),
        trace_state: state.filter(|state| state.len() <= MAX_TRACE_STATE),
        ..TraceContext::default()
    });

    let name = || format!("create_orchestration||{}", request.name);
    Some(Span::resume(
        context,
        Some(parent.span),
        SpanKind::Client,
        clock::wall(),
        name,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_trace_in_a_request_counts_before_that_in_its_headers() {
        let parent = |trace: u8, flags: u8| format!("00-{trace:032}-0000000000000001-{flags:02}");
        let headers = HeaderMap::from_iter([(TRACEPARENT, parent(1, 1).parse().unwrap())]);
        for (trace_parent, expected) in [
            (parent(2, 1), Some(2)),
            ("\n".to_owned(), Some(1)),
            (parent(2, 0), None),
            // As the Go SDK sends it.
            (format!("{:032}", 3), Some(3)),
        ] {
            let parent_trace_context = Some(TraceContext {
                trace_parent,
                span_id: format!("{:016}", 1),
                trace_state: None,
            });
            let mut request = CreateInstanceRequest {
                parent_trace_context,
                ..CreateInstanceRequest::default()
            };
            begin_trace(&mut request, &headers);
            let trace = request
                .parent_trace_context
                .map(|stored| stored.trace_parent[3..35].parse::<u8>().unwrap());
            assert_eq!(trace, expected);
        }
    }
}
