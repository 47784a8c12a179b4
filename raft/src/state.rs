//! The result of applied entries: the rows of a group, how they are read, and how they are copied
//! as a snapshot.
//!
//! | modules | purpose |
//! |---|---|
//! | `state_store`, `state_machine`, `write_batch` | apply log entries |
//! | `command_loader` | reads the commands of those entries from the log, in steps |
//! | `partition_tables`, `registry_tables` | map the state machines to keys and records |
//! | `group_state`, `row_prefixes` | track a replica's progress and key prefixes |
//! | `reader`, `range_view` | read a partition's rows |
//! | `skipped_writes` | tracks the keys that may be stale on a replica with corrupt rows |
//! | `large_places` | finds the actors, buckets and shards that use the most disk |
//! | `fork`, `shared_rows` | split a partition without copying its rows |
//! | `snapshot` | exports and installs a group's state |
//! | `captured_rows`, `change_ring` | provide rows and recent changes to backups |
//! | `meta_publisher`, `registry_feed` | distribute the meta state and the registry |
//! | `meta_copy`, `registry_copy` | cache those on nodes without a replica |

pub mod captured_rows;
pub mod change_ring;
pub mod command_loader;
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
