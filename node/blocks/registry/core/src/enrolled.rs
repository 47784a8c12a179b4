//! Decides what an *enrolled gateway*, a node without the cluster's keys, may know of the registry
//! and do in it. The nodes with a replica enforce these rules, because they do not trust a gateway.
//!
//! Such a gateway always behaves as under `--name-owners`: its domain is its namespace.
//!
//! ```text
//!   calls   the requests that it may send, and those that its own rows cannot answer
//!   share   the rows that it gets
//! ```

mod calls;
mod share;

pub use calls::{EnrolledCaller, ForbiddenCall, needs_replica};
pub use share::RowShare;

#[cfg(test)]
mod tests;
