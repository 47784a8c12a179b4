//! `workflows`: searches instances, shows what one waits for, and changes them. `dapr workflow` is
//! the same command.
//!
//! Scripts read the lines that confirm a change, so these use Dapr's wording.

use std::io::Write;

use anyhow::{Context, bail, ensure};
use callboard_admin::client::AdminClient;
use callboard_admin::requests::{
    GetWorkflow, ListApps, ListWorkflows, RaiseWorkflowEvent, RunWorkflow,
};
use callboard_admin::workflows::WorkflowDetails;
use callboard_util::human;

use self::actions::WorkflowOperator;
pub use self::args::WorkflowsCommand;
use self::args::{WorkflowChangeArgs, WorkflowForm, WorkflowListArgs, WorkflowSubcommand};
use crate::context::{ClientContext, NodeSelector};
use crate::paging::{RowRange, fetch_pages};
use crate::table::{self, printable};

mod actions;
mod args;
mod print;

/// The maximum number of instances in a table, unless `--limit` is given.
const DEFAULT_TABLE_ROWS: usize = 1_000;

pub async fn run(
    context: ClientContext<'_>,
    command: WorkflowsCommand,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let WorkflowsCommand {
        action,
        list,
        app_id,
        namespace,
        address,
        kubernetes,
        ..
    } = command;
    ensure!(
        action.is_none() || list == WorkflowListArgs::default(),
        "put the flags behind the name of the command"
    );
    ensure!(
        !kubernetes || address.is_some(),
        "--kubernetes: forward the HTTP port of a node with `kubectl port-forward`, and give \
         --address"
    );

    // The app's own node is asked if it runs on this machine. Otherwise any node will do, since
    // each can reach all instances.
    let local_app = app_id.clone().filter(|app| {
        context
            .running_nodes()
            .iter()
            .any(|node| node.app_id == *app)
    });
    let context = context.with_node(NodeSelector {
        app_id: local_app,
        address,
    });
    let scope = WorkflowScope {
        context,
        namespace,
        app: app_id,
    };

    match action.unwrap_or(WorkflowSubcommand::List(list)) {
        WorkflowSubcommand::List(args) => scope.list(args, out).await?,
        WorkflowSubcommand::Show { id, json: true } => {
            return table::print_json(&scope.fetch_details(id).await?, out);
        }
        WorkflowSubcommand::Show { id, json: false } => {
            print::timeline(out, &scope.fetch_details(id).await?)?
        }
        WorkflowSubcommand::History { id, output } => {
            print::history(out, &scope.fetch_details(id).await?, output)?
        }
        WorkflowSubcommand::Change(args) => {
            writeln!(out, "{}", printable(&scope.change(args).await?))?
        }
        WorkflowSubcommand::Action(args) => {
            let (namespace, app) = scope.resolve_app().await?;
            let operator = WorkflowOperator {
                node: &scope.context,
                namespace,
                app,
                args,
            };
            operator.run(out).await?
        }
    }
    Ok(0)
}

/// The node to query, and the namespace and app that the user selected.
struct WorkflowScope<'a> {
    context: ClientContext<'a>,
    namespace: Option<String>,
    app: Option<String>,
}

impl WorkflowScope<'_> {
    async fn list(&self, args: WorkflowListArgs, out: &mut impl Write) -> anyhow::Result<()> {
        let WorkflowListArgs {
            filter,
            limit,
            output,
            ..
        } = args;
        let namespace = self.namespace.clone();
        let app = self.app.clone();
        let request = ListWorkflows {
            namespace,
            app,
            id_prefix: filter.id_prefix,
            name: filter.name,
            status: filter.status,
            since: filter.since,
            before: filter.before,
            ..Default::default()
        };

        let is_capped =
            limit.is_none() && matches!(output, WorkflowForm::Short | WorkflowForm::Wide);
        let range = if is_capped {
            RowRange::first(DEFAULT_TABLE_ROWS)
        } else {
            RowRange { limit, after: None }
        };

        let mut lines = fetch_pages(&self.context, request, &range).await?.rows;
        // The node lists the newest instance first, and the command prints it last.
        lines.reverse();
        print::instances(out, &lines, output)?;
        if is_capped && lines.len() == DEFAULT_TABLE_ROWS {
            warn("These are the newest instances. --limit or --before shows older ones.");
        }
        Ok(())
    }

    /// Fetches an instance with its whole history.
    async fn fetch_details(&self, id: String) -> anyhow::Result<WorkflowDetails> {
        let (namespace, app) = self.resolve_app().await?;
        let request = GetWorkflow {
            namespace,
            app,
            id,
            ..Default::default()
        };

        let pages = fetch_pages(&self.context, request, &RowRange::default()).await?;
        Ok(WorkflowDetails {
            events: pages.rows,
            ..pages.first_response.unwrap_or_default()
        })
    }

    /// Starts an instance or raises an event, and returns the line that confirms it.
    async fn change(&self, args: WorkflowChangeArgs) -> anyhow::Result<String> {
        let (namespace, app) = self.resolve_app().await?;
        let node = &self.context;

        Ok(match args {
            WorkflowChangeArgs::Run {
                name,
                instance_id: id,
                input,
                start_time: at,
            } => {
                let request = RunWorkflow {
                    namespace,
                    app,
                    name,
                    id,
                    at,
                };
                let started = node.send(request, input.unwrap_or_default()).await?;
                self.warn_if_blocked(started.id.clone()).await;
                format!("Workflow instance started successfully: {}", started.id)
            }
            WorkflowChangeArgs::RaiseEvent { target, input } => {
                let (id, event) = target
                    .rsplit_once('/')
                    .context("name the instance and the event as ID/EVENT")?;
                let request = RaiseWorkflowEvent {
                    namespace,
                    app,
                    id: id.to_owned(),
                    event: event.to_owned(),
                };
                node.send(request, input.unwrap_or_default()).await?;
                format!("Workflow '{id}' raised event '{event}' successfully")
            }
        })
    }

    /// Prints what the instance is waiting for if it is blocked. A failed lookup is ignored.
    async fn warn_if_blocked(&self, id: String) {
        if let Ok(WorkflowDetails {
            is_blocked: true,
            waiting: Some(reason),
            ..
        }) = self.fetch_details(id).await
        {
            warn(&reason);
        }
    }

    /// Returns the namespace and app that the user selected, or else those of the only running app.
    async fn resolve_app(&self) -> anyhow::Result<(Option<String>, String)> {
        if let Some(app) = &self.app {
            return Ok((self.namespace.clone(), app.clone()));
        }

        let mut apps = self.context.request(ListApps {}).await?.apps;
        apps.retain(|app| {
            self.namespace
                .as_ref()
                .is_none_or(|namespace| *namespace == app.namespace)
        });

        let [app] = apps.as_slice() else {
            bail!(
                "{}: name the app with --app-id",
                human::pluralize(apps.len(), "app runs", "apps run")
            )
        };
        Ok((Some(app.namespace.clone()), app.id.clone()))
    }
}

fn warn(text: &str) {
    // Warnings go to stderr, because scripts read stdout. The line may be lost if stderr is closed.
    let _ = writeln!(std::io::stderr(), "{}", printable(text));
}
