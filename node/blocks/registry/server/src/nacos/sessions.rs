//! Tracks the sessions of the Nacos clients at this node, and renews the leases of their instances
//! in batches.
//!
//! An open session stands in for the heartbeats of its instances. Renewals write nothing to the
//! log.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_base::descriptors;
use callboard_base::shares::{FairPermit, FairShares};
use callboard_registry_core::nacos::{LeaseName, renewal_request};
use parking_lot::Mutex;
use tokio::time::MissedTickBehavior;

use super::session::{NacosSession, SessionParts};
use crate::context::RegistryAudience;

const RENEW_INTERVAL: Duration = Duration::from_secs(4);
/// The number of consecutive failed renewals after which clients must try another node.
const MAX_FAILURES: u32 = 2;
const LEASES_PER_REQUEST: usize = 1_000;

/// The open sessions of this node, limited per client address.
pub struct NacosSessions {
    pub(super) parts: Arc<SessionParts>,
    open: Mutex<HashMap<String, (Arc<NacosSession>, FairPermit)>>,
    permits: Arc<FairShares>,
}

impl NacosSessions {
    pub fn new(parts: Arc<SessionParts>) -> Arc<Self> {
        let permits = FairShares::new(descriptors::budget().registry_sockets);
        Arc::new(Self {
            parts,
            open: Mutex::default(),
            permits,
        })
    }

    /// Opens a session, or returns `None` if this address has used up its share.
    pub(super) fn open(
        &self,
        client: String,
        audience: RegistryAudience,
    ) -> Option<Arc<NacosSession>> {
        let permit = self
            .permits
            .try_acquire(&client)
            .or_else(|| self.reclaim_permit(&client))?;
        let session = Arc::new(NacosSession::new(self.parts.clone(), client, audience));
        self.open
            .lock()
            .insert(session.id.clone(), (session.clone(), permit));
        Some(session)
    }

    /// Frees a permit by closing a session that holds nothing, preferably one of this address.
    ///
    /// This is needed because unauthenticated clients can open sessions.
    fn reclaim_permit(&self, client: &str) -> Option<FairPermit> {
        let unused = {
            let open = self.open.lock();
            let unused = open
                .values()
                .map(|(session, _)| session)
                .filter(|session| session.is_unused());
            unused
                .max_by_key(|session| session.client == client)?
                .clone()
        };

        self.close(&unused);
        self.permits.try_acquire(client)
    }

    pub(super) fn close(&self, session: &NacosSession) {
        session.dismissed.cancel();
        self.open.lock().remove(&session.id);
    }

    /// Renews the leases of all instances. It never returns.
    pub async fn run_renewals(&self) {
        let mut ticker = tokio::time::interval(RENEW_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut failures = 0;

        loop {
            ticker.tick().await;
            let sessions: Vec<_> = self
                .open
                .lock()
                .values()
                .map(|(session, _)| session.clone())
                .collect();
            if sessions.is_empty() || self.renew(&sessions).await {
                failures = 0;
                continue;
            }

            failures += 1;
            if failures == MAX_FAILURES {
                tracing::warn!(
                    "the registry has no leader that can be reached: clients of Nacos must try \
                     another node"
                );
                for session in &sessions {
                    session.dismissed.cancel();
                }
                failures = 0;
            }
        }
    }

    /// Renews the leases of these sessions, and returns whether the leader responded.
    ///
    /// A session that has lost an instance is dismissed, so that its client registers again.
    async fn renew(&self, sessions: &[Arc<NacosSession>]) -> bool {
        // Several sessions may have the same instance.
        let leases: HashSet<LeaseName> = sessions
            .iter()
            .flat_map(|session| session.leases())
            .collect();
        if leases.is_empty() {
            // There is nothing to renew, but subscribers also need a node that reaches the leader.
            return self.parts.router.leader.catch_up().await;
        }

        let mut gone = HashSet::new();
        for batch in Vec::from_iter(leases).chunks(LEASES_PER_REQUEST) {
            let response = self.parts.router.dispatch(renewal_request(batch)).await;
            if !response.status.is_success() {
                return false;
            }
            gone.extend(
                serde_json::from_slice::<Vec<LeaseName>>(&response.body).unwrap_or_default(),
            );
        }

        for session in sessions.iter().filter(|session| session.relies_on(&gone)) {
            tracing::info!(
                client = %session.client,
                "an instance of a client of Nacos is gone: it must register again"
            );
            session.dismissed.cancel();
        }
        true
    }
}
