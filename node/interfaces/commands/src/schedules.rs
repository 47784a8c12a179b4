//! `jobs`, and `fire` and `delete` for reminders and jobs.
//!
//! The node treats a missing name as "all". The user must therefore pass `--all` explicitly, and an
//! empty value is refused, since it usually comes from an unset variable in a script.

use std::io::Write;

use callboard_admin::client::AdminClient;
use callboard_admin::data::ScheduleChanges;
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{DeleteReminders, FireReminders, ListDroppedFirings, ListJobs};
use callboard_util::human;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::cluster::{self, RemindersArgs};
use crate::context::{ClientContext, NodeSelector, OutputForm, ReportArgs};
use crate::operator_client::ClusterApiError;
use crate::paging::{RowRange, fetch_pages};
use crate::table;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct RemindersCommand {
    #[command(subcommand)]
    change: Option<ReminderAction>,
    #[command(flatten)]
    list: RemindersArgs,
}

#[derive(Debug, Subcommand)]
enum ReminderAction {
    /// Fire reminders now, in addition to their schedule
    Fire {
        #[command(flatten)]
        actors: ActorChoice,
        #[command(flatten)]
        chosen: ScheduleChoice,
        /// Repeat the firings that were given up
        #[arg(long)]
        dropped: bool,
    },
    /// Delete reminders
    Delete {
        #[command(flatten)]
        actors: ActorChoice,
        #[command(flatten)]
        chosen: ScheduleChoice,
    },
}

#[derive(Debug, Args)]
struct ActorChoice {
    /// The type of the actors
    #[arg(long = "type", value_name = "TYPE", value_parser = NonEmptyStringValueParser::new())]
    actor_type: String,
    /// Only the actor of this id; without it all of the type
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    id: Option<String>,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct JobsCommand {
    #[command(subcommand)]
    change: Option<JobAction>,
    /// Only this namespace; without it all
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Only the jobs of this app
    #[arg(long, value_name = "ID")]
    app: Option<String>,
    /// Only those that are parked
    #[arg(long)]
    parked: bool,
    #[command(flatten)]
    range: RowRange,
    #[command(flatten)]
    report: ReportArgs,
}

#[derive(Debug, Subcommand)]
enum JobAction {
    /// Run jobs now, in addition to their schedule
    Fire {
        /// The app of the jobs
        #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
        app: String,
        #[command(flatten)]
        chosen: ScheduleChoice,
        /// Repeat the firings that were given up
        #[arg(long)]
        dropped: bool,
    },
    /// Delete jobs
    Delete {
        /// The app of the jobs
        #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
        app: String,
        #[command(flatten)]
        chosen: ScheduleChoice,
    },
}

#[derive(Debug, Args)]
struct ScheduleChoice {
    #[command(flatten)]
    names: ScheduleNames,
    /// Their namespace; needed if several have them
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    namespace: Option<String>,
    #[command(flatten)]
    node: NodeSelector,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct ScheduleNames {
    /// Only those with this name
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// All of them, whatever their names are
    #[arg(long)]
    all: bool,
    /// All that are parked
    #[arg(long)]
    parked: bool,
}

/// The action to apply to the selected reminders or jobs.
#[derive(Debug, Clone, Copy)]
enum ScheduleVerb {
    Fire { dropped: bool },
    Delete,
}

/// Selects reminders or jobs by the actor or app that they belong to.
#[derive(Debug, Clone)]
struct ScheduleOwnerFilter {
    actor_type: Option<String>,
    id: Option<String>,
    app: Option<String>,
}

/// Lists, fires or deletes reminders.
pub async fn reminders(
    context: ClientContext<'_>,
    args: RemindersCommand,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let (verb, actors, selection) = match args.change {
        None => return cluster::reminders(context, args.list, out).await,
        Some(ReminderAction::Fire {
            actors,
            chosen: selection,
            dropped,
        }) => (ScheduleVerb::Fire { dropped }, actors, selection),
        Some(ReminderAction::Delete {
            actors,
            chosen: selection,
        }) => (ScheduleVerb::Delete, actors, selection),
    };

    let filter = ScheduleOwnerFilter {
        actor_type: Some(actors.actor_type),
        id: actors.id,
        app: None,
    };
    fire_or_delete(context, verb, &filter, selection, out).await
}

/// Lists, fires or deletes jobs.
pub async fn jobs(
    context: ClientContext<'_>,
    args: JobsCommand,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let JobsCommand {
        change: action,
        namespace,
        app,
        parked,
        range,
        report,
    } = args;

    let (verb, app, selection) = match action {
        None => {
            let request = ListJobs {
                parked,
                namespace,
                app,
                ..Default::default()
            };
            return list_jobs(
                &context.with_node(report.node),
                request,
                &range,
                report.form,
                out,
            )
            .await;
        }
        Some(JobAction::Fire {
            app,
            chosen: selection,
            dropped,
        }) => (ScheduleVerb::Fire { dropped }, app, selection),
        Some(JobAction::Delete {
            app,
            chosen: selection,
        }) => (ScheduleVerb::Delete, app, selection),
    };

    let filter = ScheduleOwnerFilter {
        actor_type: None,
        id: None,
        app: Some(app),
    };
    fire_or_delete(context, verb, &filter, selection, out).await
}

/// Prints the jobs and their most recent dropped firings.
async fn list_jobs(
    context: &ClientContext<'_>,
    request: ListJobs,
    range: &RowRange,
    form: OutputForm,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let jobs = fetch_pages(context, request.clone(), range).await?.rows;
    let ListJobs { namespace, app, .. } = request;
    let dropped_request = ListDroppedFirings {
        namespace,
        app,
        limit: PageLimit::MAX,
        ..Default::default()
    };
    let mut dropped_firings = context.request(dropped_request).await?.rows;
    // Rows without an app belong to reminders.
    dropped_firings.retain(|row| row.app.is_some());

    if form == OutputForm::Json {
        return table::print_json(&json!({ "jobs": jobs, "givenUp": dropped_firings }), out);
    }

    let rows = jobs.into_iter().map(|row| {
        let app = row.app.unwrap_or_default();
        [
            row.namespace,
            app,
            row.name,
            if row.parked { "parked".into() } else { row.due },
            human::period(&row.period),
            row.occurrence.to_string(),
            row.dropped.to_string(),
        ]
    });
    table::print_or_none(
        out,
        &[
            "NAMESPACE",
            "APP",
            "NAME",
            "DUE",
            "SCHEDULE",
            "OCCURRENCE",
            "DROPPED",
        ],
        rows,
    )?;

    if !dropped_firings.is_empty() {
        writeln!(out, "\nThe latest dropped firings:")?;
        let rows = dropped_firings.into_iter().map(|row| {
            let app = row.app.unwrap_or_default();
            [
                row.namespace,
                app,
                row.name,
                row.due,
                row.occurrence.to_string(),
                row.dropped_at,
                row.reason,
            ]
        });
        table::print_or_none(
            out,
            &[
                "NAMESPACE",
                "APP",
                "NAME",
                "DUE",
                "OCCURRENCE",
                "DROPPED AT",
                "REASON",
            ],
            rows,
        )?;
    }
    Ok(0)
}

/// Fires or deletes the selected reminders or jobs, page by page. Returns exit code 1 if any of
/// them failed.
async fn fire_or_delete(
    context: ClientContext<'_>,
    verb: ScheduleVerb,
    filter: &ScheduleOwnerFilter,
    selection: ScheduleChoice,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let ScheduleChoice {
        names,
        namespace,
        node,
    } = selection;
    let context = context.with_node(node);
    let past_tense = match verb {
        ScheduleVerb::Fire { .. } => "Fired",
        ScheduleVerb::Delete => "Deleted",
    };

    let mut done = 0;
    let mut failed = 0;
    let mut after: Option<String> = None;
    loop {
        let page = change_page(
            &context,
            verb,
            filter,
            namespace.clone(),
            &names,
            after.clone(),
        )
        .await
        .map_err(anyhow::Error::new)
        .map_err(|error| match done {
            0 => error,
            _ => error.context(format!("{past_tense} {done}, but not the rest")),
        })?;

        for failure in &page.failed {
            // The line may be lost if stderr is closed.
            let _ = writeln!(std::io::stderr(), "{}", table::printable(failure));
        }
        done += page.done;
        failed += page.failed.len();

        if page.next.is_none() || page.next == after {
            break;
        }
        after = page.next;
    }

    match failed {
        0 => writeln!(out, "{past_tense} {done}.")?,
        _ => writeln!(out, "{past_tense} {done}; {failed} failed.")?,
    }
    Ok(u8::from(failed > 0))
}

/// Fires or deletes the page of reminders or jobs that follows the cursor `after`.
async fn change_page(
    context: &ClientContext<'_>,
    verb: ScheduleVerb,
    filter: &ScheduleOwnerFilter,
    namespace: Option<String>,
    names: &ScheduleNames,
    after: Option<String>,
) -> Result<ScheduleChanges, ClusterApiError> {
    let ScheduleOwnerFilter {
        actor_type,
        id,
        app,
    } = filter.clone();
    let name = names.name.clone().filter(|_| !names.all);
    let parked = names.parked;

    match verb {
        ScheduleVerb::Fire { dropped } => {
            let request = FireReminders {
                namespace,
                actor_type,
                app,
                id,
                name,
                dropped,
                parked,
                occurrence: None,
                after,
            };
            context.request(request).await
        }
        ScheduleVerb::Delete => {
            context
                .request(DeleteReminders {
                    namespace,
                    actor_type,
                    app,
                    id,
                    name,
                    parked,
                    after,
                })
                .await
        }
    }
}
