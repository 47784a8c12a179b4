//! Why a document or a query gives no result.

use callboard_util::work::OverBudget;

/// A parser or an evaluator has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DocumentError {
    /// The document or the expression is wrong. The text says how.
    #[error("{0}")]
    Invalid(String),
    /// The budget has this error, too. So the request fails even if a policy ignores it.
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
