//! A replica that does not respond has granted nothing, and no request waits for it for ever.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use tokio::time::Instant;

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

/// Sends one append with entries of these sizes, and returns its outcome.
async fn send_append(peer: &mut ReplicaClient, sizes: &[usize]) -> Option<AppendOutcome> {
    let appends = stream::iter([append(0, sizes)]);
    let mut outcomes = peer.stream_append(appends, option()).await.unwrap();
    outcomes.next().await
}

#[tokio::test(start_paused = true)]
async fn a_lost_heartbeat_ends_at_its_own_timeout_and_an_append_later() {
    let (silent, _unanswered) = ScriptedReplica::new();
    let (mut network, _log_end) = network(silent);
    let member = ReplicaMember::default();

    let begun = Instant::now();
    let mut heartbeats = network.new_heartbeat_client(2, &member).await;
    assert_eq!(send_append(&mut heartbeats, &[]).await, None);
    assert_eq!(begun.elapsed(), option().hard_ttl());

    let begun = Instant::now();
    send_append(&mut network.new_client(2, &member).await, &[1]).await;
    assert!(begun.elapsed() > option().hard_ttl());
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_not_reached_or_does_not_answer_grants_nothing() {
    let (silent, _unanswered) = ScriptedReplica::new();
    let transports: [Arc<dyn RaftTransport>; 2] = [Arc::new(NoPeers), silent];
    for transport in transports {
        let mut peer = peer(transport).await;
        let request = || VoteRequest::new(vote(), None);
        let begun = Instant::now();
        assert!(peer.pre_vote(request(), option()).await.is_err());
        assert!(peer.vote(request(), option()).await.is_err());
        assert!(matches!(send_append(&mut peer, &[1]).await, Some(Err(_))));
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
    let appended = send_append(&mut peer, &[1]).await;
    assert!(
        matches!(appended, Some(Err(RpcError::Unreachable(_)))),
        "{appended:?}"
    );
    let voted = peer
        .pre_vote(VoteRequest::new(vote(), None), option())
        .await;
    assert!(matches!(voted, Err(RpcError::Unreachable(_))), "{voted:?}");
}

#[tokio::test]
async fn a_replica_asks_for_no_votes_while_its_promise_holds() {
    let mut peer = peer(Arc::new(NoPeers)).await;
    let promise = peer.link.network.promise.clone();
    let lease = Duration::from_secs(60);
    assert!(promise.lock().renew(4, lease, Instant::now()));
    let refused = peer
        .vote(VoteRequest::new(vote(), None), option())
        .await
        .unwrap();
    assert!(!refused.vote_granted);
    let transfer = VoteRequest {
        leadership_transfer_from: Some(vote()),
        ..VoteRequest::new(vote(), None)
    };
    assert!(
        peer.vote(transfer, option()).await.is_err(),
        "it goes to the transport"
    );
    assert!(
        !promise.lock().renew(4, lease, Instant::now()),
        "it has voted for itself"
    );
}
