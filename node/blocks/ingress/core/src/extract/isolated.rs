//! Evaluations that can take very long, and whose libraries can neither count nor interrupt them.
//!
//! The node runs them in a child process, which it kills when the request's work budget is used up.
//! So each one is described by a value that can be sent to that process. Queries whose cost is
//! known in advance do not come here.

use callboard_util::work::{OverBudget, WorkBudget};
use serde::{Deserialize, Serialize};

use super::error::DocumentError;

/// The first text of a response says what follows: the results, the text of an error, or nothing.
pub(super) const FOUND: &str = "found";
pub(super) const INVALID: &str = "invalid";
pub(super) const OVER_BUDGET: &str = "over budget";

/// An operation that the child process applies to an input text.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum IsolatedEvaluation {
    Xslt {
        sheet: String,
        parameters: Vec<(String, String)>,
    },
    XPath {
        expression: String,
        namespaces: Vec<(String, String)>,
        wanted: XpathType,
    },
    JsonPath {
        path: String,
        wanted: JsonResult,
    },
    /// A regex search. It has one result if the pattern is found.
    Search {
        pattern: String,
    },
    Replace {
        pattern: String,
        count: usize,
        with: String,
    },
}

/// The result type of an XPath query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum XpathType {
    Text,
    Boolean,
    Number,
    /// The element as XML.
    Nodes,
    /// The text of each node that it finds.
    EachText,
}

/// The result form of a JSONPath query. Null does not count as a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JsonResult {
    /// One text. If the path can find several values, it is a JSON array, even for one value.
    All,
    First,
    /// A text for each value.
    Each,
}

impl IsolatedEvaluation {
    /// Runs the evaluation on `input` in a child process. This blocks, so the flow must have moved
    /// off the node's async workers: see `FlowState::checkpoint`.
    pub fn run(&self, input: &str, budget: &WorkBudget) -> Result<Vec<String>, DocumentError> {
        let evaluation = serde_json::to_string(self).map_err(DocumentError::invalid)?;
        let mut response = budget.isolate(&[&evaluation, input])?.into_iter();
        match response.next().as_deref() {
            Some(FOUND) => Ok(response.collect()),
            Some(INVALID) => Err(DocumentError::Invalid(response.collect())),
            Some(_) | None => Err(budget.fail(OverBudget::Steps).into()),
        }
    }
}
