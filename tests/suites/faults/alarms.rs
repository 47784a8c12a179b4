//! Reminders that fire during a fault: none may be early or missing, and the test counts repeated
//! firings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use callboard_tests::cluster::Cluster;
use callboard_tests::wait::{TIMEOUT, eventually};
use chrono::{DateTime, Utc};
use serde_json::json;

use crate::register::KIND;

const PERIOD: Duration = Duration::from_millis(500);

/// Reminders that fire every [`PERIOD`], each on its own actor.
pub struct Alarms {
    /// The prefix of their actors' ids.
    prefix: String,
    count: usize,
}

/// One occurrence that reached an app.
struct AlarmFiring {
    number: u64,
    due: DateTime<Utc>,
    arrived: DateTime<Utc>,
}

impl Alarms {
    pub async fn set(cluster: &Cluster, entry_node: usize, name: &str, count: usize) -> Self {
        let prefix = format!("alarm-{name}-");
        let period = format!("{}ms", PERIOD.as_millis());
        for n in 0..count {
            let body = json!({"dueTime": period, "period": period});
            cluster
                .node(entry_node)
                .remind(KIND, &format!("{prefix}{n}"), "r", body)
                .await;
        }
        Self { prefix, count }
    }

    /// Deletes the reminders.
    pub async fn end(self, cluster: &Cluster, entry_node: usize) {
        for n in 0..self.count {
            let path = format!("/v1.0/actors/{KIND}/{}{n}/reminders/r", self.prefix);
            cluster
                .node(entry_node)
                .delete(&path)
                .send()
                .await
                .expect_empty();
        }
    }

    /// Collects the firings that reached any app, by reminder number.
    fn firings(&self, cluster: &Cluster) -> BTreeMap<usize, Vec<AlarmFiring>> {
        let mut firings: BTreeMap<usize, Vec<AlarmFiring>> =
            (0..self.count).map(|n| (n, Vec::new())).collect();
        let prefix = format!("/actors/{KIND}/{}", self.prefix);

        for call in (0..cluster.len()).flat_map(|index| cluster.app(index).calls_to(&prefix)) {
            let Some(n) = call.path[prefix.len()..].strip_suffix("/method/remind/r") else {
                continue;
            };

            let header = |name: &str| {
                call.header(name)
                    .unwrap_or_else(|| panic!("{}: no {name}", call.path))
                    .to_owned()
            };
            firings
                .get_mut(&n.parse().expect("a number"))
                .expect("one that was set")
                .push(AlarmFiring {
                    number: header("callboard-reminder-occurrence")
                        .parse()
                        .expect("a number"),
                    due: header("callboard-reminder-due")
                        .parse()
                        .expect("an instant"),
                    arrived: call.wall_time,
                });
        }

        firings
    }

    /// Waits until each reminder has fired for a due time after this moment. None may be early or
    /// missing. Returns the number of occurrences that fired more than once.
    pub async fn verify(&self, cluster: &Cluster) -> usize {
        let since = Utc::now();
        let firings = eventually(TIMEOUT, "every reminder goes on", async || {
            let firings = self.firings(cluster);
            let has_fired_since =
                |firings: &Vec<AlarmFiring>| firings.iter().any(|firing| firing.due > since);
            firings.values().all(has_fired_since).then_some(firings)
        })
        .await;

        let mut duplicates = 0;
        for (n, firings) in firings {
            let numbers: BTreeSet<_> = firings.iter().map(|firing| firing.number).collect();
            let last = numbers.last().copied().unwrap_or(0);
            let missing: Vec<_> = (1..=last)
                .filter(|number| !numbers.contains(number))
                .collect();
            assert!(
                missing.is_empty(),
                "{}{n}: occurrences {missing:?} of {last} never came",
                self.prefix
            );

            for firing in &firings {
                assert!(
                    firing.arrived >= firing.due,
                    "{}{n}: {} is {} early",
                    self.prefix,
                    firing.number,
                    firing.due - firing.arrived
                );
            }
            duplicates += firings.len() - numbers.len();
        }
        duplicates
    }
}
