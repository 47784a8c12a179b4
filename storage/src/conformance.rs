//! Tests that every storage engine must pass. The tests of `memory` and `rocks` run them.
//!
//! A case gets an empty engine and panics if a promise of [`engine`](crate::engine) is broken. A
//! *crash* keeps exactly what a commit of the log or a flush of the state has confirmed.

mod log;
mod state;

use bytes::Bytes;
use callboard_types::{GroupId, PartitionId};

use crate::StorePair;

/// An engine on the disk of one machine.
pub trait ConformanceEngine {
    /// Opens the stores from the disk, like a new process.
    fn open(&mut self) -> StorePair;
    /// Ends the process without flushing anything.
    fn crash(&mut self, stores: StorePair);
}

/// One test.
pub struct ConformanceCase {
    pub name: &'static str,
    pub run: fn(&mut dyn ConformanceEngine),
}

macro_rules! cases {
    ($($module:ident::$name:ident),* $(,)?) => {
        /// All tests.
        pub const CASES: &[ConformanceCase] =
            &[$(ConformanceCase { name: stringify!($name), run: $module::$name }),*];
    };
}

cases![
    log::writes_of_one_commit_take_effect_in_their_order,
    log::a_truncation_takes_the_tail_and_nothing_else,
    log::a_long_truncation_takes_the_tail_and_nothing_else,
    log::a_purge_hides_everything_up_to_its_index,
    log::a_purge_above_the_last_entry_empties_the_log,
    log::reading_stops_at_the_byte_limit_but_returns_one_entry,
    log::reading_outside_the_log_returns_what_is_there,
    log::groups_do_not_touch_each_other,
    log::a_removed_group_starts_afresh,
    log::committed_writes_survive_a_crash,
    log::synced_marks_survive_a_crash,
    state::a_batch_takes_effect_in_all_tables_ranges_first_puts_last,
    state::emptying_a_range_takes_its_keys_and_nothing_else,
    state::a_crash_takes_what_no_flush_reached_and_nothing_else,
    state::flushing_counts_down_what_is_unflushed,
    state::a_view_does_not_change,
    state::a_scan_keeps_to_its_range_and_limit,
    state::row_prefixes_do_not_leak_into_each_other,
    state::ingested_pairs_are_there_and_survive_a_flush_and_a_crash,
    state::ingested_pairs_survive_a_crash_that_takes_earlier_writes,
    state::ingesting_refuses_keys_that_do_not_rise_and_passes_errors_on,
];

const P0: GroupId = GroupId::Partition(PartitionId(0));
const P1: GroupId = GroupId::Partition(PartitionId(1));

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
