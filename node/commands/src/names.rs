//! `names`: lists which apps own actor types, consumer groups and services. It also shares, moves and frees them.

use std::io::Write;

use anyhow::Context;
use bytes::Bytes;
use callboard_registry_core::names::OwnedKind;
use clap::{Args, Subcommand};
use serde_json::{Map, Value};

use crate::cluster::{RowQuery, RowRange, pages, show, with_query};
use crate::context::{ClientContext, OutputForm, ReportArgs};

const PATH: &str = "/cluster/v1/names";
const COLUMNS: [(&str, &str); 5] =
    [("NAMESPACE", "namespace"), ("KIND", "kind"), ("NAME", "name"), ("APPS", "apps"), ("REASON", "reason")];

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct NamesCommand {
    #[command(subcommand)]
    action: Option<NameAction>,
    /// Only this namespace; without it all
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    range: RowRange,
    #[command(flatten)]
    report: ReportArgs,
}

#[derive(Debug, Subcommand)]
enum NameAction {
    /// Let one more app use a name
    Share {
        /// Id of that app
        #[arg(long, value_name = "ID")]
        with: String,
        #[command(flatten)]
        name: OwnedNameArgs,
    },
    /// Give a name to one app, and take it from all others; their services of that name are deleted
    Move {
        /// Id of that app
        #[arg(long, value_name = "ID")]
        to: String,
        #[command(flatten)]
        name: OwnedNameArgs,
    },
    /// Forget the owners of a name that is not used any more, and print them
    Free(OwnedNameArgs),
}

#[derive(Debug, Args)]
struct OwnedNameArgs {
    /// What the name stands for
    #[arg(value_parser = OwnedKind::ALL.map(OwnedKind::word))]
    kind: String,
    /// The name, as apps write it
    name: String,
    /// Namespace of the name and of the app; without it that of the node
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    report: ReportArgs,
}

pub async fn run(context: ClientContext<'_>, command: NamesCommand, out: &mut impl Write) -> anyhow::Result<u8> {
    let NamesCommand { action, namespace, range, report } = command;
    match action {
        Some(NameAction::Share { with, name }) => change(context, "share", name, Some(with.as_str()), out).await,
        Some(NameAction::Move { to, name }) => change(context, "move", name, Some(to.as_str()), out).await,
        Some(NameAction::Free(name)) => change(context, "free", name, None, out).await,
        None => {
            let context = context.at(report.node);
            let found = pages(&context, PATH, "names", &RowQuery { namespace, range, ..RowQuery::default() }).await?;
            print(&context, &found.rows, report.form, out).await
        }
    }
}

async fn change(
    context: ClientContext<'_>,
    action: &str,
    args: OwnedNameArgs,
    app_id: Option<&str>,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let OwnedNameArgs { kind, name, namespace, report } = args;
    let context = context.at(report.node);
    let query = [("namespace", namespace.as_deref()), ("kind", Some(&kind)), ("name", Some(&name)), ("app", app_id)];
    let answer = context.send("POST", &with_query(&format!("{PATH}/{action}"), &query), Bytes::new()).await?;
    let row = serde_json::from_slice(&answer).context("the node's answer cannot be read")?;
    if app_id.is_none() {
        writeln!(std::io::stderr(), "The name is free. These were its owners:")?;
    }
    print(&context, &[row], report.form, out).await
}

async fn print(
    context: &ClientContext<'_>,
    rows: &[Map<String, Value>],
    form: OutputForm,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    match form {
        OutputForm::Json => writeln!(out, "{}", serde_json::to_string_pretty(rows)?)?,
        OutputForm::Table => show(rows, &COLUMNS, out)?,
    }
    if context.read::<Value>(&format!("{PATH}?limit=1")).await?["enforced"] == false {
        writeln!(std::io::stderr(), "No node of this cluster has --name-owners, so every app may use every name.")?;
    }
    Ok(0)
}
