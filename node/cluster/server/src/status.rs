//! The status of the cluster for operators: the registry, gossip, and the report of each node, put
//! together by the node that the operator asks.
//!
//! The node waits a short time for the others: a node that does not answer is named, and what only
//! that node knows stays unknown. What is healthy is decided in `health`.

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
