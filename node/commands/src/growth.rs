//! `remove` and `replicas`: commands that change where the copies of a running cluster are.
//!
//! The cluster continues by itself. The commands only show the progress, and may be interrupted and repeated.

use std::io::Write;

use anyhow::{Context, bail, ensure};
use callboard_admin::cluster::ReplicasAnswer;
use clap::Args;
use http::StatusCode;
use serde_json::{Map, Value};

use crate::client::{ApiAnswer, ApiRequest};
use crate::cluster::with_query;
use crate::context::{ClientContext, OutputForm, ReportArgs};
use crate::operate::{self, MAX_ATTEMPTS, RETRY_DELAY, WAIT_SECONDS};
use crate::table::{self, cell};

const REPLICAS: &str = "/cluster/v1/replicas";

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

pub async fn remove(context: ClientContext<'_>, args: RemoveArgs, out: &mut impl Write) -> anyhow::Result<u8> {
    let context = &context.at(args.report.node);
    let nodes = table::rows_of(&operate::get(context, "/cluster/v1/nodes").await?, "nodes");
    let (id, wait) = (id_of(&nodes, &args.dead)?, WAIT_SECONDS.to_string());
    let path = with_query("/cluster/v1/remove", &[("node", Some(id.as_str())), ("wait", Some(wait.as_str()))]);
    let mut printed = String::new();
    loop {
        let answer = ask(context, "POST", &path).await?;
        // The node was listed a moment ago. So if it is unknown, another request or the cluster itself has removed it.
        if answer.status == StatusCode::OK || (answer.status == StatusCode::NOT_FOUND && !lists(context, &id).await?) {
            break;
        }
        let left = operate::object(&answer.ok()?)?;
        tell(&mut printed, format!("copies left to replace: {}", cell(left.get("placed"))));
    }
    if args.report.form == OutputForm::Json {
        writeln!(out, "{:#}", serde_json::json!({ "removed": id }))?;
        return Ok(0);
    }
    finish(context, &format!("The node {} is removed from the cluster.", args.dead), out).await
}

/// A node of an older version also answers 404, because it does not know the request.
async fn lists(context: &ClientContext<'_>, id: &str) -> anyhow::Result<bool> {
    let nodes = table::rows_of(&operate::get(context, "/cluster/v1/nodes").await?, "nodes");
    Ok(nodes.iter().any(|node| cell(node.get("id")) == id))
}

/// The id of the node that the user means. A replacement may have the same name or address, so a node that is down
/// comes first.
fn id_of(nodes: &[Map<String, Value>], word: &str) -> anyhow::Result<String> {
    let has =
        |node: &Map<String, Value>, field: &str, text: &str| node.get(field).and_then(Value::as_str) == Some(text);
    let has_short_name = |node: &Map<String, Value>| cell(node.get("name")).split('@').next() == Some(word);
    let mut found: Vec<_> = nodes
        .iter()
        .filter(|node| has_short_name(node) || ["id", "name", "address"].iter().any(|field| has(node, field, word)))
        .collect();
    if found.iter().any(|node| has(node, "state", "down")) {
        found.retain(|node| has(node, "state", "down"));
    }
    match found.as_slice() {
        [] => bail!("the cluster has no node {word}; `callboard nodes` lists them"),
        [node] => Ok(cell(node.get("id"))),
        several => {
            let named = several.iter().map(|node| format!("{} at {}", cell(node.get("id")), cell(node.get("address"))));
            bail!("{word} names several nodes; give the id of one: {}", named.collect::<Vec<_>>().join(", "))
        }
    }
}

pub async fn replicas(context: ClientContext<'_>, args: ReplicasArgs, out: &mut impl Write) -> anyhow::Result<u8> {
    let context = &context.at(args.report.node);
    let copies = match args.count {
        Some(count) => change(context, count, args.accept_one_copy.then_some("one-copy")).await?,
        None => context.read(REPLICAS).await?,
    };
    if args.report.form == OutputForm::Json {
        writeln!(out, "{}", serde_json::to_string_pretty(&copies)?)?;
        return Ok(0);
    }
    finish(context, &describe(&copies), out).await
}

/// Sets the number, and waits until all partitions have their copies.
async fn change(context: &ClientContext<'_>, count: u32, accept: Option<&str>) -> anyhow::Result<ReplicasAnswer> {
    let path = with_query(REPLICAS, &[("count", Some(count.to_string().as_str())), ("accept", accept)]);
    let (mut answer, mut printed) = (ask(context, "PUT", &path).await?, String::new());
    loop {
        let copies: ReplicasAnswer =
            serde_json::from_slice(&answer.ok()?).context("the node's answer cannot be read")?;
        ensure!(copies.replicas == count, "another command has set the number of copies to {}", copies.replicas);
        if copies.changing == 0 {
            return Ok(copies);
        }
        let (left, all) = (copies.changing, copies.partitions);
        tell(&mut printed, format!("{left} of {all} partitions left; they wait for nodes that are down, if any"));
        tokio::time::sleep(RETRY_DELAY).await;
        answer = ask(context, "GET", REPLICAS).await?;
    }
}

fn describe(copies: &ReplicasAnswer) -> String {
    let ReplicasAnswer { replicas, possible, partitions, changing } = *copies;
    let mut text = format!("Copies of each partition: {possible}.");
    if possible < replicas as usize {
        text.push_str(&format!(" There will be {replicas} when the cluster has {replicas} storage nodes."));
    }
    if changing > 0 {
        text.push_str(&format!(" Still on their way: {changing} of {partitions} partitions."));
    }
    text
}

/// Sends a request that may be repeated. It is sent again while the cluster is busy, a limited number of times.
async fn ask(context: &ClientContext<'_>, method: &str, path: &str) -> anyhow::Result<ApiAnswer> {
    let mut attempts = 0;
    loop {
        let request = ApiRequest { method: method.to_owned(), ..ApiRequest::get(path) };
        let answer = context.endpoint()?.ask(request.token(context.token())).await?;
        attempts += 1;
        if answer.status != StatusCode::SERVICE_UNAVAILABLE || attempts >= MAX_ATTEMPTS {
            return Ok(answer);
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
async fn finish(context: &ClientContext<'_>, result: &str, out: &mut impl Write) -> anyhow::Result<u8> {
    writeln!(out, "{result}")?;
    let answer = operate::get(context, "/cluster/v1/nodes").await?;
    writeln!(out, "{}", operate::may_fail(&answer))?;
    operate::print_problems(&answer, out)?;
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_found_by_id_name_or_address_and_a_dead_one_comes_before_its_replacement() {
        let nodes: Vec<Map<String, Value>> = serde_json::from_str(
            r#"[{"id":"1","name":"a","address":"h:1","state":"up"},{"id":"2","name":"a","address":"h:2","state":"down"},
                {"id":"3","name":"b","address":"h:3","state":"down"},{"id":"4","name":"b","address":"h:4","state":"down"}]"#,
        )
        .unwrap();
        for (word, id) in [("a", "2"), ("1", "1"), ("h:4", "4")] {
            assert_eq!(id_of(&nodes, word).unwrap(), id);
        }
        assert!(id_of(&nodes, "b").unwrap_err().to_string().ends_with("3 at h:3, 4 at h:4"));
        assert!(id_of(&nodes, "c").unwrap_err().to_string().contains("no node c"));
    }

    #[test]
    fn the_answer_says_when_there_are_too_few_nodes_for_the_copies() {
        let copies = ReplicasAnswer { replicas: 5, possible: 5, partitions: 16, changing: 0 };
        assert_eq!(describe(&copies), "Copies of each partition: 5.");
        let few = describe(&ReplicasAnswer { possible: 3, ..copies });
        assert_eq!(few, "Copies of each partition: 3. There will be 5 when the cluster has 5 storage nodes.");
    }
}
