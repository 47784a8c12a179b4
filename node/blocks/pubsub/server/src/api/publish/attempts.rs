//! Retries a publish under a resiliency policy.

use std::collections::BTreeSet;
use std::fmt::Display;

use callboard_dapr::pubsub::envelope::OutgoingEvent;
use callboard_machine::partition::idempotency::IdempotencyKey;
use callboard_policy::resiliency::breaker::BreakerRefusal;
use callboard_policy::resiliency::retry::FailureKind;
use callboard_resources::executor::{AttemptOutcome, PolicyExecutor, RepeatableCall};
use http::StatusCode;

use super::{PublishCall, UnstoredEvents};

/// A publish under a policy. An attempt sends only the events that the one before has not stored.
pub(super) struct PublishAttempts<'a> {
    pub(super) call: &'a PublishCall<'a>,
    pub(super) executor: &'a PolicyExecutor,
    pub(super) key: Option<&'a IdempotencyKey>,
    /// The events that are not stored yet, with their positions in the request.
    pub(super) pending: Vec<(usize, OutgoingEvent)>,
}

impl PublishAttempts<'_> {
    fn fail_pending(&self, message: impl Display) -> Vec<UnstoredEvents> {
        let indexes = self.pending.iter().map(|(index, _)| *index).collect();
        vec![UnstoredEvents {
            indexes,
            error: self.call.error(message),
        }]
    }
}

impl RepeatableCall for PublishAttempts<'_> {
    type Response = Vec<UnstoredEvents>;

    fn can_repeat(&self) -> bool {
        true
    }

    async fn attempt(&mut self) -> Self::Response {
        let events: Vec<_> = self
            .pending
            .iter()
            .map(|(_, event)| event.clone())
            .collect();
        let mut unstored = match self
            .executor
            .with_timeout(self.call.send(events, self.key))
            .await
        {
            Ok(unstored) => unstored,
            Err(timeout) => return self.fail_pending(timeout),
        };
        retain_failed(&mut self.pending, &mut unstored);
        unstored
    }

    fn outcome(response: &Self::Response) -> AttemptOutcome {
        let is_refused = response.iter().any(|failure| {
            matches!(
                failure.error.status,
                StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY
            )
        });

        if response.is_empty() {
            AttemptOutcome::Succeeded
        } else if is_refused {
            AttemptOutcome::Refused
        } else {
            AttemptOutcome::Failed(FailureKind::NoResponse)
        }
    }

    fn refused(&self, refusal: BreakerRefusal) -> Self::Response {
        self.fail_pending(refusal)
    }
}

/// Maps the positions in an attempt to those in the request, and removes the stored events from
/// `pending`.
fn retain_failed<T>(pending: &mut Vec<(usize, T)>, unstored: &mut [UnstoredEvents]) {
    let mut failed = BTreeSet::new();
    for failure in unstored {
        failure.indexes = failure
            .indexes
            .iter()
            .filter_map(|position| pending.get(*position))
            .map(|(request_index, _)| *request_index)
            .collect();
        failed.extend(failure.indexes.iter().copied());
    }
    pending.retain(|(index, _)| failed.contains(index));
}

#[cfg(test)]
mod tests {
    use callboard_http::error::ApiError;

    use super::*;

    #[test]
    fn an_attempt_repeats_only_the_failed_events_and_names_them_by_their_place_in_the_request() {
        let failed = |indexes: &[usize]| UnstoredEvents {
            indexes: indexes.to_vec(),
            error: ApiError::bad_request("any error"),
        };
        let mut open: Vec<_> = "abcde".chars().enumerate().collect();
        retain_failed(&mut open, &mut [failed(&[4]), failed(&[1, 3])]);
        assert_eq!(open, [(1, 'b'), (3, 'd'), (4, 'e')]);
        let mut second = [failed(&[1])];
        retain_failed(&mut open, &mut second);
        assert_eq!((open, &second[0].indexes[..]), (vec![(3, 'd')], &[3][..]));
    }
}
