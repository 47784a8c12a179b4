//! The settings of mTLS between nodes, and the files of certificates.

use std::path::PathBuf;
use std::time::Duration;

use callboard_machine::meta::ClusterSecret;
use callboard_types::GatewayRole;

/// The settings for encrypted links. A cluster with encrypted links keeps them, even if they are
/// off here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MtlsConfig {
    /// `--enable-mtls`: if this node forms a cluster, its links are encrypted.
    pub enabled: bool,
    /// Whether `enabled` is set only because other machines can reach the node.
    pub is_implied: bool,
    /// `--join-token` or `CALLBOARD_JOIN_TOKEN`.
    pub token: Option<ClusterSecret>,
    /// `--tls-cert`, `--tls-key` and `--tls-ca`.
    pub files: Option<CertificateFiles>,
    /// `--mtls-permissive`: until the cluster has keys, this node also talks to nodes that do not
    /// encrypt.
    pub permissive: bool,
    /// How this node gets its certificate, if it is an enrolled gateway.
    pub enrolment: Option<EnrolmentConfig>,
    /// How this node enrols gateways, if it is a storage node.
    pub issuer: IssuerConfig,
}

impl MtlsConfig {
    /// Whether a setting of this node asks for encrypted links.
    pub fn is_wanted(&self) -> bool {
        self.enabled || self.has_credential()
    }

    /// Whether a setting gives this node a way to prove that it may join.
    pub fn has_credential(&self) -> bool {
        self.token.is_some() || self.files.is_some() || self.enrolment.is_some()
    }
}

/// The settings of a gateway that gets its certificate from a storage node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnrolmentConfig {
    /// The role that the gateway asks for.
    pub role: GatewayRole,
    /// The public key by which the gateway recognises its cluster before it shows its proof.
    pub authority: [u8; 32],
    /// What the gateway shows.
    pub proof: ProofSource,
}

/// Where a gateway has the proof of its identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProofSource {
    /// The secret in `--enrolment-token`.
    Token(ClusterSecret),
    /// `--service-account-token`: a file that the kubelet keeps up to date.
    ServiceAccountFile(PathBuf),
}

/// The settings with which a storage node enrols gateways.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuerConfig {
    /// `--enrol-pods`: the token of a pod's service account counts as a proof.
    pub enrols_pods: bool,
    /// `--enrol-audience`: the audience that the token of a pod must have.
    pub pod_audience: String,
    /// `--enrol-namespaces`: the namespaces whose pods may enrol as sidecars.
    pub pod_namespaces: Vec<String>,
    /// `--enrol-ingress-account`: the service account whose pods may enrol as an ingress, as
    /// `NAMESPACE/NAME`. They serve the apps in the storage node's own namespace.
    pub ingress_account: Option<String>,
    /// `--gateway-certificate-lifetime`. A gateway renews its certificate after half of it.
    pub lifetime: Duration,
}

impl Default for IssuerConfig {
    fn default() -> Self {
        Self {
            enrols_pods: false,
            pod_audience: String::new(),
            pod_namespaces: Vec::new(),
            ingress_account: None,
            // As in Dapr.
            lifetime: Duration::from_secs(24 * 60 * 60),
        }
    }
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
