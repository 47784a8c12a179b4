//! The certificate authority that is derived from a secret. Every node derives the same one.
//!
//! Its key comes from the secret and its name from the key. So two nodes with the same secret trust
//! each other without any earlier contact.
//!
//! A key is the HMAC-SHA256 (RFC 2104) of its purpose under the secret. The secret is random, so it
//! needs no extraction step as in HKDF (RFC 5869, section 3.3).

use std::time::Duration;

use callboard_machine::meta::ClusterSecret;
use callboard_types::Timestamp;
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, Error, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, PublicKeyData, SanType,
    SignatureAlgorithm, date_time_ymd,
};
use ring::digest::{SHA256, digest};
use ring::hmac;
use time::OffsetDateTime;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use super::SpiffeId;

/// A certificate is valid from this many seconds before it is issued, because some clocks are
/// behind.
const BACKDATE_SECS: i64 = DAY_SECS;
/// How long the certificate of a full member is valid.
const MEMBER_LIFETIME: Duration = Duration::from_hours(72);
const DAY_SECS: i64 = 24 * 60 * 60;

/// The bytes before the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20,
];
/// First and last year of an authority's validity. It does not expire in practice: keys are changed
/// instead.
const VALIDITY_YEARS: (i32, i32) = (2000, 2099);

/// The public key of an authority. A node that has it can verify certificates, but not issue them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthorityKey(pub [u8; 32]);

impl AuthorityKey {
    /// Returns the key of the authority that is derived from `secret`.
    ///
    /// # Errors
    ///
    /// None in practice: every secret has an authority.
    pub fn of_secret(secret: &ClusterSecret) -> Result<Self, super::Error> {
        Ok(CertificateAuthority::from_secret(secret)?.public_key())
    }

    /// Returns a certificate with the authority's name and key, for use as a trust anchor. The
    /// signature of an anchor is never checked (RFC 5280, section 6.1.1), so any key may make it.
    pub(super) fn anchor(self) -> Result<CertificateDer<'static>, Error> {
        let signer = CertificateAuthority::from_secret(&ClusterSecret([0; 32]))?;
        let anchor =
            authority_params(&self.0).signed_by(&Ed25519PublicKey(self.0), &signer.issuer())?;
        Ok(anchor.der().clone())
    }
}

/// A public key whose private half this node does not have.
pub(super) struct Ed25519PublicKey(pub [u8; 32]);

impl PublicKeyData for Ed25519PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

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
    /// Derives the authority from a secret.
    pub fn from_secret(secret: &ClusterSecret) -> Result<Self, Error> {
        let key = key_pair(secret, "callboard authority")?;
        let params = authority_params(key.der_bytes());
        Ok(Self { params, key })
    }

    pub fn public_key(&self) -> AuthorityKey {
        let mut bytes = [0; 32];
        bytes.copy_from_slice(self.key.der_bytes());
        AuthorityKey(bytes)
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
        let certificate = self.certify(&key, name.to_string(), now, MEMBER_LIFETIME)?;
        Ok((
            certificate,
            PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
        ))
    }

    /// Signs the certificate of a node, which cannot sign others.
    pub fn certify(
        &self,
        key: &impl PublicKeyData,
        uri: String,
        now: Timestamp,
        lifetime: Duration,
    ) -> Result<CertificateDer<'static>, Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = common_name("callboard node");
        params.subject_alt_names = vec![SanType::URI(Ia5String::try_from(uri)?)];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.not_before = offset_date(now, -BACKDATE_SECS);
        params.not_after = offset_date(now.saturating_add(lifetime), 0);

        Ok(params.signed_by(key, &self.issuer())?.der().clone())
    }

    fn issuer(&self) -> Issuer<'_, &KeyPair> {
        Issuer::from_params(&self.params, &self.key)
    }
}

/// Derives an Ed25519 key for one purpose. Any 32 bytes are such a key, so every secret works.
pub(super) fn key_pair(secret: &ClusterSecret, purpose: &str) -> Result<KeyPair, Error> {
    let pkcs8 = [&PKCS8_PREFIX[..], &derive_key(secret, purpose)].concat();
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(pkcs8), &PKCS_ED25519)
}

/// Returns the fields of an authority's certificate, which depend only on its public key.
fn authority_params(public_key: &[u8]) -> CertificateParams {
    let fingerprint = hex::encode(&digest(&SHA256, public_key).as_ref()[..8]);
    let (first_year, last_year) = VALIDITY_YEARS;

    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("callboard {fingerprint}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.not_before = date_time_ymd(first_year, 1, 1);
    params.not_after = date_time_ymd(last_year, 1, 1);
    params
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
