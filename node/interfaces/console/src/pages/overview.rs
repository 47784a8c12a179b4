//! The console's start page: the health of the cluster in one sentence, and advice on any problems.

use crate::forms::non_empty;
use callboard_admin::calls::RunningCalls;
use callboard_admin::client::AdminClient;
use callboard_admin::cluster::{ListedNode, ListedNodeState, ListedProblem, StatusAnswer};
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{AcknowledgeProblems, GetStats, GetStatus, ListCalls, ListNodes};
use callboard_admin::stats::{CallFigures, ClusterStats};
use callboard_base::clock;
use callboard_util::human::{self, pluralize};
use futures_util::future::join4;

use super::cluster::{NodeColours, app_cell, state_badge};
use super::parts::{MAX_CELL_CHARS, render_result};
use super::{apps, traffic};
use crate::view::{
    ConsolePage, DataTable, Markup, Tone, dash, facts, inline, link, notice, panel, plain,
};
use crate::visit::PageVisit;
use crate::words;

/// The maximum number of nodes, and of methods, that the page lists.
const MAX_ROWS: usize = 6;
/// The minimum number of failed calls for a warning. They must also be at least 5% of all calls.
const MIN_ERRORS_FOR_WARNING: u64 = 5;
/// The kinds of problems that have a page with details, each with its headline and that page's
/// path.
const HEADLINES: [(&str, &str, &str); 10] = [
    (
        "no-majority",
        "Too many nodes are down, so a part of the cluster cannot serve.",
        "/cluster",
    ),
    (
        "no-owner",
        "Some partitions have no owner, so calls of their actors wait.",
        "/cluster",
    ),
    ("deadlock", "A deadlock blocks calls.", "/calls"),
    (
        "node-down",
        "Not all nodes are up. The others serve all data.",
        "/cluster",
    ),
    ("app-down", "An app does not answer.", "/apps"),
    ("events-parked", "Parked events wait for you.", "/topics"),
    (
        "lag-growing",
        "A subscriber does not keep up with its events.",
        "/topics",
    ),
    (
        "workflows-stalled",
        "Some workflows cannot go on.",
        "/workflows?status=STALLED",
    ),
    (
        "workflows-without-worker",
        "Some workflows wait for a worker.",
        "/workflows",
    ),
    ("deadlock-suspected", "A deadlock is suspected.", "/calls"),
];

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let (status, nodes, stats, calls) = join4(
        visit.request(GetStatus {}),
        visit.request(ListNodes::default()),
        visit.request(GetStats::default()),
        visit.request(ListCalls {
            limit: PageLimit(1),
            ..ListCalls::default()
        }),
    )
    .await;

    let listed_nodes: &[ListedNode] = nodes
        .as_ref()
        .map(|response| response.nodes.as_slice())
        .unwrap_or_default();
    let failing = stats
        .as_ref()
        .ok()
        .and_then(|stats| failing_calls_notice(&stats.total));
    let notices = render_result(&status, |status| {
        verdict(status, |problem| acknowledge_form(visit, problem))
    })
    .and(failing.unwrap_or_default());
    let summary = status
        .as_ref()
        .map(|status| summary(status, listed_nodes, calls.as_ref().ok()))
        .unwrap_or_default();

    let nodes_panel = panel("nodes", "Nodes").class("panel half").tools(link(
        "",
        "Cluster",
        "/cluster".to_owned(),
    ));
    let busiest = panel("busiest", "Busiest methods").class("panel half");
    let busiest = busiest.tools(link("", "All actors", "/actors".to_owned()));
    let map_panel = panel("map", "Who calls whom").tools(link("", "Apps", "/apps".to_owned()));
    let stats_with_calls = stats.as_ref().ok().filter(|stats| !stats.edges.is_empty());

    ConsolePage::new("overview", "/", "Overview")
        .lead("Numbers are of the last minute. Charts cover up to five minutes.")
        .with(panel("verdict", "").class("bare").body(notices))
        .with(panel("summary", "").body(summary))
        .with(render_result(&stats, traffic::tiles))
        .with(
            map_panel.body(
                stats_with_calls
                    .map(|stats| apps::render_map(&stats.edges))
                    .unwrap_or_default(),
            ),
        )
        .with(nodes_panel.body(render_result(&nodes, |response| {
            node_table(&response.nodes, stats.as_ref().ok())
        })))
        .with(busiest.body(render_result(&stats, |stats| {
            traffic::method_table(&stats.methods, MAX_ROWS)
        })))
}

/// Renders the list of problems under a headline about the worst one.
fn verdict(status: &StatusAnswer, button: impl Fn(&ListedProblem) -> Markup) -> Markup {
    let Some(worst) = status.problems.first() else {
        return healthy_notice(status);
    };

    let headline = HEADLINES.iter().find(|(kind, ..)| *kind == worst.kind);
    let details = headline.map(|(_, _, path)| link("", "Show the details", (*path).to_owned()));
    let sentence = headline.map_or("The cluster needs attention.", |(_, sentence, _)| sentence);
    let tone = if worst.severity == "critical" {
        Tone::Bad
    } else {
        Tone::Warn
    };

    let items = status
        .problems
        .iter()
        .map(|problem| problem_text(problem).and(button(problem)).within("item"))
        .chain(details);
    notice(tone, sentence, items.collect())
}

fn problem_text(problem: &ListedProblem) -> Markup {
    let description = words::sentence(&problem.what);
    let advice = words::sentence(&problem.advice);
    let since = words::format_relative(&problem.since, clock::wall().as_micros() / 1_000);
    let count = if problem.count > 0 {
        format!(", {} in all", human::count(problem.count))
    } else {
        String::new()
    };

    plain(format!("{description} {advice} First seen {since}{count}."))
}

/// Renders the button that takes a past event off the list. A condition has none.
fn acknowledge_form(visit: &PageVisit, problem: &ListedProblem) -> Markup {
    let request = AcknowledgeProblems {
        kind: problem.kind.clone(),
        subject: non_empty(&problem.subject),
    };
    visit
        .form(&request, "Acknowledge")
        .only_if(problem.count > 0)
        .into_markup()
}

fn healthy_notice(status: &StatusAnswer) -> Markup {
    let up = pluralize(
        status.nodes.up + status.nodes.leaving,
        "node is",
        "nodes are",
    );
    let remark = match (status.moves, status.nodes.storage) {
        (1.., _) => "Partitions are moving. Calls go on meanwhile.",
        (0, ..=1) => {
            "There is one copy of the data. With three storage nodes, one of them may fail."
        }
        (0, _) => "",
    };
    let spare = if status.may_fail > 0 {
        format!(", and {} may fail", status.may_fail)
    } else {
        String::new()
    };

    notice(
        Tone::Good,
        &format!("All is well: {up} up{spare}."),
        plain(remark),
    )
}

/// Returns a warning if many recent calls failed.
///
/// An app may return errors on purpose, so they get their own notice and do not count as a problem
/// of the cluster.
fn failing_calls_notice(total: &CallFigures) -> Option<Markup> {
    if total.errors < MIN_ERRORS_FOR_WARNING || total.errors < total.calls / 20 {
        return None;
    }

    let sentence = format!(
        "{} of the calls of the last minute have failed.",
        traffic::failed_share(total)
    );
    let details = link(
        "",
        "Show the failed calls",
        "/traces?only=failed".to_owned(),
    );
    Some(notice(Tone::Warn, &sentence, details))
}

/// Renders the key figures of the cluster.
fn summary(status: &StatusAnswer, nodes: &[ListedNode], calls: Option<&RunningCalls>) -> Markup {
    let figure = |number: usize| inline("figure", human::count(number));
    let mut apps: Vec<&str> = nodes
        .iter()
        .filter_map(|node| Some(node.app.as_ref()?.id.as_str()))
        .collect();
    let instances = apps.len();
    apps.sort_unstable();
    apps.dedup();
    let up = status.nodes.up + status.nodes.leaving;

    let running = calls.map_or_else(dash, |calls| {
        figure(calls.running).note(format!("{} waiting", calls.waiting))
    });
    let storage = pluralize(status.nodes.storage, "storage node", "storage nodes");
    let zone = match status.zone_may_fail {
        Some(true) => "; any one zone may fail",
        Some(false) => "; not every zone may fail",
        None => "",
    };

    let mut entries = vec![
        (
            "Nodes up",
            figure(up).note(format!("of {}", up + status.nodes.down)),
        ),
        (
            "Nodes that may fail",
            figure(status.may_fail).note(format!("of {storage}{zone}")),
        ),
        (
            "Apps",
            figure(apps.len()).note(pluralize(instances, "instance", "instances")),
        ),
        (
            "Partitions",
            figure(status.partitions.total).note(match status.partitions.splitting_to {
                Some(target) => format!("splitting into {target}"),
                None => format!("{} moving", status.moves),
            }),
        ),
        ("Running calls", running),
    ];
    for backup in &status.backups {
        let age = backup.age_seconds.map(human::seconds);
        let age = age.map_or_else(dash, |age| inline("figure", age));
        entries.push((
            "Age of the backup",
            age.note(human::ellipsize(&backup.to, MAX_CELL_CHARS)),
        ));
    }

    facts(entries)
}

/// Renders up to `MAX_ROWS` nodes, starting with those that are down.
fn node_table(nodes: &[ListedNode], stats: Option<&ClusterStats>) -> Markup {
    let colours = NodeColours::new(nodes);
    let mut sorted: Vec<&ListedNode> = nodes.iter().collect();
    sorted.sort_by_key(|node| node.state != ListedNodeState::Down);

    let mut table = DataTable::new(&["Node", "State", "App", ">Partitions", ">Calls/s from it"]);
    for node in sorted.into_iter().take(MAX_ROWS) {
        let figures = stats.and_then(|stats| stats.nodes.iter().find(|row| row.id == node.id));
        let rate = figures.map_or_else(dash, |row| {
            plain(human::rounded(row.figures.calls_per_second))
        });
        let name = colours.swatch(&node.id, &node.name);
        table.row(
            &node.id,
            Tone::Plain,
            [
                name,
                state_badge(node),
                app_cell(node),
                plain(node.leads),
                rate,
            ],
        );
    }

    let more = nodes.len().saturating_sub(MAX_ROWS);
    let more =
        (more > 0).then(|| link("", format!("{more} more"), "/cluster".to_owned()).within("pager"));
    table
        .render_or_placeholder("No node is registered yet", "")
        .and(more.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use callboard_admin::cluster::NodeTally;

    use super::*;

    #[test]
    fn all_is_well_only_with_an_empty_list() {
        let nodes = NodeTally {
            storage: 3,
            up: 3,
            ..NodeTally::default()
        };
        let mut status = StatusAnswer {
            nodes,
            may_fail: 1,
            ..StatusAnswer::default()
        };
        assert!(
            verdict(&status, |_| Markup::default())
                .to_string()
                .contains("All is well: 3 nodes are up, and 1 may fail.")
        );
        for (kind, headline) in [
            ("of-a-later-version", "needs attention"),
            ("deadlock", "A deadlock blocks calls."),
        ] {
            let problem = ListedProblem {
                kind: kind.into(),
                what: "it fails".into(),
                advice: "act".into(),
                ..ListedProblem::default()
            };
            status.problems.insert(0, problem);
            let shown = verdict(&status, |_| Markup::default()).to_string();
            assert!(
                shown.contains(headline) && !shown.contains("All is well"),
                "{shown}"
            );
            assert_eq!(
                shown.matches("It fails. Act.").count(),
                status.problems.len()
            );
        }
    }

    #[test]
    fn only_many_failed_calls_get_a_notice() {
        let is_shown = |errors| {
            failing_calls_notice(&CallFigures {
                calls: 100,
                errors,
                ..CallFigures::default()
            })
            .is_some()
        };
        assert_eq!([1, 50].map(is_shown), [false, true]);
    }

    #[test]
    fn each_headline_is_for_a_documented_kind() {
        let page = include_str!("../../../../../deploy/docs/reference/problems.md");
        for (kind, ..) in HEADLINES {
            assert!(page.contains(&format!("\n| `{kind}` ")), "{kind}");
        }
    }
}
