//! Detects the size of the terminal on standard output, and whether styles may be used.

use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::process::{Command, Stdio};

use callboard_os::env::ProcessEnv;

/// The columns and rows assumed for a terminal that does not report its size.
const DEFAULT_SIZE: (usize, usize) = (80, 24);

/// The terminal at the standard output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TerminalScreen {
    /// The width, in characters.
    pub columns: usize,
    /// The height, in lines.
    pub rows: usize,
    /// Whether styles may be used, which they may unless `NO_COLOR` is set.
    pub has_styles: bool,
}

impl TerminalScreen {
    /// Detects the terminal. Returns `None` for a pipe, a file, or a terminal without escape
    /// sequences.
    pub fn detect(env: &ProcessEnv) -> Option<Self> {
        if !std::io::stdout().is_terminal() || env.get("TERM") == Some("dumb") {
            return None;
        }

        let (columns, rows) = query_size().unwrap_or(DEFAULT_SIZE);
        let size_from_env = |name: &str| {
            env.get(name)?
                .parse::<usize>()
                .ok()
                .filter(|size| *size > 0)
        };
        Some(Self {
            columns: size_from_env("COLUMNS").unwrap_or(columns),
            rows: size_from_env("LINES").unwrap_or(rows),
            has_styles: env.get("NO_COLOR").is_none(),
        })
    }
}

/// Queries `stty` for the columns and rows.
fn query_size() -> Option<(usize, usize)> {
    let terminal = std::io::stdout().as_fd().try_clone_to_owned().ok()?;
    let output = Command::new("stty")
        .arg("size")
        .stdin(terminal)
        .stderr(Stdio::null())
        .output()
        .ok()?;

    let (rows, columns) = std::str::from_utf8(&output.stdout)
        .ok()?
        .trim()
        .split_once(' ')?;
    let columns: usize = columns.parse().ok()?;
    let rows: usize = rows.parse().ok()?;
    (columns > 0 && rows > 0).then_some((columns, rows))
}
