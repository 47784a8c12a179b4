//! The certificate authority that is derived from a secret. Every node derives the same one.
//!
//! Its key comes from the secret and its name from the key. So two nodes with the same secret trust
//! each other without any earlier contact.
//!
//! A key is the HMAC-SHA256 (RFC 2104) of its purpose under the secret. The secret is random, so it
//! needs no extraction step as in HKDF (RFC 5869, section 3.3).

use callboard_machine::meta::ClusterSecret;
use callboard_types::Timestamp;
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, Error, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, PublicKeyData, SanType, date_time_ymd,
};
use ring::digest::{SHA256, digest};
use ring::hmac;
use time::OffsetDateTime;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use super::SpiffeId;

/// A certificate is valid from this many seconds before it is issued, because some clocks are
/// behind.
const BACKDATE_SECS: i64 = DAY_SECS;
/// A certificate expires this many seconds after it is issued.
const LIFETIME_SECS: i64 = 3 * DAY_SECS;
const DAY_SECS: i64 = 24 * 60 * 60;

/// The bytes before the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20,
];
/// First and last year of an authority's validity. It does not expire in practice: keys are changed
/// instead.
const VALIDITY_YEARS: (i32, i32) = (2000, 2099);

pub(crate) struct CertificateAuthority {
    params: CertificateParams,
    key: KeyPair,
}

/// Derives a key for one purpose. It reveals nothing about the secret or about keys for other
/// purposes.
pub fn derive_key(secret: &ClusterSecret, purpose: &str) -> [u8; 32] {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &secret.0);
    let mut bytes = [0; 32];
    bytes.copy_from_slice(hmac::sign(&key, purpose.as_bytes()).as_ref());
    bytes
}

impl CertificateAuthority {
    /// Derives the authority from a secret. Any 32 bytes are a valid Ed25519 key, so every secret
    /// works.
    pub fn from_secret(secret: &ClusterSecret) -> Result<Self, Error> {
        let pkcs8 = [
            &PKCS8_PREFIX[..],
            &derive_key(secret, "callboard authority"),
        ]
        .concat();
        let key =
            KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(pkcs8), &PKCS_ED25519)?;
        let fingerprint = hex::encode(&digest(&SHA256, key.der_bytes()).as_ref()[..8]);

        let mut params = CertificateParams::default();
        params.distinguished_name = common_name(&format!("callboard {fingerprint}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let (first_year, last_year) = VALIDITY_YEARS;
        params.not_before = date_time_ymd(first_year, 1, 1);
        params.not_after = date_time_ymd(last_year, 1, 1);
        Ok(Self { params, key })
    }

    /// Creates the authority's self-signed certificate.
    pub fn certificate(&self) -> Result<CertificateDer<'static>, Error> {
        Ok(self.params.self_signed(&self.key)?.der().clone())
    }

    /// Signs another authority's certificate with this one.
    pub fn cross_sign(
        &self,
        other: &CertificateAuthority,
    ) -> Result<CertificateDer<'static>, Error> {
        Ok(other
            .params
            .signed_by(&other.key, &self.issuer())?
            .der()
            .clone())
    }

    /// Issues a certificate for an app's node, and its key.
    pub fn issue(
        &self,
        name: &SpiffeId,
        now: Timestamp,
    ) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), Error> {
        let key = KeyPair::generate_for(&PKCS_ED25519)?;

        let mut params = CertificateParams::default();
        params.distinguished_name = common_name("callboard node");
        params.subject_alt_names = vec![SanType::URI(Ia5String::try_from(name.to_string())?)];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.not_before = offset_date(now, -BACKDATE_SECS);
        params.not_after = offset_date(now, LIFETIME_SECS);

        let certificate = params.signed_by(&key, &self.issuer())?;
        Ok((
            certificate.der().clone(),
            PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
        ))
    }

    fn issuer(&self) -> Issuer<'_, &KeyPair> {
        Issuer::from_params(&self.params, &self.key)
    }
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished_name = DistinguishedName::new();
    distinguished_name.push(DnType::CommonName, name);
    distinguished_name
}

fn offset_date(now: Timestamp, seconds: i64) -> OffsetDateTime {
    // If the clock is so wrong that the date cannot be written, no certificate would be valid
    // anyway.
    OffsetDateTime::from_unix_timestamp(now.as_micros() / 1_000_000 + seconds)
        .unwrap_or(OffsetDateTime::UNIX_EPOCH)
}
