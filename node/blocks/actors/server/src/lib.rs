//! The actor runtime and its APIs. [`Actors`] is the handle that the APIs use: it sends each
//! request to the owner of the actor, on this node or on another.
//!
//! Actors are virtual: an actor always exists, a call activates it, and the runtime deactivates it
//! when it is idle (Bernstein, Bykov, Geller, Kliot and Thelin, "Orleans: Distributed Virtual
//! Actors for Programmability and Scalability", 2014, section 2.1). Orleans accepts two activations
//! of one actor while its cluster changes. Here each partition has one owner, and the app of an
//! older activation cannot write; [`owner`] says why. What an app sees is in Dapr's "Actors API
//! reference".
//!
//! The rules are in `callboard-actors-core`, which has no clock or I/O. This crate gives them their
//! locks, tasks and messages. A module uses only modules below it:
//!
//! ```text
//!   starting           assembles the runtime when the node starts
//!   admin/             the handlers of the cluster API for actors, reminders and jobs
//!   jobs_api/          Dapr's jobs API
//!   api/               Dapr's actors API: routes, handlers and errors                  <- an actor call starts here
//!   filtered_scan      pages of the rows that match a filter
//!   actor_gossip       publishes the app's types and this node's partitions, and learns those of other nodes
//!   peer_requests      the requests of other nodes, each with its handler
//!   store_handover     keeps actors active when their whole store moves to another process
//!   runtime            Actors: starts the parts, and has a method for each operation
//!   drain              lets turns finish and removes the app's actors before the node stops
//!   timers             runs each tick of a timer as a turn
//!   app_writes         commits writes of the app under the token of their activation
//!   app_watcher        ends activations when the app ends or gives up a type
//!   type_registrar     registers the app's types with the cluster
//!   call_watch         logs slow turns and long waits, and breaks deadlocks
//!   live_calls         which calls run and wait, and which actors are active, on all nodes
//!   extra_firings      fires a reminder or job when an operator requests it
//!   gather             lists that cover all partitions
//!   loading            rows of many actors at once, for a restore or an import
//!   ownership_proof    whether this node can serve, for the readiness check
//!   router             sends a request to the actor's owner, and retries it            <- and continues here
//!   owner_cache        the last known owner of each partition
//!   partition_owners   one owner for each partition whose replica this node holds
//!   owner/             owns partitions: mailboxes, turns, writes, reads, reminders
//!   host/              executes turns in this node's app, and removes instances that have lost their owner
//!   protocol/          requests, responses and errors between nodes
//! ```
//!
//! Small shared parts are `error`, `counters` (metrics), `stop_flags` (the progress of a shutdown),
//! `cancel_set` (cancels tasks by key) and `known_partitions` (the partition count across splits).
//! `problems`, `host_problems`, `parked_reminders` and `unhosted` warn operators.
//!
//! # Design decisions
//!
//! The caller's task runs its turn, under one short mutex per partition. A task per owner would
//! cost two context switches for each call.
//!
//! A reminder whose first due time has passed fires once immediately, and then at its regular
//! times. Timers outlive an idle activation, as in Dapr: the next tick activates the actor again.
//!
//! A turn that outlives its drain time is not cancelled in the app: the node could not tell its
//! writes from those of the next turn.
//!
//! A node reads the list of the actors that its app may hold before it serves. So its start takes
//! longer with many actors.
//!
//! A partition moves with its running turns. A busy one may never have a moment without a turn, and
//! holding its calls back would block the turns that wait for them. The node that has dispatched a
//! turn still relays its response, so if that node stops, the turn has nine tenths of its grace
//! time.
//!
//! The next holder of a shared store, the storage that the nodes of one machine use together,
//! starts only when the previous one has ended, so it cannot inherit turns. There, calls wait until
//! no turn runs, unless a turn may need them (`node/blocks/actors/core/src/final_drain.rs`).
//!
//! # Terms
//!
//! To *drain* is to let running work end, and to *quiesce* is to start nothing more. To *seal* is
//! to make hosts accept only a new epoch. A *hand-over* is the orderly end of an epoch, with a
//! notice to the next owner. The *due table* has the reminders by the time of their next firing.
//!
//! - A *turn* is one call of an actor, and a *host* is the node whose app runs it. The host's
//!   *fence* refuses the turns and writes of stale activations.
//! - An *output gate* buffers, or *holds*, an activation's writes until they commit at the end of a
//!   turn.
//! - A *sealed* instance is superseded or *in doubt* (its cached state may be outdated), and awaits
//!   removal.
//! - A turn is *cut* off when the node stops waiting for it.
//! - Work is *parked* while it cannot run: the reminders of a type until that has a host, and a
//!   reminder whose last firing has failed until an operator acts. A *step* advances a reminder in
//!   its schedule by one or more occurrences.
//! - An *intent* records a reminder change that a running turn has not committed yet, so that its
//!   loss can be reported.
//! - A restore's *hold* gives it exclusive use of the data that it covers in a partition.
//!
//! # Variants of a call
//!
//! The rows of a small actor travel with a turn at another node (`owner/state_carrier.rs`), and the
//! host serves the app's reads from them until the turn's first write.
//!
//! With `--commit-at-turn-end`, the owner holds a turn's writes in an **output gate**
//! (`node/blocks/actors/core/src/output_gate.rs`). The next turn starts at once; turns that end
//! during a commit share the next one.
//!
//! A call with an **idempotency key** has a gate, too. The key and the response join the turn's
//! commit, as hidden state rows that expire (`owner/turn_keys.rs`).
//!
//! **General state** (`/v1.0/state`) follows the path of a write: keys with the same store and
//! prefix form a bucket, which is stored like an actor but has no turns. With `partitionBy: key`,
//! each key is a bucket.
//!
//! **Jobs** of an app are reminders of a reserved type (`node/platform/dapr/src/reminder/job.rs`).
//! The owner fires them without a turn, at any healthy instance of the app.
//!
//! # A planned move
//!
//! A node stops, or the placement table names another leader. The move waits for no app: the next
//! owner B takes over the lock and the held writes of each running turn. The old owner A stays the
//! turn's *origin*, which has the request and the caller. [`callboard_actors_core::owner`] has the
//! rules; these are the messages.
//!
//! 1. A waits for jobs and for the work of services, while turns continue (`owner/drain.rs`).
//! 2. A sends a `HandoverOffer`. If B is slow, no turn has stopped, and A backs off
//!    (`node/cluster/server/src/placement/leadership.rs`).
//! 3. A ends its epoch in one step, at a moment without a commit. From here, calls wait. Its
//!    `HandoverNotice` names the epoch and each running turn (`owner/handover.rs`).
//! 4. A makes B the leader of the group. It refuses calls, and names B.
//! 5. B commits its claim of the next epoch. From here, the log refuses the writes of A.
//! 6. B sends a `Seal` to every host, which then accepts only the new epoch, and reports what is
//!    active (`owner/takeover.rs`). A `Retoken` gives each activation a token of that epoch.
//! 7. B serves, also the calls that the inherited turns make. For each such turn it sends an
//!    `AwaitTurn`, to which A responds once the app has responded (`owner/inherited.rs`).
//! 8. After the commit, B sends its `TurnVerdict`, and A releases the response
//!    (`owner/handed_turns.rs`).
//!
//! If A or B crashes, the move becomes a fail-over, whose `Seal` tells A that no verdict will come.
//! A node that stops waits for the turns whose origin it is. At the end of its grace time it cuts
//! them off: their callers get `ERR_OUTCOME_UNKNOWN`, and their writes and publishes are refused.
//! Without a successor, it holds back all calls but those that running turns may need
//! (`node/blocks/actors/core/src/final_drain.rs`).
//!
//! # A fail-over
//!
//! The owner A crashes, or no message reaches it. B has a replica with every committed entry.
//!
//! 1. The hosts get no response from A. Their leases end, so no further turn of A begins
//!    (`node/blocks/actors/core/src/fence/session.rs`).
//! 2. If A still runs, its owner lease ends before B can be elected, and it serves no more calls
//!    (`raft/src/group/owner_lease.rs`).
//! 3. B is elected, claims the next epoch, and sends a `Seal` to every host. It waits for their
//!    responses, and in any case until all leases that A may have given have ended.
//! 4. The hosts send `DELETE` to their apps for all activations of A.
//! 5. B serves. Routers repeat the calls that certainly had no effect.
//!
//! # Tasks
//!
//! A turn outlives its caller: it moves to a task of its own when the caller leaves
//! (`Tasks::run_to_completion`). Each task keeps the `OwnerState` of its own epoch, so a late task
//! cannot change a newer one.
//!
//! # Guarantees
//!
//! - After a split, each half serves and lists only its own actors; a shared row is deleted only
//!   when no half uses it
//!   (`owner/requests.rs`; `raft/src/state/range_view.rs`; `raft/src/state/shared_rows.rs`).
//! - With an output gate, a response leaves only when all that it built on is durable; a failed
//!   turn leaves nothing; an activation ends after its commits (`owner/turn_commits.rs`;
//!   `owner/turn_commits/gated_turn.rs`;
//!   `owner/gates.rs`, `retire`).
//! - A running turn ends at exactly one owner; after a hand-over, its response leaves only with
//!   that owner's verdict (`node/blocks/actors/core/src/owner.rs`; `owner/handed_turns.rs`).
//! - A reminder change that comes with a different trace is not part of the running turn. One that
//!   is lost with a failed turn is reported, even after a crash (`app_writes.rs`;
//!   `owner/intents.rs`).
//! - An enrolled gateway reads, writes and hosts only what belongs to its namespace, and speaks
//!   only for its own node and app (`protocol/gateway_rights.rs`; `owner/host_client.rs`). The
//!   calls of a service reach it only from the senders that they declare (`owner/services.rs`).
//! - A request that has reached an app is waited for; its actor is not removed or opened again
//!   until then (`host/dispatch.rs`).

// The future of a request nests router, owner and log, which is deeper than the default allows.
#![recursion_limit = "256"]

mod actor_gossip;
pub mod admin;
pub mod api;
mod app_watcher;
mod app_writes;
mod call_watch;
mod cancel_set;
mod counters;
mod drain;
mod error;
mod extra_firings;
pub mod filtered_scan;
mod gather;
pub mod host;
mod host_problems;
pub mod jobs_api;
pub mod known_partitions;
pub mod live_calls;
mod loading;
pub mod owner;
mod owner_cache;
mod ownership_proof;
mod parked_reminders;
mod partition_owners;
mod peer_requests;
pub mod problems;
pub mod protocol;
mod router;
mod runtime;
mod starting;
mod stop_flags;
pub mod store_handover;
mod timer_notices;
mod timer_reads;
mod timers;
mod type_registrar;
mod unhosted;

pub use app_writes::WriteSource;
pub use drain::turn_deadline;
pub use error::Error;
pub use extra_firings::ExtraFiring;
pub use gather::GatheredRows;
pub use owner_cache::OwnerCache;
pub use ownership_proof::OwnershipProof;
pub use partition_owners::PartitionOwners;
pub use protocol::{ActorTurn, BoxedResponse, EventMark};
pub use router::ActorRouter;
pub use runtime::Actors;
pub use starting::{ActorSetup, StartingActors};
