//! Runs the steps of a flow. A step runs a policy or a shared flow, if its condition holds.
//!
//! A step that already has the response, such as after a cache hit, sets a *shortcut*, which skips
//! later steps. Consecutive `ServiceCallout` steps of one *group*, which the environment file
//! assigns, are sent concurrently.

use std::sync::Arc;

use callboard_util::work::OverBudget;
use futures_util::future::join_all;
use http::StatusCode;

use super::trace::FlowTrace;
use crate::bundle::XmlElement;
use crate::condition::{FlowCondition, applies};
use crate::fault::FlowFault;
use crate::outside::Outside;
use crate::policy::service_callout::ServiceCallout;
use crate::policy::{CompiledPolicy, PolicyAction, TextOrRef};
use crate::template::MessageTemplate;
use crate::variable::context::FlowShortcut;
use crate::variable::{FlowState, VariableId};

#[derive(Debug, Clone)]
pub struct FlowStep {
    pub condition: Option<FlowCondition>,
    pub action: StepAction,
}

#[derive(Debug, Clone)]
pub enum StepAction {
    Policy(Arc<CompiledPolicy>),
    SharedFlow(Arc<SharedFlowCall>),
}

#[derive(Debug, Clone)]
pub enum SharedFlowParameter {
    /// The attributes `value` and `ref`.
    Given(TextOrRef),
    Template(MessageTemplate),
}

/// `FlowCallout`: runs the steps of a shared flow, on the same variables.
#[derive(Debug, Clone)]
pub struct SharedFlowCall {
    pub name: String,
    pub is_enabled: bool,
    pub continues_on_error: bool,
    /// Variables that are set before the steps run.
    pub parameters: Vec<(VariableId, SharedFlowParameter)>,
    /// The steps of the shared flow, or `None` if it is not deployed.
    pub steps: Option<Arc<[FlowStep]>>,
    /// The variable `flowcallout.<name>.failed`.
    pub failed: VariableId,
}

impl StepAction {
    fn name(&self) -> &str {
        match self {
            Self::Policy(policy) => &policy.name,
            Self::SharedFlow(call) => &call.name,
        }
    }

    /// Whether it is the policy with this name, or a shared flow that has this policy.
    pub fn contains(&self, name: &str) -> bool {
        match self {
            Self::Policy(policy) => policy.name == name,
            Self::SharedFlow(call) => call
                .steps
                .as_deref()
                .unwrap_or_default()
                .iter()
                .any(|step| step.action.contains(name)),
        }
    }

    /// Charges the budget for the memory that the step has added. `size_before` is the size of the
    /// variables before the step, in bytes.
    ///
    /// An error ends the flow even with `continueOnError`: a check that was cut short must not
    /// count as passed.
    fn settle(&self, size_before: usize, state: &mut FlowState) -> Result<(), OverBudget> {
        // Callouts, scripts and the steps of a shared flow charge for what they write themselves.
        if let Self::Policy(policy) = self
            && !matches!(
                policy.action,
                PolicyAction::ServiceCallout(_) | PolicyAction::Javascript(_)
            )
        {
            state.hold_growth(size_before)?;
        }
        state.budget.check()
    }

    fn is_enabled(&self) -> bool {
        match self {
            Self::Policy(policy) => policy.is_enabled,
            Self::SharedFlow(call) => call.is_enabled,
        }
    }
}

impl FlowStep {
    fn should_run(&self, state: &FlowState) -> Result<bool, FlowFault> {
        Ok(self.action.is_enabled() && applies(self.condition.as_ref(), state)?)
    }

    /// Returns whether a shortcut skips this step, and ends the shortcut at the policy that it
    /// names. A shared flow that contains this policy is entered, so that the steps after it run.
    fn skip_for_shortcut(&self, state: &mut FlowState) -> bool {
        let is_end = match &state.facts.shortcut {
            None | Some(FlowShortcut::AfterRequestFlow) => return false,
            Some(FlowShortcut::ToResponse) => false,
            Some(FlowShortcut::AfterStep(name)) => {
                state.resolve(VariableId::MESSAGE) == VariableId::RESPONSE
                    && self.action.contains(name)
            }
        };

        match &self.action {
            StepAction::SharedFlow(_) => !is_end,
            StepAction::Policy(_) => {
                if is_end {
                    state.facts.shortcut = None;
                }
                true
            }
        }
    }

    /// Returns the callout of this step if it belongs to `group`, or to any group if `group` is
    /// `None`.
    fn grouped_callout(&self, group: Option<&str>) -> Option<(&CompiledPolicy, &ServiceCallout)> {
        let StepAction::Policy(policy) = &self.action else {
            return None;
        };
        let PolicyAction::ServiceCallout(callout) = &policy.action else {
            return None;
        };
        let callout_group = callout.group()?;
        group
            .is_none_or(|group| group == callout_group)
            .then_some((&**policy, &**callout))
    }
}

/// Runs steps until one fails.
pub async fn run_steps(
    steps: &[FlowStep],
    state: &mut FlowState,
    outside: &impl Outside,
    trace: &mut FlowTrace,
) -> Result<(), FlowFault> {
    let mut next = 0;
    while let Some(step) = steps.get(next) {
        next += 1;
        if is_past_deadline(state) {
            return Err(FlowFault::timed_out());
        }

        let size_before = state.checkpoint().await?;
        if step.skip_for_shortcut(state) || !step.should_run(state)? {
            trace.record_skipped(step.action.name(), state);
            continue;
        }

        if let Some((_, callout)) = step.grouped_callout(None) {
            let group = callout.group();
            let group_len = steps[next - 1..]
                .iter()
                .take_while(|step| step.grouped_callout(group).is_some())
                .count();
            let group_steps = &steps[next - 1..next - 1 + group_len];
            let result = run_group(group_steps, state, outside, trace).await;
            prefer_timeout_fault(result, state)?;
            state.budget.check()?;
            next += group_len - 1;
            continue;
        }

        let started_at = trace.begin(state);
        let result = match &step.action {
            StepAction::Policy(policy) => policy.run(state, outside).await,
            // Boxed, because a shared flow may call another one.
            StepAction::SharedFlow(call) => Box::pin(call.run(state, outside, trace)).await,
        };
        let result = step
            .action
            .settle(size_before, state)
            .map_err(FlowFault::from)
            .and(result);
        trace.record_end(step.action.name(), started_at, result.as_ref().err(), state);
        prefer_timeout_fault(result, state)?;
    }
    Ok(())
}

/// Replaces the fault of a policy with a timeout if the deadline of the request has passed.
fn prefer_timeout_fault(result: Result<(), FlowFault>, state: &FlowState) -> Result<(), FlowFault> {
    let is_over = is_past_deadline(state);
    result.map_err(|fault| {
        if is_over {
            FlowFault::timed_out()
        } else {
            fault
        }
    })
}

fn is_past_deadline(state: &FlowState) -> bool {
    state
        .facts
        .deadline
        .is_some_and(|deadline| state.clock.now() >= deadline)
}

/// Sends several callouts concurrently. Their responses are taken in the order of the steps.
async fn run_group(
    steps: &[FlowStep],
    state: &mut FlowState,
    outside: &impl Outside,
    trace: &mut FlowTrace,
) -> Result<(), FlowFault> {
    let started_at = trace.begin(state);
    let mut prepared = Vec::new();
    let mut first_fault = None;
    for step in steps {
        if !step.should_run(state)? {
            continue;
        }
        let Some((policy, callout)) = step.grouped_callout(None) else {
            continue;
        };
        match callout.prepare(&policy.name, state) {
            Ok(call) => prepared.push((policy, callout, call)),
            Err(fault) => {
                let result = policy.end(Err(fault), state);
                first_fault = first_fault.or(result.err());
            }
        }
    }

    let clock = state.clock.clone();
    let calls = prepared
        .iter()
        .map(|(_, callout, call)| callout.send(call, &*clock, outside));
    let outcomes = join_all(calls).await;

    for ((policy, callout, _), outcome) in prepared.into_iter().zip(outcomes) {
        let finished = callout.finish(&policy.name, outcome, state);
        let result = policy.end(finished, state);
        trace.record_end(&policy.name, started_at, result.as_ref().err(), state);
        first_fault = first_fault.or(result.err());
    }

    match first_fault {
        Some(fault) => Err(fault),
        None => Ok(()),
    }
}

impl SharedFlowCall {
    async fn run(
        &self,
        state: &mut FlowState,
        outside: &impl Outside,
        trace: &mut FlowTrace,
    ) -> Result<(), FlowFault> {
        for (variable, value) in &self.parameters {
            let value = match value {
                SharedFlowParameter::Given(given) => given.read(state),
                SharedFlowParameter::Template(template) => {
                    let ignores_unresolved = true;
                    template
                        .render(state, ignores_unresolved)
                        .unwrap_or_default()
                }
            };
            state.set(*variable, value);
        }

        let result = match &self.steps {
            Some(steps) => run_steps(steps, state, outside, trace).await,
            None => {
                let text = format!("Shared flow of {} is not found", self.name);
                Err(FlowFault::new(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    "flow.SharedFlowNotFound",
                    text,
                ))
            }
        };

        state.set(self.failed, result.is_err());
        match result {
            Err(fault) if self.continues_on_error && !fault.is_ambiguous => Ok(()),
            result => result,
        }
    }
}

/// The `Step` elements below an element; older bundles call them `Policy`.
pub fn step_elements(element: &XmlElement) -> impl Iterator<Item = &XmlElement> {
    element
        .children
        .iter()
        .filter(|child| child.name == "Step" || child.name == "Policy")
}
