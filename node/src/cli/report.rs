//! Prints the error that ends the program.

use std::io::Write;

use callboard_commands::error_text::describe_error;

use super::logging::LogSettings;
use super::usage_errors::UsageErrors;

/// Exit code for a wrong command line.
pub const EXIT_USAGE: u8 = 2;

/// Prints an error and returns the exit code. `log` is set if the error ends a node, whose log may
/// have a machine-readable format.
pub fn report(error: &anyhow::Error, log: Option<&LogSettings>) -> u8 {
    let text = describe_error(error);
    // If the output is closed, the exit code still shows the failure.
    let _ = match log {
        Some(log) => log.write_fatal(&text),
        None => writeln!(std::io::stderr(), "callboard: {text}"),
    };
    if error.is::<UsageErrors>() {
        EXIT_USAGE
    } else {
        1
    }
}
