//! The cryptography of all TLS connections.

use tokio_rustls::rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// Returns the cipher suites, key exchanges and signature algorithms of the library `ring`.
///
/// A client proposes X25519, as browsers do. rustls would begin with P-384, which costs each side
/// about 10 million instructions. That counts when all gateways of a node reconnect.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but it also does all our other cryptography"
)]
pub fn provider() -> CryptoProvider {
    CryptoProvider {
        kx_groups: vec![X25519, SECP256R1, SECP384R1],
        ..ring::default_provider()
    }
}
