//! Apigee's policy `AssignMessage`: creates or changes a message, and sets variables. This module
//! chooses the message, and `changes` edits it.

use super::changes::{MessageChangeError, MessageChanges};
use crate::bundle::XmlElement;
use crate::bundle::xml::parse_bool;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::message::{HttpMessage, MessageKind, PathSuffix};
use crate::variable::state::HeldKind;
use crate::variable::{FlowState, VariableId};

/// The type of the policy: in lower case for variables and fault codes, and as bundles spell it.
pub const KIND: (&str, &str) = ("assignmessage", "AssignMessage");

/// `AssignTo`: the message that is changed.
#[derive(Debug, Clone)]
pub struct AssignedMessage {
    variable: VariableId,
    /// The attribute `createNew`. Without it, a message is created only if the variable is unset.
    is_new: Option<bool>,
    /// The attribute `type`. Without it, the variable or the current direction of the flow decides.
    kind: Option<MessageKind>,
}

#[derive(Debug, Clone)]
pub struct AssignMessage {
    target: AssignedMessage,
    changes: MessageChanges,
    /// Holds a new message until it replaces a message of the flow. `None`: the policy replaces
    /// none of them.
    draft: Option<VariableId>,
}

impl AssignedMessage {
    fn parse(element: Option<&XmlElement>, compiler: &mut BundleCompiler<'_>) -> Self {
        let name = element
            .map(XmlElement::trimmed_text)
            .filter(|name| !name.is_empty());
        let kind = match element.and_then(|element| element.attribute("type")) {
            Some(kind) if kind.eq_ignore_ascii_case("response") => Some(MessageKind::Response),
            Some(_) => Some(MessageKind::Request),
            None => None,
        };
        let is_new = element.and_then(|element| element.attribute("createNew"));

        Self {
            variable: name.map_or(VariableId::MESSAGE, |name| compiler.output(name)),
            is_new: is_new.map(|text| parse_bool(text) == Some(true)),
            kind,
        }
    }

    /// Resolves the variable to change. Without a name, `AssignTo` means the current message. But a
    /// new response never replaces the request.
    fn variable(&self, state: &FlowState) -> VariableId {
        let makes_response = self.is_new == Some(true) && self.kind == Some(MessageKind::Response);
        match state.resolve(self.variable) {
            VariableId::REQUEST if makes_response && self.variable == VariableId::MESSAGE => {
                VariableId::RESPONSE
            }
            variable => variable,
        }
    }

    /// Creates the message if necessary. Otherwise checks that it exists.
    fn prepare(
        &self,
        variable: VariableId,
        state: &mut FlowState,
    ) -> Result<(), MessageChangeError> {
        let held = state.held_kind(variable);
        let should_create = match self.is_new {
            // Fault rules may change a response that does not exist yet.
            Some(is_new) => {
                is_new || (held == HeldKind::Nothing && variable == VariableId::RESPONSE)
            }
            None => held == HeldKind::Nothing,
        };
        if !should_create {
            return match held {
                HeldKind::Message => Ok(()),
                HeldKind::Scalar | HeldKind::Nothing => Err(MessageChangeError::NoMessage(
                    state.names().name(variable).to_owned(),
                )),
            };
        }

        state.set_message(variable, self.new_message(variable, state));
        Ok(())
    }

    fn new_message(&self, variable: VariableId, state: &FlowState) -> HttpMessage {
        let is_in_response = state.resolve(VariableId::MESSAGE) == VariableId::RESPONSE;
        let mut message = HttpMessage::new(match variable {
            // The variable decides here, not `type`, because editors write `type="request"` into
            // every policy.
            VariableId::RESPONSE | VariableId::ERROR => MessageKind::Response,
            VariableId::REQUEST => MessageKind::Request,
            _ => self.kind.unwrap_or(if is_in_response {
                MessageKind::Response
            } else {
                MessageKind::Request
            }),
        });

        if variable == VariableId::REQUEST {
            // A new request also goes to the client's path.
            message.suffix = PathSuffix::OfClient(state.facts.path_suffix.clone());
        }
        message
    }
}

impl AssignMessage {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let target = AssignedMessage::parse(element.child("AssignTo"), compiler);
        let ignores_unresolved = false;
        let changes = MessageChanges::parse(element, ignores_unresolved, compiler);
        if changes.changes_forms() {
            compiler.names.read_form(target.variable);
        }

        let (kind, _) = KIND;
        let replaces = target.is_new == Some(true) && target.variable.is_flow_message();
        Self {
            target,
            changes,
            draft: replaces.then(|| compiler.policy_variable(kind, "message")),
        }
    }

    pub fn run(&self, step: &str, state: &mut FlowState) -> Result<(), FlowFault> {
        let target = self.target.variable(state);
        // After a step has treated the request as a response, a route without a target echoes its
        // body.
        state.facts.echoes_body |=
            target == VariableId::REQUEST && self.target.kind == Some(MessageKind::Response);

        let result = match self.draft {
            Some(draft) => self.replace(target, draft, state),
            None if self.changes.only_assigns() && self.target.is_new != Some(true) => {
                self.changes.apply(target, state)
            }
            None => self
                .target
                .prepare(target, state)
                .and_then(|()| self.changes.apply(target, state)),
        };
        result.map_err(|error| error.into_fault(KIND, step))
    }

    /// Builds a new message in `draft` and moves it to `target`. The old message is dropped even if
    /// a change fails, because the policy may be there to hide it.
    fn replace(
        &self,
        target: VariableId,
        draft: VariableId,
        state: &mut FlowState,
    ) -> Result<(), MessageChangeError> {
        state.set_message(draft, self.target.new_message(target, state));
        let result = self.changes.apply_as(draft, target, state);
        if let Some(message) = state.take_message(draft) {
            state.set_message(target, message);
        }
        state.facts.is_request_replaced |= target == VariableId::REQUEST;
        result
    }
}
