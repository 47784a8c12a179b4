//! The host: the node whose app executes turns. Every request of a turn passes through here before
//! it reaches the app.
//!
//! The [`ActivationFence`](callboard_actors_core::fence::ActivationFence) decides, by fencing
//! token, whether a request may reach the app and which instances must go. The host carries that
//! out: it sends the request, or removes the instance with a `DELETE` to the app. Dapr's "Actors
//! API reference" describes these requests, under "Dapr calling to user service code".
//!
//! A file uses only files below it:
//!
//! ```text
//!   service              requests from owners on other nodes
//!   sessions             leases from owners on other nodes
//!   dispatch             runs one request of a turn                            <- an actor call comes in here
//!   dispatch_record      its span and its statistics
//!   actor_host           the handle: runs jobs, and knows which actors are active
//!   removal              how an instance is removed from the app
//!   deactivation         the requests that end an instance, and what their responses prove
//!   instances            the fence and the journal, behind one lock
//!   handlers             the handlers that run in the app, or may still run: which turn a write comes from
//!   left_actors          what an earlier process of this node has left in the app, read from the next two
//!   activation_journal   the instances that the app may still hold after a crash of this node
//!   handler_file         the handlers that the app may still run then
//!   stale_slots          when a completed handler leaves that file
//!   write_lock           one write of an actor at a time
//!   timers               the timers that were created on this node
//! ```

pub mod activation_journal;
mod actor_host;
mod deactivation;
mod dispatch;
mod dispatch_record;
mod handler_file;
pub(crate) mod handlers;
mod instances;
mod left_actors;
mod removal;
pub(crate) mod service;
pub(crate) mod sessions;
mod stale_slots;
pub(crate) mod timers;
pub(crate) mod write_lock;

pub use actor_host::{ActorHost, HostLimits};
pub(crate) use dispatch::TurnDispatch;
pub use left_actors::LeftoverActors;
pub(crate) use removal::OngoingTurns;
