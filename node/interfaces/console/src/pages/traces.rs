//! The console's trace pages: the list of slow and failed calls, and the steps of one call across
//! all nodes.
//!
//! A *step* is one timed part of a call on one node. It is a *guess* if it had no trace context,
//! and was assigned to a turn only because it came in while that turn ran.

use std::collections::BTreeSet;

use callboard_admin::client::AdminClient;
use callboard_admin::cluster::{ListedNodeRole, NodesAnswer};
use callboard_admin::parameters::NotableKind;
use callboard_admin::requests::{GetTrace, ListNodes, ListTraces};
use callboard_admin::stats::{NotableCalls, Waterfall, WaterfallStep};
use callboard_util::human;
use futures_util::future::join;
use http::StatusCode;

use super::cluster::COLOUR_COUNT;
use super::parts::{MAX_CELL_CHARS, namespace_label, render_result, unresponsive_notice};
use crate::drawings::bar;
use crate::view::{
    ActionForm, ConsolePage, DataTable, Markup, Tone, badge, empty, facts, inline, link, panel,
    plain, tabs,
};
use crate::visit::{PageVisit, relative_time, url};

/// The maximum indentation level of a step.
const MAX_DEPTH: usize = 12;
/// The mailbox wait below which a step is hidden by default, because it explains nothing.
const SHORT_WAIT_MS: f64 = 1.0;
/// The prefix that Dapr adds to an error that the app returned.
const ERROR_PREAMBLE: &str = "error invoke actor method: error from actor service: ";

pub async fn list_page(visit: &PageVisit) -> ConsolePage {
    let only = visit.query.get("only");
    let kind = match only {
        "failed" => Some(NotableKind::Failed),
        "slow" => Some(NotableKind::Slow),
        _ => None,
    };
    let calls = visit
        .request(ListTraces {
            only: kind,
            ..ListTraces::default()
        })
        .await;

    let views = [("All", ""), ("Failed", "failed"), ("Slow", "slow")];
    let slow = calls.as_ref().map(|calls| {
        format!(
            " A call is slow from {}.",
            human::millis(calls.slow_ms as f64)
        )
    });

    ConsolePage::new("traces", "/traces", "Slow and failed calls")
        .lead(format!(
            "Those of the last 15 minutes, or a sample if there are many.{}",
            slow.unwrap_or_default()
        ))
        .tools(tabs(views.map(|(label, view)| {
            (label, url("/traces", &[("only", view)]), view == only)
        })))
        .with(
            calls
                .as_ref()
                .map(|calls| unresponsive_notice(&calls.silent))
                .unwrap_or_default(),
        )
        .with(
            panel("filter", "").body(
                ActionForm::filter("/trace", Vec::new(), "Open")
                    .field(
                        "id",
                        "Trace id, or a traceparent",
                        "",
                        "from the header of a response",
                    )
                    .required()
                    .into_markup(),
            ),
        )
        .with(panel("traces", "").body(render_result(&calls, call_table)))
}

fn call_table(calls: &NotableCalls) -> Markup {
    let mut table = DataTable::new(&["Call", "*Result", "Came in at", ">Took", ">When"]);
    for call in &calls.calls {
        let result = match &call.error {
            Some(error) => badge(Tone::Bad, "failed").and(inline(
                "dim",
                human::ellipsize(strip_error_preamble(error), 2 * MAX_CELL_CHARS),
            )),
            None => badge(Tone::Warn, "slow"),
        };
        let name = link(
            "mono",
            &call.name,
            url("/trace", &[("id", call.trace.as_str())]),
        );
        let took = plain(human::millis(call.took_ms));
        let cells = [
            name.note(namespace_label(&call.namespace)),
            result,
            plain(&call.node),
            took,
            relative_time(&call.at),
        ];
        table.row(&call.trace, Tone::Plain, cells);
    }

    table.render_or_placeholder(
        "No such call in the last 15 minutes",
        "The nodes keep them by themselves. You need no collector.",
    )
}

/// Builds the page of one trace. The page does not refresh, so it stays visible after the nodes
/// drop the trace.
pub async fn page(visit: &PageVisit) -> ConsolePage {
    let id = visit.query.get("id");
    let trace = visit.request(GetTrace {
        trace: id.to_owned(),
    });
    let (trace, nodes) = join(trace, visit.request(ListNodes::default())).await;

    let first = trace.as_ref().ok().and_then(|trace| trace.steps.first());
    let title = first.map_or("Trace", |step| step.name.as_str());
    let page = ConsolePage::new("trace", "/traces", title)
        .lead(format!("Trace {id}"))
        .without_refresh();

    match &trace {
        Ok(trace) => page
            .with(unresponsive_notice(&trace.silent))
            .with(waterfall(visit, trace, &nodes.unwrap_or_default())),
        Err(refusal) if refusal.status == StatusCode::NOT_FOUND => {
            let hint = "The nodes keep slow and failed calls for 15 minutes, and other calls \
                        only for a moment.";
            page.with(panel("waterfall", "").body(empty("No node has this trace any more", hint)))
        }
        Err(refusal) => page.with(refusal.notice()),
    }
}

/// Renders the summary of a trace and the timeline of its steps.
fn waterfall(visit: &PageVisit, trace: &Waterfall, nodes: &NodesAnswer) -> Markup {
    let id = visit.query.get("id");
    let shows_all = visit.query.get("steps") == "all";
    let steps = if shows_all {
        trace.steps.iter().collect()
    } else {
        main_steps(&trace.steps)
    };
    let total_ms = steps
        .iter()
        .map(|step| step.start_ms + step.took_ms)
        .fold(0.0, f64::max);
    let involved_nodes: BTreeSet<&str> = steps.iter().map(|step| step.node.as_str()).collect();

    // Storage nodes come first, so they have the colours that they have on the cluster page.
    let storage = nodes
        .nodes
        .iter()
        .filter(|node| node.role == ListedNodeRole::Storage);
    let colour_order: Vec<&str> = storage
        .map(|node| node.name.as_str())
        .chain(involved_nodes.iter().copied())
        .collect();
    let table = step_table(&steps, &colour_order, total_ms);

    // The first 19 characters of an RFC 3339 time are `YYYY-MM-DDThh:mm:ss`.
    let time = trace.at.get(..19).map_or_else(
        || trace.at.clone(),
        |time| format!("{} UTC", time.replace('T', " ")),
    );
    let summary = facts(vec![
        (
            "Result",
            if trace.failed {
                badge(Tone::Bad, "a step has failed")
            } else {
                badge(Tone::Good, "no error")
            },
        ),
        ("Took", plain(human::millis(total_ms))),
        ("Began", plain(time)),
        ("Nodes", plain(involved_nodes.len())),
    ]);

    let show_all = if steps.len() < trace.steps.len() {
        let href = url("/trace", &[("id", id), ("steps", "all")]);
        link("", format!("Show all {} steps", trace.steps.len()), href)
    } else {
        Markup::default()
    };
    let hint = if trace.truncated {
        "the trace had more steps than the nodes keep"
    } else {
        ""
    };
    let steps_panel = panel("waterfall", "Steps").hint(hint).tools(show_all);
    panel("summary", "")
        .body(summary)
        .and(steps_panel.body(table.render_or_placeholder("No steps", "")))
}

/// Builds one row per step. A node's position in `colour_order` selects its colour.
fn step_table(steps: &[&WaterfallStep], colour_order: &[&str], total_ms: f64) -> DataTable {
    let mut table = DataTable::new(&["Step", "Node", "*Time", ">Took"]);
    for (index, step) in steps.iter().enumerate() {
        let position = colour_order.iter().position(|name| *name == step.node);
        let colour = format!("n{}", position.unwrap_or(0) % COLOUR_COUNT);

        let mut name = inline("dim nowrap", kind_label(step)).and(inline("mono", &step.name));
        name = name.note(if step.guessed {
            "a guess: it came in while the turn above ran"
        } else {
            ""
        });
        if let Some(error) = &step.error {
            name = name.and(inline("note bad", strip_error_preamble(error)));
        }
        for _ in 0..step.depth.min(MAX_DEPTH) {
            name = name.within("indent");
        }

        let class = match &step.error {
            Some(_) => "bad".to_owned(),
            None if step.kind == "mailbox" => format!("{colour} waits"),
            None => colour.clone(),
        };
        let time = bar(&class, step.start_ms, step.took_ms, total_ms);
        let node = inline(&format!("swatch {colour}"), &step.node);
        table.row(
            index,
            Tone::Plain,
            [name, node, time, plain(human::millis(step.took_ms))],
        );
    }

    table
}

/// Returns the steps without short mailbox waits and guesses that are probably wrong.
///
/// A guess is probably wrong if the turn above it passed its trace context to another call. Such an
/// app passes the context to all its calls, so the guessed call came from a different client.
fn main_steps(steps: &[WaterfallStep]) -> Vec<&WaterfallStep> {
    let has_certain_sibling = |index: usize| {
        let depth = steps[index].depth;
        let before = steps[..index]
            .iter()
            .rev()
            .take_while(|other| other.depth >= depth);
        let mut family = before.chain(
            steps[index..]
                .iter()
                .take_while(|other| other.depth >= depth),
        );
        family.any(|other| {
            other.depth == depth
                && !other.guessed
                && matches!(other.kind.as_str(), "call" | "invoke")
        })
    };

    let mut visible = Vec::new();
    // The depth of the hidden step whose descendants are being skipped.
    let mut hidden_depth = None;
    for (index, step) in steps.iter().enumerate() {
        if hidden_depth.is_some_and(|depth| step.depth > depth) {
            continue;
        }

        let is_short_wait =
            step.kind == "mailbox" && step.took_ms < SHORT_WAIT_MS && step.error.is_none();
        let is_hidden =
            step.depth > 0 && (is_short_wait || (step.guessed && has_certain_sibling(index)));
        hidden_depth = is_hidden.then_some(step.depth);
        if !is_hidden {
            visible.push(step);
        }
    }

    visible
}

fn strip_error_preamble(error: &str) -> &str {
    error.strip_prefix(ERROR_PREAMBLE).unwrap_or(error)
}

fn kind_label(step: &WaterfallStep) -> &str {
    match step.kind.as_str() {
        "mailbox" => "waits for",
        "write" => "saves",
        "app" => "in the app",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guess_is_left_out_if_its_turn_passes_the_context_on() {
        let steps = [
            (0, "call", "a"),
            (1, "mailbox", "a"),
            (1, "turn", "a"),
            (2, "call", "b?"),
            (3, "turn", "b"),
            (2, "call", "c"),
            (3, "turn", "c"),
            (4, "write", "c"),
            (4, "call", "d?"),
        ];
        let steps = steps.map(|(depth, kind, name)| {
            let (kind, guessed) = (kind.to_owned(), name.ends_with('?'));
            WaterfallStep {
                depth,
                kind,
                name: name.to_owned(),
                guessed,
                ..WaterfallStep::default()
            }
        });
        let kept: Vec<String> = main_steps(&steps)
            .iter()
            .map(|step| format!("{} {}", step.kind, step.name))
            .collect();
        assert_eq!(
            kept,
            ["call a", "turn a", "call c", "turn c", "write c", "call d?"]
        );
    }
}
