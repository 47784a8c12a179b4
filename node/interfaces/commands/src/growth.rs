//! `remove`, `replicas` and `partitions split`: commands that change where the copies of a running
//! cluster are.
//!
//! The cluster continues by itself. The commands only show the progress, and may be interrupted and
//! repeated.

use std::io::Write;

use anyhow::{bail, ensure};
use callboard_admin::AdminRequest;
use callboard_admin::client::AdminClient;
use callboard_admin::cluster::{ListedNode, ListedNodeState, ReplicasAnswer};
use callboard_admin::requests::{
    GetReplicas, GetStatus, ListNodes, RemoveNode, SetReplicas, SplitPartitions,
};
use clap::{Args, Subcommand};
use http::StatusCode;

use crate::context::{ClientContext, OutputForm, ReportArgs};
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
        return operate::partitions(&context.at(args.report.node), args.report.form, out).await;
    };
    let context = &context.at(report.node);
    let mut status = ask(context, &GetStatus {}).await?;
    // A repeat of an interrupted command waits for the same number.
    let next = status
        .partitions
        .splitting_to
        .unwrap_or(2 * status.partitions.total);
    let count = to.map_or_else(|| u32::try_from(next), Ok)?;
    ask(context, &SplitPartitions { count }).await?;
    let mut printed = String::new();
    while status.partitions.total < count as usize {
        let waits = if status.nodes.down > 0 {
            "; a split may wait for a node that is down: see `callboard nodes`"
        } else {
            ""
        };
        tell(
            &mut printed,
            format!("{} of {count} partitions{waits}", status.partitions.total),
        );
        tokio::time::sleep(RETRY_DELAY).await;
        status = ask(context, &GetStatus {}).await?;
    }
    let tally = status.partitions;
    if report.form == OutputForm::Json {
        return table::json(&tally, out);
    }
    finish(context, &format!("Partitions: {}.", tally.total), out).await
}

pub async fn remove(
    context: ClientContext<'_>,
    args: RemoveArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let context = &context.at(args.report.node);
    let id = id_of(&context.ask(ListNodes::default()).await?.nodes, &args.dead)?;
    let request = RemoveNode {
        node: id.clone().try_into()?,
        wait: WAIT_SECONDS,
    };
    let mut printed = String::new();
    loop {
        match ask(context, &request).await {
            Ok(left) if left.done => break,
            Ok(left) => tell(
                &mut printed,
                format!("copies left to replace: {}", left.placed),
            ),
            // The node was listed a moment ago. So another request or the cluster itself has
            // removed it.
            Err(error) if error.has_status(StatusCode::NOT_FOUND) => break,
            Err(error) => return Err(error.into()),
        }
    }
    if args.report.form == OutputForm::Json {
        return table::json(&serde_json::json!({ "removed": id }), out);
    }
    finish(
        context,
        &format!("The node {} is removed from the cluster.", args.dead),
        out,
    )
    .await
}

/// The id of the node that the user means. A replacement may have the same name or address, so a
/// node that is down comes first.
fn id_of(nodes: &[ListedNode], word: &str) -> anyhow::Result<String> {
    let is_named = |node: &ListedNode| {
        node.id == word
            || node.name == word
            || node.address == word
            || node.name.split('@').next() == Some(word)
    };
    let mut found: Vec<_> = nodes.iter().filter(|node| is_named(node)).collect();
    if found.iter().any(|node| node.state == ListedNodeState::Down) {
        found.retain(|node| node.state == ListedNodeState::Down);
    }
    match found.as_slice() {
        [] => bail!("the cluster has no node {word}; `callboard nodes` lists them"),
        [node] => Ok(node.id.clone()),
        several => {
            let named = several
                .iter()
                .map(|node| format!("{} at {}", node.id, node.address));
            bail!(
                "{word} names several nodes; give the id of one: {}",
                named.collect::<Vec<_>>().join(", ")
            )
        }
    }
}

pub async fn replicas(
    context: ClientContext<'_>,
    args: ReplicasArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let context = &context.at(args.report.node);
    let copies = match args.count {
        Some(count) => change(context, count, args.accept_one_copy.then_some("one-copy")).await?,
        None => context.ask(GetReplicas {}).await?,
    };
    if args.report.form == OutputForm::Json {
        return table::json(&copies, out);
    }
    finish(context, &describe(&copies), out).await
}

/// Sets the number, and waits until all partitions have their copies.
async fn change(
    context: &ClientContext<'_>,
    count: u32,
    accept: Option<&str>,
) -> anyhow::Result<ReplicasAnswer> {
    let mut copies = ask(
        context,
        &SetReplicas {
            count,
            accept: accept.map(str::to_owned),
        },
    )
    .await?;
    let mut printed = String::new();
    loop {
        ensure!(
            copies.replicas == count,
            "another command has set the number of copies to {}",
            copies.replicas
        );
        if copies.changing == 0 {
            return Ok(copies);
        }
        let ReplicasAnswer {
            changing: left,
            partitions: all,
            ..
        } = copies;
        tell(
            &mut printed,
            format!("{left} of {all} partitions left; they wait for nodes that are down, if any"),
        );
        tokio::time::sleep(RETRY_DELAY).await;
        copies = ask(context, &GetReplicas {}).await?;
    }
}

fn describe(copies: &ReplicasAnswer) -> String {
    let ReplicasAnswer {
        replicas,
        possible,
        partitions,
        changing,
    } = *copies;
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

/// Sends a request that may be repeated. It is sent again while the cluster is busy, a limited
/// number of times.
async fn ask<R>(context: &ClientContext<'_>, request: &R) -> Result<R::Response, ClusterApiError>
where
    R: AdminRequest<Body = ()> + Clone,
{
    let mut attempts = 0;
    loop {
        attempts += 1;
        match context.ask(request.clone()).await {
            Err(error)
                if error.has_status(StatusCode::SERVICE_UNAVAILABLE) && attempts < MAX_ATTEMPTS => {
            }
            answer => return answer,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Prints the progress if it has changed.
fn tell(printed: &mut String, progress: String) {
    if *printed != progress {
        // The line may be lost if stderr is closed.
        let _ = writeln!(std::io::stderr(), "{progress}");
        *printed = progress;
    }
}

/// Prints the result, and what may fail from now on.
async fn finish(
    context: &ClientContext<'_>,
    result: &str,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    writeln!(out, "{result}")?;
    let answer = context.ask(ListNodes::default()).await?;
    writeln!(
        out,
        "{}",
        operate::may_fail(answer.storage_nodes, answer.may_fail)
    )?;
    operate::print_problems(&answer.problems, out)?;
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_found_by_id_name_or_address_and_a_dead_one_comes_before_its_replacement() {
        use ListedNodeState::{Down, Up};
        let node = |id: u8, name: &str, state| ListedNode {
            id: id.to_string(),
            name: name.to_owned(),
            address: format!("h:{id}"),
            state,
            ..ListedNode::default()
        };
        let nodes = [
            node(1, "a", Up),
            node(2, "a", Down),
            node(3, "b", Down),
            node(4, "b", Down),
        ];
        for (word, id) in [("a", "2"), ("1", "1"), ("h:4", "4")] {
            assert_eq!(id_of(&nodes, word).unwrap(), id);
        }
        assert!(
            id_of(&nodes, "b")
                .unwrap_err()
                .to_string()
                .ends_with("3 at h:3, 4 at h:4")
        );
        assert!(
            id_of(&nodes, "c")
                .unwrap_err()
                .to_string()
                .contains("no node c")
        );
    }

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
