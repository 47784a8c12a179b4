//! The files about workflows. Dapr skips what it cannot read in them. Here, each mistake stops the
//! start.

pub(crate) mod access;
pub(crate) mod settings;
