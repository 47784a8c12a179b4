//! The rules between parent and child workflows: which execution a request may reach, and how a
//! termination spreads.
//!
//! Instance ids can be reused, so the id of a child may by now belong to an unrelated instance. A
//! parent's requests therefore name its execution, and reach only what that has started.

use callboard_proto::taskhub::ExecutionTerminatedEvent;

use crate::events::is_terminal;
use crate::execution::Execution;
use crate::keys::InstanceKey;
use crate::limits::{MAX_APPS, MAX_REASON_BYTES};
use crate::outbox::InstanceOutbox;
use crate::refusal::{InstanceRefusal, InstanceRefusalKind};
use crate::requests::{Insistence, InstanceChange, InstanceOperation, InstancePrecondition};
use crate::rows::{CorruptInstance, InstanceRows};
use crate::scope::InstanceScope;
use crate::stall::StallKind;

/// Whether the instance with these rows will still send a result to the execution `parent`.
///
/// # Errors
///
/// The rows are corrupt.
pub fn will_report(
    child: &InstanceKey,
    rows: &InstanceRows,
    parent: &str,
) -> Result<bool, CorruptInstance> {
    let is_running_child = |execution: Execution| {
        execution.parent_execution() == Some(parent) && !is_terminal(execution.status())
    };
    let is_result = |change: &InstanceChange| {
        let Some(InstanceOperation::Finish(result)) = &change.operation else {
            return false;
        };
        result.execution_id == parent
    };

    Ok(Execution::load(child, rows)?.is_some_and(is_running_child)
        || InstanceOutbox::load(rows)?
            .pending()
            .any(|(_, row)| is_result(&row.change)))
}

/// Returns the execution that a request is for, if the request may reach it.
pub(crate) fn target_execution<'a>(
    execution: &'a mut Option<Execution>,
    change: &InstanceChange,
) -> Result<&'a mut Execution, InstanceRefusal> {
    let parent = change.parent_execution.as_deref();
    let found = execution
        .as_mut()
        .filter(|execution| parent.is_none() || execution.parent_execution() == parent);
    let execution = found.ok_or_else(InstanceRefusal::not_found)?;

    execution.check_precondition(change.precondition.as_ref())?;
    Ok(execution)
}

impl Execution {
    /// Checks that a request is forced, or that no stall refuses it. `takes_request` says which
    /// kinds of stall do not.
    pub(crate) fn check_stall(
        &self,
        change: &InstanceChange,
        takes_request: fn(StallKind) -> bool,
    ) -> Result<(), InstanceRefusal> {
        if self.stall_kind().is_none_or(takes_request) || change.insistence() == Insistence::Forced
        {
            Ok(())
        } else {
            Err(InstanceRefusal::stalled())
        }
    }

    /// Returns the precondition that only this execution meets.
    pub fn precondition(&self) -> InstancePrecondition {
        InstancePrecondition {
            name: self.meta.name.clone(),
            created: Some(self.meta.created),
        }
    }

    /// Checks that this is the execution that the sender of a request has seen.
    ///
    /// # Errors
    ///
    /// The instance has been started again since.
    pub fn check_precondition(
        &self,
        precondition: Option<&InstancePrecondition>,
    ) -> Result<(), InstanceRefusal> {
        let Some(InstancePrecondition { name, created }) = precondition else {
            return Ok(());
        };
        if name != self.name() || created.is_some_and(|created| created != self.meta.created) {
            return Err(InstanceRefusalKind::Replaced
                .because("the instance has started again in the meantime"));
        }
        Ok(())
    }
}

/// Sends a termination to all children, with the rights of the request that is its `cause`.
pub(crate) fn terminate_children(
    parent: &Execution,
    scope: &mut InstanceScope,
    cause: &InstanceChange,
    output: Option<String>,
) {
    let mut all_children = parent.children();
    // Skip children with an invalid key: they have never started, and no wake-up (see `keys`) could
    // name their app.
    all_children.retain(|child| {
        InstanceKey::new(scope.key.namespace.clone(), &*child.app, &*child.id)
            .check()
            .is_ok()
    });

    // Each app gets an outbox row of its own, which is deleted together with its wake-up. If that
    // is too much for one commit, all apps share a row.
    let mut groups: Vec<_> = all_children
        .chunk_by(|child, next| child.app == next.app)
        .collect();
    if groups.len() > MAX_APPS
        || groups.len() * output.as_ref().map_or(0, String::len) > MAX_REASON_BYTES
    {
        groups = vec![all_children.as_slice()];
    }

    let terminated = ExecutionTerminatedEvent {
        input: output,
        recurse: true,
    };
    for children in groups {
        let mut row = scope.message(
            children.to_vec(),
            InstanceOperation::Terminate(terminated.clone()),
        );
        row.change.parent_execution = Some(parent.id().to_owned());
        row.change.is_from_operator = cause.is_from_operator;
        scope.outbox.push(row);
    }
}
