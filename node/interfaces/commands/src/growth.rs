//! `remove`, `replicas` and `partitions split`: commands that change where the replicas of a
//! running cluster are.
//!
//! The cluster carries out each change by itself. The commands only show the progress, and may be
//! interrupted and repeated.

use std::io::Write;

use anyhow::ensure;
use callboard_admin::AdminRequest;
use callboard_admin::client::AdminClient;
use callboard_admin::cluster::ReplicasAnswer;
use callboard_admin::requests::{
    GetReplicas, GetStatus, ListNodes, RemoveNode, SetReplicas, SplitPartitions,
};
use clap::{Args, Subcommand};
use http::StatusCode;

use crate::context::{ClientContext, OutputForm, ReportArgs};
use crate::node_lookup::find_dead_node;
use crate::operate::{self, MAX_ATTEMPTS, RETRY_DELAY, WAIT_SECONDS};
use crate::operator_client::ClusterApiError;
use crate::table;

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Name, id or address of the node, as `callboard nodes` shows it
    #[arg(value_name = "NODE")]
    dead: String,
    #[command(flatten)]
    report: ReportArgs,
}

#[derive(Debug, Args)]
pub struct ReplicasArgs {
    /// 1, 3, 5 or 7; without it the command shows the number
    count: Option<u32>,
    /// Agree that with one copy a lost disk loses data
    #[arg(long, requires = "count")]
    accept_one_copy: bool,
    #[command(flatten)]
    report: ReportArgs,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct PartitionsArgs {
    #[command(subcommand)]
    action: Option<PartitionAction>,
    #[command(flatten)]
    report: ReportArgs,
}

#[derive(Debug, Subcommand)]
enum PartitionAction {
    /// Double the partitions while the cluster serves; they never merge again
    ///
    /// The command waits for the last split. If you end it sooner, the splits go on.
    Split {
        /// Double them until there are so many
        #[arg(long, value_name = "N")]
        to: Option<u32>,
        #[command(flatten)]
        report: ReportArgs,
    },
}

pub async fn partitions(
    context: ClientContext<'_>,
    args: PartitionsArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let Some(PartitionAction::Split { to, report }) = args.action else {
        return operate::partitions(&context.with_node(args.report.node), args.report.form, out)
            .await;
    };

    let context = &context.with_node(report.node);
    let mut status = send_with_retries(context, &GetStatus {}).await?;
    // If a split is under way, its goal is the default. So repeating an interrupted command does
    // not double the partitions again.
    let default_count = status
        .partitions
        .splitting_to
        .unwrap_or(2 * status.partitions.total);
    let count = match to {
        Some(count) => count,
        None => u32::try_from(default_count)?,
    };
    send_with_retries(context, &SplitPartitions { count }).await?;

    let mut last_printed = String::new();
    while status.partitions.total < count as usize {
        let wait_hint = if status.nodes.down > 0 {
            "; a split may wait for a node that is down: see `callboard nodes`"
        } else {
            ""
        };
        print_progress(
            &mut last_printed,
            format!(
                "{} of {count} partitions{wait_hint}",
                status.partitions.total
            ),
        );
        tokio::time::sleep(RETRY_DELAY).await;
        status = send_with_retries(context, &GetStatus {}).await?;
    }

    let partitions = status.partitions;
    if report.form == OutputForm::Json {
        return table::print_json(&partitions, out);
    }
    print_result(context, &format!("Partitions: {}.", partitions.total), out).await
}

pub async fn remove(
    context: ClientContext<'_>,
    args: RemoveArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let context = &context.with_node(args.report.node);
    let nodes = context.request(ListNodes::default()).await?.nodes;
    let id = find_dead_node(&nodes, &args.dead)?.id.clone();
    let request = RemoveNode {
        node: id.clone().try_into()?,
        wait: WAIT_SECONDS,
    };

    let mut last_printed = String::new();
    loop {
        match send_with_retries(context, &request).await {
            Ok(progress) if progress.done => break,
            Ok(progress) => print_progress(
                &mut last_printed,
                format!("copies left to replace: {}", progress.placed),
            ),
            // The node was listed a moment ago. So another request or the cluster itself has
            // removed it.
            Err(error) if error.has_status(StatusCode::NOT_FOUND) => break,
            Err(error) => return Err(error.into()),
        }
    }

    if args.report.form == OutputForm::Json {
        return table::print_json(&serde_json::json!({ "removed": id }), out);
    }
    print_result(
        context,
        &format!("The node {} is removed from the cluster.", args.dead),
        out,
    )
    .await
}

pub async fn replicas(
    context: ClientContext<'_>,
    args: ReplicasArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let context = &context.with_node(args.report.node);
    let replication = match args.count {
        Some(count) => {
            set_replica_count(context, count, args.accept_one_copy.then_some("one-copy")).await?
        }
        None => context.request(GetReplicas {}).await?,
    };

    if args.report.form == OutputForm::Json {
        return table::print_json(&replication, out);
    }
    print_result(context, &describe(&replication), out).await
}

/// Sets the replica count, and waits until all partitions have their replicas.
async fn set_replica_count(
    context: &ClientContext<'_>,
    count: u32,
    accept: Option<&str>,
) -> anyhow::Result<ReplicasAnswer> {
    let request = SetReplicas {
        count,
        accept: accept.map(str::to_owned),
    };
    let mut replication = send_with_retries(context, &request).await?;

    let mut last_printed = String::new();
    loop {
        ensure!(
            replication.replicas == count,
            "another command has set the number of copies to {}",
            replication.replicas
        );
        if replication.changing == 0 {
            return Ok(replication);
        }

        let ReplicasAnswer {
            changing: remaining,
            partitions: total,
            ..
        } = replication;
        print_progress(
            &mut last_printed,
            format!(
                "{remaining} of {total} partitions left; they wait for nodes that are down, if any"
            ),
        );
        tokio::time::sleep(RETRY_DELAY).await;
        replication = send_with_retries(context, &GetReplicas {}).await?;
    }
}

fn describe(replication: &ReplicasAnswer) -> String {
    let ReplicasAnswer {
        replicas,
        possible,
        partitions,
        changing,
    } = *replication;

    let mut text = format!("Copies of each partition: {possible}.");
    if possible < replicas as usize {
        text.push_str(&format!(
            " There will be {replicas} when the cluster has {replicas} storage nodes."
        ));
    }
    if changing > 0 {
        text.push_str(&format!(
            " Still on their way: {changing} of {partitions} partitions."
        ));
    }
    text
}

/// Sends an idempotent request, retrying a limited number of times while the cluster is busy.
async fn send_with_retries<R>(
    context: &ClientContext<'_>,
    request: &R,
) -> Result<R::Response, ClusterApiError>
where
    R: AdminRequest<Body = ()> + Clone,
{
    let mut attempts = 0;
    loop {
        attempts += 1;
        match context.request(request.clone()).await {
            Err(error)
                if error.has_status(StatusCode::SERVICE_UNAVAILABLE) && attempts < MAX_ATTEMPTS =>
            {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            response => return response,
        }
    }
}

/// Prints the progress if it has changed.
fn print_progress(last_printed: &mut String, progress: String) {
    if *last_printed != progress {
        // The line may be lost if stderr is closed.
        let _ = writeln!(std::io::stderr(), "{progress}");
        *last_printed = progress;
    }
}

/// Prints the result, how many nodes may now fail, and the cluster's problems.
async fn print_result(
    context: &ClientContext<'_>,
    result: &str,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    writeln!(out, "{result}")?;

    let response = context.request(ListNodes::default()).await?;
    writeln!(
        out,
        "{}",
        operate::fault_tolerance_line(response.storage_nodes, response.may_fail)
    )?;
    operate::print_problems(&response.problems, out)?;
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_says_when_there_are_too_few_nodes_for_the_copies() {
        let copies = ReplicasAnswer {
            replicas: 5,
            possible: 5,
            partitions: 16,
            changing: 0,
        };
        assert_eq!(describe(&copies), "Copies of each partition: 5.");
        let few = describe(&ReplicasAnswer {
            possible: 3,
            ..copies
        });
        assert_eq!(
            few,
            "Copies of each partition: 3. There will be 5 when the cluster has 5 storage nodes."
        );
    }
}
