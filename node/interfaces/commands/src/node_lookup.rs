//! Finds the node that an operator names in `remove` or `revoke`.
//!
//! An enrolled gateway chooses its own name and address, and may copy those of another node. Only
//! its id is proven. So a name selects a node only if no enrolled gateway makes it ambiguous.

use std::collections::BTreeSet;

use anyhow::bail;
use callboard_admin::cluster::{ListedNode, ListedNodeState};
use callboard_admin::enrolment::ListedGateway;
use callboard_types::NodeId;

use crate::table::printable;

/// The maximum number of nodes that an error lists.
const MAX_LISTED_NODES: usize = 10;

/// Finds the only node whose id, name or address is `query`.
pub fn find_node<'a>(nodes: &'a [ListedNode], query: &str) -> anyhow::Result<&'a ListedNode> {
    only_match(&matching_nodes(nodes, query), query)
}

/// Finds a node like [`find_node`]. A replacement may have the same name or address, so among full
/// members a node that is down takes precedence.
pub fn find_dead_node<'a>(nodes: &'a [ListedNode], query: &str) -> anyhow::Result<&'a ListedNode> {
    let mut matches = matching_nodes(nodes, query);
    let is_down = |node: &&ListedNode| node.state == ListedNodeState::Down;

    if matches.iter().all(|node| node.enrolled.is_none()) && matches.iter().any(is_down) {
        matches.retain(is_down);
    }
    only_match(&matches, query)
}

/// Adds the enrolled gateways that run without a record, and so are missing from `nodes`.
pub fn add_unregistered(nodes: &mut Vec<ListedNode>, mut gateways: Vec<ListedGateway>) {
    let registered: BTreeSet<_> = nodes.iter().map(|node| &node.id).collect();
    gateways.retain(|gateway| !registered.contains(&gateway.id));

    nodes.extend(gateways.into_iter().map(|gateway| ListedNode {
        id: gateway.id,
        name: gateway.name,
        enrolled: Some(gateway.identity),
        ..ListedNode::default()
    }));
}

fn matching_nodes<'a>(nodes: &'a [ListedNode], query: &str) -> Vec<&'a ListedNode> {
    if let Some(node) = nodes.iter().find(|node| node.id == query) {
        return vec![node];
    }

    // The id of a node that has left must not select a gateway that has taken it as its name.
    let is_id = query
        .parse::<NodeId>()
        .is_ok_and(|id| id.to_string() == query);
    let is_named = |node: &&ListedNode| {
        node.name == query || node.address == query || node.name.split('@').next() == Some(query)
    };
    nodes
        .iter()
        .filter(|node| !is_id || node.enrolled.is_none())
        .filter(is_named)
        .collect()
}

fn only_match<'a>(matches: &[&'a ListedNode], query: &str) -> anyhow::Result<&'a ListedNode> {
    match matches {
        [] => bail!("the cluster has no node {query}; `callboard nodes` lists them"),
        [node] => Ok(node),
        several => {
            let listed = several.iter().take(MAX_LISTED_NODES);
            let descriptions: Vec<_> = listed.map(|node| describe(node)).collect();
            bail!(
                "{query} names {} nodes; give the id of one: {}",
                several.len(),
                printable(&descriptions.join(", "))
            )
        }
    }
}

fn describe(node: &ListedNode) -> String {
    match &node.enrolled {
        Some(identity) => format!(
            "{} ({} of {}/{})",
            node.id, identity.role, identity.namespace, identity.app
        ),
        None => format!("{} at {}", node.id, node.address),
    }
}

#[cfg(test)]
mod tests {
    use ListedNodeState::{Down, Up};
    use callboard_admin::enrolment::ListedIdentity;

    use super::*;

    fn member(id: u8, name: &str, state: ListedNodeState) -> ListedNode {
        ListedNode {
            id: id.to_string(),
            name: name.to_owned(),
            address: format!("h:{id}"),
            state,
            ..ListedNode::default()
        }
    }

    fn enrolled(id: u8, name: &str, state: ListedNodeState) -> ListedNode {
        ListedNode {
            enrolled: Some(ListedIdentity::default()),
            ..member(id, name, state)
        }
    }

    #[test]
    fn a_gateway_without_a_record_is_found_by_its_name() {
        let mut nodes = vec![member(1, "bank", Up)];
        let gateway = |id: &str, name: &str| ListedGateway {
            id: id.to_owned(),
            name: name.to_owned(),
            identity: ListedIdentity::default(),
        };
        let gateways = vec![gateway(&nodes[0].id, "bank"), gateway("2", "blog@2")];

        add_unregistered(&mut nodes, gateways);

        assert_eq!(nodes.len(), 2);
        assert_eq!(find_node(&nodes, "blog").unwrap().id, "2");
    }

    #[test]
    fn a_node_is_found_by_id_name_or_address_and_a_dead_one_comes_before_its_replacement() {
        let nodes = [
            member(1, "a", Up),
            member(2, "a", Down),
            member(3, "b", Down),
            member(4, "b", Down),
        ];
        for (query, id) in [("a", "2"), ("1", "1"), ("h:4", "4")] {
            assert_eq!(find_dead_node(&nodes, query).unwrap().id, id);
        }

        let error = |query| find_dead_node(&nodes, query).unwrap_err().to_string();
        assert!(error("b").ends_with("3 at h:3, 4 at h:4"));
        assert!(error("c").contains("no node c"));
    }

    #[test]
    fn an_enrolled_gateway_cannot_make_a_command_select_the_wrong_node() {
        let departed = NodeId(9).to_string();
        let nodes = [
            member(1, "store", Down),
            enrolled(2, "store@2", Up),
            enrolled(3, "bank@3", Up),
            enrolled(4, "bank@4", Down),
            enrolled(5, "3", Down),
            enrolled(6, "h:1", Down),
            enrolled(7, &departed, Down),
            enrolled(8, "blog", Up),
        ];

        for find in [find_node, find_dead_node] {
            for query in ["store", "bank", "h:1", &departed] {
                assert!(find(&nodes, query).is_err(), "{query}");
            }
            for (query, id) in [("3", "3"), ("bank@4", "4"), ("blog", "8")] {
                assert_eq!(find(&nodes, query).unwrap().id, id);
            }
        }
    }
}
