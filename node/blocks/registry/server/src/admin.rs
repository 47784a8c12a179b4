//! The registry's handlers of the cluster API, for operators: `kie` manages configuration values,
//! and `services` lists what is registered.

pub mod kie;
mod response;
pub mod services;
