//! The request handlers of the service registry. They use no clock, task, I/O or randomness.
//!
//! A request comes in as a [`RegistryRequest`], with the time and a random seed in it. Its handler
//! reads and writes rows through a [`Draft`], as if it were alone, and returns a response
//! ([`handle`]). The node then commits the draft through the registry's Raft group: if another
//! request has changed a row that the handler read, it runs again. This is optimistic concurrency
//! control (Kung and Robinson, "On Optimistic Methods for Concurrency Control", 1981). A handler
//! that writes nothing is a read, which every node serves from its own [`RowStore`].
//!
//! A module uses only modules below it:
//!
//! | layer | module | purpose |
//! |---|---|---|
//! | dispatch | [`memory`] | a whole registry in memory, for tests |
//! | | [`enrolled`] | the rows that an enrolled gateway gets, and the requests that it may send |
//! | | `dispatch` | finds the handler of a request, checks the permission, and runs it |
//! | APIs | [`listing`] | the contents of all tenants, for operators |
//! | | [`names`] | which app owns an actor type, a consumer group or a service; what an app may see and change |
//! | | [`restore`] | stores the rows of a backup |
//! | | `catalogue` | services and their methods, in the shape of Alibaba Cloud's SAE |
//! | | `engines` | the engine API of Huawei's CSE: lists, creates and deletes tenant spaces |
//! | | [`bundles`] | bundles of the HTTP ingress, and which are deployed |
//! | | [`environment`] | the environment file of the HTTP ingress |
//! | | [`nacos`] | the client protocol of Nacos, on the rows of `v4` and `kie` |
//! | | [`kie`] | configuration values and governance policies |
//! | | [`accounts`] | accounts and roles, and which permission a request needs |
//! | | [`v4`] | the registry API of ServiceComb: services, instances, contracts, tags, rules, dependencies |
//! | derived rows | `applications`, [`contract`] | what `v4` writes for the catalogue |
//! | a call | `call`, `caller`, `settings`, [`cluster`], `token` | the inputs of a handler |
//! | rows | [`draft`], [`store`], [`keys`] | what one request reads and writes; the rows of a node; every table |
//! | messages | [`request`], `error`, [`response`], `model`, `login`, `rights`, `tenant` | requests and responses |
//! | texts | `json`, `document` | parses user input, within limits |
//!
//! # Terms
//!
//! - A *step* of a restore is a repeatable change of its progress mark.
//! - In a work budget, a *step* is a unit of CPU work: about that of reading one byte.
//!
//! # Guarantees
//!
//! - With `--name-owners`, an app uses only names that it owns, and sees only its namespace of the
//!   registry (`names`, called from `node/src/boot/wiring/type_claims.rs`,
//!   `node/blocks/pubsub/server/src/group_claims.rs` and `dispatch.rs`).
//! - An enrolled sidecar gets no secret and no data of another namespace (`enrolled/share.rs`), and
//!   speaks only for its own app (`enrolled/calls.rs`).
//! - The port of an engine leads only to that engine, even after a client has discovered the nodes
//!   (`engines/ports.rs`, opened by `node/src/boot/engine_ports.rs`).
//! - With accounts, no handler of the registry runs before the caller's permission is checked
//!   (`accounts/access.rs`, `authorize`, called from `dispatch.rs`).
//! - One restore at a time; only its latest run uses what it covers (`restore_mark.rs`;
//!   `raft/machine/src/partition/hold.rs`).

pub mod accounts;
mod applications;
pub mod bundles;
mod call;
mod caller;
mod catalogue;
pub mod cluster;
pub mod contract;
mod dispatch;
mod document;
pub mod draft;
mod engines;
pub mod enrolled;
pub mod environment;
mod error;
mod json;
pub mod keys;
pub mod kie;
pub mod listing;
mod login;
pub mod memory;
mod model;
pub mod nacos;
pub mod names;
pub mod request;
pub mod response;
pub mod restore;
pub mod restore_mark;
mod rights;
mod settings;
pub mod store;
mod tenant;
mod token;
pub mod v4;

pub use call::{Call, RunsAt};
pub use caller::CallerAccess;
pub use catalogue::has_path as is_for_catalogue;
pub use dispatch::{admit, check_login, complete, handle, over_budget, refusal, runs_at};
pub use draft::{Draft, Transaction};
pub use engines::ports as engine_ports;
pub use error::ErrorCode;
pub use login::LoginResult;
pub use model::NewDependency;
pub use request::{RegistryRequest, SidecarCaller, Verb};
pub use response::{Failure, Handled, HandlerResponse};
pub use rights::TokenVerdict;
pub use settings::RegistrySettings;
pub use store::{RowChange, RowStore};
pub use tenant::Tenant;

#[cfg(test)]
extern crate self as callboard_registry_core;
#[cfg(test)]
#[path = "../../../../../tests/fuzz/bodies/registry.rs"]
pub mod fuzz_bodies;
#[cfg(test)]
mod hostile_test;
