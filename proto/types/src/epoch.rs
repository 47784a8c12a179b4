//! Epochs and fencing tokens: numbers that keep a superseded owner or host from having an effect.
//!
//! An epoch is the number of a *claim*, the log entry by which a node becomes the owner of a
//! partition. It is never compared with a Raft term. A fencing token names one activation of one
//! actor under one epoch. It is sent with every dispatch and write, and the receiver compares it.
//!
//! A fencing token is the *sequencer* of Burrows, "The Chubby Lock Service for Loosely-Coupled
//! Distributed Systems", 2006, section 2.4.

use std::fmt;

use crate::{ClusterId, PartitionId};

/// The number of an applied claim. 0 is "never claimed"; the first claim begins epoch 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The epoch of a partition before its first claim. No command is valid under it.
    pub const NONE: Epoch = Epoch(0);

    /// The epoch that the next claim of the partition gets.
    pub const fn next(self) -> Epoch {
        Epoch(self.0 + 1)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "e{}", self.0)
    }
}

/// The number of an activation within its partition and epoch; rises from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Activation(pub u64);

/// The number of a state command within its fencing token; rises from 1. With it, a repeated
/// command is recognised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WriteNumber(pub u64);

/// Names one activation of one actor. Ordered by (recovery generation, epoch, activation) within
/// one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FencingToken {
    /// The cluster that minted the token. It is not part of the [`rank`](Self::rank).
    pub cluster: ClusterId,
    /// A number that rises when the cluster is recovered. Nodes refuse a token of a lower
    /// generation.
    pub recovery_generation: u64,
    /// The partition of the actor at that time. After a split, both halves continue the epochs of
    /// their parent.
    pub partition: PartitionId,
    /// The claim of the owner that began the activation.
    pub epoch: Epoch,
    /// Orders the activations of one epoch.
    pub activation: Activation,
}

impl FencingToken {
    /// The value by which two tokens of one actor are compared: the higher one supersedes the lower
    /// one.
    pub const fn rank(&self) -> (u64, Epoch, Activation) {
        (self.recovery_generation, self.epoch, self.activation)
    }
}

/// The last epoch in which another partition had the actors of this one. A split has ended that
/// epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AncestorEpoch {
    /// The partition that has split.
    pub partition: PartitionId,
    /// The recovery generation at the time of the split.
    pub recovery_generation: u64,
    /// The last epoch before the split. Later epochs of `partition` have only the other half of its
    /// actors.
    pub epoch: Epoch,
}

impl AncestorEpoch {
    /// Whether the ancestor has issued this token before the split.
    pub fn has_issued(&self, token: &FencingToken) -> bool {
        let issued = (token.recovery_generation, token.epoch);
        token.partition == self.partition && issued <= (self.recovery_generation, self.epoch)
    }
}
