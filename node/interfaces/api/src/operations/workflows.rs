//! What an app does with workflow instances.
//!
//! ```text
//!   instance  finds the instance that a call names, asks the policy of its app, counts and traces. All APIs use it
//!   runtime   the workflow API of Dapr's runtime, over HTTP and gRPC. The SDKs use `grpc/taskhub.rs` instead
//!   errors    the codes and texts of both
//! ```

pub mod errors;
pub mod instance;
pub mod runtime;
