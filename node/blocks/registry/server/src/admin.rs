//! The registry's handlers of the cluster API.

pub mod kie;
pub mod services;
