//! The keys of the cluster on this node: where its certificates come from, and what it does when
//! the keys change.
//!
//! A node decides once per start whether its links are encrypted (`Keyring::secure`). The first of
//! these that exists decides: certificate files that the user names, keys in the node's store, a
//! join token, `--enable-mtls` on a node that makes the cluster. A cluster that has keys keeps
//! them, so the user need not repeat the flag.
//!
//! From then on `Keyring::follow` gives keys to a cluster that has none yet, takes over keys that
//! other nodes set, and makes or reads a certificate before the last one expires. Links and gossip
//! continue meanwhile.
//!
//! A node stores nothing before its cluster has accepted it, and one node does not give keys to a
//! cluster of several (`may_set_first_keys`). So a node that was accidentally started with mTLS can
//! simply be restarted without it.
//!
//! With `--mtls-permissive`, a node of a cluster without keys also talks to nodes that do not
//! encrypt. Such a cluster gets its keys only when all its nodes encrypt, so that the keys do not
//! cross the network in plain text. Permissive mode ends when they arrive.
//!
//! The join token is in a file of the data directory that only the node's user can read.
//! `callboard token` prints it from there, and other nodes of this user on this machine read it, so
//! that they can join without a flag. The token that the user has given may be older than such a
//! file, because the cluster changes its keys while it runs. So a node that joins uses both.

mod first_keys;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_config::{Config, MtlsConfig};
use callboard_machine::meta::{
    ClusterSecret, ClusterSecrets, MetaCommand, MetaRejection, MetaResponse,
};
use callboard_network::gossip::ClusterKeys;
use callboard_network::meta::{self, MetaClient};
use callboard_network::mtls::authority::derive_key;
use callboard_network::mtls::files::CertificateContent;
use callboard_network::mtls::{SecuredLinks, SpiffeId, TlsMaterial, token};
use callboard_network::peer::NodeLinks;
use callboard_os::small_files::write_secret;
use callboard_types::{ClusterId, Timestamp};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::first_keys::{check_all_encrypt, others_encrypt};
use crate::address::MemberScope;

/// The file of the join token, in the data directory.
pub const TOKEN_FILE: &str = "join-token";
/// The trust domain, unless a Configuration names another one, as in Dapr.
const DEFAULT_TRUST_DOMAIN: &str = "public";
/// The age at which a node replaces its certificate: a third of the time for which it is valid.
const RENEW_AFTER: Duration = Duration::from_secs(24 * 60 * 60);
/// How often the node reads the certificate files, and checks the wall clock.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The remaining validity below which a certificate file causes a warning.
const EXPIRY_WARNING_THRESHOLD: Duration = Duration::from_secs(60 * 60);
/// How long to wait for a key rotation to take effect on this node.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The certificates and keys of a node. Clones share it.
#[derive(Clone)]
pub(crate) struct Keyring {
    inner: Arc<KeyringInner>,
}

struct KeyringInner {
    name: SpiffeId,
    config: MtlsConfig,
    file: PathBuf,
    held: Mutex<HeldKeys>,
    gossip: ClusterKeys,
    /// Version of the keys that this node uses.
    version: watch::Sender<u64>,
}

struct HeldKeys {
    /// Tokens that the node has found on this machine, was given, or has made, best first. They are
    /// used until the node has the cluster's latest keys, which name the token that is valid.
    tokens: Vec<ClusterSecret>,
    has_latest_keys: bool,
    /// When the certificate in use was issued.
    issued_at: Timestamp,
    /// The last content that was read, if certificates come from files.
    content: Option<CertificateContent>,
    /// Whether the links began permissive.
    is_permissive: bool,
    /// The key with which nodes without mTLS sign gossip. A permissive node uses it until the
    /// cluster has keys.
    non_secret_gossip_key: Option<[u8; 32]>,
}

/// How the node starts, which says where its first keys can come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeySource {
    /// The node bootstraps the cluster alone.
    Bootstraps,
    /// The node restarts with the data of a cluster. `alone` says whether it is the only member.
    Restarts { alone: bool },
    /// Others start at the same time, and have no cluster either.
    BootstrapsJointly,
    /// The node joins an existing cluster. `local_token` is from the token file of a node on this
    /// machine.
    Joins { local_token: Option<ClusterSecret> },
}

impl Keyring {
    pub fn new(config: &Config, dir: &Path) -> anyhow::Result<Self> {
        let held = HeldKeys {
            tokens: config.mtls.token.into_iter().collect(),
            has_latest_keys: false,
            issued_at: Timestamp::MIN,
            content: None,
            is_permissive: false,
            non_secret_gossip_key: None,
        };

        let inner = KeyringInner {
            name: app_name(config)?,
            config: config.mtls.clone(),
            file: dir.join(TOKEN_FILE),
            held: Mutex::new(held),
            gossip: ClusterKeys::new([]),
            version: watch::Sender::new(0),
        };
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// Decides whether links are encrypted, and with which keys. `keys` are those of the node's
    /// store.
    pub fn secure(
        &self,
        keys: Option<&ClusterSecrets>,
        source: KeySource,
    ) -> anyhow::Result<Option<SecuredLinks>> {
        // A cluster that is made now has no nodes without mTLS.
        let has_cluster = matches!(source, KeySource::Restarts { .. } | KeySource::Joins { .. });
        let is_permissive = self.inner.config.permissive && keys.is_none() && has_cluster;
        self.inner.held.lock().is_permissive = is_permissive;

        let secured = self.first_certificate(keys, source)?;
        Ok(secured.map(|secured| {
            if is_permissive {
                secured.permissive()
            } else {
                secured
            }
        }))
    }

    /// Creates the node's first certificate from files, stored keys or a join token. Returns `None`
    /// if links are not encrypted.
    fn first_certificate(
        &self,
        keys: Option<&ClusterSecrets>,
        source: KeySource,
    ) -> anyhow::Result<Option<SecuredLinks>> {
        let KeyringInner {
            config, file, held, ..
        } = &*self.inner;
        if let Some(files) = &config.files {
            let content = CertificateContent::read(files)?;
            let material = content.to_material(files)?;
            held.lock().content = Some(content);
            self.adopt_keys(keys)?;
            return Ok(Some(SecuredLinks::new(material)));
        }

        let found = match source {
            // The node's own token file may be from a different cluster, so it must not switch
            // encryption on: it is read only if a token is configured anyway.
            KeySource::Joins { local_token } => {
                local_token.or_else(|| config.token.and_then(|_| read_token(file).ok().flatten()))
            }
            // An earlier start may have written a token and ended before the cluster had keys. Only
            // a sole member resumes with it: the file does not prove that other members agreed.
            KeySource::Restarts { alone: true } if keys.is_none() && config.token.is_none() => {
                read_token(file)?
            }
            KeySource::Bootstraps | KeySource::BootstrapsJointly | KeySource::Restarts { .. } => {
                None
            }
        };

        let mut tokens: Vec<ClusterSecret> = found.into_iter().chain(config.token).collect();
        tokens.dedup();
        if keys.is_none() && tokens.is_empty() && config.enabled {
            tokens = match source {
                KeySource::Bootstraps | KeySource::Restarts { alone: true } => {
                    vec![token::generate()]
                }
                KeySource::Joins { .. } => anyhow::bail!(
                    "mTLS: a node joins a cluster by its join token, which `callboard token` prints \
                     there: give it as CALLBOARD_JOIN_TOKEN. If that cluster lets anyone in, give \
                     --enable-mtls=false"
                ),
                KeySource::BootstrapsJointly => anyhow::bail!(
                    "mTLS: give all nodes the same CALLBOARD_JOIN_TOKEN, which `callboard token \
                     --generate` makes. With --enable-mtls=false, anyone who reaches a node can \
                     join and read everything"
                ),
                KeySource::Restarts { alone: false } => anyhow::bail!(
                    "mTLS: this node's cluster has none, so anyone who reaches a node can join and \
                     read everything. To go on like that, give --enable-mtls=false. To close it, \
                     follow `callboard help mtls`; a cluster of one node needs only --enable-mtls"
                ),
            };
        }
        anyhow::ensure!(
            !tokens.is_empty() || keys.is_none_or(|keys| keys.token.is_some()),
            "the nodes of this cluster have certificates from files: give --tls-cert, --tls-key \
             and --tls-ca"
        );

        held.lock().tokens = tokens;
        if keys.is_none() && source == (KeySource::Restarts { alone: true }) {
            self.store_token(None)?;
        }
        match self.adopt_keys(keys)? {
            Some(material) => Ok(Some(SecuredLinks::new(material))),
            // Remove the token file: it may be from an earlier cluster, and other nodes would use
            // it.
            None => match std::fs::remove_file(file) {
                Ok(()) => Ok(None),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => Err(error).with_context(|| format!("remove {}", file.display())),
            },
        }
    }

    /// Whether the last start has had mTLS. After a crash, the stored state may lack the keys that
    /// the log has.
    pub fn has_token_file(&self) -> bool {
        self.inner.file.exists()
    }

    /// Writes the join token into its file. Call this only if the cluster has accepted the token:
    /// the node has joined with it, or is the only member. `keys` are those of the cluster.
    pub fn store_token(&self, keys: Option<&ClusterSecrets>) -> anyhow::Result<()> {
        // A cluster without keys admits a permissive node whatever its token is, so the token is
        // not confirmed.
        if keys.is_none() && self.inner.held.lock().is_permissive {
            return Ok(());
        }

        let first = self.inner.held.lock().tokens.first().copied();
        let token = keys.and_then(|keys| keys.token).or(first);
        let Some(token) = token else {
            return Ok(());
        };
        if self.uses_certificate_files() {
            return Ok(());
        }

        let line = format!("{}\n", token::encode(&token));
        write_secret(&self.inner.file, line.as_bytes())
            .with_context(|| format!("write {}", self.inner.file.display()))
    }

    /// Returns the keys that sign gossip in this cluster. `keys` are those that it has now.
    pub fn gossip_keys(&self, cluster: ClusterId, keys: Option<&ClusterSecrets>) -> ClusterKeys {
        let is_permissive = self.inner.held.lock().is_permissive;
        if is_permissive {
            self.inner.held.lock().non_secret_gossip_key =
                Some(ClusterKeys::non_secret_key(cluster));
            self.inner.gossip.replace(self.gossip_secrets(keys));
        }
        self.inner.gossip.clone()
    }

    /// Returns the secrets for gossip. The first one signs outgoing messages.
    fn gossip_secrets(&self, keys: Option<&ClusterSecrets>) -> Vec<[u8; 32]> {
        let (ring, admitted) = self.ring(keys);
        let non_secret = self.inner.held.lock().non_secret_gossip_key;
        let non_secret = if keys.is_none() { non_secret } else { None };
        non_secret
            .into_iter()
            .chain(
                ring[..admitted]
                    .iter()
                    .map(|secret| derive_key(secret, "callboard gossip")),
            )
            .collect()
    }

    /// Where other nodes of this machine find the token, as soon as the cluster has accepted it.
    pub fn token_file(&self) -> Option<PathBuf> {
        let has_token = self.inner.file.exists() || !self.inner.held.lock().tokens.is_empty();
        (!self.uses_certificate_files() && has_token).then(|| self.inner.file.clone())
    }

    fn uses_certificate_files(&self) -> bool {
        self.inner.config.files.is_some()
    }

    /// Records that the node has the cluster's latest keys, and no longer needs its earlier tokens.
    pub fn mark_keys_current(&self) {
        self.inner.held.lock().has_latest_keys = true;
    }

    /// Returns the secrets that this node has, best first, and how many of them other nodes may use
    /// to connect to it. Where the cluster has keys, a token that the node was given serves only
    /// the connections that it dials.
    fn ring(&self, keys: Option<&ClusterSecrets>) -> (Vec<ClusterSecret>, usize) {
        let cluster_secrets = keys
            .into_iter()
            .flat_map(|keys| [Some(keys.current), keys.previous, keys.token]);
        let mut ring: Vec<ClusterSecret> = cluster_secrets.flatten().collect();
        let admitted = ring.len();

        for token in &self.inner.held.lock().tokens {
            if !ring.contains(token) {
                ring.push(*token);
            }
        }
        let admitted = if admitted == 0 { ring.len() } else { admitted };
        (ring, admitted)
    }

    /// Uses these keys from now on. Returns the certificate made of them, unless that comes from
    /// files.
    fn adopt_keys(&self, keys: Option<&ClusterSecrets>) -> anyhow::Result<Option<TlsMaterial>> {
        let (ring, admitted) = self.ring(keys);
        self.inner.gossip.replace(self.gossip_secrets(keys));

        let material = if self.uses_certificate_files() || ring.is_empty() {
            None
        } else {
            if keys.is_some() {
                self.store_token(keys)?;
            }
            let now = clock::wall();
            self.inner.held.lock().issued_at = now;
            Some(TlsMaterial::from_ring(
                &ring,
                admitted,
                &self.inner.name,
                now,
            )?)
        };

        self.inner
            .version
            .send_replace(keys.map_or(0, |keys| keys.version));
        Ok(material)
    }

    /// Follows changes of the keys and the files until the tasks stop.
    pub async fn follow(
        self,
        secured: SecuredLinks,
        meta: MetaClient,
        peers: NodeLinks,
        scope: MemberScope,
        tasks: Tasks,
    ) {
        let mut state = meta.watch();
        let mut last_warning = String::new();
        loop {
            let keys = state.borrow_and_update().keys.clone();
            if keys.is_some() {
                secured.end_permissive();
            }

            let blocker = if secured.is_permissive() {
                check_all_encrypt(&meta, &peers, &secured).await.err()
            } else {
                None
            };
            let is_accepted = keys.is_some()
                || secured.is_permissive()
                || others_encrypt(&meta, &peers, scope).await;

            let result = match &keys {
                Some(keys) if keys.token.is_some() || self.uses_certificate_files() => {
                    self.refresh_and_renew_links(&secured, keys, &peers).await
                }
                // The switch to mTLS has to wait. Keep the certificate valid, and warn with the
                // reason.
                None if blocker.is_some() => {
                    let keyring = self.clone();
                    let secured = secured.clone();
                    let refresh = move || keyring.refresh_certificate(&secured, None).map(drop);
                    let refreshed = spawn_blocking(refresh).await;
                    refreshed
                        .map_err(anyhow::Error::new)
                        .flatten()
                        .and(Err(anyhow::Error::msg(blocker.unwrap_or_default())))
                }
                None if !is_accepted => Err(anyhow::anyhow!(
                    "this node encrypts its links (mTLS), and too few nodes of its cluster \
                     answer in the same way. The cluster has no keys yet: start all its nodes \
                     with mTLS, or this one without, or add --mtls-permissive"
                )),
                Some(_) | None => {
                    // Nodes that have the token already must be able to join with it. The cluster
                    // had no other one before, so the one that was given is not out of date.
                    let first = self.inner.held.lock().tokens.first().copied();
                    let token = self
                        .inner
                        .config
                        .token
                        .or(first)
                        .unwrap_or_else(token::generate);
                    let version = keys.map_or(0, |keys| keys.version) + 1;
                    let proposed = tokio::select! {
                        biased;
                        () = tasks.stopping() => return,
                        proposed = self.propose_keys(&meta, version, token) => proposed,
                    };
                    match proposed {
                        // `StaleKeys` means that another node has set the keys first, which is as
                        // good.
                        Ok(()) | Err(Error::Rejected(MetaRejection::StaleKeys { .. })) => Ok(()),
                        Err(error) => Err(error.into()),
                    }
                }
            };

            let message = result
                .err()
                .map(|error| format!("{error:#}"))
                .unwrap_or_default();
            if message != last_warning && !message.is_empty() {
                tracing::warn!("{message}");
            }
            last_warning = message;

            tokio::select! {
                biased;
                () = tasks.stopping() => return,
                changed = state.changed() => if changed.is_err() { return },
                () = clock::next_beat(POLL_INTERVAL) => {}
            }
        }
    }

    /// Refreshes the certificate on a blocking thread, and reopens the links if that requires it.
    async fn refresh_and_renew_links(
        &self,
        secured: &SecuredLinks,
        keys: &ClusterSecrets,
        peers: &NodeLinks,
    ) -> anyhow::Result<()> {
        let keyring = self.clone();
        let secured = secured.clone();
        let keys = keys.clone();
        let refreshing = spawn_blocking(move || {
            let result = keyring.refresh_certificate(&secured, Some(&keys));
            if result.is_err() {
                secured.renewals().failed.fetch_add(1, Ordering::Relaxed);
            }
            result
        });
        let check = refreshing.await??;

        if check.renew_links {
            peers.renew();
        }
        match check.warning {
            Some(warning) => Err(anyhow::Error::msg(warning)),
            None => Ok(()),
        }
    }

    /// Runs `joining`, which ends when the node is in its cluster, and keeps the certificate valid
    /// meanwhile. The node may wait for longer than a certificate lasts, and its clock may be set.
    pub async fn refresh_while<T>(&self, peers: &NodeLinks, joining: impl Future<Output = T>) -> T {
        tokio::pin!(joining);
        loop {
            if let Ok(joined) = tokio::time::timeout(POLL_INTERVAL, &mut joining).await {
                return joined;
            }
            if let Some(secured) = peers.secured()
                && let Err(error) = self.refresh_certificate(&secured, None)
            {
                tracing::debug!("the certificate of this node is not replaced: {error:#}");
            }
        }
    }

    /// Replaces the certificate if the keys or its file have changed, or if it expires soon.
    /// `keys` is `None` before the node is in its cluster.
    fn refresh_certificate(
        &self,
        secured: &SecuredLinks,
        keys: Option<&ClusterSecrets>,
    ) -> anyhow::Result<KeyCheck> {
        let now = clock::wall();
        let version = keys.map_or(0, |keys| keys.version);
        let has_new_keys = version != *self.inner.version.borrow();
        let (dropped_tokens, is_old) = {
            let mut held = self.inner.held.lock();
            let dropped_tokens = held.has_latest_keys && keys.is_some() && !held.tokens.is_empty();
            if dropped_tokens {
                held.tokens = Vec::new();
            }
            // The distance in either direction, because the clock may have been set back.
            let age = now
                .saturating_since(held.issued_at)
                .max(held.issued_at.saturating_since(now));
            (
                dropped_tokens,
                age >= RENEW_AFTER && !self.uses_certificate_files(),
            )
        };

        let valid = keys.and_then(|keys| keys.token);
        if dropped_tokens
            && self
                .inner
                .config
                .token
                .is_some_and(|configured| valid.is_some_and(|valid| valid != configured))
        {
            tracing::warn!(
                "the join token in CALLBOARD_JOIN_TOKEN (or --join-token) is out of date, \
                 because the keys of the cluster were changed: remove it, or set it to what \
                 `callboard token` prints"
            );
        }

        if has_new_keys || dropped_tokens || is_old {
            if let Some(material) = self.adopt_keys(keys)? {
                secured.replace(material);
            }
            if has_new_keys {
                tracing::info!(version, "this node has the keys of the cluster");
            }
        }

        let Some(files) = &self.inner.config.files else {
            return Ok(KeyCheck {
                renew_links: has_new_keys,
                warning: None,
            });
        };
        let content = CertificateContent::read(files)?;
        let has_changed = self.inner.held.lock().content.as_ref() != Some(&content);
        let material = content.to_material(files)?;
        let expires_at = material.expires_at(now);
        if has_changed {
            secured.replace(material);
            self.inner.held.lock().content = Some(content);
            tracing::info!("the certificate of this node was read anew");
        }

        let warning = match expires_at.map(|expires_at| expires_at.saturating_since(now)) {
            None => {
                Some("others do not accept the certificate: it has ended, or is not of --tls-ca")
            }
            Some(remaining) if remaining < EXPIRY_WARNING_THRESHOLD => {
                Some("the certificate ends within the hour")
            }
            Some(_) => None,
        };
        let warning = warning.map(|warning| format!("{}: {warning}", files.certificate.display()));
        Ok(KeyCheck {
            renew_links: has_new_keys || has_changed,
            warning,
        })
    }

    /// Gives the cluster keys of this version and a new join token, and waits until this node
    /// uses them.
    pub async fn rotate(&self, meta: &MetaClient, version: u64) -> Result<(), Error> {
        self.propose_keys(meta, version, token::generate()).await?;
        tracing::info!(version, "the keys of the cluster are changed");

        let mut adopted = self.inner.version.subscribe();
        let adopted = tokio::time::timeout(
            ROTATION_TIMEOUT,
            adopted.wait_for(|adopted| *adopted >= version),
        )
        .await;
        // `wait_for` cannot fail: this node has the sender.
        adopted.map(drop).map_err(|_| Error::NotAdopted)
    }

    /// Gives the cluster keys of this version.
    async fn propose_keys(
        &self,
        meta: &MetaClient,
        version: u64,
        token: ClusterSecret,
    ) -> Result<(), Error> {
        let command = MetaCommand::SetKeys {
            version,
            current: token::generate(),
            token: (!self.uses_certificate_files()).then_some(token),
        };
        match meta.propose(command).await? {
            MetaResponse::Done => Ok(()),
            MetaResponse::Rejected(rejection) => Err(Error::Rejected(rejection)),
        }
    }
}

/// The result of checking the keys and the certificate.
struct KeyCheck {
    /// Whether links have to be opened again, with a new certificate.
    renew_links: bool,
    /// What is wrong with the certificate files.
    warning: Option<String>,
}

/// Why the keys are not changed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The links are not encrypted.
    #[error("the links of this cluster are open: it has no keys")]
    NotEncrypted,
    /// The nodes with these names are up, and are not known to have the current keys.
    #[error(
        "{0}: no answer, or without the last keys yet; another change would shut them out. Try \
         again in a moment, or see `callboard status` for a gateway that cannot renew"
    )]
    OutdatedNodes(String),
    /// The meta group has not responded.
    #[error(transparent)]
    NoLeader(#[from] meta::Error),
    /// The meta group has refused the keys, for example because another node has changed them
    /// first.
    #[error("the cluster refuses: {0}")]
    Rejected(MetaRejection),
    /// The change is committed, but this node has not taken it over within 10 seconds.
    #[error("the keys are changed, and this node does not have them yet: look again in a moment")]
    NotAdopted,
}

/// Returns the name of the node's app in certificates.
pub(crate) fn app_name(config: &Config) -> anyhow::Result<SpiffeId> {
    let domain =
        callboard_resources::trust_domain(&config.configurations, |name| std::env::var(name).ok())?;

    Ok(SpiffeId {
        trust_domain: domain.unwrap_or_else(|| DEFAULT_TRUST_DOMAIN.to_owned()),
        namespace: config.namespace.clone(),
        app_id: config.app_id.clone(),
    })
}

/// Reads the token in a file. Returns `None` if there is no file.
///
/// # Errors
///
/// The file cannot be read, or its text is not a token.
pub fn read_token(file: &Path) -> anyhow::Result<Option<ClusterSecret>> {
    match std::fs::read_to_string(file) {
        Ok(text) => Ok(Some(
            token::decode(&text).with_context(|| format!("read {}", file.display()))?,
        )),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("read {}", file.display())),
    }
}

#[cfg(test)]
mod tests;
