//! The state machine of a workflow: its history, its next steps, and its rows. This crate has no
//! clock, task or I/O.
//!
//! A worker replays the history of an instance with the events of its inbox, and responds with
//! actions. That is a turn. The events, the actions and the wake-ups for them are one commit, so no
//! crash can separate them.
//!
//! ```text
//!   requests      the requests of clients, workers and other instances; `refusal` has their errors
//!   instance      one id: takes requests, and decides what to commit and when to wake up
//!   execution     one run, from its start to its end: inbox, results, stalls
//!   stall         why an execution cannot go on; `stalling` begins and ends that
//!   turn          gives the inbox to a worker, and takes its response (with `worker_response`)
//!   actions       the event and the message for each action of a worker
//!   scope         the state that all executions of an instance share
//!   history       the events of past turns, and the tasks that have no result yet
//!   outbox        messages to other instances, in order and at least once
//!   family        distinguishes a child from an unrelated instance, and terminates children
//!   rows, stored  the bytes on disk, and the operations that bring them up to date
//!   keys, index   the keys of the rows, the wake-ups and the search entries
//!   queue         the entries of work that waits on disk
//!   corruption    the mark of an instance whose rows cannot be loaded
//!   attempts      the tasks of a history, each with its retries
//!   rerun         the history of a copy that repeats a task
//!   description   what an instance waits for
//!   notes         records from which spans and metrics are made
//!   sdk_errors    recognises the failures that another worker may not have
//!   workers       which worker gets which work
//! ```
//!
//! # Terms
//!
//! - A *step* is one atomic change of an instance: one entry of the log.
//!
//! # Guarantees
//!
//! - Open work of an instance always has a wake-up, a queue entry or an alarm (`instance.rs`,
//!   `commit`).
//! - A task has one result, from the app that has got it; a timer is never early; terminate needs
//!   no worker (`execution.rs`, `finish_task`, `pass_time`, `terminate`).
//! - A termination catches up with children that start children (`outbox.rs`, `take_ready`;
//!   `node/blocks/workflow/server/src/owner/flights.rs`, `deliver`).
//! - A response without a token fits its item; a limit of concurrency holds for all nodes of an app
//!   (`workers/{table,concurrency}.rs`).
//! - A worker gets about as many activities as it runs; one that crashes it runs alone
//!   (`workers/{window,isolation}.rs`).
//! - An instance keeps its limits; no app takes all the memory for instances (`limits.rs`;
//!   `node/blocks/workflow/server/src/owner/memory.rs`).

mod actions;
pub mod attempts;
pub mod corruption;
pub mod description;
pub mod events;
pub mod execution;
pub mod family;
mod history;
pub mod index;
pub mod instance;
pub mod keys;
pub mod limits;
pub mod notes;
pub mod outbox;
pub mod queue;
pub mod refusal;
pub mod requests;
pub mod rerun;
pub mod rows;
mod scope;
pub mod sdk_errors;
pub mod stall;
mod stalling;
pub mod stored;
mod turn;
pub mod worker_response;
pub mod workers;

#[cfg(test)]
mod attempts_test;
#[cfg(test)]
mod family_test;
#[cfg(test)]
mod instance_test;
#[cfg(test)]
mod stage_test;
#[cfg(test)]
mod stall_test;
