//! The console's page of reminders and jobs: what fires next, and which firings were dropped (given
//! up after failures) and why.

use callboard_admin::client::AdminClient;
use callboard_admin::data::{DroppedPage, ScheduleLine, StoredActor};
use callboard_admin::requests::{
    DeleteReminders, FireReminders, ListDroppedFirings, ListFirings, ListJobs,
};
use callboard_util::human;

use super::parts::{
    MAX_CELL_CHARS, PAGE_ROWS, actor_link, namespace_label, render_result, row_key,
};
use crate::forms::non_empty;
use crate::view::{
    ActionForm, ConsolePage, DataTable, Markup, Tone, dash, inline, link, panel, plain, tabs,
};
use crate::visit::{PageVisit, relative_time, url};

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let query = &visit.query;
    let view = query.get("view");
    let actor_type = query.get("type");
    let app = query.get("app");

    let list = if view == "dropped" {
        dropped_panel(visit, actor_type, app).await
    } else {
        schedule_panel(visit, view, actor_type, app).await
    };

    let tab = |(label, tab_view): (&'static str, &str)| {
        let actor_type = if tab_view == "jobs" { "" } else { actor_type };
        let parameters = [
            ("view", tab_view),
            ("namespace", query.get("namespace")),
            ("type", actor_type),
            ("app", app),
        ];
        (label, url("/reminders", &parameters), tab_view == view)
    };

    let hidden = vec![
        ("view", view.to_owned()),
        ("namespace", query.get("namespace").to_owned()),
    ];
    let mut filter = ActionForm::filter("/reminders", hidden, "Filter");
    if view != "jobs" {
        filter = filter.field("type", "Reminders of the type", actor_type, "all types");
    }
    let filter = filter
        .field("app", "Jobs of the app", app, "all apps")
        .into_markup();

    ConsolePage::new("reminders", "/reminders", "Reminders and jobs")
        .lead(
            "What fires next, and what was dropped. \"Fire now\" adds a firing, and does not \
             change the schedule.",
        )
        .tools(tabs(
            [("Next", ""), ("Jobs", "jobs"), ("Dropped", "dropped")].map(tab),
        ))
        .with(panel("filter", "").body(filter.and(bulk_actions(visit))))
        .with(list)
}

/// Fetches and renders one page of dropped firings.
async fn dropped_panel(visit: &PageVisit, actor_type: &str, app: &str) -> Markup {
    let query = &visit.query;
    let namespace = query.non_empty("namespace");
    let after = query.non_empty("after");
    let request = ListDroppedFirings {
        namespace,
        actor_type: non_empty(actor_type),
        app: non_empty(app),
        limit: PAGE_ROWS,
        after,
        ..Default::default()
    };
    let dropped = visit.request(request).await;

    panel("dropped", "Dropped firings").body(render_result(&dropped, |dropped| {
        dropped_table(visit, dropped)
    }))
}

/// Fetches and renders one page of jobs or of upcoming firings, depending on `view`.
async fn schedule_panel(visit: &PageVisit, view: &str, actor_type: &str, app: &str) -> Markup {
    let query = &visit.query;
    let namespace = query.non_empty("namespace");
    let after = query.non_empty("after");

    let (schedule, title, empty_title) = if view == "jobs" {
        let request = ListJobs {
            parked: false,
            namespace,
            app: non_empty(app),
            limit: PAGE_ROWS,
            after,
        };
        (visit.request(request).await, "Jobs", "No jobs")
    } else {
        let request = ListFirings {
            namespace,
            actor_type: non_empty(actor_type),
            app: non_empty(app),
            limit: PAGE_ROWS,
            after,
            ..Default::default()
        };
        (
            visit.request(request).await,
            "Next firings",
            "Nothing is scheduled",
        )
    };

    let hint = "Actors register reminders, and apps schedule jobs. Both outlive restarts.";
    panel("schedule", title).body(render_result(&schedule, |schedule| {
        let (empty_title, hint) = if schedule.next.is_some() {
            ("None on this page", "The next page may have some.")
        } else {
            (empty_title, hint)
        };
        schedule_table(visit, &schedule.rows)
            .render_or_placeholder(empty_title, hint)
            .and(visit.pager("after", schedule.next.as_deref()))
    }))
}

/// Renders the buttons that act on all reminders of the selected type, or all jobs of the selected
/// app.
fn bulk_actions(visit: &PageVisit) -> Markup {
    let selection = match (visit.query.get("type"), visit.query.get("app")) {
        ("", "") => return Markup::default(),
        (actor_type, "") => format!("reminders of the type {actor_type}"),
        ("", app) => format!("jobs of the app {app}"),
        _ => return Markup::default(),
    };
    let request = FireReminders {
        namespace: visit.query.non_empty("namespace"),
        actor_type: visit.query.non_empty("type"),
        app: visit.query.non_empty("app"),
        dropped: visit.query.get("view") == "dropped",
        ..Default::default()
    };

    let buttons = if request.dropped {
        let fire = visit.form(&request, "Fire all again");
        fire.confirm(format!(
            "Fire all dropped firings of the {selection} again?"
        ))
        .into_markup()
    } else {
        let fire = visit
            .form(&request, "Fire all")
            .confirm(format!("Fire all {selection} now?"));
        let delete = visit.form(&delete_request(request), "Delete all").danger();
        let delete = delete.confirm(format!("Delete all {selection}? This cannot be undone."));
        fire.into_markup().and(delete.into_markup())
    };
    buttons.within("pager")
}

/// Renders the reminders of one actor.
pub fn actor_reminders(visit: &PageVisit, actor: &StoredActor) -> Markup {
    let list_url = url(
        "/reminders",
        &[
            ("namespace", actor.namespace.as_str()),
            ("type", actor.actor_type.as_str()),
        ],
    );
    let more = actor
        .more_reminders
        .then(|| link("", "It has more. Show all of its type", list_url).within("pager"));

    schedule_table(visit, &actor.reminders)
        .render_or_placeholder("It has no reminders", "")
        .and(more.unwrap_or_default())
}

pub fn period_cell(period: &str) -> Markup {
    if period.is_empty() {
        inline("dim", "once")
    } else {
        inline("mono", human::period(period))
    }
}

/// Builds the request that fires one reminder or job.
fn fire_request(namespace: &str, actor_type: &str, id: &str, name: &str) -> FireReminders {
    FireReminders {
        namespace: non_empty(namespace),
        actor_type: Some(actor_type.to_owned()),
        id: Some(id.to_owned()),
        name: Some(name.to_owned()),
        ..Default::default()
    }
}

/// Builds the request that deletes the reminders or jobs that a `FireReminders` selects.
fn delete_request(
    FireReminders {
        namespace,
        actor_type,
        app,
        id,
        name,
        ..
    }: FireReminders,
) -> DeleteReminders {
    DeleteReminders {
        namespace,
        actor_type,
        app,
        id,
        name,
        parked: false,
        after: None,
    }
}

/// Whether none of the target's names is empty.
///
/// Actions refuse empty parameters, so a row with an empty name gets no buttons.
fn is_addressable(target: &FireReminders) -> bool {
    [&target.actor_type, &target.id, &target.name]
        .iter()
        .all(|name| name.as_deref() != Some(""))
}

/// Renders the app that a job belongs to, or the actor that a reminder belongs to.
fn belongs_to_cell(namespace: &str, actor_type: &str, id: &str, app: Option<&str>) -> Markup {
    match app {
        Some(app) => inline("nowrap", format!("app {app}")).note(namespace_label(namespace)),
        None => actor_link(namespace, actor_type, id),
    }
}

fn schedule_table(visit: &PageVisit, rows: &[ScheduleLine]) -> DataTable {
    let mut table = DataTable::new(&[
        "Name",
        "Belongs to",
        "Next firing",
        "Period",
        ">Firing no.",
        ">Dropped",
        ">",
    ]);
    for row in rows {
        let target = fire_request(&row.namespace, &row.actor_type, &row.id, &row.name);
        let name = human::ellipsize(&row.name, MAX_CELL_CHARS);
        let fire = visit
            .form(&target, "Fire now")
            .only_if(is_addressable(&target));
        let delete = visit
            .form(&delete_request(target.clone()), "Delete")
            .danger()
            .only_if(is_addressable(&target));
        let delete = delete.confirm(format!("Delete {name}? It will not fire again."));

        let missed = match row.missed_firings.as_str() {
            "all" => String::new(),
            other => format!("missed firings: {other}"),
        };
        let ends = row.expires_at.as_deref().map(|time| {
            inline("dim", "ends")
                .and(relative_time(time))
                .within("note")
        });
        let total_suffix = row
            .repeats
            .map(|repeats| format!(" of {}", human::count(repeats)))
            .unwrap_or_default();

        let cells = [
            inline("mono", &name),
            belongs_to_cell(&row.namespace, &row.actor_type, &row.id, row.app.as_deref()),
            if row.parked {
                plain("parked".to_owned())
            } else {
                relative_time(&row.due).and(ends.unwrap_or_default())
            },
            period_cell(&row.period).note(missed),
            plain(format!("{}{total_suffix}", human::count(row.occurrence))),
            if row.dropped == 0 {
                dash()
            } else {
                inline("bad", human::count(row.dropped))
            },
            fire.into_markup().and(delete.into_markup()),
        ];
        table.row(
            row_key(&[&row.namespace, &row.actor_type, &row.id, &row.name]),
            Tone::Plain,
            cells,
        );
    }

    table
}

fn dropped_table(visit: &PageVisit, dropped: &DroppedPage) -> Markup {
    let mut table = DataTable::new(&["Name", "Belongs to", "*Why", ">Firing no.", ">Dropped", ">"]);
    for row in &dropped.rows {
        let target = fire_request(&row.namespace, &row.actor_type, &row.id, &row.name);
        let target = FireReminders {
            dropped: true,
            occurrence: Some(row.occurrence),
            ..target
        };
        let cells = [
            inline("mono", human::ellipsize(&row.name, MAX_CELL_CHARS)),
            belongs_to_cell(&row.namespace, &row.actor_type, &row.id, row.app.as_deref()),
            plain(&row.reason),
            plain(human::count(row.occurrence)),
            relative_time(&row.dropped_at),
            visit
                .form(&target, "Fire again")
                .only_if(is_addressable(&target))
                .into_markup(),
        ];
        let key = row_key(&[
            &row.namespace,
            &row.actor_type,
            &row.id,
            &row.name,
            &row.occurrence.to_string(),
        ]);
        table.row(key, Tone::Plain, cells);
    }

    let table = table.render_or_placeholder(
        "No firing was dropped",
        "A firing is dropped when its app has failed it too often.",
    );
    table.and(visit.pager("after", dropped.next.as_deref()))
}
