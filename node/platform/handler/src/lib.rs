//! What a building block, such as actors or pub/sub, implements and uses to serve an API of the
//! node.
//!
//! A block owns its routes, handlers, errors and metrics. `callboard-api` owns what applies to
//! every request: tokens, admission, middleware and the log of calls. This crate is the contract
//! between the two, and knows no block.
//!
//! # Adding an API
//!
//! `node/blocks/bindings/src/api.rs` is the smallest example.
//!
//! 1. In `api::route`, define the HTTP routes ([`DaprRoute`]) and the gRPC methods
//!    ([`DaprMethod`]). Each names a [`RequestClass`], by which the node admits it.
//! 2. In `api::context`, define a struct with a [`HandlerContext`] and the block's own handles.
//! 3. In `api::operations`, do the work once for both protocols. `api::http` and `api::grpc`
//!    only decode requests and encode responses.
//! 4. In `api`, implement [`DaprApi`] for the struct.
//! 5. Add its line and its constructor to `node/interfaces/api/src/apis.rs`.
//!
//! A handler of the cluster API needs no trait. It is a function in the block's `admin` module,
//! with a line in `node/interfaces/api/src/http/admin.rs`.
//!
//! # Helpers for handlers
//!
//! | module | provides |
//! |---|---|
//! | [`path`], [`query`], [`headers`] | the parts of an HTTP request |
//! | [`unary`], [`streams`] | the messages and statuses of a gRPC call |
//! | [`large_requests`] | CPU and memory budgets for parsing large bodies |
//! | [`idempotency`] | the idempotency key of a request, scoped to its caller |
//! | [`span_tags`] | the span attributes that both protocols share |
//! | [`cursor`], [`texts`], [`errors`] | pagination, previews and errors of the cluster API |

mod block;
mod class;
mod context;
pub mod cursor;
pub mod errors;
pub mod headers;
pub mod idempotency;
pub mod large_requests;
pub mod path;
pub mod query;
pub mod span_tags;
pub mod streams;
pub mod texts;
pub mod unary;

pub use block::{
    DaprApi, DaprMethod, DaprRoute, HandlerFuture, MethodLookup, UnaryCall, wrong_call_type,
};
pub use class::{RequestClass, RequestPool};
pub use context::{HandlerContext, NodePhase};
