//! Reminders and jobs: what fires next, and what was dropped and why.

use callboard_admin::client::AdminClient;
use callboard_admin::data::{DroppedPage, ScheduleLine, StoredActor};
use callboard_admin::requests::{
    DeleteReminders, FireReminders, ListDroppedFirings, ListFirings, ListJobs,
};
use callboard_util::human;

use super::parts::{CELL_TEXT, PAGE_ROWS, actor_link, row_key, shown, unusual};
use crate::forms::non_empty;
use crate::view::{
    ActionForm, ConsolePage, DataTable, Markup, Tone, dash, inline, link, panel, plain, tabs,
};
use crate::visit::{PageVisit, moment, url};

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let query = &visit.query;
    let view = query.get("view");
    let actor_type = query.get("type");
    let app = query.get("app");
    let namespace = query.given("namespace");
    let after = query.given("after");
    let list = if view == "dropped" {
        let request = ListDroppedFirings {
            namespace,
            actor_type: non_empty(actor_type),
            app: non_empty(app),
            limit: PAGE_ROWS,
            after,
            ..Default::default()
        };
        let dropped = visit.ask(request).await;
        panel("dropped", "Dropped firings")
            .body(shown(&dropped, |dropped| dropped_table(visit, dropped)))
    } else {
        let (next, title, none) = if view == "jobs" {
            (
                visit
                    .ask(ListJobs {
                        namespace,
                        app: non_empty(app),
                        limit: PAGE_ROWS,
                        after,
                    })
                    .await,
                "Jobs",
                "No jobs",
            )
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
                visit.ask(request).await,
                "Next firings",
                "Nothing is scheduled",
            )
        };
        let hint = "Actors register reminders, and apps schedule jobs. Both outlive restarts.";
        panel("schedule", title).body(shown(&next, |next| {
            let (none, hint) = if next.next.is_some() {
                ("None on this page", "The next page may have some.")
            } else {
                (none, hint)
            };
            schedule_table(visit, &next.rows)
                .or_empty(none, hint)
                .and(visit.pager("after", next.next.as_deref()))
        }))
    };
    let tab = |(label, other): (&'static str, &str)| {
        let actor_type = if other == "jobs" { "" } else { actor_type };
        let chosen = [
            ("view", other),
            ("namespace", query.get("namespace")),
            ("type", actor_type),
            ("app", app),
        ];
        (label, url("/reminders", &chosen), other == view)
    };
    let kept = vec![
        ("view", view.to_owned()),
        ("namespace", query.get("namespace").to_owned()),
    ];
    let mut filter = ActionForm::filter("/reminders", kept, "Filter");
    if view != "jobs" {
        filter = filter.field("type", "Reminders of the type", actor_type, "all types");
    }
    let filter = filter
        .field("app", "Jobs of the app", app, "all apps")
        .done();
    ConsolePage::new("reminders", "/reminders", "Reminders and jobs")
        .lead(
            "What fires next, and what was dropped. \"Fire now\" adds a firing, and does not \
             change the schedule.",
        )
        .tools(tabs(
            [("Next", ""), ("Jobs", "jobs"), ("Dropped", "dropped")].map(tab),
        ))
        .with(panel("filter", "").body(filter.and(actions_on_all(visit))))
        .with(list)
}

/// The buttons for all reminders of the chosen type, or all jobs of the chosen app.
fn actions_on_all(visit: &PageVisit) -> Markup {
    let what = match (visit.query.get("type"), visit.query.get("app")) {
        ("", "") => return Markup::default(),
        (actor_type, "") => format!("reminders of the type {actor_type}"),
        ("", app) => format!("jobs of the app {app}"),
        _ => return Markup::default(),
    };
    let chosen = FireReminders {
        namespace: visit.query.given("namespace"),
        actor_type: visit.query.given("type"),
        app: visit.query.given("app"),
        dropped: visit.query.get("view") == "dropped",
        ..Default::default()
    };
    let buttons = if chosen.dropped {
        let fire = visit.form(&chosen, "Fire all again");
        fire.confirm(format!("Fire all dropped firings of the {what} again?"))
            .done()
    } else {
        let fire = visit
            .form(&chosen, "Fire all")
            .confirm(format!("Fire all {what} now?"));
        let delete = visit.form(&deletion(chosen), "Delete all").danger();
        fire.done().and(
            delete
                .confirm(format!("Delete all {what}? This cannot be undone."))
                .done(),
        )
    };
    buttons.within("pager")
}

pub fn of_actor(visit: &PageVisit, actor: &StoredActor) -> Markup {
    let all = url(
        "/reminders",
        &[
            ("namespace", actor.namespace.as_str()),
            ("type", actor.actor_type.as_str()),
        ],
    );
    let more = actor
        .more_reminders
        .then(|| link("", "It has more. Show all of its type", all).within("pager"));
    schedule_table(visit, &actor.reminders)
        .or_empty("It has no reminders", "")
        .and(more.unwrap_or_default())
}

pub fn period(period: &str) -> Markup {
    if period.is_empty() {
        inline("dim", "once")
    } else {
        inline("mono", period)
    }
}

/// The request that fires one reminder or job.
fn firing(namespace: &str, actor_type: &str, id: &str, name: &str) -> FireReminders {
    FireReminders {
        namespace: non_empty(namespace),
        actor_type: Some(actor_type.to_owned()),
        id: Some(id.to_owned()),
        name: Some(name.to_owned()),
        ..Default::default()
    }
}

/// The request that deletes the same reminders or jobs.
fn deletion(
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
        after: None,
    }
}

/// An action refuses an empty parameter. So a row with an empty name has no buttons.
fn names_one(target: &FireReminders) -> bool {
    [&target.actor_type, &target.id, &target.name]
        .iter()
        .all(|name| name.as_deref() != Some(""))
}

fn owner(namespace: &str, actor_type: &str, id: &str, app: Option<&str>) -> Markup {
    match app {
        Some(app) => inline("nowrap", format!("app {app}")).note(unusual(namespace)),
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
        let target = firing(&row.namespace, &row.actor_type, &row.id, &row.name);
        let name = human::shortened(&row.name, CELL_TEXT);
        let fire = visit.form(&target, "Fire now").only_if(names_one(&target));
        let delete = visit
            .form(&deletion(target.clone()), "Delete")
            .danger()
            .only_if(names_one(&target));
        let delete = delete.confirm(format!("Delete {name}? It will not fire again."));
        let missed = match row.missed_firings.as_str() {
            "all" => String::new(),
            other => format!("missed firings: {other}"),
        };
        let ends = row
            .expires_at
            .as_deref()
            .map(|at| inline("dim", "ends").and(moment(at)).within("note"));
        let of_all = row
            .repeats
            .map(|repeats| format!(" of {}", human::count(repeats)))
            .unwrap_or_default();
        let cells = [
            inline("mono", &name),
            owner(&row.namespace, &row.actor_type, &row.id, row.app.as_deref()),
            moment(&row.due).and(ends.unwrap_or_default()),
            period(&row.period).note(missed),
            plain(format!("{}{of_all}", human::count(row.occurrence))),
            if row.dropped == 0 {
                dash()
            } else {
                inline("bad", human::count(row.dropped))
            },
            fire.done().and(delete.done()),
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
        let target = firing(&row.namespace, &row.actor_type, &row.id, &row.name);
        let target = FireReminders {
            dropped: true,
            occurrence: Some(row.occurrence),
            ..target
        };
        let cells = [
            inline("mono", human::shortened(&row.name, CELL_TEXT)),
            owner(&row.namespace, &row.actor_type, &row.id, row.app.as_deref()),
            plain(&row.reason),
            plain(human::count(row.occurrence)),
            moment(&row.dropped_at),
            visit
                .form(&target, "Fire again")
                .only_if(names_one(&target))
                .done(),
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
    let table = table.or_empty(
        "No firing was dropped",
        "A firing is dropped when its app has failed it too often.",
    );
    table.and(visit.pager("after", dropped.next.as_deref()))
}
