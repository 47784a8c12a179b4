//! The actor runtime. [`Actors`] is the handle that the HTTP and gRPC APIs use: it sends each request to the owner of
//! the actor, on this node or on another.
//!
//! Actors are virtual: an actor always exists, a call activates it, and the runtime deactivates it when it is idle
//! (Bernstein, Bykov, Geller, Kliot and Thelin, "Orleans: Distributed Virtual Actors for Programmability and
//! Scalability", 2014, section 2.1). Orleans accepts two activations of one actor while its cluster changes. Here each
//! partition has one owner, and the app of an older activation cannot write; [`owner`] says why. What an app sees is in
//! Dapr's "Actors API reference".
//!
//! The rules are pure code in `callboard-actors-core`. This crate gives them their locks, tasks and messages. A module uses
//! only modules below it:
//!
//! ```text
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
//!   extra_firings      fires a reminder or job when an operator asks for it
//!   gather             lists that cover all partitions
//!   loading            rows of many actors at once, for a restore or an import
//!   ownership_proof    whether this node can serve, for the readiness check
//!   router             sends a request to the actor's owner, and retries it            <- an actor call starts here
//!   owner_cache        the last known owner of each partition
//!   partition_owners   one owner for each partition whose replica this node holds
//!   owner/             owns partitions: mailboxes, turns, writes, reads, reminders
//!   host/              executes turns in this node's app, and removes instances that have lost their owner
//!   protocol/          requests, responses and errors between nodes
//! ```
//!
//! # Design decisions
//!
//! The caller's task runs its turn, under one short mutex per partition. A task per owner would cost two context
//! switches for each call.
//!
//! A reminder whose first due time has passed fires once at once, and then at its regular times. Timers outlive an idle
//! activation, as in Dapr: the next tick activates the actor again.
//!
//! A turn that outlives its drain time is not cancelled in the app: the node could not tell its writes from those of
//! the next turn.
//!
//! A node reads the list of the actors that its app may hold before it serves. So its start takes longer with many
//! actors.
//!
//! A partition moves with its running turns. A busy one may never have a moment without a turn, and holding its calls back
//! would block the turns that wait for them. The node that has dispatched a turn still relays its response, so if that node
//! stops, the turn has nine tenths of its grace time.
//!
//! The next holder of a shared store starts only when the last one has ended, so it cannot inherit turns. There, calls
//! wait until no turn runs, unless a turn may need them (`node/blocks/actors/core/src/final_drain.rs`).

// The future of a request nests router, owner and log, which is deeper than the default allows.
#![recursion_limit = "256"]

mod actor_gossip;
mod app_watcher;
mod app_writes;
mod call_watch;
mod cancel_set;
mod counters;
mod drain;
mod error;
mod extra_firings;
mod gather;
pub mod host;
mod host_problems;
pub mod known_partitions;
pub mod live_calls;
mod loading;
pub mod owner;
mod owner_cache;
mod ownership_proof;
mod partition_owners;
pub mod peer_requests;
pub mod protocol;
mod router;
mod runtime;
mod shared_types;
mod stop_flags;
pub mod store_handover;
mod timers;
mod type_registrar;
mod unhosted;

pub use actor_gossip::ActorGossip;
pub use app_writes::WriteSource;
pub use drain::turns_by;
pub use error::Error;
pub use extra_firings::ExtraFiring;
pub use gather::GatheredRows;
pub use owner_cache::OwnerCache;
pub use ownership_proof::OwnershipProof;
pub use partition_owners::PartitionOwners;
pub use protocol::{ActorTurn, EventMark};
pub use router::ActorRouter;
pub use runtime::Actors;
