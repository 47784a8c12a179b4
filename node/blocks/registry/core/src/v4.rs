//! The registry API of ServiceComb, version 4, below `/v4/{project}/registry` and `/registry/v3`.
//!
//! - Registration: `services`, `instances`, `tags`, `rules`, `schemas` with their `contracts`, and
//!   `removal`. `sidecar` registers a node's app, and `center` the registry itself.
//!   `offline` has the marks with which operators keep instances out of service.
//! - Lookups: `discovery`, `batch_find`, `existence`, `watch`, and `callable` for calls by name.
//!   They use `lookup`, `version_rule` and `access`, and record `dependencies`.
//! - Expiry: `leases` and `probes` for instances, `idle_versions` for services.
//! - Reports: `govern`, `statistics` and `admin`.
//! - Shared: `routes`, `input`, `validate`, and the keys in `rows`.

mod access;
mod admin;
mod batch_find;
pub mod callable;
pub mod center;
mod contracts;
pub mod dependencies;
mod discovery;
mod existence;
mod govern;
pub mod idle_versions;
pub(crate) mod input;
pub mod instances;
pub mod leases;
mod lookup;
pub mod offline;
pub mod probes;
pub mod removal;
mod routes;
pub(crate) mod rows;
mod rules;
pub(crate) mod schemas;
pub(crate) mod services;
pub mod sidecar;
mod statistics;
mod tags;
#[cfg(test)]
pub(crate) mod test_client;
#[cfg(test)]
mod test_shop;
#[cfg(test)]
mod tests;
pub mod validate;
mod version_rule;
pub mod watch;

pub(crate) use routes::{INTERNAL_DEPENDENCIES, SYNCER, admin_routes, govern_routes, routes};
