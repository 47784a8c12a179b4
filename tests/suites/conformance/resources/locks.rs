//! Distributed locks.

use callboard_tests::grpc::runtime::{TryLockRequest, TryLockResponse, UnlockRequest};
use callboard_tests::grpc::{client, frame, message, metadata_value};
use callboard_tests::http::{TestResponse, request};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::stage::node_without_app;

const STORE: &str =
    "kind: Component\nmetadata: {name: locks}\nspec: {type: lock.redis, version: v1}\n";

const TOKEN: &str = "callboard-fencing-token";

async fn send(node: &Node, path: &str, resource: &str, owner: &str, seconds: i32) -> TestResponse {
    let body = json!({"resourceId": resource, "lockOwner": owner, "expiryInSeconds": seconds});
    node.post(&format!("/v1.0-alpha1/{path}"))
        .json(&body)
        .send()
        .await
}

async fn ask(node: &Node, verb: &str, resource: &str, owner: &str, seconds: i32) -> Value {
    send(node, &format!("{verb}/locks"), resource, owner, seconds)
        .await
        .expect(200)
        .json()
}

#[tokio::test]
async fn a_lock_has_one_owner_until_it_is_released_or_expires() {
    let node = Setup::default().resource("locks.yaml", STORE).ready().await;
    let (taken, refused) = (json!({"success": true}), json!({"success": false}));
    assert_eq!(ask(&node, "lock", "door", "ann", 60).await, taken);
    assert_eq!(ask(&node, "lock", "door", "bob", 60).await, refused);
    assert_eq!(ask(&node, "lock", "gate", "bob", 1).await, taken);
    assert_eq!(
        ask(&node, "unlock", "door", "bob", 0).await,
        json!({"status": 2})
    );
    assert_eq!(
        ask(&node, "unlock", "door", "ann", 0).await,
        json!({"status": 0})
    );
    assert_eq!(
        ask(&node, "unlock", "door", "ann", 0).await,
        json!({"status": 1})
    );
    let mut api = client(&node).await;
    let (store_name, resource_id, lock_owner) =
        ("locks".to_owned(), "door".to_owned(), "bob".to_owned());
    let asked = UnlockRequest {
        store_name,
        resource_id,
        lock_owner,
    };
    let UnlockRequest {
        store_name,
        resource_id,
        lock_owner,
    } = asked.clone();
    let wanted = TryLockRequest {
        store_name,
        resource_id,
        lock_owner,
        expiry_in_seconds: 60,
    };
    assert!(
        api.try_lock_alpha1(wanted)
            .await
            .expect("an answer")
            .into_inner()
            .success
    );
    assert_eq!(
        api.unlock_alpha1(asked)
            .await
            .expect("an answer")
            .into_inner()
            .status,
        0
    );
    eventually(TIMEOUT, "the lock of the gate expires", async || {
        (ask(&node, "lock", "gate", "ann", 60).await == taken).then_some(())
    })
    .await;
}

#[tokio::test]
async fn only_its_owner_prolongs_a_lock_and_each_grant_has_a_higher_token() {
    let node = Setup::default().resource("locks.yaml", STORE).ready().await;
    let number = |token: Option<&str>| token.map(|token| token.parse::<u64>().expect("a number"));
    let token = async |verb: &str, owner: &str, seconds: i32| {
        let response = send(&node, &format!("{verb}/locks"), "door", owner, seconds)
            .await
            .expect(200);
        assert_eq!(
            response.json(),
            json!({"success": response.header(TOKEN).is_some()})
        );
        number(response.header(TOKEN))
    };
    assert_eq!(
        token("prolong", "ann", 600).await,
        None,
        "it takes no free lock"
    );
    let mut tokens = vec![token("lock", "ann", 600).await];
    assert_eq!(
        token("lock", "ann", 600).await,
        None,
        "Dapr's request prolongs nothing"
    );
    assert_eq!(token("prolong", "bob", 600).await, None);
    // The new time replaces the old one.
    tokens.push(token("prolong", "ann", 1).await);
    let (store_name, resource_id, lock_owner) =
        ("locks".to_owned(), "door".to_owned(), "bob".to_owned());
    let wanted = TryLockRequest {
        store_name,
        resource_id,
        lock_owner,
        expiry_in_seconds: 600,
    };
    let taken = eventually(TIMEOUT, "the lock expires", async || {
        let response = client(&node)
            .await
            .try_lock_alpha1(wanted.clone())
            .await
            .expect("an answer");
        response.get_ref().success.then_some(response)
    })
    .await;
    tokens.push(number(metadata_value(taken.metadata(), TOKEN)));
    assert_eq!(
        token("prolong", "ann", 600).await,
        None,
        "the lock has another owner by now"
    );
    let prolong = request(node.grpc(), "POST", "/callboard.v1.Locks/Prolong").h2();
    let prolonged = prolong
        .header("content-type", "application/grpc")
        .body(frame(&wanted))
        .send()
        .await;
    tokens.push(number(prolonged.header(TOKEN)));
    assert!(message::<TryLockResponse>(prolonged.body).success);
    assert!(
        tokens[0].is_some() && tokens.is_sorted_by(|earlier, later| earlier < later),
        "{tokens:?}"
    );
}

#[tokio::test]
async fn an_incomplete_lock_request_is_refused() {
    let bare = node_without_app().await;
    send(bare, "lock/locks", "door", "ann", 1)
        .await
        .expect_error(500, "ERR_LOCK_STORE_NOT_CONFIGURED", "");
    let node = Setup::default().resource("locks.yaml", STORE).ready().await;
    send(&node, "lock/others", "door", "ann", 1)
        .await
        .expect_error(400, "ERR_LOCK_STORE_NOT_FOUND", "others");
    for (resource, owner, seconds, lacking) in [
        ("", "ann", 1, "ResourceId"),
        ("door", "", 1, "LockOwner"),
        ("door", "ann", 0, "ExpiryInSeconds"),
    ] {
        let response = send(&node, "lock/locks", resource, owner, seconds).await;
        response.expect_error(400, "ERR_MALFORMED_REQUEST", lacking);
    }
}
