//! Requests, views, callbacks and failure policies of reminders.

use proptest::prelude::*;

use super::*;

const NOW: Timestamp = Timestamp::from_secs(1_700_000_000);

fn request(body: &str) -> ReminderRequest {
    ReminderRequest::from_json(body.as_bytes()).unwrap()
}

fn policy(body: &str) -> Result<FailurePolicy, json::Error> {
    ReminderRequest::from_json(body.as_bytes()).map(|request| request.policy)
}

fn view(request: &ReminderRequest) -> String {
    ScheduleView {
        actor_type: "foo",
        actor_id: "1234",
        data: request.data.as_deref(),
        due_time: &request.due_time,
        period: &request.period,
        ttl: &request.ttl,
        callback: "",
        policy: request.policy,
    }
    .to_json()
}

#[test]
fn a_request_keeps_its_texts_and_its_data() {
    let made = request(
        r#"{"data":{ "foo": [ 12, 4.50 ] },"dueTime":"1s","period":"R5/PT1S","ttl":"9s","overwrite":false,"unknown":1}"#,
    );
    assert_eq!(
        made,
        ReminderRequest {
            data: Some(Bytes::from_static(br#"{"foo":[12,4.50]}"#)),
            due_time: "1s".into(),
            period: "R5/PT1S".into(),
            ttl: "9s".into(),
            overwrite: false,
            policy: FailurePolicy::default(),
        }
    );
    let second = 1_000_000;
    assert_eq!(
        made.plan(NOW),
        Ok(ReminderPlan {
            due: Timestamp(NOW.0 + second),
            repeats: Some(5),
            expires_at: Some(Timestamp(NOW.0 + 10 * second))
        })
    );
}

#[test]
fn absent_null_and_empty_times_are_none_but_absent_and_null_data_differ() {
    let absent = request("{}");
    assert_eq!(
        (
            absent.data.as_deref(),
            absent.overwrite,
            absent.period.as_str()
        ),
        (None, true, "")
    );
    let null = request(r#"{"data":null,"dueTime":null,"period":null,"ttl":null,"overwrite":null}"#);
    assert_eq!(
        null,
        ReminderRequest {
            data: Some(Bytes::from_static(b"null")),
            ..absent.clone()
        }
    );
    assert_eq!(request(r#"{"PERIOD":"","duetime":""}"#), absent);
    assert_eq!(absent.plan(NOW), Err(schedule::Error::NothingScheduled));
}

#[test]
fn malformed_bodies_are_refused() {
    for body in [
        "",
        "[]",
        "{",
        r#"{"dueTime":5}"#,
        r#"{"overwrite":"yes"}"#,
        r#"{"period":{}}"#,
        r#"{"ttl":["1s"]}"#,
    ] {
        assert!(
            ReminderRequest::from_json(body.as_bytes()).is_err(),
            "{body}"
        );
    }
}

#[test]
fn failure_policies_are_read_in_every_spelling() {
    let constant = |interval_micros, max_retries| FailurePolicy::Constant {
        interval_micros,
        max_retries,
    };
    let cases = [
        (r#"{}"#, FailurePolicy::default()),
        (r#"{"failurePolicy":null}"#, FailurePolicy::default()),
        (r#"{"failurePolicy":{}}"#, FailurePolicy::default()),
        (r#"{"failurePolicy":{"drop":{}}}"#, FailurePolicy::Drop),
        (r#"{"failure_policy":{"drop":{}}}"#, FailurePolicy::Drop),
        (
            r#"{"failure_policy":{"constant":{"interval":"1s","maxRetries":3}}}"#,
            constant(1_000_000, Some(3)),
        ),
        (
            r#"{"failurePolicy":{"constant":{"interval":"0h0m2s0ms0\u03bcs","maxRetries":4}}}"#,
            constant(2_000_000, Some(4)),
        ),
        (
            r#"{"failure_policy":{"constant":{"interval":"0.5s","max_retries":"7"}}}"#,
            constant(500_000, Some(7)),
        ),
        (
            r#"{"failure_policy":{"constant":{"interval":2}}}"#,
            constant(2_000_000, None),
        ),
        (
            r#"{"failure_policy":{"constant":{"interval":0.25,"max_retries":0}}}"#,
            constant(250_000, Some(0)),
        ),
        (
            r#"{"failure_policy":{"constant":{"maxRetries":1}}}"#,
            constant(0, Some(1)),
        ),
        (
            r#"{"failure_policy":{"constant":{"interval":null,"maxRetries":null}}}"#,
            constant(0, None),
        ),
        (r#"{"failure_policy":{"constant":{}}}"#, constant(0, None)),
    ];
    for (body, expected) in cases {
        assert_eq!(policy(body), Ok(expected), "{body}");
    }
}

#[test]
fn unknown_failure_policies_are_refused() {
    for body in [
        r#"{"failurePolicy":"drop"}"#,
        r#"{"failurePolicy":{"exponential":{}}}"#,
        r#"{"failurePolicy":{"drop":{},"constant":{}}}"#,
        r#"{"failurePolicy":{"drop":true}}"#,
        r#"{"failurePolicy":{"constant":{"interval":"-1s"}}}"#,
        r#"{"failurePolicy":{"constant":{"interval":-1}}}"#,
        r#"{"failurePolicy":{"constant":{"interval":"soon"}}}"#,
        r#"{"failurePolicy":{"constant":{"interval":1e300}}}"#,
        r#"{"failurePolicy":{"constant":{"interval":true}}}"#,
        r#"{"failurePolicy":{"constant":{"maxRetries":-1}}}"#,
        r#"{"failurePolicy":{"constant":{"maxRetries":1.5}}}"#,
        r#"{"failurePolicy":{"constant":{"maxRetries":4294967296}}}"#,
    ] {
        assert!(policy(body).is_err(), "{body}");
    }
}

#[test]
fn the_default_policy_makes_four_attempts_a_second_apart() {
    let second = AfterFailure::Retry {
        after: Duration::from_secs(1),
    };
    let after: Vec<_> = (1..=5)
        .map(|attempts| after_failure(FailurePolicy::default(), attempts, false))
        .collect();
    assert_eq!(
        after,
        [
            second,
            second,
            second,
            AfterFailure::GiveUp,
            AfterFailure::GiveUp
        ]
    );
}

#[test]
fn without_a_policy_the_last_occurrence_backs_off_for_minutes() {
    let delays = |policy| {
        let after = (1..).map(|attempts| after_failure(policy, attempts, true));
        let seconds = after.map_while(|after| match after {
            AfterFailure::Retry { after } => Some(after.as_secs()),
            AfterFailure::GiveUp => None,
        });
        Vec::from_iter(seconds)
    };
    assert_eq!(
        delays(FailurePolicy::Unset),
        [1, 2, 4, 8, 16, 32, 60, 60, 60]
    );
    assert_eq!(delays(FailurePolicy::DAPR_DEFAULT), [1, 1, 1]);
}

#[test]
fn a_policy_makes_one_attempt_more_than_its_retries() {
    assert_eq!(
        after_failure(FailurePolicy::Drop, 1, false),
        AfterFailure::GiveUp
    );
    let four = FailurePolicy::Constant {
        interval_micros: 0,
        max_retries: Some(4),
    };
    assert_eq!(
        after_failure(four, 4, false),
        AfterFailure::Retry {
            after: Duration::ZERO
        }
    );
    assert_eq!(after_failure(four, 5, false), AfterFailure::GiveUp);
    let none = FailurePolicy::Constant {
        interval_micros: 5,
        max_retries: Some(0),
    };
    assert_eq!(after_failure(none, 1, false), AfterFailure::GiveUp);
}

#[test]
fn many_retries_get_a_minimum_interval() {
    let many = FailurePolicy::Constant {
        interval_micros: 0,
        max_retries: Some(u32::MAX),
    };
    assert_eq!(
        after_failure(many, UNPACED_ATTEMPTS - 1, false),
        AfterFailure::Retry {
            after: Duration::ZERO
        }
    );
    assert_eq!(
        after_failure(many, UNPACED_ATTEMPTS, false),
        AfterFailure::Retry { after: RETRY_FLOOR }
    );
    let spinning = FailurePolicy::Constant {
        interval_micros: 0,
        max_retries: None,
    };
    assert_eq!(
        after_failure(spinning, u32::MAX, false),
        AfterFailure::Retry { after: RETRY_FLOOR }
    );
    let slow = FailurePolicy::Constant {
        interval_micros: 5_000_000,
        max_retries: None,
    };
    assert_eq!(
        after_failure(slow, 1, false),
        AfterFailure::Retry {
            after: Duration::from_secs(5)
        }
    );
}

#[test]
fn a_view_shows_what_dapr_shows() {
    assert_eq!(
        view(&request(
            r#"{"data":"reminderdata","dueTime":"1s","period":"1s","ttl":"2552-01-01T00:00:00Z"}"#
        )),
        r#"{"actorID":"1234","actorType":"foo","data":"reminderdata","dueTime":"1s","period":"@every 1s","ttl":"2552-01-01T00:00:00Z"}"#
    );
    assert_eq!(
        view(&request(r#"{"dueTime":"1s"}"#)),
        r#"{"actorID":"1234","actorType":"foo","dueTime":"1s"}"#
    );
    assert_eq!(
        view(&request(
            r#"{"data":null,"period":"PT1M","ttl":"5m","failurePolicy":{"drop":{}}}"#
        )),
        r#"{"actorID":"1234","actorType":"foo","data":null,"period":"@every 1m0s","ttl":"5m","failurePolicy":{"drop":{}}}"#
    );
}

#[test]
fn a_period_is_shown_as_sdks_parse_it_and_can_be_registered_again() {
    for (given, shown) in [
        ("1s", r#""@every 1s""#),
        ("P1D", r#""@every 24h0m0s""#),
        ("-1s", r#""@every 0s""#),
        ("R5/PT1M", r#""@every 1m0s","repeats":5"#),
        ("R2/PT0.25S", r#""@every 250ms","repeats":2"#),
        ("R5", r#""@every 0s","repeats":5"#),
        ("R5/P1M", r#""P1M","repeats":5"#),
        ("P1Y", r#""P1Y""#),
        ("P99999W", r#""P99999W""#),
    ] {
        let first = view(&request(&format!(r#"{{"period":"{given}"}}"#)));
        assert_eq!(
            first,
            format!(r#"{{"actorID":"1234","actorType":"foo","period":{shown}}}"#)
        );
        assert_eq!(view(&request(&first)), first);
    }
}

#[test]
fn data_that_is_no_json_is_left_out_of_a_view() {
    let broken = ReminderRequest {
        data: Some(Bytes::from_static(b"}\xff")),
        ..request("{}")
    };
    assert_eq!(view(&broken), r#"{"actorID":"1234","actorType":"foo"}"#);
}

#[test]
fn ids_are_escaped_in_a_view() {
    let odd = ScheduleView {
        actor_type: "a\"b",
        actor_id: "é|",
        data: None,
        due_time: "",
        period: "",
        ttl: "",
        callback: "",
        policy: FailurePolicy::default(),
    };
    assert_eq!(odd.to_json(), r#"{"actorID":"é|","actorType":"a\"b"}"#);
}

#[test]
fn a_callback_always_has_empty_times() {
    assert_eq!(
        callback_body(Some(b"\"bXlkYXRh\"")),
        br#"{"data":"bXlkYXRh","dueTime":"","period":""}"#
    );
    assert_eq!(callback_body(None), br#"{"dueTime":"","period":""}"#);
    assert_eq!(
        callback_body(Some(b"null")),
        br#"{"data":null,"dueTime":"","period":""}"#
    );
}

proptest! {
    #[test]
    fn what_a_view_shows_can_be_registered_again_and_is_the_same_reminder(
        due_time in "|0s|90m|P1DT2H|2023-11-14T23:00:00Z",
        period in "|-?[0-9]{1,9}(ms|s|h)|R[1-9]/?|(R[1-9]/)?P[0-9]{1,5}[YMWD](T[0-9]{1,5}[HMS])?",
        ttl in "|[1-9][0-9]{0,3}h|2552-01-01T00:00:00Z",
        policy in proptest::sample::select(vec![
            FailurePolicy::default(),
            FailurePolicy::Drop,
            FailurePolicy::Constant { interval_micros: 0, max_retries: Some(4) },
            FailurePolicy::Constant { interval_micros: 1_500_000, max_retries: None },
        ]),
    ) {
        let made = ReminderRequest { due_time, period, ttl, policy, ..request(r#"{"data":[1]}"#) };
        let again = request(&view(&made));
        prop_assert_eq!((&again.data, again.policy), (&made.data, made.policy));
        let schedule = |of: &ReminderRequest| Schedule::reminder(&of.due_time, &of.period, &of.ttl, NOW);
        if let Ok(wanted) = schedule(&made) {
            prop_assert_eq!(schedule(&again), Ok(wanted));
        }
    }

    #[test]
    fn no_bytes_panic(data in proptest::collection::vec(any::<u8>(), 0..200)) {
        crate::fuzz_bodies::dapr_reminder(&data);
    }

    #[test]
    fn no_object_panics(
        key in "data|dueTime|period|ttl|overwrite|failurePolicy",
        value in r#"[0-9]{1,4}|"[^"\\\x00-\x1f]{0,8}"|\{"(drop|constant)": ?\{("interval":[0-9e"s]{1,5})?\}\}|\[ [0-9] ?\]|null|true"#,
        due in "[0-9]{1,3}[smh]|P[0-9]D|",
    ) {
        crate::fuzz_bodies::dapr_reminder(format!(r#"{{"period":"1s","dueTime":"{due}","{key}":{value}}}"#).as_bytes());
    }
}
