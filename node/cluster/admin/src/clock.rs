//! The response to `POST /cluster/v1/clock/advance`, which moves the clock of a test cluster.

use serde::{Deserialize, Serialize};

/// The state of a test cluster after its clock has moved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct AdvancedClock {
    /// The time of the cluster, in RFC 3339.
    pub now: String,
    /// Some of the work that is due but has not finished within the wait, such as
    /// `reminder nag of Cart/alice`. Empty if all has finished.
    pub unfinished: Vec<String>,
}
