//! Apigee's `ServiceCallout` policy, which calls another service in the middle of a flow.
//!
//! A callout has three phases: the flow prepares the request, the node sends it, and the flow takes
//! the response. Sending does not use the flow's variables, so several callouts can run at the same
//! time.

use std::sync::Arc;
use std::time::Duration;

use super::callout_options::CalloutGuard;
use super::changes::MessageChanges;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::environment::FormatChoices;
use crate::fault::FlowFault;
use crate::message::{HttpMessage, MessageContent, MessageKind, PathSuffix};
use crate::outside::{CallError, Outside, ResponseUse};
use crate::target::TargetConnection;
use crate::target::connection::MonitoredServers;
use crate::target::exchange::{CallOutcome, ClientCopies, PrepareError, PreparedCall};
use crate::variable::context::FlowClock;
use crate::variable::state::HeldKind;
use crate::variable::{FlowState, VariableId};

pub const KIND: &str = "servicecallout";
const KIND_AND_TITLE: (&str, &str) = (KIND, "ServiceCallout");
/// The time limit of a callout without `<Timeout>`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(55);
/// The variable with the body of the latest response. Apigee's samples read it, although the
/// reference does not list it.
const LATEST_BODY: &str = "ServiceCallout.response";

/// Variables that a callout reads and writes.
#[derive(Debug, Clone)]
struct CalloutVariables {
    /// `servicecallout.<policy>.target.url`: a flow may set it before the callout.
    url: VariableId,
    request_uri: VariableId,
    copies_path: VariableId,
    copies_query: VariableId,
    host: VariableId,
    expected_name: VariableId,
    breaker: VariableId,
}

/// A compiled `ServiceCallout` policy.
#[derive(Debug, Clone)]
pub struct ServiceCallout {
    /// The variable with the request, or `None` to create a message for each run.
    request: Option<VariableId>,
    /// The variable in which the request is built if the policy names none.
    scratch: VariableId,
    clears_payload: bool,
    changes: MessageChanges,
    /// The variable for the response, or `None` if the flow does not wait for it.
    response: Option<VariableId>,
    timeout: Duration,
    connection: TargetConnection,
    variables: CalloutVariables,
    /// Applies the environment's options for this callout, such as a circuit breaker.
    guard: Arc<CalloutGuard>,
    choices: FormatChoices,
}

impl ServiceCallout {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let empty = XmlElement::default();
        let request = element.child("Request").unwrap_or(&empty);
        let variable = request
            .attribute("variable")
            .filter(|name| !name.is_empty());
        let response = element.child_text("Response");

        for (configured, main) in [(variable, "response"), (response, "request")] {
            if configured == Some(main) {
                compiler.problems.warn(format!(
                    "line {}: it uses the main {main} as its own message",
                    element.line
                ));
            }
        }

        let timeout = parse_timeout(element, compiler);
        let connection = TargetConnection::parse(element, compiler);
        let qualified_name = format!("{}{}", compiler.proxy_prefix, compiler.policy_name);
        let options = compiler
            .environment
            .callouts
            .get(&qualified_name)
            .cloned()
            .unwrap_or_default();
        let scratch = compiler.output("servicecallout.request");
        compiler.names.sources.write(LATEST_BODY);
        let ignores_unresolved = false;

        Some(Self {
            request: variable.map(|name| compiler.output_message(name)),
            scratch,
            clears_payload: request.attribute_flag("clearPayload", true),
            changes: MessageChanges::parse(request, ignores_unresolved, compiler),
            response: response.map(|name| compiler.output(name)),
            timeout: timeout?,
            connection: connection?,
            variables: CalloutVariables {
                url: compiler.policy_variable(KIND, "target.url"),
                request_uri: compiler.output("servicecallout.requesturi"),
                copies_path: compiler.variable("target.copy.pathsuffix"),
                copies_query: compiler.variable("target.copy.queryparams"),
                host: compiler.variable("target.header.host"),
                expected_name: compiler.policy_variable(KIND, "expectedcn"),
                breaker: compiler.policy_variable(KIND, "breaker"),
            },
            guard: Arc::new(CalloutGuard::new(qualified_name, options)),
            choices: compiler.environment.choices.clone(),
        })
    }

    /// The servers of its load balancer, if they are probed.
    pub fn monitored(&self) -> Option<MonitoredServers> {
        self.connection.monitored()
    }

    /// The group of callouts that are sent together.
    pub fn group(&self) -> Option<&str> {
        self.guard.options.group.as_deref()
    }

    /// Whether the environment lets the flow continue after a failure.
    pub fn fails_open(&self) -> bool {
        self.guard.options.fail_open
    }

    /// Builds the request from the flow's variables.
    pub fn prepare(
        &self,
        step: &str,
        state: &mut FlowState,
    ) -> Result<PreparedCall<'_>, FlowFault> {
        self.build_call(step, state).map_err(|mut fault| {
            if fault.name() == "UnresolvedVariable" {
                fault.code = format!("steps.{KIND}.{}", self.choices.unresolved_code);
            }
            fault
        })
    }

    fn build_call(&self, step: &str, state: &mut FlowState) -> Result<PreparedCall<'_>, FlowFault> {
        let variable = self.request_variable(step, state)?;
        self.changes
            .apply(variable, state)
            .map_err(|error| error.into_fault(KIND_AND_TITLE, step))?;
        let message = state
            .message(variable)
            .cloned()
            .unwrap_or_else(HttpMessage::request);

        let is_from_last_run = |url: &String| {
            state
                .callout_urls
                .iter()
                .any(|(variable, last_url)| *variable == self.variables.url && last_url == url)
        };
        let url_override = state
            .text(self.variables.url)
            .filter(|url| !is_from_last_run(url));
        let is_set_by_flow = url_override.is_some();
        let prepared = self.connection.prepare(
            message,
            url_override,
            self.changes.ignores_unresolved,
            state,
        );
        let mut call = prepared.map_err(|error| match error {
            PrepareError::Unresolved(variable) => {
                let text = format!("ServiceCallout[{step}]: unable to resolve variable {variable}");
                FlowFault::for_step(KIND, "UnresolvedVariable", text)
            }
            PrepareError::Invalid(reason) => execution_fault(step, &reason),
        })?;
        state.budget.check()?;

        let is_copied = |variable| {
            state
                .read(variable)
                .is_none_or(|value| value.to_text() != "false")
        };
        call.copies = ClientCopies {
            path: is_copied(self.variables.copies_path),
            query: is_copied(self.variables.copies_query),
        };
        call.copies.path &= self.connection.properties().copies_path;
        if !self.choices.set_path_always_counts && !call.copies.path {
            call.message.suffix = PathSuffix::None;
        }
        if call.message.verb.is_empty() {
            // Set before the call is sent, because retries and the cache depend on it.
            let is_post =
                self.choices.payload_means_post && call.message.content != MessageContent::Absent;
            call.message.verb = if is_post { "POST" } else { "GET" }.to_owned();
        }

        call.host = state.text(self.variables.host);
        if let Some(name) = state.text(self.variables.expected_name) {
            call.expect_name(name);
        } else if let Some(name) = call.expected_name() {
            state.set(self.variables.expected_name, name);
        }

        match self.choices.timeout_is_total {
            true => call.timeout = self.timeout,
            false => call.idle_timeout = self.timeout,
        }
        call.apply_deadline(state.facts.deadline, state.clock.now());
        if self.response.is_none() {
            call.response = ResponseUse::Detached;
        }

        state.set(self.variables.request_uri, call.request_uri());
        self.set_url_variable(
            call.url().map(|url| url.text.clone()),
            is_set_by_flow,
            state,
        );
        if self.clears_payload
            && let Some(message) = state.message_mut(variable)
        {
            message.clear_content();
        }
        Ok(call)
    }

    /// Writes the URL of the callout into its variable. The next run must not mistake it for one
    /// that the flow has set. `url` is `None` if a load balancer has not chosen the server.
    fn set_url_variable(&self, url: Option<String>, is_set_by_flow: bool, state: &mut FlowState) {
        let variable = self.variables.url;
        state.callout_urls.retain(|(other, _)| *other != variable);
        match url {
            Some(url) => {
                state.set(variable, url.clone());
                if !is_set_by_flow {
                    state.callout_urls.push((variable, url));
                }
            }
            None => state.unset(variable),
        }
    }

    /// The variable with the message to send. The message is created if it does not exist.
    fn request_variable(&self, step: &str, state: &mut FlowState) -> Result<VariableId, FlowFault> {
        let Some(variable) = self.request else {
            state.set_message(self.scratch, HttpMessage::request());
            return Ok(self.scratch);
        };

        let name = state.names().name(variable);
        let type_fault = |code: &str, kind: &str| {
            let text = format!(
                "ServiceCallout[{step}]: request variable {name} value is not of type {kind}"
            );
            Err(FlowFault::for_step(KIND, code, text))
        };
        match state.held_kind(variable) {
            HeldKind::Scalar => type_fault("RequestVariableNotMessageType", "Message"),
            HeldKind::Message => match state.message(variable).map(|message| message.kind) {
                Some(MessageKind::Response) => {
                    type_fault("RequestVariableNotRequestMessageType", "Request Message")
                }
                Some(MessageKind::Request) | None => Ok(variable),
            },
            HeldKind::Nothing => {
                state.set_message(variable, HttpMessage::request());
                Ok(variable)
            }
        }
    }

    pub async fn send(
        &self,
        call: &PreparedCall<'_>,
        clock: &dyn FlowClock,
        outside: &impl Outside,
    ) -> CallOutcome {
        self.guard.send(call, clock, outside).await
    }

    /// Stores the response in the flow's variables, and decides whether the callout has failed.
    pub fn finish(
        &self,
        step: &str,
        outcome: CallOutcome,
        state: &mut FlowState,
    ) -> Result<(), FlowFault> {
        state.record_in_trace("(answer)", || outcome.summary());
        if outcome.balancing.is_some() {
            state.facts.balancing = outcome.balancing;
        }
        if let Some(url) = outcome.balanced_url {
            let is_set_by_flow = false;
            self.set_url_variable(Some(url.text), is_set_by_flow, state);
        }

        if let Some(response) = self.response {
            state.unset(response);
        }
        if let Some(variable) = state.names().find(LATEST_BODY) {
            match outcome.response.as_ref().ok().and_then(HttpMessage::text) {
                Some(body) => state.set(variable, body),
                None => state.unset(variable),
            }
        }
        if self.guard.options.breaker_failures > 0 {
            let is_open = matches!(&outcome.response, Err(CallError::OpenBreaker));
            state.set(
                self.variables.breaker,
                if is_open { "open" } else { "closed" },
            );
        }

        match outcome.response {
            Err(CallError::Path(ambiguous)) => Err(ambiguous.into()),
            Err(_) if self.response.is_none() && !self.choices.unreachable_is_fault => Ok(()),
            Err(error) => Err(execution_fault(step, &failure_reason(&error, step))),
            Ok(_) if self.response.is_none() => Ok(()),
            Ok(message) => {
                let status = message.status.as_u16();
                let is_success = self.connection.properties().success.contains(status);
                let keeps_response = is_success || self.choices.keeps_failed_answer;
                if keeps_response && let Some(response) = self.response {
                    state.set_message(response, message);
                }

                match is_success {
                    true => Ok(()),
                    false => Err(execution_fault(
                        step,
                        &format!("ResponseCode {status} is treated as error"),
                    )),
                }
            }
        }
    }
}

fn execution_fault(step: &str, reason: &str) -> FlowFault {
    FlowFault::for_step(
        KIND,
        "ExecutionFailed",
        format!("Execution of ServiceCallout {step} failed. Reason: {reason}"),
    )
}

fn failure_reason(error: &CallError, step: &str) -> String {
    match error {
        CallError::Timeout => format!("timeout occurred in {step}"),
        CallError::Unreachable(_)
        | CallError::Handshake { .. }
        | CallError::TooLarge
        | CallError::Broken(_)
        | CallError::Path(_)
        | CallError::OpenBreaker
        | CallError::NoServer
        | CallError::Refused(_) => error.to_string(),
    }
}

/// Parses `<Timeout>`. Reports a problem and returns `None` if it is invalid.
fn parse_timeout(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Duration> {
    let Some(text) = element.child_text("Timeout") else {
        return Some(DEFAULT_TIMEOUT);
    };

    let timeout = text
        .parse()
        .ok()
        .filter(|time| *time > 0)
        .map(Duration::from_millis);
    if timeout.is_none() {
        let step = compiler.policy_name.clone();
        compiler.problems.error_with_code(
            "InvalidTimeoutValue",
            format!("Invalid timeout value in Step {step}"),
        );
    }
    timeout
}
