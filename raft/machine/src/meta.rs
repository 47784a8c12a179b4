//! The meta group: what the whole cluster agrees on.
//!
//! These are its settings, its nodes, its secret keys, the placement of each group (including this
//! one), and which app registered an actor type first. The state is small, so every node holds all
//! of it in memory as one [`MetaState`]. The Raft layer stores it row by row: after each command it
//! writes the rows that [`MetaState::apply`] returns. Calls of actors never wait for this group.
//!
//! `state` has the data, and `row` its stored form. `command` lists the changes, which `apply` and,
//! for partition splits, `split` carry out. `protocol` tracks which version of the formats the
//! cluster uses. `gateways` limits what an enrolled gateway proposes and reads.
//!
//! Deliberately absent: which nodes are up and where (a hint from gossip), which node owns a
//! partition (in the partition's own log), and the choice of a placement (this group only commits
//! it).

mod apply;
mod command;
mod gateways;
mod protocol;
mod row;
mod split;
mod state;

#[cfg(test)]
mod apply_test;

pub use command::{FIRST_META_REPLICA, MetaCommand, MetaRejection, MetaResponse};
pub use gateways::MetaRedaction;
pub use protocol::{LATEST_PROTOCOL, OLDEST_PROTOCOL};
pub use row::{MetaKey, MetaRow};
pub use state::{
    ClusterSecret, ClusterSecrets, ClusterSettings, EnrolmentToken, MetaState, NodeRecord,
    OperatorSecret, PartitionRecord, ReplicaPlacement, StoredRole,
};
