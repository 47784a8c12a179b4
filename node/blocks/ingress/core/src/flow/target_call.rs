//! Sends a flow's request to its target, and turns a failed call into a fault.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http::header::ACCEPT_ENCODING;

use super::endpoint::TargetEndpoint;
use super::trace::FlowTrace;
use crate::fault::FlowFault;
use crate::message::{HttpMessage, MessageContent};
use crate::outside::{CallDestination, CallError, Outside, ResponseUse};
use crate::target::TargetUrl;
use crate::target::connection::SuccessCodes;
use crate::target::exchange::{CallOutcome, ClientCopies, PrepareError, PreparedCall};
use crate::variable::{FlowState, VariableId};

/// How long the target may take for a body that streams, and for the head of its response.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

/// Sends the request to the target, and records the call in the state and the trace.
pub(super) async fn call_target(
    target: &TargetEndpoint,
    state: &mut FlowState,
    outside: &impl Outside,
    trace: &mut FlowTrace,
) -> Result<HttpMessage, FlowFault> {
    state.checkpoint().await?;
    if let Some(cap) = &target.concurrency_cap {
        let text = "Too many requests are in progress";
        let full = || {
            FlowFault::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "ingress.TooManyCalls",
                text,
            )
        };
        state.facts.call_permit = Some(Arc::new(cap.try_acquire().ok_or_else(full)?));
    }

    let mut call = prepare_target_call(target, state)?;
    let now = state.clock.now();
    if !call.apply_deadline(state.facts.deadline, now) {
        return Err(FlowFault::timed_out());
    }

    let url = call.url().cloned();
    let started_at = trace.begin(state);
    let clock = state.clock.clone();
    let deadline_millis = call.ends_at(&*clock);
    let outcome = call.send(outside, &*clock, deadline_millis).await;
    state.record_in_trace("(call)", || match &url {
        Some(url) => url.text.clone(),
        None => call.request_uri(),
    });
    state.record_in_trace("(answer)", || outcome.summary());

    let CallOutcome {
        response,
        balancing,
        balanced_url: balanced,
        ..
    } = outcome;
    record_target_call(state, url.as_ref().or(balanced.as_deref()), now);
    let variables = state.names().flow;
    if variables.has_target
        && let Some(facts) = &mut state.facts.target
    {
        facts.request_uri = call.request_uri();
    }
    if balancing.is_some() {
        state.facts.balancing = balancing;
    }

    let properties = target.connection.properties();
    // If only fault rules read the response, a successful one streams, and a failure is buffered.
    let reads_failures = state.names().reads_only_failures();
    let response = match response {
        Ok(failure) if reads_failures && !properties.success.contains(failure.status.as_u16()) => {
            let remaining_millis =
                u64::try_from(deadline_millis.saturating_sub(clock.now())).unwrap_or(0);
            outside
                .read_response(
                    failure,
                    properties.response_bytes,
                    Duration::from_millis(remaining_millis),
                )
                .await
        }
        response => response,
    };

    let result = match response {
        Ok(response) => check_status(response, &properties.success),
        Err(_)
            if state
                .facts
                .deadline
                .is_some_and(|deadline| state.clock.now() >= deadline) =>
        {
            Err(FlowFault::timed_out())
        }
        Err(error) => Err(call_error_to_fault(&error)),
    };
    trace.record_end("target", started_at, result.as_ref().err(), state);
    result
}

/// Builds the call to the target from the request and the `target.*` variables.
fn prepare_target_call<'a>(
    target: &'a TargetEndpoint,
    state: &FlowState,
) -> Result<PreparedCall<'a>, FlowFault> {
    let message = state
        .message(VariableId::REQUEST)
        .cloned()
        .unwrap_or_else(HttpMessage::request);
    let variables = state.names().flow;
    let text = |variable: Option<VariableId>| variable.and_then(|variable| state.text(variable));
    let is_copied = |variable| text(variable).is_none_or(|value| value != "false");
    let url_override = variables
        .target_url
        .and_then(|url| state.written_text(url))
        .filter(|url| !url.is_empty());
    let properties = target.connection.properties();
    let copies_path = properties.copies_path && url_override.is_none();

    let ignores_unresolved = false;
    let prepared =
        target
            .connection
            .prepare(message, url_override.clone(), ignores_unresolved, state);
    state.budget.check()?;
    let mut call = prepared.map_err(|error| prepare_error_to_fault(&error))?;
    call.copies = ClientCopies {
        path: copies_path && is_copied(variables.copies_path),
        query: url_override.is_none() && is_copied(variables.copies_query),
    };
    call.host = text(variables.host_header);

    if !state.names().reads_response() {
        call.response = ResponseUse::Streamed;
    }
    let reads_failures = state.names().reads_only_failures();
    if reads_failures {
        // The server must not compress a failure in a way that the node cannot read.
        call.message.headers.remove(ACCEPT_ENCODING);
    }
    if call.message.content == MessageContent::Streamed {
        // A large body may take long. Its pauses, and the wait for the response after it, have a
        // limit of their own.
        call.timeout = UPLOAD_TIMEOUT;
    }

    Ok(call)
}

/// Turns a response with an error status into a fault, which carries the response for the client.
fn check_status(response: HttpMessage, success: &SuccessCodes) -> Result<HttpMessage, FlowFault> {
    let status = response.status;
    if success.contains(status.as_u16()) {
        return Ok(response);
    }

    let text = format!("The target has answered {}", status.as_u16());
    let fault = FlowFault::unavailable("ErrorResponseCode", status, &text, None);
    Err(FlowFault {
        response: Some(Box::new(response)),
        ..fault
    })
}

fn record_target_call(state: &mut FlowState, url: Option<&TargetUrl>, sent_at: i64) {
    let received_at = state.clock.now();
    if let Some(target) = &mut state.facts.target {
        target.sent_at = sent_at;
        target.received_at = received_at;
    }
    record_target_url(state, url);
}

/// Exposes the URL of the target in the `target.*` variables.
pub(super) fn record_target_url(state: &mut FlowState, url: Option<&TargetUrl>) {
    let (Some(target), Some(url)) = (&mut state.facts.target, url) else {
        return;
    };

    url.text.clone_into(&mut target.url);
    target.is_trusted = url.is_trusted;
    url.path.clone_into(&mut target.base_path);
    if let CallDestination::Http {
        is_tls, host, port, ..
    } = &url.destination
    {
        target.scheme = if *is_tls { "https" } else { "http" }.to_owned();
        (target.host, target.port) = (host.clone(), *port);
    }
}

fn prepare_error_to_fault(error: &PrepareError) -> FlowFault {
    let text = match error {
        PrepareError::Unresolved(variable) => format!("unable to resolve variable {variable}"),
        PrepareError::Invalid(message) => message.clone(),
    };
    FlowFault::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        "messaging.runtime.TargetMissing",
        text,
    )
}

fn call_error_to_fault(error: &CallError) -> FlowFault {
    const UNAVAILABLE: &str = "The Service is temporarily unavailable";
    let unavailable = |code, reason| {
        FlowFault::unavailable(code, StatusCode::SERVICE_UNAVAILABLE, UNAVAILABLE, reason)
    };
    match error {
        CallError::Unreachable(_) => {
            unavailable("ServiceUnavailable", Some("TARGET_CONNECT_TIMEOUT"))
        }
        CallError::Handshake { .. } => FlowFault {
            text: error.to_string(),
            ..unavailable("SslHandshakeFailed", None)
        },
        CallError::TooLarge => FlowFault::new(
            StatusCode::BAD_GATEWAY,
            "protocol.http.TooBigBody",
            "Body buffer overflow",
        ),
        CallError::Timeout => {
            let reason = Some("TARGET_READ_TIMEOUT");
            FlowFault::unavailable(
                "GatewayTimeout",
                StatusCode::GATEWAY_TIMEOUT,
                "Gateway Timeout",
                reason,
            )
        }
        CallError::Broken(_) => FlowFault::unavailable(
            "UnexpectedEOFAtTarget",
            StatusCode::BAD_GATEWAY,
            "Unexpected EOF at target",
            None,
        ),
        CallError::Path(ambiguous) => (*ambiguous).into(),
        CallError::NoServer => unavailable("NoActiveTargets", None),
        CallError::OpenBreaker => unavailable("ServiceUnavailable", None),
        CallError::Refused(message) => FlowFault::unavailable(
            "ServiceUnavailable",
            StatusCode::SERVICE_UNAVAILABLE,
            message,
            None,
        ),
    }
}
