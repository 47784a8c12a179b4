//! The resources that configure workflows. Dapr skips what it cannot read in them, but here any
//! error prevents the node from starting.

pub(crate) mod access;
pub(crate) mod settings;
