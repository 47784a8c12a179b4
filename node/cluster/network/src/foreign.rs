//! Detects that a different cluster with the same name sends to this node's address, which may mean
//! that this node has founded a second cluster by accident.
//!
//! Such a contact proves nothing: any program can send a hello (the first message of a link), and
//! the sender of a datagram can be spoofed. It only gives `second_cluster.rs` in the cluster's
//! server an address to query.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;

/// The maximum number of queued contacts. A further one replaces the oldest.
const MAX_CONTACTS: usize = 8;

/// A message of a node that says it is in another cluster of this name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForeignContact {
    /// A node dialled from this address, and expected a different node here.
    Hello(IpAddr),
    /// Such a hello arrived on a connection that this node has refused: with mTLS, the sender has
    /// shown no valid certificate.
    RefusedHello(IpAddr),
    /// A node sent gossip from this address. A node accepts links on the port of its gossip.
    Gossip(SocketAddr),
}

/// The latest contacts. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct ForeignContacts(Arc<Mutex<VecDeque<ForeignContact>>>);

impl ForeignContacts {
    /// Removes and returns the oldest contact.
    pub fn take(&self) -> Option<ForeignContact> {
        self.0.lock().pop_front()
    }

    /// Queues a contact, unless it is already queued.
    pub fn record(&self, contact: ForeignContact) {
        let mut contacts = self.0.lock();
        if contacts.contains(&contact) {
            return;
        }

        if contacts.len() >= MAX_CONTACTS {
            contacts.pop_front();
        }
        contacts.push_back(contact);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contacts_are_limited_and_kept_once() {
        let contacts = ForeignContacts::default();
        for last in (0..100).flat_map(|last| [last, last]) {
            contacts.record(ForeignContact::Hello(IpAddr::from([10, 0, 0, last])));
        }
        assert_eq!(
            contacts.take(),
            Some(ForeignContact::Hello(IpAddr::from([10, 0, 0, 92])))
        );
        assert_eq!(
            std::iter::from_fn(|| contacts.take()).count(),
            MAX_CONTACTS - 1
        );
    }
}
