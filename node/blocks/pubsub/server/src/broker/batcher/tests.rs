//! Which publishes share a command, and which response each one gets.

use callboard_machine::partition::CommandRejection;
use callboard_machine::partition::topic::{BacklogOverflow, TopicRejection};
use callboard_types::TopicKey;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;

use super::*;

const LIMIT: BacklogLimit = BacklogLimit {
    events: 100,
    bytes: 1 << 20,
    overflow: BacklogOverflow::Refuse,
};

/// The first letter of each event of a command, and the way to its response.
type HeldCommand = (String, oneshot::Sender<Result<(), Error>>);

impl ShardWriter for mpsc::UnboundedSender<HeldCommand> {
    async fn commit(&self, _shard: &ShardKey, op: TopicOp) -> Result<(), Error> {
        let TopicOp::Publish { events, .. } = op else {
            panic!("{op:?} is no publish")
        };
        let (response, answered) = oneshot::channel();
        self.send((
            events
                .iter()
                .map(|event| char::from(event.data[0]))
                .collect(),
            response,
        ))
        .expect("the test runs");
        answered.await.unwrap_or(Err(Error::Closed))
    }
}

/// A batcher whose commands the test responds to.
struct BatcherRig {
    batcher: Arc<PublishBatcher<mpsc::UnboundedSender<HeldCommand>>>,
    commands: mpsc::UnboundedReceiver<HeldCommand>,
}

impl BatcherRig {
    fn new() -> Self {
        let (writer, commands) = mpsc::unbounded_channel();
        Self {
            batcher: PublishBatcher::new(writer, Tasks::new()),
            commands,
        }
    }

    /// Sets the age of the running commands. Zero stays zero, however slow the test is.
    fn set_age(&self, age: Duration) {
        let since = if age.is_zero() {
            Instant::MAX
        } else {
            clock::monotonic().saturating_sub(age)
        };
        self.batcher
            .waiting
            .lock()
            .values_mut()
            .for_each(|batch| batch.since = since);
    }

    /// The letters of the commands that have begun, and were not taken yet.
    fn begun(&mut self) -> Vec<String> {
        std::iter::from_fn(|| self.commands.try_recv().ok())
            .map(|(letters, _)| letters)
            .collect()
    }

    /// Begins to publish one event.
    fn begin(
        &self,
        number: u32,
        data: &str,
        limit: BacklogLimit,
    ) -> BoxFuture<'static, PublishOutcome> {
        self.set_age(Duration::ZERO);
        self.begin_at_this_age(number, data, limit)
    }

    fn begin_at_this_age(
        &self,
        number: u32,
        data: &str,
        limit: BacklogLimit,
    ) -> BoxFuture<'static, PublishOutcome> {
        let (batcher, shard) = (
            self.batcher.clone(),
            TopicKey::new("n", "p", "t").shard(number),
        );
        let events = vec![EventRecord {
            data: data.to_owned().into(),
            ..EventRecord::default()
        }];
        let mut publish = async move { batcher.publish(&shard, events, limit).await }.boxed();
        assert!(
            publish.as_mut().now_or_never().is_none(),
            "{data} is answered before its command"
        );
        publish
    }

    fn publish(&self, data: &str) -> BoxFuture<'static, PublishOutcome> {
        self.begin(0, data, LIMIT)
    }

    async fn answer(&mut self, letters: &str, outcome: Result<(), Error>) {
        let command = tokio::time::timeout(Duration::from_secs(1), self.commands.recv()).await;
        let (events, response) = command.ok().flatten().expect("a command");
        assert_eq!(events, letters);
        // Its publisher may have left.
        let _ = response.send(outcome);
    }
}

fn full() -> Result<(), Error> {
    let rejection = CommandRejection::Topic(TopicRejection::BacklogFull {
        topic: "t".to_owned(),
    });
    Err(OwnerError::from(rejection).into())
}

#[tokio::test(start_paused = true)]
async fn publishes_that_come_during_a_command_share_the_next_one_and_its_outcome() {
    let mut rig = BatcherRig::new();
    let [a, b, c] = ["a", "b", "c"].map(|data| rig.publish(data));
    rig.answer("a", Ok(())).await;
    assert!(a.await.is_ok());
    rig.answer("bc", Err(OwnerError::Unknown("lost".into()).into()))
        .await;
    rig.commands.close();
    for publish in [b, c] {
        assert!(matches!(
            *publish.await.expect_err("its batch has failed"),
            Error::Owner(OwnerError::Unknown(_))
        ));
    }
    assert!(rig.batcher.waiting.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn after_a_rejected_batch_each_publish_is_tried_alone() {
    let mut rig = BatcherRig::new();
    let [a, b, c] = ["a", "b", "c"].map(|data| rig.publish(data));
    let owner = async {
        for (letters, outcome) in [("a", Ok(())), ("bc", full()), ("b", Ok(())), ("c", full())] {
            rig.answer(letters, outcome).await;
        }
    };
    let ((), outcomes) = tokio::join!(owner, async { [a.await, b.await, c.await] });
    assert_eq!(outcomes.map(|outcome| outcome.is_ok()), [true, true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_begins_when_the_publisher_before_it_leaves() {
    let mut rig = BatcherRig::new();
    let [a, b] = ["a", "b"].map(|data| rig.publish(data));
    drop(a);
    rig.answer("a", Ok(())).await;
    rig.answer("b", Ok(())).await;
    assert!(b.await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_batch_ends_when_all_its_publishers_have_left() {
    let mut rig = BatcherRig::new();
    let [a, b] = ["a", "b"].map(|data| rig.publish(data));
    rig.answer("a", Ok(())).await;
    assert!(a.await.is_ok());
    let (_, mut response) = rig.commands.recv().await.expect("the batch");
    drop(b);
    tokio::time::timeout(Duration::from_secs(1), response.closed())
        .await
        .expect("its command is dropped");
}

#[tokio::test(start_paused = true)]
async fn no_publish_waits_for_a_command_that_hangs() {
    let mut rig = BatcherRig::new();
    let _hangs = rig.publish("a");
    rig.set_age(STALE_AFTER * 2);
    let _later = rig.begin_at_this_age(0, "b", LIMIT);
    assert_eq!(rig.begun(), ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn what_does_not_fit_into_the_batch_does_not_wait() {
    let mut rig = BatcherRig::new();
    let mut publishes = vec![rig.publish("a"), rig.publish("b")];
    publishes.push(rig.begin(1, "shard", LIMIT));
    publishes.push(rig.begin(0, "other limit", BacklogLimit { events: 1, ..LIMIT }));
    publishes.push(rig.publish(&"l".repeat(MAX_BATCHED_PUBLISH_BYTES)));
    publishes.extend(
        (0..MAX_BATCH_BYTES / MAX_BATCHED_PUBLISH_BYTES)
            .map(|_| rig.publish(&"f".repeat(MAX_BATCHED_PUBLISH_BYTES - 64))),
    );
    assert_eq!(rig.begun(), ["a", "s", "o", "l", "f"]);
}
