//! The subcommands that talk to running nodes. [`ClientCommand`] lists them, and each command's
//! module defines its flags.
//!
//! They find the address of a node in the registry of this user's nodes, unless the user gives
//! `--address`. The operator's token comes from `CALLBOARD_OPERATOR_TOKEN`, or from its file at a
//! storage node of this machine. No command opens the store of a running node; they query the node
//! instead.
//!
//! Most modules are one command or a family of them, and `command` shows which. The others are
//! shared: `context` and `local_tokens` choose the node and the token; `client`, `tls`,
//! `operator_client` and `paging` send the requests; `table`, `terminal` and `progress_line` print;
//! `node_lookup` finds a node by its name; `loader` and `store_layout` write rows for `import` and
//! `restore`.
//!
//! # Terms
//!
//! - A *parked* event is one that a consumer group has given up on, kept for an operator to
//!   redeliver or discard.
//! - A *step* of a trace is one timed part of a call on one node.

mod backup;
mod backup_source;
mod backups;
mod calls;
pub mod client;
mod cluster;
mod command;
mod console;
mod context;
mod enrolment;
pub mod error_text;
pub mod fuzzing;
mod growth;
mod import;
mod invoke;
mod laptop_status;
mod loader;
mod local;
mod local_tokens;
mod names;
mod node_lookup;
mod operate;
mod operator_client;
mod paging;
mod progress_line;
mod proxies;
mod publish;
mod recover;
mod restore;
mod schedules;
mod services;
mod settings;
mod store_layout;
mod table;
pub mod terminal;
mod tls;
mod token;
mod top;
mod topics;
mod traces;
mod upgrade;
mod workflows;

pub use command::ClientCommand;
