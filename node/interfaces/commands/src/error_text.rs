//! Formats errors for the user.

/// Formats an error and its causes as one string. Skips a cause that the text already contains.
pub fn describe_error(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.contains(&cause) {
            text.push_str(": ");
            text.push_str(&cause);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_printed_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("open /d: {source}; try another")]
        struct WithCause {
            source: std::io::Error,
        }
        let denied = || std::io::Error::from(std::io::ErrorKind::PermissionDenied);
        let with_cause = anyhow::Error::new(WithCause { source: denied() }).context("start");
        assert_eq!(
            describe_error(&with_cause),
            "start: open /d: permission denied; try another"
        );
        assert_eq!(
            describe_error(&anyhow::Error::new(denied()).context("open /d")),
            "open /d: permission denied"
        );
    }
}
