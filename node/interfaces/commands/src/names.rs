//! `names`: lists which apps own actor types, consumer groups and services. It also shares, moves
//! and frees them. With `--name-owners`, only the apps that own a name may use it.

use std::io::Write;

use callboard_admin::client::AdminClient;
use callboard_admin::cluster::NameOwnership;
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{FreeName, ListNames, MoveName, ShareName};
use callboard_registry_core::names::OwnedKind;
use clap::{Args, Subcommand};

use crate::context::{ClientContext, OutputForm, ReportArgs};
use crate::paging::{RowRange, fetch_pages};
use crate::table;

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
    #[arg(value_parser = OwnedKind::ALL.map(OwnedKind::as_str))]
    kind: String,
    /// The name, as apps write it
    name: String,
    /// Namespace of the name and of the app; without it that of the node
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    report: ReportArgs,
}

pub async fn run(
    context: ClientContext<'_>,
    command: NamesCommand,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let NamesCommand {
        action,
        namespace,
        range,
        report,
    } = command;

    match action {
        Some(NameAction::Share { with, name }) => share_name(context, name, with, out).await,
        Some(NameAction::Move { to, name }) => move_name(context, name, to, out).await,
        Some(NameAction::Free(name)) => free_name(context, name, out).await,
        None => {
            let context = &context.with_node(report.node);
            let request = ListNames {
                namespace,
                ..Default::default()
            };
            let found = fetch_pages(context, request, &range).await?;
            print(context, found.rows, report.form, out).await
        }
    }
}

/// Adds `app` to the owners of a name.
async fn share_name(
    context: ClientContext<'_>,
    args: OwnedNameArgs,
    app: String,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let OwnedNameArgs {
        kind,
        name,
        namespace,
        report,
    } = args;
    let context = &context.with_node(report.node);

    let row = context
        .request(ShareName {
            namespace,
            kind,
            name,
            app,
        })
        .await?;
    print(context, vec![row], report.form, out).await
}

/// Makes `app` the only owner of a name.
async fn move_name(
    context: ClientContext<'_>,
    args: OwnedNameArgs,
    app: String,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let OwnedNameArgs {
        kind,
        name,
        namespace,
        report,
    } = args;
    let context = &context.with_node(report.node);

    let row = context
        .request(MoveName {
            namespace,
            kind,
            name,
            app,
        })
        .await?;
    print(context, vec![row], report.form, out).await
}

/// Removes all owners of a name, and prints them.
async fn free_name(
    context: ClientContext<'_>,
    args: OwnedNameArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let OwnedNameArgs {
        kind,
        name,
        namespace,
        report,
    } = args;
    let context = &context.with_node(report.node);

    let row = context
        .request(FreeName {
            namespace,
            kind,
            name,
        })
        .await?;
    writeln!(
        std::io::stderr(),
        "The name is free. These were its owners:"
    )?;
    print(context, vec![row], report.form, out).await
}

/// Prints names with their owners, and warns if the cluster does not enforce ownership.
async fn print(
    context: &ClientContext<'_>,
    names: Vec<NameOwnership>,
    form: OutputForm,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    if form == OutputForm::Json {
        table::print_json(&names, out)?;
    } else {
        let rows = names.into_iter().map(|row| {
            [
                row.namespace,
                row.kind,
                row.name,
                row.apps.join(", "),
                row.reason,
            ]
        });
        table::print_or_none(out, &["NAMESPACE", "KIND", "NAME", "APPS", "REASON"], rows)?;
    }

    let request = ListNames {
        limit: PageLimit(1),
        ..Default::default()
    };
    let is_enforced = context.request(request).await?.enforced;
    if !is_enforced {
        writeln!(
            std::io::stderr(),
            "No node of this cluster has --name-owners, so only actor types have owners."
        )?;
    }
    Ok(0)
}
