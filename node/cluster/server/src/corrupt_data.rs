//! Detects corrupt data, and *resets* the node if the other nodes have all of that data.
//!
//! A node that resets sets its store aside, and rejoins the cluster with an empty one.
//!
//! RocksDB verifies the checksum of each block that it reads. The node also reads everything
//! periodically, so that it detects corruption while others still have replicas. When it finds
//! corruption:
//!
//! 1. It checks with the other nodes that every group can continue without it, and drains, as for a
//!    restart. It requests the reset by writing the file `damage-found` (`check`).
//! 2. It restarts, and checks again before it opens its store. If the others have everything, it
//!    renames the file to `place-left`; otherwise it keeps its store (`at_start`).
//! 3. At the next start it sets its store aside, and joins the cluster as a new node that replaces
//!    the old one (`reset_files`).
//!
//! Until then its replicas do not count (`health`), and it hands each group that it leads to a
//! voter with intact data (`placement`).
//!
//! If the store does not open, the node queries the nodes that its saved membership names
//! (`reset_files`).
//!
//! A node that runs on an older copy of its data resets too. Raft sends it the missing entries
//! immediately, but if the copy has run elsewhere, its state may contain writes that the others
//! never had.
//!
//! A node also resets if it has committed entries that the rest of the cluster has lost. Its old
//! store is never removed, and the status names it.
//!
//! Only the check of step 2 is decisive. During that check, a node does not respond to others. So
//! if two nodes need each other's data, at most one of them gets a response, and they never both
//! give up their data.

mod at_start;
mod check;
pub(crate) mod redundancy;
mod reset_files;

pub use at_start::is_corruption;
pub(crate) use at_start::{decide_requested_reset, decide_reset_without_store};
pub(crate) use check::DataCheck;
pub(crate) use reset_files::{FormerMembership, record_rejoined, set_aside};

#[cfg(test)]
mod tests;
