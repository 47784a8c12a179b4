//! Sends requests to the owners of workflow instances, on behalf of clients and of other instances.
//!
//! Operations on a whole tree of instances run here, one instance at a time. An instance never
//! waits for another one, so a parent and its child cannot block each other.

use std::collections::BTreeMap;

use callboard_actors::Actors;
use callboard_policy::workflow::WorkflowOperation;
use callboard_proto::taskhub::{OrchestrationStatus, WorkflowState};
use callboard_workflow_core::description::{InstanceDescription, WaitReason};
use callboard_workflow_core::events::is_terminal;
use callboard_workflow_core::execution::Execution;
use callboard_workflow_core::family::will_report;
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::refusal::{InstanceRefusal, InstanceRefusalKind};
use callboard_workflow_core::requests::{
    Insistence, InstanceChange, InstanceOperation, InstancePrecondition,
};
use callboard_workflow_core::rerun::first_received_event;
use callboard_workflow_core::rows::{InstanceAddress, InstanceRows};
use futures_util::future::{BoxFuture, join_all, try_join_all};

use crate::access::{AccessRefusal, WorkflowAccess};
use crate::error::Error;
use crate::protocol::{
    DeclinedActivity, InstanceCall, InstanceReply, WorkflowOwnerRequest, WorkflowStateRead,
};

/// How many instances of a tree are read or purged concurrently.
const MAX_CONCURRENT_VISITS: usize = 16;
/// How many awaited children a description checks for a lost result. Later children get checked
/// once earlier ones have ended.
const MAX_CHECKED_CHILDREN: usize = 16;
/// How many times a start checks the children of the instance that it replaces. Another start can
/// come first each time.
const REPLACE_ATTEMPTS: usize = 4;
/// The maximum number of descendants in one tree.
const MAX_TREE_SIZE: usize = 200_000;

/// Sends requests to instances through the actor router.
#[derive(Clone)]
pub(crate) struct InstanceClient(pub Actors);

/// The state that ends a wait.
pub struct AwaitedState {
    /// The state.
    pub state: WorkflowState,
    /// Whether its payloads were requested, but are too large to be sent to each waiter.
    pub lacks_payloads: bool,
}

/// An instance of a tree.
struct TreeMember {
    key: InstanceKey,
    name: String,
    /// The execution of its parent, or `None` for the root.
    parent_execution: Option<String>,
    execution_id: String,
    status: OrchestrationStatus,
    /// The name of the first external event that it has received.
    first_event: Option<String>,
}

/// An external event that a descendant of an instance has received.
pub(crate) struct DescendantEvent {
    pub instance: InstanceKey,
    pub name: String,
}

impl TreeMember {
    /// Stands in for a corrupt root, which shows neither its name nor its children, and may still
    /// run.
    fn corrupt_root(key: InstanceKey) -> Self {
        let status = OrchestrationStatus::Running;
        Self {
            key,
            name: String::new(),
            parent_execution: None,
            execution_id: String::new(),
            status,
            first_event: None,
        }
    }
}

impl InstanceClient {
    pub async fn state(
        &self,
        key: &InstanceKey,
        read: WorkflowStateRead,
    ) -> Result<Option<WorkflowState>, Error> {
        Ok(self
            .call(key, WorkflowOwnerRequest::State(read))
            .await?
            .state
            .map(|state| *state))
    }

    /// Reads the state like [`Self::state`], for a read that awaits a status.
    pub async fn awaited_state(
        &self,
        key: &InstanceKey,
        read: WorkflowStateRead,
    ) -> Result<Option<AwaitedState>, Error> {
        let reply = self.call(key, WorkflowOwnerRequest::State(read)).await?;
        Ok(reply.state.map(|state| AwaitedState {
            state: *state,
            lacks_payloads: reply.lacks_payloads,
        }))
    }

    pub async fn rows(&self, key: &InstanceKey) -> Result<InstanceRows, Error> {
        Ok(self.call(key, WorkflowOwnerRequest::Rows(())).await?.rows)
    }

    /// Describes an instance from its own rows, without reading its children.
    pub async fn describe_alone(&self, key: &InstanceKey) -> Result<InstanceDescription, Error> {
        Ok(InstanceDescription::from_rows(key, &self.rows(key).await?)?
            .ok_or_else(InstanceRefusal::not_found)?)
    }

    /// Describes an instance, and finds the first child whose result will not come. A child that
    /// cannot be read does not fail this.
    pub async fn describe(&self, key: &InstanceKey) -> Result<InstanceDescription, Error> {
        let before = self.describe_alone(key).await?;
        let awaited: Vec<_> = before
            .awaited_children(&key.namespace)
            .take(MAX_CHECKED_CHILDREN)
            .collect();

        for (wait, child) in awaited {
            let rows = match self.rows(&child).await {
                Ok(rows) => rows,
                Err(error) if error.is_corruption() => continue,
                Err(_) => break,
            };

            let execution_id = before.state.execution_id.as_deref().unwrap_or_default();
            if will_report(&child, &rows, execution_id) == Ok(false) {
                // The result may have arrived between the two reads.
                let mut after = self.describe_alone(key).await?;
                if let Some(same_wait) = after.waits.iter_mut().find(|other| *other == wait) {
                    same_wait.reason = WaitReason::LostChild {
                        id: child.id.to_string(),
                    };
                }
                after.waits.sort();
                return Ok(after);
            }
        }
        Ok(before)
    }

    /// Sends a change to an instance, and returns after the commit.
    pub async fn change(&self, key: &InstanceKey, mut change: InstanceChange) -> Result<(), Error> {
        for _ in 0..REPLACE_ATTEMPTS {
            let must_check_children = self
                .call(key, WorkflowOwnerRequest::Change(Box::new(change.clone())))
                .await?
                .check_children;
            if !must_check_children {
                return Ok(());
            }

            // The start would replace an execution that has children. None of them may still run.
            let mut members = self
                .read_tree(key, None, Insistence::Normal)
                .await?
                .into_iter()
                .flatten();
            if let (Some(root), Some(InstanceOperation::Start(start))) =
                (members.next(), &mut change.operation)
            {
                start.checked_execution = root.execution_id;
            }
            if let Some(child) = members.find(|child| !is_terminal(child.status)) {
                return Err(InstanceRefusal::child_running(&key.id, &child.key.id).into());
            }
        }

        Err(InstanceRefusalKind::Busy
            .because(format!("other requests keep starting '{}'", key.id))
            .into())
    }

    /// Tells an instance that a worker does not know one of its activities.
    pub async fn decline(
        &self,
        key: &InstanceKey,
        declined: DeclinedActivity,
    ) -> Result<(), Error> {
        let request = WorkflowOwnerRequest::Decline(Box::new(declined));
        self.call(key, request).await.map(drop)
    }

    /// Purges an instance and its descendants, and returns how many were purged.
    pub async fn purge_tree(
        &self,
        root: &InstanceKey,
        purge: &InstanceChange,
        access: &WorkflowAccess,
    ) -> Result<u32, Error> {
        let mut levels = self
            .read_tree(root, purge.precondition.as_ref(), purge.insistence())
            .await?;
        if !purge.is_from_operator {
            retain_purgeable(&mut levels, access).await?;
        }

        // A normal purge deletes children first, so that a retry still finds those that are left. A
        // forced one begins at the root, because a running parent would start more.
        if purge.insistence() == Insistence::Normal {
            check_all_ended(&levels)?;
            levels.reverse();
        }

        let mut count = 0;
        for level in &levels {
            for members in level.chunks(MAX_CONCURRENT_VISITS) {
                let purges: Vec<_> = members
                    .iter()
                    .map(|member| self.purge_member(member, purge))
                    .collect();
                count += try_join_all(purges).await?.into_iter().sum::<u32>();
            }
        }

        if count == 0 {
            Err(InstanceRefusal::not_found().into())
        } else {
            Ok(count)
        }
    }

    /// Checks that a purge which is not forced would not be refused, and changes nothing.
    pub async fn check_purge(
        &self,
        root: &InstanceKey,
        precondition: Option<&InstancePrecondition>,
    ) -> Result<(), Error> {
        let levels = self
            .read_tree(root, precondition, Insistence::Normal)
            .await?;
        Ok(check_all_ended(&levels)?)
    }

    /// Finds an event that one of these children of `parent`, or one of their descendants, has
    /// received.
    pub async fn find_received_event(
        &self,
        parent: &InstanceKey,
        parent_execution: &str,
        children: Vec<InstanceAddress>,
    ) -> Result<Option<DescendantEvent>, Error> {
        let first_level = child_keys(parent, parent_execution, children).collect();
        let levels = self
            .read_levels(parent, first_level, None, Insistence::Forced)
            .await?;

        Ok(levels.into_iter().flatten().find_map(|member| {
            Some(DescendantEvent {
                name: member.first_event?,
                instance: member.key,
            })
        }))
    }

    /// Purges one instance, and returns 1, or 0 if it is already gone.
    async fn purge_member(
        &self,
        member: &TreeMember,
        purge: &InstanceChange,
    ) -> Result<u32, Error> {
        let mut change = purge.clone();
        if member.parent_execution.is_some() {
            // The precondition describes only the root.
            change.precondition = None;
        }
        change.parent_execution.clone_from(&member.parent_execution);

        match self
            .call(&member.key, WorkflowOwnerRequest::Change(Box::new(change)))
            .await
        {
            Err(Error::Refused(refusal)) if refusal.kind() == InstanceRefusalKind::NotFound => {
                Ok(0)
            }
            outcome => outcome.map(|_| 1),
        }
    }

    /// Reads an instance and its descendants, by depth. A child is left out if it is purged, or if
    /// an unrelated instance has its id.
    ///
    /// A corrupt instance fails the walk, unless the request is forced. A corrupt descendant is
    /// then left out, because it cannot show that it belongs to this tree.
    async fn read_tree(
        &self,
        root: &InstanceKey,
        root_precondition: Option<&InstancePrecondition>,
        insistence: Insistence,
    ) -> Result<Vec<Vec<TreeMember>>, Error> {
        let first_level = vec![(root.clone(), None)];
        self.read_levels(root, first_level, root_precondition, insistence)
            .await
    }

    /// Reads a part of the tree of `root` like [`Self::read_tree`]. It begins with the instances of
    /// `next_level`, each with the execution of its parent.
    async fn read_levels(
        &self,
        root: &InstanceKey,
        mut next_level: Vec<(InstanceKey, Option<String>)>,
        root_precondition: Option<&InstancePrecondition>,
        insistence: Insistence,
    ) -> Result<Vec<Vec<TreeMember>>, Error> {
        let mut levels = Vec::new();
        let mut descendants = 0;

        while !next_level.is_empty() {
            let mut level = Vec::new();
            for chunk in std::mem::take(&mut next_level).chunks(MAX_CONCURRENT_VISITS) {
                let reads: Vec<_> = chunk.iter().map(|(key, _)| self.rows(key)).collect();
                for (rows, (key, parent_execution)) in
                    join_all(reads).await.into_iter().zip(chunk.iter().cloned())
                {
                    if insistence == Insistence::Forced
                        && rows.as_ref().is_err_and(Error::is_corruption)
                    {
                        if parent_execution.is_none() {
                            level.push(TreeMember::corrupt_root(key));
                        }
                        continue;
                    }

                    let Some(execution) = Execution::load(&key, &rows?)? else {
                        continue;
                    };
                    if parent_execution.is_some()
                        && parent_execution.as_deref() != execution.parent_execution()
                    {
                        continue;
                    }
                    if parent_execution.is_none() {
                        execution.check_precondition(root_precondition)?;
                    }

                    let execution_id = execution.id().to_owned();
                    let children = execution.children();
                    descendants += children.len();
                    next_level.extend(child_keys(root, &execution_id, children));
                    if descendants > MAX_TREE_SIZE {
                        let reason = format!(
                            "'{}' has more than {MAX_TREE_SIZE} descendants: purge its children \
                             first",
                            root.id
                        );
                        return Err(InstanceRefusalKind::Invalid.because(reason).into());
                    }

                    let name = execution.name().to_owned();
                    level.push(TreeMember {
                        key,
                        name,
                        parent_execution,
                        execution_id,
                        status: execution.status(),
                        first_event: first_received_event(&execution).map(str::to_owned),
                    });
                }
            }
            levels.push(level);
        }
        Ok(levels)
    }

    /// Sends a request to the owner of an instance. The future is boxed, because that of the router
    /// is large.
    fn call<'a>(
        &'a self,
        key: &'a InstanceKey,
        request: WorkflowOwnerRequest,
    ) -> BoxFuture<'a, Result<InstanceReply, Error>> {
        Box::pin(async move {
            key.check()
                .map_err(|reason| InstanceRefusalKind::Invalid.because(reason))?;

            // The router must not repeat a purge: the instance keeps no record of it, so a
            // repetition could delete the next instance with this id.
            let is_purge = matches!(
                &request,
                WorkflowOwnerRequest::Change(change)
                    if matches!(change.operation, Some(InstanceOperation::Purge(_)))
            );
            let [namespace, app, id] = [&key.namespace, &key.app, &key.id].map(ToString::to_string);
            let call = InstanceCall {
                namespace,
                app,
                id,
                request: Some(request),
            };

            let mut reply = self
                .0
                .call_service_for_key(&key.actor(), call, !is_purge)
                .await?;
            match reply.refusal.take() {
                Some(refusal) => Err(refusal.into()),
                None => Ok(reply),
            }
        })
    }
}

/// Returns the valid keys of `children`, each with the execution of its parent.
fn child_keys(
    relative: &InstanceKey,
    parent_execution: &str,
    children: Vec<InstanceAddress>,
) -> impl Iterator<Item = (InstanceKey, Option<String>)> {
    children
        .into_iter()
        .map(|child| InstanceKey::new(relative.namespace.clone(), child.app, child.id))
        .filter(|child| child.check().is_ok())
        .map(|child| (child, Some(parent_execution.to_owned())))
}

/// Refuses a tree in which an instance has not ended, and names it if it is not the root.
fn check_all_ended(levels: &[Vec<TreeMember>]) -> Result<(), InstanceRefusal> {
    for member in levels.iter().flatten() {
        InstanceRefusal::check_ended(member.status).map_err(|refusal| {
            match member.parent_execution {
                Some(_) => refusal.for_child(&member.key.id),
                None => refusal,
            }
        })?;
    }
    Ok(())
}

/// Leaves out each child that the app of its parent may not purge, with its descendants.
async fn retain_purgeable(
    levels: &mut [Vec<TreeMember>],
    access: &WorkflowAccess,
) -> Result<(), Error> {
    let mut denied = Vec::new();
    for depth in 1..levels.len() {
        let parents = levels[depth - 1]
            .iter()
            .map(|parent| (parent.execution_id.clone(), parent.key.app.clone()));
        let app_by_execution: BTreeMap<_, _> = parents.collect();
        for child in std::mem::take(&mut levels[depth]) {
            let Some(app) = child
                .parent_execution
                .as_ref()
                .and_then(|parent| app_by_execution.get(parent))
            else {
                continue;
            };

            match access
                .check(app, &child.key, WorkflowOperation::Purge, &child.name)
                .await
            {
                Ok(()) => levels[depth].push(child),
                Err(AccessRefusal::Denied) => denied.push(child.key),
                Err(absent @ AccessRefusal::NoNode { .. }) => {
                    return Err(InstanceRefusalKind::Busy.because(absent).into());
                }
            }
        }
    }

    if let Some(InstanceKey { app, id, .. }) = denied.first() {
        tracing::warn!(
            count = denied.len(),
            %app,
            first = &**id,
            "an access policy keeps children from a purge"
        );
    }
    Ok(())
}
