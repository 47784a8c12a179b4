//! Finds the consumer groups that fall behind. As in Kafka's monitor Burrow, the trend of a lag
//! decides, not its size.
//!
//! Each node judges the shards that it owns. After a restart it watches them for a whole window
//! again.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_admin::topics::{ConsumerGroupLine, TopicLine};
use callboard_base::problems::Problem;
use callboard_types::Timestamp;
use callboard_util::human::rfc3339;
use parking_lot::Mutex;

use crate::problems::LAG_GROWING;

/// How long a lag is watched before it is judged.
const WINDOW: Duration = Duration::from_secs(60);
/// The smallest lag that is tracked. A smaller one may be only the events that the app is handling.
const MIN_LAG: u64 = 10;
/// A group whose oldest event is younger keeps up, whatever its lag is.
const MIN_WAIT_SECS: i64 = 15;

/// The recent lags of each group that has one.
#[derive(Default)]
pub struct LagTrends(Mutex<BTreeMap<String, LagSamples>>);

impl LagTrends {
    /// Takes one sample of each group, and returns a problem for each that falls behind. Call it
    /// about once a second.
    pub(crate) fn observe(&self, topics: &[TopicLine], now: Timestamp) -> Vec<Problem> {
        let cutoff = rfc3339(Timestamp::from_secs(now.as_secs() - MIN_WAIT_SECS));
        let mut trends = self.0.lock();
        let mut previous = std::mem::take(&mut *trends);

        let mut problems = Vec::new();
        for TopicLine {
            namespace,
            pubsub,
            topic,
            groups,
            ..
        } in topics
        {
            for group in groups.iter().filter(|group| group.lag >= MIN_LAG) {
                let subject = format!("{namespace}/{pubsub}/{topic}/{}", group.group);
                let mut samples = previous.remove(&subject).unwrap_or_default();
                samples.add(now, group.lag);

                let is_late = group
                    .oldest_at
                    .as_ref()
                    .is_some_and(|oldest| *oldest <= cutoff);
                if is_late && samples.falls_behind(group, now) {
                    let description = format!(
                        "the group {} does not keep up with the topic {topic}",
                        group.group
                    );
                    let advice = "start or add instances of its app, or look for handlers that \
                         hang or fail: see `callboard top`";
                    problems.push(
                        Problem::new(LAG_GROWING, description, advice)
                            .with_subject(subject.as_str()),
                    );
                }
                trends.insert(subject, samples);
            }
        }
        problems
    }
}

/// The lags within the window, and the last one before it. The oldest comes first.
#[derive(Default)]
struct LagSamples(Vec<(Timestamp, u64)>);

impl LagSamples {
    fn add(&mut self, now: Timestamp, lag: u64) {
        // Drop samples from the future, which exist if the clock was set back.
        self.0.retain(|(at, _)| *at < now);
        self.0.push((now, lag));
        let old = self
            .0
            .partition_point(|(at, _)| now.saturating_since(*at) >= WINDOW);
        self.0.drain(..old.saturating_sub(1));
    }

    /// Whether the lag is not shrinking. Compares the lowest lag of the last third with the mean of
    /// the first third, to ignore noise.
    fn falls_behind(&self, group: &ConsumerGroupLine, now: Timestamp) -> bool {
        if self
            .0
            .first()
            .is_none_or(|(at, _)| now.saturating_since(*at) < WINDOW)
        {
            return false;
        }

        let lags: Vec<u64> = self.0.iter().map(|(_, lag)| *lag).collect();
        let third = lags.len().div_ceil(3);
        let baseline = lags[..third].iter().sum::<u64>() / third as u64;
        let recent = &lags[lags.len() - third..];
        let catches_up = recent.iter().rev().is_sorted() && recent.last() < recent.first();

        // Without a subscriber, only a growing lag counts. A constant one is normal while the app
        // is stopped, and if that lasts, the group is listed as absent.
        let threshold = if group.subscribers == 0 {
            baseline + 1
        } else {
            baseline
        };
        !catches_up && recent.iter().all(|lag| *lag >= threshold)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first and the last second of 200 in which the group is listed. Its oldest event is
    /// `wait` seconds old.
    fn listed(subscribers: u64, wait: i64, lag: fn(u64) -> u64) -> Option<(u64, u64)> {
        let trends = LagTrends::default();
        let is_listed = |second: &u64| {
            let now = 1_000 + *second as i64;
            let oldest_at = Some(rfc3339(Timestamp::from_secs(now - wait)));
            let groups = vec![ConsumerGroupLine {
                subscribers,
                lag: lag(*second),
                oldest_at,
                ..Default::default()
            }];
            !trends
                .observe(
                    &[TopicLine {
                        groups,
                        ..Default::default()
                    }],
                    Timestamp::from_secs(now),
                )
                .is_empty()
        };
        let seconds: Vec<u64> = (0..200).filter(is_listed).collect();
        seconds.first().copied().zip(seconds.last().copied())
    }

    #[test]
    fn a_lag_that_grows_or_is_stuck_is_listed_until_it_ends() {
        assert_eq!(
            listed(1, 60, |second| 100 + second * 2 + second % 7),
            Some((60, 199))
        );
        assert_eq!(listed(0, 60, |second| 100 + second), Some((60, 199)));
        assert_eq!(
            listed(1, 60, |second| if second <= 90 { 50 } else { 0 }),
            Some((60, 90))
        );
    }

    #[test]
    fn a_group_that_catches_up_or_keeps_up_is_no_problem() {
        assert_eq!(
            listed(1, 60, |second| second % 50 * 100),
            None,
            "short bursts"
        );
        assert_eq!(
            listed(1, 60, |second| second.min(20) * 1_000 - second),
            None,
            "after a large burst"
        );
        assert_eq!(
            listed(1, 60, |second| 100 + second % 7),
            None,
            "noise behind one old event"
        );
        assert_eq!(
            listed(1, 1, |second| 100 + second),
            None,
            "more load without a delay"
        );
        assert_eq!(listed(0, 60, |_| 100), None, "a stopped app");
    }
}
