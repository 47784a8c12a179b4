//! The operations of apps on workflow instances.
//!
//! - `instance` finds the instance that a call names, checks the access policy of its app, and
//!   records metrics and traces. All APIs use it.
//! - `runtime` is the workflow API of Dapr's runtime, over HTTP and gRPC. The SDKs use
//!   `taskhub.rs` instead.
//! - `errors` has the codes and texts of both.

pub mod errors;
pub mod instance;
pub mod runtime;
