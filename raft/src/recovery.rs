//! Repairs before a group starts: of a log that has lost its end (`log_repair`), and of a group
//! that has lost most of its replicas for good (`force_single_voter`).

pub mod force_single_voter;
pub mod log_repair;
