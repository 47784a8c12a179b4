//! `recover`: makes the cluster work again after nodes were permanently lost.
//!
//! Without `--accept-data-loss` it only prints what would be lost. With the flag the remaining
//! nodes restart, and the command waits until they serve.

use std::io::Write;
use std::time::Duration;

use anyhow::bail;
use callboard_admin::client::AdminClient;
use callboard_admin::cluster::{RecoveryAnswer, RecoveryNode};
use callboard_admin::parameters::AcceptedLoss;
use callboard_admin::requests::{GetStatus, RecoverCluster};
use clap::Args;

use crate::context::{ClientContext, OutputForm, ReportArgs};
use crate::table::{optional, print_json, printable};

/// The interval between status checks while the cluster restarts.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of checks before the command stops waiting.
const MAX_POLLS: u32 = 240;

#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Do it: give up the nodes that do not answer, and what only they had
    #[arg(long)]
    accept_data_loss: bool,
    #[command(flatten)]
    report: ReportArgs,
}

pub async fn run(
    context: ClientContext<'_>,
    args: RecoverArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let ReportArgs { form, node } = args.report;
    let context = &context.with_node(node);
    let response = context
        .request(RecoverCluster {
            accept: args.accept_data_loss.then_some(AcceptedLoss::DataLoss),
        })
        .await?;

    match form {
        OutputForm::Json => {
            print_json(&response, out)?;
        }
        OutputForm::Table => {
            for line in report_lines(&response) {
                writeln!(out, "{}", printable(&line))?;
            }
        }
    }

    if !args.accept_data_loss {
        if form == OutputForm::Table {
            let node_flag = match (&context.selector.address, &context.selector.app_id) {
                (Some(address), _) => format!(" --address {address}"),
                (None, Some(app_id)) => format!(" --app-id {app_id}"),
                (None, None) => String::new(),
            };
            writeln!(
                out,
                "\nNothing has been changed. To continue without them: callboard recover \
                 --accept-data-loss{node_flag}"
            )?;
        }
        return Ok(0);
    }

    wait_until_serving(context, response.generation).await?;
    if form == OutputForm::Table {
        writeln!(
            out,
            "\nThe cluster works again: every partition has an owner."
        )?;
    }
    Ok(0)
}

/// Waits until the cluster has this recovery generation, which each recovery raises, and every
/// partition has an owner.
async fn wait_until_serving(context: &ClientContext<'_>, generation: u64) -> anyhow::Result<()> {
    for _ in 0..MAX_POLLS {
        tokio::time::sleep(POLL_INTERVAL).await;
        // The node does not respond while it restarts.
        let Ok(status) = context.request(GetStatus {}).await else {
            continue;
        };
        if status.generation == generation && status.partitions.unowned.is_empty() {
            return Ok(());
        }
    }
    bail!(
        "the recovery has begun, and not every partition has an owner yet: `callboard status` \
         says what is missing"
    )
}

/// Describes the nodes and data that the recovery gives up.
fn report_lines(response: &RecoveryAnswer) -> Vec<String> {
    let node = |node: &RecoveryNode| {
        format!(
            "  {} ({})",
            optional(node.name.as_ref()),
            optional(node.address.as_ref())
        )
    };
    let mut lines = vec!["These nodes do not answer, and are given up for good:".to_owned()];
    lines.extend(response.lost.iter().map(node));

    if !response.alone.is_empty() {
        lines.push(
            "Groups that have lost their majority continue with the latest copy that is left:"
                .to_owned(),
        );
        let mut by_node: Vec<(String, Vec<String>)> = Vec::new();
        for row in &response.alone {
            let name = optional(row.node.name.as_ref());
            let group = row.partition.to_string();
            match by_node.iter_mut().find(|(node_name, _)| *node_name == name) {
                Some((_, groups)) => groups.push(group),
                None => by_node.push((name, vec![group])),
            }
        }
        lines.extend(
            by_node
                .iter()
                .map(|(name, groups)| format!("  on {name}: {}", groups.join(", "))),
        );
    }

    let lost_partitions = response
        .gone
        .iter()
        .map(u32::to_string)
        .collect::<Vec<_>>()
        .join(", ");
    if !lost_partitions.is_empty() {
        lines.push(format!(
            "Nothing is left of these partitions, and they begin empty: {lost_partitions}"
        ));
    }

    lines.extend(
        [
            "What was acknowledged and had not reached those copies is lost: mostly the last \
             moments before the failure.",
            "The lost nodes are refused from then on, with all that they hold; they join again \
             with an empty data directory and --join.",
            "If enough of them can still come back, start them instead: then nothing is lost.",
        ]
        .map(str::to_owned),
    );
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_nodes_and_partitions_are_named() {
        let response = serde_json::from_slice::<RecoveryAnswer>(
            br#"{"lost":[{"id":"b","name":"n2","address":"10.0.0.2:50002"}],"gone":[3,7],
                "begun":false,"generation":1,"left":[],
                "alone":[{"partition":"meta","node":{"id":"a","name":"n1"}},
                    {"partition":0,"node":{"id":"a","name":"n1"}}]}"#,
        );
        let lines = report_lines(&response.unwrap());
        for line in ["  n2 (10.0.0.2:50002)", "  on n1: meta, 0"] {
            assert!(lines.iter().any(|printed| printed == line), "{lines:#?}");
        }
        assert!(
            lines.iter().any(|line| line.contains("begin empty: 3, 7")),
            "{lines:#?}"
        );
    }
}
