//! Runs one request through the flows of an Apigee proxy and its target.
//!
//! A step that already has the response, such as after a cache hit, sets a *shortcut*, which skips
//! the target and some steps. The *ambient* message is the one to which the variable `message`
//! refers. A *checkpoint* moves costly work off the node's async workers.

use std::sync::Arc;

use callboard_util::work::{OverBudget, WorkBudget};
use http::StatusCode;
use http::header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, COOKIE};

use super::compile::CompiledProxy;
use super::endpoint::{ProxyEndpoint, RouteDestination, RouteRule, TargetEndpoint};
use super::hooks::HookSteps;
use super::steps::run_steps;
use super::target_call::{call_target, record_target_url};
use super::trace::FlowTrace;
use crate::concurrency::ConcurrencyPermit;
use crate::fault::FlowFault;
use crate::flow_hook::HookPoint;
use crate::message::unclear_path::UnclearPath;
use crate::message::{HttpMessage, MessageContent};
use crate::outside::Outside;
use crate::policy::cors;
use crate::variable::context::{
    ClientFacts, FlowClock, FlowFacts, FlowShortcut, TargetFacts, uuid,
};
use crate::variable::{FlowState, VariableId};

/// The maximum number of parameters in a form that the node has buffered.
const MAX_FORM_PARAMETERS: u64 = 100_000;

/// A request, and what the node knows about it.
pub struct ClientRequest {
    /// The request. Its path is that of the client; its suffix is what follows the base path.
    pub message: HttpMessage,
    /// The connection on which it came.
    pub client: ClientFacts,
    /// The path after the base path: the variable `proxy.pathsuffix`.
    pub path_suffix: String,
    /// Whether the flow records its steps in [`FinishedFlow::trace`].
    pub is_traced: bool,
}

/// A request for which the flow has made a response.
pub struct FinishedFlow {
    /// The response for the client, also after a fault.
    pub response: HttpMessage,
    /// The steps up to the response.
    pub trace: FlowTrace,
    state: FlowState,
    endpoint_index: usize,
    proxy: Arc<CompiledProxy>,
}

/// Runs the flows of an endpoint. Always ends with a response.
pub async fn run(
    proxy: &Arc<CompiledProxy>,
    endpoint_index: usize,
    mut request: ClientRequest,
    clock: Arc<dyn FlowClock>,
    budget: WorkBudget,
    outside: &impl Outside,
) -> FinishedFlow {
    let entry = &proxy.endpoints[endpoint_index];
    entry.token_sources.move_to_header(&mut request.message);
    let mut state = initial_state(proxy, entry, request, clock, budget);
    let mut trace = FlowTrace::default();

    let mut response =
        match run_endpoint(entry, &proxy.hooks, &mut state, outside, &mut trace).await {
            Ok(response) => response,
            Err(fault) => {
                state.unset(VariableId::RESPONSE);
                entry
                    .flows
                    .faults
                    .handle(fault, &mut state, outside, &mut trace)
                    .await
            }
        };

    if let Some(redirects) = &entry.redirects
        && let Some(request) = state.message(VariableId::REQUEST)
    {
        redirects.rewrite(
            &mut response.headers,
            request,
            &entry.identity.base_path,
            &state.facts.path_suffix,
        );
    }

    if proxy.hooks.has(HookPoint::PostProxy) {
        // After a fault, this is the variable `error`.
        let ambient = state.resolve(VariableId::MESSAGE);
        state.set_message(ambient, response);
        let result = proxy
            .hooks
            .run(HookPoint::PostProxy, &mut state, outside, &mut trace)
            .await;
        response = match result {
            Ok(()) => state
                .take_message(ambient)
                .unwrap_or_else(|| HttpMessage::response(StatusCode::INTERNAL_SERVER_ERROR)),
            Err(fault) => {
                entry
                    .flows
                    .faults
                    .handle(fault, &mut state, outside, &mut trace)
                    .await
            }
        };
    }

    if let Some(headers) = state.facts.cors.take() {
        cors::add_headers(*headers, &mut response);
    }
    // Responses with these statuses have no body (RFC 9110, section 6.4.1). With HTTP/2, a client
    // would treat one as an error.
    if [StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&response.status) {
        response.content = MessageContent::Absent;
    }

    trace.hide_secrets(&state);
    FinishedFlow {
        response,
        trace,
        state,
        endpoint_index,
        proxy: proxy.clone(),
    }
}

/// Creates the flow state for a request that arrives at `entry`.
fn initial_state(
    proxy: &CompiledProxy,
    entry: &ProxyEndpoint,
    request: ClientRequest,
    clock: Arc<dyn FlowClock>,
    budget: WorkBudget,
) -> FlowState {
    let now = clock.now();
    let uri = match &*request.message.query {
        "" => request.message.path.clone(),
        query => format!("{}?{query}", request.message.path),
    };
    let facts = FlowFacts {
        proxy: entry.identity.clone(),
        client: request.client,
        unclear_path: UnclearPath::detect(&request.message.path, &request.path_suffix),
        path_suffix: request.path_suffix,
        client_uri: uri,
        message_id: uuid(&*clock),
        received_at: now,
        deadline: entry
            .timeout
            .map(|time| now.saturating_add(time.as_millis() as i64)),
        ..FlowFacts::default()
    };

    let mut state = FlowState::new(proxy.names.clone(), facts, clock, budget, request.is_traced);
    state.set_message(VariableId::REQUEST, request.message);
    state
}

/// Runs the request flows, the chosen route and the response flows.
///
/// Only a fault of the proxy's own steps is returned as an error. The target's fault rules handle a
/// fault of the target.
async fn run_endpoint(
    entry: &ProxyEndpoint,
    hooks: &HookSteps,
    state: &mut FlowState,
    outside: &impl Outside,
    trace: &mut FlowTrace,
) -> Result<HttpMessage, FlowFault> {
    // Without its secret, the proxy must not run: a condition that compares a missing header with
    // the missing secret would be true.
    if state.names().has_missing_secret {
        let text = "The node lacks a secret that this proxy needs";
        return Err(FlowFault::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "messaging.runtime.MissingSecret",
            text,
        ));
    }
    check_form(state).await?;

    hooks
        .run(HookPoint::PreProxy, state, outside, trace)
        .await?;
    entry.flows.request.run(state, outside, trace).await?;
    end_request_flow(state);

    state.checkpoint().await?;
    let route = RouteRule::choose(&entry.routes, state)?;
    let has_response = state.facts.shortcut.is_some();
    match route.map(|route| (&route.name, &route.target)) {
        None | Some((_, RouteDestination::None { .. })) if has_response => {}
        None => {
            let text = "Unable to route the message to a TargetEndpoint";
            return Err(FlowFault::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "messaging.runtime.RouteFailed",
                text,
            ));
        }
        Some((name, RouteDestination::None { echoes })) => {
            state.facts.route = Some((name.clone(), String::new()));
            let response = null_route_response(*echoes, state);
            state.set_message(VariableId::RESPONSE, response);
        }
        Some((name, RouteDestination::Endpoint(target))) => {
            state.facts.route = Some((name.clone(), target.name.clone()));
            state.facts.is_at_target = true;
            if let Err(fault) = run_target(target, hooks, state, outside, trace).await {
                return Ok(target
                    .flows
                    .faults
                    .handle(fault, state, outside, trace)
                    .await);
            }
            state.facts.is_at_target = false;
        }
    }

    state.set_current_message(VariableId::RESPONSE);
    if state.facts.shortcut == Some(FlowShortcut::ToResponse) {
        state.facts.shortcut = None;
    }

    // If the flow does not have the step at which a shortcut ends, the first pass skips everything.
    // The flow then runs again in full, because a step may hide a part of the response.
    loop {
        entry.flows.response.run(state, outside, trace).await?;
        if hooks.ends_shortcut(state) || state.facts.shortcut.is_none() {
            break;
        }
        state.facts.shortcut = None;
    }

    Ok(state
        .take_message(VariableId::RESPONSE)
        .unwrap_or_else(|| HttpMessage::response(StatusCode::OK)))
}

/// Builds the response of a route without a target, which may echo the request.
fn null_route_response(echoes: bool, state: &FlowState) -> HttpMessage {
    let mut response = HttpMessage::response(StatusCode::OK);
    if echoes && let Some(request) = state.message(VariableId::REQUEST) {
        if state.facts.echoes_body
            && let Some(body) = request.bytes()
        {
            response.set_content(body.clone());
        }
        response.headers = request.headers.clone();
        // A script of a page must not learn the credentials that the browser has added.
        for name in [AUTHORIZATION, COOKIE, CONTENT_ENCODING, CONTENT_LENGTH] {
            response.headers.remove(name);
        }
    }
    response
}

/// Limits the number of form parameters. Policies build lists of them, which are many times larger
/// than the form.
async fn check_form(state: &FlowState) -> Result<(), OverBudget> {
    state.checkpoint().await?;
    let form = state
        .message(VariableId::REQUEST)
        .and_then(HttpMessage::form)
        .unwrap_or_default();
    OverBudget::check_limit(
        form.split('&').count() as u64,
        MAX_FORM_PARAMETERS,
        "form parameters",
    )
}

fn end_request_flow(state: &mut FlowState) {
    if state.facts.shortcut == Some(FlowShortcut::AfterRequestFlow) {
        state.facts.shortcut = Some(FlowShortcut::ToResponse);
    }
}

/// Runs the hooks and flows of a target around its call. A shortcut skips the call.
async fn run_target(
    target: &TargetEndpoint,
    hooks: &HookSteps,
    state: &mut FlowState,
    outside: &impl Outside,
    trace: &mut FlowTrace,
) -> Result<(), FlowFault> {
    if let Some(url) = state.names().flow.target_url {
        // Only the flows of the target may set a different URL, so an earlier value is dropped.
        state.unset(url);
    }
    state.facts.target = Some(TargetFacts {
        name: target.name.clone(),
        ..TargetFacts::default()
    });
    if state.names().flow.has_target {
        let url = target.connection.known_url(state);
        record_target_url(state, url.as_ref());
    }

    hooks
        .run(HookPoint::PreTarget, state, outside, trace)
        .await?;
    target.flows.request.run(state, outside, trace).await?;
    end_request_flow(state);

    if state.facts.shortcut.is_none() {
        match call_target(target, state, outside, trace).await {
            Ok(response) => state.set_message(VariableId::RESPONSE, response),
            Err(fault) => {
                // The fault rules of the target can read a response with an error status as
                // `response`, too.
                match fault.response.as_deref() {
                    Some(response) => state.set_message(VariableId::RESPONSE, response.clone()),
                    None => state.unset(VariableId::RESPONSE),
                }
                return Err(fault);
            }
        }
    }

    state.set_current_message(VariableId::RESPONSE);
    target.flows.response.run(state, outside, trace).await?;
    hooks
        .run(HookPoint::PostTarget, state, outside, trace)
        .await
}

impl FinishedFlow {
    /// The concurrency permit of the call, if the target has a cap. The node holds it until the
    /// response body has ended.
    pub fn permit(&self) -> Option<Arc<ConcurrencyPermit>> {
        self.state.facts.call_permit.clone()
    }

    /// The proxy that has made the response.
    pub fn proxy_name(&self) -> &str {
        &self.proxy.name
    }

    /// Whether steps are to run when the client has its response.
    pub fn has_post_client_flow(&self) -> bool {
        !self.proxy.endpoints[self.endpoint_index]
            .post_client
            .is_empty()
    }

    /// Runs the steps of the `PostClientFlow`. Their faults appear only in a trace.
    pub async fn run_post_client_flow(
        mut self,
        budget: WorkBudget,
        outside: &impl Outside,
    ) -> FlowTrace {
        self.state.budget = budget;
        let entry = &self.proxy.endpoints[self.endpoint_index];
        let mut response = self.response;
        if response.content == MessageContent::Streamed {
            // The client already has the body.
            response.content = MessageContent::Absent;
        }

        self.state.facts.sent_at = self.state.clock.now();
        self.state.facts.deadline = None;
        "PostClientFlow".clone_into(&mut self.state.facts.flow_name);
        let ambient = if self.state.facts.is_error {
            VariableId::ERROR
        } else {
            VariableId::RESPONSE
        };
        self.state.set_message(ambient, response);
        self.state.set_current_message(ambient);

        let mut trace = self.trace;
        // A fault can no longer reach the client, and is already in the trace.
        let _ = run_steps(&entry.post_client, &mut self.state, outside, &mut trace).await;
        trace.hide_secrets(&self.state);
        trace
    }
}
