//! A node whose data is damaged *resets*, if the other nodes have all of that data: it sets its
//! store aside, and joins the cluster again with an empty one.
//!
//! RocksDB compares each block that it reads with its checksum. The node also reads everything from
//! time to time, so that it notices damage while others still have copies. When it finds damage:
//!
//! 1. it asks the other nodes whether every group can go on without it, and drains, as for a
//!    restart. It requests the reset by the file `damage-found` (`check`);
//! 2. it starts again, and asks once more before it opens its store. If the others have everything,
//!    it renames the file to `place-left`; else it keeps its store (`at_start`);
//! 3. at the next start it sets its store aside, and joins the cluster as a new node in place of
//!    the old one (`reset_files`).
//!
//! Until then its copies do not count (`health`), and it hands each group that it leads to a sound
//! voter (`placement`).
//!
//! If the store does not open, the node asks the nodes that the file `reset_files` names.
//!
//! A node that runs with an older copy of its data does the same. It gets what it lacks at once.
//! But if the copy has run elsewhere, its state may contain writes that the others never had.
//!
//! So does a node with committed entries that the others have gone on without. Its old store is
//! never removed, and the status names it.
//!
//! Only the response of step 2 counts. A node that asks does not answer others. So if two nodes need
//! each other's data, at most one of them gets a response, and they never both give up their data.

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
