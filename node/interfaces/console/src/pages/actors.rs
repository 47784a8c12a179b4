//! The actors page: traffic by type and method, and a search by id.

use std::collections::BTreeSet;

use callboard_admin::calls::ActivationPage;
use callboard_admin::client::AdminClient;
use callboard_admin::data::StoredActorPage;
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{GetStats, ListActivations, ListActors, ListNodes};
use callboard_admin::stats::ClusterStats;
use callboard_dapr::reminder::job;
use callboard_util::human;
use futures_util::future::join4;

use super::parts::{
    MAX_CELL_CHARS, actor_link, namespace_label, render_result, row_key, unresponsive_notice,
};
use super::traffic;
use crate::forms::non_empty;
use crate::view::{
    ActionForm, ConsolePage, DataTable, Markup, Tone, badge, dash, inline, link, panel, plain,
};
use crate::visit::{PageVisit, url};

/// The maximum number of types, and of methods, that the page lists.
const MAX_RANKED_ROWS: usize = 50;
/// The number of rows on one page of stored or active actors.
const ACTOR_ROWS: PageLimit = PageLimit(20);
/// The maximum number of types for which the search text is offered as an exact id.
const MAX_DIRECT_LINKS: usize = 6;

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let query = &visit.query;
    let namespace = query.get("namespace");
    let (actor_type, prefix) = searched_names(visit);

    let stored_request = ListActors {
        namespace: non_empty(namespace),
        actor_type: non_empty(actor_type),
        prefix: non_empty(prefix),
        limit: ACTOR_ROWS,
        after: query.non_empty("after"),
    };
    let active_request = ListActivations {
        namespace: non_empty(namespace),
        actor_type: non_empty(actor_type),
        prefix: non_empty(prefix),
        limit: ACTOR_ROWS,
        after: query.non_empty("active-after"),
    };
    let stats_request = GetStats {
        namespace: non_empty(namespace),
        actor_type: non_empty(actor_type),
        ..GetStats::default()
    };

    let (stored, active, stats, nodes) = join4(
        visit.request(stored_request),
        visit.request(active_request),
        visit.request(stats_request),
        visit.request(ListNodes::default()),
    )
    .await;

    let all_nodes = nodes.iter().flat_map(|response| &response.nodes);
    let hosted_types: BTreeSet<&str> = all_nodes
        .flat_map(|node| &node.types)
        .map(String::as_str)
        .collect();

    let filter = search_form(namespace, actor_type, prefix);
    let title = if actor_type.is_empty() {
        "Actors".to_owned()
    } else {
        format!("Actors of the type {actor_type}")
    };
    let mut page = ConsolePage::new("actors", "/actors", title)
        .lead(
            "An actor is stored if it has state or reminders, and active while its app has it \
             in memory.",
        )
        .with(
            active
                .as_ref()
                .map(|active| unresponsive_notice(&active.silent))
                .unwrap_or_default(),
        )
        .with(panel("filter", "").body(filter));

    if prefix.is_empty() {
        let methods = panel("methods", "Methods").hint("last minute");
        let method_table = render_result(&stats, |stats| {
            traffic::method_table(&stats.methods, MAX_RANKED_ROWS)
        });
        page = if actor_type.is_empty() {
            let types = panel("types", "Types")
                .hint("last minute")
                .class("panel half");
            let types = types.body(render_result(&stats, |stats| {
                type_table(stats, &hosted_types)
            }));
            page.with(types)
                .with(methods.class("panel half").body(method_table))
        } else {
            page.with(stats.as_ref().map(traffic::tiles).unwrap_or_default())
                .with(methods.body(method_table))
        };
    }

    let count = active
        .as_ref()
        .map(|active| format!("the cluster has {} in all", human::count(active.active)));
    let active_panel = panel("active", "Active")
        .class("panel half")
        .hint(count.unwrap_or_default());
    let stored = render_result(&stored, |stored| stored_table(visit, stored))
        .and(direct_links(visit, &hosted_types));
    page.with(panel("stored", "Stored").class("panel half").body(stored))
        .with(active_panel.body(render_result(&active, |active| active_table(visit, active))))
}

/// Returns the type and the start of the id that the user searches for. An id has no slash, so the
/// search text may name both, as in `Cart/bob`.
fn searched_names(visit: &PageVisit) -> (&str, &str) {
    let text = visit.query.get("q");
    text.split_once('/')
        .unwrap_or((visit.query.get("type"), text))
}

fn search_form(namespace: &str, actor_type: &str, prefix: &str) -> Markup {
    let hidden = vec![("namespace", namespace.to_owned())];
    ActionForm::filter("/actors", hidden, "Search")
        .field("q", "Id begins with", prefix, "any")
        .field("type", "Type", actor_type, "all types")
        .into_markup()
}

/// Renders the types that were called, followed by the idle types that apps host.
fn type_table(stats: &ClusterStats, hosted_types: &BTreeSet<&str>) -> Markup {
    let mut table = traffic::table(&["Type", "App"]);
    for row in stats.types.iter().take(MAX_RANKED_ROWS) {
        let name = traffic::type_link(&row.namespace, &row.actor_type);
        let cells = traffic::cells(
            vec![name.note(namespace_label(&row.namespace)), plain(&row.app)],
            Some(&row.figures),
        );
        table.row(
            row_key(&[&row.namespace, &row.actor_type]),
            Tone::Plain,
            cells,
        );
    }

    let idle = hosted_types
        .iter()
        .copied()
        .filter(|name| stats.types.iter().all(|row| row.actor_type != *name));
    for name in idle.take(MAX_RANKED_ROWS.saturating_sub(stats.types.len())) {
        table.row(
            name,
            Tone::Plain,
            traffic::cells(vec![traffic::type_link("", name), dash()], None),
        );
    }

    table.render_or_placeholder(
        "No app hosts actors",
        "An app names its actor types in its answer to GET /dapr/config.",
    )
}

/// Renders one page of stored actors, leaving out those that hold the jobs of an app.
fn stored_table(visit: &PageVisit, stored: &StoredActorPage) -> Markup {
    let mut table = DataTable::new(&["Actor", "Keys", ">Reminders"]);
    let actors = stored
        .actors
        .iter()
        .filter(|actor| job::parse_app_id(&actor.actor_type).is_none());
    for actor in actors {
        let keys = format!(
            "{}{}",
            actor.keys.join(", "),
            if actor.more_keys { ", \u{2026}" } else { "" }
        );
        let cells = [
            actor_link(&actor.namespace, &actor.actor_type, &actor.id),
            if keys.is_empty() {
                dash()
            } else {
                inline("dim", human::ellipsize(&keys, MAX_CELL_CHARS / 2))
            },
            if actor.reminders == 0 {
                dash()
            } else {
                plain(actor.reminders)
            },
        ];
        table.row(
            row_key(&[&actor.namespace, &actor.actor_type, &actor.id]),
            Tone::Plain,
            cells,
        );
    }

    let (title, hint) = match (stored.next.is_some(), visit.query.get("q")) {
        (true, _) => ("None on this page", "The next page may have some."),
        (false, "") => (
            "No actor is stored",
            "An actor appears here when it saves state or registers a reminder.",
        ),
        (false, _) => (
            "No stored actor has such an id",
            "The search compares the beginning of ids, with case.",
        ),
    };
    table
        .render_or_placeholder(title, hint)
        .and(visit.pager("after", stored.next.as_deref()))
}

/// Renders links that use the search text as an exact actor id.
///
/// Every actor exists, even if it has never been called, so any id leads to a page.
fn direct_links(visit: &PageVisit, hosted_types: &BTreeSet<&str>) -> Markup {
    let namespace = visit.query.get("namespace");
    let (actor_type, id) = searched_names(visit);

    let types: Vec<&str> = if actor_type.is_empty() {
        hosted_types
            .iter()
            .copied()
            .take(MAX_DIRECT_LINKS)
            .collect()
    } else {
        vec![actor_type]
    };
    if id.is_empty() || types.is_empty() {
        return Markup::default();
    }

    let links = types.into_iter().map(|name| {
        let href = url(
            "/actor",
            &[("namespace", namespace), ("type", name), ("id", id)],
        );
        link(
            "chip mono",
            human::ellipsize(&format!("{name}/{id}"), MAX_CELL_CHARS / 3),
            href,
        )
    });
    inline("dim", "Open by this id:")
        .and(links.collect())
        .within("pager")
}

fn active_table(visit: &PageVisit, active: &ActivationPage) -> Markup {
    let prefix = visit.query.get("q");
    let mut table = DataTable::new(&["Actor", "Host", ">Last turn"]);

    // Sort by name, so that a row stays in place while the page updates itself.
    let mut actors: Vec<_> = active.actors.iter().collect();
    actors.sort_by(|a, b| (&a.actor_type, &a.actor_id).cmp(&(&b.actor_type, &b.actor_id)));
    for actor in actors {
        let turn = match &actor.method {
            Some(method) => badge(
                Tone::Good,
                format!("runs {}", human::ellipsize(method, MAX_CELL_CHARS / 4)),
            ),
            None => inline(
                "dim",
                format!("{} ago", human::millis(actor.last_turn_ms as f64)),
            ),
        };

        let name = actor_link(&actor.namespace, &actor.actor_type, &actor.actor_id);
        let key = row_key(&[&actor.namespace, &actor.actor_type, &actor.actor_id]);
        table.row(
            key,
            Tone::Plain,
            [name, actor.host.as_ref().map_or_else(dash, plain), turn],
        );
    }

    let (title, hint) = match (active.next.is_some(), prefix) {
        (true, _) => ("None on this page", "The next page may have some."),
        (false, "") => (
            "No actor is active",
            "A call activates an actor. It rests again when it has been idle.",
        ),
        (false, _) => ("No active actor has such an id", ""),
    };
    table
        .render_or_placeholder(title, hint)
        .and(visit.pager("active-after", active.next.as_deref()))
}
