//! What the owner does when the app fails to handle an occurrence of a reminder. The request that
//! registers the reminder chooses the policy, which is stored with it. `callboard_dapr::reminder`
//! counts the attempts.

/// What the owner does when the app fails to handle an occurrence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FailurePolicy {
    /// The request has no policy. An occurrence gets [Dapr's retries](Self::DAPR_DEFAULT), but the
    /// last one of a schedule gets more, and is then parked.
    #[default]
    Unset,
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

impl FailurePolicy {
    /// Three retries, one second apart: what Dapr stores and shows for a request without a policy.
    pub const DAPR_DEFAULT: Self = Self::Constant {
        interval_micros: 1_000_000,
        max_retries: Some(3),
    };

    /// Reads a stored constant policy. With the values of Dapr's default, it stands for
    /// [`Self::Unset`] unless it is marked as the user's choice.
    pub fn from_stored(interval_micros: u64, max_retries: Option<u32>, is_chosen: bool) -> Self {
        let policy = Self::Constant {
            interval_micros,
            max_retries,
        };
        if policy == Self::DAPR_DEFAULT && !is_chosen {
            Self::Unset
        } else {
            policy
        }
    }

    /// The interval in microseconds and the number of retries, as they are stored and shown. `None`
    /// for [`Self::Drop`].
    pub fn retries(self) -> Option<(u64, Option<u32>)> {
        match self {
            Self::Unset => Self::DAPR_DEFAULT.retries(),
            Self::Drop => None,
            Self::Constant {
                interval_micros,
                max_retries,
            } => Some((interval_micros, max_retries)),
        }
    }
}
