//! `jobs`, and `fire` and `delete` for reminders and jobs.
//!
//! The node takes a missing name for "all". So the user must say `--all`, and an empty value is refused: it is
//! most often a variable that a script has not set.

use std::io::Write;

use bytes::Bytes;
use callboard_admin::data::ScheduleChanges;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::cluster::{self, RemindersArgs, RowQuery, RowRange, pages, show, with_query};
use crate::context::{ClientContext, NodeSelector, OutputForm, ReportArgs};
use crate::{operate, table};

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
}

/// What is done to the chosen reminders or jobs.
#[derive(Debug, Clone, Copy)]
enum ScheduleVerb {
    Fire { dropped: bool },
    Delete,
}

pub async fn reminders(context: ClientContext<'_>, args: RemindersCommand, out: &mut impl Write) -> anyhow::Result<u8> {
    let (verb, actors, chosen) = match args.change {
        None => return cluster::reminders(context, args.list, out).await,
        Some(ReminderAction::Fire { actors, chosen, dropped }) => (ScheduleVerb::Fire { dropped }, actors, chosen),
        Some(ReminderAction::Delete { actors, chosen }) => (ScheduleVerb::Delete, actors, chosen),
    };
    let owner = [("type", Some(actors.actor_type.as_str())), ("id", actors.id.as_deref())];
    change(context, verb, &owner, chosen, out).await
}

pub async fn jobs(context: ClientContext<'_>, args: JobsCommand, out: &mut impl Write) -> anyhow::Result<u8> {
    let JobsCommand { change: action, namespace, app, range, report } = args;
    let (verb, app, chosen) = match action {
        None => {
            let query = RowQuery { namespace, app, range, ..RowQuery::default() };
            return list_jobs(&context.at(report.node), &query, report.form, out).await;
        }
        Some(JobAction::Fire { app, chosen, dropped }) => (ScheduleVerb::Fire { dropped }, app, chosen),
        Some(JobAction::Delete { app, chosen }) => (ScheduleVerb::Delete, app, chosen),
    };
    change(context, verb, &[("app", Some(app.as_str()))], chosen, out).await
}

async fn list_jobs(
    context: &ClientContext<'_>,
    query: &RowQuery,
    form: OutputForm,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let jobs = pages(context, "/cluster/v1/jobs", "rows", query).await?.rows;
    let latest = operate::get(context, &query.page("/cluster/v1/firings/dropped", Some(cluster::PAGE), None)).await?;
    let mut given_up = table::rows_of(&latest, "rows");
    // The others are those of reminders.
    given_up.retain(|row| row.get("app").is_some_and(Value::is_string));
    if form == OutputForm::Json {
        writeln!(out, "{}", serde_json::to_string_pretty(&json!({ "jobs": jobs, "givenUp": given_up }))?)?;
        return Ok(0);
    }
    let job = [("NAMESPACE", "namespace"), ("APP", "app"), ("NAME", "name"), ("DUE", "due")];
    let state = [("SCHEDULE", "period"), ("OCCURRENCE", "occurrence"), ("DROPPED", "dropped")];
    show(&jobs, &[&job[..], &state[..]].concat(), out)?;
    if !given_up.is_empty() {
        writeln!(out, "\nThe latest dropped firings:")?;
        let end = [("OCCURRENCE", "occurrence"), ("DROPPED AT", "droppedAt"), ("REASON", "reason")];
        show(&given_up, &[&job[..], &end[..]].concat(), out)?;
    }
    Ok(0)
}

/// Repeats the request until the node has handled all pages. Returns 1 if it has failed for any of them.
async fn change(
    context: ClientContext<'_>,
    verb: ScheduleVerb,
    owner: &[(&str, Option<&str>)],
    chosen: ScheduleChoice,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let ScheduleChoice { names: ScheduleNames { name, all }, namespace, node } = chosen;
    let (context, name) = (context.at(node), name.filter(|_| !all));
    let (method, path, did, dropped) = match verb {
        ScheduleVerb::Fire { dropped } => ("POST", "/cluster/v1/reminders/fire", "Fired", dropped.then_some("true")),
        ScheduleVerb::Delete => ("DELETE", "/cluster/v1/reminders", "Deleted", None),
    };
    let (mut done, mut failed, mut after) = (0, 0, None::<String>);
    loop {
        let rest = [
            ("namespace", namespace.as_deref()),
            ("name", name.as_deref()),
            ("dropped", dropped),
            ("after", after.as_deref()),
        ];
        let path = with_query(path, &[owner, &rest[..]].concat());
        let answer = context.send(method, &path, Bytes::new()).await.map_err(|error| match done {
            0 => error,
            _ => error.context(format!("{did} {done}, but not the rest")),
        })?;
        let page: ScheduleChanges = serde_json::from_slice(&answer)?;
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
        0 => writeln!(out, "{did} {done}.")?,
        _ => writeln!(out, "{did} {done}; {failed} failed.")?,
    }
    Ok(u8::from(failed > 0))
}
