//! The logs of all groups: one store on disk, with the last entries of each in memory.
//!
//! `log_store` is one group's log as openraft uses it, and `tail` its entries in memory. `mark` and
//! `marked_log` record outside the store how far each log has come, to detect a log that has lost
//! its end.

pub mod log_store;
pub mod mark;
pub mod marked_log;
pub mod tail;
