//! Displays the progress of a long command, with an estimate of the remaining time.
//!
//! The text goes to stderr. A terminal gets one line that changes, and a log gets a line from time
//! to time. A command that ends within a second prints nothing.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use callboard_util::human;

/// The delay before the first line, and between two lines on a terminal.
const TERMINAL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between two lines in a log.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Erases the line of the cursor (ECMA-48, EL).
const ERASE: &str = "\r\x1b[2K";

/// The progress of the phases of one command.
pub struct ProgressLine {
    /// The title of the current phase.
    title: String,
    phase_started_at: Instant,
    /// The fraction that was already done when the phase began.
    phase_start_fraction: f64,
    next_update: Instant,
    is_terminal: bool,
    is_on_screen: bool,
}

impl ProgressLine {
    pub fn new() -> Self {
        let now = Instant::now();
        let is_terminal = std::io::stderr().is_terminal();
        Self {
            title: String::new(),
            phase_started_at: now,
            phase_start_fraction: 0.0,
            next_update: now + TERMINAL_INTERVAL,
            is_terminal,
            is_on_screen: false,
        }
    }

    /// Reports progress as a `fraction` from 0 to 1. A different `title` starts a new phase with
    /// its own estimate.
    pub fn show(&mut self, title: &str, fraction: f64, detail: &str) {
        let now = Instant::now();
        if self.title != title || fraction < self.phase_start_fraction {
            self.title = title.to_owned();
            self.phase_started_at = now;
            self.phase_start_fraction = fraction;
        }

        if now < self.next_update {
            return;
        }
        let interval = if self.is_terminal {
            TERMINAL_INTERVAL
        } else {
            LOG_INTERVAL
        };
        self.next_update = now + interval;

        let remaining = time_left(
            now - self.phase_started_at,
            self.phase_start_fraction,
            fraction,
        );
        let line = format_line(title, fraction, detail, remaining);
        self.is_on_screen = self.is_terminal;
        // The line may be lost if stderr is closed.
        let _ = if self.is_terminal {
            write!(std::io::stderr(), "{ERASE}{line}")
        } else {
            writeln!(std::io::stderr(), "{line}")
        };
    }

    /// Removes the line from the terminal, so that other text can follow.
    pub fn end(&mut self) {
        if std::mem::take(&mut self.is_on_screen) {
            let _ = write!(std::io::stderr(), "{ERASE}");
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        self.end();
    }
}

/// Estimates the remaining time at the rate so far. Returns `None` if there was no progress during
/// `elapsed`.
fn time_left(elapsed: Duration, from: f64, to: f64) -> Option<Duration> {
    if to <= from {
        return None;
    }
    let seconds = elapsed.as_secs_f64() * (1.0 - to) / (to - from);
    Duration::try_from_secs_f64(seconds).ok()
}

fn format_line(title: &str, fraction: f64, detail: &str, remaining: Option<Duration>) -> String {
    let remaining = remaining
        .map(|remaining| format!("about {} left", human::seconds(remaining.as_secs().max(1))));
    let parts = [
        format!("{:.0} %", (fraction.clamp(0.0, 1.0) * 100.0).floor()),
        detail.to_owned(),
    ];
    let parts: Vec<_> = parts
        .into_iter()
        .chain(remaining)
        .filter(|part| !part.is_empty())
        .collect();
    format!("{title}: {}", parts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_from_the_speed_so_far() {
        let line = |seconds, from, to| {
            format_line(
                "Reading",
                to,
                "7 rows",
                time_left(Duration::from_secs(seconds), from, to),
            )
        };
        assert_eq!(
            line(10, 0.0, 0.25),
            "Reading: 25 %, 7 rows, about 30 s left"
        );
        assert_eq!(
            line(300, 0.25, 0.5),
            "Reading: 50 %, 7 rows, about 10 min left"
        );
        assert_eq!(line(10, 0.5, 0.5), "Reading: 50 %, 7 rows");
        assert_eq!(line(0, 0.0, 0.0), "Reading: 0 %, 7 rows");
    }
}
