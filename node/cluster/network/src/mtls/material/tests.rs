//! Which nodes trust each other, depending on the secrets that each of them has.

use super::*;
use crate::mtls::authority::derive_key;

const NOW: Timestamp = Timestamp::from_secs(1_800_000_000);
const HOUR: i64 = 3_600;

fn secret(byte: u8) -> ClusterSecret {
    ClusterSecret([byte; 32])
}

fn name(app_id: &str) -> SpiffeId {
    SpiffeId {
        trust_domain: "public".into(),
        namespace: "default".into(),
        app_id: app_id.into(),
    }
}

fn node(ring: &[u8]) -> TlsMaterial {
    admitting(ring, ring.len())
}

fn admitting(ring: &[u8], admits: usize) -> TlsMaterial {
    let ring: Vec<_> = ring.iter().copied().map(secret).collect();
    TlsMaterial::from_ring(&ring, admits, &name("shop"), NOW).unwrap()
}

fn judged(
    judge: &TlsMaterial,
    other: &TlsMaterial,
    after: i64,
) -> Result<Option<SpiffeId>, String> {
    let at = Timestamp::from_secs(NOW.as_micros() / 1_000_000 + after);
    let ends = [ConnectionEnd::Dialling, ConnectionEnd::Dialled]
        .map(|end| judge.verify_peer(&other.certified_key.cert, end, at));
    assert_eq!(ends[0], ends[1]);
    ends[0].clone().map_err(|refusal| refusal.to_string())
}

#[test]
fn two_nodes_trust_each_other_if_they_share_a_secret() {
    const TOKEN: u8 = 9;
    for (one, other, good) in [
        (&[1][..], &[1][..], true),
        // The member has the current secret, the previous one and the join token. The other node is
        // new, has missed one change of keys, or has missed two.
        (&[3, 2, TOKEN], &[TOKEN], true),
        (&[3, 2, TOKEN], &[2, 1, 8], true),
        (&[3, 2, TOKEN], &[1, 8], false),
        // With a token it can return after two missed changes.
        (&[3, 2, TOKEN], &[1, 8, TOKEN], true),
        // An old token is not accepted.
        (&[3, 2, TOKEN], &[8], false),
        (&[1], &[2], false),
    ] {
        let (one, other) = (node(one), node(other));
        for (judge, judged_one) in [(&one, &other), (&other, &one)] {
            let found = judged(judge, judged_one, 0);
            match good {
                true => assert_eq!(found, Ok(Some(name("shop")))),
                false => assert!(found.unwrap_err().contains("not known here")),
            }
        }
    }
}

#[test]
fn a_token_lets_a_returning_node_dial_members_and_not_the_reverse() {
    let (returning, other) = (admitting(&[1, 8, 9], 2), node(&[9]));
    assert!(
        returning
            .verify_peer(&other.certified_key.cert, ConnectionEnd::Dialled, NOW)
            .is_ok()
    );
    assert!(
        other
            .verify_peer(&returning.certified_key.cert, ConnectionEnd::Dialling, NOW)
            .is_ok()
    );
    assert!(
        returning
            .verify_peer(&other.certified_key.cert, ConnectionEnd::Dialling, NOW)
            .is_err()
    );
}

#[test]
fn a_certificate_is_valid_if_a_clock_is_a_day_off_and_it_expires() {
    let (one, other) = (node(&[1]), node(&[1]));
    for hours in [0, -23, 23, 71] {
        assert!(judged(&one, &other, hours * HOUR).is_ok(), "{hours}");
    }
    let ended = judged(&one, &other, 75 * HOUR).unwrap_err();
    assert!(ended.contains("expired 3 h ago"), "{ended}");
    let early = judged(&one, &other, -26 * HOUR).unwrap_err();
    assert!(early.contains("becomes valid in 2 h,"), "{early}");
    assert_eq!(
        one.expires_at(NOW),
        Some(Timestamp::from_secs(1_800_000_000 + 72 * HOUR))
    );
    assert_eq!(one.expires_at(Timestamp::from_secs(1_900_000_000)), None);
}

#[test]
fn a_missing_or_incomplete_chain_is_refused() {
    let (member, joining) = (node(&[3, 9]), node(&[9]));
    assert!(
        joining
            .verify_peer(&[], ConnectionEnd::Dialled, NOW)
            .unwrap_err()
            .to_string()
            .contains("no certificate")
    );
    assert!(
        joining
            .verify_peer(&member.certified_key.cert[..1], ConnectionEnd::Dialled, NOW)
            .is_err()
    );
    assert!(
        joining
            .verify_peer(
                &[CertificateDer::from(vec![1, 2, 3])],
                ConnectionEnd::Dialled,
                NOW
            )
            .is_err()
    );
}

#[test]
fn derived_keys_differ_by_purpose_and_secret() {
    assert_ne!(derive_key(&secret(1), "a"), derive_key(&secret(1), "b"));
    assert_ne!(derive_key(&secret(1), "a"), derive_key(&secret(2), "a"));
}
