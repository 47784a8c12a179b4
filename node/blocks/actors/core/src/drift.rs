//! How long to wait for the end of a span that another machine measures: its clock may run slower.

use std::time::Duration;

const MILLION: u32 = 1_000_000;

/// Returns how long to wait, on a clock that may be fast by `drift_ppm` parts per million, to be
/// sure that the span is over on the other machine.
pub fn add_drift_margin(span: Duration, drift_ppm: u32) -> Duration {
    let nanos = span
        .as_nanos()
        .saturating_mul(u128::from(drift_ppm))
        .div_ceil(u128::from(MILLION));
    span.saturating_add(u64::try_from(nanos).map_or(Duration::MAX, Duration::from_nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_grows_by_the_drift_rounded_up_and_saturates() {
        assert_eq!(
            add_drift_margin(Duration::from_secs(1), 1_000),
            Duration::from_millis(1_001)
        );
        assert_eq!(
            add_drift_margin(Duration::from_nanos(1), 1),
            Duration::from_nanos(2)
        );
        assert_eq!(
            add_drift_margin(Duration::from_secs(1), 0),
            Duration::from_secs(1)
        );
        assert_eq!(add_drift_margin(Duration::MAX, u32::MAX), Duration::MAX);
    }
}
