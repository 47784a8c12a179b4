//! The server of the cluster API, which operators use through the CLI and the console.
//! [`callboard_admin`] has its routes and their types.
//!
//! A handler takes the request type of its route, and returns the response type. This module
//! applies the rules of the route, decodes the request, calls the handler, and encodes the
//! response. The middleware has already checked the caller's right to use the route.
//!
//! A handler that concerns one building block is in the module `admin` of that block. The others
//! are below this module.

use std::time::Duration;

use bytes::Bytes;
use callboard_actors::admin::{ActorAdmin, calls, lists, schedules, stored};
use callboard_admin::body::{InvalidBody, RawJson};
use callboard_admin::requests::{CheckReady, GetOpenapi};
use callboard_admin::{AdminRequest, AdminRoute, EncodedResponse, NoAdminRoute, OPENAPI};
use callboard_backup::admin as backup;
use callboard_base::clock::monotonic;
use callboard_cluster_core::OperatorRole;
use callboard_handler::errors::unencodable;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, no_content};
use callboard_pubsub_server::admin as topics;
use callboard_registry_server::admin::{kie, services};
use callboard_stores::configuration::admin as settings;
use callboard_util::Instant;
use callboard_workflow_server::admin as workflows;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use tokio::sync::Mutex;

use super::console;
use super::route::AdminPath;
use crate::apis::DaprApis;
use crate::context::NodeContext;
use crate::past_events;

mod apps;
mod clock;
mod enrolment;
mod import;
mod names;
mod operate;
mod proxies;
mod restore;
mod rows;
mod stats;
mod upgrade;

/// How long the public port reuses the result of a readiness check.
const READINESS_TTL: Duration = Duration::from_millis(250);

/// Handles one request of the cluster API.
pub async fn handle(
    node: &NodeContext,
    apis: &DaprApis,
    path: AdminPath,
    request: Request<Body>,
) -> Response<Body> {
    match path.route {
        Ok(route) => serve(node, apis, route, &path.segments, request)
            .await
            .unwrap_or_else(ApiError::into_response),
        Err(missing) => no_route(&missing),
    }
}

async fn serve(
    node: &NodeContext,
    apis: &DaprApis,
    route: AdminRoute,
    segments: &[String],
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let rules = route.rules();
    if rules.held_by_restore {
        restore::check_hold(node)?;
    }

    let (head, body) = request.into_parts();
    let limit = rules.max_body.unwrap_or(node.config.http.max_body);
    let body = body
        .collect(limit)
        .await
        .map_err(|error| ApiError::from_body_error(error, ApiError::body_read))?;

    let segments = segments.iter().map(String::as_str).collect();
    let call = RoutedAdminCall {
        route,
        segments,
        head: &head,
        body,
    };
    let actors = ActorAdmin::new(
        apis.actors.clone(),
        node.cluster.queries.clone(),
        node.cluster.gossip.view(),
    );
    let response = dispatch(call, node, apis, &actors)?;
    Ok(response.await)
}

/// The future of a handler, or the error that prevents its start. Each future has its own box,
/// because some are large.
type StartedHandler<'a> = Result<BoxFuture<'a, Response<Body>>, ApiError>;

fn dispatch<'a>(
    call: RoutedAdminCall<'a>,
    node: &'a NodeContext,
    apis: &'a DaprApis,
    actors: &'a ActorAdmin,
) -> StartedHandler<'a> {
    let role = call.head.extensions.get::<OperatorRole>().copied();
    let headers = &call.head.headers;
    let registry = &*node.blocks.registry;
    let source = &node.blocks.backup.source;

    match call.route {
        AdminRoute::GetStatus => call.run(node, operate::status),
        AdminRoute::AcknowledgeProblems => call.run(node, past_events::acknowledge),
        AdminRoute::ListNodes => call.run(node, operate::nodes),
        AdminRoute::ListPartitions => call.run(node, operate::partitions),
        AdminRoute::ListMoves => call.run(node, operate::moves),
        AdminRoute::CheckReady => call.run(node, operate::ready),
        AdminRoute::DrainNode => call.run(node, operate::drain),
        AdminRoute::LeaveCluster => call.run(node, operate::leave),
        AdminRoute::RemoveNode => call.run(node, operate::remove),
        AdminRoute::GetReplicas => call.run(node, operate::replicas),
        AdminRoute::SplitPartitions => call.run(node, operate::split_partitions),
        AdminRoute::SetReplicas => call.run(node, operate::set_replicas),
        AdminRoute::RecoverCluster => call.run(node, operate::recover),
        AdminRoute::GetUpgrade => call.run(node, upgrade::progress),
        AdminRoute::FinishUpgrade => call.run(node, upgrade::finish),
        AdminRoute::RotateKeys => call.run(node, operate::rotate_keys),
        AdminRoute::RotateTokens => call.run(node, operate::rotate_tokens),
        AdminRoute::GetConsole => call.run(node, move |node, request| {
            console::entry(node, request, role)
        }),
        AdminRoute::GetOpenapi => call.run(node, openapi),
        AdminRoute::ListEnrolments => call.run(node, enrolment::list),
        AdminRoute::CreateEnrolmentToken => call.run(node, enrolment::create_token),
        AdminRoute::RevokeProofs => call.run(node, enrolment::revoke),
        AdminRoute::ListActors => call.run(actors, lists::actors),
        AdminRoute::GetActor => call.run(actors, stored::actor),
        AdminRoute::DeleteActor => call.run(actors, stored::delete),
        AdminRoute::CallActor => call.run_with_body(actors, move |actors, request, body| {
            stored::call(actors, request, body, headers)
        }),
        AdminRoute::SetActorValue => call.run_with_body(actors, stored::set_value),
        AdminRoute::DeleteActorValue => call.run(actors, stored::delete_value),
        AdminRoute::GetState => {
            call.run(node, move |node, request| rows::state(node, request, role))
        }
        AdminRoute::ListApps => call.run(node, apps::list),
        AdminRoute::GetApp => call.run(node, apps::details),
        AdminRoute::ListStoreValues => call.run(node, apps::values),
        AdminRoute::ListCalls => call.run(actors, calls::running),
        AdminRoute::ListActivations => call.run(actors, calls::activations),
        AdminRoute::GetActivation => call.run(actors, calls::activation),
        AdminRoute::GetStats => call.run(node, stats::stats),
        AdminRoute::ListTurns => call.run(node, stats::turns),
        AdminRoute::ListTraces => call.run(node, stats::traces),
        AdminRoute::GetTrace => call.run(node, stats::waterfall),
        AdminRoute::ListReminders => call.run(actors, lists::reminders),
        AdminRoute::ListJobs => call.run(actors, schedules::jobs),
        AdminRoute::ListFirings => call.run(actors, schedules::firings),
        AdminRoute::ListDroppedFirings => call.run(actors, schedules::dropped),
        AdminRoute::FireReminders => call.run(actors, schedules::fire),
        AdminRoute::DeleteReminders => call.run(actors, schedules::delete),
        AdminRoute::AdvanceClock => call.run(node, move |node, request| {
            clock::advance(node, apis, request)
        }),
        AdminRoute::ListTopics => call.run(&apis.pubsub, topics::list),
        AdminRoute::ListEvents => call.run(&apis.pubsub, topics::events),
        AdminRoute::ListParked => call.run(&apis.pubsub, topics::parked),
        AdminRoute::GetEvent => call.run(&apis.pubsub, topics::event),
        AdminRoute::RedeliverParked => call.run(&apis.pubsub, topics::redeliver),
        AdminRoute::SendBackLetters => call.run(&apis.pubsub, topics::send_back),
        AdminRoute::SeekConsumerGroup => call.run(&apis.pubsub, topics::seek),
        AdminRoute::DiscardParked => call.run(&apis.pubsub, topics::discard),
        AdminRoute::PurgeTopic => call.run(&apis.pubsub, topics::purge),
        AdminRoute::RemoveConsumerGroup => call.run(&apis.pubsub, topics::remove_group),
        AdminRoute::ListWorkflows => call.run(&apis.workflows, workflows::list),
        AdminRoute::RunWorkflow => call.run_with_body(&apis.workflows, workflows::run),
        AdminRoute::CountWorkflows => call.run(&apis.workflows, workflows::count),
        AdminRoute::ListWorkflowWorkers => call.run(&apis.workflows, move |api, request| {
            workflows::list_workers(api, request, &node.cluster.queries)
        }),
        AdminRoute::ChangeWorkflows => call.run_with_body(&apis.workflows, workflows::change_all),
        AdminRoute::GetWorkflow => call.run(&apis.workflows, workflows::details),
        AdminRoute::GetWorkflowPayload => call.run(&apis.workflows, workflows::payload),
        AdminRoute::PurgeWorkflow => call.run(&apis.workflows, workflows::purge),
        AdminRoute::RaiseWorkflowEvent => call.run_with_body(&apis.workflows, workflows::raise),
        AdminRoute::SuspendWorkflow => call.run_with_body(&apis.workflows, workflows::suspend),
        AdminRoute::ResumeWorkflow => call.run_with_body(&apis.workflows, workflows::resume),
        AdminRoute::TerminateWorkflow => call.run_with_body(&apis.workflows, workflows::terminate),
        AdminRoute::RerunWorkflow => call.run_with_body(&apis.workflows, workflows::rerun),
        AdminRoute::ListSettingStores => call.run(&apis.configuration, settings::stores),
        AdminRoute::ListSettings => call.run(&apis.configuration, move |api, request| {
            settings::items(api, request, role)
        }),
        AdminRoute::GetSettingHistory => call.run(&apis.configuration, move |api, request| {
            settings::history(api, request, role)
        }),
        AdminRoute::SetSetting => call.run_with_body(&apis.configuration, settings::set),
        AdminRoute::DeleteSetting => call.run(&apis.configuration, settings::delete),
        AdminRoute::ListKieValues => call.run(registry, kie::list_values),
        AdminRoute::GetKieHistory => call.run(registry, kie::history),
        AdminRoute::SetKieValue => call.run_with_body(registry, kie::set),
        AdminRoute::DeleteKieValue => call.run(registry, kie::delete),
        AdminRoute::ListNames => call.run(node, names::list),
        AdminRoute::ShareName => call.run(node, names::share),
        AdminRoute::MoveName => call.run(node, names::transfer),
        AdminRoute::FreeName => call.run(node, names::free),
        AdminRoute::ListServices => call.run(registry, services::services),
        AdminRoute::MarkInstance => call.run(registry, services::mark_instance),
        AdminRoute::ListInstances => call.run(registry, services::instances),
        AdminRoute::ListSchemas => call.run(registry, services::schemas),
        AdminRoute::ListMethods => call.run(registry, services::methods),
        AdminRoute::SetRootPassword => call.run_with_body(registry, services::set_root_password),
        AdminRoute::ListProxies => call.run(node, proxies::list),
        AdminRoute::TraceProxy => call.run(node, move |node, request| {
            proxies::trace(node, request, role)
        }),
        AdminRoute::SetEnvironment => call.run_with_body(node, proxies::set_environment),
        AdminRoute::CutBackup => call.run(source, backup::cut),
        AdminRoute::ReadBackupRows => call.run_with_body(source, backup::rows),
        AdminRoute::ReadBackupChanges => call.run_with_body(source, backup::changes),
        AdminRoute::ImportActor => call.run_with_body(node, import::import),
        AdminRoute::ImportActors => call.run_with_body(node, import::batch),
        AdminRoute::ImportActorType => call.run_with_body(node, import::actor_type),
        AdminRoute::RaiseRevisions => call.run_with_body(node, import::raise_revisions),
        AdminRoute::InspectRestoreTarget => call.run(node, restore::target),
        AdminRoute::BeginRestore => call.run_with_body(node, restore::begin),
        AdminRoute::RestoreRegistryRows => call.run_with_body(node, restore::registry_rows),
        AdminRoute::RecordRestoreProgress => call.run(node, restore::progress),
        AdminRoute::CompleteRestore => call.run(node, restore::complete),
        AdminRoute::AbandonRestore => call.run(node, restore::abandon),
    }
}

/// A request whose route is known, and whose body is read.
struct RoutedAdminCall<'a> {
    route: AdminRoute,
    segments: Vec<&'a str>,
    head: &'a Parts,
    body: Bytes,
}

/// These functions are compiled once for each route, so they do only what needs its types.
impl<'a> RoutedAdminCall<'a> {
    fn run<C, R, F>(
        self,
        context: &'a C,
        handler: impl FnOnce(&'a C, R) -> F + 'a,
    ) -> StartedHandler<'a>
    where
        R: AdminRequest<Body = ()>,
        F: Future<Output = Result<R::Response, ApiError>> + Send + 'a,
    {
        self.run_with_body::<C, R, F, ApiError>(context, move |context, request, ()| {
            handler(context, request)
        })
    }

    fn run_with_body<C, R, F, E>(
        self,
        context: &'a C,
        handler: impl FnOnce(&'a C, R, R::Body) -> F + 'a,
    ) -> StartedHandler<'a>
    where
        R: AdminRequest,
        F: Future<Output = Result<R::Response, E>> + Send + 'a,
        E: Into<Response<Body>> + 'a,
    {
        assert_eq!(
            R::ROUTE,
            self.route,
            "a handler runs only with the right of its own route"
        );

        let query = self.head.uri.query().unwrap_or_default();
        let body = R::decode_body(self.body);
        // Report an unexpected body first: it explains why parameters are missing from the query.
        if let Err(error @ InvalidBody::Unexpected) = body {
            return Err(ApiError::bad_request(error));
        }
        let request = R::decode(&self.segments, query).map_err(ApiError::bad_request)?;
        let body = body.map_err(ApiError::bad_request)?;

        let handling = handler(context, request, body).map(|outcome| match outcome {
            Ok(response) => to_http_response(R::encode_response(response)),
            Err(error) => error.into(),
        });
        Ok(handling.boxed())
    }
}

fn to_http_response(encoded: Result<EncodedResponse, InvalidBody>) -> Response<Body> {
    match encoded {
        Ok(EncodedResponse {
            status,
            content_type: Some(content_type),
            body,
        }) => {
            let mut response = Response::new(Body::full(body));
            *response.status_mut() = status;
            response
                .headers_mut()
                .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
            response
        }
        Ok(EncodedResponse {
            content_type: None, ..
        }) => no_content(),
        Err(error) => unencodable(error).into_response(),
    }
}

fn no_route(missing: &NoAdminRoute) -> Response<Body> {
    let mut response = ApiError::new(ApiCode::NotFound, missing.to_string()).into_response();
    if let NoAdminRoute::Method { allow } = missing
        && let Ok(allow) = HeaderValue::from_str(allow)
    {
        *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
        response.headers_mut().insert(ALLOW, allow);
    }
    response
}

async fn openapi(_: &NodeContext, _: GetOpenapi) -> Result<RawJson, ApiError> {
    Ok(RawJson(Bytes::from_static(OPENAPI.as_bytes())))
}

/// Serves `GET ready` on the public port.
///
/// A readiness check writes to the Raft log, and any unauthenticated client may request one, so
/// requests share a recent result.
#[derive(Default)]
pub struct PublicReadiness(Mutex<Option<(Instant, Result<(), ApiError>)>>);

impl PublicReadiness {
    pub async fn handle(&self, node: &NodeContext, query: &str) -> Response<Body> {
        let request = match CheckReady::decode(&[], query) {
            Ok(request) => request,
            Err(error) => return ApiError::bad_request(error).into_response(),
        };

        let mut last = self.0.lock().await;
        let cached = last
            .take()
            .filter(|(checked_at, _)| monotonic().saturating_since(*checked_at) < READINESS_TTL);
        let (checked_at, result) = match cached {
            Some(recent) => recent,
            None => {
                let result = operate::ready(node, request).await;
                (monotonic(), result)
            }
        };

        *last = Some((checked_at, result.clone()));
        result.map_or_else(ApiError::into_response, |()| no_content())
    }
}

#[cfg(test)]
mod tests;
