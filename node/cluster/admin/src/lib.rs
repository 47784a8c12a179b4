//! The contract of the cluster API, below `/cluster/v1/`. The node, the commands and the console
//! share it. It does no I/O. `apps`, `calls`, `cluster`, `data`, `enrolment`, `restore`, `stats`,
//! `topics`, `upgrade` and `workflows` have the response types, by subject.
//!
//! Each route has a type in [`requests`] with its parameters, and a line in the table of
//! `routes.rs` with its method, path, right, body and response. [`AdminRoute`], [`AdminRequest`]
//! and [`OPENAPI`] follow from these two.
//!
//! | format in the table | callers and handlers see | status |
//! |---|---|---|
//! | `NoBody` | `()` | 204 |
//! | `Json<T>` | `T` | 200 |
//! | `JsonOr202<T>` | `T` | 200, or 202 if the work continues |
//! | `JsonLike<T>` | [`body::RawJson`]; `T` only describes it | 200 |
//! | `Binary`, `Utf8Text` | `Bytes`, `String` | |
//! | `StateResponse` | [`data::StateResponse`]: one row, or JSON lines | 200 |
//!
//! **A client** implements the transport of [`client::AdminClient`], and then sends requests by
//! their types.
//!
//! **A node** calls [`AdminRoute::find`], and applies the route's [`AdminRight`] and
//! [`AdminRules`]. It matches on the route, calls [`AdminRequest::decode`] and
//! [`AdminRequest::decode_body`], then the handler, and then [`AdminRequest::encode_response`]. The
//! handler checks cursors, and parameters that depend on each other.
//!
//! **Parameters.** An unknown one is an error, even if it is empty. A known one that is empty
//! counts as missing, unless the rules of the route say otherwise. So a handler never gets an empty
//! text that it does not expect.
//!
//! **To add a route,** write its type, its line and its handler. Then regenerate the OpenAPI
//! description: `UPDATE_OPENAPI=1 cargo test -p callboard-admin`.

pub mod apps;
pub mod body;
pub mod calls;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod data;
pub mod enrolment;
pub mod parameters;
pub mod requests;
pub mod restore;
mod routes;
pub mod stats;
pub mod topics;
pub mod upgrade;
pub mod workflows;

pub use routes::{
    AdminRequest, AdminRight, AdminRoute, AdminRules, BASE_PATH, EncodedRequest, EncodedResponse,
    MAX_BODY, NoAdminRoute, UnwritableRequest,
};

/// The description of all routes in OpenAPI 3.1, as JSON. A test keeps it equal to the types.
pub const OPENAPI: &str = include_str!("../openapi.json");
