//! Policies of users: access lists and the paths that they judge, retries, timeouts, circuit breakers and outlier ejection.

pub mod access;
pub mod fingerprint;
pub mod path_readings;
pub mod resiliency;
pub mod verb_readings;
pub mod workflow;
