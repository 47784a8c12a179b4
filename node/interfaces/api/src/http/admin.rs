//! The server of the cluster API. [`callboard_admin`] has its routes and their types.
//!
//! A handler takes the request type of its route, and returns the response type. This module
//! applies the rules of the route, decodes the request, calls the handler, and encodes the
//! response. The middleware has checked the right.

use std::time::Duration;

use bytes::Bytes;
use callboard_admin::body::{InvalidBody, RawJson};
use callboard_admin::requests::{CheckReady, GetOpenapi};
use callboard_admin::{AdminRequest, AdminRoute, EncodedResponse, NoAdminRoute, OPENAPI};
use callboard_base::clock;
use callboard_cluster::operators::OperatorRole;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, no_content};
use callboard_util::Instant;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use tokio::sync::Mutex;

use super::console;
use super::route::AdminPath;
use crate::context::NodeContext;

mod apps;
mod backup;
mod calls;
mod errors;
mod import;
mod ingress;
mod kie;
mod lists;
mod names;
mod namespaces;
mod operate;
pub mod pages;
mod registry;
mod restore;
mod rows;
mod schedules;
mod settings;
mod stats;
mod stored;
mod texts;
mod topics;
mod upgrade;
mod workflows;

/// How long the public port reuses the result of a readiness check.
const READINESS_TTL: Duration = Duration::from_millis(250);

/// Handles one request of the cluster API.
pub async fn handle(node: &NodeContext, path: AdminPath, request: Request<Body>) -> Response<Body> {
    match path.route {
        Ok(route) => serve(node, route, &path.segments, request)
            .await
            .unwrap_or_else(ApiError::into_response),
        Err(missing) => no_route(&missing),
    }
}

async fn serve(
    node: &NodeContext,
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
    let response = dispatch(RoutedAdminCall {
        node,
        route,
        segments,
        head: &head,
        body,
    })?;
    Ok(response.await)
}

/// The future of a handler, or the error that prevents its start. Each future has its own box,
/// because some are large.
type StartedHandler<'a> = Result<BoxFuture<'a, Response<Body>>, ApiError>;

fn dispatch(call: RoutedAdminCall<'_>) -> StartedHandler<'_> {
    let role = call.head.extensions.get::<OperatorRole>().copied();
    let headers = &call.head.headers;

    match call.route {
        AdminRoute::GetStatus => call.run(operate::status),
        AdminRoute::ListNodes => call.run(operate::nodes),
        AdminRoute::ListPartitions => call.run(operate::partitions),
        AdminRoute::ListMoves => call.run(operate::moves),
        AdminRoute::CheckReady => call.run(operate::ready),
        AdminRoute::DrainNode => call.run(operate::drain),
        AdminRoute::LeaveCluster => call.run(operate::leave),
        AdminRoute::RemoveNode => call.run(operate::remove),
        AdminRoute::GetReplicas => call.run(operate::replicas),
        AdminRoute::SplitPartitions => call.run(operate::split_partitions),
        AdminRoute::SetReplicas => call.run(operate::set_replicas),
        AdminRoute::RecoverCluster => call.run(operate::recover),
        AdminRoute::GetUpgrade => call.run(upgrade::progress),
        AdminRoute::FinishUpgrade => call.run(upgrade::finish),
        AdminRoute::RotateKeys => call.run(operate::rotate_keys),
        AdminRoute::RotateTokens => call.run(operate::rotate_tokens),
        AdminRoute::GetConsole => {
            call.run(move |node, request| console::entry(node, request, role))
        }
        AdminRoute::GetOpenapi => call.run(openapi),
        AdminRoute::ListActors => call.run(lists::actors),
        AdminRoute::GetActor => call.run(stored::actor),
        AdminRoute::DeleteActor => call.run(stored::delete),
        AdminRoute::CallActor => call
            .run_with_body(move |node, request, body| stored::call(node, request, body, headers)),
        AdminRoute::SetActorValue => call.run_with_body(stored::set_value),
        AdminRoute::DeleteActorValue => call.run(stored::delete_value),
        AdminRoute::GetState => call.run(move |node, request| rows::state(node, request, role)),
        AdminRoute::ListApps => call.run(apps::list),
        AdminRoute::GetApp => call.run(apps::details),
        AdminRoute::ListStoreValues => call.run(apps::values),
        AdminRoute::ListCalls => call.run(calls::running),
        AdminRoute::ListActivations => call.run(calls::activations),
        AdminRoute::GetActivation => call.run(calls::activation),
        AdminRoute::GetStats => call.run(stats::stats),
        AdminRoute::ListTurns => call.run(stats::turns),
        AdminRoute::ListTraces => call.run(stats::traces),
        AdminRoute::GetTrace => call.run(stats::waterfall),
        AdminRoute::ListReminders => call.run(lists::reminders),
        AdminRoute::ListJobs => call.run(schedules::jobs),
        AdminRoute::ListFirings => call.run(schedules::firings),
        AdminRoute::ListDroppedFirings => call.run(schedules::dropped),
        AdminRoute::FireReminders => call.run(schedules::fire),
        AdminRoute::DeleteReminders => call.run(schedules::delete),
        AdminRoute::ListTopics => call.run(topics::list),
        AdminRoute::ListEvents => call.run(topics::events),
        AdminRoute::ListParked => call.run(topics::parked),
        AdminRoute::GetEvent => call.run(topics::event),
        AdminRoute::RedeliverParked => call.run(topics::redeliver),
        AdminRoute::SendBackLetters => call.run(topics::send_back),
        AdminRoute::SeekConsumerGroup => call.run(topics::seek),
        AdminRoute::DiscardParked => call.run(topics::discard),
        AdminRoute::PurgeTopic => call.run(topics::purge),
        AdminRoute::RemoveConsumerGroup => call.run(topics::remove_group),
        AdminRoute::ListWorkflows => call.run(workflows::list),
        AdminRoute::RunWorkflow => call.run_with_body(workflows::run),
        AdminRoute::PurgeWorkflows => call.run(workflows::purge_all),
        AdminRoute::GetWorkflow => call.run(workflows::details),
        AdminRoute::PurgeWorkflow => call.run(workflows::purge),
        AdminRoute::RaiseWorkflowEvent => call.run_with_body(workflows::raise),
        AdminRoute::SuspendWorkflow => call.run_with_body(workflows::suspend),
        AdminRoute::ResumeWorkflow => call.run_with_body(workflows::resume),
        AdminRoute::TerminateWorkflow => call.run_with_body(workflows::terminate),
        AdminRoute::RerunWorkflow => call.run_with_body(workflows::rerun),
        AdminRoute::ListSettingStores => call.run(settings::stores),
        AdminRoute::ListSettings => {
            call.run(move |node, request| settings::items(node, request, role))
        }
        AdminRoute::GetSettingHistory => {
            call.run(move |node, request| settings::history(node, request, role))
        }
        AdminRoute::SetSetting => call.run_with_body(settings::set),
        AdminRoute::DeleteSetting => call.run(settings::delete),
        AdminRoute::ListKieValues => call.run(kie::items),
        AdminRoute::GetKieHistory => call.run(kie::history),
        AdminRoute::SetKieValue => call.run_with_body(kie::set),
        AdminRoute::DeleteKieValue => call.run(kie::delete),
        AdminRoute::ListNames => call.run(names::list),
        AdminRoute::ShareName => call.run(names::share),
        AdminRoute::MoveName => call.run(names::transfer),
        AdminRoute::FreeName => call.run(names::free),
        AdminRoute::ListServices => call.run(registry::services),
        AdminRoute::ListInstances => call.run(registry::instances),
        AdminRoute::ListSchemas => call.run(registry::schemas),
        AdminRoute::ListMethods => call.run(registry::methods),
        AdminRoute::SetRootPassword => call.run_with_body(registry::set_root_password),
        AdminRoute::ListProxies => call.run(ingress::proxies),
        AdminRoute::TraceProxy => {
            call.run(move |node, request| ingress::trace(node, request, role))
        }
        AdminRoute::SetEnvironment => call.run_with_body(ingress::set_environment),
        AdminRoute::CutBackup => call.run(backup::cut),
        AdminRoute::ReadBackupRows => call.run_with_body(backup::rows),
        AdminRoute::ReadBackupChanges => call.run_with_body(backup::changes),
        AdminRoute::ImportActor => call.run_with_body(import::import),
        AdminRoute::ImportActors => call.run_with_body(import::batch),
        AdminRoute::ImportActorType => call.run_with_body(import::actor_type),
        AdminRoute::RaiseRevisions => call.run_with_body(import::raise_revisions),
        AdminRoute::InspectRestoreTarget => call.run(restore::target),
        AdminRoute::BeginRestore => call.run_with_body(restore::begin),
        AdminRoute::RestoreRegistryRows => call.run_with_body(restore::registry_rows),
        AdminRoute::RecordRestoreProgress => call.run(restore::progress),
        AdminRoute::CompleteRestore => call.run(restore::complete),
        AdminRoute::AbandonRestore => call.run(restore::abandon),
    }
}

/// A request whose route is known, and whose body is read.
struct RoutedAdminCall<'a> {
    node: &'a NodeContext,
    route: AdminRoute,
    segments: Vec<&'a str>,
    head: &'a Parts,
    body: Bytes,
}

/// These functions are compiled once for each route, so they do only what needs its types.
impl<'a> RoutedAdminCall<'a> {
    fn run<R, F>(self, handler: impl FnOnce(&'a NodeContext, R) -> F + 'a) -> StartedHandler<'a>
    where
        R: AdminRequest<Body = ()>,
        F: Future<Output = Result<R::Response, ApiError>> + Send + 'a,
    {
        self.run_with_body::<R, F, ApiError>(move |node, request, ()| handler(node, request))
    }

    fn run_with_body<R, F, E>(
        self,
        handler: impl FnOnce(&'a NodeContext, R, R::Body) -> F + 'a,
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

        let handling = handler(self.node, request, body).map(|outcome| match outcome {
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
        Err(error) => errors::unencodable(error).into_response(),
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
/// A readiness check writes to the log, and any unauthenticated client may request one, so requests
/// share a recent result.
#[derive(Default)]
pub struct PublicReadiness(Mutex<Option<(Instant, Result<(), ApiError>)>>);

impl PublicReadiness {
    pub async fn handle(&self, node: &NodeContext, query: &str) -> Response<Body> {
        let request = match CheckReady::decode(&[], query) {
            Ok(request) => request,
            Err(error) => return ApiError::bad_request(error).into_response(),
        };

        let mut last = self.0.lock().await;
        let cached = last.take().filter(|(checked_at, _)| {
            clock::monotonic().saturating_since(*checked_at) < READINESS_TTL
        });
        let (checked_at, result) = match cached {
            Some(recent) => recent,
            None => {
                let result = operate::ready(node, request).await;
                (clock::monotonic(), result)
            }
        };

        *last = Some((checked_at, result.clone()));
        result.map_or_else(ApiError::into_response, |()| no_content())
    }
}

#[cfg(test)]
mod tests;
