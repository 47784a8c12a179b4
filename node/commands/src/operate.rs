//! `status`, `nodes`, `partitions`, `drain` and `leave`: commands about the cluster and its nodes.
//!
//! `drain` and `leave` are about the node that gets the request. The node continues by itself. The command only shows
//! the progress, and may be interrupted and repeated.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, bail};
use callboard_admin::cluster::{BackupAge, ListedProblem, NodesAnswer};
use clap::Args;
use http::StatusCode;
use serde_json::{Map, Value};

use crate::backup;
use crate::client::{ApiEndpoint, ApiRequest};
use crate::context::{ClientContext, CommandScope, OutputForm, ReportArgs};
use crate::laptop_status::{LaptopStatus, verdict};
use crate::table::{self, cell};

/// How long one request waits for the end of a drain. Then the command prints the progress.
pub const WAIT_SECONDS: u64 = 2;
/// Pause between two attempts to reach a node that has answered before.
pub const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Most failed attempts in a row.
pub const MAX_ATTEMPTS: u32 = 20;

type JsonObject = Map<String, Value>;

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

pub async fn status(context: ClientContext<'_>, args: StatusArgs, out: &mut impl Write) -> anyhow::Result<u8> {
    let (context, form) = (&context.at(args.report.node), args.report.form);
    if context.env.get("DAPR_HTTP_PORT").is_none() {
        // The status names its cluster, and no other one runs here. So the user needs no message about the choice.
        context.told.call_once(|| ());
    }
    let answer = if args.wait {
        until_may_stop(context, args.timeout).await?
    } else {
        get(context, "/cluster/v1/status").await?
    };
    if form == OutputForm::Json {
        return json(&answer, out);
    }
    let count = |name: &str| answer.get("nodes").and_then(|nodes| nodes.get(name)?.as_u64()).unwrap_or(0);
    let backups = answer.get("backups").and_then(|list| serde_json::from_value::<Vec<BackupAge>>(list.clone()).ok());
    let backups = backups.iter().flatten().map(backup::status_line);
    let mut lines: Vec<String> = Vec::new();
    if count("storage") == 1 {
        let nodes: NodesAnswer = context.read("/cluster/v1/nodes").await?;
        let status: LaptopStatus = serde_json::from_value(Value::Object(answer.clone()))?;
        lines.extend(status.lines(&nodes.nodes));
        lines.extend(backups.map(|line| format!("Backup: {line}.")));
    } else {
        lines.extend(status_lines(&answer));
        lines.extend(zone_line(&answer));
        lines.extend(backups.map(|line| format!("Backup      {line}")));
        lines.push(format!("{}.", verdict(&problems_in(&answer)?)));
    }
    for line in lines {
        writeln!(out, "{line}")?;
    }
    print_problems(&answer, out)?;
    Ok(0)
}

/// Asks until the status allows the next stop, and prints what it waits for. The node may still be starting.
async fn until_may_stop(context: &ClientContext<'_>, seconds: u32) -> anyhow::Result<JsonObject> {
    let mut printed = String::new();
    let asking = async {
        loop {
            let request = ApiRequest::get("/cluster/v1/status").token(context.token());
            let status = match async { context.endpoint()?.ask(request).await }.await {
                // No wait mends a wrong token.
                Ok(refused) if matches!(refused.status.as_u16(), 401 | 403) => return object(&refused.ok()?),
                answer => answer.and_then(|answer| object(&answer.ok()?)),
            };
            let why = match status {
                Ok(answer) if may_stop(&answer) => return Ok(answer),
                Ok(answer) => hindrances(&answer),
                Err(error) => format!("{error:#}"),
            };
            if why != printed {
                // The line may be lost if stderr is closed.
                let _ = writeln!(std::io::stderr(), "Waiting: {why}");
                printed = why;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    let answer = tokio::time::timeout(Duration::from_secs(seconds.into()), asking).await;
    answer.ok().with_context(|| format!("after {seconds} s, no node may be stopped yet: {printed}"))?
}

/// A node of an older version only says how many nodes may fail.
fn may_stop(answer: &JsonObject) -> bool {
    let may_fail = || answer.get("mayFail").and_then(Value::as_u64) > Some(0);
    answer.get("mayStop").and_then(Value::as_bool).unwrap_or_else(may_fail)
}

fn hindrances(answer: &JsonObject) -> String {
    let problems = problems_in(answer).unwrap_or_default();
    if problems.is_empty() {
        return "a node stops, or copies are moving".to_owned();
    }
    problems.iter().map(|problem| table::printable(&problem.what)).collect::<Vec<_>>().join("; ")
}

pub async fn nodes(context: &ClientContext<'_>, form: OutputForm, out: &mut impl Write) -> anyhow::Result<u8> {
    let answer = get(context, "/cluster/v1/nodes").await?;
    if form == OutputForm::Json {
        return json(&answer, out);
    }
    let titles = ["NAME", "ID", "STATE", "ROLE", "ZONE", "ADDRESS", "APP", "TYPES", "LEADS", "HOLDS", "VERSION"];
    let rows: Vec<_> = table::rows_of(&answer, "nodes").iter().map(node_row).collect();
    table::print(out, &titles, &rows)?;
    writeln!(out, "\n* the node that answers. {}", may_fail(&answer))?;
    print_problems(&answer, out)?;
    Ok(0)
}

pub async fn partitions(context: &ClientContext<'_>, form: OutputForm, out: &mut impl Write) -> anyhow::Result<u8> {
    let answer = get(context, "/cluster/v1/partitions").await?;
    if form == OutputForm::Json {
        return json(&answer, out);
    }
    let titles = ["PARTITION", "OWNER", "EPOCH", "LEADER", "VOTERS", "LEARNERS", "MOVING", "APPLIED", "LEASE"];
    let mut rows: Vec<_> = table::rows_of(&answer, "partitions").iter().map(partition_row).collect();
    let others = ["meta", "registry"].into_iter().filter_map(|group| answer.get(group)?.as_object());
    rows.extend(others.map(partition_row));
    table::print(out, &titles, &rows)?;
    let silent = table::rows_of(&answer, "silent");
    if !silent.is_empty() {
        writeln!(out, "\nUp, but without an answer: {}", names(&silent))?;
    }
    Ok(0)
}

/// An operation of a node on itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeOperation {
    Drain,
    Leave,
}

impl NodeOperation {
    const fn path(self) -> &'static str {
        match self {
            NodeOperation::Drain => "/cluster/v1/drain",
            NodeOperation::Leave => "/cluster/v1/leave",
        }
    }

    const fn done(self) -> &'static str {
        match self {
            NodeOperation::Drain => "Drained: the node holds nothing. After a restart it takes part again.",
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
    let mut context = context.at(args.node);
    context.about = CommandScope::Node;
    let endpoint = context.endpoint()?;
    let mut printed = None;
    loop {
        let (status, answer) = step(&endpoint, operation, context.token(), printed.is_some()).await?;
        if status == StatusCode::OK {
            match args.form {
                OutputForm::Json => json(&answer, out)?,
                OutputForm::Table => writeln!(out, "{}", operation.done()).map(|()| 0)?,
            };
            return Ok(0);
        }
        let left = progress(&answer);
        if printed.as_ref() != Some(&left) {
            // The line may be lost if stderr is closed.
            let _ = writeln!(std::io::stderr(), "{left}");
            printed = Some(left);
        }
    }
}

/// Sends one request. Repeats it if the node is busy, or has answered before.
async fn step(
    endpoint: &ApiEndpoint,
    operation: NodeOperation,
    token: Option<&str>,
    begun: bool,
) -> anyhow::Result<(StatusCode, JsonObject)> {
    let mut tries = 0;
    loop {
        let request = ApiRequest {
            method: "POST".into(),
            path: format!("{}?wait={WAIT_SECONDS}", operation.path()),
            ..ApiRequest::default()
        };
        let outcome = endpoint.ask(request.token(token)).await;
        tries += 1;
        match outcome {
            Ok(answer) if answer.status == StatusCode::SERVICE_UNAVAILABLE && tries < MAX_ATTEMPTS => {}
            Ok(answer) => {
                let status = answer.status;
                return Ok((status, object(&answer.ok()?)?));
            }
            Err(error) if !begun => return Err(error),
            Err(error) if tries >= MAX_ATTEMPTS => {
                let what =
                    if operation == NodeOperation::Leave { "; it may have left by now: ask another node" } else { "" };
                bail!("the node no longer answers: {error:#}{what}");
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

pub async fn get(context: &ClientContext<'_>, path: &str) -> anyhow::Result<JsonObject> {
    context.read(path).await
}

pub fn object(body: &[u8]) -> anyhow::Result<JsonObject> {
    serde_json::from_slice(body).context("the node's answer is not JSON")
}

pub fn json(answer: &JsonObject, out: &mut impl Write) -> anyhow::Result<u8> {
    writeln!(out, "{}", serde_json::to_string_pretty(answer)?)?;
    Ok(0)
}

fn problems_in(answer: &JsonObject) -> anyhow::Result<Vec<ListedProblem>> {
    let list = answer.get("problems").cloned().unwrap_or_default();
    serde_json::from_value(list).context("the node's answer has no list of problems")
}

pub fn print_problems(answer: &JsonObject, out: &mut impl Write) -> anyhow::Result<()> {
    for ListedProblem { kind, severity, what, advice, since, count, .. } in problems_in(answer)? {
        let count = if count > 0 { format!(", {count} in all") } else { String::new() };
        writeln!(out, "\nProblem: {}.", table::printable(&what))?;
        writeln!(out, "  Since: {since}{count} ({kind}, {severity})")?;
        writeln!(out, "  To do: {}.", table::printable(&advice))?;
    }
    Ok(())
}

fn status_lines(answer: &JsonObject) -> Vec<String> {
    let at = |path: &[&str]| {
        let (first, rest) = path.split_first()?;
        rest.iter().try_fold(answer.get(*first)?, |value, name| value.get(*name))
    };
    let text = |path: &[&str]| cell(at(path));
    let unowned = at(&["partitions", "unowned"]).and_then(|list| Some(list.as_array()?.len())).unwrap_or(0);
    let total = at(&["partitions", "total"]).and_then(|total| total.as_u64()).unwrap_or(0);
    vec![
        format!("Cluster     {} ({}), generation {}", text(&["name"]), text(&["cluster"]), text(&["generation"])),
        format!("Answered by {} ({}), version {}", text(&["node", "name"]), text(&["node", "id"]), text(&["version"])),
        format!(
            "Nodes       {} up, {} leaving, {} down; storage {}, gateways {}",
            text(&["nodes", "up"]),
            text(&["nodes", "leaving"]),
            text(&["nodes", "down"]),
            text(&["nodes", "storage"]),
            text(&["nodes", "gateways"]),
        ),
        format!(
            "Partitions  {total}, {} with an owner; {} groups moving",
            total.saturating_sub(unowned as u64),
            text(&["moves"])
        ),
        format!(
            "Links       {}",
            if answer.get("mtls") == Some(&Value::Bool(true)) { "encrypted (mTLS)" } else { "open" }
        ),
        may_fail(answer),
    ]
}

pub fn may_fail(answer: &JsonObject) -> String {
    if answer.get("storageNodes") == Some(&Value::from(1)) {
        return "One node stores the data, so it has the only copy.".to_owned();
    }
    match answer.get("mayFail").and_then(Value::as_u64).unwrap_or(0) {
        0 => "No storage node may fail at this moment without loss of service.".to_owned(),
        1 => "One storage node may fail at this moment without loss of service, whichever it is.".to_owned(),
        more => format!("Any {more} storage nodes may fail at this moment without loss of service."),
    }
}

/// `None`: the storage nodes have no zones.
fn zone_line(answer: &JsonObject) -> Option<String> {
    let needed = answer.get("neededZones")?.as_array()?.iter().filter_map(Value::as_str);
    let needed: Vec<_> = needed.map(|zone| if zone.is_empty() { "the nodes without --zone" } else { zone }).collect();
    Some(match needed.is_empty() {
        true => "One zone may fail at this moment without loss of service, whichever it is.".to_owned(),
        false => format!("Not every zone may fail at this moment. The cluster needs: {}.", needed.join(", ")),
    })
}

fn node_row(node: &JsonObject) -> Vec<String> {
    let text = |name: &str| cell(node.get(name));
    let mark = if node.get("this") == Some(&Value::Bool(true)) { "*" } else { "" };
    let app = node.get("app").and_then(Value::as_object).map(|app| {
        let health = if app.get("healthy") == Some(&Value::Bool(true)) { "" } else { " (unhealthy)" };
        format!("{}{health}", cell(app.get("id")))
    });
    vec![
        format!("{}{mark}", text("name")),
        text("id"),
        text("state"),
        text("role"),
        text("zone"),
        text("address"),
        app.unwrap_or_default(),
        text("types"),
        text("leads"),
        text("holds"),
        text("version"),
    ]
}

fn partition_row(partition: &JsonObject) -> Vec<String> {
    let name = |field: &str| cell(partition.get(field).and_then(|node| node.get("name")));
    let replicas = table::rows_of(partition, "replicas");
    let seated = |seat: &str| {
        let of_seat: Vec<_> =
            replicas.iter().filter(|replica| replica.get("seat") == Some(&Value::from(seat))).cloned().collect();
        names(&of_seat)
    };
    let number = |field: &str| partition.get(field).and_then(Value::as_u64).unwrap_or(0);
    let moving = number("settled") < number("version");
    let lease = partition.get("leaseAgeMs").and_then(Value::as_f64);
    vec![
        cell(partition.get("partition")),
        name("owner"),
        cell(partition.get("epoch")),
        name("leader"),
        seated("voter"),
        seated("learner"),
        if moving { "yes".to_owned() } else { String::new() },
        cell(partition.get("applied")),
        lease.map(|lease| format!("{lease:.0} ms")).unwrap_or_default(),
    ]
}

fn names(nodes: &[JsonObject]) -> String {
    nodes.iter().map(|node| cell(node.get("name"))).collect::<Vec<_>>().join(", ")
}

fn progress(answer: &JsonObject) -> String {
    let number = |field: &str| answer.get(field).and_then(Value::as_u64).unwrap_or(0);
    format!("{} replicas left, {} of them leading", number("held").max(number("placed")), number("led"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(text: &str) -> JsonObject {
        object(text.as_bytes()).unwrap()
    }

    #[test]
    fn the_status_shows_how_many_nodes_may_fail() {
        let status = answer(
            r#"{"cluster":"c1","name":"shop","generation":0,"mtls":true,"node":{"id":"a","name":"n1"},"version":"1","moves":2,
                "nodes":{"storage":3,"gateways":1,"up":3,"leaving":0,"down":1},"mayFail":1,
                "partitions":{"total":16,"unowned":[3]}}"#,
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
                "One storage node may fail at this moment without loss of service, whichever it is.",
            ]
        );
        assert!(may_fail(&answer("{}")).starts_with("No storage node"));
    }

    #[test]
    fn the_status_says_whether_a_zone_may_fail() {
        let line = |zones: &str| zone_line(&answer(&format!(r#"{{"neededZones":{zones}}}"#)));
        assert_eq!(line("null"), None);
        assert!(line("[]").unwrap().starts_with("One zone may fail"));
        assert!(line(r#"["","a"]"#).unwrap().ends_with("needs: the nodes without --zone, a."));
    }

    #[test]
    fn the_wait_ends_when_a_node_may_be_stopped() {
        assert!(may_stop(&answer(r#"{"mayFail":0,"mayStop":true}"#)), "two nodes");
        assert!(may_stop(&answer(r#"{"mayFail":1}"#)), "an older version");
        assert!(!may_stop(&answer(r#"{"mayFail":0,"mayStop":false}"#)) && !may_stop(&answer("{}")));
    }

    #[test]
    fn the_answering_node_and_unhealthy_apps_are_marked() {
        let row = node_row(&answer(
            r#"{"id":"a","name":"n1","zone":"","address":"h:1","role":"storage","state":"up","this":true,
                "app":{"id":"shop","healthy":false},"types":["Cat","Dog"],"leads":5,"holds":16,"version":null}"#,
        ));
        assert_eq!(row, ["n1*", "a", "up", "storage", "", "h:1", "shop (unhealthy)", "Cat, Dog", "5", "16", ""]);
    }

    #[test]
    fn a_partition_row_shows_the_voters_and_leaves_unknown_fields_empty() {
        let row = partition_row(&answer(
            r#"{"partition":3,"owner":{"id":"a","name":"n1"},"epoch":5,"leader":null,"version":2,"settled":1,
                "replicas":[{"name":"n1","seat":"voter"},{"name":"n2","seat":"learner"},{"name":"n3","seat":null}],
                "applied":null,"leaseAgeMs":12.4}"#,
        ));
        assert_eq!(row, ["3", "n1", "5", "", "n1", "n2", "yes", "", "12 ms"]);
    }

    #[test]
    fn the_progress_counts_replicas_of_the_placement_table() {
        assert_eq!(progress(&answer(r#"{"held":0,"placed":3,"led":0}"#)), "3 replicas left, 0 of them leading");
    }
}
