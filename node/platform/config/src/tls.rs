//! The settings of mTLS between nodes, and the files of certificates.

use std::path::PathBuf;

use callboard_machine::meta::ClusterSecret;

/// The settings for encrypted links. A cluster with encrypted links keeps them, even if they are
/// off here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MtlsConfig {
    /// `--enable-mtls`: if this node forms a cluster, its links are encrypted.
    pub enabled: bool,
    /// `--join-token` or `CALLBOARD_JOIN_TOKEN`.
    pub token: Option<ClusterSecret>,
    /// `--tls-cert`, `--tls-key` and `--tls-ca`.
    pub files: Option<CertificateFiles>,
    /// `--mtls-permissive`: until the cluster has keys, this node also talks to nodes that do not
    /// encrypt.
    pub permissive: bool,
}

/// The files of the certificate for links, if another system manages it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// This node's certificate, followed by the intermediate ones up to the authority.
    pub certificate: PathBuf,
    /// The private key of the certificate, in PEM form.
    pub key: PathBuf,
    /// The authorities whose certificates this node trusts.
    pub authority: PathBuf,
}

/// The files of a server's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerCertificate {
    /// The certificate, followed by the intermediate ones.
    pub chain: PathBuf,
    /// The private key of the certificate, in PEM form.
    pub key: PathBuf,
}
