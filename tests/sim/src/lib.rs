//! Whole clusters in one thread, on virtual time, with all kinds of faults. One seed decides
//! everything.
//!
//! Each node is the product, from its command line to its HTTP API, with openraft, gossip and
//! links. Only what the operating system gives to it is replaced:
//!
//! ```text
//!   seeds      runs each seed in a process of its own, and replays one
//!   scenarios  what happens in a run, and what must be served in the end     plan     what the seed decides first
//!   faults     what breaks, and what operators do            splits   in the seeds from `seeds::SPLITS` on
//!   cluster    machines, their nodes, and the passing of time
//!   clients    callers                 app      the app beside each node     history  checks what both have seen
//!   publishers of events, in the seeds from `seeds::EVENTS` on            event_history  checks their events
//!   workflows  their clients, in the seeds from `seeds::WORKFLOWS` on
//!   handovers  crashes at each step of a planned move, in the seeds from `seeds::LONG_TURNS` on
//!   machine/   clocks, random numbers, network, disks, and processes
//! ```
//!
//! The checks look from the outside, as users do. So a change of the product needs no change here.
//!
//! Sources: Zhou et al., "FoundationDB: A Distributed Unbundled Transactional Key Value Store",
//! 2021, section 4. One runtime for each process is the design of the crate `turmoil`.
//!
//! The product has two hooks for it: `node/platform/base/src/simulated.rs` for sockets, and
//! `storage/src/simulated.rs` for the disk. The store does at random what RocksDB may do: it gives
//! up short reads, flushes by itself, and has I/O errors and corrupt blocks (`storage/src/memory`).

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

/// A violation, described in a sentence.
type Verdict<T = ()> = Result<T, String>;
