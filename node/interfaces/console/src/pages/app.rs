//! The page of one app: its Components, its subscriptions, and what it has stored.

use callboard_admin::apps::{AppComponentLine, AppDetails, StoreValueLine, StoreValuePage};
use callboard_admin::client::AdminClient;
use callboard_admin::requests::{GetApp, GetStats, ListStoreValues};
use callboard_admin::stats::ClusterStats;
use callboard_util::human;
use futures_util::future::join;
use http::StatusCode;

use super::parts::{
    MAX_CELL_CHARS, PAGE_ROWS, app_url, namespace_label, render_result, row_key,
    unresponsive_notice,
};
use super::traffic;
use crate::view::{
    ConsolePage, DataTable, Markup, Tone, badge, code, dash, empty, inline, link, panel, plain,
};
use crate::visit::{PageVisit, relative_time, url};
use crate::words;

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let id = visit.query.get("id");
    let request = GetApp {
        namespace: visit.query.non_empty("namespace"),
        id: id.to_owned(),
    };
    let (app, stats) = join(visit.request(request), visit.request(GetStats::default())).await;

    let page = ConsolePage::new("app", "/apps", id);
    let app = match app {
        Ok(app) => app,
        Err(refusal) if refusal.status == StatusCode::NOT_FOUND => {
            let hint = "It has stopped, or it is a caller or a server outside the cluster.";
            return page.with(panel("components", "").body(empty("No node runs this app", hint)));
        }
        Err(refusal) => return page.with(refusal.notice()),
    };

    let values = values_panel(visit, &app).await;
    let other_namespaces = app
        .namespaces
        .iter()
        .filter(|other| **other != app.namespace);
    let other_namespaces: Markup = other_namespaces
        .map(|other| {
            link(
                "button",
                format!("In namespace {other}"),
                app_url(other, id),
            )
        })
        .collect();
    let lead =
        plain(format!("Runs at {}.", join_names(&app.nodes))).note(namespace_label(&app.namespace));
    let deliveries = render_result(&stats, |stats| delivery_table(stats, &app.namespace, id));

    ConsolePage { lead, ..page }
        .tools(other_namespaces)
        .with(unresponsive_notice(&app.silent))
        .with(panel("components", "Components").body(component_table(&app)))
        .with(panel("subscriptions", "Subscriptions").body(subscription_table(&app)))
        .with(
            panel("deliveries", "Deliveries")
                .hint("in the last minute")
                .body(deliveries),
        )
        .with(values)
}

fn join_names(nodes: &[String]) -> String {
    human::ellipsize(&nodes.join(", "), MAX_CELL_CHARS)
}

/// Returns a note that lists `nodes`, or an empty string if they are all of the app's nodes.
fn node_subset_note(nodes: &[String], app: &AppDetails) -> String {
    if nodes.len() == app.nodes.len() {
        String::new()
    } else {
        format!("only at {}", join_names(nodes))
    }
}

fn mono_or_dash(text: &str) -> Markup {
    if text.is_empty() {
        dash()
    } else {
        inline("mono", text)
    }
}

fn component_table(app: &AppDetails) -> Markup {
    let mut table = DataTable::new(&["Name", "Type", "*State"]);
    for (index, line) in app.components.iter().enumerate() {
        let (tone, state) = match &line.ignored {
            Some(reason) => (Tone::Warn, badge(Tone::Warn, "ignored").note(reason)),
            None => (Tone::Plain, badge(Tone::Good, "in use")),
        };
        table.row(
            index,
            tone,
            [
                mono_or_dash(&line.name).note(node_subset_note(&line.nodes, app)),
                mono_or_dash(&line.kind),
                state,
            ],
        );
    }

    table.render_or_placeholder(
        "It has no Components",
        "Its node reads them from the folders of --resources-path.",
    )
}

fn subscription_table(app: &AppDetails) -> Markup {
    let mut table = DataTable::new(&["Topic", "Group", "Goes to", "Dead letter topic", "Kind"]);
    for (index, line) in app.subscriptions.iter().enumerate() {
        let href = url(
            "/topic",
            &[
                ("namespace", &app.namespace),
                ("pubsub", &line.pubsub),
                ("topic", &line.topic),
            ],
        );
        let (tone, group) = match &line.group {
            Some(group) => (Tone::Plain, inline("mono", group)),
            None => (
                Tone::Warn,
                badge(Tone::Warn, "refused").note("its Component is missing, or forbids the topic"),
            ),
        };

        let cells = [
            link("mono", &line.topic, href).note(&line.pubsub),
            group,
            mono_or_dash(&line.targets.join(", ")),
            mono_or_dash(line.dead_letter_topic.as_deref().unwrap_or_default()),
            plain(line.kind.to_lowercase()).note(node_subset_note(&line.nodes, app)),
        ];
        table.row(index, tone, cells);
    }

    table.render_or_placeholder(
        "It has no subscriptions",
        "An app names them at /dapr/subscribe, or in a Subscription file.",
    )
}

fn delivery_table(stats: &ClusterStats, namespace: &str, id: &str) -> Markup {
    let mut table = traffic::table(&["Kind", "Topic or binding"]);
    for row in stats
        .handlers
        .iter()
        .filter(|row| row.namespace == namespace && row.app == id)
    {
        let cells = traffic::cells(
            vec![plain(&row.kind), mono_or_dash(&row.name)],
            Some(&row.figures),
        );
        table.row(row_key(&[&row.kind, &row.name]), Tone::Plain, cells);
    }

    table.render_or_nothing()
}

/// Fetches and renders one page of values from the selected store, which defaults to the first.
async fn values_panel(visit: &PageVisit, app: &AppDetails) -> Markup {
    // Only state stores have a key prefix.
    let mut stores: Vec<&AppComponentLine> = app
        .components
        .iter()
        .filter(|line| line.key_prefix.is_some())
        .collect();
    stores.dedup_by(|a, b| a.name == b.name);

    let selected = stores
        .iter()
        .find(|line| line.name == visit.query.get("store"));
    let Some(store) = selected.or(stores.first()) else {
        return Markup::default();
    };

    let request = ListStoreValues {
        namespace: Some(app.namespace.clone()),
        store: store.name.clone(),
        prefix: store.key_prefix.clone(),
        limit: PAGE_ROWS,
        after: visit.query.non_empty("after"),
    };
    let page = visit.request(request).await;

    let tabs = stores.iter().map(|line| {
        let href = url(
            "/app",
            &[
                ("namespace", &app.namespace),
                ("id", visit.query.get("id")),
                ("store", &line.name),
            ],
        );
        let class = if line.name == store.name {
            "current"
        } else {
            ""
        };
        link(class, &line.name, href)
    });

    let table = render_result(&page, |page| {
        value_table(page, store).and(visit.pager("after", page.next.as_deref()))
    });
    panel("values", "Stored values")
        .tools(tabs.collect::<Markup>().within("tabs"))
        .body(table)
}

fn value_table(page: &StoreValuePage, store: &AppComponentLine) -> Markup {
    let mut table = DataTable::new(&["Key", "*Value", ">Size", ">Expires"]);
    for StoreValueLine {
        line,
        partition_key,
    } in &page.values
    {
        let value = if store.is_encrypted {
            badge(Tone::Plain, "encrypted")
        } else {
            code(&words::pretty_json(&line.value)).note(if line.is_partial {
                "This value is cut, or is no text."
            } else {
                ""
            })
        };
        let has_default_partition = partition_key.is_empty() || *partition_key == line.key;
        let partition = if has_default_partition {
            String::new()
        } else {
            format!("partition key {partition_key}")
        };

        let cells = [
            inline("mono", &line.key).note(partition),
            value,
            plain(human::size(line.size)),
            line.expires_at
                .as_deref()
                .map_or_else(|| inline("dim", "never"), relative_time),
        ];
        table.row(row_key(&[partition_key, &line.key]), Tone::Plain, cells);
    }

    table.render_or_placeholder(
        "No values",
        "Values appear here when the app saves them. Each actor has its state on its own page.",
    )
}
