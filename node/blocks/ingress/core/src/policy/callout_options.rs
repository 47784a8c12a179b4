//! Options that the environment file adds to a callout (the call of a `ServiceCallout` policy):
//! retries, a cache, a cap on concurrent calls, and a circuit breaker.
//!
//! The backoff, the retry budget and the breaker are those of [`callboard_policy::resiliency`].
//! This module decides which responses of a callout count as failures.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use callboard_policy::resiliency::breaker::{
    BreakerPass, BreakerRefusal, BreakerSettings, BreakerState, CallEnd, CircuitBreaker,
    TripCondition,
};
use callboard_policy::resiliency::retry::{
    FailureKind, RetryAttempts, RetryBackoff, RetryBudget, RetryMatcher, RetryPolicy,
};
use callboard_util::Instant;
use chrono::DateTime;
use futures_util::future::select;
use futures_util::lock::Mutex as AsyncMutex;
use http::StatusCode;
use http::header::{CACHE_CONTROL, HeaderName, RETRY_AFTER, SET_COOKIE};
use parking_lot::Mutex;

use crate::concurrency::ConcurrencyCap;
use crate::environment::CalloutOptions;
use crate::message::{HttpMessage, MessageContent};
use crate::outside::{CallError, Outside, ScopedKey};
use crate::target::exchange::{CallOutcome, PreparedCall};
use crate::variable::FlowValue;
use crate::variable::context::FlowClock;

/// The maximum number of cache keys for which concurrent requests are coalesced. Further requests
/// are sent immediately.
const MAX_FLIGHTS: usize = 1_000;
/// How many servers have a circuit breaker at a time.
const MAX_BREAKERS: usize = 1_000;
/// The backoff between the attempts of a callout.
const BACKOFF: RetryBackoff = RetryBackoff::FullJitter {
    initial_delay: Duration::from_millis(50),
    max_delay: Duration::from_secs(1),
};

/// Sends the calls of one `ServiceCallout` policy under its options. All requests share it.
#[derive(Debug)]
pub struct CalloutGuard {
    /// The name of the callout, as `proxy/policy`.
    name: String,
    pub options: CalloutOptions,
    retry: RetryPolicy,
    retry_budget: Mutex<RetryBudget>,
    /// The circuit breakers, if the options enable them.
    breakers: Option<ServerBreakers>,
    concurrency_cap: Option<ConcurrencyCap>,
    /// A single-flight lock for each request in progress whose response will be cached.
    flights: Mutex<Vec<(ScopedKey, Arc<AsyncMutex<()>>)>>,
}

impl CalloutGuard {
    pub fn new(name: String, options: CalloutOptions) -> Self {
        // `is_repeatable` decides which failures are retried, because that depends on the request,
        // too.
        let retry = RetryPolicy {
            backoff: BACKOFF,
            max_retries: Some(options.retries),
            matching: RetryMatcher::default(),
        };
        let breakers = ServerBreakers::from_options(&options);
        let concurrency_cap = options.max_concurrent.map(ConcurrencyCap::new);

        Self {
            name,
            options,
            retry,
            retry_budget: Mutex::default(),
            breakers,
            concurrency_cap,
            flights: Mutex::default(),
        }
    }

    /// Sends the call, or takes its response from the cache.
    pub async fn send(
        &self,
        call: &PreparedCall<'_>,
        clock: &dyn FlowClock,
        outside: &impl Outside,
    ) -> CallOutcome {
        let deadline = call.ends_at(clock);
        let Some(key) = self.cache_key(call) else {
            return self.send_guarded(call, clock, outside, deadline).await;
        };

        let flight = self.flight_lock(&key);
        // One request calls the server, and the others take its response from the cache. If the
        // response is not cached, they all call concurrently, so that none waits for those before
        // it.
        let leader_guard = flight.try_lock();
        if leader_guard.is_none() {
            // The request that calls the server may have a later deadline, so the wait ends at this
            // one's own.
            let end = outside.sleep(time_until(deadline, clock.now()));
            drop(select(pin!(flight.lock()), pin!(end)).await);
        }
        if let Some(FlowValue::Message(response)) = outside.cached(&key) {
            return CallOutcome {
                is_cached: true,
                ..CallOutcome::new(Ok(*response))
            };
        }

        // The time that this call has waited counts against its time limit.
        let outcome = self.send_guarded(call, clock, outside, deadline).await;
        if let Ok(response) = outcome.response.as_ref()
            && response.status == StatusCode::OK
            && !response.headers.contains_key(SET_COOKIE)
            && !response
                .header_values(&CACHE_CONTROL)
                .any(|rule| rule.eq_ignore_ascii_case("no-store"))
        {
            let time = Duration::from_secs(self.options.cache_seconds);
            outside.put_in_cache(key, FlowValue::Message(Box::new(response.clone())), time);
        }
        outcome
    }

    /// Returns the cache key of a call, or `None` if its response is not cacheable.
    fn cache_key(&self, call: &PreparedCall<'_>) -> Option<ScopedKey> {
        // The body is not part of the key, so only a GET without one is cached.
        let is_plain_get =
            call.message.verb == "GET" && call.message.content == MessageContent::Absent;
        if self.options.cache_seconds == 0 || !is_plain_get {
            return None;
        }

        let is_chosen = |name: &str| {
            self.options
                .cache_headers
                .iter()
                .any(|chosen| chosen.eq_ignore_ascii_case(name))
        };
        // One caller must never get the response to the credentials of another.
        let headers = call
            .message
            .headers
            .iter()
            .filter(|(name, _)| is_chosen(name.as_str()) || may_identify(name));
        let mut headers: Vec<_> = headers
            .map(|(name, value)| (name.as_str(), value.as_bytes().escape_ascii().to_string()))
            .collect();
        headers.sort_by_key(|(name, _)| *name);

        let key = format!("{} {} {headers:?}", server_key(call), call.request_uri());
        Some(ScopedKey {
            store: "callouts".to_owned(),
            scope: self.name.clone(),
            key,
        })
    }

    /// Returns the single-flight lock for `key`.
    fn flight_lock(&self, key: &ScopedKey) -> Arc<AsyncMutex<()>> {
        let mut flights = self.flights.lock();
        flights.retain(|(_, flight)| Arc::strong_count(flight) > 1);
        if let Some((_, flight)) = flights.iter().find(|(other_key, _)| other_key == key) {
            return flight.clone();
        }

        let flight = Arc::<AsyncMutex<()>>::default();
        if flights.len() < MAX_FLIGHTS {
            flights.push((key.clone(), flight.clone()));
        }
        flight
    }

    /// Sends the call if the concurrency cap and the circuit breaker admit it. They count a call
    /// with all its retries as one.
    async fn send_guarded(
        &self,
        call: &PreparedCall<'_>,
        clock: &dyn FlowClock,
        outside: &impl Outside,
        deadline: i64,
    ) -> CallOutcome {
        let _permit = if let Some(cap) = &self.concurrency_cap {
            let Some(permit) = cap.try_acquire() else {
                return CallOutcome::new(Err(CallError::Refused(
                    "too many calls are in progress".to_owned(),
                )));
            };
            Some(permit)
        } else {
            None
        };

        let admitted = match &self.breakers {
            Some(breakers) => match breakers.admit(server_key(call), clock) {
                Ok(admitted) => Some(admitted),
                Err(_) => return CallOutcome::new(Err(CallError::OpenBreaker)),
            },
            None => None,
        };

        let outcome = self.send_with_retries(call, clock, outside, deadline).await;
        if let Some(mut admitted) = admitted {
            // Dropping the guard reports this result to the breaker.
            admitted.end = classify_result(&outcome.response);
        }
        outcome
    }

    /// Sends the call, and retries it if it reached no server. After a 503 or a lost connection,
    /// only an idempotent call is retried.
    async fn send_with_retries(
        &self,
        call: &PreparedCall<'_>,
        clock: &dyn FlowClock,
        outside: &impl Outside,
        deadline: i64,
    ) -> CallOutcome {
        self.retry_budget.lock().deposit();
        let mut attempts = RetryAttempts::new(&self.retry, clock.instant());
        loop {
            let outcome = call.send(outside, clock, deadline).await;
            if !is_repeatable(&call.message, &outcome.response) {
                return outcome;
            }

            let remaining = time_until(deadline, clock.now());
            let server_delay = retry_after(&outcome.response, clock.now());
            let now = clock.instant();
            let random = f64::from(clock.random() as u32) / f64::from(u32::MAX);
            let Some(backoff) =
                attempts.next_within(remaining, FailureKind::NoResponse, now, random)
            else {
                return outcome;
            };
            if server_delay >= remaining {
                return outcome;
            }

            let is_within_budget = self.retry_budget.lock().withdraw(now);
            if !is_within_budget {
                return outcome;
            }
            outside.sleep(backoff.max(server_delay)).await;
        }
    }
}

/// The circuit breakers of a callout, one for each server.
#[derive(Debug)]
struct ServerBreakers {
    settings: BreakerSettings,
    /// The servers whose last call has failed. Any other server is treated as having a new breaker.
    failing: Mutex<HashMap<String, FailingServer>>,
}

#[derive(Debug)]
struct FailingServer {
    breaker: CircuitBreaker,
    /// The last call that the breaker has admitted, and when.
    admitted: Option<(BreakerPass, Instant)>,
}

impl FailingServer {
    /// Asks the breaker to admit a call.
    ///
    /// A trial call may hang for much longer than the open period. So after each such period
    /// another call joins it, under the same pass.
    fn admit(
        &mut self,
        settings: &BreakerSettings,
        now: Instant,
    ) -> Result<BreakerPass, BreakerRefusal> {
        let pass = match (self.breaker.admit(settings, now), self.admitted) {
            (Err(BreakerRefusal::HalfOpen), Some((trial, admitted_at)))
                if now.saturating_since(admitted_at) >= settings.open_duration =>
            {
                trial
            }
            (verdict, _) => verdict?,
        };
        self.admitted = Some((pass, now));
        Ok(pass)
    }
}

impl ServerBreakers {
    fn from_options(options: &CalloutOptions) -> Option<Self> {
        let settings = BreakerSettings {
            open_duration: Duration::from_secs(options.breaker_seconds.max(1)),
            trip: TripCondition::consecutive_failures(options.breaker_failures),
            ..BreakerSettings::default()
        };
        (options.breaker_failures > 0).then(|| Self {
            settings,
            failing: Mutex::default(),
        })
    }

    fn admit<'a>(
        &'a self,
        server: String,
        clock: &'a dyn FlowClock,
    ) -> Result<AdmittedCallout<'a>, BreakerRefusal> {
        let (settings, now) = (&self.settings, clock.instant());
        let pass = match self.failing.lock().get_mut(&server) {
            Some(failing) => failing.admit(settings, now),
            None => CircuitBreaker::new(settings, now).admit(settings, now),
        }?;

        Ok(AdmittedCallout {
            breakers: self,
            clock,
            server,
            pass,
            end: CallEnd::Abandoned,
        })
    }

    fn record_end(&self, server: &str, pass: BreakerPass, end: CallEnd, now: Instant) {
        let mut failing = self.failing.lock();
        if end == CallEnd::Failed && !failing.contains_key(server) {
            if failing.len() >= MAX_BREAKERS {
                failing.clear();
            }
            let breaker = CircuitBreaker::new(&self.settings, now);
            failing.insert(
                server.to_owned(),
                FailingServer {
                    breaker,
                    admitted: None,
                },
            );
        }

        let Some(FailingServer { breaker, .. }) = failing.get_mut(server) else {
            return;
        };
        breaker.record_result(&self.settings, pass, end, now);
        if end == CallEnd::Succeeded && breaker.last_state() == BreakerState::Closed {
            failing.remove(server);
        }
    }
}

/// A guard that reports the end of a call to the circuit breaker, even if the call was cancelled.
struct AdmittedCallout<'a> {
    breakers: &'a ServerBreakers,
    clock: &'a dyn FlowClock,
    server: String,
    pass: BreakerPass,
    end: CallEnd,
}

impl Drop for AdmittedCallout<'_> {
    fn drop(&mut self) {
        self.breakers
            .record_end(&self.server, self.pass, self.end, self.clock.instant());
    }
}

/// Classifies the result of a call for the circuit breaker.
fn classify_result(response: &Result<HttpMessage, CallError>) -> CallEnd {
    let has_failed = match response {
        Ok(response) => Some(response.status.is_server_error()),
        Err(error) => error.is_server_failure(),
    };
    match has_failed {
        Some(true) => CallEnd::Failed,
        Some(false) => CallEnd::Succeeded,
        None => CallEnd::Abandoned,
    }
}

/// Whether this header may identify the caller to a server. Any header may, except those that are
/// known to have a different purpose.
fn may_identify(name: &HeaderName) -> bool {
    const ANONYMOUS_PREFIXES: [&str; 17] = [
        "accept",
        "baggage",
        "cache-control",
        "content-",
        "host",
        "origin",
        "referer",
        "sec-",
        "trace",
        "user-agent",
        "x-b3-",
        "x-correlation-id",
        "x-forwarded-for",
        "x-forwarded-host",
        "x-forwarded-prefix",
        "x-forwarded-proto",
        "x-request-id",
    ];
    !ANONYMOUS_PREFIXES
        .iter()
        .any(|prefix| name.as_str().starts_with(prefix))
}

/// The server, app or proxy that is called. Empty: a load balancer chooses the server.
fn server_key(call: &PreparedCall<'_>) -> String {
    call.url()
        .map(|url| format!("{:?}", url.destination))
        .unwrap_or_default()
}

/// Returns the time from `now` to `end`, both in milliseconds since 1970, or zero if `end` has
/// passed.
fn time_until(end: i64, now: i64) -> Duration {
    Duration::from_millis(u64::try_from(end.saturating_sub(now)).unwrap_or(0))
}

/// How long a busy server asks clients to wait, by `Retry-After` (RFC 9110, section 10.2.3).
fn retry_after(response: &Result<HttpMessage, CallError>, now: i64) -> Duration {
    let header = response
        .as_ref()
        .ok()
        .and_then(|response| response.headers.get(RETRY_AFTER)?.to_str().ok());
    let text = header.unwrap_or_default().trim();
    match text.parse::<u32>() {
        Ok(seconds) => Duration::from_secs(seconds.into()),
        Err(_) => DateTime::parse_from_rfc2822(text).map_or(Duration::ZERO, |date| {
            time_until(date.timestamp_millis(), now)
        }),
    }
}

/// Whether a second attempt is safe, and may succeed. The methods are idempotent by RFC 9110,
/// section 9.2.2.
fn is_repeatable(request: &HttpMessage, response: &Result<HttpMessage, CallError>) -> bool {
    let is_idempotent = ["GET", "HEAD", "OPTIONS", "PUT", "DELETE"].contains(&&*request.verb);
    match response {
        Ok(response) => is_idempotent && response.status == StatusCode::SERVICE_UNAVAILABLE,
        Err(CallError::Unreachable(_)) => true,
        Err(CallError::Broken(_)) => is_idempotent,
        Err(
            CallError::Timeout
            | CallError::Handshake { .. }
            | CallError::TooLarge
            | CallError::Refused(_)
            | CallError::OpenBreaker
            | CallError::NoServer
            | CallError::Path(_),
        ) => false,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::outside::ResponseUse;
    use crate::target::TargetUrl;
    use crate::testing::{TestClock, TestIngress};

    #[test]
    fn a_callout_waits_for_the_answer_to_another_one_only_until_its_own_end() {
        let options = CalloutOptions {
            cache_seconds: 9,
            ..CalloutOptions::default()
        };
        let (guard, ingress) = (
            CalloutGuard::new("P/SC".to_owned(), options),
            TestIngress::default(),
        );
        let message = HttpMessage {
            verb: "GET".to_owned(),
            ..HttpMessage::request()
        };
        let url = TargetUrl::parse("http://stub/", true, None).unwrap();
        let call = PreparedCall::for_url(url, message, ResponseUse::Whole(100));
        let flight = guard.flight_lock(&guard.cache_key(&call).unwrap());
        let _other = flight.try_lock().unwrap();
        let outcome = guard
            .send(&call, &*ingress.clock, &ingress)
            .now_or_never()
            .expect("it ends");
        assert_eq!(outcome.response, Err(CallError::Timeout));
        assert!(ingress.request_lines().is_empty());
    }

    #[test]
    fn a_call_over_the_cap_is_not_sent() {
        let options = CalloutOptions {
            max_concurrent: std::num::NonZeroU32::new(1),
            ..CalloutOptions::default()
        };
        let (guard, ingress) = (
            CalloutGuard::new("P/SC".to_owned(), options),
            TestIngress::default(),
        );
        let url = TargetUrl::parse("http://stub/", true, None).unwrap();
        let call = PreparedCall::for_url(url, HttpMessage::request(), ResponseUse::Whole(100));
        let is_sent = || {
            guard
                .send(&call, &*ingress.clock, &ingress)
                .now_or_never()
                .expect("it ends")
                .response
                .is_ok()
        };
        let other = guard.concurrency_cap.as_ref().unwrap().try_acquire();
        assert!(!is_sent());
        drop(other);
        assert!(is_sent() && is_sent());
    }

    #[test]
    fn a_trial_that_hangs_delays_the_next_one_by_one_pause_only() {
        let options = CalloutOptions {
            breaker_failures: 1,
            breaker_seconds: 5,
            ..CalloutOptions::default()
        };
        let (breakers, clock) = (
            ServerBreakers::from_options(&options).unwrap(),
            TestClock::default(),
        );
        let admit = || breakers.admit("a".to_owned(), &clock);
        admit().unwrap().end = CallEnd::Failed;
        clock.advance(5_000);
        let _hanging = admit().unwrap();
        clock.advance(4_999);
        assert!(admit().is_err());
        clock.advance(1);
        let mut second = admit().unwrap();
        assert!(admit().is_err());
        second.end = CallEnd::Succeeded;
        drop(second);
        assert!(breakers.failing.lock().is_empty());
    }

    #[test]
    fn a_cancelled_trial_lets_another_call_try_and_a_server_that_recovers_is_forgotten() {
        let options = CalloutOptions {
            breaker_failures: 2,
            breaker_seconds: 5,
            ..CalloutOptions::default()
        };
        let (breakers, clock) = (
            ServerBreakers::from_options(&options).unwrap(),
            TestClock::default(),
        );
        let admit = |server: &str| breakers.admit(server.to_owned(), &clock);
        let mut concurrent = [admit("a").unwrap(), admit("a").unwrap()];
        concurrent
            .iter_mut()
            .for_each(|call| call.end = CallEnd::Failed);
        drop(concurrent);
        assert!(admit("a").is_err() && admit("b").is_ok());
        clock.advance(5_000);
        let trial = admit("a").unwrap();
        assert!(admit("a").is_err());
        drop(trial);
        admit("a").unwrap().end = CallEnd::Succeeded;
        assert!(breakers.failing.lock().is_empty());
    }
}
