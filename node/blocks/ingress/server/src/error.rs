//! Why the ingress cannot serve a part of its configuration.

use callboard_ingress_core::bundle::ProblemList;
use callboard_ingress_core::routing::PathConflict;

/// Why a revision of a bundle is not served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeploymentError {
    /// The bundle does not compile.
    #[error("{0}")]
    Compile(ProblemList),
    /// Two endpoints of the bundle have this base path.
    #[error("two endpoints have the path {0}")]
    DuplicatePath(String),
    /// Another proxy or a route has one of its base paths.
    #[error(transparent)]
    Conflict(PathConflict),
}

/// A bundle, an environment file, a secret or a certificate cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{subject}: {reason}")]
pub struct SourceProblem {
    /// What cannot be used, such as the path of a file.
    pub subject: String,
    /// What is wrong with it.
    pub reason: String,
}

impl SourceProblem {
    pub(crate) fn new(subject: impl ToString, reason: impl ToString) -> Self {
        Self {
            subject: subject.to_string(),
            reason: reason.to_string(),
        }
    }
}
