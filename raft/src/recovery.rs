//! Repairs before a group starts: of a log that has lost its end, and of a group that has lost most
//! of its replicas for good.

pub mod force_single_voter;
pub mod log_repair;
