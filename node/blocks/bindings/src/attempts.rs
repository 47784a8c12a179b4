//! Runs the attempts of a call of an output binding, or of an event for the app, under the user's
//! Resiliency policy. Without a policy there is one attempt.

use std::time::Duration;

use callboard_policy::resiliency::breaker::BreakerRefusal;
use callboard_resources::executor::{AttemptOutcome, PolicyExecutor, RepeatableCall};
use callboard_util::parse::duration::format_go;
use futures_util::future::BoxFuture;

use crate::call::{BindingFailure, BindingResult};

/// A function that begins one attempt.
type BeginAttempt<'a> = &'a (dyn Fn() -> BoxFuture<'a, BindingResult> + Sync);

/// Runs attempts under `policy` and returns the result of the last one. Each binding has its own
/// circuit breaker, also under a default policy.
pub(crate) fn run<'a>(
    policy: Option<&'a PolicyExecutor>,
    binding: &'a str,
    begin: BeginAttempt<'a>,
) -> BoxFuture<'a, BindingResult> {
    let Some(policy) = policy else { return begin() };
    Box::pin(async move {
        policy
            .run(binding, &mut BindingAttempts { policy, begin })
            .await
    })
}

/// Cancels `work` after `limit`. It may have had an effect by then.
pub(crate) async fn with_timeout(
    limit: Duration,
    work: BoxFuture<'_, BindingResult>,
) -> BindingResult {
    let timed_out =
        |_| BindingFailure::no_response(format!("no answer within {}", format_go(limit)));
    tokio::time::timeout(limit, work).await.map_err(timed_out)?
}

struct BindingAttempts<'a> {
    policy: &'a PolicyExecutor,
    begin: BeginAttempt<'a>,
}

impl RepeatableCall for BindingAttempts<'_> {
    type Response = BindingResult;

    fn can_repeat(&self) -> bool {
        true
    }

    async fn attempt(&mut self) -> BindingResult {
        let work = (self.begin)();
        self.policy
            .with_timeout(work)
            .await
            .map_err(BindingFailure::no_response)?
    }

    fn outcome(result: &BindingResult) -> AttemptOutcome {
        match result {
            Ok(_) => AttemptOutcome::Succeeded,
            Err(failure) => failure.outcome,
        }
    }

    fn refused(&self, refusal: BreakerRefusal) -> BindingResult {
        Err(BindingFailure::refused(refusal))
    }
}
