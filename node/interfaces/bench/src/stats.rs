//! Records latencies in a histogram.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

/// The largest recordable latency. Longer ones are clamped to it.
const MAX_LATENCY: Duration = Duration::from_secs(120);
/// The precision, in significant decimal digits.
const SIGNIFICANT_DIGITS: u8 = 3;

/// A set of latencies.
#[derive(Debug, Clone)]
pub struct LatencyRecorder(Histogram<u64>);

impl Default for LatencyRecorder {
    fn default() -> Self {
        let max = u64::try_from(MAX_LATENCY.as_nanos()).unwrap_or(u64::MAX);
        Self(
            Histogram::new_with_bounds(1, max, SIGNIFICANT_DIGITS)
                .expect("the bounds are in order"),
        )
    }
}

impl LatencyRecorder {
    pub fn record(&mut self, latency: Duration) {
        self.0
            .saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
    }

    pub fn merge(&mut self, other: &Self) {
        self.0.add(&other.0).expect("both have the same bounds");
    }

    pub fn len(&self) -> u64 {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn summary(&self) -> LatencySummary {
        let micros = |nanos: u64| nanos as f64 / 1e3;
        let at_quantile = |quantile: f64| micros(self.0.value_at_quantile(quantile));

        LatencySummary {
            count: self.0.len(),
            mean: self.0.mean() / 1e3,
            min: if self.0.is_empty() {
                0.0
            } else {
                micros(self.0.min())
            },
            p50: at_quantile(0.5),
            p90: at_quantile(0.9),
            p99: at_quantile(0.99),
            p999: at_quantile(0.999),
            max: micros(self.0.max()),
        }
    }
}

/// A summary of latencies, in microseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, serde::Deserialize)]
pub struct LatencySummary {
    pub count: u64,
    pub mean: f64,
    pub min: f64,
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    pub p999: f64,
    pub max: f64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_has_the_recorded_percentiles() {
        let mut latencies = LatencyRecorder::default();
        for ms in 1..=1_000 {
            latencies.record(Duration::from_millis(ms));
        }
        let summary = latencies.summary();
        let near = |got: f64, ms: f64| (got / (ms * 1e3) - 1.0).abs() < 0.002;
        assert!(
            near(summary.p50, 500.0) && near(summary.p90, 900.0),
            "{summary:?}"
        );
        assert!(
            near(summary.p99, 990.0) && near(summary.p999, 999.0) && near(summary.max, 1_000.0),
            "{summary:?}"
        );
        assert!(near(summary.mean, 500.5), "{summary:?}");
        assert_eq!(summary.count, 1_000);
    }

    #[test]
    fn a_latency_above_the_maximum_counts_as_the_maximum() {
        let mut latencies = LatencyRecorder::default();
        latencies.record(Duration::from_secs(10_000));
        assert!(latencies.summary().max >= 119e6);
    }

    #[test]
    fn merged_recorders_have_all_latencies() {
        let (mut a, mut b, mut both) = (
            LatencyRecorder::default(),
            LatencyRecorder::default(),
            LatencyRecorder::default(),
        );
        for ms in 1..100 {
            a.record(Duration::from_millis(ms));
            b.record(Duration::from_millis(ms * 7));
            both.record(Duration::from_millis(ms));
            both.record(Duration::from_millis(ms * 7));
        }
        a.merge(&b);
        assert_eq!(a.summary(), both.summary());
    }

    #[test]
    fn the_summary_of_nothing_is_zero() {
        assert_eq!(
            LatencyRecorder::default().summary(),
            LatencySummary::default()
        );
    }
}
