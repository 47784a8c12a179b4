//! This node in its cluster: how it joins, which data it holds, and what it knows of the other nodes.
//!
//! A node starts in three phases: [`local_node::LocalNode`], [`joined_node::JoinedNode`] and [`ClusterMember`]. Each contains
//! the one before. The member starts the jobs of a running node, and passes the requests of operators on to them. A single
//! node is a cluster of one and runs all of this.
//!
//! A module uses only modules below it:
//!
//! ```text
//!   shared_store    one store for the nodes of a machine, in whichever process holds it
//!   replica_count   changes the number of copies
//!   member          phase 3, the running member: actors, gossip, and the jobs below
//!     handlers        the requests of other nodes
//!     restore_watch   lists a restore that has not ended as a problem
//!     capture         cuts, rows and changes for backups
//!     gossip_sync     what this node publishes by gossip, and what follows from what others publish
//!     subscribers     which nodes serve which subscriptions to topics
//!     known_routes    keeps the routes of the app's subscriptions across a restart
//!     group_claims    which consumer groups the app may use, and how many subscriptions
//!     type_claims     lets the app host only the actor types that it owns
//!     registration    keeps this node's row in the registry of the cluster
//!     second_cluster  stops a sole member whose address belongs to another cluster
//!     departure       takes this node out, or a dead one
//!     operators       the tokens of operators
//!     key_rotation    changes the keys of the cluster
//!     continuous_backup  which node makes the backups of `--backup-to`, and how old they are
//!     statistics      what nodes ask each other about recent calls
//!     status          the cluster as operators see it
//!     upgrade         switches the protocol of a later version on
//!     disk_upkeep     measures the topics, keeps the ballast, and compacts the store while the disk is short
//!     short_disks     a node whose disk is nearly full or hangs leads nothing, if others are better off
//!     clocks          a node whose clock is wrong owns nothing
//!     placement       plans and carries out the placement table, and hands groups over
//!     clock_offsets   whose clock is wrong
//!   joined_node     phase 2, the node in its cluster: which cluster, which role
//!     join            makes a cluster, or joins one
//!     bootstrap       nodes that start together make one cluster
//!     founding        a node that has lost its disk makes no second cluster
//!     copied_data     refuses a second process on a copy of the data
//!     meta_records    this node's row, and the settings of a cluster
//!     shared_folder   the lock of the shared store, and the processes that use it
//!   local_node      phase 1, the node by itself: its directory, store, links and keys
//!     damaged_data    finds damage, and resets the node if others have all of its data
//!     recovery        continues the cluster after nodes were lost for good
//!     reports         which replicas a node has
//!     health          which copies count, and how many nodes may fail
//!     keyring         whether links are encrypted, and with which keys
//!     store           opens the store and its groups
//!     transport       the links to other nodes, as the groups and the actors use them
//!     address         where others reach this node
//!     import_mark     which clusters have imported a data directory
//!     disk            small files of the data directory
//! ```

pub mod address;
mod bootstrap;
pub mod capture;
mod clock_offsets;
mod clocks;
pub mod configuration_stores;
pub mod continuous_backup;
mod copied_data;
pub mod damaged_data;
pub mod departure;
mod disk;
mod disk_upkeep;
pub mod disk_usage;
pub mod founding;
mod gossip_sync;
mod group_claims;
mod handlers;
mod health;
pub mod import_mark;
pub mod join;
pub mod joined_node;
mod key_rotation;
pub mod keyring;
mod known_routes;
pub mod local_node;
mod member;
mod meta_records;
pub mod operators;
mod placement;
pub mod recovery;
mod registration;
pub mod replica_count;
mod reports;
mod restore_watch;
mod second_cluster;
mod shared_folder;
pub mod shared_store;
mod short_disks;
pub mod statistics;
pub mod status;
mod store;
mod subscribers;
pub mod transport;
mod type_claims;
pub mod upgrade;

pub use disk::STORE;
pub use health::SLOW_SYNC;
pub use member::ClusterMember;
pub use shared_folder::{SHARED_STORE, SharedStoreFolder};
pub use store::groups_config;
