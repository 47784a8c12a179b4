//! Flows: the steps of an Apigee proxy, from the client's request to the response. A step runs one
//! policy.
//!
//! ```text
//!   steps      a step and its condition; shared flows that a step calls
//!   segment    which steps run in one direction: PreFlow, the first flow whose condition holds, PostFlow
//!   endpoint   proxy endpoints, targets, and the routes between them
//!   compile    makes a proxy from a bundle; compile_endpoint reads its endpoints
//!   faults     which response the client gets when a step fails
//!   hooks      shared flows that the environment adds to every proxy
//!   run        the path of one request; target_call sends it to the target
//!   trace      what the steps of a request have done
//! ```

pub(crate) mod compile;
mod compile_endpoint;
pub(crate) mod endpoint;
mod faults;
mod hooks;
pub(crate) mod run;
mod segment;
mod steps;
mod target_call;
pub mod trace;

pub use compile::{CompiledProxy, ProxySource, compile};
pub use endpoint::ProxyEndpoint;
pub use run::{ClientRequest, FinishedFlow, run};

#[cfg(test)]
mod answers_test;
#[cfg(test)]
mod budget_test;
#[cfg(test)]
mod callout_test;
#[cfg(test)]
mod hooks_test;
#[cfg(test)]
mod pipeline_test;
#[cfg(test)]
mod readings_test;
#[cfg(test)]
mod reference_test;
#[cfg(test)]
mod rules_test;
#[cfg(test)]
mod safety_test;
#[cfg(test)]
mod target_test;
#[cfg(test)]
mod trace_test;
#[cfg(test)]
mod variables_test;
