//! Which firings an app gets after a stop, and how a reminder or job chooses that.

use super::*;

const SECOND: i64 = 1_000_000;
/// 2026-03-28T12:00:00Z.
const REGISTERED: Timestamp = Timestamp(1_774_699_200 * SECOND);
const JOB: &str = "dapr.internal.job.shop";

fn at(seconds: i64) -> Timestamp {
    Timestamp(REGISTERED.as_micros() + seconds * SECOND)
}

fn reminder(due_time: &str, period: &str, ttl: &str) -> StoredSchedule {
    StoredSchedule::read("Cat", (due_time, period, ttl), None, REGISTERED).expect("a schedule")
}

fn job_of(schedule: &str, repeats: Option<u64>, ttl: &str) -> StoredSchedule {
    StoredSchedule::read(JOB, ("", schedule, ttl), repeats, REGISTERED).expect("a schedule")
}

fn first(schedule: &StoredSchedule) -> OverdueFiring {
    OverdueFiring {
        due: schedule.plan().due,
        number: 1,
        registered: REGISTERED,
        attempt: 1,
    }
}

/// The first step at second `now`: its number, how many it misses, whether the app gets it, and the
/// next second.
fn stepped(
    choice: MissedFirings,
    schedule: &StoredSchedule,
    now: i64,
) -> (u64, u64, bool, Option<i64>) {
    let step = choice.step(schedule, first(schedule), at(now));
    let next = schedule
        .next(step.due, step.number)
        .map(|next| (next.as_micros() - REGISTERED.as_micros()) / SECOND);
    (step.number, step.missed, step.should_deliver, next)
}

#[test]
fn after_a_stop_the_app_gets_all_firings_the_latest_or_none() {
    for schedule in [
        reminder("1s", "1s", ""),
        job_of("@every 1s", None, ""),
        job_of("* * * * * *", None, ""),
    ] {
        assert_eq!(
            stepped(MissedFirings::All, &schedule, 30),
            (1, 0, true, Some(2)),
            "{schedule:?}"
        );
        assert_eq!(
            stepped(MissedFirings::Latest, &schedule, 30),
            (30, 29, true, Some(31)),
            "{schedule:?}"
        );
        assert_eq!(
            stepped(MissedFirings::None, &schedule, 30),
            (30, 30, false, Some(31)),
            "{schedule:?}"
        );
        for choice in [MissedFirings::Latest, MissedFirings::None] {
            assert_eq!(
                stepped(choice, &schedule, 1),
                (1, 0, true, Some(2)),
                "on time: {schedule:?}"
            );
        }
    }
}

#[test]
fn missed_firings_use_up_repetitions_and_end_with_the_ttl() {
    for schedule in [
        reminder("1s", "R5/PT1S", ""),
        reminder("", "1s", "5s"),
        job_of("@every 1s", Some(5), ""),
        job_of("@every 1s", None, "5s"),
        job_of("* * * * * *", Some(5), ""),
        job_of("* * * * * *", None, "5s"),
    ] {
        assert_eq!(
            stepped(MissedFirings::Latest, &schedule, 30),
            (5, 4, true, None),
            "{schedule:?}"
        );
        assert_eq!(
            stepped(MissedFirings::None, &schedule, 30),
            (5, 5, false, None),
            "{schedule:?}"
        );
        assert_eq!(
            stepped(MissedFirings::Latest, &schedule, 3),
            (3, 2, true, Some(4)),
            "{schedule:?}"
        );
        assert_eq!(
            MissedFirings::Latest
                .step(&schedule, first(&schedule), at(30))
                .due,
            at(5),
            "{schedule:?}"
        );
    }
}

#[test]
fn the_latest_firing_is_the_one_at_which_all_would_arrive() {
    let day = 86_400;
    for (schedule, now) in [
        (reminder("2026-03-31T00:00:00Z", "P1M", ""), 400 * day),
        (reminder("1970-01-01T00:00:00Z", "7s", ""), 100),
        (reminder("10s", "", ""), 100),
        (
            job_of("CRON_TZ=Europe/Berlin 0 0 7 * * *", None, ""),
            10 * day,
        ),
    ] {
        let (mut due, mut number) = (schedule.plan().due, 1);
        while let Some(next) = schedule.next(due, number).filter(|next| *next <= at(now)) {
            (due, number) = (next, number + 1);
        }
        let expected = FiringStep {
            due,
            number,
            missed: number - 1,
            should_deliver: true,
        };
        assert_eq!(
            MissedFirings::Latest.step(&schedule, first(&schedule), at(now)),
            expected,
            "{schedule:?}"
        );
    }
}

#[test]
fn a_long_stop_is_one_step() {
    let year = 365 * 86_400;
    let (number, _, _, next) = stepped(MissedFirings::Latest, &reminder("1s", "1s", ""), year);
    assert_eq!((number, next), (365 * 86_400, Some(year + 1)));
    assert_eq!(
        stepped(
            MissedFirings::Latest,
            &job_of("* * * * * *", None, ""),
            year
        )
        .3,
        Some(year + 1)
    );
}

#[test]
fn none_leaves_out_only_what_is_late() {
    for (schedule, now, is_delivered) in [
        (reminder("10s", "", ""), 30, true),
        (reminder("10s", "", ""), 31, false),
        (reminder("10s", "1h", ""), 30, true),
        (reminder("10s", "1h", ""), 31, false),
        (reminder("10s", "1ms", ""), 11, true),
        (reminder("10s", "1ms", ""), 12, false),
        (reminder("1970-01-01T00:00:00Z", "1h", ""), 1, true),
        (reminder("1s", "R3", ""), 60, true),
    ] {
        assert_eq!(
            stepped(MissedFirings::None, &schedule, now).2,
            is_delivered,
            "{now} {schedule:?}"
        );
    }
    let schedule = reminder("1s", "1s", "");
    let retry = OverdueFiring {
        attempt: 2,
        ..first(&schedule)
    };
    assert!(
        MissedFirings::None
            .step(&schedule, retry, at(60))
            .should_deliver,
        "the failure policy decides on retries"
    );
}

#[test]
fn the_name_counts_first_and_then_the_most_exact_rule() {
    let rules = "Cat/feed=all, Cat=none,latest,@jobs/backup=none";
    for (rules, actor_type, name, expected) in [
        ("", "Cat", "nap", "all"),
        ("", "Cat", "nap.missed-latest", "latest"),
        ("", "Cat", "nap.missed-often", "all"),
        (rules, "Cat", "nap", "none"),
        (rules, "Cat", "feed", "all"),
        (rules, "Cat", "feed.missed-latest", "latest"),
        (rules, "Ca", "nap", "latest"),
        (rules, "Cats", "nap", "latest"),
        (rules, JOB, "backup", "none"),
        (rules, JOB, "report", "latest"),
        ("@jobs=none", "Cat", "nap", "all"),
        ("none,latest", "Cat", "nap", "latest"),
    ] {
        assert_eq!(
            MissedFirings::resolve(rules, actor_type, name).name(),
            expected,
            "{rules} {actor_type} {name}"
        );
    }
    assert!(is_valid_rule_list(rules) && is_valid_rule_list(""));
    let long = format!("{}all", "Cat=all,".repeat(MAX_RULES_BYTES));
    for wrong in ["often", "Cat", "Cat=", "all,,none", long.as_str()] {
        assert!(!is_valid_rule_list(wrong), "{wrong}");
    }
}
