//! Runs an [`IsolatedEvaluation`] inside the child process, which the node can kill if a
//! stylesheet, a query or a regular expression takes too long.

use callboard_util::work::WorkBudget;

use super::error::DocumentError;
use super::isolated::{FOUND, INVALID, IsolatedEvaluation, OVER_BUDGET};
use super::java_regex::JavaRegex;
use super::json::JsonQuery;
use super::xml::{self, XmlQuery};
use super::{limited, xslt};

/// Handles a request in the child process. The request is an evaluation as JSON, and its input.
pub fn evaluate(request: &[&str]) -> Vec<String> {
    let [evaluation, input] = request else {
        return Vec::new();
    };

    let evaluation =
        serde_json::from_str::<IsolatedEvaluation>(evaluation).map_err(DocumentError::invalid);
    match evaluation.and_then(|evaluation| run_evaluation(evaluation, input)) {
        Ok(results) => std::iter::once(FOUND.to_owned()).chain(results).collect(),
        Err(DocumentError::Invalid(reason)) => vec![INVALID.to_owned(), reason],
        Err(DocumentError::OverBudget(_)) => vec![OVER_BUDGET.to_owned()],
    }
}

fn run_evaluation(
    evaluation: IsolatedEvaluation,
    input: &str,
) -> Result<Vec<String>, DocumentError> {
    let budget = WorkBudget::default();
    let results = match evaluation {
        IsolatedEvaluation::Xslt { sheet, parameters } => {
            vec![xslt::transform_in_process(&sheet, input, parameters)?]
        }
        IsolatedEvaluation::XPath {
            expression,
            namespaces,
            wanted,
        } => XmlQuery::parse(&expression, &namespaces)?
            .find_in_process(&xml::parse(input, &budget)?, wanted)?,
        IsolatedEvaluation::JsonPath { path, wanted } => {
            let document = serde_json::from_str(input).map_err(DocumentError::invalid)?;
            JsonQuery::parse(&path)?.find_in_process(&document, wanted, &budget)?
        }
        IsolatedEvaluation::Search { pattern } => {
            let is_match = JavaRegex::cached(&pattern)?.is_match_in_process(input)?;
            if is_match {
                vec![String::new()]
            } else {
                Vec::new()
            }
        }
        IsolatedEvaluation::Replace {
            pattern,
            count,
            with,
        } => {
            vec![JavaRegex::cached(&pattern)?.replace_in_process(input, count, &with)?]
        }
    };

    Ok(limited::collect(results, &budget)?)
}
