//! Links with enrolled gateways: what they may send, which node they may be, and when their links
//! end.

use std::collections::BTreeSet;

use callboard_machine::meta::{ClusterSecret, ClusterSecrets};
use callboard_types::{ErrorClass, GatewayIdentity, GatewayRole, ProofId};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};

use super::rig_test::*;
use super::*;
use crate::mtls::gateway::{CertificateOrder, GatewayKey};
use crate::mtls::{SpiffeId, TlsMaterial};

const CLUSTER_SECRET: ClusterSecret = ClusterSecret([1; 32]);
const PROOF: ProofId = ProofId(5);
const DAY: Duration = Duration::from_hours(24);

#[derive(Serialize, Deserialize)]
struct ReadNamespace(String);

#[derive(Serialize, Deserialize)]
struct ReadEverything;

struct ReadBytes(usize);

impl PeerRequest for ReadBytes {
    const ID: PeerCallId = PeerCallId::Kind(Kind::Scan);
    const SENDERS: AllowedSenders<Self> = AllowedSenders::Any;
    type Response = Bytes;
    type Refusal = PeerFailure;
    type Codec = RawBodies;
}

/// Sends the length as text, and the response as it is.
struct RawBodies;

impl BodyCodec<ReadBytes> for RawBodies {
    fn encode(request: &ReadBytes) -> Bytes {
        request.0.to_string().into()
    }

    fn decode(body: Bytes) -> Result<ReadBytes, UndecodableBody> {
        serde_json::from_slice(&body)
            .map(ReadBytes)
            .map_err(UndecodableBody::Json)
    }
}

impl BodyCodec<Bytes> for RawBodies {
    fn encode(response: &Bytes) -> Bytes {
        response.clone()
    }

    fn decode(body: Bytes) -> Result<Bytes, UndecodableBody> {
        Ok(body)
    }
}

crate::declare_calls! {
    "namespace" from GatewaysIf(|read, sender| sender.is_in(&read.0)): ReadNamespace => String;
    "everything" from Members: ReadEverything => ();
}

fn handlers() -> PeerHandlers {
    echo()
        .serve_query(|ReadNamespace(namespace)| namespace)
        .serve_query(|ReadEverything| ())
        .serve_query(|ReadBytes(length)| vec![0; length].into())
}

fn member(node: u64, config: PeerConfig) -> PeerNode {
    let name = SpiffeId::parse("spiffe://public/ns/default/storage").unwrap();
    let material = TlsMaterial::from_ring(&[CLUSTER_SECRET], 1, &name, clock::wall()).unwrap();
    PeerNode::secured(
        "127.0.0.1:0",
        identity(node),
        config,
        handlers(),
        Some(SecuredLinks::new(material)),
    )
}

/// Starts a sidecar of `dev/blog`. `change` may make it lie in its hello.
fn sidecar(key: u8, lifetime: Duration, change: impl FnOnce(&mut NodeIdentity)) -> PeerNode {
    let key = GatewayKey::from_secret(&ClusterSecret([key; 32])).unwrap();
    let order = CertificateOrder {
        public_key: key.public_key()[..].try_into().unwrap(),
        trust_domain: "public".to_owned(),
        identity: GatewayIdentity {
            role: GatewayRole::Sidecar,
            namespace: "dev".to_owned(),
            app_id: "blog".to_owned(),
            proof: PROOF,
        },
        lifetime,
    };
    let keys = ClusterSecrets {
        version: 1,
        current: CLUSTER_SECRET,
        previous: None,
        token: None,
    };
    let material = key
        .material(&order.sign(&keys, clock::wall()).unwrap())
        .unwrap();

    let mut hello = identity(key.node().0);
    change(&mut hello);
    PeerNode::secured(
        "127.0.0.1:0",
        hello,
        config(),
        handlers(),
        Some(SecuredLinks::new(material)),
    )
}

/// Starts a member and a sidecar that know each other's addresses.
fn member_and(sidecar: PeerNode) -> (PeerNode, PeerNode) {
    let member = member(1, config());
    member.add_peer(&sidecar);
    sidecar.add_peer(&member);
    (member, sidecar)
}

async fn read(from: &PeerNode, to: &PeerNode, namespace: &str) -> Result<String, PeerError> {
    let request = ReadNamespace(namespace.to_owned());
    from.peers.request(to.id(), &request, LONG_TIMEOUT).await
}

fn is_forbidden<T>(result: &Result<T, PeerError>) -> bool {
    matches!(result, Err(PeerError::Refused(failure)) if failure.is_forbidden())
}

async fn wait_until_not_sent(from: &PeerNode, to: &PeerNode) -> String {
    let refusal = async {
        loop {
            if let Err(PeerError::NotSent(reason)) = read(from, to, "dev").await {
                return reason;
            }
        }
    };
    tokio::time::timeout(LONG_TIMEOUT, refusal)
        .await
        .expect("the link ends")
}

#[tokio::test]
async fn a_gateway_sends_only_what_the_declarations_allow() {
    let (member, sidecar) = member_and(sidecar(7, DAY, |_| {}));

    assert_eq!(read(&sidecar, &member, "dev").await.unwrap(), "dev");
    assert!(is_forbidden(&read(&sidecar, &member, "prod").await));
    assert!(is_forbidden(
        &sidecar
            .peers
            .request(member.id(), &ReadEverything, LONG_TIMEOUT)
            .await
    ));
    assert!(is_forbidden(&sidecar.call(&member, "no declaration").await));

    assert_eq!(read(&member, &sidecar, "prod").await.unwrap(), "prod");
}

#[tokio::test]
async fn a_gateway_cannot_be_another_node_on_either_side_of_a_link() {
    let (member, impostor) = member_and(sidecar(7, DAY, |hello| hello.node = NodeId(2)));

    let dialling = wait_until_not_sent(&impostor, &member).await;
    let dialled = wait_until_not_sent(&member, &impostor).await;

    assert!(
        dialling.contains("its certificate is that of node"),
        "{dialling}"
    );
    assert_eq!(member.peers.counters().links_dialled, 0, "{dialled}");
    assert_eq!(member.peers.counters().links_accepted, 0);
}

#[tokio::test]
async fn a_node_that_knows_only_an_address_believes_no_gateway() {
    let (member, sidecar) = member_and(sidecar(7, DAY, |_| {}));
    let address = sidecar.address.to_string();

    let response = member
        .peers
        .request_at_address(&address, &ReadEverything, LONG_TIMEOUT)
        .await;

    assert!(
        matches!(response, Err(PeerError::NotSent(_))),
        "{response:?}"
    );
}

#[tokio::test]
async fn a_gateway_cannot_stop_a_node_by_a_later_recovery_generation() {
    let (member, sidecar) = member_and(sidecar(7, DAY, |hello| hello.recovery_generation = 9));

    // Its hello has the generation, and so has its refusal of the member.
    read(&sidecar, &member, "dev").await.unwrap_err();
    wait_until_not_sent(&member, &sidecar).await;

    assert!(member.peers.counters().links_accepted > 0);
    assert_eq!(*member.peers.generation_seen().borrow(), 1);
}

#[tokio::test]
async fn a_revocation_ends_the_links_in_both_directions() {
    let (member, sidecar) = member_and(sidecar(7, DAY, |_| {}));
    read(&sidecar, &member, "dev").await.unwrap();
    read(&member, &sidecar, "dev").await.unwrap();

    member
        .peers
        .secured()
        .unwrap()
        .set_revoked(BTreeSet::from([PROOF]));

    wait_until_not_sent(&sidecar, &member).await;
    wait_until_not_sent(&member, &sidecar).await;
}

#[tokio::test]
async fn a_link_takes_no_call_after_the_certificate_of_its_gateway_has_expired() {
    let (member, sidecar) = member_and(sidecar(7, Duration::from_secs(4), |_| {}));
    read(&sidecar, &member, "dev").await.unwrap();
    read(&member, &sidecar, "dev").await.unwrap();

    // Both links are in use all the time, so neither closes as idle.
    tokio::join!(
        wait_until_not_sent(&sidecar, &member),
        wait_until_not_sent(&member, &sidecar)
    );
}

#[tokio::test]
async fn a_gateway_cannot_have_gigabytes_of_responses_queued() {
    const RESPONSE_BYTES: usize = 16 << 20;
    let (member, sidecar) = member_and(sidecar(7, DAY, |_| {}));
    read(&sidecar, &member, "dev").await.unwrap();

    // All calls are queued before the first one is sent, so they arrive in one message.
    let request = ReadBytes(RESPONSE_BYTES);
    let calls = (0..64).map(|_| sidecar.peers.request(member.id(), &request, LONG_TIMEOUT));
    let mut calls: FuturesUnordered<_> = calls.collect();

    let is_busy = |result| matches!(result, Err(PeerError::Refused(failure)) if failure.class == ErrorClass::Busy);
    while !is_busy(calls.next().await.expect("a call is refused")) {}
}

#[tokio::test]
async fn the_gateways_of_one_namespace_leave_links_for_the_others() {
    let storage = member(
        1,
        PeerConfig {
            accepted_links: 8,
            ..config()
        },
    );
    let sidecars: Vec<_> = (10..20).map(|key| sidecar(key, DAY, |_| {})).collect();
    let mut linked = 0;
    for sidecar in &sidecars {
        sidecar.add_peer(&storage);
        linked += usize::from(read(sidecar, &storage, "dev").await.is_ok());
    }

    let other = member(2, config());
    other.add_peer(&storage);
    read(&other, &storage, "prod").await.unwrap();
    assert!((1..8).contains(&linked), "{linked}");
}
