//! The owner of one partition: it runs the mailboxes of its actors, fires their reminders, and
//! reads and writes their state.
//!
//! The decisions are made by a state machine: read [`callboard_actors_core::owner`] first. This module
//! drives it, with clocks, tasks and the log. Each job is one type in one file. A type uses only types below it, and holds only what its job
//! needs:
//!
//! ```text
//!   partition_owner   PartitionOwner     claims an epoch, serves it, hands the partition over
//!   takeover                             sends the requests that come before the first turn of an epoch
//!   state             OwnerState         one epoch: builds the types below, and ends them
//!   requests          OwnerRequests      handles a request about one actor        <- an actor call comes in here
//!   services          EpochServices      runs the work of other crates in the epoch
//!   inherited         InheritedTurns     continues the turns that the former owner has handed over
//!   handover          EpochHandover      ends the epoch in order, and copies the writes of its running turns
//!   import            OwnerImport        writes rows that come from another store
//!   maintenance       OwnerMaintenance   deactivates idle actors and starts due reminders
//!   reminder_firing   ReminderRunner     fires one occurrence, and commits its outcome
//!   exclusive                            runs a write from outside the app as a turn
//!   turn              TurnRunner         runs one turn at its host
//!   turn_record       TurnRecord         tells the tracker, the statistics and the trace what a call does
//!   turn_gate         TurnGate           tells the caller of a turn whether its writes may commit
//!   turn_commits      TurnCommits        holds the writes of a turn, commits them at its end, releases its response
//!   turn_events                          checks the event that a turn handles, and those that it publishes
//!   turn_keys                            checks the idempotency key of a call, and gives a repetition its response
//!   intents           ReminderIntents    reports the reminder changes that are lost when a turn fails
//!   state_carrier     StateCarrier       reads the state of a small actor for a host on another node
//!   held_reads        HeldReads          lets a turn read the uncommitted writes in its output gate
//!   drain             OwnerDrain         waits for the work that no other owner can take over
//!   host_moves        HostMoves          moves activations when the hosts of their type change
//!   writes            OwnerWrites        proposes one command, and waits for its outcome
//!   reads             OwnerReads         reads rows between two checks of the lease
//!   scheduler         TurnScheduler      says whose turn it is, and ends activations; has the epoch's table
//!   gates             ActivationGates    has the output gate of each activation, under a separate lock
//!   handed_turns      HandedTurns        waits for the responses of the turns that other owners have inherited
//!   call_tracker      CallTracker        knows which calls run and wait, and since when
//!   host_client       HostClient         sends requests to hosts
//!   host_catalog      HostCatalog        knows which app hosts which type, and chooses hosts
//! ```
//!
//! They share `context` (the node's settings and clients), `table` (an epoch's mutable state),
//! `reminder_shares` (permits for reminder turns) and `held_intent` (the guard of an intent). An
//! *output gate* buffers, or *holds*, the writes of a turn until it ends. An *intent* records a
//! reminder change that is held there. The crate's root defines the other terms.
//!
//! Each epoch has its own instance of the types from `state` to `scheduler`. All that changes in an
//! epoch is in one table behind one mutex, which is never held across an `await`. A task that was
//! started in an epoch keeps that epoch's table: if it is late, it finds the table ended and
//! changes nothing, and it never touches the next epoch.
//!
//! # Why an owner is safe
//!
//! **The lease** limits in time what an owner may do without asking the other replicas (Gray and
//! Cheriton, "Leases: An Efficient Fault-Tolerant Mechanism for Distributed File Cache
//! Consistency", 1989). The owner calls [`OwnerLease::check`](callboard_raft::OwnerLease::check)
//! right before each dispatch, before each proposal, before and after each read, and before it
//! releases a response.
//!
//! **The fencing token** covers a process that pauses after such a check. Each dispatch and each
//! write carries the epoch, and the host and the log refuse an old one (the sequencers of Burrows,
//! "The Chubby lock service for loosely-coupled distributed systems", 2006, section 2.4; Kleppmann,
//! "Designing Data-Intensive Applications", 2017, chapter 8, "Fencing tokens").

mod call_tracker;
mod context;
mod drain;
mod exclusive;
mod gates;
mod handed_turns;
mod handover;
mod held_intent;
mod held_reads;
pub(crate) mod host_catalog;
pub mod host_client;
mod host_moves;
mod import;
mod inherited;
mod intents;
mod maintenance;
mod partition_owner;
pub mod reads;
pub(crate) mod reminder_firing;
mod reminder_shares;
mod requests;
mod scheduler;
mod services;
mod state;
mod state_carrier;
mod table;
mod takeover;
mod turn;
mod turn_commits;
mod turn_events;
mod turn_gate;
mod turn_keys;
mod turn_record;
mod writes;

pub(crate) use call_tracker::SlowCalls;
pub use context::OwnerContext;
pub use drain::{NextOwner, RunningJob};
pub use handed_turns::HandedTurns;
pub use partition_owner::PartitionOwner;
pub use reminder_shares::ReminderShares;
pub(crate) use requests::cap_write_time;
pub use services::{
    EpochCalls, EpochService, FiringOutcome, OwnedEpoch, OwnerService, OwnerServices, ServiceFiring,
};
pub use state::OwnerState;
pub use turn_commits::is_success;

pub use crate::protocol::handover::{HandoverNotice, StoreHandover};
pub use crate::protocol::owner_error::Error;

#[cfg(test)]
mod handover_test;
#[cfg(test)]
mod reads_test;
#[cfg(test)]
mod reminder_firing_test;
#[cfg(test)]
mod services_test;
#[cfg(test)]
mod stage_test;
#[cfg(test)]
mod state_carrier_test;
#[cfg(test)]
mod turn_commits_test;
#[cfg(test)]
mod turn_events_test;
#[cfg(test)]
mod turn_keys_test;
#[cfg(test)]
mod turn_test;
#[cfg(test)]
mod writes_test;
