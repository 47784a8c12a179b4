//! The node's end of a streaming subscription.
//!
//! An app responds with the id of the CloudEvent. Publishers may give two events the same id, so a
//! response belongs to the oldest *open* (sent but unanswered) event with its id.

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use callboard_proto::dapr::runtime::TopicEventRequest;
use callboard_pubsub_core::delivery::AppVerdict;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// How many events wait for the connection.
const MAX_UNSENT: usize = 16;
/// How many streams may end while the same event is open. Each further one costs that event an
/// attempt.
const TOLERATED_ENDS: usize = 3;
/// How many ends of streams a node remembers.
const MAX_RECORDED_ENDS: usize = 4_096;

/// The hashed ids of the latest events that were open when a stream of this node ended.
#[derive(Default)]
pub struct StreamEnds(Mutex<VecDeque<u64>>);

impl StreamEnds {
    /// Records one more end at this event, and returns how many are known.
    fn record(&self, id: &str) -> usize {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(id);
        let mut ends = self.0.lock();
        if ends.len() >= MAX_RECORDED_ENDS {
            ends.pop_front();
        }
        ends.push_back(hash);
        ends.iter().filter(|recorded| **recorded == hash).count()
    }
}

/// Sends events to one stream, and matches the app's responses with them.
pub struct TopicStream {
    events: mpsc::Sender<TopicEventRequest>,
    /// The events that await a response, in the order in which they were sent. The slots of the
    /// handler limit their number.
    open: Mutex<Vec<(String, oneshot::Sender<AppVerdict>)>>,
    ends: Arc<StreamEnds>,
    pub ended: CancellationToken,
}

impl TopicStream {
    pub fn new(
        ended: CancellationToken,
        ends: Arc<StreamEnds>,
    ) -> (Arc<Self>, mpsc::Receiver<TopicEventRequest>) {
        let (events, unsent) = mpsc::channel(MAX_UNSENT);
        (
            Arc::new(Self {
                events,
                open: Mutex::default(),
                ends,
                ended,
            }),
            unsent,
        )
    }

    /// Sends an event, and waits for its response. If the stream ends first, the attempt does not
    /// count: SDKs read ahead, so the handler may never have seen the event.
    pub async fn deliver(&self, event: TopicEventRequest, is_isolated: bool) -> AppVerdict {
        let id = event.id.clone();
        let size = event.data.len();

        let exchange = async {
            let permit = self.events.reserve().await.ok()?;
            let (sender, receiver) = oneshot::channel();
            {
                let mut open = self.open.lock();
                // Forget the attempts that have timed out.
                open.retain(|(_, sender)| !sender.is_closed());
                open.push((event.id.clone(), sender));
                permit.send(event);
            }
            receiver.await.ok()
        };

        tokio::select! {
            biased;
            verdict = exchange => verdict.unwrap_or(AppVerdict::Unavailable),
            () = self.ended.cancelled() => self.verdict_for_ended_stream(&id, size, is_isolated),
        }
    }

    /// Returns the verdict for an event whose stream has ended.
    ///
    /// An event at which streams end again and again probably crashes its handler, and must run out
    /// of attempts. Or it is larger than the SDK's limit for a message, which is 4 MiB by default.
    fn verdict_for_ended_stream(&self, id: &str, size: usize, is_isolated: bool) -> AppVerdict {
        let ends = self.ends.record(id);
        // An isolated event has been interrupted before. If this is its first end here, an earlier
        // node process saw that. Fail it now: a node that exits with its app would never reach
        // `TOLERATED_ENDS`.
        let is_new_here = ends == 1;
        if is_isolated && (is_new_here || ends > TOLERATED_ENDS) {
            return AppVerdict::failure(format!(
                "several streams have ended at this event of {size} bytes"
            ));
        }
        AppVerdict::Interrupted
    }

    /// Completes the oldest open event with this id.
    pub fn complete(&self, id: &str, verdict: AppVerdict) {
        let mut open = self.open.lock();
        if let Some(index) = open.iter().position(|(sent, _)| sent == id) {
            let (_, sender) = open.remove(index);
            // The receiver has been dropped if the attempt has timed out.
            let _ = sender.send(verdict);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn each_answer_ends_one_event_and_the_end_of_the_stream_gives_the_others_back() {
        let (stream, _unsent) = TopicStream::new(CancellationToken::new(), Arc::default());
        let event = || TopicEventRequest {
            id: "same".to_owned(),
            ..TopicEventRequest::default()
        };
        let (mut first, mut second) = (
            stream.deliver(event(), false).boxed(),
            stream.deliver(event(), false).boxed(),
        );
        assert_eq!(
            ((&mut first).now_or_never(), (&mut second).now_or_never()),
            (None, None)
        );
        stream.complete("other", AppVerdict::failure("not of this stream"));
        stream.complete("same", AppVerdict::Success);
        assert_eq!(
            (first.await, (&mut second).now_or_never()),
            (AppVerdict::Success, None)
        );
        stream.ended.cancel();
        assert_eq!(second.await, AppVerdict::Interrupted);
    }

    #[test]
    fn an_isolated_event_fails_at_once_on_a_node_that_has_restarted() {
        let (stream, _unsent) = TopicStream::new(CancellationToken::new(), Arc::default());
        assert!(matches!(
            stream.verdict_for_ended_stream("a", 0, true),
            AppVerdict::Failure(..)
        ));
    }

    #[tokio::test]
    async fn only_an_isolated_event_fails_and_only_after_several_streams_have_ended_at_it() {
        let ends = Arc::<StreamEnds>::default();
        let event = |id: &str| TopicEventRequest {
            id: id.to_owned(),
            ..TopicEventRequest::default()
        };
        for end in 1..=TOLERATED_ENDS + 2 {
            let (stream, _unsent) = TopicStream::new(CancellationToken::new(), ends.clone());
            let (mut first, mut second) = (
                stream.deliver(event("a"), end > 1).boxed(),
                stream.deliver(event("b"), false).boxed(),
            );
            assert_eq!(
                ((&mut first).now_or_never(), (&mut second).now_or_never()),
                (None, None)
            );
            stream.ended.cancel();
            assert_eq!(
                matches!(first.await, AppVerdict::Failure(..)),
                end > TOLERATED_ENDS
            );
            assert_eq!(second.await, AppVerdict::Interrupted);
        }
    }
}
