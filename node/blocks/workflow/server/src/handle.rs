//! `Workflows`, through which the APIs start, read and change workflow instances anywhere in the
//! cluster.
//!
//! It trusts the keys that it gets: the API checks namespace and access policy.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use callboard_actors::Actors;
use callboard_base::tasks::Tasks;
use callboard_network::queries::NodeQueryClient;
use callboard_proto::taskhub::{self as wire, HistoryEvent, WorkflowState};
use callboard_resources::LiveResources;
use callboard_telemetry::metrics::{Metrics, computed};
use callboard_types::{ErrorClass, Timestamp};
use callboard_workflow_core::description::InstanceDescription;
use callboard_workflow_core::events::uuid;
use callboard_workflow_core::execution::Execution;
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::refusal::InstanceRefusalKind;
use callboard_workflow_core::requests::{
    AwaitedStatus, Insistence, InstanceChange, InstanceOperation, InstancePrecondition,
    InstanceStart, Payloads, TreeReach,
};
use callboard_workflow_core::rerun::{self, LaterEvents};
use prometheus::proto::{MetricFamily, MetricType};
use tokio::sync::OnceCell;

use crate::access::WorkflowAccess;
use crate::client::{AwaitedState, DescendantEvent, InstanceClient};
use crate::error::Error;
use crate::lanes::Keyed;
use crate::owner::{Backlog, WorkflowContext};
use crate::protocol::WorkflowStateRead;
use crate::search::{InstanceSearch, WorkflowProblems};
use crate::telemetry::{InstanceTelemetry, TelemetryForwarder};
use crate::workers::Workers;

/// The delay before a wait that has found no owner polls again.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The responses with a large state that are being fetched or sent, by instance, execution id and
/// time of the last change.
type LargeResponses = Keyed<(InstanceKey, Option<String>, Timestamp), OnceCell<Bytes>>;

/// The workflows of one node. Clones share them. A change is durable when its method returns.
///
/// Besides the errors that a method names, each one fails if the owner cannot be reached, or cannot
/// read or commit. A corrupt instance refuses each change but a forced purge, and each read that
/// needs its corrupt rows.
#[derive(Clone)]
pub struct Workflows {
    pub(crate) context: Arc<WorkflowContext>,
    pub(crate) large_responses: Arc<LargeResponses>,
    search: InstanceSearch,
    resources: Arc<LiveResources>,
    precondition: Option<InstancePrecondition>,
    is_operator: bool,
}

impl Workflows {
    /// Runs the instances of all partitions that this node owns, from now on.
    pub(crate) fn new(
        actors: Actors,
        workers: Workers,
        queries: NodeQueryClient,
        resources: Arc<LiveResources>,
        telemetry: Arc<InstanceTelemetry>,
        tasks: Tasks,
    ) -> Self {
        let memory = Arc::default();
        let suspects = Arc::default();
        let backlog = Backlog::new(workers.clone(), tasks.clone());
        let problems = WorkflowProblems::new(
            workers.clone(),
            backlog.clone(),
            Arc::clone(&memory),
            tasks.problems().clone(),
        );
        let search = InstanceSearch::new(actors.clone(), problems, Arc::clone(&suspects));

        let context = Arc::new(WorkflowContext {
            client: InstanceClient(actors.clone()),
            workers,
            access: WorkflowAccess::new(queries.clone()),
            notes: TelemetryForwarder::new(telemetry.clone(), queries, tasks.clone()),
            telemetry,
            message_lanes: Default::default(),
            suspects,
            memory,
            backlog,
            commits: AtomicU64::new(0),
            tasks,
        });
        actors.add_service(&context);

        Self {
            context,
            large_responses: Arc::default(),
            search,
            resources,
            precondition: None,
            is_operator: false,
        }
    }

    /// Returns a handle that changes or copies an instance only if it meets the precondition.
    #[must_use]
    pub fn with_precondition(&self, precondition: Option<InstancePrecondition>) -> Self {
        Self {
            precondition,
            ..self.clone()
        }
    }

    /// Returns a handle whose terminations and purges reach the children in other apps, whatever
    /// their policies say.
    #[must_use]
    pub fn for_operator(&self) -> Self {
        Self {
            is_operator: true,
            ..self.clone()
        }
    }

    /// The workers of the cluster, and the streams of this node.
    pub fn workers(&self) -> &Workers {
        &self.context.workers
    }

    /// Adds the metrics of the instances and activities of this node's app to the metrics page.
    pub(crate) fn register_metrics(&self, metrics: &Metrics) {
        self.context.telemetry.register(metrics);
        self.context.workers.register_metrics(metrics);
    }

    /// Returns the metrics of the owners on this node.
    pub fn computed_metrics(&self) -> Vec<MetricFamily> {
        let mut families = self.context.backlog.computed_metrics();
        families.push(computed(
            MetricType::COUNTER,
            "callboard_workflow_commits_total",
            "Steps of workflows that this node has committed.",
            self.context.commits.load(Ordering::Relaxed) as f64,
        ));
        families
    }

    /// The access policies of other apps.
    pub fn access(&self) -> &WorkflowAccess {
        &self.context.access
    }

    /// Finds and lists instances.
    pub fn search(&self) -> &InstanceSearch {
        &self.search
    }

    /// Creates an instance, or replaces one that has ended. It needs no worker.
    ///
    /// # Errors
    ///
    /// The id is in use or invalid, or the request is too large.
    pub async fn start(
        &self,
        key: &InstanceKey,
        request: wire::CreateInstanceRequest,
    ) -> Result<(), Error> {
        let event = wire::ExecutionStartedEvent {
            name: request.name,
            version: request.version,
            input: request.input,
            scheduled_start_timestamp: request.scheduled_start_timestamp,
            parent_trace_context: request.parent_trace_context,
            tags: request.tags,
            ..Default::default()
        };
        let start = InstanceStart {
            event,
            is_unique: request.enforce_unique_instance_id,
            ..Default::default()
        };

        self.change(
            key,
            InstanceOperation::Start(Box::new(start)),
            Insistence::Normal,
        )
        .await
    }

    /// Returns the state of an instance, or `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// The id is invalid.
    pub async fn get(
        &self,
        key: &InstanceKey,
        payloads: Payloads,
    ) -> Result<Option<WorkflowState>, Error> {
        let read = WorkflowStateRead {
            payloads: payloads.into(),
            ..Default::default()
        };
        self.context.client.state(key, read).await
    }

    /// Waits until the instance exists and has the status, even while its partition has no owner.
    ///
    /// # Errors
    ///
    /// The instance is purged meanwhile, or this node stops.
    pub async fn wait(
        &self,
        key: &InstanceKey,
        awaited: AwaitedStatus,
        payloads: Payloads,
    ) -> Result<AwaitedState, Error> {
        self.poll(
            key,
            WorkflowStateRead {
                payloads: payloads.into(),
                awaited: Some(awaited.into()),
                has_existed: false,
            },
        )
        .await
    }

    /// After [`Self::start`], waits until the instance is not pending any more. It may be purged by
    /// then.
    ///
    /// # Errors
    ///
    /// This node stops.
    pub async fn wait_for_first_turn(&self, key: &InstanceKey) -> Result<(), Error> {
        let read = WorkflowStateRead {
            awaited: Some(AwaitedStatus::Started.into()),
            has_existed: true,
            ..Default::default()
        };

        match self.poll(key, read).await {
            Err(Error::Refused(refusal)) if refusal.kind() == InstanceRefusalKind::NotFound => {
                Ok(())
            }
            outcome => outcome.map(drop),
        }
    }

    /// Adds an external event. An instance that has ended drops it.
    ///
    /// # Errors
    ///
    /// The instance does not exist or is stalled, or its inbox is full.
    pub async fn raise(
        &self,
        key: &InstanceKey,
        name: String,
        input: Option<String>,
    ) -> Result<(), Error> {
        self.change(
            key,
            InstanceOperation::Raise(wire::EventRaisedEvent { name, input }),
            Insistence::Normal,
        )
        .await
    }

    /// Suspends an instance. Its activities and timers continue, and their results wait.
    ///
    /// # Errors
    ///
    /// As [`Self::raise`].
    pub async fn suspend(&self, key: &InstanceKey, reason: Option<String>) -> Result<(), Error> {
        let suspended = wire::ExecutionSuspendedEvent { input: reason };
        self.change(
            key,
            InstanceOperation::Suspend(suspended),
            Insistence::Normal,
        )
        .await
    }

    /// Ends a suspension.
    ///
    /// # Errors
    ///
    /// As [`Self::raise`].
    pub async fn resume(&self, key: &InstanceKey, reason: Option<String>) -> Result<(), Error> {
        let resumed = wire::ExecutionResumedEvent { input: reason };
        self.change(key, InstanceOperation::Resume(resumed), Insistence::Normal)
            .await
    }

    /// Ends an instance without a worker. Its descendants follow a moment later.
    ///
    /// # Errors
    ///
    /// The instance does not exist, or it is stalled and the request is not forced.
    pub async fn terminate(
        &self,
        key: &InstanceKey,
        output: Option<String>,
        reach: TreeReach,
        insistence: Insistence,
    ) -> Result<(), Error> {
        let terminated = wire::ExecutionTerminatedEvent {
            input: output,
            recurse: reach == TreeReach::Recursive,
        };
        self.change(key, InstanceOperation::Terminate(terminated), insistence)
            .await
    }

    /// Deletes instances, and counts them. A parent that waits for one of them gets a failure. A
    /// child in another app stays unless the policy of that app allows the purge.
    ///
    /// # Errors
    ///
    /// The instance does not exist, one of them has not ended and the request is not forced, or no
    /// node of such an app responds.
    pub async fn purge(
        &self,
        key: &InstanceKey,
        reach: TreeReach,
        insistence: Insistence,
    ) -> Result<u32, Error> {
        let purge = self.build_change(InstanceOperation::Purge(reach.into()), insistence);
        match reach {
            TreeReach::Alone => self.context.client.change(key, purge).await.map(|()| 1),
            TreeReach::Recursive => {
                self.context
                    .client
                    .purge_tree(key, &purge, self.access())
                    .await
            }
        }
    }

    /// Checks that a recursive purge which is not forced would find only ended instances.
    pub(crate) async fn check_purge(&self, key: &InstanceKey) -> Result<(), Error> {
        let precondition = self.precondition.as_ref();
        self.context.client.check_purge(key, precondition).await
    }

    /// Starts a copy of an ended instance at one of its tasks. Returns the id of the copy. As in
    /// Dapr, the copy does not get the events that arrived after that task.
    ///
    /// # Errors
    ///
    /// The source or the task does not exist or cannot run again, or the new id is in use.
    pub async fn rerun(
        &self,
        source: &InstanceKey,
        mut request: wire::RerunWorkflowFromEventRequest,
    ) -> Result<String, Error> {
        let id = request
            .new_instance_id
            .take()
            .filter(|id| !id.is_empty())
            .unwrap_or_else(|| uuid(rand::random()));
        if *id == *source.id {
            let reason =
                "rerun workflow instance ID must be different from the original instance ID";
            return Err(InstanceRefusalKind::Invalid.because(reason).into());
        }

        request.source_instance_id = source.id.to_string();
        request.new_instance_id = Some(id.clone());

        let execution = self.rerun_source(source).await?;
        let copy = self
            .build_copy(source, &execution, &request, LaterEvents::Drop)
            .await?;
        self.start_copy(source, &execution, &id, copy).await?;
        Ok(id)
    }

    /// Reads the execution that a rerun copies, and checks the precondition.
    pub(crate) async fn rerun_source(&self, source: &InstanceKey) -> Result<Execution, Error> {
        let missing = || {
            InstanceRefusalKind::NotFound.because(format!(
                "workflow instance does not exist with ID '{}'",
                source.id
            ))
        };
        let rows = self.context.client.rows(source).await?;
        let execution = Execution::load(source, &rows)?.ok_or_else(missing)?;
        execution.check_precondition(self.precondition.as_ref())?;
        Ok(execution)
    }

    /// Builds the request that creates the copy of the instance `key`. See [`rerun::copy`].
    ///
    /// A rerun that promises to keep events is refused if a child would lose one.
    pub(crate) async fn build_copy(
        &self,
        key: &InstanceKey,
        source: &Execution,
        request: &wire::RerunWorkflowFromEventRequest,
        later_events: LaterEvents,
    ) -> Result<InstanceOperation, Error> {
        let copy = rerun::copy(source, request, later_events)?;
        if later_events == LaterEvents::Drop {
            return Ok(copy);
        }

        let children = rerun::restarted_children(source, request.event_id);
        let client = &self.context.client;
        match client
            .find_received_event(key, source.id(), children)
            .await?
        {
            None => Ok(copy),
            Some(DescendantEvent { instance, name }) => {
                let reason = format!(
                    "the child '{}' would start again without its event '{name:.100}'; choose a \
                     later step, or drop the events and send them again",
                    instance.id
                );
                Err(InstanceRefusalKind::Invalid.because(reason).into())
            }
        }
    }

    /// Creates the instance `copy_id` from the result of [`Self::build_copy`], and records that in
    /// the original, the instance `key`.
    ///
    /// A failure to record it is only logged: the caller would try again, and make a second copy.
    pub(crate) async fn start_copy(
        &self,
        key: &InstanceKey,
        source: &Execution,
        copy_id: &str,
        copy: InstanceOperation,
    ) -> Result<(), Error> {
        self.create_copy(&key.workflow_app().instance(copy_id), copy)
            .await?;

        if let Err(error) = self.record_copy(key, source, copy_id).await {
            tracing::warn!(
                id = &*key.id,
                copy_id,
                %error,
                "cannot record that the workflow has been rerun; a rerun by filter may repeat it"
            );
        }
        Ok(())
    }

    /// Creates an instance from the result of [`Self::build_copy`].
    pub(crate) async fn create_copy(
        &self,
        key: &InstanceKey,
        copy: InstanceOperation,
    ) -> Result<(), Error> {
        self.change(key, copy, Insistence::Normal).await
    }

    /// Records in an execution that it has a copy, unless it has been purged or replaced since.
    pub(crate) async fn record_copy(
        &self,
        key: &InstanceKey,
        source: &Execution,
        copy_id: &str,
    ) -> Result<(), Error> {
        let record = InstanceOperation::RecordCopy(copy_id.to_owned());
        let workflows = self.with_precondition(Some(source.precondition()));

        match workflows.change(key, record, Insistence::Normal).await {
            Err(error)
                if error.is_refusal(InstanceRefusalKind::NotFound)
                    || error.is_refusal(InstanceRefusalKind::Replaced) =>
            {
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Returns the events of the past turns.
    ///
    /// # Errors
    ///
    /// The instance does not exist.
    pub async fn history(&self, key: &InstanceKey) -> Result<Vec<HistoryEvent>, Error> {
        Ok(self.context.client.describe_alone(key).await?.history)
    }

    /// Describes what an instance has done, and what it waits for.
    ///
    /// # Errors
    ///
    /// The instance does not exist.
    pub async fn describe(&self, key: &InstanceKey) -> Result<InstanceDescription, Error> {
        self.context.client.describe(key).await
    }

    /// Describes an instance without reading its children, so it finds no lost child.
    pub(crate) async fn describe_alone(
        &self,
        key: &InstanceKey,
    ) -> Result<InstanceDescription, Error> {
        self.context.client.describe_alone(key).await
    }

    async fn change(
        &self,
        key: &InstanceKey,
        operation: InstanceOperation,
        insistence: Insistence,
    ) -> Result<(), Error> {
        let mut change = self.build_change(operation, insistence);
        // This node knows only the retention setting of its own app.
        let is_local_app = key.workflow_app() == *self.context.telemetry.app();
        change.retention = is_local_app.then(|| {
            self.resources
                .current()
                .configuration
                .workflow
                .retention
                .into()
        });
        self.context.client.change(key, change).await
    }

    fn build_change(&self, operation: InstanceOperation, insistence: Insistence) -> InstanceChange {
        InstanceChange {
            insistence: insistence.into(),
            precondition: self.precondition.clone(),
            is_from_operator: self.is_operator,
            ..InstanceChange::new(rand::random(), operation)
        }
    }

    /// Repeats a read until the instance has the awaited status, or an error is permanent.
    async fn poll(
        &self,
        key: &InstanceKey,
        mut read: WorkflowStateRead,
    ) -> Result<AwaitedState, Error> {
        loop {
            match self.context.client.awaited_state(key, read).await {
                Ok(Some(found)) if read.awaited().is_reached(found.state.workflow_status()) => {
                    return Ok(found);
                }
                // The owner holds each read open for a while, so this loop does not spin.
                Ok(state) => read.has_existed |= state.is_some(),
                Err(error) => {
                    let is_closed = matches!(error, Error::Actors(callboard_actors::Error::Closed));
                    if is_closed
                        || matches!(error.class(), ErrorClass::Rejected | ErrorClass::Fatal)
                    {
                        return Err(error);
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}
