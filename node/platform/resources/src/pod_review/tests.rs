//! Which tokens and pods may enrol.

use serde_json::Value;

use super::*;

/// A reviewer that cannot reach its server.
fn reviewer() -> PodReviewer {
    PodReviewer {
        access: KubernetesAccess {
            host: "127.0.0.1".into(),
            port: 1,
            credentials: "/does/not/exist".into(),
        },
        audience: "ours".to_owned(),
        namespaces: vec!["shop".to_owned()],
        ingress_account: Some("board/ingress".to_owned()),
    }
}

/// The status of the review of a valid token. `account` is `NAMESPACE:NAME`.
fn status(account: &str) -> Value {
    json!({
        "authenticated": true,
        "audiences": ["ours"],
        "user": {
            "username": format!("{ACCOUNT_PREFIX}{account}"),
            "extra": { POD_NAME: ["cart-1"], POD_UID: ["17"] },
        },
    })
}

fn pod() -> Value {
    let annotations = json!({ "dapr.io/enabled": "true", "dapr.io/app-id": "cart" });
    json!({
        "metadata": { "uid": "17", "annotations": annotations },
        "status": { "phase": "Pending" },
    })
}

fn with(mut object: Value, pointer: &str, value: Value) -> Value {
    *object.pointer_mut(pointer).unwrap() = value;
    object
}

/// Decides as `review` does when the API server responds with these objects.
fn decide(status: Value, pod: Value) -> Result<ReviewedPod, PodReviewError> {
    let reviewer = reviewer();
    let binding = reviewer.token_binding(&serde_json::from_value(status).unwrap())?;
    reviewer.check_pod(binding, &serde_json::from_value(pod).unwrap())
}

#[track_caller]
fn assert_refused(result: Result<ReviewedPod, PodReviewError>, reason: &str) {
    assert!(
        matches!(&result, Err(PodReviewError::Refused(text)) if text.contains(reason)),
        "{result:?}"
    );
}

#[test]
fn a_valid_token_proves_its_pod_and_app() {
    let expected = ReviewedPod {
        namespace: "shop".to_owned(),
        name: "cart-1".to_owned(),
        uid: "17".to_owned(),
        service_account: "default".to_owned(),
        app_id: Some("cart".to_owned()),
    };
    assert_eq!(decide(status("shop:default"), pod()), Ok(expected));
}

#[test]
fn a_token_must_be_valid_for_the_audience_of_this_cluster() {
    for (pointer, value) in [
        ("/authenticated", json!(false)),
        ("/audiences", json!([])),
        ("/audiences", json!(["theirs"])),
    ] {
        let status = with(status("shop:default"), pointer, value);
        assert_refused(decide(status, pod()), "audience is not ours");
    }
}

#[test]
fn a_token_must_be_bound_to_a_pod() {
    for (pointer, value) in [
        ("/user/username", json!("shop:default")),
        ("/user/extra", json!({})),
        (
            "/user/extra",
            json!({ POD_NAME: ["cart-1"], POD_UID: [""] }),
        ),
        (
            "/user/extra",
            json!({ POD_NAME: ["../x"], POD_UID: ["17"] }),
        ),
    ] {
        let status = with(status("shop:default"), pointer, value);
        assert_refused(decide(status, pod()), "not bound to a pod");
    }
}

#[test]
fn only_the_ingress_enrols_outside_the_namespaces_with_apps() {
    for account in ["dev:default", "dev:ingress", "board:default"] {
        assert_refused(decide(status(account), pod()), "--enrol-namespaces");
    }

    let ingress = decide(status("board:ingress"), pod()).unwrap();
    assert_eq!(ingress.app_id, None, "it cannot enrol as a sidecar");
}

#[test]
fn the_token_of_a_replaced_or_completed_pod_is_refused() {
    for (pointer, value) in [
        ("/metadata/uid", "18"),
        ("/status/phase", "Succeeded"),
        ("/status/phase", "Failed"),
    ] {
        let pod = with(pod(), pointer, json!(value));
        assert_refused(decide(status("shop:default"), pod), "has ended");
    }
}

#[test]
fn the_app_id_is_the_annotation_or_else_the_name_of_the_pod() {
    for (annotations, expected) in [
        (json!({ "dapr.io/app-id": "cart" }), None),
        (json!({ "dapr.io/enabled": "false" }), None),
        (json!({ "dapr.io/enabled": " Yes" }), Some("cart-1")),
        (
            json!({ "dapr.io/enabled": "true", "dapr.io/app-id": " " }),
            Some("cart-1"),
        ),
        (
            json!({ "dapr.io/enabled": "true", "dapr.io/app-id": " cart " }),
            Some("cart"),
        ),
    ] {
        let annotations = serde_json::from_value(annotations).unwrap();
        assert_eq!(
            requested_app_id(&annotations, "cart-1").as_deref(),
            expected,
            "{annotations:?}"
        );
    }
}

#[tokio::test]
async fn an_outage_is_no_refusal_and_its_error_has_no_token() {
    let result = reviewer().review("swordfish").await;
    assert!(
        matches!(&result, Err(PodReviewError::Unavailable(text)) if !text.contains("swordfish")),
        "{result:?}"
    );

    let overlong = "a".repeat(MAX_TOKEN_BYTES + 1);
    assert_refused(reviewer().review(&overlong).await, "too long");
}
