//! The reasons why an execution *stalls*: it cannot go on with the workers or the limits that its
//! app has now. Unless the instance is full, a stall loses nothing, and ends when its reason is
//! gone.

use std::fmt::Display;
use std::time::Duration;

use callboard_proto::taskhub::StalledReason;
use callboard_types::Timestamp;

use crate::limits::OverWorkflowLimit;
use crate::workers::MAX_LOSSES;

/// The time after which an activity that has crashed its workers gets another attempt.
const CRASH_RETRY_DELAY: Duration = Duration::from_secs(3_600);

/// For this time after a change of an app's workers, a deployment may still be in progress.
const DEPLOYMENT_GRACE: Duration = Duration::from_secs(300);

/// The kinds of a [`Stall`]. The first three are those of Dapr.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum StallKind {
    /// No worker has the patches of the history.
    PatchMismatch = 0,
    /// No worker has the named version of the history.
    VersionNotAvailable = 1,
    /// A turn, its response or an activity exceeds `--max-body-size`.
    PayloadSize = 2,
    /// The code of each worker takes other steps than the history has.
    NonDeterminism = 3,
    /// No worker knows the workflow or an activity, but a deployment may still bring one.
    NotRegistered = 4,
    /// An activity crashes its workers.
    Crashes = 5,
    /// The actions of a turn exceed a limit of the instance.
    Limit = 6,
    /// A result did not fit into the instance. This stall never ends.
    Full = 7,
}

/// Why an execution cannot go on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stall {
    /// Decides which requests the instance takes meanwhile.
    pub kind: StallKind,
    /// The text for operators.
    pub description: String,
    /// When to try again, even if the workers have not changed.
    pub retry_at: Option<Timestamp>,
}

impl StallKind {
    /// Whether the instance takes events, suspensions and resumptions. As in Dapr, the stalls that
    /// Dapr knows refuse them. So does one that never ends.
    pub(crate) fn takes_signals(self) -> bool {
        self.takes_termination() && !matches!(self, Self::PayloadSize | Self::Full)
    }

    /// Whether an app may terminate the instance. An operator always may.
    pub(crate) fn takes_termination(self) -> bool {
        !matches!(self, Self::PatchMismatch | Self::VersionNotAvailable)
    }

    /// Returns the closest of the three reasons that the SDKs can decode.
    pub(crate) fn wire_reason(self) -> StalledReason {
        match self {
            Self::PatchMismatch | Self::NonDeterminism => StalledReason::PatchMismatch,
            Self::VersionNotAvailable | Self::NotRegistered | Self::Crashes => {
                StalledReason::VersionNotAvailable
            }
            Self::PayloadSize | Self::Limit | Self::Full => StalledReason::PayloadSizeExceeded,
        }
    }

    /// Creates a stall of this kind that only other workers can end.
    pub fn because(self, description: impl Display) -> Stall {
        Stall {
            kind: self,
            description: description.to_string(),
            retry_at: None,
        }
    }
}

impl Stall {
    /// Creates the stall for a workflow or an activity that no worker knows. `what` is one of these
    /// two words.
    pub fn not_registered(what: &str, name: &str) -> Self {
        StallKind::NotRegistered.because(format_args!(
            "no worker has registered the {what} `{name}`; deploy one, or terminate the instance"
        ))
    }

    /// Creates the stall for a start of a workflow that no worker knows, if the deployment that
    /// changed the workers at `deployed` may still be in progress. After that time, the workers are
    /// asked again, and their failure counts.
    pub fn awaits_deployment(name: &str, deployed: Timestamp, now: Timestamp) -> Option<Self> {
        let grace_end = deployed.saturating_add(DEPLOYMENT_GRACE);
        let description = format_args!(
            "no worker has registered the workflow `{name}`; it fails unless a deployment brings \
             one soon"
        );
        (now < grace_end).then(|| Self {
            retry_at: Some(grace_end),
            ..StallKind::NotRegistered.because(description)
        })
    }

    pub(crate) fn crashes(activity: &str, now: Timestamp) -> Self {
        let description = format!(
            "workers have ended {MAX_LOSSES} times soon after they got the activity \
             `{activity}`; resume the instance to try again"
        );
        Self {
            retry_at: Some(now.saturating_add(CRASH_RETRY_DELAY)),
            ..StallKind::Crashes.because(description)
        }
    }

    pub(crate) fn over_limit(kind: StallKind, over: &OverWorkflowLimit) -> Self {
        let advice = if kind == StallKind::Full {
            "Terminate it, and divide"
        } else {
            "Divide"
        };
        kind.because(format_args!(
            "the workflow has {over}. {advice} it with child workflows or continue-as-new"
        ))
    }
}
