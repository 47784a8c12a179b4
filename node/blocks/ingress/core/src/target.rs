//! Servers that a flow calls: their URLs, their settings, and the choice among several.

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
