//! The page of running calls: turns and deliveries in progress, the calls queued behind them, and
//! deadlocks. A *delivery* is an event or a job that an app handles, and a *cycle* is a ring of
//! calls that wait for each other.

use callboard_admin::calls::{
    CallCycle, CallSummary, CycleCertainty, DeliveryLine, RunningCalls, RunningTurn,
};
use callboard_admin::client::AdminClient;
use callboard_admin::requests::ListCalls;
use callboard_util::human;

use super::parts::{
    MAX_CELL_CHARS, actor_link, app_url, namespace_label, render_result, row_key,
    unresponsive_notice,
};
use crate::view::{
    ConsolePage, DataTable, Markup, Tone, badge, dash, inline, link, notice, panel, plain,
};
use crate::visit::{PageVisit, url};

/// The maximum number of waiting calls listed in a turn's row.
const MAX_LISTED_WAITERS: usize = 3;

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let calls = visit.request(ListCalls::default()).await;
    let render_calls =
        |render: fn(&RunningCalls) -> Markup| calls.as_ref().map(render).unwrap_or_default();

    let hint = calls.as_ref().map(|calls| {
        format!(
            "{} running, {} waiting",
            calls.running.saturating_sub(calls.delivering),
            calls.waiting
        )
    });
    let turns = panel("turns", "Turns").hint(hint.unwrap_or_default());
    let hint = calls
        .as_ref()
        .map(|calls| format!("{} running", calls.delivering));
    let deliveries = panel("deliveries", "Events and jobs").hint(hint.unwrap_or_default());

    ConsolePage::new("calls", "/calls", "Running calls")
        .lead(
            "An actor runs one turn at a time, and its other calls wait. The longest turn is \
             first.",
        )
        .with(render_calls(|calls| unresponsive_notice(&calls.silent)))
        .with(
            panel("cycles", "")
                .class("bare")
                .body(render_calls(|calls| {
                    calls.cycles.iter().map(cycle_notice).collect()
                })),
        )
        .with(turns.body(render_result(&calls, |calls| turn_table(&calls.turns))))
        .with(deliveries.body(render_calls(|calls| delivery_table(&calls.deliveries))))
}

/// Returns the row tone and the badge that mark a call as part of a cycle.
pub fn cycle_badge(cycle: Option<CycleCertainty>) -> (Tone, Markup) {
    match cycle {
        Some(CycleCertainty::Certain) => (Tone::Bad, badge(Tone::Bad, "deadlock")),
        Some(CycleCertainty::Suspected) => (Tone::Warn, badge(Tone::Warn, "suspected deadlock")),
        None => (Tone::Plain, Markup::default()),
    }
}

/// Renders a certain or suspected deadlock, with its calls and advice.
fn cycle_notice(cycle: &CallCycle) -> Markup {
    let (tone, title, advice) = match cycle.certainty {
        CycleCertainty::Certain => (
            Tone::Bad,
            "Deadlock",
            "Each call waits for the next one, and the last for the first. If this lasts, the \
             node fails the last call, and the others go on. Call actors in one fixed order, or \
             make the type reentrant.",
        ),
        CycleCertainty::Suspected => (
            Tone::Warn,
            "Suspected deadlock",
            "These calls seem to wait for each other. They carry no context of their turns, so \
             the node fails none of them. Pass the traceparent header on, and the node will \
             know.",
        ),
    };

    let title = format!("{title}, for {}", human::millis(cycle.age_ms as f64));
    let steps: Markup = cycle.calls.iter().map(cycle_step).collect();
    notice(tone, &title, steps.within("cycle").and(plain(advice)))
}

/// Renders one call of a cycle as a link to its actor.
fn cycle_step(call: &CallSummary) -> Markup {
    let href = url(
        "/actor",
        &[
            ("namespace", &call.namespace),
            ("type", &call.actor_type),
            ("id", &call.actor_id),
        ],
    );
    let name = human::ellipsize(
        &format!("{}/{}.{}", call.actor_type, call.actor_id, call.method),
        MAX_CELL_CHARS,
    );
    let state = format!(
        "{} for {}",
        if call.waits { "waits" } else { "runs" },
        human::millis(call.age_ms as f64)
    );

    link("mono", name, href).note(state).within("chip")
}

fn turn_table(turns: &[RunningTurn]) -> Markup {
    let mut table = DataTable::new(&[
        "Actor",
        "Method",
        ">Running for",
        "Host",
        "Caller",
        "Waiting behind it",
    ]);
    for turn in turns {
        let call = &turn.call;
        let (tone, cycle) = cycle_badge(call.cycle);

        let mut waiting = if turn.waiting == 0 {
            dash()
        } else {
            plain(human::pluralize(turn.waiting, "call", "calls"))
        };
        for waiter in turn.waiters.iter().take(MAX_LISTED_WAITERS) {
            let caller = waiter
                .caller
                .as_ref()
                .map(|caller| format!(" from {caller}"))
                .unwrap_or_default();
            waiting = waiting.note(format!(
                "{}{caller}, {}",
                waiter.method,
                human::millis(waiter.age_ms as f64)
            ));
        }

        let cells = [
            actor_link(&call.namespace, &call.actor_type, &call.actor_id),
            inline("mono", &call.method).and(cycle),
            inline("strong", human::millis(call.age_ms as f64)),
            turn.host.as_ref().map_or_else(dash, plain),
            call.caller.as_ref().map_or_else(dash, plain),
            waiting,
        ];
        table.row(
            row_key(&[
                &call.namespace,
                &call.actor_type,
                &call.actor_id,
                &call.method,
            ]),
            tone,
            cells,
        );
    }

    table.render_or_placeholder(
        "No turn runs at this moment",
        "Most turns end within milliseconds. One that hangs stays here.",
    )
}

fn delivery_table(deliveries: &[DeliveryLine]) -> Markup {
    let mut table = DataTable::new(&["App", "Handles", ">Running for", "Host", "Publisher"]);
    for (index, line) in deliveries.iter().enumerate() {
        let cells = [
            link("", &line.app, app_url(&line.namespace, &line.app))
                .note(namespace_label(&line.namespace)),
            inline("dim", &line.kind).and(inline("mono", &line.name)),
            inline("strong", human::millis(line.age_ms as f64)),
            plain(&line.host),
            line.caller.as_ref().map_or_else(dash, plain),
        ];
        table.row(index, Tone::Plain, cells);
    }

    table.render_or_placeholder(
        "No app handles an event or a job at this moment",
        "A handler that hangs stays here.",
    )
}
