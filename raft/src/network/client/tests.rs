//! A replica that does not respond has granted nothing, and no request waits for it for ever.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::convert::peer::SnapshotReceipt;
use crate::network::scripted_test::{ScriptedReplica, append, network, vote};
use crate::network::{NoPeers, RaftTransport};

async fn peer(transport: Arc<dyn RaftTransport>) -> ReplicaClient {
    network(transport)
        .0
        .new_client(2, &ReplicaMember::default())
        .await
}

fn option() -> RPCOption {
    RPCOption::new(Duration::from_millis(200))
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_not_reached_or_does_not_answer_grants_nothing() {
    let (silent, _unanswered) = ScriptedReplica::new();
    let transports: [Arc<dyn RaftTransport>; 2] = [Arc::new(NoPeers), silent];
    for transport in transports {
        let mut peer = peer(transport).await;
        let request = || VoteRequest::new(vote(), None);
        let begun = tokio::time::Instant::now();
        assert!(
            RaftNetworkV2::pre_vote(&mut peer, request(), option())
                .await
                .is_err()
        );
        assert!(
            RaftNetworkV2::vote(&mut peer, request(), option())
                .await
                .is_err()
        );
        assert!(
            RaftNetworkV2::append_entries(&mut peer, append(0, &[1]), option())
                .await
                .is_err()
        );
        assert!(begun.elapsed() < Duration::from_secs(10));
    }
}

#[tokio::test]
async fn an_answer_that_does_not_fit_the_request_is_an_error() {
    let (transport, mut asked) = ScriptedReplica::new();
    let mut peer = peer(transport).await;
    tokio::spawn(async move {
        asked
            .recv()
            .await
            .unwrap()
            .respond(&ReplicaResponse::Voted(VoteResponse::new(
                vote(),
                None,
                true,
            )));
        asked
            .recv()
            .await
            .unwrap()
            .respond(&ReplicaResponse::Received(SnapshotReceipt::Continue));
    });
    let appended = RaftNetworkV2::append_entries(&mut peer, append(0, &[1]), option()).await;
    assert!(
        matches!(appended, Err(RpcError::Unreachable(_))),
        "{appended:?}"
    );
    let voted = RaftNetworkV2::pre_vote(&mut peer, VoteRequest::new(vote(), None), option()).await;
    assert!(matches!(voted, Err(RpcError::Unreachable(_))), "{voted:?}");
}

#[tokio::test]
async fn a_replica_asks_for_no_votes_while_its_promise_holds() {
    let mut peer = peer(Arc::new(NoPeers)).await;
    let promise = peer.link.network.promise.clone();
    let lease = Duration::from_secs(60);
    assert!(promise.lock().renew(4, lease, tokio::time::Instant::now()));
    let refused = RaftNetworkV2::vote(&mut peer, VoteRequest::new(vote(), None), option())
        .await
        .unwrap();
    assert!(!refused.vote_granted);
    let transfer = VoteRequest {
        leadership_transfer: true,
        ..VoteRequest::new(vote(), None)
    };
    assert!(
        RaftNetworkV2::vote(&mut peer, transfer, option())
            .await
            .is_err(),
        "it goes to the transport"
    );
    assert!(
        !promise.lock().renew(4, lease, tokio::time::Instant::now()),
        "it has voted for itself"
    );
}
