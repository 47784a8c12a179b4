//! The rule that decides whether an owner may still act. It reads no clock and no log itself.
//!
//! An ownership begins with a *claim*, a log entry that starts an epoch. It ends for good when the
//! term of its claim ends, when a later claim is applied, or when the owner resigns or gives up the
//! leadership. It lapses while no quorum has responded lately, because the other replicas may have
//! elected another leader. A replica that is the only voter is its own quorum, so its ownership
//! does not lapse.
//!
//! The caller reads the inputs and checks this rule immediately before each action that a former
//! owner must not take.
//!
//! Sources: Gray and Cheriton, "Leases: An Efficient Fault-Tolerant Mechanism for Distributed File
//! Cache Consistency", 1989; for Raft, Ongaro, "Consensus: Bridging Theory and Practice", 2014,
//! section 6.4.1.

use std::time::Duration;

use callboard_types::Epoch;

/// The term and the epoch of an applied claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseTerms {
    /// The Raft term in which the claim was proposed. It means nothing outside of the group.
    pub term: u64,
    /// The epoch that the claim began.
    pub epoch: Epoch,
}

/// The state of the owner's replica at the time of the check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseInputs {
    /// The term in which the replica leads; `None`: it does not lead.
    pub leader_term: Option<u64>,
    /// The highest term whose leadership the replica has transferred, or tried to transfer.
    pub given_up_term: u64,
    /// The epoch of the last applied claim.
    pub epoch: Epoch,
    /// The highest epoch whose owner resigned.
    pub resigned: Epoch,
}

/// When a quorum last responded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuorumContact {
    /// The replica is the only voter.
    Itself,
    /// A quorum has responded to a message that was sent `ago` before now.
    Acknowledged {
        /// The age of the message. It counts from the sending, so that the delay of the network
        /// shortens the lease.
        ago: Duration,
    },
    /// No quorum has responded, or its response is from before the machine was suspended.
    Unresponsive,
}

impl LeaseTerms {
    /// Whether the ownership has ended for good.
    pub fn is_over(&self, inputs: &LeaseInputs) -> bool {
        inputs.leader_term != Some(self.term)
            || inputs.given_up_term >= self.term
            || inputs.epoch != self.epoch
            || inputs.resigned >= self.epoch
    }
}

/// Whether no other replica can have been elected. A voter that has responded votes for no other
/// replica during `lease`.
pub fn has_recent_quorum(quorum: QuorumContact, lease: Duration) -> bool {
    match quorum {
        QuorumContact::Itself => true,
        QuorumContact::Acknowledged { ago } => ago < usable_duration(lease),
        QuorumContact::Unresponsive => false,
    }
}

/// The part of the lease that is safe in spite of the drift of two clocks: a quorum may measure it
/// a quarter shorter than this node.
pub const fn usable_duration(lease: Duration) -> Duration {
    lease
        .saturating_mul(3)
        .checked_div(4)
        .expect("four is not zero")
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERMS: LeaseTerms = LeaseTerms {
        term: 7,
        epoch: Epoch(3),
    };
    const GOOD: LeaseInputs = LeaseInputs {
        leader_term: Some(7),
        given_up_term: 6,
        epoch: Epoch(3),
        resigned: Epoch(2),
    };

    #[test]
    fn a_lease_ends_with_its_term_its_epoch_or_its_resignation() {
        assert!(!TERMS.is_over(&GOOD));
        for over in [
            LeaseInputs {
                leader_term: None,
                ..GOOD
            },
            LeaseInputs {
                leader_term: Some(8),
                ..GOOD
            },
            LeaseInputs {
                given_up_term: 7,
                ..GOOD
            },
            LeaseInputs {
                epoch: Epoch(4),
                ..GOOD
            },
            LeaseInputs {
                resigned: Epoch(3),
                ..GOOD
            },
        ] {
            assert!(TERMS.is_over(&over), "{over:?}");
        }
    }

    #[test]
    fn a_quarter_of_the_lease_is_reserved_for_drift() {
        let lease = Duration::from_millis(700);
        assert_eq!(usable_duration(lease), Duration::from_millis(525));
        assert!(has_recent_quorum(
            QuorumContact::Acknowledged {
                ago: Duration::from_millis(524)
            },
            lease
        ));
        assert!(!has_recent_quorum(
            QuorumContact::Acknowledged {
                ago: Duration::from_millis(525)
            },
            lease
        ));
        assert!(!has_recent_quorum(QuorumContact::Unresponsive, lease));
        assert!(has_recent_quorum(QuorumContact::Itself, Duration::ZERO));
    }
}
