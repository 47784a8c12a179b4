//! TLS for the links between nodes: version 1.3 only, certificates on both sides, and always the
//! current [`TlsMaterial`].
//!
//! The TLS configurations are made once and look up the material at each handshake. So code that
//! holds a configuration need not renew it. Sessions are never resumed: each connection is checked
//! against the current material.
//!
//! The dialling side checks the other certificate during the handshake, before it sends any data.
//! The dialled side completes the handshake with any certificate and checks it afterwards
//! ([`SecuredLinks::verify_client`]). So it can send the reason when it refuses.
//!
//! While a running cluster switches mTLS on, its nodes are *permissive*: they also talk to nodes
//! that do not encrypt.
//!
//! Source: RFC 8446 (TLS 1.3); the mode `PERMISSIVE` of Istio.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use callboard_base::clock;
use callboard_machine::limits::MAX_NODES;
use callboard_types::{GatewayIdentity, NodeId, ProofId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{ResolvesClientCert, Resumption};
use tokio_rustls::rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    ServerConfig, SignatureScheme,
};

use super::SpiffeId;
use super::gateway::CertifiedGateway;
use super::material::{CertificateRefusal, ConnectionEnd, TlsMaterial, provider};

/// How often a task that waits for an expiry reads the wall clock, which may be set meanwhile.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Encrypted links with certificates on both sides. Clones share the material.
#[derive(Debug, Clone)]
pub struct SecuredLinks {
    current: Arc<CurrentMaterial>,
    renewals: Arc<RenewalCounters>,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    /// The state of the switch to mTLS, or `None` if the links were never permissive.
    switching: Option<Arc<PermissiveLinks>>,
}

#[derive(Debug)]
struct PermissiveLinks {
    is_over: watch::Sender<bool>,
    /// The nodes to which the last link was made with TLS.
    encrypting: Mutex<BTreeSet<NodeId>>,
}

/// How often the certificate was replaced, and how often that has failed.
#[derive(Debug, Default)]
pub struct RenewalCounters {
    /// Replacements of the material since the start.
    pub done: AtomicU64,
    /// Attempts that left the old material in use. The code that renews counts them.
    pub failed: AtomicU64,
}

/// The current material and the revoked proofs, which each handshake looks up.
struct CurrentMaterial {
    material: watch::Sender<Arc<TlsMaterial>>,
    revoked: watch::Sender<BTreeSet<ProofId>>,
}

impl SecuredLinks {
    /// Creates configurations for both sides, which use `material` until it is replaced.
    pub fn new(material: TlsMaterial) -> Self {
        let current = Arc::new(CurrentMaterial {
            material: watch::Sender::new(Arc::new(material)),
            revoked: watch::Sender::default(),
        });

        // This is rustls' own provider, and it always supports TLS 1.3.
        let client =
            ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let client = client.expect("ring supports TLS 1.3").dangerous();
        let mut client = client
            .with_custom_certificate_verifier(current.clone())
            .with_client_cert_resolver(current.clone());
        client.resumption = Resumption::disabled();
        client.enable_sni = false;

        let server =
            ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let server = server
            .expect("ring supports TLS 1.3")
            .with_client_cert_verifier(current.clone());
        let mut server = server.with_cert_resolver(current.clone());
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        Self {
            current,
            renewals: Arc::default(),
            client: Arc::new(client),
            server: Arc::new(server),
            switching: None,
        }
    }

    /// Permits links with nodes that do not encrypt, until
    /// [`end_permissive`](Self::end_permissive).
    #[must_use]
    pub fn permissive(self) -> Self {
        let switching = PermissiveLinks {
            is_over: watch::Sender::new(false),
            encrypting: Mutex::default(),
        };
        Self {
            switching: Some(Arc::new(switching)),
            ..self
        }
    }

    /// Whether nodes that do not encrypt get a link.
    pub fn is_permissive(&self) -> bool {
        self.while_permissive().is_some()
    }

    /// Whether this process has begun as a permissive node. Other nodes may still be permissive,
    /// and dial without TLS.
    pub(crate) fn began_permissive(&self) -> bool {
        self.switching.is_some()
    }

    /// Demands TLS from now on, and closes the accepted connections without it. This cannot be
    /// undone.
    pub fn end_permissive(&self) {
        if let Some(switching) = self.while_permissive() {
            switching.is_over.send_replace(true);
        }
    }

    /// Whether connections to the node use TLS. While links are permissive, that is true only if
    /// the latest link to the node was encrypted.
    pub fn encrypts_to(&self, node: NodeId) -> bool {
        self.while_permissive()
            .is_none_or(|switching| switching.encrypting.lock().contains(&node))
    }

    /// Records whether the latest link to a node is encrypted.
    pub(crate) fn record_link(&self, node: NodeId, is_encrypted: bool) {
        let Some(switching) = self.while_permissive() else {
            return;
        };

        let mut encrypting = switching.encrypting.lock();
        // Bound the set: a node without data has a new id at each start, so former ids would pile
        // up.
        if encrypting.len() >= 2 * MAX_NODES {
            encrypting.clear();
        }

        if is_encrypted {
            encrypting.insert(node);
        } else {
            encrypting.remove(&node);
        }
    }

    /// Resolves when permissive mode has ended.
    pub(crate) async fn no_longer_permissive(&self) {
        if let Some(switching) = &self.switching {
            let mut is_over = switching.is_over.subscribe();
            // `wait_for` cannot fail: `self` holds the sender.
            drop(is_over.wait_for(|is_over| *is_over).await);
        }
    }

    fn while_permissive(&self) -> Option<&PermissiveLinks> {
        self.switching
            .as_deref()
            .filter(|switching| !*switching.is_over.borrow())
    }

    /// Replaces this node's certificate and the trusted authorities.
    pub fn replace(&self, material: TlsMaterial) {
        self.current.material.send_replace(Arc::new(material));
        self.renewals.done.fetch_add(1, Ordering::Relaxed);
    }

    /// Refuses the gateways that have enrolled with these proofs, and ends their connections.
    pub fn set_revoked(&self, proofs: BTreeSet<ProofId>) {
        self.current.revoked.send_if_modified(|revoked| {
            let differs = *revoked != proofs;
            *revoked = proofs;
            differs
        });
    }

    /// The counters for the metrics page.
    pub fn renewals(&self) -> &RenewalCounters {
        &self.renewals
    }

    /// The current certificate and trusted authorities.
    pub fn material(&self) -> Arc<TlsMaterial> {
        self.current.material()
    }

    /// The configuration for dialling a node. It verifies the other certificate in the handshake.
    pub fn client(&self) -> Arc<ClientConfig> {
        self.client.clone()
    }

    /// The configuration for accepting a node. It accepts any certificate: the caller must then
    /// call [`verify_client`](Self::verify_client).
    pub fn server(&self) -> Arc<ServerConfig> {
        self.server.clone()
    }

    /// The server name for each connection. Certificates name apps and not hosts, so it is not
    /// checked.
    pub fn server_name() -> ServerName<'static> {
        ServerName::try_from("callboard").expect("this is a valid DNS name")
    }

    /// Checks the certificates of a node that has dialled this one, and returns the app that they
    /// name.
    ///
    /// # Errors
    ///
    /// If the certificate is not accepted.
    pub fn verify_client(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> Result<Option<SpiffeId>, CertificateRefusal> {
        self.current.verify_peer(chain, ConnectionEnd::Dialling)
    }

    /// Returns the node and the identity in a verified chain, or `None` for a full member.
    pub fn certified_gateway(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> Option<(NodeId, Arc<GatewayIdentity>)> {
        CertifiedGateway::from_chain(chain).map(|gateway| (gateway.node, gateway.identity))
    }

    /// Resolves when a certificate that was accepted is revoked, or its authority is no longer
    /// trusted. Its connection must close at once.
    pub async fn until_distrusted(&self, chain: &[CertificateDer<'_>]) {
        let proof = CertifiedGateway::from_chain(chain).map(|gateway| gateway.identity.proof);
        let accepted_at = clock::wall();
        let is_unknown = |material: &Arc<TlsMaterial>| {
            let verified = material.verify_peer(chain, ConnectionEnd::Dialling, accepted_at);
            verified.is_err()
        };
        let is_revoked =
            |revoked: &BTreeSet<ProofId>| proof.is_some_and(|proof| revoked.contains(&proof));

        // `wait_for` cannot fail: `self` holds both senders.
        let mut materials = self.current.material.subscribe();
        let mut revocations = self.current.revoked.subscribe();
        tokio::select! {
            biased;
            _ = materials.wait_for(is_unknown) => {}
            _ = revocations.wait_for(is_revoked) => {}
        }
    }

    /// Resolves when the certificate of an enrolled gateway expires. Its connection may finish its
    /// requests, but must begin no others.
    ///
    /// Never resolves for a full member, which could issue itself a new certificate anyway.
    pub async fn until_expired(&self, chain: &[CertificateDer<'_>]) {
        until_expired(CertifiedGateway::from_chain(chain).as_ref()).await;
    }
}

/// Resolves when the certificate of `gateway` expires, and never for a full member.
pub(crate) async fn until_expired(gateway: Option<&CertifiedGateway>) {
    let Some(gateway) = gateway else {
        return std::future::pending().await;
    };

    while clock::wall() < gateway.expires_at {
        let remaining = gateway.expires_at.saturating_since(clock::wall());
        tokio::time::sleep(remaining.min(CLOCK_CHECK_INTERVAL)).await;
    }
}

impl CurrentMaterial {
    fn material(&self) -> Arc<TlsMaterial> {
        self.material.borrow().clone()
    }

    fn verify_peer(
        &self,
        chain: &[CertificateDer<'_>],
        end: ConnectionEnd,
    ) -> Result<Option<SpiffeId>, CertificateRefusal> {
        let app = self.material().verify_peer(chain, end, clock::wall())?;

        match CertifiedGateway::from_chain(chain) {
            Some(gateway) if self.revoked.borrow().contains(&gateway.identity.proof) => {
                Err(CertificateRefusal::Revoked)
            }
            Some(_) | None => Ok(app),
        }
    }
}

impl fmt::Debug for CurrentMaterial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Present(..)")
    }
}

impl ServerCertVerifier for CurrentMaterial {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain: Vec<_> = std::iter::once(end_entity)
            .chain(intermediates)
            .cloned()
            .collect();
        match self.verify_peer(&chain, ConnectionEnd::Dialled) {
            Ok(_) => Ok(ServerCertVerified::assertion()),
            Err(reason) => Err(Error::InvalidCertificate(CertificateError::Other(
                OtherError(Arc::new(reason)),
            ))),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(
            message,
            cert,
            dss,
            &provider().signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            cert,
            dss,
            &provider().signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}

impl ClientCertVerifier for CurrentMaterial {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // rustls still checks that the other side has the key. `verify_client` checks the
        // certificate right after the handshake.
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(
            message,
            cert,
            dss,
            &provider().signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            cert,
            dss,
            &provider().signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}

impl ResolvesServerCert for CurrentMaterial {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.material().certified_key.clone())
    }
}

impl ResolvesClientCert for CurrentMaterial {
    fn resolve(&self, _roots: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.material().certified_key.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
