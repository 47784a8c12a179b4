//! The interface to workflow workers: the SDKs that replay turns and run activities.
//!
//! Owners of instances send work through it, and the API opens the workers' streams and passes
//! their responses in.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::tasks::TaskKind;
use callboard_network::gossip::GossipHandle;
use callboard_network::peer::{PeerFailure, PeerHandlers};
use callboard_network::queries::NodeQueryClient;
use callboard_proto::calls::work_outcome::Code;
use callboard_proto::calls::{AssignWork, WorkOutcome};
use callboard_proto::taskhub::{
    ActivityRequest, ActivityResponse, GetWorkItemsRequest, TaskFailureDetails, WorkflowRequest,
    WorkflowResponse,
};
use callboard_telemetry::metrics::Metrics;
use callboard_types::NodeId;
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::sdk_errors::SdkError;
use callboard_workflow_core::worker_response::ResponseFit;
use callboard_workflow_core::workers::{
    ResponseKey, ResponseMatch, WorkId, WorkKind, WorkerDirectory, WorkerTraits,
};
use prost::Message;
use tokio::sync::watch;

use super::claims::FindActivity;
use super::context::WorkersContext;
use super::dispatch::{ActivityAttempt, ActivityEnd, DispatchError, TurnResponse, WorkDispatcher};
use super::intake::{WorkIntake, outcome};
use super::limits::CountAhead;
use super::offers::{self, WorkersQuery};
use super::relay::{self, FindItem};
use super::streams::{OpenWork, ResponseWaiter, TooManyWorkers, WorkItems, WorkerStreams};
use crate::access;
use crate::lines::Place;

/// A handle that serves this node's workers and dispatches to the workers of all nodes. Clones
/// share their state.
#[derive(Clone)]
pub struct Workers {
    pub(super) intake: Arc<WorkIntake>,
    pub(super) dispatcher: Arc<WorkDispatcher>,
}

/// The result of an activity, on its way to the owner of its instance.
#[derive(Debug, Clone)]
pub(crate) struct ActivityResult {
    /// The instance.
    pub key: InstanceKey,
    /// The execution that has scheduled the activity.
    pub execution_id: String,
    /// The app of the worker. A worker can forge a token, so the owner checks that the task was
    /// meant for this app.
    pub sender_app: String,
    /// The worker's response.
    pub response: ActivityResponse,
    /// The node and the stream of the worker, if it has responded that it does not know the
    /// activity.
    pub declined_by: Option<(NodeId, u64)>,
}

/// The fields of a [`WorkflowResponse`] that name its turn.
#[derive(Message)]
pub(crate) struct TurnResponseHead {
    #[prost(string, tag = "1")]
    pub instance_id: String,
    #[prost(string, tag = "4")]
    pub completion_token: String,
}

callboard_network::declare_calls! {
    for Workers;
    Work from Members: AssignWork => WorkOutcome, PeerFailure, CancelWithCaller;
}

impl Workers {
    /// Creates the handle. It discovers no workers until [`start`](Self::start) is called.
    pub(crate) fn new(context: WorkersContext) -> Self {
        let intake = WorkIntake::new(context);
        Self {
            dispatcher: WorkDispatcher::new(intake.clone()),
            intake,
        }
    }

    /// Adds the handlers for the work that other owners send, and for queries about this node's
    /// workers and its app's access policies.
    pub(crate) fn serve_peers(&self, handlers: PeerHandlers) -> PeerHandlers {
        let context = &self.intake.context;
        let accept = |intake: Arc<WorkIntake>, work: AssignWork| async move {
            Ok::<_, PeerFailure>(intake.accept(&work).await)
        };
        let intake = self.intake.clone();
        let claims = intake.claims.clone();
        let limiter = intake.limiter.clone();
        let items = intake.clone();

        access::register_handler(handlers, context.config.clone(), context.resources.clone())
            .serve(&self.intake, accept)
            .serve_query(move |query: WorkersQuery| offers::offer_for(&intake, &query))
            .serve_query(move |FindActivity(id): FindActivity| claims.find(&id))
            .serve_query(move |query: FindItem| relay::find_item(&items, &query))
            .serve_query(move |query: CountAhead| limiter.count_ahead(&query))
    }

    /// Spawns the task that tracks the cluster's workers until the node stops.
    pub(crate) fn start(&self, gossip: GossipHandle, queries: NodeQueryClient) {
        let Self { intake, dispatcher } = self.clone();
        let _ = intake.context.queries.set(queries);

        self.intake
            .context
            .tasks
            .spawn(TaskKind::Service, "workers", async move {
                tokio::select! {
                    biased;
                    () = intake.context.tasks.stopping() => {}
                    () = intake.streams.run_sweeper() => {}
                    () = offers::follow(&intake, &gossip, &dispatcher.directory) => {}
                }
            });
    }

    /// Registers the activity metrics.
    pub fn register_metrics(&self, metrics: &Metrics) {
        self.intake.metrics.register(metrics);
    }

    /// Stops assigning items to this node's workers, and waits up to `grace` for their outstanding
    /// responses.
    pub async fn drain(&self, grace: Duration) {
        if tokio::time::timeout(grace, self.intake.streams.drain())
            .await
            .is_err()
        {
            tracing::warn!("workers are still at work; what they do not finish will run again");
        }
    }

    /// Ends all streams of this node.
    pub fn close(&self) {
        self.intake.streams.close_all();
    }

    /// Subscribes to the directory of the cluster's workers. Each change publishes a new snapshot.
    pub fn directory(&self) -> watch::Receiver<Arc<WorkerDirectory>> {
        self.dispatcher.directory.subscribe()
    }

    /// Whether the app has a worker at any node.
    pub fn has_workers(&self, namespace: &str, app: &str) -> bool {
        self.dispatcher
            .directory
            .borrow()
            .has_workers(namespace, app)
    }

    /// Runs a turn on a worker of the instance's app, once `place` is at the front of its line.
    /// `request` has the whole history.
    ///
    /// Workers may run different versions of the app. A response that `check` finds unfit is
    /// returned only if no worker has a better one.
    ///
    /// # Errors
    ///
    /// No worker can take the turn, or none has a response that can be read.
    pub(crate) async fn run_turn(
        &self,
        key: &InstanceKey,
        workflow_name: &str,
        request: &WorkflowRequest,
        place: Place,
        check: impl Fn(&WorkflowResponse) -> ResponseFit,
    ) -> Result<TurnResponse, DispatchError> {
        self.dispatcher
            .run_turn(key, workflow_name, request, place, check)
            .await
    }

    /// Gives an activity to one worker of `target_app`, once `place` is at the front of its line.
    /// Returns when the activity has ended without a result.
    ///
    /// The result is delivered separately. The owner drops this future before it acknowledges the
    /// result.
    ///
    /// # Errors
    ///
    /// No worker can take the activity.
    pub(crate) async fn run_activity(
        &self,
        key: &InstanceKey,
        target_app: &str,
        request: &ActivityRequest,
        place: Place,
        attempt: ActivityAttempt,
    ) -> Result<ActivityEnd, DispatchError> {
        self.dispatcher
            .run_activity(key, target_app, request, place, attempt)
            .await
    }

    /// Opens the stream of a worker. `client` is the remote address of its connection.
    ///
    /// # Errors
    ///
    /// The node has too many streams.
    pub fn open(
        &self,
        request: &GetWorkItemsRequest,
        user_agent: &str,
        client: Option<SocketAddr>,
    ) -> Result<WorkItems, TooManyWorkers> {
        self.intake
            .streams
            .open(WorkerTraits::new(request, user_agent, client))
    }

    /// Ends the streams of a connection, so that their items are dispatched again. Used when a
    /// response was lost before it could be read.
    pub fn disconnect(&self, client: Option<SocketAddr>) {
        self.intake.streams.disconnect(client);
    }

    /// The number of open streams at this node.
    pub fn stream_count(&self) -> usize {
        self.intake.streams.count()
    }

    /// Completes a turn with an encoded [`WorkflowResponse`]. A response without an open turn is
    /// ignored.
    pub(crate) fn complete_turn(
        &self,
        head: TurnResponseHead,
        response: Bytes,
        client: Option<SocketAddr>,
    ) {
        let taken = WorkOutcome {
            response,
            ..outcome(Code::Taken)
        };
        self.end_turn(head.instance_id, &head.completion_token, client, taken);
    }

    /// Accepts the result of an activity, and calls `store` to deliver it to the instance. If that
    /// fails or is cancelled, the activity runs again.
    pub(crate) async fn complete_activity<E, F: Future<Output = Result<(), E>>>(
        &self,
        response: ActivityResponse,
        client: Option<SocketAddr>,
        store: impl FnOnce(ActivityResult) -> F,
    ) -> Result<(), E> {
        let streams = &*self.intake.streams;
        let key = ResponseKey {
            task: Some(response.task_id),
            instance: response.instance_id.clone(),
        };
        let failure = response.failure_details.as_ref();
        let is_declined = failure.and_then(SdkError::recognize) == Some(SdkError::UnknownActivity);

        let (id, stream, work) =
            match streams.match_response(key, &response.completion_token, client) {
                ResponseMatch::Open(id, stream, work) => (id, stream, work),
                ResponseMatch::Late(id) if !is_declined => {
                    return store(self.activity_result(id, response)).await;
                }
                ResponseMatch::Late(_) | ResponseMatch::Ignored => return Ok(()),
            };

        // The guard is declared before the claim, and so dropped after it. When it announces a
        // loss, owners then no longer find the activity here.
        let mut slot = ActivitySlotGuard {
            streams,
            stream,
            is_stored: false,
        };
        drop(work.permits);
        let ResponseWaiter::Activity(claim, mut meter) = work.waiter else {
            return Ok(());
        };
        // A declined activity has not run, and its owner may offer it to another stream at once.
        let _claim = (!is_declined).then_some(claim);

        meter.record_response(response.failure_details.as_ref());
        let result = store(ActivityResult {
            declined_by: is_declined.then_some((self.intake.context.node, stream)),
            ..self.activity_result(id, response)
        })
        .await;
        meter.record_stored(&result);
        slot.is_stored = result.is_ok();
        result
    }

    /// Refuses an oversized response, identified by its first bytes in `head`.
    ///
    /// A turn stalls. For an activity, returns the failure to store in place of its result.
    pub(crate) fn refuse_response(
        &self,
        kind: WorkKind,
        head: &[u8],
        bytes: usize,
        client: Option<SocketAddr>,
    ) -> Option<ActivityResponse> {
        let description = format!("has sent an answer of {bytes} bytes, which is over the limit");
        self.intake.context.report_worker_failure(
            &description,
            "raise --max-body-size, or pass references instead of large values",
        );

        let ResponseKey { task, instance } = ResponseKey::from_head(kind, head)?;
        let Some(task_id) = task else {
            // The token is beyond the bytes that were read.
            let no_token = "";
            self.end_turn(
                instance,
                no_token,
                client,
                WorkOutcome {
                    refused_bytes: bytes as u64,
                    ..outcome(Code::TooLarge)
                },
            );
            return None;
        };

        let failure_details = Some(TaskFailureDetails {
            error_type: "ActivityResultRefused".to_owned(),
            error_message: format!("the result of {bytes} bytes exceeds --max-body-size"),
            is_non_retriable: true,
            ..TaskFailureDetails::default()
        });
        Some(ActivityResponse {
            instance_id: instance,
            task_id,
            failure_details,
            ..ActivityResponse::default()
        })
    }

    /// Passes `response` to the owner that waits for the turn, if the turn is still open.
    fn end_turn(
        &self,
        instance: String,
        token: &str,
        client: Option<SocketAddr>,
        response: WorkOutcome,
    ) {
        let key = ResponseKey {
            task: None,
            instance,
        };
        let matched = self.intake.streams.match_response(key, token, client);

        if let ResponseMatch::Open(
            _,
            stream,
            OpenWork {
                waiter: ResponseWaiter::Turn(reply),
                ..
            },
        ) = matched
        {
            self.intake.streams.release(stream, WorkKind::Turn);
            // The owner may have stopped waiting.
            let _ = reply.send(response);
        }
    }

    fn activity_result(&self, id: WorkId, mut response: ActivityResponse) -> ActivityResult {
        // The worker may know the task by a masked id.
        response.task_id = id.key.task.unwrap_or(response.task_id);
        let config = &self.intake.context.config;
        let key = InstanceKey::new(&*config.namespace, id.app, id.key.instance);
        ActivityResult {
            key,
            execution_id: id.execution,
            sender_app: config.app_id.clone(),
            response,
            declined_by: None,
        }
    }
}

/// Holds an activity's slot in its stream until its result is acknowledged to the worker.
struct ActivitySlotGuard<'a> {
    streams: &'a WorkerStreams,
    stream: u64,
    is_stored: bool,
}

impl Drop for ActivitySlotGuard<'_> {
    fn drop(&mut self) {
        self.streams.release(self.stream, WorkKind::Activity);
        if !self.is_stored {
            self.streams.announce_loss();
        }
    }
}
