//! The pure, replicated state machines: one partition, the cluster's meta group, and the registry.
//!
//! A machine gets a command from the log, reads its tables, and returns writes, a response and effects. It has no clock
//! (time is inside the command), no I/O and no randomness, so every replica computes the same. A committed command
//! never panics: an invalid one gets the answer `Rejected`.
//!
//! Debug builds assert the invariants. A restore may bring rows with any content, so an assertion says what a command
//! does to the rows, and assumes nothing about what they held before.
//!
//! Where each rule is decided:
//!
//! | rule | place |
//! |---|---|
//! | a claim begins the next epoch; how it changes the clock | `partition::apply` |
//! | a stale epoch is `Fenced`; a repeated write gets its first answer | `partition::apply` |
//! | what each operation does to an actor's rows, all or nothing | `partition::draft` |
//! | what each operation does to a shard of a topic | [`partition::topic`] |
//! | when an expired value is invisible | [`partition::visible`] |
//! | cluster, nodes, placement table, replica ids, types | `meta::apply` |
//! | the registry's transactions | `registry::apply` |
//! | revisions never go back | [`revision`] |
//! | how large anything may be | [`limits`] |
//! | whether an owner may still act under the epoch that it claimed | [`lease`] |
//! | whether the ends of several logs are a consistent cut | [`cut`] |
//!
//! Deliberately absent: snapshots (the shell copies the rows, which are the whole state), encodings (the shell's), and
//! leadership (a machine knows only epochs; the shell calls [`lease`]).
//!
//! The method is that of Schneider, "Implementing Fault-Tolerant Services Using the State Machine Approach: A
//! Tutorial", 1990.

pub mod cut;
pub mod lease;
pub mod limits;
pub mod meta;
pub mod partition;
pub mod registry;
pub mod revision;
