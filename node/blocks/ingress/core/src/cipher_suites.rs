//! Restricts cipher suites by configured lists of TLS protocols and ciphers.
//!
//! Each cipher suite belongs to one version, so both lists only exclude suites. As in Java, a list
//! of ciphers without a suite of TLS 1.3 excludes that version. No list adds an older version or a
//! weaker suite.

/// The suites that the node has: version, and the number and name in the registry of IANA.
const SUITES: [(&str, u16, &str); 9] = [
    ("TLSv1.3", 0x1301, "TLS_AES_128_GCM_SHA256"),
    ("TLSv1.3", 0x1302, "TLS_AES_256_GCM_SHA384"),
    ("TLSv1.3", 0x1303, "TLS_CHACHA20_POLY1305_SHA256"),
    ("TLSv1.2", 0xc02b, "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"),
    ("TLSv1.2", 0xc02c, "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"),
    (
        "TLSv1.2",
        0xcca9,
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    ),
    ("TLSv1.2", 0xc02f, "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"),
    ("TLSv1.2", 0xc030, "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"),
    (
        "TLSv1.2",
        0xcca8,
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
    ),
];
/// A description of the supported suites, for error messages.
pub(crate) const SUPPORTED: &str =
    "the node has TLSv1.3, and TLSv1.2 with ECDHE and AES-GCM or ChaCha20";

/// The cipher suites that a connection may not use. The default excludes none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct ExcludedSuites([bool; SUITES.len()]);

impl ExcludedSuites {
    /// Excludes the suites that a list of protocols or of ciphers does not name. An empty list
    /// allows all, and so does the protocol `TLS`.
    pub(crate) fn from_allowed(allowed: &[impl AsRef<str>]) -> Self {
        let is_named = |name: &str| {
            allowed
                .iter()
                .any(|entry| entry.as_ref().eq_ignore_ascii_case(name))
        };
        Self(SUITES.map(|(version, _, name)| {
            !allowed.is_empty() && !["TLS", version, name].into_iter().any(is_named)
        }))
    }

    pub(crate) fn union(self, other: Self) -> Self {
        Self(std::array::from_fn(|index| self.0[index] || other.0[index]))
    }

    /// Whether no suite is left for a connection.
    pub(crate) fn excludes_all(self) -> bool {
        !self.0.contains(&false)
    }

    /// Returns the IANA numbers of the excluded suites.
    pub fn numbers(self) -> Vec<u16> {
        SUITES
            .iter()
            .zip(self.0)
            .filter_map(|((_, number, _), is_excluded)| is_excluded.then_some(*number))
            .collect()
    }
}
