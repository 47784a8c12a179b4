//! Records what the steps of one request have done, so that users can find errors in a proxy.

use serde::Serialize;

use crate::fault::FlowFault;
use crate::variable::{FlowState, MASK};

/// The maximum number of steps in a trace. Further steps are omitted.
const MAX_STEPS: usize = 500;

/// The record of one step. The JSON of a trace has these fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TracedStep {
    /// The name of the flow that has the step.
    pub flow: String,
    /// The name of its policy.
    pub step: String,
    /// Whether the step was skipped because its condition is false or it is disabled.
    pub skipped: bool,
    /// The start of the step, in milliseconds since the request arrived.
    pub begun: i64,
    /// The duration of the step, in milliseconds.
    pub took: i64,
    /// The text of the fault, if the step failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// The variables that it has read.
    pub read: Vec<TracedVariable>,
    /// The variables that it has set or removed.
    pub written: Vec<TracedVariable>,
}

impl TracedStep {
    /// Hides all values, and the text of the fault, which may quote one.
    pub fn hide_values(&mut self) {
        self.texts().for_each(|text| MASK.clone_into(text));
    }

    /// The texts that may contain a secret.
    fn texts(&mut self) -> impl Iterator<Item = &mut String> {
        let variables = self.read.iter_mut().chain(&mut self.written);
        variables
            .filter_map(|variable| variable.value.as_mut())
            .chain(&mut self.fault)
    }
}

/// A variable as a step has seen or left it. The values of secrets are hidden.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TracedVariable {
    /// The name, such as `request.header.accept`.
    pub name: String,
    /// The value, if the variable has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}

/// The steps so far. Empty if the request is not traced.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FlowTrace {
    /// The steps, in the order in which they ended.
    pub steps: Vec<TracedStep>,
}

impl FlowTrace {
    /// Returns the start time for a step, or 0 if the request is not traced.
    pub(crate) fn begin(&self, state: &FlowState) -> i64 {
        if state.is_traced() {
            state.clock.now()
        } else {
            0
        }
    }

    pub(crate) fn record_skipped(&mut self, step: &str, state: &FlowState) {
        if state.is_traced() {
            self.add(step, state.clock.now(), None, true, state);
        }
    }

    pub(crate) fn record_end(
        &mut self,
        step: &str,
        started_at: i64,
        fault: Option<&FlowFault>,
        state: &FlowState,
    ) {
        if state.is_traced() {
            self.add(step, started_at, fault, false, state);
        }
    }

    /// Hides the secrets in all values. This runs at the end, because a later step may reveal that
    /// a text in an earlier one is a secret.
    pub(crate) fn hide_secrets(&mut self, state: &FlowState) {
        let secrets = state.secrets();
        for text in self.steps.iter_mut().flat_map(TracedStep::texts) {
            for secret in &secrets {
                if text.contains(&**secret) {
                    *text = text.replace(&**secret, MASK);
                }
            }
        }
    }

    fn add(
        &mut self,
        step: &str,
        started_at: i64,
        fault: Option<&FlowFault>,
        skipped: bool,
        state: &FlowState,
    ) {
        let accesses = state.take_accesses();
        if self.steps.len() >= MAX_STEPS {
            return;
        }

        let accessed_variables = |is_write: bool| {
            let chosen = accesses.iter().filter(|access| access.is_write == is_write);
            chosen
                .map(|access| TracedVariable {
                    name: access.name.clone(),
                    value: access.value.clone(),
                })
                .collect()
        };

        self.steps.push(TracedStep {
            flow: state.facts.flow_name.clone(),
            step: step.to_owned(),
            skipped,
            begun: started_at - state.facts.received_at,
            took: state.clock.now() - started_at,
            fault: fault.map(|fault| fault.text.clone()),
            read: accessed_variables(false),
            written: accessed_variables(true),
        });
    }
}
