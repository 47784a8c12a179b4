//! The rules of virtual actors: turns, fencing, reminders and timers, without a clock, a task or
//! I/O.
//!
//! Actors are *virtual*: they always exist, a call activates them, and they are deactivated when
//! idle. The model and the words *activation* and *turn* are from Bernstein, Bykov, Geller, Kliot
//! and Thelin, "Orleans: Distributed Virtual Actors for Programmability and Scalability", 2014.
//! Orleans allows two activations of an actor for a while after a failure; here the [`fence`]
//! refuses the older one.
//!
//! Each state machine takes an event and the time, and returns what the *shell* has to do:
//! `callboard-actors`, which has the clocks, tasks and sockets. So a test can try a rule under any
//! order of events, in microseconds.
//!
//! | where | module | decides |
//! |---|---|---|
//! | caller | [`router`] | whether a failed call is retried, and for how long |
//! | owner | [`owner`] | who ends a turn, which write begins, and how an epoch begins and is handed over |
//! | | [`mailbox`] | which call has its turn, and which ones wait |
//! | | [`activation`] | when an activation is opened, is idle, or has to end |
//! | | [`hosts`] | which node's app runs a new activation |
//! | | [`output_gate`] | which writes are held, which commit together, and when a response may leave |
//! | | [`carried_state`] | which rows travel with a turn |
//! | | [`deadlock`] | which calls wait for each other, and which one of them fails |
//! | | [`due`], [`missed`] | which reminder is due next, and which missed firings are skipped |
//! | | [`lease_wait`] | what a new owner waits for before its first turn |
//! | | [`drain`], [`final_drain`] | how long a move or a stop waits for running turns |
//! | host | [`fence`] | whether a dispatch or a write with a fencing token is valid |
//! | | [`handlers`] | which handlers of the app may still run |
//! | | [`timer`] | which tick of a timer is due |
//!
//! No code depends on the iteration order of a hash map. Every collection has a named limit, or is
//! bounded by the structure that contains it. Assertions check the crate's own invariants, never
//! the content of a request.
//!
//! # Terms
//!
//! - A *turn* is one call of an actor, and a *host* is the node whose app runs it. The host's
//!   *fence* refuses the turns and writes of stale activations.
//! - An *output gate* buffers, or *holds*, an activation's writes until they commit at the end of a
//!   turn.
//! - A *sealed* instance is superseded or in doubt, and awaits removal.
//! - A turn is *cut* off when the node stops waiting for it.
//! - A reminder is *parked* while its type has no host. A *step* advances it in its schedule by one
//!   or more occurrences.
//!
//! # Guarantees
//!
//! - After a split, the owner of each half fences the tokens from before the split (`fence.rs`,
//!   `succeed_ancestors`).
//! - An actor whose handler has outlived its node is not dispatched to that app process, and a
//!   write that names a cut-off turn is refused (`handlers.rs`, checked in
//!   `node/blocks/actors/server/src/host/dispatch.rs` and
//!   `node/blocks/actors/server/src/app_writes.rs`).
//! - A host acts for an owner on another node only under that owner's lease (`fence/session.rs`,
//!   checked in `node/blocks/actors/server/src/host/service.rs`).
//! - A host serves a read from the rows carried with a turn only under the lease that they name,
//!   and only if no write or expiry can have changed them (`carried_state.rs`, `fence/carried.rs`).
//! - A reminder never fires early, and ends only by the response of its app, by its policy, or by
//!   its setting for missed firings (`{due,missed}.rs`,
//!   `node/blocks/actors/server/src/owner/reminder_firing.rs`).
//! - A call fails as a deadlock only if contexts created by the node prove the cycle, the cycle has
//!   persisted, and the call has not run (`deadlock.rs`, checked in
//!   `node/blocks/actors/server/src/call_watch.rs`).

pub mod activation;
pub mod carried_state;
pub mod deadlock;
pub mod drain;
mod drift;
pub mod due;
pub mod fence;
pub mod final_drain;
pub mod handlers;
pub mod hosts;
mod idle;
pub mod mailbox;
pub mod missed;
pub mod output_gate;
pub mod owner;
pub mod router;
mod table;
pub mod timer;

pub use fence::lease_wait;

#[cfg(test)]
extern crate self as callboard_actors_core;
#[cfg(test)]
#[path = "../../../../../tests/fuzz/bodies/actors.rs"]
pub mod fuzz_bodies;
