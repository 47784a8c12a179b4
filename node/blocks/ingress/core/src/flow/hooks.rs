//! Runs flow hooks, the shared flows that the operator attaches to all proxies. Each one is
//! compiled into every proxy, as a step that calls its shared flow.

use super::steps::{FlowStep, run_steps};
use super::trace::FlowTrace;
use crate::fault::FlowFault;
use crate::flow_hook::HookPoint;
use crate::outside::Outside;
use crate::variable::FlowState;
use crate::variable::context::FlowShortcut;

/// The steps at each point.
#[derive(Debug, Default)]
pub struct HookSteps([Vec<FlowStep>; HookPoint::ALL.len()]);

impl HookSteps {
    pub fn add(&mut self, point: HookPoint, step: FlowStep) {
        self.0[point as usize].push(step);
    }

    pub fn has(&self, point: HookPoint) -> bool {
        !self.0[point as usize].is_empty()
    }

    /// Whether a cache hit skips all steps up to one in the `PostProxy` hook, after which the flow
    /// resumes.
    pub fn ends_shortcut(&self, state: &FlowState) -> bool {
        let Some(FlowShortcut::AfterStep(name)) = &state.facts.shortcut else {
            return false;
        };
        self.0[HookPoint::PostProxy as usize]
            .iter()
            .any(|step| step.action.contains(name))
    }

    pub async fn run(
        &self,
        point: HookPoint,
        state: &mut FlowState,
        outside: &impl Outside,
        trace: &mut FlowTrace,
    ) -> Result<(), FlowFault> {
        if !self.has(point) {
            return Ok(());
        }
        point.name().clone_into(&mut state.facts.flow_name);
        run_steps(&self.0[point as usize], state, outside, trace).await
    }
}
