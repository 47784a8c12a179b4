//! Appends overlap, and openraft gets their responses in order.

use futures_util::FutureExt;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use super::*;
use crate::convert::peer::ReplicaRequest;
use crate::network::scripted_test::{ScriptedMessage, ScriptedReplica, TERM, append, network};
use crate::type_config::{LeaderId, ReplicaMember, log_id};

const SMALL: usize = 100;
const SUCCESS: ReplicaResponse = ReplicaResponse::Appended(AppendResponse::Success);

/// The test plays openraft and the other replica. The clock stands still while anything can run.
struct PipelineRig {
    link: ReplicaLink,
    progress: AppendProgress,
    log_end: watch::Sender<Option<LogId>>,
    messages: UnboundedReceiver<ScriptedMessage>,
}

/// One stream of appends.
struct RunningPipeline<'r> {
    made: UnboundedSender<AppendRequest>,
    outcomes: Fuse<stream::BoxStream<'r, AppendOutcome>>,
    log_end: &'r watch::Sender<Option<LogId>>,
    messages: &'r mut UnboundedReceiver<ScriptedMessage>,
}

impl PipelineRig {
    fn new() -> Self {
        let (transport, messages) = ScriptedReplica::new();
        let (network, log_end) = network(transport);
        let link = ReplicaLink {
            network,
            target: 2,
            member: ReplicaMember::default(),
        };
        Self {
            link,
            progress: AppendProgress::new(),
            log_end,
            messages,
        }
    }

    fn run(&mut self) -> RunningPipeline<'_> {
        let (made, mut appends) = mpsc::unbounded_channel();
        let appends = stream::poll_fn(move |cx| appends.poll_recv(cx));
        let outcomes = AppendPipeline::run(&self.link, &mut self.progress, appends);
        RunningPipeline {
            made,
            outcomes: outcomes.boxed().fuse(),
            log_end: &self.log_end,
            messages: &mut self.messages,
        }
    }
}

impl RunningPipeline<'_> {
    fn make(&self, append: AppendRequest) {
        if let Some(last) = append.entries.last() {
            self.log_end.send_replace(Some(last.log_id));
        }
        self.made.send(append).unwrap();
    }

    /// The next message that leaves, and how long that has taken.
    async fn message(&mut self) -> (ScriptedMessage, Duration) {
        let began = Instant::now();
        tokio::select! {
            biased;
            outcome = self.outcomes.next() => panic!("{outcome:?}"),
            message = self.messages.recv() => (message.unwrap(), began.elapsed()),
        }
    }

    async fn send(&mut self, append: AppendRequest) -> ScriptedMessage {
        self.make(append);
        self.message().await.0
    }

    async fn sends_nothing(&mut self) -> bool {
        tokio::time::timeout(Duration::from_secs(1), self.message())
            .await
            .is_err()
    }

    /// The indexes that openraft gets as acknowledged, without a wait.
    fn acknowledged(&mut self) -> Vec<u64> {
        let ready = std::iter::from_fn(|| self.outcomes.next().now_or_never().flatten());
        ready
            .map(|outcome| outcome.unwrap().unwrap().unwrap().index)
            .collect()
    }
}

fn sent(message: &ScriptedMessage) -> (&AppendRequest, u64, bool) {
    let ReplicaRequest::Append {
        request,
        acknowledged,
        is_pipelined,
    } = &message.request
    else {
        panic!("an append")
    };
    (request, *acknowledged, *is_pipelined)
}

/// The response of a replica whose log ends with the entry `last`.
fn conflict(last: u64) -> ReplicaResponse {
    let hint = ConflictHint::new(vec![log_id(TERM, last)]);
    ReplicaResponse::Appended(AppendResponse::Conflict(hint))
}

fn committed(index: u64, append: AppendRequest) -> AppendRequest {
    AppendRequest {
        leader_commit: Some(log_id(TERM, index)),
        ..append
    }
}

#[tokio::test(start_paused = true)]
async fn appends_overlap_and_their_answers_come_in_order() {
    let mut rig = PipelineRig::new();
    let mut pipeline = rig.run();
    let first = pipeline.send(append(0, &[SMALL])).await;
    let second = pipeline.send(append(1, &[SMALL, SMALL])).await;
    assert_eq!([sent(&first).2, sent(&second).2], [false, true]);
    second.respond(&SUCCESS);
    assert_eq!(pipeline.acknowledged(), [0; 0]);
    first.respond(&SUCCESS);
    assert_eq!(pipeline.acknowledged(), [1, 3]);
}

#[tokio::test(start_paused = true)]
async fn the_commit_index_alone_delays_neither_an_answer_nor_the_next_write() {
    let mut rig = PipelineRig::new();
    let mut pipeline = rig.run();
    let first = pipeline.send(append(0, &[SMALL])).await;
    pipeline.make(committed(1, append(1, &[])));
    assert!(pipeline.sends_nothing().await);
    first.respond(&SUCCESS);
    assert_eq!(pipeline.acknowledged(), [1]);
    let (_empty, _) = pipeline.message().await;
    pipeline.make(append(1, &[SMALL]));
    let (next, after) = pipeline.message().await;
    assert_eq!((sent(&next).2, after), (false, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn small_appends_are_spaced_by_the_round_trip_and_batches_are_not() {
    for (round_trip, size, spacing) in [(1, SMALL, 20), (160, SMALL, 10), (1, BATCH_BYTES, 0)] {
        let mut rig = PipelineRig::new();
        let mut pipeline = rig.run();
        let first = pipeline.send(append(0, &[SMALL])).await;
        tokio::time::advance(Duration::from_millis(round_trip)).await;
        first.respond(&SUCCESS);
        assert_eq!(pipeline.acknowledged(), [1]);
        let _second = pipeline.send(append(1, &[size])).await;
        pipeline.make(append(2, &[SMALL]));
        assert_eq!(
            pipeline.message().await.1,
            Duration::from_millis(spacing),
            "{round_trip} ms, {size} bytes"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_bytes_in_flight_are_limited_and_many_take_the_other_lane() {
    let mut rig = PipelineRig::new();
    let mut pipeline = rig.run();
    let first = pipeline.send(append(0, &[200 << 10])).await;
    let second = pipeline.send(append(1, &[200 << 10])).await;
    assert_eq!([first.lane, second.lane], [RaftLane::Raft, RaftLane::Bulk]);
    pipeline.make(append(2, &[SMALL]));
    assert!(pipeline.sends_nothing().await);
    first.respond(&SUCCESS);
    assert_eq!(pipeline.acknowledged(), [1]);
    pipeline.message().await;
}

/// The rate of the rig is 1 MiB a second.
#[tokio::test(start_paused = true)]
async fn only_the_backlog_counts_for_the_rate_of_transfers() {
    let mut rig = PipelineRig::new();
    let mut pipeline = rig.run();
    let mut waits = Vec::new();
    for index in 0..4 {
        pipeline.make(committed(2 + index, append(index, &[1 << 20])));
        let (message, after) = pipeline.message().await;
        waits.push(after.as_secs_f64().round() as u64);
        message.respond(&SUCCESS);
        assert_eq!(pipeline.acknowledged(), [index + 1]);
    }
    assert_eq!(waits, [0, 1, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_conflict_names_the_missing_entry_and_describes_the_log_of_the_replica() {
    let mut rig = PipelineRig::new();
    let mut pipeline = rig.run();
    pipeline
        .send(append(9, &[SMALL]))
        .await
        .respond(&conflict(4));

    let expected = AppendError::Conflict {
        log_id: log_id(TERM, 9),
        hint: Some(ConflictHint::new(vec![log_id(TERM, 4)])),
    };
    assert_eq!(pipeline.outcomes.next().await, Some(Ok(Err(expected))));
    assert!(pipeline.outcomes.next().await.is_none());
}

/// openraft would take it for a replica that has lost entries.
#[tokio::test(start_paused = true)]
async fn the_conflict_of_an_append_that_has_overtaken_another_only_ends_the_pipeline() {
    let mut rig = PipelineRig::new();
    let mut pipeline = rig.run();
    let first = pipeline.send(append(0, &[SMALL])).await;
    pipeline
        .send(append(1, &[SMALL]))
        .await
        .respond(&conflict(0));
    first.respond(&SUCCESS);
    assert_eq!(pipeline.acknowledged(), [1]);
    assert!(pipeline.outcomes.is_done());
}

#[tokio::test(start_paused = true)]
async fn after_a_refusal_one_entry_goes_alone() {
    let mut rig = PipelineRig::new();
    let mut pipeline = rig.run();
    let refused = pipeline.send(append(0, &[SMALL; 3])).await;
    let _dropped = pipeline.send(append(3, &[SMALL])).await;
    refused
        .reply
        .send(Err(TransportError::Refused("full".to_owned())))
        .unwrap();
    assert!(pipeline.outcomes.next().await.unwrap().is_err());
    assert!(pipeline.outcomes.next().await.is_none());
    drop(pipeline);

    let mut pipeline = rig.run();
    let alone = pipeline.send(append(0, &[SMALL; 4])).await;
    assert_eq!(sent(&alone).0.entries.len(), 1);
    pipeline.make(append(4, &[SMALL]));
    assert!(pipeline.sends_nothing().await);
    alone.respond(&SUCCESS);
    assert_eq!(pipeline.acknowledged(), [1]);
    assert!(pipeline.outcomes.is_done());
    drop(pipeline);

    assert_eq!(
        sent(&rig.run().send(append(1, &[SMALL; 4])).await)
            .0
            .entries
            .len(),
        4
    );
}

#[tokio::test(start_paused = true)]
async fn a_leader_tells_a_replica_what_that_has_confirmed_in_its_term() {
    let mut rig = PipelineRig::new();
    for (term, entries, told) in [(5, 3, 0), (5, 1, 3), (6, 1, 0), (6, 1, 1)] {
        let mut pipeline = rig.run();
        let mut request = append(0, &vec![SMALL; entries]);
        request.vote.leader_id = LeaderId { term, voted_for: 1 };
        let message = pipeline.send(request).await;
        assert_eq!(sent(&message).1, told);
        message.respond(&SUCCESS);
        assert_eq!(pipeline.acknowledged(), [entries as u64]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_learns_late_what_is_committed_and_gets_entries_at_once() {
    let mut rig = PipelineRig::new();
    let mut pipeline = rig.run();
    let began = Instant::now();
    // The entries and the commit index of the appends that openraft makes. Then those of the one
    // that leaves, and when.
    let steps: [(&[(usize, u64)], _, _); 5] = [
        (&[(1, 1)], (1, 1), Duration::ZERO),
        (&[(1, 2)], (1, 1), Duration::ZERO),
        (&[(0, 3), (0, 4), (2, 4)], (2, 1), Duration::ZERO),
        (&[(0, 5), (0, 6)], (0, 6), COMMIT_DELAY),
        (&[(1, 7)], (1, 6), COMMIT_DELAY),
    ];
    for (appends, (entries, commit), at) in steps {
        for (entries, commit) in appends {
            pipeline.make(committed(*commit, append(9, &vec![1; *entries])));
        }
        let (message, _) = pipeline.message().await;
        let next = sent(&message).0;
        assert_eq!(
            (next.entries.len(), next.leader_commit, began.elapsed()),
            (entries, Some(log_id(TERM, commit)), at)
        );
        message.respond(&SUCCESS);
        assert_eq!(pipeline.acknowledged().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_does_not_wait() {
    let mut rig = PipelineRig::new();
    let mut pipeline = rig.run();
    pipeline.make(append(0, &[]));
    pipeline.made = mpsc::unbounded_channel().0;
    assert_eq!(pipeline.message().await.1, Duration::ZERO);
}
