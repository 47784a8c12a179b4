//! The service registry on a node. It serves the APIs of ServiceComb (service-center and kie) and
//! of Nacos.
//!
//! The pure crate `callboard-registry-core` decides what a request returns and writes. This crate
//! supplies the stored rows, a leader that commits writes, and the clock. [`ServiceRegistry`] is
//! the interface. Each part behind it owns its state, and uses only parts below it:
//!
//! ```text
//!   admin          the handlers of the cluster API
//!   metrics        counts services, instances and contracts
//!   restore_watch  lists a restore that has not ended as a problem
//!   nacos          connections and HTTP requests of clients of Nacos
//!   sockets        websockets: clients watch instances, or prove that one is alive
//!   presence       keeps instances of this node in the registry
//!   names          claims names for this node's app, and lists those that are refused
//!   startup        switches accounts on or off, and catches up once
//!   peers          handles requests from other nodes, and restricts those of enrolled gateways
//!   requests       handles a request here, or forwards it to the leader
//!   replica_client on an enrolled gateway: has replicas verify tokens, and run some reads
//!   learner        queries instances and this node's app for their contracts
//!   leader_client  finds the leader, and retries a request until it responds
//!   committer      on the leader: runs a request, and commits what it writes
//!   follow         keeps the rows up to date: from this node's replica, or from another node's
//!   leader         on the leader: leases of instances, and failed logins
//!   instances      calls registered instances: health checks, and documents
//!   runner         runs handlers; slow ones on other threads
//!   readiness      whether this node may serve requests yet
//!   watchers       clients that watch the providers of a service
//!   subscribers    clients of Nacos that wait for changes
//!   polls          long polls for configuration values
//!   found          discovered dependencies, queued for the leader
//!   large          rows that only replicas have
//!   disk_copy      the rows on the disk of a node without a replica
//!   flushes        flushes the first rows early, so that they survive a crash
//!   rows           the rows in memory, which every node has
//!   wire           the messages between nodes
//! ```
//!
//! The lock on the rows is always taken first. While `follow` holds it, it takes those of the
//! settings, the watchers and the leader, one after another.
//!
//! Contracts and histories are large: only replicas have them (`large.rs`). The catalogue, the API
//! that lists services and their methods, requests a contract that was never uploaded as if it were
//! a large row: the key names instances, and `learner.rs` queries them. Instances in pull mode send
//! no heartbeats, so the leader checks their health (`node/blocks/registry/core/src/v4/probes.rs`).
//!
//! An enrolled gateway has only a share of the rows, and may send only some requests
//! (`node/blocks/registry/core/src/enrolled.rs`).
//!
//! # Terms
//!
//! The *registry group* is the Raft group of the registry. It does not know what its rows mean. A
//! row's *revision* is the log index of its last change.
//!
//! A *contract* (a schema, to ServiceComb) describes the API of a service. A *draft* collects what
//! a handler reads and writes, before anything is committed. A restore's *hold* gives it exclusive
//! use of the data that it covers in a partition.
//!
//! # The path of a request
//!
//! For example, `POST /v4/default/registry/microservices`:
//!
//! 1. `node/interfaces/api/src/http/registry.rs`: reads the request, on the HTTP port or on one of
//!    the registry's own.
//! 2. `requests.rs`: runs a request that only reads on the rows of this node, and sends others to
//!    the leader of the group.
//! 3. `committer.rs`: runs it on the latest rows, and commits what it writes. Heartbeats only renew
//!    leases in its memory.
//! 4. `node/blocks/registry/core/src/dispatch.rs`: finds tenant and handler, and checks the
//!    permission. The handler reads and writes a draft.
//! 5. `raft/machine/src/registry`: applies the draft if the rows that the handler has read are
//!    unchanged. Otherwise the handler runs again.
//! 6. `follow.rs`: brings the change into the memory of every node, and to the websockets and polls
//!    that wait for it.
//!
//! A **client of Nacos** has a session at one node (`nacos`). Each of its messages becomes such a
//! request (`node/blocks/registry/core/src/nacos/operation.rs`). That node renews the leases of its
//! instances. If a session cannot continue, the node ends its stream, and the client registers
//! again. Requests of its HTTP API are translated in the same way, but have no session.
//!
//! **Apps and services** call each other through `node/blocks/invoke/src`.
//! `node/src/boot/registered.rs` registers the app of a node.
//!
//! # Guarantees
//!
//! - A node shows a registry write from the moment it is acknowledged there (`leader_client.rs`,
//!   `LeaderClient::execute`).
//! - No instance expires without a quorum, or because the leader has changed (`leader.rs`,
//!   `LeaderDuties::poll_expired`).

// The future of a request contains those of Raft. Its layout is deeper than the default limit.
#![recursion_limit = "256"]

pub mod admin;
mod committer;
mod context;
mod disk_copy;
mod flushes;
mod follow;
mod found;
#[doc(hidden)]
pub mod fuzzing;
mod instances;
mod large;
mod leader;
mod leader_client;
mod learner;
mod metrics;
mod nacos;
mod names;
mod peers;
mod polls;
pub mod presence;
pub mod problems;
mod readiness;
mod refusals;
mod registry;
mod replica_client;
mod requests;
pub mod restore_watch;
mod rows;
mod runner;
mod settings;
mod sockets;
mod startup;
mod subscribers;
mod watchers;
mod wire;

pub use context::{RegistryAudience, RegistryContext};
pub use learner::{DescribedApp, OwnAppCall};
pub use nacos::NacosConnection;
pub use names::NameKeeper;
pub use registry::ServiceRegistry;
