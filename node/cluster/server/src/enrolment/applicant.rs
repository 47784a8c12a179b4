//! The gateway's side of an enrolment: keeps its key, gets a certificate, and renews it.
//!
//! The key and the certificate are in the data directory. So a gateway restarts while no storage
//! node can check its proof, for example during an outage of the Kubernetes API.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use callboard_base::clock;
use callboard_base::problems::{Problem, kinds};
use callboard_base::tasks::Tasks;
use callboard_config::{Config, EnrolmentConfig, ProofSource};
use callboard_machine::meta::{ClusterSecret, MetaState, StoredRole};
use callboard_network::meta::MetaClient;
use callboard_network::mtls::gateway::{GatewayKey, sha256};
use callboard_network::mtls::{AuthorityKey, SecuredLinks, SpiffeId, token};
use callboard_network::peer::{EnrolmentFailure, NodeLinks, request_certificate};
use callboard_os::small_files::write_secret;
use callboard_proto::peer::enrol_request::Proof;
use callboard_proto::peer::{EnrolRequest, GatewayCertificate};
use callboard_types::{Backoff, NodeId, Timestamp};
use callboard_util::human;
use parking_lot::Mutex;
use prost::Message;
use rand::seq::SliceRandom;
use tokio::task::spawn_blocking;

use crate::address::resolve_all;
use crate::disk::STORE;

/// The file with the secret from which the gateway's key is derived.
const KEY_FILE: &str = "gateway-key";
/// The file with the gateway's latest certificate.
const CERTIFICATE_FILE: &str = "gateway-certificate";
/// The backoff between two rounds of requests.
const MIN_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// For how long a starting gateway repeats a refused proof. A storage node may not have got a new
/// token yet.
const REFUSAL_GRACE: Duration = Duration::from_secs(3);
/// How often the gateway reads the wall clock while it waits for the next renewal.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// From this long before an enrolment token expires, the status shows a problem.
const TOKEN_EXPIRY_WARNING: Duration = Duration::from_hours(14 * 24);

/// Keeps an enrolled gateway's certificate valid. Clones share it.
#[derive(Clone)]
pub(crate) struct CertificateApplicant(Arc<ApplicantInner>);

struct ApplicantInner {
    key: GatewayKey,
    app: SpiffeId,
    config: EnrolmentConfig,
    /// The addresses of `--join`.
    seeds: Vec<String>,
    file: PathBuf,
    secured: SecuredLinks,
    /// The certificate that `secured` uses. `None` before the first enrolment.
    held: Mutex<Option<HeldCertificate>>,
}

/// A certificate, as its file has it.
#[derive(Clone, PartialEq, Message)]
struct HeldCertificate {
    /// The hash of the settings with which it was requested. Other settings need another one.
    #[prost(bytes = "vec", tag = "1")]
    settings_hash: Vec<u8>,
    /// When it was requested, in microseconds since 1970 by the gateway's own clock.
    #[prost(int64, tag = "2")]
    requested_at: i64,
    #[prost(message, required, tag = "3")]
    certificate: GatewayCertificate,
}

impl HeldCertificate {
    fn lifetime(&self) -> Duration {
        Duration::from_millis(self.certificate.lifetime_ms)
    }

    fn renews_at(&self) -> Timestamp {
        Timestamp(self.requested_at).saturating_add(self.lifetime() / 2)
    }

    fn expires_at(&self) -> Timestamp {
        Timestamp(self.requested_at).saturating_add(self.lifetime())
    }

    /// Whether it is time for a new one. That is also true if the clock was set back.
    fn is_due(&self, now: Timestamp, keys_version: u64) -> bool {
        let is_fresh = (Timestamp(self.requested_at)..self.renews_at()).contains(&now);
        !is_fresh || self.certificate.keys_version < keys_version
    }
}

impl CertificateApplicant {
    /// Reads or makes the gateway's key in `dir`, and reads its last certificate.
    ///
    /// # Errors
    ///
    /// The directory is that of a full member, or cannot be used.
    pub fn open(
        config: &Config,
        enrolment: &EnrolmentConfig,
        app: SpiffeId,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        let key = GatewayKey::from_secret(&own_secret(dir)?)?;
        let material = key.unenrolled_material(AuthorityKey(enrolment.authority))?;
        let inner = ApplicantInner {
            key,
            app,
            config: enrolment.clone(),
            seeds: config.join.clone(),
            file: dir.join(CERTIFICATE_FILE),
            secured: SecuredLinks::new(material),
            held: Mutex::default(),
        };

        // A certificate that is missing or cannot be used is simply requested again.
        let stored = std::fs::read(&inner.file).ok();
        let stored = stored.and_then(|bytes| HeldCertificate::decode(&*bytes).ok());
        if let Some(stored) = stored.filter(|stored| stored.settings_hash == inner.settings_hash())
        {
            let _ = inner.adopt(stored);
        }
        Ok(Self(Arc::new(inner)))
    }

    /// Returns the node id, which is derived from the key.
    pub fn node(&self) -> NodeId {
        self.0.key.node()
    }

    /// Returns the TLS settings of the links. They always have the latest certificate.
    pub fn secured(&self) -> SecuredLinks {
        self.0.secured.clone()
    }

    /// Waits until the gateway has a valid certificate. `state` is its copy of the meta state.
    ///
    /// # Errors
    ///
    /// The cluster refuses the proof.
    pub async fn enrol(&self, state: &MetaState, tasks: &Tasks) -> anyhow::Result<()> {
        let started = clock::monotonic();
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        let mut last_warning = None;

        while self.remaining_validity().is_zero() {
            let Err(failure) = self.renew(state, tasks).await else {
                break;
            };
            let has_waited = clock::monotonic().saturating_since(started) >= REFUSAL_GRACE;
            if has_waited && matches!(failure, EnrolmentFailure::Refused(_)) {
                anyhow::bail!("this gateway cannot enrol: {failure}");
            }

            if has_waited && last_warning.as_ref() != Some(&failure) {
                tracing::warn!(why = %failure, "this gateway has no certificate yet; asking again");
                last_warning = Some(failure);
            }
            tokio::time::sleep(backoff.next_delay().min(REFUSAL_GRACE)).await;
        }
        Ok(())
    }

    /// Renews the certificate whenever it is due.
    pub async fn keep_renewed(
        &self,
        meta: &MetaClient,
        peers: &NodeLinks,
        tasks: &Tasks,
    ) -> Infallible {
        let mut changes = meta.watch();
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        let mut failure = None;

        loop {
            let state = changes.borrow_and_update().clone();
            let keys_version = state.keys.as_ref().map_or(0, |keys| keys.version);
            let held = self.0.held.lock().clone().unwrap_or_default();
            tasks.problems().set(
                kinds::CERTIFICATE_EXPIRING,
                self.problem(&held, failure.take()),
            );

            let now = clock::wall();
            if !held.is_due(now, keys_version) {
                backoff.reset();
                let wait = held
                    .renews_at()
                    .saturating_since(now)
                    .min(CLOCK_CHECK_INTERVAL);
                let _ = tokio::time::timeout(wait, changes.changed()).await;
                continue;
            }

            match self.renew(&state, tasks).await {
                Ok(()) => peers.renew(),
                Err(error) => {
                    self.0
                        .secured
                        .renewals()
                        .failed
                        .fetch_add(1, Ordering::Relaxed);
                    failure = Some(error);
                }
            }
            // Wait after a success too: the storage node may not have had the latest keys.
            tokio::time::sleep(
                backoff
                    .next_delay()
                    .min(MIN_BACKOFF.max(held.lifetime() / 20)),
            )
            .await;
        }
    }

    fn remaining_validity(&self) -> Duration {
        let expires_at = self.0.held.lock().as_ref().map(HeldCertificate::expires_at);
        expires_at.map_or(Duration::ZERO, |end| end.saturating_since(clock::wall()))
    }

    /// Returns what an operator must know so that the gateway stays in the cluster.
    fn problem(
        &self,
        held: &HeldCertificate,
        failure: Option<EnrolmentFailure>,
    ) -> Option<Problem> {
        let SpiffeId {
            namespace, app_id, ..
        } = &self.0.app;
        if let Some(failure) = failure {
            let remaining = human::seconds(self.remaining_validity().as_secs());
            return Some(Problem::new(
                kinds::CERTIFICATE_EXPIRING,
                format!(
                    "a gateway of {namespace}/{app_id} cannot renew its certificate: {failure}"
                ),
                format!("it loses its links in {remaining}: see `callboard help enrolment`"),
            ));
        }

        let expires_at = Timestamp(held.certificate.proof_expires_at?);
        let remaining = expires_at.saturating_since(clock::wall());
        (remaining < TOKEN_EXPIRY_WARNING).then(|| {
            let remaining = human::seconds(remaining.as_secs());
            Problem::new(
                kinds::CERTIFICATE_EXPIRING,
                format!("the enrolment token of {namespace}/{app_id} expires in {remaining}"),
                format!(
                    "restart its gateways with a new one: `callboard token --app {app_id} \
                     --namespace {namespace}`"
                ),
            )
        })
    }

    /// Asks one storage node after another for a certificate, until one signs.
    async fn renew(&self, state: &MetaState, tasks: &Tasks) -> Result<(), EnrolmentFailure> {
        let inner = self.0.clone();
        let request = spawn_blocking(move || inner.request()).await;
        let request = request.map_err(anyhow::Error::new).flatten();
        let request = request.map_err(|error| EnrolmentFailure::Refused(format!("{error:#}")))?;

        let mut failure = EnrolmentFailure::Unavailable("--join names no node".to_owned());
        for address in self.storage_addresses(state).await {
            let requested_at = clock::wall();
            let result =
                request_certificate(&address, &self.0.secured, request.clone(), tasks).await;

            // A refusal says more than a node that is down.
            failure = match (result, failure) {
                (Ok(certificate), _) => return self.store(requested_at, certificate).await,
                (Err(EnrolmentFailure::Refused(reason)), _) => {
                    EnrolmentFailure::Refused(format!("{address}: {reason}"))
                }
                (Err(_), refusal @ EnrolmentFailure::Refused(_)) => refusal,
                (Err(error), _) => EnrolmentFailure::Unavailable(format!("{address}: {error}")),
            };
        }
        Err(failure)
    }

    /// Returns the addresses of `--join` and of the registered storage nodes, in random order.
    async fn storage_addresses(&self, state: &MetaState) -> Vec<String> {
        let registered = state
            .nodes
            .values()
            .filter(|record| record.role == StoredRole::Storage);
        let mut names = self.0.seeds.clone();
        names.extend(registered.map(|record| record.address.clone()));

        let mut addresses = resolve_all(&names).await;
        addresses.sort_unstable();
        addresses.dedup();
        addresses.shuffle(&mut rand::rng());
        addresses
    }

    /// Uses a new certificate, and writes it to disk for the next start.
    async fn store(
        &self,
        requested_at: Timestamp,
        certificate: GatewayCertificate,
    ) -> Result<(), EnrolmentFailure> {
        let held = HeldCertificate {
            settings_hash: self.0.settings_hash(),
            requested_at: requested_at.as_micros(),
            certificate,
        };
        let content = held.encode_to_vec();
        self.0
            .adopt(held)
            .map_err(|error| EnrolmentFailure::Unavailable(error.to_string()))?;
        tracing::debug!("this gateway has a new certificate");

        let file = self.0.file.clone();
        if let Ok(Err(error)) = spawn_blocking(move || write_secret(&file, &content)).await {
            tracing::warn!(%error, "the certificate is not stored: the next start needs a new one");
        }
        Ok(())
    }
}

impl ApplicantInner {
    fn adopt(&self, held: HeldCertificate) -> Result<(), callboard_network::mtls::Error> {
        self.secured.replace(self.key.material(&held.certificate)?);
        *self.held.lock() = Some(held);
        Ok(())
    }

    /// Builds a request. The token of a pod is read each time, because the kubelet replaces it.
    fn request(&self) -> anyhow::Result<EnrolRequest> {
        let proof = match &self.config.proof {
            ProofSource::Token(secret) => Proof::EnrolmentToken(Bytes::copy_from_slice(&secret.0)),
            ProofSource::ServiceAccountFile(file) => {
                let token = std::fs::read_to_string(file)
                    .with_context(|| format!("read {}", file.display()))?;
                Proof::ServiceAccountToken(token.trim().to_owned())
            }
        };

        Ok(EnrolRequest {
            public_key: self.key.public_key(),
            role: self.config.role.name().to_owned(),
            namespace: self.app.namespace.clone(),
            app_id: self.app.app_id.clone(),
            trust_domain: self.app.trust_domain.clone(),
            proof: Some(proof),
        })
    }

    fn settings_hash(&self) -> Vec<u8> {
        let name = format!("{} {}", self.config.role, self.app);
        let token: &[u8] = match &self.config.proof {
            ProofSource::Token(secret) => &secret.0,
            ProofSource::ServiceAccountFile(_) => &[],
        };
        sha256(&[name.as_bytes(), &self.config.authority, token].concat()).to_vec()
    }
}

/// Reads the secret of the gateway's key, or makes one. Like any node, a gateway without its store
/// gets a new id, and so a new key.
fn own_secret(dir: &Path) -> anyhow::Result<ClusterSecret> {
    let file = dir.join(KEY_FILE);
    if !callboard_storage::is_initialized(&dir.join(STORE)) {
        let secret = token::generate();
        write_secret(&file, &secret.0).with_context(|| format!("write {}", file.display()))?;
        return Ok(secret);
    }

    match std::fs::read(&file) {
        Ok(bytes) => bytes.try_into().ok().map(ClusterSecret).with_context(|| {
            format!(
                "{} holds no key: give this gateway an empty data directory",
                file.display()
            )
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => anyhow::bail!(
            "{} is the data directory of a full member, and may hold the cluster's keys and data: \
             an enrolled gateway needs an empty one",
            dir.display()
        ),
        Err(error) => Err(error).with_context(|| format!("read {}", file.display())),
    }
}

/// Refuses the data directory of an enrolled gateway for a full member: it has none of the keys.
pub(crate) fn ensure_not_enrolled(dir: &Path) -> anyhow::Result<()> {
    anyhow::ensure!(
        !dir.join(KEY_FILE).exists(),
        "{} is the data directory of an enrolled gateway: give CALLBOARD_ENROLMENT_TOKEN again, or \
         use an empty directory",
        dir.display()
    );
    Ok(())
}
