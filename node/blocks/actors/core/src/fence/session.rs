//! Sessions: how a host knows that a node still owns a partition, and how an owner knows that a
//! host has stopped.
//!
//! The host pings the owner; the owner responds with the partitions whose lease it holds. After a
//! response the host may dispatch for `host_lease`, counted from when it *sent* the ping. The owner
//! counts the same time, plus the drift of the clocks, from when it *gave* the response, which is
//! later. So the host's lease ends first. After its own count, the owner may run the actor
//! elsewhere, even if it cannot reach the host.
//!
//! A session has a number. A host that has lost a session begins another one and refuses the frames
//! of the old one, so a delayed response or dispatch has no effect. When the lease for a partition
//! lapses, the session continues, but the instances of that partition are in doubt: the owner may
//! have given their actors to another host. So the host deletes them before it uses the actors
//! again ([`ActivationFence::mark_lapsed`](super::ActivationFence::mark_lapsed)).
//!
//! An owner that hands a partition over says so in its response, and does not confirm the
//! partition. The lease ends as usual, and the host dispatches nothing more under it. But the
//! instances are not in doubt yet, because this owner gives their actors to no other host: the next
//! owner says which activations live on.
//!
//! The server crate sends the pings and chooses their interval. With 200 ms and a lease of 600 ms,
//! one ping may get lost. It may also send none: without pings the leases end, and that is always
//! safe.
//!
//! Source: Gray and Cheriton, "Leases: An Efficient Fault-Tolerant Mechanism for Distributed File
//! Cache Consistency", 1989.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use callboard_types::{Activation, NodeId, PartitionId};
use callboard_util::Instant;

use crate::drift::add_drift_margin;

/// The time in which the next owner must adopt an instance after a planned change of owner. After
/// that, the instance is in doubt.
pub const ADOPTION_TIMEOUT: Duration = Duration::from_secs(5);

/// One session of a host with an owner node. Numbers only rise, also over restarts, so no two
/// sessions have the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId {
    /// The node that the host pings.
    pub owner: NodeId,
    /// The session number, chosen by the host. A higher number replaces a lower one.
    pub number: u64,
}

/// The timing of the session protocol; the same on every node of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionConfig {
    /// How long a host may dispatch after it has sent a ping that got a response. Default: 600 ms.
    pub host_lease: Duration,
    /// How much faster one node's clock may run than another's, in parts per million.
    pub drift_ppm: u32,
}

impl Default for SessionConfig {
    fn default() -> Self {
        Self {
            host_lease: Duration::from_millis(600),
            drift_ppm: 1_000,
        }
    }
}

/// Whether a frame may be dispatched to the app.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DispatchPermit {
    /// The session is current, and the lease for the partition has not ended.
    Granted {
        /// The end of the lease. After it, each write to the app needs another check.
        until: Instant,
    },
    /// The owner has not confirmed the partition for too long. [`OwnerLeases::lapse`] reports it.
    Lapsed,
    /// The frame is of an older session.
    OldSession,
}

/// The host's side: its sessions with the owners.
#[derive(Debug)]
pub struct OwnerLeases {
    config: SessionConfig,
    last_number: u64,
    current: BTreeMap<NodeId, OwnerSession>,
}

#[derive(Debug)]
struct OwnerSession {
    number: u64,
    /// The leases by partition. An entry is removed when it lapses.
    confirmed: BTreeMap<PartitionId, LeaseConfirmation>,
}

#[derive(Debug, Clone, Copy)]
struct LeaseConfirmation {
    /// The end of the lease.
    until: Instant,
    /// The instant at which the instances begin to be in doubt. It is later than `until` while the
    /// partition is handed over.
    in_doubt_at: Instant,
}

impl OwnerLeases {
    /// Creates a table without sessions. `last_number` is the highest number that an earlier
    /// process of this node may have used. The current wall-clock time can serve as that number.
    pub const fn new(config: SessionConfig, last_number: u64) -> Self {
        Self {
            config,
            last_number,
            current: BTreeMap::new(),
        }
    }

    /// Begins a session with an owner. Returns the previous one, if any: the caller must mark its
    /// instances as lapsed.
    pub fn begin(&mut self, owner: NodeId) -> (SessionId, Option<SessionId>) {
        self.last_number += 1;
        let number = self.last_number;
        let old = self.current.insert(
            owner,
            OwnerSession {
                number,
                confirmed: BTreeMap::new(),
            },
        );
        (
            SessionId { owner, number },
            old.map(|old| SessionId {
                owner,
                number: old.number,
            }),
        )
    }

    /// Renews the leases of the partitions that the owner has confirmed in its response to a ping
    /// that was sent at `sent`. Returns those whose lease ended during a hand-over that was
    /// aborted. [`OwnerLeases::lapse`] has not reported them: the caller must mark their instances
    /// as lapsed before it dispatches again.
    pub fn confirm(
        &mut self,
        now: Instant,
        session: SessionId,
        sent: Instant,
        partitions: impl IntoIterator<Item = PartitionId>,
    ) -> Vec<PartitionId> {
        let until = self.lease_end(sent);
        let current = self
            .current
            .get_mut(&session.owner)
            .filter(|current| current.number == session.number);
        let Some(current) = current else {
            return Vec::new();
        };

        let mut lapsed = Vec::new();
        for partition in partitions {
            let mut until = until;
            match current.confirmed.get(&partition) {
                // The lease still holds, or no hand-over has put off its lapse.
                Some(known) if now < known.until || known.in_doubt_at == known.until => {
                    until = until.max(known.until)
                }
                Some(_ended) => lapsed.push(partition),
                None => {}
            }
            current.confirmed.insert(
                partition,
                LeaseConfirmation {
                    until,
                    in_doubt_at: until,
                },
            );
        }

        lapsed
    }

    /// Gives the instances of these partitions time to be adopted. The owner has announced their
    /// handover in its response to a ping sent at `sent`.
    pub fn pause_for_handover(
        &mut self,
        session: SessionId,
        sent: Instant,
        partitions: impl IntoIterator<Item = PartitionId>,
    ) {
        if let Some(current) = self
            .current
            .get_mut(&session.owner)
            .filter(|current| current.number == session.number)
        {
            for partition in partitions {
                if let Some(confirmed) = current.confirmed.get_mut(&partition) {
                    confirmed.in_doubt_at = sent
                        .saturating_add(ADOPTION_TIMEOUT)
                        .max(confirmed.in_doubt_at);
                }
            }
        }
    }

    /// Records the owner's report that it has taken activations over. The report may be old, so it
    /// gives no lease. Earlier leases of the partition belong to an earlier epoch: they permit
    /// nothing any more, and do not lapse.
    pub fn record_adoption(&mut self, session: SessionId, partition: PartitionId) {
        if let Some(current) = self
            .current
            .get_mut(&session.owner)
            .filter(|current| current.number == session.number)
        {
            current.confirmed.remove(&partition);
        }
    }

    /// Checks the session and the lease for a partition. Call this immediately before each write to
    /// the app.
    pub fn permit(
        &self,
        now: Instant,
        session: SessionId,
        partition: PartitionId,
    ) -> DispatchPermit {
        match self.current.get(&session.owner) {
            Some(current) if current.number == session.number => {
                match current.confirmed.get(&partition) {
                    Some(&LeaseConfirmation { until, .. }) if now < until => {
                        DispatchPermit::Granted { until }
                    }
                    Some(_) | None => DispatchPermit::Lapsed,
                }
            }
            Some(_) | None => DispatchPermit::OldSession,
        }
    }

    /// The end of the lease that a response gives to a ping that was sent at `sent`.
    pub fn lease_end(&self, sent: Instant) -> Instant {
        sent.saturating_add(self.config.host_lease)
    }

    /// The session with this owner, if there is one.
    pub fn current(&self, owner: NodeId) -> Option<SessionId> {
        self.current.get(&owner).map(|current| SessionId {
            owner,
            number: current.number,
        })
    }

    /// Whether the session has neither ended nor been replaced.
    pub fn is_current(&self, session: SessionId) -> bool {
        self.current
            .get(&session.owner)
            .is_some_and(|current| current.number == session.number)
    }

    /// Whether instances that the owner has opened are still valid. If so, the host must not end
    /// the session, whatever gossip says about the owner.
    pub fn is_confirmed(&self, now: Instant, owner: NodeId) -> bool {
        self.current.get(&owner).is_some_and(|session| {
            session
                .confirmed
                .values()
                .any(|lease| now < lease.in_doubt_at)
        })
    }

    /// Removes and returns the leases that have ended: the caller must mark their instances as
    /// lapsed at once.
    pub fn lapse(&mut self, now: Instant) -> Vec<(SessionId, PartitionId)> {
        let mut lapsed = Vec::new();
        for (&owner, session) in &mut self.current {
            let number = session.number;
            session.confirmed.retain(|&partition, confirmed| {
                debug_assert!(
                    confirmed.until <= confirmed.in_doubt_at,
                    "a lease is not in doubt before it ends"
                );
                let holds = now < confirmed.in_doubt_at;
                if !holds {
                    lapsed.push((SessionId { owner, number }, partition));
                }
                holds
            });
        }
        lapsed
    }

    /// When to call `lapse` next.
    pub fn next_lapse(&self) -> Option<Instant> {
        self.current
            .values()
            .flat_map(|session| session.confirmed.values())
            .map(|lease| lease.in_doubt_at)
            .min()
    }

    /// Ends the session with a node that is not an owner any more. The caller must mark the
    /// instances of the session as lapsed.
    pub fn end(&mut self, owner: NodeId) -> Option<SessionId> {
        self.current.remove(&owner).map(|session| SessionId {
            owner,
            number: session.number,
        })
    }
}

/// The owner's side: when it last granted each host a lease.
#[derive(Debug, Clone)]
pub struct HostLeases {
    config: SessionConfig,
    last_granted: BTreeMap<NodeId, Instant>,
    /// When this node became the owner. An earlier owner may have granted leases until then.
    since: Instant,
    left_behind: BTreeMap<NodeId, Activation>,
}

/// What an owner knows about the hosts that it cannot reach. It passes this on when it hands the
/// partition over.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExpiredHosts {
    /// The hosts whose leases have ended: the next owner need not wait for them.
    pub hosts: BTreeSet<NodeId>,
    /// The last activation that ended while its host could not be reached. The host may still have
    /// the instance, and earlier ones.
    pub left_behind: BTreeMap<NodeId, Activation>,
}

impl HostLeases {
    /// Creates the table of a node that became the owner at `since`. A host that has had no
    /// response from it may hold a lease of the previous owner.
    pub const fn new(config: SessionConfig, since: Instant) -> Self {
        Self {
            config,
            last_granted: BTreeMap::new(),
            since,
            left_behind: BTreeMap::new(),
        }
    }

    /// Records that a response to the host's ping, which grants a lease, is about to be sent.
    pub fn record_grant(&mut self, now: Instant, host: NodeId) {
        let last = self.last_granted.entry(host).or_insert(now);
        *last = now.max(*last);
    }

    /// Returns the instant at and after which a host that gets no further response dispatches
    /// nothing for this owner or an earlier one.
    pub fn lease_expires_at(&self, host: NodeId) -> Instant {
        let last = self
            .last_granted
            .get(&host)
            .map_or(self.since, |&last| last.max(self.since));
        last.saturating_add(add_drift_margin(
            self.config.host_lease,
            self.config.drift_ppm,
        ))
    }

    /// Returns the instant at and after which a host without a lease of this owner dispatches
    /// nothing for an earlier owner.
    pub(crate) fn previous_leases_end(&self) -> Instant {
        self.since.saturating_add(add_drift_margin(
            self.config.host_lease,
            self.config.drift_ppm,
        ))
    }

    /// Records that the activation has ended without a response from its host, whose lease is over.
    pub fn leave_behind(&mut self, host: NodeId, activation: Activation) {
        let last = self.left_behind.entry(host).or_insert(activation);
        *last = activation.max(*last);
    }

    /// Returns which of the `hosts` hold no lease, and what they may still have. Valid until one of
    /// them gets a response.
    pub fn expired_hosts(
        &self,
        now: Instant,
        hosts: impl IntoIterator<Item = NodeId>,
    ) -> ExpiredHosts {
        let hosts = hosts
            .into_iter()
            .filter(|host| self.lease_expires_at(*host) <= now)
            .collect();
        ExpiredHosts {
            hosts,
            left_behind: self.left_behind.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: SessionConfig = SessionConfig {
        host_lease: Duration::from_micros(600),
        drift_ppm: 10_000,
    };
    const OWNER: NodeId = NodeId(7);
    const P: PartitionId = PartitionId(3);

    #[test]
    fn a_lease_from_before_an_adoption_neither_permits_a_dispatch_nor_lapses() {
        let mut sessions = OwnerLeases::new(CONFIG, 0);
        let (session, _) = sessions.begin(OWNER);
        sessions.confirm(Instant(100), session, Instant(100), [P]);
        sessions.record_adoption(session, P);
        assert_eq!(
            sessions.permit(Instant(101), session, P),
            DispatchPermit::Lapsed
        );
        assert_eq!(sessions.lapse(Instant(1_000)), []);
        sessions.confirm(Instant(200), session, Instant(200), [P]);
        assert_eq!(
            sessions.permit(Instant(201), session, P),
            DispatchPermit::Granted {
                until: Instant(800)
            }
        );
    }

    #[test]
    fn a_host_may_dispatch_until_its_lease_counted_from_the_sending_of_the_ping() {
        let mut sessions = OwnerLeases::new(CONFIG, 0);
        let (session, _) = sessions.begin(OWNER);
        assert_eq!(
            sessions.permit(Instant(0), session, P),
            DispatchPermit::Lapsed
        );
        sessions.confirm(Instant(100), session, Instant(100), [P]);
        assert!(
            sessions.is_confirmed(Instant(699), OWNER)
                && !sessions.is_confirmed(Instant(700), OWNER)
        );
        assert_eq!(
            sessions.permit(Instant(699), session, P),
            DispatchPermit::Granted {
                until: Instant(700)
            }
        );
        assert_eq!(
            sessions.permit(Instant(700), session, P),
            DispatchPermit::Lapsed
        );
        assert_eq!(
            sessions.permit(Instant(699), session, PartitionId(4)),
            DispatchPermit::Lapsed
        );
    }

    #[test]
    fn while_a_partition_is_handed_over_nothing_is_permitted_and_nothing_is_in_doubt() {
        let mut sessions = OwnerLeases::new(CONFIG, 0);
        let (session, _) = sessions.begin(OWNER);
        sessions.pause_for_handover(session, Instant(0), [P]);
        assert_eq!(sessions.next_lapse(), None, "nothing was opened under it");
        sessions.confirm(Instant(100), session, Instant(100), [P]);
        sessions.pause_for_handover(session, Instant(300), [P]);
        assert_eq!(
            sessions.permit(Instant(699), session, P),
            DispatchPermit::Granted {
                until: Instant(700)
            }
        );
        assert_eq!(
            sessions.permit(Instant(700), session, P),
            DispatchPermit::Lapsed
        );
        assert_eq!(sessions.lapse(Instant(700)), []);
        let adopted = Instant(300).saturating_add(ADOPTION_TIMEOUT);
        assert!(sessions.is_confirmed(Instant(adopted.0 - 1), OWNER));
        assert_eq!(sessions.lapse(adopted), [(session, P)]);
        // The hand-over was aborted, and the owner continues: from here on a missing response ends
        // the lease as usual.
        sessions.confirm(Instant(800), session, Instant(800), [P]);
        sessions.pause_for_handover(session, Instant(900), [P]);
        sessions.confirm(Instant(1_000), session, Instant(1_000), [P]);
        assert_eq!(sessions.next_lapse(), Some(Instant(1_600)));
        // The hand-over was aborted while the host got no response: the owner may have given its
        // actors to another host.
        sessions.pause_for_handover(session, Instant(1_100), [P]);
        assert_eq!(
            sessions.confirm(Instant(2_000), session, Instant(1_900), [P]),
            [P]
        );
        assert_eq!(
            sessions.permit(Instant(2_499), session, P),
            DispatchPermit::Granted {
                until: Instant(2_500)
            }
        );
    }

    #[test]
    fn an_answer_to_an_older_ping_never_shortens_the_lease() {
        let mut sessions = OwnerLeases::new(CONFIG, 0);
        let (session, _) = sessions.begin(OWNER);
        sessions.confirm(Instant(200), session, Instant(200), [P]);
        sessions.confirm(Instant(100), session, Instant(100), [P]);
        assert_eq!(sessions.next_lapse(), Some(Instant(800)));
    }

    #[test]
    fn frames_and_answers_of_an_older_session_count_for_nothing() {
        let mut sessions = OwnerLeases::new(CONFIG, 0);
        let (old, none) = sessions.begin(OWNER);
        assert_eq!(none, None);
        sessions.confirm(Instant(0), old, Instant(0), [P]);
        let (current, before) = sessions.begin(OWNER);
        assert_eq!(before, Some(old));
        assert!(current.number > old.number);
        assert_eq!(
            sessions.permit(Instant(1), old, P),
            DispatchPermit::OldSession
        );
        sessions.confirm(Instant(1), old, Instant(1), [P]);
        assert_eq!(
            sessions.permit(Instant(2), current, P),
            DispatchPermit::Lapsed
        );
    }

    #[test]
    fn a_lapse_is_reported_once_and_a_later_answer_confirms_the_partition_again() {
        let mut sessions = OwnerLeases::new(CONFIG, 0);
        let (session, _) = sessions.begin(OWNER);
        sessions.confirm(Instant(0), session, Instant(0), [P]);
        assert_eq!(sessions.lapse(Instant(599)), []);
        assert_eq!(sessions.lapse(Instant(600)), [(session, P)]);
        assert_eq!(sessions.lapse(Instant(601)), []);
        sessions.confirm(Instant(500), session, Instant(500), [P]);
        assert_eq!(
            sessions.permit(Instant(601), session, P),
            DispatchPermit::Granted {
                until: Instant(1100)
            }
        );
    }

    #[test]
    fn an_owner_waits_longer_than_every_lease_that_its_answers_can_have_given() {
        // For every delay of the ping, and with the host's clock slower by the whole drift.
        for sent in (0..1_000_u64).step_by(50) {
            for answered in (sent..sent + 2_000).step_by(130) {
                let mut sessions = OwnerLeases::new(CONFIG, 0);
                let (session, _) = sessions.begin(OWNER);
                sessions.confirm(Instant(sent), session, Instant(sent), [P]);
                let mut responses = HostLeases::new(CONFIG, Instant(0));
                responses.record_grant(Instant(answered), NodeId(1));
                let free = responses.lease_expires_at(NodeId(1));
                let on_a_slow_clock = Instant(sent + (free.0 - sent) * 990_100 / 1_000_000);
                assert_eq!(
                    sessions.permit(on_a_slow_clock, session, P),
                    DispatchPermit::Lapsed,
                    "{sent} {answered}"
                );
            }
        }
    }

    #[test]
    fn the_lease_of_a_host_without_an_answer_counts_from_the_claim() {
        let mut responses = HostLeases::new(CONFIG, Instant(1_000));
        assert_eq!(responses.lease_expires_at(NodeId(1)), Instant(1_606));
        responses.record_grant(Instant(2_000), NodeId(1));
        assert_eq!(responses.lease_expires_at(NodeId(1)), Instant(2_606));
    }

    #[test]
    fn the_next_owner_learns_which_hosts_hold_no_lease_and_what_they_may_still_have() {
        let (heard, never, gone) = (NodeId(1), NodeId(2), NodeId(3));
        let mut responses = HostLeases::new(CONFIG, Instant(1_000));
        responses.record_grant(Instant(1_500), heard);
        assert_eq!(
            responses.expired_hosts(Instant(1_605), [heard, never]),
            ExpiredHosts::default()
        );
        assert_eq!(
            responses
                .expired_hosts(Instant(1_606), [heard, never])
                .hosts,
            [never].into()
        );
        responses.leave_behind(gone, Activation(7));
        responses.leave_behind(gone, Activation(4));
        let expired = responses.expired_hosts(Instant(2_106), [heard, never]);
        assert_eq!(expired.hosts, [heard, never].into());
        assert_eq!(
            expired.left_behind,
            [(gone, Activation(7))].into(),
            "whether or not it is still registered"
        );
    }
}
