//! The list to which each part of a node reports problems that an operator must know about.
//!
//! A problem is either a condition, which its part raises and clears, or a past event, which
//! expires. The status of the cluster joins the lists of all nodes, and says "All is well" only if
//! the result is empty. The model is that of Ceph's health checks: a fixed code, a severity and a
//! text.
//!
//! The list is in memory. After a restart, each part raises its conditions again, and the node
//! restores the past events from a file. The list logs past events, but no conditions.
//!
//! Each building block declares its own kinds with [`problem_kinds!`](crate::problem_kinds), and
//! [`kinds`] has the others. The wiring of the node joins them in a [`ProblemCatalog`].

mod catalog;
#[macro_use]
mod kind;
pub mod kinds;
mod list;

use std::fmt;

use callboard_types::Timestamp;
pub use catalog::ProblemCatalog;
pub use kind::ProblemKind;
pub use list::NodeProblems;

/// Something that is wrong. Its texts begin in lower case and have no final full stop. They contain
/// no secrets and no values of apps, because every reader of the status sees them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The fixed code that alarms and programs match on.
    pub kind: ProblemKind,
    /// Distinguishes problems of one kind: a topic, an actor type, a URL. Empty if there can be
    /// only one.
    pub subject: String,
    /// What is wrong. It names the subject. The status adds the name of the node that reports it.
    pub what: String,
    /// What the operator should do.
    pub advice: String,
    /// When it began. If `None`, the list sets the time at which it first gets the problem.
    pub since: Option<Timestamp>,
    /// For a past event, how many items it has affected since then. 0 for a condition.
    pub count: u64,
}

impl Problem {
    /// Creates a problem without a subject.
    pub fn new(kind: ProblemKind, what: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            kind,
            subject: String::new(),
            what: what.into(),
            advice: advice.into(),
            since: None,
            count: 0,
        }
    }

    /// Sets the subject.
    #[must_use]
    pub fn with_subject(self, subject: impl Into<String>) -> Self {
        Self {
            subject: subject.into(),
            ..self
        }
    }

    /// Sets the beginning, for a problem that may be older than this process.
    #[must_use]
    pub fn since(self, began: Timestamp) -> Self {
        Self {
            since: Some(began),
            ..self
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}", self.what, self.advice)
    }
}
