//! Dapr's bindings: an app gets ticks of a schedule, and has its node call a web server, send mail
//! or keep files.
//!
//! ```text
//!   api        the Dapr API of output bindings, over HTTP and gRPC
//!   cron       input: keeps a job for each schedule, and brings its ticks to the app
//!     strays     when a job belongs to no instance of the app any more
//!   output     finds the binding of a call, checks the operation, and counts the call
//!     web        bindings.http
//!     smtp       bindings.smtp: the connection; `mail` writes the message
//!     files      bindings.localstorage
//!   attempts   applies the user's resiliency policies, in both directions
//!   call       a request, its response, and its failure
//!   metrics    counts events and calls
//! ```
//!
//! The node makes its [`OutputBindings`], and calls [`start_ticks`]. `callboard-resources` reads
//! the settings. Each call and each tick looks its binding up there, so a changed file takes effect
//! at once.
//!
//! Other types of bindings are deliberately absent: each would bring the client of a database or a
//! cloud.
//!
//! A **cron binding** is a job that is named after its schedule. An instance without the binding
//! refuses the tick, and a job that all refuse is deleted (`strays.rs`).
//!
//! # Guarantees
//!
//! - No file name leaves the directory of its binding (`files.rs`).

pub mod api;
mod attempts;
mod call;
mod cron;
mod files;
mod mail;
mod metrics;
mod output;
mod smtp;
mod strays;
mod web;

pub use call::{BindingFailure, BindingRequest, BindingResponse};
pub use cron::start_ticks;
pub use metrics::BindingMetrics;
pub use output::OutputBindings;
