//! `status`, `nodes`, `partitions`, `drain` and `leave`: commands about the cluster and its nodes.
//!
//! `drain` and `leave` act on the node that receives the request. The node continues by itself. The
//! command only shows the progress, and may be interrupted and repeated.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, bail};
use callboard_admin::client::AdminClient;
use callboard_admin::cluster::{
    DepartureAnswer, ListedGroup, ListedNode, ListedNodeState, ListedProblem, ListedTransfer,
    NodeTally, StatusAnswer,
};
use callboard_admin::parameters::WaitSeconds;
use callboard_admin::requests::{
    AcknowledgeProblems, DrainNode, GetStatus, LeaveCluster, ListNodes, ListPartitions,
};
use callboard_util::human;
use clap::Args;
use http::StatusCode;

use crate::backup;
use crate::context::{ClientContext, CommandScope, NodeSelector, OutputForm, ReportArgs};
use crate::laptop_status::{self, verdict};
use crate::operator_client::{ClusterApiError, OperatorClient};
use crate::table::{self, optional, print_json};

/// How long one request waits for the end of a drain. Then the command prints the progress.
pub const WAIT_SECONDS: WaitSeconds = WaitSeconds(2);
/// The delay between attempts to reach a node that has responded before.
pub const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The maximum number of consecutive failed attempts.
pub const MAX_ATTEMPTS: u32 = 20;

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Wait until the next node may be stopped, as in a rolling restart
    #[arg(long)]
    wait: bool,
    /// Fail if that takes longer
    #[arg(long, value_name = "SECONDS", default_value_t = 600, requires = "wait")]
    timeout: u32,
    #[command(flatten)]
    report: ReportArgs,
}

#[derive(Debug, Args)]
pub struct AcknowledgeArgs {
    /// The kind of the problem, as `status` prints it, such as turns-cut
    kind: String,
    /// Only this subject, as in `status --json`
    #[arg(long)]
    subject: Option<String>,
    #[command(flatten)]
    node: NodeSelector,
}

/// Takes past events off the list of problems.
pub async fn acknowledge(
    context: ClientContext<'_>,
    AcknowledgeArgs {
        kind,
        subject,
        node,
    }: AcknowledgeArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let request = AcknowledgeProblems { kind, subject };
    context.with_node(node).request(request).await?;
    writeln!(
        out,
        "Acknowledged. The problem returns if it happens again."
    )?;
    Ok(0)
}

/// Prints the status of the cluster, in a short form if it has a single storage node.
pub async fn status(
    context: ClientContext<'_>,
    args: StatusArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let ReportArgs { form, node } = args.report;
    let context = &context.with_node(node);
    if context.env.get("DAPR_HTTP_PORT").is_none() {
        // Suppress the notice about which node was chosen: the status names its cluster, and no
        // other cluster runs here.
        context.announce_node.call_once(|| ());
    }

    let response = if args.wait {
        wait_until_may_stop(context, args.timeout).await?
    } else {
        context.request(GetStatus {}).await?
    };
    if form == OutputForm::Json {
        return print_json(&response, out);
    }

    let backups = response.backups.iter().map(backup::status_line);
    let mut lines: Vec<String> = Vec::new();
    if response.nodes.storage == 1 {
        let nodes = context.request(ListNodes::default()).await?;
        lines.extend(laptop_status::lines(&response, &nodes.nodes));
        lines.extend(backups.map(|line| format!("Backup: {line}.")));
    } else {
        lines.extend(status_lines(&response));
        lines.extend(zone_line(&response));
        lines.extend(response.transfers.iter().map(transfer_line));
        lines.extend(backups.map(|line| format!("Backup      {line}")));
        lines.push(format!("{}.", verdict(&response.problems)));
    }

    for line in lines {
        writeln!(out, "{}", table::printable(&line))?;
    }
    print_problems(&response.problems, out)?;
    Ok(0)
}

/// Polls the status until a node may be stopped, and prints the reason for waiting.
///
/// Most errors are retried, because the node may still be starting.
async fn wait_until_may_stop(
    context: &ClientContext<'_>,
    timeout_seconds: u32,
) -> anyhow::Result<StatusAnswer> {
    let mut last_reason = String::new();
    let poll = async {
        loop {
            let reason = match context.request(GetStatus {}).await {
                Ok(response) => match stop_blockers(&response) {
                    Some(reason) => reason,
                    None => return Ok(response),
                },
                // Retrying cannot fix a wrong token.
                Err(error)
                    if error.has_status(StatusCode::UNAUTHORIZED)
                        || error.has_status(StatusCode::FORBIDDEN) =>
                {
                    return Err(anyhow::Error::new(error));
                }
                Err(error) => format!("{:#}", anyhow::Error::new(error)),
            };

            if reason != last_reason {
                // The line may be lost if stderr is closed.
                let _ = writeln!(std::io::stderr(), "Waiting: {reason}");
                last_reason = reason;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };

    let response = tokio::time::timeout(Duration::from_secs(timeout_seconds.into()), poll).await;
    response.ok().with_context(|| {
        format!("after {timeout_seconds} s, no node may be stopped yet: {last_reason}")
    })?
}

/// Returns why no node may be stopped, or `None` if one may.
fn stop_blockers(status: &StatusAnswer) -> Option<String> {
    if status.may_stop {
        return None;
    }
    Some(match status.problems.as_slice() {
        [] => "a node stops, or copies are moving".to_owned(),
        problems => problems
            .iter()
            .map(|problem| table::printable(&problem.what))
            .collect::<Vec<_>>()
            .join("; "),
    })
}

/// Lists the nodes of the cluster, followed by its problems.
pub async fn nodes(
    context: &ClientContext<'_>,
    form: OutputForm,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let response = context.request(ListNodes::default()).await?;
    if form == OutputForm::Json {
        return print_json(&response, out);
    }

    let titles = [
        "NAME", "ID", "STATE", "ROLE", "ZONE", "ADDRESS", "APP", "TYPES", "LEADS", "HOLDS",
        "VERSION",
    ];
    let rows: Vec<_> = response.nodes.into_iter().map(node_row).collect();
    table::print(out, &titles, &rows)?;

    writeln!(
        out,
        "\n* the node that answers. {}",
        fault_tolerance_line(response.storage_nodes, response.may_fail)
    )?;
    print_problems(&response.problems, out)?;
    Ok(0)
}

/// Lists the Raft groups: the partitions, the meta group and the registry group.
pub async fn partitions(
    context: &ClientContext<'_>,
    form: OutputForm,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let response = context.request(ListPartitions {}).await?;
    if form == OutputForm::Json {
        return print_json(&response, out);
    }

    let titles = [
        "PARTITION",
        "OWNER",
        "EPOCH",
        "LEADER",
        "VOTERS",
        "LEARNERS",
        "MOVING",
        "APPLIED",
        "LEASE",
    ];
    let groups = response
        .partitions
        .iter()
        .chain([&response.meta])
        .chain(&response.registry);
    let rows: Vec<_> = groups.map(partition_row).collect();
    table::print(out, &titles, &rows)?;

    let unresponsive: Vec<_> = response
        .silent
        .iter()
        .map(|node| node.name.as_str())
        .collect();
    if !unresponsive.is_empty() {
        writeln!(
            out,
            "\nUp, but without an answer: {}",
            table::printable(&unresponsive.join(", "))
        )?;
    }
    Ok(0)
}

/// An operation that a node performs on itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeOperation {
    Drain,
    Leave,
}

impl NodeOperation {
    async fn send(self, client: &OperatorClient) -> Result<DepartureAnswer, ClusterApiError> {
        match self {
            NodeOperation::Drain => {
                client
                    .request(DrainNode {
                        node: None,
                        wait: WAIT_SECONDS,
                    })
                    .await
            }
            NodeOperation::Leave => {
                client
                    .request(LeaveCluster {
                        node: None,
                        wait: WAIT_SECONDS,
                    })
                    .await
            }
        }
    }

    const fn success_message(self) -> &'static str {
        match self {
            NodeOperation::Drain => {
                "Drained: the node holds nothing. After a restart it takes part again."
            }
            NodeOperation::Leave => "The node has left the cluster and stops.",
        }
    }
}

/// Repeats the request until the operation is complete, and prints the progress when it changes.
pub async fn run(
    context: ClientContext<'_>,
    operation: NodeOperation,
    args: ReportArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let mut context = context.with_node(args.node);
    context.scope = CommandScope::Node;
    let client = context.client()?;

    let mut last_line = None;
    loop {
        let has_responded = last_line.is_some();
        let response = send_with_retries(&client, operation, has_responded).await?;
        if response.done {
            if args.form == OutputForm::Json {
                return print_json(&response, out);
            }
            writeln!(out, "{}", operation.success_message())?;
            return Ok(0);
        }

        let line = format_progress(&response);
        if last_line.as_ref() != Some(&line) {
            // The line may be lost if stderr is closed.
            let _ = writeln!(std::io::stderr(), "{line}");
            last_line = Some(line);
        }
    }
}

/// Sends one request. Retries if the node is busy, or is unreachable after having responded before.
async fn send_with_retries(
    client: &OperatorClient,
    operation: NodeOperation,
    has_responded: bool,
) -> anyhow::Result<DepartureAnswer> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        match operation.send(client).await {
            Err(error)
                if error.has_status(StatusCode::SERVICE_UNAVAILABLE) && attempts < MAX_ATTEMPTS => {
            }
            Err(ClusterApiError::Unanswered(_)) if has_responded && attempts < MAX_ATTEMPTS => {}
            Err(ClusterApiError::Unanswered(error)) if has_responded => {
                let hint = if operation == NodeOperation::Leave {
                    "; it may have left by now: ask another node"
                } else {
                    ""
                };
                bail!("the node no longer answers: {error:#}{hint}");
            }
            response => return Ok(response?),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

pub fn print_problems(problems: &[ListedProblem], out: &mut impl Write) -> anyhow::Result<()> {
    for problem in problems {
        let ListedProblem {
            kind,
            severity,
            what,
            advice,
            since,
            count,
            ..
        } = problem;
        let count = if *count > 0 {
            format!(", {count} in all")
        } else {
            String::new()
        };

        writeln!(out, "\nProblem: {}.", table::printable(what))?;
        writeln!(out, "  Since: {since}{count} ({kind}, {severity})")?;
        writeln!(out, "  To do: {}.", table::printable(advice))?;
        if problem.count > 0 {
            writeln!(
                out,
                "  Then:  callboard acknowledge {}",
                table::printable(kind)
            )?;
        }
    }
    Ok(())
}

fn status_lines(status: &StatusAnswer) -> Vec<String> {
    let StatusAnswer {
        name,
        cluster,
        generation,
        node,
        version,
        partitions,
        moves,
        ..
    } = status;
    let NodeTally {
        storage,
        gateways,
        enrolled,
        revoked,
        up,
        leaving,
        down,
    } = status.nodes;
    let enrolment = match (enrolled, revoked) {
        (0, _) => String::new(),
        (_, 0) => format!(" ({enrolled} enrolled)"),
        (_, _) => format!(" ({enrolled} enrolled, {revoked} of them revoked)"),
    };
    let splits = partitions
        .splitting_to
        .map(|target| format!("; splitting into {target}"))
        .unwrap_or_default();
    let owned = partitions.total.saturating_sub(partitions.unowned.len());

    vec![
        format!(
            "Cluster     {} ({}), generation {generation}",
            optional(name.as_ref()),
            optional(cluster.as_ref())
        ),
        format!("Answered by {} ({}), version {version}", node.name, node.id),
        format!(
            "Nodes       {up} up, {leaving} leaving, {down} down; storage {storage}, gateways \
             {gateways}{enrolment}"
        ),
        format!(
            "Partitions  {}, {owned} with an owner; {} moving{splits}",
            partitions.total,
            human::pluralize(moves, "group", "groups")
        ),
        format!(
            "Links       {}",
            if status.mtls {
                "encrypted (mTLS)"
            } else {
                "open"
            }
        ),
        fault_tolerance_line(storage, status.may_fail),
    ]
}

fn transfer_line(transfer: &ListedTransfer) -> String {
    let ListedTransfer {
        partition,
        from,
        to,
        ..
    } = transfer;
    let time_left = transfer
        .seconds_left
        .map(|seconds| format!(", {} left", human::seconds(seconds)))
        .unwrap_or_default();

    let line = format!(
        "partition {partition} from {} to {}: {}{time_left}",
        from.name,
        to.name,
        transfer.progress()
    );
    format!("Transfer    {}", table::printable(&line))
}

/// Returns a sentence saying that `may_fail` of the storage nodes may fail.
pub fn fault_tolerance_line(storage_nodes: usize, may_fail: usize) -> String {
    if storage_nodes == 1 {
        return "One node stores the data, so it has the only copy.".to_owned();
    }
    match may_fail {
        0 => "No storage node may fail at this moment without loss of service.".to_owned(),
        1 => "One storage node may fail at this moment without loss of service, whichever it is."
            .to_owned(),
        more => {
            format!("Any {more} storage nodes may fail at this moment without loss of service.")
        }
    }
}

/// Returns a sentence on whether a zone may fail, or `None` if the storage nodes have no zones.
fn zone_line(status: &StatusAnswer) -> Option<String> {
    let needed = status.needed_zones.as_ref()?.iter().map(String::as_str);
    let needed: Vec<_> = needed
        .map(|zone| {
            if zone.is_empty() {
                "the nodes without --zone"
            } else {
                zone
            }
        })
        .collect();

    Some(if needed.is_empty() {
        "One zone may fail at this moment without loss of service, whichever it is.".to_owned()
    } else {
        format!(
            "Not every zone may fail at this moment. The cluster needs: {}.",
            needed.join(", ")
        )
    })
}

fn node_row(node: ListedNode) -> Vec<String> {
    let mark = if node.this { "*" } else { "" };
    let state = match node.state {
        ListedNodeState::Up => "up",
        ListedNodeState::Leaving => "leaving",
        ListedNodeState::Down => "down",
    };
    let role = node.role_text();
    let app = node.app.map(|app| {
        if app.healthy {
            app.id
        } else {
            format!("{} (unhealthy)", app.id)
        }
    });

    vec![
        format!("{}{mark}", node.name),
        node.id,
        state.to_owned(),
        role,
        node.zone,
        node.address,
        app.unwrap_or_default(),
        node.types.join(", "),
        node.leads.to_string(),
        node.holds.to_string(),
        node.version.unwrap_or_default(),
    ]
}

fn partition_row(group: &ListedGroup) -> Vec<String> {
    let names_with_role = |seat: &str| {
        let replicas = group
            .replicas
            .iter()
            .filter(|replica| replica.seat.as_deref() == Some(seat));
        replicas
            .map(|replica| replica.name.as_str())
            .collect::<Vec<_>>()
            .join(", ")
    };
    let is_moving = group.settled < group.version;

    vec![
        group.partition.to_string(),
        optional(group.owner.as_ref().map(|node| &node.name)),
        optional(group.epoch),
        optional(group.leader.as_ref().map(|node| &node.name)),
        names_with_role("voter"),
        names_with_role("learner"),
        optional(is_moving.then_some("yes")),
        optional(group.applied),
        group.lease_age_ms.map(human::millis).unwrap_or_default(),
    ]
}

fn format_progress(departure: &DepartureAnswer) -> String {
    format!(
        "{} replicas left, {} of them leading",
        departure.held.max(departure.placed),
        departure.led
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer<T: serde::de::DeserializeOwned>(text: &str) -> T {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn the_status_shows_how_many_nodes_may_fail() {
        let status: StatusAnswer = answer(
            r#"{"cluster":"c1","name":"shop","generation":0,"mtls":true,"node":{"id":"a","name":"n1"},"version":"1","moves":2,
                "nodes":{"storage":3,"gateways":1,"up":3,"leaving":0,"down":1},"mayFail":1,
                "partitions":{"total":16,"unowned":[3],"withoutQuorum":[]},
                "protocol":1,"ephemeral":false,"mayStop":true,"sharedStore":false,"backups":[],"problems":[],"transfers":[]}"#,
        );
        let lines = status_lines(&status);
        assert_eq!(
            lines,
            [
                "Cluster     shop (c1), generation 0",
                "Answered by n1 (a), version 1",
                "Nodes       3 up, 0 leaving, 1 down; storage 3, gateways 1",
                "Partitions  16, 15 with an owner; 2 groups moving",
                "Links       encrypted (mTLS)",
                "One storage node may fail at this moment without loss of service, whichever it \
                 is.",
            ]
        );
        assert!(fault_tolerance_line(3, 0).starts_with("No storage node"));
    }

    #[test]
    fn the_status_says_whether_a_zone_may_fail() {
        let line = |zones: &str| {
            zone_line(&StatusAnswer {
                needed_zones: answer(zones),
                ..Default::default()
            })
        };
        assert_eq!(line("null"), None);
        assert!(line("[]").unwrap().starts_with("One zone may fail"));
        assert!(
            line(r#"["","a"]"#)
                .unwrap()
                .ends_with("needs: the nodes without --zone, a.")
        );
    }

    #[test]
    fn a_transfer_shows_its_progress_and_the_time_left() {
        let line = |rest: &str| {
            let nodes = r#""partition":3,"from":{"id":"a","name":"n1"},"to":{"id":"b","name":"n4"},"restarts":0"#;
            transfer_line(&answer(&format!("{{{nodes},{rest}}}")))
        };
        assert_eq!(
            line(r#""stage":"snapshot","done":3145728,"total":12582912,"secondsLeft":9"#),
            "Transfer    partition 3 from n1 to n4: 3.0 MiB of about 12 MiB (25 %), 9 s left"
        );
        assert!(
            line(r#""stage":"log","done":1000,"total":2000"#)
                .ends_with(": 1,000 of 2,000 log entries (50 %)")
        );
    }

    #[test]
    fn the_wait_ends_when_a_node_may_be_stopped() {
        let why = |may_stop| {
            stop_blockers(&StatusAnswer {
                may_fail: 0,
                may_stop,
                ..Default::default()
            })
        };
        assert_eq!(why(true), None, "two nodes");
        assert!(why(false).is_some());
    }

    #[test]
    fn the_answering_node_and_unhealthy_apps_are_marked() {
        let row = node_row(answer(
            r#"{"id":"a","name":"n1","zone":"","address":"h:1","role":"storage","state":"up","this":true,"sharedStore":false,
                "app":{"id":"shop","healthy":false},"types":["Cat","Dog"],"leads":5,"holds":16,"version":null}"#,
        ));
        assert_eq!(
            row,
            [
                "n1*",
                "a",
                "up",
                "storage",
                "",
                "h:1",
                "shop (unhealthy)",
                "Cat, Dog",
                "5",
                "16",
                ""
            ]
        );
    }

    #[test]
    fn a_partition_row_shows_the_voters_and_leaves_unknown_fields_empty() {
        let row = partition_row(&answer(
            r#"{"partition":3,"owner":{"id":"a","name":"n1"},"epoch":5,"leader":null,"version":2,"settled":1,
                "replicas":[{"id":"a","replica":1,"name":"n1","seat":"voter"},
                    {"id":"b","replica":2,"name":"n2","seat":"learner"},{"id":"c","replica":3,"name":"n3","seat":null}],
                "applied":null,"leaseAgeMs":12.4}"#,
        ));
        assert_eq!(row, ["3", "n1", "5", "", "n1", "n2", "yes", "", "12 ms"]);
    }

    #[test]
    fn the_progress_counts_replicas_of_the_placement_table() {
        let left = DepartureAnswer {
            held: 0,
            placed: 3,
            ..Default::default()
        };
        assert_eq!(format_progress(&left), "3 replicas left, 0 of them leading");
    }
}
