//! When leases end, and when they are held.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn key(number: usize) -> Bytes {
    Bytes::from(format!("{number:06}"))
}

/// Leases of 20 seconds.
fn table(leases: usize) -> LeaseTable {
    let mut table = LeaseTable::default();
    (0..leases).for_each(|number| table.begin(&key(number), seconds(20), seconds(0)));
    table
}

#[test]
fn the_instances_of_a_lost_node_expire_at_once_unless_a_heartbeat_comes() {
    let tenant = crate::Tenant {
        domain: "default".into(),
        project: "default".into(),
    };
    let keys = ["lost", "back", "other"].map(|id| tenant.instance("shop", id).bytes().clone());
    let mut table = LeaseTable::default();
    keys.iter()
        .for_each(|key| table.begin(key, seconds(120), seconds(0)));

    table.end_early(&["lost", "back"].map(str::to_owned).into(), seconds(3));
    table.renew(&keys[1], seconds(3));
    assert_eq!(table.expired(seconds(3)), keys[..1]);
}

/// The instances that are removed in each second.
fn removed_until(table: &mut LeaseTable, from: u64, to: u64) -> Vec<(u64, usize)> {
    let mut removed = Vec::new();
    for now in from..=to {
        let expired = table.expired(seconds(now));
        expired.iter().for_each(|key| table.end(key));
        if !expired.is_empty() {
            removed.push((now, expired.len()));
        }
    }
    removed
}

#[test]
fn the_health_check_gives_the_lifetime() {
    let check = |mode: &str, interval, times| {
        Some(HealthCheck {
            mode: mode.to_owned(),
            interval,
            times,
            ..HealthCheck::default()
        })
    };
    for (wanted, lifetime) in [
        (None, 120),
        (check("push", 30, 3), 120),
        (check("push", 1, 0), 20),
        (check("push", 900, 3), 3_600),
        (check("push", 5, 9), 50),
        (check("pull", 5, 9), 120),
        (check("push", i64::MIN, i64::MIN), 20),
        (check("push", i64::MAX, i64::MAX), i64::MAX as u64),
    ] {
        assert_eq!(
            time_to_live(wanted.clone()),
            seconds(lifetime),
            "{wanted:?}"
        );
    }
}

#[test]
fn an_instance_expires_two_seconds_after_its_lease() {
    let mut table = table(1);
    assert_eq!(removed_until(&mut table, 0, 8), []);
    table.renew(&key(0), seconds(8));
    assert_eq!(removed_until(&mut table, 9, 100), [(30, 1)]);
    assert!(table.is_empty());
}

#[test]
fn instances_that_expire_with_most_others_stay_for_another_lifetime() {
    for (all, silent, removed) in [
        (5, 5, 22),
        (6, 4, 22),
        (6, 5, 40),
        (100, 79, 22),
        (100, 80, 40),
    ] {
        let mut table = table(all);
        (silent..all).for_each(|number| table.renew(&key(number), seconds(19)));
        assert_eq!(
            removed_until(&mut table, 20, 38),
            if removed == 22 {
                vec![(22, silent)]
            } else {
                vec![]
            }
        );
        (silent..all).for_each(|number| table.renew(&key(number), seconds(38)));
        assert_eq!(
            removed_until(&mut table, 39, 57),
            if removed == 40 {
                vec![(40, silent)]
            } else {
                vec![]
            }
        );
    }
}

#[test]
fn instances_whose_last_heartbeats_were_at_different_times_are_silent_together() {
    let mut table = table(10);
    // Each sends a heartbeat every five seconds, until the network fails after ten.
    (0..10).for_each(|number| table.renew(&key(number), seconds(6 + number as u64 % 5)));
    assert_eq!(removed_until(&mut table, 11, 45), []);
    assert_eq!(
        removed_until(&mut table, 46, 60),
        [(46, 2), (47, 2), (48, 2), (49, 2), (50, 2)]
    );
}

#[test]
fn instances_that_stay_longer_are_saved_by_a_heartbeat_or_a_restart() {
    let mut table = table(10);
    assert_eq!(removed_until(&mut table, 20, 30), []);
    table.renew(&key(0), seconds(30));
    assert_eq!(removed_until(&mut table, 31, 40), [(40, 9)]);
    assert_eq!(removed_until(&mut table, 41, 60), [(52, 1)]);

    let mut table = self::table(10);
    assert_eq!(removed_until(&mut table, 20, 39), []);
    table.restart(seconds(39));
    assert_eq!(removed_until(&mut table, 40, 100), [(79, 10)]);
}

#[test]
fn a_long_lease_is_held_for_ten_minutes_at_most() {
    let mut table = LeaseTable::default();
    (0..10).for_each(|number| table.begin(&key(number), seconds(3_600), seconds(0)));
    assert_eq!(removed_until(&mut table, 3_600, 9_000), [(4_200, 10)]);
}

#[test]
fn an_expired_instance_that_is_not_removed_is_returned_again() {
    let mut table = table(1);
    let returned: Vec<u64> = (0..30)
        .filter(|now| !table.expired(seconds(*now)).is_empty())
        .collect();
    assert_eq!(returned, [22, 24, 26, 28]);
    table.renew(&key(0), seconds(29));
    assert_eq!(removed_until(&mut table, 30, 60), [(51, 1)]);
}

#[test]
fn one_call_returns_no_more_than_one_transaction_removes() {
    let mut table = table(4 * MAX_EXPIRED);
    (0..MAX_EXPIRED).for_each(|number| table.renew(&key(number), seconds(19)));
    assert_eq!(
        removed_until(&mut table, 20, 29),
        [(22, MAX_EXPIRED), (23, MAX_EXPIRED), (24, MAX_EXPIRED)]
    );
}

#[derive(Debug, Clone)]
enum LeaseStep {
    Begin(usize, u64),
    Renew(usize),
    End(usize),
    Restart,
    Wait(u64),
}

fn step() -> impl Strategy<Value = LeaseStep> {
    prop_oneof![
        2 => (0..12_usize, 20..700_u64).prop_map(|(number, lifetime)| LeaseStep::Begin(number, lifetime)),
        4 => (0..12_usize).prop_map(LeaseStep::Renew),
        1 => (0..12_usize).prop_map(LeaseStep::End),
        1 => Just(LeaseStep::Restart),
        6 => (1..60_u64).prop_map(LeaseStep::Wait),
    ]
}

proptest! {
    /// In every case, an instance stays for its lifetime at least, and is removed after another
    /// one.
    #[test]
    fn instances_expire_in_time(steps in proptest::collection::vec(step(), 1..80)) {
        let (mut table, mut now) = (LeaseTable::default(), 0);
        // Lifetime, and the time of the last sign of life.
        let mut alive: BTreeMap<Bytes, (u64, u64)> = BTreeMap::new();
        for step in steps {
            match step {
                LeaseStep::Begin(number, lifetime) => {
                    table.begin(&key(number), seconds(lifetime), seconds(now));
                    alive.insert(key(number), (lifetime, now));
                }
                LeaseStep::Renew(number) => {
                    table.renew(&key(number), seconds(now));
                    alive.entry(key(number)).and_modify(|(_, since)| *since = now);
                }
                LeaseStep::End(number) => {
                    table.end(&key(number));
                    alive.remove(&key(number));
                }
                LeaseStep::Restart => {
                    table.restart(seconds(now));
                    alive.values_mut().for_each(|(_, since)| *since = now);
                }
                LeaseStep::Wait(time) => {
                    for _ in 0..time {
                        now += 1;
                        for key in table.expired(seconds(now)) {
                            table.end(&key);
                            let (lifetime, since) = alive.remove(&key).expect("only a known instance expires");
                            prop_assert!(now >= since + lifetime + 2);
                        }
                        let latest = |(lifetime, since): &(u64, u64)| since + lifetime + lifetime.min(&600);
                        prop_assert!(alive.values().all(|instance| now < latest(instance)));
                    }
                }
            }
            prop_assert_eq!(table.len(), alive.len());
            prop_assert_eq!(table.timers.len(), alive.len());
            let silent = table.leases.values().filter(|lease| lease.phase != LeasePhase::Live).count();
            prop_assert_eq!(table.unresponsive_count, silent);
        }
    }
}
