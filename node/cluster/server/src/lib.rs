//! This node in its cluster: how it joins, which data it holds, and what it knows of the other
//! nodes.
//!
//! A node starts in three phases: [`local_node::LocalNode`], [`joined_node::JoinedNode`] and
//! [`ClusterMember`]. Each contains the one before. The member starts the jobs of a running node,
//! and passes the requests of operators on to them. A single node is a cluster of one and runs all
//! of this.
//!
//! This crate uses no building block, and none uses it. `node/src/boot/wiring.rs` puts them
//! together.
//!
//! A module uses only modules below it:
//!
//! ```text
//!   shared_store    one store for the nodes of a machine, in whichever process holds it
//!   replica_count   changes the number of replicas
//!   partition_count raises the number of partitions
//!   member          phase 3, the running member: gossip, and the jobs below
//!     handlers        the requests of other nodes
//!     gossip_sync     what the links and the groups learn from gossip
//!     registration    keeps this node's record in the meta group up to date
//!     second_cluster  stops a sole member whose address belongs to a different cluster
//!     departure       takes this node out, or a dead one
//!     operators       the tokens of operators
//!     key_rotation    changes the keys of the cluster
//!     status          the cluster as operators see it
//!     upgrade         switches the protocol of a later version on
//!     disk_upkeep     measures topics, reserves space, and compacts while disk space is low
//!     outgrown        lists buckets, shards and actors that are too large for a partition
//!     disk_usage      measures the data directory on request
//!     short_disks     moves leadership off a full or hanging disk, if others are healthier
//!     clocks          a node whose clock is wrong owns nothing
//!     placement       plans and carries out the placement table, and hands groups over
//!     clock_offsets   finds the nodes whose clock is wrong
//!   joined_node     phase 2, the node in its cluster: which cluster, which role
//!     join            makes a cluster, or joins one
//!     bootstrap       nodes that start together make one cluster
//!     founding        a node that has lost its disk makes no second cluster
//!     copied_data     refuses a second process on a copy of the data
//!     meta_records    this node's row, and the settings of a cluster
//!     shared_dir      the lock of the shared store, and the processes that use it
//!   local_node      phase 1, the node by itself: its directory, store, links and keys
//!     corrupt_data    detects corruption, and resets the node if others have all of its data
//!     recovery        continues the cluster after nodes were permanently lost
//!     reports         which replicas a node has
//!     health          which replicas count, and how many nodes may fail
//!     status_report   what one node reports, and its message
//!     credentials     the keyring of a full member, or the certificate of an enrolled gateway
//!     enrolment       gateways get certificates from storage nodes, and operators revoke them
//!     keyring         whether links are encrypted, and with which keys
//!     store           opens the store and its groups
//!     owners          what placement needs from the part that serves the partitions
//!     transport       the links to other nodes, as the groups and the actors use them
//!     address         where others reach this node
//!     import_mark     which clusters have imported a data directory
//!     disk            the node's id in its data directory
//! ```
//!
//! **Forming a cluster:** one node makes it, the others join. Nodes that start together promise on
//! disk to follow one of them (`node/cluster/core/src/bootstrap.rs`).
//!
//! **Recovery** makes one replica the whole group, under a higher recovery generation: nodes refuse
//! peers of a lower one.
//!
//! **Growth:** `remove` marks a dead node as leaving, and `replicas` changes one setting; the
//! planner does the rest.
//!
//! **The shared store:** the process that has the lock of the store runs a second, small node. When
//! it ends, the next process opens the store under the same node id, and continues with its data
//! (`shared_store`).
//!
//! # Terms
//!
//! - A *seat* is a node's position in a Raft group.
//! - A placement *step* is one idempotent change that brings a group closer to the placement table.
//!
//! # A split
//!
//! Partition `r` with the modulus `m` becomes `r` and `r + m`, both with `2m`
//! (`proto/types/src/partition.rs`). One splits at a time. No row is copied.
//!
//! 1. `placement/splits.rs`: raises the target, and marks the next partition in the placement
//!    table.
//! 2. `node/blocks/actors/server/src/owner/partition_owner.rs`: its owner ends the epoch as for a
//!    planned move, and commits the split before its next claim.
//! 3. `raft/src/state/fork.rs`: each replica writes the child's few system rows. The halves share
//!    the rest.
//! 4. `raft/src/group/children.rs`: flushes, opens the child and elects its leader. The owners of
//!    both halves claim them, wait for old leases to end, and inherit their turns.
//! 5. `raft/machine/src/meta/split.rs`: the child gets its row in the table.
//!
//! # Placement
//!
//! The leader of a group takes one step after another towards its row of the placement table
//! (`node/cluster/core/src/placement/step.rs`) and commits `Settled` when all replicas are there;
//! the next leader resumes from the state that it finds.
//!
//! # Guarantees
//!
//! - The statuses "one may fail" and "ready" count only replicas that have acknowledged recently,
//!   are nearly current, may vote, and whose disks sync (`health.rs`).
//! - After a recovery the older history is refused (`recovery.rs`,
//!   `node/cluster/network/src/peer/hello.rs`).
//! - A corrupt replica claims nothing while an intact one can; if it cannot apply, it stays a
//!   witness that votes, keeps the log, and serves no outdated row (`placement/driver.rs`,
//!   `intact_successor`; `raft/src/state/{state_store,skipped_writes}.rs`).
//! - A node discards corrupt data only if every group has its majority and an intact replica
//!   without it (`corrupt_data/redundancy.rs`, `can_spare`).
//! - Only one process at a time uses a node id (`copied_data.rs`,
//!   `node/cluster/network/src/peer/processes.rs`).
//! - Only one process at a time has the shared store (`shared_dir.rs`, by the kernel's lock).
//! - A node is removed only if no node hears it and every group has its majority (`departure.rs`,
//!   `check_removal`).

pub mod address;
mod bootstrap;
mod clock_offsets;
mod clocks;
mod copied_data;
pub mod corrupt_data;
mod credentials;
pub mod departure;
mod disk;
mod disk_upkeep;
pub mod disk_usage;
pub mod enrolment;
pub mod founding;
mod gossip_sync;
mod handlers;
mod health;
pub mod import_mark;
pub mod join;
pub mod joined_node;
mod key_rotation;
pub mod keyring;
pub mod local_node;
mod member;
mod meta_records;
pub mod operators;
mod outgrown;
pub mod owners;
pub mod partition_count;
mod placement;
pub mod recovery;
mod registration;
pub mod replica_count;
mod reports;
mod second_cluster;
mod shared_dir;
pub mod shared_store;
mod short_disks;
pub mod status;
pub mod status_report;
mod store;
pub mod transport;
pub mod upgrade;

pub use disk::STORE;
pub use health::SLOW_SYNC;
pub use member::{ClusterMember, StartingMember};
pub use shared_dir::{SHARED_STORE, SharedStoreDirectory};
pub use store::groups_config;
