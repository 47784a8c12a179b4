//! `upgrade`: shows the version of each node and the next step of an upgrade, or finishes it.
//!
//! Upgraded nodes keep using the cluster's old protocol until `--finish`, so until then they can go
//! back.

use std::io::Write;

use callboard_admin::client::AdminClient;
use callboard_admin::requests::{FinishUpgrade, GetUpgrade};
use callboard_admin::upgrade::{NodeVersion, UpgradeProgress};
use clap::Args;

use crate::context::{ClientContext, OutputForm, ReportArgs};
use crate::table;

#[derive(Debug, Args)]
pub struct UpgradeArgs {
    /// Switch the new protocol on. All nodes must run the new version, and none can go back
    /// afterwards
    #[arg(long)]
    finish: bool,
    #[command(flatten)]
    report: ReportArgs,
}

pub async fn run(
    context: ClientContext<'_>,
    args: UpgradeArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let context = context.with_node(args.report.node);
    let progress = if args.finish {
        context.request(FinishUpgrade {}).await?
    } else {
        context.request(GetUpgrade {}).await?
    };
    if args.report.form == OutputForm::Json {
        writeln!(out, "{}", serde_json::to_string(&progress)?)?;
        return Ok(0);
    }

    let row = |node: &NodeVersion| {
        let version = node.version.as_deref().unwrap_or("no answer");
        let protocol = node.protocol.to_string();
        let cells: [&str; 5] = [&node.name, &node.id, &node.address, version, &protocol];
        cells.map(table::printable).to_vec()
    };
    let rows: Vec<_> = progress.nodes.iter().map(row).collect();
    table::print(
        out,
        &["NAME", "ID", "ADDRESS", "VERSION", "PROTOCOL"],
        &rows,
    )?;

    writeln!(
        out,
        "\nThe cluster uses protocol {}. {}",
        progress.protocol,
        next_step(&progress)
    )?;
    Ok(0)
}

/// Describes what the operator must do next to complete the upgrade.
fn next_step(progress: &UpgradeProgress) -> String {
    let latest = progress
        .nodes
        .iter()
        .map(|node| node.protocol)
        .max()
        .unwrap_or(progress.protocol);
    let outdated_nodes = progress
        .nodes
        .iter()
        .filter(|node| node.protocol < latest)
        .count();

    match outdated_nodes {
        _ if latest <= progress.protocol => "No upgrade is left to finish.".to_owned(),
        0 => format!(
            "All nodes have {latest}: `callboard upgrade --finish` switches it on, with no way \
             back."
        ),
        older => format!("Nodes that still need a version with protocol {latest}: {older}."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_names_the_next_step() {
        let node = |protocol| NodeVersion {
            id: String::new(),
            name: String::new(),
            address: String::new(),
            version: None,
            protocol,
        };
        for (protocol, nodes, said) in [
            (1, [1, 2, 1], "2: 2."),
            (1, [2; 3], "--finish"),
            (2, [2; 3], "No upgrade"),
        ] {
            let step = next_step(&UpgradeProgress {
                protocol,
                nodes: nodes.map(node).to_vec(),
            });
            assert!(step.contains(said), "{step}");
        }
    }
}
