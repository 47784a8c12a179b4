//! How often each fault happens: seldom in `cargo test`, and with the full dose in `make faults`.

use std::env;

/// Rounds of each fault.
pub const ROUNDS: &str = "CALLBOARD_FAULT_ROUNDS";
/// Reminders registered at once.
pub const REMINDERS: &str = "CALLBOARD_REMINDERS";
/// Events for two groups. An actor counts a tenth as many.
pub const EVENTS: &str = "CALLBOARD_EVENTS";
/// Calls with an idempotency key.
pub const INCREMENTS: &str = "CALLBOARD_INCREMENTS";

pub fn dose(variable: &str, default: usize) -> usize {
    env::var(variable).map_or(default, |value| {
        value
            .parse()
            .unwrap_or_else(|_| panic!("{variable} is no number"))
    })
}
