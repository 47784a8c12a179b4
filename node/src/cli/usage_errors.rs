//! All errors of a command line and of the files it names, printed together. Each line names the
//! flag, the value and what to do.

use std::fmt;

/// One error in a command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageError {
    /// The flag with dashes and its value, for example `--app-port 70000`. `None` if `problem`
    /// names its subject itself.
    pub subject: Option<String>,
    /// What is wrong and what to write instead.
    pub problem: String,
}

impl fmt::Display for UsageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.subject {
            Some(subject) => write!(f, "{subject}: {}", self.problem),
            None => f.write_str(&self.problem),
        }
    }
}

/// A list of [`UsageError`]s.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UsageErrors(Vec<UsageError>);

impl UsageErrors {
    pub fn add(&mut self, subject: impl Into<String>, problem: impl Into<String>) {
        self.0.push(UsageError {
            subject: Some(subject.into()),
            problem: problem.into(),
        });
    }

    /// Adds an error whose text already names the flag or the file.
    pub fn add_error(&mut self, error: impl fmt::Display) {
        self.0.push(UsageError {
            subject: None,
            problem: error.to_string(),
        });
    }

    pub fn extend(&mut self, other: UsageErrors) {
        self.0.extend(other.0);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[cfg(test)]
    pub fn iter(&self) -> impl Iterator<Item = &UsageError> {
        self.0.iter()
    }
}

impl fmt::Display for UsageErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_slice() {
            [] => f.write_str("nothing is wrong"),
            [only] => write!(f, "{only}"),
            many => {
                write!(f, "{} things are wrong:", many.len())?;
                many.iter().try_for_each(|error| write!(f, "\n  {error}"))
            }
        }
    }
}

impl std::error::Error for UsageErrors {}
