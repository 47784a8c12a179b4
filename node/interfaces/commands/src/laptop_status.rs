//! Formats the status of a cluster with a single storage node, as on a laptop. Does no I/O.
//!
//! Partitions, majorities and roles do not matter in such a cluster, so the status has just three
//! lines: overall health, the apps, and the data.

use std::collections::{BTreeMap, BTreeSet};

use callboard_admin::cluster::{ListedNode, ListedNodeState, ListedProblem, StatusAnswer};
use callboard_util::human::pluralize;

use crate::table::printable;

/// The maximum number of names printed in one list.
const MAX_NAMES: usize = 8;

/// Returns the lines about health, apps and data.
pub fn lines(status: &StatusAnswer, nodes: &[ListedNode]) -> [String; 3] {
    let live_nodes: Vec<_> = nodes
        .iter()
        .filter(|node| node.state != ListedNodeState::Down)
        .collect();
    let headline = format!(
        "{}: {} in cluster {}.",
        verdict(&status.problems),
        pluralize(live_nodes.len(), "node runs", "nodes run"),
        status.name.as_deref().unwrap_or_default(),
    );

    let data = if status.ephemeral {
        "Data: temporary (--ephemeral). It is gone when its node ends."
    } else {
        "Data: kept on disk, in one copy. For more copies, see `callboard help clusters`."
    };
    let total = status.partitions.total;
    let splits = status
        .partitions
        .splitting_to
        .map(|target| format!(" It splits: {total} of {target} partitions."));

    [
        printable(&headline),
        printable(&format_apps(&live_nodes)),
        data.to_owned() + &splits.unwrap_or_default(),
    ]
}

/// Returns the phrase that sums up the health of a cluster of any size.
pub fn verdict(problems: &[ListedProblem]) -> &'static str {
    if problems.is_empty() {
        "All is well"
    } else {
        "Not all is well"
    }
}

fn format_apps(nodes: &[&ListedNode]) -> String {
    let mut apps: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for node in nodes {
        if let Some(app) = &node.app {
            apps.entry(app.id.as_str())
                .or_default()
                .extend(node.types.iter().cloned());
        }
    }

    let app_list = apps.into_iter().map(|(app, types)| {
        if types.is_empty() {
            app.to_owned()
        } else {
            format!(
                "{app} (actors: {})",
                join_truncated(types.into_iter().collect())
            )
        }
    });
    let app_list = join_truncated(app_list.collect());
    format!(
        "Apps: {}.",
        if app_list.is_empty() {
            "none"
        } else {
            app_list.as_str()
        }
    )
}

fn join_truncated(mut names: Vec<String>) -> String {
    if names.len() > MAX_NAMES {
        let more = names.split_off(MAX_NAMES).len();
        names.push(format!("and {more} more"));
    }
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use callboard_admin::cluster::ListedNodeApp;

    use super::*;

    fn node(name: &str, types: &[&str]) -> ListedNode {
        let app = Some(ListedNodeApp {
            id: name.into(),
            healthy: true,
        });
        ListedNode {
            name: name.into(),
            app,
            types: types.iter().map(ToString::to_string).collect(),
            ..ListedNode::default()
        }
    }

    fn status() -> StatusAnswer {
        StatusAnswer {
            name: Some("default".into()),
            ..StatusAnswer::default()
        }
    }

    #[test]
    fn the_lines_name_nodes_apps_and_data() {
        let expected = [
            "All is well: 2 nodes run in cluster default.",
            "Apps: shop (actors: Cart, Order), till.",
            "Data: kept on disk, in one copy. For more copies, see `callboard help clusters`.",
        ];
        assert_eq!(
            lines(
                &status(),
                &[node("shop", &["Cart", "Order"]), node("till", &[])]
            ),
            expected
        );
        assert!(
            lines(
                &StatusAnswer {
                    ephemeral: true,
                    ..status()
                },
                &[]
            )[2]
            .contains("gone")
        );
    }

    #[test]
    fn all_is_well_only_without_any_trouble() {
        let troubled = StatusAnswer {
            problems: vec![ListedProblem::default()],
            ..status()
        };
        assert_eq!(
            lines(&troubled, &[node("shop", &[])])[0],
            "Not all is well: 1 node runs in cluster default."
        );
    }
}
