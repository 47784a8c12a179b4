//! The console's cluster page, and the page that previews the drain of a node.
//!
//! The cluster page shows the partitions as a ring, the nodes, the replicas that are moving, and
//! each Raft group. Texts for users call a replica a *copy*.

use std::collections::BTreeMap;

use callboard_admin::client::AdminClient;
use callboard_admin::cluster::{
    ListedCopy, ListedGroup, ListedNode, ListedNodeDisk, ListedNodeRole, ListedNodeState,
    ListedTransfer, MovedSeat, MovesAnswer, PartitionsAnswer,
};
use callboard_admin::parameters::{NodeParameter, WaitSeconds};
use callboard_admin::requests::{DrainNode, ListMoves, ListNodes, ListPartitions};
use callboard_util::human::{self, pluralize};
use futures_util::future::join3;

use super::parts::{MAX_CELL_CHARS, render_result};
use crate::drawings::{RingSector, ring};
use crate::view::{
    ConsolePage, DataTable, Markup, Tone, badge, dash, inline, inline_with_tooltip, link, notice,
    panel, plain,
};
use crate::visit::{PageVisit, relative_time, url};

/// The number of node colours in the style sheet.
pub const COLOUR_COUNT: usize = 8;
/// The lag, in log entries, up to which a replica counts as current. Nodes report at different
/// moments, so under load a current replica can appear this far behind.
const TOLERATED_LAG: u64 = 1_000;
/// The maximum number of nodes listed. A cluster may have thousands of gateways.
const MAX_NODE_ROWS: usize = 200;

/// Maps the id of each storage node to the CSS class of its colour.
pub struct NodeColours(BTreeMap<String, String>);

impl NodeColours {
    pub fn new(nodes: &[ListedNode]) -> Self {
        let storage = nodes
            .iter()
            .filter(|node| node.role == ListedNodeRole::Storage)
            .enumerate();
        Self(
            storage
                .map(|(index, node)| (node.id.clone(), format!("n{}", index % COLOUR_COUNT)))
                .collect(),
        )
    }

    fn class(&self, id: &str) -> &str {
        self.0.get(id).map_or("", String::as_str)
    }

    /// Renders a node's name with its colour swatch.
    pub fn swatch(&self, id: &str, name: &str) -> Markup {
        inline(&format!("swatch {}", self.class(id)), name)
    }
}

pub fn state_badge(node: &ListedNode) -> Markup {
    match node.state {
        ListedNodeState::Up => badge(Tone::Good, "up"),
        ListedNodeState::Leaving => badge(Tone::Warn, "leaving"),
        ListedNodeState::Down => badge(Tone::Bad, "down"),
    }
}

pub fn app_cell(node: &ListedNode) -> Markup {
    match &node.app {
        Some(app) if app.healthy => plain(&app.id),
        Some(app) => plain(&app.id).and(badge(Tone::Warn, "no answer")),
        None => dash(),
    }
}

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let (nodes, groups, moves) = join3(
        visit.request(ListNodes { sizes: true }),
        visit.request(ListPartitions {}),
        visit.request(ListMoves {}),
    )
    .await;

    let listed_nodes = nodes
        .as_ref()
        .map(|response| response.nodes.as_slice())
        .unwrap_or_default();
    let colours = NodeColours::new(listed_nodes);
    let ring_panel = panel("ring", "Ring")
        .class("panel third")
        .hint("owners outside, copies inside");
    let nodes_panel = panel("nodes", "Nodes").class("panel two-thirds");
    let partitions = panel("partitions", "Partitions").hint("lag is in entries of the log");

    ConsolePage::new("cluster", "/cluster", "Cluster")
        .lead(
            "Each actor belongs to one partition. One node owns the partition, and others keep \
             copies of it.",
        )
        .with(ring_panel.body(render_result(&groups, |groups| {
            render_ring(groups, &colours)
        })))
        .with(nodes_panel.body(render_result(&nodes, |response| {
            node_table(visit, &response.nodes, &colours)
        })))
        .with(
            panel("moves", "Moves")
                .class("panel two-thirds")
                .body(render_result(&moves, |moves| move_table(moves, &colours))),
        )
        .with(partitions.body(render_result(&groups, |groups| {
            group_table(groups, &colours)
        })))
}

/// The condition of one replica of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplicaCondition {
    Current,
    Behind,
    Arriving,
    Leaving,
    Unresponsive,
}

impl ReplicaCondition {
    fn for_replica(group: &ListedGroup, replica: &ListedCopy) -> Self {
        // `wanted` is the role (voter or learner) that the placement table gives the replica, and
        // `seat` the role that it has now.
        match (&replica.wanted, replica.applied) {
            (None, _) => Self::Leaving,
            _ if group.leader.is_some() && replica.wanted != replica.seat => Self::Arriving,
            (Some(_), None) => Self::Unresponsive,
            _ if lag(group, replica).is_some_and(|lag| lag > TOLERATED_LAG) => Self::Behind,
            (Some(_), Some(_)) => Self::Current,
        }
    }

    /// Returns the CSS class for the ring and the label for the table.
    const fn class_and_label(self) -> (&'static str, &'static str) {
        match self {
            Self::Current => ("copy", ""),
            Self::Behind => ("behind", "behind"),
            Self::Arriving => ("moving", "arriving"),
            Self::Leaving => ("moving", "leaving"),
            Self::Unresponsive => ("missing", "no answer"),
        }
    }
}

/// Returns the number of entries by which a replica trails its group, if both positions are known.
fn lag(group: &ListedGroup, replica: &ListedCopy) -> Option<u64> {
    Some(group.applied?.saturating_sub(replica.applied?))
}

fn render_ring(groups: &PartitionsAnswer, colours: &NodeColours) -> Markup {
    let sectors: Vec<_> = groups
        .partitions
        .iter()
        .map(|group| ring_sector(group, colours))
        .collect();
    let caption = if sectors.len() == 1 {
        "partition"
    } else {
        "partitions"
    };
    ring(&sectors, caption).within("padded")
}

/// Builds a partition's sector, with one band for the owner and one for each other replica.
fn ring_sector(group: &ListedGroup, colours: &NodeColours) -> RingSector {
    let owner = group.owner.as_ref();
    let mut bands = vec![
        owner
            .map_or("missing", |owner| colours.class(&owner.id))
            .to_owned(),
    ];
    let owner_label = owner.map_or_else(
        || "no owner".to_owned(),
        |owner| format!("owner {}", owner.name),
    );
    let mut tooltip = format!("Partition {}: {owner_label}", group.partition);

    for replica in group
        .replicas
        .iter()
        .filter(|replica| owner.is_none_or(|owner| owner.id != replica.id))
    {
        let (class, label) = ReplicaCondition::for_replica(group, replica).class_and_label();
        bands.push(format!("{} {class}", colours.class(&replica.id)));
        tooltip.push_str(&format!("\nCopy on {} {label}", replica.name));
    }

    RingSector {
        name: group.partition.to_string(),
        tooltip,
        bands,
    }
}

fn node_table(visit: &PageVisit, nodes: &[ListedNode], colours: &NodeColours) -> Markup {
    let mut sorted: Vec<&ListedNode> = nodes.iter().collect();
    // Storage nodes first.
    sorted.sort_by_key(|node| node.role != ListedNodeRole::Storage);

    let mut table = DataTable::new(&[
        "Node", "State", "App", ">Owns", ">Copies", ">Disk", "Version", ">",
    ]);
    for node in sorted.into_iter().take(MAX_NODE_ROWS) {
        let is_storage = node.role == ListedNodeRole::Storage;
        let role = node.role_text();
        let remarks = [
            node.address.as_str(),
            node.zone.as_str(),
            if is_storage { "" } else { role.as_str() },
        ];
        let remarks: Vec<&str> = remarks
            .into_iter()
            .filter(|remark| !remark.is_empty())
            .collect();
        let this_node_label = if node.this {
            inline("dim nowrap", "this node")
        } else {
            Markup::default()
        };
        let may_drain = visit.may_change() && is_storage && node.state == ListedNodeState::Up;
        let drain = if may_drain {
            link(
                "button",
                "Drain",
                url("/cluster/drain", &[("node", node.id.as_str())]),
            )
        } else {
            Markup::default()
        };

        let cells = [
            colours
                .swatch(&node.id, &node.name)
                .and(this_node_label)
                .note(remarks.join(" \u{b7} ")),
            state_badge(node),
            app_cell(node),
            plain(node.leads),
            plain(node.holds),
            node.disk.map_or_else(dash, disk_cell),
            node.version
                .as_ref()
                .map_or_else(dash, |version| inline("dim", version)),
            drain,
        ];
        let tone = if node.state == ListedNodeState::Down {
            Tone::Bad
        } else {
            Tone::Plain
        };
        table.row(&node.id, tone, cells);
    }

    let more = nodes.len().saturating_sub(MAX_NODE_ROWS);
    let more_note = if more > 0 {
        inline(
            "dim",
            format!("The command \"callboard nodes\" lists {more} more."),
        )
        .within("pager")
    } else {
        Markup::default()
    };
    table
        .render_or_placeholder("No node is registered yet", "")
        .and(more_note)
}

fn disk_cell(disk: ListedNodeDisk) -> Markup {
    let warnings = [(disk.nearly_full, "nearly full"), (disk.slow, "slow")]
        .into_iter()
        .filter(|(applies, _)| *applies);
    let warnings: Markup = warnings.map(|(_, label)| badge(Tone::Bad, label)).collect();

    let tooltip = format!(
        "The size of its data. Its slowest recent sync took {}.",
        human::millis(disk.sync_ms)
    );
    let data = disk.data_bytes.map_or_else(dash, |bytes| {
        inline_with_tooltip("", human::size(bytes), &tooltip)
    });

    warnings.and(data).note(
        disk.free_bytes
            .map(|bytes| format!("{} free", human::size(bytes)))
            .unwrap_or_default(),
    )
}

fn move_table(moves: &MovesAnswer, colours: &NodeColours) -> Markup {
    let node_chips = |nodes: Option<&[MovedSeat]>| match nodes {
        None | Some([]) => dash(),
        Some(nodes) => nodes
            .iter()
            .map(|node| colours.swatch(&node.id, &node.name))
            .collect::<Markup>()
            .within("chips"),
    };

    let mut table = DataTable::new(&["Partition", "From", "To", ">Began"]);
    for partition_move in &moves.moves {
        let began = partition_move
            .since
            .as_deref()
            .map_or_else(dash, relative_time);
        let cells = [
            plain(&partition_move.partition),
            node_chips(partition_move.from.as_deref()),
            node_chips(partition_move.to.as_deref()),
            began,
        ];
        table.row(&partition_move.partition, Tone::Plain, cells);
    }

    let move_list = table.render_or_placeholder(
        "No partition is moving",
        "Partitions move when a storage node joins, drains or is lost.",
    );
    transfer_table(&moves.transfers, colours).and(move_list)
}

fn transfer_table(transfers: &[ListedTransfer], colours: &NodeColours) -> Markup {
    let mut table = DataTable::new(&[
        "Transfer of",
        "From",
        "To",
        "*Arrived",
        ">Time left",
        ">Restarts",
    ]);
    for transfer in transfers {
        let cells = [
            plain(&transfer.partition),
            colours.swatch(&transfer.from.id, &transfer.from.name),
            colours.swatch(&transfer.to.id, &transfer.to.name),
            plain(transfer.progress()),
            transfer
                .seconds_left
                .map_or_else(dash, |seconds| plain(human::seconds(seconds))),
            plain(transfer.restarts),
        ];
        let tone = if transfer.restarts > 0 {
            Tone::Warn
        } else {
            Tone::Plain
        };
        table.row(
            format!("{} to {}", transfer.partition, transfer.to.id),
            tone,
            cells,
        );
    }

    table.render_or_nothing()
}

/// Renders all Raft groups: the partitions with their owners, then the meta and registry groups
/// with their leaders.
fn group_table(groups: &PartitionsAnswer, colours: &NodeColours) -> Markup {
    let mut table = DataTable::new(&[
        "Partition",
        "Owner",
        "*Copies",
        ">Lag",
        ">Entries",
        ">Epoch",
        "State",
    ]);
    let with_owner = groups.partitions.iter().map(|group| (group, &group.owner));
    let with_leader = std::iter::once(&groups.meta)
        .chain(&groups.registry)
        .map(|group| (group, &group.leader));

    for (group, owner) in with_owner.chain(with_leader) {
        let conditions: Vec<ReplicaCondition> = group
            .replicas
            .iter()
            .map(|replica| ReplicaCondition::for_replica(group, replica))
            .collect();
        let mut replicas: Vec<_> = group.replicas.iter().zip(&conditions).collect();
        replicas.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
        let replicas = replicas.into_iter().map(|(replica, condition)| {
            let (_, label) = condition.class_and_label();
            let name = if label.is_empty() {
                replica.name.clone()
            } else {
                format!("{}: {label}", replica.name)
            };
            let warning = if *condition == ReplicaCondition::Current {
                ""
            } else {
                "warn"
            };
            inline(
                &format!("chip swatch {} {warning}", colours.class(&replica.id)),
                name,
            )
        });

        let (tone, state) = match owner {
            None => (Tone::Bad, "no owner"),
            Some(_) if group.settled < group.version => (Tone::Plain, "moving"),
            Some(_) if conditions.contains(&ReplicaCondition::Unresponsive) => {
                (Tone::Warn, "lacks a copy")
            }
            Some(_) if conditions.contains(&ReplicaCondition::Behind) => {
                (Tone::Warn, "catching up")
            }
            Some(_) => (Tone::Good, "in order"),
        };

        let number =
            |number: Option<u64>| number.map_or_else(dash, |number| plain(human::count(number)));
        let cells = [
            plain(&group.partition),
            owner
                .as_ref()
                .map_or_else(dash, |owner| colours.swatch(&owner.id, &owner.name)),
            replicas.collect::<Markup>().within("chips"),
            number(
                group
                    .replicas
                    .iter()
                    .filter_map(|replica| lag(group, replica))
                    .max(),
            ),
            number(group.applied),
            number(group.epoch),
            badge(tone, state),
        ];
        table.row(&group.partition, Tone::Plain, cells);
    }

    table.render_or_placeholder("The cluster has no partitions yet", "")
}

/// Builds the page on which the user confirms a drain.
pub async fn drain_page(visit: &PageVisit) -> ConsolePage {
    let nodes = visit.request(ListNodes::default()).await;
    let id = visit.query.get("node");
    let nodes: &[ListedNode] = match &nodes {
        Ok(response) => &response.nodes,
        Err(refusal) => {
            return ConsolePage::new("drain", "/cluster", "Drain").with(refusal.notice());
        }
    };
    let found = nodes.iter().find(|node| node.id == id);
    let (Some(node), Ok(id)) = (found, NodeParameter::try_from(id.to_owned())) else {
        return ConsolePage::new("drain", "/cluster", "Drain")
            .lead("The cluster has no node with this id.");
    };

    let back = link("button", "Back to the cluster", "/cluster".to_owned());
    let body = match drain_plan(node, nodes) {
        Ok(steps) => {
            let steps: Markup = steps.iter().map(|step| inline("item", step)).collect();
            let request = DrainNode {
                node: Some(id),
                wait: WaitSeconds(0),
            };
            let form = visit.form(&request, &format!("Drain {}", node.name));
            notice(
                Tone::Warn,
                "This will happen:",
                steps.and(form.primary().into_markup().and(back).within("chips")),
            )
        }
        Err(reason) => notice(Tone::Plain, &reason, back.within("chips")),
    };

    let page =
        ConsolePage::new("drain", "/cluster", format!("Drain {}", node.name)).lead(&node.address);
    page.with(panel("plan", "").class("bare").body(body))
}

/// Describes the effects of draining `node`, or returns the reason why a drain cannot start here.
fn drain_plan(node: &ListedNode, nodes: &[ListedNode]) -> Result<Vec<String>, String> {
    let can_take_data = |other: &&ListedNode| {
        other.id != node.id
            && other.role == ListedNodeRole::Storage
            && other.state == ListedNodeState::Up
    };
    let successors: Vec<&str> = nodes
        .iter()
        .filter(can_take_data)
        .map(|other| other.name.as_str())
        .collect();
    let name = &node.name;
    let replicas = pluralize(node.holds, "copy", "copies");
    let closing_note = format!(
        "{name} still accepts requests and hosts actors. It takes data again after a restart."
    );

    match node.state {
        ListedNodeState::Down => {
            return Err(format!("{name} is down, so it cannot hand anything over."));
        }
        ListedNodeState::Leaving if node.holds == 0 => {
            return Err(format!("{name} is drained. You can stop it."));
        }
        ListedNodeState::Leaving => {
            return Err(format!("{name} is draining, and still has {replicas}."));
        }
        ListedNodeState::Up => {}
    }
    if node.role == ListedNodeRole::Gateway {
        return Err(format!("{name} holds no data. You can stop it."));
    }
    if node.shared_store && !node.this {
        return Err(format!(
            "{name} holds the shared store of its machine. Drain it in its own console."
        ));
    }
    if node.shared_store {
        let store = "Another node of this machine takes the shared store. Calls wait for a moment.";
        return Ok(vec![
            store.to_owned(),
            "If no other node runs here, nothing changes.".to_owned(),
            closing_note,
        ]);
    }

    let safety = match successors.len() {
        0 => {
            return Err(format!(
                "{name} cannot be drained: no other storage node is up that could take its data."
            ));
        }
        remaining @ 1..=2 => format!(
            "With {} left, each write is on one disk, and no node may fail.",
            pluralize(remaining, "storage node", "storage nodes")
        ),
        remaining => format!("{remaining} storage nodes are left."),
    };

    let owned = pluralize(node.leads, "partition", "partitions");
    let successors = successors.join(", ");
    Ok(vec![
        format!(
            "Other nodes take over the {owned} that it owns. Running turns end first, and new \
             calls wait briefly."
        ),
        format!(
            "It gives up its {replicas}. The data stays with {}.",
            human::ellipsize(&successors, MAX_CELL_CHARS)
        ),
        safety,
        closing_note,
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, state: ListedNodeState) -> ListedNode {
        ListedNode {
            id: name.to_owned(),
            name: name.to_owned(),
            state,
            leads: 5,
            holds: 16,
            ..ListedNode::default()
        }
    }

    #[test]
    fn a_transfer_shows_its_progress_and_the_time_left() {
        let transfer = serde_json::json!({
            "partition": "3", "from": {"id": "1", "name": "old"}, "to": {"id": "2", "name": "new"},
            "stage": "snapshot", "done": 3 << 20, "total": 12 << 20, "secondsLeft": 9, "restarts": 0,
        });
        let html = transfer_table(
            &[serde_json::from_value(transfer).unwrap()],
            &NodeColours::new(&[]),
        )
        .to_string();
        assert!(
            html.contains("3.0 MiB of about 12 MiB (25 %)") && html.contains("9 s"),
            "{html}"
        );
    }

    #[test]
    fn the_plan_of_a_drain_says_what_is_left_or_why_there_is_none() {
        use ListedNodeState::{Down, Leaving, Up};
        for (states, expected) in [
            (&[Up][..], "cannot be drained"),
            (&[Up, Down, Leaving], "cannot be drained"),
            (
                &[Up, Up, Up],
                "With 2 storage nodes left, each write is on one disk",
            ),
            (
                &[Up, Up, Up, Up],
                "The data stays with b, c, d. 3 storage nodes are left",
            ),
            (&[Leaving, Up], "a is draining, and still has 16 copies"),
            (&[Down, Up], "a is down"),
        ] {
            let named = ["a", "b", "c", "d"].into_iter().zip(states);
            let nodes: Vec<ListedNode> = named.map(|(name, state)| node(name, *state)).collect();
            let plan =
                drain_plan(&nodes[0], &nodes).map_or_else(|why| why, |steps| steps.join(" "));
            assert!(plan.contains(expected), "{plan}");
        }
    }
}
