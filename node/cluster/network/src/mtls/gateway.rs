//! The certificates of enrolled gateways: how a storage node issues one, how the gateway uses it,
//! and what other nodes read from it.
//!
//! The cluster's own authority signs them. Their SPIFFE name continues that of the app with the
//! role, the node and the proof, which tells them from the certificates of full members:
//!
//! ```text
//! spiffe://public/ns/prod/bank/sidecar/8f3a0c52d1e9b774/41c07be5a2d6f913
//! ```
//!
//! The node id is a hash of the gateway's public key. So a gateway cannot ask for the id of another
//! node, and the issuer needs no record of the ids that it has certified.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_machine::meta::{ClusterSecret, ClusterSecrets};
use callboard_proto::peer::GatewayCertificate;
use callboard_types::{GatewayIdentity, NodeId, ProofId, Timestamp};
use rcgen::{CertificateParams, KeyPair, PublicKeyData};
use ring::digest::{SHA256, digest};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use webpki::EndEntityCert;

use super::authority::{AuthorityKey, CertificateAuthority, Ed25519PublicKey, key_pair};
use super::material::{TlsMaterial, last_valid_time};
use super::{Error, SpiffeId};

/// What the certificate of an enrolled gateway says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertifiedGateway {
    /// The only node id that it may use.
    pub node: NodeId,
    /// Its role, app and proof.
    pub identity: Arc<GatewayIdentity>,
    /// The first moment at which the certificate is not valid.
    pub expires_at: Timestamp,
}

impl CertifiedGateway {
    /// Reads the first certificate of a chain that has been verified. Returns `None` if it is that
    /// of a full member.
    pub fn from_chain(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let certificate = EndEntityCert::try_from(chain.first()?).ok()?;
        let name = certificate.valid_uri_names().find_map(GatewayName::parse)?;

        Some(Self {
            node: name.node,
            identity: Arc::new(name.identity),
            expires_at: last_valid_time(&certificate).saturating_add(Duration::from_secs(1)),
        })
    }
}

/// The SPIFFE name of an enrolled gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GatewayName {
    trust_domain: String,
    node: NodeId,
    identity: GatewayIdentity,
}

impl GatewayName {
    /// Parses a SPIFFE URI. Returns `None` if it does not name a gateway.
    pub fn parse(uri: &str) -> Option<Self> {
        let mut parts = uri.rsplitn(4, '/');
        let proof = parts.next()?.parse().ok()?;
        let node = parts.next()?.parse().ok()?;
        let role = parts.next()?.parse().ok()?;
        let app = SpiffeId::parse(parts.next()?)?;

        Some(Self {
            trust_domain: app.trust_domain,
            node,
            identity: GatewayIdentity {
                role,
                namespace: app.namespace,
                app_id: app.app_id,
                proof,
            },
        })
    }

    /// Returns the name of its app, which access lists compare.
    pub fn app(&self) -> SpiffeId {
        SpiffeId {
            trust_domain: self.trust_domain.clone(),
            namespace: self.identity.namespace.clone(),
            app_id: self.identity.app_id.clone(),
        }
    }
}

impl fmt::Display for GatewayName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GatewayIdentity { role, proof, .. } = &self.identity;
        write!(f, "{}/{role}/{}/{proof}", self.app(), self.node)
    }
}

/// A certificate that a storage node is about to issue, after it has checked the proof.
#[derive(Debug)]
pub struct CertificateOrder {
    /// The gateway's Ed25519 key.
    pub public_key: [u8; 32],
    /// The trust domain of its app.
    pub trust_domain: String,
    /// What the gateway has proven.
    pub identity: GatewayIdentity,
    /// How long the certificate is valid.
    pub lifetime: Duration,
}

impl CertificateOrder {
    /// Returns the node id that the certificate names.
    pub fn node(&self) -> NodeId {
        NodeId(short_hash(&self.public_key))
    }

    /// Signs the certificate with the cluster's current secret.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidName`] if a name is empty or too long.
    pub fn sign(&self, keys: &ClusterSecrets, now: Timestamp) -> Result<GatewayCertificate, Error> {
        let name = GatewayName {
            trust_domain: self.trust_domain.clone(),
            node: self.node(),
            identity: self.identity.clone(),
        };
        // A certificate whose name cannot be read would pass for that of a full member.
        let uri = name.to_string();
        if GatewayName::parse(&uri) != Some(name) {
            return Err(Error::InvalidName);
        }

        let issuer = CertificateAuthority::from_secret(&keys.current)?;
        let public_key = Ed25519PublicKey(self.public_key);
        let mut chain = vec![issuer.certify(&public_key, uri, now, self.lifetime)?];
        let mut authorities = vec![issuer.public_key()];
        for secret in keys.previous.iter().chain(&keys.token) {
            let other = CertificateAuthority::from_secret(secret)?;
            chain.push(other.cross_sign(&issuer)?);
            authorities.push(other.public_key());
        }

        Ok(GatewayCertificate {
            chain: chain
                .iter()
                .map(|der| Bytes::copy_from_slice(der))
                .collect(),
            authorities: authorities
                .iter()
                .map(|key| Bytes::copy_from_slice(&key.0))
                .collect(),
            lifetime_ms: u64::try_from(self.lifetime.as_millis()).unwrap_or(u64::MAX),
            keys_version: keys.version,
            proof_expires_at: None,
        })
    }
}

/// The private key of an enrolled gateway. It never leaves its node.
pub struct GatewayKey(KeyPair);

impl GatewayKey {
    /// Derives the key from a random secret of the gateway's own.
    ///
    /// # Errors
    ///
    /// None in practice: any 32 bytes are an Ed25519 key.
    pub fn from_secret(secret: &ClusterSecret) -> Result<Self, Error> {
        Ok(Self(key_pair(secret, "callboard gateway")?))
    }

    /// Returns the id of the node that has this key.
    pub fn node(&self) -> NodeId {
        NodeId(short_hash(self.0.der_bytes()))
    }

    /// Returns the 32 bytes of the public key.
    pub fn public_key(&self) -> Bytes {
        Bytes::copy_from_slice(self.0.der_bytes())
    }

    /// Returns the material for the first enrolment. It trusts `authority`, and has a certificate
    /// that no other node accepts.
    ///
    /// # Errors
    ///
    /// None in practice: see [`Self::from_secret`].
    pub fn unenrolled_material(&self, authority: AuthorityKey) -> Result<TlsMaterial, Error> {
        let certificate = CertificateParams::default().self_signed(&self.0)?;
        let chain = vec![certificate.der().clone()];
        Ok(TlsMaterial::new(
            chain,
            self.private_key(),
            &[authority.anchor()?],
        )?)
    }

    /// Returns the material for the links of the gateway that has got `certificate`.
    ///
    /// # Errors
    ///
    /// The certificate is malformed, or is for a different key.
    pub fn material(&self, certificate: &GatewayCertificate) -> Result<TlsMaterial, Error> {
        let chain = certificate.chain.iter().map(|der| der.to_vec().into());
        let anchors = certificate.authorities.iter().map(|key| {
            let key = key[..]
                .try_into()
                .map_err(|_| rcgen::Error::CouldNotParseKeyPair)?;
            AuthorityKey(key).anchor()
        });

        let anchors = anchors.collect::<Result<Vec<_>, _>>()?;
        let mut material = TlsMaterial::new(chain.collect(), self.private_key(), &anchors)?;
        material.signed_by_version = Some(certificate.keys_version);
        Ok(material)
    }

    fn private_key(&self) -> PrivateKeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.0.serialize_der()).into()
    }
}

/// Returns the id of a proof, from the secret of an enrolment token or the UID of a pod.
pub fn proof_id(proof: &[u8]) -> ProofId {
    ProofId(short_hash(proof))
}

/// Returns the SHA-256 of `bytes` (FIPS 180-4).
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}

fn short_hash(bytes: &[u8]) -> u64 {
    let mut first = [0; 8];
    first.copy_from_slice(&sha256(bytes)[..8]);
    u64::from_be_bytes(first)
}

#[cfg(test)]
mod tests;
