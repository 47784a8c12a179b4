//! Why a document or a query gives no result.

use callboard_util::work::OverBudget;

/// A parser or an evaluator has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DocumentError {
    /// The document or the expression is invalid, for the given reason.
    #[error("{0}")]
    Invalid(String),
    /// The work budget is exhausted. The budget records this too, so the request fails even if a
    /// policy ignores the error.
    #[error(transparent)]
    OverBudget(#[from] OverBudget),
}

impl DocumentError {
    pub(crate) fn invalid(reason: impl ToString) -> Self {
        Self::Invalid(reason.to_string())
    }
}

impl From<String> for DocumentError {
    fn from(reason: String) -> Self {
        Self::Invalid(reason)
    }
}
