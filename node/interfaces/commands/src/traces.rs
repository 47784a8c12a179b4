//! `traces`: lists slow and failed calls, or prints the steps of one trace on all nodes.

use std::io::Write;

use callboard_admin::client::AdminClient;
use callboard_admin::cluster::NodesAnswer;
use callboard_admin::parameters::{NotableKind, PageLimit};
use callboard_admin::requests::{GetTrace, ListTraces};
use callboard_admin::stats::{NotableCalls, Waterfall};
use callboard_util::human;
use clap::Args;

use crate::calls::{qualified_name, unresponsive_line};
use crate::context::{ClientContext, OutputForm, ReportArgs};
use crate::table;

/// Wide enough for the whole error of a step.
const MAX_CELL_WIDTH: usize = 400;

#[derive(Debug, Args)]
pub struct TracesArgs {
    /// Show the steps of this trace: its id, or the traceparent header of a response
    #[arg(conflicts_with_all = ["failed", "slow", "namespace", "limit"])]
    id: Option<String>,
    /// Only calls that have failed
    #[arg(long, conflicts_with = "slow")]
    failed: bool,
    /// Only calls that were slow
    #[arg(long)]
    slow: bool,
    /// Only this namespace; without it all
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// At most this many
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    limit: u16,
    #[command(flatten)]
    report: ReportArgs,
}

pub async fn run(
    context: ClientContext<'_>,
    args: TracesArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let ReportArgs { form, node } = args.report;
    let context = context.with_node(node);

    let silent = if let Some(trace) = args.id {
        let trace = context.request(GetTrace { trace }).await?;
        if form == OutputForm::Json {
            return table::print_json(&trace, out);
        }
        print_steps(&trace, out)?;
        trace.silent
    } else {
        let failed = args.failed.then_some(NotableKind::Failed);
        let request = ListTraces {
            namespace: args.namespace,
            actor_type: None,
            only: failed.or(args.slow.then_some(NotableKind::Slow)),
            limit: PageLimit(args.limit.into()),
        };
        let calls = context.request(request).await?;
        if form == OutputForm::Json {
            return table::print_json(&calls, out);
        }
        print_calls(&calls, out)?;
        calls.silent
    };

    // These responses name nodes by name, so no list is needed to translate ids.
    if let Some(line) = unresponsive_line(&silent, &NodesAnswer::default()) {
        writeln!(out, "{line}")?;
    }
    Ok(0)
}

fn print_calls(calls: &NotableCalls, out: &mut impl Write) -> anyhow::Result<()> {
    let rows = calls.calls.iter().map(|call| {
        vec![
            call.trace.clone(),
            call.at.clone(),
            qualified_name(&call.namespace, &call.name),
            call.node.clone(),
            human::millis(call.took_ms),
            call.error.clone().unwrap_or_default(),
        ]
    });
    if calls.calls.is_empty() {
        return Ok(writeln!(out, "No such call in the last 15 minutes.")?);
    }

    let titles = ["TRACE", "BEGAN", "CALL", "NODE", "TOOK", "ERROR"];
    Ok(table::print_with_max_width(
        out,
        &titles,
        &Vec::from_iter(rows),
        MAX_CELL_WIDTH,
    )?)
}

fn print_steps(trace: &Waterfall, out: &mut impl Write) -> anyhow::Result<()> {
    let result = if trace.failed {
        "a step has failed"
    } else {
        "no error"
    };
    let took = human::millis(trace.took_ms);
    writeln!(
        out,
        "Trace {} began at {}, and took {took}: {result}.\n",
        trace.trace, trace.at
    )?;

    let rows = trace.steps.iter().map(|step| {
        let guess = if step.guessed { " (a guess)" } else { "" };
        vec![
            human::millis(step.start_ms),
            human::millis(step.took_ms),
            step.node.clone(),
            format!(
                "{}{} {}{guess}",
                "  ".repeat(step.depth),
                step.kind,
                step.name
            ),
            step.error.clone().unwrap_or_default(),
        ]
    });
    let titles = ["AFTER", "TOOK", "NODE", "STEP", "ERROR"];
    table::print_with_max_width(out, &titles, &Vec::from_iter(rows), MAX_CELL_WIDTH)?;
    if trace.truncated {
        writeln!(out, "The trace had more steps than the nodes keep.")?;
    }
    Ok(())
}
