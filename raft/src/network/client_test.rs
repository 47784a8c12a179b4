//! A replica that does not answer has granted nothing, and no request waits for it for ever.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::*;
use crate::convert::peer::{PeerMessage, ReplicaRequest, decode_message};
use crate::network::NoPeers;
use crate::type_config::{EntryPayload, LeaderId, RaftEntry, log_id};

/// Never answers, and ignores the time limit.
struct Silent;

impl RaftTransport for Silent {
    fn send<'a>(
        &'a self,
        _to: MessageTarget<'a>,
        _lane: RaftLane,
        _body: Bytes,
        _timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        Box::pin(std::future::pending())
    }
}

/// Gives a fixed answer, and remembers what it was sent.
struct Scripted {
    answer: Bytes,
    sent: Mutex<Vec<(RaftLane, usize, Duration)>>,
    last: Mutex<Bytes>,
}

impl Scripted {
    fn new(response: &ReplicaResponse) -> Arc<Self> {
        Arc::new(Self { answer: response.encode(), sent: Mutex::default(), last: Mutex::default() })
    }
}

impl RaftTransport for Scripted {
    fn send<'a>(
        &'a self,
        _to: MessageTarget<'a>,
        lane: RaftLane,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        self.sent.lock().push((lane, body.len(), timeout));
        *self.last.lock() = body;
        Box::pin(async move { Ok(self.answer.clone()) })
    }
}

async fn peer(transport: Arc<dyn RaftTransport>) -> ReplicaClient {
    let group = GroupId::Meta;
    let mut network = GroupNetwork { transport, group, replica: 1, pins: Arc::default(), promise: Arc::default() };
    network.new_client(2, &ReplicaMember::default()).await
}

fn vote() -> Vote {
    Vote { leader_id: LeaderId { term: 5, voted_for: 1 }, committed: false }
}

fn option() -> RPCOption {
    RPCOption::new(Duration::from_millis(200))
}

fn append(sizes: &[usize]) -> AppendEntriesRequest<TypeConfig> {
    let entry = |(index, size): (usize, &usize)| {
        let register = callboard_machine::meta::MetaCommand::RegisterTypes {
            namespace: "n".repeat(*size),
            app_id: String::new(),
            types: Vec::new(),
        };
        let proposal = crate::type_config::LogProposal::Meta(Arc::new(register));
        RaftEntry { log_id: log_id(5, index as u64 + 1), payload: EntryPayload::Normal(proposal) }
    };
    let entries = sizes.iter().enumerate().map(entry).collect();
    AppendEntriesRequest { vote: vote(), prev_log_id: Some(log_id(5, 0)), entries, leader_commit: None }
}

#[tokio::test]
async fn a_replica_that_is_not_reached_or_does_not_answer_grants_nothing() {
    let transports: [Arc<dyn RaftTransport>; 2] = [Arc::new(NoPeers), Arc::new(Silent)];
    for transport in transports {
        let mut peer = peer(transport).await;
        let request = || VoteRequest::new(vote(), None);
        let begun = Instant::now();
        assert!(RaftNetworkV2::pre_vote(&mut peer, request(), option()).await.is_err());
        assert!(RaftNetworkV2::vote(&mut peer, request(), option()).await.is_err());
        assert!(RaftNetworkV2::append_entries(&mut peer, append(&[1]), option()).await.is_err());
        assert!(begun.elapsed() < Duration::from_secs(10));
    }
}

#[tokio::test]
async fn an_answer_that_does_not_fit_the_request_is_an_error() {
    let granted = VoteResponse::new(vote(), None, true);
    let mut peer = peer(Scripted::new(&ReplicaResponse::Voted(granted))).await;
    assert!(RaftNetworkV2::append_entries(&mut peer, append(&[1]), option()).await.is_err());
    let mut mute = self::peer(Scripted::new(&ReplicaResponse::Received(SnapshotReceipt::GoOn))).await;
    assert!(RaftNetworkV2::pre_vote(&mut mute, VoteRequest::new(vote(), None), option()).await.is_err());
}

#[tokio::test]
async fn a_leader_tells_a_replica_what_that_has_confirmed_in_its_term() {
    let transport = Scripted::new(&ReplicaResponse::Appended(AppendEntriesResponse::Success));
    let mut peer = peer(transport.clone()).await;
    for (term, entries, told) in [(5, 3, 0), (5, 1, 3), (6, 1, 0), (6, 1, 1)] {
        let mut request = append(&vec![100; entries]);
        request.vote.leader_id.term = term;
        RaftNetworkV2::append_entries(&mut peer, request, option()).await.unwrap();
        let sent = decode_message(&transport.last.lock()).unwrap();
        let PeerMessage::Request { request: sent, .. } = sent else { panic!("{sent:?}") };
        assert!(matches!(sent, ReplicaRequest::Append { acknowledged, .. } if acknowledged == told), "{sent:?}");
    }
}

#[tokio::test]
async fn an_append_is_cut_to_what_one_message_carries_and_reports_that() {
    let success = ReplicaResponse::Appended(AppendEntriesResponse::Success);
    let send = async |sizes: &[usize]| {
        let transport = Scripted::new(&success);
        let mut peer = peer(transport.clone()).await;
        let answer = RaftNetworkV2::append_entries(&mut peer, append(sizes), option()).await.unwrap();
        let [(lane, bytes, timeout)] = transport.sent.lock()[..] else { panic!("one message") };
        (answer, lane, bytes, timeout)
    };
    let (answer, lane, bytes, timeout) = send(&[100, 100, 100]).await;
    assert_eq!((answer, lane), (AppendEntriesResponse::Success, RaftLane::Raft));
    assert!(bytes < 600 && timeout < Duration::from_millis(160), "{bytes} {timeout:?}");
    let part = 1 << 20;
    let (answer, lane, bytes, timeout) = send(&[part - 100, part - 100, 1_000, 1]).await;
    assert_eq!((answer, lane), (AppendEntriesResponse::PartialSuccess(Some(log_id(5, 2))), RaftLane::Bulk));
    assert!(bytes <= APPEND_BYTES + 1_000 && timeout >= Duration::from_millis(390), "{bytes} {timeout:?}");
    // An entry that is larger than a message is sent alone.
    let (answer, ..) = send(&[3 * part, 1]).await;
    assert_eq!(answer, AppendEntriesResponse::PartialSuccess(Some(log_id(5, 1))));
    let (answer, ..) = send(&[3 * part]).await;
    assert_eq!(answer, AppendEntriesResponse::Success);
    // A conflict is reported as such, even if only a part was sent.
    let mut peer = peer(Scripted::new(&ReplicaResponse::Appended(AppendEntriesResponse::Conflict))).await;
    let answer = RaftNetworkV2::append_entries(&mut peer, append(&[3 * part, 1]), option()).await.unwrap();
    assert_eq!(answer, AppendEntriesResponse::Conflict);
}

#[tokio::test(start_paused = true)]
async fn a_follower_learns_late_what_is_committed_and_gets_entries_at_once() {
    let (made, mut waiting) = tokio::sync::mpsc::unbounded_channel();
    let mut sent = Box::pin(with_late_commits(stream::poll_fn(move |cx| waiting.poll_recv(cx))));
    let began = tokio::time::Instant::now();
    // The entries and the commit index of the appends that openraft makes. Then those of the one that leaves, and when.
    let steps: [(&[(usize, u64)], _, _); 5] = [
        (&[(1, 1)], (1, 1), Duration::ZERO),
        (&[(1, 2)], (1, 1), Duration::ZERO),
        (&[(0, 3), (0, 4), (2, 4)], (2, 1), Duration::ZERO),
        (&[(0, 5), (0, 6)], (0, 6), COMMIT_DELAY),
        (&[(1, 7)], (1, 6), COMMIT_DELAY),
    ];
    for (appends, (entries, commit), at) in steps {
        for (entries, commit) in appends {
            let leader_commit = Some(log_id(1, *commit));
            made.send(AppendEntriesRequest { leader_commit, ..append(&vec![1; *entries]) }).unwrap();
        }
        let next = sent.next().await.unwrap();
        assert_eq!((next.entries.len(), next.leader_commit, began.elapsed()), (entries, Some(log_id(1, commit)), at));
    }
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_does_not_wait() {
    let (began, heartbeat) = (tokio::time::Instant::now(), stream::iter([append(&[])]));
    assert_eq!((with_late_commits(heartbeat).count().await, began.elapsed()), (1, Duration::ZERO));
}

#[tokio::test]
async fn a_replica_asks_for_no_votes_while_its_promise_holds() {
    let transport = Arc::new(crate::network::NoPeers);
    let (mut peer, lease) = (peer(transport).await, Duration::from_secs(60));
    assert!(peer.network.promise.lock().renew(4, lease, tokio::time::Instant::now()));
    let refused = RaftNetworkV2::vote(&mut peer, VoteRequest::new(vote(), None), option()).await.unwrap();
    assert!(!refused.vote_granted);
    let transfer = VoteRequest { leadership_transfer: true, ..VoteRequest::new(vote(), None) };
    assert!(RaftNetworkV2::vote(&mut peer, transfer, option()).await.is_err(), "it goes to the transport");
    assert!(!peer.network.promise.lock().renew(4, lease, tokio::time::Instant::now()), "it has voted for itself");
}

#[tokio::test]
async fn damaged_rows_fail_a_snapshot_and_do_not_end_its_sender() {
    let chunks = SnapshotChunks::new(std::iter::once(Err(crate::convert::corrupt("row", "a bit has changed"))));
    assert!(matches!(read_chunk(chunks).await, Err(StreamingError::Unreachable(_))));
}
