//! Finds the nodes whose wall clock is too far from the others', from the offsets that this node's
//! links have measured.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_cluster_core::clocks::{MeasuredOffset, judge};
use callboard_machine::meta::MetaState;
use callboard_types::NodeId;
use callboard_util::human;
use callboard_util::wall_clock::ClockVerdict;

use crate::joined_node::JoinedNode;

/// Returns the nodes whose clocks are too far off, each with its offset in microseconds, as this
/// node has measured it.
pub fn skewed_clocks(joined: &JoinedNode, state: &MetaState) -> BTreeMap<NodeId, i64> {
    let Some(settings) = &state.settings else {
        return BTreeMap::new();
    };
    let max_offset = Duration::from_millis(settings.max_clock_offset_ms);

    let measure = |node: NodeId| {
        if node == joined.node() {
            return Some(MeasuredOffset::default());
        }
        let offset = joined.local.peers.clock_offset(node)?;
        Some(MeasuredOffset {
            micros: offset.micros,
            error: offset.error,
        })
    };
    let offsets: BTreeMap<_, _> = state
        .nodes
        .keys()
        .filter_map(|node| Some((*node, measure(*node)?)))
        .collect();

    let voters: Vec<_> = state.meta.voters().map(|placed| placed.node).collect();
    let skew = |node: &NodeId| match judge(*node, &offsets, &voters, max_offset) {
        ClockVerdict::Good => None,
        ClockVerdict::Off(offset) => Some((*node, offset)),
    };
    offsets.keys().filter_map(skew).collect()
}

/// Formats an offset for the log.
pub fn describe_offset(micros: i64) -> String {
    let offset = human::millis(micros.unsigned_abs() as f64 / 1e3);
    let side = if micros < 0 { "behind" } else { "ahead of" };
    format!("{offset} {side}")
}
