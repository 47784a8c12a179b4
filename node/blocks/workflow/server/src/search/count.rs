//! Counts workflow instances by status, at a cost that does not grow with their number.
//!
//! An owner reads only the keys of the index, and stops at its share of a limit. It does not check
//! an entry against its instance, so an outdated entry counts until a search has repaired it.

use std::collections::BTreeMap;
use std::ops::Range;

use callboard_proto::calls::WorkflowSearch;
use callboard_raft::PartitionReader;
use callboard_storage::Error;
use callboard_types::ActorKey;
use callboard_workflow_core::index::app_prefix;

use crate::scan::{InstanceScan, SCAN_BATCH_SIZE, group_range, selected_statuses};

/// The highest count of one status.
const MAX_COUNT: u32 = 10_000;

/// The number of instances with one status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InstanceCount {
    /// How many were counted.
    pub count: u32,
    /// Whether counting has stopped at a limit, so that there may be more.
    pub is_lower_bound: bool,
}

/// Asks an owner for the counts of its partition.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WorkflowCountRequest {
    /// The filter. Its limit applies to each status.
    #[prost(message, required, tag = "1")]
    pub search: WorkflowSearch,
}

/// The counts of one partition.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PartitionCounts {
    #[prost(btree_map = "int32, uint32", tag = "1")]
    by_status: BTreeMap<i32, u32>,
}

/// Returns how far each of these partitions counts.
///
/// That is twice its share and one batch, so that an uneven spread of fewer than `MAX_COUNT`
/// instances does not reach it.
pub fn partition_limit(partitions: u32) -> u32 {
    2 * MAX_COUNT / partitions.max(1) + SCAN_BATCH_SIZE as u32
}

/// Adds up the counts of all partitions, each of which has stopped at `limit`.
pub fn sum(partitions: &[PartitionCounts], limit: u32) -> BTreeMap<i32, InstanceCount> {
    let mut totals = BTreeMap::<i32, InstanceCount>::new();
    for (status, count) in partitions.iter().flat_map(|counts| &counts.by_status) {
        let total = totals.entry(*status).or_default();
        let sum = total.count.saturating_add(*count);
        total.count = sum.min(MAX_COUNT);
        total.is_lower_bound |= *count >= limit || sum > MAX_COUNT;
    }
    totals
}

/// Counts the entries of one partition that match `search`.
pub fn count_partition(
    scan: &InstanceScan<'_>,
    search: &WorkflowSearch,
) -> Result<PartitionCounts, Error> {
    let apps = scan.apps(search)?;
    let limit = search.limit as usize;

    let mut by_status = BTreeMap::new();
    for status in selected_statuses(search) {
        let mut count = 0;
        for app in &apps {
            let mut groups = group_range(&app_prefix(status, app, search.name.as_deref()));
            while count < limit
                && let Some(first) = scan.reader.state_row_actors(&groups, 1)?.pop()
            {
                groups.start = first.after_type();
                count += count_entries(scan.reader, wanted_entries(search, &first), limit - count)?;
            }
        }
        by_status.insert(status, count as u32);
    }

    Ok(PartitionCounts { by_status })
}

/// Returns the entries that lie between the search's times, in the group that begins at `first`.
fn wanted_entries(search: &WorkflowSearch, first: &ActorKey) -> Range<ActorKey> {
    let at = |position: &str| first.with_id(position);

    let start = at(search.from.as_str().max(&first.actor_id));
    let end = search.until.as_deref().map_or(first.after_type(), at);
    start..end
}

/// Counts the entries in a range, up to `limit`.
fn count_entries(
    reader: &PartitionReader,
    mut remaining: Range<ActorKey>,
    limit: usize,
) -> Result<usize, Error> {
    let mut count = 0;
    while count < limit {
        let batch = reader.state_row_actors(&remaining, SCAN_BATCH_SIZE)?;
        count += batch.len();

        // A short batch is the last one.
        let Some(last) = batch.get(SCAN_BATCH_SIZE - 1) else {
            break;
        };
        remaining.start = last.successor();
    }
    Ok(count.min(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sum_is_exact_unless_a_limit_was_reached() {
        let limit = partition_limit(4);
        for (counts, count, is_lower_bound) in [
            ([1, 0, 2, 0], 3, false),
            ([2_500; 4], MAX_COUNT, false),
            ([2_501; 4], MAX_COUNT, true),
            ([limit, 0, 0, 1], limit + 1, true),
        ] {
            let partitions = counts.map(|count| PartitionCounts {
                by_status: [(3, count)].into(),
            });
            let expected = InstanceCount {
                count,
                is_lower_bound,
            };
            assert_eq!(sum(&partitions, limit)[&3], expected, "{counts:?}");
        }
    }
}
