//! Which proofs confirm which identity.

use callboard_machine::meta::EnrolmentToken;
use callboard_types::{COMPANIONS_NAMESPACE, SHARDS_NAMESPACE};

use super::*;

const SECRET: [u8; 32] = [7; 32];
const EXPIRY: Timestamp = Timestamp::from_secs(1_000);
const BEFORE_EXPIRY: Timestamp = Timestamp::from_secs(999);

const BLOG: ClaimedIdentity<'static> = ClaimedIdentity {
    role: GatewayRole::Sidecar,
    namespace: "dev",
    app_id: "blog",
};

/// The identities that differ from `BLOG` in one part.
const OTHERS: [ClaimedIdentity<'static>; 3] = [
    ClaimedIdentity {
        namespace: "prod",
        ..BLOG
    },
    ClaimedIdentity {
        app_id: "bank",
        ..BLOG
    },
    ClaimedIdentity {
        role: GatewayRole::Ingress,
        ..BLOG
    },
];

fn state_with_token(hash: [u8; 32]) -> MetaState {
    let token = EnrolmentToken {
        role: BLOG.role,
        namespace: BLOG.namespace.to_owned(),
        app_id: BLOG.app_id.to_owned(),
        hash,
        expires_at: EXPIRY,
    };
    MetaState {
        enrolment_tokens: [(proof_id(&SECRET), token)].into(),
        ..MetaState::default()
    }
}

fn pod() -> ReviewedPod {
    ReviewedPod {
        namespace: "dev".to_owned(),
        name: "blog-0".to_owned(),
        uid: "5d1c".to_owned(),
        service_account: "ingress".to_owned(),
        app_id: Some("blog".to_owned()),
    }
}

#[test]
fn a_token_confirms_only_its_own_identity_until_it_expires() {
    let state = state_with_token(sha256(&SECRET));

    let accepted = BLOG
        .check_token(&SECRET, &state, BEFORE_EXPIRY)
        .ok()
        .unwrap();
    assert_eq!(accepted.identity.proof, proof_id(&SECRET));

    for claimed in OTHERS {
        assert!(
            claimed.check_token(&SECRET, &state, BEFORE_EXPIRY).is_err(),
            "{claimed:?}"
        );
    }
    assert!(BLOG.check_token(&SECRET, &state, EXPIRY).is_err());
    assert!(BLOG.check_token(&[8; 32], &state, BEFORE_EXPIRY).is_err());
}

#[test]
fn a_secret_with_the_id_of_a_token_is_not_that_token() {
    let state = state_with_token([0; 32]);
    assert!(BLOG.check_token(&SECRET, &state, BEFORE_EXPIRY).is_err());
}

#[test]
fn a_pod_confirms_only_the_app_that_it_requests_in_its_own_namespace() {
    assert!(BLOG.check_pod(&pod(), None).is_ok());

    for claimed in OTHERS {
        assert!(
            claimed
                .check_pod(&pod(), Some(("callboard/ingress", "dev")))
                .is_err(),
            "{claimed:?}"
        );
    }
    assert!(
        BLOG.check_pod(
            &ReviewedPod {
                app_id: None,
                ..pod()
            },
            None
        )
        .is_err()
    );
}

#[test]
fn only_the_named_service_account_becomes_an_ingress() {
    let ingress = ClaimedIdentity {
        role: GatewayRole::Ingress,
        ..BLOG
    };

    assert!(
        ingress
            .check_pod(&pod(), Some(("dev/ingress", "dev")))
            .is_ok()
    );
    assert!(
        ingress
            .check_pod(&pod(), Some(("dev/other", "dev")))
            .is_err()
    );
    assert!(
        ingress
            .check_pod(&pod(), Some(("dev/ingress", "prod")))
            .is_err()
    );
    assert!(ingress.check_pod(&pod(), None).is_err());
}

#[test]
fn no_gateway_gets_a_namespace_of_the_cluster_itself() {
    assert_eq!(
        check_names(GatewayRole::Sidecar, "prod-1.eu", "Bank_2"),
        Ok(())
    );

    for namespace in ["", "a/b", COMPANIONS_NAMESPACE, SHARDS_NAMESPACE] {
        assert!(
            check_names(GatewayRole::Sidecar, namespace, "blog").is_err(),
            "{namespace:?}"
        );
    }
    assert!(check_names(GatewayRole::Sidecar, "dev", "blog\n").is_err());
    assert!(check_names(GatewayRole::Sidecar, "dev", INGRESS_APP).is_err());
}
