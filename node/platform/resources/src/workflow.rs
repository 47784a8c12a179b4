//! The resources that configure workflows: `access` reads a WorkflowAccessPolicy, and `settings`
//! reads `spec.workflow` of a Configuration. Dapr skips what it cannot read in them, but here any
//! error prevents the node from starting.

pub(crate) mod access;
pub(crate) mod settings;
