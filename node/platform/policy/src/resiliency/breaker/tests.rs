//! Circuit breakers by table, and against a model that remembers every call.

use proptest::prelude::*;

use super::*;

fn at(millis: u64) -> Instant {
    Instant(millis * 1_000)
}

fn total_failures(count: u32) -> TripCondition {
    TripCondition::new(&format!("totalFailures >= {count}"), move |counts| {
        counts.total_failures >= count
    })
}

fn settings(trip: TripCondition) -> BreakerSettings {
    BreakerSettings {
        open_duration: Duration::from_millis(100),
        trip,
        ..BreakerSettings::default()
    }
}

fn call(
    breaker: &mut CircuitBreaker,
    settings: &BreakerSettings,
    end: CallEnd,
    now: Instant,
) -> Result<(), BreakerRefusal> {
    let pass = breaker.admit(settings, now)?;
    breaker.record_result(settings, pass, end, now);
    Ok(())
}

#[test]
fn it_opens_by_its_condition_and_closes_when_a_try_succeeds() {
    let settings = settings(TripCondition::consecutive_failures(3));
    let mut breaker = CircuitBreaker::new(&settings, at(0));
    for end in [
        CallEnd::Failed,
        CallEnd::Failed,
        CallEnd::Succeeded,
        CallEnd::Failed,
        CallEnd::Failed,
        CallEnd::Failed,
    ] {
        call(&mut breaker, &settings, end, at(1)).unwrap();
    }
    assert_eq!(
        call(&mut breaker, &settings, CallEnd::Succeeded, at(100)),
        Err(BreakerRefusal::Open)
    );
    // One call may try, and its failure starts another pause.
    call(&mut breaker, &settings, CallEnd::Failed, at(101)).unwrap();
    assert_eq!(
        call(&mut breaker, &settings, CallEnd::Succeeded, at(200)),
        Err(BreakerRefusal::Open)
    );
    let trying = breaker.admit(&settings, at(201)).unwrap();
    assert_eq!(
        breaker.admit(&settings, at(201)),
        Err(BreakerRefusal::HalfOpen)
    );
    breaker.record_result(&settings, trying, CallEnd::Succeeded, at(202));
    assert_eq!(breaker.state(&settings, at(202)), BreakerState::Closed);
    call(&mut breaker, &settings, CallEnd::Failed, at(203)).unwrap();
    assert_eq!(
        breaker.state(&settings, at(203)),
        BreakerState::Closed,
        "earlier failures do not count"
    );
}

#[test]
fn the_end_of_a_call_of_an_earlier_state_changes_nothing() {
    let settings = settings(total_failures(1));
    let mut breaker = CircuitBreaker::new(&settings, at(0));
    let (first, slow) = (
        breaker.admit(&settings, at(0)).unwrap(),
        breaker.admit(&settings, at(0)).unwrap(),
    );
    breaker.record_result(&settings, first, CallEnd::Failed, at(1));
    let trying = breaker.admit(&settings, at(101)).unwrap();
    breaker.record_result(&settings, slow, CallEnd::Failed, at(102));
    assert_eq!(breaker.state(&settings, at(102)), BreakerState::HalfOpen);
    breaker.record_result(&settings, trying, CallEnd::Succeeded, at(103));
    assert_eq!(breaker.state(&settings, at(103)), BreakerState::Closed);
}

#[test]
fn when_a_caller_leaves_another_call_may_try() {
    let settings = settings(total_failures(1));
    let mut breaker = CircuitBreaker::new(&settings, at(0));
    call(&mut breaker, &settings, CallEnd::Failed, at(0)).unwrap();
    for _ in 0..3 {
        call(&mut breaker, &settings, CallEnd::Abandoned, at(100)).unwrap();
    }
    call(&mut breaker, &settings, CallEnd::Succeeded, at(100)).unwrap();
    assert_eq!(breaker.state(&settings, at(100)), BreakerState::Closed);
}

#[test]
fn counts_are_set_to_zero_after_their_interval() {
    let settings = BreakerSettings {
        reset_interval: Duration::from_millis(10),
        ..settings(total_failures(2))
    };
    let mut breaker = CircuitBreaker::new(&settings, at(0));
    for now in [0, 10, 20] {
        call(&mut breaker, &settings, CallEnd::Failed, at(now)).unwrap();
    }
    assert_eq!(breaker.state(&settings, at(21)), BreakerState::Closed);
    call(&mut breaker, &settings, CallEnd::Failed, at(22)).unwrap();
    assert_eq!(breaker.state(&settings, at(22)), BreakerState::Open);
}

#[derive(Debug, Clone)]
enum BreakerStep {
    Begin,
    /// Ends one of the calls that are under way.
    End(usize, CallEnd),
    Wait(u64),
}

fn steps() -> impl Strategy<Value = Vec<BreakerStep>> {
    let end = prop_oneof![2 => Just(CallEnd::Succeeded), 3 => Just(CallEnd::Failed), 1 => Just(CallEnd::Abandoned)];
    let step = prop_oneof![
        4 => Just(BreakerStep::Begin),
        4 => (any::<usize>(), end).prop_map(|(which, end)| BreakerStep::End(which, end)),
        1 => (1..150_u64).prop_map(BreakerStep::Wait),
    ];
    proptest::collection::vec(step, 0..80)
}

proptest! {
    /// In every order of events an open breaker refuses all calls, a half-open one allows only a
    /// few, and a pause always ends.
    #[test]
    fn no_order_of_events_allows_too_many_calls_or_keeps_the_breaker_open_for_ever(steps in steps(), tries in 1..4_u32) {
        let settings = BreakerSettings { trial_calls: tries, ..settings(TripCondition::consecutive_failures(2)) };
        let (mut breaker, mut now) = (CircuitBreaker::new(&settings, at(0)), 0);
        let mut under_way: Vec<BreakerPass> = Vec::new();
        for step in steps {
            match step {
                BreakerStep::Begin => {
                    let state = breaker.state(&settings, at(now));
                    let trying = under_way.iter().filter(|pass| pass.0 == breaker.generation).count();
                    match breaker.admit(&settings, at(now)) {
                        Ok(pass) => {
                            prop_assert!(state != BreakerState::Open);
                            prop_assert!(state != BreakerState::HalfOpen || trying < tries as usize);
                            under_way.push(pass);
                        }
                        Err(BreakerRefusal::Open) => prop_assert_eq!(state, BreakerState::Open),
                        Err(BreakerRefusal::HalfOpen) => prop_assert_eq!(state, BreakerState::HalfOpen),
                    }
                }
                BreakerStep::End(which, end) if !under_way.is_empty() => {
                    let pass = under_way.swap_remove(which % under_way.len());
                    breaker.record_result(&settings, pass, end, at(now));
                }
                BreakerStep::End(..) => {}
                BreakerStep::Wait(millis) => now += millis,
            }
        }
        for pass in under_way {
            breaker.record_result(&settings, pass, CallEnd::Abandoned, at(now));
        }
        now += 100;
        for _ in 0..tries {
            prop_assert!(call(&mut breaker, &settings, CallEnd::Succeeded, at(now)).is_ok());
        }
        prop_assert_eq!(breaker.state(&settings, at(now)), BreakerState::Closed);
    }
}
