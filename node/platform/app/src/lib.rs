//! The app channel: how the node calls the user's program, over HTTP or gRPC.
//!
//! Turns use [`AppChannel::call_gated`], which reads whole bodies. Invocations use
//! [`AppChannel::forward`], which streams them. Both share the concurrency limit, the app token and
//! the health gate. An error says whether the request may have had an effect: [`Error::NotSent`]
//! promises that no byte of it was written.
//!
//! One task watches the app (`supervise`, with its decisions in `app_state`) and publishes an
//! [`AppView`]. Calls report to it what they notice: a refused connection proves that the app's
//! process has ended.
//!
//! An app that speaks gRPC is invoked through its callback service (`grpc`). It hosts actors over
//! streams that it opens (`events`), and so may an app without a port.
//!
//! The channel does not retry; the router does. It does not limit the time of a turn either; the
//! host does.
//!
//! Actor calls and invocations share the rules for what reaches an app: [`method`] checks the
//! method, [`callback_paths`] recognizes the paths of the node, [`header_filter`] drops headers,
//! [`caller`] names the caller, and [`CallShares`] limits the calls for each callee.
//!
//! # Terms
//!
//! - The *health gate* refuses requests while the app is unhealthy.
//! - A *write gate* is a predicate that can cancel a request right before its first byte is sent.
//!
//! # Guarantees
//!
//! - No external client reaches a callback of an app, unless a route opens it by name
//!   (`callback_paths.rs`, `callback_routes.rs`, `node/blocks/invoke/src/callbacks.rs`).

mod app_state;
pub mod call;
mod call_shares;
pub mod callback_paths;
pub mod callback_routes;
pub mod caller;
mod channel;
mod error;
#[doc(hidden)]
pub mod fuzzing;
mod grants;
pub mod header_filter;
pub mod known_routes;
mod limits;
pub mod method;
pub mod metrics;
mod outage;
pub mod path;
mod shares;
mod view;

pub use call_shares::CallShares;
pub use callback_routes::CallbackRefusal;
pub use channel::{
    API_TOKEN, APP_START_TIMEOUT, AppChannel, AppSlot, RouteAccess, bindings, events, jobs,
    response, topics,
};
pub use error::Error;
pub use grants::TypeGrants;
pub use limits::ChannelLimits;
pub use view::AppView;
