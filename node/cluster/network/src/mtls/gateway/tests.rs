//! The certificates of enrolled gateways.

use callboard_types::GatewayRole;
use rcgen::{Issuer, SanType};

use super::*;
use crate::mtls::material::ConnectionEnd;

const NOW: Timestamp = Timestamp::from_secs(1_800_000_000);
const HOUR: Duration = Duration::from_hours(1);

fn secret(byte: u8) -> ClusterSecret {
    ClusterSecret([byte; 32])
}

fn keys(current: u8, previous: Option<u8>) -> ClusterSecrets {
    ClusterSecrets {
        version: 1,
        current: secret(current),
        previous: previous.map(secret),
        token: None,
    }
}

fn member(ring: &[u8]) -> TlsMaterial {
    let ring: Vec<_> = ring.iter().copied().map(secret).collect();
    let name = SpiffeId::parse("spiffe://public/ns/default/storage").unwrap();
    TlsMaterial::from_ring(&ring, ring.len(), &name, NOW).unwrap()
}

fn order(key: &GatewayKey, app_id: &str) -> CertificateOrder {
    CertificateOrder {
        public_key: key.public_key()[..].try_into().unwrap(),
        trust_domain: "public".to_owned(),
        identity: GatewayIdentity {
            role: GatewayRole::Sidecar,
            namespace: "dev".to_owned(),
            app_id: app_id.to_owned(),
            proof: ProofId(5),
        },
        lifetime: HOUR,
    }
}

fn enrolled(keys: &ClusterSecrets) -> (GatewayKey, TlsMaterial) {
    let key = GatewayKey::from_secret(&secret(77)).unwrap();
    let material = key
        .material(&order(&key, "blog").sign(keys, NOW).unwrap())
        .unwrap();
    (key, material)
}

fn accepts(judge: &TlsMaterial, other: &TlsMaterial, at: Timestamp) -> bool {
    judge
        .verify_peer(&other.certified_key.cert, ConnectionEnd::Dialling, at)
        .is_ok()
}

#[test]
fn a_certificate_names_the_app_the_role_the_node_and_the_proof() {
    let (key, gateway) = enrolled(&keys(1, None));
    let chain = &gateway.certified_key.cert;

    let app = member(&[1])
        .verify_peer(chain, ConnectionEnd::Dialling, NOW)
        .unwrap();
    let certified = CertifiedGateway::from_chain(chain).unwrap();

    assert_eq!(app, SpiffeId::parse("spiffe://public/ns/dev/blog"));
    assert_eq!(certified.node, key.node());
    assert_eq!(*certified.identity, order(&key, "blog").identity);
    assert_eq!(
        CertifiedGateway::from_chain(&member(&[1]).certified_key.cert),
        None
    );

    let last_valid = NOW.saturating_add(HOUR);
    assert!(accepts(&member(&[1]), &gateway, last_valid));
    assert!(!accepts(&member(&[1]), &gateway, certified.expires_at));
}

#[test]
fn a_gateway_and_a_member_accept_each_other_across_one_change_of_keys() {
    for (gateway_keys, ring, is_accepted) in [
        (keys(1, None), &[1][..], true),
        (keys(1, None), &[2, 1], true),
        (keys(2, Some(1)), &[1], true),
        (keys(1, None), &[3, 2], false),
    ] {
        let (_, gateway) = enrolled(&gateway_keys);
        assert_eq!(
            accepts(&member(ring), &gateway, NOW),
            is_accepted,
            "{ring:?}"
        );
        assert_eq!(
            accepts(&gateway, &member(ring), NOW),
            is_accepted,
            "{ring:?}"
        );
    }
}

#[test]
fn before_its_enrolment_a_gateway_trusts_one_authority_and_no_node_trusts_it() {
    let key = GatewayKey::from_secret(&secret(77)).unwrap();
    let applicant = key
        .unenrolled_material(AuthorityKey::of_secret(&secret(9)).unwrap())
        .unwrap();

    assert!(accepts(&applicant, &member(&[1, 9]), NOW));
    assert!(!accepts(&applicant, &member(&[1, 8]), NOW));
    assert!(!accepts(&member(&[1, 9]), &applicant, NOW));
}

#[test]
fn no_name_makes_a_certificate_pass_for_that_of_a_full_member() {
    let key = GatewayKey::from_secret(&secret(77)).unwrap();

    for app_id in [String::new(), "/".repeat(1_000)] {
        let signed = order(&key, &app_id).sign(&keys(1, None), NOW);
        assert!(matches!(signed, Err(Error::InvalidName)));
    }

    let tricky = order(&key, "blog/ingress/1/1");
    let material = key
        .material(&tricky.sign(&keys(1, None), NOW).unwrap())
        .unwrap();
    let certified = CertifiedGateway::from_chain(&material.certified_key.cert).unwrap();
    assert_eq!(*certified.identity, tricky.identity);
}

#[test]
fn a_gateway_cannot_sign_a_certificate_with_its_own() {
    let (key, gateway) = enrolled(&keys(1, None));
    let mut own = CertificateParams::default();
    own.distinguished_name = rcgen::DistinguishedName::new();
    own.distinguished_name
        .push(rcgen::DnType::CommonName, "callboard node");
    let mut forged = CertificateParams::default();
    forged.subject_alt_names = vec![SanType::URI(
        "spiffe://public/ns/prod/bank".try_into().unwrap(),
    )];

    let forged = forged.signed_by(&key.0, &Issuer::new(own, &key.0)).unwrap();
    let chain = [forged.der().clone(), gateway.certified_key.cert[0].clone()];

    assert!(
        member(&[1])
            .verify_peer(&chain, ConnectionEnd::Dialling, NOW)
            .is_err()
    );
}
