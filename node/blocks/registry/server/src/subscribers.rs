//! The clients of Nacos on this node that wait for changes of services and configurations.
//!
//! A change only marks a subscription as needing a push. So a slow client needs no queue, and gets
//! the latest state.
//!
//! A *subject* is the service or configuration that changes, and an *interest* is what one client
//! has asked to read of it.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use callboard_base::shares::{FairPermit, FairShares};
use callboard_registry_core::nacos::{NacosInterest, NacosSubject};
use callboard_registry_core::{RowChange, RowStore};
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell};

/// The maximum number of subscriptions on a node. Each takes about 500 bytes, or 2 KiB with the
/// longest names.
const MAX_SUBSCRIPTIONS: usize = 200_000;

/// The instances of a service after one change. The first subscriber reads them for all.
pub type SharedHosts = Arc<OnceCell<Bytes>>;

type SubjectSubscribers = HashMap<u64, (Arc<NacosInterest>, Arc<PendingPushes>)>;

/// All Nacos subscriptions on this node, by subject.
pub struct NacosSubscribers {
    by_subject: Mutex<HashMap<NacosSubject, SubjectSubscribers>>,
    permits: Arc<FairShares>,
    next_id: AtomicU64,
}

impl NacosSubscribers {
    pub fn new() -> Arc<Self> {
        let permits = FairShares::new(MAX_SUBSCRIPTIONS);
        Arc::new(Self {
            by_subject: Mutex::default(),
            permits,
            next_id: AtomicU64::default(),
        })
    }

    /// Subscribes to `subject`, so that each change marks `interest` in `pending`.
    ///
    /// Returns `None` if the address `client` has used up its share of subscriptions.
    pub fn subscribe(
        self: &Arc<Self>,
        client: &str,
        subject: NacosSubject,
        interest: Arc<NacosInterest>,
        pending: Arc<PendingPushes>,
    ) -> Option<NacosSubscription> {
        let permit = self.permits.try_acquire(client)?;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.by_subject
            .lock()
            .entry(subject.clone())
            .or_default()
            .insert(id, (interest, pending));

        Some(NacosSubscription {
            table: self.clone(),
            subject,
            id,
            _permit: permit,
        })
    }

    /// Marks the subscriptions affected by `changes`, which are already applied to `rows`.
    pub fn publish(&self, changes: &[RowChange], rows: &RowStore) {
        let by_subject = self.by_subject.lock();
        if by_subject.is_empty() {
            return;
        }

        let subjects = changes
            .iter()
            .filter_map(|change| NacosSubject::from_change(change, rows));
        for subscribers in subjects.filter_map(|subject| by_subject.get(&subject)) {
            let mut shared: HashMap<&NacosInterest, SharedHosts> = HashMap::new();
            for (interest, pending) in subscribers.values() {
                pending.mark(
                    interest.clone(),
                    shared.entry(interest).or_default().clone(),
                );
            }
        }
    }
}

/// A subscription, which ends when it is dropped.
pub struct NacosSubscription {
    table: Arc<NacosSubscribers>,
    subject: NacosSubject,
    id: u64,
    _permit: FairPermit,
}

impl Drop for NacosSubscription {
    fn drop(&mut self) {
        if let Entry::Occupied(mut subscribers) =
            self.table.by_subject.lock().entry(self.subject.clone())
        {
            if let Some((interest, pending)) = subscribers.get_mut().remove(&self.id) {
                pending.marked.lock().remove(&interest);
            }
            if subscribers.get().is_empty() {
                subscribers.remove();
            }
        }
    }
}

/// The pushes that are due to one client.
#[derive(Default)]
pub struct PendingPushes {
    marked: Mutex<HashMap<Arc<NacosInterest>, SharedHosts>>,
    notify: Notify,
}

impl PendingPushes {
    pub fn mark(&self, interest: Arc<NacosInterest>, hosts: SharedHosts) {
        self.marked.lock().insert(interest, hosts);
        self.notify.notify_one();
    }

    /// Waits for marks, and takes them all.
    pub async fn take(&self) -> HashMap<Arc<NacosInterest>, SharedHosts> {
        self.notify.notified().await;
        std::mem::take(&mut self.marked.lock())
    }
}
