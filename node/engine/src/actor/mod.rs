//! The life of an actor: which call has its turn at the owner, and which instance is valid at the host.
//!
//! Actors are *virtual*: they always exist, a call activates them, and they are deactivated when idle. The model and
//! the words *activation* and *turn* are from Bernstein, Bykov, Geller, Kliot and Thelin, "Orleans: Distributed Virtual
//! Actors for Programmability and Scalability", 2014. Orleans allows two activations of an actor for a while after a
//! failure; here the [`fence`] refuses the older one.

pub mod activation;
pub mod actor_config;
pub mod carried_state;
pub mod deadlock;
pub mod drain;
mod drift;
pub mod fence;
pub mod final_drain;
pub mod handlers;
mod idle;
pub mod mailbox;
pub mod output_gate;
mod table;

pub use fence::lease_wait;
