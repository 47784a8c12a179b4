//! Lends the node's terminal to its app, so that a debugger such as `pdb` can read from it.
//!
//! Ctrl-C must reach only the node, so the node stays the terminal's foreground process group. The
//! kernel stops any other group of the same session that reads from the terminal. But job control
//! applies only to a process's *controlling* terminal (POSIX, "Terminal Access Control"). So the
//! app gets a session of its own, and the terminal as its standard input.

use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use rustix::process::getpgrp;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr};

static SAVED_MODE: OnceLock<Termios> = OnceLock::new();

/// What the standard input of this process is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StandardInput {
    /// A file, a pipe, or nothing.
    NoTerminal,
    /// The controlling terminal, with this process in the foreground.
    Foreground,
    /// The controlling terminal, from which another program reads, such as the shell after `&`.
    Background,
    /// A terminal that the parent has lent to this process.
    Lent,
}

impl StandardInput {
    pub(crate) fn detect() -> Self {
        let stdin = io::stdin();
        if !stdin.is_terminal() {
            return Self::NoTerminal;
        }

        match tcgetpgrp(&stdin) {
            Ok(foreground) if foreground == getpgrp() => Self::Foreground,
            Ok(_) => Self::Background,
            Err(_not_controlling) => Self::Lent,
        }
    }
}

/// Remembers the mode of the terminal before it is lent. Debuggers change it only if they also
/// write to the terminal. Otherwise it may belong to a pager, and is left alone.
pub(crate) fn save_mode() {
    if io::stdout().is_terminal()
        && let Ok(mode) = tcgetattr(io::stdin())
    {
        SAVED_MODE.get_or_init(|| mode);
    }
}

/// Restores the mode of a terminal that was lent. Call it before the process ends, because a
/// debugger that is killed at its prompt leaves the terminal without echo.
pub fn restore_mode() {
    if let Some(mode) = SAVED_MODE.get()
        && StandardInput::detect() == StandardInput::Foreground
    {
        // An error means that the terminal has been closed.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, mode);
    }
}
