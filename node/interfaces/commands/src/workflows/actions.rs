//! `workflows terminate`, `suspend`, `resume`, `rerun` and `purge`: each changes the instances with
//! the given ids, or all that match a filter.
//!
//! The node does the work of a filter one page at a time. The command prints each page and keeps
//! only the totals, so its memory does not grow with the number of instances.

use std::io::{self, Write};

use anyhow::{Context, ensure};
use callboard_admin::client::AdminClient;
use callboard_admin::requests::{
    ChangeWorkflows, PurgeWorkflow, RerunWorkflow, ResumeWorkflow, SuspendWorkflow,
    TerminateWorkflow,
};
use callboard_admin::workflows::{BulkAction, ChangedWorkflow};
use callboard_util::human;

use super::args::WorkflowActionArgs;
use super::warn;
use crate::context::ClientContext;
use crate::table::printable;

/// One action on instances of an app.
pub struct WorkflowOperator<'a> {
    pub node: &'a ClientContext<'a>,
    pub namespace: Option<String>,
    pub app: String,
    pub args: WorkflowActionArgs,
}

impl WorkflowOperator<'_> {
    /// Changes the selected instances, and prints a line for each.
    pub async fn run(&self, out: &mut impl Write) -> anyhow::Result<()> {
        let ids = &self.args.selection().ids;
        // Without ids, the parser requires `--all` or `--before`, so a bare command is refused.
        if ids.is_empty() {
            return self.change_matching(out).await;
        }

        if let WorkflowActionArgs::Rerun(rerun) = &self.args {
            ensure!(
                rerun.new_instance_id.is_none() || ids.len() == 1,
                "--new-instance-id names one copy, so give only one instance"
            );
        }

        for (index, id) in ids.iter().enumerate() {
            let changed = self.change_one(id).await.with_context(|| {
                if index + 1 < ids.len() {
                    format!("{} (the ids after it were not tried)", printable(id))
                } else {
                    printable(id)
                }
            })?;
            print_changed(out, self.args.action(), &changed)?;
        }
        Ok(())
    }

    async fn change_one(&self, instance_id: &str) -> anyhow::Result<ChangedWorkflow> {
        let namespace = self.namespace.clone();
        let app = self.app.clone();
        let id = instance_id.to_owned();
        let body = self.args.body();

        let mut copy = None;
        match &self.args {
            WorkflowActionArgs::Suspend(_) => {
                let request = SuspendWorkflow { namespace, app, id };
                self.node.send(request, body).await?;
            }
            WorkflowActionArgs::Resume(_) => {
                let request = ResumeWorkflow { namespace, app, id };
                self.node.send(request, body).await?;
            }
            WorkflowActionArgs::Terminate(_) => {
                let request = TerminateWorkflow { namespace, app, id };
                self.node.send(request, body).await?;
            }
            WorkflowActionArgs::Rerun(rerun) => {
                let request = RerunWorkflow {
                    namespace,
                    app,
                    id,
                    step: rerun.step,
                    activity: rerun.activity.clone(),
                    drop_events: rerun.drop_events,
                    new_id: rerun.new_instance_id.clone(),
                };
                copy = Some(self.node.send(request, body).await?.id);
            }
            WorkflowActionArgs::Purge(purge) => {
                let request = PurgeWorkflow {
                    namespace,
                    app,
                    id,
                    force: purge.force,
                };
                self.node.request(request).await?;
            }
        }

        Ok(ChangedWorkflow {
            id: instance_id.to_owned(),
            copy,
        })
    }

    /// Changes all matching instances, page by page. Fails at the end if any change has failed.
    async fn change_matching(&self, out: &mut impl Write) -> anyhow::Result<()> {
        let mut request = self.first_page();
        let mut changed = 0;
        let mut skipped = 0;
        let mut failed = 0;

        loop {
            let page = match self.node.send(request.clone(), self.args.body()).await {
                Ok(page) => page,
                Err(error) if request.after.is_none() => return Err(error.into()),
                Err(error) => {
                    writeln!(out, "{}", summary(&request, changed, skipped))?;
                    return Err(error).context("the command was interrupted; it can be repeated");
                }
            };
            if !request.dry_run {
                for instance in &page.changed {
                    print_changed(out, request.action, instance)?;
                }
            }
            for reason in &page.skipped {
                warn(&format!("Skipped {reason}"));
            }
            for error in &page.failed {
                warn(error);
            }

            changed += page.changed.len();
            skipped += page.skipped.len();
            failed += page.failed.len();

            request.after = page.next;
            if request.after.is_none() {
                break;
            }
        }

        writeln!(out, "{}", summary(&request, changed, skipped))?;
        ensure!(
            failed == 0,
            "cannot {} {}",
            request.action.verb().to_lowercase(),
            human::pluralize(failed, "instance", "instances")
        );
        Ok(())
    }

    /// Builds the request for the first page of the filter.
    fn first_page(&self) -> ChangeWorkflows {
        let selection = self.args.selection();
        let filter = selection.filter.clone();
        let mut request = ChangeWorkflows {
            id_prefix: filter.id_prefix,
            name: filter.name,
            status: filter.status,
            since: filter.since,
            before: filter.before,
            dry_run: selection.dry_run,
            ..ChangeWorkflows::new(self.args.action(), self.namespace.clone(), self.app.clone())
        };

        match &self.args {
            WorkflowActionArgs::Rerun(rerun) => {
                request.activity.clone_from(&rerun.activity);
                request.drop_events = rerun.drop_events;
                request.include_copies = rerun.include_copies;
            }
            WorkflowActionArgs::Purge(purge) => request.force = purge.force,
            WorkflowActionArgs::Suspend(_)
            | WorkflowActionArgs::Resume(_)
            | WorkflowActionArgs::Terminate(_) => {}
        }
        request
    }
}

/// Prints the line that confirms a change, in Dapr's wording.
fn print_changed(
    out: &mut impl Write,
    action: BulkAction,
    ChangedWorkflow { id, copy }: &ChangedWorkflow,
) -> io::Result<()> {
    let line = match action {
        BulkAction::Terminate | BulkAction::Suspend | BulkAction::Resume => {
            let verb = action.past_tense().to_lowercase();
            format!("Workflow '{id}' {verb} successfully")
        }
        BulkAction::Rerun => {
            let copy = copy.as_deref().unwrap_or_default();
            format!("Rerunning workflow instance: {copy}")
        }
        BulkAction::Purge => format!("Purged workflow instance \"{id}\""),
    };
    writeln!(out, "{}", printable(&line))
}

/// Returns the last line of a change by filter.
fn summary(request: &ChangeWorkflows, changed: usize, skipped: usize) -> String {
    let changed = human::pluralize(changed, "instance", "instances");
    let verb = request.outcome_verb();
    let skip = if request.dry_run { "skip" } else { "skipped" };

    match skipped {
        0 => format!("{verb} {changed}."),
        _ => format!("{verb} {changed}, and {skip} {}.", human::count(skipped)),
    }
}
