//! Apigee's `RaiseFault` policy, which ends the flow with a response that the policy builds.

use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderValue};

use super::changes::MessageChanges;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::message::{HttpMessage, MessageContent};
use crate::variable::{FlowState, VariableId};

/// The policy's type in variable names and fault codes.
const KIND: &str = "raisefault";
/// The policy's type in error messages, which is also the name of its fault.
const KIND_AND_TITLE: &str = "RaiseFault";

/// A compiled `RaiseFault` policy.
#[derive(Debug, Clone)]
pub struct RaiseFault {
    response: MessageChanges,
    /// The variable in which the response is built.
    scratch: VariableId,
    has_short_reason: bool,
    /// Whether the policy sets the body, even to an empty one.
    has_payload: bool,
}

impl RaiseFault {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let empty = XmlElement::default();
        let response = element.child("FaultResponse").unwrap_or(&empty);
        let ignores_unresolved = element.child_flag("IgnoreUnresolvedVariables", true);
        let changes = MessageChanges::parse(response, ignores_unresolved, compiler);
        let has_short_reason = element.child_flag("ShortFaultReason", false);
        let has_payload = response
            .children_named("Set")
            .any(|set| set.child("Payload").is_some());

        Self {
            response: changes,
            scratch: compiler.policy_variable(KIND, "answer"),
            has_short_reason,
            has_payload,
        }
    }

    /// Builds the fault that ends the flow.
    pub fn run(&self, step: &str, state: &mut FlowState) -> FlowFault {
        let reason = if self.has_short_reason {
            step.to_owned()
        } else {
            format!("Raising fault. Fault name : {step}")
        };
        let default_fault = FlowFault::for_step(KIND, KIND_AND_TITLE, reason);

        state.set_message(
            self.scratch,
            HttpMessage::response(StatusCode::INTERNAL_SERVER_ERROR),
        );
        if let Err(error) = self.response.apply(self.scratch, state) {
            return error.into_fault((KIND, KIND_AND_TITLE), step);
        }
        let Some(mut response) = state.take_message(self.scratch) else {
            return default_fault;
        };

        if response.content == MessageContent::Absent && !self.has_payload {
            response.content = default_fault.to_response().content;
            response
                .headers
                .entry(CONTENT_TYPE)
                .or_insert(HeaderValue::from_static("application/json"));
        }
        FlowFault {
            status: response.status,
            response: Some(Box::new(response)),
            ..default_fault
        }
    }
}
