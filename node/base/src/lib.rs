//! What every part of a node uses. Nothing here knows how actors, apps or clusters work.
//!
//! | module | what it decides or hands out |
//! |---|---|
//! | [`clock`] | the time. No other code of the node reads a clock |
//! | [`tasks`] | named tasks, which the node stops and joins. No other code of the node spawns one |
//! | [`compute`] | threads beside the workers, for work whose amount a client or an app chooses |
//! | [`sockets`] | TCP and UDP |
//! | [`simulated`] | where the simulation replaces the clock and the sockets |
//! | [`descriptors`] | how many connections and files each part of the node may have open |
//! | [`shares`] | how much of a common limit one actor type, app or client gets |
//! | [`held`] | how much memory all bodies and their trees may hold |
//! | [`http`] | bodies with limits, the server, the clients, gRPC on top of them, and Dapr's errors |
//! | [`metrics`] | the page for Prometheus, with Dapr's names |
//! | [`problems`] | the list to which each part reports what an operator must know |
//! | [`telemetry`] | spans, and their export to OpenTelemetry or Zipkin |
//! | [`stats`] | what the node remembers of recent calls, for operators |
//!
//! A client of [`http`] always says whether a failed request may have reached its server. The retries of the crates
//! above depend on that.

pub mod clock;
pub mod compute;
pub mod descriptors;
#[doc(hidden)]
pub mod fuzzing;
pub mod held;
pub mod http;
pub mod metrics;
pub mod problems;
pub mod shares;
pub mod simulated;
pub mod sockets;
pub mod stats;
pub mod tasks;
pub mod telemetry;
