//! The delivery of one shard, an ordered part of a topic: which event goes to which subscriber
//! next, and what its outcome changes.
//!
//! The log is the source of truth for events, cursors and attempts. The owner of the partition
//! keeps a bounded window of it for each consumer group, and loses nothing but acknowledgements of
//! the last moment when it crashes. The model is that of a durable consumer in NATS JetStream, with
//! an order per key as in Pulsar's `Key_Shared` subscriptions.
//!
//! ```text
//!   classifier   whether a group wants an event, and which actor gets it
//!   window       the open events of one group: order, retries, what has to be recorded
//!   instances    which subscriber gets the next delivery
//!   retention    which events may be deleted, and which groups are forgotten
//!   directory    which nodes have a subscriber of which group
//!   outcome      a delivery, its outcomes, and the pauses between attempts
//!   publish      the shard of an event, and the operation that appends it
//! ```

pub mod classifier;
pub mod directory;
pub mod instances;
pub mod outcome;
pub mod publish;
pub mod retention;
pub mod window;
