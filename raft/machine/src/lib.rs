//! The pure, replicated state machines: one partition, the cluster's meta group, and the registry.
//!
//! A machine gets a command from the log, reads its tables, and returns writes, a response and
//! effects. It has no clock (time is inside the command), no I/O and no randomness, so every
//! replica computes the same. A committed command never panics: an invalid one gets the response
//! `Rejected`. The I/O is left to the *shell*, the crate `callboard-raft`.
//!
//! Debug builds assert the invariants. A restore may bring rows with any content, so an assertion
//! says what a command does to the rows, and assumes nothing about what they held before.
//!
//! Where each rule is decided:
//!
//! | rule | place |
//! |---|---|
//! | a claim begins the next epoch; how it changes the clock | `partition::apply` |
//! | a stale epoch is `Fenced`; a repeated write gets its first response | `partition::apply` |
//! | what each operation does to an actor's rows, all or nothing | `partition::draft` |
//! | what each operation does to a shard of a topic | [`partition::topic`] |
//! | when an expired value is invisible | [`partition::is_visible`] |
//! | cluster, nodes, placement table, replica ids, types | `meta::apply` |
//! | the registry's transactions | `registry::apply` |
//! | revisions never go back | [`revision`] |
//! | how large anything may be | [`limits`] |
//! | whether an owner may still act under the epoch that it claimed | [`lease`] |
//! | whether the ends of several logs are a consistent cut | [`cut`] |
//!
//! Deliberately absent: snapshots (the shell copies the rows, which are the whole state), encodings
//! (the shell's), and leadership (a machine knows only epochs; the shell calls [`lease`]).
//!
//! The method is that of Schneider, "Implementing Fault-Tolerant Services Using the State Machine
//! Approach: A Tutorial", 1990.
//!
//! # Terms
//!
//! - A *cut* is a consistent set of positions in several logs, at which a backup can be restored.
//! - A restore's *hold* gives it exclusive use of the data that it covers in a partition.
//! - An *intent* records a reminder change that a running turn has not committed yet, so that its
//!   loss can be reported.
//! - A *parked* event is one that a consumer group has given up on, kept for an operator to
//!   redeliver or discard.
//!
//! # Guarantees
//!
//! - A split ends the epoch; both halves continue its epochs, revisions and log index
//!   (`partition/lineage.rs`; `raft/src/state/fork.rs`).
//! - The logs of a backup's cut have each key exactly once (`cut.rs`, `has_all_keys`).
//! - The last numbered write of an activation, if repeated, gets its first response; older ones are
//!   refused (`partition/apply.rs`, `deduplicate_write`).
//! - An expired value is not read (`partition/table.rs`, `is_visible`, by the clock of the log;
//!   removed by `storage/src/expiry.rs`).
//! - A delayed event gets one position, and not before it is due
//!   (`partition/topic_draft/delay.rs`).
//! - A trim stays behind the slowest consumer group; a backlog keeps its limit; no group needs a
//!   retained event (`partition/topic_draft/events.rs`;
//!   `node/blocks/pubsub/core/src/shard/retention.rs`).
//! - An actor commits at most one turn for an event (`partition/topic_draft.rs`, checked first in
//!   `node/blocks/actors/server/src/owner/turn_events.rs`).
//! - A request with an idempotency key takes effect once; only its caller gets its response; no
//!   limit forgets a key (`partition/idempotency.rs`;
//!   `node/platform/handler/src/idempotency.rs`; across shards
//!   `node/blocks/pubsub/server/src/broker/keyed.rs`).
//! - A registry request changes only rows that are as it has read them; repeated, it gets its first
//!   response (`registry/apply.rs`).
//! - A backup that contains a write also contains all writes acknowledged before that one was sent;
//!   it gets a manifest only when it has all rows (`cut.rs`;
//!   `node/blocks/backup/src/driver/open_backup.rs`).
//! - No ETag, token of a lock or stamp of an event is given out again, also after a log has lost
//!   its end (`revision.rs`).
//! - Nodes write only what the cluster's protocol has; it rises by one command, when all nodes know
//!   the next (`meta/protocol.rs`, `node/cluster/server/src/upgrade.rs`).

pub mod cut;
pub mod lease;
pub mod limits;
pub mod meta;
pub mod partition;
pub mod registry;
pub mod revision;
