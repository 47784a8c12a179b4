//! The status of the cluster for operators, assembled from the meta state, gossip and each node's
//! report by the node that receives the request.
//!
//! That node waits only briefly for the others: an unresponsive node is named, and what only it
//! knows stays unknown. `health` decides what is healthy.
//!
//! - `surveyor` collects the reports into a *survey*, and `lines` turns it into the lines of the
//!   status.
//! - `problems` derives the cluster's problems from a survey, and `first_seen` dates them.
//! - `own_problems` watches this node's problems, and `past_events` keeps past ones across
//!   restarts.
//! - `moves` tracks the groups that are moving to other nodes.

mod first_seen;
mod lines;
mod moves;
mod own_problems;
mod past_events;
mod problems;
mod surveyor;

pub(crate) use first_seen::ProblemsFirstSeen;
pub use lines::{
    ClusterSummary, ClusterSurvey, GroupLine, MoveLine, NodeLine, NodeState, ReplicaLine,
    ReplicaSeat, TransferLine, group_name,
};
pub use moves::GroupMoves;
pub(crate) use own_problems::OwnProblemWatch;
pub use own_problems::ProblemLister;
pub(crate) use past_events::PastEventFile;
pub use problems::ClusterProblem;
pub(crate) use surveyor::ClusterSurveyor;
