//! The engine API of Huawei's CSE, below `/v2/{project}/enginemgr`, and the sign-in at
//! `/v3/auth/tokens`.
//!
//! An engine is a tenant space of this registry: engine `NAME` holds what clients register in
//! domain `NAME`. All engines share the nodes of the cluster, so none has a size or a version of
//! its own that could be changed. Engine `default` always exists. Clients can use a domain that has
//! no engine; it is then not listed here. Each other engine has a port of its own ([`ports`]).
//!
//! `manage` creates and deletes engines, `jobs` records that, `view` and `offers` serve the reads,
//! and `rows` has the stored form.

pub mod error;
mod jobs;
mod manage;
mod offers;
pub mod ports;
mod routes;
mod rows;
pub mod sign_in;
mod view;

pub use routes::{has_path, routes};

#[cfg(test)]
mod tests;
