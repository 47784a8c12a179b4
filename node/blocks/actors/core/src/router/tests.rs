//! Which calls are tried again, and until when.

use proptest::prelude::*;

use super::*;

const LIMITS: RouteLimits = RouteLimits {
    retry_for: Duration::from_secs(15),
    host_wait: Duration::from_secs(5),
    max_age: Duration::from_secs(55),
};

fn at(millis: u64) -> Instant {
    Instant(millis * 1_000)
}

fn route(deadline: Option<u64>) -> RoutedCall {
    RoutedCall::new(LIMITS, deadline.map(at), at(0))
}

/// Fails every 10 ms until the route gives up. Returns the time at which it does, in milliseconds.
fn gives_up(deadline: Option<u64>, failure: RouteFailure) -> u64 {
    let mut route = route(deadline);
    let mut attempts = (0..).step_by(10);
    attempts
        .find(|now| route.on_failure(failure, at(*now), at(*now)) == RetryDecision::TimeUp)
        .expect("it gives up")
}

#[test]
fn a_call_without_an_effect_is_tried_until_its_time_is_over() {
    for failure in [RouteFailure::NotOwner, RouteFailure::Unreachable] {
        assert_eq!(gives_up(None, failure), 15_000, "{failure:?}");
        assert_eq!(
            gives_up(Some(30_000), failure),
            30_000,
            "the caller's deadline"
        );
        assert_eq!(gives_up(Some(700), failure), 700);
        assert_eq!(
            gives_up(Some(90_000), failure),
            55_000,
            "the longest time for a call"
        );
    }
    for failure in [RouteFailure::NoHost, RouteFailure::AppAway] {
        assert_eq!(gives_up(None, failure), 5_000, "{failure:?}");
        assert_eq!(gives_up(Some(30_000), failure), 5_000);
        assert_eq!(gives_up(Some(700), failure), 700);
    }
}

#[test]
fn a_call_that_was_refused_or_may_have_had_an_effect_is_never_tried_again() {
    assert_eq!(
        route(Some(30_000)).on_failure(RouteFailure::Final, at(0), at(1)),
        RetryDecision::Final
    );
}

#[test]
fn a_turn_that_a_move_cut_off_runs_again_even_after_a_long_time() {
    let mut route = route(None);
    assert_eq!(
        route.on_failure(RouteFailure::Unreachable, at(0), at(1)),
        RetryDecision::Retry
    );
    assert_eq!(
        route.on_failure(RouteFailure::Cut, at(39_900), at(40_000)),
        RetryDecision::Retry
    );
    assert_eq!(
        route.on_failure(RouteFailure::Unreachable, at(40_010), at(54_999)),
        RetryDecision::Retry
    );
    assert_eq!(
        route.on_failure(RouteFailure::Unreachable, at(55_000), at(55_000)),
        RetryDecision::TimeUp,
        "the longest time for a call"
    );
}

#[test]
fn a_wait_in_a_mailbox_is_not_a_failure() {
    let mut route = route(None);
    assert_eq!(
        route.on_failure(RouteFailure::NotOwner, at(0), at(1)),
        RetryDecision::Retry
    );
    assert_eq!(
        route.on_failure(RouteFailure::NotOwner, at(11), at(20_000)),
        RetryDecision::Retry,
        "it waited its turn for 20 s"
    );
    // But a node that does not respond is a failure: it does not reset the time.
    assert_eq!(
        route.on_failure(RouteFailure::Unreachable, at(20_010), at(28_000)),
        RetryDecision::Retry
    );
    assert_eq!(
        route.on_failure(RouteFailure::Unreachable, at(28_020), at(36_000)),
        RetryDecision::TimeUp
    );
}

#[test]
fn after_a_host_was_found_the_wait_for_a_host_begins_again() {
    let mut route = route(None);
    assert_eq!(
        route.on_failure(RouteFailure::NoHost, at(0), at(0)),
        RetryDecision::Retry
    );
    assert_eq!(
        route.on_failure(RouteFailure::NotOwner, at(4_000), at(4_001)),
        RetryDecision::Retry
    );
    assert_eq!(
        route.on_failure(RouteFailure::NoHost, at(6_000), at(6_001)),
        RetryDecision::Retry
    );
    assert_eq!(
        route.on_failure(RouteFailure::NoHost, at(11_001), at(11_001)),
        RetryDecision::TimeUp
    );
}

#[test]
fn a_host_that_restarts_is_waited_for_longer() {
    // When the host is known to restart, when this is forgotten, and when the call is abandoned.
    for (known, forgotten, given_up) in [
        (0, 60_000, 10_000),
        (4_000, 60_000, 10_000),
        (0, 3_000, 5_000),
        (0, 7_000, 7_000),
        (6_000, 60_000, 5_000),
    ] {
        let mut route = route(None);
        let ended = (0..).step_by(10).find(|now| {
            let restarts = (known..forgotten).contains(now);
            route.set_host_wait(LIMITS.host_wait * if restarts { 2 } else { 1 });
            route.on_failure(RouteFailure::NoHost, at(*now), at(*now)) == RetryDecision::TimeUp
        });
        assert_eq!(ended, Some(given_up), "{known} {forgotten}");
    }
}

#[test]
fn a_call_to_an_app_that_takes_seconds_to_fail_each_attempt_is_given_up() {
    for (took, deadline, given_up) in [
        (5_000, None, 20_000),
        (1_000, None, 16_000),
        (5_000, Some(12_000), 15_000),
    ] {
        let mut route = route(deadline);
        let ended = (1..).map(|attempt: u64| attempt * took).find(|now| {
            route.on_failure(RouteFailure::AppAway, at(now - took), at(*now))
                == RetryDecision::TimeUp
        });
        assert_eq!(ended, Some(given_up), "{took} {deadline:?}");
    }
}

proptest! {
    #[test]
    fn no_call_is_tried_after_its_time(
        failures in prop::collection::vec((0..5_usize, 0..3_000_u64), 1..200), deadline in prop::option::of(0..40_000_u64),
    ) {
        let mut route = route(deadline);
        let mut now = 0;
        for (kind, millis) in failures {
            let failure =
                [RouteFailure::NotOwner, RouteFailure::Unreachable, RouteFailure::Cut, RouteFailure::NoHost, RouteFailure::AppAway][kind];
            let began = now;
            now += millis;
            match route.on_failure(failure, at(began), at(now)) {
                RetryDecision::Retry => prop_assert!(now < deadline.unwrap_or(55_000)),
                RetryDecision::TimeUp => return Ok(()),
                RetryDecision::Final => panic!("{failure:?} had no effect"),
            }
        }
    }
}
