//! `TaskHubSidecarService`: the service that the workflow clients and workers of the SDKs call.
//!
//! Source: the protocol of the Durable Task Framework, as Dapr's SDKs ship it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use callboard_handler::{streams, unary};
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::grpc::{Code, GrpcStatus, frame};
use callboard_proto::taskhub::purge_instances_request::Request as PurgeTarget;
use callboard_proto::taskhub::{self as wire, OrchestrationStatus};
use callboard_workflow_core::events::from_wire;
use callboard_workflow_core::keys::WorkflowApp;
use callboard_workflow_core::refusal::InstanceRefusalKind;
use callboard_workflow_core::requests::{AwaitedStatus, Insistence, Payloads, TreeReach};
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::{StreamExt, stream};
use http::header::USER_AGENT;
use http::request::Parts;
use http::{Extensions, HeaderMap, Response};
use prost::{Message, Name};

use super::context::WorkflowApi;
use super::operations::errors::WorkflowCallError;
use super::operations::instance::{CalledWorkflow, id_or_random, other_app};
use super::route::TaskHubMethod;
use crate::search::InstanceQuery;
use crate::workers::{ResponseOrigin, WorkKind, Workers};

/// The default number of ids on a page.
const PAGE_SIZE: u32 = 1_024;
/// How many instances a purge by filter deletes at a time.
const PURGE_BATCH_SIZE: usize = 64;

/// Handles a call. The extensions of `head` have the address of the client.
pub fn handle<'a>(
    api: &'a WorkflowApi,
    method: TaskHubMethod,
    head: &'a Parts,
    body: Bytes,
) -> BoxFuture<'a, Response<Body>> {
    match method {
        TaskHubMethod::Hello => handle_unary(body, |()| async { Ok(()) }),
        TaskHubMethod::Start => handle_unary(body, |request| start(api, &head.headers, request)),
        TaskHubMethod::Get => handle_unary(body, |request| get(api, request)),
        TaskHubMethod::WaitForStart => Box::pin(handle_wait(api, AwaitedStatus::Started, body)),
        TaskHubMethod::WaitForCompletion => Box::pin(handle_wait(api, AwaitedStatus::Ended, body)),
        TaskHubMethod::RaiseEvent => handle_unary(body, |request| raise(api, request)),
        TaskHubMethod::Suspend => handle_unary(body, |request| suspend(api, request)),
        TaskHubMethod::Resume => handle_unary(body, |request| resume(api, request)),
        TaskHubMethod::Terminate => handle_unary(body, |request| terminate(api, request)),
        TaskHubMethod::Purge => handle_unary(body, |request| purge(api, request)),
        TaskHubMethod::Rerun => handle_unary(body, |request| rerun(api, request)),
        TaskHubMethod::List => handle_unary(body, |request| list(api, request)),
        TaskHubMethod::GetHistory => handle_unary(body, |request| history(api, request)),
        TaskHubMethod::GetWorkItems => Box::pin(async move {
            stream_work_items(api, origin(head), body).unwrap_or_else(unary::status_response)
        }),
        TaskHubMethod::CompleteTurn => Box::pin(async move {
            match api.workflows.complete_turn(body, origin(head)).await {
                Ok(()) => unary::ok_response(
                    &wire::CompleteTaskResponse {},
                    HeaderMap::new(),
                    api.node.config.http.max_body,
                ),
                Err(error) => unary::status_response(frame::Error::from(error).into()),
            }
        }),
        TaskHubMethod::CompleteActivity => handle_unary(body, move |response| async move {
            settle_upload(&head.extensions);
            let stored = api
                .workflows
                .complete_activity(response, origin(head))
                .await;
            stored.map_err(|error| {
                if error.is_refusal(InstanceRefusalKind::Stalled) {
                    WorkflowCallError::from(error).into()
                } else {
                    ApiError::new(ApiCode::Unavailable, error.to_string())
                }
            })?;
            Ok(wire::CompleteTaskResponse {})
        }),
    }
}

/// Ends the work item whose response is too large. Most workers only log the error, and the item
/// would otherwise stay open.
pub async fn refuse_response(
    api: &WorkflowApi,
    method: TaskHubMethod,
    head: &Parts,
    error: &frame::Error,
) {
    let completion_methods = [
        (TaskHubMethod::CompleteTurn, WorkKind::Turn),
        (TaskHubMethod::CompleteActivity, WorkKind::Activity),
    ];

    if let Some((_, kind)) = completion_methods
        .into_iter()
        .find(|(candidate, _)| *candidate == method)
        && let frame::Error::TooLarge {
            length, beginning, ..
        } = error
    {
        settle_upload(&head.extensions);
        api.workflows
            .refuse_response(kind, beginning, *length as usize, origin(head))
            .await;
    }
}

/// A guard for the result of an activity while it is being received.
///
/// No SDK sends a result twice. So if the call ends before the node has read the result, the
/// streams of its connection are closed, and the activity runs again.
pub struct ResultUpload {
    workers: Workers,
    client: Option<SocketAddr>,
    is_settled: AtomicBool,
}

impl ResultUpload {
    pub fn begin(api: &WorkflowApi, client: Option<SocketAddr>) -> Arc<Self> {
        Arc::new(Self {
            workers: api.workflows.workers().clone(),
            client,
            is_settled: AtomicBool::new(false),
        })
    }
}

impl Drop for ResultUpload {
    fn drop(&mut self) {
        if !*self.is_settled.get_mut() {
            self.workers.disconnect(self.client);
        }
    }
}

/// Disarms the [`ResultUpload`] of this call, if it has one, so that dropping it closes no streams.
pub fn settle_upload(extensions: &Extensions) {
    if let Some(upload) = extensions.get::<Arc<ResultUpload>>() {
        upload.is_settled.store(true, Ordering::Relaxed);
    }
}

/// Handles a unary call without a limit on the response, so that a history that has outgrown
/// `--max-body-size` can be read. The limits of an instance bound its size.
fn handle_unary<'a, Q, A, F>(
    body: Bytes,
    run: impl FnOnce(Q) -> F + Send + 'a,
) -> BoxFuture<'a, Response<Body>>
where
    Q: Name + Default + 'a,
    A: Message + 'a,
    F: Future<Output = Result<A, ApiError>> + Send + 'a,
{
    Box::pin(async move {
        let mut response = unary::handle(u32::MAX.into(), body, run).await;
        // As in Dapr, an error of this service has only a code and a message.
        response.headers_mut().remove("grpc-status-details-bin");
        response
    })
}

/// Describes the sender of a call.
fn origin(head: &Parts) -> ResponseOrigin<'_> {
    let user_agent = head.headers.get(USER_AGENT);
    ResponseOrigin {
        client: head.extensions.get::<SocketAddr>().copied(),
        user_agent: user_agent
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default(),
    }
}

/// Opens the stream over which a worker receives its work items.
fn stream_work_items(
    api: &WorkflowApi,
    ResponseOrigin { client, user_agent }: ResponseOrigin<'_>,
    body: Bytes,
) -> Result<Response<Body>, GrpcStatus> {
    let (request, _memory) = frame::decode::<wire::GetWorkItemsRequest>(body)?;
    let items = api.workflows.workers().open(&request, user_agent, client);
    let items = items.map_err(|error| GrpcStatus::new(Code::Unavailable, error.to_string()))?;
    let items = items.take_until(api.node.closing.clone().cancelled_owned());

    // The worker of the SDK for JavaScript connects again only after the status OK.
    let end = stream::iter([Err(GrpcStatus::new(Code::Ok, ""))]);
    Ok(streams::response(None, items.map(Ok).chain(end).boxed()))
}

async fn start(
    api: &WorkflowApi,
    headers: &HeaderMap,
    request: wire::CreateInstanceRequest,
) -> Result<wire::CreateInstanceResponse, ApiError> {
    let instance_id = id_or_random(&request.instance_id);
    let instance = CalledWorkflow::from_router(api, request.router.as_ref(), &instance_id)?;

    let starts_now = request.scheduled_start_timestamp.is_none();
    instance.start(request, headers).await?;
    if starts_now {
        instance.wait_for_first_turn().await;
    }

    Ok(wire::CreateInstanceResponse {
        instance_id,
        staged: instance.is_staged(),
    })
}

async fn get(
    api: &WorkflowApi,
    request: wire::GetInstanceRequest,
) -> Result<wire::GetInstanceResponse, ApiError> {
    let instance = CalledWorkflow::from_router(api, request.router.as_ref(), &request.instance_id)?;
    let workflow_state = instance.get(payloads(&request)).await?;
    Ok(wire::GetInstanceResponse {
        exists: workflow_state.is_some(),
        workflow_state,
    })
}

async fn handle_wait(api: &WorkflowApi, status: AwaitedStatus, body: Bytes) -> Response<Body> {
    let mut shared = None;
    let mut response = handle_unary(body, |request| wait(api, status, request, &mut shared)).await;

    if let Some(framed) = shared {
        let trailers = GrpcStatus::new(Code::Ok, "").into_trailers();
        *response.body_mut() = Body::with_trailers(framed, trailers);
    }
    response
}

/// Waits for a status. If the state is large, the real response is put into `shared`.
async fn wait(
    api: &WorkflowApi,
    status: AwaitedStatus,
    request: wire::GetInstanceRequest,
    shared: &mut Option<Bytes>,
) -> Result<wire::GetInstanceResponse, ApiError> {
    let instance = CalledWorkflow::from_router(api, request.router.as_ref(), &request.instance_id)?;
    let waiting = Box::pin(instance.wait(status, payloads(&request)));

    let found = match api.node.closing.run_until_cancelled(waiting).await {
        Some(Err(purged)) if purged.is_not_found() => return Ok(Default::default()),
        Some(found) => found?,
        None => return Err(ApiError::new(ApiCode::Unavailable, "the node is stopping")),
    };
    if found.lacks_payloads {
        let response = api.workflows.large_response(instance.key(), &found.state);
        *shared = Some(Box::pin(response).await?);
    }

    Ok(wire::GetInstanceResponse {
        exists: true,
        workflow_state: Some(found.state),
    })
}

async fn raise(
    api: &WorkflowApi,
    request: wire::RaiseEventRequest,
) -> Result<wire::RaiseEventResponse, ApiError> {
    let instance = CalledWorkflow::from_router(api, request.router.as_ref(), &request.instance_id)?;
    instance.raise(request.name, request.input).await?;
    Ok(wire::RaiseEventResponse {
        staged: instance.is_staged(),
    })
}

async fn suspend(
    api: &WorkflowApi,
    request: wire::SuspendRequest,
) -> Result<wire::SuspendResponse, ApiError> {
    CalledWorkflow::from_router(api, request.router.as_ref(), &request.instance_id)?
        .suspend(request.reason)
        .await?;
    Ok(wire::SuspendResponse::default())
}

async fn resume(
    api: &WorkflowApi,
    request: wire::ResumeRequest,
) -> Result<wire::ResumeResponse, ApiError> {
    CalledWorkflow::from_router(api, request.router.as_ref(), &request.instance_id)?
        .resume(request.reason)
        .await?;
    Ok(wire::ResumeResponse::default())
}

async fn terminate(
    api: &WorkflowApi,
    request: wire::TerminateRequest,
) -> Result<wire::TerminateResponse, ApiError> {
    let reach = if request.recursive {
        TreeReach::Recursive
    } else {
        TreeReach::Alone
    };

    CalledWorkflow::from_router(api, request.router.as_ref(), &request.instance_id)?
        .terminate(request.output, reach)
        .await?;
    Ok(wire::TerminateResponse::default())
}

async fn purge(
    api: &WorkflowApi,
    request: wire::PurgeInstancesRequest,
) -> Result<wire::PurgeInstancesResponse, ApiError> {
    let reach = if request.recursive {
        TreeReach::Recursive
    } else {
        TreeReach::Alone
    };
    let insistence = if request.force() {
        Insistence::Forced
    } else {
        Insistence::Normal
    };

    let deleted = match (request.request, other_app(api, request.router.as_ref())?) {
        (Some(PurgeTarget::InstanceId(id)), app) => {
            CalledWorkflow::new(api, app, &id)?
                .purge(reach, insistence)
                .await?
        }
        (Some(PurgeTarget::PurgeInstanceFilter(filter)), None) => {
            purge_all(api, filter, reach, insistence).await?
        }
        (Some(PurgeTarget::PurgeInstanceFilter(_)), Some(_)) | (None, _) => {
            return Err(ApiError::bad_request(
                "a purge needs an instance ID, or a filter for the app's own instances",
            ));
        }
    };

    let deleted_instance_count = i32::try_from(deleted).unwrap_or(i32::MAX);
    Ok(wire::PurgeInstancesResponse {
        deleted_instance_count,
        is_complete: Some(true),
    })
}

/// Purges all instances that match a filter, and returns how many were deleted.
///
/// A filter without a status matches only finished instances. Those that cannot be purged yet are
/// skipped.
async fn purge_all(
    api: &WorkflowApi,
    filter: wire::PurgeInstanceFilter,
    reach: TreeReach,
    insistence: Insistence,
) -> Result<u32, WorkflowCallError> {
    let finished = [
        OrchestrationStatus::Completed,
        OrchestrationStatus::Failed,
        OrchestrationStatus::Terminated,
    ];
    let mut statuses = filter.runtime_status;
    statuses.sort_unstable();
    statuses.dedup();
    let mut query = InstanceQuery {
        namespace: Some(api.node.config.namespace.clone()),
        app: Some(api.node.config.app_id.clone()),
        statuses: if statuses.is_empty() {
            finished.map(i32::from).into()
        } else {
            statuses
        },
        created_from: filter.created_time_from.map(|time| from_wire(Some(time))),
        created_before: filter.created_time_to.map(|time| from_wire(Some(time))),
        limit: PURGE_BATCH_SIZE,
        ..InstanceQuery::default()
    };

    let mut deleted = 0;
    loop {
        let page = api.workflows.search().find(&query).await?;
        let purges = try_join_all(page.items.into_iter().map(|found| async move {
            match CalledWorkflow::from_search(api, found)
                .purge(reach, insistence)
                .await
            {
                Err(WorkflowCallError::Refused(Code::NotFound | Code::FailedPrecondition, _)) => {
                    Ok(0)
                }
                purged => purged,
            }
        }));
        deleted += purges.await?.iter().sum::<u32>();

        query.cursor = page.next;
        if query.cursor.is_none() {
            return Ok(deleted);
        }
    }
}

async fn rerun(
    api: &WorkflowApi,
    mut request: wire::RerunWorkflowFromEventRequest,
) -> Result<wire::RerunWorkflowFromEventResponse, ApiError> {
    let router = request.router.take();
    let new_instance_id =
        CalledWorkflow::from_router(api, router.as_ref(), &request.source_instance_id)?
            .rerun(request)
            .await?;

    let new_instance = CalledWorkflow::from_router(api, router.as_ref(), &new_instance_id)?;
    new_instance.wait_for_first_turn().await;
    Ok(wire::RerunWorkflowFromEventResponse {
        new_instance_id,
        staged: new_instance.is_staged(),
    })
}

async fn list(
    api: &WorkflowApi,
    request: wire::ListInstanceIDsRequest,
) -> Result<wire::ListInstanceIDsResponse, ApiError> {
    let app = WorkflowApp::new(
        api.node.config.namespace.as_str(),
        api.node.config.app_id.as_str(),
    );
    let token = request
        .continuation_token
        .as_deref()
        .filter(|token| !token.is_empty());
    let size = request
        .page_size
        .filter(|size| *size > 0)
        .unwrap_or(PAGE_SIZE) as usize;

    let page = api
        .workflows
        .search()
        .ids(&app, request.instance_id_prefix(), token, size)
        .await;
    let page = page.map_err(WorkflowCallError::from)?;
    Ok(wire::ListInstanceIDsResponse {
        instance_ids: page.items,
        continuation_token: page.next,
    })
}

async fn history(
    api: &WorkflowApi,
    request: wire::GetInstanceHistoryRequest,
) -> Result<wire::GetInstanceHistoryResponse, ApiError> {
    let events = CalledWorkflow::new(api, None, &request.instance_id)?
        .history()
        .await?;
    Ok(wire::GetInstanceHistoryResponse { events })
}

fn payloads(request: &wire::GetInstanceRequest) -> Payloads {
    if request.get_inputs_and_outputs {
        Payloads::With
    } else {
        Payloads::Without
    }
}
