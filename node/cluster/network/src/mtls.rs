//! Certificates for the links between nodes. They prove that a node is a member of the cluster, and
//! name its app.
//!
//! **Secrets.** The cluster has a secret in its meta group. Every node that has a secret derives
//! the same certificate *authority* from it ([`authority`]) and issues its own certificate. So
//! there is no certificate server, and a certificate that expires while its node is down is simply
//! issued again. The key for gossip is derived from the same secret.
//!
//! **Join tokens** are secrets, too ([`token`]). A new node has only a token, so its certificate is
//! from the token's authority. Members accept that authority, and it has also signed the members'
//! own authority. So both sides can verify each other before they exchange any data, and the token
//! itself is never sent. Nodes that start together have no cluster yet and use the token alone.
//!
//! **A key ring** is the list of secrets that a node has, best first. The node's own certificate is
//! from the first one's authority, and it accepts certificates of all of them ([`TlsMaterial`]).
//! The other authorities have signed the first one. This makes it possible to change keys while
//! some nodes are away.
//!
//! **Enrolled gateways** have no secret. A storage node signs their certificates, which last a day
//! and say that their nodes are not full members ([`gateway`]).
//!
//! **Certificates from other systems** are read from files, and read again when the files change
//! ([`files`]).
//!
//! Each certificate names its node's app ([`SpiffeId`]). There are no host names in it, because
//! they change. The certificates of enrolled gateways can be revoked. Those of full members cannot,
//! because a member would issue itself another one. Access rules are not part of this module.

pub mod authority;
pub mod files;
pub mod gateway;
mod material;
mod spiffe;
mod tls;
pub mod token;

pub use authority::AuthorityKey;
pub use gateway::CertifiedGateway;
pub use material::{CertificateRefusal, TlsMaterial};
pub use spiffe::SpiffeId;
pub(crate) use tls::until_expired;
pub use tls::{RenewalCounters, SecuredLinks};

/// Why this node has no certificate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file cannot be read.
    #[error("read {path}: {why}", path = .path.display())]
    Read {
        /// The file.
        path: std::path::PathBuf,
        /// The error of the system.
        why: std::io::Error,
    },
    /// A file has no certificate or no key.
    #[error("{path}: {why}", path = .path.display())]
    Content {
        /// The file.
        path: std::path::PathBuf,
        /// What is missing in it.
        why: String,
    },
    /// No certificate could be issued, for example because the ring has no secret.
    #[error("could not make a certificate: {0}")]
    Issuance(#[from] rcgen::Error),
    /// The name of a gateway cannot be written into a certificate.
    #[error("the trust domain, the namespace or the app id is empty or too long")]
    InvalidName,
    /// A certificate is malformed, or its key does not fit it.
    #[error("could not use a certificate: {0}")]
    Unusable(#[from] tokio_rustls::rustls::Error),
}
