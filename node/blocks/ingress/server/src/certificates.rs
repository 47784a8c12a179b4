//! The TLS certificates of the ingress port, by the host name that a client requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_ingress_core::environment::KeyPair;
use tokio_rustls::rustls::crypto::ring::sign;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;

use super::error::SourceProblem;

/// Certificates that are ready for use.
#[derive(Debug, Default)]
pub(crate) struct HostCertificates(BTreeMap<String, Arc<CertifiedKey>>);

impl HostCertificates {
    /// Parses the key pair of each host.
    ///
    /// # Errors
    ///
    /// A certificate and its key do not match, or are not valid PEM.
    pub(crate) fn new(pairs: &BTreeMap<String, KeyPair>) -> Result<Self, SourceProblem> {
        let mut hosts = BTreeMap::new();
        for (host, pair) in pairs {
            // A host has no certificate if this node is missing its named secret.
            let Some((chain, key)) = pair.texts() else {
                continue;
            };
            let key = parse_certified_key(chain, key)
                .map_err(|error| SourceProblem::new(format!("the certificate of {host}"), error))?;
            hosts.insert(host.to_ascii_lowercase(), Arc::new(key));
        }
        Ok(Self(hosts))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The certificate for the host, for `*.` and its domain, or for `*`.
    pub(crate) fn find(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let host = host.to_ascii_lowercase();
        let wildcard = host
            .split_once('.')
            .map(|(_, domain)| format!("*.{domain}"))
            .unwrap_or_default();
        [&*host, &*wildcard, "*"]
            .into_iter()
            .find_map(|name| self.0.get(name).cloned())
    }
}

fn parse_certified_key(chain: &str, key: &str) -> Result<CertifiedKey, Box<dyn std::error::Error>> {
    // The errors of the PEM reader may quote a line of the key, so they are replaced by fixed
    // texts.
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or("it is no certificate in PEM form")?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
        .map_err(|_| "its key is no private key in PEM form")?;

    let certified = CertifiedKey::new(chain, sign::any_supported_type(&key)?);
    certified.keys_match()?;
    Ok(certified)
}
