//! The logs of all groups: one store on disk, with the last entries of each in memory.

pub mod log_store;
pub mod mark;
pub mod marked_log;
pub mod tail;
