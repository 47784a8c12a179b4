//! The apps page: where each app runs, and the calls between apps. An *edge* is the traffic from
//! one app to another, or to one of its actor types or topics.

use std::collections::{BTreeMap, BTreeSet};

use callboard_admin::apps::AppRoster;
use callboard_admin::client::AdminClient;
use callboard_admin::cluster::{ListedNode, NodesAnswer};
use callboard_admin::requests::{GetStats, ListApps, ListNodes};
use callboard_admin::stats::{CallEdge, ClusterStats};
use callboard_util::human;
use futures_util::future::join3;

use super::parts::{
    app_url, namespace_label, render_result, row_key, type_url, unresponsive_notice,
};
use super::traffic;
use crate::drawings::{MapArrow, call_map};
use crate::view::{ConsolePage, Markup, Tone, badge, dash, empty, inline, link, panel, plain};
use crate::visit::PageVisit;

/// The maximum number of arrows on the map. The table lists all connections.
const MAX_ARROWS: usize = 20;
/// An arrow is red if more than one in this many calls fails.
const CALLS_PER_TOLERATED_ERROR: u64 = 100;
/// The maximum number of nodes, and of actor types, in an app's row.
const MAX_CHIPS: usize = 12;

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let (nodes, stats, roster) = join3(
        visit.request(ListNodes::default()),
        visit.request(GetStats::default()),
        visit.request(ListApps {}),
    )
    .await;

    let roster = roster.unwrap_or_default();
    let hint = match &stats {
        Ok(stats) if stats.edges.len() > MAX_ARROWS => {
            format!("the {MAX_ARROWS} busiest connections of the last minute")
        }
        Ok(_) | Err(_) => "in the last minute".to_owned(),
    };
    let edges = stats
        .as_ref()
        .map(|stats| edge_table(&stats.edges))
        .unwrap_or_default();

    ConsolePage::new("apps", "/apps", "Apps")
        .lead("Your programs, each beside a node.")
        .with(
            stats
                .as_ref()
                .map(|stats| unresponsive_notice(&stats.silent))
                .unwrap_or_default(),
        )
        .with(
            panel("apps", "Who runs where").body(render_result(&nodes, |response| {
                app_table(response, &roster, stats.as_ref().ok())
            })),
        )
        .with(
            panel("map", "Who calls whom")
                .hint(hint)
                .body(render_result(&stats, |stats| render_map(&stats.edges))),
        )
        .with(panel("edges", "Connections").body(edges))
}

/// Renders the apps that the nodes report, followed by those without an app port, which only
/// `roster` lists.
fn app_table(response: &NodesAnswer, roster: &AppRoster, stats: Option<&ClusterStats>) -> Markup {
    let mut apps: BTreeMap<&str, Vec<&ListedNode>> = BTreeMap::new();
    for node in &response.nodes {
        if let Some(app) = &node.app {
            apps.entry(app.id.as_str()).or_default().push(node);
        }
    }

    let mut table = traffic::table(&["App", "Instances", "Nodes", "Actor types"]);
    for (&app, nodes) in &apps {
        let is_healthy = |node: &ListedNode| node.app.as_ref().is_some_and(|app| app.healthy);
        let healthy = nodes.iter().filter(|node| is_healthy(node)).count();
        let tone = if healthy == nodes.len() {
            Tone::Good
        } else {
            Tone::Warn
        };

        let node_chips = nodes.iter().map(|node| {
            let class = if is_healthy(node) {
                "chip"
            } else {
                "chip warn"
            };
            inline(class, &node.name)
        });
        let types: BTreeSet<&String> = nodes.iter().flat_map(|node| &node.types).collect();
        let leading_cells = vec![
            link("strong", app, app_url("", app)),
            badge(tone, format!("{healthy} of {} healthy", nodes.len())),
            chip_list(node_chips),
            chip_list(
                types
                    .iter()
                    .map(|name| link("chip mono", name, type_url("", name))),
            ),
        ];
        let figures = stats
            .and_then(|stats| stats.apps.iter().find(|row| row.app == app))
            .map(|row| &row.figures);
        table.row(app, Tone::Plain, traffic::cells(leading_cells, figures));
    }

    for app in roster
        .apps
        .iter()
        .filter(|app| !apps.contains_key(app.id.as_str()))
    {
        let leading_cells = vec![
            link("strong", &app.id, app_url(&app.namespace, &app.id))
                .note(namespace_label(&app.namespace)),
            badge(Tone::Plain, format!("{} without a port", app.nodes.len())),
            chip_list(app.nodes.iter().map(|name| inline("chip", name))),
            dash(),
        ];
        table.row(
            row_key(&[&app.namespace, &app.id]),
            Tone::Plain,
            traffic::cells(leading_cells, None),
        );
    }

    table.render_or_placeholder(
        "No app runs",
        "Start one: callboard run --app-id shop --app-port 8080 -- python app.py",
    )
}

/// Renders the first `MAX_CHIPS` names and the number of the rest.
fn chip_list(names: impl ExactSizeIterator<Item = Markup>) -> Markup {
    let more = names.len().saturating_sub(MAX_CHIPS);
    let more = (more > 0).then(|| inline("dim", format!("and {more} more")));
    let names: Markup = names.take(MAX_CHIPS).chain(more).collect();
    if names.is_empty() {
        dash()
    } else {
        names.within("chips")
    }
}

/// Renders the call map for the first `MAX_ARROWS` edges.
pub fn render_map(edges: &[CallEdge]) -> Markup {
    if edges.is_empty() {
        return empty(
            "No calls in the last minute",
            "Call an actor, invoke an app or publish an event, and an arrow appears here.",
        );
    }

    let arrows: Vec<_> = edges.iter().take(MAX_ARROWS).map(edge_arrow).collect();
    call_map(&arrows).within("scroll padded")
}

fn edge_arrow(edge: &CallEdge) -> MapArrow {
    let figures = &edge.figures;
    let (target, href) = match (&edge.actor_type, &edge.topic) {
        (Some(name), _) => (name.clone(), type_url(&edge.namespace, name)),
        (None, Some(topic)) => (topic.clone(), app_url(&edge.namespace, &edge.to)),
        (None, None) => ("invocations".to_owned(), String::new()),
    };
    let to = if edge.to.is_empty() {
        "(no app)".to_owned()
    } else {
        edge.to.clone()
    };

    let unit = if edge.topic.is_some() { " events" } else { "" };
    let rate = human::rounded(figures.calls_per_second) + unit;
    let failed = traffic::failed_share(figures);
    let label = if figures.errors == 0 {
        format!("{rate}/s")
    } else {
        format!("{rate}/s \u{b7} {failed} fail")
    };
    let tone = if figures.errors > figures.calls / CALLS_PER_TOLERATED_ERROR {
        Tone::Bad
    } else {
        Tone::Plain
    };
    let median = human::millis(figures.p50_ms);
    let namespace = namespace_label(&edge.namespace);
    let tooltip = format!(
        "{} calls {to}, {target}: {label}, p50 {median} {namespace}",
        edge.from
    );

    MapArrow {
        from: edge.from.clone(),
        to,
        target,
        href,
        rate: figures.calls_per_second,
        label,
        tooltip,
        tone,
    }
}

fn edge_table(edges: &[CallEdge]) -> Markup {
    let mut table = traffic::table(&["Caller", "App", "Actor type or topic"]);
    for edge in edges {
        let actor_type = edge.actor_type.as_deref();
        let topic = edge.topic.as_deref();
        let target_cell = match (actor_type, topic) {
            (Some(name), _) => traffic::type_link(&edge.namespace, name),
            (None, Some(name)) => inline("dim", "topic").and(inline("mono", name)),
            (None, None) => dash(),
        };
        let leading_cells = vec![
            link("nowrap", &edge.from, app_url("", &edge.from)),
            plain(&edge.to).note(namespace_label(&edge.namespace)),
            target_cell,
        ];
        let key = row_key(&[
            &edge.namespace,
            &edge.from,
            &edge.to,
            actor_type.unwrap_or_default(),
            topic.unwrap_or_default(),
        ]);
        table.row(
            key,
            Tone::Plain,
            traffic::cells(leading_cells, Some(&edge.figures)),
        );
    }

    table.render_or_nothing()
}
