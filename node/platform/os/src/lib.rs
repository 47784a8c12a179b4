//! What the node needs from the operating system: its data directory, its ports, the app's process,
//! the other nodes of this machine, and which other process uses a port or a directory.
//!
//! | subject | modules |
//! |---|---|
//! | directories and their locks | `data_dir`, `app_dir`, `dir_lock`, `private_dir`, `temporary_data` |
//! | files | `small_files`, `checksum`, `own_files` |
//! | running out of disk or memory | `disk_space`, `ballast`, `memory_pressure` |
//! | ports | `listeners`, `port_holder` |
//! | the app's process | `app_process`, `supervisor`, `terminal` |
//! | this process | `env`, `signals`, `program_name`, `shell` |
//! | the other nodes of this machine | `discovery`, `testing` |
//!
//! # Guarantees
//!
//! - No binding, secret store or environment file of the ingress gives an app access to a node's
//!   own files, and a gateway (a node without replicas) never writes an operator's access token to
//!   disk (`own_files.rs`; `node/cluster/server/src/operators.rs`).
//! - An ephemeral node, whose data is removed at exit, and a cluster that keeps its data find each
//!   other only through `--join` or `--cluster` (`discovery/peer_filter.rs`).
//! - A process of a test cluster sees only the nodes of that test (`testing.rs`).
//! - Commands run by root trust only the systemd services that root has installed, and read only
//!   the files that those services own (`discovery/services.rs`).

pub mod app_dir;
pub mod app_process;
pub mod ballast;
pub mod checksum;
pub mod data_dir;
mod dir_lock;
pub mod discovery;
pub mod disk_space;
pub mod env;
pub mod listeners;
pub mod memory_pressure;
pub mod own_files;
pub mod port_holder;
pub mod private_dir;
pub mod program_name;
pub mod shell;
pub mod signals;
pub mod small_files;
pub mod supervisor;
mod temporary_data;
pub mod terminal;
pub mod testing;
