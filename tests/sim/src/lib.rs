//! Deterministic simulation of whole clusters: one thread, virtual time and all kinds of faults. A
//! single seed determines the run.
//!
//! Each node is the real product, from its command line to its HTTP API, with openraft, gossip and
//! links. Only the services of the operating system are replaced.
//!
//! - `seeds` runs each seed in a process of its own, and replays a seed.
//! - `plan` holds the parameters that the seed determines up front.
//! - `scenarios` defines what happens in a run, and what must be served at its end.
//! - `faults` injects failures and operator actions.
//! - `splits` splits partitions, in the seeds from `seeds::SPLITS` on.
//! - `cluster` runs the machines and their nodes, and advances time.
//! - `clients` calls actors, `app` hosts them, and `history` checks what both observe.
//! - `publishers` sends events, from `seeds::EVENTS` on, and `event_history` checks them.
//! - `workflows` runs workflow clients, from `seeds::WORKFLOWS` on.
//! - `handovers` crashes nodes at each step of a planned move, from `seeds::LONG_TURNS` on.
//! - `machine` simulates clocks, random numbers, the network, disks and processes.
//! - `gateways` is the scenario with many gateways.
//! - `world` has the state that all parts share, `request` sends their requests, and `random` draws
//!   their numbers.
//!
//! The checks observe only what users can, so a change inside the product needs no change here.
//!
//! Sources: Zhou et al., "FoundationDB: A Distributed Unbundled Transactional Key Value Store",
//! 2021, section 4. One runtime for each process is the design of the crate `turmoil`.
//!
//! The product has two hooks for the simulation: `node/platform/base/src/simulated.rs` for sockets,
//! and `storage/src/simulated.rs` for the disk. The store does at random what RocksDB may do: it
//! gives up short reads, flushes by itself, and has I/O errors and corrupt blocks
//! (`storage/src/memory`).

// The future of a node is deeper than the default limit.
#![recursion_limit = "256"]

mod app;
mod clients;
mod cluster;
mod event_history;
mod faults;
mod gateways;
mod handovers;
mod history;
mod machine;
mod plan;
mod publishers;
mod random;
mod request;
mod scenarios;
pub mod seeds;
mod splits;
mod workflows;
mod world;

/// The result of a check. The error describes the violation in a sentence.
type Verdict<T = ()> = Result<T, String>;
