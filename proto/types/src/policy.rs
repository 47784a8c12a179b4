//! What the owner does when the app fails to handle an occurrence of a reminder. The request that
//! registers the reminder chooses the policy, which is stored with it. `callboard_dapr::reminder`
//! counts the attempts.

/// What the owner does when the app fails to handle an occurrence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailurePolicy {
    /// Drop the occurrence after one attempt.
    Drop,
    /// Retry at a constant interval.
    Constant {
        /// The delay after a failed attempt, in microseconds.
        interval_micros: u64,
        /// Attempts after the first one; `None`: no limit.
        max_retries: Option<u32>,
    },
}

impl Default for FailurePolicy {
    /// Three retries, one second apart, as Dapr does when the request has no failure policy.
    fn default() -> Self {
        FailurePolicy::Constant {
            interval_micros: 1_000_000,
            max_retries: Some(3),
        }
    }
}
