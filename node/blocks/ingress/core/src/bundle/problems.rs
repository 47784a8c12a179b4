//! The errors and warnings in an Apigee bundle. The compiler collects all of them, so that the user
//! gets them together.

use std::fmt;

/// The maximum number of errors, and of warnings. Further problems are dropped.
const MAX_PROBLEMS: usize = 200;

/// An error or a warning. It is shown as `file: code: message`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleProblem {
    /// The path in the bundle.
    pub file: String,
    /// Apigee's name of the error, such as `URLMissing`.
    pub code: Option<&'static str>,
    /// What is wrong, for the author of the bundle.
    pub message: String,
}

impl fmt::Display for BundleProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.file)?;
        if let Some(code) = self.code {
            write!(f, "{code}: ")?;
        }
        f.write_str(&self.message)
    }
}

/// Up to 200 errors and as many warnings, without duplicates. It is shown as its errors, one on
/// each line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProblemList {
    /// The problems that prevent deployment.
    pub errors: Vec<BundleProblem>,
    /// The problems despite which the bundle can be deployed. It may not do what its author
    /// expects.
    pub warnings: Vec<BundleProblem>,
    /// The file that is being read.
    file: String,
}

impl ProblemList {
    /// Sets the file to which the following problems belong.
    pub(crate) fn enter_file(&mut self, file: &str) {
        file.clone_into(&mut self.file);
    }

    /// The file that is being read.
    pub(crate) fn file(&self) -> &str {
        &self.file
    }

    pub(crate) fn error(&mut self, message: impl Into<String>) {
        self.add_error(None, message.into());
    }

    /// Adds an error with Apigee's error code.
    pub(crate) fn error_with_code(&mut self, code: &'static str, message: impl Into<String>) {
        self.add_error(Some(code), message.into());
    }

    fn add_error(&mut self, code: Option<&'static str>, message: String) {
        let problem = BundleProblem {
            file: self.file.clone(),
            code,
            message,
        };
        if self.errors.len() < MAX_PROBLEMS && !self.errors.contains(&problem) {
            self.errors.push(problem);
        }
    }

    pub(crate) fn warn(&mut self, message: impl Into<String>) {
        let problem = BundleProblem {
            file: self.file.clone(),
            code: None,
            message: message.into(),
        };
        if self.warnings.len() < MAX_PROBLEMS && !self.warnings.contains(&problem) {
            self.warnings.push(problem);
        }
    }
}

impl fmt::Display for ProblemList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.errors.iter().map(ToString::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}
