//! Changes of a message: `Copy`, `Remove`, `Add`, `Set` and `AssignVariable`, in the order of the
//! document.
//!
//! Apigee's policies AssignMessage, RaiseFault and ServiceCallout share them. `parse` reads them
//! from XML, and `parts` applies them to single parts of a message.

mod parse;
mod parts;

use parse::{parse_assignment, parse_selected_parts, parse_written_parts};
use parts::{ChangedPart, copy_part, copy_whole, remove, write};

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::message::InvalidHeader;
use crate::template::{MessageTemplate, UnresolvedVariable};
use crate::variable::state::HeldKind;
use crate::variable::{FlowState, FlowValue, VariableId};

#[derive(Debug, Clone)]
enum AssignedValue {
    Template(MessageTemplate),
    /// The variable holds a template.
    TemplateIn(VariableId),
    /// The value of a variable, or else this text.
    Copy(VariableId, Option<String>),
    Text(String),
}

#[derive(Debug, Clone)]
enum MessageChange {
    /// Copies `parts` of the source, or the whole message if `parts` is `None`.
    Copy {
        source: VariableId,
        parts: Option<Vec<ChangedPart>>,
    },
    Remove(Option<Vec<ChangedPart>>),
    Add(Vec<(ChangedPart, MessageTemplate)>),
    Set(Vec<(ChangedPart, MessageTemplate)>),
    ContentType(MessageTemplate),
    Assign {
        variable: VariableId,
        value: AssignedValue,
    },
}

/// The ordered changes that a policy makes to a message.
#[derive(Debug, Clone, Default)]
pub struct MessageChanges {
    changes: Vec<MessageChange>,
    pub ignores_unresolved: bool,
}

/// Why a message could not be changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MessageChangeError {
    Unresolved(String),
    /// The variable with this name does not hold a message.
    NoMessage(String),
    Invalid(InvalidHeader),
}

impl From<UnresolvedVariable> for MessageChangeError {
    fn from(error: UnresolvedVariable) -> Self {
        Self::Unresolved(error.0)
    }
}

impl From<InvalidHeader> for MessageChangeError {
    fn from(error: InvalidHeader) -> Self {
        Self::Invalid(error)
    }
}

impl MessageChangeError {
    /// Converts the error to a fault. `kind` is the policy type as error codes spell it, and
    /// `title` as error texts do.
    pub fn into_fault(self, (kind, title): (&str, &str), step: &str) -> FlowFault {
        match self {
            Self::Unresolved(variable) => {
                let text = format!("{title}[{step}]: unable to resolve variable {variable}");
                FlowFault::for_step(kind, "UnresolvedVariable", text)
            }
            Self::NoMessage(variable) => {
                let text =
                    format!("{title}[{step}]: value of variable {variable} is not of type Message");
                FlowFault::for_step(kind, "VariableOfNonMsgType", text)
            }
            Self::Invalid(error) => {
                FlowFault::for_step(kind, "ExecutionFailed", format!("{title}[{step}]: {error}"))
            }
        }
    }
}

impl MessageChanges {
    /// Reads the changes from the children of `element`. `ignores_unresolved`: the default for this
    /// setting.
    pub fn parse(
        element: &XmlElement,
        ignores_unresolved: bool,
        compiler: &mut BundleCompiler<'_>,
    ) -> Self {
        let mut changes = Vec::new();
        for child in &element.children {
            match &*child.name {
                "Copy" => {
                    let parts = parse_selected_parts(child, compiler);
                    let source = child.attribute("source").unwrap_or("message");
                    let is_body_part = |part: &ChangedPart| {
                        matches!(part, ChangedPart::Payload | ChangedPart::Form(..))
                    };
                    let needs_body = parts
                        .as_ref()
                        .is_none_or(|parts| parts.iter().any(is_body_part));
                    let source = if needs_body {
                        compiler.message(source)
                    } else {
                        compiler.variable(source)
                    };
                    changes.push(MessageChange::Copy { source, parts });
                }
                "Remove" => {
                    changes.push(MessageChange::Remove(parse_selected_parts(child, compiler)))
                }
                "Add" => {
                    let mut ignored_types = Vec::new();
                    let parts = parse_written_parts(child, compiler, &mut ignored_types);
                    changes.push(MessageChange::Add(parts));
                }
                "Set" => {
                    if child.child("Payload").is_some_and(XmlElement::is_blank) {
                        changes.push(MessageChange::Remove(Some(vec![ChangedPart::Payload])));
                    }
                    let mut content_types = Vec::new();
                    changes.push(MessageChange::Set(parse_written_parts(
                        child,
                        compiler,
                        &mut content_types,
                    )));
                    changes.extend(content_types.into_iter().map(MessageChange::ContentType));
                }
                // Some editors write an empty one into every RaiseFault.
                "AssignVariable"
                    if element.name == "FaultResponse" && child.child_text("Name").is_none() =>
                {
                    let text = format!(
                        "line {}: an AssignVariable without a Name has no effect",
                        child.line
                    );
                    compiler.problems.warn(text);
                }
                "AssignVariable" => changes.extend(parse_assignment(child, compiler)),
                other
                    if other.eq_ignore_ascii_case("remove")
                        || other.eq_ignore_ascii_case("set") =>
                {
                    compiler.problems.error(format!(
                        "line {}: write <Remove> or <Set>, not <{other}>",
                        child.line
                    ));
                }
                _ => {}
            }
        }

        let ignores_unresolved =
            element.child_flag("IgnoreUnresolvedVariables", ignores_unresolved);
        Self {
            changes,
            ignores_unresolved,
        }
    }

    /// Whether it changes parameters of a form. The body is then read first, because its other
    /// parameters must be kept.
    pub fn changes_forms(&self) -> bool {
        let is_form = |part: &ChangedPart| matches!(part, ChangedPart::Form(..));
        self.changes.iter().any(|change| match change {
            MessageChange::Copy { parts, .. } | MessageChange::Remove(parts) => {
                parts.iter().flatten().any(is_form)
            }
            MessageChange::Add(parts) | MessageChange::Set(parts) => {
                parts.iter().any(|(part, _)| is_form(part))
            }
            MessageChange::ContentType(_) | MessageChange::Assign { .. } => false,
        })
    }

    /// Whether it only sets variables. Then no message has to exist.
    pub fn only_assigns(&self) -> bool {
        self.changes
            .iter()
            .all(|change| matches!(change, MessageChange::Assign { .. }))
    }

    /// Changes the message `target`, which must exist.
    pub fn apply(
        &self,
        target: VariableId,
        state: &mut FlowState,
    ) -> Result<(), MessageChangeError> {
        self.apply_as(target, target, state)
    }

    /// Changes the message `target`, which is to replace `replaced`. The changes read the
    /// old message under that name, and write into the new one.
    pub fn apply_as(
        &self,
        target: VariableId,
        replaced: VariableId,
        state: &mut FlowState,
    ) -> Result<(), MessageChangeError> {
        for change in &self.changes {
            match change {
                MessageChange::Copy { source, parts } => {
                    copy(*source, target, parts.as_deref(), state)?
                }
                MessageChange::Remove(parts) => {
                    if let Some(message) = state.message_mut(target) {
                        remove(message, parts.as_deref());
                    }
                }
                MessageChange::Add(parts) | MessageChange::Set(parts) => {
                    let adds = matches!(change, MessageChange::Add(_));
                    self.write(parts, target, state, adds)?;
                }
                MessageChange::ContentType(text) => {
                    let text = text.render(state, self.ignores_unresolved)?;
                    if let Some(message) = state.message_mut(target) {
                        message.set_content_type(&text)?;
                    }
                }
                MessageChange::Assign { variable, value } => {
                    let value = self.evaluate(value, state)?;
                    // The variable may name a part of `replaced`. The swap sends that write to the
                    // new message.
                    state.swap(target, replaced);
                    let written = state.write(*variable, value);
                    state.swap(target, replaced);
                    written?;
                }
            }
        }

        Ok(())
    }

    fn write(
        &self,
        parts: &[(ChangedPart, MessageTemplate)],
        target: VariableId,
        state: &mut FlowState,
        adds: bool,
    ) -> Result<(), MessageChangeError> {
        for (part, text) in parts {
            // A value in a path must not begin a query, so it is escaped.
            let text = if *part == ChangedPart::Path {
                text.render_path(state, self.ignores_unresolved)?
            } else {
                text.render(state, self.ignores_unresolved)?
            };
            if let Some(message) = state.message_mut(target) {
                write(message, part, text, adds)?;
            }
        }
        Ok(())
    }

    fn evaluate(
        &self,
        value: &AssignedValue,
        state: &FlowState,
    ) -> Result<Option<FlowValue>, MessageChangeError> {
        match value {
            AssignedValue::Template(template) => Ok(Some(
                template.render(state, self.ignores_unresolved)?.into(),
            )),
            AssignedValue::TemplateIn(source) => match state.text(*source) {
                Some(text) => {
                    let template = MessageTemplate::parse_at_runtime(&text, state);
                    Ok(Some(
                        template.render(state, self.ignores_unresolved)?.into(),
                    ))
                }
                None if self.ignores_unresolved => Ok(None),
                None => Err(MessageChangeError::Unresolved(
                    state.names().name(*source).to_owned(),
                )),
            },
            AssignedValue::Copy(source, default) => Ok(state
                .read(*source)
                .or_else(|| default.as_deref().map(FlowValue::from))),
            AssignedValue::Text(text) => Ok(Some(text.as_str().into())),
        }
    }
}

fn copy(
    source: VariableId,
    target: VariableId,
    parts: Option<&[ChangedPart]>,
    state: &mut FlowState,
) -> Result<(), MessageChangeError> {
    if state.resolve(source) == state.resolve(target) {
        return Ok(());
    }

    let from = match state.held_kind(source) {
        HeldKind::Nothing => return Ok(()),
        HeldKind::Scalar => {
            return Err(MessageChangeError::NoMessage(
                state.names().name(source).to_owned(),
            ));
        }
        HeldKind::Message => state.message(source).cloned(),
    };
    let (Some(from), Some(to)) = (from, state.message_mut(target)) else {
        return Ok(());
    };

    match parts {
        None => copy_whole(from, to),
        Some(parts) => {
            for part in parts {
                copy_part(&from, to, part);
            }
        }
    }
    Ok(())
}
