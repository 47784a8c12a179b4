//! The page of one actor: its location, its calls and its stored data. Viewing the page does not
//! activate the actor.

use callboard_admin::calls::{LiveActor, LiveTimer};
use callboard_admin::client::AdminClient;
use callboard_admin::data::StoredActor;
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{
    CallActor, DeleteActor, DeleteActorValue, GetActivation, GetActor, ListTurns, SetActorValue,
};
use callboard_admin::stats::LastTurns;
use callboard_util::human;
use futures_util::future::join3;

use super::calls::cycle_badge;
use super::parts::{
    MAX_CELL_CHARS, PAGE_ROWS, namespace_label, render_result, type_url, unresponsive_notice,
};
use super::reminders;
use crate::forms::non_empty;
use crate::view::{
    ConsolePage, DataTable, Markup, Tone, badge, code, dash, facts, inline, link, panel, plain,
};
use crate::visit::{PageVisit, relative_time, url};
use crate::words;

/// The identity of the actor that the page displays.
struct ViewedActor {
    namespace: Option<String>,
    actor_type: String,
    id: String,
}

/// Builds a request from the identity of a [`ViewedActor`] and the remaining fields.
macro_rules! about {
    ($actor:ident, $request:ident { $($rest:tt)* }) => {
        $request {
            namespace: $actor.namespace.clone(),
            actor_type: $actor.actor_type.clone(),
            id: $actor.id.clone(),
            $($rest)*
        }
    };
}

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let actor_type = visit.query.get("type");
    let id = visit.query.get("id");
    let actor = resolve_actor(visit, actor_type, id).await;

    let (stored, live, turns) = join3(
        visit.request(about!(
            actor,
            GetActor {
                limit: PAGE_ROWS,
                after: visit.query.non_empty("after")
            }
        )),
        visit.request(about!(actor, GetActivation {})),
        visit.request(about!(actor, ListTurns {})),
    )
    .await;

    let namespace = actor.namespace.as_deref().unwrap_or_default();
    let name = format!("{actor_type}/{id}");
    let delete = delete_form(visit, &actor, &name);
    let call = call_form(visit, &actor);
    let type_link = link(
        "",
        format!("All actors of the type {actor_type}"),
        type_url(namespace, actor_type),
    );
    let page = ConsolePage {
        lead: type_link.note(namespace_label(namespace)),
        ..ConsolePage::new("actor", "/actors", name)
    };

    let render_live =
        |render: fn(&LiveActor) -> Markup| live.as_ref().map(render).unwrap_or_default();
    let turns_panel = panel("turns", "Last turns").class(if call.is_empty() {
        "panel"
    } else {
        "panel two-thirds"
    });

    page.tools(delete)
        .with(render_live(|live| unresponsive_notice(&live.silent)))
        .with(panel("place", "").body(render_result(&live, location_facts)))
        .with(panel("running", "Running and waiting calls").body(render_live(mailbox_table)))
        .with(
            panel("state", "State").body(render_result(&stored, |stored| {
                state_table(visit, &actor, stored)
            })),
        )
        .with(turns_panel.body(render_result(&turns, turn_table)))
        .with(
            panel("call", "Call a method")
                .class("panel third")
                .body(call),
        )
        .with(
            panel("reminders", "Reminders").body(render_result(&stored, |stored| {
                reminders::actor_reminders(visit, stored)
            })),
        )
        .with(
            panel("timers", "Timers").body(render_result(&live, |live| timer_table(&live.timers))),
        )
}

/// Completes the actor's identity. If the query has no namespace, the cluster API supplies it.
async fn resolve_actor(visit: &PageVisit, actor_type: &str, id: &str) -> ViewedActor {
    let mut actor = ViewedActor {
        namespace: visit.query.non_empty("namespace"),
        actor_type: actor_type.to_owned(),
        id: id.to_owned(),
    };

    if actor.namespace.is_none() {
        let stored = visit
            .request(about!(
                actor,
                GetActor {
                    limit: PageLimit(1),
                    after: None
                }
            ))
            .await;
        actor.namespace = stored.ok().and_then(|stored| non_empty(&stored.namespace));
    }

    actor
}

fn delete_form(visit: &PageVisit, actor: &ViewedActor, name: &str) -> Markup {
    let question =
        format!("Delete {name}, with all its state and reminders? This cannot be undone.");
    visit
        .form(&about!(actor, DeleteActor {}), "Delete actor")
        .danger()
        .confirm(question)
        .into_markup()
}

fn call_form(visit: &PageVisit, actor: &ViewedActor) -> Markup {
    let request = about!(
        actor,
        CallActor {
            method: String::new()
        }
    );

    visit
        .form(&request, "Call")
        .field("method", "Method", "", "name")
        .required()
        .text_area("Body", "", "{}")
        .primary()
        .with_output()
        .into_markup()
}

/// Renders the actor's status and where it runs.
fn location_facts(live: &LiveActor) -> Markup {
    let status = match &live.activation {
        None if live.owner.is_none() => badge(Tone::Warn, "not known"),
        None => badge(Tone::Plain, "not active"),
        Some(active) if active.method.is_some() => badge(Tone::Good, "runs a turn"),
        Some(_) => badge(Tone::Good, "active"),
    };
    let host = live
        .activation
        .as_ref()
        .and_then(|active| active.host.as_ref());

    facts(vec![
        ("Status", status),
        ("Runs in the app at", host.map_or_else(dash, plain)),
        (
            "Owner of its data",
            live.owner.as_ref().map_or_else(dash, plain),
        ),
        ("Partition", link("", live.partition, "/cluster".to_owned())),
        ("Waiting calls", plain(live.waiting.len())),
    ])
}

fn mailbox_table(live: &LiveActor) -> Markup {
    let mut table = DataTable::new(&["Method", "State", "Caller", ">For"]);
    for (index, call) in live.running.iter().chain(&live.waiting).enumerate() {
        let state = if call.waits {
            badge(Tone::Plain, "waits")
        } else {
            badge(Tone::Good, "runs")
        };
        let (tone, cycle) = cycle_badge(call.cycle);
        let caller = call.caller.as_ref().map_or_else(dash, plain);
        let age = plain(human::millis(call.age_ms as f64));
        table.row(
            index,
            tone,
            [inline("mono", &call.method), state.and(cycle), caller, age],
        );
    }

    table.render_or_nothing()
}

/// Renders one page of the actor's state, with forms to edit and delete each value.
fn state_table(visit: &PageVisit, actor: &ViewedActor, stored: &StoredActor) -> Markup {
    let mut table = DataTable::new(&["Key", "*Value", ">Size", ">Expires", ">"]);
    for line in &stored.state {
        let set = about!(
            actor,
            SetActorValue {
                key: line.key.clone(),
                etag: Some(line.etag.clone())
            }
        );
        let delete = about!(
            actor,
            DeleteActorValue {
                key: line.key.clone(),
                etag: Some(line.etag.clone())
            }
        );

        let text = words::pretty_json(&line.value);
        let edit = visit
            .form(&set, "Save")
            .text_area("New value, as JSON", &text, "");
        let edit = edit
            .primary()
            .only_if(!line.is_partial)
            .into_markup()
            .collapsed("Edit");
        let question = format!(
            "Delete the value {}?",
            human::ellipsize(&line.key, MAX_CELL_CHARS)
        );

        let cells = [
            inline("mono", &line.key),
            code(&text)
                .note(if line.is_partial {
                    "This value is cut, or is no text."
                } else {
                    ""
                })
                .and(edit),
            plain(human::size(line.size)),
            line.expires_at
                .as_deref()
                .map_or_else(|| inline("dim", "never"), relative_time),
            visit
                .form(&delete, "Delete")
                .danger()
                .confirm(question)
                .into_markup(),
        ];
        table.row(&line.key, Tone::Plain, cells);
    }

    let table = table.render_or_placeholder(
        "It has no state",
        "Values appear here when its app saves them.",
    );
    table.and(visit.pager("after", stored.next.as_deref()))
}

fn turn_table(last: &LastTurns) -> Markup {
    let mut table = DataTable::new(&["Method", "Result", ">Waited", ">Ran", ">When"]);
    for turn in &last.turns {
        let result = turn
            .status
            .map_or_else(|| "no answer".to_owned(), |status| status.to_string());
        let method = match turn.trace.as_str() {
            "" => inline("mono", &turn.method),
            trace => link("mono", &turn.method, url("/trace", &[("id", trace)])),
        };

        let cells = [
            method,
            badge(if turn.failed { Tone::Bad } else { Tone::Good }, result),
            plain(human::millis(turn.waited_ms)),
            plain(human::millis(turn.ran_ms)),
            relative_time(&turn.at),
        ];
        table.row(&turn.at, Tone::Plain, cells);
    }

    table.render_or_placeholder(
        "No recent turns",
        "The nodes remember the turns of the actors that were called last.",
    )
}

fn timer_table(timers: &[LiveTimer]) -> Markup {
    let mut table = DataTable::new(&["Name", "Period", "Node", ">Next tick"]);
    for timer in timers {
        let next = timer.due_in_ms.map_or_else(
            || "now".to_owned(),
            |ms| format!("in {}", human::millis(ms as f64)),
        );
        let cells = [
            inline("mono", &timer.name),
            reminders::period_cell(&timer.period),
            plain(&timer.node),
            plain(next),
        ];
        table.row(&timer.name, Tone::Plain, cells);
    }

    table.render_or_placeholder("It has no timers", "")
}
