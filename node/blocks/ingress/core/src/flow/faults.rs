//! Runs Apigee's fault rules: after a step or the target has failed, they may change the response
//! that the client gets.

use callboard_util::work::REQUEST_STEPS;
use http::StatusCode;
use http::header::{HeaderValue, RETRY_AFTER};

use super::steps::{FlowStep, run_steps};
use super::trace::FlowTrace;
use crate::condition::{FlowCondition, applies};
use crate::fault::FlowFault;
use crate::message::HttpMessage;
use crate::outside::Outside;
use crate::variable::{FlowState, MASK, VariableId};

/// The maximum length of a fault's text, which may quote a whole body.
const MAX_TEXT_BYTES: usize = 4 << 10;

#[derive(Debug, Clone)]
pub struct FaultRule {
    pub condition: Option<FlowCondition>,
    pub steps: Vec<FlowStep>,
}

/// The rules of an endpoint, in the order in which they are tried.
#[derive(Debug, Clone, Default)]
pub struct FaultRules {
    pub rules: Vec<FaultRule>,
    pub default: Option<FaultRule>,
    /// Whether the default rule also runs after another rule.
    pub always_runs_default: bool,
    /// Whether the rules belong to a route without a bundle, whose errors are plain JSON instead of
    /// Apigee's format.
    pub is_plain: bool,
}

/// How a rule has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RuleEnd {
    Done,
    /// A RaiseFault has replaced the response.
    Raised,
}

impl FaultRules {
    /// Runs the fault rules for `fault`, and returns the response to the client.
    pub async fn handle(
        &self,
        fault: FlowFault,
        state: &mut FlowState,
        outside: &impl Outside,
        trace: &mut FlowTrace,
    ) -> HttpMessage {
        let fault = budget_fault(state).unwrap_or(fault);

        // Fault rules have their own budget and no time limit, because those of the request may be
        // used up already.
        state.budget = state.budget.renewed(REQUEST_STEPS);
        state.facts.deadline = None;
        if let Some(variable) = state.names().flow.error_state {
            state.set(variable, state.phase());
        }
        state.facts.is_error = true;
        state.set_current_message(VariableId::ERROR);
        state.facts.shortcut = None;

        let fault = if self.is_plain {
            to_plain_fault(fault, state)
        } else {
            fault
        };
        record_fault(fault, state);
        if !self.rules.is_empty() || self.default.is_some() {
            self.apply(state, outside, trace).await;
        }

        // A rule that was cut short may have been the one that hides the response of the target, so
        // that response must not be sent.
        if let Err(error) = state.budget.check() {
            return FlowFault::from(error).to_response();
        }
        let response = state.message(VariableId::ERROR).cloned();
        response.unwrap_or_else(|| HttpMessage::response(StatusCode::INTERNAL_SERVER_ERROR))
    }

    /// Runs the first rule that applies, and then the default rule if it is due.
    async fn apply(&self, state: &mut FlowState, outside: &impl Outside, trace: &mut FlowTrace) {
        let Ok(_) = state.checkpoint().await else {
            return;
        };

        // The request has failed already, so a rule that depends on how a server reads its path is
        // left out.
        let holds = |rule: &&FaultRule, state: &FlowState| {
            applies(rule.condition.as_ref(), state) == Ok(true)
        };
        let chosen = self.rules.iter().find(|rule| holds(rule, state));
        let ended = match chosen {
            Some(rule) => rule.run(state, outside, trace).await,
            None => RuleEnd::Done,
        };

        let Ok(_) = state.checkpoint().await else {
            return;
        };
        let runs_default = chosen.is_none() || (self.always_runs_default && ended == RuleEnd::Done);
        if runs_default
            && let Some(rule) = &self.default
            && holds(&rule, state)
        {
            rule.run(state, outside, trace).await;
        }
    }
}

impl FaultRule {
    async fn run(
        &self,
        state: &mut FlowState,
        outside: &impl Outside,
        trace: &mut FlowTrace,
    ) -> RuleEnd {
        match run_steps(&self.steps, state, outside, trace).await {
            Ok(()) => RuleEnd::Done,
            Err(fault) if fault.response.is_some() => {
                record_fault(fault, state);
                RuleEnd::Raised
            }
            // A policy that fails here ends the rule. The response stays as it is.
            Err(_) => RuleEnd::Done,
        }
    }
}

/// Returns the fault for an exhausted work budget, if it is exhausted.
///
/// In a response flow the fault is a 502: the client is not the cause, and must not retry, because
/// the target has acted.
fn budget_fault(state: &FlowState) -> Option<FlowFault> {
    let fault = FlowFault::from(state.budget.check().err()?);
    let has_response =
        state.facts.target.is_some() && state.resolve(VariableId::MESSAGE) == VariableId::RESPONSE;
    Some(if has_response {
        FlowFault {
            status: StatusCode::BAD_GATEWAY,
            response: None,
            ..fault
        }
    } else {
        fault
    })
}

/// Converts a fault to the plain form of routes. If a limit caused it, the response gets
/// `Retry-After`.
fn to_plain_fault(fault: FlowFault, state: &FlowState) -> FlowFault {
    let retry_after_seconds = match fault.name() {
        "QuotaViolation" => {
            let end = state
                .text_named("ratelimit.rateLimit.expiry.time")
                .and_then(|end| end.parse::<i64>().ok());
            let remaining_millis =
                u64::try_from(end.unwrap_or(0).saturating_sub(state.clock.now())).unwrap_or(0);
            Some(remaining_millis.div_ceil(1_000).max(1))
        }
        "TooManyCalls" => Some(1),
        _ => None,
    };

    let mut fault = fault.with_plain_response();
    if let (Some(response), Some(retry_after_seconds)) = (&mut fault.response, retry_after_seconds)
    {
        response
            .headers
            .insert(RETRY_AFTER, HeaderValue::from(retry_after_seconds));
    }
    fault
}

/// Sets the variables that describe the fault, and the response.
fn record_fault(mut fault: FlowFault, state: &mut FlowState) {
    // The client gets this text, which may quote a value, so secrets are masked.
    for secret in &state.names().secrets {
        fault.text = fault.text.replace(secret.as_str(), MASK);
    }
    fault
        .text
        .truncate(fault.text.floor_char_boundary(MAX_TEXT_BYTES));

    let category = fault.code.split('.').next().unwrap_or_default();
    let is_step = category == "steps";
    let variables = state.names().flow;
    for (variable, value) in [
        (variables.fault_name, fault.name()),
        (variables.fault_reason, &fault.text),
        (variables.fault_cause, &fault.text),
        (variables.fault_type, &fault.code),
        (
            variables.fault_category,
            if is_step { "Step" } else { "Messaging" },
        ),
        (variables.fault_subcategory, category),
        (variables.error_message, &fault.text),
    ] {
        if let Some(variable) = variable {
            state.set(variable, value);
        }
    }
    state.set_message(VariableId::ERROR, fault.to_response());
}
