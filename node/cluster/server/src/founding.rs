//! Keeps a node that has lost its disk from bootstrapping a second cluster beside its old one.
//!
//! Such a node has a new id and no keys, but the old cluster still dials its address and gossips to
//! it. So a node that other machines can reach listens before it bootstraps a cluster, and keeps
//! listening while it is the only member. Such a contact is a *claim* that the address belongs to
//! that cluster, but not proof: the node connects to the sender, and reads the members of that
//! cluster itself. `rules` decides what follows.

mod rules;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_config::{Config, NodeRole, PortPurpose};
use callboard_machine::meta::OLDEST_PROTOCOL;
use callboard_network::foreign::ForeignContact;
use callboard_network::gossip::names_cluster;
use callboard_network::mtls::SecuredLinks;
use callboard_network::peer::{
    AddressDirectory, NodeIdentity, NodeLinks, PeerConfig, PeerHandlers, StoredBody,
};
use callboard_os::listeners::PeerListeners;
use callboard_proto::calls as wire;
use callboard_types::{ClusterId, NodeId};
use rules::ClaimEvidence;
#[cfg(test)]
pub(crate) use rules::tests::cluster as test_cluster;
pub(crate) use rules::{MembershipStage, OwnAddresses};

use crate::address::{AdvertisedAddress, MemberScope};
use crate::keyring::{KeySource, Keyring};
use crate::shared_dir::SharedStoreDirectory;

/// How long one round of listening lasts. A running cluster dials and gossips to each missing
/// member at least once within this time.
const LISTEN_DURATION: Duration = Duration::from_secs(3);
/// The number of consecutive rounds without an unproven claim after which that claim has ended.
const QUIET_ROUNDS: u32 = 4;
/// How often a starting node polls for contacts.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for another node's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of the receive buffer, which exceeds every gossip datagram.
const DATAGRAM_BUFFER_BYTES: usize = 2_048;
/// The maximum number of datagrams that are read from one socket at a time.
const MAX_DATAGRAMS_PER_POLL: usize = 1_024;
/// The maximum number of clusters that are logged although they do not stop the node.
const MAX_WARNINGS: usize = 16;

/// A different cluster of this name has a member at the address of this node, which has no cluster
/// yet.
#[derive(Debug, thiserror::Error)]
#[error(
    "a cluster of this name runs at {at}, and expects one of its members at the address of this \
     node. So this node makes no second cluster. Start it with --join {at}, and with \
     CALLBOARD_JOIN_TOKEN if that cluster has mTLS. For a separate cluster, give another \
     --cluster name"
)]
pub(crate) struct AddressClaimed {
    /// The address of a node of that cluster.
    pub at: String,
    /// Whether the node has read the members of that cluster. Otherwise the claim may be a forged
    /// hello.
    pub is_proven: bool,
}

/// Listens for claims before the shared store (the storage node of all nodes of this machine) in
/// `store_dir` bootstraps its cluster.
///
/// The node beside the app, whose directory is `node_dir`, listens on the store's behalf, because
/// other machines know its port and not the store's.
///
/// # Errors
///
/// Another cluster of this name has a member on this machine.
pub async fn check_before_shared_store(
    store_dir: &Path,
    node_dir: &Path,
    config: &Config,
    listeners: &PeerListeners,
) -> anyhow::Result<()> {
    if !config.is_reachable(PortPurpose::Peer) || config.role == Some(NodeRole::Gateway) {
        return Ok(());
    }
    let store_dir = SharedStoreDirectory::open(store_dir, &config.cluster)?;
    if store_dir.has_store() || !store_dir.other_clusters().is_empty() {
        return Ok(());
    }

    let secured = Keyring::new(config, node_dir)?.secure(None, KeySource::Bootstraps)?;
    wait_until_unclaimed(|| {
        listen_for_claim(config, listeners, secured.clone(), MemberScope::Machine)
    })
    .await
}

/// Calls `listen` until the node may bootstrap a cluster.
///
/// Only a proven claim is an error. Any other may come from an unauthenticated client, so the node
/// waits as long as its sender repeats it.
pub(crate) async fn wait_until_unclaimed<F>(mut listen: impl FnMut() -> F) -> anyhow::Result<()>
where
    F: Future<Output = anyhow::Result<Option<AddressClaimed>>>,
{
    let mut rounds_left = 1;
    while rounds_left > 0 {
        match listen().await? {
            None => rounds_left -= 1,
            Some(claimed) if claimed.is_proven => return Err(claimed.into()),
            Some(claimed) => {
                tracing::warn!("this node waits, because it cannot check this claim: {claimed}");
                rounds_left = QUIET_ROUNDS;
                tokio::time::sleep(LISTEN_DURATION).await;
            }
        }
    }
    Ok(())
}

/// Listens for one round for a cluster that claims this node's address, unless only this machine
/// can reach the node.
///
/// Returns `None` if the node may bootstrap a cluster.
pub(crate) async fn listen_for_claim(
    config: &Config,
    listeners: &PeerListeners,
    secured: Option<SecuredLinks>,
    scope: MemberScope,
) -> anyhow::Result<Option<AddressClaimed>> {
    if !config.is_reachable(PortPurpose::Peer) {
        return Ok(None);
    }

    tracing::info!(
        "listens for {LISTEN_DURATION:?} whether a cluster of this name has a member at this \
         address"
    );
    let own_addresses = OwnAddresses::new(&AdvertisedAddress::new(config, listeners), scope);
    let verifier = ClaimVerifier::new(config, own_addresses, None, secured, Tasks::new());
    verifier.listen(listeners, None).await
}

/// Verifies claims to this node's address, by fetching the members of the sender's cluster.
pub(crate) struct ClaimVerifier {
    /// Links without a cluster, because every cluster of this name accepts those.
    links: NodeLinks,
    tasks: Tasks,
    own_addresses: OwnAddresses,
    /// The cluster of this node, if it has one.
    cluster: Option<ClusterId>,
    warned: BTreeSet<String>,
}

impl ClaimVerifier {
    pub fn new(
        config: &Config,
        own_addresses: OwnAddresses,
        cluster: Option<ClusterId>,
        secured: Option<SecuredLinks>,
        tasks: Tasks,
    ) -> Self {
        let identity = NodeIdentity {
            cluster: None,
            cluster_name: config.cluster.clone(),
            recovery_generation: 0,
            protocol: OLDEST_PROTOCOL,
            node: NodeId(rand::random()),
            node_name: config.node_name.clone(),
        };
        let links = NodeLinks::new(
            PeerConfig::default(),
            identity,
            AddressDirectory::new(),
            tasks.clone(),
        );
        links.secure(secured);

        Self {
            links,
            tasks,
            own_addresses,
            cluster,
            warned: BTreeSet::new(),
        }
    }

    /// Listens on the ports of a node that does not serve them yet, and then stops its own tasks.
    ///
    /// Returns the claim of the cluster to which the node has to yield. `first_contact` is checked
    /// first.
    pub async fn listen(
        mut self,
        listeners: &PeerListeners,
        first_contact: Option<ForeignContact>,
    ) -> anyhow::Result<Option<AddressClaimed>> {
        let claimed = self.first_claim(listeners, first_contact).await;

        let stopped = tokio::time::timeout(RESPONSE_TIMEOUT, self.tasks.join()).await;
        if stopped.is_err() {
            tracing::debug!("some connections of other nodes have not ended yet");
        }
        claimed.context("listen for other nodes")
    }

    async fn first_claim(
        &mut self,
        listeners: &PeerListeners,
        mut first_contact: Option<ForeignContact>,
    ) -> std::io::Result<Option<AddressClaimed>> {
        for listener in &listeners.links {
            self.links
                .serve(listener.try_clone()?, PeerHandlers::new())?;
        }

        let stage = if self.cluster.is_some() {
            MembershipStage::Alone
        } else {
            MembershipStage::Empty
        };
        let contacts = self.links.foreign_contacts().clone();
        let identity = self.links.identity();
        let started = clock::monotonic();
        let mut buffer = vec![0; DATAGRAM_BUFFER_BYTES];

        while clock::monotonic().saturating_since(started) < LISTEN_DURATION {
            for socket in &listeners.gossip {
                for _ in 0..MAX_DATAGRAMS_PER_POLL {
                    let Some((length, from)) = socket.try_recv_from(&mut buffer) else {
                        break;
                    };
                    if names_cluster(&buffer[..length], &identity.cluster_name) {
                        contacts.record(ForeignContact::Gossip(from));
                    }
                }
            }

            if let Some(contact) = first_contact.take().or_else(|| contacts.take())
                && let Some(claimed) = self.check_contact(contact, || stage).await
            {
                return Ok(Some(claimed));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(None)
    }

    /// Returns the sender's claim if this node has to yield to its cluster.
    pub async fn check_contact(
        &mut self,
        contact: ForeignContact,
        stage: impl Fn() -> MembershipStage,
    ) -> Option<AddressClaimed> {
        let sender_address = match contact {
            // A hello does not name the sender's port. Most clusters use the same one on all
            // machines.
            ForeignContact::Hello(ip) | ForeignContact::RefusedHello(ip) => {
                SocketAddr::new(ip, self.own_addresses.port()).to_string()
            }
            ForeignContact::Gossip(from) => from.to_string(),
        };

        let evidence = self
            .fetch_evidence(&sender_address)
            .await
            .with_contact(contact);
        if stage().must_yield(evidence) {
            return Some(AddressClaimed {
                at: sender_address,
                is_proven: evidence == ClaimEvidence::Listed,
            });
        }

        if evidence != ClaimEvidence::Nothing
            && self.warned.len() < MAX_WARNINGS
            && self.warned.insert(sender_address.clone())
        {
            tracing::warn!(
                at = sender_address,
                "another cluster of this name sends to this node, and does not prove that it has \
                 a member here. If this node belongs to it, start the node with an empty data \
                 directory and --join"
            );
        }
        None
    }

    async fn fetch_evidence(&self, address: &str) -> ClaimEvidence {
        let request = wire::MetaFollow::default();
        let Ok(StoredBody(update)) = self
            .links
            .request_at_address(address, &request, RESPONSE_TIMEOUT)
            .await
        else {
            let has_other_keys = self
                .links
                .has_mismatched_keys(address, RESPONSE_TIMEOUT)
                .await;
            return if has_other_keys {
                ClaimEvidence::OtherKeys
            } else {
                ClaimEvidence::Nothing
            };
        };

        let (_index, peer_state) = update.into_state();
        ClaimEvidence::from_members(&peer_state, self.cluster, &self.own_addresses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_proven_claim_ends_a_node_and_any_other_delays_it() {
        // One letter for each round: a proven claim, an unproven one, or none.
        for (rounds, may_found) in [
            ("-", true),
            ("p", false),
            ("u---u----", true),
            ("u-p", false),
        ] {
            let mut heard = rounds.chars();
            let listen = || {
                let letter = heard.next().expect("the node listens too often");
                let claimed = AddressClaimed {
                    at: String::new(),
                    is_proven: letter == 'p',
                };
                std::future::ready(Ok((letter != '-').then_some(claimed)))
            };
            assert_eq!(
                wait_until_unclaimed(listen).await.is_ok(),
                may_found,
                "{rounds}"
            );
            assert_eq!(heard.next(), None, "{rounds}");
        }
    }
}
