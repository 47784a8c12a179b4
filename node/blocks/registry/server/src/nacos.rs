//! The connections of clients of Nacos. `node/blocks/registry/core/src/nacos` decides what their
//! messages mean.
//!
//! A client opens one stream, on which the node pushes changes. It makes all other calls over the
//! same connection. The stream is its *session*: its instances and subscriptions last as long as
//! the stream does.
//!
//! ```text
//!   http_api  the HTTP API, whose clients have no session
//!   grpc      the two methods
//!   calls     handles the requests of a connection
//!   stream    pushes changes, and notices that a client is gone
//!   sessions  the sessions of this node; renews the leases of their instances
//!   session   what one client has registered and subscribed to
//!   envelope  the one message of protobuf
//! ```
//!
//! A client whose stream ends connects to its next node, and registers and subscribes again. The
//! node relies on this whenever a session cannot continue: the node stops or cannot reach a leader,
//! an instance is gone, or an account has lost a right.

mod calls;
pub mod envelope;
mod grpc;
mod http_api;
mod session;
mod sessions;
mod stream;

pub use calls::NacosConnection;
pub use http_api::NacosHttpApi;
pub use session::SessionParts;
pub use sessions::NacosSessions;
