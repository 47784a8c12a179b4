//! What the node needs from the operating system: its data directory, its ports, the app's process,
//! the other nodes of this machine, and which other process uses a port or a directory.
//!
//! # Guarantees
//!
//! - No binding, secret store or environment reaches a file of a node; a gateway writes no token of
//!   operators (`own_files.rs`; `node/cluster/server/src/operators.rs`).
//! - An ephemeral node and a cluster that keeps data meet only by `--join` or `--cluster`
//!   (`discovery/peer_filter.rs`).
//! - Root's commands trust only services that root has installed, and read only their own files
//!   (`discovery/services.rs`).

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
