//! The pure decisions of a running node: no clock, no I/O, no task.
//!
//! A decision takes its state, an event and the time, and returns what the *shell* has to do: the crates above
//! this one, which have clocks, tasks and sockets. So every rule can be tested without a network, in microseconds and
//! under any order of events, and the simulation runs the same code as a real node.
//!
//! | module | decides |
//! |---|---|
//! | [`actor::mailbox`] | at the owner: which call has its turn, which ones wait, when an activation begins and ends |
//! | [`actor::output_gate`] | which writes of turns are held, which commit together, and when an answer may leave |
//! | [`actor::deadlock`] | which calls wait for each other, and which one of them fails |
//! | [`actor::activation`] | one activation's life: when it is opened, idle, or has to end |
//! | `actor::idle` | which activation becomes idle next |
//! | [`actor::fence`] | at the host: whether a dispatch or write with a fencing token is valid |
//! | [`actor::lease_wait`] | what a new owner waits for before its first turn |
//! | [`actor::drain`] | how long a move waits for running turns |
//! | `actor::drift` | how long to wait for the end of a span on another machine's clock |
//! | [`actor::actor_config`] | what an app's `/dapr/config` says about its actor types |
//! | [`reminder`], [`reminder::timer`] | the life of one reminder or timer |
//! | [`reminder::job`] | when a job of an app runs |
//! | [`reminder::schedule`] | when an occurrence is due, and how many there are |
//! | [`reminder::due`] | which of many reminders is due next |
//! | [`placement::bucket`] | where the keys of the general state API are |
//! | [`placement::router`] | whether a failed call is tried again, and for how long |
//! | [`placement::choice`] | which host runs an activation, which instance answers a service call |
//! | [`placement::ring`] | which members a key prefers, in order |
//! | [`placement`] | which nodes hold a partition, and the next step of a change |
//! | [`cluster::bootstrap`] | how nodes that start together form exactly one cluster |
//! | [`cluster::view`] | what the nodes report through gossip, as one consistent view |
//! | [`cluster::voters`] | which nodes vote in the meta group |
//! | [`cluster::seek`] | which node is asked next for the meta group |
//! | [`cluster::clocks`] | which nodes own nothing because their wall clock is wrong |
//! | [`cluster::recovery`] | what happens to a group when nodes are lost for good |
//! | [`policy::resiliency`] | whether a failed call is tried again, and when a circuit breaker refuses calls |
//! | [`policy::access`] | which callers may call which operations of an app |
//! | [`parse`] | which names, data, sizes and spans of time are valid |
//! | [`human`] | how numbers, sizes and times are written for people |
//! | [`work`] | how many steps and how much memory the work for one input may take |
//!
//! Invariants of the crate: time is an argument ([`Instant`] of the monotonic clock, `callboard_types::Timestamp` of
//! the wall clock); no code iterates a hash map; every collection has a named limit or an owner that has one;
//! assertions check the crate's own invariants and never the content of a request.

pub mod actor;
pub mod cluster;
pub mod human;
pub mod instant;
pub mod parse;
pub mod placement;
pub mod policy;
pub mod reminder;
pub mod work;

pub use instant::Instant;

#[cfg(test)]
extern crate self as callboard_engine;
#[cfg(test)]
#[path = "../../../tests/fuzz/bodies/engine.rs"]
pub mod fuzz_bodies;
