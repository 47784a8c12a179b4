//! What a node has to prove that it belongs to its cluster: the cluster's keys, or a certificate
//! that a storage node has signed.

use std::path::{Path, PathBuf};

use callboard_base::tasks::Tasks;
use callboard_config::Config;
use callboard_machine::meta::{ClusterSecrets, MetaState};
use callboard_network::gossip::ClusterKeys;
use callboard_network::meta::MetaClient;
use callboard_network::mtls::SecuredLinks;
use callboard_network::peer::NodeLinks;
use callboard_types::{ClusterId, NodeId};

use crate::address::MemberScope;
use crate::disk;
use crate::enrolment::{CertificateApplicant, ensure_not_enrolled};
use crate::keyring::{self, KeySource, Keyring};

/// The credentials of this node. Clones share them.
#[derive(Clone)]
pub(crate) enum NodeCredentials {
    /// A full member, which issues its own certificate if links are encrypted.
    Member(Keyring),
    /// An enrolled gateway. The keys in its meta state are placeholders, and are never used.
    Enrolled(CertificateApplicant),
}

impl NodeCredentials {
    /// Reads or makes the credentials and the id of the node whose data directory is `dir`.
    pub fn open(config: &Config, dir: &Path) -> anyhow::Result<(Self, NodeId)> {
        let Some(enrolment) = &config.mtls.enrolment else {
            ensure_not_enrolled(dir)?;
            return Ok((
                Self::Member(Keyring::new(config, dir)?),
                disk::node_id(dir)?,
            ));
        };

        let app = keyring::app_name(config)?;
        let applicant = CertificateApplicant::open(config, enrolment, app, dir)?;
        let node = applicant.node();
        Ok((Self::Enrolled(applicant), node))
    }

    /// Returns the cluster's keys, which only a full member has.
    pub fn keyring(&self) -> Option<&Keyring> {
        match self {
            Self::Member(keyring) => Some(keyring),
            Self::Enrolled(_) => None,
        }
    }

    /// Waits until the node can show a certificate. A full member always can.
    pub async fn enrol(&self, state: &MetaState, tasks: &Tasks) -> anyhow::Result<()> {
        match self {
            Self::Member(_) => Ok(()),
            Self::Enrolled(applicant) => applicant.enrol(state, tasks).await,
        }
    }

    /// Decides whether links are encrypted: see [`Keyring::secure`].
    pub fn secure(
        &self,
        keys: Option<&ClusterSecrets>,
        source: KeySource,
    ) -> anyhow::Result<Option<SecuredLinks>> {
        match self {
            Self::Member(keyring) => keyring.secure(keys, source),
            Self::Enrolled(applicant) => Ok(Some(applicant.secured())),
        }
    }

    /// Whether the last start has had mTLS by a join token: see [`Keyring::has_token_file`].
    pub fn has_token_file(&self) -> bool {
        matches!(self, Self::Member(keyring) if keyring.has_token_file())
    }

    /// Stores the join token, if the node has one: see [`Keyring::store_token`].
    pub fn store_token(&self, keys: Option<&ClusterSecrets>) -> anyhow::Result<()> {
        self.keyring()
            .map_or(Ok(()), |keyring| keyring.store_token(keys))
    }

    /// Returns where other nodes of this machine find the join token.
    pub fn token_file(&self) -> Option<PathBuf> {
        self.keyring()?.token_file()
    }

    /// Returns the keys that sign gossip. An enrolled gateway has none, and sends no datagram.
    pub fn gossip_keys(&self, cluster: ClusterId, keys: Option<&ClusterSecrets>) -> ClusterKeys {
        match self {
            Self::Member(keyring) => keyring.gossip_keys(cluster, keys),
            Self::Enrolled(_) => ClusterKeys::new([]),
        }
    }

    /// Runs `joining`, which ends when the node is in its cluster, and keeps the certificate valid
    /// meanwhile.
    pub async fn refresh_while<T>(
        &self,
        meta: &MetaClient,
        peers: &NodeLinks,
        tasks: &Tasks,
        joining: impl Future<Output = T>,
    ) -> T {
        match self {
            Self::Member(keyring) => keyring.refresh_while(peers, joining).await,
            Self::Enrolled(applicant) => tokio::select! {
                biased;
                joined = joining => joined,
                never = applicant.keep_renewed(meta, peers, tasks) => match never {},
            },
        }
    }

    /// Keeps the certificate valid, and follows changes of the keys, until the tasks stop.
    pub async fn follow(
        self,
        secured: SecuredLinks,
        meta: MetaClient,
        peers: NodeLinks,
        scope: MemberScope,
        tasks: Tasks,
    ) {
        match self {
            Self::Member(keyring) => keyring.follow(secured, meta, peers, scope, tasks).await,
            Self::Enrolled(applicant) => tokio::select! {
                biased;
                () = tasks.stopping() => {}
                never = applicant.keep_renewed(&meta, &peers, &tasks) => match never {},
            },
        }
    }
}
