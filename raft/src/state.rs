//! The result of applied entries: the rows of a group, how they are read, and how they are copied
//! as a snapshot.

pub mod captured_rows;
pub mod change_ring;
pub mod fork;
pub mod group_state;
pub mod large_places;
pub mod meta_copy;
pub mod meta_publisher;
pub mod partition_tables;
pub mod range_view;
pub mod reader;
pub mod registry_copy;
pub mod registry_feed;
pub mod registry_tables;
pub mod row_prefixes;
pub mod shared_rows;
pub mod skipped_writes;
pub mod snapshot;
pub mod state_machine;
pub mod state_store;
pub mod write_batch;

/// Rows that a scan reads in one step; a scan may read this many more than it returns.
pub(crate) const SCAN_STEP: usize = 64;
