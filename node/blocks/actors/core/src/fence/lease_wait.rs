//! How a partition gets its next owner, and what that owner waits for before its first turn.
//!
//! In a *planned* change, the former owner has ended its turns, reported that to the next owner,
//! and handed the partition over. Activations live on, and the next owner waits for nothing. Any
//! other change is *unplanned*: the former owner may not know yet that it is replaced. Hosts run
//! its turns until their leases end, and some of these hosts may be unknown to the next owner. So
//! the next owner waits until every lease must be over, even if all hosts that it knows have
//! responded to its *seal*, the request to refuse older epochs and to report their instances.
//!
//! A hand-over names one epoch and is valid for the next epoch only: if another node has owned the
//! partition in between, that node's turns may still run.

use std::collections::BTreeMap;

use callboard_types::{Activation, ActorKey, Epoch, NodeId};
use callboard_util::Instant;

use super::{ExpiredHosts, HostLeases, SealReport, SealedActivation};

/// How a partition came to its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnershipChange {
    /// The former owner quiesced the partition and handed it over.
    Planned,
    /// The former owner has failed or is unreachable, or has not reported a hand-over. Its turns
    /// may still run.
    Unplanned,
}

impl OwnershipChange {
    /// Determines how the owner of epoch `claimed` got the partition. `handed_over` is the epoch
    /// whose owner reported a handover.
    pub fn for_claim(claimed: Epoch, handed_over: Option<Epoch>) -> Self {
        match handed_over {
            Some(former) if former.next() == claimed => OwnershipChange::Planned,
            Some(_) | None => OwnershipChange::Unplanned,
        }
    }

    /// Returns when all leases granted by former owners have ended.
    ///
    /// `leases` are those of the next owner, which has granted none yet.
    pub fn leases_end(self, now: Instant, leases: &HostLeases, is_only_node: bool) -> Instant {
        match self {
            OwnershipChange::Unplanned if !is_only_node => leases.previous_leases_end(),
            OwnershipChange::Unplanned | OwnershipChange::Planned => now,
        }
    }
}

/// Returns the activations that survive a hand-over, by host: the latest of each actor, but none
/// that may have ended while its host could not be reached. After a split, their tokens are those
/// of the parent partition.
pub fn surviving_activations<'a>(
    sealed: &'a [(NodeId, SealReport)],
    former: Epoch,
    expired: &ExpiredHosts,
) -> BTreeMap<NodeId, Vec<&'a SealedActivation>> {
    let mut latest: BTreeMap<&ActorKey, (Activation, NodeId, &SealedActivation)> = BTreeMap::new();
    for (host, report) in sealed {
        let last_ended = expired.left_behind.get(host).copied();
        for activation in &report.activations {
            if activation.token.epoch != former {
                continue;
            }

            let number = activation.token.activation;
            let known = latest.get(&activation.actor).map(|(known, ..)| *known);
            // `None` sorts first, so the number has to exceed whichever of the two exist.
            if Some(number) > known.max(last_ended) {
                latest.insert(&activation.actor, (number, *host, activation));
            }
        }
    }

    let mut by_host: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
    for (_, host, activation) in latest.into_values() {
        by_host.entry(host).or_default().push(activation);
    }
    by_host
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use callboard_types::{ClusterId, FencingToken, PartitionId};

    use super::*;
    use crate::fence::SessionConfig;

    #[test]
    fn of_an_actors_activations_the_latest_lives_on() {
        let (p, former) = (PartitionId(3), Epoch(7));
        let sealed = |id: &str, epoch, activation| SealedActivation {
            actor: ActorKey::new("n", "t", id),
            token: FencingToken {
                cluster: ClusterId(1),
                recovery_generation: 0,
                partition: p,
                epoch: Epoch(epoch),
                activation: Activation(activation),
            },
            idle_deadline: Instant::ZERO,
        };
        let report = |activations| SealReport {
            activations,
            running: Vec::new(),
        };
        let reports = [
            (
                NodeId(1),
                report(vec![
                    sealed("a", 7, 1),
                    sealed("b", 7, 9),
                    sealed("c", 6, 99),
                ]),
            ),
            (
                NodeId(2),
                report(vec![
                    sealed("a", 7, 4),
                    sealed("b", 7, 2),
                    sealed("d", 7, 3),
                ]),
            ),
        ];
        let found = |expired: &ExpiredHosts| {
            let ids = |(host, handed): (NodeId, Vec<&SealedActivation>)| {
                (
                    host.0,
                    handed
                        .iter()
                        .map(|one| one.actor.actor_id.to_string())
                        .collect::<Vec<_>>()
                        .concat(),
                )
            };
            surviving_activations(&reports, former, expired)
                .into_iter()
                .map(ids)
                .collect::<Vec<_>>()
        };
        let owned = |host, ids: &str| (host, ids.to_owned());
        assert_eq!(
            found(&ExpiredHosts::default()),
            [owned(1, "b"), owned(2, "ad")]
        );
        // The host could not be reached when number 3 ended, so its instances up to that number may
        // be old.
        let expired = ExpiredHosts {
            left_behind: [(NodeId(2), Activation(3))].into(),
            ..ExpiredHosts::default()
        };
        assert_eq!(found(&expired), [owned(1, "b"), owned(2, "a")]);
    }

    #[test]
    fn a_hand_over_is_good_for_the_next_epoch_only() {
        assert_eq!(
            OwnershipChange::for_claim(Epoch(5), Some(Epoch(4))),
            OwnershipChange::Planned
        );
        for handed in [None, Some(Epoch(3)), Some(Epoch(5)), Some(Epoch(6))] {
            assert_eq!(
                OwnershipChange::for_claim(Epoch(5), handed),
                OwnershipChange::Unplanned
            );
        }
    }

    #[test]
    fn the_next_owner_waits_for_every_lease_unless_the_change_was_planned_or_it_is_the_only_node() {
        let config = SessionConfig {
            host_lease: Duration::from_micros(600),
            drift_ppm: 10_000,
        };
        let responses = HostLeases::new(config, Instant(100));
        assert_eq!(
            OwnershipChange::Unplanned.leases_end(Instant(150), &responses, false),
            Instant(706)
        );
        assert_eq!(
            OwnershipChange::Unplanned.leases_end(Instant(150), &responses, true),
            Instant(150)
        );
        assert_eq!(
            OwnershipChange::Planned.leases_end(Instant(150), &responses, false),
            Instant(150)
        );
    }
}
