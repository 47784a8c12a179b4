//! `calls`: lists the running turns and deliveries, the calls that wait for them, and deadlocks. A
//! *delivery* is a request that an app handles outside an actor, such as an event.

use std::io::Write;

use callboard_admin::calls::{
    CallCycle, CallSummary, CycleCertainty, DeliveryLine, RunningCalls, RunningTurn,
};
use callboard_admin::client::AdminClient;
use callboard_admin::cluster::NodesAnswer;
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{ListActivations, ListCalls, ListNodes};
use callboard_util::human;
use clap::Args;

use crate::context::{ClientContext, OutputForm, ReportArgs};
use crate::paging::{RowRange, fetch_pages};
use crate::table;

pub const TURN_TITLES: [&str; 6] = ["ACTOR", "METHOD", "HOST", "AGE", "WAITING", "NEXT"];
pub const DELIVERY_TITLES: [&str; 6] = ["APP", "HANDLES", "NAME", "HOST", "AGE", "FROM"];

#[derive(Debug, Args)]
pub struct CallsArgs {
    /// Only this namespace; without it all
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Only actors of this type
    #[arg(long = "type", value_name = "TYPE")]
    actor_type: Option<String>,
    /// List all actors that apps have in memory, also those at rest
    #[arg(long)]
    active: bool,
    /// At most this many
    #[arg(long, value_name = "N", default_value_t = 100,
          value_parser = clap::value_parser!(u64).range(1..=1_000))]
    limit: u64,
    #[command(flatten)]
    report: ReportArgs,
}

pub async fn run(
    context: ClientContext<'_>,
    args: CallsArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let CallsArgs {
        namespace,
        actor_type,
        active,
        limit,
        report: ReportArgs { form, node },
    } = args;
    let context = &context.with_node(node);
    let limit = PageLimit(limit.try_into()?);

    if active {
        let request = ListActivations {
            namespace,
            actor_type,
            limit,
            ..Default::default()
        };
        return list_activations(context, request, form, out).await;
    }

    let calls = context
        .request(ListCalls {
            namespace,
            actor_type,
            limit,
        })
        .await?;
    if form == OutputForm::Json {
        return table::print_json(&calls, out);
    }

    let nodes = context.request(ListNodes::default()).await?;
    if !calls.turns.is_empty() {
        table::print(out, &TURN_TITLES, &turn_rows(&calls, &nodes))?;
        writeln!(out)?;
    }
    if !calls.deliveries.is_empty() {
        table::print(out, &DELIVERY_TITLES, &delivery_rows(&calls))?;
        writeln!(out)?;
    }

    writeln!(out, "{}", summary_line(&calls))?;
    let cycles = calls.cycles.iter().map(cycle_line);
    for line in cycles.chain(unresponsive_line(&calls.silent, &nodes)) {
        writeln!(out, "{line}")?;
    }
    Ok(0)
}

async fn list_activations(
    context: &ClientContext<'_>,
    request: ListActivations,
    form: OutputForm,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let range = RowRange::first(request.limit.0);
    let pages = fetch_pages(context, request, &range).await?;
    if form == OutputForm::Json {
        return table::print_json(&pages.rows, out);
    }

    let nodes = context.request(ListNodes::default()).await?;
    let rows = pages.rows.into_iter().map(|actor| {
        [
            actor_name(&actor.namespace, &actor.actor_type, &actor.actor_id),
            actor
                .host
                .map(|host| node_name(&host, &nodes))
                .unwrap_or_default(),
            actor.method.unwrap_or_default(),
            format!("{} ago", human::millis(actor.last_turn_ms as f64)),
            actor.waiting.to_string(),
        ]
    });

    table::print_or_none(
        out,
        &["ACTOR", "HOST", "RUNS", "LAST TURN", "WAITING"],
        rows,
    )?;
    if let Some(line) = unresponsive_line(&pages.first_response.unwrap_or_default().silent, &nodes)
    {
        writeln!(out, "{line}")?;
    }
    Ok(0)
}

/// Builds the rows for [`TURN_TITLES`].
pub fn turn_rows(calls: &RunningCalls, nodes: &NodesAnswer) -> Vec<Vec<String>> {
    let describe_waiter = |call: &CallSummary| {
        let caller = call
            .caller
            .as_ref()
            .map(|app| format!(" from {app}"))
            .unwrap_or_default();
        format!(
            "{}{caller}, for {}",
            call.method,
            human::millis(call.age_ms as f64)
        )
    };

    let row = |turn: &RunningTurn| {
        let RunningTurn {
            call,
            host,
            waiting,
            waiters,
            ..
        } = turn;
        vec![
            actor_name(&call.namespace, &call.actor_type, &call.actor_id),
            call.method.clone(),
            host.as_ref()
                .map(|host| node_name(host, nodes))
                .unwrap_or_default(),
            human::millis(call.age_ms as f64),
            waiting.to_string(),
            waiters.first().map(describe_waiter).unwrap_or_default(),
        ]
    };
    calls.turns.iter().map(row).collect()
}

/// Builds the rows for [`DELIVERY_TITLES`].
pub fn delivery_rows(calls: &RunningCalls) -> Vec<Vec<String>> {
    let row = |line: &DeliveryLine| {
        vec![
            qualified_name(&line.namespace, &line.app),
            line.kind.clone(),
            line.name.clone(),
            line.host.clone(),
            human::millis(line.age_ms as f64),
            line.caller.clone().unwrap_or_default(),
        ]
    };
    calls.deliveries.iter().map(row).collect()
}

/// Formats the numbers of running turns, running deliveries and waiting calls.
pub fn summary_line(calls: &RunningCalls) -> String {
    let turns = human::pluralize(
        calls.running.saturating_sub(calls.delivering),
        "turn runs",
        "turns run",
    );
    let running = match calls.delivering {
        0 => turns,
        count => format!(
            "{turns}, {}",
            human::pluralize(count, "delivery runs", "deliveries run")
        ),
    };

    format!(
        "{running}, and {}.",
        human::pluralize(calls.waiting, "call waits", "calls wait")
    )
}

pub fn cycle_line(cycle: &CallCycle) -> String {
    let kind = match cycle.certainty {
        CycleCertainty::Certain => "Deadlock",
        CycleCertainty::Suspected => "Suspected deadlock",
    };
    format!(
        "{kind}, for {}: {}",
        human::millis(cycle.age_ms as f64),
        table::printable(&cycle.text)
    )
}

/// Formats a line that names the nodes whose data is missing from a response, if there are any.
/// `unresponsive` holds node ids or names.
pub fn unresponsive_line(unresponsive: &[String], nodes: &NodesAnswer) -> Option<String> {
    let names: Vec<_> = unresponsive
        .iter()
        .map(|node| table::printable(&node_name(node, nodes)))
        .collect();
    if names.is_empty() {
        return None;
    }
    Some(format!(
        "This lacks the nodes that have not answered: {}.",
        names.join(", ")
    ))
}

fn node_name(id: &str, nodes: &NodesAnswer) -> String {
    nodes
        .nodes
        .iter()
        .find(|node| node.id == id)
        .map_or(id, |node| node.name.as_str())
        .to_owned()
}

fn actor_name(namespace: &str, actor_type: &str, id: &str) -> String {
    qualified_name(namespace, &format!("{actor_type}/{id}"))
}

/// Prefixes a name with its namespace, unless that is the default one.
pub fn qualified_name(namespace: &str, name: &str) -> String {
    if matches!(namespace, "" | "default") {
        name.to_owned()
    } else {
        format!("{namespace}: {name}")
    }
}

#[cfg(test)]
mod tests {
    use callboard_admin::cluster::ListedNode;

    use super::*;

    #[test]
    fn a_row_names_the_host_and_the_first_call_that_waits() {
        let call = |method: &str, age_ms| CallSummary {
            namespace: "default".into(),
            actor_type: "Account".into(),
            actor_id: "a".into(),
            method: method.into(),
            caller: Some("bank".into()),
            age_ms,
            ..CallSummary::default()
        };
        let turn = RunningTurn {
            call: call("transfer", 3_200),
            host: Some("7".into()),
            waiting: 2,
            waiters: vec![call("balance", 40)],
            ..RunningTurn::default()
        };
        let calls = RunningCalls {
            turns: vec![turn],
            running: 1,
            waiting: 2,
            ..RunningCalls::default()
        };
        let nodes = NodesAnswer {
            nodes: vec![ListedNode {
                id: "7".into(),
                name: "n1".into(),
                ..ListedNode::default()
            }],
            ..NodesAnswer::default()
        };
        let expected = [
            "Account/a",
            "transfer",
            "n1",
            "3.2 s",
            "2",
            "balance from bank, for 40 ms",
        ];
        assert_eq!(turn_rows(&calls, &nodes), [expected]);
        assert_eq!(summary_line(&calls), "1 turn runs, and 2 calls wait.");
    }

    #[test]
    fn the_id_of_an_actor_in_a_cycle_cannot_control_the_terminal() {
        let text = "A/\x1b[2J.x -> A/\x1b[2J.y".to_owned();
        let cycle = CallCycle {
            certainty: CycleCertainty::Certain,
            text,
            calls: Vec::new(),
            age_ms: 1_000,
        };
        assert_eq!(
            cycle_line(&cycle),
            "Deadlock, for 1.0 s: A/ [2J.x -> A/ [2J.y"
        );
    }
}
