//! Workflows on a node: instances at the owners of partitions, and the streams of workers.
//!
//! ```text
//! client ── StartInstance, RaiseEvent, ...
//!   api               decodes the request, and checks namespace and access policy
//!   handle            Workflows: one method for each operation
//!   client            sends a request to the owner of the instance, and walks trees of children
//!   owner/partition   serves a read from the rows, and gives a change to the instance's task
//!   owner/runner      that task: lets a worker replay, commits the step, then responds and acts
//!   owner/backlog     orders the work that waits for workers, in memory and on disk
//!   workers           chooses a stream, on this node or another one
//! worker ── GetWorkItems
//! ```
//!
//! The rules are in `callboard-workflow-core`. The owner is often not a node of the instance's app,
//! so it uses none of its own settings: `access` queries a node of the app, and `telemetry` reports
//! to one. `admin` has the handlers of the cluster API, to which no access policy applies.
//! [`StartingWorkflows`] assembles the block when the node starts.
//!
//! `protocol` has the requests to an owner, and `load` reads an instance there. `scan` reads the
//! companions of a partition. `search` lists instances, and checks the `suspects` for corruption.
//! `lanes` keeps a flood of work for one key from delaying others, and `lines` orders work by its
//! age. `senders` has the checks of enrolled gateways that several calls share.
//!
//! # Terms
//!
//! An *instance* is one id of a workflow, and an *execution* one run of it, up to its end or a
//! continue-as-new. A *worker* is an SDK with an open stream for work, and a *turn* is one replay
//! of a history by it.
//!
//! The *inbox* has the accepted events that no turn has taken. The *outbox* has the messages that
//! are still to be delivered to other instances; they outlive a purge. A *wake-up* is a reminder
//! that is kept, already due, while an instance has work for an app, so that a new owner loads the
//! instance. The *alarm* is the reminder for its next timer, retry or purge.
//!
//! A *companion* is a record about an instance, stored in the same partition but sorted separately:
//! an entry of the index or of a queue, a wake-up, or the mark of corruption.
//!
//! A *step* is one atomic change of an instance: one entry of the log.
//!
//! # The path of one step
//!
//! From a worker's `CompleteActivityTask` to the next activity on its `GetWorkItems`:
//!
//! 1. `api/taskhub.rs`: reads the result.
//! 2. `results.rs`: finds its task, and sends it through the router to the owner of the instance.
//! 3. `owner/runner.rs`: the instance's task puts it into the inbox, in memory, and begins a turn.
//! 4. `workers/dispatch.rs`: chooses a stream, here or on another node. Its worker replays, and
//!    responds with actions.
//! 5. `node/blocks/workflow/core/src/turn.rs`: moves the inbox into the history, with an event for
//!    each action.
//! 6. `node/blocks/workflow/core/src/instance.rs`: makes one commit of rows, outbox, wake-ups,
//!    alarm and index.
//! 7. `owner/flights.rs`: after the commit: sends activities and messages. The worker gets its OK.
//!
//! An instance is an actor of a reserved type, so it moves, splits and is backed up with its
//! partition. It is in memory only while it has work in flight. A start, an event and a timer take
//! the same path from the runner on. If no worker responds within 50 ms, the inbox is committed
//! alone.
//!
//! **After a fail-over** the wake-ups are still due. The next owner loads those instances, and asks
//! the workers' nodes which activities still run.
//!
//! # Guarantees
//!
//! - An app reaches only instances of its namespace, and only as their app's policy allows
//!   (`api/operations/instance.rs`; `node/blocks/workflow/core/src/actions.rs`, `resolve_address`;
//!   `access.rs`; `workers/intake.rs`).
//! - An enrolled sidecar reaches only instances of its namespace, and gets only the work of its own
//!   app (`protocol.rs`, `may_call`; `workers/offers.rs`). It is trusted to apply the policies.
//! - No activity, message or response of a workflow leaves before its step is committed
//!   (`owner/runner.rs`, `act`).
//! - An instance is corrupt only if its rows say so, never because a scan stopped early after too
//!   many tombstones; corruption is a listed problem (`load.rs`; `search/corruption.rs`).
//! - A backlog is served oldest first, waits on disk, and delays no other name
//!   (`owner/backlog.rs`).
//! - An activity is not restarted while its stream is open (`workers/{claims,dispatch}.rs`).

pub mod access;
pub mod admin;
pub mod api;
pub mod busy;
mod client;
mod error;
mod handle;
mod lanes;
mod lines;
mod load;
mod owner;
pub mod problems;
mod protocol;
mod results;
mod scan;
pub mod search;
mod senders;
mod starting;
mod suspects;
mod telemetry;
pub mod workers;

pub use client::AwaitedState;
pub use error::Error;
pub use handle::Workflows;
pub use starting::StartingWorkflows;
