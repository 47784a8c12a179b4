//! Gives every build of tests the same features of all libraries. This crate has no code.
//!
//! Cargo compiles a library with the features that the selected crates ask for. So
//! `cargo test -p one` and `cargo test -p other` would each compile their own tokio, and everything
//! above it. This crate depends on all libraries of the workspace, and every crate has it as a
//! dev-dependency. So all selections share one build. The optimised binary does not depend on it,
//! and has no features for tests.
//!
//! Source: the Cargo book, "Feature unification". The pattern is known as a workspace hack.
