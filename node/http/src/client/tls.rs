//! TLS for outgoing connections. The certificates of external endpoints are verified, those of apps are not.

use std::sync::{Arc, OnceLock};

use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error as RustlsError, RootCertStore, SignatureScheme};

/// The TLS settings of an external endpoint, as PEM text.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ClientTls {
    /// The only authorities to trust. `None`: those of the machine.
    pub root_ca: Option<String>,
    /// The client certificate, followed by the intermediate ones. It needs `private_key`.
    pub certificate: Option<String>,
    /// The key of the client certificate.
    pub private_key: Option<String>,
}

/// Why the TLS settings of an endpoint cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The field with this name has no certificate or no key.
    #[error("{0} is not valid PEM")]
    Pem(&'static str),
    /// Only one of the client certificate and its key is given.
    #[error("a client certificate needs both certificate and privateKey")]
    Incomplete,
    /// A certificate is malformed, or the key does not fit it.
    #[error("{0}")]
    Rustls(#[from] RustlsError),
}

/// Accepts any certificate. For apps, which run on the same machine. Dapr does not verify them either.
pub fn unverified() -> Arc<ClientConfig> {
    static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();
    CONFIG
        .get_or_init(|| {
            let provider = Arc::new(ring::default_provider());
            let config = builder(&provider)
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AcceptAny(provider)))
                .with_no_client_auth();
            Arc::new(config)
        })
        .clone()
}

/// Like [`unverified`], for apps that speak HTTP/2. gRPC servers expect the protocol in the handshake.
pub fn unverified_http2() -> Arc<ClientConfig> {
    let mut config = (*unverified()).clone();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config)
}

/// The same settings, with the client certificate, but it accepts any certificate of the server.
pub fn without_verification(config: &ClientConfig) -> Arc<ClientConfig> {
    let (mut config, provider) = (config.clone(), config.crypto_provider().clone());
    config.dangerous().set_certificate_verifier(Arc::new(AcceptAny(provider)));
    // A session that was not verified must not be resumed by a connection that verifies.
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

/// Verifies with the machine's trust store, or with built-in root certificates if it has none.
pub fn public() -> Arc<ClientConfig> {
    static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();
    CONFIG
        .get_or_init(|| {
            let provider = Arc::new(ring::default_provider());
            Arc::new(builder(&provider).with_root_certificates(public_roots()).with_no_client_auth())
        })
        .clone()
}

/// Like [`public`], for servers that speak HTTP/2.
pub fn public_http2() -> Arc<ClientConfig> {
    let mut config = (*public()).clone();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config)
}

/// Verifies with the endpoint's own root certificate if it has one, and uses its client certificate if it has one.
///
/// # Errors
///
/// A text is not PEM, the certificate or its key is missing, or the two do not fit together.
pub fn endpoint(tls: &ClientTls) -> Result<Arc<ClientConfig>, Error> {
    if *tls == ClientTls::default() {
        return Ok(public());
    }
    let roots = match &tls.root_ca {
        Some(pem) => {
            let mut roots = RootCertStore::empty();
            for certificate in certificates(pem, "rootCA")? {
                roots.add(certificate)?;
            }
            roots
        }
        None => public_roots(),
    };
    let provider = Arc::new(ring::default_provider());
    let builder = builder(&provider).with_root_certificates(roots);
    let config = match (&tls.certificate, &tls.private_key) {
        (Some(certificate), Some(key)) => {
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| Error::Pem("privateKey"))?;
            builder.with_client_auth_cert(certificates(certificate, "certificate")?, key)?
        }
        (None, None) => builder.with_no_client_auth(),
        (Some(_), None) | (None, Some(_)) => return Err(Error::Incomplete),
    };
    Ok(Arc::new(config))
}

fn certificates(pem: &str, field: &'static str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) | Err(_) => Err(Error::Pem(field)),
    }
}

fn public_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    roots
}

fn builder(
    provider: &Arc<CryptoProvider>,
) -> tokio_rustls::rustls::ConfigBuilder<ClientConfig, tokio_rustls::rustls::WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
    // This provider comes with rustls and always supports the default versions.
    builder.expect("ring supports TLS 1.2 and 1.3")
}

#[derive(Debug)]
struct AcceptAny(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAny {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, RustlsError> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        verify_tls12_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        verify_tls13_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
