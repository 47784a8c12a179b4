//! Targets: the servers that a flow calls.
//!
//! - `destination` and `connection` hold what a bundle says about a target; `url`, `url_template`
//!   and `tls` are parts of that.
//! - `exchange` prepares and sends a call, and `balancer` chooses one of several servers for it.
//! - `authentication` adds a bearer token, and `retained` selects which headers and query
//!   parameters are passed on.
//! - `open_callbacks` lists the callbacks of an app that clients may call.

mod authentication;
pub(crate) mod balancer;
pub(crate) mod connection;
pub(crate) mod destination;
pub(crate) mod exchange;
pub(crate) mod open_callbacks;
mod retained;
pub(crate) mod tls;
pub(crate) mod url;
pub(crate) mod url_template;

pub use balancer::{BalancedServer, LoadBalancer};
pub(crate) use connection::{ConnectionAddress, ConnectionProperties, HttpConnection};
pub use connection::{HealthMonitor, MonitoredServers, ProbeRequest};
pub(crate) use destination::TargetConnection;
pub use url::{InvalidTarget, TargetUrl};
