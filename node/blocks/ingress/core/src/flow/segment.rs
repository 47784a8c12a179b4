//! Runs the flows of an endpoint in one direction, request or response: the PreFlow, the
//! conditional flow that applies, and the PostFlow.
//!
//! Which flow applies may depend on the *reading*, the way in which a server interprets the request
//! (`condition/readings.rs`). A request must not skip a step that one of its readings would run.

use std::collections::BTreeSet;

use super::steps::{FlowStep, run_steps};
use super::trace::FlowTrace;
use crate::condition::{FlowCondition, UndecidedCondition, first_applying};
use crate::fault::FlowFault;
use crate::outside::Outside;
use crate::variable::{FlowState, VariableId};

#[derive(Debug, Clone)]
pub struct ConditionalFlow {
    pub name: String,
    pub description: String,
    pub condition: Option<FlowCondition>,
    pub steps: Vec<FlowStep>,
    /// The direction, name and condition of each step, as the bundle has them, to tell whether one
    /// flow runs all steps of another. It includes the response steps, so that a request is refused
    /// before it has an effect.
    pub written_steps: BTreeSet<[String; 3]>,
}

/// The PreFlow, the conditional flows and the PostFlow of one direction.
#[derive(Debug, Clone, Default)]
pub struct FlowSegment {
    pub pre: Vec<FlowStep>,
    /// The conditional flows. Only the first one whose condition is true runs.
    pub flows: Vec<ConditionalFlow>,
    pub post: Vec<FlowStep>,
}

impl FlowSegment {
    pub async fn run(
        &self,
        state: &mut FlowState,
        outside: &impl Outside,
        trace: &mut FlowTrace,
    ) -> Result<(), FlowFault> {
        "PreFlow".clone_into(&mut state.facts.flow_name);
        run_steps(&self.pre, state, outside, trace).await?;

        if !self.flows.is_empty() {
            state.checkpoint().await?;
        }
        for flow in self.flows_to_run(state)? {
            flow.name.clone_into(&mut state.facts.flow_name);
            flow.description
                .clone_into(&mut state.facts.flow_description);
            run_steps(&flow.steps, state, outside, trace).await?;
            state.facts.flow_description.clear();
        }

        "PostFlow".clone_into(&mut state.facts.flow_name);
        run_steps(&self.post, state, outside, trace).await
    }

    pub fn has_steps(&self) -> bool {
        !self.pre.is_empty()
            || !self.post.is_empty()
            || self.flows.iter().any(|flow| !flow.steps.is_empty())
    }

    /// Selects the conditional flows that run. Each direction chooses its own, unless a step has
    /// replaced the request: then the conditions cannot see the client's verb and parameters, so
    /// the response takes the flow of its request.
    fn flows_to_run(
        &self,
        state: &mut FlowState,
    ) -> Result<Vec<&ConditionalFlow>, UndecidedCondition> {
        // The proxy endpoint has slot 0 of `chosen_flows`, and the target has slot 1.
        let slot = usize::from(state.facts.is_at_target);
        if state.resolve(VariableId::MESSAGE) == VariableId::REQUEST {
            let chosen = self.choose(state)?;
            let find_index = |flow: &&ConditionalFlow| {
                self.flows
                    .iter()
                    .position(|candidate| std::ptr::eq(candidate, *flow))
            };
            state.facts.chosen_flows[slot] = chosen.iter().filter_map(find_index).collect();
            return Ok(chosen);
        }

        if state.facts.is_request_replaced {
            let request_flows: Vec<_> = state.facts.chosen_flows[slot]
                .iter()
                .filter_map(|index| self.flows.get(*index))
                .collect();
            // If the request took only a flow without a condition, one with a condition about the
            // response may still apply.
            if request_flows.iter().any(|flow| flow.condition.is_some()) {
                return Ok(request_flows);
            }
        }

        self.choose(state)
    }

    /// Chooses the first flow that applies. If `HEAD` or the port of the host leads to a flow with
    /// further steps, that runs, too. If a nonstandard reading does, the request is refused.
    fn choose(&self, state: &FlowState) -> Result<Vec<&ConditionalFlow>, UndecidedCondition> {
        let mut found = first_applying(&self.flows, |flow| flow.condition.as_ref(), state)?;
        found.sort_by_key(|(_, readings)| !readings.has_standard());

        let mut chosen: Vec<&ConditionalFlow> = Vec::new();
        for (flow, readings) in found {
            let is_covered = |step| {
                chosen
                    .iter()
                    .any(|chosen| chosen.written_steps.contains(step))
            };
            if !readings.has_sent() && flow.written_steps.iter().all(is_covered) {
                continue;
            }
            if !readings.has_standard() {
                return Err(UndecidedCondition::Readings);
            }
            chosen.retain(|earlier| !earlier.written_steps.is_subset(&flow.written_steps));
            chosen.push(flow);
        }
        Ok(chosen)
    }
}
