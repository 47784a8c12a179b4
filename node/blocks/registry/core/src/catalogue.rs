//! The service catalogue: lists the registry's services, in the shape of the API of Alibaba
//! Cloud's Serverless App Engine (SAE), version 2019-05-06, below `/pop/v1/sam`.
//!
//! This API only reads. Its rows are written when a service or a contract is registered: see
//! [`crate::applications`] and [`crate::contract`]. A service's methods come from its contracts,
//! from a running instance (`methods`), or from what Dubbo publishes in Nacos (`dubbo`). Signatures
//! of requests are checked only if [`crate::accounts`] are on.
//!
//! `lists`, `detail` and `instances` have the handlers, which work on `entries`. `query` reads
//! their parameters, and `response`, `error`, `metadata` and `xml` shape their output.

mod detail;
mod dubbo;
mod entries;
mod error;
mod instances;
mod lists;
#[cfg(test)]
mod lists_test;
mod metadata;
mod methods;
#[cfg(test)]
mod methods_test;
mod query;
pub mod response;
mod routes;
#[cfg(test)]
mod tests;
mod xml;

pub use routes::{has_path, routes};
