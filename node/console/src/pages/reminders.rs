//! Reminders and jobs: what fires next, and what was dropped and why.

use callboard_admin::data::{DroppedPage, ScheduleLine, SchedulePage, StoredActor};

use super::parts::{CELL_TEXT, PAGE_ROWS, actor_link, row_key, shown, unusual};
use crate::view::{ActionForm, ConsolePage, DataTable, Markup, Tone, dash, inline, link, panel, plain, tabs};
use crate::visit::{PageVisit, moment, url};
use crate::words;

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let query = &visit.query;
    let (view, actor_type, app) = (query.get("view"), query.get("type"), query.get("app"));
    let chosen = [("namespace", query.get("namespace")), ("type", actor_type), ("app", app)];
    let listed = [&chosen[..], &[("limit", PAGE_ROWS), ("after", query.get("after"))][..]].concat();
    let list = if view == "dropped" {
        let dropped = visit.get::<DroppedPage>(url("firings/dropped", &listed)).await;
        panel("dropped", "Dropped firings").body(shown(&dropped, |dropped| dropped_table(visit, dropped)))
    } else {
        let (route, title, none) = match view {
            "jobs" => ("jobs", "Jobs", "No jobs"),
            _ => ("firings", "Next firings", "Nothing is scheduled"),
        };
        let next = visit.get::<SchedulePage>(url(route, &listed)).await;
        let hint = "Actors register reminders, and apps schedule jobs. Both outlive restarts.";
        panel("schedule", title).body(shown(&next, |next| {
            let (none, hint) =
                if next.next.is_some() { ("None on this page", "The next page may have some.") } else { (none, hint) };
            schedule_table(visit, &next.rows).or_empty(none, hint).and(visit.pager("after", next.next.as_deref()))
        }))
    };
    let tab = |(label, other): (&'static str, &str)| {
        let actor_type = if other == "jobs" { "" } else { actor_type };
        (label, url("/reminders", &[("view", other), chosen[0], ("type", actor_type), ("app", app)]), other == view)
    };
    let kept = vec![("view", view.to_owned()), ("namespace", query.get("namespace").to_owned())];
    let mut filter = ActionForm::filter("/reminders", kept, "Filter");
    if view != "jobs" {
        filter = filter.field("type", "Reminders of the type", actor_type, "all types");
    }
    let filter = filter.field("app", "Jobs of the app", app, "all apps").done();
    ConsolePage::new("reminders", "/reminders", "Reminders and jobs")
        .lead("What fires next, and what was dropped. \"Fire now\" adds a firing, and does not change the schedule.")
        .tools(tabs([("Next", ""), ("Jobs", "jobs"), ("Dropped", "dropped")].map(tab)))
        .with(panel("filter", "").body(filter.and(actions_on_all(visit, &chosen))))
        .with(list)
}

/// The buttons for all reminders of the chosen type, or all jobs of the chosen app.
fn actions_on_all(visit: &PageVisit, chosen: &[(&str, &str)]) -> Markup {
    let what = match (visit.query.get("type"), visit.query.get("app")) {
        ("", "") => return Markup::default(),
        (actor_type, "") => format!("reminders of the type {actor_type}"),
        ("", app) => format!("jobs of the app {app}"),
        _ => return Markup::default(),
    };
    let buttons = if visit.query.get("view") == "dropped" {
        let fire = visit.form("fire", &[chosen, &[("dropped", "true")][..]].concat(), "Fire all again");
        fire.confirm(format!("Fire all dropped firings of the {what} again?")).done()
    } else {
        let fire = visit.form("fire", chosen, "Fire all").confirm(format!("Fire all {what} now?"));
        let delete = visit.form("delete-reminder", chosen, "Delete all").danger();
        fire.done().and(delete.confirm(format!("Delete all {what}? This cannot be undone.")).done())
    };
    buttons.within("pager")
}

pub fn of_actor(visit: &PageVisit, actor: &StoredActor) -> Markup {
    let all = url("/reminders", &[("namespace", actor.namespace.as_str()), ("type", actor.actor_type.as_str())]);
    let more = actor.more_reminders.then(|| link("", "It has more. Show all of its type", all).within("pager"));
    schedule_table(visit, &actor.reminders).or_empty("It has no reminders", "").and(more.unwrap_or_default())
}

pub fn period(period: &str) -> Markup {
    if period.is_empty() { inline("dim", "once") } else { inline("mono", period) }
}

/// The parameters that name one reminder or job.
type ReminderParameters<'a> = [(&'a str, &'a str); 4];

fn parameters<'a>(namespace: &'a str, actor_type: &'a str, id: &'a str, name: &'a str) -> ReminderParameters<'a> {
    [("namespace", namespace), ("type", actor_type), ("id", id), ("name", name)]
}

/// An address leaves out empty parameters, and a missing one means "all". So a row with an empty name has no buttons.
fn names_one(target: &ReminderParameters<'_>) -> bool {
    target[1..].iter().all(|(_, value)| !value.is_empty())
}

fn owner(&[(_, namespace), (_, actor_type), (_, id), _]: &ReminderParameters<'_>, app: Option<&str>) -> Markup {
    match app {
        Some(app) => inline("nowrap", format!("app {app}")).note(unusual(namespace)),
        None => actor_link(namespace, actor_type, id),
    }
}

fn schedule_table(visit: &PageVisit, rows: &[ScheduleLine]) -> DataTable {
    let mut table = DataTable::new(&["Name", "Belongs to", "Next firing", "Period", ">Firing no.", ">Dropped", ">"]);
    for row in rows {
        let target = parameters(&row.namespace, &row.actor_type, &row.id, &row.name);
        let name = words::shortened(&row.name, CELL_TEXT);
        let fire = visit.form("fire", &target, "Fire now").only_if(names_one(&target));
        let delete = visit.form("delete-reminder", &target, "Delete").danger().only_if(names_one(&target));
        let delete = delete.confirm(format!("Delete {name}? It will not fire again."));
        let missed = match row.missed_firings.as_str() {
            "" | "all" => String::new(),
            other => format!("missed firings: {other}"),
        };
        let ends = row.expires_at.as_deref().map(|at| inline("dim", "ends").and(moment(at)).within("note"));
        let of_all = row.repeats.map(|repeats| format!(" of {}", words::count(repeats))).unwrap_or_default();
        let cells = [
            inline("mono", &name),
            owner(&target, row.app.as_deref()),
            moment(&row.due).and(ends.unwrap_or_default()),
            period(&row.period).note(missed),
            plain(format!("{}{of_all}", words::count(row.occurrence))),
            if row.dropped == 0 { dash() } else { inline("bad", words::count(row.dropped)) },
            fire.done().and(delete.done()),
        ];
        table.row(row_key(&target.map(|(_, value)| value)), Tone::Plain, cells);
    }
    table
}

fn dropped_table(visit: &PageVisit, dropped: &DroppedPage) -> Markup {
    let mut table = DataTable::new(&["Name", "Belongs to", "*Why", ">Firing no.", ">Dropped", ">"]);
    for row in &dropped.rows {
        let target = parameters(&row.namespace, &row.actor_type, &row.id, &row.name);
        let occurrence = row.occurrence.to_string();
        let firing = [&target[..], &[("dropped", "true"), ("occurrence", occurrence.as_str())][..]].concat();
        let cells = [
            inline("mono", words::shortened(&row.name, CELL_TEXT)),
            owner(&target, row.app.as_deref()),
            plain(&row.reason),
            plain(words::count(row.occurrence)),
            moment(&row.dropped_at),
            visit.form("fire", &firing, "Fire again").only_if(names_one(&target)).done(),
        ];
        let key = row_key(&[&row.namespace, &row.actor_type, &row.id, &row.name, &occurrence]);
        table.row(key, Tone::Plain, cells);
    }
    let table = table.or_empty("No firing was dropped", "A firing is dropped when its app has failed it too often.");
    table.and(visit.pager("after", dropped.next.as_deref()))
}
