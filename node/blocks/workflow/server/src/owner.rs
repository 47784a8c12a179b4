//! Runs the workflow instances of the partitions that this node owns.
//!
//! ```text
//!   partition   one epoch: takes requests and reminders, and starts a task for their instance
//!   runner      that task. It ends when the instance has no work in flight
//!   flights     the turn, activities and messages that an instance has sent
//!   backlog     the queues of the work that waits for workers
//!   store       reads and commits rows
//!   stalls      stalled instances that need no replay
//!   waiters     clients that wait for a status
//!   memory      the memory budget of all instances of the node
//!   context     the state that they share
//! ```
//!
//! An instance that waits for a timer, an event, a child, an absent worker or a long queue exists
//! only as rows.

mod backlog;
mod context;
mod flights;
mod memory;
mod partition;
mod runner;
mod stalls;
mod store;
mod waiters;

pub(crate) use backlog::Backlog;
pub(crate) use context::WorkflowContext;
pub(crate) use memory::InstanceMemory;
