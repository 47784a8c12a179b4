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

/// Reminders that fire every [`PERIOD`], each of its own actor.
pub struct Alarms {
    /// The prefix of their actors' ids.
    prefix: String,
    count: usize,
}

/// One occurrence that reached an app.
struct Rung {
    number: u64,
    due: DateTime<Utc>,
    arrived: DateTime<Utc>,
}

impl Alarms {
    pub async fn set(cluster: &Cluster, entrance: usize, name: &str, count: usize) -> Self {
        let prefix = format!("alarm-{name}-");
        let every = format!("{}ms", PERIOD.as_millis());
        for n in 0..count {
            let body = json!({"dueTime": every, "period": every});
            cluster
                .node(entrance)
                .remind(KIND, &format!("{prefix}{n}"), "r", body)
                .await;
        }
        Self { prefix, count }
    }

    /// Deletes the reminders.
    pub async fn end(self, cluster: &Cluster, entrance: usize) {
        for n in 0..self.count {
            let path = format!("/v1.0/actors/{KIND}/{}{n}/reminders/r", self.prefix);
            cluster
                .node(entrance)
                .delete(&path)
                .send()
                .await
                .expect_empty();
        }
    }

    fn rung(&self, cluster: &Cluster) -> BTreeMap<usize, Vec<Rung>> {
        let mut rung: BTreeMap<usize, Vec<Rung>> =
            (0..self.count).map(|n| (n, Vec::new())).collect();
        let prefix = format!("/actors/{KIND}/{}", self.prefix);
        for call in (0..cluster.len()).flat_map(|at| cluster.app(at).calls_to(&prefix)) {
            let Some(n) = call.path[prefix.len()..].strip_suffix("/method/remind/r") else {
                continue;
            };
            let header = |name: &str| {
                call.header(name)
                    .unwrap_or_else(|| panic!("{}: no {name}", call.path))
                    .to_owned()
            };
            rung.get_mut(&n.parse().expect("a number"))
                .expect("one that was set")
                .push(Rung {
                    number: header("callboard-reminder-occurrence")
                        .parse()
                        .expect("a number"),
                    due: header("callboard-reminder-due")
                        .parse()
                        .expect("an instant"),
                    arrived: call.arrived,
                });
        }
        rung
    }

    /// Waits until each has fired for a due time after this moment. None may be early or missing.
    /// Returns the number of occurrences that fired more than once.
    pub async fn verify(&self, cluster: &Cluster) -> usize {
        let since = Utc::now();
        let rung = eventually(TIMEOUT, "every reminder goes on", async || {
            let rung = self.rung(cluster);
            let goes_on = |rung: &Vec<Rung>| rung.iter().any(|one| one.due > since);
            rung.values().all(goes_on).then_some(rung)
        })
        .await;
        let mut twice = 0;
        for (n, rung) in rung {
            let numbers: BTreeSet<_> = rung.iter().map(|one| one.number).collect();
            let last = numbers.last().copied().unwrap_or(0);
            let missing: Vec<_> = (1..=last)
                .filter(|number| !numbers.contains(number))
                .collect();
            assert!(
                missing.is_empty(),
                "{}{n}: occurrences {missing:?} of {last} never came",
                self.prefix
            );
            for one in &rung {
                assert!(
                    one.arrived >= one.due,
                    "{}{n}: {} is {} early",
                    self.prefix,
                    one.number,
                    one.due - one.arrived
                );
            }
            twice += rung.len() - numbers.len();
        }
        twice
    }
}
