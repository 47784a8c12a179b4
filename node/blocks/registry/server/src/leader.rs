//! The duties of the leader of the registry's group: it keeps the leases of instances, counts
//! failed logins, checks the health of instances that send no heartbeats, and
//! removes expired instances, those of nodes that are down, and service versions that have no
//! instances.
//!
//! Leases and failed logins are in memory only. A leader that is new, was paused or had no quorum
//! may have missed heartbeats. So it gives every instance a full lease again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_machine::registry::{RegistryCommand, RegistryResponse};
use callboard_raft::RegistryReplica;
use callboard_registry_core::accounts::guard::LoginGuard;
use callboard_registry_core::accounts::password::hashes_passwords;
use callboard_registry_core::nacos::record_health;
use callboard_registry_core::v4::idle_versions::IdleVersions;
use callboard_registry_core::v4::instances::remove_expired;
use callboard_registry_core::v4::leases::LeaseTable;
use callboard_registry_core::v4::probes::InstanceProbe;
use callboard_registry_core::v4::removal::remove_idle;
use callboard_registry_core::{
    Draft, Failure, LoginResult, RegistryRequest, RowChange, Transaction,
};
use callboard_types::NodeId;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;

use crate::context::{ATTEMPT_DELAY, RegistryContext};
use crate::instances::is_healthy;
use crate::rows::LocalRows;
use crate::settings::SharedSettings;
use crate::wire::RequestId;

/// How often the leader searches for instances that have expired.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often the leader searches for old versions of services that have no instance.
const IDLE_INTERVAL: Duration = Duration::from_secs(3600);
/// The interval between two rounds of health checks. An instance in pull mode expires after 120
/// seconds without a passed check, so it may fail several rounds.
const PROBE_INTERVAL: Duration = Duration::from_secs(20);
/// The interval between two rounds of health checks of the persistent instances of Nacos.
const PERSISTENT_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of concurrent health checks.
const MAX_PROBES: usize = 64;
/// How long the node may be paused or without a quorum before heartbeats count as lost.
const MAX_SILENCE: Duration = Duration::from_secs(3);
/// How long the leader waits until expired instances are removed. Together with
/// [`EXPIRY_INTERVAL`], this is shorter than [`MAX_SILENCE`]: otherwise the wait would look like a
/// pause of the leader's node.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The error of a request that no leader responded to, though it may have been committed. Holds the
/// node to try next, if known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotLeading(pub Option<NodeId>);

/// Performs the duties of the leader whenever the replica of this node leads.
pub struct RegistryLeader {
    context: Arc<RegistryContext>,
    rows: Arc<LocalRows>,
    settings: Arc<SharedSettings>,
    /// The state of the current term, or `None` if this node does not lead the registry's group.
    /// Code that also locks the rows locks them first.
    duties: Mutex<Option<LeaderDuties>>,
}

impl RegistryLeader {
    pub fn new(
        context: Arc<RegistryContext>,
        rows: Arc<LocalRows>,
        settings: Arc<SharedSettings>,
    ) -> Self {
        Self {
            context,
            rows,
            settings,
            duties: Mutex::default(),
        }
    }

    /// Performs the leader's duties in every term that this node leads. Never returns.
    pub async fn run(&self) {
        let mut changes = self.context.groups.changes();
        loop {
            changes.mark_unchanged();
            if let Some(replica) = self
                .context
                .groups
                .registry()
                .filter(|replica| *replica.leading().borrow())
            {
                self.lead_term(&replica).await;
            }
            // This cannot fail, because the groups live as long as the node.
            let _ = changes.changed().await;
        }
    }

    /// Performs the duties of the leader until this replica no longer leads.
    async fn lead_term(&self, replica: &RegistryReplica) {
        let mut leading = replica.leading();
        tokio::select! {
            biased;
            _ = leading.wait_for(|leading| !leading) => {}
            () = self.maintain_leases(replica) => {}
            () = self.remove_idle_versions(replica) => {}
            () = self.probe_pulled(), if self.context.calls_instances => {}
            () = self.probe_persistent(replica), if self.context.calls_instances => {}
        }
        *self.duties.lock() = None;
    }

    /// Builds the lease table once leadership is confirmed, then periodically removes expired
    /// instances.
    async fn maintain_leases(&self, replica: &RegistryReplica) {
        let index = loop {
            match replica.confirm().await {
                Ok(index) => break index,
                // The node may still be the leader, so it tries again.
                Err(error) => {
                    tracing::debug!(%error, "the leader of the registry waits for a quorum")
                }
            }
            tokio::time::sleep(ATTEMPT_DELAY).await;
        };

        self.rows.wait_for_index(index).await;
        self.settings
            .change(|settings| settings.leads_since = clock::wall());
        {
            let rows = self.rows.read();
            let leases = LeaseTable::from_store(&rows, lease_time());
            *self.duties.lock() = Some(LeaderDuties {
                leases,
                logins: LoginGuard::default(),
                has_quorum: true,
            });
        }

        let mut last_check = lease_time();
        // The nodes that are down, and whose instances are removed.
        let mut removed_nodes = BTreeSet::new();
        loop {
            clock::next_beat(EXPIRY_INTERVAL).await;
            let now = lease_time();
            let has_quorum = replica
                .time_since_quorum_ack()
                .is_some_and(|silence| silence < MAX_SILENCE);
            let was_paused = now.saturating_sub(last_check) > MAX_SILENCE;
            last_check = now;

            let down = self.context.down_nodes();
            removed_nodes.retain(|node| down.contains(node));
            let lost: BTreeSet<NodeId> = match has_quorum && !was_paused {
                true => &down - &removed_nodes,
                false => BTreeSet::new(),
            };

            let expired = match &mut *self.duties.lock() {
                Some(duties) => {
                    // A node registers its instances under its own id.
                    let ids = lost.iter().map(NodeId::to_string).collect();
                    duties.leases.end_early(&ids, now);
                    duties.poll_expired(now, has_quorum, was_paused)
                }
                None => return,
            };
            removed_nodes.extend(lost);
            if expired.is_empty() {
                continue;
            }

            // The removal has a timeout: without a quorum it would block this loop, and the leader
            // would keep accepting heartbeats. Instances that are not removed now are returned
            // again by the lease table.
            let subject = "instances without heartbeats";
            let removal = self.commit(replica, subject, |draft| remove_expired(&expired, draft));
            let was_removed = tokio::time::timeout(REMOVAL_TIMEOUT, removal)
                .await
                .unwrap_or(false);
            if was_removed {
                tracing::info!(
                    instances = expired.len(),
                    "{subject} have left the registry"
                );
            }
        }
    }

    /// Checks the instances with the health mode `pull`. It never returns.
    async fn probe_pulled(&self) {
        self.probe_in_rounds(PROBE_INTERVAL, LeaseTable::pulled, |key| self.probe(key))
            .await;
    }

    /// Checks the persistent instances of Nacos, and records their health. It never returns.
    ///
    /// They have rounds of their own, because dead ones accumulate. Their timeouts must not delay
    /// the checks that renew leases.
    async fn probe_persistent(&self, replica: &RegistryReplica) {
        let check = |key: Bytes| async move {
            let probe = InstanceProbe::for_row(&self.rows.read(), &key);
            let Some(probe) = probe else { return };

            // One failed connection does not make an instance unhealthy.
            let has_passed = is_healthy(&probe).await || is_healthy(&probe).await;
            let recording = self.commit(replica, "persistent instances", |draft| {
                record_health(&key, has_passed, draft)
            });
            if recording.await {
                tracing::info!(
                    ?probe,
                    has_passed,
                    "the health of a persistent instance has changed"
                );
            }
        };
        self.probe_in_rounds(PERSISTENT_PROBE_INTERVAL, LeaseTable::persistent, check)
            .await;
    }

    /// Calls `check` with each of the row keys that `select` returns, round after round.
    async fn probe_in_rounds<F: Future<Output = ()>>(
        &self,
        interval: Duration,
        select: fn(&LeaseTable) -> Vec<Bytes>,
        check: impl Fn(Bytes) -> F,
    ) {
        loop {
            tokio::time::sleep(interval).await;
            let instance_keys = self
                .duties
                .lock()
                .as_ref()
                .map(|duties| select(&duties.leases))
                .unwrap_or_default();
            stream::iter(instance_keys)
                .for_each_concurrent(MAX_PROBES, &check)
                .await;
        }
    }

    /// Checks the health of the instance in the row `key`, and renews its lease if it passes.
    async fn probe(&self, key: Bytes) {
        let probe = InstanceProbe::for_row(&self.rows.read(), &key);
        let Some(probe) = probe else { return };
        if is_healthy(&probe).await {
            // There is no login to record, so the timestamp is unused.
            self.record_login_and_renewals(None, &[key], 0);
        } else {
            tracing::debug!(
                ?probe,
                "an instance in pull mode has failed its health check"
            );
        }
    }

    async fn remove_idle_versions(&self, replica: &RegistryReplica) {
        let mut idle = IdleVersions::default();
        loop {
            let retained = self.settings.get().quotas.idle_versions;
            let expired = match retained {
                // A quota of 0 switches the removal off.
                0 => Vec::new(),
                _ => idle.scan(&self.rows.read(), retained, lease_time()),
            };

            let subject = "versions of services without instances";
            if !expired.is_empty()
                && self
                    .commit(replica, subject, |draft| remove_idle(&expired, draft))
                    .await
            {
                let services: Vec<&String> =
                    expired.iter().map(|(_, service_id)| service_id).collect();
                tracing::info!(
                    ?services,
                    "{subject} have left the registry: each has {retained} newer ones, or is of \
                     Nacos"
                );
            }

            tokio::time::sleep(IDLE_INTERVAL).await;
        }
    }

    /// Commits what `change` writes. Returns whether that has changed the registry. `subject` names
    /// the affected records in log messages.
    async fn commit(
        &self,
        replica: &RegistryReplica,
        subject: &str,
        change: impl FnOnce(&mut Draft<'_>) -> Result<(), Failure>,
    ) -> bool {
        let transaction = {
            let rows = self.rows.read();
            let no_large_rows = |_: &Bytes| None;
            let mut draft = Draft::new(&rows, &no_large_rows, 0);
            change(&mut draft).map(|()| draft.finish())
        };

        match transaction {
            Ok(transaction) if transaction.writes.is_empty() => false,
            Ok(transaction) => match replica
                .propose(registry_command(rand::random(), transaction, Bytes::new()))
                .await
            {
                Ok(RegistryResponse::Done { .. }) => true,
                result @ (Ok(RegistryResponse::Conflict) | Err(_)) => {
                    tracing::debug!(?result, "{subject} stay for now");
                    false
                }
            },
            Err(failure) => {
                tracing::error!(?failure, "{subject} cannot be changed");
                false
            }
        }
    }

    /// Starts the leases of added instances and ends those of removed ones, if this node leads.
    pub fn update_leases(&self, changes: &[RowChange]) {
        if let Some(duties) = &mut *self.duties.lock() {
            let now = lease_time();
            for change in changes {
                duties.leases.apply_change(change, now);
            }
        }
    }

    /// Admits a request if this node leads and has a quorum, and attaches the current login locks
    /// (lockouts after failed logins) to it.
    ///
    /// A login gets them only when its turn has come ([`Self::add_login_locks`]). Otherwise each
    /// waiting login of a flood would hold a copy of the whole list.
    pub fn admit(
        &self,
        replica: &RegistryReplica,
        request: &mut RegistryRequest,
    ) -> Result<(), NotLeading> {
        match &*self.duties.lock() {
            Some(duties) if duties.has_quorum => {
                if !hashes_passwords(request) {
                    duties.logins.add_locks(request);
                }
            }
            Some(_) => return Err(NotLeading(None)),
            None => {
                return Err(NotLeading(
                    replica
                        .leader()
                        .filter(|leader| *leader != self.context.node),
                ));
            }
        }
        Ok(())
    }

    /// Records the login of a request, and renews the leases of its instances. `timestamp` is in
    /// seconds since the Unix epoch.
    pub fn record_login_and_renewals(
        &self,
        login: Option<LoginResult>,
        renewed: &[Bytes],
        timestamp: i64,
    ) {
        if let Some(duties) = &mut *self.duties.lock() {
            if let Some(login) = login {
                duties.logins.record(login, timestamp);
            }
            let now = lease_time();
            for instance in renewed {
                duties.leases.renew(instance, now);
            }
        }
    }

    /// Attaches the current login locks to a request, if this node leads.
    pub fn add_login_locks(&self, request: &mut RegistryRequest) {
        if let Some(duties) = &*self.duties.lock() {
            duties.logins.add_locks(request);
        }
    }
}

/// The leader's in-memory state during one term.
struct LeaderDuties {
    leases: LeaseTable,
    logins: LoginGuard,
    /// Whether the leader had a quorum at the last check.
    has_quorum: bool,
}

impl LeaderDuties {
    /// Returns the expired instances, or none without a quorum. Restarts all leases if heartbeats
    /// may have been missed.
    fn poll_expired(&mut self, now: Duration, has_quorum: bool, was_paused: bool) -> Vec<Bytes> {
        let was_reachable = self.has_quorum && !was_paused;
        self.has_quorum = has_quorum;
        if !has_quorum {
            return Vec::new();
        }

        if !was_reachable {
            self.leases.restart(now);
        }
        self.leases.expired(now)
    }
}

/// The clock for leases.
fn lease_time() -> Duration {
    Duration::from_micros(clock::monotonic().0)
}

/// Builds the log entry of a transaction. `response` is stored for retries of the request.
pub fn registry_command(
    id: RequestId,
    transaction: Transaction,
    response: Bytes,
) -> RegistryCommand {
    let Transaction { checks, writes, .. } = transaction;
    RegistryCommand {
        id,
        checks,
        writes,
        response,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many instances expire in each look of a leader. One instance with a lifetime of 20
    /// seconds registers at second 0, and sends no heartbeat. A look: the second, whether there is
    /// a quorum, whether the node was paused.
    fn expired(looks: &[(u64, bool, bool)]) -> Vec<usize> {
        let mut leases = LeaseTable::default();
        leases.begin(b"instance", Duration::from_secs(20), Duration::ZERO);
        let mut duties = LeaderDuties {
            leases,
            logins: LoginGuard::default(),
            has_quorum: true,
        };
        let look = |(second, has_quorum, was_paused): &(u64, bool, bool)| {
            duties
                .poll_expired(Duration::from_secs(*second), *has_quorum, *was_paused)
                .len()
        };
        looks.iter().map(look).collect()
    }

    #[test]
    fn nothing_expires_without_a_quorum_and_after_it_or_after_a_pause_every_instance_has_its_full_time()
     {
        assert_eq!(expired(&[(21, true, false), (22, true, false)]), [0, 1]);
        let after_a_loss = [
            (22, false, false),
            (99, false, false),
            (100, true, false),
            (121, true, false),
        ];
        assert_eq!(expired(&after_a_loss), [0; 4]);
        assert_eq!(
            expired(&[(100, true, true), (121, true, false), (122, true, false)]),
            [0, 0, 1]
        );
    }
}
